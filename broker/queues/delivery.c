/* delivery.c -- takes a call from its acknowledgements to its response.
 *
 *     wait for the writes -> choose partitions -> read -> lock and respond
 *                                ^      | none        | nothing to lock
 *                                +-- wait <-----------+
 *
 * A read reserves nothing. When it has ended, the call locks what is still available in its
 * batches. Most reads end at once. While one waits for the disk or the object store, other workers
 * leave its partitions alone, because they would read the same batches. They do so for at most
 * EXCLUSIVE_READ_US. A partition that makes no progress pauses, so that it does not delay the
 * others of its session.
 */
#include <string.h>

#include "broker/queues/internal.h"
#include "broker/requests/fetch.h"
#include "lib/base/xalloc.h"

enum {
    RESULTS_MAX = 32, /* partitions in one response */
    VISITS_MAX = 128, /* session partitions that one task visits */
    READ_BYTES_MIN = 4096,
    RECORD_BYTES_GUESS = 1024, /* before the first read of a partition */
    SKIP_BYTES = 256 << 10,    /* the size of a read behind batches without deliveries */
    SPREAD = 8, /* available records may lie this far apart, on average, in one read */
    EXCLUSIVE_READ_US = 50000,
    LOAD_WAIT_MS = 100,      /* the longest wait of a read for the object store */
    PAUSE_US = 100000,       /* of a session partition, after an error or a read without progress */
    SEARCH_EXTRA_US = 100000 /* a call may search for records this long after max_wait_ms */
};

/* One partition of a read. */
struct result {
    struct sti_fetch_row data;
    struct queue_session_part *session_part;
    struct buffer locks; /* of struct sti_queue_lock */
    struct sti_task return_task;
    bool returned; /* belongs to the user of the session */
};

struct queue_read {
    struct sti_queue_session *session;
    struct sti_fetch fetch;
    struct sti_task task;
    _Atomic bool passed; /* the second of read_start and fetch_done to set it continues */
    size_t charged;
    uint32_t count;
    struct result *results[RESULTS_MAX];
    struct sti_fetch_row *rows[RESULTS_MAX]; /* of the fetch, and later of the response */
    struct sti_queue_delivery deliveries[RESULTS_MAX];
};

/* The bytes of a fetch result that its response keeps, as runs of adjacent batches. */
struct byte_ranges {
    uint32_t count;
    uint32_t slice_count; /* that they need */
    struct {
        uint64_t pos, end;
    } of[STI_FETCH_SLICES_MAX];
};

/* A session has one read of a bounded size, so its memory is never refused. */
static void read_charge(struct queue_read *read, size_t bytes)
{
    read->charged += bytes;
    pool_force(read->session->client->account, bytes);
}

void queue_read_free(struct sti_queue_session *session)
{
    struct queue_read *read = session->read;
    if (read != NULL) {
        for (uint32_t i = 0; i < read->count; i++) {
            free(read->results[i]->locks.data);
            free(read->results[i]);
        }
        pool_give(session->client->account, read->charged);
        free(read);
        session->read = NULL;
    }
}

static void respond(struct sti_queue_session *session)
{
    struct broker_queues *queues = session->group->broker->queues;
    struct sti_queue_call *call = session->call;
    STI_ASSERT(session->acks_waiting == 0 && !session->is_reading);

    free(session->pending_acks);
    session->pending_acks = NULL;
    session->call = NULL;
    call->lock_ms = session->group->config.lock_ms;

    pthread_mutex_lock(&queues->calls_mu);
    queue_call_state(call)->session = NULL;
    pthread_mutex_unlock(&queues->calls_mu);
    call->done(call);
}

/* True if the call must end without records. */
static bool is_cancelled(const struct sti_queue_session *session)
{
    return atomic_load(&queue_call_state(session->call)->cancelled) ||
           queue_is_draining(session->group) ||
           broker_request_status_at(session->call->request, 0) == STI_E_CANCELLED;
}

/* ---- locking --------------------------------------------------------------------------------- */

/* Decode the header at a position in the slices of a fetch result. Returns false if there is no
 * whole batch. */
