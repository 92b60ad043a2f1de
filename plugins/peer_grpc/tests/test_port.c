/* test_port.c -- the peer port with clients that are not nodes, and with slow or absent peers. */
#include <semaphore.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "../peer_grpc.h"
#include "lib/http2/tests/raw_client.h"
#include "test_host.h"

extern const struct sti_plugin sti_plugin;

enum { WAIT_MS = 60000, CONNECTIONS = 4, CALLS = 8, HELD_MAX = 64, PAYLOAD = 100000 };

#define PEER ((const struct sti_peer *)(const void *)sti_plugin.provides[0])
#define PATH "/streamit.internal.Peer/Connect"

static const struct grpcpeer_conf conf = {.host = "127.0.0.1",
                                          .poller_threads = 1,
                                          .keepalive_ms = 60000,
                                          .keepalive_timeout_ms = 20000,
                                          .peer = {.message_bytes_max = 1 << 20,
                                                   .calls_in_flight_max = CALLS,
                                                   .bytes_in_flight_max = 16 << 20,
                                                   .connections_max = CONNECTIONS,
                                                   .connect_timeout_ms = 20000,
                                                   .reconnect_min_ms = 50,
                                                   .reconnect_max_ms = 1000}};

struct node {
    struct test_host *th;
    void *self;
    const char *address;
    int port;
    struct sti_peer_incoming *held[HELD_MAX];
    atomic_int held_count;
};

static int setup(void **state)
{
    static struct node node;
    struct sti_err err;
    struct sti_peer_info info = {.struct_size = sizeof info};

    node = (struct node){.th = test_host_new("/nonexistent", 2)};
    assert_int_equal(
        sti_plugin.life->create(test_host_for(node.th, "peer"), &conf, &node.self, &err), STI_OK);
    assert_int_equal(sti_plugin.life->start(node.self, &err), STI_OK);
    assert_int_equal(PEER->info(node.self, &info, &err), STI_OK);

    node.address = info.address;
    node.port = (int)strtol(strrchr(info.address, ':') + 1, NULL, 10);
    *state = &node;
    return 0;
}

static int teardown(void **state)
{
    struct node *node = *state;
    struct sti_err err;

    assert_int_equal(sti_plugin.life->stop(node->self, WAIT_MS, &err), STI_OK);
    sti_plugin.life->destroy(node->self);
    test_host_free(node->th);
    return 0;
}

/* ---- dialing --------------------------------------------------------------------------------- */

struct dialed {
    atomic_int told; /* 1 + state */
    char why[256];
};

static void on_state(void *ctx, struct sti_peer_connection *connection,
                     const struct sti_peer_event *event)
{
    struct dialed *dialed = ctx;
    (void)connection;

    if (atomic_load(&dialed->told) == 0) {
        (void)snprintf(dialed->why, sizeof dialed->why, "%s", event->err->msg);
        atomic_store(&dialed->told, 1 + event->state);
    }
}

/* @return the first state that is told */
static int dial(struct node *node, const char *address, char *why, size_t size, unsigned wait_ms)
{
    struct dialed dialed = {.told = 0};
    struct sti_peer_dial args = {.struct_size = sizeof args,
                                 .node_id = -1,
                                 .address = address,
                                 .state = on_state,
                                 .ctx = &dialed};
    struct sti_peer_connection *connection;
    struct sti_err err;

    assert_int_equal(PEER->dial(node->self, &args, &connection, &err), STI_OK);
    for (unsigned i = 0; atomic_load(&dialed.told) == 0 && i < wait_ms; i++) {
        (void)usleep(1000);
    }

    int state = atomic_load(&dialed.told) - 1;
    PEER->hang_up(connection);
    (void)snprintf(why, size, "%s", dialed.why);
    return state;
}

static void test_refused_at_once(void **state)
{
    char why[256];
    assert_int_equal(dial(*state, "127.0.0.1:1", why, sizeof why, 1000), STI_PEER_GONE);
    assert_string_equal(why, "cannot connect to 127.0.0.1:1: Connection refused");
}

static void test_outgoing_connections_have_no_limit(void **state)
{
    const struct node *node = *state;
    const struct sti_peer_dial args = {
        .struct_size = sizeof args, .node_id = -1, .address = "127.0.0.1:1"};
    struct sti_peer_connection *connections[2 * CONNECTIONS];

    for (int i = 0; i < 2 * CONNECTIONS; i++) {
        assert_int_equal(PEER->dial(node->self, &args, &connections[i], NULL), STI_OK);
    }
    for (int i = 0; i < 2 * CONNECTIONS; i++) {
        PEER->hang_up(connections[i]);
    }
}

