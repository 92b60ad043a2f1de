/* ack.c -- measures the least latency of a durable acknowledgement over a connection.
 *
 *     raw_ack FOLDER RATE RECORDS [OPTION...]     {"p50_us":N,"p99_us":N,"requests":N}
 *
 * Records of 1 KB are due at a fixed rate. A client with one thread sends all that are due, and has
 * one request in flight. The server writes it to a recycled file, calls fdatasync, and answers with
 * the number of bytes that it has stored. Latency is counted from the time at which a record was
 * due. There are no batches, checksums or indexes. Each option adds one property of StreamIt:
 *
 *     grpc      the client uses gRPC's C core, instead of writing HTTP/2 frames by hand
 *     thread    a second thread writes, syncs and answers, so the network thread never blocks
 *     loop      the same, but the network thread sends the response
 *     padded    the file is new, and the server writes padding ahead of the records
 *     two       two requests are in flight
 *     app       an application thread sleeps until each record is due, and hands it to the client
 */
#include <fcntl.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdcountof.h>
#include <sys/eventfd.h>
#include <sys/prctl.h>
#include <sys/uio.h>
#include <sys/wait.h>

#include "streamit/minmax.h"

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wstrict-prototypes"
#include <grpc/byte_buffer.h>
#include <grpc/grpc.h>
#include <grpc/grpc_security.h>
#pragma GCC diagnostic pop

#include "../raw.h"

enum { SIZE = 1024, PAGE = 4096, BATCH_MAX = 1024, BUFFER = 4 << 20, COUNT_MAX = 500000 };
enum { PADDING = 256 << 10, PAD_WRITE = 16384, TIMEOUT_S = 120 };
enum { PREFACE = 24, FRAME_HEADER = 9, PREFIX = 5, DATA = 0, HEADERS = 1, SETTINGS = 4, PING = 6 };
enum { WINDOW_UPDATE = 8, ACK = 1, END_HEADERS = 4 };
enum option { GRPC, THREAD, LOOP, PADDED, TWO, APP, OPTIONS };

static const char usage[] = "raw_ack FOLDER RATE RECORDS [grpc] [thread|loop] [padded] [two] [app]";
static const char *const option_names[OPTIONS] = {"grpc", "thread", "loop", "padded", "two", "app"};

static bool with[OPTIONS];
static uint8_t *payload; /* BUFFER bytes; the source of every write */
static int sock;

static struct {
    int file, stored_event;
    sem_t work;
    _Atomic uint64_t received, stored; /* bytes of DATA frames */
    uint64_t padded_end;
} server;

static struct {
    double begin_s, rate;
    uint64_t count;
    _Atomic uint64_t handed; /* records that the application thread has given to the client */
} load;

static grpc_completion_queue *queue;
static grpc_call *call;

static void check(bool ok, const char *what)
{
    if (!ok) {
        raw_die(what);
    }
}

static void frame_write(uint8_t type, uint8_t flags, void *data, size_t len)
{
    uint8_t head[FRAME_HEADER] = {(uint8_t)(len >> 16), (uint8_t)(len >> 8), (uint8_t)len, type,
                                  flags};
    head[FRAME_HEADER - 1] = type <= HEADERS; /* the stream */
    struct iovec iov[] = {{head, sizeof head}, {data, len}};
    check(writev(sock, iov, 2) == (ssize_t)(sizeof head + len), "send");
}

/* ---- the server ------------------------------------------------------------------------------ */

/* Small writes make small pages in the cache. A large page would be written back as a whole. */
static void fill(uint64_t pos, uint64_t end, uint64_t step)
{
    for (ssize_t n; pos < end; pos += (uint64_t)n) {
        n = pwrite(server.file, payload, step - pos % step, (off_t)pos);
        check(n > 0, "pwrite");
    }
    server.padded_end = pos;
}

static void file_open(const char *folder, uint64_t len)
{
    server.file = raw_temporary(folder);
    if (with[PADDED]) {
        (void)fallocate(server.file, FALLOC_FL_KEEP_SIZE, 0, (off_t)(len + PADDING));
    } else {
        fill(0, len, PAGE);
    }
    check(fsync(server.file) == 0, "fsync");
}

/* Write and sync all that was received. @return false if there was nothing */
static bool store(void)
{
    uint64_t pos = server.stored, end = server.received;
    if (pos == end) {
        return false;
    }

    check(pwrite(server.file, payload, end - pos, (off_t)pos) == (ssize_t)(end - pos), "pwrite");
    if (end > server.padded_end) {
        fill(end, end + PADDING, PAD_WRITE);
    }

    check(fdatasync(server.file) == 0, "fdatasync");
    server.stored = end;
    return true;
}

static void answer(void)
{
    uint64_t stored = server.stored;
    uint8_t message[PREFIX + sizeof stored] = {[PREFIX - 1] = sizeof stored};
    memcpy(message + PREFIX, &stored, sizeof stored);
    frame_write(DATA, 0, message, sizeof message);
}

