/* broadcast.h -- waits until a change of a queue group applies on all nodes that can lead.
 *
 * Leaders and coordinators act on their own copies of the state and the settings. Without this wait,
 * a worker that starts right after a change could meet an old copy. Its group would then skip its
 * backlog, or drop a record instead of writing a dead letter.
 */
#ifndef STREAMIT_BROKER_GROUPS_BROADCAST_H
#define STREAMIT_BROKER_GROUPS_BROADCAST_H

#include "broker/common/broker.h"
#include "streamit/peer.h"

/* Caller's memory until `done`. The caller sets the first five fields, and the others to zero. */
struct grp_broadcast {
    struct broker *broker;
    const char *drop_group;  /* each node drops its state of this group; "": none */
    uint64_t metadata_index; /* each node must have applied this command; 0: none */
    uint64_t owner;          /* the key of the client */
    void (*done)(struct grp_broadcast *broadcast);
    /* Result: STI_OK, or STI_E_UNAVAILABLE if a node has not confirmed within 10 s or this one stops. */
    struct sti_err err;

    struct sti_peer_call call;
    struct brk_timeout retry;
    int32_t confirmed, asked; /* node ids, or -1 */
    uint64_t due_us;
};

/* Any thread, without a lock. `done` runs once, on any thread and possibly before this returns. */
void grp_broadcast_start(struct grp_broadcast *broadcast);

#endif /* STREAMIT_BROKER_GROUPS_BROADCAST_H */
