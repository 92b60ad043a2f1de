/* decode.c -- filters the records of a request, and writes a row for each match. */
#include <stdlib.h>

#include "streamit/minmax.h"
#include "worker.h"

struct scan {
    struct job *job;
    const char *topic;
    const struct sti_aborted *aborted;
    struct expression *filter;
    struct serde_reader reader;
    struct sti_batch_iter iter;
    struct buffer line;
    uint32_t row_count;
    size_t rows_pos; /* in job->out */
    bool is_over;
};

static int schema_get(struct job *job, const struct sti_schema_id *id, bool is_guess,
                      struct serde_schema **out, struct sti_err *err)
{
    const struct known_schema *schema = job_schema(job, id, is_guess, err);
    if (schema == NULL) {
        return err->code;
    }

    *out = serde_schema_ref(schema->parsed);
    return STI_OK;
}

static int schema_find(void *job, const struct sti_schema_id *id, struct serde_schema **out,
                       struct sti_err *err)
{
    return schema_get(job, id, false, out, err);
}

static int schema_guess(void *job, const struct sti_schema_id *id, struct serde_schema **out,
                        struct sti_err *err)
{
    return schema_get(job, id, true, out, err);
}

static int owner_find(void *job, const struct sti_schema_id *id, const char *topic, bool is_key,
                      enum sti_schema_owner *out, struct sti_err *err)
{
    (void)topic, (void)err;
    *out = job_schema_owner(job, id, is_key);
    return STI_OK;
}

/* ---- rows ----------------------------------------------------------------------------------- */

static void part_describe(struct scan *scan, const struct sti_record *record,
                          enum expression_subject which, struct wire_part *out)
{
    const struct serde_part *part = serde_reader_part(&scan->reader, which);
    struct sti_schema_mark mark;

    (void)sti_schema_mark_find(record, which == SUBJECT_KEY, &mark);
    *out = (struct wire_part){.whole_data_len =
                                  which == SUBJECT_KEY ? record->key_len : record->value_len,
                              .whole_json_len = part->is_json ? (uint32_t)part->len : 0,
                              .schema_id = part->has_id ? part->id.number : 0,
                              .status = part->err.code,
                              .is_in_header = part->has_id && mark.is_in_header};
    if (part->is_json && part->has_id) {
        out->lacks_names = job_schema(scan->job, &part->id, false, NULL)->parsed->lacks_names;
    }
}

static void part_write(struct scan *scan, const struct sti_record *record,
                       enum expression_subject which)
{
    const struct serde_part *part = serde_reader_part(&scan->reader, which);
    struct buffer *out = &scan->job->out;
    size_t max =
        scan->job->request.part_bytes_max > 0 ? scan->job->request.part_bytes_max : SIZE_MAX;
    char guid[STI_GUID_TEXT_SIZE];

    if (which == SUBJECT_KEY) {
        wire_put_blob(out, record->key, MIN(record->key_len, max));
    } else {
        wire_put_blob(out, record->value, MIN(record->value_len, max));
    }

    size_t json_len = part->is_json ? MIN(part->len, max) : 0;
    while (json_len > 0 && json_len < part->len && (part->data[json_len] & 0xc0) == 0x80) {
        json_len--; /* do not split a UTF-8 character */
    }
    wire_put_blob(out, part->is_json ? part->data : NULL, json_len);

    const char *format = part->is_json ? "integer" : NULL;
    if (part->is_json && part->has_id) {
        format = job_schema(scan->job, &part->id, false, NULL)->format;
    }
    wire_put_text(out, format);
    wire_put_text(out, part->message);

    const char *warning =
        (scan->job->request.flags & STI_SERDE_WARNINGS) != 0 ? part->warning : NULL;
    wire_put_text(out, part->err.code != STI_OK ? part->err.msg : warning);
    wire_put_text(out,
                  part->has_id && part->id.has_guid ? sti_schema_id_format(&part->id, guid) : NULL);
}

