/* test_groups.c -- consumer groups on one node: members, offsets, and what survives a restart. */
#include <malloc.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/groups/admission.h"
#include "broker/groups/shard.h"
#include "group_fixture.h"

static void one_member_reads_everything_and_a_restart_keeps_its_offsets(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 1, 10);
    reader_init(&r, "g", "t");
    reader_await(fix, &r, 3);
    assert_int_equal(r.rows[1].offset, 0);
    assert_int_equal(commit(fix, &r, 1, 7), STI_OK);
    assert_int_equal(committed(fix, 1), 7);
    assert_int_equal(committed(fix, 0), 0);

    fix_restart(fix);
    assert_int_equal(committed(fix, 1), 7);

    /* The member and its partitions survive the restart. */
    assert_int_equal(commit(fix, &r, 1, 8), STI_OK);
    r.call.session_timeout_ms = 1000;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_true(r.call.unchanged);
    assert_int_equal(committed(fix, 1), 8);
}

static void a_second_member_gets_partitions_after_the_first_releases_them(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b;

    assert_int_equal(fix_create(fix, "t", 4, NULL, NULL), STI_OK);
    reader_init(&a, "g", "t");
    reader_init(&b, "g", "t");
    reader_await(fix, &a, 4);
    assert_int_equal(reader_poll(fix, &b), STI_OK);
    assert_int_equal(b.call.assigned_count, 0);

    reader_await(fix, &a, 2);
    reader_send(fix, &a);
    reader_await(fix, &b, 2);
    assert_int_equal(commit(fix, &b, b.rows[0].partition, 5), STI_OK);
    assert_int_equal(commit(fix, &a, b.rows[0].partition, 4), STI_E_FENCED);

    fix->vt->group_poll_cancel(fix->self, &a.call, true);
    flag_wait(&a.done, a.polls);
    assert_int_equal(a.call.status, STI_E_CANCELLED);

    reader_await(fix, &b, 4); /* a's session expires */
    assert_int_equal(reader_poll(fix, &a), STI_E_UNKNOWN_MEMBER);
}

static void a_member_with_another_assignment_gets_the_stored_one(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    reader_init(&r, "g", "t");
    reader_await(fix, &r, 2);
    fix_restart(fix);
    r.call.owned_count = 1; /* as if a lost record had given it only this one in the same epoch */
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_false(r.call.unchanged);
    assert_int_equal(r.call.assigned_count, 2);
}

static void a_static_member_keeps_its_partitions_over_a_restart(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b, again;

    fix->conf.groups.members_max = 2; /* the static member rejoins a full group */
    assert_int_equal(fix_create(fix, "t", 4, NULL, NULL), STI_OK);
    reader_init(&a, "g", "t");
    a.call.instance_id = "one";
    reader_init(&b, "g", "t");
    reader_await(fix, &a, 4);
    assert_int_equal(reader_poll(fix, &b), STI_OK);

    reader_await(fix, &a, 2);
    reader_send(fix, &a);
    reader_await(fix, &b, 2);
    int32_t epoch = b.epoch;
    reader_init(&again, "g", "t");
    again.call.instance_id = "one";
    reader_await(fix, &again, 2);
    assert_int_equal(again.rows[0].partition, a.rows[0].partition);

    flag_wait(&a.done, a.polls);
    assert_int_equal(a.call.status, STI_E_FENCED);
    assert_int_equal(reader_poll(fix, &a), STI_E_FENCED);

    reader_send(fix, &b); /* the assignment of b does not change */
    fix->vt->group_poll_cancel(fix->self, &b.call, true);
    flag_wait(&b.done, b.polls);
    assert_int_equal(b.epoch, epoch);
}

static void the_patterns_of_a_member_have_a_limited_length(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    const char *topics[27];

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    topics[0] = "t";

    for (int i = 1; i < 27; i++) {
        topics[i] = "*aaaaaaaaaaaaaaaaa*b"; /* 25 of them have 500 characters */
    }

    reader_init(&r, "g", "t");
    r.call.topics = topics;
    r.call.topic_count = 27;
    assert_int_equal(reader_poll(fix, &r), STI_E_INVALID_ARGUMENT);

    r.call.topic_count = 26;
    reader_await(fix, &r, 1);
}

static void a_large_machine_still_limits_the_names_of_a_subscription(void **state)
{
    struct fixture *fix = *state;

    fix_stop(fix);
    fix->node.memory_bytes_max = UINT64_C(512) << 30;
    fix_start(fix);
    assert_int_equal(group_names_max(fix->self), 65536);

    fix_stop(fix);
    fix->conf.topics.topics_max = 100000;
    fix_start(fix);
    assert_int_equal(group_names_max(fix->self), 100000);
}

