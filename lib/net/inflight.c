/* inflight.c -- charges unread responses, and finds the call that a new one displaces.
 *
 * That call is found with the second-chance algorithm. A client's calls are listed in the order in
 * which they began. Progress only sets a flag; the search clears the flag and moves the call to the
 * end of the list.
 *
 * A closed call holds its memory until the broker has finished with it, and displacing another
 * call does not free that. So a client with more than CLOSED_MAX of them is refused as soon as
 * its open and closed calls together reach the limit.
 *
 * The entry of a client keeps its accounts open. Without calls, it stays until a new client comes
 * to the same bucket.
 */
#include "inflight.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"
#include "streamit/broker.h"
#include "streamit/minmax.h"

enum {
    TINY_PART = 1024,
    /* a response of at most this part of the limit may exceed it by a quarter */ CLOSED_MAX = 64,
    PINNED_MAX = 256,
    FILE_BYTES = 64 << 10,
    FILES_PART = 4,
    FEW_PART = 64
};

/* ---- unread responses ------------------------------------------------------------------------ */

void net_unread_init(struct net_named_pool *pool, const struct sti_host *host, uint64_t client_max)
{
    (void)snprintf(pool->option, sizeof pool->option, "plugins.%.100s.unread_bytes_per_client_max",
                   host->instance);
    pool_init(&pool->pool, &(struct pool_limits){.resource = "unread_bytes",
                                                 .what = "bytes of unread responses",
                                                 .per_client_option = pool->option,
                                                 .per_client = client_max});
}

static bool keeps_file(const struct sti_slice *slice)
{
    return slice->fd >= 0 && slice->owner != NULL;
}

static uint64_t file_bytes(const struct sti_slice *slices, size_t count)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < count; i++) {
        bytes += keeps_file(&slices[i]) ? FILE_BYTES : 0;
    }
    return bytes;
}

uint64_t net_slices_weight(const struct sti_slice *slices, size_t count)
{
    uint64_t bytes = sti_slices_len(slices, count), for_files = file_bytes(slices, count);
    return MAX(bytes, for_files);
}

struct net_fetched net_unread_measure(const struct pool_account *account,
                                      const struct sti_fetch *call)
{
    struct net_fetched out = {0};
    uint64_t limit = account->pool->limits.per_client;
    for (uint32_t i = 0; i < call->row_count; i++) {
        const struct sti_fetch_row *partition = call->rows[i];
        out.bytes += sti_slices_len(partition->slices, partition->slice_count);
        out.aborted_bytes += partition->aborted.len;
        out.file_bytes += limit != 0 ? file_bytes(partition->slices, partition->slice_count) : 0;
    }

    if (out.file_bytes > FILE_BYTES && (out.file_bytes > limit / FILES_PART ||
                                        pool_grant(account, out.file_bytes) < out.file_bytes)) {
        out.file_bytes = out.bytes;
        for (uint32_t i = 0; i < call->row_count; i++) {
            out.copy_bytes +=
                net_slices_small_bytes(call->rows[i]->slices, call->rows[i]->slice_count);
        }
    }

    return out;
}

int net_unread_charge(struct net_unread *unread, uint64_t bytes, uint64_t max_bytes,
                      struct sti_err *err)
{
    struct pool_account *account = unread->account;
    if (bytes <= unread->bytes) {
        return STI_OK;
    }

    uint64_t limit = account->pool->limits.per_client;
    uint64_t others = pool_held(account) - unread->bytes;
    if (others > 0 && limit != 0) {
        /* Stalled consumers must not stop one that keeps up, and so has tiny responses. */
        uint64_t full = bytes <= limit / TINY_PART ? limit + limit / 4 : limit;

        /* The last quarter of the limit is reserved for small fetches. */
        uint64_t asked = MIN(bytes, max_bytes);
        bool takes_reserve = asked > limit / POOL_GRANT_PART && others + asked > limit - limit / 4;
        if (others >= full || takes_reserve) {
            return pool_refusal(account, pool_report(account, POOL_OVER_CLIENT), STI_E_THROTTLED,
                                err);
        }
    }

    pool_force(account, bytes - unread->bytes);
    unread->bytes = bytes;
    return STI_OK;
}

uint64_t net_slices_small_bytes(const struct sti_slice *slices, size_t count)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < count; i++) {
        bytes += keeps_file(&slices[i]) && slices[i].len < FILE_BYTES ? slices[i].len : 0;
    }
    return bytes;
}

uint64_t net_slices_memory(const struct sti_slice *slices, size_t count)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < count; i++) {
        bytes += keeps_file(&slices[i]) && slices[i].len >= FILE_BYTES ? 0 : slices[i].len;
    }
    return bytes;
}

void net_slices_copy_small(struct sti_slice *slices, size_t count, struct net_arena *arena)
{
    for (struct sti_slice *slice = slices; slice < slices + count; slice++) {
        size_t len = (size_t)net_slices_small_bytes(slice, 1);
        uint8_t *copy = len > 0 ? net_arena_alloc_raw(arena, len) : NULL;
        if (copy != NULL && pread(slice->fd, copy, len, (off_t)slice->file_pos) == (ssize_t)len) {
            sti_slice_release(slice);
            *slice = sti_slice_borrow(copy, len);
        }
    }
}

