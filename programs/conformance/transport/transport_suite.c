/* transport_suite.c -- the suite of streamit.transport: the rules that hold for every protocol. */
#include "transport_suite.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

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

static struct cfm *running;
static int clients[HOSTILE];

static void begin(struct cfm *cfm)
{
    running = cfm;
    tra_broker_reset(false);
    tra_begin(cfm);
}

static void begin_with_request(struct cfm *cfm, enum tra_mode mode)
{
    if (cfm->request == NULL) {
        cfm_skip("needs --request FILE");
    }
    begin(cfm);
    atomic_store(&tra_broker.mode, mode);
}

static const struct sti_transport *vtable(const struct cfm *cfm)
{
    return (const struct sti_transport *)(const void *)cfm->subject.vtable;
}

/* Let the next start use the port of the last one. */
static void keep_port(struct cfm *cfm)
{
    static char text[32];
    static const char *const sets[] = {text, NULL};
    (void)snprintf(text, sizeof text, "port=%d", tra_port());
    cfm->sets = sets;
}

/* Send the request, and wait until it has reached the broker. @return `fd` */
static int produce(int fd)
{
    unsigned before = atomic_load(&tra_broker.produced);
    tra_send(fd, running->request, running->request_len);
    TRA_AWAIT(atomic_load(&tra_broker.produced) > before, "the request does not reach `produce`");
    return fd;
}

static void await_response(int fd)
{
    ssize_t len;
    TRA_AWAIT((len = tra_receive(fd)) != 0, "the client gets no response");
    CFM_EXPECT(len > 0, "the connection was closed without a response");
}

/* Answer a held call, and wait for the response. Bytes that arrive earlier do not count. */
static void answer(unsigned index, int fd)
{
    CFM_EXPECT(tra_receive(fd) >= 0, "a connection was closed while its call was in flight");
    tra_answer(index);
    await_response(fd);
}

/* Connect a client that sends nothing, a part of the request, a damaged one, or random bytes. */
static int connect_hostile(struct cfm *cfm, unsigned kind)
{
    int fd = tra_connect();
    bool is_random = cfm->request == NULL || kind % 4 == 3;
    size_t len = is_random ? 1 + cfm_below(cfm, GARBAGE_MAX) : cfm->request_len;
    uint8_t *bytes = malloc(len);
    CFM_CHECK(bytes != NULL);
    for (size_t i = 0; i < len; i++) {
        bool is_damaged = is_random || (kind % 4 == 2 && cfm_below(cfm, (uint32_t)len) < 2);
        bytes[i] = is_damaged ? (uint8_t)cfm_below(cfm, 256) : cfm->request[i];
    }
    if (kind % 4 != 0) {
        tra_send(fd, bytes, kind % 4 == 1 ? cfm_below(cfm, (uint32_t)len) : len);
    }
    free(bytes);
    return fd;
}

/* Wait until the transport has got to the clients so far, as far as that can be seen. */
static void await_accepted(struct cfm *cfm)
{
    if (cfm->request == NULL || !tra_is_stream()) {
        (void)usleep(QUIET_US); /* a full UDP socket would drop the request */
    }
    if (cfm->request != NULL) {
        int fd = produce(tra_connect());
        await_response(fd);
        tra_close(fd, false);
    }
}

/* ---- the lifecycle -------------------------------------------------------------------------- */

static void case_endpoint(struct cfm *cfm)
{
    struct sti_endpoint endpoint = {.struct_size = sizeof endpoint};
    struct sti_err err = {0};
    begin(cfm);
    (void)tra_connect();
    int rc = vtable(cfm)->endpoint(cfm->subject.self, &endpoint, &err);
    CFM_STATUS(cfm_answered("endpoint", rc, &err), STI_OK);
    CFM_CHECK(endpoint.host != NULL && endpoint.port > 0 && endpoint.port <= UINT16_MAX);
    CFM_EXPECT(tra_broker.listener_calls == 1, "start has called the broker's `listener` %u times",
               tra_broker.listener_calls);
    CFM_EXPECT((endpoint.host[0] == '\0' || strcmp(tra_broker.host, endpoint.host) == 0) &&
                   tra_broker.port == endpoint.port,
               "the broker has got %s:%d, but the endpoint is %s:%d", tra_broker.host,
               tra_broker.port, endpoint.host, endpoint.port);
    tra_end(cfm);
}

