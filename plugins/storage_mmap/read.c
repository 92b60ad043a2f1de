/* read.c -- returns whole batches as slices of segments, and visits batch headers.
 *
 * A read takes a view of one segment (view.c) and then works without a lock. Its start position
 * comes from the cursor that the previous read left, or from the index. It then checks the offset
 * and the CRC of each batch, because most Kafka clients do not. A corrupted batch ends the slice;
 * the next read gets STI_E_DATA_LOSS, and verify.c records the corruption.
 *
 * Trusted batches (trust.c) are not checked, unless the read has to get them from the disk. Among
 * them, a read ends at the published end if everything fits, and otherwise uses the index. A
 * reader that keeps up with the log finds its cursor and reads only one header. If the batches have
 * just been written, it makes no system call at all. Small reads at the end come from tail_cache.c.
 *
 * The pages of a slice are in the page cache when it is returned, so that a network thread can send
 * it. A reader that has needed the disk gets STI_E_WOULD_BLOCK until it has caught up or leaves the
 * segment. Its next pages may be cached, but reading them starts more read-ahead, which can wait.
 */
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>

#include "lib/base/page_cache.h"
#include "view.h"

enum { COPY_MAX = 1 << 20, EPOCH_UNKNOWN = INT32_MIN };

/* ---- the extent of a read ------------------------------------------------------------------- */

/* The part of a segment that one slice covers: the positions [from, to). */
struct extent {
    uint32_t from, to;
    uint32_t trusted_to; /* the batches before this position are trusted; may exceed `to` */
    int64_t base_offset; /* base offset of the first batch */
    int64_t next_offset; /* the offset after the last batch */
    int32_t first_epoch; /* leader epoch of the first batch, if `confirmed` */
    int32_t last_epoch;  /* leader epoch of the last batch, or EPOCH_UNKNOWN */
    bool confirmed;      /* the header of the first batch has been read */
};

/* Use the index to advance *pos to a batch that begins within both `limit` and `end_offset`. */
static int jump(struct sti_storage_partition *part, struct seglog_view *view,
                struct seglog_walk *walk, uint32_t limit, int64_t end_offset, uint32_t *pos)
{
    uint32_t rel;
    uint32_t at;
    int rc = seglog_view_floor(part, view, limit, SEGLOG_BY_POSITION, &rel, &at);
    if (rc == STI_OK && at > *pos && view->base_offset + (int64_t)rel >= end_offset) {
        /* The end offset is the tighter of the two bounds. */
        rc = seglog_view_floor(part, view, (uint32_t)(end_offset - 1 - view->base_offset),
                               SEGLOG_BY_OFFSET, &rel, &at);
    }

    if (rc == STI_OK && at > *pos) {
        /* A wrong entry is ignored: the caller then walks over more headers. */
        bool valid;
        rc = seglog_view_check_entry(walk, view, rel, at, &valid);
        if (rc == STI_OK && valid) {
            *pos = at;
        }
    }

    return rc;
}

/* End the extent before a corrupted batch. */
static int extent_end_at_bad(struct sti_storage_partition *part, struct seglog_view *view,
                             struct seglog_iter *s, const struct seglog_bad_batch *bad,
                             struct extent *extent, struct sti_err *err)
{
    extent->to = bad->pos;
    extent->next_offset = bad->from;
    extent->last_epoch = EPOCH_UNKNOWN;
    if (bad->pos > extent->from) {
        return STI_OK; /* the next read reports the corruption */
    }

    /* No valid batch precedes it. Find the end of the range, which the error names. */
    struct sti_batch_header header;
    return seglog_iter_skip_bad(part, view, s, bad, bad->from, &header, err);
}

/* The iterator has reached an invalid header. */
static int extent_end_at_header(struct sti_storage_partition *part, struct seglog_view *view,
                                struct seglog_iter *s, struct extent *extent, struct sti_err *err)
{
    struct seglog_bad_batch bad;
    int rc = seglog_iter_find_bad(view, s, &bad, err);
    if (rc != STI_OK) {
        return rc;
    }

    seglog_verify_schedule(part, view->base_offset, view->serial, bad.pos);
    return extent_end_at_bad(part, view, s, &bad, extent, err);
}

