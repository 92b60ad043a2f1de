/* calls.c -- the table of methods, and the events of their calls. */
#include <stdlib.h>
#include <string.h>

#include "rpc.h"

#define UNARY(its_path, its_label, its_handle, ...)                                                \
    {                                                                                              \
        .path = (its_path), .label = (its_label), .payload = true, .handle = (its_handle),         \
        __VA_ARGS__                                                                                \
    }
#define ROUTED(its_target, type)                                                                   \
    .target = (its_target), .request = &streamit__v1__##type##_request__descriptor,                \
    .routed = &routed
#define JOB(its_handle)                                                                            \
    .handle = (its_handle), .sent = gsv_job_sent, .closed = gsv_job_notify, .drain = gsv_job_notify
#define ACCESS(name, operation, its_changes)                                                       \
    UNARY(GSV_API name, name, gsv_access_handle, .broker = true, .access = (operation),            \
          .changes = (its_changes))
#define REFLECTION(version, its_label)                                                             \
    {                                                                                              \
        .path = "/grpc.reflection." version ".ServerReflection/ServerReflectionInfo",              \
        .label = (its_label), .kind = GSV_LONG_STREAM, .handle = gsv_reflection_handle,            \
        .received = gsv_reflection_received, .sent = gsv_reflection_sent,                          \
        .closed = gsv_reflection_closed, .drain = gsv_reflection_drain                             \
    }

static const struct gsv_method routed = {JOB(gsv_routed_handle)};
static const struct gsv_method routed_produce_stream = {JOB(gsv_routed_produce_stream_handle),
                                                        .received = gsv_job_received};
static const struct gsv_method routed_fetch_stream = {JOB(gsv_routed_fetch_stream_handle)};

