/* publish.c -- writes and commits the next version of a remote log, or downloads the remote
 * snapshot of a replica.
 *
 *     list the manifests -> download the manifest -> drop objects -> upload -> write a page
 *         -> write the manifest -> check the marker -> commit -> take it as the remote snapshot
 *
 * A follower only downloads the manifest, and takes its state. A leader first lists the manifests,
 * unless its own commit was the last thing that it did. A newer one may be a publish that was never
 * committed, or the cluster state may be old; nothing tells these apart. If the local log continues
 * that manifest, the leader *adopts* it. Otherwise the store may have the only copy of its records.
 * The leader then *sets it aside* as a log of its own, and goes on with a higher version.
 *
 * A publish deletes nothing in the store, even after a failure. gc.c removes what no committed
 * manifest names.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "streamit/fault.h"

/* The limits of one publish, so that replicas can trim while a backlog is uploaded. */
enum { OBJECTS_MAX = 64, BYTES_MAX = 3 * TIER_OBJECT_BYTES, TIGHT_BYTES_MAX = 64 << 20 };
enum { KEPT_MAX = 1000 /* ranges of versions in a manifest; beyond it, the last range grows */ };

static struct tier_publish *publish_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_publish, io);
}

static struct catalog_remote *remote_of(struct tier_publish *publish)
{
    return &publish->commit.value.remote;
}

/* Let the next job use the store. */
static void slot_leave(struct tier_publish *publish)
{
    if (publish->slot != NULL) {
        atomic_fetch_sub(publish->slot, 1);
        publish->slot = NULL;
    }
}

static void publish_end(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct broker_tiering *tiering = io->tiering;

    tier_io_clear(io);
    tier_manifest_clear(&publish->manifest);
    tier_manifest_clear(&publish->left);
    producers_clear(&publish->producers);
    free(publish->epochs.data);
    free(publish->epoch_starts.data);
    free(publish->state.producers.data);
    slot_leave(publish);
    atomic_store(&publish->ended, true);
    tier_wake(tiering);
    sti_work_end(tiering->work);
}

/* End the job if its last step has failed. Returns true if so. */
static bool has_failed(struct tier_io *io)
{
    bool failed = io->status != STI_OK;
    if (failed) {
        publish_end(io);
    }
    return failed;
}

/* ---- the remote snapshot --------------------------------------------------------------------- */

static void offer_done(struct broker_remote_snapshot_offer *offer, bool taken)
{
    struct tier_publish *publish = STI_CONTAINER_OF(offer, struct tier_publish, offer);

    /* This only delays the next attempt; nothing is wrong with the store. */
    sti_err_set(&publish->io.err, STI_E_WOULD_BLOCK,
                "%.80s-%d: its last uploaded batch is corrupted in the local log",
                publish->part->topic, publish->part->index);
    tier_continue(&publish->io, taken ? STI_OK : STI_E_WOULD_BLOCK, publish_end);
}

static void snapshot_offer(struct tier_publish *publish,
                           const Streamit__Internal__RemoteState *state)
{
    publish->offer = (struct broker_remote_snapshot_offer){
        .part = publish->part, .state = state, .done = offer_done};
    if (!broker_remote_snapshot_offer(&publish->offer)) {
        offer_done(&publish->offer, false);
    }
}

/* ---- writing and committing ------------------------------------------------------------------ */

static void kept_report(const struct tier_publish *publish)
{
    const struct broker_partition *part = publish->part;
    const char *id = strrchr(publish->aside, '.');
    char message[320];

    (void)snprintf(
        message, sizeof message,
        "%.80s-%d: the object store has records that its log lacks or may delete. They are "
        "kept%s%.32s: see \"An old cluster state\" in docs/guides/tiered-storage.md",
        part->topic, part->index, id != NULL ? " under the id " : "", id != NULL ? id + 1 : "");
    sti_log(part->broker->host, STI_LOG_ERROR | STI_LOG_EVERY, "remote_log_set_aside", message,
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_UINT("first_version", publish->kept.after + 1),
            STI_F_UINT("last_version", publish->kept.last));
    tier_alarm(publish->io.tiering, TIER_ALARM_SET_ASIDE, message);
}

static void committed(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct catalog_remote *remote = remote_of(publish);

    if (has_failed(io)) {
        return;
    }

    STI_CRASH_POINT("tiering.after_commit");
    publish->checked = true;

    if (publish->rebuilt) {
        sti_log(io->tiering->broker->host, STI_LOG_WARN | STI_LOG_EVERY, "remote_log_rebuilt",
                "a manifest was missing or corrupted: the local log had all records, and they were "
                "uploaded again. The old objects stay in the store",
                STI_F_STR("topic", publish->part->topic),
                STI_F_INT("partition", publish->part->index));
    } else if (publish->kept.last > 0) {
        kept_report(publish);
    }

    sti_log(io->tiering->broker->host, publish->adopted ? STI_LOG_INFO : STI_LOG_DEBUG,
            publish->adopted ? "remote_log_adopted" : "remote_log_changed",
            publish->adopted ? "the object store had a newer manifest than the cluster state: the "
                               "remote log continues from it"
                             : "committed a new version of the remote log",
            STI_F_STR("topic", publish->part->topic), STI_F_INT("partition", publish->part->index),
            STI_F_UINT("version", remote->version), STI_F_INT("log_start", remote->start),
            STI_F_INT("remote_end", remote->end));
    snapshot_offer(publish, &publish->state);
}

