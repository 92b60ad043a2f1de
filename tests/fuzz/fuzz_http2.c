/* fuzz_http2.c -- fuzzes a connection of lib/http2, as a server and as a client.
 *
 * The input is a list of steps: send a frame of any type, a whole request, response or message, or
 * raw bytes; advance the clock; stop reading. The event loop runs on this thread between the steps,
 * on a socket pair. For any input, every call must end exactly once, after all its other events,
 * and all memory and slice references must be released.
 */
#include <errno.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "fuzz.h"
#include "lib/http2/http2_internal.h"
#include "lib/net/net_internal.h"

enum { PENDING_MAX = 1 << 18, PASSES_MAX = 64, FILE_BYTES = 200000 };

static uint64_t now_us;
static int ours, theirs; /* the two ends of the connection */
static unsigned begun, closed, owners;
static uint8_t pending[PENDING_MAX]; /* bytes that the remote side has yet to write */
static size_t pending_len;

/* ---- the host -------------------------------------------------------------------------------- */

static uint64_t host_clock(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return now_us;
}

static void host_log(void *ctx, int level, const char *event, const char *msg,
                     const struct sti_field *const *fields)
{
    (void)ctx;
    FUZZ_EXPECT(level >= 0 && event != NULL && msg != NULL && fields != NULL);
}

static const struct sti_host host = {
    .struct_size = sizeof host, .instance = "http2", .clock_us = host_clock, .log = host_log};

/* Connect the client side to the socket pair. */
int __wrap_connect(int fd, const struct sockaddr *at, socklen_t len);
int __wrap_connect(int fd, const struct sockaddr *at, socklen_t len)
{
    (void)at;
    (void)len;
    return dup2(ours, fd) == fd ? 0 : -1;
}

/* ---- the user -------------------------------------------------------------------------------- */

struct user {
    char path;
};

static void owner_ref(struct sti_slice_owner *owner)
{
    (void)owner;
    owners++;
}

static void owner_unref(struct sti_slice_owner *owner)
{
    (void)owner;
    FUZZ_EXPECT(owners > 0);
    owners--;
}

static struct sti_slice_owner owner = {.ref = owner_ref, .unref = owner_unref};
static const struct h2_header trailer = {"why-bin", "\0\1\2", 3};
static const struct h2_status ok = {.message = ""};
static const struct h2_status failed = {
    .code = 5, .message = "n\xc3\xb6 100%", .trailers = &trailer, .trailer_count = 1};

static int file(void)
{
    static int fd = -1;
    if (fd < 0) {
        char path[] = "/tmp/fuzz-http2-XXXXXX";
        fd = mkstemp(path);
        FUZZ_EXPECT(fd >= 0 && unlink(path) == 0 && ftruncate(fd, FILE_BYTES) == 0);
    }
    return fd;
}

static void on_begin(void *ctx, struct h2_call *call, const struct h2_request *request)
{
    struct user *user = calloc(1, sizeof *user);

    FUZZ_EXPECT(user != NULL && ctx == &now_us && request->path != NULL &&
                request->authority != NULL && request->peer != NULL);

    for (size_t i = 0; i < request->header_count; i++) {
        const struct h2_header *header = &request->headers[i];
        FUZZ_EXPECT(((const char *)header->value)[header->value_len] == '\0');
    }

    user->path = request->path[0] == '/' ? request->path[1] : '\0';
    h2_call_set_user(call, user);
    begun++;

    if (user->path == 'o') {
        h2_call_open(call);
    }
    if (user->path == 'f') {
        FUZZ_EXPECT(h2_call_finish(call, NULL, 0, &failed) == STI_OK);
    }

    h2_call_read(call);
}

static void respond(struct h2_call *call, const struct user *user, struct sti_slice *message)
{
    struct sti_slice slices[3] = {
        sti_slice_borrow("abc", 3), *message, {.len = FILE_BYTES, .owner = &owner, .fd = file()}};
    int rc = STI_OK;
    switch (user->path) {
    case 'e':
        rc = h2_call_finish(call, slices, 2, &failed);
        break;
    case 'o':
        rc = h2_call_send(call, slices, 2);
        break;
    case 'm': /* a file that may be shorter than its slice */
        slices[2].len += message->len == 7 ? 1 : 0;
        owners++;
        rc = h2_call_finish(call, slices, 3, &ok);
        break;
    case 'c':
        h2_call_abort(call, &failed);
        sti_slice_release(message);
        break;
    default:
        sti_slice_release(message);
        break;
    }

    FUZZ_EXPECT(rc == STI_OK);
}

static void on_received(struct h2_call *call, struct sti_slice *message)
{
    struct user *user = h2_call_user(call);

    if (message == NULL) {
        FUZZ_EXPECT(h2_call_finish(call, NULL, 0, &ok) == STI_OK);
        return;
    }

    respond(call, user, message);
    if (user->path != 'h') {
        h2_call_read(call);
    }
}

