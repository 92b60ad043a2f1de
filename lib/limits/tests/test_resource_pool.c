/* test_resource_pool.c -- shares, the total and its reserve, clients, and charges from several
 * threads. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "lib/limits/client_key.h"
#include "lib/limits/resource_pool.h"

static const struct pool_limits limits = {.resource = "seats",
                                          .what = "seats",
                                          .total_option = "seats_max",
                                          .per_client_option = "seats_per_client_max",
                                          .total = 320,
                                          .per_client = 160};

static void give_all_and_close(struct pool_account *account)
{
    pool_give(account, pool_held(account));
    pool_close(account);
}

static void test_share(void **state)
{
    struct resource_pool pool;
    struct sti_err err;
    (void)state;

    pool_init(&pool, &limits);
    struct pool_account *a = pool_open(&pool, "User:a");
    assert_ptr_equal(pool_open(&pool, "User:a"), a);

    pool_close(a);
    assert_int_equal(pool_take(a, UINT64_MAX), POOL_OVER_CLIENT);
    assert_int_equal(pool_take(a, 160), POOL_OK);
    assert_int_equal(pool_take(a, 1), POOL_OVER_CLIENT);
    assert_int_equal(pool_refusal(a, POOL_OVER_CLIENT, STI_E_THROTTLED, &err), STI_E_THROTTLED);
    assert_string_equal(err.msg,
                        "User:a would exceed its share of seats (seats_per_client_max = 160)");

    pool_force(a, 10);
    assert_int_equal(pool_take(a, 0), POOL_OK);
    pool_give(a, 11);
    assert_int_equal(pool_take(a, 1), POOL_OK);

    give_all_and_close(a);
    pool_fini(&pool);
}

static void test_request_above_a_share(void **state)
{
    struct resource_pool pool;
    (void)state;

    pool_init(&pool, &limits);
    struct pool_account *a = pool_open(&pool, "a"), *b = pool_open(&pool, "b");
    pool_force(a, 40);
    assert_int_equal(pool_check(a, 1000, 0), POOL_OK);

    pool_force(a, 1);
    assert_int_equal(pool_check(a, 1000, 0), POOL_OVER_CLIENT);
    assert_int_equal(pool_check(a, 1000, 1), POOL_OK);
    assert_int_equal(pool_check(a, 119, 0), POOL_OK);
    assert_false(pool_is_tight(a));
    assert_int_equal(pool_overdraw(a, 240), POOL_OVER_TOTAL);
    assert_int_equal(pool_overdraw(a, 239), POOL_OK);
    assert_true(pool_is_tight(a));
    assert_int_equal(pool_check(b, 10, 0), POOL_OK);
    assert_int_equal(pool_check(b, 11, 0), POOL_OVER_TOTAL);

    give_all_and_close(a);
    give_all_and_close(b);
    pool_fini(&pool);
}

static void test_a_growing_request_leaves_the_reserve(void **state)
{
    struct resource_pool pool;
    (void)state;

    pool_init(&pool, &limits);
    struct pool_account *a = pool_open(&pool, "a"), *b = pool_open(&pool, "b");
    pool_force(a, 150);
    pool_force(b, 100);

    for (uint64_t own = 0; own < 80 && pool_check(a, 1, own) == POOL_OK; own++) {
        pool_force(a, 1);
    }

    assert_int_equal(pool_held(a) + pool_held(b), 280);
    give_all_and_close(a);
    give_all_and_close(b);
    pool_fini(&pool);
}

static void test_reserve_is_for_small_owners(void **state)
{
    struct resource_pool pool;
    struct pool_usage usage;
    (void)state;

    pool_init(&pool, &limits);
    struct pool_account *a = pool_open(&pool, "a"), *b = pool_open(&pool, "b");
    struct pool_account *c = pool_open(&pool, "c");
    assert_int_equal(pool_take(a, 160), POOL_OK);
    assert_int_equal(pool_take(b, 121), POOL_OVER_TOTAL);
    assert_int_equal(pool_take(b, 120), POOL_OK);
    assert_int_equal(pool_take(c, 10), POOL_OK);
    assert_int_equal(pool_take(c, 1), POOL_OVER_TOTAL);

    pool_usage(&pool, &usage);
    assert_int_equal(usage.used, 290);
    assert_int_equal(usage.refusals, 2);
    assert_int_equal(usage.top_used, 160);
    assert_string_equal(usage.top_owner, "a");

    give_all_and_close(a);
    give_all_and_close(b);
    give_all_and_close(c);
    pool_fini(&pool);
}

static void test_forced_charges_leave_a_firm_reserve_free(void **state)
{
    struct pool_limits firm = limits;
    struct pool_account *owners[5];
    struct resource_pool pool;
    (void)state;

    firm.firm_reserve = true;
    pool_init(&pool, &firm);

    for (int i = 0; i < 5; i++) {
        owners[i] = pool_open(&pool, (char[]){(char)('a' + i), '\0'});
    }

    assert_int_equal(pool_take(owners[0], 160), POOL_OK);
    assert_int_equal(pool_overdraw(owners[0], 200), POOL_OVER_TOTAL);
    pool_force(owners[0], 1000);
    assert_int_equal(pool_check(owners[1], 11, 0), POOL_OVER_TOTAL);
    assert_int_equal(pool_take(owners[1], 11), POOL_OVER_TOTAL);

    for (int i = 1; i < 4; i++) {
        assert_int_equal(pool_check(owners[i], 10, 0), POOL_OK);
        assert_int_equal(pool_take(owners[i], 10), POOL_OK);
        pool_force(owners[i], 1); /* to become large makes no room in the reserve */
    }

    assert_int_equal(pool_check(owners[4], 1, 0), POOL_OVER_TOTAL);
    assert_int_equal(pool_take(owners[4], 1), POOL_OVER_TOTAL);
    pool_give(owners[1], 4);
    assert_int_equal(pool_take(owners[4], 4), POOL_OVER_TOTAL);
    assert_int_equal(pool_take(owners[4], 3), POOL_OK);

    for (int i = 0; i < 5; i++) {
        give_all_and_close(owners[i]);
    }

    assert_int_equal(atomic_load(&pool.excess), 0);
    pool_fini(&pool);
}

