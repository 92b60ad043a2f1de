/* calls.c -- the table of methods, and the events of their calls. */
#include <stdcountof.h>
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
    .handle = (its_handle), .sent = rpc_job_sent, .closed = rpc_job_notify, .drain = rpc_job_notify
#define ACCESS(name, operation, its_changes)                                                       \
    UNARY(RPC_API name, name, rpc_access_handle, .broker = true, .access = (operation),            \
          .changes = (its_changes))
#define REFLECTION(version, its_label)                                                             \
    {                                                                                              \
        .path = "/grpc.reflection." version ".ServerReflection/ServerReflectionInfo",              \
        .label = (its_label), .kind = RPC_LONG_STREAM, .handle = rpc_reflection_handle,            \
        .received = rpc_reflection_received, .sent = rpc_reflection_sent,                          \
        .closed = rpc_reflection_closed, .drain = rpc_reflection_drain                             \
    }

static const struct rpc_method routed = {JOB(rpc_routed_handle)};
static const struct rpc_method routed_produce_stream = {JOB(rpc_routed_produce_stream_handle),
                                                        .received = rpc_job_received};
static const struct rpc_method routed_fetch_stream = {JOB(rpc_routed_fetch_stream_handle)};

/* The last entry serves all unknown methods. */
const struct rpc_method rpc_methods[] = {
    UNARY(RPC_API "Produce", "Produce", rpc_produce_handle, .broker = true, .changes = true,
          ROUTED(RPC_TO_LEADERS, produce)),
    UNARY(RPC_API "Fetch", "Fetch", rpc_fetch_handle, .broker = true, .closed = rpc_fetch_drain,
          .drain = rpc_fetch_drain, ROUTED(RPC_TO_LEADERS, fetch)),
    {.path = RPC_API "ProduceStream",
     .label = "ProduceStream",
     .kind = RPC_RECORD_STREAM,
     .broker = true,
     .routed = &routed_produce_stream,
     .handle = rpc_produce_stream_handle,
     .received = rpc_produce_stream_received,
     .sent = rpc_produce_stream_sent,
     .closed = rpc_produce_stream_closed,
     .drain = rpc_produce_stream_drain},
    {.path = RPC_API "FetchStream",
     .label = "FetchStream",
     .kind = RPC_RECORD_STREAM,
     .payload = true,
     .broker = true,
     .routed = &routed_fetch_stream,
     .handle = rpc_fetch_stream_handle,
     .sent = rpc_fetch_stream_sent,
     .closed = rpc_fetch_stream_closed,
     .drain = rpc_fetch_stream_drain},
    {.path = RPC_API "Consume",
     .label = "Consume",
     .kind = RPC_RECORD_STREAM,
     .broker = true,
     .received = rpc_job_received,
     JOB(rpc_consume_handle)},
    UNARY(RPC_API "ListOffsets", "ListOffsets", rpc_list_offsets_handle, .broker = true,
          ROUTED(RPC_TO_LEADERS, list_offsets)),
    UNARY(RPC_API "DeleteRecords", "DeleteRecords", rpc_delete_records_handle, .broker = true,
          .changes = true, ROUTED(RPC_TO_LEADERS, delete_records)),
    UNARY(RPC_API "UploadRecords", "UploadRecords", rpc_upload_records_handle, .broker = true,
          .changes = true, .repeatable = true, ROUTED(RPC_TO_LEADERS, upload_records)),
    UNARY(RPC_API "ListRemote", "ListRemote", rpc_list_remote_handle, .broker = true,
          .drain = rpc_remote_drain),
    UNARY(RPC_API "VerifyRemote", "VerifyRemote", rpc_verify_remote_handle, .broker = true,
          .drain = rpc_remote_drain),
    UNARY(RPC_API "RestoreTopic", "RestoreTopic", rpc_restore_topic_handle, .broker = true,
          .changes = true, .drain = rpc_remote_drain),
    UNARY(RPC_API "CreateTopic", "CreateTopic", rpc_create_topic_handle, .broker = true,
          .changes = true),
    UNARY(RPC_API "AlterTopic", "AlterTopic", rpc_alter_topic_handle, .broker = true,
          .changes = true),
    UNARY(RPC_API "DeleteTopic", "DeleteTopic", rpc_delete_topic_handle, .broker = true,
          .changes = true),
    UNARY(RPC_API "PreviewChange", "PreviewChange", rpc_preview_change_handle, .broker = true),
    UNARY(RPC_API "ListTopics", "ListTopics", rpc_list_topics_handle, .broker = true),
    UNARY(RPC_API "DescribeTopic", "DescribeTopic", rpc_describe_topic_handle, .broker = true,
          ROUTED(RPC_TO_NAMED, describe_topic)),
    UNARY(RPC_API "FindLeader", "FindLeader", rpc_find_leader_handle, .broker = true),
    UNARY(RPC_API "DescribeCluster", "DescribeCluster", rpc_describe_cluster_handle, .broker = true,
          ROUTED(RPC_TO_NAMED, describe_cluster)),
    UNARY(RPC_API "ChangeCluster", "ChangeCluster", rpc_change_cluster_handle, .broker = true,
          .changes = true),
    UNARY(RPC_API "ListClients", "ListClients", rpc_list_clients_handle, .broker = true),
    UNARY(RPC_API "ListPlugins", "ListPlugins", rpc_list_plugins_handle, .broker = true),
    UNARY(RPC_API "Reload", "Reload", rpc_reload_handle, .broker = true, .changes = true),
    UNARY(RPC_API "InitProducer", "InitProducer", rpc_init_producer_handle, .broker = true,
          .changes = true, ROUTED(RPC_TO_TRANSACTION, init_producer)),
    UNARY(RPC_API "PollAssignment", "PollAssignment", rpc_poll_assignment_handle, .broker = true,
          .closed = rpc_poll_assignment_drain, .drain = rpc_poll_assignment_drain,
          ROUTED(RPC_TO_GROUP, poll_assignment)),
    UNARY(RPC_API "CommitOffsets", "CommitOffsets", rpc_commit_offsets_handle, .broker = true,
          .changes = true, .repeatable = true, ROUTED(RPC_TO_GROUP, commit_offsets)),
    UNARY(RPC_API "FetchOffsets", "FetchOffsets", rpc_fetch_offsets_handle, .broker = true,
          ROUTED(RPC_TO_GROUP, fetch_offsets)),
    UNARY(RPC_API "LeaveGroup", "LeaveGroup", rpc_leave_group_handle, .broker = true,
          .changes = true, ROUTED(RPC_TO_GROUP, leave_group)),
    UNARY(RPC_API "ListGroups", "ListGroups", rpc_list_groups_handle, .broker = true,
          ROUTED(RPC_TO_ALL, list_groups)),
    UNARY(RPC_API "DescribeGroup", "DescribeGroup", rpc_describe_group_handle, .broker = true,
          ROUTED(RPC_TO_GROUP, describe_group)),
    UNARY(RPC_API "AlterGroup", "AlterGroup", rpc_alter_group_handle, .broker = true,
          .changes = true),
    UNARY(RPC_API "FailedRecords", "FailedRecords", rpc_failed_records_handle, .broker = true,
          .changes = true, ROUTED(RPC_TO_LEADER, failed_records)),
    UNARY(RPC_API "ResetOffsets", "ResetOffsets", rpc_reset_offsets_handle, .broker = true,
          .changes = true, ROUTED(RPC_TO_GROUP, reset_offsets)),
    UNARY(RPC_API "DeleteGroup", "DeleteGroup", rpc_delete_group_handle, .broker = true,
          .changes = true, ROUTED(RPC_TO_GROUP, delete_group)),
    UNARY(RPC_API "DeleteOffsets", "DeleteOffsets", rpc_delete_offsets_handle, .broker = true,
          .changes = true, ROUTED(RPC_TO_GROUP, delete_offsets)),
    UNARY(RPC_API "EndTransaction", "EndTransaction", rpc_end_transaction_handle, .broker = true,
          .changes = true, .repeatable = true, ROUTED(RPC_TO_TRANSACTION, end_transaction)),
    UNARY(RPC_API "ListTransactions", "ListTransactions", rpc_list_transactions_handle,
          .broker = true, ROUTED(RPC_TO_ALL, list_transactions)),
    UNARY(RPC_API "DescribeTransaction", "DescribeTransaction", rpc_describe_transaction_handle,
          .broker = true, ROUTED(RPC_TO_TRANSACTION, describe_transaction)),
    UNARY(RPC_API "AbortTransaction", "AbortTransaction", rpc_abort_transaction_handle,
          .broker = true, .changes = true, ROUTED(RPC_TO_TRANSACTION, abort_transaction)),
    UNARY(RPC_API "DescribeProducers", "DescribeProducers", rpc_describe_producers_handle,
          .broker = true, ROUTED(RPC_TO_LEADER, describe_producers)),
    UNARY(RPC_API "Login", "Login", rpc_login_handle, .broker = true, .changes = true),
    ACCESS("Logout", STI_ACCESS_LOGOUT, true),
    ACCESS("CreateUser", STI_ACCESS_CREATE_USER, true),
    ACCESS("DeleteUser", STI_ACCESS_DELETE_USER, true),
    ACCESS("ListUsers", STI_ACCESS_LIST_USERS, false),
    ACCESS("AddAcls", STI_ACCESS_ADD_ACLS, true),
    ACCESS("RemoveAcls", STI_ACCESS_REMOVE_ACLS, true),
    ACCESS("ListAcls", STI_ACCESS_LIST_ACLS, false),
    UNARY(RPC_API "CheckAcls", "CheckAcls", rpc_check_acls_handle, .broker = true),
    ACCESS("AlterQuota", STI_ACCESS_SET_QUOTA, true),
    ACCESS("ListQuotas", STI_ACCESS_LIST_QUOTAS, false),
    UNARY("/grpc.health.v1.Health/Check", "HealthCheck", rpc_health_check_handle, .broker = false),
    {.path = "/grpc.health.v1.Health/Watch",
     .label = "HealthWatch",
     .kind = RPC_LONG_STREAM,
     .payload = true,
     .handle = rpc_health_watch_handle,
     .sent = rpc_health_watch_sent,
     .closed = rpc_health_watch_closed},
    REFLECTION("v1", "Reflection"),
    REFLECTION("v1alpha", "ReflectionAlpha"),
    {.path = "", .label = "nested"},
    {.label = "unknown"}};

