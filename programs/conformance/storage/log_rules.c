/* log_rules.c -- tests the rules of append, read, lookup by time, trim and truncate. */
#include <inttypes.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "cases.h"
#include "lib/base/timespec.h"

/* ---- append --------------------------------------------------------------------------------- */

void storage_case_append_and_read(struct conform *conform)
{
    struct fixture fixture;
    struct storage_read read;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_read(p, 0, 100, 1000, 0, &read), STI_OK);
    CONFORM_EQ(read.op.bytes, 0);
    CONFORM_EQ(read.op.slice_count, 0);

    for (int i = 0; i < 100; i++) {
        CONFORM_STATUS(storage_append_like(p, i * 6, 3, 261, 1000 + i, 2, 0), STI_OK);
    }

    struct sti_storage_state state = storage_state(p);
    CONFORM_EQ(state.written_end, 600);
    CONFORM_EQ(state.log_start, 0);
    CONFORM_CHECK(state.synced_end <= state.written_end);

    CONFORM_EQ(state.bytes, 200 * 261);
    CONFORM_CHECK(state.segment_count >= 4);

    for (int64_t offset = 0; offset < 600; offset++) {
        CONFORM_STATUS(storage_read(p, offset, 600, 700, STI_READ_MEMORY, &read), STI_OK);
        CONFORM_CHECK(read.op.bytes >= 261 && read.op.bytes <= 700);
        CONFORM_CHECK(storage_walk(&read, offset) > offset);
        storage_release(&read);
    }

    CONFORM_STATUS(storage_read(p, 601, 700, 1, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(storage_read(p, -1, 700, 1, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(storage_read(p, 600, 700, 1, 0, &read), STI_OK);
    CONFORM_EQ(read.op.bytes, 0);
    storage_closed(p);
    storage_stop(&fixture);
}

void storage_case_append_spans_segments(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_batch batches[300];

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (int round = 0; round < 3; round++) {
        for (uint32_t i = 0; i < 300; i++) {
            batches[i] = (struct storage_batch){.base = round * 600 + (int64_t)i * 2,
                                                .records = 2,
                                                .len = 100 + i % 7 * 50,
                                                .timestamp = 1000 + i,
                                                .epoch = round};
            storage_model_add(&m, &batches[i]);
        }

        CONFORM_STATUS(storage_append(p, batches, 300, NULL), STI_OK);
        storage_model_check(&m, p);
    }

    CONFORM_CHECK(storage_state(p).segment_count > 8);
    CONFORM_EQ(storage_state(p).last_epoch, 2);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

void storage_case_append_no_wait(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    uint32_t done = 0;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (uint32_t i = 0; i < 400; i++) {
        struct storage_batch batch = {.base = (int64_t)i * 2,
                                      .records = 2,
                                      .len = 100 + i % 7 * 50,
                                      .timestamp = 1000 + i,
                                      .epoch = 1};

        int rc = storage_append_flags(p, &batch, 1, STI_APPEND_NO_WAIT, NULL);
        if (rc == STI_E_WOULD_BLOCK) {
            CONFORM_EQ(storage_state(p).written_end, batch.base);
            rc = storage_append(p, &batch, 1, NULL);
        } else {
            done++;
        }

        CONFORM_STATUS(rc, STI_OK);
        storage_model_add(&m, &batch);
    }

    CONFORM_CHECK(storage_state(p).segment_count > 4);
    storage_model_check(&m, p);
    struct storage_batch gap = {.base = 5, .records = 1, .len = 100, .timestamp = 1};
    int refusal = storage_append_flags(p, &gap, 1, STI_APPEND_NO_WAIT, NULL);
    CONFORM_CHECK(refusal == STI_E_INVALID_ARGUMENT || refusal == STI_E_WOULD_BLOCK);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);

    if (done <= 200) {
        conform_skip("allowed, but slow: only %u of 400 small appends were done without waiting",
                     done);
    }
}

void storage_case_append_refusals(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    struct storage_append response;
    struct storage_batch gap[2] = {{.base = 1, .records = 1, .len = 100, .timestamp = 1},
                                   {.base = 3, .records = 1, .len = 100, .timestamp = 1}};
    struct storage_batch first = {.records = 1, .len = 100, .timestamp = 1};
    gap[0].base = 5;
    CONFORM_STATUS(storage_append(p, gap, 1, NULL), STI_E_INVALID_ARGUMENT);
    CONFORM_STATUS(storage_append(p, &first, 1, &response), STI_OK);
    CONFORM_EQ(response.written_end, 1);
    CONFORM_STATUS(storage_append(p, &first, 1, NULL), STI_E_INVALID_ARGUMENT);

    /* An append whose batches skip an offset is refused as a whole. */
    gap[0].base = 1;
    CONFORM_STATUS(storage_append(p, gap, 2, NULL), STI_E_INVALID_ARGUMENT);
    struct sti_storage_state state = storage_state(p);
    CONFORM_EQ(state.written_end, 1);
    CONFORM_EQ(state.bytes, 100);
    CONFORM_EQ(state.flags, 0);

    /* The partition must still accept valid appends. */
    CONFORM_STATUS(storage_append(p, gap, 1, NULL), STI_OK);
    CONFORM_EQ(storage_state(p).written_end, 2);
    CONFORM_EQ(atomic_load(&p->failed_count), 0);
    storage_closed(p);
    storage_stop(&fixture);
}

void storage_case_batch_larger_than_segment(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_read read;
    static const uint32_t lens[] = {100061, 100, 50061, 50061, 100, 20000};

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (unsigned i = 0; i < countof(lens); i++) {
        struct storage_batch b = {
            .base = m.end, .records = 1 + i % 2, .len = lens[i], .timestamp = 5};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);
    }

    storage_model_check(&m, p);

    /* The first batch is returned whole, even if it exceeds max_bytes. */
    CONFORM_STATUS(storage_read(p, 0, m.end, 1, STI_READ_MEMORY, &read), STI_OK);
    CONFORM_EQ(read.op.bytes, 100061);
    storage_release(&read);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

/* ---- headers -------------------------------------------------------------------------------- */

struct seen {
    const struct storage_model *m;
    size_t next, stop; /* indexes into the model's batches */
};

static int see_header(void *arg, const struct sti_batch_header *header)
{
    struct seen *seen = arg;

    CONFORM_CHECK(seen->next < seen->m->count);
    const struct storage_batch *b = &seen->m->batches[seen->next++];
    CONFORM_EXPECT(header->base_offset == b->base,
                   "headers showed the batch at %" PRId64 ", expected %" PRId64,
                   header->base_offset, b->base);

    CONFORM_EQ(sti_batch_last_offset(header), storage_last(b));
    CONFORM_EQ(header->leader_epoch, b->epoch);
    CONFORM_EQ(header->total_len, b->len);
    CONFORM_EQ(header->max_timestamp, b->timestamp);
    CONFORM_EQ(header->producer_id, -1);
    return seen->next == seen->stop ? 77 : 0;
}

void storage_case_headers(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    struct seen none = {.m = &m};
    CONFORM_STATUS(storage_headers(p, 0, 100, see_header, &none), STI_OK);

    for (int i = 0; i < 300; i++) {
        struct storage_batch b = {.base = m.end,
                                  .records = 1 + (uint32_t)i % 3,
                                  .len = i % 11 == 0 ? 9000 : 120,
                                  .timestamp = 10 + i,
                                  .epoch = i / 20};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);
    }

    CONFORM_CHECK(storage_state(p).segment_count > 8);
    for (int64_t from = 0; from < m.end; from += 13) {
        for (int64_t end = from; end < m.end + 200; end += 97) {
            struct seen seen = {.m = &m, .next = storage_model_find(&m, from)};
            size_t after = storage_model_find(&m, end - 1) + 1;
            if (end <= from) {
                after = seen.next; /* an empty range visits no batch */
            } else if (after > m.count) {
                after = m.count;
            }

            CONFORM_STATUS(storage_headers(p, from, end, see_header, &seen), STI_OK);
            CONFORM_EQ(seen.next, after);
        }

        /* The visitor can stop the scan. */
        struct seen ended = {.m = &m, .next = storage_model_find(&m, from)};
        ended.stop = ended.next + 1;
        CONFORM_EQ(storage_headers(p, from, m.end, see_header, &ended), 77);
        CONFORM_EQ(ended.next, ended.stop);
    }

    CONFORM_STATUS(storage_trim(p, 50), STI_OK);
    CONFORM_STATUS(storage_headers(p, 49, 100, see_header, &none), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(storage_headers(p, m.end + 1, m.end + 9, see_header, &none),
                   STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_EQ(none.next, 0);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

/* ---- read ----------------------------------------------------------------------------------- */

/* Check that a read returns at most `most` bytes, and some unless that is 0.
 * @return true if it has stopped before its limit, which it may */
static bool stops_early(struct storage_part *p, int64_t offset, int64_t end, uint64_t max_bytes,
                        uint64_t most)
{
    struct storage_read read;

    CONFORM_STATUS(storage_read(p, offset, end, max_bytes, 0, &read), STI_OK);
    (void)storage_walk(&read, offset);
    uint64_t bytes = read.op.bytes;
    storage_release(&read);

    CONFORM_EXPECT(bytes <= most && (bytes > 0 || most == 0),
                   "a read from %" PRId64 " to %" PRId64 " has %" PRIu64
                   " bytes, and its limits allow %" PRIu64,
                   offset, end, bytes, most);
    return bytes < most;
}

void storage_case_read_bounds(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 1 << 20;
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 40; i++) {
        CONFORM_STATUS(storage_append_like(p, i * 10, 10, 1000, 5, 1, 0), STI_OK);
    }

    /* The first batch is whole even if it exceeds max_bytes. A batch that begins at or after the
     * end offset is omitted. */
    bool early = false;
    early |= stops_early(p, 15, 400, 1, 1000);
    early |= stops_early(p, 15, 400, 1000, 1000);
    early |= stops_early(p, 15, 400, 1999, 1000);
    early |= stops_early(p, 15, 400, 2000, 2000);
    early |= stops_early(p, 15, 400, 2999, 2000);
    early |= stops_early(p, 0, 30, 100000, 3000);
    early |= stops_early(p, 0, 31, 100000, 4000);
    early |= stops_early(p, 30, 30, 100000, 0);
    early |= stops_early(p, 0, 400, 100000, 40000);
    early |= stops_early(p, 0, 100000, 100000, 40000);
    early |= stops_early(p, 399, 400, 100000, 1000);
    early |= stops_early(p, 400, 400, 100000, 0);

    for (int64_t end = 1; end <= 400; end += 7) {
        early |= stops_early(p, 0, end, 100000, (uint64_t)(end + 9) / 10 * 1000);
    }

    storage_closed(p);
    storage_stop(&fixture);

    if (early) {
        conform_skip("allowed, but slow: reads stop before their limit within a segment");
    }
}

void storage_case_read_slices(struct conform *conform)
{
    struct fixture fixture;
    struct storage_read read;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_append_like(p, 0, 10, 1000, 5, 40, 0), STI_OK);

    /* One slice never spans two segments, so that each has one file range. */
    for (uint32_t max = 1; max <= 4; max++) {
        int64_t next = 0;
        for (int round = 0; next < 400; round++) {
            CONFORM_CHECK(round < 400);
            CONFORM_STATUS(storage_read_max(p, next, 400, 1 << 20, STI_READ_MEMORY, max, &read),
                           STI_OK);

            for (uint32_t i = 0; i < read.op.slice_count; i++) {
                CONFORM_CHECK(read.slices[i].len <= 16384);
            }

            int64_t after = storage_walk(&read, next);
            CONFORM_CHECK(after > next);
            next = after;
            storage_release(&read);
        }
        CONFORM_EQ(next, 400);
    }

    storage_closed(p);
    storage_stop(&fixture);
}

/* Test gaps, which compaction leaves: batches that cover offsets but hold no records. */
void storage_case_gaps(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_read read;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 200; i++) {
        struct storage_batch b = {
            .base = m.end, .records = 2, .len = 500, .timestamp = 10 + i, .epoch = i / 9};
        if (i % 7 == 0 || i / 50 == 2) { /* also a long run of gaps */
            b = storage_gap(m.end, i % 3 == 0 ? 1 : 100000000, i / 9);
        }
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);
    }

    storage_model_check(&m, p);
    for (size_t i = 0; i < m.count; i++) {
        /* A read that starts inside a gap returns the gap and the batches after it. */
        int64_t offset = (m.batches[i].base + storage_last(&m.batches[i])) / 2;
        CONFORM_STATUS(storage_read(p, offset, m.end, 2000, STI_READ_MEMORY, &read), STI_OK);
        storage_model_check_bytes(&m, &read, offset, m.end, 2000);
        storage_release(&read);
    }

    struct storage_batch lost = {.base = m.end + 1, .records = 1, .len = 100, .timestamp = 1};
    CONFORM_STATUS(storage_append(p, &lost, 1, NULL), STI_E_INVALID_ARGUMENT);
    storage_closed(p);

    if (storage_durable(&fixture)) {
        storage_restart(&fixture);
        p = storage_opened(&fixture, "t");
        storage_model_check(&m, p);
        storage_closed(p);
    }

    storage_stop(&fixture);
    storage_model_fini(&m);
}

/* A read must report the next offset and the epoch of its last batch, wherever its limit lies. The
 * batches differ in length and epoch, and are read both sequentially and from arbitrary offsets. */
void storage_case_read_on(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_read read;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 300; i++) {
        struct storage_batch b = {.base = m.end,
                                  .records = 1 + (uint32_t)i % 3,
                                  .len = i % 11 == 0 ? 3000 : 120,
                                  .timestamp = 10 + i,
                                  .epoch = i / 7 / 2};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);
    }

    for (uint64_t max_bytes = 1; max_bytes < 40000; max_bytes = max_bytes * 2 + 100) {
        for (int64_t next = 0; next < m.end; next = read.op.next_offset) {
            CONFORM_STATUS(storage_read(p, next, m.end, max_bytes, 0, &read), STI_OK);
            storage_model_check_bytes(&m, &read, next, m.end, max_bytes);
            storage_release(&read);
            CONFORM_CHECK(read.op.next_offset > next);
        }

        for (int64_t from = m.end; from >= 0; from -= 13) {
            int64_t end = from + 40 < m.end ? from + 40 : m.end;
            CONFORM_STATUS(storage_read(p, from, end, max_bytes, 0, &read), STI_OK);
            storage_model_check_bytes(&m, &read, from, end, max_bytes);
            storage_release(&read);
        }
    }

    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

