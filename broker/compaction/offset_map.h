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

struct keys_slot;

struct keys {
    struct keys_slot *slots;
    uint64_t room, count;
    uint64_t secret[2];
    int64_t base; /* offsets are kept as their distance from it */
};

/* @param bytes  of memory  @param base  no offset is smaller @return false: no memory */
bool keys_init(struct keys *keys, size_t bytes, int64_t base, const uint64_t secret[2]);
void keys_fini(struct keys *keys);
/* Offsets of one key come in ascending order. @return false: there is no room for another key, or
 * the offset is too far from the base */
bool keys_put(struct keys *keys, const void *key, size_t len, int64_t offset);
/* @return the last offset of the key, -1: there is none */
int64_t keys_last(const struct keys *keys, const void *key, size_t len);

#endif /* STREAMIT_BROKER_COMPACTION_OFFSET_MAP_H */
