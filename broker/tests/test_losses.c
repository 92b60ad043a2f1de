/* test_losses.c -- what a group keeps while it is away, and what is reported when it loses work.
 *
 * The broker runs on the virtual clock and on storage_memory, which can compact. The group "g" reads
 * the topic "t". A failover takes the roles from this node and gives them back, so all state is
 * loaded again.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/groups/expiry.h"
#include "broker/groups/state/queue.h"
#include "group_users.h"
#include "worker_fixture.h"

extern const struct sti_plugin sti_plugin; /* storage_memory */

#define SECOND_US INT64_C(1000000)
#define DAY_US    (86400 * SECOND_US)

enum { RETENTION_S = 20, ROUND_S = 7 /* longer than a round of the lag */, SHARDS = 2 };

static struct fixture *fix;
static struct {
    void *conf, *self;
} engine;
static struct seen {
    unsigned missed, skipped, evicted;
    uint64_t jobs;     /* the sum of queue_records_deleted */
    int64_t compacted; /* the sum of group_backlog_compacted */
    char conditions[GROUP_LOSS_KINDS][512];
} seen;

/* ---- the node -------------------------------------------------------------------------------- */

static void on_log(void *ctx, int level, const char *event, const char *msg,
                   const struct sti_field *const *fields)
{
    (void)ctx, (void)level, (void)msg;
    seen.missed += strcmp(event, "group_tombstones_missed") == 0;
    seen.skipped += strcmp(event, "group_records_skipped") == 0;
    seen.evicted += strcmp(event, "group_offsets_evicted") == 0;
    if (strcmp(event, "queue_records_deleted") == 0) {
        seen.jobs += fields[1]->value.u;
    } else if (strcmp(event, "group_backlog_compacted") == 0) {
        seen.compacted += fields[3]->value.i;
    }
}

static void on_health(void *ctx, const char *condition, int level, const char *detail)
{
    static const char *const names[] = {"records_deleted", "backlog_deleted", "tombstones_missed"};
    (void)ctx;

    for (int kind = 0; kind < GROUP_LOSS_KINDS; kind++) {
        if (strcmp(condition, names[kind]) == 0) {
            (void)snprintf(seen.conditions[kind], sizeof seen.conditions[kind], "%s",
                           level == STI_HEALTH_OK ? "" : detail);
        }
    }
}

static int setup_node(void **state)
{
    const struct sti_node facts = {
        .node_id = 1, .data_dir = "/nonexistent", .disk_id = "00000000000000000000000000000001"};

    vh = virtual_host_new(1);
    vnode = virtual_node_new(vh, &facts, facts.disk_id);
    fix = *state = fix_new_on(virtual_node_host(vnode, "broker"));
    seen = (struct seen){0};
    fix->host.log = on_log;
    fix->host.health = on_health;

    engine.conf = calloc(1, sti_plugin.conf_size);
    *(int64_t *)engine.conf = 200 << 20; /* bytes_max */
    assert_int_equal(sti_plugin.life->create(virtual_node_host(vnode, "storage_mmap"), engine.conf,
                                             &engine.self, NULL),
                     STI_OK);
    assert_int_equal(sti_plugin.life->start(engine.self, NULL), STI_OK);
    virtual_node_provide(vnode, "storage_mmap", sti_plugin.provides[0], engine.self);
    virtual_node_provide(vnode, "metadata", &fix->fm->vtable.iface, fix->fm);
    virtual_node_provide(vnode, "replication", &fix->fr->vtable.iface, fix->fr);
    virtual_node_provide(vnode, "assignment", &fake_assignment.iface, NULL);

    fix->conf.groups.partitions = SHARDS;
    fix->conf.groups.retention_ms = RETENTION_S * 1000;
    fix->conf.compaction.interval_ms = fix->conf.partitions.retention_check_interval_ms = 200;
    fix->conf.partitions.retention_clock_settle_ms = 4000;
    fix->conf.defaults.retention_ms = -1;
    fix->node.last_end = STI_END_UNCLEAN; /* a new node has the newest feature level */
    fix_start(fix);
    fix->node.last_end = STI_END_ORDERLY;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    return 0;
}

