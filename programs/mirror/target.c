/* target.c -- reads the end of a partition in the target, and appends to it.
 *
 * Each batch begins at the log end, so the offsets that the source lacks become a gap at its front.
 * Only a gap at the end of the log, or a very long one, needs a batch without records.
 */
#include "mirror.h"

enum { POLL_MS = 2 };

static uint32_t digest_add(uint32_t digest, const void *data, int64_t len)
{
    len = data == NULL ? -1 : len;
    digest = sti_crc32c(digest, &len, sizeof len);
    return len <= 0 ? digest : sti_crc32c(digest, data, (size_t)len);
}

uint32_t record_digest(const struct sti_record *record)
{
    uint32_t digest = digest_add(0, &record->timestamp, sizeof record->timestamp);
    digest = digest_add(digest, record->key, record->key_len);
    digest = digest_add(digest, record->value, record->value_len);
    return digest_add(digest, record->header_count == 0 ? NULL : record->headers,
                      record->headers_len);
}

int target_scan(const struct mirror *m, struct scan *scan, int64_t end, struct sti_err *err)
{
    const struct sti_assigned at = {.topic = scan->topic,
                                    .partition = scan->partition,
                                    .offset = scan->next,
                                    .timestamp_ms = -1};
    struct sti_consumer_config config;
    struct sti_consumer *consumer = NULL;
    int64_t due_ms = now_ms() + m->options.timeout_ms;
    bool continues = true;
    sti_consumer_config_init(&config);

    int rc = sti_consumer_new(&consumer, m->target, &config, &at, 1, err);
    while (rc == STI_OK && continues && scan->next < end) {
        struct sti_records got = {.struct_size = sizeof got};
        rc = sti_consumer_poll(consumer, POLL_MS, &got, err);
        for (size_t i = 0; rc == STI_OK && continues && i < got.count; i++) {
            continues = got.records[i].offset < end && scan->visit(scan->ctx, &got.records[i]);
        }

        due_ms = rc == STI_OK ? now_ms() + m->options.timeout_ms : due_ms;

        /* Retention may have moved the log start meanwhile. */
        if (rc == STI_E_OFFSET_OUT_OF_RANGE || (rc == STI_E_WOULD_BLOCK && now_ms() > due_ms)) {
            rc = sti_err_set(err, STI_E_UNAVAILABLE,
                             "%.80s-%d: cannot read offset %lld of the target", at.topic,
                             at.partition, (long long)scan->next);
        } else if (rc == STI_OK || rc == STI_E_WOULD_BLOCK) {
            rc = sti_consumer_position(consumer, at.topic, at.partition, &scan->next, err);
        }
    }

    sti_consumer_close(consumer);
    scan->next = MIN(scan->next, end);
    return rc;
}

static bool first_note(void *ctx, const struct sti_record *record)
{
    ((struct partition *)ctx)->first = sample_of(record);
    return false;
}

static bool last_note(void *ctx, const struct sti_record *record)
{
    ((struct partition *)ctx)->last = sample_of(record);
    return true;
}

/* Read the offsets from `from` to `end`, and note the first or the last record among them. */
static int sample_read(struct mirror *m, struct partition *part, int64_t from, int64_t end,
                       bool first, struct sti_err *err)
{
    struct scan scan = {part->topic->name, part->index, from, first ? first_note : last_note, part};

    state_unlock();
    int rc = target_scan(m, &scan, end, err);
    state_lock();
    return rc;
}

int target_read_end(struct mirror *m, struct partition *part, struct sti_err *err)
{
    const char *name = part->topic->name;
    int64_t start = 0, end = 0;
    STI_ASSERT(!part->running && !list_is_linked(&part->sent));

    state_unlock();
    sti_appender_free(part->appender); /* the topic may have been created again */
    int rc = sti_appender_new(&part->appender, m->target, name, part->index,
                              STI_APPENDER_KEEP_OFFSETS, err);
    if (rc == STI_OK) {
        rc = sti_admin_list_offset(m->target, name, part->index, STI_START_BEGINNING, &start, err);
    }
    if (rc == STI_OK) {
        rc = sti_admin_list_offset(m->target, name, part->index, STI_START_END, &end, err);
    }
    state_lock();
    if (rc != STI_OK) {
        return rc;
    }

    part->start = start;
    part->end = part->acked = end;
    part->last.offset = -1;

    /* The log can end with a gap, so go back in steps that double. */
    while (rc == STI_OK && part->last.offset < 0 && end > start) {
        int64_t from = MAX(end - (part->end - end) - 2, start);
        rc = sample_read(m, part, from, end, false, err);
        end = from;
    }
    return rc;
}

int target_read_first(struct mirror *m, struct partition *part, int64_t from, struct sti_err *err)
{
    return from < part->last.offset ? sample_read(m, part, from, part->last.offset, true, err)
                                    : STI_OK;
}

