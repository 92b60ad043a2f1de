/* apply.c -- makes the topics and partitions of this node follow the cluster state.
 *
 * Each command yields a new image. This file acts on its differences from the previous image, and
 * then publishes it. Partitions open and close on their own strands, and open in the order of
 * partition/lifecycle/open_queue.c. Each reports to broker_topic_settled. After the last partition
 * of a topic, the waiting calls complete (admin.c). If files were created, the note is written
 * first (applied_index.c).
 *
 * Storage knows a partition by its topic's name. So a new topic waits while a deleted one of the
 * same name is still closing: its partitions exist and count as pending, but are not opened yet.
 * Nothing waits for a close on a disk that is down, because that may never end. Files that a close
 * fails to remove are left to orphans.c.
 *
 * A node that catches up applies commands much faster than it removes files. So the new partitions
 * of an owner are postponed while it has more than removals_max() that are being removed. They
 * take no memory, and those that are deleted meanwhile never exist on this node.
 *
 * The static functions that work on topics and partitions run under admin_mu. The periodic task,
 * the callbacks of the state machine and the public functions take that lock themselves.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/partition/remote/remote.h"
#include "broker/recovery/recovery.h"
#include "broker/topics/admin.h"
#include "broker/topics/claims.h"
#include "broker/topics/declarations.h"
#include "broker/topics/validators.h"
#include "broker/users/users.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"
#include "streamit/minmax.h"

/* ---- local topics --------------------------------------------------------------------------- */

/* True if this node has a replica of the partition. */
static bool has_local_replica(const struct broker *broker, const struct catalog_partition *from)
{
    return catalog_replica_index(from, broker->host->node->node_id) >= 0;
}

static struct broker_topic *topic_new(struct broker *broker, const struct catalog_topic *from)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct broker_local_topic *local = xcalloc(1, sizeof *local);
    struct broker_topic *topic = &local->topic;

    topic->name = xstrdup(from->name);
    atomic_init(&topic->refs, 1);
    topic->broker = broker;
    memcpy(topic->id, from->id, sizeof topic->id);
    topic->client_key = from->owner[0] != '\0' ? client_key(from->owner, strlen(from->owner))
                                               : client_key_of_topic(from->name);
    topic->replication = from->replication;
    return topic;
}

/* True if missing files of a partition may be created. That is so if this node has never created
 * them, or if the cluster does not rely on the replica, which then copies its log from the
 * leader. */
static bool may_create(const struct broker *broker, const struct catalog_topic *topic, int32_t i)
{
    const struct catalog_partition *p = &topic->partitions[i];
    int replica = catalog_replica_index(p, broker->host->node->node_id);

    /* An election that compares logs must not take a new, empty one for the original. */
    uint32_t relied = p->isr | p->eligible | (p->leader < 0 ? p->may_lack_records : 0);
    return !broker_was_applied(broker, p->added, topic->id, i) ||
           (replica >= 0 && (relied >> replica & 1u) == 0);
}

static struct broker_partition *partition_new(struct broker_topic *topic,
                                              const struct catalog_topic *from, int32_t i,
                                              const struct topic_config *values)
{
    bool create = may_create(topic->broker, from, i);
    struct broker_watermarks_entry checkpoint;

    struct broker_partition *part =
        broker_partition_new(topic, i, broker_role_new(&from->partitions[i]), values, create);

    broker_remote_update(part, from);
    bool stored = !topic->broker->topics->booted &&
                  broker_watermarks_find(topic->broker, topic->id, i, &checkpoint);
    if (stored) {
        broker_partition_restore(part, &checkpoint);
    }

    broker_arrivals_restore(part);
    return part;
}

/* The values that the local replicas of a topic use. */
static void config_of(struct broker *broker, const struct catalog_topic *topic,
                      struct topic_config *out)
{
    const struct topic_config_defaults defaults = broker_topic_defaults(broker, topic);
    topic_config_of(&defaults, topic, out);

    /* The replicas on other nodes need the declaration in the settings. */
    if (broker_declarations_protect(broker, topic->name, out) != NULL) {
        broker_declarations_put(broker, topic->name, DECLARED_RAISE);
        broker_declared_start_background(broker);
    }
}

/* Give the local topic the first `count` committed partitions. A deleted topic also gets those that
 * have no replica here, since their files may be left. */
static void topic_grow(struct broker_topic *topic, const struct catalog_topic *from, int32_t count)
{
    STI_ASSERT_LOCKED(&topic->broker->admin_mu);
    struct broker *broker = topic->broker;
    struct broker_table_shard *shard = broker_shard_of(broker, topic->name);
    int32_t old_count = topic->partition_count;
    struct topic_config values;

    struct broker_partition **grown = xcalloc((size_t)count, sizeof(*grown));
    config_of(broker, from, &values);
    for (int32_t i = 0; i < count; i++) {
        if (i < old_count) {
            grown[i] = topic->partitions[i];
        } else if (topic->deleted || has_local_replica(broker, &from->partitions[i])) {
            grown[i] = partition_new(topic, from, i, &values);
        }
    }

    /* Lookups hold only the lock of the shard, so the array and its size change under it. */
    pthread_rwlock_wrlock(&shard->lock);
    struct broker_partition **old = topic->partitions;
    topic->partitions = grown;
    topic->partition_count = count;
    pthread_rwlock_unlock(&shard->lock);
    free(old);
}

