/* list_offsets.c -- lists the start and end of a log, searches by timestamp, and deletes records.
 *
 * A search reads files, so it runs on the executor. If a partition is still being opened, the
 * request waits for it without a thread.
 *
 * Storage finds the first batch whose max timestamp is high enough. That batch is decoded, and its
 * first record with such a timestamp is the response. There may be none, because that record lies
 * before the start of the log, or because an older version stored a wrong max timestamp in the
 * header, or because the batch is a marker. Then the following batches are decoded one by one. As
 * in Kafka, the response may be an aborted record, and the largest timestamp may be that of a
 * marker.
 *
 * In a tiered partition the search begins in the remote log. A row that needs a load keeps its
 * position, and the request goes on with the next row, so the partitions load side by side. Such
 * rows are repeated after a pause. So are deletions and uploads, until they are committed.
 *
 * Fairness. A request that may read a log, or has many rows, takes turns with those of other
 * clients (lib/limits/fair_queue.h), so a short search does not wait for a long one. If the client
 * cancels or its deadline passes, the request ends before its next batch. Deletions sync files, so
 * they always take turns. A row keeps its turn while it is on the partition's strand. A large batch
 * is read again in a turn of the queue for large batches.
 * A client can make its own turns wait for long. So a search does not keep the log open between its
 * reads: that would stop the deletion of the partition, and its reopening after a failure.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/remote/remote.h"
#include "broker/requests/await.h"
#include "broker/tiering/tiering.h"
#include "lib/base/xalloc.h"
#include "lib/limits/resource_pool.h"

enum {
    WAIT_PAUSE_US = 20000, /* between two looks at the uploads and deletions of tiered partitions */
    LOADING_PARTITIONS_MAX = 64, /* the searches of one request that wait for the object store */
    FOUND_LARGE = 1,             /* a result of batch_find: repeat it with `large` set */
    DELETION_BYTES = 8 << 10     /* about what a new log start writes to disk */
};

enum request_kind { LISTS, DELETES, UPLOADS };

struct broker_list_offsets {
    struct fair_task turn;
    struct fair_queue *turns; /* NULL: the request is quick */
    uint64_t turn_ends_us;
    struct broker_await await;
    struct broker *broker;
    struct sti_list_offsets *call;
    uint32_t next;       /* the index of the current row */
    uint32_t authorized; /* rows below this index have been checked for authorization */
    uint32_t visited;    /* rows below this index have their results, or are unfinished */
    uint32_t loading;    /* the rows of this pass that wait for the object store */
    bool is_last_pass;   /* the time for loads is over */
    /* The search of row `next`. */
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
    bool deletes, deleted; /* the request is a deletion or an upload; the current row's has ended */
    bool uploads;
    bool in_partition;    /* row `next` has begun, so its status is that of this pass */
    bool unfinished;      /* a row of this pass waits for its commit */
    uint64_t wait_due_us; /* the end of that wait */
    struct broker_deletion deletion;
};

/* ---- turns ----------------------------------------------------------------------------------- */

/* Continue a request on the executor when it has its turn. The caller must not use it any more. */
static void turn_enter(struct broker_list_offsets *o)
{
    if (o->turns != NULL) {
        /* A search decompresses, so more of them than cores would only take memory. */
        fair_queue_enter_limited(o->turns, &o->turn, o->broker->fair_queues.cpu.per_client_max);
    } else {
        o->broker->host->post(o->broker->host->ctx, &o->turn.task);
    }
}

static void turn_leave(struct fair_queue *turns, uint64_t owner)
{
    if (turns != NULL) {
        fair_queue_leave(turns, owner);
    }
}

/* Queue the request again if its turn is over, or is one of the wrong queue.
 * Returns true if so; `o` must then not be used. */
static bool turn_yield(struct broker_list_offsets *o)
{
    struct broker_fair_queues *queues = &o->broker->fair_queues;
    bool moves = o->large != (o->turns == &queues->large);
    if (o->turns == NULL || (!moves && sti_now_us(o->broker->host) < o->turn_ends_us)) {
        return false;
    }

    fair_queue_leave(o->turns, o->turn.client_key);
    if (moves) {
        o->turns = o->large ? &queues->large : &queues->reads;
    }

    fair_queue_enter_limited(o->turns, &o->turn, queues->cpu.per_client_max);
    return true;
}

