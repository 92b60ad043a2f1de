/* consumer_stream.c -- receives batches, over one FetchStream for each leader, or several for
 * thousands of partitions.
 *
 *     closed -> connecting -> open -> ending -> closed
 *
 * The server pushes new batches of all partitions of the call. The consumer receives only while
 * less than prefetch_bytes is buffered, so flow control slows a server that is faster than the
 * application. A message without partitions is a heartbeat. A server that is silent for max_wait_ms
 * plus a second counts as failing, and the call is cancelled timeout_ms later.
 *
 * A partition that fails is retried without limit, and the application gets its error every
 * timeout_ms. Only the errors of should_stop end the retries (decisions/client.md#failures).
 */
#include "consumer.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    IMMEDIATE_RETRIES_MAX = 3, /* retries at a new leader without backoff; hints can form a loop */
    FAIR_SLICE_US = 100000,    /* the most that is added to the wait for a quota */
    SILENCE_US = 1000000       /* after max_wait_ms plus this time, look up the leader */
};

static void stream_update(struct fstream *s);

void consumer_pending_end(struct sti_consumer *c)
{
    STI_ASSERT_LOCKED(&c->mu);
    c->pending--;
    pthread_cond_broadcast(&c->cond);
    pthread_mutex_unlock(&c->mu);
}

static void consumer_timer_start(struct sti_consumer *c, struct client_timer *timer,
                                 uint64_t due_us)
{
    c->pending++;
    client_timer_start(c->client, timer, due_us);
}

static bool should_fetch(const struct reader *r)
{
    return !r->paused && !r->stopped && !r->backing_off && !r->removed && !r->consumer->closing;
}

void consumer_drop(struct reader *r, bool by_server)
{
    struct fstream *s = r->live ? r->stream : NULL;

    r->live = false;
    for (size_t i = 0; s != NULL && i < s->call_reader_count; i++) {
        if (s->call_readers[i] == r) {
            s->call_readers[i] = NULL;
            s->dirty = s->dirty || !by_server;
        }
    }
}

/* ---- failures ------------------------------------------------------------------------------ */

static void route_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_consumer *c = STI_CONTAINER_OF(timer, struct sti_consumer, route);
    (void)cancelled;

    pthread_mutex_lock(&c->mu);
    c->routing = false;
    consumer_route(c);
    consumer_pending_end(c);
}

static void reader_retry_fire(struct client_timer *timer, bool cancelled)
{
    struct reader *r = STI_CONTAINER_OF(timer, struct reader, retry);
    struct sti_consumer *c = r->consumer;
    (void)cancelled;

    pthread_mutex_lock(&c->mu);
    r->backing_off = false;

    if (r->removed) {
        free(r);
    } else if (!c->routing) {
        c->routing = true;
        c->route.fire = route_fire;
        consumer_timer_start(c, &c->route, client_now_us());
    }
    consumer_pending_end(c);
}

void consumer_retry(struct reader *r, uint64_t due_us, bool awaits_leader)
{
    if (!r->backing_off) {
        r->retry.fire = reader_retry_fire;
        r->retry.awaits_leader = awaits_leader;
        r->backing_off = true;
        consumer_timer_start(r->consumer, &r->retry, due_us);
    }
}

/* Return true if only the application can remove the cause of a failure. A group member does not
 * wait for that, because nobody else reads its partitions. */
static bool should_stop(const struct sti_consumer *c, const struct sti_err *err)
{
    if (client_may_retry(err->traits, true)) {
        return false;
    }

    switch (err->code) {
    case STI_E_UNKNOWN_TOPIC:
    case STI_E_UNKNOWN_PARTITION:
    case STI_E_OFFSET_OUT_OF_RANGE:
    case STI_E_DATA_LOSS:
    case STI_E_MESSAGE_TOO_LARGE:
    case STI_E_INVALID_ARGUMENT:
        return c->member == NULL;
    default:
        return false;
    }
}

