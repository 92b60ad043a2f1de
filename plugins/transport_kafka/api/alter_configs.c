/* alter_configs.c -- AlterConfigs and IncrementalAlterConfigs. topic_admin.h runs their resources.
 *
 * The default broker (the name "") stands for the defaults of all topics. A single broker accepts
 * only the throttled rates, which the reassignment tool sets; they are also the cluster's.
 *
 * AlterConfigs replaces all settings. So each one that Kafka knows and the request leaves out is
 * reset in the same change. Settings that only StreamIt has stay as they are.
 */
#include <stdio.h>

#include "streamit/broker_queues.h"
#include "topic_admin.h"

enum { OPERATION_SET, OPERATION_DELETE, OPERATION_APPEND, OPERATION_SUBTRACT };
enum { ENTRY_BYTES = 512 };

struct alteration {
    struct kafka_change change;      /* first */
    struct sti_group_settings group; /* the call, if the resource is a group */
};

/* True if a client may change this setting through the resource. */
static bool is_alterable(struct kafka_change_key resource, const struct kafka_config_name *name)
{
    bool is_rate = (name->flags & KAFKA_CONFIG_RATE) != 0;
    if (resource.type != KAFKA_CONFIG_OF_BROKER) {
        return !is_rate;
    }

    /* An empty name is Kafka's default broker, which stands for the whole cluster. */
    if (resource.name[0] == '\0') {
        return name->broker != NULL;
    }
    return is_rate;
}

static bool has_key(const struct kafka_change *change, const char *key)
{
    for (uint32_t i = 0; i < change->call.config_count; i++) {
        if (strcmp(change->entries[i].key, key) == 0) {
            return true;
        }
    }
    return false;
}

/* Direct the call to a resource with `count` settings. @return false if it has been refused */
static bool resource_begin(struct kafka_change *change, struct kafka_change_key resource,
                           uint32_t count, bool validate_only)
{
    bool is_broker = resource.type == KAFKA_CONFIG_OF_BROKER, is_named = resource.name[0] != '\0';
    const char *refusal = NULL;

    if (resource.type == KAFKA_CONFIG_OF_LOGGER || resource.type == KAFKA_CONFIG_OF_METRICS) {
        const struct kafka_request *request = change->request;
        struct sti_err err;
        int rc =
            kafka_broker(request)->authorize(kafka_broker_self(request), &request->context,
                                             STI_OP_ALTER_CONFIGS, STI_RESOURCE_CLUSTER, "", &err);
        if (rc == STI_E_PERMISSION_DENIED) {
            kafka_change_refuse(change, KAFKA_CLUSTER_AUTHORIZATION_FAILED, err.msg);
            return false;
        }
    }

    if (!is_broker && resource.type != KAFKA_CONFIG_OF_TOPIC &&
        resource.type != KAFKA_CONFIG_OF_GROUP) {
        refusal = "only topics, groups and brokers have settings";
    } else if (is_broker ? is_named && kafka_config_node_id(resource.name) < 0 : !is_named) {
        refusal = is_broker ? "the name of a broker must be its id, or empty"
                            : "the name of the topic or group is empty";
    } else if (count > KAFKA_CONFIGS_MAX) {
        refusal = "more settings are given than the resource has";
    }

    if (refusal != NULL) {
        kafka_change_refuse(change, KAFKA_INVALID_REQUEST, refusal);
        return false;
    }

    change->call.name = is_broker ? "" : resource.name;
    change->call.flags |=
        (is_broker ? STI_TOPIC_DEFAULTS : 0) | (validate_only ? STI_TOPIC_VALIDATE_ONLY : 0);
    return true;
}

