/* records_encode.c -- parses plain records, and appends them to batch builders.
 *
 *     Record { 1 key | 2 value | 3 timestamp_ms | 4 repeated Header { 1 key | 2 value } }
 *
 * A record that lies in one span of the receive buffer is read in place. One that straddles spans
 * is first copied to a scratch buffer. The batch builder then copies keys and values once.
 *
 * A builder has at least 4 KiB, and a compressor far more. So a small or compressed batch is moved
 * to the arena, and its builder is freed before the next one is created.
 */
#include "records_encode.h"

#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"
#include "streamit/record_batch.h"

enum {
    PARTITION_RECORDS = 14,
    HEADERS_FIRST = 8,
    HEADERS_MAX = 65536,     /* of a record; two bytes of a request become a struct of 24 */
    RECORD_EXTRA_BYTES = 20, /* the most that a record grows by in a batch */
    SMALL_BATCH_BYTES = 4096,
    REQUEST_TIMES = 2 /* all batches of a request may have this many times bytes_max */
};

/* The field numbers of Record and Header. */
enum { RECORD_KEY = 1, RECORD_VALUE, RECORD_TIMESTAMP, RECORD_HEADERS };
enum { HEADER_KEY = 1, HEADER_VALUE };

/* What the records of a request share. */
struct encoder {
    struct sti_batch_builder *builder;
    uint8_t *scratch;
    size_t scratch_capacity;
    struct sti_record_header *headers;
    size_t headers_capacity;
    uint64_t bytes_max, copied;
    uint64_t bytes; /* of the finished batches, before compression */
    int64_t now_ms;
    const struct sti_transaction *transaction; /* NULL: none */
};

struct record {
    struct sti_slice key, value; /* data NULL: a null key or value */
    int64_t timestamp_ms;
    size_t header_count;
};

static int malformed(struct sti_err *err, const char *field)
{
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: it is truncated or malformed", field);
}

/* Grow an array to `wanted` elements at least. */
static bool reserve(void **array, size_t *capacity, size_t wanted, size_t size)
{
    if (wanted <= *capacity) {
        return true;
    }

    size_t larger, bytes;
    if (ckd_mul(&larger, wanted, 2) || ckd_mul(&bytes, larger, size)) {
        return false;
    }

    void *grown = realloc(*array, bytes);
    if (grown == NULL) {
        return false;
    }

    *array = grown;
    *capacity = larger;
    return true;
}

/* Get the bytes of a record in one piece. They are copied only if they straddle spans. */
static int gather(struct encoder *enc, struct cursor *record, struct sti_slice *out,
                  struct sti_err *err)
{
    size_t len = (size_t)record->left;
    if (cursor_count_slices(record, len) <= 1) {
        *out = sti_slice_borrow(cursor_get_bytes(record, len), len);
        return STI_OK;
    }

    if (!reserve((void **)&enc->scratch, &enc->scratch_capacity, len, 1)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a record of %zu bytes", len);
    }

    (void)cursor_copy(record, enc->scratch, len);
    enc->copied += len;
    *out = sti_slice_borrow(enc->scratch, len);
    return STI_OK;
}

/* Read a length-delimited value from a message that is in one piece. */
static bool read_value(struct cursor *cur, uint32_t type, struct sti_slice *out)
{
    return type == RPC_WIRE_BYTES && rpc_read_bytes(cur, out);
}

static int read_header(const struct sti_slice *message, struct sti_record_header *out,
                       struct sti_err *err)
{
    /* In Kafka's format a header's value can be null, but its name cannot. */
    struct sti_slice name = sti_slice_borrow("", 0);
    struct sti_slice value = sti_slice_borrow(NULL, 0);

    struct cursor cur = cursor_of_slices(message, 1);
    while (cur.left > 0) {
        uint32_t number;
        uint32_t type;
        if (!rpc_read_key(&cur, &number, &type)) {
            return malformed(err, "Header");
        }

        if (number == HEADER_KEY && !read_value(&cur, type, &name)) {
            return malformed(err, "Header.key");
        }
        if (number == HEADER_VALUE && !read_value(&cur, type, &value)) {
            return malformed(err, "Header.value");
        }
        if (number > HEADER_VALUE && !rpc_skip_field(&cur, type)) {
            return malformed(err, "Header");
        }
    }

