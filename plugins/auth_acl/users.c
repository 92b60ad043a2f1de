/* users.c -- passwords and tokens.
 *
 * A token is signed with a random key that is stored with its user. So every node can check a token
 * with one HMAC, and a new password or a deletion voids all tokens of the user.
 */
#include <inttypes.h>
#include <stdlib.h>

#include <nettle/base16.h>
#include <nettle/memops.h>

#include "auth_acl.h"
#include "lib/base/xalloc.h"

enum {
    SIGNATURE_LEN = 32 /* hex digits: half of the HMAC (RFC 2104 section 5) */
};

static int by_name(const void *name, const void *user)
{
    return strcmp(name, ((const struct acl_user *)user)->name);
}

const struct acl_user *acl_user_find(const struct acl_state *state, const char *name)
{
    return bsearch(name, state->users, state->user_count, sizeof *state->users, by_name);
}

int acl_user_check(const char *name, struct sti_err *err)
{
    size_t len = strspn(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-@");
    if (len == 0 || len > ACL_USER_MAX || name[len] != '\0') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a user name must have 1 to %d letters, digits and . _ - @",
                           ACL_USER_MAX);
    }

    return strcmp(name, "anonymous") != 0
               ? STI_OK
               : sti_err_set(
                     err, STI_E_INVALID_ARGUMENT,
                     "the user name \"anonymous\" is reserved for clients without credentials");
}

int acl_password_check(const struct acl_conf *conf, const char *password, struct sti_err *err)
{
    size_t len = strlen(password);
    return len >= (size_t)conf->password_length_min && len <= ACL_PASSWORD_MAX
               ? STI_OK
               : sti_err_set(err, STI_E_INVALID_ARGUMENT, "a password must have %d to %d bytes",
                             (int)conf->password_length_min, ACL_PASSWORD_MAX);
}

/* ---- passwords ----------------------------------------------------------------------------- */

void acl_sign(const struct hmac_sha256_ctx *key, const void *data, size_t len,
              uint8_t out[ACL_KEY_LEN])
{
    struct hmac_sha256_ctx ctx = *key;
    hmac_sha256_update(&ctx, len, data);
    hmac_sha256_digest(&ctx, ACL_KEY_LEN, out);
}

void acl_verified_free(struct acl *acl)
{
    if (acl->verified_state != NULL) {
        sti_shared_unref(&acl->verified_state->shared);
    }

    free(acl->verified);
    acl->verified_state = NULL;
    acl->verified = NULL;
}

/* Give each user of `state` its own entry in the cache, so that no user can evict another one.
 * Users that still exist keep theirs. */
static void verified_update(struct acl *acl, struct acl_state *state)
{
    const struct acl_state *old = acl->verified_state;
    if (old == state) {
        return;
    }

    uint8_t(*entries)[ACL_KEY_LEN] = xcalloc(state->user_count + 1u, sizeof *entries);
    for (uint32_t i = 0; old != NULL && i < old->user_count; i++) {
        const struct acl_user *user = acl_user_find(state, old->users[i].name);
        if (user != NULL) {
            memcpy(entries[user - state->users], acl->verified[i], ACL_KEY_LEN);
        }
    }

    acl_verified_free(acl);
    sti_shared_ref(&state->shared);
    acl->verified_state = state;
    acl->verified = entries;
}

/* Check a password. Browsers and Prometheus send it with each request, so correct passwords are
 * cached. A wrong password always costs the slow hash, and a new verifier voids the entry.
 * @param entry  the user's entry in the cache */
