/* fake_host.c -- see fake_host.h. */
#include "fake_host.h"

#include "lib/base/listen.h"
#include "tests/lib/idle_services.h"

struct fake fake;

static struct sti_metric *fake_metric(void *ctx, int type, const char *name, const char *labels,
                                      const char *help)
{
    (void)ctx;
    (void)type;
    (void)name;
    (void)labels;
    (void)help;
    return &fake.counter;
}

static void fake_cluster_id(void *ctx, char id[STI_CLUSTER_ID_LEN + 1])
{
    (void)ctx;
    (void)snprintf(id, STI_CLUSTER_ID_LEN + 1, "0123456789abcdef0123456789abcdef");
}

static void fake_announce(void *ctx, const char *address)
{
    (void)ctx;
    (void)snprintf(fake.announced, sizeof fake.announced, "%s", address);
}

static uint64_t fake_clock_us(void *ctx, int clock_id)
{
    (void)ctx;
    return clock_id == STI_CLOCK_REALTIME ? UINT64_C(1700000000000000) : 1500000;
}

static int fake_node_state(void *ctx)
{
    (void)ctx;
    return fake.state;
}

static void fake_metrics_visit(void *ctx, const struct sti_metrics_visitor *visitor, void *arg)
{
    (void)ctx;

    for (const struct fake_metric *m = fake.metrics; m != NULL && m->name != NULL; m++) {
        if (m->type == STI_METRIC_HISTOGRAM) {
            struct sti_histogram_totals totals = {0};
            for (unsigned i = 0; i < STI_METRIC_SHARDS; i++) {
                totals.sum += m->histogram->cells[i].sum;
                for (unsigned b = 0; b < STI_HISTOGRAM_BUCKETS; b++) {
                    totals.buckets[b] += m->histogram->cells[i].buckets[b];
                    totals.count += m->histogram->cells[i].buckets[b];
                }
            }
            visitor->histogram(arg, m->name, m->labels, m->help, &totals);
        } else {
            visitor->value(arg, m->type, m->name, m->labels, m->help, m->value);
        }
    }
}

static void fake_health_visit(void *ctx,
                              void (*visit)(void *arg, const char *instance, const char *condition,
                                            int level, const char *detail),
                              void *arg)
{
    (void)ctx;
    for (const struct fake_condition *c = fake.conditions; c != NULL && c->instance != NULL; c++) {
        visit(arg, c->instance, c->condition, c->level, c->detail);
    }
}

void fake_reset(void)
{
    memset(&fake, 0, sizeof fake);
    fake.node = (struct sti_node){.struct_size = sizeof(struct sti_node),
                                  .node_id = 7,
                                  .client_share_percent = 1,
                                  .version = "1.2.3",
                                  .data_dir = "/nowhere",
                                  .commit = "0123456789ab"};
    fake.state = STI_NODE_READY;
    fake.host = (struct sti_host){.struct_size = sizeof(struct sti_host),
                                  .abi_major = STI_ABI_MAJOR,
                                  .abi_minor = STI_ABI_MINOR,
                                  .instance = "metrics_prom",
                                  .node = &fake.node,
                                  .clock_us = fake_clock_us,
                                  .metric = fake_metric,
                                  .listen = listen_unshared,
                                  .log_visit = idle_log_visit,
                                  .audit = idle_audit,
                                  .resource_add = idle_resource,
                                  .resource_remove = idle_resource,
                                  .collector_add = idle_collector,
                                  .collector_remove = idle_collector,
                                  .announce = fake_announce,
                                  .cluster_id = fake_cluster_id,
                                  .node_state = fake_node_state,
                                  .metrics_visit = fake_metrics_visit,
                                  .health_visit = fake_health_visit};
}