/* Expect a start to fail, and to leave no descriptor behind. */
static void expect_failed_start(struct cfm *cfm, int status)
{
    int before = tra_count(DESCRIPTORS);
    CFM_STATUS(cfm_try_start(cfm), status);
    TRA_AWAIT(tra_count(DESCRIPTORS) <= before, "a failed start has left descriptors open");
}

static void case_offer(struct cfm *cfm)
{
    tra_broker_reset(true);
    tra_begin(cfm);
    CFM_EXPECT(tra_broker.offer_calls == 1, "start has called the broker's `offer` %u times",
               tra_broker.offer_calls);
    CFM_EQ(vtable(cfm)->offers(cfm->subject.self), tra_broker.offers);
    tra_end(cfm);
    cfm_step("the broker refuses the offer");
    tra_broker_reset(true);
    tra_broker.offer_status = STI_E_CONFIG;
    expect_failed_start(cfm, STI_E_CONFIG);
}

static void case_port_taken(struct cfm *cfm)
{
    char port[16];
    begin(cfm);
    tra_end(cfm);
    tra_take_port();
    keep_port(cfm);
    tra_broker_reset(false);
    expect_failed_start(cfm, STI_E_IN_USE);
    (void)snprintf(port, sizeof port, "%d", tra_port());
    CFM_EXPECT(strstr(cfm->start_err.msg, port) != NULL, "the message does not name the port");
}

/* The transport closes its connections first, so their port is still in use for the kernel. */
static void case_restart(struct cfm *cfm)
{
    for (int i = 0; i < 2; i++) {
        begin(cfm);
        (void)tra_connect();
        await_accepted(cfm);
        keep_port(cfm);
        tra_end(cfm);
    }
}

/* A library may keep descriptors and threads from its first use, so the first run does not count. */
static void case_released(struct cfm *cfm)
{
    int descriptors = 0, threads = 0;
    for (unsigned run = 0; run <= 2 * cfm->rounds; run++) {
        begin(cfm);
        for (unsigned i = 0; i < CLIENTS; i++) {
            clients[i] = connect_hostile(cfm, i);
        }
        await_accepted(cfm);
        for (unsigned i = 0; i < CLIENTS; i++) {
            tra_close(clients[i], i % 3 == 0);
        }
        tra_end(cfm);
        descriptors = run == 0 ? tra_count(DESCRIPTORS) : descriptors;
        threads = run == 0 ? tra_count(THREADS) : threads;
    }
    TRA_AWAIT(tra_count(DESCRIPTORS) <= descriptors, "each run leaves descriptors open");
    TRA_AWAIT(tra_count(THREADS) <= threads, "each run leaves threads running");
}

static void expect_all_closed(void)
{
    CFM_EXPECT(!tra_is_listening(), "stop has returned, but the port is still open");
    for (unsigned i = 0; i < HOSTILE && tra_is_stream(); i++) {
        TRA_AWAIT(tra_receive(clients[i]) < 0, "stop has returned, but a connection is still open");
    }
}

static void case_stop(struct cfm *cfm)
{
    cfm->stop_ms = cfm->answer_s * 1000 / STOP_PART;
    begin(cfm);
    for (unsigned i = 0; i < HOSTILE; i++) {
        clients[i] = connect_hostile(cfm, i);
    }
    await_accepted(cfm);
    for (unsigned i = 0; i < HOSTILE && cfm->request != NULL; i += 8) {
        (void)produce(clients[i]); /* it was silent so far, and never reads */
    }
    tra_broker.stopped = expect_all_closed;
    tra_end(cfm);
}

/* ---- clients -------------------------------------------------------------------------------- */

static void case_malformed(struct cfm *cfm)
{
    begin(cfm);
    int bystander = tra_connect();
    await_accepted(cfm);
    int descriptors = tra_count(DESCRIPTORS);
    for (unsigned round = 0; round < 4 * cfm->rounds; round++) {
        for (unsigned i = 0; i < HOSTILE; i++) {
            clients[i] = connect_hostile(cfm, i);
        }
        await_accepted(cfm);
        for (unsigned i = 0; i < HOSTILE; i++) {
            tra_close(clients[i], cfm_one_in(cfm, 2));
        }
        if (round == 0 && cfm->request != NULL) { /* before it counts as idle */
            await_response(produce(bystander));
        }
    }
    TRA_AWAIT(tra_count(DESCRIPTORS) <= descriptors,
              "descriptors stay open after their clients have gone");
    await_accepted(cfm);
    CFM_EXPECT(tra_is_listening(), "malformed messages have closed the listener");
    tra_close(bystander, false);
    tra_end(cfm);
}

