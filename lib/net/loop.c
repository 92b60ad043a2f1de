/* loop.c -- the thread of a loop.
 *
 * One pass: wait for events, read from the connections that have some, run what was asked for, send
 * what came of it. So the answers of one pass to one connection leave in one system call, and a
 * lone call costs three: epoll_wait, readv, sendmsg.
 *
 * What other threads ask for is pushed on a list without a lock. They write to the eventfd only
 * when the loop sleeps: it says so before it looks at the list for the last time, they push before
 * they look whether it sleeps, and all of that is sequentially consistent, so one of the two sees
 * the other. The eventfd is edge-triggered and never read.
 *
 * There are no timers. `check_us` is the earliest time at which some connection or call may be due;
 * the loop then looks at all of them, at most every CHECK_MIN_US, and sleeps for ever when there is
 * none.
 */
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <unistd.h>

#include "http2_internal.h"

enum { EVENTS = 64, CHECK_MIN_US = 50000, POOL_US = 1000000, WAIT_MS_MAX = 3600000 };

_Thread_local struct loop *h2_here;

static struct ask queue_closed; /* stands in `asked` when the loop has ended */

/* ---- from other threads ---------------------------------------------------------------------- */

void h2_wake(struct loop *loop)
{
    const uint64_t one = 1;
    if (atomic_load(&loop->sleeping) && atomic_exchange(&loop->sleeping, false)) {
        (void)!write(loop->wake, &one, sizeof one);
    }
}

bool h2_ask(struct loop *loop, struct ask *ask)
{
    struct ask *head = atomic_load(&loop->asked);
    do {
        if (head == &queue_closed) {
            return false;
        }
        ask->next = head;
    } while (!atomic_compare_exchange_weak(&loop->asked, &head, ask));
    if (loop != h2_here) {
        h2_wake(loop);
    }
    return true;
}

void h2_want(struct h2 *h2, const struct loop *tried, unsigned what)
{
    for (struct loop *loop = h2->loops; loop < h2->loops + h2->conf->loops; loop++) {
        if (loop != tried) {
            (void)atomic_fetch_or(&loop->wanted, what);
            h2_wake(loop);
        }
    }
}

/* ---- a pass ---------------------------------------------------------------------------------- */

static void run_asked(struct loop *loop)
{
    struct ask *latest = atomic_exchange(&loop->asked, NULL), *first = NULL;
    while (latest != NULL) {
        struct ask *next = latest->next;
        latest->next = first;
        first = latest;
        latest = next;
    }
    while (first != NULL) {
        struct ask *next = first->next; /* run() may free it, or make it ready to be pushed again */
        first->run(first);
        first = next;
    }
}

static void run_later(struct loop *loop)
{
    struct link now, *at;
    link_take(&loop->later, &now);
    while ((at = link_first(&now)) != NULL) {
        struct h2_call *call = STI_CONTAINER_OF(at, struct h2_call, later_link);
        link_del(at);
        call->later(call);
        h2_call_unref(call);
    }
}

static void settle_dirty(struct loop *loop)
{
    struct link now, *at;
    link_take(&loop->dirty, &now);
    while ((at = link_first(&now)) != NULL) {
        link_del(at);
        h2_conn_settle(STI_CONTAINER_OF(at, struct conn, dirty_link));
    }
}

static void free_dead(struct loop *loop)
{
    struct link *at;
    while ((at = link_first(&loop->dead)) != NULL) {
        link_del(at);
        h2_conn_unref(STI_CONTAINER_OF(at, struct conn, link));
    }
}

static void on_event(struct conn *conn, uint32_t events)
{
    if (conn->closed || conn->closing) {
        return; /* in this pass */
    }
    if (conn->session == NULL && conn->tls != NULL) {
        h2_handshake_event(conn);
        return;
    }
    if (conn->dialing != NULL) {
        h2_dial_event(conn);
        return;
    }
    conn->blocked = conn->blocked && (events & EPOLLOUT) == 0;
    if ((events & ~(uint32_t)EPOLLOUT) != 0 && h2_conn_read(conn) != 0) {
        (void)h2_conn_flush(conn); /* a GOAWAY that says why */
        h2_conn_close(conn);
        return;
    }
    h2_conn_dirty(conn);
}

/* ---- time ------------------------------------------------------------------------------------ */

void h2_check_at(struct loop *loop, uint64_t us)
{
    if (us < loop->check_us) {
        loop->check_us = us;
    }
}

void h2_stall_begins(struct loop *loop)
{
    uint32_t stall_ms = loop->h2->conf->stall_ms;
    if (stall_ms > 0) {
        h2_check_at(loop, loop->now_us + (uint64_t)stall_ms * 1000);
    }
}

static void check(struct loop *loop)
{
    struct link *next;
    uint64_t due_us = UINT64_MAX;
    loop->check_us = UINT64_MAX;
    if (loop->deaf && loop->stop_seen == 0) {
        h2_listener_watch(loop, true);
    }
    for (struct link *at = loop->conns.next; at != &loop->conns; at = next) {
        next = at->next;
        uint64_t us = h2_conn_check(STI_CONTAINER_OF(at, struct conn, link));
        due_us = us < due_us ? us : due_us;
    }
    h2_check_at(loop, due_us);
    if (loop->check_us < loop->now_us + CHECK_MIN_US) {
        loop->check_us = loop->now_us + CHECK_MIN_US;
    }
}

