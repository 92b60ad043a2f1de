/* change.c -- writes and commits the next version of a remote log, or loads the base of a replica.
 *
 *     list the manifests -> load the manifest -> drop objects -> upload -> write a page
 *         -> write the manifest -> check the marker -> commit -> take it as the base
 *
 * A follower only loads the manifest, and takes its state. A leader lists the manifests once in its
 * epoch. If they show that the cluster state is old, it continues from the newest one, provided that
 * its log continues it. Otherwise it changes nothing.
 *
 * A change deletes nothing in the store, even after a failure. sweep.c removes what no committed
 * manifest names.
 */
#include <inttypes.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "streamit/fault.h"

/* The limits of one change, so that replicas can trim while a backlog is uploaded. */
enum { OBJECTS_MAX = 64, BYTES_MAX = 3 * TIER_OBJECT_BYTES, TIGHT_BYTES_MAX = 64 << 20 };

static struct tier_change *change_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_change, io);
}

static struct cat_remote *row_of(struct tier_change *change)
{
    return &change->commit.value.row;
}

/* Let the next job use the store. */
static void slot_leave(struct tier_change *change)
{
    if (change->slot != NULL) {
        atomic_fetch_sub(change->slot, 1);
        change->slot = NULL;
    }
}

static void change_end(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    struct brk_tiering *tiering = io->tiering;
    tier_io_clear(io);
    tier_manifest_clear(&change->manifest);
    producers_clear(&change->producers);
    free(change->epochs.data);
    free(change->epoch_starts.data);
    free(change->state.producers.data);
    slot_leave(change);
    atomic_store(&change->ended, true);
    tier_wake(tiering);
    sti_work_end(tiering->work);
}

/* End the job if its last step has failed. Returns true if so. */
static bool has_failed(struct tier_io *io)
{
    bool failed = io->status != STI_OK;
    if (failed) {
        change_end(io);
    }
    return failed;
}

/* ---- the base -------------------------------------------------------------------------------- */

static void offer_done(struct brk_base_offer *offer, bool taken)
{
    struct tier_change *change = STI_CONTAINER_OF(offer, struct tier_change, offer);
    /* This only delays the next attempt; nothing is wrong with the store. */
    sti_err_set(&change->io.err, STI_E_WOULD_BLOCK,
                "%.80s-%d: its last uploaded batch is corrupted in the local log",
                change->part->topic, change->part->index);
    tier_continue(&change->io, taken ? STI_OK : STI_E_WOULD_BLOCK, change_end);
}

static void base_offer(struct tier_change *change, const Streamit__Internal__RemoteState *state)
{
    change->offer =
        (struct brk_base_offer){.part = change->part, .state = state, .done = offer_done};
    if (!brk_base_offer(&change->offer)) {
        offer_done(&change->offer, false);
    }
}

/* ---- writing and committing ------------------------------------------------------------------ */

static void committed(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    const struct cat_remote *row = row_of(change);
    if (has_failed(io)) {
        return;
    }
    STI_CRASH_POINT("tiering.after_commit");
    sti_log(io->tiering->broker->host, change->adopted ? STI_LOG_WARN : STI_LOG_DEBUG,
            change->adopted ? "remote_log_adopted" : "remote_log_changed",
            change->adopted ? "the cluster state was older than the object store: it has the "
                              "newest manifest now"
                            : "committed a new version of the remote log",
            STI_F_STR("topic", change->part->topic), STI_F_INT("partition", change->part->index),
            STI_F_UINT("version", row->version), STI_F_INT("log_start", row->start),
            STI_F_INT("remote_end", row->end));
    base_offer(change, &change->state);
}

static void store_confirmed(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    if (!has_failed(io)) {
        slot_leave(change);
        tier_wake(io->tiering);
        tier_commit(io, &change->commit, committed);
    }
}

static void manifest_written(struct tier_io *io)
{
    if (!has_failed(io)) {
        STI_CRASH_POINT("tiering.after_manifest");
        tier_io_clear(io);
        tier_manifest_clear(&change_of(io)->manifest);
        tier_confirm(io, store_confirmed); /* a folder may have been unmounted meanwhile */
    }
}

/* The timestamp that decides when an object expires. */
static int64_t age_timestamp(const struct tier_object *object)
{
    return object->max_timestamp >= STI_TIMESTAMP_MS_MIN ? object->max_timestamp : object->time_ms;
}

