/* test_classic.c -- classic groups on a virtual clock: deadlines, restarts, kinds and shares. */
#include <stdio.h>
#include <string.h>

#include "broker/groups/shard.h"
#include "broker/groups/state/churn.h"
#include "group_fixture.h"
#include "streamit/broker_classic.h"

enum { SESSION_MS = 10000, REBALANCE_MS = 30000, SECOND_US = 1000000 };

/* Kafka's consumer protocol: a subscription to "t", and an assignment of its partition 1. */
static const uint8_t subscription[] = {0, 0, 0, 0, 0, 1, 0, 1, 't', 255, 255, 255, 255};
static const uint8_t assignment[] = {0, 0, 0, 0, 0, 1, 0, 1, 't', 0, 0, 0, 1, 0, 0, 0, 1};

struct member {
    struct sti_group_classic call;
    struct sti_request request;
    struct sti_classic_entry entry;
    const struct sti_classic_entry *entries[1];
    char id[128], sent_id[128];
    bool leads, waits;
    uint32_t assigned_len;
};

static void responded(struct sti_group_classic *call)
{
    struct member *m = call->user;

    m->waits = false;
    if (call->result.member != NULL) {
        snprintf(m->id, sizeof m->id, "%s", call->result.member);
    }

    if (call->status == STI_OK && call->result.member != NULL) {
        call->generation = call->result.generation;
        m->leads = strcmp(call->result.leader, m->id) == 0;
        m->assigned_len = call->result.assignment_len;
    }
}

static void member_init(struct member *m, const char *instance_id)
{
    *m = (struct member){.request = {.struct_size = sizeof m->request,
                                     .principal = "User:a",
                                     .client_id = "test",
                                     .peer = "127.0.0.1:1",
                                     .listener = "test",
                                     .trace_id = ""}};
    m->entries[0] = &m->entry;
    m->call = (struct sti_group_classic){.struct_size = sizeof m->call,
                                         .request = &m->request,
                                         .group = "g",
                                         .member_id = m->sent_id,
                                         .instance_id = instance_id,
                                         .protocol_type = "consumer",
                                         .entries = m->entries,
                                         .entry_count = 1,
                                         .session_timeout_ms = SESSION_MS,
                                         .rebalance_timeout_ms = REBALANCE_MS,
                                         .done = responded,
                                         .user = m};
}

/* Make a call, and let a little time pass. A leader assigns the partition to itself.
 * @return its status, or STI_E_WOULD_BLOCK if it waits */
static int call(struct fixture *fix, struct member *m, int operation)
{
    bool joins = operation == STI_CLASSIC_JOIN;

    memcpy(m->sent_id, m->id, sizeof m->id);
    m->entry = (struct sti_classic_entry){.struct_size = sizeof m->entry,
                                          .len = joins ? sizeof subscription : sizeof assignment,
                                          .data = joins ? subscription : assignment,
                                          .name = joins ? "range" : m->sent_id};
    m->call.operation = operation;

    do {
        m->waits = true;
        assert_int_equal(fix->vt->group_classic(fix->self, &m->call, NULL), STI_OK);
        virtual_host_run(vh, 10 * RETRY_US);
    } while (!m->waits && m->call.status == STI_E_UNAVAILABLE);
    return m->waits ? STI_E_WOULD_BLOCK : m->call.status;
}