static bool password_matches(struct acl *acl, const struct acl_verifier *verifier,
                             const struct sti_credentials *from, uint8_t entry[ACL_KEY_LEN])
{
    uint8_t quick[ACL_KEY_LEN];
    struct acl_verifier given = *verifier;
    struct hmac_sha256_ctx key = acl->verified_key;

    hmac_sha256_update(&key, ACL_KEY_LEN, verifier->stored_key);
    acl_sign(&key, from->secret, from->secret_len, quick);

    if (memeql_sec(entry, quick, ACL_KEY_LEN)) {
        return true;
    }

    acl_verifier_compute(&given, from->secret, from->secret_len);
    if (!memeql_sec(given.stored_key, verifier->stored_key, verifier->mechanism->len)) {
        return false;
    }

    memcpy(entry, quick, ACL_KEY_LEN);
    return true;
}

/* ---- tokens -------------------------------------------------------------------------------- */

int acl_plaintext_check(struct acl *acl, const struct sti_credentials *from, struct sti_err *err)
{
    return from->encrypted || atomic_load(&acl->conf)->allow_plaintext
               ? STI_OK
               : sti_err_set(err, STI_E_UNAUTHENTICATED,
                             "passwords and tokens are refused without TLS: connect with TLS, or "
                             "set allow_plaintext in auth_acl");
}

static void token_sign(const struct acl_user *user, const char *text, size_t len,
                       char out[SIGNATURE_LEN])
{
    uint8_t signature[ACL_KEY_LEN];
    acl_sign(&user->signer, text, len, signature);
    base16_encode_update(out, SIGNATURE_LEN / 2, signature);
}

void acl_token_issue(struct acl *acl, const struct acl_user *user, struct sti_token *out)
{
    int64_t lifetime_ms = atomic_load(&acl->conf)->token_lifetime_ms;

    *out = (struct sti_token){.expires_in_ms = (uint64_t)lifetime_ms};
    int len = snprintf(out->text, sizeof out->text, "%s~%" PRId64 "~", user->name,
                       sti_now_ms(acl->host) + lifetime_ms);
    token_sign(user, out->text, (size_t)len, out->text + len);
    (void)snprintf(out->principal, sizeof out->principal, ACL_USER "%s", user->name);
}

int acl_login(void *self, const struct sti_credentials *from, struct sti_token *out,
              struct sti_err *err)
{
    static const uint8_t salt[ACL_KEY_LEN];
    struct acl *acl = self;

    /* An unknown user takes as long as a wrong password. */
    const struct acl_verifier unknown = {
        .mechanism = acl_mechanism(STI_SCRAM_SHA_256),
        .salt = salt,
        .salt_len = sizeof salt,
        .iterations = (uint32_t)atomic_load(&acl->conf)->password_iterations};

