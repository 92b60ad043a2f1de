/* move.c -- moves the log of one replica to another storage instance, while it serves clients.
 *
 *   1. Write the row "the old copy counts" (log_locations.c), and create the new copy.
 *   2. Copy the batches below the high watermark, at a limited rate.
 *   3. Copy the blobs, sync, and copy what was appended meanwhile. Repeat that until it is little.
 *   4. Hold the log: appends wait in their queue. Copy the rest, and sync it. If that takes too long,
 *      the ticker of move_queue.c releases the log, and the job goes back to step 2.
 *   5. In one task of the strand: check that both logs are equal, write the row "the new copy
 *      counts", and switch the partition to it. Release the log.
 *   6. Wait for the reads of the old copy, remove it, and drop the row.
 *
 * Until step 5 the partition does not depend on the copy, so any failure only removes it. Retention
 * goes on, and the copy follows the log start. A truncation below the end of the copy empties it.
 * Compaction does not run: the copy could get an old value, and then miss its removed tombstone.
 *
 * A restart empties storage that is not durable, and open transactions must then fail. So a move to
 * such storage repeats steps 2 to 4 until their coordinators have stored that (verification.c).
 *
 * If the write of step 5 fails, a restart may find either row. Both copies are equal then, so the
 * log stays held until the old row is durable again.
 *
 * The steps run one after the other on the executor. The job holds a read, so a close or a reopen of
 * the partition waits for its end.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "streamit/fault.h"

enum {
    STEP_BYTES = 1 << 20,   /* of one read and append */
    TAIL_BYTES = 256 << 10, /* the log is held when a round of step 3 has copied no more */
    ROUNDS_MAX = 8,         /* or after this many rounds */
    WAIT_US = 10000,        /* between two checks of something that the job waits for */
    NOTE_RETRY_US = 200000,
    REPORT_WAIT_US = 100000, /* for the answers of transaction coordinators */
    FAILURES_MAX = 20        /* the retry delay doubles at most this often */
};

struct job {
    struct sti_timer timer; /* its task runs `step` */
    void (*step)(struct job *job);
    struct brk_partition *part; /* holds a reference and a read */
    struct sti_binding from, to;
    struct sti_storage_partition *source, *copy;
    struct brk_log *log;   /* of the copy */
    struct brk_disk *disk; /* of the copy */
    struct sti_storage_settings settings;
    int64_t next, limit; /* the end of the copy, and the offset that it must reach now */
    uint64_t unsynced;   /* bytes that were copied in this round */
    uint32_t rounds;     /* of step 3 */
    double debt;         /* bytes that were copied ahead of the rate */
    uint64_t paid_us;    /* when `debt` was last reduced */
    uint64_t started_us, held_us;
    bool held;
    struct sti_err err; /* the first failure */
    struct sti_storage_read read;
    struct sti_slice slice; /* only one, so a read stays within a segment */
    struct brk_replicated_set *set;
    struct sti_append_batch **entries;
    struct sti_storage_append append;
    struct sti_storage_sync sync;
};

static void copy_next(struct job *job);

/* ---- running the steps ----------------------------------------------------------------------- */

static void step_run(struct sti_task *task)
{
    struct job *job = STI_CONTAINER_OF(task, struct job, timer.task);
    job->step(job);
}

static void step_after(struct job *job, void (*step)(struct job *job), uint64_t delay_us)
{
    const struct sti_host *host = job->part->broker->host;
    job->step = step;
    if (delay_us == 0) {
        host->post(host->ctx, &job->timer.task);
    } else {
        host->timer_arm(host->ctx, &job->timer, sti_now_us(host) + delay_us);
    }
}

/* Keep the first failure. `err` may be NULL or empty. @return true if the job has not failed */
static bool succeeded(struct job *job, int rc, const struct sti_err *err)
{
    if (rc != STI_OK && job->err.code == STI_OK) {
        sti_err_set(&job->err, rc, "%s",
                    err != NULL && err->msg[0] != '\0' ? err->msg : sti_status_text(rc));
    }
    return job->err.code == STI_OK;
}

