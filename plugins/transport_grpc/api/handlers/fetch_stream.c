/* fetch_stream.c -- FetchStream: repeated fetches, each of which becomes one message.
 *
 *     fetch -> done -> [decode] -> message -> written -> fetch ...
 *
 * The steps never overlap, so a client that does not read pins only one message. A row is sent if
 * it has records, an error, or a diverging offset. After max_wait_ms without such a row, an empty
 * message shows that the stream is alive. An error ends the fetching of its partition. After
 * THROTTLED the stream waits and retries by itself, unless the wait is longer than max_wait_ms;
 * then the client gets the error.
 *
 * The rows are in a watch of the broker. So a round has only the rows with changes, and they take
 * turns: a partition with much data does not starve the others.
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

/* Turn a THROTTLED row into a pause of the stream. If the pause is longer than the stream may be
 * silent, the row keeps its error, so that the client learns the reason. */
static void throttle(struct rpc_fetch *fetch, struct sti_fetch_row *row)
{
    uint32_t ms = row->retry_after_ms == 0 ? RPC_RETRY_AFTER_MS : row->retry_after_ms;
    if (ms > fetch->wait_ms) {
        return;
    }

    fetch->pause_ms = MAX(fetch->pause_ms, ms);
    row->status = STI_OK;
    row->high_watermark = -1;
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

static void begin_in_turn(struct rpc_fetch *fetch)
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
        begin_in_turn(fetch);
    }
}

/* Start the next round after the pause. */
static void begin_later(struct rpc_fetch *fetch)
{
    struct rpc_call *rpc = fetch->rpc;
    const struct sti_host *host = rpc->api->host;
    uint64_t now_us = sti_now_us(host), due_us = now_us + (uint64_t)fetch->pause_ms * 1000u;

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
static void pause_cut(struct rpc_fetch *fetch)
{
    const struct sti_host *host = fetch->rpc->api->host;
    if (fetch->pausing && host->timer_cancel(host->ctx, &fetch->pause)) {
        fetch->pause = (struct sti_timer){.task.run = on_pause_over};
        host->timer_arm(host->ctx, &fetch->pause, 0);
    }
}

/* ---- a message ---- */

/* Advance each row past what was sent, and remove the rows that have an error. */
static void advance_rows(struct rpc_fetch *fetch, const struct rpc_fetch_out *outs, size_t count)
{
    struct rpc_api *api = fetch->rpc->api;
    for (size_t i = 0; i < count; i++) {
        struct sti_fetch_row *row = outs[i].data;
        bool moved = row->offset != outs[i].result.next_offset;
        row->offset = outs[i].result.next_offset;

        if (row->diverging_offset >= 0) {
            row->last_epoch = row->diverging_epoch;
        } else if (outs[i].last_epoch >= 0) {
            row->last_epoch = outs[i].last_epoch;
        } else if (row->last_epoch < 0) {
            row->last_epoch = row->current_leader_epoch;
        }

        if (row->status != STI_OK) {
            rpc_broker(api)->watch_remove(api->broker.self, fetch->call.watch, row);
            fetch->partitions_left--;
        } else if (moved) { /* only a new row can fail */
            (void)rpc_broker(api)->watch_update(api->broker.self, fetch->call.watch, row);
        }
    }
}

/* Move the rows that must be sent to the front. @return their number */
static size_t collect_updates(const struct rpc_fetch *fetch, struct rpc_fetch_out *outs,
                              struct rpc_fetch_out *updates, size_t count)
{
    size_t n = 0;
    for (size_t i = 0; i < count; i++) {
        if (outs[i].data->status != STI_OK || outs[i].data->slice_count > 0 ||
            outs[i].data->diverging_offset >= 0 ||
            (fetch->epochs_wanted && outs[i].data->last_epoch < 0 &&
             outs[i].data->current_leader_epoch >= 0) ||
            outs[i].records.len > 0) {
            updates[n++] = outs[i];
            outs[i].records = sti_slice_borrow(NULL, 0); /* moved */
        }
    }
    return n;
}

static int send_response(struct rpc_fetch *fetch, struct sti_slice *slices, size_t count)
{
    struct rpc_call *rpc = fetch->rpc;

    pthread_mutex_lock(&rpc->mu);
    fetch->writing = !rpc->closed;
    int rc = rpc_send(rpc, slices, count);
    fetch->writing = fetch->writing && rc == STI_OK;

    bool closed = rpc->closed; /* a closed call gets no rpc_sent */
    pthread_mutex_unlock(&rpc->mu);
    return closed ? STI_E_CANCELLED : rc;
}

/* Fetch the rows again after the client has read other responses. */
static void postpone_rows(struct rpc_fetch *fetch)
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
        if (rpc_fetch_charge(fetch, &message->arena, err) != STI_OK) {
            postpone_rows(fetch);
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
        const struct sti_fetch_row *row = message->outs[i].data;
        bytes += row->status != STI_OK ? strlen(row->topic) + strlen(row->err.msg) : 0;
    }
    return bytes <= ERROR_BYTES_FREE ? STI_OK : net_arena_check(&rpc->arena, bytes, err);
}

/* Send a filled message.
 * @param sent  out: false if there is nothing to send yet */
