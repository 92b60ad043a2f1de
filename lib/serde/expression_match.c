/* expression_match.c -- decides whether a record matches the tree of a filter.
 *
 * Keys and values are compared as they are shown: after decoding, and with or without the escapes
 * of letters. A comparison holds if it holds for any field, element or header that its path names.
 * So it is false if there is none, and its negation is then true.
 */
#include "expression.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "json_text.h"
#include "lib/base/xalloc.h"

/* ---- texts and numbers ----------------------------------------------------------------------- */

static uint8_t lower(uint8_t byte)
{
    return byte >= 'A' && byte <= 'Z' ? byte | 0x20 : byte;
}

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
        while (same < text_len && lower(data[at + same]) == lower((uint8_t)text[same])) {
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

/* The order of UTF-8 is that of the code points. @return as strcmp */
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

/* Threads share a node, so it is written only once. */
static void note(atomic_bool *fact)
{
    if (!atomic_load_explicit(fact, memory_order_relaxed)) {
        *fact = true;
    }
}

/* Headers, Avro's decimals and Protobuf's 64-bit integers are numbers in a text. */
static bool bytes_are_in_order(struct expression *node, const void *data, size_t len)
{
    struct number number;
    struct instant time = node->time.kind != INSTANT_NONE ? instant_parse(data, len) : node->time;
    int order;

    if (node->is_number && number_parse(data, len, &number)) {
        order = number_compare(&number, &node->number);
    } else if (instant_is_comparable(&time, &node->time)) {
        order = instant_compare(&time, &node->time);
    } else if (node->given[0] == '"' && time.kind == INSTANT_NONE) {
        order = compare_texts(data, len, node->text);
    } else {
        note(&node->saw_other);
        return false;
    }

    note(&node->saw_order);
    return order_matches(node, order);
}

/* True for the same decimal or time in another spelling, and for a time within a day or month. A
 * text such as 007 or 12e4 is more likely to be an id than a number. */
static bool bytes_mean_the_same(const struct expression *node, const char *data, size_t len)
{
    struct number number;

    if (node->is_number && node->json != NULL && number_parse(data, len, &number)) {
        const char *first = data + number.is_negative, *end = data + len;
        bool is_padded = first[0] == '0' && first + 1 < end && first[1] != '.';
        bool has_exponent = memchr(data, 'e', len) != NULL || memchr(data, 'E', len) != NULL;
        return !is_padded && !has_exponent && number_compare(&number, &node->number) == 0;
    }

    if (node->time.kind == INSTANT_NONE) {
        return false;
    }
    struct instant time = instant_parse(data, len);
    int64_t after = time.seconds - node->time.seconds;
    if (node->time.period > 0 && instant_is_comparable(&time, &node->time)) {
        return after >= 0 && after < node->time.period && time.period <= node->time.period;
    }
    return time.kind == node->time.kind && instant_compare(&time, &node->time) == 0;
}

/* @param data  NULL: a null key, value or header */
static bool bytes_match(struct expression *node, const void *data, size_t len)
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
        return equals(data, len, node->text) || equals(data, len, node->given) ||
               bytes_mean_the_same(node, data, len);
    default:
        return bytes_are_in_order(node, data, len);
    }
}

/* ---- fields ---------------------------------------------------------------------------------- */

static bool field_matches(struct expression *node, const struct jnode *field)
{
    if (field->kind == JNODE_STRING) {
        return bytes_match(node, field->text, field->len);
    }

    if (node->kind == EXPRESSION_CONTAINS) {
        struct buffer text = {0};
        jnode_put(&text, field);
        if (text.failed) {
            xalloc_fail();
        }

        bool found = bytes_match(node, text.data, text.len);
        free(text.data);
        return found;
    }

    /* The text 007 has an order, but is no JSON, so it equals no number. */
    if (node->kind == EXPRESSION_EQUAL) {
        return jnode_equal(node->json, field);
    }
    if (field->kind == JNODE_NUMBER && !node->is_number) {
        note(&node->saw_other);
        return false;
    }
    return field->kind == JNODE_NUMBER && bytes_are_in_order(node, field->text, field->len);
}

/* @return NULL if the array is too short */
static const struct jnode *item_at(const struct jnode *array, size_t index)
{
    JNODE_EACH_ITEM (item, array) {
        if (index-- == 0) {
            return item;
        }
    }
    return NULL;
}

/* Return what follows the first `len` bytes of a path, or NULL if they end within a name. */
static const char *path_after(const char *path, size_t len)
{
    if (len == 0 || (path[len] != '.' && path[len] != '\0')) {
        return NULL;
    }
    return path[len] == '.' ? path + len + 1 : path + len;
}

