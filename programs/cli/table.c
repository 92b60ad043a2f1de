/* table.c -- prints an array of JSON objects as a table.
 *
 * A command collects its result as JSON once; --json prints that, and this file prints the same
 * rows as a table. In a pipe, every value is printed in full. On a terminal, each row fits on one
 * line: optional columns are left out first, then texts are shortened.
 *
 * A shortened text keeps the parts that distinguish it from the others in its column:
 * `orders-2026-eu` and `orders-2026-us` become `ord…eu` and `ord…us`, not `orders…` twice.
 */
#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include "cli.h"
#include "lib/base/buffer.h"
#include "lib/base/escape.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { COLUMNS_MAX = 16, CUT_MIN = 12, GAP = 2, MARKS_MAX = 6 };
/* Marks the omitted part of a shortened text. Cells contain no other control characters. */
#define GAP_MARK '\x01'

struct column {
    char **cells; /* by row */
    int width;    /* 0: left out */
    bool right;
};

/* Return the screen width of a UTF-8 text, counting one column for each character. */
static int text_width(const char *text)
{
    int width = 0;
    for (; *text != '\0'; text++) {
        width += ((unsigned char)*text & 0xc0) != 0x80;
    }
    return width;
}

/* Format a value. Lists are joined with commas, and an unknown value is "-". The caller frees the
 * result. */
static char *cell_text(const json_t *value, unsigned flags)
{
    struct buffer text = {.len = 0};
    char number[32];
    const char *part = number;
    size_t i;
    json_t *item;

    json_t *mb = (flags & CLI_COLUMN_MB) != 0 ? json_real(json_number_value(value) / 1e6) : NULL;
    if (mb != NULL) {
        value = mb;
    }

    switch (value == NULL ? JSON_NULL : json_typeof(value)) {
    case JSON_STRING:
        part = json_string_value(value);
        break;

    case JSON_INTEGER: /* a negative offset or node id means unknown */
        snprintf(number, sizeof number, json_integer_value(value) < 0 ? "-" : "%lld",
                 (long long)json_integer_value(value));
        break;

    case JSON_REAL:
        snprintf(number, sizeof number, "%.1f", json_real_value(value));
        break;

    case JSON_ARRAY:
        json_array_foreach(value, i, item)
        {
            snprintf(number, sizeof number, "%s%lld", i == 0 ? "" : ",",
                     (long long)json_integer_value(item));
            cli_buffer_add(&text, number, strlen(number));
        }
        part = "";
        break;

    case JSON_TRUE:
        part = "yes";
        break;

    case JSON_FALSE:
        part = "no";
        break;

    default:
        part = "-";
        break;
    }

    cli_buffer_add(&text, part, strlen(part));
    json_decref(mb);

    if (text.len == 0) {
        cli_buffer_add(&text, "-", 1);
    }

    /* Other clients choose these names, so control characters must not reach the terminal. */
    cli_buffer_add(&text, "", 1);
    char *shown = escape_copy((const char *)text.data);
    free(text.data);

    if (shown == NULL) {
        exit(cli_error(STI_E_NO_MEMORY, NULL));
    }
    return shown;
}

/* ---- cutting ------------------------------------------------------------------------------- */

static int by_text(const void *a, const void *b)
{
    return strcmp(*(char *const *)a, *(char *const *)b);
}

static size_t common(const char *a, const char *b)
{
    size_t len = 0;
    while (a[len] != '\0' && a[len] == b[len]) {
        len++;
    }
    return len;
}

/* Replace each non-ASCII character by '?', so that one byte is one column. */
static void plain(char *text)
{
    char *out = text;
    for (; *text != '\0'; text++) {
        if (((unsigned char)*text & 0xc0) != 0x80) {
            *out++ = (unsigned char)*text < 0x80 ? *text : '?';
        }
    }
    *out = '\0';
}

/* Copy pieces of `piece_len` bytes to `out`: the start of the text, and the area around each mark,
 * with GAP_MARK between them. Returns the length. */
static size_t pieces(const char *text, const size_t *marks, int count, size_t piece_len, char *out)
{
    size_t len = strlen(text), from = 0, to = piece_len, used = 0;

    for (int i = 0; i < count; i++) {
        size_t start = marks[i] > piece_len / 2 ? marks[i] - piece_len / 2 : 0;
        if (start + piece_len > len) {
            start = len - piece_len;
        }

        if (start > to + 1) { /* the mark takes the place of one byte */
            memcpy(out + used, text + from, to - from);
            used += to - from;
            out[used++] = GAP_MARK;
            from = start;
        }
        to = MAX(to, start + piece_len);
    }

    memcpy(out + used, text + from, to - from);
    used += to - from;

    if (to < len) {
        out[used++] = GAP_MARK;
    }
    return used;
}

/* Add a position at which a text differs from others. If there are too many, the first ones added
 * are kept. */
static void mark(size_t *marks, int *count, size_t at)
{
    int i = *count;
    bool known = at == SIZE_MAX || *count == MARKS_MAX;
    for (int k = 0; k < *count; k++) {
        known = known || marks[k] == at;
    }

    if (!known) {
        for (; i > 0 && marks[i - 1] > at; i--) {
            marks[i] = marks[i - 1];
        }
        marks[i] = at;
        (*count)++;
    }
}

/* Find the positions at which text `i` differs from the others. In sorted order, the common prefix
 * of two texts is the shortest common prefix of the neighbours between them. */
static int marks_find(const size_t *same, size_t rows, size_t i, size_t marks[MARKS_MAX])
{
    size_t least = SIZE_MAX;
    int count = 0;
    for (size_t k = i; k > 0; k--) {
        least = MIN(least, same[k]);
        mark(marks, &count, least);
    }

    least = SIZE_MAX;
    for (size_t k = i + 1; k < rows; k++) {
        least = MIN(least, same[k]);
        mark(marks, &count, least);
    }
    return count;
}

