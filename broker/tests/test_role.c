/* test_role.c -- leader hints, and the results of pending requests when leadership moves. */
#include <string.h>

#include "fixture.h"

enum { SELF = 1, OTHER = 2, NOBODY = -1 };

static struct fixture *with_topic(void **state, const char *key, const char *value)
{
    struct fixture *fix = *state;
    assert_int_equal(fix_create(fix, "t", 1, key, value), STI_OK);
    return fix;
}

static void start(struct fixture *fix, struct produce_call *p)
{
    produce_init(p, STI_ACKS_LEADER);
    produce_add(p, "t", 0, 1, 10, 0);
    produce_send(fix, p);
}

/* NOT_LEADER, with this hint. @param written  the records may be stored */
static void moved(struct produce_call *p, int32_t leader, bool written)
{
    produce_wait(p);
    assert_int_equal(p->rows[0].status, STI_E_NOT_LEADER);
    assert_int_equal(p->rows[0].leader_hint, leader);
    assert_true(p->rows[0].leader_epoch > 0);
    assert_int_equal((p->rows[0].err.traits & STI_TRAIT_INDEFINITE) != 0, written);
    produce_fini(p);
}

static void test_leadership_is_lost(void **state)
{
    struct fixture *fix = with_topic(state, "flush.policy", "commit");
    struct produce_call written, appending, queued, later;

    start(fix, &written);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    FAKE_SET(fix->fs, hold_appends, true);
    start(fix, &appending);
    fake_storage_wait(fix->fs, &fix->fs->appends_held, 1);
    start(fix, &queued);
    fix_role_begin(fix, "t", 0, OTHER, 3);
    start(fix, &later); /* the change waits for the append */
    assert_int_equal(flag_get(&written.done) + flag_get(&queued.done), 0);
    assert_int_equal(fake_storage_release_appends(fix->fs), 1);

    moved(&written, OTHER, true);
    moved(&appending, OTHER, true);
    moved(&queued, OTHER, false);
    moved(&later, OTHER, false);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 2);
    assert_int_equal(test_host_metric(fix->th, "streamit_produce_acks_waiting", NULL), 0);

    start(fix, &later);
    produce_wait(&later);
    assert_string_equal(later.rows[0].err.msg, "t-0: node 2 leads it, not this one");

    moved(&later, OTHER, false);
    fix_role(fix, "t", 0, NOBODY, 3);
    start(fix, &later);
    produce_wait(&later);
    assert_string_equal(later.rows[0].err.msg, "t-0 has no leader now");

    moved(&later, NOBODY, false);
}

static void test_it_leads_again(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);

    assert_int_equal(fix_produce(fix, "t", 0, 3), 0);
    fix_role(fix, "t", 0, OTHER, 3);
    fix_role(fix, "t", 0, SELF, 3);
    assert_int_equal(fix_produce(fix, "t", 0, 3), 3);

    int32_t leader = -1;
    struct sti_partition_info part = fix_partition(fix, "t", 0);
    assert_int_equal(fix_leader(fix, "t", 0, &leader), 2);
    assert_int_equal(leader, SELF);
    assert_int_equal(part.high_watermark, 6);
}

/* A new epoch of the same leader does not affect waiting requests. */
static void test_the_epoch_is_raised(void **state)
{
    struct fixture *fix = with_topic(state, "flush.policy", "commit");
    struct produce_call before, after;

    start(fix, &before);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    fix_role(fix, "t", 0, SELF, 1);
    start(fix, &after);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 2);
    fake_storage_sync(fix->fs, "t", 0);
    produce_wait(&before);
    produce_wait(&after);
    assert_int_equal(before.rows[0].status, STI_OK);
    assert_int_equal(before.rows[0].leader_epoch, 0);
    assert_int_equal(after.rows[0].leader_epoch, 1);

    produce_fini(&before);
    produce_fini(&after);
}

/* An older role that comes late is not taken over. */
static void test_an_old_role_is_ignored(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    int32_t nodes[] = {OTHER};
    const struct catalog_partition old = {
        .leader = OTHER, .leader_epoch = 0, .replica_count = 1, .replicas = nodes};
    struct broker_partition *part = NULL;

    fix_role(fix, "t", 0, SELF, 1);
    assert_int_equal(broker_lookup(fix->self, "t", broker_any_topic_id, 0, &part, NULL), STI_OK);
    broker_partition_update_role(part, broker_role_new(&old));
    broker_partition_unref(part);
    fix_settle(fix, "t", 0);

    int32_t leader = -1;
    assert_int_equal(fix_leader(fix, "t", 0, &leader), 1);
    assert_int_equal(leader, SELF);
}