/* The iterator has reached a batch with a wrong CRC. */
static int extent_end_at_crc(struct sti_storage_partition *part, struct seglog_view *view,
                             struct seglog_iter *s, struct extent *extent, struct sti_err *err)
{
    if (view->nowait) {
        return STI_E_WOULD_BLOCK;
    }

    const struct seglog_bad_batch bad = {.pos = s->pos, .from = s->expected};
    seglog_verify_now(part, view->base_offset, view->serial, bad.pos, bad.from);
    return extent_end_at_bad(part, view, s, &bad, extent, err);
}

/* Set extent->confirmed if the batch at the cursor's position has the expected base offset.
 * @return STI_OK, STI_E_WOULD_BLOCK */
static int extent_confirm(struct seglog_iter *s, struct extent *extent)
{
    struct sti_batch_header header;
    int rc = seglog_walk_header(&s->walk, s->pos, &header, NULL);
    if (rc == STI_OK && header.base_offset == extent->base_offset) {
        extent->confirmed = true;
        extent->first_epoch = header.leader_epoch;
    }
    return rc == STI_E_WOULD_BLOCK ? rc : STI_OK;
}

struct extent_bounds {
    int64_t end_offset;
    uint32_t limit;   /* the position that no batch may cross */
    bool first_whole; /* except for the first batch */
    bool checks_end;  /* the last batch of the file must end at the end offset of the segment */
};

/* Extend the extent from the iterator's position, one batch at a time.
 * @param buf  as in seglog_iter_check */
static int extent_walk(struct sti_storage_partition *part, struct seglog_view *view,
                       struct seglog_iter *s, const struct extent_bounds *bounds,
                       struct extent *extent, uint8_t **buf, struct sti_err *err)
{
    struct sti_batch_header header;
    int rc;
    for (;;) {
        rc = seglog_walk_header(&s->walk, s->pos, &header, err);
        bool wrong_offset = rc == STI_OK && !seglog_iter_follows(s, &header);
        bool wrong_end = rc == STI_E_END && bounds->checks_end && s->expected != view->end_offset;
        if (rc == STI_E_DATA_LOSS || wrong_offset || wrong_end) {
            return extent_end_at_header(part, view, s, extent, err);
        }
        if (rc != STI_OK) {
            break;
        }

        /* After a jump, only this header tells at which offset the skipped batches end. */
        if (s->pos > extent->from) {
            extent->next_offset = header.base_offset;
        }
        if (header.base_offset >= bounds->end_offset) {
            break;
        }

        /* As in Kafka, the first batch may exceed the limit, so that a reader always advances. */
        bool exempt = bounds->first_whole && s->pos == extent->from;
        if (s->pos + header.total_len > bounds->limit && !exempt) {
            break;
        }

        if (s->pos >= extent->trusted_to) {
            /* A long check takes too long for a thread that must not wait. */
            uint64_t left = MAX(bounds->limit, s->pos + header.total_len) - s->pos;
            if (view->nowait && left > STI_READ_COPY_MAX) {
                return STI_E_WOULD_BLOCK;
            }
            rc = seglog_iter_check(s, &header, bounds->limit, buf, err);
        }
        if (rc == STI_E_DATA_LOSS) {
            return extent_end_at_crc(part, view, s, extent, err);
        }
        if (rc != STI_OK) {
            break;
        }

        seglog_iter_advance(s, &header);
        extent->next_offset = s->expected;
        extent->last_epoch = header.leader_epoch;
    }

    extent->to = s->pos;
    if (rc == STI_OK && extent->last_epoch == EPOCH_UNKNOWN &&
        header.leader_epoch == extent->first_epoch) {
        extent->last_epoch = extent->first_epoch; /* epochs never decrease */
    }

    return rc == STI_E_END ? STI_OK : rc;
}

/* Extend the extent by whole batches, within `max_bytes` and below `end_offset`. Each of them is
 * trusted, or is checked.
 * @param first_whole  include the first batch even if it exceeds `max_bytes`
 * @return STI_OK (to == from if nothing fits), STI_E_WOULD_BLOCK, STI_E_DATA_LOSS, STI_E_IO */
static int view_extent(struct sti_storage_partition *part, struct seglog_view *view,
                       int64_t end_offset, uint64_t max_bytes, bool first_whole,
                       struct extent *extent, struct sti_err *err)
{
    uint32_t clip;
    struct seglog_iter s;

