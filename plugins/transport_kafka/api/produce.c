/* produce.c -- Produce.
 *
 * A batch goes to the broker as a slice of the frame, so it is not copied before it is written. The
 * response is built first, and each entry points to its place there. A partition that breaks a rule
 * of this protocol gets no entry. A short response without errors is encoded on the thread that
 * completes the call.
 *
 * The broker keeps the order of a connection's calls, also while it waits for a throttled entry
 * (STI_REQUEST_DELAY). If it refuses the whole call, no later request is read until it accepts.
 */
#include <stdlib.h>
#include <string.h>

#include "../connection.h"
#include "lib/base/buffer.h"
#include "lib/base/encoding.h"
#include "lib/net/buffer_pool.h"
#include "partitions.h"
#include "producer_failover.h"
#include "streamit/record_batch.h"
#include "transaction_call.h"

enum {
    FIRST_VERSION = 3, /* older ones are advertised, or librdkafka would not compress */
    ZSTD_VERSION = 7,
    HINT_VERSION = 10,
    JOIN_VERSION = 12, /* the first batch adds its partition to the transaction */
    ID_VERSION = 13,
    INLINE_BYTES_MAX = 64 << 10, /* of names and partitions; more is encoded on the loop */
    NAMED_MAX = 100000,          /* refused records in one response */
    MESSAGES_MAX = 100,          /* for those of one batch */
    /* positions in a batch header */
    LENGTH_POS = 8,
    LENGTH_END = 12,
    MAGIC_POS = 16,
    ATTRIBUTES_POS = 21,
    RECORD_COUNT_POS = 57
};

struct produce_partition {
    struct sti_produce_row base; /* first */
    struct produce *produce;
    struct kafka_produce_response_partition_responses *out;
    struct kafka_produce_response_record_errors record_error;
    struct buffer named; /* the int32_t indexes of all records at fault; freed in produce_done */
};

struct produce {
    struct sti_produce call;
    struct sti_transaction transaction;
    uint32_t pause_ms;
    _Atomic uint32_t named_count;
    bool failed;  /* a partition has an error */
    bool refused; /* the broker has refused the whole call */
    struct produce_partition partitions[];
};

/* ---- the response ---------------------------------------------------------------------------- */

static void respond(struct kafka_request *request)
{
    const struct kafka_produce_request *body = request->body;
    const struct produce *produce = request->state;
    if (body->acks != 0 && (produce->failed || request->arena.spent > INLINE_BYTES_MAX)) {
        kafka_continue(request, 0, kafka_respond);
    } else if (body->acks != 0) {
        kafka_respond(request);
    } else if (produce->failed) {
        kafka_disconnect(request, "a Produce request with acks=0 has failed");
    } else {
        kafka_respond_nothing(request);
    }
}

static void add_endpoints(struct kafka_request *request, const struct kafka_leaders *leaders)
{
    struct kafka_produce_response *response = request->response;
    response->node_endpoints =
        KAFKA_NEW(request, kafka_produce_response_node_endpoints, leaders->count);
    for (uint32_t i = 0; i < leaders->count && response->node_endpoints != NULL; i++) {
        const struct kafka_leader *node = &leaders->nodes[i];
        response->node_endpoints[response->node_endpoints_count++] =
            (struct kafka_produce_response_node_endpoints){
                .node_id = node->node_id, .host = node->host, .port = node->port};
    }
}

/* Implements sti_produce_row.name_refused. */
static void refused_note(struct sti_produce_row *row, uint32_t nth, int32_t record)
{
    struct produce_partition *partition = (struct produce_partition *)row;

    if (nth == 0) {
        partition->named.len = 0;
    }
    if (atomic_fetch_add(&partition->produce->named_count, 1) < NAMED_MAX) {
        buffer_put(&partition->named, &record, sizeof record);
    }
}

