/* placer.h -- the working state of the planner (placement.h), shared by its files.
 *
 *     placer.c         counts the load of the nodes, and chooses the node for a replica
 *     placer_space.c   derives the sizes of partitions and the space of disks from the reports
 *     balance.c        evens out replicas, leaders and successors
 *     balance_bytes.c  evens out bytes
 *     placement.c      new partitions, and the moves that an operator requests
 *     repair_plan.c    automatic moves
 *
 * A reassignment in progress counts as complete, except that its source still takes space. Bytes
 * are doubles: they are exact up to 8 PiB, and no report can make a sum overflow.
 */
#ifndef STREAMIT_BROKER_CATALOG_PLACER_H
#define STREAMIT_BROKER_CATALOG_PLACER_H

#include "broker/catalog/placement.h"
#include "lib/base/hash_table.h"

/* What a count covers: the topic that is being placed, or all topics. */
enum scope { TOPIC, TOTAL, SCOPES };

/* A partition and its planned replicas. */
struct planned {
    const struct catalog_topic *topic;   /* NULL for a new partition */
    const struct catalog_partition *now; /* NULL for a new partition */
    const char *storage; /* from placer_storage; NULL: the first disk of each node */
    double bytes;        /* of its largest replica */
    double weight;       /* its bytes if a balance evens them out, else 0 */
    bool measured;       /* an in-sync replica has reported its size */
    bool moving;         /* it has a reassignment in progress */
    uint32_t incomplete; /* the set of now->replicas that no report has in sync */
    uint32_t needs;      /* CATALOG_STORAGE_*; 0 for a new partition, which is checked before */
    uint32_t count;
    struct planned *next; /* in the list that a search for chains uses */
    int32_t replicas[CATALOG_REPLICATION_MAX];
};

/* A reported disk, and the bytes that the plan puts on it. */
struct planned_disk {
    const struct catalog_disk *report;
    const char *storage; /* from placer_storage */
    double peak;         /* used when all copies are complete, and no source is deleted yet */
    double settled;      /* used when the sources are deleted too */
    double copied;       /* the part of `peak` that this plan adds */
    double waiting;      /* the repairs that would come here if there were room */
    double missing;      /* the room that they lack */
    double limit;        /* no copy fits beyond this; infinite if the disk is not measured */
    double foreign;      /* used by anything but the reported replicas */
    double growth;       /* see estimate_growth in repair_plan.c; 0 in other plans */
    double crowded;      /* beyond this it is nearly full, and another disk has much more room */
    double weight;       /* of its planned replicas */
    double mean_weight;  /* of the disks of this storage; more if one partition exceeds that */
    bool weighed;        /* these two are set */
    bool uncertain;      /* the size of one of its partitions is unknown */
};

/* A node and its load. */
struct candidate {
    const struct catalog_node *node;
    const struct catalog_node_space *report; /* NULL: none */
    struct planned_disk *disks;              /* one for each disk of the report */
    uint32_t disk_count;
    uint32_t rack; /* equal for the nodes of a rack */
    uint32_t replicas[SCOPES], leads[SCOPES];
    /* For each candidate, the number of its partitions that this node leads if it fails. */
    uint32_t (*inherits)[SCOPES];
    bool barred;         /* placer_choose skips it */
    bool used;           /* by the partition that is being placed */
    uint32_t in_rack;    /* the replicas of that partition in the rack of the node */
    struct planned *led; /* after list_by_leader: the partitions that it leads */
    struct planned *via; /* the partition through which find_chain reached the node */
};

enum { PLACER_SLOTS = 512 };

struct placer {
    const struct catalog_image *image;
    /* All `node_count` nodes. The first `count` are the candidates: they can take partitions. */
    struct candidate *all;
    size_t count, node_count;
    struct candidate *by_id[PLACER_SLOTS]; /* one of the nodes whose IDs have these low bits */
    uint32_t (*inherits)[SCOPES];          /* the memory of all candidate.inherits */
    /* After placer_load: all partitions of the image. Those of a topic are adjacent and in order. */
    struct planned *list;
    struct hash_table topics_by_id; /* for placer_find */
    struct placer_topic *topics;    /* the memory of its entries */
    bool topics_only;               /* uneven totals are no reason for a change */
    bool counts_first;              /* even counts in a topic matter more than even bytes */
    bool by_room; /* space is short, so free bytes count for more than even numbers */
};

