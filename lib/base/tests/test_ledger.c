/* test_ledger.c -- shares, the total and its reserve, owners, and charges from several threads. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "lib/base/ledger.h"
#include "lib/base/owner_key.h"

static const struct ledger_limits limits = {.resource = "seats",
                                            .what = "seats",
                                            .total_option = "seats_max",
                                            .share_option = "seats_per_client_max",
                                            .total = 320,
                                            .share = 160};

static void give_all_and_close(struct ledger_account *account)
{
    ledger_give(account, ledger_held(account));
    ledger_close(account);
}

static void test_share(void **state)
{
    struct ledger ledger;
    struct sti_err err;
    (void)state;
    ledger_init(&ledger, &limits);
    struct ledger_account *a = ledger_open(&ledger, "User:a");
    assert_ptr_equal(ledger_open(&ledger, "User:a"), a);
    ledger_close(a);
    assert_int_equal(ledger_take(a, UINT64_MAX), LEDGER_OVER_SHARE);
    assert_int_equal(ledger_take(a, 160), LEDGER_OK);
    assert_int_equal(ledger_take(a, 1), LEDGER_OVER_SHARE);
    assert_int_equal(ledger_refusal(a, LEDGER_OVER_SHARE, STI_E_THROTTLED, &err), STI_E_THROTTLED);
    assert_string_equal(err.msg,
                        "User:a would exceed its share of seats (seats_per_client_max = 160)");
    ledger_force(a, 10);
    assert_int_equal(ledger_take(a, 0), LEDGER_OK);
    ledger_give(a, 11);
    assert_int_equal(ledger_take(a, 1), LEDGER_OK);
    give_all_and_close(a);
    ledger_fini(&ledger);
}

static void test_request_above_a_share(void **state)
{
    struct ledger ledger;
    (void)state;
    ledger_init(&ledger, &limits);
    struct ledger_account *a = ledger_open(&ledger, "a"), *b = ledger_open(&ledger, "b");
    ledger_force(a, 40);
    assert_int_equal(ledger_check(a, 1000, 0), LEDGER_OK);
    ledger_force(a, 1);
    assert_int_equal(ledger_check(a, 1000, 0), LEDGER_OVER_SHARE);
    assert_int_equal(ledger_check(a, 1000, 1), LEDGER_OK);
    assert_int_equal(ledger_check(a, 119, 0), LEDGER_OK);
    assert_false(ledger_is_tight(a));
    assert_int_equal(ledger_overdraw(a, 240), LEDGER_OVER_TOTAL);
    assert_int_equal(ledger_overdraw(a, 239), LEDGER_OK);
    assert_true(ledger_is_tight(a));
    assert_int_equal(ledger_check(b, 10, 0), LEDGER_OK);
    assert_int_equal(ledger_check(b, 11, 0), LEDGER_OVER_TOTAL);
    give_all_and_close(a);
    give_all_and_close(b);
    ledger_fini(&ledger);
}

static void test_a_growing_request_leaves_the_reserve(void **state)
{
    struct ledger ledger;
    (void)state;
    ledger_init(&ledger, &limits);
    struct ledger_account *a = ledger_open(&ledger, "a"), *b = ledger_open(&ledger, "b");
    ledger_force(a, 150);
    ledger_force(b, 100);
    for (uint64_t own = 0; own < 80 && ledger_check(a, 1, own) == LEDGER_OK; own++) {
        ledger_force(a, 1);
    }
    assert_int_equal(ledger_held(a) + ledger_held(b), 280);
    give_all_and_close(a);
    give_all_and_close(b);
    ledger_fini(&ledger);
}

static void test_reserve_is_for_small_owners(void **state)
{
    struct ledger ledger;
    struct ledger_usage usage;
    (void)state;
    ledger_init(&ledger, &limits);
    struct ledger_account *a = ledger_open(&ledger, "a"), *b = ledger_open(&ledger, "b");
    struct ledger_account *c = ledger_open(&ledger, "c");
    assert_int_equal(ledger_take(a, 160), LEDGER_OK);
    assert_int_equal(ledger_take(b, 121), LEDGER_OVER_TOTAL);
    assert_int_equal(ledger_take(b, 120), LEDGER_OK);
    assert_int_equal(ledger_take(c, 10), LEDGER_OK);
    assert_int_equal(ledger_take(c, 1), LEDGER_OVER_TOTAL);
    ledger_usage(&ledger, &usage);
    assert_int_equal(usage.used, 290);
    assert_int_equal(usage.refusals, 2);
    assert_int_equal(usage.top_used, 160);
    assert_string_equal(usage.top_owner, "a");
    give_all_and_close(a);
    give_all_and_close(b);
    give_all_and_close(c);
    ledger_fini(&ledger);
}

static void test_forced_charges_leave_a_firm_reserve_free(void **state)
{
    struct ledger_limits firm = limits;
    struct ledger_account *owners[5];
    struct ledger ledger;
    (void)state;
    firm.firm_reserve = true;
    ledger_init(&ledger, &firm);
    for (int i = 0; i < 5; i++) {
        owners[i] = ledger_open(&ledger, (char[]){(char)('a' + i), '\0'});
    }
    assert_int_equal(ledger_take(owners[0], 160), LEDGER_OK);
    assert_int_equal(ledger_overdraw(owners[0], 200), LEDGER_OVER_TOTAL);
    ledger_force(owners[0], 1000);
    assert_int_equal(ledger_check(owners[1], 11, 0), LEDGER_OVER_TOTAL);
    assert_int_equal(ledger_take(owners[1], 11), LEDGER_OVER_TOTAL);
    for (int i = 1; i < 4; i++) {
        assert_int_equal(ledger_check(owners[i], 10, 0), LEDGER_OK);
        assert_int_equal(ledger_take(owners[i], 10), LEDGER_OK);
        ledger_force(owners[i], 1); /* to become large makes no room in the reserve */
    }
    assert_int_equal(ledger_check(owners[4], 1, 0), LEDGER_OVER_TOTAL);
    assert_int_equal(ledger_take(owners[4], 1), LEDGER_OVER_TOTAL);
    ledger_give(owners[1], 4);
    assert_int_equal(ledger_take(owners[4], 4), LEDGER_OVER_TOTAL);
    assert_int_equal(ledger_take(owners[4], 3), LEDGER_OK);
    for (int i = 0; i < 5; i++) {
        give_all_and_close(owners[i]);
    }
    assert_int_equal(atomic_load(&ledger.excess), 0);
    ledger_fini(&ledger);
}

