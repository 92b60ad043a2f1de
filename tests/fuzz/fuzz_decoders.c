/* fuzz_decoders.c -- fuzzes the decoders of `streamit consume --schema-registry`.
 *
 * The first line of the input is an Avro schema. The rest is decoded with it and as JSON, and is
 * encoded with it. For Protobuf, two bytes give the length of a descriptor. A record follows,
 * which is decoded, and then encoded again. Each result must be a reason, or one line of valid JSON.
 */
#include <string.h>

#include "fuzz.h"
#include "lib/serde/decoding.h"
#include "streamit/base64.h"

static void check(struct decoding *dec)
{
    struct buffer *out = dec->out;
    FUZZ_EXPECT(out->len <= dec->out_max);

    if (decoding_end(dec) == NULL) {
        size_t flags = JSON_DECODE_ANY | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL;
        json_error_t why;
        json_t *json = json_loadb((const char *)out->data, out->len, flags, &why);

        /* JSON allows \u0000 in a name, but jansson does not. */
        FUZZ_EXPECT(json != NULL || json_error_code(&why) == json_error_null_byte_in_key);
        FUZZ_EXPECT(memchr(out->data, '\n', out->len) == NULL);
        json_decref(json);
    }

    free(out->data);
    *out = (struct buffer){0};
}

/* A schema may be nonsense, so the encoder may refuse what was decoded with it. */
static void protobuf_encoder_check(const struct proto_schema *schema, const struct buffer *json)
{
    struct buffer message = {0}, out = {0};
    struct jtree tree = {0};
    const struct jnode *value = jtree_parse(&tree, json->data, json->len, JTREE_STRICT);

    if (value != NULL && encode_protobuf(schema, NULL, value, &message, NULL) == STI_OK) {
        struct decoding dec = decoding_begin(message.data, message.len, &out);
        decode_protobuf(&dec, schema);
        check(&dec);
    }

    free(message.data);
    jtree_fini(&tree);
}

static void protobuf_check(struct cursor in)
{
    static char text[STI_BASE64_LEN(UINT16_MAX)];
    size_t len = cursor_get16(&in), bytes;
    const uint8_t *descriptor = cursor_get_bytes(&in, len);
    if (in.failed) {
        return;
    }

    struct proto_schema *schema;
    json_t *texts = json_pack("[s%]", text, sti_base64_encode(text, descriptor, len, true));
    if (proto_schema_new(texts, &schema, &bytes, NULL) == STI_OK) {
        struct buffer out = {0};
        struct decoding dec = decoding_begin(in.at, in.left, &out);
        decode_protobuf(&dec, schema);
        protobuf_encoder_check(schema, &out);
        check(&dec);
    }

    proto_schema_free(schema);
    json_decref(texts);
}

/* Whatever is encoded must be a whole value of the schema. */
static void encoder_check(const struct writer_schema *schema, const uint8_t *text, size_t len)
{
    struct buffer avro = {0}, out = {0};
    struct jtree tree = {0};
    const struct jnode *value = jtree_parse(&tree, text, len, JTREE_STRICT);

    if (value != NULL && encode_avro(schema, value, &avro, NULL) == STI_OK) {
        struct decoding dec = decoding_begin(avro.data, avro.len, &out);
        decode_avro(&dec, schema);
        FUZZ_EXPECT(dec.reason != NULL || decoding_end(&dec) == NULL);
        check(&dec);
    }

    free(avro.data);
    jtree_fini(&tree);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    protobuf_check(cursor_of_bytes(data, len));

    const uint8_t *newline = len == 0 ? NULL : memchr(data, '\n', len);
    if (newline == NULL) {
        return 0;
    }

    size_t schema_len = (size_t)(newline - data), record_len = len - schema_len - 1;
    struct buffer out = {0};

    struct decoding dec = decoding_begin(newline + 1, record_len, &out);
    decode_json(&dec);
    check(&dec);

    struct writer_schema *schema = NULL;
    json_t *texts = json_pack("[s%]", (const char *)data, schema_len);
    if (texts != NULL && writer_schema_new(texts, &schema, NULL) == STI_OK) {
        dec = decoding_begin(newline + 1, record_len, &out);
        decode_avro(&dec, schema);
        check(&dec);
        encoder_check(schema, newline + 1, record_len);
    }

    writer_schema_free(schema);
    json_decref(texts);
    return 0;
}
