/* segment.c -- creates, finds, verifies and deletes segments, and reserves disk space for them. */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "storage_mmap.h"

enum { RESERVE_MIN = 64 * 1024 };

struct seglog_segment *seglog_segment_new(struct sti_storage_partition *part, int64_t base_offset)
{
    struct seglog_segment *seg = xcalloc(1, sizeof *seg);

    seg->base_offset = base_offset;
    seg->serial = ++part->serial_next;
    seg->max_timestamp = -1;
    seg->last_epoch = -1;
    seg->size_max = (uint32_t)MIN(part->settings.segment_bytes, (int64_t)SEGLOG_POS_MAX);
    seg->index_count = SEGLOG_INDEX_UNKNOWN;

    return seg;
}

void seglog_segments_grow(struct sti_storage_partition *part, uint32_t more)
{
    STI_DEBUG_ASSERT(!mutex_is_held(&part->mu));

    pthread_mutex_lock(&part->mu);
    if (part->seg_count + more > part->seg_capacity) {
        uint32_t capacity = MAX(part->seg_capacity * 2, part->seg_count + more);
        part->segs = xrealloc(part->segs, capacity * sizeof(*part->segs));
        part->seg_capacity = capacity;
    }
    pthread_mutex_unlock(&part->mu);
}

void seglog_segment_append(struct sti_storage_partition *part, struct seglog_segment *seg)
{
    STI_DEBUG_ASSERT(!part->opened || mutex_is_held(&part->mu));
    STI_ASSERT(part->seg_count < part->seg_capacity);
    part->segs[part->seg_count++] = seg;
}

uint32_t seglog_segment_find(const struct sti_storage_partition *part, int64_t offset)
{
    STI_DEBUG_ASSERT(!part->opened || mutex_is_held(&part->mu) || mutex_is_held(&part->write_mu));
    uint32_t low = 0;
    uint32_t high = part->seg_count;
    while (high - low > 1) {
        uint32_t mid = low + (high - low) / 2;
        if (part->segs[mid]->base_offset <= offset) {
            low = mid;
        } else {
            high = mid;
        }
    }
    return low;
}

int64_t seglog_segment_newest(const struct sti_storage_partition *part, int64_t base_offset,
                              int64_t max_timestamp)
{
    char name[SEGLOG_NAME_LEN];
    char path[SEGLOG_FOLDER_NAME_LEN + SEGLOG_NAME_LEN];
    struct stat st;

    if (max_timestamp >= STI_TIMESTAMP_MS_MIN) {
        return max_timestamp;
    }

    sti_log_name(name, base_offset, ".log");
    (void)snprintf(path, sizeof path, "%s/%s", part->name, name);
    if (fstatat(part->store->dir_fd, path, &st, AT_SYMLINK_NOFOLLOW) != 0) {
        return max_timestamp;
    }
    return (int64_t)st.st_mtim.tv_sec * 1000 + st.st_mtim.tv_nsec / 1000000;
}

struct seglog_segment *seglog_segment_active(const struct sti_storage_partition *part)
{
    return part->segs[part->seg_count - 1];
}

void seglog_segment_record_batch(struct seglog_segment *seg, uint32_t pos,
                                 const struct sti_batch_header *header)
{
    if (pos == 0) {
        seg->first_crc = header->crc;
    }
    seg->last_crc = header->crc;
    seg->last_pos = pos;
}

/* Compare the CRCs in the first and the last header with the checkpoint. The file counts as a
 * different one only if both differ; a single mismatch is an ordinary corrupted batch.
 * @return STI_OK, STI_E_DATA_LOSS (a different file), STI_E_IO */
static int check_first_and_last(const struct seglog_segment *seg, sti_log_read_fn *read, void *ctx)
{
    const uint32_t pos[] = {0, seg->last_pos};
    const uint32_t crc[] = {seg->first_crc, seg->last_crc};
    struct sti_log_walk walk;
    struct sti_batch_header header;
    uint8_t buf[STI_BATCH_HEADER_LEN];

    sti_log_walk_init(&walk, read, ctx, buf, sizeof buf, seg->size);
    for (int i = 0; i < 2; i++) {
        int rc = sti_log_walk_header(&walk, pos[i], &header, NULL);
        bool differs = rc == STI_E_DATA_LOSS || (rc == STI_OK && header.crc != crc[i]);
        if (!differs) {
            return rc;
        }
    }
    return STI_E_DATA_LOSS;
}

