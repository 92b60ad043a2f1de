/* broker.h -- struct broker: what all folders of the broker share.
 *
 * The folders have an order (README.md), and each calls only those before it. The state of each
 * folder is a struct that is defined in its own headers. It is only a name here, so earlier folders
 * cannot access it. To report something to a later folder, a folder calls a function pointer that
 * was set when the broker was created.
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
#include "streamit/plugin.h"

enum { BRK_SHARDS = 64, BRK_RETRY_AFTER_MS = 20 };

enum brk_state { BRK_CREATED = 0, BRK_SERVING = 1, BRK_DRAINING = 2, BRK_STOPPED = 3 };

/* Counts work that a stop must wait for. */
struct brk_pending {
    pthread_mutex_t mu; /* a leaf */
    pthread_cond_t ended;
    uint32_t count; /* @locks mu */
};

struct broker {
    const struct sti_host *host;
    _Atomic int state; /* enum brk_state */
    struct brk_metrics metrics;
    struct brk_timeouts timeouts;
    struct brk_pending pending; /* opens and closes of partitions */
    struct sti_binding metadata;
    bool clustered; /* the metadata is shared with other nodes; constant from start on */
    _Atomic uint64_t contact_until_us; /* see brk_is_cut_off */
    _Atomic bool clock_differs; /* from those of other nodes: nothing is deleted by its age */

    const struct topic_config_defaults *defaults; /* of the settings of topics */
    struct catalog *catalog;                      /* the state of the cluster: cat_get */
    pthread_mutex_t admin_mu;                     /* changes of it, and of the table of topics */

    struct brk_limits *limits;
    struct brk_partitions *partitions;
    struct brk_cluster *cluster;
    struct brk_users *users;
    struct brk_compaction *compaction;
    struct brk_topics *topics;
    struct brk_requests *requests;
    struct brk_groups *groups;
};

void brk_pending_init(struct brk_pending *pending);
void brk_pending_fini(struct brk_pending *pending);
void brk_pending_add(struct brk_pending *pending, uint32_t count);
/* One has ended. The caller must not use the broker afterwards: a stop may have waited for this. */
void brk_pending_end(struct brk_pending *pending);
/* Wait until none is left. @return false: not within `deadline_ms` */
bool brk_pending_wait(struct brk_pending *pending, uint32_t deadline_ms);

/* Log the reason and abort. For a committed change that cannot be applied: without it, the state of
 * this node would be wrong. */
_Noreturn void brk_fatal(const struct broker *broker, const char *what);

/* May other nodes lead by now what this one takes for its own? The controller has not heard of a
 * node of a cluster for a session, or this process was paused: it goes by the clock, since after a
 * pause nothing else says so. */
static inline bool brk_is_cut_off(const struct broker *broker, uint64_t now_us)
{
    return broker->clustered &&
           now_us > atomic_load_explicit(&broker->contact_until_us, memory_order_relaxed);
}

static inline bool brk_id_is_zero(const uint8_t id[16])
{
    uint8_t any = 0;
    for (int i = 0; i < 16; i++) {
        any |= id[i];
    }
    return any == 0;
}

#endif /* STREAMIT_BROKER_COMMON_BROKER_H */
