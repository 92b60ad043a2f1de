/* hung_disk.c -- finds partitions whose disk hangs although their node runs
 * (decisions/replication.md#gray-failures).
 *
 * An append has not ended, or a sync that acknowledgements wait for has not advanced.
 * An append that waits for a thread does not count while other partitions make progress: its owner
 * has a backlog. Nor does it count while its log is being synced further.
 * A move that holds appends waits for its target, and move_queue.c limits that time.
 * A sync does not count while its storage instance completes other syncs, or while the settings
 * that ask for it wait in such a backlog. This file only counts hung partitions; cluster/watchdog.c
 * gets the node fenced. A hang on a separate disk only marks that disk as down.
 *
 * Time is counted in checks, so a pause of the process is not taken for a hung disk.
 */
#include "broker/catalog/catalog.h"
#include "broker/recovery/recovery.h"

enum { HUNG_CHECKS = 2 * BROKER_CHECKS_PER_SESSION };

static bool is_hung(const struct broker_activity *now, struct broker_stall_counts *state,
                    bool others_progress)
{
    bool backlog = others_progress && now->strand_waits;
    bool appends = now->appends_wait && !backlog && !now->paused_by_move;

    /* The sync still counts after the requests that waited for it have timed out. */
    bool awaited = now->acks_wait || state->sync > 0;
    bool syncs = awaited && now->needs_sync && !(backlog && now->settings_wait) &&
                 now->synced_end == state->synced_end;

    if (now->disk_syncs != state->disk_syncs) {
        state->sync = 0;
    }

    /* An append may wait for the sync of older data. */
    if (now->progressed || now->synced_end > state->synced_end) {
        state->append = 0;
    }

    state->disk_syncs = now->disk_syncs;
    state->synced_end = now->synced_end;
    state->append = broker_count_if(now->online && appends, state->append);
    state->sync = broker_count_if(now->online && syncs, state->sync);
    return MAX(state->append, state->sync) > HUNG_CHECKS;
}

/* True if a hung partition should have got another leader long ago. The metadata may hang too. */
static bool failover_is_overdue(const struct broker_partition *part,
                                const struct broker_stall_counts *state,
                                const struct catalog_image *image)
{
    const struct catalog_topic *topic = catalog_find_id(image, part->topic_id);
    if (MAX(state->append, state->sync) <= 3 * HUNG_CHECKS || topic == NULL ||
        part->index >= topic->partition_count) {
        return false;
    }

    const struct catalog_partition *agreed = &topic->partitions[part->index];
    return agreed->leader == part->broker->host->node->node_id &&
           __builtin_popcount(agreed->isr) > 1;
}

/* Publish which disks hang, and have the replicas of all disks that are down given up. */
static void disks_update(struct broker *broker)
{
    const struct broker_disks *disks = broker->limits->disks;

    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        struct broker_disk *disk = disks->disks[i];
        disk->hangs = disk->hang_found;
        disk->hang_found = false;
        if (broker_disk_is_down(disk)) {
            broker_recovery_check_disks(broker);
        }
    }
}

static void check_partition(struct broker_partition *part, struct broker_progress_round *check)
{
    struct broker_stall_counts *state =
        broker_partition_extension(part, part->broker->recovery->key);
    const struct broker_activity now = broker_partition_activity(part);
    struct broker_disk *disk = broker_partition_disk(part);

    bool stalls_node = is_hung(&now, state, check->progressed);
    if (stalls_node && disk != NULL && disk->separate != NULL) {
        disk->hang_found = true;
        stalls_node = failover_is_overdue(part, state, check->image);
    }

    if (stalls_node) {
        check->found.hung++;
        check->found.replicated |= now.replicated;
    }
    broker_handover_check(part, &now, state, check);
}

struct broker_progress_report broker_progress_check(struct broker *broker, bool may_hand_over)
{
    uint64_t unread = atomic_fetch_add(&broker->partitions->checks_without_read, 1);
    struct broker_progress_round check = {
        .image = catalog_get(broker->catalog),
        .may_hand_over = may_hand_over,
        .progressed = atomic_exchange(&broker->partitions->progressed, false),
        .checks_without_read = unread};

    /* broker_table_visit would sort the topics, which takes too long for an urgent task. */
    for (int i = 0; i < BROKER_SHARDS; i++) {
        struct broker_table_shard *shard = &broker->partitions->table[i];
        pthread_rwlock_rdlock(&shard->lock);
        for (struct broker_topic *topic = shard->topics; topic != NULL; topic = topic->next) {
            for (int32_t p = 0; p < topic->partition_count; p++) {
                if (topic->partitions[p] != NULL) {
                    check_partition(topic->partitions[p], &check);
                }
            }
        }
        pthread_rwlock_unlock(&shard->lock);
    }

    disks_update(broker);
    broker_handovers_propose(broker, &check);
    catalog_unref(check.image);
    return check.found;
}
