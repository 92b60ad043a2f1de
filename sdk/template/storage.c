/* myplugin: a minimal storage engine that keeps partitions in memory.
 *
 * A partition is a list of segments. A segment is a buffer of consecutive record batches, exactly
 * as the broker delivered them. There is no index: a search scans the batch headers from the start
 * of the segment. Readers get slices of the buffers, and each slice holds a reference to its
 * segment.
 *
 * To keep data on disk, write the batches to files below <data_dir>/<instance>, sync the files in
 * `sync`, load them in `start` and `open`, and set STI_STORAGE_DURABLE. streamit-conform then also
 * tests crashes and power failures.
 *
 * streamit/storage.h has the contract of every function.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/engine.h"
#include "streamit/plugin.h"
#include "streamit/storage.h"

#define SEGMENT_BYTES_MAX (1 << 20) /* a segment's buffer is allocated at full size */
#define TOPIC_LEN_MAX     249       /* as in Kafka */

struct engine {
    const struct sti_host *host;
    struct sti_work *work; /* counts segments; a reader may hold one after its partition is freed */
    pthread_mutex_t mu;    /* guards the list of partitions */
    struct sti_storage_partition *partitions;
};

struct segment {
    struct sti_shared shared; /* the reference count */
    struct engine *engine;
    int64_t base_offset, max_timestamp, first_ms, last_ms; /* first_ms, last_ms: append times */
    uint64_t size, capacity;
    uint8_t *data;
};

struct sti_storage_partition {
    struct engine *engine;
    struct sti_storage_partition *next;
    struct sti_storage_settings settings;
    pthread_mutex_t mu; /* guards the following fields */
    struct segment **segments;
    uint32_t count, capacity;
    bool closed; /* the last segment accepts no more batches */
    int64_t log_start, written_end;
    int32_t last_epoch;
    uint64_t bytes;
    bool open; /* guarded by engine->mu */
    struct sti_partition_id id;
    char topic[TOPIC_LEN_MAX + 1];
};

/* ---- segments */

static void segment_last(struct sti_shared *shared)
{
    struct segment *seg = STI_CONTAINER_OF(shared, struct segment, shared);
    struct engine *engine = seg->engine;
    free(seg->data);
    free(seg);
    sti_work_end(engine->work);
}

static struct segment *segment_new(struct engine *engine, int64_t base_offset, uint64_t capacity)
{
    struct segment *seg = (struct segment *)calloc(1, sizeof(struct segment));
    uint8_t *data = (uint8_t *)malloc((size_t)capacity);
    if (seg == NULL || data == NULL) {
        free(seg);
        free(data);
        return NULL;
    }

    sti_shared_init(&seg->shared, segment_last);
    seg->engine = engine;
    seg->base_offset = base_offset;
    seg->max_timestamp = -1;
    seg->capacity = capacity;
    seg->data = data;
    sti_work_begin(engine->work);
    return seg;
}

/* Decode the header of the batch at `pos`. @return false at the end of the segment */
static bool batch_at(const struct segment *seg, uint64_t pos, struct sti_batch_header *header)
{
    return pos < seg->size && sti_batch_header_decode(seg->data + pos, (size_t)(seg->size - pos),
                                                      header, NULL) == STI_OK;
}

/* The position of the first batch that ends at or after `offset`, or the size of the segment. */
static uint64_t find_batch(const struct segment *seg, int64_t offset,
                           struct sti_batch_header *header)
{
    uint64_t pos = 0;
    while (batch_at(seg, pos, header) && sti_batch_last_offset(header) < offset) {
        pos += header->total_len;
    }
    return pos;
}

/* The array index of the last segment that begins at or below `offset`, or 0. */
static uint32_t find_segment(const struct sti_storage_partition *part, int64_t offset)
{
    uint32_t i = part->count == 0 ? 0 : part->count - 1;
    while (i > 0 && part->segments[i]->base_offset > offset) {
        i--;
    }
    return i;
}

static int64_t segment_end(const struct sti_storage_partition *part, uint32_t i)
{
    return i + 1 < part->count ? part->segments[i + 1]->base_offset : part->written_end;
}

/* The timestamp of a segment for retention: its largest record timestamp or, if it has none, the
 * time of its last append. */
static int64_t segment_time(const struct segment *seg)
{
    return seg->max_timestamp >= STI_TIMESTAMP_MS_MIN ? seg->max_timestamp : seg->last_ms;
}