static bool is_closing(struct brk_partition *part)
{
    return brk_partition_snapshot(part).closing ||
           atomic_load(&part->broker->state) >= BRK_DRAINING;
}

/* True if the job has not failed, and the replica still can and should move to its target. */
static bool may_continue(struct job *job)
{
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    bool closing = is_closing(part);
    pthread_mutex_lock(&part->mu);
    if (closing || strcmp(part->config.values.storage, job->to.name) != 0 ||
        brk_disk_find(part->broker, job->to.name) == NULL) { /* a reload may have dropped it */
        err.code = STI_E_CANCELLED;
    } else if (part->state != BRK_PART_ONLINE) {
        sti_err_set(&err, STI_E_UNAVAILABLE, "the replica is offline");
    }
    pthread_mutex_unlock(&part->mu);
    return succeeded(job, err.code, &err);
}

/* Change the hold of a log, if it is in the state `from`. @return true if it was */
static bool hold_change(struct brk_partition *part, enum brk_move_hold from, enum brk_move_hold to)
{
    pthread_mutex_lock(&part->mu);
    bool changes = part->move.hold == from;
    part->move.hold = changes ? to : part->move.hold;
    pthread_mutex_unlock(&part->mu);
    if (changes && to == BRK_MOVE_FREE) {
        brk_log_release(part);
    }
    return changes;
}

void brk_move_release(struct brk_partition *part)
{
    (void)hold_change(part, BRK_MOVE_HELD, BRK_MOVE_FREE);
}

static void hold_end(struct job *job)
{
    job->held = false;
    brk_move_release(job->part);
    (void)hold_change(job->part, BRK_MOVE_SWITCHING, BRK_MOVE_FREE);
}

/* ---- the end --------------------------------------------------------------------------------- */

static void discard(const struct sti_binding *storage, struct sti_storage_partition *store)
{
    const struct sti_storage *vt = sti_storage_of(storage);
    (void)(STI_IFACE_HAS(vt, discard) ? vt->discard : vt->close)(store, NULL);
}

/* Remove the copy that does not count, if the row names one. It must be closed. An instance that no
 * longer exists has no copy. */
static int other_remove(struct brk_partition *part, struct sti_err *err)
{
    struct sti_partition_id id = brk_partition_id(part);
    struct sti_binding current = brk_partition_snapshot(part).storage, other;
    struct brk_location location;
    int rc = STI_OK;
    if (!brk_location_get(part->broker, part->topic_id, part->index, &location) ||
        location.other[0] == '\0') {
        return STI_OK;
    }
    STI_ASSERT(strcmp(location.storage, current.name) == 0);
    if (brk_storage_bind(part->broker, location.other, &other, NULL) == STI_OK) {
        STI_CRASH_POINT("move.before_remove");
        rc = sti_storage_of(&other)->remove(other.self, &id, err);
        STI_CRASH_POINT("move.after_remove");
    }
    return rc == STI_OK ? brk_location_set(part, &current, "", err) : rc;
}

/* Store the result in the partition. move_queue.c reports a failure. */
static void result_store(const struct job *job)
{
    struct brk_partition *part = job->part;
    const struct brk_partitions_conf *conf = part->broker->partitions->conf;
    struct brk_move *move = &part->move;
    bool failed = job->err.code != STI_OK && job->err.code != STI_E_CANCELLED;
    pthread_mutex_lock(&part->mu);
    uint64_t delay_ms = (uint64_t)MAX(conf->reopen_min_ms, 1) << move->failures;
    delay_ms = MIN(delay_ms, (uint64_t)conf->reopen_max_ms);
    move->active = false;
    move->target = NULL;
    move->failures = failed ? (uint8_t)MIN(move->failures + 1, FAILURES_MAX) : 0;
    move->retry_us = failed ? sti_now_us(part->broker->host) + delay_ms * 1000u : 0;
    free(move->failure);
    move->failure = failed ? malloc(sizeof *move->failure) : NULL;
    if (move->failure != NULL) {
        *move->failure = job->err;
    }
    pthread_mutex_unlock(&part->mu);
}