/* The topic names are in one record, which must fit into one message between nodes. */
static void the_members_of_a_group_subscribe_to_a_limited_number_of_topics(void **state)
{
    enum { LONG = 40000 };
    struct fixture *fix = *state;
    struct reader r;
    char name[STI_TOPIC_NAME_MAX + 1];
    const char **topics = calloc(LONG + 1, sizeof(*topics));
    assert_non_null(topics);

    memset(name, 'x', sizeof name - 1);
    name[sizeof name - 1] = '\0';
    topics[0] = "t";

    for (int i = 1; i <= LONG; i++) {
        topics[i] = name;
    }

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    reader_init(&r, "g", "t");
    r.call.topics = topics;
    r.call.topic_count = GROUP_NAMES_MAX + 1;
    assert_int_equal(reader_poll(fix, &r), STI_E_INVALID_ARGUMENT);

    fix->conf.topics.topics_max = LONG + 1;
    fix_restart(fix);
    r.call.topic_count = LONG + 1;
    assert_int_equal(reader_poll(fix, &r), STI_E_RESOURCE_EXHAUSTED);

    r.call.topic_count = LONG / 2;
    reader_await(fix, &r, 1);
    r.call.topic_count = LONG + 1; /* the limit also applies to a changed subscription */
    assert_int_equal(reader_poll(fix, &r), STI_E_RESOURCE_EXHAUSTED);

    r.call.topic_count = 1;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    free(topics);
}

static void offsets_are_set_only_while_nobody_reads(void **state)
{
    struct fixture *fix = *state;
    struct offsets o;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    fix_produce(fix, "t", 1, 4);
    reader_init(&r, "g", "t");
    r.call.start.timestamp_ms = STI_OFFSET_LATEST;
    reader_await(fix, &r, 2);
    assert_int_equal(r.rows[0].offset, 10);
    assert_int_equal(r.rows[1].offset, 4);

    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&o, "t", -1, 0);
    o.call.start = (struct sti_group_start){.offset = 6};
    assert_int_equal(offsets_run(fix, &o), STI_E_PRECONDITION);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_E_PRECONDITION);
    assert_int_equal(operate(fix, &o, STI_GROUP_DELETE), STI_E_PRECONDITION);

    leave(fix, &r);

    /* The second partition has fewer records. */
    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&o, "t", -1, 0);
    o.call.start = (struct sti_group_start){.offset = 6};
    o.call.flags = STI_GROUP_VALIDATE_ONLY;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.count, 2);
    assert_int_equal(o.out[0].offset, 6);
    assert_int_equal(o.out[1].offset, 4);
    assert_int_equal(committed(fix, 0), 10);

    o.call.flags = 0;
    o.done.raised = 0;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(committed(fix, 0), 6);

    /* Reset to a timestamp. All records have this timestamp. */
    o.call.start = (struct sti_group_start){.timestamp_ms = 1000, .offset = -1};
    o.done.raised = 0;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(committed(fix, 0), 0);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.state, STI_GROUP_EMPTY);
    assert_int_equal(o.count, 2);
    assert_int_equal(o.out[0].end, 10);
    assert_true(o.out[0].lag_ms > 0);

    /* Kafka's description has the partitions, and reads none of their logs. */
    offsets_init(&o, STI_GROUP_DESCRIBE, "g", NULL);
    o.call.flags = STI_GROUP_KAFKA;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.count, 2);
    assert_int_equal(o.out[0].offset, 0);
    assert_int_equal(o.out[0].end, -1);

    assert_int_equal(operate(fix, &o, STI_GROUP_LIST), STI_OK);
    assert_string_equal(o.name, "g");
    assert_int_equal(operate(fix, &o, STI_GROUP_DELETE), STI_OK);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_E_NOT_FOUND);
    assert_int_equal(committed(fix, 0), -1);

    fix_restart(fix);
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(operate(fix, &o, STI_GROUP_LIST), STI_OK);
    assert_int_equal(o.call.group_count, 0);
}

static void a_false_base_timestamp_does_not_hide_the_lag(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 1000);
    produce_rebase(&p, INT64_MAX / 2);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);

    produce_fini(&p);
    assert_int_equal(commit(fix, NULL, 0, 0), STI_OK);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_true(o.out[0].lag_ms > 0);
}

static void a_group_follows_its_topics(void **state)
{
    struct fixture *fix = *state;
    struct offsets o;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    reader_init(&r, "g", "?");
    r.call.start.timestamp_ms = STI_OFFSET_LATEST;
    reader_await(fix, &r, 1);
    assert_int_equal(r.rows[0].offset, 10);

    uint8_t old[16];
    memcpy(old, r.rows[0].topic_id, sizeof old);
    assert_int_equal(fix_alter(fix, "t", 3, NULL, NULL), STI_OK);

    reader_await(fix, &r, 3);
    assert_int_equal(r.rows[0].offset, 10);
    assert_int_equal(r.rows[2].offset, 0);  /* read from the beginning: nothing is skipped */
    assert_int_equal(committed(fix, 2), 0); /* the start is stored, so the lag is known */
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);

    fix_produce(fix, "u", 0, 5);
    reader_await(fix, &r, 4);
    assert_string_equal(r.rows[3].topic, "u");
    assert_int_equal(r.rows[3].offset, 0); /* it was subscribed to before it had records */
    assert_int_equal(fix_delete(fix, "u"), STI_OK);

    reader_await(fix, &r, 3);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    do {
        reader_await(fix, &r, 1);
    } while (memcmp(old, r.rows[0].topic_id, sizeof old) == 0);

    assert_int_equal(r.rows[0].offset, 0);
    offsets_init(&o, STI_GROUP_COMMIT, "g", &r);
    offsets_add(&o, "t", 0, 5);
    memcpy(o.rows[0].topic_id, old, sizeof old);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.rows[0].status, STI_E_UNKNOWN_TOPIC);
}

