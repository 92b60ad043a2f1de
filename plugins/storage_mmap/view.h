/* view.h -- a reader's snapshot of one segment, and the search for a batch in it. */
#ifndef STORAGE_MMAP_VIEW_H
#define STORAGE_MMAP_VIEW_H

#include "storage_mmap.h"

struct view {
    struct smm_file *file; /* a reference, or NULL */
    int64_t base_offset;
    int64_t end_offset; /* of what the segment has published */
    uint64_t serial;
    uint32_t size;
    uint32_t index_count;
    uint32_t cursor_pos; /* where `offset` begins, if cursor_hit */
    int32_t last_epoch;  /* of the last batch of the segment */
    uint32_t known_from, known_to;
    bool active, cursor_hit, nowait;
    bool listed; /* the file has not been looked at yet */
    bool at_end; /* the log ends at the offset: there is nothing to find */
    bool copied; /* slow readers hold too many files: the bytes are handed out without this one */
};

/* A way along the headers of a segment. */
struct steps {
    struct smm_walk walk;
    uint32_t pos;     /* of the batch that comes */
    uint32_t prev;    /* of the one before, or pos */
    int64_t expected; /* base offset of the batch that comes, -1: not known */
    int64_t prev_base;
};

static inline void steps_init(struct steps *s, const struct view *view, uint32_t pos,
                              uint64_t limit)
{
    smm_walk_init(&s->walk, view->file->log_fd, limit, view->nowait);
    s->pos = s->prev = pos;
    s->expected = pos == 0 ? view->base_offset : -1;
}

static inline void steps_over(struct steps *s, const struct sti_batch_header *header)
{
    s->prev = s->pos;
    s->prev_base = header->base_offset;
    s->pos += (uint32_t)header->total_len;
    s->expected = sti_batch_last_offset(header) + 1;
}

/* Is the batch at s->pos one that belongs there? */
static inline bool steps_fits(const struct steps *s, const struct sti_batch_header *header)
{
    int64_t next = s->expected;
    return smm_follows(&next, header->base_offset, sti_batch_last_offset(header));
}

/* A batch that does not hold. */
struct spoilt {
    uint32_t pos;
    int64_t from; /* its first offset */
};

int bounded_end(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                struct sti_err *err);
int view_open(struct sti_storage_partition *part, int64_t offset, bool nowait, struct view *view,
              struct sti_err *err);
uint32_t skip_damage(struct sti_storage_partition *part, const struct view *view, uint32_t pos,
                     uint32_t *clip);
int view_floor(struct sti_storage_partition *part, struct view *view, uint32_t key, bool by_pos,
               uint32_t *rel_offset, uint32_t *pos);
int entry_holds(struct smm_walk *walk, const struct view *view, uint32_t rel_offset, uint32_t pos,
                bool *holds);
int index_start(struct sti_storage_partition *part, struct view *view, struct smm_walk *walk,
                int64_t offset, uint32_t *pos);
int say_damage(const struct sti_storage_partition *part, const struct view *view, int64_t from,
               int64_t to, uint32_t pos, struct sti_err *err);
int spoilt_at(struct view *view, const struct steps *s, struct spoilt *out, struct sti_err *err);
int go_around(struct sti_storage_partition *part, struct view *view, struct steps *s,
              const struct spoilt *spoilt, int64_t offset, struct sti_batch_header *header,
              struct sti_err *err);
int steps_next(struct sti_storage_partition *part, struct view *view, struct steps *s,
               int64_t offset, struct sti_batch_header *header, struct sti_err *err);
int view_locate(struct sti_storage_partition *part, struct view *view, int64_t offset,
                uint32_t *pos, struct sti_batch_header *header, struct sti_err *err);

#endif /* STORAGE_MMAP_VIEW_H */
