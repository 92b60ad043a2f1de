/* test_settings.c -- every setting of a topic: default, override, refusal. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

struct row {
    const char *key, *option; /* option of the node, or NULL */
    const char *def, *good, *bad, *text;
    int code;
};

static const struct row rows[] = {
    {"append.mode", NULL, "any", "conditional", "all",
     "append.mode: expected one of any, conditional, mirror, found \"all\"",
     STI_E_INVALID_ARGUMENT},
    {"cleanup.policy", "cleanup_policy", "delete", "compact,delete", "shred",
     "cleanup.policy: expected one of delete, compact, compact,delete, delete,compact, found "
     "\"shred\"",
     STI_E_INVALID_ARGUMENT},
    {"compression.type", NULL, "producer", "zstd", "zip",
     "compression.type: expected one of producer, uncompressed, gzip, snappy, lz4, zstd, found "
     "\"zip\"",
     STI_E_INVALID_ARGUMENT},
    {"delete.retention.ms", "delete_retention_ms", "86400000", "0", "-1",
     "delete.retention.ms: expected a duration (such as 500ms, 30s, 10m, 12h, 7d; a plain number "
     "counts ms), found \"-1\"",
     STI_E_INVALID_ARGUMENT},
    {"flush.interval.ms", "flush_interval_ms", "1000", "1", "0",
     "flush.interval.ms: expected a duration from 1ms to 1d (such as 500ms, 30s, 10m, 12h, 7d; a "
     "plain number counts ms), found \"0\"",
     STI_E_INVALID_ARGUMENT},
    {"flush.policy", "flush_policy", "commit", "onroll", "Commit",
     "flush.policy: expected one of onroll, interval, commit, found \"Commit\"",
     STI_E_INVALID_ARGUMENT},
    {"follower.replication.throttled.rate", NULL, "0", "1000000", "-1",
     "follower.replication.throttled.rate: expected a size (such as 64k, 4M, 2G; a plain number "
     "counts bytes), "
     "found \"-1\"",
     STI_E_INVALID_ARGUMENT},
    {"index.interval.bytes", "index_interval_bytes", "4096", "0", "-1",
     "index.interval.bytes: expected a size from 0 to 2147483647 (such as 64k, 4M, 2G; a plain "
     "number "
     "counts bytes), found \"-1\"",
     STI_E_INVALID_ARGUMENT},
    {"local.retention.bytes", "local_retention_bytes", "-2", "0", "-3",
     "local.retention.bytes: expected -1 or a size (such as 64k, 4M, 2G; a plain number counts "
     "bytes), found \"-3\"",
     STI_E_INVALID_ARGUMENT},
    {"local.retention.ms", "local_retention_ms", "86400000", "-2", "-3",
     "local.retention.ms: expected -1 or a duration (such as 500ms, 30s, 10m, 12h, 7d; a plain "
     "number counts ms), found \"-3\"",
     STI_E_INVALID_ARGUMENT},
    {"max.compaction.lag.ms", "max_compaction_lag_ms", "9223372036854775807", "1", "0",
     "max.compaction.lag.ms: expected a duration of at least 1ms (such as 500ms, 30s, 10m, 12h, "
     "7d; a plain number counts ms), found \"0\"",
     STI_E_INVALID_ARGUMENT},
    {"max.message.bytes", "max_message_bytes", "2097152", "1024", "7d",
     "max.message.bytes: expected a size from 64 to 2147483647 (such as 64k, 4M, 2G; a plain "
     "number counts "
     "bytes), found \"7d\"",
     STI_E_INVALID_ARGUMENT},
    {"message.timestamp.after.max.ms", "message_timestamp_after_max_ms", "3600000", "0", "-1",
     "message.timestamp.after.max.ms: expected a duration (such as 500ms, 30s, 10m, 12h, 7d; a "
     "plain number counts ms), found "
     "\"-1\"",
     STI_E_INVALID_ARGUMENT},
    {"message.timestamp.before.max.ms", "message_timestamp_before_max_ms", "9223372036854775807",
     "0", "1M",
     "message.timestamp.before.max.ms: expected a duration (such as 500ms, 30s, 10m, 12h, 7d; a "
     "plain number counts ms), found "
     "\"1M\"",
     STI_E_INVALID_ARGUMENT},
    {"message.timestamp.type", "message_timestamp_type", "CreateTime", "LogAppendTime",
     "AppendTime",
     "message.timestamp.type: expected one of CreateTime, LogAppendTime, found \"AppendTime\"",
     STI_E_INVALID_ARGUMENT},
    {"min.cleanable.dirty.ratio", NULL, "0.5", "0.01", "1.01",
     "min.cleanable.dirty.ratio: expected a number from 0 to 1, found \"1.01\"",
     STI_E_INVALID_ARGUMENT},
    {"min.cleanable.dirty.ratio", NULL, "0.5", "1", "-0.5",
     "min.cleanable.dirty.ratio: expected a number from 0 to 1, found \"-0.5\"",
     STI_E_INVALID_ARGUMENT},
    {"min.cleanable.dirty.ratio", NULL, "0.5", "0", "0.5.1",
     "min.cleanable.dirty.ratio: expected a number from 0 to 1, found \"0.5.1\"",
     STI_E_INVALID_ARGUMENT},
    {"min.compaction.lag.ms", "min_compaction_lag_ms", "0", "5", "",
     "min.compaction.lag.ms: expected a duration (such as 500ms, 30s, 10m, 12h, 7d; a plain number "
     "counts ms), found \"\"",
     STI_E_INVALID_ARGUMENT},
    {"min.insync.replicas", NULL, "1", "1000", "1001",
     "min.insync.replicas: expected a whole number from 1 to 1000, found \"1001\"",
     STI_E_INVALID_ARGUMENT},
    {"producer.id.expiration.ms", "producer_id_expiration_ms", "86400000", "1000", "999",
     "producer.id.expiration.ms: expected a duration from 1s to 365d (such as 500ms, 30s, 10m, "
     "12h, 7d; a plain number counts ms), found \"999\"",
     STI_E_INVALID_ARGUMENT},
    {"producers.per.partition.max", "producers_per_partition_max", "5000", "1", "0",
     "producers.per.partition.max: expected a whole number from 1 to 10000000, found \"0\"",
     STI_E_INVALID_ARGUMENT},
    {"remote.log.delete.on.disable", NULL, "false", "true", "yes",
     "remote.log.delete.on.disable: expected one of false, true, found \"yes\"",
     STI_E_INVALID_ARGUMENT},
    {"remote.storage.enable", NULL, "false", "true", "yes",
     "remote.storage.enable: expected one of false, true, found \"yes\"", STI_E_INVALID_ARGUMENT},
    {"remote.upload.ms", "remote_upload_ms", "3600000", "0", "-1",
     "remote.upload.ms: expected a duration (such as 500ms, 30s, 10m, 12h, 7d; a plain number "
     "counts ms), found \"-1\"",
     STI_E_INVALID_ARGUMENT},
    {"retention.basis", "retention_basis", "arrival", "timestamp", "upload",
     "retention.basis: expected one of arrival, timestamp, found \"upload\"",
     STI_E_INVALID_ARGUMENT},
    {"retention.bytes", "retention_bytes", "-1", "0", "-2",
     "retention.bytes: expected -1 or a size (such as 64k, 4M, 2G; a plain number counts bytes), "
     "found \"-2\"",
     STI_E_INVALID_ARGUMENT},
    {"retention.ms", "retention_ms", "604800000", "-1", "99999999999999999999",
     "retention.ms: expected -1 or a duration (such as 500ms, 30s, 10m, 12h, 7d; a plain number "
     "counts ms), found "
     "\"99999999999999999999\"",
     STI_E_INVALID_ARGUMENT},
    {"segment.bytes", "segment_bytes", "134217728", "16384", "",
     "segment.bytes: expected a size from 16k to 2147483647 (such as 64k, 4M, 2G; a plain number "
     "counts "
     "bytes), found \"\"",
     STI_E_INVALID_ARGUMENT},
    {"segment.ms", "segment_ms", "604800000", "1", "1 1",
     "segment.ms: expected a duration of at least 1ms (such as 500ms, 30s, 10m, 12h, 7d; a plain "
     "number counts ms), found \"1 1\"",
     STI_E_INVALID_ARGUMENT},
    {"segment.ms", "segment_ms", "604800000", "9223372036854775807", "+1",
     "segment.ms: expected a duration of at least 1ms (such as 500ms, 30s, 10m, 12h, 7d; a plain "
     "number counts ms), found \"+1\"",
     STI_E_INVALID_ARGUMENT},
    {"storage", "storage", "storage_mmap", "other", "",
     "storage: expected the name of an instance, found \"\"", STI_E_INVALID_ARGUMENT},
    {"unclean.leader.election.enable", NULL, "false", "true", "yes",
     "unclean.leader.election.enable: expected one of false, true, found \"yes\"",
     STI_E_INVALID_ARGUMENT},
};

