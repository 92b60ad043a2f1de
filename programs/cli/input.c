/* input.c -- parses lines of text, JSON or CSV into records. */
#include "input.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "field_path.h"
#include "lib/base/xalloc.h"
#include "streamit/base64.h"
#include "streamit/minmax.h"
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
    if (!in->lines.whole && options->delimiter_len == 0) {
        in->not_lines.refuses_csv = options->form == INPUT_LINES;
        in->lines.inspect = not_lines_inspect;
        in->lines.inspect_arg = &in->not_lines;
    }

    in->csv = (struct csv_input){.options = options->csv,
                                 .key_field = options->key_field,
                                 .null_value = options->null_value};
    return rc;
}

/* Free the memory of the last record. */
static void record_free(struct input *in)
{
    free(in->headers);
    free(in->bytes);
    in->headers = NULL;
    in->bytes = NULL;
    in->bytes_len = 0;
}

void input_close(struct input *in)
{
    record_free(in);
    for (size_t i = 0; i < INPUT_PARTS; i++) {
        free(in->encoded[i].data);
        free(in->id_headers[i].data);
        serde_schema_unref(in->schemas[i]);
    }
    free(in->key.data);
    jtree_fini(&in->tree);
    csv_input_fini(&in->csv);
    lines_close(&in->lines);
}

static bool is_blank(const void *line, size_t len)
{
    const char *text = line;

    (void)sti_text_trim(&text, &len);
    return len == 0;
}

/* ---- schemas ------------------------------------------------------------------------------- */

static const struct {
    const char *name, *base64, *schema_id, *schema_guid, *message, *error;
} parts[INPUT_PARTS] = {
    {"key", "key_base64", "key_schema_id", "key_schema_guid", "key_message", "key_error"},
    {"value", "value_base64", "value_schema_id", "value_schema_guid", "value_message",
     "value_error"}};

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
        if (rc == STI_OK && in->found_ids[part] == 0 && !in->had_own_id[part] &&
            o->check_raw != NULL) {
            rc = o->check_raw(o->arg, part, err);
        }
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

/* Make `in->schemas[part]` the schema of an id, and empty the buffer of that part. */
static int schema_load(struct input *in, enum input_part part, const struct sti_schema_id *id,
                       struct sti_err *err)
{
    const struct input_options *o = in->options;
    const char *member = id->has_guid ? parts[part].schema_guid : parts[part].schema_id;

    in->encoded[part].len = in->id_headers[part].len = 0;
    if (in->schemas[part] != NULL && sti_schema_id_equal(id, &in->used_ids[part])) {
        return STI_OK;
    }
    if (o->get_schema == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" needs --schema-registry", member);
    }

    serde_schema_unref(in->schemas[part]);
    in->used_ids[part] = *id;
    int rc = o->get_schema(o->arg, id, &in->schemas[part], err);
    if (rc == STI_E_UNSUPPORTED && o->form == INPUT_JSON) {
        return sti_err_wrap(err, rc, "%s", member);
    }
    return rc == STI_OK ? rc : sti_err_wrap(err, rc, "%s", parts[part].name);
}

/* Replace the text of a part by its encoding with a schema. */
static int text_encode(struct input *in, enum input_part part, uint32_t id, const void **data,
                       size_t *len, struct sti_err *err)
{
    const struct serde_value value = {.id.number = id};
    struct buffer *out = &in->encoded[part];

    int rc = schema_load(in, part, &value.id, err);
    if (rc == STI_OK) {
        rc = serde_encode_text(in->schemas[part], &value, (enum expression_subject)part, *data,
                               *len, &in->tree, out, err);
    }

    *data = out->data;
    *len = out->len;
    return rc;
}

/* Check bytes that begin with a schema id. If the topic has a schema, they must fit theirs. */
static int encoded_check(struct input *in, enum input_part part, const void *data, size_t len,
                         struct sti_err *err)
{
    struct sti_schema_id own;
    uint32_t id;

    in->had_own_id[part] = true;
    int rc = schema_of(in, part, &id, err);
    if (rc != STI_OK || id == 0) {
        return rc;
    }

    (void)sti_schema_id_parse(data, len, &own);
    return schema_explain(in, part, text_encode(in, part, own.number, &data, &len, err), err);
}

/* ---- text ---------------------------------------------------------------------------------- */

