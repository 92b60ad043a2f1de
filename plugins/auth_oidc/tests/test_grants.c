/* test_grants.c -- tokens and key rotation on a virtual clock. The test runs the worker's
 * function itself, with the keys in a file. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>

#include "auth_oidc.h"
#include "test_host.h"

#define CLAIMS(more) "{\"iss\":\"i\",\"aud\":\"a\",\"sub\":\"app\"," more "}"
#define VALID        CLAIMS("\"exp\":2000")
#define SECOND_US    UINT64_C(1000000)

enum { OLD, NEW, SYMMETRIC, KEYS };

static const char *const kids[KEYS] = {"old", "new", "symmetric"};
static cjose_jwk_t *keys[KEYS];
static struct test_host *test_host;
static struct sti_host host;
static struct oidc_conf conf;
static struct oidc *oidc;
static struct sti_verification grant;
static char *folder, file[4096];
static const char *peer;
static uint64_t now_us, tick_us; /* each reading of the clock takes one tick */

struct jwt {
    char text[1024];
};

static uint64_t clock_us(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return now_us += tick_us;
}

/* Write a key set with this key and the symmetric one. */
static void publish(int key)
{
    char *first = cjose_jwk_to_json(keys[key], false, NULL);
    char *second = cjose_jwk_to_json(keys[SYMMETRIC], true, NULL);
    FILE *out = fopen(file, "w");

    assert_true(fprintf(out, "{\"keys\":[%s,%s]}", first, second) > 0);
    assert_int_equal(fclose(out), 0);
    free(first);
    free(second);
}

static struct jwt sign(int key, const char *claims)
{
    struct jwt jwt;
    const char *text;
    json_t *header =
        json_pack("{ss ss}", "alg", key == SYMMETRIC ? "HS256" : "ES256", "kid", kids[key]);
    cjose_jws_t *jws =
        cjose_jws_sign(keys[key], header, (const uint8_t *)claims, strlen(claims), NULL);

    assert_true(cjose_jws_export(jws, &text, NULL));
    (void)snprintf(jwt.text, sizeof jwt.text, "%s", text);
    cjose_jws_release(jws);
    json_decref(header);
    return jwt;
}

static int present(uint32_t flags, const char *text)
{
    grant = (struct sti_verification){.flags = flags, .secret = text, .peer = peer};
    int rc = oidc_verify_token(oidc, &grant);
    grant.secret = NULL;
    return rc;
}

static int bearer(struct jwt jwt)
{
    return present(0, jwt.text);
}

static int set_up(void **state)
{
    (void)state;

    folder = test_dir_new("oidc");
    (void)snprintf(file, sizeof file, "%s/keys", folder);
    test_host = test_host_new(folder, 1);
    host = *test_host_for(test_host, "auth_oidc");
    host.clock_us = clock_us;
    now_us = 1000 * SECOND_US;
    tick_us = 0;
    peer = "10.0.0.1:1";
    conf = (struct oidc_conf){.issuer = "i",
                              .audience = "a",
                              .audience_claim = "aud",
                              .principal_claim = "sub",
                              .jwks_file = file,
                              .clock_skew_ms = 30000,
                              .refresh_ms = 100000};
    oidc = calloc(1, sizeof *oidc);
    oidc->host = &host;
    oidc->conf = &conf;

    for (size_t i = 0; i < OIDC_SHARDS; i++) {
        pthread_mutex_init(&oidc->shards[i].mu, NULL);
    }

    for (int i = 0; i < KEYS; i++) {
        keys[i] = i == SYMMETRIC ? cjose_jwk_create_oct_random(256, NULL)
                                 : cjose_jwk_create_EC_random(CJOSE_JWK_EC_P_256, NULL);
        assert_true(cjose_jwk_set_kid(keys[i], kids[i], strlen(kids[i]), NULL));
    }

    publish(OLD);
    (void)oidc_refresh_run(oidc);
    return 0;
}

static int tear_down(void **state)
{
    (void)state;

    for (int i = 0; i < KEYS; i++) {
        (void)cjose_jwk_release(keys[i]);
    }

    oidc_keys_install(oidc, NULL);
    free(oidc);
    test_host_free(test_host);
    test_dir_remove(folder);
    return 0;
}

static void test_claims_are_checked(void **state)
{
    static const char *const refused[] = {
        "{\"iss\":\"i\",\"aud\":\"ab\",\"sub\":\"app\",\"exp\":2000}",
        "{\"iss\":[\"i\"],\"aud\":\"a\",\"sub\":\"app\",\"exp\":2000}",
        "{\"iss\":\"i\",\"aud\":\"a\",\"sub\":\"admin\\u0000x\",\"exp\":2000}",
        CLAIMS("\"exp\":2000,\"sub\":\"admin\""),
        CLAIMS("\"exp\":\"2000\""),
        CLAIMS("\"exp\":-1e300"),
        CLAIMS("\"exp\":2000,\"nbf\":1030.5"),
        CLAIMS("\"exp\":2000,\"nbf\":\"1\""),
        "[]"};
    (void)state;

    for (size_t i = 0; i < countof(refused); i++) {
        assert_int_equal(bearer(sign(OLD, refused[i])), STI_E_UNAUTHENTICATED);
    }

    assert_int_equal(bearer(sign(OLD, CLAIMS("\"exp\":1e300,\"nbf\":1030"))), STI_OK);
    assert_string_equal(grant.name, "app");
    conf.principal_claim = "azp";
    assert_int_equal(bearer(sign(OLD, CLAIMS("\"exp\":2000,\"azp\":\"shop\""))), STI_OK);
    assert_string_equal(grant.name, "shop");
}

