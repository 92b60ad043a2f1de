/* replica_timers.c -- measures for how long each replica has failed: see replica_timers.h. */
#include "broker/catalog/replica_timers.h"

#include <string.h>

#include "lib/base/assert.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

/* A node is in a crash loop if it has started this often within half of the time until a repair.
 * A single restart therefore never makes a replica fail while its node runs. */
enum { CRASH_LOOP_STARTS = 3 };

struct replica_timer {
    struct hash_node node;
    struct catalog_failure replica;
    uint64_t failed_us; /* the sum of its failures since it was last in sync */
    bool failed;        /* at the last update */
};

struct node_starts {
    struct hash_node node; /* its hash is the node ID */
    uint64_t incarnation;
    uint64_t times_us[CRASH_LOOP_STARTS]; /* the newest first; 0: none */
};

/* ---- replicas that are out of sync ---------------------------------------------------------- */

static uint64_t hash_of(const uint8_t id[16], int32_t partition)
{
    return siphash_slot(0, id, 16) + (uint32_t)partition;
}

static struct replica_timer *timer_find(const struct catalog_timers *timers, const uint8_t id[16],
                                        int32_t partition, int32_t node)
{
    HASH_FOR_BUCKET (timer, &timers->replicas, hash_of(id, partition), struct replica_timer, node) {
        const struct catalog_failure *replica = &timer->replica;
        if (replica->node == node && replica->partition == partition &&
            memcmp(replica->id, id, 16) == 0) {
            return timer;
        }
    }
    return NULL;
}

/* @param p  may be NULL */
static bool is_out_of_sync(const struct catalog_partition *p, int32_t node)
{
    int replica = p == NULL ? -1 : catalog_replica_index(p, node);
    return replica >= 0 && (p->isr >> replica & 1u) == 0;
}

/* Give a timer to exactly those replicas of a partition that are out of sync.
 * @param before, after  NULL where the partition does not exist */
static void follow_partition(struct catalog_timers *timers, const uint8_t id[16], int32_t partition,
                             const struct catalog_partition *before,
                             const struct catalog_partition *after)
{
    for (uint32_t i = 0; before != NULL && i < before->replica_count; i++) {
        int32_t node = before->replicas[i];
        if (is_out_of_sync(before, node) && !is_out_of_sync(after, node)) {
            struct replica_timer *timer = timer_find(timers, id, partition, node);
            STI_ASSERT(timer != NULL);
            hash_table_remove(&timers->replicas, &timer->node);
            free(timer);
        }
    }

    for (uint32_t i = 0; after != NULL && i < after->replica_count; i++) {
        int32_t node = after->replicas[i];
        if (is_out_of_sync(after, node) && !is_out_of_sync(before, node)) {
            struct replica_timer *timer = xcalloc(1, sizeof *timer);
            timer->replica = (struct catalog_failure){.partition = partition, .node = node};
            memcpy(timer->replica.id, id, 16);
            if (!hash_table_add(&timers->replicas, &timer->node, hash_of(id, partition))) {
                xalloc_fail();
            }
        }
    }
}

/* @param topic  may be NULL */
static const struct catalog_partition *partition_of(const struct catalog_topic *topic,
                                                    int32_t index)
{
    return topic != NULL && index < topic->partition_count ? &topic->partitions[index] : NULL;
}

static void follow_topic(void *ctx, const struct catalog_topic *before,
                         const struct catalog_topic *after)
{
    const uint8_t *id = after != NULL ? after->id : before->id;

    for (int32_t i = 0; partition_of(before, i) != NULL || partition_of(after, i) != NULL; i++) {
        follow_partition(ctx, id, i, partition_of(before, i), partition_of(after, i));
    }
}

/* ---- starts of nodes ------------------------------------------------------------------------ */

static struct node_starts *starts_find(const struct catalog_timers *timers, int32_t node)
{
    HASH_FOR_BUCKET (starts, &timers->nodes, (uint32_t)node, struct node_starts, node) {
        if (starts->node.hash == (uint32_t)node) {
            return starts;
        }
    }
    return NULL;
}

/* Record the nodes that have registered with another process. The first that is seen may be old. */
static void follow_nodes(struct catalog_timers *timers, const struct catalog_nodes *nodes,
                         uint64_t now_us)
{
    for (uint32_t i = 0; nodes != NULL && i < nodes->count; i++) {
        const struct catalog_node *node = nodes->nodes[i];
        struct node_starts *starts = starts_find(timers, node->id);

        if (starts == NULL) {
            starts = xcalloc(1, sizeof *starts);
            if (!hash_table_add(&timers->nodes, &starts->node, (uint32_t)node->id)) {
                xalloc_fail();
            }
        } else if (starts->incarnation != node->incarnation) {
            memmove(starts->times_us + 1, starts->times_us,
                    (CRASH_LOOP_STARTS - 1) * sizeof *starts->times_us);
            starts->times_us[0] = now_us;
        }
        starts->incarnation = node->incarnation;
    }
}

