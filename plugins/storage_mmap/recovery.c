/* recovery.c -- recovers the log of a partition when it is opened.
 *
 * The checkpoint lists the segments that were closed and synced. A listed segment of the right size
 * is not read here; its first reader or the scrub verifies it. Every other segment is scanned: the
 * CRC of each batch is checked, in bounded memory, and the indexes are rebuilt. After a clean close
 * all segments are listed, so no log data is read.
 *
 * A listed segment that is missing is a corrupted range. Other offsets stay readable, but appends
 * are refused.
 *
 * An invalid batch with no valid batch after it is an unfinished write, and is truncated. If valid
 * batches follow, it is corruption, unless the machine has rebooted: a power failure can leave
 * holes in unsynced data. The log is then truncated at the hole, which is logged and counted. With
 * the policy `commit`, this applies only within flush_group_bytes_max of the end, because the rest
 * is durable, and also after a failed sync. The token (journal.h) shows that the log was written
 * under that policy. Data that is known to have been synced is never truncated. Batches that a
 * client has put into the records of the invalid one do not count (lib/base/torn_write.h).
 *
 * A write-back may have failed without a trace: the process was killed first, or could not create
 * `sync-failed`. So before a scan, bytes that may be only in the page cache are put on the disk.
 *
 * Padding, which version 0.6.0 left at the end of the last segment, is truncated by the same rules,
 * but it is not a loss.
 *
 * The CRC does not cover bytes 0 to 15 of a batch. The base offset is checked against the previous
 * batch, the length by the CRC over that many bytes, and the leader epoch against the neighbouring
 * batches and the leader epoch file.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "journal.h"
#include "lib/base/rewrite.h"
#include "lib/base/torn_write.h"
#include "storage_mmap.h"

enum {
    SCAN_BUF = 256 * 1024,
    ALLOCATION_SLACK = 64 * 1024 /* a file may occupy this much more without a reservation */
};

/* The state of one recovery. */
struct scan {
    struct sti_storage_partition *part;
    struct sti_recovery_point point;
    struct sti_log_segment *listed; /* the checkpoint's segments */
    uint32_t listed_next;
    int checkpoint_error;        /* errno of reading the checkpoint, or 0 */
    int lookahead_error;         /* errno of read_next_header, or 0 */
    int64_t durable_end;         /* all offsets below it were synced */
    bool start_known;            /* a file has recorded the log start offset */
    bool rebooted;               /* the machine has rebooted since the log was written */
    uint64_t group;              /* limit on unsynced bytes; UINT64_MAX unless `commit` */
    bool cancelled;              /* the event `recovering` cancelled the open */
    struct seglog_epochs epochs; /* the leader epoch file */
    int32_t epoch;               /* leader epoch of the last batch; -1: none yet */
    int dir_fd, fd;
    bool direct; /* a sync had failed: bypass the page cache */
    struct seglog_direct reader;
    struct sti_log_walk walk; /* reads the current segment into `buf` */
    uint8_t *buf;
    int64_t expected; /* base offset of the next batch */
};

/* ---- the folder ---------------------------------------------------------------------------- */

static int add_segment(struct sti_storage_partition *part, int dir_fd, const char *name,
                       int64_t base_offset, struct sti_err *err)
{
    struct stat st;
    if (fstatat(dir_fd, name, &st, AT_SYMLINK_NOFOLLOW) != 0) {
        if (errno == ENOENT) {
            return STI_OK;
        }
        return sti_err_set(err, sti_errno_status(errno), "%s/%s: %s", part->name, name,
                           strerror(errno));
    }
    if (!S_ISREG(st.st_mode)) {
        return STI_OK; /* not a segment */
    }
    if (st.st_size > (off_t)SEGLOG_POS_MAX) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "%s: %s is larger than a segment can be",
                           part->name, name);
    }

    seglog_segments_grow(part, 1);
    struct seglog_segment *seg = seglog_segment_new(part, base_offset);

    seg->size = seg->write_size = seg->reserved_end = (uint32_t)st.st_size;
    seg->size_max = MAX(seg->size_max, seg->size);

    /* The block count reveals space that was still reserved at a crash. */
    uint64_t allocated = (uint64_t)st.st_blocks * 512u;
    if (allocated > (uint64_t)st.st_size + ALLOCATION_SLACK) {
        seg->reserved_end = (uint32_t)MIN(allocated, SEGLOG_POS_MAX);
    }

    seg->exists = true;
    seglog_segment_append(part, seg);
    return STI_OK;
}

static int by_base(const void *a, const void *b)
{
    int64_t x = (*(struct seglog_segment *const *)a)->base_offset;
    int64_t y = (*(struct seglog_segment *const *)b)->base_offset;
    return x < y ? -1 : x > y;
}

static void drop_segments(struct sti_storage_partition *part, uint32_t from)
{
    while (part->seg_count > from) {
        free(part->segs[--part->seg_count]);
    }
}

/* Fill part->segs from the log files in the folder. *swaps is set if a swap file exists. */
static int load_segments(struct sti_storage_partition *part, int dir_fd, bool *swaps,
                         struct sti_err *err)
{
    drop_segments(part, 0);
    *swaps = false;

    DIR *dir = seglog_dir_list(dir_fd, ".");
    if (dir == NULL) {
        return sti_err_set(err, sti_errno_status(errno), "%s: %s", part->name, strerror(errno));
    }

    int rc = STI_OK;
    int error = 0;
    struct dirent *entry;

