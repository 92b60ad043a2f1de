/* out.c -- what a connection sends: frames of nghttp2, and DATA, which is made here.
 *
 * Calls with something to send take turns. In a turn a call adds one DATA frame, with as many
 * messages as fit, of at most FRAME_OUT_SHARED bytes while others wait; so a small answer waits for
 * a piece of a large one at most. A frame is only ever begun with all of its bytes at hand: `out`
 * holds its header, copies of small pieces, and where the others are, in memory or in a file.
 *
 * Pieces of files of FILE_MIN bytes or more go by sendfile. Smaller ones, which is all that some
 * clients take in a frame, would cost two system calls each; they go many at a time from memory.
 * With TLS, all pieces of files are read from the file.
 *
 * A message is done when `sent`, the bytes that the operating system has taken of this connection,
 * has reached the place where its last byte was queued.
 */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "http2_internal.h"

enum {
    FRAME_OUT_SHARED = 256 << 10,
    FRAME_OUT_ALONE = 1 << 20,
    FILE_MIN = 64 << 10,
    COPY_MAX = 1024,
    IOV_MANY = 64,
    QUEUED_MAX = 1 << 20,    /* bytes in `out` */
    NGHTTP2_MOST = 17 << 10, /* bytes that it hands out at once */
    PIECES_SPARE = 4,
    PASSES = 4 /* of one connection, before others have their turn */
};

/* ---- pieces ---------------------------------------------------------------------------------- */

static bool out_new(struct conn *conn)
{
    struct loop *loop = conn->loop;
    struct out *out = loop->spare_out != NULL ? loop->spare_out : malloc(sizeof *out);
    loop->spare_out = NULL;
    if (out != NULL) {
        out->first = out->count = 0;
        out->bytes_len = 0;
        conn->out = out;
        conn->moved_us = loop->now_us;
    }
    return out != NULL;
}

void h2_out_drop(struct conn *conn)
{
    if (conn->out != NULL) {
        free(conn->loop->spare_out);
        conn->loop->spare_out = conn->out;
        conn->out = NULL;
    }
}

static bool room(const struct conn *conn)
{
    const struct out *out = conn->out;
    return out->first + out->count + PIECES_SPARE < OUT_PIECES &&
           out->bytes_len + NGHTTP2_MOST <= OUT_BYTES && conn->queued - conn->sent < QUEUED_MAX;
}

static void piece_add(struct conn *conn, struct out_piece piece)
{
    struct out *out = conn->out;
    struct out_piece *last = &out->pieces[out->first + out->count];
    conn->queued += piece.len;
    if (out->count > 0 && piece.data != NULL && last[-1].data != NULL &&
        last[-1].data + last[-1].len == piece.data) {
        last[-1].len += piece.len;
        return;
    }
    *last = piece;
    out->count++;
}

static void put_bytes(struct conn *conn, const void *data, size_t len)
{
    uint8_t *to = conn->out->bytes + conn->out->bytes_len;
    memcpy(to, data, len);
    conn->out->bytes_len += len;
    piece_add(conn, (struct out_piece){.data = to, .len = len, .fd = -1});
}

/* ---- frames ---------------------------------------------------------------------------------- */

static void put32(uint8_t *to, uint32_t value)
{
    for (int i = 0; i < 4; i++) {
        to[i] = (uint8_t)(value >> (24 - 8 * i));
    }
}

static void frame_header(uint8_t *to, size_t len, uint8_t type, uint8_t flags, int32_t stream)
{
    put32(to, (uint32_t)len << 8 | type);
    to[4] = flags;
    put32(to + 5, (uint32_t)stream);
}

static void window_update(struct conn *conn, int32_t stream, uint64_t more)
{
    uint8_t frame[FRAME_HEADER + 4];
    frame_header(frame, 4, NGHTTP2_WINDOW_UPDATE, 0, stream);
    put32(frame + FRAME_HEADER, (uint32_t)more);
    put_bytes(conn, frame, sizeof frame);
}

/* What we receive: give the other side leave to send more. */
static void windows_in(struct conn *conn)
{
    struct link *at;
    if (conn->credit >= CONNECTION_WINDOW / 4) {
        window_update(conn, 0, conn->credit);
        conn->credit = 0;
    }
    while ((at = link_first(&conn->granting)) != NULL && room(conn)) {
        struct h2_call *call = STI_CONTAINER_OF(at, struct h2_call, granting_link);
        int64_t more = h2_grant_due(call);
        link_del(at);
        if (more > 0) {
            window_update(conn, call->stream, (uint64_t)more);
            call->window_in += more;
        }
    }
}

/* Whatever nghttp2 has to send. @return 1: all of it is in `out`, 0: not yet, -1: failed */
static int pull(struct conn *conn)
{
    const uint8_t *data;
    ssize_t len = 0;
    while (room(conn) && (len = nghttp2_session_mem_send(conn->session, &data)) > 0) {
        put_bytes(conn, data, (size_t)len);
    }
    if (len < 0) {
        h2_conn_broken(conn, nghttp2_strerror((int)len));
        return -1;
    }
    return len == 0 && room(conn) ? 1 : 0;
}

