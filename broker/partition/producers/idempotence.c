/* idempotence.c -- detects duplicate batches and gaps in sequences.
 *
 * There are two kinds of sequence numbers: those of an idempotent producer (producers.h), and
 * those of batches in a stream of requests (struct sti_produce_order). The strand checks both when
 * it assigns offsets to a batch.
 *
 * The producer state is derived from the log. Any change of the log other than an append
 * invalidates the state. The next batch of an idempotent producer loads it again, from the newest
 * snapshot that matches the log and from the batch headers after that snapshot.
 *
 * Without such a snapshot, a tiered partition begins with the producers of its remote snapshot
 * (remote.h). Its transactions need only the local log, because none is open below the remote end.
 *
 * The leader refuses an ID that belongs to another principal, before it looks at the sequence. The
 * first batch of a principal in a partition costs a keyed hash, and later ones a string comparison.
 * Followers check nothing.
 *
 * A snapshot is written in the background when reading those headers would take several
 * milliseconds, and also at the close. There are two snapshot files. The newest snapshot that can
 * survive both a truncation and a power failure is never overwritten.
 */
#include <stdcountof.h>
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "lib/base/strand.h"

enum {
    SAVE_AFTER = 128 << 20,         /* bytes between snapshots: 8,000 small batches */
    SAVE_AT_CLOSE = SAVE_AFTER / 8, /* below this, a snapshot costs more than it saves */
    PRODUCER_COST = 128 << 10,      /* added to SAVE_AFTER for each producer */
    UNWRITTEN_MAX = 64 << 20,       /* bytes of waiting snapshots; further ones are made later */
    FULL_RETRY_AFTER_MS = 1000,     /* room for producers returns slowly */
    RELOAD_US = 100000,      /* from a failed append until a leader loads its transactions again */
    PROGRESS_COST = 4 << 20, /* a load reports progress after each such part of the log */
    DESCRIPTIONS_MAX = 8,    /* at a time in a partition; only one while batches wait */
    US_PER_S = 1000000
};

static const char *const files[] = {BROKER_BLOB_PRODUCERS_0, BROKER_BLOB_PRODUCERS_1};

static struct producers_limits limits_of(const struct broker_partition *part)
{
    return (struct producers_limits){.max = atomic_load(&part->live.producers_max),
                                     .idle_max_s = atomic_load(&part->live.producer_idle_max_s),
                                     .pool = &part->broker->partitions->producer_bytes};
}

static struct txnindex_limits txnindex_limits_of(const struct broker_partition *part)
{
    struct broker_partitions *parts = part->broker->partitions;

    return (struct txnindex_limits){.spans_max = (uint32_t)parts->conf->transactions_aborted_max,
                                    .pool = &parts->producer_bytes,
                                    .shares = &parts->span_bytes,
                                    .client_key = strand_client_key(&part->strand),
                                    .now_us = sti_now_us(part->broker->host),
                                    .high_watermark = broker_high_watermark(part)};
}

static uint32_t now_s(const struct broker_partition *part)
{
    return (uint32_t)(sti_now_us(part->broker->host) / US_PER_S);
}

/* Update the producer metrics. `before` is the number of producers that they include so far. */
static void update_metrics(struct broker_partition *part, uint32_t before)
{
    struct broker_metrics *m = &part->broker->metrics;
    struct producers *producers = &part->producers.known;
    if (producers->count != before) {
        sti_metric_add(m->producers, producers->count);
        sti_metric_sub(m->producers, before);
    }

    if (producers->evicted != 0) {
        sti_metric_add(m->producers_evicted, producers->evicted);
        producers->evicted = 0;
    }
}

void broker_producers_invalidate(struct broker_partition *part)
{
    uint32_t before = part->producers.known.count;
    producers_clear(&part->producers.known);
    part->producers.complete = false;
    broker_transactions_publish(part, NULL, /* corrupt */ false);
    update_metrics(part, before);
}

