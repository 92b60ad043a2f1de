/* batches.c -- generates reproducible batches, and keeps the model of a log.
 *
 * Every batch holds valid records, as a producer would send them, because an engine may parse them.
 * The base offset, epoch, timestamp and length determine all bytes. So the result of a read can be
 * compared with a regenerated batch, and a truncated batch differs from the one that replaces it.
 */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "storage_suite.h"
#include "streamit/minmax.h"

/* ---- encoding ------------------------------------------------------------------------------- */

/* The size of a record without its key, its value and its length prefix. */
static size_t record_fixed(uint32_t delta, size_t key_len, size_t value_len)
{
    return 3 + sti_varint_len(delta) + sti_varint_len((int64_t)key_len) +
           sti_varint_len((int64_t)value_len);
}

static size_t record_len(uint32_t delta, size_t key_len, size_t value_len)
{
    size_t body = record_fixed(delta, key_len, value_len) + key_len + value_len;
    return sti_varint_len((int64_t)body) + body;
}

static uint8_t *put_record(uint8_t *out, uint32_t delta, size_t key_len, size_t value_len,
                           uint64_t *random)
{
    out += sti_varint_put(out,
                          (int64_t)(record_fixed(delta, key_len, value_len) + key_len + value_len));
    *out++ = 0;                    /* attributes */
    out += sti_varint_put(out, 0); /* timestamp delta */
    out += sti_varint_put(out, delta);
    out += sti_varint_put(out, (int64_t)key_len);
    memset(out, 'k', key_len);
    out += key_len;
    out += sti_varint_put(out, (int64_t)value_len);

    for (size_t i = 0; i < value_len; i += 8) {
        *random ^= *random << 13;
        *random ^= *random >> 7;
        *random ^= *random << 17;
        memcpy(out + i, random, value_len - i < 8 ? value_len - i : 8);
    }

    out += value_len;
    out += sti_varint_put(out, 0); /* headers */
    return out;
}

static void put(uint8_t *out, uint64_t value, unsigned bytes)
{
    for (unsigned i = 0; i < bytes; i++) {
        out[i] = (uint8_t)(value >> (8 * (bytes - 1 - i)));
    }
}

uint32_t storage_len_min(uint32_t records)
{
    size_t len = STI_BATCH_HEADER_LEN;
    for (uint32_t i = 0; i < records; i++) {
        len += record_len(i, 0, 0);
    }
    return (uint32_t)len;
}

/* Choose the lengths of key and value so that the last record has exactly `room` bytes. The key
 * fills the sizes that are skipped when a varint grows.
 * @return false if no record has this size */
static bool solve(uint32_t delta, size_t room, size_t *key_len, size_t *value_len)
{
    for (*key_len = 0; *key_len < 4; (*key_len)++) {
        size_t least = record_len(delta, *key_len, 0);
        *value_len = room > least ? room - least : 0;
        while (*value_len > 0 && record_len(delta, *key_len, *value_len) > room) {
            (*value_len)--;
        }

        if (record_len(delta, *key_len, *value_len) == room) {
            return true;
        }
    }
    return false;
}

uint32_t storage_len_fit(uint32_t records, uint32_t len)
{
    size_t key_len, value_len,
        others = records == 1 ? STI_BATCH_HEADER_LEN : storage_len_min(records - 1);
    while (len < storage_len_min(records) ||
           !solve(records - 1, len - others, &key_len, &value_len)) {
        len++;
    }
    return len;
}

void storage_encode(const struct storage_batch *b, uint8_t *out)
{
    uint64_t random = ((uint64_t)b->base * UINT64_C(0x9e3779b97f4a7c15)) ^
                      ((uint64_t)b->timestamp << 20) ^ ((uint64_t)(uint32_t)b->epoch << 52) ^
                      b->len ^ UINT64_C(0x5851f42d4c957f2d);
    uint8_t *pos = out + STI_BATCH_HEADER_LEN;
    size_t key_len, value_len;

    if (b->len == STI_BATCH_HEADER_LEN) {
        sti_batch_gap(out, b->base, storage_last(b), b->epoch);
        return;
    }

    for (uint32_t i = 0; i + 1 < b->records; i++) {
        pos = put_record(pos, i, 0, 0, &random);
    }

    CONFORM_EXPECT(solve(b->records - 1, b->len - (size_t)(pos - out), &key_len, &value_len),
                   "the suite cannot make a batch of %u records in %u bytes", b->records, b->len);
    (void)put_record(pos, b->records - 1, key_len, value_len, &random);
    sti_batch_patch(out, b->base, b->len, b->epoch);
    out[16] = STI_BATCH_MAGIC;
    put(out + 21, 0, 2);
    put(out + 23, b->records - 1, 4);
    put(out + 27, (uint64_t)b->timestamp, 8);
    put(out + 35, (uint64_t)b->timestamp, 8);
    memset(out + 43, 0xff, 14); /* no producer */
    put(out + 57, b->records, 4);
    put(out + 17, sti_crc32c(0, out + 21, b->len - 21u), 4);
}

/* ---- the model ------------------------------------------------------------------------------ */

void storage_model_fini(struct storage_model *m)
{
    free(m->batches);
    *m = (struct storage_model){0};
}

void storage_model_add(struct storage_model *m, const struct storage_batch *b)
{
    if (m->count == m->capacity) {
        m->capacity = m->capacity == 0 ? 256 : m->capacity * 2;
        m->batches = realloc(m->batches, m->capacity * sizeof *m->batches);
        CONFORM_CHECK(m->batches != NULL);
    }

    CONFORM_EQ(b->base, m->end);
    m->batches[m->count++] = *b;
    m->end = storage_last(b) + 1;
}