/* Remove `count` segments, starting at index `first`, and release their references. */
static void drop_segments(struct sti_storage_partition *part, uint32_t first, uint32_t count)
{
    if (count == 0) {
        return; /* an empty log may have no array */
    }

    for (uint32_t i = first; i < first + count; i++) {
        part->bytes -= part->segments[i]->size;
        sti_shared_unref(&part->segments[i]->shared);
    }

    memmove(part->segments + first, part->segments + first + count,
            (part->count - first - count) * sizeof(struct segment *));
    part->count -= count;
}

/* ---- append */

static int check_append(const struct sti_storage_partition *part,
                        const struct sti_storage_append *op, struct sti_err *err)
{
    int64_t next = part->written_end;
    for (uint32_t i = 0; i < op->batch_count; i++) {
        const struct sti_append_batch *batch = op->batches[i];
        if (batch->len > INT32_MAX) {
            return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "%s-%" PRId32 ": batch too large",
                               part->topic, part->id.partition);
        }
        if (batch->base_offset != next || batch->last_offset < next ||
            batch->len != STI_BATCH_PATCH_LEN + sti_slices_len(batch->slices, batch->slice_count)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s-%" PRId32 ": a batch does not continue the log at %" PRId64,
                               part->topic, part->id.partition, next);
        }
        next = batch->last_offset + 1;
    }

    return STI_OK;
}

/* True if the batch must go to a new segment. `used` is the number of bytes used in `seg`. */
static bool must_roll(const struct sti_storage_partition *part, const struct segment *seg,
                      uint64_t used, const struct sti_append_batch *batch, int64_t now_ms)
{
    const struct sti_storage_settings *settings = &part->settings;
    return used + batch->len > seg->capacity ||
           used + batch->len > (uint64_t)settings->segment_bytes ||
           (settings->segment_ms > 0 && now_ms - seg->first_ms >= settings->segment_ms);
}

static void copy_batch(struct segment *seg, uint64_t at, const struct sti_append_batch *batch,
                       int64_t now_ms)
{
    memcpy(seg->data + at, batch->head, STI_BATCH_PATCH_LEN);
    at += STI_BATCH_PATCH_LEN;

    for (uint32_t i = 0; i < batch->slice_count; i++) {
        if (batch->slices[i].len > 0) {
            memcpy(seg->data + at, batch->slices[i].data, (size_t)batch->slices[i].len);
            at += batch->slices[i].len;
        }
    }

    seg->last_ms = now_ms;
    if (batch->max_timestamp > seg->max_timestamp) {
        seg->max_timestamp = batch->max_timestamp;
    }
}

/* Make room for `count` segments in the array. @return false if memory has run out */
static bool reserve_segments(struct sti_storage_partition *part, uint32_t count)
{
    if (count <= part->capacity) {
        return true;
    }

    /* The array may move, so readers must be locked out. */
    uint32_t capacity = 2 * count;
    pthread_mutex_lock(&part->mu);
    void *segments = realloc(part->segments, capacity * sizeof(struct segment *));
    if (segments != NULL) {
        part->segments = (struct segment **)segments;
        part->capacity = capacity;
    }
    pthread_mutex_unlock(&part->mu);
    return segments != NULL;
}

/* Copy the batches past the end of the log, where readers do not see them. Then publish all of them
 * at once. */
static int append_batches(struct sti_storage_partition *part, const struct sti_storage_append *op,
                          struct sti_err *err)
{
    int64_t now_ms = sti_now_ms(part->engine->host);

    /* At worst, each batch begins a segment. */
    if (!reserve_segments(part, part->count + op->batch_count)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", part->topic);
    }

    /* The broker makes one change of a partition at a time, so reading needs no lock here. */
    uint32_t last = part->count;
    struct segment *seg = NULL;
    uint64_t used = 0;
    if (last > 0) {
        used = part->segments[last - 1]->size;
        if (!part->closed) {
            seg = part->segments[last - 1];
        }
    }

    uint64_t visible_size = used; /* the new size of the last segment that readers see */
    uint64_t total = 0;

