/* queries.c -- the steps of the requests that read schemas, subjects and versions. A list has only
 * what the client may see. */
#include "registry.h"

static bool path_ends_with(const struct sr_request *request, const char *end)
{
    return strcmp(strrchr(request->route->path, '/') + 1, end) == 0;
}

enum sr_step sr_get_root(struct sr_request *request)
{
    (void)sr_reply(request, "{}");
    return SR_RESPOND;
}

enum sr_step sr_get_types(struct sr_request *request)
{
    (void)sr_reply(request, "[\"JSON\",\"PROTOBUF\",\"AVRO\"]");
    return SR_RESPOND;
}

/* Serializers ask whether a topic is associated with a subject, and otherwise use its name. */
enum sr_step sr_get_associations(struct sr_request *request)
{
    (void)sr_reply(request, "[]");
    return SR_RESPOND;
}

/* ---- one schema ----------------------------------------------------------------------------- */

static void version_write(struct sti_string *text, const struct sr_version *version)
{
    sr_buffer_string(text, "subject", version->subject->name);
    sr_buffer_number(text, "version", version->number);
    sr_buffer_number(text, "id", version->entry->id);
    sr_buffer_members(text, version->deleted ? "\"deleted\":true" : NULL);
}

void sr_reply_entry(struct sr_request *request, const struct sr_entry *entry,
                    const struct sr_version *version)
{
    bool serialized = sr_wants_serialized(request) && entry->serialized != NULL;

    if (path_ends_with(request, "schema")) {
        (void)sr_reply(request, serialized ? entry->serialized : entry->text);
        return;
    }

    struct sti_string *reply = sr_reply(request, "{");
    if (version != NULL) {
        version_write(reply, version);
    }
    sr_buffer_guid(reply, entry->guid);
    sr_buffer_entry(reply, entry, serialized);
    sr_buffer_put(reply, "}");
}

bool sr_lacks_serialized(const struct sr_entry *entry)
{
    return entry->format == &sr_protobuf && entry->serialized == NULL;
}

bool sr_serialize(struct sr_request *request, struct sr_entry *entry)
{
    struct sr_registry *registry = request->registry;
    const struct sr_outcome *outcome = &request->outcome;
    struct sr_plan *plan =
        sr_plan_new(registry->state, ++registry->plan_count, entry, true, false, 0);

    if (!sr_is_computed(request, plan)) {
        return false;
    }

    if (outcome->err.code == STI_OK) {
        pthread_mutex_lock(&registry->state_mu);
        sr_entry_set_serialized(registry->state, entry,
                                outcome->serialized == NULL ? outcome->text : outcome->serialized);
        pthread_mutex_unlock(&registry->state_mu);
    }
    return true;
}

enum sr_step sr_reply_formatted(struct sr_request *request, struct sr_entry *entry,
                                const struct sr_version *version)
{
    const struct sti_err *err = &request->outcome.err;

    if (sr_wants_serialized(request) && sr_lacks_serialized(entry)) {
        if (!sr_serialize(request, entry)) {
            return SR_COMPUTE;
        }

        /* A schema that does not parse is served as it is stored. */
        bool is_faulty =
            err->code == STI_E_INVALID_ARGUMENT || err->code == STI_E_RESOURCE_EXHAUSTED;
        if (err->code != STI_OK && !is_faulty) {
            return sr_reject(request, SR_UNAVAILABLE, "cannot convert the schema: %s", err->msg);
        }
    }

    sr_reply_entry(request, entry, version);
    return SR_RESPOND;
}

struct sr_entry *sr_named_entry(const struct sr_state *state, int32_t id, const uint8_t *guid,
                                uint32_t index)
{
    return guid != NULL ? sr_guid_at(state, sr_guid_seek(state, guid) + index, guid)
                        : sr_id_at(state, sr_id_seek(state, id) + index, id);
}

static const struct sr_entry *requested_entry(const struct sr_request *request, uint32_t index)
{
    return sr_named_entry(request->registry->state, request->id,
                          request->has_guid ? request->guid : NULL, index);
}

const struct sr_version *sr_id_visible(const struct sr_request *request)
{
    const struct sr_entry *entry;

    for (uint32_t at = 0; (entry = requested_entry(request, at)) != NULL; at++) {
        for (uint32_t i = 0; i < entry->versions.count; i++) {
            const struct sr_version *version = entry->versions.items[i];
            if (sr_may_see(request, version->subject->name)) {
                return version;
            }
        }
    }
    return NULL;
}

/* @return NULL if it has failed the request */
static const struct sr_version *id_require(struct sr_request *request)
{
    const char *name = request->http->segments[2];
    const struct sr_entry *entry = requested_entry(request, 0);
    if (entry == NULL) {
        (void)sr_reject(request, SR_SCHEMA_NOT_FOUND, "Schema %.40s not found", name);
        return NULL;
    }

    const struct sr_version *version = sr_id_visible(request);
    version = version != NULL ? version : entry->versions.items[0];
    if (sr_require(request, STI_GATEWAY_DESCRIBE, version->subject->name)) {
        return version;
    }

    /* The usual message would give away the name of the subject. */
    if (request->status == 403) {
        (void)sr_reject(request, SR_FORBIDDEN,
                        "%s needs DESCRIBE on the topic of a subject that has the schema %.40s",
                        request->http->principal, name);
    }
    return NULL;
}

