/* test_limits.c -- malicious and slow clients are limited, and other clients are still served. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include <cmocka.h>

#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/wait.h>

#include "raw_client.h"
#include "service.h"

enum { WAIT_MS = 60000 };

static void end(struct service *s)
{
    assert_true(all_calls_close(s));
    assert_true(reaches(&s->owners, 0));
    service_stop(s);
}

static struct h2_stats stats(struct service *s)
{
    struct h2_stats now;
    h2_stats(s->h2, &now);
    return now;
}

/* A call of another client is answered. */
static bool served(int port)
{
    struct raw_frame frame;
    int fd = raw_open(port);
    bool ok = fd >= 0 && raw_call(fd, 1, "/t/echo", false) &&
              raw_message(fd, 1, "hello", 5, 5, true) &&
              raw_until(fd, &frame, RAW_DATA, 1, WAIT_MS) && frame.len == 10 &&
              memcmp(frame.payload, "\0\0\0\0\5hello", 10) == 0;

    (void)close(fd);
    return ok;
}

static void pause_ms(int ms)
{
    (void)nanosleep(&(struct timespec){.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000L}, NULL);
}

/* Like served(), but retries: the node counts a closed connection until it notices the close. */
static bool served_soon(int port)
{
    for (int i = 0; i < WAIT_MS / 20; i++) {
        if (served(port)) {
            return true;
        }
        pause_ms(20);
    }
    return false;
}

/* ---- floods ---------------------------------------------------------------------------------- */

static void test_resets(void **state)
{
    struct service s;
    struct h2_conf conf;
    unsigned sent = 0;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);

    int fd = raw_open(s.port);
    while (sent < 50000 && raw_call(fd, 2 * sent + 1, "/t/hang", false) &&
           raw_frame(fd, RAW_RST, 0, 2 * sent + 1, "\0\0\0\10", 4)) {
        sent++;
    }

    assert_true(sent < 50000);
    (void)close(fd);
    assert_int_equal(stats(&s).abuse_total, 1);
    assert_true(served(s.port));

    end(&s);
}

/* gRPC's C core sends this when a call is cancelled before it has left: the connection goes on. */
static void test_reset_of_no_call(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    assert_true(raw_frame(fd, RAW_RST, 0, 3, "\0\0\0\10", 4));
    assert_true(raw_call(fd, 5, "/t/echo", false) && raw_message(fd, 5, "hello", 5, 5, true));
    assert_true(raw_until(fd, &frame, RAW_DATA, 5, WAIT_MS));

    (void)close(fd);
    assert_int_equal(stats(&s).abuse_total, 0);
    end(&s);
}

/* As test_resets, but the client makes the node reset its calls: DATA behind the end of a request.
 */
static void test_resets_by_us(void **state)
{
    struct service s;
    struct h2_conf conf;
    unsigned sent = 0;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);

    int fd = raw_open(s.port);
    while (sent < 50000 && raw_call(fd, 2 * sent + 1, "/t/hang", true) &&
           raw_message(fd, 2 * sent + 1, "x", 1, 1, false)) {
        sent++;
    }

    assert_true(sent < 50000);
    (void)close(fd);
    assert_int_equal(stats(&s).abuse_total, 1);
    assert_true(served(s.port));

    end(&s);
}

/* Calls beyond calls_per_connection_max are reset, but this client has filled its socket and reads
 * nothing: what the node would tell it must not pile up. */
static void test_resets_unread(void **state)
{
    enum { CALLS = 200000 };
    const struct timeval patience = {.tv_usec = 100000};
    const int small = 1 << 16;
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    uint32_t sent = 0;
    (void)state;
    service_defaults(&conf);
    conf.calls_per_connection_max = 1;
    service_start(&s, &conf);

    int fd = raw_connect(s.port);
    assert_true(raw_send(fd, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24));
    assert_true(raw_frame(fd, RAW_SETTINGS, 0, 0, "\0\4\177\377\377\377", 6));
    assert_true(raw_frame(fd, RAW_WINDOW, 0, 0, "\177\376\377\377", 4));
    assert_true(raw_call(fd, 1, "/t/flood", false) && raw_message(fd, 1, "x", 1, 1, false));
    assert_true(raw_until(fd, &frame, RAW_DATA, 1, WAIT_MS));

    pause_ms(200);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_SNDBUF, &small, sizeof small), 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience), 0);

    while (sent < CALLS && raw_call(fd, 2 * sent + 3, "/t/hang", false)) {
        sent++;
    }

    assert_true(sent < CALLS);
    assert_true(served(s.port));
    (void)close(fd);
    end(&s);
}

