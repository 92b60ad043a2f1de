/* truncate.c -- removes records from the start of the log (trim), its end (truncate), or both
 * (reset).
 *
 * A trim stores the new log start offset and then deletes the segments below it. On a full disk it
 * stores the offset in the name of a file. All three may use the reserve (reserve.c).
 *
 * A truncation first removes the affected segments from the checkpoint, durably. It then deletes
 * the later segments from the end backwards, and shortens the segment that holds the offset. If
 * readers use that file, the remaining part is copied to `<base>.log.swap`, which is renamed over
 * it; the readers keep the old file. After each step the folder holds a prefix of the old log that
 * includes everything that must remain. A truncation in place is not synced: see `cut` in struct
 * seglog_segment.
 *
 * A replay of the journal may undo a truncation within the active segment, until the next sync has
 * revoked the token. Any other truncation, and a reset, first leave the journal (journal.h).
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "journal.h"
#include "storage_mmap.h"

/* ---- trim ----------------------------------------------------------------------------------- */

/* Remove the closed segments that end at or below `new_start` from part->segs.
 * @param gone  returned: an array of these segments, or NULL
 * @return their number */
static uint32_t detach_front(struct sti_storage_partition *part, int64_t new_start,
                             struct seglog_segment ***gone)
{
    uint32_t count = 0;

    pthread_mutex_lock(&part->mu);
    while (count + 1 < part->seg_count && part->segs[count + 1]->base_offset <= new_start) {
        count++;
    }

    *gone = NULL;
    if (count > 0) {
        *gone = xmalloc(count * sizeof(**gone));
        memcpy(*gone, part->segs, count * sizeof(**gone));
        memmove(part->segs, part->segs + count, (part->seg_count - count) * sizeof(*part->segs));
        part->seg_count -= count;
        for (uint32_t i = 0; i < count; i++) {
            part->bytes -= (*gone)[i]->size;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return count;
}

/* Delete the log start marker, if there is one. */
static void start_unmark(struct sti_storage_partition *part, int dir_fd)
{
    char name[SEGLOG_NAME_LEN];

    if (part->start_marker >= 0) {
        sti_log_name(name, part->start_marker, SEGLOG_START_SUFFIX);
        (void)unlinkat(dir_fd, name, 0);
        part->start_marker = -1;
    }
}

int seglog_start_write(struct sti_storage_partition *part, int64_t start)
{
    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        return errno;
    }

    pthread_mutex_lock(&part->side_mu);
    int rc = seglog_checkpoint_write(part, part->recovery_point, SEGLOG_CHECKPOINT_DURABLE);
    pthread_mutex_unlock(&part->side_mu);

    if (rc == 0) {
        rc = seglog_offset_write(dir_fd, STI_FILE_LOG_START, start);
    }
    if (rc == 0) {
        start_unmark(part, dir_fd);
    }

    (void)close(dir_fd);
    return rc;
}

int seglog_start_write_urgently(struct sti_storage_partition *part, int64_t start)
{
    struct disk_reserve_use use = seglog_reserve_use(part->store, SEGLOG_TO_FREE);
    int rc;

    do {
        rc = seglog_start_write(part, start);
    } while (seglog_reserve_retry_errno(part->store, &use, rc));
    return rc;
}

/* True if a trim to `start` deletes the oldest segment. @locks part->write_mu held */
static bool drops_oldest(const struct sti_storage_partition *part, int64_t start)
{
    return part->seg_count > 1 && part->segs[1]->base_offset <= start;
}

/* A full XFS creates no file, but renames one. So make the marker `name` of the previous marker, or
 * of the index of a segment that is about to be deleted. @return 0 or an errno */
static int start_mark_by_rename(struct sti_storage_partition *part, int dir_fd, int64_t start,
                                const char *name)
{
    char old[SEGLOG_NAME_LEN];
    int rc = ENOSPC;

    pthread_mutex_lock(&part->side_mu); /* excludes an index rebuild */
    if (drops_oldest(part, start)) {    /* this makes room for the name in the folder */
        sti_log_name(old, part->segs[0]->base_offset, ".timeindex");
        (void)unlinkat(dir_fd, old, 0);

        sti_log_name(old, part->segs[0]->base_offset, ".index");
        rc = renameat(dir_fd, old, dir_fd, name) == 0 ? 0 : ENOSPC;
    }
    pthread_mutex_unlock(&part->side_mu);

    if (rc != 0 && part->start_marker >= 0) {
        sti_log_name(old, part->start_marker, SEGLOG_START_SUFFIX);
        rc = renameat(dir_fd, old, dir_fd, name) == 0 ? 0 : ENOSPC;
    }
    return rc;
}

/* Store the log start offset in the name of a file. That needs no free block, so a trim can free
 * space even if the reserve is gone.
 * @return 0 or an errno */
static int start_mark(struct sti_storage_partition *part, int64_t start)
{
    char name[SEGLOG_NAME_LEN];

    sti_log_name(name, start, SEGLOG_START_SUFFIX);
    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        return errno;
    }

