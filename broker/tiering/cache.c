/* cache.c -- keeps manifests, pages, indexes and blocks in memory, and downloads the missing ones.
 *
 * Each entry serves a range of offsets. The remote log is final, so an entry never gets outdated,
 * and a reader needs only the most specific one. Every download is therefore progress, even if all
 * other entries are evicted meanwhile.
 *
 * An entry is *pinned* from the start of its download until it was read, or for PIN_US. Only other
 * entries are evicted. A download that finds no room waits, so readers cannot evict each other's
 * blocks before they are used. A client may pin three quarters of what the others have left.
 *
 * A fetch may end before its download, and come back much later. So the end of a download starts
 * the next one for each reader that has waited, down to the blocks. What a client has waited for is
 * marked as unread until that client returns: it does not expire, and is evicted last.
 *
 * A failed download stays for FAILURE_US and while it is unread, so that its fetches find the
 * error.
 */
#include <search.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"

enum {
    ENTRY_COST = 16 << 10, /* added to each entry; it bounds their number */
    READERS_MAX = 4096,
    PIN_US = 5000000,
    IDLE_US = 10000000, /* frees blocks that were read, and ends the share of a reader */
    KEEP_US =
        600000000, /* frees the other entries and readers; twice Kafka's max.poll.interval.ms */
    FAILURE_US = 500000,
    TICK_US = 250000
};

/* ---- partitions ------------------------------------------------------------------------------ */

static int partition_compare(const void *a, const void *b)
{
    const struct broker_partition *const *one = a, *const *other = b;
    return ((uintptr_t)*one > (uintptr_t)*other) - ((uintptr_t)*one < (uintptr_t)*other);
}

static struct tier_partition *partition_find(struct tier_cache *cache,
                                             struct broker_partition *part)
{
    struct tier_partition **node =
        (struct tier_partition **)tfind((const void *)&part, &cache->tree, partition_compare);
    return node == NULL ? NULL : *node;
}

void tier_cache_lock(struct tier_lookup *lookup)
{
    struct tier_cache *cache = &lookup->tiering->cache;

    pthread_mutex_lock(&cache->mu);
    lookup->cached = partition_find(cache, lookup->part);
    if (lookup->cached != NULL) {
        return;
    }

    struct tier_partition *cached = xmalloc(sizeof *cached);
    *cached = (struct tier_partition){.part = lookup->part};
    (void)xcheck(tsearch(cached, &cache->tree, partition_compare));

    broker_partition_ref(cached->part);
    list_push_back(&cache->partitions, &cached->node);
    broker_periodic_task_schedule(&cache->periodic_task, lookup->now_us + IDLE_US);
    lookup->cached = cached;
}

static void partition_free_if_empty(struct tier_cache *cache, struct tier_partition *cached)
{
    if (list_is_empty(&cached->entries) && list_is_empty(&cached->readers) &&
        !list_is_linked(&cached->starved_node)) {
        (void)tdelete(cached, &cache->tree, partition_compare);
        list_remove(&cached->node);
        broker_partition_unref(cached->part);
        free(cached);
    }
}

/* ---- readers --------------------------------------------------------------------------------- */

static void reader_set_active(struct tier_cache *cache, struct tier_reader *reader, bool active)
{
    cache->active_count += (uint32_t)active - (uint32_t)reader->active;
    reader->active = active;
    list_remove(&reader->node);
    list_push_back(active ? &cache->active_readers : &cache->idle_readers, &reader->node);
}

static void reader_free(struct tier_cache *cache, struct tier_reader *reader)
{
    cache->active_count -= reader->active;
    cache->reader_count--;
    list_remove(&reader->node);
    list_remove(&reader->partition_node);
    free(reader);
}

struct tier_reader *tier_reader_get(const struct tier_lookup *lookup, int64_t offset)
{
    struct tier_cache *cache = &lookup->tiering->cache;
    struct tier_reader *found = NULL;
    LIST_FOR_EACH (reader, &lookup->cached->readers, struct tier_reader, partition_node) {
        bool covers = reader->from <= offset && offset <= reader->next;
        bool has_exact = found != NULL && found->next == offset;
        if (covers && !has_exact) {
            found = reader;
        }
    }

