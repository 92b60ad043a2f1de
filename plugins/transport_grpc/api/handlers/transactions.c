/* transactions.c -- InitProducer, and the calls that end, list and describe transactions. */
#include <string.h>

#include "rpc.h"

/* Finish a call that has failed, and drop the handler's reference. */
static void fail(struct rpc_call *rpc, int status, const struct sti_err *err)
{
    rpc_finish(rpc, status, err);
    rpc_unref(rpc);
}

/* EndTransactionResponse has the same fields as InitProducerResponse. */
static void respond_producer(struct rpc_call *rpc, int64_t producer_id, int32_t epoch)
{
    Streamit__V1__InitProducerResponse response = STREAMIT__V1__INIT_PRODUCER_RESPONSE__INIT;
    response.producer_id = producer_id;
    response.producer_epoch = epoch;
    rpc_respond(rpc, &response.base);
}

/* ---- idempotent producers ---- */

static void on_id(struct sti_init_producer *call)
{
    struct rpc_call *rpc = call->user;

    if (call->status != STI_OK) {
        rpc->retry_after_ms = call->retry_after_ms;
        fail(rpc, call->status, &call->err);
        return;
    }

    respond_producer(rpc, call->producer_id, call->producer_epoch);
    rpc_unref(rpc);
}

static void init_idempotent(struct rpc_call *rpc)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct sti_err err;

    sti_err_clear(&err);
    struct sti_init_producer *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    if (call == NULL) {
        fail(rpc, STI_E_NO_MEMORY, &err);
        return;
    }

    *call = (struct sti_init_producer){.struct_size = sizeof *call,
                                       .request = &rpc->request,
                                       .producer_id = -1,
                                       .done = on_id,
                                       .user = rpc};
    int rc = broker->init_producer(rpc->api->broker.self, call, &err);
    if (rc != STI_OK) {
        fail(rpc, rc, &err);
    }
}

/* ---- what the broker visits ---- */

struct operation {
    struct sti_transaction_call call; /* first */
    struct rpc_call *rpc;
    const char *topic; /* list only transactions with this topic; NULL: all */
    struct sti_transaction_row partition;
    struct sti_transaction_row *partitions[1];
    struct rpc_list found;
    size_t found_len;   /* of the entries, when they are packed */
    struct sti_err err; /* why `found` is incomplete */
};

/* Count a new entry. A short request can ask for a million ids, so stop as soon as the response is
 * too long, or the client has no memory left. */
static void count_entry(struct operation *op, const ProtobufCMessage *entry)
{
    if (op->found.no_memory) {
        (void)sti_err_set(&op->err, STI_E_NO_MEMORY, "no memory for a response");
        return;
    }

    op->found_len += protobuf_c_message_get_packed_size(entry);
    (void)rpc_check_response(op->rpc, op->found_len, &op->err);
}

static bool has_topic(const struct sti_transaction_info *info, const char *topic)
{
    for (uint32_t i = 0; i < info->row_count; i++) {
        if (strcmp(info->rows[i]->topic, topic) == 0) {
            return true;
        }
    }
    return false;
}

static void partitions_out(struct operation *op, const struct sti_transaction_info *info,
                           Streamit__V1__TransactionDescription *out)
{
    struct rpc_list list = {.arena = op->found.arena};
    char *topic = NULL;

    for (uint32_t i = 0; i < info->row_count && !list.no_memory; i++) {
        Streamit__V1__TransactionPartition *entry = rpc_list_add(&list, sizeof *entry);

        /* Consecutive partitions of one topic use one copy of its name. */
        if (topic == NULL || strcmp(topic, info->rows[i]->topic) != 0) {
            topic = rpc_list_text(&list, info->rows[i]->topic);
        }

        if (entry != NULL) {
            streamit__v1__transaction_partition__init(entry);
            entry->topic = topic;
            entry->partition = info->rows[i]->partition;
        }
    }

    out->partitions = (Streamit__V1__TransactionPartition **)list.rows;
    out->n_partitions = list.count;
    op->found.no_memory |= list.no_memory;
}

