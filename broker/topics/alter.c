/* alter.c -- checks and proposes new partitions, changed settings, the cluster's defaults, and the
 * release of a plugin's topic. */
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"
#include "broker/topics/claims.h"
#include "broker/topics/declarations.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* What an alteration needs to know of its topic. */
struct target {
    uint8_t id[16];
    int32_t partitions, more; /* it has these partitions, and gets `more` */
    int32_t paid;             /* see catalog_alter.paid_partitions */
    int32_t replication;
    uint32_t min_insync;
    struct catalog_limits limits;
    bool stays_durable; /* see catalog_alter */
};

/* Returns the settings that a topic would have after `changes`. The caller frees them. */
static struct catalog_setting *settings_merge(const struct catalog_topic *topic,
                                              const struct catalog_setting *changes,
                                              uint32_t change_count, uint32_t *count)
{
    uint32_t old_count = topic == NULL ? 0 : topic->setting_count;
    struct catalog_setting *merged = xcalloc(old_count + change_count, sizeof *merged);

    *count = 0;
    for (uint32_t i = 0; i < change_count; i++) {
        if (changes[i].value != NULL) {
            merged[(*count)++] = changes[i];
        }
    }

    for (uint32_t i = 0; i < old_count; i++) {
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
static struct catalog_topic draft_of(const struct catalog_topic *topic)
{
    struct catalog_topic draft = {0};
    size_t skip = sizeof topic->block;
    memcpy((char *)&draft + skip, (const char *)topic + skip, sizeof draft - skip);
    return draft;
}

void broker_alter_visit(const struct broker *broker, const struct catalog_image *image,
                        const struct sti_topic_change *call,
                        void (*visit)(void *arg, const struct catalog_topic *topic,
                                      const struct topic_config *before,
                                      const struct topic_config *after),
                        void *arg)
{
    struct catalog_setting changes[TOPIC_SETTINGS_MAX];
    char numbers[TOPIC_SETTINGS_MAX][UNITS_TEXT_MAX];
    uint32_t count = MIN(call->config_count, (uint32_t)TOPIC_SETTINGS_MAX);
    for (uint32_t i = 0; i < count; i++) {
        const struct sti_config_entry *entry = call->config[i];
        changes[i] = (struct catalog_setting){
            entry->key, topic_config_stored(entry->key, entry->value, numbers[i])};
    }

    bool of_defaults = (call->flags & STI_TOPIC_DEFAULTS) != 0;
    const struct catalog_topic *target =
        of_defaults ? image->defaults : catalog_find(image, call->name);
    struct catalog_topic changed = {.name = ""};
    struct catalog_setting *merged = settings_merge(target, changes, count, &changed.setting_count);
    changed.settings = merged;

    struct catalog_cursor at = {0};
    const struct catalog_topic *topic = of_defaults ? catalog_next(image, &at) : target;
    while (topic != NULL) {
        struct catalog_topic draft = draft_of(topic);
        if (of_defaults) {
            draft.defaults = &changed;
        } else {
            draft.settings = merged;
            draft.setting_count = changed.setting_count;
        }

        struct topic_config before, after;
        topic_config_of(broker->defaults, topic, &before);
        topic_config_of(broker->defaults, &draft, &after);
        visit(arg, topic, &before, &after);
        topic = of_defaults ? catalog_next(image, &at) : NULL;
    }
    free(merged);
}

/* Check that a topic may move to the storage instance `to`, which exists. @locks admin_mu held */
static int move_check(struct broker *broker, const struct sti_topic_change *call, const char *to,
                      struct sti_err *err)
{
    const struct broker_disk *disk = broker_disk_find(broker, to);
    if (disk != NULL && (disk->storage.vtable->caps & STI_STORAGE_DURABLE) != 0) {
        return STI_OK;
    }
    if (sti_topic_is_internal(call->name)) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "storage %s is not durable: an internal topic cannot move there", to);
    }

    return (call->flags & STI_TOPIC_ALLOW_DATA_LOSS) != 0
               ? STI_OK
               : sti_err_set(
                     err, STI_E_PRECONDITION,
                     "storage %s is not durable, and loses its records when the node "
                     "stops: confirm the move with `streamit topic alter --allow-data-loss`",
                     to);
}

