/* remote_logs.c -- the remote logs of tiered topics in the cluster state.
 *
 * A topic is tiered while its own remote.storage.enable is true. It then has one entry for each
 * partition, which only the leader of the current epoch can replace. When the topic is deleted, or
 * tiering is turned off, its folder in the store moves to image->removals until it is empty.
 * Nothing is removed from a folder while a restored topic reads it.
 */
#include <stdio.h>
#include <stdlib.h>

#include "broker/catalog/internal.h"
#include "lib/base/xalloc.h"
#include "streamit/record_batch.h"

enum { REMOVALS_MAX = 1000 /* beyond it, only an administrator can turn tiering on */ };

/* Write the ID of a topic's remote log. It is the topic's ID until tiering is first turned off. */
static void remote_id(const struct catalog_topic *topic, uint8_t id[16])
{
    memcpy(id, topic->id, 16);

    /* A new generation needs a new folder, because the old one may still be being removed. */
    for (int i = 0; i < 4; i++) {
        id[15 - i] ^= (uint8_t)(topic->remote_generation >> (8 * i));
    }
}

void catalog_remote_folder(const struct catalog_topic *topic, char folder[CATALOG_FOLDER_SIZE])
{
    uint8_t id[16];
    int len = snprintf(folder, CATALOG_FOLDER_SIZE, "%.*s.", CATALOG_FOLDER_NAME_MAX, topic->name);

    remote_id(topic, id);
    for (int i = 0; i < 16; i++) {
        len += snprintf(folder + len, 3, "%02x", id[i]);
    }
}

uint32_t catalog_settings_crc(const struct catalog_topic *topic)
{
    uint32_t crc = (uint32_t)topic->partition_count;

    for (uint32_t i = 0; i < topic->setting_count; i++) {
        crc = sti_crc32c(crc, topic->settings[i].key, strlen(topic->settings[i].key) + 1);
        crc = sti_crc32c(crc, topic->settings[i].value, strlen(topic->settings[i].value) + 1);
    }
    return crc;
}

bool catalog_folders_next(const char **list, char folder[CATALOG_FOLDER_SIZE])
{
    const char *at = *list + strspn(*list, " ");
    size_t len = strcspn(at, " ");
    (void)snprintf(folder, CATALOG_FOLDER_SIZE, "%.*s", (int)len, at);
    *list = at + len;
    return len > 0;
}

bool catalog_is_being_removed(const struct catalog_image *image, const char *folder)
{
    for (uint32_t i = 0; image->removals != NULL && i < image->removals->count; i++) {
        if (strcmp(image->removals->entries[i], folder) == 0) {
            return true;
        }
    }
    return false;
}

bool catalog_folders_have(const char *list, const char *folder)
{
    char each[CATALOG_FOLDER_SIZE];

    while (catalog_folders_next(&list, each)) {
        if (strcmp(each, folder) == 0) {
            return true;
        }
    }
    return false;
}

bool catalog_is_in_use(const struct catalog_image *image, const char *folder)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(image, &at)) != NULL) {
        /* A folder begins with the name of its topic, so most need not be formatted. */
        char own[CATALOG_FOLDER_SIZE] = "";
        if (topic->remotes != NULL &&
            strncmp(topic->name, folder, strnlen(topic->name, CATALOG_FOLDER_NAME_MAX)) == 0) {
            catalog_remote_folder(topic, own);
        }
        if (strcmp(own, folder) == 0 || catalog_folders_have(topic->adopted_folders, folder) ||
            catalog_folders_have(topic->sources, folder)) {
            return true;
        }
    }

    return false;
}

int catalog_check_restore(const struct catalog_image *image, const char *sources,
                          const char *adopted_folders, struct sti_err *err)
{
    char folder[CATALOG_FOLDER_SIZE];
    if (catalog_folders_next(&sources, folder) && catalog_is_being_removed(image, folder)) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "%.150s was deleted, and its objects are being removed", folder);
    }

    while (catalog_folders_next(&adopted_folders, folder)) {
        if (catalog_is_in_use(image, folder)) {
            return sti_err_set(err, STI_E_PRECONDITION,
                               "a topic of this cluster uses %.150s, so it cannot be taken over",
                               folder);
        }
    }
    return STI_OK;
}

/* ---- turning tiering on and off ------------------------------------------------------------- */

static bool is_true(const struct catalog_topic *topic, const char *key)
{
    bool own = false;
    const char *value = catalog_setting(topic, key, &own);
    return own && strcmp(value, "true") == 0;
}

int catalog_check_tiering(const struct catalog_image *image, const struct catalog_topic *draft,
                          struct sti_err *err)
{
    bool was_tiered = draft->remotes != NULL;
    bool tiered = is_true(draft, CATALOG_TIERED);
    bool own = false;
    const char *policy = catalog_setting(draft, "cleanup.policy", &own);

    /* A later change of the cluster's default is no error: a tiered topic ignores it. */
    bool compacts = policy != NULL && strcmp(policy, "delete") != 0;
    if (tiered && compacts && (own || !was_tiered)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, CATALOG_TIERED_COMPACTED);
    }

    if (was_tiered && !tiered && !is_true(draft, CATALOG_DELETE_ON_DISABLE)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "turning off " CATALOG_TIERED " deletes the records in the object store: "
            "to confirm that, also set " CATALOG_DELETE_ON_DISABLE
            "=true; to stop only the uploads, set " CATALOG_COPY_DISABLE "=true instead");
    }

    /* A client that keeps creating and deleting tiered topics must not grow the list forever. */
    bool turns_on = tiered && !was_tiered;
    bool has_owner = draft->owner != NULL && draft->owner[0] != '\0';
    bool removals_full = image->removals != NULL && image->removals->count >= REMOVALS_MAX;
    if (turns_on && has_owner && removals_full) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "%u deleted topics are still being removed from the object store; "
                           "try again later",
                           image->removals->count);
    }

    return STI_OK;
}