static void store_confirmed(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);

    if (!has_failed(io)) {
        slot_leave(publish);
        tier_wake(io->tiering);
        tier_commit(io, &publish->commit, committed);
    }
}

static void manifest_written(struct tier_io *io)
{
    if (!has_failed(io)) {
        STI_CRASH_POINT("tiering.after_manifest");
        tier_io_clear(io);
        tier_manifest_clear(&publish_of(io)->manifest);
        tier_confirm(io, store_confirmed); /* a folder may have been unmounted meanwhile */
    }
}

/* When an object of the manifest had arrived. A time in the future may come from a clock that was
 * ahead, and would hold up retention until then. The arrival of any later object is a bound too. */
static int64_t arrived_ms(const struct tier_publish *publish, const struct tier_object *object)
{
    const struct tier_manifest *manifest = &publish->manifest;
    struct broker *broker = publish->part->broker;
    int64_t now_ms = sti_now_ms(broker->host);
    const struct tier_object *end =
        broker_clock_may_be_behind(broker) ? object : manifest->objects + manifest->count;

    for (const struct tier_object *at = object; at < end; at++) {
        int64_t time_ms = broker_clock_correct(broker, at->arrived_ms, now_ms);
        if (time_ms > 0 && time_ms <= now_ms + BROKER_CLOCK_STEP_MAX_MS) {
            return time_ms;
        }
    }
    return broker_clock_correct(broker, object->arrived_ms, now_ms);
}

/* True if a time is in the future, and the clock is not to blame. */
static bool is_surely_future(struct broker *broker, int64_t time_ms, int64_t now_ms)
{
    return now_ms >= 0 && broker_clock_is_future(broker, time_ms) &&
           !broker_clock_may_be_behind(broker);
}

/* The timestamp that decides when an object of the manifest expires. */
static int64_t age_timestamp(const struct tier_publish *publish, const struct tier_object *object)
{
    struct broker *broker = publish->part->broker;
    bool has_arrival = publish->view.counts_arrival && object->arrived_ms > 0;
    bool has_time = has_arrival || object->max_timestamp >= STI_TIMESTAMP_MS_MIN;
    int64_t time_ms = has_time ? object->max_timestamp : object->time_ms;

    if (!publish->view.counts_arrival) {
        return time_ms;
    }

    /* The upload is a bound for an arrival that is not known. */
    int64_t arrival_ms = 0;
    if (has_arrival) {
        arrival_ms = arrived_ms(publish, object);
    } else if (broker_clock_is_future(broker, time_ms)) {
        arrival_ms = broker_clock_correct(broker, object->time_ms, sti_now_ms(broker->host));
    }

    /* If even the arrival is in the future, look again after one period. */
    time_ms = broker_clock_age_basis(broker, time_ms, arrival_ms);
    return is_surely_future(broker, time_ms, publish->now_ms) ? sti_now_ms(broker->host) : time_ms;
}

/* Set the fields of the new remote log that are derived from its objects. */
static void remote_summarize(struct tier_publish *publish)
{
    const struct tier_manifest *manifest = &publish->manifest;
    struct catalog_remote *remote = remote_of(publish);

    remote->bytes = 0;
    remote->max_timestamp = -1;

    for (uint32_t i = 0; i < manifest->count; i++) {
        remote->bytes += manifest->objects[i].bytes;
        remote->max_timestamp = MAX(remote->max_timestamp, manifest->objects[i].max_timestamp);
    }

    remote->first_bytes = manifest->count > 0 ? manifest->objects[0].bytes : 0;
    remote->first_timestamp =
        manifest->count > 0 ? age_timestamp(publish, &manifest->objects[0]) : -1;
}

/* Complete publish->state, without what has expired or was deleted. Returns false if out of
 * memory. */
static bool state_finish(struct tier_publish *publish)
{
    Streamit__Internal__RemoteState *state = &publish->state;
    const struct catalog_remote *remote = remote_of(publish);
    const struct producers_end end = {remote->end, remote->last_epoch, state->last_crc};

    /* Producers expire by the age of the object that has their last batch. */
    int64_t idle_ms = (int64_t)publish->limits.idle_max_s * 1000;
    int64_t idle_end = 0;
    for (uint32_t i = 0; publish->now_ms >= 0 && i < publish->manifest.count &&
                         publish->manifest.objects[i].time_ms < publish->now_ms - idle_ms;
         i++) {
        idle_end = publish->manifest.objects[i].end;
    }

    producers_forget(&publish->producers, &publish->limits, idle_end);
    state->producers.data = producers_save(&publish->producers, &end, &state->producers.len);
    producers_clear(&publish->producers);

    state->end = remote->end;
    state->generation = publish->view.generation;
    state->nonce = remote->nonce;
    state->epochs = (int32_t *)(void *)publish->epochs.data;
    state->epoch_starts = (int64_t *)(void *)publish->epoch_starts.data;
    state->n_epochs = publish->epochs.len / sizeof *state->epochs;

    if (state->producers.data == NULL || publish->epochs.failed || publish->epoch_starts.failed) {
        return false;
    }

    /* Drop the epochs that ended before the log start. The last one always stays. */
    for (; state->n_epochs > 1 && state->epoch_starts[1] < remote->start; state->n_epochs--) {
        state->epochs++;
        state->epoch_starts++;
    }

    state->n_epoch_starts = state->n_epochs;
    return true;
}

/* The newest manifest that the publish has read, or NULL. It lists all versions kept so far. */
static const Streamit__Internal__Manifest *newest_read(const struct tier_publish *publish)
{
    return publish->left.message != NULL ? publish->left.message : publish->manifest.message;
}

