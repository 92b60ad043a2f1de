/* validate.c -- checks of names, storage, replica lists and limits that several kinds of change
 * share. */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/storage_needs.h"
#include "broker/cluster/space.h"
#include "broker/topics/admin.h"
#include "streamit/objects.h"

int broker_topic_name_check(const char *name, struct sti_err *err)
{
    size_t len = strlen(name);
    if (len == 0 || len > STI_TOPIC_NAME_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a topic name must have 1 to %u characters, this one has %zu",
                           STI_TOPIC_NAME_MAX, len);
    }
    if (strcmp(name, ".") == 0 || strcmp(name, "..") == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a topic cannot be named \"%s\"", name);
    }

    size_t good = strspn(name, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789._-");
    if (good != len) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "topic name \"%.100s\": character %zu is not allowed: use letters, "
                           "digits, dot, underscore and hyphen",
                           name, good + 1);
    }

    return STI_OK;
}

struct find_storage {
    const char *name;
    bool found;
    uint32_t lacks;
    char known[160];
};

static void find_storage_visit(void *arg, const struct sti_binding *binding)
{
    struct find_storage *find = arg;
    size_t len = strlen(find->known);

    if (strcmp(binding->name, find->name) == 0) {
        find->found = true;
        find->lacks = broker_storage_lacks(binding);
    }

    snprintf(find->known + len, sizeof find->known - len, "%s%s", len == 0 ? "" : ", ",
             binding->name);
}

static void note_instance(void *found, const struct sti_binding *binding)
{
    (void)binding;
    *(bool *)found = true;
}

int broker_topic_objects_check(const struct sti_host *host, const struct topic_config *values,
                               struct sti_err *err)
{
    bool found = values->tiered == 0;

    host->each(host->ctx, STI_OBJECTS_ID, note_instance, &found);
    return found ? STI_OK
                 : sti_err_set(err, STI_E_UNSUPPORTED,
                               CATALOG_TIERED "=true needs an object store: add the plugin "
                                              "objects_s3 or objects_folder to every node");
}

static int local_storage_check(const struct sti_host *host, const struct topic_config *values,
                               uint32_t needs, struct sti_err *err)
{
    struct find_storage find = {.name = values->storage};

    host->each(host->ctx, STI_STORAGE_ID, find_storage_visit, &find);
    if (!find.found) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no storage instance \"%s\"; this node has %s",
                           values->storage, find.known[0] == '\0' ? "none" : find.known);
    }

    uint32_t missing = needs & find.lacks;
    if ((missing & CATALOG_STORAGE_SYNC) != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "flush.policy=%s: storage %s is not durable and never syncs; use onroll",
                           topic_config_flush_policies[values->flush_policy], values->storage);
    }
    if (missing != 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "storage %s %s", values->storage,
                           catalog_storage_problem(missing));
    }
    return STI_OK;
}

int broker_topic_storage_check(const struct sti_host *host, const struct topic_config *values,
                               struct sti_err *err)
{
    return local_storage_check(host, values, catalog_storage_needs(values), err);
}

static int reported_storage_check(const struct catalog_node_space *report, const char *storage,
                                  uint32_t needs, struct sti_err *err)
{
    for (uint32_t i = 0; i < report->disk_count; i++) {
        uint32_t missing = needs & report->disks[i].lacks;
        if (missing != 0 && strcmp(report->disks[i].storage, storage) == 0) {
            return sti_err_set(err, STI_E_UNSUPPORTED, "storage %s of node %d %s", storage,
                               report->node, catalog_storage_problem(missing));
        }
    }
    return STI_OK;
}

int broker_topic_engines_check(struct broker *broker, const struct topic_config *values,
                               const struct topic_config *before, struct sti_err *err)
{
    uint32_t needs = catalog_storage_needs(values);
    if (before != NULL && strcmp(before->storage, values->storage) == 0) {
        needs &= ~catalog_storage_needs(before);
    }

    int rc = local_storage_check(broker->host, values, needs, err);
    if (needs == 0 || !broker->clustered) {
        return rc;
    }

    const struct catalog_space *space = broker_space_get(broker, BROKER_SPACE_DISKS);
    for (uint32_t i = 0; space != NULL && i < space->count && rc != STI_E_UNSUPPORTED; i++) {
        if (reported_storage_check(&space->nodes[i], values->storage, needs, err) != STI_OK) {
            rc = STI_E_UNSUPPORTED;
        }
    }

    broker_space_unref(space);
    return rc;
}

