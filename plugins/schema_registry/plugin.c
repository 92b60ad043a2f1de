/* plugin.c -- schema_registry: options, metrics and lifecycle. Starting it opens nothing and reads
 * nothing. The topic is first read when a request, a record or the console needs it. */
#include "registry.h"
#include "streamit/option_row.h"

enum { MEMORY_PERCENT = 10, MEMORY_DEFAULT_MAX = 256 << 20 };

/* A comparison holds two schemas and its own table, and malloc keeps some of what is freed. */
enum { CALLS_IN_MEMORY = 8 };

struct conf {
    int64_t memory_bytes_max, cache_bytes_max, timeout_ms;
};

static void measure(struct sti_meter *meter, struct sti_meter_reading *usage)
{
    struct sr_registry *registry = SR_CONTAINER(meter, struct sr_registry, meter);

    usage->name = "schema_bytes";
    usage->what = "bytes of schemas";
    usage->total_option = "memory_bytes_max";
    usage->share_option = "node.client_share_percent";
    usage->total = registry->bytes_max;
    usage->share = sr_registry_share(registry);
    usage->refusals = registry->refusals;

    pthread_mutex_lock(&registry->state_mu);
    const struct sr_state *state = registry->state;
    usage->used = state->bytes;
    for (uint32_t i = 0; i < state->owners.count; i++) {
        const struct sr_owner *owner = state->owners.items[i];
        if (owner->name[0] != '\0' && owner->bytes > usage->top_used) {
            usage->top_used = owner->bytes;
            (void)snprintf(usage->top_owner, sizeof usage->top_owner, "%s", owner->name);
        }
    }
    pthread_mutex_unlock(&registry->state_mu);
}

static void metrics_create(struct sr_registry *registry)
{
    static const char *const statuses[] = {"status=\"2xx\"", "status=\"4xx\"", "status=\"5xx\""};
    const struct sti_host *host = registry->host;

    for (size_t i = 0; i < 3; i++) {
        registry->responses[i] =
            host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_schemas_responses_total",
                         statuses[i], "Responses of the schema registry");
    }

    registry->versions =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_schemas_versions", NULL,
                     "Schema versions in memory, including soft-deleted ones");
    registry->cache_bytes =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_schemas_cache_bytes", NULL,
                     "Memory of parsed schemas");
    registry->worker.parses =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_schemas_parses_total", NULL,
                     "Schemas that were parsed");
    registry->conflicts =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_schemas_conflicts_total", NULL,
                     "Changes that were checked again because another node wrote first");
    registry->loads = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_schemas_loads_total",
                                   NULL, "Reads of the whole topic " SR_TOPIC);
    registry->skipped =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_schemas_skipped_records_total", NULL,
                     "Records of the topic " SR_TOPIC " that could not be read");
}

static int reload(void *self, const void *options, struct sti_err *err)
{
    struct sr_registry *registry = self;
    const struct conf *conf = options;
    uint64_t part = registry->host->node->memory_bytes_max / 100 * MEMORY_PERCENT;
    (void)err;

    if (conf->memory_bytes_max > 0) {
        registry->bytes_max = (uint64_t)conf->memory_bytes_max;
    } else if (conf->memory_bytes_max == 0) {
        registry->bytes_max = UINT64_C(1) << 50;
    } else {
        registry->bytes_max = part == 0 || part > MEMORY_DEFAULT_MAX ? MEMORY_DEFAULT_MAX : part;
    }
    registry->worker.bytes_max = (uint64_t)conf->cache_bytes_max;
    return STI_OK;
}

static int create(const struct sti_host *host, const void *options, void **self,
                  struct sti_err *err)
{
    struct sr_registry *registry = *self = sti_xcalloc(1, sizeof *registry);

    sr_registry_init(registry, host);
    registry->timeout_ms = (uint32_t)((const struct conf *)options)->timeout_ms;
    registry->meter.measure = measure;

    uint64_t part = host->node->memory_bytes_max / CALLS_IN_MEMORY;
    registry->worker.call_bytes =
        part == 0 || part > SR_BUDGET_FULL.bytes ? SR_BUDGET_FULL.bytes : part;
    return reload(registry, options, err);
}

