/* turns.c -- a list of waiting owners, each represented by its first turn. */
#include "lib/base/turns.h"

#include <stdatomic.h>

#include "lib/base/assert.h"
#include "lib/base/cores.h"

uint32_t turns_cores_but_one(void)
{
    int32_t cores = cores_available();
    return cores > 2 ? (uint32_t)(cores - 1) : 1;
}

void turns_init(struct turns *turns, const struct sti_host *host, uint32_t max,
                uint32_t per_owner_max)
{
    STI_ASSERT(max >= 1 && max <= TURNS_MAX && per_owner_max >= 1);
    *turns = (struct turns){.host = host, .max = max, .per_owner_max = per_owner_max};
    pthread_mutex_init(&turns->mu, NULL);
}

void turns_fini(struct turns *turns)
{
    pthread_mutex_destroy(&turns->mu);
}

/* @locks turns->mu held */
static bool may_start(const struct turns *turns, const struct turn *turn)
{
    uint32_t own = 0;
    for (uint32_t i = 0; i < turns->running; i++) {
        own += turns->owners[i] == turn->owner;
    }
    return own < turn->owner_max && turns->running + (own > 0) < turns->max;
}

/* @return the link to the first waiting turn of `owner`, or else the NULL that ends its bucket
 * @locks turns->mu held */
static struct turn **find_first(struct turns *turns, uint64_t owner)
{
    struct turn **link = &turns->buckets[owner % TURNS_BUCKETS];
    while (*link != NULL && (*link)->owner != owner) {
        link = &(*link)->in_bucket;
    }
    return link;
}

/* Take the first turn that may start, and move its owner to the end of the queue.
 * @return NULL if there is none
 * @locks turns->mu held */
static struct turn *take_next(struct turns *turns)
{
    if (turns->running == turns->max) {
        return NULL;
    }
    LIST_FOR_EACH (turn, &turns->waiting, struct turn, node) {
        if (may_start(turns, turn)) {
            struct turn *next = LIST_OBJECT(list_pop_front(&turn->later), struct turn, node);
            list_remove(&turn->node);
            *find_first(turns, turn->owner) = next != NULL ? next : turn->in_bucket;
            if (next != NULL) {
                next->in_bucket = turn->in_bucket;
                list_move_all(&next->later, &turn->later);
                list_push_back(&turns->waiting, &next->node);
            }
            turns->owners[turns->running++] = turn->owner;
            return turn;
        }
    }
    return NULL;
}

static uint64_t now_us_of(const struct turns *turns)
{
    return turns->host->clock_us(turns->host->ctx, STI_CLOCK_MONOTONIC);
}

static void on_delay_over(struct sti_task *task)
{
    struct turn_delay *delay = STI_CONTAINER_OF(task, struct turn_delay, timer.task);
    struct turn *turn = atomic_exchange(&delay->turn, NULL);
    turn->task.run(&turn->task);
}

/* Start the clock of the newest running turn.
 * @return NULL if it runs now; otherwise its timer, which has its due time and must be armed
 * @locks turns->mu held */
static struct sti_timer *meter_begin(struct turns *turns, struct turn *turn)
{
    struct meter_pause pause = turns->meter->spend(turns->meter->ctx, turn->owner, 0);
    uint64_t *began_us = &turns->began_us[turns->running - 1];
    *began_us = now_us_of(turns);
    if (!meter_is_paused(pause, *began_us) || turns->running == turns->max) {
        return NULL;
    }
    for (struct turn_delay *delay = turns->delays; delay < turns->delays + TURNS_DELAYS; delay++) {
        if (atomic_load(&delay->turn) == NULL) {
            atomic_store(&delay->turn, turn);
            delay->timer = (struct sti_timer){.task.run = on_delay_over, .due_us = pause.until_us};
            *began_us = pause.until_us;
            return &delay->timer;
        }
    }
    return NULL;
}

/* Start the turns that may start, and unlock. The queue may be freed after the last post. */
static void start_and_unlock(struct turns *turns)
{
    const struct sti_host *host = turns->host;
    struct turn *started[TURNS_MAX];
    struct sti_timer *timers[TURNS_MAX];
    uint32_t count = 0;
    for (struct turn *turn; (turn = take_next(turns)) != NULL;) {
        timers[count] = turns->meter != NULL ? meter_begin(turns, turn) : NULL;
        started[count++] = turn;
    }
    pthread_mutex_unlock(&turns->mu);
    for (uint32_t i = 0; i < count; i++) {
        if (timers[i] != NULL) {
            host->timer_arm(host->ctx, timers[i], timers[i]->due_us);
        } else {
            host->post(host->ctx, &started[i]->task);
        }
    }
}

void turns_enter(struct turns *turns, struct turn *turn)
{
    turns_enter_limited(turns, turn, turns->per_owner_max);
}

void turns_enter_limited(struct turns *turns, struct turn *turn, uint32_t owner_max)
{
    STI_ASSERT(owner_max >= 1);
    turn->owner_max = owner_max < turns->per_owner_max ? owner_max : turns->per_owner_max;
    turn->node = (struct list_node){0};
    turn->later = (struct list){0};
    turn->in_bucket = NULL;
    pthread_mutex_lock(&turns->mu);
    struct turn **first = find_first(turns, turn->owner);
    if (*first == NULL) {
        *first = turn;
        list_push_back(&turns->waiting, &turn->node);
    } else {
        list_push_back(&(*first)->later, &turn->node);
    }
    start_and_unlock(turns);
}

void turns_leave(struct turns *turns, uint64_t owner)
{
    uint32_t oldest = TURNS_MAX; /* the sum of the times does not depend on which turn has ended */
    pthread_mutex_lock(&turns->mu);
    for (uint32_t i = 0; i < turns->running; i++) {
        if (turns->owners[i] == owner &&
            (oldest == TURNS_MAX || turns->began_us[i] < turns->began_us[oldest])) {
            oldest = i;
        }
    }
    STI_ASSERT(oldest < turns->running);
    if (turns->meter != NULL) {
        (void)turns->meter->spend(turns->meter->ctx, owner,
                                  now_us_of(turns) - turns->began_us[oldest]);
    }
    turns->running--;
    turns->owners[oldest] = turns->owners[turns->running];
    turns->began_us[oldest] = turns->began_us[turns->running];
    start_and_unlock(turns);
}
