/* test_net.c -- serves the protocol of frames.h on lib/net, to blocking sockets over loopback.
 *
 * A test never sleeps: it waits for bytes from the server, or for an event of the protocol.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <errno.h>
#include <gnutls/abstract.h>
#include <gnutls/gnutls.h>
#include <gnutls/x509.h>
#include <netinet/tcp.h>
#include <sched.h>
#include <signal.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>

#include "frames.h"
#include "lib/base/encoding.h"
#include "lib/net/net_internal.h"
#include "lib/tls/tls.h"
#include "test_host.h"

enum { FOREVER_MS = 3600000, CLIENTS_MAX = 8 };

struct client {
    int fd;
    gnutls_session_t tls; /* NULL: plain */
};

static uint8_t pattern[FRAMES_FILE_BYTES], response[FRAMES_FILE_BYTES];
static struct frames frames = {.pattern = pattern};
static struct test_host *th;
static struct net *net;
static int port;
static struct client clients[CLIENTS_MAX];
static size_t client_count;

/* ---- the server ------------------------------------------------------------------------------ */

static void serve(struct net_conf conf)
{
    conf.thread_name = "test";
    conf.loops = conf.loops > 0 ? conf.loops : 1;
    port = 0;

    for (int i = 0; i < FRAMES_EVENTS; i++) {
        assert_int_equal(sem_init(&frames.events[i], 0, 0), 0);
    }

    assert_int_equal(
        net_new(test_host_for(th, "net"), &conf, &frames_protocol, &frames, &net, NULL), STI_OK);
    assert_int_equal(net_listen(net, "127.0.0.1", &port, NULL), STI_OK);
}

static void await_event(enum frames_event event)
{
    assert_int_equal(sem_wait(&frames.events[event]), 0);
}

static struct net_stats stats(void)
{
    struct net_stats now;
    net_stats(net, &now);
    return now;
}

/* Close the clients, stop the server, and check that it has released everything. */
static int stop(void **state)
{
    (void)state;

    for (; client_count > 0; client_count--) {
        gnutls_deinit(clients[client_count - 1].tls);
        (void)close(clients[client_count - 1].fd);
    }

    if (net != NULL) {
        assert_int_equal(net_stop(net, FOREVER_MS, NULL), STI_OK);
        assert_int_equal(stats().connections, 0);
        assert_int_equal(stats().held_bytes, 0);
        net_free(net);
        net = NULL;
    }
    return 0;
}

/* ---- clients --------------------------------------------------------------------------------- */

/* Connect from the address 127.0.0.`from`. */
static struct client *connect_socket(uint32_t from)
{
    struct sockaddr_in at = {.sin_family = AF_INET, .sin_addr.s_addr = htonl(127u << 24 | from)};

    assert_true(client_count < CLIENTS_MAX);
    struct client *client = &clients[client_count++];
    *client = (struct client){.fd = socket(AF_INET, SOCK_STREAM, 0)};
    assert_int_equal(bind(client->fd, (struct sockaddr *)&at, sizeof at), 0);

    at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    at.sin_port = htons((uint16_t)port);
    assert_int_equal(connect(client->fd, (struct sockaddr *)&at, sizeof at), 0);
    return client;
}

static struct client *connect_from(uint32_t from)
{
    struct client *client = connect_socket(from);
    await_event(FRAMES_OPENED);
    return client;
}

static void send_request(const struct client *client, const void *data, size_t len)
{
    static uint8_t frame[4 + FRAMES_REQUEST_MAX];

    store_be32(frame, (uint32_t)len);
    memcpy(frame + 4, data, len);
    assert_int_equal(client->tls != NULL ? gnutls_record_send(client->tls, frame, 4 + len)
                                         : send(client->fd, frame, 4 + len, 0),
                     4 + len);
}

static void receive(const struct client *client, size_t len)
{
    for (size_t have = 0; have < len;) {
        ssize_t got = client->tls != NULL
                          ? gnutls_record_recv(client->tls, response + have, len - have)
                          : recv(client->fd, response + have, len - have, 0);
        assert_true(got > 0);
        have += (size_t)got;
    }
}

static void expect_bytes(const struct client *client, const void *data, size_t len)
{
    receive(client, 4);
    assert_int_equal(load_be32(response), len);
    receive(client, len);
    assert_int_equal(memcmp(response, data, len), 0);
}

static void expect_text(const struct client *client, const char *text)
{
    expect_bytes(client, text, strlen(text));
}

static void expect_echo(const struct client *client)
{
    send_request(client, "x", 1);
    expect_text(client, "x");
}

static void expect_closed(const struct client *client)
{
    assert_true(recv(client->fd, response, 1, 0) <= 0);
}

/* Send a request that the server holds until frames_release. */
static struct request *hold(const struct client *client, const void *data, size_t len)
{
    send_request(client, data, len);
    await_event(FRAMES_HELD);
    return frames.held;
}

/* ---- requests and responses ------------------------------------------------------------------ */

static void test_responses_keep_their_order(void **state)
{
    (void)state;

    serve((struct net_conf){.loops = 2});
    struct client *a = connect_from(1), *b = connect_from(1);
    struct request *held = hold(a, "held", 4);
    send_request(a, "second", 6);
    send_request(b, pattern, FRAMES_REQUEST_MAX);
    expect_bytes(b, pattern, FRAMES_REQUEST_MAX);
    assert_true(frames_release(held));
    expect_text(a, "held");
    expect_text(a, "second");
}

/* The loop falls asleep soon after its last event. */
static void release_as_guest(struct request *request)
{
    while (!frames_release_as_guest(request)) {
        (void)sched_yield();
    }
}

static void enter(struct net_conn *conn)
{
    while (!net_try_enter(conn)) {
        (void)sched_yield();
    }
}

