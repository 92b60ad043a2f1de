/* trust.c -- remembers which batches a read need not check, and checks ahead of fast readers.
 *
 * A batch is "trusted" for about TRUST_US after this process has appended or checked it. That time
 * is short, because Linux does not report the eviction of a page, after which the disk may return
 * other bytes. A read that notices an eviction ends the trust early (read.c).
 *
 * A segment has one range of appended batches, which reaches its end. A partition has a few ranges
 * of checked batches, so that readers in different places do not displace each other.
 *
 * A check takes about as long as sending the batches. So while a reader's records are being sent, a
 * job checks the next ones. Its lead grows with what the reader has taken, so that little is
 * checked in vain. The job uses only cached pages and reports nothing: after any failure it stops,
 * and the reader checks that batch itself.
 */
#include <stdlib.h>

#include "view.h"

enum {
    TRUST_US = 10000000,
    CHECK_BUF = 128 << 10, /* fits into the cache of a processor */
    AHEAD_READS = 4,       /* the largest lead of the job, in reads */
    AHEAD_STEP = 1 << 20   /* the bytes of one run of the job */
};

int seglog_iter_check(struct seglog_iter *s, struct sti_batch_header *header, uint32_t limit,
                      uint8_t **buf, struct sti_err *err)
{
    struct sti_log_walk *walk = &s->walk.log;
    uint64_t walk_limit = walk->limit;

    /* Read no more than the caller can need, which includes the next header. */
    uint64_t end = MIN(MAX(limit, s->pos + header->total_len) + STI_BATCH_HEADER_LEN, walk_limit);

    /* A map would be no faster than this copy, and would turn a disk error into SIGBUS. */
    if (*buf == NULL) {
        size_t capacity = (size_t)MIN(end - s->pos, (uint64_t)CHECK_BUF);
        *buf = xmalloc(capacity);
        sti_log_walk_init(walk, walk->read, walk->ctx, *buf, capacity, walk_limit);
    }

    walk->limit = end;
    int rc = sti_log_walk_prove(walk, s->pos, header, err);
    walk->limit = walk_limit;
    return rc;
}

/* ---- trusted ranges ------------------------------------------------------------------------- */

void seglog_trust_appended(struct seglog_segment *seg, uint64_t now_us)
{
    /* The range is renewed after half of its time, and keeps what came since the renewal before. So
     * a reader that lags by less than that half never leaves it. */
    if (now_us + TRUST_US / 2 >= seg->appended_until_us) {
        seg->appended_from = now_us < seg->appended_until_us ? seg->appended_next : seg->size;
        seg->appended_next = seg->size;
        seg->appended_until_us = now_us + TRUST_US;
    }
}

/* The trusted range that has `offset` or ends at it, and reaches furthest; NULL if there is none.
 * @locks part->mu held */
static struct seglog_checked *find_checked(struct sti_storage_partition *part, uint64_t serial,
                                           int64_t offset, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct seglog_checked *found = NULL;

    for (uint32_t i = 0; i < SEGLOG_CURSORS; i++) {
        struct seglog_checked *range = &part->checked[i];
        bool matches = range->serial == serial && now_us < range->until_us &&
                       offset >= range->from_offset && offset <= range->to_offset;
        if (matches && (found == NULL || range->to_pos > found->to_pos)) {
            found = range;
        }
    }
    return found;
}

void seglog_trust_view(struct sti_storage_partition *part, const struct seglog_segment *seg,
                       int64_t offset, uint64_t now_us, struct seglog_view *view)
{
    const struct seglog_checked *range = find_checked(part, seg->serial, offset, now_us);

    view->checked_from = range != NULL ? range->from_pos : 0;
    view->checked_to = range != NULL ? range->to_pos : 0;
    view->appended_from = now_us < seg->appended_until_us ? seg->appended_from : seg->size;
}

void seglog_trust_revoke(struct sti_storage_partition *part, const struct seglog_view *view)
{
    pthread_mutex_lock(&part->mu);
    struct seglog_segment *seg = part->segs[seglog_segment_find(part, view->base_offset)];
    if (seg->serial == view->serial) {
        seg->appended_until_us = 0;
    }

    for (uint32_t i = 0; i < SEGLOG_CURSORS; i++) {
        if (part->checked[i].serial == view->serial) {
            part->checked[i] = (struct seglog_checked){0};
        }
    }
    pthread_mutex_unlock(&part->mu);
}

/* ---- checking ahead ------------------------------------------------------------------------- */

/* Check the next batches after a range, and add them to it. The last batch of the segment is left
 * to the reader, which also compares its offset with the end of the segment. */
