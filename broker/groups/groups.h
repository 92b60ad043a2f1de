/* groups.h -- the group coordinator: its node-wide state, lifecycle and entry points. */
#ifndef STREAMIT_BROKER_GROUPS_GROUPS_H
#define STREAMIT_BROKER_GROUPS_GROUPS_H

#include "broker/catalog/catalog.h"
#include "broker/common/plugin_queue.h"
#include "broker/coordinator/coordinator.h"
#include "broker/groups/state/group.h"
#include "broker/limits/quota.h"
#include "broker/requests/requests.h"
#include "lib/limits/resource_pool.h"
#include "streamit/gateway.h"
#include "streamit/peer.h"

#define BROKER_OFFSETS_TOPIC CATALOG_OFFSETS_TOPIC

enum { BROKER_OFFSETS_PARTITIONS_MAX = COORDINATOR_SHARDS_MAX };

struct group_shard;

/* True for the name of a plugin's group. Its members live as long as their nodes, so an operator
 * cannot stop them for a reset. And a site may be switched off for longer than offsets are kept. */
static inline bool group_is_of_plugin(const char *name)
{
    return strncmp(name, STI_PLUGIN_GROUP_PREFIX, sizeof STI_PLUGIN_GROUP_PREFIX - 1) == 0;
}

struct broker_groups_conf {
    const char *assignment; /* name of the plugin instance; NULL: the only one */
    int64_t partitions;     /* partition count for a new offsets topic */
    int64_t retention_ms;   /* after this time without use, offsets are expired */
    bool keeps_expired;     /* see expiry.c */
    bool keeps_failed;      /* see ../queues/jobs.c */
    int64_t session_timeout_ms, session_timeout_min_ms, session_timeout_max_ms;
    int64_t rebalance_timeout_ms;
    int64_t initial_delay_ms; /* of the first rebalance of a classic group */
    int64_t members_max;      /* per group */
    int64_t bytes_max;
    int64_t query_bytes_max;
    int64_t lookups_max;
};

/* A name that members can ask for, and its plugin. */
struct group_assignor {
    char name[GROUP_ASSIGNOR_MAX + 1]; /* "" for the default, one of Kafka's, or an instance */
    struct sti_binding plugin;
    _Atomic bool wanted; /* a group has used this name since the start */
};

/* The assignors, in the order above. A reload makes a new set; all are freed with the broker. */
struct group_assignors {
    struct group_assignors *older;
    uint32_t count; /* 0 if the node has no assignment plugin */
    struct group_assignor *all;
};

/* The losses that `streamit doctor` shows for a day. */
enum group_loss { GROUP_LOST_JOBS, GROUP_LOST_BACKLOG, GROUP_LOST_TOMBSTONES, GROUP_LOSS_KINDS };

struct group_losses {
    pthread_mutex_t mu;
    struct broker_periodic_task clearing;
    struct {
        uint64_t count;        /* of the reports since the condition was set */
        uint64_t until_us;     /* when it is cleared */
    } shown[GROUP_LOSS_KINDS]; /* @locks mu */
};