static void test_a_guest_sends_before_it_returns(void **state)
{
    (void)state;
    serve((struct net_conf){0});
    struct client *client = connect_from(1);

    release_as_guest(hold(client, "held", 4));
    assert_int_equal(sem_trywait(&frames.events[FRAMES_IDLE]), 0);
    assert_null(net_current_loop);
    expect_text(client, "held");
    expect_echo(client);
}

static void test_the_loop_sends_what_a_guest_could_not(void **state)
{
    (void)state;
    serve((struct net_conf){0});
    struct client *client = connect_from(1);

    /* The responses behind the first one exceed the buffers of the socket. */
    struct request *first = hold(client, "h", 1);
    send_request(client, "f", 1);
    send_request(client, "f", 1);
    struct request *last = hold(client, "held", 4);

    release_as_guest(first);
    assert_false(frames_release_as_guest(last)); /* a guest must not add to waiting output */
    assert_true(frames_release(last));

    expect_text(client, "h");
    expect_bytes(client, pattern, FRAMES_FILE_BYTES);
    expect_bytes(client, pattern, FRAMES_FILE_BYTES);
    expect_text(client, "held");
}

static void test_the_loop_learns_of_the_timeouts_of_a_guest(void **state)
{
    (void)state;
    serve((struct net_conf){.idle_ms = 1});
    struct client *client = connect_from(1);
    struct request *held = hold(client, "held", 4);

    /* After its first check, the loop sleeps without a timeout. */
    struct net_conn *conn = frames.opened;
    for (bool checked = false; !checked; (void)sched_yield()) {
        enter(conn);
        checked = conn->loop->check_us == UINT64_MAX;
        net_leave(conn);
    }

    release_as_guest(held);
    expect_text(client, "held");
    expect_closed(client);
}

static void test_only_the_loop_closes_a_connection(void **state)
{
    (void)state;
    serve((struct net_conf){0});
    struct client *client = connect_from(1);
    struct net_conn *conn = frames.opened;

    net_conn_ref(conn);
    enter(conn);
    net_conn_drain(conn); /* `fill` then returns NET_FILL_LAST */
    net_leave(conn);

    expect_closed(client);
    await_event(FRAMES_CLOSED);
    assert_false(net_try_enter(conn));
    net_conn_unref(conn);
}

static void *echo_main(void *arg)
{
    const struct client *client = arg;
    uint8_t frame[] = {0, 0, 0, 1, 'x'};

    while (send(client->fd, frame, sizeof frame, MSG_NOSIGNAL) > 0 &&
           recv(client->fd, frame, sizeof frame, MSG_WAITALL) > 0) {
    }
    return NULL;
}

/* ThreadSanitizer checks that they never use the loop at the same time. */
static void test_guests_and_a_busy_loop_take_turns(void **state)
{
    pthread_t thread;
    (void)state;

    serve((struct net_conf){0});
    struct client *client = connect_from(1), *busy = connect_from(1);
    assert_int_equal(pthread_create(&thread, NULL, echo_main, busy), 0);

    for (int i = 0; i < 1000; i++) {
        struct request *held = hold(client, "held", 4);
        assert_true(frames_release_as_guest(held) || frames_release(held));
        expect_text(client, "held");
    }

    assert_int_equal(shutdown(busy->fd, SHUT_RDWR), 0);
    assert_int_equal(pthread_join(thread, NULL), 0);
}

static void test_invalid_input_closes_the_connection(void **state)
{
    (void)state;
    serve((struct net_conf){0});
    struct client *client = connect_from(1);
    send_request(client, "", 0);
    expect_closed(client);
}

static void test_pieces_of_memory_and_files(void **state)
{
    (void)state;

    serve((struct net_conf){0});
    struct client *client = connect_from(1);
    send_request(client, "f", 1);
    send_request(client, "after", 5);
    expect_bytes(client, pattern, FRAMES_FILE_BYTES);
    expect_text(client, "after");

    send_request(client, "f", 1); /* the connection closes with this response half sent */
    receive(client, 4);
}

/* ---- limits ---------------------------------------------------------------------------------- */

static void test_idle_connection_is_evicted(void **state)
{
    (void)state;

    serve((struct net_conf){.connections_max = 2});
    struct client *used = connect_from(1);
    expect_echo(used);

    await_event(FRAMES_IDLE);
    struct client *unused = connect_from(1), *third = connect_from(1);
    expect_closed(unused);

    struct request *held = hold(third, "h", 1);
    (void)connect_from(1);
    expect_closed(used);
    assert_int_equal(stats().evicted_total, 2);
    assert_true(frames_release(held));
    expect_text(third, "h");
}

static void test_busiest_address_is_evicted_first(void **state)
{
    (void)state;

    serve((struct net_conf){.connections_max = 4});
    struct client *user = connect_from(1), *idle = connect_from(2);
    expect_echo(idle);

    await_event(FRAMES_IDLE);
    struct request *held[] = {hold(connect_from(2), "h", 1), hold(connect_from(2), "h", 1),
                              hold(connect_from(2), "h", 1)};
    expect_closed(idle);
    expect_text(connect_from(2), "the node takes no more connections");
    expect_echo(user);

    for (size_t i = 0; i < 3; i++) {
        assert_true(frames_release(held[i]));
    }
}

static void test_greedy_user_is_evicted_before_a_login(void **state)
{
    (void)state;

    serve((struct net_conf){.connections_max = 6, .authenticates = true});
    struct request *held[5];

    for (uint32_t i = 0; i < 5; i++) {
        held[i] = hold(connect_from(1 + i), "hu", 2);
    }

    struct client *login = connect_from(1), *second = connect_from(1);
    expect_echo(login);
    expect_echo(second);
    assert_int_equal(stats().evicted_total, 1);

    for (size_t i = 0; i < 5; i++) {
        assert_true(frames_release(held[i]));
    }
}