    while (rc == STI_OK && (entry = seglog_dir_next(dir, &error)) != NULL) {
        int64_t base_offset;
        if (sti_log_name_parse(entry->d_name, ".log", &base_offset)) {
            rc = add_segment(part, dir_fd, entry->d_name, base_offset, err);
        }
        if (strncmp(entry->d_name, STI_FILE_SPARE, strlen(STI_FILE_SPARE)) == 0) {
            seglog_spare_unlink(dir_fd);
        }

        int saved = seglog_token_found(part, dir_fd, entry->d_name);
        if (saved != 0) {
            rc = sti_err_set(err, STI_E_IO, "%s: delete %s: %s", part->name, entry->d_name,
                             strerror(saved));
        }

        if (strcmp(entry->d_name, SEGLOG_JOURNAL_LOST) == 0) {
            part->journal_lost = true;
        }
        if (!*swaps && sti_log_name_parse(entry->d_name, ".log.swap", &base_offset)) {
            *swaps = true;
        }

        /* A crash can leave two markers, because the new one is created first. */
        if (sti_log_name_parse(entry->d_name, SEGLOG_START_SUFFIX, &base_offset) &&
            base_offset > part->start_marker) {
            part->start_marker = base_offset;
        }
    }

    (void)closedir(dir);
    if (error != 0) {
        return sti_err_set(err, sti_errno_status(error), "%s: list the folder: %s", part->name,
                           strerror(error));
    }

    /* The journal may have old entries. No deleted token may return after the log has changed. */
    bool may_have_entries = rc == STI_OK && part->seg_count > 0 && part->store->journal->has_closed;
    if (may_have_entries && fsync(dir_fd) != 0) {
        rc = sti_err_set(err, STI_E_IO, "%s: sync the folder: %s", part->name, strerror(errno));
    }

    if (part->seg_count > 1) {
        qsort(part->segs, part->seg_count, sizeof(*part->segs), by_base);
    }

    return rc;
}

/* A scan can take long, so the broker sees its progress and may cancel it.
 * @return 0 or ECANCELED */
static int report_progress(struct scan *s, uint64_t bytes)
{
    const struct sti_storage_events *events = s->part->events;
    if (events == NULL || !STI_HAS(events, recovering) ||
        events->recovering(s->part->events_ctx, bytes) == 0) {
        return 0;
    }

    s->cancelled = true;
    return ECANCELED;
}

static int scan_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got)
{
    struct scan *s = ctx;

    int rc;
    if (s->direct) {
        rc = seglog_direct_read(&s->reader, buf, len, pos, got);
    } else {
        rc = seglog_pread(s->fd, buf, len, pos, SEGLOG_MAY_WAIT, got);
    }
    return rc != 0 ? rc : report_progress(s, *got);
}

/* ---- corruption ---------------------------------------------------------------------------- */

static int record_corruption(struct scan *s, int64_t base_offset, uint64_t from_pos,
                             uint64_t to_pos, int64_t to_offset, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_corruption *ranges =
        realloc(part->corruption, (part->corruption_count + 1) * sizeof(*part->corruption));
    if (ranges == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", part->name);
    }

    part->corruption = ranges;
    ranges[part->corruption_count++] = (struct seglog_corruption){.base_offset = base_offset,
                                                                  .from_offset = s->expected,
                                                                  .to_offset = to_offset,
                                                                  .from_pos = (uint32_t)from_pos,
                                                                  .to_pos = (uint32_t)to_pos};
    part->corrupt = true;
    sti_metric_add(part->store->metrics.corrupt_ranges, 1);
    sti_log(part->store->host, STI_LOG_ERROR, "log_damaged",
            "a batch is corrupted although intact ones follow, or synced data is missing: appends "
            "are refused",
            STI_F_STR("partition", part->name), STI_F_INT("segment", base_offset),
            STI_F_UINT("position", from_pos), STI_F_INT("from_offset", s->expected),
            STI_F_INT("to_offset", to_offset));
    return STI_OK;
}

/* Truncate the log at position `pos` of segment `i`. Later segments are deleted from the end
 * backwards, so that a crash leaves no gap. */
static int cut_tail(struct scan *s, uint32_t i, uint32_t pos, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_segment *seg = part->segs[i];

    /* Padding at the end is no loss. */
    uint64_t lost = sti_log_walk_padding(&s->walk, pos) - pos;
    int rc = 0;

    for (uint32_t k = part->seg_count; k > i + 1 && rc == 0; k--) {
        STI_CRASH_POINT("recover.before_unlink");
        lost += part->segs[k - 1]->size;
        rc = seglog_segment_unlink(part, part->segs[k - 1]->base_offset);
    }

    if (rc == 0) {
        rc = STI_FAULT("recover.before_cut");
    }
    if (rc == 0 && pos < seg->size) {
        rc = disk_reserve_truncate(part->store->dir_fd, s->fd, pos);
    }
    if (rc != 0) {
        return sti_err_set(err, STI_E_IO, "%s: cut the tail: %s", part->name, strerror(rc));
    }

    STI_CRASH_POINT("recover.after_cut");
    bool deleted = part->seg_count > i + 1;
    bool shortened = pos < seg->size;
    drop_segments(part, i + 1);
    seg->size = seg->write_size = seg->reserved_end = pos;
    part->dir_dirty = true;

    /* Sync the truncation. Otherwise a power failure could restore old data in place of records
     * that have been acknowledged since. */
    if ((deleted && fsync(s->dir_fd) != 0) || (shortened && fdatasync(s->fd) != 0)) {
        return sti_err_set(err, STI_E_IO, "%s: cut the tail: %s", part->name, strerror(errno));
    }

    if (lost > 0) {
        part->truncated_bytes += lost;
        sti_metric_add(part->store->metrics.truncated_bytes, lost);

        const char *text = "cut off an unfinished write at the end of the log";
        if (part->journal_lost) {
            text = "cut off the end of the log, which the missing journal may have had";
        }
        sti_log(part->store->host, STI_LOG_WARN, "tail_cut", text,
                STI_F_STR("partition", part->name), STI_F_UINT("bytes", lost),
                STI_F_INT("end_offset", s->expected));
    }

    return STI_OK;
}

/* ---- scanning ------------------------------------------------------------------------------ */

