/* test_heartbeats.c -- members of KIP-848: their timeouts, and groups that also have other
 * members. */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/group_config.h"
#include "broker/common/regex.h"
#include "broker/groups/shard.h"
#include "broker/users/users.h"
#include "group_fixture.h"

enum { SESSION_US = 10000000, INTERNAL_PARTITIONS = 2 /* of __consumer_offsets */ };

static struct sti_group_heartbeat heartbeat = {.struct_size = sizeof heartbeat};
static const struct sti_request eve = {.struct_size = sizeof eve,
                                       .principal = "User:eve",
                                       .client_id = "",
                                       .peer = "127.0.0.1:1",
                                       .listener = "",
                                       .trace_id = ""};

static void kafka_init(struct reader *r, const char *id)
{
    reader_init(r, "g", "t");
    snprintf(r->id, sizeof r->id, "%s", id);
    r->call.heartbeat = &heartbeat;
    r->call.session_timeout_ms = SESSION_US / 1000;
}

static uint32_t member_count(struct fixture *fix)
{
    struct offsets o;
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    return o.members;
}

static void only_the_session_timeout_removes_a_member(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&r, "k");
    reader_await(fix, &r, 2);
    offsets_init(&o, STI_GROUP_GONE, "g", &r);
    assert_int_equal(offsets_run(fix, &o), STI_OK);

    virtual_host_run(vh, SESSION_US - TICK_US);
    assert_int_equal(member_count(fix), 1);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(reader_poll(fix, &r), STI_E_UNKNOWN_MEMBER);
}

static void the_operator_sets_the_session_timeout(void **state)
{
    static const uint32_t rows[][2] = {{0, 45000}, {1200, 1200}, {90000, 90000}};
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    for (size_t i = 0; i < countof(rows); i++) {
        fix->conf.groups.session_timeout_ms = rows[i][0];
        kafka_init(&r, "k");
        r.call.session_timeout_ms = 0;
        reader_await(fix, &r, 2);
        assert_in_range(heartbeat.interval_ms, 1, rows[i][1] / 3);

        virtual_host_run(vh, rows[i][1] * UINT64_C(1000) - TICK_US);
        assert_int_equal(member_count(fix), 1);
        virtual_host_run(vh, 2 * TICK_US);
        assert_int_equal(member_count(fix), 0);
    }
}

static void timeouts_set(struct fixture *fix, const char *group, const char *session,
                         const char *interval)
{
    const struct catalog_group_change change = {
        .name = group,
        .owner = "",
        .principal = "",
        .settings = {{"consumer.session.timeout.ms", session},
                     {"consumer.heartbeat.interval.ms", interval}},
        .setting_count = 2};
    struct sti_err err;
    uint64_t index;
    size_t len;

    uint8_t *command = catalog_encode_group(&change, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
    virtual_host_run(vh, TICK_US);
}

static void the_settings_of_a_group_apply_to_its_running_members(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&r, "k");
    r.call.session_timeout_ms = 0;
    reader_await(fix, &r, 2);

    timeouts_set(fix, "other", "2000", "500");
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(heartbeat.interval_ms, 1000);

    timeouts_set(fix, "g", "60000", "9000");
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(heartbeat.interval_ms, 9000);

    /* The member must see a revocation before its time for it is over. */
    r.call.rebalance_timeout_ms = 6000;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(heartbeat.interval_ms, 3000);

    virtual_host_run(vh, 60000000 - 2 * TICK_US);
    assert_int_equal(member_count(fix), 1);
    virtual_host_run(vh, 3 * TICK_US);
    assert_int_equal(member_count(fix), 0);
}

static void a_member_that_does_not_release_is_removed(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&a, "a");
    kafka_init(&b, "b");
    a.call.rebalance_timeout_ms = 3000;
    reader_await(fix, &a, 2);
    a.call.rebalance_timeout_ms = 0; /* unchanged */
    assert_int_equal(reader_poll(fix, &b), STI_OK);

    virtual_host_run(vh, 3000000 + TICK_US);
    assert_int_equal(reader_poll(fix, &a), STI_E_UNKNOWN_MEMBER);
    reader_await(fix, &b, 2);
}

