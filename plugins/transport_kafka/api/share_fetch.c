/* share_fetch.c -- ShareFetch and ShareAcknowledge.
 *
 * Each request is one queue_call of the broker. ShareAcknowledge runs as a ShareFetch that asks for
 * no records, and its response is converted at the end. The session is used only on the loop.
 *
 * A response has the partitions that its request lists, and those with records or an error. Records
 * that do not get into a response go back to the broker, so their delivery does not count.
 *
 * BatchSize has no effect. It tells Kafka how to divide its state, and our locks are ranges of any
 * length.
 */
#include <stdlib.h>

#include "partitions.h"
#include "share_session.h"
#include "streamit/minmax.h"
#include "unread.h"

enum {
    MODE_BATCH_OPTIMIZED = 0,
    MODE_RECORD_LIMIT = 1,
    REFUSAL_PAUSE_MS = 100, /* Java opens a new session at once after an error */
    OPENING_WAIT_MS = 1000, /* see wait_ms_of */
    ITEM_BYTES = 512,       /* for a partition of the response, with its message and encoding */
    LOCK_BYTES = 48         /* likewise for a range of locks */
};

/* A partition of the request. */
struct share_partition {
    struct sti_queue_row base;
    const char *problem; /* why its acknowledgements are refused, or NULL */
};

/* An entry of the request, or a result of the call. The response merges those of one partition. */
struct item {
    const uint8_t *topic_id;
    int32_t partition;
    uint32_t fetched; /* the index of the result, if `requested` is NULL */
    const struct share_partition *requested;
};

struct share {
    struct kafka_share_fetch_request body;
    struct kafka_share_fetch_response response;
    struct sti_queue_call call;
    struct share_partition *partitions;
    uint32_t listed_count; /* the later entries are only forgotten, and get no response */
    uint32_t pause_ms;
    bool cancelled;   /* the connection ends, so the worker could not acknowledge new records */
    bool has_results; /* the records of the call are neither in the response nor returned */
    struct sti_slice *slices; /* of the response */
    uint32_t slice_count;
    struct net_unread unread; /* has a reference to its account */
};

static const char no_memory[] = "out of memory";

static void submit(struct kafka_request *request);

static bool is_fetch(const struct kafka_request *request)
{
    return request->api->schema == &kafka_schema_share_fetch;
}

/* ---- the response ---------------------------------------------------------------------------- */

/* Fill in the response of ShareAcknowledge. @return false if memory has run out */
static bool convert_response(struct kafka_request *request,
                             const struct kafka_share_fetch_response *from)
{
    struct kafka_share_acknowledge_response *response = request->response;

    *response = (struct kafka_share_acknowledge_response){
        .error_code = from->error_code,
        .error_message = from->error_message,
        .acquisition_lock_timeout_ms = from->acquisition_lock_timeout_ms,
        .node_endpoints = from->node_endpoints,
        .node_endpoints_count = from->node_endpoints_count,
        .responses_count = from->responses_count,
        .responses = kafka_alloc(request, from->responses_count, sizeof *response->responses)};
    if (response->responses == NULL) {
        return false;
    }

    for (uint32_t t = 0; t < from->responses_count; t++) {
        struct kafka_share_acknowledge_response_responses *out = &response->responses[t];
        memcpy(out->topic_id, from->responses[t].topic_id, KAFKA_UUID_LEN);
        out->partitions_count = from->responses[t].partitions_count;
        out->partitions = kafka_alloc(request, out->partitions_count, sizeof *out->partitions);
        if (out->partitions == NULL) {
            return false;
        }

        for (uint32_t i = 0; i < out->partitions_count; i++) {
            const struct kafka_share_fetch_response_partitions *in =
                &from->responses[t].partitions[i];
            out->partitions[i] = (struct kafka_share_acknowledge_response_partitions){
                .partition_index = in->partition_index,
                .error_code = in->acknowledge_error_code,
                .error_message = in->acknowledge_error_message,
                .current_leader = in->current_leader};
        }
    }

    return true;
}