/* Join with "latest", wait for `count` partitions and leave. @return the offset of one partition */
static int64_t start_offset(struct fixture *fix, const char *topics, uint32_t count,
                            const char *topic, int32_t partition)
{
    struct reader r;
    int64_t offset = -1;

    reader_init(&r, "g", topics);
    r.call.start.timestamp_ms = STI_OFFSET_LATEST;
    reader_await(fix, &r, count);

    for (uint32_t i = 0; i < count; i++) {
        bool that = strcmp(r.rows[i].topic, topic) == 0 && r.rows[i].partition == partition;
        offset = that ? r.rows[i].offset : offset;
    }

    leave(fix, &r);
    return offset;
}

/* "Latest" applies only to topics that existed before the group subscribed to them. */
static void a_group_skips_nothing_while_it_has_no_members(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "a1", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "a1", 0, 10);
    assert_int_equal(start_offset(fix, "a*", 1, "a1", 0), 10);

    reader_init(&r, "g", "c"); /* which does not exist */
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    leave(fix, &r);
    assert_int_equal(fix_alter(fix, "a1", 2, NULL, NULL), STI_OK);

    fix_produce(fix, "a1", 1, 4);
    for (int i = 0; i < 3; i++) {
        static const char *const created[] = {"a2", "b", "c"};
        assert_int_equal(fix_create(fix, created[i], 1, NULL, NULL), STI_OK);
        fix_produce(fix, created[i], 0, 5);
    }

    fix_restart(fix);
    assert_int_equal(start_offset(fix, "a*", 3, "a1", 0), 10);
    assert_int_equal(start_offset(fix, "a*", 3, "a1", 1), 0);
    assert_int_equal(start_offset(fix, "a*", 3, "a2", 0), 0);
    assert_int_equal(start_offset(fix, "b", 1, "b", 0), 5);
    assert_int_equal(start_offset(fix, "c", 1, "c", 0), 0);
    assert_int_equal(fix_delete(fix, "b"), STI_OK);
    assert_int_equal(fix_create(fix, "b", 1, NULL, NULL), STI_OK);

    fix_produce(fix, "b", 0, 5);
    assert_int_equal(start_offset(fix, "b", 1, "b", 0), 0);
}

static void only_the_coordinator_answers(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    reader_init(&r, "g", "t");
    reader_await(fix, &r, 3);
    assert_int_equal(commit(fix, &r, 1, 7), STI_OK);

    reader_send(fix, &r);
    fix_role(fix, BROKER_OFFSETS_TOPIC, 0, 2, 1);
    fix_role(fix, BROKER_OFFSETS_TOPIC, 1, 2, 1);
    flag_wait(&r.done, r.polls);
    assert_true(r.call.status == STI_E_COORDINATOR_MOVED || r.call.status == STI_E_UNAVAILABLE);

    fix_role(fix, BROKER_OFFSETS_TOPIC, 0, 1, 1);
    fix_role(fix, BROKER_OFFSETS_TOPIC, 1, 1, 1);

    /* The coordinator has reloaded the group, and the member keeps its partitions. */
    assert_int_equal(commit(fix, &r, 1, 8), STI_OK);
    assert_int_equal(committed(fix, 1), 8);
}

static void clients_cannot_change_the_offsets_topic(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
    assert_int_equal(fix_delete(fix, BROKER_OFFSETS_TOPIC), STI_E_INVALID_ARGUMENT);
    assert_int_equal(fix_alter(fix, BROKER_OFFSETS_TOPIC, 5, NULL, NULL), STI_E_INVALID_ARGUMENT);

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, BROKER_OFFSETS_TOPIC, 0, 1, 10, 1000);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_INVALID_ARGUMENT);
    produce_fini(&p);
}

static void offsets_are_kept_on_durable_storage(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    /* The default is now an instance that is not known to be durable. */
    const char *storage = fix->conf.defaults.storage;
    fix->conf.defaults.storage = "storage_memory";
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    fix->conf.defaults.storage = storage;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, BROKER_OFFSETS_TOPIC);
    assert_string_equal(catalog_setting(topic, "storage", NULL), "storage_mmap");
    assert_string_equal(catalog_setting(topic, "flush.policy", NULL), "commit");

    catalog_unref(image);
}

static void a_group_commits_on_a_full_disk(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    FAKE_SET(fix->fs, space_free, 8 << 20);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_E_DISK_FULL);

    reader_init(&r, "g", "t"); /* the first group also creates the offsets topic */
    reader_await(fix, &r, 1);
    assert_int_equal(commit(fix, &r, 0, 7), STI_OK);
    assert_int_equal(committed(fix, 0), 7);
}

static void a_member_learns_why_its_group_cannot_be_stored(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(committed(fix, 0), -1);
    FAKE_SET(fix->fs, append_refuse, STI_E_DISK_FULL);
    reader_init(&r, "g", "t");
    assert_int_equal(reader_poll(fix, &r), STI_OK); /* the member needs its id */
    assert_true(r.call.unchanged);

    reader_send(fix, &r);
    flag_wait(&r.done, r.polls);
    assert_int_equal(r.call.status, STI_E_UNAVAILABLE);
    assert_non_null(strstr(r.call.err.msg, "not stored"));

    FAKE_SET(fix->fs, append_refuse, STI_OK);
    reader_await(fix, &r, 1);
}

