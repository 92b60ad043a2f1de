/* records.c -- the query for the newest committed records of a partition.
 *
 * The partition's leader fetches the last RECORDS_MAX offsets. If they exceed the size of one
 * fetch, it retries with fewer, so that the newest records are always included.
 *
 * One batch can take a second to decompress. So the work leaves the strand, and has a turn in
 * con->readers from its first fetch until its result is built. A client thus uses one thread, and
 * holds the batches of one query.
 */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/cursor.h"
#include "lib/base/gate.h"
#include "streamit/record_batch.h"

enum {
    RECORDS_MAX = 50,
    FETCH_BYTES = 1 << 20,            /* one batch may be larger, up to the topic's limit */
    INFLATED_BYTES = GATE_FREE_BYTES, /* a batch that decompresses to more is not shown */
    SHOWN_BYTES = 1024,               /* shown of a key or a value */
    HEADERS_MAX = 20,
    HEADER_BYTES = 256 /* shown of a header's name or value */
};

struct records {
    struct turn turn; /* its task runs each step */
    struct con_query *query;
    struct sti_fetch fetch;
    struct sti_fetch_row row;
    struct sti_fetch_row *rows[1];
    int64_t start, end; /* the log start, and the end of the requested range */
    int64_t want;       /* number of offsets to fetch */
    int64_t from;       /* the first offset of the result */
    json_t *out;
    struct sti_err err;
};

/* ---- records as JSON ----------------------------------------------------------------------- */

/* At most `max` bytes as JSON: [length, text], or [length, null, hex digits] if they are not text,
 * or null for NULL. */
static json_t *bytes_of(const uint8_t *data, size_t len, size_t max)
{
    char hex[2 * HEADER_BYTES + 1];
    size_t shown = len < max ? len : max, cut = shown;
    if (data == NULL) {
        return json_null();
    }
    while (cut < len && cut > shown - 4 && (data[cut] & 0xc0) == 0x80) {
        cut--; /* do not split a UTF-8 character */
    }
    json_t *text = json_stringn((const char *)data, cut);
    if (text != NULL) {
        return json_pack("[I,o]", (json_int_t)len, text);
    }
    shown = MIN(shown, sizeof hex / 2);
    for (size_t i = 0; i < shown; i++) {
        (void)snprintf(hex + 2 * i, 3, "%02x", data[i]);
    }
    hex[2 * shown] = '\0';
    return json_pack("[I,n,s]", (json_int_t)len, hex);
}

static json_t *headers_of(const struct sti_record *record)
{
    json_t *out = json_array();
    const uint8_t *pos = record->headers, *end = pos + record->headers_len, *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;
    while (json_array_size(out) < HEADERS_MAX &&
           sti_record_header_next(&pos, end, &name, &name_len, &value, &value_len) == STI_OK) {
        (void)json_array_append_new(
            out, json_pack("[o,o]", bytes_of((const uint8_t *)name, name_len, HEADER_BYTES),
                           bytes_of(value_len < 0 ? NULL : value,
                                    value_len < 0 ? 0 : (size_t)value_len, HEADER_BYTES)));
    }
    return out;
}

/* Add the requested records of one batch to the result. */
static int batch_show(struct records *work, const uint8_t *data, size_t len)
{
    struct sti_batch_iter iter = {0};
    struct sti_record record;
    int rc = sti_batch_iter_init(&iter, data, len, INFLATED_BYTES, &work->err);
    while (rc == STI_OK && (rc = sti_batch_iter_next(&iter, &record, &work->err)) == STI_OK) {
        if (record.offset >= work->end - RECORDS_MAX && record.offset < work->end) {
            work->from = MIN(work->from, record.offset);
            json_t *row = json_pack(
                "[I,I,o,o,o]", (json_int_t)record.offset, (json_int_t)record.timestamp,
                bytes_of(record.key, record.key_len, SHOWN_BYTES),
                bytes_of(record.value, record.value_len, SHOWN_BYTES), headers_of(&record));
            (void)json_array_append_new(work->out, row);
        }
    }
    sti_batch_iter_fini(&iter);
    return rc == STI_E_END ? STI_OK : rc;
}

/* ---- fetching ------------------------------------------------------------------------------ */

/* End the turn and the query. */
static void finish(struct records *work, int rc)
{
    struct con_query *q = work->query;
    struct sti_err err = work->err;
    char *body = NULL;
    if (rc == STI_OK) {
        body = con_dump(json_pack("{s:I,s:I,s:I,s:O}", "start", (json_int_t)work->start, "from",
                                  (json_int_t)work->from, "end", (json_int_t)work->end, "records",
                                  work->out));
    }
    json_decref(work->out);
    turns_leave(&q->con->readers, work->turn.owner);
    free(work);
    if (rc == STI_OK) {
        con_finish_text(q, body, body == NULL ? 0 : strlen(body));
    } else {
        con_fail(q, rc, &err);
    }
}

