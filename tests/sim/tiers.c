/* tiers.c -- follows the remote logs of a tiered run, and checks them.
 *
 * The linker shows this file each row that a node takes from the cluster state (--wrap). When a row
 * appears for the first time, its manifest and all objects that it names must be in the store. They
 * must stay until a later row no longer names them. Each batch of these objects is final: no
 * other object, no trimmed log and no replica at the end may have another batch at its offset.
 *
 * `cluster recover` brings old rows back. The first commit after it may therefore go back too. A
 * copy of a disk that nobody notices can also lose the newest row
 * (decisions/metadata.md#restored-voters).
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/tiering/internal.h"
#include "sim.h"

enum { REMOTES_MAX = 8, DELETE_DELAY_MS_MAX = 250, STEP_US = 100000, DROP_STEPS_MAX = 600 };

/* The remote log of one partition. */
struct remote {
    char topic[16], folder[CATALOG_FOLDER_SIZE];
    int32_t partition;
    struct catalog_remote row;     /* the newest one */
    struct buffer nonces;          /* of all rows so far */
    uint64_t known[SIM_NODES_MAX]; /* the nonce of the row that each node has */
    int64_t end_max;               /* of all rows */
    struct buffer batches;         /* a uint64_t for each offset: see identity_of; 0: not known */
    struct buffer kept; /* `after` and `last` of each KeptVersions in the newest manifest */
    bool may_go_back;
};

struct sim_tiers {
    struct remote remotes[REMOTES_MAX];
    uint32_t count;
    uint64_t recovered_us;
    bool dropped; /* the remote log of SIM_TOPIC is being deleted */
    char upload_ms[16], local_ms[16], delay[48];
};

static struct sim *current;

static struct remote *remote_of(const struct sim *sim, const char *topic, int32_t partition)
{
    struct sim_tiers *tiers = sim->tiers;
    struct remote *remote = tiers->remotes;
    while (remote < tiers->remotes + tiers->count &&
           (remote->partition != partition || strcmp(remote->topic, topic) != 0)) {
        remote++;
    }

    if (remote == tiers->remotes + tiers->count) {
        if (tiers->count++ == REMOTES_MAX) {
            abort();
        }
        (void)snprintf(remote->topic, sizeof remote->topic, "%s", topic);
        remote->partition = partition;
    }

    return remote;
}

/* ---- batches --------------------------------------------------------------------------------- */

static uint64_t identity_of(const struct sti_batch_header *header)
{
    return (uint64_t)(header->leader_epoch + 1) << 32 | header->crc;
}

struct comparison {
    const struct remote *remote;
    const char *source;
};

static int batch_compare(void *arg, const struct sti_batch_header *header)
{
    const struct comparison *comparison = arg;
    const struct remote *remote = comparison->remote;
    const uint64_t *batches = (const void *)remote->batches.data;

    size_t at = (size_t)header->base_offset;
    if (at < remote->batches.len / sizeof *batches && batches[at] != 0 &&
        batches[at] != identity_of(header)) {
        sim_fail(current, "%s has a batch of epoch %d at %s-%d@%zu, and the store has one of %d",
                 comparison->source, (int)header->leader_epoch, remote->topic,
                 (int)remote->partition, at, (int)(batches[at] >> 32) - 1);
    }
    return STI_OK;
}

/* Compare a local log with the store, up to `end`. A corrupted range ends the comparison. */
static void log_compare(const struct remote *remote, struct sti_storage_partition *part,
                        const struct sti_storage *vt, int64_t end, const char *source)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct comparison comparison = {remote, source};
    struct sti_err err;

    vt->state(part, &state);
    if (state.log_start < MIN(end, state.written_end)) {
        (void)vt->headers(part, state.log_start, MIN(end, state.written_end), batch_compare,
                          &comparison, &err);
    }
}

