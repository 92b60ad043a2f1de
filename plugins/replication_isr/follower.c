/* follower.c -- sends this node's positions to leaders, and applies their responses to its logs.
 *
 * A fetcher has at most one fetch in flight. Partitions with a new position wait in `changed`. The
 * next fetch is sent as soon as the last response is processed, and carries their positions. While
 * a fetch waits at the leader, positions are sent with a state call instead. A partition waits
 * in `retry` after its position was refused, or its append or truncation has failed.
 *
 *     changed --send--> requested --response--> busy (append or truncate) --> changed
 *
 * The disk can be slower than the network, and each partition may have an append in memory. So the
 * next fetch waits while too many received bytes are not appended yet. State calls continue.
 *
 * On a slow link one response can take longer than replica_lag_max_ms. Heartbeats then tell the
 * leader that this node is still receiving it. If nothing arrives, the fetch times out, and they
 * end.
 *
 * A failed call starts a new session, in which all partitions send their positions again.
 */
#include <stdlib.h>
#include <string.h>

#include "isr.h"

enum {
    STREAMING_BYTES = 16 << 10, /* a response of this size is likely to be followed by another */
    /* A part of node->backlog_max. A live channel has more room than the catch-up channel, because
     * its wait delays acknowledgements. */
    CATCH_UP_PART = 2,
    HEARTBEAT_TICKS = 3, /* by default longer than fetch_wait_ms, so an idle link has none */
    RETRY_MIN_US = 5000,
    RETRY_MAX_US = 500000,
    PAUSE_MAX_US = 5000000,  /* the broker reports a copy as paused for 10 s after an attempt */
    RETRY_RESET_US = 1000000 /* the backoff is reset after this time without a retry */
};

/* An append or a truncation that a result has caused. */
struct isr_job {
    union {
        struct sti_replica_append append;
        struct sti_replica_truncate truncate;
    };
    struct isr_fetcher *fetcher;
    struct isr_partition *part; /* holds a reference */
    uint32_t generation;        /* the partition's generation at the start */
    struct isr_fetch_result result;
    uint8_t *joined; /* the batch, if it has arrived in pieces; the only slice borrows it */
    uint32_t slice_count;
    struct sti_slice slices[]; /* the records; each slice holds a reference */
};

/* ---- channels -------------------------------------------------------------------------------- */

static uint16_t channel_of(const struct isr_fetcher *fetcher)
{
    return (uint16_t)(fetcher - fetcher->node->fetcher);
}

/* Return a node's live channel by its zero-based index among the live channels. */
static struct isr_fetcher *live_channel_at(struct isr_node *node, uint32_t index)
{
    STI_ASSERT(index + 1 < node->channel_count);
    return &node->fetcher[index == 0 ? ISR_LIVE : index + 1];
}

struct isr_fetcher *isr_live_channel(struct isr_partition *part, struct isr_node *leader,
                                     bool newer)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (leader == NULL) {
        return NULL;
    }

    /* The channel stays for a leader epoch, because positions on two channels could overtake each
     * other. */
    if (!newer && part->live != NULL && part->live->node == leader) {
        return part->live;
    }

    /* A node often leads every nth partition. Fibonacci hashing spreads those; a remainder may
     * not. */
    uint32_t hash = (part->topic_id[0] + (uint32_t)part->index) * UINT32_C(0x9e3779b9);
    uint64_t live_count = leader->channel_count - 1;
    part->live = live_channel_at(leader, (uint32_t)((hash * live_count) >> 32));
    return part->live;
}

/* Move all partitions of a channel that the leader lacks to a lower one. The leader has accepted
 * none of their positions here, so none can be overtaken.
 * @locks none */
static void leave_channel(struct isr_fetcher *fetcher)
{
    STI_ASSERT(channel_of(fetcher) > ISR_CATCH_UP);

    /* Without their highest bit, the indexes of the upper channels spread over the lower ones. */
    uint32_t index = channel_of(fetcher) - 1u;
    uint32_t highest_bit = 1u << (31 - __builtin_clz(index));
    struct isr_fetcher *lower = live_channel_at(fetcher->node, index - highest_bit);

    pthread_mutex_lock(&fetcher->mu);
    struct list_node *first;
    while ((first = list_first(&fetcher->members)) != NULL) {
        /* part->mu comes first in the lock order. The reference keeps the partition meanwhile. */
        struct isr_partition *part = STI_CONTAINER_OF(first, struct isr_partition, member);
        (void)atomic_fetch_add(&part->refs, 1);
        pthread_mutex_unlock(&fetcher->mu);

        pthread_mutex_lock(&part->mu);
        if (part->fetcher == fetcher) {
            part->live = lower;
            isr_follow(part, lower, false);
        }
        pthread_mutex_unlock(&part->mu);
        isr_unref(part);

        pthread_mutex_lock(&fetcher->mu);
    }
    pthread_mutex_unlock(&fetcher->mu);
}

/* ---- lists and timers ------------------------------------------------------------------------ */

/* Post a task that sends the due calls. @locks fetcher->mu held */
static void schedule_send(struct isr_fetcher *fetcher)
{
    STI_ASSERT_LOCKED(&fetcher->mu);
    if (!fetcher->send_posted && fetcher->ready) {
        fetcher->send_posted = true;
        isr_post(fetcher->node->isr, &fetcher->send_task);
    }
}

