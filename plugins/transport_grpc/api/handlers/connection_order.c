/* connection_order.c -- keeps the produce calls of one connection in the order of their messages.
 *
 * The transport delivers them one after another, so most are handled at once. A call that continues
 * on the executor, to encode records, becomes its connection's holder, and
 * later calls are queued. When it has reached the broker, the same thread handles the queued calls
 * in order, until one of them has to wait and stays the holder. After FAIR_SLICE_US the next one waits for
 * a new turn, because a client can keep the queue filled.
 *
 * order_node links a call either among the holders of its shard, or in the queue of its holder.
 */
#include "rpc.h"

bool gsv_conn_order_enter(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    /* No lock is needed: a holder of this connection was counted before the next message arrived.
     */
    if (rpc->nested || atomic_load_explicit(&shard->holder_count, memory_order_acquire) == 0) {
        return true;
    }
    pthread_mutex_lock(&shard->mu);
    struct gsv_rpc *holder = NULL;
    LIST_FOR_EACH (other, &shard->holders, struct gsv_rpc, order_node) {
        if (other->request.connection == rpc->request.connection) {
            holder = other;
            list_push_back(&holder->order_queue, &rpc->order_node);
            break;
        }
    }
    pthread_mutex_unlock(&shard->mu);
    return holder == NULL;
}

void gsv_conn_order_suspend(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    if (rpc->nested) { /* routed calls have no order */
        return;
    }
    rpc->order_suspended = true;
    pthread_mutex_lock(&shard->mu);
    if (!list_is_linked(&rpc->order_node)) {
        list_push_front(&shard->holders, &rpc->order_node);
        (void)atomic_fetch_add(&shard->holder_count, 1);
    }
    pthread_mutex_unlock(&shard->mu);
}

/* Make the next queued call of the connection its holder. @return that call; NULL if none */
static struct gsv_rpc *pass_on(struct gsv_shard *shard, struct gsv_rpc *holder)
{
    pthread_mutex_lock(&shard->mu);
    struct gsv_rpc *next =
        LIST_OBJECT(list_pop_front(&holder->order_queue), struct gsv_rpc, order_node);
    list_remove(&holder->order_node);
    if (next == NULL) {
        (void)atomic_fetch_sub_explicit(&shard->holder_count, 1, memory_order_release);
    } else {
        list_move_all(&next->order_queue, &holder->order_queue);
        list_push_front(&shard->holders, &next->order_node);
        gsv_rpc_ref(next);
    }
    pthread_mutex_unlock(&shard->mu);
    return next;
}

/* A holder that has not been handled yet. It is in the arena of its call. */
struct postponed {
    struct sti_task task;
    struct gsv_rpc *rpc;
};

static void on_turn(struct sti_task *task)
{
    struct gsv_rpc *rpc = STI_CONTAINER_OF(task, struct postponed, task)->rpc;
    rpc->method->handle(rpc);
    if (!rpc->order_suspended) {
        gsv_conn_order_resume(rpc);
    }
}

/* Handle a holder in the next turn of its client. @return false if memory has run out */
static bool postpone(struct gsv_rpc *rpc)
{
    struct postponed *postponed = net_arena_alloc(&rpc->arena, 1, sizeof *postponed);
    if (postponed != NULL) {
        *postponed = (struct postponed){.task.run = on_turn, .rpc = rpc};
        gsv_rpc_post(rpc, &postponed->task);
    }
    return postponed != NULL;
}

void gsv_conn_order_resume(struct gsv_rpc *rpc)
{
    struct gsv_shard *shard = gsv_shard_of(rpc);
    struct gsv_rpc *next;
    if (rpc->nested) {
        return;
    }
    uint64_t ends_us = sti_now_us(rpc->gsv->host) + FAIR_SLICE_US;
    gsv_rpc_ref(rpc);
    while ((next = pass_on(shard, rpc)) != NULL) {
        gsv_rpc_unref(rpc);
        rpc = next;
        if (sti_now_us(rpc->gsv->host) >= ends_us && postpone(rpc)) {
            break;
        }
        rpc->method->handle(rpc);
        if (rpc->order_suspended) { /* this call will resume the queue itself */
            break;
        }
    }
    gsv_rpc_unref(rpc);
}
