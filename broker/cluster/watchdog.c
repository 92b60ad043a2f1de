/* watchdog.c -- reacts when this node runs but cannot do its work (decision 0067).
 *
 * If the disk of a replicated partition hangs, the node is stalled. It refuses requests for such
 * partitions, and says so in its answers to pings, so that the controller fences it. If it is the
 * controller, it resigns, because its copy of the metadata may be on the same disk.
 *
 * The ticker runs as an urgent task, since a hung disk can block every executor thread.
 */
#include "broker/cluster/cluster.h"

/* How long /ready and the metrics show a handover. The node cannot see when the link works again. */
enum { FOLLOWERS_LOST_US = 300000000 };

static void report_disk(struct broker *broker, const struct brk_stalls *found)
{
    const struct sti_host *host = broker->host;
    bool hangs = found->hung > 0;
    bool changed = atomic_exchange(&broker->cluster->watchdog.disk_hangs, hangs) != hangs;
    atomic_store(&broker->stalled, found->replicated);
    if (changed) {
        const char *text = hangs ? "a write or sync does not return: other replicas take over the "
                                   "partitions of this node"
                                 : "the disk responds again";
        sti_log(host, hangs ? STI_LOG_ERROR : STI_LOG_INFO, hangs ? "disk_hangs" : "disk_responds",
                text, STI_F_UINT("partitions", found->hung));
        host->health(host->ctx, "disk_hangs", hangs ? STI_HEALTH_NOT_READY : STI_HEALTH_OK, text);
    }
}

static void report_followers(struct broker *broker, const struct brk_stalls *found, uint64_t now)
{
    static const char text[] = "followers that are up did not fetch from this node, so it gave "
                               "partitions to them: check the network between the nodes";
    const struct sti_host *host = broker->host;
    struct brk_watchdog *w = &broker->cluster->watchdog;
    if (found->handed_over > 0) {
        w->followers_lost_until_us = now + FOLLOWERS_LOST_US;
        sti_log(host, STI_LOG_WARN, "followers_lost", text,
                STI_F_UINT("partitions", found->handed_over));
    }
    bool lost = now < w->followers_lost_until_us;
    if (atomic_exchange(&w->followers_lost, lost) != lost) {
        host->health(host->ctx, "followers_lost", lost ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, text);
    }
}

uint64_t brk_watchdog_run(void *ctx)
{
    struct broker *broker = ctx;
    const struct sti_metadata *metadata = sti_metadata_of(&broker->metadata);
    uint64_t now = sti_now_us(broker->host), term;
    struct brk_stalls found = brk_stall_check(broker);
    report_disk(broker, &found);
    report_followers(broker, &found, now);
    if (found.replicated && brk_is_controller(broker, &term) && STI_IFACE_HAS(metadata, resign)) {
        metadata->resign(broker->metadata.self);
    }
    return now + brk_session_us(broker) / BRK_STALL_CHECKS_PER_SESSION;
}
