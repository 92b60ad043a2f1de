/* hash_table.h -- an intrusive hash table with chains, which doubles when it is full.
 *
 * An object joins a table through a struct hash_node member. The caller computes the hashes and
 * compares the keys. If a client chooses the keys, the hash must have a secret (siphash.h).
 *
 * The order of the objects depends only on their hashes and on the order of the calls. A table
 * that is all zero is empty. It never shrinks, and it takes no lock.
 */
#ifndef STREAMIT_LIB_BASE_HASH_TABLE_H
#define STREAMIT_LIB_BASE_HASH_TABLE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct hash_node {
    struct hash_node *next;
    uint64_t hash;
};

struct hash_table {
    struct hash_node **buckets;
    uint32_t bucket_count; /* a power of two, or 0 */
    uint32_t count;
};

#define HASH_OBJECT(node, type, member) ((type *)hash_object((node), offsetof(type, member)))

/* Visit the objects in the bucket of a hash, the oldest first, as `type *var`. The hashes below
 * bucket_count give each bucket once. The body must not change the table. */
#define HASH_FOR_BUCKET(var, table, hash, type, member)                                            \
    for (type *var = HASH_OBJECT(hash_table_bucket(table, hash), type, member); var != NULL;       \
         var = HASH_OBJECT(var->member.next, type, member))

/* Visit all objects. The body may remove or free the object that it visits, and add none. */
#define HASH_FOR_EACH(var, table, type, member)                                                    \
    for (type *var = HASH_OBJECT(hash_table_next(table, NULL), type, member), *var##_next;         \
         var != NULL &&                                                                            \
         (var##_next = HASH_OBJECT(hash_table_next(table, &var->member), type, member), true);     \
         var = var##_next)

static inline void *hash_object(struct hash_node *node, size_t offset)
{
    return node == NULL ? NULL : (char *)node - offset;
}

/* The first node in the bucket of a hash, or NULL. */
static inline struct hash_node *hash_table_bucket(const struct hash_table *table, uint64_t hash)
{
    return table->count == 0 ? NULL : table->buckets[hash & (table->bucket_count - 1)];
}

/* The node after `node`, or the first one if `node` is NULL. @return NULL at the end */
struct hash_node *hash_table_next(const struct hash_table *table, const struct hash_node *node);
/* Add a node. If the table cannot grow, its chains get longer.
 * @return false if there is no memory for its first buckets */
bool hash_table_add(struct hash_table *table, struct hash_node *node, uint64_t hash);
/* Remove a node, which must be in the table. */
void hash_table_remove(struct hash_table *table, const struct hash_node *node);
/* Free the buckets and make the table empty. It does not touch the objects. */
void hash_table_fini(struct hash_table *table);

#endif /* STREAMIT_LIB_BASE_HASH_TABLE_H */
