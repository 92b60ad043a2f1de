/* Shares: what one client may have under way, and that others behind its address are still served.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <netinet/in.h>
#include <poll.h>
#include <stdio.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <unistd.h>

#include "grpc_client.h"
#include "served.h"
#include "streamit/record_batch.h"

#define API "/streamit.v1.StreamIt/"

enum { LIMIT_MS = 30000, VALUE_BYTES = 4000000, PATIENCE = 60000 };

/* One partition of "orders", from offset 0; the second waits for 20 s, the third wants records, the
 * last takes 8 MiB, which is more than a client reads ahead. */
static const char ask[] = "\x2a\x08\x0a\x06orders";
static const char wait[] = "\x08\xa0\x9c\x01\x2a\x08\x0a\x06orders";
static const char ask_decoded[] = "\x30\x01\x2a\x08\x0a\x06orders";
static const char ask_8m[] = "\x18\x80\x80\x80\x04\x2a\x08\x0a\x06orders";
static const char decode_8m[] = "\x18\x80\x80\x80\x04\x2a\x08\x0a\x06orders\x30\x01";

static int setup(void **state)
{
    *state = served_new("calls_in_flight_max=8 unread_bytes_per_client_max=1M", 8);
    return 0;
}

static int setup_memory(void **state)
{
    *state = served_new("memory_bytes_max=32M", 8);
    return 0;
}

static int teardown(void **state)
{
    if (*state != NULL) { /* NULL: the test was skipped before it served anything */
        served_free(*state);
    }
    return 0;
}

static void expect(struct served *f, const char *path, const char *request, size_t len,
                   grpc_status_code status, const char *text)
{
    struct test_call call;

    test_call_run(&call, f->channel, path, request, len);
    if (call.status != status || strstr(call.text, text) == NULL) {
        fail_msg("%s: %d \"%s\"", path, (int)call.status, call.text);
    }

    if (status != GRPC_STATUS_OK) {
        assert_int_equal(call.error->code, STREAMIT__V1__ERROR_CODE__THROTTLED);
        assert_true(call.error->retriable);
    }
    test_call_free(&call);
}

static void ended(struct test_stream *s, grpc_status_code status)
{
    char text[256];
    assert_int_equal(test_stream_end(s, text, sizeof text), status);
}

static void await_calls(struct served *f, int count)
{
    for (int waited_ms = 0;
         test_host_metric(f->th, "streamit_grpc_calls_in_flight", LISTENER) != (uint64_t)count;
         waited_ms++) {
        assert_true(waited_ms < LIMIT_MS);
        (void)usleep(1000);
    }
}

/* A new call ends the one that made no progress for longest, never one that is changing something.
 */
static void test_calls(void **state)
{
    static const uint8_t held[] = {0x7a, 9, 0x0a, 4, 'h', 'o', 'l', 'd', 0x7a, 1, 'x'};
    struct served *f = *state;
    struct test_call changing;
    struct test_stream s[3];

    test_call_start(&changing, f->channel, API "Produce", held, sizeof held, 0, LIMIT_MS, NULL);
    AWAIT(f, held, 1);
    test_stream_open(&s[0], f->channel, API "ProduceStream", LIMIT_MS);
    test_stream_open(&s[1], f->channel, API "ProduceStream", LIMIT_MS);

    /* The youngest stream is idle from its start. A stream that got a response is not reliably
     * idle: the server notes that progress when the response is sent, maybe after the client has
     * read it.
     */
    for (uint32_t round = 0; round < 2; round++) {
        await_calls(f, 3);
        test_stream_open(&s[2], f->channel, API "ProduceStream", LIMIT_MS);
        await_calls(f, 4);

        for (int i = 0; i < 2; i++) {
            assert_true(test_stream_produce(&s[i], round + 1, round, "orders", 0, "x", 1));
            free(test_stream_receive(&s[i], &(size_t){0}));
        }

        expect(f, API "ListTopics", "", 0, GRPC_STATUS_OK, "");
        ended(&s[2], GRPC_STATUS_RESOURCE_EXHAUSTED);
    }

    test_stream_half_close(&s[0]);
    test_stream_half_close(&s[1]);
    ended(&s[0], GRPC_STATUS_OK);
    ended(&s[1], GRPC_STATUS_OK);
    fake_broker_release(f->fb);
    test_call_wait(&changing);
    assert_int_equal(changing.status, GRPC_STATUS_OK);

    test_call_free(&changing);
}

