/* catalog.c -- dispatches commands, applies those about topics, and writes and reads snapshots. */
#include <stdckdint.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/internal.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* Version 1 was never released. The message is short, because the path of the file precedes it. */
#define OLD_FORMAT                                                                                 \
    "written by an earlier development build, and cannot be read: use a new data folder, or see "  \
    "\"Upgrade\" in the operators' guide"

/* ---- building blocks ------------------------------------------------------------------------ */

/* Set the ISR and leader of the new partitions, starting at `from`. They have no records, so every
 * node that is up is in sync. Without registered nodes, the node is standalone. */
static void draft_elect(const struct catalog_image *image, struct catalog_topic *draft,
                        int32_t from)
{
    struct catalog_partition *all = (struct catalog_partition *)(uintptr_t)draft->partitions;

    for (int32_t i = from; i < draft->partition_count; i++) {
        const struct catalog_rules rules = catalog_rules_of(draft, &all[i]);
        all[i].min_insync = rules.min_insync;

        if (image->nodes == NULL) {
            continue;
        }

        for (int r = 0; r < (int)all[i].replica_count; r++) {
            if (!catalog_node_is_up(image, all[i].replicas[r])) {
                catalog_demote(image, &all[i], &rules, r,
                               STREAMIT__INTERNAL__REPLICA_STATE__BEHIND);
            }
        }

        catalog_elect_leader(image, &all[i], -1);
        catalog_finish_change(image, draft, &all[i]);
    }
}

/* Give a draft its own array of settings, and apply `changes` to it. Returns the array, which the
 * caller frees. */
static struct catalog_setting *draft_settings(struct catalog_topic *draft,
                                              Streamit__Internal__Setting *const *changes,
                                              size_t count)
{
    struct catalog_setting *all = xcalloc(draft->setting_count + count, sizeof *all);
    uint32_t have = draft->setting_count;

    if (have > 0) {
        memcpy(all, draft->settings, have * sizeof *all);
    }

    for (size_t c = 0; c < count; c++) {
        uint32_t i = 0;
        while (i < have && strcmp(all[i].key, changes[c]->key) != 0) {
            i++;
        }

        if (!changes[c]->reset) {
            if (i == have) {
                have++;
            }
            all[i] = (struct catalog_setting){.key = changes[c]->key, .value = changes[c]->value};
        } else if (i < have) {
            all[i] = all[--have];
        }
    }

    draft->settings = all;
    draft->setting_count = have;
    return all;
}

/* ---- commands: each returns its verdict ----------------------------------------------------- */

/* True if the ID belongs to an existing topic or to a recently deleted one. */
static bool id_is_used(const struct catalog_image *image, const uint8_t id[16])
{
    if (catalog_find_id(image, id) != NULL) {
        return true;
    }

    /* A node that was down may still have the files of a deleted topic. */
    for (uint32_t i = 0; image->deleted != NULL && i < image->deleted->count; i++) {
        if (memcmp(image->deleted->slots[i].topic->id, id, 16) == 0) {
            return true;
        }
    }
    return false;
}

/* Check that the chosen nodes are still registered; they may have been removed since. */
static int replicas_check(const struct catalog_image *image, const int32_t *replicas, size_t count,
                          struct sti_err *err)
{
    for (size_t i = 0; image->nodes != NULL && i < count; i++) {
        if (catalog_node(image, replicas[i]) == NULL) {
            return sti_err_set(err, STI_E_PRECONDITION, "node %d was removed meanwhile; try again",
                               replicas[i]);
        }
    }
    return STI_OK;
}

/* Check the limits that a command carries. `m` may be NULL. */
static int limits_check(const struct catalog_image *image, const Streamit__Internal__TopicLimits *m,
                        const char *name, const char *owner, uint32_t topics, int32_t partitions,
                        struct sti_err *err)
{
    if (m == NULL) {
        return STI_OK;
    }

    const struct catalog_limits limits = {.topics = m->topics,
                                          .partitions = m->partitions,
                                          .topics_per_client = m->topics_per_client,
                                          .partitions_per_client = m->partitions_per_client};
    return catalog_check_limits(image, &limits, name, owner, topics, (uint32_t)partitions, err);
}

/* Add the topic of a creation whose names and counts were checked. */
static int topic_add(struct catalog_image *next, const Streamit__Internal__CreateTopic *c,
                     struct sti_err *err)
{
    struct catalog_topic draft = {.replication = c->replication,
                                  .altered = next->index,
                                  .defaults = next->defaults,
                                  .name = c->name,
                                  .owner = c->owner,
                                  .adopted_folders = c->taken,
                                  .sources = c->sources};
    struct catalog_remote *remotes = NULL;

