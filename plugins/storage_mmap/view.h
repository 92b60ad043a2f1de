/* view.h -- a reader's snapshot of one segment, and the search for a batch in it. */
#ifndef STORAGE_MMAP_VIEW_H
#define STORAGE_MMAP_VIEW_H

#include "storage_mmap.h"

struct smm_view {
    struct smm_file *file; /* a reference, or NULL */
    int64_t base_offset;
    int64_t end_offset; /* of what the segment has published */
    uint64_t serial;
    uint32_t size;
    uint32_t index_count;
    uint32_t cursor_pos; /* where `offset` begins, if cursor_hit */
    int32_t last_epoch;  /* of the last batch of the segment */
    uint32_t checked_from, checked_to;
    bool active, cursor_hit, nowait;
    bool unverified; /* the file has not been looked at yet */
    bool at_end;     /* the log ends at the offset: there is nothing to find */
    bool copied; /* slow readers hold too many files: the bytes are handed out without this one */
};

/* A way along the headers of a segment. */
struct smm_iter {
    struct smm_walk walk;
    uint32_t pos;     /* of the batch that comes */
    uint32_t prev;    /* of the one before, or pos */
    int64_t expected; /* base offset of the batch that comes, -1: not known */
    int64_t prev_base;
};

static inline void smm_iter_init(struct smm_iter *s, const struct smm_view *view, uint32_t pos,
                                 uint64_t limit)
{
    smm_walk_init(&s->walk, view->file->log_fd, limit, view->nowait);
    s->pos = s->prev = pos;
    s->expected = pos == 0 ? view->base_offset : -1;
}

static inline void smm_iter_advance(struct smm_iter *s, const struct sti_batch_header *header)
{
    s->prev = s->pos;
    s->prev_base = header->base_offset;
    s->pos += (uint32_t)header->total_len;
    s->expected = sti_batch_last_offset(header) + 1;
}

/* Is the batch at s->pos one that belongs there? */
static inline bool smm_iter_follows(const struct smm_iter *s, const struct sti_batch_header *header)
{
    int64_t next = s->expected;
    return smm_follows(&next, header->base_offset, sti_batch_last_offset(header));
}

/* A batch that does not hold. */
struct smm_bad_batch {
    uint32_t pos;
    int64_t from; /* its first offset */
};

int smm_read_bounds(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                    struct sti_err *err);
int smm_view_open(struct sti_storage_partition *part, int64_t offset, bool nowait,
                  struct smm_view *view, struct sti_err *err);
uint32_t smm_view_skip_damage(struct sti_storage_partition *part, const struct smm_view *view,
                              uint32_t pos, uint32_t *clip);
int smm_view_floor(struct sti_storage_partition *part, struct smm_view *view, uint32_t key,
                   bool by_pos, uint32_t *rel_offset, uint32_t *pos);
int smm_view_check_entry(struct smm_walk *walk, const struct smm_view *view, uint32_t rel_offset,
                         uint32_t pos, bool *valid);
int smm_view_index_start(struct sti_storage_partition *part, struct smm_view *view,
                         struct smm_walk *walk, int64_t offset, uint32_t *pos);
int smm_view_data_loss(const struct sti_storage_partition *part, const struct smm_view *view,
                       int64_t from, int64_t to, uint32_t pos, struct sti_err *err);
int smm_iter_find_bad(struct smm_view *view, const struct smm_iter *s, struct smm_bad_batch *out,
                      struct sti_err *err);
int smm_iter_skip_bad(struct sti_storage_partition *part, struct smm_view *view, struct smm_iter *s,
                      const struct smm_bad_batch *bad, int64_t offset,
                      struct sti_batch_header *header, struct sti_err *err);
int smm_iter_next(struct sti_storage_partition *part, struct smm_view *view, struct smm_iter *s,
                  int64_t offset, struct sti_batch_header *header, struct sti_err *err);
int smm_view_locate(struct sti_storage_partition *part, struct smm_view *view, int64_t offset,
                    uint32_t *pos, struct sti_batch_header *header, struct sti_err *err);

#endif /* STORAGE_MMAP_VIEW_H */