/* Encode a key or value of a line of text, if it has a schema. */
static int text_part(struct input *in, enum input_part part, const void **data, size_t *len,
                     struct sti_err *err)
{
    const struct input_options *o = in->options;
    uint32_t id;

    if (*data == NULL) {
        return STI_OK;
    }
    if (o->schema_ids[part] == 0 && is_encoded(*data, *len)) {
        return encoded_check(in, part, *data, *len, err);
    }

    int rc = schema_of(in, part, &id, err);
    if (rc != STI_OK || id == 0) {
        return rc;
    }

    bool is_line = part == INPUT_VALUE && o->separator_len == 0 && o->form == INPUT_LINES;
    if (is_line && is_blank(*data, *len)) {
        return STI_E_WOULD_BLOCK;
    }

    rc = text_encode(in, part, id, data, len, err);
    return schema_explain(in, part, rc, err);
}

/* Encode the key and the value of a line or row, as far as they have a schema. */
static int text_parts(struct input *in, struct sti_producer_record *record, struct sti_err *err)
{
    const struct input_options *o = in->options;
    if (in->is_plain) {
        return STI_OK;
    }

    int rc = text_part(in, INPUT_KEY, &record->key, &record->key_len, err);
    if (rc == STI_OK) {
        rc = text_part(in, INPUT_VALUE, &record->value, &record->value_len, err);
    }

    bool has_keys = o->key != NULL || o->separator_len > 0 || o->key_field != NULL;
    in->is_plain = lacks_schema(in, INPUT_VALUE) && (!has_keys || lacks_schema(in, INPUT_KEY));
    return rc;
}

/* Take the key from a field of the value. */
static int key_of_field(struct input *in, struct sti_producer_record *record, struct sti_err *err)
{
    const char *text = record->value, *path = in->options->key_field;
    size_t len = record->value_len;

    const char *refusal = sti_text_start(&text, &len);
    const struct jnode *json =
        refusal == NULL ? jtree_parse(&in->tree, text, len, JTREE_LENIENT) : NULL;
    if (json == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "--key-field needs JSON, or --format csv: %s",
                           refusal != NULL ? refusal : in->tree.error);
    }

    const struct jnode *field = field_path_find(json, path, NULL);
    if (field == NULL || field->kind == JNODE_NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "--key-field: \"%.60s\" is %s", path,
                           field == NULL ? "missing" : "null");
    }

    in->key.len = 0;
    field_key_put(&in->key, field);

    record->key = in->key.len > 0 ? (const void *)in->key.data : "";
    record->key_len = in->key.len;
    return in->key.failed ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory") : STI_OK;
}

/* Parse a line of text. Returns STI_E_WOULD_BLOCK if it has no record; see input_next. */
static int text_record(struct input *in, const uint8_t *line, size_t len,
                       struct sti_producer_record *record, struct sti_err *err)
{
    const struct input_options *o = in->options;

    record->value = line;
    record->value_len = len;
    if (o->key_field != NULL) {
        bool is_skipped = o->form == INPUT_LINES && is_blank(line, len);
        int rc = is_skipped ? STI_E_WOULD_BLOCK : key_of_field(in, record, err);
        return rc == STI_OK ? text_parts(in, record, err) : rc;
    }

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

    return text_parts(in, record, err);
}

/* ---- CSV ----------------------------------------------------------------------------------- */

/* Parse a line of CSV. Returns STI_E_WOULD_BLOCK if it ends no record; see input_next. */
static int csv_record(struct input *in, const uint8_t *line, size_t len,
                      struct sti_producer_record *record, struct sti_err *err)
{
    int rc = STI_OK;

    /* The schema gives the columns their types. */
    if (!in->has_asked[INPUT_VALUE]) {
        struct sti_schema_id id = {0};
        rc = schema_of(in, INPUT_VALUE, &id.number, err);
        if (rc == STI_OK && id.number != 0) {
            rc = schema_load(in, INPUT_VALUE, &id, err);
            in->csv.schema = in->schemas[INPUT_VALUE];
        }
    }