/* Arm the retry timer, with exponential backoff. @locks fetcher->mu held */
static void retry_arm(struct isr_fetcher *fetcher)
{
    STI_ASSERT_LOCKED(&fetcher->mu);
    if (fetcher->retry_armed || atomic_load(&fetcher->node->isr->stopping)) {
        return;
    }

    uint64_t now_us = sti_now_us(fetcher->node->isr->host);
    if (now_us > fetcher->retried_us + RETRY_RESET_US) {
        fetcher->retry_us = RETRY_MIN_US;
    }

    fetcher->retry_armed = true;
    fetcher->retried_us = now_us + fetcher->retry_us;
    fetcher->retry_us = MIN(fetcher->retry_us * 2, RETRY_MAX_US);
    isr_arm(fetcher->node->isr, &fetcher->retry_timer, fetcher->retried_us);
}

enum send_time { SEND_NEXT, SEND_ON_RETRY };

/* Queue the position for the next call, or for a retry. @locks part->mu held */
static void queue_position(struct isr_partition *part, enum send_time when)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct isr_fetcher *fetcher = part->fetcher;
    if (fetcher == NULL) {
        return;
    }

    pthread_mutex_lock(&fetcher->mu);
    if (when == SEND_NEXT) {
        isr_move_to(&fetcher->changed, &part->link);
    } else if (!list_is_linked(&part->link)) {
        isr_move_to(&fetcher->retry, &part->link);
        retry_arm(fetcher);
    }
    pthread_mutex_unlock(&fetcher->mu);
}

void isr_position_changed(struct isr_partition *part, struct isr_deferred *deferred)
{
    STI_ASSERT_LOCKED(&part->mu);

    /* A running job queues the position itself when it ends. */
    if (part->fetcher != NULL && !part->busy) {
        queue_position(part, SEND_NEXT);
        deferred->fetcher = part->fetcher;
    }
}

void isr_position_post(struct isr_partition *part)
{
    queue_position(part, SEND_NEXT);
    pthread_mutex_lock(&part->fetcher->mu);
    schedule_send(part->fetcher);
    pthread_mutex_unlock(&part->fetcher->mu);
}

static void set_stopped(struct isr_partition *part, bool stopped)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct isr *isr = part->isr;

    if (part->stopped == stopped) {
        return;
    }

    part->stopped = stopped;
    sti_metric_add(isr->metrics.stopped, stopped ? 1u : (uint64_t)-1);

    if (stopped) {
        (void)atomic_fetch_add(&isr->stopped, 1);
        isr->host->health(isr->host->ctx, "replicas_stopped", STI_HEALTH_DEGRADED,
                          "a replica on this node has acknowledged records that its leader lacks: "
                          "see the node's log");
    } else if (atomic_fetch_sub(&isr->stopped, 1) == 1) {
        isr->host->health(isr->host->ctx, "replicas_stopped", STI_HEALTH_OK, "");
    }
}

static void pieces_drop(struct isr_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    free(part->pieces.data);
    part->pieces = (struct buffer){.data = NULL};
}

void isr_follow(struct isr_partition *part, struct isr_fetcher *fetcher, bool newer)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (part->fetcher != NULL) {
        pthread_mutex_lock(&part->fetcher->mu);
        list_remove(&part->link);
        list_remove(&part->member);
        pthread_mutex_unlock(&part->fetcher->mu);
    }

    /* A stopped replica tries again after an election: the new leader may have its records. */
    if (newer || fetcher == NULL) {
        set_stopped(part, false);
    }

    pieces_drop(part);
    part->fetcher = fetcher;
    part->paused_us = 0;
    part->matched = false;
    part->validate = true;
    part->requested = false;

    if (fetcher == NULL) {
        return;
    }

    pthread_mutex_lock(&fetcher->mu);
    isr_move_to(&fetcher->members, &part->member);
    isr_move_to(&fetcher->changed, &part->link);

    if (newer) {
        fetcher->retry_us = RETRY_MIN_US; /* the leader may not have its new role yet */
    }

    /* A channel is dialed when it is first needed. */
    bool connect = !fetcher->needed;
    fetcher->needed = true;
    schedule_send(fetcher);
    pthread_mutex_unlock(&fetcher->mu);

    if (connect) {
        isr_connect(fetcher->node->isr);
    }
}

void isr_revalidate(struct isr_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct isr_fetcher *fetcher = part->fetcher;
    if (fetcher == NULL) {
        return;
    }

    part->validate = true;

    pthread_mutex_lock(&fetcher->mu);

    /* A validation discards the records that are in transit, so wait for them. */
    if (fetcher->streaming && fetcher->records.in_flight && !list_is_linked(&part->link)) {
        isr_move_to(&fetcher->after_fetch, &part->link);
    } else {
        isr_move_to(&fetcher->changed, &part->link);
        schedule_send(fetcher);
    }
    pthread_mutex_unlock(&fetcher->mu);
}

/* ---- sessions -------------------------------------------------------------------------------- */

/* Start a new session, and queue the positions of all partitions. @locks fetcher->mu held */
static void session_begin(struct isr_fetcher *fetcher)
{
    STI_ASSERT_LOCKED(&fetcher->mu);

    fetcher->session++;
    fetcher->ready = true;

    LIST_FOR_EACH (part, &fetcher->members, struct isr_partition, member) {
        isr_move_to(&fetcher->changed, &part->link);
    }
}

