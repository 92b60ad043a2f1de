/* compaction.h -- topics with cleanup.policy=compact keep the last record of each key.
 *
 * README.md has the rules. Each replica compacts its own copy of a partition, whether it leads or
 * not.
 */
#ifndef STREAMIT_BROKER_COMPACTION_COMPACTION_H
#define STREAMIT_BROKER_COMPACTION_COMPACTION_H

#include "broker/catalog/image.h"
#include "broker/common/ticker.h"
#include "broker/compaction/filter.h"
#include "broker/compaction/output.h"
#include "broker/partition/partition.h"
#include "streamit/peer.h"

struct brk_compaction_conf {
    int64_t bytes_per_s, interval_ms, memory_bytes, parallel;
};

struct brk_compaction {
    const struct brk_compaction_conf *conf;
    struct brk_ticker ticker;
    _Atomic uint32_t running;
};

void brk_compaction_init(struct broker *broker, const struct brk_compaction_conf *conf);
void brk_compaction_fini(struct broker *broker);
void brk_compaction_start(struct broker *broker);
/* Begin no more runs. Those that are under way end before their partitions are closed. */
void brk_compaction_stop(struct broker *broker);

/* ---- tombstone_horizon.c: how far have all replicas been compacted? ---- */

struct brk_horizon {
    void (*done)(struct brk_horizon *horizon); /* any thread, once */
    _Atomic int64_t
        end; /* every other replica was compacted up to there; INT64_MAX: there is none */
    _Atomic uint32_t pending; /* questions, and one for who asks them */
    int32_t partition_epoch;
    uint32_t count;
    struct brk_horizon_request {
        struct sti_peer_call call;
        struct brk_horizon *horizon;
    } requests[CAT_REPLICATION_MAX];
};
void brk_horizon_query(struct brk_partition *part, struct brk_horizon *horizon);

/* ---- cleaner.c: one partition is compacted once ---- */

/* What a run shall do. */
struct brk_compact_plan {
    struct brk_partition *part;          /* with a reference, and marked as `compacting` */
    struct sti_storage_partition *store; /* of a read that has begun: the run ends it */
    int64_t end;                         /* the end of a closed segment that may be compacted */
    int64_t now_ms, delete_retention_ms;
};
/* @return false: no memory; the plan is still the caller's */
bool brk_compact_begin(const struct brk_compact_plan *plan);

#endif /* STREAMIT_BROKER_COMPACTION_COMPACTION_H */
