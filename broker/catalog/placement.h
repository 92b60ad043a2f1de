/* placement.h -- the planner: it chooses the nodes of new partitions, and plans moves of replicas.
 *
 * Each function is a pure function of an image and of the reports of the nodes. It reads no clock,
 * borrows its arguments, and may run on any thread. Its time grows with the partitions of the whole
 * cluster, so keep it off threads that must answer quickly.
 */
#ifndef STREAMIT_BROKER_CATALOG_PLACEMENT_H
#define STREAMIT_BROKER_CATALOG_PLACEMENT_H

#include "broker/catalog/catalog.h"

/* ---- what nodes report ---------------------------------------------------------------------- */

/* Shares of a disk. */
enum {
    CATALOG_RELIEVED_PERCENT = 70,    /* a relief ends here, and fills no other disk beyond this */
    CATALOG_NEARLY_FULL_PERCENT = 80, /* a relief begins above this, and a repair stays below it */
    CATALOG_URGENT_PERCENT = 90       /* for the repair of a partition below min.insync.replicas */
};

/* What only some storage engines can do. The values are sent to other nodes. */
enum { CATALOG_STORAGE_COMPACT = 0x1, CATALOG_STORAGE_SYNC = 0x2 };

/* A storage instance of a node. It has the replicas of the topics whose `storage` names it. */
struct catalog_disk {
    const char *storage;
    uint64_t total_bytes; /* 0: not measured, so everything fits */
    uint64_t free_bytes;
    uint64_t reserved_bytes; /* the free bytes that copies must leave for producers */
    bool down;               /* it has failed, is missing or hangs */
    uint32_t lacks;          /* CATALOG_STORAGE_* that its engine cannot do */
};

/* The local bytes of a replica. */
struct catalog_replica_size {
    uint8_t id[16]; /* the topic ID */
    int32_t partition;
    bool behind;  /* it was not in sync, so the partition may be larger */
    bool stalled; /* it could not catch up, and its leader was not the cause */
    uint64_t bytes;
};

/* The report of one node. It may be older than the image, but its disks and replicas must have been
 * measured together: the planner derives from them what is still to be copied or deleted. */
struct catalog_node_space {
    int32_t node;
    uint32_t disk_count, replica_count;
    const struct catalog_disk *disks; /* all; the first has the topics that name no storage */
    const struct catalog_replica_size *replicas; /* all, even empty ones, in any order */
};

/* The reports that are fresh, in any order. Their numbers need not be valid. A node without a report
 * gets no automatic move; in other plans everything fits on it. */
struct catalog_space {
    const struct catalog_node_space *nodes;
    uint32_t count;
};

/* ---- new partitions ------------------------------------------------------------------------- */

struct catalog_placement {
    const char *topic;   /* it need not exist yet */
    const char *storage; /* of a topic that does not exist yet; may be NULL */
    int32_t self;        /* the node to use if none has registered, as on a standalone node */
    int32_t partitions, replication;
    /* NULL, or the replica lists of partitions that are proposed and not in the image yet. Each
     * list follows its length, and the length 0 ends them. */
    const int32_t *pending;
    const struct catalog_space *space; /* may be NULL; only its disks are read */
};

/* Choose nodes for new partitions. They avoid disks that are down or nearly full, if others have
 * room and the racks allow it. A lack of space is never an error.
 * @param out  receives partitions x replication node IDs
 * @return STI_OK, STI_E_UNAVAILABLE (too few nodes, or none is up), STI_E_NO_MEMORY */
[[nodiscard]] int catalog_place(const struct catalog_image *image,
                                const struct catalog_placement *placement, int32_t *out,
                                struct sti_err *err);

/* ---- moves that an operator requests -------------------------------------------------------- */

/* The existing partitions to reassign, and the goal of the reassignment. */
struct catalog_selection {
    const char *topic;       /* NULL: all topics */
    int32_t partition;       /* -1: all partitions */
    int32_t replication;     /* replicas of each partition; 0: unchanged */
    const int32_t *replicas; /* exactly these nodes, or NULL */
    uint32_t replica_count;
    int32_t excluded_node; /* a node that must lose its replicas; -1: none */
    bool balance;          /* spread the replicas and leaders of each topic, and the bytes */
    bool cancel;           /* undo reassignments that are in progress */
    bool partial;          /* leave out the moves that do not fit, and fail only if none does */
    const struct catalog_space *space; /* NULL: plan by counts alone */
};

/* The moves of a reassignment. `moves` is one block that the caller frees, or NULL if it is
 * empty. The topic IDs point into the image. */
struct catalog_plan {
    struct catalog_move *moves;
    uint32_t count;
};

/* Plan as few moves as possible that reach the goal of a selection. They fit in any order, together
 * with the moves in progress, and before any source is deleted.
 * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION, STI_E_INVALID_ARGUMENT (too many
 * replicas), STI_E_PRECONDITION (too few nodes are up, or the copies do not fit: the message has
 * the node and the missing bytes), STI_E_NO_MEMORY */
