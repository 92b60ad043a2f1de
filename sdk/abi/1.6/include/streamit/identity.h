/* streamit/identity.h -- interface "streamit.identity": whose password or token is this?
 * Since ABI 1.3.
 *
 * An identity provider proves a name, for all listeners of a node. The node does the rest: it
 * requires TLS, slows down guessing, issues tokens, writes the audit log, and applies the rules and
 * quotas. It needs auth_acl for that. Only a restart adds or removes a provider.
 *
 * Principals. The user "alice" of the instance `ldap` is "Ldap:alice". The node writes the type
 * before the name, so a provider cannot act as a local user, a certificate or another provider.
 *
 * Results.
 *   STI_OK                 the secret is right, and `name` is set
 *   STI_E_NOT_FOUND        the user or token does not belong to this provider
 *   STI_E_UNAUTHENTICATED  it belongs to this provider, and is refused
 *   STI_E_UNAVAILABLE      there is no result now, and the client may retry
 * Any other error counts as STI_E_UNAVAILABLE.
 *
 * Order. Providers never get the password of a local user. They are asked in the order of the
 * configuration file, until one accepts the secret or refuses the password. While one is slow, the
 * next one is asked too.
 *
 * Tests. `streamit-conform FILE.so` tests these rules.
 *
 * Caveats. SCRAM does not reveal the password, so it works only for local users. All functions are
 * called between `start` and `stop`, also during a `reload`.
 */
#ifndef STREAMIT_IDENTITY_H
#define STREAMIT_IDENTITY_H

#include "streamit/plugin.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_IDENTITY_ID    "streamit.identity"
#define STI_IDENTITY_MAJOR 1
#define STI_IDENTITY_MINOR 0

#define STI_IDENTITY_PASSWORDS 0x1u /* needs verify_password */
#define STI_IDENTITY_TOKENS    0x2u /* needs verify_token */

/* The client may give up after a refusal, instead of getting a new token. Kafka's clients do. */
#define STI_VERIFY_REFUSAL_IS_FINAL 0x1u

/* One secret to verify. The node owns it and its strings, and zeroes the results. */
struct sti_verification {
    uint32_t struct_size;
    uint32_t flags; /* STI_VERIFY_* */
    /* The client chooses these two: escape them in a query, and never log them. */
    const char *user;   /* 1 to 255 printable ASCII characters without *; "" with a token */
    const char *secret; /* the password or token; not empty */
    const char *peer;   /* the client's address, "127.0.0.1:60838"; "" if it is not known */
    /* Ends verify_password, and the provider's use of this struct. Any thread. It does not block,
     * and does not call the provider. NULL with a token. */
    void (*done)(struct sti_verification *call, int status);

    /* Results. `name` is printable ASCII without *, and TYPE:NAME has at most 255 characters. Rules
     * compare it exactly, so a provider that ignores case must return one spelling. */
    char name[256];
    int64_t expires_ms; /* when the login ends, since 1970; 0: never */
    /* For still_valid: the version of the password, or the key of the token. The client can read
     * it. For a password it must be the same on every node, and after a restart. */
    uint64_t stamp;
    /* The cause of an error, for the log; the client gets it only for a token. Never a secret. */
    struct sti_err err;
};

struct sti_identity {
    struct sti_iface iface; /* id STI_IDENTITY_ID, with at least one capability */
    /* The type of its principals; NULL: the instance's name with a capital first letter. It is a
     * capital and up to 63 letters, digits, _ and -. A node does not start if two instances have
     * the same type, or if it is User, Cert, Node or Plugin. */
    const char *type;

    /* Verify a password, and call call->done once: before returning, or later. The function may
     * compute a slow hash, but must leave waiting for the network to a thread of the plugin.
     * It runs on the executor, one call at a time. The node limits the number of unfinished calls,
     * so the plugin must give each one a timeout. `stop` may drop them without calling `done`. */
    void (*verify_password)(void *self, struct sti_verification *call);

    /* Verify a bearer token. gRPC and HTTP present it with each request, so this must not block:
     * decide from memory, or fetch in the background and return STI_E_UNAVAILABLE meanwhile. Any
     * thread, several at a time. @return see "Results" */
    int (*verify_token)(void *self, struct sti_verification *call);

    /* Return false to end the logins with this name and stamp. This is called for each request, and
     * must not block. It must not return false just because the provider's server is down. Any
     * thread, several at a time. Optional; without it, a login lasts until expires_ms. */
    bool (*still_valid)(void *self, const char *name, uint64_t stamp);
};

/* The vtable of a binding of this interface. */
static inline const struct sti_identity *sti_identity_of(const struct sti_binding *binding)
{
    return (const struct sti_identity *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_IDENTITY_H */
