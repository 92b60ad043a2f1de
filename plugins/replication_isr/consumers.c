/* consumers.c -- decides whether a follower may serve consumers.
 *
 * A follower and its leader exchange a fetch at least every fetch_wait_ms. When that exchange is
 * overdue, the leader first stops sending consumers to the follower, and the follower later sends
 * them back. So no consumer goes back and forth.
 */
#include "isr.h"

enum {
    REDIRECT_GRACE_US = 500000, /* with the default fetch_wait_ms: 1 s after the last fetch */
    SERVE_GRACE_US = 1500000,   /* likewise 2 s after the last response */
    CONSUMERS_US = 10000000     /* a partition has consumers for this long after a read */
};

/* True if the session of a replica is current, and its next fetch is not overdue. */
static bool has_fetched_recently(const struct isr_replica *r)
{
    struct isr_responder *responder = r->responder;

    pthread_mutex_lock(&responder->mu);
    bool recent = r->session == atomic_load(&responder->session) &&
                  sti_now_us(r->part->isr->host) < responder->deadline_us + REDIRECT_GRACE_US;
    pthread_mutex_unlock(&responder->mu);
    return recent;
}

bool isr_can_redirect(struct sti_replication_partition *opaque, int32_t node, int64_t offset)
{
    struct isr_partition *part = (struct isr_partition *)(void *)opaque;

    pthread_mutex_lock(&part->mu);
    const struct isr_replica *r = part->leads ? isr_replica_of(part, node) : NULL;
    bool serves = r != NULL && r->can_serve && r->matched && !r->lost;
    bool has_offset = serves && r->log_start <= offset && offset <= r->written_end;
    bool can = has_offset && has_fetched_recently(r);
    pthread_mutex_unlock(&part->mu);
    return can;
}

uint64_t isr_serve_until(struct sti_replication_partition *opaque, uint32_t generation)
{
    struct isr_partition *part = (struct isr_partition *)(void *)opaque;
    uint64_t until_us = 0;

    pthread_mutex_lock(&part->mu);
    bool follows = part->fetcher != NULL && part->matched && generation == part->generation;
    if (follows && !atomic_load(&part->isr->stopping)) {
        until_us = atomic_load(&part->fetcher->heard_us) +
                   (uint64_t)part->isr->conf->fetch_wait_ms * 1000u + SERVE_GRACE_US;

        /* Tell the leader about the first consumer, so that it sends watermarks at once. */
        if (part->consumers_until_us == 0) {
            isr_position_post(part);
        }
        part->consumers_until_us = sti_now_us(part->isr->host) + CONSUMERS_US;
    }
    pthread_mutex_unlock(&part->mu);
    return until_us;
}
