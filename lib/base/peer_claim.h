/* peer_claim.h -- serves a name of "streamit.peer" as soon as it is free.
 *
 * An instance that a reload replaces keeps its service until it stops, which is after its successor
 * has started. So the successor retries on a timer. Between the two, other nodes get an error that
 * they retry.
 */
#ifndef STREAMIT_LIB_BASE_PEER_CLAIM_H
#define STREAMIT_LIB_BASE_PEER_CLAIM_H

#include <pthread.h>

#include "streamit/peer.h"

/* All zero before its start. */
struct peer_claim {
    const struct sti_host *host; /* NULL unless it is started */
    struct sti_binding peer;
    struct sti_peer_service service;
    struct sti_timer retry;
    pthread_mutex_t mu; /* for the fields below; held while `serve` is called */
    pthread_cond_t idle;
    uint32_t tries;
    bool serving, retrying, ending;
};

/* Register `service` now, or later if its name is taken. The name is borrowed until the end.
 * @return STI_OK; an error of sti_peer.serve, after which the claim is not started */
[[nodiscard]] int peer_claim_start(struct peer_claim *claim, const struct sti_host *host,
                                   const struct sti_binding *peer,
                                   const struct sti_peer_service *service, struct sti_err *err);
/* Withdraw the service, or stop retrying. It does nothing unless the claim is started. */
void peer_claim_end(struct peer_claim *claim);

#endif /* STREAMIT_LIB_BASE_PEER_CLAIM_H */