void broker_producers_opened(struct broker_partition *part, const struct sti_storage_state *state)
{
    STI_ASSERT_ON_STRAND(&part->strand);

    broker_producers_invalidate(part);

    /* An empty log has no producers, unless the object store has earlier records. */
    bool is_empty = state->written_end == state->log_start;
    bool has_earlier = broker_start_is_unknown(part) ||
                       (broker_has_remote(part) && state->log_start > broker_log_start(part));
    part->producers.complete = is_empty && !has_earlier;
    if (part->producers.complete) {
        broker_transactions_publish(part, &(struct txnindex){.account = NULL}, /* corrupt */ false);
    }

    part->producers.saved_end = -1;
    part->producers.behind = state->bytes; /* an upper bound, until a snapshot is loaded */
}

void broker_producers_compacted(struct broker_partition *part, int64_t end)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    if (part->producers.saved_end < 0 || part->producers.saved_end > end) {
        return;
    }

    /* Compaction may have changed the batch that validates the newest snapshot. */
    struct sti_storage_state state = broker_log_state(part->log);
    part->producers.saved_end = -1;
    part->producers.behind = state.bytes;
}

int broker_committed_change(struct broker_partition *part, int64_t offset, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);

    /* The other replica may have aborted batches that compaction had removed here. A snapshot would
     * still match the log, but not list them. */
    if (broker_has_transactions(part->broker)) {
        broker_producers_invalidate(part);

        /* A write in progress could bring back a snapshot after it was emptied below. */
        if (atomic_load(&part->producers.saving)) {
            return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d: a snapshot is being written",
                               part->topic, part->index);
        }

        for (size_t i = 0; i < countof(files) && broker_has_blobs(part); i++) {
            int rc = part->log->vt->blob_put(part->log->store, files[i], "", 0, err);
            if (rc != STI_OK) {
                return rc;
            }
        }
    }

    return broker_compacted_truncate(part, offset, err);
}

void broker_producers_expire(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    uint32_t before = part->producers.known.count;
    const struct producers_limits limits = limits_of(part);
    bool forgot = part->producers.known.forgot != 0;

    producers_expire(&part->producers.known, &limits, now_s(part));
    broker_aborted_forget(part, broker_local_start(part));

    if (forgot && part->producers.known.forgot == 0) { /* the last snapshot still has the marks */
        part->producers.behind += SAVE_AFTER + (uint64_t)before * PRODUCER_COST;
    }
    update_metrics(part, before);
}

/* ---- loading the state ----------------------------------------------------------------------- */

struct load {
    struct broker_partition *part;
    struct producers *producers;
    struct producers_limits limits;
    struct txnindex index;
    struct txnindex_limits index_limits;
    uint64_t cost;
    int64_t producers_end; /* `producers` already has the batches below this offset */
    uint32_t now_s;
};

static int replay_header(void *arg, const struct sti_batch_header *header)
{
    struct load *load = arg;
    uint64_t steps = load->cost / PROGRESS_COST;

    load->cost += header->total_len + BROKER_BATCH_COST;

    /* Without a snapshot, appends wait while the whole log is read. That is no hung disk. */
    if (load->cost / PROGRESS_COST > steps) {
        pthread_mutex_lock(&load->part->mu);
        broker_activity_progress(load->part);
        pthread_mutex_unlock(&load->part->mu);
    }

    if ((header->attributes & STI_BATCH_TRANSACTIONAL) != 0) {
        if (!txnindex_reserve(&load->index, &load->index_limits)) {
            return STI_E_NO_MEMORY;
        }
        txnindex_note(&load->index, &load->index_limits, header, header->base_offset);
    }

    /* The remote snapshot already includes these batches. */
    if (header->base_offset < load->producers_end) {
        return STI_OK;
    }
    producers_note(load->producers, &load->limits, header, header->base_offset, load->now_s);
    return STI_OK;
}

/* Drop what compaction has removed since a snapshot that ends at `end`.
 * @return false if it may have changed a transaction that is open in the snapshot */
static bool follow_compaction(struct broker_partition *part, struct txnindex *index, int64_t end)
{
    broker_compacted_load(part->log);
    struct broker_compacted compacted = broker_partition_snapshot(part).compacted;
    txnindex_trim(index, compacted.end);
    return compacted.known && (index->open.count == 0 || end >= compacted.end);
}

/* True if the log still has the batch with which a snapshot ends. After a truncation or a power
 * failure, that offset may be missing or belong to another batch. */
