/* claims.c -- guards the topics that hold the state of a plugin.
 *
 *     unclaimed --- ensure_topic, or a reservation ---> claimed --- an operator ---> released
 *                                                          ^------- ensure_topic -------'
 *
 * A claim names the plugin, and the value of each setting that it depends on (CATALOG_CLAIM). A
 * setting that has this value is stored in the topic, so that no new default changes it, and then
 * keeps it. One that differs, as in the topic of an outside registry, can still be altered. The
 * exception is append.mode=mirror: it may begin in an empty topic, and ends in the plugin's value.
 *
 * The checks run before a proposal, on an image that may be old. So an alteration names the claim
 * that it has seen, and the catalog checks a deletion again.
 *
 * A periodic task claims the reserved topics. On the controller it also adds replicas to all
 * claimed ones. It sleeps while there are neither.
 */
#include "broker/topics/claims.h"

#include <stdlib.h>
#include <string.h>

#include "broker/catalog/placement.h"
#include "broker/cluster/cluster.h"
#include "broker/cluster/space.h"
#include "broker/topics/admin.h"
#include "lib/base/xalloc.h"
#include "streamit/gateway.h"
#include "streamit/minmax.h"

enum { CHECK_US = 5000000, STARTING_US = 100000, KEY_SIZE = 96 };

/* The key of the setting that an entry of a claim is about; NULL for any other entry. */
static const char *guarded_key(const struct catalog_setting *entry)
{
    const size_t len = strlen(CATALOG_CLAIM_PREFIX);
    return strncmp(entry->key, CATALOG_CLAIM_PREFIX, len) == 0 ? entry->key + len : NULL;
}

static bool has_value(const struct broker *broker, const struct catalog_topic *topic,
                      const char *key, const char *value)
{
    const struct topic_config_defaults defaults = broker_topic_defaults(broker, topic);
    char text[TOPIC_CONFIG_VALUE_MAX + 1];

    topic_config_text(key, &defaults, topic, text, sizeof text);
    return strcmp(text, value) == 0;
}

static bool is_own(const struct catalog_topic *topic, const char *key)
{
    bool own = false;
    return catalog_setting(topic, key, &own) != NULL && own;
}

/* ---- refusals ------------------------------------------------------------------------------- */

static int refuse(const struct catalog_topic *topic, int status, const char *what, const char *verb,
                  struct sti_err *err)
{
    return sti_err_set(err, status,
                       "topic %.50s holds the state of the plugin %.30s, so %s cannot be %s. To "
                       "risk that state, first run `streamit topic release %.50s`",
                       topic->name, catalog_claimant(topic), what, verb, topic->name);
}

int broker_claim_check_deletion(struct broker *broker, const char *name, const char *what,
                                struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, name);

    int rc = catalog_claimant(topic) != NULL
                 ? refuse(topic, STI_E_PRECONDITION, what, "deleted", err)
                 : broker_topic_check_not_reserved(name, err);
    catalog_unref(image);
    return rc;
}

static bool is_mirrored(const struct broker *broker, const struct catalog_topic *topic)
{
    return has_value(broker, topic, TOPIC_CONFIG_APPEND_MODE, "mirror");
}

/* The key of a setting that `draft` takes away from the plugin, or NULL. */
static const char *lost_setting(const struct broker *broker, const struct catalog_topic *topic,
                                const struct catalog_topic *draft)
{
    for (uint32_t i = 0; i < topic->setting_count; i++) {
        const char *key = guarded_key(&topic->settings[i]), *value = topic->settings[i].value;
        if (key == NULL || topic_setting_find(key) == NULL) {
            continue;
        }

        bool is_mode = strcmp(key, TOPIC_CONFIG_APPEND_MODE) == 0;
        bool is_guarded =
            has_value(broker, topic, key, value) || (is_mode && is_mirrored(broker, topic));
        bool is_kept =
            has_value(broker, draft, key, value) || (is_mode && is_mirrored(broker, draft));
        bool is_reset = is_own(topic, key) && !is_own(draft, key);
        if (is_guarded && (is_reset || !is_kept)) {
            return key;
        }
    }
    return NULL;
}

/* True if this node has a replica of the partition that holds all acknowledged records. */
static bool is_in_sync_here(const struct broker *broker, const struct catalog_partition *p)
{
    for (uint32_t i = 0; i < p->replica_count; i++) {
        if (p->replicas[i] == broker->host->node->node_id) {
            return (p->isr >> i & 1) != 0;
        }
    }
    return false;
}

