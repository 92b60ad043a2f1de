/* cluster.h -- this node as a member of the cluster, and as its controller.
 *
 * A clustered node registers (membership.c), responds to pings (peer_service.c), and monitors
 * the other nodes while it leads the metadata (controller.c). A standalone node uses only
 * producer_ids.c, describe.c, levels.c, and the finalizing of feature levels in maintenance.c.
 */
#ifndef STREAMIT_BROKER_CLUSTER_CLUSTER_H
#define STREAMIT_BROKER_CLUSTER_CLUSTER_H

#include "broker/catalog/catalog.h"
#include "broker/common/periodic_task.h"
#include "broker/partition/partition.h"
#include "streamit/broker.h"
#include "streamit/internal/control.pb-c.h"
#include "streamit/metadata.h"
#include "streamit/peer.h"

#define BROKER_CLUSTER_SERVICE "cluster"

struct broker_cluster_conf {
    const char *peer; /* the name of the peer instance; NULL: the only one */
    const char *rack;
    bool controller_only;
    int64_t session_timeout_ms;
    int64_t leader_rebalance_interval_ms; /* 0: never */
    int64_t repair_after_ms;              /* at the start; 0: no automatic moves */
};

/* Callbacks into later folders. They run without a lock. */
struct broker_cluster_callbacks {
    /* The node has registered, and may take roles. Runs once, on an executor thread. */
    void (*joined)(struct broker *broker);
    /* Respond to a peer call of another folder, on the peer plugin's thread. False: unknown
     * method. */
    bool (*serve)(struct broker *broker, struct sti_peer_incoming *incoming);
};

struct broker_id_range {
    int64_t next, end;
};

/* The producer IDs that this node can hand out (producer_ids.c). */
struct broker_producer_ids {
    struct sti_proposal proposal; /* the request for a block, while `in_progress` */
    struct broker *broker;
    int64_t requested_id;                  /* the first ID of the requested block */
    int32_t count;                         /* the size of the block that is requested now or next */
    pthread_mutex_t mu;                    /* a leaf lock for the fields below */
    struct broker_id_range current, spare; /* the block in use, and the next block */
    bool in_progress;                      /* a block has been requested */
    struct sti_init_producer *waiting;     /* calls that wait for an ID, newest first */
};

struct broker_listeners {
    struct catalog_listener *entries; /* owned, with their strings */
    uint32_t count;
};

/* The registration of this node (membership.c). */
struct broker_membership {
    struct broker_periodic_task periodic_task;
    /* Only the periodic task uses the fields from here to known_count, once the node has
     * started. */
    bool note_written, joined, handed_over, cut_off, listeners_differ;
    uint64_t cut_off_us; /* when `cut_off` last changed */
    bool was_open;      /* this node has served anonymous clients, and has not refused them since */
    uint64_t resign_us; /* the earliest time to resign as metadata leader again */
    uint64_t jump_us;   /* when a restored node stops waiting for the controller; 0: not set */
    bool power_lost;    /* power has failed since the last applied registration */
    uint64_t *known;    /* incarnations under which the node may be registered; owned */
    uint32_t known_count;
    struct sti_work *handover; /* 1 until a leaving node has handed over its partitions */
    _Atomic bool leaving;      /* the node is stopping, and should lead nothing */
    bool handover_awaited;     /* broker_cluster_leave has run. @thread main */

    struct broker_proposal proposal; /* the command in flight, while `proposing` */
    pthread_mutex_t mu;              /* a leaf lock for the fields below */
    bool proposing;
    uint32_t jumping, jumped;  /* after a restore: topics in flight, and those with new epochs */
    uint32_t outdated;         /* consecutive commands that were refused as outdated */
    uint64_t retry_us;         /* the earliest time for the next command */
    struct sti_err last_error; /* the result of the last command */
    struct broker_listeners listeners;
    /* Versions of `listeners`: the current one, the last proposed one, and the last registered
     * one. */
    uint32_t listeners_version, proposed_version, registered_version;
};