static void a_member_that_does_not_release_is_named(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b;
    struct offsets o;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&a, "a");
    kafka_init(&b, "b");
    b.call.rebalance_timeout_ms = 30000;
    reader_await(fix, &b, 2);
    assert_int_equal(reader_poll(fix, &a), STI_OK);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_string_equal(o.awaited_member, "");

    virtual_host_run(vh, 5500000);
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_non_null(strstr(o.awaited_member, "(member b) has not released its partitions for 5 s"));
}

static void a_paused_member_gives_up_partitions_at_once(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&a, "a");
    kafka_init(&b, "b");
    a.call.instance_id = "i";
    reader_await(fix, &a, 2);
    a.epoch = STI_MEMBER_PAUSES;
    assert_int_equal(reader_poll(fix, &a), STI_OK);

    reader_await(fix, &b, 1);
    assert_int_equal(member_count(fix), 2);
}

static void in_a_mixed_group_only_other_members_get_start_offsets(void **state)
{
    struct fixture *fix = *state;
    struct reader kafka, other;

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&kafka, "k");
    reader_await(fix, &kafka, 2);
    reader_init(&other, "g", "t");
    assert_int_equal(reader_poll(fix, &other), STI_OK);

    reader_await(fix, &kafka, 1);
    assert_int_equal(reader_poll(fix, &kafka), STI_OK);
    reader_await(fix, &other, 1);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(committed(fix, kafka.rows[0].partition), -1);
    assert_int_equal(committed(fix, other.rows[0].partition), 0);

    kafka.call.heartbeat = NULL; /* a member cannot change its protocol */
    assert_int_equal(reader_poll(fix, &kafka), STI_E_UNKNOWN_MEMBER);
}

static void members_do_not_pause_faster_than_they_are_stored(void **state)
{
    enum { NAMES = 20000 }; /* 5 MB */
    static const char *topics[NAMES];
    struct fixture *fix = *state;
    struct reader r[2];
    char name[STI_TOPIC_NAME_MAX + 1] = "";
    fix->conf.topics.topics_max = NAMES;
    fix_restart(fix);
    memset(name, 'x', sizeof name - 1);

    for (int i = 0; i < NAMES; i++) {
        topics[i] = name;
    }

    for (int i = 0; i < 2; i++) {
        kafka_init(&r[i], i == 0 ? "a" : "b");
        r[i].call.instance_id = i == 0 ? "a" : "b";
        r[i].call.topics = topics;
        r[i].call.topic_count = NAMES;
        assert_int_equal(reader_poll(fix, &r[i]), STI_OK);

        r[i].call.topics = NULL;
        r[i].call.topic_count = 0;
        r[i].epoch = STI_MEMBER_PAUSES;
    }

    const struct broker *broker = fix->self;
    shard_of_g(fix)->retry_us = sti_now_us(broker->host) + TICK_US;
    reader_send(fix, &r[0]);
    assert_int_equal(reader_poll(fix, &r[1]), STI_E_THROTTLED);

    flag_wait(&r[0].done, r[0].polls);
    assert_int_equal(reader_poll(fix, &r[1]), STI_OK);
}

