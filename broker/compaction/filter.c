/* filter.c -- filters the records of batches. filter.h lists what is kept. */
#include "broker/compaction/filter.h"

#include <stdlib.h>
#include <string.h>

#include "broker/partition/age/age.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { RETRY_MS = 10000 };

void filter_fini(struct filter *filter)
{
    offset_map_fini(&filter->map);
    producers_clear(&filter->producers);
    free(filter->aborted.data);
    sti_batch_iter_fini(&filter->iter);
    sti_batch_builder_free(filter->builder);
}

void filter_end_batch(struct filter *filter)
{
    if (filter->large) {
        sti_batch_builder_free(filter->builder);
        filter->builder = NULL;
        sti_batch_iter_fini(&filter->iter);
        filter->large = false;
        if (filter->large_mu != NULL) {
            pthread_mutex_unlock(filter->large_mu);
        }
    }
}

/* Begin to read the records of a batch, and count what that has decompressed. */
static int open_batch(struct filter *filter, const uint8_t *data, size_t len, struct sti_err *err)
{
    struct sti_batch_iter *iter = &filter->iter;
    const struct sti_slice batch = sti_slice_borrow(data, len);
    int rc = filter->large ? STI_OK
                           : sti_batch_iter_init_slices(iter, &batch, 1, STI_BATCH_SMALL_MAX, err);
    if (rc == STI_E_MESSAGE_TOO_LARGE) {
        sti_err_clear(err);
        sti_batch_iter_fini(iter);
        filter->large = true;
        if (filter->large_mu != NULL) {
            pthread_mutex_lock(filter->large_mu);
        }
    }

    if (filter->large) {
        size_t max =
            filter->decompressed_max != 0 ? filter->decompressed_max : STI_BATCH_INFLATED_MAX;
        rc = sti_batch_iter_init_slices(iter, &batch, 1, max, err);
    }
    if (rc == STI_E_MESSAGE_TOO_LARGE) {
        /* It cannot be skipped: its keys would return when their tombstones are removed. */
        return sti_err_wrap(err, rc,
                            "the batch at offset %lld needs a larger node.memory_bytes_max",
                            (long long)iter->header.base_offset);
    }

    if (rc == STI_OK && (iter->header.attributes & STI_BATCH_CODEC_MASK) != STI_CODEC_NONE) {
        filter->inflated += (uintptr_t)iter->end - (uintptr_t)iter->pos;
    }
    return rc;
}

static bool is_marker(const struct sti_batch_header *header)
{
    return (header->attributes & STI_BATCH_CONTROL) != 0;
}

/* True unless the batch is a marker or was aborted. */
static bool is_visible(const struct filter *filter, const struct sti_batch_header *header)
{
    return sti_batch_is_visible(header, (const struct sti_aborted *)(void *)filter->aborted.data,
                                filter->aborted.len / sizeof(struct sti_aborted));
}

int filter_map_batch(struct filter *filter, const struct sti_batch_header *header,
                     const uint8_t *data, struct sti_err *err)
{
    struct sti_record record;
    if (!is_visible(filter, header)) {
        return STI_OK;
    }

    int rc = open_batch(filter, data, (size_t)header->total_len, err);
    while (rc == STI_OK) {
        rc = sti_batch_iter_next(&filter->iter, &record, err);
        if (rc != STI_OK) {
            break;
        }

        if (record.key != NULL &&
            !offset_map_put(&filter->map, record.key, record.key_len, record.offset)) {
            return STI_E_RESOURCE_EXHAUSTED;
        }
    }
    return rc == STI_E_END ? STI_OK : rc;
}

/* The time from which the tombstones of a batch may be removed. The first compaction sets it. */
static int64_t horizon_of(const struct filter *filter, const struct sti_batch_header *header)
{
    if ((header->attributes & STI_BATCH_DELETE_HORIZON) != 0) {
        return header->base_timestamp;
    }
    return filter->now_ms + filter->delete_retention_ms;
}

/* True if the tombstones of a batch must stay. Their horizon may come from a clock that was behind. */
static bool is_young(const struct filter *filter, const struct sti_batch_header *header)
{
    int64_t period_ms = filter->delete_retention_ms;
    int64_t horizon_ms = horizon_of(filter, header);

    return horizon_ms > filter->now_ms ||
           (horizon_ms > period_ms && !broker_clock_is_older(filter->broker, horizon_ms - period_ms,
                                                             filter->now_ms, period_ms - 1));
}

static bool is_last_of_key(const struct filter *filter, const struct sti_record *record)
{
    return record->key != NULL &&
           offset_map_get(&filter->map, record->key, record->key_len) <= record->offset;
}