/* ---- calls ----------------------------------------------------------------------------------- */

struct net_client {
    struct net_claims_shard *shard; /* constant; its lock guards the other fields */
    struct net_client *next;        /* in its bucket */
    uint64_t key;
    struct pool_account *calls, *waiting, *unread; /* constant while it has `refs` */
    struct list requests;                          /* those that are charged to `calls` */
    uint32_t refs, closed_count; /* the calls that have not left, and the closed ones among them */
    uint64_t entered;            /* shard->entries at its last call */
};

static void client_free(struct net_client *client)
{
    pool_close(client->calls);
    pool_close(client->waiting);
    pool_close(client->unread);
    free(client);
}

void net_claims_init(struct net_claims *claims)
{
    for (unsigned i = 0; i <= NET_CLAIMS_SHARDS; i++) {
        pthread_mutex_init(&claims->shards[i].mu, NULL);
    }
}

void net_claims_fini(struct net_claims *claims)
{
    for (unsigned i = 0; i <= NET_CLAIMS_SHARDS; i++) {
        struct net_claims_shard *shard = &claims->shards[i];
        for (unsigned b = 0; b < NET_CLAIMS_BUCKETS; b++) {
            while (shard->buckets[b] != NULL) {
                struct net_client *client = shard->buckets[b];
                shard->buckets[b] = client->next;
                client_free(client);
            }
        }
        pthread_mutex_destroy(&shard->mu);
    }

    for (int i = 0; i < NET_CLAIM_KINDS; i++) {
        pool_fini(&claims->pools[i].pool);
    }
}

uint64_t net_client_key(const char *principal, uint64_t address_hash)
{
    bool anonymous = principal[0] == '\0' || strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0;
    return anonymous ? address_hash : client_key(principal, strlen(principal));
}

/* Add a client to a bucket, and free those that have no calls. This is not inlined, so that other
 * calls need no buffer for the name. @return NULL if memory has run out. @locks shard->mu held */
__attribute__((noinline)) static struct net_client *client_add(struct net_claims *claims,
                                                               struct net_claims_shard *shard,
                                                               const struct net_arrival *arrival)
{
    char name[CLIENT_NAME_SIZE];
    struct net_client **link = &shard->buckets[arrival->key % NET_CLAIMS_BUCKETS], *client;
    while ((client = *link) != NULL) {
        if (client->refs == 0) {
            *link = client->next;
            client_free(client);
        } else {
            link = &client->next;
        }
    }

    client = xcalloc(1, sizeof *client);
    client_name_of(arrival->request, name);
    client->shard = shard;
    client->key = arrival->key;
    client->calls = pool_open(
        &claims->pools[arrival->is_public ? NET_CLAIM_PUBLIC : NET_CLAIM_CALLS].pool, name);
    client->waiting = pool_open(&claims->pools[NET_CLAIM_WAITING].pool, name);

    client->unread = pool_open(&claims->pools[NET_CLAIM_UNREAD].pool, name);
    if (client->calls == NULL || client->waiting == NULL || client->unread == NULL) {
        client_free(client);
        return NULL;
    }

    *link = client;
    return client;
}

/* The request that has made no progress for the longest time, or NULL if all are busy or pinned.
 * @param pinned_max  give up after this many pinned ones; the next search continues behind them
 * @param spare_pinned  false: pinned requests are treated like the others
 * @locks client->shard->mu held */
static struct net_claim *find_idle_request(struct net_client *client, uint32_t pinned_max,
                                           bool spare_pinned)
{
    STI_ASSERT_LOCKED(&client->shard->mu);

    for (uint32_t i = 0;
         i < 2 * client->refs && pinned_max > 0 && !list_is_empty(&client->requests); i++) {
        struct net_claim *claim =
            STI_CONTAINER_OF(list_first(&client->requests), struct net_claim, node);
        bool progressed = atomic_exchange_explicit(&claim->progressed, false, memory_order_relaxed);

        if (spare_pinned && atomic_load_explicit(&claim->pinned, memory_order_relaxed)) {
            pinned_max--;
        } else if (!progressed) {
            return claim;
        }

        list_remove(&claim->node);
        list_push_back(&client->requests, &claim->node);
    }

    return NULL;
}

/* An idle request of the largest client of the shard that has one, or NULL. Clients that are
 * smaller than `client` are spared. All with up to `few` requests are equal, and among equals the
 * one whose last request is oldest loses. So a flood from new addresses cannot single out a new
 * request.
 * Only these keep their pinned requests, or one client could fill the shard with logins that wait.
 * @locks client->shard->mu held */
static struct net_claim *find_idle_of_largest(struct net_client *client, uint64_t few)
{
    struct net_claim *found = NULL;
    uint64_t most = MAX(pool_held(client->calls), few), oldest = UINT64_MAX;

