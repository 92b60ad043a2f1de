/* test_dial.c -- dialed calls, against a server on lib/http2. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

#include <netinet/in.h>
#include <sys/socket.h>

#include "service.h"

/* A dialed call: what came of it. */
struct client {
    struct h2_call *call;
    atomic_uint received, sent, closed;
    size_t bytes;
    bool wrong; /* a message was not as it should be */
    bool refused;
    int code;
    char text[256], trailer[16];
    size_t trailer_len;
    const atomic_bool *gate; /* no message is taken before it is open */
};

static void fill(uint8_t *data, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        data[i] = (uint8_t)(i * 7 + len);
    }
}

static void on_received(struct h2_call *call, struct sti_slice *message)
{
    struct client *client = h2_call_user(call);
    if (message == NULL) {
        return;
    }

    while (client->gate != NULL && !atomic_load(client->gate)) {
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }

    for (uint64_t i = 0; i < message->len; i++) {
        client->wrong |= message->data[i] != (uint8_t)(i * 7 + message->len);
    }

    client->bytes += message->len;
    sti_slice_release(message);
    h2_call_read(call);
    (void)atomic_fetch_add(&client->received, 1);
}

static void on_sent(struct h2_call *call)
{
    (void)atomic_fetch_add(&((struct client *)h2_call_user(call))->sent, 1);
}

static void on_closed(struct h2_call *call, const struct h2_status *status)
{
    struct client *client = h2_call_user(call);

    client->code = status->code;
    client->refused = status->refused;
    (void)snprintf(client->text, sizeof client->text, "%s", status->message);

    if (status->trailer_count > 0) {
        client->trailer_len = status->trailers[0].value_len;
        memcpy(client->trailer, status->trailers[0].value, client->trailer_len);
    }
    (void)atomic_fetch_add(&client->closed, 1);
}

static const struct h2_events events = {
    .received = on_received, .sent = on_sent, .closed = on_closed};

struct fixture {
    struct service s;
    struct h2 *dialer;
    struct h2_conf conf;
    char address[64];
};

static int setup(void **state)
{
    struct fixture *f = calloc(1, sizeof *f);
    struct sti_err err;

    assert_non_null(f);
    service_defaults(&f->conf);
    f->conf.net.loops = 2;
    service_start(&f->s, &f->conf);
    assert_int_equal(
        h2_new(test_host_for(f->s.th, "dialer"), &f->conf, &events, NULL, &f->dialer, &err),
        STI_OK);

    (void)snprintf(f->address, sizeof f->address, "127.0.0.1:%d", f->s.port);
    *state = f;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *f = *state;
    struct sti_err err;

    assert_int_equal(stop_and_wait(f->dialer, 2000, &err), STI_OK);
    h2_free(f->dialer);
    assert_true(all_calls_close(&f->s));
    assert_true(reaches(&f->s.owners, 0));

    service_stop(&f->s);
    free(f);
    return 0;
}

static void dial(struct fixture *f, struct client *client, const char *address, const char *path)
{
    struct sti_err err;
    struct h2_dial how = {
        .address = address, .path = path, .connect_timeout_ms = 1000, .user = client};

    memset(client, 0, sizeof *client);
    client->code = -1;
    assert_int_equal(h2_call_dial(f->dialer, &how, &client->call, &err), STI_OK);
}

static void send_bytes(struct client *client, size_t len)
{
    uint8_t *data = malloc(len + 1);

    assert_non_null(data);
    fill(data, len);
    struct sti_slice slice = sti_slice_borrow(data, len);
    assert_int_equal(h2_call_send(client->call, &slice, 1), STI_OK);
    free(data);
}

static void check_closed(struct client *client, int code, const char *text)
{
    assert_true(reaches(&client->closed, 1));
    assert_string_equal(client->text, text);
    assert_int_equal(client->code, code);
    h2_call_unref(client->call);
}

/* ---- tests ----------------------------------------------------------------------------------- */

static void test_many_messages(void **state)
{
    struct fixture *f = *state;
    struct client client;
    size_t bytes = 0;

    dial(f, &client, f->address, "/t/bidi");
    h2_call_read(client.call);

    for (size_t i = 0; i < 2000; i++) {
        size_t len = i % 100 == 0 ? 3000000 : i * 3;
        bytes += len;
        send_bytes(&client, len);
        if (i % 100 == 0) { /* else all are in memory at once */
            assert_true(reaches(&client.received, (unsigned)i + 1));
        }
    }

    assert_true(reaches(&client.received, 2000));
    assert_true(reaches(&client.sent, 2000));
    assert_int_equal(client.bytes, bytes);
    assert_false(client.wrong);
    assert_int_equal(atomic_load(&client.closed), 0);
    assert_int_equal(h2_call_finish(client.call, NULL, 0, NULL), STI_OK);
    check_closed(&client, 0, "");
}

static void test_status(void **state)
{
    struct fixture *f = *state;
    struct client client;

    dial(f, &client, f->address, "/t/fail");
    check_closed(&client, 5, "not \xc3\xa4t 100%");
    assert_int_equal(client.trailer_len, 3);
    assert_memory_equal(client.trailer, "\0\1\377", 3);
}

static void test_name(void **state)
{
    struct fixture *f = *state;
    struct client client;
    char address[64];

    (void)snprintf(address, sizeof address, "localhost:%d", f->s.port);
    dial(f, &client, address, "/t/echo");
    send_bytes(&client, 10);
    h2_call_read(client.call);
    check_closed(&client, 0, "");
    assert_int_equal(atomic_load(&client.received), 1);
}