/* Leadership comes and goes while requests arrive: each is answered once, and what got an
 * acknowledgement is in the log. */
static void test_changes_under_load(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    int64_t appended = 0, unknown = 0;

    FAKE_SET(fix->fs, append_delay_us, 20); /* on a thread of its own */
    for (int round = 0; round < 60; round++) {
        struct produce_call p[8];
        for (int i = 0; i < 8; i++) {
            start(fix, &p[i]);
            if (i == round % 8) {
                (void)fix_role_begin(fix, "t", 0, round % 2 == 0 ? OTHER : SELF, 3);
            }
        }

        for (int i = 0; i < 8; i++) {
            produce_wait(&p[i]);
            int status = p[i].rows[0].status;
            assert_true(status == STI_OK || status == STI_E_NOT_LEADER);
            appended += status == STI_OK ? 1 : 0;
            unknown += (p[i].rows[0].err.traits & STI_TRAIT_INDEFINITE) != 0 ? 1 : 0;
            produce_fini(&p[i]);
        }
    }

    fix_settle(fix, "t", 0);
    int64_t end = fake_storage_check_dense(fix->fs, "t", 0);
    assert_true(appended > 0 && end >= appended && end <= appended + unknown);
}

static void expect_moved(struct fetch_call *f)
{
    fetch_wait(f);
    assert_int_equal(f->rows[0].status, STI_E_NOT_LEADER);
    assert_int_equal(f->rows[0].leader_hint, OTHER);
    assert_int_equal(f->rows[0].current_leader_epoch, 1);
    fetch_fini(f);
}

static void test_fetches(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    struct fetch_call f;

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    fix_role(fix, "t", 0, OTHER, 3);
    expect_moved(&f);
    assert_int_equal(f.rows[0].bytes, 0);

    fetch_init(&f, 60000);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    expect_moved(&f);
}

struct list_call {
    struct sti_list_offsets call;
    struct sti_list_offsets_row row, *rows[1];
    struct flag done;
};