enum { RPC_METHODS = countof(rpc_methods) };
const size_t rpc_method_count = RPC_METHODS;
const struct rpc_method *const rpc_nested_method = &rpc_methods[RPC_METHODS - 2];

/* ---- the events of a call ---- */

const struct rpc_method *rpc_method_of(const char *path)
{
    const struct rpc_method *method = rpc_methods;
    while (method->path != NULL && strcmp(method->path, path) != 0) {
        method++;
    }
    return method;
}

int rpc_shutting_down(const struct rpc_api *api, struct sti_err *err)
{
    int node_id = (int)api->host->node->node_id;

    if (api->host->node_state(api->host->ctx) == STI_NODE_READY) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "a reload of node %d ends this listener: connect again", node_id);
    }
    return sti_err_set(err, STI_E_UNAVAILABLE, "node %d is shutting down", node_id);
}

/* Check drain, limits and credentials of a new call. @return STI_OK, or the error for the client */
static int admit(struct rpc_call *rpc, const struct h2_request *request, struct sti_err *err)
{
    struct rpc_api *api = rpc->api;
    const struct rpc_method *method = rpc->method;

    /* The handler of DescribeTopic deals with a client of another cluster by itself. */
    if (rpc->other_cluster && method->handle != rpc_describe_topic_handle) {
        return rpc_other_cluster(rpc, err);
    }
    if (method->broker && atomic_load(&api->draining)) {
        return rpc_shutting_down(api, err);
    }
    if (method->handle == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "there is no method %.128s", request->path);
    }

    if (!rpc_is_public(rpc)) {
        int rc = rpc_context_authenticate(rpc, err);
        if (rc != STI_OK && rpc->other_cluster) {
            return rpc_other_cluster(rpc, err); /* the credentials are not meant for this cluster */
        }
        if (rc != STI_OK) {
            return rc;
        }
    } else if (rpc->wire->limit != NULL) {
        /* Anybody can make this call, so a long message is refused before it takes memory. */
        rpc->wire->limit(rpc, RPC_PUBLIC_BYTES_MAX);
    }

    /* This comes last, because the limits are those of the authenticated user. */
    return rpc_client_enter(rpc, request->address, err);
}

