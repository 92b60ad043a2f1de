/* view.h -- a reader's snapshot of one segment, and the search for a batch in it.
 *
 * A view is taken under part->mu and then used without a lock. It holds a reference to the file, so
 * the data stays readable if the segment is deleted. A view belongs to one thread. Only a view with
 * `nowait` causes STI_E_WOULD_BLOCK.
 */
#ifndef STORAGE_MMAP_VIEW_H
#define STORAGE_MMAP_VIEW_H

#include "storage_mmap.h"

/* A snapshot of a segment. Fields without a comment are copies from struct seglog_segment. */
struct seglog_view {
    struct seglog_file *file; /* a reference, or NULL */
    int64_t base_offset;
    int64_t end_offset; /* the offset after the last published batch */
    uint64_t serial;
    uint32_t size;
    uint32_t index_count;
    uint32_t cursor_pos;               /* position of the requested offset, if cursor_hit */
    int32_t last_epoch;                /* leader epoch of the segment's last batch */
    uint32_t checked_from, checked_to; /* trusted batches around the requested offset */
    uint32_t appended_from;            /* trusted batches at the end; `size`: none */
    bool active, cursor_hit, nowait;
    bool cold; /* as in struct seglog_cursor */
    bool unscanned, unverified;
    bool keeps_index; /* more reads will follow: leave the index of the active segment open */
    bool fresh;       /* cursor_hit, and all bytes from there on have just been written */
    bool at_end;      /* the requested offset is the end of the log */
    bool copied;      /* there are too many maps or lent files: return a copy */
};

/* The end of the trusted batches that begin at `pos`; `pos` if there are none. */
static inline uint32_t seglog_view_trusted_end(const struct seglog_view *view, uint32_t pos)
{
    if (pos >= view->checked_from && pos < view->checked_to) {
        pos = view->checked_to;
    }
    return pos >= view->appended_from ? view->size : pos;
}

/* An iterator over the batch headers of a segment. */
struct seglog_iter {
    struct seglog_walk walk;
    uint32_t pos;     /* position of the next batch */
    uint32_t prev;    /* position of the previous batch, or `pos` */
    int64_t expected; /* the base offset that the next batch must have; -1: unknown */
    int64_t prev_base;
};

/* Start at position `pos`. The iterator reads nothing at or after position `limit`. */
static inline void seglog_iter_init(struct seglog_iter *s, const struct seglog_view *view,
                                    uint32_t pos, uint64_t limit)
{
    seglog_walk_init(&s->walk, view->file->log_fd, limit, view->nowait);
    s->pos = s->prev = pos;
    s->expected = pos == 0 ? view->base_offset : -1;
}

/* Move past the batch at s->pos, whose header is `header`. */
static inline void seglog_iter_advance(struct seglog_iter *s, const struct sti_batch_header *header)
{
    s->prev = s->pos;
    s->prev_base = header->base_offset;
    s->pos += (uint32_t)header->total_len;
    s->expected = sti_batch_last_offset(header) + 1;
}

/* True if the batch at s->pos has the expected base offset. */
static inline bool seglog_iter_follows(const struct seglog_iter *s,
                                       const struct sti_batch_header *header)
{
    int64_t next = s->expected;
    return seglog_follows(&next, header->base_offset, sti_batch_last_offset(header));
}

/* The place of a corrupted batch. */
struct seglog_bad_batch {
    uint32_t pos;
    int64_t from; /* its first offset */
};

/* Check that `offset` is in the log, and limit *end_offset to the written end.
 * @return STI_OK, STI_E_OFFSET_OUT_OF_RANGE */
[[nodiscard]] int seglog_read_bounds(struct sti_storage_partition *part, int64_t offset,
                                     int64_t *end_offset, struct sti_err *err);
/* Take a view of the segment that holds `offset`. The caller drops view->file, which is NULL after
 * an error.
 * @return STI_OK, STI_E_OFFSET_OUT_OF_RANGE, STI_E_DATA_LOSS, STI_E_WOULD_BLOCK, STI_E_IO,
 * STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY, STI_E_DISK_FULL */
[[nodiscard]] int seglog_view_open(struct sti_storage_partition *part, int64_t offset, bool nowait,
                                   struct seglog_view *view, struct sti_err *err);
/* Return `pos`, or the end of the known corrupted range that contains it.
 * @param clip  out: the start of the next corrupted range, or the size of the segment */
uint32_t seglog_view_skip_corruption(struct sti_storage_partition *part,
                                     const struct seglog_view *view, uint32_t pos, uint32_t *clip);
