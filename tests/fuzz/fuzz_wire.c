/* fuzz_wire.c -- fuzzes the code in transport_grpc that decodes the requests of clients.
 *
 * The first byte selects the message type, and the second the number of spans into which the
 * message is split. The split must not change the result, protobuf-c must accept every message that
 * the server accepts, and batches built from records must have the same number of records.
 */
#include <stdcountof.h>
#include <string.h>

#include "codec/produce_decode.h"
#include "codec/protobuf_reader.h"
#include "codec/records_encode.h"
#include "fuzz.h"
#include "grpc/health/v1/health.pb-c.h"
#include "grpc/reflection/v1/reflection.pb-c.h"
#include "streamit/record_batch.h"
#include "streamit/v1/streamit.pb-c.h"

enum { SPANS_MAX = 32, ROWS_MAX = 64, FIELDS_MAX = 65536, BATCH_BYTES_MAX = 65536 };

static const ProtobufCMessageDescriptor *const types[] = {
    &streamit__v1__fetch_request__descriptor,
    &streamit__v1__list_offsets_request__descriptor,
    &streamit__v1__create_topic_request__descriptor,
    &streamit__v1__alter_topic_request__descriptor,
    &streamit__v1__delete_topic_request__descriptor,
    &streamit__v1__list_topics_request__descriptor,
    &streamit__v1__describe_topic_request__descriptor,
    &streamit__v1__find_leader_request__descriptor,
    &streamit__v1__init_producer_request__descriptor,
    &grpc__health__v1__health_check_request__descriptor,
    &grpc__reflection__v1__server_reflection_request__descriptor};
/* The second byte selects one of these types, which are not split into spans. */
static const ProtobufCMessageDescriptor *const access_types[4] = {
    &streamit__v1__login_request__descriptor, &streamit__v1__create_user_request__descriptor,
    &streamit__v1__delete_user_request__descriptor, &streamit__v1__acls_request__descriptor};
enum { TYPES = countof(types) };

/* ---- unpacked messages --------------------------------------------------------------------- */

static uint8_t *pack(const ProtobufCMessage *message, size_t *len)
{
    *len = protobuf_c_message_get_packed_size(message);
    uint8_t *bytes = malloc(*len + 1);
    FUZZ_EXPECT(bytes != NULL && protobuf_c_message_pack(message, bytes) == *len);
    return bytes;
}

static ProtobufCMessage *unpack(struct net_arena *arena, const ProtobufCMessageDescriptor *type,
                                const uint8_t *data, size_t len)
{
    struct sti_err err;

    sti_err_clear(&err);
    int rc = rpc_wire_check(type, data, len, FIELDS_MAX, &err);
    FUZZ_EXPECT(rc == STI_OK || (rc == STI_E_INVALID_ARGUMENT && err.msg[0] != '\0'));

    ProtobufCAllocator allocator = rpc_arena_allocator(arena);
    return rc == STI_OK ? protobuf_c_message_unpack(type, &allocator, len, data) : NULL;
}

static void message(const ProtobufCMessageDescriptor *type, const uint8_t *data, size_t len)
{
    struct net_arena arena = {0};
    ProtobufCMessage *first = unpack(&arena, type, data, len);
    if (first != NULL) {
        size_t once_len, twice_len;
        uint8_t *once = pack(first, &once_len);
        ProtobufCMessage *second = unpack(&arena, type, once, once_len);

        FUZZ_EXPECT(second != NULL);
        uint8_t *twice = pack(second, &twice_len);
        FUZZ_EXPECT(twice_len == once_len && memcmp(twice, once, once_len) == 0);

        free(once);
        free(twice);
    }
    net_arena_fini(&arena);
}

/* ---- produce ------------------------------------------------------------------------------- */

/* Split the message into separately allocated spans. @return the number of spans */
static size_t scatter(const uint8_t *data, size_t len, size_t pieces,
                      struct sti_slice spans[SPANS_MAX])
{
    size_t count = 0;
    for (size_t at = 0; at < len; count++) {
        size_t piece = count + 1 == pieces ? len - at : len / pieces + (count % 2 == 0 ? 1 : 0);
        piece = piece < len - at ? piece : len - at;
        uint8_t *own = malloc(piece);
        FUZZ_EXPECT(own != NULL && count < SPANS_MAX);
        memcpy(own, data + at, piece);
        spans[count] = sti_slice_borrow(own, piece);
        at += piece;
    }
    return count;
}

static void same_rows(const struct rpc_produce *a, const struct rpc_produce *b)
{
    FUZZ_EXPECT(a->call.row_count == b->call.row_count && a->call.acks == b->call.acks &&
                a->call.timeout_ms == b->call.timeout_ms && a->id == b->id &&
                a->answered == b->answered && a->record_bytes == b->record_bytes);

    for (uint32_t i = 0; i < a->call.row_count; i++) {
        const struct rpc_produce_partition *x = &a->partitions[i], *y = &b->partitions[i];
        FUZZ_EXPECT(strcmp(x->topic, y->topic) == 0 && x->data.partition == y->data.partition &&
                    x->record_count == y->record_count && x->codec == y->codec);
        FUZZ_EXPECT(memcmp(x->data.topic_id, y->data.topic_id, sizeof x->data.topic_id) == 0);
        FUZZ_EXPECT(sti_slices_len(x->data.slices, x->data.slice_count) ==
                    sti_slices_len(y->data.slices, y->data.slice_count));
    }
}