void isr_fetcher_on_state(void *ctx, struct sti_peer_connection *connection,
                          const struct sti_peer_event *event)
{
    struct isr_fetcher *fetcher = ctx;

    pthread_mutex_lock(&fetcher->mu);
    fetcher->connected = event->state == STI_PEER_UP && !fetcher->closing;
    fetcher->ready = false;

    if (fetcher->connected) {
        fetcher->connection = connection; /* `dial` may not have returned yet */
        session_begin(fetcher);
    }
    pthread_mutex_unlock(&fetcher->mu);
    isr_fetcher_send(fetcher);
}

/* End the session after a failed call, and schedule the next one. @locks fetcher->mu held */
static void session_lost(struct isr_fetcher *fetcher, uint64_t session, int status)
{
    STI_ASSERT_LOCKED(&fetcher->mu);

    /* A late failure from an earlier session must not end the current one. */
    if (session == fetcher->session) {
        fetcher->ready = false;
        fetcher->timed_out = status == STI_E_TIMED_OUT;
        retry_arm(fetcher);
    }
}

static void retry_run(struct sti_task *task)
{
    struct isr_fetcher *fetcher = STI_CONTAINER_OF(task, struct isr_fetcher, retry_timer.task);

    pthread_mutex_lock(&fetcher->mu);
    fetcher->retry_armed = false;
    list_move_all(&fetcher->changed, &fetcher->retry);

    if (fetcher->connected && fetcher->timed_out && !fetcher->sending) {
        /* Reconnect: after a network cut, the old connection may stay silent for minutes. */
        fetcher->sending = true;
        fetcher->timed_out = false;
        pthread_mutex_unlock(&fetcher->mu);
        fetcher->node->isr->peer->sever(fetcher->connection);
        pthread_mutex_lock(&fetcher->mu);
        fetcher->sending = false;
    } else if (fetcher->connected && !fetcher->ready) {
        session_begin(fetcher);
    }
    pthread_mutex_unlock(&fetcher->mu);

    isr_fetcher_send(fetcher);
    isr_task_ended(fetcher->node->isr);
}

/* ---- heartbeats ------------------------------------------------------------------------------ */

static uint64_t heartbeat_interval_us(const struct isr *isr)
{
    return HEARTBEAT_TICKS * isr_tick_us(isr);
}

/* Have the timer fire at most one interval after `from_us`. @locks fetcher->mu held */
static void heartbeat_arm(struct isr_fetcher *fetcher, uint64_t from_us)
{
    STI_ASSERT_LOCKED(&fetcher->mu);
    struct isr *isr = fetcher->node->isr;

    /* A timer that would fire while the leader may still delay this fetch is moved. So an idle
     * channel wakes no thread for it, and a busy one seldom touches it. */
    uint64_t delayed_until_us = from_us + (uint64_t)isr->conf->fetch_wait_ms * 1000u;
    if (fetcher->heartbeat_armed && fetcher->heartbeat_timer.due_us <= delayed_until_us) {
        fetcher->heartbeat_armed = !isr_cancel(isr, &fetcher->heartbeat_timer);
    }

    if (!fetcher->heartbeat_armed) {
        fetcher->heartbeat_armed = true;
        isr_arm(isr, &fetcher->heartbeat_timer, from_us + heartbeat_interval_us(isr));
    }
}

static void heartbeat_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    (void)status;
    (void)err;
    free(call);
}

/* Each heartbeat is a call of its own, because their responses wait behind that of the fetch.
 * The caller has set fetcher->sending. */
static void heartbeat_send(struct isr_fetcher *fetcher, uint64_t session)
{
    struct isr *isr = fetcher->node->isr;
    struct sti_peer_call *call = xmalloc(sizeof *call);

    const struct isr_head head = {.version = ISR_WIRE_VERSION,
                                  .channel = channel_of(fetcher),
                                  .session = session,
                                  .incarnation = isr->host->node->incarnation};
    struct sti_slice request = sti_slice_borrow(&head, sizeof head);
    *call = (struct sti_peer_call){.struct_size = sizeof *call,
                                   .timeout_ms = (uint32_t)isr->conf->replica_lag_max_ms,
                                   .service = ISR_SERVICE,
                                   .method = ISR_STATE,
                                   .request = &request,
                                   .request_count = 1,
                                   .done = heartbeat_done};
    if (isr->peer->call(fetcher->connection, call, NULL) != STI_OK) {
        free(call);
    }
}

static void heartbeat_run(struct sti_task *task)
{
    struct isr_fetcher *fetcher = STI_CONTAINER_OF(task, struct isr_fetcher, heartbeat_timer.task);
    struct isr *isr = fetcher->node->isr;

    pthread_mutex_lock(&fetcher->mu);
    uint64_t now_us = sti_now_us(isr->host);
    uint64_t waited_us = now_us - fetcher->fetch_us;
    bool fetching = fetcher->ready && fetcher->records.in_flight;
    bool waits = fetching && waited_us < ISR_SLOW_LAG_US && !atomic_load(&isr->stopping);
    bool overdue = waited_us >= heartbeat_interval_us(isr);

    fetcher->heartbeat_armed = false;
    if (waits) {
        heartbeat_arm(fetcher, overdue ? now_us : fetcher->fetch_us);
    }

    /* A response that is being processed has arrived: a disk that hangs is no progress. */
    if (waits && overdue && !fetcher->processing && !fetcher->sending) {
        uint64_t session = fetcher->session;
        fetcher->sending = true;
        pthread_mutex_unlock(&fetcher->mu);
        heartbeat_send(fetcher, session);
        pthread_mutex_lock(&fetcher->mu);
        fetcher->sending = false;
    }
    pthread_mutex_unlock(&fetcher->mu);

    /* Other threads have left their calls to this one while `sending` was set. */
    isr_fetcher_send(fetcher);
    isr_task_ended(isr);
}