static bool header_at(const struct sti_fetch_row *data, uint64_t pos,
                      struct sti_batch_header *header)
{
    uint8_t bytes[STI_BATCH_HEADER_LEN];
    uint64_t len = 0, skip = pos;
    for (uint32_t i = 0; i < data->slice_count && len < sizeof bytes; i++) {
        const struct sti_slice *slice = &data->slices[i];
        if (skip < slice->len) {
            uint64_t part = MIN(slice->len - skip, sizeof bytes - len);
            memcpy(bytes + len, slice->data + skip, part);
            len += part;
        }
        skip -= MIN(skip, slice->len);
    }

    return len == sizeof bytes && sti_batch_header_decode(bytes, len, header, NULL) == STI_OK &&
           header->total_len <= data->bytes - pos;
}

/* The number of slices of a fetch result that begin at `pos` or later, and before `end`. */
static uint32_t slices_between(const struct sti_fetch_row *data, uint64_t pos, uint64_t end)
{
    uint32_t count = 0;
    uint64_t base = 0;
    for (uint32_t i = 0; i < data->slice_count && base < end; base += data->slices[i++].len) {
        count += base >= pos ? 1 : 0;
    }
    return count;
}

/* Reduce the slices of a fetch result to the given byte ranges. */
static void trim_to_ranges(struct sti_fetch_row *data, const struct byte_ranges *byte_ranges)
{
    struct sti_slice kept[STI_FETCH_SLICES_MAX];
    uint32_t count = 0;
    uint64_t base = 0;

    data->bytes = 0;
    for (struct sti_slice *slice = data->slices; slice < data->slices + data->slice_count;
         slice++) {
        for (uint32_t i = 0; i < byte_ranges->count; i++) {
            uint64_t pos = MAX(byte_ranges->of[i].pos, base),
                     end = MIN(byte_ranges->of[i].end, base + slice->len);
            if (pos < end) {
                STI_ASSERT(count < STI_FETCH_SLICES_MAX);

                /* Several ranges can lie in one slice, so each piece gets its own reference. */
                sti_slice_ref(slice);
                kept[count] = *slice;
                kept[count].data += pos - base;
                kept[count].file_pos += pos - base;
                kept[count++].len = end - pos;
                data->bytes += end - pos;
            }
        }

        base += slice->len;
        sti_slice_release(slice);
    }

    memcpy(data->slices, kept, count * sizeof *kept);
    data->slice_count = count;
    sti_fetch_release_aborted(data);
}

/* Lock records of a batch. Returns false if there are none. */
static bool lock_batch(struct result *result, const struct sti_batch_header *header,
                       struct queue_demand *demand)
{
    struct queue_partition *queue = result->session_part->queue;
    const struct queue_group *group = queue->group;
    struct queue_records *records = &queue->active_state->records;
    int64_t last = sti_batch_last_offset(header);
    int64_t fresh =
        MIN(last + 1 - records->end, (int64_t)queue_records_room(records, &group->config));

    fresh = demand->exact ? MIN(fresh, (int64_t)demand->wanted) : fresh;
    while (fresh > 0 && queue_reserve(queue, result->session_part->session->client->account,
                                      (uint64_t)fresh, NULL) != STI_OK) {
        fresh /= 2; /* a client that is short of memory gets fewer records */
    }

    return queue_records_lock(records, header->base_offset, last, demand, &group->config,
                              group->now_us, &result->locks) > 0;
}

/* Lock the records of a fetch result, and finish its markers, aborted batches and batches without
 * records. Markers do not end a run, or each small transaction would take one of the few slices of
 * the fetch result. */
static void lock_fetched(struct result *result, struct queue_demand *demand,
                         struct byte_ranges *byte_ranges)
{
    struct queue_partition *queue = result->session_part->queue;
    struct queue_records *records = &queue->active_state->records;
    const struct sti_fetch_row *data = &result->data;
    struct sti_batch_header header;
    uint64_t markers_end = 0; /* from the last run to this position, there are only markers */
    size_t aborted_count;
    const struct sti_aborted *aborted = sti_fetch_aborted(data, &aborted_count);

