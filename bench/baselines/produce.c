/* produce.c -- produces one record at a time without libstreamit, to show the client's share.
 *
 *     raw_produce socket|grpc|polled PORT TOPIC COUNT     {"p50_us":N,"p99_us":N}
 *
 * One thread sends records of 1 KB to partition 0 of a node on loopback, over a ProduceStream with
 * acks=leader. `socket` writes HTTP/2 by hand, like the load for Redis and NATS in
 * ../loads/redis_nats.c, so its time is that of the node and the kernel. `grpc` adds gRPC's C core,
 * with one batch of operations for each record. `polled` adds a thread that waits for the
 * responses, as in any client library that reports deliveries while the application does other
 * work.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdcountof.h>
#include <unistd.h>

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wstrict-prototypes"
#include <grpc/byte_buffer.h>
#include <grpc/grpc.h>
#include <grpc/grpc_security.h>
#pragma GCC diagnostic pop

#include "../raw.h"
#include "streamit/record_batch.h"
#include "streamit/v1/streamit.pb-c.h"

#define PATH "/streamit.v1.StreamIt/ProduceStream"

enum { COUNT_MAX = 500000, SIZE = 1024, MESSAGE_MAX = 2048, TOPIC_MAX = 255, WARM_UP = 500 };
enum { FRAME_HEADER = 9, PREFIX = 5, DATA = 0, HEADERS = 1, SETTINGS = 4, WINDOW_UPDATE = 8 };

static const char usage[] =
    "raw_produce socket|grpc|polled PORT TOPIC COUNT   (COUNT at most 500000)";

static FILE *from_node;
static grpc_completion_queue *queue;
static grpc_call *call;
static bool polled;
static sem_t completed;

static void check(bool ok, const char *what)
{
    if (!ok) {
        raw_die(what);
    }
}

static void check_response(const uint8_t *data, size_t len)
{
    Streamit__V1__ProduceStreamResponse *m =
        streamit__v1__produce_stream_response__unpack(NULL, len, data);

    check(m != NULL && m->n_results == 1 && m->results[0]->n_partitions == 1 &&
              m->results[0]->partitions[0]->error == NULL,
          "the record was not stored");
    streamit__v1__produce_stream_response__free_unpacked(m, NULL);
}

/* ---- by hand: the node's windows are never used up, and ours are opened once ----------------- */

static void frame_write(uint8_t type, uint8_t flags, uint8_t stream, const void *data, size_t len)
{
    uint8_t frame[FRAME_HEADER + MESSAGE_MAX] = {
        0, (uint8_t)(len >> 8), (uint8_t)len, type, flags, 0, 0, 0, stream};
    memcpy(frame + FRAME_HEADER, data, len);
    len += FRAME_HEADER;
    check(write(fileno(from_node), frame, len) == (ssize_t)len, "write");
}