/* ---- requests -------------------------------------------------------------------------------- */

/* Write the position of a partition. @return false if it has none to send @locks part->mu held */
static bool position_fill(struct isr_partition *part, const struct isr_fetcher *fetcher,
                          uint64_t session, struct isr_position *out)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->fetcher != fetcher || part->busy || part->stopped) {
        return false;
    }

    if (part->paused_us != 0 && sti_now_us(part->isr->host) < part->resume_us) {
        queue_position(part, SEND_ON_RETRY);
        return false;
    }

    /* A partition has one open request. Only a validation replaces it. */
    bool validate = part->validate || part->session != session;
    bool requests = validate || !part->requested;
    if (requests) {
        part->request_id++;
        if (part->request_id == 0) {
            part->request_id = 1; /* 0 means that no records are requested */
        }
    }

    part->validate = false;
    part->requested = true;
    part->session = session;

    if (part->consumers_until_us != 0 && sti_now_us(part->isr->host) >= part->consumers_until_us) {
        part->consumers_until_us = 0;
    }

    uint32_t flags = ISR_CAN_SERVE;
    if (validate) {
        flags |= ISR_VALIDATE;
    }
    if (part->consumers_until_us != 0) {
        flags |= ISR_HAS_CONSUMERS;
    }

    /* A sync can be reported before append_done has advanced written_end. */
    *out = (struct isr_position){.partition = part->index,
                                 .leader_epoch = part->leader_epoch,
                                 .last_epoch = part->last_epoch,
                                 .request_id = requests ? part->request_id : 0,
                                 .written_end = part->written_end,
                                 .synced_end = MIN(part->synced_end, part->written_end),
                                 .flags = flags,
                                 .partition_epoch = part->partition_epoch};
    memcpy(out->topic_id, part->topic_id, sizeof out->topic_id);
    return true;
}

/* Fill a request with the queued positions. */
static void call_fill(struct isr_fetcher *fetcher, struct isr_call *call)
{
    call->head = (struct isr_head){.version = ISR_WIRE_STARTS,
                                   .channel = channel_of(fetcher),
                                   .session = call->session,
                                   .incarnation = fetcher->node->isr->host->node->incarnation};

    /* One partition at a time, because part->mu cannot be taken under fetcher->mu. */
    while (call->head.count < ISR_PARTITIONS_MAX) {
        pthread_mutex_lock(&fetcher->mu);
        struct isr_partition *part =
            LIST_OBJECT(list_pop_front(&fetcher->changed), struct isr_partition, link);
        if (part != NULL) {
            (void)atomic_fetch_add(&part->refs, 1);
        }
        pthread_mutex_unlock(&fetcher->mu);

        if (part == NULL) {
            break;
        }

        pthread_mutex_lock(&part->mu);
        if (position_fill(part, fetcher, call->session, &call->positions[call->head.count])) {
            call->log_starts[call->head.count++] = part->log_start;
        }
        pthread_mutex_unlock(&part->mu);
        isr_unref(part);
    }
}

static void call_done(struct sti_peer_call *op, int status, const struct sti_err *err);

/* Send a fetch or a state call. @return false if nothing was sent */
static bool call_send(struct isr_fetcher *fetcher, struct isr_call *call, bool is_fetch)
{
    struct isr *isr = fetcher->node->isr;
    size_t count = call->head.count;
    struct sti_slice request[2] = {
        sti_slice_borrow(&call->head, sizeof call->head + count * sizeof *call->positions)};
    uint32_t slices = 1;
    if (count > 0) {
        request[slices++] = sti_slice_borrow(call->log_starts, count * sizeof *call->log_starts);
    }

    /* An idle leader delays a fetch on purpose, so that time is added. */
    uint32_t timeout_ms = (uint32_t)isr->conf->replica_lag_max_ms;
    if (is_fetch) {
        timeout_ms += (uint32_t)isr->conf->fetch_wait_ms;
    }

    call->fetcher = fetcher;
    call->call = (struct sti_peer_call){.struct_size = sizeof call->call,
                                        .timeout_ms = timeout_ms,
                                        .service = ISR_SERVICE,
                                        .method = is_fetch ? ISR_FETCH : ISR_STATE,
                                        .request = request,
                                        .request_count = slices,
                                        .done = call_done};
    return isr->peer->call(fetcher->connection, &call->call, NULL) == STI_OK;
}

/* True if the rate limit delays the next fetch; a timer then sends it. @locks fetcher->mu held */
static bool is_throttled(struct isr_fetcher *fetcher)
{
    STI_ASSERT_LOCKED(&fetcher->mu);
    struct isr *isr = fetcher->node->isr;
    if (fetcher->due_us == 0 || sti_now_us(isr->host) >= fetcher->due_us) {
        return false;
    }

    if (!fetcher->throttle_armed) {
        fetcher->throttle_armed = true;
        isr_arm(isr, &fetcher->throttle_timer, fetcher->due_us);
    }
    return true;
}