    for (uint32_t i = 0; i < op->batch_count; i++) {
        const struct sti_append_batch *batch = op->batches[i];
        if (seg == NULL || must_roll(part, seg, used, batch, now_ms)) {
            uint64_t capacity = (uint64_t)part->settings.segment_bytes;
            if (capacity > SEGMENT_BYTES_MAX) {
                capacity = SEGMENT_BYTES_MAX;
            }
            if (capacity < batch->len) {
                capacity = batch->len; /* a batch is never split */
            }

            seg = segment_new(part->engine, batch->base_offset, capacity);
            if (seg == NULL) {
                /* An append stores all of its batches or none. */
                while (last > part->count) {
                    sti_shared_unref(&part->segments[--last]->shared);
                }
                return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", part->topic);
            }

            part->segments[last++] = seg;
            seg->first_ms = now_ms;
            used = 0;
        }

        copy_batch(seg, used, batch, now_ms);
        used += batch->len;
        total += batch->len;

        if (last > part->count) {
            seg->size = used; /* a new segment is not visible yet */
        } else {
            visible_size = used;
        }
    }

    pthread_mutex_lock(&part->mu);
    if (part->count > 0) {
        part->segments[part->count - 1]->size = visible_size;
    }

    if (last != part->count) {
        part->closed = false;
    }
    part->count = last;
    part->bytes += total;
    part->written_end = op->batches[op->batch_count - 1]->last_offset + 1;
    part->last_epoch = op->batches[op->batch_count - 1]->leader_epoch;
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

static int engine_append(struct sti_storage_partition *part, struct sti_storage_append *op)
{
    struct sti_err err;
    int rc = check_append(part, op, &err);
    if (rc == STI_OK && op->batch_count > 0) {
        rc = append_batches(part, op, &err);
    }

    op->written_end = part->written_end;
    op->bytes_needed = 0;

    /* The result goes to `done`. Returning STI_OK only says that `done` is called. */
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    return STI_OK;
}

/* ---- read */

static int out_of_range(const struct sti_storage_partition *part, int64_t offset,
                        struct sti_err *err)
{
    return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                       "%s-%" PRId32 ": offset %" PRId64 " is not between %" PRId64 " and %" PRId64,
                       part->topic, part->id.partition, offset, part->log_start, part->written_end);
}

/* Fill in as many slices as the limits allow. Each slice has whole batches of one segment. */
static int read_slices(struct sti_storage_partition *part, struct sti_storage_read *op,
                       struct sti_err *err)
{
    op->slice_count = 0;
    op->bytes = 0;
    op->next_offset = op->offset;
    op->last_epoch = -1;

    pthread_mutex_lock(&part->mu);
    if (op->offset < part->log_start || op->offset > part->written_end) {
        int rc = out_of_range(part, op->offset, err);
        pthread_mutex_unlock(&part->mu);
        return rc;
    }

    bool full = false;
    for (uint32_t i = find_segment(part, op->offset); i < part->count; i++) {
        if (full || op->slice_count >= op->slice_max) {
            break;
        }

        struct segment *seg = part->segments[i];
        struct sti_batch_header header;
        uint64_t from = find_batch(seg, op->next_offset, &header);
        uint64_t to = from;
        while (batch_at(seg, to, &header)) {
            /* The first batch may exceed max_bytes. Otherwise a reader could never pass it. */
            bool too_large = op->bytes > 0 && op->bytes + header.total_len > op->max_bytes;
            full = op->next_offset >= op->end_offset || too_large;
            if (full) {
                break;
            }

            to += header.total_len;
            op->bytes += header.total_len;
            op->next_offset = sti_batch_last_offset(&header) + 1;
            op->last_epoch = header.leader_epoch;
        }

        /* The slice's reference keeps the bytes valid, even if the segment is dropped. */
        if (to > from) {
            op->slices[op->slice_count++] =
                sti_shared_slice(&seg->shared, seg->data + from, (size_t)(to - from));
        }
    }
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

static int engine_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    struct sti_err err;
    int rc = read_slices(part, op, &err);
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    return STI_OK;
}

static int engine_headers(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                          int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                          struct sti_err *err)
{
    return sti_storage_headers(engine_read, part, offset, end_offset, visit, arg, err);
}

static int engine_offset_for_time(struct sti_storage_partition *part, int64_t timestamp_ms,
                                  int64_t *offset, int64_t *found_ms, struct sti_err *err)
{
    struct sti_batch_header header;

    *offset = *found_ms = -1;

    pthread_mutex_lock(&part->mu);
    for (uint32_t i = 0; i < part->count && *offset < 0; i++) {
        const struct segment *seg = part->segments[i];
        if (seg->max_timestamp < timestamp_ms) {
            continue;
        }

        uint64_t pos = find_batch(seg, part->log_start, &header);
        while (*offset < 0 && batch_at(seg, pos, &header)) {
            if (header.max_timestamp >= timestamp_ms) {
                /* The log may start inside this batch. */
                *offset = header.base_offset;
                if (*offset < part->log_start) {
                    *offset = part->log_start;
                }
                *found_ms = header.max_timestamp;
            }
            pos += header.total_len;
        }
    }
    pthread_mutex_unlock(&part->mu);

    if (*offset >= 0) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_NOT_FOUND, "%s-%" PRId32 ": all records are older", part->topic,
                       part->id.partition);
}

