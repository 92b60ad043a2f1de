/* test_group_limits.c -- what one client may hold, write and query in consumer groups. */
#include <stdio.h>
#include <string.h>

#include "broker/limits/limits.h"
#include "group_users.h"

static uint64_t held(struct fixture *fix, const struct sti_request *who)
{
    const struct broker *broker = fix->self;
    struct pool_account *account = pool_open(&broker->groups->state, who->principal);

    assert_non_null(account);
    uint64_t bytes = pool_held(account) + pool_held(account->companion);
    pool_close(account);
    return bytes;
}

static void a_client_at_its_limit_adds_nothing_and_can_free_state(void **state)
{
    struct fixture *fix = *state;
    struct reader r, refused;
    char name[16], note[2000] = "";
    int groups = 0;

    memset(note, 'x', sizeof note - 1);
    fix->conf.limits.retained_bytes_max = fix_total_for(fix, 20000);
    fix_restart(fix);
    assert_int_equal(fix_create(fix, "t", 8, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "joined", "t"), STI_OK);

    reader_await(fix, &r, 8);
    assert_int_equal(commit_as(fix, &eve, "noted", 0, note), STI_OK);

    do {
        snprintf(name, sizeof name, "g%d", groups++);
    } while (commit_as(fix, &eve, name, 0, NULL) == STI_OK && groups < 100);

    assert_in_range(groups, 2, 20);
    assert_int_equal(commit_as(fix, &bob, "g0", 0, note), STI_OK); /* in a group of eve */
    virtual_host_run(vh, 2 * TICK_US);
    uint64_t before[] = {held(fix, &eve), held(fix, &bob)};
    uint64_t member_bytes = ((struct broker *)fix->self)->groups->state.used;
    assert_in_range(before[0] - member_bytes, 18000, 20000);
    assert_in_range(before[1], 2000, 2200);

    /* The owners are stored, and a smaller share drops nothing. */
    fix->conf.limits.retained_bytes_max = fix_total_for(fix, 10000);
    fix_restart(fix);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_LIST, NULL, NULL), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(held(fix, &eve), before[0]);
    assert_int_equal(held(fix, &bob), before[1]);
    assert_int_equal(join_as(fix, &refused, &eve, "new", "t"), STI_E_RESOURCE_EXHAUSTED);
    assert_string_equal(
        refused.call.err.msg,
        "User:eve would exceed its share of bytes of groups, offsets and transactional ids "
        "(node.client_share_percent of broker.retained_bytes_max = 10000)");
    assert_int_equal(commit_as(fix, &eve, "new", 0, NULL), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(commit_as(fix, &eve, "g1", 7, NULL), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(commit_as(fix, &eve, "g1", 0, "note"), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_RESET, "new", NULL), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_RESET, "g1", NULL), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(commit_as(fix, &eve, "g1", 0, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "noted", 0, note), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "new", 7, NULL), STI_OK);
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_LEAVE, "joined", &r), STI_OK);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DELETE, "joined", NULL), STI_OK);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DELETE, "noted", NULL), STI_OK);

    for (int i = 0; i < groups - 1; i++) {
        snprintf(name, sizeof name, "g%d", i);
        assert_int_equal(run_as(fix, &eve, STI_GROUP_DELETE, name, NULL), STI_OK);
    }

    assert_int_equal(held(fix, &eve), 0);
    fix_restart(fix);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_LIST, NULL, NULL), STI_OK);
    assert_int_equal(held(fix, &eve), 0);
}

static void new_partitions_do_not_take_a_member_beyond_its_limit(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    fix->conf.limits.retained_bytes_max = 5000;
    fix_restart(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "g", "t*"), STI_OK);

    reader_await(fix, &r, 1);
    assert_int_equal(fix_alter(fix, "t", 50, NULL, NULL), STI_OK);
    assert_int_equal(reader_poll(fix, &r), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(join_as(fix, &r, &eve, "g", "t*"), STI_E_RESOURCE_EXHAUSTED);
    assert_in_range(held(fix, &eve), 1, 5000);
}

static void one_client_cannot_use_up_the_members(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    fix->conf.groups.members_max = 1;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "a", "none"), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "a", "none"), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(join_as(fix, &r, &bob, "a", "none"), STI_OK);
}

static void the_offsets_topic_is_created_beyond_the_limits(void **state)
{
    struct fixture *fix = *state;
    fix->conf.topics.topics_max = fix->conf.topics.partitions_max = 1;
    fix->conf.topics.partitions_per_topic_max = 1;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "g", 0, NULL), STI_OK);
}