/* The kinds of calls that have a connection of their own, so that they cannot crowd out others. */
enum broker_lane {
    BROKER_LANE_QUERIES,
    BROKER_LANE_APPENDS, /* this and the next two are for gateway/ */
    BROKER_LANE_READS,
    BROKER_LANE_WAITS,
    BROKER_LANES
};

/* The connection to a registered node, and what this node has observed of it. */
struct broker_member {
    struct broker_member *next;
    _Atomic uint32_t refs; /* one for the list, and one for a command in flight */
    struct broker *broker;
    struct sti_peer_connection *connection; /* NULL for this node itself, or if dialing failed */
    struct sti_peer_connection
        *lanes[BROKER_LANES];           /* NULL until used. @locks the controller's mu */
    struct sti_peer_call ping;          /* in flight while `pinging` */
    struct broker_proposal decision;    /* a command in flight while `deciding` */
    enum catalog_node_action action;    /* the action of that command */
    const struct catalog_image *before; /* a reference to the state before that command */
    struct broker_member *decided;      /* links the members that need a command, in monitor_run */
    /* The process that the periodic task `connections` last saw registered. */
    uint64_t dialed_incarnation;
    /* The controller's mu protects the fields from here to timed_out. */
    /* Send times of the last ping, and of the last one that got a response. */
    uint64_t pinged_us, responded_us;
    uint64_t sent_us;       /* send time of the ping in flight */
    uint64_t remote_now_us; /* the node's monotonic clock in its last response */
    uint64_t heard_us;      /* time of the last response, or the start of the session */
    uint64_t registered;    /* the incarnation to which the session belongs */
    uint64_t registered_us; /* when that incarnation was first seen */
    uint64_t unfenced_us;   /* when the node was last seen unfenced, or the sessions restarted */
    uint64_t up_us;         /* when the connection was established; 0 if it is down */
    uint64_t connected;     /* the incarnation at its other end, while it is up */
    uint64_t applying_us;   /* when the node last applied a command, or had applied all */
    uint64_t hung_until_us; /* until then the node counts as hanging, even if it works again */
    uint64_t called_us;     /* when the last ping from the node arrived */
    uint64_t dead;          /* the incarnation of a process that seems to have ended; 0: none */
    uint64_t incarnation;   /* from the last response, like the next three fields */
    uint64_t applied;       /* the node's applied index; 0: no response in this term */
    int64_t clock_ms;       /* the node's wall clock minus the local wall clock */
    uint64_t missed_index;  /* of the last barrier whose timeout the node has missed */
    /* The controller's verdict on the node; other nodes have it from its last ping. */
    Streamit__Internal__Impairment impairment;
    uint32_t silent_disks; /* its disks that hang or may hang, as a set of broker_disk_bit */
    bool not_fenced;       /* the node hangs, but no healthier node can take over */
    bool stopping, stalled, deposed, followers_lost;
    bool pinging, deciding;
    bool refused;   /* the last attempt to connect was refused */
    bool hangs;     /* the node is stalled, or has stopped applying commands */
    bool ended;     /* the registered process seems to have ended */
    bool timed_out; /* the node has not responded for a session timeout */
    int32_t id;
    char address[]; /* constant */
};

/* The monitoring of the other nodes (controller.c). */
struct broker_controller {
    struct broker_periodic_task monitor; /* pings, fences and unfences nodes, as an urgent task */
    struct broker_periodic_task connections; /* dials and hangs up, on the executor */
    pthread_mutex_t mu;            /* protects the fields below; held while a peer call is sent */
    struct broker_member *members; /* only the periodic task `connections` changes the list */
    bool leads;                    /* this node is the controller */
    uint64_t term;                 /* the term of the last change of metadata leadership */
    uint64_t due_us;               /* the next run of `monitor`; 0 if none is planned */
    struct list barriers;          /* oldest first: barrier.c */
    uint64_t barrier_timeout_us;   /* constant after the start; 0: barriers do not wait */
    bool barriers_stopped;
};

