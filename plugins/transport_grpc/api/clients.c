/* clients.c -- limits per client.
 *
 * A client is a principal, or an address without its port where nobody is authenticated. It has a
 * share of the calls, of the fetches that wait, and of the bytes of answers that are not read yet.
 * What exceeds the last two is refused as THROTTLED. A new call beyond the first ends the call of
 * the same client that has made no progress for longest, so that a program that does not finish its
 * calls does not block others with the same address. A request that may have changed something is
 * never ended like this.
 *
 * On a node with authentication, all calls that need no credentials are one client with a small
 * share. So strangers cannot take the room of users, from any number of addresses.
 *
 * The calls of a client are listed in the order in which they began. One that has made progress
 * since it was listed is marked, which costs its thread a store; the search for the longest idle
 * call removes the mark and lists the call last. So each step of a search is paid for by a message
 * of that call.
 *
 * A client without calls keeps its memory for the next one in the same bucket.
 */
#include <stdlib.h>
#include <string.h>

#include "rpc.h"

struct gsv_client {
    struct gsv_client *next;
    uint64_t key;
    struct gsv_rpc *first, *last; /* its calls */
    uint32_t calls, waiting;
    uint64_t unread;
};

static uint64_t key_of(const struct gsv_rpc *rpc, uint64_t address)
{
    const char *principal = rpc->request.principal;
    uint64_t key = 14695981039346656037u; /* FNV-1a */
    if (principal[0] == '\0' || strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0) {
        return address;
    }
    for (; *principal != '\0'; principal++) {
        key = (key ^ (uint8_t)*principal) * 1099511628211u;
    }
    return key;
}

static struct gsv_client_shard *shard_of(const struct gsv_rpc *rpc, uint64_t key)
{
    return &rpc->gsv->clients[(key >> 32) % GSV_SHARDS];
}

/* @locks shard->mu held. NULL: no memory */
static struct gsv_client *client_of(struct gsv_client_shard *shard, uint64_t key)
{
    struct gsv_client **bucket = &shard->buckets[key % GSV_CLIENT_BUCKETS], *unused = NULL;
    struct gsv_client *client = *bucket;
    while (client != NULL && (client->calls == 0 || client->key != key)) {
        unused = client->calls == 0 ? client : unused;
        client = client->next;
    }
    if (client == NULL && unused == NULL && (unused = calloc(1, sizeof *unused)) != NULL) {
        unused->next = *bucket;
        *bucket = unused;
    }
    if (client == NULL && unused != NULL) {
        client = unused;
        client->key = key;
    }
    return client;
}

/* @locks shard->mu held */
static void list(struct gsv_client *client, struct gsv_rpc *rpc)
{
    rpc->client_next = NULL;
    rpc->client_prev = client->last;
    *(client->last == NULL ? &client->first : &client->last->client_next) = rpc;
    client->last = rpc;
}

/* @locks shard->mu held */
static void unlist(struct gsv_client *client, struct gsv_rpc *rpc)
{
    *(rpc->client_prev == NULL ? &client->first : &rpc->client_prev->client_next) =
        rpc->client_next;
    *(rpc->client_next == NULL ? &client->last : &rpc->client_next->client_prev) = rpc->client_prev;
}

/* The call that has made no progress for longest, NULL: all are at work. @locks shard->mu held */
static struct gsv_rpc *idlest(struct gsv_client *client)
{
    for (uint32_t i = 0; i < 2 * client->calls; i++) {
        struct gsv_rpc *rpc = client->first;
        bool moved = atomic_exchange_explicit(&rpc->moved, false, memory_order_relaxed);
        if (!moved && !atomic_load_explicit(&rpc->changing, memory_order_relaxed)) {
            return rpc;
        }
        unlist(client, rpc);
        list(client, rpc);
    }
    return NULL;
}

static int refuse(struct sti_metric *metric, struct sti_err *err, const char *what,
                  const char *option, long long most)
{
    sti_metric_add(metric, 1);
    return sti_err_set(err, STI_E_THROTTLED, "this client has too many %s (%s = %lld)", what,
                       option, most);
}

int gsv_client_enter(struct gsv_rpc *rpc, uint64_t address, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    bool stranger = gsv->auth && gsv_is_public(rpc);
    uint64_t key = stranger ? 0 : key_of(rpc, address);
    struct gsv_client_shard *shard = shard_of(rpc, key);
    long long most = stranger ? gsv->conf->calls_in_flight_max / GSV_PUBLIC_CALLS_PART + 1
                              : gsv->conf->calls_per_client_max;
    struct gsv_rpc *victim = NULL;
    pthread_mutex_lock(&shard->mu);
    struct gsv_client *client = client_of(shard, key);
    bool full = client != NULL && most > 0 && client->calls >= most;
    if (full && (victim = idlest(client)) != NULL) {
        gsv_rpc_ref(victim); /* it stays listed until it is closed */
        atomic_store_explicit(&victim->moved, true, memory_order_relaxed);
    }
    if (client != NULL && (!full || victim != NULL)) {
        rpc->client = client;
        client->calls++;
        list(client, rpc);
    }
    pthread_mutex_unlock(&shard->mu);
    if (!full) {
        return client != NULL ? STI_OK : sti_err_set(err, STI_E_NO_MEMORY, "no memory for a call");
    }
    int rc = refuse(gsv->refused_calls, err, "calls in flight",
                    stranger ? "limit without credentials" : "calls_per_client_max", most);
    if (victim != NULL) {
        gsv_rpc_cut(victim, rc, err);
        gsv_rpc_unref(victim);
    }
    return victim != NULL ? STI_OK : rc;
}

