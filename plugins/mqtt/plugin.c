/* plugin.c -- mqtt: the options and the life of the protocol. README.md shows the parts. */
#include "session.h"
#include "streamit/minmax.h"
#include "streamit/option_row.h"

enum { DRAIN_MS_MAX = 2000, SUBSCRIPTIONS_PART = 8, SESSIONS_PART = 16 };

static int create(const struct sti_host *host, const void *options, void **self,
                  struct sti_err *err)
{
    const struct mqtt_conf *conf = options;
    const struct mapping mapping = {.rules = conf->rules, .fallback_topic = conf->fallback_topic};

    *self = NULL;
    int rc = mqtt_mapping_check(&mapping, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct mqtt *mqtt = sti_xcheck(calloc(1, sizeof *mqtt));
    mqtt->host = host;
    mqtt->conf = conf;
    mqtt->mapping = mapping;
    pthread_mutex_init(&mqtt->clients_mu, NULL);
    pthread_mutex_init(&mqtt->backlog_mu, NULL);

    *self = mqtt;
    return STI_OK;
}

/* A limit from its option, or else a part of the node's memory. */
static uint64_t limit_of(const struct sti_host *host, int64_t option, uint64_t part)
{
    uint64_t memory = host->node != NULL ? host->node->memory_bytes_max : 0;
    return option >= 0 ? (uint64_t)option : (memory > 0 ? memory : UINT64_C(4) << 30) / part;
}

/* The hub comes first, because its wills use the store. */
static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct mqtt *mqtt = self;

    pthread_mutex_lock(&mqtt->backlog_mu);
    mqtt->is_stopping = true;
    pthread_mutex_unlock(&mqtt->backlog_mu);

    int rc = mqtt->hub != NULL ? mqtt_hub_free(mqtt->hub, deadline_ms, err) : STI_OK;
    if (rc != STI_OK) {
        return rc;
    }
    mqtt->hub = NULL;
    return mqtt_store_free(mqtt->store, deadline_ms, err);
}

static int start(void *self, struct sti_err *err)
{
    struct mqtt *mqtt = self;
    const struct sti_host *host = mqtt->host;

    /* Each node has a gateway, but streamit-conform runs a protocol without one. */
    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 2, &mqtt->gateway, err);
    if (rc != STI_OK && rc != STI_E_NOT_FOUND) {
        return rc;
    }

    mqtt->mapping.gateway = rc == STI_OK ? &mqtt->gateway : NULL;
    mqtt->store =
        mqtt_store_new(host, mqtt->mapping.gateway, (uint64_t)mqtt->conf->retained_bytes_max);
    mqtt->hub = mqtt_hub_new(
        host, mqtt->mapping.gateway, &mqtt->mapping, mqtt->store,
        (struct hub_limits){limit_of(host, mqtt->conf->subscription_bytes_max, SUBSCRIPTIONS_PART),
                            limit_of(host, mqtt->conf->session_bytes_max, SESSIONS_PART)});

    rc = mqtt->mapping.gateway == NULL ? STI_OK : mqtt_store_reserve(mqtt->store, err);
    if (rc == STI_OK && mqtt->mapping.gateway != NULL) {
        rc = mqtt_hub_start(mqtt->hub, err);
    }
    if (rc != STI_OK) {
        (void)stop(mqtt, DRAIN_MS_MAX, NULL);
    }
    return rc;
}

/* The listeners have closed their connections, whose sessions and retained messages may still wait. */
static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    const struct mqtt *mqtt = self;
    (void)err;

    mqtt_ledger_drain(mqtt->hub, MIN(deadline_ms / 4, DRAIN_MS_MAX));
    mqtt_store_drain(mqtt->store, MIN(deadline_ms / 4, DRAIN_MS_MAX));
    return STI_OK;
}

static void destroy(void *self)
{
    struct mqtt *mqtt = self;

    pthread_mutex_destroy(&mqtt->clients_mu);
    pthread_mutex_destroy(&mqtt->backlog_mu);
    free(mqtt);
}

