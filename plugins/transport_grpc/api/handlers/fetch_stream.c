/* fetch_stream.c -- FetchStream: repeated fetches, each of which becomes one message.
 *
 *     fetch -> done -> [decode] -> message -> written -> fetch ...
 *
 * The steps never overlap, so a client that does not read pins only one message. A partition is
 * sent if it has records, an error, or a diverging offset. After max_wait_ms without such a
 * partition, an empty message shows that the stream is alive. An error ends the fetching of its
 * partition. After THROTTLED the stream waits and retries by itself, unless the wait is longer than
 * max_wait_ms; then the client gets the error.
 *
 * The partitions are in a watch of the broker. So a round has only those with changes, in rotating
 * order: a partition with much data does not starve the others.
 *
 * An idle stream needs no input from its client, so it must not repeat quickly. After an empty
 * message, a stream with a short max_wait_ms waits RPC_IDLE_MS_MIN instead. That wait ends at the
 * first record, whatever min_bytes is, so it delays no record.
 *
 * A round after a pause, or after a round without a message, does not begin on a network thread. It
 * waits in the fair queue.
 *
 * `round` counts the calls to the broker, so that a late event of one round cannot cancel the next.
 */
#include <string.h>

#include "codec/status_map.h"
#include "fetch.h"

enum { ERROR_BYTES_FREE = 512 };

static void begin(struct rpc_fetch *fetch);

/* Pause the stream because a partition is THROTTLED. If the pause is longer than the stream may
 * be silent, the partition keeps its error, so that the client learns the reason. */
static void throttle(struct rpc_fetch *fetch, struct sti_fetch_row *part)
{
    uint32_t ms = part->retry_after_ms == 0 ? RPC_RETRY_AFTER_MS : part->retry_after_ms;
    if (ms > fetch->wait_ms) {
        return;
    }

    fetch->pause_ms = MAX(fetch->pause_ms, ms);
    part->status = STI_OK;
    part->high_watermark = -1;
}

/* Return the time since the first round or pause after the last message began. */
static uint64_t silence_ms(struct rpc_fetch *fetch, uint64_t now_us)
{
    if (fetch->silent_since_us == 0) {
        fetch->silent_since_us = now_us;
    }
    return (now_us - fetch->silent_since_us) / 1000;
}

static void on_begin_task(struct sti_task *task)
{
    begin((struct rpc_fetch *)(void *)task);
}

static void post_round(struct rpc_fetch *fetch)
{
    fetch->task.run = on_begin_task;
    rpc_post(fetch->rpc, &fetch->task);
}

static void on_pause_over(struct sti_task *task)
{
    struct rpc_fetch *fetch = STI_CONTAINER_OF(task, struct rpc_fetch, pause.task);
    struct rpc_call *rpc = fetch->rpc;
    struct sti_err err;

    sti_err_clear(&err);

    pthread_mutex_lock(&rpc->mu);
    fetch->pausing = false;
    bool closed = rpc->closed;
    pthread_mutex_unlock(&rpc->mu);

    if (closed || rpc_context_continues(rpc, &err) != STI_OK) {
        rpc_stream_end(fetch->rpc, err.code, &err);
    } else {
        post_round(fetch);
    }
}

/* Start the next round after the pause. */
static void begin_later(struct rpc_fetch *fetch)
{
    struct rpc_call *rpc = fetch->rpc;
    const struct sti_host *host = rpc->api->host;
    uint64_t now_us = sti_now_us(host);
    uint64_t due_us = now_us + (uint64_t)fetch->pause_ms * 1000u;

    /* Start the clock: a pause counts as time without a message. */
    (void)silence_ms(fetch, now_us);
    fetch->pause_ms = 0;

    pthread_mutex_lock(&rpc->mu);
    fetch->pausing = true;
    fetch->pause = (struct sti_timer){.task.run = on_pause_over};

    /* A later close or drain sees `pausing`. An earlier one is noticed here. */
    bool over = rpc->closed || atomic_load(&rpc->api->draining);
    host->timer_arm(host->ctx, &fetch->pause, over ? 0 : due_us);
    pthread_mutex_unlock(&rpc->mu);
}

