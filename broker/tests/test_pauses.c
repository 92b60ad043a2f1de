/* test_pauses.c -- when an owner with many busy partitions is paused, and what then waits. Each
 * topic is its own owner here. */
#include "broker/partition/internal.h"
#include "transaction_fixture.h"

enum { WIDE = 8, STEP_US = 1000, STEPS = PAUSE_PERIOD_US / STEP_US };

static struct brk_partition *part_of(struct fixture *fix, const char *topic, int32_t index)
{
    static const uint8_t no_id[16];
    struct brk_partition *part;
    assert_int_equal(brk_lookup(fix->self, topic, no_id, index, &part, NULL), STI_OK);
    brk_partition_unref(part); /* the table has a reference too */
    return part;
}

/* Create a topic whose first WIDE partitions wait for a sync. It has one more partition. */
static void backlog_begin(struct fixture *fix, struct produce_call *call, const char *topic)
{
    assert_int_equal(fix_create(fix, topic, WIDE + 1, "flush.policy", "commit"), STI_OK);
    FAKE_SET(fix->fs, auto_sync, false);
    produce_init(call, STI_ACKS_LEADER);
    for (int i = 0; i < WIDE; i++) {
        produce_add(call, topic, i, 1, 10, 1000);
    }
    produce_send(fix, call);
}

static void backlog_end(struct fixture *fix, struct produce_call *call, const char *topic)
{
    for (int i = 0; i < WIDE; i++) {
        fs_sync(fix->fs, topic, i);
    }
    produce_wait(call);
    produce_fini(call);
}

/* Let the topic "light" get a record in each step. If it `suffers`, it gets none in three of four
 * steps unless "wide" is paused. The topic "wide" gets records too. */
static bool step(struct fixture *fix, bool suffers)
{
    static unsigned steps;
    bool paused = brk_is_paused(part_of(fix, "wide", 0));
    struct produce_call call;
    if (!paused && steps % STEPS == 0) {
        produce_init(&call, STI_ACKS_NONE);
        produce_add(&call, "wide", 0, 1, 10, 1000);
        produce_send(fix, &call);
        produce_wait(&call);
        produce_fini(&call);
    }
    if (++steps % 4 == 0 || paused || !suffers) {
        (void)fix_produce(fix, "light", 0, 1);
    }
    virtual_host_run(vh, STEP_US);
    return paused;
}

static unsigned paused_percent(struct fixture *fix, bool suffers, unsigned periods)
{
    unsigned paused = 0;
    for (unsigned i = 0; i < periods * STEPS; i++) {
        paused += step(fix, suffers);
    }
    return paused * 100 / (periods * STEPS);
}

/* Go to the start of a pause of "wide". */
static void pause_begin(struct fixture *fix, struct produce_call *backlog)
{
    assert_int_equal(fix_create(fix, "light", 1, NULL, NULL), STI_OK);
    backlog_begin(fix, backlog, "wide");
    for (int i = 0; !step(fix, true); i++) {
        assert_true(i < 4 * STEPS);
    }
}

static void pauses_last_while_they_help(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog;
    pause_begin(fix, &backlog);
    assert_in_range(paused_percent(fix, true, 8), 46, 52);
    (void)paused_percent(fix, false, 32);
    assert_in_range(paused_percent(fix, false, 64), 1, 2);
    (void)paused_percent(fix, true, 100);
    assert_in_range(paused_percent(fix, true, 8), 46, 52);
    backlog_end(fix, &backlog, "wide");
    virtual_host_run(vh, 3 * PAUSE_PERIOD_US);
    assert_int_equal(atomic_load(&part_of(fix, "wide", 0)->load->busy), 0);
    assert_false(atomic_load(&((struct broker *)fix->self)->partitions->pauses.ticking));
}