/* The expression has the form that franz-go sends. The topics are as new as they can be. */
static void an_expression_gets_every_topic_that_is_created_around_its_join(void **state)
{
    struct sti_group_heartbeat beat = {.struct_size = sizeof beat,
                                       .regex = ".*(?:(?:__consumer_offsets)|(?:a-orders)).*"};
    struct fixture *fix = *state;
    struct reader r;

    assert_int_equal(fix_create(fix, "a-orders", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "a-orders-v2", 1, NULL, NULL), STI_OK);
    kafka_init(&r, "k");
    r.call.heartbeat = &beat;
    r.call.topics = NULL;
    r.call.topic_count = 0;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(r.call.owned_count, 2 + INTERNAL_PARTITIONS);

    assert_int_equal(fix_create(fix, "b-orders", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_create(fix, "a-orders-v3", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_delete(fix, "b-orders"), STI_OK);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(r.call.owned_count, 3 + INTERNAL_PARTITIONS);
}

static void a_pause_changes_nothing_else(void **state)
{
    struct sti_group_heartbeat all = {.struct_size = sizeof all, .regex = "(", .assignor = "none"};
    struct reader r;

    kafka_init(&r, "k");
    r.call.instance_id = "i";
    assert_int_equal(reader_poll(*state, &r), STI_OK);

    r.epoch = STI_MEMBER_PAUSES;
    r.call.heartbeat = &all;
    assert_int_equal(reader_poll(*state, &r), STI_OK);
}

static void repeated_pauses_of_the_node_do_not_keep_a_dead_member(void **state)
{
    struct fixture *fix = *state;
    struct reader r;

    kafka_init(&r, "k");
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    for (int i = 0; i < 6; i++) {
        virtual_node_pause(vnode, true);
        virtual_host_run(vh, i < 2 ? 2 * SESSION_US : 2 * TICK_US);
        virtual_node_pause(vnode, false);
        virtual_host_run(vh, 2 * TICK_US);
        assert_true(i >= 2 || member_count(fix) == 1);
    }
    assert_int_equal(member_count(fix), 0);
}

static void a_search_in_slices_finds_all_topics_while_they_change(void **state)
{
    enum { TOPICS = 50 };
    struct sti_group_heartbeat slow = {.struct_size = sizeof slow, .regex = ".*.{0,30}x|.*"};
    struct fixture *fix = *state;
    struct reader r;
    char name[32];

    for (int i = 0; i < TOPICS; i++) {
        snprintf(name, sizeof name, "%030d", i);
        assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
    }

    kafka_init(&r, "k");
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    struct group_shard *shard = shard_of_g(fix);
    slow_down_slices(fix);
    r.call.heartbeat = &slow;
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    const struct group_subscription *s = group_find(&shard->groups, "g")->members[0]->subscription;
    assert_in_range(s->match_count, 1, TOPICS / 2);
    assert_int_equal(fix_create(fix, "new", 1, NULL, NULL), STI_OK);

    r.call.heartbeat = &heartbeat;
    r.call.topics = NULL;
    r.call.topic_count = 0;
    reader_await(fix, &r, TOPICS + 1 + INTERNAL_PARTITIONS);
}

static void a_search_among_new_topics_does_not_delay_a_rebalance(void **state)
{
    struct sti_group_heartbeat slow = {.struct_size = sizeof slow, .regex = "t|.*.{0,30}x"};
    struct fixture *fix = *state;
    struct reader first, second;
    char name[64];

    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&first, "k");
    kafka_init(&second, "l");
    first.call.heartbeat = second.call.heartbeat = &slow;
    assert_int_equal(reader_poll(fix, &first), STI_OK);
    assert_int_equal(reader_poll(fix, &second), STI_OK);

    first.call.heartbeat = second.call.heartbeat = &heartbeat;
    reader_await(fix, &first, 1);
    slow_down_slices(fix);

    for (int i = 0; i < 200; i++) {
        snprintf(name, sizeof name, "%040d", i);
        assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
    }

    virtual_host_run(vh, TICK_US);
    second.epoch = STI_MEMBER_LEAVES;
    assert_int_equal(reader_poll(fix, &second), STI_OK);

    reader_await(fix, &first, 2);
    const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    assert_true(group_is_unfinished(group) && group_follows_topics(group));
}

static int allow_no_cluster(void *self, const struct sti_request *request, int operation,
                            int resource, const char *name, struct sti_err *err)
{
    (void)self, (void)request, (void)operation, (void)name, (void)err;
    return resource == STI_RESOURCE_CLUSTER ? STI_E_PERMISSION_DENIED : STI_OK;
}

static void a_slow_name_removes_only_the_members_of_its_owner(void **state)
{
    static const struct sti_auth guard = {.iface = {.struct_size = sizeof guard},
                                          .authorize = allow_no_cluster};
    struct sti_group_heartbeat slow = {.struct_size = sizeof slow, .regex = ".*[a-z]{1,100}-1"};
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct topic_call long_name;
    struct reader r;
    char name[STI_TOPIC_NAME_MAX + 1] = "";

    memset(name, 'a', sizeof name - 1);
    assert_int_equal(fix_create(fix, "t-1", 1, NULL, NULL), STI_OK);
    kafka_init(&r, "k");
    r.call.heartbeat = &slow;
    reader_await(fix, &r, 1);
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;
    topic_call_init(&long_name, name, 1);
    long_name.call.request = &eve;
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &long_name), STI_OK);
    assert_int_equal(fix_create(fix, "u-1", 1, NULL, NULL), STI_OK);

    reader_await(fix, &r, 2);
    kafka_init(&r, "e");
    r.call.heartbeat = &slow;
    r.call.request = &eve;
    assert_int_equal(reader_poll(fix, &r), STI_E_CONFIG);
}

