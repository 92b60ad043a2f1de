/* virtual_threads.c -- blocking calls on a virtual host.
 *
 * Tasks run on fibers, which share one thread. A task that waits for a lock, a condition variable,
 * a timeout or a disk keeps its fiber, and another fiber runs the next events. Code that blocks an
 * executor thread therefore needs no change, and the concurrent work of other threads is simulated
 * too. The linker redirects the blocking calls to this file (--wrap).
 *
 * Only one virtual host may exist at a time. Without one, the wrappers call the real functions.
 */
#include <errno.h>
#include <execinfo.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>

#include "virtual_inner.h"

#if defined(__SANITIZE_ADDRESS__)
#include <sanitizer/common_interface_defs.h>
#elif defined(__SANITIZE_THREAD__)
#include <sanitizer/tsan_interface.h>
#endif

enum { STACK_LEN = 256 << 10, HELD_MAX = 8 };

static struct virtual_host *current;

/* ---- fibers -------------------------------------------------------------------------------- */

/* Notify the sanitizer before and after a switch of stacks. */
static void before_switch(struct fiber *from, const struct fiber *to)
{
#if defined(__SANITIZE_ADDRESS__)
    __sanitizer_start_switch_fiber(&from->sanitizer, to->stack, to->stack_len);
#elif defined(__SANITIZE_THREAD__)
    __tsan_switch_to_fiber(to->sanitizer, 0);
#endif
    (void)from;
    (void)to;
}

static void after_switch(struct fiber *here)
{
#if defined(__SANITIZE_ADDRESS__)
    const void *stack;
    size_t len;
    __sanitizer_finish_switch_fiber(here->sanitizer, &stack, &len);
    if (current->main.stack == NULL) { /* the first switch is from the main stack */
        current->main.stack = (void *)(uintptr_t)stack;
        current->main.stack_len = len;
    }
#endif
    (void)here;
}

/* The plain mutexes that the running fiber has locked. All fibers have the same thread ID, so
 * their owner is hidden while another fiber runs. Otherwise mutex_is_held would be true for it. */
static struct held {
    pthread_mutex_t *mutexes[HELD_MAX];
    size_t count;
} held;

static void held_flip(void)
{
    for (size_t i = 0; i < held.count; i++) {
        held.mutexes[i]->__data.__owner = -held.mutexes[i]->__data.__owner;
    }
}

static void go_to(struct virtual_host *vh, struct fiber *to)
{
    struct fiber *from = vh->fiber;
    const struct held own = held;

    held_flip();
    held.count = 0;
    vh->fiber = to;
    before_switch(from, to);

    if (swapcontext(&from->context, &to->context) != 0) {
        abort();
    }

    after_switch(from);
    held = own;
    held_flip();
}

static void park(struct virtual_host *vh)
{
    vh->fiber->next = vh->idle;
    vh->idle = vh->fiber;
}

void virtual_fiber_continue(struct virtual_host *vh, struct fiber *fiber)
{
    park(vh);
    go_to(vh, fiber);
}

static void fiber_main(void)
{
    struct virtual_host *vh = current;

    after_switch(vh->fiber);
    for (;;) {
        if (virtual_step(vh)) {
            continue;
        }

        if (!vh->running) {
            fprintf(stderr, "virtual host: the test waits for something that never happens\n");
            abort();
        }
        virtual_fiber_continue(vh, &vh->main);
    }
}

static struct fiber *fiber_new(struct virtual_host *vh)
{
    struct fiber *fiber = calloc(1, sizeof *fiber);
    if (fiber == NULL || (fiber->stack = malloc(STACK_LEN)) == NULL ||
        getcontext(&fiber->context) != 0) {
        abort();
    }

    fiber->stack_len = STACK_LEN;
    fiber->context.uc_stack.ss_sp = fiber->stack;
    fiber->context.uc_stack.ss_size = STACK_LEN;
    makecontext(&fiber->context, fiber_main, 0);
#if defined(__SANITIZE_THREAD__)
    fiber->sanitizer = __tsan_create_fiber(0);
#endif
    fiber->next_all = vh->fibers;
    vh->fibers = fiber;
    return fiber;
}

/* Get an idle fiber, or create one, to run the next events. */
static struct fiber *fiber_idle(struct virtual_host *vh)
{
    struct fiber *fiber = vh->idle;
    if (fiber == NULL) {
        return fiber_new(vh);
    }

    vh->idle = fiber->next;
    return fiber;
}

void virtual_threads_begin(struct virtual_host *vh)
{
    if (current != NULL) {
        abort(); /* only one virtual host may exist */
    }

    current = vh;
    vh->fiber = &vh->main;
    vh->main.node = &vh->nobody;
    vh->waiting_end = &vh->waiting;
#if defined(__SANITIZE_THREAD__)
    vh->main.sanitizer = __tsan_get_current_fiber();
#endif
}