    int fd = openat(dir_fd, name, O_WRONLY | O_CREAT | O_CLOEXEC, 0640);
    int rc = fd < 0 ? errno : 0;
    seglog_fd_close(fd);
    if (errno_lacks_space(rc) && start_mark_by_rename(part, dir_fd, start, name) == 0) {
        rc = 0;
    }

    if (rc == 0 && fsync(dir_fd) != 0) {
        rc = errno;
    }
    if (rc == 0) {
        start_unmark(part, dir_fd);
        part->start_marker = start;
    }

    (void)close(dir_fd);
    return rc;
}

/* Set and store the log start offset. After an error the old one is restored. */
static int move_start(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    int64_t old_start = part->log_start;
    part->log_start = new_start;
    pthread_mutex_unlock(&part->mu);

    int rc = STI_FAULT("trim.before_start");
    if (rc == 0) {
        rc = seglog_start_write(part, new_start);
    }
    if (rc != 0 && sti_errno_status(rc) == STI_E_DISK_FULL) {
        rc = start_mark(part, new_start);
    }

    STI_CRASH_POINT("trim.after_start");
    if (rc != 0) { /* the next open would report deleted segments as missing */
        pthread_mutex_lock(&part->mu);
        part->log_start = old_start;
        pthread_mutex_unlock(&part->mu);
        (void)seglog_start_write(part, old_start); /* one file may have the new offset */
        int status = sti_errno_status(rc) == STI_E_DISK_FULL ? STI_E_DISK_FULL : STI_E_IO;
        return sti_err_set(err, status, "%s: trim: %s", part->name, strerror(rc));
    }

    return STI_OK;
}

/* Another program may take what the reserve releases. So a trim that frees less than this, as in
 * each of many small partitions, leaves the share of replays and deletions. */
enum { WORTH_BYTES = 1 << 20 };

/* @locks part->write_mu held */
static struct disk_reserve_use reserve_for_trim(const struct sti_storage_partition *part,
                                                int64_t start)
{
    uint64_t freed = 0;

    for (uint32_t i = 0; i < part->seg_count && seglog_segment_end(part, i) <= start; i++) {
        freed += part->segs[i]->size;
    }

    bool is_worth = freed >= WORTH_BYTES || drops_oldest(part, start);
    return seglog_reserve_use(part->store, is_worth ? SEGLOG_TO_FREE : SEGLOG_TO_CONTINUE);
}

/* Close the active segment, all of whose records are trimmed. After a failure it stays. */
static void close_trimmed(struct sti_storage_partition *part)
{
    enum seglog_need need =
        seglog_segment_active(part)->size >= WORTH_BYTES ? SEGLOG_TO_FREE : SEGLOG_TO_CONTINUE;
    struct disk_reserve_use use = seglog_reserve_use(part->store, need);
    int rc;

    do {
        rc = seglog_roll(part, part->written_end, NULL);
    } while (seglog_reserve_retry(part->store, &use, rc));

    /* A replay may restore a part of the old segment. Only the new name then marks the end. */
    if (rc == STI_OK && part->member.has_entries) {
        (void)seglog_part_dir_sync(part);
    }
}

