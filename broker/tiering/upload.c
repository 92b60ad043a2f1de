/* upload.c -- reads a range of the leader's log, checks it, and uploads it as one object.
 *
 *     read and check, a few MB in each step -> put the batches -> put the index
 *
 * The range begins at the remote end, wherever the local segments begin. It ends with its segment
 * at the latest: retention drops whole objects, and must be as exact as it is with segments.
 *
 * The object is sent from the slices of storage, without a copy. Every batch is checked first,
 * because the replicas delete their copies afterwards.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "broker/tiering/internal.h"
#include "lib/base/cursor.h"
#include "streamit/fault.h"

enum {
    STEP_BYTES = 1 << 20,
    STEP_SLICES = 64,
    MARKERS_MAX = 10000 /* an object ends after this many, so that its index stays small */
};

static struct tier_publish *publish_of(struct tier_io *io)
{
    return STI_CONTAINER_OF(io, struct tier_publish, io);
}

/* The end of the local segment that has `offset`; INT64_MAX unless that segment is closed. */
static int64_t segment_end(struct broker_partition *part, int64_t offset)
{
    struct broker_log *log = broker_log_get(part);
    int64_t end = INT64_MAX, newest_ms;
    uint64_t bytes;

    if (log == NULL) {
        return INT64_MAX;
    }

    int rc = log->vt->segment(log->store, offset, &end, &bytes, &newest_ms);
    broker_log_put(log);
    return rc == STI_OK && end > offset ? end : INT64_MAX;
}

bool tier_segment_is_closed(struct broker_partition *part, int64_t offset, int64_t limit)
{
    return segment_end(part, offset) <= limit;
}

/* ---- the state at the remote end ------------------------------------------------------------- */

/* Move the new remote log over one batch, and note its epoch and its producer. */
static int batch_note(struct tier_publish *publish, const struct sti_batch_header *header)
{
    struct catalog_remote *remote = &publish->commit.value.remote;
    if (header->leader_epoch > remote->last_epoch) {
        buffer_put(&publish->epochs, &header->leader_epoch, sizeof header->leader_epoch);
        buffer_put(&publish->epoch_starts, &header->base_offset, sizeof header->base_offset);
    }

    remote->last_epoch = header->leader_epoch;
    remote->end = sti_batch_last_offset(header) + 1;
    publish->state.last_crc = header->crc;
    producers_note(&publish->producers, &publish->limits, header, header->base_offset, 0);
    return STI_OK;
}

struct skip {
    struct tier_publish *publish;
    int64_t offset;
};

static int skip_header(void *arg, const struct sti_batch_header *header)
{
    const struct skip *skip = arg;
    if (sti_batch_last_offset(header) < skip->offset) {
        return batch_note(skip->publish, header);
    }

    struct catalog_remote *remote = &skip->publish->commit.value.remote;
    remote->end = MAX(remote->end, header->base_offset); /* the caller uploads this batch */
    return STI_OK;
}

static int not_open(const struct broker_partition *part, struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is not open", part->topic, part->index);
}

int tier_skip(struct tier_publish *publish, int64_t offset, struct sti_err *err)
{
    struct broker_partition *part = publish->part;
    struct broker_log *log = broker_log_get(part);
    struct skip skip = {publish, offset};

    if (log == NULL) {
        return not_open(part, err);
    }

    const struct sti_storage *vt = log->vt;
    int64_t from =
        MIN(MAX(publish->commit.value.remote.end, publish->view.local_start), offset - 1);
    sti_err_set(err, STI_E_NO_MEMORY, "out of memory");

    int rc = vt->headers(log->store, from, offset, skip_header, &skip, err);
    if (rc == STI_E_DATA_LOSS) { /* a deletion is the way to get rid of corrupted records */
        rc = vt->headers(log->store, offset - 1, offset, skip_header, &skip, err);
    }

    broker_log_put(log);
    return rc;
}

/* ---- the object ------------------------------------------------------------------------------ */

static void slices_release(struct buffer *slices)
{
    for (size_t i = 0; i < slices->len / sizeof(struct sti_slice); i++) {
        sti_slice_release((struct sti_slice *)(void *)slices->data + i);
    }
    slices->len = 0;
}

static void upload_end(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct tier_upload *upload = &publish->upload;
    struct tier_manifest added = {.objects = &upload->object, .count = 1};
    struct buffer *const buffers[] = {&upload->slices,         &upload->ends, &upload->positions,
                                      &upload->max_timestamps, &upload->crcs, &upload->aborted};

    slices_release(&upload->slices);
    for (size_t i = 0; i < countof(buffers); i++) {
        free(buffers[i]->data);
    }

    if (io->status == STI_OK &&
        !tier_manifest_expand(&publish->manifest, publish->manifest.count, &added)) {
        io->status = sti_err_set(&io->err, STI_E_NO_MEMORY, "out of memory");
    }

    if (io->status == STI_OK) {
        sti_metric_add(io->tiering->metrics.uploaded, upload->object.bytes);
        publish->object_count++;
        publish->object_bytes += upload->object.bytes;
    }

    upload->done(io);
}

