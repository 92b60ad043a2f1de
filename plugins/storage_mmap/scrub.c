/* scrub.c -- rereads stored data in the background, to find corruption while replicas still exist.
 *
 * A pass reads the synced data of all open partitions, one segment at a time. It checks the CRC of
 * each batch, that offsets are consecutive, that epochs never decrease, and that the indexes match.
 * An invalid batch is read again, bypassing the page cache if possible. If it is still invalid, the
 * range up to the next valid batch is reported (corruption.c). A wrong index is rebuilt. Poisoned
 * partitions, and segments that are deleted or truncated meanwhile, are skipped.
 *
 * The rate is limited by scrub_bytes_per_s, and each read by 256 KiB, so other I/O waits at most a
 * millisecond or two. The scrub does not pause under load, because it would never finish on a busy
 * node. Each segment and partition also costs some bytes of the budget, so that 10,000 small
 * partitions take no more CPU than one large one.
 *
 * Partitions are visited by hash bucket and then by name, which is the same order in each process.
 * The position of an unfinished pass is saved in a file, so that a node that restarts often still
 * checks all its data. The file is only a hint: without it, the pass starts from the beginning.
 *
 * A timer of the host runs each step. The scrub opens one segment at a time with its own
 * descriptors, so that it does not disturb the read-ahead of readers. They count against
 * max_open_files.
 *
 * The scrub leaves the page cache unchanged: it disables read-ahead, and drops the pages of the log
 * that were not cached before its read. Index pages, 0.2 % of the log, are not dropped.
 */
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "storage_mmap.h"

enum {
    STEP_BYTES = 256 * 1024,   /* the budget of one step */
    SEGMENT_COST = 128 * 1024, /* the budget that opening a segment costs */
    PART_COST = 512,           /* the budget that visiting a partition costs */
    ALIGN = 4096,              /* a page */
    BAD_READS_MAX = 64,        /* consecutive unreadable pages before a search stops */
    ENTRIES_BUF = 510 * 8,     /* the read buffer of an index file */
    HOLE_FACTOR = 4,           /* this many intervals without an entry are an error */
    PAGES_MAX = STEP_BYTES / 4096 + 2
};

#define POSITION_FILE "scrub-position"

enum {
    RATE_MIN = 16 << 20, /* the default rate in bytes per second, */
    PASS_S = 3 * 86400,  /* unless a pass would take longer than this */
    OPEN_WAITS_MAX = 10, /* seconds that a saved position waits for its partition to open */
    OPEN_WAIT_US = 1000000,
    SAVE_INTERVAL_US = 10000000,
    POSITION_FILE_MAX = NAME_MAX + 64
};

/* A segment, in the order of a pass. All zero: the beginning. */
struct position {
    uint32_t bucket;
    char name[NAME_MAX + 1]; /* of the partition */
    int64_t base;
};

/* Reads an index file entry by entry. */
struct entries {
    int fd; /* -1: not open */
    uint32_t entry_len;
    uint32_t at, len; /* the next entry's position in buf, and the bytes in buf */
    uint64_t pos;     /* file position of the end of buf */
    uint8_t buf[ENTRIES_BUF];
};

struct seglog_scrub {
    struct seglog_store *store;

    /* @locks store->table_mu */
    struct seglog_job *job;             /* armed or running; NULL once stopped */
    struct sti_storage_partition *part; /* the current partition, or NULL */
    bool running;                       /* a step is using `part`: a close must wait */
    bool stopping;
    pthread_cond_t idle;

    /* Only the running step uses the remaining fields. */
    uint32_t pass, bucket;
    bool begun; /* a pass is in progress */
    uint64_t begun_us, parts, segments, bytes, corrupt_ranges, indexes;
    struct position first, current; /* where this process has entered the pass, and where it is */
    uint32_t open_waits;
    uint64_t saved_us;
    uint64_t bytes_per_s;

    int64_t next_base; /* the lowest base offset of the next segment */
    int fd;            /* the current segment's log; -1: none */
    int64_t base;
    uint64_t serial;
    uint32_t limit;     /* its synced bytes */
    uint32_t size;      /* its published bytes when it was opened */
    bool whole;         /* it is closed and fully synced */
    bool check_indexes; /* check its indexes; false once a batch was skipped */
    uint64_t read_pos;  /* the bytes before this position have been processed */

