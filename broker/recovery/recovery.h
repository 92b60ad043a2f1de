/* recovery.h -- finds replicas that have failed, hang or differ, and brings them back. */
#ifndef STREAMIT_BROKER_RECOVERY_RECOVERY_H
#define STREAMIT_BROKER_RECOVERY_RECOVERY_H

#include "broker/partition/partition.h"

enum { BROKER_CHECKS_PER_SESSION = 4 };

/* The result of broker_progress_check. */
struct broker_progress_report {
    uint32_t hung;     /* hung disks that affect the whole node */
    bool replicated;   /* one of them has the metadata, or a partition with other replicas */
    bool clients_wait; /* others have led a partition of a disk that is down for a session now */
    uint32_t silent_disks; /* disks that hang or may hang, as a set of broker_disk_bit */
    uint32_t handed_over;  /* partitions that are being given to their followers */
};

/* One run of broker_progress_check. */
struct broker_progress_round {
    const struct catalog_image *image;
    bool may_hand_over;
    uint64_t checks_without_read; /* since a follower has read any partition */
    struct broker_progress_report found;
    struct buffer handovers;
};

/* What broker_progress_check keeps for each partition. The counters count consecutive checks. */
struct broker_stall_counts {
    struct broker_disk_wait append, sync;
    uint8_t alone;      /* this leader needs its followers, and none has fetched */
    uint8_t unreplaced; /* it hangs and was given up, but this node is still the leader */
    uint8_t replaced;   /* it was given up, and this node has lost the leadership */
    bool led;           /* this node is the leader, or was when it gave the partition up */
    uint64_t processes; /* a sum of the replicas' incarnations when the ISR became too small */
};

/* The comparison of followers with their leaders: comparison.c. It needs no lock, because the
 * periodic task does not run while a request to a leader is in flight. */
struct broker_comparison {
    struct broker_periodic_task periodic_task;
    struct broker_topic **topics; /* the topics of this round, with references; or NULL */
    int64_t topic_count, topic;
    int32_t next;                  /* the next partition of topics[topic] */
    struct broker_partition *part; /* the current partition, with a reference; or NULL */
    int64_t offset;                /* the start of the next range */
    uint32_t digest;               /* the local checksum of the requested range */
    uint32_t tries;                /* consecutive failed requests */
    bool rechecking;               /* the range has differed once, and is being checked again */
    uint64_t started_us, difference_count;
    struct sti_replica_part request;
};

struct broker_recovery {
    struct broker_periodic_task periodic_task;
    struct broker_periodic_task disks; /* runs while a disk is down */
    struct broker_comparison comparison;
    _Atomic bool releases_clients;           /* see broker_recovery_release_clients */
    struct broker_disk_watch metadata_watch; /* the disk of the metadata log: hung_disk.c */
    struct broker_disk_wait metadata_wait;
    size_t key; /* of struct broker_stall_counts in a partition */
};

/* The lifecycle: see struct broker_module. */
void broker_recovery_init(struct broker *broker, const void *conf);
void broker_comparison_start(struct broker *broker);
void broker_recovery_stop(struct broker *broker);
void broker_recovery_fini(struct broker *broker);
/* Schedule a round of reopens, refetches and failure reports. Any thread, with any lock. */
void broker_recovery_schedule(struct broker *broker);
/* Have the partitions of all disks that are down given up soon. Any thread. */
void broker_recovery_check_disks(struct broker *broker);
/* Have the requests that wait in any replicated partition failed soon. Any thread. */
void broker_recovery_release_clients(struct broker *broker);
/* Find disks that hang, and hand over the partitions that this node leads without followers.
 * Call this BROKER_CHECKS_PER_SESSION times in a session timeout. Never blocks.
 * Calls must not overlap.
 * @param may_hand_over  false if the followers may be silent because their disks hang
 * @locks none */
struct broker_progress_report broker_progress_check(struct broker *broker, bool may_hand_over);
/* True if the log is missing, or is corrupted and cannot be refetched in place. The whole replica
 * must then be copied again. @locks takes part->mu */
bool broker_partition_is_unusable(struct broker_partition *part);

/* ---- for this folder ------------------------------------------------------------------------- */

/* The functions of the two periodic tasks. */
uint64_t broker_recovery_run(void *ctx);
uint64_t broker_comparison_run(void *ctx);
/* Drop the references of an unfinished round, and destroy the periodic task. */
void broker_comparison_fini(struct broker_comparison *comparison);
/* Start to refetch a corrupted log, if that is possible now. Returns true if it still needs a
 * refetch. */
bool broker_refetch_if_due(struct broker_partition *part);
/* Decide whether a leader hands over its partition, and propose all handovers of a round. */
void broker_handover_check(struct broker_partition *part, const struct broker_activity *now,
                           struct broker_stall_counts *state, struct broker_progress_round *check);
void broker_handovers_propose(struct broker *broker, struct broker_progress_round *check);

/* Count one more consecutive check, or begin again. */
static inline uint8_t broker_count_if(bool condition, uint8_t count)
{
    return condition ? (uint8_t)MIN(count + 1, UINT8_MAX) : 0;
}

#endif /* STREAMIT_BROKER_RECOVERY_RECOVERY_H */
