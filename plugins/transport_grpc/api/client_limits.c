/* client_limits.c -- applies the limits per client (lib/net/inflight.h) to gRPC calls.
 *
 * A fetch of a client with many unread bytes gets a smaller response. Beyond that limit, or the one
 * on waiting fetches, it fails with THROTTLED. A call beyond the limit on calls cancels the longest
 * idle call of the same client, so that a program that never finishes its calls does not block
 * other programs at the same address.
 *
 * Memory. The call, its messages, its arena and its responses are charged to the client's account
 * in api->memory. Each step whose size the client controls is checked first (lib/net/arena.h). All
 * calls that need no credentials have one account. On a node with authentication, it is outside of
 * memory_bytes_max.
 *
 * On a node with authentication, all calls that need no credentials have one small limit in
 * common. Unauthenticated clients then cannot starve users, from any number of addresses. When it
 * is full, the address that holds most loses a call.
 * Their number also bounds their memory, so no login or health check is refused for lack of it.
 */
#include <stdio.h>

#include "rpc.h"

uint64_t rpc_memory_bytes(const struct rpc_api *api)
{
    return atomic_load(&api->memory.clients.used) + atomic_load(&api->memory.unauthenticated.used);
}

/* The limit on the calls without credentials, on a node with authentication. */
static int64_t public_calls_max(const struct rpc_api *api)
{
    int64_t calls = api->conf->calls_in_flight_max / RPC_PUBLIC_CALLS_PART;
    int64_t fit = (int64_t)api->memory.unauthenticated.limits.per_client / RPC_PUBLIC_CALL_BYTES;

    if (fit > 0) {
        calls = MIN(calls, fit);
    }
    return calls + 1; /* a login must be possible also if the division gives 0 */
}

void rpc_clients_init(struct rpc_api *api)
{
    const struct sti_host *host = api->host;
    struct net_named_pool *pools = api->claims.pools;
    struct net_named_pool *calls = &pools[NET_CLAIM_CALLS];
    struct net_named_pool *waiting = &pools[NET_CLAIM_WAITING];
    struct net_named_pool *public = &pools[NET_CLAIM_PUBLIC];

    net_claims_init(&api->claims);
    net_unread_init(&pools[NET_CLAIM_UNREAD], host,
                    (uint64_t)api->conf->unread_bytes_per_client_max);

    /* A refusal quotes these texts, so that an operator knows which option to raise. */
    (void)snprintf(calls->option, sizeof calls->option, "plugins.%.100s.calls_in_flight_max",
                   host->instance);
    (void)snprintf(waiting->option, sizeof waiting->option, "half of %.140s", calls->option);
    (void)snprintf(public->option, sizeof public->option, "a part of %.140s", calls->option);

    uint64_t total = (uint64_t)api->conf->calls_in_flight_max;
    pool_init_shared(&calls->pool, host,
                     &(struct pool_limits){.resource = "calls",
                                           .what = "calls in flight",
                                           .total_option = calls->option,
                                           .total = total});

    /* Fetches that wait get only half of a client's calls, which leaves it room to produce. */
    pool_init_shared(&waiting->pool, host,
                     &(struct pool_limits){.resource = "waiting_fetches",
                                           .what = "waiting fetches",
                                           .total_option = waiting->option,
                                           .per_client = (calls->pool.limits.per_client + 1) / 2});

    pool_init(&public->pool, &(struct pool_limits){.resource = "unauthenticated_calls",
                                                   .what = "calls without credentials",
                                                   .total_option = public->option,
                                                   .total = (uint64_t)public_calls_max(api)});
}

void rpc_clients_publish(struct rpc_api *api)
{
    net_memory_publish(&api->memory, api->host);
    for (int i = 0; i < NET_CLAIM_KINDS; i++) {
        pool_publish(&api->claims.pools[i].pool, api->host);
    }
}

void rpc_clients_unpublish(struct rpc_api *api)
{
    net_memory_unpublish(&api->memory);
    for (int i = 0; i < NET_CLAIM_KINDS; i++) {
        pool_unpublish(&api->claims.pools[i].pool);
    }
}

/* This is not inlined, so that the other calls need no buffer for the name. */
__attribute__((noinline)) static struct pool_account *account_by_name(struct rpc_call *rpc)
{
    char client[CLIENT_NAME_SIZE];
    client_name_of(&rpc->request, client);
    if (!rpc_is_public(rpc)) {
        return net_memory_open(&rpc->api->memory, client);
    }

    /* NULL selects the account outside of memory_bytes_max. */
    return net_memory_open(&rpc->api->memory, rpc->api->auth ? NULL : "unauthenticated");
}

/* Take a reference to the account of a call's client. The calls of a connection rarely differ in
 * their client, so most need no name and no lookup. @return NULL if memory has run out */
static struct pool_account *account_of(struct rpc_call *rpc, uint64_t key)
{
    if (rpc->wire->last_account != NULL) {
        struct pool_account *last = rpc->wire->last_account(rpc, key);
        if (last != NULL) {
            return pool_ref(last);
        }
    }

    return account_by_name(rpc);
}