/* ---- drop records */

static int engine_trim(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    int rc = STI_OK;

    pthread_mutex_lock(&part->mu);
    if (new_start > part->written_end) {
        rc = out_of_range(part, new_start, err);
    } else if (new_start > part->log_start) {
        /* Only whole segments are freed. log_start hides the other deleted records. */
        uint32_t count = 0;
        while (count < part->count && segment_end(part, count) <= new_start) {
            count++;
        }
        drop_segments(part, 0, count);
        part->log_start = new_start;
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* Recompute the largest timestamp of a segment after a truncation.
 * @return the leader epoch of its last batch, or -1 */
static int32_t rescan_segment(struct segment *seg)
{
    struct sti_batch_header header;
    int32_t epoch = -1;

    seg->max_timestamp = -1;
    for (uint64_t pos = 0; batch_at(seg, pos, &header); pos += header.total_len) {
        if (header.max_timestamp > seg->max_timestamp) {
            seg->max_timestamp = header.max_timestamp;
        }
        epoch = header.leader_epoch;
    }
    return epoch;
}

/* Readers may still hold slices of the truncated bytes, so these bytes are never overwritten. The
 * next append starts a new segment. */
static int engine_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    if (offset >= part->written_end) {
        pthread_mutex_unlock(&part->mu);
        return STI_OK;
    }

    if (part->count == 0 || offset < part->segments[0]->base_offset) {
        int rc = out_of_range(part, offset, err);
        pthread_mutex_unlock(&part->mu);
        return rc;
    }

    struct sti_batch_header header = {.base_offset = -1}; /* the segment may have no batch */
    uint32_t i = find_segment(part, offset);
    uint64_t size = find_batch(part->segments[i], offset, &header);
    if (header.base_offset != offset) {
        pthread_mutex_unlock(&part->mu);
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%" PRId32 ": no batch begins at offset %" PRId64, part->topic,
                           part->id.partition, offset);
    }

    part->bytes -= part->segments[i]->size - size;
    part->segments[i]->size = size;

    /* A segment that has become empty goes too. */
    uint32_t kept = size == 0 ? i : i + 1;
    drop_segments(part, kept, part->count - kept);

    part->last_epoch = -1;
    if (part->count > 0) {
        part->last_epoch = rescan_segment(part->segments[part->count - 1]);
    }
    part->closed = true;
    part->written_end = offset;
    if (part->log_start > offset) {
        part->log_start = offset;
    }
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

static int engine_reset(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    if (offset < 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s-%" PRId32 ": no log begins below 0",
                           part->topic, part->id.partition);
    }

    pthread_mutex_lock(&part->mu);
    drop_segments(part, 0, part->count);
    part->log_start = part->written_end = offset;
    part->last_epoch = -1;
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

static int engine_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                          uint64_t *bytes, int64_t *max_timestamp)
{
    *end_offset = -1;
    *bytes = 0;
    *max_timestamp = -1;

    /* The last segment can still grow, so it is not reported. */
    pthread_mutex_lock(&part->mu);
    uint32_t i = find_segment(part, offset);
    bool closed = i + 1 < part->count;
    if (closed) {
        *end_offset = segment_end(part, i);
        *bytes = part->segments[i]->size;
        *max_timestamp = segment_time(part->segments[i]);
    }
    pthread_mutex_unlock(&part->mu);
    return closed ? STI_OK : STI_E_NOT_FOUND;
}

/* ---- state */

static void engine_state(struct sti_storage_partition *part, struct sti_storage_state *out)
{
    struct sti_storage_state state = {.struct_size = sizeof state};

    pthread_mutex_lock(&part->mu);
    state.last_epoch = part->last_epoch;
    state.log_start = part->log_start;
    state.written_end = state.synced_end = part->written_end; /* there is no disk to sync */
    state.max_timestamp = part->count == 0 ? -1 : segment_time(part->segments[part->count - 1]);
    state.bytes = part->bytes;
    state.segment_count = part->count == 0 ? 1 : part->count;
    pthread_mutex_unlock(&part->mu);

    /* The caller's struct may be of another ABI version, and so of another size. */
    sti_result_copy(out, &state);
}