static void test_unauthenticated_are_evicted_first_and_known_addresses_last(void **state)
{
    (void)state;

    serve((struct net_conf){.connections_max = 4, .authenticates = true});
    struct client *user = connect_from(1);
    assert_true(frames_release(hold(user, "hu", 2)));
    expect_text(user, "hu");

    struct client *login = connect_from(1), *unauthenticated[5];
    for (int i = 0; i < 5; i++) {
        unauthenticated[i] = connect_from((uint32_t)(2 + i));
        expect_echo(unauthenticated[i]);
    }

    expect_closed(unauthenticated[2]);
    expect_echo(user);
    expect_echo(login);
}

static void test_all_connections_are_busy(void **state)
{
    (void)state;

    serve((struct net_conf){.connections_max = 2});
    struct client *first = connect_from(1), *second = connect_from(1);
    struct request *held[2];
    held[0] = hold(first, "h", 1);
    held[1] = hold(second, "h", 1);

    struct client *same_address = connect_from(1);
    expect_text(same_address, "the node takes no more connections");
    expect_closed(same_address);
    assert_int_equal(stats().refused_total, 1);

    struct client *other_address = connect_from(2);
    expect_closed(first);
    expect_echo(other_address);
    assert_true(frames_release(held[0]) && frames_release(held[1]));
    expect_text(second, "h");
}

/* Connect as a user who has no request now. */
static struct client *connect_idle_user(void)
{
    struct client *user = connect_from(1);
    assert_true(frames_release(hold(user, "hv", 2)));
    expect_text(user, "hv");
    await_event(FRAMES_IDLE);
    return user;
}

/* Exceed the limit with one more connection, which must not cost `user` its own. */
static void check_user_stays(const struct client *user)
{
    (void)connect_from(9);
    expect_echo(user);
    assert_int_equal(stats().evicted_total, 1);
}

/* Authenticate the latest connection, as a handshake with a client certificate does. */
static void authenticate_latest(struct net_task *task)
{
    (void)task;
    net_unauthenticated_leave(frames.opened, 0);
    frames.opened = NULL;
}

static void test_many_unused_connections_are_not_spared(void **state)
{
    (void)state;

    serve((struct net_conf){.connections_max = 4, .authenticates = true});
    struct client *user = connect_idle_user();

    for (size_t i = 0; i < 3; i++) {
        (void)connect_from(1);

        static struct net_task task = {.run = authenticate_latest};
        assert_true(net_post(frames.opened, &task));
        while (atomic_load(&frames.opened) != NULL) {
            (void)sched_yield();
        }
    }
    check_user_stays(user);
}

static void test_the_fullest_loop_evicts(void **state)
{
    (void)state;
    serve((struct net_conf){.loops = 2, .connections_max = 4, .authenticates = true});
    struct request *held[3] = {hold(connect_from(2), "hu", 2)};
    struct client *user = connect_idle_user(); /* it stays alone on the second loop */

    /* As if the other client had opened connections on the second loop too, and closed them. */
    (void)atomic_fetch_add(&net->loops[1].assigned, 2);
    held[1] = hold(connect_from(2), "hu", 2);
    held[2] = hold(connect_from(2), "hu", 2);
    (void)atomic_fetch_sub(&net->loops[1].assigned, 2);

    check_user_stays(user);
    for (size_t i = 0; i < 3; i++) {
        assert_true(frames_release(held[i]));
    }
}

static void test_connections_per_address(void **state)
{
    (void)state;

    serve((struct net_conf){.connections_per_address_max = 1});
    (void)connect_from(1);
    expect_text(connect_from(1), "the node takes no more connections from this address");

    struct client *other = connect_from(2);
    expect_echo(other);
    assert_int_equal(stats().refused_address_total, 1);
}

static void test_timeouts(void **state)
{
    serve((struct net_conf){.stall_ms = 1});
    expect_closed(connect_from(1));
    assert_int_equal(stats().stalled_total, 1);

    (void)stop(state);
    serve((struct net_conf){.idle_ms = 1});
    struct client *client = connect_from(1);
    expect_echo(client);
    expect_closed(client);
    assert_int_equal(stats().stalled_total, 0);
}

/* ---- the memory budget ----------------------------------------------------------------------- */

static void test_request_waits_for_the_budget(void **state)
{
    static const uint8_t large[12000] = {'h'};
    (void)state;

    serve((struct net_conf){.loops = 2, .memory_bytes_max = 10000});
    struct client *a = connect_from(1), *b = connect_from(1), *c = connect_from(1);
    struct request *held = hold(a, large, sizeof large); /* the first request always fits */
    send_request(b, pattern, 8000);
    await_event(FRAMES_WAITING);
    send_request(c, pattern, 8000);
    await_event(FRAMES_WAITING);
    assert_int_equal(shutdown(c->fd, SHUT_WR), 0); /* a paused connection notices this */

    await_event(FRAMES_CLOSED);
    assert_int_equal(recv(b->fd, response, 1, MSG_DONTWAIT), -1);
    assert_true(frames_release(held));
    expect_bytes(a, large, sizeof large);
    expect_bytes(b, pattern, 8000);
}

static void test_connection_limit_holds_back_only_its_connection(void **state)
{
    static const uint8_t large[8000] = {'h'};
    (void)state;

    serve((struct net_conf){.connection_bytes_max = 10000});
    struct client *a = connect_from(1), *b = connect_from(1);
    struct request *held = hold(a, large, sizeof large);
    send_request(a, pattern, 8000);
    await_event(FRAMES_WAITING);
    send_request(b, pattern, 8000);
    expect_bytes(b, pattern, 8000);
    assert_true(frames_release(held));
    expect_bytes(a, large, sizeof large);
    expect_bytes(a, pattern, 8000);
}

