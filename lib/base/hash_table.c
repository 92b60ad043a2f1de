/* hash_table.c -- see hash_table.h. */
#include "lib/base/hash_table.h"

#include <stdlib.h>

enum { BUCKETS_MIN = 16 };

/* Return the link to `node` in the bucket of a hash. With NULL, that is the end of the chain. */
static struct hash_node **link_to(struct hash_table *table, uint64_t hash,
                                  const struct hash_node *node)
{
    struct hash_node **at = &table->buckets[hash & (table->bucket_count - 1)];
    while (*at != node) {
        at = &(*at)->next;
    }
    return at;
}

static void append(struct hash_table *table, struct hash_node *node)
{
    node->next = NULL;
    *link_to(table, node->hash, NULL) = node;
    table->count++;
}

static void grow(struct hash_table *table)
{
    uint32_t count = table->bucket_count == 0 ? BUCKETS_MIN : table->bucket_count * 2;
    struct hash_table grown = {(struct hash_node **)calloc(count, sizeof(void *)), count, 0};
    if (grown.buckets == NULL) {
        return;
    }

    for (struct hash_node *node = hash_table_next(table, NULL), *next; node != NULL; node = next) {
        next = hash_table_next(table, node);
        append(&grown, node);
    }

    free((void *)table->buckets);
    *table = grown;
}

struct hash_node *hash_table_next(const struct hash_table *table, const struct hash_node *node)
{
    struct hash_node *next = node == NULL ? NULL : node->next;
    uint64_t bucket = node == NULL ? 0 : (node->hash & (table->bucket_count - 1)) + 1;
    while (next == NULL && bucket < table->bucket_count) {
        next = table->buckets[bucket++];
    }
    return next;
}

bool hash_table_add(struct hash_table *table, struct hash_node *node, uint64_t hash)
{
    if (table->count >= table->bucket_count) {
        grow(table);
    }
    if (table->bucket_count == 0) {
        return false;
    }

    node->hash = hash;
    append(table, node);
    return true;
}

void hash_table_remove(struct hash_table *table, const struct hash_node *node)
{
    *link_to(table, node->hash, node) = node->next;
    table->count--;
}

void hash_table_fini(struct hash_table *table)
{
    free((void *)table->buckets);
    *table = (struct hash_table){.buckets = NULL};
}