static void accept_batch(struct scan *s, struct seglog_segment *seg, uint64_t pos,
                         const struct sti_batch_header *header)
{
    struct sti_storage_partition *part = s->part;
    if (seglog_index_full(&part->index)) {
        seglog_index_flush(part, seg->base_offset, /* closing */ false);
    }

    seglog_index_add(&part->index, part->settings.index_interval_bytes, seg->base_offset,
                     sti_batch_last_offset(header), (uint32_t)pos, header->total_len,
                     header->max_timestamp);
    s->expected = sti_batch_last_offset(header) + 1;
    s->epoch = part->last_epoch = header->leader_epoch;
    seglog_segment_record_batch(seg, (uint32_t)pos, header);

    if (part->events != NULL && part->events->recovered != NULL) {
        part->events->recovered(part->events_ctx, header);
    }
}

static int open_segment(struct scan *s, const struct seglog_segment *seg, struct sti_err *err)
{
    char name[SEGLOG_NAME_LEN];

    if (s->buf == NULL) { /* allocated late: most opens scan nothing */
        s->buf = xmalloc(SCAN_BUF);
        seglog_epochs_read(s->dir_fd, &s->epochs);

        /* After a failed sync, the page cache may have data that the disk has not. */
        s->direct = faccessat(s->dir_fd, SEGLOG_FILE_SYNC_FAILED, F_OK, 0) == 0 || errno != ENOENT;
    }

    sti_log_name(name, seg->base_offset, ".log");
    s->fd = openat(s->dir_fd, name, O_RDWR | O_CLOEXEC | O_NOFOLLOW);
    sti_log_walk_init(&s->walk, scan_read, s, s->buf, s->direct ? SEGLOG_DIRECT_BYTES : SCAN_BUF,
                      seg->size);

    if (s->fd < 0) {
        return sti_err_set(err, sti_errno_status(errno), "%s: open segment %020" PRId64 ": %s",
                           s->part->name, seg->base_offset, strerror(errno));
    }

    if (s->direct) {
        seglog_direct_begin(&s->reader, s->part, seg->base_offset, s->fd);
    } else {
        (void)posix_fadvise(s->fd, 0, 0, POSIX_FADV_SEQUENTIAL); /* doubles the read-ahead */
    }
    return STI_OK;
}

static void close_segment(struct scan *s)
{
    if (s->fd >= 0 && s->direct) {
        seglog_direct_end(&s->reader);
    }
    seglog_fd_close(s->fd);
    s->fd = -1;
}

static int read_error(const struct scan *s, struct sti_err *err)
{
    return sti_err_set(err, STI_E_IO, "%s: read error", s->part->name);
}

/* Measure how far valid batches extend after position `pos` of segment `i`. Segment `i` is open
 * again afterwards.
 * @param enough  stop once *reach exceeds this
 * @param reach  out: bytes from `pos` to the end of the last valid batch; 0 if there is none */
static int measure_valid_after(struct scan *s, uint32_t i, uint64_t pos, uint64_t enough,
                               uint64_t *reach, struct sti_err *err)
{
    struct sti_batch_header header;
    uint64_t before = 0; /* bytes from `pos` to the start of segment k */
    int rc = STI_OK;

    *reach = 0;
    for (uint32_t k = i; k < s->part->seg_count && *reach <= enough && rc == STI_OK; k++) {
        close_segment(s);
        rc = open_segment(s, s->part->segs[k], err);
        if (rc != STI_OK) {
            break;
        }

        uint64_t from = 0;
        uint64_t at = 0;
        if (k == i) {
            /* Batches that a client has put into the records of the invalid one do not count. */
            from = pos;
            at = unfinished_skip(&s->walk, pos, s->expected);
        }

        while (*reach <= enough) {
            uint64_t found;
            int hit = sti_log_walk_find(&s->walk, at, s->expected, &found, &header, NULL);
            if (hit != STI_OK) {
                if (hit != STI_E_NOT_FOUND) {
                    rc = read_error(s, err);
                }
                break;
            }
            at = found + header.total_len;
            *reach = before + at - from;
        }
        before += s->part->segs[k]->size - from;
    }

    close_segment(s);
    if (rc != STI_OK) {
        return rc;
    }
    return open_segment(s, s->part->segs[i], err);
}

/* Set *cut if the log may be truncated at position `pos` of segment `i`; otherwise it is corrupted
 * there. The rules are at the top of this file. */
static int may_cut(struct scan *s, uint32_t i, uint64_t pos, bool *cut, struct sti_err *err)
{
    /* Synced data cannot be an unfinished write. */
    if (s->expected < s->durable_end) {
        *cut = false;
        return STI_OK;
    }

    /* Without the policy `commit`, a power failure can leave holes anywhere in the rest. */
    if (s->rebooted && s->group == UINT64_MAX) {
        *cut = true;
        return STI_OK;
    }

    /* With it, they are within one group of the end. A failed sync can leave such a hole too, but
     * a crash of the process alone cannot. */
    bool may_have_holes = s->rebooted || (s->direct && s->group != UINT64_MAX);
    uint64_t reach_max = may_have_holes ? s->group : 0;
    uint64_t reach = 0;
    int rc = measure_valid_after(s, i, pos, reach_max, &reach, err);
    *cut = reach <= reach_max;
    return rc;
}

/* Find the next valid batch after the invalid one at `pos`. The position that its length points to
 * is tried first, because records may contain bytes that look like batches.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_IO */
static int find_next_valid(struct scan *s, uint64_t pos, uint64_t *next,
                           struct sti_batch_header *header)
{
    struct sti_batch_header bad;

    if (sti_log_walk_header(&s->walk, pos, &bad, NULL) == STI_OK &&
        sti_log_walk_prove(&s->walk, pos + bad.total_len, header, NULL) == STI_OK &&
        header->base_offset >= s->expected) {
        *next = pos + bad.total_len;
        return STI_OK;
    }

