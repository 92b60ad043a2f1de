/* replay.c -- sends encoded Kafka requests again and again, so that the server is the limit.
 *
 *     raw_replay TOPIC RECORDS SIZE IN_FLIGHT MILLISECONDS BYTES IPV4:PORT:PARTITION,... ...
 *
 * Each of the last arguments is a connection to the leader of some partitions, which nobody else
 * writes to. It has one Produce request, with acks=all and no producer ID. That has a batch of
 * RECORDS values of SIZE bytes for each partition. The program has three steps:
 *
 *  1. It sends each request once, so that the server opens its files. It prints {}.
 *  2. It keeps IN_FLIGHT requests on each connection, until the time is over or the values have
 *     BYTES in all. It checks the error and the offset of each batch in each response, and prints
 *     {"records":N,"seconds":S,"cpu_s":S}. The CPU time is its own.
 *  3. It reads all batches back, compares their bytes and offsets, and prints {"read":N}.
 *
 * Before steps 2 and 3 it reads a byte of standard input, so that its caller can measure the server
 * during step 2 alone. The formats are Produce v7 and Fetch v4 of https://kafka.apache.org/protocol.
 */
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <signal.h>
#include <sys/epoll.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/sendfile.h>

#include "../raw.h"
#include "streamit/record_batch.h"

enum { CONNECTIONS_MAX = 256, PARTITIONS_MAX = 16, IN_FLIGHT_MAX = 32, TIMEOUT_MS = 30000 };
enum { REQUEST_MAX = 16 << 20, FETCH_BYTES = 4 << 20, SENDFILE_MIN = 16 << 10 };
enum { PRODUCE = 0, FETCH = 1, CORRELATION_ID = 7 };
enum { UNKNOWN_TOPIC_OR_PARTITION = 3, NOT_LEADER_OR_FOLLOWER = 6 };

static const char usage[] =
    "raw_replay TOPIC RECORDS SIZE IN_FLIGHT MILLISECONDS BYTES IPV4:PORT:PARTITION,... ...";

struct partition {
    int64_t index;
    int64_t first_offset, next_offset; /* of what was acknowledged; both -1 before that */
    const uint8_t *batch;              /* in the request of its connection */
    size_t batch_len;
};

struct connection {
    int fd;
    struct partition partitions[PARTITIONS_MAX];
    size_t partition_count;

    int file;          /* has IN_FLIGHT copies of the request, so that one call can send all */
    uint8_t *requests; /* a mapping of that file */
    size_t request_len;
    uint64_t started, answered; /* requests */
    uint64_t sent_bytes;

    uint8_t input[32 << 10]; /* holds IN_FLIGHT_MAX responses */
    size_t input_len;
};

static struct {
    const char *topic;
    uint64_t batch_records, value_len, in_flight;
    double end_s;
    uint64_t bytes_max;
    uint64_t started_records, unanswered;
} load;

static _Noreturn void wrong(const char *what, int64_t value)
{
    (void)fprintf(stderr, "error: %s: %s: %" PRId64 "\n", load.topic, what, value);
    exit(EXIT_FAILURE);
}

/* ---- the wire ------------------------------------------------------------------------------ */

/* The part of a buffer that is not yet written, or not yet read. */
struct cursor {
    uint8_t *at, *end;
};

static uint8_t *take(struct cursor *cursor, size_t len)
{
    if (len > (size_t)(cursor->end - cursor->at)) {
        wrong("a message has no room for these bytes", (int64_t)len);
    }
    cursor->at += len;
    return cursor->at - len;
}

/* Integers are big-endian and signed, and have `len` bytes. */
static void put(struct cursor *out, size_t len, int64_t value)
{
    uint8_t *bytes = take(out, len);
    for (size_t i = 0; i < len; i++) {
        bytes[i] = (uint8_t)((uint64_t)value >> (8 * (len - 1 - i)));
    }
}

static int64_t get(struct cursor *in, size_t len)
{
    const uint8_t *bytes = take(in, len);
    uint64_t value = bytes[0] < 0x80 ? 0 : UINT64_MAX;
    for (size_t i = 0; i < len; i++) {
        value = value << 8 | bytes[i];
    }
    return (int64_t)value;
}

static void expect(struct cursor *in, size_t len, int64_t wanted, const char *otherwise)
{
    int64_t value = get(in, len);
    if (value != wanted) {
        wrong(otherwise, value);
    }
}

static void begin_request(struct cursor *out, int api, int version)
{
    put(out, 4, 0); /* the size, for end_request */
    put(out, 2, api);
    put(out, 2, version);
    put(out, 4, CORRELATION_ID);
    put(out, 2, 0); /* an empty client ID */
}