/* Make a stable group of two members, with `a` as its leader. */
static void form(struct fixture *fix, struct member *a, struct member *b)
{
    assert_int_equal(call(fix, a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    assert_int_equal(call(fix, b, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    virtual_host_run(vh, SECOND_US / 2);
    assert_true(!a->waits && !b->waits && a->leads && !b->leads);
    assert_int_equal(call(fix, b, STI_CLASSIC_SYNC), STI_E_WOULD_BLOCK);
    assert_int_equal(call(fix, a, STI_CLASSIC_SYNC), STI_OK);
    assert_true(!b->waits && b->call.status == STI_OK && b->assigned_len == 0);
    assert_int_equal(a->assigned_len, sizeof assignment);
}

/* Send a heartbeat each second, and expect `status`. */
static void beat(struct fixture *fix, struct member *m, int seconds, int status)
{
    for (int i = 0; i < seconds; i++) {
        assert_int_equal(call(fix, m, STI_CLASSIC_HEARTBEAT), status);
        virtual_host_run(vh, SECOND_US - 10 * RETRY_US);
    }
}

static int commit_as(struct fixture *fix, const struct member *m, int32_t generation)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
    o.call.flags = STI_GROUP_KAFKA;
    o.call.member_id = m->id;
    o.call.member_epoch = generation;
    o.call.instance_id = m->call.instance_id;
    offsets_add(&o, "t", 0, 5);
    int rc = offsets_run(fix, &o);
    return rc != STI_OK ? rc : o.rows[0].status;
}

static void members_join_again_only_after_a_power_failure(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    (void)fix_produce(fix, "t", 0, 5);
    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    assert_int_equal(commit_as(fix, &a, a.call.generation), STI_OK);

    fix->node.last_end = STI_END_UNCLEAN;
    fix_restart(fix);
    beat(fix, &a, 1, STI_OK);

    /* Their positions may be beyond the records that are left. */
    fix->node.last_end = STI_END_POWER_LOST;
    fix_restart(fix);
    assert_int_equal(commit_as(fix, &a, a.call.generation), STI_E_UNKNOWN_MEMBER);

    fix->node.last_end = STI_END_UNCLEAN;
    fix_restart(fix);
    beat(fix, &b, 1, STI_E_UNKNOWN_MEMBER);
}

/* A member that has read records since its commit has a position beyond them too. */
static void a_commit_at_offset_0_makes_members_join_again_too(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);

    /* Without any offset, a new member may start at the end, and so skip more. */
    fix->node.last_end = STI_END_POWER_LOST;
    fix_restart(fix);
    beat(fix, &a, 1, STI_OK);

    offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
    o.call.flags = STI_GROUP_KAFKA;
    o.call.member_id = a.id;
    o.call.member_epoch = a.call.generation;
    offsets_add(&o, "t", 0, 0);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.rows[0].status, STI_OK);

    fix_restart(fix);
    beat(fix, &a, 1, STI_E_UNKNOWN_MEMBER);
}

/* The series of the only group; -1: there is none. */
struct lag_series {
    int records, without_offset;
};

static void on_series(void *arg, int type, const char *name, const char *labels, const char *help,
                      double value)
{
    struct lag_series *series = arg;
    (void)type, (void)labels, (void)help;

    if (strcmp(name, "streamit_group_lag_records") == 0) {
        series->records = (int)value;
    } else if (strcmp(name, "streamit_group_partitions_without_offset") == 0) {
        series->without_offset = (int)value;
    }
}

/* Keep the member alive for one round of lag.c, and check the result. */
static void expect_lag(struct fixture *fix, struct member *m, int records, int without_offset)
{
    const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor, .value = on_series};
    struct sti_collector *collector = &((struct broker *)fix->self)->groups->collector;
    struct lag_series series = {-1, -1};

    beat(fix, m, 7, STI_OK);
    collector->collect(collector, &visitor, &series);
    assert_int_equal(series.records, records);
    assert_int_equal(series.without_offset, without_offset);
}

static void the_lag_counts_the_partitions_that_it_leaves_out(void **state)
{
    struct fixture *fix = *state;
    struct member a;

    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    member_init(&a, "");
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    virtual_host_run(vh, SECOND_US);
    assert_int_equal(call(fix, &a, STI_CLASSIC_SYNC), STI_OK);
    expect_lag(fix, &a, 0, 0); /* an empty partition has no lag */

    fix_produce(fix, "t", 0, 8);
    expect_lag(fix, &a, -1, 1);

    assert_int_equal(commit_as(fix, &a, a.call.generation), STI_OK);
    expect_lag(fix, &a, 3, 0);

    fix_produce(fix, "t", 1, 1);
    fix_produce(fix, "t", 2, 1);
    expect_lag(fix, &a, 3, 2);
}