    if (!rpc_text_valid(name.data, (size_t)name.len)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "Header.key: it is not UTF-8 or holds a zero byte");
    }

    *out = (struct sti_record_header){.name = (const char *)name.data,
                                      .value = value.data,
                                      .name_len = (uint32_t)name.len,
                                      .value_len = (uint32_t)value.len};
    return STI_OK;
}

static int add_header(struct encoder *enc, struct cursor *cur, uint32_t type, struct record *record,
                      struct sti_err *err)
{
    struct sti_slice header;
    if (!read_value(cur, type, &header)) {
        return malformed(err, "Record.headers");
    }

    if (record->header_count == HEADERS_MAX) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "Record.headers: at most %d in one record",
                           HEADERS_MAX);
    }
    if (!reserve((void **)&enc->headers, &enc->headers_capacity,
                 record->header_count + HEADERS_FIRST, sizeof *enc->headers)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for %zu headers of a record",
                           record->header_count);
    }

    return read_header(&header, &enc->headers[record->header_count++], err);
}

static int read_record(struct encoder *enc, const struct sti_slice *message, struct record *record,
                       struct sti_err *err)
{
    *record = (struct record){.timestamp_ms = 0};

    struct cursor cur = cursor_of_slices(message, 1);
    while (cur.left > 0) {
        uint32_t number;
        uint32_t type;
        if (!rpc_read_key(&cur, &number, &type)) {
            return malformed(err, "Record");
        }

        if (number == RECORD_KEY) {
            if (!read_value(&cur, type, &record->key)) {
                return malformed(err, "Record.key");
            }
        } else if (number == RECORD_VALUE) {
            if (!read_value(&cur, type, &record->value)) {
                return malformed(err, "Record.value");
            }
        } else if (number == RECORD_TIMESTAMP) {
            uint64_t value = 0;
            if (type != RPC_WIRE_VARINT || !rpc_read_varint(&cur, &value)) {
                return malformed(err, "Record.timestamp_ms");
            }
            record->timestamp_ms = (int64_t)value;
        } else if (number == RECORD_HEADERS) {
            int rc = add_header(enc, &cur, type, record, err);
            if (rc != STI_OK) {
                return rc;
            }
        } else if (!rpc_skip_field(&cur, type)) {
            return malformed(err, "Record");
        }
    }

    return STI_OK;
}

static int encode_record(struct encoder *enc, struct cursor *cur, struct sti_err *err)
{
    struct cursor bytes;
    if (!rpc_read_nested(cur, &bytes)) {
        return malformed(err, "ProducePartition.records");
    }

    struct sti_slice message = sti_slice_borrow("", 0);
    int rc = gather(enc, &bytes, &message, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct record record = {.timestamp_ms = 0};
    rc = read_record(enc, &message, &record, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* In proto3 a missing number reads as 0, so 0 means "now". */
    int64_t timestamp_ms = record.timestamp_ms == 0 ? enc->now_ms : record.timestamp_ms;
    rc = sti_batch_builder_append(enc->builder, timestamp_ms, record.key.data,
                                  (size_t)record.key.len, record.value.data,
                                  (size_t)record.value.len, enc->headers, record.header_count, err);
    enc->copied += message.len;
    if (rc != STI_OK) {
        return rc;
    }

    /* Tiny records grow in a batch. Check after each one, before the memory is spent. */
    size_t batch_len = sti_batch_builder_len(enc->builder);
    if (batch_len > enc->bytes_max) {
        return sti_err_set(
            err, STI_E_MESSAGE_TOO_LARGE,
            "ProducePartition.records: a batch of the first %u has %zu bytes, at most "
            "%llu before compression",
            sti_batch_builder_count(enc->builder), batch_len, (unsigned long long)enc->bytes_max);
    }
    if (enc->bytes + batch_len > REQUEST_TIMES * enc->bytes_max) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "ProducePartition.records: the batches of one request may have at most "
                           "%llu bytes before compression",
                           (unsigned long long)enc->bytes_max * REQUEST_TIMES);
    }

    return STI_OK;
}

static int encode_partition(struct encoder *enc, struct rpc_produce_partition *partition,
                            struct sti_slice *out, struct sti_err *err)
{
    struct cursor cur = partition->body;
    while (cur.left > 0) {
        uint32_t number;
        uint32_t type;
        if (!rpc_read_key(&cur, &number, &type)) {
            return malformed(err, "ProducePartition");
        }

        /* rpc_produce_decode has read the other fields. */
        if (number == PARTITION_RECORDS) {
            int rc = encode_record(enc, &cur, err);
            if (rc != STI_OK) {
                return rc;
            }
        } else if (!rpc_skip_field(&cur, type)) {
            return malformed(err, "ProducePartition");
        }
    }