bool consumer_outage_add(const struct sti_consumer *c, struct outage *outage, int code, bool urgent)
{
    uint64_t now = client_now_us(), next = now + (uint64_t)c->config.timeout_ms * 1000u;
    if (outage->since_us == 0) {
        *outage = (struct outage){.since_us = now, .report_due_us = next};
    }

    outage->code = code;
    bool due = (urgent && outage->reported != code) || now >= outage->report_due_us;
    if (due) {
        outage->report_due_us = next;
        outage->reported = code;
    }
    return due;
}

/* Report a failure to the application every timeout_ms. The first report comes at once if the
 * failure is not temporary, or if the server asks for a longer wait than that. Returns false if the
 * failure has stopped the partition. */
static bool reader_report(struct reader *r, const struct client_failure *failure)
{
    const struct sti_consumer *c = r->consumer;
    if (should_stop(c, &failure->err)) {
        consumer_stop(r, &failure->err);
        return false;
    }

    if (failure->over_quota) { /* only the group learns of it, as a cause of lag */
        (void)consumer_outage_add(c, &r->fetching, failure->err.code, false);
        r->fetching.report_due_us =
            client_due_us(c->config.timeout_ms) + failure->retry_after_ms * UINT64_C(1000);
        client_notify_throttled(c->client, failure);
        return true;
    }

    bool long_wait = failure->retry_after_ms >= c->config.timeout_ms;
    bool urgent = long_wait || !client_may_retry(failure->err.traits, true);
    if (consumer_outage_add(c, &r->fetching, failure->err.code, urgent)) {
        consumer_notice(r, &failure->err, !long_wait && failure->err.code == STI_E_THROTTLED);
    }

    return true;
}

static void reader_recovered(struct reader *r)
{
    r->failures = 0;
    r->fetching = (struct outage){.since_us = 0};
}

/* A wait that the server asks for is limited to backoff_max_ms, because its cause may be removed
 * earlier. That of a quota is not, because early retries count against request_percentage. */
static bool wait_is_honoured(const struct sti_client *client, const struct client_failure *failure)
{
    return failure->over_quota || failure->retry_after_ms <= client->config.backoff_max_ms;
}

/* Return the delay before the next fetch.
 * @param failures  at least 1 */
static uint64_t retry_wait_us(const struct sti_client *client, const struct client_failure *failure,
                              uint32_t failures)
{
    uint32_t asked_ms = failure->retry_after_ms;
    if (!client_may_retry(failure->err.traits, true) || !wait_is_honoured(client, failure)) {
        return client_backoff_us(client, CLIENT_BACKOFF_STEPS_ALL, 0);
    }
    if (failure->err.code == STI_E_THROTTLED && asked_ms >= client->config.backoff_min_ms) {
        /* Consumers that share a quota take turns: the one that was refused most often is first. */
        return (uint64_t)asked_ms * 1000u + FAIR_SLICE_US / failures;
    }

    return client_backoff_us(client, failures - 1, asked_ms) /
           (failure->err.code == STI_E_NOT_LEADER ? CLIENT_ELECTION_BACKOFF_DIVISOR : 1u);
}

/* Return the time for the retry of a partition. Each retry reopens a call with all its partitions,
 * so partitions with a similar backoff share one time. A turn at a quota is not moved. */
static uint64_t retry_due_us(const struct reader *r, const struct client_failure *failure)
{
    struct sti_consumer *c = r->consumer;
    uint64_t now = client_now_us(), wait_us = retry_wait_us(c->client, failure, r->failures);

    if (wait_is_honoured(c->client, failure) && failure->err.code == STI_E_THROTTLED) {
        return now + wait_us;
    }
    if (c->retry_due_us < now + wait_us / 3 || c->retry_due_us > now + wait_us * 3) {
        c->retry_due_us = now + wait_us;
    }
    return c->retry_due_us;
}