    memcpy(draft.id, c->topic_id.data, sizeof draft.id);
    struct catalog_partition *partitions =
        catalog_draft_partitions(&draft, c->partitions, c->replicas, next->index);
    struct catalog_setting *settings = draft_settings(&draft, c->settings, c->n_settings);

    int rc = catalog_check_tiering(next, &draft, err);
    if (rc != STI_OK) {
        goto done;
    }
    rc = catalog_check_restore(next, c->sources, c->taken, err);
    if (rc != STI_OK) {
        goto done;
    }

    /* A restored topic continues its remote logs, and so also their leader epochs. */
    catalog_draft_remotes(next, &draft, 0, &remotes);
    for (size_t i = 0; i < c->n_remotes && remotes != NULL; i++) {
        remotes[i] = catalog_remote_of(c->remotes[i]);
        partitions[i].leader_epoch = remotes[i].epoch;
    }

    draft_elect(next, &draft, 0);
    catalog_image_put(next, NULL, &draft);

done:
    free(partitions);
    free(settings);
    free(remotes);
    return rc;
}

static int apply_create(struct catalog_image *next, const Streamit__Internal__CreateTopic *c,
                        struct sti_err *err)
{
    bool valid_counts =
        c->partitions >= 1 && c->replication >= 1 && c->replication <= CATALOG_REPLICATION_MAX;
    bool valid_lists = c->n_remotes <= (size_t)c->partitions &&
                       c->n_replicas == (size_t)c->partitions * (size_t)c->replication;
    if (c->topic_id.len != 16 || !valid_counts || !valid_lists) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "topic %s: malformed creation", c->name);
    }

    const struct catalog_topic *other = catalog_find(next, c->name);
    if (other != NULL && memcmp(other->id, c->topic_id.data, 16) == 0) {
        return STI_OK; /* this command is a repeat */
    }
    if (other != NULL) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS, "topic %s already exists", c->name);
    }

    if (id_is_used(next, c->topic_id.data)) {
        return sti_err_set(err, STI_E_ALREADY_EXISTS,
                           "topic %s: its id belongs to another topic, or to one that was deleted",
                           c->name);
    }

    int rc = replicas_check(next, c->replicas, c->n_replicas, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = limits_check(next, c->limits, c->name, c->owner, 1, c->partitions, err);
    if (rc != STI_OK) {
        return rc;
    }

    return topic_add(next, c, err);
}

static int unknown_topic(struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "the topic was deleted in the meantime");
}

/* True if the replicas of `draft` sync their records, and those of `topic` may not have. */
static bool begins_syncs(const struct catalog_image *image, const struct catalog_topic *topic,
                         const struct catalog_topic *draft, bool stays_durable)
{
    bool default_syncs = catalog_default_syncs(image);
    if (!catalog_replicas_sync(draft, default_syncs)) {
        return false;
    }
    if (!catalog_replicas_sync(topic, default_syncs)) {
        return true;
    }

    /* The default yields on storage that cannot sync, and only the command says which storage
     * can. */
    const char *from = catalog_setting(topic, "storage", NULL);
    const char *to = catalog_setting(draft, "storage", NULL);
    bool moves = from == NULL || to == NULL ? from != to : strcmp(from, to) != 0;
    return moves && !stays_durable && !catalog_syncs_commits(topic);
}

/* Update the partitions of a draft, whose settings may differ from those of `topic`. */
static void draft_reapply_rules(const struct catalog_image *image,
                                const struct catalog_topic *topic, struct catalog_topic *draft,
                                bool stays_durable)
{
    struct catalog_partition *all = (struct catalog_partition *)(uintptr_t)draft->partitions;
    bool begins = begins_syncs(image, topic, draft, stays_durable);
    bool takes_reports = catalog_level_finalized(image, CATALOG_LEVEL_DEFAULT_SYNCS);
    bool bans_unclean = catalog_allows_unclean(topic) && !catalog_allows_unclean(draft);

    for (int32_t i = 0; i < draft->partition_count; i++) {
        const struct catalog_partition previous = all[i];
        bool is_marked = begins && i < topic->partition_count;
        if (is_marked) {
            /* The records that were acknowledged so far may be only in the page cache. */
            all[i].unsynced = catalog_replica_mask(all[i].replica_count);
        }

        if (image->nodes != NULL) {
            catalog_elect_leader(image, &all[i], -1);
            catalog_finish_change(image, draft, &all[i]);
        } else {
            all[i].min_insync = catalog_min_insync_of(draft, &all[i]);
        }

        /* A new partition epoch rejects an unclean election that was proposed before the ban, and
         * the report of a sync from before the mark. */
        bool needs_epoch = (previous.leader < 0 && bans_unclean) || (is_marked && takes_reports);
        if (needs_epoch || catalog_partition_differs(&previous, &all[i])) {
            all[i].epoch++;
        }
    }
}

