/* admission.c -- limits on requests in flight, shared fairly between clients and connections.
 *
 * Produce requests count their bytes, plus 1 KiB per partition, against broker.inflight_bytes_max.
 * Fetch requests count their partitions against broker.fetch_partitions_max. A request beyond the
 * limit is refused unless nothing else is in flight; otherwise a large request could never succeed.
 * With shares, one request counts as at most half of the limit, so that it cannot keep all others
 * out. The transports limit its real memory.
 *
 * Shares. A connection that has requests in flight may add one only if its total stays within
 * inflight_share_percent of what would remain free. At 100, one flooding connection gets half of
 * the limit. The same rule holds for all connections of a client (a principal, or else an address)
 * together, with twice the percentage, so a client stops at two thirds. For a connection with
 * nothing in flight it is three times the percentage: a flood does not stop the other programs of
 * the same client at once, and a quarter of the limit always remains for other clients.
 *
 * Two users can still fill the limit, and keep it for as long as their requests take. So with an auth
 * plugin, a user may exceed it with its only request, up to twice the limit. A user that holds little
 * may exceed that by an eighth of the limit. Addresses may not, because a client can have many.
 *
 * Usage is counted in count-min sketches: two counters, chosen by two hashes. The smaller counter
 * is too high only if both are shared with other active keys. Unlike a ledger, a sketch needs no
 * lock and no allocation, which matters because every request passes here.
 */
#include <stdlib.h>
#include <sys/param.h>

#include "broker/limits/limits.h"
#include "lib/base/hash.h"
#include "lib/base/ledger.h"
#include "lib/base/owner_key.h"

enum { OWNER_TIMES = 2, OWNER_TIMES_IDLE = 3, CLIENT_QUEUES = 16, COUNTER_BITS = 11 };
_Static_assert(BRK_SHARE_COUNTERS == 1 << COUNTER_BITS, "COUNTER_BITS choose a counter in a row");

/* Each row uses other bits of one hash, beginning with the highest. */
static _Atomic uint64_t *counter(struct brk_sketch *sketch, uint64_t key, int row)
{
    uint64_t hash = key * UINT64_C(0x9e3779b97f4a7c15);
    return &sketch->counters[row][(hash >> (64 - COUNTER_BITS * (row + 1))) % BRK_SHARE_COUNTERS];
}

/* Addresses have their own sketch, so that none can share the counters of a principal. */
static struct brk_sketch *owners_of(struct brk_budget *budget, const struct brk_claim *claim)
{
    return &budget->owners[owner_is_address(claim->owner)];
}

/* An upper estimate of what a connection or client has in flight. */
static uint64_t held_by(struct brk_sketch *sketch, uint64_t key)
{
    uint64_t a = atomic_load_explicit(counter(sketch, key, 0), memory_order_relaxed);
    uint64_t b = atomic_load_explicit(counter(sketch, key, 1), memory_order_relaxed);
    return MIN(a, b);
}

/* What a request of this size counts as. */
static uint64_t counted(const struct brk_budget *budget, uint64_t percent, uint64_t size)
{
    return percent == 0 ? size : MIN(size, budget->limit - budget->limit / 2);
}

static struct brk_claim claim_of(const struct sti_request *request, uint64_t amount)
{
    return (struct brk_claim){.amount = amount,
                              .connection = request == NULL ? 0 : request->connection,
                              .owner = ledger_owner_key(request)};
}

/* True if a holder of `own` may add `amount`, after which `left` would remain free. */
static bool within_share(uint64_t own, uint64_t amount, uint64_t left, uint64_t percent)
{
    return own == 0 || percent == 0 ||
           (double)(own + amount) * 100 <= (double)left * (double)percent;
}

/* True if `amount` fits even for a connection that holds all of `now`, the total in flight. */
static bool fits_anybody(const struct brk_budget *budget, uint64_t percent, uint64_t now,
                         uint64_t amount)
{
    return now == 0 || (now + amount <= budget->limit &&
                        within_share(now, amount, budget->limit - now - amount, percent));
}

/* True if the claim is admitted although other users have left no room for it. */
static bool may_overdraw(struct brk_budget *budget, uint64_t now, const struct brk_claim *claim)
{
    uint64_t limit = budget->limit, after = now + claim->amount;
    uint64_t held = held_by(owners_of(budget, claim), claim->owner);
    bool is_small = held + claim->amount <= limit / LEDGER_SMALL_PART;
    return !owner_is_address(claim->owner) && (is_small || held == 0) &&
           after - MIN(after, limit) <= limit + (is_small ? limit / LEDGER_RESERVE_PART : 0);
}

