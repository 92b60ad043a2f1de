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
 * A move is a job (partition/log/log.h), so a close or a reopen of the partition waits for its end.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/storage_moves/storage_moves.h"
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

struct move {
    struct brk_job job;     /* its log is the copy that counts */
    struct sti_binding to;  /* all zero if there is only a copy to remove */
    struct brk_log *copy;   /* the other one, or NULL */
    struct sti_task unused; /* after the switch: the old log has no more users */
    struct sti_storage_settings settings;
    int64_t next, limit; /* the end of the copy, and the offset that it must reach now */
    uint64_t unsynced;   /* bytes that were copied in this round */
    uint32_t rounds;     /* of step 3 */
    double debt;         /* bytes that were copied ahead of the rate */
    uint64_t paid_us;    /* when `debt` was last reduced */
    uint64_t started_us, hold_started_us;
    bool held;
    bool undecided; /* the write of step 5 has failed */
    struct brk_replicated_set *set;
    struct sti_append_batch **entries;
};

static void copy_next(struct brk_job *job);

/* ---- running the steps ----------------------------------------------------------------------- */

static struct move *move_of(struct brk_job *job)
{
    return STI_CONTAINER_OF(job, struct move, job);
}

static bool is_stopping(const struct broker *broker)
{
    return atomic_load(&broker->state) >= BRK_DRAINING;
}

/* Check that the replica still can and should move to its target, which a reload may have dropped. */
static int check(struct brk_job *job, const struct brk_partition_snapshot *snapshot)
{
    const struct topic_config values = brk_partition_config(job->part);
    const char *to = move_of(job)->to.name;
    if (is_stopping(job->part->broker) ||
        (to != NULL &&
         (strcmp(values.storage, to) != 0 || brk_disk_find(job->part->broker, to) == NULL))) {
        return STI_E_CANCELLED;
    }
    return snapshot->state == BRK_PART_ONLINE
               ? STI_OK
               : sti_err_set(&job->err, STI_E_UNAVAILABLE, "the replica is offline");
}

bool brk_move_release(struct brk_partition *part, enum brk_hold reason)
{
    bool held = brk_log_convert_hold(part, reason, BRK_HOLD_TASK); /* only one caller succeeds */
    if (held) {
        brk_log_release(part, BRK_HOLD_TASK);
    }
    return held;
}

/* Let appends go on. The copying continues with step 2. */
static void hold_end(struct move *move)
{
    move->held = false;
    move->rounds = 0;
    (void)brk_move_release(move->job.part, BRK_HOLD_MOVE);
    (void)brk_move_release(move->job.part, BRK_HOLD_SWITCH);
}

static void batches_free(struct move *move)
{
    free(move->set);
    free((void *)move->entries);
    move->set = NULL;
    move->entries = NULL;
}

/* ---- the end --------------------------------------------------------------------------------- */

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

/* Store the result of a move; NULL if it has not failed. move_queue.c reports a failure. */
static void result_store(struct brk_partition *part, const struct sti_err *failure)
{
    const struct brk_partitions_conf *conf = part->broker->partitions->conf;
    struct brk_moves *moves = part->broker->moves;
    struct brk_move_result *result = brk_partition_extension(part, moves->key);
    bool failed = failure != NULL;
    pthread_mutex_lock(&moves->mu);
    uint64_t delay_ms = (uint64_t)MAX(conf->reopen_min_ms, 1) << result->failures;
    delay_ms = MIN(delay_ms, (uint64_t)conf->reopen_max_ms);
    result->failures = failed ? (uint8_t)MIN(result->failures + 1, FAILURES_MAX) : 0;
    result->retry_us = failed ? sti_now_us(part->broker->host) + delay_ms * 1000u : 0;
    free(result->failure);
    result->failure = failed ? malloc(sizeof *result->failure) : NULL;
    if (result->failure != NULL) {
        *result->failure = *failure;
    }
    pthread_mutex_unlock(&moves->mu);
}

void brk_move_forget(struct brk_partition *part)
{
    result_store(part, NULL);
}