/* Set the fields of the new row that are derived from its objects. */
static void row_summarize(struct tier_change *change)
{
    const struct tier_manifest *manifest = &change->manifest;
    struct cat_remote *row = row_of(change);
    row->bytes = 0;
    row->max_timestamp = -1;
    for (uint32_t i = 0; i < manifest->count; i++) {
        row->bytes += manifest->objects[i].bytes;
        row->max_timestamp = MAX(row->max_timestamp, manifest->objects[i].max_timestamp);
    }
    row->first_bytes = manifest->count > 0 ? manifest->objects[0].bytes : 0;
    row->first_timestamp = manifest->count > 0 ? age_timestamp(&manifest->objects[0]) : -1;
}

/* Complete change->state, without what has expired or was deleted. Returns false if out of memory. */
static bool state_finish(struct tier_change *change)
{
    Streamit__Internal__RemoteState *state = &change->state;
    const struct cat_remote *row = row_of(change);
    const struct producers_end end = {row->end, row->last_epoch, state->last_crc};
    int64_t idle_ms = (int64_t)change->limits.idle_max_s * 1000, idle_end = 0;
    for (uint32_t i = 0; change->now_ms >= 0 && i < change->manifest.count &&
                         change->manifest.objects[i].time_ms < change->now_ms - idle_ms;
         i++) {
        idle_end = change->manifest.objects[i].end;
    }
    producers_forget(&change->producers, &change->limits, idle_end);
    state->producers.data = producers_save(&change->producers, &end, &state->producers.len);
    producers_clear(&change->producers);
    state->end = row->end;
    state->generation = change->view.generation;
    state->nonce = row->nonce;
    state->epochs = (int32_t *)(void *)change->epochs.data;
    state->epoch_starts = (int64_t *)(void *)change->epoch_starts.data;
    state->n_epochs = change->epochs.len / sizeof *state->epochs;
    if (state->producers.data == NULL || change->epochs.failed || change->epoch_starts.failed) {
        return false;
    }
    for (; state->n_epochs > 1 && state->epoch_starts[1] < row->start; state->n_epochs--) {
        state->epochs++;
        state->epoch_starts++;
    }
    state->n_epoch_starts = state->n_epochs;
    return true;
}

/* Encode the manifest with the settings of the topic. Returns NULL if out of memory. */
static uint8_t *manifest_encode(struct tier_change *change, const struct cat_topic *topic,
                                size_t *len)
{
    static const char *const keys[] = {"retention.ms", "retention.bytes"};
    const int64_t values[] = {change->view.retention_ms, change->view.retention_bytes};
    char texts[2][UNITS_TEXT_MAX], *folder = change->folder;
    const Streamit__Internal__Manifest *old = change->manifest.message;
    Streamit__Internal__Manifest m = STREAMIT__INTERNAL__MANIFEST__INIT;
    m.topic = change->part->topic;
    m.partition = change->part->index;
    m.partition_count = topic->partition_count;
    m.n_folders = old != NULL ? old->n_folders : 1;
    m.folders = old != NULL ? old->folders : &folder;
    m.taken = (char *)(uintptr_t)topic->taken;
    m.state = &change->state;
    m.state->settings_crc = cat_settings_crc(topic);
    m.settings = cat_alloc_rows(topic->setting_count + 2u, sizeof **m.settings);
    for (uint32_t i = 0; m.settings != NULL && i < topic->setting_count + 2u; i++) {
        struct cat_setting setting =
            i < 2 ? (struct cat_setting){keys[i], texts[i]} : topic->settings[i - 2];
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
    uint8_t *data = m.settings == NULL || !state_finish(change)
                        ? NULL
                        : tier_manifest_encode(&m, row_of(change), change->manifest.objects,
                                               change->manifest.count, len);
    free(m.settings);
    return data;
}

/* True if the log that was read is still the leader's. A restore may use even a manifest that was
 * never committed. */
static bool is_current(const struct tier_change *change)
{
    struct brk_remote_view now;
    return brk_remote_view(change->part, false, &now) && now.leads &&
           now.generation == change->view.generation &&
           now.log_generation == change->view.log_generation &&
           (now.row.version > 0 || now.local_start == change->view.local_start);
}

static void manifest_write(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    const struct tier_object name = tier_name_of(row_of(change));
    size_t len = 0;
    if (has_failed(io)) {
        return;
    }
    row_summarize(change);
    const struct cat_image *image = cat_get(io->tiering->broker->catalog);
    const struct cat_topic *topic = cat_find_id(image, change->part->topic_id);
    bool current = topic != NULL && is_current(change);
    uint8_t *data = current ? manifest_encode(change, topic, &len) : NULL;
    cat_unref(image);
    if (!current) {
        tier_continue(io, STI_E_STALE_EPOCH, change_end);
        return;
    }
    STI_CRASH_POINT("tiering.after_index");
    tier_key(io->key, TIER_MANIFEST, change->folder, change->part->index, &name);
    tier_put_data(io, data, len, manifest_written);
}

/* Move the newest objects into a page if the manifest has twice as many as a page takes. The older
 * ones stay, because retention needs them next. */
static void page_write(struct tier_change *change)
{
    struct tier_manifest *manifest = &change->manifest;
    struct tier_io *io = &change->io;
    uint32_t size = io->tiering->page_objects, plain = 0, run = 0;
    for (uint32_t i = 0; i < manifest->count; i++) {
        plain += manifest->objects[i].page_objects == 0;
        run = manifest->objects[i].page_objects == 0 ? run + 1 : 0;
    }
    if (run < size || plain < 2 * size || change->object_count == 0) {
        manifest_write(io);
        return;
    }
    /* A change adds several objects, so the run may be longer than a page. */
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
    }
    uint8_t *data =
        tier_manifest_encode(&head, &(struct cat_remote){.nonce = page.nonce}, first, count, &len);
    *first = page;
    manifest->count -= count - 1;
    tier_key(io->key, TIER_PAGE, change->folder, change->part->index, &page);
    tier_put_data(io, data, len, manifest_write);
}