/* Of a burst of calls that are refused, few exist at one time, and all get their status. */
static void test_refusals_do_not_pile_up(void **state)
{
    enum { CALLS = 900 };
    static uint8_t burst[CALLS * 128];
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    size_t len = 0;
    (void)state;

    for (uint32_t stream = 1; stream < 2 * CALLS; stream += 2) {
        uint8_t *header = burst + len;
        header[2] = (uint8_t)raw_request(header + 9, "/t/fail");
        header[3] = RAW_HEADERS;
        header[4] = RAW_END_HEADERS;
        header[7] = (uint8_t)(stream >> 8);
        header[8] = (uint8_t)stream;
        len += 9u + header[2];
    }

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    assert_true(raw_send(fd, burst, len));

    for (uint32_t stream = 1; stream < 2 * CALLS; stream += 2) {
        assert_true(raw_until(fd, &frame, RAW_HEADERS, stream, WAIT_MS));
    }

    assert_in_range(atomic_load(&s.open_most), 1, 64);
    (void)close(fd);
    end(&s);
}

/* While the window is closed, each such frame would visit all calls of the connection. */
static void test_window_update_of_zero(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    assert_true(raw_frame(fd, RAW_WINDOW, 0, 0, "\0\0\0\0", 4));
    assert_true(raw_until(fd, &frame, RAW_GOAWAY, 0, WAIT_MS));
    assert_memory_equal(frame.payload + 4, "\0\0\0\1", 4); /* PROTOCOL_ERROR */

    (void)close(fd);
    end(&s);
}

/* Open a connection, and send the first `len` bytes of a header that is longer. */
static int open_in_header(int port, size_t len)
{
    static const uint8_t block[1 << 14] = {0, 1, 'a', 0x7f, 0xff, 0xff, 0x02};
    static const uint8_t more[1 << 14];
    int fd = raw_open(port);

    assert_true(raw_frame(fd, RAW_HEADERS, 0, 1, block, sizeof block));
    assert_true(raw_frame(fd, RAW_CONTINUATION, 0, 1, more, len - sizeof block));
    return fd;
}

static void test_backlogs_have_a_bound(void **state)
{
    struct service s;
    struct h2_conf conf;
    (void)state;

    service_defaults(&conf);
    conf.backlog_bytes_max = 1;
    service_start(&s, &conf);
    int small = open_in_header(s.port, 1 << 14), large = open_in_header(s.port, 1 << 15);
    assert_true(raw_closed(large, WAIT_MS));
    assert_true(served(s.port));
    assert_int_equal(stats(&s).net.stalled_total, 1);

    (void)close(small);
    (void)close(large);
    end(&s);
}

static void test_header_too_long(void **state)
{
    struct service s;
    struct h2_conf conf;
    uint8_t block[16384];
    unsigned sent = 0;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    memset(block, 'a', sizeof block);
    memcpy(block, "\0\3x-a\177\201\200\200\200\7", 11); /* a value of 2 GB */
    assert_true(raw_frame(fd, RAW_HEADERS, 0, 1, block, sizeof block));

    memset(block, 'a', sizeof block);
    while (sent < 1000 && raw_frame(fd, RAW_CONTINUATION, 0, 1, block, sizeof block)) {
        sent++;
    }

    assert_true(sent < 1000);
    (void)close(fd);
    assert_true(served(s.port));

    end(&s);
}

