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

/* Read the offsets from `from` to `end`, and note the first or the last record among them. */
static int sample_read(struct mirror *m, struct partition *part, int64_t from, int64_t end,
                       bool first, struct sti_err *err)
{
    const struct sti_assigned at = {
        .topic = part->topic->name, .partition = part->index, .offset = from, .timestamp_ms = -1};
    struct sample *sample = first ? &part->first : &part->last;
    struct sti_consumer_config config;
    struct sti_consumer *consumer = NULL;
    int64_t due_ms = now_ms() + m->options.timeout_ms;
    sti_consumer_config_init(&config);
    int rc = sti_consumer_new(&consumer, m->target, &config, &at, 1, err);
    while (rc == STI_OK && from < end) {
        struct sti_records got = {.struct_size = sizeof got};
        rc = sti_consumer_poll(consumer, POLL_MS, &got, err);
        for (size_t i = 0; rc == STI_OK && i < got.count && got.records[i].offset < end; i++) {
            *sample = (struct sample){got.records[i].offset, record_digest(&got.records[i])};
            end = first ? sample->offset : end;
        }
        due_ms = rc == STI_OK ? now_ms() + m->options.timeout_ms : due_ms;
        /* Retention may have moved the log start meanwhile. */
        if (rc == STI_E_OFFSET_OUT_OF_RANGE || (rc == STI_E_WOULD_BLOCK && now_ms() > due_ms)) {
            rc = sti_err_set(err, STI_E_UNAVAILABLE,
                             "%.80s-%d: cannot read offset %lld of the target", at.topic,
                             at.partition, (long long)from);
        } else if (rc == STI_OK || rc == STI_E_WOULD_BLOCK) {
            rc = sti_consumer_position(consumer, at.topic, at.partition, &from, err);
        }
    }
    sti_consumer_close(consumer);
    return rc;
}

int target_read_end(struct mirror *m, struct partition *part, int64_t *start, struct sti_err *err)
{
    const char *name = part->topic->name;
    int64_t end = 0;
    int rc;
    STI_ASSERT(!list_is_linked(&part->sent));
    sti_appender_free(part->appender); /* the topic may have been created again */
    if ((rc = sti_appender_new(&part->appender, m->target, name, part->index,
                               STI_APPENDER_KEEP_OFFSETS, err)) != STI_OK ||
        (rc = sti_admin_list_offset(m->target, name, part->index, STI_START_BEGINNING, start,
                                    err)) != STI_OK ||
        (rc = sti_admin_list_offset(m->target, name, part->index, STI_START_END, &end, err)) !=
            STI_OK) {
        return rc;
    }
    part->end = end;
    part->last.offset = -1;
    /* The log can end with a gap, so go back in steps that double. */
    while (rc == STI_OK && part->last.offset < 0 && end > *start) {
        int64_t from = MAX(end - (part->end - end) - 2, *start);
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

int target_wait(struct mirror *m, struct partition *part, struct sti_err *err)
{
    int64_t end;
    if (!list_is_linked(&part->sent)) {
        return STI_OK;
    }
    int rc = sti_appender_wait(part->appender, &end, err);
    list_remove(&part->sent);
    m->sent_bytes -= part->sent_bytes;
    if (end == part->end) { /* also if an earlier attempt or another mirror has stored the batch */
        m->records += part->sent_records;
        m->bytes += part->sent_bytes;
        return STI_OK;
    }
    if (rc == STI_E_PRECONDITION) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "%.80s-%d: the end of the target has moved, probably by another mirror",
                           part->topic->name, part->index);
    }
    return sti_err_wrap(err, rc, "append to %.80s-%d", part->topic->name, part->index);
}

int target_send(struct mirror *m, struct partition *part, const struct run *run, int64_t end,
                struct sti_err *err)
{
    STI_ASSERT(end > part->end && end - 1 - part->end <= INT32_MAX);
    const struct sti_batch_header header = {
        .leader_epoch = -1,
        .attributes = (uint32_t)m->options.codec,
        .last_offset_delta = (int32_t)(end - 1 - part->end),
        .base_timestamp = run == NULL ? -1 : rd_kafka_message_timestamp(run->messages[0], NULL),
        .max_timestamp = -1,
        .producer_id = -1,
        .producer_epoch = -1,
        .base_sequence = -1,
        .total_len = STI_BATCH_HEADER_LEN};
    const uint8_t *batch;
    size_t len, count = run == NULL ? 0 : run->count;
    int rc = STI_OK;
    sti_batch_builder_rewrite(m->builder, &header);
    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        struct sti_record record;
        rc = source_record(m, run->messages[i], &record, err);
        record.offset -= part->end;
        rc = rc == STI_OK ? sti_batch_builder_keep(m->builder, &record, err) : rc;
    }
    if (rc != STI_OK || (rc = sti_batch_builder_finish(m->builder, &batch, &len, err)) != STI_OK ||
        (rc = target_wait(m, part, err)) != STI_OK ||
        (rc = sti_appender_start(part->appender, part->end, batch, len, err)) != STI_OK) {
        return rc;
    }
    part->end = end;
    part->sent_records = count;
    part->sent_bytes = run == NULL ? 0 : run->bytes;
    m->sent_bytes += part->sent_bytes;
    list_push_back(&m->sent, &part->sent);
    return STI_OK;
}

int target_skip(struct mirror *m, struct partition *part, int64_t end, struct sti_err *err)
{
    int rc = STI_OK;
    while (rc == STI_OK && part->end < end) {
        rc = target_send(m, part, NULL, MIN(end, part->end + INT32_MAX), err);
    }
    return rc == STI_OK ? target_wait(m, part, err) : rc;
}
