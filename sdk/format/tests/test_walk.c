/* test_walk.c -- tests that the fast record check agrees with the iterator for any bytes and any
 * split into slices, and that it finds the largest timestamp.
 */
#include "batch_test.h"

#include <stdcountof.h>

enum { SLICES_MAX = 64 };

/* Split a batch at random places, with each piece on the heap so that a read past it is caught. */
static size_t split(uint64_t *seed, const uint8_t *batch, size_t len, struct sti_slice *slices)
{
    size_t count = 1 + test_random(seed) % 8, at = 0, i;
    for (i = 0; i < count; i++) {
        size_t left = len - at, n = i + 1 == count ? left : test_random(seed) % (left + 1);
        uint8_t *piece = malloc(n + 1);
        assert_non_null(piece);
        memcpy(piece + 1, batch + at, n); /* so that its end is the end of the block */
        slices[i] = sti_slice_borrow(piece + 1, n);
        at += n;
    }
    return count;
}

static void slices_free(struct sti_slice *slices, size_t count)
{
    size_t i;
    for (i = 0; i < count; i++) {
        free((uint8_t *)(uintptr_t)slices[i].data - 1);
    }
}

/* Compare the two. @return whether the batch is sound */
static bool same_verdict(uint64_t *seed, const uint8_t *batch, size_t len)
{
    struct sti_slice slices[SLICES_MAX];
    struct sti_batch_iter iter;
    struct sti_batch_header header;
    struct sti_record record;
    struct sti_err err, checked;
    int64_t newest = INT64_MIN;
    size_t count = split(seed, batch, len, slices);
    int rc, check;

    memset(&iter, 0, sizeof iter);
    sti_err_clear(&err);
    sti_err_clear(&checked);

    rc = sti_batch_iter_init(&iter, batch, len, STI_BATCH_INFLATED_MAX, &err);
    while (rc == STI_OK && (rc = sti_batch_iter_next(&iter, &record, &err)) == STI_OK) {
        newest = record.timestamp > newest ? record.timestamp : newest;
    }

    check = sti_batch_check(slices, count, STI_CHECK_RECORDS, len, &header, &checked);
    if (check != (rc == STI_E_END ? STI_OK : rc) || strcmp(err.msg, checked.msg) != 0) {
        fail_msg("iterator: %d %s; check: %d %s", rc, err.msg, check, checked.msg);
    }

    if (check == STI_OK && header.record_count > 0) {
        assert_true(header.max_timestamp == newest);
        assert_int_equal(header.restamp, newest != iter.header.max_timestamp);
    }

    sti_batch_iter_fini(&iter);
    slices_free(slices, count);
    return check == STI_OK;
}

/* Records that differ little or not at all, as most do: what the short cuts are for.
 * @param kind  bits: 1 keys, 2 long keys, 4 sizes vary, 8 timestamps change, 16 headers */
static struct sti_batch_builder *alike(unsigned kind, uint32_t count, size_t value_len)
{
    static const struct sti_record_header headers[] = {{"trace", "0123456789", 5, 10},
                                                       {"", NULL, 0, 0}};
    struct sti_batch_builder *builder;
    uint32_t i;

    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    for (i = 0; i < count; i++) {
        size_t len = value_len + ((kind & 4) != 0 ? i * 7u % 13u : 0);
        int64_t time = GOLDEN_TIMESTAMP + ((kind & 8) != 0 ? (int64_t)(i / 5) - 300 : 0);
        size_t key_len = (kind & 2) != 0 ? 90 : 3;
        assert_int_equal(sti_batch_builder_append(
                             builder, time, (kind & 1) != 0 ? test_pool() + i : NULL, key_len,
                             test_pool() + i, len, headers, (kind & 16) != 0 ? 1 + i % 2 : 0, NULL),
                         STI_OK);
    }

    return builder;
}