/* Partitions that are being removed take memory beyond broker.partitions_max. The disk decides how
 * fast they go, so a longer backlog would not help a large node. */
static int64_t removals_max(const struct broker *broker)
{
    enum { BACKLOG_MAX = 20000 };
    uint32_t partitions = broker_topics_capacity(broker->host, broker->topics->conf).partitions;
    return partitions < BACKLOG_MAX ? partitions : BACKLOG_MAX;
}

/* True if a topic is deleted, and the close of its partitions can be expected to end. */
static bool is_closing(struct broker_topic *topic)
{
    return topic->deleted && topic->pending > 0 && !broker_local_of(topic)->waits_for_disk;
}

/* True if the partition is on a separate disk that is down. `part` may be NULL. */
static bool disk_is_down(const struct broker_partition *part)
{
    return part != NULL && broker_disk_check_usable(broker_partition_disk(part), NULL) != STI_OK;
}

static bool has_disk_down(const struct broker_topic *topic)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        if (disk_is_down(topic->partitions[i])) {
            return true;
        }
    }
    return false;
}

/* True if too many partitions of an owner are being removed. */
static bool has_backlog(const struct broker *broker, uint64_t owner)
{
    int64_t count = 0;
    for (struct broker_topic *t = broker->topics->undone; t != NULL; t = t->undone_next) {
        count += is_closing(t) && t->client_key == owner ? t->partition_count : 0;
    }
    return count > removals_max(broker);
}

static void topic_set_postponed(struct broker_topic *topic, int32_t count)
{
    struct broker_local_topic *local = broker_local_of(topic);

    local->postponed = count;
    list_remove(&local->node);

    if (count > 0) {
        list_push_back(&topic->broker->topics->postponed, &local->node);
    }
}

/* Add the committed partitions that the topic lacks, or postpone them. The caller opens them. */
static void topic_extend(struct broker_topic *topic, const struct catalog_topic *from,
                         bool postpone)
{
    int32_t old_count = topic->partition_count;
    bool unfinished = postpone;

    topic_set_postponed(topic, postpone ? from->partition_count - old_count : 0);
    if (!postpone) {
        topic_grow(topic, from, from->partition_count);
    }

    for (int32_t i = old_count; i < topic->partition_count; i++) {
        unfinished |= topic->partitions[i] != NULL && broker_partition_is_new(topic->partitions[i]);
    }

    if (unfinished) {
        broker_applied_index_track(topic);
    }
}

static void topic_pending_add(struct broker_topic *topic)
{
    STI_ASSERT_LOCKED(&topic->broker->admin_mu);
    if (topic->pending == 0) {
        sti_err_clear(&topic->first_failure);
    }

    topic->pending++;
    sti_work_begin(topic->broker->pending);
}

static void partition_open(struct broker_topic *topic, struct broker_partition *part, bool urgent)
{
    topic_pending_add(topic);
    if (!broker_local_of(topic)->waits_for_name) {
        broker_partition_open(part, urgent);
    }
}

/* Count a close as pending. In a topic that waits for its name, it takes the place of the open that
 * never began. */
static void partition_prepare_close(struct broker_topic *topic, struct broker_partition *part)
{
    if (broker_local_of(topic)->waits_for_name) {
        broker_partition_adopt(part);
    } else {
        topic_pending_add(topic);
    }
}

/* True if partitions of a deleted topic of this name are still closing.
 * @param old  the first topic to look at, in the list `undone` */
static bool name_is_closing(struct broker_topic *old, const char *name)
{
    while (old != NULL && !(is_closing(old) && strcmp(old->name, name) == 0)) {
        old = old->undone_next;
    }
    return old != NULL;
}

bool broker_is_being_deleted(const struct broker *broker, const char *name)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    return name_is_closing(broker->topics->undone, name);
}

/* Open the partitions of the topic of this name, if it has waited and need not wait any longer. */
static void topic_release(struct broker *broker, const char *name)
{
    struct broker_topic *topic = broker_topic_get(broker, name);
    if (topic != NULL && broker_local_of(topic)->waits_for_name &&
        !broker_is_being_deleted(broker, name)) {
        broker_local_of(topic)->waits_for_name = false;
        for (int32_t i = 0; i < topic->partition_count; i++) {
            if (topic->partitions[i] != NULL &&
                !broker_partition_is_leaving(topic->partitions[i])) {
                broker_partition_open(topic->partitions[i], true);
            }
        }
    }
    broker_topic_unref(topic);
}

