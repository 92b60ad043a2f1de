/* csv_input.c -- reads the header of a CSV file, and writes its cells as JSON; see csv_input.h. */
#include "csv_input.h"

#include <ctype.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <strings.h>

#include "csv_mark.h"
#include "field_path.h"
#include "lib/base/xalloc.h"
#include "lib/serde/json_out.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

enum { SHOWN_MAX = 30 }; /* bytes of a cell in a message */

#define TITLE_ADVICE "If a title is above the header, drop it with `tail -n +2`"

void csv_input_fini(struct csv_input *in)
{
    for (size_t i = 0; i < in->column_count; i++) {
        free((void *)(uintptr_t)in->columns[i].name);
    }

    free(in->columns);
    free(in->labels.data);
    free(in->label_starts);
    free(in->json.data);
    free(in->key.data);
    jtree_fini(&in->tree);
    csv_row_fini(&in->row);
}

static bool cell_is(struct csv_cell cell, const char *text)
{
    return cell.len == strlen(text) && (cell.len == 0 || memcmp(cell.text, text, cell.len) == 0);
}

static struct csv_cell cell_trim(struct csv_cell cell)
{
    for (; cell.len > 0 && cell.text[0] == ' '; cell.len--) {
        cell.text++;
    }
    while (cell.len > 0 && cell.text[cell.len - 1] == ' ') {
        cell.len--;
    }
    return cell;
}

static struct csv_cell cell_unmark(const struct csv_input *in, struct csv_cell cell)
{
    if (cell.len > 0 && cell.text[0] == CSV_MARK && !in->options.is_verbatim &&
        csv_needs_mark(cell.text, cell.len)) {
        return (struct csv_cell){cell.text + 1, cell.len - 1};
    }
    return cell;
}

static int not_utf8(struct sti_err *err)
{
    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "the text is not UTF-8: save it as \"CSV UTF-8\", or convert it with iconv");
}

/* ---- the header ------------------------------------------------------------------------------ */

/* True if a space follows each separator, as in "id, name". */
static bool is_padded(const char *line, size_t len, char separator)
{
    size_t count = 0;

    for (size_t i = 0; i + 1 < len; i++) {
        if (line[i] == separator && line[i + 1] != ' ') {
            return false;
        }
        count += line[i] == separator;
    }
    return count > 0;
}

/* Choose the separator by the first line. @return STI_E_WOULD_BLOCK if the next one decides */
static int dialect_choose(struct csv_input *in, const char *line, size_t len, struct sti_err *err)
{
    char *separator = &in->options.separator, found[5];

    char named = csv_separator_named(line, len);
    if (named != '\0' || len == 0) {
        *separator = *separator != '\0' ? *separator : named;
        return STI_E_WOULD_BLOCK;
    }

    if (*separator == '\0') {
        csv_separators_find(line, len, found);
        if (strlen(found) > 1) {
            (void)sti_err_set(err, STI_E_INVALID_ARGUMENT,
                              "the separator is ambiguous, because the line has both '%c' and "
                              "'%c': choose it with --csv-separator",
                              found[0], found[1]);
            return STI_E_INVALID_ARGUMENT;
        }
        in->has_one_column = found[0] == '\0';
        *separator = in->has_one_column ? ',' : found[0];
    }

    csv_row_init(&in->row, *separator,
                 in->options.columns == NULL && is_padded(line, len, *separator));
    return STI_OK;
}

/* @param seen  an object with the earlier names */
static int column_add(struct csv_input *in, struct csv_cell cell, json_t *seen, struct sti_err *err)
{
    cell = cell_trim(cell_unmark(in, cell));
    char *name = xcheck(strndup(cell.len > 0 ? cell.text : "", cell.len));
    size_t index = in->column_count++;

    in->columns[index].name = name;
    json_put(&in->labels, ",");
    if (strlen(name) != cell.len || !json_put_string(&in->labels, name, cell.len)) {
        return not_utf8(err);
    }
    json_put(&in->labels, ":");
    in->label_starts[index + 1] = in->labels.len;

    if (name[0] != '\0' && json_object_get(seen, name) != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "two columns have the name \"%.*s\"",
                           SHOWN_MAX, name);
    }
    if (json_object_set_new(seen, name, json_integer((json_int_t)index)) != 0 ||
        in->labels.failed) {
        xalloc_fail();
    }
    return STI_OK;
}