static bool log_matches(struct broker_partition *part, const struct producers_end *end)
{
    struct sti_batch_header last;

    if (end->offset > part->append.next_offset) {
        return false;
    }
    if (broker_read_header(part->log, end->offset - 1, &last, NULL) != STI_OK) {
        return false;
    }

    return sti_batch_last_offset(&last) == end->offset - 1 &&
           last.leader_epoch == end->leader_epoch && last.crc == end->crc;
}

/* Load a snapshot if it matches the log and ends after *end, and advance *end. Errors are ignored,
 * because the state can also be rebuilt from the log. */
static void load_snapshot(struct load *load, int file, int64_t *end)
{
    struct broker_partition *part = load->part;
    struct producers found = {.tables = NULL};
    struct producers_end to;
    struct txnindex index = {.account = NULL};
    void *data = NULL;
    size_t len = 0;
    size_t used = 0;

    int rc = part->log->vt->blob_get(part->log->store, files[file], &data, &len, NULL);
    if (rc != STI_OK) {
        goto done;
    }

    /* The file has the transactions, if there are any, and then the producers. */
    rc = txnindex_load(&index, &load->index_limits, data, len, &used);
    if (rc != STI_OK) {
        goto done;
    }
    rc =
        producers_load(&found, &load->limits, (uint8_t *)data + used, len - used, load->now_s, &to);
    if (rc != STI_OK) {
        goto done;
    }

    if (to.offset <= *end || !log_matches(part, &to)) {
        goto done;
    }
    if (used > 0 && !follow_compaction(part, &index, to.offset)) {
        goto done;
    }

    /* Swap the transactions, so that the cleanup frees those of an older snapshot. */
    producers_move(load->producers, &found);
    struct txnindex older = load->index;
    load->index = index;
    index = older;

    *end = to.offset;
    part->producers.saved_end = to.offset;
    part->producers.file = (uint8_t)file;

done:
    free(data);
    producers_clear(&found);
    txnindex_clear(&index);
}

static int load_state(struct broker_partition *part, struct sti_err *err)
{
    struct producers *producers = &part->producers.known;
    struct load load = {.part = part,
                        .producers = producers,
                        .limits = limits_of(part),
                        .index_limits = txnindex_limits_of(part),
                        .now_s = now_s(part)};
    int64_t end = broker_local_start(part);
    uint32_t before = producers->count;

    producers_clear(producers);
    part->producers.saved_end = -1;

    /* Either file can be the newer one, and the newer one may not match the log. */
    if (broker_has_blobs(part)) {
        load_snapshot(&load, 0, &end);
        load_snapshot(&load, 1, &end);
    }

    /* Without a snapshot, the local log alone would miss producers of uploaded records. */
    int rc = STI_OK;
    if (part->producers.saved_end < 0 &&
        (broker_has_remote(part) || broker_start_is_unknown(part))) {
        rc = broker_remote_snapshot_producers(part, producers, &load.limits, load.now_s,
                                              &load.producers_end, err);
    }
    if (rc == STI_OK) {
        rc = part->log->vt->headers(part->log->store, end, part->append.next_offset, replay_header,
                                    &load, err);
    }

    if (rc != STI_OK) {
        producers_clear(producers);
        txnindex_clear(&load.index);
        (void)sti_err_wrap(err, rc, "%.80s-%d: read the state of producers", part->topic,
                           part->index);
    }

    producers->evicted = 0; /* these evictions were counted before */
    part->producers.complete = rc == STI_OK;
    part->producers.behind = load.cost;
    update_metrics(part, before);
    broker_transactions_publish(part, rc == STI_OK ? &load.index : NULL, rc == STI_E_DATA_LOSS);

    /* Readers of committed records wait for the last stable offset, or for a final error. */
    if ((rc == STI_OK || rc == STI_E_DATA_LOSS) && broker_has_transactions(part->broker)) {
        broker_wake_fetches(part, BROKER_WAKE_ALL);
    }
    if (rc == STI_OK && part->leads && broker_has_transactions(part->broker)) {
        part->broker->partitions->callbacks->transaction_ended(part, -1);
    }

    return rc;
}

