/* test_users.c -- the cache of correct passwords. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <nettle/base16.h>
#include <stdio.h>
#include <string.h>

#include "auth_acl.h"

enum { USERS = 600, NAME_SIZE = 16 };

static uint64_t clock_us(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return 0;
}

static const struct sti_host host = {.struct_size = sizeof host, .clock_us = clock_us};
static const struct acl_conf conf = {.password_iterations = 1};
static struct acl acl = {.host = &host, .conf = &conf};

static int setup(void **state)
{
    (void)state;

    for (size_t i = 0; i < STI_METRIC_SHARDS; i++) {
        pthread_mutex_init(&acl.shards[i].mu, NULL);
    }

    hmac_sha256_set_key(&acl.verified_key, 3, (const uint8_t *)"key");
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    acl_verified_free(&acl);
    sti_shared_unref(&acl.shards[0].state->shared);
    return 0;
}

/* Load the users from `first` on. Their verifiers have one iteration, and each has its own salt.
 * @param iterations  what the entries claim; unless it is 1, only the cache accepts a password */
static void load(int first, const char *password, int iterations)
{
    static char entries[USERS][ACL_ENTRY_SIZE];
    const char *rows[USERS];

    for (int i = first; i < USERS; i++) {
        const uint8_t salt[] = {(uint8_t)(i >> 8), (uint8_t)i};
        struct acl_verifier verifier = {.mechanism = acl_mechanism(STI_SCRAM_SHA_256),
                                        .salt = salt,
                                        .salt_len = sizeof salt,
                                        .iterations = 1};
        char key[2 * ACL_KEY_LEN + 1] = "";

        acl_verifier_compute(&verifier, password, strlen(password));
        base16_encode_update(key, ACL_KEY_LEN, verifier.stored_key);
        (void)snprintf(entries[i], sizeof entries[i], "user\tu%03d\t%d\t%04x\t%s\t%s\t%s", i,
                       iterations, (unsigned)i, key, key, key);
        rows[i] = entries[i];
    }

    assert_int_equal(acl_load(&acl, 1, rows + first, (uint32_t)(USERS - first), NULL), STI_OK);
}

static bool logs_in(int user, const char *password)
{
    char name[NAME_SIZE];
    struct sti_token token;

    (void)snprintf(name, sizeof name, "u%03d", user);
    const struct sti_credentials from = {.identity = name,
                                         .secret = password,
                                         .secret_len = (uint32_t)strlen(password),
                                         .encrypted = true};
    return acl_login(&acl, &from, &token, NULL) == STI_OK;
}

static void test_no_user_evicts_another(void **state)
{
    (void)state;

    load(0, "first password", 1);
    for (int i = 0; i < USERS - 1; i++) {
        assert_true(logs_in(i, "first password"));
    }

    load(1, "first password", 2); /* a deletion moves all other users */
    assert_false(logs_in(0, "first password"));
    assert_false(logs_in(USERS - 1, "first password")); /* it was not cached */

    for (int i = 1; i < USERS - 1; i++) {
        assert_false(logs_in(i, "wrong password"));
        assert_true(logs_in(i, "first password"));
    }
}

static void test_a_new_password_voids_the_entry(void **state)
{
    (void)state;

    load(USERS - 1, "old password", 1);
    assert_true(logs_in(USERS - 1, "old password"));
    load(USERS - 1, "new password", 1);
    assert_false(logs_in(USERS - 1, "old password"));
    assert_true(logs_in(USERS - 1, "new password"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_no_user_evicts_another),
        cmocka_unit_test(test_a_new_password_voids_the_entry),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