/* ---- those who are no nodes ------------------------------------------------------------------ */

/* @return a connection whose only stream is a link */
static int link_open(const struct node *node)
{
    struct raw_frame frame;
    int fd = raw_open(node->port);
    assert_true(fd >= 0 && raw_call(fd, 1, PATH, false));
    assert_true(raw_until(fd, &frame, RAW_SETTINGS, 0, WAIT_MS));
    return fd;
}

static void test_other_methods(void **state)
{
    const struct node *node = *state;
    struct raw_frame frame;
    int fd = raw_open(node->port);

    assert_true(raw_call(fd, 1, "/streamit.v1.StreamIt/Produce", false));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 1, WAIT_MS));
    assert_int_equal(frame.flags & RAW_END_STREAM, RAW_END_STREAM);
    (void)close(fd);
}

/* Who has not said hello may send a hello, and not megabytes. */
static void test_large_greeting(void **state)
{
    struct raw_frame frame;
    int fd = link_open(*state);

    assert_true(raw_message(fd, 1, "x", 1, 1 << 20, false));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 1, WAIT_MS));
    assert_int_equal(frame.flags & RAW_END_STREAM, RAW_END_STREAM);
    (void)close(fd);
}

/* Streams that never say hello make room for nodes. */
static void test_silent_ones(void **state)
{
    struct node *node = *state;
    int fds[3 * CONNECTIONS];
    char why[256];

    for (int i = 0; i < 3 * CONNECTIONS; i++) {
        fds[i] = link_open(node);
    }

    assert_int_equal(dial(node, node->address, why, sizeof why, WAIT_MS), STI_PEER_UP);
    for (int i = 0; i < 3 * CONNECTIONS; i++) {
        (void)close(fds[i]);
    }
}

/* ---- flow control ---------------------------------------------------------------------------- */

static void hold(void *ctx, struct sti_peer_incoming *incoming)
{
    struct node *node = ctx;
    node->held[atomic_load(&node->held_count)] = incoming;
    (void)atomic_fetch_add(&node->held_count, 1);
}

/* @return how many bytes of the stream's window it took */
static int64_t send_frame(int fd, const struct peerconn_frame *frame, size_t payload_len)
{
    static uint8_t payload[PAYLOAD], out[PAYLOAD + PEERCONN_HEAD_MAX];
    struct sti_slice slice = sti_slice_borrow(payload, payload_len);
    struct peerconn_message *message = peerconn_message_new(frame, &slice, 1);
    size_t len = 0;

    assert_non_null(message);
    for (uint32_t i = 0; i < message->slice_count; i++) {
        memcpy(out + len, message->slices[i].data, (size_t)message->slices[i].len);
        len += (size_t)message->slices[i].len;
    }

    peerconn_message_free(message);
    assert_true(raw_message(fd, 1, out, len, len, false));
    return (int64_t)len + 5;
}

static int64_t get32(const uint8_t *p)
{
    return (int64_t)p[0] << 24 | p[1] << 16 | p[2] << 8 | p[3];
}

/* Open a link and say hello. @return the socket */
static int greet(const struct node *node, int64_t *window)
{
    struct raw_frame frame = {0};
    struct peerconn_frame hello = {
        .kind = PEERCONN_HELLO,
        .id = 1 << 20,
        .hello = {.major = PEERCONN_MAJOR, .node_id = 7, .expected_id = -1}};
    const struct sti_host *host = test_host_for(node->th, "peer");

    host->cluster_id(host->ctx, hello.hello.cluster_id);
    int fd = raw_open(node->port);
    assert_true(fd >= 0 && raw_until(fd, &frame, RAW_SETTINGS, 0, WAIT_MS));

    *window = 65535;
    for (const uint8_t *p = frame.payload; p < frame.payload + frame.len; p += 6) {
        *window = p[0] == 0 && p[1] == 4 ? get32(p + 2) : *window;
    }

    assert_true(raw_call(fd, 1, PATH, false));
    *window -= send_frame(fd, &hello, 0);
    assert_true(raw_until(fd, &frame, RAW_DATA, 1, WAIT_MS));
    return fd;
}

/* A node whose handlers hold as many calls as they may reads no more, and the window of the stream
 * closes. The other calls come when those are answered. */
