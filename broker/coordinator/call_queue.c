/* call_queue.c -- the fair queue in front of the strand of a coordinator: round robin by client.
 *
 * The strand notes for which client it works. The measured time counts for that client's
 * `request_percentage` quota.
 */
#include "broker/coordinator/state_topic.h"

#include "lib/base/strand.h"
#include "lib/limits/client_key.h"

/* After this time, waiting calls let the strand's other tasks run. The end of a write is one of
 * them, so each small write of another client can take this much longer. */
enum { SLICE_US = 100 };

static struct state_topic_subqueue *subqueue_of(struct state_topic_queue *queue, uint64_t client)
{
    return &queue->subqueues[client_key_slot(queue->client_keys, STATE_TOPIC_SUBQUEUES, client)];
}

/* @locks queue->mu held */
static void post(struct state_topic_queue *queue)
{
    atomic_store(&queue->busy, true);
    if (!queue->posted) {
        queue->posted = true;
        queue->host->strand_post(queue->host->ctx, queue->strand, &queue->task);
    }
}

/* Take the first call of a subqueue, and end its turn. @locks queue->mu held */
static struct sti_task *pop(struct state_topic_queue *queue, struct state_topic_subqueue *subqueue,
                            uint64_t now)
{
    struct sti_task *task = subqueue->first;

    subqueue->first = task->next;
    queue->count--;
    list_remove(&subqueue->node);

    if (subqueue->first != NULL) {
        list_push_back(&queue->waiting, &subqueue->node);
    }

    if (task == subqueue->mark) {
        subqueue->served_us = subqueue->mark_us;
        subqueue->mark = subqueue->last;
        subqueue->mark_us = now;
    }
    return task;
}

void state_topic_measure(struct state_topic_queue *queue, const struct sti_request *request)
{
    STI_ASSERT_ON_STRAND(queue->strand);
    if (queue->timer != NULL && request != &broker_internal_request) {
        quota_timer_start(queue->timer, &queue->broker->limits->quota, request);
    }
}

/* Run as many calls as are waiting now, so that their changes share a batch. */
static void run(struct sti_task *task)
{
    struct state_topic_queue *queue = STI_CONTAINER_OF(task, struct state_topic_queue, task);
    uint64_t now = sti_now_us(queue->host), until_us = now + SLICE_US;

    pthread_mutex_lock(queue->mu);
    for (uint32_t left = queue->count; left > 0 && now < until_us; left--) {
        struct state_topic_subqueue *subqueue =
            STI_CONTAINER_OF(list_first(&queue->waiting), struct state_topic_subqueue, node);
        struct sti_task *call = pop(queue, subqueue, now);
        pthread_mutex_unlock(queue->mu);

        struct quota_timer timer;
        timer.quota = NULL;
        queue->timer = &timer;
        call->run(call);
        queue->call_ended(queue);
        queue->timer = NULL;
        quota_timer_stop(&timer);
        now = sti_now_us(queue->host);

        pthread_mutex_lock(queue->mu);
    }

    queue->posted = false;
    if (queue->count > 0) {
        post(queue);
    } else {
        atomic_store(&queue->busy, false);
    }
    pthread_mutex_unlock(queue->mu);
    queue->ran(queue);
}

/* @locks queue->mu held */
static void push(struct state_topic_queue *queue, uint64_t client, struct sti_task *task)
{
    struct state_topic_subqueue *subqueue = subqueue_of(queue, client);

    task->next = NULL;
    if (subqueue->first == NULL) {
        subqueue->first = subqueue->mark = task;
        subqueue->served_us = subqueue->mark_us = sti_now_us(queue->host);
        list_push_back(&queue->waiting, &subqueue->node);
        post(queue);
    } else {
        subqueue->last->next = task;
    }

    subqueue->last = task;
    queue->count++;
}

void state_topic_enqueue(struct state_topic_queue *queue, const struct sti_request *request,
                         struct sti_task *task)
{
    STI_ASSERT_LOCKED(queue->mu);
    push(queue, client_key_of(request), task);
}

/* A call that has found the strand idle. */
struct attempt {
    struct sti_task task, *call;
    struct state_topic_queue *queue;
    uint64_t client;
};

static void attempt_run(struct sti_task *task)
{
    const struct attempt *attempt = STI_CONTAINER_OF(task, struct attempt, task);
    struct state_topic_queue *queue = attempt->queue;
    struct state_topic_subqueue *subqueue = subqueue_of(queue, attempt->client);

    pthread_mutex_lock(queue->mu);
    bool waits = subqueue->first != NULL;
    if (waits) {
        push(queue, attempt->client, attempt->call);
    }
    pthread_mutex_unlock(queue->mu);

    if (!waits) {
        attempt->call->run(attempt->call);
        queue->call_ended(queue);
    }
}

bool state_topic_try_run(struct state_topic_queue *queue, const struct sti_request *request,
                         struct sti_task *task)
{
    struct attempt attempt = {
        .task.run = attempt_run, .call = task, .queue = queue, .client = client_key_of(request)};
    return queue->host->strand_try_run(queue->host->ctx, queue->strand, &attempt.task);
}

bool state_topic_is_behind(struct state_topic_queue *queue, uint64_t client, uint64_t at_us)
{
    const struct state_topic_subqueue *subqueue = subqueue_of(queue, client);
    pthread_mutex_lock(queue->mu);
    bool behind = subqueue->first != NULL && subqueue->served_us < at_us;
    pthread_mutex_unlock(queue->mu);
    return behind;
}

void state_topic_queue_init(struct state_topic_queue *queue, struct broker *broker,
                            struct sti_strand *strand, pthread_mutex_t *mu)
{
    queue->host = broker->host;
    queue->broker = broker;
    queue->strand = strand;
    queue->mu = mu;
    queue->task.run = run;
    queue->host->strand_init(queue->host->ctx, strand);

    /* As one client, all coordinators together leave some threads for other work. */
    strand_set_client_key(strand, client_key("(coordinators)", sizeof "(coordinators)" - 1));
}