void virtual_threads_end(struct virtual_host *vh)
{
    while (vh->fibers != NULL) {
        struct fiber *next = vh->fibers->next_all;
#if defined(__SANITIZE_THREAD__)
        __tsan_destroy_fiber(vh->fibers->sanitizer);
#endif
        free(vh->fibers->stack);
        free(vh->fibers);
        vh->fibers = next;
    }
    current = NULL;
}

void virtual_threads_run(struct virtual_host *vh)
{
    vh->running = true;
    go_to(vh, fiber_idle(vh));
    vh->running = false;
}

/* ---- waiting ------------------------------------------------------------------------------- */

static void unlink_waiting(struct virtual_host *vh, struct fiber **at)
{
    struct fiber *fiber = *at;
    *at = fiber->next;
    if (vh->waiting_end == &fiber->next) {
        vh->waiting_end = at;
    }
}

/* Run other tasks until `what` is woken or the clock reaches `until_us` (UINT64_MAX: no timeout).
 * @return false on timeout */
static bool wait_for(const void *what, uint64_t until_us)
{
    struct virtual_host *vh = current;
    struct fiber *fiber = vh->fiber;

    fiber->waits_for = what;
    fiber->timed_out = false;
    fiber->next = NULL;
    *vh->waiting_end = fiber;
    vh->waiting_end = &fiber->next;

    if (until_us != UINT64_MAX) {
        fiber->timeout = virtual_event_new(fiber->node, until_us);
        fiber->timeout->fiber = fiber;
    }

    if (fiber == &vh->main) {
        vh->until_us = UINT64_MAX;
    }

    go_to(vh, fiber_idle(vh));
    if (fiber->timeout != NULL) { /* the fiber was not woken */
        struct fiber **at = &vh->waiting;
        while (*at != fiber) {
            at = &(*at)->next;
        }
        unlink_waiting(vh, at);
        fiber->timeout = NULL;
        return false;
    }

    return true;
}

static void wake(const void *what, bool all)
{
    struct virtual_host *vh = current;
    for (struct fiber **at = &vh->waiting; *at != NULL;) {
        struct fiber *fiber = *at;
        if (fiber->waits_for != what) {
            at = &fiber->next;
            continue;
        }

        unlink_waiting(vh, at);
        if (fiber->timeout != NULL) {
            fiber->timeout->fiber = NULL;
            fiber->timeout = NULL;
        }

        virtual_event_new(fiber->node, virtual_soon_us(vh))->fiber = fiber;
        if (!all) {
            return;
        }
    }
}

void virtual_threads_forget(struct virtual_node *node)
{
    for (struct fiber **at = &node->vh->waiting; *at != NULL;) {
        if ((*at)->node == node) {
            unlink_waiting(node->vh, at);
        } else {
            at = &(*at)->next;
        }
    }
}

void virtual_host_tell_waits(struct virtual_host *vh)
{
    enum { DEPTH_MAX = 16 };
    for (const struct fiber *fiber = vh->waiting; fiber != NULL; fiber = fiber->next) {
        void *calls[DEPTH_MAX];
        int depth = 0;
#if defined(__x86_64__)
        const uintptr_t *frame = (const uintptr_t *)fiber->context.uc_mcontext.gregs[REG_RBP];
        const uintptr_t *end = (const uintptr_t *)(void *)((char *)fiber->stack + STACK_LEN);
        while (depth < DEPTH_MAX && frame > (const uintptr_t *)fiber->stack && frame + 1 < end) {
            calls[depth++] = (void *)frame[1];
            frame = (const uintptr_t *)frame[0];
        }
#endif
        fprintf(stderr, "node %d waits:\n", (int)fiber->node->facts.node_id);
        backtrace_symbols_fd(calls, depth, STDERR_FILENO);
    }
}

static void sleep_us(uint64_t us)
{
    (void)wait_for(&current->waiting, current->now_us + us);
}

/* ---- the calls ----------------------------------------------------------------------------- */

#define WRAP(result, name, ...)                                                                    \
    extern result __real_##name(__VA_ARGS__);                                                      \
    extern result __wrap_##name(__VA_ARGS__);                                                      \
    result __wrap_##name(__VA_ARGS__)

WRAP(int, pthread_mutex_lock, pthread_mutex_t *mu)
{
    if (current == NULL) {
        return __real_pthread_mutex_lock(mu);
    }
    int rc;
    while ((rc = pthread_mutex_trylock(mu)) == EBUSY) {
        (void)wait_for(mu, UINT64_MAX);
    }
    if (rc == 0 && mu->__data.__kind == PTHREAD_MUTEX_NORMAL && held.count < HELD_MAX) {
        held.mutexes[held.count++] = mu;
    }
    return rc;
}

WRAP(int, pthread_mutex_unlock, pthread_mutex_t *mu)
{
    for (size_t i = 0; current != NULL && i < held.count; i++) {
        if (held.mutexes[i] == mu) {
            held.mutexes[i] = held.mutexes[--held.count];
        }
    }
    int rc = __real_pthread_mutex_unlock(mu);
    if (current != NULL) {
        wake(mu, false);
    }
    return rc;
}

