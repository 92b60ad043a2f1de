/* reload.c -- Reload and ListPlugins: the calls about the plugin instances of this node. */
#include "rpc.h"
#include "streamit/transport.h"

struct operation {
    struct sti_plugins_call call;
    struct rpc_list instances;
};

static void visit(struct sti_plugins_call *call, const struct sti_instance_info *info)
{
    struct rpc_list *instances = &STI_CONTAINER_OF(call, struct operation, call)->instances;
    Streamit__V1__PluginInstance *entry = rpc_list_add(instances, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__plugin_instance__init(entry);
    entry->name = rpc_list_text(instances, info->name);
    entry->plugin = rpc_list_text(instances, info->plugin);
    entry->file = rpc_list_text(instances, info->file);
    entry->version = rpc_list_text(instances, info->version);
    entry->generation = info->generation;
    entry->action = rpc_list_text(instances, info->action);
    entry->reason = rpc_list_text(instances, info->reason);

    if (info->host != NULL) {
        entry->host = rpc_list_text(instances, info->host);
        entry->port = info->port;
    }
    if (STI_HAS(info, handler)) {
        entry->handler = rpc_list_text(instances, info->handler);
        entry->tls = (info->offers & STI_OFFERS_TLS) != 0;
    }
}

static void on_done(struct sti_plugins_call *call)
{
    const struct rpc_list *instances = &STI_CONTAINER_OF(call, struct operation, call)->instances;
    struct rpc_call *rpc = call->user;
    Streamit__V1__PluginsResponse response = STREAMIT__V1__PLUGINS_RESPONSE__INIT;

    /* A reload has already taken effect, so the client must not assume that nothing changed. */
    if (call->status == STI_OK && instances->no_memory) {
        call->status = sti_err_set(&call->err, STI_E_NO_MEMORY, "no memory for a response");
        call->err.traits = STI_TRAIT_INDEFINITE;
    }

    if (call->status != STI_OK) {
        rpc_finish(rpc, call->status, &call->err);
    } else {
        const struct sti_host *host = rpc->api->host;
        char cluster_id[STI_CLUSTER_ID_LEN + 1];

        host->cluster_id(host->ctx, cluster_id);
        response.cluster_id = cluster_id;
        response.node_id = host->node->node_id;
        response.instances = (Streamit__V1__PluginInstance **)instances->rows;
        response.n_instances = instances->count;
        rpc_respond(rpc, &response.base);
    }

    rpc_unref(rpc);
}

static void begin(struct rpc_call *rpc, enum sti_plugins_operation operation)
{
    struct operation *op = net_arena_alloc(&rpc->arena, 1, sizeof *op);
    struct sti_err err;
    int rc = sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a call");
    if (op == NULL) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
        return;
    }

    op->instances.arena = &rpc->arena;
    op->call = (struct sti_plugins_call){.struct_size = sizeof op->call,
                                         .operation = (int32_t)operation,
                                         .request = &rpc->request,
                                         .visit = visit,
                                         .done = on_done,
                                         .user = rpc};

    rc = rpc_broker(rpc->api)->plugins(rpc->api->broker.self, &op->call, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
}

void rpc_list_plugins_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ListPluginsRequest, list_plugins_request)
    begin(rpc, request->only_http ? STI_PLUGINS_LIST_HTTP : STI_PLUGINS_LIST);
}

void rpc_reload_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ReloadRequest, reload_request)
    begin(rpc, request->dry_run ? STI_PLUGINS_DRY_RUN : STI_PLUGINS_RELOAD);
}
