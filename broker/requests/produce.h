/* produce.h -- the state of a produce request, shared with produce_*.c and timings.c. */
#ifndef STREAMIT_BROKER_REQUESTS_PRODUCE_H
#define STREAMIT_BROKER_REQUESTS_PRODUCE_H

#include "broker/requests/requests.h"

struct broker_produce_partition {
    struct broker_batch batch;
    struct broker_produce *produce;
};

struct broker_produce {
    struct broker *broker;
    struct sti_produce *call;
    /* The partitions without a result, plus one while partitions are being queued. */
    _Atomic uint32_t pending;
    _Atomic uint32_t refs;
    struct broker_timeout timeout;
    bool timer_armed, may_inline;
    bool large;     /* the next partition decompresses to more than STI_BATCH_SMALL_MAX */
    bool validated; /* the topic of the partition that was checked last has a validator */
    uint32_t partition_count, next_partition;
    uint64_t started_us, bytes;
    uint64_t inflated;                     /* bytes that its batches have decompressed to */
    struct broker_reservation reservation; /* the request's part of the produce budget */
    struct fair_task fair_task;
    struct plugin_slot *slot; /* for calls of validators; valid while `fair_task` runs */
    struct sti_timer pause;   /* after a throttled partition, or one that its validator delays */
    struct list_node node;    /* in a queue. @locks its mu */
    struct list later;        /* the requests that wait behind this one. @locks mu of its queue */
    struct sti_slice *slices;
    struct broker_produce_partition partitions[];
};

/* The reasons to check a partition again. */
enum {
    BROKER_FOUND_LARGE = 1,  /* with `large` set */
    BROKER_NEEDS_FAIR_QUEUE, /* in the fair queue for validators */
    BROKER_VALIDATOR_WAITS   /* after its retry_after_ms; `err` has STI_E_UNAVAILABLE */
};

/* Return the fair queue in which a request must continue. */
static inline struct fair_queue *broker_produce_fair_queue(const struct broker_produce *p)
{
    if (p->large) {
        return &p->broker->fair_queues.large;
    }
    return p->validated ? &p->broker->requests->validations.slots : &p->broker->fair_queues.cpu;
}

/* Check a batch whose partition is set. This fills in its header, its condition and its refusal.
 * @param queued  the request runs in a fair queue
 * @return STI_OK (append it); one of the reasons above; the error of the partition */
[[nodiscard]] int broker_produce_check_batch(struct broker_produce *p, struct broker_batch *batch,
                                             bool queued, struct sti_err *err);
/* Queue a request if it has a compressed batch or very many partitions, or if its connection has a
 * queued request. It starts after the connection's earlier requests.
 * @return true if it was queued; the caller must then not use it any more */
bool broker_produce_enqueue(struct broker_produce *p);
/* Queue a request for which broker_produce_enqueue has returned false, without starting it. */
void broker_produce_hold(struct broker_produce *p);
/* Remove a queued request whose partitions are all submitted, and continue its connection. */
void broker_produce_dequeue(struct broker_produce *p);

#endif /* STREAMIT_BROKER_REQUESTS_PRODUCE_H */
