/* expression_parse.c -- parses a filter by recursive descent. expression.h has the grammar.
 *
 * There is no separate lexer, because the text after an operator needs no quotes and may contain
 * spaces, as in `city=New York`. Such a plain text ends before `and`, `or`, `&&`, `||` or `)`. If
 * the rest of it looks like an expression, as in `a=1 b=2`, it is refused: it would silently match
 * nothing. For the same reason, a word cannot stand alone after a comparison, as in
 * `title=War and Peace`.
 */
#include "expression.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "json_out.h"
#include "lib/base/xalloc.h"

#define SPACES   " \t\n\v\f\r"
#define WORD_END SPACES "=~!<>()&|\""

const char *const expression_subject_names[SUBJECT_COUNT] = {"key", "value", "header"};

struct parser {
    const char *at;       /* the next byte; after a failure, the mistake */
    const char *expected; /* after a failure */
    int depth;
    bool has_compared;
};

/* ---- words ----------------------------------------------------------------------------------- */

static bool fail(struct parser *parser, const char *expected)
{
    parser->expected = expected;
    return false;
}

static bool is_one_of(char c, const char *set)
{
    return c != '\0' && strchr(set, c) != NULL;
}

/* Fail at a typographic quote. Phones and word processors put one in the place of a straight quote,
 * and as a part of the text it would silently match nothing. */
static bool check_quote(struct parser *parser)
{
    static const char *const quotes[] = {"“", "”", "„", "‘", "’", "‚", "«", "»"};

    for (size_t i = 0; i < countof(quotes); i++) {
        if (strncmp(parser->at, quotes[i], strlen(quotes[i])) == 0) {
            return fail(parser, "straight double quotes");
        }
    }
    return true;
}

static const char *after_spaces(const char *at)
{
    return at + strspn(at, SPACES);
}

/* Return the length of `keyword` if it is at `at`, in any case; otherwise 0. */
static size_t keyword_len(const char *at, const char *keyword)
{
    size_t len = strlen(keyword);
    if (strncasecmp(at, keyword, len) != 0) {
        return 0;
    }
    return at[len] == '\0' || is_one_of(at[len], SPACES "(") ? len : 0;
}

/* Return the length of the word or sign of EXPRESSION_AND or EXPRESSION_OR at `at`, or 0. */
static size_t joiner_len(const char *at, enum expression_kind kind)
{
    if (strncmp(at, kind == EXPRESSION_AND ? "&&" : "||", 2) == 0) {
        return 2;
    }
    return keyword_len(at, kind == EXPRESSION_AND ? "and" : "or");
}

/* True at the end of the filter, and at `)`, `&&` and `||`. */
static bool is_closing_sign(const char *at)
{
    return *at == '\0' || *at == ')' || strncmp(at, "&&", 2) == 0 || strncmp(at, "||", 2) == 0;
}

/* True if an operand ends at `at`. Before `and` and `or`, that needs a space. */
static bool ends_operand(const char *at)
{
    const char *next = after_spaces(at);
    bool joins = keyword_len(next, "and") > 0 || keyword_len(next, "or") > 0;
    return is_closing_sign(next) || (next > at && joins);
}

static bool is_keyword(const char *word, size_t len)
{
    return (len == 2 && strncasecmp(word, "or", len) == 0) ||
           (len == 3 && (strncasecmp(word, "and", len) == 0 || strncasecmp(word, "not", len) == 0));
}

/* True if a text begins with a year and a month in ISO 8601, such as 2026-12. */
static bool is_date(const char *text)
{
    const char *digits = "0123456789";
    return strspn(text, digits) == 4 && text[4] == '-' && strspn(text + 5, digits) == 2;
}

/* True if a text begins with a day and an hour, such as 2026-12-18T1. */
static bool is_date_with_time(const char *text)
{
    return is_date(text) && strspn(text, "0123456789-") == 10 && is_one_of(text[10], "T ") &&
           is_one_of(text[11], "0123456789");
}

/* Return the bytes of a buffer as a string, which the caller frees. */
static char *string_of(struct buffer *buffer)
{
    buffer_put8(buffer, '\0');
    if (buffer->failed) {
        xalloc_fail();
    }
    return (char *)buffer->data;
}

