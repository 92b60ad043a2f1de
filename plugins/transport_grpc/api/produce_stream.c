/* produce_stream.c -- ProduceStream: many requests under way on one call, answered cumulatively.
 *
 *     received -> queued -> [one runner: decode, encode records, admission, numbers] -> with the
 *     broker -> done (any thread) -> answered -> one message at a time -> written
 *
 * Order. Messages are queued in the order in which they were read, and one runner at a time takes
 * them from the queue, so they reach the broker in that order, whichever threads run it. A runner
 * that would have to wait (for room in the broker) or to work for long (encoding many records,
 * having a compressed batch checked) hands its role to the executor and leaves; `busy` stays set.
 *
 * Answers. While a message is being written the answers that come are only gathered; the next one
 * carries all of them. Those that come on a thread of the transport, because the broker answered at
 * once, wait for gsv_later: requests that have arrived together are answered together.
 *
 * Backpressure. A request counts from when it was read until its answer has been written, so a
 * client that does not read its answers is not read from. With as many as the option allows, with
 * two that wait for the runner, or while the broker has no room, nothing more is read.
 *
 * The end. `ended` is set by the client's half-close, a message that is not valid, drain, or the
 * loss of the call. What is with the broker is waited for, in any case; then `settle` sends the
 * status, once, and drops the stream's reference.
 */
#include <string.h>

#include "produce.h"
#include "stream_order.h"

enum { QUEUED_MAX = 2, RESPONSE_BYTES_MAX = 1 << 20 };

/* One request. */
struct item {
    struct stream *stream;
    struct item *next, *prev; /* of the list that it is on */
    struct net_arena arena;
    struct gsv_payload payload; /* until answered */
    struct gsv_produce *produce;
    struct gsv_batches batches;
    struct sti_request request;
    uint32_t retry_after_ms; /* the broker's word when it refuses the whole call */
    bool opened, encoded;
};

struct item_list {
    struct item *head, *tail;
};

struct stream {
    struct sti_task task; /* first: the runner, on the executor */
    struct gsv_rpc *rpc;
    struct sti_admit admit;
    struct item *current; /* that the runner left; only the runner looks */
    /* What follows: rpc->mu. */
    struct item_list queued, open, answered;
    uint32_t queued_count, answered_count;
    uint32_t count;         /* read, and answer not written */
    uint32_t writing_count; /* of them in the message under way */
    bool reading, busy, writing, ended, settled;
    int end_code;
    struct sti_err end_err;
    uint64_t last_id, last_answered, through;
    struct gsv_orders orders;
};

/* Where the runner is, and what it may do there. */
enum place {
    ON_ARRIVAL,  /* what takes no time */
    ON_EXECUTOR, /* encode many records */
    AT_TURN      /* there too, and have one compressed request checked: see produce.h */
};

static void run_from(struct stream *stream, enum place place);

/* ---- items ---- */

static void item_list_push(struct item_list *list, struct item *item)
{
    item->next = NULL;
    item->prev = list->tail;
    *(list->tail == NULL ? &list->head : &list->tail->next) = item;
    list->tail = item;
}

static void item_list_remove(struct item_list *list, struct item *item)
{
    *(item->prev == NULL ? &list->head : &item->prev->next) = item->next;
    *(item->next == NULL ? &list->tail : &item->next->prev) = item->prev;
}

static struct item *item_list_pop(struct item_list *list)
{
    struct item *item = list->head;
    if (item != NULL) {
        item_list_remove(list, item);
    }
    return item;
}

/* Takes the call's payload over. NULL when memory ran out; the payload is then gone. */
static struct item *item_new(struct stream *stream)
{
    struct gsv_rpc *rpc = stream->rpc;
    struct net_arena arena = {.blocks = NULL};
    struct item *item = net_arena_alloc(&arena, 1, sizeof *item);
    if (item == NULL) {
        gsv_payload_release(&rpc->payload);
        return NULL;
    }
    item->stream = stream;
    item->arena = arena; /* which holds the item itself */
    item->payload = rpc->payload;
    rpc->payload = (struct gsv_payload){.count = 0};
    item->request = rpc->request;
    item->request.received_us = sti_now_us(rpc->gsv->host);
    item->request.retry_after_ms = &item->retry_after_ms;
    return item;
}

