/* producer_state.c -- the table of idempotent producers, and its snapshot format.
 *
 * Producers are in a hash table by ID, and in a list ordered by their last batches. The remembered
 * batches of a producer have no gaps, so next_sequence and the record counts give their sequences.
 */
#include "broker/partition/producer_state.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "lib/base/encoding.h"

struct producer {
    struct producer *next; /* the next producer in the bucket */
    struct list_node age;  /* in by_age */
    int64_t id;
    uint32_t used_s;
    int16_t epoch;
    uint8_t batches;       /* the number of remembered batches, at least 1 */
    uint8_t last;          /* the index of the newest batch in the arrays */
    int32_t next_sequence; /* the sequence that the next batch must have */
    int32_t records[PRODUCERS_BATCHES];
    int64_t offsets[PRODUCERS_BATCHES]; /* the base offset of each batch */
};

/* What remains of an evicted or expired producer. */
struct producer_tombstone {
    int64_t id;
    uint32_t since_s;
    int16_t epoch;
};

enum { BUCKETS_MIN = 4, TOMBSTONES_MIN = 4 };

/* ---- the table ----------------------------------------------------------------------------- */

static struct producer **bucket_of(const struct producers *producers, int64_t id)
{
    uint64_t hash = (uint64_t)id * 0x9e3779b97f4a7c15u; /* ids are consecutive */
    return &producers->buckets[(hash >> 32) & (producers->bucket_count - 1)];
}

static struct producer *find(const struct producers *producers, int64_t id)
{
    struct producer *p = producers->count == 0 ? NULL : *bucket_of(producers, id);
    while (p != NULL && p->id != id) {
        p = p->next;
    }
    return p;
}

static struct producer *oldest(const struct producers *producers)
{
    return LIST_OBJECT(list_first(&producers->by_age), struct producer, age);
}

static bool grow(struct producers *producers)
{
    uint32_t count = MAX(BUCKETS_MIN, producers->bucket_count * 2);
    struct producer **buckets = (struct producer **)calloc(count, sizeof(struct producer *));
    if (buckets == NULL) {
        return false;
    }
    free((void *)producers->buckets);
    producers->buckets = buckets;
    producers->bucket_count = count;
    LIST_FOR_EACH (p, &producers->by_age, struct producer, age) {
        struct producer **bucket = bucket_of(producers, p->id);
        p->next = *bucket;
        *bucket = p;
    }
    return true;
}

static struct producer *add(struct producers *producers, int64_t id)
{
    if (producers->count >= producers->bucket_count && !grow(producers)) {
        return NULL;
    }
    struct producer *p = calloc(1, sizeof *p);
    if (p != NULL) {
        struct producer **bucket = bucket_of(producers, id);
        p->id = id;
        p->next = *bucket;
        *bucket = p;
        list_push_back(&producers->by_age, &p->age);
        producers->count++;
    }
    return p;
}

/* ---- tombstones ------------------------------------------------------------------------------ */

static void tombstones_remove(struct producers *producers, uint32_t at, uint32_t count)
{
    producers->tombstone_count -= count;
    memmove(producers->tombstones + at, producers->tombstones + at + count,
            (producers->tombstone_count - at) * sizeof *producers->tombstones);
}

/* Return the index of a producer's tombstone, or tombstone_count if it has none. */
static uint32_t tombstone_find(const struct producers *producers, int64_t id)
{
    uint32_t at = 0;
    while (at < producers->tombstone_count && producers->tombstones[at].id != id) {
        at++;
    }
    return at;
}