static void a_commit_in_a_transaction_needs_only_the_generation(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "");
    member_init(&b, "");
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);

    virtual_host_run(vh, SECOND_US / 2);
    assert_int_equal(commit_as(fix, &a, a.call.generation), STI_E_REBALANCE_IN_PROGRESS);

    for (int32_t behind = 0; behind < 2; behind++) { /* without rows, no coordinator is asked */
        offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
        o.call.flags = STI_GROUP_KAFKA;
        o.call.member_id = a.id;
        o.call.member_epoch = a.call.generation - behind;
        o.call.transaction = &(struct sti_transaction){.id = "a", .producer_id = INT64_C(1) << 52};
        assert_int_equal(offsets_run(fix, &o), behind == 0 ? STI_OK : STI_E_STALE_EPOCH);
    }
}

static void repeated_rebalances_are_reported_until_the_group_is_calm(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);

    for (uint32_t count = 2; count <= 6; count++) {
        assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
        assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_OK);
        assert_int_equal(call(fix, &a, STI_CLASSIC_SYNC), STI_OK);
        assert_int_equal(call(fix, &b, STI_CLASSIC_SYNC), STI_OK);
        assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
        assert_int_equal(o.rebalances, count == 6 ? 6 : 0);
    }

    for (int i = 0; i < 31; i++) {
        beat(fix, &a, 1, STI_OK);
        beat(fix, &b, 1, STI_OK);
    }

    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.rebalances, 0);
}

static void a_rebalance_names_the_member_that_it_waits_for(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);

    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    beat(fix, &b, 4, STI_E_REBALANCE_IN_PROGRESS);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_string_equal(o.awaited_member, "");

    beat(fix, &b, 2, STI_E_REBALANCE_IN_PROGRESS);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_non_null(strstr(o.awaited_member, b.id));
    assert_non_null(strstr(o.awaited_member, "has not rejoined for 6 s, and has at most 23 s"));

    assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_OK);
    virtual_host_run(vh, UINT64_C(6) * SECOND_US);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_non_null(strstr(o.awaited_member, a.id));
    assert_non_null(strstr(o.awaited_member, "has not sent the assignments"));

    assert_int_equal(call(fix, &a, STI_CLASSIC_SYNC), STI_OK);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_string_equal(o.awaited_member, "");
}

static void scaling_is_no_repeated_rebalance_but_a_slow_loop_is(void **state)
{
    struct group_churn churn = {.count = 0};
    uint64_t now_us = 0;
    (void)state;

    for (uint32_t i = 2; i < 200; i++) { /* up to 50 members and down, each with two rebalances */
        group_churn_note(&churn, i < 100 ? i / 2 : 100 - i / 2, now_us += SECOND_US);
        assert_false(group_churn_is_high(&churn, now_us));
    }

    now_us += UINT64_C(601) * SECOND_US;
    for (int i = 1; i <= 6; i++) { /* a member exceeds the default max.poll.interval.ms */
        group_churn_depart(&churn, "slow", "host", false, now_us);
        if (i % 2 == 1) { /* otherwise it is back before the rebalance ends */
            group_churn_note(&churn, 0, now_us);
        }
        group_churn_note(&churn, 1, now_us);
        now_us += UINT64_C(310) * SECOND_US;
        assert_int_equal(group_churn_is_high(&churn, now_us), i >= 4);
    }
}

