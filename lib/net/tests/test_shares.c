/* test_shares.c -- the requests of each client. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "lib/net/shares.h"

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
        cmocka_unit_test(test_the_oldest_of_equal_addresses_loses_its_request),
        cmocka_unit_test(test_a_search_passes_only_some_pinned_requests),
        cmocka_unit_test(test_the_retries_of_a_client_queue_up)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
