/* producer_stream.c -- sends batches, over one ProduceStream for each leader.
 *
 *     closed -> connecting -> open -> ending -> closed
 *
 * A stream opens when a partition has a batch to send. It writes one message at a time. Partitions
 * that become ready meanwhile share the next message, with at most one batch each. Responses may
 * arrive in any order, and are matched by request id.
 *
 * When a stream ends, batches without a response fail with CONNECTION_LOST: their outcome is
 * unknown. After a failure to connect, nothing was sent. A server that ends a stream with
 * UNAUTHENTICATED has responded to every request that it has executed.
 */
#include "producer.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    MESSAGE_BYTES = 1 << 20,
    MESSAGE_BATCHES = 512,
    IN_FLIGHT_BASE_BYTES = 512 << 10, /* one full batch of the default size exceeds it */
    CLOSE_WAIT_MS = 1000,
    CONNECT_MS = 5000,   /* a name lookup can hang, and only a failure looks for another leader */
    SILENCE_US = 1000000 /* after this time without a response, look up the leader */
};

static void stream_pump(struct pstream *s);
static void stream_op_done(struct pstream *s);
static void stream_completed(struct pstream *s);
static void stream_release(struct pstream *s);

/* ---- choosing a stream ----------------------------------------------------------------------- */

static void stream_retry_fire(struct client_timer *timer, bool cancelled);
static void stream_connected(struct client_connect *connect, const struct client_failure *failure);
static void init_complete(struct client_tag *tag, bool ok);
static void send_complete(struct client_tag *tag, bool ok);
static void recv_complete(struct client_tag *tag, bool ok);
static void status_complete(struct client_tag *tag, bool ok);

/* Find or create the stream to a server. Returns NULL if memory runs out. */
static struct pstream *stream_get(struct sti_producer *producer, struct client_conn *conn)
{
    struct pstream *s = producer->streams;
    while (s != NULL && s->conn != conn) {
        s = s->next;
    }

    if (s != NULL || conn == NULL) {
        return s;
    }

    s = calloc(1, sizeof *s);
    if (s == NULL) {
        return NULL;
    }

    s->producer = producer;
    s->conn = conn;
    s->retry.fire = stream_retry_fire;
    s->retry.awaits_leader = true;
    s->connect.done = stream_connected;
    s->init_tag.complete = s->close_tag.complete = init_complete;
    s->send_tag.complete = send_complete;
    s->recv_tag.complete = recv_complete;
    s->status_tag.complete = status_complete;

    s->next = producer->streams;
    producer->streams = s;
    return s;
}

/* Return the stream of a partition, or NULL if memory runs out. To keep the order, the stream
 * changes only while the partition has nothing in flight. */
static struct pstream *stream_of(struct partition *part)
{
    struct client_topic *topic = part->topic->topic;
    uint32_t version = atomic_load(&topic->version);
    if (part->stream == NULL || (part->version != version && part->pending == 0)) {
        struct pstream *s =
            stream_get(part->topic->producer, client_topic_leader(topic, part->index));
        if (s != part->stream) {
            producer_restart_timeout(part, part->stream == NULL ? 0 : part->stream->progress_us);
            part->resume_id = 0; /* request ids apply only to the old stream */
        }

        part->stream = s;
        part->version = version;
    }
    return part->stream;
}

static void ready_push(struct pstream *s, struct partition *part)
{
    part->listed = true;
    part->ready_next = NULL;

    if (s->ready_tail != NULL) {
        s->ready_tail->ready_next = part;
    } else {
        s->ready = part;
    }
    s->ready_tail = part;
}

static struct partition *ready_pop(struct pstream *s)
{
    struct partition *part = s->ready;
    s->ready = part->ready_next;
    if (s->ready == NULL) {
        s->ready_tail = NULL;
    }

    part->listed = false;
    return part;
}

/* Return true if the partition may send a batch now. After a failure, only one batch is in flight
 * until one is stored. */
static bool may_send(struct partition *part)
{
    /* The server limits only a whole stream, and loosely, since one partition must not stop
     * others. */
    if (produce_window_is_full(&part->in_flight, IN_FLIGHT_BASE_BYTES)) {
        return false;
    }

    const struct sti_producer *producer = part->topic->producer;
    if (producer->stopped || part->failed || part->backing_off) {
        return false;
    }

    uint32_t in_flight_max = part->failures > 0 ? 1u : producer->config.max_in_flight;
    return part->pending < in_flight_max && producer_has_sendable(part) &&
           producer_can_assign_sequence(part);
}

