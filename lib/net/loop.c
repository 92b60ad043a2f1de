/* loop.c -- the thread of a loop.
 *
 * One pass waits for events, reads from the connections, runs the tasks, and flushes. All responses
 * of one pass to one connection thus leave in one system call, and a single request costs three:
 * epoll_wait, readv and sendmsg.
 *
 * Other threads push tasks onto a lock-free stack, and write to the eventfd only if the loop
 * sleeps. The loop sets `sleeping` before it checks the stack for the last time; a thread pushes
 * before it reads `sleeping`. Both are sequentially consistent, so no wake-up is lost. The eventfd
 * is edge-triggered and never read.
 *
 * A readable connection whose client has used up its share of the loop (fairness.h) is held: epoll
 * ignores its input, and it reads later, in the order of arrival. A connection with buffered input
 * waits in the same queue, and so does a task of net_hold. The connections of a client stand behind
 * its first one, so that thousands of them cost nothing while it has no turn. epoll also ignores the
 * input of a connection during a pause of gather.c.
 *
 * Requests that wait, such as fetches, cause output without a read. So the output of a client with
 * a debt of over 0.1 s is held too.
 *
 * There are no timers. At `check_us` the loop checks the timeouts of all its connections. Those that
 * remain are checked again after CHECK_MIN_US at the earliest. A new timeout may be checked sooner.
 * But any client can cause one in each pass, so checks then get only a CHECK_PART of the time. A loop
 * without a pending timeout sleeps until the next event.
 */
#include <poll.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "net_internal.h"

enum {
    EVENTS_MAX = 64,
    CHECK_MIN_US = 50000,
    CHECK_PART = 20,
    POOL_TRIM_US = 1000000,
    WAIT_MS_MAX = 3600000,
    HELD_SEARCHED = 16 /* the newest clients that wait; an older one gets a second place */
};

_Thread_local struct net_loop *net_current_loop;

static struct net_task queue_closed; /* the value of `posted` after the loop has ended */

/* ---- tasks and signals ----------------------------------------------------------------------- */

bool net_on_loop(const struct net_conn *conn)
{
    return conn->loop == net_current_loop;
}

void net_loop_wake(struct net_loop *loop)
{
    const uint64_t one = 1;
    if (atomic_load(&loop->sleeping) && atomic_exchange(&loop->sleeping, false)) {
        (void)!write(loop->wake_fd, &one, sizeof one);
    }
}

void net_signal(struct net *net, const struct net_loop *except, unsigned signals)
{
    for (struct net_loop *loop = net->loops; loop < net->loops + net->conf.loops; loop++) {
        if (loop != except) {
            (void)atomic_fetch_or(&loop->signals, signals);
            net_loop_wake(loop);
        }
    }
}

bool net_post(struct net_conn *conn, struct net_task *task)
{
    struct net_loop *loop = conn->loop;
    struct net_task *head = atomic_load(&loop->posted);
    task->client = conn->client;
    do {
        if (head == &queue_closed) {
            return false;
        }
        task->next = head;
    } while (!atomic_compare_exchange_weak(&loop->posted, &head, task));
    if (loop != net_current_loop) {
        net_loop_wake(loop);
    }
    return true;
}

void net_defer(struct net_conn *conn, struct net_task *task)
{
    STI_ASSERT(net_on_loop(conn));
    task->next = NULL;
    task->client = conn->client;
    *conn->loop->deferred_end = task;
    conn->loop->deferred_end = &task->next;
}

/* Charge the time since `began_us` to a client. @return the time; 0 if `began_us` is 0 */
static uint64_t turn_end(struct net_loop *loop, uint64_t client, uint64_t began_us)
{
    if (began_us == 0) {
        return 0;
    }
    uint64_t now_us = sti_now_us(loop->net->host);
    net_fair_charge(&loop->fair, client, began_us, now_us);
    net_fair_report(&loop->fair, client, now_us - began_us);
    return now_us;
}

static void run_tasks(struct net_loop *loop, struct net_task *task)
{
    bool measured = task != NULL && loop->now_us < loop->fair.shared_until_us;
    uint64_t now_us = measured ? sti_now_us(loop->net->host) : 0;
    while (task != NULL) {
        struct net_task *next = task->next; /* `run` may free the task or post it again */
        uint64_t client = task->client;
        task->run(task);
        now_us = turn_end(loop, client, now_us);
        task = next;
    }
}

