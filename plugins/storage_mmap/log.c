/* log.c -- appends batches, rolls segments, and undoes an append that failed.
 *
 * An append writes to the active segment with as few pwritev calls as possible, and to new segments
 * if it does not fit. Nothing is published until everything is written. If the disk is full, the
 * written bytes are truncated and the new segments are deleted, so the log is unchanged. Any other
 * failure of a write poisons the partition.
 *
 * With the policy `commit`, a small append is then copied into the journal (journal.h).
 *
 * An append with STI_APPEND_NO_WAIT is refused unless it needs only one pwritev to the open active
 * segment.
 *
 * While the writer syncs, it pauses the sync job. If the sync fails, the job stays paused until the
 * partition is poisoned. Linux reports a write error to only one of two concurrent syncs, so the
 * other one would report the same bytes as synced.
 */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/encoding.h"
#include "storage_mmap.h"

enum { IOV_COUNT = 1024, STAGED_SEGMENTS = 128 };

/* The consecutive batches of an append that go to one segment. */
struct run {
    struct list_node node;
    struct seglog_segment *seg;
    struct seglog_file *file;
    uint32_t first, count; /* the range in op->batches */
    uint64_t len;
    bool fresh; /* the segment is new, and not in part->segs yet */
};

/* ---- writing ------------------------------------------------------------------------------- */

/* Like pwritev, with fault points for an error and for a short write. */
static ssize_t write_once(int fd, const struct iovec *iov, int count, uint64_t pos)
{
    int fault = STI_FAULT("segment.append.write");
    if (fault != 0) {
        errno = fault;
        return -1;
    }

    if (STI_FAULT("segment.append.short") != 0) {
        return pwrite(fd, iov->iov_base, (iov->iov_len + 1) / 2, (off_t)pos);
    }
    return pwritev(fd, iov, count, (off_t)pos);
}

static int write_all(int fd, struct iovec *iov, int count, uint64_t *pos)
{
    while (count > 0) {
        ssize_t n = write_once(fd, iov, count, *pos);
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n <= 0) {
            return n == 0 ? EIO : errno;
        }

        /* A short write can end in the middle of a buffer. */
        *pos += (uint64_t)n;
        while (count > 0 && (size_t)n >= iov->iov_len) {
            n -= (ssize_t)iov->iov_len;
            iov++;
            count--;
        }

        if (n > 0 && count > 0) {
            iov->iov_base = (char *)iov->iov_base + n;
            iov->iov_len -= (size_t)n;
        }
    }

    return 0;
}

/* Write consecutive batches at `pos`. @return 0, or an errno; some bytes may have been written */
static int write_batches(int fd, struct sti_append_batch *const *batches, uint32_t count,
                         uint64_t pos)
{
    struct iovec iov[IOV_COUNT];
    int used = 0;
    int rc = 0;

    for (uint32_t i = 0; i < count && rc == 0; i++) {
        struct sti_append_batch *batch = batches[i];
        for (uint32_t j = 0; j <= batch->slice_count && rc == 0; j++) {
            if (j == 0) {
                /* The head has the offset and the epoch that the broker assigned. */
                iov[used].iov_base = batch->head;
                iov[used].iov_len = STI_BATCH_PATCH_LEN;
            } else {
                iov[used].iov_base = (uint8_t *)(uintptr_t)batch->slices[j - 1].data;
                iov[used].iov_len = (size_t)batch->slices[j - 1].len;
            }

            /* Skip empty slices, because a write of 0 bytes counts as an error. */
            if (iov[used].iov_len > 0) {
                used++;
            }
            if (used == IOV_COUNT) {
                rc = write_all(fd, iov, used, &pos);
                used = 0;
            }
        }
    }

    if (rc == 0 && used > 0) {
        rc = write_all(fd, iov, used, &pos);
    }
    if (rc != 0) {
        return rc;
    }
    return STI_FAULT("segment.append.after_write");
}

/* ---- rolling ------------------------------------------------------------------------------- */