/* Refuse a column that a JSON Schema would let pass unchecked, beside the property that was meant. */
static int column_check(const struct serde_field *column, struct sti_err *err)
{
    if (column->similar == NULL) {
        return STI_OK;
    }

    bool is_part = strlen(column->name) > strlen(column->similar);
    return sti_err_set(
        err, STI_E_INVALID_ARGUMENT, "the column \"%.60s\" %s the schema's \"%.*s\": %s",
        column->name, is_part ? "is a part of" : "differs only by case from", SHOWN_MAX,
        column->similar,
        is_part ? "use one column of that name, with JSON in its cells" : "rename it");
}

static int columns_set(struct csv_input *in, const struct csv_row *names, struct sti_err *err)
{
    if (names->count > CSV_CELLS_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "there are more than %d columns",
                           CSV_CELLS_MAX);
    }

    json_t *seen = xcheck(json_object());
    int rc = STI_OK;

    in->columns = xcalloc(names->count + 1, sizeof *in->columns);
    in->label_starts = xcalloc(names->count + 1, sizeof *in->label_starts);
    for (size_t i = 0; rc == STI_OK && i < names->count; i++) {
        rc = column_add(in, names->cells[i], seen, err);
    }

    const json_t *key = in->key_field != NULL ? json_object_get(seen, in->key_field) : NULL;
    in->key_index = key != NULL ? (size_t)json_integer_value(key) : SIZE_MAX;
    in->has_only_strings =
        in->schema == NULL && in->null_value == NULL && json_object_get(seen, "") == NULL;
    json_decref(seen);
    if (rc == STI_OK && in->key_field != NULL && key == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "--key-field: there is no column \"%.*s\"; the first is \"%.*s\"",
                           SHOWN_MAX, in->key_field, SHOWN_MAX, in->columns[0].name);
    }

    if (rc == STI_OK && in->schema != NULL) {
        in->schema->codec->fields(in->schema, in->columns, in->column_count);
    }
    for (size_t i = 0; rc == STI_OK && i < in->column_count; i++) {
        rc = column_check(&in->columns[i], err);
    }
    return rc;
}

static int header_of_option(struct csv_input *in, struct sti_err *err)
{
    struct csv_row names;

    int rc = csv_row_of_names(&names, in->options.columns, err);
    if (rc == STI_OK) {
        rc = columns_set(in, &names, err);
    }
    csv_row_fini(&names);
    return rc;
}

static int header_of_row(struct csv_input *in, struct sti_err *err)
{
    struct csv_cell first = in->row.cells[0];
    struct number number;

    /* The row would be lost as data. */
    if (first.len > 0 && number_parse(first.text, first.len, &number)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the header begins with a number: if there is none, name the columns "
                           "with --columns");
    }

    int rc = columns_set(in, &in->row, err);
    return rc == STI_OK ? STI_E_WOULD_BLOCK : rc;
}

/* ---- cells: these return false, with nothing written, if the cell is of another type --------- */

static bool boolean_put(struct buffer *out, struct csv_cell cell, bool is_only_type)
{
    static const char *const words[] = {"false", "true", "f", "t", "0", "1"};

    for (size_t i = 0; i < (is_only_type ? countof(words) : 2); i++) {
        if (cell.len == strlen(words[i]) && strncasecmp(cell.text, words[i], cell.len) == 0) {
            json_put(out, words[i % 2]);
            return true;
        }
    }
    return false;
}

/* Write a cell that is JSON of one of these two kinds. */
static bool literal_put(struct csv_input *in, struct csv_cell cell, enum jnode_kind one,
                        enum jnode_kind other)
{
    const struct jnode *json = jtree_parse(&in->tree, cell.text, cell.len, JTREE_STRICT);
    if (!jnode_is(json, one) && !jnode_is(json, other)) {
        return false;
    }

    jnode_put(&in->json, json);
    return true;
}

/* Write a number as JSON does: without a plus or leading zeros, and with a digit before a point. */
static bool number_put(struct buffer *out, struct csv_cell cell, char mark)
{
    const char *at = cell.text, *end = at + cell.len;
    size_t start = out->len;

    json_put_bytes(out, "-", *at == '-');
    at += *at == '-' || *at == '+';
    while (end - at > 1 && at[0] == '0' && isdigit((unsigned char)at[1])) {
        at++;
    }
    if (at == end || (*at != mark && !isdigit((unsigned char)*at)) ||
        (mark != '.' && memchr(at, '.', (size_t)(end - at)) != NULL)) {
        out->len = start;
        return false;
    }

    json_put_bytes(out, "0", *at == mark);
    json_put_bytes(out, at, (size_t)(end - at));
    if (out->failed) {
        return true;
    }

    uint8_t *point = mark != '.' ? memchr(out->data + start, mark, out->len - start) : NULL;
    if (point != NULL) {
        *point = '.';
    }

    struct number number;
    bool is_number = number_parse(out->data + start, out->len - start, &number);
    out->len = is_number ? out->len : start;
    return is_number;
}

