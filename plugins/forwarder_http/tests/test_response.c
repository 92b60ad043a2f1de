/* test_response.c -- what forwarder_http reads from the headers and the body of a response. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

#include "../response.h"

#define NOON "Sat, 09 Jan 2027 12:00:00 GMT"

enum { NOON_S = 1799496000, HOUR_S = 3600 };

static void test_retry_after_is_at_most_an_hour(void **state)
{
    static const struct {
        const char *text;
        uint32_t seconds;
    } rows[] = {{"7", 7},
                {"3601", HOUR_S},
                {"99999999999999999999999", HOUR_S},
                {"-1", 0},
                {"soon", 0},
                {"Sat, 09 Jan 2027 11:59:59 GMT", 0},
                {"Sat, 09 Jan 2027 12:00:07 GMT", 7},
                {"Sat, 09 Jan 2027 12:59:59 GMT", HOUR_S - 1},
                {"Sat, 09 Jan 2027 13:00:01 GMT", HOUR_S},
                {"Fri, 31 Dec 9999 23:59:59 GMT", HOUR_S}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        assert_int_equal(hook_retry_after_s(rows[i].text, NULL, NOON_S), rows[i].seconds);
        assert_int_equal(hook_retry_after_s(rows[i].text, "no date", NOON_S), rows[i].seconds);
        assert_int_equal(hook_retry_after_s(rows[i].text, NOON, 0), rows[i].seconds);
    }
}

static bool has_errors(const char *body)
{
    return hook_body_has_errors(body, strlen(body));
}

static void test_only_the_top_level_of_a_body_reports_errors(void **state)
{
    (void)state;

    assert_true(has_errors("{\"errors\":true,\"took\":3,\"items\":[{\"index\":{\"sta"));
    assert_true(has_errors("{\n  \"took\" : 3,\n  \"ingest_took\" : 1,\n  \"errors\" : true\n}"));

    assert_false(has_errors(""));
    assert_false(has_errors("{\"took\":3,\"errors\":false,\"items\":[]}"));
    assert_false(has_errors("{\"stored\":{\"errors\":true}}"));
    assert_false(has_errors("{\"errors\":\"true\"}"));
    assert_false(has_errors("{\"took\":3,\"errors\":tr"));
    assert_false(has_errors("\"errors\":true"));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_retry_after_is_at_most_an_hour),
        cmocka_unit_test(test_only_the_top_level_of_a_body_reports_errors)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