    *out = (struct sti_token){0};
    int rc = acl_plaintext_check(acl, from, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct acl_state *state = acl_get(acl);
    const struct acl_user *user = acl_user_find(state, from->identity);
    uint8_t uncached[ACL_KEY_LEN] = {0};

    verified_update(acl, state);
    uint8_t *entry = user != NULL ? acl->verified[user - state->users] : uncached;
    const struct acl_verifier *verifier = user != NULL ? &user->verifiers[0] : &unknown;

    /* The user is tested last, so that the time does not reveal whether it exists. */
    bool has_valid_len = from->secret_len > 0 && from->secret_len <= ACL_PASSWORD_MAX;
    if (has_valid_len && password_matches(acl, verifier, from, entry) && user != NULL) {
        acl_token_issue(acl, user, out);
    } else {
        rc = sti_err_set(err, STI_E_UNAUTHENTICATED, ACL_WRONG_PASSWORD);
    }

    sti_shared_unref(&state->shared);
    return rc;
}

/* Verify the signature of a token.
 * @param name  out: the name of its user
 * @return the time at which it expires; 0 if it is not genuine */
static int64_t token_read(struct acl *acl, const struct sti_credentials *from,
                          char name[ACL_USER_MAX + 1])
{
    static const struct acl_user unknown;
    const char *token = from->secret;

    size_t len = 0; /* of the part that is signed */
    if (from->secret_len > SIGNATURE_LEN && from->secret_len <= STI_TOKEN_MAX) {
        len = from->secret_len - SIGNATURE_LEN;
    }

    const char *end = len == 0 ? NULL : memchr(token, '~', len);
    bool valid = end != NULL && end > token && end - token <= ACL_USER_MAX;

    if (valid) {
        char signature[SIGNATURE_LEN];
        *(char *)mempcpy(name, token, (size_t)(end - token)) = '\0';

        /* Sign for an unknown user too, so that the time does not reveal which users exist. */
        struct acl_shard *shard = acl_lock(acl);
        const struct acl_user *user = acl_user_find(shard->state, name);
        token_sign(user == NULL ? &unknown : user, token, len, signature);
        pthread_mutex_unlock(&shard->mu);
        valid = memeql_sec(signature, token + len, SIGNATURE_LEN) && user != NULL;
    }

    if (!valid) {
        return 0;
    }

    /* The signature proves that a node wrote these digits, so they need no check. */
    uint64_t expires_ms = 0;
    while (++end < token + len - 1) {
        expires_ms = expires_ms * 10 + (uint64_t)(*end - '0');
    }
    return (int64_t)expires_ms;
}

int64_t acl_token_expiry(void *self, const struct sti_credentials *from)
{
    char name[ACL_USER_MAX + 1];
    return token_read(self, from, name);
}

/* Verify a token and, if it `expires`, its time. @param name  out: the name of its user */
static int token_check(struct acl *acl, const struct sti_credentials *from, bool expires,
                       char name[ACL_USER_MAX + 1], struct sti_err *err)
{
    int64_t expires_ms = token_read(acl, from, name);
    if (expires_ms == 0) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the token is not valid: log in again");
    }
    if (expires && sti_now_ms(acl->host) >= expires_ms) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the token of %s has expired: log in again",
                           name);
    }
    return STI_OK;
}

/* Format a principal. A long name is an error: a truncated one could match another client. */
static int principal_set(char *out, size_t max, const char *kind, const char *name,
                         struct sti_err *err)
{
    size_t len = strlen(name);
    if (ACL_KIND_LEN + len >= max) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the name of the client is too long");
    }

    memcpy(mempcpy(out, kind, ACL_KIND_LEN), name, len + 1);
    return STI_OK;
}

/* Append the subject of a certificate to its principal if a rule names it: see principal.h. The
 * principal is all that other nodes and later checks know of a client. */
static int subject_add(struct acl *acl, const struct sti_credentials *from, char *principal,
                       size_t principal_max, struct sti_err *err)
{
    char named[STI_PRINCIPAL_MAX + 1];
    if (from->secret_len == 0 || from->secret_len > STI_PRINCIPAL_MAX - ACL_KIND_LEN) {
        return STI_OK; /* no rule can name it */
    }

    /* Whoever manages rules could otherwise disconnect a superuser, or lock it out. */
    if (acl_is_superuser(atomic_load(&acl->conf), principal)) {
        return STI_OK;
    }

    char *subject = stpcpy(named, ACL_USER);
    *(char *)mempcpy(subject, from->secret, from->secret_len) = '\0';
    struct acl_shard *shard = acl_lock(acl);
    bool is_named = acl_has_rules(shard->state, named) && acl_is_subject(named);
    pthread_mutex_unlock(&shard->mu);

    if (!is_named) {
        return STI_OK;
    }

    size_t len = strlen(principal), size = len + 1 + strlen(subject) + 1;
    if (size > principal_max || size > STI_PRINCIPAL_MAX + 1) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED,
                           "a rule names the subject of the client certificate, but its name and "
                           "subject together are too long: use rules for %.80s instead",
                           principal);
    }

    principal[len] = '*';
    memcpy(principal + len + 1, subject, size - len - 1);
    return STI_OK;
}

