/* json_schema.h -- a parsed JSON Schema, drafts 4 to 2020-12: https://json-schema.org/specification
 *
 * The keywords of one schema object are independent conditions, so the parser splits them into
 * nodes of one kind each. {"type":"string","enum":["a"]} becomes ALL of a TYPE and an ENUM, and
 * {"type":["null","string"]} a UNION of two TYPEs. Annotations leave no trace.
 */
#ifndef SCHEMA_REGISTRY_JSON_SCHEMA_H
#define SCHEMA_REGISTRY_JSON_SCHEMA_H

#include "json_text.h"

enum jsc_kind {
    JSC_TYPE,  /* a set of types, with the keywords for them; `true` has all, and `false` none */
    JSC_ENUM,  /* enum or const */
    JSC_UNION, /* anyOf, oneOf, or an array of types */
    JSC_ALL,   /* allOf, or several kinds in one object */
    JSC_NOT,
    JSC_REF,
    JSC_OPAQUE /* a keyword that the comparison does not understand, such as "if" */
};

/* Bits. A number is an integer or a fraction. */
enum jsc_types {
    JSC_NULL = 1,
    JSC_BOOLEAN = 2,
    JSC_INTEGER = 4,
    JSC_FRACTION = 8,
    JSC_STRING = 16,
    JSC_ARRAY = 32,
    JSC_OBJECT = 64,
    JSC_NUMBER = JSC_INTEGER | JSC_FRACTION,
    JSC_ANY = 127
};

/* What a bound limits: a number itself, or the size of a string, an array or an object. */
enum jsc_measure { JSC_VALUE, JSC_LENGTH, JSC_ITEMS, JSC_PROPERTIES, JSC_MEASURES };

struct jsc_bound {
    const char *keyword, *text; /* as written, for messages */
    struct sr_decimal number;
    bool exclusive;
};

/* Schemas with a name each: properties, patternProperties or dependencies. */
struct jsc_members {
    struct jsc_member {
        const char *name; /* first, so that sr_string_order sorts members */
        const struct jsc_node *node;
    } * list;
    size_t count;
};

struct jsc_nodes {
    const struct jsc_node **list;
    size_t count;
};

/* The keywords that apply to one type each. NULL means that a keyword is absent. */
struct jsc_keywords {
    unsigned types; /* those for which there is a keyword */
    const struct jsc_bound *lower[JSC_MEASURES], *upper[JSC_MEASURES], *multiple_of;
    const json_t *pattern;

    struct jsc_nodes prefix_items;
    const struct jsc_node *other_items;
    bool unique_items;

    struct jsc_members properties, patterns;
    const struct jsc_node *other_properties;
    struct jsc_members required; /* without nodes */
    /* If the property of the name is present, the whole object must match the node. A list of names
     * becomes a node that requires them. */
    struct jsc_members dependent_names, dependent_schemas;
};

struct jsc_node {
    enum jsc_kind kind;
    unsigned types;                      /* TYPE: what it allows; ENUM: those of its values */
    const struct jsc_keywords *keywords; /* TYPE; never NULL */
    /* The branches of a UNION, the parts of ALL, the one schema of NOT, the target of a REF, and
     * the schemas that an OPAQUE keyword depends on. */
    struct jsc_nodes parts;
    struct jsc_members values; /* ENUM: in the style SR_JSON_VALUE, without nodes */
    const json_t *json;        /* ENUM: the array of "enum", or the value of "const" */
    const char *keyword;       /* of all kinds but TYPE, for messages */
    const char *setting;       /* OPAQUE: what it depends on besides its parts */
    bool has_default;
};

struct jsc_schema {
    struct sr_schema base;
    json_t *json; /* nodes point into it, and into that of references */
    const struct jsc_node *root;
    struct sr_arena arena; /* has everything else, also this struct */
};

/* The schema `true`. */
extern const struct jsc_node jsc_anything;

/* The slot `can_read` of sr_json_schema. */
[[nodiscard]] int jsc_can_read(const struct sr_schema *reader, const struct sr_schema *writer,
                               struct sr_budget *budget, struct sr_messages *messages,
                               struct sti_err *err);

/* Resolve a URI reference against a base (RFC 3986, section 5.2), which may be relative itself.
 * Neither has a fragment. @return a string in the arena, or NULL after an error */
const char *jsc_uri_resolve(struct sr_work *work, const char *base, const char *reference);

/* Follow the JSON Pointer in the fragment of a URI (RFC 6901, section 6), such as "/a~1b/0".
 * @return borrowed; NULL if there is no such value, or after an error */
const json_t *jsc_pointer_follow(struct sr_work *work, const json_t *json, const char *fragment);

#endif
