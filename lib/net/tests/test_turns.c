/* test_turns.c -- the steps of a long response, and charges. The test's thread runs the loop. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "frames.h"
#include "lib/net/net_internal.h"
#include "test_host.h"

enum { CLIENT = 1, OTHER = 2, NOW_US = 1000000, WORK_US = 5000 };

static uint8_t pattern[FRAMES_FILE_BYTES];
static struct frames frames = {.pattern = pattern};
static struct test_host *th;
static struct sti_host host;
static struct net *net;
static struct net_conn *conn;
static int pair[2];

static uint64_t frozen_clock(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return NOW_US;
}

static void pass(void)
{
    net_schedule_flush(conn); /* so that the pass does not wait */
    net_loop_pass(net->loops);
}

/* Open one connection, on a loop that has another client too. */
static int setup(void **state)
{
    const struct net_conf conf = {.loops = 1, .loop_share_percent = 50};
    (void)state;
    th = test_host_new("/tmp", 1);
    host = *test_host_for(th, "net");
    host.clock_us = frozen_clock;
    for (int i = 0; i < FRAMES_EVENTS; i++) {
        assert_int_equal(sem_init(&frames.events[i], 0, 0), 0);
    }
    frames.file = memfd_create("pattern", MFD_CLOEXEC);
    assert_int_equal(ftruncate(frames.file, sizeof pattern), 0);
    assert_int_equal(net_new(&host, &conf, &frames_protocol, &frames, &net, NULL), STI_OK);
    net_current_loop = net->loops;
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pair), 0);
    conn = net_conn_new(net, pair[0]);
    conn->address_hash = CLIENT;
    net_accept_admit(&conn->task);
    (void)net_fair_is_shared(&net->loops->fair, OTHER, NOW_US);
    pass();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    atomic_store(&net->loops->stop_requested, STOP_ABORT);
    net_loop_pass(net->loops);
    net_current_loop = NULL;
    net_free(net);
    (void)close(pair[1]);
    (void)close(frames.file);
    test_host_free(th);
    return 0;
}

static void test_a_long_response_is_sent_in_steps(void **state)
{
    static uint8_t response[FRAMES_FILE_BYTES];
    const int socket_bytes = 1 << 20; /* the kernel grants room for more than one step */
    (void)state;
    assert_int_equal(setsockopt(pair[0], SOL_SOCKET, SO_SNDBUF, &socket_bytes, sizeof(int)), 0);
    assert_int_equal(write(pair[1], "\0\0\0\1f", 5), 5);
    for (size_t have = 0; have < 4 + FRAMES_FILE_BYTES;) {
        net_loop_pass(net->loops);
        ssize_t got = read(pair[1], response, sizeof response);
        assert_in_range(got, 1, 2 * TLS_WRITE_MAX);
        have += (size_t)got;
    }
}

static void test_another_thread_charges_a_client(void **state)
{
    struct net_fairness *fair = &net->loops->fair;
    (void)state;
    net_current_loop = NULL;
    net_conn_charge(conn, WORK_US);
    net_current_loop = net->loops;
    net_fair_charge(fair, OTHER, NOW_US, NOW_US);
    assert_int_equal(net_fair_ready_us(fair, CLIENT, NOW_US, NOW_US), NOW_US);
    pass();
    assert_int_equal(net_fair_ready_us(fair, CLIENT, NOW_US, NOW_US), NOW_US + WORK_US);
}

static void test_a_burst_of_refusals_holds_a_client_briefly(void **state)
{
    struct net_fairness *fair = &net->loops->fair;
    (void)state;
    for (int i = 0; i < 2000; i++) {
        net_conn_charge_refusals(conn, 1);
        pass();
    }
    net_fair_charge(fair, OTHER, NOW_US, NOW_US);
    assert_true(net_fair_ready_us(fair, CLIENT, NOW_US, NOW_US) > NOW_US);
    const uint64_t later_us = NOW_US + 50000;
    net_fair_charge(fair, OTHER, later_us, later_us);
    assert_int_equal(net_fair_ready_us(fair, CLIENT, later_us, later_us), later_us);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_a_long_response_is_sent_in_steps, setup, teardown),
        cmocka_unit_test_setup_teardown(test_another_thread_charges_a_client, setup, teardown),
        cmocka_unit_test_setup_teardown(test_a_burst_of_refusals_holds_a_client_briefly, setup,
                                        teardown)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
