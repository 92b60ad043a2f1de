/* quota.h -- limits the rates of each client on this node: bytes, requests, time and topic changes.
 *
 * A rule limits a client ID or a principal. The rule "*" applies separately to each one that has no
 * rule of its own. A request must be within the quotas of both its client ID and its principal.
 * Principals that use the same client ID have separate buckets for it. A rule for Kafka's
 * User:ANONYMOUS also applies to anonymous clients.
 *
 * Rules come from the configuration, or are stored in the cluster. For each rate the first of these
 * applies: the client's stored rate, its configured rule, the stored rate "*", the configured "*".
 *
 * A stored rule can also name a pair of principal and client ID. Its rate then replaces the other
 * two, and is counted in the bucket of the client ID. A pair with the principal "*" does not apply
 * to a principal that has its own rate. This is Kafka's order.
 *
 * Each quota is a token bucket that holds rate x window tokens, and starts full. A request is
 * accepted while the bucket is not empty, and may overdraw it. So a batch that is larger than the
 * bucket only delays the next one, by at most QUOTA_THROTTLE_MAX_MS. Measured time includes stalls
 * of the machine, so it delays a client by at most QUOTA_TIME_THROTTLE_MAX_MS.
 *
 * The quotas of time and of requests do not apply to superusers. They hold back every request, also
 * the one that would remove them.
 *
 * Cost. Without rules, a check is one relaxed load. With rules, it takes a hash and one of 64
 * locks, once for the client ID and once for the principal.
 *
 * Memory. Buckets are kept for at most quota_entities_max client IDs, and as many principals.
 * Beyond that, the least recently used one is evicted, and starts full when it returns. Client IDs
 * can be faked; limit untrusted clients by principal.
 *
 * Threads. Any thread may call any function, except quota_init, quota_set and quota_fini.
 */
#ifndef STREAMIT_BROKER_LIMITS_QUOTA_H
#define STREAMIT_BROKER_LIMITS_QUOTA_H

#include <pthread.h>
#include <stdatomic.h>

#include "lib/base/list.h"
#include "streamit/auth.h"
#include "streamit/option.h"
#include "streamit/plugin.h"
#include "streamit/request.h"

enum quota_kind {
    QUOTA_PRODUCE_BYTES = 0,
    QUOTA_FETCH_BYTES = 1,
    QUOTA_REQUESTS = 2,
    QUOTA_TIME = 3,      /* amounts are microseconds; the rate is in percent of one thread */
    QUOTA_MUTATIONS = 4, /* partitions that are created or deleted */
    QUOTA_KINDS = 5
};

enum quota_by { QUOTA_CLIENT_ID = 0, QUOTA_PRINCIPAL = 1, QUOTA_BYS = 2 };

enum {
    QUOTA_SHARDS = 64,
    QUOTA_NAME_MAX = 255,
    QUOTA_PAIR_SIZE = 2 * (QUOTA_NAME_MAX + 1), /* a principal, a tab and a client ID */
    QUOTA_THROTTLE_MAX_MS = 86400000,
    QUOTA_TIME_THROTTLE_MAX_MS = 10000,
    QUOTA_OVERDRAFT_MS = 1000,
    QUOTA_GRACE_MS = 10000 /* see quota_is_overdrawn */
};

/* One row of broker.quotas. */
struct quota_rule {
    const char *client_id, *principal; /* exactly one is not NULL */
    int64_t rate[QUOTA_KINDS];         /* per second; 0: no limit */
};

/* A rule that is stored in the cluster. */
struct quota_stored {
    enum quota_by by;
    double rate[QUOTA_KINDS];   /* per second; 0: not set */
    char name[QUOTA_PAIR_SIZE]; /* a pair has QUOTA_CLIENT_ID */
    bool is_fallback;           /* of a client ID: a stored rate of the principal replaces it */
};

struct quota_conf {
    struct sti_option_rows rules; /* of struct quota_rule */
    int64_t window_ms, entities_max;
};

extern const struct sti_option *const quota_rule_options[];

struct quota_rules;
struct quota_entity;

struct quota_shard {
    pthread_mutex_t mu;
    struct quota_entity **slots; /* hash table; NULL until the first entity */
    struct list lru;             /* the entities, most recently used first */
    uint32_t count;
};