static void test_other_totals_hold_after_forced_charges(void **state)
{
    struct resource_pool pool;
    (void)state;

    pool_init(&pool, &limits);
    struct pool_account *a = pool_open(&pool, "a"), *b = pool_open(&pool, "b");
    pool_force(a, limits.total);
    assert_int_equal(pool_check(b, 1, 0), POOL_OVER_TOTAL);
    assert_int_equal(pool_take(b, 1), POOL_OVER_TOTAL);

    give_all_and_close(a);
    give_all_and_close(b);
    pool_fini(&pool);
}

static void test_owners(void **state)
{
    const struct {
        const char *principal, *peer, *owner;
    } rows[] = {{"User:a", "10.0.0.1:5", "User:a"},
                {STI_PRINCIPAL_ANONYMOUS, "10.0.0.1:5", "10.0.0.1"},
                {"", "[::1]:5", "[::1]"},
                {STI_PRINCIPAL_ANONYMOUS, NULL, STI_PRINCIPAL_ANONYMOUS},
                {NULL, NULL, ""}};
    char owner[CLIENT_NAME_SIZE];
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        struct sti_request request = {.principal = rows[i].principal, .peer = rows[i].peer};
        client_name_of(&request, owner);
        assert_string_equal(owner, rows[i].owner);
    }

    client_name_of(NULL, owner);
    assert_string_equal(owner, "");
}

static size_t slot_of(_Atomic uint64_t *keys, size_t count, const char *principal, const char *peer)
{
    struct sti_request request = {.principal = principal, .peer = peer};
    return client_key_slot(keys, count, client_key_of(&request));
}

static void test_users_have_their_own_slots_whatever_the_addresses(void **state)
{
    enum { SLOTS = 2 * CLIENT_PROBES };
    _Atomic uint64_t keys[SLOTS] = {0};
    bool taken[SLOTS] = {0};
    char name[32];
    (void)state;

    for (unsigned i = 0; i < 1000; i++) {
        (void)snprintf(name, sizeof name, i % 2 == 0 ? "10.0.%u.%u:1" : "[::%x:%x]:1", i / 9,
                       i % 9);
        taken[slot_of(keys, SLOTS, "", name)] = true;
    }

    for (unsigned i = 0; i < CLIENT_PROBES; i++) {
        (void)snprintf(name, sizeof name, "User:%u", i);
        size_t slot = slot_of(keys, SLOTS, name, "10.0.0.1:1");
        assert_false(taken[slot]);
        taken[slot] = true;
        assert_int_equal(slot_of(keys, SLOTS, name, "10.0.0.2:1"), slot);
    }
}

static void test_every_byte_of_an_address_changes_most_of_its_key(void **state)
{
    char name[] = "[2001:db8:aaaa:bbbb::1]";
    (void)state;

    for (size_t len = sizeof(uint64_t); len < sizeof name; len++) {
        for (size_t at = 1; at < len; at++) {
            uint64_t key = client_key(name, len), changed = 0;
            char kept = name[at];
            for (name[at] = 'A'; name[at] <= 'Z'; name[at]++) {
                changed |= key ^ client_key(name, len);
            }
            name[at] = kept;
            assert_true(__builtin_popcountll(changed) >= 56);
        }
    }
}

static void *open_charge_close(void *pool)
{
    for (int i = 0; i < 20000; i++) {
        struct pool_account *account = pool_open(pool, "a");
        if (pool_take(account, 100) == POOL_OK) {
            pool_give(account, 100);
        }
        pool_close(account);
    }
    return NULL;
}

static void test_threads(void **state)
{
    enum { THREADS = 4 };
    struct resource_pool pool;
    struct pool_usage usage;
    struct pool_limits firm = limits;
    pthread_t threads[THREADS];
    (void)state;
    firm.firm_reserve = true;
    pool_init(&pool, &firm);

    for (int i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, open_charge_close, &pool), 0);
    }

    for (int i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_join(threads[i], NULL), 0);
    }

    pool_usage(&pool, &usage);
    assert_int_equal(usage.used, 0);
    assert_int_equal(atomic_load(&pool.excess), 0);

    pool_fini(&pool);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_share),
        cmocka_unit_test(test_request_above_a_share),
        cmocka_unit_test(test_a_growing_request_leaves_the_reserve),
        cmocka_unit_test(test_reserve_is_for_small_owners),
        cmocka_unit_test(test_forced_charges_leave_a_firm_reserve_free),
        cmocka_unit_test(test_other_totals_hold_after_forced_charges),
        cmocka_unit_test(test_owners),
        cmocka_unit_test(test_users_have_their_own_slots_whatever_the_addresses),
        cmocka_unit_test(test_every_byte_of_an_address_changes_most_of_its_key),
        cmocka_unit_test(test_threads),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