static void run_posted(struct net_loop *loop)
{
    struct net_task *newest = atomic_exchange(&loop->posted, NULL), *oldest = NULL;
    while (newest != NULL) {
        struct net_task *next = newest->next;
        newest->next = oldest;
        oldest = newest;
        newest = next;
    }
    loop->fair.round++; /* so that new requests cannot use up the time of those that wait */
    run_tasks(loop, oldest);
    loop->fair.round++;
}

static void run_deferred(struct net_loop *loop)
{
    struct net_task *first = loop->deferred;
    loop->deferred = NULL;
    loop->deferred_end = &loop->deferred;
    run_tasks(loop, first);
}

static void run_signals(struct net_loop *loop)
{
    unsigned signals = atomic_exchange(&loop->signals, 0);
    if ((signals & SIGNAL_BUDGET) != 0) {
        net_budget_resume(loop);
    }
    if ((signals & SIGNAL_RECLAIM) != 0) {
        loop->net->protocol->reclaim(loop->net->ctx, loop->index, (signals & SIGNAL_URGENT) != 0);
    }
    if ((signals & SIGNAL_EVICT) != 0) {
        (void)net_evict_idle(loop);
    }
}

/* ---- time ------------------------------------------------------------------------------------ */

uint64_t net_now_us(const struct net_conn *conn)
{
    return conn->loop->now_us;
}

void net_check_at(struct net_conn *conn, uint64_t due_us)
{
    conn->loop->check_us = MIN(conn->loop->check_us, MAX(due_us, conn->loop->rested_us));
}

/* A check that ends calls, or the connection, is work for its client. */
static void check_conn(struct net_conn *conn)
{
    struct net_loop *loop = conn->loop;
    bool measured = conn->open && loop->now_us < loop->fair.shared_until_us;
    uint64_t began_us = measured ? sti_now_us(loop->net->host) : 0;
    net_check_at(conn, net_conn_check(conn));
    if (conn->closed || list_is_linked(&conn->flush_node)) {
        (void)turn_end(loop, conn->client, began_us);
    }
}

static void check_timeouts(struct net_loop *loop)
{
    uint64_t began_us = sti_now_us(loop->net->host);
    loop->check_us = UINT64_MAX;
    if (loop->accept_paused && loop->stop_phase == STOP_NONE) {
        net_accept_pause(loop, false);
    }
    LIST_FOR_EACH_SAFE (conn, &loop->conns, struct net_conn, loop_node) {
        check_conn(conn);
    }
    uint64_t took_us = sti_now_us(loop->net->host) - began_us;
    loop->rested_us = began_us + MIN(took_us * CHECK_PART, CHECK_MIN_US);
    loop->check_us = MAX(loop->check_us, loop->now_us + CHECK_MIN_US);
}

/* The timeout for epoll_wait, in ms; -1 for none. */
static int wait_ms(struct net_loop *loop)
{
    uint64_t now_us = loop->now_us, until_us = MIN(loop->check_us, loop->make_room_us);
    if (atomic_load(&loop->net->pool.bytes) > 0) {
        until_us = MIN(until_us, now_us + POOL_TRIM_US);
    }
    if (!list_is_empty(&loop->held)) {
        now_us = sti_now_us(loop->net->host);
        until_us = MIN(until_us, loop->held_until_us - 1);
    }
    if (!list_is_empty(&loop->handshakes)) {
        now_us = sti_now_us(loop->net->host);
        until_us = MIN(until_us, loop->handshakes_us);
    }
    if (until_us == UINT64_MAX) {
        return -1;
    }
    uint64_t ms = until_us <= now_us ? 0 : (until_us - now_us) / 1000 + 1;
    return (int)MIN(ms, WAIT_MS_MAX); /* a deadline may be years away */
}

/* ---- stop ------------------------------------------------------------------------------------ */

static void listener_close(struct net_loop *loop)
{
    if (loop->index == 0) {
        net_socket_close(loop, loop->net->listener);
        loop->net->listener = -1;
    }
}

static void stop(struct net_loop *loop, int phase)
{
    loop->stop_phase = phase;
    listener_close(loop);
    LIST_FOR_EACH_SAFE (conn, &loop->conns, struct net_conn, loop_node) {
        if (phase == STOP_ABORT) {
            net_conn_set_error(conn, "the node is stopping");
            net_conn_abort(conn, NET_ABORT_STOP);
        } else if (!conn->dialed) {
            net_conn_drain(conn);
        }
    }
}

