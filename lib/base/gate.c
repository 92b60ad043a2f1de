/* gate.c -- every thread queues, and only the one that next_waiter names may pass.
 *
 * A rest is as long as the wait that it makes up for, however slow the batch was. But it ends when
 * nobody has entered for GATE_REST_MAX_US, so that no thread waits long for an unused gate.
 */
#include "lib/base/gate.h"

#include <sys/param.h>
#include <time.h>

struct waiter {
    struct list_node node;
    uint64_t owner, arrived_us;
};

static uint64_t monotonic_us(void)
{
    struct timespec ts;
    clock_gettime(CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000000u + (uint64_t)ts.tv_nsec / 1000u;
}

void gate_init(struct gate *gate)
{
    *gate = (struct gate){.taken = false};
    pthread_mutex_init(&gate->mu, NULL);
    pthread_cond_init(&gate->passed, NULL);
}

void gate_fini(struct gate *gate)
{
    pthread_cond_destroy(&gate->passed);
    pthread_mutex_destroy(&gate->mu);
}

/* Return the rest of `owner`, or else the one that ends first. @locks gate->mu held */
static struct gate_rest *rest_of(struct gate *gate, uint64_t owner)
{
    struct gate_rest *first = gate->rests;
    for (struct gate_rest *rest = gate->rests; rest < gate->rests + GATE_RESTS; rest++) {
        if (rest->owner == owner) {
            return rest;
        }
        first = rest->until_us < first->until_us ? rest : first;
    }
    return first;
}

/* Return the arrival of a waiter, or the end of its owner's rest. @locks gate->mu held */
static uint64_t ready_at(struct gate *gate, const struct waiter *waiter)
{
    const struct gate_rest *rest = rest_of(gate, waiter->owner);
    uint64_t until_us = rest->owner == waiter->owner ? rest->until_us : 0;
    return MAX(waiter->arrived_us, MIN(until_us, gate->entered_us + GATE_REST_MAX_US));
}

/* Of the waiters that are ready, return the first of another owner, or else the first, or NULL.
 * @locks gate->mu held */
static struct waiter *next_waiter(struct gate *gate, uint64_t now_us)
{
    struct waiter *first = NULL;
    LIST_FOR_EACH (waiter, &gate->waiting, struct waiter, node) {
        if (ready_at(gate, waiter) > now_us) {
            continue;
        }
        if (waiter->owner != gate->owner) {
            return waiter;
        }
        first = first == NULL ? waiter : first;
    }
    return first;
}

void gate_enter(struct gate_pass *pass)
{
    struct gate *gate = pass->gate;
    pass->inside = true;
    if (gate == NULL) {
        return;
    }
    pthread_mutex_lock(&gate->mu);
    uint64_t now_us = monotonic_us();
    struct waiter waiter = {.owner = pass->owner, .arrived_us = now_us};
    list_push_back(&gate->waiting, &waiter.node);
    for (; gate->taken || next_waiter(gate, now_us) != &waiter; now_us = monotonic_us()) {
        uint64_t ready_us = ready_at(gate, &waiter);
        if (ready_us > now_us) {
            struct timespec until = {.tv_sec = (time_t)(ready_us / 1000000u),
                                     .tv_nsec = (long)(ready_us % 1000000u) * 1000};
            pthread_cond_clockwait(&gate->passed, &gate->mu, CLOCK_MONOTONIC, &until);
        } else {
            pthread_cond_wait(&gate->passed, &gate->mu);
        }
    }
    list_remove(&waiter.node);
    gate->taken = true;
    gate->owner = pass->owner;
    gate->entered_us = now_us;
    pthread_mutex_unlock(&gate->mu);
}

void gate_leave(struct gate_pass *pass)
{
    struct gate *gate = pass->inside ? pass->gate : NULL;
    pass->inside = false;
    if (gate == NULL) {
        return;
    }
    pthread_mutex_lock(&gate->mu);
    uint64_t now_us = monotonic_us();
    const struct waiter *next = next_waiter(gate, now_us);
    if (next != NULL && next->owner != gate->owner) {
        uint64_t waited_us = now_us - MAX(ready_at(gate, next), gate->entered_us);
        *rest_of(gate, gate->owner) = (struct gate_rest){gate->owner, now_us + waited_us};
    }
    gate->taken = false;
    pthread_cond_broadcast(&gate->passed);
    pthread_mutex_unlock(&gate->mu);
}
