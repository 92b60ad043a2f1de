/* requests.c -- initializes and destroys the state of this folder. */
#include "broker/requests/requests.h"

void brk_requests_init(struct broker *broker, const struct brk_requests_conf *conf)
{
    struct brk_requests *requests = broker->requests;
    requests->conf = conf;
    pthread_mutex_init(&requests->lanes_mu, NULL);
    for (int i = 0; i < BRK_SHARDS; i++) {
        pthread_mutex_init(&requests->parked_mu[i], NULL);
    }
}

void brk_requests_fini(struct broker *broker)
{
    struct brk_requests *requests = broker->requests;
    pthread_mutex_destroy(&requests->lanes_mu);
    for (int i = 0; i < BRK_SHARDS; i++) {
        pthread_mutex_destroy(&requests->parked_mu[i]);
    }
}
