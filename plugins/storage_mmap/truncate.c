/* truncate.c -- removes records: retention at the start of the log, truncation at its end.
 *
 * trim   the new start is written to the list of segments and to `log-start-offset`, then whole
 * segments below it are unlinked. A full disk, where nothing can be written, gets an empty file
 * whose name tells the start.
 * truncate   the list of segments first stops to name what goes, synced, if it does. Then the
 * segments behind the cut are unlinked from the end backwards, and the one that is cut becomes
 * shorter: in place when nobody reads it; else the part that stays is copied into
 * `<base>.log.swap` and renamed over it, and readers keep the old file until they are done. At each
 * step the folder holds the old log up to some batch, never less than what stays. Nobody waits for
 * the disk unless a closed segment goes: see `cut` in struct smm_segment for what that asks of the
 * next append.
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "storage_mmap.h"

/* ---- front --------------------------------------------------------------------------------- */

/* Take the segments that end at or below `new_start` off the list, never the active one.
 * @param gone  returned: an array of the segments, or NULL when there are none or no memory */
static uint32_t detach_front(struct sti_storage_partition *part, int64_t new_start,
                             struct smm_segment ***gone)
{
    uint32_t count = 0;
    pthread_mutex_lock(&part->mu);
    while (count + 1 < part->seg_count && part->segs[count + 1]->base_offset <= new_start) {
        count++;
    }
    *gone = count == 0 ? NULL : malloc(count * sizeof(**gone));
    if (*gone == NULL) {
        count = 0;
    } else {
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

/* The start stands in files now: the marker goes. */
static void start_unmark(struct sti_storage_partition *part, int dir_fd)
{
    char name[SMM_NAME_LEN];
    if (part->start_marker >= 0) {
        sti_log_name(name, part->start_marker, SMM_START_SUFFIX);
        (void)unlinkat(dir_fd, name, 0);
        part->start_marker = -1;
    }
}

/* Have the start on disk: under the checksum of the recovery point, which recovery goes by, and in
 * a file of its own for whoever looks. @return 0 or an errno */
int smm_start_write(struct sti_storage_partition *part, int64_t start)
{
    int dir_fd = smm_part_dir(part);
    if (dir_fd < 0) {
        return errno;
    }
    pthread_mutex_lock(&part->side_mu);
    int rc = smm_checkpoint_write(part, part->recovery_point, false, true);
    pthread_mutex_unlock(&part->side_mu);
    if (rc == 0) {
        rc = smm_offset_write(dir_fd, STI_FILE_LOG_START, start);
    }
    if (rc == 0) {
        start_unmark(part, dir_fd);
    }
    (void)close(dir_fd);
    return rc;
}

/* Note the start in the name of an empty file, which needs no free block: a trim on a full disk is
 * to make room, and can write nothing before it has. @return 0 or an errno */
static int start_mark(struct sti_storage_partition *part, int64_t start)
{
    char name[SMM_NAME_LEN];
    sti_log_name(name, start, SMM_START_SUFFIX);
    int dir_fd = smm_part_dir(part);
    int fd = dir_fd < 0 ? -1 : openat(dir_fd, name, O_WRONLY | O_CREAT | O_CLOEXEC, 0640);
    int rc = fd < 0 || fsync(dir_fd) != 0 ? errno : 0;
    smm_fd_close(fd);
    if (rc == 0) {
        start_unmark(part, dir_fd);
        part->start_marker = start;
    }
    smm_fd_close(dir_fd);
    return rc;
}

/* The log begins at `new_start` from now on. */
static int move_start(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    int64_t old_start = part->log_start;
    part->log_start = new_start;
    pthread_mutex_unlock(&part->mu);
    int rc = STI_FAULT("trim.before_start");
    if (rc == 0) {
        rc = smm_start_write(part, new_start);
    }
    if (rc != 0 && sti_errno_status(rc) == STI_E_DISK_FULL) {
        rc = start_mark(part, new_start);
    }
    STI_CRASH_POINT("trim.after_start");
    if (rc != 0) { /* segments that went without it would be missed at the next open */
        pthread_mutex_lock(&part->mu);
        part->log_start = old_start;
        pthread_mutex_unlock(&part->mu);
        (void)smm_start_write(part, old_start); /* one of the two files may have the new one */
        int status = sti_errno_status(rc) == STI_E_DISK_FULL ? STI_E_DISK_FULL : STI_E_IO;
        return sti_err_set(err, status, "%s: trim: %s", part->name, strerror(rc));
    }
    return STI_OK;
}

static int trim_locked(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    if (new_start > part->written_end) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%s: trim to %" PRId64 ": the log ends at %" PRId64, part->name,
                           new_start, part->written_end);
    }
    /* Segments below a start that was written earlier go too: a crash may have left them, or have
     * brought them back. */
    if (new_start > part->log_start) {
        int rc = move_start(part, new_start, err);
        if (rc != STI_OK) {
            return rc;
        }
    }
    if (new_start == part->written_end && smm_segment_active(part)->size > 0 && !part->poisoned &&
        !part->damaged) {
        (void)smm_roll(part, part->written_end, NULL);
    }
    struct smm_segment **gone;
    uint32_t count = detach_front(part, part->log_start, &gone);
    for (uint32_t i = 0; i < count; i++) {
        (void)smm_segment_unlink(part, gone[i]->base_offset);
        STI_CRASH_POINT("trim.between_unlinks");
        smm_segment_retire(part, gone[i]);
    }
    free(gone);
    if (part->start_marker >= 0) { /* there may be room now */
        (void)smm_start_write(part, part->log_start);
    }
    return STI_OK;
}