    /* A slice must end before the next known corruption. */
    (void)seglog_view_skip_corruption(part, view, extent->from, &clip);
    uint64_t available = clip - extent->from;
    bool all = available <= max_bytes && end_offset >= view->end_offset && clip == view->size;
    uint32_t limit = available < max_bytes ? clip : extent->from + (uint32_t)max_bytes;

    extent->trusted_to = seglog_view_trusted_end(view, extent->from);
    bool starts_trusted = extent->trusted_to > extent->from;
    bool rest_trusted = extent->trusted_to == view->size;

    extent->to = extent->from;
    extent->last_epoch = EPOCH_UNKNOWN;
    seglog_iter_init(&s, view, extent->from, clip);
    s.expected = extent->base_offset;

    /* One header confirms the cursor, unless the batches have just been written. */
    bool just_written = all && view->fresh;
    if (starts_trusted && !extent->confirmed && !just_written) {
        int rc = extent_confirm(&s, extent);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* The usual case for a reader that keeps up: the rest of the segment fits. */
    if (all && rest_trusted && (extent->confirmed || just_written)) {
        extent->to = view->size;
        extent->next_offset = view->end_offset;
        extent->last_epoch = view->last_epoch;
        return STI_OK;
    }

    /* Only trusted batches may be skipped. The walk takes its next offset from one of them. */
    if (starts_trusted && extent->confirmed) {
        int rc = jump(part, view, &s.walk, MIN(limit, extent->trusted_to - 1), end_offset, &s.pos);
        if (rc != STI_OK) {
            return rc;
        }

        if (s.pos > extent->from) {
            s.expected = -1;
        }
        s.prev = s.pos;
    }

    const struct extent_bounds bounds = {.end_offset = end_offset,
                                         .limit = limit,
                                         .first_whole = first_whole,
                                         .checks_end = !rest_trusted && clip == view->size};
    uint8_t *buf = NULL;
    int rc = extent_walk(part, view, &s, &bounds, extent, &buf, err);
    free(buf);
    return rc;
}

/* Read the headers of the extent to find the epoch of its last batch. This is needed only if an
 * epoch or a corrupted range begins at the end of the extent. A corrupted batch ends the extent. */
static int extent_epoch(struct seglog_view *view, struct extent *extent, struct sti_err *err)
{
    struct seglog_walk walk;
    struct sti_batch_header header;
    uint32_t pos = extent->from;
    int64_t next = extent->next_offset;
    int rc = STI_OK;

    seglog_walk_init(&walk, view->file->log_fd, extent->to, view->nowait);
    while (pos < extent->to) {
        rc = seglog_walk_header(&walk, pos, &header, err);
        if (rc != STI_OK) {
            break;
        }

        pos += (uint32_t)header.total_len;
        next = sti_batch_last_offset(&header) + 1;
        extent->last_epoch = header.leader_epoch;
    }

    if (rc == STI_E_DATA_LOSS && pos > extent->from) {
        extent->to = pos;
        extent->next_offset = next;
        rc = STI_OK;
    }

    return rc;
}

/* ---- slices -------------------------------------------------------------------------------- */

/* Make sure that a range is in the page cache. @return STI_OK, STI_E_WOULD_BLOCK, STI_E_IO */
static int view_load(const struct seglog_view *view, uint64_t pos, uint64_t len,
                     struct sti_err *err)
{
    if (view->nowait) {
        return page_cache_probe(view->file->log_fd, pos, len) == 0 ? STI_OK : STI_E_WOULD_BLOCK;
    }

    int error = page_cache_load(view->file->log_fd, pos, len);
    if (error != 0) {
        return sti_err_set(err, STI_E_IO, "read a segment at %llu: %s", (unsigned long long)pos,
                           strerror(error));
    }
    return STI_OK;
}

/* The blocks that the calling thread has requested from disks. */
static long thread_blocks_read(void)
{
    struct rusage usage;
    return getrusage(RUSAGE_THREAD, &usage) == 0 ? usage.ru_inblock : 0;
}

/* Make a slice of the extent. */
static int view_slice(struct seglog_view *view, const struct extent *extent, uint32_t flags,
                      struct sti_slice *out, struct sti_err *err)
{
    const uint8_t *data = NULL;
    uint64_t len = extent->to - extent->from;
    int rc = STI_OK;