static void sound_batches(void **state)
{
    static const size_t lens[] = {0, 1, 55, 63, 64, 100, 9000};
    uint64_t seed = 5;
    unsigned kind;
    size_t i;
    (void)state;

    for (kind = 0; kind < 32; kind++) {
        for (i = 0; i < countof(lens); i++) {
            /* More than 8192, so that offset deltas of one, two and three bytes occur. */
            uint32_t count = lens[i] < 2 ? 9000 : 150;
            struct sti_batch_builder *builder = alike(kind, count, lens[i]);
            const uint8_t *data;
            size_t len;

            assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
            assert_true(same_verdict(&seed, data, len));
            sti_batch_builder_free(builder);
        }
    }
}

/* Change one or two bytes anywhere in the records. */
static void damaged(uint64_t *seed, const uint8_t *data, size_t len, int rounds)
{
    uint8_t *batch = malloc(len);
    int sound = 0, round;

    assert_non_null(batch);
    for (round = 0; round < rounds; round++) {
        int changes = 1 + (int)(test_random(seed) % 2);
        memcpy(batch, data, len);

        while (changes-- > 0) {
            size_t at = STI_BATCH_HEADER_LEN + test_random(seed) % (len - STI_BATCH_HEADER_LEN);
            uint64_t r = test_random(seed);
            /* Often by a little: a neighbour of what was right is the hardest to tell. */
            batch[at] = (uint8_t)(r % 2 == 0 ? r >> 8 : batch[at] + (r >> 8) % 5 - 2);
        }
        sound += same_verdict(seed, batch, len) ? 1 : 0;
    }

    assert_true(sound > 0);
    free(batch);
}

static void corrupt_batches(void **state)
{
    uint64_t seed = 7;
    unsigned kind;
    (void)state;

    for (kind = 0; kind < 32; kind++) {
        struct sti_batch_builder *builder = alike(kind, 80, 2 + kind % 3 * 40);
        const uint8_t *data;
        size_t len;
        assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
        damaged(&seed, data, len, 3000);
        sti_batch_builder_free(builder);
    }

    for (kind = 0; kind < 20; kind++) {
        struct sti_batch_builder *builder = test_builder(STI_CODEC_NONE, 0, kind + 1, 12);
        const uint8_t *data;
        size_t len;
        assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
        damaged(&seed, data, len, 500);
        sti_batch_builder_free(builder);
    }
}

/* A header count of two bytes, 80 00, is 0 too. The record behind it ends with 00 as well, but its
 * count is another number. */
static void numbers_that_are_longer_than_needed(void **state)
{
    static const uint8_t record[] = {0x12, 0, 0, 0, 1, 4, 'v', 'v', 0x80, 0};
    uint64_t seed = 9;
    uint8_t records[40 * 10];
    size_t len, i;
    (void)state;

    for (i = 0; i < 40; i++) {
        memcpy(records + 10 * i, record, 10);
        records[10 * i + 3] = (uint8_t)(2 * i); /* the offset delta */
    }

    uint8_t *batch = test_batch(STI_CODEC_NONE, 40, records, sizeof records, &len);
    assert_true(same_verdict(&seed, batch, len));
    batch[STI_BATCH_HEADER_LEN + 10 * 5 + 8] = 5; /* headers: -3 */
    assert_false(same_verdict(&seed, batch, len));

    free(batch);
}

static void timestamps_that_overflow(void **state)
{
    static const int64_t times[] = {INT64_MAX, INT64_MIN, INT64_MAX - 1, 0, -1, INT64_MIN + 5};
    uint64_t seed = 13;
    size_t first, len, i;
    (void)state;

    for (first = 0; first < countof(times); first++) {
        struct sti_batch_builder *builder;
        const uint8_t *data;
        assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);

        for (i = 0; i < 60; i++) {
            int64_t time = times[(first + i / 20) % countof(times)];
            assert_int_equal(
                sti_batch_builder_append(builder, time, NULL, 0, "value", 5, NULL, 0, NULL),
                STI_OK);
        }

        assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
        assert_true(same_verdict(&seed, data, len));
        sti_batch_builder_free(builder);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(sound_batches),
        cmocka_unit_test(corrupt_batches),
        cmocka_unit_test(numbers_that_are_longer_than_needed),
        cmocka_unit_test(timestamps_that_overflow),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
