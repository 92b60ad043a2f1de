/* queue_store.h -- how the leader of a partition loads and stores its state for a queue group.
 *
 * The group's coordinator keeps that state in the group's offset record. These calls reach it on
 * this node, or over the peer interface.
 */
#ifndef STREAMIT_BROKER_GROUPS_QUEUE_STORE_H
#define STREAMIT_BROKER_GROUPS_QUEUE_STORE_H

#include "broker/common/broker.h"
#include "broker/groups/state/queue.h"
#include "streamit/request.h"

enum group_queue_operation {
    /* Store leader_epoch and a new version, which fences all earlier writers, and return the
     * state. */
    GROUP_QUEUE_LOAD = 1,
    GROUP_QUEUE_WRITE = 2 /* replace the state, if leader_epoch and `version` are the stored ones */
};

/* Caller's memory until `done`, with all that it points to.
 *
 * Statuses: STALE_EPOCH (the coordinator knows a newer leader epoch or another version: load
 * again), NOT_FOUND (the group has no state for the partition: no member has it yet, or it was
 * deleted), PRECONDITION (the name is that of a consumer group). After any other error the outcome
 * is unknown, and the caller repeats the call after a pause. A repeated WRITE may have a newer
 * state. */
struct group_queue_store {
    enum group_queue_operation operation;
    const char *group;
    uint8_t topic_id[16];
    int32_t partition, leader_epoch;
    /* The result of LOAD, and an input of each later WRITE. Only a load, a reset or a deletion
     * changes it, and it is random, so that not even a new group of the same name repeats it. */
    uint64_t version;
    /* WRITE: it grows with each call since the load. The coordinator refuses a lower one. */
    uint64_t sequence;
    const struct sti_request *payer; /* the worker whose quota pays for the write, or NULL */
    /* The input of WRITE, and the result of LOAD, whose ranges are valid while `done` runs. */
    struct group_queue_state state;
    int status;
    struct sti_err err;
    void (*done)(struct group_queue_store *call);
};

/* Run a call. Any thread, without a lock. `done` runs once, on any thread and possibly before this
 * returns: when the result is stored with acks=quorum, or with an error. It runs after at most 5 s,
 * and at once if the coordinator resigns, drains or is killed. */
void group_queue_store(struct broker *broker, struct group_queue_store *call);

#endif /* STREAMIT_BROKER_GROUPS_QUEUE_STORE_H */