static bool is_in_crash_loop(const struct catalog_timers *timers, int32_t node, uint64_t now_us,
                             uint64_t after_us)
{
    const struct node_starts *starts = starts_find(timers, node);
    uint64_t oldest_us = starts == NULL ? 0 : starts->times_us[CRASH_LOOP_STARTS - 1];
    return oldest_us != 0 && now_us - oldest_us <= after_us / 2;
}

void catalog_timers_follow(struct catalog_timers *timers, const struct catalog_image *image,
                           uint64_t now_us)
{
    const struct catalog_image *at = timers->image;

    /* Visit each image in between, because a replica may have been in sync for only a moment. The
     * reference to the old image keeps its successors. A snapshot has no predecessor. */
    while (at != image) {
        const struct catalog_image *next = at != NULL && at->after != NULL ? at->after : image;
        catalog_diff(at, next, follow_topic, timers);
        if (at == NULL || at->nodes != next->nodes) {
            follow_nodes(timers, next->nodes, now_us);
        }
        at = next;
    }

    (void)catalog_ref(image);
    catalog_unref(timers->image);
    timers->image = image;
}

/* ---- failures ------------------------------------------------------------------------------- */

/* True if a node has reported that its disk for a topic is down. `space` may be NULL. */
static bool disk_is_down(const struct catalog_space *space, int32_t node,
                         const struct catalog_topic *topic)
{
    const struct catalog_node_space *report = NULL;
    for (uint32_t i = 0; space != NULL && i < space->count && report == NULL; i++) {
        report = space->nodes[i].node == node ? &space->nodes[i] : NULL;
    }

    const char *storage = catalog_setting(topic, "storage", NULL);
    for (uint32_t i = 0; report != NULL && i < report->disk_count; i++) {
        if (storage == NULL || strcmp(report->disks[i].storage, storage) == 0) {
            return report->disks[i].down;
        }
    }
    return false;
}

/* Give the cause CATALOG_REPLICA_STALLED to the replicas that are reported so, and to no others. */
static void mark_stalled(struct catalog_timers *timers, const struct catalog_space *space)
{
    HASH_FOR_EACH (timer, &timers->replicas, struct replica_timer, node) {
        timer->replica.cause = CATALOG_NO_REASON;
    }

    for (uint32_t i = 0; space != NULL && i < space->count; i++) {
        const struct catalog_node_space *report = &space->nodes[i];

        for (uint32_t k = 0; k < report->replica_count; k++) {
            const struct catalog_replica_size *size = &report->replicas[k];
            struct replica_timer *timer =
                size->stalled ? timer_find(timers, size->id, size->partition, report->node) : NULL;
            if (timer != NULL) {
                timer->replica.cause = CATALOG_REPLICA_STALLED;
            }
        }
    }
}

void catalog_timers_update(struct catalog_timers *timers, const struct catalog_space *space,
                           uint64_t now_us, uint64_t after_us, bool paused)
{
    const struct catalog_image *image = timers->image;
    uint64_t elapsed_us = paused ? 0 : now_us - timers->updated_us;

    timers->updated_us = now_us;
    timers->failures =
        xrealloc(timers->failures, (timers->replicas.count + 1u) * sizeof *timers->failures);
    timers->failure_count = timers->overdue_count = 0;
    mark_stalled(timers, space);

    HASH_FOR_EACH (timer, &timers->replicas, struct replica_timer, node) {
        struct catalog_failure *replica = &timer->replica;
        const struct catalog_topic *topic = catalog_find_id(image, replica->id);
        STI_ASSERT(topic != NULL);

        if (!catalog_node_is_up(image, replica->node) ||
            is_in_crash_loop(timers, replica->node, now_us, after_us)) {
            replica->cause = CATALOG_NODE_LOST;
        } else if (disk_is_down(space, replica->node, topic)) {
            replica->cause = CATALOG_DISK_LOST;
        }

        bool failed_before = timer->failed;
        timer->failed = replica->cause != CATALOG_NO_REASON;
        if (!timer->failed) {
            continue;
        }

        /* Without a leader, no replica could catch up, and its node may be about to return too. */
        int32_t leader = topic->partitions[replica->partition].leader;
        if (failed_before && leader >= 0 && !disk_is_down(space, leader, topic)) {
            timer->failed_us += elapsed_us;
        }

        replica->overdue = timer->failed_us >= after_us;
        timers->overdue_count += replica->overdue;
        timers->failures[timers->failure_count++] = *replica;
    }
}

void catalog_timers_fini(struct catalog_timers *timers)
{
    HASH_FOR_EACH (timer, &timers->replicas, struct replica_timer, node) {
        free(timer);
    }
    HASH_FOR_EACH (starts, &timers->nodes, struct node_starts, node) {
        free(starts);
    }

    hash_table_fini(&timers->replicas);
    hash_table_fini(&timers->nodes);
    free(timers->failures);
    catalog_unref(timers->image);
    *timers = (struct catalog_timers){.image = NULL};
}