static void test_a_symmetric_key_is_not_used(void **state)
{
    (void)state;
    assert_int_equal(bearer(sign(SYMMETRIC, VALID)), STI_E_UNAUTHENTICATED);
    assert_int_equal(oidc->shards[0].keys->count, 1);
}

static void test_a_cached_token_ends_at_exp(void **state)
{
    const struct jwt jwt = sign(OLD, VALID);
    (void)state;

    now_us = 2000 * SECOND_US - 1;
    assert_int_equal(bearer(jwt), STI_OK);
    assert_int_equal(grant.expires_ms, 2000000);

    now_us++;
    assert_int_equal(bearer(jwt), STI_E_UNAUTHENTICATED);
    assert_int_equal(present(STI_VERIFY_REFUSAL_IS_FINAL, jwt.text), STI_E_UNAVAILABLE);

    now_us += 30 * SECOND_US;
    assert_int_equal(present(STI_VERIFY_REFUSAL_IS_FINAL, jwt.text), STI_E_UNAUTHENTICATED);
}

static void test_a_rotation_right_after_a_fetch_refuses_nobody(void **state)
{
    const struct jwt early = sign(NEW, VALID);
    (void)state;
    assert_int_equal(bearer(early), STI_E_UNAVAILABLE);
    (void)oidc_refresh_run(oidc);
    assert_int_equal(bearer(early), STI_E_UNAUTHENTICATED);

    publish(NEW);
    const struct jwt rotated = sign(NEW, VALID);
    for (uint32_t left_ms = 10000; left_ms > 0; left_ms -= 1000, now_us += SECOND_US) {
        assert_int_equal(bearer(rotated), STI_E_UNAVAILABLE);
        assert_int_equal(oidc_refresh_run(oidc), left_ms);
    }
    (void)oidc_refresh_run(oidc);
    assert_int_equal(bearer(rotated), STI_OK);
    assert_int_equal(oidc->fetches, 3);
}

static void test_a_new_key_with_the_old_id_is_fetched(void **state)
{
    (void)state;

    (void)cjose_jwk_release(keys[OLD]);
    keys[OLD] = cjose_jwk_create_EC_random(CJOSE_JWK_EC_P_256, NULL);
    assert_true(cjose_jwk_set_kid(keys[OLD], kids[OLD], strlen(kids[OLD]), NULL));

    publish(OLD);
    const struct jwt jwt = sign(OLD, VALID);
    assert_int_equal(bearer(jwt), STI_E_UNAUTHENTICATED);

    (void)oidc_refresh_run(oidc);
    assert_int_equal(bearer(jwt), STI_OK);
}

static void test_a_removed_key_ends_its_grants(void **state)
{
    const struct jwt jwt = sign(OLD, VALID);
    (void)state;

    assert_int_equal(bearer(jwt), STI_OK);
    uint64_t stamp = grant.stamp;

    for (int key = OLD; key <= NEW; key++) {
        publish(key);
        now_us += 100 * SECOND_US;
        (void)oidc_refresh_run(oidc);
        assert_int_equal(bearer(jwt) == STI_OK, key == OLD);
        assert_int_equal(oidc_still_valid(oidc, "app", stamp), key == OLD);
    }
}

static void test_a_failed_fetch_keeps_the_keys_and_refuses_nobody(void **state)
{
    const struct jwt rotated = sign(NEW, VALID);
    (void)state;

    assert_int_equal(remove(file), 0);
    now_us += 50 * SECOND_US;
    assert_int_equal(bearer(rotated), STI_E_UNAVAILABLE);

    (void)oidc_refresh_run(oidc);
    assert_int_equal(oidc_refresh_run(oidc), 10000);
    assert_int_equal(bearer(rotated), STI_E_UNAVAILABLE);
    assert_int_equal(bearer(sign(OLD, VALID)), STI_OK);
    assert_int_equal(oidc_keys_age_s(oidc), 50);
}

static void test_a_flood_uses_up_the_time_of_its_address_only(void **state)
{
    const struct jwt cached = sign(OLD, VALID);
    (void)state;

    assert_int_equal(bearer(cached), STI_OK);
    tick_us = 100;

    for (int count = 0; present(0, "e30.e30.") == STI_E_UNAUTHENTICATED; count++) {
        assert_true(count < 10000);
    }

    tick_us = 0;
    assert_int_equal(bearer(sign(OLD, VALID)), STI_E_UNAVAILABLE);
    assert_int_equal(bearer(cached), STI_OK);

    /* The hash of addresses is random, so one of them may share the slot of the flood. */
    static const char *const others[] = {"10.0.0.2:1", "10.0.0.3:1", "10.0.0.4:1"};
    int served = 0;
    for (size_t i = 0; i < countof(others); i++) {
        peer = others[i];
        served += bearer(sign(OLD, VALID)) == STI_OK;
    }

    assert_true(served > 0);
    peer = "10.0.0.1:2";
    now_us += SECOND_US;
    assert_int_equal(bearer(sign(OLD, VALID)), STI_OK);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(test_claims_are_checked),
                                       TEST(test_a_symmetric_key_is_not_used),
                                       TEST(test_a_cached_token_ends_at_exp),

                                       TEST(test_a_rotation_right_after_a_fetch_refuses_nobody),
                                       TEST(test_a_new_key_with_the_old_id_is_fetched),
                                       TEST(test_a_removed_key_ends_its_grants),
                                       TEST(test_a_failed_fetch_keeps_the_keys_and_refuses_nobody),
                                       TEST(test_a_flood_uses_up_the_time_of_its_address_only)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
