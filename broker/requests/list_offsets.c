/* list_offsets.c -- lists the start and end of a log, searches by timestamp, and deletes records.
 *
 * A search reads files, so it runs on the executor. If a partition is still being opened, the
 * request waits for it without a thread.
 *
 * Storage finds the first batch whose max timestamp is high enough. That batch is decoded, and its
 * first record with such a timestamp is the result. There may be none, because that record lies
 * before the start of the log, or because an older version stored a wrong max timestamp in the
 * header, or because the batch is a marker. Then the following batches are decoded one by one. As
 * in Kafka, the result may be an aborted record, and the largest timestamp may be that of a
 * marker.
 *
 * In a tiered partition the search begins in the remote log. A search that needs a load keeps its
 * position, and the request goes on with its next entry, so the partitions load side by side. Such
 * entries are repeated after a pause. So are deletions and uploads, until they are committed.
 *
 * Fairness. A request that may read a log, or has many entries, runs in a fair queue
 * (lib/limits/fair_queue.h), so a short search does not wait for a long one. If the client cancels
 * or its deadline passes, the request ends before its next batch. Deletions sync files, so they
 * always use a fair queue, and keep their slot in it while they are on the partition's strand. A
 * large batch is read again in the queue for large batches.
 *
 * A client can make its own tasks wait for long. So a search does not keep the log open between its
 * reads: that would stop the deletion of the partition, and its reopening after a failure.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/remote/remote.h"
#include "broker/requests/await.h"
#include "broker/tiering/tiering.h"
#include "broker/topics/claims.h"
#include "lib/base/xalloc.h"
#include "lib/limits/resource_pool.h"

enum {
    WAIT_PAUSE_US = 20000, /* between two looks at the uploads and deletions of tiered partitions */
    LOADING_PARTITIONS_MAX = 64, /* the searches of one request that wait for the object store */
    FOUND_LARGE = 1,             /* a result of batch_find: repeat it with `large` set */
    DELETION_BYTES = 8 << 10     /* about what a new log start writes to disk */
};

enum request_kind { LISTS, FINDS_END, DELETES, UPLOADS };

struct broker_list_offsets {
    struct fair_task fair_task;
    struct fair_queue *queue; /* NULL: the request is quick */
    uint64_t slice_ends_us;
    struct broker_await await;
    struct broker *broker;
    struct sti_list_offsets *call;
    uint32_t next;       /* the index of the current entry */
    uint32_t authorized; /* entries below this index have been checked for authorization */
    uint32_t visited;    /* entries below this index have their results, or are unfinished */
    uint32_t loading;    /* the entries of this pass that wait for the object store */
    bool is_last_pass;   /* the time for loads is over */
    /* The search of entry `next`. */
    int64_t resume_offset, resume_ms; /* its state from the pass before; the offset is -1 if none */
    struct broker_partition *part;    /* holds a reference; NULL without a search */
    struct broker_log *log;           /* its log, while a batch is read; else NULL */
    int64_t timestamp_ms;
    struct sti_storage_read read; /* reads one batch at a time */
    struct sti_slice slices[STI_FETCH_SLICES_MAX];
    struct sti_err read_err;
    int read_status;
    bool searched; /* the last batch that was read has been searched */
    bool located;  /* storage's time index has moved read.offset */
    bool large;    /* the batch at read.offset decompresses to more than STI_BATCH_SMALL_MAX */
    _Atomic int read_step; /* decides whether search_read or its callback continues */
    bool deletes;          /* the request is a deletion or an upload */
    bool deleted;          /* that of the current entry has ended */
    bool uploads;
    bool in_partition;    /* entry `next` has begun, so its status is that of this pass */
    bool unfinished;      /* an entry of this pass waits for its commit */
    uint64_t wait_due_us; /* the end of that wait */
    struct broker_deletion deletion;
};

/* ---- fair queues ----------------------------------------------------------------------------- */

/* Continue a request on the executor through its queue. The caller must not use it any more. */
static void queue_enter(struct broker_list_offsets *o)
{
    if (o->queue != NULL) {
        /* A search decompresses, so more of them than cores would only take memory. */
        fair_queue_enter_limited(o->queue, &o->fair_task,
                                 o->broker->fair_queues.cpu.per_client_max);
    } else {
        o->broker->host->post(o->broker->host->ctx, &o->fair_task.task);
    }
}

static void queue_leave(struct fair_queue *queue, uint64_t client_key)
{
    if (queue != NULL) {
        fair_queue_leave(queue, client_key);
    }
}

/* Queue the request again if its time slice is over, or it is in the wrong queue.
 * Returns true if so; `o` must then not be used. */
static bool queue_yield(struct broker_list_offsets *o)
{
    struct broker_fair_queues *queues = &o->broker->fair_queues;
    bool moves = o->large != (o->queue == &queues->large);
    if (o->queue == NULL || (!moves && sti_now_us(o->broker->host) < o->slice_ends_us)) {
        return false;
    }

    fair_queue_leave(o->queue, o->fair_task.client_key);
    if (moves) {
        o->queue = o->large ? &queues->large : &queues->reads;
    }

    fair_queue_enter_limited(o->queue, &o->fair_task, queues->cpu.per_client_max);
    return true;
}

/* ---- search by timestamp ------------------------------------------------------------------- */

