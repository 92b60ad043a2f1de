/* not_lines.c -- the marks of other kinds of files; see not_lines.h. */
#include "not_lines.h"

#include <stdcountof.h>
#include <string.h>

#include "csv_row.h"
#include "streamit/text.h"

enum {
    ROWS_PER_MISFIT = 10,    /* a table has no more rows with another number of cells */
    DOUBTFUL_LINES_MAX = 100 /* a quote that stays open for longer is a stray one */
};

#define MARK(text)    text, sizeof text - 1
#define PIPE(command) "use `" command " | streamit produce TOPIC`"

static const struct {
    size_t pos;
    const char *mark;
    size_t len;
    const char *kind, *advice;
} binaries[] = {
    {0, MARK("\x1f\x8b\x08"), "a gzip file", PIPE("gzip -dc FILE")},
    {0, MARK("\x28\xb5\x2f\xfd"), "a zstd file", PIPE("zstd -dc FILE")},
    {0, MARK("\3757zXZ\0"), "an xz file", PIPE("xz -dc FILE")},
    {4, MARK("1AY&SY"), "a bzip2 file", PIPE("bzip2 -dc FILE")},
    {0, MARK("\x04\x22\x4d\x18"), "an lz4 file", PIPE("lz4 -dc FILE")},
    {0, MARK("7z\xbc\xaf\x27\x1c"), "a 7z archive", PIPE("7z x -so FILE")},
    {257, MARK("ustar"), "a tar archive", PIPE("tar -xOf FILE")},
    {0, MARK("PK\3\4"), "a zip archive or a spreadsheet",
     PIPE("unzip -p FILE") ", or save the sheet as CSV"},
    {0, MARK("\xd0\xcf\x11\xe0"), "an Office file", "save it as CSV, and use --format csv"},
    {0, MARK("Obj\1"), "an Avro container", PIPE("avro cat FILE")},
    {0, MARK("PAR1\x15"), "a Parquet file", "export it as JSON lines or CSV"},
};

static int binary_check(const char *line, size_t len, struct sti_err *err)
{
    for (size_t i = 0; i < countof(binaries); i++) {
        size_t pos = binaries[i].pos;

        /* A text may have the word ustar too, but no zero before it. */
        if (len >= pos + binaries[i].len &&
            memcmp(line + pos, binaries[i].mark, binaries[i].len) == 0 &&
            (pos == 0 || line[pos - 1] == '\0' || memcmp(line, "BZh", 3) == 0)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "this is %s: %s. --whole-file sends it as one record",
                               binaries[i].kind, binaries[i].advice);
        }
    }
    return STI_OK;
}

/* Skip the characters of a set. */
static const char *pass(const char *at, const char *end, const char *set)
{
    while (at < end && *at != '\0' && strchr(set, *at) != NULL) {
        at++;
    }
    return at;
}

/* Refuse a line that begins an object or array, and leaves it open. A line of a log may begin with
 * a bracket too, but then no quote follows. */
static int json_check(const char *line, size_t len, struct sti_err *err)
{
    const char *end = line + len, *first = pass(line, end, " \t");
    const char *content = pass(first, end, "[{ \t");
    if (content == first || (content < end && *content != '"')) {
        return STI_OK;
    }

    bool is_array = *first == '[';
    bool has_objects = is_array && memchr(first, '{', (size_t)(content - first)) != NULL;
    if (memchr("[{,", end[-1], 3) == NULL && !(has_objects && end[-1] == '}')) {
        return STI_OK;
    }
    return sti_err_set(
        err, STI_E_INVALID_ARGUMENT,
        "this is a JSON %s of several lines: %s. --whole-file sends it as one record",
        is_array ? "array" : "object", is_array ? PIPE("jq -c '.[]' FILE") : PIPE("jq -c . FILE"));
}

/* True for a line that is rather from a log, code or prose than the names of columns. */
static bool is_sentence(const char *line, size_t len)
{
    return memchr("0123456789[#/<", line[0], 14) != NULL || memchr(line, ':', len) != NULL ||
           memchr(".!", line[len - 1], 2) != NULL;
}

/* Count the cells of a line. Unlike csv_row_add, this allows a quote within a cell, as in 5" pipe.
 * @return false if text follows a closing quote */