/* Send the first poll of a member. It waits, because the followers do not confirm the group. */
static void begin_join(struct fixture *fix, struct reader *r, const char *instance_id)
{
    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    assert_int_equal(committed(fix, 0), -1);

    fix->fr->hold = true;
    reader_init(r, "g", "t");
    r->call.instance_id = instance_id;
    reader_send(fix, r);
    virtual_host_run(vh, RETRY_US);
}

/* The coordinator moves away and back, and loads the member from its log. */
static void move_coordinator(struct fixture *fix)
{
    for (int32_t leader = 2; leader >= 1; leader--) {
        fix_role(fix, BROKER_OFFSETS_TOPIC, 0, leader, 1);
        fix_role(fix, BROKER_OFFSETS_TOPIC, 1, leader, 1);
        virtual_host_run(vh, RETRY_US);
        fix->fr->hold = false;
    }
}

/* The next poll adds no second member. */
static void assert_only_member(struct fixture *fix, struct reader *r)
{
    struct offsets o;

    assert_int_equal(reader_poll(fix, r), STI_OK);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.members, 1);
    reader_await(fix, r, 3);
}

static void a_member_joins_once_while_the_coordinator_moves(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    begin_join(fix, &r, "");
    move_coordinator(fix);
    flag_wait(&r.done, r.polls);
    assert_only_member(fix, &r);
}

static void a_member_joins_once_while_its_listener_drains(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    begin_join(fix, &r, "");
    fix->vt->group_poll_cancel(fix->self, &r.call, false);
    flag_wait(&r.done, r.polls);
    move_coordinator(fix);
    assert_only_member(fix, &r);
}

static void a_static_member_joins_again_after_the_coordinator_has_moved(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    begin_join(fix, &r, "static");
    move_coordinator(fix);
    flag_wait(&r.done, r.polls);
    assert_string_equal(r.id, "");
    assert_only_member(fix, &r);
}

static void offsets_expire_when_nobody_has_used_them(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
    fix->conf.groups.keeps_expired = false;
    fix->conf.groups.retention_ms = 1;
    virtual_host_run(vh, 2 * TICK_US); /* the first tick only refreshes the new group */
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(expired_groups, 1);
}

static void offsets_do_not_expire_while_they_are_stored(void **state)
{
    struct fixture *fix = *state;
    struct offsets o;
    struct sti_err err;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    assert_int_equal(committed(fix, 0), -1);

    FAKE_SET(fix->fs, hold_topic, BROKER_OFFSETS_TOPIC);
    FAKE_SET(fix->fs, hold_appends, true);
    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&o, "t", -1, 0);
    o.call.start = (struct sti_group_start){.offset = 6};
    assert_int_equal(fix->vt->group_call(fix->self, &o.call, &err), STI_OK);

    virtual_host_run(vh, TICK_US);
    FAKE_SET(fix->fs, hold_appends, false);
    fake_storage_release_appends(fix->fs);
    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_OK);
    assert_int_equal(committed(fix, 0), 6);
    assert_int_equal(expired_groups, 0);
}

/* The timer must also start for a group without members in a shard that was idle. */
static void deleting_a_topic_deletes_its_offsets(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(committed(fix, 0), -1);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(commit(fix, NULL, 0, 5), STI_OK);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);
}

/* No timer runs between the steps, so the group has not dropped the deleted topic yet. */
static void a_recreated_topic_has_no_offsets_and_accepts_a_commit_at_once(void **state)
{
    struct fixture *fix = *state;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(committed(fix, 0), -1);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(commit(fix, NULL, 0, 5), STI_OK);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.count, 0);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(committed(fix, 0), 1);
    fix_restart(fix);
    assert_int_equal(committed(fix, 0), 1);
}

static void (*real_strand_post)(void *ctx, struct sti_strand *strand, struct sti_task *task);
static struct sti_strand *holding; /* the next task for this strand is held */
static struct sti_task *held;

static void post_or_hold(void *ctx, struct sti_strand *strand, struct sti_task *task)
{
    if (strand == holding) {
        holding = NULL;
        held = task;
    } else {
        real_strand_post(ctx, strand, task);
    }
}

static void a_reset_fails_if_its_topic_is_deleted_after_the_lookup(void **state)
{
    struct fixture *fix = *state;
    struct offsets o;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 3, NULL, NULL), STI_OK);
    assert_int_equal(committed(fix, 0), -1);
    virtual_host_run(vh, TICK_US);
    real_strand_post = fix->host.strand_post;
    fix->host.strand_post = post_or_hold;
    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&o, "t", -1, 0);
    assert_int_equal(fix->vt->group_call(fix->self, &o.call, NULL), STI_OK);

    holding = &shard_of_g(fix)->base.strand;
    virtual_host_run(vh, RETRY_US);
    assert_true(held != NULL && flag_get(&o.done) == 0);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit(fix, NULL, 0, 5), STI_OK);

    real_strand_post(fix->host.ctx, &shard_of_g(fix)->base.strand, held);
    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_E_UNKNOWN_TOPIC);

    reader_init(&r, "g", "t");
    reader_await(fix, &r, 1);
    fix_restart(fix);
    assert_int_equal(committed(fix, 0), 5);
}

/* A group is written before the commits that wait. A load takes the last topic ID for the
 * newest. */