/* A replacement keeps all its new segments open, and a client can choose their size. So the size
 * doubles after every STAGED_SEGMENTS of a staged log.
 * @locks part->write_mu held */
static void widen_staged(struct sti_storage_partition *part)
{
    if (part->staged && part->serial_next % STAGED_SEGMENTS == 0) {
        pthread_mutex_lock(&part->mu);
        part->settings.segment_bytes =
            2 * MIN(part->settings.segment_bytes, (int64_t)SEGLOG_POS_MAX);
        pthread_mutex_unlock(&part->mu);
    }
}

/* Create a pinned segment with its files. It is not in part->segs yet.
 * @locks part->write_mu held */
static int make_segment(struct sti_storage_partition *part, int64_t base_offset, uint64_t first_len,
                        struct seglog_segment **out, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);

    *out = NULL;
    widen_staged(part);
    struct seglog_segment *seg = seglog_segment_new(part, base_offset);

    /* The segment is not in part->segs yet, so an evicted file could not be opened again. */
    seg->pinned = true;

    /* A batch is never split, even if it exceeds the segment size. */
    if (first_len > seg->size_max) {
        seg->size_max = (uint32_t)first_len;
    }

    int rc = seglog_segment_create(part, seg, err);
    if (rc != STI_OK) {
        free(seg);
        return rc;
    }

    *out = seg;
    return STI_OK;
}

/* Free a segment that is not in part->segs, and with `unlink_it` delete its files.
 * @return false if the files could not be deleted */
static bool discard_segment(struct sti_storage_partition *part, struct seglog_segment *seg,
                            bool unlink_it)
{
    seglog_file_drop(part, seg);

    bool ok = true;
    if (unlink_it) {
        int rc = STI_FAULT("segment.append.undo_segment");
        if (rc == 0) {
            rc = seglog_segment_unlink(part, seg->base_offset);
        }
        ok = rc == 0;
    }

    pthread_mutex_lock(&part->mu);
    if (unlink_it) {
        part->dir_dirty = true; /* the deletion must become durable too */
    }
    pthread_mutex_unlock(&part->mu);

    free(seg);
    return ok;
}

/* Close the active segment and make `seg` active; part->segs must have the capacity. If the old
 * segment still needs a sync, that sync frees its reserved space, so that appends do not wait for
 * it.
 * @locks part->write_mu held */
static void activate_segment(struct sti_storage_partition *part, struct seglog_segment *seg)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct seglog_segment *old = seglog_segment_active(part);
    struct seglog_file *file = NULL;

    STI_CRASH_POINT("roll.before_enter");

    pthread_mutex_lock(&part->mu);
    bool synced = old->synced_size == old->size;
    pthread_mutex_unlock(&part->mu);

    if (old->exists && synced &&
        seglog_file_acquire(part, old->base_offset, old->serial, &file, NULL) == STI_OK) {
        seglog_segment_unreserve(old, file->log_fd);
    }

    seglog_index_flush(part, old->base_offset, /* closing */ true);
    seglog_file_unref(file);

    /* The partition keeps these values only for its active segment. */
    pthread_mutex_lock(&part->mu);
    old->index_count = part->index.flushed;
    old->max_timestamp = part->index.max_timestamp;
    old->last_epoch = part->last_epoch;
    seglog_tail_free(old->file);
    seglog_index_fini(&part->index);
    seglog_segment_append(part, seg);
    seg->pinned = false;
    pthread_mutex_unlock(&part->mu);

    part->first_ms = 0;
    STI_CRASH_POINT("roll.after_enter");
    sti_metric_add(part->store->metrics.rolls, 1);
}