static void respond(struct kafka_request *request)
{
    struct share *share = request->state;

    if (is_fetch(request)) {
        request->response = &share->response;
    } else if (!convert_response(request, &share->response)) {
        kafka_disconnect(request, no_memory);
        return;
    }
    kafka_conclude(request, kafka_respond);
}

static void refuse(struct kafka_request *request, int16_t code, const char *message,
                   uint32_t pause_ms)
{
    struct share *share = request->state;
    share->response.error_code = code;
    share->response.error_message = message;
    kafka_continue(request, pause_ms, respond);
}

/* The broker has refused the request as a whole, with the message in call.err. The session ends,
 * because Java would assume that it has the added partitions. */
static void fail(struct kafka_request *request, int status)
{
    const struct share *share = request->state;
    int16_t code = KAFKA_SHARE_SESSION_NOT_FOUND; /* every client then opens a new one */

    if (status == STI_E_RESOURCE_EXHAUSTED) {
        kafka_warn(request, "group_refused", share->call.err.msg); /* clients only retry */
        code = KAFKA_SHARE_SESSION_LIMIT_REACHED;
    } else if (status == STI_E_PERMISSION_DENIED || status == STI_E_INVALID_ARGUMENT ||
               status == STI_E_UNSUPPORTED) {
        code = kafka_error(status, KAFKA_IN_GROUP);
    }

    kafka_share_session_close(request);
    refuse(request, code, share->call.err.msg, REFUSAL_PAUSE_MS);
}

/* Unlock the records of result `index`, which the worker does not get. */
static void return_records(struct kafka_request *request, uint32_t index)
{
    const struct share *share = request->state;
    kafka_drop_records(share->call.fetched[index]);
    if (share->call.deliveries[index].lock_count > 0) {
        kafka_broker(request)->queue_return(kafka_broker_self(request), share->call.session, index);
    }
}

static void drop_results(struct kafka_request *request)
{
    struct share *share = request->state;
    for (uint32_t i = 0; share->has_results && i < share->call.fetched_count; i++) {
        return_records(request, i);
    }

    share->call.fetched_count = 0;
    (void)net_unread_release(&share->unread, 0);
}

/* True if clients read `current_leader`, which must then be -1 if it is not known. */
static bool names_leader(const struct kafka_share_fetch_response_partitions *out)
{
    return out->error_code == KAFKA_NOT_LEADER_OR_FOLLOWER ||
           out->acknowledge_error_code == KAFKA_NOT_LEADER_OR_FOLLOWER;
}

static void set_leader(struct kafka_share_fetch_response_partitions *out, int status,
                       int32_t leader, int32_t epoch)
{
    if (names_leader(out)) {
        bool known = status == STI_E_NOT_LEADER && leader >= 0 && epoch >= 0;
        out->current_leader.leader_id = known ? leader : -1;
        out->current_leader.leader_epoch = known ? epoch : -1;
    }
}

static void add_acknowledgement(const struct share_partition *partition,
                                struct kafka_share_fetch_response_partitions *out)
{
    if (partition->problem != NULL) {
        out->acknowledge_error_code = KAFKA_INVALID_REQUEST;
        out->acknowledge_error_message = partition->problem;
    } else if (partition->base.status != STI_OK) {
        out->acknowledge_error_code = kafka_error(partition->base.status, KAFKA_IN_ACKNOWLEDGEMENT);
        out->acknowledge_error_message = partition->base.err.msg;
        set_leader(out, partition->base.status, partition->base.leader_hint,
                   partition->base.leader_epoch);
    }
}

/* Move result `index` into the response. The session may reuse it before the response is sent. */
static void add_delivery(struct kafka_request *request, uint32_t index,
                         struct kafka_share_fetch_response_partitions *out)
{
    struct share *share = request->state;
    struct sti_fetch_row *in = share->call.fetched[index];
    const struct sti_queue_delivery *delivery = &share->call.deliveries[index];