/* Set the entry's status to the reason why the partition has no storage handle. */
static void partition_not_open(struct broker_partition *part, struct sti_list_offsets_row *entry)
{
    entry->status = broker_partition_not_open_error(part, &entry->err);
}

static bool has_flag(const struct sti_list_offsets_row *entry, uint32_t flag)
{
    return (entry->flags & flag) != 0;
}

static bool has_epochs(const struct sti_list_offsets_row *entry)
{
    return has_flag(entry, STI_OFFSETS_EPOCHS);
}

/* True if the entry asks for this STI_OFFSET_*, which needs STI_OFFSETS_EPOCHS. */
static bool asks_for(const struct sti_list_offsets_row *entry, int64_t what)
{
    return entry->timestamp_ms == what && has_epochs(entry);
}

static bool is_search(const struct sti_list_offsets_row *entry)
{
    return entry->timestamp_ms >= 0 || asks_for(entry, STI_OFFSET_MAX_TIMESTAMP);
}

/* True if the entry asks where the local log begins, or where the remote log ends. */
static bool asks_for_tier(const struct sti_list_offsets_row *entry)
{
    return asks_for(entry, STI_OFFSET_LOCAL_START) || asks_for(entry, STI_OFFSET_LAST_REMOTE) ||
           asks_for(entry, STI_OFFSET_NEXT_UPLOAD);
}

/* True if the response may need the header of a batch. */
static bool reads_headers(const struct sti_list_offsets_row *entry)
{
    return asks_for(entry, STI_OFFSET_EARLIEST) || asks_for(entry, STI_OFFSET_EPOCH_END) ||
           asks_for_tier(entry);
}

/* Find the largest timestamp below `end` by a binary search in the time index; 0 if there is none.
 * @return STI_OK, or an error of storage's `offset_for_time` */
static int find_max_timestamp(struct broker_list_offsets *o, struct broker_log *log, int64_t end,
                              struct sti_err *err)
{
    int64_t low = 0;
    int64_t high = INT64_MAX;

    while (low < high) {
        int64_t middle = high - (high - low) / 2; /* rounded up, so that `low` always moves */
        int64_t offset = -1;
        int64_t found_ms = -1;
        int rc = log->vt->offset_for_time(log->store, middle, &offset, &found_ms, err);
        if (rc == STI_OK && offset < end) {
            low = MAX(middle, found_ms);
        } else if (rc == STI_OK || rc == STI_E_NOT_FOUND) {
            high = middle - 1;
        } else {
            return rc;
        }
    }

    sti_err_clear(err);
    o->timestamp_ms = low;
    return STI_OK;
}

/* End the search with a result. Offset -1: no record has such a timestamp, which is no error. */
static void search_end(struct broker_list_offsets *o, int status, int64_t offset, int64_t found_ms)
{
    struct sti_list_offsets_row *entry = o->call->rows[o->next];

    entry->status = status;
    entry->offset = offset;
    entry->found_ms = found_ms;

    if (has_epochs(entry)) {
        entry->leader_epoch = offset < 0 ? -1 : o->read.last_epoch;
    }

    broker_partition_unref(o->part);
    o->part = NULL;
}

static void search_read_done(struct sti_storage_read *op, int status, const struct sti_err *err);

/* Return a reference to the log, or fail the lookup and return NULL. On a disk that hangs, each
 * retry of a client would take one more shared thread. */
static struct broker_log *log_for_lookup(struct broker_partition *part,
                                         struct sti_list_offsets_row *entry)
{
    int rc = broker_disk_check_usable(broker_partition_disk(part), &entry->err);
    if (rc != STI_OK) {
        entry->status = rc;
        return NULL;
    }

    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        partition_not_open(part, entry);
    }
    return log;
}

/* Start a search. If o->part is NULL afterwards, the entry has its result. */
static void search_begin(struct broker_list_offsets *o, struct broker_partition *part,
                         struct sti_list_offsets_row *entry, int64_t end)
{
    struct broker_log *log = log_for_lookup(part, entry);
    if (log == NULL) {
        return;
    }

    broker_partition_ref(part);
    o->part = part;
    o->searched = true;
    o->located = false;
    o->timestamp_ms = o->resume_offset >= 0 ? o->resume_ms : entry->timestamp_ms;

    /* STI_OFFSET_MAX_TIMESTAMP becomes an ordinary search, for the largest timestamp. */
    int rc = STI_OK;
    if (o->timestamp_ms < 0) {
        rc = find_max_timestamp(o, log, end, &entry->err);
        o->timestamp_ms = MAX(o->timestamp_ms, broker_remote_max_timestamp(part));
    }

    broker_log_put(log);
    if (rc != STI_OK) {
        search_end(o, rc, -1, -1);
        return;
    }

    o->read = (struct sti_storage_read){.struct_size = sizeof o->read,
                                        .flags = STI_READ_MEMORY,
                                        .offset = MAX(o->resume_offset, 0),
                                        .end_offset = end,
                                        .max_bytes = 1, /* storage always returns one whole batch */
                                        .slices = o->slices,
                                        .slice_max = STI_FETCH_SLICES_MAX,
                                        .done = search_read_done};
}

static void search_read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    struct broker_list_offsets *o = STI_CONTAINER_OF(op, struct broker_list_offsets, read);
    const struct sti_host *host = o->broker->host;

    o->read_status = status;
    sti_err_clear(&o->read_err);

    if (status != STI_OK && err != NULL) {
        o->read_err = *err;
    }

    /* Both search_read and this callback set read_step. The second one to do so continues. */
    if (atomic_exchange(&o->read_step, 1) == 1) {
        host->post(host->ctx, &o->fair_task.task);
    }
}

