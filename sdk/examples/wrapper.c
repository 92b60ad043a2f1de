/* wrapper.c -- an example of a storage plugin that wraps two other storage instances. New records go
 * to the instance `fast`. Closed segments move to the instance `archive`, in a second folder.
 *
 *     storage_mmap: { };
 *     old_records: { file = "storage_mmap.so"; };      <data_dir>/old_records may be a mount
 *     wrapper: { fast = "storage_mmap"; archive = "old_records"; };
 *
 * The log consists of the records in the archive, followed by the records in `fast`. Appends may
 * block, so each append first moves one closed segment: it copies the segment, syncs the archive,
 * and trims `fast`. After a crash between these steps, both instances have the segment, and `open`
 * finishes the move.
 */
#include <stdlib.h>
#include <string.h>

#include "streamit/engine.h"
#include "streamit/storage.h"

enum { FAST, ARCHIVE };

struct conf {
    const char *names[2];
};

struct tiers {
    const struct sti_host *host;
    const struct conf *conf;
    struct sti_binding bindings[2];
};

/* One of the two logs of a partition. */
struct log {
    const struct sti_storage *vt;
    struct sti_storage_partition *part;
};

struct sti_storage_partition {
    struct log fast, archive;
};

static struct sti_storage_state state_of(const struct log *log)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    log->vt->state(log->part, &state);
    return state;
}

/* The log that has the record at `offset`. */
static const struct log *log_at(const struct sti_storage_partition *part, int64_t offset)
{
    struct sti_storage_state archive = state_of(&part->archive);
    return archive.log_start < archive.written_end && offset < archive.written_end ? &part->archive
                                                                                   : &part->fast;
}

/* ---- moving */

/* Append a batch from `fast` to the archive, unchanged. */
static int copy_batch(const struct log *to, const uint8_t *data, const struct sti_batch_header *h)
{
    struct sti_slice rest =
        sti_slice_borrow(data + STI_BATCH_PATCH_LEN, (size_t)h->total_len - STI_BATCH_PATCH_LEN);
    struct sti_append_batch batch = {.struct_size = sizeof batch,
                                     .slice_count = 1,
                                     .slices = &rest,
                                     .len = h->total_len,
                                     .base_offset = h->base_offset,
                                     .last_offset = sti_batch_last_offset(h),
                                     .max_timestamp = h->max_timestamp,
                                     .leader_epoch = h->leader_epoch};
    struct sti_append_batch *const batches[] = {&batch};
    struct sti_storage_append op = {.struct_size = sizeof op, .batches = batches, .batch_count = 1};
    memcpy(batch.head, data, STI_BATCH_PATCH_LEN);
    return sti_storage_append_wait(to->vt->append, to->part, &op, NULL);
}

static int copy(struct sti_storage_partition *part, int64_t from, int64_t to)
{
    struct sti_slice slice;
    struct sti_storage_read op = {.struct_size = sizeof op,
                                  .flags = STI_READ_MEMORY,
                                  .offset = from,
                                  .end_offset = to,
                                  .max_bytes = 1 << 20,
                                  .slices = &slice,
                                  .slice_max = 1};
    int rc = STI_OK;
    while (rc == STI_OK && op.offset < to) {
        struct sti_batch_header header;
        rc = sti_storage_read_wait(part->fast.vt->read, part->fast.part, &op, NULL);
        rc = rc == STI_OK && op.slice_count == 0 ? STI_E_IO : rc;
        for (uint64_t pos = 0; rc == STI_OK && pos < slice.len; pos += header.total_len) {
            rc =
                sti_batch_header_decode(slice.data + pos, (size_t)(slice.len - pos), &header, NULL);
            rc = rc == STI_OK ? copy_batch(&part->archive, slice.data + pos, &header) : rc;
        }
        if (op.slice_count > 0) {
            sti_slice_release(&slice);
        }
        op.offset = op.next_offset;
    }
    return rc;
}