/* Alter a topic, and add `more` partitions. An empty command only applies new cluster defaults.
 * @return STI_OK, or an error of catalog_check_tiering */
static int topic_alter(struct catalog_image *next, const struct catalog_topic *topic,
                       const Streamit__Internal__AlterTopic *c, int32_t more, struct sti_err *err)
{
    struct catalog_topic draft = *topic;
    struct catalog_remote *remotes = NULL;

    draft.altered = next->index;
    draft.defaults = next->defaults;
    struct catalog_partition *partitions =
        catalog_draft_partitions(&draft, more, c->replicas, next->index);
    struct catalog_setting *settings = draft_settings(&draft, c->settings, c->n_settings);

    int rc = catalog_check_tiering(next, &draft, err);
    if (rc == STI_OK) {
        draft_elect(next, &draft, topic->partition_count);
        draft_reapply_rules(next, topic, &draft, c->stays_durable);
        catalog_draft_remotes(next, &draft, topic->partition_count, &remotes);
        catalog_image_put(next, topic, &draft);
    }

    free(partitions);
    free(settings);
    free(remotes);
    return rc;
}

/* Check that the settings from which a command was computed have not changed. `topic` may be
 * NULL. */
static int expected_check(const struct catalog_topic *topic,
                          const Streamit__Internal__AlterTopic *c, struct sti_err *err)
{
    for (size_t i = 0; i < c->n_expected; i++) {
        const Streamit__Internal__Setting *expected = c->expected[i];
        const char *value = catalog_setting(topic, expected->key, NULL);

        /* Here `reset` means that the setting had no value. */
        bool unchanged;
        if (expected->reset) {
            unchanged = value == NULL;
        } else {
            unchanged = value != NULL && strcmp(value, expected->value) == 0;
        }
        if (!unchanged) {
            return sti_err_set(err, STI_E_STALE_EPOCH, "%.80s was changed by another client",
                               expected->key);
        }
    }
    return STI_OK;
}

static int apply_alter(struct catalog_image *next, const Streamit__Internal__AlterTopic *c,
                       struct sti_err *err)
{
    const struct catalog_topic *topic = catalog_find_id_bytes(next, &c->topic_id);
    if (topic == NULL) {
        return unknown_topic(err);
    }

    /* A count of 0 keeps the partitions as they are. */
    if (c->partitions != 0 && c->partitions < topic->partition_count) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "topic %s has %d partition%s, which cannot become %d: partitions can only be added",
            topic->name, topic->partition_count, topic->partition_count == 1 ? "" : "s",
            c->partitions);
    }

    /* The replicas were placed for the counts that the topic had at the time of the proposal. */
    int32_t more = c->partitions == 0 ? 0 : c->partitions - topic->partition_count;
    if (c->n_replicas != (size_t)more * (size_t)topic->replication) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "topic %s was changed by another client; try again", topic->name);
    }

    /* An alteration visits all partitions, including those that were added since its proposal. */
    if (c->paid_partitions != 0 && topic->partition_count > c->paid_partitions) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "topic %s has got more partitions", topic->name);
    }

    int rc = replicas_check(next, c->replicas, c->n_replicas, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = expected_check(topic, c, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (more > 0) {
        rc = limits_check(next, c->limits, topic->name, topic->owner, 0, more, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return topic_alter(next, topic, c, more, err);
}

/* Change the cluster's default settings. */
static void defaults_alter(struct catalog_image *next, Streamit__Internal__Setting *const *changes,
                           size_t count)
{
    struct catalog_topic draft = {.name = ""};
    if (next->defaults != NULL) {
        draft = *next->defaults;
    }

    struct catalog_setting *settings = draft_settings(&draft, changes, count);
    catalog_image_defaults(next, &draft);
    free(settings);
}

static int apply_defaults(const struct catalog_image *image, struct catalog_image *next,
                          const Streamit__Internal__AlterTopic *c, struct sti_err *err)
{
    const Streamit__Internal__AlterTopic none = STREAMIT__INTERNAL__ALTER_TOPIC__INIT;
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    int rc = expected_check(next->defaults, c, err);
    if (rc != STI_OK) {
        return rc;
    }

    defaults_alter(next, c->settings, c->n_settings);

    /* Every topic points to the defaults, and its elections may depend on them. */
    while ((topic = catalog_next(image, &at)) != NULL) {
        (void)topic_alter(next, topic, &none, 0, err);
    }
    return STI_OK;
}

static int apply_delete(struct catalog_image *next, const Streamit__Internal__DeleteTopic *c,
                        struct sti_err *err)
{
    const struct catalog_topic *topic = catalog_find_id_bytes(next, &c->topic_id);
    if (topic == NULL) {
        return unknown_topic(err);
    }

    if (catalog_claimant(topic) != NULL && catalog_level_finalized(next, CATALOG_LEVEL_CLAIMS)) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "topic %.100s was claimed by the plugin %.60s in the meantime",
                           topic->name, catalog_claimant(topic));
    }

    struct catalog_topic draft = *topic;
    draft.deleted = next->index;
    draft.defaults = NULL; /* the defaults may be freed before the deleted topic is */

    catalog_remote_drop(next, &draft);
    catalog_image_put(next, topic, NULL);
    catalog_image_add_deleted(next, &draft);
    return STI_OK;
}

static bool bump_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                        struct catalog_partition *p)
{
    const Streamit__Internal__RaiseEpochs *c = ctx;
    (void)image;
    (void)topic;

    int32_t by = 0;
    if (c->recovered_by > 0) {
        /* Skip the epochs that the lost metadata may have used. */
        by = c->recovered_by;
        p->dropped_nodes = 0; /* it may also have given these nodes a replica again */
    } else if (p->leader == c->leader) {
        by = 1;
    }

    p->leader_epoch = MIN(p->leader_epoch, INT32_MAX - by) + by;
    return false;
}

