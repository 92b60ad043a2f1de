/* test_resources.c -- the metrics and health conditions that the kernel makes of pools. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "kernel/services/resources.h"
#include "lib/limits/resource_pool.h"

static struct kernel_resources all = {.mu = PTHREAD_MUTEX_INITIALIZER,
                                      .limits_mu = PTHREAD_MUTEX_INITIALIZER};
static uint64_t now_us;
static int logged;
static char seen[2048];

static void on_add(void *ctx, struct sti_meter *resource)
{
    kernel_resources_add(&all, resource, ctx);
}

static void on_remove(void *ctx, struct sti_meter *resource)
{
    (void)ctx;
    kernel_resources_remove(&all, resource);
}

static void publish(struct resource_pool *counted, struct sti_host *host, const char *instance)
{
    static const struct pool_limits limits = {.resource = "seats",
                                              .what = "seats",
                                              .total_option = "seats_max",
                                              .per_client_option = "seats_per_client_max",
                                              .total = 200,
                                              .per_client = 100};
    static struct kernel_instance owners[8];
    static size_t owner_count;

    assert_in_range(owner_count, 0, 7);
    owners[owner_count].name = instance;
    *host = (struct sti_host){.struct_size = sizeof *host,
                              .ctx = &owners[owner_count++],
                              .resource_add = on_add,
                              .resource_remove = on_remove};
    pool_init(counted, &limits);
    pool_publish(counted, host);
}

static void note_value(void *arg, int type, const char *name, const char *labels, const char *help,
                       double value)
{
    size_t len = strlen(seen);
    (void)arg;
    (void)type;
    (void)help;

    (void)snprintf(seen + len, sizeof seen - len, "%s{%s} %g\n",
                   strchr(name + strlen("streamit_"), '_') + 1, labels, value);
}

static void note_condition(void *arg, const char *instance, const char *name, int level,
                           const char *detail)
{
    size_t len = strlen(seen);
    (void)arg;
    (void)snprintf(seen + len, sizeof seen - len, "%s %s %d: %s", instance, name, level, detail);
}

static const char *metrics(void)
{
    const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor, .value = note_value};
    seen[0] = '\0';
    kernel_resources_visit_metrics(&all, &visitor, NULL);
    return seen;
}

static const char *health(void)
{
    seen[0] = '\0';
    kernel_resources_visit_health(&all, now_us, note_condition, NULL);
    return seen;
}

static void give_all_and_close(struct pool_account *account)
{
    pool_give(account, pool_held(account));
    pool_close(account);
}

static void test_families_span_instances(void **state)
{
    struct sti_host hosts[2];
    struct resource_pool pools[2];
    (void)state;

    publish(&pools[0], &hosts[0], "a");
    publish(&pools[1], &hosts[1], "b");
    struct pool_account *eve = pool_open(&pools[1], "Cert:\"e\\\n\x1b\xff");
    assert_int_equal(pool_take(eve, 7), POOL_OK);
    assert_int_equal(pool_take(eve, 99), POOL_OVER_CLIENT);
    assert_string_equal(
        metrics(),
        "used{plugin=\"a\",resource=\"seats\"} 0\n"
        "used{plugin=\"b\",resource=\"seats\"} 7\n"
        "limit{plugin=\"a\",resource=\"seats\"} 200\n"
        "limit{plugin=\"b\",resource=\"seats\"} 200\n"
        "share{plugin=\"a\",resource=\"seats\"} 100\n"
        "share{plugin=\"b\",resource=\"seats\"} 100\n"
        "largest_holder{plugin=\"a\",resource=\"seats\",owner=\"\"} 0\n"
        "largest_holder{plugin=\"b\",resource=\"seats\",owner=\"Cert:%22e%5C%0A%1B%FF\"} 7\n"
        "refusals_total{plugin=\"a\",resource=\"seats\"} 0\n"
        "refusals_total{plugin=\"b\",resource=\"seats\"} 1\n");

    give_all_and_close(eve);
    pool_unpublish(&pools[0]);
    pool_fini(&pools[0]);
    pool_fini(&pools[1]);
    assert_string_equal(metrics(), "");
}

static void test_conditions(void **state)
{
    struct sti_host host;
    struct resource_pool counted;
    (void)state;

    publish(&counted, &host, "a");
    struct pool_account *bob = pool_open(&counted, "User:bob"), *node = pool_open(&counted, "");
    pool_force(node, 79);
    assert_string_equal(health(), "");

    pool_force(bob, 1);
    assert_string_equal(
        health(), "a largest_holder:seats 0: seats in use: 80, of which User:bob holds 1 (a)");

    pool_force(bob, 79);
    assert_string_equal(health(), "a share_nearly_used:seats -1: User:bob holds 80 of the 159 "
                                  "seats in use (seats_per_client_max = 100)");

    pool_force(node, 1);
    assert_string_equal(health(), "a limit_nearly_used:seats -1: User:bob holds 80 of the 160 "
                                  "seats in use (seats_max = 200)");

    give_all_and_close(bob);
    give_all_and_close(node);
    pool_fini(&counted);
}

static void on_limit(void *ctx, const char *option, const char *client)
{
    const struct kernel_instance *instance = ctx;
    logged += kernel_resources_limit_reached(&all, instance->name, option, client, now_us);
}

static void test_a_limit_that_acts_is_visible(void **state)
{
    struct sti_host host;
    struct resource_pool counted;
    (void)state;

    publish(&counted, &host, "a");
    host.limit_reached = on_limit;
    struct pool_account *bob = pool_open(&counted, "bob"), *eve = pool_open(&counted, "eve\n");
    assert_int_equal(pool_take(bob, 101), POOL_OVER_CLIENT);
    assert_int_equal(pool_take(eve, 101), POOL_OVER_CLIENT);

    now_us += 1000000;
    assert_int_equal(pool_take(bob, 101), POOL_OVER_CLIENT);
    assert_int_equal(logged, 1);
    assert_int_equal(pool_take(eve, 101), POOL_OVER_CLIENT);
    assert_int_equal(logged, 2);
    assert_string_equal(health(), "a limit_reached -1: eve%0A was limited by seats_per_client_max "
                                  "(a; count for all clients: 4)");
    assert_int_equal(pool_overdraw(eve, 201), POOL_OVER_TOTAL);
    assert_int_equal(logged, 3);

    pool_close(bob);
    pool_close(eve);
    pool_fini(&counted);
    now_us += 300000000;
    assert_string_equal(health(), "");
    assert_string_equal(metrics(), "reached_total{plugin=\"a\",option=\"seats_per_client_max\"} 4\n"
                                   "reached_total{plugin=\"a\",option=\"seats_max\"} 1\n");
}

static uint32_t four_providers(void *ctx, const char *iface)
{
    (void)ctx;
    (void)iface;
    return 4;
}

static void test_pool_sizes(void **state)
{
    const struct sti_node node = {.memory_bytes_max = 100 << 20, .client_share_percent = 10};
    struct sti_host host = {.struct_size = sizeof host,
                            .abi_minor = 1,
                            .node = &node,
                            .provider_count = four_providers};
    uint64_t sum = 0;
    (void)state;

    for (enum memory_pool pool = 0; pool < MEMORY_POOLS; pool++) {
        sum += pool_total(&host, pool, -1) * (pool_sizes[pool].divided_by != NULL ? 4 : 1);
    }

    assert_in_range(sum - pool_total(&host, POOL_INFLIGHT, -1), 50 << 20, 100 << 20);
    assert_int_equal(pool_total(&host, POOL_REQUESTS, 7), 7);
    assert_int_equal(pool_client_limit(&host, 0), 0);
    assert_int_equal(pool_client_limit(&host, 1), 1);
    assert_int_equal(pool_client_limit(&host, INT64_MAX), INT64_MAX / 10 + 1);

    host.node = NULL;
    assert_int_equal(pool_total(&host, POOL_REQUESTS, -1), 1 << 30);
    assert_int_equal(pool_client_limit(&host, 100), 50);
}

static void test_pools_grow_with_the_machine(void **state)
{
    const struct sti_node node = {.memory_bytes_max = UINT64_C(100) << 30};
    const struct sti_host host = {.struct_size = sizeof host, .abi_minor = 1, .node = &node};
    (void)state;

    for (enum memory_pool pool = 0; pool < MEMORY_POOLS; pool++) {
        uint64_t part = (uint64_t)pool_sizes[pool].percent << 30;
        assert_int_equal(pool_total(&host, pool, -1), pool == POOL_GROUPS ? 128 << 20 : part);
    }
}

static void test_a_successor_repeats_no_series(void **state)
{
    struct sti_host hosts[2];
    struct resource_pool pools[2];
    (void)state;

    publish(&pools[0], &hosts[0], "a");
    size_t len = strlen(metrics());
    publish(&pools[1], &hosts[1], "a");
    assert_int_equal(strlen(metrics()), len);

    for (int i = 0; i < 2; i++) {
        pool_unpublish(&pools[i]);
        pool_fini(&pools[i]);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_families_span_instances),
                                       cmocka_unit_test(test_a_successor_repeats_no_series),
                                       cmocka_unit_test(test_conditions),
                                       cmocka_unit_test(test_a_limit_that_acts_is_visible),
                                       cmocka_unit_test(test_pool_sizes),
                                       cmocka_unit_test(test_pools_grow_with_the_machine)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