/* Handle an error in a response: retry the partition, or stop it. */
static void reader_failed(struct reader *r, const struct client_failure *failure)
{
    struct sti_consumer *c = r->consumer;

    consumer_drop(r, true);
    if (failure->err.code == STI_E_UNKNOWN_TOPIC) {
        atomic_store(&r->topic->outdated, true);
    }

    r->failures++;
    struct client_failure effective = *failure;
    bool gone =
        failure->err.code == STI_E_UNKNOWN_TOPIC || failure->err.code == STI_E_UNKNOWN_PARTITION;

    /* In a group, retry: the coordinator revokes the partitions of a deleted topic. */
    if ((gone && c->member != NULL) ||
        client_topic_leader_is_stale(r->topic, failure->err.code, r->topic_id)) {
        effective.err.traits |= STI_TRAIT_RETRIABLE;
    }
    if (!reader_report(r, &effective)) {
        return;
    }

    bool refresh = (failure->err.traits & STI_TRAIT_REFRESH) != 0;
    bool moved =
        refresh && client_topic_leader_moved(r->topic, r->partition, r->stream->conn, failure);
    bool at_once = moved && r->failures <= IMMEDIATE_RETRIES_MAX;
    consumer_retry(r, at_once ? 0 : retry_due_us(r, &effective), refresh);
}

/* Handle OFFSET_OUT_OF_RANGE in a group. If unread records were deleted, continue at the start of
 * the log. If the log has lost records that were read, and their leader epoch is not known,
 * continue at its end. Returns false if neither applies, or memory runs out. */
static bool reader_reset_offset(struct reader *r, const struct client_fetch_partition *part)
{
    struct sti_consumer *c = r->consumer;
    if (c->member == NULL || part->failure.err.code != STI_E_OFFSET_OUT_OF_RANGE) {
        return false;
    }

    int64_t end = part->high_watermark;
    bool moved = false;
    if (part->log_start > r->fetch_offset) {
        moved = consumer_skip(r, part->log_start);
    } else if (end >= 0 && end < r->fetch_offset) {
        moved = consumer_diverge(r, end, -1);
    }
    if (!moved) {
        return false;
    }

    consumer_drop(r, true);
    consumer_retry(r, 0, false);
    return true;
}

static void stream_retry_fire(struct client_timer *timer, bool cancelled)
{
    struct fstream *s = STI_CONTAINER_OF(timer, struct fstream, retry);
    struct sti_consumer *c = s->consumer;
    (void)cancelled;

    pthread_mutex_lock(&c->mu);
    s->backing_off = false;

    for (size_t i = 0; i < c->count; i++) {
        if (c->readers[i]->stream == s) {
            c->readers[i]->stream = NULL; /* the leader may have changed */
        }
    }

    consumer_route(c);
    consumer_pending_end(c);
}

/* Handle the failure of a stream: report it for its partitions, and schedule a retry. */
static void stream_failed(struct fstream *s, const struct client_failure *failure)
{
    struct sti_consumer *c = s->consumer;
    const struct client_topic *refreshed = NULL;
    for (size_t i = 0; i < c->count; i++) {
        struct reader *r = c->readers[i];
        if (r->stream != s || !should_fetch(r)) {
            continue;
        }
        if (r->fetching.since_us == 0) {
            s->failures = 0; /* its earlier failures belong to another outage */
        }

        if (reader_report(r, failure) && r->topic != refreshed) {
            refreshed = r->topic;
            client_topic_refresh_start(r->topic);
        }
    }

    s->failures++;
    s->retry.fire = stream_retry_fire;
    s->retry.awaits_leader = true;
    s->backing_off = true;
    consumer_timer_start(c, &s->retry,
                         client_now_us() + retry_wait_us(c->client, failure, s->failures));
}

/* ---- receiving ------------------------------------------------------------------------------- */

/* Find the reader of a partition, or return NULL if it was dropped. Partitions arrive in the order
 * of the request, so the search starts after the previous match. */
static struct reader *call_reader_find(struct fstream *s, const struct client_fetch_partition *part)
{
    for (size_t i = 0; i < s->call_reader_count; i++) {
        size_t at = (s->call_reader_pos + i) % s->call_reader_count;
        struct reader *r = s->call_readers[at];
        if (r != NULL && r->partition == part->partition &&
            strcmp(r->topic->name, part->topic) == 0) {
            s->call_reader_pos = at + 1;
            return r;
        }
    }
    return NULL;
}

/* Return the offset after these batches, and set the epoch of the last one. The scan stops at a
 * malformed or misplaced batch, which the poll later reports. */
