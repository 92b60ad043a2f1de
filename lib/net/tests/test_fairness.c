/* test_fairness.c -- the shares of a loop's time, with a simulated clock, and of requests. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "lib/net/fairness.h"
#include "lib/net/shares.h"

enum { FLOOD = 1, POLITE = 2, START_US = 1000000, RUN_US = 1000000, FLOOD_US = 5000 };

/* Run a loop with a flood that always has requests, and a client whose requests take 20 us and
 * follow each other after `pause_us`. A read of the flood costs FLOOD_US, in tasks of `task_us`.
 * @return the number of that client's requests */
static uint64_t run(uint64_t pause_us, uint64_t task_us, uint64_t *flood_us)
{
    struct net_fairness fair = {.percent = 50};
    uint64_t served = 0, next_us = START_US;
    *flood_us = 0;
    for (uint64_t now = START_US; now < START_US + RUN_US; now++) {
        uint64_t pass_us = now;
        bool asks = next_us <= now;
        while (net_fair_ready_us(&fair, FLOOD, pass_us, now) == now) {
            for (uint64_t end_us = now + FLOOD_US; now < end_us; now += task_us) {
                net_fair_charge(&fair, FLOOD, now, now + task_us);
            }
            *flood_us += FLOOD_US;
        }
        if (asks) {
            assert_int_equal(net_fair_ready_us(&fair, POLITE, pass_us, now), now);
            net_fair_charge(&fair, POLITE, now, now + 20);
            now += 20;
            next_us = now + pause_us;
            served++;
        }
    }
    return served;
}

static void test_a_flood_leaves_half(void **state)
{
    uint64_t flood_us;
    (void)state;
    assert_true(run(180, FLOOD_US, &flood_us) >= RUN_US / 200 * 45 / 100);
    assert_true(flood_us >= RUN_US * 45 / 100);
}

static void test_a_flood_of_small_requests_leaves_half(void **state)
{
    uint64_t flood_us;
    (void)state;
    assert_true(run(180, 10, &flood_us) >= RUN_US / 200 * 45 / 100);
    assert_true(flood_us >= RUN_US * 45 / 100);
}

static void test_nodes_never_wait_and_a_few_handshakes_do_not(void **state)
{
    enum { STEP_US = 2000 };
    struct net_fairness fair = {.percent = 10, .for_nodes = true};
    uint64_t flood_us = 0;
    (void)state;
    for (uint64_t now = START_US, pass = 0; now < START_US + 10 * RUN_US; pass++) {
        assert_int_equal(net_fair_ready_us(&fair, NET_FAIR_NODES, now, now), now);
        net_fair_charge(&fair, NET_FAIR_NODES, now, now + 500);
        now += 500;
        if (net_fair_ready_us(&fair, NET_FAIR_HANDSHAKES, now, now) == now) {
            net_fair_charge(&fair, NET_FAIR_HANDSHAKES, now, now + STEP_US);
            now += STEP_US;
            flood_us += STEP_US;
        } else {
            assert_true(pass >= 20);
        }
    }
    assert_in_range(flood_us, RUN_US, RUN_US * 11 / 10);
}

static void test_a_rare_client_costs_little(void **state)
{
    uint64_t flood_us;
    (void)state;
    assert_true(run(100000, FLOOD_US, &flood_us) >= 9);
    assert_true(flood_us >= RUN_US * 90 / 100);
}

static void test_one_client_is_not_measured(void **state)
{
    struct net_fairness fair = {.percent = 50};
    (void)state;
    assert_false(net_fair_is_shared(&fair, FLOOD, START_US));
    assert_false(net_fair_is_shared(&fair, FLOOD, START_US + 1));
    assert_true(net_fair_is_shared(&fair, POLITE, START_US + 2));
    assert_false(net_fair_is_shared(&fair, POLITE, 60 * START_US));
}

static void test_steps_of_a_client_end_until_the_next_round(void **state)
{
    struct net_fairness fair = {.percent = 50};
    (void)state;
    assert_true(net_fair_step(&fair, FLOOD, NET_FAIR_ROUND_US - 1));
    assert_false(net_fair_step(&fair, FLOOD, RUN_US));
    assert_false(net_fair_step(&fair, FLOOD, 0));
    assert_true(net_fair_step(&fair, POLITE, 0));
    fair.round++;
    assert_true(net_fair_step(&fair, FLOOD, 0));
}