/* True if the storage of these values can sync, here and on each node that has reported it. */
static bool can_sync(struct broker *broker, struct topic_config values)
{
    struct sti_err err;

    values.must_sync = true;
    return broker_topic_engines_check(broker, &values, NULL, &err) == STI_OK;
}

/* The smallest number of replicas that a partition has, or will have after its reassignment. */
static int32_t replicas_fewest(const struct catalog_topic *topic)
{
    uint32_t fewest = (uint32_t)topic->replication;

    for (int32_t i = 0; i < topic->partition_count; i++) {
        const struct catalog_partition *p = &topic->partitions[i];
        fewest = MIN(fewest, p->target > 0 ? p->target : p->replica_count);
    }
    return (int32_t)fewest;
}

/* Check that the new settings are consistent and fit the topic's storage, and that the disk has
 * space for new partitions.
 * @locks admin_mu held */
static int alter_check_storage(struct broker *broker, struct sti_topic_change *call,
                               const struct broker_settings *settings,
                               const struct catalog_topic *catalog, struct target *target,
                               struct sti_err *err)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct catalog_topic draft = draft_of(catalog);
    struct topic_config values, before;

    struct catalog_setting *merged =
        settings_merge(catalog, settings->entries, settings->count, &draft.setting_count);
    draft.settings = merged;
    topic_config_of(broker->defaults, &draft, &values);
    topic_config_of(broker->defaults, catalog, &before);

    int rc = broker_claim_check_alteration(broker, call, catalog, &draft, err);
    if (rc != STI_OK) {
        free(merged);
        return rc;
    }

    rc =
        topic_config_check_combination(settings->entries, settings->count, replicas_fewest(catalog),
                                       settings->is_kafka_on_one_node, &values, err);
    if (rc == STI_OK) {
        rc = broker_declarations_check_change(broker, catalog->name, before, values, err);
    }
    if (rc == STI_OK) {
        bool grows = call->partitions > catalog->partition_count;
        rc = broker_topic_engines_check(broker, &values, grows ? NULL : &before, err);
    }

    if (rc == STI_OK && strcmp(before.storage, values.storage) != 0) {
        rc = move_check(broker, call, values.storage, err);
        target->stays_durable = can_sync(broker, before) && can_sync(broker, values);
    }
    if (rc == STI_OK && catalog->remotes == NULL) {
        rc = broker_topic_objects_check(broker->host, &values, err);
    }
    if (rc == STI_OK) {
        rc = catalog_check_tiering(broker->catalog->image, &draft, err);
    }

    rc = broker_topic_set_error_part(call, STI_TOPIC_PART_CONFIG, rc);
    if (rc == STI_OK && call->partitions > catalog->partition_count) {
        rc = broker_disk_check_create(broker, values.storage, call->name, err);
    }

    free(merged);
    return rc;
}

/* Check that the new cluster defaults fit the storage of every topic. The error names the topic
 * only if the caller may describe it. */
static int defaults_check_storage(struct broker *broker, const struct sti_topic_change *call,
                                  const struct broker_settings *settings, struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct catalog_topic defaults = {.name = ""};
    struct catalog_cursor at = {0};
    struct sti_err cause;
    struct catalog_setting *merged = settings_merge(image->defaults, settings->entries,
                                                    settings->count, &defaults.setting_count);

    int rc = STI_OK;
    if (call->partitions != -1) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                         "the number of partitions cannot be set as a default of all topics");
    }

    defaults.settings = merged;
    while (rc == STI_OK) {
        const struct catalog_topic *topic = catalog_next(image, &at);
        if (topic == NULL) {
            break;
        }

        struct catalog_topic draft = draft_of(topic);
        struct topic_config values, before;
        topic_config_of(broker->defaults, topic, &before);
        draft.defaults = &defaults;
        topic_config_of(broker->defaults, &draft, &values);

        /* A missing storage instance is no error: it may exist on other nodes only. */
        if (broker_topic_engines_check(broker, &values, &before, &cause) != STI_E_UNSUPPORTED) {
            continue;
        }

        if (broker_is_authorized(broker, call->request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                 topic->name)) {
            rc = sti_err_set(err, STI_E_UNSUPPORTED, "topic %s: %.180s", topic->name, cause.msg);
        } else {
            rc = sti_err_set(err, STI_E_UNSUPPORTED, "a topic that you may not describe: %.180s",
                             cause.msg);
        }
    }

    catalog_unref(image);
    free(merged);
    return rc;
}