/* A waiting time that doubles when its cause returns soon. */
struct broker_backoff {
    uint64_t until_us, delay_us;
};

/* What keeps this node from its work (watchdog.c). */
struct broker_watchdog {
    struct broker_periodic_task periodic_task;
    _Atomic bool disk_hangs, followers_lost;
    _Atomic bool stalled;                   /* a disk with replicated data hangs */
    _Atomic uint32_t silent_disks;          /* see struct broker_progress_report */
    uint8_t refusing, replaced;             /* checks: see release_clients. @thread periodic task */
    struct broker_backoff resign, handover; /* @thread periodic task */
};

struct broker_cluster {
    const struct broker_cluster_conf *conf;
    const struct broker_cluster_callbacks *callbacks;
    struct sti_binding peer; /* bound on a clustered node only */
    _Atomic bool started;    /* the metadata is open */
    bool nodes_changed; /* the image being published changes the nodes. @thread state machine */
    int64_t throttle;   /* the rate that replication was last given. @thread state machine */
    bool replaced;      /* this process has registered a new data folder. @thread state machine */
    atomic_bool catching_up;           /* its replicas were never all in sync */
    _Atomic uint64_t elections_due_us; /* see broker_cluster_check_caught_up; 0: not joined yet */
    struct {
        struct sti_collector collector;
        struct broker *broker;
        /* The state machine writes these fields, and the collector reads the atomic ones. */
        _Atomic uint64_t leaderless_us; /* time without a leader, summed until `since_us` */
        _Atomic uint64_t since_us;
        uint32_t leaderless; /* partitions without a leader since `since_us` */
    } stats;                 /* describe.c */
    struct broker_producer_ids producer_ids;
    struct broker_membership membership;
    struct broker_controller controller;
    struct broker_watchdog watchdog;
    struct broker_space *space; /* space.c */
    struct {
        size_t key;               /* of its state in a partition */
        _Atomic uint64_t next_us; /* the earliest time of the next check; BROKER_NEVER during one */
    } inspection;                 /* inspection.c */
    struct {
        size_t key; /* of its state in a partition */
        struct broker_periodic_task periodic_task;
    } follower_query; /* follower_query.c */
    struct {
        struct broker_periodic_task periodic_task;
        _Atomic bool in_progress; /* a search or its election is in progress */
        uint32_t skip;            /* undecided partitions to skip, so that later ones get a turn */
    } recovery;                   /* unclean_recovery.c */
    struct {
        struct broker_periodic_task periodic_task;
        struct broker_proposal proposal; /* the command in flight while `busy` */
        _Atomic bool busy;
        uint64_t balance_us; /* when to elect preferred leaders again. @thread periodic task */
        uint32_t balance_elections; /* the elections left in this round. @thread periodic task */
    } maintenance;                  /* maintenance.c */
    struct broker_repair *repair;   /* repair.h */
};

/* ---- cluster.c ------------------------------------------------------------------------------ */

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_cluster_init(struct broker *broker, const void *conf);
void broker_cluster_fini(struct broker *broker);
/* Bind the peer plugin of a clustered node. Call this before the metadata is opened.
 * @return STI_OK, or an error of sti_host.bind */
[[nodiscard]] int broker_cluster_bind(struct broker *broker, struct sti_err *err);
/* Start the metrics, and on a clustered node the peer service, the registration and the controller.
 * Call this after the metadata is opened.
 * @return STI_OK, or an error of sti_peer.serve */
[[nodiscard]] int broker_cluster_start(struct broker *broker, struct sti_err *err);
/* Hand over the partitions and the metadata that this node leads, and wait for that until the
 * deadline. Has no effect on a standalone node, or when it is repeated. */
void broker_cluster_leave(struct broker *broker, uint32_t deadline_ms);
/* Implements shutdown_provider.hand_over: broker_cluster_leave, and then send the consumers of this
 * node's followers back to their leaders. @thread main */