int seglog_roll(struct sti_storage_partition *part, int64_t base_offset, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct seglog_segment *seg;

    seglog_segments_grow(part, 1);
    int rc = make_segment(part, base_offset, 0, &seg, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A trim may delete the old segment before its truncation is synced. The new segment
     * inherits `cut`, so that the next sync still makes its name durable. Only that name keeps
     * a power failure from restoring the old tail. */
    pthread_mutex_lock(&part->mu);
    seg->cut = seglog_segment_active(part)->cut;
    pthread_mutex_unlock(&part->mu);

    activate_segment(part, seg);
    return STI_OK;
}

/* ---- planning ------------------------------------------------------------------------------ */

/* True if the active segment is old enough to roll: its first batch is older than segment_ms. */
static bool is_due_to_roll(struct sti_storage_partition *part, const struct seglog_segment *seg)
{
    if (part->settings.segment_ms <= 0 || seg->write_size == 0) {
        return false;
    }

    int64_t now = sti_now_ms(part->store->host);

    /* After an open or a truncation, only the first batch can tell the age. */
    if (part->first_ms < 0) {
        struct seglog_file *file;
        struct seglog_walk walk;
        struct sti_batch_header header;

        if (seglog_file_acquire(part, seg->base_offset, seg->serial, &file, NULL) != STI_OK) {
            return false;
        }

        seglog_walk_init(&walk, file->log_fd, seg->size, SEGLOG_MAY_WAIT);
        int rc = seglog_walk_header(&walk, 0, &header, NULL);

        /* The producer chooses the timestamp. One in the future would postpone the roll. */
        bool plausible = rc == STI_OK && header.max_timestamp > 0 && header.max_timestamp < now;
        part->first_ms = plausible ? header.max_timestamp : now;
        seglog_file_unref(file);
    }

    /* The clock may have been ahead when the segment began, so a negative age counts too. */
    return llabs(now - part->first_ms) >= part->settings.segment_ms;
}

/* Write the checkpoint before the first change of the log. After a failure the next change retries.
 * @locks part->write_mu held */
static void record_boot(struct sti_storage_partition *part)
{
    if (!part->boot_recorded) {
        pthread_mutex_lock(&part->side_mu);
        (void)seglog_checkpoint_write(part, part->recovery_point, SEGLOG_CHECKPOINT_BOOT_ID);
        pthread_mutex_unlock(&part->side_mu);
    }
}

int seglog_roll_expired(struct sti_storage_partition *part, struct sti_err *err)
{
    int rc = STI_OK;

    pthread_mutex_lock(&part->write_mu);
    if (!part->poisoned && !part->corrupt && is_due_to_roll(part, seglog_segment_active(part))) {
        record_boot(part);

        /* Only closed segments are uploaded or compacted, which frees space. */
        struct disk_reserve_use use = seglog_reserve_use(part->store, SEGLOG_TO_CONTINUE);
        do {
            rc = seglog_roll(part, part->written_end, err);
        } while (seglog_reserve_retry(part->store, &use, rc));

        if (rc == STI_OK) {
            seglog_flush_request(part, part->written_end);
        }
    }
    pthread_mutex_unlock(&part->write_mu);
    return rc;
}

static bool fits(const struct sti_storage_partition *part, const struct seglog_segment *seg,
                 uint64_t used, const struct sti_append_batch *batch)
{
    /* The indexes store offsets in 32 bits, relative to the base offset. */
    if (batch->last_offset - seg->base_offset > (int64_t)SEGLOG_POS_MAX) {
        return false;
    }
    if (used == 0) {
        return batch->len <= seg->size_max;
    }

    /* A lowered segment_bytes applies at once. A raised one would exceed the map. */
    uint64_t limit = MIN((uint64_t)part->settings.segment_bytes, seg->size_max);
    return used + batch->len <= limit;
}

/* Add as many batches to the run as fit into its segment. */
static void fill_run(const struct sti_storage_partition *part, const struct sti_storage_append *op,
                     struct run *run)
{
    uint32_t i = run->first;
    while (i < op->batch_count &&
           fits(part, run->seg, run->seg->write_size + run->len, op->batches[i])) {
        run->len += op->batches[i++]->len;
    }
    run->count = i - run->first;
}

/* Raise the size limit of an empty active segment that is too small for its first batch. */
static void widen_empty(struct sti_storage_partition *part, struct seglog_segment *seg,
                        uint64_t len)
{
    if (seg->write_size == 0 && len > seg->size_max) {
        pthread_mutex_lock(&part->mu);
        seg->size_max = (uint32_t)len;
        struct seglog_file *gone = seglog_file_detach(seg); /* its map would be too short */
        pthread_mutex_unlock(&part->mu);
        seglog_file_release(gone);
    }
}

/* Sync a run in the middle of an append, so that at most one group is unsynced.
 * @param dir_fd  -1, or the folder to sync too, for the names of new segments
 * @return 0, or EIO; the sync job then stays paused */
static int sync_group(struct sti_storage_partition *part, const struct run *run, int dir_fd)
{
    seglog_flush_pause(part);
    int fault = STI_FAULT("segment.append.sync_group");
    if (fault != 0 || fdatasync(run->file->log_fd) != 0) {
        return EIO;
    }
    if (dir_fd >= 0 && fsync(dir_fd) != 0) {
        return EIO;
    }

    seglog_flush_resume(part);
    return 0;
}

/* Sync a run and the folder, before the append goes on in a new segment.
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY (no sync has failed); STI_E_IO */
static int sync_before_roll(struct sti_storage_partition *part, const struct run *run,
                            struct sti_err *err)
{
    int dir_fd = seglog_part_dir(part);
    int rc = dir_fd < 0 ? errno : sync_group(part, run, dir_fd);

    seglog_fd_close(dir_fd);
    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s: sync between two segments: %s",
                           part->name, strerror(rc));
    }
    return STI_OK;
}

