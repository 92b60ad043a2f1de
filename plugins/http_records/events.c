/* events.c -- a read as server-sent events (the HTML standard, section 9.2).
 *
 *     data: RECORD          event: cursor         event: gone, failure or warning
 *     id: CURSOR            data: {}              data: {...}
 *                           id: CURSOR
 *
 * A browser dispatches each whole event, and reconnects with the last id that it has seen. So every
 * record has the cursor that continues after it. `gone` has no id, so a page that ignores it gets it
 * again, and never skips records.
 *
 * The event `cursor` is sent at the start, after records that a filter has passed, and in silence. It
 * needs its data, or Firefox would ignore its id. It needs its name, because some libraries pass on
 * every block without one as a record, even a comment.
 *
 * A browser gives up after any status but 200. So a fault that may pass is an event, also before the
 * first record.
 */
#include "reads.h"

enum {
    TICK_MS = 1000,
    SILENT_TICKS_MAX = 15, /* proxies close a connection after 30 or 60 s of silence */
    START_TICKS_MAX = 30,
    SMALL_RECORD_LEN = 16 << 10 /* the listener's limit on connections bounds records up to this */
};

/* All streams tick together, so an idle node wakes up only once a second for them. */
static void tick_later(struct records_reader *reader)
{
    uint64_t now_ms = sti_now_us(records_plugin_of(reader->request)->host) / 1000;
    reader->request->set_timer(reader->request, TICK_MS - (uint32_t)(now_ms % TICK_MS));
}

static void stream_begin(struct records_reader *reader)
{
    if (!reader->is_streaming) {
        reader->is_streaming = true;
        reader->request->begin_stream(reader->request, RECORDS_EVENTS);
        records_put_text(&reader->text, "retry: 1000\n");
    }
}

/* End an event with the cursor as its id. */
static void id_put(struct records_reader *reader)
{
    records_put_text(&reader->text, "id: ");
    records_put_cursor(&reader->text, &reader->cursor, reader->query.topic);
    records_put_text(&reader->text, "\n\n");
    reader->has_moved = false;
    reader->silent_ticks = 0;
}

static void cursor_event_put(struct records_reader *reader)
{
    records_put_text(&reader->text, "event: cursor\ndata: {}\n");
    id_put(reader);
}

static void stream_end(struct records_reader *reader)
{
    records_put_text(&reader->text, "\n\n");
    records_reader_flush(reader);
    reader->request->end_stream(reader->request);
    records_reader_end(reader);
}

static void on_start(struct records_reader *reader)
{
    stream_begin(reader);
    cursor_event_put(reader);
}

/* True if the listener may hold these further bytes for a client that may never read them. */
static bool has_memory(const struct records_reader *reader, size_t len)
{
    const struct sti_http_request *request = reader->request;
    struct sti_err err;

    return len <= SMALL_RECORD_LEN || (request->charge(request, len, &err) == STI_OK &&
                                       request->charge(request, 0, &err) == STI_OK);
}

static void on_begin_record(struct records_reader *reader)
{
    reader->record_pos = reader->text.len;
    records_put_text(&reader->text, "data: ");
}

static void on_end_record(struct records_reader *reader, int32_t partition,
                          struct sti_gateway_place after)
{
    size_t len = reader->text.len - reader->record_pos;
    if (!has_memory(reader, len)) {
        reader->text.len = reader->record_pos;
        reader->refused_len = len;
        records_reader_rest(reader);
        return;
    }

    reader->refused_len = 0;
    records_reader_take(reader, partition, after);
    records_put_text(&reader->text, "\n");
    id_put(reader);
}

static void on_warn(struct records_reader *reader)
{
    records_put_text(&reader->text, "event: warning\ndata: {\"message\":");
    records_put_message(&reader->text, reader->warning);
    records_put_text(&reader->text, "}\n\n");
}

static void on_gone(struct records_reader *reader)
{
    stream_begin(reader);
    records_put_text(&reader->text, "event: gone\ndata: ");
    records_reader_put_loss(reader);
    stream_end(reader);
}

static void on_fail(struct records_reader *reader, const struct sti_err *err)
{
    int status = sti_http_status_of(err);
    if (!reader->is_streaming && status != 429 && status != 503) {
        records_page.fail(reader, err);
        return;
    }

    stream_begin(reader);
    if (reader->has_moved && reader->phase == RECORDS_READING) {
        cursor_event_put(reader);
    }
    records_put_text(&reader->text, "event: failure\ndata: {");
    records_put_error(&reader->text, err);
    stream_end(reader);
}

static void on_expire(struct records_reader *reader)
{
    tick_later(reader);
    reader->silent_ticks++;

    if (!reader->is_streaming) {
        if (reader->silent_ticks > START_TICKS_MAX) {
            struct sti_err err;
            (void)sti_err_set(&err, STI_E_TIMED_OUT, "a partition of topic %.200s has no leader",
                              reader->query.topic);
            records_reader_fail(reader, &err);
        }
        return;
    }

    /* The records of a slow reader wait in the log, and not in memory. */
    reader->blocked_ticks = reader->is_blocked ? reader->blocked_ticks + 1 : 0;
    bool has_rested = reader->is_resting && has_memory(reader, reader->refused_len);
    if (has_rested || (reader->blocked_ticks > 1 && reader->queue.count > 0)) {
        records_reader_rewind(reader);
    }
    if (reader->is_blocked || reader->phase == RECORDS_ENDED) {
        return;
    }

    if (reader->has_moved || reader->silent_ticks >= SILENT_TICKS_MAX) {
        cursor_event_put(reader);
    }
}

const struct records_output records_events = {.open = tick_later,
                                              .start = on_start,
                                              .begin_record = on_begin_record,
                                              .end_record = on_end_record,
                                              .warn = on_warn,
                                              .gone = on_gone,
                                              .fail = on_fail,
                                              .expire = on_expire};
