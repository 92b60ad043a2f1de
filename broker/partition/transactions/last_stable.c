/* last_stable.c -- what readers need to know about transactions: the last stable offset (LSO), and
 * which transactions were aborted. It also schedules the task of verification.c.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

enum { VERSION_STEP = 2 }; /* keeps the parity: an odd version means that segments are replaced */

int64_t broker_stable_offset(const struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t high = broker_high_watermark(part);

    /* A cluster without transactions need not load the producer state for its readers. */
    if (!broker_has_transactions(part->broker)) {
        return high;
    }
    if (!part->transactions.known) {
        return -1;
    }

    /* The first batches of an open transaction may be deleted, but the result stays in the log. */
    int64_t stable = txnindex_stable(&part->transactions.index, high);
    int64_t start = broker_log_start(part);
    return MAX(stable, MIN(start, high));
}

int64_t broker_stable_offset_load(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    int64_t stable = broker_stable_offset(part);
    if (stable < 0) {
        broker_verification_post(part);
    }
    pthread_mutex_unlock(&part->mu);
    return stable;
}

struct broker_open_transaction broker_oldest_transaction(struct broker_partition *part)
{
    struct broker_open_transaction oldest = {.age_ms = 0};

    pthread_mutex_lock(&part->mu);
    const struct txnindex_spans *open = &part->transactions.index.open;
    int64_t stable = broker_stable_offset(part);
    if (open->count > 0 && open->spans->first <= stable) {
        oldest.producer_id = open->spans->producer_id;
        oldest.offset = stable;
        oldest.age_ms = (int64_t)(sti_now_us(part->broker->host) - open->spans->since_us) / 1000;
    }
    pthread_mutex_unlock(&part->mu);
    return oldest;
}

int broker_stable_check(struct broker_partition *part, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    bool corrupt = part->transactions.corrupt;
    pthread_mutex_unlock(&part->mu);

    if (!corrupt) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_DATA_LOSS,
                       "%.80s-%d is corrupted, so the outcomes of its transactions are not "
                       "known: read it with the isolation level uncommitted",
                       part->topic, part->index);
}

/* Return the offset below which all records are replicated, and their transactions are decided.
 *
 * A marker in this log shows the decision. Followers with a full disk can store it only after a
 * deletion or an upload, so these must not wait for its replication. A tiered topic does wait while
 * it has enough in-sync replicas.
 * @return -1 if the transactions are not loaded yet @locks part->mu held */
static int64_t decided_end(struct broker_partition *part)
{
    int64_t stable = broker_stable_offset(part);
    if (stable < 0) {
        broker_verification_post(part);
        return -1;
    }

    bool can_replicate = (int64_t)part->role->isr_count >= part->role->min_insync;
    if (broker_is_tiered(part) && can_replicate) {
        return stable;
    }

    const struct txnindex_spans *open = &part->transactions.index.open;
    int64_t high = broker_high_watermark(part);
    return open->count == 0 ? high : MAX(stable, MIN(open->spans[0].first, high));
}

int64_t broker_uploadable_end(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    int64_t end = decided_end(part);
    pthread_mutex_unlock(&part->mu);
    return end;
}

int64_t broker_deletable_end(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);

    /* No transaction ends in a corrupted log. */
    bool corrupted = part->transactions.corrupt || broker_is_corrupt(part);
    int64_t end;
    if (corrupted) {
        end = broker_high_watermark(part);
    } else {
        end = decided_end(part);
    }
    pthread_mutex_unlock(&part->mu);
    return end;
}

/* ---- the task of verification.c -------------------------------------------------------------- */

void broker_verification_post(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (!broker_has_transactions(part->broker) || part->transactions.posted) {
        return;
    }

    /* No task may follow the close. On a leader, the end of the open calls this again. */
    if (broker_is_closing(part) || part->state == BROKER_PART_OPENING) {
        return;
    }

    part->transactions.posted = true;
    broker_log_pause_appends(part, &part->transactions.task, BROKER_PAUSE_TASK);
}

static void on_timeout(struct broker_timeout *timeout)
{
    struct broker_partition *part =
        STI_CONTAINER_OF(timeout, struct broker_partition, transactions.timeout);

    pthread_mutex_lock(&part->mu);
    part->transactions.due_us = 0;
    broker_verification_post(part);
    pthread_mutex_unlock(&part->mu);
    broker_partition_unref(part);
}

