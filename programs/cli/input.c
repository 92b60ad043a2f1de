/* input.c -- parses lines of text or JSON into records. */
#include "input.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "streamit/base64.h"
#include "streamit/record_batch.h"
#include "streamit/text.h"

/* The limit of a JSON line allows six characters for each byte (\u0000), plus names and headers. */
enum { JSON_GROWTH = 6, JSON_REST = 1 << 16 };
enum { PREFIX_BYTES = 5 }; /* of an encoded key or value: a zero, and the schema id */

int input_open(struct input *in, const struct input_options *options, size_t record_max,
               struct sti_err *err)
{
    size_t line_max = record_max;

    if (options->form == INPUT_JSON || options->schema_ids[INPUT_KEY] != 0 ||
        options->schema_ids[INPUT_VALUE] != 0) {
        line_max = record_max * JSON_GROWTH + JSON_REST;
        line_max = MIN(line_max, 2 * STI_BATCH_INFLATED_MAX);
    }

    *in = (struct input){.options = options, .record_max = record_max};
    int rc = lines_open(&in->lines, options->path, line_max, err);
    in->lines.whole = options->form == INPUT_WHOLE;
    in->lines.delimiter = options->delimiter;
    in->lines.delimiter_len = options->delimiter_len;
    return rc;
}

/* Free the memory of the last record. */
static void record_free(struct input *in)
{
    json_decref(in->document);
    free(in->headers);
    free(in->bytes);
    in->document = NULL;
    in->headers = NULL;
    in->bytes = NULL;
    in->bytes_len = 0;
}

void input_close(struct input *in)
{
    record_free(in);
    free(in->encoded[INPUT_KEY].data);
    free(in->encoded[INPUT_VALUE].data);
    lines_close(&in->lines);
}

static bool is_blank(const void *line, size_t len)
{
    const char *text = line;

    (void)sti_text_trim(&text, &len);
    return len == 0;
}

/* Parse JSON, which may have a byte order mark if no byte of the input is changed. `*text` and
 * `*len` are left without it. */
static json_t *json_parse(const char **text, size_t *len, size_t flags, json_error_t *why)
{
    const char *refusal = sti_text_start(text, len);
    if (refusal != NULL) {
        (void)snprintf(why->text, sizeof why->text, "%s", refusal);
        return NULL;
    }
    return json_loadb(*text, *len, flags | JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL, why);
}

/* ---- schemas ------------------------------------------------------------------------------- */

static const struct {
    const char *name, *base64, *schema_id, *message, *error;
} parts[INPUT_PARTS] = {
    {"key", "key_base64", "key_schema_id", "key_message", "key_error"},
    {"value", "value_base64", "value_schema_id", "value_message", "value_error"}};

/* Registries count their ids from 1. Text that begins with a zero would have an id of millions. */
static bool is_encoded(const void *data, size_t len)
{
    return len >= PREFIX_BYTES && memcmp(data, "\0", 2) == 0;
}

/* Get the schema of a part: that of the option, or else that of the topic, or 0. */
static int schema_of(struct input *in, enum input_part part, uint32_t *id, struct sti_err *err)
{
    const struct input_options *o = in->options;
    int rc = STI_OK;

    if (!in->has_asked[part] && o->schema_ids[part] == 0 && o->find_schema != NULL) {
        rc = o->find_schema(o->arg, part, &in->found_ids[part], err);
    }
    in->has_asked[part] = rc == STI_OK;
    *id = o->schema_ids[part] != 0 ? o->schema_ids[part] : in->found_ids[part];
    return rc;
}

/* True once it is known that a part has no schema. */
static bool lacks_schema(const struct input *in, enum input_part part)
{
    return in->has_asked[part] && in->options->schema_ids[part] == 0 && in->found_ids[part] == 0;
}

/* Add to an error why a schema applies, if no option has named one. */
static int schema_explain(const struct input *in, enum input_part part, int rc, struct sti_err *err)
{
    if (rc == STI_OK || in->found_ids[part] == 0) {
        return rc;
    }
    return sti_err_wrap(err, rc, "the topic has a schema (--schema-registry '' ignores it)");
}

