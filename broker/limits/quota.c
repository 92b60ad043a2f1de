/* quota.c -- the rules, token buckets and table of clients behind quotas.
 *
 * A bucket is one number: the time at which it will be full again. A charge moves that time forward
 * by amount / rate. The bucket is empty when the time is a whole window or more in the future. So
 * no timer refills buckets, and idle clients cost nothing. Times are monotonic, in nanoseconds.
 *
 * Rules are immutable; a reload replaces all of them. They are read only under the lock of a shard,
 * so the old rules can be freed after each shard was locked once. A client gets its new rule with
 * its next request.
 */
#include "broker/limits/quota.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/hash.h"
#include "lib/base/principal.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"
#include "streamit/option_row.h"
#include "streamit/status.h"

enum { SLOTS_MIN = 16, LOG_INTERVAL_S = 10, US_PER_PERCENT = 10000 };

#define NS_PER_S        1000000000u
#define THROTTLE_MAX_NS ((uint64_t)QUOTA_THROTTLE_MAX_MS * 1000000u)
#define RATE_MAX        INT64_C(1000000000000)
#define ANY             "*"

/* ---- options -------------------------------------------------------------------------------- */

#define CONF struct quota_rule
const struct sti_option *const quota_rule_options[] = {
    STI_OPTION_STRING(CONF, "client_id", client_id, NULL, 0, QUOTA_NAME_MAX,
                      "Client ID to limit, or \"*\": each client ID without a row of its own.",
                      .flags = STI_OPT_RELOADABLE),
    STI_OPTION_STRING(CONF, "principal", principal, NULL, 0, QUOTA_NAME_MAX,
                      "Principal to limit, or \"*\": each principal without a row of its own.",
                      .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "produce_bytes_per_s", rate[QUOTA_PRODUCE_BYTES], "0", 0, RATE_MAX,
                   "bytes",
                   "Bytes of record batches that a client may produce per second, including what "
                   "its joins, commits and deletions of records write; 0: no limit.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "fetch_bytes_per_s", rate[QUOTA_FETCH_BYTES], "0", 0, RATE_MAX, "bytes",
                   "Bytes of record batches that a client may fetch per second; 0: no limit.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "requests_per_s", rate[QUOTA_REQUESTS], "0", 0, RATE_MAX, NULL,
                   "Requests of any kind that a client may send per second; 0: no limit.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "request_percentage", rate[QUOTA_TIME], "0", 0, 1000000, "%",
                   "Time that the threads of a node may work for a client, in percent of one "
                   "thread; 0: no limit.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(CONF, "controller_mutation_rate", rate[QUOTA_MUTATIONS], "0", 0, RATE_MAX, NULL,
                   "Partitions that a client may create or delete per second. A change of a "
                   "topic's settings counts as one; 0: no limit.",
                   .flags = STI_OPT_RELOADABLE),
    NULL};

const char *quota_kind_name(enum quota_kind kind)
{
    static const char *const names[QUOTA_KINDS] = {"produce_bytes_per_s", "fetch_bytes_per_s",
                                                   "requests_per_s", "request_percentage",
                                                   "controller_mutation_rate"};
    return names[kind];
}

/* ---- rules ---------------------------------------------------------------------------------- */

struct quota_rules {
    uint64_t generation, window_ns;
    struct sti_option_rows rows; /* of struct quota_rule */
    struct quota_stored *stored; /* freed when it is replaced */
    size_t stored_count;
    bool has_pairs;
};

static const char *rule_name(const struct quota_rule *rule, enum quota_by by)
{
    return by == QUOTA_CLIENT_ID ? rule->client_id : rule->principal;
}

/* @return NULL if no row has exactly this name */
static const struct quota_rule *row_find(const struct sti_option_rows *rows, enum quota_by by,
                                         const char *name)
{
    for (size_t i = 0; i < rows->count; i++) {
        const char *own = rule_name(rows->rows[i], by);
        if (own != NULL && strcmp(own, name) == 0) {
            return rows->rows[i];
        }
    }
    return NULL;
}

/* Returns the rule for a name, else the rule "*", else NULL. */
static const struct quota_rule *rule_for(const struct sti_option_rows *rows, enum quota_by by,
                                         const char *name)
{
    const struct quota_rule *rule = row_find(rows, by, name);
    if (rule == NULL && by == QUOTA_PRINCIPAL && strcmp(name, STI_PRINCIPAL_ANONYMOUS) == 0) {
        rule = row_find(rows, by, PRINCIPAL_KAFKA_ANONYMOUS);
    }
    return rule != NULL ? rule : row_find(rows, by, ANY);
}

