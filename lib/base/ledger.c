/* ledger.c -- a hash table of accounts, each with an atomic counter. */
#include "lib/base/ledger.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "lib/base/hash.h"
#include "lib/base/owner_key.h"

static bool has_reserve(const struct ledger_limits *limits)
{
    return limits->share != 0 && limits->share < limits->total;
}

void ledger_init(struct ledger *ledger, const struct ledger_limits *limits)
{
    *ledger = (struct ledger){.limits = *limits, .small_max = UINT64_MAX};
    if (limits->firm_reserve && has_reserve(limits)) {
        ledger->small_max = limits->share / LEDGER_SMALL_PART;
    }
    pthread_mutex_init(&ledger->mu, NULL);
}

void ledger_init_shared(struct ledger *ledger, const struct sti_host *host,
                        const struct ledger_limits *limits)
{
    struct ledger_limits shared = *limits;
    shared.share = limits->share != 0 ? limits->share : pool_client_limit(host, limits->total);
    shared.share_option = ledger->share_option;
    ledger_init(ledger, &shared);
    (void)snprintf(ledger->share_option, sizeof ledger->share_option,
                   "node.client_share_percent of %.128s", limits->total_option);
}

void ledger_fini(struct ledger *ledger)
{
    ledger_unpublish(ledger);
    for (unsigned i = 0; i < LEDGER_BUCKETS; i++) {
        STI_ASSERT(list_is_empty(&ledger->buckets[i]));
    }
    pthread_mutex_destroy(&ledger->mu);
}

/* @param out_len  the length of the owner, which has no terminating zero */
static inline const char *owner_of(const struct sti_request *request, size_t *out_len)
{
    const char *name = request == NULL || request->principal == NULL ? "" : request->principal;
    const char *port = NULL;
    bool anonymous = name[0] == '\0' || strcmp(name, STI_PRINCIPAL_ANONYMOUS) == 0;
    if (anonymous && request != NULL && request->peer != NULL && request->peer[0] != '\0') {
        name = request->peer;
        port = strrchr(name, ':');
    }
    size_t len = port == NULL ? strlen(name) : (size_t)(port - name);
    *out_len = len < LEDGER_OWNER_SIZE ? len : LEDGER_OWNER_SIZE - 1;
    return name;
}

uint64_t ledger_owner_key(const struct sti_request *request)
{
    size_t len;
    const char *name = owner_of(request, &len);
    return owner_key(name, len);
}

void ledger_owner_of(const struct sti_request *request, char owner[LEDGER_OWNER_SIZE])
{
    size_t len;
    const char *name = owner_of(request, &len);
    memcpy(owner, name, len);
    owner[len] = '\0';
}

struct ledger_account *ledger_open(struct ledger *ledger, const char *owner)
{
    struct list *bucket = &ledger->buckets[hash32_text(HASH32_INIT, owner) % LEDGER_BUCKETS];
    struct ledger_account *found = NULL;
    pthread_mutex_lock(&ledger->mu);
    LIST_FOR_EACH (account, bucket, struct ledger_account, node) {
        if (strcmp(account->owner, owner) == 0) {
            found = account;
            break;
        }
    }
    if (found == NULL) {
        size_t size = strlen(owner) + 1;
        found = calloc(1, sizeof *found + size);
        if (found != NULL) {
            found->ledger = ledger;
            memcpy(found->owner, owner, size);
            list_push_back(bucket, &found->node);
        }
    }
    if (found != NULL) {
        (void)ledger_ref(found);
    }
    pthread_mutex_unlock(&ledger->mu);
    return found;
}

struct ledger_account *ledger_ref(struct ledger_account *account)
{
    atomic_fetch_add_explicit(&account->refs, 1, memory_order_relaxed);
    return account;
}

/* Drop what may be the last reference. This is not inlined, so that the others need no stack frame. */
__attribute__((noinline)) static void close_last(struct ledger_account *account)
{
    struct ledger *ledger = account->ledger;
    pthread_mutex_lock(&ledger->mu);
    bool last = atomic_fetch_sub(&account->refs, 1) == 1;
    if (last) {
        list_remove(&account->node);
    }
    pthread_mutex_unlock(&ledger->mu);
    if (last) {
        STI_ASSERT(ledger_held(account) == 0);
        free(account);
    }
}

void ledger_close(struct ledger_account *account)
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

/* Count the last `amount` of an owner that now holds `held` in ledger->excess. */
static inline void excess_add(struct ledger *ledger, uint64_t held, uint64_t amount)
{
    if (held > ledger->small_max) {
        atomic_fetch_add_explicit(&ledger->excess, MIN(amount, held - ledger->small_max),
                                  memory_order_relaxed);
    }
}