int broker_producers_load(struct broker_partition *part, struct sti_err *err)
{
    if (part->producers.complete) {
        return STI_OK;
    }

    /* A load reads the disk, which the thread of a request must not do. */
    if (part->append.is_inline) {
        return STI_E_WOULD_BLOCK;
    }
    return load_state(part, err);
}

int broker_producers_pause_appends(struct broker_partition *part, struct sti_task *task,
                                   struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    uint32_t max = part->append.queue.head == NULL ? DESCRIPTIONS_MAX : 1;
    int rc = STI_OK;
    if (broker_is_closing(part)) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "%.80s-%d is not open", part->topic, part->index);
    } else if (broker_pause_count(&part->append_pauses, BROKER_PAUSE_DESCRIBE) >= max) {
        rc = sti_err_set(err, STI_E_THROTTLED,
                         "%.80s-%d has too many requests for its producers; try again", part->topic,
                         part->index);
    } else {
        broker_log_pause_appends(part, task, BROKER_PAUSE_DESCRIBE);
    }
    pthread_mutex_unlock(&part->mu);

    return rc;
}

struct description {
    struct broker_partition *part;
    struct sti_transaction_call *call;
};

/* The epoch that the next marker of a producer would have; -1 if it has no coordinator. */
static int32_t coordinator_epoch_of(struct broker *broker, int64_t producer_id)
{
    if (!producer_id_is_transactional(producer_id)) {
        return -1;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, CATALOG_TRANSACTIONS_TOPIC);
    int64_t index = producer_id % PRODUCER_ID_COORDINATORS;
    bool exists = topic != NULL && index < topic->partition_count;
    int32_t epoch = exists ? topic->partitions[index].leader_epoch : -1;

    catalog_unref(image);
    return epoch;
}

static void describe_producer(void *arg, const struct producer_view *producer)
{
    const struct description *to = arg;
    const struct txnindex_span *open =
        txnindex_open(broker_transaction_index(&to->part->transactions), producer->id);

    /* The state keeps monotonic time, but the client expects the wall clock. */
    int64_t idle_ms = (int64_t)(now_s(to->part) - producer->used_s) * 1000;
    const struct sti_producer_info info = {
        .struct_size = sizeof info,
        .epoch = producer->epoch,
        .producer_id = producer->id,
        .last_ms = producer->last_sequence < 0 ? -1 : sti_now_ms(to->part->broker->host) - idle_ms,
        .first_offset = open == NULL ? -1 : open->first,
        .last_sequence = producer->last_sequence,
        .coordinator_epoch = coordinator_epoch_of(to->part->broker, producer->id)};
    to->call->visit_producer(to->call, &info);
}

int broker_producers_describe(struct broker_partition *part, struct sti_transaction_call *call,
                              struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct description to = {.part = part, .call = call};

    if (part->log == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is not open", part->topic, part->index);
    }

    int rc = broker_producers_load(part, err);
    if (rc != STI_OK) {
        return rc;
    }

    producers_visit(&part->producers.known, describe_producer, &to);

    const struct txnindex *index = broker_transaction_index(&part->transactions);
    for (uint32_t i = 0; i < index->open.count; i++) {
        const struct txnindex_span *open = &index->open.spans[i];

        /* The batches of committed offsets have no sequence, so they leave no producer state. */
        if (!producers_has(&part->producers.known, open->producer_id)) {
            describe_producer(&to, &(struct producer_view){.id = open->producer_id,
                                                           .epoch = (int32_t)open->epoch,
                                                           .last_sequence = -1});
        }
    }

    return STI_OK;
}

/* ---- snapshots ------------------------------------------------------------------------------- */

/* A snapshot that is written while appends continue. One request can make it due in thousands of
 * partitions, on every replica. So the owners of the topics take turns. A snapshot is larger than
 * its state, so UNWRITTEN_MAX limits the waiting snapshots of the node. */
struct snapshot_write {
    struct fair_task fair_task;
    struct broker_partition *part;
    struct broker_log *log;
    const char *file;
    uint8_t *data;
    size_t len;
};