    if (in->status != STI_OK) {
        out->error_code = kafka_error(in->status, KAFKA_IN_DELIVERY);
        out->error_message = in->err.msg;
        set_leader(out, in->status, in->leader_hint, in->current_leader_epoch);
    }

    out->acquired_records =
        kafka_alloc(request, delivery->lock_count, sizeof *out->acquired_records);
    if (in->slice_count == 0 || out->acquired_records == NULL) {
        return_records(request, index);
        return;
    }

    for (uint32_t i = 0; i < delivery->lock_count; i++) {
        const struct sti_queue_lock *lock = &delivery->locks[i];
        out->acquired_records[i] = (struct kafka_share_fetch_response_acquired_records){
            lock->first, lock->last, (int16_t)MIN(lock->delivery_count, INT16_MAX)};
    }

    out->acquired_records_count = delivery->lock_count;
    out->records = (struct kafka_records){share->slices + share->slice_count, in->slice_count};
    memcpy(out->records.slices, in->slices, in->slice_count * sizeof *in->slices);
    share->slice_count += in->slice_count;
    in->slice_count = 0;
}

/* Add the addresses of the leaders that `count` partitions name. */
static void add_endpoints(struct kafka_request *request,
                          const struct kafka_share_fetch_response_partitions *outs, uint32_t count)
{
    struct kafka_share_fetch_response *response = &((struct share *)request->state)->response;
    struct kafka_leaders leaders;
    leaders.count = 0;
    for (uint32_t i = 0; i < count; i++) {
        if (names_leader(&outs[i]) && outs[i].current_leader.leader_id >= 0) {
            kafka_leaders_add(request, &leaders, outs[i].current_leader.leader_id);
        }
    }

    response->node_endpoints =
        kafka_alloc(request, leaders.count, sizeof *response->node_endpoints);
    for (uint32_t i = 0; i < leaders.count && response->node_endpoints != NULL; i++) {
        const struct kafka_leader *node = &leaders.nodes[i];
        response->node_endpoints[response->node_endpoints_count++] =
            (struct kafka_share_fetch_response_node_endpoints){
                .node_id = node->node_id, .host = node->host, .port = node->port};
    }
}

static int by_partition(const void *a, const void *b)
{
    const struct item *left = a, *right = b;
    int order = memcmp(left->topic_id, right->topic_id, KAFKA_UUID_LEN);
    return order != 0 ? order
                      : (left->partition > right->partition) - (left->partition < right->partition);
}

/* @return false if memory has run out; the results of the call are then untouched */
static bool build_response(struct kafka_request *request)
{
    struct share *share = request->state;
    struct kafka_share_fetch_response *response = &share->response;
    uint32_t count = share->listed_count + share->call.fetched_count;
    uint32_t used = 0;
    size_t slice_count = 0;
    struct item *items = kafka_alloc(request, count, sizeof *items);
    struct kafka_share_fetch_response_partitions *outs = kafka_alloc(request, count, sizeof *outs);
    struct kafka_share_fetch_response_responses *topic = NULL;

    for (uint32_t i = 0; items != NULL && i < share->listed_count; i++) {
        const struct share_partition *partition = &share->partitions[i];
        items[i] = (struct item){partition->base.topic_id, partition->base.partition, 0, partition};
    }

    for (uint32_t i = 0; items != NULL && i < share->call.fetched_count; i++) {
        const struct sti_fetch_row *partition = share->call.fetched[i];
        items[share->listed_count + i] =
            (struct item){partition->topic_id, partition->partition, i, NULL};
        slice_count += partition->slice_count;
    }

    share->slices = kafka_alloc(request, slice_count, sizeof *share->slices);
    response->responses = kafka_alloc(request, count, sizeof *response->responses);
    if (items == NULL || outs == NULL || share->slices == NULL || response->responses == NULL) {
        return false;
    }

    /* A partition may have both an acknowledgement and records. Sorting makes them neighbours, so
     * that the response lists it once. */
    qsort(items, count, sizeof *items, by_partition);
    for (const struct item *item = items; item < items + count; item++) {
        if (topic == NULL || memcmp(topic->topic_id, item->topic_id, KAFKA_UUID_LEN) != 0) {
            topic = &response->responses[response->responses_count++];
            memcpy(topic->topic_id, item->topic_id, KAFKA_UUID_LEN);
            topic->partitions = &outs[used];
        }

        if (item == items || by_partition(item - 1, item) != 0) {
            topic->partitions_count++;
            outs[used++].partition_index = item->partition;
        }

        if (item->requested != NULL) {
            add_acknowledgement(item->requested, &outs[used - 1]);
        } else {
            add_delivery(request, item->fetched, &outs[used - 1]);
        }
    }

    share->has_results = false;
    response->acquisition_lock_timeout_ms = (int32_t)share->call.lock_ms;
    add_endpoints(request, outs, used);
    return true;
}