/* Find a member. Protobuf shows the field `order_id` as `orderId`, and takes both names. */
static const struct jnode *member_find(enum expression_format format, const struct jnode *object,
                                       const char *name, size_t len)
{
    const struct jnode *found = jnode_getn(object, name, len);
    char camel[256];
    size_t camel_len = 0;

    if (found != NULL || format != EXPRESSION_PROTOBUF || len > sizeof camel) {
        return found;
    }
    for (size_t i = 0; i < len; i++) {
        bool is_raised = i > 0 && name[i - 1] == '_' && name[i] >= 'a' && name[i] <= 'z';
        if (name[i] != '_') {
            camel[camel_len++] = (char)(is_raised ? name[i] - 'a' + 'A' : name[i]);
        }
    }
    return camel_len > 0 && camel_len < len ? jnode_getn(object, camel, camel_len) : NULL;
}

/* Avro shows a union of several types as {"int":5}. @return its value, if its type is primitive */
static const struct jnode *branch_of(const struct jnode *json)
{
    static const char *const names[] = {"int",    "long",    "float", "double",
                                        "string", "boolean", "bytes"};

    if (json->kind != JNODE_OBJECT || json->count != 1) {
        return NULL;
    }
    for (size_t i = 0; i < countof(names); i++) {
        if (equals(json[1].text, json[1].len, names[i])) {
            return json + 2;
        }
    }
    return NULL;
}

/* True if any field at `path` below `json` matches. The JSON parser has limited the depth. */
static bool path_matches(struct expression *node, enum expression_format format,
                         const struct jnode *json, const char *path)
{
    if (json == NULL) {
        return false;
    }
    if (*path == '\0') {
        note(&node->saw_field);
        const struct jnode *branch = format == EXPRESSION_AVRO ? branch_of(json) : NULL;
        if (field_matches(node, json) || (branch != NULL && field_matches(node, branch))) {
            return true;
        }
    }

    if (json->kind == JNODE_ARRAY) {
        const char *rest = path_after(path, strspn(path, "0123456789"));
        if (rest != NULL) {
            return path_matches(node, format, item_at(json, strtoul(path, NULL, 10)), rest);
        }

        /* The text of an array includes that of the arrays in it. Searching them again would take
         * quadratic time. */
        bool is_searched = *path == '\0' && node->kind == EXPRESSION_CONTAINS;
        JNODE_EACH_ITEM (item, json) {
            if (!(is_searched && item->kind == JNODE_ARRAY) &&
                path_matches(node, format, item, path)) {
                return true;
            }
        }
        return false;
    }

    /* A name may contain dots, as "http.status" does. So try each dot as its end. */
    for (size_t len = strlen(path); len > 0; len--) {
        const char *rest = path_after(path, len);
        if (rest != NULL &&
            path_matches(node, format, member_find(format, json, path, len), rest)) {
            return true;
        }
    }
    return false;
}

/* ---- records --------------------------------------------------------------------------------- */

/* A name can occur several times; one match is enough. A search also looks at the names. */
static bool header_matches(struct expression *node, const struct sti_record *record)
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
static bool whole_matches(struct expression *node, struct expression_part *part)
{
    if (!part->is_unescaped) {
        (void)json_text_unescape(part->data, part->len, &part->unescaped);
        part->is_unescaped = true;
    }

    bool found = bytes_match(node, part->data, part->len);
    if (part->unescaped.len > 0) {
        /* A text can be found in two spellings, but has only one place in the order. */
        found = (found && !expression_is_ordering(node)) ||
                bytes_match(node, part->unescaped.data, part->unescaped.len);
    }

    part->has_missed = part->has_missed || (!found && !part->is_decoded);
    return found;
}

static bool json_matches(struct expression *node, struct expression_part *part)
{
    if (!part->is_parsed) {
        part->json = jtree_parse(&part->tree, part->data, part->len, JTREE_LENIENT);
        part->is_parsed = true;
    }

    if (part->json == NULL) {
        part->is_not_json = true;
        return false;
    }
    note(&node->saw_json);
    return path_matches(node, part->format, part->json, node->path);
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
    return (!expression_is_ordering(node) && whole_matches(node, part)) || json_matches(node, part);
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
    for (size_t i = 0; i < SUBJECT_HEADER; i++) {
        struct expression_part *part = &input->parts[i];
        part->has_missed = part->is_not_json = false;
        part->is_loaded = part->is_unescaped = part->is_parsed = false;
        part->unescaped.len = 0;
    }

    while (trees != NULL && node_matches(trees, input)) {
        trees = trees->next;
    }
    return trees == NULL;
}

void expression_input_fini(struct expression_input *input)
{
    for (size_t i = 0; i < SUBJECT_HEADER; i++) {
        jtree_fini(&input->parts[i].tree);
        free(input->parts[i].unescaped.data);
        input->parts[i] = (struct expression_part){0};
    }
}
