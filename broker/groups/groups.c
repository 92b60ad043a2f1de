/* groups.c -- starts and stops the group coordinator, and passes role changes to the shards. */
#include "broker/cluster/cluster.h"
#include "broker/groups/shard.h"
#include "broker/groups/state/topics.h"
#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

enum { LISTINGS_MAX = 4 /* that run at the same time */ };
enum { ASSIGNMENTS_MAX = 4 /* on the executor at the same time */ };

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
    fair_queue_init(&groups->assignments.slots, broker->host, ASSIGNMENTS_MAX, ASSIGNMENTS_MAX - 1);
    plugin_queue_init(&groups->assignments);
    pthread_mutex_init(&groups->lags_mu, NULL);
    broker_periodic_task_init(&groups->polling, broker->host, group_reports_poll, groups);
    pthread_mutex_init(&groups->losses.mu, NULL);
    broker_periodic_task_init(&groups->losses.clearing, broker->host, group_losses_clear, groups);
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
        free(set->all);
        free(set);
    }

    pool_fini(&groups->queries);
    pool_fini(&groups->lookups);
    plugin_queue_fini(&groups->assignments);
    fair_queue_fini(&groups->listing);
    broker_periodic_task_fini(&groups->polling);
    broker_periodic_task_fini(&groups->losses.clearing);
    pthread_mutex_destroy(&groups->losses.mu);
    group_reports_clear(groups);
    pthread_mutex_destroy(&groups->lags_mu);
}

struct group_assignor *group_assignor_find(const struct group_assignors *set, const char *name)
{
    for (uint32_t i = 0; i < set->count; i++) {
        if (strcmp(set->all[i].name, name) == 0) {
            return &set->all[i];
        }
    }
    return NULL;
}

struct group_assignor *group_assignor_for(const struct group_assignors *set,
                                          const struct consumer_group *group)
{
    struct group_assignor *asked = group_assignor_find(set, group_assignor_of(group));
    return asked != NULL ? asked : group_assignor_find(set, "");
}

/* True if an instance can be the assignor `name`. Kafka's names stand for capabilities. */
static bool can_serve_as(const struct sti_binding *plugin, const char *name)
{
    uint64_t caps = plugin->vtable->caps;
    return name[0] == '\0' || strcmp(name, plugin->name) == 0 ||
           (strcmp(name, "uniform") == 0 && (caps & STI_ASSIGNMENT_BALANCED) != 0) ||
           (strcmp(name, "range") == 0 && (caps & STI_ASSIGNMENT_COPARTITIONED) != 0);
}

/* Give a name to the first instance that can have it. */
static void assignor_add(struct group_assignors *set, const char *name,
                         const struct sti_binding *plugin)
{
    if (!can_serve_as(plugin, name) || group_assignor_find(set, name) != NULL) {
        return;
    }

    const struct group_assignor *old =
        set->older == NULL ? NULL : group_assignor_find(set->older, name);
    set->all = xrealloc(set->all, (set->count + 1) * sizeof *set->all);
    struct group_assignor *added = &set->all[set->count++];

    (void)snprintf(added->name, sizeof added->name, "%s", name);
    added->plugin = *plugin;
    atomic_init(&added->wanted, old != NULL && old->wanted);
}

static void add_kafka_names(void *set, const struct sti_binding *plugin)
{
    assignor_add(set, "uniform", plugin);
    assignor_add(set, "range", plugin);
}

static void add_instance_name(void *set, const struct sti_binding *plugin)
{
    assignor_add(set, plugin->name, plugin);
}

static bool assignors_equal(const struct group_assignors *a, const struct group_assignors *b)
{
    bool equal = a->count == b->count;
    for (uint32_t i = 0; equal && i < a->count; i++) {
        equal = strcmp(a->all[i].name, b->all[i].name) == 0 &&
                memcmp(&a->all[i].plugin, &b->all[i].plugin, sizeof a->all[i].plugin) == 0;
    }
    return equal;
}

int broker_groups_bind(struct broker *broker, const char *name, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    struct group_assignors found = {.older = broker->groups->assignors};
    struct sti_binding chosen;

    int rc = host->bind(host->ctx, STI_ASSIGNMENT_ID, name, STI_ASSIGNMENT_MAJOR, 0, &chosen, err);
    if (rc == STI_OK) {
        assignor_add(&found, "", &chosen);
        add_kafka_names(&found, &chosen); /* it is preferred */
        host->each(host->ctx, STI_ASSIGNMENT_ID, add_kafka_names, &found);
        host->each(host->ctx, STI_ASSIGNMENT_ID, add_instance_name, &found);
    } else if (rc != STI_E_NOT_FOUND || name != NULL) {
        return rc;
    }

    sti_err_clear(err); /* without a plugin, polls fail with STI_E_UNSUPPORTED */
    if (found.older != NULL && assignors_equal(&found, found.older)) {
        free(found.all);
        return STI_OK;
    }

    struct group_assignors *set = xmalloc(sizeof *set);
    *set = found;
    broker->groups->assignors = set;
    return STI_OK;
}

static bool is_planned(struct reload_bindings planned, const char *assignor)
{
    for (size_t i = 0; i < planned.count; i++) {
        const struct sti_binding *plugin = &planned.bindings[i];
        if (strcmp(plugin->vtable->id, STI_ASSIGNMENT_ID) == 0 && can_serve_as(plugin, assignor)) {
            return true;
        }
    }
    return false;
}

int broker_assignors_check(struct broker *broker, struct reload_bindings planned,
                           struct sti_err *err)
{
    const struct group_assignors *set = broker->groups->assignors;
    for (uint32_t i = 0; i < set->count; i++) {
        const struct group_assignor *assignor = &set->all[i];
        if (assignor->wanted && !is_planned(planned, assignor->name)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "plugins.%s cannot be removed, because groups use it%s%s: keep a "
                               "plugin of this kind, or restart the node",
                               assignor->plugin.name,
                               assignor->name[0] != '\0' ? " as the assignor " : "",
                               assignor->name);
        }
    }
    return STI_OK;
}

bool broker_groups_use(struct broker *broker, const struct sti_binding *assignment)
{
    const struct group_assignors *set = broker->groups->assignors;
    bool used = broker->groups->assigning > 0;
    for (uint32_t i = 0; i < set->count; i++) {
        /* Each instance has its own string. */
        used = used || set->all[i].plugin.name == assignment->name;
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
                      "Records deleted before a group had read them. The tombstones that a group "
                      "has missed in a partition count as one, and a compacted backlog as its "
                      "upper bound");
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
    broker_periodic_task_stop(&broker->groups->losses.clearing);
    pool_unpublish(&broker->groups->state);
    pool_unpublish(&broker->groups->queries);
    pool_unpublish(&broker->groups->lookups);
    atomic_store(&broker->groups->stopping, true);
    (void)sti_work_wait(broker->groups->entering, UINT32_MAX, NULL); /* these calls do not block */
    plugin_queue_stop(&broker->groups->assignments);
    coordinator_stop(&broker->groups->coordinator);
}

bool broker_groups_stopped(struct broker *broker, uint32_t deadline_ms)
{
    return sti_work_wait(broker->groups->coordinator.pending, deadline_ms, NULL) == STI_OK;
}