/* ---- search by timestamp ------------------------------------------------------------------- */

/* Set the row's status to the reason why the partition has no storage handle. */
static void partition_not_open(struct broker_partition *part, struct sti_list_offsets_row *row)
{
    row->status = broker_partition_not_open_error(part, &row->err);
}

static bool has_flag(const struct sti_list_offsets_row *row, uint32_t flag)
{
    return (row->flags & flag) != 0;
}

static bool has_epochs(const struct sti_list_offsets_row *row)
{
    return has_flag(row, STI_OFFSETS_EPOCHS);
}

/* True if the row asks for this STI_OFFSET_*, which needs STI_OFFSETS_EPOCHS. */
static bool asks_for(const struct sti_list_offsets_row *row, int64_t what)
{
    return row->timestamp_ms == what && has_epochs(row);
}

static bool is_search(const struct sti_list_offsets_row *row)
{
    return row->timestamp_ms >= 0 || asks_for(row, STI_OFFSET_MAX_TIMESTAMP);
}

/* True if the response may need the header of a batch. */
static bool reads_headers(const struct sti_list_offsets_row *row)
{
    return asks_for(row, STI_OFFSET_EARLIEST) || asks_for(row, STI_OFFSET_EPOCH_END);
}

/* Find the largest timestamp below `end` by a binary search in the time index; 0 if there is none.
 * @return STI_OK, or an error of storage's `offset_for_time` */
static int find_max_timestamp(struct broker_list_offsets *o, struct broker_log *log, int64_t end,
                              struct sti_err *err)
{
    int64_t low = 0, high = INT64_MAX;
    while (low < high) {
        int64_t middle = high - (high - low) / 2, offset = -1, found_ms = -1;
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
    struct sti_list_offsets_row *row = o->call->rows[o->next];

    row->status = status;
    row->offset = offset;
    row->found_ms = found_ms;

    if (has_epochs(row)) {
        row->leader_epoch = offset < 0 ? -1 : o->read.last_epoch;
    }

    broker_partition_unref(o->part);
    o->part = NULL;
}

static void search_read_done(struct sti_storage_read *op, int status, const struct sti_err *err);

/* Return a reference to the log, or fail the lookup and return NULL. On a disk that hangs, each
 * retry of a client would take one more shared thread. */
static struct broker_log *log_for_lookup(struct broker_partition *part,
                                         struct sti_list_offsets_row *row)
{
    int rc = broker_disk_check_usable(broker_partition_disk(part), &row->err);
    if (rc != STI_OK) {
        row->status = rc;
        return NULL;
    }

    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        partition_not_open(part, row);
    }
    return log;
}

/* Start a search. If o->part is NULL afterwards, the row has its result. */
static void search_begin(struct broker_list_offsets *o, struct broker_partition *part,
                         struct sti_list_offsets_row *row, int64_t end)
{
    struct broker_log *log = log_for_lookup(part, row);
    if (log == NULL) {
        return;
    }

    broker_partition_ref(part);
    o->part = part;
    o->searched = true;
    o->located = false;
    o->timestamp_ms = o->resume_offset >= 0 ? o->resume_ms : row->timestamp_ms;