static void write_snapshot(const struct snapshot_write *s)
{
    struct broker_partition *part = s->part;
    struct sti_err err;

    int rc = s->log->vt->blob_put(s->log->store, s->file, s->data, s->len, &err);
    if (rc != STI_OK) { /* the next load reads more of the log instead */
        sti_log(part->broker->host, STI_LOG_WARN, "producer_snapshot_failed", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    }
    free(s->data);
}

static void snapshot_run(struct sti_task *task)
{
    struct snapshot_write *s = STI_CONTAINER_OF(task, struct snapshot_write, fair_task.task);
    struct broker_partition *part = s->part;
    struct broker_log *log = s->log;

    write_snapshot(s);
    atomic_fetch_sub(&part->broker->partitions->snapshot_bytes, s->len);
    fair_queue_leave(&part->broker->fair_queues.syncs, s->fair_task.client_key);
    free(s);
    atomic_store(&part->producers.saving, false);
    broker_log_put(log); /* the broker may be freed after this */
    broker_partition_unref(part);
}

/* Encode a snapshot for the current log end, and choose its file. Returns false on failure. */
static bool make_snapshot(struct broker_partition *part, struct broker_log *log,
                          struct snapshot_write *out)
{
    struct producers_end end = {.offset = part->append.next_offset};
    struct sti_batch_header last;
    int64_t synced = atomic_load(&part->offsets.synced_end);
    int64_t high = broker_high_watermark(part);

    /* The last batch ties the snapshot to this log: see log_matches. */
    if (broker_read_header(log, end.offset - 1, &last, NULL) != STI_OK) {
        return false;
    }

    end.leader_epoch = last.leader_epoch;
    end.crc = last.crc;

    *out = (struct snapshot_write){.part = part, .log = log};
    out->data = producers_save(&part->producers.known, &end, &out->len);
    out->data = txnindex_save(broker_transaction_index(&part->transactions), out->data, &out->len);
    if (out->data == NULL) {
        return false;
    }

    /* Keep the previous snapshot if it survives both a power failure and a truncation. */
    int64_t previous = part->producers.saved_end;
    if (previous >= 0 && previous <= synced && previous <= high) {
        part->producers.file ^= 1;
    }

    out->file = files[part->producers.file];
    part->producers.saved_end = end.offset;
    part->producers.behind = 0;
    return true;
}

bool broker_producers_snapshot_is_due(const struct broker_partition *part)
{
    return part->producers.behind >=
           SAVE_AFTER + (uint64_t)part->producers.known.count * PRODUCER_COST;
}

void broker_producers_save(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct snapshot_write snapshot;
    struct sti_err err;

    if (!broker_has_blobs(part)) {
        part->producers.behind = 0;
    } else if (!part->producers.complete) {
        sti_err_clear(&err);
        (void)load_state(part, &err); /* this may find a recent snapshot */
    }
    if (!broker_producers_snapshot_is_due(part)) {
        return;
    }

    /* The snapshot stays due, so a later append tries again. */
    if (atomic_load(&part->producers.saving) ||
        atomic_load(&part->broker->partitions->snapshot_bytes) >= UNWRITTEN_MAX) {
        return;
    }

    if (!part->producers.complete || !make_snapshot(part, part->log, &snapshot)) {
        part->producers.behind = 0; /* do not retry at every append */
        return;
    }

    /* A separate disk counts as one client, so that it keeps only half of the slots if it hangs. */
    const char *disk = strand_disk(&part->strand);
    uint64_t key = disk != NULL ? (uintptr_t)disk : strand_client_key(&part->strand);
    struct snapshot_write *s = xmalloc(sizeof *s);
    *s = snapshot;
    s->fair_task = (struct fair_task){.task.run = snapshot_run, .client_key = key};

    atomic_store(&part->producers.saving, true);
    atomic_fetch_add(&part->broker->partitions->snapshot_bytes, s->len);
    broker_partition_ref(part);
    (void)broker_log_ref(s->log);
    fair_queue_enter(&part->broker->fair_queues.syncs, &s->fair_task);
}

void broker_producers_close(struct broker_partition *part, struct broker_log *log)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct snapshot_write snapshot;

    bool can_save = log != NULL && part->producers.complete && broker_has_blobs(part);
    bool has_state = part->producers.known.count > 0 || broker_has_transactions(part->broker);
    bool is_worth_it = has_state && part->producers.behind >= SAVE_AT_CLOSE;
    if (can_save && is_worth_it && make_snapshot(part, log, &snapshot)) {
        write_snapshot(&snapshot);
    }
    broker_producers_invalidate(part);
}