/* Record the batches of an object that is committed for the first time. */
static void batches_record(struct sim *sim, struct remote *remote, const struct sim_object *object)
{
    struct comparison comparison = {remote, object->key};
    struct sti_batch_iter iter = {0};
    struct sti_record record;
    struct sti_err err;

    for (size_t at = 0; at < object->len; at += (size_t)iter.header.total_len) {
        if (sti_batch_iter_init(&iter, object->data + at, object->len - at, 0, &err) != STI_OK) {
            sim_fail(sim, "%s is broken: %s", object->key, err.msg);
        }

        (void)batch_compare(&comparison, &iter.header);
        size_t end = (size_t)sti_batch_last_offset(&iter.header) + 1;
        while (remote->batches.len < end * sizeof(uint64_t)) {
            buffer_put64(&remote->batches, 0);
        }

        for (size_t i = (size_t)iter.header.base_offset; i < end; i++) {
            ((uint64_t *)(void *)remote->batches.data)[i] = identity_of(&iter.header);
        }

        while (!sim->transactions && sti_batch_iter_next(&iter, &record, &err) == STI_OK) {
            uint64_t value;
            memcpy(&value, record.value, sizeof value);
            sim_history_record(sim, remote->partition, record.offset, value, "the store");
        }
    }

    sti_batch_iter_fini(&iter);
}

/* ---- commits --------------------------------------------------------------------------------- */

/* Mark an object as named by the newest row. With `content`, decode it. */
static void object_name(struct sim *sim, struct remote *remote, const char *folder,
                        enum tier_kind kind, const struct tier_object *entry,
                        struct tier_manifest *content)
{
    char key[TIER_KEY_SIZE];

    tier_key(key, kind, folder, remote->partition, entry);
    struct sim_object *object = sim_store_find(sim, key);
    if (object == NULL || !object->exists ||
        (content != NULL &&
         !tier_manifest_decode(kind, entry, object->data, object->len, content))) {
        sim_fail(sim, "%s is committed, but missing or not valid", key);
    }
    if (object->named_by == NULL && kind == TIER_BLOCKS) {
        batches_record(sim, remote, object);
    }

    sim->reached[SIM_PAGES] += object->named_by == NULL && kind == TIER_PAGE;
    object->named_by = &remote->row;
    object->named_nonce = remote->row.nonce;
}

static bool is_named(const struct sim_object *object)
{
    return object->named_by != NULL && object->named_by->nonce == object->named_nonce;
}

/* The objects of the newest row must cover its range without a gap. */
static void manifest_check(struct sim *sim, struct remote *remote, const char *folder)
{
    const struct tier_object own = tier_name_of(&remote->row);
    struct tier_manifest manifest, page;
    int64_t end = remote->row.start;

    object_name(sim, remote, folder, TIER_MANIFEST, &own, &manifest);
    (void)snprintf(remote->folder, sizeof remote->folder, "%s", folder);
    remote->kept.len = 0;

    for (size_t i = 0; i < manifest.message->n_kept; i++) {
        buffer_put(&remote->kept, &manifest.message->kept[i]->after, sizeof(uint64_t));
        buffer_put(&remote->kept, &manifest.message->kept[i]->last, sizeof(uint64_t));
    }

    for (uint32_t i = 0; i < manifest.count; i++) {
        const struct tier_object entry = manifest.objects[i];
        if (entry.page_objects > 0) {
            object_name(sim, remote, folder, TIER_PAGE, &entry, &page);
            if (!tier_manifest_expand(&manifest, i + 1, &page)) {
                abort();
            }
            tier_manifest_clear(&page);
        } else if (entry.start <= end) {
            object_name(sim, remote, folder, TIER_INDEX, &entry, NULL);
            object_name(sim, remote, folder, TIER_BLOCKS, &entry, NULL);
            end = entry.end;
        }
    }

    if (end != remote->row.end || manifest.remote.start != remote->row.start) {
        sim_fail(sim, "the manifest of %s-%d has the offsets %lld to %lld, which is not its row",
                 remote->topic, (int)remote->partition, (long long)manifest.remote.start,
                 (long long)end);
    }

    tier_manifest_clear(&manifest);
}