static int64_t offset_after(struct client_cursor at, int64_t offset, int32_t *epoch)
{
    struct sti_batch_header header;

    for (bool first = true;
         consumer_header(&at, &header, NULL) == STI_OK && consumer_follows(&header, offset, first);
         first = false) {
        offset = sti_batch_last_offset(&header) + 1;
        *epoch = header.leader_epoch;
        (void)client_cursor_skip(&at, (size_t)header.total_len);
    }
    return offset;
}

struct fetch_context {
    struct fstream *s;
    struct message *message;
};

/* Queue one partition of a response.
 * @locks consumer->mu held */
static void partition_take(void *arg, struct client_fetch_partition *part)
{
    struct fetch_context *fetch_context = arg;
    struct reader *r = call_reader_find(fetch_context->s, part);
    if (r == NULL || !r->live) {
        return;
    }

    if (part->has_error) {
        if (!reader_reset_offset(r, part)) {
            reader_failed(r, &part->failure);
        }
        return;
    }

    if (r->fetched_epoch < 0 && !part->diverging) {
        r->fetched_epoch = r->first_epoch = part->leader_epoch;
    }

    bool kept = !part->diverging || consumer_diverge(r, part->next_offset, part->diverging_epoch);
    size_t aborted_bytes = part->aborted_count * sizeof(struct sti_aborted);
    struct ready *ready = part->batches.left == 0 ? NULL : calloc(1, sizeof *ready + aborted_bytes);
    if (!kept || (ready == NULL && part->batches.left > 0)) {
        struct client_failure failure = {.retry_after_ms = 0};
        sti_err_set(&failure.err, STI_E_NO_MEMORY, "%s-%d: no memory for what came", part->topic,
                    part->partition);
        reader_failed(r, &failure); /* fetch it again after a backoff */
        free(ready);
        return;
    }

    if (ready == NULL) {
        return;
    }

    int64_t after = offset_after(part->batches, r->fetch_offset, &r->fetched_epoch);
    if (after == r->fetch_offset) {
        consumer_drop(r, false); /* the poll reports the unreadable batch */
        r->stopped = true;
    }

    r->fetch_offset = after;
    ready->message = fetch_context->message;
    ready->message->refs++;
    ready->batches = part->batches;
    ready->high_watermark = part->high_watermark;
    ready->buffered_bytes = part->batches.left + aborted_bytes;
    ready->aborted_count = part->aborted_count;
    client_decode_aborted(part, ready->aborted);
    consumer_ready_push(r, ready);
}

static void message_take(struct fstream *s, grpc_byte_buffer *buffer)
{
    struct message *message = calloc(1, sizeof *message);
    struct fetch_context fetch_context = {.s = s, .message = message};
    const grpc_slice_buffer *slices = &buffer->data.raw.slice_buffer;

    s->failures = 0;
    client_conn_record_status(s->conn, STI_OK);

    bool good = message != NULL;
    if (good) {
        message->buffer = buffer;
        message->refs = 1;
        s->call_reader_pos = 0;
        good = client_decode_fetch(client_cursor_make(slices->slices, slices->count),
                                   partition_take, &fetch_context);
    }

    /* The first message has the errors, so the partitions that remain in the call are served. */
    bool resumed = !s->has_response || s->silent_since_us != 0;
    for (size_t i = 0; good && resumed && i < s->call_reader_count; i++) {
        if (s->call_readers[i] != NULL) {
            reader_recovered(s->call_readers[i]);
        }
    }

    s->has_response = true;
    s->silent_since_us = 0;

    if (!good) {
        s->state = FSTREAM_ENDING;
        (void)grpc_call_cancel_with_status(s->call, GRPC_STATUS_INTERNAL,
                                           "the response cannot be understood", NULL);
    }

    if (message == NULL || --message->refs == 0) {
        grpc_byte_buffer_destroy(buffer);
        free(message);
    }
}

static void receive(struct fstream *s)
{
    grpc_op op = {.op = GRPC_OP_RECV_MESSAGE};

    op.data.recv_message.recv_message = &s->in;
    s->in = NULL;
    s->receiving = true;
    s->recv_since_us = client_now_us();
    s->ops++;

    if (client_batch_start(s->call, &op, 1, &s->recv_tag) != GRPC_CALL_OK) {
        abort(); /* gRPC fails here only on API misuse */
    }
}