/* End the current pause now. @locks rpc->mu held */
static void end_pause(struct rpc_fetch *fetch)
{
    const struct sti_host *host = fetch->rpc->api->host;

    /* The timer's task ends the stream, so it must still run. If the timer cannot be cancelled, it
     * has already fired. */
    if (fetch->pausing && host->timer_cancel(host->ctx, &fetch->pause)) {
        fetch->pause = (struct sti_timer){.task.run = on_pause_over};
        host->timer_arm(host->ctx, &fetch->pause, 0);
    }
}

/* ---- a message ---- */

/* Advance each partition past what was sent, and remove the partitions that have an error. */
static void advance_partitions(struct rpc_fetch *fetch, const struct rpc_fetch_out *outs,
                               size_t count)
{
    struct rpc_api *api = fetch->rpc->api;
    for (size_t i = 0; i < count; i++) {
        struct sti_fetch_row *part = outs[i].data;
        bool moved = part->offset != outs[i].result.next_offset;
        part->offset = outs[i].result.next_offset;

        /* The next round uses this epoch to detect that the log was truncated. */
        if (part->diverging_offset >= 0) {
            part->last_epoch = part->diverging_epoch;
        } else if (outs[i].last_epoch >= 0) {
            part->last_epoch = outs[i].last_epoch;
        } else if (part->last_epoch < 0) {
            part->last_epoch = part->current_leader_epoch;
        }

        if (part->status != STI_OK) {
            rpc_broker(api)->watch_remove(api->broker.self, fetch->call.watch, part);
            fetch->partitions_left--;
        } else if (moved) { /* only a new partition can fail */
            (void)rpc_broker(api)->watch_update(api->broker.self, fetch->call.watch, part);
        }
    }
}

/* True if a partition has something to report to the client. */
static bool has_update(const struct rpc_fetch *fetch, const struct rpc_fetch_out *out)
{
    const struct sti_fetch_row *part = out->data;

    bool has_records = part->slice_count > 0 || out->records.len > 0;
    if (has_records || part->status != STI_OK || part->diverging_offset >= 0) {
        return true;
    }
    return fetch->epochs_wanted && part->last_epoch < 0 && part->current_leader_epoch >= 0;
}

/* Move the partitions that must be sent to `updates`. @return their number */
static size_t collect_updates(const struct rpc_fetch *fetch, struct rpc_fetch_out *outs,
                              struct rpc_fetch_out *updates, size_t count)
{
    size_t n = 0;
    for (size_t i = 0; i < count; i++) {
        if (has_update(fetch, &outs[i])) {
            updates[n++] = outs[i];
            outs[i].records = sti_slice_borrow(NULL, 0); /* moved */
        }
    }
    return n;
}

static int send_response(struct rpc_fetch *fetch, struct sti_slice *slices, size_t count)
{
    struct rpc_call *rpc = fetch->rpc;

    /* While `writing` is set, the stream continues in rpc_fetch_stream_sent, or ends in
     * rpc_fetch_stream_closed. */
    pthread_mutex_lock(&rpc->mu);
    fetch->writing = !rpc->closed;
    int rc = rpc_send(rpc, slices, count);
    if (rc != STI_OK) {
        fetch->writing = false;
    }

    bool closed = rpc->closed; /* a closed call gets no rpc_sent */
    pthread_mutex_unlock(&rpc->mu);
    return closed ? STI_E_CANCELLED : rc;
}

/* Fetch the partitions again after the client has read other responses. */
static void postpone_partitions(struct rpc_fetch *fetch)
{
    sti_fetch_release(&fetch->call);
    fetch->pause_ms = MAX(fetch->pause_ms, RPC_RETRY_AFTER_MS);
}

