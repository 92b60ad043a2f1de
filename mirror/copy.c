/* copy.c -- starts a partition, compares both logs, and copies the records.
 *
 *     stopped --copy_start--> comparing --the source reaches the target's end--> copying
 *
 * Every error stops the partition, and a failed connection to the source stops all of them. A start
 * trusts nothing from before: it reads the target's last record, and fetches the source from there. So a
 * source that was created again, or has lost its tail, is noticed before another record is appended.
 *
 * A topic can also be created again and outgrow its copy between two fetches, without any error. The copy
 * then has old records before new ones. So the first start also compares the oldest record.
 */
#include "mirror.h"

enum { BATCH_BYTES = 512 << 10, SENT_BYTES_MAX = 4 << 20, POLL_MS = 50 };

#define START_OVER "delete the topic in the target to copy it again"

/* ---- starting -------------------------------------------------------------------------------- */

static int length_check(struct mirror *m, struct partition *part, struct sti_err *err)
{
    const char *name = part->topic->name;
    int64_t start, end = part->source_end;
    int rc = STI_OK;
    if (end < part->end) { /* another mirror may have copied more since the start of the round */
        rc = source_error(rd_kafka_query_watermark_offsets(m->source.admin, name, part->index,
                                                           &start, &end, source_timeout_ms(m)),
                          name, err);
    }
    if (rc == STI_OK && end < part->end) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "%.50s-%d: the source ends at offset %lld, but the target at %lld. The "
                           "source was created again or has lost records: " START_OVER,
                           name, part->index, (long long)end, (long long)part->end);
    }
    return rc;
}

/* Let a new log begin where that of the source does. */
static int log_start_copy(struct mirror *m, struct partition *part, struct sti_err *err)
{
    const struct sti_assigned before = {.topic = part->topic->name,
                                        .partition = part->index,
                                        .offset = part->source_start,
                                        .timestamp_ms = -1};
    int64_t start;
    int rc = target_skip(m, part, part->source_start, err);
    if (rc == STI_OK) {
        rc = sti_admin_delete_records(m->target, &before, &start, err);
    }
    return rc == STI_E_PRECONDITION ? STI_OK : rc; /* a compacted log begins with the gap */
}

static int deleted_records_skip(struct mirror *m, struct partition *part, struct sti_err *err)
{
    int rc = sti_err_set(
        err, STI_E_DATA_LOSS,
        "%.80s-%d: the source has deleted the offsets %lld to %lld before they were copied%s",
        part->topic->name, part->index, (long long)part->end, (long long)part->source_start - 1,
        m->options.allow_gaps ? "" : ": use --allow-gaps to continue without them");
    if (!m->options.allow_gaps) {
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

int copy_start(struct mirror *m, struct partition *part, struct sti_err *err)
{
    int64_t start = 0;
    int rc = target_read_end(m, part, &start, err);
    if (rc != STI_OK || (rc = length_check(m, part, err)) != STI_OK) {
        return rc;
    }
    bool is_new = !part->has_run && start == 0 && part->last.offset < 0;
    if (is_new && part->source_start > 0) {
        rc = log_start_copy(m, part, err);
    } else if (part->source_start > part->end) {
        rc = deleted_records_skip(m, part, err);
    }
    start = MAX(start, part->source_start);
    part->first.offset = -1;
    if (rc == STI_OK && !part->first_matches) {
        rc = target_read_first(m, part, start, err);
    }
    if (rc != STI_OK) {
        return rc;
    }
    /* The source must also have no record where the target has its last gap. */
    int64_t from = MAX(part->last.offset, start);
    part->last.offset = part->last.offset == from ? from : -1;
    part->has_run = part->comparing = true;
    return fetch_start(m, part, part->first.offset >= 0 ? part->first.offset : from, err);
}

void copy_stop(struct partition *part)
{
    if (part->running) {
        (void)rd_kafka_consume_stop(part->topic->handle, part->index);
        part->running = false;
    }
}

/* Stop a partition unless `rc` is STI_OK. */
static void stop_on_error(struct mirror *m, struct partition *part, int rc,
                          const struct sti_err *err)
{
    if (rc != STI_OK) {
        report_error(m, rc, err);
        copy_stop(part);
        part->topic->synced_ms = 0;
    }
}

/* Stop all partitions if a connection has failed. librdkafka reports that before it delivers anything
 * from the next connection. */
static void connections_check(struct mirror *m)
{
    (void)rd_kafka_poll(m->source.consumer, 0);
    if (!m->source.has_failed) {
        return;
    }
    m->source.has_failed = false;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            copy_stop(topic->partitions[i]);
        }
    }
}

/* ---- comparing ------------------------------------------------------------------------------- */

