/* park.c -- the lists of waiting fetches, polls and streams, in which drain and stop find them. The
 * lists are sharded by connection, so that no lock is shared by all fetches.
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

static void shard_each(struct gsv_shard *shard, void (*visit)(struct gsv_rpc *rpc))
{
    size_t count = 0, n = 0;
    pthread_mutex_lock(&shard->mu);
    LIST_FOR_EACH (rpc, &shard->parked, struct gsv_rpc, parked) {
        count++;
    }
    /* Without memory no call is visited. Fetches then end by their own max_wait. */
    struct gsv_rpc **rpcs = (struct gsv_rpc **)calloc(count + 1, sizeof(void *));
    LIST_FOR_EACH (rpc, &shard->parked, struct gsv_rpc, parked) {
        if (rpcs != NULL) {
            gsv_rpc_ref(rpc);
            rpcs[n++] = rpc;
        }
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
    for (unsigned i = 0; i < GSV_SHARDS; i++) {
        shard_each(&gsv->shards[i], visit);
    }
}