/* Open the local partitions, starting at index `from`. `urgent` means that a client is waiting. */
static void topic_open(struct broker_topic *topic, int32_t from, bool urgent)
{
    for (int32_t i = from; i < topic->partition_count; i++) {
        if (topic->partitions[i] != NULL) {
            partition_open(topic, topic->partitions[i], urgent);
        }
    }
}

/* Add and open the postponed partitions of an owner, if it has no backlog any more. */
static void owner_resume(struct broker *broker, uint64_t owner)
{
    struct broker_topics *topics = broker->topics;
    if (list_is_empty(&topics->postponed) || !topics->booted || has_backlog(broker, owner)) {
        return;
    }

    LIST_FOR_EACH_SAFE (local, &topics->postponed, struct broker_local_topic, node) {
        struct broker_topic *topic = &local->topic;
        int32_t old_count = topic->partition_count;
        if (topic->client_key == owner) {
            topic_extend(topic, catalog_find(broker->catalog->image, topic->name), false);
            topic_open(topic, old_count, true);
        }
    }
}

static void topic_close(struct broker_topic *topic, bool remove)
{
    for (int32_t i = 0; i < topic->partition_count; i++) {
        struct broker_partition *part = topic->partitions[i];
        if (part != NULL &&
            !broker_partition_is_leaving(part)) { /* a leaving partition is already closing */
            partition_prepare_close(topic, part);
            broker_partition_close(part, remove);
        }
    }
    broker_local_of(topic)->waits_for_name = false; /* nothing is left to open */
}

static void count_metrics(struct broker *broker)
{
    sti_metric_set(broker->metrics.topics, broker->catalog->image->topic_count);
    sti_metric_set(broker->metrics.partitions, broker->catalog->image->partition_count);
}

/* ---- partitions that move ------------------------------------------------------------------- */

/* Create and open a replica that the cluster has assigned to this node. */
static void partition_enter(struct broker_topic *topic, const struct catalog_topic *from, int32_t i)
{
    struct topic_config values;

    config_of(topic->broker, from, &values);
    struct broker_partition *part = partition_new(topic, from, i, &values);
    broker_table_put(topic, i, part);
    broker_applied_index_track(topic);
    partition_open(topic, part, true);
}

/* Close a replica and remove its files. `to` is the new state of the partition. */
static void partition_leave(struct broker_topic *topic, struct broker_partition *part,
                            const struct catalog_partition *to)
{
    broker_table_hide(topic, part);
    partition_prepare_close(topic, part);
    broker_partition_leave(part, broker_role_new(to));
}

/* Remove an unusable replica that no other node needs. partition_left then creates it again. */
static void partition_replace(struct broker_topic *topic, struct broker_partition *part,
                              const struct catalog_partition *as)
{
    sti_log(topic->broker->host, STI_LOG_WARN, "replica_replaced",
            "the log of this replica is corrupted or missing: copying it from the leader",
            STI_F_STR("topic", topic->name), STI_F_INT("partition", part->index),
            STI_F_INT("leader", as->leader));
    partition_leave(topic, part, as);
}

/* Finish the removal of a replica. If the partition is assigned to this node again by now, start a
 * new, empty replica. */
static void partition_left(struct broker_topic *topic, struct broker_partition *part)
{
    struct broker *broker = topic->broker;
    const struct catalog_topic *catalog = catalog_find_id(broker->catalog->image, topic->id);
    int32_t i = part->index;

    broker_topic_metrics_leave(topic, part);
    if (broker->topics->booted && catalog != NULL && i < catalog->partition_count &&
        has_local_replica(broker, &catalog->partitions[i])) {
        partition_enter(topic, catalog, i);
    }
}

/* True if the files of a partition without a local replica are known to be older than its state.
 * After a restore of older metadata, they may be the newer ones. */
static bool files_are_outdated(const struct broker *broker, const struct sti_partition_id *id,
                               const struct catalog_partition *state)
{
    if (broker_orphans_has(broker, id)) {
        return true;
    }

    struct broker_watermarks_entry checkpoint;
    if (broker_watermarks_find(broker, id->topic_id, id->partition, &checkpoint)) {
        return checkpoint.partition_epoch < state->epoch;
    }

    /* The checkpoint lacks a replica that was new at a crash, or that was replaced while its disk
     * was away. */
    return (state->dropped_nodes & catalog_node_bit(broker->host->node->node_id)) != 0;
}

