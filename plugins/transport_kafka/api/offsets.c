/* offsets.c -- FindCoordinator, OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete. */
#include "commit_queue.h"
#include "group_call.h"
#include "metadata_view.h"
#include "partitions.h"
#include "transaction_call.h"

enum {
    KEY_GROUP = 0,
    KEY_TRANSACTION = 1,
    EPOCH_VERSION = 9, /* of OffsetCommit: it has member epochs, and the error for a stale one */
    /* versions of TxnOffsetCommit */
    TXN_RETRY_VERSION = 3, /* its clients retry after COORDINATOR_LOAD_IN_PROGRESS */
    TXN_NEW_VERSION = 5,   /* the commit adds the group to the transaction */
    /* The first request for a coordinator creates its internal topic. It waits for that, because
     * clients pause for up to a second before they ask again. */
    FIND_RETRY_MS = 20,
    FIND_ATTEMPTS = 25,
    ENTRY_BYTES = 256, /* for a partition: its entry, its part of the response, and the encoding */
    ITEM_BYTES = 1024  /* likewise for a coordinator, a group or a topic */
};

static const char no_memory[] = "out of memory";

/* ---- FindCoordinator ------------------------------------------------------------------------- */

static void find_fail(struct kafka_request *request, uint32_t i, int16_t code, const char *message)
{
    struct kafka_find_coordinator_response *response = request->response;
    struct kafka_find_coordinator_response_coordinators *out = &response->coordinators[i];

    out->error_code = code;
    out->error_message = kafka_strdup(request, message);
    out->node_id = out->port = -1;
    out->host = "";
    kafka_each_next(request);
}

/* Report the coordinator of key `i`, or else the error `code`. */
static void find_report(struct kafka_request *request, uint32_t i, int16_t code, int32_t node_id,
                        const char *message)
{
    struct kafka_find_coordinator_response *response = request->response;
    struct kafka_find_coordinator_response_coordinators *out = &response->coordinators[i];

    if (code != KAFKA_NONE) {
        find_fail(request, i, code, message);
    } else if (kafka_node_find(request, node_id, &out->host, &out->port) != STI_OK) {
        find_fail(request, i, KAFKA_COORDINATOR_NOT_AVAILABLE,
                  "the coordinator does not have this listener");
    } else {
        out->node_id = node_id;
        kafka_each_next(request);
    }
}

static bool find_waits(int status, uint32_t index, uint32_t attempts)
{
    return status == STI_E_UNAVAILABLE && index == 0 && attempts < FIND_ATTEMPTS;
}

static void find_group_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    if (find_waits(call->status, state->index, state->attempts)) {
        kafka_continue(request, FIND_RETRY_MS, kafka_group_call_run);
    } else {
        find_report(request, state->index, kafka_group_call_error(call), call->leader_hint,
                    call->err.msg);
    }
}

static void find_transaction_respond(struct kafka_request *request)
{
    const struct kafka_transaction_call *state = request->state;
    const struct sti_transaction_call *call = &state->call;
    if (find_waits(call->status, state->index, state->attempts)) {
        kafka_continue(request, FIND_RETRY_MS, kafka_transaction_call_run);
    } else {
        find_report(request, state->index, kafka_transaction_call_error(request), call->leader_hint,
                    call->err.msg);
    }
}

static void find_begin(struct kafka_request *request, uint32_t i)
{
    const struct kafka_find_coordinator_request *body = request->body;
    struct kafka_find_coordinator_response *response = request->response;
    const char *key = request->version >= 4 ? body->coordinator_keys[i] : body->key;

    response->coordinators[i].key = key;
    if (body->key_type == KEY_TRANSACTION) {
        struct kafka_transaction_call *state = kafka_transaction_call_new(
            request, STI_TRANSACTION_FIND, kafka_transaction_of(request, key, -1, -1, false),
            find_transaction_respond);
        if (state != NULL) {
            state->index = i;
            kafka_transaction_call_run(request);
        }
        return;
    }

    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_FIND, key, find_group_respond);
    if (state == NULL) {
        kafka_disconnect(request, no_memory);
    } else if (body->key_type != KEY_GROUP) {
        find_fail(request, i, KAFKA_INVALID_REQUEST,
                  "only groups and transactions have coordinators");
    } else {
        state->index = i;
        kafka_group_call_run(request);
    }
}