WRAP(int, pthread_rwlock_rdlock, pthread_rwlock_t *lock)
{
    if (current == NULL) {
        return __real_pthread_rwlock_rdlock(lock);
    }
    int rc;
    while ((rc = pthread_rwlock_tryrdlock(lock)) == EBUSY) {
        (void)wait_for(lock, UINT64_MAX);
    }
    return rc;
}

WRAP(int, pthread_rwlock_wrlock, pthread_rwlock_t *lock)
{
    if (current == NULL) {
        return __real_pthread_rwlock_wrlock(lock);
    }
    int rc;
    while ((rc = pthread_rwlock_trywrlock(lock)) == EBUSY) {
        (void)wait_for(lock, UINT64_MAX);
    }
    return rc;
}

WRAP(int, pthread_rwlock_unlock, pthread_rwlock_t *lock)
{
    int rc = __real_pthread_rwlock_unlock(lock);
    if (current != NULL) {
        wake(lock, true);
    }
    return rc;
}

static int cond_wait(pthread_cond_t *cond, pthread_mutex_t *mu, uint64_t until_us)
{
    (void)__wrap_pthread_mutex_unlock(mu);
    bool woken = wait_for(cond, until_us);
    int rc = __wrap_pthread_mutex_lock(mu);
    return woken || rc != 0 ? rc : ETIMEDOUT;
}

/* Convert a deadline to the virtual clock. It may be real time or monotonic time; only real time is
 * as large as VIRTUAL_REAL_US. */
static uint64_t until_us_of(const struct timespec *until)
{
    uint64_t us = (uint64_t)until->tv_sec * 1000000u + (uint64_t)until->tv_nsec / 1000u;
    if (us < VIRTUAL_REAL_US / 2) {
        return us;
    }

    int64_t off_us = current->fiber->node->real_us;
    return (uint64_t)((int64_t)(us - VIRTUAL_REAL_US) - off_us);
}

WRAP(int, pthread_cond_wait, pthread_cond_t *cond, pthread_mutex_t *mu)
{
    return current == NULL ? __real_pthread_cond_wait(cond, mu) : cond_wait(cond, mu, UINT64_MAX);
}

WRAP(int, pthread_cond_timedwait, pthread_cond_t *cond, pthread_mutex_t *mu,
     const struct timespec *until)
{
    return current == NULL ? __real_pthread_cond_timedwait(cond, mu, until)
                           : cond_wait(cond, mu, until_us_of(until));
}

WRAP(int, pthread_cond_clockwait, pthread_cond_t *cond, pthread_mutex_t *mu, clockid_t clock,
     const struct timespec *until)
{
    return current == NULL ? __real_pthread_cond_clockwait(cond, mu, clock, until)
                           : cond_wait(cond, mu, until_us_of(until));
}

WRAP(int, pthread_cond_signal, pthread_cond_t *cond)
{
    if (current == NULL) {
        return __real_pthread_cond_signal(cond);
    }
    wake(cond, false);
    return 0;
}

WRAP(int, pthread_cond_broadcast, pthread_cond_t *cond)
{
    if (current == NULL) {
        return __real_pthread_cond_broadcast(cond);
    }
    wake(cond, true);
    return 0;
}

WRAP(int, clock_gettime, clockid_t clock, struct timespec *out)
{
    if (current == NULL) {
        return __real_clock_gettime(clock, out);
    }
    uint64_t us = current->now_us;
    if (clock == CLOCK_REALTIME) {
        us = (uint64_t)((int64_t)(VIRTUAL_REAL_US + us) + current->fiber->node->real_us);
    }
    *out = (struct timespec){.tv_sec = (time_t)(us / 1000000u),
                             .tv_nsec = (long)(us % 1000000u) * 1000};
    return 0;
}

WRAP(int, nanosleep, const struct timespec *time, struct timespec *left)
{
    if (current == NULL) {
        return __real_nanosleep(time, left);
    }
    sleep_us((uint64_t)time->tv_sec * 1000000u + (uint64_t)time->tv_nsec / 1000u);
    return 0;
}

WRAP(int, sched_yield, void)
{
    if (current == NULL) {
        return __real_sched_yield();
    }
    sleep_us(1);
    return 0;
}

void virtual_node_hang_syncs(struct virtual_node *node, uint64_t until_us)
{
    node->syncs_hang_until_us = until_us;
}

/* Simulate the duration of a sync. The files of a test do not need a real one. */
static int sync_file(void)
{
    uint64_t until_us = current->fiber->node->syncs_hang_until_us;
    if (until_us > current->now_us) {
        sleep_us(until_us - current->now_us);
    }
    if (current->sync_us > 0) {
        sleep_us(virtual_host_random(current) % current->sync_us);
    }
    return 0;
}

WRAP(int, fsync, int fd)
{
    return current == NULL ? __real_fsync(fd) : sync_file();
}

WRAP(int, fdatasync, int fd)
{
    return current == NULL ? __real_fdatasync(fd) : sync_file();
}
