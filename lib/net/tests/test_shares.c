/* test_shares.c -- which call a new one displaces, and how unread responses divide their pool. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>
#include <sys/param.h>

#include "lib/net/inflight.h"
#include "streamit/broker.h"

enum { MIB = 1 << 20, CALLS = 301, PUBLIC_CALLS = 4, UNREAD = 128 * MIB, WANTED = 50 * MIB };

static struct net_shares shares;
static struct net_share calls[CALLS + 1], *displaced;

static int setup(void **state)
{
    static const uint64_t totals[NET_SHARE_KINDS] = {
        [NET_SHARE_CALLS] = 1000, [NET_SHARE_PUBLIC] = PUBLIC_CALLS};
    static const uint64_t limits[NET_SHARE_KINDS] = {
        [NET_SHARE_CALLS] = CALLS, [NET_SHARE_UNREAD] = UNREAD};
    (void)state;
    memset(&shares, 0, sizeof shares);
    memset(calls, 0, sizeof calls);
    net_shares_init(&shares);
    for (int i = 0; i < NET_SHARE_KINDS; i++) {
        pool_init(&shares.pools[i].pool, &(struct pool_limits){.what = "",
                                                               .total_option = "",
                                                               .per_client_option = "",
                                                               .total = totals[i],
                                                               .per_client = limits[i]});
    }
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    for (int i = 0; i <= CALLS; i++) {
        if (calls[i].client != NULL) {
            net_share_leave(&calls[i]);
        }
    }
    net_shares_fini(&shares);
    return 0;
}

static void ignore(struct net_share *share)
{
    (void)share;
}

static int enter(int call, int address, bool is_public)
{
    char peer[32];
    (void)snprintf(peer, sizeof peer, "10.0.0.%d:1", address);
    struct sti_request request = {.peer = peer};
    struct net_arrival arrival = {
        .request = &request, .key = (uint64_t)address, .is_public = is_public, .ref = ignore};
    int rc = net_share_enter(&shares, &calls[call], &arrival, NULL);
    displaced = arrival.displaced;
    return rc;
}

static struct net_unread *response(int call)
{
    assert_int_equal(enter(call, 1, false), STI_OK);
    return &calls[call].unread;
}

static void test_the_oldest_of_equal_addresses_loses_its_call(void **state)
{
    (void)state;
    for (int i = 0; i < 8; i++) {
        assert_int_equal(enter(i, 8 - i, true), STI_OK);
        assert_ptr_equal(displaced, i < PUBLIC_CALLS ? NULL : &calls[i - PUBLIC_CALLS]);
    }
}

static void test_a_search_passes_only_some_pinned_calls(void **state)
{
    (void)state;
    for (int i = 0; i <= CALLS; i++) {
        assert_int_equal(enter(i, 1, false), i < CALLS ? STI_OK : STI_E_THROTTLED);
        net_share_pin(&calls[i], i < CALLS - 1);
    }
    assert_int_equal(enter(CALLS, 1, false), STI_OK);
    assert_ptr_equal(displaced, &calls[CALLS - 1]);
    assert_int_equal(shares.pools[NET_SHARE_CALLS].pool.refusals, 2);
}

static void test_a_full_pool_refuses_all_but_public_calls(void **state)
{
    (void)state;
    shares.pools[NET_SHARE_CALLS].pool.limits.total = 3;
    for (int i = 0; i < 4; i++) {
        assert_int_equal(enter(i, i % 2, false), i < 3 ? STI_OK : STI_E_THROTTLED);
    }
    assert_int_equal(enter(3, 1, true), STI_OK);
}

static void test_responses_shrink_to_one_batch_before_the_limit(void **state)
{
    const struct resource_pool *pool = &shares.pools[NET_SHARE_UNREAD].pool;
    int served = 0;
    (void)state;
    for (;; served++) {
        struct net_unread *unread = response(served);
        uint64_t max_bytes = pool_grant(unread->account, WANTED);
        assert_in_range(max_bytes, served == 0 ? WANTED : 1, WANTED);
        assert_int_equal(pool->refusals > 0, served > 1);
        if (net_unread_charge(unread, MAX(max_bytes / MIB, 1) * MIB, max_bytes, NULL) != STI_OK) {
            break;
        }
    }
    assert_int_equal(served, 65);
    assert_int_equal(pool->used, UNREAD);
}

static void test_fetches_that_wake_together_leave_room(void **state)
{
    (void)state;
    assert_int_equal(net_unread_charge(response(0), WANTED, WANTED, NULL), STI_OK);
    assert_int_equal(net_unread_charge(response(1), WANTED, WANTED, NULL), STI_E_THROTTLED);
    assert_int_equal(net_unread_charge(response(2), MIB, WANTED, NULL), STI_OK);
    assert_int_equal(net_unread_charge(response(3), UNREAD, 1, NULL), STI_OK); /* one batch */
    assert_int_equal(net_unread_charge(response(4), 1, 1, NULL), STI_E_THROTTLED);
}

static void test_small_parts_are_copied_if_their_files_do_not_fit(void **state)
{
    enum { ROWS = 100 };
    struct sti_slice_owner owner = {.ref = NULL};
    struct sti_fetch_row row = {.slices = {{.len = 1, .fd = 0, .owner = &owner}}, .slice_count = 1},
                         *rows[ROWS];
    struct sti_fetch call = {.rows = rows, .row_count = ROWS};
    struct net_unread *unread = response(0);
    (void)state;
    for (int i = 0; i < ROWS; i++) {
        rows[i] = &row;
    }
    assert_int_equal(net_unread_measure(unread->account, &call).file_bytes, ROWS << 16);
    assert_int_equal(net_unread_measure(unread->account, &call).copy_bytes, 0);
    assert_int_equal(net_unread_charge(unread, UNREAD / 2, 0, NULL), STI_OK);
    assert_int_equal(net_unread_measure(unread->account, &call).file_bytes, ROWS);
    assert_int_equal(net_unread_measure(unread->account, &call).copy_bytes, ROWS);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_oldest_of_equal_addresses_loses_its_call),
        TEST(a_search_passes_only_some_pinned_calls),
        TEST(a_full_pool_refuses_all_but_public_calls),
        TEST(responses_shrink_to_one_batch_before_the_limit),
        TEST(fetches_that_wake_together_leave_room),
        TEST(small_parts_are_copied_if_their_files_do_not_fit),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
