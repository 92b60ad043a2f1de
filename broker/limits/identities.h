/* identities.h -- the identity providers of this node (streamit/identity.h), and the tokens that
 * the node issues to their users. After the start nothing here changes or blocks. @thread any */
#ifndef STREAMIT_BROKER_LIMITS_IDENTITIES_H
#define STREAMIT_BROKER_LIMITS_IDENTITIES_H

#include "broker/limits/limits.h"
#include "broker/limits/revoked.h"
#include "lib/base/principal_type.h"

enum { BROKER_PROVIDERS_MAX = 8 }; /* each can occupy one thread of the executor */

struct broker_provider {
    struct sti_binding binding;
    char prefix[PRINCIPAL_PREFIX_SIZE]; /* of its principals: "Ldap:" */
};

struct broker_identities {
    struct broker_provider providers[BROKER_PROVIDERS_MAX]; /* in the order of the file */
    uint32_t count;
    uint64_t caps;        /* STI_IDENTITY_* of all together */
    uint64_t node_key[2]; /* signs the sessions of bearer tokens, which never leave this node */
};

/* Check the configured providers. @param auth_caps  of broker.auth; 0 if it is not set
 * @return STI_OK, STI_E_CONFIG  @thread main */
[[nodiscard]] int broker_identities_check(struct broker *broker, uint64_t auth_caps,
                                          struct sti_err *err);
/* Bind those that have started. @return STI_OK, or an error of sti_host.bind  @thread main */
[[nodiscard]] int broker_identities_bind(struct broker *broker, struct sti_err *err);

/* Call `login_policy` of the auth plugin. The node must have a provider.
 * @return STI_OK, STI_E_UNAUTHENTICATED */
[[nodiscard]] int broker_login_policy(const struct broker *broker,
                                      const struct sti_credentials *from,
                                      struct sti_login_policy *out, struct sti_err *err);
/* Check what a provider has returned, and leave the cause of an error in result->err.
 * @return one of the four results of identity.h */
int broker_provider_result(const struct broker *broker, const struct broker_provider *provider,
                           struct sti_verification *result, int status, int64_t now_ms);

/* Set the token of a login whose password a provider has accepted.
 * @return STI_OK, STI_E_UNAUTHENTICATED */
[[nodiscard]] int broker_identity_accept_password(const struct broker *broker,
                                                  const struct broker_provider *provider,
                                                  const struct sti_verification *result,
                                                  struct sti_login *call);
/* Verify the bearer token that is the secret of a login, and set the token of its session.
 * @param claimed  the name that the token must prove; "": any
 * @return STI_OK, STI_E_UNAUTHENTICATED, STI_E_UNAVAILABLE */
[[nodiscard]] int broker_identity_login(const struct broker *broker, struct sti_login *call,
                                        const char *claimed);

/* Find the principal of a provider's bearer token, or of a token from the two functions above.
 * @return STI_OK, STI_E_UNAUTHENTICATED, STI_E_UNAVAILABLE; STI_E_NOT_FOUND: the credentials are of
 * another kind, and `err` is unchanged */
[[nodiscard]] int broker_identity_authenticate(const struct broker *broker,
                                               const struct sti_credentials *from, char *principal,
                                               size_t principal_max, struct sti_err *err);
/* Identify a bearer token that broker_identity_authenticate accepts, for a logout.
 * @return the time at which it expires; 0 if it never does, or is no such token */
int64_t broker_identity_token_find(const struct broker *broker, const struct sti_credentials *from,
                                   struct broker_token_id *id);

#endif /* STREAMIT_BROKER_LIMITS_IDENTITIES_H */