void broker_cluster_hand_over(void *self, uint32_t deadline_ms);
/* Stop all periodic tasks and peer calls. Afterwards only proposals complete, until the metadata
 * closes. */
void broker_cluster_stop(struct broker *broker);

/* The state machine calls the next three functions, which never block. This one passes changed
 * nodes and the follower rate to the replication plugin before `after` is published. The process
 * ends if another process has registered with this node's ID. */
void broker_cluster_before_publish(struct broker *broker, const struct catalog_image *before,
                                   const struct catalog_image *after);
/* Schedule the work that a newly published image requires. */
void broker_cluster_after_publish(struct broker *broker);
/* Record that this node has become the controller, or is no longer the controller. */
void broker_cluster_on_leadership(struct broker *broker, bool leads, uint64_t term);

/* ---- state.c -------------------------------------------------------------------------------- */

/* The session timeout, in microseconds. */
uint64_t broker_session_us(const struct broker *broker);
/* Convert the ID of this node's data folder to the binary form that the cluster state uses. */
void broker_disk_id(const struct broker *broker, uint8_t id[16]);
/* True if this node is stopping, and should lead nothing. */
bool broker_is_leaving(struct broker *broker);
/* Record that the controller heard from this node at `when_us`. No other node takes over this
 * node's partitions until a session timeout later. */
void broker_record_contact(struct broker *broker, uint64_t when_us);

/* Returns NULL if the node is not in the list. The caller holds c->mu, or is the periodic task
 * `connections`. */
struct broker_member *broker_member_find(const struct broker_controller *c, int32_t id);

enum { BROKER_END_EPOCHS_MAX = 4 };

/* The state and the log end of a replica. */
struct broker_replica_end {
    bool known;    /* the replica is online, and its disk works */
    bool failed;   /* the replica is corrupt, or its disk has failed, hangs or is full */
    bool corrupt;  /* the replica is offline because its log is corrupted or missing */
    int32_t epoch; /* the leader epoch of the last record; -1: none */
    int64_t start, end, high_watermark;
    int64_t compacted_end, purged_end; /* see struct broker_compacted */
    int32_t partition_epoch;           /* the partition epoch of the replica's current role */
    int epoch_count;                   /* as broker_epochs_newest returns it */
    struct sti_epoch_entry epochs[BROKER_END_EPOCHS_MAX];
    const Streamit__Internal__Arrivals *arrivals; /* in a response, if they were asked for */
};
/* Describe the replica on this node. `known` is false if there is none. A replica that is still
 * waiting to be opened moves to the front of the queue. */
struct broker_replica_end broker_replica_end_get(struct broker *broker, const uint8_t topic_id[16],
                                                 int32_t partition);
/* Return the marks of a replica for another node, or NULL. The caller frees them. */
Streamit__Internal__Arrivals *
broker_replica_arrivals_get(struct broker *broker, const uint8_t topic_id[16], int32_t partition);

/* ---- impairment.c --------------------------------------------------------------------------- */

enum { BROKER_IMPAIRED_MAX = 32 /* the most nodes in a ping */ };

/* On the controller, set `impairment` and `not_fenced` of all members. @locks c->mu held */
void broker_impairments_judge(struct broker_controller *c, const struct catalog_image *image,
                              uint64_t now);
/* Storage for Ping.impaired. */
struct broker_impaired_nodes {
    Streamit__Internal__ImpairedNode nodes[BROKER_IMPAIRED_MAX], *pointers[BROKER_IMPAIRED_MAX];
};
/* List the impaired members in a ping, which then points into `impaired`. @locks c->mu held */
void broker_impairments_put(const struct broker_controller *c,
                            struct broker_impaired_nodes *impaired, Streamit__Internal__Ping *ping);
/* Record that a node has reached this one.
 * @param ping  the ping if it is from the current controller, whose verdicts are then adopted;
 *              else NULL */
