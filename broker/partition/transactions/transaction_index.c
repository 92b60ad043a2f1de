/* transaction_index.c -- follows the transactions of a partition through its batch headers. */
#include "broker/partition/transactions/transactions.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "lib/base/encoding.h"
#include "streamit/minmax.h"

enum { SPANS_MIN = 8, SNAP_VERSION = 2, SNAP_CRC_FROM = 6, SNAP_HEAD = 18, SNAP_SPAN = 32 };

/* The lists of a snapshot, in their stored order. */
enum { SNAP_OPEN, SNAP_ENDED, SNAP_ABORTED, SNAP_LISTS };

static void remove_spans(struct txnindex_spans *spans, uint32_t at, uint32_t count)
{
    if (count > 0) {
        spans->count -= count;
        memmove(spans->spans + at, spans->spans + at + count,
                (spans->count - at) * sizeof *spans->spans);
    }
}

/* @return false if memory has run out */
static bool open_accounts(struct txnindex *index, const struct txnindex_limits *limits)
{
    char client[CLIENT_NAME_SIZE];

    if (index->client_account == NULL) {
        (void)snprintf(client, sizeof client, "%" PRIx64, limits->client_key);
        index->client_account = pool_open(limits->shares, client);
    }

    if (index->client_account != NULL && index->account == NULL) {
        index->account = pool_open(limits->pool, "transactions of partitions");
    }
    return index->account != NULL;
}

/* @return false if a pool has no room; nothing is charged then */
static bool charge(struct txnindex *index, uint64_t bytes, bool force)
{
    if (force) {
        pool_force(index->client_account, bytes);
        pool_force(index->account, bytes);
    } else if (pool_take(index->client_account, bytes) != POOL_OK) {
        return false;
    } else if (pool_take(index->account, bytes) != POOL_OK) {
        pool_give(index->client_account, bytes);
        return false;
    }

    index->charged += bytes;
    return true;
}

static void uncharge(struct txnindex *index, uint64_t bytes)
{
    if (index->account != NULL) {
        pool_give(index->client_account, bytes);
        pool_give(index->account, bytes);
        index->charged -= bytes;
    }
}

/* Give back the memory of a list that is mostly empty. Room for one more span remains. */
static void shrink(struct txnindex *index, struct txnindex_spans *spans)
{
    uint32_t capacity = MAX(SPANS_MIN, spans->count * 2);
    if (capacity > spans->capacity / 2) {
        return;
    }

    struct txnindex_span *items = realloc(spans->spans, capacity * sizeof *items);
    if (items != NULL) {
        uncharge(index, (spans->capacity - capacity) * sizeof *items);
        spans->spans = items;
        spans->capacity = capacity;
    }
}

/* Make room for one more span, unless `max` or a pool forbids it. A `max` of UINT32_MAX
 * overrides the pools. @return false if memory has run out */
static bool grow(struct txnindex *index, struct txnindex_spans *spans,
                 const struct txnindex_limits *limits, uint32_t max)
{
    if (spans->count < spans->capacity || spans->capacity >= max) {
        return true;
    }
    if (limits->pool != NULL && !open_accounts(index, limits)) {
        return false;
    }

    uint32_t capacity = MIN(max, MAX(SPANS_MIN, spans->capacity * 2));
    uint64_t more_bytes = (capacity - spans->capacity) * sizeof *spans->spans;

    /* Open transactions cannot be merged, and an empty list has nothing to merge. */
    bool force = spans->capacity == 0 || max == UINT32_MAX;
    if (index->account != NULL && !charge(index, more_bytes, force)) {
        return true; /* push merges two spans instead */
    }

    struct txnindex_span *items = realloc(spans->spans, capacity * sizeof *items);
    if (items == NULL) {
        return false;
    }

    spans->spans = items;
    spans->capacity = capacity;
    return true;
}

/* Append a span. Without room, first merge the two neighbours that cover the fewest offsets. The
 * newer half stays exact, because most readers are there. */
