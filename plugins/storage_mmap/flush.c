/* flush.c -- syncs the log and advances the synced end (group commit).
 *
 * To request a sync, a caller raises part->sync_target and posts the partition's only sync job. The
 * job syncs every segment with unsynced data below the target, publishes the new synced end, and
 * completes the waiting requests. It repeats while more is requested, so appends that arrive during
 * a sync share the next one. The flush policy decides when the target is raised:
 *
 *   - commit: after every append that the journal does not take (journal.h), at a roll, and when a
 *     file of the journal retires.
 *   - interval: when the timer fires that the first unsynced append has armed.
 *   - onroll: at a roll, up to the base offset of the new segment.
 *
 * With every policy, an append also raises the target once a few MB are unsynced.
 * Syncing a whole segment at once would keep the file system so busy that appends to the
 * next segment would wait. Small logs are exempt.
 *
 * Even such a sync can keep a CPU for a millisecond while it submits the pages, and a network loop
 * may wait for that CPU. So between two syncs, the job starts the write-back of small appends in
 * pieces. This write-behind does not wait for the disk and moves no synced end. The next sync
 * reports the errors of the disk. An error in starting the write-back counts as a failed sync,
 * because the file system may have dropped the pages, and may report that only once. Small logs
 * take part: partitions that grow evenly get their first sync together, and would write all their
 * data at once. So do appends that the journal has taken, or its next frame would wait for the disk
 * behind all of them.
 *
 * A log without readers (STI_APPEND_NO_READERS) drops a closed segment from the page cache once it
 * is synced, so that the next writes reuse its pages (decisions/replication.md#speed). The active
 * segment stays cached, because recovery and a new leader read it.
 *
 * A failed sync poisons the partition and is never retried, because Linux may have dropped the
 * pages and forgotten the error. The recovery point follows the synced end by whole segments.
 */
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"
#include "storage_mmap.h"

enum {
    ROUNDS_MAX = 16,              /* syncs before the job yields its thread */
    UNSYNCED_BYTES_MAX = 4 << 20, /* in the active segment, before an early sync */
    BEHIND_BYTES = 512 << 10,     /* a piece of the write-behind */
    BEHIND_US = 10000,            /* between two of them, in the whole store */
    STEP_SEGMENTS = 32,           /* a sync reports its progress after this many segments, */
    STEP_BYTES = 32 << 20,        /* or after the segment that reaches this many bytes */
    RETRY_US = 100000             /* delay after a lack of descriptors or memory */
};

/* True if acknowledgements wait for the next sync. @locks part->mu held */
static bool is_awaited(const struct sti_storage_partition *part)
{
    return part->direct_end > part->durable_end || part->waiters != NULL;
}

/* Awaited syncs have their own queue. @locks part->mu held */
static struct fair_queue *sync_queue(const struct sti_storage_partition *part)
{
    return is_awaited(part) ? &part->store->urgent_syncs : &part->store->fair_queue;
}

/* If its sync is now urgent, replace a job that waits in the background with an idle one.
 * @locks part->mu held */
static void leave_background(struct sti_storage_partition *part)
{
    struct seglog_job *old = part->sync_job;
    int expected = SEGLOG_JOB_POSTED;

    if (old == NULL || sync_queue(part) != &part->store->urgent_syncs) {
        return;
    }
    if (atomic_load(&old->state) != SEGLOG_JOB_POSTED || old->queue != &part->store->fair_queue) {
        return;
    }

    /* The old job stays in its queue and frees itself. If it has just started, it does the sync. */
    if (atomic_compare_exchange_strong(&old->state, &expected, SEGLOG_JOB_ABANDONED)) {
        part->sync_job = seglog_job_new(part->store, part, seglog_flush_run);
    }
}

/* @locks part->mu held */
static bool is_sync_due(const struct sti_storage_partition *part)
{
    if (part->sync_target > part->synced_end || part->waiters != NULL) {
        return true;
    }

    /* After a sync by the writer, the event is left to the job. */
    bool unnotified = part->notified_end < part->durable_end && !part->notifying;
    return (part->member.unsettled || unnotified) && !part->poisoned;
}

