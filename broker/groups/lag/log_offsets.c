/* log_offsets.c -- queries the leaders of partitions for offsets and timestamps.
 *
 * A query starts on the strand of a shard. It sends one request to each remote leader, over the
 * peer service "cluster". Each leader, including this node, runs a lookup: it searches timestamps
 * with requests/list_offsets.c, and takes the other offsets from the state of the partition.
 *
 * Fairness. A lookup takes turns as the client that has caused it, and ends when that client no
 * longer waits. The open queries of a client are limited, so that it cannot fill the connection to
 * a leader. A query stays open until the leaders respond, however short the client's deadline is.
 */
#include "broker/cluster/cluster.h"
#include "broker/groups/admission.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/partition/remote/remote.h"
#include "lib/base/xalloc.h"
#include "streamit/engine.h"
#include "streamit/internal/control.pb-c.h"
#include "streamit/minmax.h"

enum {
    TIMEOUT_MS = 2000,
    HIDDEN_MAX = 64,  /* markers and aborted batches that the lag of one partition skips */
    ENTRY_BYTES = 384 /* memory for one entry of a client's query, with lookup and response */
};

/* ---- lookups on the leader ------------------------------------------------------------------ */

/* A lookup of partitions that this node leads. It shares one allocation with its arrays. */
struct lookup {
    struct fair_task fair_task;
    struct sti_request request; /* the owner and the deadline, if there is no client's request */
    struct broker *broker;
    void (*done)(struct lookup *lookup); /* runs on the executor, and frees the lookup */
    void *user;
    struct group_log_offset **entries;
    uint32_t count;
    uint32_t resolved, found; /* how many entries have their response, and how many had a search */
    struct sti_list_offsets list; /* the search for the entries that have a timestamp */
    struct sti_list_offsets_row *searches, **search_pointers;
};

/* Read the header of the batch that holds an offset. @return false if it cannot be read */
static bool header_at(struct broker_partition *part, int64_t offset,
                      struct sti_batch_header *header)
{
    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return false;
    }

    header->total_len = 0;
    int rc = broker_read_header(log, offset, header, NULL);
    broker_log_put(log);
    return rc == STI_OK && header->total_len > 0;
}

/* The first batches from an offset on, up to the first one that every reader gets. */
struct leading {
    uint32_t count;
    struct sti_batch_header headers[HIDDEN_MAX + 1];
};

static int on_leading(void *arg, const struct sti_batch_header *header)
{
    struct leading *leading = arg;
    leading->headers[leading->count++] = *header;
    return leading->count > HIDDEN_MAX ||
           ((header->attributes & STI_BATCH_TRANSACTIONAL) == 0 && header->record_count > 0);
}

/* True if a reader of committed records will never get a record of this batch. */
static bool is_hidden(struct broker_partition *part, const struct sti_batch_header *header)
{
    enum sti_outcome outcome;

    if ((header->attributes & STI_BATCH_CONTROL) != 0 || header->record_count == 0) {
        return true;
    }
    if ((header->attributes & STI_BATCH_TRANSACTIONAL) == 0) {
        return false;
    }

    int rc = broker_transaction_outcome(part, NULL, header->producer_id, header->base_offset, NULL,
                                        &outcome);
    return rc == STI_OK && outcome == STI_OUTCOME_ABORT;
}

/* Read the timestamp of the first record from `offset` on, in the batch that holds that offset.
 * @return STI_OK; STI_E_END (compaction has removed the rest of the batch); another error */