    const struct sti_transaction *transaction = enc->transaction;
    if (transaction != NULL) {
        sti_batch_builder_producer(enc->builder, transaction->producer_id, transaction->epoch,
                                   partition->sequence);
    } else if (partition->has_producer) {
        sti_batch_builder_producer(enc->builder, partition->producer_id, partition->producer_epoch,
                                   partition->sequence);
    }

    const uint8_t *data;
    size_t len;
    int rc = sti_batch_builder_finish(enc->builder, &data, &len, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The builder is not used again, so its bytes may be changed in place. */
    if (transaction != NULL) {
        sti_batch_set_transactional((uint8_t *)(uintptr_t)data + STI_BATCH_PATCH_LEN, len, true);
    }

    *out = sti_slice_borrow(data, len);
    partition->data.slices = out;
    partition->data.slice_count = 1;
    enc->bytes += sti_batch_builder_len(enc->builder);
    return STI_OK;
}

/* Move the batch of the last builder to the arena, and free the builder. */
static int move_batch(struct net_arena *arena, struct rpc_batches *batches, struct sti_slice *batch,
                      struct sti_err *err)
{
    uint8_t *copy = net_arena_alloc_raw(arena, (size_t)batch->len);
    if (copy == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a batch");
    }

    batch->data = memcpy(copy, batch->data, (size_t)batch->len);
    sti_batch_builder_free(batches->builders[--batches->count]);
    return STI_OK;
}

/* Charge the batches of a request, in addition to what is reserved for its partitions. */
static int reserve_batches(struct net_arena *arena, const struct rpc_produce *produce,
                           uint64_t bytes_max, struct sti_err *err)
{
    uint64_t bytes = produce->record_bytes;
    for (uint32_t i = 0; i < produce->call.row_count; i++) {
        bytes += (uint64_t)produce->partitions[i].record_count * RECORD_EXTRA_BYTES;
    }

    /* encode_record refuses a request that needs more than REQUEST_TIMES * bytes_max. */
    uint64_t partitions_bytes = (uint64_t)produce->call.row_count * STI_PRODUCE_ROW_COST;
    return net_arena_reserve(arena, MIN(bytes, REQUEST_TIMES * bytes_max) + partitions_bytes, err);
}

int rpc_records_encode(struct net_arena *arena, struct rpc_produce *produce, uint64_t bytes_max,
                       int64_t now_ms, struct rpc_batches *batches, uint64_t *copied,
                       struct sti_err *err)
{
    struct encoder enc = {
        .bytes_max = bytes_max, .now_ms = now_ms, .transaction = produce->call.transaction};
    uint32_t count = produce->call.row_count;

    *batches = (struct rpc_batches){.builders = NULL};
    *copied = 0;

    int rc = reserve_batches(arena, produce, bytes_max, err);
    if (rc != STI_OK) { /* nothing has changed, so the caller may try again */
        return rc;
    }

    batches->builders = (struct sti_batch_builder **)net_arena_alloc(arena, count, sizeof(void *));
    struct sti_slice *slices = net_arena_alloc(arena, count, sizeof *slices);
    if (batches->builders == NULL || slices == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the records of %u partitions",
                           count);
    }

    for (uint32_t i = 0; i < count; i++) {
        struct rpc_produce_partition *partition = &produce->partitions[i];
        if (partition->record_count == 0) {
            continue;
        }

        rc = sti_batch_builder_new(&enc.builder, partition->codec, 0, err);
        if (rc != STI_OK) {
            break;
        }
        batches->builders[batches->count++] = enc.builder;

        rc = encode_partition(&enc, partition, &slices[i], err);
        if (rc != STI_OK) {
            break;
        }

        /* Keep the builder only if the batch is most of its memory. That saves a large copy. */
        if (partition->codec != STI_CODEC_NONE || slices[i].len < SMALL_BATCH_BYTES) {
            rc = move_batch(arena, batches, &slices[i], err);
            if (rc != STI_OK) {
                break;
            }
        }
    }

    free(enc.scratch);
    free(enc.headers);
    *copied = enc.copied;
    return rc;
}

void rpc_batches_free(struct rpc_batches *batches)
{
    for (size_t i = 0; i < batches->count; i++) {
        sti_batch_builder_free(batches->builders[i]);
    }
    batches->count = 0;
}