/* The broker has let go of the bytes. */
static void item_release(struct item *item)
{
    gsv_payload_release(&item->payload);
    gsv_batches_free(&item->batches);
}

static void item_free(struct item *item)
{
    item_release(item);
    struct net_arena arena = item->arena;
    net_arena_fini(&arena);
}

/* ---- the end ---- */

/* Requests that no longer count. @locks rpc->mu held */
static void forget(struct stream *stream, uint32_t count)
{
    stream->count -= count;
    sti_metric_sub(stream->rpc->gsv->stream_requests, count);
}

/* @locks rpc->mu held */
static void drop_all(struct stream *stream, struct item_list *list, uint32_t *count)
{
    struct item *item;
    while ((item = item_list_pop(list)) != NULL) {
        item_free(item);
    }
    forget(stream, *count);
    *count = 0;
}

/* Read nothing more; end with `code` once all is answered. The first reason counts.
 * @locks rpc->mu held */
static void end_locked(struct stream *stream, int code, const struct sti_err *err)
{
    if (!stream->ended) {
        stream->ended = true;
        stream->end_code = code;
        if (err != NULL) {
            stream->end_err = *err;
        }
    }
}

/* End the call when nothing is left to do. Unlocks rpc->mu; the stream may be gone afterwards. */
static void settle_unlock(struct stream *stream)
{
    struct gsv_rpc *rpc = stream->rpc;
    bool settled = stream->ended && !stream->busy && !stream->writing && !stream->settled &&
                   stream->queued.head == NULL && stream->open.head == NULL &&
                   stream->answered.head == NULL;
    if (settled) {
        stream->settled = true;
        gsv_orders_fini(&stream->orders);
        if (rpc->closed) { /* nobody listens */
            gsv_metrics_count(rpc, STI_E_CANCELLED, 0);
        } else {
            gsv_rpc_finish(rpc, stream->end_code, &stream->end_err);
        }
    }
    pthread_mutex_unlock(&rpc->mu);
    if (settled) {
        gsv_unpark(rpc);
        gsv_rpc_unref(rpc);
    }
}

/* ---- reading ---- */

/* @locks rpc->mu held */
static void read_start(struct stream *stream)
{
    struct gsv_rpc *rpc = stream->rpc;
    if (!stream->reading && !stream->ended && stream->queued_count < QUEUED_MAX &&
        (int64_t)stream->count < rpc->gsv->conf->stream_requests_max) {
        stream->reading = true;
        rpc->gsv->wire->read(rpc);
    }
}

void gsv_produce_stream_received(struct gsv_rpc *rpc)
{
    struct stream *stream = rpc->state;
    struct sti_err err;
    int rc = rpc->payload.count == 0 ? STI_OK : gsv_context_recheck(rpc, &err);
    pthread_mutex_lock(&rpc->mu);
    stream->reading = false;
    if (rc != STI_OK) {
        end_locked(stream, rc, &err);
    }
    if (rpc->payload.count == 0 || stream->ended) { /* half-closed, or too late */
        gsv_payload_release(&rpc->payload);
        end_locked(stream, STI_OK, NULL);
        settle_unlock(stream);
        return;
    }
    sti_metric_add(gsv_metrics_of(rpc)->received_messages, 1);
    struct item *item = item_new(stream);
    if (item == NULL) {
        end_locked(stream, STI_E_NO_MEMORY, NULL);
    } else {
        item_list_push(&stream->queued, item);
        stream->queued_count++;
        stream->count++;
        sti_metric_add(rpc->gsv->stream_requests, 1);
    }
    read_start(stream);
    bool busy = stream->busy;
    stream->busy = true;
    if (busy) {
        settle_unlock(stream);
    } else {
        pthread_mutex_unlock(&rpc->mu);
        run_from(stream, ON_ARRIVAL);
    }
}

/* ---- answering ---- */

/* Results of the answered items, as many as fit in one message; at least one.
 * @return false: no memory */