/* If the loop is stopping and has nothing left to do, close its task queue and return true. */
static bool try_finish(struct net_loop *loop)
{
    struct net_task *none = NULL;
    return loop->stop_phase != STOP_NONE && list_is_empty(&loop->conns) && loop->deferred == NULL &&
           loop->lookups == 0 &&
           atomic_compare_exchange_strong(&loop->posted, &none, &queue_closed);
}

/* ---- turns of clients ------------------------------------------------------------------------ */

/* The guest that pays for a connection without a client. */
static uint64_t guest_of(const struct net_conn *conn, uint64_t now_us)
{
    if (conn->address == NULL) {
        return NET_FAIR_HEAVY;
    }
    uint64_t paid_us = conn->address->loops[conn->loop_index].guest_paid_us;
    return net_fair_guest_of(conn->guest_us, paid_us, now_us);
}

/* Unlike net_conn_set_client, this leaves the connection a stranger. */
static void set_guest(struct net_conn *conn, uint64_t guest)
{
    atomic_store_explicit(&conn->client, guest, memory_order_relaxed);
}

/* Charge a turn that the connection has begun as `client`. If it has another client now, both pay,
 * so new connections are no way around a debt. @return as turn_end */
static uint64_t conn_turn_end(struct net_conn *conn, uint64_t client, uint64_t began_us)
{
    uint64_t now_us = turn_end(conn->loop, client, began_us);
    if (atomic_load_explicit(&conn->work_us, memory_order_relaxed) > 0) {
        net_conn_charge(conn, 0);
    }
    bool refused = atomic_load_explicit(&conn->refusals, memory_order_relaxed) > 0;
    uint64_t refusals = refused ? atomic_exchange(&conn->refusals, 0) : 0;
    if (now_us == 0) {
        return 0;
    }
    if (refused && !net_fair_is_guest(conn->client)) {
        net_fair_charge_refusals(&conn->loop->fair, conn->client, refusals, now_us);
    }
    if (conn->client != client) {
        net_fair_charge(&conn->loop->fair, conn->client, began_us, now_us);
    }
    if (net_fair_is_guest(client) && conn->address != NULL) {
        conn->guest_us += now_us - began_us;
        net_fair_charge_address(&conn->address->loops[conn->loop_index].guest_paid_us, began_us,
                                now_us);
    }
    return now_us;
}

/* Note that a connection of `client` wants a turn. @return true if the loop measures turns */
static inline bool turn_note(struct net_conn *conn, uint64_t client)
{
    struct net_loop *loop = conn->loop;
    uint64_t sender = net_fair_is_guest(client) ? conn->address_hash : client;
    return loop->fair.percent != 0 && conn->open && (!conn->dialed || client == NET_FAIR_NODES) &&
           net_fair_is_shared(&loop->fair, sender, loop->now_us);
}

/* @return the time at which a turn of the connection begins; 0 if it is not measured */
static uint64_t turn_begin(struct net_conn *conn)
{
    struct net_loop *loop = conn->loop;
    uint64_t client = conn->client;
    bool measured = turn_note(conn, client);
    loop->lone_client = measured ? 0 : client;
    return measured ? sti_now_us(loop->net->host) : 0;
}

void net_conn_charge(struct net_conn *conn, uint64_t work_us)
{
    if (!net_on_loop(conn)) {
        (void)atomic_fetch_add(&conn->work_us, work_us);
        return;
    }
    work_us += atomic_exchange(&conn->work_us, 0);
    uint64_t now_us = work_us > 0 ? turn_begin(conn) : 0;
    if (now_us != 0 && !net_fair_is_guest(conn->client)) { /* logins would pay for a guest */
        net_fair_charge(&conn->loop->fair, conn->client, now_us, now_us + work_us);
    }
}

void net_conn_charge_refusals(struct net_conn *conn, uint64_t count)
{
    (void)atomic_fetch_add(&conn->refusals, count);
}

void net_conn_exempt(struct net_conn *conn, uint64_t until_us)
{
    atomic_store_explicit(&conn->exempt_us, until_us, memory_order_relaxed);
}