static void engine_usage(struct sti_storage_partition *part, struct sti_storage_usage *out)
{
    struct sti_storage_usage usage = {.struct_size = sizeof usage};

    pthread_mutex_lock(&part->mu);
    usage.bytes = part->bytes;
    usage.memory_bytes = sizeof *part;

    for (uint32_t i = 0; i < part->count; i++) {
        usage.memory_bytes += sizeof(struct segment) + part->segments[i]->capacity;
    }
    pthread_mutex_unlock(&part->mu);
    sti_result_copy(out, &usage);
}

static int engine_sync(struct sti_storage_partition *part, struct sti_storage_sync *op)
{
    op->synced_end = part->written_end;
    op->done(op, STI_OK, NULL);
    return STI_OK;
}

static int engine_configure(struct sti_storage_partition *part,
                            const struct sti_storage_settings *settings, struct sti_err *err)
{
    if (settings->flush_policy != STI_FLUSH_ONROLL) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "myplugin keeps records in memory: flush.policy must be onroll");
    }

    pthread_mutex_lock(&part->mu);
    part->settings = *settings;
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

/* ---- partitions */

/* The link that points to the partition with this name and number, ignoring the topic ID. If there
 * is no such partition, the link at the end of the list. */
static struct sti_storage_partition **find_partition(struct engine *engine,
                                                     const struct sti_partition_id *id)
{
    struct sti_storage_partition **link = &engine->partitions;
    while (*link != NULL &&
           ((*link)->id.partition != id->partition || strcmp((*link)->topic, id->topic) != 0)) {
        link = &(*link)->next;
    }
    return link;
}

static bool is_same_topic(const struct sti_storage_partition *part,
                          const struct sti_partition_id *id)
{
    return memcmp(part->id.topic_id, id->topic_id, sizeof id->topic_id) == 0;
}

static void partition_free(struct sti_storage_partition *part)
{
    drop_segments(part, 0, part->count);
    free(part->segments);
    pthread_mutex_destroy(&part->mu);
    free(part);
}

static struct sti_storage_partition *partition_new(struct engine *engine,
                                                   const struct sti_partition_id *id)
{
    struct sti_storage_partition *part =
        (struct sti_storage_partition *)calloc(1, sizeof(struct sti_storage_partition));
    if (part == NULL) {
        return NULL;
    }

    part->engine = engine;
    part->last_epoch = -1;

    /* The caller's string is valid only during the call. */
    part->id = *id;
    memcpy(part->topic, id->topic, strlen(id->topic));
    part->id.topic = part->topic;
    pthread_mutex_init(&part->mu, NULL);
    return part;
}

static bool is_valid(const struct sti_partition_id *id)
{
    static const char allowed[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-";

    size_t len = strlen(id->topic);
    if (id->partition < 0 || len == 0 || len > TOPIC_LEN_MAX) {
        return false;
    }
    return strspn(id->topic, allowed) == len;
}

/* Configure the partition at `link`, or create it there. The caller holds engine->mu. */
static int prepare_partition(struct engine *engine, struct sti_storage_partition **link,
                             const struct sti_storage_open *args, struct sti_err *err)
{
    struct sti_storage_partition *part = *link;
    if (part != NULL && part->open) {
        return STI_E_IN_USE;
    }

    if ((args->flags & STI_STORAGE_CREATE) == 0) {
        /* A deleted topic of the same name has another ID. Its records must not come back. */
        if (part == NULL || !is_same_topic(part, args->id)) {
            return STI_E_NOT_FOUND;
        }
        return engine_configure(part, args->settings, err);
    }
    if (part != NULL) {
        return STI_E_ALREADY_EXISTS;
    }

    part = partition_new(engine, args->id);
    if (part == NULL) {
        return STI_E_NO_MEMORY;
    }

    int rc = engine_configure(part, args->settings, err);
    if (rc != STI_OK) {
        partition_free(part);
        return rc;
    }

    *link = part;
    return STI_OK;
}

static int engine_open(void *self, const struct sti_storage_open *args,
                       struct sti_storage_partition **out, struct sti_storage_state *state,
                       struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;

    *out = NULL;
    if (!is_valid(args->id)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "not the name of a partition");
    }

    pthread_mutex_lock(&engine->mu);
    struct sti_storage_partition **link = find_partition(engine, args->id);
    int rc = prepare_partition(engine, link, args, err);
    struct sti_storage_partition *part = *link;
    if (rc == STI_OK) {
        part->open = true;
    }
    pthread_mutex_unlock(&engine->mu);

    if (rc == STI_E_UNSUPPORTED) {
        return rc; /* engine_configure has set the message */
    }
    if (rc != STI_OK) {
        return sti_err_set(err, rc, "%s-%" PRId32 ": %s", args->id->topic, args->id->partition,
                           sti_status_text(rc));
    }

    engine_state(part, state);
    *out = part;
    return STI_OK;
}