/* Too many for a call, but no flood: only the call is refused. */
static void test_headers_too_large(void **state)
{
    struct service s;
    struct h2_conf conf;
    uint8_t block[40000];
    char value[1001];
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    memset(value, 'v', 1000);
    value[1000] = '\0';

    size_t len = raw_request(block, "/t/echo");
    for (int i = 0; i < 20; i++) {
        len += raw_header(block + len, "x-many", value);
    }

    assert_true(raw_frame(fd, RAW_HEADERS, 0, 1, block, 10000));
    assert_true(raw_frame(fd, RAW_CONTINUATION, RAW_END_HEADERS, 1, block + 10000, len - 10000));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 1, WAIT_MS));
    assert_int_equal(frame.flags & RAW_END_STREAM, RAW_END_STREAM);
    assert_true(raw_call(fd, 3, "/t/echo", false) && raw_message(fd, 3, "x", 1, 1, true));
    assert_true(raw_until(fd, &frame, RAW_DATA, 3, WAIT_MS));

    (void)close(fd);
    assert_int_equal(atomic_load(&s.begun), 1);
    end(&s);
}

static void test_pings(void **state)
{
    struct service s;
    struct h2_conf conf;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);

    for (int i = 0; i < 4; i++) {
        (void)raw_frame(fd, RAW_PING, 0, 0, "12345678", 8);
    }

    assert_true(raw_closed(fd, WAIT_MS));
    (void)close(fd);
    assert_int_equal(stats(&s).abuse_total, 1);

    end(&s);
}

static void test_settings(void **state)
{
    struct service s;
    struct h2_conf conf;
    unsigned sent = 0;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);

    int fd = raw_open(s.port);
    while (sent < 50000 &&
           raw_frame(fd, RAW_SETTINGS, 0, 0, sent % 2 == 0 ? "\0\4\0\0\1\0" : "\0\4\0\0\2\0", 6)) {
        sent++;
        if (sent % 100 == 0) {
            pause_ms(1); /* its acknowledgements leave */
        }
    }

    assert_true(sent < 50000);
    (void)close(fd);
    assert_int_equal(stats(&s).abuse_total, 1);

    end(&s);
}

static void test_not_http2(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_connect(s.port);
    assert_true(raw_send(fd, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n", 35));
    assert_true(raw_closed(fd, WAIT_MS));

    (void)close(fd);
    fd = raw_open(s.port); /* DATA for a call that was never begun */
    assert_true(raw_message(fd, 7, "x", 1, 1, false));
    assert_true(raw_until(fd, &frame, RAW_GOAWAY, 0, WAIT_MS));

    (void)close(fd);
    assert_true(served(s.port));
    end(&s);
}

/* Padding, empty frames and a prefix in pieces are unusual, and allowed. */
static void test_odd_frames(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    uint8_t padded[100] = {90, 0, 0, 0, 0, 3, 'a'};
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    assert_true(raw_call(fd, 1, "/t/echo", false));
    assert_true(raw_frame(fd, RAW_DATA, 0, 1, NULL, 0));
    assert_true(raw_frame(fd, RAW_DATA, RAW_PADDED, 1, padded, 97));
    assert_true(raw_frame(fd, RAW_DATA, RAW_PADDED, 1, "\0b", 2));
    assert_true(raw_frame(fd, RAW_DATA, 0, 1, "c", 1));
    assert_true(raw_frame(fd, RAW_DATA, RAW_END_STREAM, 1, NULL, 0));
    assert_true(raw_until(fd, &frame, RAW_DATA, 1, WAIT_MS));
    assert_int_equal(frame.len, 8);
    assert_memory_equal(frame.payload, "\0\0\0\0\3abc", 8);
    assert_true(raw_call(fd, 3, "/t/echo", false)); /* compressed: refused, with a status */
    assert_true(raw_frame(fd, RAW_DATA, RAW_END_STREAM, 3, "\1\0\0\0\1x", 6));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 3, WAIT_MS));
    assert_true(raw_call(fd, 5, "/t/echo", false)); /* cut off within a message */
    assert_true(raw_message(fd, 5, "x", 1, 2, true));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 5, WAIT_MS));
    assert_int_equal(atomic_load(&s.last_code), H2_GRPC_INTERNAL);

    (void)close(fd);
    end(&s);
}

/* ---- connections ----------------------------------------------------------------------------- */

