/* tail.c -- follows the end of each partition that has subscribers on this node.
 *
 * One request waits at the leader for all of them, and returns only an offset. So an idle
 * subscriber has no request in flight, and no memory is reserved for it. A tail is only a hint:
 * while its end is unknown, its subscribers read once a second. For subscribers with
 * STI_FOLLOW_SHARED, the request also returns the new records: see recent.c.
 *
 * A tail is always in one request, task or pause. It frees itself when it finds no subscriber.
 */
#include "broker/gateway/internal.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum { SILENCE_MAX_US = 10000000 }; /* longer than a wait, unless a disk of this node hangs */

struct gateway_tail {
    struct hash_node node; /* @locks tails_mu */
    struct list positions; /* @locks tails_mu */
    _Atomic uint32_t sharer_count;
    struct gateway_recent recent;
    _Atomic int64_t start, end;
    _Atomic uint64_t heard_us; /* of the last result */
    struct forward forward;
    struct sti_task task;
    struct broker_timeout pause;
};

int64_t gateway_tail_end(const struct gateway_tail *tail)
{
    return atomic_load(&tail->end);
}

int64_t gateway_tail_start(const struct gateway_tail *tail)
{
    return atomic_load(&tail->start);
}

bool gateway_tail_is_at(const struct gateway_tail *tail, int64_t offset, uint64_t now_us)
{
    return gateway_tail_end(tail) == offset &&
           now_us < atomic_load(&tail->heard_us) + SILENCE_MAX_US;
}

bool gateway_tail_read(struct gateway_tail *tail, struct forward *forward, uint64_t now_us)
{
    forward->result = (struct forward_result){
        .base_offset = -1, .start = gateway_tail_start(tail), .end = gateway_tail_end(tail)};
    return forward->offset >= forward->result.start &&
           gateway_recent_read(&tail->recent, forward, now_us);
}

static void tail_ask(struct gateway_tail *tail)
{
    struct forward *forward = &tail->forward;

    forward->offset = forward->result.status == STI_OK ? gateway_tail_end(tail) : -1;
    forward->operation = forward->offset < 0 ? FORWARD_FIND_END : FORWARD_WAIT;
    forward->last_epoch = atomic_load(&tail->sharer_count) > 0 ? FORWARD_WITH_RECORDS : -1;
    forward_find_leader(forward);
    forward_send(forward);
}

static void on_pause_ended(struct broker_timeout *pause)
{
    tail_ask(STI_CONTAINER_OF(pause, struct gateway_tail, pause));
}

/* Take a result. @thread executor, so that an append does not wait for thousands of wakes */
static void tail_run(struct sti_task *task)
{
    struct gateway_tail *tail = STI_CONTAINER_OF(task, struct gateway_tail, task);
    const struct forward *forward = &tail->forward;
    struct broker *broker = forward->broker;
    struct broker_gateway *gateway = broker->gateway;
    bool is_ok = forward->result.status == STI_OK && forward->result.end >= 0;

    /* If too many tails wait at one leader, the others ask for their ends after each pause. */
    int64_t before = gateway_tail_end(tail), end = is_ok ? forward->result.end : -1;
    if (forward->result.status == STI_E_THROTTLED && forward->operation == FORWARD_WAIT) {
        end = before;
    }

    /* Whoever sees the new end must find its records. */
    uint64_t now_us = sti_now_us(broker->host);
    gateway_recent_add(&tail->recent, forward, now_us);
    forward_release(&tail->forward);

    atomic_store(&tail->start, forward->result.start);
    atomic_store(&tail->end, end);
    uint64_t took_us = now_us - atomic_exchange(&tail->heard_us, now_us);

    pthread_mutex_lock(&gateway->tails_mu);
    bool is_unused = list_is_empty(&tail->positions);
    if (is_unused) {
        hash_table_remove(&gateway->tails, &tail->node);
    } else if (end > before) {
        LIST_FOR_EACH (position, &tail->positions, struct gateway_position, in_tail) {
            gateway_wake(position->client);
        }
    }
    pthread_mutex_unlock(&gateway->tails_mu);

    if (is_unused) {
        gateway_recent_fini(&tail->recent, gateway);
        free(tail);
        sti_work_end(gateway->pending);
    } else if (end > before || (is_ok && took_us >= GATEWAY_CHECK_US)) {
        tail_ask(tail);
    } else {
        /* A leader may end each wait at once, for example with broker.fetch_wait_max_ms = 0. */
        uint64_t pause_us = is_ok ? GATEWAY_RETRY_MIN_US : GATEWAY_RETRY_MAX_US;
        broker_timeout_start(&broker->timeouts, &tail->pause, now_us + pause_us);
    }
}

static void on_result(struct forward *forward)
{
    const struct sti_host *host = forward->broker->host;
    host->post(host->ctx, &STI_CONTAINER_OF(forward, struct gateway_tail, forward)->task);
}

static struct gateway_tail *tail_new(struct broker *broker, const uint8_t topic_id[16],
                                     int32_t partition)
{
    struct gateway_tail *tail = xmalloc(sizeof *tail);

    *tail = (struct gateway_tail){.start = -1,
                                  .end = -1,
                                  .forward = {.partition = partition, .done = on_result},
                                  .task.run = tail_run,
                                  .pause.expire = on_pause_ended};
    pthread_mutex_init(&tail->recent.mu, NULL);
    forward_init(&tail->forward, broker, &broker_internal_request);
    memcpy(tail->forward.topic_id, topic_id, sizeof tail->forward.topic_id);
    return tail;
}

static uint32_t sharers_of(const struct gateway_position *position)
{
    return (position->subscription->flags & STI_FOLLOW_SHARED) != 0 ? 1 : 0;
}

void gateway_tail_join(struct gateway_position *position)
{
    struct broker *broker = position->client->broker;
    struct broker_gateway *gateway = broker->gateway;
    const uint8_t *id = position->topic_id;
    uint64_t hash = siphash_slot((uint64_t)position->partition, id, 16);

    pthread_mutex_lock(&gateway->tails_mu);
    HASH_FOR_BUCKET (tail, &gateway->tails, hash, struct gateway_tail, node) {
        if (tail->forward.partition == position->partition &&
            memcmp(tail->forward.topic_id, id, 16) == 0) {
            position->tail = tail;
        }
    }

    bool is_new = position->tail == NULL;
    if (is_new) {
        position->tail = tail_new(broker, id, position->partition);
        if (!hash_table_add(&gateway->tails, &position->tail->node, hash)) {
            xalloc_fail();
        }
    }
    atomic_fetch_add(&position->tail->sharer_count, sharers_of(position));
    list_push_back(&position->tail->positions, &position->in_tail);
    pthread_mutex_unlock(&gateway->tails_mu);

    if (is_new) {
        sti_work_begin(gateway->pending);
        tail_ask(position->tail);
    }
}

void gateway_tail_leave(struct gateway_position *position)
{
    struct broker_gateway *gateway = position->client->broker->gateway;

    pthread_mutex_lock(&gateway->tails_mu);
    atomic_fetch_sub(&position->tail->sharer_count, sharers_of(position));
    list_remove(&position->in_tail);
    pthread_mutex_unlock(&gateway->tails_mu);
}