void storage_case_slices_outlive(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_read reads[4];

    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 4096;
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 40; i++) {
        struct storage_batch b = {.base = i, .records = 1, .len = 500, .timestamp = 10 + i};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);
    }

    for (int i = 0; i < 4; i++) {
        CONFORM_STATUS(storage_read(p, 0, 40, 1 << 20, i < 2 ? STI_READ_MEMORY : 0u, &reads[i]),
                       STI_OK);
    }

    /* A second reference keeps the bytes valid after the first one is released. */
    struct sti_slice copy = reads[3].slices[0];
    sti_slice_ref(&copy);
    storage_model_check_bytes(&m, &reads[3], 0, 40, 1 << 20);
    storage_release(&reads[3]);
    CONFORM_STATUS(storage_trim(p, 20), STI_OK);
    storage_model_check_bytes(&m, &reads[0], 0, 40, 1 << 20);
    CONFORM_STATUS(storage_truncate(p, 25), STI_OK);

    for (int i = 25; i < 60; i++) {
        struct storage_batch b = {
            .base = i, .records = 1, .len = 500, .timestamp = 900, .epoch = 3};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
    }

    storage_settle(&fixture);
    storage_model_check_bytes(&m, &reads[0], 0, 40, 1 << 20);
    storage_model_check_bytes(&m, &reads[2], 0, 40, 1 << 20);
    storage_closed(p);
    CONFORM_STATUS(storage_remove(&fixture, "t"), STI_OK);
    storage_settle(&fixture);
    storage_model_check_bytes(&m, &reads[1], 0, 40, 1 << 20);
    storage_model_check_bytes(&m, &reads[2], 0, 40, 1 << 20);

    for (int i = 0; i < 3; i++) {
        storage_release(&reads[i]);
    }

    CONFORM_CHECK(copy.len > 0);
    if (copy.data != NULL) {
        CONFORM_EQ(copy.data[16], STI_BATCH_MAGIC);
    }

    sti_slice_release(&copy);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

