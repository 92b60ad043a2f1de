/* test_open_queue.c -- a node that serves while its partitions are still being opened. */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "broker/groups/groups.h"
#include "fixture.h"

enum { TOPICS = 8 };

static const char *const names[TOPICS] = {"a", "b", "c", "d", "e", "f", "g", "h"};

static pthread_mutex_t health_mu = PTHREAD_MUTEX_INITIALIZER;
static char health[128]; /* what /ready would list */

static void on_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx;

    pthread_mutex_lock(&health_mu);
    if (strcmp(condition, "opening_partitions") == 0) {
        snprintf(health, sizeof health, "%s", level == STI_HEALTH_OK ? "" : detail);
    }
    pthread_mutex_unlock(&health_mu);
}

static void assert_health(const char *expected)
{
    pthread_mutex_lock(&health_mu);
    assert_string_equal(health, expected);
    pthread_mutex_unlock(&health_mu);
}

/* When set: the next timer_arm of the test's own thread lets partitions be opened, and returns only
 * when `ended` is raised, that is, after the timer has run. */
static struct fixture *_Atomic slow_arm;
static pthread_t slow_thread;
static struct flag *ended;
static void (*timer_arm)(void *ctx, struct sti_timer *timer, uint64_t due_us);

/* While `holds_timers` is set, timer_arm on this thread only stores its arguments. */
static _Thread_local bool holds_timers;
static struct sti_timer *held_timer;
static uint64_t held_due_us;

static void on_timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    if (holds_timers) {
        held_timer = timer;
        held_due_us = due_us;
        return;
    }

    bool mine = atomic_load(&slow_arm) != NULL && pthread_equal(slow_thread, pthread_self()) != 0;
    struct fixture *fix = mine ? atomic_exchange(&slow_arm, NULL) : NULL;
    timer_arm(ctx, timer, due_us);

    if (fix != NULL) {
        FAKE_SET(fix->fs, hold_opens, false);
        flag_wait(ended, 1);
    }
}

static int setup(void **state)
{
    struct fixture *fix = fix_new();

    fix->conf.partitions.opening_parallel = 2; /* one slot for the background, one for requests */
    fix->host.health = on_health;
    timer_arm = fix->host.timer_arm;
    fix->host.timer_arm = on_timer_arm;
    fix_start(fix);
    *state = fix;
    return 0;
}

/* Topics with two partitions each, three records in partition 0, and a start of which every open of
 * `held` (NULL: of all) waits. */
static struct fixture *restarted(void **state, const char *held, const char *key, const char *value)
{
    struct fixture *fix = *state;
    for (int i = 0; i < TOPICS; i++) {
        assert_int_equal(fix_create(fix, names[i], 2, key, value), STI_OK);
        fix_produce(fix, names[i], 0, 3);
    }

    fix_stop(fix);

    pthread_mutex_lock(&fix->fs->mu);
    fix->fs->hold_opens = true;
    fix->fs->hold_topic = held;
    fix->fs->opens_begun = 0;
    pthread_mutex_unlock(&fix->fs->mu);

    fix->lazy = true;
    fix_start(fix);
    return fix;
}

static void release(struct fixture *fix)
{
    FAKE_SET(fix->fs, hold_opens, false);
}

static void produce_start(struct fixture *fix, struct produce_call *p, const char *topic, int acks)
{
    produce_init(p, acks);
    produce_add(p, topic, 0, 2, 10, 0);
    produce_send(fix, p);
}

static void fetch_start(struct fixture *fix, struct fetch_call *f, const char *topic,
                        uint32_t wait_ms)
{
    fetch_init(f, wait_ms);
    fetch_add(f, topic, 0, 0);
    fetch_send(fix, f);
}

struct offsets_call {
    struct sti_list_offsets call;
    struct sti_list_offsets_row row, *row_ptr;
    struct flag done;
};

static void offsets_done(struct sti_list_offsets *call)
{
    flag_raise(&((struct offsets_call *)call->user)->done);
}

