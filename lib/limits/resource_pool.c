/* resource_pool.c -- a hash table of accounts, each with an atomic counter. */
#include "lib/limits/resource_pool.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/hash.h"
#include "lib/limits/client_key.h"
#include "streamit/minmax.h"

static bool has_reserve(const struct pool_limits *limits)
{
    return limits->per_client != 0 && limits->per_client < limits->total;
}

void pool_init(struct resource_pool *pool, const struct pool_limits *limits)
{
    *pool = (struct resource_pool){.limits = *limits, .small_max = UINT64_MAX};
    if (limits->firm_reserve && has_reserve(limits)) {
        pool->small_max = limits->per_client / POOL_SMALL_PART;
    }
    pthread_mutex_init(&pool->mu, NULL);
}

void pool_init_shared(struct resource_pool *pool, const struct sti_host *host,
                      const struct pool_limits *limits)
{
    struct pool_limits shared = *limits;

    shared.per_client =
        limits->per_client != 0 ? limits->per_client : pool_client_limit(host, limits->total);
    shared.per_client_option = pool->per_client_option;
    pool_init(pool, &shared);
    (void)snprintf(pool->per_client_option, sizeof pool->per_client_option,
                   "node.client_share_percent of %.128s", limits->total_option);
}

void pool_fini(struct resource_pool *pool)
{
    pool_unpublish(pool);
    for (unsigned i = 0; i < POOL_BUCKETS; i++) {
        STI_DEBUG_ASSERT(list_is_empty(&pool->buckets[i])); /* a leak does not justify a crash */
    }
    pthread_mutex_destroy(&pool->mu);
}

/* @param out_len  the length of the client, which has no terminating zero */
static inline const char *client_name_find(const struct sti_request *request, size_t *out_len)
{
    const char *name = request == NULL || request->principal == NULL ? "" : request->principal;
    const char *port = NULL;

    /* An anonymous client is known by its address. The port differs for each connection. */
    bool anonymous = name[0] == '\0' || strcmp(name, STI_PRINCIPAL_ANONYMOUS) == 0;
    if (anonymous && request != NULL && request->peer != NULL && request->peer[0] != '\0') {
        name = request->peer;
        port = strrchr(name, ':');
    }

    size_t len = port == NULL ? strlen(name) : (size_t)(port - name);
    *out_len = len < CLIENT_NAME_SIZE ? len : CLIENT_NAME_SIZE - 1;
    return name;
}

uint64_t client_key_of(const struct sti_request *request)
{
    size_t len;
    const char *name = client_name_find(request, &len);
    return client_key(name, len);
}

void client_name_of(const struct sti_request *request, char client[CLIENT_NAME_SIZE])
{
    size_t len;
    const char *name = client_name_find(request, &len);
    memcpy(client, name, len);
    client[len] = '\0';
}

/* @return NULL if memory has run out */
static struct pool_account *account_new(struct resource_pool *pool, const char *client)
{
    size_t size = strlen(client) + 1;
    struct pool_account *account = calloc(1, sizeof *account + size);
    if (account == NULL) {
        return NULL;
    }
    account->pool = pool;
    memcpy(account->owner, client, size);

    if (pool->limits.companion != NULL) {
        account->companion = pool_open(pool->limits.companion, client);
        if (account->companion == NULL) {
            free(account);
            return NULL;
        }
    }
    return account;
}

struct pool_account *pool_open(struct resource_pool *pool, const char *client)
{
    struct list *bucket = &pool->buckets[hash32_text(HASH32_INIT, client) % POOL_BUCKETS];
    struct pool_account *found = NULL;

    pthread_mutex_lock(&pool->mu);
    LIST_FOR_EACH (account, bucket, struct pool_account, node) {
        if (strcmp(account->owner, client) == 0) {
            found = account;
            break;
        }
    }

    if (found == NULL) {
        found = account_new(pool, client);
        if (found != NULL) {
            list_push_back(bucket, &found->node);
        }
    }

