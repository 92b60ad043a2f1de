/* expression_match.c -- decides whether a record matches the tree of a filter.
 *
 * Keys and values are compared as they are shown: after decoding, and with or without the escapes
 * of letters. A comparison holds if it holds for any field, element or header that its path names.
 * So it is false if there is none, and its negation is then true.
 */
#include "expression.h"

#include <ctype.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "json_text.h"
#include "lib/base/xalloc.h"

/* ---- texts and numbers ----------------------------------------------------------------------- */

/* It ignores the case of A to Z. strcasestr would stop at the first zero byte.
 * @param text  NULL is never contained */
static bool contains(const uint8_t *data, size_t len, const char *text)
{
    if (data == NULL || text == NULL) {
        return false;
    }

    size_t text_len = strlen(text);
    for (size_t at = 0; at + text_len <= len; at++) {
        size_t same = 0;
        while (same < text_len && tolower(data[at + same]) == tolower((uint8_t)text[same])) {
            same++;
        }
        if (same == text_len) {
            return true;
        }
    }
    return false;
}

static bool equals(const void *data, size_t len, const char *text)
{
    return len == strlen(text) && memcmp(data, text, len) == 0;
}

/* Each compare_ function returns a number below, equal to or above 0, as strcmp does. */

static int compare_doubles(double a, double b)
{
    return (a > b) - (a < b);
}

/* Compare integers of any length, digit by digit. */
static int compare_integers(const char *a, const char *b)
{
    const char *a_digits = a + strspn(a, "-0"), *b_digits = b + strspn(b, "-0");
    bool is_a_negative = *a == '-' && *a_digits != '\0';
    bool is_b_negative = *b == '-' && *b_digits != '\0';
    if (is_a_negative != is_b_negative) {
        return is_a_negative ? -1 : 1;
    }

    size_t a_len = strlen(a_digits), b_len = strlen(b_digits);
    int order = a_len == b_len ? strcmp(a_digits, b_digits) : (a_len > b_len) - (a_len < b_len);
    return is_a_negative ? -order : order;
}

/* Two integers are not converted, because a double would round long ids. */
static int compare_numbers(const char *a, const char *b)
{
    if (strpbrk(a, ".eE") == NULL && strpbrk(b, ".eE") == NULL) {
        return compare_integers(a, b);
    }
    return compare_doubles(strtod(a, NULL), strtod(b, NULL));
}

/* The order of UTF-8 is that of the code points. */
static int compare_texts(const void *data, size_t len, const char *text)
{
    size_t text_len = strlen(text);
    int order = memcmp(data, text, len < text_len ? len : text_len);
    return order != 0 ? order : (len > text_len) - (len < text_len);
}

static bool order_matches(const struct expression *node, int order)
{
    switch (node->kind) {
    case EXPRESSION_LESS:
        return order < 0;
    case EXPRESSION_LESS_OR_EQUAL:
        return order <= 0;
    case EXPRESSION_GREATER:
        return order > 0;
    case EXPRESSION_GREATER_OR_EQUAL:
        return order >= 0;
    default:
        return order == 0;
    }
}

/* True for <, <=, > and >=. */
static bool is_ordering(const struct expression *node)
{
    return node->kind >= EXPRESSION_LESS;
}

static bool is_given_number(const struct expression *node)
{
    return expression_is_number(node->given, strlen(node->given));
}

static bool bytes_are_in_order(const struct expression *node, const void *data, size_t len)
{
    if (!is_given_number(node)) {
        return order_matches(node, compare_texts(data, len, node->text));
    }

    /* Headers, Avro's decimals and Protobuf's 64-bit integers are numbers in a text. */
    if (!expression_is_number(data, len)) {
        return false;
    }

    char *number = xcheck(strndup(data, len));
    int order = compare_numbers(number, node->given);
    free(number);
    return order_matches(node, order);
}

/* @param data  NULL: a null key, value or header */
static bool bytes_match(const struct expression *node, const void *data, size_t len)
{
    if (data == NULL) {
        return node->kind == EXPRESSION_EQUAL && strcmp(node->given, "null") == 0;
    }

    switch (node->kind) {
    case EXPRESSION_SEARCH:
    case EXPRESSION_CONTAINS:
        return contains(data, len, node->text) || contains(data, len, node->compact) ||
               contains(data, len, node->escaped);
    case EXPRESSION_EQUAL:
        /* The quotes may also be part of the data. */
        return equals(data, len, node->text) || equals(data, len, node->given);
    default:
        return bytes_are_in_order(node, data, len);
    }
}

/* ---- fields ---------------------------------------------------------------------------------- */

static bool number_matches(const struct expression *node, const json_t *number)
{
    /* The text 007 has an order, but is no JSON, so it equals no number. */
    if (!is_given_number(node) || (node->json == NULL && !is_ordering(node))) {
        return false;
    }
    if (json_is_real(number)) {
        return order_matches(node,
                             compare_doubles(json_real_value(number), strtod(node->given, NULL)));
    }

    char digits[24];
    (void)snprintf(digits, sizeof digits, "%" JSON_INTEGER_FORMAT, json_integer_value(number));
    return order_matches(node, compare_numbers(digits, node->given));
}

static bool field_matches(const struct expression *node, const json_t *field)
{
    if (json_is_string(field)) {
        return bytes_match(node, json_string_value(field), json_string_length(field));
    }

    if (node->kind == EXPRESSION_CONTAINS) {
        char *text = json_dumps(field, JSON_ENCODE_ANY | JSON_COMPACT | JSON_REAL_PRECISION(15));
        bool found = text != NULL && bytes_match(node, text, strlen(text));
        free(text);
        return found;
    }

    if (json_is_number(field)) {
        return number_matches(node, field);
    }
    return node->kind == EXPRESSION_EQUAL && json_equal(field, node->json) != 0;
}