    if (found == NULL && cache->reader_count == READERS_MAX) {
        struct list *list =
            list_is_empty(&cache->idle_readers) ? &cache->active_readers : &cache->idle_readers;
        reader_free(cache, STI_CONTAINER_OF(list_first(list), struct tier_reader, node));
    }

    if (found == NULL) {
        found = xmalloc(sizeof *found);
        *found = (struct tier_reader){.from = offset, .next = offset};
        cache->reader_count++;
        list_push_back(&lookup->cached->readers, &found->partition_node);
    }

    found->wanted = -1;
    found->client_key = lookup->client_key;
    found->used_us = lookup->now_us;
    reader_set_active(cache, found, true);
    return found;
}

/* ---- entries --------------------------------------------------------------------------------- */

static void entry_free(struct sti_shared *shared)
{
    struct tier_entry *entry = STI_CONTAINER_OF(shared, struct tier_entry, shared);

    tier_io_clear(&entry->io);
    if (entry->parent != NULL) {
        sti_shared_unref(&entry->parent->shared);
    }

    broker_partition_unref(entry->part);
    free(entry);
}

static void entry_account(struct tier_entry *entry, uint64_t cost, bool pinned)
{
    struct broker_tiering *tiering = entry->io.tiering;
    struct tier_cache *cache = &tiering->cache;
    uint64_t bytes = pinned ? MIN(cost, tiering->cache_bytes_max / 2) : 0;
    STI_ASSERT_LOCKED(&cache->mu);

    cache->bytes += cost - entry->cost;
    cache->pinned += bytes - entry->pinned;
    cache->client_pinned[entry->client_key_slot] += bytes - entry->pinned;
    entry->cost = cost;
    entry->pinned = bytes;
    sti_metric_set(tiering->metrics.cache_bytes, cache->bytes);
}

/* Entries of a lower rank are evicted first. */
static enum tier_rank rank_of(const struct tier_entry *entry, uint64_t now_us)
{
    if (entry->state == TIER_DOWNLOADING) {
        return TIER_RANK_DOWNLOADING;
    }
    if (!entry->consumed && now_us < entry->used_us + PIN_US) {
        return TIER_RANK_PINNED;
    }
    if (entry->unread) {
        return TIER_RANK_UNREAD;
    }
    return entry->kind == TIER_BLOCKS ? TIER_RANK_BLOCKS : TIER_RANK_METADATA;
}

/* Set the cost of an entry, and move it to the end of the list for its present state. */
static void entry_place(struct tier_entry *entry, uint64_t cost, uint64_t now_us)
{
    enum tier_rank rank = rank_of(entry, now_us);

    entry_account(entry, cost, rank >= TIER_RANK_PINNED);
    list_remove(&entry->node);
    list_push_back(&entry->io.tiering->cache.entries[rank], &entry->node);
}

static void entry_evict(struct tier_entry *entry)
{
    entry_account(entry, 0, false);
    list_remove(&entry->node);
    list_remove(&entry->partition_node);
    sti_shared_unref(&entry->shared);
}

static bool entry_is_expired(const struct tier_entry *entry, uint64_t now_us)
{
    if (entry->state == TIER_DOWNLOADING || entry->unread) {
        return false;
    }

    uint64_t keep_us = KEEP_US;
    if (entry->state == TIER_FAILED) {
        keep_us = FAILURE_US;
    } else if (entry->kind == TIER_BLOCKS && entry->consumed) {
        keep_us = IDLE_US;
    }
    return now_us > entry->used_us + keep_us;
}

void tier_cache_use(const struct tier_lookup *lookup, struct tier_entry *entry, bool consumed)
{
    entry->unread = false;
    entry->consumed |= consumed;

    if (entry->state == TIER_FAILED && entry_is_expired(entry, lookup->now_us)) {
        entry_evict(entry); /* the client's retry must not get an old error again */
    } else if (list_is_linked(&entry->node)) {
        entry_place(entry, entry->cost, lookup->now_us);
    }
}

size_t tier_entry_search(const struct tier_entry *entry, int64_t offset)
{
    const tier_index *index = entry->io.index;
    size_t at = 0;
    for (size_t end = index != NULL ? index->n_ends : entry->io.manifest.count; at < end;) {
        size_t middle = at + (end - at) / 2;
        if ((index != NULL ? index->ends[middle] : entry->io.manifest.objects[middle].end) <=
            offset) {
            at = middle + 1;
        } else {
            end = middle;
        }
    }
    return at;
}