/* Remove the copy that does not count, and free the job. */
static void job_end(struct job *job)
{
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    hold_end(job);
    if (job->copy != NULL) {
        discard(&job->to, job->copy);
    }
    atomic_store(&part->move.copied, 0);
    int rc = other_remove(part, &err);
    if (rc != STI_OK && job->err.code == STI_E_CANCELLED) {
        sti_err_clear(&job->err); /* so that the retry waits */
    }
    (void)succeeded(job, rc, &err);
    result_store(job);
    free(job);
    atomic_store(&part->broker->partitions->moves.running, false);
    brk_moves_schedule(part->broker); /* it also writes the note */
    brk_partition_read_end(part);     /* the broker may be freed after this */
    brk_partition_unref(part);
}

/* Close the old log when nobody reads it any more. */
static void retire(struct job *job)
{
    struct brk_partition *part = job->part;
    pthread_mutex_lock(&part->mu);
    bool unread = part->move.retired_unread;
    pthread_mutex_unlock(&part->mu);
    if (!unread) {
        step_after(job, retire, WAIT_US);
        return;
    }
    discard(&job->from, job->source);
    atomic_store(&part->move.retired, NULL); /* only now have its events ended */
    job_end(job);
}

/* ---- making the copy equal ------------------------------------------------------------------- */

/* Copy a blob, unless the copy has the same one. */
static int blob_copy(const struct job *job, const char *name, struct sti_err *err)
{
    const struct sti_storage *from = sti_storage_of(&job->from), *to = sti_storage_of(&job->to);
    void *data = NULL, *old = NULL;
    size_t len = 0, old_len = 0;
    int rc = from->blob_get(job->source, name, &data, &len, err);
    if (rc == STI_OK && (to->blob_get(job->copy, name, &old, &old_len, NULL) != STI_OK ||
                         old_len != len || (len > 0 && memcmp(old, data, len) != 0))) {
        rc = to->blob_put(job->copy, name, len > 0 ? data : "", len, err);
    } else if (rc == STI_E_NOT_FOUND) {
        rc = STI_OK;
    }
    free(old);
    free(data);
    return rc;
}

static bool blobs_copy(struct job *job)
{
    static const char *const names[] = {STI_FILE_EPOCHS, BRK_BLOB_COMPACTED, BRK_BLOB_PRODUCERS_0,
                                        BRK_BLOB_PRODUCERS_1, BRK_BLOB_REMOTE};
    bool ok = true, has = (job->from.vtable->caps & job->to.vtable->caps & STI_STORAGE_BLOBS) != 0;
    for (size_t i = 0; has && ok && i < sizeof names / sizeof *names; i++) {
        struct sti_err err = {.code = STI_OK};
        ok = succeeded(job, blob_copy(job, names[i], &err), &err);
    }
    return ok;
}

static struct sti_storage_state state_of(const struct sti_binding *storage,
                                         struct sti_storage_partition *store)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    sti_storage_of(storage)->state(store, &state);
    return state;
}

/* Empty the copy, and let it begin at `offset`. */
static bool copy_reset(struct job *job, int64_t offset)
{
    struct sti_err err = {.code = STI_OK};
    job->next = offset;
    return succeeded(job, sti_storage_of(&job->to)->reset(job->copy, offset, &err), &err);
}

/* Follow what has happened to the log since the last call: trims, truncations and resets. No read
 * may be in progress. @return false after a failure */
static bool copy_follow(struct job *job)
{
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    pthread_mutex_lock(&part->mu);
    int64_t cut = part->move.cut;
    part->move.cut = INT64_MAX;
    pthread_mutex_unlock(&part->mu);
    int64_t start = state_of(&job->from, job->source).log_start;
    struct sti_storage_state copy = state_of(&job->to, job->copy);
    atomic_store(&part->move.copied, copy.bytes);
    if (cut < job->next || start > job->next || start < copy.log_start) {
        hold_end(job);
        job->rounds = 0;
        return copy_reset(job, start);
    }
    return start == copy.log_start ||
           succeeded(job, sti_storage_of(&job->to)->trim(job->copy, start, &err), &err);
}

