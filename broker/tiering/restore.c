/* restore.c -- creates a topic from a remote log, without copying records.
 *
 *     choose a manifest for each partition -> check the creation -> write a first manifest for each
 *         partition under the new ID -> create the topic with their remote logs
 *
 * The new manifests name the old objects. They have no producers, because this cluster may give out
 * the same IDs again. Leader epochs begin far above the old ones, so that a consumer that has read
 * lost records sees the divergence. Retention is off: the records may all be older than it allows.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "broker/topics/topics.h"
#include "lib/base/xalloc.h"

enum { SETTINGS_MAX = TOPIC_SETTINGS_MAX, LIST_SIZE = 16 * CATALOG_FOLDER_SIZE };

struct tier_restore {
    struct broker_restoration creation; /* must be first */
    struct tier_call *job;
    struct tier_found **found; /* the partitions of the chosen log that have manifests */
    uint32_t count;
    struct sti_err failure; /* of the creation, while the new manifests are removed */
    char folder[CATALOG_FOLDER_SIZE], adopted_folders[LIST_SIZE], sources[LIST_SIZE];
    struct sti_config_entry entries[SETTINGS_MAX];
    const struct sti_config_entry *config[SETTINGS_MAX];
    bool *has_objects; /* by partition, behind `remotes`; set if one of them has no manifest */
    struct catalog_remote remotes[];
};

static struct tier_call *job_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_call, io);
}

static struct tier_worker *worker_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_worker, listing.io);
}

static struct tier_found *found_of(const struct tier_worker *worker)
{
    return worker->job->restore->found[worker->item];
}

/* ---- creating the topic ---------------------------------------------------------------------- */

static void work_end(struct tier_io *io)
{
    tier_work_done(worker_of(io), io->status);
}

static void manifest_remove(struct tier_worker *worker)
{
    const struct tier_restore *restore = worker->job->restore;
    int32_t partition = found_of(worker)->partition;
    const struct tier_object name = tier_name_of(&restore->remotes[partition]);

    worker->listing.io.request = NULL;
    tier_key(worker->listing.io.key, TIER_MANIFEST, restore->folder, partition, &name);
    tier_remove(&worker->listing.io, work_end);
}

static void undone(struct tier_io *io)
{
    io->err = job_of(io)->restore->failure;
    io->status = io->err.code;
    tier_call_end(io);
}

/* Fail the call, and remove its manifests. They would be listed as a second log of that name. */
static void undo(struct tier_call *job, const struct sti_err *reason)
{
    job->restore->failure = *reason;
    tier_fan_out(job, job->restore->count, TIER_PARALLEL, manifest_remove, undone);
}

static void created(struct tier_io *io)
{
    struct tier_call *job = job_of(io);
    struct broker *broker = io->tiering->broker;
    const struct tier_restore *restore = job->restore;
    const struct sti_topic_change *creation = &restore->creation.call;

    io->err = creation->err;
    io->err.code = io->status;

    if (io->status != STI_OK &&
        ((creation->err.traits | sti_status_traits(io->status)) & STI_TRAIT_INDEFINITE) == 0) {
        undo(job, &io->err);
        return;
    }

    if (io->status == STI_OK) {
        memcpy(job->call->topic_id, restore->creation.id, sizeof job->call->topic_id);
        broker_audit_done(broker, job->call->request, STI_OP_CREATE, STI_RESOURCE_TOPIC,
                          creation->name);
        sti_log(broker->host, STI_LOG_INFO | STI_LOG_EVERY, "topic_restored",
                "created a topic from the object store", STI_F_STR("topic", creation->name),
                STI_F_STR("from", restore->found[0]->folder),
                STI_F_BOOL("take_over", restore->adopted_folders[0] != '\0'));
    }

    tier_call_end(io);
}

static void creation_done(struct sti_topic_change *creation)
{
    struct tier_restore *restore = STI_CONTAINER_OF(creation, struct tier_restore, creation.call);
    tier_continue(&restore->job->io, creation->status, restore->job->after);
}

static void manifests_written(struct tier_io *io)
{
    struct tier_call *job = job_of(io);

    if (io->status != STI_OK) {
        undo(job, &io->err);
        return;
    }

    job->after = created;
    job->restore->creation.call.flags = 0;
    broker_topic_restore(io->tiering->broker, &job->restore->creation);
}

