/* test_resolver.c -- dials a host name whose lookups end only when the test says so. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <arpa/inet.h>
#include <cmocka.h>
#include <netdb.h>
#include <sched.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>

#include "frames.h"
#include "lib/net/net_internal.h"
#include "test_host.h"

enum { FOREVER_MS = 3600000 };

static struct frames frames;
static struct test_host *th;
static struct net *net;
static int port;

static sem_t may_respond; /* posted once for each lookup that may end */
static atomic_int lookups, lookup_error;

int fake_lookup(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **out) __asm__("__wrap_getaddrinfo");
int real_lookup(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **out) __asm__("__real_getaddrinfo");

int fake_lookup(const char *name, const char *service, const struct addrinfo *hints,
                struct addrinfo **out)
{
    if ((hints->ai_flags & AI_NUMERICHOST) != 0 || strcmp(name, "node.test") != 0) {
        return real_lookup(name, service, hints, out);
    }

    lookups++;
    (void)sem_wait(&may_respond);
    return lookup_error != 0 ? lookup_error : real_lookup("127.0.0.1", service, hints, out);
}

static void respond(int error)
{
    lookup_error = error;
    assert_int_equal(sem_post(&may_respond), 0);
}

static int setup(void **state)
{
    const struct net_conf conf = {.thread_name = "test", .loops = 1};
    (void)state;
    port = 0;
    lookups = 0;
    for (int i = 0; i < FRAMES_EVENTS; i++) {
        assert_int_equal(sem_init(&frames.events[i], 0, 0), 0);
    }

    assert_int_equal(
        net_new(test_host_for(th, "net"), &conf, &frames_protocol, &frames, &net, NULL), STI_OK);
    return net_listen(net, "127.0.0.1", &port, NULL);
}

/* Stop while one lookup hangs, and then let it end. */
static void expect_stop_during_lookup(void)
{
    assert_int_equal(net_stop(net, FOREVER_MS, NULL), STI_OK);

    respond(EAI_AGAIN);
    while (atomic_load(&net->refs) > 1) {
        (void)sched_yield();
    }
    net_free(net);
}

/* @return a reference */
static struct net_conn *dial(uint32_t timeout_ms)
{
    char address[32];
    struct net_conn *conn;

    (void)snprintf(address, sizeof address, "node.test:%d", port);
    assert_int_equal(net_dial_new(net, address, timeout_ms, false, &conn, NULL), STI_OK);
    net_conn_ref(conn);
    assert_true(net_dial_start(conn));
    return conn;
}

static void expect_connection(void)
{
    net_conn_unref(dial(FOREVER_MS));
    for (int side = 0; side < 2; side++) {
        assert_int_equal(sem_wait(&frames.events[FRAMES_OPENED]), 0);
    }
}

static void expect_failure(uint32_t timeout_ms, const char *error)
{
    struct net_conn *conn = dial(timeout_ms);
    assert_int_equal(sem_wait(&frames.events[FRAMES_CLOSED]), 0);
    assert_non_null(strstr(conn->error, error));
    net_conn_unref(conn);
}

static void test_a_hung_lookup_is_shared_and_delays_nothing(void **state)
{
    const struct sti_host *host = test_host_for(th, "net");
    static struct sti_strand strand;
    (void)state;
    for (int i = 0; i < 3; i++) {
        expect_failure(1, "within 1 ms");
    }

    host->strand_init(host->ctx, &strand);
    test_host_settle(th, &strand); /* needs the only thread of the executor */
    expect_stop_during_lookup();
    assert_int_equal(lookups, 1);
}

static void test_a_known_address_works_without_name_servers(void **state)
{
    (void)state;
    respond(0);
    expect_connection();

    expect_connection();
    expect_stop_during_lookup();
}

/* Wait until no lookup runs. The test and each open connection have one reference. */
static void await_lookups(unsigned connections)
{
    while (atomic_load(&net->refs) > 1 + connections) {
        (void)sched_yield();
    }
}

static void test_only_a_deleted_name_loses_its_address(void **state)
{
    (void)state;
    respond(EAI_NONAME);
    expect_failure(FOREVER_MS, gai_strerror(EAI_NONAME));
    respond(0);
    expect_connection();

    respond(EAI_AGAIN);
    expect_connection();
    await_lookups(4);

    expect_connection();
    respond(EAI_NONAME);
    await_lookups(6);
    expect_failure(1, "no response from the name servers");
    expect_stop_during_lookup();
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(test_a_hung_lookup_is_shared_and_delays_nothing, setup),
        cmocka_unit_test_setup(test_a_known_address_works_without_name_servers, setup),
        cmocka_unit_test_setup(test_only_a_deleted_name_loses_its_address, setup)};
    (void)signal(SIGPIPE, SIG_IGN);
    (void)sem_init(&may_respond, 0, 0);

    th = test_host_new("/tmp", 1);
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    test_host_free(th);
    return failed;
}
