/* read.c -- serves reads and searches of the remote log from the cache, and reads ahead.
 *
 * A read that continues an earlier one of its partition belongs to the same *reader*. A reader has
 * a window: the bytes that are requested ahead of it, in four pieces. The window grows with what
 * the reader takes, up to its share of the cache. So a single lookup costs one block.
 */
#include <stdlib.h>

#include "broker/tiering/internal.h"

enum { AHEAD_STEPS_MAX = 32 /* entries that one read looks at, if the objects are small */ };

static bool lookup_init(struct tier_lookup *lookup, struct broker_partition *part, uint64_t client)
{
    *lookup = (struct tier_lookup){.tiering = part->broker->tiering,
                                   .part = part,
                                   .client_key = client,
                                   .now_us = sti_now_us(part->broker->host)};
    return broker_has_remote(part) && broker_remote_view(part, false, &lookup->view);
}

/* The result of a client's lookup. After an error, `entry` must not be used. */
static int entry_status(const struct tier_lookup *lookup, struct tier_entry *entry,
                        struct sti_err *err)
{
    if (entry != NULL && entry->state == TIER_FAILED) {
        *err = entry->io.err;
        tier_cache_use(lookup, entry, true);
        return err->code;
    }
    return entry != NULL && entry->state == TIER_READY ? STI_OK : STI_E_WOULD_BLOCK;
}

/* ---- reading ahead --------------------------------------------------------------------------- */

/* The bytes of records that an entry of blocks has, or that an index describes. */
static uint64_t bytes_of(const struct tier_entry *entry)
{
    if (entry->kind != TIER_BLOCKS) {
        return entry->object.bytes;
    }

    const tier_index *index = entry->parent->io.index;
    return tier_block_pos(index, entry->block + entry->block_count) -
           tier_block_pos(index, entry->block);
}

/* Request what follows `entry`, at which the reader is, up to its window. What is there already
 * counts as used, so it stays for a slow reader too. */
static void read_ahead(struct tier_lookup *lookup, const struct tier_reader *reader,
                       const struct tier_entry *entry)
{
    int64_t end = MIN(lookup->view.committed.end, lookup->view.local_start);
    uint64_t bytes = entry->kind == TIER_BLOCKS ? 0 : bytes_of(entry);
    uint64_t piece = tier_reader_piece(reader);

    lookup->ahead = true;
    for (int i = 0; i < AHEAD_STEPS_MAX && entry->end < end && bytes + piece <= reader->window;
         i++) {
        entry = tier_cache_blocks(lookup, entry->end, reader);
        if (entry == NULL || entry->state == TIER_FAILED || entry->kind < TIER_INDEX) {
            return;
        }
        bytes += bytes_of(entry); /* the blocks of a new index are requested by a later call */
    }

    /* A fast reader must not wait for the index of the next object. */
    if (entry->kind == TIER_BLOCKS && entry->parent->end < end && piece > TIER_BLOCK_BYTES) {
        struct tier_entry *next = tier_cache_find(lookup, entry->parent->end, TIER_INDEX);
        if (next == NULL || (next->state == TIER_READY && next->kind < TIER_INDEX)) {
            (void)tier_cache_download(lookup, next, entry->parent->end, 0);
        }
    }
}

static void reader_advance(const struct tier_lookup *lookup, struct tier_reader *reader,
                           const struct sti_storage_read *op)
{
    const struct broker_tiering *tiering = lookup->tiering;
    uint64_t share = tiering->cache_bytes_max / 2 / tiering->cache.active_count;

    if (op->next_offset > reader->next) {
        reader->window =
            MIN(reader->window + 2 * op->bytes, (uint64_t)TIER_PIECES * TIER_PIECE_BYTES);
        reader->window = MIN(reader->window, share);
    }

    reader->from = op->offset;
    reader->next = op->next_offset;
}

/* ---- reading --------------------------------------------------------------------------------- */

/* Fill `op` from blocks, whose batches were checked when they were downloaded. */
static void blocks_read(struct tier_entry *entry, struct sti_storage_read *op,
                        const struct broker_remote_read *more)
{
    const tier_index *index = entry->parent->io.index;
    uint64_t base = tier_block_pos(index, entry->block);
    uint64_t len = tier_block_pos(index, entry->block + entry->block_count) - base;
    uint64_t pos = tier_block_pos(index, tier_entry_search(entry->parent, op->offset)) - base;
    uint64_t first = pos;

    op->next_offset = op->offset;
    op->last_epoch = -1;

    for (struct sti_batch_header header; pos < len; pos += header.total_len) {
        (void)sti_batch_header_decode(entry->io.data + pos, len - pos, &header, NULL);
        bool is_older = more->searches && header.max_timestamp < more->timestamp_ms &&
                        pos == first && pos + header.total_len < len; /* the last one is returned */
        if (is_older || sti_batch_last_offset(&header) < op->offset) {
            first = pos + header.total_len;
        } else if (header.base_offset >= op->end_offset ||
                   (pos > first && pos + header.total_len - first > op->max_bytes)) {
            break;
        } else {
            op->next_offset = sti_batch_last_offset(&header) + 1;
            op->last_epoch = header.leader_epoch;
        }
    }

    op->bytes = pos - first;
    op->slice_count = op->bytes > 0 ? 1 : 0;

    if (op->bytes > 0) {
        op->slices[0] = sti_shared_slice(&entry->shared, entry->io.data + first, op->bytes);
    }
}

static void aborted_collect(const tier_index *index, const struct sti_storage_read *op,
                            struct buffer *out)
{
    for (size_t i = 0; i < index->n_aborted; i += 3) {
        const struct sti_aborted aborted = {index->aborted[i], index->aborted[i + 1],
                                            index->aborted[i + 2]};
        if (aborted.first_offset < op->next_offset && aborted.last_offset >= op->offset) {
            buffer_put(out, &aborted, sizeof aborted);
        }
    }
}