static void manifest_write(struct tier_worker *worker)
{
    struct tier_restore *restore = worker->job->restore;
    const struct tier_found *found = found_of(worker);
    const struct catalog_remote *remote = &restore->remotes[found->partition];
    const struct tier_object name = tier_name_of(remote);
    Streamit__Internal__Manifest m = *found->manifest.message;
    Streamit__Internal__RemoteState state = *m.state;
    char **folders = (char **)calloc(m.n_folders + 1, sizeof *folders);
    Streamit__Internal__KeptVersions later = STREAMIT__INTERNAL__KEPT_VERSIONS__INIT;
    Streamit__Internal__KeptVersions **kept =
        (Streamit__Internal__KeptVersions **)calloc(m.n_kept + 1, sizeof(void *));
    uint8_t *data = NULL;
    size_t len = 0;

    /* The old cluster may have uploaded more, or may still do so. A take-over must not remove
     * that. */
    later.folder = m.folders[m.n_folders - 1];
    later.after = found->manifest.remote.version;
    later.last = UINT64_MAX;
    state.generation = 0;
    state.nonce = remote->nonce;
    state.producers.len = 0;
    m.state = &state;
    m.topic = (char *)(uintptr_t)restore->creation.call.name;
    m.partition_count = restore->creation.call.partitions;
    m.taken = restore->adopted_folders;

    if (folders != NULL && kept != NULL) {
        for (size_t i = 0; i < m.n_kept; i++) {
            kept[i] = m.kept[i];
        }

        kept[m.n_kept++] = &later;
        m.kept = kept;
        memcpy((void *)folders, (const void *)m.folders, m.n_folders * sizeof *folders);
        folders[m.n_folders++] = restore->folder;
        m.folders = folders;
        data =
            tier_manifest_encode(&m, remote, found->manifest.objects, found->manifest.count, &len);
    }

    free((void *)folders);
    free((void *)kept);
    tier_key(worker->listing.io.key, TIER_MANIFEST, restore->folder, found->partition, &name);
    tier_put_data(&worker->listing.io, data, len, work_end);
}

/* The manifest that was written last; it has the newest settings. */
static const Streamit__Internal__Manifest *newest_of(const struct tier_restore *restore)
{
    const struct tier_manifest *newest = &restore->found[0]->manifest;
    for (uint32_t i = 1; i < restore->count; i++) {
        const struct tier_manifest *other = &restore->found[i]->manifest;
        newest = other->remote.time_ms > newest->remote.time_ms ? other : newest;
    }
    return newest->message;
}

/* Report the topic, its settings and each partition to the visitors of the call, both in a dry run
 * and in a real restore. */
static void restore_visit(struct tier_call *job)
{
    const struct tier_restore *restore = job->restore;
    const Streamit__Internal__Manifest *newest = newest_of(restore);
    struct sti_remote_call *call = job->call;
    struct sti_remote_topic topic;
    char name[CATALOG_FOLDER_SIZE], *settings[SETTINGS_MAX];

    tier_describe(job->io.tiering->broker, restore->found, restore->count, name, &topic);
    for (size_t i = 0; i < newest->n_settings && topic.setting_count < SETTINGS_MAX; i++) {
        const Streamit__Internal__Setting *setting = newest->settings[i];
        if (topic_config_check(setting->key, setting->value, NULL) == STI_OK &&
            asprintf(&settings[topic.setting_count], "%s=%s", setting->key, setting->value) >= 0) {
            topic.setting_count++;
        }
    }

    topic.settings = (const char *const *)settings;
    call->visit_topic(call, &topic);

    while (topic.setting_count > 0) {
        free(settings[--topic.setting_count]);
    }

    uint32_t next = 0;
    for (int32_t i = 0; i < topic.partition_count; i++) {
        struct sti_remote_partition empty = {.struct_size = sizeof empty, .partition = i};
        if (restore->has_objects[i]) {
            sti_err_set(&empty.err, STI_E_DATA_LOSS,
                        "%.80s-%d has objects, but no manifest: it is restored without records",
                        call->topic, i);
        }

        bool has = next < restore->count && restore->found[next]->partition == i;
        call->visit_partition(call, has ? &restore->found[next++]->info : &empty);
    }
}

static void creation_checked(struct tier_io *io)
{
    struct tier_call *job = job_of(io);

    io->err = job->restore->creation.call.err;
    if (io->status == STI_OK) {
        restore_visit(job);
    }

    if (io->status != STI_OK || (job->call->flags & STI_REMOTE_DRY_RUN) != 0) {
        tier_call_end(io);
    } else {
        tier_fan_out(job, job->restore->count, TIER_PARALLEL, manifest_write, manifests_written);
    }
}