    uint32_t pos;                       /* position of the current batch */
    uint8_t head[STI_BATCH_HEADER_LEN]; /* its header */
    uint32_t got;                       /* its bytes that have been processed */
    uint32_t crc;
    struct sti_batch_header header;
    int64_t expected;                       /* the base offset that it must have */
    int32_t epoch;                          /* epoch of the previous batch; -1: none */
    int32_t epoch_max;                      /* epoch of the log's last batch */
    uint32_t first_crc, last_crc, last_pos; /* the expected values for the segment */
    bool first_differs;                     /* the first batch does not have first_crc */
    struct seglog_corruption before;        /* the range of the previous batch */
    int32_t before_epoch;                   /* epoch of the batch before the previous one */
    uint64_t by_page_until;                 /* after a read error: read single pages up to here */

    struct entries index, times;
    bool index_bad;
    int64_t interval, time_last, time_max;
    uint32_t entry_pos, batch_before; /* positions of the last entry and the previous batch */
    uint8_t *buf;
};

/* ---- reading ------------------------------------------------------------------------------- */

/* Read, and drop the pages that were not cached before. @return 0 or an errno */
static int read_keeping_cache(int fd, uint8_t *buf, size_t len, uint64_t pos, size_t *got)
{
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    uint64_t from = pos - pos % page;
    size_t span = (size_t)(pos + len - from);
    size_t pages = (span + page - 1) / page;
    unsigned char present[PAGES_MAX];
    bool known = false;

    /* The map is only for mincore, and loads no page. */
    if (pages <= sizeof present) {
        void *map = mmap(NULL, span, PROT_READ, MAP_SHARED, fd, (off_t)from);
        if (map != MAP_FAILED) {
            known = mincore(map, span, present) == 0;
            (void)munmap(map, span);
        }
    }

    int rc = STI_FAULT("scrub.read");
    if (rc == 0) {
        rc = seglog_pread(fd, buf, len, pos, SEGLOG_MAY_WAIT, got);
    }

    for (size_t i = 0; known && i < pages;) {
        size_t run = i;
        while (run < pages && (present[run] & 1u) == 0) {
            run++;
        }

        if (run > i) {
            (void)posix_fadvise(fd, (off_t)(from + i * page), (off_t)((run - i) * page),
                                POSIX_FADV_DONTNEED);
        }
        i = run > i ? run : i + 1;
    }

    return rc;
}

/* ---- the indexes of a closed segment ------------------------------------------------------- */

static void entries_open(struct entries *entries, int dir_fd, int64_t base, const char *suffix,
                         uint32_t entry_len)
{
    char name[SEGLOG_NAME_LEN];

    sti_log_name(name, base, suffix);
    entries->fd = openat(dir_fd, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    entries->entry_len = entry_len;
    entries->at = entries->len = 0;
    entries->pos = 0;
}

/* Return the next entry without consuming it, or NULL. A read error or a partial entry sets
 * *bad. */
static const uint8_t *entries_peek(struct entries *entries, bool *bad)
{
    if (entries->fd >= 0 && entries->at == entries->len) {
        size_t got = 0;
        size_t want = sizeof entries->buf / entries->entry_len * entries->entry_len;
        int rc = seglog_pread(entries->fd, entries->buf, want, entries->pos, SEGLOG_MAY_WAIT, &got);
        if (rc != 0 || got % entries->entry_len != 0) {
            *bad = true;
        }

        entries->at = 0;
        entries->len = *bad ? 0 : (uint32_t)got;
        entries->pos += entries->len;
    }
    return entries->at < entries->len ? entries->buf + entries->at : NULL;
}

/* Check the index entries that refer to the current batch, which is valid. */
static void check_entries(struct seglog_scrub *s)
{
    const struct sti_batch_header *header = &s->header;
    uint32_t rel = (uint32_t)(sti_batch_last_offset(header) - s->base);

    const uint8_t *raw = entries_peek(&s->index, &s->index_bad);
    if (raw != NULL) {
        struct sti_index_entry entry = sti_index_entry_get(raw);
        if (entry.pos == s->pos) {
            if (entry.rel_offset != rel) {
                s->index_bad = true;
            }
            s->entry_pos = s->pos;
            s->index.at += s->index.entry_len;
        } else if (entry.pos < s->pos) {
            s->index_bad = true; /* it points at no batch */
        }
    }

    /* Look for lost entries. One large batch explains a long distance, but two batches do not. */
    uint64_t far = (uint64_t)s->entry_pos + HOLE_FACTOR * (uint64_t)s->interval;
    if (s->batch_before > far && s->pos > far) {
        s->index_bad = true;
    }
    s->batch_before = s->pos;

    raw = entries_peek(&s->times, &s->index_bad);
    if (raw != NULL) {
        struct sti_time_entry entry = sti_time_entry_get(raw);
        if (entry.rel_offset == rel) {
            if (entry.timestamp != header->max_timestamp || entry.timestamp <= s->time_last) {
                s->index_bad = true;
            }
            s->time_last = entry.timestamp;
            s->times.at += s->times.entry_len;
        } else if (entry.rel_offset < rel) {
            s->index_bad = true;
        }
    }

    s->time_max = MAX(s->time_max, header->max_timestamp);
}

/* True if the segment is unchanged and the partition is not poisoned. Sets its end offset. */
static bool segment_exists(struct seglog_scrub *s, int64_t *next_base)
{
    struct sti_storage_partition *part = s->part;

    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, s->base);
    bool present = part->segs[i]->serial == s->serial && !part->poisoned;
    *next_base = seglog_segment_end(part, i);
    pthread_mutex_unlock(&part->mu);
    return present;
}

