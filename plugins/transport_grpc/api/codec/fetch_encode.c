/* fetch_encode.c -- encodes a FetchResponse without copying the batches.
 *
 *     FetchResponse: { 7a | length of what follows | FetchResult }...      field 15, bytes
 *     FetchResult:   fields 1..9 | { 52 | length | AbortedTransaction }...  field 10, repeated
 *                                | 7a | length | batches                   field 15, bytes
 *              or    fields 1..9 | { 72 | length | FetchedRecord }...      field 14, repeated
 *
 * The payload has the highest field number of its message, so all other fields come before it. The
 * message alternates between slices of one block of headers and the payloads, which are slices of
 * storage or the block of decoded records.
 */
#include <string.h>

#include "handlers/fetch.h"
#include "protobuf_reader.h"

#define KEY_FIELD_10 0x52u
#define KEY_FIELD_15 0x7au

static uint64_t batches_len(const struct rpc_fetch_out *out)
{
    return out->decoded ? 0 : sti_slices_len(out->data->slices, out->data->slice_count);
}

/* Bytes of the payload, which follows the header. */
static uint64_t payload_len(const struct rpc_fetch_out *out)
{
    return out->decoded ? out->records.len : batches_len(out);
}

/* Encode the aborted transactions of a partition. If `bytes` is NULL, only count. @return the
 * length */
static size_t aborted_put(uint8_t *bytes, const struct sti_fetch_row *part)
{
    size_t n = 0;
    size_t count;
    const struct sti_aborted *aborted = sti_fetch_aborted(part, &count);

    for (size_t i = 0; i < count; i++) {
        Streamit__V1__AbortedTransaction m = STREAMIT__V1__ABORTED_TRANSACTION__INIT;
        m.producer_id = aborted[i].producer_id;
        m.first_offset = aborted[i].first_offset;
        m.last_offset = aborted[i].last_offset;

        /* Three varints take less than 128 bytes, so the length fits into one byte. */
        size_t len = streamit__v1__aborted_transaction__get_packed_size(&m);
        if (bytes != NULL) {
            bytes[n] = KEY_FIELD_10;
            bytes[n + 1] = (uint8_t)streamit__v1__aborted_transaction__pack(&m, bytes + n + 2);
        }
        n += 2 + len;
    }

    return n;
}

/* Bytes of fields 1..10 and the head of `batches`. */
static uint64_t body_len(const struct rpc_fetch_out *out)
{
    uint64_t len = streamit__v1__fetch_result__get_packed_size(&out->result);
    uint64_t batches = batches_len(out);

    /* A client needs the aborted transactions only to filter batches. */
    if (batches == 0) {
        return len;
    }
    return len + aborted_put(NULL, out->data) + 1 + uvarint_len(batches);
}

static size_t header_put(uint8_t *bytes, const struct rpc_fetch_out *out)
{
    size_t n = 0;
    uint64_t batches = batches_len(out);

    bytes[n++] = KEY_FIELD_15;
    n += store_uvarint(bytes + n, body_len(out) + payload_len(out));
    n += streamit__v1__fetch_result__pack(&out->result, bytes + n);

    if (batches > 0) {
        n += aborted_put(bytes + n, out->data);
        bytes[n++] = KEY_FIELD_15;
        n += store_uvarint(bytes + n, batches);
    }
    return n;
}

/* Move a partition's payload to `slices`. @return how many */
static size_t payloads_take(struct rpc_fetch_out *out, struct sti_slice *slices)
{
    struct sti_fetch_row *part = out->data;
    size_t n = part->slice_count;

    if (out->decoded) {
        slices[0] = out->records;
        out->records = sti_slice_borrow(NULL, 0);
        return 1;
    }

    /* The references move to the message, so sti_fetch_release must not find them. */
    memcpy(slices, part->slices, n * sizeof *slices);
    part->slice_count = 0;
    return n;
}

struct sti_slice *rpc_fetch_encode(struct net_arena *arena, struct rpc_fetch_out *outs,
                                   size_t count, size_t *slice_count)
{
    /* Measure and allocate first, so that nothing can fail once references have moved. */
    uint64_t header_len = 0;
    size_t slices_max = 1;
    for (size_t r = 0; r < count; r++) {
        uint64_t body = body_len(&outs[r]);
        header_len += 1 + uvarint_len(body + payload_len(&outs[r])) + body;
        slices_max += 2u + outs[r].data->slice_count;
    }

    struct sti_slice *slices = net_arena_alloc(arena, slices_max, sizeof *slices);
    uint8_t *bytes = net_arena_alloc_raw(arena, (size_t)header_len);
    if (slices == NULL || bytes == NULL) {
        return NULL;
    }

    size_t pos = 0;
    size_t begin = 0; /* of the header bytes that are in no slice yet */
    size_t n = 0;
    for (size_t r = 0; r < count; r++) {
        pos += header_put(bytes + pos, &outs[r]);

        /* Without a payload, the next header extends this slice. */
        bool has_payload = payload_len(&outs[r]) > 0;
        if (has_payload || r + 1 == count) {
            slices[n++] = sti_slice_borrow(bytes + begin, pos - begin);
            begin = pos;
        }
        if (has_payload) {
            n += payloads_take(&outs[r], slices + n);
        }
    }

    if (n == 0) { /* an empty message still needs one slice */
        slices[n++] = sti_slice_borrow("", 0);
    }

    *slice_count = n;
    return slices;
}