/* Return what follows the first `len` bytes of a path, or NULL if they end within a name. */
static const char *path_after(const char *path, size_t len)
{
    if (len == 0 || (path[len] != '.' && path[len] != '\0')) {
        return NULL;
    }
    return path[len] == '.' ? path + len + 1 : path + len;
}

/* True if any field at `path` below `json` matches. The JSON parser has limited the depth. */
static bool path_matches(struct expression *node, const json_t *json, const char *path)
{
    if (json == NULL) {
        return false;
    }
    if (*path == '\0') {
        node->saw_field = true;
        if (field_matches(node, json)) {
            return true;
        }
    }

    if (json_is_array(json)) {
        const char *rest = path_after(path, strspn(path, "0123456789"));
        if (rest != NULL) {
            return path_matches(node, json_array_get(json, strtoul(path, NULL, 10)), rest);
        }

        /* The text of an array includes that of the arrays in it. Searching them again would take
         * quadratic time. */
        bool is_searched = *path == '\0' && node->kind == EXPRESSION_CONTAINS;
        for (size_t i = 0; i < json_array_size(json); i++) {
            const json_t *item = json_array_get(json, i);
            if (!(is_searched && json_is_array(item)) && path_matches(node, item, path)) {
                return true;
            }
        }
        return false;
    }

    /* A name may contain dots, as "http.status" does. So try each dot as its end. */
    for (size_t len = strlen(path); len > 0; len--) {
        const char *rest = path_after(path, len);
        if (rest != NULL && path_matches(node, json_object_getn(json, path, len), rest)) {
            return true;
        }
    }
    return false;
}

/* ---- records --------------------------------------------------------------------------------- */

/* A name can occur several times; one match is enough. A search also looks at the names. */
static bool header_matches(const struct expression *node, const struct sti_record *record)
{
    const uint8_t *pos = record->headers;

    for (uint32_t i = 0; i < record->header_count; i++) {
        const char *name;
        const uint8_t *value;
        uint32_t name_len;
        int64_t len;
        if (sti_record_header_next(&pos, record->headers + record->headers_len, &name, &name_len,
                                   &value, &len) != STI_OK) {
            break;
        }

        bool is_search = node->kind == EXPRESSION_SEARCH;
        if (is_search && bytes_match(node, name, name_len)) {
            return true;
        }

        bool is_named = is_search || equals(name, name_len, node->path);
        if (is_named && bytes_match(node, value, len < 0 ? 0 : (size_t)len)) {
            return true;
        }
    }
    return false;
}

static struct expression_part *part_of(struct expression_input *input,
                                       enum expression_subject subject)
{
    struct expression_part *part = &input->parts[subject];

    if (!part->is_loaded) {
        input->load(input->arg, subject, part);
        part->is_loaded = true;
    }
    return part;
}

/* Compare all bytes of a key or value. */
static bool whole_matches(const struct expression *node, struct expression_part *part)
{
    if (!part->is_unescaped) {
        (void)json_text_unescape(part->data, part->len, &part->unescaped);
        part->is_unescaped = true;
    }

    bool found = bytes_match(node, part->data, part->len);
    if (part->unescaped.len > 0) {
        /* A text can be found in two spellings, but has only one place in the order. */
        found = (found && !is_ordering(node)) ||
                bytes_match(node, part->unescaped.data, part->unescaped.len);
    }

    part->has_missed = part->has_missed || (!found && !part->is_decoded);
    return found;
}

static bool json_matches(struct expression *node, struct expression_part *part)
{
    if (!part->is_parsed) {
        part->json = json_text_parse(part->data, part->len);
        part->is_parsed = true;
    }

    if (part->json == NULL) {
        part->is_not_json = true;
        return false;
    }
    node->saw_json = true;
    return path_matches(node, part->json, node->path);
}

static bool comparison_matches(struct expression *node, struct expression_input *input)
{
    if (node->subject == SUBJECT_HEADER) {
        return header_matches(node, input->record);
    }

    struct expression_part *part = part_of(input, node->subject);
    if (node->path[0] != '\0') {
        return part->data != NULL && json_matches(node, part);
    }
    if (!part->is_decoded) {
        return whole_matches(node, part);
    }

    /* A key with the schema "string" is shown in quotes, but should match without them. */
    return (!is_ordering(node) && whole_matches(node, part)) || json_matches(node, part);
}

static bool node_matches(struct expression *node, struct expression_input *input)
{
    switch (node->kind) {
    case EXPRESSION_OR:
    case EXPRESSION_AND: {
        bool decisive = node->kind == EXPRESSION_OR;
        for (struct expression *one = node->operands; one != NULL; one = one->next) {
            if (node_matches(one, input) == decisive) {
                return decisive;
            }
        }
        return !decisive;
    }
    case EXPRESSION_NOT:
        return !node_matches(node->operands, input);
    case EXPRESSION_SEARCH:
        return whole_matches(node, part_of(input, SUBJECT_KEY)) ||
               whole_matches(node, part_of(input, SUBJECT_VALUE)) ||
               header_matches(node, input->record);
    default:
        return comparison_matches(node, input);
    }
}

bool expression_matches(struct expression *trees, struct expression_input *input)
{
    struct expression all = {.kind = EXPRESSION_AND, .operands = trees};
    bool matches = node_matches(&all, input);

    for (size_t i = 0; i < SUBJECT_HEADER; i++) {
        json_decref(input->parts[i].json);
        free(input->parts[i].unescaped.data);
    }
    return matches;
}
