/* stall.h -- the check for hung disks and silent followers, which broker/cluster runs. */
#ifndef STREAMIT_BROKER_PARTITION_STALL_H
#define STREAMIT_BROKER_PARTITION_STALL_H

#include "broker/partition/partition.h"

enum { BRK_CHECKS_PER_SESSION = 4 };

/* The result of brk_progress_check. */
struct brk_progress_report {
    uint32_t hung;        /* partitions whose write or sync does not return */
    bool replicated;      /* one of them has other replicas */
    uint32_t handed_over; /* partitions that are being given to their followers */
};

/* Find partitions whose disk hangs, and hand over those that this node leads without followers.
 * Call this BRK_CHECKS_PER_SESSION times in a session timeout. Never blocks.
 * @param may_hand_over  false if the followers may be silent because their disks hang
 * @locks none */
struct brk_progress_report brk_progress_check(struct broker *broker, bool may_hand_over);

#endif /* STREAMIT_BROKER_PARTITION_STALL_H */
