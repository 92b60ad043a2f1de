/* test_log.c -- what a line looks like, thinning, and a reader that does not read. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <fcntl.h>
#include <math.h>
#include <pty.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include <jansson.h>

#include "kernel/services/log.h"

static uint64_t now_us;

static uint64_t fake_clock(int clock_id)
{
    return clock_id == STI_CLOCK_REALTIME ? UINT64_C(1700000000123456) : now_us;
}

static int pipe_fds[2];
static struct kernel_log *log_;

static void open_log(int format, int level)
{
    assert_int_equal(pipe(pipe_fds), 0);
    assert_int_equal(fcntl(pipe_fds[0], F_SETFL, O_NONBLOCK), 0);
    log_ = kernel_log_new(pipe_fds[1], format, level);
    assert_non_null(log_);
    kernel_log_clock_set(log_, fake_clock);
}

static void close_log(void)
{
    kernel_log_free(log_);
    close(pipe_fds[0]);
    close(pipe_fds[1]);
}

static size_t read_all(char *buf, size_t size)
{
    ssize_t n = read(pipe_fds[0], buf, size - 1);
    buf[n > 0 ? (size_t)n : 0] = '\0';
    return n > 0 ? (size_t)n : 0;
}

static void test_a_fatal_line_looks_like_any_other(void **state)
{
    (void)state;
    char usual[4096], fatal[4096];

    for (int format = KERNEL_LOG_JSON; format <= KERNEL_LOG_TEXT; format++) {
        open_log(format, STI_LOG_INFO);
        kernel_log_event(log_, STI_LOG_ERROR, "e", "m", STI_F_STR("a", "x????"),
                         STI_F_STR("b", ""));
        assert_true(read_all(usual, sizeof usual) > 0);

        const struct kernel_log_pair fields[] = {{"a", "x\"\\\n\xff"}, {"b", ""}};
        kernel_log_fatal(log_, "e", "m", fields, 2);
        assert_true(read_all(fatal, sizeof fatal) > 0);
        assert_string_equal(fatal, usual);
        close_log();
    }
}

static void test_components_have_levels(void **state)
{
    (void)state;
    char buf[4096];
    const struct kernel_log_component components[] = {{"loud", STI_LOG_DEBUG},
                                                      {"quiet", STI_LOG_ERROR}};

    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);
    kernel_log_levels_set(log_, STI_LOG_INFO, components, 2);
    assert_true(kernel_log_enabled(log_, "loud", STI_LOG_DEBUG));
    assert_false(kernel_log_enabled(log_, "quiet", STI_LOG_WARN));
    assert_true(kernel_log_enabled(log_, "quiet", STI_LOG_ERROR));
    assert_false(kernel_log_enabled(log_, "other", STI_LOG_DEBUG));

    kernel_log_write(log_, STI_LOG_WARN, "quiet", "e", "m", NULL);
    assert_int_equal(read_all(buf, sizeof buf), 0);
    kernel_log_write(log_, STI_LOG_DEBUG, "loud", "e", "m", NULL);
    assert_true(read_all(buf, sizeof buf) > 0);

    kernel_log_level_set(log_, STI_LOG_WARN); /* for all again */
    assert_true(kernel_log_enabled(log_, "quiet", STI_LOG_WARN));
    assert_false(kernel_log_enabled(log_, "loud", STI_LOG_INFO));

    close_log();
}

static void collect(void *arg, uint64_t number, const char *line)
{
    char *out = arg, *at = out + strlen(out), event[16];
    assert_int_equal(sscanf(strstr(line, "\"event\""), "\"event\":\"%15[^\"]", event), 1);
    (void)snprintf(at, 32, "%d:%s ", (int)number, event);
}

