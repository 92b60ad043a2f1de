/* deletion.c -- the steps that delete versions and subjects.
 *
 * A soft deletion hides a version, but its id is still served. A permanent one must follow a soft
 * one, and writes a tombstone. Each needs several records, and the state is valid after each:
 *
 *     permanent: for each version, the newest first: a NOOP with its id, then a tombstone
 *     soft:      DELETE_SUBJECT, or the version with "deleted"
 *     then:      tombstones for the settings of a subject that has no version left
 */
#include "registry.h"

/* Does `referrer` prevent the deletion of what it references? A soft-deleted one prevents a
 * permanent deletion, because it is still served by its id. If its reference were removed, a later
 * schema could get that version number, and the id would change its meaning.
 * @param leaving  the subject that is deleted as a whole, or NULL */
static bool holds_reference(const struct sr_version *referrer, const struct sr_subject *leaving,
                            bool permanent)
{
    return referrer->subject != leaving && (permanent || !referrer->deleted);
}

/* Invariant 7. @param version  NULL: all versions of the subject
 * @return false if it has failed the request */
static bool unreferenced_require(struct sr_request *request, const struct sr_subject *subject,
                                 const struct sr_version *version, bool permanent)
{
    const struct sr_index *ids = &request->registry->state->ids;

    for (uint32_t i = 0; i < ids->count; i++) {
        const struct sr_entry *entry = ids->items[i];
        const struct sr_link *link = NULL;
        for (uint32_t k = 0; k < entry->link_count; k++) {
            const struct sr_link *other = &entry->links[k];
            bool is_meant = version == NULL
                                ? sr_version_find(subject, other->version, permanent) != NULL
                                : other->version == version->number;
            link = is_meant && strcmp(other->subject, subject->name) == 0 ? other : link;
        }

        for (uint32_t k = 0; link != NULL && k < entry->versions.count; k++) {
            const struct sr_version *referrer = entry->versions.items[k];
            if (referrer != version &&
                holds_reference(referrer, version == NULL ? subject : NULL, permanent)) {
                (void)sr_reject(
                    request, SR_REFERENCE_EXISTS,
                    "the schema %d refers to version %d of the subject '%s': delete that "
                    "schema %sfirst",
                    entry->id, link->version, subject->name, permanent ? "permanently " : "");
                return false;
            }
        }
    }
    return true;
}

/* Invariant 2: compaction will remove the version's record, so another one must keep its id. */
static enum sr_step version_remove(struct sr_request *request, const struct sr_version *version,
                                   bool decides)
{
    struct sr_state *state = request->registry->state;
    const struct sr_entry *entry = version->entry;
    const struct sr_deleted_id *slot = sr_deleted_find(state, entry->id);

    if (slot == NULL || slot->id < entry->id) {
        struct sr_deleted_id deleted = {.id = entry->id,
                                        .checksum = sr_entry_checksum(state, entry)};
        memcpy(deleted.guid, entry->guid, STI_GUID_LEN);
        sr_record_deleted_id(&request->record, deleted, state->highest_id);
        request->record_decides = false;
    } else {
        sr_record_version_removal(&request->record, version);
        request->record_decides = decides;
    }
    return SR_APPEND;
}

enum sr_step sr_delete_version(struct sr_request *request)
{
    bool permanent = sr_flag(request, "permanent");
    bool is_latest = request->version == SR_LATEST;
    const struct sr_subject *subject = sr_require_subject(request, permanent || !is_latest);
    if (subject == NULL) {
        return SR_RESPOND;
    }

    const struct sr_version *version =
        sr_version_find(subject, request->version, permanent || !is_latest);
    if (version == NULL) {
        return sr_reject(request, SR_VERSION_NOT_FOUND, "Version %d not found.", request->version);
    }
    if (version->deleted && !permanent) {
        return sr_reject(request, SR_VERSION_SOFT_DELETED,
                         "version %d of the subject '%s' is soft deleted: add permanent=true to "
                         "remove it",
                         version->number, subject->name);
    }
    if (!version->deleted && permanent) {
        return sr_reject(request, SR_VERSION_NOT_SOFT_DELETED,
                         "delete version %d of the subject '%s' without permanent=true first",
                         version->number, subject->name);
    }
    if (!sr_require_writable(request) ||
        !unreferenced_require(request, subject, version, permanent)) {
        return SR_RESPOND;
    }