static int teardown_node(void **state)
{
    fix_free(*state);
    assert_int_equal(sti_plugin.life->stop(engine.self, 1000, NULL), STI_OK);
    sti_plugin.life->destroy(engine.self);
    free(engine.conf);
    virtual_host_free(vh);
    return 0;
}

static void run_s(int64_t seconds)
{
    virtual_host_run(vh, (uint64_t)(seconds * SECOND_US));
}

static void fail_over(void)
{
    for (int32_t leader = 2; leader >= 1; leader--) {
        for (int32_t shard = 0; shard < SHARDS; shard++) {
            fix_role(fix, BROKER_OFFSETS_TOPIC, shard, leader, 1);
        }
        fix_role(fix, "t", 0, leader, 1);
        virtual_host_run(vh, RETRY_US);
    }
    run_s(2);
}

/* ---- the topic ------------------------------------------------------------------------------- */

/* Append one batch with a record for each letter, which is its key. A capital is a tombstone. */
static void put(const char *keys)
{
    struct sti_batch_builder *builder;
    struct produce_call p;
    const uint8_t *data;
    size_t len;

    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    for (; *keys != '\0'; keys++) {
        char key = *keys | ' ';
        assert_int_equal(sti_batch_builder_append(builder, sti_now_ms(&fix->host), &key, 1,
                                                  key == *keys ? "v" : NULL, key == *keys, NULL, 0,
                                                  NULL),
                         STI_OK);
    }
    assert_int_equal(sti_batch_builder_finish(builder, &data, &len, NULL), STI_OK);

    produce_init(&p, STI_ACKS_QUORUM);
    produce_add(&p, "t", 0, 1, 1, 0);
    p.slices[0] = sti_slice_borrow(data, len);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    produce_fini(&p);
    sti_batch_builder_free(builder);
}

/* Each record is compacted within a second, and a tombstone stays for three more. */
static void compact(void)
{
    assert_int_equal(fix_alter(fix, "t", -1, "cleanup.policy", "compact"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "delete.retention.ms", "3000"), STI_OK);
    assert_int_equal(fix_alter(fix, "t", -1, "max.compaction.lag.ms", "100"), STI_OK);
}

static void deleted(struct sti_list_offsets *call)
{
    flag_raise(call->user);
}