    /* For a small read, a map costs more than a copy. */
    bool small = view->nowait && (flags & STI_READ_MEMORY) != 0 && len <= STI_READ_COPY_MAX;

    /* A large copy takes too long for a thread that must not wait. */
    if (view->copied && view->nowait && len > STI_READ_COPY_MAX) {
        return STI_E_WOULD_BLOCK;
    }
    if (view->copied || small) {
        return seglog_file_copy(view->file, extent->from, len, !view->copied, view->nowait, out,
                                err);
    }

    if ((flags & STI_READ_MEMORY) != 0) {
        rc = seglog_file_memory(view->file, extent->from, len, view->nowait, &data, err);
    } else if (!view->fresh && extent->trusted_to > extent->from) {
        /* A network thread will send this range, and must not wait for the disk. A check has
         * loaded the batches that are not trusted. */
        rc = view_load(view, extent->from, MIN(extent->to, extent->trusted_to) - extent->from, err);
    }

    if (rc == STI_OK) {
        *out = (struct sti_slice){.data = data,
                                  .len = len,
                                  .owner = seglog_file_lend(view->file),
                                  .file_pos = extent->from,
                                  .fd = view->file->log_fd};
    }

    return rc;
}

/* Make a view trust no batch. */
static void view_distrust(struct seglog_view *view)
{
    view->checked_from = view->checked_to = 0;
    view->appended_from = view->size;
}

/* Store where the reader that began at `offset` continues. @locks part->mu held */
static void save_cursor(struct sti_storage_partition *part, int64_t offset,
                        struct seglog_cursor next)
{
    /* A reader reuses its own cursor, so that it does not displace those of the others. */
    struct seglog_cursor *cursor = NULL;
    for (uint32_t i = 0; i < SEGLOG_CURSORS; i++) {
        if (part->cursors[i].serial == next.serial && part->cursors[i].offset == offset) {
            cursor = &part->cursors[i];
        }
    }

    if (cursor == NULL) {
        cursor = &part->cursors[part->cursor_next++ % SEGLOG_CURSORS];
    }
    *cursor = next;
}

/* Remember what speeds up the next read, after one of `offset` from the file. */
static void record_read(struct sti_storage_partition *part, const struct seglog_view *view,
                        int64_t offset, const struct extent *extent)
{
    const struct seglog_cursor next = {.offset = extent->next_offset,
                                       .serial = view->serial,
                                       .pos = extent->to,
                                       .cold = view->cold};
    const struct seglog_checked read = {.serial = view->serial,
                                        .from_offset = extent->base_offset,
                                        .to_offset = extent->next_offset,
                                        .from_pos = extent->from,
                                        .to_pos = extent->to};

    pthread_mutex_lock(&part->mu);
    seglog_trust_read(part, view, &read);
    save_cursor(part, offset, next);
    seglog_tail_missed(part, view->serial, extent->from);
    pthread_mutex_unlock(&part->mu);
}

/* @return true if the tail cache has served the whole read */
static bool read_cached(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_cursor next = {.serial = seglog_segment_active(part)->serial};
    bool served = seglog_tail_read(part, op, &next.pos);
    if (served) {
        next.offset = op->next_offset;
        save_cursor(part, op->offset, next);
    }
    pthread_mutex_unlock(&part->mu);
    return served;
}

/* Find the batches from `offset` on. The other parameters and the result are as in view_extent. */
static int find_extent(struct sti_storage_partition *part, struct seglog_view *view, int64_t offset,
                       int64_t end_offset, uint64_t max_bytes, bool first_whole,
                       struct extent *extent, struct sti_err *err)
{
    if (view->cursor_hit) {
        extent->from = view->cursor_pos;
        extent->base_offset = offset;
        int rc = view_extent(part, view, end_offset, max_bytes, first_whole, extent, err);

        /* The cursor may point at corrupted bytes that cover no offset. The batch lies after
         * them. */
        bool at_corruption = rc == STI_OK && first_whole && extent->to == extent->from;
        if (!at_corruption) {
            return rc;
        }
    }

