/* wire.c -- encodes ProduceStreamRequest and decodes FetchResponse by hand, so that batches are not
 * copied into and out of protobuf objects.
 *
 * The field numbers are those of proto/streamit/v1/streamit.proto.
 */
#include "internal.h"
#include "lib/base/encoding.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

/* Write a varint field, unless its value is zero. Returns the number of bytes. */
static size_t put_number(uint8_t *to, unsigned number, uint64_t value)
{
    if (value == 0) {
        return 0;
    }
    to[0] = (uint8_t)(number << 3);
    return 1 + store_uvarint(to + 1, value);
}

static uint64_t of_int32(int32_t value)
{
    return (uint64_t)(int64_t)value;
}

size_t client_encode_produce_head(uint8_t to[CLIENT_PRODUCE_HEAD_MAX],
                                  const struct client_produce_head *head)
{
    size_t n = put_number(to, 1, head->id);

    n += put_number(to + n, 2, (uint64_t)head->acks);
    n += put_number(to + n, 3, head->timeout_ms);
    n += put_number(to + n, 4, of_int32(head->replicas_min));
    n += put_number(to + n, 5, of_int32(head->replicas_synced_min));
    n += put_number(to + n, 6, head->answered);

    if (head->transaction != NULL) {
        to[n++] = 7 << 3 | 2;
        n += store_uvarint(to + n, streamit__v1__transaction__get_packed_size(head->transaction));
        n += streamit__v1__transaction__pack(head->transaction, to + n);
    }
    return n;
}

size_t client_encode_produce_partition(uint8_t to[CLIENT_PRODUCE_PARTITION_MAX], const char *topic,
                                       int32_t partition, const uint8_t topic_id[16],
                                       size_t batch_len)
{
    static const uint8_t no_id[16];
    bool has_id = memcmp(topic_id, no_id, sizeof no_id) != 0;
    uint8_t scratch[11];
    size_t topic_len = strlen(topic), n = 0;
    size_t part_len = 1 + uvarint_len(topic_len) + topic_len +
                      put_number(scratch, 2, of_int32(partition)) + 1 + uvarint_len(batch_len) +
                      batch_len + (has_id ? 2 + sizeof no_id : 0);

    to[n++] = 15 << 3 | 2;
    n += store_uvarint(to + n, part_len);
    to[n++] = 1 << 3 | 2;
    n += store_uvarint(to + n, topic_len);
    memcpy(to + n, topic, topic_len);
    n += topic_len;
    n += put_number(to + n, 2, of_int32(partition));

    if (has_id) {
        to[n++] = 3 << 3 | 2;
        to[n++] = sizeof no_id;
        memcpy(to + n, topic_id, sizeof no_id);
        n += sizeof no_id;
    }

    to[n++] = 15 << 3 | 2;
    return n + store_uvarint(to + n, batch_len);
}

/* ---- reading over slices ------------------------------------------------------------------- */

struct client_cursor client_cursor_make(const grpc_slice *slices, size_t count)
{
    struct client_cursor at = {.slices = slices, .count = count};
    for (size_t i = 0; i < count; i++) {
        at.left += GRPC_SLICE_LENGTH(slices[i]);
    }
    return at;
}

/* Skip exhausted slices, and return the bytes left in the current one, at most `want`. The cursor
 * must not be at its end. */
static size_t contiguous_len(struct client_cursor *at, size_t want)
{
    while (at->pos == GRPC_SLICE_LENGTH(at->slices[at->index])) {
        at->index++;
        at->pos = 0;
    }

    size_t have = GRPC_SLICE_LENGTH(at->slices[at->index]) - at->pos;
    return have < want ? have : want;
}

bool client_cursor_copy(struct client_cursor *at, void *to, size_t len)
{
    uint8_t *out = to;
    if (len > at->left) {
        return false;
    }

    while (len > 0) {
        size_t n = contiguous_len(at, len);
        if (out != NULL) {
            memcpy(out, GRPC_SLICE_START_PTR(at->slices[at->index]) + at->pos, n);
            out += n;
        }

        at->pos += n;
        at->left -= n;
        len -= n;
    }

    return true;
}

bool client_cursor_skip(struct client_cursor *at, size_t len)
{
    return client_cursor_copy(at, NULL, len);
}

size_t client_cursor_take(struct client_cursor *at, size_t len, struct sti_slice *pieces)
{
    size_t count = 0;
    len = MIN(len, at->left);
    while (len > 0) {
        size_t n = contiguous_len(at, len);
        const uint8_t *data = GRPC_SLICE_START_PTR(at->slices[at->index]) + at->pos;
        pieces[count++] = sti_slice_borrow(data, n);
        at->pos += n;
        at->left -= n;
        len -= n;
    }
    return count;
}

static bool get_varint(struct client_cursor *at, uint64_t *out)
{
    uint8_t byte;

    *out = 0;
    for (unsigned shift = 0; shift < 64 && client_cursor_copy(at, &byte, 1); shift += 7) {
        *out |= (uint64_t)(byte & 0x7f) << shift;
        if ((byte & 0x80) == 0) {
            return true;
        }
    }
    return false;
}

struct field {
    uint64_t number, value; /* `value` is for wire type 0 */
    unsigned type;
    struct client_cursor data; /* for the other wire types */
};

/* The wire types of protobuf. */
enum { WIRE_VARINT = 0, WIRE_FIXED64 = 1, WIRE_BYTES = 2, WIRE_FIXED32 = 5 };

