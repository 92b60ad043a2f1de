/* replica_failure.c -- reports failed replicas of this node to the cluster.
 *
 * A replica is unwritable if it accepts no appends: its log is corrupted, a write or sync has
 * failed, or its disk is full while it leads. After a report the cluster elects another leader. If
 * there is none, this replica stays leader and serves what it can read. If all disks are full,
 * leadership comes back to it. So it reports a full disk again only after a pause that grows:
 * retention and uploads, which free space, need a leader that stays. If another replica is in sync,
 * a full disk is reported as "behind": the log is intact, so the replica stays eligible. Any other
 * unwritable replica is remembered as one that may lack records (catalog_failure_state).
 *
 * A replica may lack records if its log is missing, or if its last complete records are missing or
 * corrupted. It serves neither clients nor followers until it has reported that, and it leads again
 * only after the logs of the replicas were compared (cluster/unclean_recovery.c).
 *
 * The replication plugin sees an offline follower as a replica without a leader. Otherwise the
 * follower would report its log end offset, and rejoin the ISR of an idle partition.
 *
 * Once the replica cannot be elected, a corrupted log is refetched (recovery/), and a missing log
 * is created and replicated again (topics/apply.c).
 *
 * While a disk is down, all its replicas leave the ISR, except a last member. Their strands may
 * hang, so these reports do not use them. The logs stay open, and resume when the disk does. A
 * disk that only hangs has lost nothing, however long that lasts: its replicas are "behind", and a
 * last member hands over to an eligible replica (recovery/handover.c). But if the disks of all
 * in-sync replicas hang, they all stay: the first to leave would lose its eligibility for nothing.
 *
 * Each report is a command. One new topic on a full disk causes thousands, which must not delay or
 * displace other commands. So only IN_FLIGHT_MAX are proposed at a time, and those of replicas that
 * were never created come last.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

enum { IN_FLIGHT_MAX = 64, FULL_PAUSE_US = 10000000, FULL_DOUBLINGS = 4 };

struct report {
    struct sti_task task;
    struct list_node node;         /* in the queue `reports` */
    struct broker_partition *part; /* holds a reference */
    int32_t epoch;                 /* the partition epoch of the report */
    enum catalog_replica_state state;
    bool of_disk; /* from broker_replica_check_disk */
};

uint8_t *broker_failure_encode(const struct broker_partition *part, int32_t epoch, int state,
                               size_t *len)
{
    struct broker *broker = part->broker;
    int32_t self = broker->host->node->node_id;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *node = catalog_node(image, self);
    const struct catalog_report report = {.id = part->topic_id,
                                          .partition = part->index,
                                          .partition_epoch = epoch,
                                          .node = self,
                                          .incarnation = node == NULL ? 0 : node->incarnation,
                                          .state = (enum catalog_replica_state)state};

    catalog_unref(image);
    return catalog_encode_report(&report, len);
}

static void report_free(struct report *report)
{
    struct broker_partition *part = report->part;
    free(report);
    broker_partition_unref(part);
}