static int record_time_read(struct broker_log *log, int64_t offset, int64_t *time_ms)
{
    struct sti_slice slices[STI_FETCH_SLICES_MAX];
    struct sti_storage_read op = {.struct_size = sizeof op,
                                  .flags = STI_READ_MEMORY,
                                  .offset = offset,
                                  .end_offset = offset + 1,
                                  .max_bytes = 1,
                                  .slices = slices,
                                  .slice_max = STI_FETCH_SLICES_MAX};
    struct sti_batch_iter iter = {.pos = NULL};
    struct sti_record record = {.offset = -1};
    struct sti_err err;

    int rc = sti_storage_read_wait(log->vt->read, log->store, &op, &err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = sti_batch_iter_init_slices(&iter, slices, op.slice_count, STI_BATCH_SMALL_MAX, &err);
    while (rc == STI_OK && record.offset < offset) {
        rc = sti_batch_iter_next(&iter, &record, &err);
    }
    if (rc == STI_OK) {
        *time_ms = record.timestamp;
    }

    sti_batch_iter_fini(&iter);
    for (uint32_t i = 0; i < op.slice_count; i++) {
        sti_slice_release(&slices[i]);
    }
    return rc;
}

/* Set the time of an entry to that of its first unread record in a batch. If the batch is too large
 * or cannot be read, its first timestamp stands in.
 * @return false if the batch has no such record */
static bool find_time(struct broker_log *log, const struct sti_batch_header *header,
                      struct group_log_offset *entry)
{
    bool has_one_time = (header->attributes & STI_BATCH_LOG_APPEND_TIME) != 0;
    bool is_whole = header->record_count == header->last_offset_delta + 1 &&
                    (header->attributes & STI_BATCH_DELETE_HORIZON) == 0;

    /* The base timestamp may be a delete horizon, or any number of a client. */
    entry->time_ms =
        has_one_time ? header->max_timestamp : MIN(header->base_timestamp, header->max_timestamp);
    if (is_whole && (has_one_time || entry->offset <= header->base_offset)) {
        return true;
    }
    if (header->total_len > STI_BATCH_SMALL_MAX) {
        return true;
    }
    return record_time_read(log, MAX(entry->offset, header->base_offset), &entry->time_ms) !=
           STI_E_END;
}

/* Move the offset of an entry to the first batch that a reader gets, and find its time. Otherwise
 * the last marker would be the lag of an idle group forever.
 * @return false if that batch had no unread record; the offset is then after it */
static bool find_unread(struct broker_partition *part, struct group_log_offset *entry)
{
    struct broker_log *log = broker_log_get(part);
    struct leading leading;
    struct sti_err err;
    bool is_done = true;

    entry->time_ms = -1; /* after an error, it is not known */
    if (log == NULL) {
        return true;
    }

    leading.count = 0;
    (void)log->vt->headers(log->store, entry->offset, entry->end, on_leading, &leading, &err);

    for (uint32_t i = 0; i < leading.count && is_done; i++) {
        const struct sti_batch_header *header = &leading.headers[i];
        if (i == HIDDEN_MAX || !is_hidden(part, header)) {
            is_done = find_time(log, header, entry);
            if (is_done) {
                break;
            }
        }
        entry->offset = MIN(sti_batch_last_offset(header) + 1, entry->end);
    }

    broker_log_put(log);
    return is_done;
}

static void set_epoch_end(struct group_log_offset *entry, int64_t end)
{
    entry->epoch_end = end;
    if (entry->commit_epoch >= 0 && end >= 0) {
        entry->from.offset = MIN(entry->from.offset, end);
    }
}

/* Return where a past leader epoch ends in the log of this leader, or a GROUP_EPOCH_END_*. */
static int64_t find_epoch_end(struct broker_partition *part,
                              const struct broker_partition_snapshot *snapshot, int32_t epoch)
{
    const struct broker_disk *disk = broker_partition_disk(part);
    if (disk != NULL && broker_disk_is_down(disk)) {
        return GROUP_EPOCH_END_UNKNOWN;
    }

    if (snapshot->state == BROKER_PART_OPENING) {
        return GROUP_EPOCH_END_LATER;
    }
    if (snapshot->leader_epoch <= epoch && snapshot->state == BROKER_PART_ONLINE) {
        return GROUP_EPOCH_END_LATER; /* the new role has not arrived yet */
    }

    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return GROUP_EPOCH_END_UNKNOWN;
    }

    struct sti_err err;
    int64_t end;
    int32_t found;
    int rc = broker_epochs_find_end(part, log, epoch, &end, &found, &err);
    broker_log_put(log);

    if (rc == STI_E_UNAVAILABLE) {
        return GROUP_EPOCH_END_LATER;
    }
    return rc == STI_OK && end >= 0 ? end : GROUP_EPOCH_END_UNKNOWN;
}