/* Write the batches of a run. With the policy `commit`, sync between groups.
 * @return 0 or an errno */
static int write_groups(struct sti_storage_partition *part, const struct sti_storage_append *op,
                        const struct run *run)
{
    uint64_t pos = run->seg->write_size;
    uint64_t group_max = UINT64_MAX;
    uint32_t i = run->first;
    uint32_t end = run->first + run->count;
    int rc = 0;

    /* With `commit`, recovery takes a hole further than this from the end for corruption. */
    if (part->settings.flush_policy == STI_FLUSH_COMMIT) {
        group_max = (uint64_t)part->store->conf->flush_group_bytes_max;
    }

    while (rc == 0 && i < end) {
        uint64_t len = 0;
        uint32_t count = 0;
        while (i + count < end && (count == 0 || len + op->batches[i + count]->len <= group_max)) {
            len += op->batches[i + count++]->len;
        }

        rc = write_batches(run->file->log_fd, op->batches + i, count, pos);
        i += count;
        pos += len;

        /* The last group is left to the sync that follows the append. */
        if (rc == 0 && i < end) {
            rc = sync_group(part, run, -1);
        }
    }

    return rc;
}

static int write_run(struct sti_storage_partition *part, const struct sti_storage_append *op,
                     struct run *run, struct sti_err *err)
{
    struct seglog_segment *seg = run->seg;
    if (run->count == 0) {
        return STI_OK;
    }

