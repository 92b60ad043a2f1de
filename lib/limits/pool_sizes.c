/* pool_sizes.c -- the table of the memory pools. */
#include "lib/limits/pool_sizes.h"

#include "streamit/metrics.h"
#include "streamit/minmax.h"
#include "streamit/record_batch.h"
#include "streamit/transport.h"

enum { SHARE_PERCENT_DEFAULT = 50 };

/* Requests in flight are also in POOL_REQUESTS. The other rows add up to at most 100. The
 * allocator, cached buffers and what may exceed a total use the reserves of the pools, which large
 * clients cannot fill, and the memory beyond node.memory_bytes_max. */
const struct pool_size pool_sizes[MEMORY_POOLS] = {
    [POOL_REQUESTS] = {"plugins.*.memory_bytes_max", "requests and responses", 32, 1024,
                       STI_TRANSPORT_ID},
    [POOL_INFLIGHT] = {"broker.inflight_bytes_max",
                       "produce requests in flight, which also count as requests", 16, 64, NULL},
    [POOL_FORWARDED] = {"plugins.transport_grpc.forwarded_bytes_max",
                        "requests that are forwarded to other nodes", 4, 128, STI_TRANSPORT_ID},
    [POOL_FETCH_SESSIONS] = {"plugins.transport_kafka.fetch_session_bytes_max", "fetch sessions", 4,
                             256, STI_TRANSPORT_ID},
    [POOL_FETCH_COPIES] = {"broker.fetch_copy_bytes_max", "batches that fetches have copied", 10,
                           1024, NULL},
    [POOL_GROUPS] = {"broker.group_bytes_max", "members of groups", 4, 128, NULL},
    [POOL_GROUP_QUERIES] = {"broker.group_query_bytes_max", "queries about groups", 2, 32, NULL},
    [POOL_RETAINED] = {"broker.retained_bytes_max", "groups, their offsets, and transactional ids",
                       22, 1024, NULL},
    [POOL_PRODUCERS] = {"broker.producer_state_bytes_max", "idempotent producers", 6, 512, NULL},
    [POOL_TRANSACTIONS] = {"broker.transaction_bytes_max", "open transactions", 2, 512, NULL},
    [POOL_COMPACTION] = {"broker.compaction_memory_bytes", "keys during compaction", 4, 16384,
                         NULL},
    [POOL_REMOTE_CACHE] = {"broker.remote_cache_bytes", "records from the object store", 6, 64,
                           NULL},
    [POOL_HTTP_RESPONSES] = {"plugins.metrics_prom.response_bytes_max", "unread HTTP responses", 2,
                             64, STI_METRICS_ID},
    [POOL_TAIL_CACHE] = {"plugins.storage_mmap.tail_cache_bytes",
                         "the newest batches of partitions", 1, 256, NULL},
};

/* The facts of the node; all zero if the host has none. */
static const struct sti_node *node_of(const struct sti_host *host)
{
    static const struct sti_node none;
    return host != NULL && host->node != NULL ? host->node : &none;
}

uint64_t pool_total(const struct sti_host *host, enum memory_pool pool, int64_t configured)
{
    const struct pool_size *size = &pool_sizes[pool];
    if (configured >= 0) {
        return (uint64_t)configured;
    }

    uint64_t fixed = (uint64_t)size->fixed_mib << 20;
    uint64_t bytes = node_of(host)->memory_bytes_max * size->percent / 100;
    if (bytes == 0) {
        return fixed;
    }

    if (size->divided_by != NULL && STI_HAS(host, provider_count)) {
        uint32_t count = host->provider_count(host->ctx, size->divided_by);
        bytes /= MAX(count, 1);
    }

    /* A new coordinator loads all members, and matches their subscriptions, before it serves. */
    return pool == POOL_GROUPS ? MIN(bytes, fixed) : bytes;
}

uint64_t pool_client_limit(const struct sti_host *host, uint64_t total)
{
    uint64_t percent = node_of(host)->client_share_percent;
    percent = percent != 0 ? percent : SHARE_PERCENT_DEFAULT;
    return total / 100 * percent + (total % 100 * percent + 99) / 100; /* cannot overflow */
}

size_t pool_decompressed_max(const struct sti_host *host, uint32_t percent)
{
    uint64_t bytes = node_of(host)->memory_bytes_max * percent / 100;
    if (bytes == 0 || bytes > STI_BATCH_INFLATED_MAX) {
        return STI_BATCH_INFLATED_MAX;
    }
    return (size_t)MAX(bytes, STI_BATCH_SMALL_MAX);
}

uint32_t pool_decompressions_max(const struct sti_host *host)
{
    /* A client can use the queues for produce, validators, searches and decoding together. One task
     * in each takes about this much, with the windows of zstd and a parsed JSON value. */
    enum { TASKS_BYTES = 128 << 20 };

    uint64_t memory = node_of(host)->memory_bytes_max;
    if (memory == 0) {
        return UINT32_MAX;
    }
    return (uint32_t)MAX(memory / TASKS_BYTES, 1);
}