static int engine_close(struct sti_storage_partition *part, struct sti_err *err)
{
    struct engine *engine = part->engine;
    (void)err;

    /* The records stay, because the partition may be opened again. */
    pthread_mutex_lock(&engine->mu);
    part->open = false;
    pthread_mutex_unlock(&engine->mu);
    return STI_OK;
}

static int engine_remove(void *self, const struct sti_partition_id *id, struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;

    pthread_mutex_lock(&engine->mu);
    struct sti_storage_partition **link = find_partition(engine, id);
    struct sti_storage_partition *part = *link;

    /* A removal may be repeated, so a missing partition is no error. */
    bool exists = part != NULL && is_same_topic(part, id);
    bool open = exists && part->open;
    if (exists && !open) {
        *link = part->next;
        partition_free(part);
    }
    pthread_mutex_unlock(&engine->mu);

    if (open) {
        return sti_err_set(err, STI_E_IN_USE, "%s-%" PRId32 " is open", id->topic, id->partition);
    }
    return STI_OK;
}

static int engine_list(void *self, int (*visit)(void *arg, const struct sti_partition_id *id),
                       void *arg, struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;
    int rc = STI_OK;
    (void)err;

    pthread_mutex_lock(&engine->mu);
    for (struct sti_storage_partition *p = engine->partitions; p != NULL && rc == STI_OK;
         p = p->next) {
        rc = visit(arg, &p->id);
    }
    pthread_mutex_unlock(&engine->mu);
    return rc;
}

/* ---- lifecycle */

static int engine_create(const struct sti_host *host, const void *conf, void **self,
                         struct sti_err *err)
{
    struct engine *engine = (struct engine *)calloc(1, sizeof(struct engine));
    (void)conf;

    *self = engine;
    if (engine == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    engine->work = sti_work_new();
    if (engine->work == NULL) {
        free(engine);
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    engine->host = host;
    pthread_mutex_init(&engine->mu, NULL);
    return STI_OK;
}

static int engine_start(void *self, struct sti_err *err)
{
    (void)self;
    (void)err;
    return STI_OK;
}

/* The broker has closed all partitions. Wait until readers have released all slices. */
static int engine_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct engine *engine = (struct engine *)self;
    while (engine->partitions != NULL) {
        struct sti_storage_partition *part = engine->partitions;
        engine->partitions = part->next;
        partition_free(part);
    }
    return sti_work_wait(engine->work, deadline_ms, err);
}

static void engine_destroy(void *self)
{
    struct engine *engine = (struct engine *)self;
    sti_work_free(engine->work);
    pthread_mutex_destroy(&engine->mu);
    free(engine);
}

static const struct sti_storage storage = {
    .iface = {.struct_size = sizeof(struct sti_storage),
              .major = STI_STORAGE_MAJOR,
              .minor = STI_STORAGE_MINOR,
              .id = STI_STORAGE_ID,
              .caps = 0}, /* no capabilities yet; see STI_STORAGE_DURABLE and the other flags */
    .list = engine_list,
    .open = engine_open,
    .configure = engine_configure,
    .close = engine_close,
    .remove = engine_remove,
    .state = engine_state,
    .usage = engine_usage,
    .segment = engine_segment,
    .append = engine_append,
    .read = engine_read,
    .sync = engine_sync,
    .headers = engine_headers,
    .offset_for_time = engine_offset_for_time,
    .trim = engine_trim,
    .truncate = engine_truncate,
    .reset = engine_reset,
};
static const struct sti_iface *const provides[] = {&storage.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = engine_create,
                                          .start = engine_start,
                                          .stop = engine_stop,
                                          .destroy = engine_destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,           /* the oldest ABI version that the plugin needs */
    .flags = STI_PLUGIN_LIVE, /* it can stop while the node goes on */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Keeps partitions in memory.",
    .provides = provides,
    .life = &life,
};