struct pstream *producer_enlist(struct partition *part)
{
    if (part->listed || !may_send(part)) {
        return NULL; /* a listed partition is handled when its stream can write */
    }

    struct pstream *s = stream_of(part);
    if (s != NULL) {
        ready_push(s, part);
    }
    return s;
}

void producer_kick(struct partition *part)
{
    struct pstream *s = producer_enlist(part);
    if (s != NULL && !(s->handling_response && client_on_poll_thread(s->producer->client))) {
        stream_pump(s);
    }
}

void producer_pump(struct sti_producer *producer)
{
    for (struct pstream *s = producer->streams; s != NULL; s = s->next) {
        stream_pump(s);
    }
}

bool producer_in_flight(const struct sti_producer *producer)
{
    const struct pstream *s = producer->streams;
    while (s != NULL && s->requests == NULL) {
        s = s->next;
    }
    return s != NULL;
}

/* ---- opening ------------------------------------------------------------------------------- */

/* Route the partitions that wait for this stream again; their leader may have changed. */
static void stream_release(struct pstream *s)
{
    struct partition *list = s->ready;
    s->ready = s->ready_tail = NULL;

    /* The lock is kept until the list is used up: a send would link its partition elsewhere. */
    while (list != NULL) {
        struct partition *part = list;
        list = part->ready_next;
        part->listed = false;
        (void)producer_enlist(part);
    }

    producer_pump(s->producer);
}

static void stream_retry_fire(struct client_timer *timer, bool cancelled)
{
    struct pstream *s = STI_CONTAINER_OF(timer, struct pstream, retry);
    (void)cancelled;

    pthread_mutex_lock(&s->producer->mu);
    s->backing_off = false;
    s->not_before_us = 0;
    stream_release(s);
    producer_busy_end(s->producer);
}

/* Mark the stream as closed, and start its backoff. `failure` is NULL after a graceful close. */
static void stream_failed(struct pstream *s, const struct client_failure *failure)
{
    struct sti_client *client = s->producer->client;
    if (failure != NULL && failure->err.code == STI_E_UNAUTHENTICATED &&
        !client_may_retry(failure->err.traits, true)) {
        producer_fail_queued(s->producer, &failure->err); /* do not wait for the timeout */
    }

    s->state = PSTREAM_CLOSED;
    if (failure == NULL || failure->at_once) {
        return;
    }

    s->last = failure->err;
    s->elections = atomic_load(&client->elections);
    s->not_before_us =
        client_now_us() + client_backoff_us(client, s->failures++, failure->retry_after_ms);

    if (failure->over_quota) {
        s->progress_us = s->not_before_us; /* the delivery timeouts start again then */
        client_notify_throttled(client, failure);
    }

    for (struct partition *part = s->ready; part != NULL; part = part->ready_next) {
        if (part == s->ready || part->topic != s->ready->topic) {
            client_topic_refresh_start(part->topic->topic); /* the leader may have changed */
        }
    }
}

static void stream_ops(struct pstream *s)
{
    grpc_op init = {.op = GRPC_OP_SEND_INITIAL_METADATA};
    grpc_op recv[2] = {{.op = GRPC_OP_RECV_INITIAL_METADATA}, {.op = GRPC_OP_RECV_MESSAGE}};
    grpc_op status = {.op = GRPC_OP_RECV_STATUS_ON_CLIENT};

    init.data.send_initial_metadata.count = client_metadata(s->metadata, &s->connect);
    init.data.send_initial_metadata.metadata = s->metadata;
    recv[0].data.recv_initial_metadata.recv_initial_metadata = &s->initial;
    recv[1].data.recv_message.recv_message = &s->in;
    status.data.recv_status_on_client.trailing_metadata = &s->trailing;
    status.data.recv_status_on_client.status = &s->status;
    status.data.recv_status_on_client.status_details = &s->details;
    s->ops = 3;

    if (client_batch_start(s->call, &init, 1, &s->init_tag) != GRPC_CALL_OK ||
        client_batch_start(s->call, recv, 2, &s->recv_tag) != GRPC_CALL_OK ||
        client_batch_start(s->call, &status, 1, &s->status_tag) != GRPC_CALL_OK) {
        abort(); /* gRPC fails here only on API misuse */
    }
}

