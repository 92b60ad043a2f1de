/* index.c -- the sparse offset and time indexes of a segment, and the reader of batch headers.
 *
 * Entries of the active segment (streamit/log_files.h) are collected in memory. They are written
 * when the buffer is full, at a roll, and at close. An index is only a hint: each entry is checked
 * against the header that it points to. The index of a closed segment is checked at its first use,
 * and rebuilt from the headers if it is missing or incomplete. A lost entry only slows lookups
 * down.
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "storage_mmap.h"

enum {
    PENDING_FIRST = 8,
    PENDING_MAX = 256,     /* each write of the entries opens both index files */
    PENDING_IDLE_MAX = 32, /* larger buffers are freed when the segment is closed */
    SHORT_FACTOR = 4,
    TAIL_BYTES = 64 << 10, /* so much of a segment may always follow its last entry */
    PROBE_ENTRIES = 32,    /* entries in one read of an index file */
    PROBES_INTERPOLATED = 4
};

/* ---- walking ------------------------------------------------------------------------------- */

static int walk_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got)
{
    const struct seglog_walk *walk = ctx;
    return seglog_pread(walk->fd, buf, len, pos, walk->nowait, got);
}

void seglog_walk_init(struct seglog_walk *walk, int fd, uint64_t limit, bool nowait)
{
    walk->fd = fd;
    walk->nowait = nowait;
    sti_log_walk_init(&walk->log, walk_read, walk, walk->buf, sizeof walk->buf, limit);
}

int seglog_walk_header(struct seglog_walk *walk, uint64_t pos, struct sti_batch_header *out,
                       struct sti_err *err)
{
    return sti_log_walk_header(&walk->log, pos, out, err);
}

/* ---- the writer's side --------------------------------------------------------------------- */

void seglog_index_init(struct seglog_index *index)
{
    memset(index, 0, sizeof *index);
    index->max_timestamp = -1;
    index->last_time = -1;
}

void seglog_index_fini(struct seglog_index *index)
{
    free(index->entries);
    free(index->time_entries);
    seglog_index_init(index);
}

bool seglog_index_full(const struct seglog_index *index)
{
    return index->pending == PENDING_MAX || index->time_pending == PENDING_MAX;
}

/* Add a pending entry for the caller to fill. @return NULL if the buffer is full */
static uint8_t *next_slot(uint8_t **entries, uint16_t *count, uint16_t *capacity, size_t entry_len)
{
    if (*count == *capacity) {
        uint16_t more = *capacity == 0 ? PENDING_FIRST : (uint16_t)(*capacity * 2);
        if (more > PENDING_MAX) {
            return NULL;
        }
        *entries = xrealloc(*entries, more * entry_len);
        *capacity = more;
    }
    return *entries + (*count)++ * entry_len;
}

static void add_time_entry(struct seglog_index *index, int64_t base_offset)
{
    /* Lookups bisect the entries, so their timestamps must increase. */
    if (index->max_timestamp <= index->last_time) {
        return;
    }

    uint8_t *out = next_slot(&index->time_entries, &index->time_pending, &index->time_capacity,
                             SEGLOG_TIME_ENTRY);
    if (out == NULL) {
        index->time_lost = true;
        index->time_pending = 0;
        return;
    }

    sti_time_entry_put(out, index->max_timestamp,
                       (uint32_t)(index->max_timestamp_offset - base_offset));
    index->last_time = index->max_timestamp;
}

void seglog_index_add(struct seglog_index *index, int64_t interval, int64_t base_offset,
                      int64_t last_offset, uint32_t pos, uint64_t len, int64_t max_timestamp)
{
    if (max_timestamp > index->max_timestamp) {
        index->max_timestamp = max_timestamp;
        index->max_timestamp_offset = last_offset;
    }

    /* As in Kafka, an entry has the last offset of a batch and the position of its start. */
    if (index->unindexed_bytes > (uint64_t)interval) {
        uint8_t *out =
            next_slot(&index->entries, &index->pending, &index->capacity, SEGLOG_INDEX_ENTRY);
        if (out != NULL) {
            sti_index_entry_put(out, (uint32_t)(last_offset - base_offset), pos);
            index->unindexed_bytes = 0;
        }
        add_time_entry(index, base_offset);
    }

    index->unindexed_bytes += len;
}

static int write_all(int fd, const uint8_t *data, size_t len, uint64_t pos)
{
    while (len > 0) {
        ssize_t n = pwrite(fd, data, len, (off_t)pos);
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n <= 0) {
            return n == 0 ? EIO : errno;
        }

        data += n;
        len -= (size_t)n;
        pos += (uint64_t)n;
    }
    return 0;
}