enum sr_step sr_get_id(struct sr_request *request)
{
    const struct sr_version *version = id_require(request);
    return version == NULL ? SR_RESPOND : sr_reply_formatted(request, version->entry, NULL);
}

static const struct sr_version *version_require(struct sr_request *request, bool also_deleted)
{
    const struct sr_subject *subject = sr_require_subject(request, also_deleted);
    const struct sr_version *version = sr_version_find(subject, request->version, also_deleted);

    if (subject != NULL && version == NULL) {
        (void)sr_reject(request, SR_VERSION_NOT_FOUND, "Version %d not found.", request->version);
    }
    return version;
}

enum sr_step sr_get_version(struct sr_request *request)
{
    const struct sr_version *version = version_require(request, sr_flag(request, "deleted"));
    return version == NULL ? SR_RESPOND : sr_reply_formatted(request, version->entry, version);
}

/* The newest version with the properties that the parameters `key` and `value` name in pairs. */
enum sr_step sr_get_by_metadata(struct sr_request *request)
{
    const struct sti_http_field *fields = request->http->parameters;
    size_t count = request->http->parameter_count, next = 0;
    bool also_deleted = sr_flag(request, "deleted"), is_valid = true;
    const struct sr_subject *subject = sr_require_subject(request, also_deleted);
    if (subject == NULL) {
        return SR_RESPOND;
    }

    json_t *wanted = json_object();
    for (size_t i = 0; i < count && is_valid; i++) {
        if (strcmp(fields[i].name, "key") != 0) {
            continue;
        }
        while (next < count && strcmp(fields[next].name, "value") != 0) {
            next++;
        }
        is_valid = next < count && json_object_set_new(wanted, fields[i].value,
                                                       json_string(fields[next++].value)) == 0;
    }

    const struct sr_version *found = NULL;
    for (uint32_t i = subject->versions.count; is_valid && found == NULL && i-- > 0;) {
        const struct sr_version *version = subject->versions.items[i];
        if ((also_deleted || !version->deleted) && sr_metadata_has(version->entry, wanted)) {
            found = version;
        }
    }
    json_decref(wanted);

    if (!is_valid) {
        return sr_reject(request, SR_BAD_REQUEST, "each key needs a value, and both must be UTF-8");
    }
    return found == NULL ? sr_reject(request, SR_SCHEMA_NOT_FOUND, "Schema not found")
                         : sr_reply_formatted(request, found->entry, found);
}

/* ---- lists ---------------------------------------------------------------------------------- */

/* What the parameters `deleted` and `deletedOnly` select. */
struct selection {
    bool live, deleted;
};

static struct selection selection_of(const struct sr_request *request)
{
    bool only = sr_flag(request, "deletedOnly");
    return (struct selection){.live = !only, .deleted = only || sr_flag(request, "deleted")};
}

static bool is_selected(struct selection selection, bool deleted)
{
    return deleted ? selection.deleted : selection.live;
}

/* ":*:" means all contexts, and is the default of some clients. */
static const char *prefix_of(const struct sr_request *request)
{
    const struct sti_http_field *field = sti_http_parameter(request->http, "subjectPrefix");
    const char *prefix = field == NULL ? "" : field->value;
    return strncmp(prefix, ":*:", 3) == 0 || strncmp(prefix, ":.:", 3) == 0 ? prefix + 3 : prefix;
}

static bool is_listed(const struct sr_request *request, const struct sr_subject *subject,
                      const char *prefix)
{
    return subject->versions.count > 0 && strncmp(subject->name, prefix, strlen(prefix)) == 0 &&
           sr_may_see(request, subject->name);
}

enum sr_step sr_get_subjects(struct sr_request *request)
{
    const struct sr_index *subjects = &request->registry->state->subjects;
    struct selection selection = selection_of(request);
    const char *prefix = prefix_of(request);
    struct sti_string *reply = sr_reply(request, "[");

    for (uint32_t i = 0; i < subjects->count && request->limit != 0; i++) {
        const struct sr_subject *subject = subjects->items[i];
        if (is_selected(selection, subject->live_count == 0) &&
            is_listed(request, subject, prefix) && sr_list_takes(request)) {
            sr_buffer_quote(reply, subject->name, strlen(subject->name));
        }
    }
    return sr_reply_end(request, "]");
}

enum sr_step sr_get_versions(struct sr_request *request)
{
    struct selection selection = selection_of(request);
    const struct sr_subject *subject = sr_require_subject(request, selection.deleted);
    if (subject == NULL) {
        return SR_RESPOND;
    }