/* True for a text such as 1.234. Where semicolons are usual, that is a thousand and more. */
static bool may_have_thousands(struct csv_cell cell)
{
    size_t sign = cell.text[0] == '-' || cell.text[0] == '+';
    return cell.len >= sign + 5 && cell.len <= sign + 7 && cell.text[sign] != '0' &&
           cell.text[cell.len - 4] == '.';
}

/* Write a cell of a column that accepts numbers, but no strings. */
static int number_cell_put(struct csv_input *in, struct csv_cell cell, struct sti_err *err)
{
    const struct csv_options *o = &in->options;
    int shown = (int)MIN(cell.len, SHOWN_MAX);

    if (!number_put(&in->json, cell, o->decimal_mark != '\0' ? o->decimal_mark : '.')) {
        if (cell_is(cell, "NaN") || cell_is(cell, "Infinity") || cell_is(cell, "-Infinity")) {
            (void)json_put_string(&in->json, cell.text, cell.len);
            return STI_OK;
        }

        bool has_comma = o->decimal_mark == '\0' && memchr(cell.text, ',', cell.len) != NULL;
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT, "\"%.*s\" is not a number%s", shown, cell.text,
            has_comma ? ": use --decimal-mark , unless the comma separates thousands"
                      : ", which the schema needs; --null-value names a text for no value");
    }

    if (o->decimal_mark == '\0' && o->separator == ';' && may_have_thousands(cell)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.*s is ambiguous in a file with semicolons: use --decimal-mark . if "
                           "the point does not separate thousands",
                           shown, cell.text);
    }
    return STI_OK;
}

static bool has_exponent(struct csv_cell cell)
{
    return memchr(cell.text, 'E', cell.len) != NULL || memchr(cell.text, 'e', cell.len) != NULL;
}

/* Refuse a number that would fit a column of whole numbers, but is not what its author has meant. */
static int whole_number_check(const struct serde_field *column, struct csv_cell cell,
                              struct sti_err *err)
{
    int shown = (int)MIN(cell.len, SHOWN_MAX);
    struct number number;

    if (has_exponent(cell)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.*s has an exponent, so a spreadsheet has probably cut its digits: "
                           "export the column as text",
                           shown, cell.text);
    }
    if (column->time_digits > 0 && number_parse(cell.text, cell.len, &number) && number.count > 0 &&
        (int64_t)number.count + number.exponent < column->time_digits) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%.*s would be a time near 1970. It may be a date, a spreadsheet's day "
                           "number or in another unit: write it as 2026-12-18T10:00:00Z",
                           shown, cell.text);
    }
    return STI_OK;
}

/* Write a cell that is not empty. If it has none of the types, the encoder refuses its string. */
static int cell_put(struct csv_input *in, const struct serde_field *column, struct csv_cell cell,
                    unsigned accepts, struct sti_err *err)
{
    unsigned types = accepts & ~(unsigned)ACCEPTS_NULL;
    bool is_whole = (types & ACCEPTS_FRACTION) == 0;
    struct csv_cell word = (types & ACCEPTS_TEXT) != 0 ? cell : cell_trim(cell);

    if (types != ACCEPTS_TEXT && word.len > 0) {
        if (((types & ACCEPTS_BOOLEAN) != 0 &&
             boolean_put(&in->json, word, types == ACCEPTS_BOOLEAN)) ||
            ((types & ACCEPTS_CONTAINER) != 0 &&
             literal_put(in, word, JNODE_OBJECT, JNODE_ARRAY))) {
            return STI_OK;
        }
        if ((types & (ACCEPTS_NUMBER | ACCEPTS_TEXT | ACCEPTS_WORD)) == ACCEPTS_NUMBER) {
            int rc = number_cell_put(in, word, err);
            return rc == STI_OK && is_whole ? whole_number_check(column, word, err) : rc;
        }

        /* Where a text is possible, 12e4 is rather an ID than a whole number. */
        bool is_id = is_whole && (types & ACCEPTS_TEXT) != 0 && has_exponent(word);
        if ((types & ACCEPTS_NUMBER) != 0 && !is_id &&
            literal_put(in, word, JNODE_NUMBER, JNODE_NUMBER)) {
            return is_whole ? whole_number_check(column, word, err) : STI_OK;
        }
    }
    return json_put_string(&in->json, word.text, word.len) ? STI_OK : not_utf8(err);
}