enum { ROWS = countof(rows) };

static int setting_index(const struct topic_config_defaults *defaults, const char *key)
{
    struct catalog_topic none = {.setting_count = 0};
    for (int i = 0; i < topic_setting_count; i++) {
        struct sti_topic_config out;
        char value[96];
        topic_config_describe(i, defaults, &none, value, sizeof value, &out);
        if (strcmp(out.key, key) == 0) {
            return i;
        }
    }
    return -1;
}

static void test_defaults_and_overrides(void **state)
{
    struct broker_conf conf;
    (void)state;

    fix_conf_defaults(&conf);
    for (int r = 0; r < ROWS; r++) {
        struct catalog_setting own = {.key = (char *)(uintptr_t)rows[r].key,
                                      .value = (char *)(uintptr_t)rows[r].good};
        struct catalog_topic topic = {.setting_count = 0, .settings = &own};
        struct sti_topic_config out;
        char value[96];
        int i = setting_index(&conf.defaults, rows[r].key);

        assert_true(i >= 0);
        topic_config_describe(i, &conf.defaults, &topic, value, sizeof value, &out);
        assert_string_equal(value, rows[r].def);
        assert_string_equal(out.value, rows[r].def);
        assert_int_equal(out.source, STI_CONFIG_DEFAULT);
        assert_true(strlen(out.help) > 10);

        topic.setting_count = 1;
        topic_config_describe(i, &conf.defaults, &topic, value, sizeof value, &out);
        assert_string_equal(value, rows[r].good);
        assert_int_equal(out.source, STI_CONFIG_TOPIC);
    }
}