bool broker_purge_moved_replica(struct broker *broker, const struct sti_partition_id *id)
{
    struct topic_config values;
    int32_t i = id->partition;

    pthread_mutex_lock(&broker->admin_mu);
    struct broker_topic *topic = broker_topic_get(broker, id->topic);
    const struct catalog_topic *catalog = catalog_find_id(broker->catalog->image, id->topic_id);
    bool is_live = topic != NULL && catalog != NULL && !broker_local_of(topic)->waits_for_name;
    bool moved = is_live && broker->topics->booted && i < topic->partition_count &&
                 topic->partitions[i] == NULL &&
                 !has_local_replica(broker, &catalog->partitions[i]);

    bool older = moved && files_are_outdated(broker, id, &catalog->partitions[i]);
    if (older) {
        config_of(broker, catalog, &values);
        struct broker_partition *part = partition_new(topic, catalog, i, &values);
        broker_table_put(topic, i, part);
        broker_partition_adopt(part);
        partition_leave(topic, part, &catalog->partitions[i]);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    broker_topic_unref(topic);
    if (moved) {
        sti_log(broker->host, older ? STI_LOG_INFO : STI_LOG_WARN,
                older ? "replica_removed" : "replica_kept",
                older ? "the partition has moved to other nodes: removing its files on this node"
                      : "the partition is on other nodes, but its files on this node may be newer "
                        "than the metadata: remove them if they are not needed",
                STI_F_STR("topic", id->topic), STI_F_INT("partition", i));
    }

    /* If the partition is busy or has changed, the next search decides. */
    return older || !moved;
}

/* True if the local log is missing or unusable, and may be copied again from the leader. */
static bool should_replace(struct broker_partition *part, const struct catalog_partition *current)
{
    int replica = catalog_replica_index(current, part->broker->host->node->node_id);
    bool electable = ((current->isr | current->eligible) >> replica & 1u) != 0;
    if (electable || current->leader < 0 || !broker_partition_is_unusable(part)) {
        return false;
    }

    /* Corrupt files may hold the second copy of a record until enough others are in sync. Without
     * files nothing is at stake, and the ISR may need this replica to become large enough. */
    return (uint32_t)__builtin_popcount(current->isr) >= current->min_insync ||
           broker_partition_snapshot(part).missing;
}

/* Open a replica soon if clients need it, although their calls do not make it urgent: it belongs to
 * a coordinator, or its leader has too few in-sync replicas. `part` may be NULL. */
static void open_if_needed(struct broker_partition *part, const struct catalog_partition *state)
{
    if (part == NULL) {
        return;
    }

    int32_t at = catalog_replica_index(state, part->broker->host->node->node_id);
    bool is_missed = state->leader >= 0 && at >= 0 && (state->isr >> at & 1) == 0 &&
                     (uint32_t)__builtin_popcount(state->isr) < state->min_insync;
    if (is_missed || catalog_is_state_topic(part->topic)) {
        broker_open_queue_promote(part);
    }
}

static void partition_alter(struct broker_topic *topic, const struct catalog_topic *after,
                            int32_t i)
{
    STI_ASSERT_LOCKED(&topic->broker->admin_mu);
    struct broker_partition *part = topic->partitions[i];
    const struct catalog_partition *current = &after->partitions[i];
    bool local = has_local_replica(topic->broker, current);

    if (part == NULL) {
        if (local) {
            partition_enter(topic, after, i);
        }
    } else if (broker_partition_is_leaving(part)) {
        return; /* partition_left checks the assignment again */
    } else if (!local) {
        partition_leave(topic, part, current);
    } else if (should_replace(part, current)) {
        partition_replace(topic, part, current);
    } else {
        broker_partition_update_role(part, broker_role_new(current));
        open_if_needed(part, current);
    }
}

/* ---- what a command changes ----------------------------------------------------------------- */

/* Tell those of a new, altered or deleted topic that watch its validator or its claim. */
static void watchers_tell(struct broker *broker, const struct catalog_topic *topic)
{
    if (catalog_setting(topic, TOPIC_CONFIG_VALIDATOR, NULL) != NULL) {
        broker_validators_schedule_report(broker);
    }
    broker_claims_note(broker, topic);
}

/* @param undone  the tail of topics->undone that contains all deleted topics */
static void topic_add_local(struct broker *broker, const struct catalog_topic *from,
                            struct broker_topic *undone, bool urgent)
{
    struct broker_topic *topic = topic_new(broker, from);

    broker_local_of(topic)->waits_for_name = name_is_closing(undone, from->name);
    topic_extend(topic, from, broker->topics->booted && has_backlog(broker, topic->client_key));
    broker_topic_metrics_add(broker, topic, from->owner);
    watchers_tell(broker, from);
    topic_open(topic, 0, urgent);

    for (int32_t i = 0; !urgent && i < topic->partition_count; i++) {
        open_if_needed(topic->partitions[i], &from->partitions[i]);
    }
}

static void topic_alter(struct broker *broker, const struct catalog_topic *before,
                        const struct catalog_topic *after)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct topic_config values;
    struct broker_topic *topic = broker_topic_get(broker, after->name);
    int32_t old_count = topic->partition_count;
    bool is_altered =
        before->altered != after->altered || before->replication != after->replication;

    if (is_altered) {
        config_of(broker, after, &values);
    }

    for (int32_t i = 0; i < old_count; i++) {
        const struct catalog_partition *previous = &before->partitions[i],
                                       *current = &after->partitions[i];

        /* The remote log comes first: a new leader checks its log against it. */
        if (topic->partitions[i] != NULL && (before->remotes != NULL || after->remotes != NULL)) {
            broker_remote_update(topic->partitions[i], after);
        }

        /* The settings decide whether a replica may end the mark `unsynced` in its new role. */
        if (topic->partitions[i] != NULL && is_altered) {
            broker_partition_update_config(topic->partitions[i], &values);
        }
        if (previous->leader_epoch != current->leader_epoch || previous->epoch != current->epoch) {
            partition_alter(topic, after, i);
        }
    }

    if (is_altered) {
        watchers_tell(broker, before);
        watchers_tell(broker, after);

        if (after->partition_count > old_count) {
            topic_extend(topic, after, has_backlog(broker, topic->client_key));
            topic_open(topic, old_count, true);
        }
    }

    broker_topic_unref(topic);
}