/* Add an entry of the request to the call. @return false if the resource has been refused */
static bool entry_add(struct kafka_change *change, struct kafka_change_key resource,
                      const char *name, int operation, const char *value)
{
    const char *key = name;
    const char *refusal = NULL;

    if (resource.type == KAFKA_CONFIG_OF_BROKER) {
        const struct kafka_config_name *setting = kafka_config_by_broker_name(name);
        key = setting != NULL && is_alterable(resource, setting) ? setting->key : NULL;
    }

    if (operation < OPERATION_SET || operation > OPERATION_SUBTRACT) {
        refusal = "the operation is unknown";
    } else if (key == NULL && operation == OPERATION_DELETE) {
        return true; /* it cannot have been set */
    } else if (key == NULL) {
        refusal = "it is read-only. Set defaults of topics at the default broker, and options in "
                  "the configuration file";
    } else if (value == NULL && operation != OPERATION_DELETE) {
        refusal = "a value is missing";
    } else if (has_key(change, key)) {
        refusal = "it is given twice";
    }

    if (refusal != NULL) {
        char message[256];
        snprintf(message, sizeof message, "cannot change %.80s: %s", name, refusal);
        kafka_change_refuse(change, KAFKA_INVALID_REQUEST, message);
        return false;
    }

    /* The broker has no operation to delete a setting: it is set to NULL. */
    if (operation == OPERATION_DELETE) {
        kafka_change_add(change, key, NULL, STI_CONFIG_SET);
    } else if (operation == OPERATION_APPEND) {
        kafka_change_add(change, key, value, STI_CONFIG_APPEND);
    } else if (operation == OPERATION_SUBTRACT) {
        kafka_change_add(change, key, value, STI_CONFIG_SUBTRACT);
    } else {
        kafka_change_add(change, key, value, STI_CONFIG_SET);
    }
    return true;
}

static void group_done(struct sti_group_settings *group)
{
    struct kafka_change *change = group->user;
    if (group->status == STI_E_PERMISSION_DENIED) {
        change->finished = true;
        change->error_code = KAFKA_GROUP_AUTHORIZATION_FAILED;
    }

    change->call.status = group->status;
    change->call.retry_after_ms = group->retry_after_ms;
    change->call.err = group->err;
    change->call.done(&change->call);
}