static void offsets_start(struct fixture *fix, struct offsets_call *o, const char *topic)
{
    struct sti_err err;

    *o = (struct offsets_call){
        .call = {.struct_size = sizeof o->call, .row_count = 1, .done = offsets_done},
        .row = {.struct_size = sizeof o->row, .topic = topic, .timestamp_ms = STI_OFFSET_LATEST}};
    o->row_ptr = &o->row;
    o->call.rows = &o->row_ptr;
    o->call.user = o;
    assert_int_equal(fix->vt->list_offsets(fix->self, &o->call, &err), STI_OK);
}

struct await_call {
    struct sti_await call;
    struct flag done;
};

static void await_done(struct sti_await *call)
{
    flag_raise(&((struct await_call *)call->user)->done);
}

static void await_start(struct fixture *fix, struct await_call *a, const char *topic,
                        const struct sti_request *request)
{
    struct sti_err err;

    *a = (struct await_call){
        .call = {
            .struct_size = sizeof a->call, .request = request, .topic = topic, .done = await_done}};
    a->call.user = a;
    assert_int_equal(fix->vt->await_topic(fix->self, &a->call, &err), STI_OK);
}

static int position_of(struct fixture *fix, const char *topic)
{
    int at = -1;

    pthread_mutex_lock(&fix->fs->mu);
    for (unsigned i = 0; i < fix->fs->opens_begun && i < 32 && at < 0; i++) {
        at = strcmp(fix->fs->opened[i], topic) == 0 ? (int)i : -1;
    }
    pthread_mutex_unlock(&fix->fs->mu);
    return at;
}

/* ---- order --------------------------------------------------------------------------------- */

/* The topic "stuck" keeps one of the two slots. The other topics share the remaining slot, so the
 * storage sees their partitions in the order of the queue, whichever thread runs first. */
static void test_owners_take_turns(void **state)
{
    struct fixture *fix = *state;
    struct topic_call wide, stuck, narrow;

    fix_stop(fix);
    fix->conf.partitions.opening_parallel = 1;
    fix_start(fix);
    FAKE_SET(fix->fs, hold_opens, true);
    topic_call_init(&wide, "wide", 20);
    topic_call_init(&stuck, "stuck", 1);
    topic_call_init(&narrow, "narrow", 1);
    topic_call_send(fix, fix->vt->create_topic, &wide);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 1);
    topic_call_send(fix, fix->vt->create_topic, &stuck);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 2);
    topic_call_send(fix, fix->vt->create_topic, &narrow);
    fix_wait_metric(fix, "streamit_topics", 3);
    FAKE_SET(fix->fs, hold_topic, "stuck");
    flag_wait(&wide.done, 1);
    flag_wait(&narrow.done, 1);
    release(fix);
    flag_wait(&stuck.done, 1);
    assert_in_range(position_of(fix, "narrow"), 2, 3);
}

static void test_one_owner_cannot_take_every_slot(void **state)
{
    struct fixture *fix = *state;
    struct topic_call wide;

    FAKE_SET(fix->fs, hold_topic, "wide");
    FAKE_SET(fix->fs, hold_opens, true);
    topic_call_init(&wide, "wide", 20);
    topic_call_send(fix, fix->vt->create_topic, &wide);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 2);
    assert_int_equal(fix_create(fix, "narrow", 3, NULL, NULL), STI_OK);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens_begun), 2 + 3);

    release(fix);
    flag_wait(&wide.done, 1);
}

static void test_new_logs_have_more_slots(void **state)
{
    struct fixture *fix = *state;
    struct topic_call wide;

    fix_stop(fix);
    fix->conf.partitions.opening_parallel = 0;
    fix_start(fix);
    FAKE_SET(fix->fs, hold_topic, "wide");
    FAKE_SET(fix->fs, hold_opens, true);
    topic_call_init(&wide, "wide", 4);
    topic_call_send(fix, fix->vt->create_topic, &wide);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun,
                      4); /* two cores give only three other slots */
    release(fix);
    flag_wait(&wide.done, 1);
    assert_int_equal(fix_create(fix, "wider", 40, NULL, NULL), STI_OK);
}

