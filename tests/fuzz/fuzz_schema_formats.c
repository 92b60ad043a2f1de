/* fuzz_schema_formats.c -- fuzzes the parsers and comparisons of the schema registry for Avro and
 * JSON Schema.
 *
 * Each line of the input is a schema, and is tried in both formats. A line has the valid lines
 * before it as its references, with the names "0", "1" and "2", and is compared with them.
 */
#include <string.h>

#include "format.h"
#include "fuzz.h"

enum { SCHEMAS_MAX = 3 };

/* Smaller than that of a request, so that an input can exhaust it in a short time. */
#define BUDGET ((struct sr_budget){.steps = 100000, .bytes = 4 << 20})

enum verdict { COMPATIBLE, INCOMPATIBLE, TOO_COMPLEX };

static int parse(const struct sr_format *format, struct sr_input input, const char *text,
                 struct sr_schema **schema)
{
    struct sr_budget budget = BUDGET;
    struct sti_err err = {0};

    input.text = text;
    input.text_len = strlen(text);
    int rc = format->parse(&input, &budget, schema, &err);
    FUZZ_EXPECT(rc == STI_OK || rc == STI_E_INVALID_ARGUMENT || rc == STI_E_RESOURCE_EXHAUSTED);
    FUZZ_EXPECT(rc == STI_OK ? *schema != NULL : *schema == NULL && err.msg[0] != '\0');
    return rc;
}

static enum verdict compare(const struct sr_schema *reader, const struct sr_schema *writer)
{
    struct sr_budget budget = BUDGET;
    struct sr_messages messages = {0};

    int rc = reader->format->can_read(reader, writer, &budget, &messages, NULL);
    if (rc != STI_OK) {
        FUZZ_EXPECT(rc == STI_E_RESOURCE_EXHAUSTED);
        return TOO_COMPLEX;
    }
    return messages.count == 0 ? COMPATIBLE : INCOMPATIBLE;
}

static void expect_same_verdict(enum verdict a, enum verdict b)
{
    FUZZ_EXPECT(a == b || a == TOO_COMPLEX || b == TOO_COMPLEX);
}

/* The stored text is stable, and means the same as the submitted one. */
static void check_stored(const struct sr_schema *schema, struct sr_input input)
{
    const struct sr_format *format = schema->format;
    struct sr_schema *again = NULL;

    input.stored = true;
    int rc = parse(format, input, schema->text, &again);
    FUZZ_EXPECT(rc != STI_E_INVALID_ARGUMENT);
    if (rc != STI_OK) {
        return;
    }

    FUZZ_EXPECT(strcmp(again->text, schema->text) == 0);
    expect_same_verdict(compare(schema, schema), compare(again, schema));
    for (size_t i = 0; i < input.reference_count; i++) {
        const struct sr_schema *other = input.references[i].schema;
        expect_same_verdict(compare(schema, other), compare(again, other));
        expect_same_verdict(compare(other, schema), compare(other, again));
    }
    format->free(again);
}

static void check_format(const struct sr_format *format, const uint8_t *data, size_t len)
{
    static const char *const names[SCHEMAS_MAX] = {"0", "1", "2"};
    struct sr_reference references[SCHEMAS_MAX];
    struct sr_input input = {
        .references = references, .normalize = len % 2, .stored = len % 3 == 0};
    char *text = strndup(len > 0 ? (const char *)data : "", len), *rest = text;

    FUZZ_EXPECT(text != NULL);
    while (rest != NULL && input.reference_count < SCHEMAS_MAX) {
        struct sr_schema *schema = NULL;
        if (parse(format, input, strsep(&rest, "\n"), &schema) == STI_OK) {
            check_stored(schema, input);
            references[input.reference_count] =
                (struct sr_reference){names[input.reference_count], schema, true};
            input.reference_count++;
        }
    }

    while (input.reference_count > 0) {
        format->free((struct sr_schema *)references[--input.reference_count].schema);
    }
    free(text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    check_format(&sr_avro, data, len);
    check_format(&sr_json_schema, data, len);
    return 0;
}
