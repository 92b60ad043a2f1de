/* offsets.c -- FindCoordinator, OffsetCommit, TxnOffsetCommit, OffsetFetch and OffsetDelete. */
#include "group_call.h"
#include "partitions.h"
#include "transaction_call.h"

enum {
    KEY_GROUP = 0,
    KEY_TRANSACTION = 1,
    /* versions of TxnOffsetCommit */
    TXN_RETRY_VERSION = 3, /* its clients retry after COORDINATOR_LOAD_IN_PROGRESS */
    TXN_NEW_VERSION = 5,   /* the commit adds the group to the transaction */
    /* The first request for a coordinator creates its internal topic. It waits for that, because
     * clients pause for up to a second before they ask again. */
    FIND_RETRY_MS = 20,
    FIND_ATTEMPTS = 25,
    ROW_BYTES = 256,  /* for a partition: its row, its part of the response, and the encoding */
    ITEM_BYTES = 1024 /* likewise for a coordinator, a group or a topic */
};

static const char no_memory[] = "out of memory";

/* ---- FindCoordinator ------------------------------------------------------------------------- */

static void find_fail(struct kfk_request *request, uint32_t i, int16_t code, const char *message)
{
    struct kfk_find_coordinator_response *response = request->response;
    struct kfk_find_coordinator_response_coordinators *out = &response->coordinators[i];
    out->error_code = code;
    out->error_message = kfk_strdup(request, message);
    out->node_id = out->port = -1;
    out->host = "";
    kfk_each_next(request);
}

/* Report the coordinator of key `i`, or else the error `code`. */
static void find_report(struct kfk_request *request, uint32_t i, int16_t code, int32_t node_id,
                        const char *message)
{
    struct kfk_find_coordinator_response *response = request->response;
    struct kfk_find_coordinator_response_coordinators *out = &response->coordinators[i];
    if (code != KFK_NONE) {
        find_fail(request, i, code, message);
    } else if (kfk_node_find(request, node_id, &out->host, &out->port) != STI_OK) {
        find_fail(request, i, KFK_COORDINATOR_NOT_AVAILABLE,
                  "the coordinator does not have this listener");
    } else {
        out->node_id = node_id;
        kfk_each_next(request);
    }
}

static bool find_waits(int status, uint32_t index, uint32_t attempts)
{
    return status == STI_E_UNAVAILABLE && index == 0 && attempts < FIND_ATTEMPTS;
}

static void find_group_answer(struct kfk_request *request)
{
    const struct kfk_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    if (find_waits(call->status, state->index, state->attempts)) {
        kfk_continue(request, FIND_RETRY_MS, kfk_group_call_run);
    } else {
        find_report(request, state->index, kfk_group_call_error(call), call->leader_hint,
                    call->err.msg);
    }
}

static void find_transaction_answer(struct kfk_request *request)
{
    const struct kfk_transaction_call *state = request->state;
    const struct sti_transaction_call *call = &state->call;
    if (find_waits(call->status, state->index, state->attempts)) {
        kfk_continue(request, FIND_RETRY_MS, kfk_transaction_call_run);
    } else {
        find_report(request, state->index, kfk_transaction_call_error(request), call->leader_hint,
                    call->err.msg);
    }
}

static void find_begin(struct kfk_request *request, uint32_t i)
{
    const struct kfk_find_coordinator_request *body = request->body;
    struct kfk_find_coordinator_response *response = request->response;
    const char *key = request->version >= 4 ? body->coordinator_keys[i] : body->key;
    response->coordinators[i].key = key;
    if (body->key_type == KEY_TRANSACTION) {
        struct kfk_transaction_call *state = kfk_transaction_call_new(
            request, STI_TRANSACTION_FIND, kfk_transaction_of(request, key, -1, -1, false),
            find_transaction_answer);
        if (state != NULL) {
            state->index = i;
            kfk_transaction_call_run(request);
        }
        return;
    }
    struct kfk_group_call *state =
        kfk_group_call_new(request, STI_GROUP_FIND, key, find_group_answer);
    if (state == NULL) {
        kfk_disconnect(request, no_memory);
    } else if (body->key_type != KEY_GROUP) {
        find_fail(request, i, KFK_INVALID_REQUEST,
                  "only groups and transactions have coordinators");
    } else {
        state->index = i;
        kfk_group_call_run(request);
    }
}

