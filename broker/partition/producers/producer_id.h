/* producer_id.h -- the layout of producer IDs (decision 0071).
 *
 * The cluster counts serial numbers (cluster/producer_ids.c). An ID is one of these:
 *
 *     0 to 2^51 - 1      the serial number itself, while the cluster has no key
 *     2^51 to 2^52 - 1   for an anonymous client: 2^51 + 50 scrambled bits of the serial number
 *     2^52 to 2^62 - 1   for a transactional id: 2^52 + 16 x one of the above + the partition
 *                        of its coordinator
 *     2^62 to 2^63 - 1   for a principal: 2^62 + 22 bits of its keyed hash + 40 scrambled bits
 *
 * The bits above the lowest 40 of the last kind are the *tag*. All IDs of a principal have the same
 * tag, so a follower can tell the owners of batches apart without knowing their names. The other
 * IDs have no owner, and their tag is 0.
 */
#ifndef STREAMIT_BROKER_PARTITION_PRODUCERS_PRODUCER_ID_H
#define STREAMIT_BROKER_PARTITION_PRODUCERS_PRODUCER_ID_H

#include <stdbool.h>
#include <stdint.h>

enum { PRODUCER_ID_OWNED_BIT = 62, PRODUCER_ID_TAG_SHIFT = 40 };

enum { PRODUCER_ID_TRANSACTIONAL_BIT = 52, PRODUCER_ID_COORDINATORS = 16 };

static inline bool producer_id_is_transactional(int64_t id)
{
    return id >= INT64_C(1) << PRODUCER_ID_TRANSACTIONAL_BIT && id < INT64_C(1)
                                                                         << PRODUCER_ID_OWNED_BIT;
}

/* Make a transactional ID from a new one without an owner. */
static inline int64_t producer_id_transactional(int64_t id, int32_t coordinator)
{
    return (INT64_C(1) << PRODUCER_ID_TRANSACTIONAL_BIT) + id * PRODUCER_ID_COORDINATORS +
           coordinator;
}

/* Return the tag of an ID, or 0 if it has no owner. */
static inline uint32_t producer_id_tag(int64_t id)
{
    return id < INT64_C(1) << PRODUCER_ID_OWNED_BIT ? 0 : (uint32_t)(id >> PRODUCER_ID_TAG_SHIFT);
}

/* Return the tag of a principal's IDs; 0 if it is anonymous, empty or NULL. */
uint32_t producer_id_tag_of(const uint64_t key[2], const char *principal);

/* Make an ID. With the same key and tag, two serial numbers give different IDs, unless they differ
 * by a multiple of 2^40. */
int64_t producer_id_make(const uint64_t key[2], uint32_t tag, int64_t serial);

#endif /* STREAMIT_BROKER_PARTITION_PRODUCERS_PRODUCER_ID_H */