/* Fill the message with the broker's results, or continue with that. @return as rpc_fetch_out */
static int message_fill(struct rpc_fetch *fetch, struct sti_err *err)
{
    struct sti_fetch *call = &fetch->call;
    struct rpc_fetch_message *message = &fetch->message;
    int rc = STI_OK;

    if (message->outs == NULL) {
        message->outs = net_arena_alloc(&message->arena, call->row_count, sizeof *message->outs);
        if (message->outs == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
        }

        /* A client at its limit gets the records later, instead of an error. */
        if (rpc_fetch_charge(fetch, &message->arena, err) != STI_OK) {
            postpone_partitions(fetch);
        }
    }

    while (rc == STI_OK && message->count < call->row_count) {
        if (call->rows[message->count]->status == STI_E_THROTTLED) {
            throttle(fetch, call->rows[message->count]);
        }
        rc = rpc_fetch_out(fetch, &message->arena, err);
    }

    return rc;
}

/* Check that the client has memory for the errors of a message. No charge for records covers them.
 * @return STI_OK, STI_E_THROTTLED */
static int check_errors(struct rpc_call *rpc, const struct rpc_fetch_message *message,
                        struct sti_err *err)
{
    size_t bytes = 0;
    for (size_t i = 0; i < message->count; i++) {
        const struct sti_fetch_row *part = message->outs[i].data;
        if (part->status != STI_OK) {
            bytes += strlen(part->topic) + strlen(part->err.msg);
        }
    }

    if (bytes <= ERROR_BYTES_FREE) {
        return STI_OK;
    }
    return net_arena_check(&rpc->arena, bytes, err);
}

/* True if a round without updates must send an empty message, to show that the stream is alive. */
static bool needs_keepalive(struct rpc_fetch *fetch, bool progress)
{
    /* The round was not cut short by skipped batches or by a limit, so its wait is over. */
    if (!progress && fetch->pause_ms == 0) {
        return true;
    }

    uint64_t silent_ms = silence_ms(fetch, sti_now_us(fetch->rpc->api->host));
    return silent_ms + fetch->pause_ms > fetch->wait_ms;
}

/* Send a filled message.
 * @param sent  out: false if there is nothing to send yet */
static int respond(struct rpc_fetch *fetch, struct rpc_fetch_message *message, bool *sent,
                   struct sti_err *err)
{
    struct rpc_fetch_out *outs = message->outs;
    size_t count = message->count;

    struct rpc_fetch_out *updates = net_arena_alloc(&message->arena, count, sizeof *updates);
    if (updates == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }

    /* An offset can advance without records, because decoding skips control and aborted batches. */
    bool progress = false;
    for (size_t i = 0; i < count; i++) {
        progress = progress || outs[i].result.next_offset != outs[i].data->offset;
    }

    size_t n = collect_updates(fetch, outs, updates, count);
    *sent = n > 0 || needs_keepalive(fetch, progress);
    fetch->idle = n == 0 && !progress && !fetch->epochs_wanted;

    int rc = STI_OK;
    struct sti_slice *slices = NULL;
    size_t slice_count = 0;
    if (*sent) {
        fetch->silent_since_us = 0;
        fetch->epochs_wanted = false;
        slices = rpc_fetch_encode(&message->arena, updates, n, &slice_count);
        if (slices == NULL) {
            rc = sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
        }
    }
    if (rc == STI_OK) {
        advance_partitions(fetch, outs, count);
    }

    /* Only what the message references stays charged. */
    rpc_fetch_out_free(updates, n);
    sti_fetch_release(&fetch->call);
    rpc_client_reduce_charge(fetch->rpc,
                             slices == NULL ? 0 : net_slices_weight(slices, slice_count));

    /* This comes last: once the message is sent, another thread may begin the next round. */
    if (rc == STI_OK && *sent) {
        rc = send_response(fetch, slices, slice_count);
    }
    return rc;
}