/* Add a tombstone, and drop the oldest ones beyond `max`. Does nothing if memory has run out. */
static void tombstone_add(struct producers *producers, const struct producer_tombstone *tombstone,
                          uint32_t max)
{
    if (producers->tombstone_count >= max) {
        tombstones_remove(producers, 0, producers->tombstone_count - max + 1);
    }
    if (producers->tombstone_count == producers->tombstone_capacity) {
        uint32_t capacity = MAX(TOMBSTONES_MIN, producers->tombstone_capacity * 2);
        struct producer_tombstone *rows = realloc(producers->tombstones, capacity * sizeof *rows);
        if (rows == NULL) {
            return;
        }
        producers->tombstones = rows;
        producers->tombstone_capacity = capacity;
    }
    producers->tombstones[producers->tombstone_count++] = *tombstone;
}

static void evict_oldest(struct producers *producers, uint32_t max, uint32_t now_s)
{
    struct producer *p = oldest(producers), **at = bucket_of(producers, p->id);
    while (*at != p) {
        at = &(*at)->next;
    }
    *at = p->next;
    list_remove(&p->age);
    producers->count--;
    tombstone_add(producers,
                  &(struct producer_tombstone){.id = p->id, .since_s = now_s, .epoch = p->epoch},
                  max);
    free(p);
}

void producers_expire(struct producers *producers, const struct producers_limits *limits,
                      uint32_t now_s)
{
    uint32_t expired = 0;
    while (expired < producers->tombstone_count &&
           now_s - producers->tombstones[expired].since_s > limits->idle_max_s) {
        expired++;
    }
    if (expired > 0) {
        tombstones_remove(producers, 0, expired);
    }
    while (producers->count > 0 && now_s - oldest(producers)->used_s > limits->idle_max_s) {
        evict_oldest(producers, limits->max, now_s);
    }
    if (producers->count == 0 && producers->tombstone_count == 0) {
        producers_clear(producers);
    }
}

void producers_move(struct producers *to, struct producers *from)
{
    producers_clear(to);
    *to = *from;
    to->by_age = (struct list){0};
    list_move_all(&to->by_age, &from->by_age);
    *from = (struct producers){0};
}

void producers_clear(struct producers *producers)
{
    LIST_FOR_EACH_SAFE (p, &producers->by_age, struct producer, age) {
        free(p);
    }
    free((void *)producers->buckets);
    free(producers->tombstones);
    *producers = (struct producers){.evicted = producers->evicted};
}

/* ---- batches ------------------------------------------------------------------------------- */

int32_t producers_sequence(int32_t sequence, int64_t records)
{
    return (int32_t)((uint64_t)(sequence + records) & INT32_MAX);
}

int producers_follows(int32_t epoch, int32_t next, int32_t batch_epoch, int32_t batch_sequence)
{
    if (batch_epoch < epoch) {
        return STI_E_FENCED;
    }
    return batch_sequence == (batch_epoch == epoch ? next : 0) ? STI_OK
                                                               : STI_E_OUT_OF_ORDER_SEQUENCE;
}

/* producers_check for a producer that is not in the table. */
static int check_unknown(const struct producers *producers, const struct sti_batch_header *header)
{
    uint32_t at = tombstone_find(producers, header->producer_id);
    if (at < producers->tombstone_count &&
        header->producer_epoch <= producers->tombstones[at].epoch) {
        return header->producer_epoch < producers->tombstones[at].epoch ? STI_E_FENCED
                                                                        : STI_E_UNKNOWN_PRODUCER;
    }
    return header->base_sequence == 0 ? STI_OK : STI_E_UNKNOWN_PRODUCER;
}

int producers_check(const struct producers *producers, const struct sti_batch_header *header,
                    int64_t *first_offset)
{
    const struct producer *p = find(producers, header->producer_id);
    if (p == NULL) {
        return check_unknown(producers, header);
    }
    int rc = producers_follows(p->epoch, p->next_sequence, header->producer_epoch,
                               header->base_sequence);
    if (rc != STI_E_OUT_OF_ORDER_SEQUENCE || header->producer_epoch != p->epoch) {
        return rc;
    }
    int32_t sequence = p->next_sequence;
    for (uint32_t i = 0; i < p->batches; i++) {
        uint32_t at = (p->last + PRODUCERS_BATCHES - i) % PRODUCERS_BATCHES;
        sequence = producers_sequence(sequence, -(int64_t)p->records[at]);
        if (sequence == header->base_sequence && p->records[at] == header->last_offset_delta + 1) {
            *first_offset = p->offsets[at];
            return STI_E_IDEMPOTENT_REPLAY;
        }
    }
    return rc;
}