size_t storage_model_find(const struct storage_model *m, int64_t offset)
{
    size_t low = 0, high = m->count;
    while (low < high) {
        size_t mid = low + (high - low) / 2;
        if (storage_last(&m->batches[mid]) < offset) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low;
}

void storage_model_truncate(struct storage_model *m, int64_t offset)
{
    if (offset < m->end) {
        m->count = storage_model_find(m, offset);
        m->end = offset;
        if (m->count > 0 && storage_last(&m->batches[m->count - 1]) + 1 < offset) {
            m->count = 0; /* the log is empty: its start was inside a batch that is now removed */
        }
    }
}

void storage_model_reset(struct storage_model *m, int64_t offset)
{
    m->count = 0;
    m->log_start = m->end = offset;
}

void storage_model_rewrite(const struct storage_model *m, int64_t from, int64_t to, bool copy,
                           struct storage_model *out)
{
    size_t first = storage_model_find(m, from), end = storage_model_find(m, to);
    size_t half = copy ? first : first + (end - first + 1) / 2;

    storage_model_reset(out, m->count == 0 ? 0 : m->batches[0].base);
    for (size_t i = 0; i < m->count; i++) {
        if (i == first && half > first) {
            const struct storage_batch *last = &m->batches[half - 1];
            struct storage_batch gap =
                storage_gap(from, (uint32_t)(storage_last(last) + 1 - from), last->epoch);
            storage_model_add(out, &gap);
        }

        if (i < first || i >= half) {
            storage_model_add(out, &m->batches[i]);
        }
    }

    out->log_start = m->log_start;
}

int32_t storage_model_epoch(const struct storage_model *m)
{
    return m->count == 0 ? -1 : m->batches[m->count - 1].epoch;
}

/* ---- comparing ------------------------------------------------------------------------------ */

void storage_model_check_bytes(const struct storage_model *m, const struct storage_read *read,
                               int64_t offset, int64_t end_offset, uint64_t max_bytes)
{
    size_t len, pos = 0, i = storage_model_find(m, offset);
    uint8_t *got = storage_bytes(read, &len);
    int64_t end = MIN(end_offset, m->end);

    CONFORM_EXPECT(len > 0 || offset >= end,
                   "a read at %" PRId64 " below %" PRId64 " returned nothing", offset, end);
    CONFORM_EXPECT(len <= max_bytes || (i < m->count && len == m->batches[i].len),
                   "a read of at most %" PRIu64 " bytes returned %zu, and not one batch", max_bytes,
                   len);

    for (; pos < len; i++) {
        CONFORM_EXPECT(i < m->count && m->batches[i].base < end,
                       "a read at %" PRId64 " below %" PRId64 " returned batches behind that",
                       offset, end);

        const struct storage_batch *b = &m->batches[i];
        uint8_t *want = xmalloc(b->len);

        storage_encode(b, want);
        CONFORM_EXPECT(pos + b->len <= len, "the batch at %" PRId64 " was returned in part",
                       b->base);

        for (size_t at = 0; at < b->len; at++) {
            CONFORM_EXPECT(got[pos + at] == want[at],
                           "byte %zu of the batch at offset %" PRId64 " is 0x%02x, expected 0x%02x",
                           at, b->base, got[pos + at], want[at]);
        }

        free(want);
        pos += b->len;
    }

    CONFORM_EQ(read->op.next_offset, len == 0 ? offset : storage_last(&m->batches[i - 1]) + 1);
    CONFORM_EQ(read->op.last_epoch, len == 0 ? -1 : m->batches[i - 1].epoch);
    free(got);
}

static void check_time(const struct storage_model *m, struct storage_part *p, int64_t timestamp)
{
    int64_t offset, found;
    size_t i = storage_model_find(m, m->log_start);
    int rc = storage_time(p, timestamp, &offset, &found);

    while (i < m->count && m->batches[i].timestamp < timestamp) {
        i++;
    }

    if (i == m->count) {
        CONFORM_STATUS(rc, STI_E_NOT_FOUND);
        return;
    }

    int64_t want = m->batches[i].base < m->log_start ? m->log_start : m->batches[i].base;
    CONFORM_STATUS(rc, STI_OK);
    CONFORM_EXPECT(offset == want, "offset_for_time(%" PRId64 ") is %" PRId64 ", expected %" PRId64,
                   timestamp, offset, want);

    CONFORM_EQ(found, m->batches[i].timestamp);
}

void storage_model_check(const struct storage_model *m, struct storage_part *p)
{
    struct sti_storage_state state = storage_state(p);

    CONFORM_EQ(state.written_end, m->end);
    CONFORM_EQ(state.log_start, m->log_start);
    CONFORM_EXPECT(state.synced_end <= state.written_end,
                   "synced end %" PRId64 " lies behind the written end %" PRId64, state.synced_end,
                   state.written_end);

    if (m->log_start < m->end) {
        CONFORM_EQ(state.last_epoch, storage_model_epoch(m));
    }

    for (int64_t next = m->log_start; next < m->end;) {
        struct storage_read read;
        CONFORM_STATUS(storage_read(p, next, m->end, 1 << 20, STI_READ_MEMORY, &read), STI_OK);
        storage_model_check_bytes(m, &read, next, m->end, 1 << 20);
        next = storage_walk(&read, next);
        storage_release(&read);
    }

    for (size_t i = storage_model_find(m, m->log_start), step = 1 + (m->count - i) / 16;
         i < m->count; i += step) {
        check_time(m, p, m->batches[i].timestamp);
        check_time(m, p, m->batches[i].timestamp + 1);
    }
}