void brk_moves_schedule(struct broker *broker, uint64_t delay_us)
{
    if (atomic_load(&broker->moves->started)) {
        brk_ticker_schedule(&broker->moves->ticker, sti_now_us(broker->host) + delay_us);
    }
}

static void target_set(struct brk_partition *part, const struct sti_binding *to)
{
    struct brk_moves *moves = part->broker->moves;
    pthread_mutex_lock(&moves->mu);
    moves->target = to == NULL ? NULL : to->name;
    pthread_mutex_unlock(&moves->mu);
    brk_verification_set_volatile(part, to != NULL && !brk_is_durable(to));
}

/* Remove the copy that does not count. After a failed switch, first write the old row again. */
static void move_end(struct brk_job *job)
{
    struct move *move = move_of(job);
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    if (!move->undecided || brk_locations_save(part->broker, &err) == STI_OK) {
        hold_end(move);
        if (move->copy != NULL) {
            (void)brk_log_close(move->copy, true, NULL);
        }
        job->status = job->status == STI_E_CANCELLED ? STI_OK : job->status;
        result_store(part, brk_job_ok(job, other_remove(part, &err), &err) ? NULL : &job->err);
    } else if (!brk_partition_snapshot(part).closing && !is_stopping(part->broker)) {
        brk_job_next(job, NULL, NOTE_RETRY_US);
        return;
    } else { /* Keep both copies, and the hold. The next start obeys the row that it finds. */
        (void)brk_log_close(move->copy, false, NULL);
    }
    batches_free(move);
    target_set(part, NULL);
    atomic_store(&part->broker->moves->copied, 0);
    atomic_store(&part->broker->moves->current, NULL);
    brk_moves_schedule(part->broker, 0); /* it also writes the note */
    brk_job_finish(job, move);
}

static void on_unused(struct sti_task *task)
{
    brk_job_next(&STI_CONTAINER_OF(task, struct move, unused)->job, NULL, 0);
}

/* ---- making the copy equal ------------------------------------------------------------------- */

/* Copy a blob, unless the copy has the same one. */
static int blob_copy(const struct move *move, const char *name, struct sti_err *err)
{
    const struct sti_storage *from = move->job.log->vt, *to = move->copy->vt;
    void *data = NULL, *old = NULL;
    size_t len = 0, old_len = 0;
    int rc = from->blob_get(move->job.log->store, name, &data, &len, err);
    if (rc == STI_OK && (to->blob_get(move->copy->store, name, &old, &old_len, NULL) != STI_OK ||
                         old_len != len || (len > 0 && memcmp(old, data, len) != 0))) {
        rc = to->blob_put(move->copy->store, name, len > 0 ? data : "", len, err);
    } else if (rc == STI_E_NOT_FOUND) {
        rc = STI_OK;
    }
    free(old);
    free(data);
    return rc;
}

static bool blobs_copy(struct move *move)
{
    static const char *const names[] = {STI_FILE_EPOCHS, BRK_BLOB_COMPACTED, BRK_BLOB_PRODUCERS_0,
                                        BRK_BLOB_PRODUCERS_1, BRK_BLOB_REMOTE};
    bool ok = true, has = (move->job.log->storage.vtable->caps & move->to.vtable->caps &
                           STI_STORAGE_BLOBS) != 0;
    for (size_t i = 0; has && ok && i < sizeof names / sizeof *names; i++) {
        struct sti_err err = {.code = STI_OK};
        ok = brk_job_ok(&move->job, blob_copy(move, names[i], &err), &err);
    }
    return ok;
}

/* Empty the copy, and let it begin at `offset`. */
static bool copy_reset(struct move *move, int64_t offset)
{
    struct sti_err err = {.code = STI_OK};
    move->next = offset;
    return brk_job_ok(&move->job, move->copy->vt->reset(move->copy->store, offset, &err), &err);
}

/* Follow what has happened to the log since the last call: trims, truncations and resets. No read
 * may be in progress. @return false after a failure */
