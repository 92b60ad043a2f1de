/* config_text.c -- expands @include lines, marks long integers, and quotes durations and sizes. */
#include "kernel/config/config_text.h"

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <apr_strings.h>

#include "lib/base/units.h"
#include "streamit/text.h"

enum { LEVELS_MAX = 16, FILES_MAX = 256, BYTES_MAX = 4 << 20 };

/* The text under construction. It is moved to the pool at the end. */
struct builder {
    apr_pool_t *pool;
    char *text;
    size_t len, capacity;
    struct kernel_config_line *origin;
    size_t line_count, line_capacity;
    unsigned file_count;
    struct sti_err *err;
};

/* One file while it is read. */
struct reader {
    const char *file;
    const char *at, *end;
    unsigned line;
    bool line_start;
};

static int grow(void **array, size_t *capacity, size_t need, size_t item)
{
    if (need <= *capacity) {
        return STI_OK;
    }

    size_t next = *capacity == 0 ? 256 : *capacity;
    while (next < need) {
        next *= 2;
    }

    void *more = realloc(*array, next * item);
    if (more == NULL) {
        return STI_E_NO_MEMORY;
    }

    *array = more;
    *capacity = next;
    return STI_OK;
}

static int put(struct builder *b, const char *bytes, size_t len)
{
    if (b->len + len > BYTES_MAX) {
        return sti_err_set(b->err, STI_E_CONFIG, "configuration of more than %d bytes", BYTES_MAX);
    }

    void *text = b->text;
    if (grow(&text, &b->capacity, b->len + len + 1, 1) != STI_OK) {
        return sti_err_set(b->err, STI_E_NO_MEMORY, "configuration: out of memory");
    }

    b->text = text;
    memcpy(b->text + b->len, bytes, len);
    b->len += len;
    b->text[b->len] = '\0';
    return STI_OK;
}

/* Record the reader's position as the origin of the current output line. */
static int mark_line(struct builder *b, const struct reader *r)
{
    void *origin = b->origin;
    if (grow(&origin, &b->line_capacity, b->line_count + 1, sizeof *b->origin) != STI_OK) {
        return sti_err_set(b->err, STI_E_NO_MEMORY, "configuration: out of memory");
    }

    b->origin = origin;
    b->origin[b->line_count++] = (struct kernel_config_line){.file = r->file, .line = r->line};
    return STI_OK;
}

/* Copy bytes up to `to`, counting lines. */
static int copy_to(struct builder *b, struct reader *r, const char *to)
{
    while (r->at < to) {
        const char *newline = memchr(r->at, '\n', (size_t)(to - r->at));
        const char *stop = newline == NULL ? to : newline + 1;
        int status = put(b, r->at, (size_t)(stop - r->at));
        if (status != STI_OK) {
            return status;
        }

        r->at = stop;
        r->line_start = newline != NULL;
        if (newline != NULL) {
            r->line++;
            status = mark_line(b, r);
            if (status != STI_OK) {
                return status;
            }
        }
    }

    return STI_OK;
}

static const char *end_of_string(const struct reader *r)
{
    const char *p = r->at + 1;
    while (p < r->end && *p != '"') {
        if (*p == '\\' && p + 1 < r->end) {
            p++; /* an escaped quote does not end the string */
        }
        p++;
    }
    return p < r->end ? p + 1 : r->end;
}

static const char *end_of_line(const struct reader *r)
{
    const char *newline = memchr(r->at, '\n', (size_t)(r->end - r->at));
    return newline == NULL ? r->end : newline;
}

static const char *end_of_comment(const struct reader *r)
{
    for (const char *p = r->at + 2; p + 1 < r->end; p++) {
        if (p[0] == '*' && p[1] == '/') {
            return p + 2;
        }
    }
    return r->end;
}

static bool is_name(char c)
{
    return isalnum((unsigned char)c) || c == '_' || c == '-' || c == '*';
}

/* Skip the rest of a number that is no plain integer, such as 1.5e-3 or 7L. */
static const char *end_of_number(const struct reader *r, const char *p)
{
    for (; p < r->end; p++) {
        bool is_sign = *p == '-' || *p == '+';
        bool is_exponent_sign = is_sign && (p[-1] == 'e' || p[-1] == 'E');
        if (!isalnum((unsigned char)*p) && *p != '.' && !is_exponent_sign) {
            break;
        }
    }
    return p;
}