static void row_write(struct scan *scan, const struct sti_record *record, bool is_undecided)
{
    const struct wire_request *request = &scan->job->request;
    struct buffer *out = &scan->job->out;
    struct wire_row row = {record->offset, record->timestamp, is_undecided, {{0}}};
    bool has_parts = (request->flags & STI_SERDE_PARTS) != 0;

    for (int which = 0; has_parts && which < SERDE_PARTS; which++) {
        part_describe(scan, record, (enum expression_subject)which, &row.parts[which]);
    }
    buffer_put8(out, WIRE_ROW);
    buffer_put(out, &row, sizeof row);

    scan->line.len = 0;
    if ((request->flags & STI_SERDE_LINES) != 0) {
        serde_reader_put_json(&scan->reader, scan->topic, request->partition, &scan->line);
        buffer_put8(&scan->line, '\n');
        out->failed |= scan->line.failed;
    }
    wire_put_blob(out, scan->line.len > 0 ? scan->line.data : NULL, scan->line.len);

    bool has_headers = has_parts && request->part_bytes_max == 0;
    wire_put_blob(out, has_headers ? record->headers : NULL, record->headers_len);
    for (int which = 0; which < SERDE_PARTS; which++) {
        if (has_parts) {
            part_write(scan, record, (enum expression_subject)which);
            continue;
        }
        for (int i = 0; i < WIRE_PART_BLOBS; i++) {
            wire_put_text(out, NULL);
        }
    }
    scan->row_count++;
}

/* ---- records -------------------------------------------------------------------------------- */

static void undecided_note(struct job *job, const struct serde_miss *miss)
{
    if (job->result.undecided_count++ == 0) {
        job->result.undecided_at = job->at;
        (void)sti_err_set(&job->result.undecided_err, STI_E_INVALID_ARGUMENT, "the %s %s: %s",
                          miss->part, miss->is_undecoded ? "is not decoded" : "has no fields",
                          miss->reason);
    }
}

static void guilty_refuse(struct scan *scan, const struct sti_record *record)
{
    struct sti_err err = scan->job->request.guilt;

    err.code = STI_E_INVALID_ARGUMENT;
    serde_reader_refuse(&scan->reader, SUBJECT_VALUE, &err);
    if (scan->reader.as[SUBJECT_KEY] == SERDE_AUTO && sti_schema_is_possible(record, true)) {
        serde_reader_refuse(&scan->reader, SUBJECT_KEY, &err);
    }
}

/* @return false if the record has to wait for a schema */
static bool record_scan(struct scan *scan, const struct sti_record *record)
{
    struct job *job = scan->job;
    struct serde_miss miss = {0};
    bool is_guilty = record->offset == job->request.guilty, matches = scan->filter == NULL;

    job_announce(job, record->offset);
    serde_reader_start(&scan->reader, record);
    if (is_guilty) {
        guilty_refuse(scan, record);
    }

    /* The filter itself may be what crashes on the guilty record. */
    if (is_guilty && scan->filter != NULL) {
        miss = (struct serde_miss){
            .part = "record", .reason = job->request.guilt.msg, .is_undecoded = true};
    } else if (scan->filter != NULL) {
        matches = serde_reader_matches(&scan->reader, scan->filter, &miss);
    }

    bool is_undecided = (!matches && miss.is_undecoded) ||
                        (miss.is_unknown && (job->request.flags & STI_SERDE_NOT_JSON) != 0);
    bool has_row = matches || (is_undecided && (job->request.flags & STI_SERDE_UNDECIDED) != 0);
    if (has_row) {
        (void)serde_reader_part(&scan->reader, SUBJECT_KEY);
        (void)serde_reader_part(&scan->reader, SUBJECT_VALUE);
    }
    if (job->lacks_schema) {
        return false;
    }

    if (miss.part != NULL) {
        undecided_note(job, &miss);
    }
    if (has_row) {
        row_write(scan, record, is_undecided);
    }
    return true;
}

static bool is_full(const struct scan *scan)
{
    const struct wire_request *request = &scan->job->request;
    return (request->rows_max > 0 && scan->row_count >= request->rows_max) ||
           (request->bytes_max > 0 && scan->job->out.len - scan->rows_pos >= request->bytes_max);
}