/* At the end of a segment, rebuild its indexes if they are missing or wrong. */
static void rebuild_indexes(struct seglog_scrub *s)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_file *file;
    uint32_t count;
    bool missing = s->index.fd < 0 || s->times.fd < 0;

    /* Each entry must have met its batch, and the last one must have the largest timestamp. */
    bool left = entries_peek(&s->index, &s->index_bad) != NULL ||
                entries_peek(&s->times, &s->index_bad) != NULL;
    if (!missing && !left && !s->index_bad && s->time_last == s->time_max) {
        return;
    }

    int64_t next_base;
    if (!segment_exists(s, &next_base)) {
        return; /* its indexes were deleted or replaced together with it */
    }

    sti_log(part->store->host, STI_LOG_WARN, "index_damaged",
            "rebuilding an index that does not match its log", STI_F_STR("partition", part->name),
            STI_F_INT("segment", s->base));

    if (seglog_file_acquire(part, s->base, s->serial, &file, NULL) != STI_OK) {
        return; /* deleted meanwhile, or the next pass retries */
    }

    if (seglog_index_check(part, s->base, s->serial, file, s->size, /* rebuild */ true, &count,
                           NULL) == STI_OK) {
        s->indexes++;
        sti_metric_add(part->store->metrics.scrub_indexes, 1);
    }
    seglog_file_unref(file);
}

/* ---- corruption ---------------------------------------------------------------------------- */

/* Continue with the batch at `pos`, which must have the base offset `expected`. */
static void resume_at(struct seglog_scrub *s, uint32_t pos, int64_t expected)
{
    s->pos = pos;
    s->read_pos = pos;
    s->got = 0;
    s->expected = expected;
    s->check_indexes = false;
    s->before.base_offset = -1;
}

/* True if the epoch is between that of the previous batch and that of the log's last batch. */
static bool epoch_fits(const struct seglog_scrub *s, const struct sti_batch_header *header)
{
    return header->leader_epoch >= s->epoch && header->leader_epoch <= s->epoch_max;
}

/* Find the next valid batch at or after `pos`, skipping unreadable pages.
 * @return false if the segment has none */
static bool find_next_valid(struct seglog_scrub *s, struct sti_log_walk *walk, uint64_t pos,
                            uint64_t *found, struct sti_batch_header *header)
{
    int rc = STI_E_IO;
    for (int tries = 0; rc == STI_E_IO && tries < BAD_READS_MAX && pos < s->limit; tries++) {
        rc = sti_log_walk_find(walk, pos, s->expected, found, header, NULL);
        pos = pos - pos % ALIGN + ALIGN;
    }
    return rc == STI_OK;
}

static void report_corruption(struct seglog_scrub *s, uint32_t to_pos, int64_t to_offset)
{
    struct seglog_corruption range = {.base_offset = s->base,
                                      .from_offset = s->expected,
                                      .to_offset = to_offset,
                                      .from_pos = s->pos,
                                      .to_pos = to_pos};

    if (range.to_offset > range.from_offset &&
        seglog_corruption_found(s->part, s->serial, s->fd, &range)) {
        s->corrupt_ranges++;
        sti_metric_add(s->store->metrics.scrub_corrupt, 1);
    }
    resume_at(s, to_pos, to_offset);
}

/* If the epoch decreases at this batch but fits the batch before the previous one, report the
 * previous batch as corrupted.
 * @return true if it was reported */
static bool report_previous(struct seglog_scrub *s, const struct sti_batch_header *header)
{
    if (header->leader_epoch >= s->epoch || header->leader_epoch < s->before_epoch ||
        s->before.base_offset != s->base) {
        return false;
    }

    /* report_corruption reports from the current batch on, so step back for it. */
    struct seglog_corruption range = s->before;
    uint32_t pos = s->pos;
    int64_t expected = s->expected;
    s->epoch = s->before_epoch;
    s->pos = range.from_pos;
    s->expected = range.from_offset;
    report_corruption(s, range.to_pos, range.to_offset);
    resume_at(s, pos, expected);
    return true;
}