/* Append the pending entries to the index files.
 * @return 0, or an errno; the entries are then lost */
static int flush_index(struct sti_storage_partition *part, struct seglog_index *index,
                       int64_t base_offset)
{
    int rc = STI_FAULT("index.flush");
    if (rc == 0 && index->pending > 0) {
        int fd = seglog_part_file(part, base_offset, ".index", O_WRONLY | O_CREAT);
        if (fd < 0) {
            rc = errno;
        } else {
            rc = write_all(fd, index->entries, index->pending * SEGLOG_INDEX_ENTRY,
                           (uint64_t)index->flushed * SEGLOG_INDEX_ENTRY);
        }
        seglog_fd_close(fd);
    }

    uint32_t flushed = rc == 0 ? index->pending : 0;
    int time_rc = STI_FAULT("index.flush.between");

    /* Lookups rely on a time index without gaps, so the file is emptied after a lost entry. */
    uint32_t time_flushed = index->time_lost ? 0 : index->time_flushed;

    if (time_rc == 0 && (index->time_pending > 0 || index->time_lost)) {
        int fd = seglog_part_file(part, base_offset, ".timeindex",
                                  O_WRONLY | O_CREAT | (index->time_lost ? O_TRUNC : 0));
        if (fd < 0) {
            time_rc = errno;
        } else {
            time_rc = write_all(fd, index->time_entries, index->time_pending * SEGLOG_TIME_ENTRY,
                                (uint64_t)time_flushed * SEGLOG_TIME_ENTRY);
        }
        seglog_fd_close(fd);
    }

    STI_CRASH_POINT("index.flush.after");

    /* Readers see the entries move from memory to the file in one step. */
    pthread_mutex_lock(&part->mu);
    index->flushed += flushed;
    index->time_flushed = time_rc == 0 ? time_flushed + index->time_pending : 0;
    index->time_lost = time_rc != 0;
    index->pending = 0;
    index->time_pending = 0;
    pthread_mutex_unlock(&part->mu);
    return rc != 0 ? rc : time_rc;
}

void seglog_index_flush(struct sti_storage_partition *part, int64_t base_offset, bool closing)
{
    STI_DEBUG_ASSERT(!part->opened || mutex_is_held(&part->write_mu));

    if (closing) {
        pthread_mutex_lock(&part->mu);
        add_time_entry(&part->index, base_offset);
        pthread_mutex_unlock(&part->mu);
    }

    if (part->index.pending == 0 && part->index.time_pending == 0 && !part->index.time_lost) {
        return;
    }

    int rc = flush_index(part, &part->index, base_offset);
    if (rc != 0) {
        sti_log(part->store->host, STI_LOG_WARN, "index_not_written",
                "index entries could not be written; lookups are slower until the index is rebuilt",
                STI_F_STR("partition", part->name), STI_F_STR("error", strerror(rc)));
    }
}

void seglog_index_shrink(struct sti_storage_partition *part)
{
    struct seglog_index *index = &part->index;
    if (index->capacity <= PENDING_IDLE_MAX) {
        return;
    }

    seglog_index_flush(part, seglog_segment_active(part)->base_offset, /* closing */ false);

    pthread_mutex_lock(&part->mu);
    free(index->entries);
    free(index->time_entries);
    index->entries = index->time_entries = NULL;
    index->capacity = index->time_capacity = 0;
    pthread_mutex_unlock(&part->mu);
}

int seglog_index_restart(struct sti_storage_partition *part, int64_t base_offset,
                         struct sti_err *err)
{
    char name[SEGLOG_NAME_LEN];
    int rc = 0;
    int dir_fd = seglog_part_dir(part);

    for (int i = 0; i < 2 && rc == 0; i++) {
        sti_log_name(name, base_offset, i == 0 ? ".index" : ".timeindex");
        int flags = O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW;
        int fd = -1;
        if (dir_fd >= 0) {
            fd = openat(dir_fd, name, flags, 0640);
        }
        if (fd < 0 || close(fd) != 0) {
            rc = errno;
        } else {
            rc = STI_FAULT("index.restart.between");
        }
    }

    seglog_fd_close(dir_fd);
    if (rc != 0) {
        return sti_err_set(err, sti_errno_status(rc), "%s: index of segment %020" PRId64 ": %s",
                           part->name, base_offset, strerror(rc));
    }
    return STI_OK;
}