static int difference_error(const struct partition *part, const char *difference, int64_t offset,
                            struct sti_err *err)
{
    return sti_err_set(err, STI_E_DATA_LOSS,
                       "%.50s-%d: %s at offset %lld. The source was created "
                       "again or has lost records: " START_OVER,
                       part->topic->name, part->index, difference, (long long)offset);
}

/* Compare a sample with the first record that a fetch from its offset has returned, or with NULL. */
static int sample_compare(const struct partition *part, struct sample *sample,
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
        return rc == STI_OK ? fetch_start(m, part, part->last.offset, err) : rc;
    }
    part->comparing = offset < part->end;
    if (part->last.offset >= 0) {
        return sample_compare(part, &part->last, record, err);
    }
    return part->comparing && !part->topic->compacts
               ? difference_error(part, "only the source has a record", offset, err)
               : STI_OK;
}

/* ---- copying --------------------------------------------------------------------------------- */

static void oldest_append_wait(struct mirror *m)
{
    struct partition *part = LIST_OBJECT(list_first(&m->sent), struct partition, sent);
    struct sti_err err;
    STI_ASSERT(part != NULL);
    stop_on_error(m, part, target_wait(m, part, &err), &err);
}

/* Send the collected records, unless their partition has stopped. */
static void run_flush(struct mirror *m)
{
    struct run *run = &m->run;
    struct partition *part = run->part;
    struct sti_err err;
    connections_check(m);
    if (run->count > 0 && part->running) {
        int64_t last = run->messages[run->count - 1]->offset;
        int rc = last - part->end < INT32_MAX
                     ? STI_OK
                     : target_skip(m, part, run->messages[0]->offset, &err);
        stop_on_error(m, part, rc == STI_OK ? target_send(m, part, run, last + 1, &err) : rc, &err);
    }
    for (size_t i = 0; i < run->count; i++) {
        rd_kafka_message_destroy(run->messages[i]);
    }
    run->count = run->bytes = 0;
    while (m->sent_bytes > SENT_BYTES_MAX) {
        oldest_append_wait(m);
    }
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
    bool continues = run->count > 0 && run->part == part;
    if (rc == STI_OK && !part->comparing &&
        (continues ? record.offset <= run->messages[run->count - 1]->offset
                   : record.offset < part->end)) {
        rc = sti_err_set(&err, STI_E_UNAVAILABLE,
                         "%.80s-%d: the source has gone back to offset %lld", part->topic->name,
                         part->index, (long long)record.offset);
    }
    stop_on_error(m, part, rc, &err);
    if (rc != STI_OK || part->comparing) {
        return false;
    }
    size_t bytes = (size_t)record.key_len + record.value_len + record.headers_len;
    if (!continues || run->count == BATCH_RECORDS_MAX || run->bytes + bytes > BATCH_BYTES ||
        record.offset - run->messages[0]->offset >= INT32_MAX) {
        run_flush(m);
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
    source_consumed(m, message);
    if (part == NULL) { /* an error that names no partition */
        m->source.has_failed = true;
    } else if (part->running && message->err != RD_KAFKA_RESP_ERR_NO_ERROR) {
        on_event(m, part, message);
    } else if (part->running && on_record(m, part, message)) {
        return;
    }
    rd_kafka_message_destroy(message);
}

/* Markers and aborted records can follow the last record. A group may have committed the offset after
 * them, which would be out of range without this gap. */
static void end_gaps_fill(struct mirror *m)
{
    struct sti_err err;
    HASH_FOR_EACH (topic, &m->topics, struct topic, node) {
        for (int32_t i = 0; i < topic->partition_count && m->failure.code == STI_OK; i++) {
            struct partition *part = topic->partitions[i];
            if (part->running && part->eof > part->end) {
                stop_on_error(
                    m, part,
                    target_send(m, part, NULL, MIN(part->eof, part->end + INT32_MAX), &err), &err);
            }
        }
    }
}

void copy_records(struct mirror *m, int64_t idle_ms, int64_t busy_ms)
{
    for (int64_t due_ms = busy_ms; m->failure.code == STI_OK && now_ms() < due_ms;) {
        bool waits = m->run.count == 0;
        rd_kafka_message_t *message =
            rd_kafka_consume_queue(m->source.records, waits ? POLL_MS : 0);
        due_ms = message == NULL && waits ? idle_ms : busy_ms;
        if (message != NULL) {
            on_message(m, message);
        } else {
            run_flush(m);
        }
    }
    run_flush(m);
    end_gaps_fill(m);
    while (m->failure.code == STI_OK && !list_is_empty(&m->sent)) {
        oldest_append_wait(m);
    }
}
