/* keys.c -- reads a JSON Web Key Set.
 *
 * Providers also publish keys for encryption and for other algorithms, so a key that cannot be used
 * is skipped. libcjose gets only the checked public numbers of a key. It never gets a symmetric
 * key, with which every reader of the set could sign.
 */
#include <openssl/err.h>
#include <stdlib.h>

#include "auth_oidc.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

/* Lengths in base64url digits. The upper limits bound the time of a verification. */
enum {
    MODULUS_MIN = 342,  /* 2,048 bits */
    MODULUS_MAX = 1367, /* 8,192 bits, with a leading zero byte */
    EXPONENT_MIN = 2,
    EXPONENT_MAX = 6,
    COORDINATE_LEN = 43 /* 256 bits */
};

size_t oidc_base64url_span(const char *text, size_t len)
{
    static const bool is_digit[256] = {['A' ... 'Z'] = true,
                                       ['a' ... 'z'] = true,
                                       ['0' ... '9'] = true,
                                       ['-'] = true,
                                       ['_'] = true};
    size_t span = 0;

    while (span < len && is_digit[(uint8_t)text[span]]) {
        span++;
    }
    return span;
}

bool oidc_json_is(const json_t *value, const char *text)
{
    return json_is_string(value) && strcmp(json_string_value(value), text) == 0;
}

bool oidc_json_has(const json_t *value, const char *text)
{
    bool found = oidc_json_is(value, text);
    for (size_t i = 0; !found && i < json_array_size(value); i++) {
        found = oidc_json_is(json_array_get(value, i), text);
    }
    return found;
}

unsigned oidc_algorithm_of(const json_t *value)
{
    if (oidc_json_is(value, "RS256")) {
        return OIDC_RS256;
    }
    if (oidc_json_is(value, "PS256")) {
        return OIDC_PS256;
    }
    if (oidc_json_is(value, "ES256")) {
        return OIDC_ES256;
    }
    return 0;
}

/* A number of a key without its padding, as a new JSON string. NULL if it is not valid. */
static json_t *number_of(const json_t *key, const char *name, size_t len_min, size_t len_max)
{
    const char *text = json_string_value(json_object_get(key, name));
    if (text == NULL) {
        return NULL;
    }

    /* One digit of base64 has only 6 bits, so no encoding ends with a group of one. */
    size_t len = oidc_base64url_span(text, strlen(text));
    if (len < len_min || len > len_max || len % 4 == 1) {
        return NULL;
    }

    bool rest_is_padding = text[len + strspn(text + len, "=")] == '\0';
    if (!rest_is_padding) {
        return NULL;
    }
    return json_stringn(text, len);
}

/* The public part of a key as a new object, and the algorithms of its type. NULL: unusable. */
static json_t *public_part(const json_t *key, unsigned *algorithms)
{
    const json_t *type = json_object_get(key, "kty");
    if (oidc_json_is(type, "RSA")) {
        *algorithms = OIDC_RS256 | OIDC_PS256;
        return json_pack("{ss so so}", "kty", "RSA", "n",
                         number_of(key, "n", MODULUS_MIN, MODULUS_MAX), "e",
                         number_of(key, "e", EXPONENT_MIN, EXPONENT_MAX));
    }

    if (oidc_json_is(type, "EC") && oidc_json_is(json_object_get(key, "crv"), "P-256")) {
        *algorithms = OIDC_ES256;
        return json_pack("{ss ss so so}", "kty", "EC", "crv", "P-256", "x",
                         number_of(key, "x", COORDINATE_LEN, COORDINATE_LEN), "y",
                         number_of(key, "y", COORDINATE_LEN, COORDINATE_LEN));
    }

    return NULL;
}

static bool is_for_signatures(const json_t *key)
{
    const json_t *use = json_object_get(key, "use");
    const json_t *operations = json_object_get(key, "key_ops");

    /* Both members are optional (RFC 7517). */
    if (use != NULL && !oidc_json_is(use, "sig")) {
        return false;
    }
    return operations == NULL || oidc_json_has(operations, "verify");
}

/* Append a key if it is usable. */
static void key_add(struct oidc_keys *keys, const json_t *key)
{
    const json_t *kid = json_object_get(key, "kid");
    const json_t *algorithm = json_object_get(key, "alg");
    struct oidc_key parsed = {0};

    if (!is_for_signatures(key) || json_string_length(kid) > OIDC_KID_MAX) {
        return;
    }

    json_t *part = public_part(key, &parsed.algorithms);
    char *text = part == NULL ? NULL : json_dumps(part, JSON_COMPACT);

    /* A key that names its algorithm must not verify tokens with another one. */
    if (algorithm != NULL) {
        parsed.algorithms &= oidc_algorithm_of(algorithm);
    }

    if (text != NULL && parsed.algorithms != 0) {
        parsed.jwk = cjose_jwk_import(text, strlen(text), &(cjose_err){0});
    }
    if (parsed.jwk != NULL) {
        (void)snprintf(parsed.kid, sizeof parsed.kid, "%s",
                       json_is_string(kid) ? json_string_value(kid) : "");
        keys->fingerprints[keys->count] = siphash_slot(0, text, strlen(text));
        keys->keys[keys->count++] = parsed;
    }

    /* A failed import leaves errors in OpenSSL's queue of this thread. */
    ERR_clear_error();
    free(text);
    json_decref(part);
}

static void keys_free(struct sti_shared *shared)
{
    struct oidc_keys *keys = STI_CONTAINER_OF(shared, struct oidc_keys, shared);
    for (size_t i = 0; i < keys->count; i++) {
        (void)cjose_jwk_release(keys->keys[i].jwk);
    }
    free(keys);
}

int oidc_keys_parse(const json_t *set, struct oidc_keys **out, struct sti_err *err)
{
    const json_t *list = json_object_get(set, "keys");

    *out = NULL;
    if (!json_is_array(list) || json_array_size(list) > OIDC_KEYS_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "expected a JSON Web Key Set with at most %d keys", OIDC_KEYS_MAX);
    }

    struct oidc_keys *keys = xcalloc(1, sizeof *keys);
    sti_shared_init(&keys->shared, keys_free);
    for (size_t i = 0; i < json_array_size(list); i++) {
        key_add(keys, json_array_get(list, i));
    }

    if (keys->count == 0) {
        free(keys);
        return sti_err_set(
            err, STI_E_NOT_FOUND,
            "the key set has no key for RS256, PS256 (2,048 to 8,192 bits) or ES256");
    }

    *out = keys;
    return STI_OK;
}

void oidc_keys_unref(struct oidc_keys *keys)
{
    if (keys != NULL) {
        sti_shared_unref(&keys->shared);
    }
}