/* Keep all versions of the folders that the topic has taken over. Only an earlier manifest could
 * tell which of them the old cluster has written later. m->kept gets room for one more range. */
static void taken_keep(Streamit__Internal__Manifest *m)
{
    struct range {
        Streamit__Internal__KeptVersions versions;
        char folder[CATALOG_FOLDER_SIZE];
    };

    char folder[CATALOG_FOLDER_SIZE];
    size_t count = 0;
    for (const char *list = m->taken; catalog_folders_next(&list, folder);) {
        count++;
    }

    m->kept = catalog_alloc_repeated(count + 1, sizeof(struct range));
    for (const char *list = m->taken; m->kept != NULL && m->n_kept < count; m->n_kept++) {
        struct range *range = STI_CONTAINER_OF(m->kept[m->n_kept], struct range, versions);
        (void)catalog_folders_next(&list, range->folder);
        streamit__internal__kept_versions__init(&range->versions);
        range->versions.folder = range->folder;
        range->versions.last = UINT64_MAX;
    }
}

/* Set m->kept, which the caller frees. It is NULL if memory has run out. */
static void kept_fill(struct tier_publish *publish, Streamit__Internal__Manifest *m)
{
    const Streamit__Internal__Manifest *old = newest_read(publish);
    size_t count = old != NULL ? old->n_kept : 0;

    if (old == NULL) {
        taken_keep(m);
    } else {
        m->kept = (Streamit__Internal__KeptVersions **)calloc(count + 1, sizeof(void *));
    }

    for (; m->kept != NULL && m->n_kept < count; m->n_kept++) {
        m->kept[m->n_kept] = old->kept[m->n_kept];
    }

    if (m->kept == NULL || publish->kept.last == 0) {
        return;
    }

    if (count >= KEPT_MAX && strcmp(m->kept[count - 1]->folder, publish->folder) == 0) {
        m->n_kept--;
        publish->kept.after = MIN(publish->kept.after, m->kept[m->n_kept]->after);
    }
    m->kept[m->n_kept++] = &publish->kept;
}

/* Encode the manifest with the settings of the topic. Returns NULL if out of memory. */
static uint8_t *manifest_encode(struct tier_publish *publish, const struct catalog_topic *topic,
                                size_t *len)
{
    static const char *const keys[] = {"retention.ms", "retention.bytes"};
    const int64_t values[] = {publish->view.retention_ms, publish->view.retention_bytes};
    char texts[2][UNITS_TEXT_MAX], *folder = publish->folder;
    const Streamit__Internal__Manifest *old = publish->manifest.message;
    Streamit__Internal__Manifest m = STREAMIT__INTERNAL__MANIFEST__INIT;

    m.topic = publish->part->topic;
    m.partition = publish->part->index;
    m.partition_count = topic->partition_count;
    m.n_folders = old != NULL ? old->n_folders : 1;
    m.folders = old != NULL ? old->folders : &folder;
    m.taken = (char *)(uintptr_t)topic->adopted_folders;
    m.state = &publish->state;
    m.state->settings_crc = catalog_settings_crc(topic);

    /* Retention is stored even if it is only a default: retention_is_old compares it. */
    m.settings = catalog_alloc_repeated(topic->setting_count + 2u, sizeof **m.settings);
    for (uint32_t i = 0; m.settings != NULL && i < topic->setting_count + 2u; i++) {
        struct catalog_setting setting =
            i < 2 ? (struct catalog_setting){keys[i], texts[i]} : topic->settings[i - 2];

        if (i < 2) {
            units_text(NULL, values[i], texts[i]);
        } else if (strcmp(setting.key, keys[0]) == 0 || strcmp(setting.key, keys[1]) == 0) {
            continue;
        }

        Streamit__Internal__Setting *to = m.settings[m.n_settings++];
        streamit__internal__setting__init(to);
        to->key = (char *)(uintptr_t)setting.key;
        to->value = (char *)(uintptr_t)setting.value;
    }

    kept_fill(publish, &m);
    uint8_t *data = NULL;
    bool has_memory = m.settings != NULL && m.kept != NULL;
    if (has_memory && state_finish(publish)) {
        data = tier_manifest_encode(&m, remote_of(publish), publish->manifest.objects,
                                    publish->manifest.count, len);
    }

    free(m.settings);
    free((void *)m.kept);
    return data;
}

/* True if the log that was read is still the leader's. A restore may use even a manifest that was
 * never committed. */
static bool is_current(const struct tier_publish *publish)
{
    struct broker_remote_view now;
    return broker_remote_view(publish->part, false, &now) && now.leads &&
           now.generation == publish->view.generation &&
           now.log_generation == publish->view.log_generation &&
           (now.committed.version > 0 || now.local_start == publish->view.local_start);
}

/* Write a copy of publish->left into publish->aside, where a restore finds it as a log of its
 * own. */
static void aside_write(struct tier_publish *publish, tier_step *next)
{
    Streamit__Internal__Manifest m = *publish->left.message;
    Streamit__Internal__RemoteState state = *m.state;
    struct catalog_remote remote = publish->left.remote;
    char **folders = (char **)calloc(m.n_folders + 1, sizeof *folders), nothing[] = "";
    uint8_t *data = NULL;
    size_t len = 0;

    state.nonce = remote.nonce = remote_of(publish)->nonce; /* no key is written twice */
    m.state = &state;
    m.taken = nothing;

    if (folders != NULL) {
        memcpy((void *)folders, (const void *)m.folders, m.n_folders * sizeof *folders);
        folders[m.n_folders++] = publish->aside;
        m.folders = folders;
        data = tier_manifest_encode(&m, &remote, publish->left.objects, publish->left.count, &len);
    }

    free((void *)folders);
    const struct tier_object name = tier_name_of(&remote);
    tier_key(publish->io.key, TIER_MANIFEST, publish->aside, publish->part->index, &name);
    tier_put_data(&publish->io, data, len, next);
}

