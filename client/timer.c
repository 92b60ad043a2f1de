/* timer.c -- the clock, timers and backoff.
 *
 * Timers are kept in a pairing heap under timer_mu, and the poll thread sleeps until the first one
 * is due. The links are part of the timers, so starting a timer cannot fail.
 */
#include "internal.h"

#include <errno.h>
#include <time.h>

#include "streamit/minmax.h"

uint64_t client_now_us(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000000u + (uint64_t)ts.tv_nsec / 1000u;
}

uint64_t client_due_us(uint32_t timeout_ms)
{
    return client_now_us() + (uint64_t)timeout_ms * 1000u;
}

gpr_timespec client_deadline(uint64_t due_us)
{
    uint64_t now = client_now_us();
    if (due_us == UINT64_MAX) {
        return gpr_inf_future(GPR_CLOCK_MONOTONIC);
    }

    return gpr_time_add(
        gpr_now(GPR_CLOCK_MONOTONIC),
        gpr_time_from_micros(due_us > now ? (int64_t)(due_us - now) : 0, GPR_TIMESPAN));
}

/* Return a cheap random number, to spread the retries of clients that failed together. */
static uint64_t jitter(void)
{
    static _Thread_local uint64_t state;
    if (state == 0) {
        state = (client_now_us() ^ (uint64_t)(uintptr_t)&state) | 1u;
    }

    state ^= state << 13; /* xorshift64 */
    state ^= state >> 7;
    state ^= state << 17;
    return state;
}

uint64_t client_backoff_us(const struct sti_client *client, uint32_t failures,
                           uint32_t retry_after_ms)
{
    uint64_t most = (uint64_t)client->config.backoff_max_ms * 1000u;
    uint64_t backoff = (uint64_t)client->config.backoff_min_ms * 1000u;
    uint64_t retry_after_us = (uint64_t)retry_after_ms * 1000u;

    while (failures-- > 0 && backoff < most) {
        backoff *= 2;
    }

    backoff = MIN(backoff, most);
    backoff = backoff / 2 + jitter() % (backoff / 2 + 1);
    return retry_after_us > backoff ? retry_after_us + jitter() % (retry_after_us / 8 + 1)
                                    : backoff;
}

/* ---- the heap; client->timer_mu is held ---------------------------------------------------------
 *
 * No timer is due later than its children. `link` is the address of the pointer to a timer. */

/* Merge two heaps whose roots have no siblings. */
static struct client_timer *heap_join(struct client_timer *a, struct client_timer *b)
{
    if (a == NULL || b == NULL) {
        return a == NULL ? b : a;
    }

    if (b->due_us < a->due_us) {
        struct client_timer *first = b;
        b = a;
        a = first;
    }

    b->next = a->child;
    b->link = &a->child;

    if (b->next != NULL) {
        b->next->link = &b->next;
    }

    a->child = b;
    return a;
}

/* Merge a list of siblings into one heap: first in pairs, then all pairs. */
static struct client_timer *heap_gather(struct client_timer *list)
{
    struct client_timer *pairs = NULL, *all = NULL;
    while (list != NULL) {
        struct client_timer *a = list, *b = a->next;
        list = b == NULL ? NULL : b->next;
        a->next = NULL;

        if (b != NULL) {
            b->next = NULL;
        }

        a = heap_join(a, b);
        a->next = pairs;
        pairs = a;
    }

    while (pairs != NULL) {
        struct client_timer *a = pairs;
        pairs = a->next;
        a->next = NULL;
        all = heap_join(all, a);
    }

    return all;
}

static void heap_root(struct sti_client *client, struct client_timer *root)
{
    client->timers = root;
    if (root != NULL) {
        root->link = &client->timers;
    }
}

static void heap_add(struct sti_client *client, struct client_timer *timer)
{
    STI_ASSERT_LOCKED(&client->timer_mu);
    timer->child = timer->next = NULL;
    timer->armed = true;
    heap_root(client, heap_join(client->timers, timer));
}

static void heap_remove(struct sti_client *client, struct client_timer *timer)
{
    STI_ASSERT_LOCKED(&client->timer_mu);

    *timer->link = timer->next;
    if (timer->next != NULL) {
        timer->next->link = timer->link;
    }

    timer->next = NULL;
    timer->armed = false;
    heap_root(client, heap_join(client->timers, heap_gather(timer->child)));
    timer->child = NULL;
}

/* ---- timers ---------------------------------------------------------------------------------- */

void client_timer_start(struct sti_client *client, struct client_timer *timer, uint64_t due_us)
{
    pthread_mutex_lock(&client->timer_mu);
    timer->due_us = due_us;
    timer->cancelled = false;
    heap_add(client, timer);

    bool first = client->timers == timer;
    pthread_mutex_unlock(&client->timer_mu);

    if (first) {
        client_wake(client);
    }
}

void client_timer_cancel(struct sti_client *client, struct client_timer *timer)
{
    pthread_mutex_lock(&client->timer_mu);
    bool armed = timer->armed;
    if (armed) {
        heap_remove(client, timer);
        timer->due_us = 0;
        timer->cancelled = true;
        heap_add(client, timer);
    }
    pthread_mutex_unlock(&client->timer_mu);

    if (armed) {
        client_wake(client);
    }
}

void client_timers_on_new_leader(struct sti_client *client)
{
    atomic_fetch_add(&client->elections, 1);

    pthread_mutex_lock(&client->timer_mu);
    struct client_timer *all = client->timers;
    client->timers = NULL;

    while (all != NULL) {
        struct client_timer *timer = all;
        all = timer->next;

        while (timer->child != NULL) {
            struct client_timer *child = timer->child;
            timer->child = child->next;
            child->next = all;
            all = child;
        }

        if (timer->awaits_leader) {
            timer->due_us = 0;
        }
        heap_add(client, timer);
    }
    pthread_mutex_unlock(&client->timer_mu);
}

uint64_t client_timers_fire(struct sti_client *client, uint64_t until_us)
{
    for (;;) {
        pthread_mutex_lock(&client->timer_mu);
        struct client_timer *timer = client->timers;
        uint64_t due = timer == NULL ? UINT64_MAX : timer->due_us;
        bool now = timer != NULL && due <= until_us;
        bool cancelled = now && timer->cancelled;

        if (now) {
            heap_remove(client, timer);
        }
        pthread_mutex_unlock(&client->timer_mu);

        if (!now) {
            return due;
        }
        timer->fire(timer, cancelled);
    }
}

/* ---- waiting ------------------------------------------------------------------------------- */

void client_cond_init(pthread_cond_t *cond)
{
    pthread_condattr_t attr;
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(cond, &attr);
    pthread_condattr_destroy(&attr);
}

bool client_cond_wait_until(pthread_cond_t *cond, pthread_mutex_t *mu, uint64_t due_us)
{
    struct timespec ts = {.tv_sec = (time_t)(due_us / 1000000u),
                          .tv_nsec = (long)(due_us % 1000000u) * 1000};
    return pthread_cond_timedwait(cond, mu, &ts) != ETIMEDOUT;
}