/* Add a folder to the removals. */
static void removal_add(struct catalog_image *next, const char *folder)
{
    uint32_t count = next->removals == NULL ? 0 : next->removals->count;
    const char **all = xcalloc(count + 1u, sizeof *all);

    for (uint32_t i = 0; i < count; i++) {
        all[i] = next->removals->entries[i];
    }

    all[count] = folder;
    catalog_image_strings(next, &next->removals, next->index, all, count + 1);
    free((void *)all);
}

void catalog_remote_drop(struct catalog_image *next, struct catalog_topic *draft)
{
    char folder[CATALOG_FOLDER_SIZE];
    if (draft->remotes == NULL) {
        return;
    }

    catalog_remote_folder(draft, folder);
    removal_add(next, folder);

    /* The folders that a restore took over go too. Those that it only reads are not ours. */
    for (const char *list = draft->adopted_folders; catalog_folders_next(&list, folder);) {
        if (!catalog_is_being_removed(next, folder)) {
            removal_add(next, folder);
        }
    }

    draft->remotes = NULL;
    draft->adopted_folders = draft->sources = "";
    draft->remote_generation++;
}

void catalog_draft_remotes(struct catalog_image *next, struct catalog_topic *draft,
                           int32_t old_count, struct catalog_remote **out)
{
    *out = NULL;
    if (!is_true(draft, CATALOG_TIERED)) {
        catalog_remote_drop(next, draft);
        return;
    }

    *out = xcalloc((size_t)draft->partition_count, sizeof **out);
    if (draft->remotes != NULL) {
        memcpy(*out, draft->remotes, (size_t)old_count * sizeof **out);
    }

    draft->remotes = *out;
}

/* ---- commands ------------------------------------------------------------------------------- */

static int commit_check(const struct catalog_topic *topic, const Streamit__Internal__CommitRow *c,
                        struct sti_err *err)
{
    bool exists =
        topic != NULL && topic->remotes != NULL && topic->remote_generation == c->generation;
    if (!exists || c->partition < 0 || c->partition >= topic->partition_count) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "the remote log was deleted in the meantime");
    }

    const struct catalog_remote *now = &topic->remotes[c->partition];
    const Streamit__Internal__RemoteRow *remote = c->row;
    if (remote == NULL || remote->version <= c->replaces || remote->start < 0 ||
        remote->start > remote->end) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "malformed commit of a remote log");
    }

    /* A former leader may still be uploading, and must not replace its successor's manifest. */
    bool other_leader = remote->epoch != topic->partitions[c->partition].leader_epoch;
    bool moves_back = remote->start < now->start || remote->end < now->end;
    if (other_leader || c->replaces != now->version || moves_back) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "%.80s-%d: its leader or remote log has changed",
                           topic->name, c->partition);
    }

    return STI_OK;
}

int catalog_apply_commit(struct catalog_image *next, const Streamit__Internal__CommitRemote *c,
                         struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        const Streamit__Internal__CommitRow *commit = c->rows[i];
        const struct catalog_topic *topic = catalog_find_id_bytes(next, &commit->topic_id);

        /* The first refusal is the verdict, so later ones must not overwrite its message. */
        int rc = commit_check(topic, commit, verdict == STI_OK ? err : NULL);
        if (rc != STI_OK) {
            if (verdict == STI_OK) {
                verdict = rc;
            }
            continue;
        }

        /* Copy the topic only once, however many of its partitions the command has. */
        if (topic->image_index != next->index) {
            catalog_image_put(next, topic, topic);
        }

        /* No reader has seen this copy of the topic. */
        topic = catalog_find_id_bytes(next, &commit->topic_id);
        *(struct catalog_remote *)(uintptr_t)&topic->remotes[commit->partition] =
            catalog_remote_of(commit->row);
    }

    return verdict;
}

static bool has_tiered_topic(const struct catalog_image *image)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    while ((topic = catalog_next(image, &at)) != NULL) {
        if (topic->remotes != NULL) {
            return true;
        }
    }
    return false;
}

int catalog_apply_store(struct catalog_image *next, const Streamit__Internal__ChangeStore *c)
{
    if (c->emptied[0] == '\0') {
        /* If several IDs are proposed, the first one wins. */
        if (next->store_id == 0) {
            next->store_id = c->store_id;
        }
        return STI_OK;
    }

    if (!catalog_is_being_removed(next, c->emptied)) {
        return STI_OK; /* this command is a repeat */
    }

    const char **rest = xcalloc(next->removals->count, sizeof *rest);
    uint32_t count = 0;
    for (uint32_t i = 0; i < next->removals->count; i++) {
        if (strcmp(next->removals->entries[i], c->emptied) != 0) {
            rest[count++] = next->removals->entries[i];
        }
    }

    catalog_image_strings(next, &next->removals, next->index, rest, count);
    free((void *)rest);

    if (count == 0 && !has_tiered_topic(next)) {
        next->store_id = 0; /* the cluster may use another store from now on */
    }
    return STI_OK;
}
