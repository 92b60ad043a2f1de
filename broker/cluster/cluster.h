/* cluster.h -- this node as a member of the cluster, and as its controller.
 *
 * A node alone uses producer_ids.c only. A clustered node registers (membership.c), answers the
 * controller (peer_service.c), and watches the others while it leads the metadata (controller.c).
 */
#ifndef STREAMIT_BROKER_CLUSTER_CLUSTER_H
#define STREAMIT_BROKER_CLUSTER_CLUSTER_H

#include "broker/catalog/catalog.h"
#include "broker/common/ticker.h"
#include "broker/partition/partition.h"
#include "streamit/broker.h"
#include "streamit/metadata.h"
#include "streamit/peer.h"

struct ProtobufCMessageDescriptor;

#define BRK_CLUSTER_SERVICE "cluster"

struct brk_cluster_conf {
    const char *peer; /* instance; NULL: the only one */
    const char *rack;
    bool controller_only;
    int64_t session_timeout_ms;
    int64_t leader_rebalance_interval_ms; /* 0: never */
};

/* What this folder tells later ones. No lock is held. */
struct brk_cluster_callbacks {
    /* The cluster knows this process: it may take roles. Once. @thread executor */
    void (*joined)(struct broker *broker);
    /* Another node asks for the positions of offsets: answer it. @thread the peer plugin's */
    void (*log_offsets)(struct broker *broker, struct sti_peer_incoming *incoming);
};

struct brk_id_range {
    int64_t next, end;
};

/* producer_ids.c */
struct brk_producer_ids {
    struct sti_proposal proposal; /* @locks none: of the one request under way */
    struct broker *broker;
    int64_t requested_id;               /* first id of the block that it asks for */
    int32_t count;                      /* and how many it has */
    pthread_mutex_t mu;                 /* a leaf, for all below */
    struct brk_id_range current, spare; /* the block in use, and the one after it */
    bool in_progress;                   /* for a block */
    struct sti_init_producer *waiting;  /* calls that wait for an ID, newest first */
};

/* membership.c */
struct brk_membership {
    struct brk_ticker ticker;
    /* @thread ticker */
    bool note_written, joined, handed_over, cut_off;
    uint64_t resign_us; /* not before that again */
    bool power_lost;    /* since the last registration that was applied */
    uint64_t *known;    /* incarnations with which the cluster may know this node; malloc'ed */
    uint32_t known_count;
    struct brk_pending handover; /* counts the handover of a node that leaves */
    _Atomic bool leaving;        /* it shall lead nothing */

    struct brk_proposal proposal; /* the command under way */
    pthread_mutex_t mu;           /* a leaf, for all below */
    bool proposing;
    uint64_t retry_us;              /* no command before that */
    struct sti_err last_error;      /* the last one has failed, or STI_OK */
    struct cat_listener *listeners; /* malloc'ed, as are their strings */
    uint32_t listener_count;
    uint32_t listeners_version, proposed_version, registered_version; /* versions of that list */
};

/* A registered node, as the controller sees it. */
struct brk_member {
    struct brk_member *next;
    _Atomic uint32_t refs; /* the list's, and that of a decision under way */
    struct broker *broker;
    struct sti_peer_connection *connection; /* NULL: this node itself, or not dialed yet */
    struct sti_peer_call ping;              /* under way while `pinging` */
    struct brk_proposal decision;           /* under way while `deciding` */
    enum cat_node_action action;            /* that it asks for */
    struct brk_member *decided;             /* the next one in a run of `watching` */
    /* @locks mu of the controller */
    uint64_t pinged_us, answered_us; /* the last ping, and the last one that was answered */
    uint64_t sent_us;                /* the ping under way */
    uint64_t remote_now_us;          /* the last answer, by the node's own clock */
    uint64_t heard_us;               /* the last answer, or the begin of a session */
    uint64_t registered;             /* incarnation that this session is about */
    uint64_t registered_us;          /* since when */
    uint64_t up_us;                  /* since when it is connected; 0: it is not */
    /* When its address has refused a connection first and last; 0: it has not since it was up. */
    uint64_t refused_first_us, refused_last_us;
    uint64_t dead;        /* incarnation of a process that has certainly ended; 0: none */
    uint64_t incarnation; /* as the last answer said, like the next two */
    uint64_t applied;     /* 0: no answer in this term */
    int64_t clock_ms;     /* its wall clock less that of this node */
    bool stopping;
    bool pinging, deciding;
    bool timed_out; /* it has not answered for a session */
    int32_t id;
    char address[]; /* constant */
};