/* Raise the sync target, and post the job if it has work. @locks part->mu held */
static void request_locked(struct sti_storage_partition *part, int64_t until)
{
    STI_ASSERT_LOCKED(&part->mu);
    STI_ASSERT(part->synced_end <= part->written_end);

    part->sync_target = MAX(part->sync_target, MIN(until, part->written_end));
    leave_background(part);

    if (!is_sync_due(part) || part->sync_paused || part->sync_job == NULL) {
        return;
    }

    /* A posted or running job sees the new target before it becomes idle. */
    if (atomic_load(&part->sync_job->state) == SEGLOG_JOB_IDLE) {
        seglog_job_post(part->sync_job, sync_queue(part));
    }
}

void seglog_flush_request(struct sti_storage_partition *part, int64_t until)
{
    pthread_mutex_lock(&part->mu);
    if (!part->poisoned) {
        request_locked(part, until);
    }
    pthread_mutex_unlock(&part->mu);
}

void seglog_flush_direct(struct sti_storage_partition *part, int64_t until)
{
    part->direct_end = MAX(part->direct_end, until);
    request_locked(part, until);
}

/* @locks part->mu held */
static bool is_small(const struct sti_storage_partition *part)
{
    return part->seg_count == 1 && seglog_segment_active(part)->size < SEGLOG_SMALL_LOG_BYTES;
}

/* True if so much data is unsynced that a sync is due under any policy. @locks part->mu held */
static bool exceeds_unsynced_limit(const struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct seglog_segment *seg = seglog_segment_active(part);
    return seg->size - seg->synced_size >= UNSYNCED_BYTES_MAX && !is_small(part);
}

void seglog_flush_appended(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (part->direct_end > part->durable_end) {
        request_locked(part, part->direct_end);
    }

    if (exceeds_unsynced_limit(part)) {
        request_locked(part, part->written_end);
    } else if (part->settings.flush_policy == STI_FLUSH_INTERVAL && !part->sync_paused &&
               atomic_load(&part->tick_job->state) == SEGLOG_JOB_IDLE) {
        seglog_job_arm(part->tick_job, sti_now_us(part->store->host) +
                                           (uint64_t)part->settings.flush_interval_ms * 1000u);
    }
}

void seglog_flush_opened(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    if (!part->corrupt && part->synced_end < part->written_end) {
        /* Every policy syncs closed segments. */
        request_locked(part, seglog_segment_active(part)->base_offset);
        if (part->settings.flush_policy != STI_FLUSH_ONROLL) {
            seglog_flush_appended(part);
        }
    }

    if (!part->corrupt && part->member.unsettled) {
        request_locked(part, 0);
    }
    pthread_mutex_unlock(&part->mu);
}

void seglog_flush_tick(struct seglog_job *job)
{
    struct sti_storage_partition *part = job->part;

    pthread_mutex_lock(&part->mu);
    atomic_store(&job->state, SEGLOG_JOB_IDLE);

    if (!part->poisoned) {
        request_locked(part, part->written_end);
    }

    pthread_cond_broadcast(&part->changed);
    pthread_mutex_unlock(&part->mu);
}

/* ---- write-behind -------------------------------------------------------------------------- */

/* Get the range of the active segment for the next write-behind. It ends at a whole piece, so that
 * appends do not touch its pages again.
 * @return false if none is due
 * @locks part->mu held */
static bool behind_range(const struct sti_storage_partition *part, uint32_t *from, uint32_t *to)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct seglog_segment *seg = seglog_segment_active(part);

    *from = MAX(seg->synced_size, seg->behind_size);
    *to = seg->size - seg->size % BEHIND_BYTES;

    /* A sync that is due writes these pages anyway. */
    bool sync_due = part->sync_target > part->synced_end || is_awaited(part);
    return *from < *to && !sync_due && !part->sync_paused;
}

void seglog_flush_write_behind(struct sti_storage_partition *part, uint64_t len)
{
    uint32_t from;
    uint32_t to;
    if (len >= BEHIND_BYTES || !behind_range(part, &from, &to) ||
        atomic_load(&part->sync_job->state) != SEGLOG_JOB_IDLE) {
        return;
    }

    uint64_t now_us = sti_now_us(part->store->host);
    if (now_us >= atomic_load(&part->store->behind_us)) {
        atomic_store(&part->store->behind_us, now_us + BEHIND_US);
        seglog_job_post(part->sync_job, sync_queue(part));
    }
}

