/* storage_moves.h -- moving the replicas of this node to another storage instance
 * (decisions/storage.md#storage-moves).
 *
 * The setting `storage` of a topic names the instance that its replicas should be in: the *wanted*
 * one. A replica stays in its *current* instance until move.c has copied it.
 */
#ifndef STREAMIT_BROKER_STORAGE_MOVES_STORAGE_MOVES_H
#define STREAMIT_BROKER_STORAGE_MOVES_STORAGE_MOVES_H

#include "broker/partition/partition.h"

/* The moves of this node. One runs at a time. */
struct broker_moves {
    struct broker_periodic_task periodic_task;
    size_t key; /* of struct broker_move_result in a partition */
    _Atomic bool started;
    struct broker_partition *_Atomic current;  /* the partition that is moving, or NULL */
    _Atomic uint64_t copied, pause_started_us; /* the size of its copy; when its last hold began */
    pthread_mutex_t mu;                        /* a leaf; protects `target` and the results */
    const char *target;                        /* the instance that it copies to, or NULL */
    /* Only the periodic task uses the fields from here on. */
    uint64_t least_left, progress_us; /* the fewest bytes to copy so far, and since when */
    uint8_t releases;                 /* holds of this move that the periodic task has ended */
    bool reported;                    /* the health condition has been set */
};

/* How the last move of a partition has ended. */
struct broker_move_result {
    struct sti_err *failure; /* NULL if it has not failed */
    uint64_t retry_us;       /* no move starts before this time */
    uint8_t failures;        /* consecutive failed moves */
    int code;                /* the last reported obstacle. @thread the periodic task */
};

/* The lifecycle: see struct broker_module. A running move ends at its next step after the stop. */
void broker_moves_init(struct broker *broker, const void *conf);
void broker_moves_start(struct broker *broker);
void broker_moves_stop(struct broker *broker);
void broker_moves_fini(struct broker *broker);
/* Implement schedule_moves and forget_move of struct broker_partitions_callbacks. */
void broker_moves_schedule(struct broker *broker, uint64_t delay_us);
void broker_move_forget(struct broker_partition *part);
/* True if a replica on this node is in the storage instance `name`, has a copy there, or should
 * move there. That includes logs that are not open yet, are being deleted, or are orphans. A
 * command that is applied later can change the response.
 * @thread any that may wait for the disk @locks none */
bool broker_storage_is_used(struct broker *broker, const char *name);

/* True from the start of a move until the other copy is removed. Any thread. */
static inline bool broker_is_moving(const struct broker_partition *part)
{
    return atomic_load(&part->broker->moves->current) == part;
}

/* Return the size of the copy that a move is making, or 0. Any thread. */
static inline uint64_t broker_move_copied(const struct broker_partition *part)
{
    return broker_is_moving(part) ? atomic_load(&part->broker->moves->copied) : 0;
}

/* ---- for this folder ------------------------------------------------------------------------- */

/* Start to remove the other copy of an online replica, and then to move it if it must. The end
 * schedules the periodic task. @thread the periodic task */
void broker_move_begin(struct broker_partition *part);
/* End the pause of a move, if it has this reason. Returns true if so. Any thread. */
bool broker_move_release(struct broker_partition *part, enum broker_pause_reason reason);

#endif /* STREAMIT_BROKER_STORAGE_MOVES_STORAGE_MOVES_H */
