/* timeouts.c -- the timer wheel: its slots, expiry, and starting and cancelling timeouts.
 * The slots do not use list.h, which would add 20 instructions to each waiting request. */
#include "broker/common/timeouts.h"

#include <string.h>

#include "lib/base/assert.h"
#include "streamit/minmax.h"

/* Choose the shard of a timeout when it is first started; the choice is permanent. It does not
 * depend on an address, so that a simulation is reproducible with any heap layout. */
static struct broker_wheel_shard *shard_choose(struct broker_timeouts *t,
                                               struct broker_timeout *timeout)
{
    static _Thread_local uint8_t counter;
    uint8_t number = atomic_load_explicit(&timeout->shard, memory_order_relaxed);
    if (number == 0) {
        number = (uint8_t)(1 + counter++ % BROKER_WHEEL_SHARDS);
        atomic_store_explicit(&timeout->shard, number, memory_order_relaxed);
    }
    return &t->shards[number - 1];
}

/* ---- slots ---------------------------------------------------------------------------------- */

/* @locks shard->mu held */
static void slot_link(struct broker_wheel_shard *shard, struct broker_timeout *timeout)
{
    STI_ASSERT_LOCKED(&shard->mu);
    STI_ASSERT(!timeout->armed && timeout->due_tick > shard->expired_tick);
    uint64_t slot = timeout->due_tick % BROKER_WHEEL_SLOTS;

    timeout->prev = NULL;
    timeout->next = shard->slots[slot];
    if (timeout->next != NULL) {
        timeout->next->prev = timeout;
    }
    if (timeout->next == NULL || timeout->due_tick < shard->earliest[slot]) {
        shard->earliest[slot] = timeout->due_tick;
    }

    shard->slots[slot] = timeout;
    shard->count++;
    timeout->armed = true;
}

/* @locks shard->mu held */
static void slot_unlink(struct broker_wheel_shard *shard, struct broker_timeout *timeout)
{
    STI_ASSERT_LOCKED(&shard->mu);
    STI_ASSERT(timeout->armed && shard->count > 0);
    uint64_t slot = timeout->due_tick % BROKER_WHEEL_SLOTS;

    if (timeout->prev != NULL) {
        timeout->prev->next = timeout->next;
    } else {
        shard->slots[slot] = timeout->next;
    }

    if (timeout->next != NULL) {
        timeout->next->prev = timeout->prev;
    }

    shard->count--;
    timeout->armed = false;
}

/* True if the slot of `tick` may have a timeout that is due at `now`. */
static bool slot_is_due(const struct broker_wheel_shard *shard, uint64_t tick, uint64_t now)
{
    uint64_t slot = tick % BROKER_WHEEL_SLOTS;
    return shard->slots[slot] != NULL && shard->earliest[slot] <= now;
}

/* Remove the timeouts that are due at tick `now`, and return them linked by `next`.
 * @locks shard->mu held */
static struct broker_timeout *take_due(struct broker_wheel_shard *shard, uint64_t now)
{
    STI_ASSERT_LOCKED(&shard->mu);
    struct broker_timeout *due = NULL, **tail = &due;
    uint64_t from = shard->expired_tick + 1;
    if (now >= BROKER_WHEEL_SLOTS && from <= now - BROKER_WHEEL_SLOTS) {
        from = now - BROKER_WHEEL_SLOTS + 1; /* visit each slot at most once */
    }

    for (uint64_t tick = from; tick <= now && shard->count > 0; tick++) {
        if (!slot_is_due(shard, tick, now)) {
            continue;
        }

        struct broker_timeout *next = shard->slots[tick % BROKER_WHEEL_SLOTS];
        uint64_t earliest = UINT64_MAX;
        while (next != NULL) {
            struct broker_timeout *timeout = next;
            next = timeout->next;

            if (timeout->due_tick <= now) {
                slot_unlink(shard, timeout);
                timeout->next = NULL;
                *tail = timeout;
                tail = &timeout->next;
            } else {
                earliest = MIN(earliest, timeout->due_tick);
            }
        }
        shard->earliest[tick % BROKER_WHEEL_SLOTS] = earliest;
    }

    shard->expired_tick = MAX(shard->expired_tick, now);
    return due;
}