static void push(struct txnindex_spans *spans, struct txnindex_span span)
{
    struct txnindex_span *items = spans->spans;

    if (spans->count == spans->capacity) {
        uint32_t best = 0;
        int64_t shortest = INT64_MAX;
        for (uint32_t i = 0; i < spans->count / 2; i++) {
            int64_t len = items[i + 1].last - MIN(items[i].first, items[i + 1].first);
            if (len < shortest) {
                best = i;
                shortest = len;
            }
        }

        items[best].producer_id = TXNINDEX_MERGED;
        items[best].last = items[best + 1].last;
        items[best].first = items[best].last - shortest;
        remove_spans(spans, best + 1, 1);
    }

    items[spans->count++] = span;
}

bool txnindex_reserve(struct txnindex *index, const struct txnindex_limits *limits)
{
    /* A marker below the high watermark no longer keeps the last stable offset back. */
    remove_spans(&index->ended, 0, txnindex_search(&index->ended, limits->high_watermark));
    shrink(index, &index->ended);

    if (!grow(index, &index->open, limits, UINT32_MAX)) {
        return false;
    }
    if (!grow(index, &index->ended, limits, limits->spans_max)) {
        return false;
    }
    return grow(index, &index->aborted, limits, limits->spans_max);
}

void txnindex_note(struct txnindex *index, const struct txnindex_limits *limits,
                   const struct sti_batch_header *header, int64_t offset)
{
    const struct txnindex_span *open = txnindex_open(index, header->producer_id);
    bool is_marker = (header->attributes & STI_BATCH_CONTROL) != 0;

    /* Only the first batch and the first marker of a transaction change the index. */
    if (!is_marker && open == NULL) {
        index->open.spans[index->open.count++] =
            (struct txnindex_span){.producer_id = header->producer_id,
                                   .first = offset,
                                   .epoch = header->producer_epoch,
                                   .since_us = limits->now_us};
    } else if (is_marker && open != NULL) {
        const struct txnindex_span span = {.producer_id = open->producer_id,
                                           .first = open->first,
                                           .last = offset,
                                           .stable = index->open.spans[0].first};

        remove_spans(&index->open, (uint32_t)(open - index->open.spans), 1);
        shrink(index, &index->open);

        if (offset >= limits->high_watermark) { /* the marker can still be lost */
            push(&index->ended, span);
        }

        /* A marker repeats its type in the sequence field, so its record need not be read. */
        if (header->base_sequence == 0) {
            push(&index->aborted, span);
        }
    }
}

void txnindex_drop_oldest(struct txnindex *index)
{
    remove_spans(&index->open, 0, 1);
}

void txnindex_trim(struct txnindex *index, int64_t offset)
{
    remove_spans(&index->aborted, 0, txnindex_search(&index->aborted, offset));
    shrink(index, &index->aborted);
}

void txnindex_clear(struct txnindex *index)
{
    free(index->open.spans);
    free(index->ended.spans);
    free(index->aborted.spans);
    uncharge(index, index->charged);
    pool_close(index->account);
    pool_close(index->client_account);
    *index = (struct txnindex){.account = NULL};
}

/* ---- queries --------------------------------------------------------------------------------- */

const struct txnindex_span *txnindex_open(const struct txnindex *index, int64_t producer_id)
{
    for (uint32_t i = 0; i < index->open.count; i++) {
        if (index->open.spans[i].producer_id == producer_id) {
            return &index->open.spans[i];
        }
    }
    return NULL;
}

uint32_t txnindex_search(const struct txnindex_spans *spans, int64_t offset)
{
    uint32_t at = 0;
    for (uint32_t end = spans->count; at < end;) {
        uint32_t middle = at + (end - at) / 2;
        if (spans->spans[middle].last < offset) {
            at = middle + 1;
        } else {
            end = middle;
        }
    }
    return at;
}

int64_t txnindex_stable(const struct txnindex *index, int64_t high_watermark)
{
    uint32_t at = txnindex_search(&index->ended, high_watermark);
    int64_t first = high_watermark;

    /* For readers, a transaction stays open until its marker is below the high watermark. */
    if (at < index->ended.count) {
        first = index->ended.spans[at].stable;
    } else if (index->open.count > 0) {
        first = index->open.spans[0].first;
    }
    return MIN(first, high_watermark);
}