    /* An empty log has no files until its first append. */
    if (!seg->exists) {
        int rc = seglog_segment_create(part, seg, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    if (run->fresh) {
        run->file = seglog_file_ref(seg->file); /* pinned */
    } else {
        int rc = seglog_file_acquire(part, seg->base_offset, seg->serial, &run->file, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    atomic_store_explicit(&run->file->dirty, true, memory_order_relaxed);
    int rc = 0;

    if (run->file->cold_appends > 0) {
        /* With more busy partitions than open files, the next eviction would free the space
         * again. */
        run->file->cold_appends--;
    } else {
        rc = seglog_segment_reserve(part, seg, run->file->log_fd, run->len);
    }

    if (rc == 0) {
        rc = write_groups(part, op, run);
        /* Set it again: a sync that began before the write may have cleared it. */
        atomic_store_explicit(&run->file->dirty, true, memory_order_relaxed);
    }

    if (rc != 0) {
        int status = sti_errno_status(rc) == STI_E_DISK_FULL ? STI_E_DISK_FULL : STI_E_IO;
        return sti_err_set(err, status, "%s: write %" PRIu64 " bytes to segment %020" PRId64 ": %s",
                           part->name, run->len, seg->base_offset, strerror(rc));
    }

    seg->write_size += (uint32_t)run->len;
    seglog_spare_count(part, run->len);
    return STI_OK;
}

/* ---- appending ----------------------------------------------------------------------------- */

/* Refuse batches that are too large, are malformed, or do not continue the log. */
static int check_op(const struct sti_storage_partition *part, const struct sti_storage_append *op,
                    struct sti_err *err)
{
    int64_t next = part->written_end;
    for (uint32_t i = 0; i < op->batch_count; i++) {
        const struct sti_append_batch *batch = op->batches[i];
        if (batch->len > SEGLOG_POS_MAX) {
            return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                               "%s: a batch of %" PRIu64 " bytes is larger than a segment",
                               part->name, batch->len);
        }

        int64_t end = next;
        bool valid =
            seglog_follows(&next, batch->base_offset, batch->last_offset) &&
            batch->len >= STI_BATCH_HEADER_LEN &&
            sti_slices_len(batch->slices, batch->slice_count) + STI_BATCH_PATCH_LEN == batch->len;
        for (uint32_t j = 0; valid && j < batch->slice_count; j++) {
            valid = batch->slices[j].data != NULL || batch->slices[j].len == 0;
        }

        if (!valid) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s: batch %" PRIu32 " at offset %" PRId64
                               " does not continue the log, which ends at %" PRId64,
                               part->name, i, batch->base_offset, end);
        }
    }

    return STI_OK;
}

/* Write all batches, which have `len` bytes. `run` is for the active segment; runs of new segments
 * are added to `more`. */
static int write_runs(struct sti_storage_partition *part, const struct sti_storage_append *op,
                      uint64_t len, struct run *run, struct list *more, struct sti_err *err)
{
    uint32_t fresh = 0;
    bool has_groups = part->settings.flush_policy == STI_FLUSH_COMMIT &&
                      len > (uint64_t)part->store->conf->flush_group_bytes_max;

    /* If the segment is too old, its run stays empty, and the loop starts a new one. */
    run->seg = seglog_segment_active(part);
    if (!is_due_to_roll(part, run->seg)) {
        widen_empty(part, run->seg, op->batches[0]->len);
        fill_run(part, op, run);
    }

    for (;;) {
        int rc = write_run(part, op, run, err);
        if (rc != STI_OK) {
            return rc;
        }

        uint32_t next = run->first + run->count;
        if (next == op->batch_count) {
            seglog_segments_grow(part, fresh);
            return STI_OK;
        }

        STI_CRASH_POINT("segment.append.between_runs");
        if (has_groups && run->file != NULL) {
            rc = sync_before_roll(part, run, err);
            if (rc != STI_OK) {
                return rc;
            }
        }

        run = xcalloc(1, sizeof *run);
        list_push_back(more, &run->node);
        run->first = next;
        run->fresh = true;
        fresh++;

        rc = make_segment(part, op->batches[next]->base_offset, op->batches[next]->len, &run->seg,
                          err);
        if (rc != STI_OK) {
            return rc;
        }
        fill_run(part, op, run);
    }
}

/* Undo a failed append from its end backwards, so that a crash leaves no gap. After an error the
 * remaining data is kept, for the same reason.
 * @return false if the log could not be restored */
static bool undo_runs(struct sti_storage_partition *part, const struct run *first,
                      const struct list *more)
{
    struct seglog_segment *seg = first->seg;
    bool ok = true;

    STI_CRASH_POINT("segment.append.before_undo");
    for (struct list_node *node = list_last(more); node != NULL; node = list_prev(more, node)) {
        struct run *run = STI_CONTAINER_OF(node, struct run, node);
        if (run->seg != NULL && !discard_segment(part, run->seg, ok)) {
            ok = false;
        }
    }

    if (ok && first->file != NULL) {
        seg->write_size = seg->size;
        if (STI_FAULT("segment.append.undo_write") != 0 ||
            disk_reserve_truncate(part->store->dir_fd, first->file->log_fd, seg->size) != 0) {
            ok = false;
        }
        seg->reserved_end = seg->size;
    }

    /* A power failure could restore the bytes, or a deleted segment at an offset that will be
     * within another one. So the next append syncs first, whatever its epoch. */
    if (ok && (first->file != NULL || (seg->exists && !list_is_empty(more)))) {
        pthread_mutex_lock(&part->mu);
        seg->cut = ++part->serial_next;
        part->cut_epoch = INT32_MAX;
        pthread_mutex_unlock(&part->mu);
    }

    return ok;
}

/* The CRC from the header of a batch that is being appended. */
static uint32_t crc_of(const struct sti_append_batch *batch)
{
    uint8_t head[5]; /* the magic byte and the CRC */
    size_t got = 0;
    for (uint32_t i = 0; got < sizeof head; i++) {
        size_t n = (size_t)MIN(batch->slices[i].len, sizeof head - got);
        memcpy(head + got, batch->slices[i].data, n);
        got += n;
    }
    return load_be32(head + 1);
}

/* Tell readers that the bytes after the published end have just been written.
 * @locks part->mu held */
static void mark_fresh(struct sti_storage_partition *part, struct seglog_segment *seg)
{
    enum { FRESH_US = 100000 };
    STI_ASSERT_LOCKED(&part->mu);

    uint64_t now_us = sti_now_us(part->store->host);
    if (now_us >= seg->fresh_until_us) {
        seg->fresh_from = seg->size;
        seg->fresh_until_us = now_us + FRESH_US;
    }
    seglog_trust_appended(seg, now_us);
}

/* With the policy `commit`, copy a run that has just been published into the journal, or make it
 * direct. Under the same lock as its publication, an eviction cannot miss its entry.
 * @locks part->mu held */
static void commit_run(struct sti_storage_partition *part, const struct sti_storage_append *op,
                       const struct run *run, bool is_small)
{
    const struct seglog_segment *seg = run->seg;
    if (part->settings.flush_policy != STI_FLUSH_COMMIT) {
        return;
    }

    seglog_pace_count_waiting(part);
    bool keeps_errors = seg->file != NULL || seg->anchor != NULL;
    bool may_journal = is_small && (op->flags & STI_APPEND_MAY_JOURNAL) != 0 && keeps_errors &&
                       atomic_load(&part->member.ready) && seglog_pace_is_worth_two_writes(part);

    uint32_t len = (uint32_t)run->len;
    if (!may_journal ||
        !seglog_journal_add(part, seg->size - len, op->batches + run->first, run->count, len)) {
        part->direct_end = part->written_end;
    }
}

/* Publish a run: first its index entries, then the segment's size and the written end.
 * @param is_small  the whole append is small enough for the journal */
static void publish_run(struct sti_storage_partition *part, const struct sti_storage_append *op,
                        struct run *run, bool is_small)
{
    STI_ASSERT(run->seg->write_size == run->seg->size + run->len);
    struct seglog_segment *seg = run->seg;
    uint64_t pos = seg->size;
    uint32_t i = 0;