static void test_share_holds_back_only_its_client(void **state)
{
    static const uint8_t large[12000] = {'h'};
    struct resource_pool pool;

    pool_init(&pool, &(struct pool_limits){.total = 100000, .per_client = 10000});
    frames.pool = &pool;
    serve((struct net_conf){0});
    struct client *a = connect_from(1), *also_a = connect_from(1), *b = connect_from(2);
    struct request *held = hold(a, large, sizeof large); /* the first request always fits */
    send_request(also_a, pattern, 8000);
    await_event(FRAMES_WAITING);

    struct client *third_a = connect_from(1);
    send_request(third_a, pattern, 7000);
    await_event(FRAMES_WAITING);
    send_request(b, pattern, 8000);
    expect_bytes(b, pattern, 8000);
    assert_int_equal(recv(also_a->fd, response, 1, MSG_DONTWAIT), -1);
    assert_true(frames_release(held));
    expect_bytes(a, large, sizeof large);
    expect_bytes(also_a, pattern, 8000);
    expect_bytes(third_a, pattern, 7000);

    (void)stop(state);
    frames.pool = NULL;
    pool_fini(&pool);
}

/* ---- TLS ------------------------------------------------------------------------------------- */

/* Put a PEM text into a file in memory. @return its descriptor */
static int pem_file(gnutls_datum_t pem, char path[32])
{
    int fd = memfd_create("pem", MFD_CLOEXEC);
    assert_int_equal(write(fd, pem.data, pem.size), pem.size);
    gnutls_free(pem.data);
    (void)snprintf(path, 32, "/dev/fd/%d", fd);
    return fd;
}

/* A listener that requires TLS, with a new self-signed certificate. */
static struct tls *tls_with_certificate(void)
{
    static char paths[2][32];
    static const struct tls_conf conf = {.mode = TLS_REQUIRE,
                                         .client_certificate = TLS_ACCEPT,
                                         .paths = {paths[0], paths[1], paths[0]}};
    gnutls_x509_privkey_t key;
    gnutls_x509_crt_t crt;
    gnutls_datum_t pem[2] = {0};
    struct tls *tls;

    assert_int_equal(gnutls_x509_privkey_init(&key), 0);
    assert_int_equal(gnutls_x509_crt_init(&crt), 0);
    assert_true(gnutls_x509_privkey_generate(key, GNUTLS_PK_ECDSA, 256, 0) == 0 &&
                gnutls_x509_crt_set_key(crt, key) == 0 &&
                gnutls_x509_crt_set_version(crt, 3) == 0 &&
                gnutls_x509_crt_set_serial(crt, "\1", 1) == 0 &&
                gnutls_x509_crt_set_dn(crt, "CN=test", NULL) == 0 &&
                gnutls_x509_crt_set_activation_time(crt, time(NULL) - 86400) == 0 &&
                gnutls_x509_crt_set_expiration_time(crt, time(NULL) + 86400) == 0 &&
                gnutls_x509_crt_sign2(crt, crt, key, GNUTLS_DIG_SHA256, 0) == 0 &&
                gnutls_x509_crt_export2(crt, GNUTLS_X509_FMT_PEM, &pem[0]) == 0 &&
                gnutls_x509_privkey_export2(key, GNUTLS_X509_FMT_PEM, &pem[1]) == 0);

    int fds[2] = {pem_file(pem[0], paths[0]), pem_file(pem[1], paths[1])};
    assert_int_equal(tls_new(test_host_for(th, "net"), &conf, TLS_PORT_GRPC, &tls, NULL), STI_OK);
    (void)close(fds[0]);
    (void)close(fds[1]);
    gnutls_x509_crt_deinit(crt);
    gnutls_x509_privkey_deinit(key);
    return tls;
}

/* @param credentials  out: the caller frees them after the session */
static struct client *connect_tls(gnutls_certificate_credentials_t *credentials)
{
    struct client *client = connect_socket(1);

    assert_true(gnutls_certificate_allocate_credentials(credentials) == 0 &&
                gnutls_init(&client->tls, GNUTLS_CLIENT) == 0 &&
                gnutls_set_default_priority(client->tls) == 0 &&
                gnutls_credentials_set(client->tls, GNUTLS_CRD_CERTIFICATE, *credentials) == 0);

    gnutls_transport_set_int(client->tls, client->fd);
    gnutls_handshake_set_timeout(client->tls, 0);
    assert_int_equal(gnutls_handshake(client->tls), 0);

    await_event(FRAMES_OPENED);
    return client;
}

static void test_tls(void **state)
{
    static const uint8_t large[8000] = {'h'};
    gnutls_certificate_credentials_t credentials;
    struct tls *tls = tls_with_certificate();
    serve((struct net_conf){.tls = tls, .memory_bytes_max = 10000});
    struct client *client = connect_tls(&credentials);
    send_request(client, "f", 1);
    expect_bytes(client, pattern, FRAMES_FILE_BYTES);

    /* The waiting request is already inside the TLS session, so epoll will not report it. */
    struct request *held = hold(client, large, sizeof large);
    send_request(client, pattern, 8000);
    await_event(FRAMES_WAITING);
    assert_true(frames_release(held));
    expect_bytes(client, large, sizeof large);
    expect_bytes(client, pattern, 8000);

    release_as_guest(hold(client, "held", 4));
    expect_text(client, "held");

    struct client *plain = connect_socket(1);
    send_request(plain, "x", 1);
    expect_text(plain, "TLS is required");
    expect_closed(plain);
    (void)stop(state);
    gnutls_certificate_free_credentials(credentials);
    tls_free(tls);
}

