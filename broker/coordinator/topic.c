/* topic.c -- creates an internal topic on first use, and keeps it as safe as other topics.
 *
 * The topic has one replica on each broker, up to three. The controller adds replicas when brokers
 * join, and then adjusts the settings. A single replica is synced before a commit is acknowledged;
 * several follow the default flush.policy. The topic is on durable storage if the node has any.
 * A storage engine that refuses the other settings gets only `storage` and `retention.ms`.
 */
#include "broker/catalog/placement.h"
#include "broker/cluster/cluster.h"
#include "broker/cluster/space.h"
#include "broker/coordinator/coordinator.h"
#include "broker/coordinator/state_topic.h"
#include "broker/limits/limits.h"
#include "broker/topics/admin.h"
#include "broker/topics/claims.h"
#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

enum {
    SETTINGS = 7,
    SETTINGS_MINIMAL = 2,  /* the first settings, which every storage engine supports */
    SETTINGS_VARIABLE = 2, /* the last settings, which depend on the replication */
    CHECK_US = 5000000,
    RETRY_US = 100000
};

struct creation {
    struct sti_topic_change call;
    struct state_topic *state_topic;
    struct sti_config_entry entries[SETTINGS];
    const struct sti_config_entry *pointers[SETTINGS];
};

static bool is_durable(const struct broker_disk *disk)
{
    return disk != NULL && (disk->storage.vtable->caps & STI_STORAGE_DURABLE) != 0;
}

/* How well a storage suits an internal topic. Durability counts more than compaction. */
static int storage_rank(const struct broker_disk *disk)
{
    if (disk == NULL) {
        return 0;
    }

    bool compacts = (broker_storage_lacks(&disk->storage) & CATALOG_STORAGE_COMPACT) == 0;
    return (is_durable(disk) ? 2 : 0) + (compacts ? 1 : 0);
}

const char *state_topic_choose_storage(struct broker *broker)
{
    const char *name = broker->defaults->storage;
    const struct broker_disks *disks = broker->limits->disks;
    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        if (storage_rank(disks->disks[i]) > storage_rank(broker_disk_find(broker, name))) {
            name = disks->disks[i]->storage.name;
        }
    }
    return name;
}

/* The settings that depend on the replication. A value of NULL leaves the default in effect. */
static void variable_settings(struct broker *broker, const char *storage, int32_t replication,
                              struct catalog_setting out[SETTINGS_VARIABLE])
{
    const struct broker_disk *disk = broker_disk_find(broker, storage);
    const char *flush = NULL;

    if (disk != NULL && !is_durable(disk)) {
        flush = "onroll"; /* the only policy of this storage */
    } else if (replication == 1) {
        flush = "commit";
    }

    out[0] = (struct catalog_setting){.key = "min.insync.replicas",
                                      .value = replication >= 3 ? "2" : "1"};
    out[1] = (struct catalog_setting){.key = "flush.policy", .value = flush};
}

static void created(struct sti_topic_change *call)
{
    struct creation *creation = call->user;
    struct state_topic *state_topic = creation->state_topic;
    const struct sti_host *host = state_topic->broker->host;

    /* Several nodes may try to create the topic at once. */
    bool ok = call->status == STI_OK || call->status == STI_E_ALREADY_EXISTS;

    int level = STI_LOG_ERROR;
    if (ok) {
        level = STI_LOG_INFO;
    } else if (call->status == STI_E_UNAVAILABLE) {
        level = STI_LOG_WARN;
    }
    sti_log(host, level, ok ? "internal_topic_created" : "internal_topic_failed",
            ok ? "created an internal topic" : call->err.msg, STI_F_STR("topic", state_topic->name),
            STI_F_INT("partitions", call->partitions), STI_F_INT("replication", call->replication),
            STI_F_STR("code", sti_status_name(call->status)));

    if (call->status == STI_E_UNSUPPORTED) {
        state_topic->minimal_config = true;
    }
    atomic_store(&state_topic->create_us, sti_now_us(host) + (ok ? 0 : RETRY_US));
    free(creation);
}