    int rc = STI_OK;
    if (o->timestamp_ms < 0) {
        rc = find_max_timestamp(o, log, end, &row->err);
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
    if (atomic_exchange(&o->read_step, 1) == 1) {
        host->post(host->ctx, &o->turn.task);
    }
}

/* Read the next batch that may have the record from the remote log.
 * @return as broker_remote_read; STI_E_END if the search must continue in the local log */
static int search_remote(struct broker_list_offsets *o, int64_t local_start, struct sti_err *err)
{
    struct broker_remote_read remote = {
        .client_key = o->turn.client_key, .searches = true, .timestamp_ms = o->timestamp_ms};

    o->located = false;
    int rc =
        broker_remote_find_time(o->part, o->turn.client_key, o->timestamp_ms, &o->read.offset, err);
    return rc != STI_OK                    ? rc
           : o->read.offset >= local_start ? STI_E_END
                                           : broker_remote_read(o->part, &o->read, &remote, err);
}

/* Move the search to the first local batch that may have the record.
 * @return STI_OK; STI_E_NOT_FOUND; STI_E_OFFSET_OUT_OF_RANGE (the records that were skipped have
 * just been deleted); an error of storage's `offset_for_time` */
static int search_locate(struct broker_list_offsets *o, struct sti_err *err)
{
    const struct sti_storage *vt = o->log->vt;
    int64_t offset = -1, found_ms;
    int rc = vt->offset_for_time(o->log->store, o->timestamp_ms, &offset, &found_ms, err);

    struct sti_storage_state state = broker_log_state(o->log);
    if (broker_has_remote(o->part) && state.log_start > o->read.offset) {
        return STI_E_OFFSET_OUT_OF_RANGE;
    }

    o->located = true;
    o->read.offset = MAX(o->read.offset, offset);
    return rc == STI_OK && o->read.offset >= o->read.end_offset ? STI_E_NOT_FOUND : rc;
}

/* Start to read one batch.
 * @return false if search_read_done will run; otherwise the read has ended with *status */
static bool search_start_read(struct broker_list_offsets *o, int *status, struct sti_err *err)
{
    const struct sti_storage *vt = o->log->vt;
    struct sti_storage_state state = broker_log_state(o->log);
    bool tiered = broker_has_remote(o->part);

    o->read.offset = MAX(o->read.offset, tiered ? broker_log_start(o->part) : state.log_start);
    if (o->read.offset < state.log_start &&
        (*status = search_remote(o, state.log_start, err)) != STI_E_END) {
        return true;
    }

    *status = o->located ? STI_OK : search_locate(o, err);
    if (*status == STI_E_NOT_FOUND) { /* consumers may not read any such record yet */
        *status = STI_OK;
        return true;
    }

    return *status != STI_OK || (*status = vt->read(o->log->store, &o->read)) != STI_OK;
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
        return true;
    }

    sti_err_clear(&err);
    if (search_start_read(o, &status, &err)) {
        search_read_done(&o->read, status, &err);
    }
    return atomic_exchange(&o->read_step, 1) == 1;
}

/* Leave a search that needs a load from the object store. Its row keeps the state for the next
 * pass. */
