/* digest.c -- the checksum by which a follower compares a range of its log with the leader's. */
#include "broker/partition/internal.h"

enum { DIGEST_COMPLETE = 1 }; /* stops storage's `headers`, which then returns it */

static int digest_add(void *arg, const struct sti_batch_header *header)
{
    struct broker_digest *digest = arg;

    /* The CRC of a batch stands for its records, but covers neither its offset nor its epoch. */
    const struct {
        int64_t first;
        int64_t last;
        int32_t epoch;
        uint32_t crc;
    } batch = {header->base_offset, sti_batch_last_offset(header), header->leader_epoch,
               header->crc};
    if (digest->left == 0 || batch.last >= digest->to) {
        return DIGEST_COMPLETE;
    }

    digest->crc = sti_crc32c(digest->crc, &batch, sizeof batch);
    digest->end = batch.last + 1;
    digest->bytes += header->total_len;
    digest->left--;
    return 0;
}

int broker_digest_compute(struct broker_log *log, int64_t offset, struct broker_digest *digest)
{
    struct sti_err err;
    digest->end = offset;
    int rc = log->vt->headers(log->store, offset, digest->to, digest_add, digest, &err);
    return rc == DIGEST_COMPLETE ? STI_OK : rc;
}

int64_t broker_digest_start(struct broker_log *log)
{
    broker_compacted_load(log);
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(log->part);
    return MAX(snapshot.local_start, snapshot.compacted.changed_end);
}

int broker_replica_digest(void *ctx, int32_t leader_epoch, struct sti_replica_part *op)
{
    struct broker_partition *part = ctx;
    struct broker_digest digest = {.left = UINT32_MAX, .to = op->end_offset};
    struct sti_err err;

    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return STI_E_UNAVAILABLE;
    }

    pthread_mutex_lock(&part->mu);
    int rc = broker_role_check_leader(part, leader_epoch, &err);
    pthread_mutex_unlock(&part->mu);

    /* Healthy replicas are equal only between the compacted part and the high watermark. */
    op->log_start = broker_digest_start(log);
    if (rc == STI_OK) {
        if (op->offset < op->log_start || op->end_offset > broker_high_watermark(part)) {
            rc = STI_E_OFFSET_OUT_OF_RANGE;
        } else {
            rc = broker_digest_compute(log, op->offset, &digest);
        }
    }

    op->digest = digest.crc;
    broker_log_put(log);
    return rc;
}