/* ---- descriptor ------------------------------------------------------------------------------ */

static const struct sti_option *const rule_options[] = {
    STI_OPTION_STRING(struct mapping_rule, "filter", filter, NULL, 1, FILTER_LEN_MAX,
                      "The names that the rule takes, as an MQTT filter: \"tele/+/SENSOR\".",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_STRING(struct mapping_rule, "topic", topic, NULL, 1, TOPIC_SIZE - 1,
                      "The topic for these messages. The key is the whole name.",
                      .flags = STI_OPT_REQUIRED),
    STI_OPTION_ROW(struct mapping_rule, "place", place, PLACE, "Where the rule is in the file."),
    NULL};

static const struct sti_option *const options[] = {
    STI_OPTION_ROW(
        struct mqtt_conf, "rules", rules, TABLE,
        "Map MQTT names to topics; the first rule that matches applies. Without one, the "
        "first level of a name is the topic, and the rest is the key.",
        .nested = rule_options, .nested_size = sizeof(struct mapping_rule)),
    STI_OPTION_STRING(struct mqtt_conf, "fallback_topic", fallback_topic, NULL, 1, TOPIC_SIZE - 1,
                      "The topic for names that match no rule, and whose first level is not an "
                      "existing topic. The key is the whole name."),
    STI_OPTION_INT(
        struct mqtt_conf, "retained_bytes_max", retained_bytes_max, "8M", 1024, 256 << 20, "bytes",
        "Memory for retained messages, of which each node has all. Each counts about "
        "200 bytes more than its size. When it is used up, no further name is retained."),
    STI_OPTION_INT(
        struct mqtt_conf, "subscription_bytes_max", subscription_bytes_max, "-1", -1,
        INT64_C(1) << 40, "bytes",
        "Memory for the filters of connected clients. -1: an eighth of node.memory_bytes_max."),
    STI_OPTION_INT(struct mqtt_conf, "session_bytes_max", session_bytes_max, "-1", -1,
                   INT64_C(1) << 40, "bytes",
                   "Memory for stored sessions, of which each node has all. -1: a sixteenth of "
                   "node.memory_bytes_max."),
    STI_OPTION_INT(struct mqtt_conf, "session_expiry_ms", session_expiry_ms, "90d", 1000,
                   (UINT32_MAX - 1) * INT64_C(1000), "ms",
                   "How long the session of an offline client lasts, before MQTT 5."),
    NULL};

static int positions(void *self, void (*visit)(void *arg, const struct sti_backlog_position *at),
                     void *arg)
{
    struct mqtt *mqtt = self;

    pthread_mutex_lock(&mqtt->backlog_mu);
    int rc = mqtt->is_stopping ? STI_E_UNAVAILABLE : mqtt_backlog_visit(mqtt->hub, visit, arg);
    pthread_mutex_unlock(&mqtt->backlog_mu);
    return rc;
}

static const struct sti_backlog backlog = {.iface = {.struct_size = sizeof backlog,
                                                     .major = STI_BACKLOG_MAJOR,
                                                     .minor = STI_BACKLOG_MINOR,
                                                     .id = STI_BACKLOG_ID},
                                           .positions = positions};

static const struct sti_iface *const provides[] = {&mqtt_protocol.iface, &backlog.iface, NULL};

static const struct sti_requirement need_gateway = {.struct_size = sizeof need_gateway,
                                                    .major = STI_GATEWAY_MAJOR,
                                                    .minor = 2,
                                                    .iface = STI_GATEWAY_ID,
                                                    .flags = STI_NEED_OPTIONAL};
static const struct sti_requirement *const needs[] = {&need_gateway, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .drain = drain,
                                          .stop = stop,
                                          .destroy = destroy};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 5,
    .flags = STI_PLUGIN_LIVE,
    .name = "mqtt",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "MQTT 3.1, 3.1.1 and 5 for devices, behind transport_tcp.",
    .options = options,
    .conf_size = sizeof(struct mqtt_conf),
    .provides = provides,
    .needs = needs,
    .life = &life};
