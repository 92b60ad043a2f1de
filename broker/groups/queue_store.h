/* queue_store.h -- how the leader of a partition loads and stores its state for a queue group.
 *
 * The group's coordinator keeps that state in the group's offset record. These calls reach it on
 * this node, or over the peer interface.
 */
#ifndef STREAMIT_BROKER_GROUPS_QUEUE_STORE_H
#define STREAMIT_BROKER_GROUPS_QUEUE_STORE_H

#include "broker/common/broker.h"
#include "streamit/request.h"

enum { GRP_QUEUE_RANGES_MAX = 100000 }; /* the largest share.partition.max.record.locks */

/* What must happen to an unfinished record. The numbers are stored. */
enum grp_queue_fate {
    GRP_QUEUE_DELIVER = 0,
    GRP_QUEUE_REJECTED = 1, /* it needs a dead letter, because a worker has rejected it */
    GRP_QUEUE_EXHAUSTED = 2 /* it needs a dead letter, because its deliveries are used up */
};

/* The unfinished offsets from `first` to `last`, inclusive. */
struct grp_queue_range {
    int64_t first, last;
    uint16_t delivery_count; /* of the deliveries that have ended */
    uint8_t fate;            /* enum grp_queue_fate */
};

/* All offsets below `end` are finished, except those of `ranges`. */
struct grp_queue_state {
    int64_t end;
    int32_t last_epoch; /* the leader epoch of the record before `end`; -1: not known */
    uint32_t range_count;
    const struct grp_queue_range *ranges; /* ascending, without overlap */
    int64_t dead; /* the records that have ended as dead letters, or were dropped instead */
};

enum grp_queue_operation {
    /* Store leader_epoch and a new version, which fences all earlier writers, and return the state. */
    GRP_QUEUE_LOAD = 1,
    GRP_QUEUE_WRITE = 2 /* replace the state, if leader_epoch and `version` are the stored ones */
};

/* Caller's memory until `done`, with all that it points to.
 *
 * Statuses: STALE_EPOCH (the coordinator knows a newer leader epoch or another version: load again),
 * NOT_FOUND (the group has no state for the partition: no member has it yet, or it was deleted),
 * PRECONDITION (the name is that of a consumer group). After any other error the outcome is
 * unknown, and the caller repeats the call after a pause. A repeated WRITE may have a newer state. */
struct grp_queue_store {
    enum grp_queue_operation operation;
    const char *group;
    uint8_t topic_id[16];
    int32_t partition, leader_epoch;
    /* The result of LOAD, and an input of each later WRITE. Only a load, a reset or a deletion
     * changes it, and no value is used twice, also not by a new group of the same name. */
    uint64_t version;
    /* WRITE: it grows with each call since the load. The coordinator refuses a lower one. */
    uint64_t sequence;
    const struct sti_request *payer; /* the worker whose quota pays for the write */
    /* The input of WRITE, and the result of LOAD, whose ranges are valid while `done` runs. */
    struct grp_queue_state state;
    int status;
    struct sti_err err;
    void (*done)(struct grp_queue_store *call);
};

/* Run a call. Any thread, without a lock. `done` runs once, on any thread and possibly before this
 * returns: when the result is stored with acks=quorum, or with an error. It runs after at most 5 s,
 * and soon after the coordinator has changed or the broker drains. */
void grp_queue_store(struct broker *broker, struct grp_queue_store *call);

#endif /* STREAMIT_BROKER_GROUPS_QUEUE_STORE_H */