struct tier_entry *tier_cache_find(struct tier_lookup *lookup, int64_t offset,
                                   enum tier_kind kind_max)
{
    struct tier_entry *best = NULL;
    STI_ASSERT_LOCKED(&lookup->tiering->cache.mu);

    lookup->blocks_at = INT64_MAX;
    LIST_FOR_EACH (entry, &lookup->cached->entries, struct tier_entry, partition_node) {
        if (entry->generation != lookup->view.generation) {
            continue;
        }
        if (entry->first > offset && entry->kind == TIER_BLOCKS) {
            lookup->blocks_at = MIN(lookup->blocks_at, entry->first);
        }
        if (entry->first <= offset && offset < entry->end && entry->kind <= kind_max &&
            (best == NULL || entry->kind > best->kind)) {
            best = entry;
        }
    }

    if (best != NULL && best->state == TIER_READY) {
        best->used_us = lookup->now_us;
        entry_place(best, best->cost, lookup->now_us);
    } else if (best != NULL && best->state == TIER_DOWNLOADING) {
        best->unread |= !lookup->ahead;
    }

    return best;
}

/* ---- room ------------------------------------------------------------------------------------ */

static struct tier_entry *oldest_of(struct tier_cache *cache, enum tier_rank rank)
{
    return LIST_OBJECT(list_first(&cache->entries[rank]), struct tier_entry, node);
}

/* Evict entries until `cost` more bytes of a client fit. Returns false if the download must
 * wait. */
static bool make_room(const struct tier_lookup *lookup, size_t slot, uint64_t cost)
{
    struct tier_cache *cache = &lookup->tiering->cache;
    struct tier_entry *entry;
    uint64_t capacity = lookup->tiering->cache_bytes_max;

    cost = MIN(cost, capacity / 2); /* a batch may be larger than the cache */

    /* Entries whose pin has expired can be evicted from now on. */
    while ((entry = oldest_of(cache, TIER_RANK_PINNED)) != NULL &&
           lookup->now_us >= entry->used_us + PIN_US) {
        entry_place(entry, entry->cost, lookup->now_us);
    }

    /* A client that has pinned something must leave a quarter of the rest to others. */
    uint64_t own = cache->client_pinned[slot];
    uint64_t left = capacity - MIN(capacity, cache->pinned - own);
    uint64_t own_max = own == 0 ? left : left / 4 * 3;
    if (own + cost > own_max) {
        return false;
    }

    /* Read-ahead stops earlier, to leave room for the downloads that clients wait for. */
    if (lookup->ahead && cache->pinned + cost > capacity / 8 * 5) {
        return false;
    }

    for (enum tier_rank rank = TIER_RANK_BLOCKS; rank < TIER_RANK_PINNED; rank++) {
        while (cache->bytes + cost > capacity) {
            entry = oldest_of(cache, rank);
            if (entry == NULL) {
                break;
            }
            entry_evict(entry);
        }
    }

    return true;
}

void tier_cache_wake_one(struct tier_cache *cache)
{
    pthread_mutex_lock(&cache->mu);
    struct tier_partition *first =
        LIST_OBJECT(list_pop_front(&cache->starved), struct tier_partition, starved_node);

    struct broker_partition *part = first == NULL ? NULL : first->part;
    if (part != NULL) {
        cache->starved_count--;
        broker_partition_ref(part);
    }
    pthread_mutex_unlock(&cache->mu);

    if (part != NULL) {
        broker_remote_loaded(part);
        broker_partition_unref(part);
    }
}

/* ---- downloading ----------------------------------------------------------------------------- */

static const struct tier_entry *manifest_of(const struct tier_entry *entry)
{
    while (entry->parent != NULL) {
        entry = entry->parent;
    }
    return entry;
}