static void visit_transaction(struct sti_transaction_call *call,
                              const struct sti_transaction_info *info)
{
    struct operation *op = call->user;
    if (op->err.code != STI_OK || (op->topic != NULL && !has_topic(info, op->topic))) {
        return;
    }

    struct {
        Streamit__V1__TransactionDescription description; /* first */
        Streamit__V1__Transaction name;
    } *entry = rpc_list_add(&op->found, sizeof *entry);
    if (entry != NULL) {
        streamit__v1__transaction__init(&entry->name);
        entry->name.id = rpc_list_text(&op->found, info->id);
        entry->name.producer_id = info->producer_id;
        entry->name.epoch = info->epoch;

        streamit__v1__transaction_description__init(&entry->description);
        entry->description.transaction = &entry->name;
        entry->description.state = (Streamit__V1__TransactionState)info->state;
        entry->description.age_ms = info->age_ms;
        entry->description.timeout_ms = info->timeout_ms;
        partitions_out(op, info, &entry->description);
    }

    count_entry(op, (const ProtobufCMessage *)entry);
}

static void visit_producer(struct sti_transaction_call *call, const struct sti_producer_info *info)
{
    struct operation *op = call->user;
    if (op->err.code != STI_OK) {
        return;
    }

    Streamit__V1__ProducerDescription *entry = rpc_list_add(&op->found, sizeof *entry);
    if (entry != NULL) {
        streamit__v1__producer_description__init(entry);
        entry->producer_id = info->producer_id;
        entry->epoch = info->epoch;
        entry->last_sequence = info->last_sequence;
        entry->first_offset = info->first_offset;
    }
    count_entry(op, (const ProtobufCMessage *)entry);
}

/* ---- responses ---- */

static void respond_list(struct operation *op)
{
    struct rpc_call *rpc = op->rpc;
    Streamit__V1__ListTransactionsResponse response =
        STREAMIT__V1__LIST_TRANSACTIONS_RESPONSE__INIT;

    response.transactions = (Streamit__V1__TransactionDescription **)op->found.rows;
    response.n_transactions = op->found.count;
    response.incomplete = op->call.err.msg;

    /* Each node lists only its own transactions. Without the next node, the client's list would be
     * incomplete. */
    response.next_node = rpc_leader_hint(rpc, &rpc->arena, op->call.leader_hint);
    if (response.next_node != NULL) {
        rpc_respond(rpc, &response.base);
        return;
    }

    (void)sti_err_set(&op->err, STI_E_UNAVAILABLE,
                      "this node does not know the coordinators: it has no contact to a quorum of "
                      "voters, or is not in service");
    rpc_finish(rpc, op->err.code, &op->err);
}

static void respond(struct operation *op)
{
    Streamit__V1__DescribeTransactionResponse one =
        STREAMIT__V1__DESCRIBE_TRANSACTION_RESPONSE__INIT;
    Streamit__V1__DescribeProducersResponse producers =
        STREAMIT__V1__DESCRIBE_PRODUCERS_RESPONSE__INIT;

    switch (op->call.operation) {
    case STI_TRANSACTION_INIT:
    case STI_TRANSACTION_END:
        respond_producer(op->rpc, op->call.producer_id, op->call.epoch);
        break;
    case STI_TRANSACTION_LIST:
        respond_list(op);
        break;
    case STI_TRANSACTION_PRODUCERS:
        producers.producers = (Streamit__V1__ProducerDescription **)op->found.rows;
        producers.n_producers = op->found.count;
        rpc_respond(op->rpc, &producers.base);
        break;
    default: /* an abort finds nothing, and its response has no fields */
        one.transaction = op->found.count > 0 ? op->found.rows[0] : NULL;
        rpc_respond(op->rpc, &one.base);
    }
}

static void on_called(struct sti_transaction_call *call)
{
    struct operation *op = call->user;
    struct rpc_call *rpc = op->rpc;

    /* DescribeProducers goes to a partition's leader, and the other calls to a coordinator. */
    if (call->status == STI_E_COORDINATOR_MOVED || call->status == STI_E_NOT_LEADER) {
        rpc->leader_hint = rpc_leader_hint(rpc, &rpc->arena, call->leader_hint);
    }

    if (call->status != STI_OK) {
        rpc->retry_after_ms = call->retry_after_ms;
        rpc_finish(rpc, call->status, &call->err);
    } else if (op->err.code != STI_OK) {
        rpc_finish(rpc, op->err.code, &op->err);
    } else {
        respond(op);
    }

    rpc_unref(rpc);
}