uint64_t isr_fetcher_throttle(struct isr_fetcher *fetcher, uint64_t bytes)
{
    STI_ASSERT_LOCKED(&fetcher->mu);
    const struct isr *isr = fetcher->node->isr;
    int64_t throttle = atomic_load(&isr->throttle);

    /* Live channels are never limited: producers wait for them. */
    uint64_t rate = (uint64_t)(throttle > 0 ? throttle : isr->conf->catch_up_bytes_per_s);
    if (rate > 0 && channel_of(fetcher) == ISR_CATCH_UP) {
        uint64_t now_us = sti_now_us(fetcher->node->isr->host);
        fetcher->due_us = MAX(fetcher->due_us, now_us) + bytes * 1000000u / rate;
    }
    return fetcher->due_us;
}

void isr_fetcher_unthrottle(struct isr_fetcher *fetcher)
{
    pthread_mutex_lock(&fetcher->mu);
    fetcher->due_us = 0;
    if (fetcher->throttle_armed) {
        fetcher->throttle_armed = !isr_cancel(fetcher->node->isr, &fetcher->throttle_timer);
    }
    schedule_send(fetcher);
    pthread_mutex_unlock(&fetcher->mu);
}

/* True if the next fetch must wait for appends. The end of one sends it. */
static bool has_backlog(const struct isr_fetcher *fetcher)
{
    uint64_t limit = atomic_load(&fetcher->node->backlog_max);
    if (channel_of(fetcher) == ISR_CATCH_UP) {
        limit /= CATCH_UP_PART;
    }
    return atomic_load(&fetcher->backlog) >= limit;
}

/* Return the call that may be sent now, or NULL. @locks fetcher->mu held */
static struct isr_call *call_next(struct isr_fetcher *fetcher)
{
    STI_ASSERT_LOCKED(&fetcher->mu);
    bool is_active = fetcher->ready && !list_is_empty(&fetcher->members);
    if (!is_active || fetcher->processing || atomic_load(&fetcher->node->isr->stopping)) {
        return NULL;
    }

    if (!fetcher->records.in_flight && !has_backlog(fetcher)) {
        if (is_throttled(fetcher)) {
            return NULL;
        }
        return &fetcher->records;
    }

    /* Positions move the high watermark, so they must not wait for the next fetch. */
    if (!fetcher->state.in_flight && !list_is_empty(&fetcher->changed)) {
        return &fetcher->state;
    }
    return NULL;
}

void isr_fetcher_send(struct isr_fetcher *fetcher)
{
    /* If another thread is sending, its loop finds the call that is due. */
    pthread_mutex_lock(&fetcher->mu);
    while (!fetcher->sending) {
        struct isr_call *call = call_next(fetcher);
        if (call == NULL) {
            break;
        }

        bool is_fetch = call == &fetcher->records;
        fetcher->sending = true;
        call->in_flight = true;
        call->session = fetcher->session;

        if (is_fetch && channel_of(fetcher) != ISR_CATCH_UP) {
            fetcher->fetch_us = sti_now_us(fetcher->node->isr->host);
            heartbeat_arm(fetcher, fetcher->fetch_us);
        }
        pthread_mutex_unlock(&fetcher->mu);

        /* A fetch is useful without positions too: the leader remembers the open requests. */
        call_fill(fetcher, call);
        bool is_needed = is_fetch || call->head.count > 0;
        bool sent = false;
        if (is_needed) {
            sent = call_send(fetcher, call, is_fetch);
        }

        pthread_mutex_lock(&fetcher->mu);
        if (!sent) {
            call->in_flight = false;
            if (is_needed) {
                session_lost(fetcher, call->session, STI_E_UNAVAILABLE);
            }
        }
        fetcher->sending = false;
    }

    /* The task that closes the connection has given up if it was in use. */
    bool connect = fetcher->closing && !fetcher->sending;
    pthread_mutex_unlock(&fetcher->mu);

    if (connect) {
        isr_connect(fetcher->node->isr);
    }
}

static void send_run(struct sti_task *task)
{
    struct isr_fetcher *fetcher = STI_CONTAINER_OF(task, struct isr_fetcher, send_task);

    pthread_mutex_lock(&fetcher->mu);
    fetcher->send_posted = false;
    pthread_mutex_unlock(&fetcher->mu);

    isr_fetcher_send(fetcher);
    isr_task_ended(fetcher->node->isr);
}

/* ---- responses ------------------------------------------------------------------------------- */

/* Report the leader's high watermark and log start to the broker. */
static void report_leader_offsets(struct isr_partition *part, uint32_t generation,
                                  const struct isr_fetch_result *result)
{
    if (isr_ops_begin(part)) {
        part->ops->set_high_watermark(part->ctx, generation, result->high_watermark, 1, 0);
        part->ops->set_log_start(part->ctx, generation, result->log_start);
        isr_ops_end(part);
    }
}

/* End an append or truncation, and queue the new position.
 * @param failed  send the position after a delay, and request its validation */