static void test_refused(void **state)
{
    struct fixture *f = *state;
    struct client client;

    dial(f, &client, "127.0.0.1:1", "/t/echo");
    check_closed(&client, H2_GRPC_UNAVAILABLE, "Connection refused");
    assert_true(client.refused);

    dial(f, &client, "no-such-name.invalid:80", "/t/echo");
    assert_true(reaches(&client.closed, 1));
    assert_int_equal(client.code, H2_GRPC_UNAVAILABLE);
    assert_false(client.refused);
    h2_call_unref(client.call);
}

/* A listener that accepts nothing: its queue is full after a few. */
static void test_timeout(void **state)
{
    struct fixture *f = *state;
    struct client client;
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    socklen_t len = sizeof at;
    char address[64];
    int fds[4], fd = socket(AF_INET, SOCK_STREAM, 0);

    assert_int_equal(bind(fd, (struct sockaddr *)&at, len), 0);
    assert_int_equal(listen(fd, 0), 0);
    assert_int_equal(getsockname(fd, (struct sockaddr *)&at, &len), 0);

    for (int i = 0; i < 4; i++) {
        fds[i] = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
        (void)connect(fds[i], (struct sockaddr *)&at, len);
    }

    (void)snprintf(address, sizeof address, "127.0.0.1:%d", ntohs(at.sin_port));
    dial(f, &client, address, "/t/echo");
    check_closed(&client, H2_GRPC_UNAVAILABLE, "no answer within 1000 ms");
    assert_false(client.refused);

    for (int i = 0; i < 4; i++) {
        (void)close(fds[i]);
    }
    (void)close(fd);
}

/* A call that is cut before, while and after it connects ends once. */
static void test_cut(void **state)
{
    struct fixture *f = *state;
    const struct h2_status status = {.code = H2_GRPC_CANCELLED, .message = "enough"};
    for (int i = 0; i < 300; i++) {
        struct client client;
        dial(f, &client, i % 10 == 0 ? "localhost:1" : f->address, "/t/hang");
        send_bytes(&client, 100);
        (void)nanosleep(&(struct timespec){.tv_nsec = i * 1000}, NULL);
        h2_call_abort(client.call, &status);
        h2_call_abort(client.call, &status);
        assert_true(reaches(&client.closed, 1));

        send_bytes(&client, 100); /* does nothing */
        h2_call_unref(client.call);
    }
}

/* The other side has ended the call, which is told after its messages; but nobody reads them. */
static void test_cut_unread(void **state)
{
    struct fixture *f = *state;
    struct client client;

    dial(f, &client, f->address, "/t/echo");
    send_bytes(&client, 100);
    assert_true(reaches(&f->s.responded, 1));

    (void)nanosleep(&(struct timespec){.tv_nsec = 50000000}, NULL);
    assert_int_equal(atomic_load(&client.closed), 0);
    h2_call_abort(client.call, &(struct h2_status){.code = H2_GRPC_CANCELLED, .message = "enough"});
    check_closed(&client, H2_GRPC_CANCELLED, "enough");
}

/* The other side has responded, ended the call and closed the connection before anything was read.
 */
static void test_closed_unread(void **state)
{
    struct fixture *f = *state;
    struct client client;
    struct sti_err err;
    atomic_bool gate = false;

    dial(f, &client, f->address, "/t/bidi");
    client.gate = &gate;

    for (size_t i = 0; i < 5; i++) {
        send_bytes(&client, 100 + i);
    }

    assert_int_equal(h2_call_finish(client.call, NULL, 0, NULL), STI_OK);
    assert_true(reaches(&f->s.closed, 1));
    h2_call_read(client.call);
    (void)h2_stop(f->s.h2, 200, &err);
    atomic_store(&gate, true);
    check_closed(&client, 0, "");
    assert_int_equal(atomic_load(&client.received), 5);
}

/* A node that has neither listened nor dialed does not begin to when it was stopped. */
static void test_dial_after_stop(void **state)
{
    struct fixture *f = *state;
    struct sti_err err;
    struct h2_dial how = {.address = f->address, .path = "/"};
    struct h2_call *late;

    assert_int_equal(stop_and_wait(f->dialer, 200, &err), STI_OK);
    assert_int_equal(h2_call_dial(f->dialer, &how, &late, &err), STI_E_UNAVAILABLE);
    assert_null(late);
}

/* The end of a node is the end of calls to it, and of those that it made. */
static void test_stop(void **state)
{
    struct fixture *f = *state;
    struct client client, other;
    struct sti_err err;

    dial(f, &client, f->address, "/t/hang");
    dial(f, &other, f->address, "/t/bidi");
    assert_true(reaches(&f->s.begun, 2));
    assert_int_equal(stop_and_wait(f->dialer, 200, &err), STI_OK);
    assert_int_equal(atomic_load(&client.closed) + atomic_load(&other.closed), 2);
    assert_int_equal(client.code, H2_GRPC_UNAVAILABLE);

    struct h2_dial how = {.address = f->address, .path = "/", .user = &client};
    struct h2_call *late;
    assert_int_equal(h2_call_dial(f->dialer, &how, &late, &err), STI_E_UNAVAILABLE);

    h2_call_unref(client.call);
    h2_call_unref(other.call);
}

int main(void)
{
#define TEST(fn) cmocka_unit_test_setup_teardown(fn, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(test_many_messages), TEST(test_status),     TEST(test_name),
        TEST(test_refused),       TEST(test_timeout),    TEST(test_cut),
        TEST(test_stop),          TEST(test_cut_unread), TEST(test_dial_after_stop),
        TEST(test_closed_unread),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
