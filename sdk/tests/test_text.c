/* test_text.c -- the check of UTF-8, compared with the decoder of Jansson. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>

#include "streamit/text.h"

#include <cmocka.h>
#include <jansson.h>

/* The bytes at which the table of RFC 3629, section 4, changes. */
static const uint8_t edges[] = {0x00, 0x7f, 0x80, 0x8f, 0x90, 0x9f, 0xa0, 0xbf,
                                0xc0, 0xc1, 0xc2, 0xdf, 0xe0, 0xe1, 0xed, 0xee,
                                0xef, 0xf0, 0xf1, 0xf4, 0xf5, 0xf8, 0xff};

static void test_the_same_texts_are_valid_as_in_jansson(void **state)
{
    const size_t count = sizeof edges;
    (void)state;

    for (size_t i = 0; i < count * count * count * count; i++) {
        const uint8_t text[] = {edges[i % count], edges[i / count % count],
                                edges[i / count / count % count], edges[i / count / count / count]};

        for (size_t len = 0; len <= sizeof text; len++) {
            json_t *string = json_stringn((const char *)text, len);
            assert_int_equal(sti_utf8_is_valid(text, len), string != NULL);
            json_decref(string);
        }
    }
}

static void test_code_points(void **state)
{
    static const struct {
        const char *text;
        size_t len;
        uint32_t point;
    } rows[] = {{"ab", 1, 'a'},
                {"\xc3\xa9!", 2, 0xe9},
                {"\xe2\x82\xac!", 3, 0x20ac},
                {"\xf4\x8f\xbf\xbf!", 4, 0x10ffff},
                {"\xed\xa0\x80", 0, 0}};
    (void)state;

    for (size_t i = 0; i < countof(rows); i++) {
        uint32_t point;
        assert_int_equal(sti_utf8_decode(rows[i].text, strlen(rows[i].text), &point), rows[i].len);
        assert_int_equal(point, rows[i].point);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_same_texts_are_valid_as_in_jansson),
        cmocka_unit_test(test_code_points)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
