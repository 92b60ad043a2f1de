/* test_topic_creation.c -- declared and automatically created topics, and the limits under
 * concurrent creations. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "broker/topics/declarations.h"
#include "fixture.h"

enum { MANY = 32 };

/* ---- declared ------------------------------------------------------------------------------ */

static const char *const settings[] = {"segment.bytes=20000", "retention.ms=5ms"};
static const struct broker_declared row_a = {.where = "node.cfg:7: topics[0]",
                                             .name = "a",
                                             .partitions = 3,
                                             .config = {.count = 2, .items = settings}};
static const struct broker_declared row_b = {.where = "node.cfg:8: topics[1]", .name = "b"};

static void declare(struct fixture *fix, const struct broker_declared *const *rows, size_t count)
{
    fix->conf.topics.declared =
        (struct sti_option_rows){.count = count, .rows = (const void *const *)rows};
}

static int32_t partitions_of(struct fixture *fix, const char *name)
{
    struct broker_topic *topic = broker_topic_get(fix->self, name);
    int32_t count = topic == NULL ? -1 : topic->partition_count;
    broker_topic_unref(topic);
    return count;
}

static void test_declared(void **state)
{
    static const struct broker_declared more = {.where = "node.cfg:7: topics[0]",
                                                .name = "a",
                                                .partitions = 5,
                                                .config = {.count = 2, .items = settings}};
    static const struct broker_declared *const rows[] = {&row_a, &row_b}, *const other[] = {&more};
    (void)state;
    struct fixture *fix = fix_new();

    declare(fix, rows, 2);
    fix_start(fix);
    assert_int_equal(partitions_of(fix, "a"), 3); /* there when start returns */
    assert_int_equal(partitions_of(fix, "b"), 1);
    assert_int_equal(fake_storage_settings(fix->fs).segment_bytes,
                     128 << 20); /* of b, the newest */
    assert_int_equal(fix_produce(fix, "a", 2, 1), 0);
    assert_int_equal(test_host_logged(fix->th, "topic_declared"), 2);

    fix_restart(fix);
    assert_int_equal(test_host_logged(fix->th, "topic_declared"), 2);
    assert_int_equal(test_host_logged(fix->th, "topic_differs"), 0);
    assert_int_equal(fix_alter(fix, "a", -1, "retention.ms", "6"), STI_OK);

    declare(fix, other, 1);
    fix_restart(fix);
    assert_int_equal(test_host_logged(fix->th, "topic_differs"), 2);
    assert_int_equal(partitions_of(fix, "a"), 3); /* never altered */
    assert_int_equal(fix_produce(fix, "a", 2, 1), 1);
    assert_int_equal(fix_delete(fix, "a"), STI_OK);

    fix_restart(fix);
    assert_int_equal(partitions_of(fix, "a"), 5); /* created again */
    fix_free(fix);
}

static struct topic_config replica_values(struct fixture *fix)
{
    struct broker_topic *topic = broker_topic_get(fix->self, "a");
    struct topic_config values = broker_partition_config(topic->partitions[0]);
    broker_topic_unref(topic);
    return values;
}

/* Start with a topic that has one setting, and restart with a declaration that has another. */
static struct fixture *restart_declared(const char *key, const char *value,
                                        const char *const *declared, int propose_status)
{
    static struct broker_declared row = {.where = "node.cfg:7: topics[0]", .name = "a"};
    static const struct broker_declared *const rows[] = {&row};
    struct fixture *fix = fix_new();

    fix->node.last_end = STI_END_UNCLEAN; /* a new node has the newest feature level */
    fake_storage_allow_compacted(fix->fs);
    fix_start(fix);
    assert_int_equal(fix_create(fix, "a", 1, key, value), STI_OK);
    fix_stop(fix);

    row.config = (struct sti_option_strings){.count = 1, .items = declared};
    declare(fix, rows, 1);
    FAKE_SET(fix->fm, propose_status, propose_status);
    fix_start(fix);
    return fix;
}

