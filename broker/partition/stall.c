/* stall.c -- finds partitions that make no progress although their node runs (decision 0067).
 *
 * A hung disk. An append has not ended, or a sync that acknowledgements wait for has not advanced.
 * An append that waits for a thread does not count while other partitions make progress: its owner
 * has a backlog. Nor does it count while its log is being synced further.
 * A move that holds appends waits for its target, and move_queue.c limits that time.
 * A sync does not count while its storage instance completes other syncs, or while the settings that
 * ask for it wait in such a backlog. This file only counts hung partitions;
 * cluster/watchdog.c gets the node fenced.
 *
 * A leader without followers. The ISR is too small to acknowledge records. Enough other replicas
 * are up, but none of them fetches, so they probably cannot reach this node. The leader then hands
 * the partition to the eligible replicas, which have every record below the high watermark.
 *
 * Time is counted in checks, so a pause of the process is not taken for a stall.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "lib/base/buffer.h"

enum {
    HUNG_CHECKS = 2 * BRK_CHECKS_PER_SESSION,
    ALONE_CHECKS = 3 * BRK_CHECKS_PER_SESSION / 2,
    /* A follower that has restarted must open its log before it can fetch. One that fetches other
     * partitions may only be slow. */
    PATIENT_CHECKS = 15 * BRK_CHECKS_PER_SESSION,
    HANDOVERS_MAX = 1000 /* in one check */
};

/* A partition of the image that this node hands over. */
struct handover {
    const struct cat_topic *topic;
    int32_t index;
    uint32_t successors; /* the eligible replicas that are up */
};

struct check {
    const struct cat_image *image;
    bool may_hand_over, progressed;
    bool followers_read; /* a follower has read some partition within ALONE_CHECKS */
    struct brk_progress_report found;
    struct buffer handovers;
};

static uint8_t count_if(bool condition, uint8_t count)
{
    return condition ? (uint8_t)MIN(count + 1, UINT8_MAX) : 0;
}

/* brk_activity_progress resets stall.append. @locks part->mu held */
static bool is_hung(struct brk_partition *part, const struct check *check)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t synced_end = atomic_load(&part->offsets.synced_end);
    bool online = part->state == BRK_PART_ONLINE;
    bool backlog = check->progressed && strand_is_queued(&part->strand);
    bool appends = (part->append.active || part->append.queue.head != NULL) && !backlog &&
                   part->move.hold != BRK_MOVE_HELD;
    /* The sync still counts after the requests that waited for it have timed out. */
    bool awaited = part->acks.queue.head != NULL || part->stall.sync > 0;
    bool syncs = awaited && atomic_load(&part->config.durable) &&
                 !(backlog && part->config.posted) && synced_end == part->stall.synced_end &&
                 synced_end < atomic_load(&part->offsets.written_end);
    uint32_t disk_syncs = part->disk == NULL ? 0 : atomic_load(&part->disk->syncs);
    if (disk_syncs != part->stall.disk_syncs) {
        part->stall.sync = 0;
    }
    if (synced_end > part->stall.synced_end) { /* an append may wait for the sync of older data */
        part->stall.append = 0;
    }
    part->stall.disk_syncs = disk_syncs;
    part->stall.synced_end = synced_end;
    part->stall.append = count_if(online && appends, part->stall.append);
    part->stall.sync = count_if(online && syncs, part->stall.sync);
    return MAX(part->stall.append, part->stall.sync) > HUNG_CHECKS;
}

/* Decide whether a leader with too small an ISR hands over its partition. A read for a follower
 * resets stall.alone. @locks part->mu held */
static void check_followers(struct brk_partition *part, struct check *check)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct cat_topic *topic = cat_find_id(check->image, part->topic_id);
    if (topic == NULL || part->index >= topic->partition_count ||
        topic->partitions[part->index].epoch != part->role->partition_epoch) {
        return; /* the role is about to change */
    }
    const struct cat_partition *p = &topic->partitions[part->index];
    uint32_t up = 0;
    uint64_t processes = 1; /* 0 means that none are noted */
    for (uint32_t i = 0; i < p->replica_count; i++) {
        const struct cat_node *node = cat_node(check->image, p->replicas[i]);
        if (node != NULL && !node->fenced && node->id != p->leader) {
            up |= 1u << i;
        }
        processes += node != NULL ? node->incarnation : 0;
    }
    if (part->stall.processes == 0) {
        part->stall.processes = processes;
    }
    bool restarted = processes != part->stall.processes; /* a node that was only fenced has not */
    /* A restarted replica may come from a snapshot. It leads only after a comparison of the logs. */
    struct handover handover = {
        .topic = topic, .index = part->index, .successors = up & p->eligible & ~p->restarted};
    bool helps = handover.successors != 0 && (uint32_t)__builtin_popcount(up) >= p->min_insync;
    part->stall.alone = count_if(helps && check->may_hand_over, part->stall.alone);
    if (part->stall.alone > (restarted || check->followers_read ? PATIENT_CHECKS : ALONE_CHECKS) &&
        check->found.handed_over < HANDOVERS_MAX) {
        part->stall.alone = 0;
        check->found.handed_over++;
        buffer_put(&check->handovers, &handover, sizeof handover);
    }
}

