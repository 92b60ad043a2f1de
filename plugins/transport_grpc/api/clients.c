/* clients.c -- applies the limits per client (lib/net/shares.h) to gRPC calls.
 *
 * A fetch beyond the limit on waiting fetches or on unread bytes fails with THROTTLED. A call
 * beyond the limit on calls cancels the longest idle call of the same client, so that a program
 * that never finishes its calls does not block other programs at the same address.
 *
 * On a node with authentication, all calls that need no credentials count as one client with a
 * small share. Unauthenticated clients then cannot starve users, from any number of addresses.
 */
#include "rpc.h"

static int refuse(struct sti_metric *metric, struct sti_err *err, const char *what,
                  const char *option, int64_t limit)
{
    sti_metric_add(metric, 1);
    return sti_err_set(err, STI_E_THROTTLED, "this client has too many %s (%s = %lld)", what,
                       option, (long long)limit);
}

static void ref_displaced(struct net_share *share)
{
    gsv_rpc_ref(STI_CONTAINER_OF(share, struct gsv_rpc, share));
}

int gsv_client_enter(struct gsv_rpc *rpc, uint64_t address, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    bool unauthenticated = gsv->auth && gsv_is_public(rpc);
    uint64_t key = unauthenticated ? 0 : net_share_key(rpc->request.principal, address);
    int64_t limit = unauthenticated ? gsv->conf->calls_in_flight_max / GSV_PUBLIC_CALLS_PART + 1
                                    : gsv->conf->calls_per_client_max;
    struct net_share *displaced;
    int rc =
        net_share_enter(&gsv->shares, &rpc->share, key, (uint64_t)limit, ref_displaced, &displaced);
    if (rc == STI_E_NO_MEMORY) {
        return sti_err_set(err, rc, "no memory for a call");
    }
    if (rc == STI_E_THROTTLED || displaced != NULL) {
        (void)refuse(gsv->refused_calls, err, "calls in flight",
                     unauthenticated ? "limit without credentials" : "calls_per_client_max", limit);
    }
    if (displaced != NULL) {
        struct gsv_rpc *victim = STI_CONTAINER_OF(displaced, struct gsv_rpc, share);
        gsv_rpc_cut(victim, STI_E_THROTTLED, err);
        gsv_rpc_unref(victim);
    }
    return rc;
}

void gsv_client_leave(struct gsv_rpc *rpc)
{
    if (rpc->share.client != NULL) {
        gsv_client_reduce_charge(rpc, 0);
        net_share_leave(&rpc->share);
    }
}

/* Lock rpc->mu, unless the call is closed: a closed call has left its client.
 * @return STI_OK; STI_E_CANCELLED, with nothing locked */
static int lock_if_open(struct gsv_rpc *rpc, struct sti_err *err)
{
    pthread_mutex_lock(&rpc->mu);
    if (!rpc->closed) {
        return STI_OK;
    }
    pthread_mutex_unlock(&rpc->mu);
    (void)sti_err_set(err, STI_E_CANCELLED, "the call has ended");
    return STI_E_CANCELLED;
}

int gsv_client_wait(struct gsv_rpc *rpc, struct sti_err *err)
{
    int64_t limit = rpc->gsv->conf->waiting_fetches_per_client_max;
    if (lock_if_open(rpc, err) != STI_OK) {
        return STI_E_CANCELLED;
    }
    bool fits = net_share_wait(&rpc->share, (uint64_t)limit);
    pthread_mutex_unlock(&rpc->mu);
    return fits ? STI_OK
                : refuse(rpc->gsv->refused_waits, err, "waiting fetches",
                         "waiting_fetches_per_client_max", limit);
}

int gsv_client_charge(struct gsv_rpc *rpc, uint64_t bytes, bool made, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    int64_t limit = gsv->conf->unread_bytes_per_client_max;
    if (lock_if_open(rpc, err) != STI_OK) {
        return STI_E_CANCELLED;
    }
    bool fits = net_share_charge(&rpc->share, bytes, (uint64_t)limit);
    sti_metric_add(gsv->unread_bytes, rpc->share.unread_bytes);
    rpc->made = fits && made && gsv->wire->take != NULL;
    bool has_memory = !rpc->made || gsv->wire->take(rpc, bytes);
    if (!has_memory) {
        rpc->made = false;
        gsv_client_reduce_charge(rpc, 0);
    }
    pthread_mutex_unlock(&rpc->mu);
    if (!has_memory) {
        return sti_err_set(err, STI_E_THROTTLED,
                           "no memory is left for the response (memory_bytes_max = %lld, an eighth "
                           "of it for one connection)",
                           (long long)gsv->conf->memory_bytes_max);
    }
    return fits ? STI_OK
                : refuse(gsv->refused_bytes, err, "bytes of responses that it has not read",
                         "unread_bytes_per_client_max", limit);
}

void gsv_client_reduce_charge(struct gsv_rpc *rpc, uint64_t left)
{
    pthread_mutex_lock(&rpc->mu);
    uint64_t bytes = net_share_release(&rpc->share, left);
    if (bytes > 0) {
        sti_metric_sub(rpc->gsv->unread_bytes, bytes);
        if (rpc->made) {
            rpc->gsv->wire->give(rpc, bytes);
        }
    }
    pthread_mutex_unlock(&rpc->mu);
}
