/* describe.c -- the read-only calls: list topics, describe a topic or its settings, and find a
 * leader.
 *
 * Assignments and settings come from the current image; offsets and status come from the local
 * partitions. No lock is held while a visitor runs.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/storage_moves/storage_moves.h"
#include "broker/topics/admin.h"
#include "lib/base/xalloc.h"

static int by_name(const void *a, const void *b)
{
    const struct catalog_topic *left = *(const struct catalog_topic *const *)a;
    const struct catalog_topic *right = *(const struct catalog_topic *const *)b;
    return strcmp(left->name, right->name);
}

/* The part of a topic's description that comes from the cluster state. */
static struct sti_topic_info info_of(const struct catalog_topic *topic)
{
    struct sti_topic_info info = {.struct_size = sizeof info,
                                  .replication = topic->replication,
                                  .partition_count = (uint32_t)topic->partition_count,
                                  .name = topic->name};

    memcpy(info.topic_id, topic->id, sizeof info.topic_id);
    for (int32_t i = 0; i < topic->partition_count; i++) {
        info.leaderless += topic->partitions[i].leader < 0;
        info.under_replicated += catalog_under_replicated(&topic->partitions[i]);
    }
    return info;
}

int broker_list_topics(void *self, const struct sti_request *request,
                       void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                       struct sti_err *err)
{
    struct broker *broker = self;
    struct catalog_cursor at = {0};
    uint32_t retry_after_ms;
    size_t count = 0;

    int rc = broker_request_enter(broker, request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc == STI_OK) {
        rc = broker_audit_unrestricted(broker, request, "list", STI_RESOURCE_TOPIC, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic **topics = xcalloc(image->topic_count, sizeof *topics);
    const struct catalog_topic *topic;
    while ((topic = catalog_next(image, &at)) != NULL) {
        /* Omit the topics that the caller may not describe. */
        if (broker_is_authorized(broker, request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                 topic->name)) {
            topics[count++] = topic;
        }
    }

    qsort(topics, count, sizeof *topics, by_name);
    for (size_t i = 0; i < count; i++) {
        const struct sti_topic_info info = info_of(topics[i]);
        visit(arg, &info);
    }

    free(topics);
    catalog_unref(image);
    return STI_OK;
}

/* The memory that the visitor of describe borrows, apart from the image. */
struct description {
    struct sti_topic_info info;
    struct sti_partition_info *partitions;
    const struct sti_partition_info **partition_pointers;
    int32_t *isr; /* the ISRs of all partitions, one after another */
    struct sti_topic_config config[TOPIC_SETTINGS_MAX];
    const struct sti_topic_config *config_pointers[TOPIC_SETTINGS_MAX];
    char values[TOPIC_SETTINGS_MAX][BROKER_VALUE_SIZE];
};

/* Fill in the offsets and status of the local replica. `part` is NULL if there is none.
 * @param storage  the instance that the topic names */
static void partition_describe(struct broker_partition *part, const char *storage,
                               struct sti_partition_info *out)
{
    struct sti_storage_state state = {.struct_size = sizeof state};

    out->log_start = out->local_start = out->high_watermark = out->log_end = out->last_stable = -1;
    out->status = STI_E_UNAVAILABLE;

    if (part == NULL) {
        return;
    }

    struct broker_log *log = broker_log_get(part);
    if (log != NULL) {
        state = broker_log_state(log);
        broker_log_put(log);
        out->bytes = state.bytes;
        out->log_start = broker_log_start(part);
        out->local_start = MAX(out->log_start, broker_local_start(part));
        out->high_watermark = broker_high_watermark(part);
        out->log_end = broker_log_end(part);
    }

    struct broker_partition_snapshot snapshot;
    bool serves = broker_partition_check_serving(part, -1, &snapshot, NULL) == STI_OK;
    out->storage = snapshot.storage.name;
    if (out->storage != NULL && strcmp(out->storage, storage) != 0) {
        out->bytes_to_move = out->bytes - MIN(out->bytes, broker_move_copied(part));
    }

    /* A leader that may have been replaced does not know where the partition ends. */
    if (snapshot.leads && snapshot.state == BROKER_PART_ONLINE && !serves) {
        out->log_end = -1;
    }

    if (snapshot.leads && !(serves && snapshot.high_known)) {
        out->high_watermark = -1;
    } else if (snapshot.leads && snapshot.readable) {
        out->last_stable = broker_stable_offset_load(part);
    }

    if (snapshot.state == BROKER_PART_ONLINE || snapshot.state == BROKER_PART_OFFLINE) {
        out->status = snapshot.offline_code;
    }
}

static void partitions_fill(struct broker *broker, const struct catalog_topic *topic,
                            struct description *d)
{
    int32_t *isr = d->isr;
    struct topic_config values;

    topic_config_of(broker->defaults, topic, &values);
    for (int32_t i = 0; i < topic->partition_count; i++) {
        const struct catalog_partition *from = &topic->partitions[i];
        struct broker_partition *part;
        (void)broker_lookup(broker, topic->name, topic->id, i, &part, NULL);
        d->partitions[i] = (struct sti_partition_info){.struct_size = sizeof d->partitions[i],
                                                       .partition = i,
                                                       .leader = from->leader,
                                                       .leader_epoch = from->leader_epoch,
                                                       .replicas = from->replicas,
                                                       .isr = isr};
        d->partitions[i].replica_count = from->replica_count;
        d->partitions[i].target_count = from->target;
        d->partitions[i].remote_end = topic->remotes == NULL ? -1 : topic->remotes[i].end;
        d->partitions[i].remote_bytes = topic->remotes == NULL ? 0 : topic->remotes[i].bytes;

        for (uint32_t k = 0; k < from->replica_count; k++) {
            if ((from->isr >> k & 1u) != 0) {
                *isr++ = from->replicas[k];
                d->partitions[i].isr_count++;
            }
        }

        partition_describe(part, values.storage, &d->partitions[i]);
        if (from->leader >= 0 && from->leader != broker->host->node->node_id) {
            d->partitions[i].status = STI_OK; /* the local status is not the leader's */
        }

        d->partition_pointers[i] = &d->partitions[i];
        if (part != NULL) {
            broker_partition_unref(part);
        }
    }
}

static void description_fill(struct broker *broker, const struct catalog_topic *topic,
                             struct description *d)
{
    size_t count = (size_t)topic->partition_count, replicas = 0;
    for (size_t i = 0; i < count; i++) {
        replicas += topic->partitions[i].replica_count;
    }

    d->partitions = xcalloc(count, sizeof *d->partitions);
    d->partition_pointers = xcalloc(count, sizeof(void *));
    d->isr = xcalloc(replicas, sizeof *d->isr);
    partitions_fill(broker, topic, d);

    const struct topic_config_defaults defaults = broker_topic_defaults(broker, topic);
    uint32_t shown = 0;
    for (int i = 0; i < topic_setting_count; i++) {
        topic_config_describe(i, &defaults, topic, d->values[i], BROKER_VALUE_SIZE, &d->config[i]);

        uint64_t replicable = broker_replicable_bytes_max(broker);
        if (strcmp(d->config[i].key, "max.message.bytes") == 0 &&
            strtoull(d->values[i], NULL, 10) > replicable) {
            units_text(NULL, (int64_t)replicable, d->values[i]);
            d->config[i].help = "No effect. message_bytes_max of the peer plugin is lower.";
        }

        bool matters =
            topic_settings[i].group == SETTINGS_COMMON || d->config[i].source != STI_CONFIG_DEFAULT;
        if (matters && (count == 0 || topic_settings[i].scope != SCOPE_CLUSTER_ONLY)) {
            d->config_pointers[shown++] = &d->config[i];
        }
    }

    d->info = info_of(topic);
    d->info.config_count = shown;
    d->info.partitions = d->partition_pointers;
    d->info.config = d->config_pointers;
}

/* Returns NULL and sets `err` if the topic does not exist. */
static const struct catalog_topic *find_topic(const struct catalog_image *image, const char *name,
                                              struct sti_err *err)
{
    const struct catalog_topic *topic = catalog_find(image, name);
    if (topic == NULL) {
        (void)sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.249s does not exist", name);
    }
    return topic;
}

int broker_describe_topic(void *self, const struct sti_request *request, const char *name,
                          void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                          struct sti_err *err)
{
    struct broker *broker = self;
    uint32_t retry_after_ms;

    int rc = broker_request_enter(broker, request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc == STI_OK) {
        rc = broker_authorize(broker, request, STI_OP_DESCRIBE, name, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);

    /* An empty name describes the settings of a topic that overrides nothing. */
    const struct catalog_topic any = {
        .replication = CATALOG_REPLICATION_MAX, .defaults = image->defaults, .name = ""};

    const struct catalog_topic *topic = name[0] == '\0' ? &any : find_topic(image, name, err);
    if (topic == NULL) {
        catalog_unref(image);
        return STI_E_UNKNOWN_TOPIC;
    }

    struct description *d = xcalloc(1, sizeof *d);
    description_fill(broker, topic, d);

    /* As in Kafka, the settings need a permission of their own. */
    int resource = name[0] == '\0' ? STI_RESOURCE_CLUSTER : STI_RESOURCE_TOPIC;
    if (!broker_is_authorized(broker, request, STI_OP_DESCRIBE_CONFIGS, resource, name)) {
        d->info.config_count = 0;
    }
    visit(arg, &d->info);

    free(d->partitions);
    free(d->partition_pointers);
    free(d->isr);
    free(d);
    catalog_unref(image);
    return STI_OK;
}

int broker_describe_settings(void *self, const struct sti_request *request, const char *name,
                             void (*visit)(void *arg, const struct sti_topic_config *config),
                             void *arg, struct sti_err *err)
{
    struct broker *broker = self;
    uint32_t retry_after_ms;

    int rc = broker_request_enter(broker, request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The table alone says nothing about this cluster, so it needs no permission. */
    if (name == NULL) {
        for (int i = 0; i < topic_setting_count; i++) {
            const struct sti_topic_setting form = topic_setting_form(i);
            visit(arg, &(struct sti_topic_config){.struct_size = sizeof(struct sti_topic_config),
                                                  .key = topic_settings[i].key,
                                                  .value = form.builtin,
                                                  .help = form.meaning,
                                                  .setting = &form});
        }
        return STI_OK;
    }

    if (name[0] != '\0') {
        rc = broker_topic_name_check(name, err);
    }
    if (rc == STI_OK) {
        rc = broker_authorize(broker, request, STI_OP_DESCRIBE_CONFIGS, name, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic any = {.replication = broker_topic_replication(broker, image),
                                      .defaults = image->defaults,
                                      .name = ""};

    const struct catalog_topic *topic = name[0] == '\0' ? &any : find_topic(image, name, err);
    if (topic != NULL) {
        broker_topic_settings_visit(broker, topic, visit, arg);
    }

    catalog_unref(image);
    return topic != NULL ? STI_OK : STI_E_UNKNOWN_TOPIC;
}

/* True if this node leads the partition and may serve it. */
static bool leads_locally(struct broker *broker, const char *name, int32_t partition)
{
    struct broker_partition *part;

    if (broker_lookup(broker, name, broker_any_topic_id, partition, &part, NULL) != STI_OK) {
        return false;
    }

    bool leads = broker_partition_check_serving(part, -1, NULL, NULL) == STI_OK;
    broker_partition_unref(part);
    return leads;
}

/* True if each replica that could take over has confirmed that it has no newer cluster state. */
static bool is_leader_confirmed(struct broker *broker, const char *name, int32_t partition)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, name);
    bool confirmed = topic != NULL && partition >= 0 && partition < topic->partition_count;

    if (confirmed) {
        const struct catalog_partition *p = &topic->partitions[partition];
        for (uint32_t set = p->isr | p->eligible; confirmed && set != 0; set &= set - 1) {
            confirmed = broker_confirm_leadership(broker, &p->replicas[__builtin_ctz(set)], 1);
        }
    }

    catalog_unref(image);
    return confirmed;
}

int broker_find_leader(void *self, const struct sti_request *request, const char *name,
                       int32_t partition, struct sti_node_info *out, struct sti_err *err)
{
    struct broker *broker = self;
    uint32_t retry_after_ms;

    int rc = broker_request_enter(broker, request, sti_now_us(broker->host), &retry_after_ms, err);
    if (rc == STI_OK) {
        rc = broker_authorize(broker, request, STI_OP_DESCRIBE, name, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* Old metadata could name a wrong leader, so the client must ask another node. */
    enum sti_freshness freshness = broker_metadata_freshness(broker, err);
    bool is_known =
        freshness == STI_METADATA_CURRENT ||
        (freshness == STI_METADATA_LAST_KNOWN && is_leader_confirmed(broker, name, partition));
    if (!is_known && !leads_locally(broker, name, partition)) {
        return STI_E_UNAVAILABLE;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = find_topic(image, name, err);
    if (topic == NULL) {
        rc = broker_auto_create(broker, request, name, err);
        broker_retry_after(request, rc == STI_E_UNAVAILABLE ? BROKER_RETRY_AFTER_MS : 0);
    } else if (partition < 0 || partition >= topic->partition_count) {
        rc = sti_err_set(err, STI_E_UNKNOWN_PARTITION,
                         "topic %s has %d partition%s; there is no partition %d", name,
                         topic->partition_count, topic->partition_count == 1 ? "" : "s", partition);
    } else if (topic->partitions[partition].leader < 0) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d has no leader now", name, partition);
    } else {
        const struct sti_node_info leader = {.struct_size = sizeof leader,
                                             .node_id = topic->partitions[partition].leader,
                                             .host = "",
                                             .leader_epoch =
                                                 topic->partitions[partition].leader_epoch};
        sti_result_copy(out, &leader);
    }

    catalog_unref(image);
    return rc;
}