/* controller.c */
struct brk_controller {
    struct brk_ticker monitor;     /* urgent: pings, sessions, decisions */
    struct brk_ticker connections; /* executor: connections to the registered nodes */
    pthread_mutex_t mu;            /* held while a ping is sent */
    struct brk_member *members;    /* `keeping` writes, @locks mu */
    bool leads;                    /* this node is the controller. @locks mu */
    uint64_t term;                 /* in which. @locks mu */
    uint64_t due_us;               /* the next run of `watching`; 0: none is. @locks mu */
};

struct brk_cluster {
    const struct brk_cluster_conf *conf;
    const struct brk_cluster_callbacks *callbacks;
    struct sti_binding peer; /* of a clustered node */
    _Atomic bool started;    /* the metadata is open */
    bool nodes_changed;      /* the image that is being taken over has other nodes.
                                @thread state machine */
    struct {
        struct sti_collector collector;
        struct broker *broker;
        /* @thread state machine; the collector reads them */
        _Atomic uint64_t leaderless_us; /* sum over all partitions, until `since_us` */
        _Atomic uint64_t since_us;
        uint32_t leaderless; /* partitions then */
    } stats;                 /* describe.c */
    struct brk_producer_ids producer_ids;
    struct brk_membership membership;
    struct brk_controller controller;
    struct {
        struct brk_ticker ticker;
        _Atomic bool in_progress; /* a round of questions is under way */
        uint32_t skip; /* partitions that the last rounds left undecided: others go first */
    } recovery;        /* unclean_recovery.c */
    struct {
        struct brk_ticker ticker;
        struct brk_proposal proposal; /* the command under way while `busy` */
        _Atomic bool busy;
        uint64_t balance_us; /* when to elect preferred leaders again. @thread ticker */
    } maintenance;           /* maintenance.c */
};

/* ---- cluster.c: the folder as a whole ---- */

void brk_cluster_init(struct broker *broker, const struct brk_cluster_conf *conf,
                      const struct brk_cluster_callbacks *callbacks);
void brk_cluster_fini(struct broker *broker);
/* Find the peer plugin of a clustered node; before the metadata is opened. */
int brk_cluster_bind(struct broker *broker, struct sti_err *err);
/* Take part: after the metadata was opened. Nothing on a node alone, as all below. */
int brk_cluster_start(struct broker *broker, struct sti_err *err);
/* Leave in order: other nodes take over what this one leads. Waits for that, at the longest until
 * the deadline. */
void brk_cluster_leave(struct broker *broker, uint32_t deadline_ms);
/* No callback runs afterwards but those of proposals, which end with the metadata. */
void brk_cluster_stop(struct broker *broker);

/* The state machine: a new image is about to become the current one, and has become it; leadership
 * of the metadata. These never block. */
void brk_cluster_before_publish(struct broker *broker, const struct cat_image *before,
                                const struct cat_image *after);
void brk_cluster_after_publish(struct broker *broker);
void brk_cluster_on_leadership(struct broker *broker, bool leads, uint64_t term);

/* ---- state.c ---- */

/* The session timeout, in microseconds. */
uint64_t brk_session_us(const struct broker *broker);
/* Of this node's data folder, as the cluster state has it. */
void brk_disk_id(const struct broker *broker, uint8_t id[16]);
bool brk_is_leaving(struct broker *broker);
/* The controller had contact to this node at that time: no other node leads its partitions for a
 * session. */
void brk_record_contact(struct broker *broker, uint64_t when_us);

/* What this node has of a replica. */
struct brk_replica_end {
    bool known;    /* it is online */
    bool failed;   /* it is offline for long: it is damaged, or its disk fails or is full */
    bool damaged;  /* it is offline, since its log is damaged or missing */
    int32_t epoch; /* of the last record */
    int64_t end;
    int64_t compacted_end;
    int32_t partition_epoch; /* of its role */
};
struct brk_replica_end brk_replica_end_get(struct broker *broker, const uint8_t topic_id[16],
                                           int32_t partition);

/* ---- membership.c ---- */

void brk_membership_init(struct broker *broker);
void brk_membership_fini(struct broker *broker);
void brk_membership_start(struct broker *broker);
uint64_t brk_membership_run(void *ctx);
/* See struct sti_broker. */
int brk_listener(void *self, const char *instance, const char *host, int32_t port,
                 struct sti_err *err);