/* How well a node can store a replica, best first. */
enum room { ROOM_AMPLE, ROOM_CROWDED, ROOM_NONE, ROOM_NO_DISK };

/* Convert a size that is not negative. */
static inline uint64_t whole_bytes(double bytes)
{
    return bytes < (double)UINT64_MAX ? (uint64_t)bytes : UINT64_MAX;
}

/* True if the node may get replicas while it is up. */
static inline bool is_broker(const struct catalog_node *node)
{
    return !node->controller_only && !node->leaving;
}

/* Returns NULL if the node is not registered. */
static inline struct candidate *placer_node(const struct placer *placer, int32_t node)
{
    struct candidate *c = placer->by_id[(uint32_t)node % PLACER_SLOTS];
    if (c == NULL || c->node->id == node) {
        return c;
    }

    for (size_t i = 0; i < placer->node_count; i++) {
        if (placer->all[i].node->id == node) {
            return &placer->all[i];
        }
    }
    return NULL;
}

/* Returns NULL if the node cannot take partitions. */
static inline struct candidate *candidate_of(const struct placer *placer, int32_t node)
{
    struct candidate *c = placer_node(placer, node);
    return c != NULL && c < placer->all + placer->count ? c : NULL;
}

/* The disk of a node for a result of placer_storage. Returns NULL if it has reported none, or if
 * `c` is NULL. */
static inline struct planned_disk *placer_disk(const struct candidate *c, const char *storage)
{
    for (uint32_t i = 0; c != NULL && i < c->disk_count; i++) {
        if (storage == NULL || c->disks[i].storage == storage) {
            return &c->disks[i];
        }
    }
    return NULL;
}

/* The number of an existing partition in its topic. */
static inline int32_t planned_partition(const struct planned *p)
{
    return (int32_t)(p->now - p->topic->partitions);
}

/* The index of a node in the planned replicas, or p->count if it has none. */
static inline uint32_t planned_index(const struct planned *p, int32_t node)
{
    uint32_t at = 0;
    while (at < p->count && p->replicas[at] != node) {
        at++;
    }
    return at;
}

/* The number of partitions that `c` leads after `failed` has failed. `failed` may be NULL. */
static inline uint32_t leads_without(const struct placer *placer, const struct candidate *c,
                                     const struct candidate *failed, enum scope scope)
{
    return c->leads[scope] + (failed == NULL ? 0 : c->inherits[failed - placer->all][scope]);
}

/* Compare two lists of costs. The first difference decides. */
static inline bool is_less(const uint32_t *a, const uint32_t *b, size_t count)
{
    size_t i = 0;
    while (i + 1u < count && a[i] == b[i]) {
        i++;
    }
    return a[i] < b[i];
}

/* ---- placer.c ------------------------------------------------------------------------------- */

/* Find the candidates and their disks, and count their totals. The caller calls placer_fini.
 * @param space   may be NULL
 * @param wanted  add brokers that are down until there are this many, if one is up to lead
 * @return false if out of memory; there is nothing to free then */
bool placer_init(struct placer *placer, const struct catalog_image *image,
                 const struct catalog_space *space, int32_t excluded_node, size_t wanted);
void placer_fini(struct placer *placer);

/* Add (`sign` 1) or subtract (`sign` -1) a list of replicas from the counts of the candidates. */
void placer_count_list(struct placer *placer, enum scope scope, const int32_t *replicas,
                       uint32_t replica_count, int32_t sign);
/* Likewise for a partition of the topic that is being placed: in both scopes, and with its bytes. */
void placer_count(struct placer *placer, const struct planned *p, int32_t sign);
/* Add the replicas that a topic has in the image. */
void placer_count_topic(struct placer *placer, enum scope scope, const struct catalog_topic *topic);
/* Begin (`sign` 1) or end (`sign` -1) the work on planned partitions of one topic. A partition may
 * change only in between. */
void placer_focus(struct placer *placer, const struct planned *list, uint32_t count, int32_t sign);