/* Give a failed download the error for its readers. Returns true if its manifest is outdated. */
static bool download_failed(struct tier_entry *entry)
{
    struct tier_io *io = &entry->io;
    struct broker_partition *part = entry->part;
    struct broker_remote_view view;
    bool tiered = broker_remote_view(part, false, &view) && view.generation == entry->generation;
    const struct tier_entry *range =
        entry->kind == TIER_BLOCKS && io->missing ? entry->parent : entry;
    int64_t end = range == entry && entry->kind == TIER_BLOCKS
                      ? entry->parent->io.index->ends[entry->block]
                      : range->end;

    /* A garbage collection removes the manifests and pages that later manifests do not name. */
    bool outdated =
        entry->kind <= TIER_PAGE && manifest_of(entry)->object.nonce != view.committed.nonce;

    /* A deposed leader and an old cluster state name garbage-collected manifests too. A publish
     * finds out. */
    bool unchecked = io->status == STI_E_DATA_LOSS && entry->kind == TIER_MANIFEST && io->missing;
    if (unchecked) {
        broker_remote_set_manifest_missing(part, entry->object.nonce, true);
    }

    if (io->status == STI_E_DATA_LOSS && tiered && !outdated && !unchecked &&
        end > view.committed.start) {
        tier_report_corruption(io, part->topic, part->index,
                               MAX(range->first, view.committed.start), end);
    } else {
        (void)sti_err_wrap(&io->err, io->status, "%.80s-%d", part->topic, part->index);
        io->err.code = STI_E_UNAVAILABLE;
        io->err.traits = sti_status_traits(STI_E_UNAVAILABLE);
    }

    return outdated;
}

/* Start the next download for each reader that has waited for `entry`. This may evict the entry. */
static void readers_continue(struct tier_lookup *lookup, const struct tier_entry *entry)
{
    LIST_FOR_EACH (reader, &lookup->cached->readers, struct tier_reader, partition_node) {
        if (reader->wanted < MAX(entry->first, lookup->view.committed.start) ||
            reader->wanted >= MIN(entry->end, lookup->view.committed.end)) {
            continue;
        }

        lookup->client_key = reader->client_key;
        const struct tier_entry *next = entry->state == TIER_READY && entry->kind != TIER_BLOCKS
                                            ? tier_cache_blocks(lookup, reader->wanted, reader)
                                            : NULL;
        if (next == NULL || next->state != TIER_DOWNLOADING) {
            reader->wanted = -1;
        }
    }
}

/* Free all of a manifest or a page that no read needs: only its objects and the folders of a
 * manifest stay. */
static void list_shrink(struct tier_manifest *list, enum tier_kind kind)
{
    Streamit__Internal__Manifest *all = list->message;
    list->message = NULL;

    if (kind == TIER_MANIFEST) {
        list->message = xmalloc(sizeof *all);
        streamit__internal__manifest__init(list->message);
        list->message->folders = all->folders;
        list->message->n_folders = all->n_folders;
        all->folders = NULL;
        all->n_folders = 0;
    }

    streamit__internal__manifest__free_unpacked(all, NULL);
}

/* The memory of a decoded index, or of what list_shrink has left. */
static uint64_t decoded_bytes(const struct tier_io *io)
{
    const Streamit__Internal__Manifest *m = io->manifest.message;
    const tier_index *index = io->index;
    if (index == NULL) {
        return io->manifest.count * sizeof *io->manifest.objects +
               (m != NULL ? m->n_folders * CATALOG_FOLDER_SIZE : 0);
    }

    uint64_t bytes = (3 * index->n_ends + index->n_aborted) * sizeof *index->ends +
                     index->n_crcs * sizeof *index->crcs;

    for (unsigned i = 0; i < index->base.n_unknown_fields; i++) {
        bytes += 2 * sizeof *index->base.unknown_fields + index->base.unknown_fields[i].len;
    }
    return bytes;
}