/* Charge the client for the results of the call. @return as kafka_unread_admit */
static int admit_results(struct kafka_request *request, struct sti_err *err)
{
    struct share *share = request->state;
    const struct sti_queue_call *call = &share->call;
    const struct sti_fetch fetch = {
        .rows = call->fetched, .row_count = call->fetched_count, .max_bytes = call->max_bytes};
    uint64_t bytes = ((uint64_t)share->listed_count + call->fetched_count) * ITEM_BYTES;

    for (uint32_t i = 0; i < call->fetched_count; i++) {
        bytes += (uint64_t)call->deliveries[i].lock_count * LOCK_BYTES +
                 2 * sizeof(struct sti_slice) * call->fetched[i]->slice_count;
    }

    int rc = kafka_unread_admit(request, &share->unread, &fetch,
                                net_unread_measure(share->unread.account, &fetch), err);
    if (rc == STI_OK && (bytes > kafka_room(request) ||
                         net_arena_reserve(&request->arena, bytes, NULL) != STI_OK)) {
        return STI_E_THROTTLED;
    }

    return rc;
}

/* The step after the call. A client that is over a limit gets only the results of its
 * acknowledgements, after a pause. */
static void handle_results(struct kafka_request *request)
{
    struct share *share = request->state;
    bool closes = share->body.share_session_epoch == KAFKA_SHARE_CLOSE;
    struct sti_err err;
    request->cancel = NULL;
    if (share->call.status == STI_E_THROTTLED) {
        kafka_retry(request, &share->pause_ms, share->call.row_count, submit);
        return;
    }
    if (share->call.status != STI_OK) {
        fail(request, share->call.status);
        return;
    }

    /* The locks end with the connection, so it does not count as idle while they last. */
    struct kafka_session *session = request->session;
    uint64_t locks_end_us =
        sti_now_us(request->listener->host) + share->call.lock_ms * UINT64_C(1000);
    session->share_locks_end_us = MAX(session->share_locks_end_us, locks_end_us);

    if (share->cancelled || share->call.max_records == 0) {
        drop_results(request);
    }

    /* Records that are refused do not fail the request: its acknowledgements have been applied. */
    int rc = share->call.fetched_count > 0 ? admit_results(request, &err) : STI_OK;
    if (rc != STI_OK) {
        drop_results(request);
    }

    if (closes) {
        kafka_share_session_close(request);
    }

    if (rc == STI_E_UNAUTHENTICATED) {
        kafka_disconnect(request, err.msg);
    } else if (!build_response(request)) {
        kafka_disconnect(request, no_memory);
    } else if (rc != STI_OK) {
        kafka_continue(request, KAFKA_UNREAD_PAUSE_MS, respond);
    } else {
        respond(request);
    }
}

/* ---- the call -------------------------------------------------------------------------------- */