static void topic_drop(struct broker *broker, const struct catalog_topic *from)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct broker_topic *topic = broker_topic_get(broker, from->name);

    topic->deleted = true;
    topic_set_postponed(topic, 0);
    sti_err_clear(&topic->first_failure);
    broker_topic_metrics_remove(broker, topic);
    watchers_tell(broker, from);
    topic_close(topic, true);

    if (topic->pending > 0) {
        broker_applied_index_track(topic);
    } else if (topic->undone) { /* the next note releases it */
        broker_applied_index_schedule(broker);
    }

    broker_local_of(topic)->waits_for_disk = has_disk_down(topic);
    if (!is_closing(topic)) {
        broker_deletion_purged(broker, topic->id);
    }

    broker_topic_unref(topic); /* the reference from broker_topic_get */
    broker_topic_unref(topic); /* the table's; each partition holds its own until it is closed */
}

static void on_changed(void *ctx, const struct catalog_topic *before,
                       const struct catalog_topic *after)
{
    struct broker *broker = ctx;

    if (after == NULL) {
        topic_drop(broker, before);
        return;
    }

    broker_change_applied(broker, after);
    if (before == NULL) {
        topic_add_local(broker, after, broker->topics->undone, true);
    } else {
        topic_alter(broker, before, after);
    }
}

/* Let every local replica tell its replication plugin again which end counts.
 * @locks admin_mu held */
static void reconfigure_all(struct broker *broker, const struct catalog_image *image)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct catalog_cursor at = {0};
    const struct catalog_topic *from;

    while ((from = catalog_next(image, &at)) != NULL) {
        struct broker_topic *topic = broker_topic_get(broker, from->name);
        struct topic_config values;

        config_of(broker, from, &values);
        for (int32_t i = 0; i < topic->partition_count; i++) {
            if (topic->partitions[i] != NULL) {
                broker_partition_update_config(topic->partitions[i], &values);
            }
        }
        broker_topic_unref(topic);
    }
}

void broker_topics_reconfigure(struct broker *broker)
{
    pthread_mutex_lock(&broker->admin_mu);
    if (broker->topics->booted) {
        reconfigure_all(broker, broker->catalog->image);
    }
    pthread_mutex_unlock(&broker->admin_mu);
}

/* Tell `streamit doctor` if another node keeps this one from waiting for the syncs of followers. */
static void advise_on_syncs(struct broker *broker, const struct catalog_image *image)
{
    const struct sti_host *host = broker->host;
    const struct catalog_node *self = catalog_node(image, host->node->node_id);
    int32_t other = self != NULL && self->syncs ? catalog_node_without_syncs(image) : -1;

    if (other + 1 == broker->partitions->advised_node) {
        return;
    }

    char detail[160];
    (void)snprintf(detail, sizeof detail,
                   "node %d has not registered commit as its default, so topics without a "
                   "flush.policy wait only for the sync of their leader",
                   other);
    broker->partitions->advised_node = other + 1;
    host->health(host->ctx, "followers_unsynced", other < 0 ? STI_HEALTH_OK : STI_HEALTH_ADVICE,
                 other < 0 ? "" : detail);
}

/* Act on the changes in an image, and publish it. */
static void image_install(struct broker *broker, struct catalog_image *image)
{
    if (catalog_find(image, CATALOG_TRANSACTIONS_TOPIC) != NULL) {
        atomic_store(&broker->partitions->has_transactions, true);
    }

    /* Leaders must wait for the syncs of their followers in the roles of this image already. */
    bool nodes_sync = catalog_nodes_sync(image);
    bool syncs_change = atomic_exchange(&broker->partitions->nodes_sync, nodes_sync) != nodes_sync;
    advise_on_syncs(broker, image);

    pthread_mutex_lock(&broker->admin_mu);
    bool replays = !broker->clustered && !broker->topics->booted;
    pthread_mutex_unlock(&broker->admin_mu);

    /* The published index tells other nodes that the users and rules of this image hold here. */
    struct sti_err err;
    if (!replays && broker_users_load(broker, image->access, &err) != STI_OK) {
        broker_fatal(broker, err.msg);
    }

    /* Replication must know new nodes before it gets roles that name them. */
    broker_cluster_before_publish(broker, broker->catalog->image, image);
    pthread_mutex_lock(&broker->admin_mu);
    if (broker->topics->booted) {
        catalog_diff(broker->catalog->image, image, on_changed, broker);
        broker->topics->index = image->index;
        if (syncs_change) {
            reconfigure_all(broker, image);
        }
    }
    catalog_diff(broker->catalog->image, image, broker_owner_recount, broker);
    bool removes = image->removals != broker->catalog->image->removals;
    catalog_publish(broker->catalog, image);
    count_metrics(broker);
    pthread_mutex_unlock(&broker->admin_mu);

    broker_cluster_after_publish(broker);
    if (removes) {
        broker->topics->removals_changed(broker);
    }
}