static int json_encode(struct input *in, enum input_part part, const struct registry_value *value,
                       const void **data, size_t *len, struct sti_err *err)
{
    const struct input_options *o = in->options;
    struct buffer *out = &in->encoded[part];
    if (o->encode == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" needs --schema-registry",
                           parts[part].schema_id);
    }

    out->len = 0;
    int rc = o->encode(o->arg, value, out, err);
    if (rc == STI_E_UNSUPPORTED && o->form == INPUT_JSON) {
        return sti_err_wrap(err, rc, "%s", parts[part].schema_id);
    }
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%s", parts[part].name);
    }

    *data = out->data;
    *len = out->len;
    return STI_OK;
}

/* Replace the text of a part by its encoding with a schema. */
static int text_encode(struct input *in, enum input_part part, uint32_t id, const void **data,
                       size_t *len, struct sti_err *err)
{
    json_error_t why;
    const char *text = *data;
    size_t text_len = *len;
    json_t *value = json_parse(&text, &text_len, JSON_DECODE_ANY, &why);
    struct registry_value given = {
        .schema_id = id, .text = (const uint8_t *)text, .text_len = text_len};
    if (value == NULL && part == INPUT_KEY) {
        given.text = NULL;
        value = json_stringn(*data, *len); /* a key such as order-17 needs no quotes */
    }
    if (value == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the %s is not JSON: %.120s",
                           parts[part].name, why.text);
    }

    given.json = value;
    int rc = json_encode(in, part, &given, data, len, err);

    /* The key 17 may be a string too. If it is not, the first error is the clearer one. */
    if (rc != STI_OK && part == INPUT_KEY && (json_is_number(value) || json_is_boolean(value))) {
        struct registry_value string = {.schema_id = id, .json = json_stringn(*data, *len)};
        if (json_encode(in, part, &string, data, len, &(struct sti_err){0}) == STI_OK) {
            rc = STI_OK;
        }
        json_decref(string.json);
    }

    json_decref(value);
    return rc;
}

/* ---- text ---------------------------------------------------------------------------------- */

/* Encode a key or value of a line of text, if it has a schema. */
static int text_part(struct input *in, enum input_part part, const void **data, size_t *len,
                     struct sti_err *err)
{
    const struct input_options *o = in->options;
    uint32_t id;

    if (*data == NULL || (o->schema_ids[part] == 0 && is_encoded(*data, *len))) {
        return STI_OK;
    }

    int rc = schema_of(in, part, &id, err);
    if (rc != STI_OK || id == 0) {
        return rc;
    }

    bool is_line = part == INPUT_VALUE && o->separator_len == 0 && o->form == INPUT_LINES;
    if (is_line && is_blank(*data, *len)) {
        return STI_E_WOULD_BLOCK;
    }
    return schema_explain(in, part, text_encode(in, part, id, data, len, err), err);
}

/* Parse a line of text. Returns STI_E_WOULD_BLOCK if it has no record; see input_next. */
static int text_record(struct input *in, const uint8_t *line, size_t len,
                       struct sti_producer_record *record, struct sti_err *err)
{
    const struct input_options *o = in->options;

    record->key = o->key;
    record->key_len = o->key != NULL ? strlen(o->key) : 0;
    record->value = line;
    record->value_len = len;
    in->empty_lines = len == 0 && o->form == INPUT_LINES ? in->empty_lines + 1 : 0;

    if (o->separator_len > 0) {
        const uint8_t *at = memmem(line, len, o->separator, o->separator_len);
        if (at == NULL && o->form == INPUT_LINES && is_blank(line, len)) {
            return STI_E_WOULD_BLOCK;
        }
        if (at == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "the line does not contain the --key-separator");
        }