void broker_verification_schedule(struct broker_partition *part, uint64_t due_us)
{
    struct broker_timeouts *timeouts = &part->broker->timeouts;
    struct broker_timeout *timeout = &part->transactions.timeout;

    pthread_mutex_lock(&part->mu);
    if (broker_is_closing(part)) {
        goto unlock;
    }

    if (part->transactions.due_us == 0) {
        broker_partition_ref(part); /* on_timeout drops it */
    } else if (due_us >= part->transactions.due_us || !broker_timeout_cancel(timeouts, timeout)) {
        /* The timeout is early enough, or has just expired. The task schedules its next run. */
        goto unlock;
    }

    part->transactions.due_us = due_us;
    timeout->expire = on_timeout;
    broker_timeout_start(timeouts, timeout, due_us);

unlock:
    pthread_mutex_unlock(&part->mu);
}

/* ---- open transactions without records ------------------------------------------------------- */

static int stop_at_producer(void *producer_id, const struct sti_batch_header *header)
{
    return header->producer_id == *(const int64_t *)producer_id ? STI_E_END : STI_OK;
}

void broker_deleted_transactions_forget(struct broker_partition *part, struct broker_log *log)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    const struct txnindex_spans *open = &part->transactions.index.open;
    int64_t end = broker_log_end(part);
    struct sti_err err;

    while (!part->leads && open->count > 0 && open->spans->first < broker_log_start(part)) {
        int64_t producer_id = open->spans->producer_id;
        int64_t start = broker_local_start(part);
        if (start > broker_log_start(part)) {
            return; /* the object store may have its batches */
        }
        if (start < end && log->vt->headers(log->store, start, end, stop_at_producer, &producer_id,
                                            &err) != STI_OK) {
            return;
        }

        pthread_mutex_lock(&part->mu);
        txnindex_drop_oldest(&part->transactions.index);
        pthread_mutex_unlock(&part->mu);
        broker_wake_fetches(part, BROKER_WAKE_ALL);
    }
}

/* ---- aborted transactions -------------------------------------------------------------------- */

void broker_aborted_forget(struct broker_partition *part, int64_t offset)
{
    pthread_mutex_lock(&part->mu);
    if (txnindex_search(&part->transactions.index.aborted, offset) > 0) {
        atomic_fetch_add(&part->transactions.version, VERSION_STEP);
        txnindex_trim(&part->transactions.index, offset);
    }
    pthread_mutex_unlock(&part->mu);
}

/* Append the spans that begin before `to`, and have their markers at `from` or later.
 * @return -1; if some are merged, the offset after their markers. Only later spans are appended
 *         then */
static int64_t collect(const struct txnindex_spans *spans, int64_t from, int64_t to,
                       struct buffer *out)
{
    size_t before = out->len;
    int64_t end = -1;

    for (uint32_t i = txnindex_search(spans, from); i < spans->count; i++) {
        const struct txnindex_span *span = &spans->spans[i];

        /* Spans are sorted by their markers, but no later one begins below `stable`. */
        if (span->stable >= to) {
            break;
        }
        if (span->first >= to) {
            continue;
        }

        if (span->producer_id == TXNINDEX_MERGED) {
            out->len = before;
            end = span->last + 1;
        } else {
            const struct sti_aborted aborted = {span->producer_id, span->first, span->last};
            buffer_put(out, &aborted, sizeof aborted);
        }
    }

    return end;
}

struct scan {
    struct txnindex index;
    int64_t to;
};

/* Follow the transactions that have a batch before scan->to, until all have ended. */
static int scan_header(void *arg, const struct sti_batch_header *header)
{
    static const struct txnindex_limits limits = {.spans_max = UINT32_MAX,
                                                  .high_watermark = INT64_MAX};
    struct scan *scan = arg;
    bool inside = header->base_offset < scan->to;

    if (!inside && scan->index.open.count == 0) {
        return STI_E_END;
    }

    /* Beyond the range only markers matter, so that no further transaction is opened. */
    uint32_t wanted = inside ? STI_BATCH_TRANSACTIONAL : STI_BATCH_CONTROL;
    if ((header->attributes & wanted) != 0) {
        if (!txnindex_reserve(&scan->index, &limits)) {
            return STI_E_NO_MEMORY;
        }
        txnindex_note(&scan->index, &limits, header, header->base_offset);
    }

    return STI_OK;
}