/* Read the next batch that may have the record from the remote log.
 * @return as broker_remote_read; STI_E_END if the search must continue in the local log */
static int search_remote(struct broker_list_offsets *o, int64_t local_start, struct sti_err *err)
{
    struct broker_remote_read remote = {
        .client_key = o->fair_task.client_key, .searches = true, .timestamp_ms = o->timestamp_ms};

    o->located = false;
    int rc = broker_remote_find_time(o->part, o->fair_task.client_key, o->timestamp_ms,
                                     &o->read.offset, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (o->read.offset >= local_start) {
        return STI_E_END;
    }

    return broker_remote_read(o->part, &o->read, &remote, err);
}

/* Move the search to the first local batch that may have the record.
 * @return STI_OK; STI_E_NOT_FOUND; STI_E_OFFSET_OUT_OF_RANGE (the records that were skipped have
 * just been deleted); an error of storage's `offset_for_time` */
static int search_locate(struct broker_list_offsets *o, struct sti_err *err)
{
    const struct sti_storage *vt = o->log->vt;
    int64_t offset = -1;
    int64_t found_ms;
    int rc = vt->offset_for_time(o->log->store, o->timestamp_ms, &offset, &found_ms, err);

    /* The local index misses records that have just become remote only. */
    struct sti_storage_state state = broker_log_state(o->log);
    if (broker_has_remote(o->part) && state.log_start > o->read.offset) {
        return STI_E_OFFSET_OUT_OF_RANGE;
    }

    o->located = true;
    o->read.offset = MAX(o->read.offset, offset);
    if (rc == STI_OK && o->read.offset >= o->read.end_offset) {
        return STI_E_NOT_FOUND;
    }
    return rc;
}

/* Start to read one batch.
 * @return false if search_read_done will run; otherwise the read has ended with *status */
static bool search_start_read(struct broker_list_offsets *o, int *status, struct sti_err *err)
{
    const struct sti_storage *vt = o->log->vt;
    struct sti_storage_state state = broker_log_state(o->log);
    bool tiered = broker_has_remote(o->part);

    /* Retention may have moved the start of the log since the last read. */
    int64_t log_start = tiered ? broker_log_start(o->part) : state.log_start;
    o->read.offset = MAX(o->read.offset, log_start);

    if (o->read.offset < state.log_start) {
        *status = search_remote(o, state.log_start, err);
        if (*status != STI_E_END) {
            return true;
        }
    }

    if (!o->located) {
        *status = search_locate(o, err);
        if (*status == STI_E_NOT_FOUND) { /* consumers may not read any such record yet */
            *status = STI_OK;
            return true;
        }
        if (*status != STI_OK) {
            return true;
        }
    }

    *status = vt->read(o->log->store, &o->read);
    return *status != STI_OK;
}

/* Read one batch. Returns false if the search has to wait; a callback then continues it. */
static bool search_read(struct broker_list_offsets *o)
{
    struct sti_err err;
    int status;

    atomic_store(&o->read_step, 0);
    o->searched = false;
    o->read.slice_count = 0;
    o->read.bytes = 0;

    o->log = broker_log_get(o->part);
    if (o->log == NULL) {
        return true; /* search_batch reports it */
    }

    sti_err_clear(&err);
    if (search_start_read(o, &status, &err)) {
        search_read_done(&o->read, status, &err);
    }
    return atomic_exchange(&o->read_step, 1) == 1;
}

/* Leave a search that needs a load from the object store. Its entry keeps the state for the next
 * pass. */
static void search_defer(struct broker_list_offsets *o, struct sti_list_offsets_row *entry)
{
    if (o->is_last_pass) {
        sti_err_set(&entry->err, STI_E_UNAVAILABLE,
                    "%s-%d is still being read from the object store", o->part->topic,
                    o->part->index);
        search_end(o, STI_E_UNAVAILABLE, -1, -1);
    } else {
        o->loading++;
        search_end(o, STI_E_WOULD_BLOCK, o->read.offset, o->timestamp_ms);
    }
}

/* Find the first record in the batch with that timestamp or a later one.
 * @return STI_OK, STI_E_END (there is none), FOUND_LARGE, STI_E_DATA_LOSS, STI_E_NO_MEMORY */
static int batch_find(const struct broker_list_offsets *o, bool markers, struct sti_record *record,
                      int64_t *next_offset, struct sti_err *err)
{
    const struct sti_storage_read *read = &o->read;
    int64_t timestamp_ms = o->timestamp_ms;
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_batch_header header;

    /* The header alone can rule a batch out, which saves its CRC and its decompression. */
    int rc = sti_batch_check(read->slices, read->slice_count, 0, read->bytes, &header, err);
    *next_offset = sti_batch_last_offset(&header) + 1;
    if (rc != STI_OK) {
        goto out;
    }

    bool is_marker = (header.attributes & STI_BATCH_CONTROL) != 0;
    if (header.max_timestamp < timestamp_ms || (is_marker && !markers)) {
        return STI_E_END;
    }

    rc = sti_batch_check(read->slices, read->slice_count, STI_CHECK_CRC, read->bytes, &header, err);
    if (rc != STI_OK) {
        goto out;
    }

    /* Only the queue for large batches may use much memory. */
    bool may_be_large = o->queue == &o->broker->fair_queues.large;
    size_t inflated_max = may_be_large ? STI_BATCH_INFLATED_MAX : STI_BATCH_SMALL_MAX;
    rc = sti_batch_iter_init_slices(&iter, read->slices, read->slice_count, inflated_max, err);
    if (rc == STI_E_MESSAGE_TOO_LARGE && !may_be_large) {
        rc = FOUND_LARGE;
    }
    if (rc != STI_OK) {
        goto out;
    }

    /* The log can start in the middle of the batch. */
    while ((rc = sti_batch_iter_next(&iter, record, err)) == STI_OK) {
        if (record->offset >= read->offset && record->timestamp >= timestamp_ms) {
            break;
        }
    }

out:
    sti_batch_iter_fini(&iter);
    if (rc >= STI_OK || rc == STI_E_END || rc == STI_E_NO_MEMORY) {
        return rc;
    }

    /* The batch was valid when it was appended, so any other error is corruption. */
    return STI_E_DATA_LOSS;
}

/* True if retention has deleted the batch. The next read then finds where the search continues. */
static bool search_skip_deleted(struct broker_list_offsets *o)
{
    struct sti_storage_state state = broker_log_state(o->log);
    return o->read_status == STI_E_OFFSET_OUT_OF_RANGE && state.log_start > o->read.offset &&
           state.log_start <= o->read.end_offset;
}

/* Search the batch that was read. If o->part stays set, the next batch must be read. */
static void search_batch(struct broker_list_offsets *o)
{
    struct sti_list_offsets_row *entry = o->call->rows[o->next];
    struct sti_record record = {.offset = -1};
    struct sti_err cause;
    int64_t next = 0;

    o->searched = true;
    o->large = false;

    if (o->log == NULL) { /* the log was closed between two reads */
        partition_not_open(o->part, entry);
        search_end(o, entry->status, -1, -1);
        return;
    }

    bool skipped = o->read_status != STI_OK && search_skip_deleted(o);
    broker_log_put(o->log);
    o->log = NULL;

    if (skipped || o->read_status == STI_E_WOULD_BLOCK) {
        return;
    }

    if (o->read_status != STI_OK) {
        entry->err = o->read_err;
        if (entry->err.msg[0] == '\0') {
            sti_err_set(&entry->err, o->read_status, "%s-%d: offset %lld: %s", o->part->topic,
                        o->part->index, (long long)o->read.offset, sti_status_text(o->read_status));
        }
        search_end(o, o->read_status, -1, -1);
        return;
    }

    int rc = STI_E_END;
    if (o->read.bytes > 0) {
        /* Only the search for the largest timestamp can find a marker. */
        bool markers = entry->timestamp_ms < 0;
        rc = batch_find(o, markers, &record, &next, &cause);
    }

    for (uint32_t i = 0; i < o->read.slice_count; i++) {
        sti_slice_release(&o->slices[i]);
    }

    if (rc == FOUND_LARGE) {
        o->large = true; /* queue_yield moves the request, which reads the batch again */
    } else if (rc == STI_OK) {
        search_end(o, STI_OK, record.offset, record.timestamp);
    } else if (rc != STI_E_END) {
        sti_err_set(&entry->err, rc, "%s-%d: the batch at offset %lld cannot be read: %.120s",
                    o->part->topic, o->part->index, (long long)o->read.offset, cause.msg);
        search_end(o, rc, -1, -1);
    } else if (o->read.bytes == 0 || next >= o->read.end_offset) {
        search_end(o, STI_OK, -1, -1);
    } else {
        o->read.offset = next;
    }
}

/* Return true if the search may read its next batch. Otherwise end it: its client has gone, or its
 * deadline has passed. */
static bool search_continues(struct broker_list_offsets *o, struct sti_list_offsets_row *entry)
{
    int rc = broker_request_check_alive(o->broker, o->call->request);
    if (rc != STI_OK) {
        sti_err_set(&entry->err, rc, "%s-%d: no record at or after %lld ms up to offset %lld",
                    o->part->topic, o->part->index, (long long)entry->timestamp_ms,
                    (long long)o->read.offset);
        search_end(o, rc, -1, -1);
    }
    return rc == STI_OK;
}

/* ---- entries --------------------------------------------------------------------------------- */

static void result_clear(struct sti_list_offsets_row *entry)
{
    entry->status = STI_OK;
    entry->offset = -1;
    entry->found_ms = -1;
    entry->leader_epoch = -1;
    sti_err_clear(&entry->err);
    entry->retry_after_ms = 0;
}

/* Authorize an entry and return its partition, with a reference; NULL if the entry fails. */
static struct broker_partition *authorized_partition(struct broker_list_offsets *o,
                                                     struct sti_list_offsets_row *entry)
{
    struct broker_partition *part = NULL;
    int64_t before = entry->offset;

    result_clear(entry);
    if (o->deletes) {
        entry->offset = before; /* for a deletion the offset is an input */
    }

    int operation = STI_OP_DESCRIBE;
    const char *action = NULL;
    if (o->uploads) {
        operation = STI_OP_ALTER;
        action = "upload records";
    } else if (o->deletes) {
        operation = STI_OP_DELETE;
        action = "delete records";
    }

    /* A wait repeats this function, but not the check. */
    const struct sti_request *request = o->call->request;
    if (o->next < o->authorized) {
        request = &broker_internal_request;
    }

    const char *topic = entry->topic;
    char name[STI_TOPIC_NAME_MAX + 1];
    entry->status = broker_authorize_partition(o->broker, request, operation, action, &topic,
                                               entry->topic_id, name, &entry->err);
    o->authorized = MAX(o->authorized, o->next + 1);

    if (entry->status == STI_OK && o->deletes) {
        entry->status = broker_claim_check_deletion(o->broker, topic, "its records", &entry->err);
    }
    if (entry->status == STI_OK) {
        entry->status =
            broker_lookup(o->broker, topic, entry->topic_id, entry->partition, &part, &entry->err);
    }

    if (entry->status == STI_E_NOT_LEADER) {
        int32_t leader;
        entry->status = broker_not_leader_error(o->broker, topic, entry->partition, &leader,
                                                &entry->leader_epoch, &entry->err);
    }

    return part;
}

/* True unless the entry asks for the log start offset or the end of an epoch. */
static bool needs_watermark(const struct broker_list_offsets *o,
                            const struct sti_list_offsets_row *entry)
{
    return o->deletes ||
           (entry->timestamp_ms != STI_OFFSET_EARLIEST && !asks_for(entry, STI_OFFSET_EPOCH_END));
}

/* Return the offset at which the log ends for an entry; -1 until its transactions are loaded. */
static int64_t partition_end(const struct broker_list_offsets *o, struct broker_partition *part,
                             const struct sti_list_offsets_row *entry)
{
    if (o->deletes) {
        return broker_deletable_end(part);
    }

    bool read_committed = has_flag(entry, STI_OFFSETS_COMMITTED) && broker_is_isolated(part);
    if (read_committed && needs_watermark(o, entry)) {
        return broker_stable_offset_load(part);
    }
    return broker_high_watermark(part);
}

/* Find the end of an epoch, or else the epoch of the batch at the entry's offset. Both read
 * headers. */
static void partition_read_epoch(struct broker_partition *part, struct sti_list_offsets_row *entry)
{
    struct sti_batch_header header = {.leader_epoch = -1}; /* stays so if it was just deleted */
    struct broker_log *log = log_for_lookup(part, entry);
    if (log == NULL) {
        return;
    }

    if (entry->timestamp_ms == STI_OFFSET_EPOCH_END) {
        entry->status = broker_epochs_find_end(part, log, entry->ended_epoch, &entry->offset,
                                               &entry->leader_epoch, &entry->err);
    } else {
        (void)broker_read_header(log, entry->offset, &header, NULL);
        entry->leader_epoch = header.leader_epoch;
    }
    broker_log_put(log);
}

/* Find the offset of an entry for which asks_for_tier is true, and its epoch. */
static void partition_find_tier(struct broker *broker, struct broker_partition *part,
                                const struct broker_partition_snapshot *snapshot,
                                struct sti_list_offsets_row *entry)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, part->topic_id);
    bool tiered = topic != NULL && topic->remotes != NULL;
    const struct catalog_remote remote =
        tiered ? topic->remotes[part->index] : (struct catalog_remote){0};
    catalog_unref(image);

    if (entry->timestamp_ms == STI_OFFSET_LAST_REMOTE && remote.end > remote.start) {
        entry->offset = remote.end - 1;
        entry->leader_epoch = remote.last_epoch;
        return;
    }

    if (entry->timestamp_ms == STI_OFFSET_LOCAL_START) {
        entry->offset = MAX(snapshot->log_start, snapshot->local_start);
    } else if (entry->timestamp_ms == STI_OFFSET_NEXT_UPLOAD && tiered) {
        entry->offset = MAX(snapshot->log_start, remote.end);
    }

    if (entry->offset < 0) {
        entry->leader_epoch = -1;
    } else if (entry->offset < snapshot->written_end) {
        partition_read_epoch(part, entry);
    }
}