static void report_done(struct broker *broker, struct list *reports, int status,
                        const struct sti_err *err)
{
    struct report *report = STI_CONTAINER_OF(list_pop_front(reports), struct report, node);
    struct broker_partition *part = report->part;

    pthread_mutex_lock(&part->mu);
    if (report->of_disk) {
        part->health.disk_report_posted = false;
    } else {
        part->health.report_posted = false;
    }

    bool newer = part->next_role != NULL || part->role->partition_epoch != report->epoch;
    if (status == STI_OK) {
        part->health.reported_epoch = report->epoch;
        if (report->state == CATALOG_MAY_LACK_RECORDS) {
            part->records_lost = false;
        }
    } else if (newer && !report->of_disk) {
        /* Check again with the new role. Only a full disk is reported as behind here, and its
         * next report would come only after the pause. */
        part->health.disk_full |= report->state == CATALOG_BEHIND;
        broker_failure_report(part);
    }
    pthread_mutex_unlock(&part->mu);

    if (status == STI_OK && report->state == CATALOG_MAY_LACK_RECORDS) {
        sti_log(broker->host, STI_LOG_WARN, "replica_reported",
                "records are missing at the end of this replica: it becomes leader only if no "
                "other replica can",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    } else if (status == STI_OK) {
        sti_log(broker->host, STI_LOG_WARN, "replica_reported",
                "this replica takes no appends: it becomes leader only if no other replica can",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    } else if (!newer) {
        sti_log(broker->host, STI_LOG_WARN, "replica_not_reported", err->msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(status)));
        /* The periodic task retries the report. */
        broker->partitions->callbacks->schedule_recovery(broker);
    }

    report_free(report);
}

/* Returns the state to report for a replica that takes no appends. */
static enum catalog_replica_state failure_state(const struct broker_partition *part, bool corrupt)
{
    const struct catalog_image *image = catalog_get(part->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, part->topic_id);

    /* Without the partition or the replica, the command is refused whatever it says. */
    enum catalog_replica_state state = CATALOG_UNWRITABLE;
    if (topic != NULL && part->index < topic->partition_count) {
        const struct catalog_partition *p = &topic->partitions[part->index];
        int replica = catalog_replica_index(p, part->broker->host->node->node_id);
        if (replica >= 0) {
            state = catalog_failure_state(image, p, replica, corrupt);
        }
    }

    catalog_unref(image);
    return state;
}

/* Encode a report, or drop it if its partition has been closed. */
static uint8_t *report_encode(struct list *reports, uint32_t count, size_t *len)
{
    STI_ASSERT(count == 1);
    struct report *report = STI_CONTAINER_OF(list_first(reports), struct report, node);
    const struct broker_partition_snapshot now = broker_partition_snapshot(report->part);
    if (now.closing) {
        list_remove(&report->node);
        report_free(report);
        return NULL;
    }

    enum catalog_replica_state state = report->state;
    if (state == CATALOG_UNWRITABLE) {
        state = failure_state(report->part, now.offline_code == STI_E_DATA_LOSS);
    }
    return broker_failure_encode(report->part, report->epoch, (int)state, len);
}

const struct broker_proposal_kind broker_failure_proposals = {.entries_max = 1,
                                                              .in_flight_max = IN_FLIGHT_MAX,
                                                              .flags = STI_PROPOSAL_FREES_SPACE,
                                                              .encode = report_encode,
                                                              .done = report_done};

static void report_run(struct sti_task *task)
{
    struct report *report = STI_CONTAINER_OF(task, struct report, task);
    struct broker_partition *part = report->part;

    pthread_mutex_lock(&part->mu);
    bool unwritable = part->state == BROKER_PART_OFFLINE || (part->health.disk_full && part->leads);
    report->epoch = part->role->partition_epoch;

    /* A loss matters only if this replica can be elected. */
    part->records_lost = part->records_lost && part->electable;

    bool only_full = part->state == BROKER_PART_ONLINE && part->role->isr_count > 1;
    if (part->records_lost) {
        report->state = CATALOG_MAY_LACK_RECORDS;
    } else if (only_full) {
        report->state = CATALOG_BEHIND; /* the log is intact, so the replica stays eligible */
    } else {
        report->state = CATALOG_UNWRITABLE;
    }
    part->health.disk_full = false;

    bool is_new_failure = unwritable && part->health.reported_epoch != report->epoch;
    bool send = part->records_lost || (is_new_failure && part->electable);
    if (unwritable && !send) { /* the failure is already reported, or does not matter */
        part->health.reported_epoch = report->epoch;
    }

    part->health.report_posted = send;
    pthread_mutex_unlock(&part->mu);

    /* An offline follower must stop fetching, with or without a report. */
    broker_replication_notify(part);
    if (!send) {
        report_free(report);
        return;
    }

    /* One new topic on a full disk causes thousands of reports, which must not delay others. */
    bool urgent = !part->open.create;
    (void)broker_proposals_add(&part->broker->partitions->reports, &report->node, urgent);
}

bool broker_failure_is_unreported(const struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    return part->records_lost || (part->state == BROKER_PART_OFFLINE &&
                                  part->health.reported_epoch != part->role->partition_epoch);
}

void broker_failure_report(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->health.report_posted || broker_is_closing(part) || !part->broker->clustered) {
        return;
    }

    struct report *report = xcalloc(1, sizeof *report);
    part->health.report_posted = true;
    report->task.run = report_run;
    report->part = part;
    broker_partition_ref(part);
    broker_strand_post(part, &report->task);
}