static void lone_and_equal_owners_are_not_paused(void **state)
{
    struct fixture *fix = *state;
    struct produce_call first, second;
    backlog_begin(fix, &first, "wide");
    assert_false(atomic_load(&((struct broker *)fix->self)->partitions->pauses.ticking));
    backlog_begin(fix, &second, "equal");
    for (int i = 0; i < 4 * STEPS; i++) {
        struct produce_call call;
        produce_init(&call, STI_ACKS_NONE);
        produce_add(&call, i % 2 == 0 ? "wide" : "equal", 0, 1, 10, 1000);
        produce_send(fix, &call);
        produce_wait(&call);
        produce_fini(&call);
        virtual_host_run(vh, STEP_US);
        assert_false(((struct broker *)fix->self)->partitions->pauses.pausing);
    }
    assert_true(atomic_load(&((struct broker *)fix->self)->partitions->pauses.ticking));
    backlog_end(fix, &first, "wide");
    backlog_end(fix, &second, "equal");
}

/* Send a batch in a pause, and check that it waits until `finish` has run. */
static void check_append_waits(struct fixture *fix, void (*finish)(struct broker *broker))
{
    struct produce_call backlog, late;
    pause_begin(fix, &backlog);
    produce_init(&late, STI_ACKS_NONE);
    produce_add(&late, "wide", WIDE, 1, 10, 1000);
    produce_send(fix, &late);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(flag_get(&late.done), 0);
    for (int i = 0; i < 4 * BRK_STALL_CHECKS_PER_SESSION; i++) {
        (void)brk_stall_check(fix->self, false);
    }
    assert_int_equal(part_of(fix, "wide", WIDE)->stall.append, 0);
    finish(fix->self);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(flag_get(&late.done), 1);
    assert_int_equal(late.rows[0].status, STI_OK);
    produce_fini(&late);
    backlog_end(fix, &backlog, "wide");
}

static void wait_for_the_end(struct broker *broker)
{
    virtual_host_run(vh, pause_left_us(broker->host));
}

static void an_append_waits_for_the_end_of_the_pause(void **state)
{
    check_append_waits(*state, wait_for_the_end);
}

static void a_stop_ends_the_pause(void **state)
{
    check_append_waits(*state, brk_pauses_stop);
}

static void a_topic_can_be_deleted_in_its_pause(void **state)
{
    struct fixture *fix = *state;
    struct produce_call backlog, late;
    pause_begin(fix, &backlog);
    struct brk_load *load = part_of(fix, "wide", 0)->load;
    produce_init(&late, STI_ACKS_LEADER);
    produce_add(&late, "wide", WIDE, 1, 10, 1000);
    produce_send(fix, &late);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(fix_delete(fix, "wide"), STI_OK);
    virtual_host_run(vh, PAUSE_PERIOD_US);
    assert_int_equal(late.rows[0].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(atomic_load(&load->busy), 0);
    produce_fini(&late);
    produce_fini(&backlog);
}

/* The owner is paused between the append of its batch and the sync. */
static void the_sync_of_a_transaction_waits(void **state)
{
    struct fixture *fix = *state;
    struct producer eve = start(fix, "a", 0);
    struct brk_partition *part = part_of(fix, "t", 0);
    struct produce_call call;
    SEND(&eve, 0);
    FAKE_SET(fix->fs, auto_sync, false);
    FAKE_SET(fix->fs, hold_appends, true);
    send_begin(fix, &eve, 0, &call);
    virtual_host_run(vh, STEP_US);
    while (pause_left_us(&fix->host) < 10 * STEP_US) {
        virtual_host_run(vh, STEP_US);
    }
    atomic_store(&part->load->paused, true);
    FAKE_SET(fix->fs, hold_appends, false);
    assert_int_equal(fs_release_appends(fix->fs), 1);
    virtual_host_run(vh, STEP_US);
    assert_int_equal(atomic_load(&part->offsets.synced_end), 1);
    brk_pauses_stop(fix->self);
    produce_wait(&call);
    assert_int_equal(call.rows[0].status, STI_OK);
    produce_fini(&call);
    FAKE_SET(fix->fs, auto_sync, true);
    assert_int_equal(end(fix, &eve, true), STI_OK);
    assert_int_equal(atomic_load(&brk_load_of(fix->self, ledger_owner_key(&eve.request))->busy), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(pauses_last_while_they_help),
        TEST(lone_and_equal_owners_are_not_paused),
        TEST(an_append_waits_for_the_end_of_the_pause),
        TEST(a_stop_ends_the_pause),
        TEST(a_topic_can_be_deleted_in_its_pause),
        TEST(the_sync_of_a_transaction_waits),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