static void test_other_totals_hold_after_forced_charges(void **state)
{
    struct ledger ledger;
    (void)state;
    ledger_init(&ledger, &limits);
    struct ledger_account *a = ledger_open(&ledger, "a"), *b = ledger_open(&ledger, "b");
    ledger_force(a, limits.total);
    assert_int_equal(ledger_check(b, 1, 0), LEDGER_OVER_TOTAL);
    assert_int_equal(ledger_take(b, 1), LEDGER_OVER_TOTAL);
    give_all_and_close(a);
    give_all_and_close(b);
    ledger_fini(&ledger);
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
    char owner[LEDGER_OWNER_SIZE];
    (void)state;
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        struct sti_request request = {.principal = rows[i].principal, .peer = rows[i].peer};
        ledger_owner_of(&request, owner);
        assert_string_equal(owner, rows[i].owner);
    }
    ledger_owner_of(NULL, owner);
    assert_string_equal(owner, "");
}

static size_t slot_of(_Atomic uint64_t *keys, size_t count, const char *principal, const char *peer)
{
    struct sti_request request = {.principal = principal, .peer = peer};
    return owner_slot(keys, count, ledger_owner_key(&request));
}

static void test_users_have_their_own_slots_whatever_the_addresses(void **state)
{
    enum { SLOTS = 2 * OWNER_PROBES };
    _Atomic uint64_t keys[SLOTS] = {0};
    bool taken[SLOTS] = {0};
    char name[32];
    (void)state;
    for (unsigned i = 0; i < 1000; i++) {
        (void)snprintf(name, sizeof name, i % 2 == 0 ? "10.0.%u.%u:1" : "[::%x:%x]:1", i / 9,
                       i % 9);
        taken[slot_of(keys, SLOTS, "", name)] = true;
    }
    for (unsigned i = 0; i < OWNER_PROBES; i++) {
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
            uint64_t key = owner_key(name, len), changed = 0;
            char kept = name[at];
            for (name[at] = 'A'; name[at] <= 'Z'; name[at]++) {
                changed |= key ^ owner_key(name, len);
            }
            name[at] = kept;
            assert_true(__builtin_popcountll(changed) >= 56);
        }
    }
}

static void *open_charge_close(void *ledger)
{
    for (int i = 0; i < 20000; i++) {
        struct ledger_account *account = ledger_open(ledger, "a");
        if (ledger_take(account, 100) == LEDGER_OK) {
            ledger_give(account, 100);
        }
        ledger_close(account);
    }
    return NULL;
}

static void test_threads(void **state)
{
    enum { THREADS = 4 };
    struct ledger ledger;
    struct ledger_usage usage;
    struct ledger_limits firm = limits;
    pthread_t threads[THREADS];
    (void)state;
    firm.firm_reserve = true;
    ledger_init(&ledger, &firm);
    for (int i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, open_charge_close, &ledger), 0);
    }
    for (int i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_join(threads[i], NULL), 0);
    }
    ledger_usage(&ledger, &usage);
    assert_int_equal(usage.used, 0);
    assert_int_equal(atomic_load(&ledger.excess), 0);
    ledger_fini(&ledger);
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