static void job_end(struct isr_job *job, bool failed)
{
    struct isr_partition *part = job->part;
    struct isr_fetcher *fetcher = job->fetcher;

    pthread_mutex_lock(&part->mu);
    STI_ASSERT(part->busy); /* only one job at a time changes a log */
    part->busy = false;
    if (failed) {
        part->validate = true;
    }

    if (!part->stopped) {
        queue_position(part, failed ? SEND_ON_RETRY : SEND_NEXT);
    }

    struct isr_fetcher *next = part->fetcher;
    pthread_mutex_unlock(&part->mu);

    /* The next fetch may have waited for this part of the backlog. */
    (void)atomic_fetch_sub(&fetcher->backlog, job->result.bytes);
    isr_fetcher_send(fetcher);

    if (next != NULL && next != fetcher) { /* the leader or the channel has changed */
        isr_fetcher_send(next);
    }

    for (uint32_t i = 0; i < job->slice_count; i++) {
        sti_slice_release(&job->slices[i]);
    }

    free(job->joined);
    free(job);
    isr_unref(part);
}

/* True for success, and for errors that only mean a new role or a deleted topic. */
static bool is_transient(int status)
{
    return status == STI_OK || status == STI_E_STALE_EPOCH || status == STI_E_UNKNOWN_EPOCH ||
           status == STI_E_UNAVAILABLE || status == STI_E_UNKNOWN_TOPIC;
}

static void log_failure(const struct isr_job *job, const char *event, const char *what, int status,
                        const struct sti_err *err)
{
    sti_log(job->part->isr->host, STI_LOG_ERROR, event, what, STI_F_STR("topic", job->part->topic),
            STI_F_INT("partition", job->part->index), STI_F_INT("leader", job->fetcher->node->id),
            STI_F_STR("error", err != NULL ? err->msg : sti_status_text(status)));
}

/* Use the catch-up channel below the leader's high watermark, and the live channel otherwise.
 * @locks part->mu held */
static void choose_channel(struct isr_partition *part, const struct isr_job *job)
{
    STI_ASSERT_LOCKED(&part->mu);
    bool behind = part->written_end < job->result.high_watermark;
    struct isr_fetcher *fetcher = behind ? &job->fetcher->node->fetcher[ISR_CATCH_UP] : part->live;
    if (part->fetcher == job->fetcher && fetcher != part->fetcher) {
        isr_follow(part, fetcher, false);
    }
}

/* Delay the next fetch of a partition by a quarter of its pause so far. A copy can wait for disk
 * space for days, and each attempt transfers records in vain. @locks part->mu held */
static void back_off(struct isr_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    uint64_t now_us = sti_now_us(part->isr->host);

    if (part->paused_us == 0) {
        part->paused_us = now_us;
    }
    part->resume_us = now_us + MIN((now_us - part->paused_us) / 4, PAUSE_MAX_US);
}

static void append_done(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    struct isr_job *job = op->user;
    struct isr_partition *part = job->part;

    if (!is_transient(status)) {
        log_failure(job, "replica_append_failed",
                    "records from the leader could not be appended; the node tries again", status,
                    err);
    }

    /* A new generation has brought its own log end, which this append must not overwrite. */
    pthread_mutex_lock(&part->mu);
    if (status == STI_OK && job->generation == part->generation) {
        part->written_end = op->end_offset;
        part->last_epoch = op->last_epoch;
        choose_channel(part, job);
    }

    /* Below the high watermark it is not in sync, so no producer waits for it. */
    bool paused = status == STI_E_UNAVAILABLE && part->written_end < job->result.high_watermark;
    if (paused) {
        back_off(part);
    } else {
        part->paused_us = 0;
    }
    pthread_mutex_unlock(&part->mu);

    /* A follower with a full disk gets space only by adopting the leader's log start. */
    if (status == STI_OK || status == STI_E_DISK_FULL || paused) {
        report_leader_offsets(part, job->generation, &job->result);
    }
    if (status == STI_OK) {
        sti_metric_add(part->isr->metrics.fetched_bytes, job->result.bytes);
    }

    job_end(job, status != STI_OK);
}

static void truncate_done(struct sti_replica_truncate *op, int status, const struct sti_err *err)
{
    struct isr_job *job = op->user;
    struct isr_partition *part = job->part;

    if (status == STI_E_DATA_LOSS) {
        log_failure(job, "replica_stopped",
                    "the leader lacks acknowledged records that this replica has: the replica "
                    "keeps its log and stops following until the next election",
                    status, err);

        pthread_mutex_lock(&part->mu);
        if (part->generation == job->generation) {
            set_stopped(part, true);
        }
        pthread_mutex_unlock(&part->mu);
    } else if (!is_transient(status)) {
        log_failure(job, "replica_truncate_failed",
                    "records that the leader lacks could not be removed; the node tries again",
                    status, err);
    }

    job_end(job, status != STI_OK);
}

