/* shares.c -- a hash table of clients, with the requests and the unread bytes of each.
 *
 * The request to displace is found with the second-chance algorithm. A client's requests are listed
 * in the order in which they began. Progress only sets a flag; the search clears the flag and moves
 * the request to the end of the list.
 *
 * A closed request holds its memory until the broker has finished with it, and displacing another
 * request does not free that. So a client with more than CLOSED_MAX of them is refused as soon as
 * its open and closed requests together reach the limit.
 *
 * The entry of a client without requests is reused for the next new client of the same bucket.
 */
#include "shares.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "arena.h"
#include "lib/base/owner_key.h"
#include "streamit/auth.h"
#include "streamit/slice.h"

enum { CLOSED_MAX = 64, PINNED_MAX = 256, FILE_BYTES = 64 << 10, FILES_PART = 4, FEW_PART = 64 };

/* The distance between two retries is five to ten times what they cost. */
enum { RETRY_US = 500, RETRY_ROW_US = 30, RETRY_BYTES_PER_US = 4096 };

struct net_client {
    struct net_shares_shard *shard; /* constant; its lock guards the other fields */
    struct net_client *next;        /* in its bucket */
    uint64_t key;
    struct list requests, closed;
    uint32_t request_count, closed_count, waiting_count;
    uint64_t unread_bytes;
    uint64_t retry_us; /* when the last of its paced retries is due */
    uint64_t entered;  /* shard->entries at its last request; only in the common shard */
};

void net_shares_init(struct net_shares *shares)
{
    for (unsigned i = 0; i <= NET_SHARES_SHARDS; i++) {
        pthread_mutex_init(&shares->shards[i].mu, NULL);
    }
}

void net_shares_fini(struct net_shares *shares)
{
    for (unsigned i = 0; i <= NET_SHARES_SHARDS; i++) {
        struct net_shares_shard *shard = &shares->shards[i];
        for (unsigned b = 0; b < NET_SHARES_BUCKETS; b++) {
            while (shard->buckets[b] != NULL) {
                struct net_client *client = shard->buckets[b];
                shard->buckets[b] = client->next;
                free(client);
            }
        }
        pthread_mutex_destroy(&shard->mu);
    }
}

uint64_t net_share_key(const char *principal, uint64_t address_hash)
{
    bool anonymous = principal[0] == '\0' || strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0;
    return anonymous ? address_hash : owner_key(principal, strlen(principal));
}

/* Find or add a client. @return NULL if memory has run out
 * @locks shard->mu held */
static struct net_client *client_get(struct net_shares_shard *shard, uint64_t key)
{
    struct net_client **bucket = &shard->buckets[key % NET_SHARES_BUCKETS], *unused = NULL;
    STI_ASSERT_LOCKED(&shard->mu);
    for (struct net_client *client = *bucket; client != NULL; client = client->next) {
        if (client->request_count + client->closed_count == 0) {
            unused = client;
        } else if (client->key == key) {
            return client;
        }
    }
    if (unused == NULL) {
        unused = calloc(1, sizeof *unused);
        if (unused == NULL) {
            return NULL;
        }
        unused->shard = shard;
        unused->next = *bucket;
        *bucket = unused;
    }
    unused->key = key;
    unused->retry_us = 0;
    return unused;
}

/* The request that has made no progress for the longest time, or NULL if all are busy or pinned.
 * @param pinned_max  give up after this many pinned ones; the next search continues behind them
 * @param spare_pinned  false: pinned requests are treated like the others
 * @locks client->shard->mu held */
static struct net_share *find_idle_request(struct net_client *client, uint32_t pinned_max,
                                           bool spare_pinned)
{
    STI_ASSERT_LOCKED(&client->shard->mu);
    for (uint32_t i = 0;
         i < 2 * client->request_count && pinned_max > 0 && !list_is_empty(&client->requests);
         i++) {
        struct net_share *share =
            STI_CONTAINER_OF(list_first(&client->requests), struct net_share, node);
        bool progressed = atomic_exchange_explicit(&share->progressed, false, memory_order_relaxed);
        if (spare_pinned && atomic_load_explicit(&share->pinned, memory_order_relaxed)) {
            pinned_max--;
        } else if (!progressed && !share->displaced) {
            return share;
        }
        list_remove(&share->node);
        list_push_back(&client->requests, &share->node);
    }
    return NULL;
}

/* @locks shard->mu held */
static uint64_t count_requests(const struct net_shares_shard *shard)
{
    uint64_t count = 0;
    for (unsigned b = 0; b < NET_SHARES_BUCKETS; b++) {
        for (const struct net_client *c = shard->buckets[b]; c != NULL; c = c->next) {
            count += c->request_count;
        }
    }
    return count;
}