void broker_replica_report_disk_full(struct broker_partition *part)
{
    uint64_t now_us = sti_now_us(part->broker->host);

    pthread_mutex_lock(&part->mu);
    uint64_t since_us = now_us - part->health.full_us;

    /* If all disks are full, each report only passes leadership on. So the pause doubles, and
     * starts again after a long time without a report. */
    uint64_t forget_us = (uint64_t)FULL_PAUSE_US << (FULL_DOUBLINGS + 1);
    uint64_t pause_us = (uint64_t)FULL_PAUSE_US << part->health.full_reports;
    bool is_first = part->health.full_us == 0 || since_us > forget_us;
    bool is_due = is_first || since_us >= pause_us;

    if (part->leads && part->health.reported_epoch != part->role->partition_epoch && is_due) {
        part->health.full_us = now_us;
        if (is_first) {
            part->health.full_reports = 0;
        } else if (part->health.full_reports < FULL_DOUBLINGS) {
            part->health.full_reports++;
        }
        part->health.disk_full = true;
        broker_failure_report(part);
    }
    pthread_mutex_unlock(&part->mu);
}

bool broker_replica_is_handing_over(struct broker_partition *part)
{
    struct broker *broker = part->broker;
    bool has_quorum = !broker_is_cut_off(broker, sti_now_us(broker->host));

    pthread_mutex_lock(&part->mu);
    bool is_reported =
        part->health.report_posted || part->health.reported_epoch == part->role->partition_epoch;
    bool hands_over = !part->leads || (is_reported && has_quorum && part->role->isr_count > 1);
    pthread_mutex_unlock(&part->mu);
    return hands_over;
}

bool broker_replica_report_read_error(struct broker_partition *part)
{
    struct sti_err reason;
    sti_err_set(&reason, STI_E_IO, "%s-%d cannot be read from the disk", part->topic, part->index);

    /* The last in-sync replica stays online, because no other one could take over. */
    pthread_mutex_lock(&part->mu);
    bool has_others = part->role->isr_count > 1;
    bool goes_offline = has_others && part->state == BROKER_PART_ONLINE;
    if (goes_offline) {
        broker_retry_backoff(part, /* failed */ true);
        broker_partition_set_state(part, BROKER_PART_OFFLINE, &reason);
    }
    pthread_mutex_unlock(&part->mu);

    if (goes_offline) {
        sti_log(part->broker->host, STI_LOG_ERROR, "partition_offline", reason.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(STI_E_IO)));
        broker_offline_report(part->broker);
        part->broker->partitions->callbacks->schedule_recovery(part->broker);
    }
    return has_others;
}

/* ---- a disk that is down --------------------------------------------------------------------- */

/* Return the report that is due for a replica on such a disk, or NULL. After a hang the log is
 * intact, so the replica may stay eligible. */
static struct report *disk_report_new(struct broker_partition *part, bool failed)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker_role *role = broker_role_latest(part);
    int32_t self = part->broker->host->node->node_id;
    if (part->health.disk_report_posted || part->health.reported_epoch == role->partition_epoch) {
        return NULL;
    }

    bool electable = false;
    bool in_sync = false;
    for (uint32_t i = 0; i < role->replica_count; i++) {
        if (role->replicas[i] == self && (role->complete >> i & 1u) != 0) {
            electable = true;
        }
        if (i < role->isr_count && role->isr[i] == self) {
            in_sync = true;
        }
    }

    bool due = failed ? electable : in_sync && role->isr_count > 1;
    if (!due) {
        return NULL;
    }

    struct report *report = xmalloc(sizeof *report);
    *report = (struct report){.part = part,
                              .epoch = role->partition_epoch,
                              .state = failed ? CATALOG_UNWRITABLE : CATALOG_BEHIND,
                              .of_disk = true};
    part->health.disk_report_posted = true;
    broker_partition_ref(part);
    return report;
}

