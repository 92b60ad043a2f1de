/* test_owners.c -- what limits a client that may change topics, but may not alter the cluster. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "cluster_fixture.h"
#include "streamit/internal/cluster.pb-c.h"

/* Allows everything on topics. Only "User:root" may alter the cluster. */
static int authorize(void *self, const struct sti_request *request, int operation, int resource,
                     const char *name, struct sti_err *err)
{
    (void)self;
    (void)operation;
    (void)name;

    return resource == STI_RESOURCE_TOPIC || strcmp(request->principal, "User:root") == 0
               ? STI_OK
               : sti_err_set(err, STI_E_PERMISSION_DENIED, "no rule");
}

static const struct sti_auth guard = {.iface = {.struct_size = sizeof(struct sti_auth),
                                                .major = STI_AUTH_MAJOR,
                                                .minor = STI_AUTH_MINOR,
                                                .id = STI_AUTH_ID},
                                      .authorize = authorize};

#define CLIENT(name)                                                                               \
    {                                                                                              \
        .struct_size = sizeof(struct sti_request), .principal = (name), .client_id = "",           \
        .peer = "127.0.0.1:1", .listener = "", .trace_id = ""                                      \
    }
static const struct sti_request root = CLIENT("User:root"), eve = CLIENT("User:eve"),
                                bob = CLIENT("User:bob");

static struct topic_call last;

/* A new node whose clients may each have 2 topics and 5 partitions. It is not started. */
static struct fixture *node_new(void)
{
    struct fixture *fix = fix_new();

    test_host_provide(fix->th, "guard", &guard.iface, NULL);
    fix->node.last_end = STI_END_UNCLEAN; /* a first start finalizes the feature level */
    fix->conf.limits.auth = "guard";
    fix->conf.topics.topics_per_client_max = 2;
    fix->conf.topics.partitions_per_client_max = 5;
    return fix;
}

static int change(struct fixture *fix, fix_topic_fn *fn, const struct sti_request *client,
                  const char *name, int32_t partitions, const char *key, const char *value)
{
    topic_call_init(&last, name, partitions);
    last.call.request = client;

    if (key != NULL) {
        topic_call_set(&last, key, value);
    }
    return topic_call_run(fix, fn, &last);
}

static int create(struct fixture *fix, const struct sti_request *client, const char *name,
                  int32_t partitions)
{
    return change(fix, fix->vt->create_topic, client, name, partitions, NULL, NULL);
}

static int grow(struct fixture *fix, const struct sti_request *client, const char *name,
                int32_t partitions)
{
    return change(fix, fix->vt->alter_topic, client, name, partitions, NULL, NULL);
}

static void test_shares(void **state)
{
    struct fixture *fix = node_new();
    (void)state;

    fix_start(fix);
    assert_int_equal(create(fix, &eve, "a", 3), STI_OK);
    assert_int_equal(create(fix, &eve, "b", 3), STI_E_RESOURCE_EXHAUSTED);
    assert_string_equal(last.call.err.msg, "User:eve would exceed its share of partitions "
                                           "(broker.partitions_per_client_max = 5)");
    assert_int_equal(create(fix, &eve, "b", 1), STI_OK);
    assert_int_equal(grow(fix, &bob, "b", 3), STI_E_RESOURCE_EXHAUSTED);
    assert_null(strstr(last.call.err.msg, "eve"));
    assert_int_equal(
        change(fix, fix->vt->alter_topic, &eve, "b", -1, "message.format.version", "\xff"),
        STI_E_INVALID_ARGUMENT);

    for (int round = 0; round < 3; round++) { /* then from the log, and from a snapshot */
        assert_int_equal(grow(fix, &eve, "b", 3), STI_E_RESOURCE_EXHAUSTED);
        assert_int_equal(create(fix, &eve, "c", 1), STI_E_RESOURCE_EXHAUSTED);
        assert_non_null(strstr(last.call.err.msg, "broker.topics_per_client_max = 2"));

        if (round == 1) {
            fake_metadata_compact(fix->fm);
        }

        fix->node.last_end = STI_END_ORDERLY;
        fix_restart(fix);
    }

    assert_int_equal(grow(fix, &eve, "b", 2), STI_OK);
    assert_int_equal(create(fix, &bob, "bobs", 5), STI_OK);
    assert_int_equal(create(fix, &root, "roots", 6), STI_OK);
    assert_int_equal(fix_delete(fix, "a"), STI_OK);
    assert_int_equal(create(fix, &eve, "c", 3), STI_OK);

    fix_free(fix);
}