/* The last row serves all unknown methods. */
const struct gsv_method gsv_methods[GSV_METHODS] = {
    UNARY(GSV_API "Produce", "Produce", gsv_produce_handle, .broker = true, .changes = true,
          ROUTED(GSV_TO_LEADERS, produce)),
    UNARY(GSV_API "Fetch", "Fetch", gsv_fetch_handle, .broker = true, .closed = gsv_fetch_drain,
          .drain = gsv_fetch_drain, ROUTED(GSV_TO_LEADERS, fetch)),
    {.path = GSV_API "ProduceStream",
     .label = "ProduceStream",
     .kind = GSV_RECORD_STREAM,
     .broker = true,
     .routed = &routed_produce_stream,
     .handle = gsv_produce_stream_handle,
     .received = gsv_produce_stream_received,
     .sent = gsv_produce_stream_sent,
     .closed = gsv_produce_stream_closed,
     .drain = gsv_produce_stream_drain},
    {.path = GSV_API "FetchStream",
     .label = "FetchStream",
     .kind = GSV_RECORD_STREAM,
     .payload = true,
     .broker = true,
     .routed = &routed_fetch_stream,
     .handle = gsv_fetch_stream_handle,
     .sent = gsv_fetch_stream_sent,
     .closed = gsv_fetch_stream_closed,
     .drain = gsv_fetch_stream_drain},
    {.path = GSV_API "Consume",
     .label = "Consume",
     .kind = GSV_RECORD_STREAM,
     .broker = true,
     .received = gsv_job_received,
     JOB(gsv_consume_handle)},
    UNARY(GSV_API "ListOffsets", "ListOffsets", gsv_list_offsets_handle, .broker = true,
          ROUTED(GSV_TO_LEADERS, list_offsets)),
    UNARY(GSV_API "DeleteRecords", "DeleteRecords", gsv_delete_records_handle, .broker = true,
          .changes = true, ROUTED(GSV_TO_LEADERS, delete_records)),
    UNARY(GSV_API "UploadRecords", "UploadRecords", gsv_upload_records_handle, .broker = true,
          .changes = true, .repeatable = true, ROUTED(GSV_TO_LEADERS, upload_records)),
    UNARY(GSV_API "ListRemote", "ListRemote", gsv_list_remote_handle, .broker = true,
          .drain = gsv_remote_drain),
    UNARY(GSV_API "VerifyRemote", "VerifyRemote", gsv_verify_remote_handle, .broker = true,
          .drain = gsv_remote_drain),
    UNARY(GSV_API "RestoreTopic", "RestoreTopic", gsv_restore_topic_handle, .broker = true,
          .changes = true, .drain = gsv_remote_drain),
    UNARY(GSV_API "CreateTopic", "CreateTopic", gsv_create_topic_handle, .broker = true,
          .changes = true),
    UNARY(GSV_API "AlterTopic", "AlterTopic", gsv_alter_topic_handle, .broker = true,
          .changes = true),
    UNARY(GSV_API "DeleteTopic", "DeleteTopic", gsv_delete_topic_handle, .broker = true,
          .changes = true),
    UNARY(GSV_API "ListTopics", "ListTopics", gsv_list_topics_handle, .broker = true),
    UNARY(GSV_API "DescribeTopic", "DescribeTopic", gsv_describe_topic_handle, .broker = true,
          ROUTED(GSV_TO_NAMED, describe_topic)),
    UNARY(GSV_API "FindLeader", "FindLeader", gsv_find_leader_handle, .broker = true),
    UNARY(GSV_API "DescribeCluster", "DescribeCluster", gsv_describe_cluster_handle, .broker = true,
          ROUTED(GSV_TO_NAMED, describe_cluster)),
    UNARY(GSV_API "ChangeCluster", "ChangeCluster", gsv_change_cluster_handle, .broker = true,
          .changes = true),
    UNARY(GSV_API "ListPlugins", "ListPlugins", gsv_list_plugins_handle, .broker = true),
    UNARY(GSV_API "Reload", "Reload", gsv_reload_handle, .broker = true, .changes = true),
    UNARY(GSV_API "InitProducer", "InitProducer", gsv_init_producer_handle, .broker = true,
          .changes = true, ROUTED(GSV_TO_TRANSACTION, init_producer)),
    UNARY(GSV_API "PollAssignment", "PollAssignment", gsv_poll_assignment_handle, .broker = true,
          .closed = gsv_poll_assignment_drain, .drain = gsv_poll_assignment_drain,
          ROUTED(GSV_TO_GROUP, poll_assignment)),
    UNARY(GSV_API "CommitOffsets", "CommitOffsets", gsv_commit_offsets_handle, .broker = true,
          .changes = true, .repeatable = true, ROUTED(GSV_TO_GROUP, commit_offsets)),
    UNARY(GSV_API "FetchOffsets", "FetchOffsets", gsv_fetch_offsets_handle, .broker = true,
          ROUTED(GSV_TO_GROUP, fetch_offsets)),
    UNARY(GSV_API "LeaveGroup", "LeaveGroup", gsv_leave_group_handle, .broker = true,
          .changes = true, ROUTED(GSV_TO_GROUP, leave_group)),
    UNARY(GSV_API "ListGroups", "ListGroups", gsv_list_groups_handle, .broker = true,
          ROUTED(GSV_TO_ALL, list_groups)),
    UNARY(GSV_API "DescribeGroup", "DescribeGroup", gsv_describe_group_handle, .broker = true,
          ROUTED(GSV_TO_GROUP, describe_group)),
    UNARY(GSV_API "AlterGroup", "AlterGroup", gsv_alter_group_handle, .broker = true,
          .changes = true),
    UNARY(GSV_API "ResetOffsets", "ResetOffsets", gsv_reset_offsets_handle, .broker = true,
          .changes = true, ROUTED(GSV_TO_GROUP, reset_offsets)),
    UNARY(GSV_API "DeleteGroup", "DeleteGroup", gsv_delete_group_handle, .broker = true,
          .changes = true, ROUTED(GSV_TO_GROUP, delete_group)),
    UNARY(GSV_API "DeleteOffsets", "DeleteOffsets", gsv_delete_offsets_handle, .broker = true,
          .changes = true, ROUTED(GSV_TO_GROUP, delete_offsets)),
    UNARY(GSV_API "EndTransaction", "EndTransaction", gsv_end_transaction_handle, .broker = true,
          .changes = true, .repeatable = true, ROUTED(GSV_TO_TRANSACTION, end_transaction)),
    UNARY(GSV_API "ListTransactions", "ListTransactions", gsv_list_transactions_handle,
          .broker = true, ROUTED(GSV_TO_ALL, list_transactions)),
    UNARY(GSV_API "DescribeTransaction", "DescribeTransaction", gsv_describe_transaction_handle,
          .broker = true, ROUTED(GSV_TO_TRANSACTION, describe_transaction)),
    UNARY(GSV_API "AbortTransaction", "AbortTransaction", gsv_abort_transaction_handle,
          .broker = true, .changes = true, ROUTED(GSV_TO_TRANSACTION, abort_transaction)),
    UNARY(GSV_API "DescribeProducers", "DescribeProducers", gsv_describe_producers_handle,
          .broker = true, ROUTED(GSV_TO_LEADER, describe_producers)),
    UNARY(GSV_API "Login", "Login", gsv_login_handle, .broker = true, .changes = true),
    ACCESS("CreateUser", STI_ACCESS_CREATE_USER, true),
    ACCESS("DeleteUser", STI_ACCESS_DELETE_USER, true),
    ACCESS("ListUsers", STI_ACCESS_LIST_USERS, false),
    ACCESS("AddAcls", STI_ACCESS_ADD_ACLS, true),
    ACCESS("RemoveAcls", STI_ACCESS_REMOVE_ACLS, true),
    ACCESS("ListAcls", STI_ACCESS_LIST_ACLS, false),
    ACCESS("AlterQuota", STI_ACCESS_SET_QUOTA, true),
    ACCESS("ListQuotas", STI_ACCESS_LIST_QUOTAS, false),
    UNARY("/grpc.health.v1.Health/Check", "HealthCheck", gsv_health_check_handle, .broker = false),
    {.path = "/grpc.health.v1.Health/Watch",
     .label = "HealthWatch",
     .kind = GSV_LONG_STREAM,
     .payload = true,
     .handle = gsv_health_watch_handle,
     .sent = gsv_health_watch_sent,
     .closed = gsv_health_watch_closed},
    REFLECTION("v1", "Reflection"),
    REFLECTION("v1alpha", "ReflectionAlpha"),
    [GSV_NESTED_METHOD] = {.path = "", .label = "nested"},
    {.label = "unknown"}};