/* ---- the switch ------------------------------------------------------------------------------ */

/* Make the copy the log of the partition. @thread strand, with the log held */
static void partition_switch(struct job *job)
{
    struct brk_partition *part = job->part;
    struct brk_move *move = &part->move;
    struct sti_storage_settings settings;
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(part->store == job->source && !part->append.active);
    move->retired_vt = sti_storage_of(&job->from);
    move->retired_unread = part->reads == 1;
    atomic_store(&move->retired, job->source);
    __atomic_store_n(&part->storage.vtable, job->to.vtable, __ATOMIC_RELEASE);
    part->storage.self = job->to.self;
    part->storage.name = job->to.name;
    part->storage.generation = job->to.generation;
    part->store = job->copy;
    part->disk = job->disk;
    atomic_store(&move->copied, 0);
    atomic_store(&move->logs[0].counts, job->log == &move->logs[0]);
    atomic_store(&move->logs[1].counts, job->log == &move->logs[1]);
    if (brk_is_damaged(part)) { /* found during the last step, and only in the old copy */
        brk_damage_ended(part);
    }
    pthread_mutex_unlock(&part->mu);
    job->copy = NULL;
    (void)brk_storage_settings(part, &settings); /* some depend on the disk */
    (void)sti_storage_of(&job->to)->configure(part->store, &settings, NULL);
    brk_copy_check(job->log);
    brk_replication_notify(part);
}

/* Write the old row again, after a failed write of the new one. */
static void switch_undo(struct job *job)
{
    struct sti_err err;
    if (brk_locations_save(job->part->broker, &err) == STI_OK) {
        job_end(job);
    } else if (!is_closing(job->part)) {
        step_after(job, switch_undo, NOTE_RETRY_US);
    } else { /* Keep both copies, and the hold. The next start obeys the row that it finds. */
        struct brk_partition *part = job->part;
        (void)sti_storage_of(&job->to)->close(job->copy, NULL);
        free(job);
        atomic_store(&part->broker->partitions->moves.running, false);
        brk_partition_read_end(part);
        brk_partition_unref(part);
    }
}

/* Step 5. Other tasks of the strand may have changed the log since it was held. @thread strand */
static void switch_run(struct job *job)
{
    struct brk_partition *part = job->part;
    const struct sti_host *host = part->broker->host;
    struct sti_storage_settings settings;
    struct sti_err err = {.code = STI_OK};
    STI_ASSERT_ON_STRAND(&part->strand);
    if (!hold_change(part, BRK_MOVE_HELD, BRK_MOVE_SWITCHING)) { /* the ticker has ended the hold */
        job->held = false;
        job->rounds = 0;
    }
    if (!may_continue(job) || !copy_follow(job) || !job->held ||
        job->next != state_of(&job->from, job->source).written_end) {
        (void)hold_change(part, BRK_MOVE_SWITCHING, BRK_MOVE_HELD);
        step_after(job, copy_next, 0);
        return;
    }
    if (!brk_is_durable(&job->to) && !brk_verification_report_volatile(part)) {
        hold_end(job); /* the answers need the log */
        job->rounds = 0;
        step_after(job, copy_next, REPORT_WAIT_US);
        return;
    }
    topic_config_for_storage(&part->config.values, &settings);
    if (!blobs_copy(job) ||
        !succeeded(job, sti_storage_of(&job->to)->configure(job->copy, &settings, &err), &err)) {
        step_after(job, job_end, 0);
        return;
    }
    STI_CRASH_POINT("move.before_switch");
    (void)brk_location_set(part, &job->to, job->from.name, NULL); /* the row exists */
    int rc = brk_locations_save(part->broker, &err);
    if (rc == STI_OK && STI_FAULT("move.after_switch") != 0) {
        rc = STI_E_IO;
    }
    if (!succeeded(job, rc, &err)) {
        (void)brk_location_set(part, &job->from, job->to.name, NULL);
        sti_log(host, STI_LOG_ERROR, "move_undecided",
                "the end of a move could not be stored: appends wait until it is undone",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("error", job->err.msg));
        step_after(job, switch_undo, 0);
        return;
    }
    partition_switch(job);
    hold_end(job);
    uint64_t now_us = sti_now_us(host);
    sti_log(host, STI_LOG_INFO, "replica_moved", "the replica is in its new storage",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_STR("from", job->from.name), STI_F_STR("to", job->to.name),
            STI_F_UINT("bytes", state_of(&job->to, part->store).bytes),
            STI_F_UINT("us", now_us - job->started_us),
            STI_F_UINT("held_us", now_us - job->held_us));
    step_after(job, retire, 0);
}

