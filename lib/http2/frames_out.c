/* frames_out.c -- fills the output of a connection with the frames of nghttp2, and builds the DATA
 * and WINDOW_UPDATE frames.
 *
 * Calls take turns. In its turn a call adds one DATA frame with as many messages as fit. The frame
 * has at most FRAME_OUT_SHARED bytes while other calls wait, so a small response waits for only a
 * part of a large one.
 */
#include <string.h>

#include "http2_internal.h"

enum {
    FRAME_OUT_SHARED = 256 << 10,
    FRAME_OUT_ALONE = 1 << 20,
    NGHTTP2_CHUNK_MAX = 17 << 10 /* the most that nghttp2_session_mem_send returns at once */
};

/* ---- frames ---------------------------------------------------------------------------------- */

static bool has_room(const struct conn *conn)
{
    return net_out_has_room(&conn->base, NGHTTP2_CHUNK_MAX);
}

static void frame_header(uint8_t *to, size_t len, uint8_t type, uint8_t flags, int32_t stream)
{
    store_be32(to, (uint32_t)len << 8 | type);
    to[4] = flags;
    store_be32(to + 5, (uint32_t)stream);
}

static void put_window_update(struct conn *conn, int32_t stream, uint64_t increment)
{
    uint8_t *frame = net_out_reserve(&conn->base, FRAME_HEADER + 4);
    frame_header(frame, 4, NGHTTP2_WINDOW_UPDATE, 0, stream);
    store_be32(frame + FRAME_HEADER, (uint32_t)increment);
}

/* Queue the WINDOW_UPDATE frames that are due. */
static void put_window_updates(struct conn *conn)
{
    struct list_node *at;

    if (conn->unacked_bytes >= CONNECTION_WINDOW / 4) {
        put_window_update(conn, 0, conn->unacked_bytes);
        conn->unacked_bytes = 0;
    }

    while ((at = list_first(&conn->window_updates)) != NULL && has_room(conn)) {
        struct h2_call *call = STI_CONTAINER_OF(at, struct h2_call, window_update_node);
        int64_t increment = h2_window_increment(call);
        list_remove(at);
        if (increment > 0) {
            put_window_update(conn, call->stream, (uint64_t)increment);
            call->window_in += increment;
        }
    }
}

enum put_result {
    PUT_FAILED = -1,
    PUT_FULL, /* the output has no room */
    PUT_OK    /* all is queued, and there is room for more */
};

/* Queue all frames that nghttp2 has ready. */
static enum put_result put_control_frames(struct conn *conn)
{
    while (has_room(conn)) {
        const uint8_t *data;
        ssize_t len = nghttp2_session_mem_send(conn->session, &data);
        if (len < 0) {
            net_conn_set_error(&conn->base, nghttp2_strerror((int)len));
            return PUT_FAILED;
        }
        if (len == 0) {
            return has_room(conn) ? PUT_OK : PUT_FULL;
        }

        /* nghttp2 reuses its buffer in the next call. */
        net_out_copy(&conn->base, data, (size_t)len);
    }

    return PUT_FULL;
}

/* Queue up to `len_max` bytes of the message's current slice.
 * @return the number of bytes; -1 if a file could not be read */
static int64_t put_slice(struct conn *conn, struct message *message, uint64_t len_max)
{
    const struct sti_slice *slice = &message->slices[message->at];
    uint64_t len = MIN(slice->len - message->pos, len_max);
    if (!net_out_slice(&conn->base, slice, message->pos, len)) {
        return -1;
    }

    message->output_end = conn->base.queued_bytes;
    message->pos += len;
    message->left -= len;

    if (message->pos == slice->len) {
        message->pos = 0;
        message->at++;
    }
    return (int64_t)len;
}

static void count_data(struct conn *conn, struct h2_call *call, uint64_t len)
{
    conn->window_out -= (int64_t)len;
    call->window_out -= (int64_t)len;
    call->out_us = h2_now_us(conn);
    conn->ping_strikes = 0; /* clients ping to estimate the bandwidth while they receive */
    conn->next_ping_us = 0;
}

/* Queue one DATA frame with up to `len_max` bytes. @return 0; -1 if a file could not be read */
static int put_data(struct conn *conn, struct h2_call *call, uint64_t len_max)
{
    struct message *message = call->out;
    uint8_t *header = net_out_reserve(&conn->base, FRAME_HEADER);
    uint8_t flags = 0;
    uint64_t len = 0;

    while (message != NULL && message->left > 0 && len < len_max &&
           net_out_pieces_left(&conn->base) > 1) {
        int64_t n = put_slice(conn, message, len_max - len);
        if (n < 0) {
            return -1;
        }

        len += (uint64_t)n;
        if (message->left == 0 && !message->last) {
            h2_message_queued(call);
            message = call->out;
        }
    }

    /* A client ends its stream with this flag, and a server with trailers. */
    bool all_queued = message != NULL && message->last && message->left == 0;
    if (call->dialed && all_queued) {
        flags = NGHTTP2_FLAG_END_STREAM;
        call->last_queued = true;
        h2_message_queued(call);
    }

    frame_header(header, len, NGHTTP2_DATA, flags, call->stream);
    count_data(conn, call, len);
    return 0;
}

