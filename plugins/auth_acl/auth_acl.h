/* auth_acl.h -- the types and functions that the files of auth_acl share. README.md has the
 * formats. */
#ifndef AUTH_ACL_H
#define AUTH_ACL_H

#include <pthread.h>
#include <stdatomic.h>
#include <string.h>

#include <nettle/hmac.h>

#include "lib/base/principal_type.h"
#include "streamit/auth.h"
#include "streamit/engine.h"

#define ACL_USER "User:"
#define ACL_CERT "Cert:"
#define ACL_OIDC "Oidc:"

#define ACL_WRONG_PASSWORD "wrong user name or password"

enum {
    ACL_KIND_LEN = 5, /* length of ACL_USER, ACL_CERT and ACL_OIDC */
    ACL_USER_MAX = 128,
    ACL_NAME_MAX = 255, /* length of a topic or group name in a rule */
    ACL_HOST_MAX = 64,
    ACL_HOST_RULES_MAX = 4000, /* of one principal and name; a decision reads them all */
    ACL_PASSWORD_MAX = 1024,
    ACL_ITERATIONS_MAX = 1000000,
    ACL_KEY_LEN = SHA256_DIGEST_SIZE,
    ACL_DIGEST_MAX = SHA512_DIGEST_SIZE,
    ACL_MECHANISMS = 2,
    ACL_ENTRY_SIZE = 704, /* of a rule, or of a user in the old form */
    ACL_USER_ENTRY_SIZE = 256 + ACL_MECHANISMS * (32 + 2 * STI_SALT_MAX + 4 * ACL_DIGEST_MAX)
};

enum acl_anonymous { ACL_ANONYMOUS_REFUSE, ACL_ANONYMOUS_RULES, ACL_ANONYMOUS_ALLOW };

struct acl_conf {
    struct sti_option_strings superusers, anonymous_listeners;
    const char *superuser_password_file;
    int64_t token_lifetime_ms, password_iterations, password_length_min, entries_max;
    int32_t anonymous; /* enum acl_anonymous */
    bool allow_plaintext;
};

struct acl_mechanism {
    const char *name; /* STI_SCRAM_* */
    size_t len;       /* of its digests and keys */
};

struct acl_verifier {
    const struct acl_mechanism *mechanism; /* NULL: there is no verifier */
    const uint8_t *salt;
    uint32_t salt_len, iterations;
    uint8_t stored_key[ACL_DIGEST_MAX], server_key[ACL_DIGEST_MAX];
};

struct acl_user {
    const char *name;
    const char *token_key;                         /* in hex */
    bool has_old_form;                             /* of its entry */
    struct acl_verifier verifiers[ACL_MECHANISMS]; /* the newest first; `login` checks that one */
    struct hmac_sha256_ctx signer;                 /* holds the key that signs the user's tokens */
};

/* An IP address, or a subnet. */
struct acl_address {
    uint8_t len;  /* of `bytes`: 4 or 16; 0: it is no address */
    uint8_t bits; /* the leading bits that count */
    uint8_t bytes[16];
};

/* The last field of an entry, which selects the meaning of its rule. */
enum acl_mark { ACL_MARK_NONE, ACL_MARK_KAFKA, ACL_MARK_FULL };

struct acl_rule {
    struct sti_acl acl;               /* the name of the cluster is always "" */
    const struct acl_rule *next;      /* in the hash chain */
    const struct acl_rule *next_deny; /* in state->denies */
    uint32_t len;                     /* length of the name without a trailing * */
    bool prefix;
    bool own, kafka, full; /* for each enum acl_mark: it has such an entry */
    bool has_host;
    struct acl_address host;
};

/* One version of the users and rules, parsed. It is immutable and reference counted. */
struct acl_state {
    struct sti_shared shared;
    uint64_t version;
    char *text;             /* the memory of all strings in this state */
    struct acl_user *users; /* sorted by name */
    struct acl_rule *rules; /* sorted by principal */
    uint32_t user_count, rule_count;
    const struct acl_rule **buckets; /* the rules, hashed by principal and name */
    uint32_t bucket_mask;
    const struct acl_rule *denies;
    bool has_hosts;                     /* a rule has a host */
    bool prefix_lens[ACL_NAME_MAX + 1]; /* true for each prefix length that a rule uses */
    uint32_t rule_len_max;              /* the longest `len` of a rule */
    struct hmac_sha256_ctx salt_key;    /* gives the false salts of unknown users */
    bool has_salt_key;                  /* it has an entry; else it is derived from a token key */
    uint64_t identity_key[2];           /* for struct sti_login_policy; derived from salt_key */
};

/* One of several locks over the same state. Threads use different shards to avoid contention. */
struct acl_shard {
    pthread_mutex_t mu; /* a leaf */
    struct acl_state *state;
    char pad[64];
};