    *next = unfinished_skip(&s->walk, pos, s->expected); /* the length may be the corrupted part */
    if (sti_log_walk_prove(&s->walk, *next, header, NULL) == STI_OK &&
        header->base_offset >= s->expected) {
        return STI_OK;
    }
    return sti_log_walk_find(&s->walk, pos + 1, s->expected, next, header, NULL);
}

/* True if the file begins with two valid, consecutive batches at the wrong offset. It is then the
 * file of another segment. No crash causes that, so it is never truncated. */
static bool is_misplaced_segment(struct scan *s)
{
    struct sti_batch_header first;
    if (sti_log_walk_prove(&s->walk, 0, &first, NULL) != STI_OK ||
        first.base_offset == s->expected) {
        return false;
    }

    /* The CRC does not cover the base offset, so one batch is no proof. */
    struct sti_batch_header second;
    if (sti_log_walk_prove(&s->walk, first.total_len, &second, NULL) != STI_OK) {
        return false;
    }
    return second.base_offset == sti_batch_last_offset(&first) + 1;
}

/* Handle the invalid batch at *pos: record it as corrupted and advance *pos, or end the log.
 * @param ended  out: the log ends here */
static int handle_bad_batch(struct scan *s, uint32_t i, uint64_t *pos, bool *ended,
                            struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_segment *seg = part->segs[i];

    *ended = false;
    if (*pos == 0 && is_misplaced_segment(s)) {
        bool last = i + 1 == part->seg_count;

        /* The whole segment counts as corrupt, up to the next segment. If it is the last one, its
         * true end is unknown: use the durable end, and cover at least one offset. */
        int64_t least = s->expected < INT64_MAX ? s->expected + 1 : INT64_MAX;
        int64_t to = !last ? part->segs[i + 1]->base_offset : MAX(s->durable_end, least);
        int recorded = record_corruption(s, seg->base_offset, 0, seg->size, to, err);

        s->expected = to;
        *pos = seg->size;
        return recorded;
    }

    bool cut;
    int rc = may_cut(s, i, *pos, &cut, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (cut) {
        *ended = true;
        return cut_tail(s, i, (uint32_t)*pos, err);
    }

    /* It is corruption. Keep the range small, so that the later batches stay readable. */
    struct sti_batch_header header;
    uint64_t next;
    rc = find_next_valid(s, *pos, &next, &header);
    if (rc == STI_OK) {
        rc = record_corruption(s, seg->base_offset, *pos, next, header.base_offset, err);
        s->expected = header.base_offset;
        *pos = next;
        return rc;
    }
    if (rc != STI_E_NOT_FOUND) {
        return read_error(s, err);
    }

    /* The rest of this segment is lost, but the log may continue in a later one. */
    uint64_t reach = 0;
    rc = measure_valid_after(s, i, seg->size, 0, &reach, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (reach > 0) {
        rc = record_corruption(s, seg->base_offset, *pos, seg->size, part->segs[i + 1]->base_offset,
                               err);
        *pos = seg->size;
        return rc;
    }

    /* Nothing valid follows: all offsets up to the durable end are lost. */
    *ended = true;
    drop_segments(part, i + 1); /* their files stay on disk, unused */
    rc = record_corruption(s, seg->base_offset, *pos, seg->size, s->durable_end, err);
    s->expected = s->durable_end;
    return rc;
}

/* Read the header at *pos of segment *i. At the end of a segment, both move to the next one.
 * @return false if there is no valid header with the base offset `offset`, or if
 * s->lookahead_error was set */
static bool read_next_header(struct scan *s, uint32_t *i, uint64_t *pos, int64_t offset,
                             struct sti_batch_header *header)
{
    uint8_t raw[STI_BATCH_HEADER_LEN];
    char name[SEGLOG_NAME_LEN];
    size_t got = 0;

    if (*pos >= s->part->segs[*i]->size) {
        *pos = 0;
        if (++*i >= s->part->seg_count) {
            return false;
        }
    }

    sti_log_name(name, s->part->segs[*i]->base_offset, ".log");
    int fd = openat(s->dir_fd, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) {
        s->lookahead_error = errno == ENOENT ? 0 : errno; /* an empty segment may have no file */
        return false;
    }

    int rc = seglog_pread(fd, raw, sizeof raw, *pos, SEGLOG_MAY_WAIT, &got);
    (void)close(fd);

    s->lookahead_error = rc;
    if (rc != 0 || sti_batch_header_decode(raw, got, header, NULL) != STI_OK) {
        return false;
    }
    return header->base_offset == offset;
}

/* Find the epoch of the batch after the one at `pos` of segment `i`. If only that batch has a lower
 * epoch, it is taken to be the corrupted one, and the epoch of its successor is used.
 * @param begins  out: the leader epoch file confirms that an epoch begins with the next batch
 * @return false if no batch follows */
static bool read_next_epoch(struct scan *s, uint32_t i, uint64_t pos,
                            const struct sti_batch_header *header, int32_t *epoch, bool *begins)
{
    struct sti_batch_header next;
    struct sti_batch_header after;

    *begins = false;
    pos += header->total_len;
    if (!read_next_header(s, &i, &pos, sti_batch_last_offset(header) + 1, &next)) {
        return false;
    }

    pos += next.total_len;
    *epoch = next.leader_epoch;
    const struct sti_epoch_entry *recorded = seglog_epochs_at(&s->epochs, next.base_offset);
    *begins = recorded != NULL && recorded->epoch == next.leader_epoch &&
              recorded->start_offset == next.base_offset;

    if (*epoch >= header->leader_epoch || s->epochs.count > 0) {
        return true;
    }

    /* The epoch decreases, and there is no file to say which batch is wrong. A third one
     * decides. */
    bool has_third = read_next_header(s, &i, &pos, sti_batch_last_offset(&next) + 1, &after);
    if (has_third && after.leader_epoch >= header->leader_epoch) {
        *epoch = after.leader_epoch;
    }

    return true;
}

/* True if the epoch of a batch with a valid CRC agrees with its neighbours and with the leader
 * epoch file. Epochs never decrease. The file has no checksum, so it cannot reject a batch alone:
 * the next batch must agree with it. For the last batch of the log, seglog_epochs_may_begin
 * decides. */
static bool epoch_is_plausible(struct scan *s, uint32_t i, uint64_t pos,
                               const struct sti_batch_header *header)
{
    const struct sti_epoch_entry *recorded = seglog_epochs_at(&s->epochs, header->base_offset);
    int32_t epoch = header->leader_epoch;
    int32_t next;
    bool first = s->epoch < 0;
    bool rises = !first && epoch > s->epoch;
    if (!first && epoch < s->epoch) {
        return false;
    }

    /* The file may say that a higher epoch begins here. An earlier start in the file is ignored,
     * because the previous batches contradict it. */
    bool too_low = recorded != NULL && epoch < recorded->epoch &&
                   (first || recorded->start_offset == header->base_offset);

    /* The usual cases, which need no further read. */
    bool as_before = !first && !rises;
    if (!too_low && (as_before || (recorded != NULL && epoch == recorded->epoch))) {
        return true;
    }

    bool next_begins;
    if (!read_next_epoch(s, i, pos, header, &next, &next_begins)) {
        return !rises ||
               seglog_epochs_may_begin(&s->epochs, epoch, header->base_offset, s->part->epoch_end);
    }
    if (next_begins && recorded != NULL && recorded->epoch != epoch) {
        return false; /* the next batch confirms the file */
    }

    /* If the next batch is below the recorded epoch too, it is the file that is wrong. */
    if (too_low) {
        return next < recorded->epoch;
    }
    return next >= epoch && (epoch >= 0 || next < 0);
}

/* Put a range of the open segment on the disk. After a failure, also collect its error: Linux keeps
 * that for the next sync, which would poison the partition again although the disk is healthy. */
static int rewrite_range(const struct scan *s, uint64_t pos, uint64_t len, bool has_failed)
{
    int rc = rewrite_cached(s->fd, pos, len);

    /* The error could also be a new one. */
    if (rc == 0 && has_failed && fdatasync(s->fd) != 0) {
        rc = rewrite_cached(s->fd, pos, len);
    }
    return rc;
}

/* Put those bytes of the open segment on the disk that may be only in the page cache. This precedes
 * the scan, which could otherwise accept a page that is evicted before it is compared. */
static int rewrite_unsynced(struct scan *s, const struct seglog_segment *seg, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;

    /* Only with `commit` can an append precede the checkpoint that records a new boot. */
    if (s->rebooted && !s->direct && part->settings.flush_policy != STI_FLUSH_COMMIT) {
        return STI_OK;
    }

    /* With `commit`, all but the last group was synced, or was replayed from the journal. The other
     * policies sync larger logs as they grow. An older failure is marked, or the next sync reports
     * it. */
    uint64_t unsynced = s->group != UINT64_MAX || s->direct ? s->group : SEGLOG_SMALL_LOG_BYTES;
    uint64_t pos = seg->size - MIN((uint64_t)seg->size, unsynced);
    bool has_failed = false;

    for (uint64_t end; pos < seg->size; pos = end) {
        end = MIN(pos - pos % REWRITE_ALIGN + REWRITE_ALIGN, (uint64_t)seg->size);
        struct disk_reserve_use use = seglog_reserve_use(part->store, SEGLOG_TO_FREE);
        int rc;
        do {
            rc = rewrite_range(s, pos, end - pos, has_failed || s->direct);
            if (rc != 0) {
                seglog_mark_sync_failed(part->store, part->name); /* it may have left a hole */
                has_failed = true;
            }
        } while (seglog_reserve_retry_errno(part->store, &use, rc));

        if (rc == 0) {
            rc = report_progress(s, 0);
        }
        if (rc != 0) {
            return sti_err_set(err, sti_errno_status(rc),
                               "%s: segment %020" PRId64 ": write its unsynced end: %s", part->name,
                               seg->base_offset, strerror(rc));
        }
    }

    /* Go on as if the open had found the marker. */
    if (has_failed && !s->direct) {
        close_segment(s);
        s->direct = true;
        return open_segment(s, seg, err);
    }
    return STI_OK;
}

/* Scan segment `i`: check every batch, and rebuild the indexes. */
static int scan_segment(struct scan *s, uint32_t i, bool *ended, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_segment *seg = part->segs[i];
    struct sti_batch_header header;

    seglog_index_fini(&part->index);

    /* On failure, lookups detect the stale entries. */
    (void)seglog_index_restart(part, seg->base_offset, NULL);
    STI_CRASH_POINT("recover.after_index_restart");
    int rc = open_segment(s, seg, err);
    if (rc == STI_OK) {
        rc = rewrite_unsynced(s, seg, err);
    }

    uint64_t pos = 0;
    while (rc == STI_OK && pos < seg->size && !*ended) {
        rc = sti_log_walk_prove(&s->walk, pos, &header, NULL);
        int64_t next = s->expected;
        bool follows = rc == STI_OK &&
                       seglog_follows(&next, header.base_offset, sti_batch_last_offset(&header));
        bool valid = follows && epoch_is_plausible(s, i, pos, &header);

        if (s->lookahead_error != 0) {
            rc = sti_err_set(err, sti_errno_status(s->lookahead_error),
                             "%s: segment %020" PRId64 ": read the batch after position %" PRIu64
                             ": %s",
                             part->name, seg->base_offset, pos, strerror(s->lookahead_error));
        } else if (valid) {
            accept_batch(s, seg, pos, &header);
            pos += header.total_len;
        } else if (rc == STI_E_IO) {
            /* A read error says nothing about the data, so it must not cause a truncation. */
            (void)sti_err_set(err, STI_E_IO, "%s: segment %020" PRId64 ": read error at %" PRIu64,
                              part->name, seg->base_offset, pos);
        } else {
            rc = handle_bad_batch(s, i, &pos, ended, err);
        }
    }

    seg = part->segs[i];
    part->recovered_bytes += seg->size;
    seg->max_timestamp = part->index.max_timestamp;
    seg->last_epoch = part->last_epoch;

    /* The last segment keeps its pending entries, because appends continue there. */
    if (rc == STI_OK && i + 1 < part->seg_count) {
        seglog_index_flush(part, seg->base_offset, /* closing */ true);
        seg->index_count = part->index.flushed;
    }

    close_segment(s);
    return rc;
}

/* Handle missing offsets before segment `i`: truncate the log there, or record them as
 * corrupted. */
static int handle_gap(struct scan *s, uint32_t i, bool *ended, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;
    int64_t next = part->segs[i]->base_offset;
    bool cut = false;
    int rc = STI_OK;

    /* The oldest files are missing, which no unfinished write can cause. */
    if (i == 0) {
        rc = record_corruption(s, s->expected, 0, 0, next, err);
        s->expected = next;
        return rc;
    }

    const struct seglog_segment *before = part->segs[i - 1];
    rc = open_segment(s, before, err);
    if (rc == STI_OK) {
        rc = may_cut(s, i - 1, before->size, &cut, err);
    }

    if (rc == STI_OK && cut) {
        *ended = true;
        rc = cut_tail(s, i - 1, before->size, err);
    } else if (rc == STI_OK) {
        rc = record_corruption(s, before->base_offset, before->size, before->size, next, err);
        s->expected = next;
    }

    close_segment(s);
    return rc;
}

/* The checkpoint's entry for segment `i`, or NULL. */
static const struct sti_log_segment *checkpoint_entry(struct scan *s, uint32_t i)
{
    if (s->point.segment_count == 0) {
        return NULL;
    }

    const struct seglog_segment *seg = s->part->segs[i];
    const struct sti_log_segment *entry = &s->listed[s->listed_next];
    const struct sti_log_segment *end = s->listed + s->point.segment_count;
    while (entry < end && entry->base_offset < seg->base_offset) {
        entry++;
    }

    s->listed_next = (uint32_t)(entry - s->listed);
    return entry < end && entry->base_offset == seg->base_offset && entry->size > 0 ? entry : NULL;
}

/* Take the state of segment `i` from the checkpoint, without reading the file.
 * @return false if the file is shorter than listed, or may have been appended to since */
static bool trust_checkpoint(struct scan *s, uint32_t i, const struct sti_log_segment *entry)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_segment *seg = part->segs[i];
    bool last = i + 1 == part->seg_count;

    /* The last segment of a clean checkpoint was active, so it may have grown. */
    bool grows = last || (s->point.clean && entry + 1 == s->listed + s->point.segment_count);
    if (seg->size < entry->size || (grows && seg->size != entry->size)) {
        return false;
    }
    if (last && !s->point.clean) {
        return false;
    }

    seg->size = seg->write_size = seg->synced_size = entry->size; /* ignore extra bytes */
    seg->max_timestamp = entry->max_timestamp;
    seg->last_epoch = entry->last_epoch;
    seg->first_crc = entry->first_crc;
    seg->last_crc = entry->last_crc;
    seg->last_pos = entry->last_pos;

    /* Nothing was read, so readers must check the identity of the file. */
    seg->unscanned = true;
    seg->unverified = entry->size > 0;

    s->expected = entry->end_offset;
    s->epoch = part->last_epoch = entry->last_epoch;
    return true;
}

/* Check whether a listed segment of the wrong size is a different file: its first and its last
 * batch both differ from the checkpoint. If so, set *foreign and record all of it as corrupted. */
static int check_origin(struct scan *s, uint32_t i, const struct sti_log_segment *entry,
                        bool *foreign, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_segment *seg = part->segs[i];
    struct sti_batch_header header;

    *foreign = false;
    int rc = open_segment(s, seg, err);
    if (rc == STI_OK && sti_log_walk_prove(&s->walk, 0, &header, NULL) == STI_OK &&
        header.crc != entry->first_crc) {
        *foreign = sti_log_walk_header(&s->walk, entry->last_pos, &header, NULL) != STI_OK ||
                   header.crc != entry->last_crc;
    }

    close_segment(s);
    if (rc == STI_OK && *foreign) {
        rc = record_corruption(s, seg->base_offset, 0, seg->size, entry->end_offset, err);
        seg->max_timestamp = entry->max_timestamp;
        seg->last_epoch = s->epoch = part->last_epoch = entry->last_epoch;
        s->expected = entry->end_offset;
    }

    return rc;
}

/* Take segment `i` from the checkpoint, or scan it. */
static int recover_segment(struct scan *s, uint32_t i, bool *ended, struct sti_err *err)
{
    const struct sti_log_segment *entry = checkpoint_entry(s, i);
    if (entry != NULL) {
        if (trust_checkpoint(s, i, entry)) {
            return STI_OK;
        }

        /* A scan would accept the valid batches of another log. */
        bool foreign = false;
        int rc = check_origin(s, i, entry, &foreign, err);
        if (rc != STI_OK || foreign) {
            return rc;
        }
    }

    return scan_segment(s, i, ended, err);
}

/* Record data that is missing after the last segment as corrupted. */
static int check_missing_end(struct scan *s, struct sti_err *err)
{
    const struct seglog_segment *last = seglog_segment_active(s->part);
    if (s->expected < s->durable_end) { /* synced data is missing */
        int rc =
            record_corruption(s, last->base_offset, last->size, last->size, s->durable_end, err);
        s->expected = s->durable_end;
        return rc;
    }

    uint32_t count = s->point.segment_count;
    bool last_is_listed = count > 0 && last->base_offset < s->listed[count - 1].end_offset;
    bool process_crashed = !s->point.clean && !s->rebooted;
    if (last_is_listed && process_crashed && s->expected < INT64_MAX) {
        /* A segment is listed only after the next one was created, so that file is missing. Its
         * contents are unknown; one offset is marked as lost. */
        int rc = record_corruption(s, s->expected, 0, 0, s->expected + 1, err);
        s->expected++;
        return rc;
    }

    return STI_OK;
}

static int scan_all(struct scan *s, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;
    bool ended = false;
    int rc = STI_OK;

    s->epoch = -1;
    for (uint32_t i = 0; rc == STI_OK && i < part->seg_count && !ended; i++) {
        if (part->segs[i]->base_offset != s->expected) {
            rc = handle_gap(s, i, &ended, err);
        }
        if (rc == STI_OK && !ended && part->segs[i]->exists) {
            rc = recover_segment(s, i, &ended, err);
        }
    }

    /* To the scan, a cancellation looks like a read error. */
    if (s->cancelled) {
        return sti_err_set(err, STI_E_CANCELLED, "%s: recovery was given up", part->name);
    }
    if (rc != STI_OK) {
        return rc;
    }
    return check_missing_end(s, err);
}

/* ---- the whole log -------------------------------------------------------------------------- */

/* Rebuild the indexes of the active segment, if they are unusable after a clean close. */
static void index_from_headers(struct scan *s)
{
    struct sti_storage_partition *part = s->part;
    struct seglog_segment *seg = seglog_segment_active(part);

    seglog_index_fini(&part->index);
    if (seglog_index_restart(part, seg->base_offset, NULL) != STI_OK ||
        open_segment(s, seg, NULL) != STI_OK) {
        return;
    }

    seglog_index_fill(part, &part->index, seg->base_offset, s->fd, seg->size);
    sti_metric_add(part->store->metrics.index_rebuilds, 1);
    close_segment(s);
}

/* Delete the segments that end at or below the log start. A crash during a trim can leave them. */
static void drop_trimmed(struct sti_storage_partition *part)
{
    uint32_t gone = part->seg_count == 0 ? 0 : seglog_segment_find(part, part->log_start);
    for (uint32_t i = 0; i < gone; i++) {
        (void)seglog_segment_unlink(part, part->segs[i]->base_offset); /* the next open retries */
        free(part->segs[i]);
    }

    part->seg_count -= gone;
    if (gone > 0) {
        memmove(part->segs, part->segs + gone, part->seg_count * sizeof(*part->segs));
    }
}

/* Ignore segment files that lie in the checkpoint's range but are not listed, such as a copy that
 * an operator made. They stay on disk. */
static void drop_unlisted(struct scan *s)
{
    if (s->point.segment_count == 0) {
        return;
    }

    struct sti_storage_partition *part = s->part;
    const struct sti_log_segment *entry = s->listed;
    const struct sti_log_segment *end = s->listed + s->point.segment_count;
    uint32_t kept = 0;
    for (uint32_t i = 0; i < part->seg_count; i++) {
        struct seglog_segment *seg = part->segs[i];
        while (entry < end && entry->base_offset < seg->base_offset) {
            entry++;
        }

        if (entry == end || entry->base_offset == seg->base_offset ||
            seg->base_offset >= end[-1].end_offset) {
            part->segs[kept++] = seg;
            continue;
        }

        sti_log(part->store->host, STI_LOG_WARN, "segment_ignored",
                "ignored a segment file that is not in the list of segments",
                STI_F_STR("partition", part->name), STI_F_INT("segment", seg->base_offset));
        free(seg);
    }

    part->seg_count = kept;
}

/* Ensure that there is an active segment. An empty one may have no file. */
static void ensure_active_segment(struct scan *s)
{
    struct sti_storage_partition *part = s->part;
    const struct sti_log_segment *entry =
        s->point.segment_count == 0 ? NULL : &s->listed[s->point.segment_count - 1];

    /* A clean checkpoint lists the active segment even if that has no file. */
    bool empty_end = s->point.clean && entry != NULL && entry->size == 0;

    if (part->seg_count > 0 &&
        (!empty_end || seglog_segment_active(part)->base_offset >= entry->base_offset)) {
        return;
    }

    int64_t base_offset = empty_end ? entry->base_offset : part->log_start;
    seglog_segments_grow(part, 1);
    seglog_segment_append(part, seglog_segment_new(part, base_offset));
}

/* Recover all segments, and set the offsets of the partition. */
static int recover_log(struct scan *s, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;

    if (s->point.has_log) {
        drop_trimmed(part);
        drop_unlisted(s);
    }

    ensure_active_segment(s);

    int64_t oldest = part->segs[0]->base_offset;
    if (!s->start_known) {
        part->log_start = oldest;
        if (part->segs[0]->exists && oldest > 0) {
            sti_log(part->store->host, STI_LOG_WARN, "log_start_unknown",
                    "the start of the log is not known: using the start of its oldest segment",
                    STI_F_STR("partition", part->name), STI_F_INT("offset", oldest));
        }
    }

    /* A log start below the oldest file makes the scan find a gap. */
    s->expected = MIN(part->log_start, oldest);
    int rc = scan_all(s, err);
    sti_metric_add(part->store->metrics.recovered_bytes, part->recovered_bytes);
    part->written_end = s->expected;
    part->synced_end = MIN(MAX(oldest, s->durable_end), part->written_end);
    part->durable_end = part->synced_end;

    if (rc != STI_OK) {
        return rc;
    }

    const struct seglog_segment *seg = seglog_segment_active(part);
    if (seg->unscanned) {
        seglog_index_fini(&part->index);
        if (seg->size > 0 && !seglog_index_resume(part, seg, seg->max_timestamp)) {
            index_from_headers(s);
        }
    }

    /* A trim is durable at once, but a power failure may have lost the records below it. */
    if (part->log_start > part->written_end) {
        /* Store it too, or the next open would hide the records that are appended now. */
        part->log_start = part->written_end;
        int saved = seglog_start_write_urgently(part, part->log_start);
        if (saved != 0) {
            return sti_err_set(err, sti_errno_status(saved), "%s: start of the log: %s", part->name,
                               strerror(saved));
        }
    }

    return STI_OK;
}

bool seglog_recover_is_ours(const struct sti_storage_partition *part,
                            const struct sti_recovery_point *point)
{
    return !point->has_log || (point->partition == part->partition &&
                               memcmp(point->topic_id, part->topic_id, 16) == 0);
}

/* Read the checkpoint and the log start offset.
 * @return STI_OK; STI_E_NOT_FOUND (the files belong to another partition) */
static int read_checkpoints(struct scan *s, struct sti_err *err)
{
    struct sti_storage_partition *part = s->part;

    s->checkpoint_error = seglog_checkpoint_read(s->dir_fd, &s->point, &s->listed);
    if (!seglog_recover_is_ours(part, &s->point)) {
        bool same_topic = memcmp(s->point.topic_id, part->topic_id, sizeof part->topic_id) == 0;
        return sti_err_set(err, STI_E_NOT_FOUND, "%s: the folder holds the files of %s %" PRId32,
                           part->name, same_topic ? "partition" : "another topic's partition",
                           s->point.partition);
    }

    s->durable_end = s->point.recovery_point;

    /* A clean checkpoint must be replaced before the first append, whatever its boot ID. */
    const char *boot = part->store->boot_id;
    part->boot_recorded =
        s->point.boot_id[0] != '\0' && strcmp(s->point.boot_id, boot) == 0 && !s->point.clean;

    /* In doubt, assume no reboot: a hole is then reported instead of truncated. */
    s->rebooted = boot[0] != '\0' && strlen(s->point.boot_id) == SEGLOG_BOOT_ID_LEN &&
                  strcmp(s->point.boot_id, boot) != 0;

    part->recovery_point = s->point.recovery_point;
    part->log_start = 0;
    s->start_known = seglog_offset_read(s->dir_fd, STI_FILE_LOG_START, &part->log_start);

    if (s->point.has_log) { /* preferred, because only the checkpoint has a checksum */
        part->log_start = s->point.log_start;
        s->start_known = true;
    }
    return STI_OK;
}

int seglog_recover(struct sti_storage_partition *part, struct sti_err *err)
{
    struct scan s = {.part = part, .fd = -1};
    s.dir_fd = seglog_part_dir(part);
    if (s.dir_fd < 0) {
        return sti_err_set(err, sti_errno_status(errno), "%s: %s", part->name, strerror(errno));
    }

    /* After a crash, the names of segments and of the token may be only in the page cache. */
    bool commits = part->settings.flush_policy == STI_FLUSH_COMMIT;
    part->dir_dirty = commits && part->member.token < 0;

    bool swaps = false;
    int rc = read_checkpoints(&s, err);
    if (rc == STI_OK) {
        rc = load_segments(part, s.dir_fd, &swaps, err);
    }

    s.group = UINT64_MAX;
    if (commits && part->member.token >= 0) {
        s.group = (uint64_t)part->store->conf->flush_group_bytes_max;
    }

    /* Without a checkpoint, all swap files are deleted, so none may be an only copy. */
    bool checkpoint_lost = s.checkpoint_error == 0 && s.listed == NULL;
    if (rc == STI_OK && swaps && checkpoint_lost) {
        rc = seglog_swaps_check_redundant(part, s.dir_fd, err);
    }

    /* Installing swap files changes the segments, so they are loaded again. */
    if (rc == STI_OK && swaps) {
        /* A scan can replace an unreadable checkpoint, but cannot tell which swap files count. */
        int saved = s.checkpoint_error;
        if (saved == 0) {
            saved = seglog_swaps_recover(part, s.dir_fd, s.listed, s.point.segment_count);
        }

        if (saved == 0) {
            rc = load_segments(part, s.dir_fd, &swaps, err);
        } else {
            rc = sti_err_set(err, sti_errno_status(saved), "%s: finish a replacement: %s",
                             part->name, strerror(saved));
        }
    }

    STI_CRASH_POINT("recover.after_load");
    if (part->start_marker > part->log_start) { /* left by a trim on a full disk */
        part->log_start = part->start_marker;
        s.start_known = true;
    }

    if (rc == STI_OK) {
        rc = recover_log(&s, err);
    }
    if (rc == STI_OK && s.direct) {
        /* The log has been checked on the disk. */
        (void)unlinkat(s.dir_fd, SEGLOG_FILE_SYNC_FAILED, 0);
    }

    seglog_epochs_free(&s.epochs);
    free(s.buf);
    free(s.listed);

    for (uint32_t i = 0; i < part->seg_count; i++) {
        part->bytes += part->segs[i]->size;
    }

    if (rc == STI_OK) {
        part->first_ms = seglog_segment_active(part)->size > 0 ? -1 : 0;
        seglog_corruption_load(part, s.dir_fd);

        /* Sync even a corrupt log: with this policy, consumers read only synced data. */
        if (commits && part->synced_end < part->written_end) {
            rc = seglog_flush_now(part, INT64_MAX, err);
        }
        if (rc == STI_E_IO) {
            seglog_mark_sync_failed(part->store, part->name);
        }
    }

    (void)close(s.dir_fd);
    STI_CRASH_POINT("recover.end");

    if (rc == STI_OK && part->corrupt) {
        seglog_corruption_text(part, &part->corruption[0], err);
        rc = STI_E_DATA_LOSS;
    }
    return rc;
}