static void test_a_touch_goes_first(void **state)
{
    struct fixture *fix = restarted(state, NULL, NULL, NULL);
    struct produce_call g, h;
    struct fetch_call queued;

    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 1); /* of the background */
    test_host_settle(fix->th, NULL);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens_begun), 1);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_opening", NULL), 2 * TOPICS);
    assert_health(
        "16 of 16 partitions are not open yet; partitions that clients request are opened first");

    const char *first = strcmp(fix->fs->opened[0], "h") == 0 ? "a" : "h";
    const char *second = strcmp(fix->fs->opened[0], "g") == 0 ? "a" : "g";
    produce_start(fix, &g, first, STI_ACKS_LEADER); /* has a place of its own */
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 2);
    assert_int_equal(position_of(fix, first), 1);

    produce_start(fix, &h, second, STI_ACKS_LEADER); /* before the rest of the background */
    fetch_init(&queued, 0);                          /* its partition has no storage yet */
    fetch_add(&queued, second, 0, 0);
    queued.call.flags = STI_FETCH_NO_EMPTY;
    fetch_send(fix, &queued);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens_begun), 2);

    release(fix);
    fetch_wait(&queued);
    sti_fetch_release(&queued.call);
    produce_wait(&g);
    produce_wait(&h);
    assert_int_equal(g.rows[0].base_offset, 3);
    assert_int_equal(h.rows[0].base_offset, 3);
    assert_true(position_of(fix, second) <= 3);

    fix_wait_idle(fix);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_opening", NULL), 0);
    assert_health("");
    assert_int_equal(test_host_logged(fix->th, "recovery_done"), 1);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens_begun), 2 * TOPICS);

    produce_fini(&g);
    produce_fini(&h);
}

static void test_the_partitions_of_coordinators_go_first(void **state)
{
    struct fixture *fix = *state;
    int32_t index, leader;

    (void)state_topic_find(&((struct broker *)fix->self)->groups->coordinator.topic, "g", &index,
                           &leader, NULL);
    fix_wait_idle(fix);
    restarted(state, NULL, NULL, NULL);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 2); /* the background has only one place */
    assert_in_range(position_of(fix, "__consumer_offs"), 0, 1); /* the fake storage cuts names */

    release(fix);
    fix_wait_idle(fix);
}

static void test_a_request_overtakes_promoted_partitions(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker;
    struct broker_partition *parts[8];

    assert_int_equal(fix_create(fix, "wide", 8, NULL, NULL), STI_OK);
    restarted(state, NULL, NULL, NULL);
    broker = fix->self;

    for (int i = 0; i < 8; i++) {
        assert_int_equal(broker_lookup(broker, "wide", broker_any_topic_id, i, &parts[i], NULL),
                         STI_OK);
    }

    for (int i = 0; i < 7; i++) { /* the first ones take the free slots */
        broker_open_queue_promote(parts[i]);
    }

    broker_open_queue_prioritize(parts[7]);
    broker_open_queue_prioritize(parts[6]);
    struct broker_open_queue *queue = &broker->partitions->open_queue;
    char order[9] = "";

    pthread_mutex_lock(&queue->mu);
    for (int subqueue = 0; subqueue < BROKER_OPEN_SUBQUEUES; subqueue++) {
        LIST_FOR_EACH (part, &queue->urgent[subqueue], struct broker_partition, open.node) {
            order[strlen(order)] = (char)('0' + part->index);
        }
    }
    pthread_mutex_unlock(&queue->mu);

    assert_true(strlen(order) > 2 && strncmp(order, "76", 2) == 0);
    release(fix);

    for (int i = 0; i < 8; i++) {
        broker_partition_unref(parts[i]);
    }
    fix_wait_idle(fix);
}

