/* orphans.c -- finds files that belong to no replica of this node.
 *
 * The metadata may lack its newest part, because it was restored from a backup or a folder was
 * removed. The node then starts without some topics, and only their files reveal that. So once all
 * partitions are open, each storage instance lists its partitions. Topics that are not in the
 * cluster state are logged, and the node is degraded until their files are gone; it checks again
 * every minute. These files are never deleted. A new topic of the same name moves the old folder
 * aside (partition/lifecycle/open.c).
 *
 * A partition may have moved to other nodes while this node was down. Its files are removed if the
 * cluster state has a newer partition epoch than the local checkpoint
 * (partition/log/watermark_checkpoint.c). After a restore of older metadata, it may not. Without a
 * checkpoint, they are removed if the cluster state says that it has dropped this replica.
 *
 * This search is also the retry of every removal that has failed. It removes the files of deleted
 * topics, by their ID, and of replicas that are on other nodes now. It repeats with a growing delay
 * until it has seen all disks and has found no such files, and runs at once when a disk returns.
 *
 * The metadata lists only the last CATALOG_DELETED_MAX deletions. If all of them are newer than
 * this node's last run, the metadata is far ahead of the files. A replica that was in use in that
 * run, and whose topic is gone, was then deleted and not lost. Its files are removed too.
 *
 * Topics are created and deleted during the search. A topic is known from before its files exist
 * until they are gone, so an orphan counts only if a second listing still contains it.
 */
#include <search.h>
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    OPEN_POLL_MS = 10, /* the interval between checks whether all partitions are open */
    RETRY_MS = 60000,
    TOPICS_MAX = 1000, /* the most orphans per search; others are found once these are gone */
    NAMED_MAX = 20     /* the most orphans that are logged by name */
};

struct orphan {
    char topic[STI_TOPIC_NAME_MAX + 1];
    uint8_t id[16];
    uint32_t partitions; /* counted in the second listing */
};

/* A key of orphans.left. */
struct log_key {
    uint8_t topic_id[16];
    int32_t partition;
};

struct deleted_replica {
    struct sti_partition_id id; /* without its name, because the array moves */
    char topic[STI_TOPIC_NAME_MAX + 1];
};

struct search {
    struct broker *broker;
    struct buffer deleted; /* of struct deleted_replica, in the current storage instance */
    bool unfinished;       /* files that must be removed may be left */
    struct orphan *found;  /* an array of TOPICS_MAX, or NULL */
    size_t count;
    bool second;
    uint32_t topics; /* orphans found on all storage instances */
    char first[STI_TOPIC_NAME_MAX + 1];
};

/* ---- removals that have failed -------------------------------------------------------------- */

static int compare_keys(const void *a, const void *b)
{
    return memcmp(a, b, sizeof(struct log_key));
}

static struct log_key key_of(const uint8_t topic_id[16], int32_t partition)
{
    struct log_key key = {.partition = partition};
    memcpy(key.topic_id, topic_id, sizeof key.topic_id);
    return key;
}

bool broker_orphans_has(const struct broker *broker, const struct sti_partition_id *id)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const struct log_key key = key_of(id->topic_id, id->partition);
    return tfind(&key, &broker->topics->orphans.left, compare_keys) != NULL;
}

void broker_orphans_add(const struct broker_topic *topic, const struct broker_partition *part)
{
    struct broker *broker = part->broker;
    struct broker_topics *topics = broker->topics;
    STI_ASSERT_LOCKED(&broker->admin_mu);

    const struct log_key key = key_of(part->topic_id, part->index);
    topics->orphans.left_changed = true;
    if (tfind(&key, &topics->orphans.left, compare_keys) != NULL) {
        return; /* a retry has failed, and the search knows when to run again */
    }

    /* Clients can create and delete any number of topics whose logs never reach a dead disk. These
     * take no memory here. The metadata lists their deletions, in case they have files. */
    if (!topic->deleted || !broker_partition_is_new(part)) {
        struct log_key *copy = xmalloc(sizeof *copy);
        *copy = key;
        (void)xcheck(tsearch(copy, &topics->orphans.left, compare_keys));
    }

    uint64_t delay_us = (uint64_t)broker->partitions->conf->reopen_min_ms * 1000u;
    if (delay_us > 0) {
        broker_periodic_task_schedule(&topics->orphans.periodic_task,
                                      sti_now_us(broker->host) + delay_us);
    }
}

