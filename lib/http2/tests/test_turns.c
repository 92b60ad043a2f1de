/* test_turns.c -- the limits of a connection. The test's thread runs the loop and sets its
 * clock. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "../http2_internal.h"
#include "lib/net/net_internal.h"
#include "raw_client.h"
#include "test_host.h"

enum { CLIENT = 1, STALL_MS = 30000, MESSAGES = 100 };

static struct test_host *th;
static struct sti_host host;
static struct h2 *h2;
static struct net_conn *conn;
static struct h2_call *last_call;
static int pair[2];
static uint64_t now_us, event_us; /* event_us: the time that each call and message takes */
static unsigned begun, received, lingered, released, closed;

static uint64_t clock_us(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return now_us;
}

static void on_begin(void *ctx, struct h2_call *call, const struct h2_request *request)
{
    (void)ctx;
    (void)request;

    last_call = call;
    begun++;
    now_us += event_us;
    h2_call_set_client(call, CLIENT);
    h2_call_read(call);
}

static void on_received(struct h2_call *call, struct sti_slice *message)
{
    assert_int_equal(message->data[0], received++);
    now_us += event_us;
    sti_slice_release(message);
    h2_call_read(call);
}

static void on_sent(struct h2_call *call)
{
    (void)call;
}

static void on_closed(struct h2_call *call, const struct h2_status *status)
{
    (void)call;
    (void)status;
    closed++;
    now_us += event_us;
}

static void on_lingers(struct h2_call *call)
{
    (void)call;
    lingered++;
}

static const struct h2_events events = {.begin = on_begin,
                                        .received = on_received,
                                        .sent = on_sent,
                                        .closed = on_closed,
                                        .lingers = on_lingers};

static void passes(int count)
{
    uint8_t output[4096];

    for (int i = 0; i < count && !conn->closed; i++) {
        net_schedule_flush(conn); /* so that the pass does not wait */
        net_loop_pass(conn->loop);
        (void)!recv(pair[1], output, sizeof output, MSG_DONTWAIT);
    }
}

/* Open one connection with one call. */
static int setup(void **state)
{
    const struct h2_conf conf = {.net = {.loops = 1, .authenticates = true, .stall_ms = STALL_MS},
                                 .calls_per_connection_max = 2 * MESSAGES,
                                 .message_bytes_max = 1000};
    (void)state;

    now_us = 1000000;
    event_us = begun = received = lingered = released = closed = 0;
    th = test_host_new("/tmp", 1);
    host = *test_host_for(th, "http2");
    host.clock_us = clock_us;
    assert_int_equal(h2_new(&host, &conf, &events, NULL, &h2, NULL), STI_OK);

    net_current_loop = h2->net->loops;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    conn = net_conn_new(h2->net, pair[0]);
    conn->address_hash = CLIENT;
    net_conn_ref(conn);
    net_accept_admit(&conn->task);
    assert_true(raw_send(pair[1], NGHTTP2_CLIENT_MAGIC, NGHTTP2_CLIENT_MAGIC_LEN) &&
                raw_frame(pair[1], RAW_SETTINGS, 0, 0, "", 0) && raw_call(pair[1], 1, "/t", false));

    passes(2);
    return 0;
}

static int teardown(void **state)
{
    (void)state;

    atomic_store(&conn->loop->stop_requested, STOP_ABORT);
    do {
        net_loop_pass(conn->loop);
    } while (conn->loop->deferred != NULL || atomic_load(&conn->loop->posted) != NULL);

    net_conn_unref(conn);
    net_current_loop = NULL;
    h2_free(h2);
    (void)close(pair[1]);
    test_host_free(th);
    return 0;
}

static void test_messages_of_one_read_take_several_passes_in_order(void **state)
{
    uint8_t frames[MESSAGES][FRAME_HEADER + PREFIX + 1] = {{0}};
    (void)state;

    for (uint8_t i = 0; i < (uint8_t)MESSAGES; i++) {
        assert_true(raw_call(pair[1], 3u + 2u * i, "/t", false));
        passes(1);
        frames[i][2] = PREFIX + 1;
        store_be32(frames[i] + 5, 3u + 2u * i);
        store_be32(frames[i] + FRAME_HEADER + 1, 1);
        frames[i][FRAME_HEADER + PREFIX] = i;
    }

    event_us = 1000;
    assert_true(raw_send(pair[1], frames, sizeof frames));
    passes(1);
    assert_in_range(received, 1, MESSAGES - 1);

    for (int i = 0; i < MESSAGES; i++) {
        passes(1);
    }
    assert_int_equal(received, MESSAGES);
}