/* Charge an entry that may move the start of a log to the produce quota. The end of the log is no
 * test for that, because it can grow before the deletion runs.
 * @return STI_OK, STI_E_THROTTLED */
static int deletion_charge(struct broker_list_offsets *o, struct sti_list_offsets_row *entry)
{
    struct quota *quota = &o->broker->limits->quota;
    const struct sti_request *request = o->call->request;
    struct quota_refusal refusal;
    uint64_t now_us = sti_now_us(o->broker->host);

    if (request == &broker_internal_request || !quota_active(quota, QUOTA_PRODUCE_BYTES)) {
        return STI_OK;
    }

    if (quota_is_overdrawn(quota, request, QUOTA_PRODUCE_BYTES, now_us, &refusal)) {
        entry->retry_after_ms = refusal.retry_after_ms - QUOTA_GRACE_MS;
        return broker_quota_refused(request, &refusal, &entry->err);
    }

    quota_charge(quota, request, QUOTA_PRODUCE_BYTES, DELETION_BYTES, now_us);
    return STI_OK;
}

/* Set o->part for a deletion or an upload, unless the quota refuses it. */
static void deletion_begin(struct broker_list_offsets *o, struct broker_partition *part,
                           struct sti_list_offsets_row *entry, int64_t log_start)
{
    /* An entry is charged only in its first pass, and not if its records are already deleted. */
    bool deleted = entry->offset >= 0 && entry->offset <= log_start;
    bool repeats = o->next < o->visited;
    if (!deleted && !repeats) {
        entry->status = deletion_charge(o, entry);
        if (entry->status != STI_OK) {
            return;
        }
    }

