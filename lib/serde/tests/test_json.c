/* test_json.c -- reads and writes JSON and its numbers. Jansson and the C library are the judges. */
#include <float.h>
#include <jansson.h>
#include <math.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

#include "lib/serde/json_out.h"
#include "lib/serde/jtree.h"
#include "lib/serde/number.h"

#define COUNT_OF(array) (countof(array))

static uint64_t random_next(void)
{
    static uint64_t state = 88172645463325252u;

    state ^= state << 13;
    state ^= state >> 7;
    state ^= state << 17;
    return state;
}

static const struct jnode *parse(struct jtree *tree, const char *text, enum jtree_mode mode)
{
    return jtree_parse(tree, text, strlen(text), mode);
}

static struct number number_of(const char *text)
{
    struct number number;
    assert_true(number_parse(text, strlen(text), &number));
    return number;
}

static void test_a_tree_has_all_values(void **state)
{
    struct jtree tree = {0};
    struct buffer out = {0};
    const struct jnode *root = parse(
        &tree, " {\"a\" : [1.50, {}, [ ]], \"\\u00e9\":\"x\\n\\ud83d\\ude00\", \"n\":null}\r\n",
        JTREE_STRICT);

    (void)state;
    assert_int_equal(root->count, 3);
    assert_int_equal(root->span, 10);
    assert_true(jnode_is_text(jnode_get(root, "é"), "x\n😀", 6));
    assert_true(jnode_is(jnode_get(root, "n"), JNODE_NULL));
    assert_null(jnode_get(root, "b"));

    jnode_put(&out, jnode_get(root, "a"));
    buffer_put8(&out, 0);
    assert_string_equal((char *)out.data, "[1.50,{},[]]");
    free(out.data);
    jtree_fini(&tree);
}

static void test_what_is_not_json_is_refused(void **state)
{
    static const char *const texts[] = {"",
                                        " ",
                                        "[",
                                        "[1,]",
                                        "[,1]",
                                        "[1}",
                                        "{\"a\"}",
                                        "{\"a\":}",
                                        "{\"a\":1,}",
                                        "{1:2}",
                                        "01",
                                        "1.",
                                        "-",
                                        "1e",
                                        "+1",
                                        ".5",
                                        "nul",
                                        "truex",
                                        "1 2",
                                        "\"a",
                                        "]",
                                        "{]",
                                        "NaN",
                                        "'a'",
                                        "\"\\x\"",
                                        "\"\t\"",
                                        "\"\xff\"",
                                        "\"\\u12\"",
                                        "\"\xed\xa0\x80\""};
    struct jtree tree = {0};

    (void)state;
    for (size_t i = 0; i < COUNT_OF(texts); i++) {
        assert_null(parse(&tree, texts[i], JTREE_LENIENT));
    }
    assert_null(parse(&tree, "[1, 2 3]", JTREE_LENIENT));
    assert_string_equal(tree.error, "expected a comma or ] at byte 7");

    char deep[2 * JTREE_DEPTH_MAX + 2];
    memset(deep, '[', sizeof deep / 2);
    memset(deep + sizeof deep / 2, ']', sizeof deep / 2);
    assert_null(jtree_parse(&tree, deep, sizeof deep, JTREE_LENIENT));
    assert_non_null(jtree_parse(&tree, deep + 1, sizeof deep - 2, JTREE_LENIENT));
    jtree_fini(&tree);
}