static void a_restart_keeps_the_generation_and_gives_a_full_session(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    beat(fix, &a, 8, STI_OK);
    fix_restart(fix);
    beat(fix, &a, 8, STI_OK);
    assert_int_equal(call(fix, &a, STI_CLASSIC_SYNC), STI_OK);
    assert_int_equal(a.assigned_len, sizeof assignment);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_true(o.state == STI_GROUP_STABLE && o.members == 2 && o.count == 2);
    assert_true(o.out[0].member_id == NULL && o.out[1].member_id != NULL);

    virtual_host_run(vh, 3 * SECOND_US); /* the session of b ends */
    assert_int_equal(call(fix, &a, STI_CLASSIC_HEARTBEAT), STI_E_REBALANCE_IN_PROGRESS);
    assert_int_equal(commit_as(fix, &a, 1), STI_OK);
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_OK);
    assert_int_equal(commit_as(fix, &a, 1), STI_E_STALE_EPOCH);
    assert_int_equal(commit_as(fix, &a, 2), STI_E_REBALANCE_IN_PROGRESS);
    assert_int_equal(commit_as(fix, &b, 1), STI_E_UNKNOWN_MEMBER);
}

static void members_that_do_not_join_or_sync_are_removed(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;

    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);

    beat(fix, &b, 29, STI_E_REBALANCE_IN_PROGRESS);
    assert_true(a.waits); /* for longer than its session */
    virtual_host_run(vh, 2 * SECOND_US);
    assert_true(!a.waits && a.call.status == STI_OK && a.call.generation == 2);
    assert_int_equal(call(fix, &b, STI_CLASSIC_HEARTBEAT), STI_E_UNKNOWN_MEMBER);

    beat(fix, &a, 28, STI_OK);
    virtual_host_run(vh, 3 * SECOND_US);
    assert_int_equal(call(fix, &a, STI_CLASSIC_HEARTBEAT), STI_E_UNKNOWN_MEMBER);
}

static void an_id_that_is_never_used_expires(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;

    member_init(&a, "");
    member_init(&b, "");
    b.call.flags = STI_CLASSIC_ID_FIRST;
    assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_E_UNKNOWN_MEMBER);
    assert_int_equal(b.call.refusal, STI_CLASSIC_NEEDS_ID);
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);

    virtual_host_run(vh, 9 * SECOND_US);
    assert_true(a.waits);
    virtual_host_run(vh, 2 * SECOND_US);
    assert_true(!a.waits && a.leads);
    assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_E_UNKNOWN_MEMBER);
    assert_int_equal(b.call.refusal, STI_CLASSIC_OTHER);
}

static void a_static_member_keeps_its_new_id_over_a_restart(void **state)
{
    struct fixture *fix = *state;
    struct member a, b, again;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "one");
    member_init(&b, "");
    member_init(&again, "one");
    form(fix, &a, &b);
    again.call.session_timeout_ms = 3 * SESSION_MS;
    assert_int_equal(call(fix, &again, STI_CLASSIC_JOIN), STI_OK);
    assert_false(again.leads); /* it must not assign */

    fix_restart(fix);
    beat(fix, &b, 15, STI_OK);
    assert_int_equal(call(fix, &again, STI_CLASSIC_SYNC), STI_OK);
    assert_int_equal(again.assigned_len, sizeof assignment);
    assert_int_equal(call(fix, &a, STI_CLASSIC_HEARTBEAT), STI_E_FENCED);
    assert_int_equal(commit_as(fix, &a, 1), STI_E_FENCED);
}

