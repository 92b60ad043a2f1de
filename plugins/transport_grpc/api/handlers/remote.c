/* remote.c -- ListRemote, VerifyRemote and RestoreTopic: the calls that work on the object store.
 *
 * They can take minutes. The broker ends them when their request is cancelled. That happens when
 * the client leaves, and they are delayed so that it also happens when the node drains.
 */
#include <string.h>

#include "codec/status_map.h"
#include "rpc.h"

struct operation {
    struct sti_remote_call call;
    struct rpc_list topics, partitions;
    size_t len;         /* of the entries, when they are packed */
    struct sti_err err; /* why the lists are incomplete */
};

void rpc_remote_drain(struct rpc_call *rpc)
{
    __atomic_store_n(&rpc->request.cancelled, 1, __ATOMIC_RELAXED);
}

/* Count a new entry. If the response is too long, the rest of the work is useless. The response to
 * a restore is always sent; the limit on the partitions of a topic bounds it. */
static void count_entry(struct operation *op, const struct rpc_list *list,
                        const ProtobufCMessage *entry)
{
    struct rpc_call *rpc = op->call.user;

    if (list->no_memory) {
        (void)sti_err_set(&op->err, STI_E_NO_MEMORY, "no memory for a response");
    } else if (!rpc->method->changes) {
        op->len += protobuf_c_message_get_packed_size(entry);
        (void)rpc_check_response(rpc, op->len, &op->err);
    }

    if (op->err.code == STI_OK) {
        return;
    }

    /* A restore continues even if its response is lost, so its outcome is unknown to the client. */
    if (rpc->method->changes) {
        op->err.traits = STI_TRAIT_INDEFINITE;
    } else {
        rpc_remote_drain(rpc);
    }
}

static void visit_topic(struct sti_remote_call *call, const struct sti_remote_topic *info)
{
    struct operation *op = STI_CONTAINER_OF(call, struct operation, call);
    if (op->err.code != STI_OK) {
        return;
    }

    /* `info` is borrowed, so the entry has room for what its message points to. */
    struct {
        Streamit__V1__RemoteTopic topic; /* first */
        uint8_t id[16];
        char *settings[];
    } *entry = rpc_list_add(&op->topics, sizeof *entry + info->setting_count * sizeof(char *));
    if (entry != NULL) {
        streamit__v1__remote_topic__init(&entry->topic);
        memcpy(entry->id, info->id, sizeof entry->id);
        entry->topic.name = rpc_list_text(&op->topics, info->name);
        entry->topic.log_id = (ProtobufCBinaryData){.len = sizeof entry->id, .data = entry->id};
        entry->topic.partition_count = info->partition_count;
        entry->topic.bytes = info->bytes;
        entry->topic.uploaded_ms = info->uploaded_ms;
        entry->topic.use = (Streamit__V1__RemoteUse)info->use;
        entry->topic.n_settings = info->setting_count;
        entry->topic.settings = entry->settings;

        for (uint32_t i = 0; i < info->setting_count; i++) {
            entry->settings[i] = rpc_list_text(&op->topics, info->settings[i]);
        }
    }

    count_entry(op, &op->topics, (const ProtobufCMessage *)entry);
}

static void visit_partition(struct sti_remote_call *call, const struct sti_remote_partition *info)
{
    struct operation *op = STI_CONTAINER_OF(call, struct operation, call);
    if (op->err.code != STI_OK) {
        return;
    }

    Streamit__V1__RemotePartition *entry = rpc_list_add(&op->partitions, sizeof *entry);
    if (entry != NULL) {
        streamit__v1__remote_partition__init(entry);
        entry->partition = info->partition;
        entry->log_start = info->start;
        entry->remote_end = info->end;
        entry->objects = info->objects;
        entry->bytes = info->bytes;

        if (info->err.code != STI_OK) {
            entry->error = rpc_error_new(op->partitions.arena, info->err.code, &info->err);
            op->partitions.no_memory |= entry->error == NULL;
        }
    }

    count_entry(op, &op->partitions, (const ProtobufCMessage *)entry);
}

