/* records_decode.c -- encodes the records of fetched batches as protobuf messages.
 *
 *     FetchedRecord { 1 offset | 2 timestamp_ms | 3 key | 4 value | 5 repeated Header { 1 | 2 } }
 *
 * The records are written into one block that grows up to the limit. The block begins with its
 * slice owner, so the resulting slice keeps it alive.
 */
#include "records_decode.h"

#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

#include "protobuf_reader.h"
#include "streamit/engine.h"

enum { KEY_RECORDS = (14 << 3) | 2, FIRST_BYTES = 4096 };

/* The field numbers of FetchedRecord and Header. */
enum { RECORD_OFFSET = 1, RECORD_TIMESTAMP, RECORD_KEY, RECORD_VALUE, RECORD_HEADERS };
enum { HEADER_KEY = 1, HEADER_VALUE };

/* ---- headers only ---- */

/* Decode the header of the next batch, without consuming it. */
static int peek_header(const struct cursor *cur, struct sti_batch_header *out, struct sti_err *err)
{
    struct cursor at = *cur;
    uint8_t head[STI_BATCH_HEADER_LEN];

    /* The header may straddle slices, so it is decoded from a copy. */
    if (!cursor_copy(&at, head, sizeof head)) {
        return sti_err_set(err, STI_E_DATA_LOSS, "a batch header is truncated");
    }

    /* CORRUPT_BATCH would blame the client's request, but these bytes come from the log. */
    int rc = sti_batch_header_decode(head, sizeof head, out, err);
    if (rc == STI_E_CORRUPT_BATCH) {
        return sti_err_set(err, STI_E_DATA_LOSS, "a batch header is corrupted");
    }
    return rc;
}

bool rpc_batches_compressed(const struct sti_slice *slices, size_t count)
{
    struct sti_batch_header header = {0};
    struct cursor cur = cursor_of_slices(slices, count);

    while (cur.left > 0) {
        if (peek_header(&cur, &header, NULL) != STI_OK) {
            return false;
        }
        if (!cursor_copy(&cur, NULL, header.total_len)) {
            return false;
        }
        if ((header.attributes & STI_BATCH_CODEC_MASK) != STI_CODEC_NONE) {
            return true;
        }
    }
    return false;
}

/* ---- records out ---- */

struct block {
    struct sti_shared shared; /* first */
    uint8_t bytes[];
};

static void block_last(struct sti_shared *shared)
{
    free(shared);
}

struct writer {
    struct block *block;
    uint8_t *bytes; /* of the block */
    size_t len, capacity;
};

static bool reserve(struct writer *w, size_t more)
{
    if (w->bytes != NULL && more <= w->capacity - w->len) {
        return true;
    }

    size_t capacity = w->capacity == 0 ? FIRST_BYTES : w->capacity;
    while (capacity - w->len < more) {
        if (ckd_mul(&capacity, capacity, 2)) {
            return false;
        }
    }

    struct block *block = realloc(w->block, sizeof *block + capacity);
    if (block == NULL) {
        return false;
    }

    w->block = block;
    w->bytes = block->bytes;
    w->capacity = capacity;
    return true;
}

/* The encoded size of a field with `len` bytes: its key, its length, and the bytes. */
static size_t bytes_len(uint64_t len)
{
    return 1 + uvarint_len(len) + (size_t)len;
}

static void put_varint(struct writer *w, unsigned number, uint64_t value)
{
    w->bytes[w->len++] = (uint8_t)(number << 3);
    w->len += store_uvarint(w->bytes + w->len, value);
}

static void put_head(struct writer *w, unsigned key, uint64_t len)
{
    w->bytes[w->len++] = (uint8_t)key;
    w->len += store_uvarint(w->bytes + w->len, len);
}

static void put_bytes(struct writer *w, unsigned number, const void *data, uint64_t len)
{
    put_head(w, number << 3 | RPC_WIRE_BYTES, len);
    if (len > 0) {
        memcpy(w->bytes + w->len, data, (size_t)len);
        w->len += (size_t)len;
    }
}

static size_t header_len(uint32_t name_len, int64_t value_len)
{
    return bytes_len(name_len) + (value_len < 0 ? 0 : bytes_len((uint64_t)value_len));
}

