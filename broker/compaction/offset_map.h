/* offset_map.h -- maps each key to its last offset, for one compaction run.
 *
 * The map stores 128-bit hashes instead of keys, so all slots have the same size. A collision would
 * lose one of the two keys. Among 2^40 keys its probability is below 2^-48, and clients cannot
 * provoke one, because each run has its own secret.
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
    int64_t base; /* slots store offsets relative to this one */
};

/* Allocate a map of `bytes` for offsets from `base` on. @return false if memory has run out */
bool offset_map_init(struct offset_map *map, size_t bytes, int64_t base, const uint64_t secret[2]);
/* Return the number of keys that a map of `bytes` can hold. */
uint64_t offset_map_keys_max(size_t bytes);
/* Return the size of a map that holds `keys` keys and stays fast. */
uint64_t offset_map_bytes_for(uint64_t keys);
/* Free the memory of the map. */
void offset_map_fini(struct offset_map *map);
/* Set the last offset of a key. The offsets of a key must ascend.
 * @return false if the map is full, or if the offset is too far from the base */
bool offset_map_put(struct offset_map *map, const void *key, size_t len, int64_t offset);
/* Return the last offset of a key, or -1 if the key is not in the map. A zeroed map is empty. */
int64_t offset_map_get(const struct offset_map *map, const void *key, size_t len);

#endif /* STREAMIT_BROKER_COMPACTION_OFFSET_MAP_H */
