/* watchdog.c -- reacts when this node runs but cannot do its work
 * (decisions/replication.md#gray-failures).
 *
 * If the disk of a replicated partition hangs, the node is stalled. It says so in its responses to
 * pings, so that the controller fences it. It refuses requests for such partitions, unless the
 * controller spares it. If it is the controller, it resigns, because its copy of the metadata may
 * be on the same disk.
 *
 * Once other nodes lead, the requests that wait get errors. A request whose memory storage still
 * uses cannot end, and an inline append blocks a whole network thread. So the transports then close
 * connections, which tells a client that the outcome is unknown.
 *
 * A node that has handed over partitions to its followers says that too, and is then not elected as
 * preferred leader. That ends after a waiting time, once all brokers reach the node.
 *
 * The periodic task runs as an urgent task, since a hung disk can block every executor thread.
 */
#include "broker/cluster/cluster.h"
#include "broker/recovery/recovery.h"
#include "streamit/minmax.h"
#include "streamit/transport.h"

enum {
    /* A node whose metadata hangs may never learn that it is fenced. */
    FENCE_CHECKS = 2 * BROKER_CHECKS_PER_SESSION,
    HANDOVER_SESSIONS = 15,  /* the first waiting time after a handover */
    BACKOFF_FACTOR_MAX = 128 /* the longest waiting time, as a multiple of the first one */
};

/* Start the next waiting time, unless one is running. @return false if one is running */
static bool backoff_start(struct broker_backoff *backoff, uint64_t first_us, uint64_t now)
{
    uint64_t longest_us = first_us * BACKOFF_FACTOR_MAX;
    if (now < backoff->until_us) {
        return false;
    }

    bool again = backoff->delay_us > 0 && now < backoff->until_us + longest_us;
    backoff->delay_us = again ? MIN(2 * backoff->delay_us, longest_us) : first_us;
    backoff->until_us = now + backoff->delay_us;
    return true;
}

/* A hanging node that is not fenced stays ready, because clients have no better node to go to. */
static void report_disk(struct broker *broker, const struct broker_progress_report *found,
                        bool not_fenced)
{
    const struct sti_host *host = broker->host;
    struct broker_watchdog *w = &broker->cluster->watchdog;
    bool hangs = found->hung > 0;
    bool refuses = found->replicated && !not_fenced;
    bool changed = atomic_exchange(&w->disk_hangs, hangs) != hangs;

    const char *text;
    int level;
    if (!hangs) {
        text = "the disk responds again";
        level = STI_HEALTH_OK;
    } else if (not_fenced) {
        text = "a disk operation does not return, and no healthier node can take over";
        level = STI_HEALTH_DEGRADED;
    } else {
        text = "a disk operation does not return: healthier replicas, if there are "
               "any, take over the partitions of this node";
        level = STI_HEALTH_NOT_READY;
    }

    atomic_store(&w->silent_disks, found->silent_disks);
    atomic_store(&w->stalled, found->replicated);
    if (changed) {
        sti_log(host, hangs ? STI_LOG_ERROR : STI_LOG_INFO, hangs ? "disk_hangs" : "disk_responds",
                text, STI_F_UINT("disks", found->hung));
    }
    if (atomic_exchange(&broker->stalled, refuses) != refuses || changed) {
        host->health(host->ctx, "disk_hangs", level, text);
    }
}

static void disconnect(void *waited_ms, const struct sti_binding *transport)
{
    const struct sti_transport *vt = (const void *)transport->vtable;
    if (STI_IFACE_HAS(vt, disconnect)) {
        vt->disconnect(transport->self, *(uint32_t *)waited_ms);
    }
}

/* Release the waiting clients, once for each hang. A client that is released before the election
 * would come back to this node. */
static void release_clients(struct broker *broker, const struct broker_progress_report *found,
                            bool fenced)
{
    const struct sti_host *host = broker->host;
    struct broker_watchdog *w = &broker->cluster->watchdog;
    bool refuses = atomic_load(&broker->stalled);

    w->refusing = broker_count_if(refuses, w->refusing);
    w->replaced = broker_count_if(refuses && (fenced || w->refusing > FENCE_CHECKS), w->replaced);

    /* The errors get the time of one check to leave. */
    if (w->replaced == 1) {
        broker_recovery_release_clients(broker);
    } else if (w->replaced == 2) {
        host->each(host->ctx, STI_TRANSPORT_ID, disconnect, &(uint32_t){0});
    }

    /* The clients of other disks keep their connections. */
    if (found->clients_wait) {
        uint32_t waited_ms = (uint32_t)broker->cluster->conf->session_timeout_ms / 2;
        host->each(host->ctx, STI_TRANSPORT_ID, disconnect, &waited_ms);
    }
}

static void report_followers(struct broker *broker, const struct broker_progress_report *found,
                             bool reached_by_all, uint64_t now)
{
    static const char text[] = "followers that are up did not fetch from this node, so it gave "
                               "partitions to them: check the network between the nodes";
    const struct sti_host *host = broker->host;
    struct broker_watchdog *w = &broker->cluster->watchdog;

    if (found->handed_over > 0) {
        (void)backoff_start(&w->handover, HANDOVER_SESSIONS * broker_session_us(broker), now);
        sti_log(host, STI_LOG_WARN, "followers_lost", text,
                STI_F_UINT("partitions", found->handed_over));
    }

    bool lost = now < w->handover.until_us || (atomic_load(&w->followers_lost) && !reached_by_all);
    if (atomic_exchange(&w->followers_lost, lost) != lost) {
        host->health(host->ctx, "followers_lost", lost ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, text);
    }
}

/* A standalone node can only keep a separate disk from blocking the others. */
static uint64_t standalone_run(struct broker *broker)
{
    const struct broker_disks *disks = broker->limits->disks;

    for (uint32_t i = 0; disks != NULL && i < disks->count; i++) {
        if (disks->disks[i]->separate != NULL) {
            (void)broker_progress_check(broker, /* may_hand_over */ false);
            return sti_now_us(broker->host) + broker_session_us(broker) / BROKER_CHECKS_PER_SESSION;
        }
    }
    return BROKER_NEVER; /* until a reload */
}

uint64_t broker_watchdog_run(void *ctx)
{
    struct broker *broker = ctx;
    if (!broker->clustered) {
        return standalone_run(broker);
    }

    const struct sti_metadata *metadata = sti_metadata_of(&broker->metadata);
    uint64_t now = sti_now_us(broker->host);
    uint64_t term;
    struct broker_surroundings around = broker_surroundings_get(broker, now);
    struct broker_progress_report found = broker_progress_check(broker, !around.broker_hangs);

    report_disk(broker, &found, around.not_fenced);
    release_clients(broker, &found, around.fenced);
    report_followers(broker, &found, around.reached_by_all, now);

    /* The wait for offline partitions ends without a new image. */
    const struct catalog_image *image = catalog_get(broker->catalog);
    broker_cluster_check_caught_up(broker, image);
    catalog_unref(image);

    /* A controller whose disk hangs makes way for a healthy node. The backoff keeps it from
     * resigning at every check. */
    bool should_resign =
        found.replicated && around.other_healthy && broker_is_controller(broker, &term);
    if (should_resign && STI_IFACE_HAS(metadata, resign) &&
        backoff_start(&broker->cluster->watchdog.resign, broker_session_us(broker), now)) {
        metadata->resign(broker->metadata.self);
    }
    return now + broker_session_us(broker) / BROKER_CHECKS_PER_SESSION;
}