static void aside_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_publish *publish = STI_CONTAINER_OF(call, struct tier_publish, io.call);
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;
    (void)len;

    if (tier_key_parse(key, &kind, folder, &partition, &name) &&
        name.version != publish->left.remote.version) {
        publish->aside_is_used = true;
    }
}

static void manifest_write(struct tier_io *io);

/* Take the first folder that is free, or that an earlier attempt has used for the same version. So
 * the numbers have no gap, which the removal of a deleted log relies on. */
static void aside_find(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    if (has_failed(io)) {
        return;
    }

    if (publish->aside_number > 0 && !publish->aside_is_used) {
        aside_write(publish, manifest_write);
        return;
    }

    publish->aside_is_used = false;
    tier_aside_folder(publish->folder, ++publish->aside_number, publish->aside);
    tier_key(io->key, TIER_MANIFEST, publish->aside, publish->part->index, NULL);
    tier_list(io, aside_listed, aside_find);
}

static void manifest_write(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct tier_object name = tier_name_of(remote_of(publish));
    size_t len = 0;

    if (has_failed(io)) {
        return;
    }

    if (publish->left.message != NULL && publish->aside[0] == '\0') {
        aside_find(io);
        return;
    }

    publish->checked = false; /* the put may take effect even if the publish fails */
    remote_summarize(publish);
    const struct catalog_image *image = catalog_get(io->tiering->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, publish->part->topic_id);
    bool current = topic != NULL && is_current(publish);
    uint8_t *data = current ? manifest_encode(publish, topic, &len) : NULL;
    catalog_unref(image);

    if (!current) {
        tier_continue(io, STI_E_STALE_EPOCH, publish_end);
        return;
    }

    STI_CRASH_POINT("tiering.after_index");
    tier_key(io->key, TIER_MANIFEST, publish->folder, publish->part->index, &name);

    /* The replicas delete their records after the commit, so the manifest must be readable. */
    struct tier_manifest decoded = {.count = 0};
    if (data != NULL && (len > TIER_MANIFEST_BYTES ||
                         !tier_manifest_decode(TIER_MANIFEST, &name, data, len, &decoded))) {
        free(data);
        sti_err_set(&io->err, STI_E_RESOURCE_EXHAUSTED,
                    "%.200s is not written, because it could not be decoded", io->key);
        tier_continue(io, STI_E_RESOURCE_EXHAUSTED, publish_end);
        return;
    }

    tier_manifest_clear(&decoded);
    tier_put_data(io, data, len, manifest_written);
}

/* Move the newest objects into a page if the manifest has twice as many as a page takes. The older
 * ones stay, because retention needs them next. */
static void page_write(struct tier_publish *publish)
{
    struct tier_manifest *manifest = &publish->manifest;
    struct tier_io *io = &publish->io;
    uint32_t size = io->tiering->page_objects, plain = 0, run = 0;
    for (uint32_t i = 0; i < manifest->count; i++) {
        plain += manifest->objects[i].page_objects == 0;
        run = manifest->objects[i].page_objects == 0 ? run + 1 : 0;
    }

    if (run < size || plain < 2 * size || publish->object_count == 0) {
        manifest_write(io);
        return;
    }

    /* A publish adds several objects, so the run may be longer than a page. */
    uint32_t count = run == plain ? size : run;
    struct tier_object *first = &manifest->objects[manifest->count - count];
    struct tier_object page = first[count - 1];
    const Streamit__Internal__Manifest head = STREAMIT__INTERNAL__MANIFEST__INIT;
    size_t len = 0;
    page.start = first->start;
    page.page_objects = count;

    for (uint32_t i = 0; i + 1 < count; i++) {
        page.bytes += first[i].bytes;
        page.max_timestamp = MAX(page.max_timestamp, first[i].max_timestamp);
        page.arrived_ms = MAX(page.arrived_ms, first[i].arrived_ms);
    }

    uint8_t *data = tier_manifest_encode(&head, &(struct catalog_remote){.nonce = page.nonce},
                                         first, count, &len);
    *first = page;
    manifest->count -= count - 1;
    tier_key(io->key, TIER_PAGE, publish->folder, publish->part->index, &page);
    tier_put_data(io, data, len, manifest_write);
}

/* ---- uploading and dropping ------------------------------------------------------------------ */

/* True if the publish may upload one more object. A failure loses all of them, so each further
 * attempt takes fewer. */
static bool has_room(const struct tier_publish *publish)
{
    uint32_t objects_max = (uint32_t)OBJECTS_MAX >> 2 * MIN(publish->attempt, 3);
    uint64_t bytes_max =
        broker_disk_is_tight(broker_partition_disk(publish->part)) ? TIGHT_BYTES_MAX : BYTES_MAX;
    return publish->object_count < objects_max && publish->object_bytes < bytes_max;
}