static void rpc_init(struct rpc_api *api, struct rpc_call *rpc, const struct rpc_method *method)
{
    pthread_mutexattr_t attr;

    rpc->api = api;
    rpc->server = rpc->method = method;
    atomic_init(&rpc->refs, 1); /* the transport's, until rpc_closed */

    pthread_mutexattr_init(&attr);
    pthread_mutexattr_settype(&attr, PTHREAD_MUTEX_RECURSIVE);
    pthread_mutex_init(&rpc->mu, &attr);
    pthread_mutexattr_destroy(&attr);

    (void)atomic_fetch_add(&api->active, 1);
    if (method->kind == RPC_LONG_STREAM) {
        (void)atomic_fetch_add(&api->streams, 1);
    }

    sti_metric_add(api->calls_in_flight, 1);
    sti_metric_add(rpc_metrics_of(rpc)->open, 1);
}

/* End a call that is not admitted, and free its headers. Nobody is charged for them,
 * and the client may never read the status. The lock keeps another thread from closing the call. */
static void refuse(struct rpc_call *rpc, int code, const struct sti_err *err)
{
    struct sti_request *request = &rpc->request;

    pthread_mutex_lock(&rpc->mu);
    rpc_finish(rpc, code, err);
    request->principal = request->client_id = request->trace_id = request->peer = "";
    net_arena_fini(&rpc->arena);
    net_usage_close(&rpc->api->broker, rpc->usage);
    rpc->usage = NULL;
    pthread_mutex_unlock(&rpc->mu);
}

