/* admission.c -- the pools of requests in flight.
 *
 * Produce requests count their bytes, plus 1 KiB per partition, against broker.inflight_bytes_max.
 * Fetch requests count their partitions against broker.fetch_partitions_max.
 *
 * A request counts as at most half of the limit per client, so a request of any size can run. The
 * transports limit its real memory. It must also leave as much of that limit free as it takes, up
 * to a sixteenth. So large requests do not keep out the small ones of the same client.
 *
 * The check and the charge are two steps, so each thread can exceed a limit by one request.
 */
#include <stdlib.h>

#include "broker/limits/limits.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"
#include "streamit/minmax.h"

void broker_budget_fini(struct broker_budget *budget)
{
    for (size_t i = 0; i < BROKER_CACHED_ACCOUNTS; i++) {
        pool_close(budget->accounts[i]);
    }
    pool_fini(&budget->pool);
}

/* Look up the account of a reservation by name, and leave it in the cache if that has room. This is
 * not inlined, so that other requests need no buffer for the name. */
__attribute__((noinline)) static void account_open(struct broker_budget *budget, size_t slot,
                                                   const struct sti_request *request,
                                                   struct broker_reservation *reservation)
{
    char client[CLIENT_NAME_SIZE];
    struct pool_account *none = NULL;

    client_name_of(request, client);
    reservation->account = pool_open(&budget->pool, client);
    reservation->has_ref =
        budget->keys[slot] != reservation->client_key ||
        !atomic_compare_exchange_strong(&budget->accounts[slot], &none, reservation->account);
}

/* Fill a reservation, and charge nothing. @return false if memory has run out */
static inline bool reservation_open(struct broker_budget *budget, const struct sti_request *request,
                                    uint64_t amount, struct broker_reservation *reservation)
{
    uint64_t client_key = client_key_of(request);
    size_t slot = client_key_slot(budget->keys, BROKER_CACHED_ACCOUNTS, client_key);

    *reservation =
        (struct broker_reservation){.amount = MIN(amount, (budget->pool.limits.per_client + 1) / 2),
                                    .connection = request == NULL ? 0 : request->connection,
                                    .client_key = client_key,
                                    .account = budget->accounts[slot]};
    if (reservation->account == NULL || budget->keys[slot] != client_key) {
        account_open(budget, slot, request, reservation);
    }
    return reservation->account != NULL;
}

static void reservation_close(const struct broker_reservation *reservation)
{
    if (reservation->has_ref) {
        pool_close(reservation->account);
    }
}

/* True if so little is in flight that `amount` fits for every client. */
static bool fits_anybody(const struct resource_pool *pool, uint64_t amount)
{
    return atomic_load(&pool->used) + amount <= pool->limits.per_client / 2;
}

static enum pool_verdict verdict_of(const struct broker_reservation *reservation)
{
    uint64_t limit = reservation->account->pool->limits.per_client;
    uint64_t spare = MIN(reservation->amount, limit / POOL_SMALL_PART);
    if (pool_held(reservation->account) + reservation->amount + spare > limit) {
        return POOL_OVER_CLIENT;
    }
    return pool_fits(reservation->account, reservation->amount);
}

int broker_budget_enter(struct broker_budget *budget, const struct sti_request *request,
                        uint64_t amount, struct broker_reservation *reservation,
                        struct sti_err *err)
{
    if (!reservation_open(budget, request, amount, reservation)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for a request");
    }

    enum pool_verdict verdict =
        fits_anybody(&budget->pool, amount) ? POOL_OK : verdict_of(reservation);
    if (verdict != POOL_OK) {
        sti_metric_add(budget->refused[verdict], 1);
        (void)pool_refusal(reservation->account, pool_report(reservation->account, verdict),
                           STI_E_THROTTLED, err);
        reservation_close(reservation);
        return STI_E_THROTTLED;
    }

    pool_force(reservation->account, reservation->amount);
    sti_metric_add(budget->gauge, reservation->amount);
    return STI_OK;
}

void broker_budget_leave(struct broker_budget *budget, const struct broker_reservation *reservation)
{
    pool_give(reservation->account, reservation->amount);
    sti_metric_sub(budget->gauge, reservation->amount);
    reservation_close(reservation);
}