/* @param replaced  the nonce of the row that the node has had so far */
static void row_committed(struct sim *sim, struct remote *remote, const struct catalog_topic *topic,
                          uint64_t replaced)
{
    const struct catalog_remote *row = &topic->remotes[remote->partition], *old = &remote->row;
    const struct tier_object own = tier_name_of(row);
    char folder[CATALOG_FOLDER_SIZE], key[TIER_KEY_SIZE];

    catalog_remote_folder(topic, folder);
    tier_key(key, TIER_MANIFEST, folder, remote->partition, &own);
    sim_note(sim, "%s-%d has version %llu of epoch %d in the store: %lld to %lld", remote->topic,
             (int)remote->partition, (unsigned long long)row->version, (int)row->epoch,
             (long long)row->start, (long long)row->end);

    const struct sim_object *manifest = sim_store_find(sim, key);
    if (manifest != NULL && manifest->put_us < sim->tiers->recovered_us &&
        row->version <= old->version) {
        return; /* the recovery has committed an entry that only its survivor had */
    }
    if (row->start > row->end ||
        (!remote->may_go_back &&
         (row->version <= old->version || row->start < old->start || row->end < old->end))) {
        sim_fail(sim, "the remote log of %s-%d goes back from %lld-%lld to %lld-%lld",
                 remote->topic, (int)remote->partition, (long long)old->start, (long long)old->end,
                 (long long)row->start, (long long)row->end);
    }

    sim->reached[SIM_COMMITS]++;
    sim->reached[SIM_ADOPTIONS] +=
        remote->may_go_back && row->version > old->version && replaced != old->nonce;
    remote->may_go_back = false;
    remote->row = *row;
    remote->end_max = MAX(remote->end_max, row->end);
    manifest_check(sim, remote, folder);
}

/* Only the present leader commits, and only records that a clean election cannot lose. An adoption
 * commits what an earlier leader has uploaded. */
static void commit_check(const struct broker_partition *part, const struct catalog_topic *topic)
{
    const struct catalog_remote *row = &topic->remotes[part->index];
    struct sim *sim = current;

    /* A node that starts may have applied more commands since. */
    if (sim->tiers->recovered_us != 0 || part->remote == NULL) {
        return;
    }
    if (row->epoch != topic->partitions[part->index].leader_epoch) {
        sim_fail(sim, "%s-%d: the old leader of epoch %d commits", topic->name, (int)part->index,
                 (int)row->epoch);
    }

    bool adopts = row->version > part->remote->committed.version + 1;
    if (!adopts && part->role->leader_epoch == row->epoch && part->leads &&
        atomic_load(&part->offsets.high_known) &&
        row->end > atomic_load(&part->offsets.high_watermark)) {
        sim_fail(sim, "%s-%d is uploaded beyond its high watermark", topic->name, (int)part->index);
    }
}

SIM_WRAP(void, broker_remote_update, struct broker_partition *part,
         const struct catalog_topic *topic)
{
    if (topic->remotes != NULL && sim_is_tiered(current, topic->name) &&
        topic->remotes[part->index].version > 0) {
        struct remote *remote = remote_of(current, topic->name, part->index);
        uint64_t nonce = topic->remotes[part->index].nonce;
        uint64_t *known = &remote->known[part->broker->host->node->node_id - 1];
        if (remote->nonces.len == 0 ||
            memmem(remote->nonces.data, remote->nonces.len, &nonce, sizeof nonce) == NULL) {
            buffer_put(&remote->nonces, &nonce, sizeof nonce);
            commit_check(part, topic);
            row_committed(current, remote, topic, *known);
        }
        *known = nonce;
    }
    __real_broker_remote_update(part, topic);
}

/* The delay of deletions is so short here that a node with an outdated row may miss objects. */
SIM_WRAP(void, tier_report_corruption, struct tier_io *io, const char *topic, int32_t partition,
         int64_t from, int64_t to)
{
    int32_t node_id = io->tiering->broker->host->node->node_id;
    __real_tier_report_corruption(io, topic, partition, from, to);
    if (!sim_is_tiered(current, topic)) { /* backups.c checks its own topics */
        return;
    }
    const struct remote *remote = remote_of(current, topic, partition);
    if (remote->known[node_id - 1] == remote->row.nonce && !current->tiers->dropped) {
        sim_fail(current, "node %d raises a false alarm: %s", (int)node_id, io->err.msg);
    }
}