/* A page cache for frames.file. While `evicts` is set, it has only the range that was read last. */
static struct {
    atomic_bool evicts, hangs;
    _Atomic off_t from, to;
    atomic_uint loop_waits; /* reads from the disk by a loop */
    sem_t hung, resumed;
} disk;

ssize_t fake_preadv2(int fd, const struct iovec *iov, int count, off_t pos,
                     int flags) __asm__("__wrap_preadv64v2");
ssize_t fake_pread(int fd, void *data, size_t len, off_t pos) __asm__("__wrap_pread64");
ssize_t fake_sendfile(int to, int fd, off_t *pos, size_t len) __asm__("__wrap_sendfile64");
ssize_t real_sendfile(int to, int fd, off_t *pos, size_t len) __asm__("__real_sendfile64");

static bool is_cached(off_t pos, size_t len)
{
    return !disk.evicts || (pos >= disk.from && pos + (off_t)len <= disk.to);
}

static void disk_read(off_t pos, size_t len)
{
    if (net_current_loop != NULL) {
        disk.loop_waits += is_cached(pos, len) ? 0 : 1;
        return;
    }

    if (atomic_exchange(&disk.hangs, false)) {
        (void)sem_post(&disk.hung);
        (void)sem_wait(&disk.resumed);
    }
    disk.from = pos;
    disk.to = pos + (off_t)len;
}

ssize_t fake_preadv2(int fd, const struct iovec *iov, int count, off_t pos, int flags)
{
    if ((flags & RWF_NOWAIT) != 0 && !is_cached(pos, iov->iov_len)) {
        errno = EAGAIN;
        return -1;
    }

    disk_read(pos, iov->iov_len);
    return preadv(fd, iov, count, pos);
}

ssize_t fake_pread(int fd, void *data, size_t len, off_t pos)
{
    return fake_preadv2(fd, &(struct iovec){data, len}, 1, pos, 0);
}

ssize_t fake_sendfile(int to, int fd, off_t *pos, size_t len)
{
    disk_read(*pos, len);
    return real_sendfile(to, fd, pos, len);
}

static void check_evicted_response(const struct client *client)
{
    disk.loop_waits = 0;
    disk.evicts = true;
    send_request(client, "f", 1);
    expect_bytes(client, pattern, FRAMES_FILE_BYTES);

    disk.evicts = false;
    assert_int_equal(disk.loop_waits, 0);
}

static void test_the_executor_reads_evicted_pages(void **state)
{
    serve((struct net_conf){0});
    struct client *first = connect_from(1), *second = connect_from(1), *other = connect_from(1);
    check_evicted_response(first);

    assert_true(sem_init(&disk.hung, 0, 0) == 0 && sem_init(&disk.resumed, 0, 0) == 0);
    disk.evicts = disk.hangs = true;
    send_request(first, "f", 1);
    assert_int_equal(sem_wait(&disk.hung), 0);
    send_request(second, "f", 1);
    receive(second, 4);
    expect_echo(other);

    /* One connection closes during its load, and one while it waits for that. */
    assert_true(shutdown(first->fd, SHUT_WR) == 0 && shutdown(second->fd, SHUT_WR) == 0);
    await_event(FRAMES_CLOSED);
    await_event(FRAMES_CLOSED);
    assert_int_equal(sem_post(&disk.resumed), 0);
    check_evicted_response(other);
    (void)state;
}

static void test_the_executor_reads_evicted_pages_for_tls(void **state)
{
    gnutls_certificate_credentials_t credentials;
    struct tls *tls = tls_with_certificate();
    serve((struct net_conf){.tls = tls});
    check_evicted_response(connect_tls(&credentials));

    (void)stop(state);
    gnutls_certificate_free_credentials(credentials);
    tls_free(tls);
}

static void test_refused_connections_get_few_bytes_and_little_time(void **state)
{
    struct tls *tls = tls_with_certificate();

    frames.ignores_refusal = true;
    serve((struct net_conf){.tls = tls});
    struct client *slow = connect_socket(1), *flooding = connect_socket(1);
    assert_int_equal(send(slow->fd, "", 1, 0), 1);

    send_request(flooding, pattern, 9000);
    expect_closed(flooding); /* the request was not read, or it would be echoed */
    expect_closed(slow);

    (void)stop(state);
    frames.ignores_refusal = false;
    tls_free(tls);
}

/* A session of lib/tls and an unauthenticated connection, on a socket pair. One thread runs
 * both. */
struct duel {
    int fds[2];
    struct tls_session *session;
    gnutls_session_t unauthenticated;
    gnutls_certificate_credentials_t credentials;
};

static const char *const versions[] = {"NORMAL:-VERS-ALL:+VERS-TLS1.2",
                                       "NORMAL:-VERS-ALL:+VERS-TLS1.3"};
static gnutls_pcert_st forged[9]; /* the chain that the unauthenticated connection sends */
static unsigned forged_count;
static gnutls_privkey_t forger; /* signs, but matches no certificate */

static int forged_get(gnutls_session_t session, const gnutls_datum_t *names, int name_count,
                      const gnutls_pk_algorithm_t *kinds, int kind_count, gnutls_pcert_st **chain,
                      unsigned *count, gnutls_privkey_t *key)
{
    (void)session, (void)names, (void)name_count, (void)kinds, (void)kind_count;
    *chain = forged;
    *count = forged_count;
    *key = forger;
    return 0;
}

/* Append a certificate to `forged`. It has a DSA key if `exponent_len` is 0.
 * @param names  the number of alternative names: 0, or 100 to 600 */
