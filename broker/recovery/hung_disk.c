/* hung_disk.c -- finds disks that hang although their node runs
 * (decisions/replication.md#gray-failures).
 *
 * A disk hangs if an operation has waited for too long, and the disk has made no progress in that
 * time. Each check looks at the appends and the awaited syncs of each partition, at the opens,
 * reads and requested syncs of each disk, and at the metadata log. A probe stands for all other
 * work, for an idle disk, and for a separate disk whose threads all hang.
 *
 * Progress is the end of a sync or of a slow operation, or a step of a recovery. A quick read or
 * write proves nothing, because the page cache serves it without the disk.
 *
 * A hung separate disk is marked as down. For any other, cluster/watchdog.c gets the node fenced.
 * Earlier than that, a disk is *silent*. Nodes tell each other, so that the first to find a hang
 * can see whether it is shared.
 *
 * Time is counted in checks, so a pause of the process is not taken for a hung disk.
 */
#include "broker/catalog/catalog.h"
#include "broker/recovery/recovery.h"

enum {
    SLOW_CHECKS = 2, /* even the quickest operation can be in progress at one check */
    SILENT_CHECKS = BROKER_CHECKS_PER_SESSION,
    /* A producer waits, and another replica could serve it. */
    URGENT_CHECKS = 2 * BROKER_CHECKS_PER_SESSION,
    /* Other operations may have many steps, or nobody waits for them. */
    HUNG_CHECKS = 5 * BROKER_CHECKS_PER_SESSION,
    /* The progress of other logs does not excuse an append for longer. */
    STUCK_INLINE_CHECKS = URGENT_CHECKS, /* it blocks the clients of a whole network thread */
    STUCK_REPLICATED_CHECKS = 3 * BROKER_CHECKS_PER_SESSION,
    STUCK_CHECKS = 15 * BROKER_CHECKS_PER_SESSION,
    FAILOVER_CHECKS = 4 * BROKER_CHECKS_PER_SESSION
};

/* Note in one check whether an operation is in progress.
 * @param position  any number that changes when an operation of this sequence ends */
static void observe(struct broker_disk_watch *watch, struct broker_disk_wait *wait,
                    bool in_progress, uint64_t position)
{
    if ((uint32_t)position != wait->position) {
        watch->found.progress |= wait->checks >= SLOW_CHECKS;
        *wait = (struct broker_disk_wait){.position = (uint32_t)position};
    }

    wait->checks = broker_count_if(in_progress, wait->checks);
    watch->found.longest = (uint8_t)MAX(watch->found.longest, wait->checks);
}

/* End the check of a disk: decide whether it hangs, and add it to the report.
 * @param bit  its broker_disk_bit */
static void judge(struct broker_disk_watch *watch, uint32_t bit,
                  struct broker_progress_report *report)
{
    const struct broker_disk_findings found = watch->found;
    watch->found = (struct broker_disk_findings){0};
    watch->without_progress = broker_count_if(!found.progress, watch->without_progress);

    /* A hang does not end just because its producers were released. */
    int waited = MIN(found.longest, watch->without_progress);
    bool urgent = found.longest_urgent > URGENT_CHECKS || watch->hung;
    watch->hung = waited > (urgent ? URGENT_CHECKS : HUNG_CHECKS) || found.stuck;

    if (watch->hung && (bit == BROKER_DATA_DISK_BIT || found.stalls_node)) {
        report->hung++;
        report->replicated |= found.replicated;
    }

    /* Nodes see the end of a shared hang at different times. The last one must not conclude that
     * it hangs alone. */
    if (watch->hung || waited > URGENT_CHECKS - SLOW_CHECKS) {
        watch->stays_silent = 2 * SILENT_CHECKS;
    } else if (watch->stays_silent > 0) {
        watch->stays_silent--;
    }

    if (waited > SILENT_CHECKS || watch->stays_silent > 0) {
        report->silent_disks |= bit;
    }
}

/* Returns for how many checks an append may wait on a disk that makes progress. */
static int append_checks_max(const struct broker_activity *now)
{
    if (now->is_inline) {
        return STUCK_INLINE_CHECKS;
    }
    return now->replicated ? STUCK_REPLICATED_CHECKS : STUCK_CHECKS;
}

static void observe_partition(struct broker_disk_watch *watch, const struct broker_activity *now,
                              struct broker_stall_counts *state)
{
    struct broker_disk_findings *found = &watch->found;

    /* An append may wait for the sync of older data, so that advances it too. */
    uint32_t synced_end = (uint32_t)now->synced_end;
    observe(watch, &state->append, now->online && now->appends_wait,
            (uint64_t)now->tasks_ended + synced_end);