/* The restart with lower limits stands for a failover. */
static void loaded_state_beyond_a_limit_does_not_stop_another_client(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    for (char name[] = "a"; name[0] <= 'f'; name[0]++) {
        assert_int_equal(commit_as(fix, &eve, name, 0, NULL), STI_OK);
    }

    int64_t group_bytes = (int64_t)held(fix, &eve) / 6;
    fix->conf.limits.retained_bytes_max = 4 * group_bytes;
    fix_restart(fix);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(commit_as(fix, &eve, "x", 0, NULL), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(commit_as(fix, &bob, "y", 0, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "z", 0, NULL), STI_E_RESOURCE_EXHAUSTED); /* reserve */
}

static void a_join_writes_what_has_changed_and_counts_against_the_quota(void **state)
{
    enum { NAMES = GROUP_NAMES_MAX };
    static const struct quota_rule rule = {.principal = "User:eve", .rate = {100}};
    static const void *const rules[] = {&rule};
    static const char *topics[NAMES];
    struct fixture *fix = *state;
    struct reader large, r;

    for (int i = 0; i < NAMES; i++) {
        topics[i] = "no-such-topic";
    }

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rules, .count = 1};
    fix_restart(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    reader_init(&large, "g", "t");
    large.call.request = &eve;
    large.call.session_timeout_ms = 30000;
    large.call.topics = topics;
    large.call.topic_count = NAMES;
    assert_int_equal(reader_poll(fix, &large), STI_OK);

    int64_t stored = fake_storage_get(fix->fs, &fix->fs->memory);
    assert_int_equal(join_as(fix, &r, &eve, "g", "t"), STI_E_THROTTLED);
    assert_true(r.call.retry_after_ms > 0);
    assert_int_equal(commit_as(fix, &eve, "other", 0, NULL), STI_E_THROTTLED);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_RESET, "other", NULL), STI_E_THROTTLED);
    assert_int_equal(join_as(fix, &r, &bob, "g", "none"), STI_OK);
    assert_in_range(fake_storage_get(fix->fs, &fix->fs->memory) - stored, 1, NAMES);
    assert_int_equal(reader_poll(fix, &large), STI_OK);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_LEAVE, "g", &large), STI_OK);
}

static void a_join_without_room_for_its_topics_does_not_change_the_group(void **state)
{
    struct fixture *fix = *state;
    struct reader r, refused;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "g", "t"), STI_OK);
    reader_await(fix, &r, 1);
    int32_t epoch = group_g(fix)->epoch;
    const struct broker *broker = fix->self;
    broker->groups->state.limits.per_client =
        broker->groups->state.used + group_g(fix)->members[0]->charge.bytes - 1;
    assert_int_equal(join_as(fix, &refused, &eve, "g", "t"), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(group_g(fix)->epoch, epoch);
}

static void a_throttled_member_keeps_its_session(void **state)
{
    static const struct quota_rule rules[] = {
        {.principal = "User:eve", .rate = {[QUOTA_PRODUCE_BYTES] = 1}},
        {.principal = "User:bob", .rate = {[QUOTA_REQUESTS] = 1}}};
    static const void *const rows[] = {&rules[0], &rules[1]};
    struct fixture *fix = *state;
    struct reader r[2];

    fix->conf.limits.quota.rules = (struct sti_option_rows){.rows = rows, .count = 2};
    fix_restart(fix);
    const struct broker *broker = fix->self;
    assert_int_equal(join_as(fix, &r[0], &eve, "g", "none"), STI_OK);
    assert_int_equal(join_as(fix, &r[1], &bob, "g", "none"), STI_OK);

    int32_t epoch = group_g(fix)->epoch;
    quota_charge(&broker->limits->quota, &eve, QUOTA_PRODUCE_BYTES, 1000, sti_now_us(broker->host));
    quota_charge(&broker->limits->quota, &bob, QUOTA_REQUESTS, 1000, sti_now_us(broker->host));
    r[0].topics[0] = "other"; /* only a change needs the produce quota */

    for (int i = 0; i < 10; i++) {
        assert_int_equal(reader_poll(fix, &r[i % 2]), STI_E_THROTTLED);
        assert_in_range(r[i % 2].call.retry_after_ms, 1, 10001);
        virtual_host_run(vh, 5000000);
    }

    assert_int_equal(group_g(fix)->epoch, epoch);
}

static void members_that_were_never_matched_are_limited_after_a_load(void **state)
{
    enum { LIMIT = 1000000, TOPICS = 400 };
    struct fixture *fix = *state;
    struct reader r;
    char name[16];

    for (int i = 0; i < TOPICS; i++) {
        snprintf(name, sizeof name, "t%d", i);
        assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
    }

    fix->conf.groups.bytes_max = fix_total_for(fix, LIMIT);
    fix_restart(fix);
    assert_int_equal(join_as(fix, &r, &eve, "g", "none"), STI_OK);

    virtual_host_run(vh, TICK_US);
    struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    group_set_unfinished(group);
    group->refresh_queued = true; /* no refresh runs */

    while (held(fix, &eve) < LIMIT - LIMIT / 4) { /* the rest is for the topics of the group */
        assert_int_equal(join_as(fix, &r, &eve, "g", "t*"), STI_OK);
    }

    fix_restart(fix);
    assert_int_equal(run_as(fix, &bob, STI_GROUP_LIST, NULL, NULL), STI_OK);
    virtual_host_run(vh, 10 * TICK_US);
    assert_in_range(held(fix, &eve), LIMIT / 2, 2 * LIMIT + LIMIT / 10);
}