/* ---- copying --------------------------------------------------------------------------------- */

static void sync_done(struct sti_storage_sync *op, int status, const struct sti_err *err)
{
    struct job *job = STI_CONTAINER_OF(op, struct job, sync);
    STI_CRASH_POINT("move.after_sync");
    if (succeeded(job, status, err) && job->held) {
        job->step = switch_run;
        brk_strand_post(job->part, &job->timer.task); /* the read keeps the strand alive */
    } else {
        step_after(job, copy_next, 0);
    }
}

/* Step 4 begins. @thread strand */
static void hold_run(struct job *job)
{
    job->held = true;
    pthread_mutex_lock(&job->part->mu);
    job->part->move.hold = BRK_MOVE_HELD;
    job->part->move.held_us = sti_now_us(job->part->broker->host);
    pthread_mutex_unlock(&job->part->mu);
    STI_CRASH_POINT("move.after_hold");
    step_after(job, copy_next, 0);
}

/* The copy has reached its limit: sync it, or hold the log. */
static void caught_up(struct job *job)
{
    if (!job->held && job->rounds > 0 &&
        (job->unsynced <= TAIL_BYTES || job->rounds >= ROUNDS_MAX)) {
        job->step = hold_run;
        job->held_us = sti_now_us(job->part->broker->host);
        if (!brk_log_try_hold(job->part, &job->timer.task)) {
            step_after(job, copy_next, 0); /* the partition is closing */
        }
        return;
    }
    job->rounds++;
    job->unsynced = 0;
    job->sync = (struct sti_storage_sync){.struct_size = sizeof job->sync, .done = sync_done};
    int rc = STI_OK;
    /* Blobs are copied under the hold too, so that step 5 rarely writes to a slow target. */
    if (!blobs_copy(job) || !brk_is_durable(&job->to) ||
        (rc = sti_storage_of(&job->to)->sync(job->copy, &job->sync)) != STI_OK) {
        sync_done(&job->sync, rc, NULL);
    }
}

static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err)
{
    struct job *job = STI_CONTAINER_OF(op, struct job, append);
    uint64_t bytes = job->read.bytes;
    sti_slice_release(&job->slice);
    free(job->set);
    free((void *)job->entries);
    job->set = NULL;
    job->entries = NULL;
    if (status == STI_OK && STI_FAULT("move.after_append") != 0) {
        status = STI_E_IO;
    }
    if (succeeded(job, status, err)) {
        (void)brk_disk_append_done(job->disk, bytes, STI_OK, NULL);
        sti_metric_add(job->part->broker->metrics.moved_bytes, bytes);
        job->next = job->read.next_offset;
        job->unsynced += bytes;
        job->debt += (double)bytes;
    }
    bool reached = job->err.code == STI_OK && job->next >= job->limit;
    step_after(job, reached ? caught_up : copy_next, 0);
}