void consumer_receive(struct sti_consumer *c)
{
    for (struct fstream *s = c->streams; s != NULL; s = s->next) {
        bool idle = s->state == FSTREAM_OPEN && !s->receiving && !s->has_status;
        if (idle && c->buffered_bytes < c->config.prefetch_bytes) {
            receive(s);
        }
    }
}

/* ---- a call -------------------------------------------------------------------------------- */

/* If the server has refused a call for its partitions_per_call_max, halve the size of later calls,
 * and return true. */
static bool calls_shrink(const struct fstream *s, const struct sti_err *err)
{
    struct sti_consumer *c = s->consumer;
    if (err->code != STI_E_RESOURCE_EXHAUSTED || s->call_reader_count < 2 ||
        strstr(err->msg, "FetchRequest.partitions") == NULL) {
        return false;
    }

    c->stream_readers_max = MIN(c->stream_readers_max, s->call_reader_count / 2);
    return true;
}

static struct client_failure silence_failure(const struct fstream *s)
{
    struct client_failure failure = {.retry_after_ms = 0};
    sti_err_set(&failure.err, STI_E_TIMED_OUT, "%.100s: the server does not respond",
                s->conn->address);
    return failure;
}

static void stream_ended(struct fstream *s)
{
    struct client_failure failure = {.retry_after_ms = 0};
    size_t trailer_len = 0;
    const uint8_t *trailer = client_trailer(&s->trailing, &trailer_len);
    bool cancel_expected = s->dirty || s->consumer->closing;

    if (s->overdue) {
        failure = silence_failure(s);
    } else {
        client_failure_from_status(&failure, s->conn->address, s->status,
                                   (const char *)GRPC_SLICE_START_PTR(s->details),
                                   GRPC_SLICE_LENGTH(s->details), trailer, trailer_len);
        client_auth_on_failure(&s->connect, &failure);
    }

    /* The consumer cancels the call itself to change its partitions, which is no failure. */
    bool cancelled = cancel_expected && s->status == GRPC_STATUS_CANCELLED;
    bool good = s->status == GRPC_STATUS_OK || failure.at_once || cancelled;
    if (!good) {
        good = calls_shrink(s, &failure.err);
    }

    grpc_metadata_array_destroy(&s->initial);
    grpc_metadata_array_destroy(&s->trailing);
    grpc_slice_unref(s->details);
    grpc_call_unref(s->call);
    s->call = NULL;

    for (size_t i = 0; i < s->call_reader_count; i++) {
        if (s->call_readers[i] != NULL) {
            s->call_readers[i]->live = false;
        }
    }

    free(s->call_readers);
    s->call_readers = NULL;
    s->call_reader_count = 0;
    s->state = FSTREAM_CLOSED;
    s->dirty = false;

    if (!good && !s->consumer->closing) {
        client_conn_record_status(s->conn, failure.err.code);
        stream_failed(s, &failure);
    }
    consumer_route(s->consumer);
}

static void op_done(struct fstream *s)
{
    if (--s->ops == 0 && s->has_status) {
        stream_ended(s);
    }
    consumer_pending_end(s->consumer);
}

static void send_complete(struct client_tag *tag, bool ok)
{
    struct fstream *s = STI_CONTAINER_OF(tag, struct fstream, send_tag);
    (void)ok;

    grpc_byte_buffer_destroy(s->out);

    pthread_mutex_lock(&s->consumer->mu);
    s->consumer->pending++;
    op_done(s);
}

static void recv_complete(struct client_tag *tag, bool ok)
{
    struct fstream *s = STI_CONTAINER_OF(tag, struct fstream, recv_tag);
    struct sti_consumer *c = s->consumer;

    pthread_mutex_lock(&c->mu);
    c->pending++;
    grpc_byte_buffer *in = s->in;
    s->in = NULL;
    s->receiving = false;

    if (in != NULL && ok && s->state == FSTREAM_OPEN) {
        message_take(s, in);
        if (s->state == FSTREAM_OPEN && c->buffered_bytes < c->config.prefetch_bytes) {
            receive(s);
        }
        stream_update(s);
    } else if (in != NULL) {
        grpc_byte_buffer_destroy(in);
    }

    op_done(s);
}