static int start(void *self, struct sti_err *err)
{
    struct sr_registry *registry = self;
    const struct sti_host *host = registry->host;
    struct sti_binding gateway;

    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 2, &gateway, err);
    if (rc != STI_OK) {
        return rc;
    }

    registry->gateway = sti_gateway_of(&gateway);
    registry->gateway_self = gateway.self;
    rc = sr_topic_reserve(registry, err);
    if (rc != STI_OK) {
        return rc;
    }

    sr_issuer_init(&registry->topic.issuer, host);
    metrics_create(registry);
    host->resource_add(host->ctx, &registry->meter);

    pthread_mutex_lock(&registry->mu);
    registry->is_stopped = false;
    pthread_mutex_unlock(&registry->mu);
    return STI_OK;
}

/* This waits for at most one call of a format. */
static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct sr_registry *registry = self;
    (void)deadline_ms, (void)err;

    registry->host->resource_remove(registry->host->ctx, &registry->meter);
    registry->gateway->unreserve_topic(registry->topic.reservation);
    sr_registry_stop(registry);

    pthread_mutex_lock(&registry->mu);
    while (!registry->is_stopped) {
        pthread_cond_wait(&registry->stopped, &registry->mu);
    }
    pthread_mutex_unlock(&registry->mu);
    return STI_OK;
}

static void destroy(void *self)
{
    sr_registry_fini(self);
    free(self);
}

static const struct sti_option *const options[] = {
    STI_OPTION_INT(struct conf, "memory_bytes_max", memory_bytes_max, "-1", -1, INT64_C(1) << 40,
                   "bytes",
                   "Limit on the memory of all schemas. Beyond it, or beyond its share, a client "
                   "can register nothing new; stored schemas are always loaded. 0: no limit. -1: a "
                   "tenth of node.memory_bytes_max, at most 256M.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(struct conf, "cache_bytes_max", cache_bytes_max, "4194304", 0, INT64_C(1) << 40,
                   "bytes", "Memory for parsed schemas, which new versions are compared with.",
                   .flags = STI_OPT_RELOADABLE),
    STI_OPTION_INT(struct conf, "timeout_ms", timeout_ms, "10000", 100, 600000, "ms",
                   "Timeout of a read or write of the topic _schemas. The request then gets 503."),
    NULL};

static const struct sti_http http = {.iface = STI_HTTP_IFACE,
                                     .state_size = sizeof(struct sr_request),
                                     .request = sr_api_request,
                                     .closed = sr_api_closed};
static const struct sti_validator validator = {.iface = {.struct_size = sizeof validator,
                                                         .major = STI_VALIDATOR_MAJOR,
                                                         .minor = STI_VALIDATOR_MINOR,
                                                         .id = STI_VALIDATOR_ID},
                                               .configure = sr_validator_configure,
                                               .check = sr_validator_check};
static const struct sti_schemas schemas = {.iface = {.struct_size = sizeof schemas,
                                                     .major = STI_SCHEMAS_MAJOR,
                                                     .minor = STI_SCHEMAS_MINOR,
                                                     .id = STI_SCHEMAS_ID},
                                           .get = sr_schemas_get,
                                           .browse = sr_schemas_browse,
                                           .find = sr_schemas_find,
                                           .add = sr_schemas_add};
static const struct sti_iface *const provides[] = {&http.iface, &validator.iface, &schemas.iface,
                                                   NULL};

static const struct sti_requirement needs_gateway = {.struct_size = sizeof needs_gateway,
                                                     .major = STI_GATEWAY_MAJOR,
                                                     .minor = 2,
                                                     .iface = STI_GATEWAY_ID};
static const struct sti_requirement *const needs[] = {&needs_gateway, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .reload = reload,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 5,
    .flags = STI_PLUGIN_LIVE,
    .name = "schema_registry",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "A schema registry with Confluent's REST API, for Avro, JSON Schema and Protobuf.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .needs = needs,
    .life = &life,
};