static void delete_before(int64_t offset)
{
    struct flag done = {0};
    struct sti_list_offsets_row row = {
        .struct_size = sizeof row, .topic = "t", .offset = offset, .known_epoch = -1};
    struct sti_list_offsets_row *rows[] = {&row};
    struct sti_list_offsets call = {
        .struct_size = sizeof call, .rows = rows, .row_count = 1, .done = deleted, .user = &done};

    assert_int_equal(fix->vt->delete_records(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    assert_int_equal(row.status, STI_OK);
}

/* ---- groups ---------------------------------------------------------------------------------- */

static int64_t call_group(int operation, const char *group, int64_t offset)
{
    struct offsets o;

    offsets_init(&o, operation, group, NULL);
    offsets_add(&o, "t", 0, offset);
    o.call.request = &eve;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.rows[0].status, STI_OK);
    return o.rows[0].offset;
}

#define COMMIT(group, offset) (void)call_group(STI_GROUP_COMMIT, group, offset)
#define OFFSET(group, offset) assert_int_equal(call_group(STI_GROUP_OFFSETS, group, 0), offset)

/* The first group of a listing, or "". */
static const char *first_listed(void)
{
    static struct offsets o;

    offsets_init(&o, STI_GROUP_LIST, "", NULL);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    return o.name;
}

static void assert_shown(enum group_loss kind, const char *text)
{
    if (strstr(seen.conditions[kind], text) == NULL) {
        fail_msg("the condition is \"%s\", without \"%s\"", seen.conditions[kind], text);
    }
}

/* ---- expired offsets ------------------------------------------------------------------------- */

static void a_group_that_was_caught_up_gets_what_came_after_its_expiry(void **state)
{
    (void)state;
    struct reader r;

    put("ab");
    COMMIT("g", 2);
    assert_string_equal(first_listed(), "g");
    run_s(RETENTION_S + ROUND_S);
    assert_string_equal(first_listed(), "");

    delete_before(2); /* the topic still has the position */
    fail_over();
    run_s(ROUND_S);
    assert_string_equal(first_listed(), "");
    put("cd");

    reader_init(&r, "g", "t");
    r.call.start.timestamp_ms = STI_OFFSET_LATEST;
    reader_await(fix, &r, 1);
    assert_int_equal(r.rows[0].offset, 2);
    leave(fix, &r);
    assert_string_equal(first_listed(), "g");
    assert_int_equal(seen.skipped, 0);
}

static void expired_offsets_go_with_the_last_of_their_positions(void **state)
{
    (void)state;

    assert_int_equal(fix_alter(fix, "t", 2, NULL, NULL), STI_OK);
    put("abc");
    COMMIT("g", 1);
    assert_int_equal(commit(fix, NULL, 1, 0), STI_OK);
    COMMIT("h", 1);
    run_s(RETENTION_S + ROUND_S);

    delete_before(2);
    run_s(ROUND_S);
    OFFSET("g", 1);
    OFFSET("h", -1);
    assert_int_equal(shard_of_g(fix)->groups.by_name.count, 1);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DESCRIBE, "h", NULL), STI_E_NOT_FOUND);
    assert_int_equal(seen.skipped, 1);

    /* The loss of the other one is reported when it returns. */
    COMMIT("g", 3);
    run_s(1);
    assert_int_equal(seen.skipped, 2);
}

static void a_topic_that_members_have_left_keeps_its_offsets(void **state)
{
    (void)state;
    struct reader r;
    struct offsets o;

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    put("ab");
    COMMIT("g", 1);
    reader_init(&r, "g", "u");
    r.call.session_timeout_ms = 60000;
    reader_await(fix, &r, 1);

    run_s(RETENTION_S + ROUND_S);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.count, 1);
    OFFSET("g", 1);

    delete_before(2);
    run_s(ROUND_S);
    OFFSET("g", -1);
}

static void a_clock_that_stays_wrong_deletes_no_offset(void **state)
{
    (void)state;

    fix->conf.groups.retention_ms = DAY_US / 1000;
    put("ab");
    COMMIT("g", 1);
    virtual_node_clock_jump(vnode, 365 * DAY_US);
    fix_restart(fix);
    run_s(2 * ROUND_S);
    fail_over();
    run_s(ROUND_S);
    OFFSET("g", 1);

    virtual_node_clock_jump(vnode, -365 * DAY_US);
    run_s(ROUND_S);
    OFFSET("g", 1);
}

/* ---- tombstones ------------------------------------------------------------------------------ */

static void a_tombstone_that_a_group_has_not_read_is_reported(void **state)
{
    (void)state;

    fix->conf.groups.retention_ms = DAY_US / 1000;
    compact();
    put("ab");
    COMMIT("g", 2);
    COMMIT("has-read-nothing", 0);
    put("bBb"); /* a tombstone that a value replaces is no loss */
    run_s(2 * ROUND_S);
    assert_int_equal(seen.missed, 0);

    put("A");
    COMMIT("has-read-it", 6);
    run_s(2 * ROUND_S);
    assert_int_equal(seen.missed, 1);
    assert_shown(GROUP_LOST_TOMBSTONES, "group g, topic t");

    /* These groups get neither the key nor its tombstone. */
    COMMIT("starts-later", 3);
    COMMIT("has-read-it", 3);
    run_s(2 * ROUND_S);
    assert_int_equal(seen.missed, 1);

    /* A new coordinator has not reported it yet. */
    seen = (struct seen){0};
    fail_over();
    run_s(ROUND_S);
    assert_int_equal(seen.missed, 1);
    assert_shown(GROUP_LOST_TOMBSTONES, "group g, topic t");
}