/* ---- deletions ------------------------------------------------------------------------------- */

void sim_tiers_removed(struct sim *sim, const struct sim_object *object)
{
    sim->reached[SIM_REMOVALS]++;
    if (is_named(object) && !sim->tiers->dropped) {
        sim_fail(sim, "%s is removed, but the newest manifest names it", object->key);
    }
}

void sim_tiers_trim(struct sim *sim, const char *topic, int32_t partition,
                    const struct sti_storage *vt, struct sti_storage_partition *part, int64_t start)
{
    if (!sim_is_tiered(sim, topic) || sim->tiers->dropped) {
        return;
    }

    const struct remote *remote = remote_of(sim, topic, partition);
    bool was_deleted = sim->tiered_later && start <= sim->deleted_ends[partition];
    if (start > remote->end_max && !was_deleted) {
        sim_fail(sim, "%s-%d is trimmed to %lld, above the remote end %lld", topic, (int)partition,
                 (long long)start, (long long)remote->end_max);
    }

    sim->reached[SIM_TRIMS]++;
    if (vt != NULL) {
        log_compare(remote, part, vt, start, "a log that is trimmed");
    }
}

void sim_tiers_recover(struct sim *sim)
{
    for (uint32_t i = 0; sim->tiered && i < sim->tiers->count; i++) {
        sim->tiers->recovered_us = virtual_host_now_us(sim->vh);
        sim->tiers->remotes[i].may_go_back = true;
    }
}

void sim_tiers_restore(const struct sim_node *node)
{
    const struct sim *sim = node->sim;
    for (uint32_t i = 0; sim->tiered && i < sim->tiers->count; i++) {
        struct remote *remote = &sim->tiers->remotes[i];
        bool alone = true;
        for (int32_t n = 0; n < sim->node_count; n++) {
            alone = alone && (remote->known[n] == remote->row.nonce) == (n == node->id - 1);
        }
        remote->may_go_back = remote->may_go_back || alone;
    }
}

/* ---- at the end ------------------------------------------------------------------------------ */

/* True if the store may keep an object: it is named, belongs to a version that was not reached, or
 * was set aside. */
static bool may_stay(const struct sim *sim, const struct sim_object *object)
{
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object entry;
    enum tier_kind kind;
    int32_t partition;

    if (is_named(object) || !tier_key_parse(object->key, &kind, folder, &partition, &entry)) {
        return true; /* or a marker */
    }

    char topic[16];
    (void)snprintf(topic, sizeof topic, "%.*s", (int)strcspn(folder, "."), folder);
    const struct remote *remote = remote_of(sim, topic, partition);

    const uint64_t *kept = (const void *)remote->kept.data;
    for (size_t i = 0; i < remote->kept.len / sizeof *kept; i += 2) {
        if (entry.version > kept[i] && entry.version <= kept[i + 1]) {
            return true;
        }
    }

    return entry.version > remote->row.version ||
           (kind == TIER_MANIFEST && strcmp(folder, remote->folder) != 0);
}

const char *sim_tiers_problem(const struct sim *sim, bool tell)
{
    const char *problem = NULL;

    for (int32_t p = 0; p < sim->partition_count; p++) {
        (void)remote_of(sim, SIM_TOPIC, p);
    }

    for (uint32_t i = 0; i < sim->tiers->count; i++) {
        const struct remote *remote = &sim->tiers->remotes[i];
        struct sti_storage_partition *part =
            sim_disk_find_topic(sim_last_replica(sim, remote->topic, remote->partition)->disk,
                                remote->topic, remote->partition);
        struct sti_storage_state state = {.struct_size = sizeof state};

        if (part != NULL) {
            sim_disk_storage->state(part, &state);
        }
        if (state.written_end != remote->row.end && state.written_end > state.log_start) {
            problem = "a log is not uploaded";
        }
        if (tell) {
            sim_note(sim, "the store has %s-%d up to %lld of %lld", remote->topic,
                     (int)remote->partition, (long long)remote->row.end,
                     (long long)state.written_end);
        }
    }

    struct sim_object **all = sim_store_list(sim, "");
    for (size_t i = 0; problem == NULL && all[i] != NULL; i++) {
        if (!may_stay(sim, all[i])) {
            sim_note(sim, "the store still has %s", all[i]->key);
            problem = "the store has objects that no manifest names";
        }
    }

    free((void *)all);
    return problem;
}