static void send_calls_at_once(void)
{
    uint8_t frames[MESSAGES * 256] = {0}, *at = frames;
    for (uint32_t i = 0; i < MESSAGES; i++) {
        uint32_t len = (uint32_t)raw_request(at + FRAME_HEADER, "/t");
        store_be32(at, len << 8 | RAW_HEADERS);
        at[4] = RAW_END_HEADERS;
        store_be32(at + 5, 3 + 2 * i);
        at += FRAME_HEADER + len;
    }
    assert_true(raw_send(pair[1], frames, (size_t)(at - frames)));
}

static void test_calls_of_one_read_take_several_passes(void **state)
{
    (void)state;

    event_us = 1000;
    send_calls_at_once();
    passes(1);
    assert_in_range(begun, 2, MESSAGES - 1);

    for (int i = 0; i < MESSAGES; i++) {
        passes(1);
    }
    assert_int_equal(begun, 1 + MESSAGES);
}

static void test_a_call_without_a_message_lingers(void **state)
{
    (void)state;

    now_us += 1000 * (uint64_t)STALL_MS;
    passes(1);
    now_us += 1000 * (uint64_t)STALL_MS;
    passes(1);
    assert_true(lingered > 0);
    assert_false(last_call->closed);
}

static void expire_last_call(void)
{
    last_call->deadline_us = now_us;
    net_check_at(conn, now_us);
    passes(1);
}

static void test_short_deadlines_cannot_repeat_a_slow_check(void **state)
{
    (void)state;

    event_us = 1000;
    expire_last_call();
    assert_int_equal(closed, 1);
    assert_true(raw_call(pair[1], 3, "/t", false));

    passes(1);
    expire_last_call();
    assert_int_equal(closed, 1);

    now_us += 20 * event_us;
    passes(1);
    assert_int_equal(closed, 2);
}

static void send_junk(void)
{
    static const uint8_t frame[FRAME_HEADER] = {[3] = 99}; /* of an unknown type */
    uint8_t frames[1000][FRAME_HEADER];

    for (int i = 0; i < 1000; i++) {
        memcpy(frames[i], frame, sizeof frame);
    }

    for (int i = 0; i < 10 && !conn->closed; i++) {
        assert_true(raw_send(pair[1], frames, sizeof frames));
        passes(1);
    }
}

static void test_a_connection_uses_a_share_only_with_calls(void **state)
{
    (void)state;

    send_junk();
    assert_false(conn->draining || conn->closed);
    assert_true(raw_frame(pair[1], RAW_RST, 0, 1, "\0\0\0\10", 4));

    send_junk();
    assert_true(conn->draining && conn->closed);
}

static void on_release(struct sti_slice_owner *owner)
{
    (void)owner;
    released++;
}

static void test_a_reset_releases_slices_that_are_not_in_the_output(void **state)
{
    static const uint8_t bytes[4096];
    static struct sti_slice_owner owner = {.unref = on_release};
    struct sti_slice slices[MESSAGES];
    const int socket_bytes = 1;
    (void)state;

    assert_int_equal(setsockopt(pair[0], SOL_SOCKET, SO_SNDBUF, &socket_bytes, sizeof(int)), 0);
    for (int i = 0; i < MESSAGES; i++) {
        slices[i] = sti_slice_borrow(bytes, sizeof bytes);
        slices[i].owner = &owner;
    }

    assert_int_equal(h2_call_send(last_call, slices, MESSAGES), STI_OK);
    passes(1);
    assert_true(conn->blocked && raw_frame(pair[1], RAW_RST, 0, 1, "\0\0\0\10", 4));

    passes(1);
    assert_int_equal(released, MESSAGES - (INITIAL_WINDOW + 1) / sizeof bytes);
}

/* Send a response of `len` bytes, of which the window allows 64 KiB, and let the client cancel it.
 * @return what the client is charged then, of its share of 500,000 bytes; UINT64_MAX if the
 * connection was closed */