static void test_connections_max(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    int fds[8];
    (void)state;

    service_defaults(&conf);
    conf.net.connections_max = 4;
    service_start(&s, &conf);

    for (int i = 0; i < 8; i++) { /* idle ones make room */
        fds[i] = raw_open(s.port);
        assert_true(raw_until(fds[i], &frame, RAW_SETTINGS, 0, WAIT_MS));
    }

    for (int i = 0; i < 4; i++) {
        assert_true(raw_closed(fds[i], WAIT_MS));
        (void)close(fds[i]);
        assert_true(raw_call(fds[i + 4], 1, "/t/hang", false));
    }

    assert_true(reaches(&s.begun, 4));
    assert_int_equal(stats(&s).net.evicted_total, 4);
    int fd = raw_open(s.port); /* all others have calls: it is told so */
    assert_true(raw_call(fd, 1, "/t/echo", false));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 1, WAIT_MS));
    assert_int_equal(frame.flags & RAW_END_STREAM, RAW_END_STREAM);
    assert_true(raw_closed(fd, WAIT_MS));

    (void)close(fd);
    assert_int_equal(stats(&s).net.refused_total, 1);

    for (int i = 4; i < 8; i++) {
        (void)close(fds[i]);
    }
    end(&s);
}

/* The connections go to the loops 0, 1, 1, 0. One whose connections all have calls cannot make
 * room, but has another one do it for the next client. */
static void test_connections_of_loops(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    conf.net.connections_max = 2;
    conf.net.loops = 2;
    service_start(&s, &conf);

    int busy = raw_open(s.port), idle = raw_open(s.port);
    assert_true(raw_until(idle, &frame, RAW_SETTINGS, 0, WAIT_MS));
    assert_true(raw_call(busy, 1, "/t/hang", false));
    assert_true(reaches(&s.begun, 1));

    /* It takes the place of the idle one. An address with all connections would get no room. */
    int next = raw_connect_from("127.0.0.9", s.port);
    assert_true(raw_closed(idle, WAIT_MS));

    /* Until its loop has admitted it, that loop still counts both, and would get the next one. */
    assert_true(raw_until(next, &frame, RAW_SETTINGS, 0, WAIT_MS));
    assert_false(served(s.port));
    assert_true(raw_closed(next, WAIT_MS));
    assert_true(served_soon(s.port));

    (void)close(idle);
    (void)close(busy);
    (void)close(next);
    end(&s);
}

/* One address has all connections, each with a call: others are served all the same. */
static void test_crowd_of_one_address(void **state)
{
    struct service s;
    struct h2_conf conf;
    int fds[4];
    (void)state;

    service_defaults(&conf);
    conf.net.connections_max = 4;
    service_start(&s, &conf);

    for (int i = 0; i < 4; i++) {
        fds[i] = raw_connect_from("127.0.0.9", s.port);
        assert_true(raw_send(fds[i], "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24));
        assert_true(raw_frame(fds[i], RAW_SETTINGS, 0, 0, NULL, 0));
        assert_true(raw_call(fds[i], 1, "/t/hang", false));
        assert_true(reaches(&s.begun, (unsigned)i + 1));
    }

    assert_true(served(s.port));
    assert_true(raw_closed(fds[0], WAIT_MS));
    assert_int_equal(stats(&s).net.evicted_total, 1);

    for (int i = 0; i < 4; i++) {
        (void)close(fds[i]);
    }
    end(&s);
}

static void test_connections_of_one_address(void **state)
{
    struct service s;
    struct h2_conf conf;
    int fds[3];
    (void)state;

    service_defaults(&conf);
    conf.net.connections_per_address_max = 2;
    service_start(&s, &conf);

    for (int i = 0; i < 3; i++) {
        fds[i] = raw_open(s.port);
        struct raw_frame frame;
        assert_true(raw_until(fds[i], &frame, RAW_SETTINGS, 0, WAIT_MS));
    }

    assert_int_equal(stats(&s).net.refused_address_total, 1);
    assert_false(served(s.port));

    for (int i = 0; i < 3; i++) {
        (void)close(fds[i]);
    }

    assert_true(served_soon(s.port));
    end(&s);
}

/* Of a process of its own: @return how many of 20 calls were answered while 300 connections were
 * open, and 20 more afterwards. */
static int crowd(int port)
{
    enum { CROWD = 300 };
    int fds[CROWD], responded = 0;

    for (int i = 0; i < CROWD; i++) {
        fds[i] = raw_open(port);
    }

    for (int i = 0; i < 20; i++) {
        responded += served(port);
    }

    for (int i = 0; i < CROWD; i++) {
        (void)close(fds[i]);
    }

    for (int i = 0; i < 20; i++) {
        responded += served(port);
    }
    return responded;
}

/* More clients than descriptors: new ones are served while they are there, and afterwards. */
static void test_descriptors(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct rlimit before, low;
    int pipe_fds[2], port = 0, status = 0;
    (void)state;

    assert_int_equal(pipe(pipe_fds), 0);
    pid_t child = fork();
    if (child == 0) {
        _exit(read(pipe_fds[0], &port, sizeof port) == sizeof port ? crowd(port) : 0);
    }

    service_defaults(&conf);
    service_start(&s, &conf);
    assert_int_equal(getrlimit(RLIMIT_NOFILE, &before), 0);

    low = before;
    low.rlim_cur = 60;
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &low), 0);
    assert_int_equal(write(pipe_fds[1], &s.port, sizeof s.port), sizeof s.port);
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_int_equal(setrlimit(RLIMIT_NOFILE, &before), 0);
    assert_true(WIFEXITED(status));
    assert_int_equal(WEXITSTATUS(status), 40);
    assert_true(stats(&s).net.evicted_total >= 200);

    (void)close(pipe_fds[0]);
    (void)close(pipe_fds[1]);
    end(&s);
}