/* Fail unless a topic never had a record. A mirror would mix other state into the plugin's. */
static int empty_check(struct broker *broker, const struct catalog_topic *topic,
                       struct sti_err *err)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        struct broker_partition_snapshot local = {0};
        struct broker_partition *part;

        if (broker_lookup(broker, topic->name, topic->id, i, &part, err) == STI_OK) {
            local = broker_partition_snapshot(part);
            broker_partition_unref(part);
        }

        if (local.written_end > 0) {
            return refuse(topic, STI_E_INVALID_ARGUMENT, "a mirror's records", "added", err);
        }
        if (!local.readable || !is_in_sync_here(broker, &topic->partitions[i])) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "append.mode=mirror needs topic %.50s to be empty, which only a "
                               "node with an in-sync replica can check: send this to its leader",
                               topic->name);
        }
    }
    return STI_OK;
}

int broker_claim_check_alteration(struct broker *broker, struct sti_topic_change *call,
                                  const struct catalog_topic *topic,
                                  const struct catalog_topic *draft, struct sti_err *err)
{
    if (catalog_claimant(topic) == NULL) {
        return STI_OK;
    }
    if (call->partitions > topic->partition_count) {
        int rc = refuse(topic, STI_E_INVALID_ARGUMENT, "partitions", "added", err);
        return broker_topic_set_error_part(call, STI_TOPIC_PART_PARTITIONS, rc);
    }

    const char *storage = catalog_setting(draft, "storage", NULL);
    const char *mode = catalog_setting(topic, CATALOG_CLAIM_PREFIX TOPIC_CONFIG_APPEND_MODE, NULL);
    const char *key = lost_setting(broker, topic, draft);
    int rc = STI_OK;
    if (storage != NULL && !has_value(broker, topic, "storage", storage) &&
        broker_storage_is_volatile(broker, storage)) {
        rc = refuse(topic, STI_E_INVALID_ARGUMENT, "it", "moved to memory", err);
    } else if (key != NULL) {
        rc = refuse(topic, STI_E_INVALID_ARGUMENT, key, "changed", err);
    } else if (mode != NULL && has_value(broker, topic, TOPIC_CONFIG_APPEND_MODE, mode) &&
               !is_mirrored(broker, topic) && is_mirrored(broker, draft)) {
        rc = empty_check(broker, topic, err);
    }
    return broker_topic_set_error_part(call, STI_TOPIC_PART_CONFIG, rc);
}

/* ---- commands ------------------------------------------------------------------------------- */

/* Write the resets of all entries of a claim, and then its instance. @return their number */
static uint32_t claim_begin(const struct catalog_topic *topic, const char *instance,
                            struct catalog_setting *changes)
{
    uint32_t count = 0;

    for (uint32_t i = 0; i < topic->setting_count; i++) {
        if (guarded_key(&topic->settings[i]) != NULL) {
            changes[count++] = (struct catalog_setting){.key = topic->settings[i].key};
        }
    }
    changes[count] = (struct catalog_setting){CATALOG_CLAIM, instance};
    return count + 1;
}

uint8_t *broker_release_command(const struct catalog_topic *topic, size_t *len)
{
    struct catalog_setting *changes = xcalloc(topic->setting_count + 1, sizeof *changes);
    const struct catalog_alter alter = {
        .id = topic->id, .settings = changes, .setting_count = claim_begin(topic, "", changes)};

    uint8_t *command = xcheck(catalog_encode_alter(&alter, len));
    free(changes);
    return command;
}

