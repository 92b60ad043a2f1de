/* test_shares.c -- which call a new one displaces, and how unread responses divide their pool. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>

#include "lib/net/inflight.h"
#include "streamit/broker.h"
#include "streamit/minmax.h"

enum { MIB = 1 << 20, CALLS = 301, PUBLIC_CALLS = 4, UNREAD = 128 * MIB, WANTED = 50 * MIB };

static struct net_claims claims;
static struct net_claim calls[CALLS + 1], *displaced;

static int setup(void **state)
{
    static const uint64_t totals[NET_CLAIM_KINDS] = {
        [NET_CLAIM_CALLS] = 1000, [NET_CLAIM_PUBLIC] = PUBLIC_CALLS};
    static const uint64_t limits[NET_CLAIM_KINDS] = {
        [NET_CLAIM_CALLS] = CALLS, [NET_CLAIM_UNREAD] = UNREAD};
    (void)state;

    memset(&claims, 0, sizeof claims);
    memset(calls, 0, sizeof calls);
    net_claims_init(&claims);

    for (int i = 0; i < NET_CLAIM_KINDS; i++) {
        pool_init(&claims.pools[i].pool, &(struct pool_limits){.what = "",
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
            net_claim_leave(&calls[i]);
        }
    }

    net_claims_fini(&claims);
    return 0;
}

static void ignore(struct net_claim *claim)
{
    (void)claim;
}

static int enter(int call, int address, bool is_public)
{
    char peer[32];

    (void)snprintf(peer, sizeof peer, "10.0.0.%d:1", address);
    struct sti_request request = {.peer = peer};
    struct net_arrival arrival = {
        .request = &request, .key = (uint64_t)address, .is_public = is_public, .ref = ignore};
    int rc = net_claim_enter(&claims, &calls[call], &arrival, NULL);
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
        net_claim_pin(&calls[i], i < CALLS - 1);
    }

    assert_int_equal(enter(CALLS, 1, false), STI_OK);
    assert_ptr_equal(displaced, &calls[CALLS - 1]);
    assert_int_equal(claims.pools[NET_CLAIM_CALLS].pool.refusals, 2);
}

static void test_a_full_pool_refuses_all_but_public_calls(void **state)
{
    (void)state;

    claims.pools[NET_CLAIM_CALLS].pool.limits.total = 3;
    for (int i = 0; i < 4; i++) {
        assert_int_equal(enter(i, i % 2, false), i < 3 ? STI_OK : STI_E_THROTTLED);
    }
    assert_int_equal(enter(3, 1, true), STI_OK);
}

static void test_responses_shrink_to_one_batch_before_the_limit(void **state)
{
    const struct resource_pool *pool = &claims.pools[NET_CLAIM_UNREAD].pool;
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
