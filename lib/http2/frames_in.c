/* frames_in.c -- splits the input of a connection into frames.
 *
 * Two types of frames bypass nghttp2. The payload of a large DATA frame is read from the socket
 * directly into its message; all other input is read into the loop's scratch buffer. WINDOW_UPDATE
 * goes to frames_out.c. nghttp2 gets an empty DATA frame only if a stream ends, or if DATA arrives
 * for a stream without a call.
 *
 * The receive window of the connection is renewed regardless of the user. The window of a stream
 * starts at STREAM_WINDOW and is renewed as the user reads messages. A longer message gets a window
 * for all its remaining bytes once the budget has room for them (message_in.c).
 *
 * A message that arrives within the window can only be accepted or refused. So a client that holds
 * over half of its limit gets just TIGHT_WINDOW, and its messages wait for the budget instead.
 *
 * Refusals and control frames are charged to no account. While UNSENT_MAX of them wait to be sent,
 * no further frame is handled. A peer that reads nothing is closed by lib/net after stall_ms.
 *
 * A frame of 20 bytes can stand for 16 KiB of headers. So a turn also ends when it takes too long.
 */
#include <stdlib.h>
#include <string.h>

#include "http2_internal.h"
#include "lib/base/xalloc.h"

enum {
    DIRECT_MIN = 4096,     /* fewer bytes are read into the scratch buffer and copied */
    LOOKAHEAD_BYTES = 256, /* enough for the frames that precede the next payload */
    UNSENT_MAX = 64,       /* refusals and control frames */
    READS_PER_TURN = 4,    /* then other connections get their turn */
    CHECK_FRAMES = 32,     /* between two checks of the length of a turn */
    UNNAMED_MAX = 4096,    /* see h2_call_set_client; more than the frames of 1,024 refused calls */
    WINDOW_UPDATE = 4,     /* the payload size of a WINDOW_UPDATE frame */
    TLS_HANDSHAKE = 22     /* the first byte from a TLS client */
};

static int feed(struct conn *conn, const uint8_t *data, size_t len)
{
    return nghttp2_session_mem_recv(conn->session, data, len) < 0 ? -1 : 0;
}

/* Count a read or a frame. End a connection that keeps using the budget of its last client. */
static void count_input(struct conn *conn)
{
    if (conn->named_calls > 0 || !conn->named || ++conn->unnamed_input < UNNAMED_MAX) {
        return;
    }

    if (conn->unnamed_input < 2 * UNNAMED_MAX) {
        net_conn_drain(&conn->base);
    } else {
        h2_conn_reject(conn, NGHTTP2_ENHANCE_YOUR_CALM);
    }
}

/* ---- receive windows ------------------------------------------------------------------------- */

/* Return the bytes that the other side may send ahead of the user's reads. */
static int64_t window_of(const struct h2_call *call)
{
    if (h2_is_tight(call)) {
        return TIGHT_WINDOW;
    }

    /* Together with the rest of a message, a window must stay below HTTP/2's limit of 2 GiB. */
    uint64_t wanted = call->dialed ? call->conn->h2->conf.dialed_window_bytes : 0;
    wanted = MIN(wanted, CONNECTION_WINDOW / 2);
    return MAX((int64_t)wanted, STREAM_WINDOW);
}

int64_t h2_window_increment(const struct h2_call *call)
{
    int64_t window = window_of(call);
    int64_t unread = MIN((int64_t)call->ready_bytes, window);
    int64_t rest = call->in != NULL ? (int64_t)(call->in->len - call->in_have) : 0;

    /* A frame is subtracted from window_in when it begins, but `rest` includes its unread part. */
    int64_t granted = call->window_in + (call->conn->in.call == call ? call->conn->in.left : 0);
    int64_t more = window - unread + rest - granted;

    if (call->in_ended || !call->has_stream || net_waiter_is_queued(&call->waiter)) {
        return 0;
    }

    /* A message that has begun must be able to end. Between messages, a small increment is not
     * worth a frame. */
    bool is_due = call->in != NULL ? rest > granted : more >= window / 2;
    return is_due ? more : 0;
}

