/* walk.c -- validates the records of a batch quickly, without returning them (batch_iter_walk).
 *
 * The broker does this for every produced batch. The iterator (iter.c) defines what is valid. This
 * file has two fast paths for records that the iterator would accept. All other records go to the
 * iterator: invalid ones, those that span slices, and the last ones of a slice.
 *
 *   - records_skip decodes the numeric fields of each record and discards them.
 *   - records_alike skips records that have the same size and fields as the previous one, except
 *     that the offset delta is one higher. It compares bytes instead of decoding them, and finds
 *     the next record without waiting for a length.
 */
#include "strict.h"

/* This many bytes must be readable after every field that is read here. */
#define LOAD_MAX 16

/* The positions of a record's numeric fields, relative to its first byte. */
struct shape {
    int64_t size;       /* size of the record, including its length field */
    uint32_t delta_pos; /* position of the offset delta */
    uint32_t key_pos;   /* position of the key length */
    uint32_t value_pos; /* position of the value length */
};

static inline uint64_t load(const uint8_t *p)
{
    uint64_t v;
    memcpy(&v, p, sizeof v);
    return v;
}

/* A mask that keeps the first `len` bytes of a load. */
static inline uint64_t load_mask(uint32_t len)
{
    return len >= 8 ? UINT64_MAX : ((uint64_t)1 << (8 * len)) - 1;
}

/* Read a varint of up to four bytes, without undoing the zigzag. Returns false if it is longer. */
static inline bool short_zigzag(const uint8_t **pos, uint32_t *out)
{
    const uint8_t *p = *pos;
    uint32_t z = *p++;
    if (z >= 0x80u) {
        z = (z & 0x7fu) | (uint32_t)*p++ << 7;
        if (z >= 0x80u << 7) {
            z = (z & 0x3fffu) | (uint32_t)*p++ << 14;
            if (z >= 0x80u << 14) {
                z = (z & 0x1fffffu) | (uint32_t)*p++ << 21;
                if (z >= 0x80u << 21) {
                    return false;
                }
            }
        }
    }

    *pos = p;
    *out = z;
    return true;
}

/* Read a length or a count. */
static inline bool short_length(const uint8_t **pos, uint32_t *out)
{
    uint32_t z;
    bool sound = short_zigzag(pos, &z) && (z & 1u) == 0;
    *out = sound ? z >> 1 : 0;
    return sound;
}

/* Step over a length and its bytes; -1 stands for null. */
static inline bool short_bytes(const uint8_t **pos, const uint8_t *end)
{
    uint32_t z;
    if (!short_zigzag(pos, &z)) {
        return false;
    }

    /* In zigzag encoding the odd numbers are negative, and 1 is -1. */
    if (((z & 1u) != 0 && z != 1) || (int64_t)(z >> 1) > end - *pos) {
        return false;
    }

    *pos += z >> 1;
    return true;
}

static uint32_t varint_len(const uint8_t *p)
{
    uint32_t len = 1;
    while (*p++ >= 0x80u) {
        len++;
    }
    return len;
}

/* Count the records after the valid one at `pos`, which has no headers, that have its shape.
 * @param end  the end of the slice
 * @param most  the largest possible result */
static int32_t records_alike(const uint8_t *pos, const uint8_t *end, const struct shape *shape,
                             int32_t count_max)
{
    const uint32_t head_len = shape->key_pos + varint_len(pos + shape->key_pos);
    const uint64_t mask1 = load_mask(head_len);
    const uint64_t mask2 = head_len > 8 ? load_mask(head_len - 8) : 0;
    const uint64_t mask3 = load_mask(varint_len(pos + shape->value_pos));
    const uint64_t step = (uint64_t)2 << (8 * (shape->delta_pos & 7u)); /* +1 in zigzag */
    const uint64_t step1 = shape->delta_pos < 8 ? step : 0;
    const uint64_t step2 = shape->delta_pos < 8 ? 0 : step;
    const uint64_t want3 = load(pos + shape->value_pos) & mask3;
    uint64_t want1 = load(pos) & mask1, want2 = load(pos + 8) & mask2;

    /* The first byte of the delta holds seven bits. Stop before the next byte would change. */
    int32_t steps = (0x7e - (pos[shape->delta_pos] & 0x7e)) / 2, count = 0;
    int64_t room = (end - pos - LOAD_MAX) / shape->size - 1;

    count_max = count_max < steps ? count_max : steps;
    count_max = count_max < room ? count_max : (int32_t)room;

    count_max = head_len <= LOAD_MAX ? count_max : 0;
    for (; count < count_max; count++) {
        pos += shape->size;
        want1 += step1;
        want2 += step2;
        if ((((load(pos) & mask1) ^ want1) | ((load(pos + 8) & mask2) ^ want2) |
             ((load(pos + shape->value_pos) & mask3) ^ want3) | pos[shape->size - 1]) != 0) {
            break;
        }
    }

    return count;
}

