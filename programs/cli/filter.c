/* filter.c -- selects records by their key, value, headers or fields.
 *
 * A condition is SUBJECT=TEXT, SUBJECT!=TEXT or SUBJECT~TEXT, as in the search of the console. Keys
 * and values are compared as they are shown, that is, after decoding.
 *
 * A name or text without quotes must not look like an expression: it would match nothing, and a
 * larger grammar would change its meaning. lib/console/matches.js has the same parser, and
 * tests/lib/filters.py the examples for both.
 */
#include "filter.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "lib/base/buffer.h"
#include "lib/base/xalloc.h"

#define AND    " && "
#define SPACES " \t\n\v\f\r"

enum subject { SUBJECT_KEY, SUBJECT_VALUE, SUBJECT_HEADER, SUBJECT_COUNT };
static const char *const subject_names[SUBJECT_COUNT] = {"key", "value", "header"};

struct cli_filter {
    struct cli_filter *next;
    enum subject subject;
    bool contains, negated;
    atomic_bool saw_json, saw_field;
    char *given;      /* what follows the operator */
    const char *text; /* `given` without its quotes */
    json_t *json;     /* `given`, if it is valid JSON */
    char path[];      /* of a field, or the name of a header; empty: the whole key or value */
};

/* Return NULL if the bytes are not JSON. */
static json_t *parse_json(const void *data, size_t len)
{
    const size_t flags = JSON_DECODE_ANY | JSON_ALLOW_NUL;
    json_error_t error;
    json_t *json = json_loadb(data, len, flags, &error);

    /* One integer beyond 64 bits must not hide the other fields. */
    if (json == NULL && json_error_code(&error) == json_error_numeric_overflow) {
        json = json_loadb(data, len, flags | JSON_DECODE_INT_AS_REAL, NULL);
    }
    return json;
}

/* Return SUBJECT_COUNT if the word is not a subject. */
static enum subject subject_of(const char *word, size_t len)
{
    for (int i = 0; i < SUBJECT_COUNT; i++) {
        if (strlen(subject_names[i]) == len && memcmp(word, subject_names[i], len) == 0) {
            return (enum subject)i;
        }
    }
    return SUBJECT_COUNT;
}

/* ---- parsing --------------------------------------------------------------------------------- */

struct parser {
    const char *at;       /* the next byte; after a failure, the mistake */
    const char *expected; /* after a failure */
};

static bool fail(struct parser *parser, const char *expected)
{
    parser->expected = expected;
    return false;
}

static bool is_one_of(char c, const char *set)
{
    return c != '\0' && strchr(set, c) != NULL;
}

/* Pass a string in JSON's quotes, and append its contents to `out` unless that is NULL. */
static bool parse_quoted(struct parser *parser, struct buffer *out)
{
    const char *end = parser->at + 1;
    while (*end != '\0' && *end != '"') {
        end += end[0] == '\\' && end[1] != '\0' ? 2 : 1;
    }

    size_t len = (size_t)(end - parser->at) + (*end == '"');
    json_t *json = json_loadb(parser->at, len, JSON_DECODE_ANY, NULL);
    if (json == NULL) {
        return fail(parser, "a complete JSON string without \\u0000");
    }

    if (out != NULL) {
        buffer_put(out, json_string_value(json), json_string_length(json));
    }
    json_decref(json);
    parser->at += len;
    return true;
}

/* Pass the names after a subject, and join them with dots in `path`. */
static bool parse_path(struct parser *parser, struct buffer *path)
{
    while (*parser->at == '.') {
        if (path->len > 0) {
            buffer_put8(path, '.');
        }

        const char *name = ++parser->at;
        size_t before = path->len;
        if (*name != '"') {
            parser->at += strcspn(name, SPACES ".=~!<>()&|\"'");
            buffer_put(path, name, (size_t)(parser->at - name));
        } else if (!parse_quoted(parser, path)) {
            return false;
        }

        if (path->len == before) {
            parser->at = name;
            return fail(parser, "a name");
        }
    }
    return true;
}

static bool is_keyword(const char *word, size_t len)
{
    return (len == 2 && strncasecmp(word, "or", len) == 0) ||
           (len == 3 && (strncasecmp(word, "and", len) == 0 || strncasecmp(word, "not", len) == 0));
}

/* Return how many of the `len` bytes of a text without quotes cannot be part of an expression. */
static size_t plain_len(const char *text, size_t len)
{
    if (len > 0 && is_one_of(text[0], SPACES "=~<>!'")) {
        return 0;
    }

    bool is_after_separator = false;
    for (size_t i = 0; i < len; i++) {
        bool starts_word = i == 0 || is_one_of(text[i - 1], SPACES);
        size_t word_len = starts_word ? strcspn(text + i, SPACES) : 0;

        /* A keyword alone is a text, as in value.state=OR. */
        bool joins = (word_len < len && is_keyword(text + i, word_len)) ||
                     (text[i] == '&' && ((starts_word && i > 0) || text[i + 1] == '&'));
        bool compares = is_after_separator && is_one_of(text[i], "=~<>");
        bool is_last_space = i == len - 1 && is_one_of(text[i], SPACES);
        if (joins || compares || is_last_space || is_one_of(text[i], "|()")) {
            return i;
        }

        is_after_separator = is_after_separator || is_one_of(text[i], SPACES ",;&");
    }
    return len;
}