/* Whose value it is: the node's only when its option is not what the table says. */
static void test_source(void **state)
{
    static const struct {
        const char *key, *value;
    } changed[] = {{"retention.ms", "5"}, {"flush.policy", "onroll"}, {"storage", "other"}};
    struct broker_conf conf;
    struct catalog_topic none = {.setting_count = 0};
    (void)state;

    fix_conf_defaults(&conf);
    conf.defaults.retention_ms = 5;
    conf.defaults.flush_policy = STI_FLUSH_ONROLL;
    conf.defaults.storage = "other";

    int node = 0;
    for (int i = 0; i < topic_setting_count; i++) {
        struct sti_topic_config out;
        char value[96];
        topic_config_describe(i, &conf.defaults, &none, value, sizeof value, &out);
        node += out.source == STI_CONFIG_NODE ? 1 : 0;

        for (size_t c = 0; c < 3; c++) {
            if (strcmp(out.key, changed[c].key) == 0) {
                assert_string_equal(value, changed[c].value);
                assert_int_equal(out.source, STI_CONFIG_NODE);
            }
        }
    }

    assert_int_equal(node, 3);
}

static void test_refusals(void **state)
{
    (void)state;

    for (int r = 0; r < ROWS; r++) {
        struct sti_err err;
        assert_int_equal(topic_config_check(rows[r].key, rows[r].good, &err), STI_OK);
        assert_int_equal(topic_config_check(rows[r].key, rows[r].bad, &err), rows[r].code);
        assert_string_equal(err.msg, rows[r].text);
        assert_int_equal(err.code, rows[r].code);
    }
}

