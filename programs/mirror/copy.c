/* copy.c -- starts a partition, compares both logs, and copies the records.
 *
 *     stopped --copy_start--> comparing --the source reaches the target's end--> copying
 *
 * Every error stops the partition. A start trusts nothing from before: it reads the target's last
 * record, and fetches the source from there. After a failed connection to the source, all
 * partitions go back to comparing. So a source that was created again, or has lost its tail, is
 * noticed before another record is appended.
 *
 * A topic can also be created again and outgrow its copy between two fetches, without any error.
 * The copy then has old records before new ones. So the first start also compares the oldest
 * record, and verify.c checks the partitions that run.
 */
#include "mirror.h"
#include "schemas.h"

enum { BATCH_BYTES = 512 << 10, POLL_MS = 50 };

#define SOURCE_HAS_LOST                                                                            \
    "The source was created again or has lost records, so the target may have their only copy. "   \
    "Keep it, and use --exclude-topics"

/* ---- starting -------------------------------------------------------------------------------- */

static int length_check(struct mirror *m, struct partition *part, struct sti_err *err)
{
    const char *name = part->topic->name;
    int64_t start, end = part->source_end;
    int rc = STI_OK;
    if (end < part->end) { /* another mirror may have copied more since the start of the round */
        state_unlock();
        rc = source_error(rd_kafka_query_watermark_offsets(m->source.admin, name, part->index,
                                                           &start, &end, source_timeout_ms(m)),
                          name, err);
        state_lock();
    }

    if (rc == STI_OK && end < part->end) {
        return sti_err_set(
            err, STI_E_DATA_LOSS,
            "%.50s-%d: the source ends at offset %lld, but the target at %lld. " SOURCE_HAS_LOST,
            name, part->index, (long long)end, (long long)part->end);
    }
    return rc;
}

int copy_log_start(struct mirror *m, struct partition *part, struct sti_err *err)
{
    const struct sti_assigned before = {.topic = part->topic->name,
                                        .partition = part->index,
                                        .offset = MIN(part->source_start, part->acked),
                                        .timestamp_ms = -1};
    if (before.offset <= part->start) {
        return STI_OK;
    }

    int64_t start;
    state_unlock();
    int rc = sti_admin_delete_records(m->target, &before, &start, err);
    state_lock();
    if (rc != STI_OK && rc != STI_E_PRECONDITION) { /* a compacted log keeps its start */
        return sti_err_wrap(err, rc, "delete records of %.80s-%d", before.topic, part->index);
    }

    part->start = before.offset;
    return STI_OK;
}

static int deleted_records_skip(struct mirror *m, struct partition *part, struct sti_err *err)
{
    /* Without retention, an application has deleted them on purpose, as Kafka Streams does. */
    bool is_allowed = m->options.allow_gaps || part->topic->keeps_forever;
    int rc = sti_err_set(
        err, STI_E_DATA_LOSS,
        "%.80s-%d: the source has deleted the offsets %lld to %lld before they were copied%s",
        part->topic->name, part->index, (long long)part->end, (long long)part->source_start - 1,
        is_allowed ? "" : ": use --allow-gaps to continue without them");

    if (!is_allowed) {
        return rc;
    }

    report_line("warning: %s", err->msg);
    return target_skip(m, part, part->source_start, err);
}

static int fetch_start(struct mirror *m, struct partition *part, int64_t from, struct sti_err *err)
{
    part->eof = -1;
    part->running = rd_kafka_consume_start_queue(part->topic->handle, part->index, from,
                                                 m->source.records) == 0;
    return part->running ? STI_OK : source_error(rd_kafka_last_error(), part->topic->name, err);
}

/* Fetch the source from the records that must match the target. */
static int comparison_start(struct mirror *m, struct partition *part, struct sti_err *err)
{
    /* The source must also have no record where the target has its last gap. */
    int64_t start = MAX(part->start, part->source_start);
    int64_t from = MAX(part->newest.offset, start);
    part->last = part->newest;
    if (part->last.offset != from) {
        part->last.offset = -1;
    }

    part->has_run = part->comparing = true;
    return fetch_start(m, part, part->first.offset >= 0 ? part->first.offset : from, err);
}

bool copy_is_using(const struct mirror *m, const struct partition *part)
{
    bool has_records = m->run.count > 0 && m->run.part == part;
    return has_records || m->current == part || list_is_linked(&part->sent);
}