static int allow_topics_if(void *self, const struct sti_request *request, int operation,
                           int resource, const char *name, struct sti_err *err)
{
    (void)request, (void)name, (void)err;
    return resource != STI_RESOURCE_TOPIC || operation == STI_OP_CREATE || *(bool *)self
               ? STI_OK
               : STI_E_PERMISSION_DENIED;
}

/* The metadata has new rules before the plugin does. A search in between must not be the last
 * one. */
static void a_search_is_repeated_when_the_plugin_has_loaded_new_rules(void **state)
{
    static const struct sti_auth guard = {
        .iface = {.struct_size = sizeof guard, .caps = STI_AUTH_MANAGED},
        .authorize = allow_topics_if};
    static bool allowed;
    struct sti_group_heartbeat any = {.struct_size = sizeof any, .regex = ".*"};
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct reader r;

    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
    kafka_init(&r, "k");
    r.call.session_timeout_ms = 300000;
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    broker->limits->auth.vtable = &guard.iface;
    broker->limits->auth.self = &allowed;
    broker->limits->has_auth = true;
    r.call.heartbeat = &any;
    r.call.topics = NULL;
    r.call.topic_count = 0;
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    allowed = true;
    virtual_host_run(vh, SESSION_US + TICK_US);
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_null(group_find_topic(group_find(&shard_of_g(fix)->groups, "g"), "u"));

    atomic_store(&broker->users->loaded, 1);
    reader_await(fix, &r, 1 + INTERNAL_PARTITIONS);
}

/* Its epoch would otherwise reveal when a hidden topic is created. */
static void hide_the_topic_of_a_member(struct fixture *fix, bool with_new_topic)
{
    static const struct sti_auth guard = {
        .iface = {.struct_size = sizeof guard, .caps = STI_AUTH_MANAGED},
        .authorize = allow_topics_if};
    static bool allowed;

    allowed = true;
    struct broker *broker = fix->self;
    struct reader r;
    kafka_init(&r, "k");
    r.call.request = &eve;
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    broker->limits->auth.vtable = &guard.iface;
    broker->limits->auth.self = &allowed;
    broker->limits->has_auth = true;
    atomic_store(&broker->users->loaded, 1);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(group->member_count, 1);

    allowed = false;
    atomic_store(&broker->users->loaded, 2);

    if (with_new_topic) { /* other groups can keep the periodic check busy */
        shard_of_g(fix)->expire_us = GROUP_NEVER;
        assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    }

    virtual_host_run(vh, 2 * TICK_US);
    group = group_find(&shard_of_g(fix)->groups, "g");
    assert_true(group == NULL || group->member_count == 0);
}

static void a_member_is_removed_when_new_rules_hide_its_topic(void **state)
{
    hide_the_topic_of_a_member(*state, false);
}

static void a_member_is_authorized_again_before_it_gets_a_new_topic(void **state)
{
    hide_the_topic_of_a_member(*state, true);
}

static int allow_no_prefix(void *self, const struct sti_request *request, int operation,
                           int resource, const char *name, struct sti_err *err)
{
    (void)self, (void)request, (void)operation, (void)name, (void)err;
    return resource == STI_RESOURCE_TOPIC_PREFIX ? STI_E_PERMISSION_DENIED : STI_OK;
}

