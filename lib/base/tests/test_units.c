/* test_units.c -- durations, sizes and times: what is read, what is refused, and what errors say.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "lib/base/units.h"

static const int64_t minute = 60000, hour = 3600000, day = 86400000;

static void test_the_examples(void **state)
{
    FILE *file = fopen(EXAMPLES, "re");
    char line[200], unit[16], expected[32], text[100];
    int count = 0;
    (void)state;

    assert_non_null(file);
    while (fgets(line, sizeof line, file) != NULL) {
        if (line[0] == '#' || sscanf(line, "%15s %31s %99[^\n]", unit, expected, text) != 3) {
            continue;
        }

        char found[UNITS_TEXT_MAX] = "refused";
        int64_t value;
        if (units_parse(unit, text, &value)) {
            units_text(NULL, value, found);
        }
        if (strcmp(found, expected) != 0) {
            fail_msg("%s: expected %s, found %s", text, expected, found);
        }
        count++;
    }

    (void)fclose(file);
    assert_true(count > 70);
}

static void test_numbers(void **state)
{
    const struct {
        const char *unit, *text;
        int64_t value;
    } good[] = {{"ms", "42", 42},          {"ms", " 42 ", 42},
                {"ms", " 7 d\t", 7 * day}, {"s", "5m", 300},
                {"s", "2000ms", 2},        {"us", "3ms", 3000},
                {"us", "1.5 ms", 1500},    {"us", "7us", 7},
                {"bytes", "500/s", 500},   {NULL, "9223372036854775807", INT64_MAX},
                {"segments", "3", 3}};
    (void)state;

    for (size_t i = 0; i < countof(good); i++) {
        int64_t value = -7;
        assert_true(units_parse(good[i].unit, good[i].text, &value));
        assert_int_equal(value, good[i].value);
    }
}

static void test_refused_numbers(void **state)
{
    static const char *const bad[][2] = {{"ms", ""},
                                         {"ms", " "},
                                         {"ms", "-"},
                                         {"ms", "+1"},
                                         {"s", "500ms"},
                                         {"s", "1500ms"},
                                         {NULL, "1k"},
                                         {NULL, "1ms"},
                                         {NULL, " 1"},
                                         {NULL, "unlimited"},
                                         {NULL, "9223372036854775808"}};
    (void)state;

    for (size_t i = 0; i < countof(bad); i++) {
        int64_t value;
        assert_false(units_parse(bad[i][0], bad[i][1], &value));
    }
}

static void test_text(void **state)
{
    const struct {
        const char *unit;
        int64_t value;
        const char *text;
    } rows[] = {{"ms", 7 * day, "7d"},   {"ms", 90 * minute, "90m"},
                {"ms", 1001, "1001ms"},  {"ms", -1, "-1"},
                {"ms", 0, "0"},          {"bytes", 65536, "64k"},
                {"bytes", 1000, "1000"}, {NULL, 86400000, "86400000"},
                {"s", 3600, "1h"},       {NULL, INT64_MIN, "-9223372036854775808"}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        char text[UNITS_TEXT_MAX];
        int64_t again;
        units_text(rows[i].unit, rows[i].value, text);
        assert_string_equal(text, rows[i].text);
        assert_true(units_parse(rows[i].unit, text, &again));
        assert_int_equal(again, rows[i].value);
    }
}

static void test_expected(void **state)
{
    static const struct {
        const char *unit;
        int64_t min, max;
        const char *text;
    } rows[] = {
        {NULL, 1, 100, "a whole number from 1 to 100"},
        {NULL, 0, INT64_MAX, "a whole number of at least 0"},
        {NULL, 0, 0, "a whole number"},
        {"ms", 1000, 86400000,
         "a duration from 1s to 1d (such as 500ms, 30s, 10m, 12h, 7d; a plain number counts ms)"},
        {"bytes", -1, INT64_MAX,
         "-1 or a size (such as 64k, 4M, 2G; a plain number counts bytes)"}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        char text[UNITS_EXPECTED_MAX];
        units_expected(rows[i].unit, rows[i].min, rows[i].max, text);
        assert_string_equal(text, rows[i].text);
    }
}

static void test_times(void **state)
{
    const int64_t now = INT64_C(1797588000000); /* 2026-12-18T10:00:00Z */
    const struct {
        const char *text;
        int64_t value;
    } good[] = {{"@0", 0},
                {"@1797588000123", now + 123},
                {"-0s", now},
                {"-90s", now - 90000},
                {"-500ms", now - 500},
                {"-15m", now - 15 * minute},
                {"-1h", now - hour},
                {"-7d", now - 7 * day},
                {"-99999d", 0},
                {"-1w", now - 7 * day},
                {"-1.5 hours", now - 90 * minute},
                {"5 min ago", now - 5 * minute},
                {" 2026-12-18T10:00:00 Z ", now},
                {"2026-12-18 10:00:00.000 UTC", now},
                {"2026-12-18 12:00:00 UTC+2", now},
                {"2026-12-18 06:30 utc-3:30", now},
                {"2026-12-18 11:00:00 +0100", now},
                {"2026-12-18 UTC+10", now - 20 * hour},
                {"11:00:00 UTC+2", now - hour},
                {"23:00:00 UTC-11", now},
                {"00:00:00 UTC+14", now},
                {"2026-12-18T10:00:00Z", now},
                {"2026-12-18T11:30:00+01:30", now},
                {"2026-12-18T05:00:00-0500", now},
                {"2026-12-18T12:00+02", now},
                {"2026-12-18 10:00:00.25Z", now + 250},
                {"2026-12-18", now - 10 * hour},
                {"2026-12-18Z", now - 10 * hour},
                {"2026-12-18+01:00", now - 11 * hour},
                {"2026-12-18-05:00", now - 5 * hour},
                {"2028-02-29T00:00:00Z", INT64_C(1835395200000)}};
    static const char *const bad[] = {"",
                                      "now",
                                      "@",
                                      "@-5",
                                      "@1h",
                                      "-",
                                      "-15",
                                      "-unlimited",
                                      "15 ago",
                                      "-5m ago",
                                      "10:00",
                                      "24:00Z",
                                      "2026-12-18 10:00 CET",
                                      "2026-12-18 10:00 UTC+",
                                      "--1h",
                                      "1h",
                                      "+1h",
                                      "2026-12",
                                      "2026-12-18T",
                                      "2026-02-30",
                                      "2026-12-180",
                                      "-4M",
                                      "2026-12-18T12+02",
                                      "-99999999999999999999d",
                                      "2026-12-18T10:00:00",
                                      "2026-02-30T10:00:00Z",
                                      "2026-13-01T10:00:00Z",
                                      "2026-12-18T24:00:00Z",
                                      "2026-12-18T10:60:00Z",
                                      "2026-12-18T10:00:00+1",
                                      "2026-12-18T10:00:00Zulu",
                                      "1969-12-31T23:59:59Z",
                                      "2026-12-18T10:00:00+01:00Z"};
    int64_t value;
    (void)state;

    for (size_t i = 0; i < countof(good); i++) {
        assert_true(units_time(good[i].text, now, &value));
        assert_int_equal(value, good[i].value);
    }

    for (size_t i = 0; i < countof(bad); i++) {
        assert_false(units_time(bad[i], now, &value));
    }

    assert_true(units_time_lacks_zone("2026-12-18 10:00"));
    assert_true(units_time_lacks_zone("10:00:00"));
    assert_false(units_time_lacks_zone("2026-02-30 10:00"));
    for (size_t i = 0; i < countof(good); i++) {
        assert_false(units_time_lacks_zone(good[i].text));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_numbers), cmocka_unit_test(test_refused_numbers),
        cmocka_unit_test(test_text),    cmocka_unit_test(test_expected),
        cmocka_unit_test(test_times),   cmocka_unit_test(test_the_examples),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
