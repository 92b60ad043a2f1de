/* session.c -- configures nghttp2 and handles its callbacks.
 *
 * nghttp2 compresses headers and keeps the state of streams. Its checks of HTTP messages are turned
 * off, because it would compare content-length with DATA frames that it never sees (frames_in.c).
 * The user data of a stream is its call, or NULL after the call has closed.
 *
 * The user's callbacks may run inside these callbacks. Their requests are posted to the loop, so
 * nghttp2 is never reentered.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "http2_internal.h"
#include "lib/base/poison.h"
#include "lib/base/xalloc.h"

/* A private setting that marks an urgent connection. Other servers ignore it (RFC 9113, 6.5.2). */
enum { SETTINGS_URGENT = 0xf571 };

enum {
    PING_STRIKES_MAX = 2,
    RESETS_BURST = 10000,
    RESETS_PER_S = 1000,
    SETTINGS_COST = 50 /* in resets; a SETTINGS frame may change the window of every call */
};

static int on_begin_headers(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    struct conn *conn = user;
    struct loop *loop = conn->loop;
    (void)session;

    conn->last_stream = MAX(conn->last_stream, frame->hd.stream_id);
    if (conn->headers == NULL) {
        conn->headers = loop->spare_headers;
        loop->spare_headers = NULL;
    }

    if (conn->headers == NULL) {
        conn->headers = xmalloc(sizeof *conn->headers);
    }

    memory_unpoison(conn->headers, sizeof *conn->headers);
    conn->headers->too_large = false;
    conn->headers->used = conn->headers->counted = conn->headers->count = 0;
    return 0;
}

static int on_header(nghttp2_session *session, const nghttp2_frame *frame, const uint8_t *name,
                     size_t name_len, const uint8_t *value, size_t value_len, uint8_t flags,
                     void *user)
{
    struct conn *conn = user;
    (void)session;
    (void)frame;
    (void)flags;

    h2_headers_add(conn->headers, name, name_len, value, value_len);
    return 0;
}

void h2_headers_release(struct loop *loop, struct headers *headers)
{
    if (loop->spare_headers == NULL) {
        memory_poison(headers, sizeof *headers);
        loop->spare_headers = headers;
    } else {
        free(headers);
    }
}

/* Disconnect a client that pings too often while it receives no data. */
static void on_ping(struct conn *conn)
{
    uint64_t now_us = h2_now_us(conn);
    if (now_us < conn->next_ping_us && ++conn->ping_strikes > PING_STRIKES_MAX) {
        h2_conn_reject(conn, NGHTTP2_ENHANCE_YOUR_CALM);
    }
    conn->next_ping_us = now_us + (uint64_t)conn->h2->conf.keepalive_min_interval_ms * 1000;
}

/* Limit the rate of work that is cheap for the client but expensive for the server: SETTINGS, and
 * resets that the client provokes. nghttp2 itself limits the resets that the client sends. */
static void count_cost(struct conn *conn, uint64_t cost)
{
    uint64_t now_us = h2_now_us(conn);
    uint64_t decay = (now_us - conn->cost_us) * RESETS_PER_S / 1000000;

    conn->cost = (conn->cost > decay ? conn->cost - decay : 0) + cost;
    conn->cost_us = now_us;

    if (conn->cost > RESETS_BURST) {
        h2_conn_reject(conn, NGHTTP2_ENHANCE_YOUR_CALM);
    }
}

static void on_settings(struct conn *conn)
{
    uint32_t window =
        nghttp2_session_get_remote_settings(conn->session, NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE);
    int64_t more = (int64_t)window - conn->stream_window_out;

    count_cost(conn, SETTINGS_COST);
    conn->frame_out_max =
        nghttp2_session_get_remote_settings(conn->session, NGHTTP2_SETTINGS_MAX_FRAME_SIZE);
    conn->stream_window_out = window;

    if (more == 0) {
        return;
    }

    LIST_FOR_EACH (call, &conn->calls, struct h2_call, conn_node) {
        call->window_out += more;
        h2_call_schedule_send(call);
    }
}

/* SETTINGS is the first frame of a connection, so no call ties it to its loop yet. */
static void choose_loop(struct conn *conn, const nghttp2_settings *settings)
{
    bool is_first = !conn->has_settings && conn->last_stream == 0;
    conn->has_settings = true;
    if (!is_first || conn->base.dialed || !conn->h2->conf.net.urgent_loop) {
        return;
    }

    bool urgent = false;
    for (size_t i = 0; i < settings->niv; i++) {
        urgent = urgent || settings->iv[i].settings_id == SETTINGS_URGENT;
    }
    net_conn_move(&conn->base, urgent);
}

static void on_headers(struct conn *conn, const nghttp2_frame *frame, struct h2_call *call)
{
    bool ended = (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) != 0;

    if (frame->headers.cat == NGHTTP2_HCAT_REQUEST) {
        h2_call_begin(conn, frame->hd.stream_id, ended);
    } else if (call != NULL && call->dialed) {
        h2_call_response_headers(call, ended);
    } else if (call != NULL && ended) {
        h2_call_in_ended(call);
    }

    if (conn->headers != NULL) { /* else a dialed call has kept them as its trailers */
        h2_headers_release(conn->loop, conn->headers);
        conn->headers = NULL;
    }
}

