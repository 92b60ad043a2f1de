/* handover.c -- hands over the partitions of a leader whose followers do not fetch
 * (decisions/replication.md#gray-failures).
 *
 * The ISR is too small to acknowledge records. Enough other replicas
 * are up, but none of them fetches, so they probably cannot reach this node. The leader then hands
 * the partition to the eligible replicas, which have every record below the high watermark.
 *
 * So does the last member of an ISR whose disk hangs, unless the disks of the eligible replicas
 * hang too.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/recovery/recovery.h"
#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"

enum {
    ALONE_CHECKS = 3 * BROKER_CHECKS_PER_SESSION / 2,
    /* A follower that has restarted must open its log before it can fetch. But it may not reach
     * this node either, and OPERATIONS.md allows ten sessions for a return and a handover. */
    RESTART_CHECKS = 7 * BROKER_CHECKS_PER_SESSION,
    /* A follower that fetches other partitions may only be slow. */
    PATIENT_CHECKS = 15 * BROKER_CHECKS_PER_SESSION,
    DISK_DOWN_CHECKS = 3 * BROKER_CHECKS_PER_SESSION,
    HANDOVERS_MAX = 1000 /* in one check */
};

/* A partition of the image that this node hands over. */
struct handover {
    const struct catalog_topic *topic;
    int32_t index;
    uint32_t successors; /* the eligible replicas that are up, and have not restarted */
};

/* Count one check in which a handover would help or not, and add it to the round after more than
 * `patience` such checks in a row. @return true if it was added */
static bool hand_over_if_due(const struct handover *handover, bool helps, int patience,
                             struct broker_stall_counts *state, struct broker_progress_round *check)
{
    state->alone = broker_count_if(helps && check->may_hand_over, state->alone);
    if (state->alone <= patience || check->handovers.len >= HANDOVERS_MAX * sizeof *handover) {
        return false;
    }

    state->alone = 0;
    buffer_put(&check->handovers, handover, sizeof *handover);
    return true;
}

/* The set of a partition's replicas whose disks hang or may hang. */
static uint32_t replicas_on_silent_disks(struct broker_partition *part,
                                         const struct catalog_partition *p)
{
    struct broker *broker = part->broker;
    uint32_t silent = 0;

    for (uint32_t i = 0; i < p->replica_count; i++) {
        if (broker->partitions->callbacks->disk_is_silent(broker, p->replicas[i],
                                                          broker_partition_disk(part))) {
            silent |= 1u << i;
        }
    }
    return silent;
}

/* Hand over a partition whose local disk is down, if this node is the last member of its ISR.
 * The strand may hang with an old role, so only the cluster state counts here. */
static void check_on_down_disk(struct broker_partition *part, struct broker_stall_counts *state,
                               struct broker_progress_round *check)
{
    const struct catalog_topic *topic = catalog_find_id(check->image, part->topic_id);
    if (topic == NULL || part->index >= topic->partition_count) {
        return;
    }

    const struct catalog_partition *p = &topic->partitions[part->index];
    bool leads_alone =
        p->leader == part->broker->host->node->node_id && __builtin_popcount(p->isr) == 1;

    /* A replica whose own disk hangs would be no better as the leader. */
    uint32_t healthy = 0;
    if (leads_alone) {
        healthy =
            p->eligible & catalog_replicas_up(check->image, p) & ~replicas_on_silent_disks(part, p);
    }

    /* A restarted replica is a reason for the handover too, but it leads only after a comparison
     * of the logs. */
    const struct handover handover = {
        .topic = topic, .index = part->index, .successors = healthy & ~p->restarted};
    (void)hand_over_if_due(&handover, healthy != 0, DISK_DOWN_CHECKS, state, check);
}

void broker_handover_check(struct broker_partition *part, const struct broker_activity *now,
                           struct broker_stall_counts *state, struct broker_progress_round *check)
{
    if (broker_disk_is_down(broker_partition_disk(part))) {
        check_on_down_disk(part, state, check);
        return;
    }
    if (!now->online || !now->needs_followers) {
        state->processes = state->alone = 0;
        return;
    }

