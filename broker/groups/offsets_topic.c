/* offsets_topic.c -- creates the offsets topic on first use, and keeps it as safe as other topics.
 *
 * The topic has one replica on each broker, up to three. The controller adds replicas when brokers
 * join, and then adjusts the settings. A single replica is synced before a commit is acknowledged;
 * several follow the default flush.policy. The topic is on durable storage if the node has any.
 * A storage engine that refuses the other settings gets only `storage` and `retention.ms`.
 */
#include "broker/cluster/cluster.h"
#include "broker/groups/shard.h"
#include "broker/limits/limits.h"
#include "broker/topics/admin.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

enum {
    SETTINGS = 6,
    SETTINGS_MINIMAL = 2,  /* the first settings, which every storage engine supports */
    SETTINGS_VARIABLE = 2, /* the last settings, which depend on the replication */
    CHECK_US = 5000000
};

struct creation {
    struct sti_topic_change call;
    struct broker *broker;
    struct sti_config_entry entries[SETTINGS];
    const struct sti_config_entry *rows[SETTINGS];
};

static bool is_durable(const struct brk_disk *disk)
{
    return disk != NULL && (disk->storage.vtable->caps & STI_STORAGE_DURABLE) != 0;
}

/* The default storage instance. If that is not durable, the first one that is. */
static const char *choose_storage(struct broker *broker)
{
    const char *name = broker->defaults->storage;
    for (uint32_t i = 0; i < broker->limits->disk_count; i++) {
        if (!is_durable(brk_disk_find(broker, name)) && is_durable(&broker->limits->disks[i])) {
            name = broker->limits->disks[i].storage.name;
        }
    }
    return name;
}

/* The settings that depend on the replication. A value of NULL leaves the default in effect. */
static void variable_settings(struct broker *broker, const struct cat_image *image,
                              const char *storage, int32_t replication,
                              struct cat_setting out[SETTINGS_VARIABLE])
{
    const struct brk_disk *disk = brk_disk_find(broker, storage);
    bool shared =
        image->defaults != NULL && cat_setting(image->defaults, "flush.policy", NULL) != NULL;
    int32_t policy = broker->defaults->flush_policy;
    const char *flush = NULL;
    if (disk != NULL && !is_durable(disk)) {
        flush = "onroll"; /* the only policy of this storage */
    } else if (replication == 1) {
        flush = "commit";
    } else if (!shared && policy != STI_FLUSH_ONROLL) {
        flush = topic_config_flush_policies[policy]; /* elections cannot see a node's option */
    }
    out[0] =
        (struct cat_setting){.key = "min.insync.replicas", .value = replication >= 3 ? "2" : "1"};
    out[1] = (struct cat_setting){.key = "flush.policy", .value = flush};
}

static void created(struct sti_topic_change *call)
{
    struct creation *creation = call->user;
    struct broker *broker = creation->broker;
    bool ok = call->status == STI_OK || call->status == STI_E_ALREADY_EXISTS;
    sti_log(broker->host,
            ok                                  ? STI_LOG_INFO
            : call->status == STI_E_UNAVAILABLE ? STI_LOG_WARN
                                                : STI_LOG_ERROR,
            ok ? "offsets_topic_created" : "offsets_topic_failed",
            ok ? "created the topic for the offsets of consumer groups" : call->err.msg,
            STI_F_INT("partitions", call->partitions), STI_F_INT("replication", call->replication),
            STI_F_STR("code", sti_status_name(call->status)));
    pthread_mutex_lock(&broker->groups->mu);
    broker->groups->creating = false;
    broker->groups->minimal_config =
        broker->groups->minimal_config || call->status == STI_E_UNSUPPORTED;
    broker->groups->create_us = sti_now_us(broker->host) + (ok ? 0 : GRP_RETRY_US);
    pthread_mutex_unlock(&broker->groups->mu);
    free(creation);
}

/* Fill in the settings of a new topic. @return their number */
static uint32_t creation_settings(struct creation *creation, const struct cat_image *image,
                                  int32_t replication)
{
    const char *storage = choose_storage(creation->broker);
    struct cat_setting all[SETTINGS] = {
        {.key = "storage", .value = storage},
        {.key = "retention.ms", .value = "-1"},
        {.key = "cleanup.policy", .value = "compact"},
        /* Segments are small, because a new coordinator replays at least one. */
        {.key = "segment.bytes", .value = "16777216"}};
    variable_settings(creation->broker, image, storage, replication,
                      &all[SETTINGS - SETTINGS_VARIABLE]);
    uint32_t count = 0;
    for (int i = 0; i < SETTINGS; i++) {
        if (all[i].value != NULL) {
            creation->entries[count] =
                (struct sti_config_entry){.key = all[i].key, .value = all[i].value};
            creation->rows[count] = &creation->entries[count];
            count++;
        }
    }
    return count;
}