/* Continue after the broker has completed a round. */
static void step(struct rpc_fetch *fetch)
{
    struct rpc_call *rpc = fetch->rpc;
    struct sti_err err;
    bool sent = false;

    sti_err_clear(&err);
    int rc = STI_E_CANCELLED;
    if (rpc_fetch_resume(fetch)) {
        rc = rpc_context_continues(rpc, &err);
    }
    if (rc == STI_OK) {
        rc = message_fill(fetch, &err);
    }

    if (rc == RPC_FOUND_LARGE) {
        rpc_fetch_post(fetch); /* on_step_task again */
        return;
    }

    /* Take the message out of `fetch`, because the next round may begin within `respond`. */
    struct rpc_fetch_message message = fetch->message;
    fetch->message = (struct rpc_fetch_message){.outs = NULL};

    if (rc == STI_OK) {
        rc = check_errors(rpc, &message, &err);
    }
    if (rc == STI_OK) {
        rc = respond(fetch, &message, &sent, &err);
    }

    rpc_fetch_out_free(message.outs, message.count);
    net_arena_fini(&message.arena);

    /* After a message, rpc_fetch_stream_sent continues the stream. */
    if (rc != STI_OK) {
        sti_fetch_release(&fetch->call);
        rpc_stream_end(fetch->rpc, rc, &err);
    } else if (!sent && fetch->pause_ms > 0) {
        begin_later(fetch);
    } else if (!sent) {
        post_round(fetch);
    }
}

static void on_step_task(struct sti_task *task)
{
    step((struct rpc_fetch *)(void *)task);
}

static void on_fetched(struct sti_fetch *call)
{
    struct rpc_fetch *fetch = call->user;
    struct rpc_call *rpc = fetch->rpc;

    pthread_mutex_lock(&rpc->mu);
    fetch->has_response = true;
    pthread_mutex_unlock(&rpc->mu);

    struct sti_err err;
    if (!rpc_fetch_needs_executor(fetch)) {
        step(fetch);
    } else if (rpc_fetch_charge_files(fetch, &fetch->message.arena, &err) == STI_OK) {
        fetch->task.run = on_step_task;
        rpc_fetch_post(fetch);
    } else {
        /* Without its batches the round has nothing to decode, so it can end on this thread. */
        postpone_partitions(fetch);
        step(fetch);
    }
}

void rpc_fetch_stream_sent(struct rpc_call *rpc)
{
    struct rpc_fetch *fetch = rpc->state;
    struct sti_err err;

    sti_err_clear(&err);

    pthread_mutex_lock(&rpc->mu);
    fetch->writing = false;
    pthread_mutex_unlock(&rpc->mu);

    if (rpc_context_continues(rpc, &err) != STI_OK) {
        rpc_stream_end(fetch->rpc, err.code, &err);
    } else if (fetch->partitions_left == 0) {
        rpc_stream_end(fetch->rpc, STI_OK, NULL);
    } else if (fetch->pause_ms > 0) {
        begin_later(fetch);
    } else {
        begin(fetch);
    }
}

/* ---- a round ---- */

