/* test_base64.c -- known values, padding, and malformed text. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <string.h>

#include "streamit/base64.h"

#include <cmocka.h>

static void test_known_values(void **state)
{
    static const char *const rows[][2] = {
        {"", ""}, {"f", "Zg=="}, {"hi", "aGk="}, {"foobar", "Zm9vYmFy"}, {"\xfb\xff", "+/8="}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        char text[16] = "";
        size_t len = strlen(rows[i][0]), decoded;
        assert_int_equal(sti_base64_encode(text, rows[i][0], len, false), strcspn(rows[i][1], "="));
        assert_int_equal(sti_base64_encode(text, rows[i][0], len, true), STI_BASE64_LEN(len));
        assert_string_equal(text, rows[i][1]);
        assert_true(sti_base64_decode(text, &decoded, text, strlen(text)));
        assert_int_equal(decoded, len);
        assert_memory_equal(text, rows[i][0], len);
    }
}

static void test_malformed_text_gives_its_start(void **state)
{
    static const char *const rows[] = {"Zg", "Zg=", "Zg=a", "Zg a", "Zg======", "Zg==Zg=="};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        char out[8];
        size_t len;
        assert_false(sti_base64_decode(out, &len, rows[i], strlen(rows[i])));
        assert_int_equal(len, 1);
        assert_int_equal(out[0], 'f');
    }
}

static void test_only_the_64_digits_are_accepted(void **state)
{
    unsigned accepted = 0;
    (void)state;

    for (int byte = 0; byte <= UINT8_MAX; byte++) {
        const char text[] = {(char)byte, 'A', (char)byte, 'A'};
        char out[3], again[4];
        size_t len;

        if (sti_base64_decode(out, &len, text, sizeof text)) {
            assert_int_equal(sti_base64_encode(again, out, len, true), sizeof text);
            assert_memory_equal(again, text, sizeof text);
            accepted++;
        }
    }
    assert_int_equal(accepted, 64);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_known_values),
                                       cmocka_unit_test(test_only_the_64_digits_are_accepted),
                                       cmocka_unit_test(test_malformed_text_gives_its_start)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
