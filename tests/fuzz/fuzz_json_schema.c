/* fuzz_json_schema.c -- fuzzes the validation with a JSON Schema. The input is
 *
 *     SCHEMA newline VALUE
 *
 * A value fits either a schema or its negation, unless it cannot be validated. The first line is also
 * taken as a pattern, and the second as its text: an empty group before the pattern, which rules out the
 * shortcut, must not change the result.
 */
#include <string.h>

#include "fuzz.h"
#include "lib/serde/json_schema/json_schema.h"
#include "streamit/text.h"

enum verdict { FITS, MISFITS, UNKNOWN };

/* It takes over `text`. */
static enum verdict verdict_of(json_t *text, const json_t *references, const struct jnode *value)
{
    struct json_schema *schema = json_schema_new(text, references, &(size_t){0});
    struct sti_err err = {0};
    int rc = value != NULL ? json_schema_validate(schema, value, &err) : STI_OK;

    json_schema_free(schema);
    json_decref(text);
    FUZZ_EXPECT(rc == STI_OK || (rc == STI_E_INVALID_ARGUMENT && err.msg[0] != '\0'));
    if (value == NULL || strstr(err.msg, "cannot be") != NULL) {
        return UNKNOWN;
    }
    return rc == STI_OK ? FITS : MISFITS;
}

static void negation_check(json_t *text, const struct jnode *value)
{
    json_t *references = json_pack("{s:O}", "given", text);
    enum verdict plain = verdict_of(json_string("{\"$ref\":\"given\"}"), references, value);
    enum verdict negated =
        verdict_of(json_string("{\"not\":{\"$ref\":\"given\"}}"), references, value);

    FUZZ_EXPECT(plain != negated || plain == UNKNOWN);
    json_decref(references);
}

static enum verdict match(const char *pattern, const char *before, const struct jnode *string)
{
    json_t *schema = json_pack("{s:s+}", "pattern", before, pattern);
    char *text = json_dumps(schema, 0);
    enum verdict verdict = verdict_of(json_string(text), NULL, string);

    free(text);
    json_decref(schema);
    return verdict;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    const uint8_t *newline = len > 0 ? memchr(data, '\n', len) : NULL;
    if (newline == NULL || !sti_utf8_is_valid(data, len)) {
        return 0;
    }

    json_t *text = json_stringn((const char *)data, (size_t)(newline - data));
    const struct jnode rest =
        jnode_of_text((const char *)newline + 1, len - json_string_length(text) - 1);
    struct jtree tree = {0};
    const struct jnode *value = jtree_parse(&tree, rest.text, rest.len, JTREE_STRICT);

    if (data[0] == '^') {
        enum verdict plain = match(json_string_value(text), "", &rest);
        enum verdict grouped = match(json_string_value(text), "(?:)", &rest);
        FUZZ_EXPECT(plain == grouped || plain == UNKNOWN || grouped == UNKNOWN);
    }
    negation_check(text, value);
    (void)verdict_of(text, NULL, value);
    jtree_fini(&tree);
    return 0;
}
