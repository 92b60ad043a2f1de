/* isr.c -- proposes changes of the in-sync replicas (ISR) for the partitions that this node leads.
 *
 * When another node fails or returns, all partitions that it shares with this node change at once.
 * So only one command is in flight, and the changes that arrive meanwhile form the next command.
 *
 * A command returns only one status. The result of each change follows from the cluster state. If
 * the partition epoch has advanced, this change or another one was applied, and the new role shows
 * which. Otherwise the change was refused, or its outcome is unknown.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

struct broker_isr_change {
    struct list_node node;
    struct sti_isr_change *op;     /* borrowed from the plugin until `done` */
    struct broker_partition *part; /* holds a reference */
    int32_t leader_epoch;
};

/* Validate a change. The proposed ISR may take effect at any time from now on, so it counts for
 * isr_count_min until the next role arrives.
 * @return STI_OK, STI_E_STALE_EPOCH, STI_E_NOT_LEADER, STI_E_INVALID_ARGUMENT */
static int change_begin(struct broker_partition *part, const struct sti_isr_change *op,
                        struct broker_isr_change *change)
{
    pthread_mutex_lock(&part->mu);
    const struct broker_role *role = part->role;
    uint32_t isr =
        catalog_isr_bits(role->replicas, role->replica_count, role->leader, op->isr, op->isr_count);

    int rc = STI_OK;
    if (op->partition_epoch != role->partition_epoch) {
        rc = STI_E_STALE_EPOCH;
    } else if (!part->leads) {
        rc = STI_E_NOT_LEADER;
    } else if (isr == 0) {
        rc = STI_E_INVALID_ARGUMENT;
    } else if (op->isr_count < part->isr_count_min) {
        part->isr_count_min = op->isr_count;
    }

    change->leader_epoch = role->leader_epoch;
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* Return the status of one change of a command that has failed with `status`. */
static int change_status(const struct catalog_image *image, const struct broker_isr_change *change,
                         int status)
{
    const struct catalog_topic *topic = catalog_find_id(image, change->part->topic_id);
    if (topic == NULL || change->part->index >= topic->partition_count) {
        return STI_E_UNKNOWN_TOPIC;
    }
    if (topic->partitions[change->part->index].epoch != change->op->partition_epoch) {
        return STI_E_STALE_EPOCH;
    }

    /* These two errors belong to another change. */
    if (status == STI_E_STALE_EPOCH || status == STI_E_UNKNOWN_TOPIC) {
        return STI_E_PRECONDITION;
    }
    return status;
}

/* Reset isr_count_min after a change was refused. */
static void change_refused(struct broker_partition *part, int32_t partition_epoch)
{
    pthread_mutex_lock(&part->mu);
    if (part->role->partition_epoch == partition_epoch) {
        part->isr_count_min = part->role->isr_count;
    }
    pthread_mutex_unlock(&part->mu);
}

static void changes_done(struct broker *broker, struct list *changes, int status,
                         const struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    bool single = list_first(changes) == list_last(changes);

    LIST_FOR_EACH_SAFE (change, changes, struct broker_isr_change, node) {
        struct sti_err reason = *err;
        int rc = status;
        if (status != STI_OK && !single) {
            rc = change_status(image, change, status);
        }
        list_remove(&change->node);

        if (rc != status) {
            sti_err_set(&reason, rc, "the in-sync replicas were not changed: %s",
                        sti_status_text(rc));
        }

        /* Only these are certain refusals. After a timeout, the smaller ISR may still apply. */
        if (rc == STI_E_PRECONDITION || rc == STI_E_INVALID_ARGUMENT) {
            change_refused(change->part, change->op->partition_epoch);
        }

        change->op->done(change->op, rc, rc == STI_OK ? NULL : &reason);
        broker_partition_unref(change->part);
        free(change);
    }

    catalog_unref(image);
}

static uint8_t *changes_encode(struct list *changes, uint32_t count, size_t *len)
{
    struct catalog_isr *entries = xcalloc(count, sizeof *entries);
    struct catalog_isr *entry = entries;

    LIST_FOR_EACH (c, changes, struct broker_isr_change, node) {
        *entry++ = (struct catalog_isr){.id = c->part->topic_id,
                                        .partition = c->part->index,
                                        .partition_epoch = c->op->partition_epoch,
                                        .leader_epoch = c->leader_epoch,
                                        .nodes = c->op->isr,
                                        .incarnations = c->op->incarnations,
                                        .count = c->op->isr_count,
                                        .lost = c->op->lost,
                                        .lost_count = c->op->lost_count};
    }

    uint8_t *command = catalog_encode_isr(entries, count, len);
    free(entries);
    return command;
}

const struct broker_proposal_kind broker_isr_proposals = {
    .entries_max = 4000, .in_flight_max = 1, .encode = changes_encode, .done = changes_done};

int broker_isr_change(void *ctx, struct sti_isr_change *op)
{
    struct broker_partition *part = ctx;
    struct broker_isr_change *change = xcalloc(1, sizeof *change);

    int rc = change_begin(part, op, change);
    if (rc != STI_OK) {
        free(change);
        return rc;
    }

    change->op = op;
    change->part = part;
    broker_partition_ref(part);

    (void)broker_proposals_add(&part->broker->partitions->isr, &change->node, /* urgent */ false);
    return STI_OK;
}
