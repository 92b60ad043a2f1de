/* format.c -- formats a record for consume: as its value, as a JSON object, or by a pattern. */
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "cli.h"
#include "lib/base/buffer.h"
#include "lib/base/escape.h"
#include "lib/base/xalloc.h"
#include "lib/serde/json_out.h"
#include "lib/serde/json_text.h"
#include "lib/serde/serde.h"

enum format_kind { FORMAT_VALUE, FORMAT_JSON, FORMAT_PATTERN };

struct cli_format {
    enum format_kind kind;
    char *pattern, *delimiter; /* escapes already replaced */
    size_t pattern_len, delimiter_len;
    bool terminal; /* records are escaped */
    bool keeps_apart;
};

void cli_buffer_add(struct buffer *buffer, const void *data, size_t len)
{
    buffer_put(buffer, data, len);
    if (buffer->failed) {
        exit(cli_error(STI_E_NO_MEMORY, NULL));
    }
}

/* Return an unescaped copy of an option's value, or NULL after printing a usage error. */
static char *unescaped(const struct cli *cli, const char *name, const char *text, size_t *len)
{
    char *copy = xstrdup(text);

    if (!cli_unescape(cli, name, copy, len)) {
        free(copy);
        copy = NULL;
    }
    return copy;
}

/* Return the end of the placeholder whose % is at `at`, or NULL if %h{NAME} lacks its }. */
static const char *placeholder_end(const char *at, const char *end)
{
    if (at[1] != 'h' || at + 2 == end || at[2] != '{') {
        return at + 2;
    }

    const char *close = memchr(at, '}', (size_t)(end - at));
    return close == NULL ? NULL : close + 1;
}

/* Return true if a pattern has placeholders and all are known; otherwise print a usage error. */
static bool pattern_check(const struct cli *cli, const char *pattern, size_t len)
{
    const char *end = pattern + len, *p = memchr(pattern, '%', len);
    if (p == NULL) {
        (void)cli_usage(cli,
                        "--format: expected value, json, csv or a pattern with %%v, found \"%s\"",
                        pattern);
        return false;
    }

    for (; p != NULL; p = memchr(p, '%', (size_t)(end - p))) {
        if (p + 1 == end || p[1] == '\0' || strchr("tpokvhdT%", p[1]) == NULL) {
            (void)cli_usage(
                cli,
                "--format: unknown %%%.1s, expected one of %%t %%p %%o %%k %%v %%h %%d %%T %%%%",
                p + 1);
            return false;
        }

        p = placeholder_end(p, end);
        if (p == NULL) {
            (void)cli_usage(cli, "--format: %%h{NAME} lacks its closing }");
            return false;
        }
    }

    return true;
}

struct cli_format *cli_format_parse(const struct cli *cli, const char *text, const char *delimiter,
                                    bool terminal)
{
    struct cli_format *format = xcalloc(1, sizeof *format);

    if (strcmp(text, "value") == 0) {
        format->kind = FORMAT_VALUE;
    } else if (strcmp(text, "json") == 0) {
        format->kind = FORMAT_JSON;
    } else {
        format->kind = FORMAT_PATTERN;
    }
    format->terminal = terminal;

    format->pattern = unescaped(cli, "format", text, &format->pattern_len);
    if (format->pattern == NULL) {
        goto invalid;
    }

    format->delimiter =
        unescaped(cli, "delimiter", delimiter == NULL ? "\n" : delimiter, &format->delimiter_len);
    if (format->delimiter == NULL) {
        goto invalid;
    }

    if (format->kind == FORMAT_PATTERN &&
        !pattern_check(cli, format->pattern, format->pattern_len)) {
        goto invalid;
    }
    return format;

invalid:
    cli_format_free(format);
    return NULL;
}

void cli_format_free(struct cli_format *format)
{
    if (format != NULL) {
        free(format->pattern);
        free(format->delimiter);
        free(format);
    }
}

void cli_format_keep_apart(struct cli_format *format)
{
    /* A pattern that has the delimiter itself marks its records in another way. */
    bool has_own =
        format->kind == FORMAT_PATTERN && memmem(format->pattern, format->pattern_len,
                                                 format->delimiter, format->delimiter_len) != NULL;

    format->keeps_apart = format->kind != FORMAT_JSON && format->delimiter_len > 0 && !has_own;
}