static void test_declared_settings_are_only_raised(void **state)
{
    static const struct {
        const char *key, *value, *declared, *then_key, *then_value;
    } rows[] = {
        {"retention.ms", "6000", "retention.ms=-1", "retention.ms", "-1"},
        {"retention.ms", "6000", "retention.ms=unlimited", "retention.ms", "-1"},
        {"retention.bytes", "1M", "retention.bytes=2M", "retention.bytes", "2097152"},
        {"delete.retention.ms", "1s", "delete.retention.ms=2s", "delete.retention.ms", "2000"},
        {"max.compaction.lag.ms", "1s", "min.compaction.lag.ms=2s", "max.compaction.lag.ms",
         "2000"},
        {"retention.basis", "timestamp", "retention.basis=arrival", "retention.basis", "arrival"},
        {"cleanup.policy", "compact,delete", "cleanup.policy=compact", "cleanup.policy", "compact"},
        {"cleanup.policy", "compact,delete", "cleanup.policy=delete", "cleanup.policy", "delete"},
        {"cleanup.policy", "compact", "cleanup.policy=delete", "retention.ms", "-1"},
        {"cleanup.policy", "delete", "cleanup.policy=compact", "retention.ms", "-1"},
        {"segment.ms", "1d", "retention.ms=1d", "retention.ms", "604800000"}, /* inherited */
    };
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        struct fixture *fix =
            restart_declared(rows[i].key, rows[i].value, &rows[i].declared, STI_OK);
        struct broker *broker = fix->self;
        assert_true(test_host_wait_logged(fix->th, "topic_declared_kept", 1) >= 1);

        const struct catalog_image *image = catalog_get(broker->catalog);
        const struct catalog_topic *topic = catalog_find(image, "a");
        struct declared_raises left;
        assert_string_equal(catalog_setting(topic, rows[i].then_key, NULL), rows[i].then_value);
        broker_declarations_raises(broker, topic, &left);
        assert_int_equal(left.count, 0);

        catalog_unref(image);
        fix_free(fix);
    }
}