/* An idle request of the largest client of the shard that has one, or NULL. Clients that are smaller
 * than `client` are spared. All with up to `few` requests are equal, and among equals the one whose
 * last request is oldest loses. So a flood from new addresses cannot single out a new request.
 * Only these keep their pinned requests, or one client could fill the shard with logins that wait.
 * @locks client->shard->mu held */
static struct net_share *find_idle_of_largest(struct net_client *client, uint64_t few)
{
    struct net_share *found = NULL;
    uint64_t most = MAX(client->request_count, few), oldest = UINT64_MAX;
    for (unsigned b = 0; b < NET_SHARES_BUCKETS; b++) {
        for (struct net_client *c = client->shard->buckets[b]; c != NULL; c = c->next) {
            uint64_t count = MAX(c->request_count, few);
            bool loses = count > most || (count == most && c->entered < oldest);
            struct net_share *idle = loses ? find_idle_request(c, UINT32_MAX, count == few) : NULL;
            if (idle != NULL) {
                found = idle;
                most = count;
                oldest = c->entered;
            }
        }
    }
    return found;
}

static int enter(struct net_shares_shard *shard, bool common, struct net_share *share, uint64_t key,
                 uint64_t requests_max, void (*ref)(struct net_share *displaced),
                 struct net_share **displaced)
{
    int rc = STI_OK;
    *displaced = NULL;
    pthread_mutex_lock(&shard->mu);
    struct net_client *client = client_get(shard, key);
    if (client == NULL) {
        rc = STI_E_NO_MEMORY;
    } else if (requests_max > 0 && client->closed_count > CLOSED_MAX &&
               client->request_count + client->closed_count >= requests_max) {
        rc = STI_E_THROTTLED;
    } else if (requests_max > 0 &&
               (common ? count_requests(shard) : client->request_count) >= requests_max) {
        *displaced = common ? find_idle_of_largest(client, requests_max / FEW_PART)
                            : find_idle_request(client, PINNED_MAX, true);
        rc = *displaced != NULL ? STI_OK : STI_E_THROTTLED;
    }
    if (*displaced != NULL) {
        ref(*displaced);
        (*displaced)->displaced = true; /* it stays listed until it is closed */
    }
    if (rc == STI_OK) {
        share->client = client;
        client->request_count++;
        if (common) {
            client->entered = shard->entries++;
        }
        list_push_back(&client->requests, &share->node);
    }
    pthread_mutex_unlock(&shard->mu);
    return rc;
}

/* Every request passes here, so it gets a copy of `enter` without the common shard. */
__attribute__((flatten)) int net_share_enter(struct net_shares *shares, struct net_share *share,
                                             uint64_t key, uint64_t requests_max,
                                             void (*ref)(struct net_share *displaced),
                                             struct net_share **displaced)
{
    return enter(&shares->shards[(key >> 32) % NET_SHARES_SHARDS], false, share, key, requests_max,
                 ref, displaced);
}

int net_share_enter_common(struct net_shares *shares, struct net_share *share,
                           uint64_t address_hash, uint64_t requests_max,
                           void (*ref)(struct net_share *displaced), struct net_share **displaced)
{
    return enter(&shares->shards[NET_SHARES_SHARDS], true, share, address_hash, requests_max, ref,
                 displaced);
}

/* Remove an open request and its charges from its client. @locks client->shard->mu held */
static void remove_open(struct net_client *client, struct net_share *share)
{
    list_remove(&share->node);
    client->request_count--;
    client->waiting_count -= share->waiting ? 1 : 0;
    client->unread_bytes -= share->unread_bytes;
    share->unread_bytes = 0;
}

void net_share_close(struct net_share *share)
{
    struct net_client *client = share->client;
    pthread_mutex_lock(&client->shard->mu);
    remove_open(client, share);
    client->retry_us -= MIN(client->retry_us, share->retry_distance_us); /* it will not retry */
    share->closed = true;
    list_push_back(&client->closed, &share->node);
    client->closed_count++;
    pthread_mutex_unlock(&client->shard->mu);
}

void net_share_leave(struct net_share *share)
{
    struct net_client *client = share->client;
    pthread_mutex_lock(&client->shard->mu);
    if (share->closed) {
        list_remove(&share->node);
        client->closed_count--;
    } else {
        remove_open(client, share);
    }
    share->client = NULL;
    pthread_mutex_unlock(&client->shard->mu);
}

bool net_share_wait(struct net_share *share, uint64_t waiting_max)
{
    struct net_client *client = share->client;
    pthread_mutex_lock(&client->shard->mu);
    bool fits = waiting_max == 0 || client->waiting_count < waiting_max;
    share->waiting = fits;
    client->waiting_count += fits ? 1 : 0;
    pthread_mutex_unlock(&client->shard->mu);
    return fits;
}

static bool keeps_file(const struct sti_slice *slice)
{
    return slice->fd >= 0 && slice->owner != NULL;
}

