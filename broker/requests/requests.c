/* requests.c -- initializes and destroys the state of this folder. */
#include "broker/requests/requests.h"

#include "lib/base/cores.h"

enum {
    DELETIONS_MAX = 4, /* partitions whose records are deleted at the same time */
    READS_MIN = 12     /* threads for fetches that wait for the disk */
};

void brk_requests_init(struct broker *broker, const struct brk_requests_conf *conf)
{
    struct brk_requests *requests = broker->requests;
    requests->conf = conf;
    turns_init(&requests->inflating, broker->host, (uint32_t)conf->inflate_threads_max,
               turns_cores_but_one());
    turns_init(&requests->large, broker->host, GATE_RESTS, 1);
    turns_init(&requests->searching, broker->host, BRK_SEARCHES_MAX, 1);
    turns_init(&requests->scanning, broker->host, BRK_SEARCHES_MAX, turns_cores_but_one());
    turns_init(&requests->deleting, broker->host, DELETIONS_MAX, DELETIONS_MAX / 2);
    /* These turns never wait for the disk, so each one keeps a core busy. */
    int32_t cores = cores_available();
    uint32_t half = (uint32_t)MIN(MAX(cores / 2, 1), TURNS_MAX / 2);
    turns_init(&requests->fetching, broker->host, 2 * half, half);
    /* Three quarters of the executor's default size. */
    uint32_t reads = (uint32_t)MIN(MAX(cores * 3 / 2, READS_MIN), TURNS_MAX);
    turns_init(&requests->reading, broker->host, reads, reads - 1);
    gate_init(&requests->gate);
    ledger_init_shared(&requests->copies, broker->host,
                       &(struct ledger_limits){.resource = "fetch_copy_bytes",
                                               .what = "bytes that fetches have copied",
                                               .total_option = "broker.fetch_copy_bytes_max",
                                               .total = pool_total(broker->host, POOL_FETCH_COPIES,
                                                                   conf->fetch_copy_bytes_max)});
    for (int i = 0; i < BRK_SHARDS; i++) {
        pthread_mutex_init(&requests->parked_mu[i], NULL);
        pthread_mutex_init(&requests->queues[i].mu, NULL);
    }
}

void brk_requests_set_meter(struct broker *broker, const struct meter *meter)
{
    struct brk_requests *requests = broker->requests;
    requests->inflating.meter = requests->large.meter = requests->deleting.meter = meter;
    requests->searching.meter = requests->scanning.meter = requests->fetching.meter = meter;
}

struct gate *brk_requests_gate(void *self)
{
    struct broker *broker = self;
    return &broker->requests->gate;
}

void brk_requests_fini(struct broker *broker)
{
    struct brk_requests *requests = broker->requests;
    turns_fini(&requests->inflating);
    turns_fini(&requests->large);
    turns_fini(&requests->searching);
    turns_fini(&requests->scanning);
    turns_fini(&requests->deleting);
    turns_fini(&requests->fetching);
    turns_fini(&requests->reading);
    gate_fini(&requests->gate);
    ledger_fini(&requests->copies);
    for (int i = 0; i < BRK_SHARDS; i++) {
        pthread_mutex_destroy(&requests->parked_mu[i]);
        pthread_mutex_destroy(&requests->queues[i].mu);
    }
}
