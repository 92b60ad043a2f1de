/* adaptive_batching.c -- adaptive batching; see adaptive_batching.h. */
#include "adaptive_batching.h"

#include <sys/param.h>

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

uint32_t pace_overlaps(uint32_t overlaps, int32_t replicas_synced, uint64_t round_trip_us)
{
    if (replicas_synced <= 0) {
        return 0;
    }
    return round_trip_us <= PACE_QUICK_SYNC_US ? PACE_SLOW_SYNCS : MAX(overlaps, 1u) - 1;
}

void pace_spin_update(struct pace_spin *spin, uint64_t now_us, uint64_t round_trip_us, bool wanted)
{
    enum { PAUSE_FACTOR = 10, PAUSE_MAX_US = 1000000, FORGIVEN_US = 100 };
    if (spin->active && round_trip_us > PACE_SPIN_US) {
        spin->missed_us += round_trip_us;
    } else {
        spin->missed_us -= MIN(spin->missed_us, (uint64_t)FORGIVEN_US);
    }
    if (spin->missed_us >= PACE_MISSED_US) {
        spin->not_before_us = now_us + MIN(PAUSE_FACTOR * spin->missed_us, (uint64_t)PAUSE_MAX_US);
        spin->missed_us = 0;
    }
    spin->active = wanted && now_us >= spin->not_before_us;
}
