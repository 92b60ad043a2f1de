/* move.c -- moves the log of one replica to another storage instance, while it serves clients.
 *
 *   1. Write the location "the old copy counts" (log_locations.c), and create the new copy.
 *   2. Copy the batches below the high watermark, at a limited rate.
 *   3. Copy the blobs, sync, and copy what was appended meanwhile. Repeat that until it is little.
 *   4. Pause appends: appends wait in their queue. Copy the rest, and sync it. If that takes too
 *      long, the periodic task of move_queue.c releases the log, and the job goes back to step 2.
 *   5. In one task of the strand: check that both logs are equal, write the location "the new copy
 *      counts", and switch the partition to it. Release the log.
 *   6. Wait for the reads of the old copy, remove it, and drop the location.
 *
 * Until step 5 the partition does not depend on the copy, so any failure only removes it. Retention
 * goes on, and the copy follows the log start. A truncation below the end of the copy empties it.
 * Compaction does not run: the copy could get an old value, and then miss its removed tombstone.
 *
 * A restart empties storage that is not durable, and open transactions must then fail. So a move to
 * such storage repeats steps 2 to 4 until their coordinators have stored that (verification.c).
 *
 * If the write of step 5 fails, a restart may find either location. Both copies are equal then, so
 * appends stay paused until the old location is durable again.
 *
 * A move is a job (partition/log/log.h), so a close or a reopen of the partition waits for its end.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/storage_moves/storage_moves.h"
#include "lib/base/xalloc.h"
#include "streamit/fault.h"

enum {
    STEP_BYTES = 1 << 20,   /* of one read and append */
    TAIL_BYTES = 256 << 10, /* appends are paused when a round of step 3 has copied no more */
    ROUNDS_MAX = 8,         /* or after this many rounds */
    WAIT_US = 10000,        /* between two checks of something that the job waits for */
    NOTE_RETRY_US = 200000,
    REPORT_WAIT_US = 100000, /* for the responses of transaction coordinators */
    FAILURES_MAX = 20        /* the retry delay doubles at most this often */
};

struct move {
    struct broker_job job;   /* its log is the copy that counts */
    struct sti_binding to;   /* all zero if there is only a copy to remove */
    struct broker_log *copy; /* the other one, or NULL */
    struct sti_task unused;  /* after the switch: the old log has no more users */
    struct sti_storage_settings settings;
    int64_t next, limit; /* the end of the copy, and the offset that it must reach now */
    uint64_t unsynced;   /* bytes that were copied in this round */
    uint32_t rounds;     /* of step 3 */
    double debt;         /* bytes that were copied ahead of the rate */
    uint64_t paid_us;    /* when `debt` was last reduced */
    uint64_t started_us, pause_started_us;
    bool held;
    bool undecided; /* the write of step 5 has failed */
    struct broker_replicated_set *set;
    struct sti_append_batch **entries;
};

static void copy_next(struct broker_job *job);

/* ---- running the steps ----------------------------------------------------------------------- */

static struct move *move_of(struct broker_job *job)
{
    return STI_CONTAINER_OF(job, struct move, job);
}

static bool is_stopping(const struct broker *broker)
{
    return atomic_load(&broker->state) >= BROKER_DRAINING;
}

/* Check that the replica still can and should move to its target, which a reload may have
 * dropped. */
static int check(struct broker_job *job, const struct broker_partition_snapshot *snapshot)
{
    const struct topic_config values = broker_partition_config(job->part);
    const char *to = move_of(job)->to.name;
    if (is_stopping(job->part->broker)) {
        return STI_E_CANCELLED;
    }

    /* A job without a target only removes the other copy. */
    if (to != NULL) {
        bool is_wanted = strcmp(values.storage, to) == 0;
        if (!is_wanted || broker_disk_find(job->part->broker, to) == NULL) {
            return STI_E_CANCELLED;
        }
    }

    if (snapshot->state != BROKER_PART_ONLINE) {
        return sti_err_set(&job->err, STI_E_UNAVAILABLE, "the replica is offline");
    }
    return STI_OK;
}

bool broker_move_release(struct broker_partition *part, enum broker_pause_reason reason)
{
    bool held =
        broker_log_convert_pause(part, reason, BROKER_PAUSE_TASK); /* only one caller succeeds */
    if (held) {
        broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    }
    return held;
}

/* Let appends go on. The copying continues with step 2. */
static void pause_end(struct move *move)
{
    move->held = false;
    move->rounds = 0;
    (void)broker_move_release(move->job.part, BROKER_PAUSE_MOVE);
    (void)broker_move_release(move->job.part, BROKER_PAUSE_SWITCH);
}

