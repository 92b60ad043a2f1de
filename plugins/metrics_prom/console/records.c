/* records.c -- the queries for the committed records of a partition.
 *
 * `records` is one step of a search. The partition's leader reads from the offset `from`, or from
 * the first record at or after `time`, up to the offset `to`. Without a start it reads the newest
 * `limit` offsets. A record matches if it has the key `key`, and if its key, value or headers
 * contain `text`. The step returns the first `limit` matches, or with `last` the last ones. It ends
 * after STEP_US or STEP_BYTES, and the caller goes on at the offset `next`. So a node keeps nothing
 * between two steps, and a search ends when its caller stops asking. With `keys=int`, `key` is
 * a decimal number, and matches binary integers.
 *
 * With `decode` or a `filter`, the batches go to streamit.serde, and the result has "decoded". Each
 * row then ends with its decoded key and value; with `lines` it is a line of `streamit consume`
 * instead. The result names a `problem` if the filter could not read a record, and has a warning or
 * null for each of its `conditions`. Any other result says whether a record `has_schemas`.
 *
 * With `since` or `until`, only records with a timestamp in that range match; `until` is exclusive.
 *
 * `record` returns the bytes of one record, in pieces. With `decode` it returns a row as above,
 * with all of the JSON. A dead letter may need the schemas of its source, which is `schemas_of`.
 *
 * One batch can take a second to decompress. So the work leaves the strand, and has a slot in
 * console->readers from its first fetch until its result is built. A client thus uses one thread,
 * and holds the batches of one query. It pays for a whole step in advance, so that many queries at
 * once get no more time than one after the other.
 */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/cursor.h"
#include "lib/base/escape.h"
#include "lib/base/xalloc.h"
#include "lib/serde/json_out.h"
#include "streamit/schema_verdict.h"

enum {
    RECORDS_MAX = 50,
    LINES_BYTES = 256 << 10, /* of the lines of a step; the last one may exceed it */
    DECODED_BYTES = 4 << 20, /* of the JSON of a whole key or value */
    STEP_US = 25000,
    DECODED_STEPS = 4,     /* a step is so many times longer if streamit.serde arranges the turns */
    STEP_BYTES = 8 << 20,  /* of stored batches */
    FETCH_BYTES = 1 << 20, /* one batch may be larger, up to the topic's limit */
    INFLATED_BYTES = STI_BATCH_SMALL_MAX, /* a batch that decompresses to more is skipped */
    TEXT_BYTES = 256 /* of a text to find; it bounds the worst case of memmem */
};

struct records {
    struct fair_task fair_task; /* its task runs each step */
    struct console_query *query;
    struct sti_fetch fetch;
    struct sti_fetch_row row;
    struct sti_fetch_row *rows[1];
    struct sti_list_offsets seek;
    struct sti_list_offsets_row seek_row;
    struct sti_list_offsets_row *seek_rows[1];
    struct sti_batch_iter iter;
    const char *key, *text; /* NULL: any */
    size_t key_len, text_len, limit;
    bool last, key_is_integer, has_schemas;
    int64_t key_integer;
    int64_t pos;         /* of the piece of a whole record; -1 for a list */
    int64_t start, end;  /* of the committed records of the partition */
    int64_t local_start; /* earlier records come from the object store */
    int64_t from, next, to;
    int64_t since_ms, until_ms;
    int64_t skipped; /* records in batches that are too large */
    uint64_t began_us, bytes;
    json_t *out;

    struct sti_serde_decode decode; /* it is used if it has a size */
    uint8_t *joined;                /* its batches, if the fetch has several slices */
    struct buffer lines;            /* JSON strings with commas, in place of `out` */
    size_t lines_bytes;
    json_t *conditions, *problem;
    struct sti_err err;
};

/* ---- searching ----------------------------------------------------------------------------- */

static bool has_text(const struct records *work, const uint8_t *data, size_t len)
{
    return data != NULL && memmem(data, len, work->text, work->text_len) != NULL;
}