static void forget_failures(struct broker *broker)
{
    tdestroy(broker->topics->orphans.left, free);
    broker->topics->orphans.left = NULL;
}

void broker_orphans_fini(struct broker *broker)
{
    forget_failures(broker);
}

/* ---- files of deleted topics ---------------------------------------------------------------- */

/* True if the topic of a log is known to be deleted. */
static bool is_deleted(const struct broker *broker, const struct sti_partition_id *id)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);
    const struct catalog_image *image = broker->catalog->image;
    if (catalog_find_id(image, id->topic_id) != NULL) {
        return false;
    }

    for (uint32_t i = 0; image->deleted != NULL && i < image->deleted->count; i++) {
        if (memcmp(image->deleted->slots[i].topic->id, id->topic_id, sizeof id->topic_id) == 0) {
            return true;
        }
    }

    /* Files that were orphans in the last run are not in the checkpoint, so they stay. */
    struct broker_watermarks_entry entry;
    bool was_in_use = broker_watermarks_find(broker, id->topic_id, id->partition, &entry);
    return (broker->topics->orphans.missed_deletions && was_in_use) ||
           broker_orphans_has(broker, id);
}

/* True if the log may belong to a deleted topic whose partitions are still closing. Without a topic
 * ID, the name decides. */
static bool is_closing(const struct broker *broker, const struct sti_partition_id *id)
{
    STI_ASSERT_LOCKED(&broker->admin_mu);

    for (const struct broker_topic *t = broker->topics->undone; t != NULL; t = t->undone_next) {
        bool has_id = broker_id_is_zero(id->topic_id) || memcmp(t->id, id->topic_id, 16) == 0;
        if (t->deleted && t->pending > 0 && has_id && strcmp(t->name, id->topic) == 0) {
            return true;
        }
    }
    return false;
}

/* Note a log for remove_deleted, if its topic is deleted and no close removes it.
 * @return true if its topic is deleted */
static bool collect_deleted(struct search *s, const struct sti_partition_id *id)
{
    pthread_mutex_lock(&s->broker->admin_mu);
    bool closing = is_closing(s->broker, id);
    bool deleted = closing || is_deleted(s->broker, id);
    pthread_mutex_unlock(&s->broker->admin_mu);

    s->unfinished |= deleted;
    if (deleted && !closing && !s->second) {
        struct deleted_replica replica = {
            .id = {.struct_size = sizeof replica.id, .partition = id->partition}};
        memcpy(replica.id.topic_id, id->topic_id, sizeof replica.id.topic_id);
        snprintf(replica.topic, sizeof replica.topic, "%s", id->topic);
        buffer_put(&s->deleted, &replica, sizeof replica);
    }
    return deleted;
}

/* Remove the logs that a listing has collected. A new topic of the same name has another ID, so
 * storage does not touch its log. */
static void remove_deleted(struct search *s, const struct sti_binding *binding)
{
    struct deleted_replica *replicas = (void *)s->deleted.data;
    size_t count = s->deleted.failed ? 0 : s->deleted.len / sizeof *replicas;

    for (size_t i = 0; i < count && atomic_load(&s->broker->state) < BROKER_DRAINING; i++) {
        struct sti_partition_id *id = &replicas[i].id;
        id->topic = replicas[i].topic;
        if (sti_storage_of(binding)->remove(binding->self, id, NULL) == STI_OK) {
            sti_log(s->broker->host, STI_LOG_INFO, "replica_removed",
                    "the topic was deleted while this node or disk was down: removed its files",
                    STI_F_STR("topic", id->topic), STI_F_INT("partition", id->partition));
        }
    }

    free(replicas);
    s->deleted = (struct buffer){0};
}

