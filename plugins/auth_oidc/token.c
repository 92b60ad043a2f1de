/* token.c -- checks one JSON Web Token (RFC 7519). libcjose checks only the signature.
 *
 * The claims are checked first. So a token of another provider or application is refused at once,
 * and does not cause a fetch of the keys. Of the header only `alg`, `kid` and `crit` are read: a
 * token cannot bring its own key.
 */
#include <openssl/err.h>

#include "auth_oidc.h"
#include "streamit/minmax.h"

enum { HEADER, CLAIMS, SIGNATURE, PARTS };
enum {
    ES256_SIGNATURE_LEN = 86, /* libcjose would also accept it with added bytes */
    BRACKETS_MAX = 512        /* in one part; this limits the recursion of the JSON parser */
};

#define SECONDS_MAX 1e12 /* later times count as this one, so that no sum overflows */
#define REFUSE(...) sti_err_set(err, STI_E_UNAUTHENTICATED, __VA_ARGS__)

static bool split(struct oidc_text text, struct oidc_text parts[PARTS])
{
    size_t pos = 0;
    for (int i = 0; i < PARTS; i++) {
        if (pos == text.len || (i > 0 && text.data[pos++] != '.')) {
            return false;
        }
        parts[i] = (struct oidc_text){text.data + pos,
                                      oidc_base64url_span(text.data + pos, text.len - pos)};
        pos += parts[i].len;
    }
    return pos == text.len;
}

bool oidc_is_jwt(struct oidc_text text)
{
    struct oidc_text parts[PARTS];
    return split(text, parts);
}

/* @return a new JSON value, or NULL. jansson refuses strings that contain a zero. */
static json_t *decode(struct oidc_text part)
{
    uint8_t *bytes = NULL;
    size_t len = 0, brackets = 0;
    if (!cjose_base64url_decode(part.data, part.len, &bytes, &len, &(cjose_err){0})) {
        return NULL;
    }

    for (size_t i = 0; i < len; i++) {
        brackets += bytes[i] == '[' || bytes[i] == '{';
    }

    json_t *value = brackets > BRACKETS_MAX
                        ? NULL
                        : json_loadb((const char *)bytes, len,
                                     JSON_REJECT_DUPLICATES | JSON_DECODE_INT_AS_REAL, NULL);
    cjose_get_dealloc()(bytes);
    return value;
}

static int header_check(const json_t *header, struct oidc_token *out, struct sti_err *err)
{
    const json_t *kid = json_object_get(header, "kid");
    out->algorithm = oidc_algorithm_of(json_object_get(header, "alg"));
    if (out->algorithm == 0) {
        return REFUSE("the token must be signed with RS256, PS256 or ES256 (alg)");
    }
    if (json_object_get(header, "crit") != NULL) {
        return REFUSE("the token needs an extension that is not supported (crit)");
    }
    if (kid == NULL) {
        return STI_OK;
    }

    if (!json_is_string(kid) || json_string_length(kid) > OIDC_KID_MAX) {
        return REFUSE("the key ID of the token is not valid (kid)");
    }

    memcpy(out->kid, json_string_value(kid), json_string_length(kid) + 1);
    return STI_OK;
}

static int64_t milliseconds_of(const json_t *claim)
{
    double seconds = json_number_value(claim);
    return seconds < 0 ? 0 : (int64_t)(MIN(seconds, SECONDS_MAX) * 1000);
}

/* A * would be a wildcard in a rule. */
static bool is_name(const char *name)
{
    size_t len = 0;
    while (name[len] >= ' ' && name[len] <= '~' && name[len] != '*') {
        len++;
    }
    return name[len] == '\0' && len > 0 && len <= OIDC_NAME_MAX;
}

/* True if `word` is one of the words of `list`, which spaces separate. */
static bool has_word(const char *list, const char *word)
{
    size_t word_len = strlen(word);

    while (*list != '\0') {
        size_t len = strcspn(list, " ");
        if (len == word_len && memcmp(list, word, len) == 0) {
            return true;
        }
        list += len + strspn(list + len, " ");
    }
    return false;
}

/* Only scopes are lists of words (RFC 6749). In another claim, a space is a part of one name. */
static bool has_audience(const struct oidc_conf *conf, const json_t *claims)
{
    const char *name = conf->audience_claim;
    const json_t *claim = json_object_get(claims, name);

    bool is_scope = strcmp(name, "scope") == 0 || strcmp(name, "scp") == 0;
    if (is_scope && json_is_string(claim)) {
        return has_word(json_string_value(claim), conf->audience);
    }
    return oidc_json_has(claim, conf->audience);
}