static void an_expired_group_is_told_of_a_tombstone_when_it_returns(void **state)
{
    (void)state;

    compact();
    put("ab");
    COMMIT("g", 2);
    run_s(RETENTION_S + ROUND_S);
    put("Ab");
    run_s(2 * ROUND_S);
    fail_over();
    assert_int_equal(seen.missed, 0);

    COMMIT("g", 4);
    run_s(1);
    assert_int_equal(seen.missed, 1);
    assert_shown(GROUP_LOST_TOMBSTONES, "group g, topic t");
}

static void an_expired_group_is_told_of_a_tombstone_when_a_member_joins(void **state)
{
    (void)state;
    struct reader r;

    compact();
    put("ab");
    COMMIT("g", 2);
    run_s(RETENTION_S + ROUND_S);
    put("Ab");
    run_s(2 * ROUND_S);
    assert_int_equal(seen.missed, 0);

    reader_init(&r, "g", "t");
    reader_await(fix, &r, 1);
    run_s(ROUND_S);
    assert_int_equal(seen.missed, 1);
    assert_shown(GROUP_LOST_TOMBSTONES, "group g, topic t");
}

/* ---- jobs and backlogs ----------------------------------------------------------------------- */

/* A worker rejects the first `count` records, and leaves. */
static void reject_first(uint32_t count)
{
    struct worker w;

    queue_create(fix);
    worker_open(fix, &w, &bob);
    (void)worker_take(&w, count);
    assert_int_equal(w.records, count);
    ACK(&w, REJECT, 0, count - 1);
    worker_close(&w);
    run_s(1);
    assert_int_equal(queue_metric(fix, "g", "failed_records_total"), count);
}

static void assert_jobs_lost(int64_t count)
{
    run_s(2 * ROUND_S);
    assert_int_equal(seen.jobs, count);
    assert_int_equal(queue_metric(fix, "g", "deleted_records_total"), count);
    if (count > 0) {
        assert_shown(GROUP_LOST_JOBS, "group g, topic t");
    }
}

static void deleted_failed_jobs_are_reported_once_without_a_worker(void **state)
{
    (void)state;

    put("abcd");
    reject_first(3);
    delete_before(2);
    assert_jobs_lost(2);
    fail_over();
    assert_jobs_lost(2);

    /* The backlog of the queue is deleted too. */
    delete_before(4);
    assert_jobs_lost(4);
}

static void a_deleted_backlog_is_reported_without_a_worker(void **state)
{
    (void)state;

    queue_create(fix);
    put("abcd");
    delete_before(2);
    run_s(2 * ROUND_S);
    assert_int_equal(seen.skipped, 1);
}

static void compacted_failed_jobs_are_reported_without_a_worker(void **state)
{
    (void)state;

    put("abc");
    put("d");
    put("e");
    reject_first(5);
    compact();
    assert_jobs_lost(0);

    put("bd"); /* one from the middle of a batch, and a whole batch */
    assert_jobs_lost(2);
    fail_over();
    assert_jobs_lost(2);
    put("c");
    assert_jobs_lost(3);
    assert_int_equal(group_queue_count(group_g(fix)->topics[0]->partitions, 0).failed, 2);
}

static void compacted_waiting_jobs_are_reported_without_a_worker(void **state)
{
    (void)state;

    put("ab");
    reject_first(2);
    put("aaab");
    compact();
    run_s(3 * ROUND_S);
    assert_int_equal(seen.jobs, 2);
    assert_int_equal(seen.compacted, 4);

    put("a");
    run_s(ROUND_S);
    assert_int_equal(seen.compacted, 5);
    assert_shown(GROUP_LOST_JOBS, "group g, topic t: compaction has removed up to 1 ");
}

