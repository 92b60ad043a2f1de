/* produce.h -- what Produce and ProduceStream share. */
#ifndef STREAMIT_TRANSPORT_GRPC_API_PRODUCE_H
#define STREAMIT_TRANSPORT_GRPC_API_PRODUCE_H

#include "produce_decode.h"
#include "records.h"
#include "rpc.h"
#include "streamit/v1/streamit.pb-c.h"

/* Decode the message of a call. @return as gsv_produce_decode; STI_E_MESSAGE_TOO_LARGE when it is
 * larger than the listener takes */
int gsv_produce_read(struct gsv *gsv, struct net_arena *arena, enum gsv_produce_kind kind,
                     struct gsv_payload *payload, struct gsv_produce **out, struct sti_err *err);
/* Make batches of records, if it has any: see gsv_records_encode. More than GSV_INLINE_BYTES of
 * them are work for the executor. */
int gsv_produce_encode(struct gsv *gsv, struct net_arena *arena, struct gsv_produce *produce,
                       struct gsv_batches *batches, struct sti_err *err);
/* Have `task` run by the executor when its turn comes. It calls the broker with a request that is
 * `compressed`, and gsv_inflate_done when that has returned. */
void gsv_inflate_post(struct gsv *gsv, struct sti_task *task);
void gsv_inflate_done(struct gsv *gsv);
/* The answered rows as messages, which point to them. NULL when memory ran out. */
Streamit__V1__ProduceResult **gsv_produce_results(struct gsv_rpc *rpc, struct net_arena *arena,
                                                  const struct sti_produce *call);

#endif /* STREAMIT_TRANSPORT_GRPC_API_PRODUCE_H */