static bool has_key(const struct records *work, const uint8_t *key, size_t len)
{
    if (key == NULL) {
        return false;
    }
    if (!work->key_is_integer) {
        return len == work->key_len && memcmp(key, work->key, len) == 0;
    }
    if (len != 1 && len != 2 && len != 4 && len != 8) {
        return false;
    }

    /* Kafka's serializers write integers big-endian, with a sign. */
    uint64_t bits = key[0] >= 0x80 ? UINT64_MAX : 0;
    for (size_t i = 0; i < len; i++) {
        bits = bits << 8 | key[i];
    }
    return bits == (uint64_t)work->key_integer;
}

static bool matches(struct records *work, const struct sti_record *record)
{
    if (record->timestamp < work->since_ms || record->timestamp >= work->until_ms) {
        return false;
    }
    if (work->key != NULL && !has_key(work, record->key, record->key_len)) {
        return false;
    }
    return work->text == NULL || has_text(work, record->key, record->key_len) ||
           has_text(work, record->value, record->value_len) ||
           has_text(work, record->headers, record->headers_len);
}

static bool is_full(const struct records *work)
{
    if (work->lines_bytes >= LINES_BYTES) {
        return true;
    }
    return !work->last && json_array_size(work->out) >= work->limit;
}

static uint64_t used_us(const struct records *work)
{
    return sti_now_us(work->query->console->host) - work->began_us;
}

/* True if the step must end. It reads at least one batch, so that a search always advances. */
static bool is_over(const struct records *work)
{
    if (work->next >= work->to || is_full(work)) {
        return true;
    }

    bool has_advanced = work->next > work->from;
    uint64_t steps = work->decode.struct_size > 0 ? DECODED_STEPS : 1;
    return has_advanced && (work->bytes >= steps * STEP_BYTES || used_us(work) >= steps * STEP_US);
}

/* It takes over `row`. */
static int row_add(struct records *work, json_t *row)
{
    if (json_array_append_new(work->out, row) != 0) {
        return sti_err_set(&work->err, STI_E_NO_MEMORY, "no memory to show a record");
    }
    if (json_array_size(work->out) > work->limit) {
        (void)json_array_remove(work->out, 0);
    }
    return STI_OK;
}

static int result_add(struct records *work, const struct sti_record *record)
{
    work->has_schemas |=
        sti_schema_is_possible(record, true) || sti_schema_is_possible(record, false);
    return row_add(work, console_row(record, work->pos));
}

/* Add the matches of one batch to the result. With `last`, a batch can have a million of them, so
 * they become JSON only at its end. */
static int batch_search(struct records *work, const uint8_t *data, size_t len)
{
    struct sti_record found[RECORDS_MAX]; /* a ring of the latest matches */
    size_t count = 0;

    int rc = sti_batch_iter_init(&work->iter, data, len, INFLATED_BYTES, &work->err);
    while (rc == STI_OK && !is_full(work)) {
        struct sti_record record;
        rc = sti_batch_iter_next(&work->iter, &record, &work->err);
        if (rc != STI_OK || record.offset >= work->to) {
            break;
        }

        /* A fetch returns whole batches, which may begin before the requested offset. */
        if (record.offset < work->next || !matches(work, &record)) {
            continue;
        }

        work->next = record.offset + 1;
        if (work->last) {
            found[count++ % RECORDS_MAX] = record;
        } else {
            rc = result_add(work, &record);
        }
    }

    for (size_t i = count - MIN(count, work->limit); i < count; i++) {
        if (result_add(work, &found[i % RECORDS_MAX]) != STI_OK) {
            return STI_E_NO_MEMORY;
        }
    }

    return rc == STI_E_END ? STI_OK : rc;
}

