/* produce.h -- what Produce and ProduceStream share. */
#ifndef STREAMIT_GRPC_HANDLERS_PRODUCE_H
#define STREAMIT_GRPC_HANDLERS_PRODUCE_H

#include "codec/produce_decode.h"
#include "codec/records_encode.h"
#include "rpc.h"
#include "streamit/v1/streamit.pb-c.h"

/* Decode the message of a call. If rpc_produce_is_long, call this on the executor.
 * @return as rpc_produce_decode and rpc_produce_split; STI_E_MESSAGE_TOO_LARGE if it exceeds
 *         max_message_bytes */
[[nodiscard]] int rpc_produce_read(struct rpc_call *rpc, struct net_arena *arena,
                                   enum rpc_produce_kind kind, struct rpc_payload *payload,
                                   struct rpc_produce **out, struct sti_err *err);
/* partitioner.c: replace each entry with `by_key` by one for each partition. rpc_produce_read
 * calls it.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED (partitions_per_call_max), STI_E_THROTTLED,
 *         STI_E_NO_MEMORY */
[[nodiscard]] int rpc_produce_split(struct rpc_call *rpc, struct net_arena *arena,
                                    struct rpc_produce *produce, struct sti_err *err);
/* Check the ids of a stream's request against its last request and its last response.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int rpc_produce_check_ids(const struct rpc_produce *produce, uint64_t last_id,
                                        uint64_t through, uint64_t last_answered,
                                        struct sti_err *err);
/* Build batches from the plain records of a request, if it has any. If produce->slow is set, call
 * this on the executor. @return as rpc_records_encode */
[[nodiscard]] int rpc_produce_encode(struct rpc_call *rpc, struct net_arena *arena,
                                     struct rpc_produce *produce, struct rpc_batches *batches,
                                     struct sti_err *err);
/* Build the result messages of a completed call. They point into its partitions. @return NULL if
 * memory has run out */
Streamit__V1__ProduceResult **rpc_produce_results(struct rpc_call *rpc, struct net_arena *arena,
                                                  const struct sti_produce *call);
/* Fill in the rest of the call. `respond` runs after its `done`, at once or on the executor. */
void rpc_produce_bind(struct rpc_call *rpc, struct rpc_produce *produce,
                      const struct sti_request *request, void (*respond)(struct sti_produce *call),
                      void *user);
/* Call the broker. @return as sti_broker.produce */
[[nodiscard]] int rpc_produce_submit(struct rpc_produce *produce, struct sti_err *err);

#endif /* STREAMIT_GRPC_HANDLERS_PRODUCE_H */