/* ---- deletions that were not finished ------------------------------------------------------- */

/* Remove the files of the first `count` partitions of a deleted topic, after a restart. */
static void purge_retry(struct broker *broker, const struct catalog_topic *from, int32_t count)
{
    struct broker_topic *topic = topic_new(broker, from);

    topic->deleted = true;
    topic_grow(topic, from, count);
    broker_applied_index_track(topic);

    for (int32_t i = 0; i < topic->partition_count; i++) {
        broker_partition_adopt(topic->partitions[i]);
    }

    topic_close(topic, true);
    broker_topic_unref(topic);
}

/* Carry out the deletions that the note lacks, at a start. A client may have created and deleted
 * any number of partitions while this node was down, and each removal takes memory. Partitions that
 * are newer than the note have files only if the node stopped just after it had created them. So
 * only broker.partitions_max of them are tried, and orphans.c reports the files of the others. */
static void purge_missed(struct broker *broker, const struct catalog_page *deleted)
{
    int64_t tries = broker_topics_capacity(broker->host, broker->topics->conf).partitions;

    for (uint32_t i = 0; deleted != NULL && i < deleted->count; i++) {
        const struct catalog_topic *topic = deleted->slots[i].topic;
        if (broker_was_applied(broker, topic->deleted, topic->id, -1)) {
            continue;
        }

        int32_t count = 0;
        while (count < topic->partition_count &&
               (broker_was_noted(broker, topic->partitions[count].added) || tries-- > 0)) {
            count++;
        }

        if (count > 0) {
            purge_retry(broker, topic, count);
        }
    }
}

/* Replace every local replica that should_replace accepts. @locks admin_mu held */
static void replace_unusable(struct broker *broker)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    struct catalog_cursor at = {0};
    const struct catalog_topic *from;

    if (!broker->topics->booted) {
        return;
    }

    while ((from = catalog_next(broker->catalog->image, &at)) != NULL) {
        struct broker_topic *topic = broker_topic_get(broker, from->name);
        for (int32_t i = 0; i < topic->partition_count; i++) {
            struct broker_partition *part = topic->partitions[i];
            if (part != NULL && !broker_partition_is_leaving(part) &&
                should_replace(part, &from->partitions[i])) {
                partition_replace(topic, part, &from->partitions[i]);
            }
        }
        broker_topic_unref(topic);
    }
}

/* Release all that waits for a deleted topic on a disk that is down. Its close may have begun
 * before the disk was known to hang.
 * @param released  receives these topics, each with a reference */
static void release_waiting(struct broker *broker, struct buffer *released)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);

    for (struct broker_topic *old = broker->topics->undone; old != NULL; old = old->undone_next) {
        if (!is_closing(old) || !has_disk_down(old)) {
            continue;
        }

        broker_local_of(old)->waits_for_disk = true;
        topic_release(broker, old->name);
        owner_resume(broker, old->client_key);

        buffer_put(released, (void *)&old, sizeof(struct broker_topic *));
        if (!released->failed) {
            atomic_fetch_add_explicit(&old->refs, 1, memory_order_relaxed);
        }
    }
}

static uint32_t count_disks_down(const struct broker *broker)
{
    const struct broker_disks *disks = broker->limits->disks;
    uint32_t count = 0;

    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        count += broker_disk_check_usable(disks->disks[i], NULL) != STI_OK;
    }
    return count;
}