/* Fill in the response of an entry. @param found  the result of its timestamp search, or NULL */
static void resolve_offset(const struct lookup *lookup, struct group_log_offset *entry,
                           const struct sti_list_offsets_row *found)
{
    struct broker *broker = lookup->broker;
    struct broker_partition *part;
    struct sti_err err;
    struct sti_batch_header header;

    if (found == NULL) {
        entry->status = broker_request_check_alive(broker, lookup->list.request);
    } else {
        entry->status = found->status;
    }
    entry->time_ms = -1;
    entry->last_epoch = -1;
    entry->epoch_end = GROUP_EPOCH_END_LATER;

    if (entry->status == STI_OK) {
        entry->status =
            broker_lookup(broker, entry->topic, entry->topic_id, entry->partition, &part, &err);
    }
    if (entry->status != STI_OK) {
        return;
    }

    struct broker_partition_snapshot snapshot;
    entry->status = broker_partition_check_serving(part, -1, &snapshot, &err);
    if (entry->status == STI_OK && entry->commit_epoch >= 0) {
        if (snapshot.state == BROKER_PART_OPENING && !entry->with_time) {
            broker_open_queue_prioritize(part); /* a consumer waits, and not only the lag */
        }
        set_epoch_end(entry, find_epoch_end(part, &snapshot, entry->commit_epoch));
    }
    if (entry->status == STI_OK && (!snapshot.readable || !snapshot.high_known)) {
        entry->status = STI_E_UNAVAILABLE;
    }

    /* The object store may still have the record of such an offset. */
    bool is_below_log = entry->from.offset >= 0 && entry->from.offset < snapshot.log_start;
    if (entry->status == STI_OK && is_below_log && broker_start_is_unknown(part)) {
        entry->status = STI_E_UNAVAILABLE;
    }

    entry->start = snapshot.log_start;
    entry->end = snapshot.high_watermark;
    entry->compacted_end = snapshot.compacted.end;
    entry->tombstone_end = snapshot.compacted.tombstone_end;
    entry->tombstone_ms = snapshot.compacted.tombstone_ms;
    entry->open = broker_oldest_transaction(part);
    int32_t end_epoch = entry->end == snapshot.written_end ? snapshot.last_epoch : -1;
    bool to_end = found != NULL ? found->offset < 0 : entry->from.timestamp_ms == STI_OFFSET_LATEST;

    if (entry->from.offset >= 0) {
        entry->offset = entry->from.offset;
    } else if (to_end) {
        /* A group that starts at the end gets the transactions that are open now. */
        entry->offset = broker_stable_offset_load(part);
    } else if (found != NULL) {
        entry->offset = found->offset;
    } else {
        entry->offset = entry->start;
    }
    if (entry->status == STI_OK && entry->offset < 0) {
        entry->status = STI_E_UNAVAILABLE;
    }

    entry->offset = MAX(entry->offset, entry->start);
    entry->offset = MIN(entry->offset, entry->end);

    /* Only the batch that holds the offset can lack an unread record, so two attempts suffice. */
    bool is_found = entry->status != STI_OK || !entry->with_time;
    for (int i = 0; i < 2 && !is_found && entry->offset < entry->end; i++) {
        is_found = find_unread(part, entry);
    }

    /* With the epoch of the record before the offset, a consumer can detect a truncation. */
    if (entry->offset == entry->end && end_epoch >= 0) {
        entry->last_epoch = end_epoch;
    } else if (entry->status == STI_OK && !entry->with_time && entry->offset > entry->start &&
               header_at(part, entry->offset - 1, &header)) {
        entry->last_epoch = header.leader_epoch;
    }

    broker_partition_unref(part);
}