/* ---- the events of a call ---- */

const struct gsv_method *gsv_method_of(const char *path)
{
    const struct gsv_method *method = gsv_methods;
    while (method->path != NULL && strcmp(method->path, path) != 0) {
        method++;
    }
    return method;
}

int gsv_shutting_down(const struct gsv *gsv, struct sti_err *err)
{
    bool goes_on = gsv->host->node_state(gsv->host->ctx) == STI_NODE_READY;
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       goes_on ? "a reload of node %d ends this listener: connect again"
                               : "node %d is shutting down",
                       (int)gsv->host->node->node_id);
}

/* Check drain, limits and credentials of a new call. @return STI_OK, or the error for the client */
static int admit(struct gsv_rpc *rpc, const struct h2_request *request, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    const struct gsv_method *method = rpc->method;
    if (rpc->other_cluster &&
        method->handle != gsv_describe_topic_handle) { /* see describe_topic */
        return gsv_other_cluster(rpc, err);
    }
    if (method->broker && atomic_load(&gsv->draining)) {
        return gsv_shutting_down(gsv, err);
    }
    if (method->handle == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "there is no method %.128s", request->path);
    }
    if (gsv_is_public(rpc) && rpc->wire->limit != NULL) {
        rpc->wire->limit(rpc, GSV_PUBLIC_BYTES_MAX);
    }
    int rc = gsv_is_public(rpc) ? STI_OK : gsv_context_authenticate(rpc, err);
    if (rc != STI_OK && rpc->other_cluster) {
        return gsv_other_cluster(rpc, err); /* the credentials are not meant for this cluster */
    }
    return rc == STI_OK ? gsv_client_enter(rpc, request->address, err) : rc;
}

static void rpc_init(struct gsv *gsv, struct gsv_rpc *rpc, const struct gsv_method *method)
{
    pthread_mutexattr_t attr;
    rpc->gsv = gsv;
    rpc->server = rpc->method = method;
    atomic_init(&rpc->refs, 1);
    pthread_mutexattr_init(&attr);
    pthread_mutexattr_settype(&attr, PTHREAD_MUTEX_RECURSIVE);
    pthread_mutex_init(&rpc->mu, &attr);
    pthread_mutexattr_destroy(&attr);
    (void)atomic_fetch_add(&gsv->active, 1);
    if (method->kind == GSV_LONG_STREAM) {
        (void)atomic_fetch_add(&gsv->streams, 1);
    }
    sti_metric_add(gsv->calls_in_flight, 1);
    sti_metric_add(gsv_metrics_of(rpc)->open, 1);
}

