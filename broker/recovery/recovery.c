/* recovery.c -- decides when offline partitions are reopened or refetched.
 *
 * One periodic task runs while any partition needs attention. Each round starts the reopens,
 * refetches, failure reports and syncs for moves that are due. The delay of a reopen or refetch
 * doubles with each failure, from reopen_min_ms up to reopen_max_ms.
 */
#include "broker/recovery/recovery.h"

#include <stdlib.h>

enum { DISKS_INTERVAL_US = 500000 };

struct round {
    bool epochs_bumped; /* the startup epoch bump has not failed */
    bool again;         /* a partition needs another round */
};

static void check_partition(struct broker_partition *part, void *arg)
{
    struct round *round = arg;
    round->again |= broker_reopen_if_due(part, round->epochs_bumped);
    round->again |= broker_refetch_if_due(part);
    broker_move_sync_if_due(part);
}

uint64_t broker_recovery_run(void *ctx)
{
    struct broker *broker = ctx;
    struct round round = {.epochs_bumped = !broker_epoch_bump_retry(broker)};
    broker_restore_save(broker);
    broker_table_visit(broker, check_partition, &round);
    uint64_t delay_us = (uint64_t)broker->partitions->conf->reopen_min_ms * 1000u;
    return round.again ? sti_now_us(broker->host) + delay_us : BROKER_NEVER;
}

void broker_recovery_schedule(struct broker *broker)
{
    uint64_t delay_us = (uint64_t)broker->partitions->conf->reopen_min_ms * 1000u;
    if (delay_us > 0) {
        broker_periodic_task_schedule(&broker->recovery->periodic_task,
                                      sti_now_us(broker->host) + delay_us);
    }
}

/* Give up or resume the replicas of disks that are or were down. */
static uint64_t disks_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_topic **topics = NULL;
    bool again = false;
    bool releases = atomic_exchange(&broker->recovery->releases_clients, false);

    /* The check completes requests, so it must not run under a lock of the table. */
    int64_t count = broker_table_all(broker, &topics);
    for (int64_t i = 0; i < count; i++) {
        struct broker_partition *part;
        for (int32_t at = 0; (part = broker_partition_next(topics[i], &at)) != NULL;) {
            again |= broker_replica_check_disk(part);
            if (releases && broker_partition_snapshot(part).replica_count > 1) {
                broker_replica_release_clients(part);
            }
            broker_partition_unref(part);
        }
        broker_topic_unref(topics[i]);
    }
    free(topics);

    broker->partitions->callbacks->schedule_recheck(broker);
    return again ? sti_now_us(broker->host) + DISKS_INTERVAL_US : BROKER_NEVER;
}

void broker_recovery_check_disks(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->recovery->disks, sti_now_us(broker->host));
}

void broker_recovery_release_clients(struct broker *broker)
{
    broker->recovery->releases_clients = true;
    broker_recovery_check_disks(broker);
}

void broker_recovery_init(struct broker *broker, const void *conf)
{
    struct broker_recovery *all = broker->recovery;
    (void)conf;

    all->key = broker_partitions_extend(broker, sizeof(struct broker_stall_counts));
    broker_periodic_task_init(&all->periodic_task, broker->host, broker_recovery_run, broker);
    broker_periodic_task_init(&all->disks, broker->host, disks_run, broker);
    broker_periodic_task_init(&all->comparison.periodic_task, broker->host, broker_comparison_run,
                              broker);
}

void broker_recovery_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->recovery->disks);
    broker_periodic_task_stop(&broker->recovery->comparison.periodic_task);
    broker_periodic_task_stop(&broker->recovery->periodic_task);
}

void broker_recovery_fini(struct broker *broker)
{
    broker_comparison_fini(&broker->recovery->comparison);
    broker_periodic_task_fini(&broker->recovery->disks);
    broker_periodic_task_fini(&broker->recovery->periodic_task);
}