/* acl_authorize cannot check this, because later checks of a group member have no listener. */
static bool admits_anonymous(const struct acl_conf *conf, const char *listener)
{
    const struct sti_option_strings *names = &conf->anonymous_listeners;
    bool is_listed = names->count == 0;
    for (size_t i = 0; !is_listed && listener != NULL && i < names->count; i++) {
        is_listed = strcmp(names->items[i], listener) == 0;
    }
    return is_listed && conf->anonymous != ACL_ANONYMOUS_REFUSE;
}

int acl_authenticate(void *self, const struct sti_credentials *from, char *principal,
                     size_t principal_max, struct sti_err *err)
{
    struct acl *acl = self;
    const struct acl_conf *conf = atomic_load(&acl->conf);

    bool bearer = strcmp(from->mechanism, "bearer") == 0;
    if (bearer || strcmp(from->mechanism, "session") == 0) {
        char name[ACL_USER_MAX + 1];
        name[0] = '\0';
        int rc = acl_plaintext_check(acl, from, err);
        if (rc != STI_OK) {
            return rc;
        }

        rc = token_check(acl, from, bearer, name, err);
        if (rc != STI_OK) {
            return rc;
        }
        return principal_set(principal, principal_max, ACL_USER, name, err);
    }

    if (strcmp(from->mechanism, "x509") == 0) {
        int rc = principal_set(principal, principal_max, ACL_CERT, from->identity, NULL);
        if (rc != STI_OK || acl_principal_check(principal, NULL) != STI_OK) {
            return sti_err_set(err, STI_E_UNAUTHENTICATED,
                               "the name in the client certificate is too long or has a *");
        }
        return subject_add(acl, from, principal, principal_max, err);
    }

    if (strcmp(from->mechanism, "none") == 0 && admits_anonymous(conf, from->listener)) {
        return principal_set(principal, principal_max, ACL_USER, "anonymous", err);
    }

    return sti_err_set(err, STI_E_UNAUTHENTICATED,
                       "authentication is required: log in with a user and password, or use a "
                       "bearer token or a client certificate");
}

/* ---- identity providers -------------------------------------------------------------------- */

int acl_login_policy(void *self, const struct sti_credentials *from, struct sti_login_policy *out,
                     struct sti_err *err)
{
    struct acl *acl = self;

    struct acl_shard *shard = acl_lock(acl);
    memcpy(out->token_key, shard->state->identity_key, sizeof out->token_key);
    pthread_mutex_unlock(&shard->mu);

    const char *secret = from->secret;
    out->is_local_token = from->secret_len > SIGNATURE_LEN && from->secret_len <= STI_TOKEN_MAX &&
                          secret[from->secret_len - SIGNATURE_LEN - 1] == '~';
    out->token_lifetime_ms = atomic_load(&acl->conf)->token_lifetime_ms;
    return acl_plaintext_check(acl, from, err);
}

bool acl_has_user(void *self, const char *name)
{
    struct acl *acl = self;

    struct acl_shard *shard = acl_lock(acl);
    bool exists = acl_user_find(shard->state, name) != NULL;
    pthread_mutex_unlock(&shard->mu);

    /* The first superuser may try to log in before it has been created. */
    return exists || acl_is_superuser(atomic_load(&acl->conf), name);
}

bool acl_has_provider(const struct acl *acl, const char *principal)
{
    for (size_t i = 0; i < acl->provider_count; i++) {
        if (strncmp(principal, acl->providers[i], strlen(acl->providers[i])) == 0) {
            return true;
        }
    }
    return false;
}

int acl_type_check(const struct acl *acl, const char *principal, struct sti_err *err)
{
    if (!acl_is_provided(principal) || acl_is(principal, ACL_OIDC) ||
        principal_is_plugin(principal) || acl_has_provider(acl, principal)) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "no identity provider of this node has the users %.*sNAME: add it first, or "
                       "write User:NAME, Cert:NAME or Oidc:NAME",
                       (int)principal_prefix_len(principal), principal);
}