/* Start the write-back of the range that is due. If the call is not available, the next sync does
 * it.
 * @thread the sync job */
static void write_behind(struct sti_storage_partition *part)
{
    struct seglog_file *file = NULL;
    uint32_t from;
    uint32_t to;

    pthread_mutex_lock(&part->mu);
    struct seglog_segment *seg = seglog_segment_active(part);
    int64_t base_offset = seg->base_offset;
    uint64_t serial = seg->serial;
    bool due = behind_range(part, &from, &to);
    if (due) {
        seg->behind_size = to;
    }
    pthread_mutex_unlock(&part->mu);

    if (!due || seglog_file_acquire(part, base_offset, serial, &file, NULL) != STI_OK) {
        return;
    }

    int rc = sync_file_range(file->log_fd, from, to - from, SYNC_FILE_RANGE_WRITE) == 0 ? 0 : errno;
    seglog_file_unref(file);

    /* The file system may have dropped the pages, and the next sync might still succeed. */
    if (rc == EIO || rc == ENOSPC || rc == EDQUOT || rc == EUCLEAN) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_IO, "%s: write-back of segment %020lld failed: %s",
                          part->name, (long long)base_offset, strerror(rc));
        sti_metric_add(part->store->metrics.sync_errors, 1);
        seglog_poison(part, &err);
    }
}

/* ---- syncing ------------------------------------------------------------------------------- */

/* A snapshot of the segment to sync next. */
struct target {
    int64_t base_offset, end_offset;
    uint64_t serial;
    uint32_t size;
    bool closed;
};

/* Find the first segment with unsynced data or an unsynced truncation. It must be the first,
 * because everything before its end counts as synced afterwards.
 * @return false if there is none below `until`; everything below out->end_offset is synced then
 * @locks part->mu held */
static bool next_target(const struct sti_storage_partition *part, int64_t until, struct target *out)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t i = seglog_segment_find(part, part->synced_end);

    /* The previous segment may have been truncated at the synced end and then closed. Without a
     * sync, a power failure could restore its old tail in place of all later data. */
    if (i > 0 && part->segs[i - 1]->cut != 0) {
        i--;
    }

    while (i < part->seg_count && part->segs[i]->synced_size >= part->segs[i]->size &&
           part->segs[i]->cut == 0) {
        i++;
    }

    if (i == part->seg_count || (part->segs[i]->base_offset >= until && part->segs[i]->cut == 0)) {
        out->end_offset = i == part->seg_count ? part->written_end : part->segs[i]->base_offset;
        return false;
    }

    const struct seglog_segment *seg = part->segs[i];
    *out = (struct target){.base_offset = seg->base_offset,
                           .end_offset = MIN(seglog_segment_end(part, i), part->written_end),
                           .serial = seg->serial,
                           .size = seg->size,
                           .closed = i + 1 < part->seg_count};
    return true;
}

static int sync_fd(struct sti_storage_partition *part, int fd, bool awaited)
{
    uint64_t begin = sti_now_us(part->store->host);
    int rc = STI_FAULT("flush.before_sync");
    if (rc == 0 && fdatasync(fd) != 0) {
        rc = errno;
    }

    STI_CRASH_POINT("flush.after_sync");
    seglog_sync_timed(part->store, begin, awaited);
    sti_metric_add(rc == 0 ? part->store->metrics.syncs : part->store->metrics.sync_errors, 1);
    return rc;
}

