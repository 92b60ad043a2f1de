/* offset_map.h -- the last offset of each key, for one run of the compaction.
 *
 * Keys are kept as hashes of 128 bits, so a slot has the same size for every key. Two keys with one
 * hash would be taken for the same, and one of them lost. Among 2^40 keys the chance of that is
 * below 2^-48, and clients cannot search for such keys, because each run has its own secret.
 *
 * Memory is taken once, and touched where there are keys.
 */
#ifndef STREAMIT_BROKER_COMPACTION_OFFSET_MAP_H
#define STREAMIT_BROKER_COMPACTION_OFFSET_MAP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct offset_map_slot;

struct offset_map {
    struct offset_map_slot *slots;
    uint64_t capacity, count;
    uint64_t secret[2];
    int64_t base; /* offsets are kept as their distance from it */
};

/* @param bytes  of memory  @param base  no offset is smaller @return false: no memory */
bool offset_map_init(struct offset_map *map, size_t bytes, int64_t base, const uint64_t secret[2]);
void offset_map_fini(struct offset_map *map);
/* Offsets of one key come in ascending order. @return false: there is no room for another key, or
 * the offset is too far from the base */
bool offset_map_put(struct offset_map *map, const void *key, size_t len, int64_t offset);
/* @return the last offset of the key, -1: there is none */
int64_t offset_map_get(const struct offset_map *map, const void *key, size_t len);

#endif /* STREAMIT_BROKER_COMPACTION_OFFSET_MAP_H */