static void test_waits(void **state)
{
    struct served *f = *state;
    struct test_call waiting[2];

    for (int i = 0; i < 2; i++) {
        test_call_start(&waiting[i], f->channel, API "Fetch", wait, sizeof wait - 1, 0, LIMIT_MS,
                        NULL);
    }

    AWAIT(f, waiting, 2);
    expect(f, API "Fetch", wait, sizeof wait - 1, GRPC_STATUS_RESOURCE_EXHAUSTED,
           "waiting fetches");
    expect(f, API "FetchStream", ask, sizeof ask - 1, GRPC_STATUS_RESOURCE_EXHAUSTED,
           "waiting fetches");
    expect(f, API "Fetch", ask, sizeof ask - 1, GRPC_STATUS_OK, "");

    for (int i = 0; i < 2; i++) {
        assert_int_equal(grpc_call_cancel(waiting[i].call, NULL), GRPC_CALL_OK);
        test_call_wait(&waiting[i]);
        test_call_free(&waiting[i]);
    }

    AWAIT(f, waiting, 0);
}

static void open_fetch(struct served *f, struct test_stream *s, const char *method,
                       const char *what)
{
    grpc_slice request = grpc_slice_from_static_string(what);
    test_stream_open(s, f->channel, method, LIMIT_MS);
    assert_true(test_stream_send_slices(s, &request, 1));
    test_stream_half_close(s);
}

/* Two batches of one record. `control`: they are markers of transactions. */
static void produce(struct served *f, size_t value_len, bool control)
{
    Streamit__V1__ProducePartition part = STREAMIT__V1__PRODUCE_PARTITION__INIT;
    Streamit__V1__ProducePartition *parts[] = {&part};
    Streamit__V1__ProduceRequest request = STREAMIT__V1__PRODUCE_REQUEST__INIT;
    struct sti_batch_builder *builder;
    struct test_call call;
    const uint8_t *batch;
    uint8_t *value = calloc(1, value_len);

    assert_non_null(value);
    assert_int_equal(sti_batch_builder_new(&builder, STI_CODEC_NONE, 0, NULL), STI_OK);
    assert_int_equal(sti_batch_builder_append(builder, 1, NULL, 0, value, value_len, NULL, 0, NULL),
                     STI_OK);
    assert_int_equal(sti_batch_builder_finish(builder, &batch, &part.batch.len, NULL), STI_OK);

    part.batch.data = (uint8_t *)(uintptr_t)batch;
    if (control) {
        part.batch.data[22] |= STI_BATCH_CONTROL;
        uint32_t crc = sti_crc32c(0, batch + 21, part.batch.len - 21);
        for (int i = 0; i < 4; i++) {
            part.batch.data[17 + i] = (uint8_t)(crc >> (24 - 8 * i));
        }
    }

    part.topic = (char *)(uintptr_t) "orders";
    request.n_partitions = 1;
    request.partitions = parts;

    for (int i = 0; i < 2; i++) {
        test_call_message(&call, f->channel, API "Produce", &request.base);
        assert_int_equal(call.status, GRPC_STATUS_OK);
        test_call_free(&call);
    }

    sti_batch_builder_free(builder);
    free(value);
}

static void await_unread(struct served *f)
{
    for (int i = 0; i < PATIENCE &&
                    test_host_metric(f->th, "streamit_grpc_unread_bytes", LISTENER) < VALUE_BYTES;
         i++) {
        (void)usleep(1000);
    }
}