static void find_finish(struct kafka_request *request)
{
    struct kafka_find_coordinator_response *response = request->response;

    if (request->version < 4) {
        response->error_code = response->coordinators->error_code;
        response->error_message = response->coordinators->error_message;
        response->node_id = response->coordinators->node_id;
        response->host = response->coordinators->host;
        response->port = response->coordinators->port;
    }
    kafka_respond(request);
}

void kafka_handle_find_coordinator(struct kafka_request *request)
{
    const struct kafka_find_coordinator_request *body = request->body;
    struct kafka_find_coordinator_response *response = request->response;
    uint32_t count = request->version >= 4 ? body->coordinator_keys_count : 1;
    if (!kafka_reserve_or_retry(request, (uint64_t)count * ITEM_BYTES,
                                kafka_handle_find_coordinator)) {
        return;
    }

    /* A client keeps asking on this connection, and need not send Metadata in between. */
    struct sti_err err;
    request->sends_away = kafka_metadata_is_stale(request, &err);

    response->coordinators =
        KAFKA_NEW(request, kafka_find_coordinator_response_coordinators, count);
    response->coordinators_count = count;

    if (response->coordinators == NULL) {
        kafka_disconnect(request, no_memory);
    } else {
        kafka_each(request, count, find_begin, find_finish);
    }
}

/* ---- OffsetCommit and TxnOffsetCommit -------------------------------------------------------- */

/* Kafka has a group with the empty name, the default of Java consumers before 2.2. Here it cannot
 * be created, so it is like a group that does not exist. */
static bool has_empty_name(const struct sti_group_call *call)
{
    return call->status == STI_E_INVALID_ARGUMENT && call->group[0] == '\0';
}

static int16_t commit_error(const struct sti_group_call *call)
{
    if (has_empty_name(call) && call->member_epoch >= 0) {
        return KAFKA_GROUP_ID_NOT_FOUND;
    }

    switch (call->status) {
    case STI_E_FENCED:
        return call->transaction_refused ? KAFKA_INVALID_PRODUCER_EPOCH : KAFKA_FENCED_INSTANCE_ID;
    case STI_E_PERMISSION_DENIED:
        return kafka_error(call->status,
                           call->transaction_refused ? KAFKA_IN_TRANSACTION : KAFKA_IN_GROUP);
    case STI_E_UNKNOWN_EPOCH:
    case STI_E_RESOURCE_EXHAUSTED:
        return kafka_error(call->status, KAFKA_IN_GROUP_PARTITION);
    default:
        return kafka_group_call_error(call);
    }
}

/* Respond with the results of the partitions, which `topics` has in the same order. In a
 * transaction, one refused partition cancels the others. They get its code, because clients know no
 * code for that here. */
static void commit_respond(struct kafka_request *request,
                           const struct kafka_offset_commit_response_topics *topics, uint32_t count)
{
    const struct kafka_group_call *state = request->state;
    struct sti_group_row *const *partitions = state->call.rows;
    int16_t whole = commit_error(&state->call);
    int cause = STI_E_CANCELLED;

    for (uint32_t i = 0; i < state->call.row_count && cause == STI_E_CANCELLED; i++) {
        cause = partitions[i]->status == STI_OK ? cause : partitions[i]->status;
    }

    for (uint32_t t = 0; t < count; t++) {
        for (uint32_t i = 0; i < topics[t].partitions_count; i++) {
            const struct sti_group_row *partition = *partitions++;
            int status = partition->status == STI_E_CANCELLED ? cause : partition->status;
            int16_t code = whole;

            if (status != STI_OK && (status != STI_E_CANCELLED || whole == KAFKA_NONE)) {
                code = kafka_error(status, KAFKA_IN_GROUP_PARTITION);
            }

            topics[t].partitions[i].partition_index = partition->partition;
            topics[t].partitions[i].error_code =
                kafka_error_in_version(code, request->api->schema, request->version);
        }
    }

    kafka_respond(request);
}