bool producers_needs(const struct producers *producers, int64_t producer_id, int64_t offset)
{
    const struct producer *p = find(producers, producer_id);
    for (uint32_t i = 0; p != NULL && i < p->batches; i++) {
        if (p->offsets[(p->last + PRODUCERS_BATCHES - i) % PRODUCERS_BATCHES] == offset) {
            return true;
        }
    }
    return false;
}

int producers_note(struct producers *producers, const struct producers_limits *limits,
                   const struct sti_batch_header *header, int64_t offset, uint32_t now_s)
{
    if (header->producer_id < 0 || header->base_sequence < 0) {
        return STI_OK;
    }
    struct producer *p = find(producers, header->producer_id);
    if (p == NULL) {
        p = add(producers, header->producer_id);
        if (p == NULL) {
            return STI_E_NO_MEMORY;
        }
        uint32_t at = tombstone_find(producers, p->id);
        if (at < producers->tombstone_count) {
            tombstones_remove(producers, at, 1);
        }
        /* More than one producer is evicted if the limit was lowered. */
        while (producers->count > limits->max) {
            producers->evicted += now_s - oldest(producers)->used_s <= limits->idle_max_s;
            evict_oldest(producers, limits->max, now_s);
        }
    } else if (&p->age != list_last(&producers->by_age)) {
        list_remove(&p->age);
        list_push_back(&producers->by_age, &p->age);
    }
    if (p->epoch != header->producer_epoch || p->next_sequence != header->base_sequence) {
        p->batches = 0; /* the epoch is new, or compaction has removed batches in between */
    }
    p->used_s = now_s;
    p->epoch = (int16_t)header->producer_epoch;
    p->last = (uint8_t)((p->last + 1u) % PRODUCERS_BATCHES);
    p->batches = (uint8_t)MIN(p->batches + 1, PRODUCERS_BATCHES);
    p->records[p->last] = header->last_offset_delta + 1;
    p->offsets[p->last] = offset;
    p->next_sequence =
        producers_sequence(header->base_sequence, (int64_t)header->last_offset_delta + 1);
    return STI_OK;
}

/* ---- snapshots ----------------------------------------------------------------------------- */

/* docs/FORMAT.md describes the layout. There is one row for each batch, so a snapshot is loaded by
 * passing its rows to producers_note. */
enum { SNAP_VERSION = 1, SNAP_HEAD = 10, SNAP_CRC_FROM = 6, SNAP_ROW = 46, SNAP_TAIL = 16 };

static void put_row(struct buffer *buf, int64_t id, int32_t epoch, int32_t last_sequence,
                    int64_t last_offset, int32_t offset_delta)
{
    buffer_put64(buf, (uint64_t)id);
    buffer_put16(buf, (uint16_t)epoch);
    buffer_put32(buf, (uint32_t)last_sequence);
    buffer_put64(buf, (uint64_t)last_offset);
    buffer_put32(buf, (uint32_t)offset_delta);
    buffer_put64(buf, UINT64_MAX);
    buffer_put32(buf, UINT32_MAX);
    buffer_put64(buf, UINT64_MAX);
}

static void put_batches(struct buffer *buf, const struct producer *p)
{
    int32_t next = p->next_sequence;
    for (uint32_t i = 0; i < p->batches; i++) {
        next = producers_sequence(
            next, -(int64_t)p->records[(p->last + PRODUCERS_BATCHES - i) % PRODUCERS_BATCHES]);
    }
    for (uint32_t i = p->batches; i-- > 0;) {
        uint32_t from = (p->last + PRODUCERS_BATCHES - i) % PRODUCERS_BATCHES;
        int32_t delta = p->records[from] - 1;
        next = producers_sequence(next, p->records[from]);
        put_row(buf, p->id, p->epoch, producers_sequence(next, -1), p->offsets[from] + delta,
                delta);
    }
}

