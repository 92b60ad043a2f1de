/* csv_row.c -- gives libcsv one line at a time, so that each error has its line; see csv_row.h. */
#include "csv_row.h"

#include <csv.h>
#include <string.h>
#include <strings.h>

#include "lib/base/xalloc.h"
#include "lib/serde/json_out.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

enum { CELL_GROWTH_BYTES = 1 << 20 }; /* libcsv would grow its buffer by 128 bytes */

void csv_separators_find(const char *line, size_t len, char out[static 5])
{
    bool is_quoted = false;

    memset(out, 0, 5);
    for (size_t i = 0; i < len; i++) {
        is_quoted ^= line[i] == '"';
        if (!is_quoted && memchr(",;\t|", line[i], 4) != NULL && strchr(out, line[i]) == NULL) {
            out[strlen(out)] = line[i];
        }
    }
}

char csv_separator_named(const char *line, size_t len)
{
    return len == 5 && strncasecmp(line, "sep=", 4) == 0 && line[4] != '"' ? line[4] : '\0';
}

static int is_never_space(unsigned char byte)
{
    (void)byte;
    return 0;
}

void csv_row_init(struct csv_row *row, char separator, bool is_padded)
{
    *row = (struct csv_row){.cells = xcalloc(CSV_CELLS_MAX, sizeof *row->cells),
                            .parser = xmalloc(sizeof *row->parser),
                            .separator = separator,
                            .is_padded = is_padded};

    (void)csv_init(row->parser, CSV_STRICT | CSV_REPALL_NL | CSV_EMPTY_IS_NULL);
    csv_set_delim(row->parser, (unsigned char)separator);
    csv_set_blk_size(row->parser, CELL_GROWTH_BYTES);
    csv_set_space_func(row->parser, is_padded ? NULL : is_never_space);
}

void csv_row_fini(struct csv_row *row)
{
    csv_free(row->parser);
    free(row->parser);
    free(row->cells);
    free(row->bytes.data);
    *row = (struct csv_row){0};
}

static void cell_add(struct csv_row *row, const char *text, size_t len)
{
    if (row->count < CSV_CELLS_MAX) {
        row->cells[row->count] = (struct csv_cell){text, len};
    }
    row->count++;
}

/* Find the first byte that a JSON string cannot have as it is, or return `end`. */
static const char *plain_pass(const char *at, const char *end)
{
    for (;;) {
        at = (const char *)json_plain_pass((const uint8_t *)at, (const uint8_t *)end);
        size_t len = at < end ? sti_utf8_len(at, (size_t)(end - at)) : 0;
        if (len < 2) {
            return at;
        }
        at += len;
    }
}

/* Most lines have nothing to unescape or escape. They need neither a parser nor a copy, which would
 * double the time of a load. @return false for any other line */
static bool plain_split(struct csv_row *row, const char *at, const char *end)
{
    for (const char *stop = plain_pass(at, end);; at++) {
        stop = stop < at ? plain_pass(at, end) : stop;

        if (at == stop && at < end && *at == '"') {
            stop = plain_pass(++at, end);
            if (stop == end || *stop != '"') {
                return false;
            }
            cell_add(row, at, (size_t)(stop - at));
            at = stop + 1;
        } else {
            const char *next = memchr(at, row->separator, (size_t)(stop - at));
            next = next != NULL ? next : stop;
            cell_add(row, next > at ? at : NULL, (size_t)(next - at));
            at = next;
        }

        if (at == end || *at != row->separator) {
            return at == end;
        }
    }
}

/* The buffer may still move, so the cell gets its address when the row has ended. */
static void on_cell(void *text, size_t len, void *arg)
{
    struct csv_row *row = arg;

    buffer_put(&row->bytes, text, len);
    cell_add(row, text != NULL ? "" : NULL, len);
}

static void on_row_end(int byte, void *arg)
{
    struct csv_row *row = arg;

    (void)byte;
    row->has_ended = true;
}

static bool parse(struct csv_row *row, const char *text, size_t len)
{
    bool is_parsed = csv_parse(row->parser, text, len, on_cell, on_row_end, row) == len;

    if (row->bytes.failed || csv_error(row->parser) > CSV_EPARSE) {
        xalloc_fail();
    }
    return is_parsed;
}

bool csv_row_add(struct csv_row *row, const char *line, size_t len, const char *ending)
{
    if (!row->is_open) {
        row->count = row->bytes.len = 0;
        row->has_ended = false;
        row->is_plain = !row->is_padded && plain_split(row, line, line + len);
        if (row->is_plain) {
            return true;
        }
        row->count = 0;
    }

    /* A row that ends before its line does has a CR outside of quotes. */
    if (!parse(row, line, len) || row->has_ended || !parse(row, ending, strlen(ending))) {
        return false;
    }

    row->is_open = !row->has_ended;
    for (size_t i = 0, pos = 0; !row->is_open && i < MIN(row->count, CSV_CELLS_MAX); i++) {
        if (row->cells[i].len > 0) {
            row->cells[i].text = (const char *)row->bytes.data + pos;
            pos += row->cells[i].len;
        }
    }
    return true;
}

int csv_row_of_names(struct csv_row *row, const char *names, struct sti_err *err)
{
    csv_row_init(row, ',', true);
    if (!csv_row_add(row, names, strlen(names), "\n") || row->is_open || row->count == 0 ||
        row->count > CSV_CELLS_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "--columns: expected names with commas between them, such as "
                           "id,\"name, first\"");
    }
    return STI_OK;
}

static bool needs_quotes(char separator, const char *text, size_t len)
{
    static const bool is_special[256] = {['"'] = true,  [','] = true,  [';'] = true, ['|'] = true,
                                         ['\t'] = true, ['\r'] = true, ['\n'] = true};

    for (size_t i = 0; i < len; i++) {
        if (is_special[(unsigned char)text[i]] || text[i] == separator) {
            return true;
        }
    }
    return len == 0 || text[0] == ' ' || text[len - 1] == ' ';
}

void csv_cell_put(struct buffer *out, char separator, char prefix, const char *text, size_t len)
{
    if (prefix == '\0' && !needs_quotes(separator, text, len)) {
        buffer_put(out, text, len);
        return;
    }

    /* The prefix takes the place of the opening quote, which moves before it. */
    size_t shift = prefix != '\0', room = 2 * len + 2;
    uint8_t *to = buffer_extend(out, shift + room);
    if (to != NULL) {
        out->len -= room - csv_write(to + shift, room, len > 0 ? text : "", len);
        to[shift] = (uint8_t)prefix;
        to[0] = '"';
    }
}