static int batches_show(struct records *work, const uint8_t *data, size_t len)
{
    struct sti_batch_header header;
    size_t count;
    const struct sti_aborted *aborted = sti_fetch_aborted(&work->row, &count);
    for (size_t pos = 0; pos < len; pos += (size_t)header.total_len) {
        int rc = con_is_gone(work->query)
                     ? STI_E_CANCELLED
                     : sti_batch_header_decode(data + pos, len - pos, &header, &work->err);
        if (rc != STI_OK || header.base_offset >= work->end) {
            return rc;
        }
        if (header.total_len > len - pos) {
            return sti_err_set(&work->err, STI_E_CORRUPT_BATCH,
                               "a batch is longer than what was read");
        }
        if (!sti_batch_is_visible(&header, aborted, count)) {
            continue;
        }
        /* Input takes time even if it gives no output, so the limit applies to both. */
        if (header.total_len > INFLATED_BYTES &&
            (header.attributes & STI_BATCH_CODEC_MASK) != STI_CODEC_NONE) {
            return sti_err_set(&work->err, STI_E_MESSAGE_TOO_LARGE,
                               "the console does not show compressed batches of more than %d MiB",
                               INFLATED_BYTES >> 20);
        }
        rc = batch_show(work, data + pos, (size_t)header.total_len);
        if (rc != STI_OK) {
            return rc;
        }
    }
    return STI_OK;
}

/* A batch beyond FETCH_BYTES comes alone. It is not copied, because nobody pays for that memory. */
static int slices_show(struct records *work, const struct sti_slice *slices, size_t count)
{
    if (count == 1) {
        return batches_show(work, slices->data, (size_t)slices->len);
    }
    size_t len;
    uint8_t *data = slices_join(slices, count, &len);
    int rc = data == NULL ? STI_E_NO_MEMORY : batches_show(work, data, len);
    free(data);
    return rc;
}

static void fetch(struct sti_task *task);

static void fetched(struct sti_task *task)
{
    struct records *work = STI_CONTAINER_OF(task, struct records, turn.task);
    int rc = work->row.status;
    if (rc != STI_OK) {
        work->err = work->row.err;
        sti_fetch_release(&work->fetch);
    } else if (work->row.next_offset < work->end && work->want > 1) {
        sti_fetch_release(&work->fetch);
        work->want = work->want > 4 ? work->want / 4 : 1;
        fetch(task);
        return;
    } else {
        rc = slices_show(work, work->row.slices, work->row.slice_count);
        sti_fetch_release(&work->fetch);
    }
    finish(work, rc);
}

static void on_fetched(struct sti_fetch *fetch)
{
    struct records *work = fetch->user;
    const struct sti_host *host = work->query->con->host;
    work->turn.task.run = fetched;
    host->post(host->ctx, &work->turn.task);
}

static void fetch(struct sti_task *task)
{
    struct records *work = STI_CONTAINER_OF(task, struct records, turn.task);
    struct con_query *q = work->query;
    work->from = work->end - work->want;
    work->from = MAX(work->from, work->start);
    work->rows[0] = &work->row;
    work->row = (struct sti_fetch_row){.struct_size = sizeof work->row,
                                       .partition = (int32_t)con_number(q, "partition", 0),
                                       .topic = con_arg(q, "topic"),
                                       .offset = work->from,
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
    int rc = con_is_gone(q) ? STI_E_CANCELLED
                            : con_broker(q)->fetch(q->con->broker.self, &work->fetch, &work->err);
    if (rc != STI_OK) {
        finish(work, rc);
    }
}

/* ---- where the log ends, and who leads it --------------------------------------------------- */

struct ends {
    int64_t partition, start, end;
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
        ends->end = p->last_stable;
    }
}

static int find_ends(struct con_query *q, struct ends *ends, struct sti_err *err)
{
    const char *topic = con_arg(q, "topic");
    int32_t self = q->con->host->node->node_id;
    if (!q->local && con_is_anonymous(q)) {
        (void)sti_err_set(err, STI_E_PERMISSION_DENIED,
                          q->con->auth
                              ? "log in to see records"
                              : "without authentication, records are shown only to clients on "
                                "the node's own machine: use a tunnel, such as "
                                "ssh -L 9090:localhost:9090 HOST");
        return con_refused(q, "read", "topic", topic, err);
    }
    if (topic == NULL || topic[0] == '\0') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "topic: missing");
    }
    int rc =
        con_broker(q)->describe_topic(q->con->broker.self, &q->request, topic, on_topic, ends, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (ends->partition < 0 || ends->partition >= ends->count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "topic %s has %u partitions", topic,
                           ends->count);
    }
    if (ends->leader < 0 || (ends->leader == self && ends->end < 0)) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the partition has no leader that is ready");
    }
    return ends->leader == self
               ? STI_OK
               : sti_err_set(err, STI_E_NOT_LEADER, "node %d leads the partition", ends->leader);
}

void con_records(struct con_query *q)
{
    struct ends ends = {.partition = con_number(q, "partition", 0), .leader = -1};
    struct sti_err err = {0};
    int rc = find_ends(q, &ends, &err);
    if (rc == STI_E_NOT_LEADER && !con_is_forwarded(q)) {
        q->node_id = ends.leader;
        con_forward(q);
        return;
    }
    struct records *work = rc == STI_OK ? calloc(1, sizeof *work) : NULL;
    if (work == NULL) {
        con_fail(q, rc == STI_OK ? STI_E_NO_MEMORY : rc, &err);
        return;
    }
    int64_t before = con_number(q, "before", ends.end);
    work->query = q;
    work->out = json_array();
    work->start = ends.start;
    work->end = before < ends.start ? ends.start : before < ends.end ? before : ends.end;
    work->want = RECORDS_MAX;
    work->turn.owner = ledger_owner_key(&q->request);
    work->turn.task.run = fetch; /* even for an empty range: the fetch checks permissions */
    turns_enter(&q->con->readers, &work->turn);
}