static void upload_next(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct catalog_remote *remote = remote_of(publish);

    if (has_failed(io)) {
        return;
    }

    bool range_changed = remote->start != publish->old_start || remote->end != publish->old_end;
    const struct broker_remote_view *view = &publish->view;

    /* A corrected clock can make the first object younger than the cluster state says. */
    bool is_postponed =
        remote->first_timestamp > view->committed.first_timestamp &&
        tier_is_expired(publish->part->broker, view, &view->committed, publish->now_ms);
    bool needs_version = publish->adopted || publish->kept.last > 0 || view->outdated ||
                         is_postponed ||
                         tier_has_future_age(publish->part->broker, view, publish->now_ms);

    if (remote->end < remote->start) { /* a deletion has split this batch */
        tier_upload(publish, remote->start, upload_next);
    } else if (remote->end < publish->view.committed.end) { /* the remote end never moves back */
        tier_upload(publish, publish->view.committed.end, upload_next);
    } else if (remote->end < publish->upload_end && has_room(publish) &&
               (publish->uploads_all ||
                tier_segment_is_closed(publish->part, remote->end, publish->upload_end))) {
        tier_upload(publish, publish->upload_end, upload_next);
    } else if (range_changed || (publish->epochs.len > 0 && needs_version)) {
        page_write(publish);
    } else {
        publish_end(io);
    }
}

bool tier_is_expired(struct broker *broker, const struct broker_remote_view *view,
                     const struct catalog_remote *remote, int64_t now_ms)
{
    if (remote->bytes == 0) {
        return false;
    }

    /* As in Kafka, the oldest part goes only if the rest still has retention.bytes. */
    if (view->retention_bytes >= 0 &&
        remote->bytes - remote->first_bytes >= (uint64_t)view->retention_bytes) {
        return true;
    }

    /* now_ms is negative while the clock cannot be trusted. */
    return view->retention_ms >= 0 && now_ms >= 0 &&
           broker_clock_is_older(broker, remote->first_timestamp, now_ms, view->retention_ms);
}

bool tier_has_future_age(struct broker *broker, const struct broker_remote_view *view,
                         int64_t now_ms)
{
    return view->counts_arrival && view->retention_ms >= 0 &&
           is_surely_future(broker, view->committed.first_timestamp, now_ms);
}

static bool needs_page(const struct tier_publish *publish, const struct tier_object *object)
{
    return object->page_objects > 0 && object->end != publish->lost_page_end;
}

static void objects_drop(struct tier_io *io);

/* True if the partition has got another leader epoch or remote log since this job began. */
static bool is_deposed(const struct tier_publish *publish)
{
    struct broker_remote_view now;
    return !broker_remote_view(publish->part, false, &now) ||
           now.generation != publish->view.generation ||
           now.leader_epoch != publish->view.leader_epoch;
}

static void first_page_downloaded(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct tier_manifest *manifest = &publish->manifest;

    if (io->status == STI_E_DATA_LOSS && is_deposed(publish)) {
        /* The next leader may have garbage-collected the page during a slow request. */
        io->status = sti_err_set(&io->err, STI_E_STALE_EPOCH, "the leader has changed");
    } else if (io->status == STI_E_DATA_LOSS) {
        tier_report_corruption(io, publish->part->topic, publish->part->index,
                               remote_of(publish)->start, manifest->objects[0].end);
        publish->lost_page_end = manifest->objects[0].end;
        io->status = STI_OK;
    } else if (io->status == STI_OK) {
        memmove(manifest->objects, manifest->objects + 1,
                --manifest->count * sizeof *manifest->objects);
        if (!tier_manifest_expand(manifest, 0, &io->manifest)) {
            io->status = sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory");
        }
    }

    objects_drop(io);
}

/* Drop the objects below the log start, and those that have expired. A page that comes first is
 * replaced by its objects. If it cannot be read, it stays, and expires like one object. */
static void objects_drop(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct tier_manifest *manifest = &publish->manifest;
    struct catalog_remote *remote = remote_of(publish);
    uint32_t dropped = 0;

    if (has_failed(io)) {
        return;
    }

    for (remote_summarize(publish); dropped < manifest->count; dropped++) {
        const struct tier_object *object = &manifest->objects[dropped];
        remote->first_bytes = object->bytes;
        remote->first_timestamp = age_timestamp(publish, object);

        if (object->end > remote->start &&
            (needs_page(publish, object) ||
             !tier_is_expired(publish->part->broker, &publish->view, remote, publish->now_ms))) {
            break;
        }

        remote->start = MAX(remote->start, object->end);
        remote->bytes -= object->bytes;
    }

    if (dropped > 0) {
        manifest->count -= dropped;
        memmove(manifest->objects, manifest->objects + dropped,
                manifest->count * sizeof *manifest->objects);
    }

    if (manifest->count > 0 && needs_page(publish, &manifest->objects[0])) {
        tier_fetch(io, TIER_PAGE, tier_object_folder(manifest, &manifest->objects[0]),
                   publish->part->index, &manifest->objects[0], first_page_downloaded);
    } else {
        upload_next(io);
    }
}

