/* turns.c -- a list of waiting owners, each represented by its first turn. */
#include "lib/base/turns.h"

#include "lib/base/assert.h"
#include "lib/base/cores.h"

void turns_init(struct turns *turns, const struct sti_host *host, uint32_t max,
                uint32_t per_owner_max)
{
    STI_ASSERT(max >= 1 && max <= TURNS_MAX && per_owner_max >= 1);
    *turns = (struct turns){.host = host, .max = max, .per_owner_max = per_owner_max};
    pthread_mutex_init(&turns->mu, NULL);
}

void turns_init_cpu(struct turns *turns, const struct sti_host *host)
{
    uint32_t cores = (uint32_t)cores_available();
    cores = cores < TURNS_MAX ? cores : TURNS_MAX - 1;
    turns_init(turns, host, cores + 1, cores);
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

/* Start the turns that may start, and unlock. The queue may be freed after the last post. */
static void start_and_unlock(struct turns *turns)
{
    const struct sti_host *host = turns->host;
    struct turn *started[TURNS_MAX];
    uint32_t count = 0;
    for (struct turn *turn; (turn = take_next(turns)) != NULL;) {
        started[count++] = turn;
    }
    pthread_mutex_unlock(&turns->mu);
    for (uint32_t i = 0; i < count; i++) {
        host->post(host->ctx, &started[i]->task);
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
    uint32_t slot = 0;
    pthread_mutex_lock(&turns->mu);
    while (slot < turns->running && turns->owners[slot] != owner) {
        slot++;
    }
    STI_ASSERT(slot < turns->running);
    turns->owners[slot] = turns->owners[--turns->running];
    start_and_unlock(turns);
}
