/* identities.c -- turns the result of an identity provider into a principal and a token.
 *
 * A token holds the result and a MAC. So a login needs no memory on the node, and stays valid while
 * the provider's server is down. A gRPC client presents the token of its password to every node, so
 * that one is signed with a key of the cluster.
 */
#include "broker/limits/identities.h"

#include <stdlib.h>

#include "lib/base/assert.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/base64.h"
#include "streamit/minmax.h"

#define TOKEN_PREFIX "~id~"
/* Kafka clients convert the lifetime to nanoseconds, so a longer one would overflow there. */
#define SESSION_MS_MAX INT64_C(31536000000)

enum { TEXT_LEN_MAX = STI_PRINCIPAL_MAX + 1 + sizeof(struct broker_token_id) };

/* After the prefix, a token is this struct in Base64, up to the end of the principal. The numbers
 * are little-endian. In a session, a zero and the ID of the provider's token follow the principal,
 * so that a logout with that token ends the session. */
struct token {
    uint64_t mac[2];                  /* SipHash of the rest */
    uint64_t expires_ms, stamp;       /* as in struct sti_verification */
    uint64_t bearer_until_ms;         /* 0: it is only a session, and has the key of this node */
    char principal[TEXT_LEN_MAX + 3]; /* 3: whole groups of digits leave a zero at the end */
};

enum {
    PREFIX_LEN = sizeof TOKEN_PREFIX - 1,
    HEAD_LEN = offsetof(struct token, principal),
    DIGITS_MAX = STI_BASE64_LEN(HEAD_LEN + TEXT_LEN_MAX)
};
_Static_assert(PREFIX_LEN + DIGITS_MAX <= STI_TOKEN_MAX, "the longest token fits");
_Static_assert(DIGITS_MAX / 4 * 3 < HEAD_LEN + TEXT_LEN_MAX + 3, "a principal is terminated");

/* ---- the providers --------------------------------------------------------------------------- */

static void on_provider(void *arg, const struct sti_binding *binding)
{
    struct broker_identities *found = arg;

    if (found->count < BROKER_PROVIDERS_MAX) {
        found->providers[found->count].binding = *binding;
    }
    found->count++;
}

static const struct broker_provider *provider_of(const struct broker_identities *identities,
                                                 const char *principal)
{
    for (uint32_t i = 0; i < identities->count; i++) {
        const char *prefix = identities->providers[i].prefix;
        if (strncmp(principal, prefix, strlen(prefix)) == 0) {
            return &identities->providers[i];
        }
    }
    return NULL;
}

/* Fill `out`, which is all zero. @return STI_OK, STI_E_CONFIG */
static int providers_find(const struct sti_host *host, struct broker_identities *out,
                          struct sti_err *err)
{
    host->each(host->ctx, STI_IDENTITY_ID, on_provider, out);
    if (out->count > BROKER_PROVIDERS_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "a node can have at most %d identity providers",
                           BROKER_PROVIDERS_MAX);
    }

    for (uint32_t i = 0; i < out->count; i++) {
        struct broker_provider *provider = &out->providers[i];
        const struct sti_binding *binding = &provider->binding;

        if ((binding->vtable->caps & (STI_IDENTITY_PASSWORDS | STI_IDENTITY_TOKENS)) == 0) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%s verifies nothing: its caps need STI_IDENTITY_PASSWORDS or "
                               "STI_IDENTITY_TOKENS",
                               binding->name);
        }
        if (!principal_prefix_of(binding, provider->prefix)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "the users of %s cannot be %sNAME: that type is reserved or not "
                               "valid. Rename the instance, or change the plugin's type",
                               binding->name, provider->prefix);
        }

        const struct broker_provider *first = provider_of(out, provider->prefix);
        STI_ASSERT(first != NULL);
        if (first != provider) {
            return sti_err_set(err, STI_E_CONFIG,
                               "the users of %s and %s would both be %sNAME: remove one of them",
                               first->binding.name, binding->name, provider->prefix);
        }
        out->caps |= binding->vtable->caps;
    }
    return STI_OK;
}

int broker_identities_check(struct broker *broker, uint64_t auth_caps, struct sti_err *err)
{
    const uint64_t needed = STI_AUTH_MANAGED | STI_AUTH_IDENTITIES;
    struct broker_identities found = {0};

    int rc = providers_find(broker->host, &found, err);
    if (rc == STI_OK && found.count > 0 && (auth_caps & needed) != needed) {
        return sti_err_set(err, STI_E_CONFIG,
                           "%s is an identity provider, and needs rules for its users: add the "
                           "plugin auth_acl of this version, and set broker.auth = \"auth_acl\"",
                           found.providers[0].binding.name);
    }
    return rc;
}