bool txnindex_is_pending(const struct txnindex *index, int64_t producer_id, int64_t offset,
                         int64_t high_watermark)
{
    const struct txnindex_span *span = txnindex_open(index, producer_id);
    if (span != NULL && span->first <= offset) {
        return true;
    }

    uint32_t from = txnindex_search(&index->ended, MAX(high_watermark, offset));
    for (uint32_t i = from; i < index->ended.count; i++) {
        span = &index->ended.spans[i];

        /* A merged span may stand for any producer. */
        bool may_match = span->producer_id == producer_id || span->producer_id == TXNINDEX_MERGED;
        if (may_match && span->first <= offset) {
            return true;
        }
    }
    return false;
}

/* ---- snapshots ------------------------------------------------------------------------------- */

uint8_t *txnindex_save(const struct txnindex *index, uint8_t *producers, size_t *len)
{
    const struct txnindex_spans *const lists[] = {&index->open, &index->ended, &index->aborted};
    struct buffer buf = {0};

    bool is_empty = index->open.count == 0 && index->ended.count == 0 && index->aborted.count == 0;
    if (producers == NULL || is_empty) {
        return producers;
    }

    buffer_put16(&buf, SNAP_VERSION);
    buffer_put32(&buf, 0); /* the checksum */

    for (int i = 0; i < SNAP_LISTS; i++) {
        buffer_put32(&buf, lists[i]->count);
    }

    for (int i = 0; i < SNAP_LISTS; i++) {
        for (uint32_t k = 0; k < lists[i]->count; k++) {
            buffer_put64(&buf, (uint64_t)lists[i]->spans[k].producer_id);
            buffer_put64(&buf, (uint64_t)lists[i]->spans[k].first);
            buffer_put64(&buf, (uint64_t)lists[i]->spans[k].last);

            /* An open span has since_us here, which means nothing to another process. */
            buffer_put64(&buf, i == SNAP_OPEN ? 0 : (uint64_t)lists[i]->spans[k].stable);
        }
    }

    buffer_put(&buf, producers, *len);
    free(producers);

    if (buf.failed) {
        free(buf.data);
        return NULL;
    }

    store_be32(buf.data + 2, sti_crc32c(0, buf.data + SNAP_CRC_FROM, buf.len - SNAP_CRC_FROM));
    *len = buf.len;
    return buf.data;
}

int txnindex_load(struct txnindex *index, const struct txnindex_limits *limits, const uint8_t *data,
                  size_t len, size_t *used)
{
    struct txnindex_spans *const lists[] = {&index->open, &index->ended, &index->aborted};
    struct cursor cur = cursor_of_bytes(data, len);
    uint64_t counts[SNAP_LISTS];

    *used = 0;
    if (len < SNAP_HEAD || cursor_get16(&cur) != SNAP_VERSION) {
        return STI_OK; /* producers_load checks it */
    }

    uint32_t crc = cursor_get32(&cur);
    for (int i = 0; i < SNAP_LISTS; i++) {
        counts[i] = cursor_get32(&cur);
    }

    uint64_t total = counts[SNAP_OPEN] + counts[SNAP_ENDED] + counts[SNAP_ABORTED];
    if (crc != sti_crc32c(0, data + SNAP_CRC_FROM, len - SNAP_CRC_FROM) ||
        total * SNAP_SPAN > cur.left) {
        return STI_E_DATA_LOSS;
    }

    for (int i = 0; i < SNAP_LISTS; i++) {
        for (uint64_t k = 0; k < counts[i]; k++) {
            struct txnindex_span span = {.producer_id = (int64_t)cursor_get64(&cur)};
            span.first = (int64_t)cursor_get64(&cur);
            span.last = (int64_t)cursor_get64(&cur);
            span.stable = (int64_t)cursor_get64(&cur);
            if (span.first < 0 || span.last < 0 || span.stable < 0) {
                return STI_E_DATA_LOSS;
            }

            /* The limits may be lower than when the snapshot was written. push then merges
             * spans. */
            if (!grow(index, lists[i], limits, i == SNAP_OPEN ? UINT32_MAX : limits->spans_max)) {
                return STI_E_NO_MEMORY;
            }
            if (i == SNAP_OPEN) {
                span.since_us = limits->now_us;
            }
            push(lists[i], span);
        }
    }

    *used = len - (size_t)cur.left;
    return STI_OK;
}
