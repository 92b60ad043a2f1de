/* peer_claim.c -- retries sti_peer.serve. */
#include "lib/base/peer_claim.h"

#include "streamit/engine.h"

/* After the time of a drain, the name probably belongs to an instance that stays. */
enum { QUICK_US = 5000, QUICK_TRIES = 4000, SLOW_US = 1000000 };

/* @locks claim->mu held */
static int try_serve(struct peer_claim *claim, struct sti_err *err)
{
    const struct sti_host *host = claim->host;
    int rc = sti_peer_of(&claim->peer)->serve(claim->peer.self, &claim->service, err);

    claim->serving = rc == STI_OK;
    claim->retrying = rc == STI_E_ALREADY_EXISTS;
    if (!claim->retrying) {
        return rc;
    }

    /* Another instance still serves under this name. */
    uint64_t delay_us = claim->tries < QUICK_TRIES ? QUICK_US : SLOW_US;
    claim->tries++;
    host->timer_arm(host->ctx, &claim->retry, sti_now_us(host) + delay_us);
    return STI_OK;
}

static void retry_run(struct sti_task *task)
{
    struct peer_claim *claim = STI_CONTAINER_OF(task, struct peer_claim, retry.task);

    pthread_mutex_lock(&claim->mu);
    claim->retrying = false;

    if (!claim->ending) {
        (void)try_serve(claim, NULL);
    }

    pthread_cond_signal(&claim->idle);
    pthread_mutex_unlock(&claim->mu);
}

int peer_claim_start(struct peer_claim *claim, const struct sti_host *host,
                     const struct sti_binding *peer, const struct sti_peer_service *service,
                     struct sti_err *err)
{
    *claim = (struct peer_claim){
        .host = host, .peer = *peer, .service = *service, .retry.task.run = retry_run};
    pthread_mutex_init(&claim->mu, NULL);
    pthread_cond_init(&claim->idle, NULL);

    pthread_mutex_lock(&claim->mu);
    int rc = try_serve(claim, err);
    pthread_mutex_unlock(&claim->mu);

    if (rc != STI_OK) {
        peer_claim_end(claim);
    }
    return rc;
}

void peer_claim_end(struct peer_claim *claim)
{
    const struct sti_host *host = claim->host;
    if (host == NULL) {
        return;
    }

    pthread_mutex_lock(&claim->mu);
    claim->ending = true;

    claim->retrying = claim->retrying && !host->timer_cancel(host->ctx, &claim->retry);
    while (claim->retrying) {
        pthread_cond_wait(&claim->idle, &claim->mu);
    }
    pthread_mutex_unlock(&claim->mu);

    if (claim->serving) {
        (void)sti_peer_of(&claim->peer)->withdraw(claim->peer.self, claim->service.name, NULL);
    }

    pthread_cond_destroy(&claim->idle);
    pthread_mutex_destroy(&claim->mu);
    claim->host = NULL;
}