static inline enum brk_budget_verdict verdict_of(const struct brk_limits *limits,
                                                 struct brk_budget *budget, uint64_t now,
                                                 const struct brk_claim *claim)
{
    uint64_t percent = (uint64_t)limits->conf->inflight_share_percent;
    if (fits_anybody(budget, percent, now, claim->amount) ||
        (limits->has_auth && percent > 0 && may_overdraw(budget, now, claim))) {
        return BRK_BUDGET_TAKEN;
    }
    if (now + claim->amount > budget->limit) {
        return BRK_BUDGET_FULL;
    }
    uint64_t left = budget->limit - now - claim->amount;
    /* A connection holds no more than its client, whatever other connections share its counters. */
    uint64_t of_client = held_by(owners_of(budget, claim), claim->owner);
    uint64_t own = MIN(held_by(&budget->connections, claim->connection), of_client);
    bool within = within_share(own, claim->amount, left, percent) &&
                  within_share(of_client, claim->amount, left,
                               percent * (own == 0 ? OWNER_TIMES_IDLE : OWNER_TIMES));
    return within ? BRK_BUDGET_TAKEN : BRK_BUDGET_SHARE;
}

/* This is not inlined, so that an admitted request needs no buffer for the name. */
__attribute__((noinline)) static int refuse(const struct brk_budget *budget,
                                            const struct sti_request *request,
                                            enum brk_budget_verdict verdict, struct sti_err *err)
{
    char owner[LEDGER_OWNER_SIZE];
    sti_metric_add(budget->refused[verdict], 1);
    if (verdict == BRK_BUDGET_FULL) {
        return sti_err_set(err, STI_E_THROTTLED, "too many %s: the node has reached %s",
                           budget->what, budget->option);
    }
    ledger_owner_of(request, owner);
    return sti_err_set(err, STI_E_THROTTLED,
                       "too many %s: %.60s has reached its share of %s (inflight_share_percent)",
                       budget->what, owner, budget->option);
}

static void add_to(struct brk_sketch *sketch, uint64_t key, uint64_t amount)
{
    atomic_fetch_add_explicit(counter(sketch, key, 0), amount, memory_order_relaxed);
    atomic_fetch_add_explicit(counter(sketch, key, 1), amount, memory_order_relaxed);
}

/* Add `amount` to the counters of a claim. The addition wraps, so it can also subtract. */
static void count(struct brk_budget *budget, const struct brk_claim *claim, uint64_t amount)
{
    add_to(&budget->connections, claim->connection, amount);
    add_to(owners_of(budget, claim), claim->owner, amount);
}

int brk_budget_enter(struct broker *broker, struct brk_budget *budget,
                     const struct sti_request *request, uint64_t amount, struct brk_claim *claim,
                     struct sti_err *err)
{
    uint64_t percent = (uint64_t)broker->limits->conf->inflight_share_percent;
    amount = counted(budget, percent, amount);
    *claim = claim_of(request, amount);
    uint64_t now = atomic_load_explicit(&budget->used, memory_order_relaxed);
    do {
        enum brk_budget_verdict verdict = verdict_of(broker->limits, budget, now, claim);
        if (verdict != BRK_BUDGET_TAKEN) {
            return refuse(budget, request, verdict, err);
        }
    } while (!atomic_compare_exchange_weak(&budget->used, &now, now + amount));
    count(budget, claim, amount);
    sti_metric_add(budget->gauge, amount);
    return STI_OK;
}

void brk_budget_leave(struct brk_budget *budget, const struct brk_claim *claim)
{
    count(budget, claim, 0 - claim->amount);
    STI_ASSERT(atomic_load(&budget->used) >= claim->amount);
    atomic_fetch_sub(&budget->used, claim->amount);
    sti_metric_sub(budget->gauge, claim->amount);
}

bool brk_budget_others_exceed(struct brk_budget *budget, const struct brk_claim *claim,
                              uint64_t amount)
{
    return atomic_load_explicit(&budget->used, memory_order_relaxed) > amount &&
           held_by(owners_of(budget, claim), claim->owner) > claim->amount + amount;
}

/* ---- transports that wait for the produce budget -------------------------------------------- */

/* Each client has its own queues, one for each hash of a connection. When a request ends, at most
 * one waiter of each client is resumed, and only if it fits. So the cost does not depend on how
 * many wait. A resumed transport asks again, and that resumes the next one. The chain continues
 * even if the request then fails before it takes anything from the budget. */

struct waiter {
    struct list_node node;
    struct sti_admit *admit;
    struct brk_claim claim;
};

struct waiting_client {
    struct list_node node; /* in admit_clients */
    uint64_t owner;
    uint32_t count, next_queue;
    struct list queues[CLIENT_QUEUES]; /* of struct waiter */
};