/* ---- time ------------------------------------------------------------------------------------ */

static void test_stalled(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    conf.net.stall_ms = 1000;
    service_start(&s, &conf);
    int silent = raw_connect(s.port); /* never says anything */
    int fd = raw_open(s.port);
    assert_true(raw_call(fd, 1, "/t/echo", false)); /* never sends the rest of its message */
    assert_true(raw_message(fd, 1, "x", 1, 1000000, false));
    assert_true(raw_call(fd, 3, "/t/hang", false)); /* may wait as long as it likes */
    assert_true(raw_message(fd, 3, "x", 1, 1, false));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 1, WAIT_MS));
    assert_int_equal(atomic_load(&s.last_code), H2_GRPC_RESOURCE_EXHAUSTED);
    assert_true(raw_closed(silent, WAIT_MS));

    pause_ms(1200); /* longer than a stall may last */
    assert_int_equal(atomic_load(&s.closed), 1);
    assert_int_equal(stats(&s).net.stalled_total, 2);

    (void)close(silent);
    (void)close(fd);
    end(&s);
}

/* A client that does not read its responses, by keeping its windows shut or its socket full. */
static void test_unread(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    conf.net.stall_ms = 1000;
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    assert_true(raw_call(fd, 1, "/t/flood", false));
    assert_true(raw_message(fd, 1, "x", 1, 1, false));
    assert_true(raw_until(fd, &frame, RAW_RST, 1, WAIT_MS)); /* 64 KiB were sent, and no more */
    assert_true(reaches(&s.owners, 0));

    int full = raw_connect(s.port);
    assert_true(raw_send(full, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24));
    assert_true(raw_frame(full, RAW_SETTINGS, 0, 0, "\0\4\177\377\377\377", 6));
    assert_true(raw_frame(full, RAW_WINDOW, 0, 0, "\177\376\377\377", 4));
    assert_true(raw_call(full, 1, "/t/flood", false));
    assert_true(raw_message(full, 1, "x", 1, 1, false));
    assert_true(reaches(&s.closed, 2));
    assert_true(reaches(&s.owners, 0));
    assert_int_equal(stats(&s).net.stalled_total, 2);

    (void)close(full);
    (void)close(fd);
    end(&s);
}