void h2_schedule_window_update(struct h2_call *call)
{
    if (!list_is_linked(&call->window_update_node) && h2_window_increment(call) > 0) {
        list_push_back(&call->conn->window_updates, &call->window_update_node);
        net_schedule_flush(&call->conn->base);
    }
}

/* ---- frames ---------------------------------------------------------------------------------- */

static bool is_data(const struct conn *conn)
{
    return conn->in.header[3] == NGHTTP2_DATA;
}

static bool is_headers(const struct conn *conn)
{
    return conn->in.header[3] == NGHTTP2_HEADERS || conn->in.header[3] == NGHTTP2_CONTINUATION;
}

static void data_begin(struct conn *conn, uint32_t len)
{
    int32_t stream = (int32_t)(load_be32(conn->in.header + 5) & INT32_MAX);
    struct h2_call *call = nghttp2_session_get_stream_user_data(conn->session, stream);

    conn->in.pad = 0;
    conn->in.pad_known = (conn->in.header[4] & NGHTTP2_FLAG_PADDED) == 0;
    conn->in.call = call != NULL && !call->in_ended ? call : NULL; /* else nghttp2 handles it */
    conn->unacked_bytes += len;

    if (conn->in.call != NULL) {
        call->window_in -= len;
        if (call->window_in < 0) {
            h2_conn_reject(conn, NGHTTP2_FLOW_CONTROL_ERROR);
        }
    }
}

/* Handle a complete frame header. @return 0; -1 if the connection must close */
static int frame_begin(struct conn *conn)
{
    const uint8_t *h = conn->in.header;
    uint32_t len = load_be32(h) >> 8;

    count_input(conn);
    conn->in.frames++;
    conn->in.left = len;
    conn->in.call = NULL;

    /* Ignore two violations of HTTP/2 for which nghttp2 would close the connection. gRPC's C core
     * resets a cancelled call whose headers it never sent. gRPC for Go sends GOAWAY with one of its
     * own stream IDs when it closes; a client's GOAWAY has no meaning here. */
    bool resets_unknown_stream =
        h[3] == NGHTTP2_RST_STREAM && (int32_t)(load_be32(h + 5) & INT32_MAX) > conn->last_stream;
    conn->in.ignored = !conn->base.dialed && (h[3] == NGHTTP2_GOAWAY || resets_unknown_stream);
    if (conn->in.ignored) {
        return 0;
    }

    if (len > FRAME_IN_MAX) {
        h2_conn_reject(conn, NGHTTP2_FRAME_SIZE_ERROR);
        return 0;
    }

    if (h[3] == NGHTTP2_DATA) {
        data_begin(conn, len);
        return 0;
    }

    if (h[3] == NGHTTP2_WINDOW_UPDATE) {
        if (len != WINDOW_UPDATE) {
            h2_conn_reject(conn, NGHTTP2_FRAME_SIZE_ERROR);
        }
        return 0;
    }

    if (is_headers(conn)) {
        conn->block_bytes += len;
        if (conn->block_bytes > HEADER_BLOCK_MAX) {
            h2_conn_reject(conn, NGHTTP2_ENHANCE_YOUR_CALM);
            return 0;
        }
    }

    return feed(conn, h, FRAME_HEADER);
}

static int frame_end(struct conn *conn)
{
    uint8_t header[FRAME_HEADER] = {0};
    int32_t stream = (int32_t)(load_be32(conn->in.header + 5) & INT32_MAX);

    conn->in.have = 0;
    if (conn->in.header[3] == NGHTTP2_WINDOW_UPDATE) {
        h2_window_update_received(conn, stream, load_be32(conn->in.update) & INT32_MAX);
        return 0;
    }

    if (is_headers(conn) && (conn->in.header[4] & NGHTTP2_FLAG_END_HEADERS) != 0) {
        conn->block_bytes = 0;
    }
    if (!is_data(conn)) {
        return 0;
    }

    if (conn->in.call != NULL && (conn->in.header[4] & NGHTTP2_FLAG_END_STREAM) == 0) {
        h2_schedule_window_update(conn->in.call);
        conn->in.call = NULL;
        return 0;
    }

    conn->in.call = NULL;
    header[4] = conn->in.header[4] & NGHTTP2_FLAG_END_STREAM;
    memcpy(header + 5, conn->in.header + 5, 4);
    return feed(conn, header, sizeof header);
}

