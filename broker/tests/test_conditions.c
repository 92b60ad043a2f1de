/* test_conditions.c -- conditional appends, and the topic setting append.mode. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

#define MIRRORED (STI_PRODUCE_CONDITIONAL | STI_PRODUCE_KEEP_OFFSETS)

struct append {
    uint32_t flags;
    int64_t expected;
    const char *headers[3]; /* a record for each; without any, one record without a header */
    int codec;
    int64_t producer_id; /* 0: none */
    int32_t sequence;
};

static struct sti_produce_row send_batch(struct fixture *fix, const struct append *append,
                                         const uint8_t *data, size_t len)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 1, 1, 0);
    p.slices[0] = sti_slice_borrow(data, len);
    p.rows[0].flags = append->flags;
    p.rows[0].expected_offset = append->expected;

    produce_send(fix, &p);
    produce_wait(&p);
    produce_fini(&p);
    return p.rows[0];
}

static struct sti_produce_row send_built(struct fixture *fix, const struct append *append,
                                         struct sti_batch_builder *builder)
{
    const uint8_t *data;
    size_t len;

    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);
    struct sti_produce_row row = send_batch(fix, append, data, len);
    sti_batch_builder_free(builder);
    return row;
}

static struct sti_produce_row send_records(struct fixture *fix, struct append append)
{
    struct sti_batch_builder *builder;

    assert_int_equal(sti_batch_builder_new(&builder, append.codec, 0, NULL), STI_OK);
    for (int i = 0; i == 0 || (i < 3 && append.headers[i] != NULL); i++) {
        const char *text = append.headers[i];
        const struct sti_record_header header = {.name = STI_EXPECTED_OFFSET_HEADER,
                                                 .name_len = strlen(STI_EXPECTED_OFFSET_HEADER),
                                                 .value = text,
                                                 .value_len =
                                                     text == NULL ? 0 : (uint32_t)strlen(text)};

        assert_int_equal(
            sti_batch_builder_append(builder, -1, NULL, 0, "v", 1, &header, text != NULL, NULL),
            STI_OK);
    }

    if (append.producer_id != 0) {
        sti_batch_builder_producer(builder, append.producer_id, 0, append.sequence);
    }
    return send_built(fix, &append, builder);
}

#define SEND(...) send_records(fix, (struct append){__VA_ARGS__})

static void assert_refused(struct sti_produce_row row, int32_t record, const char *reason)
{
    assert_int_equal(row.status, STI_E_INVALID_ARGUMENT);
    assert_int_equal(row.refused_record, record);
    assert_int_equal(row.base_offset, -1);
    assert_non_null(strstr(row.err.msg, reason));
}

static void test_one_append_wins_each_offset(void **state)
{
    static const int64_t expected[] = {0, 0, 3, 2}, bases[] = {0, -1, -1, 2};
    struct fixture *fix = *state;
    struct produce_call p;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_init(&p, STI_ACKS_QUORUM);

    for (int i = 0; i < 4; i++) {
        produce_add(&p, "t", 0, 2, 10, -1);
        p.rows[i].flags = STI_PRODUCE_CONDITIONAL;
        p.rows[i].expected_offset = expected[i];
    }

    produce_send(fix, &p);
    produce_wait(&p);

    for (int i = 0; i < 4; i++) {
        assert_int_equal(p.rows[i].status, bases[i] < 0 ? STI_E_PRECONDITION : STI_OK);
        assert_int_equal(p.rows[i].base_offset, bases[i]);
        assert_int_equal(p.rows[i].log_end, bases[i] < 0 ? 2 : -1);
    }

    assert_string_equal(p.rows[1].err.msg, "t-0: expected offset 0, but the log ends at 2");
    produce_fini(&p);
    assert_refused(SEND(.flags = STI_PRODUCE_CONDITIONAL, .expected = -1), -1, "expected_offset");
    assert_int_equal(SEND(.headers = {"9"}).base_offset, 4); /* this mode does not read headers */
}