int broker_identities_bind(struct broker *broker, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    struct broker_identities *identities = broker->limits->identities;

    int rc = providers_find(host, identities, err);
    for (uint32_t i = 0; rc == STI_OK && i < identities->count; i++) {
        struct sti_binding *binding = &identities->providers[i].binding;
        rc = host->bind(host->ctx, STI_IDENTITY_ID, binding->name, STI_IDENTITY_MAJOR, 0, binding,
                        err);
    }

    if (identities->count > 0) {
        host->random(host->ctx, identities->node_key, sizeof identities->node_key);
    }
    return rc;
}

int broker_login_policy(const struct broker *broker, const struct sti_credentials *from,
                        struct sti_login_policy *out, struct sti_err *err)
{
    const struct sti_binding *auth = &broker->limits->auth;

    STI_ASSERT(broker->limits->identities->count > 0);
    *out = (struct sti_login_policy){0};
    int rc = sti_auth_of(auth)->login_policy(auth->self, from, out, err);
    return rc == STI_OK ? STI_OK : STI_E_UNAUTHENTICATED;
}

int broker_provider_result(const struct broker *broker, const struct broker_provider *provider,
                           struct sti_verification *result, int status, int64_t now_ms)
{
    if (status != STI_OK) {
        bool is_decided = status == STI_E_NOT_FOUND || status == STI_E_UNAUTHENTICATED;
        if (result->err.msg[0] == '\0') {
            (void)sti_err_set(&result->err, status, "the identity provider gives no reason");
        }
        return is_decided ? status : STI_E_UNAVAILABLE;
    }

    if (!principal_name_is_valid(result->name, STI_PRINCIPAL_MAX - strlen(provider->prefix))) {
        static const char text[] = "the identity provider has returned a name that is empty or too "
                                   "long, has a *, or is not printable ASCII";
        sti_log(broker->host, STI_LOG_WARN, "identity_name_invalid", text,
                STI_F_STR("instance", provider->binding.name));
        return sti_err_set(&result->err, STI_E_UNAUTHENTICATED, "%s", text);
    }
    if (result->expires_ms != 0 && result->expires_ms <= now_ms) {
        return sti_err_set(&result->err, STI_E_UNAUTHENTICATED, "the credentials have expired");
    }
    return STI_OK;
}

/* A long principal is an error, because a truncated one could match another client. */
static int principal_write(const struct broker_provider *provider, const char *name, char *out,
                           size_t size, struct sti_err *err)
{
    if (strlen(provider->prefix) + strlen(name) >= size) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the name of the client is too long");
    }

    (void)stpcpy(stpcpy(out, provider->prefix), name);
    return STI_OK;
}

/* ---- the node's tokens ----------------------------------------------------------------------- */

/* True if a secret has the form of these tokens. */
static bool is_issued(const struct sti_credentials *from)
{
    return from->secret_len > PREFIX_LEN && memcmp(from->secret, TOKEN_PREFIX, PREFIX_LEN) == 0;
}

/* The ID of a provider's token. That of a JWT leaves out the signature, which has several valid
 * spellings. */
static struct broker_token_id bearer_id(const struct sti_credentials *from)
{
    const char *text = from->secret;
    const char *first = memchr(text, '.', from->secret_len);
    const char *last = memrchr(text, '.', from->secret_len);

    bool is_jwt = first != last && memchr(first + 1, '.', (size_t)(last - first - 1)) == NULL &&
                  strncmp(text, "ey", 2) == 0;
    return broker_token_id_of(text, is_jwt ? (size_t)(last - text) : from->secret_len);
}

/* The ID of a genuine token. Base64 has several spellings, so it comes from the decoded bytes. */
static struct broker_token_id token_id(const struct token *token)
{
    if (token->bearer_until_ms != 0) {
        return broker_token_id_of(token->mac, sizeof token->mac);
    }

    struct broker_token_id id;
    memcpy(&id, token->principal + strlen(token->principal) + 1, sizeof id);
    return id;
}

/* @param len  of the token, with its MAC */
static void token_sign(const struct token *token, size_t len, const uint64_t key[2],
                       uint64_t mac[2])
{
    siphash128(key, (const char *)token + sizeof token->mac, len - sizeof token->mac, mac);
    mac[0] = htole64(mac[0]);
    mac[1] = htole64(mac[1]);
}

