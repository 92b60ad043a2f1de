/* quota.h -- quotas: how many bytes and requests per second one client may use.
 *
 * A rule limits a client ID or a principal. The rule "*" applies to each one that has no rule of
 * its own, separately. A request must be within the quotas of its client ID and of its principal.
 *
 * Each quota is a token bucket. It holds what the rate yields within the window, and is full at
 * first. A request is accepted while the bucket is not empty, and then takes as much as it needs,
 * even more than the bucket holds: a batch larger than the bucket only delays the next one. The
 * delay is limited to QUOTA_DEBT_MAX_MS.
 *
 * Cost. Without rules: one relaxed load. With rules: a hash and one of 64 locks, for the client ID
 * and for the principal.
 *
 * Memory. Buckets are kept for at most quota_entities_max client IDs, and as many principals. Then
 * the one that was idle for longest is forgotten; it starts with a full bucket when it returns.
 * Clients can choose their ID, so only a quota on principals holds against malicious clients.
 *
 * Threads. Everything but init, fini and set may be called by any thread at any time.
 */
#ifndef STREAMIT_BROKER_LIMITS_QUOTA_H
#define STREAMIT_BROKER_LIMITS_QUOTA_H

#include <pthread.h>
#include <stdatomic.h>

#include "lib/base/list.h"
#include "streamit/option.h"
#include "streamit/plugin.h"
#include "streamit/request.h"

enum quota_kind {
    QUOTA_PRODUCE_BYTES = 0,
    QUOTA_FETCH_BYTES = 1,
    QUOTA_REQUESTS = 2,
    QUOTA_KINDS = 3
};

enum quota_by { QUOTA_CLIENT_ID = 0, QUOTA_PRINCIPAL = 1, QUOTA_BYS = 2 };

enum { QUOTA_SHARDS = 64, QUOTA_NAME_MAX = 255, QUOTA_DEBT_MAX_MS = 86400000 };

/* One row of broker.quotas. */
struct quota_rule {
    const char *client_id, *principal; /* one of them is NULL */
    int64_t rate[QUOTA_KINDS];         /* per second; 0: no limit */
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
    struct quota_entity **slots; /* by hash; NULL until the first entity */
    struct list lru;             /* the entities, most recently used first */
    uint32_t count;
};

struct quota {
    const struct sti_host *host;
    _Atomic uint32_t active[QUOTA_KINDS]; /* bit 1 << enum quota_by: there is such a rule */
    struct quota_rules *_Atomic rules;    /* never NULL after the first set; used under a lock */
    uint32_t shard_max;                   /* entities of a shard */
    struct quota_shard shards[QUOTA_BYS][QUOTA_SHARDS];
    struct sti_metric *throttled[QUOTA_BYS][QUOTA_KINDS], *entities, *evicted;
};

struct quota_refusal {
    enum quota_kind kind;
    enum quota_by by;
    int64_t rate;
    uint32_t retry_after_ms; /* >= 1 */
    bool should_log;         /* should be logged: not more often than every 10 s per client */
};

void quota_init(struct quota *q, const struct sti_host *host);
void quota_metrics(struct quota *q);
void quota_fini(struct quota *q);
/* Replace the rules. If this fails, the old ones stay. After a client's rate was doubled, it waits
 * for half the time.
 * @param conf  its rules are used until the next call of quota_set or quota_fini has returned
 * @return STI_OK, STI_E_CONFIG, STI_E_NO_MEMORY */
int quota_set(struct quota *q, const struct quota_conf *conf, struct sti_err *err);
/* Check the rules without using them. @return STI_OK, STI_E_CONFIG */
int quota_check(const struct quota_conf *conf, struct sti_err *err);

/* Check the quotas of the request's client ID and principal, then use `amount` of both.
 * @return false: over quota, and nothing was used */
bool quota_take(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                uint64_t amount, uint64_t now_us, struct quota_refusal *refusal);
/* Use `amount` without a check, when it is known only afterwards. */
void quota_charge(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                  uint64_t amount, uint64_t now_us);
/* How much is left; UINT64_MAX: no limit. */
uint64_t quota_left(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                    uint64_t now_us);

/* "produce_bytes_per_s" */
const char *quota_kind_name(enum quota_kind kind);

static inline bool quota_active(const struct quota *q, enum quota_kind kind)
{
    return atomic_load_explicit(&q->active[kind], memory_order_relaxed) != 0;
}

#endif /* STREAMIT_BROKER_LIMITS_QUOTA_H */