struct quota {
    const struct sti_host *host;
    _Atomic uint32_t active[QUOTA_KINDS]; /* bit 1 << enum quota_by: such a rule exists */
    struct quota_rules *_Atomic rules;    /* set by quota_set; read under the lock of a shard */
    pthread_mutex_t rules_mu; /* held while `rules` is replaced; before the locks of shards */
    uint32_t shard_max;       /* the most entities in a shard */
    struct quota_shard shards[QUOTA_BYS][QUOTA_SHARDS];
    struct sti_metric *throttled[QUOTA_BYS][QUOTA_KINDS], *entities, *evicted;
    /* Callback, set before the first check; NULL: there are no superusers. */
    bool (*is_superuser)(struct quota *q, const char *principal);
};

struct quota_refusal {
    enum quota_kind kind;
    enum quota_by by;
    double rate;
    uint32_t retry_after_ms; /* >= 1 */
    bool should_log;         /* true at most once in 10 s for each client */
};

/* Initialize a zeroed struct. Call quota_set before any check. */
void quota_init(struct quota *q, const struct sti_host *host);
/* Register the metrics. */
void quota_metrics(struct quota *q);
void quota_fini(struct quota *q);
/* Replace the rules; after an error the old rules stay. A client's throttle time is converted to
 * its new rate: if the rate doubles, the remaining wait halves.
 * @param conf  its rules are borrowed until the next quota_set or quota_fini returns
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int quota_set(struct quota *q, const struct quota_conf *conf, struct sti_err *err);
/* Replace the stored rules, after the first quota_set.
 * @param stored  given */
void quota_store(struct quota *q, struct quota_stored *stored, size_t count);
/* Call `visit` for each configured rule, and then for each stored one. The rule is borrowed.
 * `visit` runs under rules_mu. */
void quota_each(struct quota *q,
                void (*visit)(void *arg, const struct quota_stored *rule, bool is_configured),
                void *arg);
/* Check the rules without using them. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int quota_check(const struct quota_conf *conf, struct sti_err *err);

/* Check the quotas of the request's client ID and principal, then charge `amount` to both. A
 * request with STI_REQUEST_DELAY gets a delay, also from quota_charge. It is refused only by a
 * quota that is overdrawn by QUOTA_OVERDRAFT_MS: a new connection does not evade a delay.
 * @return false if one is exceeded; `refusal` is then filled, and nothing is charged */
bool quota_take(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                uint64_t amount, uint64_t now_us, struct quota_refusal *refusal);
/* True if a quota is overdrawn by more than QUOTA_GRACE_MS; `refusal` is then filled. This is the
 * check for work that must go on while the client's other requests keep the bucket empty. */
bool quota_is_overdrawn(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                        uint64_t now_us, struct quota_refusal *refusal);
/* Charge `amount` without a check. This is for an amount that is known only after the request.
 * @return the time for which the client is now over the quota, in ms; 0 if it is not */
uint32_t quota_charge(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                      uint64_t amount, uint64_t now_us);
/* Returns the amount that the request may still use, or UINT64_MAX if it is unlimited. */
uint64_t quota_left(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                    uint64_t now_us);

/* Returns the configuration key of a kind, such as "produce_bytes_per_s". */
const char *quota_kind_name(enum quota_kind kind);

/* True if any rule limits this kind. */
static inline bool quota_active(const struct quota *q, enum quota_kind kind)
{
    return atomic_load_explicit(&q->active[kind], memory_order_relaxed) != 0;
}

/* Measures work for QUOTA_TIME. It has copies of the names, because the work may end the
 * request. */
struct quota_timer {
    struct quota *quota; /* NULL: nothing is measured */
    uint64_t began_us;
    char principal[STI_PRINCIPAL_MAX + 1], client_id[QUOTA_NAME_MAX + 1];
};

/* Call these around work that a fair queue or a coordinator does for a request. They read no clock
 * unless a rule limits time. A request that is NULL or has no principal is not measured. */
void quota_timer_start(struct quota_timer *timer, struct quota *q,
                       const struct sti_request *request);
void quota_timer_stop(const struct quota_timer *timer);

#endif /* STREAMIT_BROKER_LIMITS_QUOTA_H */