static int batch_scan(struct scan *scan, const uint8_t *data, size_t len, struct sti_err *err)
{
    struct job *job = scan->job;
    const struct wire_request *request = &job->request;
    size_t inflated_max = job->memory_bytes / WIRE_MEMORY_PARTS;
    struct sti_record record;

    if (request->inflated_max > 0) {
        inflated_max = MIN(inflated_max, request->inflated_max);
    }

    int rc = sti_batch_iter_init(&scan->iter, data, len, inflated_max, err);
    while (rc == STI_OK && (rc = sti_batch_iter_next(&scan->iter, &record, err)) == STI_OK &&
           record.offset < request->to) {
        if (record.offset < job->result.next) {
            continue;
        }

        bool is_in_time =
            record.timestamp >= request->since_ms && record.timestamp < request->until_ms;
        if (is_in_time && !record_scan(scan, &record)) {
            scan->is_over = true;
            break;
        }

        job->result.next = record.offset + 1;
        if (is_full(scan) || job_is_over(job)) {
            scan->is_over = true;
            break;
        }
    }

    if (rc == STI_E_NO_MEMORY) {
        worker_out_of_memory();
    }
    return rc == STI_E_END ? STI_OK : rc;
}

/* The plugin has checked the headers. */
static void batches_scan(struct scan *scan)
{
    struct job *job = scan->job;
    const struct wire_request *request = &job->request;
    struct sti_batch_header header;
    struct sti_err err = {0};

    while (!scan->is_over && job->result.next < request->to &&
           sti_batch_header_decode(job->body.at, job->body.left, &header, NULL) == STI_OK) {
        const uint8_t *data = cursor_get_bytes(&job->body, header.total_len);
        bool is_read = header.base_offset < request->to &&
                       sti_batch_is_visible(&header, scan->aborted, request->aborted_count);
        int64_t end = MIN(sti_batch_last_offset(&header) + 1, request->to);
        int rc = is_read ? batch_scan(scan, data, header.total_len, &err) : STI_OK;

        /* The rows so far are a result, and the next request meets the error at once. */
        if (rc != STI_OK) {
            if (job->result.next == request->from) {
                job->result.err = err;
                job->result.next = rc == STI_E_MESSAGE_TOO_LARGE ? end : request->from;
            }
            return;
        }
        if (!scan->is_over) {
            job->result.next = MAX(job->result.next, end);
        }
    }
}

/* ---- the filter ----------------------------------------------------------------------------- */

static void on_warning(void *arg, const char *warning)
{
    wire_put_text(arg, warning);
}

/* Report each condition by itself, because another request may have the records that meet it. */
static void conditions_write(const struct expression *first, uint32_t *index, struct buffer *out)
{
    for (const struct expression *node = first; node != NULL; node = node->next, ++*index) {
        struct expression alone;
        memcpy(&alone, node, sizeof alone);
        alone.next = alone.operands = NULL;

        if (node->saw_json || node->saw_field) {
            buffer_put8(out, WIRE_CONDITION);
            buffer_put32(out, *index);

            size_t before = out->len;
            serde_filter_review(&alone, on_warning, out);
            if (out->len == before) {
                wire_put_text(out, NULL);
            }
        }
        conditions_write(node->operands, index, out);
    }
}

void job_decode(struct job *job)
{
    struct scan scan = {
        .job = job,
        .reader = {.find = schema_find,
                   .guess = schema_guess,
                   .find_owner = owner_find,
                   .arg = job,
                   .needs_certainty = (job->request.flags & STI_SERDE_CERTAIN) != 0}};
    struct expression_mistake mistake;

    scan.aborted = (const void *)cursor_get_bytes(&job->body, job->request.aborted_count *
                                                                  sizeof *scan.aborted);
    scan.topic = wire_get_blob(&job->body, NULL);
    serde_reader_set_topic(&scan.reader, scan.topic != NULL ? scan.topic : "");
    scan.rows_pos = job->out.len;
    if ((job->request.flags & STI_SERDE_INTEGER_KEY) != 0) {
        scan.reader.as[SUBJECT_KEY] = SERDE_INTEGER;
    }

    const char *filter = wire_get_blob(&job->body, NULL);
    if (filter != NULL && serde_filter_add(&scan.filter, filter, &job->result.err) != STI_OK) {
        (void)expression_parse(filter, &mistake);
        job->result.filter_position = (uint32_t)mistake.position;
        return;
    }

    batches_scan(&scan);
    conditions_write(scan.filter, &(uint32_t){0}, &job->out);

    serde_reader_fini(&scan.reader);
    sti_batch_iter_fini(&scan.iter);
    expression_free(scan.filter);
    free(scan.line.data);
}