static void compacted_jobs_that_a_worker_has_are_no_loss(void **state)
{
    (void)state;
    struct reader member;
    struct worker w;

    compact();
    queue_create(fix);
    run_s(ROUND_S);
    reader_init(&member, "g", "t");
    member.call.heartbeat = &(struct sti_group_heartbeat){
        .struct_size = sizeof(struct sti_group_heartbeat), .flags = STI_HEARTBEAT_QUEUE};
    (void)snprintf(member.id, sizeof member.id, "m");
    assert_int_equal(reader_poll(fix, &member), STI_OK);
    worker_open(fix, &w, &bob);
    put("aaa");
    (void)worker_take(&w, 3);
    run_s(2 * ROUND_S);
    ACK(&w, ACCEPT, 0, 2);
    worker_close(&w);
    run_s(2 * ROUND_S);
    assert_int_equal(seen.compacted, 0);
}

#define FORWARDER STI_PLUGIN_GROUP_PREFIX "forwarder.f"

static void forwarder_commit(struct reader *r, int64_t offset)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_COMMIT, FORWARDER, r);
    offsets_add(&o, "t", 0, offset);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.rows[0].status, STI_OK);
}

static void forwarder_join(struct reader *r)
{
    reader_init(r, FORWARDER, "t");
    r->call.session_timeout_ms = 60000;
    reader_await(fix, r, 1);
}

static void a_compacted_backlog_is_reported_for_a_forwarder_only(void **state)
{
    (void)state;
    struct reader r;

    fix->conf.groups.retention_ms = DAY_US / 1000;
    forwarder_join(&r);
    COMMIT("consumers", 1);
    put("aaab");
    compact();
    run_s(3 * ROUND_S);
    assert_int_equal(seen.compacted, 4);
    assert_shown(GROUP_LOST_BACKLOG, FORWARDER ", topic t: compaction has removed up to 4 ");

    /* It recovers before the next round. */
    put("a");
    run_s(2);
    assert_int_equal(seen.compacted, 4);
    forwarder_commit(&r, 5);
    run_s(2 * ROUND_S);
    assert_int_equal(seen.compacted, 5);
}

static void a_forwarder_that_starts_later_and_keeps_up_loses_nothing(void **state)
{
    (void)state;
    struct reader r;

    compact();
    put("aa");
    run_s(1);
    forwarder_join(&r);
    run_s(2 * ROUND_S);
    forwarder_commit(&r, 2);
    run_s(ROUND_S);

    /* Each commit comes after the compaction of its records. */
    for (int64_t end = 4; end <= 24; end += 2) {
        put("aa");
        run_s(2);
        forwarder_commit(&r, end);
    }
    run_s(ROUND_S);
    assert_int_equal(seen.compacted, 0);
}

static void the_deletion_of_a_topic_reports_jobs_and_the_backlog_of_a_plugin(void **state)
{
    (void)state;

    put("abcde");
    reject_first(2);
    forwarder_commit(NULL, 1);
    COMMIT("consumers", 1);
    run_s(ROUND_S);

    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_jobs_lost(5);
    assert_int_equal(seen.skipped, 1);
    assert_shown(GROUP_LOST_BACKLOG, FORWARDER);

    /* A condition ends after a day. */
    struct group_losses *losses = &((struct broker *)fix->self)->groups->losses;
    losses->shown[GROUP_LOST_JOBS].until_us -= DAY_US;
    broker_periodic_task_schedule(&losses->clearing, 0);
    run_s(1);
    assert_string_equal(seen.conditions[GROUP_LOST_JOBS], "");
    assert_shown(GROUP_LOST_BACKLOG, FORWARDER);
}

/* ---- all together ---------------------------------------------------------------------------- */

enum { ABANDONED = 100000, NEWER = 30000, AT_ONCE = 500, SHARE = 120000000 };