    if (found != NULL) {
        (void)pool_ref(found);
    }
    pthread_mutex_unlock(&pool->mu);
    return found;
}

struct pool_account *pool_ref(struct pool_account *account)
{
    atomic_fetch_add_explicit(&account->refs, 1, memory_order_relaxed);
    return account;
}

/* Drop what may be the last reference. This is not inlined, so that the others need no stack
 * frame. */
__attribute__((noinline)) static void close_last(struct pool_account *account)
{
    struct resource_pool *pool = account->pool;

    pthread_mutex_lock(&pool->mu);
    bool last = atomic_fetch_sub(&account->refs, 1) == 1;
    if (last) {
        list_remove(&account->node);
    }
    pthread_mutex_unlock(&pool->mu);

    if (last) {
        STI_DEBUG_ASSERT(pool_held(account) == 0); /* a leak does not justify a crash */
        pool_close(account->companion);
        free(account);
    }
}

void pool_close(struct pool_account *account)
{
    if (account == NULL) {
        return;
    }

    uint32_t refs = atomic_load(&account->refs);
    while (refs > 1) {
        if (atomic_compare_exchange_weak(&account->refs, &refs, refs - 1)) {
            return;
        }
    }
    close_last(account);
}

/* Add `amount` to a counter, unless it would exceed `limit`. A limit of 0 is no limit.
 * @param out_sum  the new value of the counter, on success */
static bool add_within(_Atomic uint64_t *counter, uint64_t amount, uint64_t limit,
                       uint64_t *out_sum)
{
    uint64_t now = atomic_load_explicit(counter, memory_order_relaxed);

    do {
        if (limit != 0 && (amount > limit || now > limit - amount)) {
            return false;
        }
    } while (!atomic_compare_exchange_weak_explicit(counter, &now, now + amount,
                                                    memory_order_relaxed, memory_order_relaxed));

    *out_sum = now + amount;
    return true;
}

/* Count the last `amount` of a client that now holds `held` in pool->excess. */
static inline void excess_add(struct resource_pool *pool, uint64_t held, uint64_t amount)
{
    if (held > pool->small_max) {
        atomic_fetch_add_explicit(&pool->excess, MIN(amount, held - pool->small_max),
                                  memory_order_relaxed);
    }
}

/* Subtract from an account and from pool->excess, but not from pool->used. */
static inline void account_sub(struct pool_account *account, uint64_t amount)
{
    struct resource_pool *pool = account->pool;
    uint64_t held = atomic_fetch_sub_explicit(&account->used, amount, memory_order_relaxed);
    STI_ASSERT(held >= amount);

    if (held > pool->small_max) {
        atomic_fetch_sub_explicit(&pool->excess, MIN(amount, held - pool->small_max),
                                  memory_order_release);
    }
}

/* True if a firm reserve has room for `amount` more of a client that then holds `held`. */
static bool fits_firm_reserve(const struct resource_pool *pool, uint64_t held, uint64_t amount)
{
    if (pool->small_max == UINT64_MAX || held > pool->small_max) {
        return false;
    }

    /* `excess` rises before `used`, and falls after it. With the larger of two readings, a
     * concurrent charge or return of a large client rarely makes the difference too high. */
    uint64_t excess = atomic_load(&pool->excess), used = atomic_load(&pool->used);
    uint64_t excess_after = atomic_load(&pool->excess);
    int64_t in_reserve = (int64_t)(used - MAX(excess, excess_after));
    return in_reserve + (int64_t)amount <= (int64_t)(pool->limits.total / POOL_RESERVE_PART);
}

/* The part of the total that a client with `held` may help to fill. */
static uint64_t total_for(const struct pool_limits *limits, uint64_t held)
{
    return has_reserve(limits) && held > limits->per_client / POOL_SMALL_PART
               ? limits->total - limits->total / POOL_RESERVE_PART
               : limits->total;
}