static void stream_connected(struct client_connect *connect, const struct client_failure *failure)
{
    struct pstream *s = STI_CONTAINER_OF(connect, struct pstream, connect);
    struct sti_producer *producer = s->producer;

    pthread_mutex_lock(&producer->mu);
    if (failure != NULL || producer->closing) {
        stream_failed(s, failure);
        stream_release(s); /* schedules a retry if the leader is unchanged */
    } else {
        s->state = PSTREAM_OPEN;
        s->has_status = s->sending = s->purged = s->has_response = false;
        s->receiving = true;
        s->opened_id = s->last_id;
        s->in = s->out = NULL;
        s->details = grpc_empty_slice();
        s->status = GRPC_STATUS_UNKNOWN;
        grpc_metadata_array_init(&s->initial);
        grpc_metadata_array_init(&s->trailing);
        s->call = client_connect_call(&s->connect, CLIENT_PRODUCE_STREAM,
                                      gpr_inf_future(GPR_CLOCK_MONOTONIC));
        stream_ops(s);
        stream_pump(s);
    }

    producer_busy_end(producer);
}

static void stream_open(struct pstream *s)
{
    struct sti_producer *producer = s->producer;
    if (s->backing_off || producer->closing) {
        return;
    }

    if (client_now_us() < s->not_before_us &&
        s->elections == atomic_load(&producer->client->elections)) {
        s->backing_off = true;
        producer_timer_start(producer, &s->retry, s->not_before_us);
        return;
    }

    s->state = PSTREAM_CONNECTING;
    producer->busy++;
    pthread_mutex_unlock(&producer->mu);

    client_connect_start(&s->connect, s->conn,
                         client_due_us(MIN(producer->config.delivery_timeout_ms, CONNECT_MS)));

    pthread_mutex_lock(&producer->mu);
}

/* ---- sending ------------------------------------------------------------------------------- */

static uint64_t stream_responded(const struct pstream *s)
{
    return s->requests == NULL ? s->last_id : s->requests->id - 1;
}

static uint64_t next_len(const struct partition *part)
{
    return part->queue.head != NULL ? part->queue.head->len
                                    : sti_batch_builder_len(part->open->builder);
}

/* Return true if a ready partition may add a batch to the next message. A partition that must wait
 * is queued again, on this stream or on that of its new leader. */
static bool can_join_request(struct pstream *s, struct partition *part)
{
    if (!may_send(part)) {
        return false; /* it is kicked when that changes */
    }

    struct pstream *to = part->pending == 0 ? stream_of(part) : s;
    if (to == NULL) {
        return false; /* out of memory: the next record or response tries again */
    }

    if (to != s) { /* the leader has moved */
        ready_push(to, part);
        s->producer->moved = true;
        return false;
    }

    if (part->resume_id > stream_responded(s)) {
        ready_push(s, part); /* it waits for an outstanding response */
        return false;
    }
    return true;
}

static void request_add(struct request *req, struct partition *part, uint64_t id)
{
    struct batch *b = producer_take(part);

    b->id = id;
    b->state = b->state == BATCH_READY ? BATCH_SENT : BATCH_FINISHING;
    part->resume_id = 0;
    part->pending++;
    batch_list_push(&part->sent, b);
    req->batches[req->count++] = b;
}

/* Collect the batches of the next message. Returns NULL if there are none, or memory runs out. */
static struct request *request_gather(struct pstream *s)
{
    uint64_t bytes = 0, most = MESSAGE_BYTES;
    struct partition *last = s->ready_tail; /* stop here: later entries were queued again */

    struct request *req = calloc(1, sizeof *req + MESSAGE_BATCHES * sizeof(struct batch *));
    for (bool more = req != NULL; more && req->count < MESSAGE_BATCHES;) {
        struct partition *part = ready_pop(s);
        more = part != last;

        if (!can_join_request(s, part)) {
            continue;
        }

        /* The whole message must stay within the smallest max.message.bytes of its topics. */
        uint64_t len = next_len(part) + CLIENT_PRODUCE_PARTITION_MAX;
        uint64_t limit = part->topic->message_bytes_max;

        most = MIN(most, limit);
        if (req->count > 0 && bytes + len > most) {
            ready_push(s, part);
            break;
        }

        request_add(req, part, s->last_id + 1);
        bytes += len;

        if (may_send(part)) {
            ready_push(s, part);
        }
    }

