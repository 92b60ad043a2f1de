/* preview.c -- PreviewChange: what a change would lose. */
#include "rpc.h"

static void add_loss(struct rpc_list *list, const struct sti_loss *loss)
{
    Streamit__V1__Loss *entry = rpc_list_add(list, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__loss__init(entry);
    entry->kind = (Streamit__V1__LossKind)loss->kind;
    entry->topic = rpc_list_text(list, loss->topic);
    entry->reader = rpc_list_text(list, loss->reader);
    entry->setting = rpc_list_text(list, loss->setting);
    entry->count = loss->count;
    entry->exact = loss->is_exact;
    entry->stated = loss->is_stated;
    entry->text = rpc_list_text(list, loss->text);
}

static void on_done(struct sti_preview *call)
{
    struct rpc_call *rpc = call->user;
    struct rpc_list losses = {.arena = &rpc->arena};

    for (uint32_t i = 0; i < call->loss_count; i++) {
        add_loss(&losses, call->losses[i]);
    }

    Streamit__V1__PreviewChangeResponse response = STREAMIT__V1__PREVIEW_CHANGE_RESPONSE__INIT;
    response.losses = (Streamit__V1__Loss **)losses.rows;
    response.n_losses = losses.count;
    response.receipt = (char *)(uintptr_t)call->receipt;
    response.is_confirmed = call->is_confirmed;
    response.offsets = (int64_t *)(uintptr_t)call->offsets;
    response.n_offsets = call->offset_count;

    if (call->status != STI_OK) {
        rpc->retry_after_ms = call->retry_after_ms;
        rpc_finish(rpc, call->status, &call->err);
    } else if (losses.no_memory) {
        rpc_no_memory(rpc);
    } else {
        rpc_respond(rpc, &response.base);
    }
    rpc_unref(rpc);
}

static int begin(struct rpc_call *rpc, const Streamit__V1__PreviewChangeRequest *request,
                 struct sti_err *err)
{
    bool has_partition = request->known_partition_case != 0;
    bool has_offset = request->known_offset_case != 0;
    if ((has_partition && request->partition < 0) || (has_offset && request->offset < 0)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "PreviewChange: a partition or an offset cannot be negative");
    }

    struct sti_preview *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    const struct sti_config_entry **config =
        rpc_config_entries(rpc, request->n_config, request->config);
    if (call == NULL || config == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a call");
    }

    *call = (struct sti_preview){
        .struct_size = sizeof *call,
        .change = (int32_t)request->change,
        .request = &rpc->request,
        .topic = request->topic,
        .group = request->group,
        .config = config,
        .config_count = (uint32_t)request->n_config,
        .flags = (request->defaults ? STI_TOPIC_DEFAULTS : 0) |
                 (request->allow_data_loss ? STI_TOPIC_ALLOW_DATA_LOSS : 0),
        .partitions = request->partitions != 0 ? request->partitions : -1,
        .partition = has_partition ? request->partition : -1,
        .to = {.timestamp_ms = request->timestamp_ms, .offset = has_offset ? request->offset : -1},
        .confirmed = request->confirmed,
        .done = on_done,
        .user = rpc};
    return rpc_broker(rpc->api)->preview(rpc->api->broker.self, call, err);
}

void rpc_preview_change_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(PreviewChangeRequest, preview_change_request)
    struct sti_err err;

    int rc = begin(rpc, request, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
}