/* Pass a string in JSON's quotes, and append its contents to `out` unless that is NULL. */
static bool parse_quoted(struct parser *parser, struct buffer *out)
{
    const char *end = parser->at + 1;
    while (*end != '\0' && *end != '"') {
        end += end[0] == '\\' && end[1] != '\0' ? 2 : 1;
    }

    size_t len = (size_t)(end - parser->at) + (*end == '"');
    struct jtree tree = {0};
    const struct jnode *json = jtree_parse(&tree, parser->at, len, JTREE_STRICT);
    bool is_valid = json != NULL && memchr(json->text, '\0', json->len) == NULL;

    if (is_valid && out != NULL) {
        buffer_put(out, json->text, json->len);
    }
    jtree_fini(&tree);
    parser->at += is_valid ? len : 0;
    return is_valid || fail(parser, "a complete JSON string without \\u0000");
}

/* ---- comparisons ----------------------------------------------------------------------------- */

/* Return the subject that is the first name at `at`, or SUBJECT_COUNT. */
static enum expression_subject subject_at(const char *at)
{
    size_t len = strcspn(at, WORD_END ".'");

    for (int i = 0; i < SUBJECT_COUNT; i++) {
        const char *name = expression_subject_names[i];
        if (strlen(name) == len && memcmp(at, name, len) == 0) {
            return (enum expression_subject)i;
        }
    }
    return SUBJECT_COUNT;
}

/* Pass names with dots between them, and append them to `path` without their quotes. */
static bool parse_names(struct parser *parser, struct buffer *path)
{
    for (;; parser->at++) {
        const char *name = parser->at;
        size_t before = path->len;
        if (!check_quote(parser)) {
            return false;
        }
        if (*name != '"') {
            parser->at += strcspn(name, WORD_END ".'");
            buffer_put(path, name, (size_t)(parser->at - name));
        } else if (!parse_quoted(parser, path)) {
            return false;
        }

        if (path->len == before) {
            parser->at = name;
            return fail(parser, "a name");
        }
        if (*parser->at != '.') {
            return true;
        }
        buffer_put8(path, '.');
    }
}

static bool parse_field(struct parser *parser, struct expression *node)
{
    struct buffer path = {0};
    bool is_valid = true;

    node->subject = subject_at(parser->at);
    if (node->subject == SUBJECT_COUNT) {
        node->subject = SUBJECT_VALUE;
        is_valid = parse_names(parser, &path);
    } else {
        parser->at += strlen(expression_subject_names[node->subject]);
        if (*parser->at == '.') {
            parser->at++;
            is_valid = parse_names(parser, &path);
        } else if (node->subject == SUBJECT_HEADER) {
            is_valid = fail(parser, "a dot and the name of a header");
        }
    }

    node->path = string_of(&path);
    return is_valid;
}

/* Return how many of the `len` bytes of a text without quotes cannot be part of an expression. */
static size_t plain_len(const char *text, size_t len)
{
    if (len > 0 && is_one_of(text[0], "=~<>!'")) {
        return 0;
    }

    bool is_after_separator = false;
    for (size_t i = 0; i < len; i++) {
        bool starts_word = i == 0 || is_one_of(text[i - 1], SPACES);
        size_t word_len = 0;
        while (starts_word && i + word_len < len && !is_one_of(text[i + word_len], SPACES)) {
            word_len++;
        }

        /* A keyword alone is a text, as in state=OR. */
        bool joins = (word_len < len && is_keyword(text + i, word_len)) ||
                     (text[i] == '&' && starts_word && i > 0);
        bool compares = is_after_separator && is_one_of(text[i], "=~<>");
        if (joins || compares || is_one_of(text[i], "|(")) {
            return i;
        }

        is_after_separator = is_after_separator || is_one_of(text[i], SPACES ",;&");
    }
    return len;
}

/* Pass a text without quotes, which may be empty. */
static bool parse_plain(struct parser *parser)
{
    const char *end = parser->at;
    while (!ends_operand(end)) {
        end = is_one_of(*end, SPACES) ? after_spaces(end) : end + 1;
    }

    /* Other languages write a == 1 and a = 'b'. */
    if (is_one_of(*parser->at, "='")) {
        return fail(parser, *parser->at == '=' ? "a value after a single =" : "double quotes");
    }

    parser->at += plain_len(parser->at, (size_t)(end - parser->at));
    return parser->at == end || fail(parser, "plain text");
}