static void test_no_client_pays_the_debt_of_another(void **state)
{
    struct net_fairness fair = {.percent = 50};
    const uint64_t now = START_US + FLOOD_US;
    (void)state;
    for (uint64_t client = POLITE + 1; client < UINT64_C(16) * NET_FAIR_SLOTS; client++) {
        net_fair_charge(&fair, client, START_US, now);
    }
    assert_int_equal(net_fair_ready_us(&fair, POLITE, START_US, now), now);
}

/* Give the flood a turn, and then another client. @return true if the flood must now wait */
static bool waits_for(struct net_fairness *fair, uint64_t other, uint64_t now)
{
    net_fair_charge(fair, FLOOD, now - FLOOD_US, now);
    net_fair_charge(fair, other, now, now);
    return net_fair_ready_us(fair, FLOOD, now, now) > now;
}

static void test_a_long_turn_is_followed_by_as_long_a_wait(void **state)
{
    enum { LONG_US = 100000 };
    struct net_fairness fair = {.percent = 50};
    (void)state;
    net_fair_charge(&fair, FLOOD, START_US - LONG_US, START_US);
    net_fair_charge(&fair, POLITE, START_US, START_US);
    assert_int_equal(net_fair_ready_us(&fair, FLOOD, START_US, START_US),
                     START_US + LONG_US - 1000);
}

static void test_a_user_does_not_wait_for_a_guest(void **state)
{
    struct net_fairness fair = {.percent = 40};
    (void)state;
    assert_false(waits_for(&fair, NET_FAIR_LIGHT, START_US));
    assert_true(waits_for(&fair, POLITE, START_US + FLOOD_US));
}

static void test_an_exempt_client_waits_later(void **state)
{
    struct net_fairness fair = {.percent = 40};
    (void)state;
    net_fair_exempt(&fair, FLOOD, START_US + FLOOD_US);
    assert_false(waits_for(&fair, POLITE, START_US));
    assert_true(waits_for(&fair, POLITE, START_US + FLOOD_US));
}

static void test_an_exempt_client_keeps_its_share(void **state)
{
    struct net_fairness fair = {.percent = 10};
    uint64_t flood_us = 0;
    (void)state;
    net_fair_exempt(&fair, FLOOD, UINT64_MAX);
    for (uint64_t now = START_US; now < START_US + RUN_US; now += 50) {
        net_fair_charge(&fair, POLITE, now, now);
        if (net_fair_ready_us(&fair, FLOOD, now, now) == now) {
            net_fair_charge(&fair, FLOOD, now, now + FLOOD_US);
            now += FLOOD_US;
            flood_us += FLOOD_US;
        }
    }
    assert_in_range(flood_us, RUN_US * 10 / 100, RUN_US * 12 / 100);
}

static void test_guests_have_one_share_together(void **state)
{
    struct net_fairness fair = {.percent = 40};
    uint64_t guests_us = 0;
    (void)state;
    for (uint64_t now = START_US; now < START_US + RUN_US; now += 50) {
        net_fair_charge(&fair, POLITE, now, now);
        for (uint64_t i = 0; i < NET_FAIR_GUESTS; i++) {
            if (net_fair_ready_us(&fair, NET_FAIR_HEAVY + i, now, now) == now) {
                net_fair_charge(&fair, NET_FAIR_HEAVY + i, now, now + FLOOD_US);
                now += FLOOD_US;
                guests_us += FLOOD_US;
            }
        }
    }
    assert_in_range(guests_us, RUN_US * 35 / 100, RUN_US * 45 / 100);
}

static void ignore_displaced(struct net_share *displaced)
{
    (void)displaced;
}

