/* schema.c -- prepares an Avro schema and its references for reading and writing values. */
#include <stdlib.h>

#include "internal.h"
#include "lib/base/xalloc.h"

/* For a schema with all its references. Values need more than the registry's comparisons. */
#define BUDGET ((struct sr_budget){.steps = 20000000, .bytes = 128u << 20})

/* Parse a text, which may use the types of all that are parsed so far. */
static int text_parse(struct writer_schema *schema, const json_t *text, struct sr_budget *budget,
                      struct sti_err *err)
{
    struct sr_input input = {.text = json_string_value(text),
                             .text_len = json_string_length(text),
                             .references = schema->parsed,
                             .reference_count = schema->parsed_count,
                             .stored = true};
    if (input.text == NULL || strlen(input.text) != input.text_len) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "it has a zero byte");
    }

    struct sr_schema *parsed;
    int rc = avro_parse(&input, true, budget, &parsed, err);
    if (rc == STI_OK) {
        schema->parsed[schema->parsed_count++].schema = parsed;
        schema->root = ((const struct avro_schema *)parsed)->root;
    }
    return rc;
}

/* A reference may come before one that it needs. So those that fail are tried again, as long as
 * another one succeeds. */
static int references_parse(struct writer_schema *schema, const json_t *texts, size_t count,
                            struct sr_budget *budget, struct sti_err *err)
{
    bool *is_done = xcalloc(count + 1, sizeof *is_done);
    int rc = STI_OK;

    for (size_t i = 0, idle = 0; idle < count && schema->parsed_count < count;
         i = (i + 1) % count) {
        idle++;
        if (is_done[i]) {
            continue;
        }

        rc = text_parse(schema, json_array_get(texts, i), budget, err);
        if (rc == STI_OK) {
            is_done[i] = true;
            idle = 0;
        } else if (rc != STI_E_INVALID_ARGUMENT) {
            break;
        }
    }

    free(is_done);
    return rc;
}

static int texts_parse(struct writer_schema *schema, const json_t *texts, struct sti_err *err)
{
    struct sr_budget budget = BUDGET;
    struct sti_err why;
    size_t last = json_array_size(texts) - 1;

    int rc = references_parse(schema, texts, last, &budget, &why);
    if (rc == STI_OK) {
        rc = text_parse(schema, json_array_get(texts, last), &budget, &why);
    }
    if (rc != STI_OK) {
        return sti_err_set(err, rc == STI_E_NO_MEMORY ? rc : STI_E_INVALID_ARGUMENT,
                           "invalid Avro schema: %.200s", why.msg);
    }
    return STI_OK;
}

/* Call `visit` for each field that has a default. */
static void defaults_visit(const struct writer_schema *schema,
                           void (*visit)(struct avro_member *field, void *arg), void *arg)
{
    for (size_t i = 0; i < schema->parsed_count; i++) {
        const struct avro_schema *parsed = (const void *)schema->parsed[i].schema;
        for (const struct avro_type *type = parsed->last_named; type != NULL; type = type->before) {
            for (size_t j = 0; type->kind == AVRO_RECORD && j < type->count; j++) {
                if (type->members[j].default_json != NULL) {
                    visit(&type->members[j], arg);
                }
            }
        }
    }
}

static void default_append(struct avro_member *field, void *text)
{
    buffer_put(text, field->default_json, strlen(field->default_json));
    buffer_put8(text, ',');
}

static void default_assign(struct avro_member *field, void *arg)
{
    const struct jnode **next = arg;

    field->default_value = *next;
    *next = jnode_next(*next);
}

static int defaults_parse(struct writer_schema *schema, struct sti_err *err)
{
    struct buffer *text = &schema->defaults_text;

    buffer_put8(text, '[');
    defaults_visit(schema, default_append, text);
    buffer_put(text, "0]", 2);

    const struct jnode *array =
        text->failed ? NULL : jtree_parse(&schema->defaults, text->data, text->len, JTREE_LENIENT);
    if (array == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for an Avro schema");
    }

    const struct jnode *next = array + 1;
    defaults_visit(schema, default_assign, &next);
    return STI_OK;
}

int writer_schema_new(const json_t *texts, struct writer_schema **out, struct sti_err *err)
{
    struct writer_schema *schema = xcalloc(1, sizeof *schema);
    schema->parsed = xcalloc(json_array_size(texts), sizeof *schema->parsed);

    int rc = texts_parse(schema, texts, err);
    if (rc == STI_OK) {
        rc = defaults_parse(schema, err);
    }
    if (rc != STI_OK) {
        writer_schema_free(schema);
        schema = NULL;
    }
    *out = schema;
    return rc;
}

size_t writer_schema_bytes(const struct writer_schema *schema)
{
    size_t bytes = schema->defaults_text.capacity + schema->defaults.nodes.capacity +
                   schema->defaults.strings.capacity;

    for (size_t i = 0; i < schema->parsed_count; i++) {
        bytes += schema->parsed[i].schema->bytes;
    }
    return bytes;
}

void writer_schema_free(struct writer_schema *schema)
{
    if (schema == NULL) {
        return;
    }

    for (size_t i = 0; i < schema->parsed_count; i++) {
        avro_free((struct sr_schema *)schema->parsed[i].schema);
    }
    jtree_fini(&schema->defaults);
    free(schema->defaults_text.data);
    free(schema->parsed);
    free(schema);
}
