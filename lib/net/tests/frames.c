/* frames.c -- the callbacks of a length-prefixed protocol. It uses only the public headers. */
#include "frames.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/encoding.h"
#include "lib/net/buffer_pool.h"
#include "lib/net/output.h"

enum { HEADER = 4, READS_MAX = 4, FILE_SLICES = 300 };

struct conn {
    struct net_conn base; /* first */
    uint8_t header[HEADER];
    struct net_buffer *in; /* the request that is arriving; NULL while its header is */
    size_t have;           /* bytes received of the header or of `in` */
    struct net_waiter waiter;
    struct list queue; /* requests whose responses are not completely in the output */
    unsigned active;   /* requests whose responses have not been sent */
};

struct request {
    struct conn *conn; /* holds a reference */
    struct list_node node;
    struct net_task task;
    struct net_mark mark;
    bool ready;         /* the response may be sent */
    size_t next, count; /* slices of the response */
    struct sti_slice slices[];
};

static struct conn *conn_of(struct net_conn *base)
{
    return STI_CONTAINER_OF(base, struct conn, base);
}

static void report(struct net_conn *base, enum frames_event event)
{
    (void)sem_post(&((struct frames *)base->ctx)->events[event]);
}

/* ---- requests -------------------------------------------------------------------------------- */

static struct request *request_new(struct conn *conn, size_t count)
{
    struct request *request = calloc(1, sizeof *request + count * sizeof *request->slices);
    if (request == NULL) {
        abort();
    }

    request->conn = conn;
    request->count = count;
    request->ready = true;
    net_conn_ref(&conn->base);
    net_conn_set_busy(&conn->base);
    conn->active++;
    list_push_back(&conn->queue, &request->node);
    return request;
}

static void request_free(struct request *request)
{
    for (size_t i = 0; i < request->count; i++) {
        sti_slice_release(&request->slices[i]);
    }
    net_conn_unref(&request->conn->base);
    free(request);
}

/* Four kinds of slices take turns: small and large, in memory and in the file. */
static void respond_from_file(struct conn *conn)
{
    static const size_t lens[] = {10, 2000, 3000, 100000};
    const struct frames *frames = conn->base.ctx;
    struct request *request = request_new(conn, FILE_SLICES);

    for (size_t i = 0, pos = 0; i < FILE_SLICES; pos += lens[i++ % 4]) {
        request->slices[i] =
            i % 4 < 2 ? sti_slice_borrow(frames->pattern + pos, lens[i % 4])
                      : (struct sti_slice){.fd = frames->file, .file_pos = pos, .len = lens[i % 4]};
    }
}

static void handle(struct conn *conn, struct sti_slice bytes)
{
    if (bytes.data[0] == 'f') {
        respond_from_file(conn);
        sti_slice_release(&bytes);
        return;
    }

    struct request *request = request_new(conn, 1);
    request->slices[0] = bytes;

    if (bytes.data[0] == 'h') {
        if (bytes.len == 2) {
            net_conn_set_client(&conn->base, bytes.data[1]);
        }
        request->ready = false;
        ((struct frames *)conn->base.ctx)->held = request;
        report(&conn->base, FRAMES_HELD);
    }
}

static void on_released(struct net_task *task)
{
    struct request *request = STI_CONTAINER_OF(task, struct request, task);
    if (request->conn->base.closed) {
        request_free(request);
        return;
    }

    request->ready = true;
    net_schedule_flush(&request->conn->base);
}

bool frames_release(struct request *request)
{
    request->task.run = on_released;
    if (net_post(&request->conn->base, &request->task)) {
        return true;
    }

    request_free(request);
    return false;
}

bool frames_release_as_guest(struct request *request)
{
    struct net_conn *base = &request->conn->base;

    net_conn_ref(base); /* sending frees the request, with its reference */
    bool entered = net_try_enter(base);
    if (entered) {
        on_released(&request->task);
        net_leave(base);
    }

    net_conn_unref(base);
    return entered;
}

/* ---- input ----------------------------------------------------------------------------------- */

static void on_funded(struct net_waiter *waiter)
{
    net_resume_reading(&STI_CONTAINER_OF(waiter, struct conn, waiter)->base);
}

/* A real protocol opens the account once, when it knows the principal of the connection. */
static struct net_buffer *buffer_new(struct net_conn *base, size_t len)
{
    const struct frames *frames = base->ctx;
    char owner[CLIENT_NAME_SIZE];

