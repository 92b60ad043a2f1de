/* test_audit.c -- every event is in the audit log: with repeats, floods, and a file that fails. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <jansson.h>

#include "file_trace.h"
#include "kernel/services/audit.h"
#include "test_host.h"

enum {
    ENTRIES_MAX = 1000,
    BYTES_MAX = 256 << 10,
    FILE_MAX = 64 << 20,
    REPEATS = 20000,
    THREADS = 4
};

static char *dir, path[600];
static FILE *log_file;
static struct kernel_log *node_log;
static struct kernel_executor *executor;
static struct kernel_audit *audit;

static int add(bool allowed, const char *principal, const char *peer, const char *name)
{
    return kernel_audit_add(audit, &(struct sti_audit){.allowed = allowed,
                                                       .principal = principal,
                                                       .peer = peer,
                                                       .action = "read",
                                                       .resource = "topic",
                                                       .name = name});
}

struct sum {
    int lines, events;
};

/* Of the lines whose `key` has that value. */
static struct sum sum_of(const char *key, const char *value)
{
    struct sum sum = {0};
    char text[8192];

    FILE *file = fopen(path, "r");
    while (file != NULL && fgets(text, sizeof text, file) != NULL && strchr(text, '\n') != NULL) {
        json_t *line = json_loads(text, JSON_REJECT_DUPLICATES, NULL);
        assert_non_null(line);

        const char *has = json_string_value(json_object_get(line, key));
        if (has != NULL && strcmp(has, value) == 0) {
            sum.lines++;
            sum.events += (int)json_integer_value(json_object_get(line, "count"));
        }
        json_decref(line);
    }

    if (file != NULL) {
        fclose(file);
    }
    return sum;
}

static void expect_soon(const char *name, int events)
{
    for (int i = 0; i < 3000 && sum_of("name", name).events != events; i++) {
        usleep(10000);
    }
    assert_int_equal(sum_of("name", name).events, events);
}

static void *repeat(void *arg)
{
    char peer[32];

    for (int i = 0; i < REPEATS; i++) {
        snprintf(peer, sizeof peer, "[::1]:%d", i);
        (void)add(true, "User:a", peer, "t");
    }
    return arg;
}

static void test_repeats_become_one_line(void **state)
{
    (void)state;
    pthread_t threads[THREADS];

    assert_int_equal(add(true, "User:a", "[::1]:1", "t"), STI_OK);
    expect_soon("t", 1);

    for (int i = 0; i < THREADS; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, repeat, NULL), 0);
    }

    for (int i = 0; i < THREADS; i++) {
        pthread_join(threads[i], NULL);
    }

    kernel_audit_flush(audit);
    assert_int_equal(sum_of("address", "[::1]").lines, 2);
    assert_int_equal(sum_of("result", "allowed").events, 1 + THREADS * REPEATS);
}

static void test_denials_are_written_when_they_stop(void **state)
{
    (void)state;

    add(false, "User:a", "h:1", "t");
    expect_soon("t", 1);
    assert_int_equal(unlink(path), 0); /* rotated */

    add(false, "User:a", "h:1", "t");
    add(false, "User:a", "h:1", "t");
    expect_soon("t", 2);
}

static void test_names_cannot_forge_lines(void **state)
{
    (void)state;
    add(false, "User:a", "h:1", "\",\"result\":\"allowed\"}\n{\xff\x1b");
    kernel_audit_flush(audit);
    assert_int_equal(sum_of("result", "denied").lines, 1);
    assert_int_equal(sum_of("result", "allowed").lines, 0);
}