/* Commit offset 1 in the new groups from `first` on, and expect no refusal. */
static void create_groups(int first, int count, uint64_t pause_us)
{
    static struct offsets calls[AT_ONCE];
    static char names[AT_ONCE][16];

    for (int next = first; next < first + count; next += AT_ONCE) {
        for (int i = 0; i < AT_ONCE; i++) {
            (void)snprintf(names[i], sizeof names[i], "a%06d", next + i);
            offsets_init(&calls[i], STI_GROUP_COMMIT, names[i], NULL);
            offsets_add(&calls[i], "t", 0, 1);
            calls[i].call.request = &eve;
            assert_int_equal(fix->vt->group_call(fix->self, &calls[i].call, NULL), STI_OK);
        }

        for (int i = 0; i < AT_ONCE; i++) {
            flag_wait(&calls[i].done, 1);
            assert_int_equal(calls[i].call.status, STI_OK);
            assert_int_equal(calls[i].rows[0].status, STI_OK);
        }
        virtual_host_run(vh, pause_us);
    }
}

static void abandoned_groups_lock_nobody_out_and_hide_no_loss(void **state)
{
    (void)state;

    fix->conf.limits.retained_bytes_max = fix_total_for(fix, SHARE);
    fix->conf.groups.retention_ms = DAY_US / 1000;
    fix_restart(fix);
    put("abc");
    reject_first(2);

    create_groups(0, ABANDONED, 1000);
    COMMIT("quarterly", 2);
    run_s(2);
    assert_int_equal(seen.evicted, 0); /* the share is nearly full, but nothing has expired */

    /* While the clock is in doubt, nothing expires. */
    virtual_node_clock_jump(vnode, 40 * DAY_US);
    run_s(2);
    virtual_node_clock_jump(vnode, -40 * DAY_US);
    run_s(1);
    assert_int_equal(seen.evicted, 0);

    fix->conf.groups.retention_ms = 5000;
    fail_over();
    run_s(5);
    assert_in_range(seen.evicted, ABANDONED / 10, ABANDONED / 4);
    OFFSET("a000000", -1);
    assert_string_equal(first_listed(), "g");

    /* These would not fit beside the abandoned ones. */
    create_groups(ABANDONED, NEWER, 50000);
    OFFSET("a099999", 1);
    OFFSET("quarterly", 2);

    delete_before(1);
    run_s(ROUND_S);
    assert_int_equal(seen.jobs, 1);
    assert_int_equal(seen.skipped, 0);
}

#define NODE_TEST(name) cmocka_unit_test_setup_teardown(name, setup_node, teardown_node)

int main(void)
{
    const struct CMUnitTest tests[] = {
        NODE_TEST(a_group_that_was_caught_up_gets_what_came_after_its_expiry),
        NODE_TEST(expired_offsets_go_with_the_last_of_their_positions),
        NODE_TEST(a_topic_that_members_have_left_keeps_its_offsets),
        NODE_TEST(a_clock_that_stays_wrong_deletes_no_offset),
        NODE_TEST(a_tombstone_that_a_group_has_not_read_is_reported),
        NODE_TEST(an_expired_group_is_told_of_a_tombstone_when_it_returns),
        NODE_TEST(an_expired_group_is_told_of_a_tombstone_when_a_member_joins),
        NODE_TEST(deleted_failed_jobs_are_reported_once_without_a_worker),
        NODE_TEST(a_deleted_backlog_is_reported_without_a_worker),
        NODE_TEST(compacted_failed_jobs_are_reported_without_a_worker),
        NODE_TEST(compacted_waiting_jobs_are_reported_without_a_worker),
        NODE_TEST(compacted_jobs_that_a_worker_has_are_no_loss),
        NODE_TEST(a_compacted_backlog_is_reported_for_a_forwarder_only),
        NODE_TEST(a_forwarder_that_starts_later_and_keeps_up_loses_nothing),
        NODE_TEST(the_deletion_of_a_topic_reports_jobs_and_the_backlog_of_a_plugin),
        NODE_TEST(abandoned_groups_lock_nobody_out_and_hide_no_loss),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