/* True if a client must find its coordinator again after this error. */
static bool loses_coordinator(int16_t code)
{
    return code == KAFKA_NOT_COORDINATOR || code == KAFKA_COORDINATOR_NOT_AVAILABLE;
}

static void on_commit_result(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct kafka_offset_commit_response *response = request->response;
    int16_t code = commit_error(&state->call);
    struct sti_err err;

    /* Stale nodes close connections, so this may be the client's last one. After these two errors,
     * librdkafka would give it up, but still queue FindCoordinator on it, and wait for the response
     * until its session has expired. After a close, it asks the next node that it reaches. */
    if (loses_coordinator(code) && kafka_metadata_is_stale(request, &err)) {
        kafka_disconnect_unavailable(request, err.msg);
        return;
    }

    commit_respond(request, response->topics, response->topics_count);
}

/* Add a topic to the response. @return its name for the partitions; NULL if memory has run out */
static const char *commit_topic(struct kafka_request *request, const char *name, uint32_t count,
                                struct kafka_offset_commit_response_topics *out)
{
    out->name = name;
    out->partitions = KAFKA_NEW(request, kafka_offset_commit_response_partitions, count);
    out->partitions_count = count;
    return out->partitions == NULL ? NULL : kafka_partition_topic(request, name);
}

static void commit_partition(struct sti_group_row *partition, int64_t offset, int32_t leader_epoch,
                             struct kafka_bytes metadata)
{
    partition->offset = offset;
    partition->last_epoch = leader_epoch < 0 ? -1 : leader_epoch;
    partition->metadata_len = metadata.len;
    partition->metadata = metadata.len == 0 ? NULL : (const char *)metadata.data;
}

void kafka_handle_offset_commit(struct kafka_request *request)
{
    const struct kafka_offset_commit_request *body = request->body;
    struct kafka_offset_commit_response *response = request->response;
    size_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }

    if (!kafka_reserve_or_retry(request, (count + body->topics_count) * ENTRY_BYTES,
                                kafka_handle_offset_commit)) {
        return;
    }

    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_COMMIT, body->group_id, on_commit_result);
    response->topics = KAFKA_NEW(request, kafka_offset_commit_response_topics, body->topics_count);
    response->topics_count = body->topics_count;

    /* kafka_group_partitions_new also fails if `state` is NULL. */
    if (response->topics == NULL || !kafka_group_partitions_new(request, state, count)) {
        kafka_disconnect(request, no_memory);
        return;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        const struct kafka_offset_commit_request_topics *topic = &body->topics[t];
        const char *name =
            commit_topic(request, topic->name, topic->partitions_count, &response->topics[t]);

        if (name == NULL) {
            kafka_disconnect(request, no_memory);
            return;
        }

        for (uint32_t i = 0; i < topic->partitions_count; i++) {
            const struct kafka_offset_commit_request_partitions *in = &topic->partitions[i];
            commit_partition(kafka_group_partition_add(&state->call, name, in->partition_index),
                             in->committed_offset, in->committed_leader_epoch,
                             in->committed_metadata);
        }
    }

    state->call.member_id = body->member_id;
    state->call.instance_id = body->group_instance_id;
    state->call.member_epoch = body->generation_id_or_member_epoch;
    state->call.flags |= request->version < EPOCH_VERSION ? STI_GROUP_BY_GENERATION : 0;
    kafka_commit_enqueue(request);
}

static void txn_commit_respond(struct kafka_request *request)
{
    const struct kafka_txn_offset_commit_response *response = request->response;
    commit_respond(request, response->topics, response->topics_count);
}

