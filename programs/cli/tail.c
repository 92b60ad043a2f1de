/* tail.c -- reads the end of a partition with a consumer of its own; see tail.h. */
#include "tail.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    POLL_MS = 2, /* markers move the position without ending a poll */
    PREFETCH_BYTES = 1 << 20,
    WINDOW_GROWTH = 8,
    WINDOW_OFFSETS_MAX = 1 << 20
};

int tail_read(struct sti_client *client, const struct tail_range *range,
              void (*visit)(void *arg, const struct sti_record *record), void *arg,
              struct sti_err *err)
{
    const struct sti_assigned from = {.topic = range->topic,
                                      .partition = range->partition,
                                      .offset = range->begin,
                                      .timestamp_ms = -1};
    struct sti_consumer_config config;
    struct sti_consumer *consumer = NULL;

    sti_consumer_config_init(&config);
    config.timeout_ms = range->timeout_ms;
    config.prefetch_bytes = PREFETCH_BYTES;
    config.read_uncommitted = range->uncommitted;

    int rc = sti_consumer_new(&consumer, client, &config, &from, 1, err);
    for (int64_t next = range->begin; rc == STI_OK && next < range->end;) {
        struct sti_records records;

        rc = sti_consumer_poll(consumer, POLL_MS, &records, err);
        for (size_t i = 0; rc == STI_OK && i < records.count; i++) {
            if (records.records[i].offset < range->end) {
                visit(arg, &records.records[i]);
            }
        }

        bool waits = rc == STI_E_THROTTLED && (records.flags & STI_RECORDS_IN_LINE) != 0;
        if (rc == STI_OK || rc == STI_E_WOULD_BLOCK || waits) {
            rc = sti_consumer_position(consumer, range->topic, range->partition, &next, err);
        }
    }

    sti_consumer_close(consumer);
    return rc;
}

/* The offsets of the records in a window. */
struct found {
    int64_t *offsets;
    int64_t count, count_max;
};

static void offset_note(void *arg, const struct sti_record *record)
{
    struct found *found = arg;

    /* A server that has lost records can use their offsets twice. */
    if (found->count < found->count_max) {
        found->offsets[found->count++] = record->offset;
    }
}

int tail_find(struct sti_client *client, const struct tail_range *range, int64_t count,
              int64_t *offset, struct sti_err *err)
{
    struct tail_range window = *range;
    int64_t size = 0;
    int rc = STI_OK;

    /* Go back window by window. Without gaps, the first one has exactly the records. */
    *offset = range->end;
    while (rc == STI_OK && count > 0) {
        if (*offset - range->begin <= count) {
            *offset = range->begin;
            break;
        }

        size = MAX(count, size * WINDOW_GROWTH);
        size = MIN(size, WINDOW_OFFSETS_MAX);
        window.end = *offset;
        window.begin = MAX(window.end - size, range->begin);

        struct found found = {xcalloc((size_t)size, sizeof *found.offsets), 0, size};
        rc = tail_read(client, &window, offset_note, &found, err);
        *offset = found.count >= count ? found.offsets[found.count - count] : window.begin;
        count -= found.count;
        free(found.offsets);
    }

    /* The caller reads from there, and reports the corruption after the records before it. */
    return rc == STI_E_DATA_LOSS ? STI_OK : rc;
}
