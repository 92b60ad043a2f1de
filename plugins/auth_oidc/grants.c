/* grants.c -- turns a JWT into a grant. This runs for every request.
 *
 * A signature takes 50 to 160 us on the thread of a listener, so valid tokens are cached by their
 * SHA-256. The time for all others is charged to the client's address.
 *
 * Kafka clients give up after a refusal. So whatever may pass by itself is STI_E_UNAVAILABLE: a key
 * that the next fetch may bring, an address over its time, and an expiry within the clock skew.
 */
#include "auth_oidc.h"
#include "lib/base/siphash.h"
#include "lib/limits/trusted_addresses.h"
#include "streamit/minmax.h"

enum {
    CHARGE_FACTOR = 10,  /* an address gets a tenth of one thread, */
    CREDIT_US = 5000000, /* and may use that of this time at once */
    CHARGE_US_MAX = 2000 /* a check that takes longer was preempted */
};

/* A token, and where the cache has it. */
struct cache_key {
    uint8_t digest[SHA256_DIGEST_SIZE];
    struct oidc_cache_set *set;
    struct oidc_shard *shard;
};

/* ---- what ends a grant ---------------------------------------------------------------------- */

static int expiry_check(const struct oidc *oidc, const struct sti_verification *from,
                        const struct oidc_grant *grant, struct sti_err *err)
{
    int64_t late_ms = sti_now_ms(oidc->host) - grant->expires_ms;
    if (late_ms < 0) {
        return STI_OK;
    }

    /* Other clients need the refusal, because it makes them get a new token. */
    bool gives_up = (from->flags & STI_VERIFY_REFUSAL_IS_FINAL) != 0;
    bool may_retry = gives_up && late_ms < atomic_load(&oidc->conf)->clock_skew_ms;
    return sti_err_set(err, may_retry ? STI_E_UNAVAILABLE : STI_E_UNAUTHENTICATED,
                       "the token has expired (exp): get a new one");
}

/* @locks shard->mu held */
static bool has_key(const struct oidc_shard *shard, uint64_t fingerprint)
{
    for (size_t i = 0; shard->keys != NULL && i < shard->keys->count; i++) {
        if (shard->keys->fingerprints[i] == fingerprint) {
            return true;
        }
    }
    return false;
}

/* ---- the cache ------------------------------------------------------------------------------ */

static struct cache_key cache_key_of(struct oidc *oidc, struct oidc_text jwt)
{
    struct cache_key key;
    struct sha256_ctx hash;

    sha256_init(&hash);
    sha256_update(&hash, jwt.len, (const uint8_t *)jwt.data);
    sha256_digest(&hash, sizeof key.digest, key.digest);
    size_t index = siphash_slot(0, key.digest, sizeof key.digest) % OIDC_CACHE_SETS;
    key.set = &oidc->cache[index];
    key.shard = &oidc->shards[index % OIDC_SHARDS];
    return key;
}

static bool cache_find(const struct cache_key *key, struct oidc_grant *out)
{
    bool found = false;

    pthread_mutex_lock(&key->shard->mu);
    for (size_t way = 0; !found && way < OIDC_CACHE_WAYS; way++) {
        if (memcmp(key->set->digests[way], key->digest, sizeof key->digest) == 0) {
            *out = key->set->grants[way];
            found = has_key(key->shard, out->fingerprint);
        }
    }
    pthread_mutex_unlock(&key->shard->mu);
    return found;
}

static void cache_add(const struct cache_key *key, const struct oidc_grant *grant)
{
    struct oidc_cache_set *set = key->set;

    pthread_mutex_lock(&key->shard->mu);
    memcpy(set->digests[set->oldest], key->digest, sizeof key->digest);
    set->grants[set->oldest] = *grant;
    set->oldest = (set->oldest + 1) % OIDC_CACHE_WAYS;
    pthread_mutex_unlock(&key->shard->mu);
}

/* ---- JWTs ----------------------------------------------------------------------------------- */

/* A token with an unknown key is refused only if the keys were fetched after it first came: an
 * earlier fetch, however recent, may have been before a rotation.
 * @param fetch  the number of the fetch whose keys lack that of the token */
static int unknown_key(struct oidc *oidc, const struct cache_key *key, uint64_t fetch,
                       struct sti_err *err)
{
    struct oidc_cache_set *set = key->set;