static void call_done(struct sti_queue_call *call)
{
    struct kafka_request *request = call->user;
    struct share *share = request->state;
    share->has_results = call->status == STI_OK;
    kafka_continue(request, 0, handle_results);
}

static void cancel(struct kafka_request *request)
{
    struct share *share = request->state;
    share->cancelled = true;
    kafka_broker(request)->queue_cancel(kafka_broker_self(request), &share->call);
}

/* Results are left only if the connection ends, so no later request has used the session. */
static void release(struct kafka_request *request)
{
    struct share *share = request->state;

    drop_results(request);
    for (uint32_t i = 0; i < share->slice_count; i++) {
        sti_slice_release(&share->slices[i]);
    }
    pool_close(share->unread.account);
}

/* How long a request waits for its first record. With min_bytes 0 it takes what is there. But a new
 * session sees nothing until the state of its partitions is loaded. */
static uint32_t wait_ms_of(const struct kafka_share_fetch_request *body)
{
    uint32_t wait_ms = (uint32_t)MAX(body->max_wait_ms, 0);
    if (body->min_bytes > 0) {
        return wait_ms;
    }
    return body->share_session_epoch == KAFKA_SHARE_OPEN ? MIN(wait_ms, (uint32_t)OPENING_WAIT_MS)
                                                         : 0;
}

static void submit(struct kafka_request *request)
{
    struct share *share = request->state;
    const struct kafka_share_fetch_request *body = &share->body;
    struct sti_queue_call *call = &share->call;
    struct sti_err err;

    if (body->max_records > 0 && body->share_session_epoch != KAFKA_SHARE_CLOSE) {
        int64_t bytes =
            MIN(MAX(body->max_bytes, 1), request->listener->conf->fetch_response_bytes_max);
        uint64_t granted = pool_grant(share->unread.account, (uint64_t)bytes);
        call->flags = body->share_acquire_mode == MODE_RECORD_LIMIT ? STI_QUEUE_RECORD_LIMIT : 0;
        call->max_records = (uint32_t)body->max_records;
        call->max_bytes = (uint32_t)MAX(granted, 1);
        call->max_wait_ms = wait_ms_of(body);
    }

    memset((void *)call->state, 0, sizeof call->state);
    int rc = call->session != NULL
                 ? STI_OK
                 : kafka_share_session_open(request, body->group_id, body->member_id,
                                            &call->session, &err);
    if (rc == STI_OK) {
        request->cancel = cancel;
        rc = kafka_broker(request)->queue_call(kafka_broker_self(request), call, &err);
    }

    if (rc != STI_OK) {
        call->status = rc;
        call->err = err;
        call_done(call);
    }
}

/* ---- the request ----------------------------------------------------------------------------- */

/* Append a batch to `acks`, with one range for each run of equal types. The broker checks the types
 * and the order. @return why the batch is not valid, or NULL */
static const char *add_batch(const struct kafka_share_fetch_request_acknowledgement_batches *batch,
                             bool may_renew, struct sti_queue_ack *acks, uint32_t *count)
{
    const uint8_t *types = (const uint8_t *)batch->acknowledge_types;
    uint32_t type_count = batch->acknowledge_types_count;

    if (batch->first_offset < 0 || batch->first_offset > batch->last_offset) {
        return "the first offset of an acknowledgement must be between 0 and its last offset";
    }
    if (type_count != 1 && batch->last_offset - batch->first_offset != (int64_t)type_count - 1) {
        return "an acknowledgement needs one type, or one for each offset";
    }
    if (!may_renew && memchr(types, STI_QUEUE_RENEW, type_count) != NULL) {
        return "a request that renews locks must set IsRenewAck";
    }

    acks[(*count)++] = (struct sti_queue_ack){batch->first_offset, batch->last_offset, types[0], 0};
    for (uint32_t i = 1; i < type_count; i++) {
        if (types[i] != types[i - 1]) {
            int64_t first = batch->first_offset + i;
            acks[*count - 1].last = first - 1;
            acks[(*count)++] = (struct sti_queue_ack){first, batch->last_offset, types[i], 0};
        }
    }

    return NULL;
}