static void check_partition(struct brk_partition *part, struct check *check)
{
    pthread_mutex_lock(&part->mu);
    if (is_hung(part, check)) {
        check->found.hung++;
        check->found.replicated = check->found.replicated || part->role->replica_count > 1;
    }
    if (part->leads && part->state == BRK_PART_ONLINE &&
        part->role->isr_count < (uint32_t)part->role->min_insync) {
        check_followers(part, check);
    } else {
        part->stall.alone = 0;
        part->stall.processes = 0;
    }
    pthread_mutex_unlock(&part->mu);
}

static void proposal_free(struct brk_proposal *proposal, int status, const struct sti_err *err)
{
    (void)status; /* a later check tries again */
    (void)err;
    free(proposal);
}

static void propose(struct broker *broker, uint8_t *command, size_t len)
{
    struct brk_proposal *proposal = calloc(1, sizeof *proposal);
    if (proposal == NULL) {
        free(command);
        return;
    }
    proposal->done = proposal_free;
    brk_propose(broker, proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

/* Add the successors to the ISR, and then leave it. Each command is safe without the other.
 *
 * Joining the ISR declares that a replica has synced its log. If that is not known of a successor, this
 * replica reports itself as faulty instead. That also elects a successor, but leaves this replica not
 * eligible. */
static void hand_over(struct broker *broker, const struct handover *handover)
{
    const struct cat_partition *p = &handover->topic->partitions[handover->index];
    int32_t nodes[CAT_REPLICATION_MAX];
    struct cat_isr isr = {.id = handover->topic->id,
                          .partition = handover->index,
                          .partition_epoch = p->epoch,
                          .leader_epoch = p->leader_epoch,
                          .nodes = nodes};
    struct cat_report report = {.id = isr.id,
                                .partition = isr.partition,
                                .partition_epoch = p->epoch,
                                .node = p->leader,
                                .incarnation = broker->host->node->incarnation,
                                .state = CAT_FAULTY};
    size_t len = 0;
    for (uint32_t i = 0; i < p->replica_count; i++) {
        if (((p->isr | handover->successors) >> i & 1u) != 0) {
            nodes[isr.count++] = p->replicas[i];
        }
    }
    if ((handover->successors & p->unsynced) == 0) {
        uint8_t *command = cat_encode_isr(&isr, 1, &len);
        propose(broker, command, len);
        report.partition_epoch++;
        report.state = CAT_BEHIND;
    }
    uint8_t *command = cat_encode_report(&report, &len);
    propose(broker, command, len);
}

struct brk_progress_report brk_progress_check(struct broker *broker, bool may_hand_over)
{
    uint64_t unread = atomic_fetch_add(&broker->partitions->checks_without_read, 1);
    struct check check = {.image = cat_get(broker->catalog),
                          .may_hand_over = may_hand_over,
                          .progressed = atomic_exchange(&broker->partitions->progressed, false),
                          .followers_read = unread < ALONE_CHECKS};
    /* brk_table_visit would sort the topics, which takes too long for an urgent task. */
    for (int i = 0; i < BRK_SHARDS; i++) {
        struct brk_table_shard *shard = &broker->partitions->table[i];
        pthread_rwlock_rdlock(&shard->lock);
        for (struct brk_topic *topic = shard->topics; topic != NULL; topic = topic->next) {
            for (int32_t p = 0; p < topic->partition_count; p++) {
                if (topic->partitions[p] != NULL) {
                    check_partition(topic->partitions[p], &check);
                }
            }
        }
        pthread_rwlock_unlock(&shard->lock);
    }
    const struct handover *handovers = (const void *)check.handovers.data;
    for (size_t i = 0; i < check.handovers.len / sizeof *handovers; i++) {
        hand_over(broker, &handovers[i]);
    }
    free(check.handovers.data);
    cat_unref(check.image);
    return check.found;
}
