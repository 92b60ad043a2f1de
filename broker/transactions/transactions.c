/* transactions.c -- starts and stops the coordinator, reports its gauges, and passes on role
 * changes. */
#include <string.h>

#include "broker/transactions/shard.h"

enum { INQUIRIES_MAX = 8 };

void broker_transactions_init(struct broker *broker, const void *options)
{
    const struct broker_transactions_conf *conf = options;
    struct broker_transactions *all = broker->transactions;

    all->conf = conf;
    all->broker = broker;
    pool_init_shared(&all->state, broker->host,
                     &(struct pool_limits){
                         .resource = "transaction_bytes",
                         .what = "bytes of open transactions",
                         .companion = &broker->limits->retained,
                         .total_option = "broker.transaction_bytes_max",
                         .total = pool_total(broker->host, POOL_TRANSACTIONS, conf->bytes_max)});

    struct pool_limits limits = all->state.limits;
    limits.companion = NULL;
    limits.resource = "transaction_question_bytes";
    limits.what = "bytes of partitions that wait to join transactions";
    pool_init(&all->verifications, &limits);
    fair_queue_init(&all->inquiring, broker->host, INQUIRIES_MAX, 1);
    state_topic_init(&all->coordinator.topic, broker, CATALOG_TRANSACTIONS_TOPIC,
                     PRODUCER_ID_COORDINATORS, "transactions_in_memory");
    coordinator_init(&all->coordinator, broker, &txn_coordinator_ops);
}

void broker_transactions_fini(struct broker *broker)
{
    struct broker_transactions *all = broker->transactions;
    coordinator_fini(&all->coordinator);
    pool_fini(&all->state);
    pool_fini(&all->verifications);
    fair_queue_fini(&all->inquiring);
}

/* Report what the shards have counted at their last tick. */
static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct broker_transactions *all =
        STI_CONTAINER_OF(collector, struct broker_transactions, collector);
    int64_t now_ms = sti_now_ms(all->broker->host), age_ms = 0, count = 0;

    if (visitor->value == NULL) {
        return;
    }

    pthread_mutex_lock(&all->coordinator.mu);
    for (int i = 0; i < PRODUCER_ID_COORDINATORS; i++) {
        struct txn_shard *shard = txn_shard_of(all->coordinator.shards[i]);
        int64_t started_ms = shard == NULL ? 0 : atomic_load(&shard->oldest_ms);
        if (started_ms != 0) {
            age_ms = MAX(age_ms, now_ms - started_ms);
            count += atomic_load(&shard->open_count);
        }
    }
    pthread_mutex_unlock(&all->coordinator.mu);

    visitor->value(arg, STI_METRIC_GAUGE, "streamit_transactions_open", NULL,
                   "Transactions that this node coordinates and that have not ended in all of "
                   "their partitions",
                   (double)count);
    visitor->value(arg, STI_METRIC_GAUGE, "streamit_transactions_oldest_seconds", NULL,
                   "Age of the oldest open transaction that this node coordinates; 0 without one",
                   (double)age_ms / 1000);
}

void broker_transactions_start(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    struct broker_transactions *all = broker->transactions;

    pool_publish(&all->state, host);
    pool_publish(&all->verifications, host);
    all->collector.collect = collect;
    host->collector_add(host->ctx, &all->collector);
    state_topic_start(&all->coordinator.topic);
}

void broker_transactions_drain(struct broker *broker)
{
    coordinator_drain(&broker->transactions->coordinator);
}

void broker_transactions_stop(struct broker *broker)
{
    struct broker_transactions *all = broker->transactions;
    const struct sti_host *host = broker->host;

    pool_unpublish(&all->state);
    pool_unpublish(&all->verifications);
    host->collector_remove(host->ctx, &all->collector);
    coordinator_stop(&all->coordinator);
}

bool broker_transactions_stopped(struct broker *broker, uint32_t deadline_ms)
{
    return sti_work_wait(broker->transactions->coordinator.pending, deadline_ms, NULL) == STI_OK;
}

void broker_transactions_on_role(struct broker_partition *part)
{
    struct broker_transactions *all = part->broker->transactions;
    if (strcmp(part->topic, CATALOG_TRANSACTIONS_TOPIC) != 0) {
        return;
    }

    pthread_mutex_lock(&all->coordinator.mu);
    struct coordinator_shard *shard = coordinator_shard_get(&all->coordinator, part->index);
    if (shard != NULL) {
        coordinator_post_check(shard);
    }
    pthread_mutex_unlock(&all->coordinator.mu);
}
