/* fuzz_serde.c -- fuzzes lib/serde. Each input is read in three ways:
 *
 *     SCHEMAS newline DATA         Avro schemas with tabs between them, the references first; the
 *                                  last also counts as a JSON Schema
 *     LENGTH DESCRIPTOR DATA       Protobuf; the length has two bytes
 *     FILTER zero DATA
 *
 * DATA is decoded as a record, with its id before it and in a header, and is encoded as JSON. What is
 * decoded must be one line of JSON, and what is encoded must be decoded again. The JSON parser is
 * compared with Jansson, and the numbers with the C library.
 */
#include <string.h>

#include "fuzz.h"
#include "lib/base/cursor.h"
#include "lib/serde/json_text.h"
#include "lib/serde/serde.h"
#include "streamit/base64.h"

/* ---- JSON ------------------------------------------------------------------------------------ */

static void number_check(const struct jnode *node)
{
    char *text = strndup(node->text, node->len), shown[NUMBER_TEXT_MAX + 1];
    struct number number;
    double real;

    FUZZ_EXPECT(text != NULL && number_parse(node->text, node->len, &number));
    for (int is_float = 0; is_float < 2; is_float++) {
        if (number_to_real(&number, is_float, &real)) {
            FUZZ_EXPECT(real == (is_float ? (double)strtof(text, NULL) : strtod(text, NULL)));
            shown[number_write_real(shown, real, is_float)] = '\0';
            FUZZ_EXPECT(real == (is_float ? (double)strtof(shown, NULL) : strtod(shown, NULL)));
        }
    }
    free(text);
}

static void parser_check(const uint8_t *data, size_t len)
{
    size_t flags =
        JSON_DECODE_ANY | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL | JSON_REJECT_DUPLICATES;
    json_error_t why;
    json_t *json = json_loadb(len > 0 ? (const char *)data : "", len, flags, &why);
    struct jtree tree = {0}, other = {0};
    const struct jnode *root = jtree_parse(&tree, data, len, JTREE_STRICT);

    /* Jansson overlooks a zero byte after a number, and refuses some valid JSON. */
    if (json != NULL) {
        FUZZ_EXPECT(root != NULL || memchr(data, 0, len) != NULL);
    } else if (root != NULL) {
        enum json_error_code code = json_error_code(&why);
        FUZZ_EXPECT(code == json_error_null_byte_in_key || code == json_error_numeric_overflow ||
                    code == json_error_stack_overflow);
    }
    json_decref(json);

    root = jtree_parse(&tree, data, len, JTREE_LENIENT);
    for (size_t i = 0; root != NULL && i < root->span; i++) {
        if (root[i].kind == JNODE_NUMBER) {
            number_check(&root[i]);
        }
    }

    /* What is shown must be the same JSON. */
    struct buffer shown = {0};
    if (json_text_unescape(data, len, &shown)) {
        FUZZ_EXPECT(shown.len < len);
    } else if (root != NULL) {
        jnode_put(&shown, root);
    }
    FUZZ_EXPECT(root == NULL ||
                jnode_equal(root, jtree_parse(&other, shown.data, shown.len, JTREE_LENIENT)));

    free(shown.data);
    jtree_fini(&tree);
    jtree_fini(&other);
}

/* ---- records --------------------------------------------------------------------------------- */

static int schema_find(void *schema, const struct sti_schema_id *id, struct serde_schema **out,
                       struct sti_err *err)
{
    (void)id;
    (void)err;
    *out = serde_schema_ref(schema);
    return STI_OK;
}

