/* reopen.c -- opens partitions again that went offline after an error of the disk, while the node
 * runs.
 *
 * A write or sync that fails poisons a partition: what its files hold is not known until they have
 * been read again. An open that fails for want of descriptors or memory, or by a read error, leaves
 * one offline. Both may be over soon, and a restart of the node for one partition costs all others.
 * So such a partition is closed and opened again, which reads its log as a start does; it then
 * serves what the log holds. Damage is not tried again: reading does not mend it. In a cluster
 * repair.c does.
 *
 * One ticker for the node runs while there is such a partition. Each time every one of them gets a
 * task on its strand, unless its own pause, which doubles from `reopen_min_ms` to `reopen_max_ms`
 * with each failure, is not over.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

/* Is it one that reading again may bring back? @locks part->mu held */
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
    case STI_E_STALE_EPOCH: /* these are of raise_done, in a cluster */
    case STI_E_UNAVAILABLE:
    case STI_E_TIMED_OUT:
    case STI_E_IN_USE: /* files of an earlier topic of that name are still being closed */
        return true;
    default:
        return false;
    }
}

/* ---- one partition ------------------------------------------------------------------------- */

/* Take the partition out of service for the time of its opening.
 * @return false: it is closed, serves again, is appended to, or is read (the next round asks again)
 */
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
        /* Its events still come while it is closed. That it could not save everything is known. */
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
    bool epochs_bumped;
    bool again;
};

static void check_partition(struct brk_partition *part, void *arg)
{
    struct round *round = arg;
    pthread_mutex_lock(&part->mu);
    bool reopen = can_reopen(part);
    /* One that is open lacks only its new epoch, if that is what all wait for. */
    bool useful = round->epochs_bumped || part->store == NULL;
    bool due = reopen && useful && !part->health.reopen_posted &&
               sti_now_us(part->broker->host) >= part->health.retry_us;
    struct brk_reopen *job = due ? calloc(1, sizeof *job) : NULL;
    if (job != NULL) {
        job->task.run = reopen_run;
        job->part = part;
        part->health.reopen_posted = true;
        brk_partition_ref(part);
        /* Under the lock: a close that follows is posted behind this task. */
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
