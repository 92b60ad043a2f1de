/* create.c -- checks the creation of a topic, places its replicas, and proposes it. */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/topics/admin.h"

/* A client chooses only this part of an ID, by which its retry is recognized. The rest is random,
 * so that the ID of a deleted topic never returns: a node may still have its files
 * (decisions/metadata.md#creating-topics). */
enum { CHOSEN_ID_BYTES = 8 };

/* A flag of struct sti_topic_change: it is the first member of a struct broker_restoration. */
#define RESTORES 0x40000000u

void broker_topic_id_new(const struct broker *broker, uint8_t id[16])
{
    broker->host->random(broker->host->ctx, id, 16);
    id[6] = (uint8_t)((id[6] & 0x0f) | 0x40); /* RFC 4122 version 4 */
    id[8] = (uint8_t)((id[8] & 0x3f) | 0x80);
}

int32_t broker_topic_replication(const struct broker *broker, const struct catalog_image *image)
{
    int32_t configured = (int32_t)broker->topics->conf->default_replication;
    return configured > 0 ? configured : broker_topic_default_replication(broker, image);
}

static int replication_check(const struct broker *broker, const struct catalog_image *image,
                             const struct sti_topic_change *call, struct sti_err *err)
{
    if (call->replication > 1 &&
        (broker->partitions->replication.vtable->caps & STI_REPLICATION_MANY) == 0) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "topic %s: replication %d needs a cluster; this node uses %s, which "
                           "keeps 1 replica",
                           call->name, call->replication, broker->partitions->replication.name);
    }

    return catalog_check_replication(image, broker->host->node->cluster_count, call->replication,
                                     err);
}

static int counts_check(struct broker *broker, const struct catalog_image *image,
                        struct sti_topic_change *call, struct sti_err *err)
{
    if (call->partitions == -1) {
        call->partitions = (int32_t)broker->topics->conf->default_partitions;
    }
    if (call->replication == -1) {
        call->replication = broker_topic_replication(broker, image);
    }

    if (call->partitions < 1 || call->replication < 1) {
        int rc =
            sti_err_set(err, STI_E_INVALID_ARGUMENT, "topic %s: %s must be at least 1, found %d",
                        call->name, call->partitions < 1 ? "partitions" : "replication",
                        call->partitions < 1 ? call->partitions : call->replication);
        return broker_topic_set_error_part(
            call, call->replication < 1 ? STI_TOPIC_PART_REPLICATION : STI_TOPIC_PART_PARTITIONS,
            rc);
    }

