/* dead_letter.h -- appends the dead letters of a queue group (KIP-1191), on whichever node leads
 * their partition. */
#ifndef STREAMIT_BROKER_QUEUES_DEAD_LETTER_H
#define STREAMIT_BROKER_QUEUES_DEAD_LETTER_H

#include "broker/groups/queue_store.h"
#include "streamit/peer.h"

enum { QUEUE_OVERSIZED_MAX = 16 };

/* Caller's memory until `done`, with all that it points to. */
struct queue_dead_letters {
    const char *group;
    const char *topic; /* the source, which this node leads */
    uint8_t topic_id[16];
    int32_t partition;
    const struct group_queue_range *ranges; /* ascending; none has GROUP_QUEUE_DELIVER */
    uint32_t range_count;
    const struct sti_request *worker; /* its quotas also pay for the bytes and the time; or NULL */
    /* Results. One call writes at most one batch. With STI_OK, the offsets of `ranges` below `end`
     * are finished, and there is at least one. With an error, repeat the call after a pause. */
    int64_t end;
    uint32_t written;         /* dead letters that have acks=quorum */
    uint32_t dropped;         /* records without one, because the group has no dead-letter topic */
    uint32_t oversized_count; /* the records that were too large to be copied, ascending */
    int64_t oversized[QUEUE_OVERSIZED_MAX];
    int status;
    struct sti_err err; /* says what an operator must change */
    void (*done)(struct queue_dead_letters *call);
};

/* Any thread, without a lock. `done` runs once, on any thread and possibly before this returns. It
 * runs soon after the broker drains. */
void queue_dead_letters_write(struct broker *broker, struct queue_dead_letters *call);

#endif /* STREAMIT_BROKER_QUEUES_DEAD_LETTER_H */
