/* The streams of records, with a broker that holds back its responses or has no room. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "grpc_client.h"
#include "served.h"
#include "services.h"
#include "streamit/record_batch.h"

#define API "/streamit.v1.StreamIt/"

enum { UNDER_WAY_MAX = 16, LIMIT_MS = 60000 };

static int setup(void **state)
{
    *state = served_new("stream_requests_max=16 stream_partitions_max=4", 8);
    return 0;
}

static int setup_many(void **state)
{
    *state = served_new("stream_requests_max=16 stream_partitions_max=4 poller_threads=4", 8);
    return 0;
}

static int teardown(void **state)
{
    served_free(*state);
    return 0;
}

static uint64_t gauge(struct served *f, const char *name)
{
    return test_host_metric(f->th, name, LISTENER);
}

static void expect_end(struct test_stream *s, grpc_status_code status, const char *part)
{
    char text[512];
    grpc_status_code code = test_stream_end(s, text, sizeof text);
    if (code != status || strstr(text, part) == NULL) {
        fail_msg("ended with %d \"%s\", expected %d \"%s\"", (int)code, text, (int)status, part);
    }
}

/* Take answers until all up to `through` have come. @return messages */
static int take(struct test_stream *s, uint64_t through, uint64_t *results)
{
    uint64_t seen = 0;
    int messages = 0;

    *results = 0;
    while (seen < through) {
        Streamit__V1__ProduceStreamResponse *response = test_stream_answers(s);
        if (response == NULL) {
            char text[256];
            grpc_status_code c = test_stream_end(s, text, sizeof text);
            fail_msg("seen %d results %d status %d %s", (int)seen, (int)*results, (int)c, text);
            return messages;
        }

        assert_true(response->through >= seen);
        seen = response->through;
        *results += response->n_results;
        messages++;
        streamit__v1__produce_stream_response__free_unpacked(response, NULL);
    }

    return messages;
}

/* As many as the option says are under way, no more; one message answers all that gathered. */
static void test_backpressure(void **state)
{
    struct served *f = *state;
    struct test_stream s;
    uint64_t results;

    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    for (uint64_t id = 1; id <= UNDER_WAY_MAX + 10; id++) {
        assert_true(test_stream_produce(&s, id, 0, "hold", 0, "x", 1));
    }

    AWAIT(f, held, UNDER_WAY_MAX);
    usleep(20000);
    assert_int_equal(fake_broker_facts(f->fb).held, UNDER_WAY_MAX);
    assert_int_equal(gauge(f, "streamit_grpc_stream_requests_in_flight"), UNDER_WAY_MAX);

    fake_broker_release(f->fb);
    AWAIT(f, produces, UNDER_WAY_MAX + 10);

    while (fake_broker_facts(f->fb).held > 0) {
        fake_broker_release(f->fb);
    }

    int messages = take(&s, UNDER_WAY_MAX + 10, &results);
    assert_int_equal(results, UNDER_WAY_MAX + 10);
    assert_true(messages <= UNDER_WAY_MAX + 10);

    test_stream_half_close(&s);
    expect_end(&s, GRPC_STATUS_OK, "");
    assert_int_equal(fake_broker_facts(f->fb).disorder, 0);
}

static void test_large_requests_wait_for_acks(void **state)
{
    enum { LARGE = 3 };
    static const char batch[3 << 20];
    struct served *f = *state;
    struct test_stream s;
    uint64_t results;
    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    for (uint64_t id = 1; id <= LARGE + 1; id++) {
        assert_true(
            test_stream_produce(&s, id, 0, "hold", 0, batch, id <= LARGE ? sizeof batch : 1));
    }

    AWAIT(f, held, LARGE);
    usleep(20000);
    assert_int_equal(fake_broker_facts(f->fb).held, LARGE);

    fake_broker_release(f->fb);
    AWAIT(f, produces, LARGE + 1);
    fake_broker_release(f->fb);
    (void)take(&s, LARGE + 1, &results);
    test_stream_half_close(&s);
    expect_end(&s, GRPC_STATUS_OK, "");
}

/* Answers of other partitions do not wait for one that is held; `through` does. */
static void test_out_of_order(void **state)
{
    struct served *f = *state;
    struct test_stream s;

    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    assert_true(test_stream_produce(&s, 10, 0, "orders", 0, "x", 1));
    assert_true(test_stream_produce(&s, 20, 0, "hold", 0, "x", 1));

    AWAIT(f, held, 1);
    assert_true(test_stream_produce(&s, 30, 0, "orders", 0, "x", 1));

    uint64_t ids[3] = {0}, through = 0;
    for (size_t n = 0; n < 2;) {
        Streamit__V1__ProduceStreamResponse *response = test_stream_answers(&s);
        assert_non_null(response);
        for (size_t i = 0; i < response->n_results; i++) {
            ids[n++] = response->results[i]->id;
        }
        through = response->through;
        streamit__v1__produce_stream_response__free_unpacked(response, NULL);
    }

    assert_int_equal(ids[0], 10);
    assert_int_equal(ids[1], 30);
    assert_true(through >= 10 && through < 20);

    fake_broker_release(f->fb);
    uint64_t results;
    (void)take(&s, 30, &results);
    assert_int_equal(results, 1);

    /* It has read all of them, and may say so. */
    assert_true(test_stream_produce(&s, 31, 30, "orders", 0, "x", 1));
    (void)take(&s, 31, &results);
    test_stream_half_close(&s);
    expect_end(&s, GRPC_STATUS_OK, "");
}

