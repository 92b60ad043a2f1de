/* queue.c -- encodes and decodes the state of a queue group. queue.h has the layout. */
#include "broker/groups/state/queue.h"

#include <stdlib.h>
#include <sys/param.h>

#include "broker/groups/state/records.h"

enum { FATES = 4, RANGE_BYTES_MIN = 3 };

void group_queue_encode(struct buffer *out, const struct group_queue_record *record)
{
    const struct group_queue_state *state = &record->state;
    uint64_t next = 0;

    buffer_put64(out, record->version);
    buffer_put_uvarint(out, (uint32_t)record->leader_epoch);
    buffer_put_uvarint(out, record->sequence);
    buffer_put_uvarint(out, (uint64_t)state->end);
    buffer_put_uvarint(out, (uint32_t)state->last_epoch + 1u);
    buffer_put_uvarint(out, (uint64_t)state->dead);
    buffer_put_uvarint(out, state->range_count);

    for (uint32_t i = 0; i < state->range_count; i++) {
        const struct group_queue_range *range = &state->ranges[i];
        buffer_put_uvarint(out, (uint64_t)range->first - next);
        buffer_put_uvarint(out, (uint64_t)range->last - (uint64_t)range->first);
        buffer_put_uvarint(out, (uint64_t)range->delivery_count * FATES + range->fate);
        next = (uint64_t)range->last + 1;
    }
}

/* Read a number from 0 to `max`. Any other fails the cursor, and gives 0. */
static int64_t get_number(struct cursor *in, int64_t max)
{
    uint64_t value = cursor_get_uvarint(in);
    in->failed = in->failed || max < 0 || value > (uint64_t)max;
    return in->failed ? 0 : (int64_t)value;
}

/* Read all that precedes the ranges. */
static void get_header(struct cursor *in, struct group_queue_record *out)
{
    *out = (struct group_queue_record){.version = cursor_get64(in)};
    out->leader_epoch = (int32_t)get_number(in, INT32_MAX);
    out->sequence = cursor_get_uvarint(in);
    out->offset = out->state.end = get_number(in, INT64_MAX);
    out->state.last_epoch = (int32_t)(get_number(in, INT32_MAX + INT64_C(1)) - 1);
    out->state.dead = get_number(in, INT64_MAX);
    int64_t room = (int64_t)(in->left / RANGE_BYTES_MIN);
    out->state.range_count = (uint32_t)get_number(in, MIN(room, GROUP_QUEUE_RANGES_MAX));
}

/* Replace a range by the next one, which must lie below `end`. Begin with `last` = -1. */
static void get_range(struct cursor *in, int64_t end, struct group_queue_range *range)
{
    int64_t next = range->last + 1;

    range->first = next + get_number(in, end - 1 - next);
    range->last = range->first + get_number(in, end - 1 - range->first);
    int64_t packed = get_number(in, (UINT16_MAX + INT64_C(1)) * FATES - 1);
    range->delivery_count = (uint16_t)(packed / FATES);
    range->fate = (uint8_t)(packed % FATES);
}

int group_queue_decode(const void *data, size_t len, struct group_queue_record *out,
                       struct group_queue_range **ranges)
{
    struct cursor in = cursor_of_bytes(data, len);
    struct group_queue_range range = {.last = -1};

    get_header(&in, out);
    if (ranges != NULL) {
        out->state.ranges = *ranges = calloc(out->state.range_count + 1u, sizeof **ranges);
        if (*ranges == NULL) {
            return STI_E_NO_MEMORY;
        }
    }

    for (uint32_t i = 0; i < out->state.range_count && !in.failed; i++) {
        get_range(&in, out->state.end, &range);
        if (range.fate != GROUP_QUEUE_FAILED) {
            out->offset = MIN(out->offset, range.first);
        }
        if (ranges != NULL) {
            (*ranges)[i] = range;
        }
    }

    return in.failed || in.left > 0 ? STI_E_CORRUPT_BATCH : STI_OK;
}

bool group_queue_is_valid(const void *data, size_t len, int64_t offset)
{
    struct group_queue_record record;
    return group_queue_decode(data, len, &record, NULL) == STI_OK && record.offset == offset;
}

int group_queue_get(const struct group_partition *p, struct group_queue_record *out,
                    struct group_queue_range **ranges)
{
    *ranges = NULL;
    *out = (struct group_queue_record){
        .state = {.end = p->offset, .last_epoch = MAX(p->last_epoch, -1)}, .offset = p->offset};
    return p->metadata == NULL ? STI_OK
                               : group_queue_decode(p->metadata, p->metadata_len, out, ranges);
}

struct group_queue_record group_queue_header(const struct group_partition *p)
{
    struct cursor in = cursor_of_bytes(p->metadata, p->metadata_len);
    struct group_queue_record record;
    get_header(&in, &record);
    return record;
}

struct group_queue_counts group_queue_count(const struct group_partition *p, int64_t from)
{
    struct cursor in = cursor_of_bytes(p->metadata, p->metadata_len);
    struct group_queue_range range = {.last = -1};
    struct group_queue_record record;

    get_header(&in, &record);
    struct group_queue_counts counts = {.end = record.state.end, .dead = record.state.dead};
    for (uint32_t i = 0; i < record.state.range_count && !in.failed; i++) {
        get_range(&in, counts.end, &range);
        int64_t count =
            in.failed || range.last < from ? 0 : range.last - MAX(range.first, from) + 1;
        if (range.fate == GROUP_QUEUE_FAILED) {
            counts.failed += count;
        } else {
            counts.unfinished += count;
            counts.dead_waiting += range.fate == GROUP_QUEUE_DELIVER ? 0 : count;
        }
    }
    return in.failed ? (struct group_queue_counts){.end = p->offset} : counts;
}