/* Give a partition its acknowledgements, or a `problem`. @return how many items of `acks` it
 * uses */
static uint32_t add_batches(struct share_partition *partition,
                            const struct kafka_share_fetch_request_partitions *in, bool may_renew,
                            struct sti_queue_ack *acks)
{
    uint32_t count = 0;
    if (in->acknowledgement_batches_count == 0) {
        return 0;
    }
    if (partition->base.ack_count > 0) {
        partition->problem = "the request has two lists of acknowledgements for this partition";
    }

    for (uint32_t i = 0; partition->problem == NULL && i < in->acknowledgement_batches_count; i++) {
        partition->problem = add_batch(&in->acknowledgement_batches[i], may_renew, acks, &count);
    }

    partition->base.acks = acks;
    partition->base.ack_count = partition->problem == NULL ? count : 0;
    return count;
}

/* Find or add the entry for a partition of the current topic of `seen`, and set its flags. */
static struct share_partition *add_partition(struct share *share, struct kafka_seen *seen,
                                             int32_t partition, uint32_t flags)
{
    uint32_t at = kafka_seen_add(seen, partition, share->call.row_count);
    struct share_partition *entry = &share->partitions[at];

    if (at == share->call.row_count) {
        share->call.row_count++;
    }
    entry->base.struct_size = sizeof entry->base;
    entry->base.partition = partition;
    entry->base.flags = flags;
    memcpy(entry->base.topic_id, seen->topic_id, KAFKA_UUID_LEN);
    return entry;
}

/* What a request has, in all its topics. */
struct counts {
    size_t partitions, batches, types;
};

static struct counts count_items(const struct kafka_share_fetch_request *body)
{
    struct counts counts = {0};
    for (uint32_t t = 0; t < body->topics_count; t++) {
        counts.partitions += body->topics[t].partitions_count;
        for (uint32_t i = 0; i < body->topics[t].partitions_count; i++) {
            const struct kafka_share_fetch_request_partitions *in = &body->topics[t].partitions[i];
            counts.batches += in->acknowledgement_batches_count;
            for (uint32_t k = 0; k < in->acknowledgement_batches_count; k++) {
                counts.types += in->acknowledgement_batches[k].acknowledge_types_count;
            }
        }
    }

    for (uint32_t t = 0; t < body->forgotten_topics_data_count; t++) {
        counts.partitions += body->forgotten_topics_data[t].partitions_count;
    }
    return counts;
}

/* Give the call one entry for each partition. @return false if memory has run out */
static bool add_partitions(struct kafka_request *request, struct counts counts)
{
    struct share *share = request->state;
    const struct kafka_share_fetch_request *body = &share->body;
    bool adds = is_fetch(request) && body->share_session_epoch != KAFKA_SHARE_CLOSE;
    struct sti_queue_row **pointers = kafka_alloc(request, counts.partitions, sizeof(void *));
    struct sti_queue_ack *acks = net_arena_alloc_raw(&request->arena, counts.types * sizeof *acks);
    struct kafka_seen seen;

    share->partitions = kafka_alloc(request, counts.partitions, sizeof *share->partitions);
    if (pointers == NULL || acks == NULL || share->partitions == NULL) {
        return false;
    }
    if (!kafka_seen_init(request, &seen, counts.partitions)) {
        return false;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        kafka_seen_topic(&seen, "", body->topics[t].topic_id);
        for (uint32_t i = 0; i < body->topics[t].partitions_count; i++) {
            const struct kafka_share_fetch_request_partitions *in = &body->topics[t].partitions[i];
            if (!is_fetch(request) && in->acknowledgement_batches_count == 0) {
                continue;
            }
            struct share_partition *partition =
                add_partition(share, &seen, in->partition_index, adds ? STI_QUEUE_ROW_ADD : 0);
            acks += add_batches(partition, in, body->is_renew_ack, acks);
        }
    }

    /* Forgotten partitions come last, because the response leaves them out. */
    share->listed_count = share->call.row_count;
    for (uint32_t t = 0; t < body->forgotten_topics_data_count; t++) {
        const struct kafka_share_fetch_request_forgotten_topics_data *in =
            &body->forgotten_topics_data[t];
        kafka_seen_topic(&seen, "", in->topic_id);
        for (uint32_t i = 0; i < in->partitions_count; i++) {
            (void)add_partition(share, &seen, in->partitions[i], STI_QUEUE_ROW_FORGET);
        }
    }

    for (uint32_t i = 0; i < share->call.row_count; i++) {
        pointers[i] = &share->partitions[i].base;
    }

    share->call.rows = pointers;
    return true;
}

