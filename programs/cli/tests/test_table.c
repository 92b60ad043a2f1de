/* test_table.c -- tests that rows fit on terminals of any width, and that shortened names stay
 * distinct.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "cli.h"
#include "lib/base/buffer.h"

enum { ROWS = 30, LEN_MAX = 249 };

/* ---- what table.c uses of others ---- */

static int terminal_width; /* 0: a pipe */

int cli_terminal_width(void)
{
    return terminal_width;
}

void cli_buffer_add(struct buffer *buffer, const void *data, size_t len)
{
    buffer_put(buffer, data, len);
    assert_false(buffer->failed);
}

int cli_error(int code, const struct sti_err *err)
{
    (void)err;
    fail_msg("error %d", code);
    return code;
}

/* ---- tables ---- */

static const struct cli_column columns[] = {{"NAME", "name", CLI_COLUMN_CUT},
                                            {"COUNT", "count", 0},
                                            {"ID", "id", CLI_COLUMN_OPTIONAL},
                                            {NULL, NULL, 0}};

static char *printed(const json_t *rows, int width)
{
    char *text = NULL;
    size_t len;
    FILE *out = stdout;

    terminal_width = width;
    stdout = open_memstream(&text, &len);
    assert_non_null(stdout);

    cli_print_table(rows, columns);
    (void)fclose(stdout);
    stdout = out;
    return text;
}

static void test_text(void **state)
{
    json_t *rows = json_pack("[{s:s,s:i,s:s},{s:s,s:n,s:[i,i]}]", "name", "a", "count", 12345678,
                             "id", "x\033y", "name", "b\xc3\xa4", "count", "id", 1, 2);
    (void)state;
    char *text = printed(rows, 0);

    assert_string_equal(text, "NAME     COUNT  ID\n"
                              "a     12345678  x\\u001by\n"
                              "b\xc3\xa4           -  1,2\n");

    free(text);
    text = printed(rows, 16);
    assert_string_equal(text, "NAME     COUNT\n"
                              "a     12345678\n"
                              "b\xc3\xa4           -\n");

    free(text);
    json_decref(rows);
}

/* Names as people make them: long, and different at two places only, such as a region and a number.
 */
static void name_make(size_t len, size_t region, size_t number, int row, char name[LEN_MAX + 1])
{
    for (size_t i = 0; i < len; i++) {
        name[i] = "orders-of-the-shop."[i % 19];
    }

    name[len] = '\0';
    name[region] = (char)('A' + row / 6);
    name[number] = (char)('0' + row % 6);
}

/* @return lines, all different and none too long */
static int lines_check(const json_t *rows, int width)
{
    char *text = printed(rows, width), *rest = text, seen[ROWS + 1][LEN_MAX + 32];
    int count = 0;
    for (char *line; (line = strsep(&rest, "\n")) != NULL && *line != '\0'; count++) {
        int columns_used = 0;
        for (const char *c = line; *c != '\0'; c++) {
            columns_used += ((unsigned char)*c & 0xc0) != 0x80;
        }

        assert_true(columns_used <= width);
        snprintf(seen[count], sizeof seen[count], "%.*s", (int)strcspn(line, " "), line);

        for (int i = 0; i < count; i++) {
            assert_string_not_equal(seen[i], seen[count]);
        }
    }

    free(text);
    return count;
}

static void test_cut_names(void **state)
{
    (void)state;

    for (unsigned seed = 1; seed <= 200; seed++) {
        unsigned random = seed;
        size_t len = 60 + (size_t)rand_r(&random) % (LEN_MAX - 60);
        size_t region = (size_t)rand_r(&random) % len;
        size_t number = (region + 1 + (size_t)rand_r(&random) % (len - 1)) % len;
        json_t *rows = json_array();

        for (int row = 0; row < ROWS; row++) {
            char name[LEN_MAX + 1];
            name_make(len, region, number, row, name);
            json_array_append_new(rows, json_pack("{s:s,s:i}", "name", name, "count", row));
        }

        assert_int_equal(lines_check(rows, 40 + (int)(seed % 80)), ROWS + 1);
        json_decref(rows);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_text),
                                       cmocka_unit_test(test_cut_names)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
