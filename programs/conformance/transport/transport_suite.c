/* transport_suite.c -- the suite of streamit.transport: the rules that hold for every protocol. */
#include "transport_suite.h"

#include <pthread.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "streamit/record_batch.h"

enum {
    CLIENTS = 16,
    HOSTILE = 48,
    GARBAGE_MAX = 8192,
    QUIET_US = 50000, /* time for a plugin to do something wrong */
    STOP_PART = 6     /* of the timeout of a call: the deadline for a stop with hostile clients */
};

#define DESCRIPTORS "/proc/self/fd"
#define THREADS     "/proc/self/task"

static struct conform *running;
static int clients[HOSTILE];

static void begin(struct conform *conform)
{
    running = conform;
    transport_broker_reset(false);
    transport_begin(conform);
}

static void begin_with_request(struct conform *conform, enum transport_mode mode)
{
    if (conform->request == NULL) {
        conform_skip("needs --request FILE");
    }
    begin(conform);
    atomic_store(&transport_broker.mode, mode);
}

static const struct sti_transport *vtable(const struct conform *conform)
{
    return (const struct sti_transport *)(const void *)conform->subject.vtable;
}

/* Let the next start use the port of the last one. */
static void keep_port(struct conform *conform)
{
    static char text[32];
    static const char *const sets[] = {text, NULL};
    (void)snprintf(text, sizeof text, "port=%d", transport_port());
    conform->sets = sets;
}

/* Send the request, and wait until it has reached the broker. @return `fd` */
static int produce(int fd)
{
    unsigned before = atomic_load(&transport_broker.produced);
    transport_send(fd, running->request, running->request_len);
    TRANSPORT_AWAIT(atomic_load(&transport_broker.produced) > before,
                    "the request does not reach `produce`");
    return fd;
}

static void await_response(int fd)
{
    ssize_t len;
    TRANSPORT_AWAIT((len = transport_receive(fd)) != 0, "the client gets no response");
    CONFORM_EXPECT(len > 0, "the connection was closed without a response");
}

/* Respond to a held call, and wait for the response. Bytes that arrive earlier do not count. */
static void respond(unsigned index, int fd)
{
    CONFORM_EXPECT(transport_receive(fd) >= 0,
                   "a connection was closed while its call was in flight");
    transport_respond(index);
    await_response(fd);
}

/* Connect a client that sends nothing, a part of the request, a corrupt one, or random bytes. */
static int connect_hostile(struct conform *conform, unsigned kind)
{
    int fd = transport_connect();
    bool is_random = conform->request == NULL || kind % 4 == 3;
    size_t len = is_random ? 1 + conform_below(conform, GARBAGE_MAX) : conform->request_len;
    uint8_t *bytes = xmalloc(len);

    for (size_t i = 0; i < len; i++) {
        bool is_corrupt = is_random || (kind % 4 == 2 && conform_below(conform, (uint32_t)len) < 2);
        bytes[i] = is_corrupt ? (uint8_t)conform_below(conform, 256) : conform->request[i];
    }

    if (kind % 4 != 0) {
        transport_send(fd, bytes, kind % 4 == 1 ? conform_below(conform, (uint32_t)len) : len);
    }

    free(bytes);
    return fd;
}

/* Wait until the transport has got to the clients so far, as far as that can be seen. */
static void await_accepted(struct conform *conform)
{
    if (conform->request == NULL || !transport_is_stream()) {
        (void)usleep(QUIET_US); /* a full UDP socket would drop the request */
    }

    if (conform->request != NULL) {
        int fd = produce(transport_connect());
        await_response(fd);
        transport_close(fd, false);
    }
}

/* ---- the lifecycle -------------------------------------------------------------------------- */

static void case_endpoint(struct conform *conform)
{
    struct sti_endpoint endpoint = {.struct_size = sizeof endpoint};
    struct sti_err err = {0};

    begin(conform);
    (void)transport_connect();
    int rc = vtable(conform)->endpoint(conform->subject.self, &endpoint, &err);
    CONFORM_STATUS(conform_responded("endpoint", rc, &err), STI_OK);
    CONFORM_CHECK(endpoint.host != NULL && endpoint.port > 0 && endpoint.port <= UINT16_MAX);

    transport_end(conform);
}

/* Expect a start to fail, and to leave no descriptor behind. */
static void expect_failed_start(struct conform *conform, int status)
{
    int before = transport_count(DESCRIPTORS);
    CONFORM_STATUS(conform_try_start(conform), status);
    TRANSPORT_AWAIT(transport_count(DESCRIPTORS) <= before,
                    "a failed start has left descriptors open");
}