static void download_done(struct tier_io *io)
{
    struct tier_entry *entry = STI_CONTAINER_OF(io, struct tier_entry, io);
    struct broker_tiering *tiering = io->tiering;

    if (io->status == STI_OK && entry->kind <= TIER_PAGE) {
        list_shrink(&io->manifest, entry->kind);
    }

    bool outdated = io->status != STI_OK && download_failed(entry);
    struct tier_lookup lookup = {.tiering = tiering, .part = entry->part};
    bool tiered = broker_remote_view(entry->part, false, &lookup.view);

    pthread_mutex_lock(&tiering->cache.mu);
    lookup.cached = partition_find(&tiering->cache, entry->part);
    entry->state = io->status == STI_OK ? TIER_READY : TIER_FAILED;
    entry->used_us = lookup.now_us = sti_now_us(tiering->broker->host);

    if (entry->kind == TIER_BLOCKS) { /* the blocks behind a corrupted one are downloaded again */
        entry->block_count = io->status == STI_OK ? io->intact : 1;
        entry->end = entry->parent->io.index->ends[entry->block + entry->block_count - 1];
    }

    /* The cost of blocks was known in advance. That of the others is known only now. */
    uint64_t cost = ENTRY_COST;
    if (io->status == STI_OK) {
        cost = entry->kind == TIER_BLOCKS ? entry->cost : ENTRY_COST + decoded_bytes(io);
    }
    entry_place(entry, cost, lookup.now_us);

    if (outdated && entry->parent != NULL && list_is_linked(&entry->parent->node)) {
        entry_evict(entry->parent);
    }

    if (entry->kind == TIER_INDEX) { /* it must not keep an evicted list in memory */
        sti_shared_unref(&entry->parent->shared);
        entry->parent = NULL;
    }

    if (tiered && lookup.view.generation == entry->generation) {
        readers_continue(&lookup, entry);
    } else {
        entry_evict(entry);
    }
    pthread_mutex_unlock(&tiering->cache.mu);

    broker_remote_loaded(entry->part);
    sti_shared_unref(&entry->shared);
    sti_work_end(tiering->work);
}

/* Describe the entry that follows its parent at `offset`. @return the bytes that it needs */
static uint64_t entry_plan(struct tier_entry *entry, const struct tier_lookup *lookup,
                           int64_t offset, uint64_t bytes)
{
    const struct tier_entry *parent = entry->parent;

    /* The levels are manifest, page (optional), index and blocks. The manifest has no parent. */
    if (parent == NULL) {
        entry->first = lookup->view.committed.start;
        entry->end = lookup->view.committed.end;
        entry->object = tier_name_of(&lookup->view.committed);
        tier_folder_of(entry->part, entry->generation, entry->folder);
        return 0;
    }

    size_t at = tier_entry_search(parent, offset);
    if (parent->kind != TIER_INDEX) {
        const struct tier_object *objects = parent->io.manifest.objects;
        entry->object = objects[at];
        entry->kind = objects[at].page_objects > 0 ? TIER_PAGE : TIER_INDEX;
        entry->first = at == 0 ? parent->first : objects[at - 1].end;
        entry->end = objects[at].end;
        (void)snprintf(entry->folder, sizeof entry->folder, "%s",
                       tier_object_folder(&manifest_of(parent)->io.manifest, &objects[at]));
        return 0;
    }

    const tier_index *index = parent->io.index;
    size_t end = at + tier_blocks_within(index, at, bytes);
    while (end > at + 1 && index->ends[end - 1] > lookup->blocks_at) {
        end--;
    }

    entry->kind = TIER_BLOCKS;
    entry->block = at;
    entry->block_count = end - at;
    entry->first = at == 0 ? parent->first : index->ends[at - 1];
    entry->end = index->ends[end - 1];
    return tier_block_pos(index, end) - tier_block_pos(index, at);
}

static void entry_start(struct tier_entry *entry)
{
    const struct tier_entry *parent = entry->parent;
    int32_t partition = entry->part->index;

    if (tier_store_failure(entry->io.tiering, &entry->io.err) != STI_OK) {
        tier_continue(&entry->io, STI_E_UNAVAILABLE, download_done);
    } else if (entry->kind == TIER_BLOCKS) {
        tier_fetch_blocks(&entry->io, parent->folder, partition, &parent->object, parent->io.index,
                          entry->block, entry->block_count, download_done);
    } else {
        tier_fetch(&entry->io, entry->kind, entry->folder, partition, &entry->object,
                   download_done);
    }
}