/* Check that the remote log has `offset`. */
static int range_check(const struct tier_lookup *lookup, bool tiered, int64_t offset,
                       struct sti_err *err)
{
    const struct broker_partition *part = lookup->part;
    if (tiered && offset < lookup->view.committed.start) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE, "%s-%d: offset %lld was deleted",
                           part->topic, part->index, (long long)offset);
    }

    return tiered && offset < lookup->view.committed.end
               ? STI_OK
               : sti_err_set(err, STI_E_UNAVAILABLE,
                             "%.80s-%d: offset %lld is below the local log, and the cluster state "
                             "does not have it in the object store",
                             part->topic, part->index, (long long)offset);
}

/* Find the blocks that have `offset`, or start to download them. *out has a reference with
 * STI_OK. */
static int blocks_acquire(struct tier_lookup *lookup, int64_t offset, bool searches,
                          struct tier_entry **out, struct sti_err *err)
{
    tier_cache_lock(lookup);
    struct tier_reader *reader = searches ? NULL : tier_reader_get(lookup, offset);
    struct tier_entry *entry = tier_cache_blocks(lookup, offset, reader);

    int rc = entry_status(lookup, entry, err);
    if (rc == STI_OK) {
        sti_shared_ref(&entry->shared);
        *out = entry;
    } else if (rc == STI_E_WOULD_BLOCK && reader != NULL && entry != NULL) {
        reader->wanted = offset;
        if (entry->kind >= TIER_INDEX) {
            read_ahead(lookup, reader, entry);
        }
    }
    pthread_mutex_unlock(&lookup->tiering->cache.mu);
    return rc;
}

int broker_remote_read(struct broker_partition *part, struct sti_storage_read *op,
                       struct broker_remote_read *more, struct sti_err *err)
{
    struct tier_lookup lookup;
    bool tiered = lookup_init(&lookup, part, more->client_key);
    struct tier_cache *cache = &lookup.tiering->cache;
    struct tier_entry *entry = NULL;

    int rc = range_check(&lookup, tiered, op->offset, err);
    if (rc == STI_OK) {
        rc = blocks_acquire(&lookup, op->offset, more->searches, &entry, err);
    }
    if (entry == NULL) {
        return rc;
    }

    blocks_read(entry, op, more);
    if (more->committed && op->bytes > 0) {
        aborted_collect(entry->parent->io.index, op, &more->aborted);
    }

    more->held = entry->io.len;
    more->has_empty = entry->parent->io.index->has_empty;
    sti_metric_add(lookup.tiering->metrics.served, op->bytes);
    bool finished = more->searches || op->next_offset >= entry->end;

    tier_cache_lock(&lookup);
    tier_cache_use(&lookup, entry, finished);

    if (!more->searches) {
        struct tier_reader *reader = tier_reader_get(&lookup, op->offset);
        reader_advance(&lookup, reader, op);
        read_ahead(&lookup, reader, entry);
    }
    pthread_mutex_unlock(&cache->mu);

    sti_shared_unref(&entry->shared);
    if (finished) {
        tier_cache_wake_one(cache);
    }
    return STI_OK;
}

/* ---- searching by time ----------------------------------------------------------------------- */

/* Return the offset of the first object or block from `offset` on that reaches `timestamp_ms`, or
 * the end of the entry. */
static int64_t skip_older(const struct tier_entry *entry, int64_t offset, int64_t timestamp_ms)
{
    const tier_index *index = entry->io.index;
    const struct tier_object *objects = entry->io.manifest.objects;
    for (size_t at = tier_entry_search(entry, offset); offset < entry->end; at++) {
        if ((index != NULL ? index->max_timestamps[at] : objects[at].max_timestamp) >=
            timestamp_ms) {
            break;
        }
        offset = index != NULL ? index->ends[at] : objects[at].end;
    }
    return offset;
}

int broker_remote_find_time(struct broker_partition *part, uint64_t client, int64_t timestamp_ms,
                            int64_t *offset, struct sti_err *err)
{
    struct tier_lookup lookup;
    bool tiered = lookup_init(&lookup, part, client);
    int64_t end = MIN(lookup.view.committed.end, lookup.view.local_start);

    *offset = MAX(*offset, lookup.view.committed.start);
    if (!tiered || lookup.view.committed.max_timestamp < timestamp_ms) {
        *offset = MAX(*offset, lookup.view.committed.end);
        return STI_OK;
    }

    int rc = STI_OK;
    tier_cache_lock(&lookup);
    while (rc == STI_OK && *offset < end) {
        struct tier_entry *entry = tier_cache_find(&lookup, *offset, TIER_INDEX);
        int64_t before = *offset;

        if (entry != NULL) {
            rc = entry_status(&lookup, entry, err);
            if (rc != STI_OK) {
                break;
            }

            tier_cache_use(&lookup, entry, true);
            *offset = skip_older(entry, *offset, timestamp_ms);
        }

        if (*offset != before) {
            continue;
        }

        /* Nothing more can be skipped at this level. An index is the finest one; otherwise download
         * the next level. */
        if (entry != NULL && entry->kind == TIER_INDEX) {
            break;
        }
        rc = entry_status(&lookup, tier_cache_download(&lookup, entry, *offset, 0), err);
    }
    pthread_mutex_unlock(&lookup.tiering->cache.mu);
    return rc;
}

int64_t broker_remote_max_timestamp(struct broker_partition *part)
{
    struct tier_lookup lookup;
    bool tiered = lookup_init(&lookup, part, 0);
    return tiered && lookup.view.committed.start < lookup.view.local_start
               ? lookup.view.committed.max_timestamp
               : -1;
}
