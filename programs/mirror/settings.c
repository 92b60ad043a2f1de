/* settings.c -- creates a topic in the target, and copies its partition count and its settings.
 *
 * The settings that decide which records exist are copied even where they are defaults of the
 * source, and the target must accept them. Only a default that the cleanup policy ignores is left
 * out, since the target would warn of it. They change together, in one request. Others are copied if the topic overrides them, and may
 * be left out. max.message.bytes is also copied if the default of the source is higher than that of
 * the target.
 */
#include <stdcountof.h>

#include "lib/base/units.h"
#include "mirror.h"
#include "schemas.h"

static const struct {
    const char *key;
    const char *policy; /* the part of cleanup.policy that uses it; "": any */
} essential[] = {{"cleanup.policy", ""},
                 {"retention.ms", "delete"},
                 {"retention.bytes", "delete"},
                 {"delete.retention.ms", "compact"},
                 {"min.compaction.lag.ms", "compact"},
                 {"message.timestamp.type", ""}};

enum { ESSENTIAL = countof(essential), MESSAGE_BYTES_MAX = 1 << 30 };

struct entries {
    const rd_kafka_ConfigEntry_t **items;
    size_t count;
};

static bool is_essential(const char *key)
{
    for (size_t i = 0; i < ESSENTIAL; i++) {
        if (strcmp(key, essential[i].key) == 0) {
            return true;
        }
    }
    return false;
}

/* True if a setting refers to the disks, the object store or the nodes of the source. */
static bool is_local(const char *key)
{
    return strcmp(key, "storage") == 0 || strncmp(key, "remote.", 7) == 0 ||
           strncmp(key, "local.", 6) == 0 || strstr(key, ".throttled.") != NULL;
}

static struct sti_admin_setting setting_of(const rd_kafka_ConfigEntry_t *entry)
{
    const char *key = rd_kafka_ConfigEntry_name(entry);
    const char *value = rd_kafka_ConfigEntry_value(entry);

    if (value == NULL) {
        value = "";
    } else if (value[0] == '-' && strncmp(key, "retention.", 10) == 0) {
        value = "-1"; /* in Kafka, every negative retention means no limit */
    }
    return (struct sti_admin_setting){key, value};
}

static bool is_override(const rd_kafka_ConfigEntry_t *entry)
{
    return rd_kafka_ConfigEntry_source(entry) == RD_KAFKA_CONFIG_SOURCE_DYNAMIC_TOPIC_CONFIG;
}

static const rd_kafka_ConfigEntry_t *entry_find(const struct entries *entries, const char *key)
{
    for (size_t i = 0; i < entries->count; i++) {
        if (strcmp(rd_kafka_ConfigEntry_name(entries->items[i]), key) == 0) {
            return entries->items[i];
        }
    }
    return NULL;
}

/* Return the value that a topic of the target has itself, or "". */
static const char *own_value(const struct sti_admin_description *target, const char *key)
{
    for (size_t i = 0; i < target->config_count; i++) {
        if (strcmp(target->config[i].key, key) == 0 &&
            strcmp(target->config[i].source, "topic") == 0) {
            return target->config[i].value;
        }
    }
    return "";
}

bool settings_is_copy(const struct sti_admin_description *target)
{
    return strcmp(own_value(target, "append.mode"), "mirror") == 0;
}

/* @param event  out: it owns the entries; the caller destroys it, also after an error */
static int entries_read(struct mirror *m, const struct topic *topic, rd_kafka_event_t **event,
                        struct entries *out, struct sti_err *err)
{
    rd_kafka_queue_t *queue = rd_kafka_queue_new(m->source.admin);
    rd_kafka_ConfigResource_t *resource =
        rd_kafka_ConfigResource_new(RD_KAFKA_RESOURCE_TOPIC, topic->name);
    size_t count = 0;

    rd_kafka_DescribeConfigs(m->source.admin, &resource, 1, NULL, queue);
    rd_kafka_ConfigResource_destroy(resource);