void storage_case_no_wait_tail(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_read read;
    unsigned responded = 0;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 200; i++) {
        struct storage_batch b = {.base = i, .records = 1, .len = 461, .timestamp = 1};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);

        int rc = storage_read(p, i, i + 1, 4096, STI_READ_MEMORY | STI_READ_NO_WAIT, &read);
        if (rc == STI_OK) {
            responded++;
        } else {
            /* Repeat the read and let it wait, as the broker does. An engine may start its own
             * cache only then. It needs one on tmpfs and overlayfs, which refuse RWF_NOWAIT. */
            CONFORM_STATUS(rc, STI_E_WOULD_BLOCK);
            CONFORM_STATUS(storage_read(p, i, i + 1, 4096, STI_READ_MEMORY, &read), STI_OK);
        }

        storage_model_check_bytes(&m, &read, i, i + 1, 4096);
        storage_release(&read);
    }

    int beyond = storage_read(p, 201, 300, 1, STI_READ_NO_WAIT, &read);
    CONFORM_CHECK(beyond == STI_E_OFFSET_OUT_OF_RANGE || beyond == STI_E_WOULD_BLOCK);
    int at_end = storage_read(p, 200, 300, 1, STI_READ_NO_WAIT, &read);
    CONFORM_CHECK((at_end == STI_OK && read.op.bytes == 0) || at_end == STI_E_WOULD_BLOCK);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);

    /* Without a cache, every consumer at the end of the log needs the executor. */
    if (responded <= 150) {
        conform_skip(
            "allowed, but slow: only %u of 200 reads of the newest batch were done without waiting",
            responded);
    }
}