/* A long recovery in the background does not delay requests for other partitions. */
static void test_a_long_recovery_holds_up_nobody(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "long", 2, NULL, NULL), STI_OK);
    restarted(state, "long", NULL, NULL);

    for (int i = 0; i < TOPICS; i++) {
        assert_int_equal(fix_produce(fix, names[i], 0, 1), 3);
        assert_int_equal(fix_partition(fix, names[i], 0).high_watermark, 4);
    }

    assert_int_equal(fix_create(fix, "new", 3, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "new", 2, 1), 0);
    assert_int_equal(fix_partition(fix, "long", 0).status, STI_E_UNAVAILABLE);

    release(fix);
    fix_wait_idle(fix);
    assert_int_equal(fix_partition(fix, "long", 0).status, STI_OK);
}

/* ---- calls that wait ------------------------------------------------------------------------ */

static void test_rows_are_answered_in_order(void **state)
{
    enum { CALLS = 12 };
    struct fixture *fix = restarted(state, "c", NULL, NULL);
    struct produce_call p[CALLS];

    for (int i = 0; i < CALLS; i++) {
        produce_start(fix, &p[i], "c", i % 2 == 0 ? STI_ACKS_LEADER : STI_ACKS_QUORUM);
    }

    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 1);
    for (int i = 0; i < CALLS; i++) {
        assert_int_equal(flag_get(&p[i].done), 0);
    }

    release(fix);
    for (int i = 0; i < CALLS; i++) {
        produce_wait(&p[i]);
        assert_int_equal(p[i].rows[0].status, STI_OK);
        assert_int_equal(p[i].rows[0].base_offset, 3 + 2 * i);
        produce_fini(&p[i]);
    }

    assert_int_equal(fake_storage_check_dense(fix->fs, "c", 0), 3 + 2 * CALLS);
}

static void test_fetches_and_looks_wait(void **state)
{
    struct fixture *fix = restarted(state, "d", NULL, NULL);
    struct fetch_call now, later;
    struct offsets_call o;
    struct await_call a;

    fetch_start(fix, &now, "d", 0); /* would not wait for records, but does for the opening */
    fetch_start(fix, &later, "d", 60000);
    offsets_start(fix, &o, "d");
    await_start(fix, &a, "d", NULL);
    fix_wait_delayed(fix, 2);
    test_host_settle(fix->th, NULL);
    assert_int_equal(
        flag_get(&now.done) + flag_get(&later.done) + flag_get(&o.done) + flag_get(&a.done), 0);

    release(fix);
    fetch_wait(&now);
    fetch_wait(&later);
    flag_wait(&o.done, 1);
    flag_wait(&a.done, 1);
    assert_int_equal(now.rows[0].status, STI_OK);
    assert_int_equal(now.rows[0].slice_count, 1);
    assert_int_equal(later.rows[0].slice_count, 1);
    assert_int_equal(o.row.status, STI_OK);
    assert_int_equal(o.row.offset, 3);
    assert_int_equal(fix_partition(fix, "d", 0).high_watermark, 3);
    assert_int_equal(fix_partition(fix, "d", 1).status, STI_OK); /* of the whole topic */

    fetch_fini(&now);
    fetch_fini(&later);
    await_start(fix, &a, "nope", NULL); /* no error: describe says it */
    flag_wait(&a.done, 1);
}

/* After the open has woken it, a fetch at the end of the log still waits for records. */
static void test_a_fetch_waits_for_both(void **state)
{
    struct fixture *fix = restarted(state, "d", NULL, NULL);
    struct fetch_call f;

    fetch_init(&f, 60000);
    fetch_add(&f, "d", 0, 3);
    fetch_send(fix, &f);
    fix_wait_delayed(fix, 1);
    release(fix);
    fix_wait_idle(fix);
    fix_wait_delayed(fix, 1);
    assert_int_equal(flag_get(&f.done), 0);
    assert_int_equal(fix_produce(fix, "d", 0, 1), 3);

    fetch_wait(&f);
    assert_int_equal(f.rows[0].slice_count, 1);
    fetch_fini(&f);
}