static bool pack_answers(struct stream *stream, struct net_arena *arena, uint64_t through,
                         size_t *count, struct sti_slice *out)
{
    Streamit__V1__ProduceStreamResponse response = STREAMIT__V1__PRODUCE_STREAM_RESPONSE__INIT;
    Streamit__V1__ProduceStreamResult *results = net_arena_alloc(arena, *count, sizeof *results);
    response.results =
        (Streamit__V1__ProduceStreamResult **)net_arena_alloc(arena, *count, sizeof(void *));
    if (results == NULL || response.results == NULL) {
        return false;
    }
    size_t bytes = 0;
    struct item *item = stream->answered.head;
    for (; item != NULL && (response.n_results == 0 || bytes < RESPONSE_BYTES_MAX);
         item = item->next) {
        Streamit__V1__ProduceStreamResult *result = &results[response.n_results];
        streamit__v1__produce_stream_result__init(result);
        result->id = item->produce->id;
        result->n_partitions = item->produce->call.row_count;
        result->partitions = gsv_produce_results(stream->rpc, arena, &item->produce->call);
        if (result->partitions == NULL) {
            return false;
        }
        bytes += streamit__v1__produce_stream_result__get_packed_size(result);
        response.results[response.n_results++] = result;
    }
    for (; item != NULL; item = item->next) { /* what does not fit is not answered yet */
        through = item->produce->id - 1 < through ? item->produce->id - 1 : through;
    }
    *count = response.n_results;
    response.through = stream->through = through > stream->through ? through : stream->through;
    return gsv_pack(arena, &response.base, out);
}

/* Write what has been answered, unless a message is under way. @locks rpc->mu held */
static void write_start(struct stream *stream)
{
    struct gsv_rpc *rpc = stream->rpc;
    struct net_arena arena = {.blocks = NULL};
    struct sti_slice message;
    if (stream->writing || rpc->flush_listed || stream->answered.head == NULL) {
        return;
    }
    if (rpc->closed) {
        drop_all(stream, &stream->answered, &stream->answered_count);
        return;
    }
    size_t count = stream->answered_count;
    uint64_t through =
        stream->open.head != NULL ? stream->open.head->produce->id - 1 : stream->last_id;
    if (!pack_answers(stream, &arena, through, &count, &message) ||
        gsv_rpc_send(rpc, &message, 1) != STI_OK) {
        /* The client must not take for answered what it does not hear of. */
        net_arena_fini(&arena);
        drop_all(stream, &stream->answered, &stream->answered_count);
        stream->ended = false; /* UNAUTHENTICATED would say that they had no effect */
        end_locked(stream, STI_E_NO_MEMORY, NULL);
        return;
    }
    net_arena_fini(&arena);
    uint64_t now_us = sti_now_us(rpc->gsv->host);
    for (size_t i = 0; i < count; i++) {
        struct item *item = item_list_pop(&stream->answered);
        sti_histogram_record(gsv_metrics_of(rpc)->latency_us, now_us - item->request.received_us);
        item_free(item);
    }
    stream->answered_count -= (uint32_t)count;
    stream->writing_count = (uint32_t)count;
    stream->writing = true;
}

/* The message under way has left, or never will. @locks rpc->mu held */
static void written(struct stream *stream)
{
    if (stream->writing) {
        stream->writing = false;
        forget(stream, stream->writing_count);
    }
}

void gsv_produce_stream_sent(struct gsv_rpc *rpc)
{
    struct stream *stream = rpc->state;
    pthread_mutex_lock(&rpc->mu);
    written(stream);
    write_start(stream);
    read_start(stream);
    settle_unlock(stream);
}

/* @locks rpc->mu held */
static bool flush_later(struct gsv_rpc *rpc)
{
    rpc->flush_listed = rpc->gsv->wire->later(rpc);
    if (rpc->flush_listed) {
        gsv_rpc_ref(rpc);
    }
    return rpc->flush_listed;
}

static void on_produced(struct sti_produce *call)
{
    struct item *item = call->user;
    struct stream *stream = item->stream;
    struct gsv_rpc *rpc = stream->rpc;
    item_release(item);
    gsv_rpc_ref(rpc); /* another thread may settle the stream as soon as the lock is free */
    pthread_mutex_lock(&rpc->mu);
    gsv_orders_drop(item->produce);
    item_list_remove(&stream->open, item);
    item_list_push(&stream->answered, item);
    stream->answered_count++;
    if (stream->writing || rpc->flush_listed || !flush_later(rpc)) {
        write_start(stream);
    }
    settle_unlock(stream);
    gsv_rpc_unref(rpc);
}