        record->key = line;
        record->key_len = (size_t)(at - line);
        record->value = at + o->separator_len;
        record->value_len = len - record->key_len - o->separator_len;
    }

    if (o->null_value != NULL && record->value_len == strlen(o->null_value) &&
        memcmp(record->value, o->null_value, record->value_len) == 0) {
        record->value = NULL;
        record->value_len = 0;
    }

    if (in->is_plain) {
        return STI_OK;
    }

    int rc = text_part(in, INPUT_KEY, &record->key, &record->key_len, err);
    if (rc == STI_OK) {
        rc = text_part(in, INPUT_VALUE, &record->value, &record->value_len, err);
    }

    bool has_keys = o->key != NULL || o->separator_len > 0;
    in->is_plain = lacks_schema(in, INPUT_VALUE) && (!has_keys || lacks_schema(in, INPUT_KEY));
    return rc;
}

/* ---- JSON ---------------------------------------------------------------------------------- */

static const char *const record_members[] = {
    "topic",       "partition",     "offset",          "timestamp",
    "key",         "key_base64",    "value",           "value_base64",
    "headers",     "key_schema_id", "value_schema_id", "key_error",
    "value_error", "key_message",   "value_message",   NULL};
static const char *const header_members[] = {"name", "name_base64", "value", "value_base64", NULL};

/* Refuse unknown members, so that a misspelled one is not silently ignored. */
static int members_check(json_t *object, const char *const *known, struct sti_err *err)
{
    const char *name;
    json_t *value;

    json_object_foreach(object, name, value)
    {
        const char *const *at = known;
        while (*at != NULL && strcmp(*at, name) != 0) {
            at++;
        }

        if (*at == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "unknown member \"%.40s\": expected an object as `consume --format "
                               "json` prints it, such as {\"key\":\"k\",\"value\":\"v\"}",
                               name);
        }
    }

    return STI_OK;
}

/* Get the bytes of the member `name` (a string or null), or of NAME_base64. */
static int json_bytes(struct input *in, const json_t *object, const char *name, const void **data,
                      size_t *len, struct sti_err *err)
{
    char other[32];

    (void)snprintf(other, sizeof other, "%s_base64", name);
    const json_t *text = json_object_get(object, name), *encoded = json_object_get(object, other);
    const json_t *given = text != NULL ? text : encoded;
    *data = NULL;
    *len = 0;

    if ((text == NULL) == (encoded == NULL)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected either \"%s\" or \"%s\"", name,
                           other);
    }
    if (json_is_null(given)) {
        return STI_OK;
    }
    if (!json_is_string(given)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" must be a string or null",
                           text != NULL ? name : other);
    }

    *data = json_string_value(given);
    *len = json_string_length(given);
    if (encoded != NULL) { /* in->bytes is as long as the line, so it fits */
        uint8_t *to = in->bytes + in->bytes_len;
        if (!sti_base64_decode(to, len, *data, *len)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" is no base64", other);
        }
        *data = to;
        in->bytes_len += *len;
    }

    return STI_OK;
}

/* Set the record's own headers, followed by those of --header. */
static int json_headers(struct input *in, const json_t *array, struct sti_producer_record *record,
                        struct sti_err *err)
{
    size_t own = json_array_size(array), more = in->options->header_count;
    if (array != NULL && !json_is_array(array)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "\"headers\" must be an array such as [{\"name\":\"h\",\"value\":\"v\"}]");
    }

    in->headers = calloc(own + more + 1, sizeof *in->headers);
    if (in->headers == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for %zu headers", own);
    }

    for (size_t i = 0; i < own; i++) {
        json_t *object = json_array_get(array, i);
        const void *name, *value;
        size_t name_len, value_len;

        int rc = json_is_object(object)
                     ? members_check(object, header_members, err)
                     : sti_err_set(err, STI_E_INVALID_ARGUMENT, "a header must be an object");
        if (rc == STI_OK) {
            rc = json_bytes(in, object, "name", &name, &name_len, err);
        }
        if (rc == STI_OK) {
            rc = json_bytes(in, object, "value", &value, &value_len, err);
        }
        if (rc == STI_OK && name == NULL) {
            rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "the name of a header is null");
        }

        if (rc != STI_OK) {
            return rc;
        }

        in->headers[i] = (struct sti_record_header){.name = name,
                                                    .value = value,
                                                    .name_len = (uint32_t)name_len,
                                                    .value_len = (uint32_t)value_len};
    }

    if (more > 0) {
        memcpy(in->headers + own, in->options->headers, more * sizeof *in->headers);
    }

    record->headers = in->headers;
    record->header_count = own + more;
    return STI_OK;
}