/* End a call that is not admitted, and free its headers. Nobody is charged for them,
 * and the client may never read the status. The lock keeps another thread from closing the call. */
static void refuse(struct gsv_rpc *rpc, int code, const struct sti_err *err)
{
    struct sti_request *request = &rpc->request;
    pthread_mutex_lock(&rpc->mu);
    gsv_rpc_finish(rpc, code, err);
    request->principal = request->client_id = request->trace_id = request->peer = "";
    net_arena_fini(&rpc->arena);
    pthread_mutex_unlock(&rpc->mu);
}

static bool is_routed(const struct gsv_rpc *rpc)
{
    return rpc->method->routed != NULL && !rpc->routes_itself && !rpc->other_cluster &&
           rpc->gsv->links != NULL && (rpc->method->target != GSV_TO_NAMED || rpc->node != NULL);
}

void gsv_begin(struct gsv *gsv, struct gsv_rpc *rpc, const struct h2_request *request)
{
    struct sti_err err;
    sti_err_clear(&err);
    rpc->wire = gsv->wire;
    rpc_init(gsv, rpc, gsv_method_of(request->path));
    int rc = gsv_context_fill(rpc, request) ? admit(rpc, request, &err) : STI_E_NO_MEMORY;
    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
        return;
    }
    if (!rpc->wire->reports_lingering && gsv->auth && !gsv_is_public(rpc)) {
        gsv_watch_credentials(rpc);
    }
    if (is_routed(rpc)) {
        rpc->server = rpc->method->routed;
    }
    if (gsv->links != NULL && rpc->server->closed == gsv_job_notify) {
        gsv_links_dismiss_if_unready(rpc);
    }
    if (rpc->method->payload) {
        rpc->wire->read(rpc);
    } else {
        gsv_rpc_ref(rpc);
        rpc->server->handle(rpc);
    }
}

void gsv_begin_nested(struct gsv *gsv, struct gsv_rpc *rpc, const struct gsv_method *method,
                      const struct sti_request *client, uint64_t address, bool despite_drain)
{
    struct sti_err err;
    sti_err_clear(&err);
    rpc->nested = true;
    rpc_init(gsv, rpc, method);
    net_claim_pin(&rpc->claim, method->changes); /* its request has already arrived */
    int rc = gsv_context_copy(rpc, client) ? STI_OK : STI_E_NO_MEMORY;
    if (rc == STI_OK) {
        rc = atomic_load(&gsv->draining) && !despite_drain ? gsv_shutting_down(gsv, &err)
                                                           : gsv_client_enter(rpc, address, &err);
    }
    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
    }
}

/* Take over the slices of a message. @return false if memory has run out; they are then released */
static bool payload_take(struct gsv_payload *payload, const struct sti_slice *slices, size_t count)
{
    *payload = (struct gsv_payload){.count = count};
    if (count == 1) {
        payload->whole = slices[0];
        return true;
    }
    payload->scattered = count == 0 ? NULL : malloc(count * sizeof *slices);
    if (payload->scattered != NULL) {
        memcpy(payload->scattered, slices, count * sizeof *slices);
        return true;
    }
    for (size_t i = 0; i < count; i++) {
        struct sti_slice slice = slices[i];
        sti_slice_release(&slice);
    }
    payload->count = 0;
    return count == 0;
}

/* A client could open a call, and send its message after its user was deleted. */
static int late_check(struct gsv_rpc *rpc, struct sti_err *err)
{
    enum { LATE_US = 1000 };
    return rpc->gsv->auth && sti_now_us(rpc->gsv->host) - rpc->request.received_us > LATE_US
               ? gsv_context_recheck(rpc, err)
               : STI_OK;
}

/* Charge the message that has arrived, unless the transport has done so.
 * @return STI_OK; STI_E_THROTTLED if the client has no memory for it */
