/* cache.c -- keeps manifests, pages, indexes and blocks in memory, and loads the missing ones.
 *
 * Each entry serves a range of offsets. The remote log is final, so an entry never gets outdated,
 * and a reader needs only the most specific one. Every load is therefore progress, even if all
 * other entries are evicted meanwhile.
 *
 * An entry is *pinned* from the start of its load until it was read, or for PIN_US. Only other
 * entries are evicted. A load that finds no room waits, so readers cannot evict each other's
 * blocks before they are used. A client may pin three quarters of what the others have left.
 *
 * A failed load stays for FAILURE_US, so that the fetches which it wakes find its error.
 */
#include <stdlib.h>

#include "broker/tiering/internal.h"

enum {
    ENTRY_COST = 16 << 10, /* added to each entry; it keeps their list short */
    PIN_US = 5000000,
    IDLE_US = 10000000, /* entries and readers are freed when they were not used for this long */
    FAILURE_US = 500000,
    TICK_US = 250000
};

struct starved {
    struct list_node node;
    struct brk_partition *part; /* holds a reference */
};

/* ---- entries --------------------------------------------------------------------------------- */

static void entry_free(struct sti_shared *shared)
{
    struct tier_entry *entry = STI_CONTAINER_OF(shared, struct tier_entry, shared);
    tier_io_clear(&entry->io);
    if (entry->parent != NULL) {
        sti_shared_unref(&entry->parent->shared);
    }
    brk_partition_unref(entry->part);
    free(entry);
}

static void entry_set_cost(struct tier_entry *entry, uint64_t cost)
{
    struct brk_tiering *tiering = entry->io.tiering;
    STI_ASSERT_LOCKED(&tiering->cache.mu);
    tiering->cache.bytes += cost - entry->cost;
    entry->cost = cost;
    sti_metric_set(tiering->metrics.cache_bytes, tiering->cache.bytes);
}

static void entry_evict(struct tier_entry *entry)
{
    entry_set_cost(entry, 0);
    list_remove(&entry->node);
    sti_shared_unref(&entry->shared);
}

