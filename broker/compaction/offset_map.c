/* offset_map.c -- a hash table with linear probing. The hash is SipHash-2-4 with 128 bits. */
#include "broker/compaction/offset_map.h"

#include <stdlib.h>
#include <string.h>

/* Above this load, the search for a missing key becomes slow. */
enum { LOAD_MAX_PERMILLE = 800 };

struct __attribute__((packed)) offset_map_slot {
    uint64_t hash[2];
    uint32_t distance; /* offset - base + 1; 0: the slot is free */
};

struct sip {
    uint64_t v[4];
};

static inline uint64_t rotate(uint64_t x, int bits)
{
    return x << bits | x >> (64 - bits);
}

static inline void sip_round(struct sip *s)
{
    uint64_t *v = s->v;
    v[0] += v[1];
    v[2] += v[3];
    v[1] = rotate(v[1], 13) ^ v[0];
    v[3] = rotate(v[3], 16) ^ v[2];
    v[0] = rotate(v[0], 32);
    v[2] += v[1];
    v[0] += v[3];
    v[1] = rotate(v[1], 17) ^ v[2];
    v[3] = rotate(v[3], 21) ^ v[0];
    v[2] = rotate(v[2], 32);
}

static inline void sip_word(struct sip *s, uint64_t word)
{
    s->v[3] ^= word;
    sip_round(s);
    sip_round(s);
    s->v[0] ^= word;
}

static inline uint64_t sip_end(struct sip *s)
{
    for (int i = 0; i < 4; i++) {
        sip_round(s);
    }
    return s->v[0] ^ s->v[1] ^ s->v[2] ^ s->v[3];
}

static void hash_key(const uint64_t secret[2], const void *key, size_t len, uint64_t out[2])
{
    struct sip s = {
        {secret[0] ^ UINT64_C(0x736f6d6570736575), secret[1] ^ UINT64_C(0x646f72616e646f83),
         secret[0] ^ UINT64_C(0x6c7967656e657261), secret[1] ^ UINT64_C(0x7465646279746573)}};
    const uint8_t *at = key;
    uint64_t word = 0;
    for (size_t left = len; left >= sizeof word; left -= sizeof word, at += sizeof word) {
        memcpy(&word, at, sizeof word);
        sip_word(&s, word);
    }
    word = 0;
    memcpy(&word, at, len % sizeof word);
    sip_word(&s, word | (uint64_t)len << 56);
    s.v[2] ^= 0xee;
    out[0] = sip_end(&s);
    s.v[1] ^= 0xdd;
    out[1] = sip_end(&s);
}

bool offset_map_init(struct offset_map *map, size_t bytes, int64_t base, const uint64_t secret[2])
{
    *map = (struct offset_map){
        .capacity = bytes / sizeof *map->slots, .base = base, .secret = {secret[0], secret[1]}};
    map->slots = calloc(map->capacity, sizeof *map->slots);
    return map->slots != NULL;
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
    hash_key(map->secret, key, len, hash);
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
    uint64_t hash[2];
    hash_key(map->secret, key, len, hash);
    const struct offset_map_slot *slot = find(map, hash);
    return slot->distance == 0 ? -1 : map->base + slot->distance - 1;
}
