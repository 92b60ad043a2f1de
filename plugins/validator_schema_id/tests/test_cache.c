/* test_cache.c -- the cache of schema ids, on a clock of its own. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "schema_id.h"

enum { SECOND = 1000000, REFRESH_S = 100000, LOADING_S = 5 };

static struct schema_cache cache;
static uint64_t now;

static enum schema_result check(const char *client, uint32_t id, uint64_t received_us)
{
    const struct sti_validation batch = {.client = client, .received_us = received_us};
    bool queued = false;
    return schema_cache_check(&cache, &batch, "t-value", (struct sti_schema_id){.number = id}, now,
                              &queued);
}

/* End all lookups. @return their number */
static int respond(enum schema_result result)
{
    int count = 0;
    for (struct schema_entry *entry; (entry = schema_lookup_begin(&cache)) != NULL; count++) {
        schema_lookup_end(&cache, entry, ++now, result);
    }
    return count;
}

static void learn(uint32_t id, enum schema_result result)
{
    now += SECOND;
    assert_int_equal(check("a", id, now), SCHEMA_WAITS);
    assert_int_equal(respond(result), 1);
}

static void test_a_lookup_refuses_only_earlier_batches(void **state)
{
    (void)state;

    assert_int_equal(check("a", 1, 10), SCHEMA_WAITS);
    struct schema_entry *entry = schema_lookup_begin(&cache);
    assert_int_equal(check("b", 1, 30), SCHEMA_WAITS);
    assert_null(schema_lookup_begin(&cache));

    schema_lookup_end(&cache, entry, 20, SCHEMA_UNKNOWN);
    assert_int_equal(check("b", 1, 30), SCHEMA_WAITS);
    assert_int_equal(check("a", 1, 10), SCHEMA_UNKNOWN);
    assert_int_equal(respond(SCHEMA_ACCEPTED), 1);
    assert_int_equal(check("b", 1, 30), SCHEMA_ACCEPTED);
}

static void test_only_an_answer_ends_an_accepted_id(void **state)
{
    (void)state;

    learn(1, SCHEMA_ACCEPTED);
    for (int i = 0; i < 2; i++) {
        assert_int_equal(check("a", 1, now), SCHEMA_ACCEPTED);
        assert_null(schema_lookup_begin(&cache));
        now += (uint64_t)REFRESH_S * SECOND + 1;
        assert_int_equal(check("a", 1, now), SCHEMA_ACCEPTED);
        assert_int_equal(respond(i == 0 ? SCHEMA_FAILED : SCHEMA_UNKNOWN), 1);
    }
    assert_int_equal(check("a", 1, now - 1), SCHEMA_UNKNOWN);
}

static void test_a_flood_is_limited_for_its_client(void **state)
{
    int lookups = 0;
    (void)state;

    for (uint32_t id = 0; id < 10000; id++, now += SECOND / 1000) {
        (void)check("a", id, now);
        lookups += id % 20 == 0 ? respond(SCHEMA_UNKNOWN) : 0;
    }

    lookups += respond(SCHEMA_UNKNOWN);
    assert_in_range(lookups, 100, 110 + SCHEMA_CLIENT_LOOKUPS_MAX);
    (void)check("a", 2, now); /* this uses up what is left */
    (void)respond(SCHEMA_UNKNOWN);
    assert_int_equal(check("a", 1, now), SCHEMA_LIMITED);
    assert_int_equal(check("b", 1, now), SCHEMA_WAITS);
    assert_int_equal(respond(SCHEMA_ACCEPTED), 1);
    assert_int_equal(check("a", 1, now), SCHEMA_ACCEPTED);
}

static void test_a_registry_has_time_to_load(void **state)
{
    (void)state;

    for (int restart = 0; restart < 2; restart++) {
        for (int second = 0; second < LOADING_S; second++) {
            learn(1, second % 2 == 0 ? SCHEMA_UNSURE : SCHEMA_UNKNOWN);
            assert_int_equal(check("a", 1, now - 1), SCHEMA_UNSURE);
        }

        learn(1, SCHEMA_UNSURE);
        assert_int_equal(check("a", 1, now - 1), SCHEMA_UNKNOWN);
        learn(1, SCHEMA_FAILED);
    }
}

static void test_eviction(void **state)
{
    (void)state;

    learn(1, SCHEMA_ACCEPTED);
    learn(2, SCHEMA_ACCEPTED);

    for (uint32_t id = 3; id < 2 * SCHEMA_UNKNOWN_MAX; id++) {
        learn(id, SCHEMA_UNKNOWN);
    }

    assert_int_equal(cache.table.count, 2 + SCHEMA_UNKNOWN_MAX);
    assert_int_equal(check("a", 1, now), SCHEMA_ACCEPTED);
    learn(3, SCHEMA_ACCEPTED);
    assert_int_equal(check("a", 1, now), SCHEMA_ACCEPTED);
    assert_int_equal(check("a", 2, now), SCHEMA_WAITS);
}

static int setup(void **state)
{
    (void)state;

    now = SECOND;
    memset(&cache, 0, sizeof cache);
    schema_cache_init(&cache, (struct schema_limits){.entries_max = 2,
                                                     .refresh_ms = REFRESH_S * INT64_C(1000),
                                                     .loading_ms = LOADING_S * INT64_C(1000),
                                                     .unknown_per_s = 10});
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    schema_cache_fini(&cache);
    return 0;
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_lookup_refuses_only_earlier_batches),
        TEST(only_an_answer_ends_an_accepted_id),
        TEST(a_flood_is_limited_for_its_client),
        TEST(a_registry_has_time_to_load),
        TEST(eviction),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