static void test_proposed_changes_count(void **state)
{
    static const char *const names[] = {"a", "b", "c"};
    struct fixture *fix = node_new();
    struct topic_call t[3];
    (void)state;

    fix_start(fix);
    for (int round = 0; round < 2; round++) { /* a failed commit gives the share back */
        FAKE_SET(fix->fm, hold, true);
        FAKE_SET(fix->fm, commit_status, round == 0 ? STI_E_IO : STI_OK);

        for (int i = 0; i < 3; i++) {
            topic_call_init(&t[i], names[i], 1);
            t[i].call.request = &eve;
            topic_call_send(fix, fix->vt->create_topic, &t[i]);
        }

        assert_int_equal(fake_metadata_release(fix->fm), 3);
        for (int i = 0; i < 3; i++) {
            flag_wait(&t[i].done, 1);
        }
        assert_int_equal(t[2].call.status, round == 0 ? STI_E_IO : STI_E_RESOURCE_EXHAUSTED);
    }

    fix_free(fix);
}

static void test_a_client_has_few_proposals_in_flight(void **state)
{
    enum { CALLS = 100, FLYING = 30 };
    static struct topic_call t[CALLS + 1];
    struct fixture *fix = node_new();
    (void)state;
    fix_start(fix);
    assert_int_equal(create(fix, &root, "a", 1), STI_OK);

    for (int round = 0; round < 2; round++) { /* first without a controller */
        FAKE_SET(fix->fm, hold, true);
        FAKE_SET(fix->fm, commit_status, round == 0 ? STI_E_TIMED_OUT : STI_OK);

        for (int i = 0; i <= CALLS; i++) {
            topic_call_init(&t[i], "a", 1);
            t[i].call.request = i < CALLS ? &eve : &bob;
            topic_call_send(fix, fix->vt->alter_topic, &t[i]);
        }

        FAKE_SET(fix->fm, hold, false);
        assert_int_equal(fake_metadata_release(fix->fm), FLYING + 1);

        for (int i = 0; i <= CALLS; i++) {
            int failure = i < FLYING || i == CALLS ? STI_E_TIMED_OUT : STI_E_UNAVAILABLE;
            flag_wait(&t[i].done, 1);
            assert_int_equal(t[i].call.status, round == 0 ? failure : STI_OK);
        }
    }

    fix_free(fix);
}

/* Commit a topic of one replica that another node has proposed, with the shares of node_new. */
static int create_elsewhere(struct fixture *fix, const char *owner, const char *name,
                            int32_t partitions)
{
    static const int32_t replicas[] = {1, 1, 1, 1, 1};
    const uint8_t id[16] = {(uint8_t)name[0]};
    const struct catalog_create command = {
        .name = name,
        .id = id,
        .partitions = partitions,
        .replication = 1,
        .replicas = replicas,
        .owner = owner,
        .limits = {.topics_per_client = 2, .partitions_per_client = 5}};
    struct sti_err err;
    uint64_t index;
    size_t len;
    uint8_t *bytes = catalog_encode_create(&command, &len);
    int rc = fake_metadata_commit(fix->fm, bytes, len, &index, &err);

    free(bytes);
    return rc;
}

static void send_held(struct fixture *fix, fix_topic_fn *fn, struct topic_call *t,
                      const struct sti_request *client, const char *name, int32_t partitions)
{
    FAKE_SET(fix->fm, hold, true);
    topic_call_init(t, name, partitions);
    t->call.request = client;
    topic_call_send(fix, fn, t);
}

static void test_nodes_cannot_exceed_a_limit_together(void **state)
{
    static const int expected[] = {STI_E_RESOURCE_EXHAUSTED, STI_E_RESOURCE_EXHAUSTED, STI_OK,
                                   STI_E_RESOURCE_EXHAUSTED};
    struct fixture *fix = node_new();
    struct topic_call t[4];
    (void)state;

    fix->conf.topics.partitions_max = 12;
    fix->conf.topics.topics_per_client_max = 3;
    fix_start(fix);
    assert_int_equal(create(fix, &eve, "a", 1), STI_OK);

    send_held(fix, fix->vt->create_topic, &t[0], &eve, "b", 4);
    send_held(fix, fix->vt->alter_topic, &t[1], &eve, "a", 5);
    assert_int_equal(create_elsewhere(fix, eve.principal, "c", 4), STI_OK);
    assert_int_equal(create_elsewhere(fix, eve.principal, "d", 4), STI_E_RESOURCE_EXHAUSTED);

    send_held(fix, fix->vt->create_topic, &t[2], &bob, "e", 5); /* eve's proposals take no room */
    send_held(fix, fix->vt->create_topic, &t[3], &root, "f", 3);
    assert_int_equal(fake_metadata_release(fix->fm), 4);

    for (int i = 0; i < 4; i++) {
        flag_wait(&t[i].done, 1);
        assert_int_equal(t[i].call.status, expected[i]);
    }

    assert_string_equal(t[1].call.err.msg,
                        "the owner of the topic would exceed its share of partitions "
                        "(broker.partitions_per_client_max = 5)");
    assert_string_equal(t[3].call.err.msg, "topic f would exceed broker.partitions_max = 12");

    fix->conf.topics.partitions_max = 100; /* a replay uses the limits in the commands */
    fix->node.last_end = STI_END_ORDERLY;
    fix_restart(fix);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions", NULL), 10);

    fix_free(fix);
}

