/* work.h -- the state of one call of the formats Avro and JSON Schema: its budget, its memory and
 * its first error.
 *
 * The error is sticky. After it, every charge and every allocation fails, so loops and recursions
 * end by themselves, and the caller reads `rc` once. Memory comes from an arena, which is freed as
 * a whole. Hash tables are objects of jansson.
 */
#ifndef SCHEMA_REGISTRY_WORK_H
#define SCHEMA_REGISTRY_WORK_H

#include <jansson.h>

#include "format.h"
#include "streamit/alloc.h"

struct sr_arena {
    struct sr_chunk *last;
    size_t bytes; /* of all chunks */
};

struct sr_work {
    struct sr_budget *budget;
    struct sti_err *err;
    int rc;
    struct sr_arena arena;
};

/* The way from the root of a schema to one of its parts, for messages. The steps are on the stack
 * of a recursion, and the root is NULL. */
struct sr_path {
    const struct sr_path *parent;
    const char *name; /* a field; or a suffix in brackets, such as "[]" for the items of an array */
};

enum { SR_PLACE_SIZE = 104 };

/* Record an error, unless there is one already. @return false */
STI_PRINTF(3, 4) bool sr_fail(struct sr_work *work, int code, const char *format, ...);

/* Record STI_E_INVALID_ARGUMENT, with the place in front of the message. @return false */
STI_PRINTF(3, 4)
bool sr_refuse(struct sr_work *work, const struct sr_path *path, const char *format, ...);

/* Record STI_E_NO_MEMORY if `pointer` is NULL. @return whether it is not */
bool sr_allocated(struct sr_work *work, const void *pointer);

/* Charge the budget. @return false after any error */
bool sr_charge(struct sr_work *work, uint64_t steps, uint64_t bytes);

/* A zeroed array in the arena. @return NULL after any error */
void *sr_alloc(struct sr_work *work, size_t count, size_t size);

/* A terminated copy of `len` bytes in the arena. @return NULL after any error */
char *sr_copy(struct sr_work *work, const char *bytes, size_t len);

void sr_arena_free(struct sr_arena *arena);

/* Append to a text. After an error, these do nothing. */
void sr_text_add(struct sr_work *work, struct sti_string *text, const char *bytes, size_t len);
void sr_text_put(struct sr_work *work, struct sti_string *text, const char *string);

/* Look a key up in any JSON object, or in NULL, and charge for that. @return borrowed, or NULL */
json_t *sr_lookup(struct sr_work *work, const json_t *object, const char *key);

/* A table from strings to pointers is a JSON object. Setting replaces the old pointer. */
bool sr_table_set(struct sr_work *work, json_t *table, const char *key, const void *pointer);
void *sr_table_get(struct sr_work *work, const json_t *table, const char *key);

/* Write `field "a.b[].c"`, or `top level`. A long path loses its beginning. */
void sr_path_print(const struct sr_path *path, char place[SR_PLACE_SIZE]);

/* The slot `same` of a format whose stored text is its identity. */
[[nodiscard]] int sr_same_text(const struct sr_schema *a, const struct sr_schema *b,
                               struct sr_budget *budget, bool *same, struct sti_err *err);

#endif