void kafka_handle_txn_offset_commit(struct kafka_request *request)
{
    const struct kafka_txn_offset_commit_request *body = request->body;
    struct kafka_txn_offset_commit_response *response = request->response;
    size_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }

    if (!kafka_reserve_or_retry(request, (count + body->topics_count) * ENTRY_BYTES,
                                kafka_handle_txn_offset_commit)) {
        return;
    }

    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_COMMIT, body->group_id, txn_commit_respond);
    struct sti_transaction *transaction = kafka_alloc(request, 1, sizeof *transaction);
    response->topics = KAFKA_NEW(request, kafka_offset_commit_response_topics, body->topics_count);
    response->topics_count = body->topics_count;

    if (transaction == NULL || response->topics == NULL ||
        !kafka_group_partitions_new(request, state, count)) {
        kafka_disconnect(request, no_memory);
        return;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        const struct kafka_txn_offset_commit_request_topics *topic = &body->topics[t];
        const char *name =
            commit_topic(request, topic->name, topic->partitions_count, &response->topics[t]);

        if (name == NULL) {
            kafka_disconnect(request, no_memory);
            return;
        }

        for (uint32_t i = 0; i < topic->partitions_count; i++) {
            const struct kafka_txn_offset_commit_request_partitions *in = &topic->partitions[i];
            commit_partition(kafka_group_partition_add(&state->call, name, in->partition_index),
                             in->committed_offset, in->committed_leader_epoch,
                             in->committed_metadata);
        }
    }

    *transaction = kafka_transaction_of(request, body->transactional_id, body->producer_id,
                                        body->producer_epoch, request->version < TXN_NEW_VERSION);

    if (request->version >= TXN_RETRY_VERSION && request->version < TXN_NEW_VERSION) {
        transaction->flags |= STI_TRANSACTION_SAME_CONNECTION;
    }

    state->call.transaction = transaction;
    state->call.member_id = body->member_id;
    state->call.instance_id = body->group_instance_id;
    state->call.member_epoch = body->generation_id_or_member_epoch;
    kafka_group_call_run(request);
}

/* ---- OffsetFetch ----------------------------------------------------------------------------- */

/* A request before version 8 is converted to a list of one group, and its response back. */

/* Partitions of one topic follow each other, and have the same pointer to its name. */
static uint32_t topic_end(const struct sti_group_row *const *partitions, uint32_t count,
                          uint32_t first)
{
    uint32_t end = first + 1;
    while (end < count && partitions[end]->topic == partitions[first]->topic) {
        end++;
    }
    return end;
}

/* Copy the partitions of one topic into the response. All get `code`, unless that is KAFKA_NONE.
 * @return false if memory has run out */
static bool fetch_copy(struct kafka_request *request, const struct sti_group_row *const *partitions,
                       uint32_t count, int16_t code,
                       struct kafka_offset_fetch_response_groups_topics *out)
{
    const struct kafka_group_call *state = request->state;
    bool is_borrowed = state->call.rows == NULL; /* a name from the request may be long */

    out->name = is_borrowed ? kafka_strdup(request, partitions[0]->topic) : partitions[0]->topic;
    out->partitions =
        KAFKA_NEW(request, kafka_offset_fetch_response_groups_topics_partitions, count);
    out->partitions_count = count;
    if (out->name == NULL || out->partitions == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < count; i++) {
        const struct sti_group_row *partition = partitions[i];
        struct kafka_offset_fetch_response_groups_topics_partitions *to = &out->partitions[i];
        uint8_t *copy =
            partition->metadata_len == 0 ? NULL : kafka_alloc(request, partition->metadata_len, 1);

        if (partition->metadata_len > 0 && copy == NULL) {
            return false;
        }

        to->partition_index = partition->partition;
        to->committed_offset = partition->offset;
        to->committed_leader_epoch = partition->last_epoch;
        to->metadata.data = copy == NULL
                                ? (const uint8_t *)""
                                : memcpy(copy, partition->metadata, partition->metadata_len);
        to->metadata.len = partition->metadata_len;
        to->error_code = code;

        if (code == KAFKA_NONE) {
            to->error_code = kafka_error(partition->status, KAFKA_IN_GROUP_PARTITION);
        }
    }