/* ---- rolling -------------------------------------------------------------------------------- */

void storage_case_rolls_by_size(struct conform *conform)
{
    struct fixture fixture;
    int64_t end, newest;
    uint64_t bytes;

    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 10000;
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_segment(p, 0, &end, &bytes, &newest), STI_E_NOT_FOUND);

    for (int i = 0; i < 100; i++) {
        CONFORM_STATUS(storage_append_like(p, i, 1, 999, STI_TIMESTAMP_MS_MIN + i, 1, 0), STI_OK);
    }

    uint32_t count = storage_state(p).segment_count;
    CONFORM_CHECK(count >= 10 && count < 50); /* an engine may roll a segment early, but not late */

    int64_t start = 0;
    for (uint32_t i = 1; i < count; i++) { /* any offset in a segment selects that segment */
        CONFORM_STATUS(storage_segment(p, start, &end, &bytes, &newest), STI_OK);
        CONFORM_EQ(bytes, (end - start) * 999);
        CONFORM_EQ(newest, STI_TIMESTAMP_MS_MIN + end - 1);
        CONFORM_STATUS(storage_segment(p, end - 1, &start, &bytes, &newest), STI_OK);
        CONFORM_EQ(start, end);
    }

    CONFORM_STATUS(storage_segment(p, start, &end, &bytes, &newest), STI_E_NOT_FOUND);
    start = 0;

    for (uint32_t i = 1; i < count; i++) {
        CONFORM_STATUS(storage_segment(p, 0, &end, &bytes, &newest), STI_OK);
        CONFORM_CHECK(end > start && bytes <= 10000);
        CONFORM_EQ(bytes, (end - start) * 999);
        CONFORM_EQ(newest, STI_TIMESTAMP_MS_MIN + end - 1);
        CONFORM_STATUS(storage_trim(p, end), STI_OK);
        CONFORM_EQ(storage_state(p).segment_count, count - i);
        CONFORM_EQ(storage_state(p).bytes, (100 - end) * 999);
        start = end;
    }

    CONFORM_STATUS(storage_segment(p, 0, &end, &bytes, &newest), STI_E_NOT_FOUND);
    CONFORM_EQ(storage_state(p).max_timestamp, STI_TIMESTAMP_MS_MIN + 99);
    storage_closed(p);
    storage_stop(&fixture);
}

