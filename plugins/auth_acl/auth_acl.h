/* auth_acl.h -- what the files of this plugin share. README.md has the formats. */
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
    ACL_KIND_LEN = 5, /* of ACL_USER and ACL_CERT */
    ACL_USER_MAX = 128,
    ACL_NAME_MAX = 255, /* of a topic or group in a rule */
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
    struct hmac_sha256_ctx signer; /* of its tokens, with the key set */
};

struct acl_rule {
    struct sti_acl acl;
    const struct acl_rule *next;      /* in its bucket */
    const struct acl_rule *next_deny; /* of the state */
    uint32_t len;                     /* of the name without its * */
    bool prefix;
};

/* The entries of one version, parsed. It never changes. */
struct acl_state {
    struct sti_shared shared; /* first */
    uint64_t version;
    char *text;             /* all strings point here */
    struct acl_user *users; /* by name */
    struct acl_rule *rules;
    uint32_t user_count, rule_count;
    const struct acl_rule **buckets; /* by principal and name */
    uint32_t bucket_mask;
    const struct acl_rule *denies;
    bool prefix_lens[ACL_NAME_MAX + 1]; /* a rule has a prefix of that length */
};

/* Threads find the state through different locks. */
struct acl_shard {
    pthread_mutex_t mu; /* a leaf */
    struct acl_state *state;
    char pad[64];
};

struct acl {
    const struct sti_host *host;
    const struct acl_conf *_Atomic conf; /* the kernel keeps each until destroy */
    struct acl_shard shards[STI_METRIC_SHARDS];
    uint32_t offers; /* of the listeners. @thread main */
    struct sti_metric *users, *rules;
    /* Passwords that were right lately, as keyed hashes. @thread login */
    struct hmac_sha256_ctx verified_key;
    uint8_t verified[256][ACL_KEY_LEN];
};

/* ---- state.c ---- */

int acl_load(void *self, uint64_t version, const char *const *entries, uint32_t count,
             struct sti_err *err);
/* The current state is shard->state, until the caller unlocks shard->mu. For short work. */
struct acl_shard *acl_lock(struct acl *acl);
/* The current state, with a reference. */
struct acl_state *acl_get(struct acl *acl);

/* ---- users.c ---- */

/* NULL: there is none. */
const struct acl_user *acl_user_find(const struct acl_state *state, const char *name);
/* @return STI_OK, STI_E_INVALID_ARGUMENT */
int acl_user_check(const char *name, struct sti_err *err);
int acl_password_check(const char *password, struct sti_err *err);
/* The entry of a user, with a new salt and token key. Slow. */
void acl_user_entry(struct acl *acl, const char *name, const char *password,
                    char entry[ACL_ENTRY_SIZE]);
/* @param fields  the six behind "user" @return false: malformed */
bool acl_user_parse(char *const *fields, struct acl_user *out);
int acl_login(void *self, const struct sti_credentials *from, struct sti_token *out,
              struct sti_err *err);
int acl_authenticate(void *self, const struct sti_credentials *from, char *principal,
                     size_t principal_max, struct sti_err *err);

/* ---- rules.c ---- */

/* "User:NAME" or "Cert:NAME" of one authenticated client. @return STI_OK, STI_E_INVALID_ARGUMENT */
int acl_principal_check(const char *principal, struct sti_err *err);
int acl_rule_check(const struct sti_acl *rule, struct sti_err *err);
void acl_rule_entry(const struct sti_acl *rule, char entry[ACL_ENTRY_SIZE]);
/* Add a rule to a new state. @param fields  the five behind "rule" @return false: malformed */
bool acl_rule_parse(char *const *fields, struct acl_state *state);
bool acl_rule_exists(const struct acl_state *state, const struct sti_acl *rule);
int acl_authorize(void *self, const struct sti_request *request, int operation, int resource,
                  const char *name, struct sti_err *err);

/* ---- manage.c ---- */

int acl_manage(void *self, const struct sti_access_command *command, struct sti_auth_change *change,
               struct sti_err *err);

/* ---- superuser.c ---- */

/* @param who  a principal, or the name of a user */
bool acl_is_superuser(const struct acl_conf *conf, const char *principal);
/* Could a superuser log in with this configuration? @return STI_OK, STI_E_CONFIG */
int acl_superuser_check(struct acl *acl, const struct acl_conf *conf, struct sti_err *err);
int acl_bootstrap(struct acl *acl, const struct acl_state *state, struct sti_auth_change *change,
                  struct sti_err *err);

/* @param kind  ACL_USER, ACL_CERT */
static inline bool acl_is(const char *principal, const char *kind)
{
    return strncmp(principal, kind, ACL_KIND_LEN) == 0;
}

#endif /* AUTH_ACL_H */