static bool must_wait(struct brk_limits *limits, const struct brk_claim *claim)
{
    struct brk_budget *budget = &limits->produce_budget;
    return verdict_of(limits, budget, atomic_load(&budget->used), claim) != BRK_BUDGET_TAKEN;
}

/* @return NULL if memory has run out. @locks admit_mu held */
static struct waiting_client *client_of(struct brk_limits *limits, uint64_t owner)
{
    LIST_FOR_EACH (client, &limits->admit_clients, struct waiting_client, node) {
        if (client->owner == owner) {
            return client;
        }
    }
    struct waiting_client *client = calloc(1, sizeof *client);
    if (client != NULL) {
        client->owner = owner;
        list_push_back(&limits->admit_clients, &client->node);
    }
    return client;
}

/* @return false if memory has run out. @locks admit_mu held */
static bool waiter_add(struct brk_limits *limits, struct sti_admit *admit,
                       const struct brk_claim *claim)
{
    struct waiter *waiter = malloc(sizeof *waiter);
    struct waiting_client *client = waiter == NULL ? NULL : client_of(limits, claim->owner);
    if (client == NULL) {
        free(waiter);
        return false;
    }
    *waiter = (struct waiter){.admit = admit, .claim = *claim};
    uint64_t hash = hash64_bytes(HASH64_INIT, &claim->connection, sizeof claim->connection);
    list_push_back(&client->queues[hash % CLIENT_QUEUES], &waiter->node);
    client->count++;
    return true;
}

/* Remove a waiter that fits. Only the first of each queue is tried; if it does not fit, it goes to
 * the end. @return NULL if none was found. @locks admit_mu held */
static struct waiter *waiter_take(struct brk_limits *limits, struct waiting_client *client)
{
    for (int i = 0; i < CLIENT_QUEUES; i++) {
        struct list *queue = &client->queues[client->next_queue++ % CLIENT_QUEUES];
        struct waiter *waiter = LIST_OBJECT(list_pop_front(queue), struct waiter, node);
        if (waiter == NULL) {
            continue;
        }
        if (!must_wait(limits, &waiter->claim)) {
            client->count--;
            return waiter;
        }
        list_push_back(queue, &waiter->node);
    }
    return NULL;
}

static void resume_waiters(struct brk_limits *limits)
{
    struct list ready = {0}, served = {0};
    pthread_mutex_lock(&limits->admit_mu);
    LIST_FOR_EACH_SAFE (client, &limits->admit_clients, struct waiting_client, node) {
        struct waiter *waiter = waiter_take(limits, client);
        if (waiter == NULL) {
            continue;
        }
        list_push_back(&ready, &waiter->node);
        list_remove(&client->node);
        if (client->count == 0) {
            free(client);
        } else {
            list_push_front(&served, &client->node); /* reversed, so that none is always first */
        }
    }
    list_move_all(&limits->admit_clients, &served);
    atomic_store(&limits->admit_waiting, !list_is_empty(&limits->admit_clients));
    pthread_mutex_unlock(&limits->admit_mu);
    LIST_FOR_EACH_SAFE (waiter, &ready, struct waiter, node) {
        struct sti_admit *admit = waiter->admit;
        free(waiter);
        admit->resume(admit);
    }
}

void brk_admission_leave(struct broker *broker, const struct brk_claim *claim)
{
    brk_budget_leave(&broker->limits->produce_budget, claim);
    if (atomic_load(&broker->limits->admit_waiting)) {
        resume_waiters(broker->limits);
    }
}

/* The flag admit_waiting is set before the second check. A request that ends meanwhile is therefore
 * either seen by that check, or sees the flag. Without memory to wait, the request goes on, and
 * brk_budget_enter refuses it. */
int brk_admit(void *self, struct sti_admit *admit)
{
    struct brk_limits *limits = ((struct broker *)self)->limits;
    struct brk_budget *budget = &limits->produce_budget;
    uint64_t percent = (uint64_t)limits->conf->inflight_share_percent;
    uint64_t amount = counted(budget, percent, admit->bytes);
    if (atomic_load(&limits->admit_waiting)) {
        resume_waiters(limits);
    }
    if (fits_anybody(budget, percent, atomic_load(&budget->used), amount)) {
        return STI_OK;
    }
    struct brk_claim claim = claim_of(admit->request, amount);
    if (!must_wait(limits, &claim)) {
        return STI_OK;
    }
    pthread_mutex_lock(&limits->admit_mu);
    atomic_store(&limits->admit_waiting, true);
    bool waits = must_wait(limits, &claim) && waiter_add(limits, admit, &claim);
    pthread_mutex_unlock(&limits->admit_mu);
    return waits ? STI_E_THROTTLED : STI_OK;
}