/* The same, of a client that has read for a while. */
static void test_unread_later(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    conf.net.stall_ms = 1000;
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    assert_true(raw_call(fd, 1, "/t/flood", false) && raw_message(fd, 1, "x", 1, 1, false));

    for (int i = 0; i < 5000 && raw_read(fd, &frame, WAIT_MS) && frame.type != RAW_RST; i++) {
        const uint8_t more[4] = {0, 0, (uint8_t)(frame.len >> 8), (uint8_t)frame.len};
        if (frame.type == RAW_DATA) {
            assert_true(raw_frame(fd, RAW_WINDOW, 0, 0, more, 4));
            assert_true(raw_frame(fd, RAW_WINDOW, 0, 1, more, 4));
        }
    }

    assert_true(frame.type == RAW_RST || raw_until(fd, &frame, RAW_RST, 1, WAIT_MS));
    (void)close(fd);
    end(&s);
}

static void test_idle(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    conf.net.idle_ms = 1000;
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    assert_true(raw_call(fd, 1, "/t/echo", false) && raw_message(fd, 1, "x", 1, 1, true));
    assert_true(raw_until(fd, &frame, RAW_GOAWAY, 0, WAIT_MS));
    assert_memory_equal(frame.payload, "\177\377\377\377\0\0\0\0", 8); /* calls may still come */
    assert_true(raw_until(fd, &frame, RAW_GOAWAY, 0, WAIT_MS));
    assert_memory_equal(frame.payload, "\0\0\0\1\0\0\0\0", 8);
    assert_true(raw_closed(fd, WAIT_MS));

    (void)close(fd);
    end(&s);
}

static void test_keepalive(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;

    service_defaults(&conf);
    conf.keepalive_ms = 200;
    conf.keepalive_timeout_ms = 1000;
    service_start(&s, &conf);

    int fd = raw_open(s.port);
    for (int i = 0; i < 3; i++) {
        assert_true(raw_until(fd, &frame, RAW_PING, 0, WAIT_MS));
        assert_true(raw_frame(fd, RAW_PING, 1, 0, frame.payload, 8));
    }

    assert_true(raw_closed(fd, WAIT_MS));
    (void)close(fd);
    end(&s);
}

static void test_deadline(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    uint8_t block[512];
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_open(s.port);
    size_t len = raw_request(block, "/t/hang");
    len += raw_header(block + len, "grpc-timeout", "200m");
    assert_true(raw_frame(fd, RAW_HEADERS, RAW_END_HEADERS, 1, block, len));
    assert_true(raw_until(fd, &frame, RAW_HEADERS, 1, WAIT_MS));
    assert_int_equal(atomic_load(&s.last_code), H2_GRPC_DEADLINE_EXCEEDED);

    (void)close(fd);
    end(&s);
}

