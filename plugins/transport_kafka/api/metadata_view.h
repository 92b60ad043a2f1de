/* metadata_view.h -- a copy of the nodes and partitions in the arena of a request, for the handlers
 * that describe the cluster.
 *
 * The client is charged for the copy and for the response before either is made. If that exceeds
 * its limit, the request waits.
 */
#ifndef STREAMIT_KAFKA_METADATA_VIEW_H
#define STREAMIT_KAFKA_METADATA_VIEW_H

#include "../request.h"

struct kafka_snapshot_partition {
    struct sti_topology_partition info;
    bool selected; /* for the handler */
};

struct kafka_snapshot_topic {
    struct sti_topology_topic info;
    struct kafka_snapshot_partition *partitions; /* info.partition_count, by their index */
};

struct kafka_snapshot {
    struct sti_topology call; /* the handler sets the flags, the topics and the operations */
    bool sorted;              /* set it to get named topics in the order of their names */
    bool accepts_last_known;  /* set it if a state that is not current is no error */
    struct kafka_request *request;

    /* Results. The nodes have their final addresses, and a rack that is not set is NULL. */
    const char *cluster_id;
    int32_t controller;
    uint32_t cluster_operations;
    uint32_t freshness; /* enum sti_freshness */
    struct sti_topology_node *nodes;
    struct sti_topology_disk *disks;
    struct kafka_snapshot_topic *topics;
    uint32_t node_count, disk_count, topic_count;

    /* The rest is private. */
    void (*respond)(struct kafka_snapshot *snapshot);
    struct net_arena_mark mark;
    uint64_t needed, reserved;
    bool failed; /* memory has run out */
};

/* Allocate a snapshot as request->state.
 * @return NULL if memory has run out; the handler has ended */
struct kafka_snapshot *kafka_snapshot_new(struct kafka_request *request);

/* Fill the snapshot in. `respond` runs on any thread, and must end the step. call.status is then
 * STI_OK, or STI_E_PERMISSION_DENIED with STI_TOPOLOGY_OPERATOR. After other errors the connection
 * closes instead, so that the client asks another node. */
void kafka_snapshot_take(struct kafka_snapshot *snapshot,
                         void (*respond)(struct kafka_snapshot *snapshot));

/* True if clients should ask another node for leaders and coordinators; `err` then says why. */
bool kafka_metadata_is_stale(struct kafka_request *request, struct sti_err *err);

/* Count a request that makes no call of its own for the quota requests_per_s.
 * @return false if the broker would refuse a call now */
bool kafka_take_request_quota(struct kafka_request *request);

/* Set `selected` of some partitions; unknown ones are ignored. Only with STI_TOPOLOGY_ALL, where
 * the topics are sorted by name. */
void kafka_snapshot_select(struct kafka_snapshot *snapshot, const char *topic,
                           const int32_t *partitions, uint32_t count);

/* List the node ids of a set of replicas. @return false if memory has run out */
bool kafka_snapshot_nodes(struct kafka_request *request,
                          const struct sti_topology_partition *partition, uint32_t set,
                          int32_t **ids, uint32_t *count);

#endif /* STREAMIT_KAFKA_METADATA_VIEW_H */