/* Ask whether a topic could be created. */
static int validate(struct fixture *fix, const struct sti_request *client, int32_t partitions)
{
    topic_call_init(&last, "wide", partitions);
    last.call.request = client;
    last.call.flags = STI_TOPIC_VALIDATE_ONLY;
    return topic_call_run(fix, fix->vt->create_topic, &last);
}

static void test_default_limits_follow_the_memory(void **state)
{
    (void)state;

    for (int32_t mib = 32; mib <= 128; mib *= 4) {
        struct fixture *fix = fix_new();
        test_host_provide(fix->th, "guard", &guard.iface, NULL);
        fix->conf.limits.auth = "guard";
        fix->node.last_end = STI_END_UNCLEAN;
        fix->node.memory_bytes_max = (uint64_t)mib << 20;
        fix->node.client_share_percent = 25;
        fix_start(fix);

        int32_t total = mib * 128;
        assert_int_equal(validate(fix, &root, total), STI_OK);
        assert_int_equal(validate(fix, &root, total + 1), STI_E_RESOURCE_EXHAUSTED);
        assert_int_equal(validate(fix, &eve, total / 4), STI_OK);
        assert_int_equal(validate(fix, &eve, total / 4 + 1), STI_E_RESOURCE_EXHAUSTED);
        fix_free(fix);
    }
}

static void test_the_reserve_is_for_small_owners(void **state)
{
    struct fixture *fix = node_new();
    struct topic_call t[2];
    (void)state;

    fix->conf.topics.partitions_max = 24;
    fix->conf.topics.partitions_per_client_max = 16;
    fix_start(fix);
    assert_int_equal(create(fix, &root, "a", 19), STI_OK);
    assert_int_equal(grow(fix, &eve, "a", 22), STI_E_RESOURCE_EXHAUSTED);

    send_held(fix, fix->vt->alter_topic, &t[0], &eve, "a", 21);
    send_held(fix, fix->vt->create_topic, &t[1], &eve, "b", 2);
    assert_int_equal(fake_metadata_release(fix->fm), 2);

    for (int i = 0; i < 2; i++) {
        flag_wait(&t[i].done, 1);
        assert_int_equal(t[i].call.status, i == 0 ? STI_OK : STI_E_RESOURCE_EXHAUSTED);
    }

    assert_int_equal(create(fix, &bob, "c", 1), STI_OK);
    assert_int_equal(grow(fix, &root, "a", 23), STI_OK);
    fix_free(fix);
}

static void test_automatic_creations_have_a_share(void **state)
{
    struct fixture *fix = node_new();
    struct sti_node_info leader = {.struct_size = sizeof leader};
    struct sti_err err;
    (void)state;

    fix->conf.topics.auto_create_topics = true;
    fix->conf.topics.auto_create_parallel = 2;
    fix_start(fix);
    FAKE_SET(fix->fm, hold, true);
    assert_int_equal(fix->vt->find_leader(fix->self, &eve, "a", 0, &leader, &err),
                     STI_E_UNAVAILABLE);
    assert_int_equal(fix->vt->find_leader(fix->self, &eve, "b", 0, &leader, &err),
                     STI_E_UNAVAILABLE);
    assert_int_equal(fix->vt->find_leader(fix->self, &bob, "c", 0, &leader, &err),
                     STI_E_UNAVAILABLE);
    assert_string_equal(err.msg, "topic c is being created; try again");
    assert_int_equal(fake_metadata_release(fix->fm), 2);

    fix_wait_metric(fix, "streamit_topics_auto_created_total", 2);
    fix_free(fix);
}

static void test_automatic_topics_count(void **state)
{
    struct fixture *fix = node_new();
    struct sti_node_info leader = {.struct_size = sizeof leader};
    struct sti_err err;
    (void)state;

    fix->conf.topics.auto_create_topics = true;
    fix_start(fix);
    assert_int_equal(create(fix, &eve, "a", 5), STI_OK);
    assert_int_equal(fix->vt->find_leader(fix->self, &eve, "b", 0, &leader, &err),
                     STI_E_RESOURCE_EXHAUSTED);
    fix_free(fix);
}