/* Handle the next `len` bytes of the current frame. @return 0; -1 if the connection must close */
static int payload(struct conn *conn, const uint8_t *data, size_t len)
{
    if (conn->in.ignored) {
        return 0;
    }

    if (conn->in.header[3] == NGHTTP2_WINDOW_UPDATE) {
        memcpy(conn->in.update + WINDOW_UPDATE - conn->in.left, data, len);
        return 0;
    }

    if (!is_data(conn)) {
        return feed(conn, data, len);
    }

    if (!conn->in.pad_known) { /* the caller passes the pad length alone */
        conn->in.pad = data[0];
        conn->in.pad_known = true;
        return conn->in.pad > conn->in.left - 1 ? -1 : 0;
    }

    size_t data_left = conn->in.left > conn->in.pad ? conn->in.left - conn->in.pad : 0;
    if (conn->in.call != NULL && data_left > 0) {
        h2_call_data(conn->in.call, data, MIN(len, data_left));
    }
    return 0;
}

static bool is_backlogged(const struct conn *conn)
{
    return conn->refused_calls + nghttp2_session_get_outbound_queue_size(conn->session) >=
           UNSENT_MAX;
}

static bool is_turn_over(struct conn *conn)
{
    if (conn->in.frames < CHECK_FRAMES) {
        return false;
    }
    conn->in.frames = 0;
    return !conn->base.dialed && net_pass_is_long(&conn->base);
}

/* Stop reading, and keep the input that is not handled yet. That is at most one read. */
static void pause_input(struct conn *conn, const uint8_t *data, size_t len)
{
    conn->in.rest = xmalloc(len);
    memcpy(conn->in.rest, data, len);
    conn->in.rest_len = len;

    net_pause_reading(&conn->base, false);
    h2_schedule_backlog_check(conn);
}

void h2_conn_resume(struct conn *conn)
{
    if (conn->base.paused && !is_backlogged(conn)) {
        net_resume_reading(&conn->base);
    }
}

/* Tell from its first byte which protocol a client uses instead of HTTP/2. */
static const char *mismatch_of(uint8_t first)
{
    if (first == TLS_HANDSHAKE) {
        return "the client uses TLS, but this port does not";
    }
    return first == 0 ? "the client does not use HTTP/2; a Kafka client needs the Kafka port"
                      : "the client does not use HTTP/2";
}

static int parse_input(struct conn *conn, const uint8_t *data, size_t len)
{
    while (len > 0 && !conn->base.closing) {
        size_t n;
        int rc = 0;

        bool between_frames = conn->in.have == 0;
        if (between_frames && (conn->base.moving || is_backlogged(conn) || is_turn_over(conn))) {
            pause_input(conn, data, len);
            return 0;
        }

        if (conn->in.preface_left > 0) {
            if (conn->in.preface_left == PREFACE && data[0] != 'P') {
                conn->in.mismatch = mismatch_of(data[0]);
                h2_conn_reject(conn, NGHTTP2_PROTOCOL_ERROR);
                return 0;
            }

            n = MIN(len, conn->in.preface_left);
            rc = feed(conn, data, n);
            conn->in.preface_left = (uint8_t)(conn->in.preface_left - n);
        } else if (conn->in.have < FRAME_HEADER) {
            n = MIN(len, (size_t)FRAME_HEADER - conn->in.have);
            memcpy(conn->in.header + conn->in.have, data, n);

            conn->in.have = (uint8_t)(conn->in.have + n);
            if (conn->in.have == FRAME_HEADER) {
                rc = frame_begin(conn);
                if (rc == 0 && conn->in.left == 0 && !conn->base.closing) {
                    rc = frame_end(conn);
                }
            }
        } else {
            /* The first byte of a padded DATA frame says how much of the rest is padding. */
            bool at_pad_length = is_data(conn) && !conn->in.pad_known;
            n = at_pad_length ? 1 : MIN(len, conn->in.left);
            rc = payload(conn, data, n);
            conn->in.left -= (uint32_t)n;
            if (rc == 0 && conn->in.left == 0) {
                rc = frame_end(conn);
            }
        }

        if (rc != 0) {
            return -1;
        }

        data += n;
        len -= n;
    }

    h2_schedule_backlog_check(conn);
    return 0;
}

