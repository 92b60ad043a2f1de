/* restart_election.c -- chooses a leader when every available complete replica has restarted.
 *
 * A replica is complete if it is in sync or eligible. After a crash its node may have started from
 * a snapshot of its disk without noticing that. So one complete replica alone proves nothing, but
 * the longer log of two has every acknowledged record.
 *
 * If only one complete replica is up, the election waits a session timeout for the other replicas.
 * The wait begins again when one of them goes down, and with each new controller. A replica that
 * has left the ISR is then elected if its log has more than the complete one. Its log may also end
 * with records of a newer epoch that were never acknowledged, and lack older ones that were
 * acknowledged later. If the responses allow both readings, the election waits for a second
 * complete replica.
 *
 * Everything here is a pure function. unclean_recovery.c collects the responses.
 */
#include "broker/cluster/cluster.h"

/* How long the election waits for a replica that is up, is not complete, and does not respond. */
enum { SILENT_SESSIONS_MAX = 15 };

/* An intact log without records has no epoch. Its records may have been deleted. */
static bool is_empty(const struct broker_replica_end *end)
{
    return end->known && end->epoch < 0;
}

/* Returns a positive number if log `a` is the better one, a negative one if `b` is, else 0. */
static int replica_end_compare(const struct broker_replica_end *a,
                               const struct broker_replica_end *b)
{
    /* The newer epoch wins. But an empty log has none, so its end offset counts first. */
    bool any_empty = is_empty(a) || is_empty(b);
    if (a->epoch != b->epoch && (a->end == b->end || !any_empty)) {
        return a->epoch > b->epoch ? 1 : -1;
    }
    if (a->end != b->end) {
        return a->end > b->end ? 1 : -1;
    }

    /* Of two logs that end alike, the intact one is better. */
    return (int)b->corrupt - (int)a->corrupt;
}

/* True if both logs end with the same records, and `b` has missed a deletion that `a` has made.
 * After a loss, the offsets of an empty log may have been given to other records. */
static bool has_deleted_more(const struct catalog_partition *p, const struct broker_replica_end *a,
                             const struct broker_replica_end *b)
{
    bool same_end = a->known && b->known && a->end == b->end;
    if (!same_end || a->start <= b->start) {
        return false;
    }

    if (is_empty(a)) {
        return p->loss_epoch < 0;
    }
    return a->epoch == b->epoch;
}

int broker_candidate_compare(const struct catalog_partition *p, const struct broker_replica_end *a,
                             const struct broker_replica_end *b)
{
    /* Deleted records would return if the replica that missed the deletion led. */
    if (has_deleted_more(p, a, b)) {
        return 1;
    }
    if (has_deleted_more(p, b, a)) {
        return -1;
    }

    return replica_end_compare(a, b);
}

/* Returns the first replica in `set` that has the best log, or -1 if the set is empty. */
static int longest(const struct broker_restart *restart, uint32_t set)
{
    const struct catalog_partition *p = restart->partition;
    const struct broker_replica_end *ends = restart->ends;
    int best = -1;
    for (; set != 0; set &= set - 1) {
        int i = __builtin_ctz(set);
        if (best < 0 || broker_candidate_compare(p, &ends[i], &ends[best]) > 0) {
            best = i;
        }
    }
    return best;
}

/* Returns the replicas in `set` whose high watermark proves that replica `best` lacks acknowledged
 * records. */
static uint32_t acknowledged_beyond(const struct broker_replica_end *ends, uint32_t set, int best)
{
    uint32_t found = 0;
    for (; set != 0; set &= set - 1) {
        int i = __builtin_ctz(set);
        if (ends[i].high_watermark > ends[best].end &&
            replica_end_compare(&ends[i], &ends[best]) > 0) {
            found |= 1u << i;
        }
    }
    return found;
}

/* Returns the replica that must lead, or -1 if the election must wait.
 * @param online, failed  the sets of replicas that have reported these states */
static int choose(const struct broker_restart *restart, uint32_t online, uint32_t failed)
{
    const struct catalog_partition *p = restart->partition;
    const struct broker_replica_end *ends = restart->ends;
    uint32_t complete = p->isr | p->eligible;
    uint32_t silent = restart->up & ~(online | failed);
    int best = longest(restart, complete & online);
    int other = longest(restart, online & ~complete);

    /* One of two complete replicas may be a snapshot, but then the other has the records. */
    if (__builtin_popcount(complete & online) >= 2) {
        return best;
    }

    /* Wait for more logs: without a limit only for a complete replica that is up. */
    bool waits_for_response =
        (silent & complete) != 0 || (silent != 0 && restart->sessions < SILENT_SESSIONS_MAX);
    bool waits_for_start =
        restart->up != catalog_replica_mask(p->replica_count) && restart->sessions < 1;
    if (restart->newly_down || waits_for_response || waits_for_start) {
        return -1;
    }

    if (best < 0) {
        return longest(restart, complete & failed); /* it serves what it can read */
    }

    /* No other log has more, so nothing suggests that the complete one is a snapshot. */
    if (other < 0 || replica_end_compare(&ends[other], &ends[best]) <= 0) {
        return best;
    }

    /* A replica outside the ISR may also have missed a deletion of records. */
    bool contains = ends[other].epoch == ends[best].epoch && ends[other].start >= ends[best].start;

    /* The proof may come from a shorter log. A longer one with the same last epoch contains it. */
    int witness = longest(restart, acknowledged_beyond(ends, online & ~complete, best));
    if (contains || (witness >= 0 && ends[witness].epoch == ends[other].epoch)) {
        return other;
    }

    /* Either log may lack acknowledged records. Only a second complete replica can tell. */
    if ((complete & ~restart->up) != 0 && !restart->unclean) {
        return -1;
    }

    return witness >= 0 ? witness : best;
}

void broker_restart_elect(const struct broker_restart *restart, struct catalog_elect *elect)
{
    const struct broker_replica_end *ends = restart->ends;
    uint32_t count = restart->partition->replica_count;
    uint32_t online = 0;
    uint32_t failed = 0;
    for (uint32_t i = 0; i < count; i++) {
        if (ends[i].known) {
            online |= 1u << i;
        }
        if (ends[i].failed) {
            failed |= 1u << i;
        }
    }

    int leader = choose(restart, online, failed);
    if (leader < 0) {
        return;
    }

    elect->leader = restart->partition->replicas[leader];
    elect->compared = true;

    /* A shorter log may be a snapshot. The state machine cannot see logs, so tell it which. */
    for (uint32_t i = 0; i < count; i++) {
        if (ends[i].known && replica_end_compare(&ends[i], &ends[leader]) < 0) {
            elect->shorter |= 1u << i;
        }
    }
}