uint64_t net_share_files(const struct sti_slice *slices, size_t count)
{
    uint64_t files = 0;
    for (size_t i = 0; i < count; i++) {
        files += keeps_file(&slices[i]) ? 1 : 0;
    }
    return files;
}

uint64_t net_share_weight(uint64_t bytes, uint64_t files, uint64_t unread_bytes_max)
{
    uint64_t for_files = MIN(files * FILE_BYTES, unread_bytes_max / FILES_PART);
    return MAX(bytes, for_files);
}

bool net_share_has_many_files(uint64_t files, uint64_t unread_bytes_max)
{
    return unread_bytes_max > 0 && files * FILE_BYTES > unread_bytes_max / FILES_PART;
}

uint64_t net_share_small_bytes(const struct sti_slice *slices, size_t count)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < count; i++) {
        bytes += keeps_file(&slices[i]) && slices[i].len < FILE_BYTES ? slices[i].len : 0;
    }
    return bytes;
}

uint64_t net_share_memory(const struct sti_slice *slices, size_t count)
{
    uint64_t bytes = 0;
    for (size_t i = 0; i < count; i++) {
        bytes += keeps_file(&slices[i]) && slices[i].len >= FILE_BYTES ? 0 : slices[i].len;
    }
    return bytes;
}

void net_share_copy_small(struct sti_slice *slices, size_t count, struct net_arena *arena)
{
    for (struct sti_slice *slice = slices; slice < slices + count; slice++) {
        size_t len = (size_t)net_share_small_bytes(slice, 1);
        uint8_t *copy = len > 0 ? net_arena_alloc_raw(arena, len) : NULL;
        if (copy != NULL && pread(slice->fd, copy, len, (off_t)slice->file_pos) == (ssize_t)len) {
            sti_slice_release(slice);
            *slice = sti_slice_borrow(copy, len);
        }
    }
}

bool net_share_charge(struct net_share *share, uint64_t bytes, uint64_t unread_bytes_max)
{
    struct net_client *client = share->client;
    pthread_mutex_lock(&client->shard->mu);
    uint64_t others = client->unread_bytes - share->unread_bytes;
    bool fits = unread_bytes_max == 0 || others == 0 || others + bytes <= unread_bytes_max;
    if (fits) {
        share->unread_bytes = bytes;
        client->unread_bytes = others + bytes;
    }
    pthread_mutex_unlock(&client->shard->mu);
    return fits;
}

uint32_t net_share_pace_retry(struct net_share *share, uint64_t rows, uint64_t bytes,
                              uint32_t wait_max_ms, uint64_t now_us)
{
    struct net_client *client = share->client;
    uint64_t distance_us = RETRY_US + rows * RETRY_ROW_US + bytes / RETRY_BYTES_PER_US;
    pthread_mutex_lock(&client->shard->mu);
    uint64_t due_us =
        MIN(MAX(client->retry_us, now_us) + distance_us, now_us + (uint64_t)wait_max_ms * 1000);
    share->retry_distance_us = distance_us;
    client->retry_us = due_us;
    pthread_mutex_unlock(&client->shard->mu);
    return (uint32_t)((due_us - now_us) / 1000);
}

uint64_t net_share_release(struct net_share *share, uint64_t keep)
{
    if (share->unread_bytes <= keep) {
        return 0;
    }
    struct net_client *client = share->client;
    uint64_t bytes = share->unread_bytes - keep;
    share->unread_bytes = keep;
    pthread_mutex_lock(&client->shard->mu);
    client->unread_bytes -= bytes;
    pthread_mutex_unlock(&client->shard->mu);
    return bytes;
}

static void client_measure(struct net_client *client, enum net_share_kind kind,
                           bool (*name)(struct net_share *share, struct sti_meter_reading *out),
                           struct sti_meter_reading *out)
{
    uint64_t held = kind == NET_SHARE_REQUESTS  ? client->request_count + client->closed_count
                    : kind == NET_SHARE_WAITING ? client->waiting_count
                                                : client->unread_bytes;
    out->used += held;
    if (held > out->top_used) {
        out->top_used = held;
        struct list *list = client->request_count > 0 ? &client->requests : &client->closed;
        LIST_FOR_EACH (share, list, struct net_share, node) {
            if (name(share, out)) {
                break;
            }
        }
    }
}

void net_shares_measure(struct net_shares *shares, enum net_share_kind kind,
                        bool (*name)(struct net_share *share, struct sti_meter_reading *out),
                        struct sti_meter_reading *out)
{
    for (unsigned i = 0; i <= NET_SHARES_SHARDS; i++) {
        struct net_shares_shard *shard = &shares->shards[i];
        pthread_mutex_lock(&shard->mu);
        for (unsigned b = 0; b < NET_SHARES_BUCKETS; b++) {
            for (struct net_client *c = shard->buckets[b]; c != NULL; c = c->next) {
                client_measure(c, kind, name, out);
            }
        }
        pthread_mutex_unlock(&shard->mu);
    }
}