static bool needs_search(const struct group_log_offset *entry)
{
    return entry->from.offset < 0 && entry->from.timestamp_ms >= 0;
}

static void lookup_searched(struct sti_list_offsets *list)
{
    struct lookup *lookup = list->user;
    fair_queue_enter(&lookup->broker->fair_queues.cpu, &lookup->fair_task);
}

static void lookup_run(struct sti_task *task)
{
    struct lookup *lookup = STI_CONTAINER_OF(task, struct lookup, fair_task.task);
    const struct sti_host *host = lookup->broker->host;
    uint64_t began_us = sti_now_us(host), now = began_us;
    struct quota_timer timer;

    quota_timer_start(&timer, &lookup->broker->limits->quota, lookup->list.request);
    while (now < began_us + FAIR_SLICE_US && lookup->resolved < lookup->count) {
        struct group_log_offset *entry = lookup->entries[lookup->resolved++];
        resolve_offset(lookup, entry,
                       needs_search(entry) ? &lookup->searches[lookup->found++] : NULL);
        now = sti_now_us(host);
    }

    quota_timer_stop(&timer);
    fair_queue_leave(&lookup->broker->fair_queues.cpu, lookup->fair_task.client_key);

    if (lookup->resolved < lookup->count) {
        lookup_searched(&lookup->list);
    } else {
        lookup->done(lookup);
    }
}

/* Allocate a lookup; the caller sets `entries` before lookup_start. @return NULL if memory has run
 * out */
static struct lookup *lookup_new(struct broker *broker, uint32_t count,
                                 void (*done)(struct lookup *lookup))
{
    size_t search = sizeof(struct sti_list_offsets_row) + 2 * sizeof(void *);
    struct lookup *lookup = calloc(1, sizeof *lookup + count * search);
    if (lookup != NULL) {
        lookup->fair_task.task.run = lookup_run;
        lookup->request = broker_internal_request;
        lookup->broker = broker;
        lookup->done = done;
        lookup->count = count;
        lookup->searches = (struct sti_list_offsets_row *)(void *)(lookup + 1);
        lookup->search_pointers =
            (struct sti_list_offsets_row **)(void *)(lookup->searches + count);
        lookup->entries = (struct group_log_offset **)(void *)(lookup->search_pointers + count);
    }
    return lookup;
}

/* @param request  borrowed until the lookup is done */
static void lookup_start(struct lookup *lookup, const struct sti_request *request)
{
    struct sti_err err;
    uint32_t searches = 0;
    for (uint32_t i = 0; i < lookup->count; i++) {
        const struct group_log_offset *entry = lookup->entries[i];
        if (needs_search(entry)) {
            struct sti_list_offsets_row *search = &lookup->searches[searches];
            *search = (struct sti_list_offsets_row){.struct_size = sizeof *search,
                                                    .partition = entry->partition,
                                                    .topic = entry->topic,
                                                    .timestamp_ms = entry->from.timestamp_ms,
                                                    .status = STI_E_UNAVAILABLE};
            memcpy(search->topic_id, entry->topic_id, sizeof search->topic_id);
            lookup->search_pointers[searches++] = search;
        }
    }

    lookup->fair_task.client_key = client_key_of(request);
    lookup->list = (struct sti_list_offsets){.struct_size = sizeof lookup->list,
                                             .row_count = searches,
                                             .request = request,
                                             .rows = lookup->search_pointers,
                                             .done = lookup_searched,
                                             .user = lookup};

    /* No callback comes if the search does not start. Its entries keep STI_E_UNAVAILABLE. */
    if (searches == 0 || broker_search_offsets(lookup->broker, &lookup->list, &err) != STI_OK) {
        lookup_searched(&lookup->list);
    }
}

/* ---- requests from other nodes -------------------------------------------------------------- */

/* The request of another node. The entries borrow their topic names from `image`. */
struct peer_query {
    struct sti_peer_incoming *incoming;
    const struct catalog_image *image;
    char owner[CLIENT_NAME_SIZE];
    struct group_log_offset entries[];
};