static void test_recent_lines(void **state)
{
    (void)state;
    char seen[16 * KERNEL_LOG_RECENT + 32] = "", event[16];

    open_log(KERNEL_LOG_TEXT, STI_LOG_DEBUG);
    kernel_log_visit(log_, 0, collect, seen);
    assert_string_equal(seen, "");

    kernel_log_write(log_, STI_LOG_INFO, "c", "a", "m", NULL);
    kernel_log_write(log_, STI_LOG_DEBUG, "c", "quiet", "m", NULL);
    kernel_log_write(log_, STI_LOG_ERROR, "c", "b", "m", NULL);
    kernel_log_visit(log_, 0, collect, seen);
    assert_string_equal(seen, "1:a 2:b ");

    seen[0] = '\0';
    kernel_log_visit(log_, 1, collect, seen);
    kernel_log_visit(log_, 2, collect, seen);
    kernel_log_visit(log_, UINT64_MAX, collect, seen);
    assert_string_equal(seen, "2:b ");

    for (int i = 3; i <= KERNEL_LOG_RECENT + 1; i++) { /* the first one has to go */
        (void)snprintf(event, sizeof event, "e%d", i);
        kernel_log_write(log_, STI_LOG_INFO, "c", event, "m", NULL);
    }

    seen[0] = '\0';
    kernel_log_visit(log_, 0, collect, seen);
    assert_memory_equal(seen, "2:b 3:e3 ", 9);

    seen[0] = '\0';
    kernel_log_visit(log_, KERNEL_LOG_RECENT, collect, seen);
    (void)snprintf(event, sizeof event, "%d:e%d ", KERNEL_LOG_RECENT + 1, KERNEL_LOG_RECENT + 1);
    assert_string_equal(seen, event);

    close_log();
}

static void test_json_line(void **state)
{
    (void)state;
    char buf[4096];

    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);
    const struct sti_field *const fields[] = {
        STI_F_STR("trace_id", "abc"),   STI_F_INT("offset", -5),
        STI_F_UINT("big", UINT64_MAX),  STI_F_DOUBLE("ratio", 0.5),
        STI_F_DOUBLE("none", NAN),      STI_F_BOOL("ok", true),
        STI_F_STR("bad", "a\xff\"\n"),  STI_F_STR("null", NULL),
        STI_F_STR("time", "mine"),      STI_F_STR("utf8", "\xc3\xa9"),
        STI_F_STR("short", "\xe2\x82"), NULL};
    kernel_log_write(log_, STI_LOG_WARN, "storage", "rolled", "A segment.", fields);

    size_t len = read_all(buf, sizeof buf);
    assert_int_equal(buf[len - 1], '\n');
    assert_ptr_equal(strchr(buf, '\n'), buf + len - 1);
    assert_string_equal(
        buf, "{\"time\":\"2023-11-14T22:13:20.123456Z\",\"level\":\"warn\",\"component\":"
             "\"storage\",\"event\":\"rolled\",\"message\":\"A segment.\",\"trace_id\":\"abc\","
             "\"offset\":-5,\"big\":1.84467440737096e19,\"ratio\":0.5,\"none\":null,\"ok\":true,"
             "\"bad\":\"a\xef\xbf\xbd\\\"\\n\",\"null\":null,\"_time\":\"mine\",\"utf8\":"
             "\"\xc3\xa9\",\"short\":\"\xef\xbf\xbd\xef\xbf\xbd\"}\n");

    close_log();
}

static void test_object_text_and_level(void **state)
{
    (void)state;
    char buf[4096];
    const struct kernel_log_pair pairs[] = {{"grpc", "1.2.3.4:5"}, {"http", "h:1"}};

    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);
    kernel_log_write_object(log_, STI_LOG_INFO, "kernel", "ready", "m", NULL, "listeners", pairs,
                            2);
    read_all(buf, sizeof buf);
    assert_non_null(strstr(buf, "\"listeners\":{\"grpc\":\"1.2.3.4:5\",\"http\":\"h:1\"}"));

    kernel_log_event(log_, STI_LOG_DEBUG, "quiet", "not written");
    assert_int_equal(read_all(buf, sizeof buf), 0);
    kernel_log_level_set(log_, STI_LOG_DEBUG);
    assert_true(kernel_log_enabled(log_, "kernel", STI_LOG_DEBUG));

    kernel_log_event(log_, STI_LOG_DEBUG, "quiet", "written");
    assert_true(read_all(buf, sizeof buf) > 0);
    close_log();
    open_log(KERNEL_LOG_TEXT, STI_LOG_INFO);
    kernel_log_event(log_, STI_LOG_ERROR, "broke", "it broke", STI_F_STR("why", "x y"),
                     STI_F_INT("n", 3));
    read_all(buf, sizeof buf);
    assert_string_equal(buf, "22:13:20.123456Z error kernel broke: it broke  why=\"x y\" n=3\n");

    close_log();
}