static void case_offers(struct conform *conform)
{
    transport_broker_reset(true);
    transport_begin(conform);
    uint32_t offers = vtable(conform)->offers(conform->subject.self);
    CONFORM_EXPECT((offers & ~(STI_OFFERS_TLS | STI_OFFERS_CERTIFICATES)) == 0,
                   "`offers` has returned the unknown flags 0x%x", offers);
    transport_end(conform);
}

static void case_port_taken(struct conform *conform)
{
    char port[16];

    begin(conform);
    transport_end(conform);
    transport_take_port();
    keep_port(conform);
    transport_broker_reset(false);
    expect_failed_start(conform, STI_E_IN_USE);

    (void)snprintf(port, sizeof port, "%d", transport_port());
    CONFORM_EXPECT(strstr(conform->start_err.msg, port) != NULL,
                   "the message does not name the port");
}

/* The transport closes its connections first, so their port is still in use for the kernel. */
static void case_restart(struct conform *conform)
{
    for (int i = 0; i < 2; i++) {
        begin(conform);
        (void)transport_connect();
        await_accepted(conform);
        keep_port(conform);
        transport_end(conform);
    }
}

/* A library may keep descriptors and threads from its first use, so the first run does not
 * count. */
static void case_released(struct conform *conform)
{
    int descriptors = 0, threads = 0;
    for (unsigned run = 0; run <= 2 * conform->rounds; run++) {
        begin(conform);
        for (unsigned i = 0; i < CLIENTS; i++) {
            clients[i] = connect_hostile(conform, i);
        }

        await_accepted(conform);
        for (unsigned i = 0; i < CLIENTS; i++) {
            transport_close(clients[i], i % 3 == 0);
        }

        transport_end(conform);
        descriptors = run == 0 ? transport_count(DESCRIPTORS) : descriptors;
        threads = run == 0 ? transport_count(THREADS) : threads;
    }

    TRANSPORT_AWAIT(transport_count(DESCRIPTORS) <= descriptors,
                    "each run leaves descriptors open");
    TRANSPORT_AWAIT(transport_count(THREADS) <= threads, "each run leaves threads running");
}

static void expect_all_closed(void)
{
    CONFORM_EXPECT(!transport_is_listening(), "stop has returned, but the port is still open");
    for (unsigned i = 0; i < HOSTILE && transport_is_stream(); i++) {
        TRANSPORT_AWAIT(transport_receive(clients[i]) < 0,
                        "stop has returned, but a connection is still open");
    }
}

static void case_stop(struct conform *conform)
{
    conform->stop_ms = conform->response_s * 1000 / STOP_PART;
    begin(conform);

    for (unsigned i = 0; i < HOSTILE; i++) {
        clients[i] = connect_hostile(conform, i);
    }

    await_accepted(conform);
    for (unsigned i = 0; i < HOSTILE && conform->request != NULL; i += 8) {
        (void)produce(clients[i]); /* it was silent so far, and never reads */
    }

    transport_broker.stopped = expect_all_closed;
    transport_end(conform);
}

/* ---- clients -------------------------------------------------------------------------------- */

static void case_malformed(struct conform *conform)
{
    begin(conform);
    int bystander = transport_connect();
    await_accepted(conform);
    int descriptors = transport_count(DESCRIPTORS);

    for (unsigned round = 0; round < 4 * conform->rounds; round++) {
        for (unsigned i = 0; i < HOSTILE; i++) {
            clients[i] = connect_hostile(conform, i);
        }

        await_accepted(conform);
        for (unsigned i = 0; i < HOSTILE; i++) {
            transport_close(clients[i], conform_one_in(conform, 2));
        }

        if (round == 0 && conform->request != NULL) { /* before it counts as idle */
            await_response(produce(bystander));
        }
    }

    TRANSPORT_AWAIT(transport_count(DESCRIPTORS) <= descriptors,
                    "descriptors stay open after their clients have gone");
    await_accepted(conform);
    CONFORM_EXPECT(transport_is_listening(), "malformed messages have closed the listener");

    transport_close(bystander, false);
    transport_end(conform);
}

