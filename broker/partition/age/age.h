/* age.h -- how old records are: the wall clock, and the arrival marks of each replica. */
#ifndef STREAMIT_BROKER_PARTITION_AGE_AGE_H
#define STREAMIT_BROKER_PARTITION_AGE_AGE_H

#include <stdlib.h>

#include "broker/common/broker.h"
#include "broker/common/periodic_task.h"
#include "streamit/internal/arrivals.pb-c.h"

enum {
    BROKER_CLOCK_STEP_MAX_MS = 60000, /* a smaller step of the wall clock is no jump */
    BROKER_CLOCK_JUMPS_MAX = 32,      /* more are forgotten, oldest first */
    BROKER_CLOCK_TIMES_MAX = 3 * (BROKER_CLOCK_JUMPS_MAX + 1)
};

struct broker_log;
struct broker_partition;

/* The times from `from_ms` to `to_ms` were stamped by a clock that was `behind_ms` behind.
 * That is negative for a clock that was ahead. */
struct broker_clock_jump {
    int64_t from_ms, to_ms, behind_ms;
};

struct broker_clock {
    pthread_mutex_t mu; /* a leaf */
    int64_t wall_ms;
    uint64_t monotonic_us; /* read together with wall_ms */
    uint64_t settled_us;   /* the monotonic time at which the pause after a jump ends */
    int64_t behind_ms;     /* how far the jumps of this pause have set the clock back, in sum */
    bool paused;           /* deletion by time is paused */
    bool after_gap;        /* only because the node was off for long */
    int64_t trusted_ms;    /* the last reading outside a pause, perhaps of an earlier run */
    uint64_t started_us;   /* the monotonic time of the start */
    bool started_behind;   /* the start has found the clock earlier than the last run had left it */
    int64_t floor_ms;      /* see broker_clock_floor; this is its value at the monotonic time 0 */
    uint32_t jump_count;
    uint32_t former_count; /* the first jumps are those of earlier runs */
    struct broker_clock_jump jumps[BROKER_CLOCK_JUMPS_MAX];
};

/* The records below `end` whose leader epoch is at most `epoch` had arrived by `time_ms`. An epoch
 * and an offset name the same record on all replicas, so a mark holds on each of them, also after a
 * truncation. */
struct broker_mark {
    int64_t end;
    int64_t time_ms;      /* 0: the records are older than all marks, and count by timestamps */
    int64_t monotonic_ms; /* the same moment, if `is_timed`; negative if it is before the boot */
    int32_t epoch;
    bool is_timed;
};

/* The marks of a replica, oldest first. @locks part->mu */
struct broker_arrivals {
    struct broker_mark *marks;
    uint32_t count;
    bool predates_marks; /* the log was written by a release that kept none */
    bool wanted;         /* the replica was not in sync, so the leader has earlier ones */
    uint64_t late_bytes; /* see broker_arrivals_set_late */
};

/* The note "arrivals". */
struct broker_arrivals_note {
    struct broker_periodic_task periodic_task;
    Streamit__Internal__ArrivalsNote *loaded; /* until all partitions exist */
    _Atomic bool has_doubted;                 /* see broker_arrivals_on_open */
    bool is_first;                            /* the node has started without the note */
    bool failed;                              /* the last write has failed */
    _Atomic bool enabled;                     /* the partitions have their stored marks */
    _Atomic bool unsaved;
};

/* ---- clock.c: the wall clock for all code that deletes by time ------------------------------- */

/* Take the first reading of the clocks. */
void broker_clock_init(struct broker *broker);
/* Read the wall clock. Returns false if it must not decide a deletion, because it has jumped
 * recently or differs from the clocks of other nodes. */
bool broker_clock_read(struct broker *broker, int64_t *now_ms);
/* Return the wall clock for a time from which an expiry counts, without a known error backwards. */
int64_t broker_clock_stamp(struct broker *broker);
/* Return what a stamp would be without the known errors of the clock that made it. */
int64_t broker_clock_correct(struct broker *broker, int64_t stamp_ms, int64_t now_ms);
/* True if the corrected stamp is more than `period_ms` before `now_ms`. */
bool broker_clock_is_older(struct broker *broker, int64_t stamp_ms, int64_t now_ms,
                           int64_t period_ms);