/* The batch at s->pos failed its check. Read it again; report corruption if it fails again. */
static void recheck_batch(struct seglog_scrub *s)
{
    struct seglog_direct direct;
    struct sti_log_walk walk;
    struct sti_batch_header header;
    int64_t next_base;
    uint64_t found;

    if (!segment_exists(s, &next_base)) {
        s->read_pos = s->limit; /* skip the rest of the segment */
        s->got = 0;
        s->whole = s->check_indexes = false;
        return;
    }

    /* Bypass the page cache, which would return the same bytes again. */
    uint8_t *buf = xmalloc(SEGLOG_DIRECT_BYTES);
    seglog_direct_begin(&direct, s->part, s->base, s->fd);
    sti_log_walk_init(&walk, seglog_direct_read, &direct, buf, SEGLOG_DIRECT_BYTES, s->limit);
    int64_t next = s->expected;

    bool valid = sti_log_walk_prove(&walk, s->pos, &header, NULL) == STI_OK &&
                 seglog_follows(&next, header.base_offset, sti_batch_last_offset(&header));
    if (valid && epoch_fits(s, &header)) {
        sti_log(s->store->host, STI_LOG_WARN, "scrub_read_differs",
                "a batch was corrupted at the first read and intact at the second: the stored data "
                "is intact; check memory, cables and the disk controller",
                STI_F_STR("partition", s->part->name), STI_F_INT("segment", s->base),
                STI_F_UINT("position", s->pos));
        sti_metric_add(s->store->metrics.scrub_differs, 1);
        resume_at(s, s->pos + (uint32_t)header.total_len, next);
    } else if (valid && report_previous(s, &header)) {
        /* The previous batch was reported. This one is checked again. */
    } else if (find_next_valid(s, &walk, (uint64_t)s->pos + 1, &found, &header)) {
        report_corruption(s, (uint32_t)found, header.base_offset);
    } else {
        report_corruption(s, s->limit, next_base);
    }

    seglog_direct_end(&direct);
    free(buf);
}

/* ---- a segment ----------------------------------------------------------------------------- */

static void close_segment(struct seglog_scrub *s)
{
    seglog_fd_close(s->fd);
    seglog_fd_close(s->index.fd);
    seglog_fd_close(s->times.fd);

    if (s->fd >= 0) {
        seglog_file_charge(s->store, -1);
    }
    s->fd = s->index.fd = s->times.fd = -1;
}

/* Choose the next segment with synced data. @return false if the partition has no more */
static bool pick_segment(struct seglog_scrub *s)
{
    struct sti_storage_partition *part = s->part;
    bool found = false;

    pthread_mutex_lock(&part->mu);
    uint32_t i = seglog_segment_find(part, s->next_base);
    for (; i < part->seg_count && !found && !part->poisoned; i++) {
        const struct seglog_segment *seg = part->segs[i];
        if (seg->base_offset < s->next_base || !seg->exists || seg->synced_size == 0) {
            continue;
        }
        if (seg->pinned) {
            continue; /* the old file may still have its name */
        }

        s->base = seg->base_offset;
        s->serial = seg->serial;
        s->size = seg->size;
        s->limit = MIN(seg->synced_size, seg->size);
        s->whole = s->check_indexes = i + 1 < part->seg_count && s->limit == seg->size;
        s->epoch_max = part->last_epoch;
        s->first_crc = seg->first_crc;
        s->last_crc = seg->last_crc;
        s->last_pos = seg->last_pos;
        s->interval = part->settings.index_interval_bytes;
        found = true;
    }
    pthread_mutex_unlock(&part->mu);
    return found;
}

