/* connection_order.c -- keeps the produce calls of one connection in the order of their messages.
 *
 * The transport delivers them one after another, so most are handled at once. A call that continues
 * on the executor, to encode records, becomes its connection's holder, and later calls are queued.
 * When it has reached the broker, the same thread handles the queued calls in order, until one of
 * them has to wait and stays the holder. After FAIR_SLICE_US the next one goes to the fair queue,
 * because a client could otherwise keep the thread forever.
 *
 * order_node links a call either among the holders of its shard, or in the queue of its holder.
 */
#include "rpc.h"

bool rpc_conn_order_enter(struct rpc_call *rpc)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);

    /* This needs no lock: a holder of this connection was counted before this message arrived. */
    if (rpc->nested || atomic_load_explicit(&shard->holder_count, memory_order_acquire) == 0) {
        return true;
    }

    pthread_mutex_lock(&shard->mu);
    struct rpc_call *holder = NULL;
    LIST_FOR_EACH (other, &shard->holders, struct rpc_call, order_node) {
        if (other->request.connection == rpc->request.connection) {
            holder = other;
            list_push_back(&holder->order_queue, &rpc->order_node);
            break;
        }
    }
    pthread_mutex_unlock(&shard->mu);
    return holder == NULL;
}

void rpc_conn_order_suspend(struct rpc_call *rpc)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);
    if (rpc->nested) { /* routed calls have no order */
        return;
    }

    rpc->order_suspended = true;

    /* A call that comes from the queue is already the holder; see pass_on. */
    pthread_mutex_lock(&shard->mu);
    if (!list_is_linked(&rpc->order_node)) {
        list_push_front(&shard->holders, &rpc->order_node);
        (void)atomic_fetch_add(&shard->holder_count, 1);
    }
    pthread_mutex_unlock(&shard->mu);
}

/* Make the next queued call of the connection its holder. @return that call; NULL if none */
static struct rpc_call *pass_on(struct rpc_shard *shard, struct rpc_call *holder)
{
    pthread_mutex_lock(&shard->mu);
    struct rpc_call *next =
        LIST_OBJECT(list_pop_front(&holder->order_queue), struct rpc_call, order_node);
    list_remove(&holder->order_node);

    if (next == NULL) {
        (void)atomic_fetch_sub_explicit(&shard->holder_count, 1, memory_order_release);
    } else {
        list_move_all(&next->order_queue, &holder->order_queue);
        list_push_front(&shard->holders, &next->order_node);

        /* The handler consumes the call's own reference, and the caller uses the call after
         * that. */
        rpc_ref(next);
    }
    pthread_mutex_unlock(&shard->mu);
    return next;
}

/* A holder that has not been handled yet. It is in the arena of its call. */
struct postponed {
    struct sti_task task;
    struct rpc_call *rpc;
};

static void on_postponed(struct sti_task *task)
{
    struct rpc_call *rpc = STI_CONTAINER_OF(task, struct postponed, task)->rpc;
    rpc->method->handle(rpc);
    if (!rpc->order_suspended) {
        rpc_conn_order_resume(rpc);
    }
}

/* Handle a holder later, through the fair queue. @return false if memory has run out */
static bool postpone(struct rpc_call *rpc)
{
    struct postponed *postponed = net_arena_alloc(&rpc->arena, 1, sizeof *postponed);
    if (postponed == NULL) {
        return false;
    }

    *postponed = (struct postponed){.task.run = on_postponed, .rpc = rpc};
    rpc_post(rpc, &postponed->task);
    return true;
}

void rpc_conn_order_resume(struct rpc_call *rpc)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);
    struct rpc_call *next;

    if (rpc->nested) {
        return;
    }

    uint64_t ends_us = sti_now_us(rpc->api->host) + FAIR_SLICE_US;
    rpc_ref(rpc);

    while ((next = pass_on(shard, rpc)) != NULL) {
        rpc_unref(rpc);
        rpc = next;

        /* If the call cannot be postponed, it is handled here: the queue must not stall. */
        if (sti_now_us(rpc->api->host) >= ends_us && postpone(rpc)) {
            break;
        }

        rpc->method->handle(rpc);
        if (rpc->order_suspended) { /* this call will resume the queue itself */
            break;
        }
    }

    rpc_unref(rpc);
}
