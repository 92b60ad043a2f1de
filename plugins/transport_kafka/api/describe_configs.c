/* describe_configs.c -- DescribeConfigs for topics, groups, this broker and the default broker.
 *
 * Each resource is one step, which reserves its memory first. A broker shows the defaults of topics
 * and some options under Kafka's names. The default broker shows only what was set for the cluster.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "config_names.h"
#include "group_call.h"

enum { RESOURCE_BYTES = 32 << 10 }; /* the most that the description of a resource takes */

/* The options of the section `broker` that Kafka also has. */
static const struct {
    const char *option, *name;
    int8_t type;
    int64_t divisor; /* converts the unit; 0: the value is no number, or needs no conversion */
} options[] = {
    {"auto_create_topics", "auto.create.topics.enable", KAFKA_CONFIG_BOOLEAN, 0},
    {"compaction_bytes_per_s", "log.cleaner.io.max.bytes.per.second", KAFKA_CONFIG_DOUBLE, 0},
    {"compaction_parallel", "log.cleaner.threads", KAFKA_CONFIG_INT, 0},
    {"default_partitions", "num.partitions", KAFKA_CONFIG_INT, 0},
    {"default_replication", "default.replication.factor", KAFKA_CONFIG_INT, 0},
    {"delete_topics", "delete.topic.enable", KAFKA_CONFIG_BOOLEAN, 0},
    {"fetch_bytes_max", "fetch.max.bytes", KAFKA_CONFIG_INT, 0},
    {"group_members_max", "group.max.size", KAFKA_CONFIG_INT, 0},
    {"group_session_timeout_max_ms", "group.max.session.timeout.ms", KAFKA_CONFIG_INT, 0},
    {"group_session_timeout_min_ms", "group.min.session.timeout.ms", KAFKA_CONFIG_INT, 0},
    {"leader_rebalance_interval_ms", "leader.imbalance.check.interval.seconds", KAFKA_CONFIG_LONG,
     1000},
    {"offsets_partitions", "offsets.topic.num.partitions", KAFKA_CONFIG_INT, 0},
    {"offsets_retention_ms", "offsets.retention.minutes", KAFKA_CONFIG_INT, 60000},
    {"rack", "broker.rack", KAFKA_CONFIG_STRING, 0},
    {"retention_check_interval_ms", "log.retention.check.interval.ms", KAFKA_CONFIG_LONG, 0},
    {"retention_ms", "log.retention.hours", KAFKA_CONFIG_INT, 3600000},
    {"segment_ms", "log.roll.hours", KAFKA_CONFIG_INT, 3600000},
    {"session_timeout_ms", "broker.session.timeout.ms", KAFKA_CONFIG_INT, 0}};

struct description {
    struct kafka_request *request;
    const struct kafka_describe_configs_request_resources *resource;
    bool out_of_memory;
    uint32_t count;
    struct kafka_describe_configs_response_configs settings[KAFKA_CONFIGS_MAX];
};

/* How Kafka presents a setting. */
struct presentation {
    const char *name;
    const char *inherited_name; /* of a value that is not the topic's own; NULL: none is listed */
    int8_t type;
    bool read_only;
    int source; /* enum sti_config_source */
};

static const char *copy(struct description *d, const char *text)
{
    const char *result = kafka_strdup(d->request, text);
    d->out_of_memory |= result == NULL;
    return result;
}

static bool is_wanted(const struct description *d, const char *name)
{
    for (uint32_t i = 0; i < d->resource->configuration_keys_count; i++) {
        if (strcmp(d->resource->configuration_keys[i], name) == 0) {
            return true;
        }
    }
    return d->resource->configuration_keys_count == 0;
}

/* Kafka's number for an enum sti_config_source. */
static int8_t source_number(const struct description *d, int source)
{
    enum { DYNAMIC_GROUP_CONFIG = 8 };
    if (d->resource->resource_type == KAFKA_CONFIG_OF_GROUP && source == STI_CONFIG_TOPIC) {
        return DYNAMIC_GROUP_CONFIG;
    }
    return kafka_config_source(source);
}

/* List the values of a setting at all its sources, in the order of their precedence. */
static void synonyms_add(struct description *d, const struct sti_topic_config *config,
                         const struct presentation *as,
                         struct kafka_describe_configs_response_configs *setting)
{
    static const int sources[] = {STI_CONFIG_TOPIC, STI_CONFIG_CLUSTER, STI_CONFIG_NODE,
                                  STI_CONFIG_DEFAULT};
    struct kafka_describe_configs_response_synonyms found[4];
    uint32_t count = 0;