struct acl {
    const struct sti_host *host;
    const struct acl_conf *_Atomic conf; /* old configurations stay valid until destroy */
    struct acl_shard shards[STI_METRIC_SHARDS];
    uint32_t offers; /* STI_OFFERS_* of the listeners. @thread main */
    /* "TYPE:" of each identity provider of this node, and their capabilities together. */
    char (*providers)[PRINCIPAL_PREFIX_SIZE];
    size_t provider_count;
    uint64_t provider_caps;
    struct sti_metric *users, *rules;
    /* The last correct password of each user, as a keyed hash. @thread login */
    struct hmac_sha256_ctx verified_key;
    struct acl_state *verified_state; /* has a reference; NULL before the first login */
    uint8_t (*verified)[ACL_KEY_LEN]; /* in the order of verified_state->users */
};

/* A command that is being checked. */
struct acl_job {
    struct acl *acl;
    const struct acl_conf *conf;
    const struct acl_state *state;
    const struct sti_access_command *command;
    struct sti_auth_change *change;
};

/* ---- state.c ---- */

/* Replace all users and rules. @return STI_OK, STI_E_DATA_LOSS (a bad entry) */
[[nodiscard]] int acl_load(void *self, uint64_t version, const char *const *entries, uint32_t count,
                           struct sti_err *err);
/* Lock a shard for a short read of shard->state. The caller unlocks shard->mu. */
struct acl_shard *acl_lock(struct acl *acl);
/* Return the current state with a reference, which the caller releases. */
struct acl_state *acl_get(struct acl *acl);

/* ---- verifiers.c ---- */

/* Find a mechanism by its name. @return NULL if it is unknown */
const struct acl_mechanism *acl_mechanism(const char *name);
/* HMAC() and H() of RFC 5802. Keys and results have mechanism->len bytes; H() works in place. */
void acl_hmac(const struct acl_mechanism *mechanism, const uint8_t *key, const void *data,
              size_t len, uint8_t *out);
void acl_hash(const struct acl_mechanism *mechanism, uint8_t *key);
/* Set the keys of a verifier from a salted password, or from a password with the slow hash. */
void acl_verifier_derive(struct acl_verifier *verifier, const uint8_t *salted_password);
void acl_verifier_compute(struct acl_verifier *verifier, const void *password, size_t len);
/* Find the verifier of a user, which may be NULL. @return NULL if there is none */
const struct acl_verifier *acl_verifier_find(const struct acl_user *user,
                                             const struct acl_mechanism *mechanism);
/* Add or replace the entry of a user, with a new token key.
 * @param other  may be NULL */
void acl_user_store(const struct acl_job *job, const char *name, const struct acl_verifier *newest,
                    const struct acl_verifier *other);
/* The same for a password, with new salts. This runs the slow hashes. */
void acl_password_store(const struct acl_job *job, const char *name, const char *password);
/* If the user has this verifier, store its entry again with the same token key, so that its
 * connections stay open. The commit shows whether this node's entries were out of date.
 * @param user  may be NULL
 * @return false if the verifier is new; nothing is stored then */
bool acl_verifier_keep(const struct acl_job *job, const struct acl_user *user,
                       const struct acl_verifier *verifier);
/* The same if all verifiers of the user are of this password. A missing mechanism is added.
 * This runs the slow hashes. */
bool acl_password_keep(const struct acl_job *job, const struct acl_user *user,
                       const char *password);
/* Add the entry "salt". */
void acl_salt_store(const struct acl_job *job);
/* Parse a key, or the fields after "user". @return false if they are malformed */
bool acl_key_parse(const char *hex, struct hmac_sha256_ctx *out);
bool acl_user_parse(char *const *fields, int count, struct acl_user *out);

/* ---- scram.c ---- */

/* The `exchange` function of struct sti_auth. @return STI_OK, STI_E_UNAUTHENTICATED */
[[nodiscard]] int acl_exchange(void *self, const struct sti_credentials *from,
                               struct sti_exchange *exchange, struct sti_token *out,
                               struct sti_err *err);

/* ---- users.c ---- */

/* Find a user. @return NULL if there is none */
const struct acl_user *acl_user_find(const struct acl_state *state, const char *name);
/* Validate a user name or a password. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int acl_user_check(const char *name, struct sti_err *err);
[[nodiscard]] int acl_password_check(const struct acl_conf *conf, const char *password,
                                     struct sti_err *err);
/* Empty the cache of correct passwords. No login may run on another thread. */
void acl_verified_free(struct acl *acl);
/* Compute an HMAC with a prepared key. */
void acl_sign(const struct hmac_sha256_ctx *key, const void *data, size_t len,
              uint8_t out[ACL_KEY_LEN]);
/* Apply allow_plaintext. @return STI_OK, STI_E_UNAUTHENTICATED */
[[nodiscard]] int acl_plaintext_check(struct acl *acl, const struct sti_credentials *from,
                                      struct sti_err *err);
/* Make a token for a user who has proved its identity. */
void acl_token_issue(struct acl *acl, const struct acl_user *user, struct sti_token *out);
/* The `login` and `authenticate` functions of struct sti_auth. @return STI_OK,
 * STI_E_UNAUTHENTICATED */
[[nodiscard]] int acl_login(void *self, const struct sti_credentials *from, struct sti_token *out,
                            struct sti_err *err);
