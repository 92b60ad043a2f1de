/* test_order.c -- the order of a stream with several produce requests in progress: what follows a
 * failed batch is refused until a new epoch begins. */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

static const char REFUSED[] = "t-0: an earlier batch of this stream was not appended";

struct stream {
    struct fixture *fix;
    struct sti_produce_order order; /* of t-0 */
    int32_t epoch, sequence;
};

static struct stream with_topic(void **state)
{
    struct stream stream = {.fix = *state};
    assert_int_equal(fix_create(stream.fix, "t", 2, NULL, NULL), STI_OK);
    return stream;
}

static void add(struct stream *stream, struct produce_call *p, const char *topic)
{
    produce_add(p, topic, 0, 1, 10, 0);
    struct sti_produce_row *row = &p->rows[p->call.row_count - 1];
    row->order = &stream->order;
    row->order_epoch = stream->epoch;
    row->order_sequence = stream->sequence;
    stream->sequence = (int32_t)(((uint32_t)stream->sequence + 1) & INT32_MAX);
}

static void new_epoch(struct stream *stream)
{
    stream->epoch++;
    stream->sequence = 0;
}

static void start(struct stream *stream, struct produce_call *p)
{
    produce_init(p, STI_ACKS_LEADER);
    add(stream, p, "t");
    produce_send(stream->fix, p);
}

static void check_ends(struct produce_call *p, int status)
{
    produce_wait(p);
    assert_int_equal(p->rows[0].status, status);

    if (status == STI_E_PRECONDITION) {
        assert_string_equal(p->rows[0].err.msg, REFUSED);
        assert_true((p->rows[0].err.traits & STI_TRAIT_RETRIABLE) != 0);
        assert_int_equal(p->rows[0].base_offset, -1);
    }
    produce_fini(p);
}

static void check_at(struct produce_call *p, int64_t offset)
{
    produce_wait(p);
    assert_int_equal(p->rows[0].base_offset, offset);
    check_ends(p, STI_OK);
}

/* A batch that is refused at once, for itself. */
static void bad(struct stream *stream)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    add(stream, &p, "t");
    p.bytes[0][p.slices[0].len - 1] ^= 1;
    produce_send(stream->fix, &p);
    check_ends(&p, STI_E_CORRUPT_BATCH);
}

static void test_failed_when_called(void **state)
{
    struct stream stream = with_topic(state);
    struct produce_call p;

    start(&stream, &p);
    check_at(&p, 0);
    bad(&stream);

    for (int i = 0; i < 3; i++) {
        start(&stream, &p);
        check_ends(&p, STI_E_PRECONDITION);
    }

    new_epoch(&stream);
    start(&stream, &p);
    check_at(&p, 1);

    start(&stream, &p);
    check_at(&p, 2);
    new_epoch(&stream);
    bad(&stream); /* the first one of an epoch is missed, too */
    start(&stream, &p);
    check_ends(&p, STI_E_PRECONDITION);

    new_epoch(&stream);
    start(&stream, &p);
    check_at(&p, 3);

    stream.epoch--;
    start(&stream, &p);
    check_ends(&p, STI_E_PRECONDITION); /* late, of an older epoch */
}

/* What follows a row that was refused before it was queued, for whatever reason. */
static void stopped(struct stream *stream)
{
    struct produce_call p;
    start(stream, &p);
    check_ends(&p, STI_E_PRECONDITION);
    new_epoch(stream);
}

static void test_every_way_to_fail_when_called(void **state)
{
    struct stream stream = with_topic(state);
    struct produce_call p, other;

    produce_init(&p, STI_ACKS_LEADER);
    add(&stream, &p, "nope");
    produce_send(stream.fix, &p);
    check_ends(&p, STI_E_UNKNOWN_TOPIC);

    stopped(&stream);

    produce_init(&p, STI_ACKS_LEADER);
    add(&stream, &p, "t");
    p.call.acks = 7;
    assert_int_equal(stream.fix->vt->produce(stream.fix->self, &p.call, &p.err),
                     STI_E_INVALID_ARGUMENT);
    assert_int_equal(p.rows[0].base_offset, -1);

    free(p.bytes[0]);
    stopped(&stream);

    fix_budget(&((struct broker *)stream.fix->self)->limits->produce_budget, 1);
    FAKE_SET(stream.fix->fs, hold_appends, true);
    produce_init(&other, STI_ACKS_LEADER);
    produce_add(&other, "t", 1, 1, 10, 0);
    produce_send(stream.fix, &other);
    start(&stream, &p);
    check_ends(&p, STI_E_THROTTLED);

    fake_storage_wait(stream.fix->fs, &stream.fix->fs->appends_held, 1);
    fake_storage_release_appends(stream.fix->fs);
    produce_fini(&other);
    fix_budget(&((struct broker *)stream.fix->self)->limits->produce_budget, 1 << 20);
    stopped(&stream);
    assert_int_equal(fake_storage_check_dense(stream.fix->fs, "t", 0), 0);
}