/* Append the records of a result, or truncate the log if the result has none. */
static void job_begin(struct isr_job *job)
{
    struct isr_partition *part = job->part;
    bool append = job->result.bytes > 0;
    (void)atomic_fetch_add(&job->fetcher->backlog, job->result.bytes);

    if (append) {
        job->append = (struct sti_replica_append){.struct_size = sizeof job->append,
                                                  .leader_epoch = job->result.leader_epoch,
                                                  .slices = job->slices,
                                                  .slice_count = job->slice_count,
                                                  .done = append_done,
                                                  .user = job};
    } else {
        job->truncate =
            (struct sti_replica_truncate){.struct_size = sizeof job->truncate,
                                          .leader_epoch = job->result.leader_epoch,
                                          .diverging_offset = job->result.diverging_offset,
                                          .diverging_epoch = job->result.diverging_epoch,
                                          .log_start = job->result.log_start,
                                          .done = truncate_done,
                                          .user = job};
    }

    int rc = STI_E_UNAVAILABLE;
    if (isr_ops_begin(part)) {
        if (append) {
            rc = part->ops->append(part->ctx, &job->append);
        } else {
            rc = part->ops->truncate(part->ctx, &job->truncate);
        }
        isr_ops_end(part);
    }
    if (rc == STI_OK) {
        return;
    }

    /* The broker does not call `done` for an operation that it has not begun. */
    if (append) {
        append_done(&job->append, rc, NULL);
    } else {
        truncate_done(&job->truncate, rc, NULL);
    }
}

/* What a follower does with a result. RESULT_OFFSETS only reports high watermark and log start. */
enum action { RESULT_IGNORE, RESULT_OFFSETS, RESULT_REFUSED, RESULT_CHANGE_LOG };

/* Store a piece of a batch. @return false if it does not continue the others, or memory has run out
 * @param records  points to the piece @locks part->mu held */
static bool piece_add(struct isr_partition *part, const struct isr_fetch_result *result,
                      struct cursor records)
{
    if (result->piece_position == 0) {
        pieces_drop(part);
    }

    bool continues = result->request_id != 0 &&
                     result->piece_position == (int64_t)part->pieces.len &&
                     part->pieces.len + result->bytes <= result->batch_bytes;
    if (!continues) {
        return false;
    }

    uint8_t *piece = buffer_extend(&part->pieces, result->bytes);
    if (piece == NULL) {
        return false;
    }
    return cursor_copy(&records, piece, result->bytes);
}

/* Classify a result, and update the partition's state for it. @locks part->mu held */
static enum action result_action(struct isr_partition *part, const struct isr_fetcher *fetcher,
                                 uint64_t session, const struct isr_fetch_result *result,
                                 const struct cursor *records)
{
    STI_ASSERT_LOCKED(&part->mu);

    /* The role or the session may have changed while the response was in transit. */
    if (part->fetcher != fetcher || part->session != session ||
        result->leader_epoch != part->leader_epoch) {
        return RESULT_IGNORE;
    }

    /* Only the records of the open request are known to continue the log. */
    if (result->request_id != 0) {
        if (result->request_id != part->request_id || !part->requested || part->busy) {
            return RESULT_IGNORE;
        }
        part->requested = false;
    }

    /* A piece that cannot be added is a refusal below, so the batch starts again. */
    bool is_piece = result->status == STI_E_MESSAGE_TOO_LARGE && result->bytes > 0;
    if (is_piece && piece_add(part, result, *records)) {
        part->matched = true;
        if (part->pieces.len < result->batch_bytes) {
            /* The same position requests the next piece. */
            queue_position(part, SEND_NEXT);
            return RESULT_IGNORE;
        }
        part->busy = true;
        return RESULT_CHANGE_LOG;
    }

    if (result->request_id != 0) {
        pieces_drop(part);
    }

    part->matched = result->status == STI_OK && result->diverging_offset < 0;
    if (result->status != STI_OK) {
        part->validate = true;
        queue_position(part, SEND_ON_RETRY);
        return RESULT_REFUSED;
    }

    if (part->busy) {
        return RESULT_OFFSETS; /* a result without a request id must not end the running job */
    }

    part->busy = result->bytes > 0 || result->diverging_offset >= 0;
    return part->busy ? RESULT_CHANGE_LOG : RESULT_OFFSETS;
}

/* Process one result. @param records  points to the result's records, and is advanced past them */
static void process_result(struct isr_fetcher *fetcher, uint64_t session,
                           const struct isr_fetch_result *result, struct cursor *records)
{
    struct isr_partition *part = isr_find(fetcher->node->isr, result->topic_id, result->partition);
    uint32_t slices = (uint32_t)cursor_count_slices(records, result->bytes);
    if (part == NULL) {
        (void)cursor_copy(records, NULL, result->bytes);
        return;
    }

    pthread_mutex_lock(&part->mu);
    enum action action = result_action(part, fetcher, session, result, records);
    uint32_t generation = part->generation;

    struct isr_job *job = NULL;
    uint8_t *joined = NULL;
    if (action == RESULT_CHANGE_LOG) {
        job = malloc(sizeof *job + slices * sizeof(struct sti_slice));
        if (job == NULL) { /* retry later, as after a refusal */
            part->busy = false;
            part->validate = true;
            queue_position(part, SEND_ON_RETRY);
        } else if (result->status != STI_OK) { /* the last piece */
            joined = part->pieces.data;
            part->pieces = (struct buffer){.data = NULL};
        }
    }
    pthread_mutex_unlock(&part->mu);

    if (job == NULL) {
        (void)cursor_copy(records, NULL, result->bytes);

        /* A follower whose log ends before the leader's start needs that start to go on. */
        if (action == RESULT_OFFSETS ||
            (action == RESULT_REFUSED && result->status == STI_E_OFFSET_OUT_OF_RANGE)) {
            report_leader_offsets(part, generation, result);
        }
        isr_unref(part);
        return;
    }

    /* The job takes over the reference to the partition. */
    job->fetcher = fetcher;
    job->part = part;
    job->generation = generation;
    job->result = *result;

    job->joined = joined;
    if (joined != NULL) {
        (void)cursor_copy(records, NULL, result->bytes);
        job->result.bytes = result->batch_bytes;
        job->slices[0] = sti_slice_borrow(joined, result->batch_bytes);
        job->slice_count = 1;
    } else {
        /* The append may outlive the response, so its slices take references. */
        job->slice_count =
            (uint32_t)cursor_get_slices(records, result->bytes, true, job->slices, slices);
    }

    job_begin(job);
}

