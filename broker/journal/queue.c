/* queue.c -- lets clients take turns on the strand of a coordinator. */
#include "broker/journal/journal.h"

#include "lib/base/owner_key.h"

/* After this time, waiting calls let the strand's other tasks run. The end of a write is one of them,
 * so each small write of another client can take this much longer. */
enum { SLICE_US = 100 };

/* Take the first call of the next lane that has one. A call must be waiting. */
static struct sti_task *pop(struct brk_journal_queue *queue)
{
    pthread_mutex_lock(queue->mu);
    STI_ASSERT(queue->count > 0);
    struct brk_journal_lane *lane =
        STI_CONTAINER_OF(list_pop_front(&queue->waiting), struct brk_journal_lane, node);
    struct sti_task *task = lane->first;
    lane->first = task->next;
    if (lane->first != NULL) {
        list_push_back(&queue->waiting, &lane->node);
    }
    queue->count--;
    pthread_mutex_unlock(queue->mu);
    return task;
}

/* Run as many calls as are waiting now, so that their changes share a batch. */
static void run(struct sti_task *task)
{
    struct brk_journal_queue *queue = STI_CONTAINER_OF(task, struct brk_journal_queue, task);
    const struct sti_host *host = queue->host;
    uint64_t until_us = sti_now_us(host) + SLICE_US;
    pthread_mutex_lock(queue->mu);
    uint32_t left = queue->count;
    pthread_mutex_unlock(queue->mu);
    do {
        struct sti_task *call = pop(queue);
        call->run(call);
    } while (--left > 0 && sti_now_us(host) < until_us);
    pthread_mutex_lock(queue->mu);
    if (queue->count > 0) {
        host->strand_post(host->ctx, queue->strand, task);
    } else {
        atomic_store(&queue->posted, false);
    }
    pthread_mutex_unlock(queue->mu);
    queue->ran(queue);
}

void brk_journal_enqueue(struct brk_journal_queue *queue, const struct sti_request *request,
                         struct sti_task *task)
{
    STI_ASSERT_LOCKED(queue->mu);
    struct brk_journal_lane *lane =
        &queue->lanes[owner_slot(queue->owners, BRK_JOURNAL_LANES, ledger_owner_key(request))];
    if (lane->first == NULL) {
        list_push_back(&queue->waiting, &lane->node);
    }
    task->next = NULL;
    *(lane->first == NULL ? &lane->first : &lane->last->next) = task;
    lane->last = task;
    queue->count++;
    if (!atomic_exchange(&queue->posted, true)) {
        queue->task.run = run;
        queue->host->strand_post(queue->host->ctx, queue->strand, &queue->task);
    }
}