bool net_conn_may_step(struct net_conn *conn)
{
    return conn->loop->fair.percent == 0 || net_fair_step(&conn->loop->fair, conn->client, 0);
}

void net_conn_count_step(struct net_conn *conn, uint64_t took_us)
{
    (void)net_fair_step(&conn->loop->fair, conn->client, took_us);
}

/* True if the connection must wait for its client's turn. The loop then wakes up for it. */
static bool must_wait(struct net_conn *conn, uint64_t now_us)
{
    struct net_loop *loop = conn->loop;
    if (conn->client > NET_FAIR_HEAVY && guest_of(conn, now_us) == NET_FAIR_HEAVY) {
        set_guest(conn, NET_FAIR_HEAVY); /* its address has become heavy meanwhile */
    }
    uint64_t exempt_us = atomic_load_explicit(&conn->exempt_us, memory_order_relaxed);
    if (exempt_us > now_us && !net_fair_is_guest(conn->client)) {
        net_fair_exempt(&loop->fair, conn->client, exempt_us);
    }
    /* A closed connection is not held, so it never asks at the start of a pass. */
    uint64_t pass_us = conn->closed ? now_us : loop->now_us;
    uint64_t ready_us = net_fair_ready_us(&loop->fair, conn->client, pass_us, now_us);
    if (ready_us > now_us) {
        loop->held_until_us = MIN(loop->held_until_us, ready_us);
    }
    return ready_us > now_us;
}

bool net_conn_has_turn(struct net_conn *conn)
{
    uint64_t now_us = turn_begin(conn);
    return now_us == 0 || !must_wait(conn, now_us);
}

bool net_conn_is_overdrawn(struct net_conn *conn)
{
    return net_fair_is_overdrawn(&conn->loop->fair, conn->client, conn->loop->now_us);
}

/* The list that a connection of `client` joins when it has to wait. */
static struct list *held_queue_of(struct net_loop *loop, uint64_t client)
{
    struct list_node *node = list_last(&loop->held);
    for (int i = 0; i < HELD_SEARCHED && node != NULL; i++) {
        struct net_conn *other = STI_CONTAINER_OF(node, struct net_conn, held_node);
        if (other->held_client == client) {
            return &other->held_later;
        }
        node = list_prev(&loop->held, node);
    }
    return &loop->held;
}

static void hold(struct net_conn *conn)
{
    if (!list_is_linked(&conn->held_node)) {
        conn->held_client = conn->client;
        conn->held_round = conn->loop->fair.round;
        list_push_back(held_queue_of(conn->loop, conn->held_client), &conn->held_node);
    }
}

/* Move the next connection of the same client into the loop's queue, right behind this one. */
static void promote_next(struct net_conn *conn)
{
    struct net_conn *next =
        LIST_OBJECT(list_pop_front(&conn->held_later), struct net_conn, held_node);
    if (next != NULL) {
        list_move_all(&next->held_later, &conn->held_later);
        list_insert_after(&conn->held_node, &next->held_node);
    }
}

void net_unhold(struct net_conn *conn)
{
    promote_next(conn);
    list_remove(&conn->held_node);
}

static void hold_for_task(struct net_conn *conn)
{
    conn->loop->held_until_us = MIN(conn->loop->held_until_us, conn->loop->now_us);
    hold(conn);
}

void net_hold(struct net_conn *conn, struct net_task *task)
{
    struct net_loop *loop = conn->loop;
    STI_ASSERT(net_on_loop(conn));
    if (loop->fair.percent == 0 || conn->closed) {
        net_defer(conn, task);
        return;
    }
    struct net_task **end = &conn->held_tasks;
    while (*end != NULL) {
        end = &(*end)->next;
    }
    task->next = NULL;
    *end = task;
    hold_for_task(conn);
}

/* Handle the events of an open connection, but hold its input if it has no turn. The input before a
 * reset can still be read, so it waits too. */
static void serve(struct net_conn *conn, uint32_t events)
{
    uint64_t began_us = turn_begin(conn);
    if (began_us != 0 && net_fair_is_guest(conn->client)) {
        set_guest(conn, guest_of(conn, began_us));
    }
    uint32_t input = events & ~(uint32_t)EPOLLOUT;
    if (began_us != 0 && (net_conn_may_read(conn) ? input != 0 : input == EPOLLIN) &&
        must_wait(conn, began_us)) {
        hold(conn);
        net_conn_event(conn, events & EPOLLOUT);
        return;
    }
    uint64_t client = conn->client;
    net_gather_turn_begin(conn);
    net_conn_event(conn, events);
    net_gather_turn_end(conn);
    (void)conn_turn_end(conn, client, began_us);
}

