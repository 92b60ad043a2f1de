/* produce_offload.c -- the produce requests that continue on the executor.
 *
 * A compressed batch is decompressed to check its records, and a few kilobytes can grow to
 * STI_BATCH_INFLATED_MAX. So a request with such a batch is checked in a fair queue
 * (lib/limits/fair_queue.h). So is one with more than BROKER_PRODUCE_PARTITIONS_FREE partitions.
 * Later requests of its connection wait behind it, which keeps the order of their appends. All of
 * them count towards inflight_bytes_max, which limits the queue.
 *
 * A shard lists the first request of each connection. That request has the others in `later`.
 */
#include <string.h>

#include "broker/requests/produce.h"

enum { CODEC_POS = 22 }; /* the low byte of the attributes in a batch header */

static bool is_compressed(const struct sti_produce_row *data)
{
    /* The batch is not checked yet: its header may be too short, or span several slices. */
    uint64_t pos = CODEC_POS;
    for (uint32_t i = 0; i < data->slice_count; i++) {
        const struct sti_slice *slice = &data->slices[i];
        if (pos < slice->len) {
            return slice->data != NULL && (slice->data[pos] & STI_BATCH_CODEC_MASK) != 0;
        }
        pos -= slice->len;
    }
    return false;
}

static struct broker_produce_queue *queue_of(const struct broker_produce *p)
{
    return &p->broker->requests->queues[p->reservation.connection % BROKER_SHARDS];
}

static const char *listener_of(const struct broker_produce *p)
{
    const struct sti_request *request = p->call->request;
    return request == NULL || request->listener == NULL ? "" : request->listener;
}

/* Return the first queued request of the same connection, or NULL. @locks queue->mu held */
static struct broker_produce *first_of(struct broker_produce_queue *queue,
                                       const struct broker_produce *p)
{
    LIST_FOR_EACH (first, &queue->firsts, struct broker_produce, node) {
        /* Two listeners can give the same number to their connections. */
        if (first->reservation.connection == p->reservation.connection &&
            strcmp(listener_of(first), listener_of(p)) == 0) {
            return first;
        }
    }
    return NULL;
}

bool broker_produce_enqueue(struct broker_produce *p)
{
    struct broker_produce_queue *queue = queue_of(p);
    bool slow = p->partition_count > BROKER_PRODUCE_PARTITIONS_FREE;
    for (uint32_t i = 0; i < p->partition_count && !slow; i++) {
        slow = is_compressed(p->call->rows[i]);
    }

    /* An earlier request of this connection was counted before its call returned. */
    if (!slow && atomic_load_explicit(&queue->count, memory_order_acquire) == 0) {
        return false;
    }

    pthread_mutex_lock(&queue->mu);
    struct broker_produce *first = first_of(queue, p);
    if (first != NULL) {
        list_push_back(&first->later, &p->node);
    } else if (slow) {
        list_push_back(&queue->firsts, &p->node);
        atomic_fetch_add(&queue->count, 1);
    }
    pthread_mutex_unlock(&queue->mu);

    /* A request that waits behind another one is started by broker_produce_dequeue. */
    if (first == NULL && slow) {
        fair_queue_enter(&p->broker->fair_queues.cpu, &p->fair_task);
    }
    return first != NULL || slow;
}

void broker_produce_hold(struct broker_produce *p)
{
    struct broker_produce_queue *queue = queue_of(p);
    pthread_mutex_lock(&queue->mu);
    list_push_back(&queue->firsts, &p->node);
    atomic_fetch_add(&queue->count, 1);
    pthread_mutex_unlock(&queue->mu);
}

void broker_produce_dequeue(struct broker_produce *p)
{
    struct broker_produce_queue *queue = queue_of(p);

    pthread_mutex_lock(&queue->mu);
    struct broker_produce *next =
        LIST_OBJECT(list_pop_front(&p->later), struct broker_produce, node);
    list_remove(&p->node);

    if (next != NULL) {
        list_move_all(&next->later, &p->later);
        list_push_back(&queue->firsts, &next->node);
    } else {
        atomic_fetch_sub(&queue->count, 1);
    }
    pthread_mutex_unlock(&queue->mu);

    if (next != NULL) {
        /* It is probably for the same topic, so this saves a change of queues. */
        next->validated = p->validated;
        fair_queue_enter(broker_produce_fair_queue(next), &next->fair_task);
    }
}