static void socket_open(uint16_t port)
{
    static const char preface[] = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

    /* HPACK: POST, http, then :path, :authority and content-type as literals. */
    static const char headers[] = "\x83\x86\x04\x23" PATH "\x01\x09localhost"
                                  "\x0f\x10\x10"
                                  "application/grpc";
    struct sockaddr_in to = {
        .sin_family = AF_INET, .sin_port = htons(port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    int fd = socket(AF_INET, SOCK_STREAM, 0), on = 1;

    check(fd >= 0 && setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0 &&
              connect(fd, (struct sockaddr *)&to, sizeof to) == 0 &&
              write(fd, preface, sizeof preface - 1) > 0 && (from_node = fdopen(fd, "r")) != NULL,
          "connect");
    frame_write(SETTINGS, 0, 0, "\0\4\x40\0\0\0", 6); /* a window of 1 GiB for each stream */
    frame_write(WINDOW_UPDATE, 0, 0, "\x40\0\0\0", 4);
    frame_write(HEADERS, 4 /* END_HEADERS */, 1, headers, sizeof headers - 1);
}

static void socket_trip(const uint8_t *message, size_t len)
{
    uint8_t data[MESSAGE_MAX] = {0, 0, 0, (uint8_t)(len >> 8), (uint8_t)len}, head[FRAME_HEADER];

    memcpy(data + PREFIX, message, len);
    frame_write(DATA, 0, 1, data, PREFIX + len);

    do {
        check(fread(head, sizeof head, 1, from_node) == 1, "read");
        len = (size_t)head[0] << 16 | (size_t)head[1] << 8 | head[2];
        check(len <= sizeof data && fread(data, 1, len, from_node) == len, "read");
        check(head[3] != HEADERS || (head[4] & 1 /* END_STREAM */) == 0, "the call has ended");
        if (head[3] == SETTINGS && head[4] == 0) {
            frame_write(SETTINGS, 1 /* ACK */, 0, "", 0);
        }
    } while (head[3] != DATA || len < PREFIX);
    check_response(data + PREFIX, len - PREFIX);
}

/* ---- gRPC's C core --------------------------------------------------------------------------- */

static bool core_wait(void)
{
    return grpc_completion_queue_next(queue, gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL).success;
}

static void *poll_main(void *unused)
{
    while (core_wait()) {
        (void)sem_post(&completed);
    }
    raw_die("gRPC");
    return unused;
}

static void core_run(const grpc_op *ops, size_t count)
{
    check(grpc_call_start_batch(call, ops, count, NULL, NULL) == GRPC_CALL_OK &&
              (polled ? sem_wait(&completed) == 0 : core_wait()),
          "gRPC");
}

static void core_open(uint16_t port)
{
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
                                    grpc_slice_from_static_string(PATH), NULL,
                                    gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL);

    pthread_t poller;
    check(!polled || (sem_init(&completed, 0, 0) == 0 &&
                      pthread_create(&poller, NULL, poll_main, NULL) == 0),
          "thread");
    core_run(&(grpc_op){.op = GRPC_OP_SEND_INITIAL_METADATA}, 1);
}

static void core_trip(const uint8_t *message, size_t len)
{
    static grpc_metadata_array initial;
    static bool begun;
    grpc_slice slice = grpc_slice_from_static_buffer(message, len);
    grpc_byte_buffer *out = grpc_raw_byte_buffer_create(&slice, 1), *in = NULL;
    grpc_op ops[] = {{.op = GRPC_OP_SEND_MESSAGE, .data.send_message.send_message = out},
                     {.op = GRPC_OP_RECV_MESSAGE, .data.recv_message.recv_message = &in},
                     {.op = GRPC_OP_RECV_INITIAL_METADATA,
                      .data.recv_initial_metadata.recv_initial_metadata = &initial}};

    core_run(ops, begun ? 2 : 3);
    begun = true;
    check(in != NULL, "the call has ended");
    grpc_slice_buffer *slices = &in->data.raw.slice_buffer;
    uint8_t data[MESSAGE_MAX];
    len = slices->length;
    check(len <= sizeof data, "the response is too long");
    grpc_slice_buffer_move_first_into_buffer(slices, len, data);
    check_response(data, len);

    grpc_byte_buffer_destroy(in);
    grpc_byte_buffer_destroy(out);
}

/* ---- the load -------------------------------------------------------------------------------- */

static ProtobufCBinaryData batch_make(void)
{
    struct sti_batch_builder *builder;
    const uint8_t *data = NULL;
    size_t len = 0;

    check(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL) == STI_OK &&
              sti_batch_builder_append(builder, time(NULL) * 1000, NULL, 0, raw_buffer(SIZE), SIZE,
                                       NULL, 0, NULL) == STI_OK &&
              sti_batch_builder_finish(builder, &data, &len, NULL) == STI_OK,
          "batch");
    return (ProtobufCBinaryData){len, (uint8_t *)(uintptr_t)data};
}

int main(int argc, char **argv)
{
    Streamit__V1__ProduceStreamRequest request = STREAMIT__V1__PRODUCE_STREAM_REQUEST__INIT;
    Streamit__V1__ProducePartition row = STREAMIT__V1__PRODUCE_PARTITION__INIT, *rows = &row;
    static double took[COUNT_MAX];
    uint8_t message[MESSAGE_MAX];

    polled = argc == 5 && strcmp(argv[1], "polled") == 0;
    bool core = polled || (argc == 5 && strcmp(argv[1], "grpc") == 0);
    if (argc != 5 || (!core && strcmp(argv[1], "socket") != 0) || strlen(argv[3]) > TOPIC_MAX) {
        raw_usage(usage);
    }

    size_t count = (size_t)raw_number(argv[4], COUNT_MAX, usage);
    (core ? core_open : socket_open)((uint16_t)raw_number(argv[2], UINT16_MAX, usage));
    row.topic = argv[3];
    row.batch = batch_make();
    request.acks = STREAMIT__V1__ACKS__ACKS_LEADER;
    request.n_partitions = 1;
    request.partitions = &rows;

    for (size_t i = 0; i < WARM_UP + count; i++) {
        double begin = raw_now_s();
        request.answered = request.id++;
        size_t len = streamit__v1__produce_stream_request__pack(&request, message);
        (core ? core_trip : socket_trip)(message, len);
        took[i % count] = (raw_now_s() - begin) * 1e6; /* replaces the times of the warm-up */
    }

    raw_sort(took, count);
    (void)printf("{\"p50_us\":%.1f,\"p99_us\":%.1f}\n", took[count / 2], took[count * 99 / 100]);
    return EXIT_SUCCESS;
}