/* Set `used` and `in_rack` of the candidates, for all replicas except the one at index `at`. */
void placer_mark_used(struct placer *placer, const struct planned *p, uint32_t at);
/* The number of replicas in the rack of `c`, without the one at index `at`. */
uint32_t placer_in_rack(const struct placer *placer, const struct planned *p, uint32_t at,
                        const struct candidate *c);
/* True if `c` has ample room to replace the replica at index `at`, and the racks stay as even. */
bool placer_can_replace(const struct placer *placer, const struct planned *p, uint32_t at,
                        const struct candidate *c);
/* The best node for the replica at index `at`, which is replaced or appended. It may lack room.
 * Returns NULL if there is none. Calls placer_mark_used. */
struct candidate *placer_choose(struct placer *placer, const struct planned *p, uint32_t at);
/* Put a node at index `at` of the replicas, or append it. If it is a replica already, it changes
 * places with the one at that index. */
void placer_set(struct placer *placer, struct planned *p, uint32_t at, int32_t node);
/* Replace all planned replicas. */
void placer_set_all(struct placer *placer, struct planned *p, const int32_t *replicas,
                    uint32_t count);
/* Plan the replicas that a partition had before its reassignment in progress. */
void placer_cancel(struct placer *placer, struct planned *p);
/* Append replicas until there are `wanted`. Returns false if there are too few candidates. */
bool placer_grow(struct placer *placer, struct planned *p, uint32_t wanted);
/* Append the move of a partition to a plan, which may be empty.
 * @param capacity  the most moves that the plan will have; the same in each call */
void placer_add_move(struct catalog_plan *plan, uint32_t capacity, const struct planned *p,
                     enum catalog_move_reason reason);

/* ---- placer_space.c ------------------------------------------------------------------------- */

/* Give the nodes their reports and disks. It is a part of placer_init. */
void placer_init_disks(struct placer *placer, const struct catalog_space *space);
/* Fill placer->list, and count what the disks are still to receive and to delete. */
void placer_load(struct placer *placer);
/* Find a partition in placer->list. Returns NULL if there is none. */
struct planned *placer_find(const struct placer *placer, const uint8_t id[16], int32_t partition);
/* Returns the same pointer for all equal names of a reported storage. `name` may be NULL. */
const char *placer_storage(const struct placer *placer, const char *name);
/* The bytes of `percent` of a disk; infinite if it is not measured. */
double placer_share(const struct planned_disk *disk, double percent);
/* The peak of `disk`, which belongs to `c`, if that node has a replica of the partition. */
double placer_peak_with(const struct planned_disk *disk, const struct candidate *c,
                        const struct planned *p);
/* The CATALOG_STORAGE_* that a new replica would lack on `c`, which may be NULL. */
uint32_t placer_missing(const struct candidate *c, const struct planned *p);
/* How well a node can store a replica of the partition. Without a report, it has ample room. */
enum room placer_room(const struct candidate *c, const struct planned *p);
/* Check that the planned copies fit. @return STI_OK, STI_E_PRECONDITION */
[[nodiscard]] int placer_check_space(const struct placer *placer, struct sti_err *err);

/* ---- balance.c and balance_bytes.c ---------------------------------------------------------- */

/* Even out existing partitions. No topic may have the focus. */
void placer_balance(struct placer *placer, struct planned *list, uint32_t count);
/* Likewise for the new partitions of one topic. */
void placer_balance_new(struct placer *placer, struct planned *list, uint32_t count);
/* Make another follower the second replica, if it leads less after a failure of the first. Returns
 * true if it has. */
bool placer_choose_successor(struct placer *placer, struct planned *p);

/* Set the weights of the partitions and disks. Returns false if nothing has a weight. */
bool placer_weigh(struct placer *placer, struct planned *list, uint32_t count);
/* The sum of the weights by which disks are too far above the mean. */
double placer_excess(const struct placer *placer);
/* True if moving a replica gives placer_spread_bytes no more to do. */
bool placer_keeps_bytes_even(const struct planned *p, const struct candidate *from,
                             const struct candidate *to);
/* Move replicas off disks that are far above the mean weight. Returns true if it has moved any. */
bool placer_spread_bytes(struct placer *placer, struct planned *list, uint32_t count);

#endif /* STREAMIT_BROKER_CATALOG_PLACER_H */