static void find_finish(struct kfk_request *request)
{
    struct kfk_find_coordinator_response *response = request->response;
    if (request->version < 4) {
        response->error_code = response->coordinators->error_code;
        response->error_message = response->coordinators->error_message;
        response->node_id = response->coordinators->node_id;
        response->host = response->coordinators->host;
        response->port = response->coordinators->port;
    }
    kfk_respond(request);
}

void kfk_handle_find_coordinator(struct kfk_request *request)
{
    const struct kfk_find_coordinator_request *body = request->body;
    struct kfk_find_coordinator_response *response = request->response;
    uint32_t count = request->version >= 4 ? body->coordinator_keys_count : 1;
    if (!kfk_reserve(request, (uint64_t)count * ITEM_BYTES, kfk_handle_find_coordinator)) {
        return;
    }
    response->coordinators = KFK_NEW(request, kfk_find_coordinator_response_coordinators, count);
    response->coordinators_count = count;
    if (response->coordinators == NULL) {
        kfk_disconnect(request, no_memory);
    } else {
        kfk_each(request, count, find_begin, find_finish);
    }
}

/* ---- OffsetCommit and TxnOffsetCommit -------------------------------------------------------- */

static int16_t commit_error(const struct sti_group_call *call)
{
    switch (call->status) {
    case STI_E_FENCED:
        return call->transaction_refused ? KFK_INVALID_PRODUCER_EPOCH : KFK_FENCED_INSTANCE_ID;
    case STI_E_PERMISSION_DENIED:
        return kfk_error(call->status,
                         call->transaction_refused ? KFK_IN_TRANSACTION : KFK_IN_GROUP);
    case STI_E_UNKNOWN_EPOCH:
    case STI_E_RESOURCE_EXHAUSTED:
        return kfk_error(call->status, KFK_IN_GROUP_ROW);
    default:
        return kfk_group_call_error(call);
    }
}

/* Respond with the results of the rows, which `topics` has in the same order. In a transaction, one
 * refused row cancels the others. They get its code, because clients know no code for that here. */
static void commit_respond(struct kfk_request *request,
                           const struct kfk_offset_commit_response_topics *topics, uint32_t count)
{
    const struct kfk_group_call *state = request->state;
    struct sti_group_row *const *rows = state->call.rows;
    int16_t whole = commit_error(&state->call);
    int cause = STI_E_CANCELLED;
    for (uint32_t i = 0; i < state->call.row_count && cause == STI_E_CANCELLED; i++) {
        cause = rows[i]->status == STI_OK ? cause : rows[i]->status;
    }
    for (uint32_t t = 0; t < count; t++) {
        for (uint32_t i = 0; i < topics[t].partitions_count; i++) {
            const struct sti_group_row *row = *rows++;
            int status = row->status == STI_E_CANCELLED ? cause : row->status;
            int16_t code = whole;
            if (status != STI_OK && (status != STI_E_CANCELLED || whole == KFK_NONE)) {
                code = kfk_error(status, KFK_IN_GROUP_ROW);
            }
            topics[t].partitions[i].partition_index = row->partition;
            topics[t].partitions[i].error_code =
                kfk_error_in_version(code, request->api->schema, request->version);
        }
    }
    kfk_respond(request);
}

static void commit_answer(struct kfk_request *request)
{
    const struct kfk_offset_commit_response *response = request->response;
    commit_respond(request, response->topics, response->topics_count);
}

/* Add a topic to the response. @return its name for the rows; NULL if memory has run out */
static const char *commit_topic(struct kfk_request *request, const char *name, uint32_t count,
                                struct kfk_offset_commit_response_topics *out)
{
    out->name = name;
    out->partitions = KFK_NEW(request, kfk_offset_commit_response_partitions, count);
    out->partitions_count = count;
    return out->partitions == NULL ? NULL : kfk_row_topic(request, name);
}