/* Read the entry of `len` bytes at `pos`. @return false unless all of it was read */
static bool read_entry(int fd, uint8_t *entry, size_t len, uint64_t pos)
{
    size_t got;
    int rc = seglog_pread(fd, entry, len, pos, SEGLOG_MAY_WAIT, &got);
    return rc == 0 && got == len;
}

/* Continue the offset index `fd`, which may be -1. @return false if it does not match */
static bool resume_offsets(struct seglog_index *index, const struct seglog_segment *seg, int fd)
{
    struct stat st;
    if (fd < 0 || fstat(fd, &st) != 0 || st.st_size % SEGLOG_INDEX_ENTRY != 0) {
        return false;
    }

    uint64_t len = (uint64_t)st.st_size;
    index->flushed = (uint32_t)(len / SEGLOG_INDEX_ENTRY);
    index->unindexed_bytes = seg->size;
    if (len == 0) {
        return true;
    }

    uint8_t last[SEGLOG_INDEX_ENTRY];
    if (!read_entry(fd, last, sizeof last, len - sizeof last)) {
        return false;
    }

    uint32_t pos = sti_index_entry_get(last).pos;
    if (pos >= seg->size) {
        return false;
    }
    index->unindexed_bytes = seg->size - pos;
    return true;
}

/* Like resume_offsets, for the time index. */
static bool resume_times(struct seglog_index *index, const struct seglog_segment *seg, int fd,
                         int64_t max_timestamp)
{
    struct stat st;
    if (fd < 0 || fstat(fd, &st) != 0 || st.st_size % SEGLOG_TIME_ENTRY != 0) {
        return false;
    }
    if (st.st_size == 0) {
        return max_timestamp < 0;
    }

    uint64_t len = (uint64_t)st.st_size;
    uint8_t last[SEGLOG_TIME_ENTRY];
    if (!read_entry(fd, last, sizeof last, len - sizeof last)) {
        return false;
    }

    struct sti_time_entry entry = sti_time_entry_get(last);
    index->time_flushed = (uint32_t)(len / SEGLOG_TIME_ENTRY);
    index->max_timestamp = index->last_time = max_timestamp;
    index->max_timestamp_offset = seg->base_offset + entry.rel_offset;

    /* A clean close ends the file with the largest timestamp. */
    return entry.timestamp == max_timestamp;
}

bool seglog_index_resume(struct sti_storage_partition *part, const struct seglog_segment *seg,
                         int64_t max_timestamp)
{
    seglog_index_init(&part->index);
    int fd = seglog_part_file(part, seg->base_offset, ".index", O_RDONLY);
    int time_fd = seglog_part_file(part, seg->base_offset, ".timeindex", O_RDONLY);

    bool ok = resume_offsets(&part->index, seg, fd);
    if (ok) {
        ok = resume_times(&part->index, seg, time_fd, max_timestamp);
    }

    seglog_fd_close(fd);
    seglog_fd_close(time_fd);
    return ok;
}

/* ---- looking up ---------------------------------------------------------------------------- */

static uint32_t key_of(const uint8_t *entry, bool by_pos)
{
    struct sti_index_entry at = sti_index_entry_get(entry);
    return by_pos ? at.pos : at.rel_offset;
}

int seglog_index_floor(int fd, uint32_t count, uint32_t key, bool by_pos, bool nowait,
                       uint32_t *rel_offset, uint32_t *pos)
{
    /* Entries are about evenly spaced, so interpolation needs 2 or 3 reads instead of 15. */
    uint8_t window[PROBE_ENTRIES * SEGLOG_INDEX_ENTRY];
    uint32_t low = 0;
    uint32_t high = count; /* keys before low are <= key; from high on, > key */
    uint64_t guess = count / 2;

    *rel_offset = *pos = 0;
    for (unsigned probes = 1; low < high; probes++) {
        /* Center the window on the guess, within the entries that are left. */
        uint32_t len = MIN(high - low, (uint32_t)PROBE_ENTRIES);
        uint32_t i = 0;
        uint32_t from = guess > low + len / 2 ? (uint32_t)(guess - len / 2) : low;
        from = MIN(from, high - len);
        size_t got;

        int rc = seglog_pread(fd, window, len * SEGLOG_INDEX_ENTRY,
                              (uint64_t)from * SEGLOG_INDEX_ENTRY, nowait, &got);
        if (rc != 0 || got != len * SEGLOG_INDEX_ENTRY) {
            return rc == EAGAIN ? STI_E_WOULD_BLOCK : STI_E_IO;
        }

        while (i < len && key_of(window + i * SEGLOG_INDEX_ENTRY, by_pos) <= key) {
            i++;
        }

        if (i > 0) {
            struct sti_index_entry at = sti_index_entry_get(window + (i - 1) * SEGLOG_INDEX_ENTRY);
            *rel_offset = at.rel_offset;
            *pos = at.pos;
            low = from + i;
        }

        if (i < len) {
            high = from + i;
        }

        if (probes > PROBES_INTERPOLATED) {
            /* The entries are uneven after all. Bisection bounds the number of reads. */
            guess = low + (uint64_t)(high - low) / 2;
        } else {
            guess = (uint64_t)key * (from + 1u) / (key_of(window, by_pos) + UINT64_C(1));
        }
        guess = MIN(guess, high);
    }

    return low > 0 ? STI_OK : STI_E_NOT_FOUND;
}

