/* cache.c -- the results of lookups, their queue, and the limits of clients.
 *
 * An accepted id applies to every batch, and is looked up again in the background when it is old.
 * Any other result applies only to the batches that arrived before its lookup began, because a
 * producer may have registered its schema since then. All batches that wait for an id share its
 * lookup.
 */
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"
#include "schema_id.h"
#include "streamit/minmax.h"

enum { US_PER_S = 1000000 };

void schema_cache_init(struct schema_cache *cache, struct schema_limits limits)
{
    cache->limits = limits;
    cache->accepted.max = limits.entries_max;
    cache->others.max = SCHEMA_UNKNOWN_MAX;
    pthread_mutex_init(&cache->mu, NULL);
}

void schema_cache_fini(struct schema_cache *cache)
{
    HASH_FOR_EACH (entry, &cache->table, struct schema_entry, by_key) {
        free(entry);
    }
    hash_table_fini(&cache->table);
    pthread_mutex_destroy(&cache->mu);
}

static struct schema_lru *lru_of(struct schema_cache *cache, const struct schema_entry *entry)
{
    return entry->result == SCHEMA_ACCEPTED ? &cache->accepted : &cache->others;
}

static struct schema_entry *entry_find(const struct schema_cache *cache, const char *subject,
                                       struct sti_schema_id id, uint64_t hash)
{
    HASH_FOR_BUCKET (entry, &cache->table, hash, struct schema_entry, by_key) {
        if (sti_schema_id_equal(&entry->id, &id) && strcmp(entry->subject, subject) == 0) {
            return entry;
        }
    }
    return NULL;
}

static struct schema_entry *entry_add(struct schema_cache *cache, const char *subject,
                                      struct sti_schema_id id, uint64_t hash)
{
    size_t size = strlen(subject) + 1;
    struct schema_entry *entry = xcalloc(1, sizeof *entry + size);
    if (!hash_table_add(&cache->table, &entry->by_key, hash)) {
        xalloc_fail();
    }

    entry->id = id;
    memcpy(entry->subject, subject, size);
    return entry;
}

static void lookup_queue(struct schema_cache *cache, struct schema_entry *entry,
                         struct schema_client *client)
{
    STI_ASSERT(entry->client == NULL && client->lookups < SCHEMA_CLIENT_LOOKUPS_MAX);

    lru_of(cache, entry)->count -= list_is_linked(&entry->node);
    list_remove(&entry->node);
    list_push_back(&cache->queue, &entry->node);
    entry->client = client;
    client->lookups++;
}

/* Note the use of an accepted id. Returns true if it was queued for a refresh. */
static bool entry_use(struct schema_cache *cache, struct schema_entry *entry, uint64_t now_us)
{
    if (entry->client != NULL) {
        return false;
    }

    if (now_us > entry->began_us + (uint64_t)cache->limits.refresh_ms * 1000u &&
        cache->refreshes.lookups < SCHEMA_CLIENT_LOOKUPS_MAX) {
        lookup_queue(cache, entry, &cache->refreshes);
        return true;
    }

    list_remove(&entry->node);
    list_push_back(&cache->accepted.entries, &entry->node);
    return false;
}

static struct schema_client *client_of(struct schema_cache *cache, const char *name)
{
    uint64_t key = client_key(name, strlen(name));
    return &cache->clients[client_key_slot(cache->client_keys, SCHEMA_CLIENTS, key)];
}

enum schema_result schema_cache_check(struct schema_cache *cache,
                                      const struct sti_validation *batch, const char *subject,
                                      struct sti_schema_id id, uint64_t now_us, bool *queued)
{
    uint64_t hash = siphash_slot(id.has_guid ? siphash_slot(0, id.guid, sizeof id.guid) : id.number,
                                 subject, strlen(subject));
    enum schema_result result = SCHEMA_WAITS;

    pthread_mutex_lock(&cache->mu);
    struct schema_entry *entry = entry_find(cache, subject, id, hash);
    if (entry != NULL && entry->result == SCHEMA_ACCEPTED) {
        result = SCHEMA_ACCEPTED;
        *queued |= entry_use(cache, entry, now_us);
    } else if (entry != NULL && entry->began_us > batch->received_us) {
        result = entry->result;
    } else if (entry == NULL || entry->client == NULL) {
        struct schema_client *client = client_of(cache, batch->client);
        if (client->paid_us >= now_us + US_PER_S) {
            result = SCHEMA_LIMITED;
        } else if (client->lookups == SCHEMA_CLIENT_LOOKUPS_MAX) {
            result = SCHEMA_WAITS;
        } else {
            if (entry == NULL) {
                entry = entry_add(cache, subject, id, hash);
            }
            lookup_queue(cache, entry, client);
            *queued = true;
        }
    }
    pthread_mutex_unlock(&cache->mu);
    return result;
}

struct schema_entry *schema_lookup_begin(struct schema_cache *cache)
{
    pthread_mutex_lock(&cache->mu);
    struct list_node *node = list_pop_front(&cache->queue);
    pthread_mutex_unlock(&cache->mu);
    return LIST_OBJECT(node, struct schema_entry, node);
}

/* Return what a lookup proves. After SCHEMA_UNSURE, the registry has loading_ms to list the id.
 * That time is counted for each id, because a registry can restart unnoticed between two
 * lookups. */
static enum schema_result entry_confirm(const struct schema_cache *cache,
                                        struct schema_entry *entry, uint64_t began_us,
                                        enum schema_result result)
{
    if (result == SCHEMA_ACCEPTED || result == SCHEMA_FAILED) {
        entry->unsure_until_us = 0;
        return result;
    }

    if (result == SCHEMA_UNSURE && entry->unsure_until_us == 0) {
        entry->unsure_until_us = began_us + (uint64_t)cache->limits.loading_ms * 1000u;
    }
    return began_us < entry->unsure_until_us ? SCHEMA_UNSURE : SCHEMA_UNKNOWN;
}

void schema_lookup_end(struct schema_cache *cache, struct schema_entry *entry, uint64_t began_us,
                       enum schema_result result)
{
    pthread_mutex_lock(&cache->mu);
    struct schema_client *client = entry->client;
    client->lookups--;
    if (result != SCHEMA_ACCEPTED) {
        client->paid_us =
            MAX(client->paid_us, began_us) + (uint64_t)(US_PER_S / cache->limits.unknown_per_s);
    }

    result = entry_confirm(cache, entry, began_us, result);
    if (result == SCHEMA_UNKNOWN || entry->result != SCHEMA_ACCEPTED) {
        entry->result = result;
    }
    entry->client = NULL;
    entry->began_us = began_us;

    struct schema_lru *lru = lru_of(cache, entry);
    list_push_back(&lru->entries, &entry->node);
    if (lru->count < lru->max) {
        lru->count++;
    } else {
        struct schema_entry *oldest =
            STI_CONTAINER_OF(list_pop_front(&lru->entries), struct schema_entry, node);
        hash_table_remove(&cache->table, &oldest->by_key);
        free(oldest);
    }
    pthread_mutex_unlock(&cache->mu);
}