static void a_waiting_commit_of_a_deleted_topic_is_not_written(void **state)
{
    static struct sti_group_heartbeat heartbeat = {.struct_size = sizeof heartbeat};
    struct fixture *fix = *state;
    struct offsets o;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    reader_init(&r, "g", "t");
    snprintf(r.id, sizeof r.id, "k");
    r.call.heartbeat = &heartbeat;
    reader_await(fix, &r, 1);
    shard_of_g(fix)->retry_us = sti_now_us(&fix->host) + 2 * TICK_US;
    offsets_init(&o, STI_GROUP_COMMIT, "g", &r);
    offsets_add(&o, "t", 0, 7);
    assert_int_equal(fix->vt->group_call(fix->self, &o.call, NULL), STI_OK);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);

    flag_wait(&o.done, 1);
    virtual_host_run(vh, 3 * TICK_US);
    assert_int_equal(reader_poll(fix, &r), STI_E_UNKNOWN_EPOCH); /* it has missed the deletion */

    r.epoch = 0;
    reader_await(fix, &r, 2);
    fix_restart(fix);
    assert_int_equal(commit(fix, &r, 0, 1), STI_OK);
}

static int delete_offsets(struct fixture *fix, const char *topic)
{
    struct offsets o;
    offsets_init(&o, STI_GROUP_DELETE_OFFSETS, "g", NULL);
    offsets_add(&o, topic, 0, -1);
    return offsets_run(fix, &o);
}

static void the_offsets_of_a_topic_that_was_left_are_deleted(void **state)
{
    struct fixture *fix = *state;
    struct offsets o;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    assert_int_equal(commit(fix, NULL, 0, 3), STI_OK);

    reader_init(&r, "g", "u");
    r.call.session_timeout_ms = 60000;
    reader_await(fix, &r, 1);
    assert_int_equal(delete_offsets(fix, "u"), STI_E_PRECONDITION);
    assert_int_equal(delete_offsets(fix, "t"), STI_OK);
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(delete_offsets(fix, "t"), STI_E_NOT_FOUND);
    assert_int_equal(start_offset(fix, "t", 1, "t", 0), 10); /* "latest" applies again */

    /* The new offset expires, but not that of the idle topic which the member reads. */
    fix->conf.groups.keeps_expired = false;
    fix->conf.groups.retention_ms = 10000;
    virtual_host_run(vh, 5 * TICK_US);
    assert_int_equal(committed(fix, 0), 10);

    virtual_host_run(vh, 5 * TICK_US);
    assert_int_equal(committed(fix, 0), -1);
    fix_restart(fix);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.count, 1);
    assert_int_equal(o.out[0].offset, 0);
}

static void a_group_starts_while_a_partition_has_no_leader(void **state)
{
    struct fixture *fix = *state;
    struct reader r, all;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    fix_produce(fix, "t", 0, 10);
    fix_produce(fix, "t", 1, 4);
    fix_role(fix, "t", 1, 2, 1); /* the metadata still names a leader, so the groups wait first */
    reader_init(&r, "g", "t");
    r.call.session_timeout_ms = 60000;
    r.call.start.timestamp_ms = STI_OFFSET_LATEST;
    reader_await(fix, &r, 1);
    assert_int_equal(r.rows[0].offset, 10);
    assert_int_equal(committed(fix, 1), -1);

    reader_init(&all, "from-the-beginning", "t");
    reader_await(fix, &all, 2);
    fix_role(fix, "t", 1, 1, 1);
    reader_await(fix, &r, 2);
    assert_int_equal(r.rows[1].offset, 4);
}

/* ---- many members ---- */

enum { MANY = 100, MANY_PARTITIONS = 1000, MEMORY_MAX = 4096 };

struct many;

struct one {
    struct sti_group_poll call;
    struct many *many;
    const char *topics[1];
    const struct sti_group_row *owned[MANY_PARTITIONS];
    struct sti_group_row rows[MANY_PARTITIONS];
    char id[40];
    uint32_t count;
};

struct many {
    struct fixture *fix;
    struct one all[MANY];
    bool over;
    uint32_t ended, answers;
};

static void one_send(struct one *o)
{
    struct sti_err err;
    o->call.member_id = o->id;
    memset(o->call.state, 0, sizeof o->call.state);
    assert_int_equal(o->many->fix->vt->group_poll(o->many->fix->self, &o->call, &err), STI_OK);
}

/* Poll again at once, like a client that releases revoked partitions immediately. */
static void one_polled(struct sti_group_poll *call)
{
    struct one *o = call->user;

    o->many->answers++;
    if (call->status == STI_OK && !call->unchanged) {
        for (uint32_t i = 0; i < call->assigned_count; i++) {
            o->rows[i] = *call->assigned[i];
            o->rows[i].topic = "t";
            o->owned[i] = &o->rows[i];
        }
        call->owned_count = call->assigned_count;
        o->count = call->assigned_count;
    }

    if (call->status == STI_OK) {
        snprintf(o->id, sizeof o->id, "%s", call->member);
        call->member_epoch = call->epoch;
    }

    if (o->many->over) {
        o->many->ended++;
    } else {
        one_send(o);
    }
}

/* The heap in use, without the stored records. The allocators of sanitizers are not counted. */
static int64_t memory_used(struct fixture *fix)
{
    return (int64_t)mallinfo2().uordblks - fake_storage_get(fix->fs, &fix->fs->memory);
}