struct stored_key {
    enum quota_by by;
    const char *name;
};

static int compare_stored(const void *a, const void *b)
{
    const struct stored_key *key = a;
    const struct quota_stored *stored = b;
    if (key->by != stored->by) {
        return (int)key->by - (int)stored->by;
    }
    return strcmp(key->name, stored->name);
}

static int order_stored(const void *a, const void *b)
{
    const struct quota_stored *first = a;
    return compare_stored(&(struct stored_key){first->by, first->name}, b);
}

/* @return NULL if the name has no stored rule */
static const struct quota_stored *stored_find(const struct quota_rules *rules, enum quota_by by,
                                              const char *name)
{
    if (rules->stored_count == 0) {
        return NULL;
    }

    const struct stored_key key = {by, name};
    return bsearch(&key, rules->stored, rules->stored_count, sizeof *rules->stored, compare_stored);
}

static const struct quota_stored *pair_find(const struct quota_rules *rules, const char *principal,
                                            const char *client_id)
{
    char name[QUOTA_PAIR_SIZE];
    (void)snprintf(name, sizeof name, "%s\t%s", principal, client_id);
    return stored_find(rules, QUOTA_CLIENT_ID, name);
}

/* Returns a bit for each kind that a stored rule limits. It may be NULL. */
static uint32_t kinds_of(const struct quota_stored *stored)
{
    uint32_t kinds = 0;
    for (int k = 0; stored != NULL && k < QUOTA_KINDS; k++) {
        kinds |= stored->rate[k] > 0 ? 1u << k : 0;
    }
    return kinds;
}

/* Overwrite the rates that a stored rule has, except those of some kinds. It may be NULL.
 * @return the kinds that were set */
static uint32_t stored_apply(const struct quota_stored *stored, uint32_t except,
                             double rate[QUOTA_KINDS])
{
    uint32_t kinds = kinds_of(stored) & ~except;
    for (int k = 0; stored != NULL && k < QUOTA_KINDS; k++) {
        if ((kinds & 1u << k) != 0) {
            rate[k] = MIN(stored->rate[k], (double)RATE_MAX);
        }
    }
    return kinds;
}

/* Overwrite the rates that are stored for a name. @return false if none applies */
static bool name_apply(const struct quota_rules *rules, enum quota_by by, const char *name,
                       const char *principal, double rate[QUOTA_KINDS])
{
    const struct quota_stored *stored = stored_find(rules, by, name);
    uint32_t replaced = 0;

    if (stored != NULL && stored->is_fallback) {
        replaced = kinds_of(stored_find(rules, QUOTA_PRINCIPAL, principal)) |
                   kinds_of(stored_find(rules, QUOTA_PRINCIPAL, ANY));
    }
    return stored_apply(stored, replaced, rate) != 0;
}

/* Find the rates of a name. @return false if no rule applies to it */
static bool rates_for(const struct quota_rules *rules, enum quota_by by, const char *name,
                      const char *principal, double rate[QUOTA_KINDS])
{
    const struct quota_rule *rule = rule_for(&rules->rows, by, name);
    bool is_default = rule == NULL || strcmp(rule_name(rule, by), ANY) == 0;

    /* A plugin works for all clients, so a rate that is meant for each of them would starve it. */
    bool takes_defaults = !principal_is_plugin(principal);
    bool found = rule != NULL && (takes_defaults || !is_default);
    for (int k = 0; k < QUOTA_KINDS; k++) {
        rate[k] = found ? (double)rule->rate[k] : 0;
    }

    if (is_default && takes_defaults) {
        found |= name_apply(rules, by, ANY, principal, rate);
    }
    return name_apply(rules, by, name, principal, rate) || found;
}

/* Overwrite the rates of a client ID with those of its pairs. @return the kinds that were set */
static uint32_t pairs_apply(const struct quota_rules *rules, const char *principal,
                            const char *client_id, double rate[QUOTA_KINDS])
{
    /* The principal's own rule comes before the defaults. A configured one covers all kinds. */
    const struct quota_rule *rule = rule_for(&rules->rows, QUOTA_PRINCIPAL, principal);
    bool is_configured = rule != NULL && strcmp(rule->principal, ANY) != 0;
    uint32_t own = is_configured ? ~0u : kinds_of(stored_find(rules, QUOTA_PRINCIPAL, principal));
    if (principal_is_plugin(principal)) {
        own = ~0u; /* see rates_for */
    }

    uint32_t kinds = stored_apply(pair_find(rules, ANY, ANY), own, rate);
    kinds |= stored_apply(pair_find(rules, ANY, client_id), own, rate);
    kinds |= stored_apply(pair_find(rules, principal, ANY), 0, rate);
    kinds |= stored_apply(pair_find(rules, principal, client_id), 0, rate);
    return kinds;
}