static void a_static_member_that_returns_before_the_sync_starts_a_rebalance(void **state)
{
    struct fixture *fix = *state;
    struct member a, b, again;

    member_init(&a, "");
    member_init(&b, "two");
    member_init(&again, "two");
    form(fix, &a, &b);
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_OK);
    assert_int_equal(call(fix, &b, STI_CLASSIC_SYNC), STI_E_WOULD_BLOCK);
    assert_int_equal(call(fix, &again, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    assert_int_equal(b.call.status, STI_E_FENCED);
    assert_int_equal(call(fix, &a, STI_CLASSIC_SYNC), STI_E_REBALANCE_IN_PROGRESS);

    fix_restart(fix); /* the rebalance goes on */
    assert_false(again.waits);
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    assert_int_equal(call(fix, &again, STI_CLASSIC_JOIN), STI_OK);
    assert_true(a.call.generation == 3 && again.call.generation == 3);
}

static void a_cancelled_join_leaves_no_member_without_an_id(void **state)
{
    struct fixture *fix = *state;
    struct member a;
    struct offsets o;

    member_init(&a, "");
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    fix->vt->group_classic_cancel(fix->self, &a.call);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_true(!a.waits && a.call.status == STI_E_CANCELLED && o.state == STI_GROUP_EMPTY);
}

static void an_empty_group_changes_its_kind_and_keeps_its_offsets(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;
    struct reader r;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "one");
    member_init(&b, "");
    reader_init(&r, "g", "t");
    r.call.instance_id = "one";
    reader_await(fix, &r, 2);
    assert_int_equal(commit(fix, &r, 1, 7), STI_OK);
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_PRECONDITION);

    leave(fix, &r);
    form(fix, &a, &b);
    assert_int_equal(commit_as(fix, &a, 1), STI_OK);

    fix_restart(fix);
    reader_init(&r, "g", "t");
    assert_int_equal(reader_poll(fix, &r), STI_E_PRECONDITION);
    assert_int_equal(operate(fix, &o, STI_GROUP_DELETE), STI_E_PRECONDITION);
    assert_int_equal(call(fix, &a, STI_CLASSIC_LEAVE), STI_OK);
    assert_int_equal(call(fix, &b, STI_CLASSIC_LEAVE), STI_OK);

    reader_await(fix, &r, 2);
    assert_true(r.rows[0].offset == 5 && r.rows[1].offset == 7);
    fix_restart(fix);
    assert_int_equal(commit(fix, &r, 1, 8), STI_OK);
}

static void members_and_unused_ids_count_against_the_limit(void **state)
{
    struct fixture *fix = *state;
    struct member a, b, c;
    int joined = 0;

    fix->conf.groups.bytes_max = fix_total_for(fix, 16384);
    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    fix_restart(fix); /* the record names the owners */

    do {
        member_init(&c, "");
        c.call.flags = STI_CLASSIC_ID_FIRST;
    } while (call(fix, &c, STI_CLASSIC_JOIN) == STI_E_UNKNOWN_MEMBER && ++joined < 100);

    assert_int_equal(c.call.status, STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(joined, 8);
    assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_OK);

    c.request.principal = "User:b";
    assert_int_equal(call(fix, &c, STI_CLASSIC_JOIN), STI_E_UNKNOWN_MEMBER);
}

static void members_of_another_protocol_type_keep_their_offsets(void **state)
{
    struct fixture *fix = *state;
    struct member a;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    member_init(&a, "");
    a.call.protocol_type = "other";
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);

    virtual_host_run(vh, SECOND_US / 2);
    assert_int_equal(call(fix, &a, STI_CLASSIC_SYNC), STI_OK);
    assert_int_equal(commit_as(fix, &a, a.call.generation), STI_OK);

    fix->conf.groups.keeps_expired = false;
    fix->conf.groups.retention_ms = 2000;
    beat(fix, &a, 6, STI_OK);
    assert_int_equal(committed(fix, 0), 5);
}

static void an_empty_classic_group_is_charged_for_all_its_memory(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;

    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    assert_int_equal(call(fix, &b, STI_CLASSIC_LEAVE), STI_OK);
    assert_int_equal(call(fix, &a, STI_CLASSIC_LEAVE), STI_OK);

    const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    assert_non_null(group);
    assert_null(group->cause);
    assert_true(group->charge.bytes > sizeof *group + sizeof *group->classic);
}