static int sync_segment(struct sti_storage_partition *part, const struct target *target,
                        struct sti_err *err)
{
    struct seglog_file *file;
    int rc = seglog_file_acquire(part, target->base_offset, target->serial, &file, err);
    if (rc == STI_E_NOT_FOUND) {
        return STI_OK; /* deleted by retention meanwhile */
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* The roll leaves the reserved space to this sync, so that appends do not wait for its
     * release. */
    if (target->closed && STI_FAULT("flush.give_back") == 0) {
        (void)seglog_segment_shrink(file->log_fd, target->size);
    }

    atomic_store(&file->dirty, false); /* a concurrent append sets it again */

    /* Read `cut` before the sync, which does not cover a later truncation. */
    pthread_mutex_lock(&part->mu);
    uint64_t cut = part->segs[seglog_segment_find(part, target->base_offset)]->cut;
    bool awaited = part->direct_end > part->durable_end;
    bool drops = target->closed && atomic_load(&part->no_readers) && !awaited;
    pthread_mutex_unlock(&part->mu);

    rc = sync_fd(part, file->log_fd, awaited);

    /* Only clean pages can be dropped, so this follows the sync. */
    if (rc == 0 && drops) {
        (void)posix_fadvise(file->log_fd, 0, 0, POSIX_FADV_DONTNEED);
    }

    seglog_file_unref(file);
    if (rc != 0) {
        return sti_err_set(err, STI_E_IO, "%s: sync of segment %020lld failed: %s", part->name,
                           (long long)target->base_offset, strerror(rc));
    }

    pthread_mutex_lock(&part->mu);
    struct seglog_segment *seg = part->segs[seglog_segment_find(part, target->base_offset)];
    if (seg->serial == target->serial) {
        seg->synced_size = MAX(seg->synced_size, target->size);
        if (seg->cut == cut) {
            seg->cut = 0;
        }
        if (seg->synced_size == seg->size) {
            seglog_file_unanchor(part->store, seg);
        }
    }
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

/* Data in a new segment is synced only once its name is. */
int seglog_flush_folder(struct sti_storage_partition *part, struct sti_err *err)
{
    /* Clear the flag first, so that a file that is created during the sync sets it again. */
    pthread_mutex_lock(&part->mu);
    bool dirty = part->dir_dirty;
    part->dir_dirty = false;
    pthread_mutex_unlock(&part->mu);

    if (!dirty) {
        return STI_OK;
    }

    int rc = STI_FAULT("flush.before_dir_sync");
    if (rc == 0) {
        rc = seglog_part_dir_sync(part);
    }
    if (rc == 0) {
        return STI_OK;
    }

    if (rc == EMFILE || rc == ENFILE) { /* the open failed, not the sync */
        pthread_mutex_lock(&part->mu);
        part->dir_dirty = true;
        pthread_mutex_unlock(&part->mu);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "%s: open the folder: %s", part->name,
                           strerror(rc));
    }

    return sti_err_set(err, STI_E_IO, "%s: sync of the folder failed: %s", part->name,
                       strerror(rc));
}

int seglog_flush_now(struct sti_storage_partition *part, int64_t until, struct sti_err *err)
{
    struct target target;
    int rc = STI_OK;
    bool more;

    do {
        pthread_mutex_lock(&part->mu);
        more = next_target(part, until, &target);
        pthread_mutex_unlock(&part->mu);
        if (more) {
            rc = sync_segment(part, &target, err);
        }
        /* The segment after a closed one may have been truncated at `until`. */
    } while (more && rc == STI_OK && (target.end_offset < until || target.closed));

    if (rc == STI_OK) {
        rc = seglog_flush_folder(part, err);
    }
    if (rc == STI_OK && STI_FAULT("flush.before_publish") != 0) {
        rc = sti_err_set(err, STI_E_IO, "%s: fault", part->name);
    }

    /* If a write failed meanwhile, a successful sync proves nothing. */
    pthread_mutex_lock(&part->mu);
    if (rc == STI_OK && !part->poisoned) {
        part->synced_end = MAX(part->synced_end, target.end_offset);
        seglog_member_synced(part);
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* Move the recovery point to the start of the segment that holds the synced end. With `commit`,
 * this also writes the first checkpoint after an open, so that no append waits for it. */
static void advance_recovery_point(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    int64_t point = part->segs[seglog_segment_find(part, part->synced_end)]->base_offset;
    bool moves = point > part->recovery_point;
    bool records_boot = !part->boot_recorded && part->settings.flush_policy == STI_FLUSH_COMMIT;
    bool due = (moves || records_boot) && !part->corrupt && !part->poisoned;
    pthread_mutex_unlock(&part->mu);

    if (!due) {
        return;
    }

    pthread_mutex_lock(&part->side_mu);
    int rc = STI_FAULT("flush.before_recovery_point");
    if (rc == 0 && moves) {
        rc = seglog_checkpoint_write(part, point, SEGLOG_CHECKPOINT_DURABLE);
    } else if (rc == 0) { /* after a failure, the next sync retries */
        (void)seglog_checkpoint_write(part, part->recovery_point, SEGLOG_CHECKPOINT_BOOT_ID);
    }

    STI_CRASH_POINT("flush.after_recovery_point");
    pthread_mutex_unlock(&part->side_mu);

    if (rc != 0) {
        sti_log(part->store->host, STI_LOG_WARN, "recovery_point_not_written",
                "the recovery point could not be stored: recovery after a crash would read more",
                STI_F_STR("partition", part->name), STI_F_STR("error", strerror(rc)));
    }
}

void seglog_flush_notify(struct sti_storage_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);

    seglog_pace_count_waiting(part);

    /* The journal and the sync job both come here, and the events must not overlap. */
    if (part->notifying) {
        return;
    }

    part->notifying = true;
    while (part->notified_end < part->durable_end) {
        int64_t end = part->notified_end = part->durable_end;
        if (part->events != NULL && part->events->synced != NULL) {
            pthread_mutex_unlock(&part->mu);
            part->events->synced(part->events_ctx, end);
            pthread_mutex_lock(&part->mu);
        }
    }
    part->notifying = false;
}

/* Return the end of the next step of a sync up to `until`. @locks part->mu held */
static int64_t step_end(const struct sti_storage_partition *part, int64_t until)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t first = seglog_segment_find(part, part->synced_end);
    uint32_t i = first;
    uint64_t bytes = 0;
    for (; i < part->seg_count && i - first < STEP_SEGMENTS && bytes < STEP_BYTES; i++) {
        bytes += part->segs[i]->size - part->segs[i]->synced_size;
    }
    return i < part->seg_count ? MIN(part->segs[i]->base_offset, until) : until;
}

/* Sync up to `until`, report each new durable end, and settle the token. A backlog of many segments
 * is reported in steps, because the broker takes a long silence for a hung disk.
 * @thread the sync job, or the writer while the job is paused */
static int sync_in_steps(struct sti_storage_partition *part, int64_t until, struct sti_err *err)
{
    for (;;) {
        pthread_mutex_lock(&part->mu);
        int64_t before = part->synced_end;
        int64_t step = part->poisoned ? until : step_end(part, until);
        pthread_mutex_unlock(&part->mu);

        int rc = seglog_flush_now(part, step, err);
        pthread_mutex_lock(&part->mu);
        bool moved = part->synced_end > before;
        seglog_flush_notify(part);
        pthread_mutex_unlock(&part->mu);

        if (rc != STI_OK) {
            return rc;
        }
        if (moved) {
            advance_recovery_point(part);
        }
        if (step == until) {
            return seglog_token_settle(part, err);
        }
    }
}

/* ---- sync requests -------------------------------------------------------------------------- */

void seglog_flush_complete(struct seglog_waiter *waiters, int status, int64_t synced_end,
                           const struct sti_err *err)
{
    while (waiters != NULL) {
        struct seglog_waiter *next = waiters->next;
        waiters->op->synced_end = synced_end;
        waiters->op->done(waiters->op, status, status == STI_OK ? NULL : err);
        free(waiters);
        waiters = next;
    }
}

/* The bytes after the durable end. @locks part->mu held */
static uint64_t undurable_bytes(const struct sti_storage_partition *part)
{
    uint64_t bytes = 0;
    for (uint32_t i = seglog_segment_find(part, part->durable_end); i < part->seg_count; i++) {
        const struct seglog_segment *seg = part->segs[i];

        /* The name of a segment after the durable end may not be durable yet. */
        bool is_later = seg->base_offset > part->durable_end;
        bytes += seg->size - (is_later ? 0 : MAX(seg->synced_size, seg->journaled_size));
    }
    return bytes;
}

bool seglog_flush_must_precede(const struct sti_storage_partition *part,
                               const struct sti_storage_append *op, uint64_t len)
{
    STI_ASSERT_LOCKED(&part->mu);
    bool commits = part->settings.flush_policy == STI_FLUSH_COMMIT;

    if (part->poisoned || op->batch_count == 0) {
        return false;
    }
    if (part->member.must_revoke) {
        return true;
    }
    if (seglog_segment_active(part)->cut != 0 &&
        (commits || op->batches[0]->leader_epoch <= part->cut_epoch)) {
        return true;
    }

    /* An append that alone exceeds the limit syncs between its batches: see write_groups. */
    uint64_t bytes = commits ? undurable_bytes(part) : 0;
    return bytes > 0 && bytes + len > (uint64_t)part->store->conf->flush_group_bytes_max;
}

static bool must_precede_now(struct sti_storage_partition *part,
                             const struct sti_storage_append *op, uint64_t len)
{
    pthread_mutex_lock(&part->mu);
    bool must = seglog_flush_must_precede(part, op, len);
    pthread_mutex_unlock(&part->mu);
    return must;
}

int seglog_flush_group(struct sti_storage_partition *part, const struct sti_storage_append *op,
                       uint64_t len, struct sti_err *err)
{
    if (!must_precede_now(part, op, len)) {
        return STI_OK;
    }

    /* The pause waits for the running sync, which is often enough. */
    seglog_flush_pause(part);
    int rc = must_precede_now(part, op, len) ? sync_in_steps(part, INT64_MAX, err) : STI_OK;
    if (rc != STI_OK && !seglog_is_retriable(rc)) {
        /* The job stays paused, so that it cannot retry before the caller poisons the partition. */
        return sti_err_wrap(err, STI_E_IO, "before an append");
    }

    seglog_flush_resume(part);
    return rc;
}

int seglog_sync(struct sti_storage_partition *part, struct sti_storage_sync *op)
{
    struct seglog_waiter *waiter = xmalloc(sizeof *waiter);

    /* A truncation needs a sync too, even if all records are synced. */
    pthread_mutex_lock(&part->mu);
    bool poisoned = part->poisoned;
    bool is_cut = seglog_segment_active(part)->cut != 0 || part->member.must_revoke;
    bool synced = part->durable_end >= part->written_end && !is_cut;
    int64_t end = part->durable_end;

    if (!poisoned && !synced) {
        waiter->op = op;
        waiter->until = part->written_end;
        waiter->next = part->waiters;
        part->waiters = waiter;
        request_locked(part, part->written_end);
    }
    pthread_mutex_unlock(&part->mu);

    if (poisoned || synced) {
        free(waiter);
    }
    if (poisoned) {
        return STI_E_POISONED;
    }

    if (synced) {
        op->synced_end = end;
        op->done(op, STI_OK, NULL);
    }
    return STI_OK;
}

/* ---- the job ------------------------------------------------------------------------------- */

/* Put the requests back and arm a retry, after a lack of descriptors or memory. This is never used
 * after a sync has failed. */
static void schedule_retry(struct sti_storage_partition *part, struct seglog_waiter *waiters,
                           const struct sti_err *err)
{
    sti_log(part->store->host, STI_LOG_WARN, "sync_put_off", err->msg,
            STI_F_STR("partition", part->name));

    pthread_mutex_lock(&part->mu);
    while (waiters != NULL) {
        struct seglog_waiter *next = waiters->next;
        waiters->next = part->waiters;
        part->waiters = waiters;
        waiters = next;
    }

    if (!part->sync_paused && atomic_load(&part->tick_job->state) == SEGLOG_JOB_IDLE) {
        seglog_job_arm(part->tick_job, sti_now_us(part->store->host) + RETRY_US);
    }
    pthread_mutex_unlock(&part->mu);
}

/* Run one sync, and complete the requests in `waiters`.
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED (a retry is armed); any other: the partition is
 * poisoned */
static int run_round(struct sti_storage_partition *part, int64_t until,
                     struct seglog_waiter *waiters)
{
    struct sti_err err = {0};