static int trim_locked(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    if (new_start > part->written_end) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%s: trim to %" PRId64 ": the log ends at %" PRId64, part->name,
                           new_start, part->written_end);
    }

    /* Continue even if the start does not move: a crash may have left segments below it. */
    if (new_start > part->log_start) {
        int rc = move_start(part, new_start, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* The active segment is never deleted, so close it if all its records are trimmed. */
    bool trims_active = new_start == part->written_end && seglog_segment_active(part)->size > 0;
    if (trims_active && !part->poisoned && !part->corrupt) {
        close_trimmed(part);
    }

    /* Errors are ignored: the next open deletes what is left below the log start. */
    struct seglog_segment **gone;
    uint32_t count = detach_front(part, part->log_start, &gone);
    for (uint32_t i = 0; i < count; i++) {
        (void)seglog_segment_unlink(part, gone[i]->base_offset);
        STI_CRASH_POINT("trim.between_unlinks");
        seglog_segment_retire(part, gone[i]);
    }

    free(gone);
    if (part->start_marker >= 0) { /* the disk may have space now */
        (void)seglog_start_write(part, part->log_start);
    }
    return STI_OK;
}

int seglog_trim(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    int rc;

    pthread_mutex_lock(&part->write_mu);
    struct disk_reserve_use use = reserve_for_trim(part, new_start);
    do {
        rc = trim_locked(part, new_start, err);
    } while (seglog_reserve_retry(part->store, &use, rc));
    pthread_mutex_unlock(&part->write_mu);
    return rc;
}

int seglog_closed_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                          uint64_t *bytes, int64_t *max_timestamp)
{
    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, offset);
    if (i + 1 >= part->seg_count) {
        pthread_mutex_unlock(&part->mu);
        *end_offset = -1;
        *bytes = 0;
        *max_timestamp = -1;
        return STI_E_NOT_FOUND;
    }

    int64_t base_offset = part->segs[i]->base_offset;
    *end_offset = part->segs[i + 1]->base_offset;
    *bytes = part->segs[i]->size;
    *max_timestamp = part->segs[i]->max_timestamp;
    pthread_mutex_unlock(&part->mu);

    /* This may ask the file system, so it runs without the lock. */
    *max_timestamp = seglog_segment_newest(part, base_offset, *max_timestamp);
    return STI_OK;
}

/* ---- truncate ------------------------------------------------------------------------------- */

/* The position of a batch that ends below `offset`, from the index; 0 if that does not help. */
static uint32_t position_before(struct sti_storage_partition *part,
                                const struct seglog_segment *seg, struct seglog_file *file,
                                struct seglog_walk *walk, int64_t offset)
{
    if (offset <= seg->base_offset || seg->index_count == 0 ||
        seg->index_count == SEGLOG_INDEX_UNKNOWN) {
        return 0;
    }
    if (seglog_file_index(part, seg->base_offset, seg->serial, file) < 0) {
        return 0;
    }

    uint32_t key = (uint32_t)(offset - 1 - seg->base_offset);
    uint32_t rel;
    uint32_t pos;
    int rc = seglog_index_floor(file->index_fd, seg->index_count, key, SEGLOG_BY_OFFSET,
                                SEGLOG_MAY_WAIT, &rel, &pos);
    if (rc != STI_OK) {
        return 0;
    }

    /* The index is only a hint, and a wrong position would truncate the wrong records. */
    struct sti_batch_header header;
    if (seglog_walk_header(walk, pos, &header, NULL) != STI_OK) {
        return 0;
    }
    return sti_batch_last_offset(&header) == seg->base_offset + (int64_t)rel ? pos : 0;
}

/* Find the position of the batch that begins at `offset`, and the header `last` before it. */
static int cut_position(struct sti_storage_partition *part, const struct seglog_segment *seg,
                        struct seglog_file *file, int64_t offset, uint32_t *pos,
                        struct sti_batch_header *last, struct sti_err *err)
{
    struct seglog_walk walk;
    struct sti_batch_header header;

    last->total_len = 0;
    seglog_walk_init(&walk, file->log_fd, seg->size, SEGLOG_MAY_WAIT);
    *pos = position_before(part, seg, file, &walk, offset);

    /* The batch at `offset` is not read: it may be the corrupted one that is being removed. */
    for (int64_t next = seg->base_offset; next != offset; next = sti_batch_last_offset(last) + 1) {
        int rc = seglog_walk_header(&walk, *pos, &header, err);
        if (rc == STI_E_END || (rc == STI_OK && header.base_offset >= offset)) {
            break;
        }
        if (rc != STI_OK) {
            return sti_err_wrap(err, STI_E_IO, "%s: truncate to %" PRId64, part->name, offset);
        }

        if (sti_batch_last_offset(&header) >= offset) {
            /* Check the CRC, so that corruption is not reported as a wrong argument. */
            rc = sti_log_walk_prove(&walk.log, *pos, &header, err);
            if (rc != STI_OK) {
                return sti_err_wrap(err, STI_E_IO, "%s: truncate to %" PRId64, part->name, offset);
            }

            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s: truncate to %" PRId64 ": not the start of a batch", part->name,
                               offset);
        }

