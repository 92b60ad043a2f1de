/* manager.c -- initializes and destroys the state of this folder. */
#include "broker/partition/internal.h"

enum { SYNCS_PER_CLIENT_MAX = 16 };

void broker_partitions_init(struct broker *broker, const void *options)
{
    const struct broker_partitions_conf *conf = options;
    struct broker_partitions *parts = broker->partitions;

    parts->conf = conf;
    for (int i = 0; i < BROKER_SHARDS; i++) {
        pthread_rwlock_init(&parts->table[i].lock, NULL);
    }

    pthread_mutex_init(&parts->offline_mu, NULL);
    pthread_mutex_init(&parts->epoch_bump.mu, NULL);
    broker_proposals_init(&parts->isr, broker, &broker_isr_proposals);
    broker_proposals_init(&parts->synced, broker, &broker_synced_proposals);
    pthread_mutex_init(&parts->refusals.mu, NULL);

    pool_init_shared(&parts->producer_bytes, broker->host,
                     &(struct pool_limits){.resource = "producer_state_bytes",
                                           .what = "bytes of remembered producers",
                                           .total_option = "broker.producer_state_bytes_max",
                                           .total = pool_total(broker->host, POOL_PRODUCERS,
                                                               conf->producer_bytes_max)});

    /* All transactions count as one client of that pool. The topics of one creator may take a
     * quarter of their part. */
    struct pool_limits spans = parts->producer_bytes.limits;
    spans.total = spans.per_client;
    spans.per_client /= 4;
    pool_init(&parts->span_bytes, &spans);

    broker_proposals_init(&parts->reports, broker, &broker_failure_proposals);
    fair_queue_init(&parts->syncing, broker->host, FAIR_SLOTS_MAX, SYNCS_PER_CLIENT_MAX);
    broker_open_queue_init(broker);
    broker_clock_init(broker);
    broker_locations_init(&parts->locations);

    /* No checkpoint is written until broker_watermarks_load clears `scheduled`. */
    broker_periodic_task_init(&parts->checkpoint.periodic_task, broker->host, broker_watermarks_run,
                              broker);
    atomic_init(&parts->checkpoint.scheduled, true);
    broker_periodic_task_init(&parts->arrivals.periodic_task, broker->host, broker_arrivals_run,
                              broker);
    broker_periodic_task_init(&parts->retention, broker->host, broker_retention_tick, broker);
}

void broker_partitions_fini(struct broker *broker)
{
    struct broker_partitions *parts = broker->partitions;

    broker_table_clear(broker);
    broker_periodic_task_fini(&parts->checkpoint.periodic_task);
    broker_periodic_task_fini(&parts->arrivals.periodic_task);
    broker_periodic_task_fini(&parts->retention);

    broker_locations_fini(&parts->locations);
    broker_open_queue_fini(broker);
    broker_proposals_fini(&parts->reports);
    fair_queue_fini(&parts->syncing);
    pool_fini(&parts->producer_bytes);
    pool_fini(&parts->span_bytes);

    pthread_mutex_destroy(&parts->clock.mu);
    pthread_mutex_destroy(&parts->refusals.mu);
    broker_proposals_fini(&parts->isr);
    broker_proposals_fini(&parts->synced);
    pthread_mutex_destroy(&parts->epoch_bump.mu);
    pthread_mutex_destroy(&parts->offline_mu);

    for (int i = 0; i < BROKER_SHARDS; i++) {
        pthread_rwlock_destroy(&parts->table[i].lock);
    }
}

size_t broker_partitions_extend(struct broker *broker, size_t size)
{
    size_t key = broker->partitions->extension_bytes / sizeof(uint64_t);
    broker->partitions->extension_bytes += roundup(size, sizeof(uint64_t));
    return key;
}
