/* replica_timers.h -- measures for how long each replica that is out of sync has failed.
 *
 * A replica fails while it cannot catch up for a cause on its own side: its node is fenced or in a
 * crash loop, its disk is down, or its node reports it as stalled. A replica that is only slow does
 * not fail, however far it lags.
 *
 * The timer of a replica runs while it fails and its partition has a leader to copy from. Only a
 * return to the in-sync replicas resets the timer, so the failures of a crash loop add up.
 *
 * The functions read no clock and take no lock. One thread at a time may use a set of timers.
 */
#ifndef STREAMIT_BROKER_CATALOG_REPLICA_TIMERS_H
#define STREAMIT_BROKER_CATALOG_REPLICA_TIMERS_H

#include "broker/catalog/placement.h"
#include "lib/base/hash_table.h"

/* It is empty if it is all zero. */
struct catalog_timers {
    /* The results of the last update. */
    struct catalog_failure *failures; /* the replicas that fail now, in any order */
    uint32_t failure_count;
    uint32_t overdue_count; /* of those failures */

    const struct catalog_image *image; /* of the last call of catalog_timers_follow; a reference */
    struct hash_table replicas;        /* one timer for each replica that is out of sync */
    struct hash_table nodes;           /* the latest starts of each node */
    uint64_t updated_us;
};

/* Add and remove timers for all commands since the last call. The timers keep a reference to
 * `image`, which must not be older than that of the last call.
 * @param now_us  a monotonic time */
void catalog_timers_follow(struct catalog_timers *timers, const struct catalog_image *image,
                           uint64_t now_us);

/* Count the time since the last update for the replicas that failed then and still do, and list
 * the failures. Call catalog_timers_follow first.
 * @param space     the newest reports; may be NULL. Without a report, only a node can fail
 * @param after_us  broker.repair_after_ms: a failure that has lasted this long is overdue
 * @param paused    do not count this time, because it belongs to an outage */
void catalog_timers_update(struct catalog_timers *timers, const struct catalog_space *space,
                           uint64_t now_us, uint64_t after_us, bool paused);

/* Free the timers, and make the set empty. */
void catalog_timers_fini(struct catalog_timers *timers);

#endif /* STREAMIT_BROKER_CATALOG_REPLICA_TIMERS_H */
