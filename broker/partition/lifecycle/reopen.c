/* reopen.c -- brings offline partitions back online while the node runs.
 *
 * A failed write or sync poisons a partition: the content of its files is unknown until they are
 * read again. An open can also fail, for lack of file descriptors or memory, or with a read error.
 * These conditions may be temporary, so the partition is closed and opened again, which recovers
 * its log as at startup. A corrupted log is not reopened; in a cluster, broker/recovery refetches
 * it.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

/* True if the partition is offline for a reason that a reopen may fix. @locks part->mu held */
static bool can_reopen(const struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->state != BROKER_PART_OFFLINE || part->health.refetching) {
        return false;
    }

    /* A reopen would find the same corruption. But a poisoned log needs one before its refetch. */
    if (part->corrupt && !part->poisoned) {
        return false;
    }

    switch (part->offline_code) {
    case STI_E_DATA_LOSS:
        return part->poisoned;
    case STI_E_POISONED:
    case STI_E_IO:
    case STI_E_RESOURCE_EXHAUSTED:
    case STI_E_NO_MEMORY:
    case STI_E_DISK_FULL:
    /* These three come from a failed epoch bump in a cluster. */
    case STI_E_STALE_EPOCH:
    case STI_E_UNAVAILABLE:
    case STI_E_TIMED_OUT:
    /* Files of an earlier topic with this name are still being closed. */
    case STI_E_IN_USE:
    /* The storage instance may be added while the node runs. */
    case STI_E_NOT_FOUND:
        return true;
    default:
        return false;
    }
}

/* Change the state to OPENING, and take the log away from readers.
 * @return false if no reopen is needed, or if an append or read is active (retried later) */
static bool reopen_begin(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);

    /* The partition's own reference must be the only one, because the log is freed next. */
    bool started = can_reopen(part) && !part->append.active &&
                   (part->log == NULL || atomic_load(&part->log->refs) == 1);
    if (started) {
        broker_partition_set_state(part, BROKER_PART_OPENING, NULL);
        part->close.log = part->log;
        part->log = NULL;
    }
    pthread_mutex_unlock(&part->mu);
    return started;
}

static void close_handles(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_err err;

    if (part->close.log != NULL) {
        /* Storage may still send events during the close. An error is expected, and ignored. */
        (void)broker_log_close(part->close.log, /* discard */ false, &err);
        part->close.log = NULL;
    }

    /* Replication closes second, because storage events call into it. */
    pthread_mutex_lock(&part->mu);
    struct sti_replication_partition *repl = part->repl;
    part->repl = NULL;
    part->poisoned = false;
    part->corrupt = false;
    atomic_store(&part->offsets.synced_end, 0);
    pthread_mutex_unlock(&part->mu);

    if (repl != NULL) {
        broker_replication(part->broker)->close(repl);
    }
}

static void reopen_run(struct sti_task *task)
{
    struct broker_reopen *attempt = STI_CONTAINER_OF(task, struct broker_reopen, task);
    if (reopen_begin(attempt->part)) {
        close_handles(attempt->part);
        broker_open_again(attempt);
    } else {
        broker_reopen_free(attempt);
    }
}

bool broker_reopen_if_due(struct broker_partition *part, bool epochs_bumped)
{
    pthread_mutex_lock(&part->mu);
    bool reopen = can_reopen(part);

    /* While the startup epoch bump still fails, reopening a readable log does not help. */
    bool useful = epochs_bumped || part->log == NULL;

    /* Keep a log readable while its open would be refused. */
    useful = useful && broker_disk_check_usable(part->disk, NULL) == STI_OK;
    bool due = reopen && useful && !part->health.reopen_posted &&
               sti_now_us(part->broker->host) >= part->health.retry_us;

    if (due) {
        struct broker_reopen *attempt = xcalloc(1, sizeof *attempt);
        attempt->task.run = reopen_run;
        attempt->part = part;
        part->health.reopen_posted = true;
        broker_partition_ref(part);
        /* Post under the lock, so that a later close runs after this task. */
        broker_strand_post(part, &attempt->task);
    }

    bool report = part->broker->clustered && broker_failure_is_unreported(part);
    if (report) {
        broker_failure_report(part);
    }

    bool again = reopen || part->health.reopen_posted || report;
    pthread_mutex_unlock(&part->mu);
    return again;
}