/* ---- uploading and dropping ------------------------------------------------------------------ */

/* True if the change may upload one more object. A failure loses all of them, so each further
 * attempt takes fewer. */
static bool has_room(const struct tier_change *change)
{
    uint32_t objects_max = (uint32_t)OBJECTS_MAX >> 2 * MIN(change->attempt, 3);
    uint64_t bytes_max = brk_disk_is_tight(change->part->disk) ? TIGHT_BYTES_MAX : BYTES_MAX;
    return change->object_count < objects_max && change->object_bytes < bytes_max;
}

static void upload_next(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    const struct cat_remote *row = row_of(change);
    if (has_failed(io)) {
        return;
    }
    if (row->end < row->start) { /* a deletion has split this batch */
        tier_upload(change, row->start, upload_next);
    } else if (row->end < change->upload_end && has_room(change) &&
               (change->uploads_all ||
                tier_segment_is_closed(change->part, row->end, change->upload_end))) {
        tier_upload(change, change->upload_end, upload_next);
    } else if (change->adopted || change->view.outdated || row->start != change->old_start ||
               row->end != change->old_end) {
        page_write(change);
    } else {
        change_end(io);
    }
}

bool tier_is_expired(const struct brk_remote_view *view, const struct cat_remote *row,
                     int64_t now_ms)
{
    return row->bytes > 0 && ((view->retention_bytes >= 0 &&
                               row->bytes - row->first_bytes >= (uint64_t)view->retention_bytes) ||
                              (view->retention_ms >= 0 && now_ms >= 0 &&
                               now_ms - row->first_timestamp > view->retention_ms));
}

static bool needs_page(const struct tier_change *change, const struct tier_object *object)
{
    return object->page_objects > 0 && object->end != change->lost_page_end;
}

static void objects_drop(struct tier_io *io);