static int batches_search(struct records *work, const uint8_t *data, size_t len)
{
    struct sti_batch_header header;
    size_t count;
    const struct sti_aborted *aborted = sti_fetch_aborted(&work->row, &count);

    for (size_t pos = 0; pos < len && !is_over(work); pos += (size_t)header.total_len) {
        int rc = sti_batch_header_decode(data + pos, len - pos, &header, &work->err);
        if (rc != STI_OK) {
            return rc;
        }
        if (header.total_len > len - pos) {
            return sti_err_set(&work->err, STI_E_CORRUPT_BATCH,
                               "a batch is longer than what was read");
        }
        if (header.base_offset < work->to && sti_batch_is_visible(&header, aborted, count)) {
            /* Input takes time even if it gives no output, so the limit applies to both. */
            rc = header.total_len > INFLATED_BYTES &&
                         (header.attributes & STI_BATCH_CODEC_MASK) != STI_CODEC_NONE
                     ? STI_E_MESSAGE_TOO_LARGE
                     : batch_search(work, data + pos, (size_t)header.total_len);
        }

        int64_t end = MIN(header.base_offset + header.last_offset_delta + 1, work->to);
        if (rc == STI_E_MESSAGE_TOO_LARGE) {
            work->skipped += end - MAX(header.base_offset, work->next);
        } else if (rc != STI_OK) {
            return rc;
        }

        work->bytes += header.total_len;
        work->next = is_full(work) ? work->next : MAX(work->next, end);
    }

    return STI_OK;
}

/* A batch beyond FETCH_BYTES comes alone. It is not copied, because no limit covers that memory. */
static int slices_search(struct records *work, const struct sti_slice *slices, size_t count)
{
    if (count == 1) {
        return batches_search(work, slices->data, (size_t)slices->len);
    }

    size_t len;
    uint8_t *data = slices_join(slices, count, &len);
    int rc = data == NULL ? STI_E_NO_MEMORY : batches_search(work, data, len);
    free(data);
    return rc;
}

/* ---- fetching ------------------------------------------------------------------------------ */

static void respond(struct console_query *q)
{
    if (q->status == STI_OK) {
        console_finish_text(q, q->work, q->work == NULL ? 0 : strlen(q->work));
    } else {
        console_fail(q, q->status, &q->err);
    }
}

static json_t *result_of(const struct records *work)
{
    bool is_decoded = work->decode.struct_size > 0;
    json_t *records = work->lines.len > 0 ? NULL : work->out;

    return json_pack(
        "{s:I,s:I,s:I,s:I,s:I,s:O*,s:o*,s:o*,s:O*,s:O*}", "start", (json_int_t)work->start, "end",
        (json_int_t)work->end, "from", (json_int_t)work->from, "next", (json_int_t)work->next,
        "skipped", (json_int_t)work->skipped, "records", records, "has_schemas",
        work->has_schemas ? json_true() : NULL, "decoded", is_decoded ? json_true() : NULL,
        "conditions", work->conditions, "problem", work->problem);
}

/* Lines do not pass through Jansson, which would need three quarters of the time of an export.
 * @return as console_dump */
static char *result_dump(struct records *work)
{
    char *others = console_dump(result_of(work));
    if (others == NULL || work->lines.len == 0) {
        return others;
    }

    buffer_put8(&work->lines, '\0');
    char *lines = work->lines.failed ? NULL : escape_copy((const char *)work->lines.data), *text;
    if (lines == NULL || asprintf(&text, "{\"records\":[%s],%s", lines, others + 1) < 0) {
        text = NULL;
    }

    free(lines);
    free(others);
    return text;
}

/* Free the slot. The query ends on the strand, where its client pays for the time that it took. */
static void finish(struct records *work, int rc)
{
    struct console_query *q = work->query;

    /* What was decoded is paid for. The next step meets the registry or the quota again. */
    bool is_passing = rc == STI_E_UNAVAILABLE || rc == STI_E_THROTTLED;
    if (is_passing && work->decode.struct_size > 0 && work->next > work->from) {
        rc = STI_OK;
    }

    q->status = rc;
    q->err = work->err;
    q->work = rc != STI_OK ? NULL : result_dump(work);
    free(work->lines.data);
    json_decref(work->out);
    json_decref(work->conditions);
    json_decref(work->problem);
    sti_batch_iter_fini(&work->iter);
    fair_queue_leave(&q->console->readers, work->fair_task.client_key);
    free(work);
    console_continue(q, respond);
}