int smm_trim(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    pthread_mutex_lock(&part->write_mu);
    int rc = trim_locked(part, new_start, err);
    pthread_mutex_unlock(&part->write_mu);
    return rc;
}

int smm_closed_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                       uint64_t *bytes, int64_t *max_timestamp)
{
    pthread_mutex_lock(&part->mu);
    uint32_t i = smm_segment_find(part, offset);
    bool closed = i + 1 < part->seg_count;
    int64_t base_offset = part->segs[i]->base_offset;
    *end_offset = closed ? part->segs[i + 1]->base_offset : -1;
    *bytes = closed ? part->segs[i]->size : 0;
    *max_timestamp = closed ? part->segs[i]->max_timestamp : -1;
    pthread_mutex_unlock(&part->mu);
    if (closed) {
        *max_timestamp = smm_segment_newest(part, base_offset, *max_timestamp);
    }
    return closed ? STI_OK : STI_E_NOT_FOUND;
}

/* ---- end ----------------------------------------------------------------------------------- */

/* Where in its segment does the batch that begins at `offset` lie? */
static int cut_position(struct sti_storage_partition *part, const struct smm_segment *seg,
                        struct smm_file *file, int64_t offset, uint32_t *pos,
                        struct sti_batch_header *last, struct sti_err *err)
{
    struct smm_walk walk;
    struct sti_batch_header header;
    uint32_t rel;
    *pos = 0;
    last->total_len = 0;
    smm_walk_init(&walk, file->log_fd, seg->size, false);
    if (offset > seg->base_offset && file->index_fd >= 0 && seg->index_count > 0 &&
        seg->index_count != SMM_INDEX_UNKNOWN &&
        smm_index_floor(file->index_fd, seg->index_count, (uint32_t)(offset - 1 - seg->base_offset),
                        false, false, &rel, pos) == STI_OK &&
        (smm_walk_header(&walk, *pos, &header, NULL) != STI_OK ||
         sti_batch_last_offset(&header) != seg->base_offset + (int64_t)rel)) {
        *pos = 0;
    }
    /* What stands at the cut itself is not looked at: it may be the damage that goes. */
    for (int64_t next = seg->base_offset; next != offset; next = sti_batch_last_offset(last) + 1) {
        int rc = smm_walk_header(&walk, *pos, &header, err);
        if (rc == STI_E_END || (rc == STI_OK && header.base_offset >= offset)) {
            break;
        }
        if (rc != STI_OK) {
            return sti_err_wrap(err, STI_E_IO, "%s: truncate to %" PRId64, part->name, offset);
        }
        if (sti_batch_last_offset(&header) >= offset) {
            /* Or it lies: the caller is not told of a mistake that the disk has made. */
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
    off_t in = 0, out = 0;
    char buf[16384];
    bool plain = false;
    while ((uint64_t)in < len) {
        ssize_t n =
            plain ? -1 : copy_file_range(from, &in, to, &out, (size_t)(len - (uint64_t)in), 0);
        if (n > 0 || (n < 0 && errno == EINTR)) {
            continue;
        }
        if (!plain && n < 0 && (errno == ENOSPC || errno == EDQUOT || errno == EIO)) {
            return errno;
        }
        plain = true; /* the file system cannot copy by itself */
        size_t want = (size_t)MIN(len - (uint64_t)in, sizeof buf);
        size_t got;
        int rc = smm_pread(from, buf, want, (uint64_t)in, false, &got);
        if (rc != 0 || got == 0) {
            return rc != 0 ? rc : EIO;
        }
        for (size_t done = 0; done < got; done += (size_t)n) {
            n = pwrite(to, buf + done, got - done, out + (off_t)done);
            if (n <= 0) {
                return n == 0 ? EIO : errno;
            }
        }
        in += (off_t)got;
        out += (off_t)got;
    }
    return 0;
}

/* Copy the first `len` bytes of a segment into its swap file, synced.
 * @param fd  returned: the swap file's. @return 0 or an errno */
static int make_swap(int dir_fd, int64_t base_offset, int log_fd, uint32_t len, int *fd)
{
    char name[SMM_NAME_LEN];
    sti_log_name(name, base_offset, ".log.swap");
    *fd = openat(dir_fd, name, O_RDWR | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0640);
    int rc = *fd < 0 ? errno : STI_FAULT("truncate.before_copy");
    if (rc == 0) {
        rc = copy_bytes(log_fd, *fd, len);
    }
    if (rc == 0 && fdatasync(*fd) != 0) {
        rc = errno;
    }
    if (rc == 0) {
        rc = STI_FAULT("truncate.after_copy");
    }
    if (rc != 0) {
        (void)unlinkat(dir_fd, name, 0);
    }
    return rc;
}

/* Let the log end at `offset`, at position `pos` of segment `first`, for everybody who comes.
 * @param gone  returned: the segments behind it. @return how many. @locks part->mu held */
static uint32_t cut_list(struct sti_storage_partition *part, uint32_t first, int64_t offset,
                         uint32_t pos, const struct sti_batch_header *last,
                         struct smm_segment **gone)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct smm_segment *seg = part->segs[first];
    uint32_t count = part->seg_count - first - 1;
    memcpy(gone, part->segs + first + 1, count * sizeof(*gone));
    for (uint32_t i = 0; i < count; i++) {
        part->bytes -= gone[i]->size;
    }
    part->bytes -= seg->size - pos;
    part->seg_count = first + 1;
    seg->serial = ++part->serial_next; /* who knows the old size looks again */
    seg->size = seg->write_size = seg->reserved_end = pos;
    seg->synced_size = MIN(seg->synced_size, pos);
    seg->last_crc = last->crc;
    seg->last_pos = pos - (uint32_t)last->total_len;
    if (seg->checked_to != UINT32_MAX) {
        seg->checked_to = MIN(seg->checked_to, pos);
    }
    seg->cut = seg->exists ? seg->serial : 0;
    seg->unverified = false;
    seg->pinned = true;
    /* A longer end that was cut off before, and not synced since, may still come back. */
    part->cut_epoch = MAX(part->cut_epoch, part->last_epoch);
    part->written_end = offset;
    part->synced_end = MIN(part->synced_end, offset);
    part->sync_target = MIN(part->sync_target, offset);
    part->log_start = MIN(part->log_start, offset);
    part->last_epoch = last->total_len > 0 ? last->leader_epoch
                       : first > 0         ? part->segs[first - 1]->last_epoch
                                           : -1;
    memset(part->cursors, 0, sizeof part->cursors);
    smm_damage_drop(part, offset, INT64_MAX);
    smm_index_fini(&part->index);
    part->first_ms = pos > 0 ? -1 : 0;
    return count;
}

/* The same on disk. @param swapped  what stays stands in the swap file. @return 0 or an errno */
static int cut_files(struct sti_storage_partition *part, int dir_fd, const struct smm_segment *seg,
                     const struct smm_file *file, bool swapped, struct smm_segment **gone,
                     uint32_t count)
{
    char swap[SMM_NAME_LEN], name[SMM_NAME_LEN];
    int rc = STI_FAULT("truncate.before_unlink");
    for (uint32_t i = count; rc == 0 && i > 0; i--) {
        rc = smm_segment_unlink(part, gone[i - 1]->base_offset); /* or it would be back one day */
        STI_CRASH_POINT("truncate.between_unlinks");
    }
    if (rc == 0 && count > 0 && fsync(dir_fd) != 0) { /* else they could be back behind a hole */
        rc = errno;
    }
    if (rc == 0 && file != NULL && (rc = STI_FAULT("truncate.before_cut")) == 0) {
        sti_log_name(swap, seg->base_offset, ".log.swap");
        sti_log_name(name, seg->base_offset, ".log");
        rc = (swapped ? renameat(dir_fd, swap, dir_fd, name) : ftruncate(file->log_fd, seg->size))
                 ? errno
                 : STI_FAULT("truncate.after_cut");
    }
    return rc;
}

/* Do in the folder what cut_list has done, and let go of what is gone.
 * @param swap_fd  of the file that takes the place of `file`; -1: that is cut in place */
static int finish_cut(struct sti_storage_partition *part, int dir_fd, struct smm_segment *seg,
                      struct smm_file *file, int swap_fd, struct smm_segment **gone, uint32_t count)
{
    struct smm_file *old = NULL;
    int rc = cut_files(part, dir_fd, seg, file, swap_fd >= 0, gone, count);
    pthread_mutex_lock(&part->mu);
    if (swap_fd >= 0) { /* who comes next opens what has the name now */
        old = smm_file_detach(seg);
        seg->serial = ++part->serial_next; /* also who has opened the old one by now */
        part->dir_dirty = true;
    }
    seg->pinned = false;
    pthread_mutex_unlock(&part->mu);
    smm_file_release(old);
    if (rc == 0 && file != NULL) {
        (void)smm_index_restart(part, seg->base_offset, NULL); /* else entries are found wrong */
        smm_index_fill(part, &part->index, seg->base_offset, swap_fd >= 0 ? swap_fd : file->log_fd,
                       file->index_fd, seg->size);
    }
    for (uint32_t i = 0; i < count; i++) {
        smm_segment_retire(part, gone[i]);
    }
    return rc;
}

/* Cut segment `first` at `pos` and drop those behind it.
 * @param file  of the segment, NULL when it has none */
static int cut(struct sti_storage_partition *part, uint32_t first, int64_t offset, uint32_t pos,
               const struct sti_batch_header *last, struct smm_file *file, struct sti_err *err)
{
    struct smm_segment *seg = part->segs[first];
    struct smm_segment **gone = calloc(part->seg_count, sizeof(*gone));
    int swap_fd = -1, dir_fd = gone == NULL ? -1 : smm_part_dir(part);
    int rc = gone == NULL ? ENOMEM : dir_fd < 0 ? errno : 0;
    uint32_t count = 0;
    pthread_mutex_lock(&part->mu);
    bool damaged = part->damaged, alone = file == NULL || smm_file_is_unshared(seg, file);
    if (rc == 0 && alone) {
        count = cut_list(part, first, offset, pos, last, gone);
    }
    pthread_mutex_unlock(&part->mu);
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
    } else if ((rc = finish_cut(part, dir_fd, seg, file, swap_fd, gone, count)) != 0) {
        rc = sti_err_set(err, STI_E_IO, "%s: truncate: %s", part->name, strerror(rc));
        smm_poison(part, err);
    } else if (damaged) {
        smm_damage_save(part);
    }
    smm_fd_close(swap_fd);
    smm_fd_close(dir_fd);
    free(gone);
    return rc;
}