static void status_complete(struct client_tag *tag, bool ok)
{
    struct fstream *s = STI_CONTAINER_OF(tag, struct fstream, status_tag);
    (void)ok;

    pthread_mutex_lock(&s->consumer->mu);
    s->consumer->pending++;
    s->has_status = true;
    s->state = FSTREAM_ENDING;
    op_done(s);
}

/* Return true if a partition of the call has another leader. With `silent`, also start lookups. */
static bool leader_moved(const struct fstream *s, bool silent)
{
    static const struct client_failure no_hint;

    for (size_t i = 0; i < s->call_reader_count; i++) {
        const struct reader *r = s->call_readers[i];
        if (r != NULL &&
            client_topic_leader_moved(r->topic, r->partition, s->conn, silent ? &no_hint : NULL)) {
            return true;
        }
    }
    return false;
}

/* Return how long a server may take to accept a connection or to send a message. */
static uint64_t silence_max_us(const struct sti_consumer *c)
{
    return (uint64_t)c->config.max_wait_ms * 1000u + SILENCE_US;
}

/* Count the silence of a server as a failure of its partitions. */
static void stream_silent(struct fstream *s)
{
    struct client_failure failure = silence_failure(s);

    client_conn_record_status(s->conn, failure.err.code);
    for (size_t i = 0; i < s->call_reader_count; i++) {
        if (s->call_readers[i] != NULL) {
            (void)reader_report(s->call_readers[i], &failure);
        }
    }

    uint64_t now = client_now_us();
    if (s->silent_since_us == 0) {
        s->silent_since_us = now;
    }
    s->overdue = now - s->silent_since_us >= (uint64_t)s->consumer->config.timeout_ms * 1000u;
}

static void watch_arm(struct fstream *s, uint64_t now_us)
{
    struct sti_consumer *c = s->consumer;
    uint64_t due = (s->receiving ? s->recv_since_us : now_us) + silence_max_us(c);
    s->watching = true;
    s->watch.awaits_leader = true;
    consumer_timer_start(c, &s->watch, due > now_us ? due : now_us + SILENCE_US / 4);
}

/* Cancel the call if the server has been silent for too long, or a partition has a new leader. */
static void watch_fire(struct client_timer *timer, bool cancelled)
{
    struct fstream *s = STI_CONTAINER_OF(timer, struct fstream, watch);
    struct sti_consumer *c = s->consumer;
    uint64_t now = client_now_us();
    (void)cancelled;

    pthread_mutex_lock(&c->mu);
    s->watching = false;

    if (!c->closing && s->state == FSTREAM_OPEN) {
        bool silent = s->receiving && now >= s->recv_since_us + silence_max_us(c);
        if (silent) {
            stream_silent(s);
        }

        if (s->overdue || leader_moved(s, silent)) {
            s->dirty = s->dirty || !s->overdue;
            s->state = FSTREAM_ENDING;
            (void)grpc_call_cancel(s->call, NULL);
        } else {
            watch_arm(s, now);
        }
    }

    consumer_pending_end(c);
}

/* Build the request for all active partitions of this stream. Returns NULL if there are none, or
 * memory runs out. */