    for (unsigned b = 0; b < NET_CLAIMS_BUCKETS; b++) {
        for (struct net_client *c = client->shard->buckets[b]; c != NULL; c = c->next) {
            uint64_t count = MAX(pool_held(c->calls), few);
            bool loses = count > most || (count == most && c->entered < oldest);

            struct net_claim *idle = loses ? find_idle_request(c, UINT32_MAX, count == few) : NULL;
            if (idle != NULL) {
                found = idle;
                most = count;
                oldest = c->entered;
            }
        }
    }

    return found;
}

/* Decide about a call whose client is at a limit, or has many closed calls.
 * @return STI_OK, STI_E_THROTTLED. @locks client->shard->mu held */
static int make_room(struct net_client *client, struct net_arrival *arrival,
                     enum pool_verdict verdict, struct sti_err *err)
{
    const struct resource_pool *pool = client->calls->pool;
    uint64_t total = pool->limits.total,
             limit = pool->limits.per_client != 0 ? pool->limits.per_client : total;
    struct net_claim *idle = NULL;

    if (client->closed_count > CLOSED_MAX && client->refs >= limit) {
        verdict = pool->limits.per_client != 0 ? POOL_OVER_CLIENT : POOL_OVER_TOTAL;
    } else if (verdict == POOL_OK) {
        return STI_OK;
    } else if (arrival->is_public) {
        idle = find_idle_of_largest(client, total / FEW_PART);
    } else if (atomic_load(&pool->used) < total) {
        idle = find_idle_request(client, PINNED_MAX, true);
    }

    (void)pool_refusal(client->calls, pool_report(client->calls, verdict), STI_E_THROTTLED, err);
    if (arrival->is_public) { /* another client may get the text, so it names no address */
        (void)sti_err_set(err, STI_E_THROTTLED, "too many %s (%s = %llu)", pool->limits.what,
                          pool->limits.total_option, (unsigned long long)total);
    }
    if (idle == NULL) {
        return STI_E_THROTTLED;
    }

    arrival->ref(idle);
    arrival->displaced = idle;
    idle->displaced = true;
    list_remove(&idle->node);
    pool_give(idle->client->calls, 1);
    return STI_OK;
}

int net_claim_enter(struct net_claims *claims, struct net_claim *claim, struct net_arrival *arrival,
                    struct sti_err *err)
{
    struct net_claims_shard *shard =
        &claims->shards[arrival->is_public ? NET_CLAIMS_SHARDS
                                           : (arrival->key >> 32) % NET_CLAIMS_SHARDS];

    pthread_mutex_lock(&shard->mu);
    struct net_client *client = shard->buckets[arrival->key % NET_CLAIMS_BUCKETS];
    while (client != NULL && client->key != arrival->key) {
        client = client->next;
    }

    if (client == NULL) {
        client = client_add(claims, shard, arrival);
    }
    if (client == NULL) {
        pthread_mutex_unlock(&shard->mu);
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a call");
    }

    enum pool_verdict verdict = pool_fits(client->calls, 1);
    int rc = STI_OK;
    if (verdict != POOL_OK || client->closed_count > CLOSED_MAX) {
        rc = make_room(client, arrival, verdict, err);
    }

    if (rc == STI_OK) {
        pool_force(client->calls, 1);
        claim->client = client;
        claim->unread.account = client->unread;
        client->refs++;
        client->entered = shard->entries++;
        list_push_back(&client->requests, &claim->node);
    }
    pthread_mutex_unlock(&shard->mu);
    return rc;
}

/* Remove an open call and its charges from its client. @locks client->shard->mu held */
static inline void remove_open(struct net_client *client, struct net_claim *claim)
{
    if (!claim->displaced) {
        list_remove(&claim->node);
        pool_give(client->calls, 1);
    }

    if (claim->waiting) {
        pool_give(client->waiting, 1);
    }
    (void)net_unread_release(&claim->unread, 0);
}

void net_claim_close(struct net_claim *claim)
{
    struct net_client *client = claim->client;

    pthread_mutex_lock(&client->shard->mu);
    remove_open(client, claim);
    claim->closed = true;
    client->closed_count++;
    pthread_mutex_unlock(&client->shard->mu);
}

void net_claim_leave(struct net_claim *claim)
{
    struct net_client *client = claim->client;

    pthread_mutex_lock(&client->shard->mu);
    if (claim->closed) {
        client->closed_count--;
    } else {
        remove_open(client, claim);
    }

    client->refs--;
    claim->client = NULL;
    pthread_mutex_unlock(&client->shard->mu);
}

int net_claim_wait(struct net_claim *claim, struct sti_err *err)
{
    struct pool_account *account = claim->client->waiting;
    enum pool_verdict verdict = pool_take(account, 1);
    claim->waiting = verdict == POOL_OK;
    return claim->waiting ? STI_OK : pool_refusal(account, verdict, STI_E_THROTTLED, err);
}