static void peer_query_done(struct lookup *lookup)
{
    struct peer_query *peer_query = lookup->user;
    struct broker *broker = lookup->broker;
    Streamit__Internal__PositionsResponse m = STREAMIT__INTERNAL__POSITIONS_RESPONSE__INIT;

    m.rows = catalog_alloc_repeated(lookup->count, sizeof **m.rows);
    m.n_rows =
        m.rows == NULL ? 0 : lookup->count; /* the sender ignores a response without entries */
    for (uint32_t i = 0; i < m.n_rows; i++) {
        const struct group_log_offset *entry = lookup->entries[i];
        streamit__internal__position__init(m.rows[i]);
        m.rows[i]->status = entry->status;
        m.rows[i]->start = entry->start;
        m.rows[i]->end = entry->end;
        m.rows[i]->offset = entry->offset;
        m.rows[i]->time_ms = entry->time_ms;
        m.rows[i]->epoch = (uint32_t)entry->last_epoch + 1u;
        m.rows[i]->epoch_end = entry->epoch_end + 1;
        m.rows[i]->compacted_end = entry->compacted_end;
        m.rows[i]->tombstone_end = entry->tombstone_end;
        m.rows[i]->tombstone_ms = entry->tombstone_ms;
        m.rows[i]->open_ms = entry->open.age_ms;
        m.rows[i]->open_producer_id = entry->open.producer_id;
        m.rows[i]->open_offset = entry->open.offset;
    }

    broker_peer_respond(broker, peer_query->incoming, &m.base);
    free(m.rows);
    catalog_unref(peer_query->image);
    free(peer_query);
    free(lookup);
    sti_work_end(broker->groups->coordinator.pending);
}

void broker_groups_serve_log_offsets(struct broker *broker, struct sti_peer_incoming *incoming)
{
    Streamit__Internal__PositionsRequest *request =
        broker_peer_unpack(&streamit__internal__positions_request__descriptor, incoming->request,
                           incoming->request_count);
    size_t count = request == NULL ? 0 : request->n_rows;
    struct peer_query *peer_query =
        calloc(1, sizeof *peer_query + count * sizeof *peer_query->entries);

    struct lookup *lookup = lookup_new(broker, (uint32_t)count, peer_query_done);
    if (request == NULL || peer_query == NULL || lookup == NULL) {
        free(peer_query);
        free(lookup);
        streamit__internal__positions_request__free_unpacked(request, NULL);
        sti_peer_of(&broker->cluster->peer)->respond(incoming, STI_E_UNAVAILABLE, NULL, NULL, 0);
        return;
    }

    peer_query->incoming = incoming;

    /* The entries borrow their topic names from this image. */
    peer_query->image = catalog_get(broker->catalog);

    for (size_t i = 0; i < count; i++) {
        const Streamit__Internal__PositionOf *from = request->rows[i];

        /* An unknown topic keeps its entry, because results are matched by position. */
        struct group_log_offset *entry = &peer_query->entries[i];
        const struct catalog_topic *topic =
            from->topic_id.len == 16 ? catalog_find_id(peer_query->image, from->topic_id.data)
                                     : NULL;

        *entry = (struct group_log_offset){
            .topic = topic == NULL ? "" : topic->name,
            .partition = from->partition,
            .with_time = from->with_time,
            .commit_epoch = (int32_t)(from->commit_epoch - 1u),
            .from = {.timestamp_ms = from->timestamp_ms, .offset = from->offset}};
        if (topic != NULL) {
            memcpy(entry->topic_id, topic->id, sizeof entry->topic_id);
        }
        lookup->entries[i] = entry;
    }

    uint64_t timeout_ms = request->timeout_ms != 0 ? request->timeout_ms : TIMEOUT_MS;
    (void)snprintf(peer_query->owner, sizeof peer_query->owner, "%s", request->owner);
    streamit__internal__positions_request__free_unpacked(request, NULL);
    lookup->request.principal = peer_query->owner;
    lookup->request.deadline_us = sti_now_us(broker->host) + timeout_ms * 1000u;
    lookup->user = peer_query;
    sti_work_begin(broker->groups->coordinator.pending);
    lookup_start(lookup, &lookup->request);
}