    if (req == NULL || req->count == 0) {
        free(req);
        return NULL;
    }

    req->id = ++s->last_id;
    req->since_us = client_now_us();

    if (s->requests_tail != NULL) {
        s->requests_tail->next = req;
    } else {
        s->requests = req;
    }

    s->requests_tail = req;
    return req;
}

/* Copy the header of a batch and add its sequence number. The batch itself must not change, because
 * gRPC may still refer to it from an earlier attempt. */
static size_t put_header(uint8_t to[STI_BATCH_HEADER_LEN], const struct batch *b)
{
    memcpy(to, b->data, STI_BATCH_HEADER_LEN);
    if (b->epoch >= 0) {
        sti_batch_number(to + STI_BATCH_PATCH_LEN, b->len, b->part->id, b->epoch, b->sequence);
    }
    if (producer_is_transactional(b->part->topic->producer)) {
        sti_batch_set_transactional(to + STI_BATCH_PATCH_LEN, b->len, true);
    }
    return STI_BATCH_HEADER_LEN;
}

/* Return the timeout for the server: until the latest delivery timeout of the batches. */
static uint32_t request_timeout_ms(const struct request *req)
{
    uint64_t now = client_now_us(), due = now;

    for (size_t i = 0; i < req->count; i++) {
        uint64_t mine = producer_batch_due_us(req->batches[i]);
        due = MAX(due, mine);
    }
    return (uint32_t)((due - now) / 1000u) + 1u;
}

/* Encode the message of a request whose batches are finished.
 * @locks none */
static grpc_byte_buffer *request_encode(const struct pstream *s, const struct request *req,
                                        uint64_t answered, uint32_t timeout_ms)
{
    static const int wire_acks[] = {[STI_PRODUCER_ACKS_QUORUM] = STREAMIT__V1__ACKS__ACKS_QUORUM,
                                    [STI_PRODUCER_ACKS_LEADER] = STREAMIT__V1__ACKS__ACKS_LEADER,
                                    [STI_PRODUCER_ACKS_NONE] = STREAMIT__V1__ACKS__ACKS_NONE};
    const struct sti_producer_config *config = &s->producer->config;
    uint8_t text[CLIENT_PRODUCE_HEAD_MAX + CLIENT_PRODUCE_PARTITION_MAX + STI_BATCH_HEADER_LEN];
    grpc_slice slices[2 * MESSAGE_BATCHES];
    size_t len, count = 0;
    struct client_produce_head head = {.id = req->id,
                                       .answered = answered,
                                       .acks = wire_acks[config->acks],
                                       .timeout_ms = timeout_ms,
                                       .replicas_min = config->replicas_min,
                                       .replicas_synced_min = config->replicas_synced_min};
    Streamit__V1__Transaction transaction = STREAMIT__V1__TRANSACTION__INIT;

    if (producer_is_transactional(s->producer)) {
        transaction.id = s->producer->transaction.id;
        transaction.producer_id = req->batches[0]->part->id;
        transaction.epoch = req->batches[0]->epoch;
        head.transaction = &transaction;
    }

    len = client_encode_produce_head(text, &head);
    for (size_t i = 0; i < req->count; i++) {
        struct batch *b = req->batches[i];
        len += client_encode_produce_partition(text + len, b->part->topic->topic->name,
                                               b->part->index, b->topic_id, b->len);
        len += put_header(text + len, b);
        slices[count++] = grpc_slice_from_copied_buffer((const char *)text, len);
        slices[count++] = producer_batch_slice(b);
        len = 0;
    }

    grpc_byte_buffer *out = grpc_raw_byte_buffer_create(slices, count);
    while (count > 0) {
        grpc_slice_unref(slices[--count]);
    }
    return out;
}

/* Finish the partial batches of a request, and fail those that cannot be finished. Returns false if
 * no batch remains.
 * @locks producer->mu held, released meanwhile */