static grpc_byte_buffer *request_make(struct fstream *s)
{
    static const uint8_t no_id[16];
    struct sti_consumer *c = s->consumer;
    Streamit__V1__FetchRequest request = STREAMIT__V1__FETCH_REQUEST__INIT;
    Streamit__V1__FetchPartition *parts = calloc(c->count + 1, sizeof *parts);
    Streamit__V1__FetchPartition **pointers = calloc(c->count + 1, sizeof(void *));

    s->call_readers = calloc(c->count + 1, sizeof(void *));
    s->call_reader_count = 0;
    grpc_byte_buffer *out = NULL;

    bool allocated = parts != NULL && pointers != NULL && s->call_readers != NULL;
    for (size_t i = 0; allocated && i < c->count; i++) {
        struct reader *r = c->readers[i];
        if (r->stream != s || !should_fetch(r)) {
            continue;
        }

        Streamit__V1__FetchPartition *part = &parts[s->call_reader_count];
        streamit__v1__fetch_partition__init(part);
        part->topic = r->topic->name;
        part->partition = r->partition;
        part->offset = r->fetch_offset;
        part->max_bytes = c->config.fetch_bytes;

        if (memcmp(r->topic_id, no_id, sizeof no_id) != 0) {
            part->topic_id = (ProtobufCBinaryData){.len = sizeof r->topic_id, .data = r->topic_id};
        }

        part->known_last_epoch_case = STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
        part->last_epoch = r->fetched_epoch; /* -1: the response has the epoch */
        pointers[s->call_reader_count] = part;
        s->call_readers[s->call_reader_count++] = r;
        r->live = true;
    }

    if (s->call_reader_count > 0) {
        request.max_wait_ms = c->config.max_wait_ms;
        request.min_bytes = 1;
        request.read_committed = !c->config.read_uncommitted;
        request.max_bytes = c->config.fetch_bytes;
        request.n_partitions = s->call_reader_count;
        request.partitions = pointers;
        out = client_pack(&request.base);
    } else {
        free(s->call_readers);
        s->call_readers = NULL;
    }

    free(parts);
    free(pointers);
    return out;
}

static void stream_start(struct fstream *s)
{
    grpc_op send[3] = {{.op = GRPC_OP_SEND_INITIAL_METADATA},
                       {.op = GRPC_OP_SEND_MESSAGE},
                       {.op = GRPC_OP_SEND_CLOSE_FROM_CLIENT}};
    grpc_op recv[2] = {{.op = GRPC_OP_RECV_INITIAL_METADATA}, {.op = GRPC_OP_RECV_MESSAGE}};
    grpc_op status = {.op = GRPC_OP_RECV_STATUS_ON_CLIENT};

    s->state = FSTREAM_CLOSED;
    s->dirty = false;

    s->out = request_make(s);
    if (s->out == NULL) {
        return;
    }

    s->state = FSTREAM_OPEN;
    s->has_status = s->overdue = s->has_response = false;
    s->silent_since_us = 0;
    s->in = NULL;
    s->details = grpc_empty_slice();
    s->status = GRPC_STATUS_UNKNOWN;
    grpc_metadata_array_init(&s->initial);
    grpc_metadata_array_init(&s->trailing);
    s->call =
        client_connect_call(&s->connect, CLIENT_FETCH_STREAM, gpr_inf_future(GPR_CLOCK_MONOTONIC));
    send[0].data.send_initial_metadata.count = client_metadata(s->metadata, &s->connect);
    send[0].data.send_initial_metadata.metadata = s->metadata;
    send[1].data.send_message.send_message = s->out;
    recv[0].data.recv_initial_metadata.recv_initial_metadata = &s->initial;
    recv[1].data.recv_message.recv_message = &s->in;
    status.data.recv_status_on_client.trailing_metadata = &s->trailing;
    status.data.recv_status_on_client.status = &s->status;
    status.data.recv_status_on_client.status_details = &s->details;
    s->ops = 3;
    s->receiving = true;
    s->recv_since_us = client_now_us();

    if (client_batch_start(s->call, send, 3, &s->send_tag) != GRPC_CALL_OK ||
        client_batch_start(s->call, recv, 2, &s->recv_tag) != GRPC_CALL_OK ||
        client_batch_start(s->call, &status, 1, &s->status_tag) != GRPC_CALL_OK) {
        abort(); /* gRPC fails here only on API misuse */
    }
    if (!s->watching) {
        watch_arm(s, s->recv_since_us);
    }
}

static void stream_connected(struct client_connect *connect, const struct client_failure *failure)
{
    struct fstream *s = STI_CONTAINER_OF(connect, struct fstream, connect);
    struct sti_consumer *c = s->consumer;

    pthread_mutex_lock(&c->mu);
    if (failure != NULL && !c->closing) {
        s->state = FSTREAM_CLOSED;
        stream_failed(s, failure);
    } else {
        stream_start(s);
    }
    consumer_pending_end(c);
}

