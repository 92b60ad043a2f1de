/* test_resources.c -- the metrics and health conditions that the kernel makes of ledgers. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "kernel/services/resources.h"
#include "lib/base/ledger.h"

static struct krn_resources all = {.mu = PTHREAD_MUTEX_INITIALIZER};
static char seen[2048];

static void on_add(void *ctx, struct sti_meter *resource)
{
    krn_resources_add(&all, resource, ctx);
}

static void on_remove(void *ctx, struct sti_meter *resource)
{
    (void)ctx;
    krn_resources_remove(&all, resource);
}

static void publish(struct ledger *ledger, struct sti_host *host, const char *instance)
{
    static const struct ledger_limits limits = {.resource = "seats",
                                                .what = "seats",
                                                .total_option = "seats_max",
                                                .share_option = "seats_per_client_max",
                                                .total = 200,
                                                .share = 100};
    static struct krn_instance owners[8];
    static size_t owner_count;
    assert_in_range(owner_count, 0, 7);
    owners[owner_count].name = instance;
    *host = (struct sti_host){.struct_size = sizeof *host,
                              .ctx = &owners[owner_count++],
                              .resource_add = on_add,
                              .resource_remove = on_remove};
    ledger_init(ledger, &limits);
    ledger_publish(ledger, host);
}

static void note_value(void *arg, int type, const char *name, const char *labels, const char *help,
                       double value)
{
    size_t len = strlen(seen);
    (void)arg;
    (void)type;
    (void)help;
    (void)snprintf(seen + len, sizeof seen - len, "%s{%s} %g\n",
                   name + strlen("streamit_resource_"), labels, value);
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
    krn_resources_visit_metrics(&all, &visitor, NULL);
    return seen;
}

static const char *health(void)
{
    seen[0] = '\0';
    krn_resources_visit_health(&all, note_condition, NULL);
    return seen;
}

static void give_all_and_close(struct ledger_account *account)
{
    ledger_give(account, ledger_held(account));
    ledger_close(account);
}

static void test_families_span_instances(void **state)
{
    struct sti_host hosts[2];
    struct ledger ledgers[2];
    (void)state;
    publish(&ledgers[0], &hosts[0], "a");
    publish(&ledgers[1], &hosts[1], "b");
    struct ledger_account *eve = ledger_open(&ledgers[1], "Cert:\"e\\\n\x1b\xff");
    assert_int_equal(ledger_take(eve, 7), LEDGER_OK);
    assert_int_equal(ledger_take(eve, 99), LEDGER_OVER_SHARE);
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
    ledger_unpublish(&ledgers[0]);
    ledger_fini(&ledgers[0]);
    ledger_fini(&ledgers[1]);
    assert_string_equal(metrics(), "");
}

static void test_conditions(void **state)
{
    struct sti_host host;
    struct ledger ledger;
    (void)state;
    publish(&ledger, &host, "a");
    struct ledger_account *bob = ledger_open(&ledger, "User:bob"), *node = ledger_open(&ledger, "");
    ledger_force(node, 79);
    assert_string_equal(health(), "");
    ledger_force(bob, 1);
    assert_string_equal(
        health(), "a largest_holder:seats 0: seats in use: 80, of which User:bob holds 1 (a)");
    ledger_force(bob, 79);
    assert_string_equal(health(), "a share_nearly_used:seats -1: User:bob holds 80 of the 159 "
                                  "seats in use (seats_per_client_max = 100)");
    ledger_force(node, 1);
    assert_string_equal(health(), "a limit_nearly_used:seats -1: User:bob holds 80 of the 160 "
                                  "seats in use (seats_max = 200)");
    give_all_and_close(bob);
    give_all_and_close(node);
    ledger_fini(&ledger);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_families_span_instances),
                                       cmocka_unit_test(test_conditions)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