uint8_t *producers_save(const struct producers *producers, const struct producers_end *end,
                        size_t *len)
{
    uint32_t rows = producers->tombstone_count;
    LIST_FOR_EACH (p, &producers->by_age, struct producer, age) {
        rows += p->batches;
    }
    struct buffer buf = {0};
    buffer_put16(&buf, SNAP_VERSION);
    buffer_put32(&buf, 0);
    buffer_put32(&buf, rows);
    for (uint32_t i = 0; i < producers->tombstone_count; i++) {
        put_row(&buf, producers->tombstones[i].id, producers->tombstones[i].epoch, -1, -1, 0);
    }
    LIST_FOR_EACH (p, &producers->by_age, struct producer, age) {
        put_batches(&buf, p);
    }
    buffer_put64(&buf, (uint64_t)end->offset);
    buffer_put32(&buf, (uint32_t)end->leader_epoch);
    buffer_put32(&buf, end->crc);
    if (buf.failed) {
        free(buf.data);
        return NULL;
    }
    store_be32(buf.data + 2, sti_crc32c(0, buf.data + SNAP_CRC_FROM, buf.len - SNAP_CRC_FROM));
    *len = buf.len;
    return buf.data;
}

static int load_row(struct producers *producers, const struct producers_limits *limits,
                    struct cursor cur, uint32_t now_s)
{
    struct sti_batch_header header = {.producer_id = (int64_t)cursor_get64(&cur)};
    header.producer_epoch = (int16_t)cursor_get16(&cur);
    int32_t last_sequence = (int32_t)cursor_get32(&cur);
    int64_t last_offset = (int64_t)cursor_get64(&cur);
    header.last_offset_delta = (int32_t)cursor_get32(&cur);
    if (last_offset < 0) {
        tombstone_add(producers,
                      &(struct producer_tombstone){.id = header.producer_id,
                                                   .since_s = now_s,
                                                   .epoch = (int16_t)header.producer_epoch},
                      limits->max);
        return STI_OK;
    }
    if (last_sequence < 0 || header.last_offset_delta < 0 ||
        header.last_offset_delta == INT32_MAX || header.last_offset_delta > last_offset) {
        return STI_E_DATA_LOSS;
    }
    header.base_sequence = producers_sequence(last_sequence, -(int64_t)header.last_offset_delta);
    return producers_note(producers, limits, &header, last_offset - header.last_offset_delta,
                          now_s);
}

int producers_load(struct producers *producers, const struct producers_limits *limits,
                   const uint8_t *data, size_t len, uint32_t now_s, struct producers_end *end)
{
    struct cursor cur = cursor_of_bytes(data, len);
    if (len < SNAP_HEAD + SNAP_TAIL || cursor_get16(&cur) != SNAP_VERSION ||
        cursor_get32(&cur) != sti_crc32c(0, data + SNAP_CRC_FROM, len - SNAP_CRC_FROM) ||
        (uint64_t)cursor_get32(&cur) * SNAP_ROW != len - SNAP_HEAD - SNAP_TAIL) {
        return STI_E_DATA_LOSS;
    }
    int rc = STI_OK;
    while (rc == STI_OK && cur.left > SNAP_TAIL) {
        rc = load_row(producers, limits, cursor_split(&cur, SNAP_ROW), now_s);
    }
    if (rc != STI_OK) {
        producers_clear(producers);
        return rc;
    }
    end->offset = (int64_t)cursor_get64(&cur);
    end->leader_epoch = (int32_t)cursor_get32(&cur);
    end->crc = cursor_get32(&cur);
    return STI_OK;
}
