/* schema.c -- puts Avro, Protobuf and JSON Schema behind struct serde_codec. */
#include <stdio.h>
#include <stdlib.h>

#include "decoding.h"
#include "fields.h"
#include "json_schema/json_schema.h"
#include "lib/base/xalloc.h"
#include "protobuf/protobuf.h"
#include "serde.h"

struct parsed_schema {
    struct serde_schema base;
    struct writer_schema *avro;
    struct proto_schema *protobuf;
    struct json_schema *json;
};

static const struct parsed_schema *parsed_of(const struct serde_schema *schema)
{
    return (const struct parsed_schema *)schema;
}

static void schema_free(struct serde_schema *schema)
{
    writer_schema_free(parsed_of(schema)->avro);
    proto_schema_free(parsed_of(schema)->protobuf);
    json_schema_free(parsed_of(schema)->json);
    free(schema);
}

/* ---- Avro ------------------------------------------------------------------------------------ */

static const char *avro_decode(const struct serde_schema *schema, const uint8_t *data, size_t len,
                               struct buffer *json, const char **message)
{
    struct decoding dec = decoding_begin(data, len, json);

    (void)message;
    decode_avro(&dec, parsed_of(schema)->avro);
    return decoding_end(&dec);
}

static int avro_encode(const struct serde_schema *schema, const struct serde_value *value,
                       struct buffer *out, struct sti_err *err)
{
    return encode_avro(parsed_of(schema)->avro, value->json, value->is_avro_json, out, err);
}

/* ---- Protobuf -------------------------------------------------------------------------------- */

static const char *protobuf_decode(const struct serde_schema *schema, const uint8_t *data,
                                   size_t len, struct buffer *json, const char **message)
{
    struct decoding dec = decoding_begin(data, len, json);

    decode_protobuf(&dec, parsed_of(schema)->protobuf);
    const char *reason = decoding_end(&dec);
    if (reason == NULL && len > 0 && data[0] != 0) {
        dec = decoding_begin(data, len, json);
        *message = decode_protobuf_name(&dec, parsed_of(schema)->protobuf);
    }
    return reason;
}

static int protobuf_encode(const struct serde_schema *schema, const struct serde_value *value,
                           struct buffer *out, struct sti_err *err)
{
    return encode_protobuf(parsed_of(schema)->protobuf, value->message, value->json, out, err);
}

/* ---- JSON Schema ----------------------------------------------------------------------------- */

static const char *json_decode(const struct serde_schema *schema, const uint8_t *data, size_t len,
                               struct buffer *json, const char **message)
{
    struct decoding dec = decoding_begin(data, len, json);

    (void)schema;
    (void)message;
    decode_json(&dec);
    return decoding_end(&dec);
}

static int json_encode(const struct serde_schema *schema, const struct serde_value *value,
                       struct buffer *out, struct sti_err *err)
{
    size_t start = out->len;

    jnode_put(out, value->json);
    if (out->len - start > DECODING_JSON_BYTES_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the JSON is larger than 2 MiB");
    }
    return json_schema_validate(parsed_of(schema)->json, value->json, err);
}

/* ---- all formats ----------------------------------------------------------------------------- */

static void schema_fields(const struct serde_schema *schema, struct serde_field *fields,
                          size_t count)
{
    const struct parsed_schema *parsed = parsed_of(schema);

    if (parsed->avro != NULL) {
        fields_of_avro(parsed->avro, fields, count);
    } else if (parsed->protobuf != NULL) {
        fields_of_protobuf(parsed->protobuf, fields, count);
    } else {
        fields_of_json_schema(parsed->json, fields, count);
    }
}

int serde_schema_new(const char *type, const json_t *texts, struct serde_schema **out,
                     struct sti_err *err)
{
    static const struct serde_codec avro = {avro_decode, avro_encode, schema_free, schema_fields};
    static const struct serde_codec protobuf = {protobuf_decode, protobuf_encode, schema_free,
                                                schema_fields};
    static const struct serde_codec json = {json_decode, json_encode, schema_free, schema_fields};

    *out = NULL;
    size_t count = json_array_size(texts), bytes = 0;
    bool is_json = strcmp(type, "JSON") == 0;
    for (size_t i = 0; i < count && !is_json; i++) {
        if (!json_is_string(json_array_get(texts, i))) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a schema is not a string");
        }
    }

    struct parsed_schema *parsed = xcalloc(1, sizeof *parsed);
    struct serde_schema *schema = &parsed->base;
    int rc = STI_OK;

    if (is_json) {
        schema->codec = &json;
        schema->type = "JSON";
        parsed->json = json_schema_new(json_array_get(texts, count - 1),
                                       json_array_get(texts, count - 2), &bytes);
    } else if (strcmp(type, "AVRO") != 0 && strcmp(type, "PROTOBUF") != 0) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "unknown schema type %.40s", type);
    } else if (count == 0) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "the schema has no text");
    } else if (strcmp(type, "AVRO") == 0) {
        schema->codec = &avro;
        schema->type = "AVRO";
        rc = writer_schema_new(texts, &parsed->avro, err);
        bytes = rc == STI_OK ? writer_schema_bytes(parsed->avro) : 0;
    } else {
        schema->codec = &protobuf;
        schema->type = "PROTOBUF";
        schema->is_protobuf = true;
        rc = proto_schema_new(texts, &parsed->protobuf, &bytes, err);
        schema->lacks_names = rc == STI_OK && proto_root(parsed->protobuf) == NULL;
    }
    if (rc != STI_OK) {
        schema_free(schema);
        return rc;
    }

    schema->bytes = sizeof *parsed + bytes;
    atomic_init(&schema->refs, 1);
    *out = schema;
    return STI_OK;
}