/* Decode the same bytes with protobuf-c, and compare the results. */
static void as_protobuf(enum rpc_produce_kind kind, const struct rpc_produce *produce,
                        const uint8_t *data, size_t len)
{
    struct net_arena arena = {0};
    ProtobufCMessage *whole =
        unpack(&arena,
               kind == RPC_PRODUCE_UNARY ? &streamit__v1__produce_request__descriptor
                                         : &streamit__v1__produce_stream_request__descriptor,
               data, len);
    if (whole != NULL) {
        const Streamit__V1__ProduceRequest *unary = (const void *)whole;
        const Streamit__V1__ProduceStreamRequest *streamed = (const void *)whole;
        size_t rows = kind == RPC_PRODUCE_UNARY ? unary->n_partitions : streamed->n_partitions;
        Streamit__V1__ProducePartition **partitions =
            kind == RPC_PRODUCE_UNARY ? unary->partitions : streamed->partitions;

        FUZZ_EXPECT(rows == produce->call.row_count);
        FUZZ_EXPECT(kind == RPC_PRODUCE_UNARY || streamed->id == produce->id);

        for (size_t i = 0; i < rows; i++) {
            const struct rpc_produce_partition *partition = &produce->partitions[i];
            FUZZ_EXPECT(strcmp(partitions[i]->topic, partition->topic) == 0);
            FUZZ_EXPECT(partitions[i]->partition == partition->data.partition);
            FUZZ_EXPECT(partitions[i]->batch.len ==
                        sti_slices_len(partition->data.slices, partition->data.slice_count));
            FUZZ_EXPECT(partitions[i]->n_records == partition->record_count);
        }
    }

    net_arena_fini(&arena);
}

static void records(struct net_arena *arena, struct rpc_produce *produce)
{
    struct rpc_batches batches;
    struct sti_err err;
    uint64_t copied;

    sti_err_clear(&err);
    int rc =
        rpc_records_encode(arena, produce, BATCH_BYTES_MAX, 1700000000000, &batches, &copied, &err);
    FUZZ_EXPECT(rc == STI_OK || rc == STI_E_INVALID_ARGUMENT || rc == STI_E_MESSAGE_TOO_LARGE);
    FUZZ_EXPECT(rc == STI_OK || err.msg[0] != '\0');

    for (uint32_t i = 0; rc == STI_OK && i < produce->call.row_count; i++) {
        const struct rpc_produce_partition *partition = &produce->partitions[i];
        struct sti_batch_header header;

        if (partition->record_count > 0) {
            FUZZ_EXPECT(partition->data.slice_count == 1);
            FUZZ_EXPECT(sti_batch_header_decode(partition->data.slices[0].data,
                                                (size_t)partition->data.slices[0].len, &header,
                                                NULL) == STI_OK);
            FUZZ_EXPECT((uint32_t)header.record_count == partition->record_count);
        }
    }

    rpc_batches_free(&batches);
}

static void produce(enum rpc_produce_kind kind, const uint8_t *data, size_t len, size_t pieces)
{
    struct net_arena arena = {0};
    struct sti_slice whole = sti_slice_borrow(data, len), spans[SPANS_MAX];
    struct rpc_produce *a = NULL, *b = NULL;
    struct sti_err err;

    sti_err_clear(&err);
    size_t count = scatter(data, len, pieces, spans);
    int rc = rpc_produce_decode(&arena, kind, &whole, 1, ROWS_MAX, &a, &err);
    FUZZ_EXPECT(rc == STI_OK || rc == STI_E_INVALID_ARGUMENT || rc == STI_E_RESOURCE_EXHAUSTED);
    FUZZ_EXPECT(rc == STI_OK || err.msg[0] != '\0');
    FUZZ_EXPECT(rpc_produce_decode(&arena, kind, spans, count, ROWS_MAX, &b, &err) == rc);

    if (rc == STI_OK) {
        same_rows(a, b);
        as_protobuf(kind, a, data, len);
        records(&arena, a);
        records(&arena, b);
    }

    for (size_t i = 0; i < count; i++) {
        free((void *)(uintptr_t)spans[i].data);
    }
    net_arena_fini(&arena);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    size_t which = fuzz_byte(&data, &len) % (TYPES + 2);
    size_t pieces = 1 + fuzz_byte(&data, &len) % (SPANS_MAX - 2);

    if (which < TYPES) {
        message(types[which], data, len);
        message(access_types[pieces % 4], data, len);
    } else {
        produce(which == TYPES ? RPC_PRODUCE_UNARY : RPC_PRODUCE_STREAMED, data, len, pieces);
    }
    return 0;
}
