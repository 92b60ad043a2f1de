/* replay.c -- a new coordinator replays its partition of an internal topic before it serves.
 *
 * The replay starts when the high watermark has reached the end that the log had at the first attempt.
 * From then on, none of the records that earlier coordinators have written can be lost. Only markers
 * are appended meanwhile. Any client can keep sending those, so the replay does not wait for them.
 *
 * One run of the cleaner removes the old records of a key, and a later run removes its tombstone. A
 * replay across both would restore the key, so no run begins during a replay.
 */
#include "broker/coordinator/journal.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "lib/base/cursor.h"

enum { READ_BYTES = 1 << 20 };

struct brk_partition *brk_journal_led(const struct brk_journal_topic *journal, int32_t index,
                                      int32_t *epoch)
{
    static const uint8_t any[16];
    struct brk_partition *part = NULL;
    struct sti_err err;
    *epoch = -1;
    if (brk_lookup(journal->broker, journal->name, any, index, &part, &err) != STI_OK) {
        return NULL;
    }
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    *epoch = snapshot.leader_epoch;
    if (snapshot.leads && snapshot.state == BRK_PART_ONLINE) {
        return part;
    }
    brk_partition_unref(part);
    return NULL;
}

static void load_end(struct coordinator_replay *load, int status)
{
    atomic_fetch_sub(&load->part->compaction.loads, 1);
    brk_partition_unref(load->part);
    load->part = NULL;
    load->active = false;
    load->done(load, status, &load->err);
}

static void read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    struct coordinator_replay *load = STI_CONTAINER_OF(op, struct coordinator_replay, read);
    const struct sti_host *host = load->part->broker->host;
    load->status = status;
    sti_err_clear(&load->err);
    if (status != STI_OK && err != NULL) {
        load->err = *err;
    }
    host->strand_post(host->ctx, load->strand, &load->task);
}

/* Start the next read, or finish the load at the end of the log. */
static void load_next(struct coordinator_replay *load)
{
    struct brk_partition *part = load->part;
    int64_t start = atomic_load(&part->offsets.log_start);
    load->offset = MAX(load->offset, start);
    if (load->offset >= load->end) {
        load_end(load, STI_OK);
        return;
    }
    struct sti_storage_partition *store = brk_partition_read_begin(part);
    if (store == NULL) {
        load_end(load, sti_err_set(&load->err, STI_E_UNAVAILABLE, "%s-%d is not open", part->topic,
                                   part->index));
        return;
    }
    load->read = (struct sti_storage_read){.struct_size = sizeof load->read,
                                           .flags = STI_READ_MEMORY,
                                           .offset = load->offset,
                                           .end_offset = load->end,
                                           .max_bytes = READ_BYTES,
                                           .slices = load->slices,
                                           .slice_max = STI_FETCH_SLICES_MAX,
                                           .done = read_done};
    int rc = brk_storage_of(part, store)->read(store, &load->read);
    if (rc != STI_OK) {
        read_done(&load->read, rc, NULL);
    }
}

/* Apply the records of one batch. Unknown and malformed records are logged and skipped. */
static int replay_batch(struct coordinator_replay *load, const uint8_t *data, size_t len,
                        struct sti_err *err)
{
    const struct brk_partition *part = load->part;
    struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_batch_header header;
    struct sti_record record;
    int rc = sti_batch_check(&slice, 1, STI_CHECK_CRC, len, &header, err);
    if (rc == STI_OK) {
        rc = sti_batch_iter_init(&iter, data, len, STI_BATCH_INFLATED_MAX, err);
    }
    while (rc == STI_OK && (rc = sti_batch_iter_next(&iter, &record, err)) == STI_OK) {
        load->records++;
        rc = load->replay(load, &header, &record, err);
        if (rc == STI_E_UNSUPPORTED || rc == STI_E_CORRUPT_BATCH) {
            load->skipped++;
            sti_log(part->broker->host, STI_LOG_WARN, "internal_record_skipped", err->msg,
                    STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                    STI_F_INT("offset", record.offset));
            rc = STI_OK;
        }
    }
    sti_batch_iter_fini(&iter);
    return rc == STI_E_END ? STI_OK : rc;
}

/* Apply the batches of the last read. */
static int replay_slices(struct coordinator_replay *load, struct sti_err *err)
{
    size_t len, at = 0;
    int rc = STI_OK;
    uint8_t *data = slices_join(load->slices, load->read.slice_count, &len);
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
            rc = replay_batch(load, data + at, (size_t)header.total_len, err);
            at += (size_t)header.total_len;
            load->offset = sti_batch_last_offset(&header) + 1;
        }
    }
    free(data);
    return rc;
}

static void read_run(struct sti_task *task)
{
    struct coordinator_replay *load = STI_CONTAINER_OF(task, struct coordinator_replay, task);
    int rc = load->active ? load->status : STI_E_CANCELLED;
    if (rc == STI_OK) {
        rc = replay_slices(load, &load->err);
    }
    for (uint32_t i = 0; i < load->read.slice_count; i++) {
        sti_slice_release(&load->slices[i]);
    }
    brk_partition_read_end(load->part);
    if (rc == STI_OK) {
        load_next(load);
    } else {
        load_end(load, rc);
    }
}

bool brk_journal_load_start(struct coordinator_replay *load, struct brk_partition *part)
{
    STI_ASSERT_ON_STRAND(load->strand);
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    load->awaited = load->waits ? MIN(load->awaited, snapshot.written_end) : snapshot.written_end;
    load->waits =
        !snapshot.high_known || snapshot.high_watermark < load->awaited || load->part != NULL;
    if (load->waits) {
        return false;
    }
    brk_partition_ref(part);
    atomic_fetch_add(&part->compaction.loads, 1);
    load->part = part;
    load->active = true;
    load->task.run = read_run;
    load->started_us = sti_now_us(part->broker->host);
    load->records = load->skipped = 0;
    load->offset = 0;
    load->end = snapshot.high_watermark;
    load_next(load);
    return true;
}

void brk_journal_load_cancel(struct coordinator_replay *load)
{
    load->active = load->waits = false;
}