static uint8_t *claim_encode(const struct broker *broker, const struct catalog_topic *topic,
                             const struct broker_claim *claim, size_t *len)
{
    const struct topic_config_defaults defaults = broker_topic_defaults(broker, topic);
    const uint32_t wanted = claim->setting_count;
    struct catalog_setting *changes =
        xcalloc(topic->setting_count + 1 + 2 * wanted, sizeof *changes);
    struct catalog_setting *seen = xcalloc(wanted + 1, sizeof *seen);
    struct {
        char key[KEY_SIZE], value[TOPIC_CONFIG_VALUE_MAX + 1];
    } *texts = xcalloc(wanted + 1, sizeof *texts);

    uint32_t count = claim_begin(topic, claim->instance, changes);
    bool differs = catalog_claimant(topic) == NULL || count != wanted + 1;

    for (uint32_t i = 0; i < wanted; i++) {
        const struct catalog_setting setting = {claim->settings[i].key, claim->settings[i].value};
        const struct catalog_topic draft = {
            .replication = topic->replication, .setting_count = 1, .settings = &setting};

        (void)snprintf(texts[i].key, KEY_SIZE, CATALOG_CLAIM_PREFIX "%s", setting.key);
        topic_config_text(setting.key, &defaults, &draft, texts[i].value, sizeof texts[i].value);
        changes[count++] = (struct catalog_setting){texts[i].key, texts[i].value};
        seen[i] = (struct catalog_setting){setting.key, catalog_setting(topic, setting.key, NULL)};

        const char *stored = catalog_setting(topic, texts[i].key, NULL);
        differs = differs || stored == NULL || strcmp(stored, texts[i].value) != 0;
        if (!is_own(topic, setting.key) && has_value(broker, topic, setting.key, texts[i].value)) {
            changes[count++] = (struct catalog_setting){setting.key, texts[i].value};
            differs = true;
        }
    }
    seen[wanted] =
        (struct catalog_setting){CATALOG_CLAIM, catalog_setting(topic, CATALOG_CLAIM, NULL)};

    /* The command is refused if the topic has changed since this image. */
    const struct catalog_alter alter = {.id = topic->id,
                                        .settings = changes,
                                        .setting_count = count,
                                        .expected = seen,
                                        .expected_count = wanted + 1,
                                        .paid_partitions = topic->partition_count};
    uint8_t *command = differs ? xcheck(catalog_encode_alter(&alter, len)) : NULL;

    free(changes);
    free(seen);
    free(texts);
    return command;
}

/* @param instance  NULL: any */
static const struct broker_claim *reservation_find(struct broker_claims *claims, const char *name,
                                                   const char *instance)
{
    STI_ASSERT_LOCKED(&claims->mu);
    LIST_FOR_EACH (claim, &claims->reservations, struct broker_claim, node) {
        if (strcmp(claim->name, name) == 0 &&
            (instance == NULL || strcmp(claim->instance, instance) == 0)) {
            return claim;
        }
    }
    return NULL;
}

uint8_t *broker_claim_command(struct broker *broker, const struct catalog_topic *topic,
                              const struct broker_claim *claim, size_t *len)
{
    struct broker_claims *claims = &broker->topics->claims;
    const char *claimant = catalog_claimant(topic);
    if (claimant != NULL && strcmp(claimant, claim->instance) != 0) {
        return NULL;
    }

    pthread_mutex_lock(&claims->mu);
    const struct broker_claim *reserved = reservation_find(claims, claim->name, claim->instance);
    uint8_t *command = claim_encode(broker, topic, reserved != NULL ? reserved : claim, len);
    pthread_mutex_unlock(&claims->mu);
    return command;
}

static int32_t brokers_up(const struct catalog_image *image)
{
    int32_t count = 0;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        count += !node->fenced && !node->leaving && !node->controller_only;
    }
    return count;
}

uint8_t *broker_more_replicas_command(struct broker *broker, const struct catalog_image *image,
                                      const struct catalog_topic *topic, size_t *len)
{
    int32_t up = brokers_up(image);
    struct catalog_selection selection = {.topic = topic->name,
                                          .partition = -1,
                                          .replication = MIN(up, CATALOG_REPLICATION_DEFAULT),
                                          .excluded_node = -1};
    struct catalog_plan plan;
    struct sti_err err;

    if (topic->replication >= selection.replication || catalog_is_moving(topic)) {
        return NULL;
    }

    /* These logs are small, so it is enough to avoid the disks that are nearly full. */
    selection.space = broker_space_get(broker, BROKER_SPACE_DISKS);
    uint8_t *command = catalog_plan(image, &selection, &plan, &err) == STI_OK && plan.count > 0
                           ? catalog_encode_reassign(plan.moves, plan.count, len)
                           : NULL;
    broker_space_unref(selection.space);
    free(plan.moves);
    return command;
}

/* ---- the periodic task ---------------------------------------------------------------------- */

static void schedule(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->topics->claims.task, sti_now_us(broker->host));
}

static void on_proposed(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker *broker = proposal->broker;

    atomic_store(&broker->topics->claims.proposing, false);
    if (status == STI_OK || status == STI_E_STALE_EPOCH) {
        schedule(broker);
    } else {
        sti_log(broker->host, STI_LOG_DEBUG, "internal_topic_unchanged", err->msg);
    }
}