static void test_every_setting_is_covered(void **state)
{
    struct broker_conf conf;
    struct catalog_topic none = {.setting_count = 0};
    (void)state;

    fix_conf_defaults(&conf);
    for (int i = 0; i < topic_setting_count; i++) {
        struct sti_topic_config out;
        char value[96];
        bool found = topic_settings[i].group != SETTINGS_COMMON;

        topic_config_describe(i, &conf.defaults, &none, value, sizeof value, &out);
        for (int r = 0; r < ROWS; r++) {
            found = found || strcmp(rows[r].key, out.key) == 0;
        }
        assert_true(found);
    }

    /* and each that the node can default has its option */
    for (int r = 0; r < ROWS; r++) {
        bool found = rows[r].option == NULL;
        for (const struct sti_option *const *o = sti_broker_plugin.options; *o != NULL; o++) {
            found = found || strcmp((*o)->key, rows[r].option) == 0;
        }
        assert_true(found);
    }
}

static void test_did_you_mean(void **state)
{
    char long_key[200];
    struct sti_err err;
    (void)state;

    assert_int_equal(topic_config_check_key("retention.ms", &err), STI_OK);
    assert_int_equal(topic_config_check_key("retention.mss", &err), STI_E_INVALID_ARGUMENT);
    assert_string_equal(err.msg,
                        "unknown topic setting \"retention.mss\"; did you mean \"retention.ms\"?");
    assert_int_equal(topic_config_check_key("segment_bytes", &err), STI_E_INVALID_ARGUMENT);
    assert_string_equal(err.msg,
                        "unknown topic setting \"segment_bytes\"; did you mean \"segment.bytes\"?");
    assert_int_equal(topic_config_check_key("completely.different.thing", &err),
                     STI_E_INVALID_ARGUMENT);
    assert_string_equal(err.msg, "unknown topic setting \"completely.different.thing\"");
    assert_int_equal(topic_config_check_key("", &err), STI_E_INVALID_ARGUMENT);

    memset(long_key, 'k', sizeof long_key - 1);
    long_key[sizeof long_key - 1] = '\0';
    assert_int_equal(topic_config_check_key(long_key, &err), STI_E_INVALID_ARGUMENT);
    assert_null(strstr(err.msg, "did you mean"));
}

static void test_resolve(void **state)
{
    static char policy_key[] = "flush.policy", policy[] = "interval", storage_key[] = "storage";
    static char storage[] = "fast", segment_key[] = "segment.bytes", segment[] = "20000";
    struct catalog_setting own[] = {
        {policy_key, policy}, {storage_key, storage}, {segment_key, segment}};
    struct sti_storage_settings out;
    struct topic_config values;
    struct broker_conf conf;
    (void)state;

    fix_conf_defaults(&conf);
    conf.defaults.segment_ms = 77;
    struct catalog_topic topic = {.replication = 1, .setting_count = 3, .settings = own};
    topic_config_of(&conf.defaults, &topic, &values);
    assert_int_equal(values.min_insync_replicas, 1);

    topic.replication = 3;
    topic_config_of(&conf.defaults, &topic, &values);
    assert_int_equal(values.min_insync_replicas, 2);
    assert_int_equal(values.flush_policy, STI_FLUSH_INTERVAL);
    assert_string_equal(values.storage, "fast");
    assert_int_equal(values.segment_bytes, 20000);
    assert_int_equal(values.segment_ms, 77);

    topic_config_for_storage(&values, &out);
    assert_int_equal(out.struct_size, sizeof out);
    assert_int_equal(out.flush_policy, STI_FLUSH_INTERVAL);
    assert_int_equal(out.segment_bytes, 20000);
    assert_int_equal(out.segment_ms, 77);
    assert_int_equal(out.flush_interval_ms, 1000);
    assert_int_equal(out.index_interval_bytes, 4096);
}