/* Like sti_broker.alter_topic, for the group that the call names. */
static int alter_group(void *broker, struct sti_topic_change *call, struct sti_err *err)
{
    struct alteration *alteration = call->user;
    const struct kafka_request *request = alteration->change.request;

    for (uint32_t i = 0; i < call->config_count; i++) {
        if (call->operations[i] != STI_CONFIG_SET) {
            return sti_err_set(err, STI_E_CONFIG, "%.80s is not a list", call->config[i]->key);
        }
    }

    alteration->group = (struct sti_group_settings){
        .struct_size = sizeof alteration->group,
        .operation = STI_GROUP_SETTINGS_ALTER,
        .request = call->request,
        .group = call->name,
        .config = call->config,
        .config_count = call->config_count,
        .flags =
            (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0 ? STI_GROUP_SETTINGS_VALIDATE_ONLY : 0,
        .done = group_done,
        .user = alteration};

    return kafka_broker(request)->group_settings(broker, &alteration->group, err);
}

static void resource_submit(struct kafka_change *change, struct kafka_change_key resource)
{
    kafka_change_submit(change, resource.type == KAFKA_CONFIG_OF_GROUP
                                    ? alter_group
                                    : kafka_broker(change->request)->alter_topic);
}

/* ---- AlterConfigs ---------------------------------------------------------------------------- */

static struct kafka_change_key replace_key(const struct kafka_request *request, uint32_t i)
{
    const struct kafka_alter_configs_request *body = request->body;
    return (struct kafka_change_key){.name = body->resources[i].resource_name,
                                     .type = body->resources[i].resource_type};
}

static bool replace_allocate(struct kafka_request *request, uint32_t count)
{
    struct kafka_alter_configs_response *response = request->response;
    response->responses = KAFKA_NEW(request, kafka_alter_configs_response_responses, count);
    return response->responses != NULL;
}

static void replace_begin(struct kafka_change *change)
{
    const struct kafka_alter_configs_request *body = change->request->body;
    const struct kafka_alter_configs_request_resources *item = &body->resources[change->at];

    struct kafka_change_key resource = replace_key(change->request, change->at);
    if (!resource_begin(change, resource, item->configs_count, body->validate_only)) {
        return;
    }

    for (uint32_t i = 0; i < item->configs_count; i++) {
        if (!entry_add(change, resource, item->configs[i].name, OPERATION_SET,
                       item->configs[i].value)) {
            return;
        }
    }

    const struct kafka_config_name *names =
        resource.type == KAFKA_CONFIG_OF_GROUP ? kafka_group_config_names : kafka_config_names;
    for (const struct kafka_config_name *setting = names; setting->key != NULL; setting++) {
        if (is_alterable(resource, setting) && !has_key(change, setting->key)) {
            kafka_change_add(change, setting->key, NULL, STI_CONFIG_SET);
        }
    }

    resource_submit(change, resource);
}

static void replace_end(struct kafka_change *change, int16_t error_code, const char *message)
{
    struct kafka_alter_configs_response *response = change->request->response;
    struct kafka_change_key resource = replace_key(change->request, change->at);

    response->responses[response->responses_count++] =
        (struct kafka_alter_configs_response_responses){.error_code = error_code,
                                                        .error_message = message,
                                                        .resource_type = resource.type,
                                                        .resource_name = resource.name};
}

void kafka_handle_alter_configs(struct kafka_request *request)
{
    static const struct kafka_change_kind kind = {.size = sizeof(struct alteration),
                                                  .item_bytes = ENTRY_BYTES,
                                                  .responds_to_repeats = true,
                                                  .key = replace_key,
                                                  .allocate = replace_allocate,
                                                  .begin = replace_begin,
                                                  .end = replace_end};
    const struct kafka_alter_configs_request *body = request->body;
    kafka_change_start(request, &kind, body->resources_count);
}

/* ---- IncrementalAlterConfigs ----------------------------------------------------------------- */

static struct kafka_change_key update_key(const struct kafka_request *request, uint32_t i)
{
    const struct kafka_incremental_alter_configs_request *body = request->body;
    return (struct kafka_change_key){.name = body->resources[i].resource_name,
                                     .type = body->resources[i].resource_type};
}

static bool update_allocate(struct kafka_request *request, uint32_t count)
{
    struct kafka_incremental_alter_configs_response *response = request->response;
    response->responses =
        KAFKA_NEW(request, kafka_incremental_alter_configs_response_responses, count);
    return response->responses != NULL;
}

static void update_begin(struct kafka_change *change)
{
    const struct kafka_incremental_alter_configs_request *body = change->request->body;
    const struct kafka_incremental_alter_configs_request_resources *item =
        &body->resources[change->at];

    struct kafka_change_key resource = update_key(change->request, change->at);
    if (!resource_begin(change, resource, item->configs_count, body->validate_only)) {
        return;
    }

    for (uint32_t i = 0; i < item->configs_count; i++) {
        if (!entry_add(change, resource, item->configs[i].name, item->configs[i].config_operation,
                       item->configs[i].value)) {
            return;
        }
    }

    resource_submit(change, resource);
}

static void update_end(struct kafka_change *change, int16_t error_code, const char *message)
{
    struct kafka_incremental_alter_configs_response *response = change->request->response;
    struct kafka_change_key resource = update_key(change->request, change->at);

    response->responses[response->responses_count++] =
        (struct kafka_incremental_alter_configs_response_responses){.error_code = error_code,
                                                                    .error_message = message,
                                                                    .resource_type = resource.type,
                                                                    .resource_name = resource.name};
}

void kafka_handle_incremental_alter_configs(struct kafka_request *request)
{
    static const struct kafka_change_kind kind = {.size = sizeof(struct alteration),
                                                  .item_bytes = ENTRY_BYTES,
                                                  .responds_to_repeats = true,
                                                  .key = update_key,
                                                  .allocate = update_allocate,
                                                  .begin = update_begin,
                                                  .end = update_end};
    const struct kafka_incremental_alter_configs_request *body = request->body;
    kafka_change_start(request, &kind, body->resources_count);
}