static void test_declared_retention_holds_before_it_is_stored(void **state)
{
    static const char *const declared = "retention.ms=1h";
    (void)state;
    struct fixture *fix = restart_declared("retention.ms", "1", &declared, STI_E_UNAVAILABLE);

    assert_int_equal(replica_values(fix).retention_ms, 3600000);
    assert_int_equal(test_host_logged(fix->th, "topic_declared_kept"), 0);

    FAKE_SET(fix->fm, propose_status, STI_OK);
    assert_int_equal(test_host_wait_logged(fix->th, "topic_declared_kept", 1), 1);
    assert_int_equal(test_host_logged(fix->th, "topic_differs"), 0);

    assert_int_equal(fix_alter(fix, "a", -1, "retention.ms", "59m"), STI_E_INVALID_ARGUMENT);
    assert_int_equal(fix_alter(fix, "a", -1, "retention.ms", "2h"), STI_OK);

    /* The proposal of the new epochs was refused too, and a stop before its retry reports that. */
    for (int i = 0; broker_epoch_bump_check(fix->self, /* durable */ false, NULL) != STI_OK; i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
    fix_free(fix);
}

static void test_declared_and_half_deleted(void **state)
{
    static const struct broker_declared *const rows[] = {&row_a};
    (void)state;
    struct fixture *fix = fix_new();

    declare(fix, rows, 1);
    fix_start(fix);
    assert_int_equal(fix_produce(fix, "a", 0, 4), 0);

    FAKE_SET(fix->fm, note_status, STI_E_IO); /* that its files are gone is forgotten */
    assert_int_equal(fix_delete(fix, "a"), STI_OK);
    fix_restart(fix);
    assert_int_equal(partitions_of(fix, "a"), 3);
    assert_int_equal(fix_produce(fix, "a", 0, 1), 0);
    fix_free(fix);
}

static void refused(struct fixture *fix, const struct broker_declared *const *rows, size_t count,
                    const char *text)
{
    struct sti_err err;
    void *self = NULL;

    sti_err_clear(&err);
    declare(fix, rows, count);
    assert_int_equal(sti_broker_plugin.life->create(&fix->host, &fix->conf, &self, &err),
                     STI_E_CONFIG);
    assert_string_equal(err.msg, text);
    assert_null(self);
}

static void test_declared_wrong(void **state)
{
    static const char *const bad[] = {"segment.bytes=1"}, *const bare[] = {"segment.bytes"};
    static const char *const twice[] = {"segment.ms=1", "segment.ms=2"};
    static const struct broker_declared named = {.where = "f:1: topics[0]", .name = "a b"};
    static const struct broker_declared again = {.where = "f:2: topics[1]", .name = "a"};
    static const struct broker_declared wide = {
        .where = "f:1: topics[0]", .name = "w", .partitions = 20001};
    static const struct broker_declared range = {
        .where = "f:1: topics[0]", .name = "r", .config = {.count = 1, .items = bad}};
    static const struct broker_declared pair = {
        .where = "f:1: topics[0]", .name = "r", .config = {.count = 1, .items = bare}};
    static const struct broker_declared both = {
        .where = "f:1: topics[0]", .name = "r", .config = {.count = 2, .items = twice}};
    static const struct broker_declared *const one[] = {&named}, *const two[] = {&row_a, &again};
    static const struct broker_declared *const three[] = {&wide}, *const four[] = {&range};
    static const struct broker_declared *const five[] = {&pair}, *const six[] = {&both};
    (void)state;
    struct fixture *fix = fix_new();

    fix_start(fix); /* the plugins are known from now on */
    fix_stop(fix);
    refused(fix, one, 1,
            "f:1: topics[0].name: topic name \"a b\": character 2 is not allowed: use letters, "
            "digits, dot, underscore and hyphen");
    refused(fix, two, 2, "f:2: topics[1]: topic a is declared twice, see node.cfg:7: topics[0]");
    refused(fix, three, 1,
            "f:1: topics[0]: topic w: 20001 partitions exceed broker.partitions_per_topic_max = "
            "20000");
    refused(fix, four, 1,
            "f:1: topics[0]: topic r: segment.bytes: expected a size from 16k to "
            "2147483647 (such as 64k, 4M, 2G; a plain number counts bytes), found \"1\"");
    refused(fix, five, 1, "f:1: topics[0].config: expected KEY=VALUE, found \"segment.bytes\"");
    refused(fix, six, 1, "f:1: topics[0]: topic r: segment.ms is given twice");
    assert_int_equal(fix->fm->proposals, 1); /* the feature level */

    fix->conf.topics.topics_max = 1;
    refused(fix, two, 2, "f:2: topics[1]: 2 topics are declared, broker.topics_max = 1");
    fix_free(fix);
}

static void test_declared_where_it_cannot_be(void **state)
{
    static const char *const tape[] = {"storage=tape"};
    static const struct broker_declared lost = {
        .where = "f:1: topics[0]", .name = "a", .config = {.count = 1, .items = tape}};
    static const struct broker_declared *const rows[] = {&lost}, *const plain[] = {&row_b};
    (void)state;
    struct fixture *fix = fix_new();
    struct sti_err err;

    fix_start(fix);
    assert_int_equal(fix_create(fix, "x", 2, NULL, NULL), STI_OK);
    fix_stop(fix);
    refused(fix, rows, 1,
            "f:1: topics[0]: topic a: no storage instance \"tape\"; this node has storage_mmap");
    fix->conf.topics.partitions_max = 2;
    declare(fix, plain, 1); /* what only the start can tell */
    assert_int_equal(sti_broker_plugin.life->create(&fix->host, &fix->conf, &fix->self, &err),
                     STI_OK);
    assert_int_equal(sti_broker_plugin.life->start(fix->self, &err), STI_E_CONFIG);
    assert_string_equal(err.msg, "node.cfg:8: topics[1]: topic b: 1 more partitions would exceed "
                                 "broker.partitions_max = 2 (2 exist)");

    sti_broker_plugin.life->destroy(fix->self);
    fix->conf.topics.partitions_max = 20;
    declare(fix, plain, 1); /* a disk that fails stops no start */
    FAKE_SET(fix->fs, open_status, STI_E_IO);
    fix_start(fix);
    assert_int_equal(test_host_logged(fix->th, "topic_declared_failed"), 1);

    FAKE_SET(fix->fs, open_status, STI_OK);
    fix_restart(fix);
    assert_int_equal(fix_produce(fix, "b", 0, 1), 0);

    fix_free(fix);
}

/* ---- on demand ----------------------------------------------------------------------------- */

static int produce_to(struct fixture *fix, const char *topic, struct sti_err *err)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, topic, 0, 1, 10, 1000);
    produce_send(fix, &p);
    produce_wait(&p);

    int status = p.rows[0].status;
    assert_int_equal(p.rows[0].retry_after_ms > 0, status == STI_E_UNAVAILABLE);
    *err = p.rows[0].err;
    produce_fini(&p);
    return status;
}