    if (run->fresh) {
        activate_segment(part, seg);
    }
    if (run->count == 0) {
        return;
    }
    if (pos == 0) {
        part->first_ms = sti_now_ms(part->store->host);
    }

    /* A full index buffer is written without part->mu, so a long run takes several rounds. */
    while (i < run->count) {
        if (seglog_index_full(&part->index)) {
            seglog_index_flush(part, seg->base_offset, /* closing */ false);
        }

        pthread_mutex_lock(&part->mu);
        for (; i < run->count && !seglog_index_full(&part->index); i++) {
            const struct sti_append_batch *batch = op->batches[run->first + i];
            seglog_index_add(&part->index, part->settings.index_interval_bytes, seg->base_offset,
                             batch->last_offset, (uint32_t)pos, batch->len, batch->max_timestamp);
            pos += batch->len;
        }

        if (i == run->count) {
            const struct sti_append_batch *last = op->batches[run->first + i - 1];

            /* The checkpoint recognizes the file by the CRCs of its first and last batch. */
            if (seg->size == 0) {
                seg->first_crc = crc_of(op->batches[run->first]);
            }

            seg->last_crc = crc_of(last);
            seg->last_pos = (uint32_t)(pos - last->len);

            /* This needs the old size. */
            mark_fresh(part, seg);
            seglog_tail_append(seg->file, op->batches + run->first, run->count, run->len);
            seg->size = (uint32_t)pos;
            part->written_end = last->last_offset + 1;
            part->last_epoch = last->leader_epoch;
            part->bytes += run->len;
            commit_run(part, op, run, is_small);
        }
        pthread_mutex_unlock(&part->mu);
    }
}

/* True if the append needs more than one write into reserved space of the open segment. The result
 * may be outdated at once; the append then does the extra work anyway.
 * @locks part->write_mu held */
static bool would_wait(struct sti_storage_partition *part, const struct sti_storage_append *op,
                       uint64_t len)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    const struct seglog_segment *seg = seglog_segment_active(part);