/* @return for epoll_wait */
static int wait_ms(struct loop *loop)
{
    struct pool *pool = &loop->h2->pool;
    uint64_t now_us = loop->now_us, until_us = loop->check_us;
    if (atomic_load(&pool->bytes) > 0 && until_us > now_us + POOL_US) {
        until_us = now_us + POOL_US;
    }
    if (until_us == UINT64_MAX) {
        return -1;
    }
    uint64_t ms = until_us <= now_us ? 0 : (until_us - now_us) / 1000 + 1;
    return ms < WAIT_MS_MAX ? (int)ms : WAIT_MS_MAX; /* deadlines of years are allowed */
}

/* ---- the end --------------------------------------------------------------------------------- */

static void stop(struct loop *loop, int how)
{
    struct link *next;
    loop->stop_seen = how;
    if (loop->index == 0 && loop->h2->listener >= 0) {
        (void)close(loop->h2->listener);
        loop->h2->listener = -1;
    }
    for (struct link *at = loop->conns.next; at != &loop->conns; at = next) {
        struct conn *conn = STI_CONTAINER_OF(at, struct conn, link);
        next = at->next;
        if (how > 1) {
            struct link *call;
            while ((call = link_first(&conn->calls)) != NULL) {
                h2_call_refuse(STI_CONTAINER_OF(call, struct h2_call, link), H2_GRPC_UNAVAILABLE,
                               "the node is stopping");
            }
            h2_conn_settle(conn);
            if (!conn->closed) {
                h2_conn_close(conn);
            }
        } else if (!conn->dialed) {
            h2_conn_retire(conn);
        }
    }
}

/* @return true: nothing is left, and nothing more is taken */
static bool ended(struct loop *loop)
{
    struct ask *none = NULL;
    return loop->stop_seen > 0 && link_first(&loop->conns) == NULL &&
           link_first(&loop->later) == NULL && loop->resolving == 0 &&
           atomic_compare_exchange_strong(&loop->asked, &none, &queue_closed);
}

void h2_loop_fini(struct loop *loop)
{
    free(loop->spare_out);
    free(loop->spare_headers);
    free(loop->scratch);
    loop->spare_out = NULL;
    loop->spare_headers = NULL;
    loop->scratch = NULL;
}

/* ---- the thread ------------------------------------------------------------------------------ */

static bool busy(const struct loop *loop)
{
    return link_first(&loop->dirty) != NULL || link_first(&loop->handshakes) != NULL ||
           link_first(&loop->later) != NULL || atomic_load(&loop->asked) != NULL ||
           atomic_load(&loop->wanted) != 0 || atomic_load(&loop->stop) != loop->stop_seen;
}

/* @return the number of events */
static int wait_for_events(struct loop *loop, struct epoll_event *events)
{
    int ms = 0;
    if (!busy(loop)) {
        ms = wait_ms(loop);
        atomic_store(&loop->sleeping, true);
        ms = busy(loop) ? 0 : ms;
    }
    int count = epoll_wait(loop->epoll, events, EVENTS, ms);
    atomic_store(&loop->sleeping, false);
    loop->now_us = sti_now_us(loop->h2->host);
    return count;
}

void h2_loop_pass(struct loop *loop)
{
    struct epoll_event events[EVENTS];
    bool newcomers = false;
    int count = wait_for_events(loop, events);
    for (int i = 0; i < count; i++) {
        if (events[i].data.ptr == &loop->h2->listener) {
            newcomers = true;
        } else if (events[i].data.ptr != &loop->wake) {
            on_event(events[i].data.ptr, events[i].events);
        }
    }
    run_asked(loop);
    run_later(loop);
    run_asked(loop);
    unsigned wanted = atomic_exchange(&loop->wanted, 0);
    if ((wanted & WANT_LOOK) != 0) {
        h2_waiting_look(loop);
    }
    if ((wanted & WANT_GIVE_WAY) != 0) {
        (void)h2_give_way(loop, NULL, (wanted & WANT_WAITING_TOO) != 0);
    }
    if ((wanted & WANT_EVICT) != 0) {
        (void)h2_evict(loop);
    }
    if (newcomers && loop->stop_seen == 0) {
        h2_accept(loop);
    }
    if (atomic_load(&loop->stop) != loop->stop_seen) {
        stop(loop, atomic_load(&loop->stop));
    }
    if (loop->now_us >= loop->check_us) {
        check(loop);
    }
    settle_dirty(loop);
    h2_handshakes_run(loop);
    free_dead(loop);
    if (atomic_load(&loop->h2->pool.bytes) > 0) {
        h2_pool_trim(&loop->h2->pool, loop->now_us, false);
    }
}

void *h2_loop_main(void *arg)
{
    struct loop *loop = arg;
    struct h2 *h2 = loop->h2;
    h2_here = loop;
    while (!ended(loop)) {
        h2_loop_pass(loop);
    }
    h2_loop_fini(loop);
    h2_here = NULL;
    pthread_mutex_lock(&h2->mu);
    h2->running--;
    pthread_cond_broadcast(&h2->cond);
    pthread_mutex_unlock(&h2->mu);
    return NULL;
}
