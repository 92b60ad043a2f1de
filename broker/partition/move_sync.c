/* move_sync.c -- syncs a replica that remains after a move, and reports that to the cluster.
 *
 * A replica that a move drops may have the only synced copy of old records. So the move ends only
 * when every in-sync replica that remains has reported a sync (catalog/elections.c). Such a replica
 * has all acknowledged records, so one sync is enough, and appends go on meanwhile. A report counts
 * only in the partition epoch in which its sync began.
 *
 * The same report ends the mark `unsynced` of a replica whose topic has begun to sync its records.
 * With that mark, a power failure of all nodes would count as a loss, and abort transactions. So
 * commits wait for its end (transactions/state_machine.c).
 *
 * The watchdog does not time these syncs. A first sync may be long, and delays only the move.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

/* A sync, and then its report. */
struct move_sync {
    struct fair_task fair_task;
    struct sti_storage_sync op;
    struct list_node node;         /* in the queue `synced` */
    struct broker_partition *part; /* holds a reference */
    struct broker_log *log;        /* holds a reference until the sync has ended */
    int32_t partition_epoch;
    bool reports; /* a move waits for it, or it ends the mark */
    bool ends_mark;
};

/* Free a sync, and arrange the next one if it has failed or a new role needs one. */
static void move_sync_end(struct move_sync *sync, int status)
{
    struct broker_partition *part = sync->part;

    pthread_mutex_lock(&part->mu);
    bool has_new_role = part->role->partition_epoch != sync->partition_epoch;
    bool retries = status != STI_OK && sync->reports && !has_new_role && !broker_is_closing(part);
    bool needs_another = has_new_role || part->move_sync.due;
    part->move_sync.running = false;
    if (retries) {
        part->move_sync.due = true;
        part->broker->partitions->callbacks->schedule_recovery(part->broker);
    }
    pthread_mutex_unlock(&part->mu);

    if (needs_another) {
        broker_move_sync_if_due(part);
    }
    free(sync);
    broker_partition_unref(part);
}

/* ---- the report ------------------------------------------------------------------------------ */

static uint8_t *reports_encode(struct list *syncs, uint32_t count, size_t *len)
{
    struct catalog_report *reports = xcalloc(count, sizeof *reports);
    struct catalog_report *report = reports;

    LIST_FOR_EACH (sync, syncs, struct move_sync, node) {
        const struct sti_node *self = sync->part->broker->host->node;
        *report++ = (struct catalog_report){.id = sync->part->topic_id,
                                            .partition = sync->part->index,
                                            .partition_epoch = sync->partition_epoch,
                                            .node = self->node_id,
                                            .incarnation = self->incarnation,
                                            .keeps_syncing = sync->ends_mark};
    }

    uint8_t *command = catalog_encode_synced(reports, count, len);
    free(reports);
    return command;
}

/* A command has one status for all its reports. Those that were applied bring a new role, which
 * ends their retries. */
static void reports_done(struct broker *broker, struct list *syncs, int status,
                         const struct sti_err *err)
{
    (void)broker;
    (void)err;

    LIST_FOR_EACH_SAFE (sync, syncs, struct move_sync, node) {
        list_remove(&sync->node);
        move_sync_end(sync, status);
    }
}

const struct broker_proposal_kind broker_synced_proposals = {.entries_max = 4000,
                                                             .in_flight_max = 1,
                                                             .flags = STI_PROPOSAL_FREES_SPACE,
                                                             .encode = reports_encode,
                                                             .done = reports_done};

/* ---- the sync -------------------------------------------------------------------------------- */

static void sync_done(struct sti_storage_sync *op, int status, const struct sti_err *err)
{
    struct move_sync *sync = STI_CONTAINER_OF(op, struct move_sync, op);
    struct broker_partition *part = sync->part;
    struct broker_log *log = sync->log;
    (void)err;

    fair_queue_leave(&part->broker->partitions->syncing, sync->fair_task.client_key);
    if (status != STI_OK) {
        sti_log(part->broker->host, STI_LOG_WARN, "reassignment_sync_failed",
                "this replica could not be synced, so no move of it can end; the node tries again",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(status)));
    }

    broker_partition_ref(part); /* the next step may free `sync` at once */
    if (status == STI_OK && sync->reports) {
        (void)broker_proposals_add(&part->broker->partitions->synced, &sync->node,
                                   /* urgent */ false);
    } else {
        move_sync_end(sync, status);
    }

    broker_log_put(log); /* the broker may be freed after this */
    broker_partition_unref(part);
}

static void sync_run(struct sti_task *task)
{
    struct move_sync *sync = STI_CONTAINER_OF(task, struct move_sync, fair_task.task);

    /* A topic in memory has no synced copy that a move could drop. */
    if (!broker_is_durable(&sync->log->storage)) {
        sync_done(&sync->op, STI_OK, NULL);
        return;
    }

    int rc = sync->log->vt->sync(sync->log->store, &sync->op);
    if (rc != STI_OK) {
        sync_done(&sync->op, rc, NULL);
    }
}

/* True if a sync would make this replica as durable as the others. @locks part->mu held */
static bool can_replace_others(const struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (!broker_can_append(part) || part->log == NULL || part->records_lost || part->disk_down) {
        return false;
    }

    /* The topic may be leaving memory, and the other replicas may be on their disks already. */
    return broker_is_durable(&part->storage) || !broker_must_move(part);
}

void broker_move_sync_if_due(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    bool due = part->move_sync.due && !part->move_sync.running && !broker_is_closing(part);

    if (due && can_replace_others(part)) {
        struct move_sync *sync = xmalloc(sizeof *sync);
        *sync = (struct move_sync){
            .fair_task = {.task.run = sync_run, .client_key = broker_sync_client_key(part)},
            .op = {.struct_size = sizeof sync->op, .done = sync_done},
            .part = part,
            .log = broker_log_ref(part->log),
            .partition_epoch = part->role->partition_epoch,
            .reports = part->move_sync.awaited || part->move_sync.ends_mark,
            .ends_mark = part->move_sync.ends_mark};

        part->move_sync.due = false;
        part->move_sync.running = true;
        broker_partition_ref(part);
        fair_queue_enter(&part->broker->partitions->syncing, &sync->fair_task);
    } else if (due) {
        part->broker->partitions->callbacks->schedule_recovery(part->broker);
    }
    pthread_mutex_unlock(&part->mu);
}

void broker_move_sync_if_marked(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    if (!part->move_sync.is_marked || !part->broker->clustered) {
        return;
    }

    /* A replica that may move to memory would stop syncing. New settings and a move call again. A
     * move to another disk may take hours, and the mark must not wait for it. */
    pthread_mutex_lock(&part->mu);
    bool stays = broker_is_durable(&part->storage) && !part->config.posted &&
                 !broker_storage_is_volatile(part->broker, part->config.values.storage);
    bool begins = stays && !part->move_sync.ends_mark;
    if (begins) {
        part->move_sync.ends_mark = part->move_sync.due = true;
    }
    pthread_mutex_unlock(&part->mu);

    if (begins) {
        broker_move_sync_if_due(part);
    }
}
