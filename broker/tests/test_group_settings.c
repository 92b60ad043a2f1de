/* test_group_settings.c -- the settings of groups: values, storage, rights and limits. */
#include "group_settings_fixture.h"

#include <stdcountof.h>

#define RESET     "share.auto.offset.reset"
#define LOCK      "share.record.lock.duration.ms"
#define SESSION   "share.session.timeout.ms"
#define HEARTBEAT "share.heartbeat.interval.ms"

#define CONSUMER_SESSION "consumer.session.timeout.ms"

static struct settings_call last;
static char shown[1024];

static int set(struct fixture *fix, const struct sti_request *client, const char *group,
               const char *key, const char *value)
{
    settings_init(&last, client, group, key, value);
    return settings_run(fix, &last);
}

static void on_group(void *user, const char *group)
{
    (void)user;
    (void)snprintf(shown + strlen(shown), sizeof shown - strlen(shown), "%s ", group);
}

static void on_config(void *user, const struct sti_topic_config *config)
{
    assert_string_equal(config->value, config->values[config->source]);
    if (config->source == STI_CONFIG_TOPIC) {
        on_group(user, config->value);
    }
}

/* The values that are set for a group or, with NULL, the groups that have any. */
static const char *show(struct fixture *fix, const struct sti_request *client, const char *group)
{
    settings_init(&last, client, group, NULL, NULL);
    last.call.operation = group == NULL ? STI_GROUP_SETTINGS_LIST : STI_GROUP_SETTINGS_DESCRIBE;
    last.call.visit_config = on_config;
    last.call.visit_group = on_group;
    shown[0] = '\0';
    return settings_run(fix, &last) == STI_OK ? shown : last.call.err.msg;
}

/* The strings are valid until the next change of the group. */
static struct group_config config_of(struct fixture *fix, const char *group)
{
    struct group_config config;
    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    group_config_get(image, group, &config);
    catalog_unref(image);
    return config;
}

static void assert_config(struct group_config c, const char *expected)
{
    (void)snprintf(shown, sizeof shown, "%d [%s] %d %u %u %u %u %d %u %u", c.dead_letter_copies,
                   c.dead_letter_topic, (int)c.offset_reset, c.delivery_count_limit,
                   c.heartbeat_interval_ms, c.unfinished_max, c.lock_ms, c.may_renew,
                   c.retry_backoff_ms, c.session_timeout_ms);
    assert_string_equal(shown, expected);
}

static void test_every_setting_is_stored(void **state)
{
    static const char *const values[GROUP_SETTING_COUNT] = {
        "9s",     "1m",  "False", "dead", "latest", "1", "1s", "read_committed",
        "100000", "100", "FALSE", "1m",   "2000"};
    static const char defaults[] = "1 [] 1 5 5000 10000 30000 1 1000 45000";
    struct fixture *fix = *state;

    fix_start(fix);
    assert_config(config_of(fix, "g"), defaults);

    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        assert_int_equal(set(fix, &eve, "g", group_settings[i].key, values[i]), STI_OK);
        assert_int_equal(set(fix, &eve, "h", group_settings[i].key, group_settings[i].def), STI_OK);
    }

    for (int round = 0; round < 3; round++) { /* then from the log, and from a snapshot */
        assert_config(config_of(fix, "g"), "0 [dead] 0 1 1000 100000 100 0 60000 2000");
        assert_config(config_of(fix, "h"), defaults);
        assert_string_equal(config_of(fix, "g").dead_letter_principal, "User:eve");
        assert_string_equal(
            show(fix, &bob, "g"),
            "9000 60000 false dead latest 1 1000 read_committed 100000 100 false 60000 2000 ");

        if (round == 1) {
            fake_metadata_compact(fix->fm);
        }

        fix->node.last_end = STI_END_ORDERLY;
        fix_restart(fix);
    }

    for (int i = GROUP_SETTING_COUNT; i-- > 0;) {
        assert_string_equal(show(fix, &bob, NULL), "g h ");
        assert_int_equal(set(fix, &bob, "g", group_settings[i].key, NULL), STI_OK);
    }

    assert_string_equal(show(fix, &bob, NULL), "h ");
    assert_config(config_of(fix, "g"), defaults);
}