static void search_defer(struct broker_list_offsets *o, struct sti_list_offsets_row *row)
{
    if (o->is_last_pass) {
        sti_err_set(&row->err, STI_E_UNAVAILABLE, "%s-%d is still being read from the object store",
                    o->part->topic, o->part->index);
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
    int rc = sti_batch_check(read->slices, read->slice_count, 0, read->bytes, &header, err);

    *next_offset = sti_batch_last_offset(&header) + 1;
    if (rc == STI_OK && (header.max_timestamp < timestamp_ms ||
                         (!markers && (header.attributes & STI_BATCH_CONTROL) != 0))) {
        return STI_E_END;
    }
    if (rc == STI_OK) {
        rc = sti_batch_check(read->slices, read->slice_count, STI_CHECK_CRC, read->bytes, &header,
                             err);
    }

    if (rc == STI_OK && o->turns == &o->broker->fair_queues.large) {
        rc = sti_batch_iter_init_slices(&iter, read->slices, read->slice_count,
                                        STI_BATCH_INFLATED_MAX, err);
    } else if (rc == STI_OK) {
        rc = sti_batch_iter_init_slices(&iter, read->slices, read->slice_count, STI_BATCH_SMALL_MAX,
                                        err);
        rc = rc == STI_E_MESSAGE_TOO_LARGE ? FOUND_LARGE : rc;
    }

    while (rc == STI_OK && (rc = sti_batch_iter_next(&iter, record, err)) == STI_OK &&
           (record->offset < read->offset || record->timestamp < timestamp_ms)) {
    }

    sti_batch_iter_fini(&iter);
    return rc >= STI_OK || rc == STI_E_END || rc == STI_E_NO_MEMORY ? rc : STI_E_DATA_LOSS;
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
    struct sti_list_offsets_row *row = o->call->rows[o->next];
    struct sti_record record = {.offset = -1};
    struct sti_err cause;
    int64_t next = 0;

    o->searched = true;
    o->large = false;

    if (o->log == NULL) { /* the log was closed between two reads */
        partition_not_open(o->part, row);
        search_end(o, row->status, -1, -1);
        return;
    }

    bool skipped = o->read_status != STI_OK && search_skip_deleted(o);
    broker_log_put(o->log);
    o->log = NULL;

    if (skipped || o->read_status == STI_E_WOULD_BLOCK) {
        return;
    }

    if (o->read_status != STI_OK) {
        row->err = o->read_err;
        if (row->err.msg[0] == '\0') {
            sti_err_set(&row->err, o->read_status, "%s-%d: offset %lld: %s", o->part->topic,
                        o->part->index, (long long)o->read.offset, sti_status_text(o->read_status));
        }
        search_end(o, o->read_status, -1, -1);
        return;
    }

    int rc = o->read.bytes == 0 ? STI_E_END
                                : batch_find(o, row->timestamp_ms < 0, &record, &next, &cause);

    for (uint32_t i = 0; i < o->read.slice_count; i++) {
        sti_slice_release(&o->slices[i]);
    }

    if (rc == FOUND_LARGE) {
        o->large = true;
    } else if (rc == STI_OK) {
        search_end(o, STI_OK, record.offset, record.timestamp);
    } else if (rc != STI_E_END) {
        sti_err_set(&row->err, rc, "%s-%d: the batch at offset %lld cannot be read: %.120s",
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
static bool search_continues(struct broker_list_offsets *o, struct sti_list_offsets_row *row)
{
    int rc = broker_request_check_alive(o->broker, o->call->request);
    if (rc != STI_OK) {
        sti_err_set(&row->err, rc, "%s-%d: no record at or after %lld ms up to offset %lld",
                    o->part->topic, o->part->index, (long long)row->timestamp_ms,
                    (long long)o->read.offset);
        search_end(o, rc, -1, -1);
    }
    return rc == STI_OK;
}

/* ---- rows ---------------------------------------------------------------------------------- */

static void fetch_result_clear(struct sti_list_offsets_row *row)
{
    row->status = STI_OK;
    row->offset = -1;
    row->found_ms = -1;
    row->leader_epoch = -1;
    sti_err_clear(&row->err);
    row->retry_after_ms = 0;
}

/* Authorize a row and return its partition, with a reference. Returns NULL if the row fails. */
static struct broker_partition *authorized_partition(struct broker_list_offsets *o,
                                                     struct sti_list_offsets_row *row)
{
    struct broker_partition *part = NULL;
    int64_t before = row->offset;

    fetch_result_clear(row);
    row->offset = o->deletes ? before : -1; /* for a deletion the offset is an input */

    /* A wait repeats this function, but not the check. */
    const struct sti_request *request =
        o->authorized <= o->next ? o->call->request : &broker_internal_request;
    const char *topic = row->topic;
    char name[STI_TOPIC_NAME_MAX + 1];
    int operation = o->uploads ? STI_OP_ALTER : o->deletes ? STI_OP_DELETE : STI_OP_DESCRIBE;
    const char *action = o->uploads ? "upload records" : o->deletes ? "delete records" : NULL;
    row->status = broker_authorize_partition(o->broker, request, operation, action, &topic,
                                             row->topic_id, name, &row->err);
    o->authorized = MAX(o->authorized, o->next + 1);

    if (row->status == STI_OK && o->deletes) {
        row->status = broker_topic_check_not_reserved(topic, &row->err);
    }
    if (row->status == STI_OK) {
        row->status =
            broker_lookup(o->broker, topic, row->topic_id, row->partition, &part, &row->err);
    }

    if (row->status == STI_E_NOT_LEADER) {
        int32_t leader;
        row->status = broker_not_leader_error(o->broker, topic, row->partition, &leader,
                                              &row->leader_epoch, &row->err);
    }

    return part;
}

/* True unless the row asks for the log start offset or the end of an epoch. */
static bool needs_watermark(const struct broker_list_offsets *o,
                            const struct sti_list_offsets_row *row)
{
    return o->deletes ||
           (row->timestamp_ms != STI_OFFSET_EARLIEST && !asks_for(row, STI_OFFSET_EPOCH_END));
}

/* Return the offset at which the log ends for a row; -1 while its transactions are not loaded. */
static int64_t partition_end(const struct broker_list_offsets *o, struct broker_partition *part,
                             const struct sti_list_offsets_row *row)
{
    return o->deletes ? broker_deletable_end(part)
           : has_flag(row, STI_OFFSETS_COMMITTED) && broker_is_isolated(part) &&
                   needs_watermark(o, row)
               ? broker_stable_offset_load(part)
               : broker_high_watermark(part);
}

/* Find the end of an epoch, or else the epoch of the batch at the row's offset. Both read
 * headers. */
static void partition_read_epoch(struct broker_partition *part, struct sti_list_offsets_row *row)
{
    struct sti_batch_header header = {.leader_epoch = -1}; /* stays so if it was just deleted */
    struct broker_log *log = log_for_lookup(part, row);
    if (log == NULL) {
        return;
    }

    if (row->timestamp_ms == STI_OFFSET_EPOCH_END) {
        row->status = broker_epochs_find_end(part, log, row->ended_epoch, &row->offset,
                                             &row->leader_epoch, &row->err);
    } else {
        (void)broker_read_header(log, row->offset, &header, NULL);
        row->leader_epoch = header.leader_epoch;
    }
    broker_log_put(log);
}

/* Charge a row that may move the start of a log to the produce quota. The end of the log is no test
 * for that, because it can grow before the deletion runs.
 * @return STI_OK, STI_E_THROTTLED */
static int deletion_charge(struct broker_list_offsets *o, struct sti_list_offsets_row *row)
{
    struct quota *quota = &o->broker->limits->quota;
    const struct sti_request *request = o->call->request;
    struct quota_refusal refusal;
    uint64_t now_us = sti_now_us(o->broker->host);

    if (request == &broker_internal_request || !quota_active(quota, QUOTA_PRODUCE_BYTES)) {
        return STI_OK;
    }

    if (quota_is_overdrawn(quota, request, QUOTA_PRODUCE_BYTES, now_us, &refusal)) {
        row->retry_after_ms = refusal.retry_after_ms - QUOTA_GRACE_MS;
        return broker_quota_refused(request, &refusal, &row->err);
    }

    quota_charge(quota, request, QUOTA_PRODUCE_BYTES, DELETION_BYTES, now_us);
    return STI_OK;
}

/* Process a row. It has its result afterwards, unless o->part is set for a search or deletion. */
static void partition_process(struct broker_list_offsets *o, struct broker_partition *part,
                              struct sti_list_offsets_row *row)
{
    struct broker_partition_snapshot snapshot;

    row->status = broker_partition_check_serving(part, has_epochs(row) ? row->known_epoch : -1,
                                                 &snapshot, &row->err);
    row->leader_epoch = snapshot.leader_epoch;

    if (row->status != STI_OK) {
        return;
    }

    int64_t end = partition_end(o, part, row);
    if (end < 0 && snapshot.isr_count <= 1 &&
        (row->status = broker_stable_check(part, &row->err)) != STI_OK) {
        return;
    }

    if (snapshot.readable && needs_watermark(o, row) && (!snapshot.high_known || end < 0)) {
        row->status =
            sti_err_set(&row->err, STI_E_UNAVAILABLE,
                        "%s-%d: the new leader does not know the high watermark yet; try again",
                        part->topic, part->index);
    } else if (o->deletes) {
        bool deleted = row->offset >= 0 && row->offset <= snapshot.log_start;
        if (deleted || o->next < o->visited || (row->status = deletion_charge(o, row)) == STI_OK) {
            broker_partition_ref(part);
            o->part = part;
        }
    } else if (row->timestamp_ms != STI_OFFSET_LATEST && broker_start_is_unknown(part)) {
        row->status = broker_start_unknown_error(part, &row->err);
    } else if (is_search(row)) {
        search_begin(o, part, row, end);
    } else if (asks_for(row, STI_OFFSET_EPOCH_END)) {
        partition_read_epoch(part, row);
    } else if (row->timestamp_ms == STI_OFFSET_LATEST || row->timestamp_ms == STI_OFFSET_EARLIEST) {
        if (snapshot.readable) {
            bool latest = row->timestamp_ms == STI_OFFSET_LATEST;
            row->offset = latest ? end : snapshot.log_start;
            if (!latest && has_epochs(row) && row->offset < snapshot.written_end) {
                partition_read_epoch(part, row);
            }
        } else {
            partition_not_open(part, row);
        }
    } else {
        row->status = sti_err_set(&row->err, STI_E_INVALID_ARGUMENT,
                                  "timestamp %lld: expected -1 (end), -2 (start) or a time",
                                  (long long)row->timestamp_ms);
    }
}

/* Store the result of a deletion in the current row, and continue the request. The row is repeated
 * until the other replicas have deleted the records too. */
static void deletion_done(struct broker_deletion *deletion, int status, const struct sti_err *err)
{
    struct broker_list_offsets *o =
        STI_CONTAINER_OF(deletion, struct broker_list_offsets, deletion);
    struct sti_list_offsets_row *row = o->call->rows[o->next];

    row->status = status;
    row->offset = deletion->offset;

    if (status != STI_OK) {
        row->err = *err;
    }

    o->part = NULL;
    turn_leave(o->turns, o->turn.client_key);

    if (status == STI_E_NOT_ENOUGH_REPLICAS && broker_await_pause(&o->await)) {
        return;
    }

    /* Each row has the full time. */
    broker_await_init(&o->await, o->broker, o->call->request, o->await.resume);
    o->deleted = true;
    turn_enter(o);
}

/* Start the current row. Returns false if it waits for its partition; `o` must then not be used. */
static bool partition_begin(struct broker_list_offsets *o, struct sti_list_offsets_row *row)
{
    struct fair_queue *turns = o->turns;
    uint64_t owner = o->turn.client_key;
    struct broker_partition *part = authorized_partition(o, row);

    bool waits = part != NULL && broker_await_partition(&o->await, part, needs_watermark(o, row));
    if (part != NULL && !waits && partition_end(o, part, row) < 0 &&
        broker_partition_snapshot(part).readable && broker_stable_check(part, NULL) == STI_OK) {
        waits = broker_await_pause(&o->await);
    }
    if (part != NULL && !waits) {
        partition_process(o, part, row);
    }
    if (part != NULL) {
        broker_partition_unref(part);
    }

    if (waits) {
        turn_leave(turns, owner);
    }
    return !waits;
}

/* True if a row waits for a load, or for the commit of its upload or deletion. */
static bool is_unfinished(const struct broker_list_offsets *o,
                          const struct sti_list_offsets_row *row)
{
    return row->status == (o->deletes ? STI_E_TIMED_OUT : STI_E_WOULD_BLOCK);
}

/* Continue the current row. Returns false if it has to wait; a callback then continues it. */
static bool partition_continue(struct broker_list_offsets *o)
{
    struct sti_list_offsets_row *row = o->call->rows[o->next];
    if (o->part != NULL && !o->searched) { /* a batch was read */
        search_batch(o);
    } else if (o->part == NULL && !o->deleted && !partition_begin(o, row)) {
        return false;
    }

    o->deleted = false;
    if (o->deletes && o->part != NULL) {
        o->deletion = (struct broker_deletion){
            .offset = row->offset, .uploads = o->uploads, .done = deletion_done};
        broker_records_delete(o->part, &o->deletion);
        return false;
    }

    while (o->part != NULL && search_continues(o, row)) {
        if (turn_yield(o) || !search_read(o)) {
            return false;
        }

        search_batch(o);
        if (o->part != NULL && o->read_status == STI_E_WOULD_BLOCK) {
            search_defer(o, row);
        }
        if (o->read_status == STI_OK &&
            broker_await_has_paused(&o->await)) { /* each load has the full time */
            broker_await_init(&o->await, o->broker, o->call->request, o->await.resume);
        }
    }

    if (is_unfinished(o, row)) {
        o->unfinished = o->deletes;
    } else if (row->status != STI_OK) {
        row->offset = -1;
    }

    if (row->status == STI_E_UNAVAILABLE) {
        row->retry_after_ms = BROKER_RETRY_AFTER_MS;
    }
    return true;
}

/* ---- the call ------------------------------------------------------------------------------ */

/* Fail the remaining rows, because the client has disconnected or the deadline has passed. */
static void fail_remaining_partitions(struct broker_list_offsets *o, int status)
{
    for (; o->next < o->call->row_count; o->next++) {
        struct sti_list_offsets_row *row = o->call->rows[o->next];
        if (o->next < o->visited && !o->in_partition && (o->deletes || !is_unfinished(o, row))) {
            continue; /* the row has its result, or says how far it has come */
        }

        o->in_partition = false;
        fetch_result_clear(row);
        row->status =
            sti_err_set(&row->err, status, "%.80s-%d: %s", row->topic, row->partition,
                        status == STI_E_CANCELLED ? "the client has disconnected" : "timed out");
    }
}

/* Repeat the unfinished rows after a pause. Returns true if so; `o` must then not be used. */
static bool repeat_unfinished(struct broker_list_offsets *o)
{
    struct fair_queue *turns = o->turns;
    uint64_t owner = o->turn.client_key;
    bool unfinished = o->unfinished;

    o->unfinished = false;
    o->next = 0;
    o->await.due_us = o->wait_due_us;
    o->await.pause_us = WAIT_PAUSE_US;

    if (unfinished && broker_await_pause(&o->await)) {
        turn_leave(turns, owner);
        return true;
    }

    for (uint32_t i = 0; i < o->call->row_count; i++) {
        o->call->rows[i]->offset =
            is_unfinished(o, o->call->rows[i]) ? -1 : o->call->rows[i]->offset;
    }
    return false;
}

/* Repeat the searches that wait for loads, and go on with the other rows. When the time is over, a
 * last pass fails them. Returns true if the request continues; `o` must then not be used. */
static bool repeat_loading(struct broker_list_offsets *o)
{
    struct fair_queue *turns = o->turns;
    uint64_t owner = o->turn.client_key;

    if (o->loading == 0) {
        return false;
    }

    o->loading = o->next = 0;
    bool waits = broker_await_pause(&o->await);
    turn_leave(turns, owner);

    if (!waits) {
        o->is_last_pass = true;
        turn_enter(o);
    }
    return true;
}

static void offsets_continue(struct broker_list_offsets *o)
{
    struct sti_list_offsets *call = o->call;

    o->turn_ends_us = sti_now_us(o->broker->host) + FAIR_SLICE_US;
    for (; o->next < call->row_count && o->loading < LOADING_PARTITIONS_MAX; o->next++) {
        const struct sti_list_offsets_row *row = call->rows[o->next];
        bool repeats = o->next < o->visited;
        if (repeats && !o->in_partition && !is_unfinished(o, row)) {
            continue;
        }

        int rc = o->part == NULL && !o->deleted
                     ? broker_request_check_alive(o->broker, call->request)
                     : STI_OK;
        if (rc != STI_OK) {
            fail_remaining_partitions(o, rc);
            break;
        }

        if (!o->in_partition) {
            o->resume_offset = repeats ? row->offset : -1;
            o->resume_ms = repeats ? row->found_ms : -1;
        }

        o->in_partition = true;
        if ((o->part == NULL && turn_yield(o)) || !partition_continue(o)) {
            return;
        }

        o->in_partition = false;
        o->visited = MAX(o->visited, o->next + 1);
    }

    if (o->deletes ? repeat_unfinished(o) : repeat_loading(o)) {
        return;
    }

    turn_leave(o->turns, o->turn.client_key);
    free(o);
    call->done(call);
}

static void offsets_run(struct sti_task *task)
{
    struct broker_list_offsets *o = STI_CONTAINER_OF(task, struct broker_list_offsets, turn.task);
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
    turn_enter(STI_CONTAINER_OF(await, struct broker_list_offsets, await));
}

/* Return the queue of a request, or NULL if it is quick. */
static struct fair_queue *turns_of(struct broker *broker, const struct sti_list_offsets *call,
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
        struct sti_list_offsets_row *row = call->rows[i];
        fetch_result_clear(row);
        row->status = sti_err_set(&row->err, STI_E_THROTTLED, "%.80s-%d: %s", row->topic,
                                  row->partition, reason->msg);
        row->err.traits |= reason->traits & STI_TRAIT_OVER_QUOTA;
        row->retry_after_ms = retry_after_ms;
    }
    call->done(call);
}

/* @param authorized  the number of rows that need no authorization */
static void offsets_start(struct broker *broker, struct sti_list_offsets *call,
                          enum request_kind kind, uint32_t authorized)
{
    struct broker_list_offsets *o = xcalloc(1, sizeof *o);
    o->turn.task.run = offsets_run;
    o->turn.client_key = client_key_of(call->request);
    o->broker = broker;
    o->call = call;
    o->authorized = authorized;
    o->deletes = kind != LISTS;
    o->uploads = kind == UPLOADS;
    o->turns = turns_of(broker, call, o->deletes);
    broker_await_init(&o->await, broker, call->request, offsets_resume);
    o->wait_due_us = o->await.due_us;
    turn_enter(o);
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
