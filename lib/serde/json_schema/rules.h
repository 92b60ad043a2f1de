/* rules.h -- a compiled JSON Schema, and the state of one validation.
 *
 * Each schema object becomes a rule: the types that it allows, and a list of checks. A $ref is a
 * pointer to a rule, so a recursive schema is a cycle. Everything is in the schema's arena.
 */
#ifndef STREAMIT_LIB_SERDE_JSON_SCHEMA_RULES_H
#define STREAMIT_LIB_SERDE_JSON_SCHEMA_RULES_H

#include "json_schema.h"
#include "lib/serde/number.h"
#include "plugins/schema_registry/json_schema.h"

/* The bit of a kind of value is 1 << enum jnode_kind. */
enum jsv_types {
    JSV_NULL = 1 << JNODE_NULL,
    JSV_BOOLEAN = 1 << JNODE_FALSE | 1 << JNODE_TRUE,
    JSV_NUMBER = 1 << JNODE_NUMBER,
    JSV_STRING = 1 << JNODE_STRING,
    JSV_ARRAY = 1 << JNODE_ARRAY,
    JSV_OBJECT = 1 << JNODE_OBJECT,
    JSV_ANY = 2 * JSV_OBJECT - 1,
    JSV_INTEGER = 2 * JSV_OBJECT,
    JSV_PLAIN_INTEGER = 4 * JSV_OBJECT /* in draft 4, 2.0 is no integer */
};

/* The values of `type`. A NULL name follows the last. */
extern const struct jsv_type_name {
    const char *name;
    unsigned types;
} jsv_type_names[];

enum jsv_kind {
    JSV_DEFECT, /* a keyword that cannot be checked */
    JSV_VALUES, /* enum, const */
    JSV_BOUND,
    JSV_MULTIPLE,
    JSV_SIZE, /* of a string, an array or an object */
    JSV_PATTERN,
    JSV_FORMAT,
    JSV_UNIQUE,
    JSV_ITEMS,
    JSV_CONTAINS,
    JSV_PROPERTIES, /* also patternProperties, additionalProperties and required */
    JSV_NAMES,
    JSV_DEPENDENT,
    JSV_REF,
    JSV_ALL_OF,
    JSV_ANY_OF,
    JSV_ONE_OF,
    JSV_NOT,
    JSV_IF,
    JSV_UNEVALUATED
};

struct jsv_rules {
    const struct jsv_rule **list;
    size_t count;
};

/* Properties, in the order of jsv_name_order. */
struct jsv_members {
    struct jsv_member {
        const char *name;
        size_t len;
        const struct jsv_rule *rule; /* NULL: it is only required */
        bool is_required;
    } * list;
    size_t count;
};

struct jsv_properties {
    struct jsv_members named;
    size_t required_count;
    struct jsv_patterned {
        const struct jsv_pattern *pattern;
        const struct jsv_rule *rule;
    } * patterned;
    size_t patterned_count;
};

/* Values, in the order of their hashes. */
struct jsv_values {
    struct jsv_hashed {
        uint64_t hash;
        const struct jnode *value;
    } * list;
    size_t count;
};

struct jsv_ref {
    const struct jsv_rule *target; /* NULL: `defect` says why */
    const char *defect;
    const char *dynamic_anchor; /* the outermost resource with it replaces the target; or NULL */
};

struct jsv_run;

struct jsv_check {
    enum jsv_kind kind;
    unsigned types;     /* other values pass */
    const char *reason; /* why a value fails */
    /* The schema of the keyword. For JSV_ITEMS and JSV_PROPERTIES, that of the other ones, or NULL. */
    const struct jsv_rule *rule;
    union {
        struct jsv_values values;
        struct {
            const struct number *limit;
            int sign;  /* 1: a minimum; -1: a maximum */
            int least; /* 1 if it is exclusive, otherwise 0 */
        } bound;
        const struct sr_decimal *factor;
        struct {
            size_t min, max;
            bool evaluates; /* items that fit `contains` count for unevaluatedItems */
        } size;
        const struct jsv_pattern *pattern;
        bool (*format)(struct jsv_run *run, const char *text, size_t len);
        struct jsv_rules rules; /* the first items, the branches, or `then` and `else` */
        const struct jsv_properties *properties;
        struct jsv_members dependents;
        const struct jsv_ref *ref;
    };
};

