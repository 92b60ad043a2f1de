/* compiler.h -- what compile.c and keywords.c share. Errors are sticky, as work.h describes. */
#ifndef STREAMIT_LIB_SERDE_JSON_SCHEMA_COMPILER_H
#define STREAMIT_LIB_SERDE_JSON_SCHEMA_COMPILER_H

#include "rules.h"

/* What $schema says. */
struct jsv_dialect {
    int draft; /* 4, 7 (also for 6), 2019 or 2020 */
    bool asserts_format;
    bool lacks_validation; /* its $vocabulary leaves out keywords such as `minimum` */
};

/* A schema object that has its rule, but perhaps not yet the checks. */
struct jsv_object {
    struct jsv_object *next; /* in the queue */
    struct jsv_compiler *compiler;
    struct sr_work *work;
    const json_t *json;
    struct jsv_resource *resource;
    struct jsv_dialect dialect;
    struct jsv_rule rule;
};

/* ---- compile.c. Each returns NULL after an error. ---- */

/* The rule of a schema inside an object. It is filled later. `json` may be NULL, and so is the
 * result then. */
const struct jsv_rule *jsv_rule_of(const struct jsv_object *outer, const json_t *json);
/* A reference, which is resolved later.
 * @param is_dynamic  it is a $dynamicRef or a $recursiveRef */
const struct jsv_ref *jsv_ref_of(const struct jsv_object *object, const char *uri, bool is_dynamic);
const struct jsv_pattern *jsv_pattern_of(const struct jsv_object *object, const char *text,
                                         size_t len);
/* Parse a text of the arena. The nodes live as long as the schema. */
const struct jnode *jsv_nodes_of(const struct jsv_object *object, const char *text);
/* Format a short text in the arena. */
STI_PRINTF(2, 3) const char *jsv_print(struct sr_work *work, const char *format, ...);

/* ---- keywords.c ---- */

/* Fill the rule of an object. */
void jsv_keywords_compile(struct jsv_object *object);

#endif /* STREAMIT_LIB_SERDE_JSON_SCHEMA_COMPILER_H */
