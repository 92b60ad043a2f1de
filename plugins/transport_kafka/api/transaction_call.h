/* transaction_call.h -- what the requests about transactions share. A call is repeated while it is
 * throttled.
 *
 * The size of a description is known only after its visit, which cannot wait for memory. So a
 * visitor copies only what fits into the room that was reserved. If that was too small, the call is
 * repeated with more.
 */
#ifndef STREAMIT_TRANSPORT_KAFKA_API_TRANSACTION_CALL_H
#define STREAMIT_TRANSPORT_KAFKA_API_TRANSACTION_CALL_H

#include "../request.h"

/* The `state` of such a request. */
struct kafka_transaction_call {
    struct sti_transaction_call call;
    void (*respond)(struct kafka_request *request); /* reads the result, and ends the step */
    void *arg;                                      /* for the handler; the next call keeps it */
    uint32_t index;                                 /* for the handler: the item that it is at */
    uint32_t attempts;

    /* for visitors */
    void *entries; /* `count` entries of `entry_size` bytes, which the handler sets */
    size_t entry_size;
    uint32_t count, count_max;
    uint64_t bytes, bytes_max; /* what they allocate besides, and its encoding */
    bool no_memory;
};

/* Name a producer for the broker. `id` is borrowed.
 * @param is_old  the version of the request belongs to the protocol before KIP-890 */
struct sti_transaction kafka_transaction_of(struct kafka_request *request, const char *id,
                                            int64_t producer_id, int16_t epoch, bool is_old);

/* Prepare a call. It replaces the previous one of the request.
 * @return NULL if memory has run out; the handler has ended */
struct kafka_transaction_call *
kafka_transaction_call_new(struct kafka_request *request, int operation,
                           struct sti_transaction transaction,
                           void (*respond)(struct kafka_request *request));
/* A step that makes the call. `respond` is a later step, also if the broker refuses the call. */
void kafka_transaction_call_run(struct kafka_request *request);
/* The same for a call with a visitor. */
void kafka_transaction_call_visit(struct kafka_request *request);
/* In a visitor: count one more entry, which needs `bytes` besides its place in `entries`.
 * @return the zeroed entry; NULL if there is no room */
void *kafka_transaction_call_entry(struct kafka_transaction_call *state, uint64_t bytes);

/* The error code for a call about an id, in the version of the request. */
int16_t kafka_transaction_call_error(const struct kafka_request *request);

#endif /* STREAMIT_TRANSPORT_KAFKA_API_TRANSACTION_CALL_H */