struct broker_groups {
    const struct broker_groups_conf *conf;
    struct group_assignors *_Atomic assignors;
    _Atomic uint32_t assigning;   /* inline calls of assignment plugins in progress */
    struct resource_pool state;   /* the bytes of all groups: see memory.h */
    struct resource_pool queries; /* the bytes of descriptions, listings and resets in progress */
    struct resource_pool lookups; /* counts open queries for offsets: see group_query_open */
    struct fair_queue listing;    /* one listing of each client at a time */
    struct plugin_queue assignments; /* for plugins without STI_ASSIGNMENT_INLINE */
    struct coordinator coordinator;
    _Atomic(struct group_shard *) overdrawing; /* the one whose load may exceed `state`, or NULL */
    /* The calls of queue_store.c that may run a shard on their own thread. The stop waits for
     * them. */
    struct sti_work *entering;
    _Atomic bool stopping;
    struct broker *broker;
    struct sti_collector collector; /* exports the lag */
    pthread_mutex_t lags_mu;        /* calls must not wait while the metrics are read */
    struct list lags;    /* see lag.c. The entries of one client are adjacent. @locks lags_mu */
    struct list reports; /* the lags of other nodes: see cluster_lag.c. @locks lags_mu */
    struct broker_periodic_task polling; /* refreshes them, only on a node without partitions */
    struct group_losses losses;
    struct sti_metric *rebalances, *commits, *skipped;
    struct sti_histogram *rebalance_us;
    /* Make this node, as a leader, forget all its state for a queue group, after a reset or a
     * deletion. No delivery uses that state after the return. Any thread; it does not block. */
    void (*drop_queue)(struct broker *broker, const char *group);
    /* Make this node, if it leads the partition, load the state of a queue group write its dead
     * letters, and report the records that the log has lost. `payer` is the client that is charged. Any thread; it does not block. */
    void (*resume_queue)(struct broker *broker, const char *group, const uint8_t topic_id[16],
                         int32_t partition, const char *payer);
    /* Count, log and show the records of a queue group that were deleted with their topic. */
    void (*report_queue_deleted)(struct broker *broker, const char *group, const char *topic,
                                 int64_t records);
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_groups_init(struct broker *broker, const void *options);
void broker_groups_fini(struct broker *broker);
/* Bind the assignment plugins, at the start and after a reload. Groups use them from their next
 * assignment on. @param name  the default instance; NULL: the only one, if there is one
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_PRECONDITION (there are several), STI_E_ABI_MISMATCH */
[[nodiscard]] int broker_groups_bind(struct broker *broker, const char *name, struct sti_err *err);
/* Find an assignor by its name. Any thread. @return NULL if there is none */
struct group_assignor *group_assignor_find(const struct group_assignors *set, const char *name);
/* The assignor that most members ask for, or else the default. NULL if the set is empty. */
struct group_assignor *group_assignor_for(const struct group_assignors *set,
                                          const struct consumer_group *group);
/* Check that a reload keeps the assignors that groups have used. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int broker_assignors_check(struct broker *broker, struct reload_bindings planned,
                                         struct sti_err *err);
/* True if an assignment instance may be called now or later. Any thread. */
bool broker_groups_use(struct broker *broker, const struct sti_binding *assignment);
/* The callback for a partition that was opened or has a new role. Ignores other topics. */
void broker_groups_on_role(struct broker_partition *part);
/* The callback `transaction_ended` of broker/partition. Ignores other topics. */
void broker_groups_on_marker(struct broker_partition *part, int64_t producer_id);
/* Respond to the offset query of another coordinator. */
void broker_groups_serve_log_offsets(struct broker *broker, struct sti_peer_incoming *incoming);
/* Respond to a node without partitions that asks for the lag of the groups of this node. */
void broker_groups_serve_lags(struct broker *broker, struct sti_peer_incoming *incoming);
/* Load or store the state of a queue for a leader on another node: the peer method
 * "queue_store". */
void broker_groups_serve_queue_store(struct broker *broker, struct sti_peer_incoming *incoming);
/* Call `resume_queue` for a coordinator: the peer method "queue_resume". */
void broker_groups_serve_queue_resume(struct broker *broker, struct sti_peer_incoming *incoming);
/* Confirm a change of a queue group (broadcast.h): the peer method "queue_change". */
void broker_groups_serve_broadcast(struct broker *broker, struct sti_peer_incoming *incoming);
/* Set the condition of a loss for a day. Its detail has the names, `what`, and how
 * many such reports there were. Any thread, without a lock. */
void broker_groups_show_loss(struct broker *broker, enum group_loss kind, const char *what,
                             const char *group, const char *topic);
/* Register the metrics and, in a cluster, start the maintenance of the offsets topic. */
void broker_groups_start(struct broker *broker);
/* Unload all shards. Waiting and later calls fail with STI_E_UNAVAILABLE. */
void broker_groups_drain(struct broker *broker);
/* Start to stop all shards, and unregister the metrics. Call it before the partitions are
 * closed. */
void broker_groups_stop(struct broker *broker);
/* Wait for the shards, after the partitions are closed. @return false on timeout */
bool broker_groups_stopped(struct broker *broker, uint32_t deadline_ms);

/* ---- struct sti_broker documents these calls and their errors ------------------------------- */

[[nodiscard]] int broker_group_poll(void *self, struct sti_group_poll *call, struct sti_err *err);
void broker_group_poll_cancel(void *self, struct sti_group_poll *call, bool client_gone);
[[nodiscard]] int broker_group_call(void *self, struct sti_group_call *call, struct sti_err *err);
[[nodiscard]] int broker_group_classic(void *self, struct sti_group_classic *call,
                                       struct sti_err *err);
void broker_group_classic_cancel(void *self, struct sti_group_classic *call);

#endif /* STREAMIT_BROKER_GROUPS_GROUPS_H */
