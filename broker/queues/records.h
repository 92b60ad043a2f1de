/* records.h -- the state machine of the records of one partition in one queue group.
 *
 *   AVAILABLE --lock--> LOCKED --accept--> FINISHED <--its dead letter is written-- DEAD
 *       ^                 | release, reject, or the lock ends: count + 1             ^
 *       |                 v                                                          |
 *       +------------- WAITING --it was rejected, or the count is at its limit-------+
 *
 * A record is WAITING until its count is stored and its backoff has passed. So a failover loses at
 * most the count of the current delivery. Without a dead-letter topic, or if it is too large for
 * that, a DEAD record becomes FAILED. An operator makes it AVAILABLE or FINISHED.
 *
 * Each unfinished or failed record has one entry in a sorted array. Nothing here reads a clock, takes a lock
 * or does I/O. The caller provides the array, so an acknowledgement cannot fail for lack of memory.
 */
#ifndef STREAMIT_BROKER_QUEUES_RECORDS_H
#define STREAMIT_BROKER_QUEUES_RECORDS_H

#include "broker/catalog/group_config.h"
#include "broker/groups/queue_store.h"
#include "lib/base/buffer.h"
#include "streamit/broker_queues.h"
#include "streamit/minmax.h"

enum {
    QUEUE_SUSPECT_BACKOFF_MS = 400, /* the minimum backoff of a suspect that loses its lock */
    QUEUE_BACKOFF_MAX_MS = 86400000 /* the doubling of a backoff ends here */
};

enum queue_state {
    QUEUE_AVAILABLE,
    QUEUE_LOCKED,
    QUEUE_WAITING,
    QUEUE_DEAD,
    QUEUE_FAILED,
    QUEUE_FINISHED,
    QUEUE_STATES
};

struct queue_record {
    int64_t offset;
    uint64_t due_us;         /* the end of its lock or of its backoff */
    uint32_t holder;         /* the session of its last lock, or the id of its payer */
    uint16_t delivery_count; /* of the deliveries that have ended */
    uint8_t state;           /* enum queue_state */
    unsigned fate : 2;       /* enum group_queue_fate */
    bool unstored : 1;       /* the coordinator may lack its count */
    bool storing : 1;        /* the last snapshot has that count */
    bool released : 1;       /* its last delivery is known to have ended with a release */
    bool has_payer : 1;      /* for its dead letter: see payers.c */
    bool shelved : 1;        /* it is failed, and in the last shelf */
};

/* All offsets below `end` that have no entry are finished. All zero is a valid state. */
struct queue_records {
    int64_t end;
    struct queue_record *entries; /* ascending; finished ones may stay until the next write */
    uint32_t count, capacity;
    uint32_t in_state[QUEUE_STATES]; /* the number of entries */
    uint32_t search_from;            /* no entry before this index is available */
    uint32_t live_from;              /* all entries before this index are shelved */
    uint32_t shelved;                /* the number of entries */
    bool shelf_is_stale;             /* the next snapshot must list the shelf */
    int64_t failed_from;             /* no record before this offset is failed */
    uint64_t due_us;                 /* queue_records_expire has no work before this time */
};

/* What one response may still lock, over all its partitions. */
struct queue_demand {
    uint32_t holder;
    uint32_t wanted, acquired; /* records */
    bool exact;                /* do not round `wanted` up to the end of a batch */
    bool halved;               /* its first suspect has lowered `wanted` */
};

static inline uint32_t queue_records_unfinished(const struct queue_records *records)
{
    return records->count - records->in_state[QUEUE_FINISHED] - records->in_state[QUEUE_FAILED];
}

/* The number of unfinished records that a stored state can have beside the failed ones. */
static inline uint32_t queue_records_storable(const struct queue_records *records)
{
    return GROUP_QUEUE_RANGES_MAX - records->in_state[QUEUE_FAILED];
}

/* The number of records from `end` on that the limits on unfinished records allow. */
static inline uint32_t queue_records_room(const struct queue_records *records,
                                          const struct group_config *config)
{
    uint32_t unfinished = queue_records_unfinished(records);
    uint32_t most = MIN(config->unfinished_max, queue_records_storable(records));
    return unfinished < most ? most - unfinished : 0;
}