    return true;
}

/* Give the entries of a finished call the whole names of their topics again; see
 * kafka_partition_topic. */
static void fetch_restore_names(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct kafka_offset_fetch_request *body = request->body;
    const struct kafka_offset_fetch_request_groups *group = &body->groups[state->index];
    uint32_t at = 0;

    for (uint32_t t = 0; group->topics != NULL && t < group->topics_count; t++) {
        for (uint32_t k = 0; k < group->topics[t].partition_indexes_count; k++) {
            state->call.rows[at++]->topic = group->topics[t].name;
        }
    }
}

/* The error of a group. Like Kafka, avoid COORDINATOR_NOT_AVAILABLE: it ends older Java consumers,
 * and aiokafka gives up after it. */
static int16_t fetch_error(const struct sti_group_call *call)
{
    int16_t code = kafka_group_call_error(call);
    return (int16_t)(loses_coordinator(code) ? KAFKA_NOT_COORDINATOR : code);
}

/* The error of a partition that makes a client ask again, after `code` for its group. */
static int16_t fetch_retry_code(const struct sti_group_call *call, int16_t code)
{
    /* After other errors, librdkafka never reads the partition (librdkafka#5586). */
    if ((call->flags & STI_GROUP_REQUIRE_STABLE) != 0) {
        return KAFKA_UNSTABLE_OFFSET_COMMIT;
    }

    /* aiokafka reads only the errors of partitions. It resets the offset of a partition that is not
     * listed. */
    return code;
}

static void fetch_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    struct kafka_offset_fetch_response *response = request->response;
    struct kafka_offset_fetch_response_groups *out = &response->groups[state->index];
    const struct sti_group_row *const *partitions = (const struct sti_group_row *const *)call->rows;

    /* As in Kafka, a queue group has no offsets here. Monitoring tools ask for every listed
     * group. */
    bool succeeds =
        call->status == STI_OK || call->status == STI_E_NOT_FOUND || has_empty_name(call);
    uint32_t topics = 0;
    uint64_t bytes = 0;

    if (call->status == STI_E_STALE_EPOCH || call->status == STI_E_UNKNOWN_EPOCH) {
        out->error_code = KAFKA_STALE_MEMBER_EPOCH;
    } else {
        out->error_code = (int16_t)(succeeds ? KAFKA_NONE : fetch_error(call));
    }

    /* From version 2 on, Kafka lists no partitions for a group that has an error. We list them if
     * the client must ask again, because not all clients act on the error of the group. */
    bool must_retry =
        loses_coordinator(out->error_code) || out->error_code == KAFKA_COORDINATOR_LOAD_IN_PROGRESS;
    int16_t partition_code =
        (int16_t)(must_retry ? fetch_retry_code(call, out->error_code) : out->error_code);
    uint32_t count = succeeds || must_retry || request->version == 1 ? call->row_count : 0;

    if (call->status == STI_OK && partitions == NULL) {
        partitions = call->groups[0]->rows;
        count = call->groups[0]->row_count;
        bytes = (uint64_t)count * ENTRY_BYTES;
    }

    for (uint32_t i = 0; i < count; i++) {
        if (call->status != STI_OK) { /* an earlier attempt may have left a result */
            *call->rows[i] = (struct sti_group_row){.struct_size = sizeof(struct sti_group_row),
                                                    .topic = partitions[i]->topic,
                                                    .partition = partitions[i]->partition,
                                                    .offset = -1,
                                                    .last_epoch = -1};
        }

        topics += i == 0 || partitions[i]->topic != partitions[i - 1]->topic;
        bytes += 2 * (uint64_t)partitions[i]->metadata_len;
    }

    if (!kafka_reserve_or_retry(request, bytes + (uint64_t)topics * ITEM_BYTES,
                                kafka_group_call_run)) {
        return;
    }

    fetch_restore_names(request);
    out->topics = KAFKA_NEW(request, kafka_offset_fetch_response_groups_topics, topics);
    if (out->topics == NULL) {
        goto out_of_memory;
    }

    for (uint32_t first = 0, end = 0; first < count; first = end) {
        end = topic_end(partitions, count, first);
        if (!fetch_copy(request, partitions + first, end - first, partition_code,
                        &out->topics[out->topics_count++])) {
            goto out_of_memory;
        }
    }

    kafka_each_next(request);
    return;