static void test_input_has_no_duplicates_and_no_half_pairs(void **state)
{
    struct jtree tree = {0};
    char text[1024];

    (void)state;
    assert_null(parse(&tree, "\"\\ud83d\"", JTREE_STRICT));
    assert_true(jnode_is_text(parse(&tree, "\"\\ud83d\"", JTREE_LENIENT), "\xef\xbf\xbd", 3));

    for (int count = 1, len = 0; count < 60; count++) {
        len += snprintf(text + len, 16, "%c\"m%d\":1", count == 1 ? '{' : ',', count);
        (void)snprintf(text + len, 2, "}");
        assert_non_null(parse(&tree, text, JTREE_STRICT));

        (void)snprintf(text + len, 32, ",\"\\u006d1\":true}");
        assert_null(parse(&tree, text, JTREE_STRICT));
        assert_string_equal(tree.error, "duplicate member \"m1\"");
        assert_true(jnode_is(jnode_get(parse(&tree, text, JTREE_LENIENT), "m1"), JNODE_TRUE));
    }
    jtree_fini(&tree);
}

static void test_strings_are_written_as_by_jansson(void **state)
{
    static const char *const pieces[] = {"a", "plain text", "\"", "\\", "\n",  "\x1f",
                                         "é", "😀",          "/",  " ",  "\x7f"};
    struct jtree tree = {0};

    (void)state;
    for (int round = 0; round < 2000; round++) {
        struct buffer text = {0}, out = {0};
        for (uint64_t left = 1 + random_next() % (round % 100 == 0 ? 5000 : 20); left > 0; left--) {
            json_put(&text, pieces[random_next() % COUNT_OF(pieces)]);
        }

        json_t *string = json_stringn((char *)text.data, text.len);
        char *expected = json_dumps(string, JSON_ENCODE_ANY);
        assert_true(json_put_string(&out, text.data, text.len));
        assert_int_equal(out.len, strlen(expected));
        assert_memory_equal(out.data, expected, out.len);
        assert_true(jnode_is_text(jtree_parse(&tree, out.data, out.len, JTREE_STRICT),
                                  (char *)text.data, text.len));

        text.data[random_next() % text.len] = 0xff;
        assert_false(json_put_string(&out, text.data, text.len));
        assert_int_equal(out.len, strlen(expected));

        json_decref(string);
        free(expected);
        free(text.data);
        free(out.data);
    }
    jtree_fini(&tree);
}

static void test_numbers_are_ordered_exactly(void **state)
{
    static const char *const rising[][2] = {{"-1e400", "-10E+399"},
                                            {"-12.50", "-1250e-2"},
                                            {"-0.0", "0e9"},
                                            {"0.1", "00.100"},
                                            {"0.10000000000000000001", "1.0000000000000000001e-1"},
                                            {"100", "100.0"},
                                            {"100.5", "1.005e2"},
                                            {"9007199254740992", "9007199254740992.0"},
                                            {"9007199254740993", "9.007199254740993e15"}};

    (void)state;
    for (size_t i = 0; i < COUNT_OF(rising); i++) {
        for (size_t k = 0; k < COUNT_OF(rising); k++) {
            struct number a = number_of(rising[i][0]), b = number_of(rising[k][1]);
            int order = number_compare(&a, &b);
            assert_true((order < 0) == (i < k) && (order > 0) == (i > k));
        }
    }
}