    int rc =
        broker_topic_replicas_check(broker, image, call, call->partitions, call->replication, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = replication_check(broker, image, call, err);
    return broker_topic_set_error_part(call, STI_TOPIC_PART_REPLICATION, rc);
}

/* Append a setting unless the key is already present. The array must have space for it. Returns the
 * new count. */
static uint32_t setting_pin(struct catalog_setting *settings, uint32_t count, const char *key,
                            const char *value)
{
    for (uint32_t i = 0; i < count; i++) {
        if (strcmp(settings[i].key, key) == 0) {
            return count;
        }
    }

    settings[count] = (struct catalog_setting){.key = key, .value = value};
    return count + 1;
}

/* Store the node's default storage in the topic, so that a later change of the default does not
 * move it. */
static uint32_t settings_pin(const struct broker *broker, struct catalog_setting *settings,
                             uint32_t count)
{
    return setting_pin(settings, count, "storage", broker->defaults->storage);
}

/* Check a creation against storage, disk space, existing topics and limits.
 * @param more  out: the number of new partitions; 0 if the call repeats an earlier creation */
static int create_check(struct broker *broker, struct sti_topic_change *call, const char *owner,
                        int32_t *more, const struct catalog_topic *defaults,
                        const struct broker_settings *settings, struct sti_err *err)
{
    const struct catalog_topic draft = {.replication = call->replication,
                                        .setting_count = settings->count,
                                        .settings = settings->entries,
                                        .defaults = defaults};
    struct topic_config values;

    topic_config_of(broker->defaults, &draft, &values);
    int rc = topic_config_check_combination(settings->entries, settings->count, call->replication,
                                            settings->is_kafka_on_one_node, &values, err);
    if (rc == STI_OK && (call->flags & BROKER_TOPIC_INTERNAL) != 0) {
        /* It has the best storage of this node. Groups must work even if that cannot compact. */
        values.cleanup_policy = TOPIC_DELETE;
        rc = broker_topic_storage_check(broker->host, &values, err);
    } else if (rc == STI_OK) {
        rc = broker_topic_engines_check(broker, &values, NULL, err);
    }
    if (rc == STI_OK) {
        rc = broker_topic_objects_check(broker->host, &values, err);
    }

    rc = broker_topic_set_error_part(call, STI_TOPIC_PART_CONFIG, rc);
    bool reserve = (call->flags & BROKER_TOPIC_INTERNAL) != 0 &&
                   broker_disk_has_reserve(broker_disk_find(broker, values.storage),
                                           (uint64_t)call->partitions * BROKER_PARTITION_BYTES);
    if (rc == STI_OK && !reserve) {
        rc = broker_disk_check_create(broker, values.storage, call->name, err);
    }

    if (rc == STI_OK) {
        pthread_mutex_lock(&broker->admin_mu);
        const struct catalog_topic *catalog = catalog_find(broker->catalog->image, call->name);
        bool repeated = catalog != NULL && !broker_id_is_zero(call->topic_id) &&
                        memcmp(catalog->id, call->topic_id, CHOSEN_ID_BYTES) == 0;
        *more = repeated ? 0 : call->partitions;

        if (repeated) {
            memcpy(call->topic_id, catalog->id, sizeof call->topic_id);
        }

        if (repeated && call->partitions <= catalog->partition_count) {
            rc = STI_OK;
        } else if (catalog != NULL) {
            rc = sti_err_set(err, STI_E_ALREADY_EXISTS, "topic %s already exists", call->name);
        } else if (broker_is_being_deleted(broker, call->name)) {
            rc = sti_err_set(
                err, STI_E_UNAVAILABLE,
                "topic %s: the deleted topic of this name is still being removed; try again",
                call->name);
        } else {
            rc = broker_topic_limits_check(broker, call, owner, call->partitions, true, err);
        }
        pthread_mutex_unlock(&broker->admin_mu);
    }

    /* A repeat proposes the whole ID. A node that is cut off may not know that it was deleted. */
    return rc == STI_OK && *more == 0 ? broker_check_metadata_current(broker, err) : rc;
}

static int create_propose(struct broker *broker, struct sti_topic_change *call, const char *owner,
                          const struct catalog_image *image, const struct catalog_setting *settings,
                          uint32_t count, int32_t more, struct sti_err *err)
{
    uint8_t id[16];
    size_t len = 0;
    bool shares = owner[0] != '\0';
    const struct catalog_topic draft = {
        .setting_count = count, .settings = settings, .defaults = image->defaults};

    int32_t *replicas = broker_topic_place(
        broker, call, catalog_setting(&draft, "storage", NULL), call->partitions, call->replication,
        catalog_min_insync(&draft, (uint32_t)call->replication), err);
    if (replicas == NULL) {
        return err->code;
    }

    broker_topic_id_new(broker, id);
    if (!broker_id_is_zero(call->topic_id)) {
        memcpy(id, call->topic_id, more == 0 ? sizeof id : CHOSEN_ID_BYTES);
    }

    struct catalog_create create = {.name = call->name,
                                    .id = id,
                                    .partitions = call->partitions,
                                    .replication = call->replication,
                                    .replicas = replicas,
                                    .settings = settings,
                                    .setting_count = count,
                                    .owner = owner,
                                    .limits = broker_topic_limits(broker, call, shares)};

    if (call->request == NULL && (call->flags & RESTORES) != 0) {
        const struct broker_restoration *from =
            STI_CONTAINER_OF(call, struct broker_restoration, call);
        memcpy(id, from->id, sizeof id);
        create.remotes = from->remotes;
        create.adopted_folders = from->adopted_folders;
        create.sources = from->sources;
    }

    uint8_t *command = catalog_encode_create(&create, &len);
    const struct broker_quota_charge quota_charge = {owner, call->partitions};
    const struct broker_growth growth = {.partitions = more,
                                         .replication = call->replication,
                                         .replicas = replicas,
                                         .reserves = !shares};

    /* A repeated creation and a restore are never rolled back: their logs may have records. */
    enum broker_change_kind kind =
        more > 0 && create.remotes == NULL ? BROKER_CHANGE_CREATE : BROKER_CHANGE_ADD_PARTITIONS;
    return broker_change_propose(broker, call, id, command, len, quota_charge, kind, growth, err);
}

/* Check that a creation may use its name. */
static int name_check(const struct catalog_image *image, struct sti_topic_change *call,
                      struct sti_err *err)
{
    if ((call->flags & STI_TOPIC_LENIENT) != 0 && broker_id_is_zero(call->topic_id) &&
        catalog_find(image, call->name) != NULL) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS, "topic %s already exists", call->name);
    }
    if ((call->flags & BROKER_TOPIC_INTERNAL) != 0) {
        return STI_OK;
    }

    return broker_topic_set_error_part(call, STI_TOPIC_PART_NAME,
                                       broker_topic_check_not_reserved(call->name, err));
}

