/* admin_reload.c -- administrative calls about the plugin instances of one node. */
#include "internal.h"
#include "streamit/reload.h"

/* The pointers follow the instances. */
struct plugins_block {
    struct sti_admin_plugins result; /* first */
    struct sti_admin_instance instances[];
};

static int plugins_parse(struct client_request *req)
{
    const Streamit__V1__PluginsResponse *m = req->response;
    struct plugins_block *block = client_result_new(
        req, sizeof *block + m->n_instances * (sizeof *block->instances + sizeof(void *)));
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    const struct sti_admin_instance **pointers = (void *)(block->instances + m->n_instances);
    for (size_t i = 0; i < m->n_instances; i++) {
        const Streamit__V1__PluginInstance *from = m->instances[i];
        block->instances[i] = (struct sti_admin_instance){.name = from->name,
                                                          .plugin = from->plugin,
                                                          .file = from->file,
                                                          .version = from->version,
                                                          .generation = from->generation,
                                                          .action = from->action,
                                                          .reason = from->reason,
                                                          .host = from->host,
                                                          .port = from->port};
        pointers[i] = &block->instances[i];
    }

    block->result = (struct sti_admin_plugins){
        .node_id = m->node_id, .count = m->n_instances, .instances = pointers};
    return STI_OK;
}

static int plugins_run(struct sti_client *client, enum client_method method,
                       const ProtobufCMessage *message, struct sti_admin_plugins **out,
                       struct sti_err *err)
{
    struct client_request req = {.method = method,
                                 .message = message,
                                 .idempotent = method == CLIENT_LIST_PLUGINS,
                                 .conn = client->conns, /* the first one never changes */
                                 .fixed = true,
                                 .parse = plugins_parse};
    int rc = client_request_run(client, &req, err);

    *out = req.result;
    return rc;
}

int sti_admin_list_plugins(struct sti_client *client, struct sti_admin_plugins **out,
                           struct sti_err *err)
{
    const Streamit__V1__ListPluginsRequest request = STREAMIT__V1__LIST_PLUGINS_REQUEST__INIT;
    return plugins_run(client, CLIENT_LIST_PLUGINS, &request.base, out, err);
}

int sti_admin_reload(struct sti_client *client, bool dry_run, struct sti_admin_plugins **out,
                     struct sti_err *err)
{
    Streamit__V1__ReloadRequest request = STREAMIT__V1__RELOAD_REQUEST__INIT;
    request.dry_run = dry_run;
    return plugins_run(client, CLIENT_RELOAD, &request.base, out, err);
}

void sti_admin_plugins_free(struct sti_admin_plugins *plugins)
{
    client_result_free(plugins);
}