/* Principals have the form TYPE:NAME. Unlike ACL rules, quotas have no wildcard for one type. */
static bool matches_somebody(const char *principal)
{
    const char *colon = strchr(principal, ':');
    return strcmp(principal, ANY) == 0 || (colon != NULL && strcmp(colon + 1, ANY) != 0);
}

int quota_check(const struct quota_conf *conf, struct sti_err *err)
{
    for (size_t i = 0; i < conf->rules.count; i++) {
        const struct quota_rule *rule = conf->rules.rows[i];
        if ((rule->client_id == NULL) == (rule->principal == NULL)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "broker.quotas: row %zu: expected either client_id or principal",
                               i + 1);
        }
        if (rule->principal != NULL && !matches_somebody(rule->principal)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "broker.quotas: row %zu: principal \"%.100s\" matches nobody: write "
                               "\"User:NAME\", \"Cert:NAME\" or \"*\"",
                               i + 1, rule->principal);
        }

        enum quota_by by = rule->client_id != NULL ? QUOTA_CLIENT_ID : QUOTA_PRINCIPAL;
        if (rule_for(&conf->rules, by, rule_name(rule, by)) != rule) {
            return sti_err_set(
                err, STI_E_CONFIG, "broker.quotas: row %zu: %s \"%.100s\" is listed twice", i + 1,
                by == QUOTA_CLIENT_ID ? "client_id" : "principal", rule_name(rule, by));
        }
    }

    return STI_OK;
}

/* ---- entities: the client IDs and principals whose usage is tracked ------------------------- */

struct quota_entity {
    struct quota_entity *next; /* in its hash slot */
    struct list_node lru;      /* in shard->lru */
    uint64_t generation;       /* of the rules that gave `rate` */
    uint64_t hash;
    uint64_t full_ns[QUOTA_KINDS];   /* when the bucket is full again */
    double rate[QUOTA_KINDS];        /* the rate on which full_ns is based */
    uint64_t logged_us[QUOTA_KINDS]; /* when a refusal was last logged; 0: never */
    uint32_t pair_kinds;             /* a bit for each rate that is that of a pair */
    char name[];
};

static size_t slot_mask(const struct quota *q)
{
    size_t slots = SLOTS_MIN;
    while (slots < q->shard_max) {
        slots *= 2;
    }
    return slots - 1;
}

static void entity_drop(struct quota *q, struct quota_shard *shard, struct quota_entity *e)
{
    STI_ASSERT_LOCKED(&shard->mu);
    STI_ASSERT(shard->count > 0);

    struct quota_entity **at = &shard->slots[(e->hash >> 8) & slot_mask(q)];
    while (*at != e) {
        at = &(*at)->next;
    }

    *at = e->next;
    list_remove(&e->lru);
    shard->count--;
    free(e);
}

/* Add an entity, and evict the least recently used one if the shard is full. Returns NULL if out of
 * memory; the request is then not limited. */
static struct quota_entity *entity_new(struct quota *q, struct quota_shard *shard, const char *name,
                                       size_t len, uint64_t hash)
{
    if (shard->slots == NULL) {
        shard->slots = calloc(slot_mask(q) + 1, sizeof(struct quota_entity *));
    }

    struct quota_entity *e = shard->slots == NULL ? NULL : calloc(1, sizeof *e + len + 1);
    if (e == NULL) {
        return NULL;
    }

    if (shard->count >= q->shard_max) {
        entity_drop(q, shard, LIST_OBJECT(list_last(&shard->lru), struct quota_entity, lru));
        sti_metric_add(q->evicted, 1);
        sti_metric_sub(q->entities, 1);
    }

    struct quota_entity **slot = &shard->slots[(hash >> 8) & slot_mask(q)];
    memcpy(e->name, name, len);
    e->hash = hash;
    e->next = *slot;
    *slot = e;
    list_push_front(&shard->lru, &e->lru);
    shard->count++;
    sti_metric_add(q->entities, 1);
    return e;
}