static void commit_row(struct sti_group_row *row, int64_t offset, int32_t leader_epoch,
                       struct kfk_bytes metadata)
{
    row->offset = offset;
    row->last_epoch = leader_epoch < 0 ? -1 : leader_epoch;
    row->metadata_len = metadata.len;
    row->metadata = metadata.len == 0 ? NULL : (const char *)metadata.data;
}

void kfk_handle_offset_commit(struct kfk_request *request)
{
    const struct kfk_offset_commit_request *body = request->body;
    struct kfk_offset_commit_response *response = request->response;
    size_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }
    if (!kfk_reserve(request, (count + body->topics_count) * ROW_BYTES, kfk_handle_offset_commit)) {
        return;
    }
    struct kfk_group_call *state =
        kfk_group_call_new(request, STI_GROUP_COMMIT, body->group_id, commit_answer);
    response->topics = KFK_NEW(request, kfk_offset_commit_response_topics, body->topics_count);
    response->topics_count = body->topics_count;
    bool ok = response->topics != NULL && kfk_group_rows_new(request, state, count);
    for (uint32_t t = 0; ok && t < body->topics_count; t++) {
        const struct kfk_offset_commit_request_topics *topic = &body->topics[t];
        const char *name =
            commit_topic(request, topic->name, topic->partitions_count, &response->topics[t]);
        ok = name != NULL;
        for (uint32_t i = 0; i < topic->partitions_count; i++) {
            const struct kfk_offset_commit_request_partitions *in = &topic->partitions[i];
            commit_row(kfk_group_row_add(&state->call, name, in->partition_index),
                       in->committed_offset, in->committed_leader_epoch, in->committed_metadata);
        }
    }
    if (!ok) {
        kfk_disconnect(request, no_memory);
        return;
    }
    state->call.member_id = body->member_id;
    state->call.instance_id = body->group_instance_id;
    state->call.member_epoch = body->generation_id_or_member_epoch;
    kfk_group_call_run(request);
}

static void txn_commit_answer(struct kfk_request *request)
{
    const struct kfk_txn_offset_commit_response *response = request->response;
    commit_respond(request, response->topics, response->topics_count);
}

void kfk_handle_txn_offset_commit(struct kfk_request *request)
{
    const struct kfk_txn_offset_commit_request *body = request->body;
    struct kfk_txn_offset_commit_response *response = request->response;
    size_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }
    if (!kfk_reserve(request, (count + body->topics_count) * ROW_BYTES,
                     kfk_handle_txn_offset_commit)) {
        return;
    }
    struct kfk_group_call *state =
        kfk_group_call_new(request, STI_GROUP_COMMIT, body->group_id, txn_commit_answer);
    struct sti_transaction *transaction = kfk_alloc(request, 1, sizeof *transaction);
    response->topics = KFK_NEW(request, kfk_offset_commit_response_topics, body->topics_count);
    response->topics_count = body->topics_count;
    bool ok = transaction != NULL && response->topics != NULL &&
              kfk_group_rows_new(request, state, count);
    for (uint32_t t = 0; ok && t < body->topics_count; t++) {
        const struct kfk_txn_offset_commit_request_topics *topic = &body->topics[t];
        const char *name =
            commit_topic(request, topic->name, topic->partitions_count, &response->topics[t]);
        ok = name != NULL;
        for (uint32_t i = 0; i < topic->partitions_count; i++) {
            const struct kfk_txn_offset_commit_request_partitions *in = &topic->partitions[i];
            commit_row(kfk_group_row_add(&state->call, name, in->partition_index),
                       in->committed_offset, in->committed_leader_epoch, in->committed_metadata);
        }
    }
    if (!ok) {
        kfk_disconnect(request, no_memory);
        return;
    }
    *transaction = kfk_transaction_of(request, body->transactional_id, body->producer_id,
                                      body->producer_epoch, request->version < TXN_NEW_VERSION);
    if (request->version >= TXN_RETRY_VERSION && request->version < TXN_NEW_VERSION) {
        transaction->flags |= STI_TRANSACTION_SAME_CONNECTION;
    }
    state->call.transaction = transaction;
    state->call.member_id = body->member_id;
    state->call.instance_id = body->group_instance_id;
    state->call.member_epoch = body->generation_id_or_member_epoch;
    kfk_group_call_run(request);
}

