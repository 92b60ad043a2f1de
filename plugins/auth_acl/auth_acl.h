/* auth_acl.h -- the types and functions that the files of auth_acl share. README.md has the
 * formats. */
#ifndef AUTH_ACL_H
#define AUTH_ACL_H

#include <pthread.h>
#include <stdatomic.h>
#include <string.h>

#include <nettle/hmac.h>

#include "streamit/auth.h"
#include "streamit/engine.h"

#define ACL_USER "User:"
#define ACL_CERT "Cert:"

enum {
    ACL_KIND_LEN = 5, /* length of ACL_USER and ACL_CERT */
    ACL_USER_MAX = 128,
    ACL_NAME_MAX = 255, /* length of a topic or group name in a rule */
    ACL_PASSWORD_MIN = 8,
    ACL_PASSWORD_MAX = 1024,
    ACL_ITERATIONS_MAX = 1000000,
    ACL_KEY_LEN = SHA256_DIGEST_SIZE,
    ACL_ENTRY_SIZE = 640
};

enum acl_anonymous { ACL_ANONYMOUS_REFUSE, ACL_ANONYMOUS_RULES, ACL_ANONYMOUS_ALLOW };

struct acl_conf {
    struct sti_option_strings superusers;
    const char *superuser_password_file;
    int64_t token_lifetime_ms, password_iterations, entries_max;
    int32_t anonymous; /* enum acl_anonymous */
    bool allow_plaintext;
};

struct acl_user {
    const char *name;
    uint32_t iterations;
    uint8_t salt[ACL_KEY_LEN], stored_key[ACL_KEY_LEN];
    struct hmac_sha256_ctx signer; /* holds the key that signs the user's tokens */
};

struct acl_rule {
    struct sti_acl acl;
    const struct acl_rule *next;      /* in the hash chain */
    const struct acl_rule *next_deny; /* in state->denies */
    uint32_t len;                     /* length of the name without a trailing * */
    bool prefix;
};

/* One version of the users and rules, parsed. It is immutable and reference counted. */
struct acl_state {
    struct sti_shared shared;
    uint64_t version;
    char *text;             /* the memory of all strings in this state */
    struct acl_user *users; /* sorted by name */
    struct acl_rule *rules;
    uint32_t user_count, rule_count;
    const struct acl_rule **buckets; /* the rules, hashed by principal and name */
    uint32_t bucket_mask;
    const struct acl_rule *denies;
    bool prefix_lens[ACL_NAME_MAX + 1]; /* true for each prefix length that a rule uses */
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
    struct sti_metric *users, *rules;
    /* A cache of recently verified passwords, as keyed hashes. @thread login */
    struct hmac_sha256_ctx verified_key;
    uint8_t verified[256][ACL_KEY_LEN];
};

/* ---- state.c ---- */

/* Replace all users and rules. @return STI_OK, STI_E_NO_MEMORY, STI_E_DATA_LOSS (a bad entry) */
int acl_load(void *self, uint64_t version, const char *const *entries, uint32_t count,
             struct sti_err *err);
/* Lock a shard for a short read of shard->state. The caller unlocks shard->mu. */
struct acl_shard *acl_lock(struct acl *acl);
/* Return the current state with a reference, which the caller releases. */
struct acl_state *acl_get(struct acl *acl);

/* ---- users.c ---- */

/* Find a user. @return NULL if there is none */
const struct acl_user *acl_user_find(const struct acl_state *state, const char *name);
/* Validate a user name or a password. @return STI_OK, STI_E_INVALID_ARGUMENT */
int acl_user_check(const char *name, struct sti_err *err);
int acl_password_check(const char *password, struct sti_err *err);
/* Format the entry of a user, with a new salt and token key. This runs the slow password hash. */
void acl_user_entry(struct acl *acl, const char *name, const char *password,
                    char entry[ACL_ENTRY_SIZE]);
/* Parse the six fields after "user". @return false if they are malformed */
bool acl_user_parse(char *const *fields, struct acl_user *out);
/* The `login` and `authenticate` functions of struct sti_auth. @return STI_OK,
 * STI_E_UNAUTHENTICATED */
int acl_login(void *self, const struct sti_credentials *from, struct sti_token *out,
              struct sti_err *err);
int acl_authenticate(void *self, const struct sti_credentials *from, char *principal,
                     size_t principal_max, struct sti_err *err);

/* ---- rules.c ---- */

/* Validate the principal of one client, or a rule. @return STI_OK, STI_E_INVALID_ARGUMENT */
int acl_principal_check(const char *principal, struct sti_err *err);
int acl_rule_check(const struct sti_acl *rule, struct sti_err *err);
/* Format the entry of a rule. */
void acl_rule_entry(const struct sti_acl *rule, char entry[ACL_ENTRY_SIZE]);
/* Parse the five fields after "rule" into a new state. @return false if they are malformed */
bool acl_rule_parse(char *const *fields, struct acl_state *state);
/* True if the state has exactly this rule. */
bool acl_rule_exists(const struct acl_state *state, const struct sti_acl *rule);
/* The `authorize` function of struct sti_auth. @return STI_OK, STI_E_PERMISSION_DENIED */
int acl_authorize(void *self, const struct sti_request *request, int operation, int resource,
                  const char *name, struct sti_err *err);

/* ---- manage.c ---- */

/* The `manage` function of struct sti_auth.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NOT_FOUND, STI_E_ALREADY_EXISTS,
 * STI_E_PRECONDITION, STI_E_RESOURCE_EXHAUSTED, STI_E_CONFIG */
int acl_manage(void *self, const struct sti_access_command *command, struct sti_auth_change *change,
               struct sti_err *err);

/* ---- superuser.c ---- */

/* True if a principal or a plain user name is listed in `superusers`. */
bool acl_is_superuser(const struct acl_conf *conf, const char *principal);
/* Check that a superuser could log in with this configuration. @return STI_OK, STI_E_CONFIG */
int acl_superuser_check(struct acl *acl, const struct acl_conf *conf, struct sti_err *err);
/* Create the first superuser from the password file, if missing. @return STI_OK, STI_E_CONFIG */
int acl_bootstrap(struct acl *acl, const struct acl_state *state, struct sti_auth_change *change,
                  struct sti_err *err);

/* True if the principal is of this kind: ACL_USER or ACL_CERT. */
static inline bool acl_is(const char *principal, const char *kind)
{
    return strncmp(principal, kind, ACL_KIND_LEN) == 0;
}

#endif /* AUTH_ACL_H */