static bool cells_count(struct not_lines *state, const char *at, const char *end)
{
    for (;; at++) {
        if (!state->is_open) {
            state->cell_count++;
            at = pass(at, end, " ");
            state->is_open = at < end && *at == '"';
            at += state->is_open;
        }

        bool is_quoted = state->is_open;
        while (state->is_open) {
            at = memchr(at, '"', (size_t)(end - at));
            if (at == NULL) {
                return true;
            }
            state->is_open = ++at < end && *at == '"';
            at = state->is_open ? at + 1 : pass(at, end, " ");
        }

        /* The first cell of the header had a line break, and has hidden the separator. */
        if (is_quoted && state->separator == '\0' && end - at > 1 && at[1] != ' ' &&
            memchr(",;\t|", *at, 4) != NULL) {
            state->separator = *at;
        }

        const char *next = memchr(at, state->separator, (size_t)(end - at));
        size_t len = (size_t)((next != NULL ? next : end) - at);
        if (is_quoted && len > 0) {
            return false;
        }
        state->is_doubtful |= memchr(at, '"', len) != NULL;
        if (next == NULL) {
            return true;
        }
        at = next;
    }
}

static int csv_refuse(struct sti_err *err)
{
    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "this CSV row has a line break in quotes: use --format csv. "
                       "--delimiter '\\n' sends each line as it is");
}

/* Go on to watch a file if it may begin with a header. */
static int header_check(struct not_lines *state, const char *line, size_t len, struct sti_err *err)
{
    char found[5];

    if (state->line_count == 0 && state->separator == '\0') {
        state->separator = csv_separator_named(line, len);
        if (state->separator != '\0') {
            return STI_OK;
        }
        csv_separators_find(line, len, found);
        state->separator = found[0];
    }

    if (!cells_count(state, line, line + len) || state->is_doubtful ||
        ++state->line_count > DOUBTFUL_LINES_MAX) {
        return STI_E_END;
    }

    /* Prose has a space after a comma. */
    const char *first = memchr(line, state->separator, len - 1);
    bool is_padded = first != NULL && first[1] == ' ';
    if (state->is_open) {
        return is_padded && state->line_count == 1 && *line != '"' ? STI_E_END : STI_OK;
    }
    if (state->line_count > 1) {
        return state->cell_count > 1 ? csv_refuse(err) : STI_E_END;
    }

    state->column_count = state->cell_count;
    state->separator = state->separator != '\0' ? state->separator : ',';
    state->is_doubtful = state->column_count == 1 || (is_padded && memchr(line, '"', len) == NULL);
    return state->is_doubtful && is_sentence(line, len) ? STI_E_END : STI_OK;
}

static int row_check(struct not_lines *state, const char *line, size_t len, struct sti_err *err)
{
    if (!state->is_open) {
        state->cell_count = state->line_count = 0;
    }

    bool may_fit = cells_count(state, line, line + len) &&
                   state->cell_count <= state->column_count &&
                   ++state->line_count <= DOUBTFUL_LINES_MAX;
    if (may_fit && state->is_open) {
        return state->is_doubtful ? STI_OK : csv_refuse(err);
    }

    state->is_open = false;
    state->row_count++;
    if (may_fit && state->cell_count == state->column_count) {
        return state->line_count > 1 ? csv_refuse(err) : STI_OK;
    }

    state->is_doubtful = true;
    return state->misfit_count++ > state->row_count / ROWS_PER_MISFIT ? STI_E_END : STI_OK;
}

int not_lines_inspect(void *arg, const char *line, size_t len, struct sti_err *err)
{
    struct not_lines *state = arg;
    bool is_first = !state->has_begun;

    int rc = is_first ? binary_check(line, len, err) : STI_OK;
    if (rc != STI_OK) {
        return rc;
    }

    /* A final tab still separates two cells. */
    size_t untrimmed = len - (len > 0 && line[len - 1] == '\r');
    const char *text = line;
    if (sti_text_trim(&text, &len) != NULL) {
        return STI_E_END; /* lines.c refuses it */
    }
    if (len == 0) {
        return STI_OK;
    }

    rc = is_first ? json_check(text, len, err) : STI_OK;
    if (rc != STI_OK) {
        return rc;
    }

    state->has_begun = true;
    if (!state->refuses_csv) {
        return STI_E_END;
    }
    return state->column_count == 0
               ? header_check(state, text, untrimmed - (size_t)(text - line), err)
               : row_check(state, line, untrimmed, err);
}