static void wait_ms(long ms)
{
    struct timespec span = {.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000};
    while (nanosleep(&span, &span) != 0) {
    }
}

void storage_case_rolls_by_age(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    fixture.settings.segment_ms = 50;
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 3; i++) {
        int64_t ms = timespec_now_ms(CLOCK_REALTIME);
        CONFORM_STATUS(storage_append_like(p, i, 1, 100, ms, 1, 0), STI_OK);
        CONFORM_EQ(storage_state(p).segment_count, i + 1);
        wait_ms(70);
    }

    struct sti_storage_settings settings = fixture.settings;
    settings.segment_ms = 3600000; /* the age of a segment does not depend on record timestamps */
    CONFORM_STATUS(storage_configure(p, &settings), STI_OK);
    CONFORM_STATUS(storage_append_like(p, 3, 1, 100, STI_TIMESTAMP_MS_MIN, 1, 0), STI_OK);
    CONFORM_STATUS(storage_append_like(p, 4, 1, 100, STI_TIMESTAMP_MS_MIN, 1, 0), STI_OK);
    CONFORM_EQ(storage_state(p).segment_count, 3);
    settings.segment_ms = 0;
    CONFORM_STATUS(storage_configure(p, &settings), STI_OK);
    CONFORM_STATUS(storage_append_like(p, 5, 1, 100, 5, 1, 0), STI_OK);
    CONFORM_EQ(storage_state(p).segment_count, 3);
    storage_closed(p);
    storage_stop(&fixture);
}

void storage_case_roll(struct conform *conform)
{
    struct fixture fixture;

    storage_start(&fixture, conform);
    if (!STI_IFACE_HAS(fixture.api, roll)) {
        conform_skip("the plugin is older than storage 0.8, or does not offer it");
    }

    fixture.settings.segment_ms = 3600000;
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_append_like(p, 0, 2, 100, timespec_now_ms(CLOCK_REALTIME), 1, 0),
                   STI_OK);
    CONFORM_STATUS(storage_roll(p), STI_OK);
    CONFORM_EQ(storage_state(p).segment_count, 1);

    struct sti_storage_settings settings = fixture.settings;
    settings.segment_ms = 20;
    CONFORM_STATUS(storage_configure(p, &settings), STI_OK);

    for (int i = 0; i < 2; i++) { /* the second call finds an empty segment, and leaves it */
        wait_ms(40);
        CONFORM_STATUS(storage_roll(p), STI_OK);
        CONFORM_EQ(storage_state(p).segment_count, 2);
        CONFORM_EQ(storage_state(p).written_end, 2);
    }

    CONFORM_STATUS(storage_append_like(p, 2, 1, 100, timespec_now_ms(CLOCK_REALTIME), 1, 0),
                   STI_OK);
    CONFORM_EQ(storage_state(p).segment_count, 2);
    CONFORM_EQ(storage_state(p).written_end, 3);
    storage_closed(p);
    storage_stop(&fixture);
}

