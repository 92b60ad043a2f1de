/* fetch_disk.c -- the turns in which fetches wait for the disk.
 *
 * Many can run at once, because a waiting thread needs no core. But storage also refuses a
 * non-blocking read that only has to reopen a cached file, and such reads keep a core busy. So a
 * client whose recent reads were mostly faster than a disk leaves one core to the others.
 */
#include "broker/requests/fetch.h"
#include "lib/base/owner_key.h"

enum {
    DISK_READ_MIN_US = 100, /* a faster read did not wait for the disk */
    CACHED_US = 200,        /* this much time in cached rows counts as one fast read */
    SCORE_MAX = 16          /* limit on the score, in both directions */
};

/* The score is positive if most recent reads of the client were fast. */
static _Atomic int32_t *score_of(const struct brk_fetch *f)
{
    struct brk_requests *requests = f->broker->requests;
    return &requests
                ->reader_scores[owner_slot(requests->readers, BRK_READER_SLOTS, f->claim.owner)];
}

void brk_fetch_count_read(struct brk_fetch *f, bool was_refused, uint64_t duration_us)
{
    if (!was_refused) { /* a few cached rows must not outweigh the one that has waited */
        f->cached_us += duration_us < DISK_READ_MIN_US ? duration_us : 0;
        if (f->cached_us < CACHED_US) {
            return;
        }
        f->cached_us = duration_us = 0;
    }
    _Atomic int32_t *score = score_of(f);
    /* If two threads count at once, one of the reads may be left out. */
    int32_t next = atomic_load_explicit(score, memory_order_relaxed) +
                   (duration_us < DISK_READ_MIN_US ? 1 : -1);
    if (next >= -SCORE_MAX && next <= SCORE_MAX) {
        atomic_store_explicit(score, next, memory_order_relaxed);
    }
}

static void read_run(struct sti_task *task)
{
    struct brk_fetch *f = STI_CONTAINER_OF(task, struct brk_fetch, turn.task);
    struct broker *broker = f->broker;
    uint64_t owner = f->turn.owner;
    brk_fetch_read_blocking(f);
    fetch_turn_leave(broker, &broker->requests->reading, owner);
}

void brk_fetch_post_read(struct brk_fetch *f)
{
    bool keeps_core = atomic_load_explicit(score_of(f), memory_order_relaxed) > 0;
    fetch_turn_enter(f->broker, &f->broker->requests->reading, &f->turn, f->claim.owner,
                     keeps_core ? turns_cores_but_one() : TURNS_MAX, read_run);
}