/* @param policy  NULL: the token is only a session on this node */
static void token_issue(const struct broker *broker, const struct broker_provider *provider,
                        const struct sti_verification *result,
                        const struct sti_login_policy *policy, struct sti_login *call)
{
    int64_t now_ms = sti_now_ms(broker->host);
    struct token token = {.expires_ms = htole64((uint64_t)result->expires_ms),
                          .stamp = htole64(result->stamp)};

    int64_t left_ms = SESSION_MS_MAX;
    if (result->expires_ms != 0) {
        left_ms = MIN(left_ms, result->expires_ms - now_ms);
        left_ms = MAX(left_ms, 1);
        call->session_ms = left_ms;
    }

    const uint64_t *key = broker->limits->identities->node_key;
    if (policy != NULL) {
        key = policy->token_key;
        left_ms = MIN(left_ms, policy->token_lifetime_ms);
        token.bearer_until_ms = htole64((uint64_t)(now_ms + left_ms));
    }

    int rc = principal_write(provider, result->name, token.principal, STI_PRINCIPAL_MAX + 1, NULL);
    STI_ASSERT(rc == STI_OK); /* broker_provider_result has checked the name */
    size_t len = HEAD_LEN + strlen(token.principal);
    if (policy == NULL) {
        struct broker_token_id id = bearer_id(call->credentials);
        memcpy((char *)&token + len + 1, &id, sizeof id);
        len += 1 + sizeof id;
    }
    token_sign(&token, len, key, token.mac);

    call->token = (struct sti_token){.expires_in_ms = (uint64_t)left_ms, .text = TOKEN_PREFIX};
    memcpy(call->token.principal, token.principal, sizeof call->token.principal);
    (void)sti_base64_encode(call->token.text + PREFIX_LEN, &token, len, true);
}

/* Decode a token into `out`, which is all zero. @return its provider; NULL if it is not genuine */
static const struct broker_provider *token_read(const struct broker_identities *identities,
                                                const struct sti_login_policy *policy,
                                                const struct sti_credentials *from,
                                                struct token *out)
{
    size_t digits = from->secret_len - PREFIX_LEN, len = 0;
    if (digits > DIGITS_MAX ||
        !sti_base64_decode(out, &len, (const char *)from->secret + PREFIX_LEN, digits) ||
        len <= HEAD_LEN) {
        return NULL;
    }

    uint64_t mac[2];
    bool of_password = out->bearer_until_ms != 0;
    token_sign(out, len, of_password ? policy->token_key : identities->node_key, mac);
    if (((mac[0] ^ out->mac[0]) | (mac[1] ^ out->mac[1])) != 0) {
        return NULL;
    }

    /* The key of the cluster is in backups, so it proves no more than it must. */
    const struct broker_provider *provider = provider_of(identities, out->principal);
    uint64_t needed = of_password ? STI_IDENTITY_PASSWORDS : STI_IDENTITY_TOKENS;
    return provider != NULL && (provider->binding.vtable->caps & needed) != 0 ? provider : NULL;
}

static int token_check(const struct broker *broker, const struct sti_credentials *from,
                       char *principal, size_t principal_max, struct sti_err *err)
{
    struct sti_login_policy policy;
    int rc = broker_login_policy(broker, from, &policy, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct token token = {0};
    const struct broker_provider *provider =
        token_read(broker->limits->identities, &policy, from, &token);
    if (provider == NULL) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the token is not valid: log in again");
    }

    bool is_bearer = strcmp(from->mechanism, "bearer") == 0;
    uint64_t until_ms = le64toh(is_bearer ? token.bearer_until_ms : token.expires_ms);
    if (is_bearer && until_ms == 0) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED,
                           "send the provider's token as a bearer token, not as a password");
    }
    if (until_ms != 0 && (uint64_t)sti_now_ms(broker->host) >= until_ms) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the token has expired: log in again");
    }

    struct broker_token_id id = token_id(&token);
    rc = broker_revoked_check(broker, &id, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct sti_identity *identity = sti_identity_of(&provider->binding);
    const char *name = token.principal + strlen(provider->prefix);
    if (identity->still_valid != NULL &&
        !identity->still_valid(provider->binding.self, name, le64toh(token.stamp))) {
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "%s has revoked the login: log in again",
                           provider->binding.name);
    }

    return principal_write(provider, name, principal, principal_max, err);
}

int broker_identity_accept_password(const struct broker *broker,
                                    const struct broker_provider *provider,
                                    const struct sti_verification *result, struct sti_login *call)
{
    struct sti_login_policy policy;

    int rc = broker_login_policy(broker, call->credentials, &policy, &call->err);
    if (rc == STI_OK) {
        token_issue(broker, provider, result, &policy, call);
    }
    return rc;
}

/* ---- the providers' tokens ------------------------------------------------------------------- */

/* Ask the providers until one accepts a token. Two of them may know the same form, such as a JWT,
 * so a refusal ends nothing.
 * @param accepted  out, with STI_OK: the provider of `result`
 * @return a result of identity.h; with STI_E_NOT_FOUND, `err` is unchanged */