int seglog_segment_verify(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                          int fd, struct sti_err *err)
{
    /* Work on a copy, because the segment may be freed during the reads. */
    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, base_offset);
    struct seglog_segment seg = *part->segs[i];
    int64_t end = seglog_segment_end(part, i);
    pthread_mutex_unlock(&part->mu);

    if (seg.serial != serial || seg.size == 0) {
        return STI_OK; /* deleted meanwhile, or empty */
    }

    int rc = check_first_and_last(&seg, seglog_fd_read, &fd);
    if (rc == STI_E_DATA_LOSS) { /* confirm it without the page cache */
        struct seglog_direct direct;
        seglog_direct_begin(&direct, part, base_offset, fd);
        rc = check_first_and_last(&seg, seglog_direct_read, &direct);
        seglog_direct_end(&direct);
    }

    if (rc == STI_E_DATA_LOSS) {
        const struct seglog_corruption range = {.base_offset = base_offset,
                                                .from_offset = base_offset,
                                                .to_offset = end,
                                                .to_pos = seg.size};
        (void)seglog_corruption_found(part, serial, fd, &range);
        seglog_corruption_text(part, &range, err);
        return STI_E_DATA_LOSS;
    }

    if (rc != STI_OK) {
        return sti_err_set(err, STI_E_IO, "%s: segment %020" PRId64 ": read error", part->name,
                           base_offset);
    }

    pthread_mutex_lock(&part->mu);
    i = seglog_segment_find(part, base_offset);
    if (part->segs[i]->serial == serial) {
        part->segs[i]->unverified = false;
    }
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

/* The descriptors of a new segment; -1: not open. */
struct segment_fds {
    int log;
    int index;
    int time_index;
};

/* Create and open the files. The caller closes `fds`, also after an error.
 * @return 0; EEXIST (the log has data); another errno */
static int open_files(int dir_fd, int64_t base_offset, struct segment_fds *fds)
{
    char name[SEGLOG_NAME_LEN];
    int flags = O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW;

    /* The log comes first, so that a crash leaves no orphaned index. */
    sti_log_name(name, base_offset, ".log");
    fds->log = openat(dir_fd, name, flags, 0640);
    if (fds->log < 0) {
        return errno;
    }
    if (lseek(fds->log, 0, SEEK_END) != 0) {
        return EEXIST;
    }

    int rc = STI_FAULT("segment.create.after_log");
    if (rc != 0) {
        return rc;
    }

    sti_log_name(name, base_offset, ".index");
    fds->index = openat(dir_fd, name, flags | O_TRUNC, 0640);
    STI_CRASH_POINT("segment.create.after_index");
    if (fds->index < 0) {
        return errno;
    }

    sti_log_name(name, base_offset, ".timeindex");
    fds->time_index = openat(dir_fd, name, flags | O_TRUNC, 0640);
    if (fds->time_index < 0) {
        return errno;
    }
    return STI_FAULT("segment.create.after_timeindex");
}

int seglog_segment_create(struct sti_storage_partition *part, struct seglog_segment *seg,
                          struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    struct segment_fds fds = {.log = -1, .index = -1, .time_index = -1};
    struct seglog_file *file = NULL;
    uint32_t spare = 0;

    int dir_fd = seglog_part_dir(part);
    int rc = dir_fd < 0 ? errno : STI_FAULT("segment.create");
    if (rc == 0) {
        spare = seglog_spare_take(part, dir_fd, seg->base_offset);
        rc = open_files(dir_fd, seg->base_offset, &fds);
    }
    if (rc == 0) {
        file = seglog_file_new(part, fds.log, seg->size_max);
        if (file == NULL) {
            rc = ENOMEM;
        }
    }

    /* An active segment keeps one descriptor. The indexes are opened for each write. */
    seglog_fd_close(fds.index);
    seglog_fd_close(fds.time_index);
    seglog_fd_close(dir_fd);

    if (rc != 0) {
        seglog_fd_close(fds.log);

        /* After EEXIST the log has data that this call did not write, so it stays. */
        if (rc != EEXIST && (fds.log >= 0 || spare > 0)) {
            (void)seglog_segment_unlink(part, seg->base_offset);
        }
        return sti_err_set(err, sti_errno_status(rc), "%s: create segment %020" PRId64 ": %s",
                           part->name, seg->base_offset, strerror(rc));
    }

    seg->reserved_end = spare;

    pthread_mutex_lock(&part->mu);
    seg->exists = true;
    part->dir_dirty = true;
    pthread_mutex_unlock(&part->mu);

    seglog_file_attach(part, seg, file);
    seglog_file_unref(file);
    return STI_OK;
}

