/* queue.c -- lets clients take turns on the strand of a coordinator. */
#include "broker/journal/journal.h"

enum { SLICE_US = 5000 /* after this time, waiting calls let the strand's other tasks run */ };

/* Take the first call of the next lane that has one. A call must be waiting. */
static struct sti_task *pop(struct brk_journal_queue *queue)
{
    struct sti_task *task = NULL;
    pthread_mutex_lock(queue->mu);
    STI_ASSERT(queue->count > 0);
    for (; task == NULL; queue->next = (queue->next + 1) % BRK_JOURNAL_LANES) {
        task = queue->lanes[queue->next].first;
        queue->lanes[queue->next].first = task == NULL ? NULL : task->next;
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
    size_t i = (size_t)(ledger_owner_key(request) % BRK_JOURNAL_LANES);
    task->next = NULL;
    *(queue->lanes[i].first == NULL ? &queue->lanes[i].first : &queue->lanes[i].last->next) = task;
    queue->lanes[i].last = task;
    queue->count++;
    if (!atomic_exchange(&queue->posted, true)) {
        queue->task.run = run;
        queue->host->strand_post(queue->host->ctx, queue->strand, &queue->task);
    }
}