static int on_frame(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    struct conn *conn = user;
    struct h2_call *call = nghttp2_session_get_stream_user_data(session, frame->hd.stream_id);

    switch (frame->hd.type) {
    case NGHTTP2_HEADERS:
        on_headers(conn, frame, call);
        break;

    case NGHTTP2_DATA:
        if (call != NULL && (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) != 0) {
            h2_call_in_ended(call);
        }
        break;

    case NGHTTP2_SETTINGS:
        if ((frame->hd.flags & NGHTTP2_FLAG_ACK) == 0) {
            on_settings(conn);
            choose_loop(conn, &frame->settings);
        }
        break;

    case NGHTTP2_PING:
        if ((frame->hd.flags & NGHTTP2_FLAG_ACK) == 0) {
            on_ping(conn);
        } else {
            h2_conn_final_goaway(conn);
        }
        break;

    default:
        break;
    }

    return 0;
}

/* Count resets, and log a GOAWAY that nghttp2 sends because of an error. If a response ends before
 * its request, reset the stream so that the client stops sending. */
static int on_frame_sent(nghttp2_session *session, const nghttp2_frame *frame, void *user)
{
    struct conn *conn = user;
    if (frame->hd.type == NGHTTP2_RST_STREAM && frame->rst_stream.error_code != NGHTTP2_NO_ERROR) {
        count_cost(conn, 1);
    }
    if (frame->hd.type == NGHTTP2_GOAWAY && frame->goaway.error_code != NGHTTP2_NO_ERROR) {
        h2_conn_reject(conn, frame->goaway.error_code);
    }

    bool ends_response = frame->hd.type == NGHTTP2_HEADERS &&
                         (frame->hd.flags & NGHTTP2_FLAG_END_STREAM) != 0 && !conn->base.dialed;
    if (ends_response &&
        nghttp2_session_get_stream_remote_close(session, frame->hd.stream_id) == 0) {
        (void)nghttp2_submit_rst_stream(session, 0, frame->hd.stream_id, NGHTTP2_NO_ERROR);
    }
    return 0;
}

static int on_stream_close(nghttp2_session *session, int32_t stream, uint32_t error, void *user)
{
    struct h2_call *call = nghttp2_session_get_stream_user_data(session, stream);
    (void)user;

    if (call != NULL) {
        h2_call_stream_closed(call, error);
    }
    return 0;
}

int h2_session_setup(struct h2 *h2)
{
    if (nghttp2_option_new(&h2->option) != 0 ||
        nghttp2_session_callbacks_new(&h2->callbacks) != 0) {
        return -1;
    }

    nghttp2_option_set_no_auto_window_update(h2->option, 1);
    nghttp2_option_set_no_closed_streams(h2->option, 1);
    nghttp2_option_set_no_http_messaging(h2->option, 1);
    nghttp2_option_set_stream_reset_rate_limit(h2->option, RESETS_BURST, RESETS_PER_S);
    nghttp2_session_callbacks_set_on_begin_headers_callback(h2->callbacks, on_begin_headers);
    nghttp2_session_callbacks_set_on_header_callback(h2->callbacks, on_header);
    nghttp2_session_callbacks_set_on_frame_recv_callback(h2->callbacks, on_frame);
    nghttp2_session_callbacks_set_on_frame_send_callback(h2->callbacks, on_frame_sent);
    nghttp2_session_callbacks_set_on_stream_close_callback(h2->callbacks, on_stream_close);
    return 0;
}

int h2_session_new(struct conn *conn)
{
    struct h2 *h2 = conn->h2;
    const nghttp2_settings_entry settings[] = {
        {NGHTTP2_SETTINGS_INITIAL_WINDOW_SIZE, STREAM_WINDOW},
        {NGHTTP2_SETTINGS_MAX_FRAME_SIZE, FRAME_IN_MAX},
        {NGHTTP2_SETTINGS_MAX_HEADER_LIST_SIZE, HEADER_BYTES_MAX},
        /* Calls take turns (frames_out.c), so priorities of clients are ignored. */
        {NGHTTP2_SETTINGS_NO_RFC7540_PRIORITIES, 1},
        {conn->base.dialed ? NGHTTP2_SETTINGS_ENABLE_PUSH : NGHTTP2_SETTINGS_MAX_CONCURRENT_STREAMS,
         conn->base.dialed ? 0 : h2->conf.calls_per_connection_max},
        {SETTINGS_URGENT, 1}, /* must be last */
    };
    size_t count = countof(settings) - (conn->base.urgent ? 0 : 1);

    int rc = conn->base.dialed
                 ? nghttp2_session_client_new2(&conn->session, h2->callbacks, conn, h2->option)
                 : nghttp2_session_server_new2(&conn->session, h2->callbacks, conn, h2->option);
    if (rc != 0) {
        conn->session = NULL;
        return -1;
    }
    return nghttp2_submit_settings(conn->session, 0, settings, count);
}