    broker_partition_ref(part);
    o->part = part;
}

/* Process an entry. It then has its result, unless o->part is set for a search or deletion. */
static void partition_process(struct broker_list_offsets *o, struct broker_partition *part,
                              struct sti_list_offsets_row *entry)
{
    struct broker_partition_snapshot snapshot;

    int32_t known_epoch = has_epochs(entry) ? entry->known_epoch : -1;
    if (!o->deletes && entry->timestamp_ms == STI_OFFSET_EARLIEST) {
        entry->status = broker_partition_check_reading(part, known_epoch, &snapshot, &entry->err);
    } else {
        entry->status = broker_partition_check_serving(part, known_epoch, &snapshot, &entry->err);
    }
    entry->leader_epoch = snapshot.leader_epoch;

    /* A follower also says whose metadata is old. It may be about to learn that it leads. */
    if (entry->status == STI_E_NOT_LEADER && known_epoch >= 0 &&
        known_epoch != snapshot.leader_epoch) {
        entry->status = sti_err_set(&entry->err,
                                    known_epoch < snapshot.leader_epoch ? STI_E_STALE_EPOCH
                                                                        : STI_E_UNKNOWN_EPOCH,
                                    "%s-%d: the request has leader epoch %d, this follower has %d",
                                    part->topic, part->index, known_epoch, snapshot.leader_epoch);
    }
    if (entry->status != STI_OK) {
        return;
    }