/* Finish a move: sync the archive, then trim `fast` so that it begins where the archive ends. */
static void hand_over(struct sti_storage_partition *part)
{
    struct sti_storage_sync op = {.struct_size = sizeof op};
    const struct log *fast = &part->fast;
    if (state_of(&part->archive).written_end > state_of(fast).log_start &&
        sti_storage_sync_wait(part->archive.vt->sync, part->archive.part, &op, NULL) == STI_OK &&
        fast->vt->trim(fast->part, op.synced_end, NULL) == STI_E_OFFSET_OUT_OF_RANGE) {
        /* A power failure cut `fast` short. */
        (void)fast->vt->reset(fast->part, op.synced_end, NULL);
    }
}

/* Move the oldest closed segment of `fast` to the archive. After a failure, the next append
 * retries. */
static void move_segment(struct sti_storage_partition *part)
{
    const struct log *fast = &part->fast, *archive = &part->archive;
    int64_t start = state_of(fast).log_start, end, newest;
    uint64_t bytes;
    if (fast->vt->segment(fast->part, start, &end, &bytes, &newest) == STI_OK &&
        (state_of(archive).written_end == start ||
         archive->vt->reset(archive->part, start, NULL) == STI_OK)) {
        (void)copy(part, start, end);
        hand_over(part);
    }
}

static int t_append(struct sti_storage_partition *part, struct sti_storage_append *op)
{
    move_segment(part);
    return part->fast.vt->append(part->fast.part, op);
}

/* ---- reading */

static int t_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    const struct log *log;
    struct sti_err err;
    int rc;
    do {
        log = log_at(part, op->offset);
        rc = sti_storage_read_wait(log->vt->read, log->part, op, &err);
    } while (rc == STI_E_OFFSET_OUT_OF_RANGE && log != log_at(part, op->offset)); /* moved: retry */
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    return STI_OK;
}

static int t_headers(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                     int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                     struct sti_err *err)
{
    return sti_storage_headers(t_read, part, offset, end_offset, visit, arg, err);
}

static int t_offset_for_time(struct sti_storage_partition *part, int64_t timestamp_ms,
                             int64_t *offset, int64_t *found_ms, struct sti_err *err)
{
    int64_t end;
    int rc;
    do { /* retry if a segment moved during the search */
        end = state_of(&part->archive).written_end;
        rc = part->archive.vt->offset_for_time(part->archive.part, timestamp_ms, offset, found_ms,
                                               err);
        if (rc == STI_E_NOT_FOUND) {
            rc = part->fast.vt->offset_for_time(part->fast.part, timestamp_ms, offset, found_ms,
                                                err);
        }
    } while (end != state_of(&part->archive).written_end);
    return rc;
}

static void t_state(struct sti_storage_partition *part, struct sti_storage_state *out)
{
    struct sti_storage_state fast = state_of(&part->fast), archive = state_of(&part->archive);
    fast.flags |= archive.flags;
    if (archive.log_start < archive.written_end) {
        fast.log_start = archive.log_start;
        fast.last_epoch = fast.last_epoch < 0 ? archive.last_epoch : fast.last_epoch;
        fast.bytes += archive.bytes;
        fast.segment_count += archive.segment_count;
    }
    sti_result_copy(out, &fast);
}

/* Report every segment of the archive as closed, including the newest one. The size of the newest
 * segment is the size of the archive minus the sizes of the other segments. */
static int t_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                     uint64_t *bytes, int64_t *max_timestamp)
{
    const struct log *log = log_at(part, offset);
    struct sti_storage_state state = state_of(log);
    int rc = log->vt->segment(log->part, offset, end_offset, bytes, max_timestamp);
    if (rc == STI_OK || log == &part->fast) {
        return rc;
    }
    *max_timestamp = state.max_timestamp;
    for (int64_t at = state.log_start, newest;
         log->vt->segment(log->part, at, end_offset, bytes, &newest) == STI_OK; at = *end_offset) {
        state.bytes -= *bytes;
    }
    *end_offset = state.written_end;
    *bytes = state.bytes;
    return STI_OK;
}