static void blocks_written(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct tier_upload *upload = &publish->upload;
    tier_index index = STREAMIT__INTERNAL__REMOTE_INDEX__INIT;
    size_t len = 0;

    slices_release(&upload->slices);
    if (io->status != STI_OK) {
        upload_end(io);
        return;
    }

    STI_CRASH_POINT("tiering.after_object");
    index.n_ends = index.n_positions = index.n_max_timestamps = index.n_crcs =
        upload->ends.len / sizeof *index.ends;
    index.ends = (int64_t *)(void *)upload->ends.data;
    index.positions = (uint64_t *)(void *)upload->positions.data;
    index.max_timestamps = (int64_t *)(void *)upload->max_timestamps.data;
    index.crcs = (uint32_t *)(void *)upload->crcs.data;
    index.aborted = (int64_t *)(void *)upload->aborted.data;
    index.n_aborted = upload->aborted.len / sizeof *index.aborted;
    index.has_empty = upload->has_empty;
    index.nonce = upload->object.nonce;

    bool failed = upload->ends.failed || upload->positions.failed ||
                  upload->max_timestamps.failed || upload->crcs.failed;
    uint8_t *data = failed ? NULL : broker_frame_pack(&index.base, &len);
    tier_key(io->key, TIER_INDEX, publish->folder, publish->part->index, &upload->object);
    tier_put_data(io, data, len, upload_end);
}

static void block_end(struct tier_upload *upload)
{
    if (upload->object.bytes > upload->block_pos) {
        buffer_put(&upload->ends, &upload->object.end, sizeof upload->object.end);
        buffer_put(&upload->positions, &upload->object.bytes, sizeof upload->object.bytes);
        buffer_put(&upload->max_timestamps, &upload->block_timestamp,
                   sizeof upload->block_timestamp);
        buffer_put(&upload->crcs, &upload->block_crc, sizeof upload->block_crc);
    }

    upload->block_pos = upload->object.bytes;
    upload->block_timestamp = -1;
    upload->block_crc = 0;
}

/* Check the batch at the cursor, and add it to the object. */
static int batch_add(struct tier_publish *publish, struct cursor *at)
{
    struct tier_upload *upload = &publish->upload;
    struct tier_object *object = &upload->object;
    const struct catalog_remote *remote = &publish->commit.value.remote;
    struct sti_slice slices[STEP_SLICES];
    struct sti_batch_header header;
    uint8_t head[STI_BATCH_HEADER_LEN];
    struct cursor peek = *at;

    if (!cursor_copy(&peek, head, sizeof head) ||
        sti_batch_header_decode(head, sizeof head, &header, NULL) != STI_OK) {
        return STI_E_DATA_LOSS;
    }

    size_t count = cursor_get_slices(at, header.total_len, false, slices, STEP_SLICES);

    if (count == 0) {
        return STI_E_DATA_LOSS;
    }
    if (sti_batch_check(slices, count, STI_CHECK_CRC, UINT64_MAX, &header, NULL) != STI_OK) {
        return STI_E_DATA_LOSS;
    }

    /* The checksum of a batch does not cover its offset and its epoch. Only the first batch of an
     * object may begin before the remote end. */
    bool is_first = object->bytes == 0;
    bool covers_end =
        header.base_offset <= remote->end && remote->end <= sti_batch_last_offset(&header);
    bool continues = covers_end && (is_first || header.base_offset == remote->end);
    bool epoch_fits =
        header.leader_epoch >= MAX(remote->last_epoch, 0) && header.leader_epoch <= remote->epoch;
    if (!continues || !epoch_fits) {
        return STI_E_DATA_LOSS;
    }

    if (is_first) {
        object->start = header.base_offset;
    }
    object->end = sti_batch_last_offset(&header) + 1;
    object->bytes += header.total_len;
    object->max_timestamp = MAX(object->max_timestamp, header.max_timestamp);
    upload->block_timestamp = MAX(upload->block_timestamp, header.max_timestamp);
    upload->block_crc = sti_crc32c(upload->block_crc, head, sizeof head);
    upload->markers += (header.attributes & STI_BATCH_CONTROL) != 0;
    upload->has_empty |= header.record_count == 0;

    if (object->bytes - upload->block_pos >= TIER_BLOCK_BYTES) {
        block_end(upload);
    }
    return batch_note(publish, &header);
}

/* Report the corruption at `offset`. @return STI_E_DATA_LOSS */
static int corruption_report(struct broker_partition *part, struct broker_log *log, int64_t offset,
                             struct sti_err *err)
{
    broker_corruption_report(log, offset);
    return sti_err_set(
        err, STI_E_DATA_LOSS,
        "%.80s-%d: the batch at offset %lld is corrupted on node %d, and is not uploaded",
        part->topic, part->index, (long long)offset, part->broker->host->node->node_id);
}

