/* fair_queue.c -- a list of waiting clients, each represented by its first turn. */
#include "lib/limits/fair_queue.h"

#include <sys/param.h>

#include "lib/base/assert.h"
#include "lib/base/cores.h"
#include "lib/limits/pool_sizes.h"

void fair_queue_init(struct fair_queue *queue, const struct sti_host *host, uint32_t max,
                     uint32_t per_client_max)
{
    STI_ASSERT(max >= 1 && max <= FAIR_SLOTS_MAX && per_client_max >= 1);
    *queue = (struct fair_queue){.host = host, .max = max, .per_client_max = per_client_max};
    pthread_mutex_init(&queue->mu, NULL);
}

void fair_queue_init_cpu(struct fair_queue *queue, const struct sti_host *host)
{
    /* A container with little memory may see all cores of a large machine. */
    uint32_t cores = (uint32_t)cores_available();
    cores = MIN(cores, pool_decompressions_max(host));
    cores = cores < FAIR_SLOTS_MAX ? cores : FAIR_SLOTS_MAX - 1;
    fair_queue_init(queue, host, cores + 1, cores);
}

void fair_queue_fini(struct fair_queue *queue)
{
    pthread_mutex_destroy(&queue->mu);
}

/* @locks queue->mu held */
static bool may_start(const struct fair_queue *queue, const struct fair_task *turn)
{
    uint32_t own = 0;
    for (uint32_t i = 0; i < queue->running; i++) {
        own += queue->owners[i] == turn->client_key;
    }
    return own < turn->owner_max && queue->running + (own > 0) < queue->max;
}

/* @return the link to the first waiting turn of `owner`, or else the NULL that ends its bucket
 * @locks queue->mu held */
static struct fair_task **find_first(struct fair_queue *queue, uint64_t owner)
{
    struct fair_task **link = &queue->buckets[owner % FAIR_BUCKETS];
    while (*link != NULL && (*link)->client_key != owner) {
        link = &(*link)->in_bucket;
    }
    return link;
}

/* Take the first turn that may start, and move its client to the end of the queue.
 * @return NULL if there is none
 * @locks queue->mu held */
static struct fair_task *take_next(struct fair_queue *queue)
{
    if (queue->running == queue->max) {
        return NULL;
    }

    LIST_FOR_EACH (turn, &queue->waiting, struct fair_task, node) {
        if (may_start(queue, turn)) {
            struct fair_task *next =
                LIST_OBJECT(list_pop_front(&turn->later), struct fair_task, node);
            list_remove(&turn->node);
            *find_first(queue, turn->client_key) = next != NULL ? next : turn->in_bucket;

            if (next != NULL) {
                next->in_bucket = turn->in_bucket;
                list_move_all(&next->later, &turn->later);
                list_push_back(&queue->waiting, &next->node);
            }

            queue->owners[queue->running++] = turn->client_key;
            return turn;
        }
    }

    return NULL;
}

/* Start the turns that may start, and unlock. The queue may be freed after the last post. */
static void start_and_unlock(struct fair_queue *queue)
{
    const struct sti_host *host = queue->host;
    struct fair_task *started[FAIR_SLOTS_MAX];
    uint32_t count = 0;
    for (struct fair_task *turn; (turn = take_next(queue)) != NULL;) {
        started[count++] = turn;
    }
    pthread_mutex_unlock(&queue->mu);

    for (uint32_t i = 0; i < count; i++) {
        host->post(host->ctx, &started[i]->task);
    }
}

void fair_queue_enter(struct fair_queue *queue, struct fair_task *turn)
{
    fair_queue_enter_limited(queue, turn, queue->per_client_max);
}

void fair_queue_enter_limited(struct fair_queue *queue, struct fair_task *turn, uint32_t owner_max)
{
    STI_ASSERT(owner_max >= 1);

    turn->owner_max = owner_max < queue->per_client_max ? owner_max : queue->per_client_max;
    turn->node = (struct list_node){0};
    turn->later = (struct list){0};
    turn->in_bucket = NULL;

    pthread_mutex_lock(&queue->mu);
    struct fair_task **first = find_first(queue, turn->client_key);
    if (*first == NULL) {
        *first = turn;
        list_push_back(&queue->waiting, &turn->node);
    } else {
        list_push_back(&(*first)->later, &turn->node);
    }
    start_and_unlock(queue);
}

void fair_queue_leave(struct fair_queue *queue, uint64_t owner)
{
    uint32_t slot = 0;

    pthread_mutex_lock(&queue->mu);
    while (slot < queue->running && queue->owners[slot] != owner) {
        slot++;
    }

    STI_ASSERT(slot < queue->running);
    queue->owners[slot] = queue->owners[--queue->running];
    start_and_unlock(queue);
}