/* Wait for the result of an append, and count its records. */
static int result_take(struct mirror *m, struct partition *part, struct sti_err *err)
{
    int64_t end;
    state_unlock();
    int rc = sti_appender_wait(part->appender, &end, err);
    state_lock();

    if (end == part->end) { /* also if an earlier attempt or another mirror has stored the batch */
        part->acked = end;
        m->records += part->sent_records;
        m->bytes += part->sent_bytes;
        return STI_OK;
    }

    if (rc == STI_E_PRECONDITION) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "%.80s-%d: the end of the target has moved, probably by another mirror",
                           part->topic->name, part->index);
    }
    /* A refusal by the broker names its option. One by gRPC does not. */
    if (rc == STI_E_MESSAGE_TOO_LARGE && strstr(err->msg, "_bytes_max") == NULL) {
        return sti_err_wrap(err, rc,
                            "%.50s-%d: for a batch of %zu bytes, raise "
                            "plugins.transport_grpc.max_message_bytes in the target",
                            part->topic->name, part->index, part->sent_bytes);
    }
    return sti_err_wrap(err, rc, "append to %.80s-%d", part->topic->name, part->index);
}

int target_wait(struct mirror *m, struct partition *part, struct sti_err *err)
{
    if (!list_is_linked(&part->sent)) {
        return STI_OK;
    }

    int64_t left_ms = part->slow_ms - now_ms();
    state_unlock();
    bool is_slow = sti_appender_poll(part->appender, (uint32_t)MAX(left_ms, 0)) != STI_OK;
    state_lock();

    int rc = is_slow ? STI_OK : result_take(m, part, err);
    if (!is_slow && rc == STI_OK) {
        link_append_ended(&m->link, part->in_flight, now_ms() - part->sent_ms);
    }

    list_remove(&part->sent);
    if (!part->is_slow) {
        m->sent_bytes -= part->sent_bytes;
    }

    /* All partitions share one queue, so the next records of this one would block the others. */
    part->is_slow = is_slow;
    if (is_slow) {
        link_append_stalled(&m->link);
        copy_suspend(part);
        list_push_back(&m->slow, &part->sent);
    }
    return rc;
}

/* Begin a batch for the offsets from part->end to `end`. */
static void batch_begin(const struct mirror *m, struct sti_batch_builder *builder,
                        const struct partition *part, int64_t end, int64_t timestamp)
{
    STI_ASSERT(end > part->end && end - 1 - part->end <= INT32_MAX);
    const struct sti_batch_header header = {.leader_epoch = -1,
                                            .attributes = (uint32_t)m->options.codec,
                                            .last_offset_delta = (int32_t)(end - 1 - part->end),
                                            .base_timestamp = timestamp,
                                            .max_timestamp = -1,
                                            .producer_id = -1,
                                            .producer_epoch = -1,
                                            .base_sequence = -1,
                                            .total_len = STI_BATCH_HEADER_LEN};
    sti_batch_builder_rewrite(builder, &header);
}

int target_send(struct mirror *m, struct partition *part, const struct run *run, int64_t end,
                struct sti_err *err)
{
    size_t count = run == NULL ? 0 : run->count;
    struct sample newest = part->newest;
    int rc = STI_OK;

    batch_begin(m, m->builder, part, end,
                run == NULL ? -1 : rd_kafka_message_timestamp(run->messages[0], NULL));
    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        struct sti_record record;
        rc = source_record(m, run->messages[i], &record, err);
        if (i == count - 1) {
            newest = sample_of(&record);
        }

        record.offset -= part->end; /* relative to the start of the batch */
        if (rc == STI_OK) {
            rc = sti_batch_builder_keep(m->builder, &record, err);
        }
    }

    const uint8_t *batch = NULL;
    size_t len = 0;
    if (rc == STI_OK) {
        rc = sti_batch_builder_finish(m->builder, &batch, &len, err);
    }
    if (rc == STI_OK) {
        rc = target_wait(m, part, err);
    }
    if (rc != STI_OK || !part->running) {
        return rc;
    }

    rc = sti_appender_start(part->appender, part->end, batch, len, err);
    if (rc != STI_OK) {
        return rc;
    }

    part->end = end;
    part->newest = newest;
    if (part->check.offset < 0) {
        part->check = newest;
    }
    part->sent_ms = now_ms();
    part->sent_records = count;
    part->sent_bytes = run == NULL ? 0 : run->bytes;
    m->sent_bytes += part->sent_bytes;
    part->in_flight = m->sent_bytes;
    part->slow_ms = part->sent_ms + link_append_limit_ms(&m->link, part->in_flight);
    list_push_back(&m->sent, &part->sent);
    return STI_OK;
}

int target_skip(struct mirror *m, struct partition *part, int64_t end, struct sti_err *err)
{
    STI_ASSERT(!list_is_linked(&part->sent));
    part->sent_records = part->sent_bytes = 0;

    struct sti_batch_builder *builder = NULL; /* another thread may have a batch in m->builder */
    int rc = sti_batch_builder_new(&builder, m->options.codec, 0, err);
    while (rc == STI_OK && part->end < end) {
        int64_t batch_end = MIN(end, part->end + INT32_MAX);
        const uint8_t *batch;
        size_t len;

        batch_begin(m, builder, part, batch_end, -1);
        rc = sti_batch_builder_finish(builder, &batch, &len, err);
        if (rc == STI_OK) {
            rc = sti_appender_start(part->appender, part->end, batch, len, err);
        }
        if (rc == STI_OK) {
            part->end = batch_end;
            rc = result_take(m, part, err);
        }
    }

    sti_batch_builder_free(builder);
    return rc;
}