static bool request_finish(struct pstream *s, struct request *req)
{
    size_t kept = 0, count = req->count;
    for (size_t i = 0; i < count; i++) {
        if (req->batches[i]->state == BATCH_FINISHING) {
            pthread_mutex_unlock(&s->producer->mu);
            producer_batch_finish(req->batches[i]);
            pthread_mutex_lock(&s->producer->mu);
        }
    }

    for (size_t i = 0; i < count; i++) {
        struct batch *b = req->batches[i];
        b->state = BATCH_SENT;

        if (b->sent_us == 0) {
            b->sent_us = req->since_us;
        }

        if (b->finish_status == STI_OK) {
            producer_assign_sequence(b);
            produce_window_enter(&b->part->in_flight, b->len, req->since_us);
            req->batches[kept++] = b;
        } else {
            struct partition *part = b->part;
            struct sti_err err = b->last;
            part->pending--;
            (void)batch_list_remove(&part->sent, b);
            producer_batch_end(b, NULL, &err);
            producer_resume(part);
        }
    }

    req->count = kept;
    return kept > 0;
}

static void request_unlink(struct pstream *s, struct request *req)
{
    struct request **at = &s->requests, *before = NULL;
    while (*at != req) {
        before = *at;
        at = &before->next;
    }

    *at = req->next;
    if (before == NULL && req->next != NULL) {
        req->next->since_us = client_now_us();
    }
    if (s->requests_tail == req) {
        s->requests_tail = before;
    }
}

/* Return true if the caller must call receive_start, because a response is due.
 *
 * gRPC acknowledges each message with a WINDOW_UPDATE, which leaves with the next request. A
 * receive that starts before that request sends the frame alone, and wakes the server once more. */
static bool receive_claim(struct pstream *s)
{
    if (s->receiving || s->requests == NULL) {
        return false;
    }

    s->receiving = true;
    s->ops++;
    return true;
}

/* @locks none */
static void receive_start(struct pstream *s)
{
    grpc_op op = {.op = GRPC_OP_RECV_MESSAGE, .data.recv_message.recv_message = &s->in};
    if (client_batch_start(s->call, &op, 1, &s->recv_tag) != GRPC_CALL_OK) {
        abort(); /* gRPC fails here only on API misuse */
    }
}

static void send_end(struct pstream *s)
{
    s->out = NULL;
    s->sending = false;
    stream_op_done(s);
}

/* Collect, finish and write one message. Returns false if there is nothing to send. */
static bool stream_write(struct pstream *s)
{
    struct sti_producer *producer = s->producer;
    uint64_t answered = stream_responded(s) > s->opened_id ? stream_responded(s) : 0;

    struct request *req = request_gather(s);
    if (req == NULL) {
        return false;
    }

    s->sending = true;
    s->ops++; /* keeps the call alive while the lock is released */

    if (!request_finish(s, req)) {
        request_unlink(s, req);
        free(req);
        s->last_id--; /* the id was not sent, and no later id was assigned meanwhile */
        send_end(s);
        return true;
    }

    uint32_t timeout_ms = request_timeout_ms(req);
    bool receives = receive_claim(s);
    pthread_mutex_unlock(&producer->mu);

    grpc_op op = {.op = GRPC_OP_SEND_MESSAGE};
    s->out = request_encode(s, req, answered, timeout_ms);
    op.data.send_message.send_message = s->out;

    if (client_batch_start(s->call, &op, 1, &s->send_tag) != GRPC_CALL_OK) {
        abort(); /* gRPC fails here only on API misuse */
    }
    if (receives) {
        receive_start(s);
    }

    pthread_mutex_lock(&producer->mu);
    return true;
}

/* Open the stream if necessary, and write the next message unless one is being written. */
static void stream_pump(struct pstream *s)
{
    STI_ASSERT_LOCKED(&s->producer->mu);
    struct sti_producer *producer = s->producer;

    producer->busy++;
    if (s->state == PSTREAM_CLOSED && s->ready != NULL) {
        stream_open(s);
    }

    while (s->state == PSTREAM_OPEN && !s->sending && s->ready != NULL) {
        if (!stream_write(s)) {
            break;
        }
    }

    while (producer->moved) {
        producer->moved = false;
        for (struct pstream *other = producer->streams; other != NULL; other = other->next) {
            stream_pump(other); /* also `s`: another thread may have moved a partition here */
        }
    }

    producer->busy--; /* no wakeup is needed: the caller is also busy */
}

