/* dial.c -- starts a call to another node, on a connection of its own. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "http2_internal.h"

/* The headers of the request, followed by their text. */
struct dial_request {
    size_t count;
    nghttp2_nv fields[];
};

static struct dial_request *request_new(const struct h2_dial *dial)
{
    const struct h2_header first[] = {
        {":method", "POST", 4},
        {":scheme", "http", 4},
        {":path", dial->path, strlen(dial->path)},
        {":authority", dial->address, strlen(dial->address)},
        {"te", "trailers", 8},
        {"content-type", "application/grpc", 16},
    };

    enum { FIRST = countof(first) };
    size_t count = FIRST + dial->header_count, size = 0;
    for (size_t i = 0; i < count; i++) {
        size += h2_field_size(i < FIRST ? &first[i] : &dial->headers[i - FIRST]);
    }

    struct dial_request *request = malloc(sizeof *request + count * sizeof(nghttp2_nv) + size);
    if (request != NULL) {
        char *text = (char *)&request->fields[count];
        request->count = count;
        for (size_t i = 0; i < count; i++) {
            text = h2_field_put(&request->fields[i], text,
                                i < FIRST ? &first[i] : &dial->headers[i - FIRST]);
        }
    }

    return request;
}

int h2_call_dial(struct h2 *h2, const struct h2_dial *dial, struct h2_call **out,
                 struct sti_err *err)
{
    struct net_conn *base;

    *out = NULL;
    int rc =
        net_dial_new(h2->net, dial->address, dial->connect_timeout_ms, dial->urgent, &base, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct conn *conn = h2_conn_of(base);
    conn->h2 = h2;
    struct dial_request *request = request_new(dial);
    if (request == NULL) {
        net_conn_unref(base);
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to connect to %.100s", dial->address);
    }

    struct h2_call *call = h2_call_new(conn);
    call->user = dial->user;
    call->request = request;
    list_push_back(&conn->calls, &call->conn_node);
    h2_call_ref(call); /* for the caller */

    if (net_dial_start(base)) {
        *out = call;
        return STI_OK;
    }

    (void)atomic_fetch_sub(&h2->calls, 1);
    h2_call_unref(call); /* the caller's reference */
    h2_call_unref(call); /* the loop's reference */
    net_conn_unref(base);
    return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
}

/* nghttp2 creates the stream only when it sends the headers. lib/net flushes a dialed connection
 * right after `open`, so the stream exists before anything else can touch the call. */
bool h2_dial_connected(struct conn *conn)
{
    struct h2_call *call = STI_CONTAINER_OF(list_first(&conn->calls), struct h2_call, conn_node);
    call->stream = nghttp2_submit_headers(conn->session, NGHTTP2_FLAG_NONE, -1, NULL,
                                          call->request->fields, call->request->count, call);
    if (call->stream < 0) {
        net_conn_set_error(&conn->base, nghttp2_strerror(call->stream));
        return false;
    }

    call->has_stream = call->headers_sent = true;
    call->window_out = conn->stream_window_out;
    call->out_us = h2_now_us(conn);
    h2_call_schedule_send(call);
    return true;
}
