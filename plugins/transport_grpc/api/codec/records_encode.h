/* records_encode.h -- builds record batches from the plain records of a produce request. */
#ifndef STREAMIT_GRPC_CODEC_RECORDS_ENCODE_H
#define STREAMIT_GRPC_CODEC_RECORDS_ENCODE_H

#include "produce_decode.h"

/* The builders that own the batches of one request. All zero is an empty list. */
struct rpc_batches {
    struct sti_batch_builder **builders;
    size_t count;
};

/* Build one batch from the records of each partition. It lives in the arena or `batches`, which
 * must stay valid until the broker is done. Partitions that already have a batch are not changed.
 * @param bytes_max  of one batch before compression
 * @param now_ms  timestamp of records without one
 * @param copied  out: payload bytes that were copied
 * @return STI_OK; STI_E_INVALID_ARGUMENT (malformed, with the field's name);
 * STI_E_MESSAGE_TOO_LARGE (more than bytes_max, or twice that in all partitions); STI_E_THROTTLED
 * (the arena's client has no memory for the batches); STI_E_NO_MEMORY, STI_E_INTERNAL. Free
 * `batches` in any case. */
[[nodiscard]] int rpc_records_encode(struct net_arena *arena, struct rpc_produce *produce,
                                     uint64_t bytes_max, int64_t now_ms,
                                     struct rpc_batches *batches, uint64_t *copied,
                                     struct sti_err *err);
void rpc_batches_free(struct rpc_batches *batches);

#endif /* STREAMIT_GRPC_CODEC_RECORDS_ENCODE_H */