static void test_durations(void **state)
{
    static const struct {
        const char *text;
        int64_t ms; /* -1: refused */
    } cases[] = {{"PT1H", 3600000}, {"p2dt3h4m5.0678s", 183845067},
                 {"P1D", 86400000}, {"PT0S", 0},
                 {"90s", 90000},    {"", -1},
                 {"P", -1},         {"P1DT", -1},
                 {"P1M", -1},       {"PT1M1H", -1},
                 {"PT1.5H", -1},    {"-PT1H", -1},
                 {"-1", -1},        {"P99999999999999D", -1}};
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        const char *values[GROUP_SETTING_COUNT] = {[GROUP_OFFSET_RESET] = shown};
        struct group_config config;
        (void)snprintf(shown, sizeof shown, "by_duration:%s", cases[i].text);
        assert_int_equal(
            group_config_parse(values, &config, NULL) == STI_OK ? config.offset_reset_ms : -1,
            cases[i].ms);
    }

    /* It is stored in a form that every release reads. */
    char text[UNITS_TEXT_MAX];
    assert_string_equal(group_setting_stored(GROUP_OFFSET_RESET, "by_duration:1.5 days", text),
                        "by_duration:36h");
    assert_string_equal(group_setting_stored(GROUP_OFFSET_RESET, "by_duration:PT1H", text),
                        "by_duration:PT1H");
}

static void test_refusals(void **state)
{
    static const char *const cases[][3] = {
        {"share.isolation.level", "read_uncommitted", "only committed records"},
        {CONSUMER_SESSION, "999", "group_session_timeout_min_ms (1000)"},
        {CONSUMER_SESSION, "1h", "group_session_timeout_max_ms (1800000)"},
        {"consumer.heartbeat.interval.ms", "45s", "=45000 must be longer"},
        {"consumer.session.timeout", "9000", "did you mean \"" CONSUMER_SESSION},
        {"streams.num.standby.replicas", "1", "not supported"},
        {"share.auto.ofset.reset", "latest", "did you mean \"" RESET},
        {"share.partition.max.record.locks", "100001", "100000"},
        {"share.delivery.count.limit", "0", "found \"0\""},
        {RESET, "none", "by_duration:PT1H"},
        {COPIES, "yes", "true or false"},
        {DEAD_TOPIC, "__consumer_offsets", "not internal"},
        {DEAD_TOPIC, "a b", "character 2"},
        {SESSION, "5s", "longer than " HEARTBEAT},
        {LOCK, "2s", "given twice"}};
    struct fixture *fix = *state;

    fix_start(fix);
    for (size_t i = 0; i < countof(cases); i++) {
        settings_init(&last, &eve, "g", LOCK, "1s");
        last.entries[last.call.config_count++] =
            (struct sti_config_entry){cases[i][0], cases[i][1]};
        assert_int_equal(settings_run(fix, &last), STI_E_CONFIG);
        assert_says(last.call.err.msg, cases[i][2]);
    }

    assert_int_equal(set(fix, &eve, "", LOCK, "1s"), STI_E_INVALID_ARGUMENT);
    assert_says(show(fix, &eve, "a\n"), "control characters");
    settings_init(&last, &eve, "g", LOCK, "1s");
    last.call.flags = STI_GROUP_SETTINGS_VALIDATE_ONLY;
    assert_int_equal(settings_run(fix, &last), STI_OK);

    FAKE_SET(fix->fm, commit_status, STI_E_IO);
    assert_int_equal(set(fix, &eve, "g", LOCK, "1s"), STI_E_IO);
    assert_string_equal(show(fix, &eve, NULL), "");
}

static void test_rights(void **state)
{
    struct fixture *fix = *state;

    fix_start(fix);
    assert_int_equal(set(fix, &root, "g", DEAD_TOPIC, "dead"), STI_OK);
    assert_int_equal(set(fix, &eve, "g", LOCK, "1s"), STI_OK);
    assert_int_equal(set(fix, &eve, "g", COPIES, NULL), STI_OK);
    assert_string_equal(config_of(fix, "g").dead_letter_principal, "User:root");
    assert_int_equal(set(fix, &eve, "g", COPIES, "true"), STI_OK);
    assert_string_equal(config_of(fix, "g").dead_letter_principal, "User:eve");
    assert_int_equal(set(fix, &bob, "g", DEAD_TOPIC, "dead"), STI_OK);
    assert_string_equal(config_of(fix, "g").dead_letter_principal, "User:bob");

    denied_to_eve = STI_OP_ALTER_CONFIGS;
    assert_int_equal(set(fix, &eve, "g", LOCK, "2s"), STI_E_PERMISSION_DENIED);
    assert_string_equal(show(fix, &eve, "g"), "true dead 1000 ");

    denied_to_eve = STI_OP_DESCRIBE_CONFIGS;
    assert_says(show(fix, &eve, "g"), "User:eve may not");
    assert_string_equal(show(fix, &eve, NULL), "");
}