/* Charge a new call to its client. @return STI_OK, STI_E_THROTTLED, STI_E_NO_MEMORY */
static int open_account(struct rpc_call *rpc, struct sti_err *err)
{
    struct rpc_api *api = rpc->api;

    /* Calls without credentials have another account, so they must not find the one that the
     * connection has cached for the client's other calls. */
    uint64_t key = rpc_is_public(rpc) ? ~rpc->client_key : rpc->client_key;
    struct pool_account *account = account_of(rpc, key);
    if (account == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a call");
    }

    rpc->arena.account = account;
    rpc->arena.unchecked = api->auth && rpc_is_public(rpc);

    /* The headers were copied before the client was known, so they are charged only now. */
    int rc = net_arena_check(&rpc->arena, rpc->arena.spent + rpc->wire->call_bytes, err);
    if (rc != STI_OK) {
        rpc->arena.account = NULL;
        pool_close(account);
        return rc;
    }

    net_arena_set_account(&rpc->arena, account, rpc->wire->call_bytes);
    rpc->admitted = net_arena_mark(&rpc->arena);

    if (rpc->wire->charge != NULL) {
        rpc->wire->charge(rpc, account, key);
    }
    return STI_OK;
}

static void ref_displaced(struct net_claim *claim)
{
    rpc_ref(STI_CONTAINER_OF(claim, struct rpc_call, claim));
}

int rpc_client_enter(struct rpc_call *rpc, uint64_t address, struct sti_err *err)
{
    struct rpc_api *api = rpc->api;

    rpc->client_key = api->auth ? net_client_key(rpc->request.principal, address) : address;
    int rc = open_account(rpc, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct net_arrival arrival = {.request = &rpc->request,
                                  .key = rpc->client_key,
                                  .is_public = api->auth && rpc_is_public(rpc),
                                  .ref = ref_displaced};
    rc = net_claim_enter(&api->claims, &rpc->claim, &arrival, err);

    /* At its limit, the client loses its longest idle call instead of this one. */
    if (arrival.displaced != NULL) {
        struct rpc_call *victim = STI_CONTAINER_OF(arrival.displaced, struct rpc_call, claim);
        rpc_cut(victim, STI_E_THROTTLED, err);
        rpc_unref(victim);
    }

    return rc;
}

/* Undo the other charges for `bytes` that are no longer unread. @locks rpc->mu held */
static void uncharge(struct rpc_call *rpc, uint64_t bytes)
{
    if (bytes == 0) {
        return;
    }

    sti_metric_sub(rpc->api->unread_bytes, bytes);
    if (rpc->made) {
        pool_give(rpc->arena.account, bytes);
    }
}

void rpc_client_close(struct rpc_call *rpc)
{
    if (rpc->claim.client == NULL) {
        return; /* the call was never admitted */
    }

    uncharge(rpc, rpc->claim.unread.bytes);
    if (rpc->method->kind == RPC_UNARY && atomic_load(&rpc->refs) == 1) {
        net_claim_leave(&rpc->claim); /* nothing works on the call any more */
    } else {
        net_claim_close(&rpc->claim);
    }
}

/* Lock rpc->mu, unless the call is closed: a closed call cannot be charged.
 * @return STI_OK; STI_E_CANCELLED, with nothing locked */
static int lock_if_open(struct rpc_call *rpc, struct sti_err *err)
{
    pthread_mutex_lock(&rpc->mu);
    if (!rpc->closed) {
        return STI_OK;
    }
    pthread_mutex_unlock(&rpc->mu);

    (void)sti_err_set(err, STI_E_CANCELLED, "the call has ended");
    return STI_E_CANCELLED;
}

int rpc_client_wait(struct rpc_call *rpc, struct sti_err *err)
{
    if (lock_if_open(rpc, err) != STI_OK) {
        return STI_E_CANCELLED;
    }

    int rc = net_claim_wait(&rpc->claim, err);
    pthread_mutex_unlock(&rpc->mu);
    return rc;
}

int rpc_client_charge(struct rpc_call *rpc, uint64_t bytes, uint64_t max_bytes, bool made,
                      struct sti_err *err)
{
    if (lock_if_open(rpc, err) != STI_OK) {
        return STI_E_CANCELLED;
    }

    uint64_t before = rpc->claim.unread.bytes;
    STI_ASSERT(before == 0 || rpc->made == made);
    int rc;

    if (made && bytes > before) {
        struct net_arena with_response = rpc->arena;
        with_response.message_bytes += before;
        rc = net_arena_check(&with_response, bytes, err);
        if (rc != STI_OK) {
            goto unlock;
        }
    }

    rc = net_unread_charge(&rpc->claim.unread, bytes, max_bytes, err);
    if (rc == STI_OK && bytes > before) {
        sti_metric_add(rpc->api->unread_bytes, bytes - before);
        rpc->made = made;
        if (made) {
            pool_force(rpc->arena.account, bytes - before);
        }
    }

unlock:
    pthread_mutex_unlock(&rpc->mu);
    return rc;
}

void rpc_client_reduce_charge(struct rpc_call *rpc, uint64_t left)
{
    pthread_mutex_lock(&rpc->mu);
    uncharge(rpc, net_unread_release(&rpc->claim.unread, left));
    pthread_mutex_unlock(&rpc->mu);
}