void broker_impairments_receive(struct broker *broker, int32_t from,
                                const Streamit__Internal__Ping *ping);
/* Returns the name of a node's impairment, or NULL if none is known. */
const char *broker_impairment_of(struct broker *broker, int32_t node_id);

/* The callback `disk_is_silent` of struct broker_partitions_callbacks. */
bool broker_node_disk_is_silent(struct broker *broker, int32_t node_id,
                                const struct broker_disk *disk);

/* The impairments of this node and of the others, as the watchdog needs them. */
struct broker_surroundings {
    bool fenced;         /* this node is not up in its own cluster state */
    bool not_fenced;     /* this node stays leader although it hangs */
    bool broker_hangs;   /* a broker that is not fenced hangs */
    bool other_healthy;  /* another node is up and not impaired */
    bool reached_by_all; /* every other broker that is up has pinged this node lately */
};
struct broker_surroundings broker_surroundings_get(struct broker *broker, uint64_t now);

/* ---- levels.c ------------------------------------------------------------------------------- */

/* Encode the command that finalizes a level, with a random key for producer IDs. Returns bytes that
 * the caller frees, or NULL if out of memory. */
uint8_t *broker_level_command(struct broker *broker, uint32_t level, size_t *len);
/* The level that a cluster must have finalized before this node joins it. */
uint32_t broker_level_due(const struct catalog_image *image, const struct sti_node *self);
/* Returns a node that is not fenced and lacks `level`, or NULL. It is borrowed from `image`. */
const struct catalog_node *broker_level_awaited(const struct catalog_image *image, uint32_t level);
/* Like broker_level_command, but first raise the level of each fenced node, one in each command.
 * Call it only while no node is awaited. */
uint8_t *broker_level_step(struct broker *broker, const struct catalog_image *image, uint32_t level,
                           size_t *len);
/* Finalize the level that a standalone node needs, and wait for that.
 * @return STI_OK; STI_E_IO: the node must not start */
[[nodiscard]] int broker_level_start_standalone(struct broker *broker, struct sti_err *err);

/* ---- membership.c --------------------------------------------------------------------------- */

/* The lifecycle of struct broker_membership. */
void broker_membership_init(struct broker *broker);
void broker_membership_fini(struct broker *broker);
void broker_membership_start(struct broker *broker);
/* Take the addresses of the present transports. If a reload has changed them, wait up to two
 * seconds for their registration.
 * @thread main */
void broker_listeners_publish(struct broker *broker);

/* ---- barrier.c ------------------------------------------------------------------------------ */

/* Longer than the default session timeout, so a frozen node is usually fenced first. */
enum { BROKER_BARRIER_TIMEOUT_US = 3000000 };

/* Call `done` when every live node has applied all commands that this node has applied now. It runs
 * once, inside this call or on another thread, and must not block. `confirmed` is false if a node
 * is late, or this node stops. @thread any @locks none */
void broker_barrier(struct broker *broker, void (*done)(void *ctx, bool confirmed), void *ctx);
/* After a barrier: find a node that may accept records for a topic, and is not known to have
 * applied the command `index`.
 * @return its ID, or -1
 * @thread any
 * @locks takes c->mu */
int32_t broker_unconfirmed_leader(struct broker *broker, const char *topic_name, uint64_t index);
/* Move the barriers that have ended to `ended`.
 * @return the time of the next timeout, or BROKER_NEVER  @locks c->mu held */
uint64_t broker_barriers_check(struct broker *broker, const struct catalog_image *image,
                               uint64_t now, struct list *ended);
/* The interval in microseconds at which barriers need pings of a node; 0: none.
 * @locks c->mu held */
uint64_t broker_barriers_ping_interval(const struct broker_member *member,
                                       const struct catalog_image *image, uint64_t now);
/* Run the callbacks of ended barriers, and free them. @locks none */
void broker_barriers_complete(struct list *ended);
/* End all barriers, and every later one at once. @locks none */
void broker_barriers_stop(struct broker *broker);