/* @return the bytes of the request that begins at `start` */
static size_t end_request(uint8_t *start, const struct cursor *out)
{
    put(&(struct cursor){start, out->at}, 4, out->at - start - 4);
    return (size_t)(out->at - start);
}

/* An array of one topic, up to the first element of its array of partitions. */
static void put_topic(struct cursor *out, size_t partition_count)
{
    size_t len = strlen(load.topic);

    put(out, 4, 1);
    put(out, 2, (int64_t)len);
    memcpy(take(out, len), load.topic, len);
    put(out, 4, (int64_t)partition_count);
}

static void expect_topic(struct cursor *in, size_t partition_count)
{
    expect(in, 4, 1, "wrong number of topics");
    (void)take(in, (size_t)get(in, 2));
    expect(in, 4, (int64_t)partition_count, "wrong number of partitions");
}

static void set_blocking(const struct connection *connection, bool blocking)
{
    if (ioctl(connection->fd, FIONBIO, &(int){!blocking}) != 0) {
        raw_die("ioctl");
    }
}

/* Send a request on a blocking socket. @return its response, which is valid until the next call */
static struct cursor call(int fd, const uint8_t *request, size_t len)
{
    static uint8_t response[REQUEST_MAX];
    struct cursor in = {response, response + sizeof response};

    errno = ECONNRESET;
    if (send(fd, request, len, 0) != (ssize_t)len || recv(fd, response, 4, MSG_WAITALL) != 4) {
        raw_die("request");
    }

    size_t size = (size_t)get(&in, 4);
    uint8_t *body = take(&in, size);
    if (recv(fd, body, size, MSG_WAITALL) != (ssize_t)size) {
        raw_die("response");
    }
    return (struct cursor){body, body + size};
}

/* ---- step 1: the requests ------------------------------------------------------------------ */

/* Each record has its own part of `noise`, and each partition its own first byte in that. */
static void put_batch(struct cursor *out, struct partition *partition, const uint8_t *noise)
{
    struct sti_batch_builder *builder = NULL;
    struct sti_err err;
    const uint8_t *batch = NULL;

    int status = sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, &err);
    for (uint64_t i = 0; i < load.batch_records && status == STI_OK; i++) {
        status = sti_batch_builder_append(builder, (int64_t)time(NULL) * 1000, NULL, 0,
                                          noise + i * load.value_len + (uint16_t)partition->index,
                                          load.value_len, NULL, 0, &err);
    }
    if (status != STI_OK ||
        sti_batch_builder_finish(builder, &batch, &partition->batch_len, &err) != STI_OK) {
        wrong("cannot build the batch of partition", partition->index);
    }

    put(out, 4, partition->index);
    put(out, 4, (int64_t)partition->batch_len);
    partition->batch = memcpy(take(out, partition->batch_len), batch, partition->batch_len);
    sti_batch_builder_free(builder);
}

static void encode_requests(struct connection *connection, const uint8_t *noise)
{
    size_t capacity = load.in_flight * REQUEST_MAX;

    connection->file = memfd_create("requests", 0);
    if (connection->file < 0 || ftruncate(connection->file, (off_t)capacity) != 0) {
        raw_die("memfd");
    }
    uint8_t *start = mmap(NULL, capacity, PROT_READ | PROT_WRITE, MAP_SHARED, connection->file, 0);
    if (start == MAP_FAILED) {
        raw_die("mmap");
    }

    struct cursor out = {start, start + REQUEST_MAX};
    begin_request(&out, PRODUCE, 7);
    put(&out, 2, -1); /* no transactional ID */
    put(&out, 2, -1); /* acks=all */
    put(&out, 4, TIMEOUT_MS);
    put_topic(&out, connection->partition_count);
    for (size_t i = 0; i < connection->partition_count; i++) {
        put_batch(&out, &connection->partitions[i], noise);
    }

    connection->requests = start;
    connection->request_len = end_request(start, &out);
    for (uint64_t i = 1; i < load.in_flight; i++) {
        memcpy(start + i * connection->request_len, start, connection->request_len);
    }
}

/* @param text  IPV4:PORT:PARTITION,...; it is overwritten */
static void open_connection(struct connection *connection, char *text)
{
    struct sockaddr_in address = {.sin_family = AF_INET};
    const char *host = strsep(&text, ":"), *port = strsep(&text, ":");
    if (text == NULL || inet_pton(AF_INET, host, &address.sin_addr) != 1) {
        raw_usage(usage);
    }
    address.sin_port = htons((uint16_t)raw_number(port, UINT16_MAX, usage));

    while (text != NULL) {
        const char *number = strsep(&text, ",");
        if (connection->partition_count == PARTITIONS_MAX) {
            raw_usage(usage);
        }
        connection->partitions[connection->partition_count++] = (struct partition){
            .index = strcmp(number, "0") == 0 ? 0 : (int64_t)raw_number(number, INT32_MAX, usage),
            .first_offset = -1,
            .next_offset = -1};
    }

    int fd = connection->fd = socket(AF_INET, SOCK_STREAM, 0);
    if (fd < 0 || connect(fd, (const struct sockaddr *)&address, sizeof address) != 0) {
        raw_die("connect");
    }
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
}