static void on_done(struct sti_remote_call *call)
{
    struct operation *op = STI_CONTAINER_OF(call, struct operation, call);
    struct rpc_call *rpc = call->user;
    Streamit__V1__RemoteResponse response = STREAMIT__V1__REMOTE_RESPONSE__INIT;

    rpc_delayed_remove(rpc);

    /* Name the cause, so that the client continues elsewhere. A restore may have had an effect. */
    if (op->err.code == STI_OK && call->status == STI_E_CANCELLED && !rpc->method->changes) {
        (void)rpc_context_continues(rpc, &op->err);
    }

    if (op->err.code != STI_OK) {
        rpc_finish(rpc, op->err.code, &op->err);
    } else if (call->status != STI_OK) {
        rpc_finish(rpc, call->status, &call->err);
    } else {
        response.topics = (Streamit__V1__RemoteTopic **)op->topics.rows;
        response.n_topics = op->topics.count;
        response.partitions = (Streamit__V1__RemotePartition **)op->partitions.rows;
        response.n_partitions = op->partitions.count;

        /* Only a real restore creates a topic. */
        if (call->operation == STI_REMOTE_RESTORE && (call->flags & STI_REMOTE_DRY_RUN) == 0) {
            response.topic_id = (ProtobufCBinaryData){sizeof call->topic_id, call->topic_id};
        }
        rpc_respond(rpc, &response.base);
    }

    rpc_unref(rpc);
}

/* Start an operation like `given`. @param id  selects the remote log; NULL: none */
static void begin(struct rpc_call *rpc, const struct sti_remote_call *given,
                  const ProtobufCBinaryData *id)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct operation *op = net_arena_alloc(&rpc->arena, 1, sizeof *op);
    size_t id_len = id == NULL ? 0 : id->len;
    struct sti_err err;

    sti_err_clear(&err);
    int rc = STI_E_NO_MEMORY;

    if (id_len != 0 && id_len != sizeof given->id) {
        rc = sti_err_set(&err, STI_E_INVALID_ARGUMENT, "%s: log_id has %zu bytes, expected 16",
                         rpc->method->label, id_len);
        goto fail;
    }
    if (op == NULL) {
        goto fail;
    }

    op->topics.arena = op->partitions.arena = &rpc->arena;
    op->call = *given;
    op->call.struct_size = sizeof op->call;
    op->call.request = &rpc->request;
    op->call.visit_topic = visit_topic;
    op->call.visit_partition = visit_partition;
    op->call.done = on_done;
    op->call.user = rpc;

    if (id_len != 0) {
        memcpy(op->call.id, id->data, id_len);
    }

    rpc_delayed_add(rpc); /* first, so that a drain either finds the call or is seen here */
    if (atomic_load(&rpc->api->draining)) {
        rc = rpc_shutting_down(rpc->api, &err);
        goto fail;
    }

    rc = broker->remote(rpc->api->broker.self, &op->call, &err);
    if (rc == STI_OK) {
        return; /* on_done finishes the call */
    }

fail:
    rpc_delayed_remove(rpc);
    rpc_finish(rpc, rc, &err);
    rpc_unref(rpc);
}

void rpc_list_remote_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ListRemoteRequest, list_remote_request)
    struct sti_remote_call call = {
        .operation = STI_REMOTE_LIST, .topic = request->topic, .new_name = ""};
    begin(rpc, &call, NULL);
}

void rpc_verify_remote_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(VerifyRemoteRequest, verify_remote_request)
    struct sti_remote_call call = {.operation = STI_REMOTE_VERIFY,
                                   .topic = request->topic,
                                   .new_name = "",
                                   .partition =
                                       request->known_partition_case == 0 ? -1 : request->partition,
                                   .flags = request->records ? STI_REMOTE_RECORDS : 0};
    begin(rpc, &call, NULL);
}

void rpc_restore_topic_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(RestoreTopicRequest, restore_topic_request)
    struct sti_remote_call call = {.operation = STI_REMOTE_RESTORE,
                                   .topic = request->name,
                                   .new_name = request->new_name,
                                   .replication =
                                       request->replication == 0 ? -1 : request->replication,
                                   .flags = (request->take_over ? STI_REMOTE_TAKE_OVER : 0) |
                                            (request->dry_run ? STI_REMOTE_DRY_RUN : 0)};
    begin(rpc, &call, &request->log_id);
}