/* Bytes of a file that are needed in memory: in a message that nobody waits for. */
static const uint8_t *read_file(struct conn *conn, const struct sti_slice *slice, uint64_t pos,
                                size_t len)
{
    struct message *copy = malloc(sizeof *copy + len);
    if (copy == NULL) {
        return NULL;
    }
    *copy = (struct message){0};
    if (!h2_file_read(slice->fd, slice->file_pos + pos, copy->slices, len)) {
        free(copy);
        return NULL;
    }
    h2_message_leaves(conn, copy);
    copy->leaves_at += len; /* the caller queues them now */
    return (const uint8_t *)copy->slices;
}

/* Queue at most `most` bytes of the message's current slice. @return how many; -1: failed */
static int64_t put_slice(struct conn *conn, struct message *message, uint64_t most)
{
    const struct sti_slice *slice = &message->slices[message->at];
    uint64_t len = slice->len - message->pos;
    len = len < most ? len : most;
    if (slice->fd >= 0 && (len >= FILE_MIN || conn->tls != NULL)) {
        piece_add(conn, (struct out_piece){.len = len,
                                           .file_pos = slice->file_pos + message->pos,
                                           .fd = slice->fd});
    } else {
        const uint8_t *data = slice->data != NULL
                                  ? slice->data + message->pos
                                  : read_file(conn, slice, message->pos, (size_t)len);
        if (data == NULL) {
            h2_conn_broken(conn, "a part of a response could not be read from its file");
            return -1;
        }
        if (len <= COPY_MAX && conn->out->bytes_len + len <= OUT_BYTES) {
            put_bytes(conn, data, (size_t)len);
        } else {
            piece_add(conn, (struct out_piece){.data = data, .len = len, .fd = -1});
        }
    }
    message->pos += len;
    message->left -= len;
    if (message->pos == slice->len) {
        message->pos = 0;
        message->at++;
    }
    return (int64_t)len;
}

static void message_gone(struct h2_call *call)
{
    struct message *message = call->out;
    call->out = message->next;
    if (call->out == NULL) {
        call->out_end = &call->out;
    }
    h2_message_leaves(call->conn, message);
}