static void test_the_wait_is_bounded(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call alone, both;
    struct offsets_call o;
    struct await_call a;
    struct produce_call p;

    fix->conf.partitions.opening_wait_max_ms = 30;
    restarted(state, "d", NULL, NULL);
    fix_produce(fix, "a", 0, 1);
    fetch_start(fix, &alone, "d", 0);
    fetch_init(&both, 20); /* its own patience ends before the node's */
    fetch_add(&both, "d", 0, 0);
    fetch_add(&both, "a", 0, 0);
    fetch_send(fix, &both); /* what is there is not held back */
    fetch_wait(&both);
    assert_int_equal(both.rows[0].status, STI_E_UNAVAILABLE);
    assert_string_equal(both.rows[0].err.msg, "d-0 is still being opened");
    assert_int_equal(both.rows[1].slice_count, 2);

    offsets_start(fix, &o, "d");
    await_start(fix, &a, "d", NULL);
    produce_init(&p, STI_ACKS_LEADER);
    p.call.timeout_ms = 40;
    produce_add(&p, "d", 0, 1, 10, 0);
    produce_send(fix, &p);
    fetch_wait(&alone);
    flag_wait(&o.done, 1);
    flag_wait(&a.done, 1);
    produce_wait(&p);
    assert_int_equal(alone.rows[0].status, STI_E_UNAVAILABLE);
    assert_int_equal(o.row.status, STI_E_UNAVAILABLE);
    assert_int_equal(p.rows[0].status, STI_E_TIMED_OUT);

    fetch_fini(&alone);
    fetch_fini(&both);
    produce_fini(&p);
    release(fix);
    fix_wait_idle(fix);
    assert_int_equal(fix_partition(fix, "d", 0).log_end, 3); /* the row was taken back in time */
}

static void test_a_cancelled_fetch_leaves(void **state)
{
    struct fixture *fix = restarted(state, "d", NULL, NULL);
    struct fetch_call f;

    fetch_start(fix, &f, "d", 60000);
    fix_wait_delayed(fix, 1);
    fix->vt->fetch_cancel(fix->self, &f.call);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_CANCELLED);

    fetch_fini(&f);
    release(fix);
}

/* ---- failures, changes, ends ----------------------------------------------------------------- */

static void test_a_failure_is_its_own(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;
    struct fetch_call f;
    struct offsets_call o;

    fix->conf.partitions.opening_wait_max_ms = 3600000; /* only the failure can end the waits */
    fix->fs->open_topic = "e";
    restarted(state, "e", NULL, NULL);
    FAKE_SET(fix->fs, open_status, STI_E_IO);
    produce_start(fix, &p, "e", STI_ACKS_LEADER);
    fetch_start(fix, &f, "e", 60000);
    offsets_start(fix, &o, "e");
    release(fix);
    produce_wait(&p);
    fetch_wait(&f);
    flag_wait(&o.done, 1);
    assert_int_equal(p.rows[0].status, STI_E_IO);
    assert_string_equal(p.rows[0].err.msg, "the fake does not open");
    assert_int_equal(f.rows[0].status, STI_E_IO);
    assert_int_equal(o.row.status, STI_E_IO);

    produce_fini(&p);
    fetch_fini(&f);
    fix_wait_idle(fix);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 2);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_opening", NULL), 0);

    for (int i = 0; i < TOPICS; i++) {
        if (strcmp(names[i], "e") != 0) {
            assert_int_equal(fix_produce(fix, names[i], 0, 1), 3);
        }
    }

    FAKE_SET(fix->fs, open_status, STI_OK);
}