    for (uint64_t pos = 0; header_at(data, pos, &header); pos += header.total_len) {
        int64_t end = records->end;
        uint64_t next = pos + header.total_len;
        bool adjoins = byte_ranges->count > 0 && markers_end == pos;
        uint32_t slice_count =
            byte_ranges->slice_count +
            (adjoins ? slices_between(data, byte_ranges->of[byte_ranges->count - 1].end, next)
                     : 1 + slices_between(data, pos + 1, next));

        if (adjoins && header.record_count > 0 && (header.attributes & STI_BATCH_CONTROL) != 0) {
            markers_end = next;
        }

        if (header.record_count == 0 || !sti_batch_is_visible(&header, aborted, aborted_count)) {
            if (queue_records_skip(records, header.base_offset, sti_batch_last_offset(&header)) >
                0) {
                queue_changed(queue);
            }
        } else if (demand->wanted == 0 || slice_count > STI_FETCH_SLICES_MAX) {
            break;
        } else if (lock_batch(result, &header, demand)) {
            if (!adjoins) {
                byte_ranges->of[byte_ranges->count++].pos = pos;
            }
            byte_ranges->of[byte_ranges->count - 1].end = markers_end = next;
            byte_ranges->slice_count = slice_count;
            queue->record_bytes =
                (uint16_t)MIN(header.total_len / (uint64_t)header.record_count + 1, UINT16_MAX);
        }
        queue->last_epoch = records->end > end ? header.leader_epoch : queue->last_epoch;
    }
}

/* Turn a fetch result into a part of the response.
 * @return true if another read of its partition would begin at another offset */
static bool result_finish(struct result *result, struct queue_demand *demand)
{
    struct queue_partition *queue = result->session_part->queue;
    struct sti_fetch_row *data = &result->data;
    struct byte_ranges byte_ranges = {0};
    struct queue_view view;

    if (queue->active_state != NULL &&
        queue->active_state->reading == result->session_part->session) {
        queue->active_state->reading = NULL;
        queue->active_state->reading_until_us = 0;
    }

    /* The queue may have been unloaded, or the leader may have changed, during the read. Then no
     * record is locked, and the result is trimmed to nothing. */
    bool is_valid = queue_activate(queue, &view) == STI_OK && queue->phase == QUEUE_READY &&
                    data->current_leader_epoch == queue->leader_epoch;
    if (is_valid && data->status == STI_OK) {
        lock_fetched(result, demand, &byte_ranges);
    }

    trim_to_ranges(data, &byte_ranges);
    sti_metric_add(queue->group->broker->metrics.fetch_bytes, data->bytes);
    (void)__atomic_fetch_add(&broker_partition_counts(queue->part)->fetched, data->bytes,
                             __ATOMIC_RELAXED);

    /* This is no error for the client: queue_refresh follows the log start offset. */
    if (data->status == STI_E_OFFSET_OUT_OF_RANGE) {
        data->status = STI_OK;
    }

    /* Refresh the view: lock_fetched may have skipped records without delivering any. */
    return byte_ranges.count > 0 || queue_activate(queue, &view) != STI_OK ||
           view.offset != data->offset;
}

/* Put a session partition that is in a response behind the others. After an error it pauses,
 * because clients fetch again at once. The other partitions of the session are served meanwhile. */
static void session_part_end_turn(struct queue_session_part *session_part, int status)
{
    struct sti_queue_session *session = session_part->session;
    if (status != STI_OK && list_is_empty(&session->failed)) {
        session->retry_us = session->group->now_us + PAUSE_US;
    }

    list_remove(&session_part->node);
    list_push_back(status == STI_OK ? &session->ready : &session->failed, &session_part->node);
}

/* Pause a session partition whose records wait for memory, a quota or the object store. */
static void session_part_pause(struct queue_session_part *session_part)
{
    struct sti_queue_session *session = session_part->session;
    session_part_end_turn(session_part, STI_E_WOULD_BLOCK);

    /* Pauses end with max_wait_ms, so the call would try the same session partitions again and
     * again. */
    if (session->group->now_us >= session->due_us) {
        session->fetches = false;
    }
}

