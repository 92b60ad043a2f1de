/* alter.c -- checks and proposes new partitions, changed settings, and the cluster's defaults. */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "broker/topics/admin.h"

/* What an alteration needs to know of its topic. */
struct target {
    uint8_t id[16];
    int32_t partitions, more; /* it has these partitions, and gets `more` */
    int32_t paid;             /* see cat_alter.paid_partitions */
    int32_t replication;
    uint32_t min_insync;
    struct cat_limits limits;
};

/* Returns the settings that a topic would have after `changes`, or NULL if out of memory. The
 * caller frees them. */
static struct cat_setting *settings_merge(const struct cat_topic *topic,
                                          const struct cat_setting *changes, uint32_t change_count,
                                          uint32_t *count)
{
    uint32_t old_count = topic == NULL ? 0 : topic->setting_count;
    struct cat_setting *merged = calloc(old_count + change_count + 1u, sizeof *merged);
    *count = 0;
    for (uint32_t i = 0; merged != NULL && i < change_count; i++) {
        if (changes[i].value != NULL) {
            merged[(*count)++] = changes[i];
        }
    }
    for (uint32_t i = 0; merged != NULL && i < old_count; i++) {
        bool changed = false;
        for (uint32_t j = 0; j < change_count; j++) {
            changed = changed || strcmp(changes[j].key, topic->settings[i].key) == 0;
        }
        if (!changed) {
            merged[(*count)++] = topic->settings[i];
        }
    }
    return merged;
}

/* Copy a topic without its block header, which the thread that applies commands may be writing. */
static struct cat_topic draft_of(const struct cat_topic *topic)
{
    struct cat_topic draft = {0};
    size_t skip = sizeof topic->block;
    memcpy((char *)&draft + skip, (const char *)topic + skip, sizeof draft - skip);
    return draft;
}

/* Check that a topic may move to the storage instance `to`, which exists. @locks admin_mu held */
static int move_check(struct broker *broker, const struct sti_topic_change *call, const char *to,
                      struct sti_err *err)
{
    const struct brk_disk *disk = brk_disk_find(broker, to);
    int rc = cat_level_require(broker->catalog->image, CAT_LEVEL_STORAGE_MOVES,
                               "moves to another storage", err);
    if (rc != STI_OK || (disk != NULL && (disk->storage.vtable->caps & STI_STORAGE_DURABLE) != 0)) {
        return rc;
    }
    if (sti_topic_is_internal(call->name)) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "storage %s is not durable: an internal topic cannot move there", to);
    }
    rc = cat_level_require(broker->catalog->image, CAT_LEVEL_VOLATILE_MOVES,
                           "moves to storage that is not durable", err);
    if (rc != STI_OK) {
        return rc;
    }
    return (call->flags & STI_TOPIC_ALLOW_DATA_LOSS) != 0
               ? STI_OK
               : sti_err_set(
                     err, STI_E_PRECONDITION,
                     "storage %s is not durable, and loses its records when the node "
                     "stops: confirm the move with `streamit alter-topic --allow-data-loss`",
                     to);
}

/* The smallest number of replicas that a partition has, or will have after its reassignment. */
static int32_t replicas_fewest(const struct cat_topic *topic)
{
    uint32_t fewest = (uint32_t)topic->replication;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        const struct cat_partition *p = &topic->partitions[i];
        fewest = MIN(fewest, p->target > 0 ? p->target : p->replica_count);
    }
    return (int32_t)fewest;
}

/* Check that the new settings are consistent and fit the topic's storage, and that the disk has
 * space for new partitions.
 * @locks admin_mu held */
static int alter_check_storage(struct broker *broker, struct sti_topic_change *call,
                               const struct brk_settings *settings, const struct cat_topic *cat,
                               struct sti_err *err)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct cat_topic draft = draft_of(cat);
    struct topic_config values, before;
    struct cat_setting *merged =
        settings_merge(cat, settings->rows, settings->count, &draft.setting_count);
    if (merged == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    draft.settings = merged;
    topic_config_of(broker->defaults, &draft, &values);
    int rc = topic_config_check_combination(settings->rows, settings->count, replicas_fewest(cat),
                                            &values, err);
    if (rc == STI_OK) {
        rc = brk_topic_storage_check(broker->host, &values, err);
    }
    topic_config_of(broker->defaults, cat, &before);
    if (rc == STI_OK && strcmp(before.storage, values.storage) != 0) {
        rc = move_check(broker, call, values.storage, err);
    }
    if (rc == STI_OK && cat->remotes == NULL) {
        rc = brk_topic_objects_check(broker->host, &values, err);
    }
    if (rc == STI_OK) {
        rc = cat_check_tiering(broker->catalog->image, &draft, err);
    }
    rc = brk_topic_blame(call, STI_TOPIC_PART_CONFIG, rc);
    if (rc == STI_OK && call->partitions > cat->partition_count) {
        rc = brk_disk_check_create(broker, values.storage, call->name, err);
    }
    free(merged);
    return rc;
}