static bool is_routed(const struct rpc_call *rpc)
{
    if (rpc->method->routed == NULL || rpc->routes_itself || rpc->other_cluster) {
        return false;
    }
    if (rpc->api->links == NULL) {
        return false;
    }

    /* Any node can serve such a method, unless the client names one. */
    return rpc->method->target != RPC_TO_NAMED || rpc->node != NULL;
}

void rpc_begin(struct rpc_api *api, struct rpc_call *rpc, const struct h2_request *request)
{
    struct sti_err err;

    sti_err_clear(&err);
    rpc->wire = api->wire;
    rpc_init(api, rpc, rpc_method_of(request->path));

    if (!rpc_context_fill(rpc, request)) {
        refuse(rpc, STI_E_NO_MEMORY, &err);
        return;
    }

    int rc = admit(rpc, request, &err);
    if (rpc->method->broker) {
        rpc_context_open_usage(rpc, request);
    }
    if (rc != STI_OK) {
        sti_usage_add(rpc->usage, STI_USAGE_REQUESTS, 1); /* its message is never read */
        refuse(rpc, rc, &err);
        return;
    }

    if (rpc->method->handle == rpc_init_producer_handle) {
        sti_usage_add(rpc->usage, STI_USAGE_PRODUCERS, 1);
    }
    if (!rpc->wire->reports_lingering && api->auth && !rpc_is_public(rpc)) {
        rpc_watch_credentials(rpc);
    }
    if (is_routed(rpc)) {
        rpc->server = rpc->method->routed;
    }

    /* A job depends on this node to reach the others, so its client should leave an unready
     * node. */
    bool is_job = rpc->server->closed == rpc_job_notify;
    if (api->links != NULL && is_job) {
        rpc_links_dismiss_if_unready(rpc);
    }

    if (rpc->method->payload) {
        rpc->wire->read(rpc); /* rpc_received calls the handler */
    } else {
        rpc_ref(rpc);
        rpc->server->handle(rpc);
    }
}