/* Make the group "g", in which r[0] of eve must release 4 of its 8 partitions to r[1] of bob. */
static void begin_revocation(struct fixture *fix, struct reader r[2])
{
    assert_int_equal(fix_create(fix, "t", 8, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r[0], &eve, "g", "t"), STI_OK);
    reader_await(fix, &r[0], 8);
    assert_int_equal(join_as(fix, &r[1], &bob, "g", "t"), STI_OK);

    reader_await(fix, &r[0], 4);
    assert_int_equal(group_g(fix)->moving, 4);
}

/* Poll as a member that still has `count` of its revoked partitions. @return the moving ones */
static uint32_t poll_keeping(struct fixture *fix, struct reader *r, uint32_t count)
{
    const struct group_topic *topic = group_g(fix)->topics[0];
    r->call.owned_count = 0;
    for (int32_t i = 0; i < topic->count && r->call.owned_count < count; i++) {
        if (topic->partitions[i].revoke_epoch != 0) {
            uint32_t at = r->call.owned_count++;
            r->rows[at] = (struct sti_group_row){
                .struct_size = sizeof r->rows[at], .topic = "t", .partition = i};
            r->row_ptrs[at] = &r->rows[at];
        }
    }

    assert_int_equal(reader_poll(fix, r), STI_OK);
    return group_g(fix)->moving;
}

static void a_release_in_parts_needs_quota(void **state)
{
    struct fixture *fix = *state;
    struct reader r[2];

    limit_eve(fix);
    const struct broker *broker = fix->self;
    begin_revocation(fix, r);
    assert_int_equal(poll_keeping(fix, &r[0], 3), 3);
    assert_string_equal(group_g(fix)->cause, eve.principal);

    quota_charge(&broker->limits->quota, &eve, QUOTA_PRODUCE_BYTES, 30000,
                 sti_now_us(broker->host));
    assert_int_equal(poll_keeping(fix, &r[0], 2), 3);
    assert_int_equal(poll_keeping(fix, &r[0], 0), 0);
}

static void frequent_ticks_do_not_refresh_a_waiting_group(void **state)
{
    enum { POLLS = 10 };
    struct fixture *fix = *state;
    struct reader r[2], other;
    int refreshes = 0;
    begin_revocation(fix, r);
    assert_int_equal(join_as(fix, &other, &eve, "c", "t"), STI_OK);

    reader_await(fix, &other, 8);
    struct group_topic *topic = group_g(fix)->topics[0];
    struct sti_request hurried = eve;
    other.call.request = &hurried;

    for (int i = 0; i < POLLS; i++) {
        hurried.deadline_us = sti_now_us(&fix->host) + 2 * (uint64_t)RETRY_US; /* causes a tick */
        topic->ready = false; /* a refresh sets it */
        assert_int_equal(reader_poll(fix, &other), STI_OK);
        refreshes += topic->ready;
    }

    assert_true(refreshes < POLLS / 2);
    virtual_host_run(vh, TICK_US);
    assert_true(topic->ready);
}

static void the_queries_of_a_client_are_limited(void **state)
{
    struct fixture *fix = *state;
    struct offsets first, o;
    struct sti_err err;

    fix->conf.groups.query_bytes_max = fix_total_for(fix, 500);
    fix_restart(fix);
    assert_int_equal(fix_create(fix, "t", 600, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "g", 7, NULL), STI_OK);

    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    for (int i = 0; i < FIX_ROWS; i++) {
        offsets_add(&o, "t", -1, 0);
    }

    assert_int_equal(offsets_run(fix, &o), STI_E_INVALID_ARGUMENT);
    offsets_init(&first, STI_GROUP_DESCRIBE, "g", NULL);
    offsets_init(&o, STI_GROUP_LIST, NULL, NULL);
    first.call.request = o.call.request = &eve;
    assert_int_equal(fix->vt->group_call(fix->self, &o.call, &err), STI_OK);
    assert_int_equal(fix->vt->group_call(fix->self, &first.call, &err), STI_OK);

    flag_wait(&first.done, 1);
    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_OK);
    assert_int_equal(first.call.status, STI_E_THROTTLED);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DESCRIBE, "g", NULL), STI_OK);
}

static int hide_groups_of_eve(void *self, const struct sti_request *request, int operation,
                              int resource, const char *name, struct sti_err *err)
{
    (void)self, (void)operation, (void)err;
    bool hidden = request == &bob && resource == STI_RESOURCE_GROUP && name[0] == 'e';
    return hidden ? STI_E_PERMISSION_DENIED : STI_OK;
}