/* Check that the new cluster defaults fit the storage of every topic. The error names the topic
 * only if the caller may describe it. */
static int defaults_check_storage(struct broker *broker, const struct sti_topic_change *call,
                                  const struct brk_settings *settings, struct sti_err *err)
{
    const struct cat_image *image = cat_get(broker->catalog);
    struct cat_topic defaults = {.name = ""};
    struct cat_cursor at = {0};
    const struct cat_topic *topic;
    struct sti_err cause;
    struct cat_setting *merged =
        settings_merge(image->defaults, settings->rows, settings->count, &defaults.setting_count);
    int rc = merged == NULL ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory")
             : call->partitions != -1
                 ? sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "the number of partitions cannot be set as a default of all topics")
                 : STI_OK;
    defaults.settings = merged;
    while (rc == STI_OK && (topic = cat_next(image, &at)) != NULL) {
        struct cat_topic draft = draft_of(topic);
        struct topic_config values;
        draft.defaults = &defaults;
        topic_config_of(broker->defaults, &draft, &values);
        /* A missing storage instance is no error: it may exist on other nodes only. */
        if (brk_topic_storage_check(broker->host, &values, &cause) == STI_E_UNSUPPORTED) {
            rc = brk_is_authorized(broker, call->request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                   topic->name)
                     ? sti_err_set(err, STI_E_UNSUPPORTED, "topic %s: %.180s", topic->name,
                                   cause.msg)
                     : sti_err_set(err, STI_E_UNSUPPORTED,
                                   "a topic that you may not describe: %.180s", cause.msg);
        }
    }
    cat_unref(image);
    free(merged);
    return rc;
}

/* Check the number and the replica lists of the partitions. @locks admin_mu held */
static int partitions_check(struct broker *broker, struct sti_topic_change *call,
                            const struct cat_topic *cat, struct sti_err *err)
{
    bool keeps = call->partitions == -1 || call->partitions == cat->partition_count;
    if (keeps ? (call->flags & STI_TOPIC_MUST_GROW) != 0
              : call->partitions < cat->partition_count) {
        int rc = sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "topic %s has %d partitions, which cannot become %d: partitions can only be added",
            call->name, cat->partition_count, call->partitions);
        return brk_topic_blame(call, STI_TOPIC_PART_PARTITIONS, rc);
    }
    return brk_topic_replicas_check(broker, broker->catalog->image, call,
                                    keeps ? 0 : call->partitions - cat->partition_count,
                                    cat->replication, err);
}

/* Check that there is room for the new partitions. They count for the owner of the topic. If it has
 * none, a limited caller still cannot use the reserve. A limited caller learns no other owner's name.
 * @locks admin_mu held */
static int growth_check(struct broker *broker, const struct sti_topic_change *call,
                        const char *caller, const struct cat_topic *cat, struct target *target,
                        struct sti_err *err)
{
    const struct cat_image *image = broker->catalog->image;
    bool owned = cat->owner[0] != '\0';
    target->limits = brk_topic_limits(broker, image, call, owned || caller[0] != '\0');
    bool foreign = caller[0] != '\0' && strcmp(caller, cat->owner) != 0;
    int rc =
        brk_topic_limits_check(broker, call, foreign ? "" : cat->owner, target->more, false, err);
    if (rc == STI_OK && foreign &&
        (rc = brk_owner_limits_check(broker, cat->owner, 0, target->more, err)) ==
            STI_E_RESOURCE_EXHAUSTED) {
        return sti_err_set(err, rc,
                           "the owner of the topic has no room for more partitions "
                           "(broker.partitions_per_client_max = %lld)",
                           (long long)broker->topics->owners.partitions.limits.per_client);
    }
    return rc != STI_OK || owned ? rc
                                 : cat_check_limits(image, &target->limits, cat->name, "", 0,
                                                    (uint32_t)target->more, err);
}