void storage_case_configure(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    static const int64_t sizes[] = {16384, 4096, 65536, 2048, 1 << 20};

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (unsigned i = 0; i < countof(sizes); i++) {
        struct sti_storage_settings settings = fixture.settings;
        int64_t end, newest;
        uint64_t bytes;

        settings.segment_bytes = sizes[i];
        CONFORM_STATUS(storage_configure(p, &settings), STI_OK);

        for (int k = 0; k < 60; k++) {
            struct storage_batch b = {.base = m.end, .records = 1, .len = 500, .timestamp = 7};
            CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
            storage_model_add(&m, &b);
        }

        storage_model_check(&m, p);

        /* Trim the older segments, so that the size check sees those of the new setting. */
        CONFORM_STATUS(storage_trim(p, m.end - 30), STI_OK);
        m.log_start = m.end - 30;

        if (sizes[i] < 8000) {
            CONFORM_STATUS(storage_segment(p, 0, &end, &bytes, &newest), STI_OK);
            CONFORM_CHECK((int64_t)bytes <= sizes[i]);
        }
    }

    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

/* ---- time ----------------------------------------------------------------------------------- */

void storage_case_time(struct conform *conform)
{
    struct fixture fixture;
    int64_t offset, found;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_time(p, 0, &offset, &found), STI_E_NOT_FOUND);

    for (int i = 0; i < 300; i++) {
        CONFORM_STATUS(storage_append_like(p, i * 4, 4, 361, 1000 + i * 10, 1, 0), STI_OK);
    }

    for (int i = 0; i < 300; i++) {
        for (int less = 0; less < 10; less += 3) {
            CONFORM_STATUS(storage_time(p, 1000 + i * 10 - less, &offset, &found), STI_OK);
            CONFORM_EQ(offset, i * 4);
            CONFORM_EQ(found, 1000 + i * 10);
        }
    }

    CONFORM_STATUS(storage_time(p, 3991, &offset, &found), STI_E_NOT_FOUND);

    /* A lookup by time ignores trimmed records, and never returns an offset below the start. */
    CONFORM_STATUS(storage_trim(p, 402), STI_OK);
    CONFORM_STATUS(storage_time(p, 0, &offset, &found), STI_OK);
    CONFORM_EQ(offset, 402);
    CONFORM_EQ(found, 2000);
    CONFORM_STATUS(storage_truncate(p, 800), STI_OK);
    CONFORM_STATUS(storage_time(p, 3000, &offset, &found), STI_E_NOT_FOUND);
    CONFORM_STATUS(storage_time(p, 2990, &offset, &found), STI_OK);
    CONFORM_EQ(offset, 796);
    storage_closed(p);
    storage_stop(&fixture);
}

void storage_case_time_disorder(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};

    storage_start(&fixture, conform);
    fixture.settings.segment_bytes = 4096;
    struct storage_part *p = storage_created(&fixture, "t");

    for (int i = 0; i < 200; i++) {
        struct storage_batch b = {.base = m.end,
                                  .records = 1 + conform_below(conform, 3),
                                  .len = 150 + conform_below(conform, 300),
                                  .timestamp = 1000 + conform_below(conform, 500)};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);
    }

    /* A lookup finds the first batch that is new enough, even if later batches are older. */
    for (int i = 0; i < 200; i++) {
        int64_t timestamp = 990 + conform_below(conform, 520), offset, found;
        int rc = storage_time(p, timestamp, &offset, &found);
        size_t k = 0;
        while (k < m.count && m.batches[k].timestamp < timestamp) {
            k++;
        }

        CONFORM_STATUS(rc, k == m.count ? STI_E_NOT_FOUND : STI_OK);
        if (k < m.count) {
            CONFORM_EQ(offset, m.batches[k].base);
            CONFORM_EQ(found, m.batches[k].timestamp);
        }
    }

    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

/* ---- trim ----------------------------------------------------------------------------------- */

