/* not_lines.c -- the marks of other kinds of files; see not_lines.h. */
#include "not_lines.h"

#include <string.h>

#include "streamit/text.h"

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
    for (size_t i = 0; i < sizeof binaries / sizeof *binaries; i++) {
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

/* Begin to watch a file if its first line may be a header. Prose has a space after a comma. */
static bool csv_begin(struct not_lines *state, const char *line, size_t len)
{
    char found[5];

    csv_separators_find(line, len, found);
    if (!state->refuses_csv || found[0] == '\0' ||
        (memchr(line, '"', len) == NULL && memmem(line, len, (char[]){found[0], ' '}, 2) != NULL)) {
        return false;
    }

    csv_row_init(&state->row, found[0], false);
    return true;
}

static int csv_check(struct not_lines *state, const char *line, size_t len, struct sti_err *err)
{
    struct csv_row *row = &state->row;
    if (!csv_row_add(row, line, len, "\n")) {
        return STI_E_END;
    }

    if (state->column_count == 0) {
        state->column_count = row->count + row->is_open;
    }
    if (row->is_open && row->count < state->column_count) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "this CSV row has a line break in quotes: use --format csv. "
                           "--delimiter '\\n' sends each line as it is");
    }
    return !row->is_open && row->count == state->column_count ? STI_OK : STI_E_END;
}

int not_lines_inspect(void *arg, const char *line, size_t len, struct sti_err *err)
{
    struct not_lines *state = arg;
    bool is_first = state->column_count == 0;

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

    len = untrimmed - (size_t)(text - line);
    return is_first && !csv_begin(state, text, len) ? STI_E_END : csv_check(state, text, len, err);
}

void not_lines_fini(struct not_lines *state)
{
    csv_row_fini(&state->row);
}