static void on_sent(struct h2_call *call)
{
    FUZZ_EXPECT(((struct user *)h2_call_user(call))->path != '\0');
}

static void on_closed(struct h2_call *call, const struct h2_status *status)
{
    struct user *user = h2_call_user(call);
    FUZZ_EXPECT(status->message != NULL);
    closed++;
    free(user);
}

static const struct h2_events events = {
    .begin = on_begin, .received = on_received, .sent = on_sent, .closed = on_closed};

/* ---- the other side -------------------------------------------------------------------------- */

static void put(const void *data, size_t len)
{
    len = len < PENDING_MAX - pending_len ? len : PENDING_MAX - pending_len;
    if (len > 0) {
        memcpy(pending + pending_len, data, len);
    }
    pending_len += len;
}

static void put_frame(uint8_t type, uint8_t flags, uint32_t stream, const void *data, size_t len)
{
    const uint8_t header[9] = {
        (uint8_t)(len >> 16),   (uint8_t)(len >> 8), (uint8_t)len, type, flags, 0, 0,
        (uint8_t)(stream >> 8), (uint8_t)stream};
    put(header, sizeof header);
    put(data, len);
}

/* Encode the headers of a request or response as clients and nodes do, using only HPACK literals.
 */
static void put_headers(bool dialed, uint8_t how, uint8_t flags, uint32_t stream)
{
    static const char paths[] = "eomcfhx";
    char request[] = "\0\7:method\4POST\0\5:path\2/?\0\14content-type\20application/grpc"
                     "\0\14grpc-timeout\4900m";
    static const char response[] = "\0\7:status\003200\0\14content-type\20application/grpc";
    static const char status[] = "\0\13grpc-status\0015\0\14grpc-message\4%41b\0\5x-bin\4AAEC";

    if (!dialed) {
        *strchr(request + 15, '?') = paths[how % (sizeof paths - 1)];
        size_t len = how >= 128 ? sizeof request - 1 : sizeof request - 1 - 19;
        put_frame(NGHTTP2_HEADERS, flags | NGHTTP2_FLAG_END_HEADERS, stream, request, len);
    } else if (how % 2 == 0) {
        put_frame(NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS, stream, response, sizeof response - 1);
    } else {
        put_frame(NGHTTP2_HEADERS, NGHTTP2_FLAG_END_HEADERS | NGHTTP2_FLAG_END_STREAM, stream,
                  status, sizeof status - 1);
    }
}

/* Let the local side process its input. If `reads` is set, also consume its output. */
static void run(struct h2 *h2, bool reads)
{
    static uint8_t rest[1 << 16];
    size_t at = 0;
    for (int i = 0; i < PASSES_MAX; i++) {
        ssize_t n =
            at < pending_len ? send(theirs, pending + at, pending_len - at, MSG_NOSIGNAL) : 0;
        at = n > 0 ? at + (size_t)n : n < 0 && errno != EAGAIN ? pending_len : at;
        atomic_store(&h2->net->loops[0].signals, SIGNAL_BUDGET); /* keep the loop from sleeping */
        net_loop_pass(&h2->net->loops[0]);

        while (reads && recv(theirs, rest, sizeof rest, 0) > 0) {
        }

        if (at == pending_len && i > 2) {
            break;
        }
    }

    pending_len = 0;
}

/* Send a whole message of up to 2.5 MB. */
static void put_message(struct h2 *h2, bool reads, uint8_t flags, uint32_t stream, uint8_t size)
{
    static const uint8_t bytes[1 << 16];
    size_t len = size < 240 ? size : (size - 239) * 160000u;
    const uint8_t prefix[5] = {0, 0, (uint8_t)(len >> 16), (uint8_t)(len >> 8), (uint8_t)len};

    put_frame(NGHTTP2_DATA, len == 0 ? flags : 0, stream, prefix, sizeof prefix);
    while (len > 0) {
        size_t n = len < sizeof bytes ? len : sizeof bytes;
        len -= n;
        put_frame(NGHTTP2_DATA, len == 0 ? flags : 0, stream, bytes, n);
        if (pending_len > PENDING_MAX / 2) {
            run(h2, reads);
        }
    }
}

