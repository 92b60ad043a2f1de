/* clients.c -- ListClients: the busiest clients of the cluster. */
#include "rpc.h"

enum { DEFAULT_LIMIT = 20 };

static void add_client(struct rpc_list *list, const struct sti_client_info *info)
{
    Streamit__V1__ClientInfo *entry = rpc_list_add(list, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__client_info__init(entry);
    entry->user = rpc_list_text(list, info->principal);
    entry->client_id = rpc_list_text(list, info->client_id);
    entry->address = rpc_list_text(list, info->address);
    entry->listener = rpc_list_text(list, info->listener);
    entry->software = rpc_list_text(list, info->software);
    entry->connections = info->connections;
    entry->requests_per_s = info->rates[STI_USAGE_REQUESTS];
    entry->bytes_in_per_s = info->rates[STI_USAGE_BYTES_IN];
    entry->bytes_out_per_s = info->rates[STI_USAGE_BYTES_OUT];
    entry->new_producers_per_s = info->rates[STI_USAGE_PRODUCERS];
    entry->new_connections_per_s = info->rates[STI_USAGE_CONNECTS];
    entry->last_refusal = rpc_list_text(list, info->refusal);
    entry->last_refusal_age_ms = info->refusal_age_ms;
}

static void add_missing(struct rpc_list *list, const struct sti_missing_node *node)
{
    Streamit__V1__MissingNode *entry = rpc_list_add(list, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__missing_node__init(entry);
    entry->node_id = node->node_id;
    entry->code = (Streamit__V1__ErrorCode)-node->status;
}

static void on_done(struct sti_list_clients *call)
{
    struct rpc_call *rpc = call->user;
    struct rpc_list clients = {.arena = &rpc->arena}, missing = {.arena = &rpc->arena};

    for (uint32_t i = 0; i < call->client_count; i++) {
        add_client(&clients, call->clients[i]);
    }
    for (uint32_t i = 0; i < call->missing_count; i++) {
        add_missing(&missing, &call->missing[i]);
    }

    Streamit__V1__ListClientsResponse response = STREAMIT__V1__LIST_CLIENTS_RESPONSE__INIT;
    response.clients = (Streamit__V1__ClientInfo **)clients.rows;
    response.n_clients = clients.count;
    response.has_more = call->has_more != 0;
    response.missing_nodes = (Streamit__V1__MissingNode **)missing.rows;
    response.n_missing_nodes = missing.count;

    if (clients.no_memory || missing.no_memory) {
        rpc_no_memory(rpc);
    } else {
        rpc_respond(rpc, &response.base);
    }
    rpc_unref(rpc);
}

static int begin(struct rpc_call *rpc, const Streamit__V1__ListClientsRequest *request,
                 struct sti_err *err)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct sti_list_clients *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    if (call == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a call");
    }

    *call = (struct sti_list_clients){.struct_size = sizeof *call,
                                      .order = (int32_t)request->order,
                                      .limit = request->limit > 0 ? request->limit : DEFAULT_LIMIT,
                                      .request = &rpc->request,
                                      .done = on_done,
                                      .user = rpc};
    return broker->list_clients(rpc->api->broker.self, call, err);
}

void rpc_list_clients_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ListClientsRequest, list_clients_request)
    struct sti_err err;

    int rc = begin(rpc, request, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
}
