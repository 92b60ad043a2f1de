/* queue.c -- encodes and decodes the state of a queue group. queue.h has the layout. */
#include "broker/groups/state/queue.h"

#include <stdlib.h>
#include <string.h>

#include "broker/groups/state/records.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { FATES = 4, RANGE_BYTES_MIN = 3 };

static void put_record(struct buffer *out, const struct group_queue_record *record)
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

void group_queue_encode(struct buffer *out, const struct group_queue_record *record)
{
    const struct group_queue_state *state = &record->state;

    put_record(out, record);
    if (state->shelf_id != 0) {
        buffer_put_uvarint(out, state->shelf_id);
    }

    if (state->shelf_count > 0 && state->shelf_id == record->sequence) {
        struct group_queue_record shelf = *record;
        shelf.state.ranges = state->shelf;
        shelf.state.range_count = state->shelf_count;
        put_record(out, &shelf);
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

/* True if the bytes are the shelf that a record names. */
static bool is_shelf_of(struct cursor in, const struct group_queue_record *record)
{
    struct group_queue_range range = {.last = -1};
    struct group_queue_record shelf;

    get_header(&in, &shelf);
    for (uint32_t i = 0; i < shelf.state.range_count && !in.failed; i++) {
        get_range(&in, shelf.state.end, &range);
        in.failed = in.failed || range.fate != GROUP_QUEUE_FAILED;
    }
    return !in.failed && in.left == 0 && shelf.version == record->version &&
           shelf.sequence == record->state.shelf_id;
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

    if (!in.failed && in.left > 0) {
        out->state.shelf_id = cursor_get_uvarint(&in);
        out->shelf_len = in.left;
        in.failed = in.failed || out->state.shelf_id == 0 || (in.left > 0 && !is_shelf_of(in, out));
    }
    return in.failed ? STI_E_CORRUPT_BATCH : STI_OK;
}

bool group_queue_is_valid(const void *data, size_t len, int64_t offset)
{
    struct group_queue_record record;
    return group_queue_decode(data, len, &record, NULL) == STI_OK && record.offset == offset &&
           record.shelf_len == 0;
}

/* Merge a shelf into the ranges of a state, and replace their memory. A range of the shelf that
 * contradicts the state is left out, so that the result is valid. No leader writes one. */
static int merge_shelf(const struct group_queue_shelf *shelf, struct group_queue_state *state,
                       struct group_queue_range **ranges)
{
    struct cursor in = cursor_of_bytes(shelf->data, shelf->len);
    struct group_queue_range range = {.last = -1};
    struct group_queue_record header;
    const struct group_queue_range *own = *ranges, *own_end = own + state->range_count;
    uint32_t count = 0;

    get_header(&in, &header);
    uint32_t room = MIN(header.state.range_count, GROUP_QUEUE_RANGES_MAX - state->range_count);
    struct group_queue_range *all = calloc(state->range_count + room + 1u, sizeof *all);
    if (all == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (uint32_t i = 0; i < room; i++) {
        get_range(&in, header.state.end, &range);
        while (own < own_end && own->last < range.first) {
            all[count++] = *own++;
        }
        if (range.last < (own < own_end ? own->first : state->end)) {
            all[count++] = range;
        }
    }
    while (own < own_end) {
        all[count++] = *own++;
    }

    free(*ranges);
    state->ranges = *ranges = all;
    state->range_count = count;
    return STI_OK;
}

int group_queue_get(const struct group_partition *p, struct group_queue_record *out,
                    struct group_queue_range **ranges)
{
    *ranges = NULL;
    *out = (struct group_queue_record){
        .state = {.end = p->offset, .last_epoch = MAX(p->last_epoch, -1)}, .offset = p->offset};
    if (p->metadata == NULL) {
        return STI_OK;
    }

    int rc = group_queue_decode(p->metadata, p->metadata_len, out, ranges);
    out->state.shelf_id = 0;
    return rc == STI_OK && p->has_shelf ? merge_shelf(p->shelf, &out->state, ranges) : rc;
}

struct group_queue_record group_queue_header(const struct group_partition *p)
{
    struct cursor in = cursor_of_bytes(p->metadata, p->metadata_len);
    struct group_queue_record record;
    get_header(&in, &record);
    return record;
}

bool group_queue_has_shelf(const struct group_partition *p, const struct group_queue_record *record)
{
    struct group_queue_record shelf;
    if (!p->has_shelf || record->state.shelf_id == 0) {
        return false;
    }

    struct cursor in = cursor_of_bytes(p->shelf->data, p->shelf->len);
    get_header(&in, &shelf);
    return shelf.version == record->version && shelf.sequence == record->state.shelf_id;
}

void group_queue_set_shelf(struct group_partition *p, const void *data, size_t len)
{
    if (p->has_shelf) {
        free(p->shelf);
        p->skipped_to = 0;
    }

    p->has_shelf = len > 0;
    if (len > 0) {
        p->shelf = xcalloc(1, sizeof *p->shelf + len);
        p->shelf->len = (uint32_t)len;
        memcpy(p->shelf->data, data, len);
    }
}

struct group_queue_record group_queue_record_of(const struct sti_group_row *entry)
{
    struct group_queue_record record;
    int rc = group_queue_decode(entry->metadata, group_metadata_len(entry), &record, NULL);
    return rc == STI_OK ? record : (struct group_queue_record){.version = 0};
}

void group_queue_set(struct group_partition *p, const struct sti_group_row *entry, int64_t at)
{
    const struct group_queue_record record = group_queue_record_of(entry);
    struct sti_group_row state = {.offset = entry->offset,
                                  .last_epoch = entry->last_epoch,
                                  .metadata = entry->metadata,
                                  .metadata_len =
                                      (uint32_t)(group_metadata_len(entry) - record.shelf_len)};

    group_entry_set_commit_epoch(&state, group_entry_commit_epoch(entry));
    group_set_offset(p, &state, at);
    if (record.shelf_len > 0) {
        group_queue_set_shelf(p, entry->metadata + state.metadata_len, record.shelf_len);
    } else if (record.state.shelf_id == 0) {
        group_queue_set_shelf(p, NULL, 0);
    }
}

/* @return `end` is -1 if the bytes are not a state */
static struct group_queue_counts count_ranges(const void *data, size_t len, int64_t from)
{
    struct cursor in = cursor_of_bytes(data, len);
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
    return in.failed ? (struct group_queue_counts){.end = -1} : counts;
}

struct group_queue_counts group_queue_count(const struct group_partition *p, int64_t from)
{
    struct group_queue_counts counts = count_ranges(p->metadata, p->metadata_len, from);
    if (counts.end < 0) {
        counts.end = p->offset;
    } else if (p->has_shelf) {
        counts.failed += MIN(count_ranges(p->shelf->data, p->shelf->len, from).failed,
                             INT64_MAX - counts.failed);
    }
    return counts;
}