static void post(struct records *work, void (*run)(struct sti_task *task))
{
    const struct sti_host *host = work->query->console->host;
    work->fair_task.task.run = run;
    host->post(host->ctx, &work->fair_task.task);
}

static void fetch(struct records *work);

/* End the work on one fetch, which has begun at the offset `before`. */
static void fetch_end(struct records *work, int64_t before, int rc)
{
    sti_fetch_release(&work->fetch);
    if (rc != STI_OK || work->next == before || is_over(work)) {
        finish(work, rc);
    } else {
        fetch(work);
    }
}

static void on_row(struct sti_serde_decode *call, const struct sti_serde_row *row)
{
    struct records *work = call->user;

    if (row->line == NULL) {
        (void)row_add(work, console_decoded_row(row));
        return;
    }

    if (work->lines.len > 0) {
        json_put(&work->lines, ",");
    }
    work->lines_bytes += row->line_len;
    if (!json_put_string(&work->lines, row->line, row->line_len)) {
        (void)sti_err_set(&work->err, STI_E_INTERNAL, "a decoded record is not UTF-8");
    } else if (work->lines.failed) {
        (void)sti_err_set(&work->err, STI_E_NO_MEMORY, "no memory to show a record");
    }
}

static void on_condition(struct sti_serde_decode *call, uint32_t index, const char *warning)
{
    struct records *work = call->user;
    char name[16];

    (void)snprintf(name, sizeof name, "%u", index);
    if (!json_is_null(json_object_get(work->conditions, name))) {
        (void)json_object_set_new(work->conditions, name,
                                  warning == NULL ? json_null() : console_text(warning));
    }
}

static void on_decoded(struct sti_serde_decode *call)
{
    struct records *work = call->user;
    int rc = work->err.code; /* of on_row */

    if (call->status == STI_E_MESSAGE_TOO_LARGE) {
        work->skipped += call->next - call->from;
    } else if (call->status != STI_OK) {
        rc = call->status;
        work->err = call->err;
    }
    if (call->undecided_count > 0 && work->problem == NULL) {
        work->problem = json_pack("[I,o]", (json_int_t)call->undecided_offset,
                                  console_text(call->undecided_err.msg));
    }

    free(work->joined);
    work->joined = NULL;
    work->next = call->next;
    work->bytes += call->batches_len;
    fetch_end(work, call->from, rc);
}

static int decode_begin(struct records *work)
{
    const struct sti_binding *serde = &work->query->console->serde;
    struct sti_serde_decode *call = &work->decode;

    call->batches = work->row.slices->data;
    call->batches_len = (size_t)work->row.slices->len;
    if (work->row.slice_count > 1) {
        call->batches = work->joined =
            slices_join(work->row.slices, work->row.slice_count, &call->batches_len);
    }
    call->aborted = sti_fetch_aborted(&work->row, &call->aborted_count);
    call->from = work->next;
    call->to = work->to;
    call->rows_max = work->last ? 0 : (uint32_t)(work->limit - json_array_size(work->out));

    int rc = call->batches == NULL ? STI_E_NO_MEMORY
                                   : sti_serde_of(serde)->decode(serde->self, call, &work->err);
    if (rc != STI_OK) {
        free(work->joined);
    }
    return rc;
}