static void test_floods_are_counted_and_leave_room(void **state)
{
    (void)state;
    char text[32];
    int allowed = 0;
    for (int i = 0; i < 2000; i++) {
        snprintf(text, sizeof text, "h%d:1", i);
        assert_int_equal(add(false, "User:names", "h:1", text), STI_OK);
        assert_int_equal(add(false, "User:addresses", text, "t"), STI_OK);
        allowed += add(true, "User:greedy", "h:1", text) == STI_OK;
    }

    assert_int_equal(allowed, ENTRIES_MAX / 2 - 1); /* one entry counts the address */

    /* One of them may share the counter of the greedy one. */
    allowed += add(true, "User:b", "h:1", "t") == STI_OK;
    allowed += add(true, "User:c", "h:1", "t") == STI_OK;
    assert_true(allowed >= ENTRIES_MAX / 2);

    kernel_audit_flush(audit);

    /* The entry of the address has two lines if the writer has run between its events. */
    int address_lines = sum_of("reason", "the names are in the lines with the address *").lines;
    assert_true(address_lines >= 1);
    assert_int_equal(sum_of("result", "allowed").lines, allowed + address_lines);
    assert_int_equal(sum_of("result", "denied").events, 6002 - allowed);
    assert_true(sum_of("result", "denied").lines < 300);
}

static void test_long_names_have_a_share_of_the_file(void **state)
{
    (void)state;
    char name[256];
    struct stat st;
    int allowed = 0;

    for (int i = 0; i < 2000; i++) {
        snprintf(name, sizeof name, "%255d", i);
        memset(name, 0x7f, 250); /* each is escaped */
        allowed += add(true, "User:greedy", "h:1", name) == STI_OK;
    }

    kernel_audit_flush(audit);
    assert_int_equal(stat(path, &st), 0);
    assert_in_range(st.st_size, BYTES_MAX / 2, BYTES_MAX);

    /* The entry of the address has two lines if the writer has run between its events. */
    int address_lines = sum_of("reason", "the names are in the lines with the address *").lines;
    assert_true(address_lines >= 1);
    assert_int_equal(sum_of("result", "allowed").lines, allowed + address_lines);
    assert_int_equal(sum_of("result", "denied").events, 2000 - allowed);
}

static void test_many_machines_with_many_names_are_not_refused(void **state)
{
    (void)state;
    char peer[32], name[32];

    for (int i = 0; i < 50 * 50; i++) {
        snprintf(peer, sizeof peer, "h%d:1", i / 50);
        snprintf(name, sizeof name, "t%d", i % 50);
        assert_int_equal(add(true, "User:shop", peer, name), STI_OK);
    }

    kernel_audit_flush(audit);
    assert_int_equal(sum_of("address", "h49").events, 50);
    assert_int_equal(sum_of("name", "t49").events, 50);
}

static int add_for_admin(const char *action, const char *resource, int number)
{
    char name[256];

    snprintf(name, sizeof name, "%255d", number);
    return kernel_audit_add(audit, &(struct sti_audit){.allowed = true,
                                                       .principal = "User:admin",
                                                       .peer = "h:1",
                                                       .action = action,
                                                       .resource = resource,
                                                       .name = name});
}

static void test_the_names_of_another_client_do_not_lock_an_administrator_out(void **state)
{
    (void)state;

    for (int i = 0; i < 2000; i++) {
        assert_int_equal(add_for_admin("describe", "group", i), STI_OK);
    }

    int deleted = 0;
    for (int i = 0; i < 2000; i++) {
        deleted += add_for_admin("delete", "group", i) == STI_OK;
    }

    assert_in_range(deleted, 50, 200);
    assert_int_equal(add_for_admin("describe", "cluster", 0), STI_OK);
    assert_int_equal(add_for_admin("login", "user", 0), STI_OK);
    assert_int_equal(add_for_admin("delete", "user", 0), STI_OK);
    assert_int_equal(add_for_admin("delete", "acl", 0), STI_OK);

    kernel_audit_flush(audit);
    assert_int_equal(sum_of("result", "denied").events, 2000 - deleted);
    assert_true(sum_of("reason", "too many different events to list").events > 3000);
}