    for (size_t i = 0; i < 4; i++) {
        /* Kafka lists an inherited value under the name that the setting has at a broker. */
        const char *name = as->inherited_name;
        if (sources[i] == STI_CONFIG_TOPIC) {
            name = as->source == STI_CONFIG_TOPIC ? as->name : NULL;
        }

        if (name != NULL && config->values[sources[i]] != NULL) {
            found[count].name = name;
            found[count].value = copy(d, config->values[sources[i]]);
            found[count++].source = source_number(d, sources[i]);
        }
    }

    setting->synonyms = KAFKA_NEW(d->request, kafka_describe_configs_response_synonyms, count);
    d->out_of_memory |= setting->synonyms == NULL;

    if (setting->synonyms != NULL) {
        memcpy(setting->synonyms, found, count * sizeof *found);
        setting->synonyms_count = count;
    }
}

static void setting_add(struct description *d, const struct sti_topic_config *config,
                        struct presentation as)
{
    const struct kafka_describe_configs_request *body = d->request->body;
    if (as.source < 0 || d->count == KAFKA_CONFIGS_MAX || !is_wanted(d, as.name)) {
        return;
    }

    struct kafka_describe_configs_response_configs *setting = &d->settings[d->count++];
    *setting = (struct kafka_describe_configs_response_configs){
        .name = as.name,
        .value = copy(d, config->value),
        .read_only = as.read_only,
        .config_source = source_number(d, as.source),
        .config_type = as.type,
        .documentation = body->include_documentation ? config->help : NULL};

    if (body->include_synonyms) {
        synonyms_add(d, config, &as, setting);
    }
}

static void visit_topic_setting(void *arg, const struct sti_topic_config *config)
{
    const struct kafka_config_name *name = kafka_config_by_key(config->key);
    struct presentation as = {.name = config->key,
                              .source = kafka_config_shown_source(config, name)};
    if (name != NULL) {
        as.inherited_name = name->broker;
        as.type = name->type;
    } else { /* tools that copy settings to a Kafka cluster skip read-only ones */
        as.read_only = true;
        as.type = config->value[strspn(config->value, "0123456789")] == '\0' ? KAFKA_CONFIG_LONG
                                                                             : KAFKA_CONFIG_STRING;
    }
    setting_add(arg, config, as);
}

static void visit_group_setting(void *arg, const struct sti_topic_config *config)
{
    const struct kafka_config_name *name = kafka_group_config_by_key(config->key);
    struct presentation as = {
        .name = config->key, .type = KAFKA_CONFIG_INT, .source = config->source};
    if (name != NULL) {
        as.inherited_name = name->broker;
        as.type = name->type;
    }
    setting_add(arg, config, as);
}

static void visit_default(void *arg, const struct sti_topic_config *config)
{
    struct description *d = arg;
    const struct kafka_config_name *name = kafka_config_by_key(config->key);
    bool of_node = d->resource->resource_name[0] != '\0';
    if (name == NULL || name->broker == NULL) {
        return;
    }

    /* As in Kafka, the default broker lists only what was set for the whole cluster. */
    if (!of_node && config->source != STI_CONFIG_CLUSTER) {
        return;
    }

    struct presentation as = {.name = name->broker,
                              .inherited_name = name->broker,
                              .type = name->type,
                              .read_only = of_node && (name->flags & KAFKA_CONFIG_RATE) == 0,
                              .source = kafka_config_shown_source(config, name)};
    setting_add(d, config, as);
}

/* Add a read-only setting whose only value is the one in effect. */
static void option_add(struct description *d, const char *name, int8_t type, const char *value,
                       int source, const char *help)
{
    struct sti_topic_config config = {.value = value, .help = help};
    config.values[source] = value;
    setting_add(d, &config, (struct presentation){name, name, type, true, source});
}

static void visit_option(void *arg, const struct sti_topic_config *option)
{
    for (size_t i = 0; i < countof(options); i++) {
        if (strcmp(options[i].option, option->key) != 0) {
            continue;
        }

        char number[24];
        const char *value = option->value;
        if (options[i].divisor > 0 && value[0] != '-') {
            long long converted = strtoll(value, NULL, 10) / options[i].divisor;
            snprintf(number, sizeof number, "%lld", converted < INT32_MAX ? converted : INT32_MAX);
            value = number;
        }
        option_add(arg, options[i].name, options[i].type, value, option->source, option->help);
    }

    if (strcmp(option->key, "leader_rebalance_interval_ms") == 0) {
        option_add(arg, "auto.leader.rebalance.enable", KAFKA_CONFIG_BOOLEAN,
                   strcmp(option->value, "0") != 0 ? "true" : "false", option->source,
                   option->help);
    }
}