/* Lock what a read has found, and respond. Without records and errors, the call continues later. */
static void read_finish(struct queue_read *read)
{
    struct sti_queue_session *session = read->session;
    struct queue_group *group = session->group;
    struct quota *quota = &group->broker->limits->quota;
    struct sti_queue_call *call = session->call;
    bool cancelled = is_cancelled(session), advanced = false;
    struct queue_demand demand = {.holder = session->holder,
                                  .wanted =
                                      cancelled ? 0 : MIN(call->max_records, session->records_max),
                                  .exact = (call->flags & STI_QUEUE_RECORD_LIMIT) != 0 ||
                                           session->records_max < group->config.unfinished_max};
    uint64_t bytes = 0;

    session->is_reading = false;
    for (uint32_t i = 0; i < read->fetch.row_count; i++) {
        struct result *result = STI_CONTAINER_OF(read->rows[i], struct result, data);
        advanced = result_finish(result, &demand) || advanced;

        /* A partition keeps its place if an earlier one may have used up the response. */
        if (!advanced && !cancelled && result->data.status == STI_OK) {
            session_part_pause(result->session_part);
        }
    }

    for (uint32_t i = 0; i < read->count && !cancelled; i++) {
        struct result *result = read->results[i];
        if (result->data.status != STI_OK || result->locks.len > 0) {
            bytes += result->data.bytes;
            read_charge(read, result->locks.capacity);
            read->rows[call->fetched_count] = &result->data;
            read->deliveries[call->fetched_count++] = (struct sti_queue_delivery){
                .locks = (const void *)result->locks.data,
                .lock_count = (uint32_t)(result->locks.len / sizeof(struct sti_queue_lock))};
            session_part_end_turn(result->session_part, result->data.status);
        }
    }

    if (call->fetched_count == 0) {
        queue_read_free(session);
        session->skips = advanced;
        session->fetches = session->fetches && group->now_us < session->due_us + SEARCH_EXTRA_US;
        queue_wake(group, &session->task);
        return;
    }

    if (bytes > 0 && quota_active(quota, QUOTA_FETCH_BYTES)) {
        (void)quota_charge(quota, call->request, QUOTA_FETCH_BYTES, bytes, group->now_us);
    }
    if (demand.acquired > 0) {
        session->locked_us = group->now_us;
        session->delivered = demand.acquired;
    }
    queue_count(group, QUEUE_DELIVERIES, demand.acquired);
    call->fetched = read->rows;
    call->deliveries = read->deliveries;
    respond(session);
}

static void return_run(struct sti_task *task)
{
    struct result *result = STI_CONTAINER_OF(task, struct result, return_task);
    struct queue_partition *queue = result->session_part->queue;

    const struct sti_queue_lock *locks = (const void *)result->locks.data;
    for (size_t i = 0; i < result->locks.len / sizeof *locks && queue->active_state != NULL; i++) {
        queue_records_return(&queue->active_state->records, &locks[i],
                             result->session_part->session->holder);
        queue_wake(queue->group, &queue->task);
    }
}

void broker_queue_return(void *self, struct sti_queue_session *session, uint32_t index)
{
    struct result *result = STI_CONTAINER_OF(session->read->rows[index], struct result, data);
    (void)self;

    if (!result->returned) {
        result->returned = true;
        result->return_task.run = return_run;
        queue_post(session->group, &result->return_task);
    }
}

/* ---- reading --------------------------------------------------------------------------------- */

static void read_run(struct sti_task *task)
{
    struct queue_read *read = STI_CONTAINER_OF(task, struct queue_read, task);
    queue_enter(read->session->group);
    read_finish(read);
}

/* @thread any */
static void fetch_done(struct sti_fetch *fetch)
{
    struct queue_read *read = STI_CONTAINER_OF(fetch, struct queue_read, fetch);
    if (atomic_exchange(&read->passed, true)) {
        queue_post(read->session->group, &read->task);
    }
}

