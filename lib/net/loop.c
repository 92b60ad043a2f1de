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
 * Waking a thread costs more than sending a small message. So another thread may enter a sleeping
 * loop as its guest, and send on one connection itself. A guest holds `guest_mu`, and has seen
 * `sleeping` set while it held it. The loop touches none of its own fields from setting `sleeping`
 * until it has cleared it and passed through that lock. It thus waits for at most one such send.
 *
 * While the broker has a quota of request time, the loop measures each read, task and flush, and
 * charges it to the client of the connection. The broker then throttles that client's requests. A
 * refusal takes time too, so a client that goes on regardless is muted: epoll ignores its input.
 *
 * There are no timers. At `check_us` the loop checks the timeouts of all its connections. Those
 * that remain are checked again after CHECK_MIN_US at the earliest. A new timeout may be checked
 * sooner. But any client can cause one in each pass, so checks then get only a CHECK_PART of the
 * time. A loop without a pending timeout sleeps until the next event.
 */
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <time.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "net_internal.h"
#include "streamit/broker.h"

enum {
    EVENTS_MAX = 64,
    CHECK_MIN_US = 50000,
    CHECK_PART = 20,
    POOL_TRIM_US = 1000000,
    WAIT_MS_MAX = 3600000,
    LONG_PASS_US = 5000,
    MUTE_FROM_MS = 1000, /* of throttle time; a client that waits as it is told stays below */
    MUTE_MS = 1000       /* pings must still be answered in time */
};

_Thread_local struct net_loop *net_current_loop;

static struct net_task queue_closed; /* the value of `posted` after the loop has ended */

/* ---- the quota of request time --------------------------------------------------------------- */

struct net_requester {
    char principal[STI_PRINCIPAL_MAX + 1], client_id[256];
};

void net_conn_set_requester(struct net_conn *conn, const struct sti_request *request)
{
    if (!conn->loop->measures || request->principal == NULL || request->principal[0] == '\0') {
        return;
    }
    if (conn->requester == NULL) {
        conn->requester = xmalloc(sizeof *conn->requester);
    }

    struct net_requester *to = conn->requester;
    (void)snprintf(to->principal, sizeof to->principal, "%s", request->principal);
    (void)snprintf(to->client_id, sizeof to->client_id, "%s", request->client_id);
}

/* @return the time at which work for a connection begins; 0 if it is not measured */
static uint64_t work_begin(const struct net_loop *loop)
{
    return loop->measures ? sti_now_us(loop->net->host) : 0;
}

static void work_end(struct net_conn *conn, uint64_t began_us)
{
    if (began_us == 0 || conn->requester == NULL) {
        return;
    }

    const struct sti_binding *broker = conn->net->conf.broker;
    const struct sti_request client = {.struct_size = sizeof client,
                                       .principal = conn->requester->principal,
                                       .client_id = conn->requester->client_id,
                                       .peer = conn->peer};
    uint64_t now_us = sti_now_us(conn->net->host);
    uint64_t ms = sti_broker_of(broker)->charge_time(broker->self, &client, now_us - began_us);

    bool has_read = conn->read_us == conn->loop->now_us; /* so output alone extends no mute */
    if (ms > MUTE_FROM_MS && has_read && conn->muted_us == 0) {
        conn->muted_us = now_us + (uint64_t)MUTE_MS * 1000;
        net_check_at(conn, conn->muted_us);
        net_schedule_flush(conn);
    }
}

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

    task->conn = conn;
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
    STI_DEBUG_ASSERT(net_on_loop(conn));
    task->next = NULL;
    task->conn = conn;
    *conn->loop->deferred_end = task;
    conn->loop->deferred_end = &task->next;
}

static void run_measured(struct net_task *task)
{
    struct net_conn *conn = task->conn;
    uint64_t began_us = work_begin(conn->loop);

    net_conn_ref(conn); /* the task may have the last reference */
    task->run(task);
    work_end(conn, began_us);
    net_conn_unref(conn);
}