/* A repeated creation is not checked against the limits, so it must not be larger. */
static void test_a_repeat_cannot_be_larger(void **state)
{
    struct fixture *fix = node_new();
    (void)state;

    fix_start(fix);
    for (int round = 0; round < 3; round++) {
        topic_call_init(&last, "a", round < 2 ? 5 : 100000);
        last.call.request = &eve;
        last.call.topic_id[0] = 7;
        assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &last),
                         round < 2 ? STI_OK : STI_E_ALREADY_EXISTS);
    }
    fix_free(fix);
}

static void test_rate(void **state)
{
    struct fixture *fix = node_new();
    (void)state;
    static const struct quota_rule rule = {.principal = "User:eve", .rate[QUOTA_MUTATIONS] = 4};
    static const void *rules[] = {&rule};

    fix->conf.limits.quota.rules = (struct sti_option_rows){.count = 1, .rows = rules};
    fix_start(fix);
    fix_clock_stop();
    assert_int_equal(create(fix, &eve, "a", 1), STI_OK);
    assert_int_equal(grow(fix, &eve, "a", 3), STI_OK);
    assert_int_equal(grow(fix, &eve, "a", 3), STI_OK); /* any change counts as one */
    assert_int_equal(grow(fix, &eve, "a", 3), STI_E_THROTTLED);
    assert_string_equal(last.call.err.msg,
                        "principal \"User:eve\" is over its quota of controller_mutation_rate = 4");
    assert_int_equal(last.call.refused, STI_TOPIC_PART_PARTITIONS);
    assert_true(last.call.retry_after_ms > 0);
    assert_int_equal(create(fix, &eve, "b", 1), STI_E_THROTTLED);
    assert_int_equal(change(fix, fix->vt->delete_topic, &eve, "a", -1, NULL, NULL),
                     STI_E_THROTTLED);
    assert_int_equal(grow(fix, &bob, "a", 3), STI_OK);

    for (int i = 0; i < 31; i++) {
        assert_int_equal(grow(fix, &root, "a", 3), STI_OK);
    }

    fix_clock_resume();
    fix_free(fix);
}

static void test_settings(void **state)
{
    static const char *const rows[][3] = {/* key, refused, allowed */
                                          {"segment.bytes", "1023k", "1M"},
                                          {"segment.ms", "599s", "10m"},
                                          {"max.compaction.lag.ms", "1", "10m"},
                                          {"retention.ms", "0", "-1"},
                                          {"message.timestamp.after.max.ms", "25h", "1d"},
                                          {"index.interval.bytes", "64", NULL},
                                          {"index.interval.bytes", "33k", "32k"},
                                          {"producers.per.partition.max", "10001", "10000"}};
    struct fixture *fix = node_new();
    (void)state;

    fix_start(fix);
    fix_topic_fn *alter = fix->vt->alter_topic, *make = fix->vt->create_topic;
    assert_int_equal(change(fix, make, &eve, "a", 1, "storage", "storage_memory"),
                     STI_E_PERMISSION_DENIED);
    assert_string_equal(last.call.err.msg,
                        "storage must be storage_mmap, because User:eve may not alter the cluster "
                        "(broker.limit_topic_settings = true)");
    assert_int_equal(change(fix, make, &eve, "a", 1, "storage", "storage_mmap"), STI_OK);

    for (size_t i = 0; i < countof(rows); i++) {
        const char *key = rows[i][0];
        assert_int_equal(change(fix, alter, &eve, "a", -1, key, rows[i][1]),
                         STI_E_PERMISSION_DENIED);
        assert_int_equal(change(fix, alter, &root, "a", -1, key, rows[i][1]), STI_OK);
        assert_int_equal(change(fix, alter, &eve, "a", -1, key, rows[i][2]), STI_OK);
    }

    fix->conf.topics.limit_topic_settings = false;
    assert_int_equal(change(fix, alter, &eve, "a", -1, "segment.ms", "1"), STI_OK);
    assert_int_equal(change(fix, alter, &eve, "a", -1, "min.cleanable.dirty.ratio",
                            "0.0000000000000000000000000000000"),
                     STI_E_INVALID_ARGUMENT);

    fix_free(fix);
}

