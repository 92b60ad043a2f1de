/* test_turns.c -- limits and measured time of a loop, which the test's thread runs. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <sys/epoll.h>
#include <sys/mman.h>
#include <sys/socket.h>
#include <unistd.h>

#include "frames.h"
#include "lib/base/poison.h"
#include "lib/net/arena.h"
#include "lib/net/net_internal.h"
#include "streamit/broker.h"
#include "test_host.h"

enum { CLIENT = 1, OTHER = 2, NOW_US = 1000000, MANY = 100 };

static uint8_t pattern[FRAMES_FILE_BYTES];
static struct frames frames = {.pattern = pattern};
static struct test_host *th;
static struct sti_host host;
static struct net *net;
static struct net_conn *conn;
static int pair[2];
static uint64_t clock_us, clock_step_us;

static uint64_t frozen_clock(void *ctx, int clock_id)
{
    (void)ctx;
    (void)clock_id;
    return clock_us += clock_step_us;
}

static void pass(void)
{
    net_schedule_flush(conn); /* so that the pass does not wait */
    net_loop_pass(net->loops);
}

/* Open a connection. @param fds  out: its socket, and that of the peer */
static struct net_conn *admit_from(uint64_t address, int fds[2])
{
    assert_int_equal(socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, fds), 0);
    struct net_conn *opened = net_conn_new(net, fds[0]);
    net_conn_set_loop(opened, net->loops); /* the loop that this thread runs */
    opened->address_hash = address;
    net_accept_admit(&opened->task);
    return opened;
}

static struct net_conn *admit(int fds[2])
{
    return admit_from(CLIENT, fds);
}

static size_t length_of(const struct list *list)
{
    size_t count = 0;
    for (struct list_node *node = list_first(list); node != NULL; node = list_next(list, node)) {
        count++;
    }
    return count;
}

/* Open one connection.
 * @param state  points to the number of loops, or to NULL for one. Only the first loop runs. */
