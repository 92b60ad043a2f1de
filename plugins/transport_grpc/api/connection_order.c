/* connection_order.c -- keeps the produce calls of one connection in the order of their messages.
 *
 * The transport delivers them one after another, so most are handled at once. A call that continues
 * on the executor, to encode records, becomes its connection's holder, and
 * later calls are queued. When it has reached the broker, the same thread handles the queued calls
 * in order, until one of them has to wait and stays the holder.
 *
 * A call is in at most one of a shard's two lists, through order_next.
 */
#include "rpc.h"

bool gsv_conn_order_enter(struct gsv_rpc *rpc)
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
        holder = holder->order_next;
    }
    if (holder != NULL) {
        rpc->order_next = NULL;
        *(shard->queue_head == NULL ? &shard->queue_head : &shard->queue_tail->order_next) = rpc;
        shard->queue_tail = rpc;
    }
    pthread_mutex_unlock(&shard->mu);
    return holder == NULL;
}

void gsv_conn_order_suspend(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    rpc->order_suspended = true;
    pthread_mutex_lock(&shard->mu);
    if (!rpc->order_holds) {
        rpc->order_holds = true;
        rpc->order_next = shard->holders;
        shard->holders = rpc;
        (void)atomic_fetch_add(&shard->holder_count, 1);
    }
    pthread_mutex_unlock(&shard->mu);
}

/* Make the next queued call of the connection its holder. @return that call; NULL if none */
static struct gsv_rpc *pass_on(struct gsv_shard *shard, struct gsv_rpc *holder)
{
    struct gsv_rpc *before = NULL;
    pthread_mutex_lock(&shard->mu);
    struct gsv_rpc **at = &shard->holders;
    while (*at != holder) {
        at = &(*at)->order_next;
    }
    struct gsv_rpc *next = shard->queue_head;
    while (next != NULL && next->request.connection != holder->request.connection) {
        before = next;
        next = next->order_next;
    }
    if (next == NULL) {
        *at = holder->order_next;
        (void)atomic_fetch_sub_explicit(&shard->holder_count, 1, memory_order_release);
    } else {
        *(before == NULL ? &shard->queue_head : &before->order_next) = next->order_next;
        if (next == shard->queue_tail) {
            shard->queue_tail = before;
        }
        next->order_next = holder->order_next;
        next->order_holds = true;
        *at = next;
        gsv_rpc_ref(next);
    }
    pthread_mutex_unlock(&shard->mu);
    return next;
}

void gsv_conn_order_resume(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    struct gsv_rpc *next;
    gsv_rpc_ref(rpc);
    while ((next = pass_on(shard, rpc)) != NULL) {
        gsv_rpc_unref(rpc);
        rpc = next;
        rpc->method->handle(rpc);
        if (rpc->order_suspended) { /* this call will resume the queue itself */
            break;
        }
    }
    gsv_rpc_unref(rpc);
}