/* ---- transports that wait for the produce budget -------------------------------------------- */

/* When a request ends, the oldest waiter of each client is resumed, if it fits. So the cost does
 * not depend on how many wait. A resumed transport asks again, and that resumes the next one. The
 * chain continues even if the request then fails before it takes anything from the budget. */

struct waiter {
    struct list_node node; /* in admit_clients, or in `later` of its client's oldest waiter */
    struct list later;
    struct sti_admit *admit;
    struct broker_reservation reservation;
};

/* The list for a new waiter of a client. @locks admit_mu held */
static struct list *queue_of(struct broker_limits *limits, const struct pool_account *account)
{
    LIST_FOR_EACH (oldest, &limits->admit_clients, struct waiter, node) {
        if (oldest->reservation.account == account) {
            return &oldest->later;
        }
    }
    return &limits->admit_clients;
}

static void resume_waiters(struct broker_limits *limits)
{
    struct list ready = {0}, served = {0};

    pthread_mutex_lock(&limits->admit_mu);
    LIST_FOR_EACH_SAFE (oldest, &limits->admit_clients, struct waiter, node) {
        if (verdict_of(&oldest->reservation) != POOL_OK) {
            continue;
        }

        list_remove(&oldest->node);
        list_push_back(&ready, &oldest->node);

        struct waiter *next = LIST_OBJECT(list_pop_front(&oldest->later), struct waiter, node);
        if (next != NULL) {
            list_move_all(&next->later, &oldest->later);
            list_push_front(&served, &next->node); /* reversed, so that none is always first */
        }
    }

    list_move_all(&limits->admit_clients, &served);
    pthread_mutex_unlock(&limits->admit_mu);

    LIST_FOR_EACH_SAFE (waiter, &ready, struct waiter, node) {
        struct sti_admit *admit = waiter->admit;
        atomic_fetch_sub(&limits->admit_waiting, 1);
        reservation_close(&waiter->reservation);
        free(waiter);
        admit->resume(admit);
    }
}

void broker_admission_leave(struct broker *broker, const struct broker_reservation *reservation)
{
    broker_budget_leave(&broker->limits->produce_budget, reservation);
    if (atomic_fetch_add(&broker->limits->admit_waiting, 0) > 0) { /* see waiter_add */
        resume_waiters(broker->limits);
    }
}

/* Queue a transport, which takes over the reservation. admit_waiting is written before the check
 * here, and after the return of a reservation in broker_admission_leave. So one of the two sees the
 * other.
 * @return false if the reservation fits now */
static bool waiter_add(struct broker_limits *limits, struct sti_admit *admit,
                       const struct broker_reservation *reservation)
{
    pthread_mutex_lock(&limits->admit_mu);
    atomic_fetch_add(&limits->admit_waiting, 1);

    bool waits = verdict_of(reservation) != POOL_OK;
    if (waits) {
        struct waiter *waiter = xmalloc(sizeof *waiter);
        *waiter = (struct waiter){.admit = admit, .reservation = *reservation};
        list_push_back(queue_of(limits, reservation->account), &waiter->node);
    } else {
        atomic_fetch_sub(&limits->admit_waiting, 1);
    }
    pthread_mutex_unlock(&limits->admit_mu);
    return waits;
}

/* Without memory to wait, the request goes on, and broker_budget_enter refuses it. */
int broker_admit(void *self, struct sti_admit *admit)
{
    struct broker_limits *limits = ((struct broker *)self)->limits;
    struct broker_budget *budget = &limits->produce_budget;
    struct broker_reservation reservation;

    if (atomic_load(&limits->admit_waiting) > 0) {
        resume_waiters(limits);
    }
    if (fits_anybody(&budget->pool, admit->bytes) ||
        !reservation_open(budget, admit->request, admit->bytes, &reservation)) {
        return STI_OK;
    }

    enum pool_verdict verdict = verdict_of(&reservation);
    if (verdict != POOL_OK) {
        (void)pool_report(reservation.account, verdict);
        if (waiter_add(limits, admit, &reservation)) {
            return STI_E_THROTTLED;
        }
    }

    reservation_close(&reservation);
    return STI_OK;
}