static int setup(void **state)
{
    const unsigned *loops = *state;
    const struct net_conf conf = {.loops = loops == NULL ? 1 : *loops};

    th = test_host_new("/tmp", 1);
    host = *test_host_for(th, "net");
    host.clock_us = frozen_clock;
    clock_us = NOW_US;

    for (int i = 0; i < FRAMES_EVENTS; i++) {
        assert_int_equal(sem_init(&frames.events[i], 0, 0), 0);
    }

    frames.file = memfd_create("pattern", MFD_CLOEXEC);
    assert_int_equal(ftruncate(frames.file, sizeof pattern), 0);
    assert_int_equal(net_new(&host, &conf, &frames_protocol, &frames, &net, NULL), STI_OK);

    net_current_loop = net->loops;
    conn = admit(pair);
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

static void test_a_full_address_keeps_few_refused_connections(void **state)
{
    int fds[MANY][2];
    (void)state;

    net->conf.connections_per_address_max = 1;
    frames.ignores_refusal = true; /* as if they waited for a TLS handshake */

    for (int i = 0; i < MANY; i++) {
        (void)admit(fds[i]);
    }

    assert_int_equal(atomic_load(&net->connections), 1 + 64);
    frames.ignores_refusal = false;

    for (int i = 0; i < MANY; i++) {
        (void)close(fds[i][1]);
    }
}

/* Let a refused connection precede each other one. */
static void check_admitted(size_t max)
{
    enum { PAIRS = 12 };
    int fds[2 * PAIRS][2];
    net->conf.connections_per_address_max = 1;
    frames.ignores_refusal = true;

    for (size_t i = 0; i < PAIRS; i++) {
        size_t admitted = 0;
        (void)admit(fds[2 * i]);
        (void)admit_from(1000 + i, fds[2 * i + 1]);

        LIST_FOR_EACH (open, &net->loops->conns, struct net_conn, loop_node) {
            if (open->refusal == NULL) {
                net_unauthenticated_leave(open, 0);
                net_conn_set_busy(open);
                admitted++;
            }
        }
        assert_in_range(admitted, 2, max);
    }

    frames.ignores_refusal = false;
    for (int i = 0; i < 2 * PAIRS; i++) {
        (void)close(fds[i][1]);
    }
}

static void test_a_refused_connection_frees_no_place(void **state)
{
    (void)state;
    net->conf.connections_max = 4;
    check_admitted(4);
}

static void test_refused_connections_do_not_raise_the_limit_of_all_listeners(void **state)
{
    (void)state;

    net->conf.descriptors.limit = 1600; /* 1,200 for connections, 100 for segments */
    net->conf.descriptors.connections =
        host.metric(host.ctx, STI_METRIC_GAUGE, "streamit_connections", NULL, "All.");
    net->conf.all_connections_max = 4;
    sti_metric_add(net->conf.descriptors.connections, 1); /* that of setup */
    check_admitted(4);
}

enum { CROWD = 300 }; /* one search can evict two of them */
static int crowd[CROWD + 32][2];
static size_t crowd_count;

/* Open busy connections of a user, or unauthenticated connections if `user` is 0. */
static void crowd_add(size_t count, uint64_t user)
{
    net->conf.authenticates = true;
    for (size_t i = 0; i < count; i++) {
        struct net_conn *opened = admit_from(1000 + crowd_count, crowd[crowd_count]);
        crowd_count++;
        if (user != 0) {
            net_conn_set_client(opened, user);
            net_conn_set_busy(opened);
        }
    }
}

static void crowd_close(void)
{
    while (crowd_count > 0) {
        (void)close(crowd[--crowd_count][1]);
    }
}

static void test_slow_searches_evict_several_connections(void **state)
{
    (void)state;

    net->conf.connections_max = 1 + CROWD;
    crowd_add(CROWD + 1, OTHER);
    assert_int_equal(atomic_load(&net->evicted), 1);

    atomic_store(&net->searches_paid_us, clock_us + 40000);
    for (int i = 0; i < 2; i++) {
        crowd_add(1, OTHER);
        assert_int_equal(atomic_load(&net->evicted), 3);
    }

    assert_false(conn->closed);
    crowd_close();
}

static void test_slow_searches_pause_the_listener(void **state)
{
    (void)state;

    net->conf.connections_max = 1 + CROWD;
    crowd_add(CROWD, OTHER);
    clock_step_us = 20000;
    crowd_add(1, OTHER);
    clock_step_us = 0;
    net_accept(net->loops);
    assert_true(net->loops->accept_paused);

    clock_us = atomic_load(&net->searches_paid_us);
    pass();
    net_accept(net->loops);
    assert_false(net->loops->accept_paused);

    crowd_close();
}

static void test_a_long_pass_is_no_debt_of_searches(void **state)
{
    (void)state;

    pass();
    clock_us += 100000;
    atomic_store(&net->searches_paid_us, clock_us + 1000);
    net_accept(net->loops);
    assert_false(net->loops->accept_paused);
}

/* Let all listeners have CROWD connections, of which the others hold `elsewhere`. */
static void share_limit(uint64_t elsewhere)
{
    net->conf.connections_max = net->conf.all_connections_max = CROWD;
    net->conf.descriptors.limit = 1600; /* 1,200 for connections, 100 for segments */
    net->conf.descriptors.connections =
        host.metric(host.ctx, STI_METRIC_GAUGE, "streamit_connections", NULL, "All.");
    sti_metric_add(net->conf.descriptors.connections, 1 + elsewhere); /* 1: that of setup */
}

static void test_a_small_listener_leaves_evictions_to_the_large_one(void **state)
{
    enum { OWN = 10 };
    (void)state;
    share_limit(CROWD - OWN);
    crowd_add(OWN - 1 + CROWD / 16, OTHER);
    assert_int_equal(atomic_load(&net->evicted), 0);

    crowd_add(1, OTHER); /* the other listener has made no room */
    assert_int_equal(atomic_load(&net->evicted), 1);
    crowd_close();
}

static void test_descriptors_that_segments_have_borrowed_count_as_connections(void **state)
{
    enum { OWN = 10 };
    static struct sti_metric segments;
    (void)state;
    share_limit(0);
    sti_metric_set(&segments, 100 + 1200 - OWN);
    net->conf.descriptors.segments = &segments;
    crowd_add(OWN - 1 + CROWD / 16, OTHER);
    assert_int_equal(atomic_load(&net->evicted), 0);

    crowd_add(1, OTHER);
    assert_int_equal(atomic_load(&net->evicted), 1);
    crowd_close();
}

static void check_room_is_made(uint64_t user)
{
    enum { ELSEWHERE = 10 };
    share_limit(0);
    net_unauthenticated_leave(conn, 0);
    crowd_add(CROWD - 1, user);
    sti_metric_add(net->conf.descriptors.connections, ELSEWHERE);
    clock_us += 50000;
    pass();
    assert_int_equal(atomic_load(&net->evicted), ELSEWHERE);
    assert_false(conn->closed);
    crowd_close();
}

static void test_unauthenticated_make_room_for_another_listener(void **state)
{
    (void)state;
    check_room_is_made(0);
}

static void test_a_greedy_user_makes_room_for_another_listener(void **state)
{
    (void)state;
    check_room_is_made(OTHER);
}

static void test_an_address_with_most_connections_evicts_none_on_other_loops(void **state)
{
    int fds[4][2];
    (void)state;

    net->conf.connections_max = 4;
    for (int i = 0; i < 4; i++) {
        LIST_FOR_EACH (open, &net->loops->conns, struct net_conn, loop_node) {
            net_unauthenticated_leave(open, 0);
            net_conn_set_busy(open);
        }
        (void)admit(fds[i]);
    }

    assert_int_equal(atomic_load(&net->refused), 1);
    assert_int_equal(atomic_load(&net->loops[1].signals), 0);

    for (int i = 0; i < 4; i++) {
        (void)close(fds[i][1]);
    }
}

/* The account has room for a small buffer, but not for those that wait. */
static void test_waiting_buffers_cost_no_memory_and_little_time(void **state)
{
    enum { LEN = 900 << 10 };
    static struct net_waiter waiters[MANY];
    const size_t page = (size_t)sysconf(_SC_PAGESIZE);
    struct net_buffer *buffers[MANY];
    struct resource_pool counted;
    (void)state;
    pool_init(&counted, &(struct pool_limits){.per_client = LEN});

    struct pool_account *account = pool_open(&counted, "eve");
    struct net_buffer *used = net_buffer_new(conn, account, LEN, 0);
    memset(used->data, 1, LEN);
    net_buffer_free(used);

    for (int i = 0; i < MANY; i++) {
        buffers[i] = net_buffer_new(conn, account, i == 0 ? 1 : LEN, 0);
        assert_int_equal(net_buffer_fund(buffers[i], &waiters[i], NULL), i == 0);
    }

    assert_ptr_equal(buffers[1], used);
    assert_int_equal(used->data[page], 0);
    assert_int_equal(used->data[LEN - 1], 0);

    pass();
    assert_int_equal(length_of(&net->loops->waiters), 32);

    for (int i = 0; i < MANY; i++) {
        net_waiter_cancel(&waiters[i]);
        net_buffer_free(buffers[i]);
    }

    pool_close(account);
    pool_fini(&counted);
}

static void test_a_reset_closes_a_connection_that_is_no_longer_read(void **state)
{
    int fds[2];
    (void)state;
    struct net_conn *refused = admit(fds);

    refused->lacks_tls = true;
    refused->refused_bytes = 8192;
    pass();
    (void)close(fds[1]);
    pass();
    assert_int_equal(atomic_load(&net->connections), 1);
}

static void test_unused_sizes_cannot_fill_the_pool(void **state)
{
    enum { LEN = 900 << 10, POOL_BYTES = 64 << 20 };
    (void)state;
    net_buffer_free(net_buffer_new(conn, NULL, POOL_BYTES - LEN, 0));
    assert_int_equal(atomic_load(&net->pool.bytes), POOL_BYTES);

    struct net_buffer *buffer = net_buffer_new(conn, NULL, LEN, 0);
    buffer->data[0] = 1;
    net_buffer_free(buffer);
    net_buffer_free(net_buffer_new(conn, NULL, POOL_BYTES - LEN, 0));
    buffer = net_buffer_new(conn, NULL, LEN, 0);
    assert_int_equal(buffer->data[0], 1);
    net_buffer_free(buffer);
}

/* A child process has a copy of every socket from its start until it closes them. */
static void test_a_closed_connection_has_no_event_although_its_socket_has_a_copy(void **state)
{
    struct epoll_event event;
    int fds[2];
    (void)state;

    net_conn_close(admit(fds));
    int copy = dup(fds[0]);
    pass();
    assert_int_equal(atomic_load(&net->connections), 1);

    (void)close(fds[1]);
    assert_int_equal(epoll_wait(net->loops->epoll_fd, &event, 1, 0), 0);
    (void)close(copy);
}

#if POISON_ENABLED
/* Exactly the `len` bytes at `at` may be used. */
static void assert_handed_out(uint8_t *at, size_t len)
{
    assert_null(__asan_region_is_poisoned(at, len));
    assert_true(__asan_address_is_poisoned(at + len));
}

static void test_the_sanitizer_sees_into_an_arena(void **state)
{
    enum { COUNT = 6 };
    static const size_t lens[COUNT] = {5, 16, 32, 900, 100000, 1};
    struct net_arena arena = {0};
    uint8_t *at[COUNT];
    (void)state;

    for (size_t i = 0; i < COUNT; i++) {
        at[i] = net_arena_alloc_raw(&arena, lens[i]);
    }

    for (size_t i = 0; i < COUNT; i++) {
        assert_handed_out(at[i], lens[i]);
    }
    net_arena_fini(&arena);
}

static void test_the_sanitizer_sees_into_the_pool(void **state)
{
    uint8_t *data = NULL;
    (void)state;

    for (size_t len = 100003; len > 100000; len--) {
        struct net_buffer *buffer = net_buffer_new(conn, NULL, len, 0);
        assert_true(data == NULL || data == buffer->data);
        data = buffer->data;
        assert_handed_out(data, len);
        net_buffer_free(buffer);
        assert_true(__asan_address_is_poisoned(data));
        assert_true(__asan_address_is_poisoned(&buffer->shared));
    }

    net_pool_trim(&net->pool, 0, true);
    assert_false(__asan_address_is_poisoned(data)); /* the next mapping may get this address */
}
#endif

static bool has_quota;
static uint64_t charged_us;
static uint32_t throttle_ms;

static bool limits_time(void *self)
{
    (void)self;
    return has_quota;
}

static uint32_t charge_time(void *self, const struct sti_request *request, uint64_t time_us)
{
    (void)self;
    assert_string_equal(request->principal, "User:eve");
    assert_string_equal(request->client_id, "app");
    charged_us += time_us;
    return throttle_ms;
}

static void set_quota(uint32_t ms)
{
    static const struct sti_broker broker = {
        .iface.struct_size = sizeof broker, .limits_time = limits_time, .charge_time = charge_time};
    static const struct sti_binding binding = {.vtable = &broker.iface};

    net->conf.broker = &binding;
    has_quota = true;
    charged_us = 0;
    throttle_ms = ms;
    pass();
    net_conn_set_requester(conn,
                           &(struct sti_request){.principal = "User:eve", .client_id = "app"});
}

static void work(struct net_task *task)
{
    (void)task;
    clock_us += 700;
}

static void test_time_is_measured_only_for_a_quota(void **state)
{
    struct net_task task = {.run = work};
    (void)state;

    set_quota(0);
    for (int i = 0; i < 2; i++, has_quota = false) {
        assert_true(net_post(conn, &task));
        pass();
        assert_int_equal(charged_us, 700);
    }
}

static bool is_answered(void)
{
    uint8_t response[16];
    assert_int_equal(write(pair[1], "\0\0\0\1e", 5), 5);
    pass();
    return read(pair[1], response, sizeof response) > 0;
}

static void test_a_client_far_over_its_time_is_muted_for_a_second(void **state)
{
    (void)state;

    set_quota(1000);
    assert_true(is_answered());
    throttle_ms = 5000;
    assert_true(is_answered());

    clock_us += 900000;
    assert_false(is_answered());
    clock_us += 100000;
    pass();
    assert_true(is_answered());
    assert_false(is_answered());
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

static void test_connections_spread_evenly(void **state)
{
    struct net_conn *opened[8];
    unsigned all[2] = {0}, busy[2] = {0};
    (void)state;

    /* Short connections between the long ones must not send those to the same loop. */
    for (size_t i = 0; i < 7; i++) {
        opened[i] = net_conn_new(net, -1);
        all[opened[i]->loop_index]++;
        for (int k = 0; k < 3; k++) {
            net_conn_unref(net_conn_new(net, -1));
        }
    }
    assert_int_equal(all[0] + 1, all[1]); /* the first loop also has `conn` */
    for (size_t i = 0; i < 7; i++) {
        net_conn_unref(opened[i]);
    }

    /* Each client has an idle connection and a busy one. */
    for (size_t i = 0; i < 8; i++) {
        opened[i] = net_conn_new(net, -1);
        busy[opened[i]->loop_index] += (unsigned)i % 2;
    }
    assert_int_equal(busy[0], busy[1]);
    for (size_t i = 0; i < 8; i++) {
        net_conn_unref(opened[i]);
    }
}

static int saturation_level;

static void record_health(void *ctx, const char *condition, int level, const char *detail)
{
    (void)ctx;
    (void)detail;
    assert_string_equal(condition, "thread_saturated");
    saturation_level = level;
}

static void use_cpu(struct net_loop *loop, uint64_t percent)
{
    loop->now_us = loop->cpu.at_us + NET_CPU_PERIOD_US;
    net_cpu_update(loop, loop->cpu.cpu_us + NET_CPU_PERIOD_US * percent / 100);
    assert_int_equal(gauge_value(loop->cpu.gauge), percent);
}

static void test_saturation_is_reported_while_any_loop_has_it(void **state)
{
    (void)state;
    host.health = record_health;
    net_cpu_init(&net->loops[0]);
    net_cpu_init(&net->loops[1]);

    use_cpu(&net->loops[0], 80);
    assert_int_equal(saturation_level, STI_HEALTH_OK);

    use_cpu(&net->loops[0], 95);
    use_cpu(&net->loops[1], 100);
    use_cpu(&net->loops[0], 0);
    assert_int_equal(saturation_level, STI_HEALTH_ADVICE);

    net_cpu_fini(&net->loops[1]);
    assert_int_equal(saturation_level, STI_HEALTH_OK);
}

int main(void)
{
    static unsigned two_loops = 2;
    const struct CMUnitTest tests[] = {
        TEST(test_time_is_measured_only_for_a_quota),
        TEST(test_a_client_far_over_its_time_is_muted_for_a_second),
        TEST(test_a_full_address_keeps_few_refused_connections),
        TEST(test_a_refused_connection_frees_no_place),
        TEST(test_refused_connections_do_not_raise_the_limit_of_all_listeners),
        TEST(test_slow_searches_evict_several_connections),
        TEST(test_slow_searches_pause_the_listener),
        TEST(test_a_long_pass_is_no_debt_of_searches),
        TEST(test_a_small_listener_leaves_evictions_to_the_large_one),
        TEST(test_descriptors_that_segments_have_borrowed_count_as_connections),
        TEST(test_unauthenticated_make_room_for_another_listener),
        TEST(test_a_greedy_user_makes_room_for_another_listener),
        cmocka_unit_test_prestate_setup_teardown(
            test_an_address_with_most_connections_evicts_none_on_other_loops, setup, teardown,
            &two_loops),
        cmocka_unit_test_prestate_setup_teardown(test_connections_spread_evenly, setup, teardown,
                                                 &two_loops),
        cmocka_unit_test_prestate_setup_teardown(test_saturation_is_reported_while_any_loop_has_it,
                                                 setup, teardown, &two_loops),
        TEST(test_waiting_buffers_cost_no_memory_and_little_time),
        TEST(test_a_reset_closes_a_connection_that_is_no_longer_read),
        TEST(test_a_closed_connection_has_no_event_although_its_socket_has_a_copy),
#if POISON_ENABLED
        TEST(test_the_sanitizer_sees_into_an_arena),
        TEST(test_the_sanitizer_sees_into_the_pool),
#endif
        TEST(test_unused_sizes_cannot_fill_the_pool)
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