/* Pass what follows an operator. @param may_be_empty  as in `key=` */
static bool parse_text(struct parser *parser, struct expression *node, bool may_be_empty)
{
    const char *start = parser->at = after_spaces(parser->at);
    bool is_quoted = *start == '"';
    if (!check_quote(parser) || (is_quoted ? !parse_quoted(parser, NULL) : !parse_plain(parser))) {
        return false;
    }

    size_t len = (size_t)(parser->at - start);
    node->given = xcheck(strndup(start, len));
    node->json = jtree_parse(&node->tree, node->given, len, JTREE_LENIENT);
    node->text = xcheck(is_quoted && node->json != NULL ? strndup(node->json->text, node->json->len)
                                                        : strdup(node->given));
    node->is_number = number_parse(node->given, len, &node->number);
    node->time = instant_parse(node->text, strlen(node->text));

    /* `total > 490 EUR` would compare texts, and silently match no number. So would a time with a
     * mistake, or with the name of a zone. */
    if (expression_is_ordering(node) && !node->is_number && node->time.kind == INSTANT_NONE) {
        bool is_time = is_quoted ? is_date_with_time(node->text) : is_date(node->text);
        if (is_time || !is_quoted) {
            parser->at = start;
            return fail(parser, is_time ? "a time such as 2026-12-18T10:00:00+01:00"
                                        : "a number, a date or a quoted text");
        }
    }
    return len > 0 || may_be_empty || fail(parser, "a text");
}

/* Pass an operator, and set the kind of `node`. */
static bool parse_operator(struct parser *parser, struct expression *node, bool *is_negated)
{
    static const struct {
        const char *sign;
        enum expression_kind kind;
    } operators[] = {
        {"!=", EXPRESSION_EQUAL},   {"<=", EXPRESSION_LESS_OR_EQUAL},
        {"=", EXPRESSION_EQUAL},    {">=", EXPRESSION_GREATER_OR_EQUAL},
        {"~", EXPRESSION_CONTAINS}, {"<", EXPRESSION_LESS},
        {">", EXPRESSION_GREATER},
    };

    parser->at = after_spaces(parser->at);
    for (size_t i = 0; i < countof(operators); i++) {
        size_t len = strlen(operators[i].sign);
        if (strncmp(parser->at, operators[i].sign, len) == 0) {
            node->kind = operators[i].kind;
            *is_negated = *parser->at == '!';
            parser->at += len;
            return true;
        }
    }
    return fail(parser, "=, !=, ~, <, <=, > or >=");
}

static struct expression *node_new(enum expression_kind kind, struct expression *operands)
{
    struct expression *node = xcalloc(1, sizeof *node);
    node->kind = kind;
    node->operands = operands;
    return node;
}

static struct expression *parse_comparison(struct parser *parser)
{
    struct expression *node = node_new(EXPRESSION_EQUAL, NULL);
    bool is_negated;

    if (!parse_field(parser, node)) {
        goto invalid;
    }

    /* `key=` compares with the empty text, but `key =` is more likely to be unfinished. */
    bool may_be_empty = !is_one_of(*parser->at, SPACES);
    if (!parse_operator(parser, node, &is_negated) || !parse_text(parser, node, may_be_empty)) {
        goto invalid;
    }

    parser->has_compared = true;
    return is_negated ? node_new(EXPRESSION_NOT, node) : node;

invalid:
    expression_free(node);
    return NULL;
}

/* ---- a text alone ---------------------------------------------------------------------------- */

/* A text may be copied from indented JSON, which has a space after each name, or be typed without
 * the escapes that JSON needs. */
static void spellings_add(struct expression *node)
{
    if (strstr(node->text, "\": ") != NULL) {
        struct buffer compact = {0};
        for (const char *at = node->text; *at != '\0';) {
            bool is_spaced = strncmp(at, "\": ", 3) == 0;
            buffer_put(&compact, at, is_spaced ? 2 : 1);
            at += is_spaced ? 3 : 1;
        }
        node->compact = string_of(&compact);
    }

    struct buffer quoted = {0};
    size_t len = strlen(node->text);
    if (json_put_string(&quoted, node->text, len) && !quoted.failed && quoted.len > len + 2) {
        node->escaped = xcheck(strndup((const char *)quoted.data + 1, quoted.len - 2));
    }
    free(quoted.data);
}

/* Pass a word or a quoted text that stands alone.
 * @return NULL if there is none. That is no failure, and the parser stays where it was. */
static struct expression *parse_search(struct parser *parser)
{
    struct parser ahead = *parser;
    struct buffer text = {0};
    bool is_text = false;