static void fetched(struct sti_task *task)
{
    struct records *work = STI_CONTAINER_OF(task, struct records, fair_task.task);
    int64_t before = work->next;
    int rc = work->row.status;
    if (rc != STI_OK) {
        work->err = work->row.err;
    } else if (work->row.slice_count > 0 && work->decode.struct_size > 0) {
        rc = decode_begin(work);
        if (rc == STI_OK) {
            return;
        }
    } else if (work->row.slice_count > 0) {
        rc = slices_search(work, work->row.slices, work->row.slice_count);
    } else if (work->next == work->from && work->next < MIN(work->to, work->local_start)) {
        /* The load goes on, and the page asks again. */
        rc = sti_err_set(&work->err, STI_E_UNAVAILABLE,
                         "the object store has not sent the records at offset %lld yet",
                         (long long)work->next);
    }

    fetch_end(work, before, rc);
}

static void on_fetched(struct sti_fetch *call)
{
    post(call->user, fetched);
}

/* It also runs for an empty range, because the fetch checks the permission to read. */
static void fetch(struct records *work)
{
    struct console_query *q = work->query;

    work->rows[0] = &work->row;
    work->row = (struct sti_fetch_row){.struct_size = sizeof work->row,
                                       .partition = (int32_t)console_number(q, "partition", 0),
                                       .topic = console_arg(q, "topic"),
                                       .offset = work->next,
                                       .max_bytes = FETCH_BYTES,
                                       .leader_epoch = -1,
                                       .last_epoch = -1};
    work->fetch = (struct sti_fetch){.struct_size = sizeof work->fetch,
                                     .flags = STI_FETCH_MEMORY,
                                     .isolation = STI_READ_COMMITTED,
                                     .request = &q->request,
                                     .rows = work->rows,
                                     .row_count = 1,
                                     .max_bytes = FETCH_BYTES,
                                     .done = on_fetched,
                                     .user = work};

    int rc = console_is_gone(q)
                 ? STI_E_CANCELLED
                 : console_broker(q)->fetch(q->console->broker.self, &work->fetch, &work->err);
    if (rc != STI_OK) {
        finish(work, rc);
    }
}

static void sought(struct sti_task *task)
{
    struct records *work = STI_CONTAINER_OF(task, struct records, fair_task.task);
    const struct sti_list_offsets_row *row = &work->seek_row;
    if (row->status != STI_OK) {
        work->err = row->err;
        finish(work, row->status);
        return;
    }

    work->from = work->next = row->offset < 0 ? work->to : MIN(row->offset, work->to);
    fetch(work);
}

static void on_sought(struct sti_list_offsets *call)
{
    post(call->user, sought);
}

/* Find the offset of `time` if there is one, and then fetch. */
static void begin(struct sti_task *task)
{
    struct records *work = STI_CONTAINER_OF(task, struct records, fair_task.task);
    struct console_query *q = work->query;

    work->began_us = sti_now_us(q->console->host);
    work->seek_rows[0] = &work->seek_row;
    work->seek_row =
        (struct sti_list_offsets_row){.struct_size = sizeof work->seek_row,
                                      .partition = (int32_t)console_number(q, "partition", 0),
                                      .topic = console_arg(q, "topic"),
                                      .timestamp_ms = console_number(q, "time", -1),
                                      .flags = STI_OFFSETS_COMMITTED,
                                      .known_epoch = -1};
    work->seek = (struct sti_list_offsets){.struct_size = sizeof work->seek,
                                           .row_count = 1,
                                           .request = &q->request,
                                           .rows = work->seek_rows,
                                           .done = on_sought,
                                           .user = work};

    if (work->seek_row.timestamp_ms < 0) {
        fetch(work);
        return;
    }

    int rc = console_broker(q)->list_offsets(q->console->broker.self, &work->seek, &work->err);
    if (rc != STI_OK) {
        finish(work, rc);
    }
}

/* ---- where the log ends, and who leads it --------------------------------------------------- */

struct ends {
    int64_t partition, start, local_start, end;
    uint32_t count; /* partitions of the topic */
    int32_t leader;
};

