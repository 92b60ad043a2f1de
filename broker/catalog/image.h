/* image.h -- an image: the state of the cluster after one command of the metadata log.
 *
 * A published image never changes. Each command creates a new image, which shares all unchanged
 * topics with its predecessor. A reader takes a reference (catalog_get), and then needs no lock.
 *
 * Topics are found by name or by ID through two hash tables, whose buckets are called pages. Images
 * also share pages, so a command copies two pages and the tables: a few KB with 10,000 topics.
 *
 * Memory. Topics and pages have no reference counts. Instead, each image holds a reference to its
 * successor, and the successor lists the blocks that it has replaced. Images are therefore freed
 * oldest first, and a replaced block is freed with the last image that contains it.
 *
 * Threads. Only the state machine creates images. Any thread may read and release them.
 */
#ifndef STREAMIT_BROKER_CATALOG_IMAGE_H
#define STREAMIT_BROKER_CATALOG_IMAGE_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

enum {
    CATALOG_REPLICATION_MAX = 32, /* the most replicas of a partition */
    CATALOG_PAGES = 256,
    CATALOG_GROUP_PAGES = 64,
    CATALOG_DELETED_MAX = 1000,
    CATALOG_DELETED_PARTITIONS_MAX = 50000,
    CATALOG_LEVEL_FIRST = 2,          /* the feature level of an empty metadata log */
    CATALOG_RECOVERED_EPOCHS = 100000 /* more than the elections that lost nodes can have held */
};

struct catalog_setting {
    const char *key, *value;
};

/* Why a partition moves. It mirrors the enum in cluster.proto. */
enum catalog_move_reason {
    CATALOG_MOVE_REQUESTED = 0, /* by an operator, or for a removal or a new internal replica */
    CATALOG_MOVE_REPAIR = 1,
    CATALOG_MOVE_RELIEF = 2
};

/* The replicas and the leader of a partition. In the sets of replicas, bit i stands for
 * replicas[i]. elections.c explains the sets. */
struct catalog_partition {
    int32_t leader;       /* node ID; -1: none */
    int32_t leader_epoch; /* grows with each new leader, and when records may have been lost */
    int32_t epoch;        /* the partition epoch: grows with each change of this struct */
    int32_t loss_epoch;   /* the last leader epoch that began with an unclean election; -1: none */
    uint32_t isr;         /* in-sync replicas */
    uint32_t eligible;    /* replicas that left the ISR but have every acknowledged record */
    uint32_t may_lack_records; /* former in-sync or eligible replicas that may have lost records */
    /* During a reassignment, the first `target` replicas stay; the others are removed once these
     * are in sync. 0 if there is no reassignment. */
    uint32_t target;
    uint32_t joining; /* replicas that the current reassignment has added */
    /* Replicas that must still report a sync before the reassignment ends. 0 until the replicas
     * that stay are in sync. */
    uint32_t syncing;
    /* Replicas that may not have synced records that were acknowledged before flush.policy=commit
     * held on all nodes. After a power failure they may lack records. */
    uint32_t unsynced;
    /* In-sync or eligible replicas whose node has crashed and started again. Its data folder may be
     * a snapshot, so they lead only after the controller has compared the logs. */
    uint32_t restarted;
    uint32_t replica_count;
    /* The min.insync.replicas that elections assume. Leaders use catalog_needed_in_sync. */
    uint32_t min_insync;
    enum catalog_move_reason move_reason; /* of the reassignment in progress */
    /* Index of the last command that began, cancelled or completed a requested move; 0: none. */
    uint64_t requested;
    /* The nodes whose replica a move has dropped while it was out of sync, as catalog_node_bit.
     * They may have been away, and still have its files. */
    uint64_t dropped_nodes;
    uint64_t added;          /* index of the command that added the partition */
    const int32_t *replicas; /* node IDs; the first is the preferred leader */
};

/* The remote log of a partition: its records in the object store. All zero until the first commit.
 * The offsets never move back. */
struct catalog_remote {
    uint64_t version;      /* grows with each commit */
    uint64_t nonce;        /* with `version` and `epoch`, it names the manifest */
    int32_t epoch;         /* the leader epoch of the commit */
    int32_t last_epoch;    /* the leader epoch of the record before `end` */
    int64_t start, end;    /* the log start offset of the partition, and the remote end */
    uint64_t bytes;        /* of all objects */
    int64_t time_ms;       /* when the manifest was written */
    int64_t max_timestamp; /* of all objects; -1 without any */
    /* The largest timestamp and the size of the first object, so that retention needs no
     * request. */
    int64_t first_timestamp;
    uint64_t first_bytes;
};

