/* test_verdicts.c -- the formats give the same verdicts as another implementation.
 *
 *     test_schema_verdicts [FILE]
 *
 * The default file, verdicts.jsonl.gz, has pairs of schemas with the responses of Confluent's
 * server 8.3.1 at the level BACKWARD. A line is a JSON object with "type", "old", "new" and
 * "backward_compatible". It may also have "stored", the stored text of the new schema.
 */
#include <setjmp.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <jansson.h>
#include <string.h>
#include <zlib.h>

#include "../format.h"

/* Protobuf has a test program of its own, which is slower: each schema starts a process. */
#ifdef VERDICTS_OF_PROTOBUF
static const struct sr_format *const formats[] = {&sr_protobuf};
#else
static const struct sr_format *const formats[] = {
    &sr_avro,
    &sr_json_schema,
};
#endif

static const char *file_name = VERDICTS_FILE;

static struct sr_schema *parse_text(const struct sr_format *format, const char *text)
{
    const struct sr_input input = {.text = text, .text_len = strlen(text)};
    struct sr_budget budget = SR_BUDGET_FULL;
    struct sr_schema *schema = NULL;
    struct sti_err err = {0};

    if (format->parse(&input, &budget, &schema, &err) != STI_OK) {
        fail_msg("%s: %s", text, err.msg);
    }
    return schema;
}

static bool agrees(const struct sr_format *format, const json_t *row)
{
    struct sr_schema *old = parse_text(format, json_string_value(json_object_get(row, "old")));
    struct sr_schema *new = parse_text(format, json_string_value(json_object_get(row, "new")));
    const char *stored = json_string_value(json_object_get(row, "stored"));
    struct sr_budget budget = SR_BUDGET_FULL;
    struct sr_messages messages = {0};

    assert_int_equal(format->can_read(new, old, &budget, &messages, NULL), STI_OK);
    bool same = (messages.count == 0) == json_is_true(json_object_get(row, "backward_compatible"));
    if (!same) {
        fprintf(stderr, "old: %s\nnew: %s\nour verdict: %s\n\n", old->text, new->text,
                messages.count == 0 ? "compatible" : messages.text[0]);
    }
    if (stored != NULL) {
        assert_string_equal(new->text, stored);
    }

    format->free(old);
    format->free(new);
    return same;
}

static void test_all_verdicts_are_met(void **state)
{
    static char line[1 << 20];
    size_t count = 0, wrong = 0;
    gzFile file = gzopen(file_name, "rb");

    (void)state;
    assert_non_null(file);
    while (gzgets(file, line, sizeof line) != NULL) {
        json_t *row = json_loads(line, 0, NULL);
        const char *type = json_string_value(json_object_get(row, "type"));
        assert_non_null(type);

        for (size_t i = 0; i < countof(formats); i++) {
            if (strcmp(formats[i]->name, type) == 0) {
                count++;
                wrong += !agrees(formats[i], row);
            }
        }
        json_decref(row);
    }
    assert_int_equal(gzclose(file), Z_OK);

    print_message("%zu of %zu verdicts are met\n", count - wrong, count);
    assert_true(count > 0);
    assert_int_equal(wrong, 0);
}

int main(int argc, char **argv)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_all_verdicts_are_met)};

    if (argc > 1) {
        file_name = argv[1];
    }
    return cmocka_run_group_tests(tests, NULL, NULL);
}