/* True if the new topic gets this setting of the old one. The others may not fit this cluster. */
static bool is_kept(struct broker *broker, const Streamit__Internal__Setting *setting,
                    int32_t replication)
{
    static const char *const replaced[] = {"retention.ms",       "retention.bytes",
                                           CATALOG_TIERED,       CATALOG_DELETE_ON_DISABLE,
                                           CATALOG_COPY_DISABLE, "cleanup.policy"};
    for (size_t i = 0; i < countof(replaced); i++) {
        if (strcmp(setting->key, replaced[i]) == 0) {
            return false;
        }
    }

    if (topic_config_check(setting->key, setting->value, NULL) != STI_OK) {
        return false;
    }
    if (strcmp(setting->key, "storage") == 0) {
        return broker_disk_find(broker, setting->value) != NULL;
    }
    if (strcmp(setting->key, "min.insync.replicas") == 0) {
        return strtoll(setting->value, NULL, 10) <= replication;
    }
    return true;
}

static void config_add(struct tier_restore *restore, const char *key, const char *value)
{
    uint32_t at = restore->creation.call.config_count;
    if (at < SETTINGS_MAX) {
        restore->entries[at] = (struct sti_config_entry){.key = key, .value = value};
        restore->config[at] = &restore->entries[at];
        restore->creation.call.config_count++;
    }
}

/* Fill in the creation, the new folder and the remote logs. */
static void creation_fill(struct tier_call *job, int32_t partitions)
{
    struct broker *broker = job->io.tiering->broker;
    struct tier_restore *restore = job->restore;
    const struct sti_remote_call *call = job->call;
    const Streamit__Internal__Manifest *newest = newest_of(restore);
    const struct catalog_image *image = catalog_get(broker->catalog);
    int32_t replication =
        call->replication == -1 ? broker_topic_replication(broker, image) : call->replication;

    catalog_unref(image);
    restore->creation = (struct broker_restoration){
        .call = {.struct_size = sizeof restore->creation.call,
                 .partitions = partitions,
                 .replication = replication,
                 .flags = STI_TOPIC_VALIDATE_ONLY,
                 .name = call->new_name[0] != '\0' ? call->new_name : call->topic,
                 .config = restore->config,
                 .done = creation_done},
        .remotes = restore->remotes,
        .adopted_folders = restore->adopted_folders,
        .sources = restore->sources};
    config_add(restore, CATALOG_TIERED, "true");
    config_add(restore, "cleanup.policy", "delete");
    config_add(restore, "retention.ms", "-1");
    config_add(restore, "retention.bytes", "-1");

    for (size_t i = 0; i < newest->n_settings; i++) {
        if (is_kept(broker, newest->settings[i], replication)) {
            config_add(restore, newest->settings[i]->key, newest->settings[i]->value);
        }
    }

    struct catalog_topic draft = {.name = restore->creation.call.name};
    broker_topic_id_new(broker, restore->creation.id);
    memcpy(draft.id, restore->creation.id, sizeof draft.id);
    catalog_remote_folder(&draft, restore->folder);

    int32_t epoch = 0;
    for (uint32_t i = 0; i < restore->count; i++) {
        epoch = MAX(epoch, restore->found[i]->manifest.remote.epoch);
        struct catalog_remote *remote = &restore->remotes[restore->found[i]->partition];
        *remote = restore->found[i]->manifest.remote;
        remote->version = 1;
        remote->time_ms = sti_now_ms(broker->host);
        broker->host->random(broker->host->ctx, &remote->nonce, sizeof remote->nonce);
    }

    for (int32_t i = 0; i < partitions; i++) { /* also those that have uploaded nothing */
        restore->remotes[i].epoch =
            MIN(epoch, INT32_MAX - CATALOG_RECOVERED_EPOCHS) + CATALOG_RECOVERED_EPOCHS;
    }
}

/* Add a folder to a list of LIST_SIZE bytes. Returns false if it does not fit. */
static bool list_add(char *list, const char *folder)
{
    size_t len = strlen(list);
    return catalog_folders_have(list, folder) ||
           (size_t)snprintf(list + len, LIST_SIZE - len, "%s ", folder) < LIST_SIZE - len;
}

/* Note the folders that the topic reads and takes over. Returns false if there are too many. */
static bool folders_note(struct tier_restore *restore, bool takes)
{
    char folder[CATALOG_FOLDER_SIZE];
    bool fits = list_add(restore->sources, restore->found[0]->folder) &&
                (!takes || list_add(restore->adopted_folders, restore->found[0]->folder));

    for (const char *list = newest_of(restore)->taken;
         takes && catalog_folders_next(&list, folder);) {
        fits = fits && list_add(restore->adopted_folders, folder);
    }

    for (uint32_t i = 0; i < restore->count; i++) {
        const Streamit__Internal__Manifest *m = restore->found[i]->manifest.message;
        for (size_t k = 0; k < m->n_folders; k++) {
            fits = fits && list_add(restore->sources, m->folders[k]);
        }
    }

    return fits;
}

