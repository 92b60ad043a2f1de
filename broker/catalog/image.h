/* image.h -- the state of the cluster after one command: which topics there are, and what was
 * decided about them.
 *
 * An image never changes. Each command makes a new one, which shares all topics that the command
 * left alone with the one before. To read the state, take a reference (cat_get). Then no lock is
 * needed, and the state does not change.
 *
 * Topics are found through pages, by their names and by their ids: the hash chooses the page. Pages
 * are shared between images as well, so that a command copies two of them and the table of pages,
 * a few KB, also with 10,000 topics.
 *
 * Memory. Topics and pages are not counted. An image remembers what the next one has replaced, and
 * holds a reference on it. So images are released in the order in which they were made, and what
 * was replaced is freed when nobody can see it any more.
 *
 * Threads. Only the state machine makes images, one after another. Any thread may read and release.
 */
#ifndef STREAMIT_BROKER_CATALOG_IMAGE_H
#define STREAMIT_BROKER_CATALOG_IMAGE_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

enum {
    CAT_REPLICATION_MAX = 32, /* replicas of a partition */
    CAT_PAGES = 256,
    CAT_DELETED_MAX = 1000,
    CAT_LEVEL_FIRST = 2,          /* the feature level that a new cluster begins with */
    CAT_RECOVERED_EPOCHS = 100000 /* more elections than lost nodes can have had */
};

struct cat_setting {
    const char *key, *value;
};

/* Who has a partition and who leads it. Bit i of a set stands for replicas[i]. */
struct cat_partition {
    int32_t leader;       /* node id, -1: none */
    int32_t leader_epoch; /* grows with each leader, and where records may have been lost */
    int32_t epoch;        /* grows with each change of this struct */
    int32_t loss_epoch;   /* the last leader epoch that began with the loss of acknowledged
                             records, because nothing better was left; -1: none did */
    uint32_t isr;         /* in-sync replicas */
    uint32_t eligible;    /* left the ISR, and have every acknowledged record all the same */
    uint32_t doubtful;    /* were in one of the two, and may have lost records since */
    uint32_t target;      /* 0, or replicas move: how many of the first ones stay. The others go
                             when those are in sync */
    uint32_t joining;     /* replicas that this move has added */
    uint32_t unsynced;    /* replicas that may not have synced what was acknowledged before
                             flush.policy=commit was set: a loss of power makes them doubtful */
    uint32_t replica_count;
    uint32_t min_insync;     /* in-sync replicas needed to acknowledge. The leader goes by
                                this number, since the elections do: it follows from the other fields
                                and the settings */
    uint64_t added;          /* index of the command that added it */
    const int32_t *replicas; /* node ids; the first one is the preferred leader */
};

/* Where clients reach a node. */
struct cat_listener {
    const char *name; /* instance of the transport */
    const char *host;
    int32_t port;
};

/* Memory that images share. */
struct cat_block {
    struct cat_block *next; /* among those that were replaced */
};

/* A registered node. In one block with all that it points to. */
struct cat_node {
    struct cat_block block; /* first */
    int32_t id;
    bool fenced;          /* it takes no part */
    bool draining;        /* it leads nothing if another replica can */
    bool leaving;         /* the same, and it is removed when others have its replicas */
    bool controller_only; /* it gets no partitions */
    bool secured;         /* clients without credentials may not alter the cluster through it */
    bool refuses; /* it serves no client, since it has no auth plugin and others are secured */
    uint8_t disk_id[16];
    uint64_t incarnation; /* of its process */
    uint64_t changed;     /* index of the command that registered, fenced or unfenced it last */
    uint32_t level;       /* highest feature level that it knows */
    uint32_t listener_count;
    const struct cat_listener *listeners;
    const char *address; /* for other nodes */
    const char *rack, *version;
};

/* Does it lead only what no other replica can? */
static inline bool cat_node_avoids_leading(const struct cat_node *node)
{
    return node->draining || node->refuses;
}

/* In the order of their ids. */
struct cat_nodes {
    struct cat_block block; /* first */
    uint32_t count;
    const struct cat_node *rows[];
};

/* In one block with all that it points to. */
struct cat_topic {
    struct cat_block block; /* first */
    int32_t replication;
    int32_t partition_count;
    uint32_t setting_count;
    uint8_t id[16];
    uint64_t altered;     /* index of the command that set the settings; not in snapshots */
    uint64_t deleted;     /* index of the command that deleted it; 0: it is there */
    uint64_t image_index; /* index of the image that it was made for; not in snapshots */
    const struct cat_partition *partitions;
    const struct cat_setting *settings; /* overrides only */
    const struct cat_topic *defaults;   /* those of the image; NULL: there are none */
    const char *name;
};

struct cat_page {
    struct cat_block block; /* first */
    uint64_t index;         /* of the image that it was made for */
    uint32_t count;
    struct {
        uint32_t hash;
        const struct cat_topic *topic;
    } slots[];
};

/* The entries of the auth plugin, sorted. In one block with the strings. */
struct cat_access {
    struct cat_block block; /* first */
    uint64_t version;       /* index of the command that changed them last */
    uint32_t count;
    const char *entries[];
};