static uint64_t cancel_response(size_t len, int socket_bytes)
{
    static uint8_t bytes[1 << 20];
    struct resource_pool pool;
    struct sti_slice slice = sti_slice_borrow(bytes, len);

    pool_init(&pool, &(struct pool_limits){
                         .what = "bytes", .per_client_option = "share", .per_client = 500000});
    struct pool_account *account = pool_open(&pool, "a");
    h2_call_set_account(last_call, account, 0);
    assert_int_equal(setsockopt(pair[0], SOL_SOCKET, SO_SNDBUF, &socket_bytes, sizeof(int)), 0);
    assert_int_equal(h2_call_send(last_call, &slice, 1), STI_OK);

    passes(2);
    assert_true(raw_frame(pair[1], RAW_RST, 0, 1, "\0\0\0\10", 4));
    passes(2);
    assert_int_equal(closed, 1);

    uint64_t held = conn->closed ? UINT64_MAX : pool_held(account);
    net_conn_close(conn);
    passes(1);
    pool_close(account);
    pool_fini(&pool);
    return held;
}

static void test_a_cancelled_response_is_charged_with_its_call(void **state)
{
    (void)state;
    assert_in_range(cancel_response(60000, 4096), 60000 + sizeof(struct h2_call), 62000);
}

static void test_a_cancelled_response_beyond_the_share_closes_the_connection(void **state)
{
    (void)state;
    assert_true(cancel_response(1 << 20, 4096) == UINT64_MAX);
}

static void test_a_cancelled_response_that_waits_for_the_window_is_freed(void **state)
{
    (void)state;
    assert_int_equal(cancel_response(1 << 20, 200000), 0);
}

/* Start a call of `account`, and send the beginning of a message. */
static void start_message(uint32_t stream, struct pool_account *account)
{
    assert_true(raw_call(pair[1], stream, "/t", false));
    passes(2);
    h2_call_set_account(last_call, account, 0);
    assert_true(raw_message(pair[1], stream, "x", 1, 1000, false));
    passes(2);
}

static void test_a_large_client_evicts_no_message_of_another(void **state)
{
    enum { TOTAL = 1 << 20 };
    struct resource_pool pool;
    (void)state;
    pool_init(&pool, &(struct pool_limits){.what = "bytes",
                                           .total_option = "total",
                                           .per_client_option = "share",
                                           .total = TOTAL,
                                           .per_client = TOTAL / 2});

    struct pool_account *slow = pool_open(&pool, "slow");
    struct pool_account *large[] = {pool_open(&pool, "a"), pool_open(&pool, "b")};
    start_message(3, slow);
    now_us += 2000000;

    for (int i = 0; i < 2; i++) {
        pool_force(large[i], TOTAL * 7 / 16);
    }

    start_message(5, large[0]);
    uint64_t kept = pool_held(slow);
    unsigned refused = closed;
    net_conn_close(conn);
    passes(1);

    for (int i = 0; i < 2; i++) {
        pool_give(large[i], TOTAL * 7 / 16);
        pool_close(large[i]);
    }

    pool_close(slow);
    pool_fini(&pool);
    assert_true(kept > 0);
    assert_int_equal(refused, 1);
}

static void test_only_a_dialed_call_gets_the_larger_window(void **state)
{
    (void)state;
    h2->conf.dialed_window_bytes = 32 << 20;
    assert_int_equal(h2_window_increment(last_call), 0);

    last_call->dialed = true;
    int64_t window = last_call->window_in + h2_window_increment(last_call);
    last_call->dialed = false;
    assert_int_equal(window, 32 << 20);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_a_large_client_evicts_no_message_of_another),
        TEST(test_a_cancelled_response_is_charged_with_its_call),
        TEST(test_a_cancelled_response_beyond_the_share_closes_the_connection),
        TEST(test_a_cancelled_response_that_waits_for_the_window_is_freed),
        TEST(test_messages_of_one_read_take_several_passes_in_order),
        TEST(test_calls_of_one_read_take_several_passes),
        TEST(test_only_a_dialed_call_gets_the_larger_window),
        TEST(test_a_call_without_a_message_lingers),
        TEST(test_short_deadlines_cannot_repeat_a_slow_check),
        TEST(test_a_connection_uses_a_share_only_with_calls),
        TEST(test_a_reset_releases_slices_that_are_not_in_the_output),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