/* Check the batches that were read, and prepare their append. */
static int append_prepare(struct job *job, struct sti_err *err)
{
    int rc = brk_replicated_set_parse(&job->slice, 1, &job->set);
    if (rc != STI_OK && rc != STI_E_NO_MEMORY) {
        brk_corruption_report(job->part, job->source, job->next);
        return sti_err_set(err, STI_E_DATA_LOSS, "a batch at or after offset %lld is corrupted",
                           (long long)job->next);
    }
    if (rc != STI_OK || (job->entries = calloc(job->set->count, sizeof(void *))) == NULL) {
        return STI_E_NO_MEMORY;
    }
    for (uint32_t i = 0; i < job->set->count; i++) {
        struct sti_append_batch *entry = job->entries[i] = &job->set->rows[i].batch.entry;
        sti_batch_patch(entry->head, entry->base_offset, entry->len, entry->leader_epoch);
    }
    job->append = (struct sti_storage_append){.struct_size = sizeof job->append,
                                              .batch_count = job->set->count,
                                              .batches = job->entries,
                                              .flags = STI_APPEND_NO_READERS,
                                              .done = append_done};
    /* The log may start in the middle of its first batch. copy_follow trims the copy afterwards. */
    int64_t base = job->entries[0]->base_offset;
    if (base < job->next && state_of(&job->to, job->copy).log_start == job->next &&
        !copy_reset(job, base)) {
        return job->err.code;
    }
    rc = brk_disk_check_append(job->disk, job->read.bytes, err);
    if (rc == STI_OK && job->disk != NULL && atomic_load(&job->disk->level) != BRK_DISK_NORMAL) {
        rc = sti_err_set(err, STI_E_DISK_FULL, "storage %s is low on space", job->to.name);
    }
    return rc;
}

static void append_run(struct job *job)
{
    struct sti_err err = {.code = STI_OK};
    int rc = append_prepare(job, &err);
    if (rc != STI_OK ||
        (rc = sti_storage_of(&job->to)->append(job->copy, &job->append)) != STI_OK) {
        append_done(&job->append, rc, &err);
    }
}

static void read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    struct job *job = STI_CONTAINER_OF(op, struct job, read);
    if (status == STI_E_OFFSET_OUT_OF_RANGE || (status == STI_OK && op->slice_count == 0)) {
        step_after(job, copy_next, WAIT_US); /* the log is being trimmed or truncated */
    } else {
        step_after(job, succeeded(job, status, err) ? append_run : job_end, 0);
    }
}

/* Return the bytes per second that may be copied. */
static uint64_t rate_of(struct broker *broker)
{
    const struct cat_image *image = cat_get(broker->catalog);
    const char *shared = image->defaults == NULL
                             ? NULL
                             : cat_setting(image->defaults, TOPIC_CONFIG_LOG_DIR_RATE, NULL);
    uint64_t rate = shared != NULL ? strtoull(shared, NULL, 10)
                                   : (uint64_t)broker->partitions->conf->move_bytes_per_s;
    cat_unref(image);
    return rate;
}

/* Return how many bytes the next read may return; 0 if it must wait. Step 4 never waits. */
static uint64_t read_budget(struct job *job)
{
    pthread_mutex_lock(&job->part->mu);
    bool released = job->held && job->part->move.hold == BRK_MOVE_FREE; /* by the ticker */
    pthread_mutex_unlock(&job->part->mu);
    if (released) {
        job->held = false;
        job->rounds = 0;
    }
    if (job->held) {
        return STEP_BYTES;
    }
    uint64_t rate = rate_of(job->part->broker), now_us = sti_now_us(job->part->broker->host);
    double per_us = (double)rate / 1e6;
    /* The time of one wait is saved up, because a wait may end late. */
    job->debt = MAX(job->debt - per_us * (double)(now_us - job->paid_us), -per_us * WAIT_US);
    job->paid_us = now_us;
    return job->debt > 0 ? 0 : MIN(rate, (uint64_t)STEP_BYTES);
}