/* List the records at fault. One has the reason. A long list has few messages, to stay small. */
static void record_errors_fill(struct kafka_request *request, struct produce_partition *partition)
{
    const struct sti_produce_row *in = &partition->base;
    uint32_t count = (uint32_t)(partition->named.len / sizeof(int32_t));
    struct kafka_produce_response_record_errors *rows =
        count > 1 ? KAFKA_NEW(request, kafka_produce_response_record_errors, count) : NULL;

    if (rows == NULL) {
        rows = &partition->record_error;
        rows->batch_index = in->refused_record;
        count = 1;
    }
    for (uint32_t i = 0; i < count; i++) {
        if (count > 1) {
            memcpy(&rows[i].batch_index, partition->named.data + i * sizeof(int32_t),
                   sizeof(int32_t));
        }
        const char *other = i < MESSAGES_MAX ? "this record is refused too" : NULL;
        rows[i].batch_index_error_message =
            rows[i].batch_index == in->refused_record ? in->err.msg : other;
    }

    partition->out->record_errors = rows;
    partition->out->record_errors_count = count;
}

static void partition_failed(struct kafka_request *request, struct produce_partition *partition,
                             struct kafka_leaders *leaders)
{
    const struct produce *produce = request->state;
    const struct sti_produce_row *in = &partition->base;

    int16_t code = kafka_error_in_version(
        kafka_partition_error(in->status, KAFKA_IN_PRODUCE, request->version >= ID_VERSION),
        &kafka_schema_produce, request->version);
    partition->out->error_code = kafka_failover_refused(request, in, code);

    /* An error about the transactional id has other codes than one about the topic. */
    bool is_about_id = in->status == STI_E_UNKNOWN_PRODUCER ||
                       (in->status == STI_E_PERMISSION_DENIED && produce->refused);
    if (produce->call.transaction != NULL && is_about_id) {
        partition->out->error_code = kafka_error(in->status, KAFKA_IN_TRANSACTION);
    }

    partition->out->error_message = in->err.msg;
    if (in->refused_record >= 0) {
        record_errors_fill(request, partition);
    }

    if (in->status == STI_E_INVALID_ARGUMENT && sti_topic_is_internal(in->topic)) {
        partition->out->error_code = KAFKA_INVALID_TOPIC_EXCEPTION;
    }

    if (in->status == STI_E_NOT_LEADER && in->leader_hint >= 0 &&
        request->version >= HINT_VERSION) {
        partition->out->current_leader.leader_id = in->leader_hint;
        partition->out->current_leader.leader_epoch = in->leader_epoch;
        kafka_leaders_add(request, leaders, in->leader_hint);
    }
}

static void produce_done(struct sti_produce *call)
{
    struct kafka_request *request = call->user;
    struct produce *produce = request->state;
    struct kafka_leaders leaders;

    leaders.count = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct produce_partition *partition = &produce->partitions[i];
        if (partition->base.status == STI_OK || partition->base.status == STI_E_IDEMPOTENT_REPLAY) {
            partition->out->base_offset = partition->base.base_offset;
            partition->out->log_append_time_ms = partition->base.append_time_ms;
            partition->out->log_start_offset = partition->base.log_start;
        } else {
            produce->failed = true;
            partition_failed(request, partition, &leaders);
            request->error_code = partition->out->error_code;
        }
        free(partition->named.data);
    }

    if (leaders.count > 0) {
        add_endpoints(request, &leaders);
    }
    respond(request);
}

/* ---- the request ----------------------------------------------------------------------------- */

/* As in Kafka, the transactional id of a request counts only if a batch is transactional. */
static int16_t check_transaction(struct kafka_request *request, const char **message)
{
    const struct kafka_produce_request *body = request->body;
    struct produce *produce = request->state;

    if (body->transactional_id == NULL) {
        *message = "a transactional batch needs a transactional id";
        return KAFKA_TRANSACTIONAL_ID_AUTHORIZATION_FAILED;
    }

    if (body->acks != -1) {
        *message = "a transaction needs acks=all";
        return KAFKA_INVALID_REQUIRED_ACKS;
    }

    if (produce->call.transaction == NULL) {
        produce->transaction = kafka_transaction_of(request, body->transactional_id, -1, -1,
                                                    request->version < JOIN_VERSION);
        produce->call.transaction = &produce->transaction;
    }

    return KAFKA_NONE;
}