    struct sti_batch_header header = {0};
    int rc = seglog_view_locate(part, view, offset, &extent->from, &header, err);
    if (rc != STI_OK) {
        return rc;
    }

    extent->base_offset = header.base_offset;
    extent->first_epoch = header.leader_epoch;
    extent->confirmed = true;
    return view_extent(part, view, end_offset, max_bytes, first_whole, extent, err);
}

/* Find the batches from `offset` on, and fill the next slice of `op` without counting it.
 * @return STI_E_END if nothing more fits; otherwise as view_extent and view_slice */
static int view_read(struct sti_storage_partition *part, struct seglog_view *view,
                     struct sti_storage_read *op, int64_t offset, int64_t end,
                     struct extent *extent, struct sti_err *err)
{
    uint64_t bytes_max = op->max_bytes - op->bytes;
    if (view->copied && bytes_max > COPY_MAX) {
        bytes_max = COPY_MAX;
    }

    *extent = (struct extent){.next_offset = offset};
    bool first = op->slice_count == 0;
    int rc = find_extent(part, view, offset, end, bytes_max, first, extent, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (extent->to <= extent->from) {
        return STI_E_END;
    }

    if (extent->last_epoch == EPOCH_UNKNOWN) {
        rc = extent_epoch(view, extent, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return view_slice(view, extent, op->flags, &op->slices[op->slice_count], err);
}

/* Read one slice and advance *offset. *offset is unchanged if nothing more fits. */
static int read_one(struct sti_storage_partition *part, struct sti_storage_read *op, int64_t end,
                    int64_t *offset, struct sti_err *err)
{
    struct seglog_view view;
    int rc = seglog_view_open(part, *offset, (op->flags & STI_READ_NO_WAIT) != 0, &view, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (view.at_end) { /* the log was truncated meanwhile */
        seglog_file_unref(view.file);
        return STI_OK;
    }

    /* Even cached pages can start read-ahead, which may wait. */
    if (view.cold && view.nowait) {
        seglog_file_unref(view.file);
        return STI_E_WOULD_BLOCK;
    }

    /* Read-ahead gets the next pages of a cold reader from the disk, also trusted ones. */
    if (view.cold) {
        view_distrust(&view);
    }
    view.keeps_index = true;

    /* At the limits of files and maps, a reader gets a bounded copy instead of an error. */
    view.copied = !seglog_file_may_lend(view.file) ||
                  ((op->flags & STI_READ_MEMORY) != 0 && !seglog_file_may_map(view.file));

    struct extent extent;
    bool may_use_disk = !view.fresh || !view.nowait;
    long blocks_before = may_use_disk ? thread_blocks_read() : 0;
    rc = view_read(part, &view, op, *offset, end, &extent, err);
    bool used_disk = may_use_disk && thread_blocks_read() > blocks_before;

    /* Trusted pages were evicted, and the disk may return other bytes. Even a read that would block
     * has started to load them. */
    if (used_disk && seglog_view_trusted_end(&view, extent.from) > extent.from) {
        seglog_trust_revoke(part, &view);
        if (rc == STI_OK) {
            sti_slice_release(&op->slices[op->slice_count]);
            view_distrust(&view);
            rc = view_read(part, &view, op, *offset, end, &extent, err);
        }
    }

    if (rc == STI_OK) {
        op->slice_count++;
        op->bytes += extent.to - extent.from;
        op->next_offset = extent.next_offset;
        op->last_epoch = extent.last_epoch;

        /* A reader that has needed the disk stays cold until it has caught up. */
        view.cold = (view.cold || (used_disk && !view.nowait)) && extent.next_offset < end;
        record_read(part, &view, *offset, &extent);
        *offset = extent.next_offset;
    }

    seglog_file_unref(view.file);
    return rc == STI_E_END ? STI_OK : rc;
}

int seglog_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    if (read_cached(part, op)) {
        op->done(op, STI_OK, NULL);
        return STI_OK;
    }

    struct sti_err err = {0};
    int64_t offset = op->offset;
    uint64_t copied = seglog_pread_total();
    int64_t end = op->end_offset;

    op->slice_count = 0;
    op->bytes = 0;
    op->next_offset = offset;
    op->last_epoch = -1;

    int rc = seglog_read_bounds(part, offset, &end, &err);
    while (rc == STI_OK && offset < end && op->slice_count < op->slice_max) {
        /* The first batch is returned even if max_bytes is 0. */
        if (op->bytes >= op->max_bytes && op->slice_count > 0) {
            break;
        }

        int64_t before = offset;
        rc = read_one(part, op, end, &offset, &err);
        if (offset == before) {
            break;
        }
    }

    if (op->slice_count > 0) {
        rc = STI_OK; /* the next read reports the error */
    }

    sti_metric_add(part->store->metrics.read_bytes, seglog_pread_total() - copied);
    if (rc == STI_E_WOULD_BLOCK) {
        /* `done` is not called: the caller repeats the read on a thread that may wait. */
        return rc;
    }

    sti_metric_add(part->store->metrics.slice_bytes, op->bytes);
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    return STI_OK;
}

/* ---- headers ------------------------------------------------------------------------------- */

/* Visit the headers of the view's segment from offset *next on, and advance *next. */
static int visit_headers(struct sti_storage_partition *part, struct seglog_view *view,
                         int64_t *next, int64_t end_offset,
                         int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                         struct sti_err *err)
{
    struct seglog_iter s;
    struct sti_batch_header header;
    uint32_t pos;
    int rc = seglog_view_locate(part, view, *next, &pos, &header, err);

    seglog_iter_init(&s, view, pos, view->size);
    while (rc == STI_OK && header.base_offset < end_offset) {
        int stop = visit(arg, &header);
        if (stop != 0) {
            return stop;
        }

        seglog_iter_advance(&s, &header);
        *next = s.expected;

        rc = seglog_iter_next(part, view, &s, *next, &header, err);

        /* The iterator skips corruption, but the visitor must not miss batches silently. */
        if (rc == STI_OK && header.base_offset != *next) {
            return seglog_view_data_loss(part, view, *next, header.base_offset, s.pos, err);
        }
        if (rc == STI_E_END && *next != view->end_offset) {
            return seglog_view_data_loss(part, view, *next, view->end_offset, s.pos, err);
        }
    }

    if (rc == STI_OK) {
        *next = end_offset;
    }
    return rc == STI_E_END ? STI_OK : rc;
}

/* Like visit_headers, from the tail cache. *next is unchanged if it is not cached.
 * @return STI_OK, or the result of `visit` */
static int visit_cached(struct sti_storage_partition *part, int64_t *next, int64_t end_offset,
                        int (*visit)(void *arg, const struct sti_batch_header *header), void *arg)
{
    struct sti_slice copy;
    struct sti_storage_read op = {
        .offset = *next, .end_offset = end_offset, .max_bytes = UINT64_MAX, .slices = &copy};
    struct sti_batch_header header;
    uint32_t end_pos;
    int rc = STI_OK;

    /* Take a copy, so that `visit` runs without the lock. */
    pthread_mutex_lock(&part->mu);
    bool cached = seglog_tail_read(part, &op, &end_pos);
    pthread_mutex_unlock(&part->mu);

    if (!cached) {
        return STI_OK;
    }

    for (size_t pos = 0; rc == STI_OK && pos < copy.len; pos += header.total_len) {
        if (sti_batch_header_decode(copy.data + pos, copy.len - pos, &header, NULL) != STI_OK) {
            break;
        }

        *next = sti_batch_last_offset(&header) + 1;
        rc = visit(arg, &header);
    }

    sti_slice_release(&copy);
    return rc;
}

int seglog_headers(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                   int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                   struct sti_err *err)
{
    int rc = seglog_read_bounds(part, offset, &end_offset, err);
    if (rc == STI_OK) {
        rc = visit_cached(part, &offset, end_offset, visit, arg);
    }

    while (rc == STI_OK && offset < end_offset) {
        struct seglog_view view;
        rc = seglog_view_open(part, offset, SEGLOG_MAY_WAIT, &view, err);
        if (rc == STI_OK && view.at_end) { /* the log was truncated meanwhile */
            end_offset = offset;
        } else if (rc == STI_OK) {
            rc = visit_headers(part, &view, &offset, end_offset, visit, arg, err);
        }
        seglog_file_unref(view.file);
    }

    return rc;
}