    pthread_mutex_lock(&key->shard->mu);
    if (memcmp(set->unknown_digest, key->digest, sizeof key->digest) != 0) {
        memcpy(set->unknown_digest, key->digest, sizeof key->digest);
        set->unknown_fetches = oidc->fetches;
    }

    bool is_certain = fetch > set->unknown_fetches;
    pthread_mutex_unlock(&key->shard->mu);

    return is_certain
               ? sti_err_set(err, STI_E_UNAUTHENTICATED,
                             "the token is not signed with a key of the issuer (kid)")
               : sti_err_set(err, STI_E_UNAVAILABLE,
                             "this node has not fetched the key of the token yet: try again");
}

static int verify(struct oidc *oidc, const struct cache_key *key, struct oidc_token *token,
                  struct sti_err *err)
{
    pthread_mutex_lock(&key->shard->mu);
    struct oidc_keys *keys = key->shard->keys;
    if (keys != NULL) {
        sti_shared_ref(&keys->shared);
    }
    pthread_mutex_unlock(&key->shard->mu);

    sti_metric_add(oidc->verifications, 1);
    int rc = oidc_token_verify(token, keys, err);
    if (rc == STI_OK) {
        cache_add(key, &token->grant);
    } else if (rc == STI_E_NOT_FOUND) {
        rc = unknown_key(oidc, key, keys == NULL ? 0 : keys->fetch, err);
    }

    oidc_keys_unref(keys);

    /* A wrong signature causes a fetch too, because some issuers give a new key the old ID. */
    if (rc != STI_OK && !atomic_exchange(&oidc->key_missing, true)) {
        https_worker_wake(&oidc->worker);
    }
    return rc;
}

/* Move the time until which an address has used up its part of a thread. */
static void charge(_Atomic uint64_t *until_us, uint64_t began_us, uint64_t ended_us)
{
    uint64_t old_us = *until_us;
    if (old_us < began_us) { /* if this fails, another thread has done it */
        (void)atomic_compare_exchange_strong(until_us, &old_us, began_us);
    }
    *until_us += MIN(ended_us - began_us, CHARGE_US_MAX) * CHARGE_FACTOR;
}

static int grant_of(struct oidc *oidc, const struct sti_verification *from, struct oidc_text jwt,
                    struct oidc_grant *out, struct sti_err *err)
{
    const struct cache_key key = cache_key_of(oidc, jwt);
    if (cache_find(&key, out)) {
        return expiry_check(oidc, from, out, err);
    }

    _Atomic uint64_t *until_us =
        &oidc->charged_until_us[origin_of(from->peer).address % OIDC_ADDRESS_SLOTS];
    uint64_t began_us = sti_now_us(oidc->host);
    if (*until_us > began_us + CREDIT_US) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "too many new or invalid tokens come from this address: try again");
    }

    struct oidc_token token;
    int rc = oidc_token_parse(oidc->conf, jwt, sti_now_ms(oidc->host), &token, err);
    if (rc == STI_OK) {
        rc = expiry_check(oidc, from, &token.grant, err);
    }
    if (rc == STI_OK) {
        rc = verify(oidc, &key, &token, err);
    }

    charge(until_us, began_us, sti_now_us(oidc->host));
    *out = rc == STI_OK ? token.grant : (struct oidc_grant){0};
    return rc;
}

int oidc_verify_token(void *self, struct sti_verification *call)
{
    const struct oidc_text jwt = {call->secret, strlen(call->secret)};
    if (!oidc_is_jwt(jwt)) {
        return STI_E_NOT_FOUND;
    }

    struct oidc_grant grant = {0};
    int rc = grant_of(self, call, jwt, &grant, &call->err);
    if (rc == STI_OK) {
        memcpy(call->name, grant.name, sizeof grant.name);
        call->expires_ms = grant.expires_ms;
        call->stamp = grant.fingerprint;
    }
    return rc;
}

bool oidc_still_valid(void *self, const char *name, uint64_t stamp)
{
    struct oidc *oidc = self;
    struct oidc_shard *shard = &oidc->shards[sti_metric_shard() % OIDC_SHARDS];
    (void)name;

    pthread_mutex_lock(&shard->mu);
    bool is_valid = has_key(shard, stamp);
    pthread_mutex_unlock(&shard->mu);
    return is_valid;
}