/* Kafka answers for the partitions in any order. */
static struct partition *find_partition(struct connection *connection, int64_t index)
{
    for (size_t i = 0; i < connection->partition_count; i++) {
        if (connection->partitions[i].index == index) {
            return &connection->partitions[i];
        }
    }
    wrong("a response for another partition", index);
}

/* Check a Produce response. @return false if a partition has not yet accepted its first batch */
static bool check_response(struct connection *connection, struct cursor in)
{
    bool accepted = true;

    expect(&in, 4, CORRELATION_ID, "wrong correlation ID");
    expect_topic(&in, connection->partition_count);

    for (size_t i = 0; i < connection->partition_count; i++) {
        struct partition *partition = find_partition(connection, get(&in, 4));
        int64_t error = get(&in, 2), offset = get(&in, 8);
        (void)take(&in, 16); /* the time of the append, and the start of the log */

        /* The metadata names the leader of a new topic before that has created the log. */
        if (partition->first_offset < 0) {
            if (error == UNKNOWN_TOPIC_OR_PARTITION || error == NOT_LEADER_OR_FOLLOWER) {
                accepted = false;
                continue;
            }
            partition->first_offset = partition->next_offset = offset;
        }

        if (error != 0) {
            wrong("Produce failed with error", error);
        }
        if (offset != partition->next_offset) {
            wrong("a batch was acknowledged with the wrong offset", offset);
        }
        partition->next_offset += (int64_t)load.batch_records;
    }
    return accepted;
}

static void send_first(struct connection *connection)
{
    double end_s = raw_now_s() + TIMEOUT_MS / 1e3;

    while (!check_response(connection,
                           call(connection->fd, connection->requests, connection->request_len))) {
        if (raw_now_s() > end_s) {
            wrong("the server does not lead partition", connection->partitions[0].index);
        }
        raw_sleep_until(raw_now_s() + 0.05);
    }
}

/* ---- step 2: the load ---------------------------------------------------------------------- */

/* Start as many requests as may be in flight, at least one in all, and send until the socket is full. */
static void send_requests(struct connection *connection)
{
    while (connection->started == 0 ||
           (connection->started - connection->answered < load.in_flight &&
            load.started_records * load.value_len < load.bytes_max && raw_now_s() < load.end_s)) {
        connection->started++;
        load.unanswered++;
        load.started_records += connection->partition_count * load.batch_records;
    }

    size_t left = 0;
    while ((left = connection->started * connection->request_len - connection->sent_bytes) > 0) {
        off_t position = (off_t)(connection->sent_bytes % connection->request_len);

        /* A copy of a large request would cost half as much as the server's work on it. */
        ssize_t len = connection->request_len >= SENDFILE_MIN
                          ? sendfile(connection->fd, connection->file, &position, left)
                          : send(connection->fd, connection->requests + position, left, 0);
        if (len < 0 && errno == EAGAIN) {
            return;
        }
        if (len < 0) {
            raw_die("send");
        }
        connection->sent_bytes += (uint64_t)len;
    }
}

static void receive_responses(struct connection *connection)
{
    errno = ECONNRESET;
    ssize_t len = recv(connection->fd, connection->input + connection->input_len,
                       sizeof connection->input - connection->input_len, 0);
    if (len < 0 && errno == EAGAIN) {
        return;
    }
    if (len <= 0) {
        raw_die("receive");
    }

    struct cursor in = {connection->input, connection->input + connection->input_len + len};
    while (in.end - in.at >= 4) {
        struct cursor response = in;
        size_t size = (size_t)get(&response, 4);
        if (size > (size_t)(response.end - response.at)) {
            break;
        }

        response.end = in.at = response.at + size;
        (void)check_response(connection, response);
        connection->answered++;
        load.unanswered--;
    }

    connection->input_len = (size_t)(in.end - in.at);
    memmove(connection->input, in.at, connection->input_len);
}

