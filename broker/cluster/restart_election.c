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
    if (a->epoch != b->epoch && (a->end == b->end || !(is_empty(a) || is_empty(b)))) {
        return a->epoch > b->epoch ? 1 : -1;
    }
    if (a->end != b->end) {
        return a->end > b->end ? 1 : -1;
    }
    return (int)b->corrupt - (int)a->corrupt;
}

/* True if both logs end with the same records, and `b` has missed a deletion that `a` has made.
 * After a loss, the offsets of an empty log may have been given to other records. */
static bool has_deleted_more(const struct catalog_partition *p, const struct broker_replica_end *a,
                             const struct broker_replica_end *b)
{
    return a->known && b->known && a->end == b->end && a->start > b->start &&
           (is_empty(a) ? p->loss_epoch < 0 : a->epoch == b->epoch);
}

int broker_candidate_compare(const struct catalog_partition *p, const struct broker_replica_end *a,
                             const struct broker_replica_end *b)
{
    int order = (int)has_deleted_more(p, a, b) - (int)has_deleted_more(p, b, a);
    return order != 0 ? order : replica_end_compare(a, b);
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
 * @param online, failed  the sets of replicas that have answered so */
static int choose(const struct broker_restart *restart, uint32_t online, uint32_t failed)
{
    const struct catalog_partition *p = restart->partition;
    const struct broker_replica_end *ends = restart->ends;
    uint32_t complete = p->isr | p->eligible, silent = restart->up & ~(online | failed);
    int best = longest(restart, complete & online), other = longest(restart, online & ~complete);

    if (__builtin_popcount(complete & online) >= 2) {
        return best;
    }
    if (restart->newly_down || (silent & complete) != 0 ||
        (silent != 0 && restart->sessions < SILENT_SESSIONS_MAX) ||
        (restart->up != catalog_replica_mask(p->replica_count) && restart->sessions < 1)) {
        return -1;
    }
    if (best < 0) {
        return longest(restart, complete & failed); /* it serves what it can read */
    }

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
    if ((complete & ~restart->up) != 0 && !restart->unclean) {
        return -1;
    }

    return witness >= 0 ? witness : best;
}

void broker_restart_elect(const struct broker_restart *restart, struct catalog_elect *row)
{
    const struct broker_replica_end *ends = restart->ends;
    uint32_t count = restart->partition->replica_count, online = 0, failed = 0;
    for (uint32_t i = 0; i < count; i++) {
        online |= ends[i].known ? 1u << i : 0;
        failed |= ends[i].failed ? 1u << i : 0;
    }

    int leader = choose(restart, online, failed);
    if (leader < 0) {
        return;
    }

    row->leader = restart->partition->replicas[leader];
    row->compared = true;

    for (uint32_t i = 0; i < count; i++) {
        if (ends[i].known && replica_end_compare(&ends[i], &ends[leader]) < 0) {
            row->shorter |= 1u << i;
        }
    }
}