static int bearer_verify(const struct broker *broker, const struct sti_credentials *from,
                         uint32_t flags, const struct broker_provider **accepted,
                         struct sti_verification *result, struct sti_err *err)
{
    const struct broker_identities *identities = broker->limits->identities;
    bool is_text = from->secret_len > 0 && memchr(from->secret, '\0', from->secret_len) == NULL;
    if (!is_text || (identities->caps & STI_IDENTITY_TOKENS) == 0) {
        return STI_E_NOT_FOUND;
    }

    struct sti_login_policy policy;
    if (broker_login_policy(broker, from, &policy, err) != STI_OK) {
        return STI_E_UNAUTHENTICATED;
    }

    /* With a token of the node, a provider could act as a user who is not its own. */
    if (policy.is_local_token || is_issued(from)) {
        return STI_E_NOT_FOUND;
    }

    char *secret = xcheck(strndup(from->secret, from->secret_len));
    int64_t now_ms = sti_now_ms(broker->host);
    int rc = STI_E_NOT_FOUND;

    for (uint32_t i = 0; rc != STI_OK && i < identities->count; i++) {
        const struct broker_provider *provider = &identities->providers[i];
        const struct sti_identity *identity = sti_identity_of(&provider->binding);
        if ((identity->iface.caps & STI_IDENTITY_TOKENS) == 0) {
            continue;
        }

        *result = (struct sti_verification){.struct_size = sizeof *result,
                                            .flags = flags,
                                            .user = "",
                                            .secret = secret,
                                            .peer = from->peer != NULL ? from->peer : ""};
        int status = identity->verify_token(provider->binding.self, result);
        status = broker_provider_result(broker, provider, result, status, now_ms);
        result->secret = NULL;

        if (status == STI_OK) {
            *accepted = provider;
            rc = STI_OK;
        } else if (status != STI_E_NOT_FOUND && rc != STI_E_UNAVAILABLE) {
            (void)sti_err_set(err, status, "%.247s", result->err.msg);
            rc = status;
        }
    }

    explicit_bzero(secret, from->secret_len);
    free(secret);

    if (rc == STI_OK) {
        struct broker_token_id id = bearer_id(from);
        rc = broker_revoked_check(broker, &id, err);
    }
    return rc;
}

int broker_identity_login(const struct broker *broker, struct sti_login *call, const char *claimed)
{
    const struct broker_provider *provider = NULL;
    struct sti_verification result;

    int rc = bearer_verify(broker, call->credentials, STI_VERIFY_REFUSAL_IS_FINAL, &provider,
                           &result, &call->err);
    if (rc == STI_E_NOT_FOUND) {
        return sti_err_set(&call->err, STI_E_UNAUTHENTICATED,
                           "no identity provider of this node has tokens of this form");
    }
    if (rc != STI_OK) {
        return rc;
    }
    if (claimed[0] != '\0' && strcmp(claimed, result.name) != 0) {
        return sti_err_set(&call->err, STI_E_UNAUTHENTICATED, "a user cannot act as another user");
    }

    token_issue(broker, provider, &result, NULL, call);
    return STI_OK;
}

int broker_identity_authenticate(const struct broker *broker, const struct sti_credentials *from,
                                 char *principal, size_t principal_max, struct sti_err *err)
{
    if (broker->limits->identities->count == 0) {
        return STI_E_NOT_FOUND;
    }

    bool is_bearer = strcmp(from->mechanism, "bearer") == 0;
    if (is_issued(from) && (is_bearer || strcmp(from->mechanism, "session") == 0)) {
        return token_check(broker, from, principal, principal_max, err);
    }
    if (!is_bearer) {
        return STI_E_NOT_FOUND;
    }

    const struct broker_provider *provider = NULL;
    struct sti_verification result;
    int rc = bearer_verify(broker, from, 0, &provider, &result, err);
    if (rc != STI_OK) {
        return rc;
    }
    return principal_write(provider, result.name, principal, principal_max, err);
}

int64_t broker_identity_token_find(const struct broker *broker, const struct sti_credentials *from,
                                   struct broker_token_id *id)
{
    struct sti_login_policy policy;
    struct sti_err err;
    if (broker->limits->identities->count == 0 ||
        broker_login_policy(broker, from, &policy, &err) != STI_OK) {
        return 0;
    }

    if (is_issued(from)) {
        struct token token = {0};
        if (token_read(broker->limits->identities, &policy, from, &token) == NULL) {
            return 0;
        }
        *id = token_id(&token);
        return (int64_t)le64toh(token.bearer_until_ms);
    }

    const struct broker_provider *provider = NULL;
    struct sti_verification result;
    if (bearer_verify(broker, from, 0, &provider, &result, &err) != STI_OK) {
        return 0;
    }
    *id = bearer_id(from);
    return result.expires_ms;
}