int seglog_segment_unlink(struct sti_storage_partition *part, int64_t base_offset)
{
    STI_DEBUG_ASSERT(!mutex_is_held(&part->side_mu));
    static const char *const suffixes[] = {".timeindex", ".index", ".log"};
    char name[SEGLOG_NAME_LEN];
    int rc = 0;

    int dir_fd = seglog_part_dir(part);
    if (dir_fd < 0) {
        return errno;
    }

    pthread_mutex_lock(&part->side_mu); /* excludes an index rebuild */
    for (size_t i = 0; i < countof(suffixes); i++) {
        sti_log_name(name, base_offset, suffixes[i]);

        /* Only the result for the log counts, which is the last. */
        rc = unlinkat(dir_fd, name, 0) != 0 && errno != ENOENT ? errno : 0;
        STI_CRASH_POINT("segment.unlink.between");
    }
    pthread_mutex_unlock(&part->side_mu);

    (void)close(dir_fd);
    return rc;
}

void seglog_segment_retire(struct sti_storage_partition *part, struct seglog_segment *seg)
{
    seglog_file_drop(part, seg);
    free(seg);
}

int seglog_segment_reserve(struct sti_storage_partition *part, struct seglog_segment *seg, int fd,
                           uint64_t len)
{
    STI_ASSERT_LOCKED(&part->write_mu);
    uint64_t end = seg->write_size + len;
    int64_t step_max = part->store->conf->reserve_bytes_max;
    if (end <= seg->reserved_end || step_max == 0 || atomic_load(&part->store->no_fallocate)) {
        return 0;
    }

    uint64_t step = MAX(seg->write_size, (uint32_t)RESERVE_MIN);
    step = seglog_space_step(part->store, MAX(MIN(step, (uint64_t)step_max), part->spare.step));
    uint64_t want = MAX(end, MIN(end + step, seg->size_max));

    /* If the extra space is not available, a second attempt asks only for the append itself. */
    int rc = STI_FAULT("segment.reserve");
    for (int attempt = 0; rc == 0 && attempt < 2; attempt++) {
        /* The size of the file stays, because recovery takes it for the end of the data. */
        off_t more = (off_t)(want - seg->write_size);
        if (fallocate(fd, FALLOC_FL_KEEP_SIZE, seg->write_size, more) == 0) {
            seg->reserved_end = (uint32_t)want;
            return 0;
        }

        if (errno == EOPNOTSUPP || errno == ENOSYS) {
            atomic_store(&part->store->no_fallocate, true);
            return 0;
        }

        if (errno == EINTR) {
            attempt--;
            continue;
        }

        if (attempt == 1 || (errno != ENOSPC && errno != EFBIG)) {
            rc = errno;
        }

        if (part->spare.step > 0) { /* the failed call may have taken all free space */
            seglog_spare_drop(part);
            if (seglog_segment_shrink(fd, seg->write_size)) {
                seg->reserved_end = seg->write_size;
            }
        }
        want = end;
    }

    if (rc == ENOSPC || rc == EDQUOT || rc == EFBIG) {
        seglog_segment_unreserve(seg, fd);
    }
    return rc;
}

bool seglog_segment_shrink(int fd, uint32_t size)
{
    /* A truncation frees the blocks after the end, even if the size does not change. */
    struct stat st;
    if (fstat(fd, &st) != 0 || ftruncate(fd, size) != 0) {
        return false;
    }

    const struct timespec times[2] = {{.tv_nsec = UTIME_OMIT}, st.st_mtim};
    (void)futimens(fd, times);
    return true;
}

void seglog_segment_unreserve(struct seglog_segment *seg, int fd)
{
    if (seg->reserved_end <= seg->write_size || STI_FAULT("segment.give_back") != 0) {
        return;
    }

    if (seglog_segment_shrink(fd, seg->write_size)) {
        seg->reserved_end = seg->write_size;
    }
}
