/* connection_order.c -- keeps the produce calls of one connection in the order of their messages.
 *
 * The transport delivers them one after another, so most are handled at once. A call that continues
 * on the executor, to encode records or to decompress a batch, holds its connection's lane, and
 * later calls are queued. When it has reached the broker, the same thread handles the queued calls
 * in order, until one of them has to wait and takes over the lane.
 *
 * A call is in at most one of a shard's two lists, through lane_next.
 */
#include "rpc.h"

bool gsv_lane_enter(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    /* No lock is needed: a holder of this connection was counted before the next message arrived.
     */
    if (atomic_load_explicit(&shard->holder_count, memory_order_acquire) == 0) {
        return true;
    }
    pthread_mutex_lock(&shard->mu);
    const struct gsv_rpc *holder = shard->holders;
    while (holder != NULL && holder->request.connection != rpc->request.connection) {
        holder = holder->lane_next;
    }
    if (holder != NULL) {
        rpc->lane_next = NULL;
        *(shard->queue_head == NULL ? &shard->queue_head : &shard->queue_tail->lane_next) = rpc;
        shard->queue_tail = rpc;
    }
    pthread_mutex_unlock(&shard->mu);
    return holder == NULL;
}

void gsv_lane_suspend(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    rpc->lane_suspended = true;
    pthread_mutex_lock(&shard->mu);
    if (!rpc->lane_holds) {
        rpc->lane_holds = true;
        rpc->lane_next = shard->holders;
        shard->holders = rpc;
        (void)atomic_fetch_add(&shard->holder_count, 1);
    }
    pthread_mutex_unlock(&shard->mu);
}

/* Pass the lane to the next queued call of the connection. @return that call; NULL if the lane is
 * free now */
static struct gsv_rpc *pass_on(struct gsv_shard *shard, struct gsv_rpc *holder)
{
    struct gsv_rpc *before = NULL;
    pthread_mutex_lock(&shard->mu);
    struct gsv_rpc **at = &shard->holders;
    while (*at != holder) {
        at = &(*at)->lane_next;
    }
    struct gsv_rpc *next = shard->queue_head;
    while (next != NULL && next->request.connection != holder->request.connection) {
        before = next;
        next = next->lane_next;
    }
    if (next == NULL) {
        *at = holder->lane_next;
        (void)atomic_fetch_sub_explicit(&shard->holder_count, 1, memory_order_release);
    } else {
        *(before == NULL ? &shard->queue_head : &before->lane_next) = next->lane_next;
        if (next == shard->queue_tail) {
            shard->queue_tail = before;
        }
        next->lane_next = holder->lane_next;
        next->lane_holds = true;
        *at = next;
        gsv_rpc_ref(next);
    }
    pthread_mutex_unlock(&shard->mu);
    return next;
}

void gsv_lane_resume(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    struct gsv_rpc *next;
    gsv_rpc_ref(rpc);
    while ((next = pass_on(shard, rpc)) != NULL) {
        gsv_rpc_unref(rpc);
        rpc = next;
        rpc->method->handle(rpc);
        if (rpc->lane_suspended) { /* this call will pass the lane on */
            break;
        }
    }
    gsv_rpc_unref(rpc);
}