/* The first tick at which a timeout may be due, or else the end of this turn of the wheel.
 * @return UINT64_MAX if the shard has no timeouts
 * @locks shard->mu held */
static uint64_t next_due(const struct broker_wheel_shard *shard)
{
    STI_ASSERT_LOCKED(&shard->mu);
    uint64_t last = shard->expired_tick + BROKER_WHEEL_SLOTS;
    for (uint64_t tick = shard->expired_tick + 1; tick < last && shard->count > 0; tick++) {
        if (slot_is_due(shard, tick, tick)) {
            return tick;
        }
    }
    return shard->count > 0 ? last : UINT64_MAX;
}

/* ---- expiring ------------------------------------------------------------------------------- */

/* Expire the due timeouts of one shard. Returns the next tick at which the shard must run. */
static uint64_t shard_run(struct broker_timeouts *t, struct broker_wheel_shard *shard, uint64_t now)
{
    uint64_t expired = 0;

    pthread_mutex_lock(&shard->mu);
    struct broker_timeout *due = take_due(shard, now);
    uint64_t next = next_due(shard);
    pthread_mutex_unlock(&shard->mu);

    while (due != NULL) {
        struct broker_timeout *timeout = due;
        due = timeout->next;
        expired++;
        timeout->expire(timeout); /* this may free the timeout */
    }

    sti_metric_sub(t->waiting, expired);
    sti_metric_add(t->expired, expired);
    return next;
}

static uint64_t timeouts_run(void *ctx)
{
    struct broker_timeouts *t = ctx;
    uint64_t now = sti_now_us(t->periodic_task.host) / BROKER_TICK_US, next = UINT64_MAX;

    for (int i = 0; i < BROKER_WHEEL_SHARDS; i++) {
        uint64_t at = shard_run(t, &t->shards[i], now);
        next = MIN(next, at);
    }
    return next == UINT64_MAX ? BROKER_NEVER : next * BROKER_TICK_US;
}

/* ---- starting and cancelling ---------------------------------------------------------------- */

void broker_timeout_start(struct broker_timeouts *t, struct broker_timeout *timeout,
                          uint64_t due_us)
{
    struct broker_wheel_shard *shard = shard_choose(t, timeout);
    uint64_t tick = due_us / BROKER_TICK_US + (due_us % BROKER_TICK_US != 0 ? 1u : 0u);

    sti_metric_add(t->waiting, 1);

    pthread_mutex_lock(&shard->mu);
    tick = MAX(tick, shard->expired_tick + 1);
    timeout->due_tick = tick;
    slot_link(shard, timeout);
    pthread_mutex_unlock(&shard->mu);
    broker_periodic_task_schedule(&t->periodic_task, tick * BROKER_TICK_US);
}

bool broker_timeout_cancel(struct broker_timeouts *t, struct broker_timeout *timeout)
{
    uint8_t number = atomic_load_explicit(&timeout->shard, memory_order_relaxed);
    if (number == 0) {
        return false;
    }

    struct broker_wheel_shard *shard = &t->shards[number - 1];

    pthread_mutex_lock(&shard->mu);
    bool armed = timeout->armed;
    if (armed) {
        slot_unlink(shard, timeout);
    }
    pthread_mutex_unlock(&shard->mu);

    sti_metric_sub(t->waiting, armed ? 1 : 0);
    return armed;
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

void broker_timeouts_init(struct broker_timeouts *t, const struct sti_host *host)
{
    memset(t, 0, sizeof *t);
    broker_periodic_task_init(&t->periodic_task, host, timeouts_run, t);

    for (int i = 0; i < BROKER_WHEEL_SHARDS; i++) {
        pthread_mutex_init(&t->shards[i].mu, NULL);
        t->shards[i].expired_tick = sti_now_us(host) / BROKER_TICK_US;
    }
}

void broker_timeouts_stop(struct broker_timeouts *t)
{
    broker_periodic_task_stop(&t->periodic_task);
}

void broker_timeouts_fini(struct broker_timeouts *t)
{
    for (int i = 0; i < BROKER_WHEEL_SHARDS; i++) {
        pthread_mutex_destroy(&t->shards[i].mu);
    }
    broker_periodic_task_fini(&t->periodic_task);
}