/* Begin the next version from publish->manifest, which is empty if the remote log begins. */
static int version_begin(struct tier_publish *publish, struct sti_err *err)
{
    const struct sti_host *host = publish->io.tiering->broker->host;
    const Streamit__Internal__Manifest *old = publish->manifest.message;
    const struct broker_remote_view *view = &publish->view;
    struct catalog_commit *commit = &publish->commit.value;
    struct producers_end end;

    *commit = (struct catalog_commit){.partition = publish->part->index,
                                      .generation = view->generation,
                                      .replaces = view->committed.version,
                                      .remote = publish->manifest.remote};
    memcpy(commit->id, publish->part->topic_id, sizeof commit->id);

    if (old == NULL) {
        commit->remote.start = commit->remote.end = view->local_start;
        commit->remote.last_epoch = -1;
    }

    publish->old_start = commit->remote.start;
    publish->old_end = commit->remote.end;
    commit->remote.start = MAX(commit->remote.start, view->committed.start);
    commit->remote.version = MAX(commit->remote.version, publish->kept.last) + 1;
    commit->remote.epoch = view->leader_epoch;
    commit->remote.time_ms = broker_clock_stamp(publish->part->broker);
    host->random(host->ctx, &commit->remote.nonce, sizeof commit->remote.nonce);

    /* Only the last manifest of one version and epoch can be committed, so it must be the
     * newest. */
    commit->remote.nonce = (uint64_t)publish->attempt << 48 | commit->remote.nonce >> 16;

    if (old == NULL && view->committed.version > 0 && view->local_start == view->committed.end) {
        const int64_t last =
            view->committed.end - 1; /* the log begins again, and may get no batch */
        commit->remote.last_epoch = view->committed.last_epoch;
        buffer_put(&publish->epochs, &view->committed.last_epoch,
                   sizeof view->committed.last_epoch);
        buffer_put(&publish->epoch_starts, &last, sizeof last);
    }

    if (old == NULL) {
        return STI_OK;
    }

    const Streamit__Internal__RemoteState *state = old->state;
    publish->state.last_crc = state->last_crc;
    buffer_put(&publish->epochs, state->epochs, state->n_epochs * sizeof *state->epochs);
    buffer_put(&publish->epoch_starts, state->epoch_starts,
               state->n_epochs * sizeof *state->epoch_starts);

    int rc = state->producers.len == 0
                 ? STI_OK
                 : producers_load(&publish->producers, &publish->limits, state->producers.data,
                                  state->producers.len, 0, &end);

    /* Like a replica, go on without producers that cannot be decoded. */
    return rc == STI_E_NO_MEMORY ? sti_err_set(err, rc, "out of memory") : STI_OK;
}

/* Refuse a version that no node can read. */
static int version_check(struct tier_publish *publish, struct sti_err *err)
{
    const struct broker_partition *part = publish->part;
    if (remote_of(publish)->version > TIER_VERSION_MAX) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "%.80s-%d: its remote log has reached the highest version", part->topic,
                           part->index);
    }
    return STI_OK;
}

static void version_plan(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct catalog_remote *remote = remote_of(publish);
    int64_t deleted =
        MAX(publish->view.wait_offsets[BROKER_WAIT_DELETE], publish->view.committed.start);

    io->status = version_begin(publish, &io->err);
    if (io->status == STI_OK) {
        io->status = version_check(publish, &io->err);
    }
    if (io->status == STI_OK && deleted > remote->end) {
        io->status = tier_skip(publish, deleted, &io->err);
    }

    remote->start = MAX(remote->start, deleted);
    objects_drop(io);
}

/* ---- downloading ----------------------------------------------------------------------------- */

/* Read the header of the local batch before `end`. Its epoch is -1 if there is none.
 * @return false if the log is not open */
static bool header_before(struct broker_partition *part, int64_t end,
                          struct sti_batch_header *header)
{
    struct broker_log *log = broker_log_get(part);

    *header = (struct sti_batch_header){.leader_epoch = -1};
    if (log != NULL) {
        (void)broker_read_header(log, end - 1, header, NULL);
        broker_log_put(log);
    }
    return log != NULL;
}

/* Keep the versions above `after` that the store has now. The next version is higher. */
static void versions_keep(struct tier_publish *publish, uint64_t after)
{
    streamit__internal__kept_versions__init(&publish->kept);
    publish->kept.folder = publish->folder;
    publish->kept.after = after;
    publish->kept.last = MAX(publish->newest.version, publish->view.committed.version);
}

/* Begin the remote log again at the local start, and keep all that the store has. */
static void log_restart(struct tier_publish *publish)
{
    versions_keep(publish, 0);
    tier_manifest_clear(&publish->manifest);
    version_plan(&publish->io);
}

static void manifests_list(struct tier_io *io);

/* Neither the manifest of the committed version nor a substitute can be read. Records that only the
 * store has are given up only on request, because somebody may still put the manifest back. */
static void manifest_lost(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct broker_remote_view *view = &publish->view;
    int64_t deleted = view->wait_offsets[BROKER_WAIT_DELETE];
    struct broker_remote_view now;

    publish->checked = false;
    bool is_local = view->leads && view->local_start <= MAX(view->committed.start, deleted);
    bool deletes_all = deleted >= view->committed.end && deleted > view->committed.start;

    if (is_local && !publish->has_listed) {
        manifests_list(io);
        return;
    }

    if (is_local && !deletes_all && broker_uploadable_end(publish->part) < view->committed.end) {
        tier_continue(io, STI_E_WOULD_BLOCK, publish_end); /* a new leader cannot upload them yet */
        return;
    }

    if (publish->has_listed && (is_local || deletes_all)) {
        publish->rebuilt = view->local_start <= view->committed.start && publish->kept.last == 0;
        log_restart(publish);
        return;
    }

    if (broker_remote_view(publish->part, false, &now) &&
        now.committed.nonce == view->committed.nonce && now.generation == view->generation &&
        view->leads &&
        (publish->has_listed || !io->missing)) { /* another leader may have garbage-collected it */
        tier_report_corruption(io, publish->part->topic, publish->part->index,
                               view->committed.start, view->committed.end);
    }

    publish_end(io);
}