int broker_topic_check_not_reserved(const char *name, struct sti_err *err)
{
    if (sti_topic_is_internal(name)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "topic name \"%s\" is reserved for the node itself", name);
    }
    return STI_OK;
}

/* Returns why these nodes cannot store a new partition, or NULL if they can. */
static const char *replicas_refusal(const struct broker *broker, const struct catalog_image *image,
                                    const int32_t *nodes, int32_t count)
{
    bool standalone = image->nodes == NULL || image->nodes->count == 0, up = standalone;
    for (int32_t i = 0; i < count; i++) {
        const struct catalog_node *node = catalog_node(image, nodes[i]);
        if (standalone ? nodes[i] != broker->host->node->node_id
                       : node == NULL || node->controller_only || node->leaving) {
            return "one of its nodes does not exist, or takes no partitions";
        }

        for (int32_t k = 0; k < i; k++) {
            if (nodes[k] == nodes[i]) {
                return "it has a node twice";
            }
        }
        up = up || !node->fenced;
    }

    return up ? NULL : "none of its nodes is up";
}

int broker_topic_replicas_check(const struct broker *broker, const struct catalog_image *image,
                                struct sti_topic_change *call, int32_t added_count,
                                int32_t replication, struct sti_err *err)
{
    int rc = STI_OK;
    if (call->replicas == NULL) {
        return STI_OK;
    }
    if (call->replication != replication || replication < 1 ||
        replication > CATALOG_REPLICATION_MAX ||
        (int64_t)added_count * replication != call->replica_count) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                         "topic %s: expected %d replica lists, each with the topic's number of "
                         "replicas (1 to %d)",
                         call->name, added_count, CATALOG_REPLICATION_MAX);
    }

    for (int32_t i = 0; rc == STI_OK && i < added_count; i++) {
        const int32_t *nodes = call->replicas + (size_t)i * (size_t)replication;
        const char *refusal = replicas_refusal(broker, image, nodes, replication);
        if (refusal != NULL) {
            rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                             "topic %s: replica list %d is invalid: %s", call->name, i, refusal);
        }
    }

    return broker_topic_set_error_part(call, STI_TOPIC_PART_REPLICAS, rc);
}

struct catalog_limits broker_topic_limits(const struct broker *broker,
                                          const struct sti_topic_change *call, bool shares)
{
    const struct broker_topics_conf *conf = broker->topics->conf;
    if ((call->flags & BROKER_TOPIC_INTERNAL) != 0) {
        return (struct catalog_limits){0};
    }

    struct catalog_limits limits = broker_topics_capacity(broker->host, conf);
    if (!shares) {
        limits.topics_per_client = 0;
        limits.partitions_per_client = 0;
    }
    return limits;
}

int broker_topic_limits_check(struct broker *broker, const struct sti_topic_change *call,
                              const char *owner, int32_t added_count, bool new_topic,
                              struct sti_err *err)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    if ((call->flags & BROKER_TOPIC_INTERNAL) != 0) {
        return STI_OK;
    }

    const char *name = call->name;
    int32_t partitions = call->partitions;
    const struct broker_topics_conf *conf = broker->topics->conf;
    const struct catalog_limits limits = broker_topics_capacity(broker->host, conf);

    /* Changes in progress count too, or concurrent calls could exceed a limit together. */
    int64_t existing =
        (int64_t)broker->catalog->image->partition_count + broker->topics->reserved_partitions;
    int64_t topics = (int64_t)broker->catalog->image->topic_count + broker->topics->reserved_topics;

    if (partitions > conf->partitions_per_topic_max) {
        sti_metric_add(broker->metrics.refused_topic_partitions, 1);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s: %d partitions exceed broker.partitions_per_topic_max = %lld",
                           name, partitions, (long long)conf->partitions_per_topic_max);
    }
    if (added_count > limits.partitions - existing) {
        sti_metric_add(broker->metrics.refused_partitions, 1);
        return sti_err_set(
            err, STI_E_RESOURCE_EXHAUSTED,
            "topic %s: %d more partitions would exceed broker.partitions_max = %lld (%lld exist)",
            name, added_count, (long long)limits.partitions, (long long)existing);
    }
    if (new_topic && topics >= limits.topics) {
        sti_metric_add(broker->metrics.refused_topics, 1);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s would exceed broker.topics_max = %lld", name,
                           (long long)limits.topics);
    }

    return broker_owner_limits_check(broker, owner, new_topic ? 1 : 0, added_count, err);
}