[[nodiscard]] int catalog_plan(const struct catalog_image *image,
                               const struct catalog_selection *selection, struct catalog_plan *out,
                               struct sti_err *err);

/* The bytes of the replicas of a node, on all its disks. */
struct catalog_forecast {
    int32_t node;
    uint64_t before_bytes; /* now; for a node without a report, the sizes of its partitions */
    uint64_t after_bytes;  /* after the plan and the moves in progress */
    uint64_t copied_bytes; /* what the plan copies to the node */
};

/* Compute the effect of any moves, and check that they fit. Unknown partitions are ignored.
 * @param out  NULL, or one entry for each of image->nodes; also filled if the moves do not fit
 * @return STI_OK, STI_E_PRECONDITION (as for catalog_plan), STI_E_NO_MEMORY */
[[nodiscard]] int catalog_forecast(const struct catalog_image *image,
                                   const struct catalog_space *space,
                                   const struct catalog_plan *plan, struct catalog_forecast *out,
                                   struct sti_err *err);

/* ---- automatic moves: repair and relief ----------------------------------------------------- */

enum { CATALOG_STORAGE_SIZE = 65 };

/* A disk of a node. */
struct catalog_location {
    int32_t node;
    char storage[CATALOG_STORAGE_SIZE];
};

enum catalog_reason {
    /* Why a partition moves. The first three are the causes of a failure. */
    CATALOG_NODE_LOST,
    CATALOG_DISK_LOST,
    CATALOG_REPLICA_STALLED,
    CATALOG_DISK_NEARLY_FULL,
    CATALOG_SOURCE_BACK, /* cancels a repair */
    CATALOG_TARGET_AWAY, /* cancels a move; a later plan may choose another target */
    CATALOG_TARGET_FULL, /* likewise */
    /* Why a repair waits. */
    CATALOG_WAITS_NOT_DUE,
    CATALOG_WAITS_OUTAGE,
    CATALOG_WAITS_DRAINED,
    CATALOG_WAITS_NO_LEADER,
    CATALOG_WAITS_OPERATOR,
    CATALOG_WAITS_NO_NODE,
    CATALOG_WAITS_RACK,
    CATALOG_WAITS_REPORT,
    CATALOG_WAITS_NO_ROOM,
    CATALOG_WAITS_TURN,
    /* A disk is nearly full, and no move can relieve it. */
    CATALOG_WAITS_NO_RELIEF,
    CATALOG_REASONS,
    CATALOG_NO_REASON = CATALOG_REASONS
};

/* A replica that is out of sync, and cannot catch up: see replica_timers.h. */
struct catalog_failure {
    uint8_t id[16]; /* the topic ID */
    int32_t partition, node;
    enum catalog_reason cause;
    bool overdue; /* it has failed for broker.repair_after_ms */
};

struct catalog_repair {
    const struct catalog_space *space;
    const struct catalog_failure *failures; /* unknown replicas are ignored */
    uint32_t failure_count;
    /* From the previous plan; a new controller has none. */
    const struct catalog_location *relieving;
    uint32_t relieving_count;
    /* No repair starts while this many repairs are copying, and no relief while this many moves of
     * any kind are. A plan may also have up to 64 cancellations. */
    uint32_t moving_max;
    /* A partition is left alone if an operator's move or cancellation ended after this index. */
    uint64_t settled_index;
};

/* Why a partition moves or waits. */
struct catalog_decision {
    enum catalog_reason reason;
    const struct catalog_topic *topic; /* points into the image; NULL if a relief waits */
    int32_t partition;
    int32_t node;   /* the node that has failed, is back or is nearly full */
    int32_t target; /* the node that gets a replica; -1: none */
    uint64_t bytes; /* the size of the partition */
};

struct catalog_repair_plan {
    struct catalog_plan plan;           /* the moves to propose now */
    struct catalog_decision *decisions; /* one for each move */
    struct catalog_location *relieving; /* the disks whose relief has begun and not ended */
    uint32_t relieving_count;
    struct catalog_waiting {
        uint32_t count; /* partitions; disks for CATALOG_WAITS_NO_RELIEF */
        struct catalog_decision first;
    } waiting[CATALOG_REASONS];
    /* What the other nodes must free in total, so that the repairs that wait for room fit. */
    uint64_t missing_bytes;
    bool outage; /* many nodes fail or lag: nothing moves, and the timers must pause */
};

/* Plan the next automatic moves (decisions/metadata.md#repair-and-relief). The replicas of a node that is
 * being removed are left to that removal.
 * @param out  the caller calls catalog_repair_plan_fini; empty after an error
 * @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int catalog_plan_repair(const struct catalog_image *image,
                                      const struct catalog_repair *repair,
                                      struct catalog_repair_plan *out, struct sti_err *err);
void catalog_repair_plan_fini(struct catalog_repair_plan *plan);

/* A reason as a static clause for the log and for `doctor`, such as "the node is drained". It is
 * about the node and the partition of a decision. */
const char *catalog_reason_text(enum catalog_reason reason);

#endif /* STREAMIT_BROKER_CATALOG_PLACEMENT_H */
