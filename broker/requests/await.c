/* await.c -- waits until a partition is open, or until its new leader knows the high watermark.
 *
 * After a start, requests may arrive for partitions that are not open yet. Such a request moves its
 * partition to the front of the queue (partition/lifecycle/open_queue.c). A timer then checks the
 * partition after 1 ms, 2 ms, 4 ms and so on, so no thread waits. The wait ends when the partition
 * is open, offline, deleted or closed, when the request is cancelled or its deadline passes, or
 * after opening_wait_max_ms.
 *
 * A client can have tens of thousands of such requests, and their checks run on the executor. So
 * the pause grows with their number: a client gets about one check in CHECK_SPACING_US. All waits
 * can still end at once, and one check can visit a whole topic. So the checks use a fair queue.
 */
#include <stdlib.h>

#include "broker/requests/await.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"

enum {
    PAUSE_FIRST_US = 1000,
    PAUSE_MAX_US = 16000,
    CHECK_SPACING_US = 100,
    SPACED_PAUSE_MAX_US = 3000000 /* a stop of the node waits for the next check */
};

static void check_run(struct sti_task *task)
{
    struct broker_await *await = STI_CONTAINER_OF(task, struct broker_await, fair_task.task);
    struct broker *broker = await->broker;
    uint64_t client_key = await->fair_task.client_key;

    (void)atomic_fetch_sub(await->paused_count, 1);
    await->resume(await); /* may free `await` */

    fair_queue_leave(&broker->fair_queues.cpu, client_key);
    sti_work_end(broker->pending);
}

static void timer_run(struct sti_task *task)
{
    struct broker_await *await = STI_CONTAINER_OF(task, struct broker_await, timer.task);
    sti_work_begin(await->broker->pending); /* check_run may end after the response */
    fair_queue_enter(&await->broker->fair_queues.cpu, &await->fair_task);
}

void broker_await_init(struct broker_await *await, struct broker *broker,
                       const struct sti_request *request,
                       void (*resume)(struct broker_await *await))
{
    uint64_t limit_us =
        sti_now_us(broker->host) + (uint64_t)broker->partitions->conf->opening_wait_max_ms * 1000u;

    *await = (struct broker_await){
        .fair_task = {.task.run = check_run, .client_key = client_key_of(request)},
        .broker = broker,
        .request = request,
        .due_us = MIN(broker_deadline_us(request), limit_us),
        .pause_us = PAUSE_FIRST_US,
        .resume = resume};
    await->timer.task.run = timer_run;
}

bool broker_await_partition(struct broker_await *await, struct broker_partition *part,
                            bool watermark)
{
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    bool opening = snapshot.state == BROKER_PART_OPENING;
    bool unknown =
        watermark && snapshot.state == BROKER_PART_ONLINE && snapshot.leads && !snapshot.high_known;

    if (!opening && !unknown) {
        return false;
    }

    broker_open_queue_prioritize(part);
    return broker_await_pause(await);
}

bool broker_await_pause(struct broker_await *await)
{
    const struct sti_host *host = await->broker->host;
    struct broker_requests *requests = await->broker->requests;

    uint64_t now = sti_now_us(host);
    if (now >= await->due_us || broker_request_status_at(await->request, now) != STI_OK ||
        atomic_load(&await->broker->state) != BROKER_SERVING) {
        return false;
    }

    /* The more requests of the client wait, the longer each one pauses. */
    await->paused_count = &requests->paused_counts[client_key_slot(
        requests->paused_clients, BROKER_AWAIT_SLOTS, await->fair_task.client_key)];
    uint64_t others = atomic_fetch_add(await->paused_count, 1);
    uint64_t spaced = MIN(others * CHECK_SPACING_US, SPACED_PAUSE_MAX_US);
    uint64_t pause = MIN(MAX(await->pause_us, spaced), await->due_us - now);

    await->pause_us = MIN(await->pause_us * 2, PAUSE_MAX_US);
    host->timer_arm(host->ctx, &await->timer, now + pause);
    return true;
}

struct topic_await {
    struct broker_await await;
    struct sti_await *call;
    struct broker_topic *topic; /* holds a reference */
    int32_t next;               /* the first partition that may still be opening */
};

static void topic_resume(struct broker_await *await)
{
    struct topic_await *t = STI_CONTAINER_OF(await, struct topic_await, await);
    struct sti_await *call = t->call;
    struct broker_partition *part;
    int32_t at = t->next;

    while ((part = broker_partition_next(t->topic, &at)) != NULL) {
        bool waits = broker_await_partition(await, part, false);
        broker_partition_unref(part);
        if (waits) {
            return; /* the timer may have fired already and freed `t` */
        }
        t->next = at;
    }

    broker_topic_unref(t->topic);
    free(t);
    call->done(call);
}

int broker_await_topic(void *self, struct sti_await *call, struct sti_err *err)
{
    struct broker *broker = self;
    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* An unauthorized client does not wait. Its next request reports the error. */
    bool authorized = broker_is_authorized(broker, call->request, STI_OP_DESCRIBE,
                                           STI_RESOURCE_TOPIC, call->topic);

    struct broker_topic *topic = authorized ? broker_topic_get(broker, call->topic) : NULL;
    if (topic == NULL) {
        call->done(call);
        return STI_OK;
    }

    struct topic_await *t = xcalloc(1, sizeof *t);
    broker_await_init(&t->await, broker, call->request, topic_resume);
    t->call = call;
    t->topic = topic;

    /* Prioritize all partitions before the first wait, so that they are opened side by side. */
    struct broker_partition *part;
    for (int32_t at = 0; (part = broker_partition_next(topic, &at)) != NULL;) {
        broker_open_queue_prioritize(part);
        broker_partition_unref(part);
    }

    topic_resume(&t->await);
    return STI_OK;
}