/* ---- batches --------------------------------------------------------------------------------- */

/* Give a duplicate the offsets, epoch and timestamp of its original, which starts at `first`.
 * @return STI_E_IDEMPOTENT_REPLAY; STI_E_WOULD_BLOCK if an inline append would have to read */
static int respond_to_duplicate(struct broker_partition *part, struct broker_batch *batch,
                                int64_t first)
{
    struct sti_append_batch *entry = &batch->entry;
    struct sti_batch_header found;

    if (first < part->append.next_offset && part->append.is_inline) {
        return STI_E_WOULD_BLOCK;
    }

    entry->base_offset = first;
    entry->last_offset = first + batch->header.last_offset_delta;

    /* An original in the current append has the same epoch and time as the duplicate. */
    if (first < part->append.next_offset &&
        broker_read_header(part->log, first, &found, NULL) == STI_OK) {
        entry->leader_epoch = found.leader_epoch;
        entry->max_timestamp = found.max_timestamp;
        batch->header.attributes = found.attributes;
    }

    sti_metric_add(part->broker->metrics.producer_replays, 1);
    return STI_E_IDEMPOTENT_REPLAY;
}

static int sequence_error(const struct broker_partition *part, const struct broker_batch *batch,
                          int rc, struct sti_err *err)
{
    const struct sti_batch_header *h = &batch->header;
    const char *reason = "the sequence has a gap, or the batch was appended too long ago";

    if (rc == STI_E_FENCED) {
        reason = "a newer epoch of this producer has written already";
    } else if (rc == STI_E_UNKNOWN_PRODUCER) {
        reason = "unknown producer: it was idle for too long, there were too many "
                 "others, or its records were deleted";
    }

    return sti_err_set(err, rc, "%.80s-%d: producer %lld, epoch %d, sequence %d: %s", part->topic,
                       part->index, (long long)h->producer_id, h->producer_epoch, h->base_sequence,
                       reason);
}

/* Check that the sender of a batch may use its producer ID, which has an owner. A node without an
 * auth plugin does not know its clients, and accepts every ID. */
static int check_owner(struct broker_partition *part, const struct broker_batch *batch,
                       struct sti_err *err)
{
    struct broker *broker = part->broker;
    const struct sti_request *request = batch->request;
    const char *principal = request == NULL || request->principal == NULL ? "" : request->principal;
    int64_t id = batch->header.producer_id;

    if (!broker->limits->has_auth || producers_is_claimed(&part->producers.known, id, principal)) {
        return STI_OK;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    bool owns = catalog_has_producer_key(image) &&
                producer_id_tag_of(image->producer_key, principal) == producer_id_tag(id);
    catalog_unref(image);

    if (owns) {
        /* Later batches of this principal then need no keyed hash. */
        producers_claim(&part->producers.known, id, principal);
        return STI_OK;
    }

    (void)sti_err_set(err, STI_E_UNKNOWN_PRODUCER,
                      "%.80s-%d: producer id %lld was not given to %.60s: get a new id",
                      part->topic, part->index, (long long)id, principal);
    (void)broker_audit(broker,
                       (struct sti_audit){.principal = principal,
                                          .peer = request == NULL ? "" : request->peer,
                                          .listener = request == NULL ? "" : request->listener,
                                          .action = "use producer id",
                                          .resource = sti_resource_name(STI_RESOURCE_TOPIC),
                                          .name = part->topic,
                                          .reason = "the id was not given to this principal"},
                       NULL);
    return STI_E_UNKNOWN_PRODUCER;
}

/* Charge the sender of a batch for a producer that is new in this partition. */
static int reserve_producer(struct broker_partition *part, struct broker_batch *batch,
                            struct sti_err *err)
{
    const struct producers_limits limits = limits_of(part);
    char owner[CLIENT_NAME_SIZE];

    client_name_of(batch->request, owner);
    uint32_t before = part->producers.known.count;
    int rc =
        producers_reserve(&part->producers.known, &limits, batch->header.producer_id, owner, err);
    update_metrics(part, before);