/* Return the time that it is at least, if the clock was right before it went back between two runs.
 * It is 0 once the clock has caught up with that. */
int64_t broker_clock_floor(struct broker *broker);
/* True if the clock went back just before this run, and has not caught up. */
bool broker_clock_may_be_behind(struct broker *broker);
/* Return a time that has surely been reached, or -1. During the pause after a long gap, that is the
 * last time of the previous run. */
int64_t broker_clock_reached(struct broker *broker);
/* True if a time is more than an hour ahead of the clock. */
bool broker_clock_is_future(struct broker *broker, int64_t time_ms);
/* Return the time from which the age of records counts: the later of their newest timestamp and
 * their arrival, but never a timestamp in the future.
 * @param arrived_ms  0: not known, but before the start of this node */
int64_t broker_clock_age_basis(struct broker *broker, int64_t newest_ms, int64_t arrived_ms);
/* Continue from the clock of the previous run. */
void broker_clock_restore(struct broker *broker, const Streamit__Internal__Clock *stored);
/* Pause as after a long gap, because the previous run has not left its time. @locks any */
void broker_clock_doubt(struct broker *broker);
/* Fill in the message for the next run. `times` is the memory of its repeated field. */
void broker_clock_store(struct broker *broker, Streamit__Internal__Clock *out,
                        int64_t times[BROKER_CLOCK_TIMES_MAX]);

/* ---- arrivals.c. All take part->mu, unless they say otherwise. ------------------------------- */

/* Return a time by which the records below `end` had arrived, where `epoch` is that of the last
 * one. It is 0 if their timestamps count alone. */
int64_t broker_arrival_ms(struct broker_partition *part, int32_t epoch, int64_t end);
/* The same without the epoch. It reads a header of the log. */
int64_t broker_arrival_read_ms(struct broker_log *log, int64_t end);
/* Return the time from which the age of the records below `end` counts, by the topic's
 * retention.basis. It reads a header of the log.
 * @param newest_ms  their newest timestamp */
int64_t broker_age_basis_ms(struct broker_log *log, int64_t end, int64_t newest_ms);
/* Mark the end of the log, and drop the marks that no segment needs. @thread strand */
void broker_arrivals_update(struct broker_partition *part, struct broker_log *log);
/* Report the bytes that would be deleted if timestamps counted alone. */
void broker_arrivals_set_late(struct broker_partition *part, uint64_t bytes);
/* Return the marks with one for the end of the log, in one allocation that the caller frees.
 * @param with_ages  for another node, whose clock may differ */
Streamit__Internal__Arrivals *broker_arrivals_export(struct broker_partition *part, bool with_ages);
/* Replace the marks, unless the message has none or is malformed. */
void broker_arrivals_import(struct broker_partition *part, const Streamit__Internal__Arrivals *m);
/* Set whether the replica must ask its leader for marks. */
void broker_arrivals_set_wanted(struct broker_partition *part, bool wanted);
/* The log was opened. @locks part->mu held */
void broker_arrivals_on_open(struct broker_partition *part);

/* The replica is new and not in sync, or has just caught up. @locks part->mu held */
static inline void broker_arrivals_on_catch_up(struct broker_arrivals *arrivals)
{
    arrivals->wanted = true;
}

/* @locks part->mu held */
static inline bool broker_arrivals_are_wanted(const struct broker_arrivals *arrivals)
{
    return arrivals->wanted;
}

static inline void broker_arrivals_fini(struct broker_arrivals *arrivals)
{
    free(arrivals->marks);
}

/* ---- arrivals_note.c ------------------------------------------------------------------------- */

/* Read the note before the partitions are created, and end that with `loaded`. The first blocks. */
void broker_arrivals_load(struct broker *broker);
void broker_arrivals_loaded(struct broker *broker);
/* Give a partition of the start its stored marks, before it is opened. */
void broker_arrivals_restore(struct broker_partition *part);
/* Write the note in a few seconds. This is cheap. @locks any */
void broker_arrivals_schedule(struct broker *broker);
/* The periodic task function that writes the note, and reports late records. */
uint64_t broker_arrivals_run(void *ctx);
/* Write the note for the last time, after the partitions were closed. */
void broker_arrivals_stop(struct broker *broker);

#endif /* STREAMIT_BROKER_PARTITION_AGE_AGE_H */