/* ---- controller.c --------------------------------------------------------------------------- */

/* The lifecycle of struct broker_controller. */
void broker_controller_init(struct broker *broker);
void broker_controller_stop(struct broker *broker);
void broker_controller_fini(struct broker *broker);
/* True if the connection of the pings to another node is established. Any thread. */
bool broker_is_connected(struct broker *broker, int32_t node_id);
/* Send a peer call to a node, on the connection of the pings. The node must respond to it at once,
 * and clients must not be able to multiply it. call->done runs later, and only after STI_OK.
 * @return STI_OK, STI_E_UNAVAILABLE (no connection), or an error of sti_peer.call */
[[nodiscard]] int broker_controller_call(struct broker *broker, int32_t node_id,
                                         struct sti_peer_call *call);
/* The same for a call that may take long, or that clients cause. It uses the connection of `lane`,
 * which the first such call dials, so it cannot delay a ping. */
int broker_lane_call(struct broker *broker, int32_t node_id, enum broker_lane lane,
                     struct sti_peer_call *call);
/* broker_lane_call with BROKER_LANE_QUERIES. */
int broker_query_call(struct broker *broker, int32_t node_id, struct sti_peer_call *call);
/* broker_query_call with a message as its request. The caller sets method, timeout_ms and done.
 * @return as broker_query_call, or STI_E_NO_MEMORY */
[[nodiscard]] int broker_query_send(struct broker *broker, int32_t node_id,
                                    struct sti_peer_call *call,
                                    const struct ProtobufCMessage *message);
/* Ping the other nodes if the controller has not been in contact for half a session timeout. */
void broker_probe_peers_if_no_controller(struct broker *broker, uint64_t now_us);
/* True if none of these nodes can have taken over a partition that this node leads. This is a
 * callback of struct broker_partitions_callbacks. */
bool broker_confirm_leadership(struct broker *broker, const int32_t *nodes, uint32_t count);
/* Fail if this node is stalled, is about to be removed, or is cut off while other nodes may have a
 * newer cluster state. It cannot tell then whether a topic exists.
 * @return STI_OK, STI_E_UNAVAILABLE */
[[nodiscard]] int broker_check_metadata_current(struct broker *broker, struct sti_err *err);
/* The same check for calls that direct no client to a leader. It also passes before a removal, and
 * if the other nodes refuse connections: operators need the last known state when most nodes are
 * down. */
[[nodiscard]] int broker_check_last_known(struct broker *broker, struct sti_err *err);
/* Judge this node's cluster state for clients that look for leaders. Unless it is current, `err`
 * receives the error of broker_check_metadata_current. */
enum sti_freshness broker_metadata_freshness(struct broker *broker, struct sti_err *err);
/* Returns the node that a client should try for a partition, or -1. That is the leader. But if
 * replicas may have taken over without this node's knowledge, it is one of them half of the time.
 * See decisions/replication.md#without-a-quorum.
 * @param may_read  the client may want only acknowledged records. Otherwise this node does not name
 *                  itself while it may have been replaced. */
int32_t broker_guess_leader(struct broker *broker, const struct catalog_partition *partition,
                            bool may_read);
/* True if this node is connected to the process that is registered as `node`. */
bool broker_reaches_registered(struct broker *broker, const struct catalog_node *node);
/* Returns how long this node, as the controller, has known the current process of a node. */
uint64_t broker_registered_for_us(struct broker *broker, const struct catalog_node *node);
/* True if this node, as the controller, has not yet seen a node fenced for a whole session. */
bool broker_is_newly_down(struct broker *broker, int32_t id);
/* True if at least one other node is connected. */
bool broker_any_peer_connected(struct broker *broker);
/* True if this node is the controller. `term` receives the term. */
bool broker_is_controller(struct broker *broker, uint64_t *term);

/* ---- replica_ends.c ------------------------------------------------------------------------- */