static bool copy_follow(struct move *move)
{
    struct brk_partition *part = move->job.part;
    struct sti_err err = {.code = STI_OK};
    int64_t lowest_end = brk_log_take_lowest_end(move->job.log);
    int64_t start = brk_log_state(move->job.log).log_start;
    struct sti_storage_state copy = brk_log_state(move->copy);
    atomic_store(&part->broker->moves->copied, copy.bytes);
    if (lowest_end < move->next || start > move->next || start < copy.log_start) {
        hold_end(move);
        return copy_reset(move, start);
    }
    return start == copy.log_start ||
           brk_job_ok(&move->job, move->copy->vt->trim(move->copy->store, start, &err), &err);
}

/* ---- the switch ------------------------------------------------------------------------------ */

/* Step 5. Other tasks of the strand may have changed the log since it was held. @thread strand */
static void switch_run(struct brk_job *job)
{
    struct move *move = move_of(job);
    struct brk_partition *part = job->part;
    const struct sti_host *host = part->broker->host;
    struct sti_storage_settings settings;
    struct sti_err err = {.code = STI_OK};
    const struct topic_config values = brk_partition_config(part);
    struct brk_log *old = job->log;
    if (!brk_log_convert_hold(part, BRK_HOLD_MOVE, BRK_HOLD_SWITCH)) { /* the ticker has ended it */
        hold_end(move);
    }
    if (!copy_follow(move) || !move->held || move->next != brk_log_state(job->log).written_end) {
        (void)brk_log_convert_hold(part, BRK_HOLD_SWITCH, BRK_HOLD_MOVE);
        brk_job_next(job, copy_next, 0);
        return;
    }
    if (!brk_is_durable(&move->to) && !brk_verification_report_volatile(part)) {
        hold_end(move); /* the answers need the log */
        brk_job_next(job, copy_next, REPORT_WAIT_US);
        return;
    }
    topic_config_for_storage(&values, &settings);
    if (!blobs_copy(move) ||
        !brk_job_ok(job, move->copy->vt->configure(move->copy->store, &settings, &err), &err)) {
        brk_job_next(job, NULL, 0);
        return;
    }
    STI_CRASH_POINT("move.before_switch");
    (void)brk_location_set(part, &move->to, job->log->storage.name, NULL); /* the row exists */
    int rc = brk_locations_save(part->broker, &err);
    if (rc == STI_OK && STI_FAULT("move.after_switch") != 0) {
        rc = STI_E_IO;
    }
    if (!brk_job_ok(job, rc, &err)) {
        (void)brk_location_set(part, &job->log->storage, move->to.name, NULL);
        sti_log(host, STI_LOG_ERROR, "move_undecided",
                "the end of a move could not be stored: appends wait until it is undone",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("error", job->err.msg));
        move->undecided = true;
        brk_job_next(job, NULL, 0);
        return;
    }
    job->log = move->copy;
    move->copy = old;
    brk_log_switch(job->log);
    atomic_store(&part->broker->moves->copied, 0);
    hold_end(move);
    uint64_t now_us = sti_now_us(host);
    sti_log(host, STI_LOG_INFO, "replica_moved", "the replica is in its new storage",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_STR("from", old->storage.name), STI_F_STR("to", move->to.name),
            STI_F_UINT("bytes", brk_log_state(job->log).bytes),
            STI_F_UINT("us", now_us - move->started_us),
            STI_F_UINT("hold_started_us", now_us - move->hold_started_us));
    if (brk_log_retire(old, &move->unused)) {
        brk_job_next(job, NULL, 0);
    }
}

/* ---- copying --------------------------------------------------------------------------------- */

static void synced(struct brk_job *job)
{
    struct move *move = move_of(job);
    STI_CRASH_POINT("move.after_sync");
    if (move->held) {
        brk_job_exclusive(job, switch_run);
    } else {
        copy_next(job);
    }
}

/* Step 4 begins: the log stays held after this exclusive step. */
static void hold_run(struct brk_job *job)
{
    struct move *move = move_of(job);
    atomic_store(&job->part->broker->moves->hold_started_us, sti_now_us(job->part->broker->host));
    move->held = brk_log_try_hold(job->part, NULL, BRK_HOLD_MOVE);
    STI_CRASH_POINT("move.after_hold");
    brk_job_next(job, copy_next, 0);
}