static void test_no_number_is_rounded_to_fit(void **state)
{
    static const struct {
        const char *text, *fits; /* int64, uint64, float, double */
    } rows[] = {{"2.0", "iufd"},
                {"1e3", "iufd"},
                {"-0", "iufd"},
                {"2.5", "--fd"},
                {"-1", "i-fd"},
                {"16777217", "iu-d"},
                {"16777217.0", "iu-d"},
                {"1.6777217E7", "iu-d"},
                {"16777217.5", "--fd"},
                {"9007199254740993", "iu--"},
                {"9007199254740993.0", "iu--"},
                {"9007199254740993e0", "iu--"},
                {"1.234567890123456789e18", "iu--"},
                {"1.0E10", "iufd"},
                {"1e22", "--fd"},
                {"1.23456794E9", "iufd"},           /* as Java prints a float */
                {"123456790528.0", "iufd"},         /* as Python prints a float */
                {"6.02214076e+23", "--fd"},         /* as Python prints a double */
                {"6.189700196426902e+26", "--fd"},  /* 2^89, with the last digit rounded up */
                {"9.9999999999999992e+22", "--fd"}, /* as C prints 1e23 */
                {"-9223372036854775808", "i-fd"},
                {"9223372036854775808", "-ufd"},
                {"18446744073709551615", "-u--"},
                {"18446744073709551616", "--fd"},
                {"123456789012345680000", "---d"}, /* as JavaScript prints a double */
                {"1e39", "---d"},
                {"1e-50", "---d"},
                {"1e-400", "----"},
                {"1e99999999999999999999", "----"}};

    (void)state;
    for (size_t i = 0; i < COUNT_OF(rows); i++) {
        struct number number = number_of(rows[i].text);
        int64_t whole;
        uint64_t natural;
        double real;
        char fits[] = {number_to_int64(&number, &whole) ? 'i' : '-',
                       number_to_uint64(&number, &natural) ? 'u' : '-',
                       number_to_real(&number, true, &real) ? 'f' : '-',
                       number_to_real(&number, false, &real) ? 'd' : '-', '\0'};

        assert_string_equal(fits, rows[i].fits);
        assert_true(fits[0] == '-' || (double)whole == strtod(rows[i].text, NULL));
    }
}

static void real_check(double value, bool is_float)
{
    char expected[400], text[NUMBER_TEXT_MAX + 1];
    double back;

    for (int digits = is_float ? FLT_DIG : DBL_DIG; digits <= DBL_DECIMAL_DIG; digits++) {
        (void)snprintf(expected, sizeof expected, "%.*g", digits, value);
        if ((is_float ? (double)strtof(expected, NULL) : strtod(expected, NULL)) == value) {
            break;
        }
    }
    text[number_write_real(text, value, is_float)] = '\0';
    assert_string_equal(text, expected);

    struct number number = number_of(text);
    assert_true(number_to_real(&number, is_float, &back) && back == value);
}

static void test_numbers_are_written_as_by_printf(void **state)
{
    char tiny[NUMBER_TEXT_MAX + 1];

    (void)state;
    tiny[number_write_real(tiny, DBL_TRUE_MIN, false)] = '\0';
    assert_string_equal(tiny, "5e-324");
    for (int exponent = 0; exponent < DBL_MAX_EXP; exponent++) {
        real_check(ldexp(1, exponent), false);
        real_check(ldexp(1, exponent % FLT_MAX_EXP), true);
    }

    for (int round = 0; round < 30000; round++) {
        char expected[NUMBER_TEXT_MAX], text[NUMBER_TEXT_MAX + 1];
        int64_t whole = round == 0 ? INT64_MIN : (int64_t)random_next() >> random_next() % 64;

        (void)snprintf(expected, sizeof expected, "%lld", (long long)whole);
        text[number_write_int64(text, whole)] = '\0';
        assert_string_equal(text, expected);

        /* Short decimals, all 53 bits, and the powers of two and ten with their neighbours. */
        double power = round % 2 ? ldexp(1, round % 141 - 70) : pow(10, round % 41 - 20);
        double values[] = {(double)whole / pow(10, round % 20), ldexp((double)whole, -(round % 80)),
                           power, nextafter(power, 0)};
        for (size_t i = 0; i < (round < 300 ? 4 : 2); i++) {
            real_check(values[i], false);
            real_check((double)(float)values[i], true);
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_tree_has_all_values),
        cmocka_unit_test(test_what_is_not_json_is_refused),
        cmocka_unit_test(test_input_has_no_duplicates_and_no_half_pairs),
        cmocka_unit_test(test_strings_are_written_as_by_jansson),
        cmocka_unit_test(test_numbers_are_ordered_exactly),
        cmocka_unit_test(test_no_number_is_rounded_to_fit),
        cmocka_unit_test(test_numbers_are_written_as_by_printf),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