/* Read one field. Returns false if it is malformed. */
static bool get_field(struct client_cursor *at, struct field *f)
{
    uint64_t key;
    if (!get_varint(at, &key)) {
        return false;
    }

    f->number = key >> 3;
    f->type = (unsigned)(key & 7);
    f->value = 0;
    f->data.left = 0;

    uint64_t len = 0;
    switch (f->type) {
    case WIRE_VARINT:
        return get_varint(at, &f->value);
    case WIRE_FIXED64:
        len = 8;
        break;
    case WIRE_FIXED32:
        len = 4;
        break;
    case WIRE_BYTES:
        if (!get_varint(at, &len)) {
            return false;
        }
        break;
    default:
        return false;
    }

    if (len > at->left) {
        return false;
    }

    f->data = *at;
    f->data.left = (size_t)len;
    return client_cursor_skip(at, (size_t)len);
}

/* Decode the Error of a partition. Returns false if it is malformed or memory runs out. */
static bool decode_error(struct client_cursor at, struct client_fetch_partition *part)
{
    size_t len = at.left;
    uint8_t *copy = len > (1u << 20) ? NULL : malloc(len + 1);
    bool read = copy != NULL && client_cursor_copy(&at, copy, len);
    Streamit__V1__Error *error = read ? streamit__v1__error__unpack(NULL, len, copy) : NULL;

    free(copy);
    if (error == NULL) {
        return false;
    }

    part->has_error = error->code != STREAMIT__V1__ERROR_CODE__OK;
    client_failure_from_error(&part->failure, error);
    streamit__v1__error__free_unpacked(error, NULL);
    return true;
}

static bool is_aborted(const struct field *f)
{
    return f->number == 10 && f->type == 2;
}

/* Decode an AbortedTransaction. Returns false if it is malformed. */
static bool decode_aborted(struct client_cursor at, struct sti_aborted *out)
{
    int64_t *const values[] = {NULL, &out->producer_id, &out->first_offset, &out->last_offset};
    struct field f;

    *out = (struct sti_aborted){.producer_id = 0};
    while (at.left > 0) {
        if (!get_field(&at, &f)) {
            return false;
        }
        if (f.number >= 1 && f.number <= 3 && f.type == WIRE_VARINT) {
            *values[f.number] = (int64_t)f.value;
        }
    }
    return true;
}

void client_decode_aborted(const struct client_fetch_partition *part, struct sti_aborted *to)
{
    struct client_cursor at = part->fields;
    struct field f;

    for (size_t i = 0; i < part->aborted_count && get_field(&at, &f);) {
        if (is_aborted(&f)) {
            (void)decode_aborted(f.data, &to[i++]);
        }
    }
}

/* Field numbers of FetchResult. Unknown fields are skipped: a newer server may send more. */
enum {
    FETCH_TOPIC = 1,
    FETCH_PARTITION = 2,
    FETCH_ERROR = 3,
    FETCH_HIGH_WATERMARK = 4,
    FETCH_LOG_START = 6,
    FETCH_LEADER_EPOCH = 7,
    FETCH_NEXT_OFFSET = 8,
    FETCH_DIVERGING_EPOCH = 9,
    FETCH_BATCHES = 15,
};

static bool decode_partition(struct client_cursor at, struct client_fetch_partition *part)
{
    struct field f;
    struct sti_aborted aborted;

    memset(part, 0, sizeof *part);

    /* client_decode_aborted reads the fields a second time. */
    part->fields = at;

    while (at.left > 0) {
        if (!get_field(&at, &f)) {
            return false;
        }

        if (f.number == FETCH_TOPIC && f.type == WIRE_BYTES) {
            size_t len = f.data.left;
            if (len >= sizeof part->topic || !client_cursor_copy(&f.data, part->topic, len)) {
                return false;
            }
            part->topic[len] = '\0';
        } else if (f.number == FETCH_PARTITION && f.type == WIRE_VARINT) {
            part->partition = (int32_t)f.value;
        } else if (f.number == FETCH_ERROR && f.type == WIRE_BYTES) {
            if (!decode_error(f.data, part)) {
                return false;
            }
        } else if (f.number == FETCH_HIGH_WATERMARK && f.type == WIRE_VARINT) {
            part->high_watermark = (int64_t)f.value;
        } else if (f.number == FETCH_LOG_START && f.type == WIRE_VARINT) {
            part->log_start = (int64_t)f.value;
        } else if (f.number == FETCH_LEADER_EPOCH && f.type == WIRE_VARINT) {
            part->leader_epoch = (int32_t)f.value;
        } else if (f.number == FETCH_NEXT_OFFSET && f.type == WIRE_VARINT) {
            part->next_offset = (int64_t)f.value;
        } else if (f.number == FETCH_DIVERGING_EPOCH && f.type == WIRE_VARINT) {
            part->diverging = true;
            part->diverging_epoch = (int32_t)f.value;
        } else if (is_aborted(&f)) {
            /* Only check and count: the caller allocates the array for client_decode_aborted. */
            if (!decode_aborted(f.data, &aborted)) {
                return false;
            }
            part->aborted_count++;
        } else if (f.number == FETCH_BATCHES && f.type == WIRE_BYTES) {
            part->batches = f.data;
        }
    }

    part->failure.leader_epoch = part->leader_epoch;
    return true;
}

bool client_decode_fetch(struct client_cursor message,
                         void (*visit)(void *arg, struct client_fetch_partition *part), void *arg)
{
    struct client_fetch_partition out;
    struct field f;

    while (message.left > 0) {
        if (!get_field(&message, &f)) {
            return false;
        }

        if (f.number == 15 && f.type == WIRE_BYTES) {
            if (!decode_partition(f.data, &out)) {
                return false;
            }
            visit(arg, &out);
        }
    }

    return true;
}