/* Like seglog_index_floor, for both the pending entries and the file. *pos is 0 if nothing is
 * found.
 * @return STI_OK, STI_E_WOULD_BLOCK */
[[nodiscard]] int seglog_view_floor(struct sti_storage_partition *part, struct seglog_view *view,
                                    uint32_t key, bool by_pos, uint32_t *rel_offset, uint32_t *pos);
/* Set *valid if an index entry points to a batch whose last offset is `rel_offset`.
 * @return STI_OK, STI_E_WOULD_BLOCK */
[[nodiscard]] int seglog_view_check_entry(struct seglog_walk *walk, const struct seglog_view *view,
                                          uint32_t rel_offset, uint32_t pos, bool *valid);
/* Use the index to find a position at or before the batch with `offset`. A wrong entry yields
 * position 0, or causes a rebuild if the segment is closed and the view may wait.
 * @return STI_OK, STI_E_WOULD_BLOCK */
[[nodiscard]] int seglog_view_index_start(struct sti_storage_partition *part,
                                          struct seglog_view *view, struct seglog_walk *walk,
                                          int64_t offset, uint32_t *pos);
/* Describe the corrupted offsets [from, to) in `err`. @return STI_E_DATA_LOSS */
[[nodiscard]] int seglog_view_data_loss(const struct sti_storage_partition *part,
                                        const struct seglog_view *view, int64_t from, int64_t to,
                                        uint32_t pos, struct sti_err *err);
/* Find the corrupted batch when there is no valid header at s->pos. It is the previous batch if
 * that one fails its CRC, because a wrong length or offset there misleads the iterator.
 * @return STI_OK, STI_E_WOULD_BLOCK, STI_E_IO */
[[nodiscard]] int seglog_iter_find_bad(struct seglog_view *view, const struct seglog_iter *s,
                                       struct seglog_bad_batch *out, struct sti_err *err);
/* Move to the first valid batch after `bad`, and return its header.
 * @return STI_OK; STI_E_DATA_LOSS (there is none, or `offset` was skipped); STI_E_WOULD_BLOCK;
 * STI_E_IO */
[[nodiscard]] int seglog_iter_skip_bad(struct sti_storage_partition *part, struct seglog_view *view,
                                       struct seglog_iter *s, const struct seglog_bad_batch *bad,
                                       int64_t offset, struct sti_batch_header *header,
                                       struct sti_err *err);
/* Read the header of the next batch, skipping corrupted ranges.
 * @return STI_OK; STI_E_END; STI_E_DATA_LOSS (as seglog_iter_skip_bad); STI_E_WOULD_BLOCK;
 *         STI_E_IO */
[[nodiscard]] int seglog_iter_next(struct sti_storage_partition *part, struct seglog_view *view,
                                   struct seglog_iter *s, int64_t offset,
                                   struct sti_batch_header *header, struct sti_err *err);
/* Find the position and header of the batch that contains `offset`, which is in the view.
 * @return STI_OK, STI_E_WOULD_BLOCK, STI_E_DATA_LOSS, STI_E_IO */
[[nodiscard]] int seglog_view_locate(struct sti_storage_partition *part, struct seglog_view *view,
                                     int64_t offset, uint32_t *pos, struct sti_batch_header *header,
                                     struct sti_err *err);

/* ---- trust.c */
/* Check the CRC of the batch at s->pos, whose header is `header`. The first call gives the iterator
 * a large buffer, so that the following batches up to position `limit` need few system calls.
 * @param buf  NULL at first; returned: that buffer, which the caller frees
 * @return STI_OK, STI_E_WOULD_BLOCK, STI_E_DATA_LOSS, STI_E_IO */
[[nodiscard]] int seglog_iter_check(struct seglog_iter *s, struct sti_batch_header *header,
                                    uint32_t limit, uint8_t **buf, struct sti_err *err);
/* Set the trusted ranges of a view for a read of `offset`. @locks part->mu held */
void seglog_trust_view(struct sti_storage_partition *part, const struct seglog_segment *seg,
                       int64_t offset, uint64_t now_us, struct seglog_view *view);
/* Record a read, which has checked the batches that its view does not trust.
 * @locks part->mu held */
void seglog_trust_read(struct sti_storage_partition *part, const struct seglog_view *view,
                       const struct seglog_checked *read);
/* Make later views of the same segment trust nothing. @locks part->mu not held */
void seglog_trust_revoke(struct sti_storage_partition *part, const struct seglog_view *view);

#endif /* STORAGE_MMAP_VIEW_H */