static void case_request(struct cfm *cfm)
{
    begin_with_request(cfm, TRA_HOLD);
    for (unsigned i = 0; i < 2; i++) {
        char port[16];
        struct sti_batch_header header;
        struct sti_err err = {0};
        clients[i] = produce(tra_connect());
        const struct sti_produce *call = tra_broker.held[i];
        const char *colon = strrchr(call->request->peer, ':');
        (void)snprintf(port, sizeof port, ":%d", tra_port_of(clients[i]));
        CFM_EXPECT(colon != NULL && strcmp(colon, port) == 0,
                   "`peer` is \"%s\", but the client has port %s", call->request->peer, port + 1);
        CFM_CHECK(call->row_count >= 1 && call->rows[0]->topic != NULL);
        int rc = sti_batch_check(call->rows[0]->slices, call->rows[0]->slice_count,
                                 STI_CHECK_CRC | STI_CHECK_PRODUCER, UINT64_MAX, &header, &err);
        CFM_EXPECT(rc == STI_OK, "the row does not have one valid batch: %s", err.msg);
    }
    CFM_EXPECT(tra_broker.held[0]->request->connection != tra_broker.held[1]->request->connection,
               "two clients have the same `connection`");
    answer(0, clients[0]);
    answer(1, clients[1]);
    tra_end(cfm);
}

static void case_pieces(struct cfm *cfm)
{
    begin_with_request(cfm, TRA_HOLD);
    if (!tra_is_stream()) {
        cfm_skip("only for TCP");
    }
    int fd = tra_connect();
    for (size_t sent = 0, len; sent < cfm->request_len; sent += len) {
        len = 1 + cfm_below(cfm, 1 + (uint32_t)(cfm->request_len - sent - 1) / 32);
        tra_send(fd, cfm->request + sent, len);
        (void)usleep(200);
    }
    TRA_AWAIT(atomic_load(&tra_broker.held_count) > 0, "the request does not reach `produce`");
    (void)produce(tra_connect());
    const struct sti_produce_row *cut = tra_broker.held[0]->rows[0];
    const struct sti_produce_row *whole = tra_broker.held[1]->rows[0];
    CFM_CHECK(strcmp(cut->topic, whole->topic) == 0);
    CFM_EQ(sti_slices_len(cut->slices, cut->slice_count),
           sti_slices_len(whole->slices, whole->slice_count));
    answer(0, fd);
    tra_answer(1);
    tra_end(cfm);
}

static void case_completions(struct cfm *cfm)
{
    begin_with_request(cfm, TRA_ANSWER);
    cfm_step("`done` runs before produce returns");
    await_response(produce(tra_connect()));
    cfm_step("produce returns an error");
    atomic_store(&tra_broker.mode, TRA_REFUSE);
    int fd = produce(tra_connect());
    TRA_AWAIT(tra_receive(fd) != 0, "the client gets no response, and its connection stays open");
    tra_end(cfm);
}

static void case_slow_broker(struct cfm *cfm)
{
    begin_with_request(cfm, TRA_HOLD);
    for (unsigned i = 0; i < CLIENTS; i++) {
        cfm_step("%u calls wait for the broker", i);
        clients[i] = produce(tra_connect());
    }
    for (unsigned i = CLIENTS; i-- > 0;) {
        answer(i, clients[i]);
    }
    tra_end(cfm);
}

static void case_client_gone(struct cfm *cfm)
{
    begin_with_request(cfm, TRA_HOLD);
    for (unsigned i = 0; i < CLIENTS; i++) {
        tra_close(produce(tra_connect()), i % 2 == 0);
    }
    atomic_store(&tra_broker.mode, TRA_ANSWER);
    for (unsigned i = 0; i < CLIENTS; i++) { /* these would reuse memory that was freed too early */
        clients[i] = connect_hostile(cfm, 3);
    }
    await_accepted(cfm);
    (void)usleep(QUIET_US);
    for (unsigned i = 0; i < CLIENTS; i++) {
        tra_answer(i);
        tra_close(clients[i], false);
    }
    await_accepted(cfm);
    tra_end(cfm);
}

/* ---- calls during a shutdown ---------------------------------------------------------------- */