/* Two rows of one request are in order as well. */
static void test_rows_of_one_request(void **state)
{
    struct stream stream = with_topic(state);
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    add(&stream, &p, "t");
    add(&stream, &p, "t");
    p.bytes[0][p.slices[0].len - 1] ^= 1;
    produce_send(stream.fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[1].status, STI_E_PRECONDITION);
    check_ends(&p, STI_E_CORRUPT_BATCH);
}

/* An append of several fails; what was queued meanwhile, and what comes before the failure is read,
 * is not appended; sent again, all is there in order. */
static void test_failed_append(void **state)
{
    enum { TOGETHER = 3, BEHIND = 2 };
    struct stream stream = with_topic(state);
    struct fixture *fix = stream.fix;
    struct produce_call first, p[TOGETHER], behind[BEHIND], late;
    FAKE_SET(fix->fs, hold_appends, true);
    start(&stream, &first); /* 1 */
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);

    for (int i = 0; i < TOGETHER; i++) {
        start(&stream, &p[i]); /* 2 to 4: one append */
    }

    fake_storage_release_append(fix->fs, "t", 0);
    check_at(&first, 0);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);

    for (int i = 0; i < BEHIND; i++) {
        start(&stream, &behind[i]); /* 5 and 6: in the queue */
    }

    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    fake_storage_release_appends(fix->fs);

    for (int i = 0; i < TOGETHER; i++) {
        check_ends(&p[i], STI_E_DISK_FULL);
    }

    for (int i = 0; i < BEHIND; i++) {
        check_ends(&behind[i], STI_E_PRECONDITION);
    }

    FAKE_SET(fix->fs, append_status, STI_OK);
    FAKE_SET(fix->fs, hold_appends, false);
    start(&stream, &late); /* 7 */
    check_ends(&late, STI_E_PRECONDITION);

    new_epoch(&stream);
    for (int i = 0; i < TOGETHER + BEHIND + 1; i++) {
        start(&stream, &p[0]);
        check_at(&p[0], 1 + i);
    }

    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 1 + TOGETHER + BEHIND + 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_produce_inflight_bytes", NULL), 0);
}

/* Other partitions of the stream, and other producers of the partition, are not affected. */
static void test_others_are_unharmed(void **state)
{
    struct stream stream = with_topic(state);
    struct fixture *fix = stream.fix;
    struct sti_produce_order elsewhere = {0};
    struct produce_call first, mine, alone, p;

    FAKE_SET(fix->fs, hold_appends, true);
    start(&stream, &first);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    start(&stream, &mine);
    produce_init(&alone, STI_ACKS_LEADER);
    produce_add(&alone, "t", 0, 1, 10, 0);
    produce_send(fix, &alone);
    FAKE_SET(fix->fs, append_status, STI_E_RESOURCE_EXHAUSTED);
    fake_storage_release_append(fix->fs, "t", 0);
    check_ends(&first, STI_E_RESOURCE_EXHAUSTED);
    check_ends(&mine, STI_E_PRECONDITION);

    fake_storage_wait(fix->fs, &fix->fs->appends_held,
                      1); /* only the one that stands alone was left */
    FAKE_SET(fix->fs, append_status, STI_OK);
    fake_storage_release_appends(fix->fs);
    check_at(&alone, 0);

    FAKE_SET(fix->fs, hold_appends, false);

    produce_init(&p, STI_ACKS_LEADER);
    add(&stream, &p, "t");
    add(&stream, &p, "t");
    p.rows[1].partition = 1;
    p.rows[1].order = &elsewhere;
    p.rows[1].order_sequence = 0;
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_PRECONDITION);
    assert_int_equal(p.rows[1].status, STI_OK);

    produce_fini(&p);

    stream.order = (struct sti_produce_order){0}; /* another stream */
    stream.sequence = 0;
    start(&stream, &p);
    check_at(&p, 1);
}

