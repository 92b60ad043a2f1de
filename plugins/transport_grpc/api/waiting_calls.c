/* waiting_calls.c -- the lists of waiting fetches, polls and streams, in which drain and stop find
 * them. The lists are sharded by connection, so that no lock is shared by all fetches.
 *
 * A transport that does not report slow calls has a second list, of all authenticated calls.
 * Without it, a call with a revoked token could count towards the limits of its user for ever.
 */
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "rpc.h"

void rpc_delayed_add(struct rpc_call *rpc)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    list_push_front(&shard->delayed, &rpc->delayed);
    pthread_mutex_unlock(&shard->mu);
}

void rpc_delayed_remove(struct rpc_call *rpc)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    list_remove(&rpc->delayed);
    pthread_mutex_unlock(&shard->mu);
}

/* @param node_pos  the offset in struct rpc_call of the node that links the calls of `list` */
static void list_each(struct rpc_shard *shard, struct list *list, size_t node_pos,
                      void (*visit)(struct rpc_call *rpc))
{
    size_t count = 0;

    pthread_mutex_lock(&shard->mu);
    for (struct list_node *node = list_first(list); node != NULL; node = list_next(list, node)) {
        count++;
    }
    if (count == 0) {
        pthread_mutex_unlock(&shard->mu);
        return;
    }

    /* A visit may end its call, which takes this lock. So the visits use a copy of the list. */
    struct rpc_call **rpcs = (struct rpc_call **)xcalloc(count, sizeof(void *));
    size_t n = 0;
    for (struct list_node *node = list_first(list); n < count; node = list_next(list, node)) {
        rpcs[n] = (struct rpc_call *)(void *)((char *)node - node_pos);
        rpc_ref(rpcs[n++]);
    }
    pthread_mutex_unlock(&shard->mu);

    for (size_t i = 0; i < n; i++) {
        visit(rpcs[i]);
        rpc_unref(rpcs[i]);
    }
    free(rpcs);
}

void rpc_delayed_each(struct rpc_api *api, void (*visit)(struct rpc_call *rpc))
{
    for (struct rpc_shard *shard = api->shards; shard < api->shards + RPC_SHARDS; shard++) {
        list_each(shard, &shard->delayed, offsetof(struct rpc_call, delayed), visit);
    }
}

void rpc_watch_credentials(struct rpc_call *rpc)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);
    rpc->watched = true;
    pthread_mutex_lock(&shard->mu);
    list_push_back(&shard->admitted, &rpc->admitted_node);
    pthread_mutex_unlock(&shard->mu);
}

void rpc_unwatch_credentials(struct rpc_call *rpc)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    list_remove(&rpc->admitted_node);
    pthread_mutex_unlock(&shard->mu);
}

static void cut_if_revoked(struct rpc_call *rpc)
{
    struct sti_err err = {0};
    if (rpc_context_recheck(rpc, &err) == STI_OK) {
        return;
    }

    /* A call that was admitted with valid credentials gets some time to finish. */
    rpc->revoked_sweeps++;
    if (rpc->revoked_sweeps == RPC_REVOKED_SWEEPS) {
        err.traits |= STI_TRAIT_INDEFINITE; /* the call may have had an effect */
        rpc_cut(rpc, err.code, &err);
    }
}

void rpc_sweep_credentials(struct rpc_api *api)
{
    for (struct rpc_shard *shard = api->shards; shard < api->shards + RPC_SHARDS; shard++) {
        list_each(shard, &shard->admitted, offsetof(struct rpc_call, admitted_node),
                  cut_if_revoked);
    }
}