/* Pass what follows an operator, up to the end of its condition. */
static bool parse_text(struct parser *parser)
{
    if (*parser->at == '"') {
        if (!parse_quoted(parser, NULL)) {
            return false;
        }
        bool ends = *parser->at == '\0' || strncmp(parser->at, AND, strlen(AND)) == 0;
        return ends || fail(parser, "\"" AND "\" or the end");
    }

    const char *end = strstr(parser->at, AND);
    size_t len = end != NULL ? (size_t)(end - parser->at) : strlen(parser->at);
    size_t plain = plain_len(parser->at, len);

    parser->at += plain;
    return plain == len || fail(parser, "plain text");
}

/* Pass one condition. @param path  an empty buffer to work in
 * @return the condition, or NULL after a failure */
static struct cli_filter *parse_condition(struct parser *parser, struct buffer *path)
{
    size_t len = strspn(parser->at, "abcdefghijklmnopqrstuvwxyz");
    enum subject subject = subject_of(parser->at, len);
    if (subject == SUBJECT_COUNT || (subject == SUBJECT_HEADER && parser->at[len] != '.')) {
        (void)fail(parser, "key, value, key.FIELD, value.FIELD or header.NAME");
        return NULL;
    }

    parser->at += len;
    if (!parse_path(parser, path)) {
        return NULL;
    }

    const char *sign = parser->at;
    bool negated = sign[0] == '!' && sign[1] == '=';
    if (!negated && !is_one_of(*sign, "=~")) {
        (void)fail(parser, "=, != or ~");
        return NULL;
    }

    const char *text = sign + (negated ? 2 : 1);
    parser->at = text;
    if (!parse_text(parser)) {
        return NULL;
    }

    buffer_put8(path, '\0');
    if (path->failed) {
        xalloc_fail();
    }

    len = (size_t)(parser->at - text);
    struct cli_filter *filter = xcalloc(1, sizeof *filter + path->len);
    filter->subject = subject;
    filter->contains = *sign == '~';
    filter->negated = negated;
    filter->json = parse_json(text, len);
    filter->given = xcheck(strndup(text, len));
    filter->text = json_is_string(filter->json) ? json_string_value(filter->json) : filter->given;
    memcpy(filter->path, path->data, path->len);
    return filter;
}

static void print_mistake(const struct cli *cli, const char *text, const struct parser *parser)
{
    size_t position = 1; /* in characters of UTF-8 */
    for (const char *at = text; at < parser->at; at++) {
        position += (*at & 0xc0) != 0x80;
    }

    (void)cli_usage(cli,
                    "--filter: expected %s at position %zu, found \"%.60s\". Only \"" AND
                    "\" joins "
                    "conditions; or, not, parentheses, < and > are not supported. Put a literal "
                    "text or name in double quotes: 'value~\"a or b\"'",
                    parser->expected, position, parser->at);
}

bool cli_filter_add(const struct cli *cli, struct cli_filter **list, const char *text)
{
    struct parser parser = {.at = text};

    for (;; parser.at += strlen(AND)) {
        while (*list != NULL) {
            list = &(*list)->next;
        }

        struct buffer path = {0};
        *list = parse_condition(&parser, &path);
        free(path.data);

        if (*list == NULL) {
            print_mistake(cli, text, &parser);
            return false;
        }
        if (*parser.at == '\0') {
            return true;
        }
    }
}

void cli_filter_free(struct cli_filter *list)
{
    while (list != NULL) {
        struct cli_filter *next = list->next;
        json_decref(list->json);
        free(list->given);
        free(list);
        list = next;
    }
}

/* ---- matching -------------------------------------------------------------------------------- */

/* @param data  NULL: a null key, value or header */
static bool bytes_match(const struct cli_filter *filter, const void *data, size_t len)
{
    if (data == NULL) {
        return !filter->contains && strcmp(filter->given, "null") == 0;
    }

    size_t text_len = strlen(filter->text);
    if (!filter->contains) {
        /* The quotes may also be part of the data. */
        const char *wanted = len == text_len ? filter->text : filter->given;
        return len == strlen(wanted) && memcmp(data, wanted, len) == 0;
    }

    /* strcasestr would stop at the first zero byte. */
    const uint8_t *bytes = data;
    for (size_t at = 0; at + text_len <= len; at++) {
        size_t same = 0;
        while (same < text_len &&
               tolower(bytes[at + same]) == tolower((uint8_t)filter->text[same])) {
            same++;
        }
        if (same == text_len) {
            return true;
        }
    }
    return false;
}