uint64_t broker_recheck_run(void *ctx)
{
    struct broker *broker = ctx;
    struct buffer released = {0};
    uint32_t disks_down = count_disks_down(broker);

    pthread_mutex_lock(&broker->admin_mu);
    if (broker->clustered) {
        replace_unusable(broker);
    }
    if (disks_down > 0) {
        release_waiting(broker, &released);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    /* Their deletions are complete for the clients. */
    const struct sti_err success = {.code = STI_OK};
    struct broker_topic **topics = (void *)released.data;
    for (size_t i = 0; i < released.len / sizeof(struct broker_topic *); i++) {
        broker_change_settled(topics[i], NULL, /* gone */ true, &success);
        broker_topic_unref(topics[i]);
    }
    free(released.data);

    /* A disk that has returned may have files that could not be removed. */
    if (disks_down < broker->topics->disks_down) {
        broker_orphans_start(broker);
    }
    broker->topics->disks_down = disks_down;

    if (disks_down > 0) {
        broker_topics_schedule_recheck(broker);
    }
    return BROKER_NEVER;
}

/* ---- the state machine of the metadata plugin ----------------------------------------------- */

static int fsm_apply(void *ctx, uint64_t index, const void *command, size_t len, int *verdict,
                     struct sti_err *err)
{
    struct broker *broker = ctx;
    struct catalog_image *next;

    /* Only this thread replaces the current image. */
    int rc = catalog_apply(broker->catalog->image, index, command, len, &next, verdict, err);
    if (rc == STI_OK) {
        image_install(broker, next);
    } else if (broker->topics->booted || broker->clustered) {
        broker_fatal(broker, err->msg);
    }
    return rc;
}

static int fsm_recovered(void *ctx, uint64_t index, struct sti_err *err)
{
    size_t len;
    int verdict;
    uint8_t *command = catalog_encode_recovery_bump(NULL, 0, CATALOG_RECOVERED_EPOCHS, &len);
    int rc = command == NULL ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory for a command")
                             : fsm_apply(ctx, index, command, len, &verdict, err);

    free(command);
    return rc;
}

static int fsm_snapshot(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    struct broker *broker = ctx;
    const struct catalog_image *image = catalog_get(broker->catalog);
    int rc = catalog_snapshot(image, sink, err);
    catalog_unref(image);
    return rc;
}

static int fsm_restore(void *ctx, uint64_t index, const void *data, size_t len, struct sti_err *err)
{
    struct broker *broker = ctx;
    struct catalog_image *image;

    int rc = catalog_restore(index, data, len, &image, err);
    if (rc == STI_OK) {
        image_install(broker, image);
    }
    return rc;
}

static void fsm_leadership(void *ctx, bool leader, uint64_t term)
{
    struct broker *broker = ctx;
    sti_log(broker->host, STI_LOG_INFO, "metadata_leadership",
            leader ? "this node is the controller now" : "this node is no longer the controller",
            STI_F_UINT("term", term));
    broker_cluster_on_leadership(broker, leader, term);
}

static bool fsm_describe_node(void *ctx, int32_t node_id, struct sti_metadata_node *out)
{
    struct broker *broker = ctx;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *node = catalog_node(image, node_id);
    bool registered = node != NULL;

    if (registered) {
        out->controller_only = node->controller_only;
        (void)snprintf(out->rack, sizeof out->rack, "%s", node->rack);
    }

    catalog_unref(image);
    return registered;
}

const struct sti_metadata_fsm broker_fsm = {.struct_size = sizeof(struct sti_metadata_fsm),
                                            .apply = fsm_apply,
                                            .snapshot = fsm_snapshot,
                                            .restore = fsm_restore,
                                            .leadership = fsm_leadership,
                                            .recovered = fsm_recovered,
                                            .describe_node = fsm_describe_node};

/* ---- completion of opens and closes --------------------------------------------------------- */

void broker_topics_schedule_recheck(struct broker *broker)
{
    uint64_t pause_us = (uint64_t)broker->partitions->conf->reopen_min_ms * 1000u;
    if (pause_us > 0) {
        broker_periodic_task_schedule(&broker->topics->recheck,
                                      sti_now_us(broker->host) + pause_us);
    }
}

void broker_topic_settled(struct broker_topic *topic, struct broker_partition *part, bool closed,
                          int status, const struct sti_err *err)
{
    struct broker *broker = part->broker;
    struct broker_change *waiting = NULL;

    atomic_store(&broker->topics->progress_us, sti_now_us(broker->host));

    pthread_mutex_lock(&broker->admin_mu);
    bool removes = closed && (topic->deleted || broker_partition_is_leaving(part));
    if (removes && status != STI_OK) {
        broker_orphans_add(topic, part);
    }

    bool left = closed && broker_partition_is_leaving(part) && !topic->deleted;
    if (left) {
        partition_left(topic, part);
    } else if (!closed && status == STI_E_DATA_LOSS && broker->clustered) {
        broker_topics_schedule_recheck(broker);
    }

    /* For a deleted topic only failed closes count; for any other topic only failed opens. A disk
     * that is down fails neither a deletion, nor a creation that other replicas can serve. */
    bool is_excused =
        disk_is_down(part) && (topic->deleted || broker_partition_snapshot(part).replica_count > 1);
    bool counts = status != STI_OK && closed == topic->deleted && !is_excused;
    if (counts && topic->first_failure.code == STI_OK) {
        topic->first_failure = *err;
        topic->first_failure.code = status;
    }

    STI_ASSERT(topic->pending > 0);
    bool last = --topic->pending == 0;
    bool gone = closed && topic->deleted;
    struct sti_err failure = topic->first_failure;

    if (last && gone) {
        topic_release(broker, topic->name);
        owner_resume(broker, topic->client_key);
    }

    bool note = last && topic->undone && (gone || failure.code == STI_OK);
    if (note) {
        broker_applied_index_schedule(broker);
    }

    /* If a note is due, note_ended completes the calls once it is written. */
    bool responds = last && ((closed && !left) || !note);
    if (responds) {
        waiting = topic->waiting;
        topic->waiting = NULL;
    }
    pthread_mutex_unlock(&broker->admin_mu);

    broker_offline_report(broker);
    if (responds) {
        broker_change_settled(topic, waiting, gone, &failure);
    }
    if (closed) {
        broker_topic_unref(topic);
    }

    sti_work_end(broker->pending);
}

/* ---- all topics at once --------------------------------------------------------------------- */

void broker_topics_open_all(struct broker *broker)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    broker_watermarks_load(broker); /* outside admin_mu, because these read files */
    broker_arrivals_load(broker);
    broker_orphans_remove_deleted(broker);

    pthread_mutex_lock(&broker->admin_mu);
    const struct catalog_image *image = broker->catalog->image;
    broker_open_queue_pause(broker);
    purge_missed(broker, image->deleted); /* first, so that a new topic of the same name waits */

    struct broker_topic *purged = broker->topics->undone; /* the others go in front of these */
    while ((topic = catalog_next(image, &at)) != NULL) {
        topic_add_local(broker, topic, purged, false);
    }

    broker_applied_index_unload(broker);
    broker_arrivals_loaded(broker);
    broker->topics->index = image->index;
    broker->topics->booted = true;
    pthread_mutex_unlock(&broker->admin_mu);
    broker_open_queue_resume(broker);
}