/* Kafka's flush.messages and flush.ms make the policy stricter, never weaker. */
static void test_flush_limits(void **state)
{
    static const struct {
        const char *policy, *key, *value;
        int64_t effective, interval_ms;
    } cases[] = {{"onroll", "flush.messages", "1000", STI_FLUSH_COMMIT, 1000},
                 {"onroll", "flush.messages", TOPIC_CONFIG_UNLIMITED, STI_FLUSH_ONROLL, 1000},
                 {"onroll", "flush.ms", TOPIC_CONFIG_UNLIMITED, STI_FLUSH_ONROLL, 1000},
                 {"onroll", "flush.ms", "0", STI_FLUSH_COMMIT, 1000},
                 {"onroll", "flush.ms", "5000", STI_FLUSH_INTERVAL, 5000},
                 {"onroll", "flush.ms", "999999999999", STI_FLUSH_INTERVAL, 86400000},
                 {"interval", "flush.ms", "5000", STI_FLUSH_INTERVAL, 1000},
                 {"commit", "flush.ms", "5000", STI_FLUSH_COMMIT, 1000}};
    struct broker_conf conf;
    (void)state;

    fix_conf_defaults(&conf);
    for (size_t i = 0; i < countof(cases); i++) {
        const struct catalog_setting own[] = {{"flush.policy", cases[i].policy},
                                              {cases[i].key, cases[i].value}};
        const struct catalog_topic topic = {.replication = 1, .setting_count = 2, .settings = own};
        struct topic_config values;

        topic_config_of(&conf.defaults, &topic, &values);
        assert_int_equal(values.flush_policy, cases[i].effective);
        assert_int_equal(values.flush_interval_ms, cases[i].interval_ms);
        assert_int_equal(catalog_syncs_commits(&topic), cases[i].effective == STI_FLUSH_COMMIT);
    }
}

/* The default satisfies every limit. Only a limit needs storage that can sync. */
static void test_flush_limits_keep_the_default(void **state)
{
    static const struct {
        struct catalog_setting own;
        bool must_sync;
    } cases[] = {{{"retention.ms", "5"}, false},
                 {{"flush.ms", TOPIC_CONFIG_UNLIMITED}, false},
                 {{"flush.ms", "5000"}, true},
                 {{"flush.messages", "1000"}, true}};
    struct broker_conf conf;
    (void)state;

    fix_conf_defaults(&conf);
    for (size_t i = 0; i < countof(cases); i++) {
        const struct catalog_topic topic = {
            .replication = 1, .setting_count = 1, .settings = &cases[i].own};
        struct topic_config values;

        topic_config_of(&conf.defaults, &topic, &values);
        assert_int_equal(values.flush_policy, STI_FLUSH_COMMIT);
        assert_int_equal(values.must_sync, cases[i].must_sync);
    }
}

/* Tools send back what they have read, so every default must be a valid value. */
static void test_kafka_defaults_are_accepted(void **state)
{
    (void)state;
    for (int i = 0; i < topic_setting_count; i++) {
        const struct topic_setting *setting = &topic_settings[i];
        if (setting->group == SETTINGS_KAFKA) {
            assert_int_equal(topic_config_check(setting->key, setting->def, NULL), STI_OK);
        }
    }

    assert_int_equal(topic_config_check("max.decompressed.message.bytes", "0", NULL),
                     STI_E_INVALID_ARGUMENT);
    assert_int_equal(topic_config_check("leader.replication.throttled.replicas", "0:1,1:", NULL),
                     STI_E_INVALID_ARGUMENT);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_defaults_and_overrides),
        cmocka_unit_test(test_source),
        cmocka_unit_test(test_refusals),
        cmocka_unit_test(test_every_setting_is_covered),
        cmocka_unit_test(test_did_you_mean),
        cmocka_unit_test(test_resolve),
        cmocka_unit_test(test_flush_limits),
        cmocka_unit_test(test_flush_limits_keep_the_default),
        cmocka_unit_test(test_kafka_defaults_are_accepted),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
