/* broadcast.h -- waits until all nodes that can lead have dropped their state of a queue group.
 *
 * Leaders act on their own copies of the state. Without this wait, a worker that starts right after
 * a reset or a deletion could meet an old copy.
 */
#ifndef STREAMIT_BROKER_GROUPS_BROADCAST_H
#define STREAMIT_BROKER_GROUPS_BROADCAST_H

#include "broker/common/broker.h"
#include "streamit/peer.h"

/* Caller's memory until `done`. The caller sets the first four fields, and the others to zero. */
struct group_broadcast {
    struct broker *broker;
    const char *drop_group; /* each node drops its state of this group */
    uint64_t client_key;    /* the key of the client */
    void (*done)(struct group_broadcast *broadcast);
    /* Result: STI_OK, or STI_E_UNAVAILABLE if a node has not confirmed within 10 s or this one
     * stops. */
    struct sti_err err;

    struct sti_peer_call call;
    struct broker_timeout retry;
    int32_t confirmed, asked; /* node ids, or -1 */
    uint64_t due_us;
};

/* Any thread, without a lock. `done` runs once, on any thread and possibly before this returns. */
void group_broadcast_start(struct group_broadcast *broadcast);

#endif /* STREAMIT_BROKER_GROUPS_BROADCAST_H */
