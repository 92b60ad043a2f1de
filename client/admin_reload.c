/* admin_reload.c -- administrative calls about the plugin instances of one node. */
#include "internal.h"
#include "streamit/reload.h"

#include <stdlib.h>

/* The result, and the message that its strings point into. The pointers follow the rows. */
struct plugins_block {
    struct sti_admin_plugins result;
    struct cl_reply *reply;
    struct sti_admin_instance rows[];
};

/* Take over a reply. Returns NULL if memory runs out. */
static struct sti_admin_plugins *plugins_of(struct cl_reply *reply)
{
    const Streamit__V1__PluginsResponse *m = (const void *)reply->message;
    struct plugins_block *block =
        calloc(1, sizeof *block + m->n_instances * (sizeof *block->rows + sizeof(void *)));
    if (block == NULL) {
        return NULL;
    }
    const struct sti_admin_instance **pointers = (void *)(block->rows + m->n_instances);
    for (size_t i = 0; i < m->n_instances; i++) {
        const Streamit__V1__PluginInstance *from = m->instances[i];
        block->rows[i] = (struct sti_admin_instance){.name = from->name,
                                                     .plugin = from->plugin,
                                                     .file = from->file,
                                                     .version = from->version,
                                                     .generation = from->generation,
                                                     .action = from->action,
                                                     .reason = from->reason,
                                                     .host = from->host,
                                                     .port = from->port};
        pointers[i] = &block->rows[i];
    }
    block->reply = reply;
    block->result = (struct sti_admin_plugins){
        .node_id = m->node_id, .count = m->n_instances, .instances = pointers};
    return &block->result;
}

static int plugins_run(struct sti_client *client, enum cl_method method,
                       const ProtobufCMessage *message, struct sti_admin_plugins **out,
                       struct sti_err *err)
{
    struct cl_query query = {.req = {.method = method,
                                     .message = message,
                                     .idempotent = method == CL_LIST_PLUGINS,
                                     .due_us = cl_due_us(client->config.timeout_ms),
                                     .conn = client->conns, /* the first one never changes */
                                     .fixed = true,
                                     .parse = cl_parse_reply},
                             .type = &streamit__v1__plugins_response__descriptor};
    int rc = cl_request_run(client, &query.req, err);
    *out = rc == STI_OK ? plugins_of(query.replies) : NULL;
    if (rc == STI_OK && *out == NULL) {
        cl_replies_free(query.replies);
        rc = sti_err_set(err, STI_E_NO_MEMORY, "client: out of memory");
    }
    return rc;
}

int sti_admin_list_plugins(struct sti_client *client, struct sti_admin_plugins **out,
                           struct sti_err *err)
{
    const Streamit__V1__ListPluginsRequest request = STREAMIT__V1__LIST_PLUGINS_REQUEST__INIT;
    return plugins_run(client, CL_LIST_PLUGINS, &request.base, out, err);
}

int sti_admin_reload(struct sti_client *client, bool dry_run, struct sti_admin_plugins **out,
                     struct sti_err *err)
{
    Streamit__V1__ReloadRequest request = STREAMIT__V1__RELOAD_REQUEST__INIT;
    request.dry_run = dry_run;
    return plugins_run(client, CL_RELOAD, &request.base, out, err);
}

void sti_admin_plugins_free(struct sti_admin_plugins *plugins)
{
    if (plugins != NULL) {
        struct plugins_block *block = STI_CONTAINER_OF(plugins, struct plugins_block, result);
        cl_replies_free(block->reply);
        free(block);
    }
}