/* Name the lowest of the limits on a request. */
static const char *why_trimmed(const struct kafka_listener *listener)
{
    if ((uint64_t)listener->conf->max_message_bytes <= kafka_produce_bytes_max(listener)) {
        return "the request is too large for this listener: raise its max_message_bytes, or send "
               "smaller requests";
    }

    return listener->conf->memory_bytes_max > 0
               ? "the batch is too large for the memory of this listener: raise its "
                 "memory_bytes_max, or send smaller requests"
               : "the batch is too large for the memory of this node: raise "
                 "node.memory_bytes_max, or send smaller requests";
}

/* Check the rules that only this protocol has, or for which it has a code of its own.
 * @param message  out: the reason, if the code does not say it */
static int16_t check_batch(struct kafka_request *request, const struct kafka_records *records,
                           const char **message)
{
    const struct kafka_produce_request *body = request->body;
    const uint8_t *batch = records->count == 0 ? NULL : records->slices[0].data;
    uint64_t len = batch == NULL ? 0 : records->slices[0].len;

    if (request->version < FIRST_VERSION) {
        return KAFKA_UNSUPPORTED_VERSION;
    }
    if (body->acks < -1 || body->acks > 1) {
        return KAFKA_INVALID_REQUIRED_ACKS;
    }

    if (len == 0 && request->trimmed) {
        *message = why_trimmed(request->listener);
        kafka_warn(request, "batch_too_large", *message);
        return KAFKA_MESSAGE_TOO_LARGE;
    }

    /* The magic byte has the same position in all formats, and decides what the rest means. */
    if (len > MAGIC_POS && batch[MAGIC_POS] != STI_BATCH_MAGIC) {
        *message = "only message format 2 is supported";
        return KAFKA_UNSUPPORTED_FOR_MESSAGE_FORMAT;
    }

    /* The length field counts only the bytes after it. */
    uint64_t first_len =
        len < LENGTH_END ? 0 : LENGTH_END + (uint64_t)load_be32(batch + LENGTH_POS);
    if (first_len == 0 || (first_len >= STI_BATCH_HEADER_LEN && first_len != len)) {
        *message = "expected exactly one record batch for each partition";
        return KAFKA_INVALID_RECORD;
    }

    if (len < STI_BATCH_HEADER_LEN) {
        return KAFKA_CORRUPT_MESSAGE;
    }

    if ((int32_t)load_be32(batch + RECORD_COUNT_POS) <= 0) {
        *message = "the batch has no records";
        return KAFKA_INVALID_RECORD;
    }

    /* Kafka accepts zstd only from the version that introduced it (KIP-110). */
    uint32_t attributes = load_be16(batch + ATTRIBUTES_POS);
    uint32_t codec = attributes & STI_BATCH_CODEC_MASK;
    if (codec > STI_CODEC_ZSTD || (codec == STI_CODEC_ZSTD && request->version < ZSTD_VERSION)) {
        return KAFKA_UNSUPPORTED_COMPRESSION_TYPE;
    }
    if ((attributes & STI_BATCH_TRANSACTIONAL) != 0) {
        return check_transaction(request, message);
    }

    return KAFKA_NONE;
}

/* Add the partitions of a topic to the response and the call. Returns false without memory. */
static bool add_topic(struct kafka_request *request,
                      const struct kafka_produce_request_topic_data *in,
                      struct kafka_produce_response_responses *out)
{
    struct produce *produce = request->state;
    const char *name = kafka_records_topic(request, in->name, request->version >= ID_VERSION);

    out->name = in->name;
    memcpy(out->topic_id, in->topic_id, sizeof out->topic_id);

    out->partition_responses =
        KAFKA_NEW(request, kafka_produce_response_partition_responses, in->partition_data_count);
    if (out->partition_responses == NULL) {
        return false;
    }