/* Subtract from an account and from ledger->excess, but not from ledger->used. */
static inline void account_sub(struct ledger_account *account, uint64_t amount)
{
    struct ledger *ledger = account->ledger;
    uint64_t held = atomic_fetch_sub_explicit(&account->used, amount, memory_order_relaxed);
    STI_ASSERT(held >= amount);
    if (held > ledger->small_max) {
        atomic_fetch_sub_explicit(&ledger->excess, MIN(amount, held - ledger->small_max),
                                  memory_order_release);
    }
}

/* True if a firm reserve has room for `amount` more of an owner that then holds `held`. */
static bool fits_firm_reserve(const struct ledger *ledger, uint64_t held, uint64_t amount)
{
    if (ledger->small_max == UINT64_MAX || held > ledger->small_max) {
        return false;
    }
    /* `excess` rises before `used`, and falls after it. With the larger of two readings, a
     * concurrent charge or return of a large owner rarely makes the difference too high. */
    uint64_t excess = atomic_load(&ledger->excess), used = atomic_load(&ledger->used);
    uint64_t excess_after = atomic_load(&ledger->excess);
    int64_t in_reserve = (int64_t)(used - MAX(excess, excess_after));
    return in_reserve + (int64_t)amount <= (int64_t)(ledger->limits.total / LEDGER_RESERVE_PART);
}

/* The part of the total that an owner with `held` may help to fill. */
static uint64_t total_for(const struct ledger_limits *limits, uint64_t held)
{
    return has_reserve(limits) && held > limits->share / LEDGER_SMALL_PART
               ? limits->total - limits->total / LEDGER_RESERVE_PART
               : limits->total;
}

static enum ledger_verdict take(struct ledger_account *account, uint64_t amount, uint64_t share)
{
    struct ledger *ledger = account->ledger;
    enum ledger_verdict verdict = LEDGER_OVER_SHARE;
    if (amount == 0) {
        return LEDGER_OK;
    }
    uint64_t held, used;
    if (add_within(&account->used, amount, share, &held)) {
        excess_add(ledger, held, amount);
        if (add_within(&ledger->used, amount, total_for(&ledger->limits, held), &used)) {
            return LEDGER_OK;
        }
        if (fits_firm_reserve(ledger, held, amount)) {
            atomic_fetch_add_explicit(&ledger->used, amount, memory_order_relaxed);
            return LEDGER_OK;
        }
        account_sub(account, amount);
        verdict = LEDGER_OVER_TOTAL;
    }
    return ledger_report(account, verdict);
}

enum ledger_verdict ledger_take(struct ledger_account *account, uint64_t amount)
{
    return take(account, amount, account->ledger->limits.share);
}

enum ledger_verdict ledger_overdraw(struct ledger_account *account, uint64_t amount)
{
    return take(account, amount, 0);
}

enum ledger_verdict ledger_check(struct ledger_account *account, uint64_t amount, uint64_t own)
{
    struct ledger *ledger = account->ledger;
    uint64_t share = ledger->limits.share, total = ledger->limits.total;
    uint64_t held = ledger_held(account);
    uint64_t used = atomic_load_explicit(&ledger->used, memory_order_relaxed);
    uint64_t wanted = held + amount;
    held = held > own ? held - own : 0;
    if ((share == 0 || held <= share / 4) && (total == 0 || used <= own + total - total / 4)) {
        return LEDGER_OK;
    }
    /* Here `own` counts for the total, or a request that grows in steps could take the reserve. */
    bool over_share = share != 0 && held + amount > share;
    if (!over_share && (total == 0 || used + amount <= total_for(&ledger->limits, wanted) ||
                        fits_firm_reserve(ledger, wanted, amount))) {
        return LEDGER_OK;
    }
    return ledger_report(account, over_share ? LEDGER_OVER_SHARE : LEDGER_OVER_TOTAL);
}

enum ledger_verdict ledger_fits(const struct ledger_account *account, uint64_t amount)
{
    const struct ledger_limits *limits = &account->ledger->limits;
    uint64_t held = ledger_held(account) + amount;
    if (limits->share != 0 && held > limits->share) {
        return LEDGER_OVER_SHARE;
    }
    uint64_t used = atomic_load(&account->ledger->used) + amount;
    return used <= limits->total / 2 || limits->total == 0 || used <= total_for(limits, held)
               ? LEDGER_OK
               : LEDGER_OVER_TOTAL;
}

/* ledger_grant for one limit, of which `used` is taken. */
static inline uint64_t grant_within(const struct ledger_account *account, enum ledger_verdict which,
                                    uint64_t limit, uint64_t used, uint64_t wanted)
{
    if (limit == 0 || used + wanted <= limit / 2) {
        return wanted;
    }
    uint64_t part = MAX((limit - MIN(used, limit)) / LEDGER_GRANT_PART, 1);
    if (used + part <= limit / 2) {
        return limit / 2 - used;
    }
    if (part < wanted) {
        (void)ledger_report(account, which);
    }
    return MIN(part, wanted);
}

