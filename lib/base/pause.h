/* pause.h -- the times at which the owner of topics can be paused (broker/partition/pauses.c).
 *
 * Periods follow the real-time clock, so that the nodes of a cluster pause together. A period has
 * an open half, and then may have a pause.
 *
 * Like the words of strand.h, READ_MAY_PAUSE is a private agreement, here between the broker and our
 * replication plugin. It is no part of the plugin ABI.
 */
#ifndef STREAMIT_LIB_BASE_PAUSE_H
#define STREAMIT_LIB_BASE_PAUSE_H

#include "streamit/plugin.h"

/* The period is no round number, so that the timers of clients do not keep step with it. */
enum { PAUSE_PERIOD_US = 47000, PAUSE_OPEN_US = PAUSE_PERIOD_US / 2 };

/* A flag for the read of a replica. While the owner is paused, the call then returns
 * STI_E_THROTTLED, and the caller repeats it after pause_left_us. */
#define READ_MAY_PAUSE 0x80000000u

/* The rest of this period's pause, if it has one. It is 0 in the open part. */
static inline uint64_t pause_left_us(const struct sti_host *host)
{
    uint64_t at_us = host->clock_us(host->ctx, STI_CLOCK_REALTIME) % PAUSE_PERIOD_US;
    return at_us < PAUSE_OPEN_US ? 0 : PAUSE_PERIOD_US - at_us;
}

#endif /* STREAMIT_LIB_BASE_PAUSE_H */