    if (rc == STI_E_THROTTLED && batch->data != NULL) {
        batch->data->retry_after_ms = FULL_RETRY_AFTER_MS;
    }
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%.80s-%d", part->topic, part->index);
    }
    return STI_OK;
}

/* True if a transactional batch has a sequence number that was used before the open transaction.
 * `rc` and `first` are the results of producers_check. In the old protocol such a batch need not be
 * a retry: librdkafka uses the numbers of batches again that it has abandoned in an abort. */
static bool reuses_sequence(struct broker_partition *part, const struct sti_batch_header *header,
                            int rc, int64_t first)
{
    if (rc == STI_E_IDEMPOTENT_REPLAY) {
        const struct txnindex_span *open =
            txnindex_open(broker_transaction_index(&part->transactions), header->producer_id);
        return open == NULL || first < open->first;
    }

    return rc == STI_E_OUT_OF_ORDER_SEQUENCE &&
           !producers_skips(&part->producers.known, header, rc);
}

/* Check the sequence of a client's batch, and charge the client for a new producer. */
static int check_client(struct broker_partition *part, struct broker_batch *batch,
                        struct sti_err *err)
{
    const struct producers *producers = &part->producers.known;
    const struct sti_batch_header *header = &batch->header;
    const struct sti_transaction *transaction = batch->transaction;
    int64_t first = -1;

    /* This comes first, so that nobody can probe or fence the producer of another principal. */
    if (producer_id_tag(header->producer_id) != 0) {
        int refusal = check_owner(part, batch, err);
        if (refusal != STI_OK) {
            return refusal;
        }
    }

    int rc = producers_check(producers, header, &first);
    if (transaction != NULL && reuses_sequence(part, header, rc, first)) {
        return sti_err_set(err, STI_E_MUST_ABORT,
                           "%.80s-%d: producer %lld has used sequence %d before, and this is no "
                           "retry within its open transaction: abort, and initialize it again",
                           part->topic, part->index, (long long)header->producer_id,
                           header->base_sequence);
    }

    bool allows_gaps = batch->data != NULL && (batch->data->flags & STI_PRODUCE_GAPS) != 0;
    if (rc != STI_OK && allows_gaps && producers_skips(producers, header, rc)) {
        rc = STI_OK;
    } else if (rc == STI_E_UNKNOWN_PRODUCER && transaction != NULL) {
        /* It has no open transaction here, so this is no retry. The coordinator has confirmed
         * it. */
        bool continues = (transaction->flags & STI_TRANSACTION_EXPLICIT) != 0 &&
                         broker_may_continue_unknown(part->broker, batch);
        rc = continues || header->base_sequence == 0 ? STI_OK : STI_E_OUT_OF_ORDER_SEQUENCE;
    } else if (rc == STI_E_UNKNOWN_PRODUCER && broker_may_continue_unknown(part->broker, batch)) {
        rc = STI_OK;
    }

    if (rc == STI_E_IDEMPOTENT_REPLAY) {
        return respond_to_duplicate(part, batch, first);
    }
    if (rc != STI_OK) {
        return sequence_error(part, batch, rc, err);
    }

    /* Only now is the batch known to be new. A retry must not fail a condition that its original
     * has met. */
    rc = broker_conditions_check(part, batch, err);
    if (rc != STI_OK || producers_has(producers, header->producer_id)) {
        return rc;
    }
    return reserve_producer(part, batch, err);
}

static void note_producer(struct broker_partition *part, const struct broker_batch *batch)
{
    const struct producers_limits limits = limits_of(part);
    uint32_t before = part->producers.known.count;

    producers_note(&part->producers.known, &limits, &batch->header, batch->entry.base_offset,
                   (uint32_t)(part->append.started_us / US_PER_S));

    update_metrics(part, before);
}