    out->partition_responses_count = in->partition_data_count;
    for (uint32_t i = 0; i < in->partition_data_count; i++) {
        const struct kafka_produce_request_partition_data *data = &in->partition_data[i];
        struct kafka_produce_response_partition_responses *response = &out->partition_responses[i];
        response->index = data->index;
        response->base_offset = -1;

        response->error_code = check_batch(request, &data->records, &response->error_message);
        if (response->error_code != KAFKA_NONE) {
            request->error_code = response->error_code;
            produce->failed = true;
            continue;
        }

        struct produce_partition *partition = &produce->partitions[produce->call.row_count++];
        partition->out = response;
        partition->base.struct_size = sizeof partition->base;
        partition->base.flags =
            STI_PRODUCE_ANY_SEQUENCE | STI_PRODUCE_NO_CREATE | STI_PRODUCE_NAME_REFUSED;
        partition->base.name_refused = refused_note;
        partition->produce = produce;
        partition->base.partition = data->index;
        partition->base.refused_record = -1;
        partition->base.topic = name;
        memcpy(partition->base.topic_id, in->topic_id, sizeof partition->base.topic_id);
        partition->base.slices = data->records.slices;
        partition->base.slice_count = data->records.count;

        /* The records stay in the frame, so that they need not be copied. */
        const struct sti_slice frame = net_buffer_slice(request->frame);
        if (!request->trimmed) { /* that frame is charged for more than its length */
            net_arena_share(&request->arena, data->records.slices, &frame);
        }
    }

    return true;
}

static void submit(struct kafka_request *request)
{
    struct produce *produce = request->state;
    struct sti_err err;

    if (request->orphaned && produce->call.acks != STI_ACKS_NONE) { /* the client repeats it */
        kafka_respond_nothing(request);
        return;
    }

    int rc = kafka_broker(request)->produce(kafka_broker_self(request), &produce->call, &err);
    if (rc == STI_E_THROTTLED) {
        kafka_retry(request, &produce->pause_ms, produce->call.row_count, submit);
    } else if (rc != STI_OK) {
        produce->refused = true;
        for (uint32_t i = 0; i < produce->call.row_count; i++) {
            produce->partitions[i].base.status = rc;
            produce->partitions[i].base.err = err;
        }
        produce_done(&produce->call);
    }
}

void kafka_handle_produce(struct kafka_request *request)
{
    const struct kafka_produce_request *body = request->body;
    struct kafka_produce_response *response = request->response;
    size_t count = 0;
    for (uint32_t i = 0; i < body->topic_data_count; i++) {
        count += body->topic_data[i].partition_data_count;
    }

    if (!kafka_reserve_or_retry(request, count * STI_PRODUCE_ROW_COST, kafka_handle_produce)) {
        return;
    }

    struct produce *produce =
        kafka_alloc(request, 1, sizeof *produce + count * sizeof(struct produce_partition));
    struct sti_produce_row **partitions =
        kafka_alloc(request, count + 1, sizeof(struct sti_produce_row *));
    request->state = produce;
    response->responses =
        KAFKA_NEW(request, kafka_produce_response_responses, body->topic_data_count);

    if (produce == NULL || partitions == NULL || response->responses == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    for (uint32_t i = 0; i < body->topic_data_count; i++) {
        if (!add_topic(request, &body->topic_data[i],
                       &response->responses[response->responses_count++])) {
            kafka_disconnect(request, "out of memory");
            return;
        }
    }

    struct sti_produce *call = &produce->call;
    for (uint32_t i = 0; i < call->row_count; i++) {
        partitions[i] = &produce->partitions[i].base;
    }

    call->struct_size = sizeof *call;
    if (body->acks < 0) {
        call->acks = STI_ACKS_QUORUM;
    } else if (body->acks == 0) {
        call->acks = STI_ACKS_NONE;
    } else {
        call->acks = STI_ACKS_LEADER;
    }

    /* As in Kafka, the timeout limits only the wait for other replicas. */
    call->timeout_ms = body->acks < 0 && body->timeout_ms > 0 ? (uint32_t)body->timeout_ms : 0;
    call->request = &request->context;
    call->rows = partitions;
    call->done = produce_done;
    call->user = request;

    if (call->row_count == 0) {
        respond(request);
    } else {
        submit(request);
    }
}