/* ---- dropping records */

static int t_trim(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    int64_t end = state_of(&part->archive).written_end;
    int rc = new_start <= end ? STI_OK : part->fast.vt->trim(part->fast.part, new_start, err);
    new_start = new_start < end ? new_start : end;
    return rc != STI_OK ? rc : part->archive.vt->trim(part->archive.part, new_start, err);
}

static int t_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    int rc = offset >= state_of(&part->fast).log_start
                 ? part->fast.vt->truncate(part->fast.part, offset, err)
                 : part->fast.vt->reset(part->fast.part, offset, err);
    return rc != STI_OK ? rc : part->archive.vt->truncate(part->archive.part, offset, err);
}

static int t_reset(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    int rc = part->fast.vt->reset(part->fast.part, offset, err);
    return rc != STI_OK ? rc : part->archive.vt->reset(part->archive.part, offset, err);
}

/* ---- partitions */

static int t_close(struct sti_storage_partition *part, struct sti_err *err)
{
    int rc = part->fast.vt->close(part->fast.part, err);
    int archived = part->archive.part == NULL
                       ? STI_OK
                       : part->archive.vt->close(part->archive.part, rc == STI_OK ? err : NULL);
    free(part);
    return rc != STI_OK ? rc : archived;
}

static int t_open(void *self, const struct sti_storage_open *args,
                  struct sti_storage_partition **out, struct sti_storage_state *state,
                  struct sti_err *err)
{
    struct tiers *tiers = self;
    struct sti_storage_open archive = {.struct_size = sizeof archive};
    sti_result_copy(&archive, args); /* a later version of the caller has a larger struct */
    struct sti_storage_partition *part = calloc(1, sizeof *part);
    *out = NULL;
    if (part == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", args->id->topic);
    }
    part->fast.vt = sti_storage_of(&tiers->bindings[FAST]);
    part->archive.vt = sti_storage_of(&tiers->bindings[ARCHIVE]);
    int rc = part->fast.vt->open(tiers->bindings[FAST].self, args, &part->fast.part, state, err);
    if (part->fast.part == NULL) {
        free(part);
        return rc;
    }
    archive.events = NULL; /* only the events of `fast` are needed */
    void *self_of = tiers->bindings[ARCHIVE].self;
    int found = part->archive.vt->open(self_of, &archive, &part->archive.part, state, err);
    if (found == STI_E_NOT_FOUND) { /* the partition was created without this plugin */
        archive.flags |= STI_STORAGE_CREATE | STI_STORAGE_SET_ASIDE;
        found = part->archive.vt->open(self_of, &archive, &part->archive.part, state, err);
    }
    if (part->archive.part == NULL) {
        (void)t_close(part, NULL);
        return found;
    }
    hand_over(part);
    t_state(part, state);
    *out = part;
    return rc != STI_OK ? rc : found;
}

static int t_remove(void *self, const struct sti_partition_id *id, struct sti_err *err)
{
    int rc = STI_OK;
    for (int i = FAST; i <= ARCHIVE && rc == STI_OK; i++) {
        struct sti_binding *binding = &((struct tiers *)self)->bindings[i];
        rc = sti_storage_of(binding)->remove(binding->self, id, err);
    }
    return rc;
}

static int t_list(void *self, int (*visit)(void *arg, const struct sti_partition_id *id), void *arg,
                  struct sti_err *err)
{
    struct sti_binding *binding = &((struct tiers *)self)->bindings[FAST];
    return sti_storage_of(binding)->list(binding->self, visit, arg, err);
}

static void t_usage(struct sti_storage_partition *part, struct sti_storage_usage *out)
{
    struct sti_storage_usage fast = {.struct_size = sizeof fast}, archive = fast;
    part->fast.vt->usage(part->fast.part, &fast);
    part->archive.vt->usage(part->archive.part, &archive);
    fast.bytes += archive.bytes;
    fast.disk_bytes += archive.disk_bytes;
    fast.memory_bytes += archive.memory_bytes;
    fast.open_files += archive.open_files;
    fast.maps += archive.maps;
    sti_result_copy(out, &fast);
}