/* ---- OffsetFetch ----------------------------------------------------------------------------- */

/* A request before version 8 is converted to a list of one group, and its response back. */

/* Rows of one topic follow each other, and have the same pointer to its name. */
static uint32_t topic_end(const struct sti_group_row *const *rows, uint32_t count, uint32_t first)
{
    uint32_t end = first + 1;
    while (end < count && rows[end]->topic == rows[first]->topic) {
        end++;
    }
    return end;
}

/* Copy the rows of one topic into the response. `code` is the error of the whole group.
 * @return false if memory has run out */
static bool fetch_copy(struct kfk_request *request, const struct sti_group_row *const *rows,
                       uint32_t count, int16_t code,
                       struct kfk_offset_fetch_response_groups_topics *out)
{
    const struct kfk_group_call *state = request->state;
    bool is_borrowed = state->call.rows == NULL; /* a name from the request may be long */
    out->name = is_borrowed ? kfk_strdup(request, rows[0]->topic) : rows[0]->topic;
    out->partitions = KFK_NEW(request, kfk_offset_fetch_response_groups_topics_partitions, count);
    out->partitions_count = count;
    bool ok = out->name != NULL && out->partitions != NULL;
    for (uint32_t i = 0; ok && i < count; i++) {
        const struct sti_group_row *row = rows[i];
        struct kfk_offset_fetch_response_groups_topics_partitions *to = &out->partitions[i];
        uint8_t *copy = row->metadata_len == 0 ? NULL : kfk_alloc(request, row->metadata_len, 1);
        ok = row->metadata_len == 0 || copy != NULL;
        to->partition_index = row->partition;
        to->committed_offset = row->offset;
        to->committed_leader_epoch = row->last_epoch;
        to->metadata.data =
            copy == NULL ? (const uint8_t *)"" : memcpy(copy, row->metadata, row->metadata_len);
        to->metadata.len = row->metadata_len;
        to->error_code = code;
        if (code == KFK_NONE) {
            to->error_code = kfk_error(row->status, KFK_IN_GROUP_ROW);
        }
    }
    return ok;
}

/* Give the rows of a finished call the whole names of their topics again; see kfk_row_topic. */
static void fetch_restore_names(struct kfk_request *request)
{
    const struct kfk_group_call *state = request->state;
    const struct kfk_offset_fetch_request *body = request->body;
    const struct kfk_offset_fetch_request_groups *group = &body->groups[state->index];
    uint32_t at = 0;
    for (uint32_t t = 0; group->topics != NULL && t < group->topics_count; t++) {
        for (uint32_t k = 0; k < group->topics[t].partition_indexes_count; k++) {
            state->call.rows[at++]->topic = group->topics[t].name;
        }
    }
}