static enum pool_verdict take(struct pool_account *account, uint64_t amount, uint64_t per_client)
{
    struct resource_pool *pool = account->pool;
    enum pool_verdict verdict = POOL_OVER_CLIENT;

    if (amount == 0) {
        return POOL_OK;
    }

    uint64_t held, used;
    if (add_within(&account->used, amount, per_client, &held)) {
        excess_add(pool, held, amount);
        if (add_within(&pool->used, amount, total_for(&pool->limits, held), &used)) {
            return POOL_OK;
        }

        if (fits_firm_reserve(pool, held, amount)) {
            atomic_fetch_add_explicit(&pool->used, amount, memory_order_relaxed);
            return POOL_OK;
        }

        account_sub(account, amount);
        verdict = POOL_OVER_TOTAL;
    }

    return pool_report(account, verdict);
}

enum pool_verdict pool_take(struct pool_account *account, uint64_t amount)
{
    return take(account, amount, account->pool->limits.per_client);
}

enum pool_verdict pool_overdraw(struct pool_account *account, uint64_t amount)
{
    return take(account, amount, 0);
}

enum pool_verdict pool_check(struct pool_account *account, uint64_t amount, uint64_t own)
{
    struct resource_pool *pool = account->pool;
    uint64_t per_client = pool->limits.per_client, total = pool->limits.total;
    uint64_t held = pool_held(account);
    uint64_t used = atomic_load_explicit(&pool->used, memory_order_relaxed);
    uint64_t wanted = held + amount;
    held = held > own ? held - own : 0;

    /* Any amount passes here, so that a request above the limit per client is served alone. */
    bool client_uses_little = per_client == 0 || held <= per_client / 4;
    bool pool_has_room = total == 0 || used <= own + total - total / 4;
    if (client_uses_little && pool_has_room) {
        return POOL_OK;
    }

    if (per_client != 0 && held + amount > per_client) {
        return pool_report(account, POOL_OVER_CLIENT);
    }

    /* Here `own` counts for the total, or a request that grows in steps could take the reserve. */
    bool fits_total = total == 0 || used + amount <= total_for(&pool->limits, wanted);
    if (fits_total || fits_firm_reserve(pool, wanted, amount)) {
        return POOL_OK;
    }

    return pool_report(account, POOL_OVER_TOTAL);
}

enum pool_verdict pool_fits(const struct pool_account *account, uint64_t amount)
{
    const struct pool_limits *limits = &account->pool->limits;
    uint64_t held = pool_held(account) + amount;
    if (limits->per_client != 0 && held > limits->per_client) {
        return POOL_OVER_CLIENT;
    }

    uint64_t used = atomic_load(&account->pool->used) + amount;
    bool fits_total = limits->total == 0 || used <= total_for(limits, held);
    return fits_total || fits_firm_reserve(account->pool, held, amount) ? POOL_OK : POOL_OVER_TOTAL;
}

/* pool_grant for one limit, of which `used` is taken. */
static inline uint64_t grant_within(const struct pool_account *account, enum pool_verdict which,
                                    uint64_t limit, uint64_t used, uint64_t wanted)
{
    if (limit == 0 || used + wanted <= limit / 2) {
        return wanted;
    }

    uint64_t part = MAX((limit - MIN(used, limit)) / POOL_GRANT_PART, 1);
    if (used + part <= limit / 2) {
        return limit / 2 - used;
    }
    if (part < wanted) {
        (void)pool_report(account, which);
    }
    return MIN(part, wanted);
}

uint64_t pool_grant(const struct pool_account *account, uint64_t wanted)
{
    const struct resource_pool *pool = account->pool;
    wanted = grant_within(account, POOL_OVER_CLIENT, pool->limits.per_client, pool_held(account),
                          wanted);
    return grant_within(account, POOL_OVER_TOTAL, pool->limits.total, atomic_load(&pool->used),
                        wanted);
}