static void case_request(struct conform *conform)
{
    begin_with_request(conform, TRANSPORT_HOLD);
    for (unsigned i = 0; i < 2; i++) {
        char port[16];
        struct sti_batch_header header;
        struct sti_err err = {0};

        clients[i] = produce(transport_connect());
        const struct sti_produce *call = transport_broker.held[i];
        const char *colon = strrchr(call->request->peer, ':');
        (void)snprintf(port, sizeof port, ":%d", transport_port_of(clients[i]));
        CONFORM_EXPECT(colon != NULL && strcmp(colon, port) == 0,
                       "`peer` is \"%s\", but the client has port %s", call->request->peer,
                       port + 1);
        CONFORM_CHECK(call->row_count >= 1 && call->rows[0]->topic != NULL);

        int rc = sti_batch_check(call->rows[0]->slices, call->rows[0]->slice_count,
                                 STI_CHECK_CRC | STI_CHECK_PRODUCER, UINT64_MAX, &header, &err);
        CONFORM_EXPECT(rc == STI_OK, "the row does not have one valid batch: %s", err.msg);
    }

    CONFORM_EXPECT(transport_broker.held[0]->request->connection !=
                       transport_broker.held[1]->request->connection,
                   "two clients have the same `connection`");

    respond(0, clients[0]);
    respond(1, clients[1]);
    transport_end(conform);
}

static void case_pieces(struct conform *conform)
{
    begin_with_request(conform, TRANSPORT_HOLD);
    if (!transport_is_stream()) {
        conform_skip("only for TCP");
    }

    int fd = transport_connect();
    for (size_t sent = 0, len; sent < conform->request_len; sent += len) {
        len = 1 + conform_below(conform, 1 + (uint32_t)(conform->request_len - sent - 1) / 32);
        transport_send(fd, conform->request + sent, len);
        (void)usleep(200);
    }

    TRANSPORT_AWAIT(atomic_load(&transport_broker.held_count) > 0,
                    "the request does not reach `produce`");
    (void)produce(transport_connect());
    const struct sti_produce_row *cut = transport_broker.held[0]->rows[0];
    const struct sti_produce_row *whole = transport_broker.held[1]->rows[0];
    CONFORM_CHECK(strcmp(cut->topic, whole->topic) == 0);

    CONFORM_EQ(sti_slices_len(cut->slices, cut->slice_count),
               sti_slices_len(whole->slices, whole->slice_count));
    respond(0, fd);
    transport_respond(1);
    transport_end(conform);
}

static void case_completions(struct conform *conform)
{
    begin_with_request(conform, TRANSPORT_RESPOND);
    conform_step("`done` runs before produce returns");
    await_response(produce(transport_connect()));
    conform_step("produce returns an error");
    atomic_store(&transport_broker.mode, TRANSPORT_REFUSE);

    int fd = produce(transport_connect());
    TRANSPORT_AWAIT(transport_receive(fd) != 0,
                    "the client gets no response, and its connection stays open");
    transport_end(conform);
}

static void case_slow_broker(struct conform *conform)
{
    begin_with_request(conform, TRANSPORT_HOLD);
    for (unsigned i = 0; i < CLIENTS; i++) {
        conform_step("%u calls wait for the broker", i);
        clients[i] = produce(transport_connect());
    }

    for (unsigned i = CLIENTS; i-- > 0;) {
        respond(i, clients[i]);
    }
    transport_end(conform);
}

static void case_client_gone(struct conform *conform)
{
    begin_with_request(conform, TRANSPORT_HOLD);
    for (unsigned i = 0; i < CLIENTS; i++) {
        transport_close(produce(transport_connect()), i % 2 == 0);
    }

    atomic_store(&transport_broker.mode, TRANSPORT_RESPOND);
    for (unsigned i = 0; i < CLIENTS; i++) { /* these would reuse memory that was freed too early */
        clients[i] = connect_hostile(conform, 3);
    }

    await_accepted(conform);
    (void)usleep(QUIET_US);

    for (unsigned i = 0; i < CLIENTS; i++) {
        transport_respond(i);
        transport_close(clients[i], false);
    }

    await_accepted(conform);
    transport_end(conform);
}

/* ---- calls during a shutdown ---------------------------------------------------------------- */

static _Atomic bool has_drained;

static void note_drained(void)
{
    atomic_store(&has_drained, true);
}

static void *respond_in_drain(void *arg)
{
    const struct sti_host *host = arg;
    TRANSPORT_AWAIT(host->node_state(host->ctx) != STI_NODE_READY, "the node does not drain");
    (void)usleep(QUIET_US);
    respond(0, clients[0]);
    return NULL;
}

static void *respond_in_stop(void *arg)
{
    (void)arg;
    TRANSPORT_AWAIT(atomic_load(&has_drained), "drain does not return while a call is in flight");
    (void)usleep(QUIET_US);
    transport_respond(0);
    return NULL;
}

