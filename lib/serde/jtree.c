/* jtree.c -- the parser of jtree.h. It needs no stack: an open array or object has the index of its
 * parent in `span`, until it is closed. */
#include "jtree.h"

#include <stdio.h>
#include <stdlib.h>

#include "json_out.h"
#include "lib/base/xalloc.h"
#include "number.h"
#include "streamit/text.h"

enum { UNIT_LEN = 6 };     /* of \uXXXX */
enum { FEW_MEMBERS = 24 }; /* more are sorted to find a duplicate */

struct parser {
    struct jtree *tree;
    const uint8_t *start, *end;
    bool is_strict;
};

/* Each function that reads returns the position after what it has read, or NULL from here. */
static const uint8_t *fail(const struct parser *parser, const uint8_t *at, const char *what)
{
    char *error = parser->tree->error;

    if (at == parser->end) {
        (void)snprintf(error, sizeof parser->tree->error, "%s at the end of the text", what);
    } else {
        (void)snprintf(error, sizeof parser->tree->error, "%s at byte %zu", what,
                       (size_t)(at - parser->start) + 1);
    }
    return NULL;
}

/* ---- strings --------------------------------------------------------------------------------- */

/* Read the UTF-16 code unit of a \uXXXX at `at`. @return false if there is none */
static bool unit_read(const uint8_t *at, size_t left, uint32_t *unit)
{
    if (left < UNIT_LEN || at[0] != '\\' || at[1] != 'u') {
        return false;
    }

    *unit = 0;
    for (size_t i = 2; i < UNIT_LEN; i++) {
        uint32_t digit = (uint32_t)at[i] - '0', letter = (uint32_t)(at[i] | 0x20) - 'a';
        if (digit > 9 && letter > 5) {
            return false;
        }
        *unit = *unit << 4 | (digit <= 9 ? digit : letter + 10);
    }
    return true;
}

size_t jtree_escape_read(const uint8_t *at, size_t left, uint32_t *point)
{
    static const uint8_t simple[128] = {['"'] = '"',  ['\\'] = '\\', ['/'] = '/',  ['b'] = '\b',
                                        ['f'] = '\f', ['n'] = '\n',  ['r'] = '\r', ['t'] = '\t'};

    if (!unit_read(at, left, point)) {
        *point = left > 1 && at[1] < sizeof simple ? simple[at[1]] : 0;
        return *point != 0 ? 2 : 0;
    }

    uint32_t low;
    bool is_high = *point >> 10 == 0xd800 >> 10;
    if (is_high && unit_read(at + UNIT_LEN, left - UNIT_LEN, &low) && low >> 10 == 0xdc00 >> 10) {
        *point = 0x10000 + ((*point & 0x3ff) << 10 | (low & 0x3ff));
        return (size_t)2 * UNIT_LEN;
    }
    return UNIT_LEN;
}

size_t jtree_utf8_write(uint8_t *out, uint32_t point)
{
    static const uint8_t first_bits[] = {0x00, 0xc0, 0xe0, 0xf0};
    size_t more = (size_t)(point >= 0x80) + (point >= 0x800) + (point >= 0x10000);

    out[0] = (uint8_t)(first_bits[more] | point >> 6 * more);
    for (size_t i = 1; i <= more; i++) {
        out[i] = (uint8_t)(0x80 | (point >> 6 * (more - i) & 0x3f));
    }
    return more + 1;
}

/* Pass the characters of a string up to a quote or a backslash. */
static inline const uint8_t *characters_pass(const struct parser *parser, const uint8_t *at)
{
    for (;;) {
        at = json_plain_pass(at, parser->end);
        if (at == parser->end) {
            return fail(parser, at, "expected a closing quote");
        }
        if (*at == '"' || *at == '\\') {
            return at;
        }
        if (*at < ' ') {
            return fail(parser, at, "a control character in a string");
        }

        size_t len = sti_utf8_len(at, (size_t)(parser->end - at));
        if (len == 0) {
            return fail(parser, at, "invalid UTF-8");
        }
        at += len;
    }
}