        *last = header;
        *pos += (uint32_t)header.total_len;
    }

    return STI_OK;
}

static int copy_bytes(int from, int to, uint64_t len)
{
    off_t in = 0;
    off_t out = 0;

    while ((uint64_t)in < len) {
        ssize_t n = copy_file_range(from, &in, to, &out, (size_t)(len - (uint64_t)in), 0);
        if (n > 0 || (n < 0 && errno == EINTR)) {
            continue;
        }
        if (n < 0 && (errno == ENOSPC || errno == EDQUOT || errno == EIO)) {
            return errno;
        }
        break;
    }

    /* Bytes are left if the file system does not support copy_file_range. */
    char buf[16384];
    while ((uint64_t)in < len) {
        size_t want = (size_t)MIN(len - (uint64_t)in, sizeof buf);
        size_t got;
        int rc = seglog_pread(from, buf, want, (uint64_t)in, SEGLOG_MAY_WAIT, &got);
        if (rc != 0 || got == 0) {
            return rc != 0 ? rc : EIO;
        }

        rc = seglog_pwrite(to, (const uint8_t *)buf, got, (uint64_t)out);
        if (rc != 0) {
            return rc;
        }
        in += (off_t)got;
        out += (off_t)got;
    }

    return 0;
}

/* @return 0 or an errno */
static int fill_swap(int log_fd, int swap_fd, uint32_t len)
{
    int rc = STI_FAULT("truncate.before_copy");
    if (rc != 0) {
        return rc;
    }

    rc = copy_bytes(log_fd, swap_fd, len);
    if (rc != 0) {
        return rc;
    }

    /* The copy replaces synced records, so it must be durable before the rename. */
    if (fdatasync(swap_fd) != 0) {
        return errno;
    }
    return STI_FAULT("truncate.after_copy");
}

/* Copy the first `len` bytes of a segment to its swap file, and sync that file.
 * @param fd  returned: the swap file, or -1
 * @return 0 or an errno */
static int make_swap(int dir_fd, int64_t base_offset, int log_fd, uint32_t len, int *fd)
{
    char name[SEGLOG_NAME_LEN];

    sti_log_name(name, base_offset, ".log.swap");
    *fd = openat(dir_fd, name, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0640);

    int rc = *fd < 0 ? errno : fill_swap(log_fd, *fd, len);

    if (rc != 0) {
        (void)unlinkat(dir_fd, name, 0);
    }
    return rc;
}

/* Truncate the log in memory at `offset`, which is position `pos` of segment `first`.
 * @param gone  filled with the later segments
 * @return their number
 * @locks part->mu held */
static uint32_t cut_list(struct sti_storage_partition *part, uint32_t first, int64_t offset,
                         uint32_t pos, const struct sti_batch_header *last,
                         struct seglog_segment **gone)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct seglog_segment *seg = part->segs[first];
    uint32_t count = part->seg_count - first - 1;

    memcpy(gone, part->segs + first + 1, count * sizeof(*gone));
    for (uint32_t i = 0; i < count; i++) {
        part->bytes -= gone[i]->size;
    }

    part->bytes -= seg->size - pos;
    part->seg_count = first + 1;

    seg->serial = ++part->serial_next; /* invalidates views of the old size */
    seg->size = seg->write_size = seg->reserved_end = pos;
    seg->synced_size = MIN(seg->synced_size, pos);
    seg->journaled_size = MIN(seg->journaled_size, pos);
    seg->last_crc = last->crc;
    seg->last_pos = pos - (uint32_t)last->total_len;

    seg->appended_until_us = 0;

    seg->cut = seg->exists ? seg->serial : 0;
    seg->unverified = false;
    seglog_tail_free(seg->file);
    seg->pinned = true; /* until finish_cut has changed the file */

    /* The tail from an earlier, unsynced truncation could also reappear. */
    part->cut_epoch = MAX(part->cut_epoch, part->last_epoch);

    part->written_end = offset;
    part->synced_end = MIN(part->synced_end, offset);
    part->sync_target = MIN(part->sync_target, offset);
    part->log_start = MIN(part->log_start, offset);
    seglog_member_truncated(part);

    if (last->total_len > 0) {
        part->last_epoch = last->leader_epoch;
    } else if (first > 0) {
        part->last_epoch = part->segs[first - 1]->last_epoch;
    } else {
        part->last_epoch = -1;
    }

    memset(part->cursors, 0, sizeof part->cursors);
    seglog_corruption_drop(part, offset, INT64_MAX);
    seglog_index_fini(&part->index);
    part->first_ms = pos > 0 ? -1 : 0;
    return count;
}