static void copy_next(struct job *job)
{
    if (!may_continue(job) || !copy_follow(job)) {
        job_end(job);
        return;
    }
    uint64_t budget = read_budget(job);
    job->limit = state_of(&job->from, job->source).written_end;
    if (job->rounds == 0) {
        job->limit = MIN(job->limit, atomic_load(&job->part->offsets.high_watermark));
    }
    if (budget == 0 || (job->held && job->next > job->limit)) {
        step_after(job, copy_next, WAIT_US);
        return;
    }
    if (job->next >= job->limit) {
        caught_up(job);
        return;
    }
    job->read = (struct sti_storage_read){.struct_size = sizeof job->read,
                                          .flags = STI_READ_MEMORY,
                                          .offset = job->next,
                                          .end_offset = job->limit,
                                          .max_bytes = budget,
                                          .slices = &job->slice,
                                          .slice_max = 1,
                                          .done = read_done};
    int rc = sti_storage_of(&job->from)->read(job->source, &job->read);
    if (rc != STI_OK) {
        read_done(&job->read, rc, NULL);
    }
}

/* ---- the beginning --------------------------------------------------------------------------- */

/* Step 1. */
static int copy_create(struct job *job, struct sti_err *err)
{
    struct brk_partition *part = job->part;
    struct sti_partition_id id = brk_partition_id(part);
    STI_CRASH_POINT("move.before_note");
    int rc = brk_location_check_free(part, &job->to, &job->settings, err);
    if (rc == STI_OK) {
        rc = brk_location_set(part, &job->from, job->to.name, err);
    }
    if (rc == STI_OK) {
        rc = brk_locations_save(part->broker, err);
    }
    STI_CRASH_POINT("move.after_note");
    if (rc == STI_OK) {
        rc = sti_storage_of(&job->to)->remove(job->to.self, &id, err);
    }
    if (rc == STI_OK) {
        job->disk = brk_disk_find(part->broker, job->to.name);
        job->settings.flush_policy = STI_FLUSH_ONROLL;
        rc = brk_copy_create(job->log, &job->to, &job->settings, &job->copy, err);
    }
    return rc;
}

static void prepare(struct job *job)
{
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    if (!succeeded(job, other_remove(part, &err), &err) || job->to.vtable == NULL ||
        !succeeded(job, copy_create(job, &err), &err)) {
        job_end(job);
        return;
    }
    sti_log(part->broker->host, STI_LOG_INFO, "replica_moving",
            "copying the replica to another storage", STI_F_STR("topic", part->topic),
            STI_F_INT("partition", part->index), STI_F_STR("from", job->from.name),
            STI_F_STR("to", job->to.name));
    job->paid_us = sti_now_us(part->broker->host);
    copy_next(job);
}

/* The first step runs on the strand, so that no compaction is replacing segments any more. */
static void begin_run(struct job *job)
{
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    if (brk_must_move(part)) {
        (void)succeeded(
            job, brk_storage_bind(part->broker, part->config.values.storage, &job->to, &err), &err);
    }
    pthread_mutex_lock(&part->mu);
    part->move.target = job->to.name;
    pthread_mutex_unlock(&part->mu);
    topic_config_for_storage(&part->config.values, &job->settings);
    step_after(job, prepare, 0);
}

bool brk_move_begin(struct brk_partition *part)
{
    struct brk_log *logs = part->move.logs;
    pthread_mutex_lock(&part->mu);
    struct job *job = part->state == BRK_PART_ONLINE ? calloc(1, sizeof *job) : NULL;
    if (job != NULL) {
        job->timer.task.run = step_run;
        job->step = begin_run;
        job->part = part;
        job->from = part->storage;
        job->source = part->store;
        job->log = &logs[atomic_load(&logs[0].counts) ? 1 : 0];
        job->started_us = sti_now_us(part->broker->host);
        part->move.active = true;
        part->move.cut = INT64_MAX;
        part->reads++;
        atomic_store(&part->broker->partitions->moves.running, true);
        brk_partition_ref(part);
        brk_strand_post(part, &job->timer.task);
    }
    pthread_mutex_unlock(&part->mu);
    return job != NULL;
}