/* A $dynamicAnchor. That of $recursiveAnchor has an empty name. */
struct jsv_anchor {
    const struct jsv_anchor *next;
    const char *name;
    const struct jsv_rule *rule;
};

struct jsv_rule {
    unsigned types;
    unsigned checked;     /* the types for which it has a check */
    unsigned unevaluated; /* those for which it has JSV_UNEVALUATED, which is then the last check */
    unsigned count;
    const struct jsv_check *checks;
    const struct jsv_anchor *const *anchors; /* the list of its resource */
};

/* What the arena cannot free by itself. */
struct jsv_owned {
    struct jsv_owned *next;
    struct jtree tree;
    struct jsv_pattern *pattern;
};

struct json_schema {
    const struct jsv_rule *root; /* NULL: `failure` says why */
    struct sti_err failure;
    struct jsv_owned *owned;
    struct sr_arena arena;
};

/* The order of members. Most names differ in their length or their first byte. */
static inline int jsv_name_order(const char *name, size_t len, const struct jsv_member *member)
{
    if (len != member->len) {
        return len < member->len ? -1 : 1;
    }
    return len > 0 && name[0] != member->name[0] ? (uint8_t)name[0] - (uint8_t)member->name[0]
                                                 : memcmp(name, member->name, len);
}

/* ---- validating ---- */

/* A step takes about 10 ns. */
enum { JSV_BYTES_PER_STEP = 8 };

struct jsv_failure {
    const struct jnode *value;
    const char *reason;  /* NULL: it lacks the property `missing`, or else has none of `types` */
    const char *missing; /* or NULL */
    unsigned types;
};

struct jsv_run {
    int64_t steps; /* that are left; negative after a halt */
    int depth;
    const struct jsv_scope *scope;
    struct jsv_matcher *matcher; /* NULL until a pattern is used */
    struct jsv_failure failure;  /* the last one */
    const char *halt; /* why no verdict is possible; NULL with negative steps: they are used up */
};

/* @return false after a halt */
static inline bool jsv_spend(struct jsv_run *run, size_t steps)
{
    run->steps -= (int64_t)steps;
    return run->steps >= 0;
}

/* End a validation without a verdict. @return false */
static inline bool jsv_halt(struct jsv_run *run, const char *reason)
{
    if (run->steps >= 0) {
        run->halt = reason;
        run->steps = -1;
    }
    return false;
}

/* refusal.c: set the error for a run that has failed. @return STI_E_INVALID_ARGUMENT */
[[nodiscard]] int jsv_refuse(const struct jsv_run *run, const struct jnode *root,
                             struct sti_err *err);

/* ---- equality.c ---- */

/* Fill `out->list`, which has room, with the items of an array. */
void jsv_values_fill(struct jsv_values *out, const struct jnode *array);
bool jsv_values_have(struct jsv_run *run, const struct jsv_values *values,
                     const struct jnode *value);
bool jsv_is_unique(struct jsv_run *run, const struct jnode *array);

/* ---- pattern.c ---- */

/* Compile a regular expression of ECMA-262. The result is in the arena, but needs jsv_pattern_fini.
 * An invalid expression halts each run that uses it. @return NULL after an error of `work` */
struct jsv_pattern *jsv_pattern_new(struct sr_work *work, const char *text, size_t len);
bool jsv_pattern_is_valid(const struct jsv_pattern *pattern);
/* NULL is allowed. */
void jsv_pattern_fini(struct jsv_pattern *pattern);
/* True if the pattern matches anywhere in a string. */
bool jsv_pattern_matches(struct jsv_run *run, const struct jsv_pattern *pattern,
                         const struct jnode *string);
void jsv_matcher_free(struct jsv_matcher *matcher);

/* ---- shortcut.c ---- */

/* @param text  a valid pattern   @return in the arena; NULL unless the pattern is simple */
const struct jsv_shortcut *jsv_shortcut_new(struct sr_work *work, const char *text, size_t len);
/* @return false if that is not known */
bool jsv_shortcut_matches(const struct jsv_shortcut *shortcut, const struct jnode *string);

/* ---- format.c ---- */

/* A value of `format`. It has a function or a pattern. */
struct jsv_format {
    const char *name;
    bool (*fits)(struct jsv_run *run, const char *text, size_t len);
    const char *pattern;
};

/* @return NULL if no draft defines the name */
const struct jsv_format *jsv_format_find(const char *name);

#endif /* STREAMIT_LIB_SERDE_JSON_SCHEMA_RULES_H */