static int by_first_offset(const void *a, const void *b)
{
    const struct sti_aborted *one = a;
    const struct sti_aborted *other = b;
    return (one->first_offset > other->first_offset) - (one->first_offset < other->first_offset);
}

/* Append the aborted transactions of a range by reading the batch headers, up to `end` at most. */
static int scan_aborted(struct broker_partition *part, struct broker_log *log, int64_t from,
                        int64_t to, int64_t end, struct buffer *out)
{
    if (log == NULL) {
        return STI_E_WOULD_BLOCK;
    }

    struct scan scan = {.to = to};
    struct sti_err err;
    int rc = log->vt->headers(log->store, from, end, scan_header, &scan, &err);
    if (rc == STI_E_END) {
        rc = STI_OK;
    }

    /* While compaction replaces segments, the scan may have seen both old and new ones. */
    if (rc == STI_OK && atomic_load(&part->transactions.version) % VERSION_STEP != 0) {
        rc = STI_E_UNAVAILABLE;
    }

    (void)collect(&scan.index.aborted, from, to, out);
    txnindex_clear(&scan.index);
    return rc;
}

/* As broker_aborted_find, but transactions with a marker below `marker_min` may be left out. */
static int find_since(struct broker_partition *part, struct broker_log *log, int64_t from,
                      int64_t to, int64_t marker_min, struct buffer *out)
{
    size_t before = out->len;

    pthread_mutex_lock(&part->mu);
    bool known = broker_stable_offset(part) >= 0;
    int64_t end = collect(&part->transactions.index.aborted, MAX(from, marker_min), to, out);
    pthread_mutex_unlock(&part->mu);

    if (!known) {
        return STI_E_UNAVAILABLE;
    }

    /* A merged span has lost its producers, so only the log can name them. */
    if (end >= 0) {
        int rc = scan_aborted(part, log, from, to, end, out);
        if (rc != STI_OK) {
            return rc;
        }
    }
    if (out->failed) {
        return STI_E_NO_MEMORY;
    }

    /* They were collected in the order of their markers. */
    if (out->len > before) {
        qsort(out->data + before, (out->len - before) / sizeof(struct sti_aborted),
              sizeof(struct sti_aborted), by_first_offset);
    }

    return STI_OK;
}

int broker_aborted_find(struct broker_partition *part, struct broker_log *log, int64_t from,
                        int64_t to, struct buffer *out)
{
    return find_since(part, log, from, to, from, out);
}

int broker_transaction_outcome(struct broker_partition *part, struct broker_log *log,
                               int64_t producer_id, int64_t offset, int64_t *marker_min,
                               enum sti_outcome *outcome)
{
    const struct sti_batch_header header = {
        .base_offset = offset, .attributes = STI_BATCH_TRANSACTIONAL, .producer_id = producer_id};
    struct buffer found = {0};

    *outcome = STI_OUTCOME_NONE;

    pthread_mutex_lock(&part->mu);
    int64_t high = broker_high_watermark(part);
    bool known = broker_stable_offset(part) >= 0;
    const struct txnindex_span *open = txnindex_open(&part->transactions.index, producer_id);
    bool is_open = open != NULL && open->first <= offset;
    bool pending = is_open || offset >= high ||
                   txnindex_is_pending(&part->transactions.index, producer_id, offset, high);

    if (is_open && marker_min != NULL) {
        *marker_min = high;
    }
    if (!known) {
        broker_verification_post(part);
    }
    pthread_mutex_unlock(&part->mu);

    if (!known) {
        return STI_E_UNAVAILABLE;
    }
    if (pending) {
        return STI_OK;
    }

    /* Commits are not listed: a transaction that has ended is committed unless it is aborted. */
    int rc = find_since(part, log, offset, offset + 1, marker_min == NULL ? offset : *marker_min,
                        &found);
    if (rc == STI_OK) {
        const struct sti_aborted *aborted = (const void *)found.data;
        bool visible = sti_batch_is_visible(&header, aborted, found.len / sizeof *aborted);
        *outcome = visible ? STI_OUTCOME_COMMIT : STI_OUTCOME_ABORT;
    }