static void on_topic(void *arg, const struct sti_topic_info *topic)
{
    struct ends *ends = arg;
    ends->count = topic->partition_count;
    if (ends->partition >= 0 && ends->partition < ends->count) {
        const struct sti_partition_info *p = topic->partitions[ends->partition];
        ends->leader = p->leader;
        ends->start = p->log_start;
        ends->local_start = p->local_start;
        ends->end = p->last_stable;
    }
}

int console_records_check(const struct console_query *q, struct sti_err *err)
{
    const char *topic = console_arg(q, "topic");

    if (!q->local && console_is_anonymous(q)) {
        (void)sti_err_set(err, STI_E_PERMISSION_DENIED,
                          q->console->auth
                              ? "log in to see records"
                              : "without authentication, records are shown only to clients on "
                                "the node's own machine: use a tunnel, such as "
                                "ssh -L 9090:localhost:9090 HOST, or see the options "
                                "remote_records and host_names of metrics_prom");
        return console_refused(q, "read", "topic", topic, err);
    }

    if (topic == NULL || topic[0] == '\0') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "topic: missing");
    }
    return STI_OK;
}

/* True if the search is for a key that is an integer. */
static bool has_integer_key(const struct console_query *q)
{
    const char *format = console_arg(q, "keys");
    return console_arg(q, "key") != NULL && format != NULL && strcmp(format, "int") == 0;
}

static bool wants_decoding(const struct console_query *q)
{
    return json_object_get(q->args, "filter") != NULL || console_number(q, "decode", 0) != 0 ||
           console_number(q, "lines", 0) != 0;
}

/* An argument without effect would give the wrong records. */
static int arguments_check(const struct console_query *q, struct sti_err *err)
{
    if (console_arg(q, "whole") != NULL || console_arg(q, "contains") != NULL) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "this page is older than the node: open the console of an upgraded node");
    }
    if (json_is_null(json_object_get(q->args, "filter"))) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "filter: expected UTF-8 without a zero byte");
    }

    bool is_plain = console_arg(q, "key") != NULL || console_arg(q, "text") != NULL;
    if (is_plain && wants_decoding(q)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "key and text cannot be combined with filter, decode or lines");
    }
    return STI_OK;
}

static int find_ends(struct console_query *q, struct ends *ends, struct sti_err *err)
{
    const char *topic = console_arg(q, "topic");
    int32_t self = q->console->host->node->node_id;

    int rc = console_records_check(q, err);
    if (rc == STI_OK) {
        rc = arguments_check(q, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* Every number is a valid key, so it takes two defaults to detect a text. */
    if (has_integer_key(q) && console_number(q, "key", 0) != console_number(q, "key", 1)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the key to find is not a 64-bit integer");
    }
    if (json_string_length(json_object_get(q->args, "text")) > TEXT_BYTES) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the text to find has more than %d bytes",
                           TEXT_BYTES);
    }

    rc = console_broker(q)->describe_topic(q->console->broker.self, &q->request, topic, on_topic,
                                           ends, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (ends->partition < 0 || ends->partition >= ends->count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %s has %u partition%s", topic,
                           ends->count, ends->count == 1 ? "" : "s");
    }
    if (ends->leader < 0 || (ends->leader == self && ends->end < 0)) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the partition has no leader that is ready");
    }

    /* On this error, the caller forwards the query to the leader. */
    if (ends->leader != self) {
        return sti_err_set(err, STI_E_NOT_LEADER, "node %d leads the partition", ends->leader);
    }

    const char *source = console_arg(q, "schemas_of");
    if (source != NULL) {
        rc = console_broker(q)->authorize(q->console->broker.self, &q->request, STI_OP_READ,
                                          STI_RESOURCE_TOPIC, source, err);
    }
    return rc == STI_OK && wants_decoding(q) ? console_serde_check(q, err) : rc;
}

static int64_t clamp(int64_t value, int64_t low, int64_t high)
{
    return MAX(low, MIN(value, high));
}