void storage_case_trim(struct conform *conform)
{
    struct fixture fixture;
    struct storage_read read, held;
    int64_t end, newest;
    uint64_t bytes;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_append_like(p, 0, 1, 500, STI_TIMESTAMP_MS_MIN, 200, 0), STI_OK);
    struct sti_storage_state before = storage_state(p);
    CONFORM_STATUS(storage_segment(p, 0, &end, &bytes, &newest), STI_OK);
    CONFORM_EQ(newest, STI_TIMESTAMP_MS_MIN + end - 1);
    CONFORM_EQ(bytes, end * 500);
    CONFORM_STATUS(storage_read(p, 0, 200, 5000, STI_READ_MEMORY, &held), STI_OK);

    /* A trim to an offset inside a segment keeps that segment. */
    CONFORM_STATUS(storage_trim(p, end - 1), STI_OK);
    CONFORM_EQ(storage_state(p).segment_count, before.segment_count);
    CONFORM_EQ(storage_state(p).log_start, end - 1);
    CONFORM_STATUS(storage_read(p, end - 2, 200, 1, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(storage_read(p, end - 1, 200, 1, 0, &read), STI_OK);
    CONFORM_EQ(storage_walk(&read, end - 1), end);
    storage_release(&read);
    CONFORM_STATUS(storage_trim(p, end), STI_OK);
    CONFORM_EQ(storage_state(p).segment_count, before.segment_count - 1);
    CONFORM_EQ(storage_state(p).bytes, before.bytes - bytes);
    CONFORM_CHECK(storage_walk(&held, 0) > 0); /* held slices stay readable */
    storage_release(&held);
    CONFORM_STATUS(storage_read(p, end - 1, 200, 1, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(storage_read(p, end, 200, 1, 0, &read), STI_OK);
    storage_release(&read);

    /* A trim below the log start has no effect. A trim beyond the end is refused. */
    CONFORM_STATUS(storage_trim(p, 0), STI_OK);
    CONFORM_EQ(storage_state(p).log_start, end);
    CONFORM_STATUS(storage_trim(p, 201), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_EQ(storage_state(p).log_start, end);
    CONFORM_STATUS(storage_trim(p, 200), STI_OK);
    CONFORM_EQ(storage_state(p).bytes, 0);
    CONFORM_EQ(storage_state(p).log_start, 200);
    CONFORM_EQ(storage_state(p).written_end, 200);
    CONFORM_STATUS(storage_append_like(p, 200, 1, 71, 1, 1, 0), STI_OK);
    CONFORM_STATUS(storage_read(p, 200, 201, 1, 0, &read), STI_OK);
    CONFORM_EQ(storage_walk(&read, 200), 201);
    storage_release(&read);
    storage_closed(p);
    storage_stop(&fixture);
}

/* ---- truncate ------------------------------------------------------------------------------- */

void storage_case_replace(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_read held;

    storage_start(&fixture, conform);
    if (!STI_IFACE_HAS(fixture.api, replace)) {
        conform_skip("the plugin is older than storage 0.6, or does not offer it");
    }

    struct storage_part *p = storage_created(&fixture, "t");
    for (int i = 0; i < 200; i++) {
        struct storage_batch b = {
            .base = m.end, .records = 2, .len = 900, .timestamp = 10 + i, .epoch = i / 30};
        CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
        storage_model_add(&m, &b);
    }

    /* The active segment cannot be rewritten. */
    CONFORM_STATUS(storage_rewrite(p, &m, m.end - 1, m.end, false), STI_E_NOT_FOUND);

    for (int round = 0; round < 6; round++) {
        uint32_t before = storage_state(p).segment_count;
        int64_t from = round * 50, to = round % 2 == 0 ? from + 1 : from + 150;
        CONFORM_STATUS(storage_read(p, from, from + 1, 1, STI_READ_MEMORY, &held), STI_OK);
        size_t len;
        uint8_t *was = storage_bytes(&held, &len);
        CONFORM_STATUS(storage_rewrite(p, &m, from, to, round == 4), STI_OK);

        uint8_t *is = storage_bytes(&held, &len); /* held slices keep the old bytes */
        CONFORM_CHECK(memcmp(was, is, len) == 0);
        free(was);
        free(is);
        storage_release(&held);
        storage_model_check(&m, p);
        CONFORM_CHECK(storage_state(p).segment_count <= before);

        if (storage_durable(&fixture)) {
            storage_closed(p);
            p = storage_opened(&fixture, "t");
            storage_model_check(&m, p);
        }
    }

    int64_t from, to;
    if (STI_IFACE_HAS(fixture.api, damage)) {
        CONFORM_STATUS(fixture.api->damage(p->part, &from, &to), STI_E_NOT_FOUND);
    }

    CONFORM_STATUS(storage_append_like(p, m.end, 2, 900, 500, 1, 9), STI_OK);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

void storage_case_reset(struct conform *conform)
{
    static const int64_t to[] = {5000, 5000, 5100, 5050, 3, 0, INT64_C(1) << 40};
    struct fixture fixture;
    struct storage_model m = {0};
    struct storage_read read, held;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (size_t i = 0; i < countof(to); i++) {
        bool holds = m.count > 0;
        if (holds) {
            CONFORM_STATUS(storage_read(p, m.log_start, m.end, 1, STI_READ_MEMORY, &held), STI_OK);
        }

        CONFORM_STATUS(storage_reset(p, to[i]), STI_OK);
        if (holds) {
            CONFORM_EQ(storage_walk(&held, m.log_start), storage_last(&m.batches[0]) + 1);
            storage_release(&held);
        }

        storage_model_reset(&m, to[i]);
        storage_model_check(&m, p);
        CONFORM_EQ(storage_state(p).synced_end, to[i]);
        CONFORM_EQ(storage_state(p).last_epoch, -1);
        CONFORM_EQ(storage_state(p).bytes, 0);
        CONFORM_STATUS(storage_read(p, to[i] + 1, to[i] + 9, 1, 0, &read),
                       STI_E_OFFSET_OUT_OF_RANGE);

        if (storage_durable(&fixture) && i % 2 == 0) { /* the new start must survive a reopen */
            storage_closed(p);
            p = storage_opened(&fixture, "t");
            storage_model_check(&m, p);
        }

        for (int k = 0; k < (i == 0 ? 0 : 60); k++) { /* two or three segments */
            struct storage_batch b = {
                .base = m.end, .records = 2, .len = 700, .timestamp = 10 + k, .epoch = (int32_t)i};
            CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
            storage_model_add(&m, &b);
        }
        storage_model_check(&m, p);
    }

    CONFORM_STATUS(storage_reset(p, -1), STI_E_INVALID_ARGUMENT);
    storage_model_check(&m, p);
    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}

void storage_case_truncate(struct conform *conform)
{
    struct fixture fixture;
    struct storage_read read, held;

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");
    CONFORM_STATUS(storage_append_like(p, 0, 2, 500, 100, 100, 3), STI_OK);
    CONFORM_STATUS(storage_append_like(p, 200, 2, 500, 100, 100, 4), STI_OK);
    CONFORM_STATUS(storage_read(p, 0, 400, 1 << 20, STI_READ_MEMORY, &held), STI_OK);
    CONFORM_STATUS(storage_truncate(p, 301), STI_E_INVALID_ARGUMENT);
    CONFORM_EQ(storage_state(p).written_end, 400);
    CONFORM_STATUS(storage_truncate(p, 400), STI_OK); /* has no effect */
    CONFORM_EQ(storage_state(p).written_end, 400);
    CONFORM_STATUS(storage_truncate(p, 210), STI_OK);

    struct sti_storage_state state = storage_state(p);
    CONFORM_EQ(state.written_end, 210);
    CONFORM_CHECK(state.synced_end <= 210);

    CONFORM_EQ(state.last_epoch, 4);
    CONFORM_EQ(state.bytes, 105 * 500);
    CONFORM_STATUS(storage_truncate(p, 200), STI_OK);
    CONFORM_EQ(storage_state(p).last_epoch, 3);
    CONFORM_STATUS(storage_read(p, 201, 300, 1, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
    CONFORM_STATUS(storage_append_like(p, 200, 5, 138, 100, 3, 7), STI_OK);
    CONFORM_EQ(storage_state(p).last_epoch, 7);
    CONFORM_EQ(storage_walk(&held, 0), held.op.next_offset);
    storage_release(&held);
    CONFORM_EQ(storage_read_all(p, 200, 215), 3 * 138);
    CONFORM_STATUS(storage_truncate(p, 0), STI_OK);
    state = storage_state(p);
    CONFORM_EQ(state.written_end, 0);
    CONFORM_EQ(state.last_epoch, -1);
    CONFORM_EQ(state.bytes, 0);
    CONFORM_STATUS(storage_append_like(p, 0, 1, 71, 1, 1, 0), STI_OK);
    storage_closed(p);
    storage_stop(&fixture);
}

/* ---- order on reopening --------------------------------------------------------------------- */

void storage_case_reopen(struct conform *conform)
{
    struct fixture fixture;
    struct storage_model m = {0};

    storage_start(&fixture, conform);
    struct storage_part *p = storage_created(&fixture, "t");

    for (int round = 0; round < 6; round++) {
        for (int i = 0; i < 30; i++) {
            struct storage_batch b = {.base = m.end,
                                      .records = 1 + conform_below(conform, 4),
                                      .len = 200 + conform_below(conform, 2000),
                                      .timestamp = 1000 + m.end,
                                      .epoch = round};
            CONFORM_STATUS(storage_append(p, &b, 1, NULL), STI_OK);
            storage_model_add(&m, &b);
        }

        if (round == 2) {
            m.log_start = m.batches[m.count / 3].base + 1;
            CONFORM_STATUS(storage_trim(p, m.log_start), STI_OK);
        }

        if (round == 4) {
            int64_t cut = m.batches[m.count - 10].base;
            CONFORM_STATUS(storage_truncate(p, cut), STI_OK);
            storage_model_truncate(&m, cut);
        }

        struct sti_storage_state was = storage_state(p);
        storage_closed(p);

        if (round % 2 == 0) {
            storage_restart(&fixture);
        }

        p = storage_opened(&fixture, "t");
        CONFORM_EQ(p->opened.written_end, m.end);
        CONFORM_EQ(p->opened.log_start, m.log_start);
        CONFORM_EQ(p->opened.last_epoch, storage_model_epoch(&m));
        CONFORM_EQ(p->opened.bytes, was.bytes);
        CONFORM_EQ(p->opened.max_timestamp, was.max_timestamp);
        CONFORM_EQ(p->opened.truncated_bytes, 0);

        /* The close must have synced the whole log. */
        CONFORM_EQ(p->opened.synced_end, m.end);
        storage_model_check(&m, p);
    }

    storage_closed(p);
    storage_stop(&fixture);
    storage_model_fini(&m);
}
