/* page.c -- a read with one response, which may be a long poll.
 *
 *     {"records":[RECORD,...],"next_offset":N}                one partition
 *     {"records":[RECORD,...],"cursor":"...","at_end":true}   a whole topic
 *
 * It responds as soon as the response is full. With fewer records, it responds when the sync has
 * shown that there are no more. With none, it also waits for the timer, or for the first record. So
 * `at_end`, or an empty response for one partition, never means that a leader or an object store was
 * slow. A read of a topic that has made progress waits only a few seconds for the sync.
 */
#include "reads.h"

#define OPENING "{\"records\":["

enum {
    PATIENCE_MS = 5000,
    WARNING_LEN_MAX = 500,
    CLOSING_LEN_MAX = sizeof "],\"next_offset\":9223372036854775807}\n" - 1
};

static void finish(struct records_reader *reader, int status)
{
    const struct sti_http_request *request = reader->request;

    /* The same address has more records later, so no proxy may keep the response. */
    request->add_header(request, "Cache-Control", "no-store");

    records_reader_flush(reader);
    request->respond(request, status, records_state_of(request)->response_type, "\n", 1);
    records_reader_end(reader);
}

static void respond(struct records_reader *reader)
{
    struct records_text *text = &reader->text;

    records_put_text(text, reader->count == 0 ? OPENING "]," : "],");
    records_reader_put_place(reader);
    if (records_is_of_topic(reader)) {
        records_put_text(text, reader->is_at_end ? ",\"at_end\":true" : ",\"at_end\":false");
    }

    const char *warning =
        reader->warning != NULL ? reader->warning : records_review_warning(&reader->review);
    if (warning != NULL) {
        records_put_text(text, ",\"warning\":");
        records_put_message(text, warning);
    }
    records_put_text(text, "}");
    finish(reader, 200);
}

static void on_open(struct records_reader *reader)
{
    reader->is_due = reader->query.wait_ms == 0;
    reader->request->set_timer(reader->request,
                               reader->is_due ? PATIENCE_MS : (uint32_t)reader->query.wait_ms);
}

/* The most bytes that follow the last record. */
static size_t closing_len_max(const struct records_reader *reader)
{
    size_t cursor_len =
        records_is_of_topic(reader) ? RECORDS_CURSOR_LEN_MAX(reader->cursor.count) : 0;
    return CLOSING_LEN_MAX + cursor_len + (reader->query.filter != NULL ? WARNING_LEN_MAX : 0);
}

static void on_begin_record(struct records_reader *reader)
{
    reader->record_pos = reader->text.len;
    records_put_text(&reader->text, reader->count == 0 ? OPENING : ",");
}

static void on_end_record(struct records_reader *reader, int32_t partition,
                          struct sti_gateway_place after)
{
    const struct sti_http_request *request = reader->request;

    /* The first record is returned whatever its size, or the reader could never pass it. */
    size_t len = reader->sent_len + reader->text.len + closing_len_max(reader);
    if (reader->count > 0 && len > (size_t)records_conf_of(request)->response_bytes_max) {
        reader->text.len = reader->record_pos;
        respond(reader);
        return;
    }

    records_reader_take(reader, partition, after);
    reader->count++;
    if (reader->count == reader->query.limit || reader->is_blocked) {
        respond(reader);
    } else if (reader->count == 1 && !reader->is_due) {
        reader->is_due = true;
        request->set_timer(request, PATIENCE_MS);
    }
}

/* The records before a gap are good. The next read begins with it. */
static void on_meet_gap(struct records_reader *reader)
{
    if (reader->count > 0 || reader->warning != NULL) {
        respond(reader);
    }
}

static void on_gone(struct records_reader *reader)
{
    records_state_of(reader->request)->response_type = RECORDS_JSON;
    records_reader_put_loss(reader);
    finish(reader, 410);
}

static void on_fail(struct records_reader *reader, const struct sti_err *err)
{
    int status = sti_http_status_of(err);

    /* What was read before the error is good. If it lasts, the next read reports it. */
    bool may_pass = status == 429 || status == 503;
    if (reader->count > 0 || (records_is_of_topic(reader) && reader->has_moved && may_pass)) {
        respond(reader);
        return;
    }

    uint32_t wait_ms = reader->client != NULL ? reader->gateway->retry_after_ms(reader->client) : 0;
    if (status == 429 && wait_ms > 0) {
        char seconds[16];
        (void)snprintf(seconds, sizeof seconds, "%u", (wait_ms - 1) / 1000 + 1);
        reader->request->add_header(reader->request, "Retry-After", seconds);
    }

    records_state_of(reader->request)->response_type = RECORDS_JSON;
    records_put_text(&reader->text, "{");
    records_put_error(&reader->text, err);
    finish(reader, status);
}

static void on_settle(struct records_reader *reader)
{
    if (reader->is_blocked) {
        respond(reader);
    } else if (reader->is_synced && reader->is_due) {
        reader->is_at_end = true;
        respond(reader);
    }
}

static void on_expire(struct records_reader *reader)
{
    if (reader->is_due && records_is_of_topic(reader) && reader->has_moved) {
        respond(reader);
        return;
    }

    reader->is_due = true;
    reader->request->set_timer(reader->request, PATIENCE_MS);
}

const struct records_output records_page = {.open = on_open,
                                            .begin_record = on_begin_record,
                                            .end_record = on_end_record,
                                            .meet_gap = on_meet_gap,
                                            .gone = on_gone,
                                            .fail = on_fail,
                                            .settle = on_settle,
                                            .expire = on_expire};