/* ---- controller.c ---- */

void brk_controller_init(struct broker *broker);
void brk_controller_start(struct broker *broker);
void brk_controller_stop(struct broker *broker);
void brk_controller_fini(struct broker *broker);
/* Call a node over its connection; `done` never runs within this.
 * @return STI_OK; STI_E_UNAVAILABLE, and what a call of a peer returns: done never runs */
int brk_controller_call(struct broker *broker, int32_t node_id, struct sti_peer_call *call);
/* Ask the other nodes what they know, if no controller has asked for this one for a while. */
void brk_probe_peers_if_no_controller(struct broker *broker, uint64_t now_us);
/* Is it certain that none of these nodes has begun to lead what this one leads? See
 * struct brk_partitions_callbacks. */
bool brk_confirm_leadership(struct broker *broker, const int32_t *nodes, uint32_t count);
/* May this node tell where partitions are? Not when other nodes may know better.
 * @return STI_OK, STI_E_UNAVAILABLE */
int brk_check_metadata_current(struct broker *broker, struct sti_err *err);
/* Is any other node connected? */
bool brk_any_peer_connected(struct broker *broker);
/* Is this node the controller? */
bool brk_is_controller(struct broker *broker, uint64_t *term);

/* ---- unclean_recovery.c: partitions whose replicas may all have lost records ---- */

/* Look for them, with the work of the ticker, if this node is the controller. */
uint64_t brk_unclean_recovery_run(void *ctx);
/* The replicas of a partition whose nodes are up, a bit for each. */
uint32_t brk_replicas_up(const struct cat_image *image, const struct cat_partition *p);

/* A search for the replicas with the longest logs. All of it is borrowed until `done`. */
struct brk_log_search {
    const struct cat_image *image; /* has nodes, and the partitions of the rows */
    struct cat_elect *rows;        /* with `leader` -1 */
    uint32_t count;
    bool forced; /* by an operator */
    /* Once, on any thread, possibly within brk_find_longest_logs. STI_E_UNAVAILABLE (a replica did not answer)
     * or STI_E_NO_MEMORY: `leader` is still -1 in the rows that could not be decided. */
    void (*done)(struct brk_log_search *search, int status, const struct sti_err *err);
};
/* Set `leader` and `accept_loss` in the rows of partitions that have no leader. */
void brk_find_longest_logs(struct broker *broker, struct brk_log_search *search);

/* ---- maintenance.c: what operators change ---- */

/* What the controller does by itself, with the work of its ticker. */
uint64_t brk_maintenance_run(void *ctx);
/* See struct sti_broker. */
int brk_change_cluster(void *self, struct sti_cluster_change *call, struct sti_err *err);

/* ---- describe.c: nodes and partitions, for clients, operators and metrics ---- */

void brk_cluster_stats_start(struct broker *broker);
void brk_cluster_stats_stop(struct broker *broker);
/* A new image is the current one. @thread state machine */
void brk_cluster_stats_update(struct broker *broker);
/* See struct sti_broker. */
int brk_find_node(void *self, const struct sti_request *request, int32_t node_id, char *host,
                  struct sti_node_info *out);
int brk_describe_cluster(void *self, const struct sti_request *request,
                         void (*visit)(void *arg, const struct sti_cluster_info *info), void *arg,
                         struct sti_err *err);

/* ---- peer_service.c: what other nodes ask this one ---- */

/* Decode the request or response of a peer call.
 * @return the message, which the caller frees; NULL if it is malformed or memory ran out */
void *brk_peer_unpack(const struct ProtobufCMessageDescriptor *type, const struct sti_slice *slices,
                      uint32_t count);
/* Answer a call with a packed message. */
void brk_peer_reply(struct broker *broker, struct sti_peer_incoming *incoming,
                    const struct ProtobufCMessage *message);
int brk_peer_service_start(struct broker *broker, struct sti_err *err);
void brk_peer_service_stop(struct broker *broker);
/* The wall clock of this node is so far ahead of the median of all. */
void brk_clock_compare(struct broker *broker, int64_t ahead_ms);

/* ---- producer_ids.c ---- */

void brk_producer_ids_init(struct broker *broker);
void brk_producer_ids_fini(struct broker *broker);
/* See struct sti_broker. */
int brk_init_producer(void *self, struct sti_init_producer *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_CLUSTER_CLUSTER_H */
