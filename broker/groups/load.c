/* load.c -- a new coordinator replays its partition of the offsets topic before it serves.
 *
 * The replay starts when the high watermark has reached the end of the log. From then on, none of
 * the records that earlier coordinators have written can be lost.
 */
#include "broker/groups/shard.h"
#include "lib/base/cursor.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "lib/base/cursor.h"

enum { READ_BYTES = 1 << 20, WAIT_US = 5000 };

static void read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    struct grp_shard *shard = STI_CONTAINER_OF(op, struct grp_shard, read);
    const struct sti_host *host = shard->broker->host;
    shard->read_status = status;
    sti_err_clear(&shard->read_err);
    if (status != STI_OK && err != NULL) {
        shard->read_err = *err;
    }
    host->strand_post(host->ctx, &shard->strand, &shard->read_task);
}

/* Start the next read, or finish the load at the end of the log. */
static void load_next(struct grp_shard *shard)
{
    struct sti_err err;
    int64_t start = atomic_load(&shard->part->offsets.log_start);
    shard->load_offset = MAX(shard->load_offset, start);
    if (shard->load_offset >= shard->load_end) {
        grp_shard_loaded(shard, STI_OK, NULL);
        return;
    }
    struct sti_storage_partition *store = brk_partition_read_begin(shard->part);
    if (store == NULL) {
        sti_err_set(&err, STI_E_UNAVAILABLE, "%s-%d is not open", shard->part->topic, shard->index);
        grp_shard_loaded(shard, STI_E_UNAVAILABLE, &err);
        return;
    }
    shard->load_part = shard->part;
    brk_partition_ref(shard->load_part);
    shard->load_generation = shard->generation;
    shard->read = (struct sti_storage_read){.struct_size = sizeof shard->read,
                                            .flags = STI_READ_MEMORY,
                                            .offset = shard->load_offset,
                                            .end_offset = shard->load_end,
                                            .max_bytes = READ_BYTES,
                                            .slices = shard->slices,
                                            .slice_max = STI_FETCH_SLICES_MAX,
                                            .done = read_done};
    int rc = sti_storage_of(&shard->part->storage)->read(store, &shard->read);
    if (rc != STI_OK) {
        read_done(&shard->read, rc, NULL);
    }
}

void grp_load(struct grp_shard *shard)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(shard->part);
    int64_t high = snapshot.high_watermark;
    bool known = snapshot.high_known && high == snapshot.written_end;
    if (!known || shard->load_part != NULL || shard->writing) {
        shard->load_end = -1;
        grp_shard_schedule(shard, sti_now_us(shard->broker->host) + WAIT_US);
        return;
    }
    shard->load_us = sti_now_us(shard->broker->host);
    shard->load_records = shard->load_skipped = 0;
    shard->load_offset = 0;
    shard->load_end = high;
    load_next(shard);
}

/* Apply the records of one batch. Unknown and malformed records are logged and skipped. */
static int replay_batch(struct grp_shard *shard, const uint8_t *data, size_t len,
                        struct sti_err *err)
{
    struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_batch_header header;
    struct sti_record record;
    int rc = sti_batch_check(&slice, 1, STI_CHECK_CRC, len, &header, err);
    if (rc == STI_OK) {
        rc = sti_batch_iter_init(&iter, data, len, STI_BATCH_INFLATED_MAX, err);
    }
    while (rc == STI_OK && (rc = sti_batch_iter_next(&iter, &record, err)) == STI_OK) {
        shard->load_records++;
        rc = grp_read_record(&shard->groups, &record, err);
        if (rc == STI_E_UNSUPPORTED || rc == STI_E_CORRUPT_BATCH) {
            shard->load_skipped++;
            sti_log(shard->broker->host, STI_LOG_WARN, "group_record_skipped", err->msg,
                    STI_F_INT("partition", shard->index), STI_F_INT("offset", record.offset));
            rc = STI_OK;
        }
    }
    sti_batch_iter_fini(&iter);
    return rc == STI_E_END ? STI_OK : rc;
}

/* Apply the batches of the last read. */
static int replay_slices(struct grp_shard *shard, struct sti_err *err)
{
    size_t len, at = 0;
    int rc = STI_OK;
    uint8_t *data = slices_join(shard->slices, shard->read.slice_count, &len);
    if (data == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    while (rc == STI_OK && at < len) {
        struct sti_batch_header header;
        rc = sti_batch_header_decode(data + at, len - at, &header, err);
        if (rc == STI_OK && header.total_len > len - at) {
            rc = sti_err_set(err, STI_E_DATA_LOSS, "a batch ends early");
        }
        if (rc == STI_OK) {
            rc = replay_batch(shard, data + at, (size_t)header.total_len, err);
            at += (size_t)header.total_len;
            shard->load_offset = sti_batch_last_offset(&header) + 1;
        }
    }
    free(data);
    return rc;
}

void grp_load_run(struct sti_task *task)
{
    struct grp_shard *shard = STI_CONTAINER_OF(task, struct grp_shard, read_task);
    struct brk_partition *part = shard->load_part;
    struct sti_err err = shard->read_err;
    int rc = shard->read_status;
    bool current = shard->state == GRP_LOADING && shard->load_generation == shard->generation;
    if (rc == STI_OK && current) {
        rc = replay_slices(shard, &err);
    }
    for (uint32_t i = 0; i < shard->read.slice_count; i++) {
        sti_slice_release(&shard->slices[i]);
    }
    brk_partition_read_end(part);
    brk_partition_unref(part);
    shard->load_part = NULL;
    if (current && rc == STI_OK) {
        load_next(shard);
    } else if (current) {
        grp_shard_loaded(shard, rc, &err);
    }
    grp_shard_finish_stop(shard);
}
