/* test_produce.c -- checks, combining, order and admission of produce calls. */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

static struct fixture *with_topic(void **state, const char *name)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
    return fix;
}

/* One row that must be refused. */
static void refused(struct fixture *fix, struct produce_call *p, int status, const char *text)
{
    produce_send(fix, p);
    produce_wait(p);
    assert_int_equal(p->rows[0].status, status);
    assert_string_equal(p->rows[0].err.msg, text);
    assert_int_equal(p->rows[0].err.code, status);
    assert_int_equal(p->rows[0].base_offset, -1);
    produce_fini(p);
}

static void test_appends_in_order(void **state)
{
    struct fixture *fix = with_topic(state, "t");

    assert_int_equal(fix_produce(fix, "t", 0, 3), 0);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 3);
    assert_int_equal(fix_produce(fix, "t", 0, 5), 4);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 9);
    assert_int_equal(test_host_metric(fix->th, "streamit_produce_records_total", NULL), 9);
    assert_int_equal(test_host_metric(fix->th, "streamit_produce_inflight_bytes", NULL), 0);
}

static void test_call_errors(void **state)
{
    struct fixture *fix = with_topic(state, "t");
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    assert_int_equal(fix->vt->produce(fix->self, &p.call, &p.err), STI_E_INVALID_ARGUMENT);
    assert_string_equal(p.err.msg, "produce: no partitions");

    produce_add(&p, "t", 0, 1, 10, 0);
    p.call.acks = 3;
    assert_int_equal(fix->vt->produce(fix->self, &p.call, &p.err), STI_E_INVALID_ARGUMENT);
    assert_string_equal(p.err.msg, "produce: acks 3, expected 0 to 2");

    p.call.acks = -1;
    assert_int_equal(fix->vt->produce(fix->self, &p.call, &p.err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(flag_get(&p.done), 0);

    p.call.acks = STI_ACKS_NONE;
    produce_send(fix, &p);
    produce_fini(&p);
}

static void test_unknown_places(void **state)
{
    struct fixture *fix = with_topic(state, "t");
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "nope", 0, 1, 10, 0);
    refused(fix, &p, STI_E_UNKNOWN_TOPIC, "topic nope does not exist");
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 1, 1, 10, 0);
    refused(fix, &p, STI_E_UNKNOWN_PARTITION, "topic t has 1 partition; there is no partition 1");
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", -1, 1, 10, 0);
    refused(fix, &p, STI_E_UNKNOWN_PARTITION, "topic t has 1 partition; there is no partition -1");
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    p.rows[0].topic_id[3] = 9;
    refused(fix, &p, STI_E_UNKNOWN_TOPIC, "topic t was deleted and created again");
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 0);
}

static void test_bad_batches(void **state)
{
    struct fixture *fix = with_topic(state, "t");
    struct produce_call p;
    char text[160];

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 3 << 20, 0);
    snprintf(text, sizeof text, "t-0: a batch of %llu bytes exceeds max.message.bytes = 2097152",
             (unsigned long long)p.slices[0].len);
    refused(fix, &p, STI_E_MESSAGE_TOO_LARGE, text);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    p.bytes[0][p.slices[0].len - 1] ^= 1;
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_CORRUPT_BATCH);
    assert_non_null(strstr(p.rows[0].err.msg, "t-0: "));

    produce_fini(&p);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    p.slices[0].len = 20; /* cut within the header */
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_CORRUPT_BATCH);

    produce_fini(&p);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 0);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
}

/* A batch whose producer fields are set, with its checksum put right. */
static void patch_producer(struct produce_call *p, int64_t id, uint8_t attributes)
{
    uint8_t *at = p->bytes[0];

    at[22] = attributes;
    for (int i = 0; i < 8; i++) {
        at[43 + i] = (uint8_t)((uint64_t)id >> (56 - 8 * i));
    }

    memset(at + 51, 0, 6);
    uint32_t crc = sti_crc32c(0, at + 21, (size_t)p->slices[0].len - 21);

    for (int i = 0; i < 4; i++) {
        at[17 + i] = (uint8_t)(crc >> (24 - 8 * i));
    }
}

static void test_transactions(void **state)
{
    struct fixture *fix = with_topic(state, "t");
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    patch_producer(&p, 7, STI_BATCH_TRANSACTIONAL);
    refused(fix, &p, STI_E_INVALID_ARGUMENT,
            "t-0: a batch is transactional if and only if its request has a transactional id");
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 0);
}

