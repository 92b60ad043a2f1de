/* test_queue_members.c -- the workers of queue groups, their start offsets, and the kinds of
 * groups. */
#include <stdcountof.h>

#include "broker/partition/producers/producers.h"
#include "broker/users/users.h"
#include "queue_group_calls.h"
#include "streamit/broker_queues.h"

/* ---- leaders ---- */

enum { NODES = 4, NODE_ID_STEP = 100 };

static struct group_leaders leaders_of(const uint32_t partitions[NODES])
{
    struct group_leaders leaders = {.count = 0};
    for (int32_t node = NODES - 1; node >= 0; node--) {
        for (uint32_t i = 0; i < partitions[node]; i++) {
            group_leaders_add(&leaders, node * NODE_ID_STEP);
        }
    }
    return leaders;
}

static void check_division(const struct group_leaders *leaders, uint32_t worker_count)
{
    uint32_t share = (leaders->partition_count + worker_count - 1) / worker_count;
    uint32_t workers[NODES] = {0}, further_leaders = 0;

    for (uint32_t rank = 0; rank < worker_count; rank++) {
        const struct group_node_range range = group_leaders_assign(leaders, rank, worker_count);
        uint32_t own = 0;
        for (uint32_t i = 0; i < leaders->count; i++) {
            own += group_range_has(range, leaders->nodes[i].id);
            workers[i] += group_range_has(range, leaders->nodes[i].id);
        }
        assert_in_range(own, 1, share);
        further_leaders += own - 1;

        if (share == 1) {
            const struct group_node_range after_join =
                group_leaders_assign(leaders, rank, worker_count + 1);
            assert_memory_equal(&range, &after_join, sizeof range);
        }
    }

    assert_true(further_leaders < leaders->count);
    for (uint32_t i = 0; i < leaders->count; i++) {
        uint32_t partitions = leaders->nodes[i].partition_count;
        assert_true(workers[i] * share >= partitions);
        assert_true(workers[i] >= worker_count / leaders->partition_count * partitions);
    }
}

static void each_leader_gets_its_share_of_workers_with_few_other_leaders(void **state)
{
    (void)state;

    for (uint32_t n = 1; n < 5 * 5 * 5 * 5; n++) {
        const uint32_t partitions[NODES] = {n % 5, n / 5 % 5, n / 25 % 5, n / 125 * 3};
        const struct group_leaders leaders = leaders_of(partitions);
        for (uint32_t worker_count = 1; worker_count <= 20; worker_count++) {
            check_division(&leaders, worker_count);
        }
    }
}

static void leaders_beyond_the_limit_have_workers_too(void **state)
{
    (void)state;
    struct group_leaders leaders = {.count = 0};
    for (int32_t node = 2 * GROUP_LEADERS_MAX; node >= 0; node--) {
        group_leaders_add(&leaders, node);
    }

    for (int32_t node = 0; node <= 2 * GROUP_LEADERS_MAX; node++) {
        assert_true(group_range_has(group_leaders_assign(&leaders, 0, 2), node) !=
                    group_range_has(group_leaders_assign(&leaders, 1, 2), node));
    }
}

/* ---- workers ---- */

static void each_worker_gets_all_partitions_of_a_single_leader_at_once(void **state)
{
    struct fixture *fix = *state;
    static const char *const names[] = {"u", "t", "*", "t", "missing"};
    struct worker a, b;

    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 1, 7);
    assert_int_equal(worker_join(fix, &a, "t"), 3);
    assert_int_equal(a.r.rows[1].offset, 0);
    assert_int_equal(a.beat.interval_ms, 5000);
    assert_int_equal(worker_join(fix, &b, "t"), 3);

    b.r.call.topics = names;
    b.r.call.topic_count = 5;
    assert_int_equal(worker_beat(fix, &b), 4);
    assert_int_equal(b.r.epoch, 2);

    b.r.epoch = 1; /* the response was lost */
    assert_int_equal(worker_beat(fix, &b), 4);
    assert_false(b.r.call.unchanged);
    assert_int_equal(worker_beat(fix, &a), 3);
    assert_true(a.r.call.unchanged);

    a.r.epoch = 2;
    assert_int_equal(reader_poll(fix, &a.r), STI_E_UNKNOWN_EPOCH);
    b.r.call.request = &bob;
    assert_int_equal(reader_poll(fix, &b.r), STI_E_UNKNOWN_MEMBER);
}