    /* The same append may be stuck on all replicas, so the disk becomes silent first. */
    int checks_left = append_checks_max(now) - state->append.checks;
    found->stuck |= checks_left < 0;
    if (checks_left < SILENT_CHECKS) {
        watch->stays_silent = (uint8_t)MAX(watch->stays_silent, SILENT_CHECKS);
    }

    /* A sync still counts after the requests that waited for it have timed out. */
    bool awaited = now->acks_wait || (state->sync.checks > 0 && state->sync.position == synced_end);
    observe(watch, &state->sync, now->online && now->needs_sync && awaited, synced_end);

    uint8_t waited = (uint8_t)MAX(state->append.checks, state->sync.checks);
    if (now->replicated) {
        found->replicated = true;
        found->longest_urgent = (uint8_t)MAX(found->longest_urgent, waited);
    }

    /* If no other leader is elected, the metadata may hang too. A network thread that hangs stops
     * clients of all partitions. */
    bool late = waited > URGENT_CHECKS;
    state->unreplaced = broker_count_if(late && now->given_up && now->elected, state->unreplaced);
    found->stalls_node |= state->unreplaced > FAILOVER_CHECKS || (late && now->is_inline);
}

static void check_partition(struct broker_partition *part, struct broker_progress_round *check)
{
    struct broker_stall_counts *state =
        broker_partition_extension(part, part->broker->recovery->key);
    const struct broker_activity now = broker_partition_activity(part);
    struct broker_disk *disk = broker_partition_disk(part);

    if (disk != NULL) {
        observe_partition(&disk->watch, &now, state);
    }

    /* No producer waits for a replica that has only followed. */
    state->led = now.elected || (state->led && now.given_up);
    state->replaced = broker_count_if(state->led && !now.elected, state->replaced);
    check->found.clients_wait |= state->replaced == BROKER_CHECKS_PER_SESSION;

    if (part->broker->clustered) {
        broker_handover_check(part, &now, state, check);
    }
}

/* A reload cannot remove the instance during this visit. */
static void probe(void *arg, const struct sti_binding *storage)
{
    const struct sti_storage *vt = sti_storage_of(storage);
    struct broker_disk *disk = broker_disk_find(arg, storage->name);

    if (disk != NULL && STI_IFACE_HAS(vt, probe)) {
        observe(&disk->watch, &disk->probe, true, vt->probe(storage->self));
    }
}

static void check_disk(struct broker_disk *disk, struct broker_progress_report *report)
{
    struct broker_disk_watch *watch = &disk->watch;

    for (int i = 0; i < BROKER_DISK_CALLS; i++) {
        uint32_t ended = disk->calls[i].ended;
        bool in_progress = disk->calls[i].begun != ended;
        struct broker_disk_wait *wait = &disk->calls[i].wait;

        /* These calls overlap. While one remains, those that ended may all have been quick. */
        if (in_progress && ended != wait->position) {
            wait->checks = 0;
        }
        observe(watch, wait, in_progress, ended);
    }

    /* The metadata log is in the data folder too. */
    watch->found.progress |= atomic_exchange(&disk->progress, false);
    if (disk->separate == NULL && disk->enforced) {
        disk->broker->recovery->metadata_watch.found.progress |= watch->found.progress;
    }

    judge(watch, broker_disk_bit(disk), report);
    if (disk->timed_out) {
        report->silent_disks |= broker_disk_bit(disk);
    }

    disk->hangs = watch->hung && disk->separate != NULL;
    if (broker_disk_is_down(disk)) {
        broker_recovery_check_disks(disk->broker);
    }
}

static void check_metadata(struct broker *broker, struct broker_progress_report *report)
{
    const struct sti_metadata *vt = sti_metadata_of(&broker->metadata);
    struct broker_disk_watch *watch = &broker->recovery->metadata_watch;
    if (!STI_IFACE_HAS(vt, disk_operation)) {
        return;
    }

    uint64_t operation = vt->disk_operation(broker->metadata.self);
    observe(watch, &broker->recovery->metadata_wait, operation != 0, operation);
    watch->found.replicated = true;
    judge(watch, BROKER_DATA_DISK_BIT, report);
}

struct broker_progress_report broker_progress_check(struct broker *broker, bool may_hand_over)
{
    uint64_t unread = atomic_fetch_add(&broker->partitions->checks_without_read, 1);
    struct broker_progress_round check = {.image = catalog_get(broker->catalog),
                                          .may_hand_over = may_hand_over,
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

    broker->host->each(broker->host->ctx, STI_STORAGE_ID, probe, broker);
    const struct broker_disks *disks = broker->limits->disks;
    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        check_disk(disks->disks[i], &check.found);
    }
    check_metadata(broker, &check.found);

    broker_handovers_propose(broker, &check);
    catalog_unref(check.image);
    return check.found;
}
