/* broker.h -- struct broker, the state that all folders of the broker share.
 *
 * The folders have an order (README.md), and each calls only the folders before it. This header
 * only declares the struct of each folder, so earlier folders cannot access it. A folder notifies a
 * later folder through a callback that is set when the broker is created.
 */
#ifndef STREAMIT_BROKER_COMMON_BROKER_H
#define STREAMIT_BROKER_COMMON_BROKER_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "broker/common/metrics.h"
#include "broker/common/timeouts.h"
#include "lib/base/list.h"
#include "lib/base/reload.h"
#include "lib/limits/fair_queue.h"
#include "streamit/engine.h"
#include "streamit/plugin.h"

enum { BROKER_SHARDS = 64, BROKER_RETRY_AFTER_MS = 20 };

enum broker_state {
    BROKER_CREATED = 0,
    BROKER_SERVING = 1,
    BROKER_DRAINING = 2,
    BROKER_STOPPED = 3
};

/* The fair queues in front of the executor. A task in one of them never waits for another slot. */
struct broker_fair_queues {
    struct fair_queue cpu;   /* decompression, and requests with many partitions */
    struct fair_queue reads; /* fetches, searches and scans that may wait for the disk */
    struct fair_queue syncs; /* deletions of records and snapshots of producers, which sync files */
    struct fair_queue large; /* one slot: see struct large_batches */
};

struct broker {
    const struct sti_host *host;
    _Atomic int state; /* enum broker_state */
    struct broker_metrics metrics;
    struct broker_timeouts timeouts;
    struct sti_work *pending; /* partitions that are being opened or closed; tasks of fetches */
    struct sti_binding metadata;
    bool clustered; /* metadata is shared with other nodes; constant after start */
    _Atomic uint64_t contact_until_us; /* see broker_is_cut_off */
    _Atomic bool clock_differs; /* the clock differs from other nodes: retention by time pauses */
    _Atomic int64_t clock_behind_ms; /* by how much it is behind them then, or 0 */
    _Atomic bool stalled; /* the disk hangs, and other nodes take over: see cluster/watchdog.c */

    struct reload_kernel kernel;
    /* This node's defaults for topic settings. A reload changes only `storage`. */
    const struct topic_config_defaults *_Atomic defaults;
    struct catalog *catalog; /* the cluster state; read it with catalog_get */
    /* Serializes changes of the cluster state and of the topic table. */
    pthread_mutex_t admin_mu;

    struct broker_limits *limits;
    struct broker_partitions *partitions;
    struct broker_recovery *recovery;
    struct broker_moves *moves;
    struct broker_cluster *cluster;
    struct broker_users *users;
    struct broker_clients *clients;
    struct broker_compaction *compaction;
    struct broker_topics *topics;
    struct broker_tiering *tiering;
    struct broker_requests *requests;
    struct broker_groups *groups;
    struct broker_transactions *transactions;
    struct broker_gateway *gateway;
    struct broker_queues *queues;
    struct broker_fair_queues fair_queues;
    struct broker_losses *losses;
};

/* Size the queues by the cores. At their end, no task may wait or run. */
void broker_fair_queues_init(struct broker_fair_queues *queues, const struct sti_host *host);
void broker_fair_queues_fini(struct broker_fair_queues *queues);

/* Log the reason, and end the process at once with exit status 1. This is for a committed command
 * that this node cannot follow: its state would differ from the rest of the cluster. */
_Noreturn void broker_fatal(const struct broker *broker, const char *what);

/* For a call from the kernel: true if a reload makes it, and not the start of the node. */
static inline bool broker_is_reloading(const struct broker *broker)
{
    return broker->kernel.submit != NULL &&
           broker->host->node_state(broker->host->ctx) != STI_NODE_STARTING;
}

/* True if this node has lost contact with the controller for a session timeout, so other nodes may
 * lead its partitions. The check reads the clock, because nothing else reveals that the process was
 * paused. */
static inline bool broker_is_cut_off(const struct broker *broker, uint64_t now_us)
{
    return broker->clustered &&
           now_us > atomic_load_explicit(&broker->contact_until_us, memory_order_relaxed);
}

/* Pass this as a topic ID to accept whichever topic has the name now. */
static const uint8_t broker_any_topic_id[16] = {0};

/* True if a topic ID is all zero, which means that no ID was given. */
static inline bool broker_id_is_zero(const uint8_t id[16])
{
    uint8_t any = 0;
    for (int i = 0; i < 16; i++) {
        any |= id[i];
    }
    return any == 0;
}

#endif /* STREAMIT_BROKER_COMMON_BROKER_H */