static int truncate_locked(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct smm_file *file = NULL;
    struct sti_batch_header last = {0};
    uint32_t pos = 0;
    if (part->poisoned) {
        return sti_err_set(err, STI_E_IO, "%s: poisoned", part->name);
    }
    if (offset >= part->written_end && !part->damaged) {
        return STI_OK;
    }
    uint32_t first = smm_segment_find(part, offset);
    struct smm_segment *seg = part->segs[first];
    if (offset < seg->base_offset) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%s: truncate to %" PRId64 ": the log starts at %" PRId64, part->name,
                           offset, seg->base_offset);
    }
    int rc = STI_OK;
    if (seg->exists) {
        rc = smm_file_acquire(part, seg->base_offset, seg->serial, &file, err);
        if (rc == STI_OK && seg->unverified && offset > seg->base_offset) {
            rc = smm_segment_verify(part, seg->base_offset, seg->serial, file->log_fd, err);
            if (rc != STI_OK) {
                rc = sti_err_wrap(err, STI_E_IO, "truncate");
            }
        }
        if (rc == STI_OK) {
            rc = cut_position(part, seg, file, offset, &pos, &last, err);
        }
    }
    /* The list of segments may tell of nothing that goes: what it names and is missing is damage.
     */
    if (rc == STI_OK && part->recovery_point > offset) {
        int64_t was = part->recovery_point;
        pthread_mutex_lock(&part->side_mu);
        int saved = smm_checkpoint_write(part, MIN(was, seg->base_offset), false, true);
        pthread_mutex_unlock(&part->side_mu);
        if (saved != 0) {
            rc = sti_err_set(err, sti_errno_status(saved), "%s: truncate: %s", part->name,
                             strerror(saved));
        }
    }
    if (rc == STI_OK) {
        rc = cut(part, first, offset, pos, &last, file, err);
    }
    smm_file_unref(file);
    return rc;
}