static void test_a_retry_is_neither_a_conflict_nor_refused(void **state)
{
    struct fixture *fix = *state;
    struct append append = {.flags = STI_PRODUCE_CONDITIONAL, .producer_id = 7};

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(send_records(fix, append).status, STI_OK);
    assert_int_equal(send_records(fix, append).status, STI_E_IDEMPOTENT_REPLAY);

    append.sequence = 1;
    assert_int_equal(send_records(fix, append).status, STI_E_PRECONDITION);
    append.flags = 0; /* the conflict has not used the sequence number */
    assert_int_equal(send_records(fix, append).status, STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "append.mode", "conditional"), STI_OK);

    fix_settle(fix, "t", 0);
    struct sti_produce_row row = send_records(fix, append);
    assert_int_equal(row.status, STI_E_IDEMPOTENT_REPLAY);
    assert_true(row.base_offset == 1 && row.refused_record == -1 && row.err.msg[0] == '\0');

    append.sequence = 2;
    assert_refused(send_records(fix, append), 0, "needs the header");
}

static void test_headers(void **state)
{
    static const char *const invalid[] = {
        "", "-1", "+4", " 4", "4k", "4.0", "9223372036854775808", "0000000000000000000000004"};
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", 1, "append.mode", "conditional"), STI_OK);
    assert_int_equal(SEND(.headers = {"0", "1", "2"}, .codec = STI_CODEC_ZSTD).status, STI_OK);
    assert_refused(SEND(.headers = {"2", "3"}), 0, "expected offset 2, but the log ends at 3");
    assert_refused(SEND(.headers = {"3", "4", "4"}), 2,
                   "t-0: record 2: expected offset 4 does not");
    for (size_t i = 0; i < countof(invalid); i++) {
        assert_refused(SEND(.headers = {"3", invalid[i]}), 1, "needs the header");
    }
    assert_int_equal(SEND(.flags = STI_PRODUCE_CONDITIONAL, .expected = 3).status, STI_OK);
}

static void test_a_mirror_keeps_offsets_and_timestamps(void **state)
{
    static const uint8_t value[2000];
    struct fixture *fix = *state;
    struct append append = {.flags = MIRRORED};
    struct sti_batch_builder *builder;
    uint8_t gap[STI_BATCH_HEADER_LEN];

    assert_int_equal(fix_create(fix, "t", 1, "message.timestamp.type", "LogAppendTime"), STI_OK);
    assert_refused(SEND(.flags = MIRRORED), -1, "needs a topic with append.mode=mirror");
    assert_int_equal(fix_alter(fix, "t", -1, "append.mode", "mirror"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "max.message.bytes", "1024"), STI_OK);

    fix_settle(fix, "t", 0);
    assert_refused(SEND(.flags = 0), -1, "--finish");
    assert_refused(SEND(.flags = STI_PRODUCE_CONDITIONAL), -1, "--finish");
    assert_refused(SEND(.flags = STI_PRODUCE_KEEP_OFFSETS), -1, "expected_offset is missing");
    assert_refused(SEND(.flags = MIRRORED, .producer_id = 7), -1, "producer id");

    sti_batch_gap(gap, 0, INT32_MAX, -1);
    for (int i = 0; i < 3; i++, append.expected += INT64_C(1) << 31) {
        assert_int_equal(send_batch(fix, &append, gap, sizeof gap).base_offset, append.expected);
    }

    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    sti_batch_builder_rewrite(builder, &(struct sti_batch_header){.last_offset_delta = 9,
                                                                  .producer_id = -1,
                                                                  .total_len = sizeof gap});

    const struct sti_record record = {
        .offset = 4, .timestamp = 5, .value = value, .value_len = sizeof value};
    assert_int_equal(sti_batch_builder_keep(builder, &record, NULL), STI_OK);

    struct sti_produce_row row = send_built(fix, &append, builder);
    assert_true(row.status == STI_OK && row.append_time_ms == -1);
    assert_int_equal(send_batch(fix, &append, gap, sizeof gap).log_end, append.expected + 10);
}

static void test_the_mode_is_no_default(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    topic_call_init(&t, "", -1);
    t.call.flags = STI_TOPIC_DEFAULTS;
    topic_call_set(&t, "append.mode", "conditional");
    assert_int_equal(topic_call_run(fix, fix->vt->alter_topic, &t), STI_E_INVALID_ARGUMENT);
    assert_non_null(strstr(t.call.err.msg, "set it for a single topic"));
}

/* A new node has the newest feature level. */
static int setup(void **state)
{
    struct fixture *fix = *state = fix_new();
    fix->node.last_end = STI_END_UNCLEAN;
    fix_start(fix);
    return 0;
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(one_append_wins_each_offset),
        TEST(a_retry_is_neither_a_conflict_nor_refused),
        TEST(headers),
        TEST(a_mirror_keeps_offsets_and_timestamps),
        TEST(the_mode_is_no_default),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