static void test_deleted_while_it_waits(void **state)
{
    struct fixture *fix = restarted(state, NULL, NULL, NULL);
    struct produce_call p;
    struct fetch_call f;
    struct topic_call t;

    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 1);
    const char *running = fix->fs->opened[0];
    const char *urgent = strcmp(running, "b") == 0 ? "a" : "b";
    const char *queued = strcmp(running, "c") == 0 ? "a" : "c";
    produce_start(fix, &p, urgent, STI_ACKS_LEADER); /* its open begins, and is held */
    fetch_start(fix, &f, urgent, 60000);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 2);

    /* One whose open has not begun: nothing is opened, everything is removed. */
    assert_int_equal(fix_delete(fix, queued), STI_OK);
    assert_false(fake_storage_has(fix->fs, queued, 0));
    assert_false(fake_storage_has(fix->fs, queued, 1));
    assert_int_equal(position_of(fix, queued), -1);

    /* One that is being opened: its recovery is given up. */
    topic_call_init(&t, urgent, -1);
    assert_int_equal(topic_call_run(fix, fix->vt->delete_topic, &t), STI_OK);

    produce_wait(&p);
    fetch_wait(&f);
    assert_int_equal(p.rows[0].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(f.rows[0].status, STI_E_UNKNOWN_TOPIC);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens_cancelled), 1);
    assert_false(fake_storage_has(fix->fs, urgent, 0));

    produce_fini(&p);
    fetch_fini(&f);
    release(fix);
    assert_int_equal(fix_create(fix, urgent, 1, NULL, NULL), STI_OK); /* the name is free */
    assert_int_equal(fix_produce(fix, urgent, 0, 1), 0);

    fix_wait_idle(fix);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_opening", NULL), 0);
}

static void test_altered_while_it_waits(void **state)
{
    struct fixture *fix = restarted(state, "long", NULL, NULL);

    FAKE_SET(fix->fs, hold_topic, NULL); /* from here on */
    struct topic_call t;
    release(fix);
    fix_wait_idle(fix);
    fix_stop(fix);
    FAKE_SET(fix->fs, hold_opens, true);
    FAKE_SET(fix->fs, opens_begun, 0);
    fix_start(fix);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 1);

    const char *name = strcmp(fix->fs->opened[0], "f") == 0 ? "a" : "f";
    topic_call_init(&t, name, 3);
    topic_call_set(&t, "flush.policy", "commit");
    topic_call_set(&t, "segment.bytes", "65536");
    topic_call_send(fix, fix->vt->alter_topic, &t);
    release(fix);
    flag_wait(&t.done, 1);
    assert_int_equal(t.call.status, STI_OK);

    FAKE_SET(fix->fs, auto_sync, true);
    struct produce_call p;
    produce_start(fix, &p, name, STI_ACKS_LEADER);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    assert_int_equal(p.rows[0].replicas_synced, 1); /* it went by what is synced */

    produce_fini(&p);
    assert_int_equal(fix_partition(fix, name, 2).status, STI_OK);
}

/* A stop opens nothing more, and gives up what is being recovered. */
static void test_stopped_while_they_wait(void **state)
{
    struct fixture *fix = restarted(state, NULL, NULL, NULL);
    struct produce_call p;
    struct fetch_call f;
    struct offsets_call o;

    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 1);
    const char *name = strcmp(fix->fs->opened[0], "h") == 0 ? "a" : "h";
    produce_start(fix, &p, name, STI_ACKS_LEADER);
    fetch_start(fix, &f, name, 60000);
    offsets_start(fix, &o, name);
    fake_storage_wait(fix->fs, &fix->fs->opens_begun, 2);

    struct sti_err err;
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 1000, &err), STI_OK);
    produce_wait(&p); /* what waits for an opening is answered first: a transport waits for it */
    fetch_wait(&f);
    flag_wait(&o.done, 1);
    assert_int_equal(p.rows[0].status, STI_E_UNAVAILABLE); /* so that it is sent again */
    assert_int_equal(f.rows[0].status, STI_E_UNAVAILABLE);
    assert_int_equal(o.row.status, STI_E_UNAVAILABLE);

    fix_stop(fix); /* no open was released */
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens_begun), 2);
    assert_int_equal(fake_storage_get(fix->fs, &fix->fs->opens_cancelled), 2);

    produce_fini(&p);
    fetch_fini(&f);
    release(fix);
    fix->lazy = false;
    fix_start(fix);
    assert_int_equal(fix_produce(fix, "h", 0, 1), 3);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