/* Give an entity its rates from the current rules, and convert its throttle time to them. */
static void entity_apply_rule(struct quota_entity *e, const struct quota_rules *rules,
                              const double rates[QUOTA_KINDS], uint64_t now_ns)
{
    e->generation = rules->generation;
    for (int k = 0; k < QUOTA_KINDS; k++) {
        double rate = rates[k];
        if (rate <= 0 || e->rate[k] <= 0 || e->full_ns[k] <= now_ns) {
            e->full_ns[k] = now_ns;
        } else if (rate < e->rate[k] || rate > e->rate[k]) {
            double throttle_ns = (double)(e->full_ns[k] - now_ns) * e->rate[k] / rate;
            e->full_ns[k] = now_ns + (throttle_ns < (double)THROTTLE_MAX_NS ? (uint64_t)throttle_ns
                                                                            : THROTTLE_MAX_NS);
        }
        e->rate[k] = rate;
    }
}

/* Find or create the entity of a name, update its rule, and mark it as most recently used.
 * @return NULL if it is not tracked, because no rule applies to it
 * @locks shard->mu held */
static struct quota_entity *entity_use(struct quota *q, const struct quota_rules *rules,
                                       struct quota_shard *shard, enum quota_by by,
                                       const char *principal, const char *name, size_t len,
                                       uint64_t hash, uint64_t now_ns)
{
    STI_ASSERT_LOCKED(&shard->mu);
    struct quota_entity *e = shard->slots == NULL ? NULL : shard->slots[(hash >> 8) & slot_mask(q)];
    while (e != NULL && (e->hash != hash || strcmp(e->name, name) != 0)) {
        e = e->next;
    }

    if (e == NULL || e->generation != rules->generation) {
        double rates[QUOTA_KINDS];
        bool found = rates_for(rules, by, name, principal, rates);
        uint32_t pair_kinds = 0;
        if (by == QUOTA_CLIENT_ID && rules->has_pairs) {
            pair_kinds = pairs_apply(rules, principal, name, rates);
        }

        if (e == NULL && (found || pair_kinds != 0)) {
            e = entity_new(q, shard, name, len, hash);
        }
        if (e == NULL) {
            return NULL;
        }

        e->pair_kinds = pair_kinds;
        entity_apply_rule(e, rules, rates, now_ns);
    }

    list_remove(&e->lru);
    list_push_front(&shard->lru, &e->lru);
    return e;
}

/* ---- buckets -------------------------------------------------------------------------------- */

/* The buckets of one client ID or principal. */
struct bucket {
    struct quota_shard *shard;
    struct quota_entity *entity;
    uint64_t window_ns, now_ns;
    bool is_pair; /* it has the rate of a pair, so the bucket of the principal does not count */
};

/* Find the bucket that limits a request by client ID or by principal. Returns false if there is
 * none. Otherwise the caller must unlock b->shard->mu. */
static bool bucket_lock(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                        enum quota_by by, uint64_t now_us, struct bucket *b)
{
    if ((atomic_load_explicit(&q->active[kind], memory_order_relaxed) & (1u << by)) == 0) {
        return false;
    }

    char buffer[STI_PRINCIPAL_MAX + 1];
    const char *principal = "";
    if (request != NULL && request->principal != NULL) {
        principal = principal_without_subject(request->principal, buffer);
    }

    bool limits_every_request = kind == QUOTA_TIME || kind == QUOTA_REQUESTS;
    if (limits_every_request && q->is_superuser != NULL && q->is_superuser(q, principal)) {
        return false;
    }

    const char *name = by == QUOTA_CLIENT_ID && request != NULL ? request->client_id : principal;
    if (name == NULL) {
        name = "";
    }

    size_t len = strlen(name);
    uint64_t seed = HASH64_INIT;

    if (by == QUOTA_CLIENT_ID) {
        seed = hash64_text(seed, principal); /* nobody can use up another's bucket */
    }

    /* The shard decides which client is evicted, so it is the same in every run. */
    uint64_t shard = hash64_bytes(seed, name, len);
    uint64_t hash = siphash_slot(seed, name, len);
    b->shard = &q->shards[by][(shard ^ shard >> 32) % QUOTA_SHARDS];
    b->now_ns = now_us * 1000u;

    pthread_mutex_lock(&b->shard->mu);
    const struct quota_rules *rules = atomic_load_explicit(&q->rules, memory_order_acquire);
    b->window_ns = rules->window_ns;

    b->entity = entity_use(q, rules, b->shard, by, principal, name, len, hash, b->now_ns);
    if (b->entity == NULL || b->entity->rate[kind] <= 0) {
        pthread_mutex_unlock(&b->shard->mu);
        return false;
    }

    b->is_pair = (b->entity->pair_kinds & 1u << kind) != 0;
    return true;
}