/* The copy has reached its limit: sync it, or hold the log. */
static void caught_up(struct brk_job *job)
{
    struct move *move = move_of(job);
    if (!move->held && move->rounds > 0 &&
        (move->unsynced <= TAIL_BYTES || move->rounds >= ROUNDS_MAX)) {
        move->hold_started_us = sti_now_us(job->part->broker->host);
        brk_job_exclusive(job, hold_run);
        return;
    }
    move->rounds++;
    move->unsynced = 0;
    /* Blobs are copied under the hold too, so that step 5 rarely writes to a slow target. */
    if (blobs_copy(move) && brk_is_durable(&move->to)) {
        brk_job_sync(job, move->copy, synced);
    } else {
        brk_job_next(job, synced, 0);
    }
}

static void appended(struct brk_job *job)
{
    struct move *move = move_of(job);
    uint64_t bytes = job->read.bytes;
    batches_free(move);
    (void)brk_disk_append_done(move->copy->disk, bytes, STI_OK, NULL);
    sti_metric_add(job->part->broker->metrics.moved_bytes, bytes);
    move->next = job->read.next_offset;
    move->unsynced += bytes;
    move->debt += (double)bytes;
    int rc = STI_FAULT("move.after_append") != 0 ? STI_E_IO : STI_OK;
    brk_job_continue(job, rc, move->next >= move->limit ? caught_up : copy_next);
}

/* Check the batches that were read, and prepare their append. */
static int append_prepare(struct move *move, struct sti_err *err)
{
    int rc = brk_replicated_set_parse(&move->job.slice, 1, &move->set);
    if (rc != STI_OK && rc != STI_E_NO_MEMORY) {
        brk_corruption_report(move->job.log, move->next);
        return sti_err_set(err, STI_E_DATA_LOSS, "a batch at or after offset %lld is corrupted",
                           (long long)move->next);
    }
    if (rc != STI_OK || (move->entries = calloc(move->set->count, sizeof(void *))) == NULL) {
        return STI_E_NO_MEMORY;
    }
    for (uint32_t i = 0; i < move->set->count; i++) {
        struct sti_append_batch *entry = move->entries[i] = &move->set->rows[i].batch.entry;
        sti_batch_patch(entry->head, entry->base_offset, entry->len, entry->leader_epoch);
    }
    /* The log may start in the middle of its first batch. copy_follow trims the copy afterwards. */
    int64_t base = move->entries[0]->base_offset;
    if (base < move->next && brk_log_state(move->copy).log_start == move->next &&
        !copy_reset(move, base)) {
        return move->job.status;
    }
    rc = brk_disk_check_append(move->copy->disk, move->job.read.bytes, err);
    if (rc == STI_OK && move->copy->disk != NULL &&
        atomic_load(&move->copy->disk->level) != BRK_DISK_NORMAL) {
        rc = sti_err_set(err, STI_E_DISK_FULL, "storage %s is low on space", move->to.name);
    }
    return rc;
}

