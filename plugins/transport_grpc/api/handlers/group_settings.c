/* group_settings.c -- the settings of groups: AlterGroup, and their part of DescribeGroup.
 * They are cluster metadata, so each node can read and change them. */
#include "rpc.h"
#include "streamit/broker_queues.h"

static int settings_call(struct rpc_call *rpc, struct sti_group_settings *call, struct sti_err *err)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);

    call->struct_size = sizeof *call;
    call->request = &rpc->request;
    sti_err_clear(err);

    return broker->group_settings(rpc->api->broker.self, call, err);
}

static void on_altered(struct sti_group_settings *call)
{
    struct rpc_call *rpc = call->user;
    Streamit__V1__AlterGroupResponse response = STREAMIT__V1__ALTER_GROUP_RESPONSE__INIT;

    if (call->status == STI_E_CONFIG) { /* in this API, CONFIG is about a node's file */
        call->status = call->err.code = STI_E_INVALID_ARGUMENT;
    }

    if (call->status == STI_OK) {
        rpc_respond(rpc, &response.base);
    } else {
        rpc->retry_after_ms = call->retry_after_ms;
        rpc_finish(rpc, call->status, &call->err);
    }
    rpc_unref(rpc);
}

void rpc_alter_group_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(AlterGroupRequest, alter_group_request)

    struct sti_group_settings *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    const struct sti_config_entry **config =
        rpc_config_entries(rpc, request->n_config, request->config);
    struct sti_err err;

    if (call == NULL || config == NULL) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return;
    }

    *call = (struct sti_group_settings){
        .operation = STI_GROUP_SETTINGS_ALTER,
        .group = request->group,
        .config = config,
        .config_count = (uint32_t)request->n_config,
        .flags = request->validate_only ? STI_GROUP_SETTINGS_VALIDATE_ONLY : 0,
        .done = on_altered,
        .user = rpc};

    int rc = settings_call(rpc, call, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
}

static void on_setting(void *user, const struct sti_topic_config *config)
{
    struct rpc_list *list = user;
    Streamit__V1__TopicConfig *entry = rpc_list_add(list, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__topic_config__init(entry);
    entry->key = rpc_list_text(list, config->key);
    entry->value = rpc_list_text(list, config->value);
    entry->help = rpc_list_text(list, config->help);

    /* The broker uses the struct of topic settings, so TOPIC means "set for this group". */
    if (config->source == STI_CONFIG_TOPIC) {
        entry->source = STREAMIT__V1__CONFIG_SOURCE__CONFIG_GROUP;
    }
}

/* A description is done before the broker returns, so the caller reads the result itself. */
static void on_described(struct sti_group_settings *call)
{
    (void)call;
}

int rpc_group_settings_describe(struct rpc_call *rpc, Streamit__V1__DescribeGroupResponse *response,
                                struct sti_err *err)
{
    bool is_queue = response->type == STREAMIT__V1__GROUP_TYPE__GROUP_QUEUE;
    struct rpc_list list = {.arena = &rpc->arena};
    struct sti_group_settings call = {.operation = STI_GROUP_SETTINGS_DESCRIBE,
                                      .flags = is_queue ? STI_GROUP_SETTINGS_OF_QUEUE
                                                        : STI_GROUP_SETTINGS_OF_CONSUMERS,
                                      .group = response->group,
                                      .visit_config = on_setting,
                                      .done = on_described,
                                      .user = &list};

    int rc = settings_call(rpc, &call, err);
    if (rc == STI_OK) {
        rc = call.status;
        *err = call.err;
    }

    if (list.no_memory) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the settings of a group");
    }

    response->config = (Streamit__V1__TopicConfig **)list.rows;
    response->n_config = list.count;

    /* A client may have the right to describe a group, but not to see its settings. */
    return rc == STI_E_PERMISSION_DENIED ? STI_OK : rc;
}
