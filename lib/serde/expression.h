/* expression.h -- the filter language: its syntax tree, its parser, and how a record is matched.
 *
 *     filter      all { ("or" | "||") all }
 *     all         operand { ("and" | "&&") operand }
 *     operand     "not" operand | "(" filter ")" | field operator text | WORD | QUOTED
 *     field       "key" { "." name } | "value" { "." name } | "header" "." name { "." name }
 *                 | name { "." name }
 *     operator    "=" | "!=" | "~" | "<" | "<=" | ">" | ">="
 *
 * docs/guides/reading-records.md says what these mean. tests/lib/filter_examples.txt has examples.
 */
#ifndef STREAMIT_LIB_SERDE_EXPRESSION_H
#define STREAMIT_LIB_SERDE_EXPRESSION_H

#include <stdatomic.h>

#include "instant.h"
#include "jtree.h"
#include "number.h"
#include "streamit/record_batch.h"

enum {
    EXPRESSION_DEPTH_MAX = 100,       /* of parentheses and `not` */
    EXPRESSION_LENGTH_MAX = 128 << 10 /* characters; Linux allows no longer argument */
};

enum expression_kind {
    EXPRESSION_OR,
    EXPRESSION_AND,
    EXPRESSION_NOT,    /* != is the negation of = */
    EXPRESSION_SEARCH, /* a text alone */
    EXPRESSION_EQUAL,
    EXPRESSION_CONTAINS,
    EXPRESSION_LESS,
    EXPRESSION_LESS_OR_EQUAL,
    EXPRESSION_GREATER,
    EXPRESSION_GREATER_OR_EQUAL
};

enum expression_subject { SUBJECT_KEY, SUBJECT_VALUE, SUBJECT_HEADER, SUBJECT_COUNT };
extern const char *const expression_subject_names[SUBJECT_COUNT];

/* A chain such as `a or b or c` is one node, so only nesting adds to the depth of the tree. */
struct expression {
    enum expression_kind kind;
    struct expression *operands; /* of OR, AND and NOT: the first */
    struct expression *next;     /* operand of the same parent */

    /* Of a comparison. */
    enum expression_subject subject;
    char *path;  /* of a field, or the name of a header; empty: the whole key or value */
    char *given; /* what follows the operator */
    const struct jnode *json; /* `given`, if it is valid JSON; it is in `tree` */
    struct jtree tree;
    bool is_number; /* `given` is `number` */
    struct number number;
    struct instant time; /* `text` as a time */
    /* In any record that was compared. `saw_order`: a field of the type that <, <=, > or >= needs.
     * `saw_other`: a number or a text that is not of that type. */
    atomic_bool saw_json, saw_field, saw_order, saw_other;

    char *text;              /* of a comparison or search, without its quotes */
    char *compact, *escaped; /* of a search: how else JSON may write `text`, or NULL */
};

/* True for <, <=, > and >=. */
static inline bool expression_is_ordering(const struct expression *node)
{
    return node->kind >= EXPRESSION_LESS;
}

/* ---- expression_parse.c */

struct expression_mistake {
    const char *expected; /* static, such as "an operator" */
    const char *at;       /* within the text of the filter */
    size_t position;      /* of `at`, in characters of UTF-8, counted from 1 */
};

/* Parse a filter; `text` is borrowed until return.
 * @return its tree, for expression_free; or NULL, and the first mistake */
struct expression *expression_parse(const char *text, struct expression_mistake *mistake);
/* Free a tree, and the trees that follow it by `next`. NULL is allowed. */
void expression_free(struct expression *tree);

/* ---- expression_match.c */

/* The JSON of these has more than one way to name a field. */
enum expression_format { EXPRESSION_PLAIN, EXPRESSION_AVRO, EXPRESSION_PROTOBUF };

/* A key or value. */
struct expression_part {
    /* Set by `load`. The bytes are borrowed until the match returns. */
    const uint8_t *data; /* NULL: null */
    size_t len;
    bool is_decoded; /* `data` is the JSON that a schema, or --key-as integer, has made */
    enum expression_format format;

    /* Results, for warnings. */
    bool has_missed;  /* a condition has found nothing in its bytes */
    bool is_not_json; /* a condition has needed JSON */

    /* Each of these is computed at most once, however many conditions need it. */
    bool is_loaded, is_unescaped, is_parsed;
    struct buffer unescaped;
    struct jtree tree;
    const struct jnode *json;
};

/* One record that is being matched. Set the first three members. The rest is zero at first, and
 * keeps its memory for the next record. */
struct expression_input {
    const struct sti_record *record;
    /* Get the key or the value as it is shown. It is called only if a condition needs that part. */
    void (*load)(void *arg, enum expression_subject subject, struct expression_part *out);
    void *arg;
    struct expression_part parts[SUBJECT_HEADER];
};

/* True if the record matches `trees` and all trees that follow it by `next`. Afterwards only the
 * results of the parts are valid. @thread any, also several with the same trees */
bool expression_matches(struct expression *trees, struct expression_input *input);
void expression_input_fini(struct expression_input *input);

#endif /* STREAMIT_LIB_SERDE_EXPRESSION_H */