/* @return why the request is not valid, or NULL */
static const char *request_problem(const struct kafka_share_fetch_request *body)
{
    if (body->group_id == NULL) {
        return "the group id is missing";
    }
    if (body->share_acquire_mode != MODE_BATCH_OPTIMIZED &&
        body->share_acquire_mode != MODE_RECORD_LIMIT) {
        return "the acquire mode is unknown";
    }

    bool asks_for_records = body->max_wait_ms != 0 || body->min_bytes != 0 ||
                            body->max_bytes != 0 || body->max_records != 0;
    if (body->is_renew_ack && asks_for_records) {
        return "with IsRenewAck, MaxWaitMs, MinBytes, MaxBytes and MaxRecords must be 0";
    }
    return kafka_share_member_problem(body->member_id);
}

static void start(struct kafka_request *request, const struct kafka_share_fetch_request *body)
{
    struct counts counts = count_items(body);
    size_t partition_bytes =
        sizeof(struct share_partition) + sizeof(void *) + KAFKA_SEEN_BYTES + ITEM_BYTES;
    if (!kafka_reserve_or_retry(request,
                                counts.partitions * partition_bytes +
                                    counts.types * sizeof(struct sti_queue_ack),
                                request->api->handle)) {
        return;
    }

    struct share *share = request->state = kafka_alloc(request, 1, sizeof *share);
    if (share == NULL) {
        kafka_disconnect(request, no_memory);
        return;
    }

    share->body = *body;
    share->call = (struct sti_queue_call){.struct_size = sizeof share->call,
                                          .request = &request->context,
                                          .done = call_done,
                                          .user = request};
    share->unread.account = pool_ref(request->session->unread);
    request->release = release;

    bool opens = is_fetch(request) && body->share_session_epoch == KAFKA_SHARE_OPEN;
    const char *problem;
    if (opens && counts.batches > 0) {
        problem = "the first request of a session cannot acknowledge records";
    } else {
        problem = request_problem(body);
    }

    int16_t code = problem != NULL ? KAFKA_INVALID_REQUEST : KAFKA_NONE;
    if (code == KAFKA_NONE && !opens) {
        code = kafka_share_session_continue(request, body->group_id, body->member_id,
                                            body->share_session_epoch, &share->call.session);
    }

    if (code != KAFKA_NONE) {
        refuse(request, code, problem, 0);
    } else if (add_partitions(request, counts)) {
        submit(request);
    } else {
        kafka_disconnect(request, no_memory);
    }
}

void kafka_handle_share_fetch(struct kafka_request *request)
{
    start(request, request->body);
}

void kafka_handle_share_acknowledge(struct kafka_request *request)
{
    const struct kafka_share_acknowledge_request *body = request->body;
    struct kafka_share_fetch_request fetch = {.group_id = body->group_id,
                                              .member_id = body->member_id,
                                              .share_session_epoch = body->share_session_epoch,
                                              .is_renew_ack = body->is_renew_ack,
                                              .topics = body->topics,
                                              .topics_count = body->topics_count};
    start(request, &fetch);
}