/* ---- queries of this node ------------------------------------------------------------------- */

/* The part of a query that goes to one remote leader. */
struct peer_request {
    struct sti_peer_call call;
    struct group_offset_query *query;
    uint32_t count;
    struct group_log_offset *entries[] __attribute__((counted_by(count)));
};

/* Count one part of a query as complete. The last part posts the query to its strand. If a client
 * waits for it, the query takes a turn of that client, because encoding the response is
 * expensive. */
static void query_part_done(struct group_offset_query *query)
{
    if (atomic_fetch_sub(&query->pending, 1) == 1) {
        coordinator_operation_end(&query->operation, query->request);
    }
}

static void query_done(struct coordinator_operation *op)
{
    struct group_offset_query *query = STI_CONTAINER_OF(op, struct group_offset_query, operation);
    group_charge_end(&query->place);
    state_topic_measure(&op->shard->calls, query->request);
    query->done(query);
}

static void local_lookup_done(struct lookup *lookup)
{
    struct group_offset_query *query = lookup->user;
    free(lookup);
    query_part_done(query);
}

static void peer_request_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct peer_request *req = STI_CONTAINER_OF(call, struct peer_request, call);
    struct group_offset_query *query = req->query;
    (void)err;

    Streamit__Internal__PositionsResponse *response =
        status != STI_OK ? NULL
                         : broker_peer_unpack(&streamit__internal__positions_response__descriptor,
                                              call->response, call->response_count);
    for (uint32_t i = 0; response != NULL && response->n_rows == req->count && i < req->count;
         i++) {
        const Streamit__Internal__Position *from = response->rows[i];
        req->entries[i]->status = from->status;
        req->entries[i]->start = from->start;
        req->entries[i]->end = from->end;
        req->entries[i]->offset = from->offset;
        req->entries[i]->time_ms = from->time_ms;
        req->entries[i]->compacted_end = from->compacted_end;
        req->entries[i]->tombstone_end = from->tombstone_end;
        req->entries[i]->tombstone_ms = from->tombstone_ms;

        /* The message has these values plus one, so that an absent field means -1. */
        set_epoch_end(req->entries[i], MAX(from->epoch_end, -1) - 1);
        req->entries[i]->last_epoch = (int32_t)(from->epoch - 1u);
        req->entries[i]->open =
            (struct broker_open_transaction){.producer_id = from->open_producer_id,
                                             .offset = from->open_offset,
                                             .age_ms = from->open_ms};
    }

    streamit__internal__positions_response__free_unpacked(response, NULL);
    free(req);
    query_part_done(query);
}

/* The time for which the client of a query still waits, from 1 ms to TIMEOUT_MS. */
static uint32_t remaining_ms(const struct group_offset_query *query)
{
    uint64_t now_us = sti_now_us(query->shard->broker->host);
    uint64_t left_us = MAX(broker_deadline_us(query->request), now_us) - now_us;
    return (uint32_t)MIN(left_us / 1000u + 1u, (uint64_t)TIMEOUT_MS);
}