static unsigned count_lines(const char *buf)
{
    unsigned lines = 0;
    for (; *buf != '\0'; buf++) {
        lines += *buf == '\n' ? 1 : 0;
    }
    return lines;
}

static void test_repeats_are_thinned(void **state)
{
    (void)state;
    static char buf[65536];
    struct kernel_log_stats stats;

    now_us = 5000000;
    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);

    for (int i = 0; i < 100; i++) {
        kernel_log_event(log_, STI_LOG_INFO, "again", "m");
    }

    read_all(buf, sizeof buf);
    assert_int_equal(count_lines(buf), KERNEL_LOG_BURST);
    kernel_log_event(log_, STI_LOG_INFO, "other", "m"); /* another event is not held back */
    assert_true(read_all(buf, sizeof buf) > 0);

    now_us += 1000000;
    kernel_log_event(log_, STI_LOG_INFO, "again", "m");
    read_all(buf, sizeof buf);
    assert_non_null(strstr(buf, "\"suppressed\":80"));

    kernel_log_event(log_, STI_LOG_INFO, "again", "m");
    read_all(buf, sizeof buf);
    assert_null(strstr(buf, "suppressed"));

    for (int i = 0; i < 100; i++) { /* each of these is wanted */
        kernel_log_event(log_, STI_LOG_INFO | STI_LOG_EVERY, "again", "m");
    }

    read_all(buf, sizeof buf);
    assert_int_equal(count_lines(buf), 100);
    assert_non_null(strstr(buf, "\"level\":\"info\""));
    assert_true(kernel_log_enabled(log_, "kernel", STI_LOG_INFO | STI_LOG_EVERY));
    assert_false(kernel_log_enabled(log_, "kernel", STI_LOG_DEBUG | STI_LOG_EVERY));

    kernel_log_stats(log_, &stats);
    assert_int_equal(stats.suppressed, 80);
    assert_int_equal(stats.dropped, 0);

    close_log();
}

static void test_no_text_is_written_raw(void **state)
{
    static const char text[] = "a\n\x1b\x7f\xc2\x9b\xe2\x80\xae\xe2\x80\xac\x9b";
    char buf[4096];
    (void)state;

    for (int format = KERNEL_LOG_JSON; format <= KERNEL_LOG_TEXT; format++) {
        open_log(format, STI_LOG_INFO);
        kernel_log_event(log_, STI_LOG_INFO, text, text, STI_F_STR(text, text));
        read_all(buf, sizeof buf);
        assert_int_equal(count_lines(buf), 1);
        assert_null(strpbrk(buf, "\x1b\x7f\x9b\xae"));

        if (format == KERNEL_LOG_JSON) { /* the escapes lose nothing */
            json_t *line = json_loads(buf, 0, NULL);
            assert_memory_equal(json_string_value(json_object_get(line, "message")), text,
                                sizeof text - 2);
            json_decref(line);
        }
        close_log();
    }
}

/* Log a client's event `count` times, each from another port. @return the lines that pass */
static uint64_t client_logs(int level, const char *principal, int host, int count)
{
    struct kernel_log_stats before, after;
    char buf[4096], peer[40];

    kernel_log_stats(log_, &before);
    for (int i = 0; i < count; i++) {
        (void)snprintf(peer, sizeof peer, "10.0.0.%d:%d", host, i);
        kernel_log_event(log_, level, level == STI_LOG_INFO ? "refused" : "changed", "m",
                         STI_F_STR("principal", principal), STI_F_STR("peer", peer));
        read_all(buf, sizeof buf);
    }

    kernel_log_stats(log_, &after);
    return after.written - before.written;
}