void cli_json_record(json_t *object, const struct sti_record *record)
{
    struct serde_reader reader = {0};
    struct buffer line = {0};

    serde_reader_start(&reader, record);
    serde_reader_put_json(&reader, "", 0, &line);
    json_t *members = xcheck(json_loadb((const char *)line.data, line.len, JSON_ALLOW_NUL, NULL));

    const char *name;
    json_t *value;
    json_object_foreach(members, name, value)
    {
        if (strncmp(name, "key", 3) == 0 || strncmp(name, "value", 5) == 0 ||
            strcmp(name, "headers") == 0) {
            json_object_set(object, name, value);
        }
    }

    json_decref(members);
    free(line.data);
    serde_reader_fini(&reader);
}

/* Append bytes of a record. For a terminal they are escaped, except for newlines and tabs. */
static void data_add(const struct cli_format *format, struct buffer *out, const uint8_t *data,
                     size_t len)
{
    char piece[512];

    if (!format->terminal) {
        cli_buffer_add(out, data, len);
        return;
    }

    for (size_t at = 0, end = 0; at < len; at = ++end) {
        while (end < len && data[end] != '\n' && data[end] != '\t') {
            end++;
        }

        while (at < end) {
            at += escape_text(piece, sizeof piece, data + at, end - at);
            cli_buffer_add(out, piece, strlen(piece));
        }
        cli_buffer_add(out, data + end, end < len ? 1 : 0);
    }
}

/* Append indented JSON as one line. @return false, with nothing appended, for any other bytes */
static bool compact_add(const struct cli_format *format, struct buffer *out, const uint8_t *data,
                        size_t len)
{
    if (len == 0 || memmem(data, len, format->delimiter, format->delimiter_len) == NULL) {
        return false;
    }

    struct jtree tree = {0};
    bool is_json = jtree_parse(&tree, data, len, JTREE_LENIENT) != NULL;
    if (is_json) {
        json_put_compact(out, (const char *)data, len);
    }
    jtree_fini(&tree);
    return is_json;
}

/* Append a key or value. A terminal gets "Chloé" for "Chlo\u00e9"; programs get the same bytes. */
static void shown_add(const struct cli_format *format, struct buffer *out, const uint8_t *data,
                      size_t len)
{
    struct buffer shown = {0};

    if (format->terminal && json_text_unescape(data, len, &shown)) {
        data_add(format, out, shown.data, shown.len);
        free(shown.data);
    } else if (!format->keeps_apart || !compact_add(format, out, data, len)) {
        data_add(format, out, data, len);
    }
}

/* Append the key or the value. If it cannot be decoded, warn and append its bytes. */
static void part_add(const struct cli_format *format, struct buffer *out, const char *topic,
                     int32_t partition, struct serde_reader *reader, enum expression_subject which)
{
    const struct serde_part *part = serde_reader_part(reader, which);

    if (part->err.code != STI_OK) {
        cli_line(stderr, "warning: %s-%d, offset %lld: cannot decode the %s: %s", topic, partition,
                 (long long)reader->record->offset, expression_subject_names[which], part->err.msg);
    }
    shown_add(format, out, part->data, part->len);
}

static void record_json(const struct cli_format *format, struct buffer *out, const char *topic,
                        int32_t partition, struct serde_reader *reader)
{
    if (!format->terminal) {
        serde_reader_put_json(reader, topic, partition, out);
        return;
    }

    struct buffer line = {0};
    serde_reader_put_json(reader, topic, partition, &line);
    out->failed = out->failed || line.failed;
    data_add(format, out, line.data, line.len);
    free(line.data);
}

/* Append all headers as kcat does: a=1,b=NULL. */
static void headers_add(const struct cli_format *format, struct buffer *out,
                        const struct sti_record *record)
{
    if (record->header_count == 0) {
        return;
    }

    const uint8_t *pos = record->headers, *end = pos + record->headers_len, *value;
    const char *name, *separator = "";
    uint32_t name_len;
    int64_t value_len;
    while (pos < end &&
           sti_record_header_next(&pos, end, &name, &name_len, &value, &value_len) == STI_OK) {
        cli_buffer_add(out, separator, strlen(separator));
        separator = ",";

        data_add(format, out, (const uint8_t *)name, name_len);
        cli_buffer_add(out, "=", 1);
        if (value_len < 0) {
            cli_buffer_add(out, "NULL", strlen("NULL"));
        } else {
            data_add(format, out, value, (size_t)value_len);
        }
    }
}