static bool is_kept(const struct filter *filter, const struct sti_batch_header *header,
                    const struct sti_record *record)
{
    if (is_marker(header)) {
        return is_young(filter, header) || record->offset >= filter->markers_end;
    }
    if (!is_last_of_key(filter, record)) {
        return false;
    }
    return record->value != NULL || is_young(filter, header) || record->offset >= filter->safe_end;
}

/* Count the records that stay, and the tombstones and markers among them. Note the
 * tombstones that expire. */
static int count(struct filter *filter, const struct sti_batch_header *header, const uint8_t *data,
                 int32_t *kept, int32_t *tombstones, struct sti_err *err)
{
    struct sti_record record;

    *kept = *tombstones = 0;
    if (!is_marker(header) && !is_visible(filter, header)) {
        return STI_OK;
    }

    int rc = open_batch(filter, data, (size_t)header->total_len, err);
    while (rc == STI_OK) {
        rc = sti_batch_iter_next(&filter->iter, &record, err);
        if (rc == STI_OK && is_kept(filter, header, &record)) {
            (*kept)++;
            if (record.value == NULL || is_marker(header)) {
                (*tombstones)++;
            }
        } else if (rc == STI_OK && record.value == NULL && !is_marker(header) &&
                   is_last_of_key(filter, &record)) {
            filter->tombstone_end = MAX(filter->tombstone_end, record.offset + 1);
        }
    }
    return rc == STI_E_END ? STI_OK : rc;
}

/* Write the batch again, with the records that stay. */
static int rewrite(struct filter *filter, const struct sti_batch_header *header,
                   const uint8_t *data, int32_t kept, bool tombstones, const uint8_t **out,
                   size_t *out_len, struct sti_err *err)
{
    struct sti_batch_header now = *header;
    struct sti_record record;

    /* As in Kafka (KIP-534), the base timestamp then says when the tombstones may be removed. */
    if (tombstones) {
        now.attributes |= STI_BATCH_DELETE_HORIZON;
        now.base_timestamp = horizon_of(filter, header);
    }

    if (!is_marker(header)) {
        now.attributes &= ~STI_BATCH_TRANSACTIONAL;
    }

    if (filter->builder == NULL &&
        sti_batch_builder_new(&filter->builder, STI_CODEC_NONE, 0, NULL) != STI_OK) {
        xalloc_fail();
    }
    sti_batch_builder_rewrite(filter->builder, &now);

    /* If no record stays, the batch need not be decompressed. */
    int rc = STI_E_END;
    if (kept != 0) {
        rc = open_batch(filter, data, (size_t)header->total_len, err);
    }
    while (rc == STI_OK) {
        rc = sti_batch_iter_next(&filter->iter, &record, err);
        if (rc == STI_OK && is_kept(filter, header, &record)) {
            rc = sti_batch_builder_keep(filter->builder, &record, err);
        }
    }

    if (filter->large) { /* make room for the compressor's output */
        sti_batch_iter_fini(&filter->iter);
    }

    if (rc != STI_E_END) {
        return rc;
    }
    return sti_batch_builder_finish(filter->builder, out, out_len, err);
}

int filter_batch(struct filter *filter, const struct sti_batch_header *header, const uint8_t *data,
                 const uint8_t **out, size_t *out_len, struct sti_err *err)
{
    int32_t kept, tombstones;
    if (header->base_offset >= filter->end) {
        return FILTER_KEEP;
    }

    bool needed = header->producer_id >= 0 && !is_marker(header) &&
                  producers_needs(&filter->producers, header->producer_id, header->base_offset);

    if (header->record_count == 0) {
        return needed ? FILTER_KEEP : FILTER_DROP;
    }

    int rc = count(filter, header, data, &kept, &tombstones, err);
    if (rc != STI_OK) {
        return rc;
    }

    bool fresh = tombstones > 0 && (header->attributes & STI_BATCH_DELETE_HORIZON) == 0;
    bool transactional = (header->attributes & STI_BATCH_TRANSACTIONAL) != 0 && !is_marker(header);
    if (kept == header->record_count && !fresh && !transactional) {
        rc = FILTER_KEEP;
    } else if (kept == 0 && !needed) {
        rc = FILTER_DROP;
    } else {
        rc = out == NULL ? STI_OK
                         : rewrite(filter, header, data, kept, tombstones > 0, out, out_len, err);
        if (rc == STI_OK) {
            rc = FILTER_REWRITE;
        }
    }

    int64_t horizon_ms = horizon_of(filter, header);
    if (horizon_ms <= filter->now_ms) { /* overdue because another replica lags: retry later */
        horizon_ms = filter->now_ms + MAX(filter->delete_retention_ms, RETRY_MS);
    }
    if (tombstones > 0 && (filter->horizon_ms == 0 || horizon_ms < filter->horizon_ms)) {
        filter->horizon_ms = horizon_ms;
    }

    filter->removed +=
        out == NULL || is_marker(header) ? 0 : (uint64_t)(header->record_count - kept);
    return rc;
}