static void read_start(struct queue_read *read)
{
    struct sti_queue_session *session = read->session;
    const struct queue_session_part *last_ready =
        LIST_OBJECT(list_last(&session->ready), struct queue_session_part, node);
    bool others_are_ready =
        read->count == 0 || read->results[read->count - 1]->session_part != last_ready;

    read->task.run = read_run;
    read->fetch =
        (struct sti_fetch){.struct_size = sizeof read->fetch,
                           .flags = STI_FETCH_MEMORY | BROKER_FETCH_NESTED | BROKER_FETCH_POLL,
                           .max_wait_ms = others_are_ready ? 0 : LOAD_WAIT_MS,
                           .request = session->call->request,
                           .rows = read->rows,
                           .row_count = read->fetch.row_count,
                           .max_bytes = session->call->max_bytes,
                           .isolation = STI_READ_COMMITTED,
                           .done = fetch_done};

    /* The fetch may complete before broker_fetch returns. This function and fetch_done both set
     * `passed`, and the second one finishes the read. */
    if (read->fetch.row_count == 0 ||
        broker_fetch(session->group->broker, &read->fetch, NULL) != STI_OK ||
        atomic_exchange(&read->passed, true)) {
        read_finish(read);
        return;
    }

    /* Keep other sessions off these partitions for a while: they would read the same records. */
    session->is_reading = true;
    for (uint32_t i = 0; i < read->fetch.row_count; i++) {
        struct queue_partition *queue =
            STI_CONTAINER_OF(read->rows[i], struct result, data)->session_part->queue;
        queue->active_state->reading = session;
        queue->active_state->reading_until_us = session->group->now_us + EXCLUSIVE_READ_US;
    }
}

/* ---- choosing partitions --------------------------------------------------------------------- */

/* Add a partition to the read of its session. */
static struct sti_fetch_row *result_add(struct queue_session_part *session_part)
{
    struct sti_queue_session *session = session_part->session;
    if (session->read == NULL) {
        session->read = xcalloc(1, sizeof *session->read);
        session->read->session = session;
        read_charge(session->read, sizeof *session->read);
    }

    struct result *result = xcalloc(1, sizeof *result);
    read_charge(session->read, sizeof *result);
    session->read->results[session->read->count++] = result;
    result->session_part = session_part;
    struct sti_fetch_row *data = &result->data;
    data->struct_size = sizeof *data;
    data->topic = ""; /* a refusal must not reveal the name */
    memcpy(data->topic_id, session_part->topic_id, sizeof data->topic_id);
    data->partition = session_part->partition;
    data->leader_epoch = data->last_epoch = -1;
    fetch_result_clear(data);
    return data;
}

/* The bytes to read for `count` records, with a margin. The first batch always comes whole. */
static uint32_t read_size(const struct queue_session_part *session_part, uint32_t count)
{
    uint64_t each = session_part->queue->record_bytes > 0 ? session_part->queue->record_bytes
                                                          : RECORD_BYTES_GUESS;
    uint64_t least = session_part->session->skips ? SKIP_BYTES : READ_BYTES_MIN;
    return (uint32_t)MIN(MAX(2 * each * count, least), UINT32_MAX);
}

/* Describe the queue of a session partition. @return as queue_refresh */
static int session_part_view(struct queue_session_part *session_part, struct queue_view *view)
{
    if (session_part->queue == NULL) {
        session_part->queue = queue_get(session_part->session, "", session_part->topic_id,
                                        session_part->partition, view);
        if (session_part->queue == NULL) {
            return view->err.code;
        }

        session_part->queue->session_part_count++;
        if (session_part->queue->active_state != NULL &&
            session_part->queue->phase == QUEUE_UNLOADED) {
            /* The heartbeat of a new worker may have created the state, and its client may have
             * room. */
            session_part->queue->active_state->runners[QUEUE_LOADS].retry_us = 0;
            queue_set_payer(session_part->queue->active_state, session_part->session->client);
        }
    }

    int rc = queue_activate(session_part->queue, view);
    if (rc != STI_OK && rc != STI_E_NOT_FOUND && session_part->queue->phase == QUEUE_UNLOADED) {
        queue_detach(session_part); /* the next call may find another replica */
    } else if (strcmp(session_part->queue->part->topic,
                      session_part->session->group->dead_letter_topic) == 0) {
        rc = sti_err_set(&view->err, STI_E_PERMISSION_DENIED,
                         "a queue group may not read its own dead-letter topic");
    }

    return rc;
}

static void session_part_wait(struct queue_session_part *session_part,
                              const struct queue_view *view)
{
    list_remove(&session_part->node);
    list_push_back(&session_part->queue->waiters, &session_part->node);

    if (view->limited) {
        queue_count(session_part->queue->group, QUEUE_LIMITED_FETCHES, 1);
        const struct queue_partition *queue = session_part->queue;
        bool has_too_many_failed = queue_records_storable(&queue->active_state->records) <
                                   queue->group->config.unfinished_max;
        queue_warn(queue, "queue_limit_reached",
                   has_too_many_failed
                       ? "workers wait, because too many records have failed: run `streamit group "
                         "retry` or `streamit group discard`"
                       : "workers wait, because share.partition.max.record.locks records are "
                         "unfinished");
    }
}