/* True if exactly `count` headers fill the bytes up to `next`. */
static bool headers_valid(const uint8_t *p, const uint8_t *next, uint32_t count)
{
    uint32_t name;

    for (; count > 0; count--) {
        if (p >= next || !short_length(&p, &name) || (int64_t)name > next - p) {
            return false;
        }
        p += name;
        if (p >= next || !short_bytes(&p, next)) {
            return false;
        }
    }
    return p == next;
}

/* Check the record at `pos`. More than 2 * LOAD_MAX bytes must be readable there.
 * @param shape  out: its size is 0 if the record has headers
 * @return the start of the next record; NULL if the fast path does not apply */
static inline const uint8_t *record_skip(const uint8_t *pos, const uint8_t *end, int32_t *time,
                                         int32_t *delta, struct shape *shape)
{
    const uint8_t *p = pos;
    uint32_t len, z, headers;

    if (!short_length(&p, &len) || (int64_t)len > end - p - LOAD_MAX) {
        return NULL;
    }

    const uint8_t *next = p + len;
    const uint8_t attributes = *p++;
    if (attributes >= 0x80u || !short_zigzag(&p, &z)) {
        return NULL;
    }

    *time = (int32_t)(z >> 1) ^ -(int32_t)(z & 1u);
    const uint8_t *delta_at = p;

    if (!short_length(&p, &z)) {
        return NULL;
    }

    *delta = (int32_t)z;
    const uint8_t *key_at = p;

    if (!short_bytes(&p, next)) {
        return NULL;
    }

    const uint8_t *value_at = p;
    if (p >= next || !short_bytes(&p, next)) {
        return NULL;
    }

    const uint8_t *headers_at = p;
    if (p >= next || !short_length(&p, &headers)) {
        return NULL;
    }

    /* Most records have no headers, and end here. */
    if ((headers != 0 || p != next) && !headers_valid(p, next, headers)) {
        return NULL;
    }

    *shape = (struct shape){.size = headers_at + 1 == next ? next - pos : 0,
                            .delta_pos = (uint32_t)(delta_at - pos),
                            .key_pos = (uint32_t)(key_at - pos),
                            .value_pos = (uint32_t)(value_at - pos)};
    return next;
}

/* Skip the records of the current slice, up to the first one that needs the iterator. */
static void records_skip(struct sti_batch_iter *iter, int64_t *newest)
{
    const uint8_t *pos = iter->pos;
    const int32_t delta_max = iter->header.last_offset_delta;
    int64_t delta_min = iter->delta_min;
    int64_t size = 0; /* of the previous record */
    int32_t left = iter->left;
    int32_t latest = INT32_MIN;
    int32_t time;
    int32_t delta;
    struct shape shape;

    while (left > 0 && iter->end - pos > 2 * LOAD_MAX) {
        const uint8_t *next = record_skip(pos, iter->end, &time, &delta, &shape);
        if (next == NULL || delta < delta_min || delta > delta_max) {
            break; /* the iterator decodes this record, and reports any error */
        }

        if (time > latest) {
            latest = time;
        }
        delta_min = (int64_t)delta + 1;
        left--;

        if (shape.size == size && size > 0) { /* two of equal size: try records_alike */
            int32_t count_max = left < delta_max - delta ? left : delta_max - delta;
            int32_t alike = records_alike(pos, iter->end, &shape, count_max);
            next += alike * size;
            delta_min += alike;
            left -= alike;
        }

        size = shape.size;
        pos = next;
    }

    if (latest != INT32_MIN && iter->header.base_timestamp + latest > *newest) {
        *newest = iter->header.base_timestamp + latest;
    }

    iter->pos = pos;
    iter->left = left;
    iter->delta_min = delta_min;
}

int batch_iter_walk(struct sti_batch_iter *iter, uint32_t checks, int64_t *newest,
                    struct sti_err *err)
{
    const bool keyed = (checks & STI_CHECK_KEYS) != 0, strict = (checks & STI_CHECK_PRODUCER) != 0;

    /* The fast paths require that no timestamp can overflow. */
    const bool usual = !keyed && iter->header.base_timestamp > INT64_MIN / 2 &&
                       iter->header.base_timestamp < INT64_MAX / 2;
    struct sti_record record;
    int rc;

    *newest = INT64_MIN;
    do {
        if (usual) {
            records_skip(iter, newest);
        }

        rc = batch_iter_next(iter, strict, &record, err);
        if (rc == STI_OK && keyed && record.key == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "record %d of %d has no key, which cleanup.policy=compact needs",
                               (int)(iter->header.record_count - iter->left),
                               (int)iter->header.record_count);
        }
        if (rc == STI_OK && record.timestamp > *newest) {
            *newest = record.timestamp;
        }
    } while (rc == STI_OK);

    if ((iter->header.attributes & STI_BATCH_LOG_APPEND_TIME) != 0) {
        *newest = iter->header.max_timestamp; /* it applies to every record */
    }
    return rc;
}
