/* move.h -- moving the replicas of this node to another storage instance (decision 0105).
 *
 * The setting `storage` of a topic names the instance that its replicas should be in: the *wanted*
 * one. A replica stays in its *current* instance until move.c has copied it.
 */
#ifndef STREAMIT_BROKER_PARTITION_MOVE_H
#define STREAMIT_BROKER_PARTITION_MOVE_H

#include "broker/catalog/topic_config.h"
#include "broker/common/broker.h"
#include "broker/partition/log/log.h"
#include "lib/base/list.h"

struct brk_partition;

/* The moves of this node. One runs at a time. */
struct brk_moves {
    struct brk_locations locations;
    struct brk_ticker ticker;
    _Atomic bool started, running;
    bool reported; /* the health condition has been set. @thread the ticker */
};

/* How a move holds the appends of its log. */
enum brk_move_hold {
    BRK_MOVE_FREE,
    BRK_MOVE_HELD,     /* the ticker ends the hold if the new storage is too slow */
    BRK_MOVE_SWITCHING /* only the move itself may end it */
};

/* The part of a partition that belongs to a move. part->mu protects what is not atomic. */
struct brk_move {
    struct brk_log logs[2];
    /* After the switch: the old log, until the reads that began before have ended. */
    struct sti_storage_partition *_Atomic retired;
    const struct sti_storage *retired_vt; /* set before `retired` */
    bool retired_unread;                  /* those reads have ended */
    bool active;                          /* a move runs; compaction must not */
    enum brk_move_hold hold;
    uint64_t held_us; /* when the hold began */
    uint64_t least_left,
        progress_us;    /* the fewest bytes to copy so far, and since when. @thread the ticker */
    const char *target; /* the instance that it copies to, or NULL */
    uint8_t releases;   /* holds that the ticker has ended. @thread the ticker */
    uint8_t failures;   /* consecutive failed moves */
    int code;           /* the last reported obstacle. @thread the ticker */
    struct sti_err *failure; /* of the last move; NULL if it has not failed */
    uint64_t retry_us;       /* no move starts before this time */
    int64_t cut;             /* the lowest log end after a truncation that the move has not seen */
    _Atomic uint64_t copied; /* the size of the copy */
};

/* Start or stop the search for replicas that must move. A running move ends when its partition is
 * closed. */
void brk_moves_start(struct broker *broker);
void brk_moves_stop(struct broker *broker);
/* Return the vtable for a log from brk_partition_read_begin. Code outside the strand must use this,
 * because a move may change part->storage during the read. Any thread. */
const struct sti_storage *brk_storage_of(const struct brk_partition *part,
                                         const struct sti_storage_partition *store);
/* True if a replica on this node is in the storage instance `name`, has a copy there, or should
 * move there. That includes logs that are not open yet, are being deleted, or are orphans. A
 * command that is applied later can change the answer.
 * @thread any that may wait for the disk @locks none */
bool brk_storage_is_used(struct broker *broker, const char *name);

#endif /* STREAMIT_BROKER_PARTITION_MOVE_H */
