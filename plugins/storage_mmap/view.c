/* view.c -- takes a snapshot of a segment, and finds the batch that contains an offset.
 *
 * The search starts at an index entry and continues along the batch headers. Each index entry is
 * checked against the header that it points to.
 *
 * No CRC covers the base offset and the length of a batch, and an open after a clean close does not
 * read the log. So the search checks that each batch begins where the previous one ends. If not, it
 * finds the next batch that has a valid CRC and a matching successor. Reads of the offsets in
 * between fail with STI_E_DATA_LOSS; later offsets stay readable. verify.c then checks the position
 * again, and marks the partition as corrupt.
 */
#include <fcntl.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "view.h"

enum { RETRIES = 8 };

/* @locks part->mu held */
static int check_range(const struct sti_storage_partition *part, int64_t offset,
                       struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (offset < part->log_start || offset > part->written_end) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%s: offset %" PRId64 " is outside the log, %" PRId64 "..%" PRId64,
                           part->name, offset, part->log_start, part->written_end);
    }
    return STI_OK;
}

int seglog_read_bounds(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                       struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    int rc = check_range(part, offset, err);
    *end_offset = MIN(*end_offset, part->written_end);
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* @locks part->mu held */
static int take_view(struct sti_storage_partition *part, int64_t offset, bool nowait,
                     struct seglog_view *view, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);

    memset(view, 0, sizeof *view);
    view->nowait = nowait;

    int rc = check_range(part, offset, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (uint32_t i = 0; i < part->corruption_count; i++) {
        const struct seglog_corruption *known = &part->corruption[i];
        if (offset >= known->from_offset && offset < known->to_offset) {
            seglog_corruption_text(part, known, err);
            return STI_E_DATA_LOSS;
        }
    }

    uint32_t i = seglog_segment_find(part, offset);
    const struct seglog_segment *seg = part->segs[i];
    view->active = i + 1 == part->seg_count;
    view->at_end = offset == part->written_end;
    view->base_offset = seg->base_offset;
    view->serial = seg->serial;
    view->size = seg->size;
    view->last_epoch = view->active ? part->last_epoch : seg->last_epoch;
    view->unscanned = seg->unscanned;
    view->unverified = seg->unverified;
    view->index_count = view->active ? part->index.flushed : seg->index_count;

    view->end_offset = MIN(seglog_segment_end(part, i), part->written_end);
    for (uint32_t d = 0; d < part->corruption_count; d++) { /* stop before a lost tail */
        const struct seglog_corruption *lost = &part->corruption[d];
        bool behind = lost->base_offset > seg->base_offset || /* a missing segment */
                      (lost->base_offset == seg->base_offset && lost->to_pos >= seg->size);
        if (behind && lost->from_offset < view->end_offset) {
            view->end_offset = lost->from_offset;
        }
    }

    if (seg->file != NULL) {
        view->file = seglog_file_ref(seg->file);
    }

    /* Ignore a cursor at the end of the segment: the next segment may be missing. */
    for (uint32_t c = 0; c < SEGLOG_CURSORS; c++) {
        if (part->cursors[c].serial == seg->serial && part->cursors[c].offset == offset &&
            part->cursors[c].pos < seg->size) {
            view->cursor_hit = true;
            view->cursor_pos = part->cursors[c].pos;
            view->cold = part->cursors[c].cold;
        }
    }

    uint64_t now_us = sti_now_us(part->store->host);
    view->fresh =
        view->cursor_hit && view->cursor_pos >= seg->fresh_from && now_us < seg->fresh_until_us;
    seglog_trust_view(part, seg, offset, now_us, view);
    return STI_OK;
}

int seglog_view_open(struct sti_storage_partition *part, int64_t offset, bool nowait,
                     struct seglog_view *view, struct sti_err *err)
{
    for (int attempt = 0;; attempt++) {
        STI_CRASH_POINT("read.before_view");
        pthread_mutex_lock(&part->mu);
        int rc = take_view(part, offset, nowait, view, err);
        pthread_mutex_unlock(&part->mu);

        if (rc != STI_OK) {
            return rc;
        }

        if (view->file != NULL && !view->unverified) {
            atomic_store_explicit(&view->file->used_us, sti_now_us(part->store->host),
                                  memory_order_relaxed);
            return STI_OK;
        }

        /* Both the open and the verification may need the disk. */
        if (nowait) {
            seglog_file_unref(view->file);
            view->file = NULL;
            return STI_E_WOULD_BLOCK;
        }

        if (view->file == NULL) {
            rc = seglog_file_acquire(part, view->base_offset, view->serial, &view->file, err);
        }
        if (rc == STI_OK && view->unverified) {
            rc = seglog_segment_verify(part, view->base_offset, view->serial, view->file->log_fd,
                                       err);
        }

        if (rc != STI_OK) {
            seglog_file_unref(view->file);
            view->file = NULL;
        }

        if (rc != STI_E_NOT_FOUND) {
            return rc;
        }

        /* The segment was replaced or deleted meanwhile. Another one may have the offset now. */
        if (attempt == RETRIES) {
            return STI_E_OFFSET_OUT_OF_RANGE;
        }
    }
}

uint32_t seglog_view_skip_corruption(struct sti_storage_partition *part,
                                     const struct seglog_view *view, uint32_t pos, uint32_t *clip)
{
    *clip = view->size;
    if (!part->corrupt) {
        return pos;
    }

    pthread_mutex_lock(&part->mu);
    for (uint32_t i = 0; i < part->corruption_count; i++) {
        const struct seglog_corruption *known = &part->corruption[i];
        if (known->base_offset == view->base_offset && pos >= known->from_pos &&
            pos < known->to_pos) {
            pos = known->to_pos;
        }
    }

    for (uint32_t i = 0; i < part->corruption_count; i++) {
        const struct seglog_corruption *known = &part->corruption[i];
        if (known->base_offset == view->base_offset && known->from_pos >= pos &&
            known->from_pos < *clip) {
            *clip = known->from_pos;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return pos;
}

/* ---- index --------------------------------------------------------------------------------- */

int seglog_view_floor(struct sti_storage_partition *part, struct seglog_view *view, uint32_t key,
                      bool by_pos, uint32_t *rel_offset, uint32_t *pos)
{
    *rel_offset = *pos = 0;
    if (view->active) {
        /* After a roll, the pending entries belong to another segment. */
        pthread_mutex_lock(&part->mu);
        bool same = seglog_segment_active(part)->serial == view->serial;
        bool found = same && seglog_index_floor_pending(&part->index, key, by_pos, rel_offset, pos);

        if (same) {
            /* Entries may have moved to the file since the view was taken. */
            view->index_count = part->index.flushed;
        }
        pthread_mutex_unlock(&part->mu);

        if (found) {
            return STI_OK;
        }
    } else if (view->index_count == SEGLOG_INDEX_UNKNOWN) {
        if (view->nowait) {
            return STI_E_WOULD_BLOCK;
        }
        (void)seglog_index_check(part, view->base_offset, view->serial, view->file, view->size,
                                 /* rebuild */ false, &view->index_count, NULL);
    }

    if (view->index_count == 0) {
        return STI_OK;
    }

    int fd = view->file->index_fd;
    int own_fd = -1;
    if (fd < 0 && view->nowait) {
        return STI_E_WOULD_BLOCK;
    }

    if (fd < 0 && view->active && !view->keeps_index) {
        /* A single lookup must not leave an active partition with a second descriptor. */
        fd = own_fd = seglog_part_file(part, view->base_offset, ".index", O_RDONLY);
    } else if (fd < 0) {
        fd = seglog_file_index(part, view->base_offset, view->serial, view->file);
    }

    int rc;
    if (fd < 0) {
        rc = STI_E_IO;
    } else {
        rc = seglog_index_floor(fd, view->index_count, key, by_pos, view->nowait, rel_offset, pos);
    }
    seglog_fd_close(own_fd);

    /* An unreadable index only makes the search start at the beginning. */
    if (rc == STI_E_IO) {
        *rel_offset = *pos = 0;
    }
    return rc == STI_E_WOULD_BLOCK ? rc : STI_OK;
}

int seglog_view_check_entry(struct seglog_walk *walk, const struct seglog_view *view,
                            uint32_t rel_offset, uint32_t pos, bool *valid)
{
    struct sti_batch_header header;
    int rc = seglog_walk_header(walk, pos, &header, NULL);
    *valid =
        rc == STI_OK && sti_batch_last_offset(&header) == view->base_offset + (int64_t)rel_offset;
    return rc == STI_E_WOULD_BLOCK ? rc : STI_OK;
}

/* ---- where a read begins ------------------------------------------------------------------- */

int seglog_view_index_start(struct sti_storage_partition *part, struct seglog_view *view,
                            struct seglog_walk *walk, int64_t offset, uint32_t *pos)
{
    bool valid = true;
    uint32_t rel;
    uint32_t key = (uint32_t)(offset - view->base_offset);

    int rc = seglog_view_floor(part, view, key, SEGLOG_BY_OFFSET, &rel, pos);
    if (rc == STI_OK && *pos > 0) {
        rc = seglog_view_check_entry(walk, view, rel, *pos, &valid);
    }
    if (rc != STI_OK || valid) {
        return rc;
    }

    /* The entry is wrong. A rebuild needs the disk, and the active index belongs to the writer. */
    *pos = 0;
    if (view->active || view->nowait) {
        return STI_OK;
    }

    (void)seglog_index_check(part, view->base_offset, view->serial, view->file, view->size,
                             /* rebuild */ true, &view->index_count, NULL);

    rc = seglog_view_floor(part, view, key, SEGLOG_BY_OFFSET, &rel, pos);
    if (rc == STI_OK && *pos > 0) {
        rc = seglog_view_check_entry(walk, view, rel, *pos, &valid);
        if (!valid) {
            *pos = 0;
        }
    }

    return rc;
}

/* ---- from batch to batch -------------------------------------------------------------------- */

enum {
    SEARCH_BUF = 64 * 1024,
    LOCATE_BUF = 5 * 1024 /* small batches between two index entries need one read */
};

static int view_pread(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got)
{
    const struct seglog_view *view = ctx;
    return seglog_pread(view->file->log_fd, buf, len, pos, view->nowait, got);
}

/* True if the next batch, or the end of the segment, has the offset that follows this batch. */
static bool next_batch_follows(struct sti_log_walk *walk, const struct seglog_view *view,
                               uint64_t pos, const struct sti_batch_header *header)
{
    struct sti_batch_header next;
    int64_t after = sti_batch_last_offset(header) + 1;
    int rc = sti_log_walk_header(walk, pos + header->total_len, &next, NULL);
    if (rc == STI_E_END) {
        return after == view->end_offset;
    }
    return rc == STI_OK && next.base_offset == after;
}

/* Find the next batch at or after *pos that has a valid CRC, a base offset of at least `floor`, and
 * a matching successor.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_WOULD_BLOCK, STI_E_IO */
static int find_valid_batch(struct seglog_view *view, int64_t floor, uint32_t *pos,
                            struct sti_batch_header *header, struct sti_err *err)
{
    struct sti_log_walk walk;
    uint8_t *buf = xmalloc(SEARCH_BUF);
    uint64_t at = *pos;
    uint64_t found = 0;
    int rc;

    /* A valid CRC is not enough: it does not cover the offset, and a record may contain a batch. */
    sti_log_walk_init(&walk, view_pread, view, buf, SEARCH_BUF, view->size);
    do {
        rc = sti_log_walk_find(&walk, at, floor, &found, header, err);
        at = found + 1;
    } while (rc == STI_OK && !next_batch_follows(&walk, view, found, header));

    *pos = (uint32_t)found;
    free(buf);
    return rc;
}

/* Check the CRC of the batch at `pos`. @return as sti_log_walk_prove */
static int check_crc_at(struct seglog_view *view, uint32_t pos, struct sti_err *err)
{
    struct sti_log_walk walk;
    struct sti_batch_header header;

    uint8_t *buf = xmalloc(SEARCH_BUF);

    sti_log_walk_init(&walk, view_pread, view, buf, SEARCH_BUF, view->size);
    int rc = sti_log_walk_prove(&walk, pos, &header, err);
    free(buf);
    return rc;
}

int seglog_view_data_loss(const struct sti_storage_partition *part, const struct seglog_view *view,
                          int64_t from, int64_t to, uint32_t pos, struct sti_err *err)
{
    return sti_err_set(err, STI_E_DATA_LOSS,
                       "%s: offsets %" PRId64 " to %" PRId64 " are corrupted (segment %020" PRId64
                       ", position %" PRIu32 ")",
                       part->name, from, to - 1, view->base_offset, pos);
}

int seglog_iter_find_bad(struct seglog_view *view, const struct seglog_iter *s,
                         struct seglog_bad_batch *out, struct sti_err *err)
{
    *out = (struct seglog_bad_batch){.pos = s->pos,
                                     .from = s->expected >= 0 ? s->expected : view->base_offset};
    if (s->prev < s->pos) {
        int rc = check_crc_at(view, s->prev, err);
        if (rc == STI_E_DATA_LOSS) {
            *out = (struct seglog_bad_batch){.pos = s->prev, .from = s->prev_base};
        } else if (rc != STI_OK) {
            return rc;
        }
    }
    return STI_OK;
}

int seglog_iter_skip_bad(struct sti_storage_partition *part, struct seglog_view *view,
                         struct seglog_iter *s, const struct seglog_bad_batch *bad, int64_t offset,
                         struct sti_batch_header *header, struct sti_err *err)
{
    uint32_t pos = bad->pos + 1;
    int rc = find_valid_batch(view, bad->from, &pos, header, err);
    if (rc == STI_E_NOT_FOUND) {
        return seglog_view_data_loss(part, view, bad->from, view->end_offset, bad->pos, err);
    }
    if (rc == STI_OK && offset < header->base_offset) {
        return seglog_view_data_loss(part, view, bad->from, header->base_offset, bad->pos, err);
    }

    if (rc == STI_OK) {
        s->pos = s->prev = pos;
        s->expected = header->base_offset;
    }
    return rc;
}

int seglog_iter_next(struct sti_storage_partition *part, struct seglog_view *view,
                     struct seglog_iter *s, int64_t offset, struct sti_batch_header *header,
                     struct sti_err *err)
{
    uint32_t clip;
    uint32_t at = seglog_view_skip_corruption(part, view, s->pos, &clip);
    if (at != s->pos) { /* a known corrupted range was skipped */
        s->pos = s->prev = at;
        s->expected = -1;
    }

    int rc = seglog_walk_header(&s->walk, s->pos, header, err);
    bool invalid = rc == STI_E_DATA_LOSS || (rc == STI_OK && !seglog_iter_follows(s, header));
    if (!invalid) {
        return rc;
    }

    struct seglog_bad_batch bad;
    rc = seglog_iter_find_bad(view, s, &bad, err);
    if (rc != STI_OK) {
        return rc;
    }

    seglog_verify_schedule(part, view->base_offset, view->serial, bad.pos);
    s->pos = s->prev = bad.pos;
    return seglog_iter_skip_bad(part, view, s, &bad, offset, header, err);
}

/* Confirm that the batch at s->pos contains `offset`. Its last offset may be corrupted, so the next
 * batch or the CRC must agree. A corrupted batch is skipped.
 * @return as seglog_iter_next */
static int confirm_batch(struct sti_storage_partition *part, struct seglog_view *view,
                         struct seglog_iter *s, int64_t offset, struct sti_batch_header *header,
                         struct sti_err *err)
{
    if (header->base_offset == offset || next_batch_follows(&s->walk.log, view, s->pos, header)) {
        return STI_OK;
    }

    int rc = check_crc_at(view, s->pos, err);
    if (rc != STI_E_DATA_LOSS) {
        return rc;
    }

    seglog_verify_schedule(part, view->base_offset, view->serial, s->pos);
    struct seglog_bad_batch bad = {.pos = s->pos, .from = header->base_offset};
    return seglog_iter_skip_bad(part, view, s, &bad, offset, header, err);
}

int seglog_view_locate(struct sti_storage_partition *part, struct seglog_view *view, int64_t offset,
                       uint32_t *pos, struct sti_batch_header *header, struct sti_err *err)
{
    struct seglog_iter s;
    uint8_t buf[LOCATE_BUF];

    seglog_iter_init(&s, view, 0, view->size);
    *pos = 0;
    int rc = STI_OK;

    if (offset > view->base_offset) {
        sti_log_walk_init(&s.walk.log, view_pread, view, buf, sizeof buf, view->size);
        rc = seglog_view_index_start(part, view, &s.walk, offset, pos);
        s.pos = s.prev = *pos;
        s.expected = *pos == 0 ? view->base_offset : -1;
    }

    while (rc == STI_OK) {
        rc = seglog_iter_next(part, view, &s, offset, header, err);
        if (rc == STI_OK && sti_batch_last_offset(header) >= offset) {
            rc = confirm_batch(part, view, &s, offset, header, err);
        }

        /* Compare again, because confirm_batch may have moved on to another batch. */
        if (rc != STI_OK || sti_batch_last_offset(header) >= offset) {
            break;
        }
        seglog_iter_advance(&s, header);
    }

    *pos = s.pos;
    if (rc == STI_E_END || (rc == STI_OK && header->base_offset > offset)) {
        /* The offset is in the view, but no batch has it. */
        seglog_verify_schedule(part, view->base_offset, view->serial, s.pos);
        int64_t from = s.expected >= 0 && s.expected <= offset ? s.expected : offset;
        int64_t to = rc == STI_OK ? header->base_offset : view->end_offset;
        rc = seglog_view_data_loss(part, view, from, to, s.pos, err);
    }

    return rc;
}