/* Otherwise a member could guess the start of a new name, and see whether its group is
 * refreshed. */
static void a_prefix_with_hidden_topics_does_not_filter_new_topics(void **state)
{
    static const struct sti_auth guard = {.iface = {.struct_size = sizeof guard},
                                          .authorize = allow_no_prefix};
    struct sti_group_heartbeat beat = {.struct_size = sizeof beat, .regex = "merger.*"};
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    struct reader r;

    kafka_init(&r, "k");
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    r.call.heartbeat = &beat;
    r.call.topics = NULL;
    r.call.topic_count = 0;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_string_equal(group->members[0]->subscription->prefix, "merge");

    broker->limits->auth.vtable = &guard.iface;
    broker->limits->has_auth = true;
    beat.regex = "payroll.*";
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_string_equal(group->members[0]->subscription->prefix, "");
}

/* @return 1 if it matches, 0 if not, or an error */
static int match(const char *text, const char *name)
{
    struct broker_regex *regex;
    struct sti_err err;
    bool matches = false;

    int rc = broker_regex_new(text, &regex, &err);
    if (rc == STI_OK) {
        rc = broker_regex_match(regex, name, &matches, &err);
        assert_true(broker_regex_steps(regex) < 4000000);
    }

    broker_regex_free(regex);
    return rc == STI_OK ? matches : rc;
}

static void regular_expressions_match_whole_names(void **state)
{
    static const char *const rows[][3] = {/* the expression, a match, another name */
                                          {"orders-.*", "orders-", "orders"},
                                          {"(^a$)|(^b.*)|c", "bc", "ac"},
                                          {"a|", "", "aa"},
                                          {"\\x61+\\142+\\pN+?\\++[+]+", "aabb11+++", "aab1+"},
                                          {"(?:ab){2,3}?c", "abababc", "abc"},
                                          {"(a|b+){2,}x{0}", "abba", "abx"},
                                          {"a{,2}b{", "a{,2}b{", "ab"},
                                          {"a{ 1}b{1, 2}c{1\t}", "a{ 1}b{1, 2}c{1\t}", "abc"},
                                          {"a{01}b{0,10}{+", "a{01}bb{{", "abb{"},
                                          {"(a(?i)b|c)d", "Cd", "CD"},
                                          {"(?i)[^a](?-i:b)", "bb", "Ab"},
                                          {"(?P<a>t)(?<b>u)+", "tuu", "t"},
                                          {"[]a-c-]+[^[:^alpha:]x]", "]b-y", "ax"},
                                          {"\\Q(a+\\E+\\.\\_", "(a++._", "(aa._"},
                                          {"\\A\\d\\B\\w+\\b\\W\\S\\z", "1a_-b", "1a_bb"},
                                          {"\\pL\\p{Lu}\\P{^N}\\PL", "aB1-", "ab1-"},
                                          {"\\x{74}\\x74\\164\\C", "tttt", "ttt"},
                                          {"a^b|a$b|(a*)*", "aa", "ab"}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        assert_int_equal(match(rows[i][0], rows[i][1]), 1);
        assert_int_equal(match(rows[i][0], rows[i][2]), 0);
    }
}

static void regular_expressions_have_the_syntax_of_re2_and_bounded_work(void **state)
{
    char wrong[] = "( ) [ [a [b-a] a\\ * a** a++ a|? a{2,1} (a{100}){10000} (a)\\1 (?R) (?=a) "
                   "(?<!a) (?>a) (?<>a) (?x)a (?i (*ACCEPT) \\K \\x{100} \\x{1 \\p \\p{L "
                   "[[:<:]] [[:alpha] \\p{aaaaaaaaaaaaaaaaaaaa}";
    char text[BROKER_REGEX_MAX + 2] = "", name[STI_TOPIC_NAME_MAX + 1] = "", *rest = wrong;
    (void)state;

    for (const char *one; (one = strtok_r(rest, " ", &rest)) != NULL;) {
        assert_int_equal(match(one, "a"), STI_E_CONFIG);
    }

    memset(name, 'a', sizeof name - 1);
    assert_int_equal(match(".+a\\pL+a[a-z]+b|(a+)+b|a", name), 0);
    assert_int_equal(match(".*a.*a.*a.*b|a*", name), 1);
    assert_int_equal(match("(a|){0,1000}b", name), STI_E_CONFIG);

    for (const char *c = "(|."; *c != '\0'; c++) {
        memset(text, *c, BROKER_REGEX_MAX);
        assert_true(match(text, name) <= 0);
    }

    text[BROKER_REGEX_MAX] = '.';
    assert_int_equal(match(text, name), STI_E_CONFIG);
}