static bool is_pinned(const struct tier_entry *entry, uint64_t now_us)
{
    return entry->state != TIER_READY || (!entry->consumed && now_us < entry->used_us + PIN_US);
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
    struct tier_cache *cache = &lookup->tiering->cache;
    struct tier_entry *best = NULL;
    STI_ASSERT_LOCKED(&cache->mu);
    lookup->blocks_at = INT64_MAX;
    LIST_FOR_EACH (entry, &cache->entries, struct tier_entry, node) {
        if (entry->part != lookup->part || entry->generation != lookup->view.generation) {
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
        list_remove(&best->node);
        list_push_back(&cache->entries, &best->node);
    }
    return best;
}

/* ---- room ------------------------------------------------------------------------------------ */

/* Evict entries until `cost` more bytes fit. Returns false if the load must wait. */
static bool make_room(const struct tier_lookup *lookup, uint64_t cost)
{
    struct tier_cache *cache = &lookup->tiering->cache;
    uint64_t capacity = (uint64_t)lookup->tiering->conf->cache_bytes, own = 0, others = 0;
    cost = MIN(cost, capacity / 2); /* a batch may be larger than the cache */
    LIST_FOR_EACH (entry, &cache->entries, struct tier_entry, node) {
        *(entry->owner == lookup->owner ? &own : &others) +=
            is_pinned(entry, lookup->now_us) ? MIN(entry->cost, capacity / 2) : 0;
    }
    uint64_t left = capacity - MIN(capacity, others);
    if (own + cost > (own == 0 ? left : left / 4 * 3) ||
        (lookup->ahead && own + others + cost > capacity / 8 * 5)) {
        return false;
    }
    for (int pass = 0; pass < 2; pass++) { /* the small entries go last */
        LIST_FOR_EACH_SAFE (entry, &cache->entries, struct tier_entry, node) {
            if (cache->bytes + cost > capacity && !is_pinned(entry, lookup->now_us) &&
                (pass > 0 || entry->kind == TIER_BLOCKS)) {
                entry_evict(entry);
            }
        }
    }
    return true;
}

/* Without memory, the fetches of the partition are woken by their timeouts. */
static void starved_add(struct tier_cache *cache, struct brk_partition *part)
{
    LIST_FOR_EACH (other, &cache->starved, struct starved, node) {
        if (other->part == part) {
            return;
        }
    }
    struct starved *starved = calloc(1, sizeof *starved);
    if (starved != NULL) {
        brk_partition_ref(part);
        starved->part = part;
        list_push_back(&cache->starved, &starved->node);
    }
}

static void starved_wake(struct starved *starved)
{
    brk_remote_loaded(starved->part);
    brk_partition_unref(starved->part);
    free(starved);
}

void tier_cache_wake_one(struct tier_cache *cache)
{
    pthread_mutex_lock(&cache->mu);
    struct starved *first = LIST_OBJECT(list_pop_front(&cache->starved), struct starved, node);
    pthread_mutex_unlock(&cache->mu);
    if (first != NULL) {
        starved_wake(first);
    }
}

/* ---- loading --------------------------------------------------------------------------------- */

static const struct tier_entry *manifest_of(const struct tier_entry *entry)
{
    while (entry->parent != NULL) {
        entry = entry->parent;
    }
    return entry;
}

/* Give a failed load the error for its readers. Returns true if its manifest is outdated. */
static bool load_failed(struct tier_entry *entry)
{
    struct tier_io *io = &entry->io;
    struct brk_partition *part = entry->part;
    struct brk_remote_view view;
    bool tiered = brk_remote_view(part, false, &view) && view.generation == entry->generation;
    const struct tier_entry *range =
        entry->kind == TIER_BLOCKS && io->missing ? entry->parent : entry;
    int64_t end = range == entry && entry->kind == TIER_BLOCKS
                      ? entry->parent->io.index->ends[entry->block]
                      : range->end;
    /* A sweep removes the manifests and pages that later manifests do not name. */
    bool outdated = entry->kind <= TIER_PAGE && manifest_of(entry)->object.nonce != view.row.nonce;
    /* A deposed leader and an old cluster state name swept manifests too. A change finds out. */
    bool unchecked = io->status == STI_E_DATA_LOSS && entry->kind == TIER_MANIFEST && io->missing;
    if (unchecked) {
        brk_remote_doubt(part, entry->object.nonce, true);
    }
    if (io->status == STI_E_DATA_LOSS && tiered && !outdated && !unchecked &&
        end > view.row.start) {
        tier_report_damage(io, part->topic, part->index, MAX(range->first, view.row.start), end);
    } else {
        (void)sti_err_wrap(&io->err, io->status, "%.80s-%d", part->topic, part->index);
        io->err.code = STI_E_UNAVAILABLE;
        io->err.traits = sti_status_traits(STI_E_UNAVAILABLE);
    }
    return outdated;
}

static void load_done(struct tier_io *io)
{
    struct tier_entry *entry = STI_CONTAINER_OF(io, struct tier_entry, io);
    struct brk_tiering *tiering = io->tiering;
    bool outdated = io->status != STI_OK && load_failed(entry);
    pthread_mutex_lock(&tiering->cache.mu);
    entry->state = io->status == STI_OK ? TIER_READY : TIER_FAILED;
    entry->used_us = sti_now_us(tiering->broker->host);
    if (entry->kind == TIER_BLOCKS) { /* the blocks behind a corrupted one are loaded again */
        entry->block_count = io->status == STI_OK ? io->intact : 1;
        entry->end = entry->parent->io.index->ends[entry->block + entry->block_count - 1];
    }
    if (entry->kind != TIER_BLOCKS || io->status != STI_OK) { /* decoding about doubles it */
        entry_set_cost(entry, ENTRY_COST + (io->status == STI_OK ? 2 * io->len : 0));
    }
    if (outdated && entry->parent != NULL && list_is_linked(&entry->parent->node)) {
        entry_evict(entry->parent);
    }
    pthread_mutex_unlock(&tiering->cache.mu);
    brk_remote_loaded(entry->part);
    sti_shared_unref(&entry->shared);
    sti_work_end(tiering->work);
}

/* Describe the entry that follows its parent at `offset`. @return the bytes that it needs */
static uint64_t entry_plan(struct tier_entry *entry, const struct tier_lookup *lookup,
                           int64_t offset, uint64_t bytes)
{
    const struct tier_entry *parent = entry->parent;
    if (parent == NULL) {
        entry->first = lookup->view.row.start;
        entry->end = lookup->view.row.end;
        entry->object = tier_name_of(&lookup->view.row);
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
        tier_continue(&entry->io, STI_E_UNAVAILABLE, load_done);
    } else if (entry->kind == TIER_BLOCKS) {
        tier_fetch_blocks(&entry->io, parent->folder, partition, &parent->object, parent->io.index,
                          entry->block, entry->block_count, load_done);
    } else {
        tier_fetch(&entry->io, entry->kind, entry->folder, partition, &entry->object, load_done);
    }
}

struct tier_entry *tier_cache_load(struct tier_lookup *lookup, struct tier_entry *parent,
                                   int64_t offset, uint64_t bytes)
{
    struct brk_tiering *tiering = lookup->tiering;
    struct tier_cache *cache = &tiering->cache;
    struct tier_entry *entry = calloc(1, sizeof *entry);
    brk_ticker_schedule(&cache->ticker, lookup->now_us + TICK_US);
    if (entry != NULL) {
        sti_shared_init(&entry->shared, entry_free);
        brk_partition_ref(lookup->part);
        entry->part = lookup->part;
        entry->generation = lookup->view.generation;
        entry->owner = lookup->owner;
        entry->io.tiering = tiering;
        entry->parent = parent;
        if (parent != NULL) {
            sti_shared_ref(&parent->shared);
            parent->consumed = true;
        }
        uint64_t cost = ENTRY_COST + entry_plan(entry, lookup, offset, bytes);
        if (make_room(lookup, cost)) {
            list_push_back(&cache->entries, &entry->node);
            entry_set_cost(entry, cost);
            sti_shared_ref(&entry->shared); /* for the load */
            sti_work_begin(tiering->work);
            entry_start(entry);
            return entry;
        }
        sti_shared_unref(&entry->shared);
    }
    if (!lookup->ahead) {
        starved_add(cache, lookup->part);
    }
    return NULL;
}

uint64_t tier_cache_tick(void *ctx)
{
    struct brk_tiering *tiering = ctx;
    struct tier_cache *cache = &tiering->cache;
    struct list starved = {0};
    bool stopped = atomic_load(&tiering->broker->state) == BRK_STOPPED;
    pthread_mutex_lock(&cache->mu);
    uint64_t now_us = stopped ? UINT64_MAX : sti_now_us(tiering->broker->host);
    LIST_FOR_EACH_SAFE (entry, &cache->entries, struct tier_entry, node) {
        if (entry->state != TIER_LOADING &&
            now_us > entry->used_us + (entry->state == TIER_FAILED ? FAILURE_US : IDLE_US)) {
            entry_evict(entry);
        }
    }
    LIST_FOR_EACH_SAFE (reader, &cache->readers, struct tier_reader, node) {
        if (now_us > reader->used_us + IDLE_US) {
            list_remove(&reader->node);
            free(reader);
            cache->reader_count--;
        }
    }
    list_move_all(&starved, &cache->starved);
    bool idle = list_is_empty(&cache->entries) && cache->reader_count == 0;
    pthread_mutex_unlock(&cache->mu);
    LIST_FOR_EACH_SAFE (waiting, &starved, struct starved, node) {
        starved_wake(waiting);
    }
    return idle || stopped ? BRK_NEVER : now_us + TICK_US;
}
