/* clock.h -- the wall clock for all code that deletes by time. Any thread may read it. */
#ifndef STREAMIT_BROKER_PARTITION_CLOCK_H
#define STREAMIT_BROKER_PARTITION_CLOCK_H

#include "broker/common/broker.h"

/* A reading of both clocks, to recognise a jump of the wall clock. */
struct brk_clock {
    pthread_mutex_t mu; /* a leaf */
    int64_t wall_ms;
    uint64_t monotonic_us; /* read together with wall_ms */
    uint64_t settled_us;   /* the monotonic time at which the pause after a jump ends */
    int64_t behind_ms;     /* how far the jumps of this pause have set the clock back, in sum */
    bool paused;           /* deletion by time is paused */
};

/* Read the wall clock. Returns false if it must not decide a deletion, because it has jumped
 * recently or differs from the clocks of other nodes. */
bool brk_clock_read(struct broker *broker, int64_t *now_ms);
/* Return the wall clock for a time from which an expiry counts, without a recent jump back. */
int64_t brk_clock_stamp(struct broker *broker);

#endif /* STREAMIT_BROKER_PARTITION_CLOCK_H */