out_of_memory:
    kafka_disconnect(request, no_memory);
}

static size_t fetch_partition_count(const struct kafka_offset_fetch_request_groups *group)
{
    size_t count = 0;
    for (uint32_t t = 0; t < group->topics_count; t++) {
        count += group->topics[t].partition_indexes_count;
    }
    return count;
}

static void fetch_begin(struct kafka_request *request, uint32_t i)
{
    const struct kafka_offset_fetch_request *body = request->body;
    const struct kafka_offset_fetch_request_groups *group = &body->groups[i];
    struct kafka_offset_fetch_response *response = request->response;

    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_OFFSETS, group->group_id, fetch_respond);
    if (state == NULL ||
        (group->topics != NULL &&
         !kafka_group_partitions_new(request, state, fetch_partition_count(group)))) {
        kafka_disconnect(request, no_memory);
        return;
    }

    for (uint32_t t = 0; group->topics != NULL && t < group->topics_count; t++) {
        const char *name = kafka_partition_topic(request, group->topics[t].name);
        for (uint32_t k = 0; k < group->topics[t].partition_indexes_count; k++) {
            (void)kafka_group_partition_add(&state->call, name,
                                            group->topics[t].partition_indexes[k]);
        }
    }

    response->groups[i].group_id = group->group_id;
    state->index = i;
    state->call.member_id = group->member_id == NULL ? "" : group->member_id;
    state->call.member_epoch = group->member_epoch;
    state->call.flags |= body->require_stable ? STI_GROUP_REQUIRE_STABLE : 0;
    kafka_group_call_run(request);
}

/* @return false if memory has run out */
static bool fetch_convert_request(struct kafka_request *request)
{
    struct kafka_offset_fetch_request *body = request->body;
    struct kafka_offset_fetch_request_groups_topics *topics =
        KAFKA_NEW(request, kafka_offset_fetch_request_groups_topics, body->topics_count);

    body->groups = KAFKA_NEW(request, kafka_offset_fetch_request_groups, 1);
    if (topics == NULL || body->groups == NULL) {
        return false;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        topics[t].name = body->topics[t].name;
        topics[t].partition_indexes = body->topics[t].partition_indexes;
        topics[t].partition_indexes_count = body->topics[t].partition_indexes_count;
    }

    body->groups_count = 1;
    body->groups->group_id = body->group_id;
    body->groups->topics = body->topics == NULL ? NULL : topics;
    body->groups->topics_count = body->topics_count;
    return true;
}

/* @return false if memory has run out */
static bool fetch_convert_response(struct kafka_request *request)
{
    struct kafka_offset_fetch_response *response = request->response;
    const struct kafka_offset_fetch_response_groups *group = response->groups;

    response->error_code = group->error_code;
    response->topics = KAFKA_NEW(request, kafka_offset_fetch_response_topics, group->topics_count);
    response->topics_count = group->topics_count;
    if (response->topics == NULL) {
        return false;
    }

    for (uint32_t t = 0; t < group->topics_count; t++) {
        struct kafka_offset_fetch_response_topics *out = &response->topics[t];
        out->name = group->topics[t].name;
        out->partitions_count = group->topics[t].partitions_count;
        out->partitions =
            KAFKA_NEW(request, kafka_offset_fetch_response_partitions, out->partitions_count);
        if (out->partitions == NULL) {
            return false;
        }

        for (uint32_t i = 0; i < out->partitions_count; i++) {
            const struct kafka_offset_fetch_response_groups_topics_partitions *from =
                &group->topics[t].partitions[i];
            out->partitions[i] = (struct kafka_offset_fetch_response_partitions){
                .partition_index = from->partition_index,
                .committed_offset = from->committed_offset,
                .committed_leader_epoch = from->committed_leader_epoch,
                .metadata = from->metadata,
                .error_code = from->error_code};
        }
    }

    return true;
}

