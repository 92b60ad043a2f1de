/* pool_sizes.h -- derives the sizes of pools from node.memory_bytes_max and
 * node.client_share_percent. Any thread may call these functions.
 *
 * A host that does not state these values, as in a simulation, gives each pool a fixed size.
 */
#ifndef STREAMIT_LIB_LIMITS_POOL_SIZES_H
#define STREAMIT_LIB_LIMITS_POOL_SIZES_H

#include "streamit/plugin.h"

/* The end of the help text of an option that sets the total of a memory pool. */
#define POOL_DEFAULT_HELP " -1: a part of node.memory_bytes_max."

enum memory_pool {
    POOL_REQUESTS,
    POOL_INFLIGHT,
    POOL_FORWARDED,
    POOL_FETCH_SESSIONS,
    POOL_FETCH_COPIES,
    POOL_GROUPS,
    POOL_GROUP_QUERIES,
    POOL_RETAINED,
    POOL_PRODUCERS,
    POOL_TRANSACTIONS,
    POOL_COMPACTION,
    POOL_REMOTE_CACHE,
    POOL_HTTP_RESPONSES,
    POOL_TAIL_CACHE,
    MEMORY_POOLS
};

struct pool_size {
    const char *option, *what;
    uint32_t percent;       /* of node.memory_bytes_max */
    uint32_t fixed_mib;     /* if the host states no memory; also the ceiling of POOL_GROUPS */
    const char *divided_by; /* NULL, or the interface whose instances get equal parts */
};

extern const struct pool_size pool_sizes[MEMORY_POOLS];

/* The total of a memory pool of the calling instance, in bytes.
 * @param configured  the value of the pool's option; it is the result unless it is negative */
uint64_t pool_total(const struct sti_host *host, enum memory_pool pool, int64_t configured);

/* The limit per client in a pool of any unit. It is 0 (no limit) only if `total` is. */
uint64_t pool_client_limit(const struct sti_host *host, uint64_t total);

/* The most bytes to which a batch may decompress, if it can take `percent` of
 * node.memory_bytes_max.
 * @return STI_BATCH_SMALL_MAX to STI_BATCH_INFLATED_MAX */
size_t pool_decompressed_max(const struct sti_host *host, uint32_t percent);

/* How many tasks of one client and one fair queue the memory allows to decompress at once; at
 * least 1. */
uint32_t pool_decompressions_max(const struct sti_host *host);

#endif /* STREAMIT_LIB_LIMITS_POOL_SIZES_H */