static void fetch_answer(struct kfk_request *request)
{
    const struct kfk_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    struct kfk_offset_fetch_response *response = request->response;
    struct kfk_offset_fetch_response_groups *out = &response->groups[state->index];
    const struct sti_group_row *const *rows = (const struct sti_group_row *const *)call->rows;
    /* As in Kafka, a queue group has no offsets here. Monitoring tools ask for every listed group. */
    bool succeeds = call->status == STI_OK || call->status == STI_E_NOT_FOUND;
    uint32_t count = succeeds || request->version == 1 ? call->row_count : 0;
    uint32_t topics = 0;
    uint64_t bytes = 0;
    if (call->status == STI_E_STALE_EPOCH || call->status == STI_E_UNKNOWN_EPOCH) {
        out->error_code = KFK_STALE_MEMBER_EPOCH;
    } else {
        out->error_code = (int16_t)(succeeds ? KFK_NONE : kfk_group_call_error(call));
    }
    if (call->status == STI_OK && rows == NULL) {
        rows = call->groups[0]->rows;
        count = call->groups[0]->row_count;
        bytes = (uint64_t)count * ROW_BYTES;
    }
    for (uint32_t i = 0; i < count; i++) {
        if (call->status != STI_OK) { /* an earlier attempt may have left a result */
            *call->rows[i] = (struct sti_group_row){.struct_size = sizeof(struct sti_group_row),
                                                    .topic = rows[i]->topic,
                                                    .partition = rows[i]->partition,
                                                    .offset = -1,
                                                    .last_epoch = -1};
        }
        topics += i == 0 || rows[i]->topic != rows[i - 1]->topic;
        bytes += 2 * (uint64_t)rows[i]->metadata_len;
    }
    if (!kfk_reserve(request, bytes + (uint64_t)topics * ITEM_BYTES, kfk_group_call_run)) {
        return;
    }
    fetch_restore_names(request);
    out->topics = KFK_NEW(request, kfk_offset_fetch_response_groups_topics, topics);
    bool ok = out->topics != NULL;
    for (uint32_t first = 0, end = 0; ok && first < count; first = end) {
        end = topic_end(rows, count, first);
        ok = fetch_copy(request, rows + first, end - first, out->error_code,
                        &out->topics[out->topics_count++]);
    }
    if (ok) {
        kfk_each_next(request);
    } else {
        kfk_disconnect(request, no_memory);
    }
}

static size_t fetch_row_count(const struct kfk_offset_fetch_request_groups *group)
{
    size_t count = 0;
    for (uint32_t t = 0; t < group->topics_count; t++) {
        count += group->topics[t].partition_indexes_count;
    }
    return count;
}

static void fetch_begin(struct kfk_request *request, uint32_t i)
{
    const struct kfk_offset_fetch_request *body = request->body;
    const struct kfk_offset_fetch_request_groups *group = &body->groups[i];
    struct kfk_offset_fetch_response *response = request->response;
    struct kfk_group_call *state =
        kfk_group_call_new(request, STI_GROUP_OFFSETS, group->group_id, fetch_answer);
    if (state == NULL ||
        (group->topics != NULL && !kfk_group_rows_new(request, state, fetch_row_count(group)))) {
        kfk_disconnect(request, no_memory);
        return;
    }
    for (uint32_t t = 0; group->topics != NULL && t < group->topics_count; t++) {
        const char *name = kfk_row_topic(request, group->topics[t].name);
        for (uint32_t k = 0; k < group->topics[t].partition_indexes_count; k++) {
            (void)kfk_group_row_add(&state->call, name, group->topics[t].partition_indexes[k]);
        }
    }
    response->groups[i].group_id = group->group_id;
    state->index = i;
    state->call.member_id = group->member_id == NULL ? "" : group->member_id;
    state->call.member_epoch = group->member_epoch;
    state->call.flags |= body->require_stable ? STI_GROUP_REQUIRE_STABLE : 0;
    kfk_group_call_run(request);
}