static void forge(unsigned modulus_len, unsigned exponent_len, unsigned names)
{
    static uint8_t ones[2048];
    const gnutls_datum_t modulus = {ones, modulus_len}, exponent = {ones, exponent_len};
    gnutls_pubkey_t key, signer;
    gnutls_x509_crt_t crt, issuer;
    uint8_t list[4 + 3 * 600] = {0x30, 0x82, (uint8_t)(3 * names >> 8), (uint8_t)(3 * names)};

    memset(ones, 0xff, sizeof ones);
    for (size_t i = 0; i < names; i++) {
        memcpy(list + 4 + 3 * i, (uint8_t[]){0x82, 1, 'a'}, 3);
    }

    assert_int_equal(gnutls_pubkey_init(&key) | gnutls_pubkey_init(&signer), 0);
    assert_int_equal(gnutls_x509_crt_init(&crt) | gnutls_x509_crt_init(&issuer), 0);
    assert_int_equal(exponent_len > 0 ? gnutls_pubkey_import_rsa_raw(key, &modulus, &exponent)
                                      : gnutls_pubkey_import_dsa_raw(key, &modulus, &modulus,
                                                                     &modulus, &modulus),
                     0);
    assert_true(gnutls_x509_crt_set_pubkey(crt, key) == 0 &&
                gnutls_x509_crt_set_version(crt, 3) == 0 &&
                gnutls_x509_crt_set_serial(crt, "\1", 1) == 0 &&
                gnutls_x509_crt_set_dn(crt, "CN=forged", NULL) == 0 &&
                gnutls_x509_crt_set_activation_time(crt, 1) == 0 &&
                gnutls_x509_crt_set_expiration_time(crt, 2) == 0 &&
                (names == 0 || gnutls_x509_crt_set_extension_by_oid(crt, "2.5.29.17", list,
                                                                    4 + 3 * names, 0) == 0) &&
                gnutls_pubkey_import_privkey(signer, forger, 0, 0) == 0 &&
                gnutls_x509_crt_set_pubkey(issuer, signer) == 0 &&
                gnutls_x509_crt_set_dn(issuer, "CN=forger", NULL) == 0 &&
                gnutls_x509_crt_privkey_sign(crt, issuer, forger, GNUTLS_DIG_SHA256, 0) == 0 &&
                gnutls_pcert_import_x509(&forged[forged_count++], crt, 0) == 0);

    gnutls_x509_crt_deinit(crt);
    gnutls_x509_crt_deinit(issuer);
    gnutls_pubkey_deinit(key);
    gnutls_pubkey_deinit(signer);
}

/* Run the handshake. @return the last step of the session */
static enum tls_step duel_begin(struct duel *duel, struct tls *tls, const char *priority,
                                bool dialed)
{
    enum tls_step step = TLS_WANTS_READ;
    unsigned side = dialed ? GNUTLS_SERVER : GNUTLS_CLIENT;

    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, duel->fds), 0);
    duel->session = tls_session_new(tls, duel->fds[0], "unauthenticated", dialed);
    assert_int_equal(gnutls_certificate_allocate_credentials(&duel->credentials), 0);

    gnutls_certificate_set_retrieve_function2(duel->credentials, forged_get);
    assert_true(gnutls_init(&duel->unauthenticated, side | GNUTLS_NONBLOCK) == 0 &&
                gnutls_priority_set_direct(duel->unauthenticated, priority, NULL) == 0 &&
                gnutls_credentials_set(duel->unauthenticated, GNUTLS_CRD_CERTIFICATE,
                                       duel->credentials) == 0);

    gnutls_transport_set_int(duel->unauthenticated, duel->fds[1]);
    gnutls_handshake_set_timeout(duel->unauthenticated, 0);

    for (int i = 0, code = GNUTLS_E_AGAIN; i < 10; i++) {
        code = code == GNUTLS_E_AGAIN ? gnutls_handshake(duel->unauthenticated) : code;
        step = step == TLS_WANTS_READ ? tls_handshake(duel->session) : step;
    }
    return step;
}

static void duel_end(struct duel *duel, const char *error)
{
    if (strstr(tls_error(duel->session), error) == NULL) {
        fail_msg("expected \"%s\", got \"%s\"", error, tls_error(duel->session));
    }

    tls_session_free(duel->session);
    gnutls_deinit(duel->unauthenticated);
    gnutls_certificate_free_credentials(duel->credentials);
    (void)close(duel->fds[0]);
    (void)close(duel->fds[1]);
}

/* Send `forged` in both versions and directions, and empty it. */
static void expect_refusal(struct tls *tls, const char *error)
{
    for (int i = 0; i < 4; i++) {
        struct duel duel;
        assert_int_equal(duel_begin(&duel, tls, versions[i % 2], i >= 2), TLS_FAILED);
        duel_end(&duel, error != NULL ? error : i % 2 == 0 ? "not signed by a CA" : "TLS failed");
    }

    while (forged_count > 0) {
        gnutls_pcert_deinit(&forged[--forged_count]);
    }
}

/* The unauthenticated connection's signature is wrong, so each reason shows that no key was used
 * before it. */
static void test_tls_refuses_expensive_certificates(void **state)
{
    (void)state;
    struct tls *tls = tls_with_certificate();

    assert_int_equal(gnutls_privkey_init(&forger), 0);
    assert_int_equal(gnutls_privkey_generate(forger, GNUTLS_PK_RSA, 1280, 0), 0);
    forge(1024, 8, 600); /* within the limits */
    expect_refusal(tls, NULL);

    forge(1025, 3, 0);
    expect_refusal(tls, "over 8192 bits");
    forge(256, 9, 0);
    expect_refusal(tls, "over 64 bits");

    forge(256, 3, 0);
    forge(2048, 2048, 0);
    expect_refusal(tls, "over 8192 bits");

    forge(256, 3, 0);
    forge(256, 0, 0);
    expect_refusal(tls, "not RSA, ECDSA or EdDSA");

    forge(256, 3, 600);
    forge(256, 3, 600);
    expect_refusal(tls, "more than 1024 ASN.1 elements");

    while (forged_count < 9) {
        forge(256, 3, 0);
    }

    expect_refusal(tls, "chain of more than 8");
    gnutls_privkey_deinit(forger);
    forger = NULL;
    tls_free(tls);
}