/* Stop the node with one call in flight, which `responder` completes on a thread of its own. */
static void stop_during_call(struct conform *conform, void *(*responder)(void *host))
{
    pthread_t thread;

    begin_with_request(conform, TRANSPORT_HOLD);
    clients[0] = produce(transport_connect());
    transport_broker.drained = note_drained;
    CONFORM_EQ(pthread_create(&thread, NULL, responder, (void *)(uintptr_t)conform->host), 0);
    conform_stop(conform);
    pthread_join(thread, NULL);
}

static void case_drain_finishes(struct conform *conform)
{
    stop_during_call(conform, respond_in_drain);
}

static void case_stop_waits(struct conform *conform)
{
    conform->stop_ms = conform->response_s * 1000 / STOP_PART;
    stop_during_call(conform, respond_in_stop);
}

static void expect_no_new_call(void)
{
    unsigned before = atomic_load(&transport_broker.produced);
    int fd = transport_try_connect();

    transport_send(clients[0], running->request, running->request_len);
    if (fd >= 0) {
        transport_send(fd, running->request, running->request_len);
    }

    (void)usleep(QUIET_US);
    CONFORM_EXPECT(atomic_load(&transport_broker.produced) == before,
                   "a request that was sent after drain has reached `produce`");
}

static void case_drain_refuses(struct conform *conform)
{
    begin_with_request(conform, TRANSPORT_RESPOND);
    clients[0] = transport_connect();
    await_accepted(conform);
    transport_broker.drained = expect_no_new_call;
    transport_end(conform);
}

/* ---- a replacement -------------------------------------------------------------------------- */

static void *respond_after_switch(void *arg)
{
    struct sti_binding now;
    const struct sti_host *host = arg;

    TRANSPORT_AWAIT(host->bind(host->ctx, STI_TRANSPORT_ID, CONFORM_SUBJECT, STI_TRANSPORT_MAJOR, 0,
                               &now, NULL) == STI_OK &&
                        now.generation > 1,
                    "the instance is not replaced");
    (void)usleep(4 * QUIET_US);
    respond(0, clients[0]);
    return NULL;
}

static void case_replaced(struct conform *conform)
{
    pthread_t thread;
    char address[128];

    conform_need_live();
    begin_with_request(conform, TRANSPORT_HOLD);
    (void)snprintf(address, sizeof address, "%s", conform_address(conform));
    clients[0] = produce(transport_connect());
    atomic_store(&transport_broker.mode, TRANSPORT_RESPOND);
    CONFORM_EQ(
        pthread_create(&thread, NULL, respond_after_switch, (void *)(uintptr_t)conform->host), 0);
    conform_replace(conform);
    pthread_join(thread, NULL);
    CONFORM_EXPECT(strcmp(address, conform_address(conform)) == 0,
                   "the successor listens on %s instead of %s", conform_address(conform), address);

    await_response(produce(transport_connect()));
    transport_end(conform);
}

/* ---- the suite ------------------------------------------------------------------------------ */

#define CASE(id, text)                                                                             \
    {                                                                                              \
        .name = #id, .promise = (text), .run = case_##id                                           \
    }

static const struct conform_case cases[] = {
    CASE(endpoint, "start opens the listener, announces it, and has an endpoint"),
    CASE(offers, "it starts on a node with auth, and `offers` returns STI_OFFERS_*"),
    CASE(port_taken, "a port that is taken fails the start with IN_USE, and is named"),
    CASE(restart, "a restart can use the same port at once"),
    CASE(released, "no descriptor and no thread is left after stop"),
    CASE(stop, "stop closes everything in time, also with silent and hostile clients"),
    CASE(malformed, "malformed messages affect only their senders, and leave nothing open"),
    CASE(request, "each call has a complete request, and the batch that was sent"),
    CASE(pieces, "a request may arrive in small pieces"),
    CASE(completions, "the broker may complete a call before it returns, or refuse it"),
    CASE(slow_broker, "other clients are served while calls wait for the broker"),
    CASE(client_gone, "a call stays valid until `done`, also if its client has gone"),
    CASE(drain_finishes, "a call in flight gets its response during drain"),
    CASE(drain_refuses, "no new request reaches the broker after drain"),
    CASE(stop_waits, "stop waits for the `done` of a call in flight"),
    CASE(replaced, "a successor gets the socket, and a call in flight gets its response"),
};
static const char *const cap_names[] = {NULL};

const struct conform_suite conform_transport_suite = {.name = "transport",
                                                      .iface = STI_TRANSPORT_ID,
                                                      .major = STI_TRANSPORT_MAJOR,
                                                      .minor_min = 0,
                                                      .cases = cases,
                                                      .case_count = countof(cases),
                                                      .cap_names = cap_names,
                                                      .broker = &transport_stand_in};
