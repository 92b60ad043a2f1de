/* test_escape.c -- which characters are escaped, and where a text is cut. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/escape.h"

#include <cmocka.h>

static void test_what_is_escaped(void **state)
{
    static const char *const rows[][2] = {
        {"a \\ \"\xc3\xa4\xf0\x9f\x98\x80", "a \\ \"\xc3\xa4\xf0\x9f\x98\x80"},
        {"\n\r\t\x1b[2J\x7f", "\\n\\r\\t\\u001b[2J\\u007f"},
        {"\xc2\x9b\xc2\xa0", "\\u009b\xc2\xa0"},
        {"\xe2\x80\xae\xe2\x80\xac\xe2\x81\xa6\xe2\x81\xa9", "\\u202e\\u202c\\u2066\\u2069"},
        {"\xe2\x80\xa8\xe2\x80\x8f\xd8\x9c", "\\u2028\\u200f\\u061c"},
        {"\x9b\xc0\x8a\xed\xa0\x80\xe2\x82", "\\x9b\\xc0\\x8a\\xed\\xa0\\x80\\xe2\\x82"},
        {"", ""}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        char *once = escape_copy(rows[i][0]), *twice = escape_copy(once);
        assert_string_equal(once, rows[i][1]);
        assert_string_equal(twice, once);
        free(once);
        free(twice);
    }
}

static void test_a_cut_splits_no_character(void **state)
{
    char out[8];
    (void)state;

    assert_int_equal(escape_text(out, 3, "a\xc3\xa4", 3), 1);
    assert_string_equal(out, "a");
    assert_int_equal(escape_text(out, 8, "a\0b", 3), 2);
    assert_string_equal(out, "a\\u0000");
    assert_int_equal(escape_text(out, 8, "a\tbcdefgh", 9), 6);
    assert_string_equal(out, "a\\tbcde");
    assert_int_equal(escape_text(out, 1, "a", 1), 0);
    assert_string_equal(out, "");
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_what_is_escaped),
                                       cmocka_unit_test(test_a_cut_splits_no_character)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
