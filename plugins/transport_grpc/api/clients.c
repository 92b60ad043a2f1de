/* clients.c -- applies the limits per client (lib/net/shares.h) to gRPC calls.
 *
 * A fetch beyond the limit on waiting fetches or on unread bytes fails with THROTTLED. A call
 * beyond the limit on calls cancels the longest idle call of the same client, so that a program
 * that never finishes its calls does not block other programs at the same address. As in a ledger,
 * the last part of calls_in_flight_max is reserved for clients that hold little.
 *
 * Memory. The call, its messages, its arena and its responses are charged to the client's account
 * in gsv->memory. Each step whose size the client controls is checked first (lib/net/arena.h). All
 * calls that need no credentials have one account. On a node with authentication, it is outside of
 * memory_bytes_max.
 *
 * On a node with authentication, all calls that need no credentials have one small share in
 * common. Unauthenticated clients then cannot starve users, from any number of addresses. When it is
 * full, the address that holds most loses a call.
 * Their number also bounds their memory, so no login or health check is refused for lack of it.
 */
#include <stdio.h>

#include "rpc.h"

uint64_t gsv_memory_bytes(const struct gsv *gsv)
{
    return atomic_load(&gsv->memory.clients.used) + atomic_load(&gsv->memory.unauthenticated.used);
}

/* A call that needs no credentials has the common account, so another call has a better name. */
static bool name_holder(struct net_share *share, struct sti_meter_reading *out)
{
    const struct gsv_rpc *rpc = STI_CONTAINER_OF(share, struct gsv_rpc, share);
    (void)snprintf(out->top_owner, sizeof out->top_owner, "%s", rpc->arena.account->owner);
    return rpc->gsv->auth || !gsv_is_public(rpc);
}

static void measure(struct sti_meter *resource, struct sti_meter_reading *out)
{
    static const char *const texts[NET_SHARE_KINDS][3] = {
        {"calls", "calls", "calls_per_client_max"},
        {"waiting_fetches", "waiting fetches", "waiting_fetches_per_client_max"},
        {"unread_bytes", "bytes of unread responses", "unread_bytes_per_client_max"}};
    struct gsv_meter *meter = STI_CONTAINER_OF(resource, struct gsv_meter, meter);
    const struct gsv_conf *conf = meter->gsv->conf;
    const int64_t shares[NET_SHARE_KINDS] = {conf->calls_per_client_max,
                                             conf->waiting_fetches_per_client_max,
                                             conf->unread_bytes_per_client_max};
    enum net_share_kind kind = (enum net_share_kind)(meter - meter->gsv->meters);
    out->name = texts[kind][0];
    out->what = texts[kind][1];
    out->share_option = texts[kind][2];
    out->share = (uint64_t)shares[kind];
    if (kind == NET_SHARE_REQUESTS) {
        out->total_option = "calls_in_flight_max";
        out->total = (uint64_t)conf->calls_in_flight_max;
    }
    out->refusals = atomic_load(&meter->refusals);
    net_shares_measure(&meter->gsv->shares, kind, name_holder, out);
}

void gsv_clients_publish(struct gsv *gsv)
{
    const struct sti_host *host = gsv->host;
    net_memory_publish(&gsv->memory, host);
    for (int i = 0; i < NET_SHARE_KINDS; i++) {
        gsv->meters[i].meter.measure = measure;
        gsv->meters[i].gsv = gsv;
        host->resource_add(host->ctx, &gsv->meters[i].meter);
    }
}

void gsv_clients_unpublish(struct gsv *gsv)
{
    net_memory_unpublish(&gsv->memory);
    for (int i = 0; i < NET_SHARE_KINDS && gsv->meters[i].gsv != NULL; i++) {
        gsv->host->resource_remove(gsv->host->ctx, &gsv->meters[i].meter);
        gsv->meters[i].gsv = NULL;
    }
}

/* This is not inlined, so that the other calls need no buffer for the name. */
__attribute__((noinline)) static struct ledger_account *account_by_name(struct gsv_rpc *rpc)
{
    char owner[LEDGER_OWNER_SIZE];
    ledger_owner_of(&rpc->request, owner);
    const char *common = rpc->gsv->auth ? NULL : "unauthenticated";
    return net_memory_open(&rpc->gsv->memory, gsv_is_public(rpc) ? common : owner);
}

/* Take a reference to the account of a call's client. The calls of a connection rarely differ in
 * their client, so most need no name and no lookup. @return NULL if memory has run out */
