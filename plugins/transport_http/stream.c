/* stream.c -- the body of a response that `begin_stream` has started.
 *
 *     write ---> request->response ---> stream.chunk ---> the socket
 *
 * libmicrohttpd sends the head and the last, empty chunk. In between the connection stays suspended,
 * and this file writes to its socket. So a chunk costs one system call. Resuming the connection for
 * each chunk would cost four more, a change of threads, and a walk over all suspended connections.
 *
 * All that the handler writes while a chunk is on its way becomes the next chunk. So the work for
 * each byte shrinks as the load grows.
 */
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <sys/epoll.h>

#include "listener.h"
#include "streamit/minmax.h"

enum {
    TLS_RECORD_BYTES = 16 << 10,
    LAST_READ_MS = 500 /* for the client of a stream that the listener has ended */
};

static struct http_listener *listener_of(const struct http_request *request)
{
    return request->job.listener;
}

/* ---- sending --------------------------------------------------------------------------------- */

/* Move what the handler has written into a chunk (RFC 9112, section 7.1).
 * @return false if there is nothing, or memory has run out */
static bool chunk_begin(struct http_request *request)
{
    struct http_stream *stream = &request->stream;
    char size[24];

    pthread_mutex_lock(&request->mu);
    struct buffer written = request->response;
    request->response = (struct buffer){0};
    pthread_mutex_unlock(&request->mu);

    stream->payload_len = written.len;
    if (written.len > 0 && request->takes_chunks) {
        buffer_put(&stream->chunk, size,
                   (size_t)snprintf(size, sizeof size, "%zx\r\n", written.len));
        buffer_put(&stream->chunk, written.data, written.len);
        buffer_put(&stream->chunk, "\r\n", 2);
        free(written.data);
    } else {
        stream->chunk = written;
    }

    stream->is_cut = written.failed || stream->chunk.failed;
    return written.len > 0 && !stream->is_cut;
}

/* Free the chunk, so that a stream without news holds no buffer. */
static void chunk_end(struct http_request *request)
{
    struct http_stream *stream = &request->stream;

    free(stream->chunk.data);
    stream->chunk = (struct buffer){0};
    stream->sent_len = 0;

    pthread_mutex_lock(&request->mu);
    pool_give(request->account, stream->payload_len);
    request->charged_bytes -= stream->payload_len;
    pthread_mutex_unlock(&request->mu);
    stream->payload_len = 0;
}

/* @return as send(2) */
static ssize_t socket_write(const struct httpd_connection *client, const uint8_t *data, size_t len)
{
    if (client->tls == NULL) {
        return send(client->fd, data, len, MSG_DONTWAIT | MSG_NOSIGNAL);
    }

    ssize_t flushed = tls_flush(client->tls);
    return flushed != 0 ? flushed : tls_write(client->tls, data, MIN(len, TLS_RECORD_BYTES));
}

/* Send the rest of the chunk. @return false if the socket is full or has failed */
static bool chunk_send(struct http_request *request)
{
    struct http_stream *stream = &request->stream;

    while (stream->sent_len < stream->chunk.len) {
        ssize_t len = socket_write(request->client, stream->chunk.data + stream->sent_len,
                                   stream->chunk.len - stream->sent_len);
        if (len < 0) {
            stream->is_cut = errno != EAGAIN && errno != EINTR;
            return false;
        }
        stream->sent_len += (size_t)len;
    }

    sti_metric_add(listener_of(request)->sent_bytes, stream->payload_len);
    return true;
}

/* Send all that is written. @return false as chunk_send */
static bool chunks_send(struct http_request *request)
{
    struct http_stream *stream = &request->stream;

    if (stream->chunk.len > 0) {
        if (!chunk_send(request)) {
            return false;
        }
        chunk_end(request);
    }

    if (chunk_begin(request) && !chunk_send(request)) {
        return false;
    }
    chunk_end(request);
    return !stream->is_cut;
}

/* ---- the socket ------------------------------------------------------------------------------ */

/* Watch for the client's end, and for room if the socket is full. Only then is there a timeout. */
static void watch(struct http_request *request)
{
    struct http_listener *listener = listener_of(request);
    struct http_stream *stream = &request->stream;

    if (request->is_watched) {
        http_watch_end(listener, request->client->fd);
    }
    request->is_watched = http_watch_begin(listener, &request->watch, request->client->fd,
                                           EPOLLRDHUP | (stream->is_full ? EPOLLOUT : 0));
    stream->is_cut |= !request->is_watched;
    httpd_connection_expect(&listener->http.connections, request->client,
                            stream->is_full ? HTTPD_PROGRESS : HTTPD_SERVER);
}