static void a_listing_does_not_pay_for_hidden_groups(void **state)
{
    static const struct sti_auth guard = {.iface.struct_size = sizeof guard,
                                          .authorize = hide_groups_of_eve};
    struct fixture *fix = *state;
    struct offsets o[3];
    char name[16];

    fix->conf.groups.query_bytes_max = fix_total_for(fix, 10000);
    fix_restart(fix);
    struct broker *broker = fix->self;
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    for (int i = 0; i < 300; i++) {
        snprintf(name, sizeof name, "e%d", i);
        assert_int_equal(commit_as(fix, &eve, name, 0, NULL), STI_OK);
    }

    for (int i = 0; i < 3; i++) {
        offsets_init(&o[i], STI_GROUP_LIST, NULL, NULL);
        o[i].call.request = &bob;
        assert_int_equal(fix->vt->group_call(fix->self, &o[i].call, &(struct sti_err){0}), STI_OK);
    }

    for (int i = 0; i < 3; i++) {
        flag_wait(&o[i].done, 1);
        assert_int_equal(o[i].call.status, STI_OK);
    }
    assert_int_equal(run_as(fix, &bob, STI_GROUP_LIST, NULL, NULL), STI_OK);
}

static void the_lookups_of_a_client_are_limited(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    fix->conf.groups.lookups_max = fix_total_for(fix, 1);
    fix_restart(fix);
    struct broker *broker = fix->self;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "u", 2, NULL, NULL), STI_OK);

    struct pool_account *account = pool_open(&broker->groups->lookups, eve.principal);
    assert_int_equal(pool_take(account, 1), POOL_OK);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_RESET, "e", NULL), STI_E_THROTTLED);
    assert_int_equal(run_as(fix, &bob, STI_GROUP_RESET, "b", NULL), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "g", "u"), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_false(group_g(fix)->topics[0]->ready);
    pool_give(account, 1);
    reader_await(fix, &r, 2);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_RESET, "e", NULL), STI_OK);
    assert_int_equal(pool_held(account), 0);

    pool_close(account);
}

static void a_topic_without_a_leader_leaves_the_lookups_to_others(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    fix->conf.groups.lookups_max = fix_total_for(fix, 1);
    fix_restart(fix);
    assert_int_equal(fix_create(fix, "t1", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "t2", 1, NULL, NULL), STI_OK);

    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    int32_t *leader = (int32_t *)(uintptr_t)&catalog_find(image, "t1")->partitions[0].leader;
    int32_t before = *leader;
    *leader = -1; /* a single node has no elections */
    assert_int_equal(join_as(fix, &r, &eve, "g", "t?"), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_false(group_find_topic(group_g(fix), "t1")->ready);
    assert_true(group_find_topic(group_g(fix), "t2")->ready);

    *leader = before;
    virtual_host_run(vh, TICK_US);
    assert_true(group_find_topic(group_g(fix), "t1")->ready);

    catalog_unref(image);
}

static void keep_turn(struct sti_task *task)
{
    (void)task;
}

static void a_search_takes_the_turns_of_its_client_until_its_deadline(void **state)
{
    struct fixture *fix = *state;
    struct fair_queue *turns = &((struct broker *)fix->self)->fair_queues.reads;

    turns->per_client_max = 1;
    struct fair_task turn = {.task.run = keep_turn, .client_key = client_key_of(&eve)};
    struct sti_request hurried = eve;
    struct offsets slow, o;
    struct sti_err err;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "g", 0, NULL), STI_OK);

    fair_queue_enter(turns, &turn);
    hurried.deadline_us = sti_now_us(((struct broker *)fix->self)->host) + TICK_US;
    offsets_init(&slow, STI_GROUP_RESET, "g", NULL);
    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&slow, "t", -1, 0);
    offsets_add(&o, "t", -1, 0);
    slow.call.start = o.call.start = (struct sti_group_start){.timestamp_ms = 1, .offset = -1};
    slow.call.request = &hurried;
    o.call.request = &bob;
    assert_int_equal(fix->vt->group_call(fix->self, &slow.call, &err), STI_OK);
    assert_int_equal(offsets_run(fix, &o), STI_OK);

    virtual_host_run(vh, 2 * TICK_US);
    fair_queue_leave(turns, turn.client_key);
    flag_wait(&slow.done, 1);
    assert_int_equal(slow.call.status, STI_E_UNAVAILABLE);
    assert_non_null(strstr(slow.call.err.msg, sti_status_text(STI_E_TIMED_OUT)));
}

static void the_start_offsets_of_a_deleted_group_do_not_reach_its_successor(void **state)
{
    struct fixture *fix = *state;
    struct fair_queue *turns = &((struct broker *)fix->self)->fair_queues.cpu;
    struct fair_task turn = {.task.run = keep_turn, .client_key = client_key_of(&eve)};
    struct reader r;

    turns->per_client_max = 1;
    assert_int_equal(fix_create(fix, "t", 8, NULL, NULL), STI_OK);
    fair_queue_enter(turns, &turn);
    reader_init(&r, "g", "t");
    r.call.request = &eve;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_false(list_is_empty(&turns->waiting)); /* even a small lookup waits for the turn */

    leave(fix, &r);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DELETE, "g", NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "g", 1, NULL), STI_OK); /* it has only two partitions */

    fair_queue_leave(turns, turn.client_key);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(committed(fix, 0), -1);
}