/* Readers know of a transaction and of its abort before the batch or marker is written. */
static int note_transactional(struct broker_partition *part, const struct broker_batch *batch)
{
    const struct txnindex_limits limits = txnindex_limits_of(part);

    /* A follower can get the batch before the metadata that announces transactions. */
    if (batch->replicated && !broker_has_transactions(part->broker)) {
        atomic_store(&part->broker->partitions->has_transactions, true);
    }

    /* Reserve first, so that a failure leaves both the producer and the index unchanged. */
    pthread_mutex_lock(&part->mu);
    bool room = txnindex_reserve(broker_transaction_index(&part->transactions), &limits);
    pthread_mutex_unlock(&part->mu);

    if (!room) {
        return STI_E_NO_MEMORY;
    }

    note_producer(part, batch);

    pthread_mutex_lock(&part->mu);
    txnindex_note(broker_transaction_index(&part->transactions), &limits, &batch->header,
                  batch->entry.base_offset);
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

static int check_producer(struct broker_partition *part, struct broker_batch *batch,
                          struct sti_err *err)
{
    const struct sti_batch_header *header = &batch->header;
    int rc = broker_producers_load(part, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Markers and the transactional batches of a coordinator have no sequence. A follower stores
     * what the leader has accepted, and only keeps its state ready for an election. */
    bool has_sequence = header->base_sequence >= 0 && (header->attributes & STI_BATCH_CONTROL) == 0;
    if (has_sequence && !batch->replicated) {
        rc = check_client(part, batch, err);
    } else {
        rc = broker_conditions_check(part, batch, err);
    }

    if (rc != STI_OK) {
        return rc;
    }

    /* Note the batch before its write: the same append may have the producer's next one. */
    if ((header->attributes & STI_BATCH_TRANSACTIONAL) == 0) {
        note_producer(part, batch);
        return STI_OK;
    }

    rc = note_transactional(part, batch);
    if (rc != STI_OK) {
        return sti_err_set(err, rc, "%.80s-%d: out of memory", part->topic, part->index);
    }
    return STI_OK;
}

/* ---- batches of a stream --------------------------------------------------------------------- */

/* Return the order of the stream to which the batch belongs, or NULL if there is none. */
static struct sti_produce_order *order_of(const struct broker_batch *batch)
{
    return batch->data == NULL ? NULL : batch->data->order;
}

int broker_sequence_check(struct broker_partition *part, struct broker_batch *batch,
                          struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    const struct sti_produce_row *data = batch->data;
    struct sti_produce_order *order = order_of(batch);
    bool follows = order == NULL || producers_follows(order->epoch, order->next, data->order_epoch,
                                                      data->order_sequence) == STI_OK;
    int rc = STI_OK;

    if (batch->header.producer_id >= 0) { /* the producer's sequence takes precedence */
        rc = check_producer(part, batch, err);
    } else if (!follows) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "%.80s-%d: an earlier batch of this stream was not appended", part->topic,
                         part->index);
        err->traits |= STI_TRAIT_RETRIABLE;
    } else {
        rc = broker_conditions_check(part, batch, err);
    }

    bool accepted = rc == STI_OK || rc == STI_E_IDEMPOTENT_REPLAY;
    if (order != NULL && follows && accepted) {
        order->epoch = data->order_epoch;
        order->next = producers_sequence(data->order_sequence, 1);
    }
    return rc;
}

/* True if the stream has already advanced past this sequence number. The numbers wrap around. */
static bool is_counted(const struct sti_produce_order *order, int32_t sequence)
{
    return producers_sequence(order->next, -1 - (int64_t)sequence) < INT32_MAX / 2;
}

void broker_sequence_failed(struct broker_partition *part, const struct broker_batch *batches)
{
    bool has_producer = false;
    for (const struct broker_batch *batch = batches; batch != NULL; batch = batch->next) {
        struct sti_produce_order *order = order_of(batch);
        if (batch->header.producer_id >= 0) {
            has_producer = true;
        }
        if (order != NULL && order->epoch == batch->data->order_epoch &&
            is_counted(order, batch->data->order_sequence)) {
            order->next = batch->data->order_sequence; /* this makes the later batches fail too */
        }
    }

    if (!has_producer) {
        return;
    }

    /* A noted batch cannot be taken back, so the state must be rebuilt from the log. */
    broker_producers_invalidate(part);

    /* Readers need the last stable offset again, even if no further batch causes that load. */
    if (broker_has_transactions(part->broker)) {
        broker_verification_schedule(part, sti_now_us(part->broker->host) + RELOAD_US);
    }
}