static bool bucket_empty(const struct bucket *b, enum quota_kind kind)
{
    return b->entity->full_ns[kind] >= b->now_ns + b->window_ns;
}

/* How long the bucket stays empty; 0 if it is not empty. */
static uint32_t bucket_wait_ms(const struct bucket *b, enum quota_kind kind)
{
    if (!bucket_empty(b, kind)) {
        return 0;
    }
    return (uint32_t)((b->entity->full_ns[kind] - b->window_ns - b->now_ns) / 1000000u + 1u);
}

/* How long the bucket stays overdrawn. A delayed client is served even if it is still empty. */
static uint32_t bucket_delay_ms(const struct bucket *b, enum quota_kind kind)
{
    if (!bucket_empty(b, kind)) {
        return 0;
    }
    return (uint32_t)howmany(b->entity->full_ns[kind] - b->window_ns - b->now_ns, 1000000u);
}

static double amount_per_s(const struct bucket *b, enum quota_kind kind)
{
    return b->entity->rate[kind] * (kind == QUOTA_TIME ? US_PER_PERCENT : 1);
}

static uint64_t cost_ns(const struct bucket *b, enum quota_kind kind, uint64_t amount)
{
    double cost = (double)amount * NS_PER_S / amount_per_s(b, kind);
    return cost < (double)THROTTLE_MAX_NS ? (uint64_t)(cost + 0.5) : THROTTLE_MAX_NS;
}

static void bucket_use(struct bucket *b, enum quota_kind kind, uint64_t amount)
{
    uint64_t *full = &b->entity->full_ns[kind];
    uint64_t throttle_max_ms =
        kind == QUOTA_TIME ? QUOTA_TIME_THROTTLE_MAX_MS : QUOTA_THROTTLE_MAX_MS;
    uint64_t latest_ns = b->now_ns + b->window_ns + throttle_max_ms * 1000000u;

    *full = MAX(*full, b->now_ns) + cost_ns(b, kind, amount);
    *full = MIN(*full, latest_ns);
}

static void bucket_refuse(struct bucket *b, enum quota_by by, enum quota_kind kind, uint64_t now_us,
                          struct quota_refusal *out)
{
    struct quota_entity *e = b->entity;

    *out = (struct quota_refusal){
        .kind = kind, .by = by, .rate = e->rate[kind], .retry_after_ms = bucket_wait_ms(b, kind)};

    out->should_log = e->logged_us[kind] == 0 ||
                      now_us >= e->logged_us[kind] + LOG_INTERVAL_S * UINT64_C(1000000);
    if (out->should_log) {
        e->logged_us[kind] = now_us;
    }
}

/* Make it visible that a quota has refused or delayed a request. @locks none */
static void report(struct quota *q, const struct sti_request *request,
                   const struct quota_refusal *refusal)
{
    sti_metric_add(q->throttled[refusal->by][refusal->kind], 1);
    if (!refusal->should_log || request == NULL) {
        return;
    }

    char limit[32], option[64];
    (void)snprintf(option, sizeof option, "quota %s", quota_kind_name(refusal->kind));
    sti_limit_reached(q->host, option,
                      refusal->by == QUOTA_CLIENT_ID ? request->client_id : request->principal);
    (void)snprintf(limit, sizeof limit, "%.15g", refusal->rate);
    sti_log(q->host, STI_LOG_INFO, "quota_exceeded", "throttled a client that is over its quota",
            STI_F_STR("quota", quota_kind_name(refusal->kind)), STI_F_STR("limit", limit),
            STI_F_UINT("retry_after_ms", refusal->retry_after_ms),
            STI_F_STR("client_id", request->client_id), STI_F_STR("principal", request->principal),
            STI_F_STR("peer", request->peer), STI_F_STR("trace_id", request->trace_id));
}