/* Append the value of the last header with this name, as Kafka's lastHeader gives it, or nothing. */
static void header_add(const struct cli_format *format, struct buffer *out,
                       const struct sti_record *record, const char *wanted, size_t wanted_len)
{
    if (record->header_count == 0) {
        return;
    }

    const uint8_t *pos = record->headers, *end = pos + record->headers_len, *value, *last = NULL;
    const char *name;
    uint32_t name_len;
    int64_t value_len, last_len = -1;
    while (pos < end &&
           sti_record_header_next(&pos, end, &name, &name_len, &value, &value_len) == STI_OK) {
        if (name_len == wanted_len && memcmp(name, wanted, wanted_len) == 0) {
            last = value;
            last_len = value_len;
        }
    }

    if (last_len > 0) {
        data_add(format, out, last, (size_t)last_len);
    }
}

/* Append a timestamp as 2026-12-18T10:00:00.000Z, or "-" if the record has none. */
static void time_add(struct buffer *out, int64_t timestamp_ms)
{
    time_t seconds = (time_t)(timestamp_ms / 1000);
    struct tm utc;
    char text[48] = "-";

    if (timestamp_ms >= 0 && gmtime_r(&seconds, &utc) != NULL) {
        size_t len = strftime(text, sizeof text, "%Y-%m-%dT%H:%M:%S", &utc);
        snprintf(text + len, sizeof text - len, ".%03dZ", (int)(timestamp_ms % 1000));
    }
    cli_buffer_add(out, text, strlen(text));
}

static void record_pattern(const struct cli_format *format, struct buffer *out, const char *topic,
                           int32_t partition, struct serde_reader *reader)
{
    const struct sti_record *record = reader->record;
    const char *p = format->pattern, *end = p + format->pattern_len;
    char number[32];

    while (p < end) {
        const char *next = memchr(p, '%', (size_t)(end - p));
        if (next == NULL) {
            next = end;
        }

        cli_buffer_add(out, p, (size_t)(next - p));
        p = next;
        if (p == end) {
            return;
        }

        next = placeholder_end(p, end);
        number[0] = '\0';
        switch (p[1]) {
        case 't':
            cli_buffer_add(out, topic, strlen(topic));
            break;
        case 'p':
            snprintf(number, sizeof number, "%d", partition);
            break;
        case 'o':
            snprintf(number, sizeof number, "%lld", (long long)record->offset);
            break;
        case 'T':
            snprintf(number, sizeof number, "%lld", (long long)record->timestamp);
            break;
        case 'd':
            time_add(out, record->timestamp);
            break;
        case 'h':
            if (next == p + 2) {
                headers_add(format, out, record);
            } else {
                header_add(format, out, record, p + strlen("%h{"),
                           (size_t)(next - p) - strlen("%h{}"));
            }
            break;
        case 'k':
            part_add(format, out, topic, partition, reader, SUBJECT_KEY);
            break;
        case 'v':
            part_add(format, out, topic, partition, reader, SUBJECT_VALUE);
            break;
        default:
            cli_buffer_add(out, "%", 1);
            break;
        }

        cli_buffer_add(out, number, strlen(number));
        p = next;
    }
}

int cli_format_record(const struct cli_format *format, struct buffer *out, const char *topic,
                      int32_t partition, struct serde_reader *reader, struct sti_err *err)
{
    size_t start = out->len;

    if (format->kind == FORMAT_VALUE) {
        part_add(format, out, topic, partition, reader, SUBJECT_VALUE);
    } else if (format->kind == FORMAT_JSON) {
        record_json(format, out, topic, partition, reader);
    } else {
        record_pattern(format, out, topic, partition, reader);
    }

    if (format->keeps_apart && out->len > start &&
        memmem(out->data + start, out->len - start, format->delimiter, format->delimiter_len) !=
            NULL) {
        out->len = start;
        return sti_err_set(err, STI_E_PRECONDITION,
                           "the record contains %s, so the command would take it for several: use "
                           "--format json, --batch-records 1 or another --delimiter",
                           format->delimiter[0] == '\n' ? "a newline" : "the delimiter");
    }

    cli_buffer_add(out, format->delimiter, format->delimiter_len);
    return STI_OK;
}

void cli_format_line(const struct cli_format *format, struct buffer *out, const struct buffer *line)
{
    data_add(format, out, line->data, line->len);
    cli_buffer_add(out, format->delimiter, format->delimiter_len);
}
