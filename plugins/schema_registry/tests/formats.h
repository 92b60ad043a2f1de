/* formats.h -- helpers for the unit tests of formats. Include it after cmocka.h.
 *
 * Schemas in these tests have ' in the place of ", so that they need no backslashes.
 */
#ifndef SCHEMA_REGISTRY_TESTS_FORMATS_H
#define SCHEMA_REGISTRY_TESTS_FORMATS_H

#include <stdlib.h>
#include <string.h>

#include "../format.h"

/* A change from `old` to `new` at the level BACKWARD. */
struct change {
    const char *old, *new;
    const char *message; /* a part of the first message; NULL: the change is compatible */
};

/* @return a copy for free() */
static inline char *with_quotes(const char *text)
{
    char *copy = strdup(text);
    assert_non_null(copy);

    for (char *at = strchr(copy, '\''); at != NULL; at = strchr(at, '\'')) {
        *at = '"';
    }
    return copy;
}

static inline void assert_has(const char *text, const char *part)
{
    char *quoted = with_quotes(part);
    if (strstr(text, quoted) == NULL) {
        fail_msg("expected <%s> in <%s>", quoted, text);
    }
    free(quoted);
}

static inline int try_parse(const struct sr_format *format, const char *text, struct sr_input input,
                            struct sr_schema **schema, struct sti_err *err)
{
    struct sr_budget budget = SR_BUDGET_FULL;
    char *quoted = with_quotes(text);

    input.text = quoted;
    input.text_len = strlen(quoted);
    int rc = format->parse(&input, &budget, schema, err);
    free(quoted);
    return rc;
}

static inline struct sr_schema *parse(const struct sr_format *format, const char *text,
                                      struct sr_input input)
{
    struct sr_schema *schema = NULL;
    struct sti_err err = {0};

    if (try_parse(format, text, input, &schema, &err) != STI_OK) {
        fail_msg("%.300s: %s", text, err.msg);
    }
    return schema;
}

static inline void assert_refused(const struct sr_format *format, const char *text,
                                  struct sr_input input, const char *message)
{
    struct sr_schema *schema = NULL;
    struct sti_err err = {0};

    if (try_parse(format, text, input, &schema, &err) != STI_E_INVALID_ARGUMENT) {
        fail_msg("not refused as invalid: %.300s", text);
    }
    assert_null(schema);
    assert_has(err.msg, message);
}

/* The stored text is `expected`, and stays so when it is parsed again. */
static inline void assert_stored(const struct sr_format *format, const char *text,
                                 struct sr_input input, const char *expected)
{
    struct sr_schema *first = parse(format, text, input), *second = parse(format, expected, input);
    char *quoted = with_quotes(expected);

    assert_string_equal(first->text, quoted);
    assert_string_equal(second->text, quoted);
    free(quoted);
    format->free(first);
    format->free(second);
}

/* Compare two schemas, and free them. `message` is that of struct change. */
static inline void assert_verdict(struct sr_schema *old, struct sr_schema *new, const char *message)
{
    struct sr_messages messages = {.reader = "the new schema", .writer = "version 1"};
    struct sr_budget budget = SR_BUDGET_FULL;

    assert_int_equal(new->format->can_read(new, old, &budget, &messages, NULL), STI_OK);
    if ((messages.count == 0) != (message == NULL)) {
        fail_msg("wrong verdict\nold: %.300s\nnew: %.300s\n%s", old->text, new->text,
                 messages.text[0]);
    }
    if (message != NULL) {
        assert_has(messages.text[0], message);
    }

    old->format->free(old);
    new->format->free(new);
}

static inline void assert_changes(const struct sr_format *format, const struct change *changes,
                                  size_t count)
{
    const struct sr_input plain = {0};

    for (const struct change *change = changes; change < changes + count; change++) {
        assert_verdict(parse(format, change->old, plain), parse(format, change->new, plain),
                       change->message);
        assert_verdict(parse(format, change->old, plain), parse(format, change->old, plain), NULL);
        assert_verdict(parse(format, change->new, plain), parse(format, change->new, plain), NULL);
    }
}

/* Comparing two schemas exceeds a limit. Frees them. */
static inline void assert_too_complex(struct sr_schema *old, struct sr_schema *new,
                                      const char *message)
{
    struct sr_messages messages = {0};
    struct sr_budget budget = SR_BUDGET_FULL;
    struct sti_err err = {0};

    assert_int_equal(new->format->can_read(new, old, &budget, &messages, &err),
                     STI_E_RESOURCE_EXHAUSTED);
    assert_has(err.msg, message);
    old->format->free(old);
    new->format->free(new);
}

/* Let the budget end at every point of parsing and comparing. Each call must then fail cleanly. */
static inline void assert_every_budget_is_safe(const struct sr_format *format, const char *text)
{
    char *quoted = with_quotes(text);
    const struct sr_input input = {.text = quoted, .text_len = strlen(quoted), .normalize = true};
    struct sr_schema *other = parse(format, text, input);

    for (int by_bytes = 0; by_bytes < 2; by_bytes++) {
        int rc = STI_E_RESOURCE_EXHAUSTED;
        for (uint64_t limit = 0; rc == STI_E_RESOURCE_EXHAUSTED; limit += by_bytes ? 16 : 1) {
            struct sr_budget budget = SR_BUDGET_FULL;
            struct sr_messages messages = {0};
            struct sr_schema *schema = NULL;

            *(by_bytes ? &budget.bytes : &budget.steps) = limit;
            rc = format->parse(&input, &budget, &schema, NULL);
            if (rc == STI_OK) {
                rc = format->can_read(schema, other, &budget, &messages, NULL);
                format->free(schema);
            }
            assert_int_equal(messages.count, 0);
        }
        assert_int_equal(rc, STI_OK);
    }

    format->free(other);
    free(quoted);
}

/* `count` times `part`, in which # is a counter from 0, @ is the counter plus 1, and % is a #.
 * @return the text between `before` and `after`, for free() */
static inline char *repeat(const char *before, const char *part, size_t count, const char *after)
{
    char *text = NULL;
    size_t len = 0;
    FILE *out = open_memstream(&text, &len);
    assert_non_null(out);

    fputs(before, out);
    for (size_t i = 0; i < count; i++) {
        for (const char *at = part; *at != '\0'; at++) {
            if (*at == '#' || *at == '@') {
                fprintf(out, "%zu", i + (*at == '@'));
            } else {
                fputc(*at == '%' ? '#' : *at, out);
            }
        }
    }
    fputs(after, out);
    assert_int_equal(fclose(out), 0);
    return text;
}

/* `inner` inside `count` levels. @return a text for free() */
static inline char *nest(const char *open, const char *inner, const char *close, size_t count)
{
    char *start = repeat("", open, count, inner), *text = repeat(start, close, count, "");
    free(start);
    return text;
}

#endif