static void the_first_answer_waits_until_the_start_is_stored(void **state)
{
    struct fixture *fix = *state;
    struct worker a, b;

    assert_int_equal(worker_join(fix, &a, "t"), 0);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    FAKE_SET(fix->fr, hold, true);
    worker_init(&b, "t");
    reader_send(fix, &b.r);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(flag_get(&b.r.done), 0);
    assert_int_equal(worker_beat(fix, &a), 0);
    assert_true(a.beat.interval_ms < 1000);

    FAKE_SET(fix->fr, hold, false);
    fake_replication_release(fix->fr);
    virtual_host_run(vh, RETRY_US);
    assert_int_equal(b.r.call.owned_count, 2);
}

static void the_settings_choose_the_start(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;
    struct worker w;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    for (int minutes = 3; minutes > 0; minutes -= 2) {
        produce_init(&p, STI_ACKS_QUORUM);
        produce_add(&p, "t", 0, 4, 1, sti_now_ms(&fix->host) - minutes * INT64_C(60000));
        produce_send(fix, &p);
        produce_wait(&p);
        produce_fini(&p);
    }

    static const char *const values[] = {"earliest", "by_duration:PT2M", "latest"};
    for (int i = 0; i < 3; i++) {
        configure(fix, "share.auto.offset.reset", values[i]);
        assert_int_equal(worker_join(fix, &w, "t"), 1);
        assert_int_equal(w.r.rows[0].offset, 4 * i);
        worker_leave(fix, &w);
        assert_int_equal(queue_call(fix, STI_GROUP_DELETE_OFFSETS, 0), STI_OK);
    }
}

static void new_topics_and_partitions_start_at_their_beginning(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    assert_int_equal(worker_join(fix, &w, "t"), 0);
    for (int round = 0; round < 2; round++) {
        assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
        fix_produce(fix, "t", 0, 3);
        virtual_host_run(vh, TICK_US);
        assert_int_equal(worker_beat(fix, &w), 1);
        assert_int_equal(fix_alter(fix, "t", 2, NULL, NULL), STI_OK);

        fix_produce(fix, "t", 1, 3);
        virtual_host_run(vh, TICK_US);
        assert_int_equal(worker_beat(fix, &w), 2);
        assert_int_equal(w.r.rows[0].offset + w.r.rows[1].offset, 0);
        assert_int_equal(fix_delete(fix, "t"), STI_OK);
        assert_int_equal(worker_beat(fix, &w), 0);
    }
}

static void a_new_coordinator_has_the_subscriptions_but_no_workers(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    assert_int_equal(worker_join(fix, &w, "t"), 0);
    reload(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    fix_produce(fix, "t", 0, 3);
    assert_int_equal(reader_poll(fix, &w.r), STI_E_UNKNOWN_MEMBER);
    assert_int_equal(worker_join(fix, &w, "t"), 1);
    assert_int_equal(w.r.rows[0].offset, 0);
}

static void thousands_of_workers_join_without_a_write_or_a_refresh(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "t"), 2);
    virtual_host_run(vh, TICK_US);
    unsigned appends = fake_storage_get(fix->fs, &fix->fs->appends);
    uint64_t serial = group_g(fix)->refresh_serial;

    for (int i = 0; i < 2000; i++) {
        assert_int_equal(worker_join(fix, &w, "t"), 2);
    }

    worker_leave(fix, &w);
    assert_int_equal(group_g(fix)->member_count, 2000);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->appends), appends);
    assert_int_equal(group_g(fix)->refresh_serial, serial);

    virtual_host_run(vh, SESSION_US + TICK_US);
    assert_int_equal(group_g(fix)->member_count, 0);
}