static void a_hundred_members_settle(void **state)
{
    struct fixture *fix = *state;
    struct many *many = calloc(1, sizeof *many);

    assert_non_null(many);
    many->fix = fix;
    assert_int_equal(fix_create(fix, "t", MANY_PARTITIONS, NULL, NULL), STI_OK);
    assert_int_equal(commit(fix, NULL, 0, 1), STI_OK); /* the offsets topic is there */

    int64_t memory = memory_used(fix);
    for (int i = 0; i < MANY; i++) {
        struct one *o = &many->all[i];
        o->many = many;
        o->topics[0] = "t";
        o->call = (struct sti_group_poll){.struct_size = sizeof o->call,
                                          .group = "many",
                                          .instance_id = "",
                                          .topics = o->topics,
                                          .topic_count = 1,
                                          .owned = o->owned,
                                          .start = {.offset = -1},
                                          .done = one_polled,
                                          .user = o};
        one_send(o);
    }

    for (int settled = 0; settled < MANY;) {
        virtual_host_run(vh, RETRY_US);
        settled = 0;
        for (int i = 0; i < MANY; i++) {
            settled += many->all[i].count == MANY_PARTITIONS / MANY;
        }
    }

    print_message("%d members have %d partitions after %u answers\n", MANY, MANY_PARTITIONS,
                  many->answers);
    memory = (memory_used(fix) - memory) / MANY;
    print_message("%lld bytes for each of them, without its connection\n", (long long)memory);
    assert_true(memory <= MEMORY_MAX);

    many->over = true;
    fix_stop(fix); /* answers the waiting polls */
    assert_int_equal(many->ended, MANY);

    free(many);
}

/* The creation of the offsets topic never commits, as in a cluster without a quorum. */
static void a_stop_does_not_wait_for_the_offsets_topic(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    FAKE_SET(fix->fm, hold, true);
    reader_init(&r, "g", "t");
    reader_send(fix, &r);
    flag_wait(&r.done, 1);
    assert_int_equal(r.call.status, STI_E_UNAVAILABLE);
    assert_int_equal(fix->fm->held_count, 1);
    fix_stop(fix);
}

static void a_draining_node_loads_no_groups(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    struct sti_err err;

    FAKE_SET(fix->fs, hold_opens, true);
    reader_init(&r, "g", "t");
    reader_send(fix, &r); /* creates the offsets topic, whose partitions open after the drain */
    flag_wait(&r.done, 1);
    virtual_host_run(vh, 100000);
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 1000, &err), STI_OK);

    FAKE_SET(fix->fs, hold_opens, false);
    virtual_host_run(vh, 100000);
    const struct broker *broker = fix->self;
    assert_null(broker->groups->coordinator.shards[0]);
    assert_null(broker->groups->coordinator.shards[1]);
}

static struct consumer_group *group_g(struct fixture *fix)
{
    struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    assert_non_null(group);
    return group;
}

static void a_group_starts_its_epochs_again_before_they_overflow(void **state)
{
    static const int32_t epochs[] = {GROUP_EPOCH_MAX, INT32_MAX};
    struct fixture *fix = *state;
    struct reader a, b;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    reader_init(&a, "g", "t");
    reader_await(fix, &a, 2);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(commit(fix, &a, 1, 7 + i), STI_OK);
        group_g(fix)->epoch = group_g(fix)->stored_epoch = epochs[i];
        reader_init(&b, "g", "t");
        assert_int_equal(reader_poll(fix, &b), STI_E_UNKNOWN_MEMBER);
        assert_int_equal(commit(fix, &a, 1, 0), STI_E_UNKNOWN_MEMBER);

        reader_init(&a, "g", "t");
        reader_await(fix, &a, 2);
        assert_in_range(a.epoch, 2, 10);
        assert_null(group_g(fix)->removed);

        fix_restart(fix);
        assert_int_equal(committed(fix, 1), 7 + i);
        assert_int_equal(group_g(fix)->epoch, a.epoch);
        assert_int_equal(group_g(fix)->member_count, 1);
    }
}

static unsigned hidden_checks;
static char hidden_letter;

static int hide_groups(void *self, const struct sti_request *request, int operation, int resource,
                       const char *name, struct sti_err *err)
{
    (void)self, (void)operation, (void)err;
    bool hidden = strcmp(request->principal, "User:bob") == 0 && resource == STI_RESOURCE_GROUP &&
                  name[0] == hidden_letter && request->peer[0] == '\0';
    hidden_checks += hidden;
    return hidden || resource == STI_RESOURCE_ACL ? STI_E_PERMISSION_DENIED : STI_OK;
}

static uint32_t listed_by(struct fixture *fix, const char *principal, const char *peer)
{
    struct sti_request request = broker_internal_request;
    struct offsets o;

    request.principal = principal;
    request.peer = peer;
    offsets_init(&o, STI_GROUP_LIST, NULL, NULL);
    o.call.request = &request;
    hidden_checks = 0;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    return o.call.group_count;
}

static void group_create(struct fixture *fix, const char *name)
{
    struct offsets o;
    offsets_init(&o, STI_GROUP_COMMIT, name, NULL);
    offsets_add(&o, "t", 0, 1);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
}