static void test_lines_wait_for_the_file(void **state)
{
    (void)state;
    struct kernel_audit_stats stats = {0};

    assert_int_equal(symlink("/dev/full", path), 0);
    add(true, "User:a", "h:1", "first");

    for (int i = 0; i < 3000 && stats.error == 0; i++) {
        usleep(10000);
        kernel_audit_stats(audit, &stats);
    }

    assert_int_equal(stats.error, ENOSPC);
    assert_int_equal(add(true, "User:a", "h:1", "second"), STI_OK);
    assert_int_equal(unlink(path), 0);
    expect_soon("first", 1);
    expect_soon("second", 1);
}

static void test_the_last_lines_go_to_the_log(void **state)
{
    (void)state;
    char text[4096] = "";

    assert_int_equal(mkdir(path, 0700), 0);
    assert_int_equal(kernel_audit_check(audit, NULL), STI_E_CONFIG);
    add(true, "User:a", "h:1", "the_topic");
    kernel_audit_flush(audit);
    assert_true(pread(fileno(log_file), text, sizeof text - 1, 0) > 0);
    assert_non_null(strstr(text, "the_topic"));
}

static void test_a_cut_line_does_not_spoil_the_next(void **state)
{
    (void)state;
    FILE *file = fopen(path, "w");

    assert_non_null(file);
    fputs("{\"name\":\"before\",\"count\":1}", file);
    fclose(file);
    add(false, "User:a", "h:1", "after");
    kernel_audit_flush(audit);
    assert_int_equal(sum_of("name", "before").lines, 1);
    assert_int_equal(sum_of("name", "after").lines, 1);
}

static void test_a_full_file_replaces_the_previous_one(void **state)
{
    (void)state;
    char old[sizeof path + 4];
    struct stat st;
    snprintf(old, sizeof old, "%s.old", path);
    add(true, "User:a", "h:1", "t");
    kernel_audit_flush(audit);

    for (int i = 0; i < 2; i++) {
        assert_int_equal(truncate(path, FILE_MAX + i), 0);
        add(true, "User:a", "h:1", "t");
        kernel_audit_flush(audit);

        assert_int_equal(stat(old, &st), 0);
        assert_int_equal(st.st_size, FILE_MAX + i);
        assert_int_equal(sum_of("name", "t").lines, 1);
    }
}

static void test_lines_are_synced(void **state)
{
    (void)state;

    file_trace_start(dir);
    add(false, "User:a", "h:1", "t");
    kernel_audit_flush(audit);
    assert_file_calls("write audit*", "sync audit*");
}

static int set_up(void **state)
{
    (void)state;

    dir = test_dir_new("audit");
    snprintf(path, sizeof path, "%s/audit.log", dir);
    log_file = tmpfile();
    node_log = kernel_log_new(fileno(log_file), KERNEL_LOG_JSON, STI_LOG_INFO);
    assert_int_equal(kernel_executor_new(&executor, 2, NULL), STI_OK);

    audit = kernel_audit_new(
        &(struct kernel_audit_conf){path, 600000, ENTRIES_MAX, BYTES_MAX, FILE_MAX}, executor,
        node_log);
    return 0;
}

static int tear_down(void **state)
{
    (void)state;

    kernel_executor_free(executor);
    kernel_audit_free(audit);
    kernel_log_free(node_log);
    fclose(log_file);
    test_dir_remove(dir);
    return 0;
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_repeats_become_one_line),
        TEST(test_denials_are_written_when_they_stop),
        TEST(test_names_cannot_forge_lines),
        TEST(test_floods_are_counted_and_leave_room),
        TEST(test_many_machines_with_many_names_are_not_refused),
        TEST(test_the_names_of_another_client_do_not_lock_an_administrator_out),
        TEST(test_a_full_file_replaces_the_previous_one),
        TEST(test_lines_wait_for_the_file),
        TEST(test_the_last_lines_go_to_the_log),
        TEST(test_a_cut_line_does_not_spoil_the_next),
        TEST(test_lines_are_synced),
        TEST(test_long_names_have_a_share_of_the_file)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