static void steps(struct h2 *h2, bool dialed, const uint8_t *data, size_t len)
{
    bool reads = true;
    while (len > 0) {
        uint8_t step = fuzz_byte(&data, &len), flags = fuzz_byte(&data, &len);
        uint8_t stream_byte = fuzz_byte(&data, &len), size = fuzz_byte(&data, &len);
        uint32_t stream = stream_byte == 0 ? 0 : stream_byte * 2u - 1;
        size_t n = size < len ? size : len;

        switch (step % 16) {
        case 10:
            put_headers(dialed, size, flags & NGHTTP2_FLAG_END_STREAM, stream);
            break;
        case 11:
            put_message(h2, reads, flags & NGHTTP2_FLAG_END_STREAM, stream, size);
            break;
        case 12:
            put(data, n);
            data += n;
            len -= n;
            break;
        case 13:
            now_us += (uint64_t)size * 20000;
            break;
        case 14:
            reads = !reads;
            break;
        case 15:
            put_frame(NGHTTP2_WINDOW_UPDATE, 0, stream, (const uint8_t[]){flags & 127, size, 0, 0},
                      4);
            break;
        default:
            put_frame(step % 16, flags, stream, data, n);
            data += n;
            len -= n;
            break;
        }

        if (step >= 128) {
            run(h2, reads);
        }
    }

    run(h2, reads);
}

/* ---- a connection ---------------------------------------------------------------------------- */

static struct h2_call *connect_to(struct h2 *h2, bool dialed)
{
    struct h2_call *call = NULL;

    if (dialed) {
        struct sti_slice slices[2] = {sti_slice_borrow("hello", 5), {.owner = &owner, .len = 1000}};
        struct user *user = calloc(1, sizeof *user);
        const struct h2_dial how = {.address = "127.0.0.1:1",
                                    .path = "/o",
                                    .connect_timeout_ms = 1000,
                                    .headers = &trailer,
                                    .header_count = 1,
                                    .user = user};

        FUZZ_EXPECT(user != NULL);
        user->path = 'o';
        slices[1].data = pending;
        slices[1].fd = -1;
        begun++;
        owners++;
        FUZZ_EXPECT(h2_call_dial(h2, &how, &call, NULL) == STI_OK);
        FUZZ_EXPECT(h2_call_send(call, slices, 2) == STI_OK);

        h2_call_read(call);
    } else {
        struct net_conn *conn = net_conn_new(h2->net, dup(ours));
        FUZZ_EXPECT(conn != NULL);
        conn->task.run = net_accept_admit;
        FUZZ_EXPECT(net_post(conn, &conn->task));
    }

    return call;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    const struct h2_conf conf = {.net.thread_name = "fuzz",
                                 .net.loops = 1,
                                 .net.connections_max = 1,
                                 .net.connections_per_address_max = 1,
                                 .calls_per_connection_max = 20,
                                 .message_bytes_max = 2500000,
                                 .net.memory_bytes_max = 3900000,
                                 .net.connection_bytes_max = 3800000,
                                 .keepalive_ms = 4000,
                                 .keepalive_timeout_ms = 2000,
                                 .keepalive_min_interval_ms = 100,
                                 .net.idle_ms = 3000,
                                 .net.stall_ms = 2000};
    uint8_t how = fuzz_byte(&data, &len);
    int pair[2];
    struct h2 *h2;

    now_us = 1000000;
    begun = closed = owners = 0;
    FUZZ_EXPECT(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, pair) == 0);

    ours = pair[0];
    theirs = pair[1];
    FUZZ_EXPECT(h2_new(&host, &conf, &events, &now_us, &h2, NULL) == STI_OK);

    h2->net->started = true; /* but no threads are started */
    net_current_loop = &h2->net->loops[0];
    struct h2_call *call = connect_to(h2, how % 2 != 0);
    run(h2, true);
    (void)close(ours);

    if (how % 4 == 0) {
        put("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24);
    }
    if (how % 4 < 2) {
        put_frame(NGHTTP2_SETTINGS, 0, 0,
                  (const uint8_t[]){0, 4, 0, how, 0, 0, 0, 5, 0, 1 + how / 16, 0, 0}, 12);
    }

    steps(h2, how % 2 != 0, data, len);
    LIST_FOR_EACH_SAFE (conn, &h2->net->loops[0].conns, struct net_conn, loop_node) {
        net_conn_close_now(conn, NULL);
    }

    if (call != NULL) {
        h2_call_unref(call);
    }

    (void)close(theirs);
    theirs = -1;
    run(h2, false);
    FUZZ_EXPECT(begun == closed && owners == 0);
    FUZZ_EXPECT(atomic_load(&h2->net->held_bytes) == 0 &&
                atomic_load(&h2->net->funded_buffers) == 0 && atomic_load(&h2->net->waiters) == 0 &&
                atomic_load(&h2->calls) == 0 && atomic_load(&h2->net->connections) == 0 &&
                atomic_load(&h2->net->refs) == 1);
    FUZZ_EXPECT(h2_stop(h2, 0, NULL) == STI_OK);

    h2_free(h2);
    net_current_loop = NULL;
    return 0;
}
