/* groups.c -- starts and stops the group coordinator, and passes role changes to the shards. */
#include "broker/cluster/cluster.h"
#include "broker/groups/shard.h"
#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

enum { LISTINGS_MAX = 4 /* that run at the same time */ };

void broker_groups_init(struct broker *broker, const void *options)
{
    const struct broker_groups_conf *conf = options;
    struct broker_groups *groups = broker->groups;

    groups->conf = conf;
    groups->broker = broker;
    pool_init_shared(
        &groups->state, broker->host,
        &(struct pool_limits){.resource = "group_bytes",
                              .what = "bytes of group members",
                              .companion = &broker->limits->retained,
                              .total_option = "broker.group_bytes_max",
                              .total = pool_total(broker->host, POOL_GROUPS, conf->bytes_max)});
    pool_init_shared(&groups->queries, broker->host,
                     &(struct pool_limits){.resource = "group_query_bytes",
                                           .what = "bytes of queries about groups",
                                           .total_option = "broker.group_query_bytes_max",
                                           .total = pool_total(broker->host, POOL_GROUP_QUERIES,
                                                               conf->query_bytes_max)});
    pool_init_shared(&groups->lookups, broker->host,
                     &(struct pool_limits){.resource = "group_lookups",
                                           .what = "offset lookups of groups",
                                           .total_option = "broker.group_lookups_max",
                                           .total = (uint64_t)conf->lookups_max});
    fair_queue_init(&groups->listing, broker->host, LISTINGS_MAX, 1);
    pthread_mutex_init(&groups->lags_mu, NULL);
    broker_periodic_task_init(&groups->polling, broker->host, group_reports_poll, groups);
    state_topic_init(&groups->coordinator.topic, broker, BROKER_OFFSETS_TOPIC,
                     (int32_t)conf->partitions, "offsets_in_memory");
    groups->entering = xcheck(sti_work_new());
    coordinator_init(&groups->coordinator, broker, &group_coordinator_ops);
}

void broker_groups_fini(struct broker *broker)
{
    struct broker_groups *groups = broker->groups;

    coordinator_fini(&groups->coordinator);
    sti_work_free(groups->entering);
    pool_fini(&groups->state);

    for (struct group_assignors *set = groups->assignors, *older; set != NULL; set = older) {
        older = set->older;
        free(set);
    }

    pool_fini(&groups->queries);
    pool_fini(&groups->lookups);
    fair_queue_fini(&groups->listing);
    broker_periodic_task_fini(&groups->polling);
    group_reports_clear(groups);
    pthread_mutex_destroy(&groups->lags_mu);
}

/* Kafka's names of assignors stand for what a plugin promises. */
static const uint64_t assignor_caps[GROUP_ASSIGNORS] = {
    [GROUP_ASSIGNOR_UNIFORM] = STI_ASSIGNMENT_BALANCED,
    [GROUP_ASSIGNOR_RANGE] = STI_ASSIGNMENT_COPARTITIONED};

static void assignor_add(void *arg, const struct sti_binding *binding)
{
    struct group_assignors *set = arg;
    const struct sti_iface *iface = binding->vtable;
    for (int i = 0; i < GROUP_ASSIGNORS; i++) {
        if (set->of[i].vtable == NULL && (iface->caps & assignor_caps[i]) != 0 &&
            iface->major == STI_ASSIGNMENT_MAJOR) {
            set->of[i] = *binding;
        }
    }
}

int broker_groups_bind(struct broker *broker, const char *name, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    struct group_assignors found = {.older = broker->groups->assignors};
    struct sti_binding chosen;

    int rc = host->bind(host->ctx, STI_ASSIGNMENT_ID, name, STI_ASSIGNMENT_MAJOR, 0, &chosen, err);
    if (rc == STI_OK) {
        assignor_add(&found, &chosen); /* it is preferred */
        found.of[GROUP_ASSIGNOR_DEFAULT] = chosen;
        host->each(host->ctx, STI_ASSIGNMENT_ID, assignor_add, &found);
    } else if (rc != STI_E_NOT_FOUND || name != NULL) {
        return rc;
    }

    sti_err_clear(err); /* without a plugin, polls fail with STI_E_UNSUPPORTED */
    if (found.older != NULL && memcmp(found.of, found.older->of, sizeof found.of) == 0) {
        return STI_OK;
    }

    struct group_assignors *set = xmalloc(sizeof *set);
    *set = found;
    broker->groups->assignors = set;
    return STI_OK;
}