/* An address at which clients reach a node. */
struct catalog_listener {
    const char *name; /* the name of the transport instance */
    const char *host;
    int32_t port;
};

/* The header of an allocation that images share. */
struct catalog_block {
    struct catalog_block *next; /* in catalog_image.replaced */
};

/* A registered node. It is allocated in one block with everything that it points to. */
struct catalog_node {
    struct catalog_block block; /* must be first */
    int32_t id;
    bool fenced;          /* the node is down or unreachable, and leads nothing */
    bool draining;        /* the node leads only partitions that no other replica can */
    bool leaving;         /* the node is removed once its replicas have moved; implies draining */
    bool controller_only; /* the node gets no partitions */
    bool secured;         /* anonymous clients may not alter the cluster through this node */
    bool refuses; /* the node refuses clients: it has no auth plugin, but another node is secured */
    bool syncs;   /* its default flush.policy is commit, and its default storage can sync */
    uint8_t disk_id[16];
    uint64_t incarnation; /* identifies the current process of the node */
    uint64_t changed;     /* index of the last command that registered, fenced or unfenced it */
    uint32_t level;       /* the highest feature level that the node supports */
    uint32_t listener_count;
    const struct catalog_listener *listeners;
    const char *address; /* the address of its peer listener */
    const char *rack, *version;
};

/* Return the listener of a node that has this name, or NULL. */
const struct catalog_listener *catalog_node_listener(const struct catalog_node *node,
                                                     const char *name);

/* True if the node should lead only partitions that no other replica can lead. */
static inline bool catalog_node_avoids_leading(const struct catalog_node *node)
{
    return node->draining || node->refuses;
}

/* The registered nodes, sorted by ID. */
struct catalog_nodes {
    struct catalog_block block; /* must be first */
    uint32_t count;
    const struct catalog_node *nodes[];
};

/* A topic. It is allocated in one block with its partitions, settings and name. */
struct catalog_topic {
    struct catalog_block block; /* must be first */
    int32_t replication;
    int32_t partition_count;
    uint32_t setting_count;
    uint8_t id[16];
    uint64_t altered;     /* index of the last command that altered it, or of its snapshot */
    uint64_t deleted;     /* index of the command that deleted it; 0 if it exists */
    uint64_t image_index; /* index of the image that this copy was made for; not in snapshots */
    const struct catalog_partition *partitions;
    const struct catalog_setting *settings; /* only those that override a default */
    const struct catalog_topic *defaults;   /* the cluster's defaults; NULL if there are none */
    const char *name;
    const char *owner; /* the client whose limits it counts for; "" (NULL in a draft): none */
    /* One for each partition; NULL unless the topic is tiered. */
    const struct catalog_remote *remotes;
    uint32_t remote_generation; /* how often tiering was turned off */
    /* The folders of other remote logs that a restore has taken over; "" (NULL in a draft): none.
     * catalog_folders_next reads the list. */
    const char *adopted_folders;
    const char *sources; /* likewise, those that it reads; the first is the one that was restored */
};

struct catalog_page {
    struct catalog_block block; /* must be first */
    uint64_t index;             /* index of the image that this copy was made for */
    uint32_t count;
    struct {
        uint32_t hash;
        const struct catalog_topic *topic;
    } slots[];
};

/* Groups that have settings (group_config.h), sorted by name. */
struct catalog_group_page {
    struct catalog_block block; /* must be first */
    uint64_t index;             /* index of the image that this copy was made for */
    uint32_t count;
    const struct catalog_group *groups[];
};

/* A list of strings, allocated in one block. */
struct catalog_entries {
    struct catalog_block block; /* must be first */
    uint64_t version;           /* index of the last command that changed the entries */
    uint32_t count;
    const char *entries[];
};