    /* Each of these needs a sync, or a change in the folder. */
    bool commits = part->settings.flush_policy == STI_FLUSH_COMMIT;
    if ((!part->boot_recorded && !commits) || part->journal_lost || !seg->exists) {
        return true;
    }
    if (commits && len > (uint64_t)part->store->conf->flush_group_bytes_max) {
        return true;
    }

    /* If the age is unknown, is_due_to_roll would read the file. */
    bool age_unknown = part->settings.segment_ms > 0 && seg->write_size > 0 && part->first_ms < 0;
    if (age_unknown || is_due_to_roll(part, seg) || (uint64_t)seg->write_size + len > UINT32_MAX) {
        return true;
    }

    bool space = seg->write_size + len <= seg->reserved_end ||
                 part->store->conf->reserve_bytes_max == 0 ||
                 atomic_load(&part->store->no_fallocate);

    const struct sti_append_batch *last = op->batches[op->batch_count - 1];
    if (!space || !fits(part, seg, seg->write_size + len - last->len, last)) {
        return true;
    }

    pthread_mutex_lock(&part->mu);
    bool open = seg->file != NULL && !seglog_index_full(&part->index) &&
                !seglog_flush_must_precede(part, op, len);
    pthread_mutex_unlock(&part->mu);
    return !open;
}

/* Delete the marker of a missing journal. Until the log continues, each open reports the possible
 * loss, because the node may have stopped before the cluster knew of it.
 * @locks part->write_mu held */
static void forget_lost_journal(struct sti_storage_partition *part)
{
    if (!part->journal_lost) {
        return;
    }

    char path[PATH_MAX];
    (void)snprintf(path, sizeof path, "%s/" SEGLOG_JOURNAL_LOST, part->name);
    (void)unlinkat(part->store->dir_fd, path, 0);

    pthread_mutex_lock(&part->mu);
    part->journal_lost = false;
    pthread_mutex_unlock(&part->mu);
}