/* Copy a number, and append L to an integer that does not fit into 32 bits. */
static int copy_number(struct builder *b, struct reader *r)
{
    const char *p = r->at;
    if (*p == '-' || *p == '+') {
        p++;
    }

    bool hex = p + 1 < r->end && p[0] == '0' && (p[1] == 'x' || p[1] == 'X');
    const char *digits = p + (hex ? 2 : 0);

    p = digits;
    while (p < r->end && (hex ? isxdigit((unsigned char)*p) : isdigit((unsigned char)*p))) {
        p++;
    }

    bool ends_here = p == r->end || (!is_name(*p) && *p != '.');
    bool integer = p > digits && ends_here;
    char number[72];
    size_t len = (size_t)(p - r->at);
    if (!integer || len >= sizeof number) {
        return copy_to(b, r, end_of_number(r, p));
    }

    memcpy(number, r->at, len);
    number[len] = '\0';
    errno = 0;
    long long value = strtoll(number, NULL, hex ? 16 : 10);

    if (errno != 0) { /* the message leaves it out: it may be an unquoted password */
        return sti_err_set(b->err, STI_E_CONFIG,
                           "%s:%u: a number is out of range: expected %" PRId64 " to %" PRId64,
                           r->file, r->line, INT64_MIN, INT64_MAX);
    }

    int status = copy_to(b, r, p);
    if (status != STI_OK) {
        return status;
    }

    /* Without the suffix, libconfig would silently truncate the value. */
    if (value > INT32_MAX || value < INT32_MIN) {
        return put(b, "L", 1);
    }
    return STI_OK;
}

/* Copy the sign of a setting. If its value is a duration or a size with a suffix, such as 7d or
 * 10 MiB/s, copy that too, in the quotes that libconfig needs. */
static int copy_assignment(struct builder *b, struct reader *r)
{
    const char *start = r->at + 1;
    while (start < r->end && isblank((unsigned char)*start)) {
        start++;
    }

    char value[64];
    size_t len = 0;
    for (const char *p = start; p < r->end && len + 1 < sizeof value; p++) {
        bool is_comment = p[0] == '/' && p + 1 < r->end && (p[1] == '/' || p[1] == '*');
        if (is_comment || strchr(";,}#\r\n", *p) != NULL) {
            break;
        }
        value[len++] = *p;
    }
    while (len > 0 && isblank((unsigned char)value[len - 1])) {
        len--;
    }
    value[len] = '\0';

    int64_t number;
    bool needs_quotes = !units_parse(NULL, value, &number) &&
                        (units_parse("us", value, &number) || units_parse("bytes", value, &number));
    int status = copy_to(b, r, start);
    if (status != STI_OK || !needs_quotes) {
        return status;
    }

    const char *quoted = apr_psprintf(b->pool, "\"%s\"", value);
    r->at += len;
    return put(b, quoted, strlen(quoted));
}

static int read_file(struct builder *b, const char *path, const struct reader *from, int level);

/* `@include "other.cfg"` at the start of a line. */
static int copy_include(struct builder *b, struct reader *r, const char *word, int level)
{
    const char *p = word + strlen("@include");
    while (p < r->end && (*p == ' ' || *p == '\t')) {
        p++;
    }

    const char *close = NULL;
    if (p < r->end && *p == '"') {
        close = memchr(p + 1, '"', (size_t)(r->end - p - 1));
    }
    if (close == NULL || memchr(p, '\n', (size_t)(close - p)) != NULL) {
        return sti_err_set(b->err, STI_E_CONFIG, "%s:%u: @include: expected a file name in quotes",
                           r->file, r->line);
    }

    /* A relative name starts at the folder of the including file. */
    char *name = apr_pstrndup(b->pool, p + 1, (apr_size_t)(close - p - 1));
    const char *slash = strrchr(r->file, '/');
    if (name[0] != '/' && slash != NULL) {
        name = apr_pstrcat(
            b->pool, apr_pstrndup(b->pool, r->file, (apr_size_t)(slash - r->file + 1)), name, NULL);
    }

    if (level + 1 >= LEVELS_MAX) {
        return sti_err_set(
            b->err, STI_E_CONFIG,
            "%s:%u: @include '%s': nested more than %d levels deep: does the file include itself?",
            r->file, r->line, name, LEVELS_MAX);
    }

    r->at = close + 1;
    r->line_start = false;

    int status = read_file(b, name, r, level + 1);
    if (status != STI_OK) {
        return status;
    }

    /* The included file may lack its last newline, and a line can have only one origin. */
    status = put(b, "\n", 1);
    if (status != STI_OK) {
        return status;
    }
    return mark_line(b, r);
}

static const char *include_here(const struct reader *r)
{
    const char *p = r->at;
    while (p < r->end && (*p == ' ' || *p == '\t')) {
        p++;
    }

    size_t len = strlen("@include");
    bool found = (size_t)(r->end - p) > len && strncmp(p, "@include", len) == 0;
    return found ? p : NULL;
}