/* Truncate the log on disk. If `swapped`, the swap file replaces the log. @return 0 or an errno */
static int cut_files(struct sti_storage_partition *part, int dir_fd,
                     const struct seglog_segment *seg, const struct seglog_file *file, bool swapped,
                     struct seglog_segment **gone, uint32_t count)
{
    /* Delete from the end backwards, so that a crash leaves a prefix of the log. */
    int rc = STI_FAULT("truncate.before_unlink");
    for (uint32_t i = count; rc == 0 && i > 0; i--) {
        rc = seglog_segment_unlink(part, gone[i - 1]->base_offset);
        STI_CRASH_POINT("truncate.between_unlinks");
    }
    if (rc != 0) {
        return rc;
    }

    /* Sync the deletions first. Otherwise a power failure could bring the deleted segments back
     * after the shortened one, and leave a gap in the offsets. */
    if (count > 0 && fsync(dir_fd) != 0) {
        return errno;
    }
    if (file == NULL) {
        return 0;
    }

    rc = STI_FAULT("truncate.before_cut");
    if (rc != 0) {
        return rc;
    }

    if (swapped) {
        /* Readers still use the old file, so it must keep its size. */
        char swap[SEGLOG_NAME_LEN];
        char name[SEGLOG_NAME_LEN];
        sti_log_name(swap, seg->base_offset, ".log.swap");
        sti_log_name(name, seg->base_offset, ".log");
        rc = renameat(dir_fd, swap, dir_fd, name) == 0 ? 0 : errno;
    } else {
        rc = disk_reserve_truncate(part->store->dir_fd, file->log_fd, seg->size);
    }
    if (rc != 0) {
        return rc;
    }

    return STI_FAULT("truncate.after_cut");
}

/* Apply the result of cut_list to the files, rebuild the indexes, and free the removed segments.
 * @param swap_fd  the file that replaces `file`; -1 to truncate `file` in place */
static int finish_cut(struct sti_storage_partition *part, int dir_fd, struct seglog_segment *seg,
                      struct seglog_file *file, int swap_fd, struct seglog_segment **gone,
                      uint32_t count)
{
    struct seglog_file *old = NULL;
    int rc = cut_files(part, dir_fd, seg, file, swap_fd >= 0, gone, count);

    pthread_mutex_lock(&part->mu);
    if (swap_fd >= 0) { /* the next user opens the new file */
        old = seglog_file_detach(seg);
        seg->serial = ++part->serial_next; /* invalidates opens of the old file */
        part->dir_dirty = true;
    }

    seg->pinned = false;
    pthread_mutex_unlock(&part->mu);

    seglog_file_release(old);
    if (rc == 0 && file != NULL) {
        (void)seglog_index_restart(part, seg->base_offset, NULL); /* lookups detect stale entries */
        seglog_index_fill(part, &part->index, seg->base_offset,
                          swap_fd >= 0 ? swap_fd : file->log_fd, seg->size);
    }

    for (uint32_t i = 0; i < count; i++) {
        seglog_segment_retire(part, gone[i]);
    }
    return rc;
}

/* Truncate segment `first` at `pos`, and delete the later segments.
 * @param file  the segment's file; NULL if it has none */
