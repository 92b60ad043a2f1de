/* test_arguments.c -- what other users see of a command line. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>

#include "lib/base/arguments.h"

#include <cmocka.h>

static void test_secrets_are_only_in_the_copy(void **state)
{
    static const char *const rows[][2] = {
        {"streamit", "streamit"},
        {"--user", "--user"},
        {"admin:a:b", "admin:***"},
        {"--user=shop:pw", "--user=shop:**"},
        {"--user=alice", "--user=alice"},
        {"-u", "-u"},
        {"eve:pw", "eve:**"},
        {"-ueve:pw", "-ueve:**"},
        {"--us=eve:pw", "--us=eve:**"},
        {"--set", "--set"},
        {"plugins.hook.url=http://a/b", "plugins.hook.url=**********"},
        {"--set=password=1234", "--set=password=****"},
        {"--set=plugins.hook.secret=a.port=1", "--set=plugins.hook.secret=********"},
        {"--set=node.data_dir=/data", "--set=node.data_dir=/data"},
        {"--set=plugins.mqtt_tcp.port=1883", "--set=plugins.mqtt_tcp.port=1883"},
        {"https://u:p@w@host/x", "https://*****@host/x"},
        {"a:b", "a:b"}};
    enum { COUNT = countof(rows) };
    char texts[COUNT][64], *argv[COUNT];
    (void)state;

    for (int i = 0; i < COUNT; i++) {
        (void)snprintf(argv[i] = texts[i], sizeof texts[i], "%s", rows[i][0]);
    }

    char **copy = arguments_take(COUNT, argv);
    for (int i = 0; i < COUNT; i++) {
        assert_string_equal(copy[i], rows[i][0]);
        assert_string_equal(argv[i], rows[i][1]);
    }
    assert_null(copy[COUNT]);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_secrets_are_only_in_the_copy)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