/* What is taken out of the queue in time was not appended; what waits for its ack was. */
static void test_timeouts(void **state)
{
    struct stream stream = with_topic(state);
    struct fixture *fix = stream.fix;
    struct produce_call first, timed, behind, p;

    FAKE_SET(fix->fs, hold_appends, true);
    start(&stream, &first); /* 1 */
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    produce_init(&timed, STI_ACKS_LEADER);
    add(&stream, &timed, "t");
    timed.call.timeout_ms = 1;
    fix_clock_stop();
    produce_send(fix, &timed);
    start(&stream, &behind); /* 3 */
    fix_clock_resume();
    check_ends(&timed, STI_E_TIMED_OUT);

    fake_storage_release_appends(fix->fs);
    check_at(&first, 0);
    check_ends(&behind, STI_E_PRECONDITION);

    FAKE_SET(fix->fs, hold_appends, false);

    new_epoch(&stream);
    FAKE_SET(fix->fr, hold, true);
    produce_init(&timed, STI_ACKS_LEADER);
    add(&stream, &timed, "t");
    timed.call.acks = STI_ACKS_QUORUM;
    timed.call.timeout_ms = 1;
    fix_clock_stop();
    produce_send(fix, &timed);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    fix_clock_resume();
    produce_wait(&timed);
    assert_int_equal(timed.rows[0].base_offset, 1); /* it is there */
    check_ends(&timed, STI_E_TIMED_OUT);

    start(&stream, &p);
    check_at(&p, 2);
}

/* A partition that cannot be opened refuses what waited for it. */
static void test_waiting_for_the_opening(void **state)
{
    struct stream stream = with_topic(state);
    struct fixture *fix = stream.fix;
    struct produce_call p[2];

    FAKE_SET(fix->fs, hold_opens, true);
    fix->lazy = true;
    fix_restart(fix);

    for (int i = 0; i < 2; i++) {
        start(&stream, &p[i]);
    }

    FAKE_SET(fix->fs, open_status, STI_E_IO);
    FAKE_SET(fix->fs, hold_opens, false);
    check_ends(&p[0], STI_E_IO);
    check_ends(&p[1], STI_E_IO);

    FAKE_SET(fix->fs, open_status, STI_OK);
}

static void test_numbers_wrap(void **state)
{
    struct stream stream = with_topic(state);
    struct produce_call p;

    stream.order.next = stream.sequence = INT32_MAX - 1;
    for (int i = 0; i < 4; i++) {
        start(&stream, &p);
        check_at(&p, i);
    }

    /* The last number before 0 is missing. */
    stream.order.next = stream.sequence = INT32_MAX;
    FAKE_SET(stream.fix->fs, append_status, STI_E_DISK_FULL);
    start(&stream, &p);
    check_ends(&p, STI_E_DISK_FULL);

    FAKE_SET(stream.fix->fs, append_status, STI_OK);
    start(&stream, &p);
    check_ends(&p, STI_E_PRECONDITION);
}

/* A late batch reaches the log only if it has a producer id. */
static void test_a_failure_of_an_older_epoch_does_not_stop_the_stream(void **state)
{
    struct stream stream = with_topic(state);
    struct produce_call p, late;

    produce_init(&late, STI_ACKS_LEADER);
    add(&stream, &late, "t");
    sti_batch_number(late.bytes[0] + STI_BATCH_PATCH_LEN, late.slices[0].len, 7, 0, 0);

    new_epoch(&stream);
    start(&stream, &p);
    check_at(&p, 0);

    FAKE_SET(stream.fix->fs, append_status, STI_E_DISK_FULL);
    produce_send(stream.fix, &late);
    check_ends(&late, STI_E_DISK_FULL);

    FAKE_SET(stream.fix->fs, append_status, STI_OK);
    start(&stream, &p);
    check_at(&p, 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(failed_when_called),
        TEST(every_way_to_fail_when_called),
        TEST(rows_of_one_request),
        TEST(failed_append),
        TEST(others_are_unharmed),
        TEST(timeouts),
        TEST(waiting_for_the_opening),
        TEST(numbers_wrap),
        TEST(a_failure_of_an_older_epoch_does_not_stop_the_stream),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