/* True if the queue has only new records to deliver, and gets no memory for their locks. */
static bool lacks_memory(const struct queue_session_part *session_part)
{
    const struct queue_records *records = &session_part->queue->active_state->records;
    if (records->count == 0 || records->in_state[QUEUE_AVAILABLE] > 0) {
        return false;
    }

    return queue_reserve(session_part->queue, session_part->session->client->account, 1, NULL) !=
           STI_OK;
}

/* Put the first ready session partitions that have records or an error into session->read, until
 * they promise max_records. Attachments that have neither begin to wait for their queues. */
static void choose(struct sti_queue_session *session)
{
    uint32_t wanted = session->call->max_records, visits = 0;
    LIST_FOR_EACH_SAFE (session_part, &session->ready, struct queue_session_part, node) {
        struct queue_view view;
        if (visits++ == VISITS_MAX) {
            return;
        }

        int rc = session_part_view(session_part, &view);
        if (rc == STI_OK && view.count == 0) {
            session_part_wait(session_part, &view);
            continue;
        }

        if (rc == STI_OK && lacks_memory(session_part)) {
            session_part_pause(session_part);
            continue;
        }

        if (rc == STI_OK && view.alone && wanted < session->call->max_records) {
            return; /* it is the first in the next call */
        }

        struct sti_fetch_row *data = result_add(session_part);
        if (rc == STI_OK) {
            data->offset = view.offset;
            data->max_bytes =
                view.alone ? 1 : read_size(session_part, MIN(wanted, SPREAD * view.count));
            wanted -= view.alone ? wanted : MIN(wanted, view.count);
            session->read->rows[session->read->fetch.row_count++] = data;
        } else {
            data->status = rc;
            data->err = view.err;
            data->leader_hint = view.leader_hint;
            data->current_leader_epoch = view.leader_epoch;
        }

        if (wanted == 0 || session->read->count == RESULTS_MAX) {
            return;
        }
    }
}

/* ---- the call -------------------------------------------------------------------------------- */

static void acks_time_out(struct sti_queue_session *session)
{
    for (uint32_t i = 0; i < session->call->row_count; i++) {
        struct queue_pending_ack *pending = &session->pending_acks[i];
        if (list_is_linked(&pending->node)) {
            pending->data->status = sti_err_set(
                &pending->data->err, STI_E_TIMED_OUT,
                "the coordinator of the group has not stored the acknowledgements in time");
            queue_wake(session->group, &pending->queue->task);
            queue_ack_end(pending);
        }
    }
}

void queue_continue(struct sti_queue_session *session)
{
    struct queue_group *group = session->group;
    if (session->call == NULL) {
        return;
    }
    if (session->is_reading) {
        if (is_cancelled(session)) {
            broker_fetch_cancel(group->broker, &session->read->fetch);
        }
        return;
    }
    if (session->acks_waiting > 0) {
        if (group->now_us < session->acks_due_us) {
            queue_timer_set(group, &session->timer, session->acks_due_us);
            return;
        }
        acks_time_out(session);
    }
    /* The permission may have been revoked during the wait. The next call reports that. */
    if (!session->fetches || is_cancelled(session) ||
        !broker_is_authorized(group->broker, session->call->request, STI_OP_READ,
                              STI_RESOURCE_GROUP, group->name)) {
        respond(session);
        return;
    }
    if (group->now_us >= MIN(session->retry_us, session->due_us)) {
        list_move_all(&session->ready, &session->failed);
    }

    choose(session);
    if (session->read != NULL) {
        read_start(session->read);
    } else if (!list_is_empty(&session->ready)) {
        queue_wake(group, &session->task);
    } else if (group->now_us < session->due_us) {
        uint64_t retry_us = list_is_empty(&session->failed) ? BROKER_NEVER : session->retry_us;
        queue_timer_set(group, &session->timer, MIN(retry_us, session->due_us));
    } else {
        respond(session);
    }
}
