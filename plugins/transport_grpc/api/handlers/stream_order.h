/* stream_order.h -- numbers the batches of a produce stream for each partition, so that the broker
 * keeps their order (struct sti_produce_order).
 *
 * A partition is found by its number and its topic's name, or the topic's id if the request has no
 * name. Its entry is kept while it has batches in progress, and after a failure until the client
 * has read that failure. One thread at a time.
 */
#ifndef STREAMIT_GRPC_HANDLERS_STREAM_ORDER_H
#define STREAMIT_GRPC_HANDLERS_STREAM_ORDER_H

#include "codec/produce_decode.h"
#include "lib/base/hash_table.h"

/* All zero is an empty table. */
struct rpc_order_table {
    struct hash_table entries;
    size_t bytes; /* about the memory of the entries and their buckets */
};

/* Number each batch of a request, and keep its partition's entry until rpc_order_table_drop.
 * @param count_max  the most partitions that the table may hold
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED: the request keeps no entry */
[[nodiscard]] int rpc_order_table_take(struct rpc_order_table *table, struct rpc_produce *produce,
                                       size_t count_max, struct sti_err *err);
/* Release the entries of a request that is complete or abandoned. */
void rpc_order_table_drop(struct rpc_produce *produce);
/* Free the table. No batch may be in progress. */
void rpc_order_table_fini(struct rpc_order_table *table);

#endif /* STREAMIT_GRPC_HANDLERS_STREAM_ORDER_H */