static void test_auto(void **state)
{
    struct fixture *fix = *state;
    struct sti_node_info node = {.struct_size = sizeof node};
    struct fetch_call f;
    struct sti_err err;

    assert_int_equal(produce_to(fix, "t", &err), STI_E_UNKNOWN_TOPIC); /* off by default */
    assert_string_equal(err.msg, "topic t does not exist");
    fix->conf.topics.auto_create_topics = fix->conf.topics.auto_create_kafka_only = true;
    assert_int_equal(produce_to(fix, "t", &err), STI_E_UNKNOWN_TOPIC);
    assert_int_equal(fix->vt->find_leader(fix->self, NULL, "t", 0, &node, &err),
                     STI_E_UNKNOWN_TOPIC);

    fix->conf.topics.auto_create_kafka_only = false;
    fix->conf.topics.default_partitions = 3;
    assert_int_equal(produce_to(fix, "t", &err), STI_E_UNAVAILABLE);
    assert_string_equal(err.msg, "topic t is being created; try again");

    fix_wait_metric(fix, "streamit_topics_auto_created_total", 1);
    assert_int_equal(produce_to(fix, "t", &err), STI_OK);
    assert_int_equal(partitions_of(fix, "t"), 3);
    assert_int_equal(fix->vt->find_leader(fix->self, NULL, "u", 0, &node, &err), STI_E_UNAVAILABLE);

    fix_wait_metric(fix, "streamit_topics_auto_created_total", 2);
    assert_int_equal(fix->vt->find_leader(fix->self, NULL, "u", 0, &node, &err), STI_OK);
    fetch_init(&f, 0); /* looking makes nothing */
    fetch_add(&f, "v", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_E_UNKNOWN_TOPIC);

    fetch_fini(&f);
    assert_int_equal(produce_to(fix, "__consumer_offsets", &err), STI_E_UNKNOWN_TOPIC);
    assert_string_equal(
        err.msg,
        "topic __consumer_offsets does not exist, and this request creates no internal topic");
    assert_int_equal(produce_to(fix, "..", &err), STI_E_INVALID_ARGUMENT);
    assert_int_equal(produce_to(fix, "t", &err), STI_OK);
    assert_int_equal(test_host_metric(fix->th, "streamit_topics", NULL), 2);

    fix->conf.topics.topics_max = 2;
    assert_int_equal(produce_to(fix, "w", &err), STI_E_RESOURCE_EXHAUSTED);
    assert_string_equal(err.msg, "topic w would exceed broker.topics_max = 2");
}

static void test_auto_once_for_many(void **state)
{
    struct fixture *fix = *state;
    struct sti_err err;

    fix->conf.topics.auto_create_topics = true;
    fix->conf.topics.auto_create_parallel = 1;
    FAKE_SET(fix->fm, hold, true);

    for (int i = 0; i < MANY; i++) {
        assert_int_equal(produce_to(fix, "t", &err), STI_E_UNAVAILABLE);
    }

    assert_int_equal(fix->fm->held_count, 1);
    assert_int_equal(produce_to(fix, "u", &err), STI_E_UNAVAILABLE);
    assert_non_null(strstr(err.msg, "as many as broker.auto_create_parallel allows"));
    assert_int_equal(fake_metadata_release(fix->fm), 1);

    fix_wait_metric(fix, "streamit_topics_auto_created_total", 1);
    assert_int_equal(produce_to(fix, "t", &err), STI_OK);
    FAKE_SET(fix->fm, commit_status, STI_E_DISK_FULL);
    (void)produce_to(fix, "u", &err);
    assert_int_equal(test_host_wait_logged(fix->th, "topic_auto_create_failed", 1), 1);

    FAKE_SET(fix->fm, commit_status, STI_OK);
    assert_int_equal(produce_to(fix, "u", &err), STI_E_UNAVAILABLE); /* tried again */
    fix_wait_metric(fix, "streamit_topics_auto_created_total", 2);
}