static void the_sync_after_a_departure_needs_quota(void **state)
{
    static const struct quota_rule rule = {.principal = "*", .rate = {1000}};
    static const void *const rules[] = {&rule};
    struct fixture *fix = *state;
    struct member a, b;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    fix_restart(fix);

    const struct broker *broker = fix->self;
    for (int shared = 0; shared < 2; shared++) {
        member_init(&a, "");
        member_init(&b, "");
        b.request.principal = shared ? "User:b" : "User:a";
        form(fix, &a, &b);
        quota_charge(&broker->limits->quota, &b.request, QUOTA_PRODUCE_BYTES, 30000,
                     sti_now_us(broker->host));
        assert_int_equal(call(fix, &b, STI_CLASSIC_LEAVE), STI_OK);
        assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_OK);

        int waits = 0; /* they last longer than the session */
        for (; call(fix, &a, STI_CLASSIC_SYNC) == STI_E_THROTTLED; waits++) {
            virtual_host_run(vh, a.call.retry_after_ms * UINT64_C(1000));
        }

        assert_int_equal(a.call.status, STI_OK);
        assert_true(shared ? waits == 0 : waits > 3);
        assert_int_equal(call(fix, &a, STI_CLASSIC_LEAVE), STI_OK);

        virtual_host_run(vh, 20 * SECOND_US);
    }
}

static void the_write_after_the_deletion_of_a_topic_needs_quota(void **state)
{
    static const struct quota_rule rule = {.principal = "*", .rate = {1000}};
    static const void *const rules[] = {&rule};
    struct fixture *fix = *state;
    struct member a, b;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    fix_restart(fix);
    const struct broker *broker = fix->self;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);

    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    assert_non_null(group);

    int32_t epoch = group->stored_epoch;
    quota_charge(&broker->limits->quota, &a.request, QUOTA_PRODUCE_BYTES, 25000,
                 sti_now_us(broker->host));
    assert_int_equal(fix_delete(fix, "t"), STI_OK);

    for (int seconds = 0; seconds < 20; seconds += 2) {
        assert_true(seconds > 10 || group->stored_epoch == epoch);
        beat(fix, &a, 1, STI_OK);
        beat(fix, &b, 1, STI_OK);
    }

    assert_int_equal(group->stored_epoch, epoch + 1);
    assert_int_equal(group->topic_count, 0);
}