static void a_repeated_listing_does_not_check_hidden_groups(void **state)
{
    static const struct sti_auth guard = {
        .iface = {.struct_size = sizeof guard, .minor = STI_AUTH_MINOR, .caps = STI_AUTH_MANAGED},
        .authorize = hide_groups};
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct offsets o;
    char name[16];

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    for (int i = 0; i < 200; i++) {
        snprintf(name, sizeof name, "e%d", i);
        group_create(fix, name);
    }

    group_create(fix, "g");
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;
    hidden_letter = 'e';
    assert_int_equal(listed_by(fix, "User:bob", ""), 1);
    assert_int_equal(listed_by(fix, "User:eve", ""), 201);
    assert_int_equal(listed_by(fix, "User:bob", "10.0.0.1:1"), 201);

    group_create(fix, "e");
    group_create(fix, "h");
    assert_int_equal(listed_by(fix, "User:bob", ""), 2);
    assert_int_equal(hidden_checks, 1);
    assert_int_equal(operate(fix, &o, STI_GROUP_DELETE), STI_OK);

    group_create(fix, "g");
    assert_int_equal(listed_by(fix, "User:bob", ""), 2);
    hidden_letter = 'g'; /* a right ends at once, and a new one applies within a second */
    assert_int_equal(listed_by(fix, "User:bob", ""), 1);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(listed_by(fix, "User:bob", ""), 202);
}

static void a_lookup_of_start_offsets_needs_query_memory(void **state)
{
    struct fixture *fix = *state;
    struct sti_request bob = broker_internal_request;
    struct reader r;

    bob.principal = "User:bob";
    fix->conf.groups.query_bytes_max = fix_total_for(fix, 10000);
    fix_restart(fix);
    struct broker *broker = fix->self;
    struct pool_account *account = pool_open(&broker->groups->queries, bob.principal);
    assert_int_equal(pool_take(account, 10000), POOL_OK);
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);

    reader_init(&r, "g", "t");
    r.call.request = &bob;
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_false(group_g(fix)->topics[0]->ready);
    pool_give(account, 10000);
    reader_await(fix, &r, 2);
    assert_int_equal(fix_delete(fix, "t"), STI_OK);

    reader_await(fix, &r, 0);
    assert_int_equal(group_g(fix)->members[0]->subscription->match_capacity, 0);
    assert_int_equal(pool_held(account), 0);

    pool_close(account);
}

static void a_reset_is_small_enough_to_be_replicated(void **state)
{
    enum { ROWS = GROUP_WRITE_MAX / STI_TOPIC_NAME_MAX };
    static struct sti_group_row *rows[ROWS];
    struct fixture *fix = *state;
    const struct broker *broker = fix->self;
    struct offsets o;
    char topic[STI_TOPIC_NAME_MAX + 1] = "";
    memset(topic, 'x', sizeof topic - 1);
    assert_int_equal(fix_create(fix, topic, 1, NULL, NULL), STI_OK);
    assert_int_equal(committed(fix, 0), -1);

    offsets_init(&o, STI_GROUP_RESET, "g", NULL);
    offsets_add(&o, topic, 0, 0);

    for (int i = 0; i < ROWS; i++) {
        rows[i] = o.rows;
    }

    o.call.rows = rows;
    o.call.row_count = ROWS;

    /* Only a large cluster allows so many rows. Creating its partitions would take too long. */
    struct catalog_image *image = (struct catalog_image *)(uintptr_t)catalog_get(broker->catalog);
    image->partition_count += ROWS;
    assert_int_equal(offsets_run(fix, &o), STI_E_RESOURCE_EXHAUSTED);
    assert_non_null(strstr(o.call.err.msg, "a reset stores at most"));

    image->partition_count -= ROWS;
    catalog_unref(image);
}

static void a_read_of_offsets_repeats_little_metadata(void **state)
{
    enum { ROWS = 300 };
    static char metadata[GROUP_METADATA_MAX + 1];
    struct fixture *fix = *state;
    struct sti_group_row *rows[ROWS];
    struct offsets o;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
    offsets_add(&o, "t", 0, 1);
    o.rows[0].metadata = memset(metadata, 'm', GROUP_METADATA_MAX);
    assert_int_equal(offsets_run(fix, &o), STI_OK);

    for (uint32_t count = ROWS / 2; count <= ROWS; count *= 2) {
        offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
        offsets_add(&o, "t", 0, -1);

        for (uint32_t i = 0; i < count; i++) {
            rows[i] = &o.rows[0];
        }

        o.call.rows = rows;
        o.call.row_count = count;
        assert_int_equal(offsets_run(fix, &o), count < ROWS ? STI_OK : STI_E_INVALID_ARGUMENT);
    }
}

enum { FLOOD = 16 };
static struct offsets descriptions[FLOOD + 1];
static uint32_t described;

/* Note the place of a response. Send the last call while most of the others wait for theirs. */
static void note_place(struct sti_group_call *call)
{
    const struct fixture *fix = call->user;
    STI_CONTAINER_OF(call, struct offsets, call)->count = described++;
    if (described == 2) {
        assert_int_equal(fix->vt->group_call(fix->self, &descriptions[FLOOD].call, NULL), STI_OK);
    }
}