    /* Corruption can keep the last stable offset unknown. That error is final only if no other
     * replica can take over. */
    int64_t end = partition_end(o, part, entry);
    if (end < 0 && snapshot.isr_count <= 1) {
        entry->status = broker_stable_check(part, &entry->err);
        if (entry->status != STI_OK) {
            return;
        }
    }

    /* A new leader must not report a lower end than the old one did (KIP-207). */
    bool end_is_known = snapshot.high_known && end >= 0;
    if (snapshot.readable && needs_watermark(o, entry) && !end_is_known) {
        entry->status =
            sti_err_set(&entry->err, STI_E_UNAVAILABLE,
                        "%s-%d: the new leader does not know the high watermark yet; try again",
                        part->topic, part->index);
        return;
    }

    if (o->deletes) {
        deletion_begin(o, part, entry, snapshot.log_start);
    } else if (entry->timestamp_ms != STI_OFFSET_LATEST && broker_start_is_unknown(part)) {
        entry->status = broker_start_unknown_error(part, &entry->err);
    } else if (is_search(entry)) {
        search_begin(o, part, entry, end);
    } else if (asks_for(entry, STI_OFFSET_EPOCH_END)) {
        partition_read_epoch(part, entry);
    } else if (entry->timestamp_ms != STI_OFFSET_LATEST &&
               entry->timestamp_ms != STI_OFFSET_EARLIEST && !asks_for_tier(entry)) {
        entry->status = sti_err_set(&entry->err, STI_E_INVALID_ARGUMENT,
                                    "timestamp %lld: expected -1 (end), -2 (start) or a time",
                                    (long long)entry->timestamp_ms);
    } else if (!snapshot.readable) {
        partition_not_open(part, entry);
    } else if (entry->timestamp_ms == STI_OFFSET_LATEST) {
        entry->offset = end;
    } else if (asks_for_tier(entry)) {
        partition_find_tier(o->broker, part, &snapshot, entry);
    } else {
        /* The epoch is that of the first batch. An empty log reports the leader's epoch. */
        entry->offset = snapshot.log_start;
        if (has_epochs(entry) && entry->offset < snapshot.written_end) {
            partition_read_epoch(part, entry);
        }
    }
}

/* Store the result of a deletion, and continue the request. The entry is repeated
 * until the other replicas have deleted the records too. */
static void deletion_done(struct broker_deletion *deletion, int status, const struct sti_err *err)
{
    struct broker_list_offsets *o =
        STI_CONTAINER_OF(deletion, struct broker_list_offsets, deletion);
    struct sti_list_offsets_row *entry = o->call->rows[o->next];

    entry->status = status;
    entry->offset = deletion->offset;

    if (status != STI_OK) {
        entry->err = *err;
    }

    o->part = NULL;
    queue_leave(o->queue, o->fair_task.client_key);

    if (status == STI_E_NOT_ENOUGH_REPLICAS && broker_await_pause(&o->await)) {
        return;
    }

    /* Each entry has the full time. */
    broker_await_init(&o->await, o->broker, o->call->request, o->await.resume);
    o->deleted = true;
    queue_enter(o);
}

/* True if the last stable offset that an entry needs is still being loaded. */
static bool awaits_stable_offset(const struct broker_list_offsets *o, struct broker_partition *part,
                                 const struct sti_list_offsets_row *entry)
{
    if (partition_end(o, part, entry) >= 0) {
        return false;
    }
    return broker_partition_snapshot(part).readable && broker_stable_check(part, NULL) == STI_OK;
}