    int rc = source_await(queue, source_discovery_timeout_ms(m), topic->name, event, err);
    if (rc != STI_OK) {
        return rc;
    }

    const rd_kafka_ConfigResource_t **results = rd_kafka_DescribeConfigs_result_resources(
        rd_kafka_event_DescribeConfigs_result(*event), &count);

    if (count != 1) {
        return source_error(RD_KAFKA_RESP_ERR__PARTIAL, topic->name, err);
    }

    out->items = rd_kafka_ConfigResource_configs(results[0], &out->count);
    return source_error(rd_kafka_ConfigResource_error(results[0]), topic->name, err);
}

/* List the essential settings that differ. A value is NULL if the copy must lose its own.
 * @param target  NULL: the copy does not exist yet
 * @return their number */
static size_t essentials_list(const struct entries *entries,
                              const struct sti_admin_description *target,
                              struct sti_admin_setting out[ESSENTIAL])
{
    const rd_kafka_ConfigEntry_t *policy = entry_find(entries, "cleanup.policy");
    size_t count = 0;

    for (size_t i = 0; i < ESSENTIAL; i++) {
        const rd_kafka_ConfigEntry_t *entry = entry_find(entries, essential[i].key);
        if (entry == NULL) {
            continue;
        }

        const struct sti_admin_setting setting = setting_of(entry);
        const char *own = target == NULL ? "" : own_value(target, setting.key);
        const char *in_force = policy == NULL ? "" : setting_of(policy).value;
        bool is_ignored = in_force[0] != '\0' && strstr(in_force, essential[i].policy) == NULL;

        if (!is_ignored || is_override(entry)) {
            out[count] = setting;
            count += target == NULL || strcmp(own, setting.value) != 0;
        } else if (own[0] != '\0') {
            out[count++] = (struct sti_admin_setting){setting.key, NULL};
        }
    }
    return count;
}

static int topic_create(struct mirror *m, const struct topic *topic, const struct entries *entries,
                        struct sti_err *err)
{
    struct sti_admin_setting settings[1 + ESSENTIAL] = {{"append.mode", "mirror"}};
    size_t count = 1 + essentials_list(entries, NULL, &settings[1]);

    int32_t replication =
        m->options.replication > 0 ? (int32_t)m->options.replication : topic->replication;
    int rc = sti_admin_create_topic(m->target, topic->name, topic->partition_count, replication,
                                    settings, count, NULL, err);
    if (rc != STI_OK && rc != STI_E_ALREADY_EXISTS) {
        return sti_err_wrap(err, rc, "create %.60s with --replication %d", topic->name,
                            replication);
    }

    return STI_OK;
}

/* Accept a topic that --finish has opened, unless it is shorter than its source, or the source has
 * got records since. */
static int finished_check(const struct topic *topic, const struct sti_admin_description *target,
                          struct sti_err *err)
{
    bool complete = own_value(target, "append.mode")[0] != '\0' &&
                    target->partition_count >= (size_t)topic->partition_count;
    for (int32_t i = 0; complete && i < topic->partition_count; i++) {
        if (target->partitions[i].log_end < 0 || topic->partitions[i]->leader < 0) {
            return sti_err_set(err, STI_E_UNAVAILABLE, "%.80s-%d has no leader", topic->name, i);
        }

        const struct partition *part = topic->partitions[i];
        bool has_late_records = topic->opened_ms != 0 && part->written_ms > topic->opened_ms;
        complete = !has_late_records && target->partitions[i].log_end >= part->source_end;
    }

    if (!complete) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS,
                           "the target has a topic %.60s that is not a complete copy, and does not "
                           "have append.mode=mirror. It may have the only copy of its records: use "
                           "--exclude-topics",
                           topic->name);
    }

    if (!topic->finished) {
        report_line("%s: skipped, because it is open for producers in the target; its records were "
                    "not compared",
                    topic->name);
    }
    return STI_OK;
}

static int size_limit_set(struct mirror *m, const struct topic *topic, long long bytes,
                          struct sti_err *err)
{
    char value[24];
    (void)snprintf(value, sizeof value, "%lld", bytes);
    const struct sti_admin_setting setting = {"max.message.bytes", value};
    return sti_admin_alter_topic(m->target, topic->name, 0, &setting, 1, err);
}