static void init_complete(struct client_tag *tag, bool ok)
{
    (void)ok; /* a failure shows in the status */
    stream_completed(STI_CONTAINER_OF(tag, struct pstream, init_tag));
}

static void close_complete(struct client_tag *tag, bool ok)
{
    (void)ok;
    stream_completed(STI_CONTAINER_OF(tag, struct pstream, close_tag));
}

static void send_complete(struct client_tag *tag, bool ok)
{
    struct pstream *s = STI_CONTAINER_OF(tag, struct pstream, send_tag);
    (void)ok;

    grpc_byte_buffer_destroy(s->out);

    pthread_mutex_lock(&s->producer->mu);
    s->producer->busy++;
    send_end(s);
    stream_pump(s);
    producer_busy_end(s->producer);
}

/* ---- responses ------------------------------------------------------------------------------- */

/* Handle the results in a response. Returns false if they do not match the requests. */
static bool response_take(struct pstream *s, const Streamit__V1__ProduceStreamResponse *m)
{
    for (size_t i = 0; i < m->n_results; i++) {
        const Streamit__V1__ProduceStreamResult *result = m->results[i];
        struct request *req = s->requests;
        while (req != NULL && req->id < result->id) {
            req = req->next;
        }

        if (req == NULL || req->id != result->id || req->count != result->n_partitions) {
            return false;
        }

        request_unlink(s, req);
        s->failures = 0;
        s->has_response = true;

        for (size_t j = 0; j < req->count; j++) {
            producer_on_result(req->batches[j], result->partitions[j], NULL);
        }
        free(req);
    }

    return true;
}

/* Start a receive if a response is due. @locks producer->mu held, released meanwhile */
static void receive_next(struct pstream *s)
{
    if (receive_claim(s)) {
        pthread_mutex_unlock(&s->producer->mu);
        receive_start(s);
        pthread_mutex_lock(&s->producer->mu);
    }
}

static void recv_complete(struct client_tag *tag, bool ok)
{
    struct pstream *s = STI_CONTAINER_OF(tag, struct pstream, recv_tag);
    struct sti_producer *producer = s->producer;
    grpc_byte_buffer *in = s->in;
    Streamit__V1__ProduceStreamResponse *m = NULL;
    bool good = ok && in != NULL;

    s->in = NULL;
    if (good) {
        size_t len = 0;
        uint8_t *data = client_gather(in, &len);
        m = data == NULL ? NULL : streamit__v1__produce_stream_response__unpack(NULL, len, data);
        free(data);
    }

    if (in != NULL) {
        grpc_byte_buffer_destroy(in);
    }

    pthread_mutex_lock(&producer->mu);
    producer->busy++;

    if (good) {
        s->receiving = false;
        if (producer->outstanding == 1) {
            /* The application may wait for this report. An early WINDOW_UPDATE then helps, because
             * it wakes the server's CPU while the next request is built. */
            receive_next(s);
        }

        s->last_response_us = client_now_us();
        client_conn_record_status(s->conn, STI_OK);
        s->handling_response = true;
        bool understood = m != NULL && response_take(s, m);
        s->handling_response = false;

        if (!understood && s->state == PSTREAM_OPEN) {
            s->state = PSTREAM_ENDING;
            (void)grpc_call_cancel_with_status(s->call, GRPC_STATUS_INTERNAL,
                                               "the response cannot be understood", NULL);
        }

        stream_pump(s);
        receive_next(s);
    }

    stream_op_done(s);
    producer_busy_end(producer);

    if (m != NULL) {
        streamit__v1__produce_stream_response__free_unpacked(m, NULL);
    }
}

/* ---- servers that do not respond ------------------------------------------------------------- */

/* Check whether the partitions of a silent server have new leaders, and cancel the stream if so. A
 * paused or isolated server keeps its connections, so no error would reveal the change. */
static void stream_silent(struct pstream *s)
{
    static const struct client_failure no_hint;
    bool moved = false;

    client_conn_record_status(s->conn, STI_E_TIMED_OUT);
    for (const struct request *req = s->requests; req != NULL && !moved; req = req->next) {
        for (size_t i = 0; i < req->count && !moved; i++) {
            const struct partition *part = req->batches[i]->part;
            moved = client_topic_leader_moved(part->topic->topic, part->index, s->conn, &no_hint);
        }
    }

    if (moved) {
        producer_stream_cancel(s);
    }
}

