/* records_decode.h -- decodes the records of fetched batches, for clients that ask for decoded
 * records.
 *
 * The batches follow each other, and may be split over slices anywhere.
 */
#ifndef STREAMIT_GRPC_CODEC_RECORDS_DECODE_H
#define STREAMIT_GRPC_CODEC_RECORDS_DECODE_H

#include <stdbool.h>

#include "streamit/record_batch.h"

/* True if one of the batches is compressed. It reads only headers, and stops at an invalid one. */
bool rpc_batches_compressed(const struct sti_slice *slices, size_t count);

enum { RPC_FOUND_LARGE = 1 }; /* a result: repeat the work with rpc_post_large */

/* The input and the result of rpc_batches_decode. */
struct rpc_decoding {
    const struct sti_slice *slices;
    size_t slice_count;
    int64_t offset;                    /* records before it are left out */
    uint64_t bytes_max;                /* limit on the encoded FetchResult.records */
    bool allow_oversized;              /* return the first record even if it is larger */
    const struct sti_aborted *aborted; /* their batches are left out; decoding moves it on */
    size_t aborted_count;
    bool small_only; /* stop at a large batch: see struct large_batches */
    /* Optional. Decides on an oversized record of a compressed batch before it is copied. */
    int (*admit)(void *arg, uint64_t bytes, struct sti_err *err);
    void *arg;
    /* out */
    /* Field 14 of a FetchResult, which the caller releases; empty on failure. */
    struct sti_slice records;
    /* The offset after the records. After a failure: the offset after the bad batch, if its header
     * is plausible. */
    int64_t next_offset;
    int32_t last_epoch; /* epoch of the batch before next_offset; -1: none */
    uint64_t copied;    /* payload bytes that were copied */
    uint64_t inflated;  /* bytes that were decompressed */
};

/* Check the CRC of each batch, and encode its records as FetchedRecord messages. Control batches
 * and aborted ones are skipped. Decoding stops at a corrupted batch: the records before it are
 * returned, and the next call reports the error.
 * @return STI_OK; STI_E_DATA_LOSS (checksum or header); STI_E_CORRUPT_BATCH (the checksum is right,
 * but the records are malformed); STI_E_MESSAGE_TOO_LARGE (it decompresses to more than
 * STI_BATCH_INFLATED_MAX); STI_E_UNSUPPORTED; STI_E_NO_MEMORY; an error of `admit`;
 * RPC_FOUND_LARGE (with `small_only`, if no record precedes the large batch) */
[[nodiscard]] int rpc_batches_decode(struct rpc_decoding *d, struct sti_err *err);

#endif /* STREAMIT_GRPC_CODEC_RECORDS_DECODE_H */