/* Read and check the next batches. @return STI_E_END if the object is complete */
static int batches_read(struct tier_publish *publish, struct broker_log *log, struct sti_err *err)
{
    struct tier_upload *upload = &publish->upload;
    const struct catalog_remote *remote = &publish->commit.value.remote;
    uint64_t room = TIER_OBJECT_BYTES - MIN(upload->object.bytes, (uint64_t)TIER_OBJECT_BYTES);
    struct sti_slice slices[STEP_SLICES];
    struct sti_storage_read op = {.struct_size = sizeof op,
                                  .flags = STI_READ_MEMORY,
                                  .offset = remote->end,
                                  .end_offset = upload->limit,
                                  .max_bytes = MIN(room, (uint64_t)STEP_BYTES),
                                  .slices = slices,
                                  .slice_max = STEP_SLICES};

    if (remote->end >= upload->limit || room == 0 || upload->markers >= MARKERS_MAX) {
        return STI_E_END;
    }

    sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d: its log has changed", publish->part->topic,
                publish->part->index);

    int rc = sti_storage_read_wait(log->vt->read, log->store, &op, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (op.bytes == 0) {
        return STI_E_UNAVAILABLE;
    }

    /* A read returns at least one whole batch. If that does not fit, it begins the next object. */
    if (upload->object.bytes > 0 && op.bytes > room) {
        rc = STI_E_END;
    }
    for (struct cursor at = cursor_of_slices(slices, op.slice_count);
         rc == STI_OK && at.left > 0;) {
        rc = batch_add(publish, &at);
    }

    if (rc == STI_OK) {
        buffer_put(&upload->slices, slices, op.slice_count * sizeof slices[0]);
        rc = upload->slices.failed ? STI_E_NO_MEMORY : STI_OK;
    }

    for (uint32_t i = 0; rc != STI_OK && i < op.slice_count; i++) {
        sti_slice_release(&slices[i]);
    }

    if (rc == STI_E_DATA_LOSS) {
        return corruption_report(publish->part, log, remote->end, err);
    }
    if (rc == STI_E_NO_MEMORY) {
        return sti_err_set(err, rc, "out of memory");
    }
    return rc;
}

/* List the aborted transactions that overlap the object. Their outcomes are final. A marker that is
 * not replicated may get another offset, but that is also beyond the object. */
static int aborted_list(struct tier_publish *publish, struct broker_log *log, struct sti_err *err)
{
    struct broker_partition *part = publish->part;
    struct tier_upload *upload = &publish->upload;
    uint32_t version = broker_transactions_version(part);

    int rc = broker_aborted_find(part, log, MAX(upload->object.start, broker_local_start(part)),
                                 upload->object.end, &upload->aborted);
    if (rc == STI_OK && version != broker_transactions_version(part)) {
        rc = STI_E_UNAVAILABLE;
    }

    if (rc != STI_OK) {
        return sti_err_set(err, rc, "%.80s-%d: its aborted transactions are not known: %s",
                           part->topic, part->index, sti_status_text(rc));
    }
    return STI_OK;
}

static void read_step(struct tier_io *io)
{
    struct tier_publish *publish = publish_of(io);
    struct tier_upload *upload = &publish->upload;
    struct broker_partition *part = publish->part;
    struct broker_log *log = broker_log_get(part);
    int rc = log == NULL ? not_open(part, &io->err) : batches_read(publish, log, &io->err);
    bool complete = rc == STI_E_END;

    if (complete) {
        upload->object.arrived_ms = broker_arrival_read_ms(log, upload->object.end);
        rc = aborted_list(publish, log, &io->err);
    }
    if (log != NULL) {
        broker_log_put(log);
    }

    if (rc != STI_OK || !complete) {
        tier_continue(io, rc, rc == STI_OK ? read_step : upload_end);
        return;
    }

    block_end(upload);
    tier_key(io->key, TIER_BLOCKS, publish->folder, part->index, &upload->object);
    tier_put(io, (const struct sti_slice *)(void *)upload->slices.data,
             (uint32_t)(upload->slices.len / sizeof(struct sti_slice)), blocks_written);
}

void tier_upload(struct tier_publish *publish, int64_t limit, tier_step *done)
{
    const struct catalog_remote *remote = &publish->commit.value.remote;
    const Streamit__Internal__Manifest *old = publish->manifest.message;
    int64_t end = segment_end(publish->part, remote->end);
    STI_ASSERT(remote->end < limit);

    publish->upload = (struct tier_upload){.object = tier_name_of(remote),
                                           .limit = MIN(limit, end),
                                           .block_timestamp = -1,
                                           .done = done};
    publish->upload.object.nonce += publish->object_count; /* two objects may begin in one batch */
    publish->upload.object.max_timestamp = -1;
    publish->upload.object.time_ms = remote->time_ms;
    publish->upload.object.folder = old == NULL ? 0 : (uint32_t)old->n_folders - 1;
    read_step(&publish->io);
}