static void run_tasks(struct net_loop *loop, struct net_task *task)
{
    while (task != NULL) {
        struct net_task *next = task->next; /* `run` may free the task or post it again */
        if (loop->measures) {
            run_measured(task);
        } else {
            task->run(task);
        }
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
    run_tasks(loop, oldest);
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
    if ((signals & SIGNAL_RESOLVED) != 0) {
        loop->check_us = loop->now_us; /* for net_dial_check */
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

bool net_pass_is_long(const struct net_conn *conn)
{
    return sti_now_us(conn->net->host) >= conn->loop->now_us + LONG_PASS_US;
}

void net_check_at(struct net_conn *conn, uint64_t due_us)
{
    conn->loop->check_us = MIN(conn->loop->check_us, MAX(due_us, conn->loop->rested_us));
}

static void check_timeouts(struct net_loop *loop)
{
    uint64_t began_us = sti_now_us(loop->net->host);

    loop->check_us = UINT64_MAX;
    if (loop->accept_paused && loop->stop_phase == STOP_NONE) {
        net_accept_pause(loop, false);
    }

    LIST_FOR_EACH_SAFE (conn, &loop->conns, struct net_conn, loop_node) {
        net_check_at(conn, net_conn_check(conn));
    }

    uint64_t took_us = sti_now_us(loop->net->host) - began_us;
    loop->rested_us = began_us + MIN(took_us * CHECK_PART, CHECK_MIN_US);
    loop->check_us = MAX(loop->check_us, loop->now_us + CHECK_MIN_US);
}

/* When the loop must wake up if no event arrives; UINT64_MAX: never. */
static uint64_t wake_up_us(const struct net_loop *loop)
{
    uint64_t until_us = MIN(loop->check_us, loop->make_room_us);
    if (atomic_load(&loop->net->pool.bytes) > 0) {
        until_us = MIN(until_us, loop->now_us + POOL_TRIM_US);
    }
    if (loop->cpu.percent > 0) { /* the metric must return to 0 */
        until_us = MIN(until_us, loop->cpu.at_us + NET_CPU_PERIOD_US);
    }

    LIST_FOR_EACH (conn, &loop->gathering, struct net_conn, gather.node) {
        until_us = MIN(until_us, conn->gather.until_us);
    }
    return until_us;
}

/* The timeout for epoll_wait, in ms; -1 for none. */
static int timeout_ms(uint64_t now_us, uint64_t until_us)
{
    if (until_us == UINT64_MAX) {
        return -1;
    }
    uint64_t ms = until_us <= now_us ? 0 : (until_us - now_us) / 1000 + 1;
    return (int)MIN(ms, WAIT_MS_MAX); /* a deadline may be years away */
}

/* ---- stop ------------------------------------------------------------------------------------ */

static void listener_close(struct net_loop *loop)
{
    for (int i = 0; loop->index == 0 && i < LISTEN_SOCKETS_MAX; i++) {
        net_socket_close(loop, loop->net->listeners[i]);
        loop->net->listeners[i] = -1;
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
    if (loop->stop_phase == STOP_NONE) {
        return false;
    }
    if (!list_is_empty(&loop->conns) || loop->deferred != NULL || loop->load.conn != NULL) {
        return false;
    }

    /* Another thread may post at any time. Its task must either run or be refused. */
    struct net_task *none = NULL;
    return atomic_compare_exchange_strong(&loop->posted, &none, &queue_closed);
}

/* ---- a pass ---------------------------------------------------------------------------------- */

/* Handle the events of an open connection. */
static void serve(struct net_conn *conn, uint32_t events)
{
    uint64_t began_us = work_begin(conn->loop);
    net_gather_turn_begin(conn);
    net_conn_event(conn, events);
    net_gather_turn_end(conn);
    work_end(conn, began_us);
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

static bool has_posted_work(const struct net_loop *loop)
{
    return atomic_load(&loop->posted) != NULL || atomic_load(&loop->signals) != 0 ||
           atomic_load(&loop->stop_requested) != loop->stop_phase;
}

static bool has_work(const struct net_loop *loop)
{
    return !list_is_empty(&loop->flushes) || !list_is_empty(&loop->handshakes) ||
           loop->deferred != NULL || has_posted_work(loop);
}

/* Wait for an event, but not beyond `until_us`. The timeout of epoll_wait is too coarse for the end
 * of a pause. */
static void wait_exactly(const struct net_loop *loop, uint64_t until_us)
{
    uint64_t now_us = sti_now_us(loop->net->host);

    if (until_us > now_us) {
        struct timespec timeout = {.tv_sec = (time_t)((until_us - now_us) / 1000000),
                                   .tv_nsec = (long)((until_us - now_us) % 1000000 * 1000)};
        (void)ppoll(&(struct pollfd){.fd = loop->epoll_fd, .events = POLLIN}, 1, &timeout, NULL);
    }
}

/* Sleep until there are events, posted work or a timeout. @return as epoll_wait */
static int sleep_for_events(struct net_loop *loop, struct epoll_event *events)
{
    uint64_t until_us = loop->sleeps_until_us = wake_up_us(loop);
    int ms = timeout_ms(loop->now_us, until_us);
    bool gathers = !list_is_empty(&loop->gathering);

    /* From here on, a guest may use the loop's fields. */
    atomic_store(&loop->sleeping, true);

    if (has_posted_work(loop)) {
        ms = 0;
    } else if (gathers) {
        wait_exactly(loop, until_us);
        ms = 0;
    }
    int count = epoll_wait(loop->epoll_fd, events, EVENTS_MAX, ms);

    /* No new guest can enter. Wait for the present one. */
    atomic_store(&loop->sleeping, false);
    pthread_mutex_lock(&loop->guest_mu);
    pthread_mutex_unlock(&loop->guest_mu);
    return count;
}

/* @return the number of events, or -1 after a signal */
static int wait_for_events(struct net_loop *loop, struct epoll_event *events)
{
    int count = has_work(loop) ? epoll_wait(loop->epoll_fd, events, EVENTS_MAX, 0)
                               : sleep_for_events(loop, events);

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
        uint64_t began_us = work_begin(loop);
        net_conn_flush(conn);
        work_end(conn, began_us);
    }
}

void net_loop_pass(struct net_loop *loop)
{
    struct net *net = loop->net;
    struct epoll_event events[EVENTS_MAX];
    struct list_node *node;
    bool acceptable = false;
    int count = wait_for_events(loop, events);

    loop->measures = net->conf.broker != NULL && sti_broker_limits_time(net->conf.broker);
    for (int i = 0; i < count; i++) {
        if (events[i].data.ptr == net->listeners) {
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

    /* Responses leave first, so that they do not wait for expensive TLS handshakes. */
    run_flushes(loop);
    net_handshakes_run(loop);

    /* Until now, an event of this pass could point to a closed connection. */
    while ((node = list_pop_front(&loop->closed)) != NULL) {
        net_conn_unref(STI_CONTAINER_OF(node, struct net_conn, loop_node));
    }

    if (atomic_load(&net->pool.bytes) > 0) {
        net_pool_trim(&net->pool, loop->now_us, false);
    }
}

/* ---- guests ---------------------------------------------------------------------------------- */

bool net_try_enter(struct net_conn *conn)
{
    struct net_loop *loop = conn->loop;

    if (!atomic_load(&loop->sleeping) || pthread_mutex_trylock(&loop->guest_mu) != 0) {
        return false;
    }

    /* A guest must not overtake a posted task, and its time would count for no quota. */
    bool is_idle = atomic_load(&loop->sleeping) && !has_work(loop) && !loop->measures;
    if (!is_idle || !conn->open || conn->closed || conn->closing || conn->out != NULL) {
        pthread_mutex_unlock(&loop->guest_mu);
        return false;
    }

    loop->guest_home = net_current_loop;
    loop->now_us = sti_now_us(loop->net->host);
    net_current_loop = loop;
    return true;
}

void net_leave(struct net_conn *conn)
{
    struct net_loop *loop = conn->loop;
    STI_ASSERT(net_on_loop(conn));

    if (list_is_linked(&conn->flush_node)) {
        net_conn_send(conn);
    }

    /* The loop has chosen its timeout before it could know what the guest would do. */
    bool wakes = has_work(loop) || wake_up_us(loop) < loop->sleeps_until_us;
    net_current_loop = loop->guest_home;
    pthread_mutex_unlock(&loop->guest_mu);

    if (wakes) {
        net_loop_wake(loop);
    }
}

/* ---- the thread ------------------------------------------------------------------------------ */

static uint64_t thread_cpu_us(void)
{
    struct timespec used = {0};
    (void)clock_gettime(CLOCK_THREAD_CPUTIME_ID, &used);
    return (uint64_t)used.tv_sec * 1000000 + (uint64_t)used.tv_nsec / 1000;
}

void *net_loop_main(void *arg)
{
    struct net_loop *loop = arg;
    struct net *net = loop->net;
    net_current_loop = loop;
    while (!try_finish(loop)) {
        net_loop_pass(loop);
        if (loop->now_us >= loop->cpu.at_us + NET_CPU_PERIOD_US) {
            net_cpu_update(loop, thread_cpu_us());
        }
    }

    net_cpu_fini(loop);
    net_current_loop = NULL;
    pthread_mutex_lock(&net->mu);
    net->running--;
    pthread_cond_broadcast(&net->cond);
    pthread_mutex_unlock(&net->mu);
    return NULL;
}