struct catalog_image {
    _Atomic uint32_t refs;
    uint32_t level; /* finalized feature level */
    /* The lowest level that a node has ever registered with; 0 if the cluster may have run an older
     * version. It is not in snapshots, so commands must not depend on it. */
    uint32_t lowest_level;
    uint32_t topic_count;
    uint32_t partition_count; /* sum over all topics */
    uint32_t leaderless;      /* number of partitions without a leader */
    /* The number of leader changes since this process started, and how many of them were unclean.
     * They are not in snapshots. */
    uint64_t elections, losses;
    uint64_t index;              /* index of the last applied command */
    int64_t next_producer_id;    /* all lower IDs were allocated or skipped */
    uint64_t producer_key[2];    /* the secret in producer IDs; zero before level 3 */
    uint64_t term;               /* the highest controller term seen in a command */
    bool recovered;              /* no node has registered since `streamit cluster recover` */
    struct catalog_nodes *nodes; /* NULL if no node has registered */
    /* The cluster's default settings, as a topic without name and partitions. NULL if there are
     * none. */
    const struct catalog_topic *defaults;
    /* The entries of the auth plugin, sorted; NULL if there never were any. */
    const struct catalog_entries *access;
    /* The folders of deleted remote logs that may still have objects; may be NULL. */
    const struct catalog_entries *removals;
    uint64_t store_id; /* names the object that marks the cluster's store; 0 before its first use */
    /* Each topic is in all three. A client may choose names and IDs, so searches use secret hashes.
     * `listed` has an order that is the same on every node. */
    struct catalog_page *by_name[CATALOG_PAGES], *by_id[CATALOG_PAGES], *listed[CATALOG_PAGES];
    /* The last CATALOG_DELETED_MAX deleted topics, oldest first. A node that was down uses them to
     * delete its files. For older deleted topics, see ../topics/orphans.c. Those that are
     * beyond the newest CATALOG_DELETED_PARTITIONS_MAX partitions have only their first
     * partition. */
    struct catalog_page *deleted;
    struct catalog_group_page *groups[CATALOG_GROUP_PAGES];
    uint32_t group_count;
    const struct catalog_image *base; /* the predecessor; not a reference */
    struct catalog_block *replaced;   /* blocks of `base` that this image has replaced */
    struct catalog_image *after; /* the successor, with a reference; NULL if there is none yet */
};

/* The holder of the current image. */
struct catalog {
    pthread_mutex_t mu; /* a leaf lock, held while `image` is referenced or replaced */
    struct catalog_image *image;
};

/* ---- reading -------------------------------------------------------------------------------- */

/* Returns the current image, with a reference. Any thread. */
const struct catalog_image *catalog_get(struct catalog *catalog);
/* Take another reference. Returns `image`. */
static inline const struct catalog_image *catalog_ref(const struct catalog_image *image)
{
    atomic_fetch_add(&((struct catalog_image *)(uintptr_t)image)->refs, 1);
    return image;
}
/* Release a reference. `image` may be NULL. */
void catalog_unref(const struct catalog_image *image);
/* Find a topic by name or by ID. It lives as long as the image. Returns NULL if there is none. */
const struct catalog_topic *catalog_find(const struct catalog_image *image, const char *name);
const struct catalog_topic *catalog_find_id(const struct catalog_image *image,
                                            const uint8_t id[16]);

/* The index of the command that created a topic. */
static inline uint64_t catalog_created_index(const struct catalog_topic *topic)
{
    return topic->partitions[0].added;
}

/* Returns the topic's value of a setting, else the cluster's default, else NULL.
 * @param own  out, may be NULL: whether a value that was found is the topic's own */
const char *catalog_setting(const struct catalog_topic *topic, const char *key, bool *own);

/* Returns NULL if the node is not registered. */
const struct catalog_node *catalog_node(const struct catalog_image *image, int32_t id);
/* True if the node is registered and not fenced. */
bool catalog_node_is_up(const struct catalog_image *image, int32_t id);
/* The index of a node in partition->replicas, or -1 if the node has no replica. */
int catalog_replica_index(const struct catalog_partition *partition, int32_t node);
/* The number of partitions that have a replica on a node. */
uint32_t catalog_replicas_on(const struct catalog_image *image, int32_t node);

struct catalog_cursor {
    uint32_t page, slot;
};
/* Iterate over the topics in no particular order. Start with a zeroed cursor. Returns NULL after
 * the last topic. */
const struct catalog_topic *catalog_next(const struct catalog_image *image,
                                         struct catalog_cursor *at);
/* Like catalog_next, but it may leave out topics that were created up to the metadata index
 * `since`. The cursor stays valid in later images: it may then repeat a topic, and misses only new
 * ones. */