/* Respond to the requests that wait for a partition to open. */
static void drain_partitions(struct broker *broker)
{
    struct broker_topic **topics = NULL;
    int64_t count = broker_table_all(broker, &topics);
    for (int64_t i = 0; i < count; i++) {
        struct broker_partition *part;
        for (int32_t at = 0; (part = broker_partition_next(topics[i], &at)) != NULL;) {
            broker_partition_drain(part);
            broker_partition_unref(part);
        }
        broker_topic_unref(topics[i]);
    }
    free(topics);
}

void broker_topics_drain(struct broker *broker)
{
    broker_periodic_task_stop(&broker->topics->orphans.periodic_task);
    broker_periodic_task_stop(&broker->topics->declared_task);
    broker_periodic_task_stop(&broker->topics->recheck);
    broker_periodic_task_stop(&broker->topics->note_task);
    broker_periodic_task_stop(&broker->topics->validators_task);
    broker_periodic_task_stop(&broker->topics->claims.task);
    drain_partitions(broker);
}

/* Wait for all opens and closes. Returns false if none ends for `timeout_ms`. */
static bool wait_while_progressing(struct broker *broker, uint32_t timeout_ms)
{
    uint64_t progress_us;
    do {
        progress_us = atomic_load(&broker->topics->progress_us);
        if (sti_work_wait(broker->pending, timeout_ms, NULL) == STI_OK) {
            return true;
        }
    } while (atomic_load(&broker->topics->progress_us) != progress_us);

    return false;
}

/* Log each disk that still has open partitions of these topics. */
static void log_unclosed(struct broker *broker, struct broker_topic **topics, int64_t count)
{
    const struct broker_disks *disks = broker->limits->disks;

    for (uint32_t d = 0; disks != NULL && d < disks->count; d++) {
        uint32_t unclosed = 0;
        for (int64_t i = 0; i < count; i++) {
            unclosed += broker_topic_count_unclosed(topics[i], disks->disks[d]);
        }

        if (unclosed > 0) {
            sti_log(broker->host, STI_LOG_WARN, "stop_waits_for_disk",
                    "partitions do not close: their disk may hang",
                    STI_F_STR("storage", disks->disks[d]->storage.name),
                    STI_F_UINT("partitions", unclosed));
        }
    }
}

bool broker_topics_close_all(struct broker *broker, uint32_t deadline_ms)
{
    struct broker_topic **topics = NULL;
    pthread_mutex_lock(&broker->admin_mu);
    broker->topics->booted = false; /* later commands take effect after a restart */
    int64_t count = broker_table_all(broker, &topics);
    for (int64_t i = 0; i < count; i++) {
        topic_close(topics[i], false);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    /* Name the disk early, because the process ends at the deadline. */
    bool all = wait_while_progressing(broker, deadline_ms / 4);
    if (!all) {
        log_unclosed(broker, topics, count);
        all = wait_while_progressing(broker, deadline_ms);
    }

    broker_applied_index_stop(broker);
    broker_watermarks_stop(broker);
    broker_arrivals_stop(broker);
    for (int64_t i = 0; i < count; i++) {
        broker_topic_unref(topics[i]);
    }
    free(topics);
    return all;
}