static void *store_main(void *unused)
{
    while (sem_wait(&server.work) == 0) {
        if (!store()) {
            continue;
        }

        if (with[LOOP]) {
            (void)eventfd_write(server.stored_event, 1);
        } else {
            answer();
        }
    }
    return unused;
}

/* Handle the complete frames. @return their length */
static size_t frames_handle(uint8_t *data, size_t len)
{
    size_t pos = 0;
    while (len - pos >= FRAME_HEADER) {
        uint8_t *head = data + pos;
        size_t size = (size_t)head[0] << 16 | (size_t)head[1] << 8 | head[2];
        if (len - pos < FRAME_HEADER + size) {
            break;
        }

        if (head[3] == DATA) {
            server.received += size;
        } else if (head[3] == HEADERS) { /* HPACK: status 200, and the content type */
            char headers[] = "\x88\x0f\x10\x10"
                             "application/grpc";
            frame_write(HEADERS, END_HEADERS, headers, sizeof headers - 1);
        } else if ((head[3] == SETTINGS || head[3] == PING) && head[4] != ACK) {
            frame_write(head[3], ACK, head + FRAME_HEADER, head[3] == PING ? size : 0);
        }
        pos += FRAME_HEADER + size;
    }

    return pos;
}

static _Noreturn void serve(int listener)
{
    uint8_t *in = raw_buffer(BUFFER);
    pthread_t thread;
    eventfd_t count;

    (void)alarm(TIMEOUT_S);
    sock = accept(listener, NULL, NULL);
    server.stored_event = eventfd(0, 0);
    check(sock >= 0 && server.stored_event >= 0 && sem_init(&server.work, 0, 0) == 0 &&
              pthread_create(&thread, NULL, store_main, NULL) == 0,
          "serve");

    if (with[GRPC]) { /* windows of 1 GiB, which are never used up, and frames of 2 MiB */
        check(recv(sock, in, PREFACE, MSG_WAITALL) == PREFACE, "preface");
        frame_write(SETTINGS, 0, (uint8_t[]){0, 4, 0x40, 0, 0, 0, 0, 5, 0, 0x20, 0, 0}, 12);
        frame_write(WINDOW_UPDATE, 0, (uint8_t[]){0x40, 0, 0, 0}, 4);
    }

    struct pollfd fds[] = {{sock, POLLIN, 0}, {server.stored_event, POLLIN, 0}};
    for (size_t len = 0; poll(fds, 2, -1) > 0;) {
        if (fds[1].revents != 0 && eventfd_read(server.stored_event, &count) == 0) {
            answer();
        }
        if (fds[0].revents == 0) {
            continue;
        }

        ssize_t n = read(sock, in + len, BUFFER - len);
        if (n <= 0) {
            break;
        }

        uint64_t before = server.received;
        size_t used = frames_handle(in, len + (size_t)n);
        len += (size_t)n - used;
        memmove(in, in + used, len);

        if (server.received > before && (with[THREAD] || with[LOOP])) {
            (void)sem_post(&server.work);
        } else if (server.received > before && store()) {
            answer();
        }
    }

    _exit(EXIT_SUCCESS);
}

/* ---- the client ------------------------------------------------------------------------------ */

static void core_run(grpc_op op)
{
    check(grpc_call_start_batch(call, &op, 1, NULL, NULL) == GRPC_CALL_OK &&
              grpc_completion_queue_next(queue, gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL).success,
          "gRPC");
}

static void core_open(uint16_t port)
{
    static grpc_metadata_array initial;
    char address[32];

    (void)snprintf(address, sizeof address, "127.0.0.1:%u", port);
    grpc_arg args[] = {{.type = GRPC_ARG_INTEGER, .key = (char[]){"grpc.enable_retries"}},
                       {.type = GRPC_ARG_INTEGER, .key = (char[]){"grpc.enable_http_proxy"}},
                       {.type = GRPC_ARG_INTEGER, .key = (char[]){"grpc.http2.bdp_probe"}}};
    grpc_init();
    queue = grpc_completion_queue_create_for_next(NULL);

    grpc_channel *channel = grpc_channel_create(address, grpc_insecure_credentials_create(),
                                                &(grpc_channel_args){countof(args), args});
    call = grpc_channel_create_call(channel, NULL, GRPC_PROPAGATE_DEFAULTS, queue,
                                    grpc_slice_from_static_string("/raw/Ack"), NULL,
                                    gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL);
    core_run((grpc_op){.op = GRPC_OP_SEND_INITIAL_METADATA});
    core_run((grpc_op){.op = GRPC_OP_RECV_INITIAL_METADATA,
                       .data.recv_initial_metadata.recv_initial_metadata = &initial});
}