/* The JSON of a cell without a value. @return NULL: the member is left out, and gets its default */
static const char *absence_of(struct csv_cell cell, unsigned accepts)
{
    bool is_text = (accepts & ACCEPTS_TEXT) != 0 && cell.len == 0;

    /* As in PostgreSQL, only quotes make an empty text where null is possible. */
    if ((accepts & ACCEPTS_NULL) != 0 && !(is_text && cell.text != NULL)) {
        return "null";
    }
    return is_text ? "\"\"" : NULL;
}

/* ---- rows ------------------------------------------------------------------------------------ */

/* A shortcut of member_put, for a whole row of strings that need no change.
 * @return false, with nothing written, if it does not apply */
static bool plain_members_put(struct csv_input *in)
{
    const struct csv_cell *cells = in->row.cells;
    const uint8_t *labels = in->labels.data;
    const size_t *starts = in->label_starts, count = in->column_count;

    if (!in->row.is_plain || !in->has_only_strings) {
        return false;
    }

    uint8_t *begin = json_reserve(&in->json, in->labels.len + in->row_bytes + 2 * count),
            *to = begin;
    for (size_t i = 0; to != NULL && i < count; i++) {
        const struct csv_cell cell = cells[i];
        if (cell.len > 0 && cell.text[0] == CSV_MARK) {
            return false;
        }

        to = mempcpy(to, labels + starts[i], starts[i + 1] - starts[i]);
        *to++ = '"';
        to = cell.len > 0 ? mempcpy(to, cell.text, cell.len) : to;
        *to++ = '"';
    }

    in->json.len += (size_t)(to - begin);
    return true;
}

/* A title has only one cell with text. */
static int unnamed_refuse(const struct csv_input *in, size_t index, struct sti_err *err)
{
    size_t named = 0;

    for (size_t i = 0; i < in->column_count; i++) {
        named += in->columns[i].name[0] != '\0';
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "column %zu has no name in the header. %s",
                       index + 1,
                       index == 0  ? "Add one, or in pandas leave the index out with index=False"
                       : named > 1 ? "Add one"
                                   : TITLE_ADVICE);
}

/* Make the key of the JSON that was written from `pos` on, so that 007 and 7.0 are one key. */
static void key_put(struct csv_input *in, size_t pos)
{
    const struct jnode *json =
        jtree_parse(&in->tree, in->json.data + pos, in->json.len - pos, JTREE_LENIENT);

    if (json != NULL) {
        field_key_put(&in->key, json);
    }
}

static int member_put(struct csv_input *in, size_t index, struct sti_err *err)
{
    const struct serde_field *column = &in->columns[index];
    struct csv_cell cell = in->row.cells[index];

    /* Some programs end each row with a separator. */
    if (column->name[0] == '\0') {
        return cell.len == 0 ? STI_OK : unnamed_refuse(in, index, err);
    }
    if (cell.len == 0 && cell.text == NULL && column->is_optional) {
        return STI_OK;
    }

    bool is_null = in->null_value != NULL && cell_is(cell, in->null_value);
    unsigned accepts = column->accepts;
    if (accepts == 0) {
        accepts = ACCEPTS_TEXT | (is_null ? ACCEPTS_NULL : 0);
    }

    bool is_absent = is_null || cell.len == 0;
    const char *absence = is_absent ? absence_of(cell, accepts) : NULL;
    if (is_absent && absence == NULL) {
        return STI_OK;
    }

    const size_t *label = &in->label_starts[index];
    json_put_bytes(&in->json, in->labels.data + label[0], label[1] - label[0]);
    if (is_absent) {
        json_put(&in->json, absence);
        return STI_OK;
    }

    size_t pos = in->json.len;
    int rc = cell_put(in, column, cell_unmark(in, cell), accepts, err);
    if (rc == STI_OK && index == in->key_index && in->schema != NULL && !in->json.failed) {
        key_put(in, pos);
    }
    return rc == STI_OK ? rc : sti_err_wrap(err, rc, "column %.*s", SHOWN_MAX, column->name);
}