static void silence_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_producer *producer = STI_CONTAINER_OF(timer, struct sti_producer, silence);
    (void)cancelled;

    pthread_mutex_lock(&producer->mu);
    producer->silence_armed = false;

    for (struct pstream *s = producer->streams; s != NULL && !producer->closing; s = s->next) {
        uint64_t since = s->requests == NULL ? UINT64_MAX : s->requests->since_us;
        since = MAX(since, s->last_response_us);
        if (s->state == PSTREAM_OPEN && since < client_now_us() - SILENCE_US) {
            stream_silent(s);
        } else if (s->state == PSTREAM_CONNECTING) {
            stream_release(s); /* there may be a new leader by now */
        }
    }

    if (producer->outstanding > 0) {
        producer_silence_watch(producer);
    }
    producer_busy_end(producer);
}

void producer_silence_watch(struct sti_producer *producer)
{
    if (!producer->silence_armed && !producer->closing &&
        atomic_load(&producer->client->conn_count) > 1) {
        producer->silence_armed = true;
        producer->silence.fire = silence_fire;
        producer->silence.awaits_leader = true;
        producer_timer_start(producer, &producer->silence, client_now_us() + SILENCE_US / 4);
    }
}

/* ---- the end of a stream ------------------------------------------------------------------- */

/* Get the error with which the stream has ended. */
static void stream_end_failure(struct pstream *s, struct client_failure *out)
{
    size_t trailer_len = 0;
    const uint8_t *trailer = client_trailer(&s->trailing, &trailer_len);

    client_failure_from_status(out, s->conn->address, s->status,
                               (const char *)GRPC_SLICE_START_PTR(s->details),
                               GRPC_SLICE_LENGTH(s->details), trailer, trailer_len);
    client_auth_on_failure(&s->connect, out);

    /* A listener drains its streams when a reload replaces it, and its successor is ready then. The
     * delay that every UNAVAILABLE asks for applies only if the next stream delivers no result. */
    if (s->has_response && out->has_response && out->err.code == STI_E_UNAVAILABLE) {
        out->at_once = true;
    }
    if (s->status == GRPC_STATUS_OK) {
        sti_err_set(&out->err, STI_E_CONNECTION_LOST, "%.100s: the server ended the stream",
                    s->conn->address);
    }
}

/* If the server has ended the stream with MESSAGE_TOO_LARGE, return the request that caused it: the
 * largest one, which has a single batch. Otherwise return NULL. */
static const struct request *too_large(const struct request *list, const struct sti_err *err)
{
    const struct request *largest = NULL;

    if (err->code == STI_E_MESSAGE_TOO_LARGE) {
        for (largest = list; list != NULL; list = list->next) {
            if (list->batches[0]->len > largest->batches[0]->len) {
                largest = list;
            }
        }
    }
    return largest;
}

/* Fail all requests of a stream that has ended. */
static void requests_fail(struct pstream *s, const struct client_failure *failure)
{
    struct request *list = s->requests;
    const struct request *refused = too_large(list, &failure->err);
    bool none_executed = failure->err.code == STI_E_UNAUTHENTICATED || failure->other_cluster;

    s->requests = s->requests_tail = NULL;
    while (list != NULL) {
        struct request *req = list;
        list = req->next;

        for (size_t i = 0; i < req->count; i++) {
            struct batch *b = req->batches[i];
            struct client_failure lost = *failure;

            if ((req == refused || none_executed) && !s->purged) {
                producer_on_result(b, NULL, &lost); /* the batch is known not to be stored */
                continue;
            }

            if (s->purged) {
                (void)sti_err_set(&lost.err, STI_E_CANCELLED,
                                  "%s-%d: cancelled while it was under way",
                                  b->part->topic->topic->name, b->part->index);
            } else if (failure->err.code != STI_E_PERMISSION_DENIED &&
                       failure->err.code != STI_E_UNSUPPORTED) {
                (void)sti_err_set(&lost.err, STI_E_CONNECTION_LOST,
                                  "%s-%d: no response, the records may be stored: %.150s",
                                  b->part->topic->topic->name, b->part->index, failure->err.msg);
            }

            lost.err.traits |= STI_TRAIT_INDEFINITE;
            producer_on_result(b, NULL, &lost);
        }
        free(req);
    }
}