static void the_prefix_of_an_expression_starts_all_its_matches(void **state)
{
    static const char *const rows[][3] = {
        {"t", "\nu\n^orders-.*", "orders"}, {"t", "\nu\nab?c", "a"},  {"t", "\nu\nabc|d", ""},
        {"t", "\nu\n(?i)abc", ""},          {"ab*", "\nu\nacd", "a"}, {"abc?", "ab*", "ab"}};
    char prefix[GROUP_PREFIX_SIZE];
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        assert_true(group_common_prefix(rows[i], 2, prefix));
        assert_string_equal(prefix, rows[i][2]);
    }
}

/* Another client creates topics that are slow to match. */
static void a_deletion_of_offsets_waits_for_new_topics(void **state)
{
    struct sti_group_heartbeat slow = {.struct_size = sizeof slow, .regex = ".*.{0,30}x"};
    struct fixture *fix = *state;
    struct reader r;
    struct offsets o;
    char name[32];

    kafka_init(&r, "k");
    r.call.heartbeat = &slow;
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    slow_down_slices(fix);
    for (int i = 0; i < 40; i++) {
        snprintf(name, sizeof name, "%030d", i);
        assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
    }

    const struct group_shard *shard = shard_of_g(fix);
    offsets_init(&o, STI_GROUP_DELETE_OFFSETS, "g", NULL);
    offsets_add(&o, name, 0, 0);
    o.call.flags = STI_GROUP_KAFKA;
    assert_int_equal(fix->vt->group_call(fix->self, &o.call, NULL), STI_OK);

    virtual_host_run(vh, RETRY_US);
    assert_true(group_is_unfinished(group_find(&shard->groups, "g")));
    flag_wait(&o.done, 1);
    assert_int_equal(o.call.status, STI_OK);

    reader_send(fix, &r);
    flag_wait(&r.done, r.polls);
    assert_int_equal(r.call.status, STI_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_operator_sets_the_session_timeout),
        TEST(the_settings_of_a_group_apply_to_its_running_members),
        TEST(only_the_session_timeout_removes_a_member),
        TEST(a_member_that_does_not_release_is_removed),
        TEST(a_member_that_does_not_release_is_named),
        TEST(a_paused_member_gives_up_partitions_at_once),
        TEST(members_do_not_pause_faster_than_they_are_stored),
        TEST(in_a_mixed_group_only_other_members_get_start_offsets),
        TEST(a_pause_changes_nothing_else),
        TEST(repeated_pauses_of_the_node_do_not_keep_a_dead_member),
        TEST(an_expression_gets_every_topic_that_is_created_around_its_join),
        TEST(a_search_in_slices_finds_all_topics_while_they_change),
        TEST(a_search_is_repeated_when_the_plugin_has_loaded_new_rules),
        TEST(a_member_is_removed_when_new_rules_hide_its_topic),
        TEST(a_member_is_authorized_again_before_it_gets_a_new_topic),
        TEST(a_search_among_new_topics_does_not_delay_a_rebalance),
        TEST(a_slow_name_removes_only_the_members_of_its_owner),
        TEST(a_prefix_with_hidden_topics_does_not_filter_new_topics),
        TEST(a_deletion_of_offsets_waits_for_new_topics),
        cmocka_unit_test(the_prefix_of_an_expression_starts_all_its_matches),
        cmocka_unit_test(regular_expressions_match_whole_names),
        cmocka_unit_test(regular_expressions_have_the_syntax_of_re2_and_bounded_work)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