/* Process all results of a response. @return false if it is malformed */
static bool process_response(struct isr_fetcher *fetcher, uint64_t session,
                             const struct sti_peer_call *call)
{
    struct cursor results = cursor_of_slices(call->response, call->response_count);
    struct isr_head head;
    struct isr_fetch_result result;

    if (!cursor_copy(&results, &head, sizeof head) || head.version != ISR_WIRE_VERSION ||
        head.count > ISR_PARTITIONS_MAX) {
        return false;
    }

    /* The records follow the last result, so two cursors advance side by side. */
    struct cursor records = results;
    if (!cursor_copy(&records, NULL, head.count * sizeof result)) {
        return false;
    }

    for (uint32_t i = 0; i < head.count; i++) {
        (void)cursor_copy(&results, &result, sizeof result);
        if (result.bytes > records.left) {
            return false;
        }
        process_result(fetcher, session, &result, &records);
    }

    return true;
}

static void call_done(struct sti_peer_call *op, int status, const struct sti_err *err)
{
    struct isr_call *call = (struct isr_call *)(void *)op;
    struct isr_fetcher *fetcher = call->fetcher;
    bool is_fetch = call == &fetcher->records;
    (void)err;

    /* Appends may end at once. Collect their positions for the next fetch, instead of sending a
     * state call for each. */
    pthread_mutex_lock(&fetcher->mu);
    STI_ASSERT(call->in_flight);
    if (is_fetch) {
        fetcher->processing = true;
    }
    pthread_mutex_unlock(&fetcher->mu);

    if (status == STI_OK && is_fetch) {
        atomic_store_explicit(&fetcher->heard_us, sti_now_us(fetcher->node->isr->host),
                              memory_order_relaxed);
    }

    bool ok = false;
    if (status == STI_OK) {
        ok = process_response(fetcher, call->session, op);
    }

    /* A leader refuses a channel that it lacks. Every leader has the first two. */
    bool lacks_channel = status == STI_E_INVALID_ARGUMENT && channel_of(fetcher) > ISR_CATCH_UP;
    if (lacks_channel) {
        leave_channel(fetcher);
    }

    pthread_mutex_lock(&fetcher->mu);
    call->in_flight = false;
    uint64_t bytes = sti_slices_len(op->response, op->response_count);
    (void)isr_fetcher_throttle(fetcher, bytes);

    if (is_fetch) {
        fetcher->processing = false;
        fetcher->streaming = bytes >= STREAMING_BYTES;
        list_move_all(&fetcher->changed, &fetcher->after_fetch);
    }

    /* It is unknown which positions the leader has seen, so all must be sent again. */
    if (!ok && !lacks_channel) {
        session_lost(fetcher, call->session, status);
    }
    pthread_mutex_unlock(&fetcher->mu);
    isr_fetcher_send(fetcher);
}

/* Send the fetch that the rate limit has delayed. */
static void throttle_run(struct sti_task *task)
{
    struct isr_fetcher *fetcher = STI_CONTAINER_OF(task, struct isr_fetcher, throttle_timer.task);

    pthread_mutex_lock(&fetcher->mu);
    fetcher->throttle_armed = false;
    pthread_mutex_unlock(&fetcher->mu);

    isr_fetcher_send(fetcher);
    isr_task_ended(fetcher->node->isr);
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

void isr_fetcher_init(struct isr_fetcher *fetcher, struct isr_node *node)
{
    fetcher->node = node;
    pthread_mutex_init(&fetcher->mu, NULL);
    fetcher->retry_us = RETRY_MIN_US;
    fetcher->send_task.run = send_run;
    fetcher->throttle_timer.task.run = throttle_run;
    fetcher->retry_timer.task.run = retry_run;
    fetcher->heartbeat_timer.task.run = heartbeat_run;
}

void isr_fetcher_fini(struct isr_fetcher *fetcher)
{
    pthread_mutex_destroy(&fetcher->mu);
    free(fetcher->dialed);
}

void isr_fetcher_stop(struct isr_fetcher *fetcher)
{
    pthread_mutex_lock(&fetcher->mu);
    if (fetcher->throttle_armed) {
        fetcher->throttle_armed = !isr_cancel(fetcher->node->isr, &fetcher->throttle_timer);
    }
    if (fetcher->heartbeat_armed) {
        fetcher->heartbeat_armed = !isr_cancel(fetcher->node->isr, &fetcher->heartbeat_timer);
    }
    if (fetcher->retry_armed) {
        fetcher->retry_armed = !isr_cancel(fetcher->node->isr, &fetcher->retry_timer);
    }
    pthread_mutex_unlock(&fetcher->mu);
}
