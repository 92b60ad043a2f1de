/* test_http2.c -- the server, called by gRPC's own client. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "grpc_client.h"
#include "service.h"

static void check_end(struct service *s)
{
    assert_true(all_calls_close(s));
    assert_true(reaches(&s->owners, 0));
    service_stop(s);
}

static uint8_t *pattern(size_t len)
{
    uint8_t *data = malloc(len + 1);

    assert_non_null(data);
    for (size_t i = 0; i < len; i++) {
        data[i] = (uint8_t)(i * 31 + i / 251);
    }
    return data;
}

static void check_all_sizes(const char *path, uint32_t loops)
{
    static const size_t sizes[] = {0,     1,      100,       4096,          16384,   65536,
                                   65537, 200000, (1 << 20), (1 << 20) + 1, 5000000, 20000000};
    struct service s;
    struct h2_conf conf;
    struct test_call call;

    service_defaults(&conf);
    conf.net.loops = loops;
    service_start(&s, &conf);
    grpc_channel *channel = test_channel_new(s.port);

    for (size_t i = 0; i < countof(sizes); i++) {
        uint8_t *data = pattern(sizes[i]);
        test_call_run(&call, channel, path, data, sizes[i]);
        assert_string_equal(call.text, "");
        assert_int_equal(call.status, 0);
        assert_non_null(call.data);
        assert_int_equal(call.len, sizes[i]);
        assert_memory_equal(call.data, data, call.len);

        free(data);
        test_call_free(&call);
    }

    grpc_channel_destroy(channel);
    check_end(&s);
}

static void test_echo(void **state)
{
    (void)state;
    check_all_sizes("/t/echo", 1);
}

static void test_answers_of_another_thread(void **state)
{
    (void)state;
    check_all_sizes("/t/thread", 2);
}

static void test_stream(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct test_stream stream;
    char text[256];
    size_t len;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    grpc_channel *channel = test_channel_new(s.port);
    test_stream_open(&stream, channel, "/t/bidi", 100000);

    for (size_t i = 0; i < 300; i++) {
        size_t size = i * i * 20; /* up to 1.8 MB */
        uint8_t *data = pattern(size);
        test_stream_send(&stream, data, size);
        uint8_t *response = test_stream_receive(&stream, &len);
        assert_non_null(response);
        assert_int_equal(len, size);
        assert_memory_equal(response, data, len);

        free(response);
        free(data);
    }

    test_stream_half_close(&stream);
    assert_null(test_stream_receive(&stream, &len));
    assert_int_equal(test_stream_end(&stream, text, sizeof text), 0);

    grpc_channel_destroy(channel);
    check_end(&s);
}

static void test_status(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct test_call call;
    size_t len;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    grpc_channel *channel = test_channel_new(s.port);
    test_call_run(&call, channel, "/t/fail", "x", 1);
    assert_null(call.data);
    assert_int_equal(call.status, 5);
    assert_string_equal(call.text, "not \xc3\xa4t 100%");

    const uint8_t *why = test_call_trailer(&call, "why-bin", &len);
    assert_int_equal(len, 3);
    assert_memory_equal(why, "\0\1\377", 3);

    test_call_free(&call);
    grpc_channel_destroy(channel);
    check_end(&s);
}

static void test_files(void **state)
{
    static const size_t sizes[] = {1, 5000, 65536, 100000, 3000000};
    struct service s;
    struct h2_conf conf;
    struct test_call call;
    char path[] = "/tmp/http2-file-XXXXXX";
    uint8_t *data = pattern(3000000);
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    s.file = mkstemp(path);
    assert_true(s.file >= 0);
    assert_int_equal(write(s.file, data, 3000000), 3000000);

    grpc_channel *channel = test_channel_new(s.port);
    for (size_t i = 0; i < 10; i++) {
        size_t size = sizes[i / 2];
        char want[32];
        s.file_data = i % 2 == 1 ? data : NULL;
        (void)snprintf(want, sizeof want, "%zu", size);
        test_call_run(&call, channel, "/t/file", want, strlen(want));
        assert_non_null(call.data);
        assert_int_equal(call.len, size + 4);
        assert_memory_equal(call.data, "file", 4);
        assert_memory_equal(call.data + 4, data, size);
        test_call_free(&call);
    }

    grpc_channel_destroy(channel);
    check_end(&s);
    (void)close(s.file);
    (void)unlink(path);
    free(data);
}