bool seglog_index_floor_pending(const struct seglog_index *index, uint32_t key, bool by_pos,
                                uint32_t *rel_offset, uint32_t *pos)
{
    uint32_t low = 0;
    uint32_t high = index->pending; /* keys before low are <= key; from high on, > key */
    while (low < high) {
        uint32_t mid = low + (high - low) / 2;
        struct sti_index_entry at = sti_index_entry_get(index->entries + mid * SEGLOG_INDEX_ENTRY);
        if ((by_pos ? at.pos : at.rel_offset) <= key) {
            *rel_offset = at.rel_offset;
            *pos = at.pos;
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low > 0;
}

/* ---- checking and rebuilding --------------------------------------------------------------- */

/* True if an index of `len` bytes covers its log: the last entry is within a few intervals of the
 * end of the segment. The interval may have been lowered since. That must not cause rebuilds,
 * because they read whole segments, and appends can wait for them. */
static bool index_is_complete(struct seglog_file *file, uint64_t len, uint32_t size,
                              int64_t interval)
{
    if (len % SEGLOG_INDEX_ENTRY != 0) {
        return false;
    }

    /* An empty index counts as one entry for position 0. */
    uint8_t last[SEGLOG_INDEX_ENTRY] = {0};
    if (len > 0 && !read_entry(file->index_fd, last, sizeof last, len - sizeof last)) {
        return false;
    }

    uint64_t pos = sti_index_entry_get(last).pos;
    if (pos >= size) {
        return false;
    }

    /* The distance alone proves nothing: one large batch can span many intervals. */
    struct seglog_walk walk;
    struct sti_batch_header header;
    uint64_t far = pos + MAX(SHORT_FACTOR * (uint64_t)interval, len > 0 ? TAIL_BYTES : 0u);
    seglog_walk_init(&walk, file->log_fd, size, SEGLOG_MAY_WAIT);

    while (pos < far && pos < size) {
        if (seglog_walk_header(&walk, pos, &header, NULL) != STI_OK) {
            return true; /* the log is corrupted: a rebuild would not help */
        }
        pos += header.total_len;
    }

    return pos >= size;
}

void seglog_index_fill(struct sti_storage_partition *part, struct seglog_index *index,
                       int64_t base_offset, int fd, uint32_t size)
{
    struct seglog_walk walk;
    struct sti_batch_header header;
    int64_t next = base_offset;

    seglog_walk_init(&walk, fd, size, SEGLOG_MAY_WAIT);
    for (uint64_t pos = 0; seglog_walk_header(&walk, pos, &header, NULL) == STI_OK;
         pos += header.total_len) {
        if (!seglog_follows(&next, header.base_offset, sti_batch_last_offset(&header))) {
            break;
        }
        if (seglog_index_full(index)) {
            (void)flush_index(part, index, base_offset);
        }

        pthread_mutex_lock(&part->mu);
        seglog_index_add(index, part->settings.index_interval_bytes, base_offset, next - 1,
                         (uint32_t)pos, header.total_len, header.max_timestamp);
        pthread_mutex_unlock(&part->mu);
    }
}

/* Rebuild both indexes of a closed segment. @locks part->side_mu held */
static int rebuild(struct sti_storage_partition *part, int64_t base_offset,
                   struct seglog_file *file, uint32_t size, uint32_t *count, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->side_mu);
    struct seglog_index index;
    int rc = seglog_index_restart(part, base_offset, err);

    seglog_index_init(&index);
    if (rc == STI_OK) {
        seglog_index_fill(part, &index, base_offset, file->log_fd, size);
        STI_CRASH_POINT("index.rebuild.before_flush");
        add_time_entry(&index, base_offset);
        (void)flush_index(part, &index, base_offset);
        sti_metric_add(part->store->metrics.index_rebuilds, 1);
        sti_log(part->store->host, STI_LOG_INFO, "index_rebuilt",
                "rebuilt the index of a segment from its log", STI_F_STR("partition", part->name),
                STI_F_INT("base_offset", base_offset));
    }

    *count = index.flushed;
    seglog_index_fini(&index);
    return rc;
}

int seglog_index_check(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                       struct seglog_file *file, uint32_t size, bool rebuild_it, uint32_t *count,
                       struct sti_err *err)
{
    struct stat st;
    int rc = STI_OK;

    *count = 0;
    if (seglog_file_index(part, base_offset, serial, file) < 0) {
        /* Without an index, lookups start at the beginning of the segment. */
        return STI_OK;
    }

    pthread_mutex_lock(&part->side_mu);
    pthread_mutex_lock(&part->mu);
    bool gone = part->segs[seglog_segment_find(part, base_offset)]->serial != serial;
    pthread_mutex_unlock(&part->mu);

    if (gone) { /* new index files would be orphans */
        pthread_mutex_unlock(&part->side_mu);
        return STI_OK;
    }

    if (!rebuild_it && fstat(file->index_fd, &st) == 0 &&
        index_is_complete(file, (uint64_t)st.st_size, size, part->settings.index_interval_bytes)) {
        *count = (uint32_t)((uint64_t)st.st_size / SEGLOG_INDEX_ENTRY);
    } else {
        rc = rebuild(part, base_offset, file, size, count, err);
    }

    /* A truncation may have changed the segment meanwhile. */
    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, base_offset);
    if (part->segs[i]->serial == serial && part->segs[i] != seglog_segment_active(part)) {
        part->segs[i]->index_count = *count;
    }
    pthread_mutex_unlock(&part->mu);
    pthread_mutex_unlock(&part->side_mu);
    return rc;
}

