/* adaptive_batching.c -- adaptive batching; see adaptive_batching.h. */
#include "adaptive_batching.h"

#include "streamit/minmax.h"

bool pace_holds(struct pace *pace, uint64_t now_us, uint64_t bytes, bool in_flight)
{
    if (now_us >= pace_pause_us(pace)) {
        pace_reset(pace);
    } else if (pace->streak < PACE_STREAK_MIN + pace->penalty) {
        pace->streak += in_flight ? 1u : 0u;
    } else if (now_us < pace->since_us + PACE_US && pace->bytes + bytes < PACE_BYTES) {
        pace->bytes += bytes;
        return true;
    } else {
        pace->penalty = pace->penalty * 7 / 8;
    }

    pace->since_us = now_us;
    pace->bytes = 0;
    return false;
}

uint64_t pace_pause_us(const struct pace *pace)
{
    return pace->since_us + 2 * (uint64_t)PACE_US;
}

void pace_reset(struct pace *pace)
{
    pace->streak = 0;
}

void pace_missed(struct pace *pace)
{
    pace->penalty = MIN(4 * pace->penalty + PACE_STREAK_MIN, PACE_STREAK_MAX - PACE_STREAK_MIN);
    pace_reset(pace);
}