/* Open the next segment. @return false if the partition has no more */
static bool open_segment(struct seglog_scrub *s)
{
    char name[SEGLOG_NAME_LEN];
    if (!pick_segment(s)) {
        return false;
    }

    /* After a replacement, it may begin among the batches that were just read. */
    if (s->base != s->expected) {
        s->epoch = s->before_epoch = -1;
    }

    s->next_base = s->base + 1;
    s->pos = s->got = 0;
    s->read_pos = 0;
    s->expected = s->base;
    s->before.base_offset = -1;
    s->by_page_until = 0;
    s->index_bad = false;
    s->entry_pos = s->batch_before = 0;
    s->time_last = s->time_max = -1;

    int dir_fd = seglog_part_dir(s->part);
    sti_log_name(name, s->base, ".log");
    s->fd = dir_fd < 0 ? -1 : openat(dir_fd, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    int saved = errno;

    if (s->fd >= 0) {
        seglog_file_charge(s->store, 1);
        (void)posix_fadvise(s->fd, 0, 0, POSIX_FADV_RANDOM); /* no read-ahead */
        if (s->check_indexes) {
            entries_open(&s->index, dir_fd, s->base, ".index", STI_INDEX_ENTRY_LEN);
            entries_open(&s->times, dir_fd, s->base, ".timeindex", STI_TIME_ENTRY_LEN);
        }
        s->segments++;
    } else if (dir_fd >= 0 && saved == ENOENT) {
        /* Retention may have deleted the segment since it was picked. */
        int64_t next_base;
        if (segment_exists(s, &next_base)) {
            report_corruption(s, s->size, next_base); /* the file is missing */
        }
    } else {
        sti_log(s->store->host, STI_LOG_WARN, "scrub_skipped",
                "a segment could not be opened; the next pass tries again",
                STI_F_STR("partition", s->part->name), STI_F_INT("segment", s->base),
                STI_F_STR("error", strerror(saved)));
    }

    seglog_fd_close(dir_fd);
    return true;
}

/* Decode the complete header, and start the CRC. @return false if the header is invalid here */
static bool header_is_valid(struct seglog_scrub *s)
{
    if (sti_batch_header_decode(s->head, sizeof s->head, &s->header, NULL) != STI_OK) {
        return false;
    }

    /* The CRC covers neither the length, nor the base offset, nor the epoch. */
    int64_t next = s->expected;
    if (s->header.total_len > s->limit - s->pos) {
        return false;
    }
    if (!seglog_follows(&next, s->header.base_offset, sti_batch_last_offset(&s->header))) {
        return false;
    }
    if (!epoch_fits(s, &s->header)) {
        return false;
    }

    s->crc = sti_crc32c(0, s->head + SEGLOG_CRC_FROM, sizeof s->head - SEGLOG_CRC_FROM);
    return true;
}

/* Detect a different file with valid batches: its first and its last batch both differ. */
static void check_ends(struct seglog_scrub *s)
{
    if (s->pos == 0) {
        s->first_differs = s->header.crc != s->first_crc;
    }

    bool both_differ = s->first_differs && s->pos == s->last_pos && s->header.crc != s->last_crc;
    if (!both_differ) {
        return;
    }

    if (seglog_segment_verify(s->part, s->base, s->serial, s->fd, NULL) == STI_E_DATA_LOSS) {
        s->corrupt_ranges++;
        sti_metric_add(s->store->metrics.scrub_corrupt, 1);
    }
}

/* Finish the current batch, which is valid, and move to the next one. */
static void accept_batch(struct seglog_scrub *s)
{
    check_ends(s);
    if (s->check_indexes) {
        check_entries(s);
    }

    /* An epoch that is too high shows only at the next batch, so remember this one. */
    s->before = (struct seglog_corruption){.base_offset = s->base,
                                           .from_offset = s->expected,
                                           .to_offset = sti_batch_last_offset(&s->header) + 1,
                                           .from_pos = s->pos,
                                           .to_pos = s->pos + s->got};
    s->before_epoch = s->epoch;
    s->epoch = s->header.leader_epoch;
    s->expected = s->before.to_offset;
    s->pos = s->before.to_pos;
    s->got = 0;
}

/* Process the bytes at s->read_pos. @return false if the current batch is invalid */
static bool feed(struct seglog_scrub *s, const uint8_t *data, size_t len)
{
    while (len > 0) {
        size_t take;
        if (s->got < sizeof s->head) {
            /* A header can span two reads, so it is collected first. */
            take = MIN(sizeof s->head - s->got, len);
            memcpy(s->head + s->got, data, take);
            s->got += (uint32_t)take;
            if (s->got == sizeof s->head && !header_is_valid(s)) {
                return false;
            }
        } else {
            take = (size_t)MIN(s->header.total_len - s->got, len);
            s->crc = sti_crc32c(s->crc, data, take);
            s->got += (uint32_t)take;
        }

        data += take;
        len -= take;
        s->read_pos += take;

        if (s->got >= sizeof s->head && s->got == s->header.total_len) {
            if (s->crc != s->header.crc) {
                return false;
            }

            accept_batch(s);
            if (seglog_corruption_skip(s->part, s->base, &s->pos, &s->expected)) {
                resume_at(s, s->pos, s->expected);
                return true; /* the next read starts after the corrupted range */
            }
        }
    }

    return true;
}

/* Finish a segment that has been read completely, or no longer exists. */
static void end_segment(struct seglog_scrub *s, bool present, int64_t next_base)
{
    bool read_all = present && s->pos == s->size;
    if (read_all && s->whole && s->expected != next_base) {
        report_corruption(s, s->limit, next_base); /* offsets are missing at its end */
    } else if (read_all && s->check_indexes) {
        rebuild_indexes(s);
    }
    close_segment(s);
}

/* Read and check the next part of the segment. @return the budget that was spent */
static size_t read_some(struct seglog_scrub *s)
{
    size_t got = 0;
    int64_t next_base;

    /* feed skips known corruption only after a valid batch. */
    if (s->read_pos == 0 && seglog_corruption_skip(s->part, s->base, &s->pos, &s->expected)) {
        resume_at(s, s->pos, s->expected);
    }

    bool present = segment_exists(s, &next_base);
    if (present && s->read_pos >= s->limit && s->got > 0) {
        recheck_batch(s); /* the data ends inside a batch */
        return ALIGN;
    }

    if (s->read_pos >= s->limit || !present) {
        end_segment(s, present, next_base);
        return 0;
    }

    size_t step = s->read_pos < s->by_page_until ? ALIGN : STEP_BYTES;
    size_t want = (size_t)MIN(step - s->read_pos % step, s->limit - s->read_pos);
    uint64_t from = s->read_pos;

    int rc = read_keeping_cache(s->fd, s->buf, want, from, &got);
    if (rc != 0 && want > ALIGN) {
        s->by_page_until = from + want; /* find the unreadable page */
    } else if (rc != 0) {
        recheck_batch(s);
    } else {
        bool valid = feed(s, s->buf, got);
        bool file_too_short = got < want && s->read_pos == from + got;
        if (!valid || file_too_short) {
            recheck_batch(s);
        }
    }

    s->bytes += got;
    sti_metric_add(s->store->metrics.scrub_bytes, got);

    /* A failed read costs budget too, or a bad disk would be read without a pause. */
    return got > 0 ? got : SEGMENT_COST;
}

void seglog_inspect(struct sti_storage_partition *part, int64_t offset)
{
    /* A private scrub of one segment, without a limit on the rate. */
    struct seglog_scrub *s = xcalloc(1, sizeof *s + STEP_BYTES);

    s->store = part->store;
    s->part = part;
    s->buf = (uint8_t *)(s + 1);
    s->fd = s->index.fd = s->times.fd = -1;
    s->epoch = s->before_epoch = -1;

    pthread_mutex_lock(&part->mu);
    s->next_base = part->segs[seglog_segment_find(part, offset)]->base_offset;
    pthread_mutex_unlock(&part->mu);

    (void)open_segment(s);
    s->check_indexes = false; /* the scrub may be rebuilding them */

    while (s->fd >= 0) {
        (void)read_some(s);
    }
    free(s);
}

/* ---- the position -------------------------------------------------------------------------- */

/* An error is ignored: it only makes the next process read some data again. */
static void position_save(const struct seglog_scrub *s)
{
    char text[POSITION_FILE_MAX];
    int len = snprintf(text, sizeof text, "%" PRIu32 " %" PRId64 " %s", s->current.bucket,
                       s->current.base, s->current.name);

    (void)sti_file_replace(s->store->dir_fd, POSITION_FILE, text, (size_t)len, /* durable */ false);
}

static struct position position_load(const struct seglog_store *store)
{
    struct position position = {0};
    char *text;
    char *at;
    size_t len;
    if (sti_file_read(store->dir_fd, POSITION_FILE, POSITION_FILE_MAX, &text, &len) != 0) {
        return position;
    }

    unsigned long bucket = strtoul(text, &at, 10);
    int64_t base = strtoll(at, &at, 10);
    if (bucket < SEGLOG_BUCKETS && base >= 0 && *at == ' ') {
        position.bucket = (uint32_t)bucket;
        position.base = base;
        (void)snprintf(position.name, sizeof position.name, "%s", at + 1);
    }

    free(text);
    return position;
}

/* ---- a pass -------------------------------------------------------------------------------- */

/* Scrub the current partition until `budget` is spent. @return false if it is finished */
static bool scrub_part(struct seglog_scrub *s, uint64_t budget, uint64_t *spent)
{
    while (*spent < budget) {
        if (s->fd >= 0) {
            *spent += read_some(s);
        } else if (open_segment(s)) {
            *spent += SEGMENT_COST;
            s->current.bucket = s->bucket;
            s->current.base = s->base;
            (void)snprintf(s->current.name, sizeof s->current.name, "%s", s->part->name);
        } else {
            return false;
        }
    }
    return true;
}

/* The next partition of the current bucket, or NULL. @locks table_mu held */
static struct sti_storage_partition *next_in_bucket(const struct seglog_scrub *s)
{
    const char *from = s->bucket == s->first.bucket ? s->first.name : "";
    struct sti_storage_partition *next = NULL;

    /* The order of the list depends on the opens. A saved position needs that of the names. */
    for (struct sti_storage_partition *part = s->store->table[s->bucket]; part != NULL;
         part = part->table_next) {
        bool skipped = part->scrub_pass == SEGLOG_SCRUB_NEVER || part->scrub_pass == s->pass ||
                       strcmp(part->name, from) < 0;
        if (!skipped && (next == NULL || strcmp(part->name, next->name) < 0)) {
            next = part;
        }
    }
    return next;
}

/* Choose a partition, and keep it from being closed. @return false if the pass has visited all */
static bool acquire_partition(struct seglog_scrub *s)
{
    struct seglog_store *store = s->store;

    pthread_mutex_lock(&store->table_mu);
    bool fresh = s->part == NULL;

    while (s->part == NULL && s->bucket < SEGLOG_BUCKETS) {
        struct sti_storage_partition *part = next_in_bucket(s);
        if (part == NULL) {
            s->bucket++;
        } else {
            part->scrub_pass = s->pass;
            s->part = part;
        }
    }

    s->running = s->part != NULL;
    bool found = s->running;
    pthread_mutex_unlock(&store->table_mu);

    if (fresh) {
        close_segment(s); /* left over from a closed partition */
        bool resumes = found && strcmp(s->part->name, s->first.name) == 0;
        s->next_base = resumes ? s->first.base : -1;
        s->epoch = s->before_epoch = -1;
        if (found) {
            s->parts++;
        }
    }

    return found;
}

static void release_partition(struct seglog_scrub *s, bool done)
{
    pthread_mutex_lock(&s->store->table_mu);
    s->running = false;

    if (done) {
        s->part = NULL;
    }

    pthread_cond_broadcast(&s->idle);
    pthread_mutex_unlock(&s->store->table_mu);
}

uint64_t seglog_scrub_rate(const struct seglog_conf *conf, uint64_t log_bytes)
{
    if (conf->scrub_bytes_per_s >= 0) {
        return (uint64_t)conf->scrub_bytes_per_s;
    }
    return MAX(log_bytes / PASS_S, (uint64_t)RATE_MIN);
}

/* True if the pass continues in a partition that is not open. The node may still be starting. */
static bool first_is_closed(struct seglog_scrub *s)
{
    if (s->first.name[0] == '\0' || faccessat(s->store->dir_fd, s->first.name, F_OK, 0) != 0) {
        return false;
    }

    pthread_mutex_lock(&s->store->table_mu);
    const struct sti_storage_partition *part = s->store->table[s->first.bucket];
    while (part != NULL && strcmp(part->name, s->first.name) != 0) {
        part = part->table_next;
    }
    bool closed = part == NULL || part->scrub_pass == SEGLOG_SCRUB_NEVER;
    pthread_mutex_unlock(&s->store->table_mu);
    return closed;
}

/* @return false if the pass cannot begin yet */
static bool begin_pass(struct seglog_scrub *s)
{
    /* Only the first pass of a process can continue an interrupted one. */
    s->current = (struct position){0};
    if (s->pass == 0) {
        s->current = position_load(s->store);
    }
    s->first = s->current;

    if (s->open_waits < OPEN_WAITS_MAX && first_is_closed(s)) {
        s->open_waits++;
        return false;
    }

    s->buf = xmalloc(STEP_BYTES);
    s->begun = true;
    s->pass = s->pass + 1 == SEGLOG_SCRUB_NEVER ? 1 : s->pass + 1;
    s->bucket = s->first.bucket;
    s->parts = s->segments = s->bytes = s->corrupt_ranges = s->indexes = 0;
    s->begun_us = s->saved_us = sti_now_us(s->store->host);
    s->bytes_per_s = seglog_scrub_rate(s->store->conf, seglog_measure(s->store));

    sti_log(s->store->host, STI_LOG_INFO, "scrub_begin",
            "scrub started: reading stored data again to find corruption",
            STI_F_UINT("pass", s->pass), STI_F_UINT("bytes_per_s", s->bytes_per_s),
            STI_F_STR("continues_at", s->first.name));
    return true;
}

static void end_pass(struct seglog_scrub *s)
{
    free(s->buf);
    s->buf = NULL;
    s->begun = false;
    (void)unlinkat(s->store->dir_fd, POSITION_FILE, 0);

    sti_metric_add(s->store->metrics.scrub_passes, 1);

    int level = STI_LOG_INFO;
    const char *text = "scrub finished: all stored data is intact";
    if (s->corrupt_ranges > 0) {
        level = STI_LOG_ERROR;
        text = "scrub finished: some stored data is corrupted";
    }
    sti_log(s->store->host, level, "scrub_end", text, STI_F_UINT("pass", s->pass),
            STI_F_UINT("partitions", s->parts), STI_F_UINT("segments", s->segments),
            STI_F_UINT("bytes", s->bytes), STI_F_UINT("damaged", s->corrupt_ranges),
            STI_F_UINT("indexes_rebuilt", s->indexes),
            STI_F_UINT("ms", (sti_now_us(s->store->host) - s->begun_us) / 1000u));
}

/* Run one step. @return the delay until the next one, in microseconds */
static uint64_t scrub_step(struct seglog_scrub *s)
{
    const struct seglog_conf *conf = s->store->conf;
    uint64_t spent = 0;
    if (!s->begun && !begin_pass(s)) {
        return OPEN_WAIT_US;
    }

    uint64_t began_us = sti_now_us(s->store->host);
    while (spent < STEP_BYTES && acquire_partition(s)) {
        bool more = scrub_part(s, STEP_BYTES, &spent);
        release_partition(s, !more);
        if (!more) {
            spent += PART_COST;
        }
    }
    sti_metric_set(s->store->metrics.scrub_progress, (uint64_t)(sti_now_ms(s->store->host) / 1000));

    /* If the budget was not spent, the pass has visited every partition. */
    if (spent < STEP_BYTES) {
        end_pass(s);
        return (uint64_t)conf->scrub_interval_ms * 1000u;
    }

    uint64_t now_us = sti_now_us(s->store->host);
    if (now_us - s->saved_us >= SAVE_INTERVAL_US) {
        s->saved_us = now_us;
        position_save(s);
        s->bytes_per_s = seglog_scrub_rate(conf, seglog_measure(s->store));
    }

    /* The time of the step counts towards the rate, but a slow disk still gets a pause. */
    uint64_t period_us = spent * 1000000u / s->bytes_per_s + 1;
    return period_us - MIN(now_us - began_us, period_us / 2);
}

static void scrub_run(struct seglog_job *job)
{
    struct seglog_scrub *s = job->store->scrub;
    uint64_t wait_us = scrub_step(s);

    pthread_mutex_lock(&s->store->table_mu);
    if (s->stopping) {
        s->job = NULL;
        pthread_cond_broadcast(&s->idle);
        free(job);
    } else {
        seglog_job_arm(job, sti_now_us(job->store->host) + wait_us);
    }
    pthread_mutex_unlock(&s->store->table_mu);
}

/* ---- start and stop ------------------------------------------------------------------------- */

void seglog_scrub_start(struct seglog_store *store)
{
    if (store->conf->scrub_bytes_per_s == 0) {
        return;
    }

    struct seglog_scrub *s = xcalloc(1, sizeof *s);
    struct seglog_job *job = seglog_job_new(store, NULL, scrub_run);

    s->store = store;
    s->fd = s->index.fd = s->times.fd = -1;
    pthread_cond_init(&s->idle, NULL);
    s->job = job;
    store->scrub = s;
    seglog_job_arm(job, sti_now_us(store->host) + (uint64_t)store->conf->scrub_delay_ms * 1000u);
}

void seglog_scrub_drain(struct seglog_store *store)
{
    struct seglog_scrub *s = store->scrub;
    if (s == NULL) {
        return;
    }

    pthread_mutex_lock(&store->table_mu);
    s->stopping = true;

    /* A job that cannot be cancelled sees `stopping` after its step, and frees itself. */
    if (s->job != NULL && seglog_job_cancel(s->job)) {
        free(s->job);
        s->job = NULL;
    }
    pthread_mutex_unlock(&store->table_mu);
}

void seglog_scrub_stop(struct seglog_store *store)
{
    struct seglog_scrub *s = store->scrub;
    if (s == NULL) {
        return;
    }

    seglog_scrub_drain(store);
    pthread_mutex_lock(&store->table_mu);
    while (s->job != NULL) {
        pthread_cond_wait(&s->idle, &store->table_mu);
    }
    pthread_mutex_unlock(&store->table_mu);

    if (s->begun) {
        position_save(s);
    }

    close_segment(s);
    free(s->buf);
    pthread_cond_destroy(&s->idle);
    store->scrub = NULL;
    free(s);
}

void seglog_scrub_add(struct sti_storage_partition *part)
{
    pthread_mutex_lock(&part->store->table_mu);
    part->scrub_pass = 0;
    pthread_mutex_unlock(&part->store->table_mu);
}

void seglog_scrub_remove(struct sti_storage_partition *part)
{
    struct seglog_scrub *s = part->store->scrub;

    pthread_mutex_lock(&part->store->table_mu);
    part->scrub_pass = SEGLOG_SCRUB_NEVER;

    while (s != NULL && s->part == part && s->running) {
        pthread_cond_wait(&s->idle, &part->store->table_mu);
    }

    if (s != NULL && s->part == part) {
        /* The next step closes the descriptors, and picks another partition. */
        s->part = NULL;
    }
    pthread_mutex_unlock(&part->store->table_mu);
}
