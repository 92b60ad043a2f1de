/* watchdog.c -- the timer that compares the counts of callbacks. It runs on the urgent strand. */
#include "lib/net/watchdog.h"

#include <stdio.h>

#include "streamit/engine.h"

enum { TICK_US = 1000000, STALLED_TICKS = 10 };

void net_watchdog_tick(struct net_watchdog *dog)
{
    const struct sti_host *host = dog->host;
    bool is_stalled = false;
    char detail[160];

    for (size_t i = 0; i < NET_WATCHDOG_SLOTS; i++) {
        struct net_watchdog_slot *slot = &dog->slots[i];
        uint32_t count = atomic_load_explicit(&slot->count, memory_order_relaxed);
        bool is_in_same_call = count % 2 == 1 && count == slot->seen;

        slot->seen = count;
        slot->ticks = is_in_same_call ? slot->ticks + 1 : 0;
        is_stalled |= slot->ticks >= STALLED_TICKS;
    }
    if (is_stalled == dog->is_stalled) {
        return;
    }

    dog->is_stalled = is_stalled;
    (void)snprintf(detail, sizeof detail, "a call of %.90s (%.20s) has not returned for over %d s",
                   dog->instance, dog->iface, STALLED_TICKS);
    host->health(host->ctx, "plugin_stalled", is_stalled ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                 detail);
    if (is_stalled) {
        sti_log(host, STI_LOG_WARN, "plugin_stalled", "a call of a plugin has not returned",
                STI_F_STR("instance", dog->instance), STI_F_STR("call", dog->iface),
                STI_F_UINT("seconds", STALLED_TICKS));
    }
}

/* @locks mu held */
static void arm(struct net_watchdog *dog)
{
    if (!dog->is_armed && !dog->is_stopping) {
        dog->is_armed = true;
        dog->host->timer_arm(dog->host->ctx, &dog->timer, sti_now_us(dog->host) + TICK_US);
    }
}

void net_watchdog_arm(struct net_watchdog *dog)
{
    pthread_mutex_lock(&dog->mu);
    arm(dog);
    pthread_mutex_unlock(&dog->mu);
}

static bool is_in_a_callback(struct net_watchdog *dog)
{
    for (size_t i = 0; i < NET_WATCHDOG_SLOTS; i++) {
        if (atomic_load(&dog->slots[i].count) % 2 == 1) {
            return true;
        }
    }
    return false;
}

static void timer_run(struct sti_task *task)
{
    struct net_watchdog *dog = STI_CONTAINER_OF(task, struct net_watchdog, timer.task);

    net_watchdog_tick(dog);

    /* A stall needs another tick even if its callback has just returned, to end the condition. */
    pthread_mutex_lock(&dog->mu);
    dog->is_armed = false;
    if (dog->is_stalled || is_in_a_callback(dog)) {
        arm(dog);
    }
    pthread_cond_signal(&dog->idle);
    pthread_mutex_unlock(&dog->mu);
}

void net_watchdog_init(struct net_watchdog *dog, const struct sti_host *host)
{
    dog->host = host;
    pthread_mutex_init(&dog->mu, NULL);
    pthread_cond_init(&dog->idle, NULL);
}

void net_watchdog_start(struct net_watchdog *dog, const char *instance, const char *iface)
{
    dog->instance = instance;
    dog->iface = iface;
    dog->timer = (struct sti_timer){.task.run = timer_run, .strand = dog->host->urgent};
}

void net_watchdog_stop(struct net_watchdog *dog)
{
    pthread_mutex_lock(&dog->mu);
    dog->is_stopping = true;
    if (dog->is_armed && dog->host->timer_cancel(dog->host->ctx, &dog->timer)) {
        dog->is_armed = false;
    }

    while (dog->is_armed) {
        pthread_cond_wait(&dog->idle, &dog->mu);
    }
    pthread_mutex_unlock(&dog->mu);
}

void net_watchdog_fini(struct net_watchdog *dog)
{
    pthread_cond_destroy(&dog->idle);
    pthread_mutex_destroy(&dog->mu);
}