/* Shorten a text to `width`, keeping as much as possible around each mark. */
static void cut(char *text, const size_t *marks, int count, size_t width)
{
    size_t piece_len = width, used = width + 1;
    char *out = xmalloc((width + 2) * (MARKS_MAX + 1));
    for (; used > width && piece_len > 0; piece_len--) {
        used = pieces(text, marks, count, piece_len, out);
    }

    memcpy(text, out, width);
    text[used < width ? used : width] = '\0';
    free(out);
}

static void cut_column(struct column *column, size_t rows, int width)
{
    char **sorted = calloc(rows + 1, sizeof *sorted);

    /* Common prefix with the previous text; SIZE_MAX: equal. */
    size_t *same = calloc(rows + 1, sizeof *same);

    for (size_t i = 0; sorted != NULL && i < rows; i++) {
        sorted[i] = column->cells[i];
        if (text_width(sorted[i]) > width) {
            plain(sorted[i]);
        }
    }

    if (sorted != NULL && same != NULL) {
        qsort(sorted, rows, sizeof *sorted, by_text);
        for (size_t i = 1; i < rows; i++) {
            same[i] =
                strcmp(sorted[i - 1], sorted[i]) == 0 ? SIZE_MAX : common(sorted[i - 1], sorted[i]);
        }

        for (size_t i = 0; i < rows; i++) {
            size_t marks[MARKS_MAX];
            if (text_width(sorted[i]) > width) {
                cut(sorted[i], marks, marks_find(same, rows, i, marks), (size_t)width);
            }
        }
    }

    free(sorted);
    free(same);
    column->width = width;
}

/* Make the rows fit into `width_max` columns. */
static void fit(struct column *columns, const struct cli_column *specs, size_t count, size_t rows,
                int width_max)
{
    int total = -GAP;
    for (size_t i = 0; i < count; i++) {
        total += columns[i].width + GAP;
    }

    for (size_t i = count; i-- > 0 && total > width_max;) {
        if ((specs[i].flags & CLI_COLUMN_OPTIONAL) != 0) {
            total -= columns[i].width + GAP;
            columns[i].width = 0;
        }
    }

    while (total > width_max) { /* narrow the widest column by one */
        size_t widest = count;
        for (size_t i = 0; i < count; i++) {
            bool can_shrink = (specs[i].flags & CLI_COLUMN_CUT) != 0 && columns[i].width > CUT_MIN;
            if (can_shrink && (widest == count || columns[i].width > columns[widest].width)) {
                widest = i;
            }
        }

        if (widest == count) {
            break;
        }

        columns[widest].width--;
        total--;
    }

    for (size_t i = 0; i < count; i++) {
        if ((specs[i].flags & CLI_COLUMN_CUT) != 0) {
            cut_column(&columns[i], rows, columns[i].width);
        }
    }
}

/* ---- printing ------------------------------------------------------------------------------ */

/* Print at most `columns` columns of a text. */
static void print_text(const char *text, int columns)
{
    for (; *text != '\0'; text++) {
        columns -= ((unsigned char)*text & 0xc0) != 0x80;
        if (columns < 0) {
            return;
        }

        if (*text == GAP_MARK) {
            fputs("\xe2\x80\xa6", stdout); /* an ellipsis, in UTF-8 */
        } else {
            putchar(*text);
        }
    }
}

/* Print one row, or the headings if `row` is SIZE_MAX.
 * @param width_max  the width of the terminal; 0: unlimited */
static void print_cells(const struct column *columns, const struct cli_column *specs, size_t count,
                        size_t row, int width_max)
{
    int pending = 0; /* blanks before the next cell; a line has no trailing blanks */
    int left = width_max > 0 ? width_max : INT_MAX;
    for (size_t i = 0; i < count && left > pending; i++) {
        const char *text = row == SIZE_MAX ? specs[i].heading : columns[i].cells[row];
        int width = text_width(text), blanks = columns[i].width - width;
        if (columns[i].width == 0) {
            continue;
        }

        int before = pending + (columns[i].right ? blanks : 0);
        before = MIN(before, left);
        printf("%*s", before, "");
        print_text(text, left - before);
        left -= before + width;
        pending = GAP + (columns[i].right ? 0 : blanks);
    }

    putchar('\n');
}

void cli_print_table(const json_t *rows, const struct cli_column *specs)
{
    struct column columns[COLUMNS_MAX] = {{.width = 0}};
    size_t count = 0, row_count = json_array_size(rows);
    int width_max = cli_terminal_width();

    for (; specs[count].heading != NULL; count++) {
        struct column *column = &columns[count];
        column->width = text_width(specs[count].heading);

        column->cells = calloc(row_count + 1, sizeof *column->cells);
        for (size_t i = 0; i < row_count && column->cells != NULL; i++) {
            const json_t *value = json_object_get(json_array_get(rows, i), specs[count].key);
            column->cells[i] = cell_text(value, specs[count].flags);
            column->right = column->right || json_is_number(value);
            int width = text_width(column->cells[i]);
            column->width = MAX(column->width, width);
        }

        if (column->cells == NULL) {
            exit(cli_error(STI_E_NO_MEMORY, NULL));
        }
    }

    if (width_max > 0) {
        fit(columns, specs, count, row_count, width_max);
    }

    print_cells(columns, specs, count, SIZE_MAX, width_max);
    for (size_t i = 0; i < row_count; i++) {
        print_cells(columns, specs, count, i, width_max);
    }

    for (size_t i = 0; i < count; i++) {
        for (size_t r = 0; r < row_count; r++) {
            free(columns[i].cells[r]);
        }
        free(columns[i].cells);
    }
}