static void apply_epoch_bump(const struct catalog_image *image, struct catalog_image *next,
                             Streamit__Internal__RaiseEpochs *c)
{
    /* A command that lists no topics is about all of them. */
    if (c->n_topic_ids == 0) {
        catalog_change_all(image, next, bump_change, c);
        if (c->recovered_by > 0) {
            next->recovered = catalog_level_finalized(image, CATALOG_LEVEL_COMPARE_LOGS);
        }
        return;
    }

    for (size_t i = 0; i < c->n_topic_ids; i++) {
        const struct catalog_topic *topic = catalog_find_id_bytes(next, &c->topic_ids[i]);
        if (topic != NULL) {
            catalog_change_topic(next, topic, -1, bump_change, c);
        }
    }
}

static int apply_producer_ids(struct catalog_image *next,
                              const Streamit__Internal__TakeProducerIds *c, struct sti_err *err)
{
    /* Two nodes may propose the same block. The first command gets it. */
    if (c->first < next->next_producer_id) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "producer ids are free from %lld on, not from %lld; try again",
                           (long long)next->next_producer_id, (long long)c->first);
    }

    int64_t end;
    if (c->count < 1 || ckd_add(&end, c->first, c->count)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a block of %d producer ids", c->count);
    }

    next->next_producer_id = end;
    return STI_OK;
}