/* True if the record must be alone in its response: this is its last retry. */
bool queue_record_is_alone(const struct queue_record *record, const struct group_config *config);

/* ---- deliveries. All ranges include `last`, and all times are monotonic. */

/* Return the first available record below `end`, or NULL. It is valid until the next change. */
const struct queue_record *queue_records_first_available(struct queue_records *records);
/* Lock the available and the new offsets of one batch, as far as the demand, the limit and the
 * capacity allow. A record that must be alone ends the demand, and a suspect lowers it.
 * @param locks  gets a struct sti_queue_lock for each run of offsets
 *               @return their number of offsets */
uint32_t queue_records_lock(struct queue_records *records, int64_t first, int64_t last,
                            struct queue_demand *demand, const struct group_config *config,
                            uint64_t now_us, struct buffer *locks);
/* Undo a lock of `holder`. The delivery does not count. */
void queue_records_return(struct queue_records *records, const struct sti_queue_lock *lock,
                          uint32_t holder);
/* Finish the available and the new offsets of a range without a delivery. @return their number */
uint64_t queue_records_skip(struct queue_records *records, int64_t first, int64_t last);

/* ---- the ends of locks */

/* Apply all acknowledgements of a partition, or none. Sets data->err after an error.
 * @param applied  for each enum sti_queue_ack_type, it is raised by the number of changed records
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_PRECONDITION */
[[nodiscard]] int queue_records_acknowledge(struct queue_records *records,
                                            struct sti_queue_row *data, uint32_t holder,
                                            const struct group_config *config, uint64_t now_us,
                                            uint32_t applied[STI_QUEUE_RENEW + 1]);
/* End the locks and the backoffs that are due. @return the number of these locks */
uint32_t queue_records_expire(struct queue_records *records, const struct group_config *config,
                              uint64_t now_us);
/* End all locks of `holder`. @return their number */
uint32_t queue_records_abandon(struct queue_records *records, uint32_t holder,
                               const struct group_config *config, uint64_t now_us);
/* True if `holder` has a lock. */
bool queue_records_held_by(const struct queue_records *records, uint32_t holder);

/* ---- dead letters and the stored state. Each buffer gets an array of struct group_queue_range. */

/* List the first `max` records that need a dead letter now.
 * @param payer  those with another payer are left out */
void queue_records_list_dead(const struct queue_records *records, uint32_t payer, uint32_t max,
                             struct buffer *ranges);
/* Finish those of a range. */
void queue_records_finish_dead(struct queue_records *records, int64_t first, int64_t last);
/* Make those of a range failed. @return their number */
uint32_t queue_records_fail_dead(struct queue_records *records, int64_t first, int64_t last);
/* Apply a valid action to failed records, and set its results. */
void queue_records_handle_failed(struct queue_records *records, struct sti_queue_failed *failed);
/* Finish the failed records below the start of the log. @return their number */
uint32_t queue_records_trim_failed(struct queue_records *records, int64_t log_start);
/* List the first `max` failed records from `first` to `last`. */
void queue_records_list_failed(const struct queue_records *records, int64_t first, int64_t last,
                               uint32_t max, struct buffer *ranges);
/* Finish the failed records of a range. @return their number */
uint32_t queue_records_finish_failed(struct queue_records *records, int64_t first, int64_t last);
/* List the unfinished records for a write, and the failed ones that are not shelved.
 * @param shelf  gets all failed records if the write must replace the shelf */
void queue_records_snapshot(struct queue_records *records, struct buffer *ranges,
                            struct buffer *shelf);
/* Note that the last snapshot is stored. Call queue_records_expire next. */
void queue_records_stored(struct queue_records *records);
/* Fill an empty array, which must have the capacity, from a stored state. */
void queue_records_restore(struct queue_records *records, const struct group_queue_state *state);
/* Lower `end`, and forget the records from there on. */
void queue_records_cut(struct queue_records *records, int64_t end);

#endif /* STREAMIT_BROKER_QUEUES_RECORDS_H */
