/* users.h -- logins, and commands about users and rules, for an auth plugin with STI_AUTH_MANAGED.
 */
#ifndef STREAMIT_BROKER_USERS_USERS_H
#define STREAMIT_BROKER_USERS_USERS_H

#include "broker/limits/limits.h"
#include "broker/partition/partition.h"

enum { BRK_LOGIN_COUNTERS = 4096 };

/* logins.c */
struct brk_logins {
    struct brk_ticker ticker;
    pthread_mutex_t mu;        /* a leaf, for all below */
    struct sti_login *waiting; /* the newest first */
    int64_t count;
    uint64_t resume_us;                    /* no password is checked before */
    uint64_t halved_us;                    /* `attempts`, for the last time */
    uint32_t attempts[BRK_LOGIN_COUNTERS]; /* that wait or have failed, by hash */
};

struct brk_users {
    struct brk_logins logins;
    uint64_t loaded; /* version that the plugin has. @thread state machine */
    uint32_t transports,
        offers; /* that have not called `offer`; what the others offer. @thread main */
    struct brk_ticker ticker;
    struct brk_proposal proposal; /* of the current call */
    struct sti_access bootstrap;
    pthread_mutex_t mu;             /* a leaf, for all below */
    struct sti_access *current;     /* it is with the plugin, or being committed */
    struct sti_access *head, *tail; /* calls that wait */
    bool stopped;
};

/* The auth plugin, if it has users and rules; else NULL. */
static inline const struct sti_auth *brk_managed_auth(const struct broker *broker)
{
    const struct sti_auth *auth = sti_auth_of(&broker->limits->auth);
    return broker->limits->has_auth && auth->iface.minor >= 3 &&
                   (auth->iface.caps & STI_AUTH_MANAGED) != 0
               ? auth
               : NULL;
}

/* ---- users.c ---- */

void brk_users_init(struct broker *broker);
void brk_users_fini(struct broker *broker);
/* Give the plugin the entries of the current image, if they have changed. @thread state machine */
int brk_users_load(struct broker *broker, struct sti_err *err);
/* The node has the state of the cluster: let the plugin create its first user. */
void brk_users_start(struct broker *broker);
/* Refuse what waits. A command that is being committed ends with the metadata. */
void brk_users_stop(struct broker *broker);
/* See struct sti_broker. */
int brk_access(void *self, struct sti_access *call, struct sti_err *err);
int brk_offer(void *self, uint32_t offers, struct sti_err *err);

/* ---- logins.c ---- */

uint64_t brk_logins_run(void *ctx);
/* Logins wait until `resume_us`; BRK_NEVER: until this is called again. */
void brk_logins_pause(struct broker *broker, uint64_t resume_us);
void brk_logins_stop(struct broker *broker);
/* See struct sti_broker. */
int brk_login(void *self, struct sti_login *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_USERS_USERS_H */