/* Read the rest of a string that began at `from`, and has its first escape at `at`. */
static const uint8_t *escaped_read(const struct parser *parser, const uint8_t *from,
                                   const uint8_t *at, struct jnode *node)
{
    /* No string grows, so there is room for all of them after the first, and none moves. */
    struct buffer *strings = &parser->tree->strings;
    if (strings->len == 0 && json_reserve(strings, (size_t)(parser->end - from)) == NULL) {
        return fail(parser, at, "out of memory");
    }

    uint8_t *first = strings->data + strings->len, *to = first;
    for (;;) {
        memcpy(to, from, (size_t)(at - from));
        to += at - from;
        if (*at == '"') {
            break;
        }

        uint32_t point;
        size_t len = jtree_escape_read(at, (size_t)(parser->end - at), &point);
        if (len == 0 || (parser->is_strict && jtree_is_surrogate(point))) {
            return fail(parser, at, len == 0 ? "an invalid escape" : "half a surrogate pair");
        }
        to += jtree_utf8_write(to, jtree_is_surrogate(point) ? 0xfffd : point);

        from = at + len;
        at = characters_pass(parser, from);
        if (at == NULL) {
            return NULL;
        }
    }

    *node = jnode_of_text((const char *)first, (size_t)(to - first));
    strings->len += node->len;
    return at + 1;
}

static inline const uint8_t *string_read(const struct parser *parser, const uint8_t *quote,
                                         struct jnode *node)
{
    const uint8_t *from = quote + 1, *at = characters_pass(parser, from);
    if (at == NULL) {
        return NULL;
    }
    if (*at == '\\') {
        return escaped_read(parser, from, at, node);
    }

    *node = jnode_of_text((const char *)from, (size_t)(at - from));
    return at + 1;
}

/* ---- numbers and words ----------------------------------------------------------------------- */

/* Pass at least one digit. */
static inline const uint8_t *digits_pass(const struct parser *parser, const uint8_t *start)
{
    const uint8_t *at = start;

    while (at < parser->end && *at >= '0' && *at <= '9') {
        at++;
    }
    return at > start ? at : fail(parser, at, "expected a digit");
}

static const uint8_t *number_pass(const struct parser *parser, const uint8_t *at)
{
    const uint8_t *end = parser->end;

    at += *at == '-';
    at = at < end && *at == '0' ? at + 1 : digits_pass(parser, at);
    if (at != NULL && at < end && *at == '.') {
        at = digits_pass(parser, at + 1);
    }
    if (at != NULL && at < end && (*at | 0x20) == 'e') {
        at++;
        at = digits_pass(parser, at + (at < end && (*at == '+' || *at == '-')));
    }
    return at;
}

/* Read a number, null, false or true. */
static const uint8_t *scalar_read(const struct parser *parser, const uint8_t *at,
                                  struct jnode *node)
{
    static const char *const words[] = {
        [JNODE_NULL] = "null", [JNODE_FALSE] = "false", [JNODE_TRUE] = "true"};
    const uint8_t *after;

    *node = (struct jnode){.text = (const char *)at, .span = 1, .kind = JNODE_NUMBER};
    if (*at == '-' || (*at >= '0' && *at <= '9')) {
        after = number_pass(parser, at);
    } else {
        node->kind = *at == 'n' ? JNODE_NULL : JNODE_TRUE;
        node->kind = *at == 'f' ? JNODE_FALSE : node->kind;

        size_t len = node->kind == JNODE_FALSE ? 5 : 4;
        bool is_word = (size_t)(parser->end - at) >= len && memcmp(at, words[node->kind], len) == 0;
        after = is_word ? at + len : fail(parser, at, "expected a value");
    }

    node->len = after != NULL ? (uint32_t)(after - at) : 0;
    return after;
}

