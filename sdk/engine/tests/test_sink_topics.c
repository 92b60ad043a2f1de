/* test_sink_topics.c -- which parts of an expression are the names of single topics. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "../sink_private.h"

enum { FOUND_SIZE = 512 };

static void append(void *ctx, const char *name)
{
    char *found = ctx;
    size_t len = strlen(found);
    (void)snprintf(found + len, FOUND_SIZE - len, "%s ", name);
}

static void test_only_plain_alternatives_are_names(void **state)
{
    static const char *const cases[][2] = {{"sales", "sales "},
                                           {"sales|sensors\\..*|a\\.b|c.d", "sales a.b c.d "},
                                           {"^a$|^b\\-1$", "a b-1 "},
                                           {"^(a|b.*|c)$", "a c "},
                                           {"(a|b)x|c", "c "},
                                           {"(a)|(b)", ""},
                                           {"x(a|b|c)|[|d|]|e\\|f|g\\d|h?|i{2}", ""},
                                           {"(?i)a|b", ""},
                                           {"\\Qa|b|c\\E", ""},
                                           {"|^$|a\\", ""},
                                           {"(a|b", ""},
                                           {"a|[b", "a "}};
    (void)state;

    for (size_t i = 0; i < countof(cases); i++) {
        char found[FOUND_SIZE] = "";
        sti_sink_topic_names(cases[i][0], append, found);
        assert_string_equal(found, cases[i][1]);
    }
}

static void test_a_name_that_is_too_long_is_left_out(void **state)
{
    char expression[SINK_TOPIC_MAX + 2] = "", found[FOUND_SIZE] = "";
    (void)state;

    memset(expression, 'a', SINK_TOPIC_MAX + 1);
    sti_sink_topic_names(expression, append, found);
    assert_string_equal(found, "");

    sti_sink_topic_names(expression + 1, append, found);
    assert_int_equal(strlen(found), SINK_TOPIC_MAX + 1);
}

static void test_topics_may_not_name_the_dead_letters(void **state)
{
    struct sti_sink_conf conf = {.topics = "orders|dead", .dead_letter_topic = "dead"};
    struct sti_err err;
    (void)state;

    assert_int_equal(sti_sink_topics_check(&conf, &err), STI_E_CONFIG);
    assert_non_null(strstr(err.msg, "dead-letter topic dead"));

    conf.topics = "orders|dead.*|deadline";
    assert_int_equal(sti_sink_topics_check(&conf, &err), STI_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_only_plain_alternatives_are_names),
                                       cmocka_unit_test(test_a_name_that_is_too_long_is_left_out),
                                       cmocka_unit_test(test_topics_may_not_name_the_dead_letters)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