    struct csv_record row;
    if (rc == STI_OK) {
        rc = csv_input_add(&in->csv, &in->lines, (const char *)line, len, &row, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    record->value = row.json;
    record->value_len = row.json_len;
    if (in->options->key_field != NULL) {
        record->key = row.key.text;
        record->key_len = row.key.len;
    }
    return text_parts(in, record, err);
}

/* ---- JSON ---------------------------------------------------------------------------------- */

static const char *const record_members[] = {"topic",
                                             "partition",
                                             "offset",
                                             "timestamp",
                                             "key",
                                             "key_base64",
                                             "value",
                                             "value_base64",
                                             "headers",
                                             "key_schema_id",
                                             "value_schema_id",
                                             "key_error",
                                             "value_error",
                                             "key_message",
                                             "value_message",
                                             "key_schema_guid",
                                             "value_schema_guid",
                                             "key_warning",
                                             "value_warning",
                                             NULL};
static const char *const header_members[] = {"name", "name_base64", "value", "value_base64", NULL};

/* Refuse unknown members, so that a misspelled one is not silently ignored. */
static int members_check(const struct jnode *object, const char *const *known, struct sti_err *err)
{
    JNODE_EACH_NAME (name, object) {
        const char *const *at = known;
        while (*at != NULL && !jnode_is_text(name, *at, strlen(*at))) {
            at++;
        }

        if (*at == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "unknown member \"%.*s\": expected an object as `consume --format "
                               "json` prints it, such as {\"key\":\"k\",\"value\":\"v\"}",
                               (int)MIN(name->len, 40), name->text);
        }
    }

    return STI_OK;
}

/* Get the bytes of the member `name` (a string or null), or of `other`, in Base64. */
static int json_bytes(struct input *in, const struct jnode *object, const char *name,
                      const char *other, const void **data, size_t *len, struct sti_err *err)
{
    const struct jnode *text = jnode_get(object, name), *encoded = jnode_get(object, other);
    const struct jnode *given = text != NULL ? text : encoded;
    *data = NULL;
    *len = 0;

    if ((text == NULL) == (encoded == NULL)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected either \"%s\" or \"%s\"", name,
                           other);
    }
    if (given->kind == JNODE_NULL) {
        return STI_OK;
    }
    if (given->kind != JNODE_STRING) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" must be a string or null",
                           text != NULL ? name : other);
    }

    *data = given->text;
    *len = given->len;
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

/* Read the line's own headers. There is room for those of schema ids and of --header after them. */
static int json_headers(struct input *in, const struct jnode *array, struct sti_err *err)
{
    size_t own = array != NULL ? array->count : 0;
    if (array != NULL && array->kind != JNODE_ARRAY) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "\"headers\" must be an array such as [{\"name\":\"h\",\"value\":\"v\"}]");
    }

    in->header_count = 0;
    in->headers = calloc(own + INPUT_PARTS + in->options->header_count, sizeof *in->headers);
    if (in->headers == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for %zu headers", own);
    }

    if (array == NULL) {
        return STI_OK;
    }

    JNODE_EACH_ITEM (object, array) {
        const void *name, *value;
        size_t name_len, value_len;

        int rc = object->kind == JNODE_OBJECT
                     ? members_check(object, header_members, err)
                     : sti_err_set(err, STI_E_INVALID_ARGUMENT, "a header must be an object");
        if (rc == STI_OK) {
            rc = json_bytes(in, object, "name", "name_base64", &name, &name_len, err);
        }
        if (rc == STI_OK) {
            rc = json_bytes(in, object, "value", "value_base64", &value, &value_len, err);
        }
        if (rc == STI_OK && name == NULL) {
            rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "the name of a header is null");
        }

        if (rc != STI_OK) {
            return rc;
        }

        in->headers[in->header_count++] =
            (struct sti_record_header){.name = name,
                                       .value = value,
                                       .name_len = (uint32_t)name_len,
                                       .value_len = (uint32_t)value_len};
    }
    return STI_OK;
}

/* Get an integer member in [min, max]. *out is unchanged if the member is missing. */
static int json_number(const struct jnode *object, const char *name, int64_t min, int64_t max,
                       int64_t *out, struct sti_err *err)
{
    const struct jnode *number = jnode_get(object, name);
    if (number == NULL) {
        return STI_OK;
    }

    struct number parsed;
    if (number->kind == JNODE_NUMBER && number_parse(number->text, number->len, &parsed) &&
        parsed.is_plain && number_to_int64(&parsed, out) && *out >= min && *out <= max) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" must be a whole number%s", name,
                       min == 0 ? " from 0" : "");
}

/* Get the schema that a line names for a part. It stays zero if there is none. */
static int json_id(const struct jnode *line, enum input_part part, struct sti_schema_id *out,
                   struct sti_err *err)
{
    const struct jnode *guid = jnode_get(line, parts[part].schema_guid);
    int64_t number = 0;

