/* users.h -- logins, and commands on users and ACL rules, for auth plugins with
 * STI_AUTH_MANAGED. */
#ifndef STREAMIT_BROKER_USERS_USERS_H
#define STREAMIT_BROKER_USERS_USERS_H

#include "broker/limits/limits.h"
#include "broker/partition/partition.h"
#include "lib/limits/trusted_addresses.h"

struct catalog_entries;
struct catalog_image;

enum {
    BROKER_LOGIN_KEYS = 5, /* address, user name, subnet, network and connection */
    BROKER_LOGIN_COUNTERS = 4096
};

/* The logins whose keys have one hash. */
struct broker_login_counter {
    uint32_t waiting, failed;
};

/* A user that has logged in. */
struct broker_login_user {
    uint64_t digest[2]; /* of its last right password. @thread periodic task */
    /* No early check runs before this time: for each known address, and last for all others. */
    uint64_t resume_us[TRUSTED_ADDRESSES + 1];
};

/* The queue of logins. */
struct broker_logins {
    struct broker_periodic_task periodic_task;
    uint64_t secret[2];        /* random; the key of the digests */
    pthread_mutex_t mu;        /* a leaf; protects the fields below */
    struct sti_login *waiting; /* the queue, the newest login first */
    struct sti_login *early;   /* is being checked, and must stay in the queue */
    int64_t count;
    int turn;           /* the key that chooses the next login */
    int early_turn;     /* the same for early checks */
    uint64_t resume_us; /* no login has its turn before this time */
    uint64_t halved_us; /* when the failures were last halved */
    struct broker_login_counter counters[BROKER_LOGIN_KEYS][BROKER_LOGIN_COUNTERS];
    struct trusted_addresses known;
    struct broker_login_user users[TRUSTED_USERS]; /* by their index in `known` */
};

/* Copies of the rules that the filters of the current command select. */
struct broker_found {
    struct sti_acl **acls;
    uint32_t count, capacity;
};

struct broker_users {
    struct broker_logins logins;
    struct broker_referrals *referrals; /* referrals.h */
    /* The version of the entries in the plugin. It loads them after their image is published. */
    _Atomic uint64_t loaded;
    bool warned; /* that users and rules are ignored. @thread state machine */
    struct broker_periodic_task periodic_task;
    struct broker_proposal proposal;   /* the proposal of the current call */
    struct sti_access_command command; /* the command of the current call, with all fields */
    struct broker_found found;
    struct sti_access bootstrap;
    pthread_mutex_t mu;             /* a leaf; protects the fields below */
    struct sti_access *current;     /* the call that is being checked or committed */
    struct sti_access *head, *tail; /* the queue */
    bool stopped;
};

/* Return the auth plugin if it manages users and rules, else NULL. */
static inline const struct sti_auth *broker_managed_auth(const struct broker *broker)
{
    const struct sti_auth *auth = sti_auth_of(&broker->limits->auth);
    return broker->limits->has_auth && (auth->iface.caps & STI_AUTH_MANAGED) != 0 ? auth : NULL;
}

/* True if the auth plugin has STI_AUTH_SCRAM. */
static inline bool broker_has_scram(const struct broker *broker)
{
    const struct sti_auth *auth = broker_managed_auth(broker);
    return auth != NULL && (auth->iface.caps & STI_AUTH_SCRAM) != 0;
}

/* ---- users.c ---- */

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_users_init(struct broker *broker, const void *conf);
void broker_users_fini(struct broker *broker);
/* Load the users, rules and quotas of an image, if they have changed. `now` may be NULL.
 * @return STI_OK, or the error of the plugin's `load`  @thread state machine */
[[nodiscard]] int broker_users_load(struct broker *broker, const struct catalog_entries *now,
                                    struct sti_err *err);
/* Let the plugin create its first superuser. Call it once the cluster metadata is loaded. */
void broker_users_start(struct broker *broker);
/* Fail the queued logins and commands. A proposed command ends when the metadata plugin closes. */
void broker_users_stop(struct broker *broker);
/* struct sti_broker documents `access` and its errors. */
[[nodiscard]] int broker_access(void *self, struct sti_access *call, struct sti_err *err);
/* Check that an administrator can log in through one of the transports.
 * @return STI_OK, STI_E_CONFIG @thread main */
[[nodiscard]] int broker_users_check_reachable(struct broker *broker, struct sti_err *err);

/* ---- filters.c ---- */

/* Run the current command, which has filters, like sti_auth.manage. */
[[nodiscard]] int broker_filters_run(struct broker *broker, struct sti_auth_change *change,
                                     struct sti_err *err);
/* Free the rules that were found. With `visit`, first show them to the caller of the command. */
void broker_filters_end(struct broker_users *users, bool visit);

/* ---- logout.c ---- */

struct broker_entry_range {
    uint32_t first, end;
};

/* The entries of revoked tokens. Quotas come before them, and the entries of the auth plugin after
 * them. `access` may be NULL. */
struct broker_entry_range broker_revoked_range(const struct catalog_entries *access);
/* Run STI_ACCESS_LOGOUT, like sti_auth.manage. */
[[nodiscard]] int broker_logout_run(struct broker *broker, const struct catalog_image *image,
                                    const struct sti_access_command *command,
                                    struct sti_auth_change *change, struct sti_err *err);

/* ---- quotas.c: `access` may be NULL ---- */

/* Put the stored quotas into effect. @return STI_OK, STI_E_DATA_LOSS */
[[nodiscard]] int broker_quotas_load(struct broker *broker, const struct catalog_entries *access,
                                     struct sti_err *err);
/* Run a command about quotas, like sti_auth.manage. */
[[nodiscard]] int broker_quotas_run(struct broker *broker, const struct catalog_image *image,
                                    const struct sti_access_command *command,
                                    struct sti_auth_change *change, struct sti_err *err);
/* Add the removal of a user's quotas to a change. A later user of that name must not get them. */
void broker_quotas_remove_user(const char *user, struct sti_auth_change *change);

/* ---- quota_effect.c ---- */

/* Check that the positive rates of a rule would limit some client.
 * @return STI_OK, with a warning in `err` if they do not yet; STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_quota_effect_check(struct broker *broker, const struct quota_stored *rule,
                                            struct sti_err *err);
/* Tell `streamit doctor` whether users lack quotas, and which quotas have no effect. Call it after
 * the quotas or the users have changed.
 * @param has_new_conf  also log the rows of broker.quotas that have no effect */
void broker_quotas_advise(struct broker *broker, bool has_new_conf);

/* ---- logins.c ---- */

/* The periodic task that checks logins. @return the time of its next run */
uint64_t broker_logins_run(void *ctx);
/* Check no login before `resume_us`. With BROKER_NEVER, logins wait until the next call. */
void broker_logins_pause(struct broker *broker, uint64_t resume_us);
/* Stop the periodic task, and fail the queued logins. */
void broker_logins_stop(struct broker *broker);
/* struct sti_broker documents `login` and its errors. */
[[nodiscard]] int broker_login(void *self, struct sti_login *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_USERS_USERS_H */
