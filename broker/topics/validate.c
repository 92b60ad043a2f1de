/* validate.c -- checks of names, settings and limits that several kinds of change share. */
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"

int brk_topic_name_check(const char *name, struct sti_err *err)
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
    const struct sti_storage *vt;
    char known[160];
};

static void find_storage_visit(void *arg, const struct sti_binding *binding)
{
    struct find_storage *find = arg;
    size_t len = strlen(find->known);
    if (strcmp(binding->name, find->name) == 0) {
        find->vt = sti_storage_of(binding);
    }
    snprintf(find->known + len, sizeof find->known - len, "%s%s", len == 0 ? "" : ", ",
             binding->name);
}

int brk_topic_storage_check(const struct sti_host *host, const struct topic_config *values,
                            struct sti_err *err)
{
    struct find_storage find = {.name = values->storage};
    host->each(host->ctx, STI_STORAGE_ID, find_storage_visit, &find);
    if (find.vt == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no storage instance \"%s\"; this node has %s",
                           values->storage, find.known[0] == '\0' ? "none" : find.known);
    }
    if (values->flush_policy != STI_FLUSH_ONROLL &&
        (find.vt->iface.caps & STI_STORAGE_DURABLE) == 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "flush.policy=%s: storage %s is not durable and never syncs; use onroll",
                           topic_config_flush_policies[values->flush_policy], values->storage);
    }
    return STI_OK;
}

int brk_topic_check_not_reserved(const char *name, struct sti_err *err)
{
    if (sti_topic_is_internal(name)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "topic name \"%s\" is reserved for the node itself", name);
    }
    return STI_OK;
}

int brk_topic_settings_check(const struct sti_topic_change *call, bool alter, struct sti_err *err)
{
    for (uint32_t i = 0; i < call->config_count; i++) {
        const struct sti_config_entry *entry = call->config[i];
        int rc = entry->value == NULL ? topic_config_check_key(entry->key, err)
                                      : topic_config_check(entry->key, entry->value, err);
        if (rc != STI_OK) {
            return rc;
        }
        if (entry->value == NULL && !alter) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%.80s: a value is missing",
                               entry->key);
        }
        if ((call->flags & STI_TOPIC_DEFAULTS) == 0 &&
            strcmp(entry->key, TOPIC_CONFIG_FOLLOWER_RATE) == 0) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s cannot be set for a single topic: set it for the whole cluster, "
                               "as a default of all topics",
                               entry->key);
        }
        if (alter && strcmp(entry->key, "storage") == 0) {
            return sti_err_set(err, STI_E_UNSUPPORTED,
                               "storage cannot be changed after a topic was created");
        }
        for (uint32_t j = 0; j < i; j++) {
            if (strcmp(call->config[j]->key, entry->key) == 0) {
                return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%.80s is given twice", entry->key);
            }
        }
    }
    return STI_OK;
}

int brk_topic_replicable_check(const struct broker *broker, const struct sti_topic_change *call,
                               struct sti_err *err)
{
    uint64_t limit = brk_replicable_bytes_max(broker);
    for (uint32_t i = 0; i < call->config_count; i++) {
        const struct sti_config_entry *entry = call->config[i];
        char number[UNITS_TEXT_MAX];
        if (entry->value != NULL && strcmp(entry->key, "max.message.bytes") == 0 &&
            strtoull(topic_config_stored(entry->key, entry->value, number), NULL, 10) > limit) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "max.message.bytes = %.40s: only batches of up to %llu bytes can be "
                               "replicated; first raise message_bytes_max of the peer plugin on "
                               "all nodes",
                               entry->value, (unsigned long long)limit);
        }
    }
    return STI_OK;
}

int brk_topic_settings_rows(const struct sti_topic_change *call, struct cat_setting **out,
                            struct sti_err *err)
{
    size_t rows = call->config_count + 2u; /* settings_pin adds up to two */
    *out = calloc(1, rows * sizeof **out + call->config_count * (size_t)UNITS_TEXT_MAX);
    if (*out == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    char *number = (char *)(*out + rows);
    for (uint32_t i = 0; i < call->config_count; i++, number += UNITS_TEXT_MAX) {
        const struct sti_config_entry *entry = call->config[i];
        (*out)[i].key = entry->key;
        (*out)[i].value = topic_config_stored(entry->key, entry->value, number);
    }
    return STI_OK;
}

int brk_topic_limits_check(struct broker *broker, const char *name, const char *owner,
                           int32_t partitions, int32_t more, bool new_topic, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const struct brk_topics_conf *conf = broker->topics->conf;
    int64_t existing =
        (int64_t)broker->catalog->image->partition_count + broker->topics->reserved_partitions;
    int64_t topics = (int64_t)broker->catalog->image->topic_count + broker->topics->reserved_topics;
    if (partitions > conf->partitions_per_topic_max) {
        sti_metric_add(broker->metrics.refused_topic_partitions, 1);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s: %d partitions exceed broker.partitions_per_topic_max = %lld",
                           name, partitions, (long long)conf->partitions_per_topic_max);
    }
    if (more > conf->partitions_max - existing) {
        sti_metric_add(broker->metrics.refused_partitions, 1);
        return sti_err_set(
            err, STI_E_RESOURCE_EXHAUSTED,
            "topic %s: %d more partitions would exceed broker.partitions_max = %lld (%lld exist)",
            name, more, (long long)conf->partitions_max, (long long)existing);
    }
    if (new_topic && topics >= conf->topics_max) {
        sti_metric_add(broker->metrics.refused_topics, 1);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "topic %s would exceed broker.topics_max = %lld", name,
                           (long long)conf->topics_max);
    }
    return brk_owner_shares_check(broker, owner, new_topic ? 1 : 0, more, err);
}