/* Run a truncation or a reset with write_mu held and syncs paused. */
static int run_locked(int (*fn)(struct sti_storage_partition *, int64_t, struct sti_err *),
                      struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    struct sti_err failure = {0}; /* a poisoning wants the sentence even if the caller does not */
    pthread_mutex_lock(&part->write_mu);
    smm_flush_pause(part);
    int rc = fn(part, offset, &failure);
    smm_flush_resume(part);
    pthread_mutex_unlock(&part->write_mu);
    if (rc != STI_OK && err != NULL) {
        *err = failure;
    }
    return rc;
}

int smm_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    return run_locked(truncate_locked, part, offset, err);
}

/* ---- all ----------------------------------------------------------------------------------- */

/* Let `seg` be the whole log, empty. @param gone  returned: the segments before it.
 * @return how many. @locks part->mu held */
static uint32_t restart_log(struct sti_storage_partition *part, struct smm_segment *seg,
                            struct smm_segment **gone)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint32_t count = part->seg_count;
    memcpy(gone, part->segs, count * sizeof(*gone));
    part->segs[0] = seg;
    part->seg_count = 1;
    part->bytes = 0;
    part->log_start = part->written_end = part->synced_end = part->sync_target = seg->base_offset;
    part->last_epoch = -1;
    part->first_ms = 0;
    memset(part->cursors, 0, sizeof part->cursors);
    smm_damage_drop(part, 0, INT64_MAX);
    smm_index_fini(&part->index);
    return count;
}

