/* offsets_topic.c -- creates the offsets topic on first use, and raises its replication.
 *
 * The topic gets three replicas once there are three nodes: at creation, or later from the
 * controller. A single replica is synced before a commit is acknowledged. The topic has explicit
 * settings, so the defaults for other topics do not apply. A storage engine that refuses some of
 * them gets only the last one.
 */
#include "broker/cluster/cluster.h"
#include "broker/groups/shard.h"
#include "broker/topics/admin.h"

#include <stdlib.h>
#include <string.h>

enum { REPLICAS = 3, SETTINGS = 5, CHECK_US = 5000000 };

/* The first two settings depend on the replication. Every storage engine supports the last one. */
static const struct sti_config_entry unreplicated[SETTINGS] = {
    {.key = "flush.policy", .value = "commit"},
    {.key = "min.insync.replicas", .value = "1"},
    {.key = "cleanup.policy", .value = "compact"},
    /* Segments are small, because a new coordinator replays at least one. */
    {.key = "segment.bytes", .value = "16777216"},
    {.key = "retention.ms", .value = "-1"}};
static const struct cat_setting replicated[] = {{.key = "flush.policy", .value = "onroll"},
                                                {.key = "min.insync.replicas", .value = "2"}};

struct creation {
    struct sti_topic_change call;
    struct broker *broker;
    struct sti_config_entry entries[SETTINGS];
    const struct sti_config_entry *rows[SETTINGS];
};

static void created(struct sti_topic_change *call)
{
    struct creation *creation = call->user;
    struct broker *broker = creation->broker;
    bool ok = call->status == STI_OK || call->status == STI_E_ALREADY_EXISTS;
    sti_log(broker->host, ok ? STI_LOG_INFO : STI_LOG_ERROR,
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

/* The number of nodes that can hold replicas; 1 on a standalone node. */
static int32_t nodes_up(const struct cat_image *image)
{
    int32_t count = 0;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct cat_node *node = image->nodes->rows[i];
        count += !node->fenced && !node->leaving && !node->controller_only;
    }
    return count == 0 ? 1 : count;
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
    const struct cat_image *image = cat_get(broker->catalog);
    bool replicate = nodes_up(image) >= REPLICAS;
    cat_unref(image);
    creation->broker = broker;
    for (int i = 0; i < SETTINGS; i++) {
        creation->entries[i] = unreplicated[i];
        creation->rows[i] = &creation->entries[i];
    }
    for (int i = 0; replicate && i < 2; i++) {
        creation->entries[i].value = replicated[i].value;
    }
    creation->call = (struct sti_topic_change){
        .struct_size = sizeof creation->call,
        .flags = BRK_TOPIC_INTERNAL,
        .partitions = (int32_t)groups->conf->partitions,
        .replication = replicate ? REPLICAS : 1,
        .name = BRK_OFFSETS_TOPIC,
        .config = minimal_config ? &creation->rows[SETTINGS - 1] : creation->rows,
        .config_count = minimal_config ? 1 : SETTINGS,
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

/* Return the next metadata command: first more replicas, then their settings. NULL if none is
 * due. */
static uint8_t *next_command(const struct cat_image *image, const struct cat_topic *topic,
                             size_t *len)
{
    const struct cat_selection selection = {
        .topic = topic->name, .partition = -1, .replication = REPLICAS, .excluded_node = -1};
    struct cat_plan plan;
    struct sti_err err;
    bool moving = false, synced = false;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        moving = moving || topic->partitions[i].target > 0;
    }
    for (uint32_t i = 0; i < topic->setting_count; i++) {
        synced = synced || (strcmp(topic->settings[i].key, unreplicated[0].key) == 0 &&
                            strcmp(topic->settings[i].value, unreplicated[0].value) == 0);
    }
    if (moving || nodes_up(image) < REPLICAS) {
        return NULL;
    }
    if (topic->replication < REPLICAS) {
        uint8_t *command = cat_plan(image, &selection, &plan, &err) == STI_OK && plan.count > 0
                               ? cat_encode_reassign(plan.rows, plan.count, len)
                               : NULL;
        free(plan.rows);
        return command;
    }
    const struct cat_alter alter = {.id = topic->id, .settings = replicated, .setting_count = 2};
    return synced ? cat_encode_alter(&alter, len) : NULL;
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
            ? next_command(image, topic, &len)
            : NULL;
    cat_unref(image);
    if (command != NULL) {
        sti_log(broker->host, STI_LOG_INFO, "offsets_topic_replicated",
                "the topic for the offsets of consumer groups gets three replicas, and its "
                "settings for them");
        atomic_store(&groups->proposing, true);
        groups->proposal.done = on_proposed;
        brk_propose(broker, &groups->proposal, 0, command, len);
    }
    return sti_now_us(broker->host) + CHECK_US;
}