/* Check that the log may be restored. */
static int use_check(struct tier_call *job, const struct sti_remote_topic *topic,
                     struct sti_err *err)
{
    struct broker *broker = job->io.tiering->broker;
    struct tier_restore *restore = job->restore;
    bool takes = (job->call->flags & STI_REMOTE_TAKE_OVER) != 0;

    if (topic->partition_count > broker->topics->conf->partitions_per_topic_max) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %.150s: %d partitions exceed broker.partitions_per_topic_max",
                           job->call->topic, topic->partition_count);
    }
    if (!folders_note(restore, takes)) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "topic %.150s was restored too often",
                           job->call->topic);
    }

    for (uint32_t i = 0; takes && i < restore->count; i++) {
        const struct tier_found *found = restore->found[i];
        if (found->manifest.remote.nonce != found->names[0].nonce) {
            return sti_err_set(err, STI_E_DATA_LOSS,
                               "%.170s; --take-over would delete the later records permanently",
                               found->info.err.msg);
        }
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    int rc = catalog_check_restore(image, restore->sources, restore->adopted_folders, err);
    catalog_unref(image);
    return rc;
}

static void object_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_call *job = STI_CONTAINER_OF(call, struct tier_call, io.call);
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;
    (void)len;

    if (tier_key_parse(key, &kind, folder, &partition, &name) &&
        partition < job->restore->creation.call.partitions) {
        job->restore->has_objects[partition] = true;
    }
}

static void creation_check(struct tier_io *io)
{
    struct tier_call *job = job_of(io);

    if (io->status != STI_OK) {
        tier_call_end(io);
        return;
    }

    job->after = creation_checked;
    broker_topic_restore(io->tiering->broker, &job->restore->creation);
}

static void manifests_chosen(struct tier_io *io)
{
    struct tier_call *job = job_of(io);
    struct sti_remote_topic topic = {.partition_count = 0};
    char name[CATALOG_FOLDER_SIZE];

    if (io->status == STI_OK) {
        tier_describe(io->tiering->broker, job->restore->found, job->restore->count, name, &topic);
        io->status = use_check(job, &topic, &io->err);
    }

    if (io->status != STI_OK) {
        tier_call_end(io);
        return;
    }

    /* A manifest in the store has chosen this size, so the allocation may fail. */
    size_t remotes_len =
        (size_t)topic.partition_count * (sizeof(struct catalog_remote) + sizeof(bool));
    struct tier_restore *grown = realloc(job->restore, sizeof *grown + remotes_len);
    if (grown == NULL) {
        io->status = sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory");
        tier_call_end(io);
        return;
    }

    job->restore = grown;
    memset(grown->remotes, 0, remotes_len);
    creation_fill(job, topic.partition_count);
    grown->has_objects = (bool *)&grown->remotes[topic.partition_count];

    if (grown->count < (uint32_t)topic.partition_count) { /* their manifests may be lost */
        tier_key(io->key, TIER_BLOCKS, grown->found[0]->folder, -1, NULL);
        tier_list(io, object_listed, creation_check);
    } else {
        creation_check(io);
    }
}

/* ---- choosing the manifests ------------------------------------------------------------------ */

static void candidate_next(struct tier_worker *worker);

/* Take the listing_compared manifest for its partition. The objects of its pages are removed
 * again. */
static void candidate_take(struct tier_worker *worker)
{
    struct tier_found *found = found_of(worker);
    struct tier_manifest *manifest = &worker->listing.manifest;
    uint32_t kept = 0, objects = 0;
    for (uint32_t i = 0; i < manifest->count; i++) {
        const struct tier_object *object = &manifest->objects[i];
        /* A page follows its objects, unless the comparison has ended at it or before it. */
        bool expanded =
            object->page_objects > 0 && i > 0 && manifest->objects[i - 1].end == object->end;
        objects += expanded ? 0 : MAX(object->page_objects, 1);
        kept -= expanded ? object->page_objects : 0;
        manifest->objects[kept++] = *object;
    }

    manifest->count = kept;
    tier_manifest_clear(&found->manifest);
    found->manifest = *manifest;
    *manifest = (struct tier_manifest){.count = 0};
    found->info = (struct sti_remote_partition){.struct_size = sizeof found->info,
                                                .partition = found->partition,
                                                .start = found->manifest.remote.start,
                                                .end = found->manifest.remote.end,
                                                .objects = objects,
                                                .bytes = found->manifest.remote.bytes};

    if (worker->step > 1) {
        sti_err_set(&found->info.err, STI_E_DATA_LOSS,
                    "%.60s-%d ends at offset %lld, because its manifest of version %llu is "
                    "corrupted or lacks objects",
                    worker->job->call->topic, found->partition, (long long)found->info.end,
                    (unsigned long long)found->names[0].version);
    }
}