void rpc_begin_nested(struct rpc_api *api, struct rpc_call *rpc, const struct rpc_method *method,
                      const struct sti_request *client, uint64_t address, bool despite_drain)
{
    struct sti_err err;

    sti_err_clear(&err);
    rpc->nested = true;
    rpc_init(api, rpc, method);
    net_claim_pin(&rpc->claim, method->changes); /* its request has already arrived */

    int rc;
    if (!rpc_context_copy(rpc, client)) {
        rc = STI_E_NO_MEMORY;
    } else if (atomic_load(&api->draining) && !despite_drain) {
        rc = rpc_shutting_down(api, &err);
    } else {
        rc = rpc_client_enter(rpc, address, &err);
    }

    if (rc != STI_OK) {
        refuse(rpc, rc, &err);
    }
}

/* Take over the slices of a message. @return false if memory has run out; they are then released */
static bool payload_take(struct rpc_payload *payload, const struct sti_slice *slices, size_t count)
{
    *payload = (struct rpc_payload){.count = count};
    if (count == 0) {
        return true; /* the client has finished sending */
    }
    if (count == 1) {
        payload->whole = slices[0];
        return true;
    }

    /* The client decides in how many pieces a message arrives, so this may fail. */
    payload->scattered = malloc(count * sizeof *slices);
    if (payload->scattered != NULL) {
        memcpy(payload->scattered, slices, count * sizeof *slices);
        return true;
    }

    for (size_t i = 0; i < count; i++) {
        struct sti_slice slice = slices[i];
        sti_slice_release(&slice);
    }

    payload->count = 0;
    return false;
}

/* A client could open a call, and send its message after its user was deleted. */
static int late_check(struct rpc_call *rpc, struct sti_err *err)
{
    enum { LATE_US = 1000 };

    /* Most messages follow their headers at once, and are spared the second check. */
    if (!rpc->api->auth || sti_now_us(rpc->api->host) - rpc->request.received_us <= LATE_US) {
        return STI_OK;
    }
    return rpc_context_recheck(rpc, err);
}

/* Charge the message that has arrived, unless the transport has done so.
 * @return STI_OK; STI_E_THROTTLED if the client has no memory for it */
static int payload_charge(struct rpc_call *rpc, struct sti_err *err)
{
    uint64_t len = rpc_payload_len(&rpc->payload);
    if (rpc->method->payload) { /* each message of a stream has an arena of its own */
        /* A nested call may count more: see rpc_subcall_start. */
        rpc->arena.message_bytes = rpc->nested ? MAX(len, rpc->arena.message_bytes) : len;
    }
    if (rpc->wire->charge != NULL) {
        return STI_OK;
    }

    /* The message is already in memory, so it is charged even if it is then refused. */
    rpc->payload.account = rpc->arena.account;
    pool_force(rpc->payload.account, len);
    if (!rpc->method->payload) {
        return STI_OK;
    }
    return net_arena_check(&rpc->arena, 0, err);
}