/* Bytes of a batch may be cut anywhere, also within the patched header. */
static void test_scattered_batch(void **state)
{
    struct fixture *fix = with_topic(state, "t");

    for (size_t cut = 1; cut < 64; cut++) {
        struct produce_call p;
        struct sti_slice parts[3];
        produce_init(&p, STI_ACKS_LEADER);
        produce_add(&p, "t", 0, 2, 10, 0);
        parts[0] = sti_slice_borrow(p.bytes[0], cut);
        parts[1] = sti_slice_borrow(p.bytes[0] + cut, 1);
        parts[2] = sti_slice_borrow(p.bytes[0] + cut + 1, (size_t)p.slices[0].len - cut - 1);
        p.rows[0].slices = parts;
        p.rows[0].slice_count = 3;
        produce_send(fix, &p);
        produce_wait(&p);
        assert_int_equal(p.rows[0].status, STI_OK);

        produce_fini(&p);
    }

    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 126);
}

/* What waits while an append is under way becomes one append, in order. */
static void test_combining(void **state)
{
    enum { WAITING = 20 };
    struct fixture *fix = with_topic(state, "t");
    struct produce_call p[WAITING + 1];
    FAKE_SET(fix->fs, hold_appends, true);

    for (int i = 0; i <= WAITING; i++) {
        produce_init(&p[i], STI_ACKS_LEADER);
        produce_add(&p[i], "t", 0, 1 + i % 3, 10, 0);
        produce_send(fix, &p[i]);
        if (i == 0) {
            fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
        }
    }

    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->appends), 1);
    fake_storage_release_appends(fix->fs);

    int64_t next = 0;
    for (int i = 0; i <= WAITING; i++) {
        produce_wait(&p[i]);
        assert_int_equal(p[i].rows[0].status, STI_OK);
        assert_int_equal(p[i].rows[0].base_offset, next);
        next += 1 + i % 3;
        produce_fini(&p[i]);
    }

    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->appends), 2);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->batches_max), WAITING);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), next);
}

static void test_append_is_bounded(void **state)
{
    enum { CALLS = 12 };
    struct fixture *fix = with_topic(state, "t");
    struct produce_call p[CALLS];
    FAKE_SET(fix->fs, hold_appends, true);

    for (int i = 0; i < CALLS; i++) {
        produce_init(&p[i], STI_ACKS_LEADER);
        produce_add(&p[i], "t", 0, 1, (1 << 20) + (1 << 19), 0);
        produce_send(fix, &p[i]);
        if (i == 0) {
            fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
        }
    }

    fake_storage_release_appends(fix->fs);
    for (int i = 0; i < CALLS; i++) {
        produce_wait(&p[i]);
        assert_int_equal(p[i].rows[0].base_offset, i);
        produce_fini(&p[i]);
    }

    /* 1.5 MiB each: five fit into an append of 8 MiB. */
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->batches_max), 5);
}

static void test_rows_answer_alone(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 1, 10, 0);
    produce_add(&p, "t", 7, 1, 10, 0);
    produce_add(&p, "t", 2, 2, 10, 0);
    produce_add(&p, "t", 2, 1, 10, 0);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    assert_int_equal(p.rows[1].status, STI_E_UNKNOWN_PARTITION);
    assert_int_equal(p.rows[2].base_offset, 0);
    assert_int_equal(p.rows[3].base_offset, 2);

    produce_fini(&p);
}

/* ---- admission
 * ----------------------------------------------------------------------------------- */

struct admit {
    struct sti_admit admit;
    struct flag resumed;
};

static void admit_resume(struct sti_admit *admit)
{
    flag_raise(&((struct admit *)(void *)admit)->resumed);
}

static void test_throttled(void **state)
{
    struct fixture *fix = with_topic(state, "t");
    struct produce_call first, second;
    struct admit a = {.admit = {.bytes = 100, .resume = admit_resume}};

    fix_budget(&((struct broker *)fix->self)->limits->produce_budget, 1);
    assert_int_equal(fix->vt->admit(fix->self, &a.admit), STI_OK);
    FAKE_SET(fix->fs, hold_appends, true);
    produce_init(&first, STI_ACKS_LEADER);
    produce_add(&first, "t", 0, 1, 500, 0); /* alone it is taken, whatever the limit */
    produce_send(fix, &first);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    produce_init(&second, STI_ACKS_LEADER);
    produce_add(&second, "t", 0, 1, 10, 0);
    produce_add(&second, "nope", 0, 1, 10, 0);
    produce_send(fix, &second);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(second.rows[i].status, STI_E_THROTTLED);
        assert_true(second.rows[i].retry_after_ms > 0);
    }

    assert_non_null(strstr(second.rows[0].err.msg, "broker.inflight_bytes_max = 1)"));
    produce_fini(&second);
    assert_int_equal(fix->vt->admit(fix->self, &a.admit), STI_E_THROTTLED);
    assert_int_equal(flag_get(&a.resumed), 0);

    fake_storage_release_appends(fix->fs);
    flag_wait(&a.resumed, 1);
    produce_fini(&first);
    assert_int_equal(fix->vt->admit(fix->self, &a.admit), STI_OK);
    assert_int_equal(
        test_host_metric(fix->th, "streamit_produce_throttled_total", "limit=\"share\""), 1);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 1);
}