/* Fill in the settings of a new topic. @return their number */
static uint32_t creation_settings(struct creation *creation, int32_t replication)
{
    const char *storage = state_topic_choose_storage(creation->state_topic->broker);
    struct catalog_setting all[SETTINGS] = {
        {.key = "storage", .value = storage},
        {.key = "retention.ms", .value = "-1"},
        {.key = "cleanup.policy", .value = "compact"},
        /* Keep tombstones briefly: clients can write any number, and a coordinator replays them. */
        {.key = "delete.retention.ms", .value = "300000"},
        /* Segments are small, because a new coordinator replays at least one. */
        {.key = "segment.bytes", .value = "16777216"}};

    variable_settings(creation->state_topic->broker, storage, replication,
                      &all[SETTINGS - SETTINGS_VARIABLE]);

    uint32_t count = 0;
    for (int i = 0; i < SETTINGS; i++) {
        if (all[i].value != NULL) {
            creation->entries[count] =
                (struct sti_config_entry){.key = all[i].key, .value = all[i].value};
            creation->pointers[count] = &creation->entries[count];
            count++;
        }
    }

    return count;
}

/* Start to create the topic, unless that is in progress or has just failed. */
static void create(struct state_topic *state_topic)
{
    struct broker *broker = state_topic->broker;
    uint64_t allowed_us = atomic_load(&state_topic->create_us);
    if (sti_now_us(broker->host) < allowed_us || atomic_load(&broker->state) == BROKER_STOPPED) {
        return;
    }

    /* Of several threads, only the one that wins this exchange goes on. */
    if (!atomic_compare_exchange_strong(&state_topic->create_us, &allowed_us, BROKER_NEVER)) {
        return;
    }

    struct creation *creation = xcalloc(1, sizeof *creation);
    creation->state_topic = state_topic;
    const struct catalog_image *image = catalog_get(broker->catalog);
    int32_t replication = broker_topic_default_replication(broker, image);
    uint32_t count = creation_settings(creation, replication);
    catalog_unref(image);
    creation->call = (struct sti_topic_change){
        .struct_size = sizeof creation->call,
        .flags = BROKER_TOPIC_INTERNAL,
        .partitions = state_topic->partitions,
        .replication = replication,
        .name = state_topic->name,
        .config = creation->pointers,
        .config_count = state_topic->minimal_config ? SETTINGS_MINIMAL : count,
        .done = created,
        .user = creation};

    /* Shutdown does not wait for this call: without a quorum it ends only when the metadata
     * closes. */
    broker_topic_create(broker, &creation->call);
}

/* ---- coordinators -------------------------------------------------------------------------- */

/* As in Kafka, the partition follows Java's String.hashCode. */
static int32_t partition_of(const char *key, int32_t count)
{
    uint32_t hash = 0;
    for (; *key != '\0'; key++) {
        hash = hash * 31 + (uint8_t)*key;
    }

    int32_t code = (int32_t)hash;
    if (code == INT32_MIN) {
        /* It has no absolute value, and Kafka maps it to 0. */
        return 0;
    }
    return abs(code) % count;
}

int state_topic_find(struct state_topic *state_topic, const char *key, int32_t *index,
                     int32_t *leader, struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(state_topic->broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, state_topic->name);

    *index = topic == NULL ? 0 : partition_of(key, topic->partition_count);
    *leader = topic == NULL ? -1 : topic->partitions[*index].leader;
    bool exists = topic != NULL;
    catalog_unref(image);

    if (!exists) {
        create(state_topic);
        return sti_err_set(err, STI_E_UNAVAILABLE, "the topic %s is being created; try again",
                           state_topic->name);
    }

    if (*leader < 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d has no leader now", state_topic->name,
                           *index);
    }
    return STI_OK;
}