static void replay(struct connection *connections, size_t count, double seconds)
{
    static struct epoll_event events[CONNECTIONS_MAX];
    int poller = epoll_create1(0);

    for (size_t i = 0; i < count; i++) {
        struct epoll_event event = {EPOLLIN | EPOLLOUT | EPOLLET, {.ptr = &connections[i]}};
        set_blocking(&connections[i], false);
        if (epoll_ctl(poller, EPOLL_CTL_ADD, connections[i].fd, &event) != 0) {
            raw_die("epoll");
        }
    }

    clock_t begin_cpu = clock();
    double begin_s = raw_now_s();
    load.end_s = begin_s + seconds;

    /* The first event of each connection says that it can be written to. */
    do {
        errno = ETIMEDOUT;
        int ready = epoll_wait(poller, events, CONNECTIONS_MAX, TIMEOUT_MS);
        if (ready <= 0) {
            raw_die("waiting for responses");
        }

        for (int i = 0; i < ready; i++) {
            if ((events[i].events & EPOLLIN) != 0) {
                receive_responses(events[i].data.ptr);
            }
            send_requests(events[i].data.ptr);
        }
    } while (load.unanswered > 0);

    (void)printf("{\"records\":%" PRIu64 ",\"seconds\":%.6f,\"cpu_s\":%.6f}\n",
                 load.started_records, raw_now_s() - begin_s,
                 (double)(clock() - begin_cpu) / CLOCKS_PER_SEC);
    (void)close(poller);
}

/* ---- step 3: reading back ------------------------------------------------------------------ */

/* @return the batches from `offset` on, of which the last may be cut */
static struct cursor fetch(int fd, const struct partition *partition, int64_t offset)
{
    uint8_t request[512];
    struct cursor out = {request, request + sizeof request};

    begin_request(&out, FETCH, 4);
    put(&out, 4, -1); /* a consumer, not a replica */
    put(&out, 4, TIMEOUT_MS);
    put(&out, 4, 1); /* the fewest bytes to wait for */
    put(&out, 4, FETCH_BYTES);
    put(&out, 1, 0); /* read_uncommitted */
    put_topic(&out, 1);
    put(&out, 4, partition->index);
    put(&out, 8, offset);
    put(&out, 4, FETCH_BYTES);

    struct cursor in = call(fd, request, end_request(request, &out));
    expect(&in, 4, CORRELATION_ID, "wrong correlation ID");
    (void)take(&in, 4); /* the throttle time */
    expect_topic(&in, 1);
    expect(&in, 4, partition->index, "a response for another partition");
    expect(&in, 2, 0, "Fetch failed with error");
    expect(&in, 8, partition->next_offset, "the log ends at the wrong offset");
    (void)take(&in, 16); /* the last stable offset, and the counts of aborts and of bytes */
    return in;
}

/* @return the number of records */
static int64_t read_back(int fd, const struct partition *partition)
{
    int64_t offset = partition->first_offset;

    while (offset < partition->next_offset) {
        struct cursor in = fetch(fd, partition, offset);
        do {
            /* The server writes the offset and its epoch into the first bytes of a batch. */
            uint8_t *batch = take(&in, partition->batch_len);
            expect(&(struct cursor){batch, in.at}, 8, offset, "a batch has the wrong offset");
            if (memcmp(batch + STI_BATCH_PATCH_LEN, partition->batch + STI_BATCH_PATCH_LEN,
                       partition->batch_len - STI_BATCH_PATCH_LEN) != 0) {
                wrong("a batch has other bytes than were sent, at offset", offset);
            }
            offset += (int64_t)load.batch_records;
        } while ((size_t)(in.end - in.at) >= partition->batch_len);
    }
    return offset - partition->first_offset;
}

static void wait_for_caller(void)
{
    (void)fflush(stdout);
    (void)getchar();
}

int main(int argc, char **argv)
{
    static struct connection connections[CONNECTIONS_MAX];
    if (argc < 8 || argc - 7 > CONNECTIONS_MAX) {
        raw_usage(usage);
    }

    size_t count = (size_t)argc - 7;
    load.topic = argv[1];
    load.batch_records = raw_number(argv[2], REQUEST_MAX, usage);
    load.value_len = raw_number(argv[3], REQUEST_MAX / load.batch_records, usage);
    load.in_flight = raw_number(argv[4], IN_FLIGHT_MAX, usage);
    double seconds = (double)raw_number(argv[5], INT32_MAX, usage) / 1e3;
    load.bytes_max = raw_number(argv[6], INT64_MAX, usage);
    (void)signal(SIGPIPE, SIG_IGN);

    uint8_t *noise = raw_buffer(load.batch_records * load.value_len + UINT16_MAX);
    for (size_t i = 0; i < count; i++) {
        open_connection(&connections[i], argv[7 + i]);
        encode_requests(&connections[i], noise);
        send_first(&connections[i]);
    }
    free(noise);
    (void)puts("{}");

    wait_for_caller();
    replay(connections, count, seconds);
    wait_for_caller();

    int64_t records = 0;
    for (size_t i = 0; i < count; i++) {
        set_blocking(&connections[i], true);
        for (size_t j = 0; j < connections[i].partition_count; j++) {
            records += read_back(connections[i].fd, &connections[i].partitions[j]);
        }
    }
    (void)printf("{\"read\":%" PRId64 "}\n", records);
    return 0;
}