static int broker_describe(struct description *d, struct sti_err *err)
{
    struct kafka_request *request = d->request;
    const struct sti_node *node = request->listener->host->node;
    const char *name = d->resource->resource_name;
    if (name[0] != '\0' && kafka_config_node_id(name) != node->node_id) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "this is broker %d; it cannot describe broker \"%.40s\"", node->node_id,
                           name);
    }

    int rc = kafka_broker(request)->describe_settings(kafka_broker_self(request), &request->context,
                                                      "", visit_default, d, err);
    if (rc != STI_OK || name[0] == '\0') {
        return rc;
    }

    option_add(d, "broker.id", KAFKA_CONFIG_INT, name, STI_CONFIG_NODE, "The option node.node_id.");
    option_add(d, "node.id", KAFKA_CONFIG_INT, name, STI_CONFIG_NODE, "The option node.node_id.");
    option_add(d, "log.dirs", KAFKA_CONFIG_LIST, node->data_dir, STI_CONFIG_NODE,
               "The option node.data_dir.");
    return kafka_broker(request)->describe_options(kafka_broker_self(request), &request->context,
                                                   visit_option, d, err);
}

/* Collect the settings of the current resource. @return a status; `error_code` is Kafka's for it */
static int resource_describe(struct description *d, int16_t *error_code, struct sti_err *err)
{
    struct kafka_request *request = d->request;
    const char *name = d->resource->resource_name;
    int rc;

    if (d->resource->resource_type == KAFKA_CONFIG_OF_TOPIC) {
        rc = name[0] == '\0'
                 ? sti_err_set(err, STI_E_INVALID_ARGUMENT, "the name of the topic is empty")
                 : kafka_broker(request)->describe_settings(kafka_broker_self(request),
                                                            &request->context, name,
                                                            visit_topic_setting, d, err);
        *error_code =
            kafka_error(rc, rc == STI_E_INVALID_ARGUMENT ? KAFKA_IN_METADATA : KAFKA_IN_TOPIC);
    } else if (d->resource->resource_type == KAFKA_CONFIG_OF_GROUP) {
        struct sti_group_settings call = {.operation = STI_GROUP_SETTINGS_DESCRIBE,
                                          .group = name,
                                          .visit_config = visit_group_setting,
                                          .user = d};

        rc = kafka_group_settings_read(request, &call);
        *err = call.err;
        *error_code =
            kafka_error(rc, rc == STI_E_PERMISSION_DENIED ? KAFKA_IN_GROUP : KAFKA_IN_CLUSTER);
    } else {
        rc = d->resource->resource_type == KAFKA_CONFIG_OF_BROKER
                 ? broker_describe(d, err)
                 : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "only topics, groups and brokers have settings");
        *error_code = kafka_error(rc, KAFKA_IN_CLUSTER);
    }

    return rc;
}

static void describe_next(struct kafka_request *request)
{
    const struct kafka_describe_configs_request *body = request->body;
    struct kafka_describe_configs_response *response = request->response;
    struct sti_err err;

    if (response->results_count == body->resources_count) {
        kafka_conclude(request, kafka_respond);
        return;
    }

    /* The settings point to documentation, which takes memory only when the response is encoded. */
    uint64_t encoded_bytes =
        (uint64_t)response->results_count * (body->include_documentation ? 8192 : 2048);
    if (!kafka_reserve_or_retry(request, RESOURCE_BYTES + encoded_bytes, describe_next)) {
        return;
    }

    struct description d = {.request = request,
                            .resource = &body->resources[response->results_count]};
    struct kafka_describe_configs_response_results *result =
        &response->results[response->results_count];

    int rc = resource_describe(&d, &result->error_code, &err);
    if (rc == STI_E_THROTTLED) {
        kafka_retry_after(request, request->retry_after_ms, describe_next);
        return;
    }

    result->error_message = rc == STI_OK ? NULL : copy(&d, err.msg);
    result->resource_type = d.resource->resource_type;
    result->resource_name = d.resource->resource_name;
    result->configs_count = rc == STI_OK ? d.count : 0;

    result->configs =
        KAFKA_NEW(request, kafka_describe_configs_response_configs, result->configs_count);
    if (d.out_of_memory || result->configs == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    memcpy(result->configs, d.settings, result->configs_count * sizeof *d.settings);
    response->results_count++;
    kafka_continue(request, 0, describe_next);
}

void kafka_handle_describe_configs(struct kafka_request *request)
{
    const struct kafka_describe_configs_request *body = request->body;
    struct kafka_describe_configs_response *response = request->response;
    if (!kafka_reserve_or_retry(request,
                                (uint64_t)body->resources_count * sizeof *response->results,
                                kafka_handle_describe_configs)) {
        return;
    }

    response->results =
        KAFKA_NEW(request, kafka_describe_configs_response_results, body->resources_count);
    if (response->results == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }
    describe_next(request);
}