/* ---- the time index ------------------------------------------------------------------------ */

/* Like seglog_time_find, for the pending entries and the largest timestamp, which has no entry yet.
 * @locks part->mu held */
static void time_find_pending(const struct seglog_index *index, int64_t base_offset,
                              int64_t timestamp, struct seglog_time_range *out)
{
    for (uint32_t i = 0; i < index->time_pending && out->reached.timestamp < 0; i++) {
        struct sti_time_entry at = sti_time_entry_get(index->time_entries + i * SEGLOG_TIME_ENTRY);
        if (at.timestamp < timestamp) {
            out->older = at;
        } else {
            out->reached = at;
        }
    }

    if (out->reached.timestamp < 0 && index->max_timestamp >= timestamp) {
        out->reached = (struct sti_time_entry){
            .timestamp = index->max_timestamp,
            .rel_offset = (uint32_t)(index->max_timestamp_offset - base_offset)};
    }
}

void seglog_time_find(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                      int64_t timestamp, struct seglog_time_range *out)
{
    struct stat st;
    struct sti_time_entry older = {.timestamp = -1};
    struct sti_time_entry reached = older;

    *out = (struct seglog_time_range){.older = older, .reached = reached};

    pthread_mutex_lock(&part->mu); /* pending entries first: they may move to the file */
    bool active = seglog_segment_active(part)->serial == serial;
    bool lost = active && part->index.time_lost;
    if (active && !lost) {
        time_find_pending(&part->index, base_offset, timestamp, out);
    }
    pthread_mutex_unlock(&part->mu);

    int fd = lost ? -1 : seglog_part_file(part, base_offset, ".timeindex", O_RDONLY);
    bool ok = fd >= 0 && fstat(fd, &st) == 0;
    uint32_t low = 0;
    uint32_t high = ok ? (uint32_t)((uint64_t)st.st_size / SEGLOG_TIME_ENTRY) : 0;
    while (low < high) {
        uint8_t entry[SEGLOG_TIME_ENTRY];
        uint32_t mid = low + (high - low) / 2;
        if (!read_entry(fd, entry, sizeof entry, (uint64_t)mid * SEGLOG_TIME_ENTRY)) {
            /* Without any entry, the caller searches the whole segment. */
            *out = (struct seglog_time_range){.older.timestamp = -1, .reached.timestamp = -1};
            older = reached = out->older;
            break;
        }

        struct sti_time_entry at = sti_time_entry_get(entry);
        if (at.timestamp < timestamp) {
            older = at;
            low = mid + 1;
        } else {
            reached = at;
            high = mid;
        }
    }

    seglog_fd_close(fd);

    /* The entries of the file precede the pending ones, so a match there is the earlier one. */
    if (reached.timestamp >= 0) {
        *out = (struct seglog_time_range){.older = older, .reached = reached};
    } else if (out->older.timestamp < 0) {
        out->older = older;
    }
}
