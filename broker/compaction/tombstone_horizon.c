/* tombstone_horizon.c -- finds the offset up to which all replicas of a partition are compacted.
 *
 * Below that offset no replica has an older record for the key of a tombstone. So the tombstone can
 * be removed, and neither replication nor a refetch can bring the key back.
 *
 * A response counts only if it has the same partition epoch as this node. Otherwise a new replica
 * may have copied old records from an uncompacted one. If a response is missing, the horizon is 0
 * and all tombstones stay until the next run.
 */
#include "broker/compaction/compaction.h"

enum { TIMEOUT_MS = 5000 };

static void request_end(struct broker_horizon *horizon)
{
    if (atomic_fetch_sub(&horizon->pending, 1) == 1) {
        horizon->done(horizon);
    }
}

static void on_ends(struct broker_ends_query *query, const struct broker_replica_end *ends)
{
    struct broker_horizon *horizon =
        STI_CONTAINER_OF(query, struct broker_horizon_request, query)->horizon;
    bool counts = ends != NULL && ends->known && ends->partition_epoch == horizon->partition_epoch;

    int64_t end = counts ? ends->compacted_end : 0, lowest = atomic_load(&horizon->end);
    while (end < lowest && !atomic_compare_exchange_weak(&horizon->end, &lowest, end)) {
    }
    request_end(horizon);
}

void broker_horizon_query(struct broker_partition *part, struct broker_horizon *horizon)
{
    const struct broker_replica_id id = {.topic_id = part->topic_id, .partition = part->index};
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);

    atomic_store(&horizon->end, INT64_MAX);
    atomic_store(&horizon->pending, 1);
    horizon->partition_epoch = snapshot.partition_epoch;

    for (uint32_t i = 0; i < snapshot.replica_count; i++) {
        struct broker_horizon_request *request = &horizon->requests[i];
        if (snapshot.replicas[i] != part->broker->host->node->node_id) {
            /* There are only as many calls as runs, so they may be urgent. */
            request->query = (struct broker_ends_query){.node = snapshot.replicas[i],
                                                        .timeout_ms = TIMEOUT_MS,
                                                        .count = 1,
                                                        .urgent = true,
                                                        .done = on_ends};
            request->horizon = horizon;
            atomic_fetch_add(&horizon->pending, 1);
            broker_replica_ends_query(part->broker, &request->query, &id);
        }
    }

    request_end(horizon);
}