/* Let producers write batches as large as in the source, or as large as the target can
 * replicate. */
static int size_limit_copy(struct mirror *m, const struct topic *topic,
                           const rd_kafka_ConfigEntry_t *entry,
                           const struct sti_admin_description *target, struct sti_err *err)
{
    const struct sti_admin_setting setting = setting_of(entry);
    long long wanted = MIN(strtoll(setting.value, NULL, 10), MESSAGE_BYTES_MAX);
    int64_t current = 0;
    for (size_t i = 0; i < target->config_count; i++) {
        if (strcmp(target->config[i].key, setting.key) == 0) {
            (void)units_parse("bytes", target->config[i].value, &current);
        }
    }

    if (wanted == current || (!is_override(entry) && wanted < current)) {
        return STI_OK;
    }
    int rc = size_limit_set(m, topic, wanted, err);
    if (rc != STI_E_INVALID_ARGUMENT) {
        return rc;
    }

    /* Only the refusal has the limit of a cluster. */
    static const char prefix[] = "batches of up to ";
    const char *limit = strstr(err->msg, prefix);
    long long possible = limit == NULL ? current : strtoll(limit + strlen(prefix), NULL, 10);
    if (!topic->reported || possible != current) {
        report_line("warning: %s gets max.message.bytes=%lld: %s", topic->name, possible, err->msg);
    }
    return possible == current ? STI_OK : size_limit_set(m, topic, possible, err);
}

static int setting_copy(struct mirror *m, struct topic *topic, const rd_kafka_ConfigEntry_t *entry,
                        const struct sti_admin_description *target, struct sti_err *err)
{
    const struct sti_admin_setting setting = setting_of(entry);
    if (strcmp(setting.key, "append.mode") == 0) {
        topic->conditional = strcmp(setting.value, "conditional") == 0;
        return STI_OK;
    }
    if (strcmp(setting.key, "max.message.bytes") == 0) {
        return size_limit_copy(m, topic, entry, target, err);
    }

    if (is_essential(setting.key) || !is_override(entry)) {
        return STI_OK;
    }
    if (strcmp(own_value(target, setting.key), setting.value) == 0) {
        return STI_OK;
    }

    int rc;
    if (is_local(setting.key)) {
        rc = sti_err_set(err, STI_E_UNSUPPORTED, "it applies only to the source");
    } else {
        rc = sti_admin_alter_topic(m->target, topic->name, 0, &setting, 1, err);
    }
    if (rc == STI_OK) {
        return STI_OK;
    }

    /* An optional setting that the target does not accept must not stop the copy. */
    bool refused = rc == STI_E_INVALID_ARGUMENT || rc == STI_E_UNSUPPORTED || rc == STI_E_NOT_FOUND;
    if (!refused) {
        return sti_err_wrap(err, rc, "alter %.80s", topic->name);
    }

    if (!topic->reported) {
        report_line("%s: %s=%s is left out: %s", topic->name, setting.key, setting.value, err->msg);
    }
    return STI_OK;
}

static int topic_update(struct mirror *m, struct topic *topic, const struct entries *entries,
                        const struct sti_admin_description *target, struct sti_err *err)
{
    int rc = STI_OK;
    if (!settings_is_copy(target)) {
        /* Both registries may have gone on by themselves, and to the same length. */
        if (strcmp(topic->name, SCHEMAS_TOPIC) == 0 && target->partitions[0].log_end > 0) {
            rc = schemas_check_all(m, err);
        }
        return rc == STI_OK ? finished_check(topic, target, err) : rc;
    }
    if (target->partition_count > (size_t)topic->partition_count) {
        return sti_err_set(
            err, STI_E_ALREADY_EXISTS,
            "%.80s has %zu partitions in the target, but only %d in the source. "
            "The target may have the only copy of some records. Keep it, and use --exclude-topics",
            topic->name, target->partition_count, topic->partition_count);
    }

    if (target->partition_count < (size_t)topic->partition_count) {
        rc = sti_admin_alter_topic(m->target, topic->name, topic->partition_count, NULL, 0, err);
    }

    struct sti_admin_setting changes[ESSENTIAL];
    size_t count = essentials_list(entries, target, changes);
    if (rc == STI_OK && count > 0) {
        rc = sti_admin_alter_topic(m->target, topic->name, 0, changes, count, err);
        if (rc != STI_OK) {
            return sti_err_wrap(err, rc, "alter %.80s", topic->name);
        }
    }

    for (size_t i = 0; rc == STI_OK && i < entries->count; i++) {
        rc = setting_copy(m, topic, entries->items[i], target, err);
    }

    topic->reported = topic->reported || rc == STI_OK;
    return rc;
}

