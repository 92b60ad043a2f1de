/* envelope.c -- reads the body of the produce call of Confluent's REST proxy, version 2.
 *
 *     {"records": [{"key": K, "value": V, "partition": P}, ...]}
 *
 * The source is the "REST Proxy API Reference", POST /topics/(string:topic_name). In the binary
 * format K and V are strings in Base64. In the JSON format they are any JSON, and its text is what
 * is stored: the key "a" has three bytes. In both, null or a missing member means a null key or
 * value. An unknown member is an error, because what it says would be lost.
 */
#include <stdlib.h>

#include "records.h"
#include "streamit/base64.h"

enum { NAME_LEN_MAX = 40 };

struct envelope {
    bool is_binary;
    size_t index;  /* of the record that is being read */
    char *scratch; /* for its key and value, which are never longer than their JSON */
    size_t scratch_len;
};

static bool span_is(struct records_span span, const char *text)
{
    return span.len == strlen(text) && memcmp(span.data, text, span.len) == 0;
}

static bool is_absent(struct records_span value)
{
    return value.data == NULL || span_is(value, "null");
}

/* Find the members of an object. `values` has a zeroed entry for each name.
 * @param names  ending with NULL
 * @param known  the names that a message offers */
static int read_members(struct records_span object, const char *const *names, const char *known,
                        struct records_span *values, struct sti_err *err)
{
    if (object.data[0] != '{') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected an object with %s", known);
    }

    struct records_span quoted, value;
    while (records_json_next(&object, &quoted) && records_json_next(&object, &value)) {
        char name[NAME_LEN_MAX + 1];
        name[records_json_unquote(quoted, name, NAME_LEN_MAX)] = '\0';

        size_t i = 0;
        while (names[i] != NULL && strcmp(names[i], name) != 0) {
            i++;
        }

        if (names[i] == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "unknown member \"%s\": expected %s",
                               name, known);
        }
        if (values[i].data != NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"%s\" is given twice", name);
        }
        values[i] = value;
    }
    return STI_OK;
}

/* Decode a string in Base64 with padding (RFC 4648, section 4). `out` has room for the string. */
static bool decode_base64(struct records_span string, char *out, size_t *len)
{
    if (string.data[0] != '"') {
        return false;
    }

    size_t text_len = records_json_unquote(string, out, string.len);
    return sti_base64_decode(out, len, out, text_len);
}

/* Convert a key or a value into the scratch memory. */
static int read_bytes(struct envelope *envelope, const char *name, struct records_span json,
                      const void **data, size_t *len, struct sti_err *err)
{
    if (is_absent(json)) {
        return STI_OK;
    }

    char *out = envelope->scratch + envelope->scratch_len;
    if (!envelope->is_binary) {
        *len = records_json_compact(json, out);
    } else if (!decode_base64(json, out, len)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "\"%s\" is not a string in Base64, with padding; to send JSON, use the "
                           "Content-Type application/vnd.kafka.json.v2+json",
                           name);
    }

    *data = out;
    envelope->scratch_len += *len;
    return STI_OK;
}

static int read_record(struct envelope *envelope, struct records_span object,
                       struct sti_gateway_message *record, struct sti_err *err)
{
    enum { KEY, VALUE, PARTITION, MEMBERS };
    static const char *const names[MEMBERS + 1] = {"key", "value", "partition", NULL};

    struct records_span members[MEMBERS] = {0};
    int rc = read_members(object, names, "\"key\", \"value\" or \"partition\"", members, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Some clients leave out the null value of a tombstone, but a tombstone has a key. */
    if (members[VALUE].data == NULL && is_absent(members[KEY])) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"value\" is missing");
    }

    int64_t partition = STI_PARTITION_SPREAD;
    if (!is_absent(members[PARTITION]) &&
        !records_parse_number(members[PARTITION], INT32_MAX, &partition)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "\"partition\" must be a number from 0 to %d", INT32_MAX);
    }
    record->partition = (int32_t)partition;

    envelope->scratch_len = 0;
    rc = read_bytes(envelope, "key", members[KEY], &record->key, &record->key_len, err);
    if (rc != STI_OK) {
        return rc;
    }
    return read_bytes(envelope, "value", members[VALUE], &record->value, &record->value_len, err);
}

/* Check the outer object, and find its array of records. */
static int find_records(struct records_span body, struct records_span *records, struct sti_err *err)
{
    enum { MEMBERS = 5 };
    static const char *const names[MEMBERS + 1] = {
        "records", "key_schema", "value_schema", "key_schema_id", "value_schema_id", NULL};

    struct records_span object, members[MEMBERS] = {0};
    int rc = records_json_check(body, &object, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = read_members(object, names, "\"records\"", members, err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "the body");
    }

    /* Clients that have one type for all formats send these members empty. */
    for (size_t i = 1; i < MEMBERS; i++) {
        if (!is_absent(members[i]) && !span_is(members[i], "\"\"") && !span_is(members[i], "0")) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "\"%s\" is not supported: encode the records in the client, and "
                               "send them in the binary format",
                               names[i]);
        }
    }

    *records = members[0];
    if (records->data == NULL || records->data[0] != '[') {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the body needs an array \"records\"");
    }
    return STI_OK;
}

int records_envelope_read(struct records_span body, bool is_binary, records_visit_fn *visit,
                          void *arg, struct sti_err *err)
{
    struct records_span records = {0}, object;
    int rc = find_records(body, &records, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct envelope envelope = {.is_binary = is_binary, .scratch = malloc(body.len)};
    if (envelope.scratch == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a body of %zu bytes", body.len);
    }

    for (; records_json_next(&records, &object); envelope.index++) {
        struct sti_gateway_message record = {.struct_size = sizeof record};
        rc = read_record(&envelope, object, &record, err);
        if (rc != STI_OK) {
            (void)sti_err_wrap(err, rc, "records[%zu]", envelope.index);
            break;
        }
        visit(arg, envelope.index, &record);
    }
    free(envelope.scratch);

    if (rc == STI_OK && envelope.index == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "\"records\" must not be empty");
    }
    return rc;
}