struct broker_replica_id {
    const uint8_t *topic_id;
    int32_t partition;
    bool wants_arrivals;
};

/* The peer call "ends". The caller sets all fields but `call`. */
struct broker_ends_query {
    struct sti_peer_call call;
    int32_t node;
    uint32_t timeout_ms;
    uint32_t count; /* of replicas; at least 1 */
    bool urgent;    /* use the connection of the pings: see broker_controller_call */
    /* Runs once, on any thread, possibly inside broker_replica_ends_query, and may free the query.
     * `ends` is borrowed and has `count` entries. It is NULL after any failure. */
    void (*done)(struct broker_ends_query *query, const struct broker_replica_end *ends);
};
/* Ask another node for the state of some of its replicas. `ids` is borrowed. */
void broker_replica_ends_query(struct broker *broker, struct broker_ends_query *query,
                               const struct broker_replica_id *ids);

/* ---- follower_query.c ----------------------------------------------------------------------- */

/* The lifecycle: see struct broker_module in plugin.c. */
void broker_follower_query_init(struct broker *broker, const void *conf);
void broker_follower_query_stop(struct broker *broker);
void broker_follower_query_fini(struct broker *broker);
/* A partition was opened or has a new role. Schedule its query, if it needs one. */
void broker_follower_query_on_role(struct broker_partition *part);

/* ---- watchdog.c ----------------------------------------------------------------------------- */

/* Periodic task function: check the partitions of this node for stalls. @thread urgent */
uint64_t broker_watchdog_run(void *ctx);
/* End the condition catching_up if the replicas of this node are in sync. Any thread. */
void broker_cluster_check_caught_up(struct broker *broker, const struct catalog_image *image);

/* ---- log_election.c: pure functions --------------------------------------------------------- */

/* True if the partition has no leader, and the controller may find one by comparing the logs. */
bool broker_log_election_is_due(const struct catalog_image *image,
                                const struct catalog_topic *topic,
                                const struct catalog_partition *p);

/* What is known about a partition without a leader. */
struct broker_log_election {
    const struct catalog_partition *partition;
    const struct broker_replica_end *ends; /* one for each replica; all zero without a response */
    uint32_t up;                           /* the set of replicas whose nodes are up */
    uint64_t sessions;                     /* session timeouts since the last restart */
    bool newly_down;                       /* a replica has been down for less than a session */
    bool unclean;                          /* the topic has unclean.leader.election.enable */
    bool forced;                           /* an operator has accepted the loss of records */
};
/* Choose a leader: set `leader`, `accept_loss`, `compared` and `shorter` of an entry. After an
 * error, the entry has no effect.
 * @param awaited  out: a node whose log an unclean election must still see, or -1
 * @return STI_OK; STI_E_UNAVAILABLE: the election must wait; STI_E_DATA_LOSS: no readable log has
 * the records that are known to exist */
[[nodiscard]] int broker_log_elect(const struct broker_log_election *election,
                                   struct catalog_elect *elect, int32_t *awaited);

/* ---- unclean_recovery.c --------------------------------------------------------------------- */

/* Periodic task function: on the controller, start unclean elections where they are allowed. */
uint64_t broker_unclean_recovery_run(void *ctx);

/* A search for the replicas with the longest logs. All fields are borrowed until `done` runs. */
struct broker_log_search {
    const struct catalog_image
        *image; /* must have nodes, and contain the partitions of `partitions` */
    struct catalog_elect *partitions; /* the caller sets `leader` to -1 */
    uint32_t count;
    bool forced; /* an operator has accepted the loss of records */
    /* Runs once, on any thread, possibly inside broker_find_longest_logs. The status is STI_OK,
     * STI_E_UNAVAILABLE (a replica did not respond) or STI_E_NO_MEMORY. Undecided entries keep
     * `leader` -1. */
    void (*done)(struct broker_log_search *search, int status, const struct sti_err *err);
};
/* Query the replicas, and set `leader` and `accept_loss` in each entry whose partition has no
 * leader. */