/* ---- turns ----------------------------------------------------------------------------------- */

static bool has_data(const struct h2_call *call)
{
    return call->out != NULL && (call->out->left > 0 || call->dialed);
}

static bool may_send(const struct h2_call *call)
{
    const struct message *message = call->out;
    if (message == NULL || !call->headers_sent) {
        return !call->headers_sent && (message != NULL || call->open);
    }
    return message->left == 0 || (call->window_out > 0 && call->conn->window_out > 0);
}

void h2_call_schedule_send(struct h2_call *call)
{
    if (call->has_stream && !list_is_linked(&call->sending_node) && may_send(call)) {
        list_push_back(&call->conn->sending, &call->sending_node);
        net_schedule_flush(&call->conn->base);
    }
}

static int send_headers(struct h2_call *call)
{
    const nghttp2_nv fields[] = {H2_FIELD(":status", "200", 3),
                                 H2_FIELD("content-type", "application/grpc", 16)};

    call->headers_sent = true;
    return nghttp2_submit_headers(call->conn->session, NGHTTP2_FLAG_NONE, call->stream, NULL,
                                  fields, 2, call) < 0
               ? -1
               : 0;
}

/* Queue a call's headers, one DATA frame, and its trailers, as far as they are due. */
static enum put_result serve_call(struct conn *conn, struct h2_call *call)
{
    enum put_result rc = PUT_OK;

    list_remove(&call->sending_node);

    /* DATA frames bypass nghttp2, so the headers must leave it first. */
    if (!call->headers_sent && (call->open || has_data(call))) {
        if (send_headers(call) != 0) {
            return PUT_FAILED;
        }
        rc = put_control_frames(conn);
    }

    if (rc == PUT_OK && has_data(call)) {
        int64_t window = MAX(MIN(conn->window_out, call->window_out), 0);
        int64_t per_call = list_is_empty(&conn->sending) ? FRAME_OUT_ALONE : FRAME_OUT_SHARED;
        int64_t len_max = MIN(MIN(window, per_call), (int64_t)conn->frame_out_max);

        /* An empty frame that ends the stream needs no window. */
        bool can_send = len_max > 0 || call->out->left == 0;
        if (can_send && put_data(conn, call, (uint64_t)len_max) != 0) {
            return PUT_FAILED;
        }
    }

    bool trailers_due = rc == PUT_OK && call->out != NULL && call->out->left == 0 && !call->dialed;
    if (trailers_due) {
        call->last_queued = true;
        if (h2_call_submit_trailers(call, call->out->final_status) == 0) {
            rc = put_control_frames(conn);
        } else {
            rc = PUT_FAILED;
        }
        h2_message_queued(call);
    }

    if (rc != PUT_FAILED) {
        h2_call_schedule_send(call);
    }
    return rc;
}

static bool has_output(const struct conn *conn)
{
    return !list_is_empty(&conn->sending) || !list_is_empty(&conn->window_updates) ||
           conn->unacked_bytes >= CONNECTION_WINDOW / 4 ||
           nghttp2_session_want_write(conn->session) != 0;
}

enum net_fill h2_conn_fill(struct net_conn *base)
{
    struct conn *conn = h2_conn_of(base);

    if (has_output(conn)) {
        /* Control frames go first, so that data cannot crowd them out. */
        enum put_result rc = put_control_frames(conn);
        if (rc == PUT_OK) {
            put_window_updates(conn);
        }

        while (rc == PUT_OK) {
            struct list_node *first = list_first(&conn->sending);
            if (first == NULL || !has_room(conn)) {
                break;
            }
            rc = serve_call(conn, STI_CONTAINER_OF(first, struct h2_call, sending_node));
        }
        if (rc == PUT_FAILED) {
            return NET_FILL_FAILED;
        }

        h2_conn_resume(conn);
        if (has_output(conn)) {
            return NET_FILL_MORE;
        }
    }

    return nghttp2_session_want_read(conn->session) != 0 ? NET_FILL_DONE : NET_FILL_LAST;
}

void h2_window_update_received(struct conn *conn, int32_t stream, uint32_t increment)
{
    struct h2_call *call = NULL;

    if (increment == 0) { /* RFC 9113, 6.9 */
        h2_conn_reject(conn, NGHTTP2_PROTOCOL_ERROR);
    } else if (stream != 0) {
        call = nghttp2_session_get_stream_user_data(conn->session, stream);
        if (call != NULL) {
            call->window_out += increment;
            h2_call_schedule_send(call);
        }
    } else {
        bool closed = conn->window_out <= 0;
        conn->window_out += increment;
        if (closed) {
            LIST_FOR_EACH (waiting, &conn->calls, struct h2_call, conn_node) {
                h2_call_schedule_send(waiting);
            }
        }
    }

    if (conn->window_out > INT32_MAX || (call != NULL && call->window_out > INT32_MAX)) {
        h2_conn_reject(conn, NGHTTP2_FLOW_CONTROL_ERROR);
    }
}