static struct ledger_account *account_of(struct gsv_rpc *rpc, uint64_t key)
{
    struct ledger_account *last =
        rpc->wire->last_account != NULL ? rpc->wire->last_account(rpc, key) : NULL;
    return last != NULL ? ledger_ref(last) : account_by_name(rpc);
}

/* Charge a new call to its client. @return STI_OK, STI_E_THROTTLED, STI_E_NO_MEMORY */
static int open_account(struct gsv_rpc *rpc, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    uint64_t key = gsv_is_public(rpc) ? ~rpc->client_key : rpc->client_key; /* two accounts */
    struct ledger_account *account = account_of(rpc, key);
    if (account == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a call");
    }
    rpc->arena.account = account;
    rpc->arena.unchecked = gsv->auth && gsv_is_public(rpc);
    int rc = net_arena_check(&rpc->arena, rpc->arena.spent + rpc->wire->call_bytes, err);
    if (rc != STI_OK) {
        rpc->arena.account = NULL;
        ledger_close(account);
        return rc;
    }
    net_arena_set_account(&rpc->arena, account, rpc->wire->call_bytes);
    rpc->admitted = net_arena_mark(&rpc->arena);
    if (rpc->wire->charge != NULL) {
        rpc->wire->charge(rpc, account, key);
    }
    return STI_OK;
}

/* The limit on the calls without credentials, on a node with authentication. */
static int64_t public_calls_max(const struct gsv *gsv)
{
    int64_t calls = gsv->conf->calls_in_flight_max / GSV_PUBLIC_CALLS_PART;
    int64_t fit = (int64_t)gsv->memory.unauthenticated.limits.share / GSV_PUBLIC_CALL_BYTES;
    return (fit > 0 ? MIN(calls, fit) : calls) + 1;
}

static int refuse(const struct gsv_rpc *rpc, enum net_share_kind kind, struct sti_err *err,
                  const char *what, const char *option, int64_t limit)
{
    char owner[LEDGER_OWNER_SIZE];
    struct gsv *gsv = rpc->gsv;
    struct sti_metric *metrics[NET_SHARE_KINDS] = {gsv->refused_calls, gsv->refused_waits,
                                                   gsv->refused_bytes};
    ledger_owner_of(&rpc->request, owner);
    sti_metric_add(metrics[kind], 1);
    (void)atomic_fetch_add(&gsv->meters[kind].refusals, 1);
    if (kind == NET_SHARE_REQUESTS && gsv->auth && gsv_is_public(rpc)) {
        /* Another client may get this text, so it names no address. */
        return sti_err_set(
            err, STI_E_THROTTLED,
            "clients without credentials have too many %s (the limit of %lld follows "
            "from calls_in_flight_max and the limits on memory)",
            what, (long long)limit);
    }
    return sti_err_set(err, STI_E_THROTTLED, "%.80s has too many %s (%s = %lld)", owner, what,
                       option, (long long)limit);
}

static void ref_displaced(struct net_share *share)
{
    gsv_rpc_ref(STI_CONTAINER_OF(share, struct gsv_rpc, share));
}

/* True if only the reserve of calls_in_flight_max is left. Without shares there is no reserve. */
static bool is_nearly_full(const struct gsv *gsv)
{
    int64_t total = gsv->conf->calls_in_flight_max;
    return gsv->conf->calls_per_client_max > 0 &&
           atomic_load(&gsv->places) > total - total / LEDGER_RESERVE_PART;
}

