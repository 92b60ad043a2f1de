/* fuzz_decoders.c -- fuzzes the decoders of `streamit consume --schema-registry`.
 *
 * The first line of the input is an Avro schema. The rest is decoded with it, as Protobuf and as
 * JSON. Each result must be a reason, or one line of valid JSON.
 */
#include <string.h>

#include "fuzz.h"
#include "programs/cli/registry/decoding.h"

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

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    const uint8_t *newline = len == 0 ? NULL : memchr(data, '\n', len);
    if (newline == NULL) {
        return 0;
    }

    size_t schema_len = (size_t)(newline - data), record_len = len - schema_len - 1;
    struct buffer out = {0};

    struct decoding dec = decoding_begin(newline + 1, record_len, &out);
    decode_protobuf(&dec);
    check(&dec);

    dec = decoding_begin(newline + 1, record_len, &out);
    decode_json(&dec);
    check(&dec);

    struct writer_schema *schema = NULL;
    json_t *texts = json_pack("[s%]", (const char *)data, schema_len);
    if (texts != NULL && writer_schema_new(texts, &schema, NULL) == STI_OK) {
        dec = decoding_begin(newline + 1, record_len, &out);
        decode_avro(&dec, schema);
        check(&dec);
    }

    writer_schema_free(schema);
    json_decref(texts);
    return 0;
}