static _Atomic bool has_drained;

static void note_drained(void)
{
    atomic_store(&has_drained, true);
}

static void *answer_in_drain(void *arg)
{
    const struct sti_host *host = arg;
    TRA_AWAIT(host->node_state(host->ctx) != STI_NODE_READY, "the node does not drain");
    (void)usleep(QUIET_US);
    answer(0, clients[0]);
    return NULL;
}

static void *answer_in_stop(void *arg)
{
    (void)arg;
    TRA_AWAIT(atomic_load(&has_drained), "drain does not return while a call is in flight");
    (void)usleep(QUIET_US);
    tra_answer(0);
    return NULL;
}

/* Stop the node with one call in flight, which `answerer` completes on a thread of its own. */
static void stop_during_call(struct cfm *cfm, void *(*answerer)(void *host))
{
    pthread_t thread;
    begin_with_request(cfm, TRA_HOLD);
    clients[0] = produce(tra_connect());
    tra_broker.drained = note_drained;
    CFM_EQ(pthread_create(&thread, NULL, answerer, (void *)(uintptr_t)cfm->host), 0);
    cfm_stop(cfm);
    pthread_join(thread, NULL);
}

static void case_drain_finishes(struct cfm *cfm)
{
    stop_during_call(cfm, answer_in_drain);
}

static void case_stop_waits(struct cfm *cfm)
{
    cfm->stop_ms = cfm->answer_s * 1000 / STOP_PART;
    stop_during_call(cfm, answer_in_stop);
}

static void expect_no_new_call(void)
{
    unsigned before = atomic_load(&tra_broker.produced);
    int fd = tra_try_connect();
    tra_send(clients[0], running->request, running->request_len);
    if (fd >= 0) {
        tra_send(fd, running->request, running->request_len);
    }
    (void)usleep(QUIET_US);
    CFM_EXPECT(atomic_load(&tra_broker.produced) == before,
               "a request that was sent after drain has reached `produce`");
}

static void case_drain_refuses(struct cfm *cfm)
{
    begin_with_request(cfm, TRA_ANSWER);
    clients[0] = tra_connect();
    await_accepted(cfm);
    tra_broker.drained = expect_no_new_call;
    tra_end(cfm);
}

/* ---- a replacement -------------------------------------------------------------------------- */

static void *answer_after_switch(void *arg)
{
    struct sti_binding now;
    const struct sti_host *host = arg;
    TRA_AWAIT(host->bind(host->ctx, STI_TRANSPORT_ID, CFM_SUBJECT, STI_TRANSPORT_MAJOR, 0, &now,
                         NULL) == STI_OK &&
                  now.generation > 1,
              "the instance is not replaced");
    (void)usleep(4 * QUIET_US);
    answer(0, clients[0]);
    return NULL;
}

static void case_replaced(struct cfm *cfm)
{
    pthread_t thread;
    char address[128];
    cfm_need_live();
    begin_with_request(cfm, TRA_HOLD);
    (void)snprintf(address, sizeof address, "%s", cfm_address(cfm));
    clients[0] = produce(tra_connect());
    atomic_store(&tra_broker.mode, TRA_ANSWER);
    CFM_EQ(pthread_create(&thread, NULL, answer_after_switch, (void *)(uintptr_t)cfm->host), 0);
    cfm_replace(cfm);
    pthread_join(thread, NULL);
    CFM_EXPECT(strcmp(address, cfm_address(cfm)) == 0, "the successor listens on %s instead of %s",
               cfm_address(cfm), address);
    await_response(produce(tra_connect()));
    tra_end(cfm);
}

/* ---- the suite ------------------------------------------------------------------------------ */

#define CASE(id, text)                                                                             \
    {                                                                                              \
        .name = #id, .promise = (text), .run = case_##id                                           \
    }

static const struct cfm_case cases[] = {
    CASE(endpoint, "start opens the listener, announces it, and registers its endpoint"),
    CASE(offer, "start calls `offer` on a node with auth, and fails if that fails"),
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

const struct cfm_suite cfm_transport_suite = {.name = "transport",
                                              .iface = STI_TRANSPORT_ID,
                                              .major = STI_TRANSPORT_MAJOR,
                                              .minor_min = 0,
                                              .cases = cases,
                                              .case_count = sizeof cases / sizeof cases[0],
                                              .cap_names = cap_names,
                                              .broker = &tra_stand_in};