static void begin(struct rpc_fetch *fetch)
{
    struct rpc_call *rpc = fetch->rpc;
    struct rpc_api *api = rpc->api;
    struct sti_err err;

    sti_err_clear(&err);

    pthread_mutex_lock(&rpc->mu);
    fetch->has_response = false;
    rpc->with_broker = false;
    uint64_t round = ++fetch->round;
    pthread_mutex_unlock(&rpc->mu);

    /* The struct is used again, so clear the broker's state of the last round. */
    fetch->call.state[0] = fetch->call.state[1] = NULL;

    /* A client that has asked for epochs gets them at once, also without records. */
    uint32_t wait_ms = fetch->epochs_wanted ? 0 : fetch->wait_ms;
    fetch->call.min_bytes = fetch->min_bytes;

    /* Keep an idle stream from spinning. The first record ends the longer wait. */
    if (fetch->idle && fetch->wait_ms < RPC_IDLE_MS_MIN) {
        wait_ms = RPC_IDLE_MS_MIN;
        fetch->call.min_bytes = 1;
    }

    /* The arrival time is that of this round, not of the stream. */
    rpc->request.received_us = sti_now_us(api->host);

    /* Rounds and pauses without a message have used up a part of the wait. */
    uint64_t silent_ms = silence_ms(fetch, rpc->request.received_us);
    fetch->call.max_wait_ms = wait_ms - (uint32_t)MIN(silent_ms, wait_ms);
    rpc_fetch_limit(fetch);

    rpc_ref(rpc); /* the stream may end within the call */
    int rc = rpc_broker(api)->fetch(api->broker.self, &fetch->call, &err);
    if (rc != STI_OK) {
        rpc_stream_end(fetch->rpc, rc, &err);
    } else {
        /* This round may be over already, and the next one may have begun. If not, act on a close
         * or a drain that came too early to cancel it. */
        pthread_mutex_lock(&rpc->mu);
        if (fetch->round == round && !fetch->has_response) {
            rpc->with_broker = true;
            if (rpc->closed || atomic_load(&api->draining)) {
                rpc_fetch_cancel(rpc);
            }
        }
        pthread_mutex_unlock(&rpc->mu);
    }

    rpc_unref(rpc);
}

void rpc_fetch_stream_closed(struct rpc_call *rpc)
{
    struct rpc_fetch *fetch = rpc->state;
    if (fetch == NULL) { /* its request was refused */
        return;
    }

    rpc_fetch_stream_drain(rpc);

    pthread_mutex_lock(&rpc->mu);
    bool writing = fetch->writing;
    fetch->writing = false;
    pthread_mutex_unlock(&rpc->mu);

    if (writing) { /* rpc_sent will not come any more */
        rpc_stream_end(fetch->rpc, STI_E_CANCELLED, NULL);
    }
}

void rpc_fetch_stream_drain(struct rpc_call *rpc)
{
    pthread_mutex_lock(&rpc->mu);
    rpc_fetch_cancel(rpc);
    end_pause(rpc->state);
    pthread_mutex_unlock(&rpc->mu);
}

/* Put the partitions of the request into a watch, which lasts as long as the call.
 * @return false if memory has run out */
static bool watch_partitions(struct rpc_fetch *fetch)
{
    struct rpc_api *api = fetch->rpc->api;
    struct sti_watch *watch = rpc_broker(api)->watch_open(api->broker.self);

    fetch->call.watch = fetch->rpc->watch = watch;
    fetch->partitions_left = fetch->call.row_count;
    if (watch == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < fetch->partitions_left; i++) {
        int rc = rpc_broker(api)->watch_update(api->broker.self, watch, &fetch->partitions[i]);
        if (rc != STI_OK) {
            return false;
        }
    }
    return true;
}

void rpc_fetch_stream_handle(struct rpc_call *rpc)
{
    struct rpc_fetch *fetch = rpc_fetch_new(rpc, RPC_STREAM_BYTES, on_fetched);
    if (fetch == NULL) {
        rpc_unref(rpc);
        return;
    }

    /* Each round overwrites the limits in `call`, so keep those of the request. */
    fetch->streamed = true;
    fetch->min_bytes = fetch->call.min_bytes;
    fetch->wait_ms = fetch->call.max_wait_ms == 0 ? RPC_STREAM_WAIT_MS : fetch->call.max_wait_ms;

    /* A stream counts as one waiting fetch for as long as it is open. */
    struct sti_err err;
    sti_err_clear(&err);
    if (rpc_client_wait(rpc, &err) != STI_OK) {
        rpc_stream_end(rpc, STI_E_THROTTLED, &err);
        return;
    }

    if (!watch_partitions(fetch)) {
        rpc_stream_end(rpc, sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a stream"), &err);
        return;
    }

    rpc_delayed_add(rpc);
    rpc->wire->open(rpc);
    begin(fetch);
}