void gsv_later(struct gsv_rpc *rpc)
{
    struct stream *stream = rpc->state;
    pthread_mutex_lock(&rpc->mu);
    rpc->flush_listed = false;
    write_start(stream);
    settle_unlock(stream);
    gsv_rpc_unref(rpc);
}

/* ---- the runner ---- */

/* What a request must be beyond a message that can be decoded. @locks rpc->mu held */
static int check_numbers(const struct stream *stream, const struct gsv_produce *produce,
                         struct sti_err *err)
{
    unsigned long long id = produce->id, answered = produce->answered;
    if (id <= stream->last_id) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "ProduceStreamRequest.id: %llu after %llu; ids must increase, and cannot be 0", id,
            (unsigned long long)stream->last_id);
    }
    if (answered > stream->through) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ProduceStreamRequest.answered: %llu, but the last response was %llu",
                           answered, (unsigned long long)stream->through);
    }
    if (answered < stream->last_answered) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ProduceStreamRequest.answered: %llu after %llu; it cannot decrease",
                           answered, (unsigned long long)stream->last_answered);
    }
    return STI_OK;
}

static int decode(struct stream *stream, struct item *item, struct sti_err *err)
{
    struct gsv_rpc *rpc = stream->rpc;
    const struct gsv_conf *conf = rpc->gsv->conf;
    int rc = gsv_produce_read(rpc->gsv, &item->arena, GSV_PRODUCE_STREAMED, &item->payload,
                              &item->produce, err);
    if (rc != STI_OK) {
        return rc;
    }
    item->produce->call.request = &item->request;
    item->produce->call.done = on_produced;
    item->produce->call.user = item;
    pthread_mutex_lock(&rpc->mu);
    rc = check_numbers(stream, item->produce, err);
    if (rc == STI_OK) {
        rc = gsv_orders_take(&stream->orders, item->produce, (size_t)conf->stream_partitions_max,
                             err);
    }
    if (rc == STI_OK) {
        stream->last_id = item->produce->id;
        stream->last_answered = item->produce->answered;
        item_list_push(&stream->open, item);
        item->opened = true;
    }
    pthread_mutex_unlock(&rpc->mu);
    return rc;
}

/* The message ends the stream; it is not answered, nor is what was read behind it. */
static void refuse(struct stream *stream, struct item *item, int rc, const struct sti_err *err)
{
    struct gsv_rpc *rpc = stream->rpc;
    sti_metric_add(rpc->gsv->malformed, 1);
    pthread_mutex_lock(&rpc->mu);
    end_locked(stream, rc, err);
    if (item->opened) {
        gsv_orders_drop(item->produce);
        item_list_remove(&stream->open, item);
    }
    item_free(item);
    forget(stream, 1);
    drop_all(stream, &stream->queued, &stream->queued_count);
    pthread_mutex_unlock(&rpc->mu);
}

static void submit(struct stream *stream, struct item *item)
{
    struct gsv *gsv = stream->rpc->gsv;
    struct sti_produce *call = &item->produce->call;
    struct sti_err err;
    sti_err_clear(&err);
    int rc = gsv_broker(gsv)->produce(gsv->broker.self, call, &err);
    if (rc == STI_OK) {
        return; /* the item may be gone */
    }
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_produce_row *row = call->rows[i];
        row->status = rc;
        row->err = err;
        row->retry_after_ms = item->retry_after_ms;
    }
    on_produced(call);
}

/* Runs again on the executor, with the role of the runner. */
static void on_task(struct sti_task *task)
{
    run_from((struct stream *)(void *)task, ON_EXECUTOR);
}

static bool advance(struct stream *stream, struct item *item, enum place place);

static void on_turn(struct sti_task *task)
{
    struct stream *stream = (struct stream *)(void *)task;
    struct gsv_rpc *rpc = stream->rpc;
    struct item *item = stream->current;
    stream->current = NULL;
    gsv_rpc_ref(rpc); /* when the role is handed on, the stream may end at once */
    bool runs = advance(stream, item, AT_TURN);
    gsv_inflate_done(rpc->gsv);
    if (runs) {
        run_from(stream, ON_EXECUTOR);
    }
    gsv_rpc_unref(rpc);
}