/* Run the first task of a held connection. Then let it read, unless it has more. Held output is sent
 * now, so that it counts before the client's next turn is granted. */
static void release(struct net_conn *conn)
{
    struct net_task *task = conn->held_tasks;
    if (task != NULL) {
        conn->held_tasks = task->next;
        task->run(task);
    }
    if (conn->held_tasks != NULL) {
        hold_for_task(conn);
    }
    if (!conn->closed && !list_is_linked(&conn->held_node)) {
        net_conn_event(conn, conn->closing ? 0 : EPOLLIN);
    }
    if (!conn->closed && conn->output_held) {
        conn->output_held = false;
        conn->write_us = conn->blocked ? conn->write_us : conn->loop->now_us;
        net_conn_send(conn);
    }
}

/* Continue the held connections whose clients have a turn, each at most once.
 * @return the time at which the last of these turns has ended */
static uint64_t run_held(struct net_loop *loop)
{
    uint64_t now_us = loop->now_us;
    loop->fair.round++;
    if (now_us + 1 < loop->held_until_us) { /* the next microsecond stands for the next pass */
        return now_us;
    }
    loop->held_until_us = UINT64_MAX;
    for (struct list_node *node = list_first(&loop->held); node != NULL;) {
        struct net_conn *conn = STI_CONTAINER_OF(node, struct net_conn, held_node);
        bool waits = conn->held_round == loop->fair.round || must_wait(conn, now_us);
        uint64_t client = conn->client;
        if (waits && client == conn->held_client) {
            node = list_next(&loop->held, node);
            continue;
        }
        promote_next(conn);
        node = list_next(&loop->held, node);
        list_remove(&conn->held_node);
        if (waits) {
            hold(conn); /* behind its new client, so that it stops nobody of the old one */
        } else {
            (void)turn_note(conn, client); /* a long request may continue without any read */
            release(conn);
            now_us = conn_turn_end(conn, client, now_us);
        }
    }
    return now_us;
}

/* Let the connections read whose pause is over. */
static void run_gathering(struct net_loop *loop)
{
    struct list due = {0};
    struct list_node *node;
    list_move_all(&due, &loop->gathering);
    while ((node = list_pop_front(&due)) != NULL) {
        struct net_conn *conn = STI_CONTAINER_OF(node, struct net_conn, gather.node);
        if (!net_gather_is_over(conn)) {
            list_push_back(&loop->gathering, node);
        } else if (!conn->closing) {
            serve(conn, EPOLLIN);
        }
    }
}

/* ---- a pass ---------------------------------------------------------------------------------- */

static bool has_work(const struct net_loop *loop)
{
    return !list_is_empty(&loop->flushes) || loop->deferred != NULL ||
           atomic_load(&loop->posted) != NULL || atomic_load(&loop->signals) != 0 ||
           atomic_load(&loop->stop_requested) != loop->stop_phase;
}

/* Wait for an event, but at most `ms`, and not beyond the end of a pause. The timeout of epoll_wait
 * is too coarse for that. */
static void wait_for_gathering(struct net_loop *loop, int ms)
{
    uint64_t now_us = sti_now_us(loop->net->host);
    uint64_t until_us = ms < 0 ? UINT64_MAX : now_us + (uint64_t)ms * 1000;
    LIST_FOR_EACH (conn, &loop->gathering, struct net_conn, gather.node) {
        until_us = MIN(until_us, conn->gather.until_us);
    }
    if (until_us > now_us) {
        struct timespec timeout = {.tv_sec = (time_t)((until_us - now_us) / 1000000),
                                   .tv_nsec = (long)((until_us - now_us) % 1000000 * 1000)};
        (void)ppoll(&(struct pollfd){.fd = loop->epoll_fd, .events = POLLIN}, 1, &timeout, NULL);
    }
}

/* Allow or forbid net_borrow. This waits for a thread that has borrowed the loop. */
static void set_lendable(struct net_loop *loop, bool lendable)
{
    pthread_mutex_lock(&loop->mu);
    loop->lendable = lendable;
    pthread_mutex_unlock(&loop->mu);
}