    struct sti_string *reply = sr_reply(request, "[");
    for (uint32_t i = 0; i < subject->versions.count; i++) {
        const struct sr_version *version = subject->versions.items[i];
        if (is_selected(selection, version->deleted) && sr_list_takes(request)) {
            sr_buffer_printf(reply, "%d", version->number);
        }
    }
    return sr_reply_end(request, "]");
}

enum sr_step sr_get_schemas(struct sr_request *request)
{
    const struct sr_index *subjects = &request->registry->state->subjects;
    struct selection selection = selection_of(request);
    const char *prefix = prefix_of(request);
    bool latest_only = sr_flag(request, "latestOnly");
    struct sti_string *reply = sr_reply(request, "[");

    for (uint32_t i = 0; i < subjects->count && request->limit != 0; i++) {
        const struct sr_subject *subject = subjects->items[i];
        const struct sr_version *latest = sr_version_find(subject, SR_LATEST, selection.deleted);
        uint32_t count = is_listed(request, subject, prefix) ? subject->versions.count : 0;

        for (uint32_t k = 0; k < count; k++) {
            const struct sr_version *version = subject->versions.items[k];
            if (is_selected(selection, version->deleted) && (!latest_only || version == latest) &&
                sr_list_takes(request)) {
                sr_buffer_put(reply, "{");
                version_write(reply, version);
                sr_buffer_guid(reply, version->entry->guid);
                sr_buffer_entry(reply, version->entry, false);
                sr_buffer_put(reply, "}");
            }
        }
    }
    return sr_reply_end(request, "]");
}

/* Does an earlier version of its subject have the same id? */
static bool is_repeated(const struct sr_version *version, struct selection selection)
{
    const struct sr_index *versions = &version->subject->versions;

    for (uint32_t i = 0; versions->items[i] != version; i++) {
        const struct sr_version *other = versions->items[i];
        if (other->entry->id == version->entry->id && is_selected(selection, other->deleted)) {
            return true;
        }
    }
    return false;
}

enum sr_step sr_get_id_users(struct sr_request *request)
{
    const struct sr_state *state = request->registry->state;
    struct selection selection = selection_of(request);
    bool names_only = path_ends_with(request, "subjects");
    const struct sr_entry *entry;
    if (id_require(request) == NULL) {
        return SR_RESPOND;
    }

    struct sti_string *reply = sr_reply(request, "[");
    for (uint32_t at = sr_id_seek(state, request->id);
         (entry = sr_id_at(state, at, request->id)) != NULL; at++) {
        for (uint32_t i = 0; i < entry->versions.count; i++) {
            const struct sr_version *version = entry->versions.items[i];
            const char *name = version->subject->name;
            if (!is_selected(selection, version->deleted) ||
                (names_only && is_repeated(version, selection)) || !sr_may_see(request, name) ||
                !sr_list_takes(request)) {
                continue;
            }

            if (names_only) {
                sr_buffer_quote(reply, name, strlen(name));
            } else {
                sr_buffer_put(reply, "{");
                sr_buffer_string(reply, "subject", name);
                sr_buffer_number(reply, "version", version->number);
                sr_buffer_put(reply, "}");
            }
        }
    }
    return sr_reply_end(request, "]");
}

static bool has_visible_version(const struct sr_request *request, const struct sr_entry *entry,
                                bool also_deleted)
{
    for (uint32_t i = 0; i < entry->versions.count; i++) {
        const struct sr_version *version = entry->versions.items[i];
        if ((also_deleted || !version->deleted) && sr_may_see(request, version->subject->name)) {
            return true;
        }
    }
    return false;
}

enum sr_step sr_get_guid_ids(struct sr_request *request)
{
    const struct sr_entry *entry;
    int32_t last_id = SR_UNSET;
    if (id_require(request) == NULL) {
        return SR_RESPOND;
    }

    struct sti_string *reply = sr_reply(request, "[");
    for (uint32_t at = 0; (entry = requested_entry(request, at)) != NULL; at++) {
        if (entry->id != last_id && has_visible_version(request, entry, true)) {
            last_id = entry->id;
            if (sr_list_takes(request)) {
                sr_buffer_printf(reply, "{\"context\":\".\",\"id\":%d}", entry->id);
            }
        }
    }
    return sr_reply_end(request, "]");
}

enum sr_step sr_get_referrers(struct sr_request *request)
{
    const struct sr_index *ids = &request->registry->state->ids;
    const struct sr_version *version = version_require(request, request->version != SR_LATEST);
    if (version == NULL) {
        return SR_RESPOND;
    }

    struct sti_string *reply = sr_reply(request, "[");
    int32_t last_id = SR_UNSET;
    for (uint32_t i = 0; i < ids->count; i++) {
        const struct sr_entry *entry = ids->items[i];
        if (entry->id != last_id && sr_entry_refers_to(entry, request->subject, version->number) &&
            has_visible_version(request, entry, false)) {
            last_id = entry->id;
            if (sr_list_takes(request)) {
                sr_buffer_printf(reply, "%d", entry->id);
            }
        }
    }
    return sr_reply_end(request, "]");
}