static void the_number_of_workers_is_limited(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    fix->conf.groups.members_max = 1;
    reload(fix);
    assert_int_equal(worker_join(fix, &w, "t"), 0);

    worker_init(&w, "t");
    assert_int_equal(reader_poll(fix, &w.r), STI_E_RESOURCE_EXHAUSTED);
}

static void a_group_does_not_get_its_dead_letter_topic(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "t"), 1);
    configure(fix, "errors.deadletterqueue.topic.name", "t");
    assert_int_equal(worker_beat(fix, &w), 0);

    worker_init(&w, "t");
    assert_int_equal(reader_poll(fix, &w.r), STI_E_INVALID_ARGUMENT);
    assert_non_null(strstr(w.r.call.err.msg, "its own dead-letter topic t"));
}

static int allow_no_reading(void *self, const struct sti_request *request, int operation,
                            int resource, const char *name, struct sti_err *err)
{
    (void)self, (void)request, (void)name, (void)err;
    return resource == STI_RESOURCE_TOPIC && operation == STI_OP_READ ? STI_E_PERMISSION_DENIED
                                                                      : STI_OK;
}

static void a_worker_needs_the_right_to_read_its_topics(void **state)
{
    struct fixture *fix = *state;
    static const struct sti_auth guard = {
        .iface = {.struct_size = sizeof guard, .caps = STI_AUTH_MANAGED},
        .authorize = allow_no_reading};
    struct broker *broker = fix->self;
    struct worker w;

    assert_int_equal(worker_join(fix, &w, "t"), 0);
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;
    atomic_store(&broker->users->loaded, 1);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(reader_poll(fix, &w.r), STI_E_UNKNOWN_MEMBER);

    worker_init(&w, "t");
    assert_int_equal(reader_poll(fix, &w.r), STI_E_PERMISSION_DENIED);
    assert_true(w.beat.topic_denied);
}

/* ---- kinds ---- */

static void joined(struct sti_group_classic *call)
{
    flag_raise(call->user);
}

static int classic_join(struct fixture *fix)
{
    const struct sti_classic_entry entry = {.struct_size = sizeof entry, .name = "range"};
    const struct sti_classic_entry *const entries[] = {&entry};
    struct flag done = {0};
    struct sti_group_classic call = {.struct_size = sizeof call,
                                     .operation = STI_CLASSIC_JOIN,
                                     .request = &eve,
                                     .group = "g",
                                     .member_id = "",
                                     .instance_id = "",
                                     .protocol_type = "consumer",
                                     .entries = entries,
                                     .entry_count = 1,
                                     .session_timeout_ms = 10000,
                                     .done = joined,
                                     .user = &done};

    assert_int_equal(fix->vt->group_classic(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    return call.status;
}

static void consumers_cannot_use_a_queue_group(void **state)
{
    struct fixture *fix = *state;
    const struct sti_transaction txn = {.id = "x",
                                        .producer_id = INT64_C(1) << PRODUCER_ID_TRANSACTIONAL_BIT};
    struct worker w;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "t"), 1);
    worker_leave(fix, &w);
    reload(fix);
    assert_int_equal(join_as(fix, &w.r, &eve, "g", "t"), STI_E_PRECONDITION);

    assert_int_equal(classic_join(fix), STI_E_PRECONDITION);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_E_NOT_FOUND);
    assert_int_equal(operate(fix, &o, STI_GROUP_OFFSETS), STI_E_NOT_FOUND);

    queue_call_init(&o, STI_GROUP_DELETE_OFFSETS, 0);
    o.call.flags = STI_GROUP_KAFKA;
    assert_int_equal(call_once(fix, &o), STI_E_NOT_FOUND);

    queue_call_init(&o, STI_GROUP_COMMIT, 1);
    o.call.transaction = &txn;
    assert_int_equal(call_once(fix, &o), STI_E_INVALID_ARGUMENT);

    o.call.flags = 0;
    assert_int_equal(call_once(fix, &o), STI_E_NOT_FOUND);
    assert_int_equal(operate(fix, &o, STI_GROUP_DELETE), STI_OK);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    reload(fix);
    assert_int_equal(committed(fix, 0), 1);
}

