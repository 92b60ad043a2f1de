/* produce_decode.h -- decodes a ProduceRequest or ProduceStreamRequest without copying its batches.
 */
#ifndef STREAMIT_GRPC_CODEC_PRODUCE_DECODE_H
#define STREAMIT_GRPC_CODEC_PRODUCE_DECODE_H

#include "lib/limits/fair_queue.h"
#include "lib/net/arena.h"
#include "protobuf_reader.h"
#include "streamit/broker.h"

struct rpc_produce_partition {
    struct sti_produce_row data;
    char topic[STI_TOPIC_NAME_MAX + 1];
    /* The encoded fields of this partition. records_encode.h reads the plain records from them. */
    struct cursor body;
    uint32_t record_count;   /* 0: the partition carries a batch */
    int32_t codec;           /* enum sti_codec, for the records */
    int32_t sequence;        /* of the first record, with a producer or in a transaction */
    int32_t partition_count; /* with `by_key`; 0: all partitions */
    int32_t producer_epoch;
    int64_t producer_id;
    bool has_producer, by_key;
};

struct rpc_transaction {
    struct sti_transaction transaction;
    char id[STI_TRANSACTIONAL_ID_MAX + 1];
};

/* The call to the broker and everything that it points to, except the bytes of the batches. */
struct rpc_produce {
    struct sti_produce call;
    struct sti_produce_row **partition_pointers;
    struct rpc_produce_partition *partitions;
    struct rpc_transaction *transaction; /* NULL: none */
    uint64_t id, answered;               /* of a ProduceStreamRequest */
    uint64_t record_bytes;               /* bytes of all partitions that have plain records */
    bool by_key;                         /* a partition has it */
    bool slow; /* encoding the plain records is too much work for a network thread */
    /* see rpc_produce_bind */
    struct rpc_call *rpc;
    void (*respond)(struct sti_produce *call);
    struct fair_task fair_task;
};

/* The type of the message. The two differ only in the fields before the partitions. */
enum rpc_produce_kind { RPC_PRODUCE_UNARY, RPC_PRODUCE_STREAMED };

/* Parsing takes time for each field, and a field can have two bytes. This many bytes take some
 * ms. */
enum { RPC_PARSE_INLINE_BYTES = 256 << 10 };

/* True if a message has more than RPC_PARSE_INLINE_BYTES outside of its batches, so that a network
 * thread must not decode it. This reads no more than that. */
bool rpc_produce_is_long(const struct sti_slice *spans, size_t count);

/* Decode a message that is scattered over `spans`. The partitions point into the spans, which must
 * stay valid until the broker is done. Everything else is allocated from the arena. As in every
 * proto3 reader the last of several equal fields counts, and unknown fields are skipped.
 * @return STI_OK; STI_E_INVALID_ARGUMENT (malformed, no partition, a name that is too long or not
 * UTF-8, a topic id of another length, unknown acks or compression, records beside a batch), with
 * the field's name; STI_E_RESOURCE_EXHAUSTED (more than partitions_max partitions); STI_E_THROTTLED
 * (the arena's client has no memory for the partitions); STI_E_NO_MEMORY */
[[nodiscard]] int rpc_produce_decode(struct net_arena *arena, enum rpc_produce_kind kind,
                                     const struct sti_slice *spans, size_t count,
                                     size_t partitions_max, struct rpc_produce **out,
                                     struct sti_err *err);

#endif /* STREAMIT_GRPC_CODEC_PRODUCE_DECODE_H */