/* Show the caller the settings that its topic will have, if it asks for them. */
static void settings_show(struct broker *broker, const struct catalog_image *image,
                          const struct sti_topic_change *call,
                          const struct broker_settings *settings)
{
    const struct catalog_topic draft = {.name = call->name,
                                        .replication = call->replication,
                                        .setting_count = settings->count,
                                        .settings = settings->entries,
                                        .defaults = image->defaults};

    if (call->visit_config != NULL &&
        broker_is_authorized(broker, call->request, STI_OP_DESCRIBE_CONFIGS, STI_RESOURCE_TOPIC,
                             call->name)) {
        broker_topic_settings_visit(broker, &draft, call->visit_config, call->user);
    }
}

/* Check and propose a creation, after its name and authorization were checked. */
static int create_run(struct broker *broker, struct sti_topic_change *call, const char *caller,
                      struct sti_err *err)
{
    struct broker_settings *settings = NULL;
    int32_t more = 0;
    const struct catalog_image *image = catalog_get(broker->catalog);

    int rc = name_check(image, call, err);
    if (rc != STI_OK) {
        goto out;
    }
    rc = counts_check(broker, image, call, err);
    if (rc != STI_OK) {
        goto out;
    }

    rc = broker_topic_settings_prepare(broker, image, call, false, caller, &settings, err);
    if (rc != STI_OK) {
        goto out;
    }
    rc = create_check(broker, call, caller, &more, image->defaults, settings, err);
    if (rc != STI_OK) {
        goto out;
    }

    /* The quota comes last, so that an invalid call does not use it up. */
    bool dry_run = (call->flags & STI_TOPIC_VALIDATE_ONLY) != 0;
    if (!dry_run) {
        rc = broker_mutations_take(broker, call, call->partitions, err);
        if (rc != STI_OK) {
            goto out;
        }
    }

    settings->count = settings_pin(broker, settings->entries, settings->count);
    settings_show(broker, image, call, settings);

    if (dry_run) {
        call->partition_count = call->partitions;
        call->replication_factor = call->replication;
        broker_topic_call_respond(call, STI_OK, NULL);
    } else {
        rc = create_propose(broker, call, caller, image, settings->entries, settings->count, more,
                            err);
    }

out:
    catalog_unref(image);
    free(settings);
    return rc;
}

static const struct broker_topic_call_kind creation = {STI_OP_CREATE, create_run};

void broker_topic_create(struct broker *broker, struct sti_topic_change *call)
{
    broker_topic_create_for(broker, call, "");
}

void broker_topic_create_for(struct broker *broker, struct sti_topic_change *call,
                             const char *owner)
{
    struct sti_err cause;

    sti_err_clear(&cause);
    broker_topic_call_init(broker, call, &creation);

    int rc = broker_topic_name_check(call->name, &cause);
    if (rc == STI_OK) {
        rc = create_run(broker, call, owner, &cause);
    }
    if (rc != STI_OK) {
        broker_topic_call_respond(call, rc, &cause);
    }
}

void broker_topic_restore(struct broker *broker, struct broker_restoration *restoration)
{
    restoration->call.request = NULL;
    restoration->call.flags |= RESTORES;
    broker_topic_create(broker, &restoration->call);
}

int broker_create_topic(void *self, struct sti_topic_change *call, struct sti_err *err)
{
    return broker_topic_call_run(self, call, &creation, err);
}