void gsv_client_leave(struct gsv_rpc *rpc)
{
    struct gsv_client *client = rpc->client;
    if (client != NULL) {
        struct gsv_client_shard *shard = shard_of(rpc, client->key);
        gsv_client_give(rpc, 0);
        pthread_mutex_lock(&shard->mu);
        unlist(client, rpc);
        client->calls--;
        client->waiting -= rpc->waits ? 1 : 0;
        pthread_mutex_unlock(&shard->mu);
    }
}

/* Lock `rpc`, then its client's shard. A call that has ended has no client: the entry may already
 * be another one's. @return NULL, with nothing locked: it has ended */
static struct gsv_client_shard *lock_client(struct gsv_rpc *rpc, struct sti_err *err)
{
    struct gsv_client_shard *shard = NULL;
    pthread_mutex_lock(&rpc->mu);
    if (rpc->closed) {
        pthread_mutex_unlock(&rpc->mu);
        (void)sti_err_set(err, STI_E_CANCELLED, "the call has ended");
    } else {
        shard = shard_of(rpc, rpc->client->key);
        pthread_mutex_lock(&shard->mu);
    }
    return shard;
}

int gsv_client_wait(struct gsv_rpc *rpc, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    struct gsv_client *client = rpc->client;
    struct gsv_client_shard *shard = lock_client(rpc, err);
    long long most = (long long)gsv->conf->waiting_fetches_per_client_max;
    if (shard == NULL) {
        return STI_E_CANCELLED;
    }
    bool room = most == 0 || client->waiting < most;
    rpc->waits = room;
    client->waiting += room ? 1 : 0;
    pthread_mutex_unlock(&shard->mu);
    pthread_mutex_unlock(&rpc->mu);
    return room ? STI_OK
                : refuse(gsv->refused_waits, err, "waiting fetches",
                         "waiting_fetches_per_client_max", most);
}

/* ---- bytes ---- */

int gsv_client_take(struct gsv_rpc *rpc, uint64_t bytes, bool made, struct sti_err *err)
{
    struct gsv *gsv = rpc->gsv;
    struct gsv_client *client = rpc->client;
    struct gsv_client_shard *shard = lock_client(rpc, err);
    long long most = (long long)gsv->conf->unread_bytes_per_client_max;
    if (shard == NULL) { /* nobody would give them back */
        return STI_E_CANCELLED;
    }
    bool room = most == 0 || client->unread == 0 || client->unread + bytes <= (uint64_t)most;
    client->unread += room ? bytes : 0;
    pthread_mutex_unlock(&shard->mu);
    rpc->unread = room ? bytes : 0;
    sti_metric_add(gsv->unread_bytes, rpc->unread);
    rpc->made = room && made && gsv->wire->take != NULL;
    bool memory = !rpc->made || gsv->wire->take(rpc, bytes);
    if (!memory) {
        rpc->made = false;
        gsv_client_give(rpc, 0);
    }
    pthread_mutex_unlock(&rpc->mu);
    if (!memory) {
        return sti_err_set(err, STI_E_THROTTLED,
                           "no memory is left for the response (memory_bytes_max = %lld, an eighth "
                           "of it for one connection)",
                           (long long)gsv->conf->memory_bytes_max);
    }
    return room ? STI_OK
                : refuse(gsv->refused_bytes, err, "bytes of responses that it has not read",
                         "unread_bytes_per_client_max", most);
}

void gsv_client_give(struct gsv_rpc *rpc, uint64_t left)
{
    struct gsv *gsv = rpc->gsv;
    pthread_mutex_lock(&rpc->mu);
    if (rpc->unread > left) {
        struct gsv_client_shard *shard = shard_of(rpc, rpc->client->key);
        uint64_t bytes = rpc->unread - left;
        rpc->unread = left;
        pthread_mutex_lock(&shard->mu);
        rpc->client->unread -= bytes;
        pthread_mutex_unlock(&shard->mu);
        sti_metric_sub(gsv->unread_bytes, bytes);
        if (rpc->made) {
            gsv->wire->give(rpc, bytes);
        }
    }
    pthread_mutex_unlock(&rpc->mu);
}

/* ---- all of them ---- */

void gsv_clients_init(struct gsv *gsv)
{
    for (unsigned i = 0; i < GSV_SHARDS; i++) {
        pthread_mutex_init(&gsv->clients[i].mu, NULL);
    }
}

void gsv_clients_fini(struct gsv *gsv)
{
    for (unsigned i = 0; i < GSV_SHARDS; i++) {
        for (unsigned b = 0; b < GSV_CLIENT_BUCKETS; b++) {
            while (gsv->clients[i].buckets[b] != NULL) {
                struct gsv_client *client = gsv->clients[i].buckets[b];
                gsv->clients[i].buckets[b] = client->next;
                free(client);
            }
        }
        pthread_mutex_destroy(&gsv->clients[i].mu);
    }
}