/* Raise the throttle time of a request with STI_REQUEST_DELAY. @return true if it had none */
static bool delay_raise(const struct sti_request *request, uint32_t ms)
{
    uint32_t seen = __atomic_load_n(request->delay_ms, __ATOMIC_RELAXED);
    while (seen < ms && !__atomic_compare_exchange_n(request->delay_ms, &seen, ms, true,
                                                     __ATOMIC_RELAXED, __ATOMIC_RELAXED)) {
    }
    return seen == 0;
}

/* True if a bucket of the request is overdrawn by `overdraft_ms` or more. */
static bool is_overdrawn(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                         uint64_t overdraft_ms, uint64_t now_us, struct quota_refusal *refusal)
{
    struct bucket b = {0};

    for (enum quota_by by = 0; by < QUOTA_BYS && !b.is_pair; by++) {
        if (bucket_lock(q, request, kind, by, now_us, &b)) {
            if (b.entity->full_ns[kind] >= b.now_ns + b.window_ns + overdraft_ms * 1000000u) {
                bucket_refuse(&b, by, kind, now_us, refusal);
                pthread_mutex_unlock(&b.shard->mu);
                report(q, request, refusal);
                return true;
            }
            pthread_mutex_unlock(&b.shard->mu);
        }
    }
    return false;
}

bool quota_take(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                uint64_t amount, uint64_t now_us, struct quota_refusal *refusal)
{
    bool delays = sti_request_delays(request);
    if (is_overdrawn(q, request, kind, delays ? QUOTA_OVERDRAFT_MS : 0, now_us, refusal)) {
        return false;
    }
    if (amount > 0 || delays) {
        quota_charge(q, request, kind, amount, now_us);
    }
    return true;
}

bool quota_is_overdrawn(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                        uint64_t now_us, struct quota_refusal *refusal)
{
    return is_overdrawn(q, request, kind, QUOTA_GRACE_MS, now_us, refusal);
}

uint32_t quota_charge(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                      uint64_t amount, uint64_t now_us)
{
    uint32_t longest_ms = 0;
    struct bucket b = {0};

    for (enum quota_by by = 0; by < QUOTA_BYS && !b.is_pair; by++) {
        if (!bucket_lock(q, request, kind, by, now_us, &b)) {
            continue;
        }

        struct quota_refusal refusal;
        bucket_use(&b, kind, amount);
        uint32_t ms =
            sti_request_delays(request) ? bucket_delay_ms(&b, kind) : bucket_wait_ms(&b, kind);

        /* A transport mutes a client that is far over its time, even if it makes no call. */
        bool acts = sti_request_delays(request) ? ms > 0 && delay_raise(request, ms)
                                                : kind == QUOTA_TIME && ms > QUOTA_OVERDRAFT_MS;
        if (acts) {
            bucket_refuse(&b, by, kind, now_us, &refusal);
        }
        pthread_mutex_unlock(&b.shard->mu);

        if (acts) {
            report(q, request, &refusal);
        }
        longest_ms = MAX(longest_ms, ms);
    }

    return longest_ms;
}

void quota_timer_start(struct quota_timer *timer, struct quota *q,
                       const struct sti_request *request)
{
    timer->quota = NULL;
    if (!quota_active(q, QUOTA_TIME)) {
        return;
    }
    if (request == NULL || request->principal == NULL || request->principal[0] == '\0') {
        return;
    }

    /* The names are copied, because the request may be freed before the timer stops. */
    (void)snprintf(timer->principal, sizeof timer->principal, "%s", request->principal);
    (void)snprintf(timer->client_id, sizeof timer->client_id, "%s",
                   request->client_id != NULL ? request->client_id : "");
    timer->quota = q;
    timer->began_us = sti_now_us(q->host);
}

void quota_timer_stop(const struct quota_timer *timer)
{
    if (timer->quota != NULL) {
        const struct sti_request client = {.struct_size = sizeof client,
                                           .principal = timer->principal,
                                           .client_id = timer->client_id};
        uint64_t now_us = sti_now_us(timer->quota->host);
        quota_charge(timer->quota, &client, QUOTA_TIME, now_us - timer->began_us, now_us);
    }
}