/* Check the number and the replica lists of the partitions. @locks admin_mu held */
static int partitions_check(struct broker *broker, struct sti_topic_change *call,
                            const struct catalog_topic *catalog, struct sti_err *err)
{
    bool keeps = call->partitions == -1 || call->partitions == catalog->partition_count;
    if (keeps ? (call->flags & STI_TOPIC_MUST_GROW) != 0
              : call->partitions < catalog->partition_count) {
        int rc = sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "topic %s has %d partition%s, which cannot become %d: partitions can only be added",
            call->name, catalog->partition_count, catalog->partition_count == 1 ? "" : "s",
            call->partitions);
        return broker_topic_set_error_part(call, STI_TOPIC_PART_PARTITIONS, rc);
    }

    return broker_topic_replicas_check(broker, broker->catalog->image, call,
                                       keeps ? 0 : call->partitions - catalog->partition_count,
                                       catalog->replication, err);
}

/* Check that there is room for the new partitions. They count for the owner of the topic. If it has
 * none, a limited caller still cannot use the reserve. A limited caller learns no other owner's
 * name.
 * @locks admin_mu held */
static int growth_check(struct broker *broker, const struct sti_topic_change *call,
                        const char *caller, const struct catalog_topic *catalog,
                        struct target *target, struct sti_err *err)
{
    const struct catalog_image *image = broker->catalog->image;
    bool owned = catalog->owner[0] != '\0';

    target->limits = broker_topic_limits(broker, call, owned || caller[0] != '\0');
    bool foreign = caller[0] != '\0' && strcmp(caller, catalog->owner) != 0;
    int rc = broker_topic_limits_check(broker, call, foreign ? "" : catalog->owner, target->more,
                                       false, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (foreign) {
        rc = broker_owner_limits_check(broker, catalog->owner, 0, target->more, err);
    }
    if (rc == STI_E_RESOURCE_EXHAUSTED) {
        /* Replace the message, which names the owner. */
        return sti_err_set(err, rc,
                           "the owner of the topic has no room for more partitions "
                           "(broker.partitions_per_client_max = %lld)",
                           (long long)broker->topics->owners.partitions.limits.per_client);
    }

    if (rc != STI_OK || owned) {
        return rc;
    }
    return catalog_check_limits(image, &target->limits, catalog->name, "", 0,
                                (uint32_t)target->more, err);
}

/* Check an alteration against the current state of the topic. */
static int alter_check(struct broker *broker, struct sti_topic_change *call, const char *caller,
                       const struct broker_settings *settings, struct target *target,
                       struct sti_err *err)
{
    int rc = STI_OK;
    if ((call->flags & STI_TOPIC_DEFAULTS) != 0) {
        return broker_topic_set_error_part(call, STI_TOPIC_PART_CONFIG,
                                           defaults_check_storage(broker, call, settings, err));
    }

    pthread_mutex_lock(&broker->admin_mu);
    const struct catalog_topic *catalog = catalog_find(broker->catalog->image, call->name);
    if (catalog == NULL) {
        rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
    } else if ((rc = partitions_check(broker, call, catalog, err)) == STI_OK) {
        target->partitions = catalog->partition_count;
        target->more = call->partitions == -1 ? 0 : call->partitions - catalog->partition_count;

        if (caller[0] != '\0') {
            target->paid = target->partitions + target->more;
        }

        target->replication = catalog->replication;
        target->min_insync = catalog_min_insync(catalog, (uint32_t)catalog->replication);
        memcpy(target->id, catalog->id, sizeof target->id);

        /* A limit that was lowered must not block changes that add no partitions. */
        if (target->more > 0) {
            rc = growth_check(broker, call, caller, catalog, target, err);
        }
        if (rc == STI_OK) {
            rc = alter_check_storage(broker, call, settings, catalog, target, err);
        }
    }
    pthread_mutex_unlock(&broker->admin_mu);
    return rc;
}

static int alter_propose(struct broker *broker, struct sti_topic_change *call, const char *caller,
                         const struct broker_settings *settings, const struct target *target,
                         struct sti_err *err)
{
    const uint8_t *id = target->id;
    int32_t more = target->more, replication = target->replication;
    size_t len = 0;

    int32_t *replicas =
        broker_topic_place(broker, call, NULL, more, replication, target->min_insync, err);
    if (replicas == NULL) {
        return err->code;
    }