static size_t record_len(const struct sti_record *record)
{
    const uint8_t *pos = record->headers;
    const uint8_t *end = record->headers + record->headers_len;
    const uint8_t *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    size_t len =
        1 + uvarint_len((uint64_t)record->offset) + 1 + uvarint_len((uint64_t)record->timestamp);
    if (record->key != NULL) {
        len += bytes_len(record->key_len);
    }
    if (record->value != NULL) {
        len += bytes_len(record->value_len);
    }

    while (sti_record_header_next(&pos, end, &name, &name_len, &value, &value_len) == STI_OK) {
        len += bytes_len(header_len(name_len, value_len));
    }
    return len;
}

/* Encode one record; the block must have space for it. @param len  the result of record_len() */
static void put_record(struct writer *w, const struct sti_record *record, size_t len)
{
    const uint8_t *pos = record->headers;
    const uint8_t *end = record->headers + record->headers_len;
    const uint8_t *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    put_head(w, KEY_RECORDS, len);
    put_varint(w, RECORD_OFFSET, (uint64_t)record->offset);
    put_varint(w, RECORD_TIMESTAMP, (uint64_t)record->timestamp);

    /* A missing field means null. That differs from empty: a null value is a tombstone. */
    if (record->key != NULL) {
        put_bytes(w, RECORD_KEY, record->key, record->key_len);
    }
    if (record->value != NULL) {
        put_bytes(w, RECORD_VALUE, record->value, record->value_len);
    }

    while (sti_record_header_next(&pos, end, &name, &name_len, &value, &value_len) == STI_OK) {
        put_head(w, RECORD_HEADERS << 3 | RPC_WIRE_BYTES, header_len(name_len, value_len));
        put_bytes(w, HEADER_KEY, name, name_len);

        /* A header name may be any bytes. Invalid UTF-8 in a string field would make the whole
         * message unreadable for the client. */
        rpc_text_sanitize(w->bytes + w->len - name_len, name_len);

        if (value_len >= 0) {
            put_bytes(w, HEADER_VALUE, value, (uint64_t)value_len);
        }
    }
}

/* ---- decoding ---- */

/* Decode one batch. @return STI_OK; STI_E_END if the next record does not fit; else as
 * rpc_batches_decode */
static int decode_batch(struct rpc_decoding *d, struct writer *w, struct sti_batch_iter *iter,
                        const uint8_t *data, size_t len, struct sti_err *err)
{
    struct sti_record record;
    const struct sti_slice batch = sti_slice_borrow(data, len);
    size_t max = d->small_only ? STI_BATCH_SMALL_MAX : STI_BATCH_INFLATED_MAX;
    int rc = sti_batch_iter_init_slices(iter, &batch, 1, max, err);

    /* A decompression that has failed took time too, so it counts with the size of its buffer. */
    bool compressed = (iter->header.attributes & STI_BATCH_CODEC_MASK) != STI_CODEC_NONE;
    if (compressed) {
        d->inflated += rc == STI_OK ? (size_t)(iter->end - iter->pos) : iter->inflated_capacity;
    }

    if (rc == STI_E_MESSAGE_TOO_LARGE && d->small_only) {
        sti_err_clear(err);
        return RPC_FOUND_LARGE;
    }

    if (rc != STI_OK) {
        return rc;
    }

    while ((rc = sti_batch_iter_next(iter, &record, err)) == STI_OK) {
        /* The log returns whole batches, so the first one can begin before the fetch offset. */
        if (record.offset < d->offset) {
            continue;
        }

        size_t size = record_len(&record);
        size_t whole = bytes_len(size);

        /* As in Kafka, the first record ignores the limit. Otherwise a consumer could never pass
         * it. */
        bool ignores_limit = w->len == 0 && d->allow_oversized;
        if (!ignores_limit && w->len + whole > d->bytes_max) {
            d->next_offset = record.offset;
            return STI_E_END;
        }

        /* A small compressed batch can contain a huge record, for which nobody is charged yet. */
        if (compressed && whole > d->bytes_max && d->admit != NULL) {
            rc = d->admit(d->arg, whole, err);
            if (rc != STI_OK) {
                return rc;
            }
        }

        if (!reserve(w, whole)) {
            return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a record of %zu bytes", whole);
        }

        put_record(w, &record, size);
        d->copied += whole;
        d->next_offset = record.offset + 1;
        d->last_epoch = iter->header.leader_epoch;
    }

    /* Here END is the end of the batch. For the caller it would mean a full message. */
    return rc == STI_E_END ? STI_OK : rc;
}

/* Get the next `len` bytes, which must exist, in one piece. They are copied only if they straddle
 * slices.
 * @param owned  out: the copy, which the caller frees
 * @return NULL if memory has run out */