bool rpc_may_gather(const struct rpc_call *rpc)
{
    return rpc->server->handle == rpc_produce_handle ||
           (rpc->server->handle == rpc_produce_stream_handle &&
            !atomic_load_explicit(&rpc->transactional, memory_order_relaxed));
}

void rpc_received(struct rpc_call *rpc, const struct sti_slice *slices, size_t count)
{
    const struct rpc_method *server = rpc->server;
    struct sti_err err;

    uint64_t len = sti_slices_len(slices, count);
    sti_metric_add(rpc_metrics_of(rpc)->received_bytes, len);
    sti_usage_add(rpc->usage, STI_USAGE_REQUESTS, count > 0);
    sti_usage_add(rpc->usage, STI_USAGE_BYTES_IN, len);
    net_claim_touch(&rpc->claim);

    if (!payload_take(&rpc->payload, slices, count)) {
        rpc_cut(rpc, STI_E_NO_MEMORY, NULL);
        return;
    }

    int rc = payload_charge(rpc, &err);
    if (server->received != NULL) {
        server->received(rpc);
        return;
    }

    if (rc != STI_OK || late_check(rpc, &err) != STI_OK) {
        rpc_payload_release(&rpc->payload);
        rpc_finish(rpc, err.code, &err);
        return;
    }

    /* From now on a newer call must not displace a change: its outcome would be unknown. */
    rpc->handled = true;
    net_claim_pin(&rpc->claim, rpc->method->changes);

    rpc_ref(rpc); /* for the handler */
    rpc_ref(rpc); /* keeps the arena until the handler has returned */

    /* A produce call may have to queue behind an earlier one of its connection. */
    if (server->handle != rpc_produce_handle || rpc_conn_order_enter(rpc)) {
        server->handle(rpc);
    }
    rpc_unref(rpc);
}

void rpc_sent(struct rpc_call *rpc)
{
    net_claim_touch(&rpc->claim);
    rpc_client_reduce_charge(rpc, 0);
    rpc_response_release(rpc);
    rpc->server->sent(rpc);
}

/* End a call in the middle of a message. */
static void interrupt(struct rpc_call *rpc, const struct sti_err *err)
{
    struct sti_err reason = *err;

    /* Earlier messages of the call may have had an effect. */
    if (rpc->method->handle == rpc_produce_stream_handle || rpc->handled) {
        reason.traits |= STI_TRAIT_INDEFINITE;
    }
    rpc_cut(rpc, reason.code, &reason);
}

void rpc_throttled(struct rpc_call *rpc, const struct sti_err *err)
{
    interrupt(rpc, err);
}

void rpc_lingers(struct rpc_call *rpc)
{
    struct sti_err err = {0};
    bool admitted = rpc->request.principal[0] != '\0'; /* a refused call has no credentials left */
    if (admitted && rpc_context_recheck(rpc, &err) != STI_OK) {
        interrupt(rpc, &err);
    }
}

void rpc_closed(struct rpc_call *rpc)
{
    const struct rpc_method *method = rpc->method;
    if (rpc->watched) {
        rpc_unwatch_credentials(rpc);
    }

    pthread_mutex_lock(&rpc->mu);
    rpc->closed = true;
    __atomic_store_n(&rpc->request.cancelled, 1, __ATOMIC_RELAXED);

    if (!rpc->finished && !rpc->handled && method->payload) { /* its message never arrived */
        rpc_metrics_count(rpc, STI_E_CANCELLED, 0);
    } else if (rpc->responded_us != 0) {
        sti_histogram_record(rpc_metrics_of(rpc)->send_us,
                             sti_now_us(rpc->api->host) - rpc->responded_us);
    }

    rpc_client_close(rpc);
    pthread_mutex_unlock(&rpc->mu);

    /* A handler that has never run has no state to clean up. */
    if (rpc->server->closed != NULL && (rpc->handled || !method->payload)) {
        rpc->server->closed(rpc);
    }
    rpc_unref(rpc);
}