    int rc = json_number(line, parts[part].schema_id, 1, INT32_MAX, &number, err);
    *out = (struct sti_schema_id){.number = (uint32_t)number};
    if (rc != STI_OK || guid == NULL) {
        return rc;
    }

    if (number != 0 || guid->kind != JNODE_STRING ||
        !serde_guid_parse(guid->text, guid->len, out)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "\"%s\" must be a GUID, and stands in the place of \"%s\"",
                           parts[part].schema_guid, parts[part].schema_id);
    }
    return STI_OK;
}

/* Find the header that names the schema of a part. Only the last one counts, unless it is null. */
static struct sti_record_header *id_header_find(const struct input *in, enum input_part part)
{
    const char *name = serde_id_headers[part];

    for (size_t i = in->header_count; i > 0; i--) {
        struct sti_record_header *header = &in->headers[i - 1];
        if (header->name_len == strlen(name) && memcmp(header->name, name, header->name_len) == 0) {
            return header->value != NULL ? header : NULL;
        }
    }
    return NULL;
}

/* Encode a part. Its id goes into a header if it is a GUID, or if the line has such a header. That
 * header would otherwise name another schema than the new payload has. */
static int json_encode(struct input *in, enum input_part part, const struct serde_value *value,
                       const void **data, size_t *len, struct sti_err *err)
{
    struct sti_record_header *header = id_header_find(in, part);
    struct buffer *out = &in->encoded[part], *named = &in->id_headers[part];

    int rc = schema_load(in, part, &value->id, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (header == NULL && value->id.has_guid) {
        header = &in->headers[in->header_count++];
        header->name = serde_id_headers[part];
        header->name_len = (uint32_t)strlen(serde_id_headers[part]);
    }

    rc = serde_encode(in->schemas[part], value, out, header != NULL ? named : NULL, err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%s",
                            rc == STI_E_UNSUPPORTED ? parts[part].schema_id : parts[part].name);
    }

    if (header != NULL) {
        header->value = named->data;
        header->value_len = (uint32_t)named->len;
    }
    *data = out->data;
    *len = out->len;
    return STI_OK;
}

/* Get the key or the value of a JSON line. */
static int json_part(struct input *in, const struct jnode *line, enum input_part part,
                     const void **data, size_t *len, struct sti_err *err)
{
    const char *name = parts[part].name, *base64 = parts[part].base64;
    struct serde_value value = {.json = jnode_get(line, name)};

    int rc = json_id(line, part, &value.id, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A tombstone is sent unchanged, and so is what `consume` has not decoded. */
    bool has_own_id = value.id.has_guid || value.id.number != 0;
    bool has_option = in->options->schema_ids[part] != 0;
    bool has_header = id_header_find(in, part) != NULL;
    bool is_bytes = value.json == NULL || jnode_get(line, base64) != NULL ||
                    jnode_get(line, parts[part].error) != NULL;
    bool is_undecoded = !has_option && jnode_is(value.json, JNODE_STRING) &&
                        (has_header || is_encoded(value.json->text, value.json->len));
    in->had_own_id[part] |= has_own_id;
    if (is_bytes || (!has_own_id && (value.json->kind == JNODE_NULL || is_undecoded))) {
        rc = json_bytes(in, line, name, base64, data, len, err);
        if (rc != STI_OK || *data == NULL || has_header) {
            in->had_own_id[part] |= *data != NULL;
            return rc;
        }
        if (is_encoded(*data, *len)) {
            bool is_known_bad = jnode_get(line, parts[part].error) != NULL;
            in->had_own_id[part] = true;
            return is_known_bad || has_option ? STI_OK : encoded_check(in, part, *data, *len, err);
        }
    }

    /* The option wins, because the line may have the id of another registry. */
    if (!has_own_id || has_option) {
        value.id = (struct sti_schema_id){0};
        rc = schema_of(in, part, &value.id.number, err);
        if (rc != STI_OK) {
            return rc;
        }
        if (value.id.number == 0) {
            return is_bytes ? STI_OK : json_bytes(in, line, name, base64, data, len, err);
        }
    }
    if (is_bytes) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "the %s is bytes without a schema id", name);
        return schema_explain(in, part, rc, err);
    }

    const struct jnode *message = jnode_get(line, parts[part].message);
    if (message != NULL && message->kind != JNODE_STRING) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" must be a string",
                           parts[part].message);
    }

    char *copy = message != NULL ? xcheck(strndup(message->text, message->len)) : NULL;
    value.message = copy;
    rc = json_encode(in, part, &value, data, len, err);

    /* `consume` prints JSON that has no schema as a string. */
    if (rc == STI_E_INVALID_ARGUMENT && value.json->kind == JNODE_STRING) {
        struct jtree tree = {0};
        value.json = jtree_parse(&tree, value.json->text, value.json->len, JTREE_STRICT);
        if (jnode_is(value.json, JNODE_OBJECT) || jnode_is(value.json, JNODE_ARRAY)) {
            rc = json_encode(in, part, &value, data, len, err);
        }
        jtree_fini(&tree);
    }
    free(copy);
    return has_own_id ? rc : schema_explain(in, part, rc, err);
}