/* Send a request to another node. @return false on failure; the entries keep STI_E_UNAVAILABLE */
static bool peer_request_send(struct peer_request *req, int32_t node)
{
    Streamit__Internal__PositionsRequest m = STREAMIT__INTERNAL__POSITIONS_REQUEST__INIT;

    m.rows = catalog_alloc_repeated(req->count, sizeof **m.rows);
    m.n_rows = req->count;
    m.owner = (char *)(uintptr_t)group_charged_client(&req->query->place);
    m.timeout_ms = remaining_ms(req->query);

    for (uint32_t i = 0; m.rows != NULL && i < req->count; i++) {
        streamit__internal__position_of__init(m.rows[i]);
        m.rows[i]->topic_id = (ProtobufCBinaryData){.len = sizeof req->entries[i]->topic_id,
                                                    .data = req->entries[i]->topic_id};
        m.rows[i]->partition = req->entries[i]->partition;
        m.rows[i]->timestamp_ms = req->entries[i]->from.timestamp_ms;
        m.rows[i]->offset = req->entries[i]->from.offset;
        m.rows[i]->with_time = req->entries[i]->with_time;
        m.rows[i]->commit_epoch = (uint32_t)req->entries[i]->commit_epoch + 1u;
    }

    req->call = (struct sti_peer_call){
        .timeout_ms = TIMEOUT_MS, .method = "positions", .done = peer_request_done};
    bool sent = m.rows != NULL &&
                broker_query_send(req->query->shard->broker, node, &req->call, &m.base) == STI_OK;
    free(m.rows);
    return sent;
}

struct group_offset_query *group_query_new(struct group_shard *shard, size_t entries,
                                           size_t text_len,
                                           void (*done)(struct group_offset_query *query))
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct group_offset_query *query =
        calloc(1, sizeof *query + entries * sizeof *query->offsets + text_len);
    if (query != NULL) {
        query->shard = shard;
        query->generation = shard->base.generation;
        query->done = done;
        query->text = (char *)(query->offsets + entries);
        atomic_init(&query->pending, 1);
    }
    return query;
}

/* Count a query among the open ones of a client. @return as group_query_open */
static int place_take(struct group_offset_query *query, const struct sti_request *request,
                      uint32_t *retry_after_ms, struct sti_err *err)
{
    char owner[CLIENT_NAME_SIZE];

    client_name_of(request, owner);
    struct pool_account *account = pool_open(&query->shard->broker->groups->lookups, owner);
    if (account == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }

    enum pool_verdict verdict = pool_take(account, 1);
    if (verdict != POOL_OK) {
        int rc = pool_refusal(account, verdict, STI_E_THROTTLED, err);
        *retry_after_ms = GROUP_RETRY_US / 1000;
        pool_close(account);
        return rc;
    }

    query->place = (struct group_charge){.account = account, .bytes = 1};
    return STI_OK;
}

int group_query_open(struct group_shard *shard, const struct sti_request *request, size_t entries,
                     size_t text_len, void (*done)(struct group_offset_query *query),
                     struct group_offset_query **query, uint32_t *retry_after_ms,
                     struct sti_err *err)
{
    struct group_charge charge;
    int rc = group_admit_query(shard->broker, request, (entries + 1) * ENTRY_BYTES + text_len,
                               &charge, retry_after_ms, err);

    if (rc != STI_OK) {
        *query = NULL;
        group_charge_end(&charge);
        return rc;
    }

    *query = group_query_new(shard, entries, text_len, done);
    if (*query == NULL) {
        group_charge_end(&charge);
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }

    (*query)->charge = charge;
    rc = place_take(*query, request, retry_after_ms, err);
    if (rc != STI_OK) {
        group_query_free(*query);
        *query = NULL;
    }

    return rc;
}

int group_query_for(struct group_shard *shard, struct sti_group_call *call, size_t entries,
                    size_t text_len, void (*done)(struct group_offset_query *query),
                    struct group_offset_query **query, struct sti_err *err)
{
    int rc = group_query_open(shard, call->request, entries, text_len, done, query,
                              &call->retry_after_ms, err);

    if (*query != NULL) {
        (*query)->user = call;
        (*query)->request = call->request;
    }
    return rc;
}

void group_query_free(struct group_offset_query *query)
{
    group_charge_end(&query->charge);
    free(query);
}

const char *group_query_text(struct group_offset_query *query, const char *text)
{
    size_t len = strlen(text) + 1;
    char *copy = memcpy(query->text, text, len);
    query->text += len;
    return copy;
}