/* True for an empty line, and for the bare separators that a spreadsheet writes for an empty row. */
static bool row_is_empty(const struct csv_row *row)
{
    for (size_t i = 0; i < MIN(row->count, CSV_CELLS_MAX); i++) {
        if (row->cells[i].text != NULL) {
            return false;
        }
    }
    return row->count <= CSV_CELLS_MAX;
}

static bool row_repeats_header(const struct csv_input *in)
{
    for (size_t i = 0; i < in->column_count; i++) {
        if (!cell_is(in->row.cells[i], in->columns[i].name)) {
            return false;
        }
    }
    return in->column_count > 1;
}

static int row_put(struct csv_input *in, struct csv_record *out, struct sti_err *err)
{
    if (in->row.count == 1 && in->column_count > 1 && cell_trim(in->row.cells[0]).len == 0) {
        return STI_E_WOULD_BLOCK;
    }
    if (in->row.count != in->column_count) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the row has %zu cell%s, but %s has %zu%s",
                           in->row.count, in->row.count == 1 ? "" : "s",
                           in->options.columns != NULL ? "--columns" : "the header",
                           in->column_count, in->json.data == NULL ? ". " TITLE_ADVICE : "");
    }
    if (row_repeats_header(in)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the row repeats the names of the columns: remove it, or load each file "
                           "by itself");
    }

    int rc = STI_OK;
    in->json.len = in->key.len = 0;
    bool is_written = plain_members_put(in);
    for (size_t i = 0; !is_written && rc == STI_OK && i < in->column_count; i++) {
        rc = member_put(in, i, err);
    }
    json_put(&in->json, in->json.len > 0 ? "}" : "{}");
    if (in->json.failed || in->key.failed) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    in->json.data[0] = '{'; /* in place of the first comma */

    *out = (struct csv_record){.json = in->json.data, .json_len = in->json.len};
    if (rc != STI_OK || in->key_field == NULL) {
        return rc;
    }

    out->key = cell_unmark(in, in->row.cells[in->key_index]);
    if (out->key.len == 0 || (in->null_value != NULL && cell_is(out->key, in->null_value))) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "--key-field: the cell has no value");
    }
    if (in->key.len > 0) {
        out->key = (struct csv_cell){(const char *)in->key.data, in->key.len};
    }
    return STI_OK;
}

/* Add a line to the row. @return STI_E_WOULD_BLOCK if the row goes on, or is empty */
static int row_extend(struct csv_input *in, const struct lines *lines, const char *line, size_t len,
                      struct sti_err *err)
{
    if (!in->row.is_open) {
        in->row_line = lines->number;
        in->row_bytes = 0;
    }

    /* With only one column in the header, this may be the real header, below a title. */
    if (in->has_one_column && !in->row.is_open) {
        char found[5];
        csv_separators_find(line, len, found);
        if (found[0] != '\0') {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "the row has '%c', but the first one has no separator: choose it "
                               "with --csv-separator. " TITLE_ADVICE,
                               found[0]);
        }
    }

    in->row_bytes += len + 1;
    if (in->row_bytes > lines->line_max + 1) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "the row from line %llu lacks a closing quote, or is too large",
                           (unsigned long long)in->row_line);
    }
    if (!csv_row_add(&in->row, line, len, lines->ending)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "the row from line %llu is not CSV: a cell with a quote or CR must be in "
            "quotes, and each quote in it doubled",
            (unsigned long long)in->row_line);
    }

    bool is_empty = !in->row.is_open && row_is_empty(&in->row);
    in->empty_row_count += is_empty && in->row.count > 1;
    return in->row.is_open || is_empty ? STI_E_WOULD_BLOCK : STI_OK;
}

int csv_input_add(struct csv_input *in, const struct lines *lines, const char *line, size_t len,
                  struct csv_record *out, struct sti_err *err)
{
    int rc = STI_OK;

    if (in->row.cells == NULL) {
        (void)sti_text_start(&line, &len); /* with a delimiter, the line still has its mark */
        rc = dialect_choose(in, line, len, err);
    }
    if (rc == STI_OK) {
        rc = row_extend(in, lines, line, len, err);
    }
    if (rc == STI_OK && in->columns == NULL) {
        rc = in->options.columns != NULL ? header_of_option(in, err) : header_of_row(in, err);
    }
    return rc == STI_OK ? row_put(in, out, err) : rc;
}

int csv_input_end(const struct csv_input *in, struct sti_err *err)
{
    return in->row.is_open ? sti_err_set(err, STI_E_INVALID_ARGUMENT,
                                         "the row from line %llu lacks a closing quote",
                                         (unsigned long long)in->row_line)
                           : STI_OK;
}
