/* adaptive_batching.h -- adaptive batching: decides when a producer without linger_ms holds partial
 * batches.
 *
 * A request costs a node far more than a record, and a node that responds faster only gets more
 * requests. So a steady stream of records is sent once per PACE_US (decisions/client.md#batching).
 *
 * The first record after the interval releases the held ones, so no exact timer is needed. If no
 * such record comes, holding was a mistake: the stream has ended, or the application waits for its
 * reports. The producer then stops holding, and needs a longer stream before it tries again.
 *
 * These functions only compute. The caller provides the time and the lock.
 */
#ifndef STREAMIT_CLIENT_ADAPTIVE_BATCHING_H
#define STREAMIT_CLIENT_ADAPTIVE_BATCHING_H

#include <stdbool.h>
#include <stdint.h>

enum {
    PACE_US = 500,
    PACE_BYTES = 128 << 10, /* a request of this size is sent without a delay */
    PACE_STREAK_MIN = 16,
    PACE_STREAK_MAX = 4096,
};

/* All zero at the start. */
struct pace {
    uint64_t since_us; /* when records were last released */
    uint64_t bytes;    /* held since then */
    uint32_t streak;   /* batches without a pause that began while a request was in flight */
    uint32_t penalty;  /* the stream is steady at a streak of PACE_STREAK_MIN plus this */
};

/* Count a record that begins a batch, or that arrives while others are held.
 * @param in_flight  a request has no response yet, so the application did not wait for it
 * @return true: hold the record; false: send it, and all held records */
bool pace_holds(struct pace *pace, uint64_t now_us, uint64_t bytes, bool in_flight);
/* Return the time at which the stream counts as paused. Held records must then be sent. */
uint64_t pace_pause_us(const struct pace *pace);
/* End the steady stream, because batches become full without being held. */
void pace_reset(struct pace *pace);
/* Records were held in vain. That ends the steady stream. */
void pace_missed(struct pace *pace);

#endif /* STREAMIT_CLIENT_ADAPTIVE_BATCHING_H */
