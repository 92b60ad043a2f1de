/* test_grants.c -- tokens, sessions and key rotation on a virtual clock. The test runs the worker's
 * function itself, with the keys in a file. */
#include <setjmp.h>
#include <stdarg.h>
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
static struct oidc_grant grant;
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

static int present(const char *mechanism, const char *text)
{
    const struct sti_credentials from = {
        .mechanism = mechanism, .secret = text, .secret_len = (uint32_t)strlen(text), .peer = peer};

    return oidc_is_session(&from)
               ? oidc_grant_of_session(oidc, &from, &grant, NULL)
               : oidc_grant_of_jwt(oidc, &from, (struct oidc_text){text, strlen(text)}, &grant,
                                   NULL);
}

static int bearer(struct jwt jwt)
{
    return present("bearer", jwt.text);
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

    for (size_t i = 0; i < sizeof refused / sizeof *refused; i++) {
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

static void test_a_cached_token_and_its_session_end_at_exp(void **state)
{
    const struct jwt jwt = sign(OLD, VALID);
    char session[STI_TOKEN_MAX + 1];
    (void)state;

    now_us = 2000 * SECOND_US - 1;
    assert_int_equal(bearer(jwt), STI_OK);
    oidc_session_write(oidc, &grant, session);
    assert_int_equal(present("session", session), STI_OK);

    now_us++;
    assert_int_equal(bearer(jwt), STI_E_UNAUTHENTICATED);
    assert_int_equal(present("session", session), STI_E_UNAVAILABLE);
    assert_int_equal(present(STI_OAUTHBEARER, jwt.text), STI_E_UNAVAILABLE);

    now_us += 30 * SECOND_US;
    assert_int_equal(present(STI_OAUTHBEARER, jwt.text), STI_E_UNAUTHENTICATED);
}

static void test_a_session_cannot_be_changed(void **state)
{
    char session[STI_TOKEN_MAX + 1];
    (void)state;

    assert_int_equal(bearer(sign(OLD, VALID)), STI_OK);
    memset(grant.name, 'x', OIDC_NAME_MAX);
    oidc_session_write(oidc, &grant, session);
    assert_int_equal(present("session", session), STI_OK);
    assert_int_equal(strlen(grant.name), OIDC_NAME_MAX);
    assert_int_equal(present("bearer", session), STI_E_UNAUTHENTICATED);

    for (char *at = session; *at != '\0'; at++) {
        char old = *at;
        *at = old == 'A' ? 'B' : 'A';
        assert_int_equal(present("session", session), STI_E_UNAUTHENTICATED);
        *at = old;
    }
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
    char session[STI_TOKEN_MAX + 1];
    (void)state;

    assert_int_equal(bearer(jwt), STI_OK);
    oidc_session_write(oidc, &grant, session);

    for (int key = OLD; key <= NEW; key++) {
        publish(key);
        now_us += 100 * SECOND_US;
        (void)oidc_refresh_run(oidc);
        assert_int_equal(bearer(jwt) == STI_OK, key == OLD);
        assert_int_equal(present("session", session) == STI_OK, key == OLD);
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

    for (int count = 0; present("bearer", "e30.e30.") == STI_E_UNAUTHENTICATED; count++) {
        assert_true(count < 10000);
    }

    tick_us = 0;
    assert_int_equal(bearer(sign(OLD, VALID)), STI_E_UNAVAILABLE);
    assert_int_equal(bearer(cached), STI_OK);

    /* The hash of addresses is random, so one of them may share the slot of the flood. */
    static const char *const others[] = {"10.0.0.2:1", "10.0.0.3:1", "10.0.0.4:1"};
    int served = 0;
    for (size_t i = 0; i < sizeof others / sizeof *others; i++) {
        peer = others[i];
        served += bearer(sign(OLD, VALID)) == STI_OK;
    }

    assert_true(served > 0);
    peer = "10.0.0.1:2";
    now_us += SECOND_US;
    assert_int_equal(bearer(sign(OLD, VALID)), STI_OK);
}

static void test_sasl_messages(void **state)
{
    static const char valid[] = "n,a=x=2Cy=3D,\1host=h\1auth=bearer t\1k=v\1\1";
    static const char *const invalid[] = {"p=x,,\1auth=Bearer t\1\1",
                                          "n,x,\1auth=Bearer t\1\1",
                                          "n,,\1auth=Basic t\1\1",
                                          "n,,\1k=v\1\1",
                                          "n,,\1auth=Bearer t\1\1x",
                                          "n,,\1auth=Bearer \1\1",
                                          "n,,\1auth=Bearer t\1auth=Bearer u\1\1"};
    struct oidc_sasl out;
    (void)state;

    for (size_t i = 0; i < sizeof invalid / sizeof *invalid; i++) {
        assert_false(oidc_sasl_parse((struct oidc_text){invalid[i], strlen(invalid[i])}, &out));
    }

    for (size_t len = 0; len <= strlen(valid); len++) {
        assert_int_equal(oidc_sasl_parse((struct oidc_text){valid, len}, &out),
                         len == strlen(valid));
    }

    assert_string_equal(out.authorization_id, "x,y=");
    assert_true(out.token.len == 1 && out.token.data[0] == 't');
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(test_claims_are_checked),
                                       TEST(test_a_symmetric_key_is_not_used),
                                       TEST(test_a_cached_token_and_its_session_end_at_exp),
                                       TEST(test_a_session_cannot_be_changed),
                                       TEST(test_a_rotation_right_after_a_fetch_refuses_nobody),
                                       TEST(test_a_new_key_with_the_old_id_is_fetched),
                                       TEST(test_a_removed_key_ends_its_grants),
                                       TEST(test_a_failed_fetch_keeps_the_keys_and_refuses_nobody),
                                       TEST(test_a_flood_uses_up_the_time_of_its_address_only),
                                       cmocka_unit_test(test_sasl_messages)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