int copy_start(struct mirror *m, struct partition *part, struct sti_err *err)
{
    if (copy_is_using(m, part)) { /* a later round starts it */
        return STI_OK;
    }

    int rc = target_read_end(m, part, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = length_check(m, part, err);
    if (rc != STI_OK) {
        return rc;
    }

    verify_stop(part);
    part->newest = part->last;
    rc = tombstones_check(m, part, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (!part->has_run || part->check.offset < 0 || part->check.offset >= part->end) {
        part->check = part->last;
    }

    /* Records keep their offsets, so the target skips those that the source has deleted. */
    bool is_new = !part->has_run && part->start == 0 && part->last.offset < 0;
    if (is_new && part->source_start > 0) {
        rc = target_skip(m, part, part->source_start, err);
        if (rc == STI_OK) {
            rc = copy_log_start(m, part, err);
        }
    } else if (part->source_start > part->end) {
        rc = deleted_records_skip(m, part, err);
    }

    int64_t start = MAX(part->start, part->source_start);
    part->first.offset = -1;
    if (rc == STI_OK && !part->first_matches) {
        rc = target_read_first(m, part, start, err);
    }
    if (rc != STI_OK ||
        now_ms() < part->topic->retry_ms) { /* the topic may have stopped meanwhile */
        return rc;
    }

    return comparison_start(m, part, err);
}

void copy_stop(struct partition *part)
{
    part->suspended = false;
    if (part->running) {
        (void)rd_kafka_consume_stop(part->topic->handle, part->index);
        part->running = false;
        part->resume_due_ms = 0;
    }
}

/* Stop a partition unless `rc` is STI_OK. */
static void stop_on_error(struct mirror *m, struct partition *part, int rc,
                          const struct sti_err *err)
{
    if (rc != STI_OK) {
        topic_error(m, part->topic, rc, err);
        copy_stop(part);
        part->topic->synced_ms = 0;
    }
}

void copy_suspend(struct partition *part)
{
    bool was_running = part->running || part->suspended;
    int64_t due_ms = part->resume_due_ms;

    copy_stop(part);
    part->suspended = was_running;
    part->resume_due_ms = due_ms;
}

void copy_resume(struct mirror *m, struct partition *part)
{
    if (m->is_replacing || (part->is_slow && list_is_linked(&part->sent))) {
        return; /* the end of that resumes it */
    }

    /* Only copy_start decides about deleted records, and chooses another oldest one. */
    bool has_first = part->first.offset < 0 || part->first.offset >= part->source_start;
    bool can_resume = part->suspended && has_first && part->source_start <= part->end;
    part->suspended = false;

    /* The new clients can be sent to the same dead follower, and need time to connect. */
    part->resume_due_ms = can_resume && part->resume_due_ms != 0 ? now_ms() + RESUME_MS : 0;
    if (can_resume) {
        struct sti_err err;
        stop_on_error(m, part, comparison_start(m, part, &err), &err);
    }
}

/* Compare a running partition again. This must not wait for a round, because rounds fail as long as
 * the metadata names any leader that does not respond. */
static void comparison_repeat(struct mirror *m, struct partition *part)
{
    /* Only copy_start chooses the oldest record, and decides about deleted ones. */
    bool can_repeat = part->running && part->first.offset < 0 && part->source_start <= part->end;

    /* A fetch that works delivers a record or the end of the partition. Further failures do not
     * extend the time for that, and a partition that has not begun to copy may be just slow. */
    int64_t due_ms = partition_is_copying(part) ? now_ms() + RESUME_MS : part->resume_due_ms;

    if (part->suspended) { /* copy_resume compares it */
        return;
    }

    copy_stop(part);
    if (can_repeat) {
        struct sti_err err;
        part->resume_due_ms = due_ms;
        stop_on_error(m, part, comparison_start(m, part, &err), &err);
    }
}

/* Compare all partitions again if a connection has failed. librdkafka reports that before it
 * delivers anything from the next connection. */
static void connections_check(struct mirror *m)
{
    (void)rd_kafka_poll(m->source.consumer, 0);
    if (!atomic_exchange(&m->source.has_failed, false)) {
        return;
    }

    m->link.disturbed_ms = now_ms();
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            comparison_repeat(m, topic->partitions[i]);
        }
    }
}

/* ---- comparing ------------------------------------------------------------------------------- */