int state_topic_find_for_client(struct state_topic *state_topic, const char *key, int32_t *leader,
                                struct sti_err *err)
{
    int32_t index;
    int rc = state_topic_find(state_topic, key, &index, leader, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_image *image = catalog_get(state_topic->broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, state_topic->name);
    if (topic != NULL && index < topic->partition_count && topic->partitions[index].leader >= 0) {
        *leader = broker_guess_leader(state_topic->broker, &topic->partitions[index],
                                      /* may_read */ false);
    }

    catalog_unref(image);
    return STI_OK;
}

/* ---- more replicas ------------------------------------------------------------------------- */

static void on_proposed(struct broker_proposal *commit, int status, const struct sti_err *err)
{
    struct broker *broker = commit->broker;
    if (status != STI_OK) {
        sti_log(broker->host, STI_LOG_DEBUG, "internal_topic_unchanged", err->msg);
    }
    atomic_store(&STI_CONTAINER_OF(commit, struct state_topic, proposal)->proposing, false);
}

/* The value that the topic itself has for a setting, or "". */
static const char *own_value(const struct catalog_topic *topic, const char *key)
{
    bool own = false;
    const char *value = catalog_setting(topic, key, &own);
    return own ? value : "";
}

/* Return the command that corrects the settings, or NULL if they are correct. */
static uint8_t *settings_command(struct broker *broker, const struct catalog_topic *topic,
                                 size_t *len)
{
    struct catalog_setting wanted[SETTINGS_VARIABLE];
    bool differs = false, minimal = own_value(topic, "cleanup.policy")[0] == '\0';

    variable_settings(broker, own_value(topic, "storage"), topic->replication, wanted);
    for (int i = 0; i < SETTINGS_VARIABLE; i++) {
        const char *value = wanted[i].value == NULL ? "" : wanted[i].value;
        differs = differs || strcmp(own_value(topic, wanted[i].key), value) != 0;
    }

    const struct catalog_alter alter = {
        .id = topic->id, .settings = wanted, .setting_count = SETTINGS_VARIABLE};
    return differs && !minimal ? catalog_encode_alter(&alter, len) : NULL;
}

/* Return the next metadata command: first more replicas, then their settings. NULL if none is
 * due. */
static uint8_t *next_command(struct broker *broker, const struct catalog_image *image,
                             const struct catalog_topic *topic, size_t *len)
{
    uint8_t *command = broker_more_replicas_command(broker, image, topic, len);
    if (command != NULL || catalog_is_moving(topic)) {
        return command;
    }
    return settings_command(broker, topic, len);
}

/* Tell `streamit doctor` if the topic is in memory although this node has durable storage. */
static void report_storage(const struct state_topic *state_topic, const struct catalog_topic *topic)
{
    struct broker *broker = state_topic->broker;
    char detail[64];
    const struct broker_disk *disk = broker_disk_find(broker, own_value(topic, "storage"));
    bool in_memory = disk != NULL && !is_durable(disk) &&
                     is_durable(broker_disk_find(broker, state_topic_choose_storage(broker)));

    (void)snprintf(detail, sizeof detail, "the topic %s is in memory", state_topic->name);
    broker->host->health(broker->host->ctx, state_topic->condition,
                         in_memory ? STI_HEALTH_ADVICE : STI_HEALTH_OK, detail);
}

/* The periodic task that raises the replication of the topic, and checks its storage. */
static uint64_t maintain(void *ctx)
{
    struct state_topic *state_topic = ctx;
    struct broker *broker = state_topic->broker;
    uint64_t term;
    size_t len = 0;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, state_topic->name);
    uint8_t *command = topic != NULL && broker_is_controller(broker, &term) &&
                               !atomic_load(&state_topic->proposing)
                           ? next_command(broker, image, topic, &len)
                           : NULL;

    if (topic != NULL) {
        report_storage(state_topic, topic);
    }

    catalog_unref(image);
    if (command != NULL) {
        sti_log(broker->host, STI_LOG_INFO, "internal_topic_replicated",
                "an internal topic gets more replicas, or the settings for them",
                STI_F_STR("topic", state_topic->name));
        atomic_store(&state_topic->proposing, true);
        state_topic->proposal.done = on_proposed;
        broker_propose(broker, &state_topic->proposal, 0, command, len);
    }

    return sti_now_us(broker->host) + CHECK_US;
}

void state_topic_init(struct state_topic *state_topic, struct broker *broker, const char *name,
                      int32_t partitions, const char *condition)
{
    state_topic->broker = broker;
    state_topic->name = name;
    state_topic->partitions = partitions;
    state_topic->condition = condition;
    broker_periodic_task_init(&state_topic->maintenance, broker->host, maintain, state_topic);
}

void state_topic_start(struct state_topic *state_topic)
{
    if (state_topic->broker->clustered) {
        broker_periodic_task_schedule(&state_topic->maintenance,
                                      sti_now_us(state_topic->broker->host));
    } else {
        (void)maintain(state_topic); /* only a restart changes the storage instances */
    }
}

void state_topic_stop(struct state_topic *state_topic)
{
    broker_periodic_task_stop(&state_topic->maintenance);
}

void state_topic_fini(struct state_topic *state_topic)
{
    broker_periodic_task_fini(&state_topic->maintenance);
}