static void batches_free(struct move *move)
{
    free(move->set);
    free((void *)move->entries);
    move->set = NULL;
    move->entries = NULL;
}

/* ---- the end --------------------------------------------------------------------------------- */

/* Remove the copy that does not count, if the location names one. It must be closed. An instance
 * that no longer exists has no copy. */
static int other_remove(struct broker_partition *part, struct sti_err *err)
{
    struct sti_partition_id id = broker_partition_id(part);
    struct sti_binding current = broker_partition_snapshot(part).storage;
    struct broker_location location;

    if (!broker_location_get(part->broker, part->topic_id, part->index, &location) ||
        location.other[0] == '\0') {
        return STI_OK;
    }

    STI_ASSERT(strcmp(location.storage, current.name) == 0);
    struct sti_binding other;
    if (broker_storage_bind(part->broker, location.other, &other, NULL) == STI_OK) {
        STI_CRASH_POINT("move.before_remove");
        int rc = sti_storage_of(&other)->remove(other.self, &id, err);
        STI_CRASH_POINT("move.after_remove");
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* The location changes last, so that a restart repeats an interrupted removal. */
    broker_location_set(part, &current, "");
    return STI_OK;
}

/* Store the result of a move; NULL if it has not failed. move_queue.c reports a failure. */
static void result_store(struct broker_partition *part, const struct sti_err *failure)
{
    const struct broker_partitions_conf *conf = part->broker->partitions->conf;
    struct broker_moves *moves = part->broker->moves;
    struct broker_move_result *result = broker_partition_extension(part, moves->key);
    bool failed = failure != NULL;

    pthread_mutex_lock(&moves->mu);
    uint64_t delay_ms = (uint64_t)MAX(conf->reopen_min_ms, 1) << result->failures;
    delay_ms = MIN(delay_ms, (uint64_t)conf->reopen_max_ms);
    result->failures = failed ? (uint8_t)MIN(result->failures + 1, FAILURES_MAX) : 0;
    result->retry_us = failed ? sti_now_us(part->broker->host) + delay_ms * 1000u : 0;

    free(result->failure);
    result->failure = NULL;
    if (failed) {
        result->failure = xmalloc(sizeof *result->failure);
        *result->failure = *failure;
    }
    pthread_mutex_unlock(&moves->mu);
}

void broker_move_forget(struct broker_partition *part)
{
    result_store(part, NULL);
}

void broker_moves_schedule(struct broker *broker, uint64_t delay_us)
{
    if (atomic_load(&broker->moves->started)) {
        broker_periodic_task_schedule(&broker->moves->periodic_task,
                                      sti_now_us(broker->host) + delay_us);
    }
}

static void target_set(struct broker_partition *part, const struct sti_binding *to)
{
    struct broker_moves *moves = part->broker->moves;
    pthread_mutex_lock(&moves->mu);
    moves->target = to == NULL ? NULL : to->name;
    pthread_mutex_unlock(&moves->mu);
    broker_verification_set_volatile(part, to != NULL && !broker_is_durable(to));
}

/* Remove the copy that does not count. After a failed switch, first write the old location
 * again. */
static void move_end(struct broker_job *job)
{
    struct move *move = move_of(job);
    struct broker_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    if (!move->undecided || broker_locations_save(part->broker, &err) == STI_OK) {
        pause_end(move);
        if (move->copy != NULL) {
            (void)broker_log_close(move->copy, true, NULL);
        }
        job->status = job->status == STI_E_CANCELLED ? STI_OK : job->status;
        result_store(part, broker_job_ok(job, other_remove(part, &err), &err) ? NULL : &job->err);
    } else if (!broker_partition_snapshot(part).closing && !is_stopping(part->broker)) {
        broker_job_next(job, NULL, NOTE_RETRY_US);
        return;
    } else { /* Keep both copies, and the pause. The next start obeys the location that it finds. */
        (void)broker_log_close(move->copy, false, NULL);
    }

    batches_free(move);
    target_set(part, NULL);
    atomic_store(&part->broker->moves->copied, 0);
    atomic_store(&part->broker->moves->current, NULL);
    broker_moves_schedule(part->broker, 0); /* it also writes the note */
    broker_job_finish(job, move);
}

static void on_unused(struct sti_task *task)
{
    broker_job_next(&STI_CONTAINER_OF(task, struct move, unused)->job, NULL, 0);
}

/* ---- making the copy equal ------------------------------------------------------------------- */

/* Copy a blob, unless the copy has the same one. */
static int blob_copy(const struct move *move, const char *name, struct sti_err *err)
{
    const struct sti_storage *from = move->job.log->vt, *to = move->copy->vt;
    void *data = NULL, *old = NULL;
    size_t len = 0, old_len = 0;

    int rc = from->blob_get(move->job.log->store, name, &data, &len, err);
    if (rc == STI_OK) {
        bool exists = to->blob_get(move->copy->store, name, &old, &old_len, NULL) == STI_OK;
        bool is_equal = exists && old_len == len && (len == 0 || memcmp(old, data, len) == 0);
        if (!is_equal) {
            rc = to->blob_put(move->copy->store, name, len > 0 ? data : "", len, err);
        }
    } else if (rc == STI_E_NOT_FOUND) {
        rc = STI_OK;
    }

    free(old);
    free(data);
    return rc;
}

static bool blobs_copy(struct move *move)
{
    static const char *const names[] = {STI_FILE_EPOCHS, BROKER_BLOB_COMPACTED,
                                        BROKER_BLOB_PRODUCERS_0, BROKER_BLOB_PRODUCERS_1,
                                        BROKER_BLOB_REMOTE};

    bool ok = true, has = (move->job.log->storage.vtable->caps & move->to.vtable->caps &
                           STI_STORAGE_BLOBS) != 0;
    for (size_t i = 0; has && ok && i < countof(names); i++) {
        struct sti_err err = {.code = STI_OK};
        ok = broker_job_ok(&move->job, blob_copy(move, names[i], &err), &err);
    }
    return ok;
}

/* Empty the copy, and let it begin at `offset`. */
static bool copy_reset(struct move *move, int64_t offset)
{
    struct sti_err err = {.code = STI_OK};
    move->next = offset;
    return broker_job_ok(&move->job, move->copy->vt->reset(move->copy->store, offset, &err), &err);
}

/* Follow what has happened to the log since the last call: trims, truncations and resets. No read
 * may be in progress. @return false after a failure */
static bool copy_follow(struct move *move)
{
    struct broker_partition *part = move->job.part;
    struct sti_err err = {.code = STI_OK};
    int64_t lowest_end = broker_log_take_lowest_end(move->job.log);
    int64_t start = broker_log_state(move->job.log).log_start;
    struct sti_storage_state copy = broker_log_state(move->copy);

    atomic_store(&part->broker->moves->copied, copy.bytes);
    if (lowest_end < move->next || start > move->next || start < copy.log_start) {
        pause_end(move);
        return copy_reset(move, start);
    }

    return start == copy.log_start ||
           broker_job_ok(&move->job, move->copy->vt->trim(move->copy->store, start, &err), &err);
}

/* ---- the switch ------------------------------------------------------------------------------ */

/* Step 5. Other tasks of the strand may have changed the log since it was held. @thread strand */
static void switch_run(struct broker_job *job)
{
    struct move *move = move_of(job);
    struct broker_partition *part = job->part;
    const struct sti_host *host = part->broker->host;
    struct sti_storage_settings settings;
    struct sti_err err = {.code = STI_OK};
    const struct topic_config values = broker_partition_config(part);
    struct broker_log *old = job->log;

    if (!broker_log_convert_pause(part, BROKER_PAUSE_MOVE,
                                  BROKER_PAUSE_SWITCH)) { /* the periodic task has ended it */
        pause_end(move);
    }

    if (!copy_follow(move) || !move->held || move->next != broker_log_state(job->log).written_end) {
        (void)broker_log_convert_pause(part, BROKER_PAUSE_SWITCH, BROKER_PAUSE_MOVE);
        broker_job_next(job, copy_next, 0);
        return;
    }

    if (!broker_is_durable(&move->to) && !broker_verification_report_volatile(part)) {
        pause_end(move); /* the responses need the log */
        broker_job_next(job, copy_next, REPORT_WAIT_US);
        return;
    }

    topic_config_for_storage(&values, &settings);
    if (!blobs_copy(move) ||
        !broker_job_ok(job, move->copy->vt->configure(move->copy->store, &settings, &err), &err)) {
        broker_job_next(job, NULL, 0);
        return;
    }

    STI_CRASH_POINT("move.before_switch");
    broker_location_set(part, &move->to, job->log->storage.name);

    int rc = broker_locations_save(part->broker, &err);
    if (rc == STI_OK && STI_FAULT("move.after_switch") != 0) {
        rc = STI_E_IO;
    }

    if (!broker_job_ok(job, rc, &err)) {
        broker_location_set(part, &job->log->storage, move->to.name);
        sti_log(host, STI_LOG_ERROR, "move_undecided",
                "the end of a move could not be stored: appends wait until it is undone",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("error", job->err.msg));
        move->undecided = true;
        broker_job_next(job, NULL, 0);
        return;
    }

    job->log = move->copy;
    move->copy = old;
    broker_log_switch(job->log);
    atomic_store(&part->broker->moves->copied, 0);
    pause_end(move);

    uint64_t now_us = sti_now_us(host);
    sti_log(host, STI_LOG_INFO, "replica_moved", "the replica is in its new storage",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_STR("from", old->storage.name), STI_F_STR("to", move->to.name),
            STI_F_UINT("bytes", broker_log_state(job->log).bytes),
            STI_F_UINT("us", now_us - move->started_us),
            STI_F_UINT("hold_started_us", now_us - move->pause_started_us));

    if (broker_log_retire(old, &move->unused)) {
        broker_job_next(job, NULL, 0);
    }
}

/* ---- copying --------------------------------------------------------------------------------- */

static void synced(struct broker_job *job)
{
    struct move *move = move_of(job);

    STI_CRASH_POINT("move.after_sync");
    if (move->held) {
        broker_job_exclusive(job, switch_run);
    } else {
        copy_next(job);
    }
}

/* Step 4 begins: appends stay paused after this exclusive step. */
static void pause_run(struct broker_job *job)
{
    struct move *move = move_of(job);
    atomic_store(&job->part->broker->moves->pause_started_us, sti_now_us(job->part->broker->host));
    move->held = broker_log_try_pause_appends(job->part, NULL, BROKER_PAUSE_MOVE);
    STI_CRASH_POINT("move.after_hold");
    broker_job_next(job, copy_next, 0);
}

/* The copy has reached its limit: sync it, or pause appends. */
static void caught_up(struct broker_job *job)
{
    struct move *move = move_of(job);
    if (!move->held && move->rounds > 0 &&
        (move->unsynced <= TAIL_BYTES || move->rounds >= ROUNDS_MAX)) {
        move->pause_started_us = sti_now_us(job->part->broker->host);
        broker_job_exclusive(job, pause_run);
        return;
    }

    move->rounds++;
    move->unsynced = 0;

    /* Blobs are copied under the pause too, so that step 5 rarely writes to a slow target. */
    if (blobs_copy(move) && broker_is_durable(&move->to)) {
        broker_job_sync(job, move->copy, synced);
    } else {
        broker_job_next(job, synced, 0);
    }
}

static void appended(struct broker_job *job)
{
    struct move *move = move_of(job);
    uint64_t bytes = job->read.bytes;

    batches_free(move);
    (void)broker_disk_append_done(move->copy->disk, bytes, STI_OK, NULL);
    sti_metric_add(job->part->broker->metrics.moved_bytes, bytes);
    move->next = job->read.next_offset;
    move->unsynced += bytes;
    move->debt += (double)bytes;
    int rc = STI_FAULT("move.after_append") != 0 ? STI_E_IO : STI_OK;
    broker_job_continue(job, rc, move->next >= move->limit ? caught_up : copy_next);
}

/* Check the batches that were read, and prepare their append. */
static int append_prepare(struct move *move, struct sti_err *err)
{
    int rc = broker_replicated_set_parse(&move->job.slice, 1, &move->set);
    if (rc != STI_OK && rc != STI_E_NO_MEMORY) {
        broker_corruption_report(move->job.log, move->next);
        return sti_err_set(err, STI_E_DATA_LOSS, "a batch at or after offset %lld is corrupted",
                           (long long)move->next);
    }

    if (rc != STI_OK) {
        return rc;
    }

    move->entries = calloc(move->set->count, sizeof(void *));
    if (move->entries == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (uint32_t i = 0; i < move->set->count; i++) {
        struct sti_append_batch *entry = &move->set->batches[i].batch.entry;
        move->entries[i] = entry;
        sti_batch_patch(entry->head, entry->base_offset, entry->len, entry->leader_epoch);
    }

    /* The log may start in the middle of its first batch. copy_follow trims the copy afterwards. */
    int64_t base = move->entries[0]->base_offset;
    if (base < move->next && broker_log_state(move->copy).log_start == move->next &&
        !copy_reset(move, base)) {
        return move->job.status;
    }

    /* A move must not take the last space from the partitions that are already there. */
    rc = broker_disk_check_append(move->copy->disk, move->job.read.bytes, err);
    if (rc == STI_OK && move->copy->disk != NULL &&
        atomic_load(&move->copy->disk->level) != BROKER_DISK_NORMAL) {
        rc = sti_err_set(err, STI_E_DISK_FULL, "storage %s is low on space", move->to.name);
    }

    return rc;
}

static void append_batches(struct broker_job *job)
{
    struct move *move = move_of(job);

    if (job->read.slice_count == 0) { /* the log is being trimmed or truncated */
        broker_job_next(job, copy_next, WAIT_US);
        return;
    }

    int rc = append_prepare(move, &job->err);
    if (rc != STI_OK) {
        broker_job_continue(job, rc, NULL);
        return;
    }

    const struct sti_storage_append op = {
        .batch_count = move->set->count, .batches = move->entries, .flags = STI_APPEND_NO_READERS};
    broker_job_append(job, move->copy, &op, appended);
}

/* Return the bytes per second that may be copied. */
static uint64_t rate_of(struct broker *broker)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const char *shared = image->defaults == NULL
                             ? NULL
                             : catalog_setting(image->defaults, TOPIC_CONFIG_LOG_DIR_RATE, NULL);
    uint64_t rate = shared != NULL ? strtoull(shared, NULL, 10)
                                   : (uint64_t)broker->partitions->conf->move_bytes_per_s;

    catalog_unref(image);
    return rate;
}

/* Return how many bytes the next read may return; 0 if it must wait. Step 4 never waits. */
static uint64_t read_budget(struct move *move)
{
    if (move->held && !broker_log_is_paused_for(move->job.part, BROKER_PAUSE_MOVE)) {
        pause_end(move); /* the periodic task has ended it */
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

static void copy_next(struct broker_job *job)
{
    struct move *move = move_of(job);
    if (!copy_follow(move)) {
        move_end(job);
        return;
    }

    uint64_t budget = read_budget(move);
    move->limit = broker_log_state(job->log).written_end;

    if (move->rounds == 0) {
        move->limit = MIN(move->limit, broker_high_watermark(job->part));
    }

    if (budget == 0 || (move->held && move->next > move->limit)) {
        broker_job_next(job, copy_next, WAIT_US);
        return;
    }

    if (move->next >= move->limit) {
        caught_up(job);
        return;
    }
    broker_job_read(job, move->next, move->limit, budget, append_batches);
}

/* ---- the beginning --------------------------------------------------------------------------- */

/* Step 1. */
static int copy_create(struct move *move, struct sti_err *err)
{
    struct broker_partition *part = move->job.part;
    struct sti_partition_id id = broker_partition_id(part);

    STI_CRASH_POINT("move.before_note");
    int rc = broker_location_check_free(part, &move->to, &move->settings, err);
    if (rc == STI_OK) {
        broker_location_set(part, &move->job.log->storage, move->to.name);
        rc = broker_locations_save(part->broker, err);
    }

    STI_CRASH_POINT("move.after_note");
    if (rc == STI_OK) {
        rc = sti_storage_of(&move->to)->remove(move->to.self, &id, err);
    }

    if (rc == STI_OK) {
        move->settings.flush_policy = STI_FLUSH_ONROLL;
        rc = broker_log_create_copy(part, &move->to, &move->settings, &move->copy, err);
    }
    return rc;
}

static void prepare(struct broker_job *job)
{
    struct move *move = move_of(job);
    struct broker_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    if (!broker_job_ok(job, other_remove(part, &err), &err) || move->to.vtable == NULL ||
        !broker_job_ok(job, copy_create(move, &err), &err)) {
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
static void begin_run(struct broker_job *job)
{
    struct move *move = move_of(job);
    const struct topic_config values = broker_partition_config(job->part);
    int rc = STI_OK;
    if (strcmp(values.storage, job->log->storage.name) != 0) {
        rc = broker_storage_bind(job->part->broker, values.storage, &move->to, &job->err);
        if (rc == STI_OK) {
            target_set(job->part, &move->to);
        }
    }

    topic_config_for_storage(&values, &move->settings);
    broker_job_continue(job, rc, prepare);
}

void broker_move_begin(struct broker_partition *part)
{
    /* This also protects the two copies that an undecided move has left. */
    bool possible =
        broker_partition_snapshot(part).state == BROKER_PART_ONLINE && !is_stopping(part->broker);
    if (!possible) {
        return;
    }

    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return;
    }

    struct move *move = xcalloc(1, sizeof *move);
    move->job = (struct broker_job){.check = check, .end = move_end, .skips_deleted = true};
    move->unused.run = on_unused;
    move->started_us = sti_now_us(part->broker->host);
    atomic_store(&part->broker->moves->current, part);
    broker_job_init(&move->job, log);
    broker_job_exclusive(&move->job, begin_run);
}