/* Start the current entry. Returns false if it has to wait; `o` must then not be used. */
static bool partition_begin(struct broker_list_offsets *o, struct sti_list_offsets_row *entry)
{
    /* Once a wait has begun, another thread may continue the request and free it. */
    struct fair_queue *queue = o->queue;
    uint64_t client_key = o->fair_task.client_key;

    struct broker_partition *part = authorized_partition(o, entry);
    if (part == NULL) {
        return true;
    }

    bool waits = broker_await_partition(&o->await, part, needs_watermark(o, entry));
    if (!waits && awaits_stable_offset(o, part, entry)) {
        waits = broker_await_pause(&o->await);
    }
    if (!waits) {
        partition_process(o, part, entry);
    }
    broker_partition_unref(part);

    if (waits) {
        queue_leave(queue, client_key);
    }
    return !waits;
}

/* True if an entry waits for a load, or for the commit of its upload or deletion. */
static bool is_unfinished(const struct broker_list_offsets *o,
                          const struct sti_list_offsets_row *entry)
{
    return entry->status == (o->deletes ? STI_E_TIMED_OUT : STI_E_WOULD_BLOCK);
}

/* Continue the current entry. Returns false if it has to wait; a callback then continues it. */
static bool partition_continue(struct broker_list_offsets *o)
{
    struct sti_list_offsets_row *entry = o->call->rows[o->next];
    if (o->part != NULL && !o->searched) { /* a batch was read */
        search_batch(o);
    } else if (o->part == NULL && !o->deleted) {
        if (!partition_begin(o, entry)) {
            return false;
        }
    }

    o->deleted = false;
    if (o->deletes && o->part != NULL) {
        o->deletion = (struct broker_deletion){
            .offset = entry->offset, .uploads = o->uploads, .done = deletion_done};
        broker_records_delete(o->part, &o->deletion);
        return false;
    }

    while (o->part != NULL && search_continues(o, entry)) {
        if (queue_yield(o)) {
            return false;
        }
        if (!search_read(o)) {
            return false;
        }

        search_batch(o);
        if (o->part != NULL && o->read_status == STI_E_WOULD_BLOCK) {
            search_defer(o, entry);
        }

        /* The search has made progress, so its next load has the full time again. */
        if (o->read_status == STI_OK && broker_await_has_paused(&o->await)) {
            broker_await_init(&o->await, o->broker, o->call->request, o->await.resume);
        }
    }

    /* An unfinished entry keeps its offset, which the next pass needs. */
    if (is_unfinished(o, entry)) {
        o->unfinished = o->deletes;
    } else if (entry->status != STI_OK) {
        entry->offset = -1;
    }

    if (entry->status == STI_E_UNAVAILABLE) {
        entry->retry_after_ms = BROKER_RETRY_AFTER_MS;
    }
    return true;
}

/* ---- the call ------------------------------------------------------------------------------ */

/* Fail the remaining entries, because the client has disconnected or the deadline has passed. */
static void fail_remaining_partitions(struct broker_list_offsets *o, int status)
{
    for (; o->next < o->call->row_count; o->next++) {
        struct sti_list_offsets_row *entry = o->call->rows[o->next];
        bool visited = o->next < o->visited && !o->in_partition;
        if (visited && (o->deletes || !is_unfinished(o, entry))) {
            continue; /* the entry has its result, or says how far it has come */
        }

        o->in_partition = false;
        result_clear(entry);
        entry->status =
            sti_err_set(&entry->err, status, "%.80s-%d: %s", entry->topic, entry->partition,
                        status == STI_E_CANCELLED ? "the client has disconnected" : "timed out");
    }
}

/* Repeat the unfinished entries after a pause. Returns true if so; `o` must then not be used. */
static bool repeat_unfinished(struct broker_list_offsets *o)
{
    struct fair_queue *queue = o->queue;
    uint64_t client_key = o->fair_task.client_key;
    bool unfinished = o->unfinished;

    o->unfinished = false;
    o->next = 0;
    o->await.due_us = o->wait_due_us;
    o->await.pause_us = WAIT_PAUSE_US;

    if (unfinished && broker_await_pause(&o->await)) {
        queue_leave(queue, client_key);
        return true;
    }

    /* There is no further pass, so STI_E_TIMED_OUT is the result of what is still unfinished. */
    for (uint32_t i = 0; i < o->call->row_count; i++) {
        if (is_unfinished(o, o->call->rows[i])) {
            o->call->rows[i]->offset = -1;
        }
    }
    return false;
}

/* Repeat the searches that wait for loads, and go on with the others. When the time is over, a
 * last pass fails them. Returns true if the request continues; `o` must then not be used. */
static bool repeat_loading(struct broker_list_offsets *o)
{
    struct fair_queue *queue = o->queue;
    uint64_t client_key = o->fair_task.client_key;

    if (o->loading == 0) {
        return false;
    }

    o->loading = o->next = 0;
    bool waits = broker_await_pause(&o->await);
    queue_leave(queue, client_key);

    if (!waits) {
        o->is_last_pass = true;
        queue_enter(o);
    }
    return true;
}