/* Without room nothing more is read, and all goes on when there is some. */
static void test_no_room(void **state)
{
    struct served *f = *state;
    struct test_stream s, other;
    uint64_t results;

    fake_broker_room(f->fb, false);
    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    test_stream_open(&other, f->channel, API "ProduceStream", LIMIT_MS);

    for (uint64_t id = 1; id <= 10; id++) {
        assert_true(test_stream_produce(&s, id, 0, "orders", 0, "x", 1));
    }

    assert_true(test_stream_produce(&other, 1, 0, "orders", 1, "x", 1));
    AWAIT(f, no_room, 2);
    assert_int_equal(fake_broker_facts(f->fb).produces, 0);
    assert_true(gauge(f, "streamit_grpc_stream_requests_in_flight") <= 2 * (2 + 1));

    /* One of them goes: it is over once there is room. */
    assert_int_equal(grpc_call_cancel(other.call, NULL), GRPC_CALL_OK);
    expect_end(&other, GRPC_STATUS_CANCELLED, "");

    fake_broker_room(f->fb, true);
    (void)take(&s, 10, &results);
    assert_int_equal(results, 10);

    test_stream_half_close(&s);
    expect_end(&s, GRPC_STATUS_OK, "");
}

static void test_half_close(void **state)
{
    struct served *f = *state;
    struct test_stream s;
    uint64_t results;

    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    for (uint64_t id = 1; id <= 5; id++) {
        assert_true(test_stream_produce(&s, id, 0, "hold", 0, "x", 1));
    }

    test_stream_half_close(&s);
    AWAIT(f, held, 5);
    assert_false(test_stream_poll(&s, 20));

    fake_broker_release(f->fb);
    (void)take(&s, 5, &results);
    assert_int_equal(results, 5);
    expect_end(&s, GRPC_STATUS_OK, "");

    /* At once, and without a word. */
    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    test_stream_half_close(&s);
    expect_end(&s, GRPC_STATUS_OK, "");
}

static void test_gone(void **state)
{
    struct served *f = *state;
    struct test_stream s;

    for (int how = 0; how < 2; how++) {
        test_stream_open(&s, f->channel, API "ProduceStream", how == 0 ? LIMIT_MS : 300);
        for (uint64_t id = 1; id <= 5; id++) {
            assert_true(test_stream_produce(&s, id, 0, "hold", 0, "x", 1));
        }

        AWAIT(f, held, 5);
        if (how == 0) {
            assert_int_equal(grpc_call_cancel(s.call, NULL), GRPC_CALL_OK);
        }

        expect_end(&s, how == 0 ? GRPC_STATUS_CANCELLED : GRPC_STATUS_DEADLINE_EXCEEDED, "");
        fake_broker_release(f->fb);
        AWAIT(f, held, 0);
    }

    test_stream_open(&s, f->channel, API "FetchStream", 300);
    grpc_slice request = grpc_slice_from_static_string("\x2a\x08\x0a\x06orders");
    assert_true(test_stream_send_slices(&s, &request, 1));
    expect_end(&s, GRPC_STATUS_DEADLINE_EXCEEDED, "");

    AWAIT(f, waiting, 0);
}

static void test_idle_stream_slows_down(void **state)
{
    struct served *f = *state;
    struct test_stream s;

    test_stream_open(&s, f->channel, API "FetchStream", LIMIT_MS);

    /* max_wait_ms = 1, min_bytes = 100 */
    grpc_slice request = grpc_slice_from_static_string("\x08\x01\x10\x64\x2a\x08\x0a\x06orders");
    assert_true(test_stream_send_slices(&s, &request, 1));

    AWAIT(f, wait_ms, 500);
    AWAIT(f, min_bytes, 1);
    assert_int_equal(grpc_call_cancel(s.call, NULL), GRPC_CALL_OK);
    expect_end(&s, GRPC_STATUS_CANCELLED, "");
    AWAIT(f, waiting, 0);
}

/* Clients take a silence of more than max_wait_ms for a failure of the node. */
static void test_a_pause_shortens_the_next_wait(void **state)
{
    enum { WAIT_MS = 30000, PAUSE_MS = 50 };
    struct served *f = *state;
    struct test_stream s;
    fake_broker_throttle(f->fb, PAUSE_MS);
    test_stream_open(&s, f->channel, API "FetchStream", LIMIT_MS);

    grpc_slice request = grpc_slice_from_static_string("\x2a\x08\x0a\x06orders");
    assert_true(test_stream_send_slices(&s, &request, 1));
    AWAIT(f, waiting, 1);
    assert_in_range(fake_broker_facts(f->fb).wait_ms, 1, WAIT_MS - PAUSE_MS);
    assert_int_equal(grpc_call_cancel(s.call, NULL), GRPC_CALL_OK);
    expect_end(&s, GRPC_STATUS_CANCELLED, "");
    AWAIT(f, waiting, 0);
}