/* The part of a message into which the next bytes can be read directly; its length is 0 if there is
 * none. */
static struct iovec direct_target(const struct conn *conn)
{
    const struct h2_call *call = conn->in.call;
    bool in_message = conn->in.have >= FRAME_HEADER && call != NULL && call->in != NULL;
    if (!in_message) {
        return (struct iovec){0};
    }

    /* Neither padding nor its length may get into the message. */
    if (!conn->in.pad_known || conn->in.left <= conn->in.pad) {
        return (struct iovec){0};
    }

    size_t space = call->in->len - call->in_have, left = conn->in.left - conn->in.pad;
    space = MIN(space, left);
    return (struct iovec){call->in->data + call->in_have, space >= DIRECT_MIN ? space : 0};
}

/* The number of bytes to read into the scratch buffer. Between large frames, read only a little, so
 * that the next payload can go directly into its message. Frames of 16 KiB are faster when several
 * are read at once. */
static size_t scratch_size(const struct conn *conn, size_t direct)
{
    bool begins = conn->in.have == 0;
    bool large = direct > 0 && load_be32(conn->in.header) >> 8 >= BULK_MIN;
    return conn->in.bulk && (begins || large) ? LOOKAHEAD_BYTES : SCRATCH;
}

static int advance_direct(struct conn *conn, size_t len)
{
    conn->in.left -= (uint32_t)len;
    h2_call_advance_in(conn->in.call, len);
    return conn->in.left == 0 ? frame_end(conn) : 0;
}

bool h2_conn_read(struct net_conn *base)
{
    struct conn *conn = h2_conn_of(base);
    struct loop *loop = &conn->h2->loops[base->loop_index];
    conn->loop = loop; /* the connection may have moved */

    uint8_t *rest = conn->in.rest;
    int reads = READS_PER_TURN;
    conn->in.frames = 0;
    if (rest != NULL) {
        conn->in.rest = NULL;
        conn->pinged_us = 0;
        int rc = parse_input(conn, rest, conn->in.rest_len);
        free(rest);

        if (rc != 0) {
            return false;
        }
        reads = 0; /* the end of a pause is not a new turn */
    }

    /* epoll does not report input that TLS has buffered, so that is read beyond the limit. */
    for (int i = 0; i < reads || net_read_pending(base); i++) {
        if (base->closing || base->paused) {
            break;
        }

        struct iovec iov[2] = {direct_target(conn), {loop->scratch, 0}};
        size_t direct = iov[0].iov_len, scratch = scratch_size(conn, direct);
        iov[1].iov_len = scratch;

        ssize_t got = direct > 0 ? net_read(base, iov, 2) : net_read(base, iov + 1, 1);
        if (got <= 0) {
            return got == 0;
        }

        conn->pinged_us = 0;
        count_input(conn);

        size_t filled = MIN((size_t)got, direct);
        if (filled > 0 && advance_direct(conn, filled) != 0) {
            return false;
        }
        if (parse_input(conn, loop->scratch, (size_t)got - filled) != 0) {
            return false;
        }

        if ((size_t)got < direct + scratch && !net_read_pending(base)) {
            break; /* the socket is empty; epoll reports further input */
        }
    }

    h2_conn_resume(conn); /* the rest of a long turn needs no event */
    return true;
}