/* The first two changes are valid only one without the other. The third exceeds Eve's budget. */
static void test_changes_in_flight(void **state)
{
    struct fixture *fix = *state;
    struct settings_call calls[2];

    fix_start(fix);
    fix_budget(&((struct broker *)fix->self)->limits->produce_budget, 5 << 20);
    FAKE_SET(fix->fm, hold, true);
    settings_init(&calls[0], &eve, "g", SESSION, "10s");
    settings_init(&calls[1], &eve, "g", HEARTBEAT, "20s");

    for (int i = 0; i < 2; i++) {
        assert_int_equal(fix->vt->group_settings(fix->self, &calls[i].call, NULL), STI_OK);
    }

    assert_int_equal(set(fix, &eve, "g", LOCK, "1s"), STI_E_THROTTLED);
    assert_int_equal(fake_metadata_release(fix->fm), 2);
    assert_int_equal(calls[0].call.status, STI_OK);
    assert_int_equal(calls[1].call.status, STI_E_CONFIG);
    assert_string_equal(show(fix, &eve, "g"), "10000 ");
}

static void test_quota_and_owner(void **state)
{
    static const struct quota_rule rule = {.principal = "User:eve", .rate[QUOTA_MUTATIONS] = 1};
    static const void *rules[] = {&rule};
    struct fixture *fix = *state;

    fix->conf.limits.quota.rules = (struct sti_option_rows){.count = 1, .rows = rules};
    fix_start(fix);
    fix_clock_stop();
    assert_int_equal(set(fix, &eve, "g", LOCK, "1s"), STI_OK);
    assert_int_equal(set(fix, &eve, "g", LOCK, "2s"), STI_E_THROTTLED);
    assert_true(last.call.retry_after_ms > 0);

    fix_clock_resume();
    assert_int_equal(set(fix, &bob, "g", LOCK, "2s"), STI_OK);
    assert_int_equal(set(fix, &root, "h", LOCK, "2s"), STI_OK);

    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    assert_string_equal(catalog_group_find(image, "g")->owner, "User:eve");
    assert_string_equal(catalog_group_find(image, "h")->owner, "");

    catalog_unref(image);
}

/* Change the groups from number `first` on, until one is refused. @return how many were changed */
static int apply_many(struct catalog *catalog, const char *owner, int first, int count,
                      const char *value)
{
    for (int i = 0; i < count; i++) {
        const struct catalog_group_change change = {shown, owner, "", {{LOCK, value}}, 1};
        struct catalog_image *next;
        size_t len;
        int verdict;

        (void)snprintf(shown, sizeof shown, "%s-%d", owner, first + i);
        uint8_t *command = catalog_encode_group(&change, &len);
        assert_int_equal(catalog_apply(catalog->image, catalog->image->index + 1, command, len,
                                       &next, &verdict, NULL),
                         STI_OK);

        catalog_publish(catalog, next);
        free(command);

        if (verdict != STI_OK) {
            assert_int_equal(verdict, STI_E_RESOURCE_EXHAUSTED);
            return i;
        }
    }

    return count;
}

static void test_limits(void **state)
{
    struct catalog catalog = {.mu = PTHREAD_MUTEX_INITIALIZER,
                              .image = catalog_image_copy(NULL, 0)};
    (void)state;

    catalog.image->level = CATALOG_LEVEL_QUEUES;
    assert_int_equal(apply_many(&catalog, "eve", 0, 2000, "1000"), 1000);
    const struct catalog_image *old = catalog_get(&catalog);
    assert_int_equal(apply_many(&catalog, "eve", 0, 10, "2000"), 10);
    assert_int_equal(apply_many(&catalog, "eve", 0, 3, NULL), 3);
    assert_int_equal(apply_many(&catalog, "eve", 1000, 10, "1000"), 3);
    assert_int_equal(catalog_group_find(old, "eve-0")->config.lock_ms, 1000);

    catalog_unref(old);
    assert_int_equal(apply_many(&catalog, "", 0, 16500, "1000"), 16500);
    assert_int_equal(apply_many(&catalog, "bob", 0, 100, "1000"), 62); /* the reserve */
    assert_int_equal(apply_many(&catalog, "", 16500, 3000, "1000"), 2500 - 62);
    assert_int_equal(catalog.image->group_count, CATALOG_GROUPS_MAX);

    catalog_unref(catalog.image);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        NODE_TEST(test_every_setting_is_stored),
        cmocka_unit_test(test_durations),
        NODE_TEST(test_refusals),
        NODE_TEST(test_rights),
        NODE_TEST(test_changes_in_flight),
        NODE_TEST(test_quota_and_owner),
        cmocka_unit_test(test_limits),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