static void test_tls_refuses_repeated_key_exchanges(void **state)
{
    (void)state;
    struct duel duel;
    const struct iovec iov = {response, 1};
    struct tls *tls = tls_with_certificate();
    assert_int_equal(duel_begin(&duel, tls, versions[0], false), TLS_DONE);
    assert_int_equal(gnutls_handshake(duel.unauthenticated), GNUTLS_E_AGAIN);
    assert_true(tls_read(duel.session, &iov, 1) < 0 && errno == EPROTO);
    duel_end(&duel, "Rehandshake");

    assert_int_equal(duel_begin(&duel, tls, versions[1], false), TLS_DONE);
    for (int i = 0; i < 100; i++) {
        assert_int_equal(gnutls_session_key_update(duel.unauthenticated, 0), 0);
    }
    for (int i = 0; i < 100; i++) {
        assert_int_equal(tls_read(duel.session, &iov, 1), -1);
    }
    duel_end(&duel, "Too many handshake packets");
    tls_free(tls);
}

/* ---- a loop that the test runs itself, on a virtual clock ------------------------------------ */

static uint64_t virtual_us = 1000000;

static uint64_t virtual_clock(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return virtual_us;
}

static struct net_loop *loop_begin(struct net_conf conf)
{
    static struct sti_host host;

    host = *test_host_for(th, "net");
    host.clock_us = virtual_clock;
    conf.loops = 1;
    assert_int_equal(net_new(&host, &conf, &frames_protocol, &frames, &net, NULL), STI_OK);

    net_current_loop = net->loops;
    return net->loops;
}

static void loop_end(void)
{
    atomic_store(&net->loops->stop_requested, STOP_ABORT);
    net_loop_pass(net->loops);
    net_current_loop = NULL;
    assert_int_equal(stats().connections, 0);

    net_free(net);
    net = NULL;
}

static struct net_conn *admit(int fd, uint64_t address)
{
    struct net_conn *conn = net_conn_new(net, fd);
    conn->address_hash = address;
    net_accept_admit(&conn->task);
    return conn;
}

static void test_handshakes_take_turns(void **state)
{
    enum { FLOOD = 6 };
    struct net_conn *conns[FLOOD + 1];
    struct tls *tls = tls_with_certificate();
    struct net_loop *loop = loop_begin((struct net_conf){.tls = tls});

    for (size_t i = 0; i <= FLOOD; i++) {
        int pair[2];
        assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
        clients[client_count++] = (struct client){.fd = pair[1]};
        conns[i] = admit(pair[0], i < FLOOD ? 1 : 2);
        assert_int_equal(write(pair[1], "", 1), 1); /* not TLS: one step opens the connection */
    }

    net_loop_pass(loop);
    assert_true(conns[0]->open && conns[FLOOD]->open && !conns[1]->open);
    loop_end();
    (void)stop(state);
    tls_free(tls);
}

static void test_few_connections_of_an_address_get_a_full_send_queue(void **state)
{
    (void)state;

    (void)loop_begin((struct net_conf){0});
    for (int i = 0; i <= 129; i++) {
        int bytes = -1, fd = socket(AF_INET, SOCK_STREAM | SOCK_NONBLOCK, 0);
        socklen_t len = sizeof bytes;
        (void)admit(fd, i <= 128 ? 1 : 2);
        assert_int_equal(getsockopt(fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &bytes, &len), 0);
        assert_int_equal(bytes, i == 128 ? 64 << 10 : 0);
        assert_int_equal(getsockopt(fd, SOL_SOCKET, SO_RCVBUF, &bytes, &len), 0);
        assert_int_equal(bytes == 200 << 10, i == 128); /* the kernel doubles the value */
    }
    loop_end();
}

enum { GATHER_US = 400 };

static struct net_conn *admit_client(uint64_t address)
{
    int pair[2];
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    clients[client_count++] = (struct client){.fd = pair[1]};
    return admit(pair[0], address);
}

/* Send requests, advance the clock, and run one pass. @return the number of responses */
static ssize_t exchange(struct net_conn *conn, int requests, uint64_t us)
{
    const struct client *client = &clients[conn->id - 1];
    for (int i = 0; i < requests; i++) {
        send_request(client, "a", 1);
    }

    virtual_us += us;
    net_schedule_flush(conn); /* so that the pass does not wait */
    net_loop_pass(conn->loop);
    ssize_t got = recv(client->fd, response, sizeof response, 0);
    return got < 0 ? 0 : got / 5;
}

static void test_a_stream_of_requests_is_read_at_intervals(void **state)
{
    (void)loop_begin((struct net_conf){.gather_us = GATHER_US});
    struct net_conn *stream = admit_client(1), *other = admit_client(1);
    assert_int_equal(exchange(stream, 2, GATHER_US + 1), 2); /* a backlog starts no pause */
    assert_int_equal(exchange(stream, 2, 0), 2);
    assert_int_equal(exchange(stream, 1, GATHER_US), 0); /* the first pause is extended */

    for (int i = 0; i < 3; i++) {
        assert_int_equal(exchange(other, 1, 0), 1);
    }

    assert_int_equal(exchange(stream, 1, GATHER_US / 4), 2);
    assert_int_equal(exchange(stream, 2, GATHER_US - 1), 0);
    assert_int_equal(exchange(stream, 0, 1), 2);
    assert_int_equal(exchange(stream, 0, GATHER_US), 0); /* the stream has ended */
    assert_int_equal(exchange(stream, 1, 0), 1);
    assert_int_equal(exchange(stream, 2, 0), 2); /* it is closed during a pause */

    loop_end();
    (void)stop(state);
}