static int payload_charge(struct gsv_rpc *rpc, struct sti_err *err)
{
    uint64_t len = gsv_payload_len(&rpc->payload);
    if (rpc->method->payload) { /* each message of a stream has an arena of its own */
        rpc->arena.message_bytes = len;
    }
    if (rpc->wire->charge != NULL) {
        return STI_OK;
    }
    rpc->payload.account = rpc->arena.account;
    pool_force(rpc->payload.account, len);
    return rpc->method->payload ? net_arena_check(&rpc->arena, 0, err) : STI_OK;
}

bool gsv_may_gather(const struct gsv_rpc *rpc)
{
    return rpc->server->handle == gsv_produce_handle ||
           (rpc->server->handle == gsv_produce_stream_handle &&
            !atomic_load_explicit(&rpc->transactional, memory_order_relaxed));
}

void gsv_received(struct gsv_rpc *rpc, const struct sti_slice *slices, size_t count)
{
    const struct gsv_method *server = rpc->server;
    struct sti_err err;
    sti_metric_add(gsv_metrics_of(rpc)->received_bytes, sti_slices_len(slices, count));
    net_claim_touch(&rpc->claim);
    if (!payload_take(&rpc->payload, slices, count)) {
        gsv_rpc_cut(rpc, STI_E_NO_MEMORY, NULL);
        return;
    }
    int rc = payload_charge(rpc, &err);
    if (server->received != NULL) {
        server->received(rpc);
    } else if (rc != STI_OK || late_check(rpc, &err) != STI_OK) {
        gsv_payload_release(&rpc->payload);
        gsv_rpc_finish(rpc, err.code, &err);
    } else {
        rpc->handled = true;
        net_claim_pin(&rpc->claim, rpc->method->changes);
        gsv_rpc_ref(rpc);
        gsv_rpc_ref(rpc); /* keeps the arena until the handler has returned */
        if (server->handle != gsv_produce_handle || gsv_conn_order_enter(rpc)) {
            server->handle(rpc);
        }
        gsv_rpc_unref(rpc);
    }
}

void gsv_sent(struct gsv_rpc *rpc)
{
    net_claim_touch(&rpc->claim);
    gsv_client_reduce_charge(rpc, 0);
    gsv_answer_release(rpc);
    rpc->server->sent(rpc);
}

/* End a call in the middle of a message. */
static void interrupt(struct gsv_rpc *rpc, const struct sti_err *err)
{
    struct sti_err reason = *err;
    /* Earlier messages of the call may have had an effect. */
    if (rpc->method->handle == gsv_produce_stream_handle || rpc->handled) {
        reason.traits |= STI_TRAIT_INDEFINITE;
    }
    gsv_rpc_cut(rpc, reason.code, &reason);
}

void gsv_throttled(struct gsv_rpc *rpc, const struct sti_err *err)
{
    interrupt(rpc, err);
}

void gsv_lingers(struct gsv_rpc *rpc)
{
    struct sti_err err = {0};
    bool admitted = rpc->request.principal[0] != '\0'; /* a refused call has no credentials left */
    if (admitted && gsv_context_recheck(rpc, &err) != STI_OK) {
        interrupt(rpc, &err);
    }
}

void gsv_closed(struct gsv_rpc *rpc)
{
    const struct gsv_method *method = rpc->method;
    if (rpc->watched) {
        gsv_unwatch_credentials(rpc);
    }
    pthread_mutex_lock(&rpc->mu);
    rpc->closed = true;
    __atomic_store_n(&rpc->request.cancelled, 1, __ATOMIC_RELAXED);
    if (!rpc->finished && !rpc->handled && method->payload) { /* its message never arrived */
        gsv_metrics_count(rpc, STI_E_CANCELLED, 0);
    } else if (rpc->answered_us != 0) {
        sti_histogram_record(gsv_metrics_of(rpc)->send_us,
                             sti_now_us(rpc->gsv->host) - rpc->answered_us);
    }
    gsv_client_close(rpc);
    pthread_mutex_unlock(&rpc->mu);
    if (rpc->server->closed != NULL && (rpc->handled || !method->payload)) {
        rpc->server->closed(rpc);
    }
    gsv_rpc_unref(rpc);
}