/* The list of segments first stops to name what goes; when the files are gone, the list says where
 * the log begins. A death in between leaves an empty log that begins where the old one did. */
static int reset_locked(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    int64_t oldest = part->segs[0]->base_offset;
    if (part->poisoned || offset < 0) {
        return sti_err_set(err, offset < 0 ? STI_E_INVALID_ARGUMENT : STI_E_IO, "%s: %s",
                           part->name, offset < 0 ? "a log cannot start below 0" : "poisoned");
    }
    struct smm_segment *seg = smm_segment_new(part, offset);
    struct smm_segment **gone = calloc(part->seg_count, sizeof(*gone));
    int rc = seg == NULL || gone == NULL ? ENOMEM : 0;
    if (rc == 0 && part->recovery_point > oldest) {
        pthread_mutex_lock(&part->side_mu);
        rc = smm_checkpoint_write(part, oldest, false, true);
        pthread_mutex_unlock(&part->side_mu);
    }
    if (rc != 0) {
        free(seg);
        free(gone);
        return sti_err_set(err, sti_errno_status(rc), "%s: reset: %s", part->name, strerror(rc));
    }
    pthread_mutex_lock(&part->mu);
    bool damaged = part->damaged;
    uint32_t count = restart_log(part, seg, gone);
    pthread_mutex_unlock(&part->mu);
    for (uint32_t i = count; i > 0; i--) {
        if (rc == 0) {
            rc = smm_segment_unlink(part, gone[i - 1]->base_offset);
        }
        STI_CRASH_POINT("reset.between_unlinks");
        smm_segment_retire(part, gone[i - 1]);
    }
    free(gone);
    if (rc == 0 && (rc = STI_FAULT("reset.before_start")) == 0 &&
        (rc = smm_part_dir_sync(part)) == 0) {
        part->recovery_point = offset;
        rc = smm_start_write(part, offset);
    }
    if (rc != 0) {
        sti_err_set(err, sti_errno_status(rc) == STI_E_DISK_FULL ? STI_E_DISK_FULL : STI_E_IO,
                    "%s: reset: %s", part->name, strerror(rc));
        smm_poison(part, err);
        return err->code;
    }
    if (damaged) {
        smm_damage_save(part);
    }
    return STI_OK;
}

int smm_reset(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    return run_locked(reset_locked, part, offset, err);
}