    free(found.data);

    /* The caller may have read the batch before compaction removed it, and its entry in the
     * list. */
    if (*outcome == STI_OUTCOME_COMMIT &&
        offset < broker_partition_snapshot(part).compacted.changed_end) {
        struct sti_batch_header now = {.record_count = 0};
        rc = STI_E_WOULD_BLOCK;
        if (log != NULL) {
            rc = broker_read_header(log, offset, &now, NULL);
        }

        if (rc != STI_OK) {
            *outcome = STI_OUTCOME_NONE;
        } else if (now.record_count <= 0) {
            *outcome = STI_OUTCOME_ABORT;
        }
    }

    return rc;
}

/* ---- transactions that block compaction ------------------------------------------------------ */

int64_t broker_log_far_end(struct broker_partition *part, uint64_t bytes_max)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct broker_log *log = broker_log_get(part);
    int64_t end = 0;
    int64_t start = broker_local_start(part);
    int64_t newest_ms;

    if (log == NULL) {
        return 0;
    }

    /* If storage cannot compact, the size stays 0, and so does the result. */
    const struct sti_storage *vt = log->vt;
    if (STI_IFACE_HAS(vt, replace)) {
        state = broker_log_state(log);
    }

    uint64_t left = state.bytes;
    while (left > bytes_max) {
        uint64_t bytes;
        if (vt->segment(log->store, MAX(start, end), &end, &bytes, &newest_ms) != STI_OK) {
            end = INT64_MAX; /* the active segment */
            break;
        }
        left -= MIN(bytes, left);
    }

    if (end > 0) { /* a compaction may have replaced segments meanwhile */
        uint64_t before = state.bytes;
        state = broker_log_state(log);
        if (state.bytes < before) {
            end = 0;
        }
    }

    broker_log_put(log);
    return end;
}

static void evicted(struct broker_verification *verification)
{
    /* After a failure the transaction is still open, and the caller asks again. */
    free(verification);
}

void broker_transactions_evict(struct broker_partition *part, int64_t before, uint64_t bytes_max)
{
    if (!broker_has_transactions(part->broker)) {
        return;
    }

    int64_t end = broker_log_far_end(part, bytes_max);
    struct buffer old = {0};

    /* Copy the transactions, because the callback `ask` must run without the lock. */
    pthread_mutex_lock(&part->mu);
    const struct txnindex_spans *open = &part->transactions.index.open;
    for (uint32_t i = 0; part->transactions.known && i < open->count; i++) {
        if (open->spans[i].first < MIN(before, end)) {
            buffer_put(&old, &open->spans[i], sizeof *open->spans);
        }
    }

    if (old.len > 0) {
        part->transactions.evicted_end = MIN(before, end);
        broker_verification_post(part);
    }
    pthread_mutex_unlock(&part->mu);

    const struct txnindex_span *spans = (const void *)old.data;
    for (size_t i = 0; !old.failed && i < old.len / sizeof *spans; i++) {
        struct broker_verification *verification = xmalloc(sizeof *verification);
        *verification = (struct broker_verification){.kind = BROKER_ASK_EVICT,
                                                     .producer_id = spans[i].producer_id,
                                                     .epoch = (int32_t)spans[i].epoch,
                                                     .done = evicted};
        part->broker->partitions->callbacks->ask(part->broker, verification);
    }

    free(old.data);
}

void broker_transactions_publish(struct broker_partition *part, const struct txnindex *index,
                                 bool corrupt)
{
    pthread_mutex_lock(&part->mu);
    struct txnindex old = part->transactions.index;
    part->transactions.index = index != NULL ? *index : (struct txnindex){.account = NULL};
    part->transactions.known = index != NULL;
    part->transactions.corrupt = corrupt;
    atomic_fetch_add(&part->transactions.version, VERSION_STEP);
    pthread_mutex_unlock(&part->mu);
    txnindex_clear(&old);
}

uint32_t broker_transactions_version(const struct broker_partition *part)
{
    return atomic_load(&part->transactions.version);
}

void broker_transactions_on_replace(struct broker_partition *part)
{
    atomic_fetch_add(&part->transactions.version, 1);
}