/* Check an alteration against the current state of the topic. */
static int alter_check(struct broker *broker, struct sti_topic_change *call, const char *caller,
                       const struct brk_settings *settings, struct target *target,
                       struct sti_err *err)
{
    int rc = STI_OK;
    if ((call->flags & STI_TOPIC_DEFAULTS) != 0) {
        return brk_topic_blame(call, STI_TOPIC_PART_CONFIG,
                               defaults_check_storage(broker, call, settings, err));
    }
    pthread_mutex_lock(&broker->admin_mu);
    const struct cat_topic *cat = cat_find(broker->catalog->image, call->name);
    if (cat == NULL) {
        rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
    } else if ((rc = partitions_check(broker, call, cat, err)) == STI_OK) {
        target->partitions = cat->partition_count;
        target->more = call->partitions == -1 ? 0 : call->partitions - cat->partition_count;
        if (caller[0] != '\0' &&
            cat_level_finalized(broker->catalog->image, CAT_LEVEL_TOPIC_LIMITS)) {
            target->paid = target->partitions + target->more;
        }
        target->replication = cat->replication;
        target->min_insync = cat_min_insync(cat, (uint32_t)cat->replication);
        memcpy(target->id, cat->id, sizeof target->id);
        /* A limit that was lowered must not block changes that add no partitions. */
        if (target->more > 0) {
            rc = growth_check(broker, call, caller, cat, target, err);
        }
        if (rc == STI_OK) {
            rc = alter_check_storage(broker, call, settings, cat, err);
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);
    return rc;
}

static int alter_propose(struct broker *broker, struct sti_topic_change *call, const char *caller,
                         const struct brk_settings *settings, const struct target *target,
                         struct sti_err *err)
{
    const uint8_t *id = target->id;
    int32_t more = target->more, replication = target->replication;
    size_t len = 0;
    int32_t *replicas = brk_topic_place(broker, call, more, replication, target->min_insync, err);
    if (replicas == NULL) {
        return err->code;
    }
    struct cat_alter alter = {.id = (call->flags & STI_TOPIC_DEFAULTS) != 0 ? NULL : id,
                              .partitions = call->partitions == -1 ? 0 : call->partitions,
                              .replicas = replicas,
                              .replica_count = (uint32_t)(more * replication),
                              .settings = settings->rows,
                              .setting_count = settings->count,
                              .expected = settings->bases,
                              .expected_count = settings->base_count,
                              .paid_partitions = target->paid,
                              .limits = target->limits};
    uint8_t *command = cat_encode_alter(&alter, &len);
    const struct brk_bill bill = {caller, target->partitions + more};
    const struct brk_growth growth = {.partitions = more,
                                      .replication = replication,
                                      .replicas = replicas,
                                      .reserves = target->limits.partitions_share == 0};
    return brk_change_propose(broker, call, id, command, len, bill,
                              more > 0 ? BRK_CHANGE_ADD_PARTITIONS : BRK_CHANGE_SETTINGS, growth,
                              err);
}

/* True if a call changes only lists of throttled replicas. That is allowed for internal topics too,
 * because Kafka's tool sets these lists for each topic that it reassigns. */
static bool only_throttles(const struct sti_topic_change *call)
{
    bool only = call->partitions == -1 && call->config_count > 0;
    for (uint32_t i = 0; only && i < call->config_count; i++) {
        const struct topic_setting *setting = topic_setting_find(call->config[i]->key);
        only = setting != NULL && setting->type == SETTING_REPLICAS;
    }
    return only;
}

/* True if a client that may alter the cluster only moves a topic. That is allowed for internal
 * topics too, so that a storage instance can be emptied. */
static bool only_moves(const struct sti_topic_change *call, const char *caller)
{
    return caller[0] == '\0' && call->partitions == -1 && call->config_count == 1 &&
           strcmp(call->config[0]->key, "storage") == 0;
}

static int alter_run(struct broker *broker, struct sti_topic_change *call, const char *caller,
                     struct sti_err *err)
{
    struct brk_settings *settings = NULL;
    struct target target = {.replication = 1, .min_insync = 1};
    const struct cat_image *image = cat_get(broker->catalog);
    int rc = only_throttles(call) || only_moves(call, caller)
                 ? STI_OK
                 : brk_topic_check_not_reserved(call->name, err);
    if (rc == STI_OK) {
        rc = brk_topic_settings_prepare(broker, image, call, true, caller, &settings, err);
    }
    if (rc == STI_OK) {
        rc = alter_check(broker, call, caller, settings, &target, err);
    }
    bool dry_run = (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0;
    if (rc == STI_OK && !dry_run) {
        rc = brk_mutations_take(broker, call, target.more, err);
    }
    if (rc == STI_OK && dry_run) {
        brk_topic_call_answer(call, STI_OK, NULL);
    } else if (rc == STI_OK) {
        rc = alter_propose(broker, call, caller, settings, &target, err);
    }
    cat_unref(image);
    free(settings);
    return rc;
}

int brk_alter_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    static const struct brk_topic_call_kind kind = {STI_OP_ALTER, alter_run};
    return brk_topic_call_run(self, call, &kind, err);
}