static void first_page_loaded(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    struct tier_manifest *manifest = &change->manifest;
    if (io->status == STI_E_DATA_LOSS) {
        tier_report_damage(io, change->part->topic, change->part->index, row_of(change)->start,
                           manifest->objects[0].end);
        change->lost_page_end = manifest->objects[0].end;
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
    struct tier_change *change = change_of(io);
    struct tier_manifest *manifest = &change->manifest;
    struct cat_remote *row = row_of(change);
    uint32_t dropped = 0;
    if (has_failed(io)) {
        return;
    }
    for (row_summarize(change); dropped < manifest->count; dropped++) {
        const struct tier_object *object = &manifest->objects[dropped];
        row->first_bytes = object->bytes;
        row->first_timestamp = age_timestamp(object);
        if (object->end > row->start &&
            (needs_page(change, object) || !tier_is_expired(&change->view, row, change->now_ms))) {
            break;
        }
        row->start = MAX(row->start, object->end);
        row->bytes -= object->bytes;
    }
    if (dropped > 0) {
        manifest->count -= dropped;
        memmove(manifest->objects, manifest->objects + dropped,
                manifest->count * sizeof *manifest->objects);
    }
    if (manifest->count > 0 && needs_page(change, &manifest->objects[0])) {
        tier_fetch(io, TIER_PAGE, tier_object_folder(manifest, &manifest->objects[0]),
                   change->part->index, &manifest->objects[0], first_page_loaded);
    } else {
        upload_next(io);
    }
}

/* Begin the next version from change->manifest, which is empty before the first. */
static int version_begin(struct tier_change *change, struct sti_err *err)
{
    const struct sti_host *host = change->io.tiering->broker->host;
    const Streamit__Internal__Manifest *old = change->manifest.message;
    const struct brk_remote_view *view = &change->view;
    struct cat_commit *commit = &change->commit.value;
    struct producers_end end;
    *commit = (struct cat_commit){.partition = change->part->index,
                                  .generation = view->generation,
                                  .replaces = view->row.version,
                                  .row = change->manifest.row};
    memcpy(commit->id, change->part->topic_id, sizeof commit->id);
    if (old == NULL) {
        commit->row.start = commit->row.end = view->local_start;
        commit->row.last_epoch = -1;
    }
    change->old_start = commit->row.start;
    change->old_end = commit->row.end;
    commit->row.start = MAX(commit->row.start, view->row.start);
    commit->row.version++;
    commit->row.epoch = view->leader_epoch;
    commit->row.time_ms = brk_clock_stamp(change->part->broker);
    host->random(host->ctx, &commit->row.nonce, sizeof commit->row.nonce);
    /* Only the last manifest of one version and epoch can be committed, so it must be the newest. */
    commit->row.nonce = (uint64_t)change->attempt << 48 | commit->row.nonce >> 16;
    if (old == NULL) {
        return STI_OK;
    }
    const Streamit__Internal__RemoteState *state = old->state;
    change->state.last_crc = state->last_crc;
    buffer_put(&change->epochs, state->epochs, state->n_epochs * sizeof *state->epochs);
    buffer_put(&change->epoch_starts, state->epoch_starts,
               state->n_epochs * sizeof *state->epoch_starts);
    int rc = state->producers.len == 0
                 ? STI_OK
                 : producers_load(&change->producers, &change->limits, state->producers.data,
                                  state->producers.len, 0, &end);
    return rc == STI_OK ? rc : sti_err_set(err, rc, "the producers of its manifest cannot be read");
}

static int old_state_error(const struct tier_change *change, struct sti_err *err)
{
    return sti_err_set(err, STI_E_PRECONDITION,
                       "%.30s-%d: its log does not continue the object store: see \"An old cluster "
                       "state\" in docs/guides/tiered-storage.md",
                       change->part->topic, change->part->index);
}

static void version_plan(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    struct cat_remote *row = row_of(change);
    int64_t deleted = change->view.goals[BRK_GOAL_DELETE];
    io->status = version_begin(change, &io->err);
    if (io->status == STI_OK && row->end < change->view.local_start &&
        deleted <= change->view.local_start) {
        io->status = old_state_error(change, &io->err);
    }
    if (io->status == STI_OK && deleted > row->end) {
        io->status = tier_skip(change, deleted, &io->err);
    }
    row->start = MAX(row->start, deleted);
    objects_drop(io);
}

/* ---- loading --------------------------------------------------------------------------------- */

/* True if the local log has the last batch of a manifest, or begins behind it. That batch was below
 * a high watermark once. The present one may be lower until the followers have a base again. */
static bool log_continues(struct tier_change *change, const struct tier_manifest *manifest)
{
    struct brk_partition *part = change->part;
    struct sti_batch_header header = {.leader_epoch = -1};
    struct sti_storage_partition *store = brk_partition_read_begin(part);
    if (store == NULL) {
        return false;
    }
    (void)brk_read_header(part, store, manifest->row.end - 1, &header, NULL);
    brk_partition_read_end(part);
    /* The epochs of an old cluster state may have been used for other records. */
    return manifest->row.end >= change->view.row.end &&
           (manifest->row.end == change->view.local_start ||
            (header.leader_epoch == manifest->row.last_epoch &&
             header.crc == manifest->message->state->last_crc));
}

static void newest_loaded(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    /* A first manifest may never have been committed. If it were adopted without need, the next
     * version might not be committed either, and would then look like proof of an old state. */
    if (io->status == STI_OK && log_continues(change, &io->manifest) &&
        (change->must_adopt || io->manifest.row.start < change->view.local_start)) {
        change->adopted = true;
        change->manifest = io->manifest;
        io->manifest = (struct tier_manifest){.count = 0};
    } else if (io->status == STI_OK || io->status == STI_E_DATA_LOSS) {
        io->status = change->must_adopt ? old_state_error(change, &io->err) : STI_OK;
        change->checked = !change->must_adopt;
    }
    if (!has_failed(io)) {
        version_plan(io);
    }
}

static void manifest_loaded(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    const struct brk_remote_view *view = &change->view;
    struct brk_remote_view now;
    if (io->status == STI_E_DATA_LOSS) {
        change->checked = false;
        if (brk_remote_view(change->part, false, &now) && now.row.nonce == view->row.nonce &&
            now.generation == view->generation && view->leads &&
            (change->has_listed || !io->missing)) { /* another leader may have swept it */
            tier_report_damage(io, change->part->topic, change->part->index, view->row.start,
                               view->row.end);
        }
    }
    if (has_failed(io)) {
        return;
    }
    brk_remote_doubt(change->part, view->row.nonce, false);
    change->manifest = io->manifest;
    io->manifest = (struct tier_manifest){.count = 0};
    if (!view->leads || (view->wants_base && view->local_start <= view->row.end)) {
        base_offer(change, change->manifest.message->state);
    } else {
        version_plan(io);
    }
}

static void manifest_load(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    const struct tier_object name = tier_name_of(&change->view.row);
    if (name.version == 0) {
        version_plan(io);
    } else {
        tier_fetch(io, TIER_MANIFEST, change->folder, change->part->index, &name, manifest_loaded);
    }
}

static void manifest_listed(struct sti_objects_call *call, const char *key, uint64_t len)
{
    struct tier_change *change = STI_CONTAINER_OF(call, struct tier_change, io.call);
    char folder[CAT_FOLDER_SIZE];
    struct tier_object name;
    enum tier_kind kind;
    int32_t partition;
    (void)len;
    if (tier_key_parse(key, &kind, folder, &partition, &name)) {
        change->listed_own |= name.nonce == change->view.row.nonce;
        change->newest = tier_is_newer(&name, &change->newest) ? name : change->newest;
    }
}

static void manifests_listed(struct tier_io *io)
{
    struct tier_change *change = change_of(io);
    const struct cat_remote *row = &change->view.row;
    if (has_failed(io)) {
        return;
    }
    change->has_listed = true;
    /* A manifest that is one version ahead may be a change that was never committed. */
    change->must_adopt =
        change->newest.version > row->version + 1 ||
        (row->version > 0 && (!change->listed_own || change->view.local_start > row->end));
    if (change->newest.version > row->version && (change->must_adopt || row->version == 0)) {
        tier_fetch(io, TIER_MANIFEST, change->folder, change->part->index, &change->newest,
                   newest_loaded);
    } else {
        change->checked = true;
        manifest_load(io);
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
    struct tier_change *change = change_of(io);
    tier_key(io->key, TIER_MANIFEST, change->folder, change->part->index, NULL);
    tier_list(io, manifest_listed, listing_confirm);
}

void tier_change_start(struct tier_change *change)
{
    struct brk_partition *part = change->part;
    tier_folder_of(part, change->view.generation, change->folder);
    streamit__internal__remote_state__init(&change->state);
    change->limits =
        (struct producers_limits){.max = atomic_load(&part->config.producers_max),
                                  .idle_max_s = atomic_load(&part->config.producer_idle_max_s)};
    atomic_fetch_add(change->slot, 1);
    sti_work_begin(change->io.tiering->work);
    tier_continue(&change->io, STI_OK,
                  change->view.leads && !change->checked ? manifests_list : manifest_load);
}