uint64_t ledger_grant(const struct ledger_account *account, uint64_t wanted)
{
    const struct ledger *ledger = account->ledger;
    wanted = grant_within(account, LEDGER_OVER_SHARE, ledger->limits.share, ledger_held(account),
                          wanted);
    return grant_within(account, LEDGER_OVER_TOTAL, ledger->limits.total,
                        atomic_load(&ledger->used), wanted);
}

void ledger_force(struct ledger_account *account, uint64_t amount)
{
    struct ledger *ledger = account->ledger;
    uint64_t before = atomic_fetch_add_explicit(&account->used, amount, memory_order_relaxed);
    excess_add(ledger, before + amount, amount);
    atomic_fetch_add_explicit(&ledger->used, amount, memory_order_release);
}

void ledger_give(struct ledger_account *account, uint64_t amount)
{
    atomic_fetch_sub_explicit(&account->ledger->used, amount, memory_order_relaxed);
    account_sub(account, amount);
}

bool ledger_is_crowded(const struct ledger_account *account)
{
    const struct ledger_limits *limits = &account->ledger->limits;
    uint64_t held = ledger_held(account), used = atomic_load(&account->ledger->used);
    return (limits->share != 0 && held > limits->share / 2) ||
           (limits->total != 0 && used > limits->total - limits->total / 4 &&
            held > limits->share / LEDGER_SMALL_PART);
}

enum ledger_verdict ledger_report(const struct ledger_account *account, enum ledger_verdict verdict)
{
    struct ledger *ledger = account->ledger;
    const struct ledger_limits *limits = &ledger->limits;
    atomic_fetch_add_explicit(&ledger->refusals, 1, memory_order_relaxed);
    sti_limit_reached(ledger->host,
                      verdict == LEDGER_OVER_SHARE ? limits->share_option : limits->total_option,
                      account->owner);
    return verdict;
}

int ledger_refusal(const struct ledger_account *account, enum ledger_verdict verdict, int code,
                   struct sti_err *err)
{
    const struct ledger_limits *limits = &account->ledger->limits;
    STI_ASSERT(verdict != LEDGER_OK);
    if (verdict == LEDGER_OVER_SHARE) {
        return sti_err_set(err, code, "%.80s would exceed its share of %s (%s = %" PRIu64 ")",
                           account->owner, limits->what, limits->share_option, limits->share);
    }
    return sti_err_set(err, code, "the node has no room for more %s of %.80s (%s = %" PRIu64 ")",
                       limits->what, account->owner, limits->total_option, limits->total);
}

void ledger_usage(struct ledger *ledger, struct ledger_usage *usage)
{
    *usage = (struct ledger_usage){.used = atomic_load(&ledger->used),
                                   .refusals = atomic_load(&ledger->refusals)};
    pthread_mutex_lock(&ledger->mu);
    for (unsigned i = 0; i < LEDGER_BUCKETS; i++) {
        LIST_FOR_EACH (account, &ledger->buckets[i], struct ledger_account, node) {
            uint64_t held = ledger_held(account);
            if (held > usage->top_used && account->owner[0] != '\0') {
                usage->top_used = held;
                (void)snprintf(usage->top_owner, sizeof usage->top_owner, "%s", account->owner);
            }
        }
    }
    pthread_mutex_unlock(&ledger->mu);
}

static void measure(struct sti_meter *resource, struct sti_meter_reading *out)
{
    struct ledger *ledger = STI_CONTAINER_OF(resource, struct ledger, resource);
    struct ledger_usage usage;
    ledger_usage(ledger, &usage);
    out->name = ledger->limits.resource;
    out->what = ledger->limits.what;
    out->total_option = ledger->limits.total_option;
    out->share_option = ledger->limits.share_option;
    out->total = ledger->limits.total;
    out->share = ledger->limits.share;
    out->used = usage.used;
    out->refusals = usage.refusals;
    out->top_used = usage.top_used;
    (void)snprintf(out->top_owner, sizeof out->top_owner, "%s", usage.top_owner);
}

void ledger_publish(struct ledger *ledger, const struct sti_host *host)
{
    if (host != NULL && ledger->host == NULL) {
        ledger->host = host;
        ledger->resource.measure = measure;
        host->resource_add(host->ctx, &ledger->resource);
    }
}

void ledger_unpublish(struct ledger *ledger)
{
    const struct sti_host *host = atomic_exchange(&ledger->host, NULL);
    if (host != NULL) {
        host->resource_remove(host->ctx, &ledger->resource);
    }
}
