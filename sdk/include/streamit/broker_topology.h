/* streamit/broker_topology.h -- the call `metadata` of "streamit.broker": the nodes, and where the
 * partitions are. The general rules for calls are in broker.h.
 *
 * One call reads one version of the cluster state, and allocates no answer. It shows the state to
 * the caller's functions, one after the other:
 *
 *     begin -> topic -> partition, partition ... -> topic -> ... -> done
 *
 * `begin` gets the size of the answer, and may refuse it. So a transport can reserve memory first.
 *
 * Threads. A small call ends before it returns. A large one runs on the executor, where clients
 * take turns, and `done` is a part of its last turn. It ends early if request->cancelled is set.
 *
 * Permissions. Every client may see the nodes. A topic needs DESCRIBE. Without it, the topic is
 * left out of a list of all topics; if it was named, it has the status PERMISSION_DENIED.
 */
#ifndef STREAMIT_BROKER_TOPOLOGY_H
#define STREAMIT_BROKER_TOPOLOGY_H

#include "streamit/plugin.h"
#include "streamit/request.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_TOPOLOGY_ALL    0x1u /* all topics, in no particular order, instead of the given ones */
#define STI_TOPOLOGY_CREATE 0x2u /* create missing topics, if broker.auto_create_topics is set */
/* For an operator: the call needs DESCRIBE of the cluster, and no permission on topics. */
#define STI_TOPOLOGY_OPERATOR 0x4u
/* With STI_TOPOLOGY_OPERATOR: report the disks of this node, and the replicas on them. */
#define STI_TOPOLOGY_STORAGE 0x8u
/* Also list fenced nodes. They do not count as "among the nodes" below. */
#define STI_TOPOLOGY_FENCED 0x10u
/* Since 0.23. Show the state even if it is STI_METADATA_STALE. */
#define STI_TOPOLOGY_ANY_FRESHNESS 0x20u
/* Since 0.23. For a client that keeps asking a node without contact to a controller: `leader` may
 * be a replica that could have taken over. The client then learns the current state there. */
#define STI_TOPOLOGY_GUESS 0x40u
/* Since 0.23. The nodes are the voters, also those without partitions. If none of them is known to
 * have the listener, this node takes their place. */
#define STI_TOPOLOGY_VOTERS 0x80u

/* How far clients can rely on the cluster state of a node. */
enum sti_freshness {
    STI_METADATA_CURRENT = 0,
    STI_METADATA_LAST_KNOWN = 1, /* the cluster may have no quorum, and then no newer state */
    STI_METADATA_STALE = 2       /* another node probably serves clients better */
};

/* A node that clients can use: it is not fenced, takes partitions, and has a listener with the name
 * of the requesting one. */
struct sti_topology_node {
    uint32_t struct_size;
    int32_t node_id;
    const char *host; /* as from find_node; "" for this node if the transport knows the address */
    const char *rack; /* "": none */
    int32_t port;
    uint32_t fenced; /* 1 or 0; 1 only with STI_TOPOLOGY_FENCED */
};

/* A storage instance of this node. */
struct sti_topology_disk {
    uint32_t struct_size;
    uint32_t reserved;
    const char *name;
    int64_t total_bytes, free_bytes; /* -1: not known */
};

struct sti_topology_cluster {
    uint32_t struct_size;
    /* One of `nodes`: the controller if it is among them. Every node accepts changes. */
    int32_t controller;
    const char *cluster_id;
    const struct sti_topology_node *const *nodes;
    const struct sti_topology_disk *const *disks;
    uint32_t node_count, disk_count;
    uint64_t topic_count, partition_count; /* the most that the call will show */
    uint32_t operations; /* the permitted ones of cluster_operations; none without DESCRIBE */
    uint32_t freshness;  /* since 0.23: enum sti_freshness */
};

struct sti_topology_topic {
    uint32_t struct_size;
    /* STI_OK, UNKNOWN_TOPIC, INVALID_ARGUMENT (no topic can have this name), PERMISSION_DENIED,
     * THROTTLED (audit log), UNAVAILABLE (it is being created, or a newer state may have it), or a
     * status of create_topic. */
    int32_t status;
    const char *name;     /* with an error, the caller's pointer; NULL if it gave an id */
    uint8_t topic_id[16]; /* with an error, the caller's id; zero if it gave a name */
    uint32_t partition_count;
    uint32_t operations; /* the permitted ones of topic_operations; none without DESCRIBE */
    bool is_internal;    /* since 0.26: it belongs to the node, or a plugin has claimed it */
};

/* In the sets of replicas, bit i stands for replicas[i]. */
struct sti_topology_partition {
    uint32_t struct_size;
    int32_t partition;
    int32_t leader; /* -1: none, or it is not among the nodes */
    int32_t leader_epoch;
    const int32_t *replicas; /* at most 32 node ids; the first is the preferred leader */
    uint32_t replica_count;
    uint32_t in_sync;
    uint32_t offline;          /* replicas that are not among the nodes */
    uint32_t adding, removing; /* by a reassignment */
    bool moving;               /* a reassignment is in progress */
    /* The replica on this node, with STI_TOPOLOGY_STORAGE. */
    int32_t disk; /* index into `disks`; -1: there is no replica that can be read */
    uint32_t reserved;
    uint64_t bytes;
    /* Former in-sync replicas that have all acknowledged records, and that may have lost some. */
    uint32_t eligible, doubtful;
};

/* The caller keeps the struct valid until `done`. What its functions get is borrowed until they
 * return. They must not block. */
struct sti_topology {
    uint32_t struct_size;
    uint32_t flags; /* STI_TOPOLOGY_* */
    const struct sti_request *request;
    /* `count` names, or, if `names` is NULL, ids of 16 bytes. A repeated one is shown once. */
    const char *const *names;
    const uint8_t *const *ids;
    uint32_t count;
    /* The operations to check, as bits 1 << enum sti_operation. These checks are not audited. */
    uint32_t cluster_operations, topic_operations;
    int32_t status; /* result */
    /* Return false to end the call with RESOURCE_EXHAUSTED. It then counts for no quota. */
    bool (*begin)(struct sti_topology *call, const struct sti_topology_cluster *cluster);
    void (*topic)(struct sti_topology *call, const struct sti_topology_topic *topic);
    void (*partition)(struct sti_topology *call, const struct sti_topology_partition *partition);
    void (*done)(struct sti_topology *call);
    void *user; /* for the caller */
    struct sti_err err;
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_TOPOLOGY_H */
