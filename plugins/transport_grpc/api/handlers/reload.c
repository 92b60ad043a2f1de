/* reload.c -- Reload and ListPlugins: the calls about the plugin instances of this node. */
#include "rpc.h"

struct operation {
    struct sti_plugins_call call;
    struct rpc_list rows;
};

static void visit(struct sti_plugins_call *call, const struct sti_instance_info *info)
{
    struct rpc_list *rows = &STI_CONTAINER_OF(call, struct operation, call)->rows;
    Streamit__V1__PluginInstance *row = rpc_list_add(rows, sizeof *row);
    if (row != NULL) {
        streamit__v1__plugin_instance__init(row);
        row->name = rpc_list_text(rows, info->name);
        row->plugin = rpc_list_text(rows, info->plugin);
        row->file = rpc_list_text(rows, info->file);
        row->version = rpc_list_text(rows, info->version);
        row->generation = info->generation;
        row->action = rpc_list_text(rows, info->action);
        row->reason = rpc_list_text(rows, info->reason);

        if (STI_HAS(info, host)) {
            row->host = rpc_list_text(rows, info->host);
            row->port = info->port;
        }
    }
}

static void on_done(struct sti_plugins_call *call)
{
    const struct rpc_list *rows = &STI_CONTAINER_OF(call, struct operation, call)->rows;
    struct rpc_call *rpc = call->user;
    Streamit__V1__PluginsResponse response = STREAMIT__V1__PLUGINS_RESPONSE__INIT;

    if (call->status == STI_OK && rows->no_memory) {
        call->status = sti_err_set(&call->err, STI_E_NO_MEMORY, "no memory for a response");
        call->err.traits = STI_TRAIT_INDEFINITE;
    }

    if (call->status != STI_OK) {
        rpc_finish(rpc, call->status, &call->err);
    } else {
        response.node_id = rpc->api->host->node->node_id;
        response.instances = (Streamit__V1__PluginInstance **)rows->rows;
        response.n_instances = rows->count;
        rpc_respond(rpc, &response.base);
    }

    rpc_unref(rpc);
}

static void begin(struct rpc_call *rpc, enum sti_plugins_operation operation)
{
    struct operation *op = net_arena_alloc(&rpc->arena, 1, sizeof *op);
    struct sti_err err;
    int rc = sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a call");

    if (op != NULL) {
        op->rows.arena = &rpc->arena;
        op->call = (struct sti_plugins_call){.struct_size = sizeof op->call,
                                             .operation = (int32_t)operation,
                                             .request = &rpc->request,
                                             .visit = visit,
                                             .done = on_done,
                                             .user = rpc};
        rc = rpc_broker(rpc->api)->plugins(rpc->api->broker.self, &op->call, &err);
    }

    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
}

void rpc_list_plugins_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ListPluginsRequest, list_plugins_request)
    begin(rpc, STI_PLUGINS_LIST);
}

void rpc_reload_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ReloadRequest, reload_request)
    begin(rpc, request->dry_run ? STI_PLUGINS_DRY_RUN : STI_PLUGINS_RELOAD);
}