static void test_a_client_uses_up_only_its_own_lines(void **state)
{
    const int info = STI_LOG_INFO, every = STI_LOG_INFO | STI_LOG_EVERY;
    uint64_t lines = 0;
    (void)state;

    now_us = 5000000;
    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);
    assert_int_equal(client_logs(info, "User:eve", 1, 200), KERNEL_LOG_BURST);
    assert_int_equal(client_logs(info, "User:eve", 2, 1), 0);
    assert_int_equal(client_logs(info, "User:bob", 1, 1), 1);
    assert_int_equal(client_logs(info, NULL, 1, 200), KERNEL_LOG_BURST);
    assert_int_equal(client_logs(info, "User:anonymous", 1, 1), 0);
    assert_int_equal(client_logs(info, NULL, 2, 1), 1);

    for (int second = 0; second < 50; second++) {
        now_us += 1000000;
        lines += client_logs(info, "User:eve", 1, 30);
    }

    assert_int_equal(lines, KERNEL_LOG_CLIENT_PER_MINUTE - KERNEL_LOG_BURST);
    now_us += 10000000;
    lines = client_logs(info, "User:eve", 1, 1);
    assert_int_equal(lines, 1);

    for (int host = 0; host < 2000; host++) {
        lines += client_logs(info, NULL, host, 1);
    }

    assert_int_equal(lines, KERNEL_LOG_CLIENTS_BURST);
    assert_int_equal(client_logs(every, "User:eve", 1, KERNEL_LOG_CHANGES_PER_MINUTE + 5),
                     KERNEL_LOG_CHANGES_PER_MINUTE);
    assert_int_equal(client_logs(every, "User:bob", 1, 1), 1);

    close_log();
}

static void test_full_pipe_is_counted(void **state)
{
    (void)state;
    static char text[4000], buf[1 << 20];
    struct kernel_log_stats stats;

    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);
    memset(text, 'x', sizeof text - 1);

    for (int i = 0; i < 200; i++) {
        now_us += 1000000;
        kernel_log_event(log_, STI_LOG_INFO, "full", text);
    }

    kernel_log_stats(log_, &stats);
    assert_true(stats.dropped > 0);
    assert_int_equal(stats.dropped + stats.written, 200);

    read_all(buf, sizeof buf);
    assert_non_null(strstr(buf, "xxx...\"}\n")); /* cut at its bound */
    now_us += 1000000;
    kernel_log_event(log_, STI_LOG_INFO, "full", "room again");
    assert_true(read_all(buf, sizeof buf) > 0);

    const char *last = strstr(buf, "{\"time\"");
    assert_non_null(last);
    assert_non_null(strstr(last, "room again"));

    json_t *line = json_loads(last, JSON_DISABLE_EOF_CHECK, NULL);
    assert_non_null(line);
    json_decref(line);
    close_log();
}

static void test_a_partial_line_is_ended_also_after_dropped_ones(void **state)
{
    (void)state;
    static char text[1000], buf[1 << 20];
    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);
    assert_true(fcntl(pipe_fds[1], F_SETPIPE_SZ, 4096) > 0);

    /* With its escapes, each line is longer than what a pipe takes in one piece. */
    memset(text, '"', sizeof text - 1);
    for (int i = 0; i < 20; i++) {
        now_us += 1000000;
        kernel_log_event(log_, STI_LOG_INFO, "long", text, STI_F_STR("a", text),
                         STI_F_STR("b", text), STI_F_STR("c", text), STI_F_STR("d", text));
    }
    read_all(buf, sizeof buf);
    bool ended = buf[strlen(buf) - 1] == '\n';

    kernel_log_event(log_, STI_LOG_INFO, "short", "room again");
    assert_true(read_all(buf, sizeof buf) > 0);
    assert_int_equal(buf[0], ended ? '{' : '\n');
    close_log();
}