static void the_responses_to_descriptions_take_turns(void **state)
{
    struct fixture *fix = *state;
    struct sti_request eve = broker_internal_request, bob = broker_internal_request;

    eve.principal = "User:eve";
    bob.principal = "User:bob";
    assert_int_equal(operate(fix, descriptions, STI_GROUP_DESCRIBE), STI_E_NOT_FOUND);

    for (int i = 0; i <= FLOOD; i++) {
        struct sti_group_call *call = &descriptions[i].call;
        offsets_init(&descriptions[i], STI_GROUP_DESCRIBE, "g", NULL);
        call->request = i < FLOOD ? &eve : &bob;
        call->done = note_place;
        call->user = fix;
        assert_true(i == FLOOD || fix->vt->group_call(fix->self, call, NULL) == STI_OK);
    }

    virtual_host_run(vh, RETRY_US);
    assert_int_equal(described, FLOOD + 1);
    assert_in_range(descriptions[FLOOD].count, 0, FLOOD / 2);
}

static void joins_wait_while_many_removals_are_not_stored(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    reader_init(&a, "g", "t");
    reader_init(&b, "g", "t");
    reader_await(fix, &a, 1);

    struct group_shard *shard = shard_of_g(fix);
    struct consumer_group *group = group_g(fix);
    shard->retry_us = sti_now_us(shard->broker->host) + TICK_US; /* no write starts until then */

    for (int i = 0; i <= GROUP_WRITE_MAX / GROUP_MEMBER_BYTES; i++) {
        struct group_member *member = group_add_member(group, "gone", "", "", "");
        assert_non_null(group_subscribe(group, member, a.topics, 1, NULL));
        group_remove_member(group, member);
    }

    assert_int_equal(reader_poll(fix, &b), STI_E_THROTTLED);
    virtual_host_run(vh, UINT64_C(2) * TICK_US);
    assert_null(group->removed);
    assert_int_equal(reader_poll(fix, &b), STI_OK);
}

/* A consumer that found no offset would start again at the beginning or the end of its topic. */
static void a_failed_load_loses_no_offset(void **state)
{
    struct fixture *fix = *state;

    (void)fix_create(fix, "t", 1, NULL, NULL);
    (void)fix_produce(fix, "t", 0, 10);
    assert_int_equal(commit(fix, NULL, 0, 7), STI_OK);

    fix_stop(fix);
    FAKE_SET(fix->fs, read_status, STI_E_IO);
    unsigned reads = fake_storage_get(fix->fs, &fix->fs->reads);
    fix_start(fix);
    virtual_host_run(vh, TICK_US);
    assert_true(fake_storage_get(fix->fs, &fix->fs->reads) > reads);

    FAKE_SET(fix->fs, read_status, STI_OK);
    assert_int_equal(committed(fix, 0), 7);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(one_member_reads_everything_and_a_restart_keeps_its_offsets),
        TEST(a_second_member_gets_partitions_after_the_first_releases_them),
        TEST(a_member_with_another_assignment_gets_the_stored_one),
        TEST(a_static_member_keeps_its_partitions_over_a_restart),
        TEST(the_patterns_of_a_member_have_a_limited_length),
        TEST(the_members_of_a_group_subscribe_to_a_limited_number_of_topics),
        TEST(offsets_are_set_only_while_nobody_reads),
        TEST(a_false_base_timestamp_does_not_hide_the_lag),
        TEST(a_group_follows_its_topics),
        TEST(a_stop_does_not_wait_for_the_offsets_topic),
        TEST(a_draining_node_loads_no_groups),
        TEST(a_group_skips_nothing_while_it_has_no_members),
        TEST(only_the_coordinator_answers),
        TEST(clients_cannot_change_the_offsets_topic),
        TEST(offsets_are_kept_on_durable_storage),
        TEST(a_group_commits_on_a_full_disk),
        TEST(a_member_learns_why_its_group_cannot_be_stored),
        TEST(a_member_joins_once_while_the_coordinator_moves),
        TEST(a_member_joins_once_while_its_listener_drains),
        TEST(a_static_member_joins_again_after_the_coordinator_has_moved),
        TEST(offsets_expire_when_nobody_has_used_them),
        TEST(offsets_do_not_expire_while_they_are_stored),
        TEST(deleting_a_topic_deletes_its_offsets),
        TEST(a_recreated_topic_has_no_offsets_and_accepts_a_commit_at_once),
        TEST(a_reset_fails_if_its_topic_is_deleted_after_the_lookup),
        TEST(a_waiting_commit_of_a_deleted_topic_is_not_written),
        TEST(the_offsets_of_a_topic_that_was_left_are_deleted),
        TEST(a_group_starts_while_a_partition_has_no_leader),
        TEST(a_group_starts_its_epochs_again_before_they_overflow),
        TEST(a_repeated_listing_does_not_check_hidden_groups),
        TEST(a_lookup_of_start_offsets_needs_query_memory),
        TEST(a_read_of_offsets_repeats_little_metadata),
        TEST(the_responses_to_descriptions_take_turns),
        TEST(a_reset_is_small_enough_to_be_replicated),
        TEST(joins_wait_while_many_removals_are_not_stored),
        TEST(a_large_machine_still_limits_the_names_of_a_subscription),
        TEST(a_hundred_members_settle),
        TEST_OLD_LEVEL(one_member_reads_everything_and_a_restart_keeps_its_offsets),
        TEST(a_failed_load_loses_no_offset),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
