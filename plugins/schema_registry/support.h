/* support.h -- helpers: writing JSON, a sorted index, a keyed hash, and JSON parsing with
 * limits. Nothing here locks. */
#ifndef SCHEMA_REGISTRY_SUPPORT_H
#define SCHEMA_REGISTRY_SUPPORT_H

#include <jansson.h>
#include <stdlib.h>

#include "streamit/alloc.h"
#include "streamit/plugin.h"

/* A copy with a terminating zero. NULL gives NULL. */
char *sr_memdup(const char *text, size_t len);
char *sr_strdup(const char *text);

/* Compare two strings, of which either may be NULL. */
bool sr_equal(const char *a, const char *b);
/* Is this UTF-8 without control characters? */
bool sr_is_printable(const char *text);

/* ---- texts */

/* These append to a string, and abort if memory is exhausted. Each size has a limit. */
void sr_buffer_put(struct sti_string *text, const char *string);
STI_PRINTF(2, 3) void sr_buffer_printf(struct sti_string *text, const char *format, ...);
/* Add a JSON string with its quotes. Bytes that are not UTF-8 become U+FFFD. */
void sr_buffer_quote(struct sti_string *text, const char *bytes, size_t len);
/* Add a comma, unless an array or object has just begun. */
void sr_buffer_comma(struct sti_string *text);
/* Add a member to an open JSON object. `sr_buffer_string` adds nothing for NULL. */
void sr_buffer_string(struct sti_string *text, const char *name, const char *value);
void sr_buffer_number(struct sti_string *text, const char *name, int64_t value);
/* Add members that are JSON already, or nothing for NULL. */
void sr_buffer_members(struct sti_string *text, const char *members);
/* Free the memory. The text is empty afterwards. */
void sr_buffer_clear(struct sti_string *text);

/* ---- indexes */

/* Pointers in sorted order. It starts zeroed. Unlike a hash table it has no worst case that a
 * client could cause, and lists have a stable order. An insertion moves all later pointers. */
struct sr_index {
    void **items;
    uint32_t count, room;
};

/* The position of the first item that is not less than `key`; `count` if there is none. */
uint32_t sr_index_seek(const struct sr_index *index, const void *key,
                       int (*compare)(const void *key, const void *item));
/* The first item that equals `key`, or NULL. */
void *sr_index_find(const struct sr_index *index, const void *key,
                    int (*compare)(const void *key, const void *item));
void sr_index_insert(struct sr_index *index, uint32_t position, void *item);
/* Remove `item`, which is at `position` or after it. An empty index holds no memory. */
void sr_index_remove(struct sr_index *index, uint32_t position, const void *item);

/* ---- hashes */

/* SipHash-2-4 (Aumasson and Bernstein, 2012). Clients do not know the key, so they cannot make two
 * inputs collide. To hash several parts, pass the result for the earlier ones as `previous`. */
struct sr_hash_key {
    uint64_t words[2];
};

uint64_t sr_hash(const struct sr_hash_key *key, uint64_t previous, const void *data, size_t len);
uint64_t sr_hash_number(const struct sr_hash_key *key, uint64_t previous, uint64_t number);
uint64_t sr_hash_string(const struct sr_hash_key *key, uint64_t previous, const char *string);

/* ---- JSON */

/* Parse a request or a record. Strings may contain zero bytes.
 * @return an object; NULL and STI_E_INVALID_ARGUMENT in `err` for anything else */
json_t *sr_object_load(const void *data, size_t len, struct sti_err *err);
/* A member that is a string without a zero byte, or NULL. */
const char *sr_member_string(const json_t *object, const char *name);
/* Read a member that is a whole number of 32 bits. @return false if it is anything else */
bool sr_member_int32(const json_t *object, const char *name, int32_t *out);
/* Is a value absent, null, or a container of nothing but empty values? */
bool sr_is_empty(const json_t *value);

#endif