    struct catalog_alter alter = {.id = (call->flags & STI_TOPIC_DEFAULTS) != 0 ? NULL : id,
                                  .partitions = call->partitions == -1 ? 0 : call->partitions,
                                  .replicas = replicas,
                                  .replica_count = (uint32_t)(more * replication),
                                  .settings = settings->entries,
                                  .setting_count = settings->count,
                                  .expected = settings->bases,
                                  .expected_count = settings->base_count,
                                  .paid_partitions = target->paid,
                                  .limits = target->limits,
                                  .stays_durable = target->stays_durable};
    uint8_t *command = catalog_encode_alter(&alter, &len);
    const struct broker_quota_charge quota_charge = {caller, target->partitions + more};
    const struct broker_growth growth = {.partitions = more,
                                         .replication = replication,
                                         .replicas = replicas,
                                         .reserves = target->limits.partitions_per_client == 0};
    return broker_change_propose(broker, call, id, command, len, quota_charge,
                                 more > 0 ? BROKER_CHANGE_ADD_PARTITIONS : BROKER_CHANGE_SETTINGS,
                                 growth, err);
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

/* True for `streamit topic release`. Kafka's tools reset keys that they do not know, so they cannot
 * ask for it. */
static bool releases(const struct sti_topic_change *call)
{
    return (call->flags & (STI_TOPIC_LENIENT | STI_TOPIC_DEFAULTS)) == 0 &&
           call->partitions == -1 && call->config_count == 1 &&
           strcmp(call->config[0]->key, CATALOG_CLAIM) == 0 && call->config[0]->value == NULL;
}

static int release_run(struct broker *broker, struct sti_topic_change *call, const char *caller,
                       struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, call->name);
    int rc = STI_OK;

    if (topic == NULL) {
        rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", call->name);
    } else if (catalog_setting(topic, CATALOG_CLAIM, NULL) == NULL) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "no plugin has claimed topic %.200s",
                         call->name);
    } else if ((call->flags & STI_TOPIC_VALIDATE_ONLY) != 0) {
        broker_topic_call_respond(call, STI_OK, NULL);
    } else {
        size_t len = 0;
        uint8_t *command = broker_release_command(topic, &len);
        const struct broker_quota_charge quota_charge = {caller, topic->partition_count};
        rc = broker_change_propose(broker, call, topic->id, command, len, quota_charge,
                                   BROKER_CHANGE_SETTINGS, (struct broker_growth){0}, err);
    }

    catalog_unref(image);
    return rc;
}

/* Have the command refused, and the call repeated, if a plugin claims the topic after `image`. */
static void claim_expect(const struct catalog_image *image, const char *name,
                         struct broker_settings *settings)
{
    const struct catalog_topic *topic = catalog_find(image, name);

    settings->bases[settings->base_count++] =
        (struct catalog_setting){CATALOG_CLAIM, catalog_setting(topic, CATALOG_CLAIM, NULL)};
}

static int alter_run(struct broker *broker, struct sti_topic_change *call, const char *caller,
                     struct sti_err *err)
{
    if (releases(call)) {
        return release_run(broker, call, caller, err);
    }

    struct broker_settings *settings = NULL;
    struct target target = {.replication = 1, .min_insync = 1};
    const struct catalog_image *image = catalog_get(broker->catalog);

    int rc = only_throttles(call) || only_moves(call, caller)
                 ? STI_OK
                 : broker_topic_check_not_reserved(call->name, err);
    if (rc == STI_OK) {
        rc = broker_topic_settings_prepare(broker, image, call, true, caller, &settings, err);
    }
    if (rc == STI_OK) {
        claim_expect(image, call->name, settings);
        rc = alter_check(broker, call, caller, settings, &target, err);
    }

    bool dry_run = (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0;
    if (rc == STI_OK && !dry_run) {
        rc = broker_mutations_take(broker, call, target.more, err);
    }

    if (rc == STI_OK && dry_run) {
        broker_topic_call_respond(call, STI_OK, NULL);
    } else if (rc == STI_OK) {
        rc = alter_propose(broker, call, caller, settings, &target, err);
    }

    catalog_unref(image);
    free(settings);
    return rc;
}

int broker_alter_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    static const struct broker_topic_call_kind kind = {STI_OP_ALTER, alter_run};
    return broker_topic_call_run(self, call, &kind, err);
}