/* ---- objects and arrays ---------------------------------------------------------------------- */

static int name_compare(const void *left, const void *right)
{
    const struct jnode *a = left, *b = right;
    return a->len == b->len ? memcmp(a->text, b->text, a->len) : (a->len > b->len) * 2 - 1;
}

/* Find a name that an object has twice. @return false if there is none */
static bool duplicate_find(const struct jnode *object, struct jnode *out)
{
    if (object->count > FEW_MEMBERS) {
        struct jnode *names = xmalloc(object->count * sizeof *names);
        size_t count = 0, same = 1;
        JNODE_EACH_NAME (name, object) {
            names[count++] = *name;
        }

        qsort(names, count, sizeof *names, name_compare);
        while (same < count && name_compare(&names[same - 1], &names[same]) != 0) {
            same++;
        }
        *out = names[same - 1];
        free(names);
        return same < count;
    }

    /* Only names with the same small hash are compared. */
    uint64_t seen = 0;
    JNODE_EACH_NAME (name, object) {
        const uint8_t *text = (const uint8_t *)name->text;
        uint32_t hash = name->len == 0 ? 0 : name->len * 11 + text[0] + text[name->len - 1] * 5u;
        uint64_t bit = UINT64_C(1) << hash % 64;

        for (const struct jnode *other = object + 1; (seen & bit) != 0 && other < name;
             other = jnode_next(other + 1)) {
            if (name_compare(name, other) == 0) {
                *out = *name;
                return true;
            }
        }
        seen |= bit;
    }
    return false;
}

static inline const uint8_t *spaces_pass(const uint8_t *at, const uint8_t *end)
{
    while (at < end && *at <= ' ' && (*at == ' ' || *at == '\n' || *at == '\t' || *at == '\r')) {
        at++;
    }
    return at;
}

/* Read the name of a member, its colon, and the spaces after that. */
static inline const uint8_t *name_read(const struct parser *parser, const uint8_t *at,
                                       struct jnode *node)
{
    if (at == parser->end || *at != '"') {
        return fail(parser, at, "expected a name in double quotes");
    }

    at = string_read(parser, at, node);
    if (at == NULL) {
        return NULL;
    }

    at = spaces_pass(at, parser->end);
    if (at == parser->end || *at != ':') {
        return fail(parser, at, "expected a colon");
    }
    return spaces_pass(at + 1, parser->end);
}

/* Read the bracket that ends an array or object of `span` nodes. */
static const uint8_t *closing_read(const struct parser *parser, const uint8_t *at,
                                   struct jnode *node, size_t span)
{
    bool is_object = node->kind == JNODE_OBJECT;
    if (at == parser->end || *at != (is_object ? '}' : ']')) {
        return fail(parser, at, is_object ? "expected a comma or }" : "expected a comma or ]");
    }

    node->span = (uint32_t)span;
    node->len = (uint32_t)((const char *)at + 1 - node->text);

    struct jnode name;
    if (parser->is_strict && is_object && duplicate_find(node, &name)) {
        (void)snprintf(parser->tree->error, sizeof parser->tree->error, "duplicate member \"%.*s\"",
                       name.len < 40 ? (int)name.len : 40, name.text);
        return NULL;
    }
    return at + 1;
}