static void offsets_done(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

static void test_offsets_and_leader(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    struct flag done = {0};
    struct sti_list_offsets_row row = {
        .struct_size = sizeof row, .topic = "t", .timestamp_ms = STI_OFFSET_LATEST};
    struct sti_list_offsets_row *rows[] = {&row};
    struct sti_list_offsets call = {.struct_size = sizeof call,
                                    .row_count = 1,
                                    .rows = rows,
                                    .done = offsets_done,
                                    .user = &done};
    struct sti_node_info node = {.struct_size = sizeof node};
    struct sti_err err;

    assert_int_equal(fix->vt->find_leader(fix->self, NULL, "t", 0, &node, &err), STI_OK);
    assert_int_equal(node.node_id, SELF);
    fix_role(fix, "t", 0, OTHER, 3);
    assert_int_equal(fix->vt->list_offsets(fix->self, &call, &err), STI_OK);

    flag_wait(&done, 1);
    assert_int_equal(row.status, STI_E_NOT_LEADER);
    assert_int_equal(row.leader_epoch, 1);
}

/* ---- the high watermark of a new leader ----------------------------------------------------- */

static void latest(struct fixture *fix, struct list_call *l, int64_t timestamp_ms)
{
    *l = (struct list_call){
        .row = {.struct_size = sizeof l->row, .topic = "t", .timestamp_ms = timestamp_ms},
        .rows = {&l->row},
        .call = {.struct_size = sizeof l->call, .row_count = 1, .done = offsets_done}};

    struct sti_err err;
    l->call.rows = l->rows;
    l->call.user = &l->done;
    assert_int_equal(fix->vt->list_offsets(fix->self, &l->call, &err), STI_OK);
}

/* A follower has 10 records and a high watermark of 5. Consumers have read all 10 from the old
 * leader. As the new leader it must not report 5: a new consumer would start there, and an old one
 * would be reset. */
static void test_a_new_leader_waits(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    struct fetch_call below, beyond;
    struct list_call end, start_of_log;

    FAKE_SET(fix->fr, hold, true);
    fix_produce(fix, "t", 0, 5);
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    part.ops->set_high_watermark(part.ctx, part.role.generation, 5, 1, 0);
    fix_produce(fix, "t", 0, 5);
    fix_role(fix, "t", 0, OTHER, 3);
    fix_role(fix, "t", 0, SELF, 3);
    assert_int_equal(fix_partition(fix, "t", 0).high_watermark, -1);

    fetch_init(&below, 60000);
    fetch_add(&below, "t", 0, 0);
    fetch_send(fix, &below);
    fetch_wait(&below);
    assert_int_equal(below.rows[0].status, STI_OK);
    assert_int_equal(below.rows[0].next_offset, 5); /* these are safe in any case */
    assert_int_equal(below.rows[0].high_watermark, -1);

    fetch_fini(&below);
    fetch_init(&beyond, 60000);
    fetch_add(&beyond, "t", 0, 8);
    fetch_send(fix, &beyond);
    fix_wait_delayed(fix, 1);
    latest(fix, &end, STI_OFFSET_LATEST);
    latest(fix, &start_of_log, STI_OFFSET_EARLIEST);
    flag_wait(&start_of_log.done, 1);
    assert_int_equal(start_of_log.row.status, STI_OK);
    assert_int_equal(flag_get(&end.done), 0);

    part = fake_replication_partition(fix->fr, "t", 0);
    part.ops->set_high_watermark(part.ctx, part.role.generation - 1, 6, 3, 0); /* an old word */
    assert_int_equal(fix_partition(fix, "t", 0).high_watermark, -1);

    part.ops->set_high_watermark(part.ctx, part.role.generation, 10, 3, 0);
    flag_wait(&end.done, 1);
    assert_int_equal(end.row.status, STI_OK);
    assert_int_equal(end.row.offset, 10);

    fetch_wait(&beyond);
    assert_int_equal(beyond.rows[0].next_offset, 10);
    fetch_fini(&beyond);
}

/* The watermark becomes known even if it does not move. A request that cannot wait gets a retriable
 * error. */
static void test_a_watermark_that_stays(void **state)
{
    struct fixture *fix = with_topic(state, NULL, NULL);
    struct list_call end;

    fix_produce(fix, "t", 0, 5);
    FAKE_SET(fix->fr, hold, true);
    fix->conf.partitions.opening_wait_max_ms = 1;
    fix_role(fix, "t", 0, OTHER, 3);
    fix_role(fix, "t", 0, SELF, 3);
    latest(fix, &end, STI_OFFSET_LATEST);
    flag_wait(&end.done, 1);
    assert_int_equal(end.row.status, STI_E_UNAVAILABLE);

    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    part.ops->set_high_watermark(part.ctx, part.role.generation, 5, 3, 0);
    latest(fix, &end, STI_OFFSET_LATEST);
    flag_wait(&end.done, 1);
    assert_int_equal(end.row.offset, 5);
}

/* Moves the high watermark of t-0, and notes the thread that then completes a fetch. */
static struct {
    struct sti_task task;
    struct fixture *fix;
    int64_t offset;
    pthread_t thread, fetch_thread;
    struct flag done;
} mover;

static void mover_run(struct sti_task *task)
{
    struct fake_replication_partition part = fake_replication_partition(mover.fix->fr, "t", 0);
    (void)task;

    mover.thread = pthread_self();
    part.ops->set_high_watermark(part.ctx, part.role.generation, mover.offset, 1, 0);
    flag_raise(&mover.done);
}

static void note_fetch_thread(struct sti_fetch *call)
{
    mover.fetch_thread = pthread_self();
    flag_raise(&((struct fetch_call *)call->user)->done);
}

/* A refused change of the ISR moves the watermark in an urgent task. A fetch calls the auth plugin,
 * storage and a transport, and heartbeats must not wait for those. */
static void test_an_urgent_task_serves_no_fetch(void **state)
{
    struct fixture *fix = mover.fix = with_topic(state, NULL, NULL);
    FAKE_SET(fix->fr, hold, true);

    for (unsigned urgent = 0; urgent < 2; urgent++) {
        struct fetch_call fetch;

        fix_produce(fix, "t", 0, 1);
        fetch_init(&fetch, 60000);
        fetch_add(&fetch, "t", 0, mover.offset++);
        fetch.call.done = note_fetch_thread;
        fetch_send(fix, &fetch);
        fix_wait_delayed(fix, 1);

        mover.task.run = mover_run;
        if (urgent) {
            fix->host.strand_post(fix->host.ctx, fix->host.urgent, &mover.task);
        } else {
            mover_run(&mover.task);
        }

        flag_wait(&mover.done, urgent + 1);
        fetch_wait(&fetch);
        assert_int_equal(fetch.rows[0].next_offset, mover.offset);
        assert_int_equal(pthread_equal(mover.thread, mover.fetch_thread) == 0, urgent);
        fetch_fini(&fetch);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(leadership_is_lost),
        TEST(it_leads_again),
        TEST(the_epoch_is_raised),
        TEST(an_old_role_is_ignored),
        TEST(fetches),
        TEST(changes_under_load),
        TEST(offsets_and_leader),
        TEST(a_new_leader_waits),
        TEST(a_watermark_that_stays),
        TEST(an_urgent_task_serves_no_fetch),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