static int respond(struct rpc_fetch *fetch, struct rpc_fetch_message *message, bool *sent,
                   struct sti_err *err)
{
    struct rpc_fetch_out *outs = message->outs;
    bool progress = false;
    size_t count = message->count, slice_count = 0;
    struct rpc_fetch_out *updates = net_arena_alloc(&message->arena, count, sizeof *updates);
    int rc = STI_OK;

    if (updates == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }

    for (size_t i = 0; i < count; i++) {
        progress = progress || outs[i].result.next_offset != outs[i].data->offset;
    }

    size_t n = collect_updates(fetch, outs, updates, count);
    *sent = n > 0 || (!progress && fetch->pause_ms == 0) ||
            silence_ms(fetch, sti_now_us(fetch->rpc->api->host)) + fetch->pause_ms > fetch->wait_ms;
    fetch->silent_since_us = *sent ? 0 : fetch->silent_since_us;
    fetch->idle = n == 0 && !progress && !fetch->epochs_wanted;
    fetch->epochs_wanted = fetch->epochs_wanted && !*sent;

    struct sti_slice *slices =
        *sent ? rpc_fetch_encode(&message->arena, updates, n, &slice_count) : NULL;
    if (*sent && slices == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }
    if (rc == STI_OK) {
        advance_rows(fetch, outs, count);
    }

    rpc_fetch_out_free(updates, n);
    sti_fetch_release(&fetch->call);
    rpc_client_reduce_charge(fetch->rpc,
                             slices == NULL ? 0 : net_slices_weight(slices, slice_count));

    if (rc == STI_OK && *sent) { /* the next round may begin at once */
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
    int rc = rpc_fetch_resume(fetch) ? rpc_context_continues(rpc, &err) : STI_E_CANCELLED;
    if (rc == STI_OK) {
        rc = message_fill(fetch, &err);
    }

    if (rc == RPC_FOUND_LARGE) {
        rpc_fetch_post(fetch); /* on_step_task again */
        return;
    }

    struct rpc_fetch_message message = fetch->message; /* the next round may begin in `respond` */
    fetch->message = (struct rpc_fetch_message){.outs = NULL};

    if (rc == STI_OK) {
        rc = check_errors(rpc, &message, &err);
    }
    if (rc == STI_OK) {
        rc = respond(fetch, &message, &sent, &err);
    }

    rpc_fetch_out_free(message.outs, message.count);
    net_arena_fini(&message.arena);

    if (rc != STI_OK) {
        sti_fetch_release(&fetch->call);
        rpc_stream_end(fetch->rpc, rc, &err);
    } else if (!sent && fetch->pause_ms > 0) {
        begin_later(fetch);
    } else if (!sent) {
        begin_in_turn(fetch);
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
        postpone_rows(fetch);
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

    fetch->call.state[0] = fetch->call.state[1] = NULL;
    uint32_t wait_ms = fetch->epochs_wanted ? 0 : fetch->wait_ms;
    fetch->call.min_bytes = fetch->min_bytes;

    if (fetch->idle && fetch->wait_ms < RPC_IDLE_MS_MIN) {
        wait_ms = RPC_IDLE_MS_MIN;
        fetch->call.min_bytes = 1;
    }

    /* The arrival time is that of this round, not of the stream. */
    rpc->request.received_us = sti_now_us(api->host);
    uint64_t silent_ms = silence_ms(fetch, rpc->request.received_us);
    fetch->call.max_wait_ms = wait_ms - (uint32_t)MIN(silent_ms, wait_ms);
    rpc_fetch_limit(fetch);
    rpc_ref(rpc); /* the stream may end within the call */

    int rc = rpc_broker(api)->fetch(api->broker.self, &fetch->call, &err);
    if (rc != STI_OK) {
        rpc_stream_end(fetch->rpc, rc, &err);
    } else {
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
    pause_cut(rpc->state);
    pthread_mutex_unlock(&rpc->mu);
}

/* Put the rows of the request into a watch, which lasts as long as the call.
 * @return false if memory has run out */
static bool watch_rows(struct rpc_fetch *fetch)
{
    struct rpc_api *api = fetch->rpc->api;
    struct sti_watch *watch = rpc_broker(api)->watch_open(api->broker.self);

    fetch->call.watch = fetch->rpc->watch = watch;
    fetch->partitions_left = fetch->call.row_count;

    bool ok = watch != NULL;
    for (uint32_t i = 0; ok && i < fetch->partitions_left; i++) {
        ok =
            rpc_broker(api)->watch_update(api->broker.self, watch, &fetch->partitions[i]) == STI_OK;
    }
    return ok;
}

void rpc_fetch_stream_handle(struct rpc_call *rpc)
{
    struct rpc_fetch *fetch = rpc_fetch_new(rpc, RPC_STREAM_BYTES, on_fetched);
    struct sti_err err;

    if (fetch == NULL) {
        rpc_unref(rpc);
        return;
    }

    fetch->streamed = true;
    fetch->min_bytes = fetch->call.min_bytes;
    fetch->wait_ms = fetch->call.max_wait_ms == 0 ? RPC_STREAM_WAIT_MS : fetch->call.max_wait_ms;
    sti_err_clear(&err);

    if (rpc_client_wait(rpc, &err) != STI_OK) {
        rpc_stream_end(rpc, STI_E_THROTTLED, &err);
        return;
    }

    if (!watch_rows(fetch)) {
        rpc_stream_end(rpc, sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a stream"), &err);
        return;
    }

    rpc_delayed_add(rpc);
    rpc->wire->open(rpc);
    begin(fetch);
}
