/* groups.h -- consumer groups: what the broker's interface offers of them, and the state of this
 * folder. */
#ifndef STREAMIT_BROKER_GROUPS_GROUPS_H
#define STREAMIT_BROKER_GROUPS_GROUPS_H

#include "broker/requests/requests.h"
#include "streamit/peer.h"

#define BRK_OFFSETS_TOPIC "__consumer_offsets"

enum { BRK_OFFSETS_PARTITIONS_MAX = 1000 };

struct grp_shard;

struct brk_groups_conf {
    const char *assignment; /* instance; NULL: the only one */
    int64_t partitions;     /* of the offsets topic, when it is created */
    int64_t retention_ms;   /* of offsets */
    int64_t session_timeout_ms, session_timeout_min_ms, session_timeout_max_ms;
    int64_t rebalance_timeout_ms;
    int64_t members_max; /* of a group */
    int64_t groups_max;  /* of one partition of the offsets topic */
};

struct brk_groups {
    const struct brk_groups_conf *conf;
    struct sti_binding assignment;                        /* vtable NULL: there is none */
    pthread_mutex_t mu;                                   /* a leaf, for all below */
    struct grp_shard *shards[BRK_OFFSETS_PARTITIONS_MAX]; /* made when this node leads one first */
    bool draining, stopping;
    struct brk_pending pending;    /* shards that have not ended */
    bool creating;                 /* the offsets topic */
    bool minimal_config;           /* its storage cannot honour all settings */
    uint64_t create_us;            /* not before */
    struct brk_ticker maintenance; /* offsets_topic.c */
    struct brk_proposal proposal;  /* the command under way while `keeping` */
    _Atomic bool proposing;
    struct broker *broker;
    struct sti_collector collector; /* lag.c, as are the metrics */
    struct sti_metric *rebalances, *commits, *skipped;
    struct sti_histogram *rebalance_us;
};

void brk_groups_init(struct broker *broker, const struct brk_groups_conf *conf);
void brk_groups_fini(struct broker *broker);
/* Find the assignment plugin. @return STI_OK, STI_E_NOT_FOUND (the one that is configured),
 * STI_E_PRECONDITION (there are several) */
int brk_groups_bind(struct broker *broker, struct sti_err *err);
/* A partition was opened or has another role: struct brk_partitions_callbacks. */
void brk_groups_on_role(struct brk_partition *part);
/* See struct brk_cluster_callbacks. */
void brk_groups_serve_log_offsets(struct broker *broker, struct sti_peer_incoming *incoming);
/* Work that repeats, and metrics. */
void brk_groups_start(struct broker *broker);
/* Answer all calls that wait, and take no more. */
void brk_groups_drain(struct broker *broker);
/* Let go of everything, and end the metrics: before the partitions are closed, and wait for that
 * after it.
 * @return false: not within the deadline */
void brk_groups_stop(struct broker *broker);
bool brk_groups_stopped(struct broker *broker, uint32_t deadline_ms);

/* ---- calls of the broker interface: see struct sti_broker ---- */

int brk_group_poll(void *self, struct sti_group_poll *call, struct sti_err *err);
void brk_group_poll_cancel(void *self, struct sti_group_poll *call);
int brk_group_call(void *self, struct sti_group_call *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_GROUPS_GROUPS_H */