static const int changes[] = {STI_GROUP_COMMIT, STI_GROUP_RESET, STI_GROUP_DELETE_OFFSETS,
                              STI_GROUP_DELETE};

static void expect_of_changes(struct fixture *fix, int status)
{
    for (size_t i = 0; i < countof(changes); i++) {
        assert_int_equal(queue_call(fix, changes[i], 0), status);
    }
}

static void workers_cannot_use_a_consumer_group(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
    worker_init(&w, "t");
    assert_int_equal(reader_poll(fix, &w.r), STI_E_PRECONDITION);
    expect_of_changes(fix, STI_E_NOT_FOUND);
    assert_int_equal(queue_call(fix, STI_GROUP_DESCRIBE, 0), STI_E_NOT_FOUND);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DELETE, "g", NULL), STI_OK);
    assert_int_equal(classic_join(fix), STI_OK);
    assert_int_equal(reader_poll(fix, &w.r), STI_E_PRECONDITION);
}

static void a_reset_creates_a_queue_group_if_the_name_has_settings(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    configure(fix, "share.delivery.count.limit", "3");
    assert_int_equal(run_as(fix, &eve, STI_GROUP_RESET, "g", NULL), STI_OK);

    reload(fix);
    assert_int_equal(group_g(fix)->kind, GROUP_QUEUE);
}

/* ---- groups that may have workers ---- */

static void a_new_coordinator_waits_for_workers_before_a_reset(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "t"), 1);
    expect_of_changes(fix, STI_E_PRECONDITION);

    reload(fix);
    assert_int_equal(worker_join(fix, &w, "t"), 1); /* another one may still come */
    worker_leave(fix, &w);
    reload(fix);
    virtual_host_run(vh, SESSION_US - TICK_US);
    expect_of_changes(fix, STI_E_UNAVAILABLE);

    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(queue_call(fix, STI_GROUP_RESET, 0), STI_OK);
    reload(fix); /* the group is known to be empty now */
    expect_of_changes(fix, STI_OK);
}

static void a_group_expires_only_after_its_topics_are_deleted(void **state)
{
    struct fixture *fix = *state;
    struct worker w;

    fix->conf.groups.retention_ms = 10000;
    reload(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "t"), 1);

    virtual_host_run(vh, SESSION_US / 2);
    reload(fix);
    virtual_host_run(vh, SESSION_US + 5000000);
    assert_int_equal(expired_groups, 0);
    assert_true(group_has_offsets(group_g(fix)->topics[0]));

    virtual_host_run(vh, 20000000);
    assert_int_equal(expired_groups, 0);

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    assert_int_equal(worker_join(fix, &w, "u"), 1);
    virtual_host_run(vh, 20000000);
    assert_true(group_has_offsets(group_find_topic(group_g(fix), "t")));

    worker_leave(fix, &w);

    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_delete(fix, "u"), STI_OK);
    virtual_host_run(vh, 20000000);
    assert_int_equal(expired_groups, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(each_leader_gets_its_share_of_workers_with_few_other_leaders),
        cmocka_unit_test(leaders_beyond_the_limit_have_workers_too),
        TEST(each_worker_gets_all_partitions_of_a_single_leader_at_once),
        TEST(the_first_answer_waits_until_the_start_is_stored),
        TEST(the_settings_choose_the_start),
        TEST(new_topics_and_partitions_start_at_their_beginning),
        TEST(a_new_coordinator_has_the_subscriptions_but_no_workers),
        TEST(thousands_of_workers_join_without_a_write_or_a_refresh),
        TEST(the_number_of_workers_is_limited),
        TEST(a_group_does_not_get_its_dead_letter_topic),
        TEST(a_worker_needs_the_right_to_read_its_topics),
        TEST(consumers_cannot_use_a_queue_group),
        TEST(workers_cannot_use_a_consumer_group),
        TEST(a_reset_creates_a_queue_group_if_the_name_has_settings),
        TEST(a_new_coordinator_waits_for_workers_before_a_reset),
        TEST(a_group_expires_only_after_its_topics_are_deleted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