static int claims_check(const struct oidc_conf *conf, const json_t *claims, int64_t now_ms,
                        struct oidc_grant *out, struct sti_err *err)
{
    const json_t *expires = json_object_get(claims, "exp"),
                 *begins = json_object_get(claims, "nbf");
    const char *name = json_string_value(json_object_get(claims, conf->principal_claim));

    if (!oidc_json_is(json_object_get(claims, "iss"), conf->issuer)) {
        return REFUSE("the token is not from the configured issuer (iss)");
    }
    if (json_object_get(claims, conf->audience_claim) == NULL) {
        return REFUSE(
            "the token has no audience (%.60s): add it at the provider, or set audience_claim",
            conf->audience_claim);
    }
    if (!has_audience(conf, claims)) {
        return REFUSE("the token is not for the configured audience (%.60s)", conf->audience_claim);
    }

    if (!json_is_number(expires)) {
        return REFUSE("the token has no expiration time (exp)");
    }
    if (begins != NULL &&
        (!json_is_number(begins) || milliseconds_of(begins) > now_ms + conf->clock_skew_ms)) {
        return REFUSE("the token is not valid yet (nbf): check the clocks");
    }

    if (name == NULL || !is_name(name)) {
        return REFUSE(
            "the token needs a name of 1 to %d printable ASCII characters without * (%.60s)",
            OIDC_NAME_MAX, conf->principal_claim);
    }

    out->expires_ms = milliseconds_of(expires);
    memcpy(out->name, name, strlen(name) + 1);
    return STI_OK;
}

int oidc_token_parse(const struct oidc_conf *conf, struct oidc_text text, int64_t now_ms,
                     struct oidc_token *out, struct sti_err *err)
{
    struct oidc_text parts[PARTS];
    *out = (struct oidc_token){.text = text};
    if (text.len > OIDC_TOKEN_BYTES_MAX) {
        return REFUSE("the token is longer than %d bytes", OIDC_TOKEN_BYTES_MAX);
    }
    if (!split(text, parts)) {
        return REFUSE("the token is not a JWT");
    }

    json_t *header = decode(parts[HEADER]), *claims = decode(parts[CLAIMS]);
    int rc = json_is_object(header) && json_is_object(claims) ? header_check(header, out, err)
                                                              : REFUSE("the token is not a JWT");
    if (rc == STI_OK) {
        rc = claims_check(conf, claims, now_ms, &out->grant, err);
    }
    if (rc == STI_OK && out->algorithm == OIDC_ES256 &&
        parts[SIGNATURE].len != ES256_SIGNATURE_LEN) {
        rc = REFUSE("the signature of the token has the wrong length");
    }

    json_decref(header);
    json_decref(claims);
    return rc;
}

/* A token without a key ID gets a key only if just one fits, so that it costs one verification. */
static const struct oidc_key *key_of(const struct oidc_token *token, const struct oidc_keys *keys)
{
    const struct oidc_key *last = NULL;
    size_t fitting = 0;
    for (size_t i = 0; i < keys->count; i++) {
        if ((keys->keys[i].algorithms & token->algorithm) != 0) {
            last = &keys->keys[i];
            fitting++;
            if (strcmp(last->kid, token->kid) == 0) {
                return last;
            }
        }
    }
    return token->kid[0] == '\0' && fitting == 1 ? last : NULL;
}

int oidc_token_verify(struct oidc_token *token, const struct oidc_keys *keys, struct sti_err *err)
{
    const struct oidc_key *key = keys == NULL ? NULL : key_of(token, keys);
    if (key == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "the key of the token is unknown");
    }

    cjose_err ignored;
    cjose_jws_t *jws = cjose_jws_import(token->text.data, token->text.len, &ignored);
    bool is_valid = jws != NULL && cjose_jws_verify(jws, key->jwk, &ignored);
    cjose_jws_release(jws);

    if (!is_valid) {
        ERR_clear_error(); /* a TLS connection on this thread would take the error for its own */
        return sti_err_set(err, token->kid[0] == '\0' ? STI_E_NOT_FOUND : STI_E_UNAUTHENTICATED,
                           "the signature of the token is wrong");
    }

    token->grant.fingerprint = keys->fingerprints[key - keys->keys];
    return STI_OK;
}