static void test_drain(void **state)
{
    struct served *f = *state;
    struct test_stream s, follow;
    struct sti_err err;

    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    for (uint64_t id = 1; id <= 3; id++) {
        assert_true(test_stream_produce(&s, id, 0, "hold", 0, "x", 1));
    }

    AWAIT(f, held, 3);
    test_stream_open(&follow, f->channel, API "FetchStream", LIMIT_MS);
    grpc_slice request = grpc_slice_from_static_string("\x2a\x08\x0a\x06orders");
    assert_true(test_stream_send_slices(&follow, &request, 1));

    AWAIT(f, waiting, 1);
    assert_int_equal(served_drain(f, 100, &err), STI_E_TIMED_OUT);
    expect_end(&follow, GRPC_STATUS_UNAVAILABLE, "shutting down");

    /* Half of its part is over, so the stream was cut off; what it had sent is still answered by
     * the broker, and then it is gone. */
    fake_broker_release(f->fb);
    expect_end(&s, GRPC_STATUS_UNAVAILABLE, "shutting down");
    assert_int_equal(served_drain(f, 5000, &err), STI_OK);

    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    expect_end(&s, GRPC_STATUS_UNAVAILABLE, "shutting down");
}

/* Nothing is lost or stuck when streams are many, short, and cancelled at any moment. */
static void test_many(void **state)
{
    struct served *f = *state;

    enum { STREAMS = 300 };
    struct test_stream *streams = calloc(STREAMS, sizeof *streams);
    uint64_t results;
    char text[256];
    assert_non_null(streams);

    for (size_t i = 0; i < STREAMS; i++) {
        test_stream_open(&streams[i], f->channel, API "ProduceStream", LIMIT_MS);
        for (uint64_t id = 1; id <= 4; id++) {
            assert_true(
                test_stream_produce(&streams[i], id, 0, "orders", (int32_t)(i % 8), "x", 1));
        }

        if (i % 3 == 0) {
            assert_int_equal(grpc_call_cancel(streams[i].call, NULL), GRPC_CALL_OK);
        } else {
            test_stream_half_close(&streams[i]);
        }
    }

    for (size_t i = 0; i < STREAMS; i++) {
        if (i % 3 != 0) {
            (void)take(&streams[i], 4, &results);
            assert_int_equal(results, 4);
            expect_end(&streams[i], GRPC_STATUS_OK, "");
        } else {
            (void)test_stream_end(&streams[i], text, sizeof text);
        }
    }

    free(streams);
}

/* The partitions of a stream are bounded while failures on them have not been read of. */
static void test_partitions(void **state)
{
    struct served *f = *state;
    struct test_stream s;
    uint64_t results, id = 0;

    test_stream_open(&s, f->channel, API "ProduceStream", LIMIT_MS);
    for (int32_t p = 0; p < 100; p++) { /* what succeeds is forgotten */
        assert_true(test_stream_produce(&s, ++id, 0, "orders", p % 8, "x", 1));
    }

    (void)take(&s, id, &results);
    for (int32_t p = 0; p < 20; p++) { /* and so are failures that were read of */
        assert_true(test_stream_produce(&s, id + 1, id, "orders", 100 + p, "x", 1));
        (void)take(&s, ++id, &results);
    }

    for (uint64_t p = 0; p < 10; p++) {
        if (!test_stream_produce(&s, id + 1 + p, id, "orders", 200 + (int32_t)p, "x", 1)) {
            break;
        }
    }

    expect_end(&s, GRPC_STATUS_RESOURCE_EXHAUSTED, "more than 4 partitions");
}

int main(int argc, char **argv)
{
    served_file = argc > 1 ? argv[1] : "";
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_backpressure, setup, teardown),
        cmocka_unit_test_setup_teardown(test_backpressure, setup_many, teardown),
        cmocka_unit_test_setup_teardown(test_large_requests_wait_for_acks, setup, teardown),
        cmocka_unit_test_setup_teardown(test_out_of_order, setup, teardown),
        cmocka_unit_test_setup_teardown(test_no_room, setup, teardown),
        cmocka_unit_test_setup_teardown(test_half_close, setup, teardown),
        cmocka_unit_test_setup_teardown(test_gone, setup, teardown),
        cmocka_unit_test_setup_teardown(test_gone, setup_many, teardown),
        cmocka_unit_test_setup_teardown(test_idle_stream_slows_down, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_pause_shortens_the_next_wait, setup, teardown),
        cmocka_unit_test_setup_teardown(test_drain, setup, teardown),
        cmocka_unit_test_setup_teardown(test_many, setup, teardown),
        cmocka_unit_test_setup_teardown(test_many, setup_many, teardown),
        cmocka_unit_test_setup_teardown(test_partitions, setup, teardown)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