int broker_assignors_check(struct broker *broker, bool any, uint64_t caps, struct sti_err *err)
{
    for (int i = 0; i < GROUP_ASSIGNORS; i++) {
        bool kept = any && (caps & assignor_caps[i]) == assignor_caps[i];
        if (!kept && broker->groups->wanted[i] && broker->groups->assignors->of[i].vtable != NULL) {
            return sti_err_set(err, STI_E_CONFIG,
                               "plugins.%s cannot be removed, because groups use it%s%s: keep a "
                               "plugin of this kind, or restart the node",
                               broker->groups->assignors->of[i].name,
                               any ? " as the assignor " : "", any ? group_assignor_names[i] : "");
        }
    }
    return STI_OK;
}

bool broker_groups_use(struct broker *broker, const struct sti_binding *assignment)
{
    const struct group_assignors *set = broker->groups->assignors;
    bool used = broker->groups->assigning > 0;
    for (int i = 0; i < GROUP_ASSIGNORS; i++) {
        used = used || set->of[i].name == assignment->name; /* each instance has its own string */
    }
    return used;
}

void broker_groups_on_marker(struct broker_partition *part, int64_t producer_id)
{
    struct broker_groups *groups = part->broker->groups;
    if (strcmp(part->topic, BROKER_OFFSETS_TOPIC) != 0) {
        return;
    }

    pthread_mutex_lock(&groups->coordinator.mu);
    struct group_shard *shard =
        group_shard_of(coordinator_shard_get(&groups->coordinator, part->index));
    if (shard != NULL) {
        struct group_ended *ended = &shard->ended;
        ended->all = ended->all || producer_id < 0 || ended->count == GROUP_ENDED_MAX;
        if (!ended->all) {
            ended->producer_ids[ended->count++] = producer_id;
        }
        coordinator_post_check(&shard->base);
    }
    pthread_mutex_unlock(&groups->coordinator.mu);
}

void broker_groups_on_role(struct broker_partition *part)
{
    broker_groups_on_marker(part, -1);
}

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct broker_groups *groups = STI_CONTAINER_OF(collector, struct broker_groups, collector);

    if (visitor->value != NULL) {
        pthread_mutex_lock(&groups->lags_mu);
        group_lags_export(groups, visitor, arg);
        group_reports_export(groups, visitor, arg);
        pthread_mutex_unlock(&groups->lags_mu);
    }
}

static void metrics_start(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    struct broker_groups *groups = broker->groups;

    groups->rebalances = broker_metric(
        broker, STI_METRIC_COUNTER, "streamit_group_rebalances_total", NULL,
        "Rebalances: times that partitions of a consumer group were given to other members");
    groups->commits = broker_metric(broker, STI_METRIC_COUNTER, "streamit_group_commits_total",
                                    NULL, "Offsets committed by consumer groups");
    groups->skipped =
        broker_metric(broker, STI_METRIC_COUNTER, "streamit_group_records_skipped_total", NULL,
                      "Records deleted before a consumer group had read them");
    groups->rebalance_us = host->histogram(
        host->ctx, "streamit_group_rebalance_seconds", NULL,
        "Duration of a rebalance, until every partition of the group had its member");
    groups->collector.collect = collect;
    host->collector_add(host->ctx, &groups->collector);
}

void broker_groups_start(struct broker *broker)
{
    metrics_start(broker);
    pool_publish(&broker->groups->state, broker->host);
    pool_publish(&broker->groups->queries, broker->host);
    pool_publish(&broker->groups->lookups, broker->host);
    state_topic_start(&broker->groups->coordinator.topic);

    if (broker->clustered && broker->cluster->conf->controller_only) {
        broker_periodic_task_schedule(&broker->groups->polling, sti_now_us(broker->host));
    }
}

void broker_groups_drain(struct broker *broker)
{
    broker_periodic_task_stop(&broker->groups->polling);
    coordinator_drain(&broker->groups->coordinator);
}

void broker_groups_stop(struct broker *broker)
{
    broker->host->collector_remove(broker->host->ctx, &broker->groups->collector);
    pool_unpublish(&broker->groups->state);
    pool_unpublish(&broker->groups->queries);
    pool_unpublish(&broker->groups->lookups);
    atomic_store(&broker->groups->stopping, true);
    (void)sti_work_wait(broker->groups->entering, UINT32_MAX, NULL); /* these calls do not block */
    coordinator_stop(&broker->groups->coordinator);
}

bool broker_groups_stopped(struct broker *broker, uint32_t deadline_ms)
{
    return sti_work_wait(broker->groups->coordinator.pending, deadline_ms, NULL) == STI_OK;
}