static void offsets_continue(struct broker_list_offsets *o)
{
    struct sti_list_offsets *call = o->call;

    o->slice_ends_us = sti_now_us(o->broker->host) + FAIR_SLICE_US;
    for (; o->next < call->row_count && o->loading < LOADING_PARTITIONS_MAX; o->next++) {
        const struct sti_list_offsets_row *entry = call->rows[o->next];
        bool repeats = o->next < o->visited;
        if (repeats && !o->in_partition && !is_unfinished(o, entry)) {
            continue;
        }

        /* A search makes this check itself, and a deletion that has ended keeps its result. */
        if (o->part == NULL && !o->deleted) {
            int rc = broker_request_check_alive(o->broker, call->request);
            if (rc != STI_OK) {
                fail_remaining_partitions(o, rc);
                break;
            }
        }

        /* search_defer has left its position in the result, which is about to be cleared. */
        if (!o->in_partition) {
            o->resume_offset = repeats ? entry->offset : -1;
            o->resume_ms = repeats ? entry->found_ms : -1;
        }

        o->in_partition = true;
        if (o->part == NULL && queue_yield(o)) {
            return;
        }
        if (!partition_continue(o)) {
            return;
        }

        o->in_partition = false;
        o->visited = MAX(o->visited, o->next + 1);
    }

    bool continues;
    if (o->deletes) {
        continues = repeat_unfinished(o);
    } else {
        continues = repeat_loading(o);
    }
    if (continues) {
        return;
    }

    queue_leave(o->queue, o->fair_task.client_key);
    free(o);
    call->done(call);
}

static void offsets_run(struct sti_task *task)
{
    struct broker_list_offsets *o =
        STI_CONTAINER_OF(task, struct broker_list_offsets, fair_task.task);
    struct broker *broker = o->broker;
    struct quota_timer timer;

    quota_timer_start(&timer, &broker->limits->quota, o->call->request);
    sti_work_begin(broker->pending); /* the timer stops after the response */
    offsets_continue(o);
    quota_timer_stop(&timer);
    sti_work_end(broker->pending);
}

/* Check again whether the partition is open. */
static void offsets_resume(struct broker_await *await)
{
    queue_enter(STI_CONTAINER_OF(await, struct broker_list_offsets, await));
}

/* Return the queue of a request, or NULL if it is quick. */
static struct fair_queue *queue_of(struct broker *broker, const struct sti_list_offsets *call,
                                   bool deletes)
{
    if (deletes) {
        return &broker->fair_queues.syncs;
    }

    bool slow = call->row_count > BROKER_QUICK_PARTITIONS_MAX;
    for (uint32_t i = 0; i < call->row_count && !slow; i++) {
        slow = is_search(call->rows[i]) || reads_headers(call->rows[i]);
    }
    return slow ? &broker->fair_queues.reads : NULL;
}

static void offsets_throttle(struct sti_list_offsets *call, const struct sti_err *reason,
                             uint32_t retry_after_ms)
{
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_list_offsets_row *entry = call->rows[i];
        result_clear(entry);
        entry->status = sti_err_set(&entry->err, STI_E_THROTTLED, "%.80s-%d: %s", entry->topic,
                                    entry->partition, reason->msg);
        entry->err.traits |= reason->traits & STI_TRAIT_OVER_QUOTA;
        entry->retry_after_ms = retry_after_ms;
    }
    call->done(call);
}

/* @param authorized  the number of entries that need no authorization */
static void offsets_start(struct broker *broker, struct sti_list_offsets *call,
                          enum request_kind kind, uint32_t authorized)
{
    struct broker_list_offsets *o = xcalloc(1, sizeof *o);
    o->fair_task.task.run = offsets_run;
    o->fair_task.client_key = client_key_of(call->request);
    o->broker = broker;
    o->call = call;
    o->authorized = authorized;
    o->deletes = kind == DELETES || kind == UPLOADS;
    o->uploads = kind == UPLOADS;
    o->queue = queue_of(broker, call, o->deletes);

    broker_await_init(&o->await, broker, call->request, offsets_resume);
    o->wait_due_us = o->await.due_us;

    if (kind == FINDS_END) {
        STI_ASSERT(o->queue == NULL);
        offsets_run(&o->fair_task.task);
    } else {
        queue_enter(o);
    }
}

static int offsets_call(struct broker *broker, struct sti_list_offsets *call,
                        enum request_kind kind, struct sti_err *err)
{
    uint32_t retry_after_ms;
    struct sti_err own;

    if (err == NULL) {
        err = &own;
    }

    int rc =
        broker_request_enter(broker, call->request, sti_now_us(broker->host), &retry_after_ms, err);

    /* A transport that delays gets the error itself, and repeats the call later. */
    if (rc == STI_E_THROTTLED && !sti_request_delays(call->request)) {
        offsets_throttle(call, err, retry_after_ms);
        return STI_OK;
    }

    if (rc != STI_OK) {
        return rc;
    }

    offsets_start(broker, call, kind, 0);
    return STI_OK;
}

int broker_list_offsets(void *self, struct sti_list_offsets *call, struct sti_err *err)
{
    return offsets_call(self, call, LISTS, err);
}

int broker_find_end(struct broker *broker, struct sti_list_offsets *call, struct sti_err *err)
{
    return offsets_call(broker, call, FINDS_END, err);
}

int broker_search_offsets(struct broker *broker, struct sti_list_offsets *call, struct sti_err *err)
{
    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    offsets_start(broker, call, LISTS, call->row_count);
    return STI_OK;
}

int broker_delete_records(void *self, struct sti_list_offsets *call, struct sti_err *err)
{
    return offsets_call(self, call, DELETES, err);
}

int broker_upload_records(void *self, struct sti_list_offsets *call, struct sti_err *err)
{
    return offsets_call(self, call, UPLOADS, err);
}
