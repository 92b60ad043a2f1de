/* filter.c -- see filter.h. */
#include "broker/compaction/filter.h"

#include <string.h>
#include <sys/param.h>

enum { AGAIN_MS = 10000 };

void sieve_fini(struct sieve *sieve)
{
    keys_fini(&sieve->keys);
    producers_clear(&sieve->producers);
    sti_batch_iter_fini(&sieve->iter);
    sti_batch_builder_free(sieve->builder);
}

int sieve_learn(struct sieve *sieve, const uint8_t *data, size_t len, struct sti_err *err)
{
    struct sti_record record;
    int rc = sti_batch_iter_init(&sieve->iter, data, len, SIEVE_INFLATED_MAX, err);
    if ((sieve->iter.header.attributes & STI_BATCH_CONTROL) != 0) {
        return rc;
    }
    while (rc == STI_OK && (rc = sti_batch_iter_next(&sieve->iter, &record, err)) == STI_OK) {
        if (record.key != NULL &&
            !keys_put(&sieve->keys, record.key, record.key_len, record.offset)) {
            return STI_E_RESOURCE_EXHAUSTED;
        }
    }
    return rc == STI_E_END ? STI_OK : rc;
}

/* When the tombstones of a batch may be removed. The first compaction decides that. */
static int64_t horizon_of(const struct sieve *sieve, const struct sti_batch_header *header)
{
    if ((header->attributes & STI_BATCH_DELETE_HORIZON) != 0) {
        return header->base_timestamp;
    }
    return sieve->now_ms + sieve->delete_retention_ms;
}

static bool is_kept(const struct sieve *sieve, const struct sti_record *record, int64_t horizon_ms)
{
    if (record->key == NULL ||
        keys_last(&sieve->keys, record->key, record->key_len) > record->offset) {
        return false;
    }
    return record->value != NULL || horizon_ms > sieve->now_ms || record->offset >= sieve->safe_end;
}

/* Count the records that stay, and the tombstones among them. */
static int count(struct sieve *sieve, const struct sti_batch_header *header, const uint8_t *data,
                 int32_t *kept, int32_t *tombstones, struct sti_err *err)
{
    int64_t horizon_ms = horizon_of(sieve, header);
    struct sti_record record;
    int rc =
        sti_batch_iter_init(&sieve->iter, data, (size_t)header->total_len, SIEVE_INFLATED_MAX, err);
    *kept = *tombstones = 0;
    while (rc == STI_OK && (rc = sti_batch_iter_next(&sieve->iter, &record, err)) == STI_OK) {
        bool keep = is_kept(sieve, &record, horizon_ms);
        *kept += keep;
        *tombstones += keep && record.value == NULL;
    }
    return rc == STI_E_END ? STI_OK : rc;
}

/* Write the batch again, with the records that stay. */
static int rewrite(struct sieve *sieve, const struct sti_batch_header *header, const uint8_t *data,
                   bool tombstones, const uint8_t **out, size_t *out_len, struct sti_err *err)
{
    int64_t horizon_ms = horizon_of(sieve, header);
    struct sti_batch_header now = *header;
    struct sti_record record;
    int rc = STI_OK;
    if (tombstones) {
        now.attributes |= STI_BATCH_DELETE_HORIZON;
        now.base_timestamp = horizon_ms;
    }
    if (sieve->builder == NULL) {
        rc = sti_batch_builder_new(&sieve->builder, STI_CODEC_NONE, 0, err);
    }
    if (rc == STI_OK) {
        sti_batch_builder_rewrite(sieve->builder, &now);
        rc = sti_batch_iter_init(&sieve->iter, data, (size_t)header->total_len, SIEVE_INFLATED_MAX,
                                 err);
    }
    while (rc == STI_OK && (rc = sti_batch_iter_next(&sieve->iter, &record, err)) == STI_OK) {
        if (is_kept(sieve, &record, horizon_ms)) {
            rc = sti_batch_builder_keep(sieve->builder, &record, err);
        }
    }
    return rc == STI_E_END ? sti_batch_builder_finish(sieve->builder, out, out_len, err) : rc;
}

int sieve_pass(struct sieve *sieve, const struct sti_batch_header *header, const uint8_t *data,
               const uint8_t **out, size_t *out_len, struct sti_err *err)
{
    int32_t kept, tombstones;
    if (header->base_offset >= sieve->end || (header->attributes & STI_BATCH_CONTROL) != 0) {
        return SIEVE_SAME;
    }
    bool needed = header->producer_id >= 0 &&
                  producers_needs(&sieve->producers, header->producer_id, header->base_offset);
    if (header->record_count == 0) {
        return needed ? SIEVE_SAME : SIEVE_GONE;
    }
    int rc = count(sieve, header, data, &kept, &tombstones, err);
    if (rc != STI_OK) {
        return rc;
    }
    bool fresh = tombstones > 0 && (header->attributes & STI_BATCH_DELETE_HORIZON) == 0;
    if (kept == header->record_count && !fresh) {
        rc = SIEVE_SAME;
    } else if (kept == 0 && !needed) {
        rc = SIEVE_GONE;
    } else {
        rc = out == NULL ? STI_OK : rewrite(sieve, header, data, tombstones > 0, out, out_len, err);
        if (rc == STI_OK) {
            rc = SIEVE_LESS;
        }
    }
    int64_t horizon_ms = horizon_of(sieve, header);
    if (horizon_ms <= sieve->now_ms) { /* another replica is behind: it will take a while */
        horizon_ms = sieve->now_ms + MAX(sieve->delete_retention_ms, AGAIN_MS);
    }
    if (tombstones > 0 && (sieve->horizon_ms == 0 || horizon_ms < sieve->horizon_ms)) {
        sieve->horizon_ms = horizon_ms;
    }
    sieve->removed += out == NULL ? 0 : (uint64_t)(header->record_count - kept);
    return rc;
}