/* ---- the search ----------------------------------------------------------------------------- */

/* True if the partition is in the cluster state. Without a topic ID, the name decides. This also
 * purges a partition that has moved to other nodes. */
static bool is_known(struct search *s, const struct sti_partition_id *id)
{
    struct broker *broker = s->broker;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *catalog = catalog_find(image, id->topic);
    bool known = catalog != NULL && id->partition < catalog->partition_count &&
                 (broker_id_is_zero(id->topic_id) || memcmp(catalog->id, id->topic_id, 16) == 0);
    bool moved =
        known && !broker_id_is_zero(id->topic_id) &&
        catalog_replica_index(&catalog->partitions[id->partition], broker->host->node->node_id) < 0;

    catalog_unref(image);
    if (moved) {
        s->unfinished |= broker_purge_moved_replica(broker, id);
    }
    return known;
}

static int on_partition(void *arg, const struct sti_partition_id *id)
{
    struct search *s = arg;
    size_t i = 0;

    if (atomic_load(&s->broker->state) >= BROKER_DRAINING) {
        return STI_E_CANCELLED;
    }
    if (is_known(s, id) || collect_deleted(s, id)) {
        return STI_OK;
    }

    while (i < s->count && (memcmp(s->found[i].id, id->topic_id, 16) != 0 ||
                            strcmp(s->found[i].topic, id->topic) != 0)) {
        i++;
    }

    if (s->second) {
        if (i < s->count) {
            s->found[i].partitions++;
        }
        return STI_OK;
    }

    if (s->found == NULL) {
        s->found = xcalloc(TOPICS_MAX, sizeof *s->found);
    }

    if (i == s->count && i < TOPICS_MAX) {
        snprintf(s->found[i].topic, sizeof s->found[i].topic, "%s", id->topic);
        memcpy(s->found[i].id, id->topic_id, sizeof s->found[i].id);
        s->count++;
    }

    return STI_OK;
}

static void search_instance(void *arg, const struct sti_binding *binding)
{
    struct search *s = arg;
    const struct sti_storage *vt = sti_storage_of(binding);
    if (broker_disk_check_usable(broker_disk_find(s->broker, binding->name), NULL) != STI_OK) {
        s->unfinished = true;
        return;
    }

    s->count = 0;
    s->second = false;
    int rc = vt->list(binding->self, on_partition, s, NULL);
    s->unfinished |= rc != STI_OK;
    remove_deleted(s, binding);

    s->second = true;
    if (rc == STI_OK && s->count > 0) {
        rc = vt->list(binding->self, on_partition, s, NULL);
    }
    for (size_t i = 0; rc == STI_OK && i < s->count; i++) {
        const struct orphan *o = &s->found[i];
        if (o->partitions == 0) {
            continue;
        }
        if (s->topics++ == 0) {
            snprintf(s->first, sizeof s->first, "%s", o->topic);
        }
        if (!s->broker->topics->orphans.reported && s->topics <= NAMED_MAX) {
            sti_log(s->broker->host, STI_LOG_WARN, "topic_orphaned",
                    "storage has partitions of a topic that is not in the metadata",
                    STI_F_STR("topic", o->topic), STI_F_UINT("partitions", o->partitions),
                    STI_F_STR("storage", binding->name));
        }
    }
    free(s->found);
    s->found = NULL;
}

/* Search all storage instances. Returns true if there are orphans.
 * @param unfinished  out: files that must be removed may be left */