static void extend_range(struct sti_storage_partition *part, struct seglog_checked *range)
{
    struct seglog_view view;
    struct seglog_iter s;
    struct sti_batch_header header;
    uint8_t *buf = NULL;

    if (seglog_view_open(part, range->to_offset, /* nowait */ true, &view, NULL) != STI_OK) {
        return;
    }

    uint32_t limit = range->to_pos + MIN(range->wanted_pos - range->to_pos, (uint32_t)AHEAD_STEP);
    seglog_iter_init(&s, &view, range->to_pos, view.size);
    s.expected = range->to_offset;

    while (view.serial == range->serial && s.pos < limit) {
        bool may_check = seglog_walk_header(&s.walk, s.pos, &header, NULL) == STI_OK &&
                         seglog_iter_follows(&s, &header) && s.pos + header.total_len < view.size;
        if (!may_check || seglog_iter_check(&s, &header, limit, &buf, NULL) != STI_OK) {
            break;
        }
        seglog_iter_advance(&s, &header);
    }

    range->to_pos = s.pos;
    range->to_offset = s.expected;
    free(buf);
    seglog_file_unref(view.file);
}

/* The range that the job should extend next, or NULL. The ranges take turns.
 * @locks part->mu held */
static struct seglog_checked *next_wanted(struct sti_storage_partition *part, uint32_t first)
{
    STI_ASSERT_LOCKED(&part->mu);

    for (uint32_t i = 0; i < SEGLOG_CURSORS && !part->closing; i++) {
        struct seglog_checked *range = &part->checked[(first + i) % SEGLOG_CURSORS];
        if (range->wanted_pos > range->to_pos) {
            return range;
        }
    }
    return NULL;
}

static void ahead_run(struct seglog_job *job)
{
    struct sti_storage_partition *part = job->part;
    uint64_t copied = seglog_pread_total();

    pthread_mutex_lock(&part->mu);
    struct seglog_checked *range = next_wanted(part, part->ahead_turn++);
    if (range != NULL) {
        struct seglog_checked result = *range;
        uint32_t from_pos = range->to_pos;

        pthread_mutex_unlock(&part->mu);
        extend_range(part, &result);
        pthread_mutex_lock(&part->mu);

        /* Meanwhile a reader may have extended the range, or replaced it by another one. */
        bool same = range->serial == result.serial && range->until_us == result.until_us &&
                    range->from_pos == result.from_pos && range->to_pos >= from_pos;
        if (same && result.to_pos == from_pos) {
            range->wanted_pos = 0;
        } else if (same && result.to_pos > range->to_pos) {
            range->to_pos = result.to_pos;
            range->to_offset = result.to_offset;
        }
    }

    sti_metric_add(part->store->metrics.read_bytes, seglog_pread_total() - copied);
    if (next_wanted(part, 0) != NULL) {
        seglog_job_post(job, &part->store->reads);
    } else {
        atomic_store(&job->state, SEGLOG_JOB_IDLE);
    }
    pthread_cond_broadcast(&part->changed);
    pthread_mutex_unlock(&part->mu);
}

/* Start the job if the reader of `read` comes near the end of its range. @locks part->mu held */
static void check_ahead(struct sti_storage_partition *part, const struct seglog_view *view,
                        const struct seglog_checked *read, struct seglog_checked *range)
{
    uint64_t len = read->to_pos - read->from_pos;
    uint64_t lead = MIN(AHEAD_READS * len, read->from_pos - range->from_pos);

    /* A small check is cheaper than the job. Checks of a cold reader overlap with read-ahead. */
    if (len <= STI_READ_COPY_MAX || view->cold || part->closing) {
        return;
    }

    bool is_ahead = range->to_pos > read->to_pos + lead / 2 || range->to_pos >= view->appended_from;
    if (lead == 0 || is_ahead) {
        return;
    }

    range->wanted_pos = (uint32_t)MIN(read->to_pos + lead, view->appended_from);
    if (part->ahead_job == NULL) {
        part->ahead_job = seglog_job_new(part->store, part, ahead_run);
    }
    if (atomic_load(&part->ahead_job->state) == SEGLOG_JOB_IDLE) {
        seglog_job_post(part->ahead_job, &part->store->reads);
    }
}

void seglog_trust_read(struct sti_storage_partition *part, const struct seglog_view *view,
                       const struct seglog_checked *read)
{
    if (read->from_pos >= view->appended_from) {
        return;
    }

    uint64_t now_us = sti_now_us(part->store->host);
    uint32_t checked_from = seglog_view_trusted_end(view, read->from_pos);
    struct seglog_checked *range = find_checked(part, view->serial, read->from_offset, now_us);

    /* Only a check starts a range, and nothing extends its time. */
    if (range == NULL && checked_from == read->from_pos) {
        range = &part->checked[0];
        for (uint32_t i = 1; i < SEGLOG_CURSORS; i++) {
            range = part->checked[i].until_us < range->until_us ? &part->checked[i] : range;
        }

        *range = *read;
        range->until_us = now_us + TRUST_US;
    }
    if (range == NULL) {
        return;
    }

    bool touches = read->from_pos >= range->from_pos && checked_from <= range->to_pos;
    if (touches && read->to_pos > range->to_pos) {
        range->to_pos = read->to_pos;
        range->to_offset = read->to_offset;
    }
    if (touches) {
        check_ahead(part, view, read, range);
    }
}