/* The timer may run and free the request before timer_arm returns. Only AddressSanitizer detects a
 * later use. */
static void test_the_timer_is_faster(void **state)
{
    struct fixture *fix = restarted(state, NULL, NULL, NULL);
    struct await_call a;

    ended = &a.done;
    slow_thread = pthread_self();
    atomic_store(&slow_arm, fix);
    await_start(fix, &a, "d", NULL);
    assert_null(atomic_load(&slow_arm)); /* it did wait */
    assert_int_equal(flag_get(&a.done), 1);
}

static void keep_turn(struct sti_task *task)
{
    (void)task;
}

static void test_many_waits_of_a_client_are_checked_less_often(void **state)
{
    enum { MANY = 1000, SPACING_US = 100, FIRST_US = 1000 };
    static struct await_call calls[MANY + 1];
    static struct sti_timer *timers[MANY + 1];
    struct sti_request eve = {.struct_size = sizeof eve, .principal = "eve"};
    struct sti_request bob = {.struct_size = sizeof bob, .principal = "bob"};
    struct fixture *fix = *state;
    fix->conf.partitions.opening_wait_max_ms = 3600000;
    restarted(state, "d", NULL, NULL);
    holds_timers = true;

    for (int i = 0; i <= MANY; i++) {
        uint64_t before_us = sti_now_us(&fix->host);
        uint64_t pause_us =
            i == MANY || i * SPACING_US < FIRST_US ? FIRST_US : (uint64_t)i * SPACING_US;
        await_start(fix, &calls[i], "d", i < MANY ? &eve : &bob);
        assert_in_range(held_due_us - pause_us, before_us, sti_now_us(&fix->host));
        timers[i] = held_timer;
    }

    holds_timers = false;
    eve.cancelled = bob.cancelled = 1;
    struct fair_queue *turns = &((struct broker *)fix->self)->fair_queues.cpu;
    static struct fair_task kept[FAIR_SLOTS_MAX]; /* all turns that eve can get */

    for (uint32_t i = 0; i < turns->per_client_max; i++) {
        kept[i] = (struct fair_task){.task.run = keep_turn, .client_key = client_key_of(&eve)};
        fair_queue_enter(turns, &kept[i]);
    }

    for (int i = 0; i <= MANY; i++) {
        timers[i]->task.run(&timers[i]->task);
    }

    flag_wait(&calls[MANY].done, 1);
    assert_int_equal(flag_get(&calls[0].done), 0);

    for (uint32_t i = 0; i < turns->per_client_max; i++) {
        fair_queue_leave(turns, kept[i].client_key);
    }

    for (int i = 0; i < MANY; i++) {
        flag_wait(&calls[i].done, 1);
    }
    release(fix);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_touch_goes_first),
        TEST(a_request_overtakes_promoted_partitions),
        TEST(the_partitions_of_coordinators_go_first),
        TEST(a_long_recovery_holds_up_nobody),
        TEST(rows_are_answered_in_order),
        TEST(fetches_and_looks_wait),
        TEST(a_fetch_waits_for_both),
        TEST(the_wait_is_bounded),
        TEST(a_cancelled_fetch_leaves),
        TEST(a_failure_is_its_own),
        TEST(deleted_while_it_waits),
        TEST(altered_while_it_waits),
        TEST(stopped_while_they_wait),
        TEST(the_timer_is_faster),
        TEST(owners_take_turns),
        TEST(many_waits_of_a_client_are_checked_less_often),
        TEST(one_owner_cannot_take_every_slot),
        TEST(new_logs_have_more_slots),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