/* Get an integer member in [min, max]. *out is unchanged if the member is missing. */
static int json_number(const json_t *object, const char *name, int64_t min, int64_t max,
                       int64_t *out, struct sti_err *err)
{
    const json_t *number = json_object_get(object, name);
    if (number == NULL) {
        return STI_OK;
    }

    *out = json_integer_value(number);
    if (json_is_integer(number) && *out >= min && *out <= max) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" must be a whole number%s", name,
                       min == 0 ? " from 0" : "");
}

/* Return the position after the JSON string that begins at `pos`. The line is valid JSON. */
static size_t string_end(const uint8_t *line, size_t pos)
{
    for (pos++; line[pos] != '"'; pos++) {
        pos += line[pos] == '\\';
    }
    return pos + 1;
}

/* Find the text of a member of the line. It stays NULL if the name is written with escapes. */
static void member_text_find(const struct input *in, const char *name, struct registry_value *out)
{
    const uint8_t *line = in->line;
    size_t name_len = strlen(name), start = 0;
    bool is_wanted = false; /* the last string was the name */
    int depth = 0;

    for (size_t pos = 0; pos < in->line_len; pos++) {
        if (line[pos] == '"') {
            size_t end = string_end(line, pos);
            is_wanted = end - pos == name_len + 2 && memcmp(line + pos + 1, name, name_len) == 0;
            pos = end - 1;
        } else if (depth == 1 && line[pos] == ':' && is_wanted) {
            start = pos + 1;
        } else if (depth == 1 && start > 0 && (line[pos] == ',' || line[pos] == '}')) {
            out->text = line + start;
            out->text_len = pos - start;
            return;
        } else if (line[pos] == '{' || line[pos] == '[') {
            depth++;
        } else if (line[pos] == '}' || line[pos] == ']') {
            depth--;
        }
    }
}

/* Get the key or the value of a JSON line. */
static int json_part(struct input *in, enum input_part part, const void **data, size_t *len,
                     struct sti_err *err)
{
    const json_t *line = in->document;
    json_t *value = json_object_get(line, parts[part].name);
    int64_t own_id = 0;

    int rc = json_number(line, parts[part].schema_id, 1, INT32_MAX, &own_id, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A tombstone is sent unchanged, and so is what `consume` has not decoded. */
    bool is_bytes = value == NULL || json_object_get(line, parts[part].base64) != NULL ||
                    json_object_get(line, parts[part].error) != NULL;
    bool is_kept =
        own_id == 0 &&
        (json_is_null(value) || (in->options->schema_ids[part] == 0 &&
                                 is_encoded(json_string_value(value), json_string_length(value))));
    if (is_bytes || is_kept) {
        rc = json_bytes(in, line, parts[part].name, data, len, err);
        if (rc != STI_OK || *data == NULL || is_encoded(*data, *len)) {
            return rc;
        }
    }

    /* The option wins, because the line may have the id of another registry. */
    uint32_t id = (uint32_t)own_id;
    if (id == 0 || in->options->schema_ids[part] != 0) {
        rc = schema_of(in, part, &id, err);
    }
    if (rc != STI_OK) {
        return rc;
    }
    if (id == 0) {
        return is_bytes ? STI_OK : json_bytes(in, line, parts[part].name, data, len, err);
    }
    if (is_bytes) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "the %s is bytes without a schema id",
                         parts[part].name);
        return schema_explain(in, part, rc, err);
    }

    const json_t *message = json_object_get(line, parts[part].message);
    if (message != NULL && !json_is_string(message)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" must be a string",
                           parts[part].message);
    }

    struct registry_value given = {
        .schema_id = id, .message = json_string_value(message), .json = value};
    member_text_find(in, parts[part].name, &given);
    rc = json_encode(in, part, &given, data, len, err);
    return own_id != 0 ? rc : schema_explain(in, part, rc, err);
}