uint64_t quota_left(struct quota *q, const struct sti_request *request, enum quota_kind kind,
                    uint64_t now_us)
{
    uint64_t smallest = UINT64_MAX;
    struct bucket b = {0};

    for (enum quota_by by = 0; by < QUOTA_BYS && !b.is_pair; by++) {
        if (bucket_lock(q, request, kind, by, now_us, &b)) {
            /* A bucket stores the time at which it is full again, and not its content. */
            uint64_t full_ns = b.entity->full_ns[kind];
            uint64_t left_ns = b.window_ns;
            if (bucket_empty(&b, kind)) {
                left_ns = 0;
            } else if (full_ns > b.now_ns) {
                left_ns -= full_ns - b.now_ns;
            }

            double left = (double)left_ns * amount_per_s(&b, kind) / NS_PER_S;
            smallest = MIN(smallest, (uint64_t)left);
            pthread_mutex_unlock(&b.shard->mu);
        }
    }

    return smallest;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

void quota_init(struct quota *q, const struct sti_host *host)
{
    q->host = host;
    pthread_mutex_init(&q->rules_mu, NULL);

    for (int by = 0; by < QUOTA_BYS; by++) {
        for (int i = 0; i < QUOTA_SHARDS; i++) {
            pthread_mutex_init(&q->shards[by][i].mu, NULL);
        }
    }
}

void quota_metrics(struct quota *q)
{
    static const char *const by_names[QUOTA_BYS] = {"client_id", "principal"};
    const struct sti_host *host = q->host;
    for (int by = 0; by < QUOTA_BYS; by++) {
        for (int k = 0; k < QUOTA_KINDS; k++) {
            char labels[64];
            (void)snprintf(labels, sizeof labels, "quota=\"%s\",by=\"%s\"",
                           quota_kind_name((enum quota_kind)k), by_names[by]);
            q->throttled[by][k] = host->metric(
                host->ctx, STI_METRIC_COUNTER, "streamit_quota_throttled_total", labels,
                "Requests delayed or refused because a client was over its quota");
        }
    }

    q->entities = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_quota_entities", NULL,
                               "Client IDs and principals whose usage is tracked");
    q->evicted = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_quota_evictions_total", NULL,
                              "Client IDs and principals forgotten because too many are in use");
}

void quota_fini(struct quota *q)
{
    for (int by = 0; by < QUOTA_BYS; by++) {
        for (int i = 0; i < QUOTA_SHARDS; i++) {
            struct quota_shard *shard = &q->shards[by][i];
            LIST_FOR_EACH_SAFE (e, &shard->lru, struct quota_entity, lru) {
                free(e);
            }
            free(shard->slots);
            pthread_mutex_destroy(&shard->mu);
        }
    }

    struct quota_rules *rules = atomic_load(&q->rules);
    if (rules != NULL) {
        free(rules->stored);
    }

    free(rules);
    pthread_mutex_destroy(&q->rules_mu);
}

/* Wait until no thread uses the rules that were replaced. */
static void wait_for_readers(struct quota *q)
{
    for (int by = 0; by < QUOTA_BYS; by++) {
        for (int i = 0; i < QUOTA_SHARDS; i++) {
            pthread_mutex_lock(&q->shards[by][i].mu);
            pthread_mutex_unlock(&q->shards[by][i].mu);
        }
    }
}

/* Replace the rules by a copy of `next`. @locks q->rules_mu held */
static void rules_replace(struct quota *q, struct quota_rules next)
{
    STI_ASSERT_LOCKED(&q->rules_mu);
    uint32_t active[QUOTA_KINDS] = {0};

    struct quota_rules *old = atomic_load(&q->rules);
    struct quota_rules *rules = xmalloc(sizeof *rules);
    *rules = next;
    rules->generation++;

    for (int k = 0; k < QUOTA_KINDS; k++) {
        for (size_t i = 0; i < rules->rows.count; i++) {
            const struct quota_rule *rule = rules->rows.rows[i];
            enum quota_by by = rule->client_id != NULL ? QUOTA_CLIENT_ID : QUOTA_PRINCIPAL;
            if (rule->rate[k] != 0) {
                active[k] |= 1u << by;
            }
        }

        for (size_t i = 0; i < rules->stored_count; i++) {
            active[k] |= rules->stored[i].rate[k] <= 0 ? 0 : 1u << rules->stored[i].by;
        }
    }

    atomic_store(&q->rules, rules);
    for (int k = 0; k < QUOTA_KINDS; k++) {
        atomic_store(&q->active[k], active[k]);
    }

    wait_for_readers(q);
    free(old);
}