static int difference_error(const struct partition *part, const char *difference, int64_t offset,
                            struct sti_err *err)
{
    part->topic->diverged = true;
    return sti_err_set(err, STI_E_DATA_LOSS, "%.50s-%d: %s at offset %lld. " SOURCE_HAS_LOST,
                       part->topic->name, part->index, difference, (long long)offset);
}

int sample_compare(const struct partition *part, struct sample *sample,
                   const struct sti_record *record, struct sti_err *err)
{
    int64_t offset = sample->offset;
    sample->offset = -1;
    if (record != NULL && record->offset == offset) {
        return record_digest(record) == sample->digest
                   ? STI_OK
                   : difference_error(part, "the records differ", offset, err);
    }

    return part->topic->compacts
               ? STI_OK
               : difference_error(part, "only the target has a record", offset, err);
}

/* Compare a record of the source with the target. With compaction, either side may lack it.
 * @param record  NULL: the source ends at `offset` */
static int compare(struct mirror *m, struct partition *part, int64_t offset,
                   const struct sti_record *record, struct sti_err *err)
{
    if (record == NULL && offset < part->end) { /* an open transaction hides the rest */
        return STI_OK;
    }

    if (part->first.offset >= 0) {
        int rc = sample_compare(part, &part->first, record, err);
        part->first_matches = rc == STI_OK;
        copy_stop(part);
        if (rc != STI_OK) {
            return rc;
        }
        return fetch_start(m, part, part->last.offset, err);
    }

    part->comparing = offset < part->end;
    if (part->last.offset >= 0) {
        return sample_compare(part, &part->last, record, err);
    }

    if (part->comparing && !part->topic->compacts) {
        return difference_error(part, "only the source has a record", offset, err);
    }
    return STI_OK;
}

/* ---- copying --------------------------------------------------------------------------------- */

static void oldest_append_wait(struct mirror *m)
{
    struct partition *part = LIST_OBJECT(list_first(&m->sent), struct partition, sent);
    struct sti_err err;
    STI_ASSERT(part != NULL);
    stop_on_error(m, part, target_wait(m, part, &err), &err);
}

/* Take the results of the appends in a list that have ended. */
static void appends_collect(struct mirror *m, struct list *list)
{
    LIST_FOR_EACH_SAFE (part, list, struct partition, sent) {
        if (sti_appender_poll(part->appender, 0) == STI_OK) {
            struct sti_err err;
            stop_on_error(m, part, target_wait(m, part, &err), &err);

            /* A start would read a whole batch of the target, which is slow on a narrow link. */
            if (part->suspended) {
                copy_resume(m, part);
            }
        }
    }
}

static int run_send(struct mirror *m, const struct run *run, struct sti_err *err)
{
    struct partition *part = run->part;
    int64_t last = run->messages[run->count - 1]->offset;

    if (last - part->end >= INT32_MAX) { /* the gap does not fit into the batch */
        int rc = target_wait(m, part, err);
        if (rc == STI_OK && part->running) {
            rc = target_skip(m, part, run->messages[0]->offset, err);
        }
        if (rc != STI_OK || !part->running) {
            return rc;
        }
    }
    return target_send(m, part, run, last + 1, err);
}

/* Send the collected records, unless their partition has stopped copying. */
static void run_flush(struct mirror *m)
{
    struct run *run = &m->run;
    struct partition *part = run->part;
    struct sti_err err;

    /* A batch that is larger than the window goes alone. */
    while (run->count > 0 && m->sent_bytes > 0 && m->sent_bytes + run->bytes > m->link.window) {
        oldest_append_wait(m);
    }

    connections_check(m);
    if (run->count > 0 && partition_is_copying(part)) {
        stop_on_error(m, part, run_send(m, run, &err), &err);
    }

    for (size_t i = 0; i < run->count; i++) {
        rd_kafka_message_destroy(run->messages[i]);
    }
    run->count = run->bytes = 0;
}