static void test_a_client_that_waits_for_responses_is_rarely_paused(void **state)
{
    int pauses = 0;

    (void)loop_begin((struct net_conf){.gather_us = GATHER_US});
    struct net_conn *conn = admit_client(1);

    for (int i = 0; i < 100; i++) {
        if (exchange(conn, 2, 100) == 0) {
            assert_int_equal(exchange(conn, 0, GATHER_US), 0);
            assert_int_equal(exchange(conn, 0, GATHER_US), 2);
            pauses++;
        }
    }

    assert_int_equal(pauses, 3);
    loop_end();
    (void)stop(state);
}

/* ---- stop ------------------------------------------------------------------------------------ */

static void *stop_on_thread(void *rc)
{
    *(int *)rc = net_stop(net, FOREVER_MS, NULL);
    return NULL;
}

static void test_stop_lets_requests_finish(void **state)
{
    pthread_t thread;
    int rc = STI_E_TIMED_OUT;
    (void)state;

    serve((struct net_conf){.loops = 2});
    struct client *busy = connect_from(1), *idle = connect_from(1);
    struct request *held = hold(busy, "held", 4);
    assert_int_equal(pthread_create(&thread, NULL, stop_on_thread, &rc), 0);

    await_event(FRAMES_DRAINED);
    await_event(FRAMES_DRAINED);
    expect_closed(idle);
    assert_true(frames_release(held));
    expect_text(busy, "held");
    expect_closed(busy);
    assert_int_equal(pthread_join(thread, NULL), 0);
    assert_int_equal(rc, STI_OK);
}

static void test_request_outlives_the_loops(void **state)
{
    (void)state;

    serve((struct net_conf){0});
    struct client *client = connect_from(1);
    struct request *held = hold(client, "held", 4);
    (void)net_stop(net, 0, NULL); /* aborts the connection, but need not wait for the thread */
    expect_closed(client);
    assert_int_equal(net_stop(net, FOREVER_MS, NULL), STI_OK);
    assert_true(stats().held_bytes > 0);

    net_free(net);
    net = NULL;
    assert_false(frames_release(held));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(test_responses_keep_their_order, stop),
        cmocka_unit_test_teardown(test_a_guest_sends_before_it_returns, stop),
        cmocka_unit_test_teardown(test_the_loop_sends_what_a_guest_could_not, stop),
        cmocka_unit_test_teardown(test_the_loop_learns_of_the_timeouts_of_a_guest, stop),
        cmocka_unit_test_teardown(test_only_the_loop_closes_a_connection, stop),
        cmocka_unit_test_teardown(test_guests_and_a_busy_loop_take_turns, stop),
        cmocka_unit_test_teardown(test_invalid_input_closes_the_connection, stop),
        cmocka_unit_test_teardown(test_pieces_of_memory_and_files, stop),
        cmocka_unit_test_teardown(test_idle_connection_is_evicted, stop),
        cmocka_unit_test_teardown(test_busiest_address_is_evicted_first, stop),
        cmocka_unit_test_teardown(test_unauthenticated_are_evicted_first_and_known_addresses_last,
                                  stop),
        cmocka_unit_test_teardown(test_greedy_user_is_evicted_before_a_login, stop),
        cmocka_unit_test_teardown(test_many_unused_connections_are_not_spared, stop),
        cmocka_unit_test_teardown(test_the_fullest_loop_evicts, stop),
        cmocka_unit_test_teardown(test_all_connections_are_busy, stop),
        cmocka_unit_test_teardown(test_connections_per_address, stop),
        cmocka_unit_test_teardown(test_timeouts, stop),
        cmocka_unit_test_teardown(test_request_waits_for_the_budget, stop),
        cmocka_unit_test_teardown(test_connection_limit_holds_back_only_its_connection, stop),
        cmocka_unit_test_teardown(test_share_holds_back_only_its_client, stop),
        cmocka_unit_test_teardown(test_tls, stop),
        cmocka_unit_test_teardown(test_the_executor_reads_evicted_pages, stop),
        cmocka_unit_test_teardown(test_the_executor_reads_evicted_pages_for_tls, stop),
        cmocka_unit_test_teardown(test_refused_connections_get_few_bytes_and_little_time, stop),
        cmocka_unit_test(test_tls_refuses_expensive_certificates),
        cmocka_unit_test(test_tls_refuses_repeated_key_exchanges),
        cmocka_unit_test(test_handshakes_take_turns),
        cmocka_unit_test(test_few_connections_of_an_address_get_a_full_send_queue),
        cmocka_unit_test(test_a_stream_of_requests_is_read_at_intervals),
        cmocka_unit_test(test_a_client_that_waits_for_responses_is_rarely_paused),
        cmocka_unit_test_teardown(test_stop_lets_requests_finish, stop),
        cmocka_unit_test_teardown(test_request_outlives_the_loops, stop)};

    (void)signal(SIGPIPE, SIG_IGN);
    for (size_t i = 0; i < sizeof pattern; i++) {
        pattern[i] = (uint8_t)(i % 251);
    }

    frames.file = memfd_create("pattern", MFD_CLOEXEC);
    if (write(frames.file, pattern, sizeof pattern) != (ssize_t)sizeof pattern) {
        return 1;
    }

    th = test_host_new("/tmp", 1);
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    test_host_free(th);
    return failed;
}