/* Cancel or open the call of a stream whose partitions have changed. */
static void stream_update(struct fstream *s)
{
    struct sti_consumer *c = s->consumer;

    if (!s->dirty) {
        return;
    }

    /* The partitions of a call are fixed, so a change needs a new call. */
    if (s->state == FSTREAM_OPEN) {
        s->state = FSTREAM_ENDING;
        (void)grpc_call_cancel(s->call, NULL);
    } else if (s->state == FSTREAM_CLOSED && !s->backing_off && !c->closing) {
        s->state = FSTREAM_CONNECTING;
        c->pending++;
        pthread_mutex_unlock(&c->mu);
        client_connect_start(
            &s->connect, s->conn,
            MIN(client_due_us(c->config.timeout_ms), client_now_us() + silence_max_us(c)));
        pthread_mutex_lock(&c->mu);
    }
}

/* Find or create a stream to a server that has room for a partition. Returns NULL if memory runs
 * out. */
static struct fstream *stream_get(struct sti_consumer *c, struct client_conn *conn)
{
    struct fstream *s = c->streams;
    while (s != NULL && (s->conn != conn || s->reader_count >= c->stream_readers_max)) {
        s = s->next;
    }

    if (s != NULL || conn == NULL) {
        return s;
    }

    s = calloc(1, sizeof *s);
    if (s == NULL) {
        return NULL;
    }

    s->consumer = c;
    s->conn = conn;
    s->watch.fire = watch_fire;
    s->connect.done = stream_connected;
    s->send_tag.complete = send_complete;
    s->recv_tag.complete = recv_complete;
    s->status_tag.complete = status_complete;

    s->next = c->streams;
    c->streams = s;
    return s;
}

/* Attach a partition to a stream to its leader, unless it has one that is not overfull. */
static void reader_attach(struct reader *r)
{
    struct sti_consumer *c = r->consumer;
    struct fstream *s = r->stream;
    uint32_t version = atomic_load(&r->topic->version);
    struct client_conn *leader =
        s != NULL && r->version == version ? s->conn : client_topic_leader(r->topic, r->partition);

    r->version = version;
    if (s != NULL && s->conn == leader && s->reader_count <= c->stream_readers_max) {
        return;
    }
    if (s != NULL) {
        s->reader_count--;
    }

    r->stream = stream_get(c, leader);
    if (r->stream != NULL) {
        r->stream->reader_count++;
    }
}

void consumer_route(struct sti_consumer *c)
{
    STI_ASSERT_LOCKED(&c->mu);

    for (struct fstream *s = c->streams; s != NULL; s = s->next) {
        s->reader_count = 0;
    }

    for (size_t i = 0; i < c->count; i++) {
        if (c->readers[i]->stream != NULL) {
            c->readers[i]->stream->reader_count++;
        }
    }

    for (size_t i = 0; i < c->count; i++) {
        struct reader *r = c->readers[i];
        if (r->live && !should_fetch(r)) {
            consumer_drop(r, false);
        } else if (!r->live && should_fetch(r)) {
            reader_attach(r);
            if (r->stream != NULL) {
                r->stream->dirty = true;
            }
        }
    }

    for (struct fstream *s = c->streams; s != NULL; s = s->next) {
        stream_update(s);
    }
}

void consumer_streams_close(struct sti_consumer *c)
{
    c->closing = true;
    for (struct fstream *s = c->streams; s != NULL; s = s->next) {
        if (s->call != NULL) {
            (void)grpc_call_cancel(s->call, NULL);
        }
        if (s->backing_off) {
            client_timer_cancel(c->client, &s->retry);
        }
        if (s->watching) {
            client_timer_cancel(c->client, &s->watch);
        }
    }

    for (size_t i = 0; i < c->count; i++) {
        if (c->readers[i]->backing_off) {
            client_timer_cancel(c->client, &c->readers[i]->retry);
        }
    }

    for (;;) {
        bool calls = false;
        for (const struct fstream *s = c->streams; s != NULL; s = s->next) {
            calls = calls || s->call != NULL;
        }

        if (!calls && c->pending == 0) {
            break;
        }
        pthread_cond_wait(&c->cond, &c->mu);
    }

    while (c->streams != NULL) {
        struct fstream *s = c->streams;
        c->streams = s->next;
        free(s);
    }
}
