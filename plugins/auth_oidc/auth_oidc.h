/* auth_oidc.h -- the types and functions that the files of auth_oidc share.
 *
 *     JWT -> claims -> signature -> grant -> cache
 *
 * Each request then only checks that the grant has not expired, and that its key is still in the
 * key set.
 */
#ifndef STREAMIT_AUTH_OIDC_H
#define STREAMIT_AUTH_OIDC_H

#include <cjose/cjose.h>
#include <jansson.h>
#include <nettle/sha2.h>

#include "lib/https/https.h"
#include "streamit/engine.h"
#include "streamit/identity.h"

enum {
    OIDC_TOKEN_BYTES_MAX = 16 << 10,
    OIDC_NAME_MAX = 255 - (sizeof "Oidc:" - 1),
    OIDC_KID_MAX = 255,
    OIDC_KEYS_MAX = 128,
    OIDC_URL_MAX = 2000,
    OIDC_FETCH_PAUSE_US = 10000000, /* after a failed fetch, and between those that clients cause */
    OIDC_SHARDS = 16,
    OIDC_CACHE_SETS = 1024,
    OIDC_CACHE_WAYS = 8,
    OIDC_ADDRESS_SLOTS = 4096
};

/* Bits, because one RSA key can serve two of them. */
enum oidc_algorithm { OIDC_RS256 = 1, OIDC_PS256 = 2, OIDC_ES256 = 4 };

struct oidc_conf {
    const char *issuer, *audience, *audience_claim, *principal_claim;
    const char *jwks_url, *jwks_file, *ca_file; /* each may be NULL */
    int64_t clock_skew_ms, refresh_ms;
};

/* Bytes that are borrowed, and have no terminating zero. */
struct oidc_text {
    const char *data;
    size_t len;
};

struct oidc_key {
    cjose_jwk_t *jwk;
    unsigned algorithms;        /* enum oidc_algorithm */
    char kid[OIDC_KID_MAX + 1]; /* "" if it has none */
};

/* The usable keys of a key set. It is immutable and reference counted. */
struct oidc_keys {
    struct sti_shared shared;
    uint64_t fetch; /* the number of the fetch that got it; 0: it was read at the start */
    size_t count;
    uint64_t fingerprints[OIDC_KEYS_MAX]; /* a hash of each public key */
    struct oidc_key keys[OIDC_KEYS_MAX];
};

/* What a valid token proves. */
struct oidc_grant {
    int64_t expires_ms;   /* `exp`, since 1970 */
    uint64_t fingerprint; /* of the key that has signed it */
    char name[OIDC_NAME_MAX + 1];
};

/* A parsed token. Nothing in it is proved before oidc_token_verify has succeeded. */
struct oidc_token {
    struct oidc_text text;
    unsigned algorithm;         /* enum oidc_algorithm */
    char kid[OIDC_KID_MAX + 1]; /* "" if it has none */
    struct oidc_grant grant;
};

/* The tokens with one hash. Set number i is protected by shard i % OIDC_SHARDS. */
struct oidc_cache_set {
    uint8_t digests[OIDC_CACHE_WAYS][SHA256_DIGEST_SIZE];
    struct oidc_grant grants[OIDC_CACHE_WAYS];
    unsigned oldest; /* the way to replace next */
    /* The last token whose key was unknown, and the number of fetches before it first came. */
    uint8_t unknown_digest[SHA256_DIGEST_SIZE];
    uint64_t unknown_fetches;
};

/* One of several locks over the same keys, so that threads rarely contend. */
struct oidc_shard {
    pthread_mutex_t mu;     /* a leaf */
    struct oidc_keys *keys; /* has a reference; NULL while there are none */
    char pad[64];
};

struct oidc {
    const struct sti_host *host;
    const struct oidc_conf *_Atomic conf; /* old configurations stay valid until destroy */
    struct oidc_shard shards[OIDC_SHARDS];

    struct https_worker worker;
    _Atomic uint64_t fetches;   /* that have begun */
    _Atomic int64_t fetched_ms; /* when the current keys were fetched, since 1970; 0: no keys */
    atomic_bool key_missing, reloaded; /* reasons for a fetch */
    /* The time of the next fetch, and its earliest time with key_missing. @thread worker */
    uint64_t due_us, missing_due_us;

    struct sti_collector collector;
    struct sti_metric *key_count, *key_age, *fetch_failures, *verifications;

    _Atomic uint64_t charged_until_us[OIDC_ADDRESS_SLOTS]; /* see grants.c */
    struct oidc_cache_set cache[OIDC_CACHE_SETS];
};

/* ---- keys.c ---- */

/* The number of base64url digits at the start of a text. */
size_t oidc_base64url_span(const char *text, size_t len);
/* True if a JSON value, which may be NULL, is this string. */
bool oidc_json_is(const json_t *value, const char *text);
/* True if it is this string, or an array that contains it. */
bool oidc_json_has(const json_t *value, const char *text);
/* The enum oidc_algorithm that a JSON value names; 0 for all others. */
unsigned oidc_algorithm_of(const json_t *value);
/* Import the usable keys of a key set (RFC 7517), and skip the others. `set` may be NULL.
 * @param out  has one reference; NULL after an error
 * @return STI_OK, STI_E_NOT_FOUND (no usable key), STI_E_INVALID_ARGUMENT (not a key set, or too
 * many keys) */
[[nodiscard]] int oidc_keys_parse(const json_t *set, struct oidc_keys **out, struct sti_err *err);
/* Drop a reference. NULL is allowed. */
void oidc_keys_unref(struct oidc_keys *keys);

/* ---- token.c ---- */

/* True if a text has the form of a JWT: three parts in base64url. */
bool oidc_is_jwt(struct oidc_text text);
/* Check the header and the claims, except whether `exp` has passed. Messages never quote the token.
 * @return STI_OK, STI_E_UNAUTHENTICATED */
[[nodiscard]] int oidc_token_parse(const struct oidc_conf *conf, struct oidc_text text,
                                   int64_t now_ms, struct oidc_token *out, struct sti_err *err);
/* Check the signature, and set the fingerprint of the grant. `keys` may be NULL.
 * @return STI_OK, STI_E_UNAUTHENTICATED; STI_E_NOT_FOUND: a newer key set may have its key */
[[nodiscard]] int oidc_token_verify(struct oidc_token *token, const struct oidc_keys *keys,
                                    struct sti_err *err);

/* ---- refresh.c ---- */

/* Give `keys` to all shards, which take their own references. NULL removes the keys. */
void oidc_keys_install(struct oidc *oidc, struct oidc_keys *keys);
/* Check where the keys come from. This reads jwks_file, but contacts no server.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int oidc_source_check(const struct oidc_conf *conf, struct sti_err *err);
/* Install the keys of jwks_file, or else the stored ones. Before the worker starts. */
void oidc_refresh_begin(struct oidc *oidc);
/* Fetch the keys if that is due. @return milliseconds until the next call @thread worker */
uint32_t oidc_refresh_run(void *self);
/* The seconds since the current keys were fetched; 0 without keys. @thread any */
uint64_t oidc_keys_age_s(const struct oidc *oidc);

/* ---- grants.c ---- */

/* The functions of struct sti_identity. The stamp of a token is the fingerprint of its key. */
int oidc_verify_token(void *self, struct sti_verification *call);
bool oidc_still_valid(void *self, const char *name, uint64_t stamp);

#endif /* STREAMIT_AUTH_OIDC_H */