enum { FLOOD = 20 };

struct flood {
    struct fixture *fix;
    struct offsets calls[FLOOD + 1]; /* the last one is bob's */
    unsigned answers, bobs_place;
    struct flag done;
};

static void flood_answered(struct sti_group_call *call)
{
    struct flood *f = call->user;
    f->answers++;
    f->bobs_place = call->request == &bob ? f->answers : f->bobs_place;
    flag_raise(&f->done);
}

/* This runs on the strand of the shard, so all calls must wait. */
static void flood_send(struct sti_group_call *call)
{
    struct flood *f = call->user;
    struct sti_err err;

    for (int i = 0; i <= FLOOD; i++) {
        offsets_init(&f->calls[i], STI_GROUP_OFFSETS, "g", NULL);
        f->calls[i].call.request = i < FLOOD ? &eve : &bob;
        f->calls[i].call.done = flood_answered;
        f->calls[i].call.user = f;
        assert_int_equal(f->fix->vt->group_call(f->fix->self, &f->calls[i].call, &err), STI_OK);
    }
}

static void clients_take_turns_at_a_shard(void **state)
{
    struct flood f = {.fix = *state};
    struct offsets o;
    struct sti_err err;

    assert_int_equal(operate(f.fix, &o, STI_GROUP_OFFSETS), STI_OK);
    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    o.call.done = flood_send;
    o.call.user = &f;
    assert_int_equal(f.fix->vt->group_call(f.fix->self, &o.call, &err), STI_OK);

    flag_wait(&f.done, FLOOD + 1);
    assert_in_range(f.bobs_place, 1, 2);
}

/* Let the shard of "g" write nothing for a while. @return that shard */
static struct group_shard *delay_writes(struct fixture *fix)
{
    const struct broker *broker = fix->self;
    struct group_shard *shard = shard_of_g(fix);
    shard->retry_us = sti_now_us(broker->host) + TICK_US;
    return shard;
}

static void commit_send(struct fixture *fix, struct offsets *o, const struct sti_request *who)
{
    o->call.request = who;
    assert_int_equal(fix->vt->group_call(fix->self, &o->call, NULL), STI_OK);
    virtual_host_run(vh, RETRY_US);
}

static void a_client_with_many_queued_commits_is_throttled(void **state)
{
    enum { ROWS = 1100, CALLS = 4 }; /* two calls exceed GROUP_WRITE_MAX; the last one is bob's */
    static struct sti_group_row *rows[CALLS][ROWS];
    struct fixture *fix = *state;
    struct offsets o[CALLS];
    char note[4000] = "";
    memset(note, 'x', sizeof note - 1);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "g", 0, NULL), STI_OK);

    struct group_shard *shard = delay_writes(fix);
    for (int i = 0; i < CALLS; i++) {
        offsets_init(&o[i], STI_GROUP_COMMIT, "g", NULL);
        offsets_add(&o[i], "t", 0, i);
        o[i].rows[0].metadata = note;

        for (int k = 0; k < ROWS; k++) {
            rows[i][k] = &o[i].rows[0];
        }

        o[i].call.rows = rows[i];
        o[i].call.row_count = i < 2 ? ROWS : 1;
        commit_send(fix, &o[i], i < CALLS - 1 ? &eve : &bob);
    }

    for (int i = 0; i < CALLS; i++) {
        flag_wait(&o[i].done, 1);
        assert_int_equal(o[i].call.status, i == 2 ? STI_E_THROTTLED : STI_OK);
    }

    assert_int_equal(committed(fix, 0), CALLS - 1);
    assert_int_equal(atomic_load(&shard->queued.used), 0);
    commit_send(fix, &o[0], &eve);
    flag_wait(&o[0].done, 2);
    assert_int_equal(sti_batch_builder_count(shard->base.writer.builder),
                     0); /* it has been replaced */
}

struct rewrites {
    struct group_shard *shard;
    struct reader reader;
    struct offsets commit;
    unsigned count, before_commit;
};

/* The large group is stored. Change it and wait for it again, before the next batch is filled. */
static void rewrite(struct sti_group_poll *call)
{
    struct rewrites *w = call->user;
    struct consumer_group *group = group_find(&w->shard->groups, call->group);

    assert_int_equal(call->status, STI_OK);
    w->before_commit += flag_get(&w->commit.done) == 0;

    if (++w->count < 4) {
        group->members[0]->epoch = group->members[0]->join_epoch = ++group->epoch;
        group->members[0]->poll = call;
        group_mark_dirty(w->shard, group);
    }
    flag_raise(&w->reader.done);
}