void grp_create_topic(struct broker *broker)
{
    struct brk_groups *groups = broker->groups;
    struct creation *creation = NULL;
    pthread_mutex_lock(&groups->mu);
    if (!groups->creating && !groups->stopping && sti_now_us(broker->host) >= groups->create_us) {
        creation = calloc(1, sizeof *creation);
        groups->creating = creation != NULL;
    }
    bool minimal_config = groups->minimal_config;
    pthread_mutex_unlock(&groups->mu);
    if (creation == NULL) {
        return;
    }
    creation->broker = broker;
    const struct cat_image *image = cat_get(broker->catalog);
    int32_t replication = brk_topic_default_replication(broker, image);
    uint32_t count = creation_settings(creation, image, replication);
    cat_unref(image);
    creation->call =
        (struct sti_topic_change){.struct_size = sizeof creation->call,
                                  .flags = BRK_TOPIC_INTERNAL,
                                  .partitions = (int32_t)groups->conf->partitions,
                                  .replication = replication,
                                  .name = BRK_OFFSETS_TOPIC,
                                  .config = creation->rows,
                                  .config_count = minimal_config ? SETTINGS_MINIMAL : count,
                                  .done = created,
                                  .user = creation};
    /* Shutdown does not wait for this call: without a quorum it ends only when the metadata
     * closes. */
    brk_topic_create(broker, &creation->call);
}

/* ---- more replicas ------------------------------------------------------------------------- */

static void on_proposed(struct brk_proposal *commit, int status, const struct sti_err *err)
{
    struct broker *broker = commit->broker;
    if (status != STI_OK) {
        sti_log(broker->host, STI_LOG_DEBUG, "offsets_topic_unchanged", err->msg);
    }
    atomic_store(&broker->groups->proposing, false);
}

static int32_t brokers_up(const struct cat_image *image)
{
    int32_t count = 0;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct cat_node *node = image->nodes->rows[i];
        count += !node->fenced && !node->leaving && !node->controller_only;
    }
    return count;
}

/* The value that the topic itself has for a setting, or "". */
static const char *own_value(const struct cat_topic *topic, const char *key)
{
    bool own = false;
    const char *value = cat_setting(topic, key, &own);
    return own ? value : "";
}

/* Return the command that corrects the settings, or NULL if they are correct. */
static uint8_t *settings_command(struct broker *broker, const struct cat_image *image,
                                 const struct cat_topic *topic, size_t *len)
{
    struct cat_setting wanted[SETTINGS_VARIABLE];
    bool differs = false, minimal = own_value(topic, "cleanup.policy")[0] == '\0';
    variable_settings(broker, image, own_value(topic, "storage"), topic->replication, wanted);
    for (int i = 0; i < SETTINGS_VARIABLE; i++) {
        const char *value = wanted[i].value == NULL ? "" : wanted[i].value;
        differs = differs || strcmp(own_value(topic, wanted[i].key), value) != 0;
    }
    const struct cat_alter alter = {
        .id = topic->id, .settings = wanted, .setting_count = SETTINGS_VARIABLE};
    return differs && !minimal ? cat_encode_alter(&alter, len) : NULL;
}

/* Return the next metadata command: first more replicas, then their settings. NULL if none is
 * due. */
static uint8_t *next_command(struct broker *broker, const struct cat_image *image,
                             const struct cat_topic *topic, size_t *len)
{
    int32_t up = brokers_up(image);
    const struct cat_selection selection = {.topic = topic->name,
                                            .partition = -1,
                                            .replication = MIN(up, CAT_REPLICATION_DEFAULT),
                                            .excluded_node = -1};
    struct cat_plan plan;
    struct sti_err err;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        if (topic->partitions[i].target > 0) {
            return NULL; /* replicas are being moved */
        }
    }
    if (topic->replication < selection.replication) {
        uint8_t *command = cat_plan(image, &selection, &plan, &err) == STI_OK && plan.count > 0
                               ? cat_encode_reassign(plan.rows, plan.count, len)
                               : NULL;
        free(plan.rows);
        return command;
    }
    return settings_command(broker, image, topic, len);
}

/* Tell `streamit doctor` if the topic is in memory although this node has durable storage. */
static void report_storage(struct broker *broker, const struct cat_topic *topic)
{
    const struct brk_disk *disk = brk_disk_find(broker, own_value(topic, "storage"));
    bool in_memory = disk != NULL && !is_durable(disk) &&
                     is_durable(brk_disk_find(broker, choose_storage(broker)));
    broker->host->health(broker->host->ctx, "offsets_in_memory",
                         in_memory ? STI_HEALTH_ADVICE : STI_HEALTH_OK,
                         "the topic " BRK_OFFSETS_TOPIC " is in memory");
}

uint64_t grp_maintain_topic(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_groups *groups = broker->groups;
    uint64_t term;
    size_t len = 0;
    const struct cat_image *image = cat_get(broker->catalog);
    const struct cat_topic *topic = cat_find(image, BRK_OFFSETS_TOPIC);
    uint8_t *command =
        topic != NULL && brk_is_controller(broker, &term) && !atomic_load(&groups->proposing)
            ? next_command(broker, image, topic, &len)
            : NULL;
    if (topic != NULL) {
        report_storage(broker, topic);
    }
    cat_unref(image);
    if (command != NULL) {
        sti_log(broker->host, STI_LOG_INFO, "offsets_topic_replicated",
                "the topic for the offsets of consumer groups gets more replicas, or the "
                "settings for them");
        atomic_store(&groups->proposing, true);
        groups->proposal.done = on_proposed;
        brk_propose(broker, &groups->proposal, 0, command, len);
    }
    return sti_now_us(broker->host) + CHECK_US;
}