/* @return true if the run has taken the message */
static bool on_record(struct mirror *m, struct partition *part, rd_kafka_message_t *message)
{
    struct run *run = &m->run;
    struct sti_record record;
    struct sti_err err;

    int rc = source_record(m, message, &record, &err);
    if (rc == STI_OK && part->comparing) {
        rc = compare(m, part, record.offset, &record, &err);
    }
    if (rc == STI_OK && !part->comparing) {
        rc = schemas_check_record(m, part, &record, &err);
        if (rc != STI_OK) { /* the records before it are fine */
            run_flush(m);
        }
    }

    bool continues = run->count > 0 && run->part == part;
    int64_t previous = continues ? run->messages[run->count - 1]->offset : part->end - 1;
    if (rc == STI_OK && !part->comparing && record.offset <= previous) {
        rc = sti_err_set(&err, STI_E_UNAVAILABLE,
                         "%.80s-%d: the source has gone back to offset %lld", part->topic->name,
                         part->index, (long long)record.offset);
    }

    stop_on_error(m, part, rc, &err);
    if (rc != STI_OK || part->comparing) {
        return false;
    }
    if (record.offset > previous + 1 && tombstones_note_gap(m, part)) {
        copy_stop(part);
        return false;
    }

    size_t bytes = (size_t)record.key_len + record.value_len + record.headers_len;
    size_t bytes_max = MIN((size_t)BATCH_BYTES, m->link.window);
    bool full = run->count == BATCH_RECORDS_MAX || run->bytes + bytes > bytes_max;

    /* A batch stores each offset as a 32-bit delta. */
    if (!continues || full || record.offset - run->messages[0]->offset >= INT32_MAX) {
        run_flush(m);
    }
    if (!partition_is_copying(part)) { /* it has stopped copying during the flush */
        return false;
    }

    part->eof = -1;
    run->part = part;
    run->messages[run->count++] = message;
    run->bytes += bytes;
    return true;
}

static void on_event(struct mirror *m, struct partition *part, const rd_kafka_message_t *message)
{
    struct sti_err err;
    int rc = STI_OK;

    if (message->err == RD_KAFKA_RESP_ERR__PARTITION_EOF) {
        part->eof = message->offset;
        rc = part->comparing ? compare(m, part, message->offset, NULL, &err) : STI_OK;
    } else if (message->err != RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE) {
        /* librdkafka reports that error for batches without records, and skips nothing. */
        rc = source_error(message->err, rd_kafka_message_errstr(message), &err);
        (void)sti_err_wrap(&err, rc, "%.80s-%d", part->topic->name, part->index);
    }
    stop_on_error(m, part, rc, &err);
}

static void on_message(struct mirror *m, rd_kafka_message_t *message)
{
    struct partition *part =
        message->rkt == NULL
            ? NULL
            : partition_find(m, rd_kafka_topic_name(message->rkt), message->partition);
    m->current = part;
    source_consumed(m, message);
    if (part != NULL) {
        part->resume_due_ms = 0;
    }

    if (part == NULL) { /* an error that names no partition */
        m->source.has_failed = true;
    } else if (part->running && message->err != RD_KAFKA_RESP_ERR_NO_ERROR) {
        on_event(m, part, message);
    } else if (part->running && on_record(m, part, message)) {
        return;
    }
    rd_kafka_message_destroy(message);
}

/* Markers and aborted records can follow the last record. A group may have committed the offset
 * after them, which would be out of range without this gap. */
static void end_gaps_fill(struct mirror *m)
{
    struct sti_err err;

    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            struct partition *part = topic->partitions[i];
            if (!part->running || part->eof <= part->end || list_is_linked(&part->sent)) {
                continue;
            }

            if (tombstones_note_gap(m, part)) {
                copy_stop(part);
            } else {
                stop_on_error(
                    m, part,
                    target_send(m, part, NULL, MIN(part->eof, part->end + INT32_MAX), &err), &err);
            }
        }
    }
}

/* Messages are only taken with the lock, so that none is from before a restart of its partition. */
static void records_await(struct mirror *m)
{
    const struct timespec due = timespec_in_ms(CLOCK_MONOTONIC, POLL_MS);

    state_unlock();
    (void)sem_clockwait(&m->source.has_records, CLOCK_MONOTONIC, &due);
    while (sem_trywait(&m->source.has_records) == 0) {
        /* One look at the queue serves all earlier posts. */
    }
    state_lock();
}

void *copy_thread(void *arg)
{
    struct mirror *m = arg;
    int64_t collect_ms = 0;

    state_lock();
    while (!m->ending) {
        rd_kafka_message_t *message = rd_kafka_consume_queue(m->source.records, 0);
        if (message != NULL) {
            on_message(m, message);
            m->current = NULL;
        } else {
            run_flush(m);
            records_await(m);
        }

        if (now_ms() >= collect_ms) {
            run_flush(m);
            appends_collect(m, &m->sent);
            appends_collect(m, &m->slow);
            end_gaps_fill(m);
            collect_ms = now_ms() + POLL_MS;
        }
    }

    run_flush(m);
    state_unlock();
    return NULL;
}