static void stream_ended(struct pstream *s)
{
    struct client_failure failure;
    bool in_order = s->producer->closing && s->requests == NULL;

    stream_end_failure(s, &failure);
    if (!s->purged && !s->producer->closing) {
        client_conn_record_status(s->conn, failure.err.code);
    }

    grpc_call *call = s->call;
    s->call = NULL;
    grpc_metadata_array_destroy(&s->initial);
    grpc_metadata_array_destroy(&s->trailing);
    grpc_slice_unref(s->details);
    grpc_call_unref(call);

    /* The state CONNECTING keeps the stream from reopening while batches are reported. */
    s->state = PSTREAM_CONNECTING;
    requests_fail(s, &failure);
    stream_failed(s, in_order ? NULL : &failure);
    stream_release(s);
}

/* Count one completion. The stream ends with the last one after its status. */
static void stream_op_done(struct pstream *s)
{
    s->ops--;
    if (s->ops == 0 && s->has_status) {
        stream_ended(s);
    }
}

static void stream_completed(struct pstream *s)
{
    pthread_mutex_lock(&s->producer->mu);
    s->producer->busy++;
    stream_op_done(s);
    producer_busy_end(s->producer);
}

static void status_complete(struct client_tag *tag, bool ok)
{
    struct pstream *s = STI_CONTAINER_OF(tag, struct pstream, status_tag);
    (void)ok;

    pthread_mutex_lock(&s->producer->mu);
    s->has_status = true;
    s->state = PSTREAM_ENDING;
    pthread_mutex_unlock(&s->producer->mu);
    stream_completed(s);
}

void producer_stream_cancel(struct pstream *s)
{
    if (s->call != NULL && s->requests != NULL) {
        s->state = PSTREAM_ENDING;
        (void)grpc_call_cancel(s->call, NULL);
    }
}

void producer_streams_cancel(struct sti_producer *producer)
{
    for (struct pstream *s = producer->streams; s != NULL; s = s->next) {
        /* If the producer is closing, a message that is still being written is also purged. */
        s->purged = s->requests != NULL || producer->closing;
        producer_stream_cancel(s);
    }
}

static bool all_closed(const struct sti_producer *producer)
{
    for (const struct pstream *s = producer->streams; s != NULL; s = s->next) {
        if (s->call != NULL) {
            return false;
        }
    }
    return true;
}

/* Tell the servers that no more requests follow, on each stream that is not writing. */
static void streams_half_close(struct sti_producer *producer)
{
    for (struct pstream *s = producer->streams; s != NULL; s = s->next) {
        if (s->call != NULL && s->state == PSTREAM_OPEN && !s->sending) {
            grpc_op op = {.op = GRPC_OP_SEND_CLOSE_FROM_CLIENT};
            s->close_tag.complete = close_complete;
            s->state = PSTREAM_ENDING;
            s->ops++;
            if (client_batch_start(s->call, &op, 1, &s->close_tag) != GRPC_CALL_OK) {
                abort(); /* gRPC fails here only on API misuse */
            }
        }
    }
}

void producer_streams_close(struct sti_producer *producer)
{
    uint64_t due = client_due_us(CLOSE_WAIT_MS);

    for (struct pstream *s = producer->streams; s != NULL; s = s->next) {
        if (s->backing_off) {
            client_timer_cancel(producer->client, &s->retry);
        }
    }

    producer->waiting++;
    while (!all_closed(producer)) {
        /* This is repeated, because gRPC may report the end of a write after its response. */
        streams_half_close(producer);

        if (due != 0 && !client_cond_wait_until(&producer->changed, &producer->mu, due)) {
            for (struct pstream *s = producer->streams; s != NULL; s = s->next) {
                if (s->call != NULL) {
                    (void)grpc_call_cancel(s->call, NULL);
                }
            }
            due = 0;
        } else if (due == 0) {
            pthread_cond_wait(&producer->changed, &producer->mu);
        }
    }

    producer->waiting--;
}

void producer_streams_free(struct sti_producer *producer)
{
    while (producer->streams != NULL) {
        struct pstream *s = producer->streams;
        producer->streams = s->next;
        free(s);
    }
}