    client_name_of(&(struct sti_request){.peer = base->peer}, owner);
    struct pool_account *account = frames->pool != NULL ? pool_open(frames->pool, owner) : NULL;
    struct net_buffer *buffer = net_buffer_new(base, account, len, 0);
    pool_close(account);
    return buffer;
}

static bool on_read(struct net_conn *base)
{
    struct conn *conn = conn_of(base);

    for (int i = 0; i < READS_MAX || net_read_pending(base); i++) {
        uint8_t *data = conn->in != NULL ? conn->in->data : conn->header;
        size_t len = conn->in != NULL ? conn->in->len : HEADER;

        ssize_t got = net_read(base, &(struct iovec){data + conn->have, len - conn->have}, 1);
        if (got <= 0) {
            return got == 0;
        }

        conn->have = (conn->have + (size_t)got) % len;
        if (conn->have > 0) {
            continue;
        }

        if (conn->in != NULL) {
            net_conn_count_request(base);
            handle(conn, net_buffer_slice(conn->in));
            conn->in = NULL;
            continue;
        }

        len = load_be32(conn->header);
        conn->in = len > 0 && len <= FRAMES_REQUEST_MAX ? buffer_new(base, len) : NULL;
        if (conn->in == NULL) {
            return false;
        }

        if (!net_buffer_fund(conn->in, &conn->waiter, on_funded)) {
            net_pause_reading(base, true);
            report(base, FRAMES_WAITING);
            break;
        }
    }

    return true;
}

/* ---- output ---------------------------------------------------------------------------------- */

static void on_sent(struct net_mark *mark, bool sent)
{
    struct request *request = STI_CONTAINER_OF(mark, struct request, mark);
    struct conn *conn = request->conn;

    request_free(request); /* the loop still holds a reference to `conn` */
    if (--conn->active == 0 && sent) {
        net_conn_set_idle(&conn->base);
        report(&conn->base, FRAMES_IDLE);
    }
}

static enum net_fill on_fill(struct net_conn *base)
{
    struct conn *conn = conn_of(base);
    LIST_FOR_EACH_SAFE (request, &conn->queue, struct request, node) {
        if (!request->ready) {
            return NET_FILL_DONE;
        }

        for (; request->next < request->count; request->next++) {
            const struct sti_slice *slice = &request->slices[request->next];
            if (!net_out_has_room(base, HEADER)) {
                return NET_FILL_MORE;
            }

            if (request->next == 0) {
                uint64_t len = sti_slices_len(request->slices, request->count);
                store_be32(net_out_reserve(base, HEADER), (uint32_t)len);
            }

            if (!net_out_slice(base, slice, 0, slice->len)) {
                return NET_FILL_FAILED;
            }
        }

        list_remove(&request->node);
        net_out_mark(base, &request->mark, on_sent);
    }

    return base->draining ? NET_FILL_LAST : NET_FILL_DONE;
}

/* ---- open and close -------------------------------------------------------------------------- */

static bool on_open(struct net_conn *base)
{
    const char *refusal = base->lacks_tls ? "TLS is required" : base->refusal;
    if (refusal != NULL && !((struct frames *)base->ctx)->ignores_refusal) {
        request_new(conn_of(base), 1)->slices[0] = sti_slice_borrow(refusal, strlen(refusal));
        net_conn_close(base);
    }

    ((struct frames *)base->ctx)->opened = base;
    report(base, FRAMES_OPENED);
    return true;
}

static void on_drain(struct net_conn *base)
{
    net_waiter_cancel(&conn_of(base)->waiter);
    net_pause_reading(base, true);
    report(base, FRAMES_DRAINED);
}

static void on_closed(struct net_conn *base)
{
    struct conn *conn = conn_of(base);

    net_waiter_cancel(&conn->waiter);
    if (conn->in != NULL) {
        net_buffer_free(conn->in);
    }

    LIST_FOR_EACH_SAFE (request, &conn->queue, struct request, node) {
        list_remove(&request->node);
        if (request->ready) { /* else frames_release frees it */
            request_free(request);
        }
    }
    report(base, FRAMES_CLOSED);
}

const struct net_protocol frames_protocol = {.conn_size = sizeof(struct conn),
                                             .open = on_open,
                                             .read = on_read,
                                             .fill = on_fill,
                                             .drain = on_drain,
                                             .closed = on_closed};