static int cut(struct sti_storage_partition *part, uint32_t first, int64_t offset, uint32_t pos,
               const struct sti_batch_header *last, struct seglog_file *file, struct sti_err *err)
{
    struct seglog_segment *seg = part->segs[first];
    struct seglog_segment **gone = xcalloc(part->seg_count, sizeof(*gone));
    int swap_fd = -1;
    int dir_fd = seglog_part_dir(part);
    int rc = dir_fd < 0 ? errno : 0;
    uint32_t count = 0;

    /* Check and truncate under one lock, so that no reader gets the old size in between. */
    pthread_mutex_lock(&part->mu);
    bool was_corrupt = part->corrupt;
    bool alone = file == NULL || seglog_file_is_unshared(seg, file);
    if (rc == 0 && alone) {
        count = cut_list(part, first, offset, pos, last, gone);
    }
    pthread_mutex_unlock(&part->mu);

    /* A truncation in place would change the slices of readers, or cause SIGBUS in their maps. */
    if (rc == 0 && !alone) {
        rc = make_swap(dir_fd, seg->base_offset, file->log_fd, pos, &swap_fd);
        if (rc == 0) {
            pthread_mutex_lock(&part->mu);
            count = cut_list(part, first, offset, pos, last, gone);
            pthread_mutex_unlock(&part->mu);
        }
    }

    if (rc != 0) { /* nothing has changed */
        rc = sti_err_set(err, sti_errno_status(rc), "%s: truncate: %s", part->name, strerror(rc));
        goto done;
    }

    rc = finish_cut(part, dir_fd, seg, file, swap_fd, gone, count);
    if (rc != 0) {
        /* The files no longer match the state in memory. */
        rc = sti_err_set(err, STI_E_IO, "%s: truncate: %s", part->name, strerror(rc));
        seglog_poison(part, err);
    } else if (was_corrupt) {
        seglog_corruption_save(part);
    }

done:
    seglog_fd_close(swap_fd);
    seglog_fd_close(dir_fd);
    free(gone);
    return rc;
}

static int truncate_locked(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct seglog_file *file = NULL;
    struct sti_batch_header last = {0};
    uint32_t pos = 0;

    if (part->poisoned) {
        return sti_err_set(err, STI_E_IO, "%s: poisoned", part->name);
    }
    if (offset >= part->written_end && !part->corrupt) {
        return STI_OK;
    }

    uint32_t first = seglog_segment_find(part, offset);
    struct seglog_segment *seg = part->segs[first];
    if (offset < seg->base_offset) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%s: truncate to %" PRId64 ": the log starts at %" PRId64, part->name,
                           offset, seg->base_offset);
    }

    /* A replay would create the deleted segments again, behind a gap. */
    seglog_journal_cancel(part);
    int rc = first + 1 < part->seg_count ? seglog_journal_leave(part, err) : STI_OK;
    if (rc != STI_OK) {
        return rc;
    }

    if (seg->exists) {
        rc = seglog_file_acquire(part, seg->base_offset, seg->serial, &file, err);
        if (rc != STI_OK) {
            goto done;
        }

        /* The truncation replaces the last CRC, after which a foreign file would pass as ours. */
        if (seg->unverified && offset > seg->base_offset) {
            rc = seglog_segment_verify(part, seg->base_offset, seg->serial, file->log_fd, err);
            if (rc != STI_OK) {
                rc = sti_err_wrap(err, STI_E_IO, "truncate");
                goto done;
            }
        }

        rc = cut_position(part, seg, file, offset, &pos, &last, err);
        if (rc != STI_OK) {
            goto done;
        }
    }

    /* Update the checkpoint first: recovery reports listed data that is missing as corrupted. */
    if (part->recovery_point > offset) {
        int64_t was = part->recovery_point;
        pthread_mutex_lock(&part->side_mu);
        int saved =
            seglog_checkpoint_write(part, MIN(was, seg->base_offset), SEGLOG_CHECKPOINT_DURABLE);
        pthread_mutex_unlock(&part->side_mu);

        if (saved != 0) {
            rc = sti_err_set(err, sti_errno_status(saved), "%s: truncate: %s", part->name,
                             strerror(saved));
            goto done;
        }
    }

    rc = cut(part, first, offset, pos, &last, file, err);

done:
    seglog_file_unref(file);
    return rc;
}

/* Run a truncation or a reset with write_mu held and syncs paused. */
static int run_locked(int (*fn)(struct sti_storage_partition *, int64_t, struct sti_err *),
                      struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    struct sti_err failure = {0}; /* seglog_poison needs the message even if `err` is NULL */

    pthread_mutex_lock(&part->write_mu);
    seglog_flush_pause(part);
    struct disk_reserve_use use = seglog_reserve_use(part->store, SEGLOG_TO_FREE);
    int rc;
    do {
        rc = fn(part, offset, &failure);
    } while (seglog_reserve_retry(part->store, &use, part->poisoned ? STI_E_IO : rc));
    seglog_flush_resume(part);
    pthread_mutex_unlock(&part->write_mu);

    if (rc != STI_OK && err != NULL) {
        *err = failure;
    }
    return rc;
}