/* Send, and give the connection back to libmicrohttpd if the stream is over. */
static void advance(struct http_request *request, bool has_room)
{
    struct http_stream *stream = &request->stream;

    if (has_room && !stream->is_cut) {
        bool was_full = stream->is_full;
        stream->is_full = !chunks_send(request);
        if (was_full || stream->is_full) {
            watch(request);
        }
    }

    if (stream->is_cut) {
        http_stream_cut(request);
    } else if (request->phase >= HTTP_DONE && !stream->is_full) {
        stream->has_socket = false;
        http_exchange_resume(request);
    } else if (request->phase < HTTP_DONE && !stream->is_full && stream->is_held_back) {
        http_job_post(&request->job);
    }
}

static void on_ready(struct http_watch *ready)
{
    struct http_request *request = STI_CONTAINER_OF(ready, struct http_request, watch);

    /* The reason is a timeout, a revoked certificate, or a client that has left. */
    if (httpd_connection_is_gone(request->client)) {
        http_stream_cut(request);
    } else {
        advance(request, true);
    }
}

static void on_last_read_over(struct http_alarm *alarm)
{
    http_stream_cut(STI_CONTAINER_OF(alarm, struct http_request, watch_alarm));
}

static void socket_take(struct http_request *request)
{
    const int on = 1, off = 0, stall_ms = (int)listener_of(request)->conf->stall_timeout_ms;
    int fd = request->client->fd;

    /* libmicrohttpd lets the head wait for a body. Nothing may wait here. */
    (void)setsockopt(fd, IPPROTO_TCP, TCP_CORK, &off, sizeof off);
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);

    /* A client that has lost its network acknowledges nothing, long before the socket is full. */
    (void)setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &stall_ms, sizeof stall_ms);
    (void)setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);

    http_exchange_suspend(request);
    request->stream.has_socket = true;
    request->watch.ready = on_ready;
    request->watch_alarm.ring = on_last_read_over;
    watch(request);
}

/* ---- the calls of other files ---------------------------------------------------------------- */

void http_stream_send(struct http_request *request)
{
    if (request->stream.has_socket) {
        advance(request, !request->stream.is_full);
    }
}

bool http_stream_take_room(struct http_request *request)
{
    struct http_stream *stream = &request->stream;

    if (!stream->is_held_back || !stream->has_socket || stream->is_full) {
        return false;
    }

    pthread_mutex_lock(&request->mu);
    bool has_room = request->response.len == 0;
    stream->is_held_back = !has_room;
    pthread_mutex_unlock(&request->mu);
    return has_room;
}

void http_stream_end(struct http_request *request)
{
    request->api.end_stream(&request->api);
    http_request_close(request);

    if (request->stream.has_socket) {
        http_alarm_set(listener_of(request), HTTP_ALARM_WATCH, &request->watch_alarm, LAST_READ_MS);
    }
}

void http_stream_cut(struct http_request *request)
{
    /* With TLS, libmicrohttpd would wait for room in the socket before it asks for the body. */
    (void)shutdown(request->client->fd, SHUT_RDWR);
    request->stream.is_cut = true;
    request->stream.has_socket = false;
    http_request_close(request);
    http_exchange_resume(request);
}

/* libmicrohttpd asks for the body: when it has sent the head, and after the stream is over. */
static ssize_t on_body(void *arg, uint64_t pos, char *block, size_t size)
{
    struct http_request *request = arg;
    struct http_listener *listener = listener_of(request);
    struct http_stream *stream = &request->stream;
    ssize_t result = 0;
    (void)pos, (void)block, (void)size;

    http_lock(listener);
    if (stream->is_cut || (listener->is_stopping && !stream->has_started)) {
        result = MHD_CONTENT_READER_END_WITH_ERROR;
    } else if (stream->has_started) {
        httpd_connection_expect(&listener->http.connections, request->client, HTTPD_PROGRESS);
        result = request->status == MHD_HTTP_OK ? MHD_CONTENT_READER_END_OF_STREAM
                                                : MHD_CONTENT_READER_END_WITH_ERROR;
    } else {
        stream->has_started = true;
        socket_take(request);
        http_stream_send(request);
        if (listener->is_draining || request->session->end.code != STI_OK) {
            http_stream_end(request);
        }
    }
    pthread_mutex_unlock(&listener->mu);
    return result;
}

struct MHD_Response *http_stream_response(struct http_request *request)
{
    struct MHD_Response *response =
        MHD_create_response_from_callback(MHD_SIZE_UNKNOWN, 1, on_body, request, NULL);
    if (response == NULL) {
        return NULL;
    }

    /* libmicrohttpd 0.9.75 would send the last chunk even for a HEAD. */
    if (request->is_head) {
        (void)MHD_set_response_options(response, MHD_RF_HTTP_VERSION_1_0_ONLY, MHD_RO_END);
    }

    /* After a reload, the client's next request must reach the new listener. And nginx must not
     * collect the body. */
    (void)MHD_add_response_header(response, MHD_HTTP_HEADER_CONNECTION, "close");
    (void)MHD_add_response_header(response, "X-Accel-Buffering", "no");
    return response;
}