void broker_find_longest_logs(struct broker *broker, struct broker_log_search *search);

/* ---- maintenance.c -------------------------------------------------------------------------- */

/* Periodic task function: on the controller, continue the removal of nodes and elect preferred
 * leaders. */
uint64_t broker_maintenance_run(void *ctx);
/* Implements sti_broker.change_cluster. After STI_OK, the result arrives through call->done.
 * @return STI_OK, or an error of broker_request_enter */
[[nodiscard]] int broker_change_cluster(void *self, struct sti_cluster_change *call,
                                        struct sti_err *err);

/* ---- describe.c ----------------------------------------------------------------------------- */

/* Register and unregister the collector of the cluster's metrics. */
void broker_cluster_stats_start(struct broker *broker);
void broker_cluster_stats_stop(struct broker *broker);
/* Account for the time without leaders after an image was published. @thread state machine */
void broker_cluster_stats_update(struct broker *broker);
/* Returns the node's listener that has the same name as the request's listener, or NULL. */
const struct catalog_listener *broker_listener_of(const struct catalog_node *node,
                                                  const struct sti_request *request);
/* Implements sti_broker.find_node. @return STI_OK, STI_E_NOT_FOUND */
[[nodiscard]] int broker_find_node(void *self, const struct sti_request *request, int32_t node_id,
                                   char *host, struct sti_node_info *out);
/* Implements sti_broker.describe_cluster.
 * @return STI_OK, STI_E_PERMISSION_DENIED, or an error of broker_request_enter */
[[nodiscard]] int broker_describe_cluster(void *self, const struct sti_request *request,
                                          void (*visit)(void *arg,
                                                        const struct sti_cluster_info *info),
                                          void *arg, struct sti_err *err);

/* ---- inspection.c --------------------------------------------------------------------------- */

void broker_inspection_init(struct broker *broker);
/* Ask the leader to check its segment of `offset`: see broker_parse_from_leader. */
void broker_inspection_request(struct broker_partition *part, int64_t offset);
/* Serve the peer method "inspect". It responds at once. @thread the peer plugin's */
void broker_inspection_serve(struct broker *broker, struct sti_peer_incoming *incoming);

/* ---- peer_service.c ------------------------------------------------------------------------- */

/* Decode the request or response of a peer call.
 * @return the message, which the caller frees; NULL if it is malformed or memory ran out */
void *broker_peer_unpack(const struct ProtobufCMessageDescriptor *type,
                         const struct sti_slice *slices, uint32_t count);
/* Respond to a peer call with a message, or with STI_E_NO_MEMORY if it cannot be encoded. */
void broker_peer_respond(struct broker *broker, struct sti_peer_incoming *incoming,
                         const struct ProtobufCMessage *message);
/* Start and stop serving peer calls. @return STI_OK, or an error of sti_peer.serve */
[[nodiscard]] int broker_peer_service_start(struct broker *broker, struct sti_err *err);
void broker_peer_service_stop(struct broker *broker);
/* Record that this node's wall clock is `ahead_ms` ahead of the cluster's median. Retention by time
 * pauses while the difference exceeds a minute. */
void broker_clock_compare(struct broker *broker, int64_t ahead_ms);

/* ---- producer_ids.c ------------------------------------------------------------------------- */

/* Initialize struct broker_producer_ids. */
void broker_producer_ids_init(struct broker *broker);
/* Request a block unless enough IDs are left. After a failure, the next producer requests it. */
void broker_producer_ids_reserve(struct broker *broker);
/* Implements sti_broker.init_producer. After STI_OK, the result arrives through call->done.
 * @return STI_OK, STI_E_UNAVAILABLE, STI_E_TIMED_OUT, STI_E_THROTTLED */
[[nodiscard]] int broker_init_producer(void *self, struct sti_init_producer *call,
                                       struct sti_err *err);

#endif /* STREAMIT_BROKER_CLUSTER_CLUSTER_H */