/* Hand the role of the runner on, with `item`. */
static void hand_on(struct stream *stream, struct item *item, enum place place)
{
    const struct sti_host *host = stream->rpc->gsv->host;
    stream->current = item;
    stream->task.run = place == AT_TURN ? on_turn : on_task;
    if (place == AT_TURN) {
        gsv_inflate_post(stream->rpc->gsv, &stream->task);
    } else {
        host->post(host->ctx, &stream->task);
    }
}

static void on_room(struct sti_admit *admit)
{
    struct stream *stream =
        (struct stream *)(void *)((char *)admit - offsetof(struct stream, admit));
    hand_on(stream, stream->current, ON_EXECUTOR); /* not from within the broker's own answer */
}

/* Take one item as far as it goes. @return false: the role has been handed on */
static bool advance(struct stream *stream, struct item *item, enum place place)
{
    struct gsv *gsv = stream->rpc->gsv;
    enum place needed = ON_ARRIVAL;
    struct sti_err err;
    int rc = STI_OK;
    sti_err_clear(&err);
    if (item->produce == NULL) {
        rc = decode(stream, item, &err);
    }
    if (rc == STI_OK) {
        bool encodes = item->produce->record_bytes > GSV_INLINE_BYTES && !item->encoded;
        needed = item->produce->compressed ? AT_TURN : encodes ? ON_EXECUTOR : ON_ARRIVAL;
    }
    if (place < needed) {
        hand_on(stream, item, needed);
        return false;
    }
    if (rc == STI_OK && item->produce->record_bytes > 0 && !item->encoded) {
        rc =
            gsv_produce_encode(stream->rpc->gsv, &item->arena, item->produce, &item->batches, &err);
        item->encoded = true;
    }
    if (rc != STI_OK) {
        refuse(stream, item, rc, &err);
        return true;
    }
    stream->admit.bytes = sti_produce_cost(&item->produce->call);
    stream->admit.resume = on_room;
    stream->admit.request = &item->request;
    stream->current = item; /* on_room may come before admit returns */
    if (gsv_broker(gsv)->admit(gsv->broker.self, &stream->admit) != STI_OK) {
        return false;
    }
    stream->current = NULL;
    submit(stream, item);
    return true;
}

/* @param stream  its `busy` is the caller's */
static void run_from(struct stream *stream, enum place place)
{
    struct gsv_rpc *rpc = stream->rpc;
    struct item *item = stream->current;
    stream->current = NULL;
    for (;;) {
        if (item != NULL && !advance(stream, item, place)) {
            return;
        }
        pthread_mutex_lock(&rpc->mu);
        if (rpc->closed) {
            drop_all(stream, &stream->queued, &stream->queued_count);
        }
        item = item_list_pop(&stream->queued);
        if (item == NULL) {
            break;
        }
        stream->queued_count--;
        read_start(stream);
        pthread_mutex_unlock(&rpc->mu);
    }
    stream->busy = false;
    settle_unlock(stream);
}

/* ---- the call ---- */

void gsv_produce_stream_closed(struct gsv_rpc *rpc)
{
    struct stream *stream = rpc->state;
    if (stream == NULL) { /* it was refused */
        return;
    }
    pthread_mutex_lock(&rpc->mu);
    end_locked(stream, STI_E_CANCELLED, NULL);
    written(stream);
    drop_all(stream, &stream->answered, &stream->answered_count);
    settle_unlock(stream);
}

void gsv_produce_stream_drain(struct gsv_rpc *rpc)
{
    struct stream *stream = rpc->state;
    struct sti_err err;
    int rc = gsv_context_continues(rpc, &err);
    pthread_mutex_lock(&rpc->mu);
    end_locked(stream, rc, &err);
    settle_unlock(stream);
}

void gsv_produce_stream_handle(struct gsv_rpc *rpc)
{
    struct stream *stream = net_arena_alloc(&rpc->arena, 1, sizeof *stream);
    if (stream == NULL) {
        gsv_rpc_no_memory(rpc);
        gsv_rpc_unref(rpc);
        return;
    }
    stream->rpc = rpc;
    rpc->state = stream;
    gsv_park(rpc);
    rpc->gsv->wire->open(rpc);
    pthread_mutex_lock(&rpc->mu);
    read_start(stream);
    pthread_mutex_unlock(&rpc->mu);
    if (atomic_load(&rpc->gsv->draining)) { /* too late to be found in the list */
        gsv_produce_stream_drain(rpc);
    }
}