/* One DATA frame, of as many messages as fit. */
static int put_data(struct conn *conn, struct h2_call *call, uint64_t most)
{
    struct out *out = conn->out;
    struct message *message = call->out;
    uint8_t *header = out->bytes + out->bytes_len;
    uint8_t flags = 0;
    uint64_t len = 0;
    put_bytes(conn, (const uint8_t[FRAME_HEADER]){0}, FRAME_HEADER);
    while (message != NULL && message->left > 0 && len < most &&
           out->first + out->count < OUT_PIECES - 1) {
        int64_t n = put_slice(conn, message, most - len);
        if (n < 0) {
            return -1;
        }
        len += (uint64_t)n;
        if (message->left == 0 && !message->last) {
            message_gone(call);
            message = call->out;
        }
    }
    if (call->dialed && message != NULL && message->last && message->left == 0) {
        flags = NGHTTP2_FLAG_END_STREAM;
        call->last_queued = true;
        message_gone(call);
    }
    frame_header(header, len, NGHTTP2_DATA, flags, call->stream);
    conn->window_out -= (int64_t)len;
    call->window_out -= (int64_t)len;
    call->out_us = conn->loop->now_us;
    conn->ping_strikes = 0; /* a client may measure the way while it receives */
    conn->ping_ok_us = 0;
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

void h2_call_queue(struct h2_call *call)
{
    if (call->streaming && !link_in(&call->sending_link) && may_send(call)) {
        link_add(&call->conn->sending, &call->sending_link);
        h2_conn_dirty(call->conn);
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

/* The call at the head of the queue. @return as pull() */
static int turn(struct conn *conn, struct h2_call *call)
{
    int rc = 1;
    link_del(&call->sending_link);
    if (!call->headers_sent && (call->open || has_data(call))) {
        rc = send_headers(call) == 0 ? pull(conn) : -1;
    }
    if (rc == 1 && has_data(call)) {
        int64_t most = conn->window_out < call->window_out ? conn->window_out : call->window_out;
        int64_t share = link_first(&conn->sending) != NULL ? FRAME_OUT_SHARED : FRAME_OUT_ALONE;
        most = most < 0 ? 0 : most < share ? most : share;
        most = most < conn->frame_out_max ? most : conn->frame_out_max;
        if (most > 0 || call->out->left == 0) {
            rc = put_data(conn, call, (uint64_t)most) == 0 ? 1 : -1;
        }
    }
    if (rc == 1 && call->out != NULL && call->out->left == 0 && !call->dialed) {
        call->last_queued = true;
        rc = h2_call_submit_ending(call, call->out->ending) == 0 ? pull(conn) : -1;
        message_gone(call);
    }
    if (rc >= 0) {
        h2_call_queue(call);
    }
    return rc;
}

/* @return false: failed */
static bool fill(struct conn *conn)
{
    struct link *at;
    if (conn->out == NULL) {
        if (link_first(&conn->sending) == NULL && link_first(&conn->granting) == NULL &&
            conn->credit < CONNECTION_WINDOW / 4 &&
            nghttp2_session_want_write(conn->session) == 0) {
            return true;
        }
        if (!out_new(conn)) {
            h2_conn_broken(conn, "out of memory");
            return false;
        }
    }
    int rc = pull(conn);
    if (rc == 1) {
        windows_in(conn);
    }
    while (rc == 1 && room(conn) && (at = link_first(&conn->sending)) != NULL) {
        rc = turn(conn, STI_CONTAINER_OF(at, struct h2_call, sending_link));
    }
    return rc >= 0;
}

void h2_window_out(struct conn *conn, int32_t stream, uint32_t more)
{
    struct h2_call *call = NULL;
    if (stream != 0) {
        call = nghttp2_session_get_stream_user_data(conn->session, stream);
        if (call != NULL) {
            call->window_out += more;
            h2_call_queue(call);
        }
    } else {
        bool closed = conn->window_out <= 0;
        conn->window_out += more;
        for (struct link *at = conn->calls.next; closed && at != &conn->calls; at = at->next) {
            h2_call_queue(STI_CONTAINER_OF(at, struct h2_call, link));
        }
    }
    if (conn->window_out > INT32_MAX || (call != NULL && call->window_out > INT32_MAX)) {
        h2_conn_send_away(conn, NGHTTP2_FLOW_CONTROL_ERROR);
    }
}

/* ---- to the socket --------------------------------------------------------------------------- */

void h2_message_leaves(struct conn *conn, struct message *message)
{
    message->leaves_at = conn->queued;
    message->next = NULL;
    *conn->leaving_end = message;
    conn->leaving_end = &message->next;
}

static void left(struct conn *conn)
{
    struct message *message;
    while ((message = conn->leaving) != NULL && message->leaves_at <= conn->sent) {
        conn->leaving = message->next;
        if (conn->leaving == NULL) {
            conn->leaving_end = &conn->leaving;
        }
        h2_message_left(message);
    }
}

static ssize_t send_some(struct conn *conn)
{
    const struct out *out = conn->out;
    const struct out_piece *piece = &out->pieces[out->first], *end = piece + out->count;
    struct iovec iov[IOV_MANY];
    size_t n = 0;
    if (conn->tls != NULL) {
        return h2_socket_encrypt(conn, piece, out->count);
    }
    if (piece->data == NULL) {
        ssize_t sent = h2_socket_file(conn, piece->fd, piece->file_pos, piece->len);
        if (sent == 0) {
            h2_conn_broken(conn, "a file is shorter than the response that was started from it");
        }
        return sent;
    }
    for (; piece < end && piece->data != NULL && n < IOV_MANY; piece++, n++) {
        iov[n].iov_base = (void *)(uintptr_t)piece->data;
        iov[n].iov_len = (size_t)piece->len;
    }
    return h2_socket_write(conn, iov, n, piece < end);
}

/* @return 1: all is gone; 0: the socket takes no more now; -1: broken */
static int send_all(struct conn *conn)
{
    struct out *out = conn->out;
    while (out->count > 0) {
        ssize_t sent = send_some(conn);
        if (sent <= 0) {
            if (sent < 0 && (errno == EAGAIN || errno == EINTR)) {
                return 0;
            }
            h2_conn_broken(conn, strerror(errno));
            return -1;
        }
        conn->sent += (uint64_t)sent;
        conn->moved_us = conn->loop->now_us;
        while (sent > 0) {
            struct out_piece *piece = &out->pieces[out->first];
            uint64_t n = piece->len < (uint64_t)sent ? piece->len : (uint64_t)sent;
            piece->len -= n;
            piece->file_pos += n;
            piece->data = piece->data != NULL ? piece->data + n : NULL;
            sent -= (ssize_t)n;
            if (piece->len == 0) {
                out->first++;
                out->count--;
            }
        }
    }
    h2_out_drop(conn);
    return 1;
}

int h2_conn_flush(struct conn *conn)
{
    if (conn->blocked) {
        return 0;
    }
    for (int i = 0; i < PASSES; i++) {
        if (!fill(conn)) {
            return -1;
        }
        if (conn->out == NULL) {
            break;
        }
        int rc = conn->out->count > 0 ? send_all(conn) : 1;
        left(conn);
        if (rc <= 0) {
            conn->blocked = rc == 0;
            return rc;
        }
        h2_out_drop(conn);
        if (link_first(&conn->sending) == NULL) {
            break;
        }
    }
    if (link_first(&conn->sending) != NULL || link_first(&conn->granting) != NULL ||
        nghttp2_session_want_write(conn->session) != 0) {
        h2_conn_dirty(conn); /* others have their turn first */
    }
    return 0;
}