static void an_assignment_adds_no_topic_at_the_cost_of_a_member(void **state)
{
    static const uint8_t foreign[] = {0, 0, 0, 0, 0, 1, 0, 1, 'u', 0, 0, 0, 1, 0, 0, 0, 0};
    struct fixture *fix = *state;
    struct member a, b;

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    member_init(&a, "");
    member_init(&b, "");
    b.request.principal = "User:b";
    assert_int_equal(call(fix, &a, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);
    assert_int_equal(call(fix, &b, STI_CLASSIC_JOIN), STI_E_WOULD_BLOCK);

    virtual_host_run(vh, SECOND_US / 2);
    const struct resource_pool *pool = &((struct broker *)fix->self)->groups->state;
    uint64_t before = atomic_load(&pool->used);
    memcpy(a.sent_id, a.id, sizeof a.id);
    a.entry = (struct sti_classic_entry){
        .struct_size = sizeof a.entry, .len = sizeof foreign, .data = foreign, .name = b.id};
    a.call.operation = STI_CLASSIC_SYNC;
    assert_int_equal(fix->vt->group_classic(fix->self, &a.call, NULL), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(atomic_load(&pool->used), before + sizeof foreign);
}

static int count_topic_checks(void *self, const struct sti_request *request, int operation,
                              int resource, const char *name, struct sti_err *err)
{
    (void)request, (void)operation, (void)name, (void)err;
    *(unsigned *)self += resource == STI_RESOURCE_TOPIC;
    return STI_OK;
}

static void a_missing_topic_is_authorized_like_a_hidden_one(void **state)
{
    static const struct sti_auth guard = {.iface.struct_size = sizeof guard,
                                          .authorize = count_topic_checks};
    static unsigned checks;
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct member a, b;

    broker->limits->auth.vtable = &guard.iface;
    broker->limits->auth.self = &checks;
    broker->limits->has_auth = true;
    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    assert_int_not_equal(checks, 0);
}

static void a_subscription_is_read_up_to_the_limit_on_names(void **state)
{
    enum { NAMES = 1 << 16 };
    static const struct sti_auth guard = {.iface.struct_size = sizeof guard,
                                          .authorize = count_topic_checks};
    static uint8_t large[6 + 3 * NAMES] = {0, 0, 0, 1, 0, 0};
    static unsigned checks;
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct member a;

    for (int i = 0; i < NAMES; i++) {
        memcpy(&large[6 + 3 * i], "\0\1x", 3);
    }

    member_init(&a, "");
    assert_int_equal(call(fix, &a, STI_CLASSIC_HEARTBEAT), STI_E_UNKNOWN_MEMBER);
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->auth.self = &checks;
    broker->limits->has_auth = true;
    a.entry = (struct sti_classic_entry){
        .struct_size = sizeof a.entry, .len = sizeof large, .data = large, .name = "range"};
    a.call.operation = STI_CLASSIC_JOIN;
    assert_int_equal(fix->vt->group_classic(fix->self, &a.call, NULL), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(checks, GROUP_NAMES_MAX);
}

static void only_a_subscribed_topic_makes_a_group_parse_again(void **state)
{
    struct fixture *fix = *state;
    struct member a, b;

    member_init(&a, "");
    member_init(&b, "");
    form(fix, &a, &b);
    virtual_host_run(vh, TICK_US);

    const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    for (int i = 0; i < 2; i++) {
        uint64_t serial = group->refresh_serial;
        assert_int_equal(fix_create(fix, i == 0 ? "u" : "v", 1, NULL, NULL), STI_OK);
        virtual_host_run(vh, TICK_US);
        assert_int_equal(group->refresh_serial, serial);
        assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);

        virtual_host_run(vh, TICK_US);
        assert_true(group_find_topic(group, "t")->subscribed);
        assert_int_equal(fix_delete(fix, "t"), STI_OK);

        virtual_host_run(vh, TICK_US);
        assert_null(group_find_topic(group, "t"));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(only_a_subscribed_topic_makes_a_group_parse_again),
        TEST(members_join_again_only_after_a_power_failure),
        TEST(a_commit_at_offset_0_makes_members_join_again_too),
        TEST(the_lag_counts_the_partitions_that_it_leaves_out),
        TEST(a_commit_in_a_transaction_needs_only_the_generation),
        TEST(a_rebalance_names_the_member_that_it_waits_for),
        TEST(repeated_rebalances_are_reported_until_the_group_is_calm),
        cmocka_unit_test(scaling_is_no_repeated_rebalance_but_a_slow_loop_is),
        TEST(a_restart_keeps_the_generation_and_gives_a_full_session),
        TEST(members_that_do_not_join_or_sync_are_removed),
        TEST(an_id_that_is_never_used_expires),
        TEST(a_static_member_keeps_its_new_id_over_a_restart),
        TEST(a_static_member_that_returns_before_the_sync_starts_a_rebalance),
        TEST(a_cancelled_join_leaves_no_member_without_an_id),
        TEST(an_empty_group_changes_its_kind_and_keeps_its_offsets),
        TEST(members_and_unused_ids_count_against_the_limit),
        TEST(an_empty_classic_group_is_charged_for_all_its_memory),
        TEST(the_sync_after_a_departure_needs_quota),
        TEST(the_write_after_the_deletion_of_a_topic_needs_quota),
        TEST(an_assignment_adds_no_topic_at_the_cost_of_a_member),
        TEST(a_missing_topic_is_authorized_like_a_hidden_one),
        TEST(a_subscription_is_read_up_to_the_limit_on_names),
        TEST(members_of_another_protocol_type_keep_their_offsets)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
