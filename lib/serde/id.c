/* id.c -- reads and writes the id of a record's schema. streamit/schema_id.h has the format. */
#include <stdlib.h>

#include "json_out.h"
#include "lib/base/cursor.h"
#include "serde.h"
#include "streamit/text.h"

enum { MAGIC_NUMBER, MAGIC_GUID };

const char *const serde_id_headers[SERDE_PARTS] = {"__key_schema_id", "__value_schema_id"};

int serde_id_compare(const struct sti_schema_id *a, const struct sti_schema_id *b)
{
    if (a->has_guid != b->has_guid) {
        return a->has_guid - b->has_guid;
    }
    return a->has_guid ? memcmp(a->guid, b->guid, STI_GUID_LEN)
                       : (a->number > b->number) - (a->number < b->number);
}

static bool has_dash_before(size_t byte)
{
    return byte == 4 || byte == 6 || byte == 8 || byte == 10;
}

bool serde_guid_parse(const char *text, size_t len, struct sti_schema_id *out)
{
    static const char digits[] = "0123456789abcdef";

    *out = (struct sti_schema_id){.has_guid = true};
    if (len != STI_GUID_TEXT_SIZE - 1) {
        return false;
    }

    for (size_t i = 0; i < (size_t)2 * STI_GUID_LEN; i++, text++) {
        if (i % 2 == 0 && has_dash_before(i / 2) && *text++ != '-') {
            return false;
        }

        const char *digit = memchr(digits, *text >= 'A' ? *text | 0x20 : *text, 16);
        if (digit == NULL) {
            return false;
        }
        out->guid[i / 2] = (uint8_t)(out->guid[i / 2] << 4 | (digit - digits));
    }
    return true;
}

/* Move the message indexes at `start` of `out` to the end of `header`. */
static void indexes_move(struct buffer *out, size_t start, struct buffer *header)
{
    struct cursor in = cursor_of_bytes(out->data + start, out->len - start);

    for (uint64_t count = cursor_get_uvarint(&in) / 2; count > 0; count--) {
        (void)cursor_get_uvarint(&in);
    }
    buffer_put(header, out->data + start, out->len - start - in.left);
    memmove(out->data + start, in.at, in.left);
    out->len = start + in.left;
}

int serde_encode(const struct serde_schema *schema, const struct serde_value *value,
                 struct buffer *out, struct buffer *header, struct sti_err *err)
{
    struct buffer *named = header != NULL ? header : out;
    if (value->id.has_guid) {
        buffer_put8(named, MAGIC_GUID);
        buffer_put(named, value->id.guid, STI_GUID_LEN);
    } else {
        buffer_put8(named, MAGIC_NUMBER);
        buffer_put32(named, value->id.number);
    }

    (void)json_reserve(out, 1); /* so that an empty payload is not taken for null */
    size_t start = out->len;
    int rc = schema->codec->encode(schema, value, out, err);
    if (rc == STI_OK && !out->failed && header != NULL && schema->is_protobuf) {
        indexes_move(out, start, header);
    }
    if (rc == STI_OK && (out->failed || named->failed)) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    char id[STI_GUID_TEXT_SIZE];
    return rc == STI_OK ? rc
                        : sti_err_wrap(err, rc, "schema %s", sti_schema_id_format(&value->id, id));
}

/* Check a payload that its sender has encoded. */
static int payload_check(const struct serde_schema *schema, const uint8_t *payload, size_t len,
                         struct jtree *tree, struct sti_err *err)
{
    struct buffer json = {0}, again = {0};
    const char *message = NULL;
    const char *reason = schema->codec->decode(schema, payload, len, &json, &message);
    int rc = STI_OK;

    /* Any JSON decodes with a JSON Schema. Only the encoder validates it. */
    if (reason == NULL && !json.failed && strcmp(schema->type, "JSON") == 0) {
        const struct serde_value value = {
            .json = jtree_parse(tree, (const char *)json.data, json.len, JTREE_LENIENT)};
        if (value.json == NULL) {
            reason = tree->error;
        } else {
            rc = schema->codec->encode(schema, &value, &again, err);
        }
    }

    if (json.failed || again.failed) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    } else if (reason != NULL) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", reason);
    }
    free(json.data);
    free(again.data);
    return rc;
}

int serde_encode_text(const struct serde_schema *schema, const struct serde_value *value,
                      enum expression_subject part, const char *text, size_t len,
                      struct jtree *tree, struct buffer *out, struct sti_err *err)
{
    struct sti_schema_id own;
    size_t prefix_len = sti_schema_id_parse((const uint8_t *)text, len, &own);
    if (prefix_len > 0 && sti_schema_id_equal(&own, &value->id)) {
        char id[STI_GUID_TEXT_SIZE];
        int rc =
            payload_check(schema, (const uint8_t *)text + prefix_len, len - prefix_len, tree, err);
        if (rc != STI_OK) {
            return sti_err_wrap(err, rc, "the %s begins with the ID of schema %s, but does not fit",
                                expression_subject_names[part], sti_schema_id_format(&own, id));
        }

        buffer_put(out, text, len);
        return out->failed ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory") : STI_OK;
    }

    const struct jnode string = jnode_of_text(text, len);
    const char *refusal = sti_text_start(&text, &len);
    struct serde_value given = *value;

    given.json = refusal == NULL ? jtree_parse(tree, text, len, JTREE_STRICT) : NULL;
    if (given.json == NULL && refusal == NULL && jtree_lacks_memory(tree)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "the %s has too many JSON values for the memory",
                           expression_subject_names[part]);
    }
    if (given.json == NULL && part == SUBJECT_KEY && sti_utf8_is_valid(string.text, string.len)) {
        given.json = &string;
    }
    if (given.json == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the %s is not JSON: %s",
                           expression_subject_names[part], refusal != NULL ? refusal : tree->error);
    }

    size_t start = out->len;
    int rc = serde_encode(schema, &given, out, NULL, err);

    /* The key 17 may be a string too. If it is not, the first error is the clearer one. */
    enum jnode_kind kind = given.json->kind;
    if (rc != STI_OK && part == SUBJECT_KEY &&
        (kind == JNODE_NUMBER || kind == JNODE_TRUE || kind == JNODE_FALSE)) {
        out->len = start;
        given.json = &string;
        rc = serde_encode(schema, &given, out, NULL, &(struct sti_err){0}) == STI_OK ? STI_OK : rc;
    }
    return rc == STI_OK ? rc : sti_err_wrap(err, rc, "%s", expression_subject_names[part]);
}