struct tier_entry *tier_cache_download(struct tier_lookup *lookup, struct tier_entry *parent,
                                       int64_t offset, uint64_t bytes)
{
    struct broker_tiering *tiering = lookup->tiering;
    struct tier_cache *cache = &tiering->cache;
    struct tier_entry *entry = xcalloc(1, sizeof *entry);

    broker_periodic_task_schedule(&cache->periodic_task, lookup->now_us + TICK_US);

    sti_shared_init(&entry->shared, entry_free);
    broker_partition_ref(lookup->part);
    entry->part = lookup->part;
    entry->generation = lookup->view.generation;
    entry->client_key_slot =
        client_key_slot(cache->client_keys, TIER_CLIENT_SLOTS, lookup->client_key);
    entry->unread = !lookup->ahead;
    entry->io.tiering = tiering;

    entry->parent = parent;
    if (parent != NULL) {
        sti_shared_ref(&parent->shared);
        tier_cache_use(lookup, parent, true);
    }

    uint64_t cost = ENTRY_COST + entry_plan(entry, lookup, offset, bytes);
    if (make_room(lookup, entry->client_key_slot, cost)) {
        list_push_back(&lookup->cached->entries, &entry->partition_node);
        entry_place(entry, cost, lookup->now_us);
        sti_shared_ref(&entry->shared); /* for the download */
        sti_work_begin(tiering->work);
        entry_start(entry);
        return entry;
    }

    /* There is no room. A client that waits is woken later; a read-ahead is simply dropped. */
    sti_shared_unref(&entry->shared);
    if (!lookup->ahead && !list_is_linked(&lookup->cached->starved_node)) {
        list_push_back(&cache->starved, &lookup->cached->starved_node);
        cache->starved_count++;
    }
    return NULL;
}

struct tier_entry *tier_cache_blocks(struct tier_lookup *lookup, int64_t offset,
                                     const struct tier_reader *reader)
{
    struct tier_entry *entry = tier_cache_find(lookup, offset, TIER_BLOCKS);
    bool is_last = entry != NULL && (entry->state != TIER_READY || entry->kind == TIER_BLOCKS);
    return is_last ? entry : tier_cache_download(lookup, entry, offset, tier_reader_piece(reader));
}

/* ---- expiry ---------------------------------------------------------------------------------- */

/* Free the entries and readers of a partition that have expired, or `all` that are not downloading.
 * Returns true if a download has not ended, or has just failed. */
static bool partition_expire(struct tier_cache *cache, struct tier_partition *cached,
                             uint64_t now_us, bool all)
{
    bool busy = false;
    LIST_FOR_EACH_SAFE (entry, &cached->entries, struct tier_entry, partition_node) {
        busy = busy || entry->state == TIER_DOWNLOADING ||
               (entry->state == TIER_FAILED && now_us <= entry->used_us + FAILURE_US);
        if (all ? entry->state != TIER_DOWNLOADING : entry_is_expired(entry, now_us)) {
            entry_evict(entry);
        }
    }

    LIST_FOR_EACH_SAFE (reader, &cached->readers, struct tier_reader, partition_node) {
        if (all || now_us > reader->used_us + KEEP_US) {
            reader_free(cache, reader);
        } else if (reader->active && now_us > reader->used_us + IDLE_US) {
            reader_set_active(cache, reader, false);
        }
    }

    if (all && list_is_linked(&cached->starved_node)) {
        list_remove(&cached->starved_node);
        cache->starved_count--;
    }

    partition_free_if_empty(cache, cached);
    return busy;
}

void tier_cache_drop(struct tier_cache *cache, struct broker_partition *part)
{
    pthread_mutex_lock(&cache->mu);
    struct tier_partition *cached = partition_find(cache, part);
    if (cached != NULL) {
        (void)partition_expire(cache, cached, 0, true);
    }
    pthread_mutex_unlock(&cache->mu);
    broker_remote_loaded(part); /* its fetches may have waited for room */
}

uint64_t tier_cache_tick(void *ctx)
{
    struct broker_tiering *tiering = ctx;
    struct tier_cache *cache = &tiering->cache;
    bool stopped = atomic_load(&tiering->broker->state) == BROKER_STOPPED;
    bool busy = false;

    pthread_mutex_lock(&cache->mu);
    uint64_t now_us = sti_now_us(tiering->broker->host);

    LIST_FOR_EACH_SAFE (cached, &cache->partitions, struct tier_partition, node) {
        if (partition_expire(cache, cached, now_us, stopped)) {
            busy = true;
        }
    }

    bool empty = list_is_empty(&cache->partitions);
    uint32_t starved = cache->starved_count;
    pthread_mutex_unlock(&cache->mu);

    for (; starved > 0; starved--) {
        tier_cache_wake_one(cache);
    }

    if (empty || stopped) {
        return BROKER_NEVER;
    }
    return now_us + (busy ? TICK_US : IDLE_US / 2);
}