static void range_set(struct records *work)
{
    const struct console_query *q = work->query;
    if (strcmp(q->what, "record") == 0) {
        int64_t offset = console_number(q, "offset", -1);
        bool exists = offset >= work->start && offset < work->end;
        work->from = exists ? offset : work->end;
        work->to = work->from + exists;
        work->limit = 1;
        work->pos = clamp(console_number(q, "pos", 0), 0, INT64_MAX);
    } else {
        int64_t limit = clamp(console_number(q, "limit", RECORDS_MAX), 1, RECORDS_MAX);
        work->to = clamp(console_number(q, "to", work->end), work->start, work->end);
        work->from = clamp(console_number(q, "from", work->to - limit), work->start, work->to);
        work->limit = (size_t)limit;
        work->pos = -1;
    }

    work->next = work->from;
}

static void decode_prepare(struct records *work)
{
    struct console_query *q = work->query;
    const char *keys = console_arg(q, "keys"), *filter = console_arg(q, "filter");
    const char *source = console_arg(q, "schemas_of");
    bool has_lines = console_number(q, "lines", 0) != 0;

    work->conditions = json_object();
    work->decode = (struct sti_serde_decode){
        .struct_size = sizeof work->decode,
        .flags = has_lines ? STI_SERDE_LINES : STI_SERDE_PARTS | STI_SERDE_WARNINGS,
        .request = &q->request,
        .topic = source != NULL && !has_lines ? source : console_arg(q, "topic"),
        .filter = filter != NULL && filter[0] != '\0' ? filter : NULL,
        .since_ms = work->since_ms,
        .until_ms = work->until_ms,
        .partition = (int32_t)console_number(q, "partition", 0),
        .bytes_max = has_lines ? LINES_BYTES : 0,
        .part_bytes_max = work->pos < 0 ? CONSOLE_PREVIEW_BYTES : DECODED_BYTES,
        .inflated_max = INFLATED_BYTES,
        .visit = on_row,
        .visit_condition = on_condition,
        .done = on_decoded,
        .user = work};

    if (keys != NULL && strcmp(keys, "int") == 0) {
        work->decode.flags |= STI_SERDE_INTEGER_KEY;
    }
    if (work->since_ms == 0 && work->until_ms == 0) {
        work->decode.since_ms = 1; /* the range is empty, and two zeros would mean all */
    }
    if (has_lines) {
        work->last = false;
        work->limit = LINES_BYTES; /* so only their bytes end the step */
    }
}

void console_records(struct console_query *q)
{
    struct ends ends = {.partition = console_number(q, "partition", 0), .leader = -1};
    struct sti_err err = {0};

    int rc = find_ends(q, &ends, &err);
    if (rc == STI_E_NOT_LEADER && !console_is_forwarded(q)) {
        q->node_id = ends.leader;
        console_forward(q);
        return;
    }

    if (rc != STI_OK) {
        console_fail(q, rc, &err);
        return;
    }

    struct records *work = xcalloc(1, sizeof *work);
    work->query = q;
    work->out = json_array();
    work->start = ends.start;
    work->local_start = ends.local_start;
    work->end = MAX(ends.start, ends.end);
    work->key = console_arg(q, "key");
    work->key_len = work->key == NULL ? 0 : strlen(work->key);
    work->key_is_integer = has_integer_key(q);
    work->key_integer = console_number(q, "key", 0);
    work->text = console_arg(q, "text");
    work->text_len = work->text == NULL ? 0 : strlen(work->text);
    work->last = console_number(q, "last", 0) != 0;
    work->since_ms = console_number(q, "since", INT64_MIN);
    work->until_ms = console_number(q, "until", INT64_MAX);
    range_set(work);
    if (wants_decoding(q)) {
        decode_prepare(work);
    }
    work->fair_task.client_key = client_key_of(&q->request);
    work->fair_task.task.run = begin;
    fair_queue_enter(&q->console->readers, &work->fair_task);
}