/* Store what a sync has found. Unlike the functions above, this one runs with state_lock. */
static void state_update(struct topic *topic, const struct entries *entries,
                         const struct sti_admin_description *target)
{
    topic->finished = !settings_is_copy(target);
    if (!topic->finished) {
        topic->opened_ms = 0;
    } else if (topic->opened_ms == 0) {
        topic->opened_ms = now_ms();
    }

    topic->keeps_forever = true;
    for (size_t i = 0; i < entries->count; i++) {
        const struct sti_admin_setting setting = setting_of(entries->items[i]);
        if (strcmp(setting.key, "cleanup.policy") == 0) {
            topic->compacts = strstr(setting.value, "compact") != NULL;
            topic->deletes = strstr(setting.value, "delete") != NULL;
        } else if (strcmp(setting.key, "delete.retention.ms") == 0) {
            (void)units_parse("ms", setting.value, &topic->tombstone_ms);
        }

        bool is_retention =
            strcmp(setting.key, "retention.ms") == 0 || strcmp(setting.key, "retention.bytes") == 0;
        if (is_retention && strcmp(setting.value, "-1") != 0) {
            topic->keeps_forever = false;
        }
    }

    for (size_t i = 0; i < (size_t)topic->partition_count; i++) {
        topic->partitions[i]->target_offline =
            i < target->partition_count && target->partitions[i].leader < 0;
    }

    /* If the target topic was created again, the state of the earlier copy is invalid. */
    bool is_new_copy = memcmp(topic->target_id, target->topic_id, sizeof topic->target_id) != 0;
    if (is_new_copy) {
        memcpy(topic->target_id, target->topic_id, sizeof topic->target_id);
        topic->diverged = false;

        for (int32_t i = 0; i < topic->partition_count; i++) {
            struct partition *part = topic->partitions[i];
            copy_stop(part);
            verify_stop(part);
            part->has_run = false;
            part->schemas_end = part->checked_ids[0].end = part->checked_ids[1].end = 0;
            part->failed_at = part->goal = 0;
        }
    }
}

int settings_sync(struct mirror *m, struct topic *topic, struct sti_err *err)
{
    struct sti_admin_description *target = NULL;
    rd_kafka_event_t *event = NULL;
    struct entries entries = {0};

    /* These requests block, and the copy must go on meanwhile. */
    state_unlock();
    int rc = entries_read(m, topic, &event, &entries, err);
    if (rc == STI_OK) {
        rc = sti_admin_describe_topic(m->target, topic->name, &target, err);
    }
    if (rc == STI_E_UNKNOWN_TOPIC) {
        rc = topic_create(m, topic, &entries, err);
        if (rc == STI_OK) {
            rc = sti_admin_describe_topic(m->target, topic->name, &target, err);
        }
    }
    if (rc == STI_OK) {
        rc = topic_update(m, topic, &entries, target, err);
    }
    state_lock();

    if (rc == STI_OK) {
        state_update(topic, &entries, target);
    }
    if (rc == STI_E_PRECONDITION) { /* a concurrent change, for example by another mirror */
        err->traits |= STI_TRAIT_RETRIABLE;
    }
    sti_admin_description_free(target);
    rd_kafka_event_destroy(event);
    return rc;
}