    if (*ahead.at == '"') {
        is_text = parse_quoted(&ahead, &text);
    } else if (!parser->has_compared && subject_at(ahead.at) == SUBJECT_COUNT) {
        ahead.at += strcspn(ahead.at, WORD_END);
        buffer_put(&text, parser->at, (size_t)(ahead.at - parser->at));
        is_text = true;
    }
    if (!is_text || !ends_operand(ahead.at)) {
        free(text.data);
        return NULL;
    }

    struct expression *node = node_new(EXPRESSION_SEARCH, NULL);
    node->text = string_of(&text);
    spellings_add(node);
    parser->at = ahead.at;
    return node;
}

/* ---- and, or, not and parentheses ------------------------------------------------------------ */

static struct expression *parse_chain(struct parser *parser, enum expression_kind kind);
static struct expression *parse_operand(struct parser *parser);

/* Pass a filter, and `closing` after it: a parenthesis, or the zero at the end. */
static struct expression *parse_until(struct parser *parser, char closing)
{
    struct expression *tree = parse_chain(parser, EXPRESSION_OR);
    if (tree == NULL) {
        return NULL;
    }

    if (*parser->at != closing) {
        (void)fail(parser,
                   closing == ')' ? "\"and\", \"or\" or \")\"" : "\"and\", \"or\" or the end");
        expression_free(tree);
        return NULL;
    }
    parser->at += closing != '\0';
    return tree;
}

/* Pass what begins with a parenthesis or with `not`. */
static struct expression *parse_nested(struct parser *parser)
{
    if (parser->depth == EXPRESSION_DEPTH_MAX) {
        (void)fail(parser, "at most 100 levels of nesting");
        return NULL;
    }

    bool is_not = *parser->at != '(';
    parser->at += is_not ? strlen("not") : 1;
    parser->depth++;
    struct expression *inner = is_not ? parse_operand(parser) : parse_until(parser, ')');
    parser->depth--;

    return is_not && inner != NULL ? node_new(EXPRESSION_NOT, inner) : inner;
}

static struct expression *parse_operand(struct parser *parser)
{
    const char *at = parser->at = after_spaces(parser->at);

    if (*at == '(' || keyword_len(at, "not") > 0) {
        return parse_nested(parser);
    }

    if (!check_quote(parser)) {
        return NULL;
    }

    bool is_word = !is_one_of(*at, WORD_END "'") && *at != '\0';
    if (*at != '"' && (!is_word || is_keyword(at, strcspn(at, SPACES "()&|")))) {
        (void)fail(parser, "a condition");
        return NULL;
    }

    struct expression *search = parse_search(parser);
    return search != NULL ? search : parse_comparison(parser);
}

/* Pass operands with EXPRESSION_OR or EXPRESSION_AND between them, and the spaces after them. */
static struct expression *parse_chain(struct parser *parser, enum expression_kind kind)
{
    struct expression *first = NULL;

    for (struct expression **last = &first;; last = &(*last)->next) {
        *last = kind == EXPRESSION_OR ? parse_chain(parser, EXPRESSION_AND) : parse_operand(parser);
        if (*last == NULL) {
            expression_free(first);
            return NULL;
        }

        parser->at = after_spaces(parser->at);
        size_t len = joiner_len(parser->at, kind);
        if (len == 0) {
            return first->next == NULL ? first : node_new(kind, first);
        }
        parser->at += len;
    }
}

static bool starts_character(char byte)
{
    return (byte & 0xc0) != 0x80;
}

static bool check_length(struct parser *parser)
{
    size_t characters = 0;

    for (const char *at = parser->at; *at != '\0'; at++) {
        characters += starts_character(*at);
        if (characters > EXPRESSION_LENGTH_MAX) {
            parser->at = at;
            return fail(parser, "at most 131,072 characters");
        }
    }
    return true;
}

struct expression *expression_parse(const char *text, struct expression_mistake *mistake)
{
    struct parser parser = {.at = text};
    struct expression *tree = check_length(&parser) ? parse_until(&parser, '\0') : NULL;

    *mistake = (struct expression_mistake){parser.expected, parser.at, 1};
    for (const char *at = text; at < parser.at; at++) {
        mistake->position += starts_character(*at);
    }
    return tree;
}

void expression_free(struct expression *tree)
{
    while (tree != NULL) {
        struct expression *next = tree->next;

        expression_free(tree->operands);
        jtree_fini(&tree->tree);
        free(tree->path);
        free(tree->given);
        free(tree->text);
        free(tree->compact);
        free(tree->escaped);
        free(tree);
        tree = next;
    }
}
