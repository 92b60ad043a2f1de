/* test_spans.c -- a record keeps its span, however the centre changes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "../spans.h"

static unsigned added_count;

/* The span in which a record is sent, after a trip through the stored form. */
static struct fwd_span span_of(struct fwd_spans *spans, int32_t epoch, int64_t offset,
                               int32_t partition_count, bool is_unsent)
{
    const struct fwd_mark record = {offset, epoch};
    char id[FWD_SPAN_ID_LEN + 1];

    if (fwd_spans_find(spans, record, partition_count, is_unsent) == NULL) {
        (void)snprintf(id, sizeof id, "%020x", ++added_count);
        (void)fwd_spans_add(spans, record, partition_count, id);
    }

    char *text = fwd_spans_format(spans);
    fwd_spans_parse(spans, text, strlen(text));
    free(text);
    return *fwd_spans_find(spans, record, partition_count, is_unsent);
}

static void test_only_unsent_records_follow_a_growing_topic(void **state)
{
    struct fwd_spans spans = {0};
    (void)state;

    struct fwd_span old = span_of(&spans, 0, 5, 3, true);
    assert_string_equal(span_of(&spans, 0, 9, 4, false).id, old.id);

    struct fwd_span grown = span_of(&spans, 0, 10, 4, true);
    assert_int_equal(grown.partition_count, 4);
    assert_string_not_equal(grown.id, old.id);

    /* A rewind finds both again, whatever the centre has by then. */
    assert_string_equal(span_of(&spans, 0, 0, 8, false).id, old.id);
    assert_int_equal(span_of(&spans, 0, 9, 8, false).partition_count, 3);
    assert_string_equal(span_of(&spans, 0, 10, 8, false).id, grown.id);

    /* With fewer partitions, only the records of the missing ones get another origin. */
    assert_string_equal(span_of(&spans, 0, 10, 2, false).id, grown.id);
    struct fwd_span third = fwd_span_divert(&grown, 2, 2), fourth = fwd_span_divert(&grown, 3, 2);
    assert_string_not_equal(third.id, grown.id);
    assert_string_not_equal(third.id, fourth.id);
    assert_int_equal(strlen(third.id), FWD_SPAN_ID_LEN);
    assert_int_equal(span_of(&spans, 0, 11, 2, true).partition_count, 2);
    free(spans.items);
}

static void test_each_epoch_has_a_span_and_the_oldest_are_forgotten(void **state)
{
    struct fwd_spans spans = {0};
    struct fwd_span seen[FWD_SPANS_MAX + 1];
    (void)state;

    for (int32_t epoch = 0; epoch <= FWD_SPANS_MAX; epoch++) {
        seen[epoch] = span_of(&spans, epoch, 7, 1, false);
        assert_int_equal(seen[epoch].first.epoch, epoch);
    }
    assert_int_equal(spans.count, FWD_SPANS_MAX);
    assert_string_equal(span_of(&spans, 1, 7, 1, false).id, seen[1].id);
    assert_string_not_equal(span_of(&spans, 0, 7, 1, false).id, seen[0].id);
    assert_string_equal(span_of(&spans, FWD_SPANS_MAX, 7, 1, false).id, seen[FWD_SPANS_MAX].id);
    free(spans.items);
}

static void test_copies_of_a_closed_span_share_only_its_records(void **state)
{
    struct fwd_spans spans = {0}, copy = {0};
    (void)state;

    assert_false(fwd_spans_close(&spans, 10));
    struct fwd_span old = span_of(&spans, 0, 5, 1, true);
    assert_true(fwd_spans_close(&spans, 10));
    assert_false(fwd_spans_close(&spans, 20));

    char *text = fwd_spans_format(&spans);
    fwd_spans_parse(&copy, text, strlen(text));
    free(text);

    assert_string_equal(span_of(&copy, 0, 9, 1, false).id, old.id);
    struct fwd_span next = span_of(&spans, 0, 12, 1, false);
    assert_string_equal(span_of(&spans, 0, 10, 1, false).id, next.id);
    assert_string_not_equal(span_of(&copy, 0, 10, 1, false).id, next.id);
    assert_string_not_equal(span_of(&copy, 0, 10, 1, false).id, old.id);
    free(spans.items);
    free(copy.items);
}

static void test_the_stored_form(void **state)
{
    static const char text[] =
        "{\"topic_id\":\"000102030405060708090a0b0c0d0e0f\",\"refused_end\":8,\"spans\":["
        "[2,0,6,\"0123456789abcdef0123\"],[3,0,0,\"0123456789abcdef0123\"],[4,0,1,\"a/b\"],7]}";
    struct fwd_spans spans = {0};
    (void)state;

    fwd_spans_parse(&spans, text, strlen(text));
    assert_string_equal(spans.topic_id, "000102030405060708090a0b0c0d0e0f");
    assert_int_equal(spans.refused_end, 8);
    assert_int_equal(spans.count, 1);
    assert_int_equal(spans.items[0].partition_count, 6);

    fwd_spans_parse(&spans, text, strlen(text) - 1);
    assert_int_equal(spans.count, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_unsent_records_follow_a_growing_topic),
        cmocka_unit_test(test_each_epoch_has_a_span_and_the_oldest_are_forgotten),
        cmocka_unit_test(test_copies_of_a_closed_span_share_only_its_records),
        cmocka_unit_test(test_the_stored_form)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