static int scan(struct builder *b, struct reader *r, int level)
{
    int status = mark_line(b, r);

    /* Strings, comments and names are copied whole, so that digits or an @include inside them stay
     * as they are. */
    while (status == STI_OK && r->at < r->end) {
        const char *word = r->line_start ? include_here(r) : NULL;
        char c = *r->at;
        char next = r->at + 1 < r->end ? r->at[1] : '\0';
        bool is_sign = c == '-' || c == '+';

        if (word != NULL) {
            status = copy_include(b, r, word, level);
        } else if (c == '=' || c == ':') {
            status = copy_assignment(b, r);
        } else if (c == '"') {
            status = copy_to(b, r, end_of_string(r));
        } else if (c == '#' || (c == '/' && next == '/')) {
            status = copy_to(b, r, end_of_line(r));
        } else if (c == '/' && next == '*') {
            status = copy_to(b, r, end_of_comment(r));
        } else if (isdigit((unsigned char)c) || (is_sign && isdigit((unsigned char)next))) {
            status = copy_number(b, r);
        } else if (isalpha((unsigned char)c) || c == '*') {
            const char *p = r->at;
            while (p < r->end && is_name(*p)) {
                p++;
            }
            status = copy_to(b, r, p);
        } else {
            status = copy_to(b, r, r->at + 1);
        }
    }

    return status;
}

/* Read a whole file. @return its bytes, which the caller frees; NULL with b->err set */
static char *read_bytes(struct builder *b, const char *path, const struct reader *from, size_t *len)
{
    char where[160] = "";
    if (from != NULL) {
        (void)snprintf(where, sizeof where, "%s:%u: @include: ", from->file, from->line);
    }

    char *bytes = NULL;
    const char *problem;
    FILE *file = fopen(path, "re");
    if (file == NULL) {
        problem = strerror(errno);
        goto fail;
    }

    /* One byte more than the limit shows that a file is too long. */
    bytes = malloc(BYTES_MAX + 1);
    if (bytes == NULL) {
        problem = strerror(errno);
        goto fail;
    }

    *len = fread(bytes, 1, BYTES_MAX + 1, file);
    if (ferror(file)) {
        problem = strerror(errno);
        goto fail;
    }

    const char *text = bytes;
    bool is_too_long = *len > BYTES_MAX;
    problem = sti_text_start(&text, len);
    if (problem != NULL) {
        goto fail;
    }

    /* libconfig would silently ignore everything after a zero byte. */
    if (is_too_long || memchr(text, '\0', *len) != NULL) {
        problem = "not a text file of at most 4 MB";
        goto fail;
    }

    memmove(bytes, text, *len);
    (void)fclose(file);
    return bytes;

fail:
    sti_err_set(b->err, STI_E_CONFIG, "%scannot read %s: %s", where, path, problem);
    free(bytes);
    if (file != NULL) {
        (void)fclose(file);
    }
    return NULL;
}

static int read_file(struct builder *b, const char *path, const struct reader *from, int level)
{
    if (++b->file_count > FILES_MAX) {
        return sti_err_set(b->err, STI_E_CONFIG, "configuration of more than %d files", FILES_MAX);
    }

    size_t len = 0;
    char *bytes = read_bytes(b, path, from, &len);
    if (bytes == NULL) {
        return STI_E_CONFIG;
    }

    if (b->line_count > 0) {
        b->line_count--; /* the included file starts on the line of the @include */
    }

    struct reader r = {.file = apr_pstrdup(b->pool, path),
                       .at = bytes,
                       .end = bytes + len,
                       .line = 1,
                       .line_start = true};
    int status = scan(b, &r, level);
    free(bytes);
    return status;
}

int kernel_config_text_read(apr_pool_t *pool, const char *path, struct kernel_config_text *out,
                            struct sti_err *err)
{
    *out = (struct kernel_config_text){0};
    struct builder b = {.pool = pool, .err = err};
    int status = read_file(&b, path, NULL, 0);
    if (status != STI_OK) {
        goto done;
    }

    /* An empty file has not allocated any text yet. */
    status = put(&b, "", 0);
    if (status != STI_OK) {
        goto done;
    }

    out->text = apr_pmemdup(pool, b.text, b.len + 1);
    out->len = b.len;
    out->origin = apr_pmemdup(pool, b.origin, b.line_count * sizeof *b.origin);
    out->line_count = b.line_count;

done:
    free(b.text);
    free(b.origin);
    return status;
}

struct kernel_config_line kernel_config_text_origin(const struct kernel_config_text *text,
                                                    unsigned line)
{
    size_t index = line == 0 ? 0 : line - 1u;
    if (text->line_count == 0) {
        return (struct kernel_config_line){.file = "", .line = 0};
    }
    return text->origin[index < text->line_count ? index : text->line_count - 1];
}