static int t_configure(struct sti_storage_partition *part,
                       const struct sti_storage_settings *settings, struct sti_err *err)
{
    int rc = part->fast.vt->configure(part->fast.part, settings, err);
    return rc != STI_OK ? rc : part->archive.vt->configure(part->archive.part, settings, err);
}

/* ---- calls that are only forwarded to `fast` */

static int t_sync(struct sti_storage_partition *part, struct sti_storage_sync *op)
{
    return part->fast.vt->sync(part->fast.part, op);
}

static int t_blob_put(struct sti_storage_partition *part, const char *name, const void *data,
                      size_t len, struct sti_err *err)
{
    return part->fast.vt->blob_put(part->fast.part, name, data, len, err);
}

static int t_blob_get(struct sti_storage_partition *part, const char *name, void **data,
                      size_t *len, struct sti_err *err)
{
    return part->fast.vt->blob_get(part->fast.part, name, data, len, err);
}

/* ---- lifecycle */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct tiers *tiers = calloc(1, sizeof *tiers);
    *self = tiers;
    if (tiers == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }
    tiers->host = host;
    tiers->conf = conf;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct tiers *tiers = self;
    int rc = STI_OK;
    for (int i = FAST; i <= ARCHIVE && rc == STI_OK; i++) {
        rc = tiers->host->bind(tiers->host->ctx, STI_STORAGE_ID, tiers->conf->names[i],
                               STI_STORAGE_MAJOR, 0, &tiers->bindings[i], err);
    }
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

static const struct sti_option opt_fast = {.struct_size = sizeof(struct sti_option),
                                           .type = STI_OPT_STRING,
                                           .key = "fast",
                                           .offset = offsetof(struct conf, names[FAST]),
                                           .flags = STI_OPT_REQUIRED,
                                           .help = "Storage instance for new records.",
                                           .iface = STI_STORAGE_ID};
static const struct sti_option opt_archive = {.struct_size = sizeof(struct sti_option),
                                              .type = STI_OPT_STRING,
                                              .key = "archive",
                                              .offset = offsetof(struct conf, names[ARCHIVE]),
                                              .flags = STI_OPT_REQUIRED,
                                              .help = "Storage instance for closed segments.",
                                              .iface = STI_STORAGE_ID};
static const struct sti_option *const options[] = {&opt_fast, &opt_archive, NULL};

static const struct sti_storage storage = {
    .iface = {.struct_size = sizeof(struct sti_storage),
              .major = STI_STORAGE_MAJOR,
              .minor = STI_STORAGE_MINOR,
              .id = STI_STORAGE_ID,
              .caps = STI_STORAGE_DURABLE | STI_STORAGE_BLOBS},
    .list = t_list,
    .open = t_open,
    .configure = t_configure,
    .close = t_close,
    .remove = t_remove,
    .state = t_state,
    .usage = t_usage,
    .segment = t_segment,
    .append = t_append,
    .read = t_read,
    .sync = t_sync,
    .headers = t_headers,
    .offset_for_time = t_offset_for_time,
    .trim = t_trim,
    .truncate = t_truncate,
    .reset = t_reset,
    .blob_put = t_blob_put,
    .blob_get = t_blob_get,
};
static const struct sti_iface *const provides[] = {&storage.iface, NULL};

/* This requirement makes the kernel start both storage instances first. */
static const struct sti_requirement need_storage = {.struct_size = sizeof(struct sti_requirement),
                                                    .major = STI_STORAGE_MAJOR,
                                                    .minor = 0,
                                                    .iface = STI_STORAGE_ID,
                                                    .caps =
                                                        STI_STORAGE_DURABLE | STI_STORAGE_BLOBS};
static const struct sti_requirement *const needs[] = {&need_storage, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = free};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .name = "wrapper",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Moves closed segments from one storage instance to another.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .needs = needs,
    .life = &life,
};
