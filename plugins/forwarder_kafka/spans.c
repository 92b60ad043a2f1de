/* spans.c -- see spans.h. The stored form is JSON:
 *
 *     {"topic_id": HEX, "refused_end": OFFSET, "backlog_end": OFFSET,
 *      "spans": [[EPOCH, OFFSET, PARTITIONS, ID], ...]}
 */
#include "spans.h"

#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/alloc.h"

static bool is_after(struct fwd_mark a, struct fwd_mark b)
{
    return a.epoch != b.epoch ? a.epoch > b.epoch : a.offset > b.offset;
}

/* The number of spans that begin at a record or before it. */
static uint32_t rank_of(const struct fwd_spans *spans, struct fwd_mark record)
{
    uint32_t rank = spans->count;

    while (rank > 0 && is_after(spans->items[rank - 1].first, record)) {
        rank--;
    }
    return rank;
}

const struct fwd_span *fwd_spans_find(const struct fwd_spans *spans, struct fwd_mark record,
                                      int32_t partition_count, bool is_unsent)
{
    uint32_t rank = rank_of(spans, record);
    if (rank == 0 || spans->items[rank - 1].first.epoch != record.epoch) {
        return NULL;
    }

    /* Also with fewer partitions, the centre may have a copy: a producer that did not know of the new
     * topic yet may have sent it there. */
    const struct fwd_span *span = &spans->items[rank - 1];
    bool may_change = is_unsent && rank == spans->count;
    if (span->partition_count == 0 || (partition_count != span->partition_count && may_change)) {
        return NULL;
    }
    return span;
}

struct fwd_span fwd_span_divert(const struct fwd_span *span, int32_t slot, int32_t partition_count)
{
    struct fwd_span diverted = *span;
    char *random = diverted.id + FWD_CLUSTER_DIGITS;
    unsigned long long change = (unsigned long long)slot << 24 | (unsigned)partition_count;

    (void)snprintf(random, sizeof diverted.id - FWD_CLUSTER_DIGITS, "%012llx",
                   (strtoull(random, NULL, 16) ^ change) & 0xffffffffffff);
    return diverted;
}

/* Put a span in its place. It replaces one with the same beginning. */
static void span_insert(struct fwd_spans *spans, const struct fwd_span *span)
{
    uint32_t rank = rank_of(spans, span->first);
    if (rank > 0 && !is_after(span->first, spans->items[rank - 1].first)) {
        spans->items[rank - 1] = *span;
        return;
    }

    struct fwd_span *items = sti_xcalloc(spans->count + 1, sizeof *items);
    uint32_t count = 0;
    for (uint32_t i = 0; i <= spans->count; i++) {
        if (i == rank) {
            items[count++] = *span;
        }
        if (i < spans->count && (i > 0 || spans->count < FWD_SPANS_MAX)) {
            items[count++] = spans->items[i];
        }
    }

    free(spans->items);
    spans->items = items;
    spans->count = count;
}

bool fwd_spans_add(struct fwd_spans *spans, struct fwd_mark record, int32_t partition_count,
                   const char *id)
{
    uint32_t rank = rank_of(spans, record);
    bool begins_epoch = rank == 0 || spans->items[rank - 1].first.epoch != record.epoch;
    struct fwd_span span = {.first = {begins_epoch ? 0 : record.offset, record.epoch},
                            .partition_count = partition_count};

    bool follows_close = !begins_epoch && spans->items[rank - 1].partition_count == 0;
    if (follows_close) {
        span.first = spans->items[rank - 1].first;
    }

    (void)snprintf(span.id, sizeof span.id, "%s", id);
    span_insert(spans, &span);
    return begins_epoch || follows_close;
}

bool fwd_spans_close(struct fwd_spans *spans, int64_t end)
{
    const struct fwd_span *last = spans->count == 0 ? NULL : &spans->items[spans->count - 1];
    if (last == NULL || last->partition_count == 0 || end <= last->first.offset) {
        return false;
    }

    span_insert(spans, &(struct fwd_span){.first = {end, last->first.epoch}});
    return true;
}

char *fwd_spans_format(const struct fwd_spans *spans)
{
    json_t *rows = json_array();

    for (uint32_t i = 0; i < spans->count; i++) {
        const struct fwd_span *span = &spans->items[i];
        (void)json_array_append_new(rows, json_pack("[iIis]", span->first.epoch,
                                                    (json_int_t)span->first.offset,
                                                    span->partition_count, span->id));
    }

    json_t *json = json_pack("{s:s,s:I,s:I,s:o}", "topic_id", spans->topic_id, "refused_end",
                             (json_int_t)spans->refused_end, "backlog_end",
                             (json_int_t)spans->backlog_end, "spans", rows);
    char *text = json_dumps(json, JSON_COMPACT);
    json_decref(json);
    return text;
}

static bool is_hex(const char *text, size_t len)
{
    return strspn(text, "0123456789abcdef") == len && text[len] == '\0';
}

void fwd_spans_parse(struct fwd_spans *spans, const void *text, size_t len)
{
    json_t *json = json_loadb(text, len, 0, NULL), *rows = json_object_get(json, "spans");
    const char *id = json_string_value(json_object_get(json, "topic_id"));

    free(spans->items);
    *spans =
        (struct fwd_spans){.refused_end = json_integer_value(json_object_get(json, "refused_end")),
                           .backlog_end = json_integer_value(json_object_get(json, "backlog_end"))};
    if (id != NULL && is_hex(id, FWD_TOPIC_ID_LEN)) {
        memcpy(spans->topic_id, id, sizeof spans->topic_id);
    }

    for (size_t i = 0; i < json_array_size(rows); i++) {
        struct fwd_span span = {0};
        json_int_t offset;
        if (json_unpack(json_array_get(rows, i), "[iIis]", &span.first.epoch, &offset,
                        &span.partition_count, &id) == 0 &&
            span.partition_count >= 0 &&
            is_hex(id, span.partition_count > 0 ? FWD_SPAN_ID_LEN : 0)) {
            span.first.offset = offset;
            memcpy(span.id, id, strlen(id) + 1);
            span_insert(spans, &span);
        }
    }
    json_decref(json);
}