/* @return the number of events, or -1 after a signal */
static int wait_for_events(struct net_loop *loop, struct epoll_event *events)
{
    int ms = 0;
    if (!has_work(loop)) {
        int timeout_ms = wait_ms(loop);
        atomic_store(&loop->sleeping, true);
        ms = has_work(loop) ? 0 : timeout_ms;
    }
    if (ms != 0 && !list_is_empty(&loop->gathering)) {
        wait_for_gathering(loop, ms);
        ms = 0;
    }
    set_lendable(loop, ms != 0);
    int count = epoll_wait(loop->epoll_fd, events, EVENTS_MAX, ms);
    set_lendable(loop, false);
    atomic_store(&loop->sleeping, false);
    loop->now_us = sti_now_us(loop->net->host);
    return count;
}

static void dispatch(struct net_conn *conn, uint32_t events)
{
    if (conn->closed || conn->closing) {
        return;
    }
    if (conn->open) {
        serve(conn, events);
    } else if (conn->tls != NULL) {
        net_handshake_event(conn);
    } else {
        net_dial_event(conn);
    }
}

/* A connection that schedules another flush meanwhile gets it in the next pass. */
static void run_flushes(struct net_loop *loop)
{
    struct list due = {0};
    struct list_node *node;
    list_move_all(&due, &loop->flushes);
    while ((node = list_pop_front(&due)) != NULL) {
        struct net_conn *conn = STI_CONTAINER_OF(node, struct net_conn, flush_node);
        uint64_t began_us = turn_begin(conn);
        bool overdrawn = began_us != 0 && net_conn_is_overdrawn(conn);
        if (began_us != 0 && (conn->resumed || overdrawn) && must_wait(conn, began_us)) {
            conn->resumed = false; /* `release` reads in any case */
            conn->output_held |= overdrawn;
            hold(conn);
        }
        uint64_t client = conn->client;
        net_conn_flush(conn);
        (void)conn_turn_end(conn, client, began_us);
    }
}

void net_loop_pass(struct net_loop *loop)
{
    struct net *net = loop->net;
    struct epoll_event events[EVENTS_MAX];
    struct list_node *node;
    bool acceptable = false;
    int count = wait_for_events(loop, events);
    uint64_t began_us = run_held(loop);
    for (int i = 0; i < count; i++) {
        if (events[i].data.ptr == &net->listener) {
            acceptable = true;
        } else if (events[i].data.ptr != &loop->wake_fd) {
            dispatch(events[i].data.ptr, events[i].events);
        }
    }
    run_gathering(loop);
    run_posted(loop);
    run_deferred(loop);
    run_posted(loop);
    run_signals(loop);
    if (acceptable && loop->stop_phase == STOP_NONE) {
        net_accept(loop);
    }
    if (atomic_load_explicit(&net->handing_over, memory_order_relaxed)) {
        listener_close(loop);
    }
    if (loop->now_us >= loop->make_room_us) {
        net_accept_make_room(loop);
    }
    if (atomic_load(&loop->stop_requested) != loop->stop_phase) {
        stop(loop, atomic_load(&loop->stop_requested));
    }
    if (loop->now_us >= loop->check_us) {
        check_timeouts(loop);
    }
    run_flushes(loop);
    if (loop->fair.meter != NULL && loop->lone_client != 0 && !acceptable) {
        net_fair_report(&loop->fair, loop->lone_client, sti_now_us(net->host) - began_us);
    }
    loop->lone_client = 0;
    net_handshakes_run(loop);
    while ((node = list_pop_front(&loop->closed)) != NULL) {
        net_conn_unref(STI_CONTAINER_OF(node, struct net_conn, loop_node));
    }
    if (atomic_load(&net->pool.bytes) > 0) {
        net_pool_trim(&net->pool, loop->now_us, false);
    }
}

void *net_loop_main(void *arg)
{
    struct net_loop *loop = arg;
    struct net *net = loop->net;
    net_current_loop = loop;
    while (!try_finish(loop)) {
        net_loop_pass(loop);
    }
    net_current_loop = NULL;
    pthread_mutex_lock(&net->mu);
    net->running--;
    pthread_cond_broadcast(&net->cond);
    pthread_mutex_unlock(&net->mu);
    return NULL;
}