struct disk_change {
    struct sti_task task;
    struct broker_partition *part;
};

static void disk_change_run(struct sti_task *task)
{
    struct broker_partition *part = STI_CONTAINER_OF(task, struct disk_change, task)->part;

    pthread_mutex_lock(&part->mu);
    bool closing = broker_is_closing(part);
    part->health.disk_changed = false;
    pthread_mutex_unlock(&part->mu);

    if (!closing) {
        broker_replication_notify(part);
    }
}

/* True if this replica is in sync with others, and all their disks seem to hang too.
 * @locks part->mu held */
static bool isr_hangs_together(const struct broker_partition *part, const struct broker_disk *disk)
{
    struct broker *broker = part->broker;
    const struct broker_role *role = broker_role_latest(part);
    bool in_sync = false;

    for (uint32_t i = 0; i < role->isr_count; i++) {
        if (role->isr[i] == broker->host->node->node_id) {
            in_sync = true;
        } else if (!broker->partitions->callbacks->disk_is_silent(broker, role->isr[i], disk)) {
            return false;
        }
    }
    return in_sync && role->isr_count > 1;
}

void broker_replica_release_clients(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct broker_batch *queued = broker_batches_take(&part->append.queue);
    pthread_mutex_unlock(&part->mu);

    /* After a timeout, a client would try this node again. */
    broker_partition_fail_acks(part, STI_E_NOT_LEADER,
                               "is on a disk that has failed or hangs, and another node takes "
                               "over; the records may be stored");
    broker_batches_fail(part, queued, STI_E_UNAVAILABLE,
                        "is on a disk that has failed or hangs, and another node takes over");
    broker_wake_fetches(part, BROKER_WAKE_ALL);
}

bool broker_replica_check_disk(struct broker_partition *part)
{
    const struct sti_host *host = part->broker->host;
    const struct broker_disk *disk = part->disk;
    bool down = broker_disk_is_down(disk);

    pthread_mutex_lock(&part->mu);
    if (down && disk->separate != NULL) {
        broker_open_queue_post_now(part); /* the opens of other disks need its slot */
    }

    bool is_affected = down || part->disk_down || part->health.disk_changed;
    if (!is_affected || !part->broker->clustered || broker_is_closing(part)) {
        pthread_mutex_unlock(&part->mu);
        return false;
    }

    if (down && !disk->failed && isr_hangs_together(part, disk)) {
        down = false;
    }

    /* A former leader must apply its new role before it serves again. */
    bool paused = down || (part->disk_down && part->next_role != NULL);
    if (paused != part->disk_down) {
        part->health.disk_changed = true;
    }
    part->disk_down = paused;
    bool changed = part->health.disk_changed;
    bool given_up = broker_is_given_up(part);

    struct report *report = NULL;
    if (down && broker_role_latest(part)->replica_count > 1) {
        report = disk_report_new(part, disk->failed);
    }
    pthread_mutex_unlock(&part->mu);

    /* All threads of the disk may hang, so use this one. A strand that is busy or has ended
     * refuses. */
    if (changed) {
        struct disk_change change = {.task.run = disk_change_run, .part = part};
        (void)host->strand_try_run(host->ctx, &part->strand, &change.task);
    }
    if (report != NULL) {
        (void)broker_proposals_add(&part->broker->partitions->reports, &report->node,
                                   /* urgent */ true);
    }

    if (given_up) {
        broker_replica_release_clients(part);
    }
    return paused || changed;
}