struct group_log_offset *group_query_add(struct group_offset_query *query, const char *topic,
                                         const uint8_t topic_id[16], int32_t partition,
                                         struct sti_group_start from)
{
    struct group_log_offset *entry = &query->offsets[query->count++];
    *entry = (struct group_log_offset){
        .topic = topic, .partition = partition, .from = from, .commit_epoch = -1};
    memcpy(entry->topic_id, topic_id, sizeof entry->topic_id);
    return entry;
}

static int compare_entries(const void *left, const void *right)
{
    const struct group_log_offset *a = left, *b = right;
    int order = memcmp(a->topic_id, b->topic_id, sizeof a->topic_id);
    return order != 0 ? order : (a->partition > b->partition) - (a->partition < b->partition);
}

void group_query_sort(struct group_offset_query *query)
{
    qsort(query->offsets, query->count, sizeof *query->offsets, compare_entries);
}

const struct group_log_offset *group_query_find(const struct group_offset_query *query,
                                                const uint8_t topic_id[16], int32_t partition)
{
    struct group_log_offset key = {.partition = partition};

    memcpy(key.topic_id, topic_id, sizeof key.topic_id);
    return bsearch(&key, query->offsets, query->count, sizeof key, compare_entries);
}

/* Query a node for all partitions that it leads, and set their entries in `leaders` to -1. */
static void query_node(struct group_offset_query *query, int32_t *leaders, int32_t node)
{
    struct broker *broker = query->shard->broker;
    uint32_t count = 0;
    for (uint32_t i = 0; i < query->count; i++) {
        count += leaders[i] == node;
    }

    struct lookup *lookup = NULL;
    struct peer_request *req = NULL;
    struct group_log_offset **entries;
    if (node == broker->host->node->node_id) {
        lookup = xcheck(lookup_new(broker, count, local_lookup_done));
        entries = lookup->entries;
    } else {
        req = xcalloc(1, sizeof *req + count * sizeof req->entries[0]);
        req->count = count;
        entries = req->entries;
    }

    for (uint32_t i = 0, at = 0; i < query->count; i++) {
        if (leaders[i] == node) {
            leaders[i] = -1;
            entries[at++] = &query->offsets[i];
        }
    }

    if (lookup != NULL) {
        lookup->user = query;
        lookup->request.principal = group_charged_client(&query->place);
        atomic_fetch_add(&query->pending, 1);
        lookup_start(lookup, query->request != NULL ? query->request : &lookup->request);
    } else {
        req->query = query;
        atomic_fetch_add(&query->pending, 1);
        if (!peer_request_send(req, node)) {
            free(req);
            atomic_fetch_sub(&query->pending, 1); /* group_query_send still holds a count */
        }
    }
}

void group_query_send(struct group_offset_query *query)
{
    int32_t *leaders = xcalloc(query->count + 1u, sizeof *leaders);
    const struct catalog_image *image = catalog_get(query->shard->broker->catalog);

    for (uint32_t i = 0; i < query->count; i++) {
        struct group_log_offset *entry = &query->offsets[i];
        const struct catalog_topic *topic = catalog_find_id(image, entry->topic_id);
        bool exists = topic != NULL && entry->partition < topic->partition_count;

        entry->status = exists ? STI_E_UNAVAILABLE : STI_E_UNKNOWN_TOPIC;
        entry->start = entry->end = entry->offset = entry->time_ms = entry->last_epoch = -1;
        leaders[i] =
            exists && !query->skips_leaders ? topic->partitions[entry->partition].leader : -1;
        entry->leader_epoch = exists ? topic->partitions[entry->partition].leader_epoch : -1;
        entry->epoch_end = leaders[i] >= 0 ? GROUP_EPOCH_END_LATER : GROUP_EPOCH_END_UNKNOWN;
    }

    catalog_unref(image);
    coordinator_operation_begin(&query->shard->base, &query->operation, query_done);

    for (uint32_t i = 0; i < query->count; i++) {
        if (leaders[i] >= 0) {
            query_node(query, leaders, leaders[i]);
        }
    }

    free(leaders);
    query_part_done(query);
}