    pthread_mutex_lock(&part->mu);
    bool poisoned = part->poisoned;
    pthread_mutex_unlock(&part->mu);

    int rc;
    if (poisoned) {
        rc = sti_err_set(&err, STI_E_POISONED, "%s: poisoned", part->name);
    } else {
        rc = sync_in_steps(part, until, &err);
    }
    if (seglog_is_retriable(rc)) {
        schedule_retry(part, waiters, &err);
        return STI_E_RESOURCE_EXHAUSTED;
    }

    if (rc != STI_OK && !poisoned) {
        seglog_poison(part, &err);
    }

    pthread_mutex_lock(&part->mu);
    int64_t end = part->durable_end;
    pthread_mutex_unlock(&part->mu);

    seglog_flush_complete(waiters, rc, end, &err);
    return rc;
}

/* Sync while more is requested. After ROUNDS_MAX syncs, post the job again.
 * @locks none; the job is RUNNING on this thread */
static void run_rounds(struct sti_storage_partition *part)
{
    STI_ASSERT(part->sync_job->state == SEGLOG_JOB_RUNNING);
    struct seglog_job *job = part->sync_job;
    int rc = STI_OK;

    pthread_mutex_lock(&part->mu);
    for (int round = 0;; round++) {
        if (part->sync_paused || !is_sync_due(part) || rc == STI_E_RESOURCE_EXHAUSTED) {
            atomic_store(&job->state, SEGLOG_JOB_IDLE);
            break;
        }

        if (round == ROUNDS_MAX) {
            seglog_job_post(job, sync_queue(part));
            break;
        }

        /* Requests that arrive during this sync may need later data, so they wait for the next. */
        int64_t until = part->member.unsettled ? part->written_end : part->sync_target;
        struct seglog_waiter *waiters = part->waiters;
        part->waiters = NULL;
        pthread_mutex_unlock(&part->mu);

        rc = run_round(part, until, waiters);
        pthread_mutex_lock(&part->mu);
        if (rc != STI_OK && rc != STI_E_RESOURCE_EXHAUSTED) {
            /* The partition is poisoned. With a target, this loop would never end. */
            part->sync_target = part->synced_end;
        }
    }

    pthread_cond_broadcast(&part->changed);
    pthread_mutex_unlock(&part->mu);
}

void seglog_flush_run(struct seglog_job *job)
{
    write_behind(job->part);
    run_rounds(job->part);
}

void seglog_flush_pause(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    part->sync_paused = true;

    while (atomic_load(&part->sync_job->state) == SEGLOG_JOB_RUNNING) {
        pthread_cond_wait(&part->changed, &part->mu);
    }
    pthread_mutex_unlock(&part->mu);
}

void seglog_flush_resume(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    part->sync_paused = false;

    /* The log may have been truncated during the pause. */
    part->sync_target = MIN(part->sync_target, part->written_end);
    request_locked(part, part->sync_target);

    if (part->synced_end < part->written_end) {
        seglog_flush_appended(part);
    }
    pthread_mutex_unlock(&part->mu);
}

/* Free an idle job, abandon a posted one, or wait for a running one.
 * @locks part->mu held; released during the wait */
static void abandon_job(struct sti_storage_partition *part, struct seglog_job **job)
{
    STI_ASSERT_LOCKED(&part->mu);

    for (;;) {
        int expected = SEGLOG_JOB_POSTED;
        if (atomic_load(&(*job)->state) == SEGLOG_JOB_IDLE) {
            free(*job);
            break;
        }

        if (atomic_compare_exchange_strong(&(*job)->state, &expected, SEGLOG_JOB_ABANDONED)) {
            break; /* the job frees itself */
        }
        pthread_cond_wait(&part->changed, &part->mu);
    }
    *job = NULL;
}

struct seglog_waiter *seglog_flush_detach(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->mu);
    part->sync_paused = part->closing = true;
    seglog_pace_count_waiting(part);
    (void)seglog_job_cancel(part->tick_job);
    abandon_job(part, &part->tick_job);
    abandon_job(part, &part->sync_job);

    if (part->spare.job != NULL) {
        (void)seglog_job_cancel(part->spare.job);
        abandon_job(part, &part->spare.job);
    }

    if (part->verify_job != NULL) {
        abandon_job(part, &part->verify_job);
    }
    if (part->ahead_job != NULL) {
        abandon_job(part, &part->ahead_job);
    }

    struct seglog_waiter *waiters = part->waiters;
    part->waiters = NULL;
    pthread_mutex_unlock(&part->mu);
    return waiters;
}