static void test_flow_control(void **state)
{
    struct node *node = *state;
    struct sti_err err;
    struct raw_frame frame;
    const struct sti_peer_service service = {
        .struct_size = sizeof service, .name = "test", .handle = hold, .ctx = node};
    struct peerconn_frame call = {.kind = PEERCONN_CALL, .service = "test", .method = "x"};
    int64_t window;
    int sent = 0;

    assert_int_equal(PEER->serve(node->self, &service, &err), STI_OK);
    int fd = greet(node, &window);

    for (bool open = true; open && sent < HELD_MAX;) {
        while (open && window < PAYLOAD + PEERCONN_HEAD_MAX) {
            open = raw_until(fd, &frame, RAW_WINDOW, 1, 300);
            window += open ? get32(frame.payload) : 0;
        }

        if (open) {
            call.id = (uint64_t)++sent;
            window -= send_frame(fd, &call, PAYLOAD);
        }
    }

    assert_true(sent > CALLS && sent < HELD_MAX);
    assert_int_equal(atomic_load(&node->held_count), CALLS);

    for (int i = 0; i < sent; i++) {
        for (int ms = 0; ms < WAIT_MS && atomic_load(&node->held_count) <= i; ms++) {
            (void)usleep(1000);
        }
        assert_true(atomic_load(&node->held_count) > i);
        PEER->respond(node->held[i], STI_OK, NULL, NULL, 0);
    }

    assert_true(raw_until(fd, &frame, RAW_WINDOW, 1, WAIT_MS));
    (void)close(fd);
    assert_int_equal(PEER->withdraw(node->self, "test", &err), STI_OK);
}

/* ---- urgent connections ---------------------------------------------------------------------- */

static sem_t blocked, released, completed;

/* The method "records" occupies its network thread until the test releases it. */
static void block_or_respond(void *ctx, struct sti_peer_incoming *incoming)
{
    (void)ctx;

    if (strcmp(incoming->method, "records") == 0) {
        (void)sem_post(&blocked);
        (void)sem_wait(&released);
    }
    PEER->respond(incoming, STI_OK, NULL, NULL, 0);
}

struct own_call {
    struct sti_peer_call call;
    struct sti_peer_connection *connection;
    int status;
};

static void on_own_call(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    (void)err;
    STI_CONTAINER_OF(call, struct own_call, call)->status = status;
    (void)sem_post(&completed);
}

/* Let the node call itself on a new connection. */
static void call_self(struct node *node, const char *method, uint64_t flags, struct own_call *own)
{
    const struct sti_peer_dial args = {
        .struct_size = sizeof args, .node_id = -1, .address = node->address, .flags = flags};
    own->call = (struct sti_peer_call){.struct_size = sizeof own->call,
                                       .service = "test",
                                       .method = method,
                                       .timeout_ms = WAIT_MS,
                                       .done = on_own_call};

    assert_int_equal(PEER->dial(node->self, &args, &own->connection, NULL), STI_OK);
    assert_int_equal(PEER->call(own->connection, &own->call, NULL), STI_OK);
}

static void test_heartbeats_do_not_wait_behind_records(void **state)
{
    struct node *node = *state;
    struct own_call records, heartbeat;
    const struct sti_peer_service service = {
        .struct_size = sizeof service, .name = "test", .handle = block_or_respond};
    assert_int_equal(
        sem_init(&blocked, 0, 0) | sem_init(&released, 0, 0) | sem_init(&completed, 0, 0), 0);
    assert_int_equal(PEER->serve(node->self, &service, NULL), STI_OK);

    call_self(node, "records", 0, &records);
    assert_int_equal(sem_wait(&blocked), 0);
    call_self(node, "heartbeat", STI_PEER_DIAL_URGENT, &heartbeat);
    assert_int_equal(sem_wait(&completed), 0);

    assert_int_equal(sem_post(&released), 0);
    assert_int_equal(sem_wait(&completed), 0);
    PEER->hang_up(records.connection);
    PEER->hang_up(heartbeat.connection);
    assert_int_equal(PEER->withdraw(node->self, "test", NULL), STI_OK);

    assert_int_equal(heartbeat.status, STI_OK);
    assert_int_equal(records.status, STI_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_heartbeats_do_not_wait_behind_records),
                                       cmocka_unit_test(test_refused_at_once),
                                       cmocka_unit_test(test_other_methods),
                                       cmocka_unit_test(test_large_greeting),
                                       cmocka_unit_test(test_silent_ones),
                                       cmocka_unit_test(test_flow_control),
                                       cmocka_unit_test(test_outgoing_connections_have_no_limit)};
    return cmocka_run_group_tests(tests, setup, teardown);
}
