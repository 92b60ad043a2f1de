/* jtree.h -- parses JSON (RFC 8259) into a flat array of nodes, which the next document reuses.
 *
 * Jansson allocates each value, and rounds numbers to a double. Here a number stays the text that
 * was written; number.h converts it. The children of a node follow it in the array:
 *
 *     {"a":[1,2],"b":3}     OBJECT  "a"  ARRAY  1  2  "b"  3
 *
 * A tree belongs to one thread at a time. It needs at most 25 bytes for each byte of the text.
 */
#ifndef STREAMIT_LIB_SERDE_JTREE_H
#define STREAMIT_LIB_SERDE_JTREE_H

#include <string.h>

#include "lib/base/buffer.h"

enum { JTREE_DEPTH_MAX = 2048 };

enum jnode_kind {
    JNODE_NULL,
    JNODE_FALSE,
    JNODE_TRUE,
    JNODE_NUMBER,
    JNODE_STRING,
    JNODE_ARRAY,
    JNODE_OBJECT
};

struct jnode {
    /* Of a string its UTF-8, without quotes and escapes; otherwise the JSON as it was written. No
     * zero byte follows it. */
    const char *text;
    uint32_t len;
    uint32_t count; /* of items or members */
    uint32_t span;  /* the number of nodes: this one, and all below it */
    enum jnode_kind kind;
};

/* All zero before its first use. */
struct jtree {
    struct buffer nodes, strings;
    char error[96]; /* why the last text was refused, and where */
};

enum jtree_mode {
    JTREE_LENIENT, /* for stored records: half a surrogate pair is U+FFFD, and names may repeat */
    JTREE_STRICT   /* for input: both are refused */
};

/* Parse any JSON value. The nodes are valid until the next call, and as long as `text` is.
 * @return the root; NULL if the text is not JSON, or memory has run out */
const struct jnode *jtree_parse(struct jtree *tree, const void *text, size_t len,
                                enum jtree_mode mode);
void jtree_fini(struct jtree *tree);

/* True if the last text was refused for lack of memory, so it may well be JSON. */
static inline bool jtree_lacks_memory(const struct jtree *tree)
{
    return tree->nodes.failed || tree->strings.failed;
}

/* The node after this one and all below it. */
static inline const struct jnode *jnode_next(const struct jnode *node)
{
    return node + node->span;
}

/* Visit each item of an array. */
#define JNODE_EACH_ITEM(item, array)                                                               \
    for (const struct jnode *item = (array) + 1; item < jnode_next(array); item = jnode_next(item))

/* Visit the name of each member of an object. Its value is at `name + 1`. */
#define JNODE_EACH_NAME(name, object)                                                              \
    for (const struct jnode *name = (object) + 1; name < jnode_next(object);                       \
         name = jnode_next(name + 1))

/* False also for NULL. */
static inline bool jnode_is(const struct jnode *node, enum jnode_kind kind)
{
    return node != NULL && node->kind == kind;
}

/* True if a node is a string of exactly these bytes. */
static inline bool jnode_is_text(const struct jnode *node, const char *text, size_t len)
{
    return node->kind == JNODE_STRING && node->len == len && memcmp(node->text, text, len) == 0;
}

/* A string that is in no tree. `text` is borrowed, and must be UTF-8. */
static inline struct jnode jnode_of_text(const char *text, size_t len)
{
    return (struct jnode){.text = text, .len = (uint32_t)len, .span = 1, .kind = JNODE_STRING};
}

/* Find a member, in linear time. Of several with this name, the last one counts.
 * @return its value; NULL if there is none, or `object` is NULL or no object */
const struct jnode *jnode_getn(const struct jnode *object, const char *name, size_t len);

static inline const struct jnode *jnode_get(const struct jnode *object, const char *name)
{
    return jnode_getn(object, name, strlen(name));
}

/* True for the same value. Numbers are compared exactly, and members in any order. */
bool jnode_equal(const struct jnode *a, const struct jnode *b);
/* Append a value without white space. Numbers keep their digits. */
void jnode_put(struct buffer *out, const struct jnode *node);

/* ---- for json_text.c */

/* Read the escape that begins with the backslash at `at`. A surrogate pair is one escape.
 * @param point  out: its character, which may be half a surrogate pair
 * @return its number of bytes; 0 if it is invalid */
size_t jtree_escape_read(const uint8_t *at, size_t left, uint32_t *point);
/* Write a character as up to 4 bytes of UTF-8. @return their number */
size_t jtree_utf8_write(uint8_t *out, uint32_t point);

static inline bool jtree_is_surrogate(uint32_t point)
{
    return point >= 0xd800 && point <= 0xdfff;
}

#endif /* STREAMIT_LIB_SERDE_JTREE_H */