int gsv_client_enter(struct gsv_rpc *rpc, uint64_t address, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    bool unauthenticated = gsv->auth && gsv_is_public(rpc);
    int64_t limit = unauthenticated ? public_calls_max(gsv) : gsv->conf->calls_per_client_max;
    bool nearly_full = !unauthenticated && is_nearly_full(gsv);
    struct net_share *displaced;
    limit = nearly_full ? MAX(limit / LEDGER_SMALL_PART, 1) : limit;
    rpc->client_key = gsv->auth ? net_share_key(rpc->request.principal, address) : address;
    int rc = open_account(rpc, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = (unauthenticated ? net_share_enter_common : net_share_enter)(
        &gsv->shares, &rpc->share, rpc->client_key, (uint64_t)limit, ref_displaced, &displaced);
    if (rc == STI_E_NO_MEMORY) {
        return sti_err_set(err, rc, "no memory for a call");
    }
    bool exceeded = rc == STI_E_THROTTLED || displaced != NULL;
    if (exceeded && nearly_full) {
        (void)refuse(rpc, NET_SHARE_REQUESTS, err, "calls in flight for a nearly full port",
                     "calls_in_flight_max", gsv->conf->calls_in_flight_max);
    } else if (exceeded) {
        (void)refuse(rpc, NET_SHARE_REQUESTS, err, "calls in flight", "calls_per_client_max",
                     limit);
    }
    if (displaced != NULL) {
        struct gsv_rpc *victim = STI_CONTAINER_OF(displaced, struct gsv_rpc, share);
        gsv_rpc_leave_place(victim); /* it closes later, and until then others need the place */
        gsv_rpc_cut(victim, STI_E_THROTTLED, err);
        gsv_rpc_unref(victim);
    }
    return rc;
}

/* Undo the other charges for `bytes` of a response that have left the share. @locks rpc->mu held */
static void uncharge(struct gsv_rpc *rpc, uint64_t bytes)
{
    if (bytes > 0) {
        sti_metric_sub(rpc->gsv->unread_bytes, bytes);
        if (rpc->made) {
            ledger_give(rpc->arena.account, bytes);
        }
    }
}

void gsv_client_close(struct gsv_rpc *rpc)
{
    if (rpc->share.client == NULL) {
        return;
    }
    uncharge(rpc, rpc->share.unread_bytes);
    if (rpc->method->kind == GSV_UNARY && atomic_load(&rpc->refs) == 1) {
        net_share_leave(&rpc->share); /* nothing works on the call any more */
    } else {
        net_share_close(&rpc->share);
    }
}

/* Lock rpc->mu, unless the call is closed: a closed call cannot be charged.
 * @return STI_OK; STI_E_CANCELLED, with nothing locked */
static int lock_if_open(struct gsv_rpc *rpc, struct sti_err *err)
{
    pthread_mutex_lock(&rpc->mu);
    if (!rpc->closed) {
        return STI_OK;
    }
    pthread_mutex_unlock(&rpc->mu);
    (void)sti_err_set(err, STI_E_CANCELLED, "the call has ended");
    return STI_E_CANCELLED;
}

int gsv_client_wait(struct gsv_rpc *rpc, struct sti_err *err)
{
    int64_t limit = rpc->gsv->conf->waiting_fetches_per_client_max;
    if (lock_if_open(rpc, err) != STI_OK) {
        return STI_E_CANCELLED;
    }
    bool fits = net_share_wait(&rpc->share, (uint64_t)limit);
    pthread_mutex_unlock(&rpc->mu);
    return fits ? STI_OK
                : refuse(rpc, NET_SHARE_WAITING, err, "waiting fetches",
                         "waiting_fetches_per_client_max", limit);
}

uint32_t gsv_client_pace_retry(struct gsv_rpc *rpc, uint64_t rows, uint64_t bytes)
{
    if (lock_if_open(rpc, NULL) != STI_OK) {
        return 0;
    }
    uint32_t wait_ms =
        net_share_pace_retry(&rpc->share, rows, bytes, UINT32_MAX, sti_now_us(rpc->gsv->host));
    pthread_mutex_unlock(&rpc->mu);
    return wait_ms;
}

int gsv_client_charge(struct gsv_rpc *rpc, uint64_t bytes, bool made, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    int64_t limit = gsv->conf->unread_bytes_per_client_max;
    if (lock_if_open(rpc, err) != STI_OK) {
        return STI_E_CANCELLED;
    }
    uint64_t before = rpc->share.unread_bytes;
    STI_ASSERT(before == 0 || rpc->made == made);
    int rc = STI_OK;
    if (made && bytes > before) {
        struct net_arena with_response = rpc->arena;
        with_response.message_bytes += before;
        rc = net_arena_check(&with_response, bytes, err);
    }
    if (rc != STI_OK || bytes <= before) {
        pthread_mutex_unlock(&rpc->mu);
        return rc;
    }
    bool fits = net_share_charge(&rpc->share, bytes, (uint64_t)limit);
    if (fits) {
        sti_metric_add(gsv->unread_bytes, bytes - before);
        rpc->made = made;
    }
    if (fits && made) {
        ledger_force(rpc->arena.account, bytes - before);
    }
    pthread_mutex_unlock(&rpc->mu);
    return fits ? STI_OK
                : refuse(rpc, NET_SHARE_UNREAD, err, "bytes of responses that it has not read",
                         "unread_bytes_per_client_max", limit);
}

void gsv_client_reduce_charge(struct gsv_rpc *rpc, uint64_t left)
{
    pthread_mutex_lock(&rpc->mu);
    uncharge(rpc, net_share_release(&rpc->share, left));
    pthread_mutex_unlock(&rpc->mu);
}