static bool search_all(struct broker *broker, bool *unfinished)
{
    const struct sti_host *host = broker->host;
    struct search s = {.broker = broker};
    char detail[256] = "";

    host->each(host->ctx, STI_STORAGE_ID, search_instance, &s);
    if (s.topics > 0) {
        snprintf(detail, sizeof detail,
                 "%u %s not in the metadata, for example %.40s: restore the "
                 "metadata from a backup, or remove their folders to delete the data",
                 s.topics, s.topics == 1 ? "topic has data but is" : "topics have data but are",
                 s.first);

        if (!broker->topics->orphans.reported) {
            sti_log(host, STI_LOG_WARN, "topics_orphaned", detail, STI_F_UINT("topics", s.topics));
        }

        pthread_mutex_lock(&broker->admin_mu);
        broker->topics->orphans.reported = true;
        pthread_mutex_unlock(&broker->admin_mu);
    }

    if (broker->topics->orphans.reported) {
        host->health(host->ctx, "orphaned_topics",
                     s.topics > 0 ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
    }

    *unfinished = s.unfinished;
    return s.topics > 0;
}

uint64_t broker_orphans_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_topics *topics = broker->topics;

    pthread_mutex_lock(&broker->admin_mu);
    bool booted = topics->booted;
    topics->orphans.left_changed = false;
    pthread_mutex_unlock(&broker->admin_mu);

    if (!booted) {
        return BROKER_NEVER; /* the node starts a search when it begins to serve */
    }

    /* Opening partitions has priority over the search. */
    if (atomic_load(&broker->partitions->open_queue.pending) > 0) {
        return sti_now_us(broker->host) + OPEN_POLL_MS * UINT64_C(1000);
    }

    bool unfinished;
    bool has_orphans = search_all(broker, &unfinished);

    /* The failures and the checkpoint prove that files are obsolete, so they go last. */
    pthread_mutex_lock(&broker->admin_mu);
    unfinished |= topics->orphans.left_changed;
    if (!unfinished) {
        forget_failures(broker);
    }
    if (!unfinished && !has_orphans) {
        broker_watermarks_unload(broker);
    }
    pthread_mutex_unlock(&broker->admin_mu);

    uint64_t first_ms = (uint64_t)broker->partitions->conf->reopen_min_ms;
    if (unfinished && first_ms > 0) {
        topics->orphans.delay_ms = MIN(MAX(2 * topics->orphans.delay_ms, first_ms), RETRY_MS);
        return sti_now_us(broker->host) + topics->orphans.delay_ms * 1000u;
    }

    topics->orphans.delay_ms = 0;
    return has_orphans ? sti_now_us(broker->host) + RETRY_MS * UINT64_C(1000) : BROKER_NEVER;
}

void broker_orphans_start(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->topics->orphans.periodic_task, sti_now_us(broker->host));
}

/* ---- deletions that the metadata does not list any more ------------------------------------- */

static int on_partition_at_start(void *arg, const struct sti_partition_id *id)
{
    (void)collect_deleted(arg, id);
    return STI_OK;
}

/* After any failure, the search finds the files that are left. */
static void remove_at_start(void *arg, const struct sti_binding *binding)
{
    struct search *s = arg;
    if (broker_disk_check_usable(broker_disk_find(s->broker, binding->name), NULL) == STI_OK) {
        (void)sti_storage_of(binding)->list(binding->self, on_partition_at_start, s, NULL);
        remove_deleted(s, binding);
    }
}

void broker_orphans_remove_deleted(struct broker *broker)
{
    pthread_mutex_lock(&broker->admin_mu);
    const struct catalog_page *deleted = broker->catalog->image->deleted;
    bool is_full = deleted != NULL && deleted->count == CATALOG_DELETED_MAX;
    bool has_note = broker_was_noted(broker, 1);
    bool missed_all =
        is_full && has_note && !broker_was_noted(broker, deleted->slots[0].topic->deleted);
    broker->topics->orphans.missed_deletions = missed_all;
    pthread_mutex_unlock(&broker->admin_mu);

    if (missed_all) {
        struct search s = {.broker = broker};
        broker->host->each(broker->host->ctx, STI_STORAGE_ID, remove_at_start, &s);
    }
}