/* A file that has become shorter than what was promised of it ends the connection. */
static void test_short_file(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct test_call call;
    char path[] = "/tmp/http2-file-XXXXXX";
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    s.file = mkstemp(path);
    assert_true(s.file >= 0 && ftruncate(s.file, 100000) == 0);

    grpc_channel *channel = test_channel_new(s.port);
    for (int i = 0; i < 2; i++) {
        const char *want = i == 0 ? "200000" : "100001";
        test_call_run(&call, channel, "/t/file", want, 6);
        assert_null(call.data);
        assert_int_not_equal(call.status, 0);
        test_call_free(&call);
    }

    grpc_channel_destroy(channel);
    check_end(&s);
    (void)close(s.file);
    (void)unlink(path);
}

struct sender {
    pthread_t thread;
    grpc_channel *channel;
    const uint8_t *data;
    unsigned failed;
};

enum { LONG_BYTES = 15000000 };

static void *send_long(void *arg)
{
    struct sender *sender = arg;
    for (int i = 0; i < 3; i++) {
        struct test_call call;
        test_call_run(&call, sender->channel, "/t/echo", sender->data, LONG_BYTES);
        sender->failed += call.status != 0 || call.len != LONG_BYTES ||
                          memcmp(call.data, sender->data, call.len) != 0;
        test_call_free(&call);
    }
    return NULL;
}

/* Long messages wait for memory, whether they share a connection or not, and all of them arrive. */
static void test_memory_is_waited_for(void **state)
{
    enum { SENDERS = 8 };
    struct service s;
    struct h2_conf conf;
    struct sender senders[SENDERS];
    struct h2_stats stats;
    uint8_t *data = pattern(LONG_BYTES);
    (void)state;
    service_defaults(&conf);
    conf.net.loops = 2;
    conf.net.memory_bytes_max = 40 << 20;
    conf.net.connection_bytes_max = 20 << 20;
    conf.net.stall_ms = 10000;
    service_start(&s, &conf);

    grpc_channel *channels[2] = {test_channel_new(s.port), test_channel_new(s.port)};
    for (int i = 0; i < SENDERS; i++) {
        senders[i] = (struct sender){.channel = channels[i % 2], .data = data};
        assert_int_equal(pthread_create(&senders[i].thread, NULL, send_long, &senders[i]), 0);
    }

    for (int i = 0; i < SENDERS; i++) {
        assert_int_equal(pthread_join(senders[i].thread, NULL), 0);
        assert_int_equal(senders[i].failed, 0);
    }

    h2_stats(s.h2, &stats);
    assert_int_equal(stats.net.stalled_total, 0);
    grpc_channel_destroy(channels[0]);
    grpc_channel_destroy(channels[1]);
    check_end(&s);

    free(data);
}

static void test_cancelled(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct test_stream stream;
    char text[256];
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    grpc_channel *channel = test_channel_new(s.port);
    test_stream_open(&stream, channel, "/t/hang", 200);
    test_stream_send(&stream, "x", 1);
    assert_int_equal(test_stream_end(&stream, text, sizeof text), H2_GRPC_DEADLINE_EXCEEDED);
    assert_true(reaches(&s.closed, 1));

    grpc_channel_destroy(channel);
    check_end(&s);
}

/* h2_stop aborts a call that does not end, and both sides see its end. */
static void test_stop_with_calls(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct test_stream stream;
    char text[256];
    struct sti_err err;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    grpc_channel *channel = test_channel_new(s.port);
    test_stream_open(&stream, channel, "/t/hang", 10000);
    test_stream_send(&stream, "x", 1);
    assert_true(reaches(&s.begun, 1));
    assert_int_equal(stop_and_wait(s.h2, 400, &err), STI_OK);
    assert_int_equal(atomic_load(&s.closed), 1);

    size_t len;
    assert_null(test_stream_receive(&stream, &len));
    assert_int_equal(test_stream_end(&stream, text, sizeof text), H2_GRPC_UNAVAILABLE);

    grpc_channel_destroy(channel);
    h2_free(s.h2);
    test_host_free(s.th);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_echo),
        cmocka_unit_test(test_answers_of_another_thread),
        cmocka_unit_test(test_stream),
        cmocka_unit_test(test_status),
        cmocka_unit_test(test_files),
        cmocka_unit_test(test_short_file),
        cmocka_unit_test(test_cancelled),
        cmocka_unit_test(test_memory_is_waited_for),
        cmocka_unit_test(test_stop_with_calls),
    };

    grpc_init();
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    grpc_shutdown();
    return failed;
}