/* Start the server, and connect to it. @return its process */
static pid_t start(void)
{
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    int on = 1, listener = socket(AF_INET, SOCK_STREAM, 0);

    check(listener >= 0 && setsockopt(listener, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0 &&
              bind(listener, (struct sockaddr *)&at, len) == 0 && listen(listener, 1) == 0 &&
              getsockname(listener, (struct sockaddr *)&at, &len) == 0,
          "listen");

    pid_t pid = fork();
    check(pid >= 0, "fork");

    if (pid == 0) {
        serve(listener);
    }

    (void)close(listener);
    if (with[GRPC]) {
        core_open(ntohs(at.sin_port));
        return pid;
    }

    sock = socket(AF_INET, SOCK_STREAM, 0);
    check(sock >= 0 && setsockopt(sock, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0 &&
              connect(sock, (struct sockaddr *)&at, len) == 0,
          "connect");
    return pid;
}

/* Send `len` bytes, including the prefix of a gRPC message. */
static void request(size_t len)
{
    if (!with[GRPC]) {
        frame_write(DATA, 0, payload, len);
        return;
    }

    grpc_slice slice = grpc_slice_from_static_buffer(payload, len - PREFIX);
    grpc_byte_buffer *out = grpc_raw_byte_buffer_create(&slice, 1);
    core_run((grpc_op){.op = GRPC_OP_SEND_MESSAGE, .data.send_message.send_message = out});
    grpc_byte_buffer_destroy(out);
}

/* Wait for a response. @return the number of records that are stored */
static uint64_t response(void)
{
    uint64_t stored;

    if (!with[GRPC]) {
        uint8_t frame[FRAME_HEADER + PREFIX + sizeof stored];
        check(recv(sock, frame, sizeof frame, MSG_WAITALL) == sizeof frame, "receive");
        memcpy(&stored, frame + FRAME_HEADER + PREFIX, sizeof stored);
        return stored / SIZE;
    }

    grpc_byte_buffer *in = NULL;
    core_run((grpc_op){.op = GRPC_OP_RECV_MESSAGE, .data.recv_message.recv_message = &in});
    check(in != NULL, "the call has ended");
    grpc_slice_buffer_move_first_into_buffer(&in->data.raw.slice_buffer, sizeof stored, &stored);
    grpc_byte_buffer_destroy(in);
    return stored / SIZE;
}

static uint64_t records_due(void)
{
    return (uint64_t)((raw_now_s() - load.begin_s) * load.rate) + 1;
}

static void *application_main(void *unused)
{
    (void)prctl(PR_SET_TIMERSLACK, 1UL, 0UL, 0UL, 0UL);
    for (load.handed = records_due(); load.handed < load.count; load.handed = records_due()) {
        raw_sleep_until(load.begin_s + (double)load.handed / load.rate);
    }
    return unused;
}

/* Send the records of `load`, and store their latencies in `took`.
 * @return the number of requests */
static uint64_t produce(double *took)
{
    uint64_t acked = 0, previous = 0, sent = 0, requests = 0; /* the last two requests end there */
    pthread_t application;

    load.begin_s = raw_now_s();
    check(!with[APP] || pthread_create(&application, NULL, application_main, NULL) == 0, "thread");

    while (acked < load.count) {
        if (sent < load.count && acked >= (with[TWO] ? previous : sent)) {
            uint64_t due = with[APP] ? load.handed : records_due();
            due = MIN(due, MIN(load.count, sent + BATCH_MAX));
            if (due > sent) {
                request((due - sent) * SIZE);
                previous = sent;
                sent = due;
                requests++;
            }
            continue;
        }

        uint64_t stored = response();
        for (double now = raw_now_s(); acked < stored; acked++) {
            took[acked] = (now - load.begin_s - (double)acked / load.rate) * 1e6;
        }
    }

    return requests;
}

int main(int argc, char **argv)
{
    static double took[COUNT_MAX];
    if (argc < 4) {
        raw_usage(usage);
    }

    for (int i = 4; i < argc; i++) {
        enum option option = 0;
        while (strcmp(argv[i], option_names[option]) != 0) {
            if (++option == OPTIONS) {
                raw_usage(usage);
            }
        }
        with[option] = true;
    }

    uint64_t count = raw_number(argv[3], COUNT_MAX, usage);
    load.rate = (double)raw_number(argv[2], COUNT_MAX, usage);
    load.count = count;
    payload = raw_buffer(BUFFER);
    file_open(argv[1], count * SIZE);

    pid_t pid = start();
    uint64_t requests = produce(took);
    (void)kill(pid, SIGKILL);
    (void)wait(NULL);
    raw_sort(took, count);
    (void)printf("{\"p50_us\":%.0f,\"p99_us\":%.0f,\"requests\":%" PRIu64 "}\n", took[count / 2],
                 took[count * 99 / 100], requests);
    return EXIT_SUCCESS;
}