/* @return false if memory has run out */
static bool fetch_convert_request(struct kfk_request *request)
{
    struct kfk_offset_fetch_request *body = request->body;
    struct kfk_offset_fetch_request_groups_topics *topics =
        KFK_NEW(request, kfk_offset_fetch_request_groups_topics, body->topics_count);
    body->groups = KFK_NEW(request, kfk_offset_fetch_request_groups, 1);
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
static bool fetch_convert_response(struct kfk_request *request)
{
    struct kfk_offset_fetch_response *response = request->response;
    const struct kfk_offset_fetch_response_groups *group = response->groups;
    response->error_code = group->error_code;
    response->topics = KFK_NEW(request, kfk_offset_fetch_response_topics, group->topics_count);
    response->topics_count = group->topics_count;
    bool ok = response->topics != NULL;
    for (uint32_t t = 0; ok && t < group->topics_count; t++) {
        struct kfk_offset_fetch_response_topics *out = &response->topics[t];
        out->name = group->topics[t].name;
        out->partitions_count = group->topics[t].partitions_count;
        out->partitions =
            KFK_NEW(request, kfk_offset_fetch_response_partitions, out->partitions_count);
        ok = out->partitions != NULL;
        for (uint32_t i = 0; ok && i < out->partitions_count; i++) {
            const struct kfk_offset_fetch_response_groups_topics_partitions *from =
                &group->topics[t].partitions[i];
            out->partitions[i] = (struct kfk_offset_fetch_response_partitions){
                .partition_index = from->partition_index,
                .committed_offset = from->committed_offset,
                .committed_leader_epoch = from->committed_leader_epoch,
                .metadata = from->metadata,
                .error_code = from->error_code};
        }
    }
    return ok;
}

static void fetch_finish(struct kfk_request *request)
{
    if (request->version >= 8 || fetch_convert_response(request)) {
        kfk_respond(request);
    } else {
        kfk_disconnect(request, no_memory);
    }
}

void kfk_handle_offset_fetch(struct kfk_request *request)
{
    const struct kfk_offset_fetch_request *body = request->body;
    struct kfk_offset_fetch_response *response = request->response;
    if (request->version < 8 && body->groups_count == 0 && !fetch_convert_request(request)) {
        kfk_disconnect(request, no_memory);
        return;
    }
    uint64_t count = 0;
    for (uint32_t i = 0; i < body->groups_count; i++) {
        count += fetch_row_count(&body->groups[i]) + 1;
    }
    if (!kfk_reserve(request, count * ROW_BYTES, kfk_handle_offset_fetch)) {
        return;
    }
    response->groups = KFK_NEW(request, kfk_offset_fetch_response_groups, body->groups_count);
    response->groups_count = body->groups_count;
    if (response->groups == NULL) {
        kfk_disconnect(request, no_memory);
    } else {
        kfk_each(request, body->groups_count, fetch_begin, fetch_finish);
    }
}

/* ---- OffsetDelete ---------------------------------------------------------------------------- */

static void delete_answer(struct kfk_request *request)
{
    const struct kfk_group_call *state = request->state;
    struct kfk_offset_delete_response *response = request->response;
    struct sti_group_row *const *rows = state->call.rows;
    response->error_code = kfk_group_call_error(&state->call);
    if (response->error_code != KFK_NONE) {
        response->topics_count = 0;
    }
    for (uint32_t t = 0; t < response->topics_count; t++) {
        for (uint32_t i = 0; i < response->topics[t].partitions_count; i++) {
            const struct sti_group_row *row = *rows++;
            response->topics[t].partitions[i].partition_index = row->partition;
            response->topics[t].partitions[i].error_code =
                kfk_error(row->status == STI_E_NOT_FOUND ? STI_OK : row->status, KFK_IN_GROUP_ROW);
        }
    }
    kfk_respond(request);
}

void kfk_handle_offset_delete(struct kfk_request *request)
{
    const struct kfk_offset_delete_request *body = request->body;
    struct kfk_offset_delete_response *response = request->response;
    size_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }
    if (!kfk_reserve(request, (count + body->topics_count) * ROW_BYTES, kfk_handle_offset_delete)) {
        return;
    }
    struct kfk_group_call *state =
        kfk_group_call_new(request, STI_GROUP_DELETE_OFFSETS, body->group_id, delete_answer);
    response->topics = KFK_NEW(request, kfk_offset_delete_response_topics, body->topics_count);
    response->topics_count = body->topics_count;
    bool ok = response->topics != NULL && kfk_group_rows_new(request, state, count);
    for (uint32_t t = 0; ok && t < body->topics_count; t++) {
        const struct kfk_offset_delete_request_topics *topic = &body->topics[t];
        struct kfk_offset_delete_response_topics *out = &response->topics[t];
        const char *name = kfk_row_topic(request, topic->name);
        out->name = topic->name;
        out->partitions =
            KFK_NEW(request, kfk_offset_delete_response_partitions, topic->partitions_count);
        out->partitions_count = topic->partitions_count;
        ok = out->partitions != NULL;
        for (uint32_t i = 0; i < topic->partitions_count; i++) {
            (void)kfk_group_row_add(&state->call, name, topic->partitions[i].partition_index);
        }
    }
    if (ok) {
        kfk_group_call_run(request);
    } else {
        kfk_disconnect(request, no_memory);
    }
}