static const uint8_t *one_piece(struct cursor *cur, size_t len, uint8_t **owned)
{
    *owned = NULL;
    if (cursor_count_slices(cur, len) == 1) {
        return cursor_get_bytes(cur, len);
    }

    *owned = malloc(len);
    if (*owned != NULL) {
        (void)cursor_copy(cur, *owned, len);
    }
    return *owned;
}

/* Check and decode the batch at `cur`, and advance d->next_offset. @return as decode_batch */
static int next_batch(struct rpc_decoding *d, struct writer *w, struct sti_batch_iter *iter,
                      struct cursor *cur, struct sti_err *err)
{
    struct sti_batch_header header = {0};
    int64_t begin = d->next_offset;

    int rc = peek_header(cur, &header, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (header.total_len > cur->left) {
        return sti_err_set(err, STI_E_DATA_LOSS, "a batch is truncated");
    }

    uint8_t *owned;
    const uint8_t *data = one_piece(cur, header.total_len, &owned);
    if (data == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a batch of %llu bytes",
                           (unsigned long long)header.total_len);
    }
    if (owned != NULL) {
        d->copied += header.total_len;
    }

    /* Take these first, because sti_batch_check overwrites the header. */
    int64_t base = header.base_offset;
    int64_t after = sti_batch_last_offset(&header) + 1;
    bool consistent = header.record_count == (int64_t)header.last_offset_delta + 1;

    struct sti_slice batch = sti_slice_borrow(data, (size_t)header.total_len);
    rc = sti_batch_check(&batch, 1, STI_CHECK_CRC, header.total_len, &header, err);
    if (rc == STI_E_CORRUPT_BATCH) {
        rc = sti_err_set(err, STI_E_DATA_LOSS, "the batch at offset %lld has a wrong checksum",
                         (long long)base);
    }

    /* Transactions that ended before this batch cannot hide it or a later one. */
    while (d->aborted_count > 0 && d->aborted->last_offset < base) {
        d->aborted++;
        d->aborted_count--;
    }

    if (rc == STI_OK && sti_batch_is_visible(&header, d->aborted, d->aborted_count)) {
        rc = decode_batch(d, w, iter, data, (size_t)header.total_len, err);
    } else if (rc == STI_OK) { /* with an older epoch, the next fetch would seem to diverge */
        d->last_epoch = header.leader_epoch;
    }

    free(owned);

    /* After a checksum error, use the header only if its fields are consistent. */
    bool plausible = rc != STI_E_DATA_LOSS || consistent;
    bool retries = rc == RPC_FOUND_LARGE || rc == STI_E_END || rc == STI_E_NO_MEMORY ||
                   rc == STI_E_THROTTLED || rc == STI_E_CANCELLED;

    /* The offset moves past a bad batch only together with its error, so that the client can choose
     * to skip it. If records precede the batch, the next fetch reports the error. */
    bool skippable = w->len == 0 && !retries && plausible;
    if (rc == STI_OK || skippable) {
        d->next_offset = after > begin ? after : begin;
    }
    return rc;
}

int rpc_batches_decode(struct rpc_decoding *d, struct sti_err *err)
{
    struct writer writer = {.bytes = NULL};
    struct sti_batch_iter iter;
    int rc = STI_OK;

    memset(&iter, 0, sizeof iter);
    struct cursor cur = cursor_of_slices(d->slices, d->slice_count);

    d->records = sti_slice_borrow(NULL, 0);
    d->next_offset = d->offset;
    d->last_epoch = -1;
    d->copied = d->inflated = 0;

    while (rc == STI_OK && cur.left > 0) {
        rc = next_batch(d, &writer, &iter, &cur, err);
    }
    sti_batch_iter_fini(&iter);

    /* An error is reported only if there are no records. Otherwise the next fetch meets it
     * again. */
    if (writer.len == 0) {
        free(writer.block);
        return rc == STI_E_END ? STI_OK : rc;
    }

    /* Only `len` bytes are charged to the client, so return the rest. */
    struct block *exact = realloc(writer.block, sizeof *exact + writer.len);
    if (exact != NULL) {
        writer.block = exact;
    }

    sti_shared_init(&writer.block->shared, block_last);
    d->records = sti_slice_borrow(writer.block->bytes, writer.len);
    d->records.owner = &writer.block->shared.owner;
    return STI_OK;
}