static void a_large_group_that_keeps_changing_lets_commits_pass(void **state)
{
    enum { NAMES = 5000 };
    static const char *topics[NAMES];
    struct fixture *fix = *state;
    struct rewrites w = {.count = 0};
    char name[240] = "";
    memset(name, 'x', sizeof name - 1);

    for (int i = 0; i < NAMES; i++) {
        topics[i] = name;
    }

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "g", 0, NULL), STI_OK);
    w.shard = delay_writes(fix);
    reader_init(&w.reader, "a", "t");
    w.reader.call.session_timeout_ms = 30000;
    w.reader.call.topics = topics;
    w.reader.call.topic_count = NAMES;
    w.reader.call.done = rewrite;
    w.reader.call.user = &w;
    reader_send(fix, &w.reader);
    offsets_init(&w.commit, STI_GROUP_COMMIT, "g", NULL);
    offsets_add(&w.commit, "t", 0, 2);
    commit_send(fix, &w.commit, &bob);
    flag_wait(&w.reader.done, 4);
    flag_wait(&w.commit.done, 1);
    assert_int_equal(w.commit.call.status, STI_OK);
    assert_int_equal(w.before_commit, 1);
}

/* The shard refuses an unknown member at once, which shows where the poll has run. */
static void a_poll_with_many_topics_leaves_the_callers_thread(void **state)
{
    struct fixture *fix = *state;
    const char *topics[100];
    struct reader r;

    reader_init(&r, "g", "t");
    memcpy(r.id, "unknown", sizeof "unknown");
    assert_int_equal(reader_poll(fix, &r), STI_E_UNKNOWN_MEMBER);

    virtual_host_run(vh, RETRY_US);
    for (int i = 0; i < 100; i++) {
        topics[i] = "t";
    }

    r.call.topics = topics;
    r.call.topic_count = 100;
    reader_send(fix, &r);
    assert_int_equal(flag_get(&r.done), r.polls - 1);

    flag_wait(&r.done, r.polls);
    assert_int_equal(r.call.status, STI_E_UNKNOWN_MEMBER);
}

static void a_commit_with_many_rows_leaves_the_callers_thread(void **state)
{
    struct fixture *fix = *state;
    struct sti_group_row *rows[300];
    struct offsets o;

    assert_int_equal(operate(fix, &o, STI_GROUP_OFFSETS), STI_OK);
    virtual_host_run(vh, RETRY_US);
    offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
    offsets_add(&o, "t", 0, 1);

    for (int i = 0; i < 300; i++) {
        rows[i] = &o.rows[0];
    }

    o.call.member_id = "unknown";
    o.call.rows = rows;
    o.call.row_count = 300;
    assert_int_equal(fix->vt->group_call(fix->self, &o.call, NULL), STI_OK);
    assert_int_equal(flag_get(&o.done), 0);

    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_E_UNKNOWN_MEMBER);
}

static void a_large_shard_pauses_between_searches_for_cancelled_polls(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "g", "t"), STI_OK);
    reader_await(fix, &r, 1);

    struct group_shard *shard = shard_of_g(fix);
    for (int i = 0; i < 1000; i++) { /* empty groups, which must not expire meanwhile */
        char name[16];
        (void)snprintf(name, sizeof name, "%d", i);
        assert_non_null(group_get(&shard->groups, name, NULL));
    }

    shard->expire_us = GROUP_NEVER;
    for (unsigned i = 0; i < 2; i++) {
        reader_send(fix, &r);
        fix->vt->group_poll_cancel(fix->self, &r.call, true);
        virtual_host_run(vh, 100);
        assert_int_equal(flag_get(&r.done), r.polls - i);
    }

    virtual_host_run(vh, GROUP_RETRY_US);
    assert_int_equal(flag_get(&r.done), r.polls);
    assert_int_equal(r.call.status, STI_E_CANCELLED);
}

/* The series of streamit_group_lag_records, by the first letter of the group. */
struct series {
    unsigned count[128];
    double records[128];
};

static void on_series(void *arg, int type, const char *name, const char *labels, const char *help,
                      double value)
{
    struct series *series = arg;
    (void)type;
    (void)help;

    if (strcmp(name, "streamit_group_lag_records") == 0) {
        int letter = labels[strlen("group=\"")] & 127;
        series->count[letter]++;
        series->records[letter] += value;
    }
}

static struct series lag_after_a_round(struct fixture *fix)
{
    const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor, .value = on_series};
    struct sti_collector *collector = &((struct broker *)fix->self)->groups->collector;
    struct series series = {.count = {0}};

    virtual_host_run(vh, 6 * TICK_US);
    collector->collect(collector, &visitor, &series);
    return series;
}