/* A response that nobody reads counts until its call ends. */
static void test_unread(void **state)
{
    struct served *f = *state;
    struct test_stream unread, stream;
    size_t len = 0;

    produce(f, VALUE_BYTES, false);
    open_fetch(f, &unread, API "Fetch", ask_8m);

    for (int i = 0; i < PATIENCE &&
                    test_host_metric(f->th, "streamit_grpc_unread_bytes", LISTENER) < VALUE_BYTES;
         i++) {
        (void)usleep(1000);
    }

    expect(f, API "Fetch", ask, sizeof ask - 1, GRPC_STATUS_RESOURCE_EXHAUSTED,
           "unread_bytes_per_client_max");
    open_fetch(f, &stream, API "FetchStream", "\x08\x01\x2a\x08\x0a\x06orders");
    free(test_stream_receive(&stream, &len)); /* an empty message after max_wait_ms */
    assert_int_equal(len, 0);
    assert_int_equal(grpc_call_cancel(stream.call, NULL), GRPC_CALL_OK);

    ended(&stream, GRPC_STATUS_CANCELLED);
    open_fetch(f, &stream, API "FetchStream", ask_8m); /* waits */
    assert_false(test_stream_poll(&stream, 200));
    assert_int_equal(grpc_call_cancel(unread.call, NULL), GRPC_CALL_OK);

    ended(&unread, GRPC_STATUS_CANCELLED);
    free(test_stream_receive(&stream, &len));
    assert_true(len > VALUE_BYTES);
    assert_int_equal(grpc_call_cancel(stream.call, NULL), GRPC_CALL_OK);

    ended(&stream, GRPC_STATUS_CANCELLED);
}

/* Batches without a record for the client take nothing of its share when the stream has passed
 * them.
 */
static void test_nothing_to_read(void **state)
{
    struct served *f = *state;
    struct test_stream stream;

    produce(f, 10, true);
    open_fetch(f, &stream, API "FetchStream", ask_decoded);
    AWAIT(f, waiting, 1);
    assert_int_equal(test_host_metric(f->th, "streamit_grpc_unread_bytes", LISTENER), 0);
    assert_int_equal(grpc_call_cancel(stream.call, NULL), GRPC_CALL_OK);
    ended(&stream, GRPC_STATUS_CANCELLED);
}

/* Of the files that the process may open, connections take three quarters: the log needs some. */
static void test_files(void **state)
{
    enum { FILES = 200, CROWD = 170, CLOSED_LEAST = 15 };
    struct rlimit before, low;
    struct pollfd crowd[CROWD];
    int closed = 0;

    if (strstr(served_file, "transport_grpc_core") != NULL) {
        skip(); /* gRPC's C core has no limit on connections */
    }

    assert_int_equal(getrlimit(RLIMIT_NOFILE, &before), 0);
    low = before;
    low.rlim_cur = FILES;
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &low), 0);

    struct served *f = *state = served_new("connections_max=-1", 1);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &before), 0);
    struct sockaddr_in at = {.sin_family = AF_INET,
                             .sin_port = htons((uint16_t)f->port),
                             .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};

    for (int i = 0; i < CROWD; i++) {
        crowd[i] = (struct pollfd){.fd = socket(AF_INET, SOCK_STREAM, 0), .events = POLLRDHUP};
        assert_int_equal(connect(crowd[i].fd, (struct sockaddr *)&at, sizeof at), 0);
    }

    for (int i = 0; i < PATIENCE && (closed = poll(crowd, CROWD, 0)) < CLOSED_LEAST; i++) {
        (void)usleep(1000);
    }

    assert_true(closed >= CLOSED_LEAST);
    for (int i = 0; i < CROWD; i++) {
        (void)close(crowd[i].fd);
    }
}

/* Half of the client's memory just holds the two records, so a second fetch gets one. */
static void test_memory(void **state)
{
    struct served *f = *state;
    struct test_stream unread;

    produce(f, VALUE_BYTES, false);
    open_fetch(f, &unread, API "Fetch", decode_8m);
    await_unread(f);
    struct test_stream second;
    size_t len = 0;
    open_fetch(f, &second, API "Fetch", decode_8m);
    free(test_stream_receive(&second, &len));
    assert_in_range(len, VALUE_BYTES, VALUE_BYTES + 1000);

    ended(&second, GRPC_STATUS_OK);
    assert_int_equal(grpc_call_cancel(unread.call, NULL), GRPC_CALL_OK);
    ended(&unread, GRPC_STATUS_CANCELLED);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_calls, setup, teardown),
        cmocka_unit_test_setup_teardown(test_waits, setup, teardown),
        cmocka_unit_test_setup_teardown(test_unread, setup, teardown),
        cmocka_unit_test_setup_teardown(test_nothing_to_read, setup, teardown),
        cmocka_unit_test_teardown(test_files, teardown),
        cmocka_unit_test_setup_teardown(test_memory, setup_memory, teardown)};

    served_file = argc > 1 ? argv[1] : "";
    return cmocka_run_group_tests(tests, NULL, NULL);
}
