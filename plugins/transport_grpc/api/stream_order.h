/* stream_order.h -- the order of a produce stream: the numbers of its rows, one count for each
 * partition.
 *
 * A partition is found by topic name (or by topic id, where the request gives no name) and number.
 * It is kept while rows of it are in progress, and after a failure until the client has read of it.
 * One thread at a time.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_STREAM_ORDER_H
#define STREAMIT_TRANSPORT_GRPC_API_STREAM_ORDER_H

#include "produce_decode.h"

struct gsv_order;

/* All zero is an empty table. */
struct gsv_orders {
    struct gsv_order **buckets;
    size_t bucket_count; /* a power of two, or 0 */
    size_t count;
};

/* Number each row, and keep its partition until gsv_orders_drop.
 * @param count_max  partitions that a table may hold
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY: no row holds one */
int gsv_orders_take(struct gsv_orders *orders, struct gsv_produce *produce, size_t count_max,
                    struct sti_err *err);
/* The request has its answer, or will get none. */
void gsv_orders_drop(struct gsv_produce *produce);
/* No row may be in progress. */
void gsv_orders_fini(struct gsv_orders *orders);

#endif /* STREAMIT_TRANSPORT_GRPC_API_STREAM_ORDER_H */