int quota_set(struct quota *q, const struct quota_conf *conf, struct sti_err *err)
{
    struct quota_rules next = {0};
    int rc = quota_check(conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    pthread_mutex_lock(&q->rules_mu);
    const struct quota_rules *old = atomic_load(&q->rules);
    if (old == NULL) { /* the size of the hash tables is fixed by the first configuration */
        q->shard_max = (uint32_t)((conf->entities_max + QUOTA_SHARDS - 1) / QUOTA_SHARDS);
    } else {
        next = *old;
    }

    next.window_ns = (uint64_t)conf->window_ms * 1000000u;
    next.rows = conf->rules;
    rules_replace(q, next);
    pthread_mutex_unlock(&q->rules_mu);
    return STI_OK;
}

static bool names_kafka_anonymous(const struct quota_stored *stored)
{
    bool has_principal =
        stored->by == QUOTA_PRINCIPAL || principal_qualifier(stored->name, NULL) != NULL;
    return has_principal && principal_equals(stored->name, PRINCIPAL_KAFKA_ANONYMOUS);
}

/* Give each rule for Kafka's name of anonymous clients a copy with their principal. The original
 * stays for a user of that name.
 * @return the array, which may have moved */
static struct quota_stored *anonymous_copy(struct quota_stored *stored, size_t *count)
{
    _Static_assert(sizeof PRINCIPAL_KAFKA_ANONYMOUS == sizeof STI_PRINCIPAL_ANONYMOUS,
                   "one name can overwrite the other");
    size_t given = *count, copies = 0;

    for (size_t i = 0; i < given; i++) {
        copies += names_kafka_anonymous(&stored[i]);
    }
    if (copies == 0) {
        return stored;
    }

    stored = xrealloc(stored, (given + copies) * sizeof *stored);
    for (size_t i = 0; i < given; i++) {
        if (names_kafka_anonymous(&stored[i])) {
            struct quota_stored *copy = &stored[(*count)++];
            *copy = stored[i];
            memcpy(copy->name, STI_PRINCIPAL_ANONYMOUS, sizeof STI_PRINCIPAL_ANONYMOUS - 1);
        }
    }
    return stored;
}

/* Merge the sorted rules that have the same name. Both must hold, so the lower rates stay.
 * @return the number of rules that are left */
static size_t duplicates_merge(struct quota_stored *stored, size_t count)
{
    size_t kept = 0;

    for (size_t i = 0; i < count; i++) {
        if (kept == 0 || order_stored(&stored[kept - 1], &stored[i]) != 0) {
            stored[kept++] = stored[i];
            continue;
        }

        double *rate = stored[kept - 1].rate;
        for (int k = 0; k < QUOTA_KINDS; k++) {
            if (stored[i].rate[k] > 0 && (rate[k] <= 0 || stored[i].rate[k] < rate[k])) {
                rate[k] = stored[i].rate[k];
            }
        }
    }
    return kept;
}

void quota_store(struct quota *q, struct quota_stored *stored, size_t count)
{
    bool has_pairs = false;
    for (size_t i = 0; i < count; i++) {
        has_pairs |= principal_qualifier(stored[i].name, NULL) != NULL;
    }

    if (count > 0) {
        stored = anonymous_copy(stored, &count);
        qsort(stored, count, sizeof *stored, order_stored);
        count = duplicates_merge(stored, count);
    }

    pthread_mutex_lock(&q->rules_mu);
    struct quota_rules next = *atomic_load(&q->rules);
    struct quota_stored *old = next.stored;
    next.stored = stored;
    next.stored_count = count;
    next.has_pairs = has_pairs;

    rules_replace(q, next);
    pthread_mutex_unlock(&q->rules_mu);

    free(old);
}

void quota_each(struct quota *q,
                void (*visit)(void *arg, const struct quota_stored *rule, bool is_configured),
                void *arg)
{
    pthread_mutex_lock(&q->rules_mu);
    const struct quota_rules *rules = atomic_load(&q->rules);

    for (size_t i = 0; i < rules->rows.count; i++) {
        const struct quota_rule *row = rules->rows.rows[i];
        struct quota_stored rule = {.by =
                                        row->client_id != NULL ? QUOTA_CLIENT_ID : QUOTA_PRINCIPAL};

        (void)snprintf(rule.name, sizeof rule.name, "%s", rule_name(row, rule.by));
        for (int k = 0; k < QUOTA_KINDS; k++) {
            rule.rate[k] = (double)row->rate[k];
        }
        visit(arg, &rule, true);
    }

    for (size_t i = 0; i < rules->stored_count; i++) {
        visit(arg, &rules->stored[i], false);
    }
    pthread_mutex_unlock(&q->rules_mu);
}