/* Make the manifest of the committed version from a later one, by cutting that at the remote end.
 * It has no producers. io->manifest is the later one, or the page in it that spans the remote
 * end. */
static void manifest_cut(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct tier_manifest *manifest = &publish->manifest;
    const struct catalog_remote *remote = &publish->view.committed;

    if (io->status == STI_OK && manifest->message == NULL) {
        *manifest = io->manifest;
        io->manifest = (struct tier_manifest){.count = 0};
    } else if (io->status == STI_OK &&
               !tier_manifest_expand(manifest, --manifest->count, &io->manifest)) {
        io->status = sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory");
    }

    if (io->status != STI_OK) {
        (io->status == STI_E_DATA_LOSS ? manifest_lost : publish_end)(io);
        return;
    }

    while (manifest->count > 0 && (manifest->remote.start >= remote->end ||
                                   manifest->objects[manifest->count - 1].start >= remote->end)) {
        manifest->count--;
    }

    const struct tier_object *last =
        manifest->count > 0 ? &manifest->objects[manifest->count - 1] : NULL;
    if (last != NULL && last->end > remote->end && last->page_objects > 0) {
        tier_fetch(io, TIER_PAGE, tier_object_folder(manifest, last), publish->part->index, last,
                   manifest_cut);
        return;
    }

    Streamit__Internal__RemoteState *state = manifest->message->state;
    while (state->n_epochs > 1 && state->epoch_starts[state->n_epochs - 1] >= remote->end) {
        state->n_epochs--;
    }

    if (last == NULL) { /* the later versions have deleted all these records */
        state->n_epochs = 1;
        state->epochs[0] = remote->last_epoch;
        state->epoch_starts[0] = remote->end - 1;
    } else if (last->end != remote->end ||
               state->epochs[state->n_epochs - 1] != remote->last_epoch) {
        const struct tier_object name = tier_name_of(remote);
        tier_key(io->key, TIER_MANIFEST, publish->folder, publish->part->index, &name);
        io->missing = true;
        io->status = sti_err_set(&io->err, STI_E_DATA_LOSS, "missing: %.200s", io->key);
        manifest_lost(io);
        return;
    }

    struct sti_batch_header header;
    (void)header_before(publish->part, remote->end, &header);
    state->last_crc = header.crc;
    state->producers.len = 0;

    int64_t start = last == NULL ? remote->end : manifest->remote.start;
    manifest->remote = *remote;
    manifest->remote.start = start;
    version_plan(io);
}

static void manifest_downloaded(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct broker_remote_view *view = &publish->view;

    if (io->status == STI_E_DATA_LOSS &&
        publish->next.version > 0) { /* it was garbage-collected since */
        tier_fetch(io, TIER_MANIFEST, publish->folder, publish->part->index, &publish->next,
                   manifest_cut);
        return;
    }

    if (io->status != STI_OK) {
        (io->status == STI_E_DATA_LOSS ? manifest_lost : publish_end)(io);
        return;
    }

    broker_remote_set_manifest_missing(publish->part, view->committed.nonce, false);
    publish->manifest = io->manifest;
    io->manifest = (struct tier_manifest){.count = 0};

    if (!view->leads || view->wants_snapshot) {
        snapshot_offer(publish, publish->manifest.message->state);
    } else {
        version_plan(io);
    }
}

static void manifest_download(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct tier_object name = tier_name_of(&publish->view.committed);
    if (name.version == 0) {
        version_plan(io);
    } else {
        tier_fetch(io, TIER_MANIFEST, publish->folder, publish->part->index, &name,
                   manifest_downloaded);
    }
}

/* True if the local log begins above the remote end, so that no upload can continue there. */
static bool has_gap(const struct broker_remote_view *view)
{
    return view->committed.version > 0 && view->local_start > view->committed.end;
}

/* True if the local log has the last batch of a manifest, or begins behind it. That batch was below
 * a high watermark once. The present one may be lower until the followers have a remote snapshot
 * again.
 * @param header  of the local batch before the end of the manifest */
static bool log_continues(const struct tier_publish *publish, const struct tier_manifest *manifest,
                          const struct sti_batch_header *header)
{
    /* The epochs of an old cluster state may have been used for other records. */
    return manifest->remote.end >= publish->view.committed.end &&
           (manifest->remote.end == publish->view.local_start ||
            (header->leader_epoch == manifest->remote.last_epoch &&
             header->crc == manifest->message->state->last_crc));
}

/* True if the cluster state has missed that retention was raised: a newer manifest keeps more. */
static bool retention_is_old(const struct broker_remote_view *view,
                             const struct tier_manifest *newer)
{
    const Streamit__Internal__Manifest *m = newer->message;
    if (m == NULL || view->outdated) {
        return false;
    }

    for (size_t i = 0; i < m->n_settings; i++) {
        const char *key = m->settings[i]->key;
        int64_t theirs = strtoll(m->settings[i]->value, NULL, 10);

        int64_t ours = -1;
        if (strcmp(key, "retention.ms") == 0) {
            ours = view->retention_ms;
        } else if (strcmp(key, "retention.bytes") == 0) {
            ours = view->retention_bytes;
        }

        /* A negative value means unlimited. */
        if (ours >= 0 && (theirs < 0 || theirs > ours)) {
            return true;
        }
    }
    return false;
}

static void adopted_downloaded(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);

    if (!has_failed(io)) {
        publish->adopted = true;
        publish->manifest = io->manifest;
        io->manifest = (struct tier_manifest){.count = 0};
        version_plan(io);
    }
}