/* A small answer is not held up by an endless one on the same connection. */
static void test_beside_bulk(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    uint64_t before = 0;
    const int small = 1 << 16;
    (void)state;

    service_defaults(&conf);
    service_start(&s, &conf);
    int fd = raw_connect(s.port);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_RCVBUF, &small, sizeof small), 0);
    assert_true(raw_send(fd, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", 24));
    assert_true(raw_frame(fd, RAW_SETTINGS, 0, 0, "\0\4\177\377\377\377\0\5\0\377\377\377", 12));
    assert_true(raw_frame(fd, RAW_WINDOW, 0, 0, "\177\376\377\377", 4));
    assert_true(raw_call(fd, 1, "/t/flood", false) && raw_message(fd, 1, "x", 1, 1, false));
    assert_true(raw_until(fd, &frame, RAW_DATA, 1, WAIT_MS));
    assert_true(raw_call(fd, 3, "/t/echo", false) && raw_message(fd, 3, "x", 1, 1, true));

    while (raw_read(fd, &frame, WAIT_MS) && (frame.type != RAW_DATA || frame.stream != 3)) {
        before += frame.len;
    }

    assert_int_equal(frame.stream, 3);
    assert_true(before < 16 << 20); /* what the socket's buffers held */
    (void)close(fd);
    end(&s);
}

/* ---- memory ---------------------------------------------------------------------------------- */

/* Begun messages of one connection share what it may have; what does not fit is refused. */
static void test_unfinished_messages(void **state)
{
    struct service s;
    struct h2_conf conf;
    uint8_t *data = calloc(1, 1000000);
    struct raw_frame frame;
    uint64_t most = 0;
    (void)state;

    assert_non_null(data);
    service_defaults(&conf);
    conf.net.connection_bytes_max = 10 << 20;
    service_start(&s, &conf);

    int fd = raw_open(s.port);
    for (uint32_t i = 0; i < 50; i++) {
        assert_true(raw_call(fd, 2 * i + 1, "/t/echo", false));
        assert_true(raw_message(fd, 2 * i + 1, data, 1000000, 20000000, false));
        most = stats(&s).net.held_bytes > most ? stats(&s).net.held_bytes : most;
    }

    pause_ms(1100);
    most = stats(&s).net.held_bytes > most ? stats(&s).net.held_bytes : most;
    assert_true(most > 0 && most <= (10 << 20) + 20000000 + 1000);
    assert_true(served(s.port));
    assert_true(raw_call(fd, 1001, "/t/echo", false)); /* one that stands still gives way */
    assert_true(raw_message(fd, 1001, data, 100000, 100000, true));
    assert_true(raw_until(fd, &frame, RAW_DATA, 1001, WAIT_MS));

    (void)close(fd);
    free(data);
    end(&s);
}

/* The messages of a client count together, on any connection. Another client is not affected. */
static void test_share_of_a_client(void **state)
{
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    struct resource_pool pool;
    int fds[3];
    (void)state;

    pool_init(&pool, &(struct pool_limits){
                         .what = "bytes", .per_client_option = "share", .per_client = 2500000});
    struct pool_account *a = pool_open(&pool, "a"), *b = pool_open(&pool, "b");
    service_defaults(&conf);
    service_start(&s, &conf);
    atomic_store(&s.account, a);

    for (int i = 0; i < 3; i++) {
        fds[i] = raw_open(s.port);
        assert_true(raw_call(fds[i], 1, "/t/echo", false));
        assert_true(raw_message(fds[i], 1, "x", 1, 1000000, false));
        assert_true(raw_frame(fds[i], RAW_PING, 0, 0, "12345678", 8));
        assert_true(raw_until(fds[i], &frame, RAW_PING, 0, WAIT_MS));
    }

    assert_true(reaches(&s.closed, 1)); /* the newest, or one that has stalled meanwhile */
    assert_int_equal(atomic_load(&s.last_code), H2_GRPC_RESOURCE_EXHAUSTED);
    assert_in_range(pool_held(a), 2000000, 2500000);

    atomic_store(&s.account, b);
    assert_true(served(s.port));

    for (int i = 0; i < 3; i++) {
        (void)close(fds[i]);
    }

    end(&s);
    pool_close(a);
    pool_close(b);
    pool_fini(&pool);
}

/* A client that holds over half of its share gets no window for more than a little. */
static void test_tight_client_is_slowed_down(void **state)
{
    enum { BYTES = (1 << 20) + (64 << 10) - 5 }; /* with its prefix, the whole window */
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    struct resource_pool pool;
    uint8_t *data = calloc(1, BYTES);
    (void)state;
    assert_non_null(data);

    pool_init(&pool, &(struct pool_limits){.per_client = 10 << 20});
    struct pool_account *account = pool_open(&pool, "a");
    pool_force(account, 6 << 20);
    service_defaults(&conf);
    service_start(&s, &conf);
    atomic_store(&s.account, account);

    int fd = raw_open(s.port);
    assert_true(raw_call(fd, 1, "/t/hang", false));
    assert_true(raw_message(fd, 1, data, BYTES - 100000, BYTES, false));
    assert_true(raw_frame(fd, RAW_DATA, 0, 1, data, 100000));
    assert_true(raw_until(fd, &frame, RAW_WINDOW, 1, WAIT_MS));
    assert_memory_equal(frame.payload, "\0\0\x80\0", 4);

    (void)close(fd);
    free(data);
    end(&s);
    pool_give(account, 6 << 20);
    pool_close(account);
    pool_fini(&pool);
}

/* Messages without bytes take memory too: a client gets no leave for more until they are read. */
static void test_empty_messages(void **state)
{
    enum { BATCH = 3000, BATCHES = 60 };
    static const uint8_t empty[5 * BATCH];
    struct service s;
    struct h2_conf conf;
    struct raw_frame frame;
    (void)state;
    service_defaults(&conf);
    service_start(&s, &conf);

    int fd = raw_open(s.port);
    assert_true(raw_call(fd, 1, "/t/hang", false));

    for (int i = 0; i < BATCHES; i++) {
        assert_true(raw_frame(fd, RAW_DATA, 0, 1, empty, sizeof empty));
    }

    assert_false(raw_until(fd, &frame, RAW_WINDOW, 1, 300));
    assert_true(served(s.port));
    (void)close(fd);
    end(&s);
}

/* Memory that is full of messages that do not move: they give way, on other connections too. */
static void check_full_of(const char *path, bool drips, size_t claimed)
{
    struct service s;
    struct h2_conf conf;
    uint8_t *data = calloc(1, 1000000);
    int fds[4];

    assert_non_null(data);
    service_defaults(&conf);
    conf.net.memory_bytes_max = 10 << 20;
    service_start(&s, &conf);

    for (uint32_t i = 0; i < 4; i++) {
        fds[i] = raw_open(s.port);
        for (uint32_t stream = 1; stream < 9; stream += 2) {
            assert_true(raw_call(fds[i], stream, path, false));
            assert_true(drips || raw_message(fds[i], stream, "x", 1, 1, false)); /* is read */
            assert_true(raw_message(fds[i], stream, data, drips ? 1 : 1000000, claimed, false));
        }
    }

    for (int wait = 0; wait < 15; wait++) {
        pause_ms(100);
        for (uint32_t i = 0; drips && i < 32; i++) {
            (void)raw_frame(fds[i / 8], RAW_DATA, 0, i % 8 / 2 * 2 + 1, "x", 1);
        }
    }

    int fd = raw_open(s.port);
    struct raw_frame frame;
    assert_true(served(s.port)); /* a small one always */
    assert_true(raw_call(fd, 1, "/t/echo", false) &&
                raw_message(fd, 1, data, 1000000, 1000000, true));
    assert_true(raw_until(fd, &frame, RAW_DATA, 1, WAIT_MS));

    (void)close(fd);
    for (int i = 0; i < 4; i++) {
        (void)close(fds[i]);
    }

    free(data);
    end(&s);
}

static void test_unread_messages(void **state)
{
    (void)state;
    check_full_of("/t/hang", false, 1000000);
}

static void test_dripping_messages(void **state)
{
    (void)state;
    check_full_of("/t/echo", true, 1000000);
}

static void test_waiting_messages(void **state)
{
    (void)state;
    check_full_of("/t/echo", true, 9 << 20);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_resets),
        cmocka_unit_test(test_reset_of_no_call),
        cmocka_unit_test(test_resets_by_us),
        cmocka_unit_test(test_resets_unread),
        cmocka_unit_test(test_refusals_do_not_pile_up),
        cmocka_unit_test(test_window_update_of_zero),
        cmocka_unit_test(test_backlogs_have_a_bound),
        cmocka_unit_test(test_header_too_long),
        cmocka_unit_test(test_headers_too_large),
        cmocka_unit_test(test_pings),
        cmocka_unit_test(test_settings),
        cmocka_unit_test(test_not_http2),
        cmocka_unit_test(test_odd_frames),
        cmocka_unit_test(test_connections_max),
        cmocka_unit_test(test_connections_of_loops),
        cmocka_unit_test(test_crowd_of_one_address),
        cmocka_unit_test(test_connections_of_one_address),
        cmocka_unit_test(test_descriptors),
        cmocka_unit_test(test_stalled),
        cmocka_unit_test(test_unread),
        cmocka_unit_test(test_unread_later),
        cmocka_unit_test(test_idle),
        cmocka_unit_test(test_keepalive),
        cmocka_unit_test(test_deadline),
        cmocka_unit_test(test_beside_bulk),
        cmocka_unit_test(test_unfinished_messages),
        cmocka_unit_test(test_share_of_a_client),
        cmocka_unit_test(test_tight_client_is_slowed_down),
        cmocka_unit_test(test_empty_messages),
        cmocka_unit_test(test_unread_messages),
        cmocka_unit_test(test_dripping_messages),
        cmocka_unit_test(test_waiting_messages),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