    state->alone = now->follower_read ? 0 : state->alone;
    const struct catalog_topic *topic = catalog_find_id(check->image, part->topic_id);
    if (topic == NULL || part->index >= topic->partition_count ||
        topic->partitions[part->index].epoch != now->partition_epoch) {
        return; /* the role is about to change */
    }

    const struct catalog_partition *p = &topic->partitions[part->index];
    uint32_t up = 0;
    uint64_t processes = 1; /* 0 means that none are noted */
    for (uint32_t i = 0; i < p->replica_count; i++) {
        const struct catalog_node *node = catalog_node(check->image, p->replicas[i]);
        if (node != NULL && !node->fenced && node->id != p->leader) {
            up |= 1u << i;
        }
        processes += node != NULL ? node->incarnation : 0;
    }

    if (state->processes == 0) {
        state->processes = processes;
    }

    bool restarted = processes != state->processes; /* a node that was only fenced has not */

    /* A restarted replica may come from a snapshot. It leads only after a comparison of the
     * logs. */
    struct handover handover = {
        .topic = topic, .index = part->index, .successors = up & p->eligible & ~p->restarted};
    bool helps = handover.successors != 0 && (uint32_t)__builtin_popcount(up) >= p->min_insync;

    int patience = restarted ? RESTART_CHECKS : ALONE_CHECKS;
    if (check->checks_without_read < ALONE_CHECKS) {
        patience = PATIENT_CHECKS;
    }

    if (hand_over_if_due(&handover, helps, patience, state, check)) {
        check->found.handed_over++;
    }
}

static void proposal_free(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    (void)status; /* a later check tries again */
    (void)err;
    free(proposal);
}

static void propose(struct broker *broker, uint8_t *command, size_t len)
{
    struct broker_proposal *proposal = xcalloc(1, sizeof *proposal);
    proposal->done = proposal_free;
    broker_propose(broker, proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

/* Add the successors to the ISR, and then leave it. Each command is safe without the other.
 *
 * Joining the ISR declares that a replica has synced its log. If that is not known of a successor,
 * or if all eligible replicas have restarted, this replica reports that it may lack records
 * instead. That also leads to an election, and the cluster does not forget this log. */
static void hand_over(struct broker *broker, const struct handover *handover)
{
    const struct catalog_partition *p = &handover->topic->partitions[handover->index];
    int32_t nodes[CATALOG_REPLICATION_MAX];
    struct catalog_isr isr = {.id = handover->topic->id,
                              .partition = handover->index,
                              .partition_epoch = p->epoch,
                              .leader_epoch = p->leader_epoch,
                              .nodes = nodes};
    struct catalog_report report = {.id = isr.id,
                                    .partition = isr.partition,
                                    .partition_epoch = p->epoch,
                                    .node = p->leader,
                                    .incarnation = broker->host->node->incarnation,
                                    .state = CATALOG_MAY_LACK_RECORDS};
    size_t len = 0;

    for (uint32_t i = 0; i < p->replica_count; i++) {
        if (((p->isr | handover->successors) >> i & 1u) != 0) {
            nodes[isr.count++] = p->replicas[i];
        }
    }

    if (handover->successors != 0 && (handover->successors & p->unsynced) == 0) {
        uint8_t *command = catalog_encode_isr(&isr, 1, &len);
        propose(broker, command, len);
        report.partition_epoch++;
        report.state = CATALOG_BEHIND;
    }

    uint8_t *command = catalog_encode_report(&report, &len);
    propose(broker, command, len);
}

void broker_handovers_propose(struct broker *broker, struct broker_progress_round *check)
{
    const struct handover *handovers = (const void *)check->handovers.data;
    for (size_t i = 0; i < check->handovers.len / sizeof *handovers; i++) {
        hand_over(broker, &handovers[i]);
    }
    free(check->handovers.data);
}