[[nodiscard]] int acl_authenticate(void *self, const struct sti_credentials *from, char *principal,
                                   size_t principal_max, struct sti_err *err);
/* Its functions `token_expiry`, `login_policy` and `has_user`. */
int64_t acl_token_expiry(void *self, const struct sti_credentials *from);
[[nodiscard]] int acl_login_policy(void *self, const struct sti_credentials *from,
                                   struct sti_login_policy *out, struct sti_err *err);
bool acl_has_user(void *self, const char *name);
/* True if a principal has the type of an identity provider of this node. */
bool acl_has_provider(const struct acl *acl, const char *principal);
/* Refuse an unknown type, which is probably a typing error. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int acl_type_check(const struct acl *acl, const char *principal, struct sti_err *err);

/* ---- hosts.c ---- */

/* Parse the host of a rule. A host name is valid, but gives no address.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int acl_host_parse(const char *host, struct acl_address *out, struct sti_err *err);
/* Return the address in the `peer` of a request, which may be NULL. */
struct acl_address acl_peer_address(const char *peer);
/* True if a rule that has a host applies to a client with this address. */
bool acl_host_applies(const struct acl_rule *rule, const struct acl_address *client);

/* ---- rules.c ---- */

/* Validate the principal of one client, or a rule. @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int acl_principal_check(const char *principal, struct sti_err *err);
[[nodiscard]] int acl_rule_check(const struct sti_acl *rule, struct sti_err *err);
/* True if the resource of a valid rule has its operation. Kafka also stores the other rules. */
bool acl_rule_fits_resource(const struct sti_acl *rule);
/* True if STI_ACL_FULL would let a rule allow more. */
bool acl_rule_can_be_full(const struct sti_acl *rule);
/* True if a valid rule would allow more than it does in Kafka, unless its entry is marked. */
bool acl_rule_needs_mark(const struct sti_acl *rule);
/* True if the principal of a rule is the subject of a certificate: "User:CN=app,O=Shop". */
bool acl_is_subject(const char *principal);
/* Format the entry of a rule. The entry without a mark is a prefix of those with one. */
void acl_rule_entry(const struct sti_acl *rule, enum acl_mark mark, char entry[ACL_ENTRY_SIZE]);
/* Parse the fields after "rule" into a new state. @return false if they are malformed */
bool acl_rule_parse(char *const *fields, int count, struct acl_state *state);
/* Find exactly this rule. @return NULL if there is none */
const struct acl_rule *acl_rule_find(const struct acl_state *state, const struct sti_acl *rule);
/* Count the rules that have a host, and the principal and name of `rule`. */
uint32_t acl_host_rule_count(const struct acl_state *state, const struct sti_acl *rule);
/* True if a rule has this principal, with any host. */
bool acl_has_rules(const struct acl_state *state, const char *principal);
/* The `authorize` function of struct sti_auth. @return STI_OK, STI_E_PERMISSION_DENIED */
[[nodiscard]] int acl_authorize(void *self, const struct sti_request *request, int operation,
                                int resource, const char *name, struct sti_err *err);

/* ---- effect.c ---- */

/* Check that a valid rule would have an effect if it were added with this mark.
 * @return STI_OK, with a warning in `err` if it has none; STI_E_INVALID_ARGUMENT */
[[nodiscard]] int acl_effect_check(const struct acl_job *job, const struct sti_acl *rule,
                                   enum acl_mark mark, struct sti_err *err);
/* Tell `streamit doctor` which rules have no effect. Call it after the rules or the options have
 * changed. */
void acl_effects_advise(struct acl *acl);

/* ---- manage.c ---- */

/* The `manage` function of struct sti_auth.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NOT_FOUND, STI_E_ALREADY_EXISTS,
 * STI_E_PRECONDITION, STI_E_RESOURCE_EXHAUSTED, STI_E_UNSUPPORTED, STI_E_CONFIG */
[[nodiscard]] int acl_manage(void *self, const struct sti_access_command *command,
                             struct sti_auth_change *change, struct sti_err *err);

/* ---- superuser.c ---- */

/* True if a principal or a plain user name is listed in `superusers`. */
bool acl_is_superuser(const struct acl_conf *conf, const char *principal);
/* Check that a superuser could log in with this configuration. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int acl_superuser_check(struct acl *acl, const struct acl_conf *conf,
                                      struct sti_err *err);
/* Create the first superuser from the password file, if missing. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int acl_bootstrap(const struct acl_job *job, struct sti_err *err);

/* True if the principal is of this kind: ACL_USER or ACL_CERT. */
static inline bool acl_is(const char *principal, const char *kind)
{
    return strncmp(principal, kind, ACL_KIND_LEN) == 0;
}

/* True if a principal has a type that an identity provider can have. */
static inline bool acl_is_provided(const char *principal)
{
    return !acl_is(principal, ACL_USER) && !acl_is(principal, ACL_CERT) &&
           principal_prefix_len(principal) > 0;
}

#endif /* AUTH_ACL_H */