static void fetch_finish(struct kafka_request *request)
{
    if (request->version >= 8 || fetch_convert_response(request)) {
        kafka_respond(request);
    } else {
        kafka_disconnect(request, no_memory);
    }
}

void kafka_handle_offset_fetch(struct kafka_request *request)
{
    const struct kafka_offset_fetch_request *body = request->body;
    struct kafka_offset_fetch_response *response = request->response;

    if (request->version < 8 && body->groups_count == 0 && !fetch_convert_request(request)) {
        kafka_disconnect(request, no_memory);
        return;
    }

    uint64_t count = 0;
    for (uint32_t i = 0; i < body->groups_count; i++) {
        count += fetch_partition_count(&body->groups[i]) + 1;
    }

    if (!kafka_reserve_or_retry(request, count * ENTRY_BYTES, kafka_handle_offset_fetch)) {
        return;
    }

    response->groups = KAFKA_NEW(request, kafka_offset_fetch_response_groups, body->groups_count);
    response->groups_count = body->groups_count;

    if (response->groups == NULL) {
        kafka_disconnect(request, no_memory);
    } else {
        kafka_each(request, body->groups_count, fetch_begin, fetch_finish);
    }
}

/* ---- OffsetDelete ---------------------------------------------------------------------------- */

static void delete_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    struct kafka_offset_delete_response *response = request->response;
    struct sti_group_row *const *partitions = state->call.rows;

    response->error_code = kafka_group_call_error(&state->call);
    if (response->error_code != KAFKA_NONE) {
        response->topics_count = 0;
    }

    for (uint32_t t = 0; t < response->topics_count; t++) {
        for (uint32_t i = 0; i < response->topics[t].partitions_count; i++) {
            const struct sti_group_row *partition = *partitions++;
            response->topics[t].partitions[i].partition_index = partition->partition;
            response->topics[t].partitions[i].error_code =
                kafka_error(partition->status == STI_E_NOT_FOUND ? STI_OK : partition->status,
                            KAFKA_IN_GROUP_PARTITION);
        }
    }

    kafka_respond(request);
}

void kafka_handle_offset_delete(struct kafka_request *request)
{
    const struct kafka_offset_delete_request *body = request->body;
    struct kafka_offset_delete_response *response = request->response;
    size_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }

    if (!kafka_reserve_or_retry(request, (count + body->topics_count) * ENTRY_BYTES,
                                kafka_handle_offset_delete)) {
        return;
    }

    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_DELETE_OFFSETS, body->group_id, delete_respond);
    response->topics = KAFKA_NEW(request, kafka_offset_delete_response_topics, body->topics_count);
    response->topics_count = body->topics_count;

    if (response->topics == NULL || !kafka_group_partitions_new(request, state, count)) {
        kafka_disconnect(request, no_memory);
        return;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        const struct kafka_offset_delete_request_topics *topic = &body->topics[t];
        struct kafka_offset_delete_response_topics *out = &response->topics[t];
        const char *name = kafka_partition_topic(request, topic->name);

        out->name = topic->name;
        out->partitions =
            KAFKA_NEW(request, kafka_offset_delete_response_partitions, topic->partitions_count);
        out->partitions_count = topic->partitions_count;
        if (out->partitions == NULL) {
            kafka_disconnect(request, no_memory);
            return;
        }

        for (uint32_t i = 0; i < topic->partitions_count; i++) {
            (void)kafka_group_partition_add(&state->call, name,
                                            topic->partitions[i].partition_index);
        }
    }

    kafka_group_call_run(request);
}