/* ---- limits -------------------------------------------------------------------------------- */

/* Many creations that nobody has committed yet: as many as the limit has room for are granted, and
 * what was granted to one that fails is free again. */
static void test_limits_at_once(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t[MANY];
    char names[MANY][8];

    fix->conf.topics.topics_max = 10;
    for (int round = 0; round < 2; round++) {
        int good = 0, exhausted = 0;
        FAKE_SET(fix->fm, hold, true);
        FAKE_SET(fix->fm, commit_status, round == 0 ? STI_E_IO : STI_OK);

        for (int i = 0; i < MANY; i++) {
            snprintf(names[i], sizeof names[i], "t%d", i);
            topic_call_init(&t[i], names[i], 2);
            topic_call_send(fix, fix->vt->create_topic, &t[i]);
        }

        assert_int_equal(fake_metadata_release(fix->fm), 10);
        for (int i = 0; i < MANY; i++) {
            flag_wait(&t[i].done, 1);
            good += t[i].call.status == STI_OK ? 1 : 0;
            exhausted += t[i].call.status == STI_E_RESOURCE_EXHAUSTED ? 1 : 0;
        }

        assert_int_equal(good, round == 0 ? 0 : 10);
        assert_int_equal(exhausted, MANY - 10);
    }

    assert_int_equal(
        test_host_metric(fix->th, "streamit_limit_refusals_total", "limit=\"topics_max\""),
        2 * (MANY - 10));

    fix->conf.topics.partitions_max = 25; /* 20 are there */
    FAKE_SET(fix->fm, hold, true);

    for (int i = 0; i < 4; i++) {
        topic_call_init(&t[i], names[i], 4);
        topic_call_send(fix, fix->vt->alter_topic, &t[i]);
    }

    fake_metadata_release(fix->fm);
    for (int i = 0; i < 4; i++) {
        flag_wait(&t[i].done, 1);
        assert_int_equal(t[i].call.status, i < 2 ? STI_OK : STI_E_RESOURCE_EXHAUSTED);
    }

    assert_int_equal(
        test_host_metric(fix->th, "streamit_limit_refusals_total", "limit=\"partitions_max\""), 2);
    struct broker *broker = fix->self;
    assert_true(list_is_empty(&broker->topics->reserved));
    assert_int_equal(broker->topics->reserved_topics + broker->topics->reserved_partitions, 0);
}

static void test_reserved_names(void **state)
{
    struct fixture *fix = *state;
    struct topic_call t;

    topic_call_init(&t, "__consumer_offsets", 1);
    assert_int_equal(topic_call_run(fix, fix->vt->create_topic, &t), STI_E_INVALID_ARGUMENT);
    assert_string_equal(t.call.err.msg,
                        "topic name \"__consumer_offsets\" is reserved for the node itself");
    assert_int_equal(fix_create(fix, "__mine", 1, NULL, NULL), STI_OK);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, fix_setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_declared),
        cmocka_unit_test(test_declared_settings_are_only_raised),
        cmocka_unit_test(test_declared_retention_holds_before_it_is_stored),
        cmocka_unit_test(test_declared_and_half_deleted),
        cmocka_unit_test(test_declared_wrong),
        cmocka_unit_test(test_declared_where_it_cannot_be),
        TEST(auto),
        TEST(auto_once_for_many),
        TEST(limits_at_once),
        TEST(reserved_names),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
