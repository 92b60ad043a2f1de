/* schema.c -- puts Avro, Protobuf and JSON Schema behind struct serde_codec. */
#include <stdio.h>
#include <stdlib.h>

#include "decoding.h"
#include "fields.h"
#include "lib/base/xalloc.h"
#include "protobuf/protobuf.h"
#include "serde.h"

struct parsed_schema {
    struct serde_schema base;
    struct writer_schema *avro;
    struct proto_schema *protobuf;
    json_t *json_text;  /* of a JSON Schema */
    char json_type[16]; /* the `type` at the top of a JSON Schema, if that is one word */
};

static const struct parsed_schema *parsed_of(const struct serde_schema *schema)
{
    return (const struct parsed_schema *)schema;
}

static void schema_free(struct serde_schema *schema)
{
    writer_schema_free(parsed_of(schema)->avro);
    proto_schema_free(parsed_of(schema)->protobuf);
    json_decref(parsed_of(schema)->json_text);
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

static int avro_encode(const struct serde_schema *schema, const char *message,
                       const struct jnode *value, struct buffer *out, struct sti_err *err)
{
    (void)message;
    return encode_avro(parsed_of(schema)->avro, value, out, err);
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

static int protobuf_encode(const struct serde_schema *schema, const char *message,
                           const struct jnode *value, struct buffer *out, struct sti_err *err)
{
    return encode_protobuf(parsed_of(schema)->protobuf, message, value, out, err);
}

/* ---- JSON Schema ----------------------------------------------------------------------------- */

static void json_type_read(struct parsed_schema *parsed, const json_t *text)
{
    struct jtree tree = {0};
    const struct jnode *root =
        jtree_parse(&tree, json_string_value(text), json_string_length(text), JTREE_LENIENT);
    const struct jnode *type = jnode_get(root, "type");

    /* Before draft 2019-09, a reference replaces the keywords beside it. */
    if (jnode_is(type, JNODE_STRING) && type->len < sizeof parsed->json_type &&
        jnode_get(root, "$ref") == NULL) {
        memcpy(parsed->json_type, type->text, type->len);
    }
    jtree_fini(&tree);
}

static const char *json_decode(const struct serde_schema *schema, const uint8_t *data, size_t len,
                               struct buffer *json, const char **message)
{
    struct decoding dec = decoding_begin(data, len, json);

    (void)schema;
    (void)message;
    decode_json(&dec);
    return decoding_end(&dec);
}

static int json_encode(const struct serde_schema *schema, const char *message,
                       const struct jnode *value, struct buffer *out, struct sti_err *err)
{
    static const char *const words[] = {
        [JNODE_NULL] = "null",     [JNODE_FALSE] = "boolean", [JNODE_TRUE] = "boolean",
        [JNODE_NUMBER] = "number", [JNODE_STRING] = "string", [JNODE_ARRAY] = "array",
        [JNODE_OBJECT] = "object"};
    const char *type = parsed_of(schema)->json_type;

    (void)message;
    if (type[0] != '\0' &&
        strcmp(words[value->kind], strcmp(type, "integer") == 0 ? "number" : type) != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected JSON of the type %s", type);
    }

    size_t start = out->len;
    jnode_put(out, value);
    if (out->len - start > DECODING_JSON_BYTES_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the JSON is larger than 2 MiB");
    }
    return STI_OK;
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
        fields_of_json_schema(parsed->json_text, fields, count);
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
    for (size_t i = 0; i < count; i++) {
        if (!json_is_string(json_array_get(texts, i))) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a schema is not a string");
        }
    }

    struct parsed_schema *parsed = xcalloc(1, sizeof *parsed);
    struct serde_schema *schema = &parsed->base;
    int rc = STI_OK;

    if (strcmp(type, "JSON") == 0) {
        schema->codec = &json;
        schema->type = "JSON";
        parsed->json_text = json_copy(json_array_get(texts, count - 1));
        bytes = json_string_length(parsed->json_text);
        json_type_read(parsed, json_array_get(texts, count - 1));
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