/* Return true if the object is the summary that `consume --json` prints last. */
static bool is_summary(const json_t *object)
{
    static const char *const numbers[] = {"records",       "bytes",    "seconds",
                                          "records_per_s", "mb_per_s", "errors"};
    size_t count = sizeof numbers / sizeof *numbers;

    bool is_it = json_object_size(object) == count + 1 &&
                 json_is_object(json_object_get(object, "latency_ms"));
    for (size_t i = 0; is_it && i < count; i++) {
        is_it = json_is_number(json_object_get(object, numbers[i]));
    }
    return is_it;
}

/* Parse a JSON line. Returns STI_E_WOULD_BLOCK if it has no record; see input_next. */
static int json_record(struct input *in, const uint8_t *line, size_t len,
                       struct sti_producer_record *record, struct sti_err *err)
{
    json_error_t why;
    int64_t partition = STI_PARTITION_ANY;
    const char *text = (const char *)line;
    json_t *o = json_parse(&text, &len, 0, &why);

    in->document = o;
    in->line = (const uint8_t *)text;
    in->line_len = len;
    in->bytes = malloc(len + 1);
    if (in->bytes == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for %zu bytes", len);
    }
    if (!json_is_object(o)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "expected a JSON object in one line: %.120s",
                           o == NULL ? why.text : "found an array");
    }

    int rc = is_summary(o) ? STI_E_WOULD_BLOCK : members_check(o, record_members, err);
    if (rc == STI_OK && (json_object_get(o, "key") != NULL ||
                         json_object_get(o, "key_base64") != NULL)) { /* a missing key is null */
        rc = json_part(in, INPUT_KEY, &record->key, &record->key_len, err);
    }
    if (rc == STI_OK) {
        rc = json_part(in, INPUT_VALUE, &record->value, &record->value_len, err);
    }
    if (rc == STI_OK) {
        rc = json_headers(in, json_object_get(o, "headers"), record, err);
    }

    if (rc == STI_OK) {
        rc = json_number(o, "timestamp", INT64_MIN, INT64_MAX, &record->timestamp_ms, err);
    }
    if (rc == STI_OK) {
        rc = json_number(o, "partition", 0, INT32_MAX, &partition, err);
    }

    if (rc == STI_OK && in->options->keep_partitions) {
        record->partition = (int32_t)partition;
        rc = partition >= 0 ? STI_OK
                            : sti_err_set(err, STI_E_INVALID_ARGUMENT,
                                          "there is no \"partition\" that could be kept");
    }

    return rc;
}

/* ---- records ------------------------------------------------------------------------------- */

int input_next(struct input *in, struct sti_producer_record *record, struct sti_err *err)
{
    bool json = in->options->form == INPUT_JSON;
    const uint8_t *line;
    size_t len;
    int rc;

    record_free(in);
    *record = (struct sti_producer_record){.partition = STI_PARTITION_ANY,
                                           .timestamp_ms = STI_TIMESTAMP_NOW,
                                           .headers = in->options->headers,
                                           .header_count = in->options->header_count};

    rc = lines_next(&in->lines, &line, &len, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (json && is_blank(line, len)) {
        return STI_E_WOULD_BLOCK;
    }

    rc = json ? json_record(in, line, len, record, err) : text_record(in, line, len, record, err);
    if (rc == STI_OK && record->key_len + record->value_len > in->record_max) {
        rc = sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                         "%zu bytes, longer than the largest message, %zu bytes",
                         record->key_len + record->value_len, in->record_max);
    }

    return rc == STI_OK || rc == STI_E_WOULD_BLOCK ? rc : lines_wrap_error(&in->lines, rc, err);
}
