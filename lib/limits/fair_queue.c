/* fair_queue.c -- a list of waiting clients, each represented by its first task. */
#include "lib/limits/fair_queue.h"

#include "lib/base/assert.h"
#include "lib/base/cores.h"
#include "lib/limits/pool_sizes.h"
#include "streamit/minmax.h"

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
static bool may_start(const struct fair_queue *queue, const struct fair_task *task)
{
    uint32_t own = 0;
    for (uint32_t i = 0; i < queue->running; i++) {
        own += queue->client_keys[i] == task->client_key;
    }

    /* The last slot is kept for a client that has none. */
    uint32_t reserved = own > 0 ? 1 : 0;
    return own < task->client_max && queue->running + reserved < queue->max;
}

/* @return the link to the first waiting task of `client_key`, or else the NULL that ends its bucket
 * @locks queue->mu held */
static struct fair_task **find_first(struct fair_queue *queue, uint64_t client_key)
{
    struct fair_task **link = &queue->buckets[client_key % FAIR_BUCKETS];
    while (*link != NULL && (*link)->client_key != client_key) {
        link = &(*link)->in_bucket;
    }
    return link;
}

/* Take the first task that may start, and move its client to the end of the queue.
 * @return NULL if there is none
 * @locks queue->mu held */
static struct fair_task *take_next(struct fair_queue *queue)
{
    if (queue->running == queue->max) {
        return NULL;
    }

    LIST_FOR_EACH (task, &queue->waiting, struct fair_task, node) {
        if (may_start(queue, task)) {
            struct fair_task *next =
                LIST_OBJECT(list_pop_front(&task->later), struct fair_task, node);
            list_remove(&task->node);
            *find_first(queue, task->client_key) = next != NULL ? next : task->in_bucket;

            if (next != NULL) {
                next->in_bucket = task->in_bucket;
                list_move_all(&next->later, &task->later);
                list_push_back(&queue->waiting, &next->node);
            }

            queue->client_keys[queue->running++] = task->client_key;
            return task;
        }
    }

    return NULL;
}

/* Start the tasks that may start, and unlock. The queue may be freed after the last post. */
static void start_and_unlock(struct fair_queue *queue)
{
    const struct sti_host *host = queue->host;
    struct fair_task *started[FAIR_SLOTS_MAX];
    uint32_t count = 0;
    for (struct fair_task *task; (task = take_next(queue)) != NULL;) {
        started[count++] = task;
    }
    pthread_mutex_unlock(&queue->mu);

    for (uint32_t i = 0; i < count; i++) {
        host->post(host->ctx, &started[i]->task);
    }
}

void fair_queue_enter(struct fair_queue *queue, struct fair_task *task)
{
    fair_queue_enter_limited(queue, task, queue->per_client_max);
}

void fair_queue_enter_limited(struct fair_queue *queue, struct fair_task *task, uint32_t client_max)
{
    STI_ASSERT(client_max >= 1);

    task->client_max = client_max < queue->per_client_max ? client_max : queue->per_client_max;
    task->node = (struct list_node){0};
    task->later = (struct list){0};
    task->in_bucket = NULL;

    pthread_mutex_lock(&queue->mu);
    struct fair_task **first = find_first(queue, task->client_key);
    if (*first == NULL) {
        *first = task;
        list_push_back(&queue->waiting, &task->node);
    } else {
        list_push_back(&(*first)->later, &task->node);
    }
    start_and_unlock(queue);
}

void fair_queue_leave(struct fair_queue *queue, uint64_t client_key)
{
    uint32_t slot = 0;

    pthread_mutex_lock(&queue->mu);
    while (slot < queue->running && queue->client_keys[slot] != client_key) {
        slot++;
    }

    STI_ASSERT(slot < queue->running);
    queue->client_keys[slot] = queue->client_keys[--queue->running];
    start_and_unlock(queue);
}
