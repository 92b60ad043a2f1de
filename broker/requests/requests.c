/* requests.c -- initializes and destroys the state of this folder. */
#include "broker/requests/requests.h"

void brk_requests_init(struct broker *broker, const struct brk_requests_conf *conf)
{
    struct brk_requests *requests = broker->requests;
    requests->conf = conf;
    turns_init(&requests->inflating, broker->host, (uint32_t)conf->inflate_threads_max,
               turns_cores_but_one());
    turns_init(&requests->searching, broker->host, BRK_SEARCHES_MAX, 1);
    for (int i = 0; i < BRK_SHARDS; i++) {
        pthread_mutex_init(&requests->parked_mu[i], NULL);
        pthread_mutex_init(&requests->queues[i].mu, NULL);
    }
}

void brk_requests_fini(struct broker *broker)
{
    struct brk_requests *requests = broker->requests;
    turns_fini(&requests->inflating);
    turns_fini(&requests->searching);
    for (int i = 0; i < BRK_SHARDS; i++) {
        pthread_mutex_destroy(&requests->parked_mu[i]);
        pthread_mutex_destroy(&requests->queues[i].mu);
    }
}