/* True if the store has nothing of SIM_TOPIC, and no node waits for that. */
static bool is_dropped(const struct sim *sim)
{
    struct sim_object **all = sim_store_list(sim, "");
    bool dropped = true;
    for (size_t i = 0; all[i] != NULL; i++) {
        dropped = dropped && strstr(all[i]->key, "/" SIM_TOPIC ".") == NULL;
    }

    free((void *)all);
    for (int32_t i = 0; i < sim->node_count; i++) {
        const struct catalog_image *image =
            catalog_get(((struct broker *)sim->nodes[i].broker)->catalog);
        dropped = dropped && (image->removals == NULL || image->removals->count == 0);
        catalog_unref(image);
    }
    return dropped;
}

void sim_tiers_check(struct sim *sim)
{
    for (uint32_t i = 0; i < sim->tiers->count; i++) {
        const struct remote *remote = &sim->tiers->remotes[i];
        for (int32_t n = 0; n < sim->node_count; n++) {
            if (!sim_node_is_replica(&sim->nodes[n], remote->topic, remote->partition)) {
                continue;
            }
            log_compare(remote,
                        sim_disk_find_topic(sim->nodes[n].disk, remote->topic, remote->partition),
                        sim_disk_storage, INT64_MAX, "a replica");
        }
    }

    if (sim->transactions || !sim_chance(sim, 3)) {
        return;
    }

    sim->tiers->dropped = true;
    sim_drop_remote_log(sim);

    for (int step = 0; !is_dropped(sim); step++) {
        if (step == DROP_STEPS_MAX) {
            sim_fail(sim, "the objects of a deleted remote log stay in the store");
        }
        virtual_host_run(sim->vh, STEP_US);
    }
}

/* ---- settings -------------------------------------------------------------------------------- */

void sim_tiers_init(struct sim *sim)
{
    static const char *const local_bytes[] = {"-1", "0", "40k"};
    struct sim_tiers *tiers = sim->tiers = sim_alloc(sizeof *tiers);

    current = sim;
    sim_store_init(sim);
    (void)snprintf(tiers->upload_ms, sizeof tiers->upload_ms, "%u",
                   (unsigned)sim_random(sim, 1500));
    (void)snprintf(tiers->local_ms, sizeof tiers->local_ms, "%u",
                   1 + (unsigned)sim_random(sim, sim_chance(sim, 2) ? 500 : 6000));
    (void)snprintf(tiers->delay, sizeof tiers->delay, "remote_delete_delay_ms=%u",
                   10 + (unsigned)sim_random(sim, DELETE_DELAY_MS_MAX));
    sim->delete_delay = tiers->delay;
    sim->tier_settings[0] =
        (struct sti_config_entry){.key = "remote.upload.ms", .value = tiers->upload_ms};
    sim->tier_settings[1] =
        (struct sti_config_entry){.key = "local.retention.ms", .value = tiers->local_ms};
    sim->tier_settings[2] = (struct sti_config_entry){.key = "local.retention.bytes",
                                                      .value = local_bytes[sim_random(sim, 3)]};
    sim->tier_settings[3] =
        (struct sti_config_entry){.key = "remote.storage.enable", .value = "true"};
}

void sim_tiers_started(struct sim_node *node, void *broker)
{
    ((struct broker *)broker)->tiering->page_objects = 2 + (uint32_t)(node->sim->seed / 8 % 2);
}