static bool field_matches(const struct cli_filter *filter, const json_t *field)
{
    if (json_is_string(field)) {
        return bytes_match(filter, json_string_value(field), json_string_length(field));
    }

    if (filter->contains) {
        char *text = json_dumps(field, JSON_ENCODE_ANY | JSON_COMPACT | JSON_REAL_PRECISION(15));
        bool found = text != NULL && bytes_match(filter, text, strlen(text));
        free(text);
        return found;
    }

    /* 20 equals 20.0. Two integers are not converted, because a double would round long ids. */
    bool numbers = json_is_number(field) && json_is_number(filter->json);
    if (numbers && json_typeof(field) != json_typeof(filter->json)) {
        return json_number_value(field) == json_number_value(filter->json);
    }
    return json_equal(field, filter->json) != 0;
}

/* Return what follows the first `len` bytes of a path, or NULL if they end within a name. */
static const char *path_after(const char *path, size_t len)
{
    if (len == 0 || (path[len] != '.' && path[len] != '\0')) {
        return NULL;
    }
    return path[len] == '.' ? path + len + 1 : path + len;
}

/* True if any field at `path` below `json` matches. The JSON parser has limited the depth. */
static bool path_matches(struct cli_filter *filter, const json_t *json, const char *path)
{
    if (json == NULL) {
        return false;
    }
    if (*path == '\0') {
        filter->saw_field = true;
        if (field_matches(filter, json)) {
            return true;
        }
    }

    if (json_is_array(json)) {
        const char *rest = path_after(path, strspn(path, "0123456789"));
        if (rest != NULL) {
            return path_matches(filter, json_array_get(json, strtoul(path, NULL, 10)), rest);
        }

        /* The text of an array includes that of the arrays in it. Searching them again would take
         * quadratic time. */
        bool is_searched = *path == '\0' && filter->contains;
        for (size_t i = 0; i < json_array_size(json); i++) {
            const json_t *item = json_array_get(json, i);
            if (!(is_searched && json_is_array(item)) && path_matches(filter, item, path)) {
                return true;
            }
        }
        return false;
    }

    /* A name may contain dots, as "http.status" does. So try each dot as its end. */
    for (size_t len = strlen(path); len > 0; len--) {
        const char *rest = path_after(path, len);
        if (rest != NULL && path_matches(filter, json_object_getn(json, path, len), rest)) {
            return true;
        }
    }
    return false;
}

/* A name can occur several times; one match is enough. */
static bool header_matches(const struct cli_filter *filter, const struct sti_record *record)
{
    const uint8_t *pos = record->headers;

    for (uint32_t i = 0; i < record->header_count; i++) {
        const char *name;
        const uint8_t *value;
        uint32_t name_len;
        int64_t len;
        if (sti_record_header_next(&pos, record->headers + record->headers_len, &name, &name_len,
                                   &value, &len) != STI_OK) {
            break;
        }

        bool is_named =
            name_len == strlen(filter->path) && memcmp(name, filter->path, name_len) == 0;
        if (is_named && bytes_match(filter, value, len < 0 ? 0 : (size_t)len)) {
            return true;
        }
    }
    return false;
}

/* Say once that records could not be searched. An empty result would otherwise look reliable. */
static void warn_unreadable(const struct cli_filter *filter, const struct sti_record *record,
                            const char *why)
{
    static atomic_bool warned;

    if (!atomic_exchange(&warned, true)) {
        cli_line(stderr,
                 "warning: --filter cannot read the %s at offset %lld, and perhaps others: %s",
                 subject_names[filter->subject], (long long)record->offset, why);
    }
}

static bool data_matches(struct cli_filter *filter, const struct cli_decoder *decoder,
                         const struct sti_record *record)
{
    struct cli_decoded shown;
    cli_decode(decoder, record, filter->subject == SUBJECT_KEY, &shown);

    bool whole = filter->path[0] == '\0';
    bool found = whole && bytes_match(filter, shown.data, shown.len);

    /* A whole key with the schema "string" is shown in quotes, but should match without them. */
    json_t *json = NULL;
    bool needs_json = whole ? shown.is_json : shown.data != NULL;
    if (!found && needs_json) {
        json = parse_json(shown.data, shown.len);
        found = path_matches(filter, json, filter->path);
    }

    if (json != NULL) {
        filter->saw_json = true;
    } else if (!found) {
        if (shown.err.code != STI_OK) {
            warn_unreadable(filter, record, shown.err.msg);
        } else if (needs_json) {
            warn_unreadable(
                filter, record,
                "it is not JSON; Avro and Protobuf need their schema: see --schema-registry");
        }
    }

    json_decref(json);
    free(shown.json.data);
    return found;
}

bool cli_filter_matches(struct cli_filter *list, const struct cli_decoder *decoder,
                        const struct sti_record *record)
{
    for (struct cli_filter *filter = list; filter != NULL; filter = filter->next) {
        bool found = filter->subject == SUBJECT_HEADER ? header_matches(filter, record)
                                                       : data_matches(filter, decoder, record);
        if (found == filter->negated) {
            return false;
        }
    }
    return true;
}

void cli_filter_warn_missing(const struct cli_filter *list)
{
    for (const struct cli_filter *filter = list; filter != NULL; filter = filter->next) {
        if (filter->saw_json && !filter->saw_field) {
            cli_line(stderr, "warning: --filter: no record that was compared has the field %s.%s",
                     subject_names[filter->subject], filter->path);
        }
    }
}