static void newest_downloaded(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct broker_remote_view *view = &publish->view;
    struct sti_batch_header header;

    if (io->status == STI_OK && !header_before(publish->part, io->manifest.remote.end, &header)) {
        io->status = STI_E_STALE_EPOCH;
    }
    if (io->status != STI_E_DATA_LOSS && has_failed(io)) {
        return;
    }

    bool adopts = io->status == STI_OK && log_continues(publish, &io->manifest, &header);
    bool keeps_all = retention_is_old(view, &io->manifest);
    if (adopts && !keeps_all) {
        adopted_downloaded(io);
        return;
    }

    publish->left = io->manifest;
    io->manifest = (struct tier_manifest){.count = 0};
    versions_keep(publish, keeps_all ? 0 : view->committed.version);

    if (adopts) {
        tier_fetch(io, TIER_MANIFEST, publish->folder, publish->part->index, &publish->newest,
                   adopted_downloaded);
    } else if (!has_gap(view)) {
        publish->checked = view->committed.version == 0; /* there may be nothing to commit yet */
        manifest_download(io);
    } else {
        /* A manifest needs the epoch of its last batch, so this cannot wait for a full segment. */
        publish->upload_end = view->stopped ? -1 : broker_uploadable_end(publish->part);
        publish->uploads_all = true;

        if (MAX(publish->upload_end, view->wait_offsets[BROKER_WAIT_DELETE]) > view->local_start) {
            log_restart(publish);
            return;
        }

        io->status = sti_err_set(&io->err, STI_E_PRECONDITION,
                                 "%.80s-%d: its log begins above the remote end; the remote log "
                                 "begins again with the next upload",
                                 publish->part->topic, publish->part->index);
        publish_end(io);
    }
}

/* The cluster state of this node is now newer than the listing. */
static void state_confirmed(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct catalog_image *image = catalog_get(io->tiering->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, publish->part->topic_id);
    int32_t index = publish->part->index;
    bool leads = io->status == STI_OK && topic != NULL && topic->remotes != NULL &&
                 topic->remote_generation == publish->view.generation &&
                 topic->remotes[index].version == publish->view.committed.version &&
                 topic->partitions[index].leader_epoch == publish->view.leader_epoch;

    catalog_unref(image);
    if (leads) {
        tier_fetch(io, TIER_MANIFEST, publish->folder, index, &publish->newest, newest_downloaded);
    } else {
        tier_continue(io, STI_E_STALE_EPOCH, publish_end);
    }
}

static void state_proposed(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    (void)err;
    tier_continue(&STI_CONTAINER_OF(proposal, struct tier_publish, proposal)->io, status,
                  state_confirmed);
}

/* A leader that was replaced would take the manifests of its successor for those of a lost history.
 * So it first commits a command without effect: the end of a removal that does not exist. */
static void state_confirm(struct tier_publish *publish)
{
    size_t len = 0;
    uint8_t *command = catalog_encode_store(0, "-", &len);
    publish->proposal.done = state_proposed;
    broker_propose(publish->io.tiering->broker, &publish->proposal, STI_PROPOSAL_FREES_SPACE,
                   command, len);
}

static void manifest_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_publish *publish = STI_CONTAINER_OF(call, struct tier_publish, io.call);
    char folder[CATALOG_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;
    (void)len;

    /* A stray key must not use up the versions. Those that may follow the committed version always
     * count. */
    if (tier_key_parse(key, &kind, folder, &partition, &name) &&
        name.version <= MAX(TIER_VERSION_MAX / 2, publish->view.committed.version + UINT32_MAX)) {
        publish->newest = tier_is_newer(&name, &publish->newest) ? name : publish->newest;
        if (name.version > publish->view.committed.version &&
            (publish->next.version == 0 || tier_is_newer(&publish->next, &name))) {
            publish->next = name;
        }
    }
}

static void manifests_listed(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    const struct catalog_remote *remote = &publish->view.committed;

    if (has_failed(io)) {
        return;
    }

    publish->has_listed = true;
    bool is_ahead = publish->newest.version > remote->version;
    publish->newest = is_ahead ? publish->newest : tier_name_of(remote);

    publish->checked = !is_ahead && !has_gap(&publish->view);
    if (publish->checked) {
        manifest_download(io);
    } else {
        state_confirm(publish);
    }
}

/* The listing of a folder that is not mounted is empty, and has no error. */
static void listing_confirm(struct tier_io *io)
{
    if (!has_failed(io)) {
        tier_confirm(io, manifests_listed);
    }
}

static void manifests_list(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    tier_key(io->key, TIER_MANIFEST, publish->folder, publish->part->index, NULL);
    tier_list(io, manifest_listed, listing_confirm);
}

void tier_publish_start(struct tier_publish *publish)
{
    struct broker_partition *part = publish->part;

    tier_folder_of(part, publish->view.generation, publish->folder);
    streamit__internal__remote_state__init(&publish->state);
    publish->limits = (struct producers_limits){
        .max = atomic_load(&broker_live_config(part)->producers_max),
        .idle_max_s = atomic_load(&broker_live_config(part)->producer_idle_max_s)};
    atomic_fetch_add(publish->slot, 1);
    sti_work_begin(publish->io.tiering->work);

    /* Until this leader has committed, a manifest of the one before it may still arrive. */
    const struct broker_remote_view *view = &publish->view;
    bool lists = !publish->checked || view->committed.version == 0 ||
                 view->committed.epoch != view->leader_epoch;
    tier_continue(&publish->io, STI_OK, view->leads && lists ? manifests_list : manifest_download);
}