static void test_the_oldest_of_equal_addresses_loses_its_request(void **state)
{
    static struct net_shares shares;
    static struct net_share requests[8];
    struct net_share *displaced;
    (void)state;
    net_shares_init(&shares);
    for (int i = 0; i < 8; i++) {
        assert_int_equal(net_share_enter_common(&shares, &requests[i], (uint64_t)(8 - i), 4,
                                                ignore_displaced, &displaced),
                         STI_OK);
        assert_ptr_equal(displaced, i < 4 ? NULL : &requests[i - 4]);
    }
    for (int i = 0; i < 8; i++) {
        net_share_leave(&requests[i]);
    }
    net_shares_fini(&shares);
}

static void test_a_search_passes_only_some_pinned_requests(void **state)
{
    enum { PINNED = 300, LIMIT = PINNED + 1 };
    static struct net_shares shares;
    static struct net_share requests[LIMIT + 1];
    struct net_share *displaced;
    (void)state;
    net_shares_init(&shares);
    for (int i = 0; i <= LIMIT; i++) {
        assert_int_equal(
            net_share_enter(&shares, &requests[i], 1, LIMIT, ignore_displaced, &displaced),
            i < LIMIT ? STI_OK : STI_E_THROTTLED);
        net_share_pin(&requests[i], i < PINNED);
    }
    assert_int_equal(
        net_share_enter(&shares, &requests[LIMIT], 1, LIMIT, ignore_displaced, &displaced), STI_OK);
    assert_ptr_equal(displaced, &requests[PINNED]);
    for (int i = 0; i <= LIMIT; i++) {
        net_share_leave(&requests[i]);
    }
    net_shares_fini(&shares);
}

static void test_the_retries_of_a_client_queue_up(void **state)
{
    (void)state;
    static struct net_shares shares;
    struct net_share first = {0}, second = {0}, other = {0}, *displaced;
    const uint64_t now_us = 1000000;
    net_shares_init(&shares);
    assert_int_equal(net_share_enter(&shares, &first, 1, 0, NULL, &displaced), STI_OK);
    assert_int_equal(net_share_enter(&shares, &second, 1, 0, NULL, &displaced), STI_OK);
    assert_int_equal(net_share_enter(&shares, &other, 2, 0, NULL, &displaced), STI_OK);
    assert_int_equal(net_share_pace_retry(&first, 1000, 0, 10000, now_us), 30);
    assert_int_equal(net_share_pace_retry(&second, 1000, 0, 10000, now_us), 61);
    net_share_close(&second); /* its place becomes free */
    assert_int_equal(net_share_pace_retry(&first, 1000, 0, 10000, now_us), 61);
    assert_int_equal(net_share_pace_retry(&other, 1, 1 << 20, 10000, now_us), 0);
    assert_int_equal(net_share_pace_retry(&first, 1, 0, 10000, now_us + 61000), 0);
    assert_int_equal(net_share_pace_retry(&first, 1000000, 0, 10000, now_us), 10000);
    assert_int_equal(net_share_pace_retry(&first, 1000000, 0, UINT32_MAX, now_us), 40000);
    net_share_leave(&first);
    net_share_leave(&second);
    net_share_leave(&other);
    net_shares_fini(&shares);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_flood_leaves_half),
        cmocka_unit_test(test_a_flood_of_small_requests_leaves_half),
        cmocka_unit_test(test_nodes_never_wait_and_a_few_handshakes_do_not),
        cmocka_unit_test(test_a_rare_client_costs_little),
        cmocka_unit_test(test_a_long_turn_is_followed_by_as_long_a_wait),
        cmocka_unit_test(test_a_user_does_not_wait_for_a_guest),
        cmocka_unit_test(test_an_exempt_client_waits_later),
        cmocka_unit_test(test_an_exempt_client_keeps_its_share),
        cmocka_unit_test(test_steps_of_a_client_end_until_the_next_round),
        cmocka_unit_test(test_no_client_pays_the_debt_of_another),
        cmocka_unit_test(test_guests_have_one_share_together),
        cmocka_unit_test(test_the_oldest_of_equal_addresses_loses_its_request),
        cmocka_unit_test(test_a_search_passes_only_some_pinned_requests),
        cmocka_unit_test(test_the_retries_of_a_client_queue_up),
        cmocka_unit_test(test_one_client_is_not_measured)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