enum { WAITERS = 100 };

/* Waiting streams, in the order in which they were resumed. */
static struct sti_admit *resumed[2 * WAITERS];
static int resumed_count;

static void note_resumed(struct sti_admit *admit)
{
    resumed[resumed_count++] = admit;
}

static struct broker_reservation take(struct broker *broker, const struct sti_request *request,
                                      uint64_t bytes)
{
    struct broker_reservation reservation;
    assert_int_equal(
        broker_budget_enter(&broker->limits->produce_budget, request, bytes, &reservation, NULL),
        STI_OK);
    return reservation;
}

static void test_only_waiters_that_fit_are_resumed(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    const struct sti_request flood = {.principal = "a", .connection = 1};
    const struct sti_request sibling = {.principal = "a", .connection = 2};
    const struct sti_request other = {.principal = "b", .connection = 3};
    struct sti_admit floods[WAITERS];
    struct sti_admit small = {.bytes = 10, .resume = note_resumed, .request = &sibling};

    fix_budget(&broker->limits->produce_budget, 1000);
    struct broker_reservation held = take(broker, &flood, 500);

    for (int i = 0; i < WAITERS; i++) {
        floods[i] = (struct sti_admit){.bytes = 250, .resume = note_resumed, .request = &flood};
        assert_int_equal(broker_admit(broker, &floods[i]), STI_E_THROTTLED);
    }

    assert_int_equal(broker_admit(broker, &small), STI_OK); /* it passes the large ones */

    /* The end of a request resumes only the client that has room. */
    small.request = &other;
    small.bytes = 250;
    struct broker_reservation rest = take(broker, &other, 500);
    assert_int_equal(broker_admit(broker, &small), STI_E_THROTTLED);

    broker_admission_leave(broker, &rest);
    assert_int_equal(resumed_count, 1);
    assert_ptr_equal(resumed[0], &small);
    assert_int_equal(broker_admit(broker, &small), STI_OK);
    assert_int_equal(resumed_count, 1);

    /* All get their turn, one at a time, even if none of them goes on to produce. */
    broker_admission_leave(broker, &held);

    for (int i = 1; i <= WAITERS; i++) {
        assert_int_equal(resumed_count, i + 1);
        assert_int_equal(broker_admit(broker, resumed[i]), STI_OK);
    }

    assert_int_equal(resumed_count, WAITERS + 1);
    assert_false(atomic_load(&broker->limits->admit_waiting));
}

static void test_one_request_leaves_room(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct broker_budget *budget = &broker->limits->produce_budget;
    const struct sti_request large = {.principal = "a", .connection = 1};
    const struct sti_request sibling = {.principal = "a", .connection = 2};
    const struct sti_request other = {.principal = "b", .connection = 3};
    struct sti_admit admit = {.bytes = 5000, .resume = note_resumed, .request = &other};
    struct broker_reservation refused;

    fix_budget(budget, 1000);
    struct broker_reservation first = take(broker, &large, 5000);
    assert_int_equal(broker_budget_enter(budget, &sibling, 5000, &refused, NULL), STI_E_THROTTLED);
    assert_int_equal(broker_admit(broker, &admit), STI_OK);

    struct broker_reservation second = take(broker, &other, admit.bytes);
    broker_admission_leave(broker, &first);
    broker_admission_leave(broker, &second);
    assert_int_equal(atomic_load(&budget->pool.used), 0);
}

static void test_not_serving(void **state)
{
    struct fixture *fix = with_topic(state, "t");
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 1000, &p.err), STI_OK);
    assert_int_equal(fix->vt->produce(fix->self, &p.call, &p.err), STI_E_UNAVAILABLE);
    assert_string_equal(p.err.msg, "the node is stopping");
    free(p.bytes[0]);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(appends_in_order),
        TEST(call_errors),
        TEST(unknown_places),
        TEST(bad_batches),
        TEST(transactions),
        TEST(scattered_batch),
        TEST(combining),
        TEST(append_is_bounded),
        TEST(rows_answer_alone),
        TEST(throttled),
        TEST(not_serving),
        TEST(one_request_leaves_room),
        TEST(only_waiters_that_fit_are_resumed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