const struct catalog_topic *catalog_next_since(const struct catalog_image *image, uint64_t since,
                                               struct catalog_cursor *at);
/* Call `changed` for each topic that differs between two images, deleted topics first. A topic
 * whose ID was used again counts as deleted, and its successor as new.
 * @param before   NULL stands for an empty image
 * @param changed  gets `before` NULL for a new topic, and `after` NULL for a deleted topic */
void catalog_diff(const struct catalog_image *before, const struct catalog_image *after,
                  void (*changed)(void *ctx, const struct catalog_topic *before,
                                  const struct catalog_topic *after),
                  void *ctx);

/* The bit of a node in catalog_partition.dropped_nodes. Nodes may share one. */
static inline uint64_t catalog_node_bit(int32_t node)
{
    return UINT64_C(1) << ((uint32_t)node % 64);
}
/* The set of the first `count` replicas. */
static inline uint32_t catalog_replica_mask(uint32_t count)
{
    return (uint32_t)((UINT64_C(1) << count) - 1u);
}
/* The number of replicas that a partition has once its reassignment, if any, is complete. */
static inline uint32_t catalog_final_replica_count(const struct catalog_partition *p)
{
    return p->target > 0 ? p->target : p->replica_count;
}
/* True if a replica is out of sync. Replicas that a reassignment is adding do not count. */
static inline bool catalog_under_replicated(const struct catalog_partition *p)
{
    return (catalog_replica_mask(p->replica_count) & ~p->joining & ~p->isr) != 0;
}

/* The number of in-sync replicas that a leader needs to acknowledge records. As in Kafka, the only
 * replica of a partition is enough. That is safe, because no other replica can be elected. A
 * replica that a move is still adding can be, so it counts. */
static inline uint32_t catalog_needed_in_sync(const struct catalog_partition *p)
{
    return p->replica_count == 1 ? 1 : p->min_insync;
}
/* Convert a list of nodes to an ISR, as a set of replicas.
 * @return 0 if the list lacks the leader, repeats a node, or has a node that is not a replica */
uint32_t catalog_isr_bits(const int32_t *replicas, uint32_t replica_count, int32_t leader,
                          const int32_t *nodes, size_t count);

/* ---- building, by the state machine only ---------------------------------------------------- */

/* Create the successor of `from`, to be changed and published. With NULL, create an empty image.
 * The result is never NULL. */
struct catalog_image *catalog_image_copy(const struct catalog_image *from, uint64_t index);
/* Replace a topic with a deep copy of `value`. `old` NULL adds a topic; `value` NULL removes
 * one. */
void catalog_image_put(struct catalog_image *image, const struct catalog_topic *old,
                       const struct catalog_topic *value);
/* Change a partition in place. The topic must have been copied for this image, so that no reader
 * has seen it. `value` must have the same list of replicas. */
void catalog_image_set(struct catalog_image *image, const struct catalog_topic *topic,
                       int32_t partition, const struct catalog_partition *value);
/* Replace a node with a deep copy of `value`. `old` NULL adds a node; `value` NULL removes one. */
void catalog_image_put_node(struct catalog_image *image, const struct catalog_node *old,
                            const struct catalog_node *value);
/* Replace the entry of a group at its place. `old` NULL adds an entry; `group` NULL removes one.
 * `group` is given. */
void catalog_image_put_group(struct catalog_image *image, struct catalog_cursor at,
                             const struct catalog_group *old, struct catalog_group *group);
/* Replace the cluster's default settings. The caller must then replace every topic. */
void catalog_image_defaults(struct catalog_image *image, const struct catalog_topic *value);
/* Replace a list of the image with a copy of `entries`. */
void catalog_image_strings(struct catalog_image *image, const struct catalog_entries **list,
                           uint64_t version, const char *const *entries, uint32_t count);
/* Add a copy of a topic to image->deleted. If that list is full, its oldest topic is dropped. */
void catalog_image_add_deleted(struct catalog_image *image, const struct catalog_topic *value);
/* Make an image the current one, and give the caller's reference to the catalog. The image must be
 * the successor of the current one, or share nothing with it. */
void catalog_publish(struct catalog *catalog, struct catalog_image *image);

#endif /* STREAMIT_BROKER_CATALOG_IMAGE_H */
