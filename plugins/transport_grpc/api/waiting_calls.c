/* waiting_calls.c -- the lists of waiting fetches, polls and streams, in which drain and stop find them. The
 * lists are sharded by connection, so that no lock is shared by all fetches.
 *
 * A transport that does not report slow calls has a second list, of all authenticated calls. Without
 * it, a call could keep the shares of its user for ever after its token was revoked.
 */
#include <stdlib.h>

#include "rpc.h"

void gsv_park(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    list_push_front(&shard->parked, &rpc->parked);
    pthread_mutex_unlock(&shard->mu);
}

void gsv_unpark(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    list_remove(&rpc->parked);
    pthread_mutex_unlock(&shard->mu);
}

/* @param node_pos  the offset in struct gsv_rpc of the node that links the calls of `list` */
static void list_each(struct gsv_shard *shard, struct list *list, size_t node_pos,
                      void (*visit)(struct gsv_rpc *rpc))
{
    size_t count = 0, n = 0;
    pthread_mutex_lock(&shard->mu);
    for (struct list_node *node = list_first(list); node != NULL; node = list_next(list, node)) {
        count++;
    }
    /* Without memory no call is visited. Fetches then end by their own max_wait. */
    struct gsv_rpc **rpcs = count == 0 ? NULL : (struct gsv_rpc **)calloc(count, sizeof(void *));
    for (struct list_node *node = list_first(list); rpcs != NULL && n < count;
         node = list_next(list, node)) {
        rpcs[n] = (struct gsv_rpc *)(void *)((char *)node - node_pos);
        gsv_rpc_ref(rpcs[n++]);
    }
    pthread_mutex_unlock(&shard->mu);
    for (size_t i = 0; i < n; i++) {
        visit(rpcs[i]);
        gsv_rpc_unref(rpcs[i]);
    }
    free(rpcs);
}

void gsv_parked_each(struct gsv *gsv, void (*visit)(struct gsv_rpc *rpc))
{
    for (struct gsv_shard *shard = gsv->shards; shard < gsv->shards + GSV_SHARDS; shard++) {
        list_each(shard, &shard->parked, offsetof(struct gsv_rpc, parked), visit);
    }
}

void gsv_watch_credentials(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    rpc->watched = true;
    pthread_mutex_lock(&shard->mu);
    list_push_back(&shard->admitted, &rpc->admitted_node);
    pthread_mutex_unlock(&shard->mu);
}

void gsv_unwatch_credentials(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    list_remove(&rpc->admitted_node);
    pthread_mutex_unlock(&shard->mu);
}

static void cut_if_revoked(struct gsv_rpc *rpc)
{
    struct sti_err err = {0};
    if (gsv_context_recheck(rpc, &err) != STI_OK && ++rpc->revoked_sweeps == GSV_REVOKED_SWEEPS) {
        err.traits |= STI_TRAIT_INDEFINITE; /* the call may have had an effect */
        gsv_rpc_cut(rpc, err.code, &err);
    }
}

void gsv_sweep_credentials(struct gsv *gsv)
{
    for (struct gsv_shard *shard = gsv->shards; shard < gsv->shards + GSV_SHARDS; shard++) {
        list_each(shard, &shard->admitted, offsetof(struct gsv_rpc, admitted_node), cut_if_revoked);
    }
}
