/* reopen.c -- brings offline partitions back online while the node runs.
 *
 * A failed write or sync poisons a partition: the content of its files is unknown until they are
 * read again. An open can also fail, for lack of file descriptors or memory, or with a read error.
 * These conditions may be temporary, so the partition is closed and opened again, which recovers
 * its log as at startup. A corrupted log is not reopened; in a cluster, repair.c repairs it.
 *
 * One ticker runs while any partition needs attention. Each round starts the reopens, repairs and
 * failure reports that are due. The delay of a partition doubles with each failure, from
 * reopen_min_ms up to reopen_max_ms.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

/* True if the partition is offline for a reason that a reopen may fix. @locks part->mu held */
static bool can_reopen(const struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (part->state != BRK_PART_OFFLINE || part->close.requested || part->health.repairing ||
        (part->health.damaged && !part->health.poisoned)) {
        return false;
    }
    switch (part->health.offline_code) {
    case STI_E_DATA_LOSS:
        return part->health.poisoned;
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
static bool reopen_begin(struct brk_partition *part)
{
    pthread_mutex_lock(&part->mu);
    bool started = can_reopen(part) && !part->append.active && part->reads == 0;
    if (started) {
        brk_partition_set_state(part, BRK_PART_OPENING, NULL);
        part->close.store = part->store;
        part->store = NULL;
    }
    pthread_mutex_unlock(&part->mu);
    return started;
}

static void close_handles(struct brk_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_err err;
    if (part->close.store != NULL) {
        /* Storage may still send events during the close. An error is expected, and ignored. */
        (void)sti_storage_of(&part->storage)->close(part->close.store, &err);
        part->close.store = NULL;
    }
    pthread_mutex_lock(&part->mu);
    struct sti_replication_partition *repl = part->repl;
    part->repl = NULL;
    part->health.poisoned = part->health.damaged = false;
    atomic_store(&part->offsets.synced_end, 0);
    pthread_mutex_unlock(&part->mu);
    if (repl != NULL) {
        brk_replication(part->broker)->close(repl);
    }
}

static void reopen_run(struct sti_task *task)
{
    struct brk_reopen *job = STI_CONTAINER_OF(task, struct brk_reopen, task);
    if (reopen_begin(job->part)) {
        close_handles(job->part);
        brk_open_again(job);
    } else {
        brk_reopen_free(job);
    }
}

struct round {
    bool epochs_bumped; /* the startup epoch bump has not failed */
    bool again;         /* a partition needs another round */
};

/* Start the reopen, failure report or repair that is due for a partition. */
static void check_partition(struct brk_partition *part, void *arg)
{
    struct round *round = arg;
    pthread_mutex_lock(&part->mu);
    bool reopen = can_reopen(part);
    /* While the startup epoch bump still fails, reopening a readable log does not help. */
    bool useful = round->epochs_bumped || part->store == NULL;
    bool due = reopen && useful && !part->health.reopen_posted &&
               sti_now_us(part->broker->host) >= part->health.retry_us;
    struct brk_reopen *job = due ? calloc(1, sizeof *job) : NULL;
    if (job != NULL) {
        job->task.run = reopen_run;
        job->part = part;
        part->health.reopen_posted = true;
        brk_partition_ref(part);
        /* Post under the lock, so that a later close runs after this task. */
        brk_strand_post(part, &job->task);
    }
    bool report = part->broker->clustered && brk_failure_is_unreported(part);
    if (report) {
        brk_failure_report(part);
    }
    bool repair = brk_repair_post(part);
    round->again = round->again || reopen || part->health.reopen_posted || report || repair;
    pthread_mutex_unlock(&part->mu);
}

uint64_t brk_reopen_run(void *ctx)
{
    struct broker *broker = ctx;
    struct round round = {.epochs_bumped = !brk_epoch_bump_retry(broker)};
    brk_table_visit(broker, check_partition, &round);
    uint64_t delay_us = (uint64_t)broker->partitions->conf->reopen_min_ms * 1000u;
    return round.again ? sti_now_us(broker->host) + delay_us : BRK_NEVER;
}

void brk_reopen_stop(struct broker *broker)
{
    brk_ticker_stop(&broker->partitions->reopening);
}
