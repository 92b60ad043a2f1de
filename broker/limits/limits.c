/* limits.c -- initializes, starts and destroys the state of this folder. */
#include "broker/limits/limits.h"

#include <string.h>

#include "broker/limits/identities.h"
#include "lib/base/xalloc.h"

static void budgets_register(struct broker *broker)
{
    static const char produce[] = "Produce requests refused by a limit on requests in flight";
    static const char fetch[] = "Fetch requests refused by a limit on requests in flight";
    struct broker_budget *in = &broker->limits->produce_budget,
                         *out = &broker->limits->fetch_budget;

    pool_publish(&in->pool, broker->host);
    pool_publish(&out->pool, broker->host);
    in->gauge = broker_metric(broker, STI_METRIC_GAUGE, "streamit_produce_inflight_bytes", NULL,
                              "Bytes of produce requests in flight, plus 1 KiB per partition");
    in->refused[POOL_OVER_TOTAL] =
        broker_metric(broker, STI_METRIC_COUNTER, "streamit_produce_throttled_total",
                      "limit=\"inflight_bytes\"", produce);
    in->refused[POOL_OVER_CLIENT] = broker_metric(
        broker, STI_METRIC_COUNTER, "streamit_produce_throttled_total", "limit=\"share\"", produce);
    out->gauge = broker_metric(broker, STI_METRIC_GAUGE, "streamit_fetch_partitions_in_flight",
                               NULL, "Partitions of fetch requests in flight");
    out->refused[POOL_OVER_TOTAL] =
        broker_metric(broker, STI_METRIC_COUNTER, "streamit_fetch_throttled_total",
                      "limit=\"fetch_partitions_max\"", fetch);
    out->refused[POOL_OVER_CLIENT] = broker_metric(
        broker, STI_METRIC_COUNTER, "streamit_fetch_throttled_total", "limit=\"share\"", fetch);
}

/* The auth plugins of this node. */
struct auth_search {
    const char *chosen; /* in: broker.auth, or "" */
    const char *any;    /* the name of one of them, or NULL */
    uint64_t caps;      /* of the chosen one */
};

static void on_auth(void *arg, const struct sti_binding *binding)
{
    struct auth_search *search = arg;

    search->any = binding->name;
    if (strcmp(binding->name, search->chosen) == 0) {
        search->caps = binding->vtable->caps;
    }
}

static bool auth_is_configured(const struct broker_limits_conf *conf)
{
    return conf->auth != NULL && conf->auth[0] != '\0';
}

static int bind_auth(struct broker *broker, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    const char *wanted = broker->limits->conf->auth;
    int rc = host->bind(host->ctx, STI_AUTH_ID, wanted, STI_AUTH_MAJOR, STI_AUTH_MINOR_MIN,
                        &broker->limits->auth, err);

    broker->limits->has_auth = rc == STI_OK;
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "broker.auth = \"%s\"", wanted);
    }
    return broker_identities_bind(broker, err);
}

static uint64_t fetch_partitions_max(const struct broker *broker)
{
    /* The listeners count the memory of fetches too, so the minimum is safe on a small node. */
    enum { PARTITION_BYTES = 4 << 10, DEFAULT_MIN = 200000 };
    int64_t configured = broker->limits->conf->fetch_partitions_max;
    if (configured != 0) {
        return (uint64_t)configured;
    }

    uint64_t fit = broker->host->node->memory_bytes_max / PARTITION_BYTES;
    return fit > DEFAULT_MIN ? fit : DEFAULT_MIN;
}

static bool on_is_superuser(struct quota *quota, const char *principal)
{
    return broker_is_superuser(STI_CONTAINER_OF(quota, struct broker_limits, quota), principal);
}

void broker_limits_init(struct broker *broker, const void *options)
{
    const struct broker_limits_conf *conf = options;
    struct broker_limits *limits = broker->limits;

    limits->conf = conf;
    limits->secured_node = -1;
    limits->identities = xcalloc(1, sizeof *limits->identities);
    uint64_t bytes = pool_total(broker->host, POOL_INFLIGHT, conf->inflight_bytes_max);
    pool_init_shared(&limits->produce_budget.pool, broker->host,
                     &(struct pool_limits){.resource = "inflight_bytes",
                                           .what = "bytes of produce requests in flight",
                                           .total_option = "broker.inflight_bytes_max",
                                           .total = bytes != 0 ? bytes : INT64_MAX});
    pool_init_shared(&limits->fetch_budget.pool, broker->host,
                     &(struct pool_limits){.resource = "fetch_partitions",
                                           .what = "partitions in fetch requests",
                                           .total_option = "broker.fetch_partitions_max",
                                           .total = fetch_partitions_max(broker)});
    pthread_mutex_init(&limits->admit_mu, NULL);
    quota_init(&limits->quota, broker->host);
    limits->quota.is_superuser = on_is_superuser;
    broker_disk_init(broker);
}

int broker_limits_check(struct broker *broker, struct sti_err *err)
{
    const struct broker_limits_conf *conf = broker->limits->conf;
    struct auth_search search = {.chosen = auth_is_configured(conf) ? conf->auth : ""};

    broker->host->each(broker->host->ctx, STI_AUTH_ID, on_auth, &search);

    if (search.any != NULL && !auth_is_configured(conf)) { /* the plugin would protect nothing */
        return sti_err_set(err, STI_E_CONFIG,
                           "%s is an auth plugin, and broker.auth is not set: set broker.auth = "
                           "\"%s\", or remove the plugin",
                           search.any, search.any);
    }

    int rc = broker_identities_check(broker, search.caps, err);
    if (rc != STI_OK) {
        return rc;
    }
    return quota_set(&broker->limits->quota, &conf->quota, err);
}

int broker_limits_bind(struct broker *broker, struct sti_err *err)
{
    budgets_register(broker);
    quota_metrics(&broker->limits->quota);
    return auth_is_configured(broker->limits->conf) ? bind_auth(broker, err) : STI_OK;
}

void broker_limits_stop(struct broker *broker)
{
    pool_unpublish(&broker->limits->produce_budget.pool);
    pool_unpublish(&broker->limits->fetch_budget.pool);
}

void broker_limits_fini(struct broker *broker)
{
    free(broker->limits->identities);
    broker_disk_fini(broker);
    quota_fini(&broker->limits->quota);
    broker_budget_fini(&broker->limits->produce_budget);
    broker_budget_fini(&broker->limits->fetch_budget);
    pthread_mutex_destroy(&broker->limits->admit_mu);
}