/* "User:eve" may do everything except ALTER, and "User:bob" everything except ALTER_CONFIGS. */
static int authorize_halves(void *self, const struct sti_request *request, int operation,
                            int resource, const char *name, struct sti_err *err)
{
    (void)self;
    (void)resource;
    (void)name;
    int denied = strcmp(request->principal, "User:eve") == 0 ? STI_OP_ALTER : STI_OP_ALTER_CONFIGS;
    return operation != denied ? STI_OK : sti_err_set(err, STI_E_PERMISSION_DENIED, "no rule");
}

static void test_partitions_and_settings_have_separate_rights(void **state)
{
    struct sti_auth halves = guard;
    struct fixture *fix = fix_new();
    (void)state;

    halves.iface.caps = STI_AUTH_CONFIGS;
    halves.authorize = authorize_halves;
    test_host_provide(fix->th, "halves", &halves.iface, NULL);
    fix->conf.limits.auth = "halves";
    fix_start(fix);

    fix_topic_fn *alter = fix->vt->alter_topic;
    assert_int_equal(create(fix, &eve, "a", 1), STI_OK);
    assert_int_equal(change(fix, alter, &eve, "a", -1, "retention.ms", "-1"), STI_OK);
    assert_int_equal(change(fix, alter, &bob, "a", -1, "retention.ms", "-1"),
                     STI_E_PERMISSION_DENIED);
    assert_int_equal(change(fix, alter, &eve, "a", 2, "retention.ms", "-1"),
                     STI_E_PERMISSION_DENIED);
    assert_int_equal(change(fix, alter, &bob, "a", 2, "retention.ms", "-1"),
                     STI_E_PERMISSION_DENIED);
    assert_int_equal(grow(fix, &eve, "a", 2), STI_E_PERMISSION_DENIED);
    assert_int_equal(grow(fix, &bob, "a", 2), STI_OK);

    fix_free(fix);
}

/* The series of produced records: a bit for the first letter of each topic, and the count of the
 * row "*". */
struct series {
    unsigned topics;
    double others;
};

static void on_series(void *arg, int type, const char *name, const char *labels, const char *help,
                      double value)
{
    struct series *series = arg;
    (void)type;
    (void)help;

    if (strcmp(name, "streamit_topic_produced_records_total") == 0) {
        char letter = labels[strlen("topic=\"")];
        series->topics |= letter == '*' ? 0 : 1u << (letter - 'a');
        series->others += letter == '*' ? value : 0;
    }
}

static void expect_series(struct fixture *fix, const char *letters, double others)
{
    const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor, .value = on_series};
    struct series series = {.topics = 0};

    test_host_collect(fix->th, &visitor, &series);
    for (; *letters != '\0'; letters++) {
        series.topics ^= 1u << (*letters - 'a');
    }

    assert_int_equal(series.topics, 0);
    assert_true(series.others == others);
}

static void test_clients_share_the_series_of_topics(void **state)
{
    struct fixture *fix = node_new();
    (void)state;

    fix->conf.topics.topics_per_client_max = 5;
    fix->conf.topics.metrics_topics_max = 4;
    fix_start(fix);

    for (char name[] = "a"; name[0] <= 'e'; name[0]++) {
        assert_int_equal(create(fix, &eve, name, 1), STI_OK);
    }

    fix_produce(fix, "d", 0, 5);
    expect_series(fix, "abcd", 0);

    for (char name[] = "k"; name[0] <= 'm'; name[0]++) {
        assert_int_equal(create(fix, &bob, name, 1), STI_OK);
    }

    expect_series(fix, "abkl", 0); /* "*" does not jump */
    fix_produce(fix, "d", 0, 2);
    assert_int_equal(change(fix, fix->vt->delete_topic, &eve, "d", 0, NULL, NULL), STI_OK);
    assert_int_equal(change(fix, fix->vt->delete_topic, &eve, "a", 0, NULL, NULL), STI_OK);
    assert_int_equal(create(fix, &root, "r", 1), STI_OK);
    expect_series(fix, "bklr", 2);

    fix_free(fix);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_shares),
        cmocka_unit_test(test_default_limits_follow_the_memory),
        cmocka_unit_test(test_proposed_changes_count),
        cmocka_unit_test(test_a_client_has_few_proposals_in_flight),
        cmocka_unit_test(test_nodes_cannot_exceed_a_limit_together),
        cmocka_unit_test(test_the_reserve_is_for_small_owners),
        cmocka_unit_test(test_automatic_creations_have_a_share),
        cmocka_unit_test(test_automatic_topics_count),
        cmocka_unit_test(test_a_repeat_cannot_be_larger),
        cmocka_unit_test(test_rate),
        cmocka_unit_test(test_clients_share_the_series_of_topics),
        cmocka_unit_test(test_partitions_and_settings_have_separate_rights),
        cmocka_unit_test(test_settings)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