/* Read one value, and the spaces around it. */
static const uint8_t *document_read(const struct parser *parser)
{
    struct buffer *memory = &parser->tree->nodes;
    const uint8_t *at = parser->start, *end = parser->end;
    size_t count = 0, open = 0, depth = 0; /* `open` is the innermost array or object */

    for (;;) {
        memory->len = count * sizeof(struct jnode);
        if (json_reserve(memory, 2 * sizeof(struct jnode)) == NULL) {
            return fail(parser, at, "out of memory");
        }
        struct jnode *nodes = (struct jnode *)(void *)memory->data;

        at = spaces_pass(at, end);
        if (depth > 0) {
            nodes[open].count++;
            at = nodes[open].kind == JNODE_OBJECT ? name_read(parser, at, &nodes[count++]) : at;
        }
        if (at == NULL || at == end) {
            return at == NULL ? NULL : fail(parser, at, "expected a value");
        }

        if (*at == '"') {
            at = string_read(parser, at, &nodes[count++]);
        } else if (*at != '{' && *at != '[') {
            at = scalar_read(parser, at, &nodes[count++]);
        } else if (++depth > JTREE_DEPTH_MAX) {
            return fail(parser, at, "more than 2,048 levels");
        } else {
            nodes[count] = (struct jnode){.text = (const char *)at,
                                          .span = (uint32_t)open,
                                          .kind = *at == '{' ? JNODE_OBJECT : JNODE_ARRAY};
            open = count++;
            at = spaces_pass(at + 1, end);
            if (at == end || (*at != '}' && *at != ']')) {
                continue;
            }
        }

        while (at != NULL && (at = spaces_pass(at, end), depth > 0) && (at == end || *at != ',')) {
            size_t parent = nodes[open].span;
            at = closing_read(parser, at, &nodes[open], count - open);
            open = parent;
            depth--;
        }
        if (at == NULL || depth == 0) {
            return at;
        }
        at++;
    }
}

const struct jnode *jtree_parse(struct jtree *tree, const void *text, size_t len,
                                enum jtree_mode mode)
{
    const uint8_t *start = len > 0 ? text : "";
    const struct parser parser = {tree, start, start + len, mode == JTREE_STRICT};

    tree->strings.len = 0;
    tree->strings.failed = tree->nodes.failed = false;

    const uint8_t *at =
        len > UINT32_MAX ? fail(&parser, start, "a text of 4 GiB") : document_read(&parser);
    if (at != NULL && at != parser.end) {
        at = fail(&parser, at, "expected the end of the text");
    }
    return at != NULL ? (const struct jnode *)(void *)tree->nodes.data : NULL;
}

void jtree_fini(struct jtree *tree)
{
    free(tree->nodes.data);
    free(tree->strings.data);
    *tree = (struct jtree){0};
}

/* ---- using nodes ----------------------------------------------------------------------------- */

const struct jnode *jnode_getn(const struct jnode *object, const char *name, size_t len)
{
    const struct jnode *found = NULL;

    if (jnode_is(object, JNODE_OBJECT)) {
        JNODE_EACH_NAME (one, object) {
            found = jnode_is_text(one, name, len) ? one + 1 : found;
        }
    }
    return found;
}

bool jnode_equal(const struct jnode *a, const struct jnode *b)
{
    if (a == NULL || b == NULL || a->kind != b->kind || a->count != b->count) {
        return false;
    }

    if (a->kind == JNODE_NUMBER) {
        struct number left, right;
        return number_parse(a->text, a->len, &left) && number_parse(b->text, b->len, &right) &&
               number_compare(&left, &right) == 0;
    }
    if (a->kind == JNODE_ARRAY) {
        const struct jnode *other = b + 1;
        JNODE_EACH_ITEM (item, a) {
            if (!jnode_equal(item, other)) {
                return false;
            }
            other = jnode_next(other);
        }
    }
    if (a->kind == JNODE_OBJECT) {
        JNODE_EACH_NAME (name, a) {
            bool is_last = jnode_getn(a, name->text, name->len) == name + 1;
            if (is_last && !jnode_equal(name + 1, jnode_getn(b, name->text, name->len))) {
                return false;
            }
        }
    }
    return a->kind != JNODE_STRING || jnode_is_text(a, b->text, b->len);
}

void jnode_put(struct buffer *out, const struct jnode *node)
{
    if (node->kind == JNODE_STRING) {
        (void)json_put_string(out, node->text, node->len);
    } else {
        json_put_compact(out, node->text, node->len);
    }
}