/* The line of a record is JSON, and has bytes that are text unchanged. */
static void line_check(struct serde_reader *reader)
{
    const struct serde_part *part = serde_reader_part(reader, SUBJECT_VALUE);
    struct buffer line = {0};
    struct jtree tree = {0};

    serde_reader_put_json(reader, "t", 0, &line);
    const struct jnode *root = jtree_parse(&tree, line.data, line.len, JTREE_LENIENT);
    const struct jnode *value = jnode_get(root, "value");

    /* A document of a JSON Schema may be as deep as the parser allows, and the line is deeper. */
    FUZZ_EXPECT(root != NULL || strstr(tree.error, "levels") != NULL);
    FUZZ_EXPECT(memchr(line.data, '\n', line.len) == NULL);
    FUZZ_EXPECT(value == NULL || part->is_json || part->data == NULL ||
                jnode_is_text(value, (const char *)part->data, part->len));

    jtree_fini(&tree);
    free(line.data);
}

/* Decode a value, filter it, and print it. @param json  gets the JSON, if there is any */
static void decode(struct serde_schema *schema, const struct buffer *value, bool is_encoded,
                   struct buffer *json)
{
    const struct sti_record record = {.value = value->data, .value_len = (uint32_t)value->len};
    struct serde_reader reader = {.find = schema_find, .arg = schema};
    struct expression *filter = NULL;
    struct serde_miss miss;

    serde_reader_start(&reader, &record);
    const struct serde_part *part = serde_reader_part(&reader, SUBJECT_VALUE);
    FUZZ_EXPECT(part->is_json == (part->err.code == STI_OK));
    line_check(&reader);

    /* A decoder has limits that an encoder lacks, but it never finds the data cut off or too long. */
    FUZZ_EXPECT(!is_encoded || part->is_json || schema->is_protobuf ||
                (strstr(part->err.msg, "truncated") == NULL &&
                 strstr(part->err.msg, "after the end") == NULL));

    FUZZ_EXPECT(serde_filter_add(&filter, "a.b > 1 or value > 2026-12-18", NULL) == STI_OK);
    (void)serde_reader_matches(&reader, filter, &miss);
    FUZZ_EXPECT(miss.is_undecoded == !part->is_json);

    if (part->is_json && json != NULL) {
        buffer_put(json, part->data, part->len);
    }
    expression_free(filter);
    serde_reader_fini(&reader);
}

/* A schema may be nonsense, so the encoder may refuse what was decoded with it. */
static void encode(struct serde_schema *schema, const void *text, size_t len)
{
    const struct serde_value value = {.id.number = 1, .is_avro_json = len % 2 == 1};
    struct buffer encoded = {0};
    struct jtree tree = {0};
    struct sti_err err;

    if (serde_encode_text(schema, &value, SUBJECT_KEY, len > 0 ? text : "", len, &tree, &encoded,
                          &err) == STI_OK) {
        decode(schema, &encoded, true, NULL);
    }
    jtree_fini(&tree);
    free(encoded.data);
}

/* The first byte of the data goes into the header, as Protobuf's indexes do. */
static void header_check(struct serde_schema *schema, const uint8_t *data, size_t len)
{
    static const uint8_t guid[1 + STI_GUID_LEN] = {1};
    const char *name = serde_id_headers[SUBJECT_VALUE];
    size_t moved = len > 0 && schema->is_protobuf;
    struct buffer header = {0};

    buffer_put_uvarint(&header, 2 * strlen(name));
    buffer_put(&header, name, strlen(name));
    buffer_put_uvarint(&header, 2 * (sizeof guid + moved));
    buffer_put(&header, guid, sizeof guid);
    buffer_put(&header, data, moved);

    const struct sti_record record = {.value = data + moved,
                                      .value_len = (uint32_t)(len - moved),
                                      .headers = header.data,
                                      .headers_len = (uint32_t)header.len,
                                      .header_count = 1};
    struct serde_reader reader = {.find = schema_find, .arg = schema};
    serde_reader_start(&reader, &record);
    line_check(&reader);
    serde_reader_fini(&reader);
    free(header.data);
}

