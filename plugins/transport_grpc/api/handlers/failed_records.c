/* failed_records.c -- FailedRecords: one call in a queue session of its own, which has no locks. */
#include "rpc.h"
#include "streamit/broker_queues.h"

enum { RUNS_MAX = 1024, BROKER_MINOR_NEEDED = 26 };

_Static_assert((int)STREAMIT__V1__FAILED_ACTION__FAILED_RETRY == (int)STI_QUEUE_FAILED_RETRY &&
                   (int)STREAMIT__V1__FAILED_ACTION__FAILED_DISCARD ==
                       (int)STI_QUEUE_FAILED_DISCARD,
               "the actions have the same numbers");

/* It has the memory of the response too, so nothing can fail after the action. */
struct operation {
    struct sti_queue_call call;
    struct sti_queue_row row, *rows[1];
    struct sti_queue_failed failed;
    struct sti_queue_lock runs[RUNS_MAX];
    Streamit__V1__OffsetRun messages[RUNS_MAX], *pointers[RUNS_MAX];
};

static void respond(struct rpc_call *rpc, struct operation *op)
{
    Streamit__V1__FailedRecordsResponse response = STREAMIT__V1__FAILED_RECORDS_RESPONSE__INIT;

    for (uint32_t i = 0; i < op->failed.run_count; i++) {
        streamit__v1__offset_run__init(&op->messages[i]);
        op->messages[i].first = op->runs[i].first;
        op->messages[i].last = op->runs[i].last;
        op->pointers[i] = &op->messages[i];
    }

    response.count = op->failed.count;
    response.runs = op->pointers;
    response.n_runs = op->failed.run_count;
    rpc_respond(rpc, &response.base);
}

static void on_done(struct sti_queue_call *call)
{
    struct operation *op = STI_CONTAINER_OF(call, struct operation, call);
    struct rpc_call *rpc = call->user;

    rpc_broker(rpc->api)->queue_close(rpc->api->broker.self, call->session);
    if (call->status != STI_OK) {
        rpc_finish(rpc, call->status, &call->err);
    } else if (op->row.status != STI_OK) {
        rpc->leader_hint = rpc_leader_hint(rpc, &rpc->arena, op->row.leader_hint);
        rpc_finish(rpc, op->row.status, &op->row.err);
    } else {
        respond(rpc, op);
    }
    rpc_unref(rpc);
}

/* After STI_OK, on_done runs. */
static int begin(struct rpc_call *rpc, const Streamit__V1__FailedRecordsRequest *request,
                 struct sti_err *err)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);
    void *self = rpc->api->broker.self;
    if (broker->iface.minor < BROKER_MINOR_NEEDED) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "this broker keeps no failed records");
    }

    struct operation *op = net_arena_alloc(&rpc->arena, 1, sizeof *op);
    if (op == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request");
    }

    op->failed = (struct sti_queue_failed){
        .struct_size = sizeof op->failed,
        .action = (int32_t)request->action,
        .topic = request->topic,
        .first = request->offsets == NULL ? 0 : request->offsets->first,
        .last = request->offsets == NULL ? INT64_MAX : request->offsets->last,
        .runs = op->runs,
        .run_max = RUNS_MAX};
    op->row = (struct sti_queue_row){
        .struct_size = sizeof op->row, .partition = request->partition, .failed = &op->failed};
    op->rows[0] = &op->row;
    op->call = (struct sti_queue_call){.struct_size = sizeof op->call,
                                       .request = &rpc->request,
                                       .rows = op->rows,
                                       .row_count = 1,
                                       .done = on_done,
                                       .user = rpc};

    int rc = broker->queue_open(self, &rpc->request, request->group, &op->call.session, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker->queue_call(self, &op->call, err);
    if (rc != STI_OK) {
        broker->queue_close(self, op->call.session);
    }
    return rc;
}

void rpc_failed_records_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(FailedRecordsRequest, failed_records_request)

    struct sti_err err;
    sti_err_clear(&err);

    int rc = begin(rpc, request, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
}