static void clients_divide_the_series_of_lag_and_only_a_large_one_waits(void **state)
{
    struct fixture *fix = *state;
    char name[16];

    fix->conf.topics.metrics_topics_max = 5;
    assert_int_equal(fix_create(fix, "t", 100, NULL, NULL), STI_OK);

    for (int i = 0; i < 3; i++) {
        fix_produce(fix, "t", 99, 1);
    }

    for (int i = 0; i < 20; i++) { /* each shard needs several queries */
        snprintf(name, sizeof name, "e%d", i);
        assert_int_equal(commit_as(fix, &eve, name, 99, NULL), STI_OK);
    }

    struct series series = lag_after_a_round(fix);
    assert_true(series.count['e'] == 5 && series.records['e'] == 10 && series.records['*'] == 30);
    virtual_host_run(vh, 600 * (uint64_t)TICK_US); /* the groups of eve become unused */
    assert_int_equal(commit_as(fix, &bob, "b0", 99, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "b1", 99, NULL), STI_OK);

    struct pool_account *large =
        pool_open(&((struct broker *)fix->self)->limits->retained, eve.principal);
    pool_force(large, 1 << 30);
    series = lag_after_a_round(fix);
    assert_true(series.count['e'] == 3 && series.count['b'] == 2 && series.records['*'] == 34);

    fix_produce(fix, "t", 99, 1);
    series = lag_after_a_round(fix);
    assert_true(series.records['e'] == 6 && series.records['b'] == 6);

    pool_give(large, 1 << 30);
    pool_close(large);
    assert_int_equal(run_as(fix, &bob, STI_GROUP_DELETE, "b0", NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "b2", 99, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "b3", 99, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "b4", 99, NULL), STI_OK);

    series = lag_after_a_round(fix);
    assert_true(series.count['e'] == 3 && series.count['b'] == 2 && series.count['*'] == 1);
}

static void unused_groups_neither_hide_nor_delay_the_lag_of_others(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    fix->conf.topics.metrics_topics_max = 2;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 1);
    for (char name[] = "u0"; name[1] <= '9'; name[1]++) {
        assert_int_equal(commit_as(fix, &eve, name, 0, NULL), STI_OK);
    }

    /* This stands for millions of offsets. */
    struct pool_account *large =
        pool_open(shard_of_g(fix)->groups.pool->limits.companion, eve.principal);
    pool_force(large, 1 << 30);
    virtual_host_run(vh, 600 * (uint64_t)TICK_US);
    pool_give(large, 1 << 30);
    pool_close(large);

    for (char name[] = "r0"; name[1] <= '9'; name[1]++) {
        assert_int_equal(commit_as(fix, &eve, name, 0, NULL), STI_OK);
    }
    assert_int_equal(commit_as(fix, &eve, "members", 0, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r, &eve, "members", "t"), STI_OK);

    struct series series = lag_after_a_round(fix);
    assert_int_equal(series.count['m'], 1);
    assert_int_equal(series.count['r'], 1);
    assert_int_equal(series.count['u'], 0);
}

/* The restart with a lower limit stands for a node that inherits the groups of another one. */
static void abandoned_groups_do_not_stop_a_group_in_use(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    assert_int_equal(fix_create(fix, "t", 8, NULL, NULL), STI_OK);
    for (char name[] = "a"; name[0] <= 'z'; name[0]++) {
        assert_int_equal(commit_as(fix, &eve, name, 0, NULL), STI_OK);
    }

    fix->conf.groups.bytes_max = (int64_t)held(fix, &eve) * 4 / 3; /* it holds 1.5 shares */
    fix->conf.limits.retained_bytes_max = fix->conf.groups.bytes_max;
    fix_restart(fix);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(commit_as(fix, &eve, "new", 0, NULL), STI_E_RESOURCE_EXHAUSTED);

    assert_int_equal(join_as(fix, &r, &eve, "g", "t"), STI_OK);
    reader_await(fix, &r, 8);
    assert_int_equal(commit_as(fix, &bob, "other", 0, NULL), STI_OK);
}

static void tombstones_count_while_they_wait(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 8, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "g", 7, NULL), STI_OK);
    struct group_shard *shard = shard_of_g(fix);
    shard->retry_us = GROUP_NEVER; /* no write begins */
    assert_int_equal(fix_delete(fix, "t"), STI_OK);

    virtual_host_run(vh, TICK_US);
    uint64_t waiting = held(fix, &eve);
    shard->retry_us = 0;
    virtual_host_run(vh, TICK_US);
    assert_int_equal(waiting - held(fix, &eve), group_topic_cost("t", 1));
}

enum { LARGE = 3 };
static struct reader large_readers[LARGE];

/* Count the large groups that are stored, in the unsigned at `user`. */
static void count_stored(struct sti_group_call *call)
{
    for (int i = 0; i < LARGE; i++) {
        *(unsigned *)call->user += flag_get(&large_readers[i].done);
    }
}

/* Each group of eve fills a batch. Bob's deletion does not wait for all, but his call in the last
 * one follows its change. */
