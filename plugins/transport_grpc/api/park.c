/* park.c -- the lists of waiting fetches, polls and streams, in which drain and stop find them. The
 * lists are sharded by connection, so that no lock is shared by all fetches.
 */
#include <stdlib.h>

#include "rpc.h"

void gsv_park(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    rpc->parked = true;
    rpc->park_prev = NULL;
    rpc->park_next = shard->parked;
    if (shard->parked != NULL) {
        shard->parked->park_prev = rpc;
    }
    shard->parked = rpc;
    pthread_mutex_unlock(&shard->mu);
}

void gsv_unpark(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    pthread_mutex_lock(&shard->mu);
    if (rpc->parked) {
        rpc->parked = false;
        if (rpc->park_prev != NULL) {
            rpc->park_prev->park_next = rpc->park_next;
        } else {
            shard->parked = rpc->park_next;
        }
        if (rpc->park_next != NULL) {
            rpc->park_next->park_prev = rpc->park_prev;
        }
    }
    pthread_mutex_unlock(&shard->mu);
}

static void shard_each(struct gsv_shard *shard, void (*visit)(struct gsv_rpc *rpc))
{
    size_t count = 0, n = 0;
    pthread_mutex_lock(&shard->mu);
    for (struct gsv_rpc *rpc = shard->parked; rpc != NULL; rpc = rpc->park_next) {
        count++;
    }
    /* Without memory no call is visited. Fetches then end by their own max_wait. */
    struct gsv_rpc **rpcs = (struct gsv_rpc **)calloc(count + 1, sizeof(void *));
    for (struct gsv_rpc *rpc = shard->parked; rpcs != NULL && rpc != NULL; rpc = rpc->park_next) {
        gsv_rpc_ref(rpc);
        rpcs[n++] = rpc;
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