/* Append batches of `len` bytes in all. @locks part->write_mu held */
static int append_locked(struct sti_storage_partition *part, struct sti_storage_append *op,
                         uint64_t len, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct run first = {0};
    struct list more = {0};

    if (part->poisoned || part->corrupt) {
        const char *reason =
            part->corrupt ? "the log is corrupted" : "an earlier write or sync failed";
        return sti_err_set(err, STI_E_POISONED, "%s: %s", part->name, reason);
    }

    int rc = check_op(part, op, err);
    if (rc != STI_OK || op->batch_count == 0) {
        return rc;
    }

    /* Recovery needs the boot ID to tell the holes of a power failure from corruption. With
     * `commit`, the next sync of a segment records it. */
    if (part->settings.flush_policy != STI_FLUSH_COMMIT) {
        record_boot(part);
    }
    forget_lost_journal(part);
    atomic_store(&part->no_readers, (op->flags & STI_APPEND_NO_READERS) != 0);

    /* Readers see nothing until all is written, so that a failure can still be undone. */
    rc = write_runs(part, op, len, &first, &more, err);

    bool intact = true;
    if (rc == STI_OK) {
        int64_t rolled = -1;
        bool is_small = len <= SEGLOG_SMALL_APPEND_MAX;
        STI_CRASH_POINT("segment.append.before_publish");
        publish_run(part, op, &first, is_small);

        LIST_FOR_EACH (run, &more, struct run, node) {
            publish_run(part, op, run, is_small);
            rolled = run->seg->base_offset;
        }

        STI_CRASH_POINT("segment.append.after_publish");

        pthread_mutex_lock(&part->mu);
        seglog_flush_appended(part);
        seglog_flush_write_behind(part, first.len);
        pthread_mutex_unlock(&part->mu);

        /* Every policy syncs closed segments. */
        if (rolled >= 0) {
            seglog_flush_request(part, rolled);
        }
    } else {
        intact = undo_runs(part, &first, &more);
    }

    seglog_file_unref(first.file);
    LIST_FOR_EACH_SAFE (run, &more, struct run, node) {
        seglog_file_unref(run->file);
        free(run);
    }

    if (!intact) {
        return sti_err_set(err, STI_E_IO, "%s: a failed append could not be undone", part->name);
    }
    return rc;
}

/* Make one attempt to append. @return its status, or STI_E_WOULD_BLOCK */
static int append_once(struct sti_storage_partition *part, struct sti_storage_append *op,
                       uint64_t len, struct sti_err *err)
{
    int rc = STI_OK;

    if ((op->flags & STI_APPEND_NO_WAIT) != 0) {
        if (pthread_mutex_trylock(&part->write_mu) != 0) {
            return STI_E_WOULD_BLOCK;
        }
        if (op->batch_count > 0 && would_wait(part, op, len)) {
            pthread_mutex_unlock(&part->write_mu);
            return STI_E_WOULD_BLOCK;
        }
    } else {
        /* This may raise the event `synced`, which must run without write_mu. */
        rc = seglog_flush_group(part, op, len, err);
        pthread_mutex_lock(&part->write_mu);
    }

    if (rc == STI_OK) {
        rc = append_locked(part, op, len, err);
    }

    op->written_end = part->written_end;
    pthread_mutex_unlock(&part->write_mu);
    return rc;
}

int seglog_append(struct sti_storage_partition *part, struct sti_storage_append *op)
{
    struct sti_err err = {0};
    uint64_t len = 0;
    for (uint32_t i = 0; i < op->batch_count; i++) {
        len += op->batches[i]->len;
    }

    int rc = append_once(part, op, len, &err);
    bool needs_reserve = rc == STI_E_DISK_FULL && (op->flags & STI_APPEND_MAY_USE_RESERVE) != 0;
    if (rc == STI_E_WOULD_BLOCK || (needs_reserve && (op->flags & STI_APPEND_NO_WAIT) != 0)) {
        return STI_E_WOULD_BLOCK;
    }

    if (needs_reserve) {
        struct disk_reserve_use use = seglog_reserve_use(part->store, SEGLOG_TO_CONTINUE);
        while (seglog_reserve_retry(part->store, &use, rc)) {
            rc = append_once(part, op, len, &err);
        }
    }

    op->bytes_needed = rc == STI_E_DISK_FULL ? len : 0;

    if (rc == STI_E_IO) {
        seglog_poison(part, &err);
        seglog_flush_resume(part); /* a failed sync has left the job paused */
    } else if (rc == STI_E_DISK_FULL) {
        sti_metric_add(part->store->metrics.disk_full, 1);
        seglog_reserve_write_failed(part->store);
    } else if (rc == STI_OK) {
        sti_metric_add(part->store->metrics.appended_bytes, len);
        sti_metric_add(part->store->metrics.appends, 1);
    }

    op->done(op, rc, rc == STI_OK ? NULL : &err);
    return STI_OK;
}