int seglog_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    return run_locked(truncate_locked, part, offset, err);
}

/* ---- reset ---------------------------------------------------------------------------------- */

/* Make the empty segment `seg` the whole log.
 * @param gone  filled with the old segments
 * @return their number
 * @locks part->mu held */
static uint32_t restart_log(struct sti_storage_partition *part, struct seglog_segment *seg,
                            struct seglog_segment **gone)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t count = part->seg_count;

    memcpy(gone, part->segs, count * sizeof(*gone));
    part->segs[0] = seg;
    part->seg_count = 1;
    part->bytes = 0;
    part->log_start = part->written_end = part->synced_end = part->sync_target = seg->base_offset;
    part->durable_end = part->direct_end = part->notified_end = seg->base_offset;
    seglog_member_truncated(part);
    part->last_epoch = -1;
    part->first_ms = 0;
    memset(part->cursors, 0, sizeof part->cursors);
    seglog_corruption_drop(part, 0, INT64_MAX);
    seglog_index_fini(&part->index);
    return count;
}

/* Store the start of a log whose segments have all been deleted. @return 0 or an errno */
static int store_reset(struct sti_storage_partition *part, int64_t offset)
{
    int rc = STI_FAULT("reset.before_start");
    if (rc != 0) {
        return rc;
    }

    /* Sync the deletions first, so that no old segment returns next to the new checkpoint. */
    rc = seglog_part_dir_sync(part);
    if (rc != 0) {
        return rc;
    }

    part->recovery_point = offset;
    return seglog_start_write_urgently(part, offset);
}

/* Empty the checkpoint, delete the segments, and then store the new log start offset. A crash in
 * between leaves a prefix of the old log. */
static int reset_locked(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    int64_t oldest = part->segs[0]->base_offset;

    if (offset < 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: a log cannot start below 0",
                           part->name);
    }
    if (part->poisoned) {
        return sti_err_set(err, STI_E_IO, "%s: poisoned", part->name);
    }

    /* A replay would bring the removed records back. */
    int status = seglog_journal_leave(part, err);
    if (status != STI_OK) {
        return status;
    }

    struct seglog_segment *seg = seglog_segment_new(part, offset);
    struct seglog_segment **gone = xcalloc(part->seg_count, sizeof(*gone));

    /* Recovery would report the listed segments as missing. */
    int rc = 0;
    if (part->recovery_point > oldest) {
        pthread_mutex_lock(&part->side_mu);
        rc = seglog_checkpoint_write(part, oldest, SEGLOG_CHECKPOINT_DURABLE);
        pthread_mutex_unlock(&part->side_mu);
    }

    if (rc != 0) {
        free(seg);
        free(gone);
        return sti_err_set(err, sti_errno_status(rc), "%s: reset: %s", part->name, strerror(rc));
    }

    pthread_mutex_lock(&part->mu);
    bool was_corrupt = part->corrupt;
    uint32_t count = restart_log(part, seg, gone);
    pthread_mutex_unlock(&part->mu);

    /* After an error, the earlier files stay too, so that the log has no gap. */
    for (uint32_t i = count; i > 0; i--) {
        if (rc == 0) {
            rc = seglog_segment_unlink(part, gone[i - 1]->base_offset);
        }
        STI_CRASH_POINT("reset.between_unlinks");
        seglog_segment_retire(part, gone[i - 1]);
    }

    free(gone);
    if (rc == 0) {
        rc = store_reset(part, offset);
    }

    if (rc != 0) {
        sti_err_set(err, sti_errno_status(rc) == STI_E_DISK_FULL ? STI_E_DISK_FULL : STI_E_IO,
                    "%s: reset: %s", part->name, strerror(rc));
        seglog_poison(part, err);
        return err->code;
    }

    if (was_corrupt) {
        seglog_corruption_save(part);
    }
    return STI_OK;
}

int seglog_reset(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    return run_locked(reset_locked, part, offset, err);
}