static void append_batches(struct brk_job *job)
{
    struct move *move = move_of(job);
    if (job->read.slice_count == 0) { /* the log is being trimmed or truncated */
        brk_job_next(job, copy_next, WAIT_US);
        return;
    }
    int rc = append_prepare(move, &job->err);
    if (rc != STI_OK) {
        brk_job_continue(job, rc, NULL);
        return;
    }
    const struct sti_storage_append op = {
        .batch_count = move->set->count, .batches = move->entries, .flags = STI_APPEND_NO_READERS};
    brk_job_append(job, move->copy, &op, appended);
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
static uint64_t read_budget(struct move *move)
{
    if (move->held && !brk_log_is_held_for(move->job.part, BRK_HOLD_MOVE)) {
        hold_end(move); /* the ticker has ended it */
    }
    if (move->held) {
        return STEP_BYTES;
    }
    uint64_t rate = rate_of(move->job.part->broker),
             now_us = sti_now_us(move->job.part->broker->host);
    double per_us = (double)rate / 1e6;
    /* The time of one wait is saved up, because a wait may end late. */
    move->debt = MAX(move->debt - per_us * (double)(now_us - move->paid_us), -per_us * WAIT_US);
    move->paid_us = now_us;
    return move->debt > 0 ? 0 : MIN(rate, (uint64_t)STEP_BYTES);
}

static void copy_next(struct brk_job *job)
{
    struct move *move = move_of(job);
    if (!copy_follow(move)) {
        move_end(job);
        return;
    }
    uint64_t budget = read_budget(move);
    move->limit = brk_log_state(job->log).written_end;
    if (move->rounds == 0) {
        move->limit = MIN(move->limit, brk_high_watermark(job->part));
    }
    if (budget == 0 || (move->held && move->next > move->limit)) {
        brk_job_next(job, copy_next, WAIT_US);
        return;
    }
    if (move->next >= move->limit) {
        caught_up(job);
        return;
    }
    brk_job_read(job, move->next, move->limit, budget, append_batches);
}

/* ---- the beginning --------------------------------------------------------------------------- */

/* Step 1. */
static int copy_create(struct move *move, struct sti_err *err)
{
    struct brk_partition *part = move->job.part;
    struct sti_partition_id id = brk_partition_id(part);
    STI_CRASH_POINT("move.before_note");
    int rc = brk_location_check_free(part, &move->to, &move->settings, err);
    if (rc == STI_OK) {
        rc = brk_location_set(part, &move->job.log->storage, move->to.name, err);
    }
    if (rc == STI_OK) {
        rc = brk_locations_save(part->broker, err);
    }
    STI_CRASH_POINT("move.after_note");
    if (rc == STI_OK) {
        rc = sti_storage_of(&move->to)->remove(move->to.self, &id, err);
    }
    if (rc == STI_OK) {
        move->settings.flush_policy = STI_FLUSH_ONROLL;
        rc = brk_log_create_copy(part, &move->to, &move->settings, &move->copy, err);
    }
    return rc;
}

static void prepare(struct brk_job *job)
{
    struct move *move = move_of(job);
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    if (!brk_job_ok(job, other_remove(part, &err), &err) || move->to.vtable == NULL ||
        !brk_job_ok(job, copy_create(move, &err), &err)) {
        move_end(job);
        return;
    }
    sti_log(part->broker->host, STI_LOG_INFO, "replica_moving",
            "copying the replica to another storage", STI_F_STR("topic", part->topic),
            STI_F_INT("partition", part->index), STI_F_STR("from", job->log->storage.name),
            STI_F_STR("to", move->to.name));
    move->paid_us = sti_now_us(part->broker->host);
    copy_next(job);
}

/* The first step is exclusive, so that no compaction is replacing segments any more. */
static void begin_run(struct brk_job *job)
{
    struct move *move = move_of(job);
    const struct topic_config values = brk_partition_config(job->part);
    int rc = STI_OK;
    if (strcmp(values.storage, job->log->storage.name) != 0 &&
        (rc = brk_storage_bind(job->part->broker, values.storage, &move->to, &job->err)) ==
            STI_OK) {
        target_set(job->part, &move->to);
    }
    topic_config_for_storage(&values, &move->settings);
    brk_job_continue(job, rc, prepare);
}

void brk_move_begin(struct brk_partition *part)
{
    /* This also protects the two copies that an undecided move has left. */
    bool possible =
        brk_partition_snapshot(part).state == BRK_PART_ONLINE && !is_stopping(part->broker);
    struct move *move = possible ? calloc(1, sizeof *move) : NULL;
    struct brk_log *log = move == NULL ? NULL : brk_log_get(part);
    if (log == NULL) {
        free(move);
        return;
    }
    move->job = (struct brk_job){.check = check, .end = move_end, .skips_deleted = true};
    move->unused.run = on_unused;
    move->started_us = sti_now_us(part->broker->host);
    atomic_store(&part->broker->moves->current, part);
    brk_job_init(&move->job, log);
    brk_job_exclusive(&move->job, begin_run);
}
