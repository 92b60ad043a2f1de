/* steps.c -- runs the events `received` and `sent` within the client's share of the loop.
 *
 * lib/net stops reading from a client that has used up its share. But these events start work
 * without a read: a stream fetches again after each message, and messages wait in their calls. One
 * read can also complete a thousand large messages.
 *
 * So the events of a connection are counted as steps, and a long message counts as several. After
 * FREE_STEPS since its last read, the connection checks that its client has a turn, and that the
 * turn has not become too long. If not, the call waits in conn->waiting. Then all later events of
 * the connection wait too, which keeps their order.
 *
 * Many connections would multiply the free steps, and a new one is read before its client is known.
 * So a client that is far beyond its share gets no free steps. Otherwise, a client with one short
 * request at a time never waits.
 */
#include "http2_internal.h"

enum { FREE_STEPS = 8, STEP_BYTES = 2048 };

/* Nodes are never limited. */
static bool is_node(const struct conn *conn)
{
    return conn->base.dialed || conn->h2->conf.net.for_nodes;
}

void h2_steps_continue(struct conn *conn)
{
    conn->loop->stepped_us = sti_now_us(conn->h2->host);
}

/* The time since the loop's last check counts for this client, so that a short turn needs no clock.
 * That time may include work for other clients. A connection therefore calls h2_steps_continue after
 * a wait, and such an error delays it only once. */
bool h2_may_step(struct conn *conn)
{
    uint64_t now_us = sti_now_us(conn->h2->host);
    uint64_t since_us = MAX(conn->loop->stepped_us, h2_now_us(conn));
    net_conn_count_step(&conn->base, now_us - since_us);
    conn->loop->stepped_us = now_us;
    return is_node(conn) || net_conn_may_step(&conn->base);
}

/* Run all events that are due for a call. */
static void run_events(struct h2_call *call)
{
    for (; call->sents > 0; call->sents--) {
        call->conn->h2->events->sent(call);
    }
    h2_call_deliver(call);
}

static void hold(struct net_task *task);

static void on_turn(struct net_task *task)
{
    struct conn *conn = STI_CONTAINER_OF(task, struct conn, turn_task);
    struct h2_call *call;
    h2_steps_continue(conn);
    while ((call = LIST_OBJECT(list_pop_front(&conn->waiting), struct h2_call, waiting_node))) {
        run_events(call);
        h2_schedule_window_update(call);
        if (!h2_may_step(conn) && !list_is_empty(&conn->waiting)) {
            task->run = hold; /* later, so that the connection is read in this turn */
            net_defer(&conn->base, task);
            return;
        }
    }
    conn->waits = false;
    net_conn_unref(&conn->base);
}

static void hold(struct net_task *task)
{
    task->run = on_turn;
    net_hold(&STI_CONTAINER_OF(task, struct conn, turn_task)->base, task);
}

/* Decide whether a connection that has used its free steps gets more now. */
static bool may_continue(struct conn *conn)
{
    conn->steps = 0;
    return is_node(conn) || (h2_may_step(conn) && net_conn_has_turn(&conn->base));
}

void h2_call_step(struct h2_call *call, uint64_t bytes)
{
    struct conn *conn = call->conn;
    bool is_free = conn->steps < FREE_STEPS && !net_conn_is_overdrawn(&conn->base);
    if (!conn->waits && (is_free || may_continue(conn))) {
        conn->steps += 1 + bytes / STEP_BYTES;
        run_events(call);
        return;
    }
    if (!list_is_linked(&call->waiting_node)) {
        list_push_back(&conn->waiting, &call->waiting_node);
    }
    if (!conn->waits) {
        conn->waits = true;
        conn->steps = FREE_STEPS;
        net_conn_ref(&conn->base);
        hold(&conn->turn_task);
    }
}