/* The command for a reserved topic that has never been claimed, or NULL. */
static uint8_t *next_claim(struct broker *broker, const struct catalog_image *image, size_t *len)
{
    struct broker_claims *claims = &broker->topics->claims;
    uint8_t *command = NULL;

    pthread_mutex_lock(&claims->mu);
    LIST_FOR_EACH (claim, &claims->reservations, struct broker_claim, node) {
        const struct catalog_topic *topic = catalog_find(image, claim->name);
        if (topic != NULL && catalog_setting(topic, CATALOG_CLAIM, NULL) == NULL &&
            (claim->partitions == 0 || claim->partitions == topic->partition_count)) {
            command = claim_encode(broker, topic, claim, len);
            break;
        }
    }
    pthread_mutex_unlock(&claims->mu);
    return command;
}

/* The command for a claimed topic that lacks replicas, or NULL.
 * @param has_claims  set if any topic is claimed */
static uint8_t *next_growth(struct broker *broker, const struct catalog_image *image,
                            bool *has_claims, size_t *len)
{
    struct catalog_cursor at = {0};
    uint64_t term;
    bool is_controller = broker_is_controller(broker, &term);

    for (const struct catalog_topic *topic; (topic = catalog_next(image, &at)) != NULL;) {
        if (catalog_claimant(topic) == NULL) {
            continue;
        }

        *has_claims = true;
        uint8_t *command =
            is_controller ? broker_more_replicas_command(broker, image, topic, len) : NULL;
        if (command != NULL) {
            sti_log(broker->host, STI_LOG_INFO, "internal_topic_replicated",
                    "the topic of a plugin gets more replicas", STI_F_STR("topic", topic->name));
            return command;
        }
    }
    return NULL;
}

static uint64_t maintain(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_claims *claims = &broker->topics->claims;
    uint64_t now_us = sti_now_us(broker->host);
    bool has_claims = false;
    size_t len = 0;

    if (broker_node_check_serving(broker, NULL) != STI_OK || atomic_load(&claims->proposing)) {
        return now_us + STARTING_US;
    }

    pthread_mutex_lock(&broker->admin_mu); /* the change that has scheduled this run is published */
    const struct catalog_image *image = catalog_get(broker->catalog);
    pthread_mutex_unlock(&broker->admin_mu);

    uint8_t *command = next_claim(broker, image, &len);
    if (command == NULL && broker->clustered) {
        command = next_growth(broker, image, &has_claims, &len);
    }
    catalog_unref(image);

    if (command != NULL) {
        atomic_store(&claims->proposing, true);
        claims->proposal.done = on_proposed;
        broker_propose(broker, &claims->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
    }
    return command != NULL || has_claims ? now_us + CHECK_US : BROKER_NEVER;
}

/* ---- reservations --------------------------------------------------------------------------- */

void broker_claim_reserve(struct broker *broker, struct broker_claim *claim)
{
    struct broker_claims *claims = &broker->topics->claims;

    pthread_mutex_lock(&claims->mu);
    list_push_front(&claims->reservations, &claim->node);
    pthread_mutex_unlock(&claims->mu);
    schedule(broker);
}

void broker_claim_unreserve(struct broker *broker, struct broker_claim *claim)
{
    pthread_mutex_lock(&broker->topics->claims.mu);
    list_remove(&claim->node);
    pthread_mutex_unlock(&broker->topics->claims.mu);
}

bool broker_claim_is_reserved(struct broker *broker, const char *name)
{
    struct broker_claims *claims = &broker->topics->claims;

    pthread_mutex_lock(&claims->mu);
    bool is_reserved = reservation_find(claims, name, NULL) != NULL;
    pthread_mutex_unlock(&claims->mu);
    return is_reserved ||
           strncmp(name, STI_PLUGIN_TOPIC_PREFIX, strlen(STI_PLUGIN_TOPIC_PREFIX)) == 0;
}

void broker_claims_note(struct broker *broker, const struct catalog_topic *topic)
{
    if (catalog_claimant(topic) != NULL || broker_claim_is_reserved(broker, topic->name)) {
        schedule(broker);
    }
}

void broker_claims_init(struct broker *broker)
{
    pthread_mutex_init(&broker->topics->claims.mu, NULL);
    broker_periodic_task_init(&broker->topics->claims.task, broker->host, maintain, broker);
}

void broker_claims_fini(struct broker *broker)
{
    broker_periodic_task_fini(&broker->topics->claims.task);
    pthread_mutex_destroy(&broker->topics->claims.mu);
}