struct cat_image {
    _Atomic uint32_t refs;
    uint32_t level; /* finalized feature level */
    uint32_t topic_count;
    uint32_t partition_count; /* of all topics */
    uint32_t leaderless;      /* partitions of those that have no leader */
    /* Since this process has begun: partitions that got another leader, and those of them that have
     * lost acknowledged records. Not in snapshots. */
    uint64_t elections, losses;
    uint64_t index;           /* of the last command */
    int64_t next_producer_id; /* those below were given away */
    uint64_t term;            /* of the last controller that has proposed anything */
    struct cat_nodes *nodes;  /* NULL: none has registered */
    /* Its settings are for all topics that have no value of their own. It has no name and no
     * partitions. NULL: there are none. */
    const struct cat_topic *defaults;
    const struct cat_access *access; /* NULL: there never were any */
    struct cat_page *by_name[CAT_PAGES], *by_id[CAT_PAGES];
    /* The last topics that were deleted, oldest first: a node that was away deletes its files then.
     * What a node finds of older ones it reports and keeps. */
    struct cat_page *deleted;
    const struct cat_image *base; /* that it was made from; not a reference */
    struct cat_block *replaced;   /* of `base` */
    struct cat_image *after;      /* made from this one, with a reference; NULL: there is none */
};

/* Where the current image is found. */
struct catalog {
    pthread_mutex_t mu; /* a leaf, held for as long as a reference is taken */
    struct cat_image *image;
};

/* ---- looking ---- */

/* The current image, with a reference. Any thread. */
const struct cat_image *cat_get(struct catalog *catalog);
void cat_unref(const struct cat_image *image);
/* NULL when there is none. The topic lives as long as the image. */
const struct cat_topic *cat_find(const struct cat_image *image, const char *name);
const struct cat_topic *cat_find_id(const struct cat_image *image, const uint8_t id[16]);

/* The value of a setting that the topic has, or else the cluster for all topics. NULL: neither.
 * @param own  out: it is the topic's; or NULL */
const char *cat_setting(const struct cat_topic *topic, const char *key, bool *own);

/* NULL: no such node. */
const struct cat_node *cat_node(const struct cat_image *image, int32_t id);
/* Is the node registered and not fenced? */
bool cat_node_is_up(const struct cat_image *image, int32_t id);
/* The place of a node among the replicas of a partition, -1: it has none. */
int cat_replica_index(const struct cat_partition *partition, int32_t node);
/* The number of partitions that have a replica on a node. */
uint32_t cat_replicas_on(const struct cat_image *image, int32_t node);

struct cat_cursor {
    uint32_t page, slot;
};
/* The topics one after another, in no order, from a cursor of zeros on. NULL: that was the last. */
const struct cat_topic *cat_next(const struct cat_image *image, struct cat_cursor *at);
/* Visit each topic that differs between two images, those that are gone first.
 * @param before  NULL: there was nothing
 * @param changed  its `before` is NULL for a new topic, its `after` for one that is gone */
void cat_diff(const struct cat_image *before, const struct cat_image *after,
              void (*changed)(void *ctx, const struct cat_topic *before,
                              const struct cat_topic *after),
              void *ctx);

/* The set of the first `count` replicas. */
static inline uint32_t cat_replica_mask(uint32_t count)
{
    return (uint32_t)((UINT64_C(1) << count) - 1u);
}
/* The number of replicas that a partition has once its reassignment, if any, is complete. */
static inline uint32_t cat_final_replica_count(const struct cat_partition *p)
{
    return p->target > 0 ? p->target : p->replica_count;
}
/* Has a partition a replica that is not in sync? Those that are being added do not count. */
static inline bool cat_under_replicated(const struct cat_partition *p)
{
    return (cat_replica_mask(p->replica_count) & ~p->joining & ~p->isr) != 0;
}
/* In-sync replicas as bits: see struct cat_partition.
 * @return 0: the leader is not among them, or one is no replica or there twice */
uint32_t cat_isr_bits(const int32_t *replicas, uint32_t replica_count, int32_t leader,
                      const int32_t *nodes, size_t count);

/* ---- making: the state machine's. Everything returns NULL or false without memory ---- */

/* A copy to be changed and published. With NULL the state before the first command. */
struct cat_image *cat_image_copy(const struct cat_image *from, uint64_t index);
/* Replace a topic; NULL: there was none, or there will be none. `as` may point anywhere, and is
 * copied in full. */
bool cat_image_put(struct cat_image *image, const struct cat_topic *old,
                   const struct cat_topic *value);
/* Change a partition of a topic that was made for this image, so that nobody else has seen it. `as`
 * has the same list of replicas. */
void cat_image_set(struct cat_image *image, const struct cat_topic *topic, int32_t partition,
                   const struct cat_partition *value);
/* Replace a node, or add one (`old` NULL), or remove one (`as` NULL). `as` is copied in full. */
bool cat_image_put_node(struct cat_image *image, const struct cat_node *old,
                        const struct cat_node *value);
/* Replace the settings for all topics. The topics have to be replaced after that. */
bool cat_image_defaults(struct cat_image *image, const struct cat_topic *value);
/* Replace the entries of the auth plugin. They are sorted, and copied. */
bool cat_image_access(struct cat_image *image, uint64_t version, const char *const *entries,
                      uint32_t count);
/* Add a topic to those that were deleted. */
bool cat_image_add_deleted(struct cat_image *image, const struct cat_topic *value);
/* Make an image the current one: one that was made from the current one, or that shares nothing
 * with it. The reference goes to the catalog. */
void cat_publish(struct catalog *catalog, struct cat_image *image);

#endif /* STREAMIT_BROKER_CATALOG_IMAGE_H */