    sr_buffer_printf(sr_reply(request, ""), "%d", version->number);
    if (permanent) {
        return version_remove(request, version, true);
    }

    sr_record_version(&request->record, subject->name, version->number, version, version->entry,
                      true, version->owner->name);
    request->record_decides = true;
    return SR_APPEND;
}

static void numbers_reply(struct sr_request *request, const struct sr_subject *subject,
                          bool deleted)
{
    struct sti_string *reply = sr_reply(request, "[");

    for (uint32_t i = 0; i < subject->versions.count; i++) {
        const struct sr_version *version = subject->versions.items[i];
        if (version->deleted == deleted) {
            sr_buffer_comma(reply);
            sr_buffer_printf(reply, "%d", version->number);
        }
    }
    sr_buffer_put(reply, "]");
}

static enum sr_step subject_remove(struct sr_request *request, const struct sr_subject *subject)
{
    const struct sr_version *last = sr_version_find(subject, SR_LATEST, true);

    /* After the first tombstone, `reply` has the list. Others may have removed the rest. */
    if (last == NULL) {
        request->is_decided = true;
        return sr_tidy_subject(request);
    }
    if (subject->live_count > 0) {
        return sr_reject(request, SR_SUBJECT_NOT_SOFT_DELETED,
                         "delete the subject '%s' without permanent=true first", subject->name);
    }
    if (!sr_require_writable(request) || !unreferenced_require(request, subject, NULL, true)) {
        return SR_RESPOND;
    }

    if (!request->has_changed) {
        numbers_reply(request, subject, true);
    }
    return version_remove(request, last, subject->versions.count == 1);
}

enum sr_step sr_delete_subject(struct sr_request *request)
{
    if (request->has_changed) {
        return subject_remove(request, sr_subject_find(request->registry->state, request->subject));
    }

    const struct sr_subject *subject = sr_require_subject(request, true);
    if (subject == NULL) {
        return SR_RESPOND;
    }
    if (sr_flag(request, "permanent")) {
        return subject_remove(request, subject);
    }

    if (subject->live_count == 0) {
        return sr_reject(request, SR_SUBJECT_SOFT_DELETED,
                         "the subject '%s' is soft deleted: add permanent=true to remove it",
                         subject->name);
    }
    if (!sr_require_writable(request) || !unreferenced_require(request, subject, NULL, false)) {
        return SR_RESPOND;
    }

    /* Compaction keeps only this DELETE_SUBJECT, so it must cover all that the last one did. */
    const struct sr_setting deletion = {.value = sr_version_find(subject, SR_LATEST, true)->number};
    sr_record_setting(&request->record, subject->name, SR_DELETE_SUBJECT,
                      subject->settings[SR_DELETE_SUBJECT], &deletion, request->client);
    request->record_decides = true;
    numbers_reply(request, subject, false);
    return SR_APPEND;
}

enum sr_step sr_tidy_subject(struct sr_request *request)
{
    const struct sr_subject *subject = sr_subject_find(request->registry->state, request->subject);
    if (subject == NULL || subject->live_count > 0) {
        return SR_RESPOND;
    }

    for (enum sr_kind kind = 0; kind < SR_KIND_COUNT; kind++) {
        /* A node that loads the topic needs the DELETE_SUBJECT while a version is left. */
        bool is_needed = kind == SR_DELETE_SUBJECT && subject->versions.count > 0;
        if (subject->settings[kind] != NULL && !is_needed) {
            sr_record_setting(&request->record, subject->name, kind, subject->settings[kind], NULL,
                              NULL);
            return SR_APPEND;
        }
    }
    return SR_RESPOND;
}