static void owners_take_turns_and_a_group_keeps_its_order(void **state)
{
    enum { NAMES = 5000 };
    static const char *topics[NAMES], *const names[LARGE] = {"k", "m", "g"}; /* of one shard */
    struct fixture *fix = *state;
    struct offsets o[2];
    unsigned stored[2] = {0};
    char name[240] = "";
    memset(name, 'x', sizeof name - 1);

    for (int i = 0; i < NAMES; i++) {
        topics[i] = name;
    }

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "g", 0, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &bob, "i", 0, NULL), STI_OK);

    struct group_shard *shard = shard_of_g(fix);
    shard->retry_us = GROUP_NEVER;

    for (int i = 0; i < LARGE; i++) {
        struct reader *r = &large_readers[i];
        reader_init(r, names[i], "t");
        r->call.request = &eve;
        r->call.session_timeout_ms = 30000;
        r->call.topics = topics;
        r->call.topic_count = NAMES;
        reader_send(fix, r);
        virtual_host_run(vh, RETRY_US);
    }

    offsets_init(&o[0], STI_GROUP_DELETE, "i", NULL);
    offsets_init(&o[1], STI_GROUP_DELETE_OFFSETS, "g", NULL);
    o[1].call.flags = STI_GROUP_KAFKA;
    offsets_add(&o[1], "t", 0, 0);

    for (int i = 0; i < 2; i++) {
        o[i].call.done = count_stored;
        o[i].call.user = &stored[i];
        commit_send(fix, &o[i], &bob);
    }

    shard->retry_us = 0;
    virtual_host_run(vh, TICK_US);
    flag_wait(&large_readers[LARGE - 1].done, 1);
    assert_true(o[0].call.status == STI_OK && o[1].call.status == STI_OK);
    assert_null(group_find(&shard->groups, "i"));
    assert_int_equal(stored[0], 1);
    assert_int_equal(stored[1], LARGE);
}

static void only_one_load_at_a_time_exceeds_the_limit(void **state)
{
    struct fixture *fix = *state;
    struct group_shard other;

    assert_int_equal(fix_create(fix, "t", 20, NULL, NULL), STI_OK);
    for (int32_t i = 0; i < 20; i++) {
        assert_int_equal(commit_as(fix, &eve, "g", i, NULL), STI_OK);
    }

    fix->conf.limits.retained_bytes_max = 1000;
    fix_restart(fix);
    assert_int_equal(committed(fix, 19), 1);

    struct broker_groups *groups = ((struct broker *)fix->self)->groups;
    atomic_store(&groups->overdrawing, &other);
    struct group_shard *shard = shard_of_g(fix);
    shard->base.replay.records = 0;
    assert_int_equal(shard->base.replay.apply(&shard->base.replay, NULL, NULL, NULL),
                     STI_E_THROTTLED);

    shard->base.leader_epoch--; /* the next tick loads again */
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(shard->base.state, COORDINATOR_LOADING);

    atomic_store(&groups->overdrawing, NULL);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(committed(fix, 19), 1);
    assert_null(atomic_load(&groups->overdrawing));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_client_at_its_limit_adds_nothing_and_can_free_state),
        TEST(new_partitions_do_not_take_a_member_beyond_its_limit),
        TEST(one_client_cannot_use_up_the_members),
        TEST(the_offsets_topic_is_created_beyond_the_limits),
        TEST(loaded_state_beyond_a_limit_does_not_stop_another_client),
        TEST(members_that_were_never_matched_are_limited_after_a_load),
        TEST(a_release_in_parts_needs_quota),
        TEST(frequent_ticks_do_not_refresh_a_waiting_group),
        TEST(a_join_writes_what_has_changed_and_counts_against_the_quota),
        TEST(a_join_without_room_for_its_topics_does_not_change_the_group),
        TEST(a_throttled_member_keeps_its_session),
        TEST(the_queries_of_a_client_are_limited),
        TEST(a_listing_does_not_pay_for_hidden_groups),
        TEST(the_lookups_of_a_client_are_limited),
        TEST(a_topic_without_a_leader_leaves_the_lookups_to_others),
        TEST(a_search_takes_the_turns_of_its_client_until_its_deadline),
        TEST(the_start_offsets_of_a_deleted_group_do_not_reach_its_successor),
        TEST(clients_take_turns_at_a_shard),
        TEST(only_one_load_at_a_time_exceeds_the_limit),
        TEST(clients_divide_the_series_of_lag_and_only_a_large_one_waits),
        TEST(unused_groups_neither_hide_nor_delay_the_lag_of_others),
        TEST(abandoned_groups_do_not_stop_a_group_in_use),
        TEST(tombstones_count_while_they_wait),
        TEST(owners_take_turns_and_a_group_keeps_its_order),
        TEST(a_large_shard_pauses_between_searches_for_cancelled_polls),
        TEST(a_client_with_many_queued_commits_is_throttled),
        TEST(a_large_group_that_keeps_changing_lets_commits_pass),
        TEST(a_poll_with_many_topics_leaves_the_callers_thread),
        TEST(a_commit_with_many_rows_leaves_the_callers_thread),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