void pool_force(struct pool_account *account, uint64_t amount)
{
    struct resource_pool *pool = account->pool;
    uint64_t before = atomic_fetch_add_explicit(&account->used, amount, memory_order_relaxed);
    excess_add(pool, before + amount, amount);
    atomic_fetch_add_explicit(&pool->used, amount, memory_order_release);
}

void pool_give(struct pool_account *account, uint64_t amount)
{
    atomic_fetch_sub_explicit(&account->pool->used, amount, memory_order_relaxed);
    account_sub(account, amount);
}

bool pool_is_crowded(const struct pool_account *account)
{
    const struct pool_limits *limits = &account->pool->limits;
    uint64_t held = pool_held(account);
    uint64_t used = atomic_load(&account->pool->used);

    if (limits->per_client != 0 && held > limits->per_client / 2) {
        return true;
    }

    bool nearly_full = limits->total != 0 && used > limits->total - limits->total / 4;
    return nearly_full && held > limits->per_client / POOL_SMALL_PART;
}

enum pool_verdict pool_report(const struct pool_account *account, enum pool_verdict verdict)
{
    struct resource_pool *pool = account->pool;
    const struct pool_limits *limits = &pool->limits;

    atomic_fetch_add_explicit(&pool->refusals, 1, memory_order_relaxed);
    sti_limit_reached(
        pool->host, verdict == POOL_OVER_CLIENT ? limits->per_client_option : limits->total_option,
        account->owner);
    return verdict;
}

int pool_refusal(const struct pool_account *account, enum pool_verdict verdict, int code,
                 struct sti_err *err)
{
    const struct pool_limits *limits = &account->pool->limits;
    STI_ASSERT(verdict != POOL_OK);

    if (verdict == POOL_OVER_CLIENT) {
        return sti_err_set(err, code, "%.80s would exceed its share of %s (%s = %" PRIu64 ")",
                           account->owner, limits->what, limits->per_client_option,
                           limits->per_client);
    }

    return sti_err_set(err, code, "the node has no room for more %s of %.80s (%s = %" PRIu64 ")",
                       limits->what, account->owner, limits->total_option, limits->total);
}

void pool_usage(struct resource_pool *pool, struct pool_usage *usage)
{
    *usage = (struct pool_usage){.used = atomic_load(&pool->used),
                                 .refusals = atomic_load(&pool->refusals)};

    pthread_mutex_lock(&pool->mu);
    for (unsigned i = 0; i < POOL_BUCKETS; i++) {
        LIST_FOR_EACH (account, &pool->buckets[i], struct pool_account, node) {
            uint64_t held = pool_held(account);
            if (held > usage->top_used && account->owner[0] != '\0') {
                usage->top_used = held;
                (void)snprintf(usage->top_owner, sizeof usage->top_owner, "%s", account->owner);
            }
        }
    }
    pthread_mutex_unlock(&pool->mu);
}

static void measure(struct sti_meter *resource, struct sti_meter_reading *out)
{
    struct resource_pool *pool = STI_CONTAINER_OF(resource, struct resource_pool, resource);
    struct pool_usage usage;

    pool_usage(pool, &usage);
    out->name = pool->limits.resource;
    out->what = pool->limits.what;
    out->total_option = pool->limits.total_option;
    out->share_option = pool->limits.per_client_option;
    out->total = pool->limits.total;
    out->share = pool->limits.per_client;
    out->used = usage.used;
    out->refusals = usage.refusals;
    out->top_used = usage.top_used;
    (void)snprintf(out->top_owner, sizeof out->top_owner, "%s", usage.top_owner);
}

void pool_publish(struct resource_pool *pool, const struct sti_host *host)
{
    if (host != NULL && pool->host == NULL) {
        pool->host = host;
        pool->resource.measure = measure;
        host->resource_add(host->ctx, &pool->resource);
    }
}

void pool_unpublish(struct resource_pool *pool)
{
    const struct sti_host *host = atomic_exchange(&pool->host, NULL);
    if (host != NULL) {
        host->resource_remove(host->ctx, &pool->resource);
    }
}
