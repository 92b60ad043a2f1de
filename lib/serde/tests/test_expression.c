/* test_expression.c -- runs the examples of tests/lib/filter_examples.txt, which explains its format. */
#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "lib/base/xalloc.h"
#include "lib/serde/expression.h"
#include "lib/serde/json_text.h"

/* The record that the next examples are about. */
struct example_record {
    char *texts[SUBJECT_HEADER];
    bool is_decoded[SUBJECT_HEADER];
    struct buffer headers;
    uint32_t header_count;
};

static void record_clear(struct example_record *record)
{
    free(record->texts[SUBJECT_KEY]);
    free(record->texts[SUBJECT_VALUE]);
    free(record->headers.data);
    *record = (struct example_record){0};
}

/* A name and a value each follow their length, as a zigzag varint. -1 is null. */
static void header_add(struct example_record *record, const char *text)
{
    size_t name_len = strcspn(text, "=");
    buffer_put_uvarint(&record->headers, 2 * name_len);
    buffer_put(&record->headers, text, name_len);

    if (text[name_len] == '\0') {
        buffer_put_uvarint(&record->headers, 1);
    } else {
        const char *value = text + name_len + 1;
        buffer_put_uvarint(&record->headers, 2 * strlen(value));
        buffer_put(&record->headers, value, strlen(value));
    }
    record->header_count++;
}

static void part_load(void *arg, enum expression_subject subject, struct expression_part *out)
{
    const struct example_record *record = arg;
    const char *text = record->texts[subject];

    out->data = (const uint8_t *)text;
    out->len = text != NULL ? strlen(text) : 0;
    out->is_decoded = record->is_decoded[subject];
}

/* Return "yes", "no" or "refused". @param position  of a refusal */
static const char *verdict_of(const char *filter, struct example_record *record, size_t *position)
{
    struct expression_mistake mistake;
    struct expression *tree = expression_parse(filter, &mistake);
    if (tree == NULL) {
        *position = mistake.position;
        return "refused";
    }

    const struct sti_record headers = {.headers = record->headers.data,
                                       .headers_len = (uint32_t)record->headers.len,
                                       .header_count = record->header_count};
    struct expression_input input = {.record = &headers, .load = part_load, .arg = record};
    bool matches = expression_matches(tree, &input);

    expression_input_fini(&input);
    expression_free(tree);
    *position = 0;
    return matches ? "yes" : "no";
}

/* Remove the ^ from a filter. @return its position, or 0 if there is none */
static size_t mark_remove(char *filter)
{
    char *mark = strchr(filter, '^');
    if (mark == NULL) {
        return 0;
    }

    size_t position = 1;
    for (const char *at = filter; at < mark; at++) {
        position += (*at & 0xc0) != 0x80;
    }
    memmove(mark, mark + 1, strlen(mark));
    return position;
}

static bool is_shown_as(const char *value, const char *expected)
{
    struct buffer shown = {0};
    if (!json_text_unescape((const uint8_t *)value, strlen(value), &shown)) {
        return strcmp(value, expected) == 0;
    }

    bool is_same = shown.len == strlen(expected) && memcmp(shown.data, expected, shown.len) == 0;
    free(shown.data);
    return is_same;
}

/* Apply one line. @return false if it is an example that fails */
static bool line_apply(struct example_record *record, const char *word, char *text)
{
    bool is_decoded = strncmp(word, "decoded-", 8) == 0;
    for (int i = 0; i < SUBJECT_HEADER; i++) {
        if (strcmp(word + (is_decoded ? 8 : 0), expression_subject_names[i]) == 0) {
            record->texts[i] = xstrdup(text);
            record->is_decoded[i] = is_decoded;
            return true;
        }
    }
    if (strcmp(word, "header") == 0) {
        header_add(record, text);
        return true;
    }
    if (strcmp(word, "shown") == 0) {
        return is_shown_as(record->texts[SUBJECT_VALUE], text);
    }

    size_t expected = mark_remove(text), position;
    const char *verdict = verdict_of(text, record, &position);
    if (strcmp(verdict, word) != 0 || position != expected) {
        print_error("the verdict is \"%s\", with position %zu\n", verdict, position);
        return false;
    }
    return true;
}

static void test_the_examples(void **state)
{
    struct example_record record = {0};
    FILE *file = fopen(EXAMPLES, "r");
    char line[1024];
    int count = 0, failures = 0;

    (void)state;
    assert_non_null(file);
    for (int number = 1; fgets(line, sizeof line, file) != NULL; number++) {
        if (line[0] == '#' || line[0] == '\n') {
            continue;
        }
        if (strcmp(line, "record\n") == 0) {
            record_clear(&record);
            continue;
        }

        char *first = strchr(line, '`'), *last = strrchr(line, '`');
        assert_true(first != NULL && last > first);
        *last = line[strcspn(line, " ")] = '\0';

        count++;
        if (!line_apply(&record, line, first + 1)) {
            print_error("%s:%d: expected %s `%s`\n", EXAMPLES, number, line, first + 1);
            failures++;
        }
    }

    record_clear(&record);
    (void)fclose(file);
    assert_true(count > 200);
    assert_int_equal(failures, 0);
}

/* Return the position at which `count` times `before`, and then `last`, is refused; or 0. */
static size_t position_after(const char *before, size_t count, const char *last)
{
    struct example_record record = {0};
    struct buffer text = {0};
    size_t position;

    for (size_t i = 0; i < count; i++) {
        buffer_put(&text, before, strlen(before));
    }
    buffer_put(&text, last, strlen(last) + 1);

    (void)verdict_of((const char *)text.data, &record, &position);
    free(text.data);
    return position;
}

static void test_depth_and_length_are_bounded(void **state)
{
    (void)state;
    assert_int_equal(position_after("not ", 100, "a=1"), 0);
    assert_int_equal(position_after("not ", 101, "a=1"), 401);
    assert_int_equal(position_after("(", 100000, ""), 101);

    /* A chain is no nesting. */
    assert_int_equal(position_after("(a=1) or ", 14000, "a=1"), 0);
    assert_int_equal(position_after("é", 131070, "=1"), 0);
    assert_int_equal(position_after("é", 131071, "=1"), 131073);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_examples),
        cmocka_unit_test(test_depth_and_length_are_bounded),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
