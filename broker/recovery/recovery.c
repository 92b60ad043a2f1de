/* recovery.c -- decides when offline partitions are reopened or repaired.
 *
 * One ticker runs while any partition needs attention. Each round starts the reopens, repairs and
 * failure reports that are due. The delay of a partition doubles with each failure, from
 * reopen_min_ms up to reopen_max_ms.
 */
#include "broker/recovery/recovery.h"

#include <stdlib.h>

enum { DISKS_INTERVAL_US = 500000 };

struct round {
    bool epochs_bumped; /* the startup epoch bump has not failed */
    bool again;         /* a partition needs another round */
};

static void check_partition(struct brk_partition *part, void *arg)
{
    struct round *round = arg;
    round->again |= brk_reopen_if_due(part, round->epochs_bumped);
    round->again |= brk_repair_if_due(part);
}

uint64_t brk_recovery_run(void *ctx)
{
    struct broker *broker = ctx;
    struct round round = {.epochs_bumped = !brk_epoch_bump_retry(broker)};
    brk_table_visit(broker, check_partition, &round);
    uint64_t delay_us = (uint64_t)broker->partitions->conf->reopen_min_ms * 1000u;
    return round.again ? sti_now_us(broker->host) + delay_us : BRK_NEVER;
}

void brk_recovery_schedule(struct broker *broker)
{
    uint64_t delay_us = (uint64_t)broker->partitions->conf->reopen_min_ms * 1000u;
    if (delay_us > 0) {
        brk_ticker_schedule(&broker->recovery->ticker, sti_now_us(broker->host) + delay_us);
    }
}

/* Give up or resume the replicas of disks that are or were down. */
static uint64_t disks_run(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_topic **topics = NULL;
    bool again = false;

    /* The check completes requests, so it must not run under a lock of the table. */
    int64_t count = brk_table_all(broker, &topics);
    for (int64_t i = 0; i < count; i++) {
        struct brk_partition *part;
        for (int32_t at = 0; (part = brk_partition_next(topics[i], &at)) != NULL;) {
            again |= brk_replica_check_disk(part);
            brk_partition_unref(part);
        }
        brk_topic_unref(topics[i]);
    }
    free(topics);

    return again ? sti_now_us(broker->host) + DISKS_INTERVAL_US : BRK_NEVER;
}

void brk_recovery_check_disks(struct broker *broker)
{
    brk_ticker_schedule(&broker->recovery->disks, sti_now_us(broker->host));
}

bool brk_recovery_init(struct broker *broker, const void *conf)
{
    struct brk_recovery *all = broker->recovery;
    (void)conf;
    all->key = brk_partitions_extend(broker, sizeof(struct brk_stall_counts));
    brk_ticker_init(&all->ticker, broker->host, brk_recovery_run, broker);
    brk_ticker_init(&all->disks, broker->host, disks_run, broker);
    brk_ticker_init(&all->comparison.ticker, broker->host, brk_comparison_run, broker);
    return true;
}

void brk_recovery_stop(struct broker *broker)
{
    brk_ticker_stop(&broker->recovery->disks);
    brk_ticker_stop(&broker->recovery->comparison.ticker);
    brk_ticker_stop(&broker->recovery->ticker);
}

void brk_recovery_fini(struct broker *broker)
{
    brk_comparison_fini(&broker->recovery->comparison);
    brk_ticker_fini(&broker->recovery->disks);
    brk_ticker_fini(&broker->recovery->ticker);
}