static void candidate_compared(struct tier_io *io)
{
    struct tier_worker *worker = worker_of(io);
    struct tier_found *found = found_of(worker);
    const struct tier_object *lost = worker->listing.lost;
    if (io->status != STI_OK || lost == NULL) {
        if (io->status == STI_OK) {
            candidate_take(worker);
        }
        tier_work_done(worker, io->status);
        return;
    }

    if (found->manifest.message == NULL) { /* it is used if no manifest has all its objects */
        tier_report_corruption(io, worker->job->call->topic, found->partition, lost->start,
                               lost->end);
        candidate_take(worker);
        found->info.err = worker->step > 1 ? found->info.err : io->err;
    }

    tier_listing_clear(&worker->listing);
    candidate_next(worker);
}

static void candidate_downloaded(struct tier_io *io)
{
    struct tier_worker *worker = worker_of(io);
    if (io->status == STI_OK && io->manifest.message->partition == found_of(worker)->partition) {
        tier_manifest_drop_producers(&io->manifest);
        worker->listing.manifest = io->manifest;
        io->manifest = (struct tier_manifest){.count = 0};
        tier_compare_listing(&worker->listing, candidate_compared);
    } else if (io->status == STI_OK || io->status == STI_E_DATA_LOSS) {
        candidate_next(worker);
    } else {
        tier_work_done(worker, io->status);
    }
}

static void candidate_next(struct tier_worker *worker)
{
    const struct tier_found *found = found_of(worker);
    struct tier_io *io = &worker->listing.io;

    if (worker->step < found->count) {
        tier_fetch(io, TIER_MANIFEST, found->folder, found->partition,
                   &found->names[worker->step++], candidate_downloaded);
    } else if (found->manifest.message != NULL) {
        tier_work_done(worker, STI_OK);
    } else {
        tier_work_done(worker, sti_err_set(&io->err, STI_E_DATA_LOSS,
                                           "no manifest in manifests/%.150s/%d/ can be read",
                                           found->folder, found->partition));
    }
}

/* Find the partitions of the log that the call means. Of several, that is the only one which this
 * cluster does not have. */
static int log_choose(struct tier_call *job, struct tier_restore *restore, struct sti_err *err)
{
    const struct sti_remote_call *call = job->call;
    uint32_t count, matches = 0, unknown = 0;
    struct tier_found **all = tier_found_all(job, &count);

    for (uint32_t i = 0, length; i < count; i += length) {
        struct sti_remote_topic topic;
        char name[CATALOG_FOLDER_SIZE];
        length = tier_log_length(all + i, count - i);
        tier_describe(job->io.tiering->broker, all + i, length, name, &topic);

        if (broker_id_is_zero(call->id) || memcmp(topic.id, call->id, sizeof topic.id) == 0) {
            if (unknown == 0) {
                restore->found = all + i;
                restore->count = length;
            }
            matches++;
            if (topic.use == STI_REMOTE_UNKNOWN) {
                unknown++;
            }
        }
    }

    if (matches > 1 && unknown != 1) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "the object store has %u topics named %.100s: choose one by its id, "
                           "which `streamit topic list-remote` shows",
                           matches, call->topic);
    }

    char location[TIER_LOCATION_SIZE];
    (void)tier_store_get(job->io.tiering, location);
    if (matches == 0) {
        return sti_err_set(err, STI_E_NOT_FOUND, "%.100s has no topic %.100s%s", location,
                           call->topic, count > 0 ? " with this id" : "");
    }

    return STI_OK;
}

void tier_restore(struct tier_io *io)
{
    struct tier_call *job = job_of(io);
    job->restore = xcalloc(1, sizeof *job->restore);

    io->status = log_choose(job, job->restore, &io->err);
    if (io->status != STI_OK) {
        tier_call_end(io);
        return;
    }

    job->restore->job = job;
    tier_fan_out(job, job->restore->count, TIER_PARALLEL, candidate_next, manifests_chosen);
}
