/* watchdog.h -- names a plugin whose callback does not return to its listener.
 *
 * The kernel's list of calls takes a lock, which is too slow for each message. Here a callback only
 * counts, and a timer compares the counts each second. So a pause of the process adds no time. The
 * timer runs only after a callback has begun, so an idle listener does not wake up.
 */
#ifndef STREAMIT_LIB_NET_WATCHDOG_H
#define STREAMIT_LIB_NET_WATCHDOG_H

#include <pthread.h>
#include <stdatomic.h>

#include "streamit/plugin.h"

enum { NET_WATCHDOG_SLOTS = 64 };

/* Callbacks that never overlap, such as those of one loop. */
struct net_watchdog_slot {
    _Atomic uint32_t count; /* of their beginnings and ends, so it is odd during a callback */
    uint32_t seen, ticks; /* the count at the last tick, and the ticks since that callback began */
    uint32_t pad[13];     /* each loop writes its own cache line */
};

struct net_watchdog {
    const struct sti_host *host;
    const char *instance, *iface; /* of the plugin that is watched */
    struct sti_timer timer;
    bool is_stalled; /* only the timer uses it */

    pthread_mutex_t mu;
    pthread_cond_t idle;
    atomic_bool is_armed; /* the timer is armed or running. It changes only with `mu` held */
    bool is_stopping;     /* @locks mu */

    struct net_watchdog_slot slots[NET_WATCHDOG_SLOTS];
};

/* Prepare a watchdog that is all zero, and free it. */
void net_watchdog_init(struct net_watchdog *dog, const struct sti_host *host);
void net_watchdog_fini(struct net_watchdog *dog);
/* Name the plugin, before its first callback. The texts are borrowed until net_watchdog_stop. */
void net_watchdog_start(struct net_watchdog *dog, const char *instance, const char *iface);
/* End the timer, and wait for a tick that is running. Callbacks may still begin and end. */
void net_watchdog_stop(struct net_watchdog *dog);
/* Count one second, and update the health condition `plugin_stalled`. The timer calls this. */
void net_watchdog_tick(struct net_watchdog *dog);
/* The slow part of net_watchdog_enter. */
void net_watchdog_arm(struct net_watchdog *dog);

/* Note that a callback begins. */
static inline void net_watchdog_enter(struct net_watchdog *dog, unsigned slot)
{
    /* The timer clears is_armed and then reads the count, so one of the two sees the other. */
    atomic_fetch_add(&dog->slots[slot].count, 1);
    if (!atomic_load(&dog->is_armed)) {
        net_watchdog_arm(dog);
    }
}

/* Note that the callback has returned. */
static inline void net_watchdog_leave(struct net_watchdog *dog, unsigned slot)
{
    _Atomic uint32_t *count = &dog->slots[slot].count;
    atomic_store_explicit(count, atomic_load_explicit(count, memory_order_relaxed) + 1,
                          memory_order_relaxed);
}

#endif /* STREAMIT_LIB_NET_WATCHDOG_H */