/* ---- requests ---- */

struct sti_transaction rpc_transaction_of(const Streamit__V1__Transaction *from)
{
    if (from == NULL) {
        return (struct sti_transaction){.id = "", .producer_id = -1, .epoch = -1};
    }
    return (struct sti_transaction){
        .id = from->id, .producer_id = from->producer_id, .epoch = from->epoch};
}

/* Start an operation like `given`. Its `partition` is used only if that has a topic. */
static void begin(struct rpc_call *rpc, const struct operation *given)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct operation *op = net_arena_alloc(&rpc->arena, 1, sizeof *op);
    struct sti_err err;

    sti_err_clear(&err);
    if (op == NULL) {
        fail(rpc, STI_E_NO_MEMORY, &err);
        return;
    }

    *op = *given;
    op->rpc = rpc;
    op->found.arena = &rpc->arena;
    op->partition.struct_size = sizeof op->partition;
    op->partitions[0] = &op->partition;

    op->call.struct_size = sizeof op->call;
    op->call.request = &rpc->request;
    op->call.rows = op->partitions;
    op->call.row_count = op->partition.topic != NULL ? 1 : 0;
    op->call.visit = visit_transaction;
    op->call.visit_producer = visit_producer;
    op->call.done = on_called;
    op->call.user = op;

    int rc = broker->transaction(rpc->api->broker.self, &op->call, &err);
    if (rc != STI_OK) {
        fail(rpc, rc, &err);
    }
}

void rpc_init_producer_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(InitProducerRequest, init_producer_request)

    struct operation op = {.call = {.operation = STI_TRANSACTION_INIT,
                                    .transaction = rpc_transaction_of(request->previous),
                                    .timeout_ms = request->timeout_ms}};
    op.call.transaction.id = request->transactional_id;

    /* A producer without a transactional id needs no coordinator. */
    if (request->transactional_id[0] == '\0' && request->previous == NULL) {
        init_idempotent(rpc);
    } else {
        begin(rpc, &op);
    }
}

void rpc_end_transaction_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(EndTransactionRequest, end_transaction_request)
    begin(rpc, &(struct operation){.call = {.operation = STI_TRANSACTION_END,
                                            .transaction = rpc_transaction_of(request->transaction),
                                            .commit = request->commit != 0}});
}

void rpc_list_transactions_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ListTransactionsRequest, list_transactions_request)

    int64_t age_ms = (int64_t)MIN(request->older_than_ms, (uint64_t)INT64_MAX);
    if (request->all && age_ms == 0) {
        age_ms = -1; /* also the ids without an open transaction */
    }

    struct sti_transaction any = rpc_transaction_of(NULL);
    if (request->allow_partial) {
        any.flags |= STI_TRANSACTION_ALLOW_PARTIAL;
    }

    begin(rpc,
          &(struct operation){
              .call = {.operation = STI_TRANSACTION_LIST, .transaction = any, .age_min_ms = age_ms},
              .topic = request->topic[0] == '\0' ? NULL : request->topic});
}

void rpc_describe_transaction_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(DescribeTransactionRequest, describe_transaction_request)
    begin(rpc, &(struct operation){
                   .call = {.operation = STI_TRANSACTION_DESCRIBE, .transaction.id = request->id}});
}

void rpc_abort_transaction_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(AbortTransactionRequest, abort_transaction_request)
    begin(rpc, &(struct operation){
                   .call = {.operation = STI_TRANSACTION_ABORT, .transaction.id = request->id}});
}

void rpc_describe_producers_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(DescribeProducersRequest, describe_producers_request)
    begin(rpc, &(struct operation){
                   .call = {.operation = STI_TRANSACTION_PRODUCERS,
                            .transaction = rpc_transaction_of(NULL)},
                   .partition = {.topic = request->topic, .partition = request->partition}});
}