static int apply(const struct catalog_image *image, struct catalog_image *next,
                 const Streamit__Internal__Command *c, struct sti_err *err)
{
    switch (c->command_case) {
    case STREAMIT__INTERNAL__COMMAND__COMMAND_CREATE_TOPIC:
        return apply_create(next, c->create_topic, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_ALTER_TOPIC:
        return apply_alter(next, c->alter_topic, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_ALTER_DEFAULTS:
        return apply_defaults(image, next, c->alter_defaults, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_DELETE_TOPIC:
        return apply_delete(next, c->delete_topic, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_RAISE_EPOCHS:
        apply_epoch_bump(image, next, c->raise_epochs);
        return STI_OK;
    case STREAMIT__INTERNAL__COMMAND__COMMAND_TAKE_PRODUCER_IDS:
        return apply_producer_ids(next, c->take_producer_ids, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_CHANGE_ISR:
        return catalog_apply_isr(image, next, c->change_isr, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_REPORT_REPLICA:
        return catalog_apply_report(image, next, c->report_replica, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_REPORT_SYNCED:
        return catalog_apply_synced(image, next, c->report_synced, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_REGISTER_NODE:
        return catalog_apply_register(image, next, c->register_node, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_CHANGE_NODE:
        return catalog_apply_node(image, next, c->change_node, c->term != 0, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_ELECT:
        return catalog_apply_elect(image, next, c->elect, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_REASSIGN:
        return catalog_apply_reassign(image, next, c->reassign, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_FINALIZE_LEVEL:
        return catalog_apply_level(next, c->finalize_level, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_CHANGE_ACCESS:
        return catalog_apply_access(next, c->change_access, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_COMMIT_REMOTE:
        return catalog_apply_commit(next, c->commit_remote, err);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_CHANGE_STORE:
        return catalog_apply_store(next, c->change_store);
    case STREAMIT__INTERNAL__COMMAND__COMMAND_ALTER_GROUP:
        return catalog_apply_group(next, c->alter_group, CATALOG_FROM_COMMAND, err);
    default: /* catalog_apply has rejected unknown commands */
        return STI_OK;
    }
}

uint32_t catalog_level(void)
{
#if STREAMIT_FAULTS
    const char *override = getenv("STREAMIT_FEATURE_LEVEL");
    if (override != NULL) {
        return (uint32_t)strtoul(override, NULL, 10);
    }
#endif
    return CATALOG_LEVEL;
}

/* Fail if this release does not support the cluster's finalized feature level. */
static int level_check(uint32_t level, struct sti_err *err)
{
    if (level > catalog_level()) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "the cluster uses feature level %u, but this version supports only "
                           "levels up to %u: upgrade StreamIt",
                           level, catalog_level());
    }
    return STI_OK;
}

int catalog_apply(const struct catalog_image *image, uint64_t index, const void *command,
                  size_t len, struct catalog_image **out, int *verdict, struct sti_err *err)
{
    int rc = STI_OK;

    *out = NULL;
    *verdict = STI_OK;

    Streamit__Internal__Command *c = streamit__internal__command__unpack(NULL, len, command);
    if (c == NULL) {
        return sti_err_set(err, STI_E_DATA_LOSS, "a cluster command of %zu bytes cannot be decoded",
                           len);
    }

    /* A refusal that every node reaches is a verdict, and still yields an image. What only this
     * release cannot apply is an error: skipping it would make the nodes differ. */
    struct catalog_image *next = catalog_image_copy(image, index);
    if (c->version < CATALOG_LEVEL_FIRST) {
        rc = sti_err_set(err, STI_E_UNSUPPORTED, OLD_FORMAT);
    } else if (c->version > next->level) { /* even if this node does not know the command */
        *verdict = sti_err_set(
            err, STI_E_UNSUPPORTED,
            "this needs feature level %u, but the cluster uses %u: finalize the upgrade first",
            c->version, next->level);
    } else if (c->command_case == STREAMIT__INTERNAL__COMMAND__COMMAND__NOT_SET) {
        rc = sti_err_set(err, STI_E_UNSUPPORTED,
                         "this version does not support a cluster command of feature level %u: "
                         "upgrade StreamIt",
                         c->version);
    } else if (c->term != 0 && c->term < next->term) {
        *verdict = sti_err_set(
            err, STI_E_NOT_CONTROLLER,
            "the controller of term %llu made this change, but one of term %llu has taken over",
            (unsigned long long)c->term, (unsigned long long)next->term);
    } else {
        next->term = MAX(next->term, c->term);
        *verdict = apply(image, next, c, err);
        catalog_begin_default_syncs(image, next);

        /* The command itself may have raised the level. */
        rc = level_check(next->level, err);
    }

    streamit__internal__command__free_unpacked(c, NULL);
    if (rc == STI_OK) {
        *out = next;
    } else {
        free(next); /* its own blocks leak, but the error is fatal */
    }

    return rc;
}

/* ---- snapshots ------------------------------------------------------------------------------ */

static int no_memory(struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "cluster state: out of memory");
}

/* Write one part of a snapshot. Protobuf merges concatenated messages when it decodes them, so a
 * snapshot can be written in parts, with memory for one topic at a time. */
static int piece_write(const Streamit__Internal__Snapshot *piece,
                       const struct sti_metadata_sink *sink, struct sti_err *err)
{
    size_t len;
    uint8_t *data = catalog_pack(&piece->base, &len);
    if (data == NULL) {
        return no_memory(err);
    }

    int rc = sink->write(sink->ctx, data, len, err);
    free(data);
    return rc;
}

static int topic_write(const struct catalog_topic *topic, const struct sti_metadata_sink *sink,
                       struct sti_err *err)
{
    Streamit__Internal__Snapshot piece = STREAMIT__INTERNAL__SNAPSHOT__INIT;
    Streamit__Internal__Topic m = STREAMIT__INTERNAL__TOPIC__INIT;
    Streamit__Internal__Topic *element = &m;

    piece.n_topics = 1;
    piece.topics = &element;
    m.name = (char *)(uintptr_t)topic->name;
    m.owner = (char *)(uintptr_t)topic->owner;
    m.topic_id = (ProtobufCBinaryData){.len = 16, .data = (uint8_t *)(uintptr_t)topic->id};
    m.replication = topic->replication;
    m.deleted = topic->deleted;
    m.n_settings = topic->setting_count;
    m.settings = catalog_settings_to_proto(topic->settings, m.n_settings);
    m.n_partitions = (size_t)topic->partition_count;
    m.partitions = catalog_alloc_repeated(m.n_partitions, sizeof **m.partitions);
    m.n_remotes = topic->remotes == NULL ? 0 : m.n_partitions;
    m.remotes = catalog_remotes_to_proto(topic->remotes, m.n_remotes);
    m.remote_generation = topic->remote_generation;
    m.taken = (char *)(uintptr_t)topic->adopted_folders;
    m.sources = (char *)(uintptr_t)topic->sources;

    int rc;
    if (m.settings == NULL || m.partitions == NULL || m.remotes == NULL) {
        rc = no_memory(err);
        goto done;
    }

    /* The ISR and the loss epoch are stored so that their usual values are 0, which protobuf leaves
     * out. */
    for (size_t i = 0; i < m.n_partitions; i++) {
        const struct catalog_partition *from = &topic->partitions[i];
        streamit__internal__partition__init(m.partitions[i]);
        m.partitions[i]->leader = from->leader;
        m.partitions[i]->leader_epoch = from->leader_epoch;
        m.partitions[i]->epoch = from->epoch;
        m.partitions[i]->added = from->added;
        m.partitions[i]->out_of_sync = catalog_replica_mask(from->replica_count) & ~from->isr;
        m.partitions[i]->eligible = from->eligible;
        m.partitions[i]->doubtful = from->may_lack_records;
        m.partitions[i]->target = from->target;
        m.partitions[i]->joining = from->joining;
        m.partitions[i]->syncing = from->syncing;
        m.partitions[i]->unsynced = from->unsynced;
        m.partitions[i]->restarted = from->restarted;
        m.partitions[i]->move_reason = (Streamit__Internal__MoveReason)from->move_reason;
        m.partitions[i]->requested = from->requested;
        m.partitions[i]->dropped_nodes = from->dropped_nodes;
        m.partitions[i]->loss_epoch = from->loss_epoch + 1;
        m.partitions[i]->n_replicas = from->replica_count;
        m.partitions[i]->replicas = (int32_t *)(uintptr_t)from->replicas;
    }

    rc = piece_write(&piece, sink, err);

done:
    free(m.settings);
    free(m.partitions);
    free(m.remotes);
    return rc;
}

static int node_write(const struct catalog_node *node, const struct sti_metadata_sink *sink,
                      struct sti_err *err)
{
    Streamit__Internal__Snapshot piece = STREAMIT__INTERNAL__SNAPSHOT__INIT;
    Streamit__Internal__Node m;
    Streamit__Internal__Node *element = &m;
    Streamit__Internal__Listener **listeners = catalog_node_message(node, &m);
    if (listeners == NULL) {
        return no_memory(err);
    }

    piece.n_nodes = 1;
    piece.nodes = &element;
    int rc = piece_write(&piece, sink, err);
    free(listeners);
    return rc;
}

static int group_write(const struct catalog_group *group, const struct sti_metadata_sink *sink,
                       struct sti_err *err)
{
    Streamit__Internal__Snapshot piece = STREAMIT__INTERNAL__SNAPSHOT__INIT;
    Streamit__Internal__GroupSettings m;
    Streamit__Internal__GroupSettings *element = &m;
    struct catalog_group_change all = {.name = group->name,
                                       .owner = group->owner,
                                       .principal = group->config.dead_letter_principal};

    /* An entry is stored as the change that creates it. */
    for (int i = 0; i < GROUP_SETTING_COUNT; i++) {
        if (group->values[i] != NULL) {
            all.settings[all.setting_count++] =
                (struct catalog_setting){.key = group_settings[i].key, .value = group->values[i]};
        }
    }

    catalog_group_message(&all, &m);
    if (m.settings == NULL) {
        return no_memory(err);
    }

    piece.n_groups = 1;
    piece.groups = &element;
    int rc = piece_write(&piece, sink, err);
    free(m.settings);
    return rc;
}

/* Write all of an image except its nodes, topics and groups. */
static int head_write(const struct catalog_image *image, const struct sti_metadata_sink *sink,
                      struct sti_err *err)
{
    Streamit__Internal__Snapshot head = STREAMIT__INTERNAL__SNAPSHOT__INIT;

    head.version = CATALOG_LEVEL_FIRST;
    head.level = image->level;
    head.next_producer_id = image->next_producer_id;
    head.producer_key_0 = image->producer_key[0];
    head.producer_key_1 = image->producer_key[1];
    head.term = image->term;
    head.recovered = image->recovered;
    head.store_id = image->store_id;

    if (image->removals != NULL) {
        head.n_removals = image->removals->count;
        head.removals = (char **)(uintptr_t)image->removals->entries;
    }

    Streamit__Internal__ChangeAccess access = STREAMIT__INTERNAL__CHANGE_ACCESS__INIT;
    if (image->access != NULL) {
        access.version = image->access->version;
        access.n_add = image->access->count;
        access.add = (char **)(uintptr_t)image->access->entries;
        head.access = &access;
    }

    const struct catalog_setting *defaults = NULL;
    if (image->defaults != NULL) {
        defaults = image->defaults->settings;
        head.n_defaults = image->defaults->setting_count;
    }
    head.defaults = catalog_settings_to_proto(defaults, head.n_defaults);
    if (head.defaults == NULL) {
        return no_memory(err);
    }

    int rc = piece_write(&head, sink, err);
    free(head.defaults);
    return rc;
}

int catalog_snapshot(const struct catalog_image *image, const struct sti_metadata_sink *sink,
                     struct sti_err *err)
{
    int rc = head_write(image, sink, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        rc = node_write(image->nodes->nodes[i], sink, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    while ((topic = catalog_next(image, &at)) != NULL) {
        rc = topic_write(topic, sink, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* Oldest first, so that a restored node drops them in the same order as the others. */
    for (uint32_t i = 0; image->deleted != NULL && i < image->deleted->count; i++) {
        rc = topic_write(image->deleted->slots[i].topic, sink, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    at = (struct catalog_cursor){0};
    const struct catalog_group *group;
    while ((group = catalog_group_next(image, &at)) != NULL) {
        rc = group_write(group, sink, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return STI_OK;
}

/* True if a topic from a snapshot is well formed, and not in the image yet. */
static bool topic_is_valid(const struct catalog_image *image, const Streamit__Internal__Topic *m)
{
    bool valid_replication = m->replication >= 1 && m->replication <= CATALOG_REPLICATION_MAX;
    if (m->topic_id.len != 16 || !valid_replication || m->n_partitions == 0) {
        return false;
    }
    if (m->n_remotes != 0 && m->n_remotes != m->n_partitions) {
        return false;
    }

    /* The name of a deleted topic may be in use again. */
    if (m->deleted == 0 && (catalog_find(image, m->name) != NULL ||
                            catalog_find_id(image, m->topic_id.data) != NULL)) {
        return false;
    }

    for (size_t i = 0; i < m->n_partitions; i++) {
        const Streamit__Internal__Partition *p = m->partitions[i];
        if (p->n_replicas < 1 || p->n_replicas > CATALOG_REPLICATION_MAX ||
            p->target > p->n_replicas) {
            return false;
        }
    }
    return true;
}

/* Add a topic from a snapshot to an image. @return STI_OK, STI_E_DATA_LOSS */
static int topic_restore(struct catalog_image *image, const Streamit__Internal__Topic *m)
{
    if (!topic_is_valid(image, m)) {
        return STI_E_DATA_LOSS;
    }

    struct catalog_topic draft = {.replication = m->replication,
                                  .partition_count = (int32_t)m->n_partitions,
                                  .altered = image->index, /* it may have changed in any way */
                                  .deleted = m->deleted,
                                  .defaults = m->deleted != 0 ? NULL : image->defaults,
                                  .name = m->name,
                                  .owner = m->owner,
                                  .remote_generation = m->remote_generation,
                                  .adopted_folders = m->taken,
                                  .sources = m->sources};

    /* draft.remotes must stay NULL unless the topic is tiered. */
    struct catalog_remote *remotes = xcalloc(m->n_remotes, sizeof *remotes);
    for (size_t i = 0; i < m->n_remotes; i++) {
        remotes[i] = catalog_remote_of(m->remotes[i]);
        draft.remotes = remotes;
    }

    memcpy(draft.id, m->topic_id.data, sizeof draft.id);
    struct catalog_partition *partitions = xcalloc(m->n_partitions, sizeof *partitions);
    struct catalog_setting *settings = draft_settings(&draft, m->settings, m->n_settings);

    for (size_t i = 0; i < m->n_partitions; i++) {
        const Streamit__Internal__Partition *p = m->partitions[i];

        /* The sets are masked, because their bits are used as indexes into the replicas. */
        uint32_t all = catalog_replica_mask((uint32_t)p->n_replicas);
        partitions[i] =
            (struct catalog_partition){.leader = p->leader,
                                       .leader_epoch = p->leader_epoch,
                                       .epoch = p->epoch,
                                       .added = p->added,
                                       .loss_epoch = p->loss_epoch - 1,
                                       .isr = all & ~p->out_of_sync,
                                       .eligible = p->eligible & all,
                                       .may_lack_records = p->doubtful & all,
                                       .target = p->target,
                                       .joining = p->joining & all,
                                       .syncing = p->syncing & catalog_replica_mask(p->target),
                                       .unsynced = p->unsynced & all,
                                       .restarted = p->restarted & all,
                                       .move_reason = catalog_reason_of(p->move_reason),
                                       .requested = p->requested,
                                       .dropped_nodes = p->dropped_nodes,
                                       .replica_count = (uint32_t)p->n_replicas,
                                       .replicas = p->replicas};
    }

    /* min_insync is not stored, because it follows from the settings. */
    draft.partitions = partitions;
    for (size_t i = 0; i < m->n_partitions; i++) {
        partitions[i].min_insync = catalog_min_insync_of(&draft, &partitions[i]);
    }

    if (m->deleted != 0) {
        catalog_image_add_deleted(image, &draft);
    } else {
        catalog_image_put(image, NULL, &draft);
    }

    free(partitions);
    free(settings);
    free(remotes);
    return STI_OK;
}

/* Fill an empty image from a decoded snapshot. */
static int image_restore(struct catalog_image *image, const Streamit__Internal__Snapshot *m,
                         struct sti_err *err)
{
    if (m->version < CATALOG_LEVEL_FIRST) {
        return sti_err_set(err, STI_E_UNSUPPORTED, OLD_FORMAT);
    }
    if (m->version != CATALOG_LEVEL_FIRST) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "this version does not support cluster snapshots of version %u: upgrade "
                           "StreamIt",
                           m->version);
    }
    int rc = level_check(m->level, err);
    if (rc != STI_OK) {
        return rc;
    }

    image->level = MAX(CATALOG_LEVEL_FIRST, m->level);
    image->next_producer_id = m->next_producer_id;
    image->producer_key[0] = m->producer_key_0;
    image->producer_key[1] = m->producer_key_1;
    image->term = m->term;
    image->recovered = m->recovered;
    image->store_id = m->store_id;

    /* The defaults come before the topics, which point to them. */
    if (m->n_defaults > 0) {
        defaults_alter(image, m->defaults, m->n_defaults);
    }
    if (m->n_removals > 0) {
        catalog_image_strings(image, &image->removals, image->index,
                              (const char *const *)m->removals, (uint32_t)m->n_removals);
    }
    if (m->access != NULL) {
        catalog_access_change(image, m->access->version, m->access);
    }

    for (size_t i = 0; i < m->n_nodes; i++) {
        rc = catalog_node_restore(image, m->nodes[i]);
        if (rc != STI_OK) {
            return sti_err_set(err, rc, "node %d of a cluster snapshot is malformed",
                               m->nodes[i]->node_id);
        }
    }

    for (size_t i = 0; i < m->n_topics; i++) {
        rc = topic_restore(image, m->topics[i]);
        if (rc != STI_OK) {
            return sti_err_set(err, rc, "topic %s of a cluster snapshot is malformed",
                               m->topics[i]->name);
        }
    }

    for (size_t i = 0; i < m->n_groups; i++) {
        rc = catalog_apply_group(image, m->groups[i], CATALOG_FROM_SNAPSHOT, err);
        if (rc != STI_OK) {
            return sti_err_set(err, STI_E_DATA_LOSS, "group %s of a cluster snapshot is malformed",
                               m->groups[i]->name);
        }
    }

    return STI_OK;
}

int catalog_restore(uint64_t index, const void *data, size_t len, struct catalog_image **out,
                    struct sti_err *err)
{
    *out = NULL;

    Streamit__Internal__Snapshot *m = streamit__internal__snapshot__unpack(NULL, len, data);
    if (m == NULL) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "a cluster snapshot of %zu bytes cannot be decoded", len);
    }

    struct catalog_image *image = catalog_image_copy(NULL, index);
    int rc = image_restore(image, m, err);
    streamit__internal__snapshot__free_unpacked(m, NULL);
    if (rc != STI_OK) {
        catalog_unref(image);
        return rc;
    }

    *out = image;
    return STI_OK;
}