static void test_closed_reader_is_counted(void **state)
{
    (void)state;
    struct kernel_log_stats stats;

    open_log(KERNEL_LOG_JSON, STI_LOG_INFO);
    close(pipe_fds[0]);
    kernel_log_event(log_, STI_LOG_INFO, "lost", "m");
    kernel_log_stats(log_, &stats);
    assert_int_equal(stats.dropped, 1);

    pipe_fds[0] = dup(pipe_fds[1]);
    close_log();
}

/* Write until long after there is no room. @return ms that it took */
static int64_t flood(void)
{
    static char text[1000];
    struct timespec begin, end;

    memset(text, 'x', sizeof text - 1);
    clock_gettime(CLOCK_MONOTONIC, &begin);

    for (int i = 0; i < 2000; i++) {
        kernel_log_event(log_, STI_LOG_INFO | STI_LOG_EVERY, "full", text);
    }

    clock_gettime(CLOCK_MONOTONIC, &end);
    return (end.tv_sec - begin.tv_sec) * 1000 + (end.tv_nsec - begin.tv_nsec) / 1000000;
}

/* Whatever reads: a pipe, a terminal, a socket. The flags of the descriptor stay as they are. */
static void test_nobody_reads(void **state)
{
    (void)state;
    struct kernel_log_stats stats;
    int terminal, shell;

    assert_int_equal(openpty(&terminal, &shell, NULL, NULL, NULL), 0);
    for (int kind = 0; kind < 3; kind++) {
        int ends[2] = {terminal, shell};
        assert_int_equal(kind == 0   ? pipe(ends)
                         : kind == 1 ? socketpair(AF_UNIX, SOCK_STREAM, 0, ends)
                                     : 0,
                         0);

        log_ = kernel_log_new(ends[1], KERNEL_LOG_JSON, STI_LOG_INFO);
        assert_non_null(log_);
        assert_true(flood() < 20000);

        kernel_log_stats(log_, &stats);
        assert_true(stats.written > 0 && stats.dropped > 1000);
        assert_int_equal(fcntl(ends[1], F_GETFL) & O_NONBLOCK, 0);

        kernel_log_free(log_);
        close(ends[0]);
        close(ends[1]);
    }
}

/* Where the pipe cannot be opened once more, here because it has no reader at that moment. */
static void test_relay(void **state)
{
    (void)state;
    struct kernel_log_stats stats;
    char path[32], buf[4096];

    assert_int_equal(pipe(pipe_fds), 0);
    close(pipe_fds[0]);
    log_ = kernel_log_new(pipe_fds[1], KERNEL_LOG_JSON, STI_LOG_INFO);
    assert_non_null(log_);

    snprintf(path, sizeof path, "/proc/self/fd/%d", pipe_fds[1]);
    pipe_fds[0] = open(path, O_RDONLY | O_NONBLOCK);
    assert_true(pipe_fds[0] >= 0);

    kernel_log_event(log_, STI_LOG_INFO, "first", "m"); /* is there when the call returns */
    assert_true(read_all(buf, sizeof buf) > 0);
    assert_non_null(strstr(buf, "first"));
    assert_true(flood() < 20000);

    kernel_log_stats(log_, &stats);
    assert_true(stats.dropped > 1000);
    kernel_log_free(log_); /* does not wait for the relay for long, which keeps the log */

    while (read_all(buf, sizeof buf) > 0) {
    }

    close(pipe_fds[0]);
    close(pipe_fds[1]);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_fatal_line_looks_like_any_other),
        cmocka_unit_test(test_components_have_levels),
        cmocka_unit_test(test_recent_lines),
        cmocka_unit_test(test_json_line),
        cmocka_unit_test(test_object_text_and_level),
        cmocka_unit_test(test_repeats_are_thinned),
        cmocka_unit_test(test_no_text_is_written_raw),
        cmocka_unit_test(test_a_client_uses_up_only_its_own_lines),
        cmocka_unit_test(test_full_pipe_is_counted),
        cmocka_unit_test(test_a_partial_line_is_ended_also_after_dropped_ones),
        cmocka_unit_test(test_closed_reader_is_counted),
        cmocka_unit_test(test_nobody_reads),
        cmocka_unit_test(test_relay),
    };

    (void)signal(SIGPIPE, SIG_IGN);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
