/* compacted.c -- finds the offsets whose records compaction has removed from a log. */
#include "broker/queues/internal.h"

struct search {
    const struct group_queue_range *range, *end; /* the range that has `next`, and their end */
    int64_t next;                                /* the offset that is searched for */
    struct buffer *missing;
};

/* Pass the wanted offsets below `end`. */
static void pass(struct search *search, int64_t end, bool are_missing)
{
    while (search->range < search->end && search->next < end) {
        const struct group_queue_range passed = {.first = search->next,
                                                 .last = MIN(search->range->last, end - 1)};
        if (are_missing) {
            buffer_put(search->missing, &passed, sizeof passed);
        }

        search->next = passed.last + 1;
        if (passed.last == search->range->last) {
            search->range++;
            search->next = search->range < search->end ? search->range->first : search->next;
        }
    }
}

/* Pass the wanted offsets of the batch that holds search->next, and at least that one.
 * @return false if the log must be read later */
static bool search_batch(struct search *search, struct broker_log *log)
{
    struct sti_slice slices[STI_FETCH_SLICES_MAX];
    struct sti_storage_read op = {.struct_size = sizeof op,
                                  .flags = STI_READ_MEMORY,
                                  .offset = search->next,
                                  .end_offset = search->next + 1,
                                  .max_bytes = 1,
                                  .slices = slices,
                                  .slice_max = STI_FETCH_SLICES_MAX};
    struct sti_batch_iter records = {0};
    struct sti_batch_header header = {0};
    struct sti_record record;
    struct sti_err err;

    int rc = sti_storage_read_wait(log->vt->read, log->store, &op, &err);
    if (rc != STI_OK || op.slice_count == 0) {
        pass(search, op.offset + 1, false);
        return rc != STI_E_NO_MEMORY && rc != STI_E_UNAVAILABLE;
    }

    rc = sti_batch_check(slices, op.slice_count, STI_CHECK_CRC, UINT64_MAX, &header, &err);
    int64_t end = rc == STI_OK ? MAX(sti_batch_last_offset(&header), op.offset) + 1 : op.offset + 1;

    /* Only a batch that has some of its records must be decompressed. */
    if (rc == STI_OK && header.record_count == 0) {
        rc = STI_E_END;
    } else if (rc == STI_OK && header.record_count <= header.last_offset_delta) {
        rc =
            sti_batch_iter_init_slices(&records, slices, op.slice_count, STI_BATCH_SMALL_MAX, &err);
        while (rc == STI_OK && (rc = sti_batch_iter_next(&records, &record, &err)) == STI_OK) {
            pass(search, record.offset, true);
            pass(search, record.offset + 1, false);
        }
    }
    pass(search, end, rc == STI_E_END);

    sti_batch_iter_fini(&records);
    for (uint32_t i = 0; i < op.slice_count; i++) {
        sti_slice_release(&slices[i]);
    }
    return rc != STI_E_NO_MEMORY;
}

int64_t queue_find_compacted(struct broker_partition *part, const struct group_queue_range *ranges,
                             uint32_t count, struct buffer *missing)
{
    struct search search = {
        .range = ranges, .end = ranges + count, .next = ranges->first, .missing = missing};
    const struct sti_host *host = part->broker->host;
    uint64_t ends_us = sti_now_us(host) + FAIR_SLICE_US;

    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return -1;
    }

    bool is_readable;
    do {
        is_readable = search_batch(&search, log);
    } while (is_readable && search.range < search.end && sti_now_us(host) < ends_us);

    broker_log_put(log);
    return is_readable ? search.next : -1;
}