static void schema_check(const char *type, const json_t *texts, const uint8_t *data, size_t len)
{
    struct serde_schema *schema;
    struct sti_err err;
    if (serde_schema_new(type, texts, &schema, &err) != STI_OK) {
        FUZZ_EXPECT(schema == NULL && err.msg[0] != '\0');
        return;
    }

    struct buffer value = {0}, json = {0};
    buffer_put(&value, "\0\0\0\0\1", 5);
    buffer_put(&value, data, len);

    decode(schema, &value, false, &json);
    header_check(schema, data, len);
    encode(schema, data, len);
    encode(schema, json.data, json.len);

    free(value.data);
    free(json.data);
    serde_schema_unref(schema);
}

static void protobuf_check(struct cursor in)
{
    static char text[STI_BASE64_LEN(UINT16_MAX)];
    size_t len = cursor_get16(&in);
    const uint8_t *descriptor = cursor_get_bytes(&in, len);

    if (!in.failed) {
        json_t *texts = json_pack("[s%]", text, sti_base64_encode(text, descriptor, len, true));
        schema_check("PROTOBUF", texts, in.at, in.left);
        json_decref(texts);
    }
}

static void avro_check(const uint8_t *data, size_t len)
{
    const uint8_t *newline = memchr(data, '\n', len);
    if (newline == NULL) {
        return;
    }

    json_t *texts = json_array();
    for (const uint8_t *at = data, *end; at <= newline; at = end + 1) {
        end = memchr(at, '\t', (size_t)(newline - at));
        end = end != NULL ? end : newline;
        (void)json_array_append_new(texts, json_stringn((const char *)at, (size_t)(end - at)));
    }

    size_t rest = len - (size_t)(newline + 1 - data);
    schema_check("AVRO", texts, newline + 1, rest);
    schema_check("JSON", texts, newline + 1, rest);
    parser_check(newline + 1, rest);
    json_decref(texts);
}

/* ---- filters --------------------------------------------------------------------------------- */

static void warning_check(void *arg, const char *warning)
{
    (void)arg;
    FUZZ_EXPECT(warning[0] != '\0');
}

/* Every filter can be an operand, unless that exceeds a limit. */
static void negation_check(const char *text, struct serde_reader *reader, bool verdict)
{
    struct expression *filter = NULL;
    struct serde_miss miss;
    struct sti_err err;
    char *negated;

    FUZZ_EXPECT(asprintf(&negated, "not (%s)", text) > 0);
    if (serde_filter_add(&filter, negated, &err) == STI_OK) {
        FUZZ_EXPECT(serde_reader_matches(reader, filter, &miss) != verdict);
    } else {
        FUZZ_EXPECT(strstr(err.msg, "at most") != NULL);
    }

    expression_free(filter);
    free(negated);
}

static void filter_check(const uint8_t *data, size_t len)
{
    char *text = strndup((const char *)data, len);
    FUZZ_EXPECT(text != NULL);

    size_t text_len = strlen(text);
    struct sti_record record = {0};
    if (text_len < len) {
        record.key = record.value = data + text_len + 1;
        record.key_len = record.value_len = (uint32_t)(len - text_len - 1);
        parser_check(record.value, record.value_len);
    }

    struct serde_reader reader = {.as[SUBJECT_KEY] = SERDE_INTEGER};
    struct expression_mistake mistake;
    struct expression *filter = expression_parse(text, &mistake);
    struct serde_miss miss;

    serde_reader_start(&reader, &record);
    line_check(&reader);
    if (filter != NULL) {
        negation_check(text, &reader, serde_reader_matches(&reader, filter, &miss));
        serde_filter_review(filter, warning_check, NULL);
    } else {
        FUZZ_EXPECT(mistake.expected != NULL && mistake.at >= text &&
                    mistake.at <= text + text_len);
        FUZZ_EXPECT(mistake.position >= 1 && mistake.position <= text_len + 1);
    }

    serde_reader_fini(&reader);
    expression_free(filter);
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    if (len > 0) {
        protobuf_check(cursor_of_bytes(data, len));
        avro_check(data, len);
        filter_check(data, len);
    }
    return 0;
}
