/* compaction.h -- log compaction: topics with cleanup.policy=compact keep the last record of each
 * key. Every replica, leader or follower, compacts its own copy. README.md has the rules. */
#ifndef STREAMIT_BROKER_COMPACTION_COMPACTION_H
#define STREAMIT_BROKER_COMPACTION_COMPACTION_H

#include "broker/catalog/image.h"
#include "broker/cluster/cluster.h"
#include "broker/common/periodic_task.h"
#include "broker/compaction/filter.h"
#include "broker/compaction/output.h"
#include "broker/partition/partition.h"
#include "broker/storage_moves/storage_moves.h"
#include "streamit/peer.h"

struct broker_compaction_conf {
    int64_t bytes_per_s, interval_ms, memory_bytes, parallel;
};

/* The most memory for the offset map of one run. */
static inline size_t broker_compaction_map_bytes(const struct sti_host *host,
                                                 const struct broker_compaction_conf *conf)
{
    /* The default holds the keys of any plain batch of 1 MiB, which another node may have
     * accepted. */
    uint64_t least = conf->memory_bytes > 0 ? 1024 : 4u << 20;
    int64_t configured = conf->memory_bytes > 0 ? conf->memory_bytes : -1;
    uint64_t bytes = pool_total(host, POOL_COMPACTION, configured) / (uint64_t)(conf->parallel + 1);
    return (size_t)(bytes < least ? least : bytes);
}

enum { BROKER_COMPACTION_PARALLEL_MAX = 64 };

/* The slot of one run. The periodic task takes it, and the run clears `in_use` when it ends. */
struct broker_cleaner_slot {
    _Atomic bool in_use;
    uint64_t client_key, dirty; /* of the partition; only the periodic task uses them */
};

struct broker_compaction {
    const struct broker_compaction_conf *conf;
    size_t key; /* of struct broker_cleaner in a partition */
    struct broker_periodic_task periodic_task;
    _Atomic uint32_t running; /* at least the number of taken slots */
    _Atomic uint32_t heavy;   /* runs that may decompress without a limit; at most `parallel` */
    _Atomic bool crowded;     /* all slots are taken, and an owner without one waits */
    bool unsupported;         /* the periodic task has found a topic whose engine cannot compact */
    uint64_t last_owner;      /* of the newest run; only the periodic task uses it */
    uint64_t rest_us;         /* the periodic task checks no partitions before this time */
    uint64_t roll_us;         /* and closes no segments before this one */
    /* One run at a time has a large batch. That can take seconds, so it does not use
     * queues.large. */
    pthread_mutex_t large_mu;
    struct broker_cleaner_slot slots[BROKER_COMPACTION_PARALLEL_MAX + 1];
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_compaction_init(struct broker *broker, const void *conf);
void broker_compaction_fini(struct broker *broker);
/* Start the periodic task that chooses partitions to compact. */
void broker_compaction_start(struct broker *broker);
/* Start no more runs. A run in progress ends before its partition is closed. */
void broker_compaction_stop(struct broker *broker);
/* Check that a produced batch can be compacted, and can still be read and replicated afterwards.
 * @param inflated  the bytes to which its records decompress; 0 if it has no codec
 * @return STI_OK, STI_E_MESSAGE_TOO_LARGE
 * @thread any */
[[nodiscard]] int broker_compaction_check_batch(const struct broker_partition *part,
                                                const struct sti_batch_header *header,
                                                uint64_t inflated, struct sti_err *err);

/* Say whether a coordinator finds its log too long. Any dirty segment is due then. Any thread. */
void broker_compaction_set_wanted(struct broker_partition *part, bool wanted);
/* Note that a replay by a coordinator begins or ends. No run begins during one. Any thread. */
void broker_compaction_on_replay(struct broker_partition *part, bool begins);

/* What this folder keeps for each partition. */
struct broker_cleaner {
    _Atomic uint64_t retry_us; /* no run begins before this time */
    _Atomic int32_t replays;
    _Atomic bool running, wanted;
};

static inline struct broker_cleaner *broker_cleaner_of(struct broker_partition *part)
{
    return broker_partition_extension(part, part->broker->compaction->key);
}

/* ---- tombstone_horizon.c -------------------------------------------------------------------- */

struct broker_horizon {
    void (*done)(struct broker_horizon *horizon); /* runs once, on any thread */
    _Atomic int64_t
        /* All other replicas are compacted up to this offset. 0: unknown; INT64_MAX: there are
         * none. */
        end;
    _Atomic uint32_t pending; /* open requests, plus one while they are being sent */
    int32_t partition_epoch;
    struct broker_horizon_request {
        struct broker_ends_query query;
        struct broker_horizon *horizon;
    } requests[CATALOG_REPLICATION_MAX];
};
/* Ask the other replicas how far they are compacted. Sets `end`, and then calls `done`. */
void broker_horizon_query(struct broker_partition *part, struct broker_horizon *horizon);

/* ---- cleaner.c ------------------------------------------------------------------------------ */

/* The input of one compaction run. */
struct broker_compact_plan {
    struct broker_partition *part; /* holds a reference; its cleaner is `running` */
    struct broker_log *log;        /* from broker_log_get */
    int64_t end;                   /* compact up to this segment boundary */
    int64_t now_ms, delete_retention_ms;
    int64_t segment_bytes;
    int64_t retention_ms; /* -1: segments are not deleted by age */
    struct broker_cleaner_slot *slot;
};
/* Start a run, which takes its own references. */
void broker_compact_begin(const struct broker_compact_plan *plan);

#endif /* STREAMIT_BROKER_COMPACTION_COMPACTION_H */