/* Return true if the object is the summary that `consume --json` prints last. */
static bool is_summary(const struct jnode *object)
{
    static const char *const numbers[] = {"records",       "bytes",    "seconds",
                                          "records_per_s", "mb_per_s", "errors"};
    size_t count = countof(numbers);

    bool is_it =
        object->count == count + 1 && jnode_is(jnode_get(object, "latency_ms"), JNODE_OBJECT);
    for (size_t i = 0; is_it && i < count; i++) {
        is_it = jnode_is(jnode_get(object, numbers[i]), JNODE_NUMBER);
    }
    return is_it;
}

/* Parse a JSON line. Returns STI_E_WOULD_BLOCK if it has no record; see input_next. */
static int json_record(struct input *in, const uint8_t *line, size_t len,
                       struct sti_producer_record *record, struct sti_err *err)
{
    int64_t partition = STI_PARTITION_ANY;
    const char *text = (const char *)line, *refusal = sti_text_start(&text, &len);
    const struct jnode *o =
        refusal == NULL ? jtree_parse(&in->tree, text, len, JTREE_STRICT) : NULL;

    in->bytes = malloc(len + 1);
    if (in->bytes == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for %zu bytes", len);
    }
    if (!jnode_is(o, JNODE_OBJECT)) {
        refusal = refusal != NULL ? refusal : in->tree.error;
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "expected a JSON object in one line: %.120s",
                           o == NULL ? refusal : "found another value");
    }

    int rc = is_summary(o) ? STI_E_WOULD_BLOCK : members_check(o, record_members, err);
    if (rc == STI_OK) {
        rc = json_headers(in, jnode_get(o, "headers"), err);
    }
    if (rc == STI_OK && (jnode_get(o, "key") != NULL ||
                         jnode_get(o, "key_base64") != NULL)) { /* a missing key is null */
        rc = json_part(in, o, INPUT_KEY, &record->key, &record->key_len, err);
    }
    if (rc == STI_OK) {
        rc = json_part(in, o, INPUT_VALUE, &record->value, &record->value_len, err);
    }

    for (size_t i = 0; rc == STI_OK && i < in->options->header_count; i++) {
        in->headers[in->header_count++] = in->options->headers[i];
    }
    record->headers = in->headers;
    record->header_count = in->header_count;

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
    const struct input_options *o = in->options;
    const uint8_t *line;
    size_t len;
    int rc;

    record_free(in);
    *record = (struct sti_producer_record){.partition = STI_PARTITION_ANY,
                                           .timestamp_ms = STI_TIMESTAMP_NOW,
                                           .key = o->key,
                                           .key_len = o->key != NULL ? strlen(o->key) : 0,
                                           .headers = o->headers,
                                           .header_count = o->header_count};

    rc = lines_next(&in->lines, &line, &len, err);
    if (rc == STI_E_END && csv_input_end(&in->csv, err) != STI_OK) {
        return lines_wrap_error(&in->lines, err->code, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (o->form == INPUT_JSON) {
        rc = is_blank(line, len) ? STI_E_WOULD_BLOCK : json_record(in, line, len, record, err);
    } else {
        rc = (o->form == INPUT_CSV ? csv_record : text_record)(in, line, len, record, err);
    }
    if (rc == STI_OK && record->key_len + record->value_len > in->record_max) {
        rc = sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                         "%zu bytes, longer than the largest message, %zu bytes",
                         record->key_len + record->value_len, in->record_max);
    }

    return rc == STI_OK || rc == STI_E_WOULD_BLOCK ? rc : lines_wrap_error(&in->lines, rc, err);
}
