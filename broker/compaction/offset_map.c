/* offset_map.c -- a hash table with linear probing. The hash is SipHash-2-4 with 128 bits. */
#include "broker/compaction/offset_map.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/siphash.h"
#include "streamit/minmax.h"

/* Above this load, the search for a missing key becomes slow. */
enum { LOAD_MAX_PERMILLE = 800 };

struct __attribute__((packed)) offset_map_slot {
    uint64_t hash[2];
    uint32_t distance; /* offset - base + 1; 0: the slot is free */
};

bool offset_map_init(struct offset_map *map, size_t bytes, int64_t base, const uint64_t secret[2])
{
    *map = (struct offset_map){
        .capacity = bytes / sizeof *map->slots, .base = base, .secret = {secret[0], secret[1]}};
    map->slots = calloc(map->capacity, sizeof *map->slots);
    return map->slots != NULL;
}

uint64_t offset_map_keys_max(size_t bytes)
{
    return bytes / sizeof(struct offset_map_slot) * LOAD_MAX_PERMILLE / 1000;
}

uint64_t offset_map_bytes_for(uint64_t keys)
{
    /* A map covers at most UINT32_MAX offsets. Half of the slots stay free. */
    return (MIN(keys, UINT32_MAX) + 1) * 2 * sizeof(struct offset_map_slot);
}

void offset_map_fini(struct offset_map *map)
{
    free(map->slots);
    map->slots = NULL;
}

/* The slot of a key, or the free slot in which to insert it. */
static struct offset_map_slot *find(const struct offset_map *map, const uint64_t hash[2])
{
    uint64_t i = (uint64_t)((unsigned __int128)hash[0] * map->capacity >> 64);
    struct offset_map_slot *slot = &map->slots[i];
    while (slot->distance != 0 && (slot->hash[0] != hash[0] || slot->hash[1] != hash[1])) {
        i = i + 1 < map->capacity ? i + 1 : 0;
        slot = &map->slots[i];
    }
    return slot;
}

bool offset_map_put(struct offset_map *map, const void *key, size_t len, int64_t offset)
{
    uint64_t hash[2];

    siphash128(map->secret, key, len, hash);
    struct offset_map_slot *slot = find(map, hash);
    bool fresh = slot->distance == 0;
    if (offset - map->base >= UINT32_MAX ||
        (fresh && map->count >= map->capacity * LOAD_MAX_PERMILLE / 1000)) {
        return false;
    }

    map->count += fresh;
    slot->hash[0] = hash[0];
    slot->hash[1] = hash[1];
    slot->distance = (uint32_t)(offset - map->base) + 1;
    return true;
}

int64_t offset_map_get(const struct offset_map *map, const void *key, size_t len)
{
    if (map->count == 0) {
        return -1;
    }

    uint64_t hash[2];
    siphash128(map->secret, key, len, hash);
    const struct offset_map_slot *slot = find(map, hash);
    return slot->distance == 0 ? -1 : map->base + slot->distance - 1;
}
