/* sim.h -- a simulated cluster: machines, their processes, clients, and the history that the
 * clients observe. README.md describes the simulation.
 *
 * Everything runs on one virtual host. The first violated invariant ends the process with sim_fail,
 * so no function here returns errors.
 */
#ifndef STREAMIT_TESTS_SIM_H
#define STREAMIT_TESTS_SIM_H

#include <string.h>

#include "streamit/broker.h"
#include "streamit/peer_sim.h"
#include "streamit/plugin.h"
#include "streamit/storage.h"
#include "virtual_host.h"

enum {
    SIM_NODES_MAX = 6,
    SIM_CONTROLLERS = 3, /* dedicated controllers among the nodes, with --controllers */
    SIM_PARTITIONS_MAX = 4,
    SIM_OFFSETS_PARTITIONS = 2,
    SIM_ADDRESS_MAX = 32,
    SIM_TIER_SETTINGS = 4
};

/* What a run counts, to show which paths it has reached. */
enum sim_reached {
    /* tiered runs */
    SIM_COMMITS,
    SIM_PAGES,
    SIM_TRIMS,
    SIM_RESETS,
    SIM_REMOTE_READS,
    SIM_REMOVALS,
    SIM_ADOPTIONS,
    /* --racks */
    SIM_REDIRECTS,
    SIM_FOLLOWER_READS,
    /* --moves */
    SIM_MOVES_STARTED,
    SIM_MOVES_FINISHED,
    SIM_TARGET_DELAYS,
    SIM_TARGET_ERRORS,
    SIM_COPY_CRASHES,
    SIM_SWITCH_CRASHES,
    SIM_SWITCH_READS,
    /* --consumer-protocol */
    SIM_JOINS,
    SIM_LEAVES,
    SIM_EVICTIONS,
    SIM_ASSIGNMENTS,
    SIM_REVOCATIONS,
    /* --validator */
    SIM_VALIDATOR_WAITS,
    SIM_VALIDATOR_REFUSALS,
    SIM_VALIDATOR_RETRIES,
    /* --full-disks */
    SIM_FILLS,
    SIM_FAILED_WRITES,
    SIM_REFUSALS,
    SIM_THROTTLES,
    /* --repair */
    SIM_REPAIRS,
    SIM_RELIEFS,
    SIM_CANCELLATIONS,
    SIM_CONTROLLER_CHANGES,
    /* --gateway */
    SIM_GATEWAY_CONNECTIONS,
    SIM_GATEWAY_ACKNOWLEDGED,
    SIM_GATEWAY_FAILED,
    SIM_GATEWAY_DUPLICATES,
    SIM_GATEWAY_DELIVERED,
    SIM_GATEWAY_WAITS,
    SIM_GATEWAY_STARTS,
    SIM_GATEWAY_SYNCS,
    /* --power-cuts: those of all machines at once */
    SIM_BLACKOUTS,
    SIM_BLACKOUTS_IN_FAILOVER,
    SIM_BLACKOUTS_IN_MOVE,
    /* --queues */
    SIM_DELIVERIES,
    SIM_GAPS, /* this and the next four are in the order of enum sti_queue_ack_type */
    SIM_ACCEPTS,
    SIM_RELEASES,
    SIM_REJECTS,
    SIM_RENEWALS,
    SIM_RETURNS,
    SIM_EXPIRED_LOCKS,
    SIM_CLOSED_LOCKS,
    SIM_FORMER_HOLDERS,
    SIM_BACKOFFS,
    SIM_FULL_STATES,
    SIM_EXHAUSTED,
    SIM_DEAD_LETTERS,
    SIM_DROP_REPORTS,
    SIM_DELETION_REPORTS,
    SIM_LOADS,
    SIM_FENCED_WRITES,
    SIM_DEPOSED_DELIVERIES,
    SIM_REUSED_OFFSETS,
    SIM_REJOINS,
    SIM_REFUSED_RESETS,
    SIM_GROUP_RESETS,
    SIM_REACHED
};

/* What the clients of a partition can do. Each service includes those before it. */
enum sim_service {
    SIM_NO_SERVICE,
    SIM_READS,  /* of old records */
    SIM_WRITES, /* and reads of the newest records */
    SIM_COMMITS_OFFSETS,
    SIM_SERVICES
};

/* Define the function that the linker calls in place of `name` (--wrap). */
#define SIM_WRAP(result, name, ...)                                                                \
    extern result __real_##name(__VA_ARGS__);                                                      \
    extern result __wrap_##name(__VA_ARGS__);                                                      \
    result __wrap_##name(__VA_ARGS__)

#define SIM_TOPIC "orders"
/* More topics, with --transactions. */
#define SIM_COPIES "copies"
#define SIM_LATEST "latest"
#define SIM_RECENT "recent"
/* More topics, with --gateway. */
#define SIM_EVENTS "events"
#define SIM_ALERTS "alerts"

struct sim_disk;
struct sim_history;

/* A machine, with the state that survives its processes. */
struct sim_node {
    struct sim *sim;
    int32_t id;
    char address[SIM_ADDRESS_MAX], disk_id[33], cluster_id[STI_CLUSTER_ID_LEN + 1];
    char *data_dir;
    struct sim_disk *disk;
    int32_t last_end;             /* enum sti_last_end */
    struct virtual_node *process; /* NULL if no process is running */
    void *peer;                   /* the process's instance of peer_sim */
    void *broker;                 /* NULL until the broker has started */
    struct boot *boot;            /* the plugins of the process */
    uint64_t disconnected_us;     /* calls of clients that were sent until then get no response */
    int64_t clock_us;             /* by how much the clock of its next process is wrong */
    bool paused, stopping;
};

struct sim {
    uint64_t seed;
    struct virtual_host *vh;
    struct virtual_node *outside; /* the virtual node that runs clients and faults */
    const struct sti_host *host;  /* the host services of `outside` */
    struct sim_node nodes[SIM_NODES_MAX];
    int32_t node_count, partition_count, replication;
    int32_t controllers; /* number of dedicated controllers, which are the first nodes; may be 0 */
    int32_t flush_policy;
    bool defaults;    /* the policy is commit, because no topic and no node has a setting */
    bool power_cuts;  /* with it: all machines lose power often */
    bool classic;     /* the consumer group is classic */
    bool heartbeats;  /* the consumer group uses the heartbeats of KIP-848 */
    bool moves;       /* each machine has two disks, and topics move between them */
    bool full_disks;  /* disks fill up during the random faults */
    bool deletions;   /* a client deletes records, and links may be slow */
    bool conditional; /* all appends are conditional, and two mirrors fill SIM_COPIES */
    bool gateway;     /* more clients use the gateway, with topics of their own */
    bool racks;       /* consumers name racks, and read from followers */
    bool zones;       /* six machines stand in three racks, and whole racks fail */
    bool lasting;     /* faults last; clients are slow and patient, and new ones arrive */
    bool repairs;     /* replicas move between six machines; clients are slow */
    bool ages; /* clocks are wrong, records expire, and replicas move between four machines */
    bool separate_disks; /* the logs are not on the disk of the data folder */
    bool compacts;       /* compaction runs often */
    bool validated;      /* SIM_TOPIC has a validator */
    bool transactions;   /* the clients are those of transactions/ */
    bool loses;          /* with them: unclean elections, and power failures that lose records */
    bool loses_offsets;  /* with that and --queues: the coordinator loses stored states too */
    bool tight;          /* with them: small limits, and producer epochs that run out */
    bool files;          /* the logs are real files, which never lose data */
    bool tiered;         /* there is an object store: see sim_is_tiered */
    bool tiered_later;   /* with it: tiering is turned on while the clients run */
    char weather[4][48]; /* options of the simulated network */
    bool cuts_refuse;    /* a cut of the network refuses connections instead of dropping packets */
    void *network;       /* any instance of peer_sim, even one of a killed process */
    char *dir;
    uint64_t bandwidth;           /* bytes per second of a healthy connection; 0: unlimited */
    uint64_t slow_until_us;       /* a message of a slow link may be in transit until then */
    int64_t timestamp_lag_ms;     /* how old the records of keys.c are */
    const char *const *addresses; /* the addresses of all nodes */
    struct sim_history *history;
    struct sim_clients *clients;
    struct sim_faults *faults;
    struct sim_group *group;
    struct simtxn_clients *simtxn_clients;
    struct simtxn_history *outcomes;
    struct sim_queues *queues; /* NULL without --queues */
    /* Only in a tiered run. */
    struct sim_store *store;
    struct sim_tiers *tiers;
    struct sti_config_entry tier_settings[SIM_TIER_SETTINGS]; /* the last one turns tiering on */
    const char *delete_delay;                                 /* an option of the brokers */
    int64_t deleted_ends[SIM_PARTITIONS_MAX]; /* the highest offset of any deletion request */
    uint32_t reached[SIM_REACHED];
};

/* True if this topic is tiered, or will be. */
static inline bool sim_is_tiered(const struct sim *sim, const char *topic)
{
    return sim->tiered && (strcmp(topic, SIM_TOPIC) == 0 || strcmp(topic, SIM_RECENT) == 0);
}

/* The default min.insync.replicas of the topic. */
static inline uint32_t sim_min_insync(const struct sim *sim)
{
    return sim->replication > 2 ? 2 : 1;
}

/* The factor for the pauses of clients. A long run must not have more calls than a short one. */
static inline uint64_t sim_slowdown(const struct sim *sim)
{
    return sim->lasting || sim->repairs ? 30 : 1;
}

/* ---- main.c */

extern int sim_mutant;

/* Report a violated invariant, and end the process. */
void sim_fail(const struct sim *sim, const char *format, ...)
    __attribute__((format(printf, 2, 3), noreturn));
/* Write a line to the log if STREAMIT_TEST_LOG is set. */
void sim_note(const struct sim *sim, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* sim_random returns a number below `bound`. sim_chance returns true with probability 1 / `odds`.
 */
uint64_t sim_random(const struct sim *sim, uint64_t bound);
bool sim_chance(const struct sim *sim, uint64_t odds);
void *sim_alloc(size_t size);

/* ---- disk.c: storage that survives a process; a power failure loses unsynced records */

struct sim_disk *sim_disk_new(struct sim *sim);
/* Register the disk with a process as the instance `storage`, and its second disk as `second`. */
void sim_disk_attach(struct sim_disk *disk, struct virtual_node *process);
/* With sim->files: attach the disk to the instance of storage_mmap that a process has started. */
void sim_disk_files(struct sim_disk *disk, struct virtual_node *process, void *store);
/* Handle a crash of the process. With `power`, records that were not synced may be lost. */
void sim_disk_crash(struct sim_disk *disk, bool power);
/* Make appends, syncs and truncations block until this time. Has no effect with sim->files. */
void sim_disk_hang(struct sim_disk *disk, uint64_t until_us);
/* Return a new disk with the records that this one has now, as a snapshot would. */
struct sim_disk *sim_disk_copy(const struct sim_disk *disk);
/* Corrupt a batch of an open log, and report it as a scrub would. */
void sim_disk_corrupt(struct sim_disk *disk, int32_t partition);
bool sim_disk_is_corrupt(const struct sim_disk *disk);
/* The log of a partition, or NULL. It can be read through sim_disk_storage at any time. */
struct sti_storage_partition *sim_disk_find(struct sim_disk *disk, int32_t partition);
/* The same for another topic than SIM_TOPIC. */
struct sti_storage_partition *sim_disk_find_topic(struct sim_disk *disk, const char *topic,
                                                  int32_t partition);
extern const struct sti_storage *sim_disk_storage;

/* ---- moves.c: topics move between the two disks of each machine */

/* True if the run begins with a move to a slow disk, and has no other fault until that has
 * ended. */
static inline bool sim_has_slow_move(const struct sim *sim)
{
    return sim->moves && sim->seed % 4 == 1;
}

/* Run that move. It must finish, and no node may be fenced. */
void sim_moves_run_slow(struct sim *sim);
/* With sim->moves: start or stop random moves, and the faults of their targets. */
void sim_moves_disturb(struct sim *sim, bool disturbed);
/* Check a move if this log event reports its end. */
void sim_moves_logged(struct sim *sim, int32_t node_id, const char *event);
/* Say whether a log is on the wrong disk; with `tell`, log details. @return NULL if none is */
const char *sim_moves_problem(const struct sim *sim, bool tell);

/* ---- space.c: disks that fill up */

/* With sim->full_disks: start to fill random disks, or give all disks their space back. */
void sim_space_disturb(struct sim *sim, bool disturbed);
/* Count the status of a client's call if it reports a low or full disk. */
void sim_space_count(struct sim *sim, int status);

/* ---- racks.c: consumers that read from followers */

/* The broker's option with the rack of a machine. */
const char *sim_rack_option(const struct sim_node *node);
/* Register the listener of the clients with a broker that has started. */
void sim_racks_started(struct sim *sim, struct virtual_node *process, void *broker);
/* The rack of the client with this number; NULL without sim->racks. */
const char *sim_rack_of(const struct sim *sim, uint32_t client);
/* Check a row that still has its slices. @return true if a follower may have served it */
bool sim_racks_check(const struct sim_node *node, const struct sti_fetch_row *row);

/* ---- zones.c: whole racks fail */

/* The broker's option with the rack of a machine. */
const char *sim_zone_option(const struct sim_node *node);
/* Wait until all nodes have registered, so that new topics have a replica in each rack. */
void sim_zones_form(struct sim *sim);
/* The machines in the rack of this one, with one bit for each node id. */
uint32_t sim_zone_nodes(int32_t node_id);
/* Wait until the clients commit, all replicas are in sync, and any racks have one vote each. */
void sim_zones_await_health(struct sim *sim);
/* Run until a condition holds. If that takes too long, fail with the text `failure`. */
void sim_expect(struct sim *sim, bool (*holds)(struct sim *sim), uint64_t within_us,
                const char *failure);
/* Run until each partition has taken new records, and the clients have committed. */
void sim_expect_progress(struct sim *sim);
/* Instead of random faults, lose one rack at a time, also while a vote moves. */
void sim_faults_zones(struct sim *sim);

/* ---- store.c: the object store of a tiered run */

/* A key that was put. It is never freed. */
struct sim_object {
    char *key;
    uint8_t *data;
    size_t len;
    uint64_t put_us; /* when the put has started */
    bool exists, flipped;
    /* For tiers.c: the newest row of its partition, and the nonce of the last one that named it. */
    const struct catalog_remote *named_by;
    uint64_t named_nonce;
};

void sim_store_init(struct sim *sim);
/* Register the store with a process as the instance `objects`. */
void sim_store_attach(struct sim *sim, struct virtual_node *process);
/* Start or end the faults of the store, if there is one. At their end, late requests arrive. */
void sim_store_disturb(struct sim *sim, bool disturbed);
/* Return the object of a key, even if it does not exist now; NULL if the key was never put. */
struct sim_object *sim_store_find(const struct sim *sim, const char *key);
/* Return the objects that exist in a folder, and then NULL. The caller frees the array. */
struct sim_object **sim_store_list(const struct sim *sim, const char *folder);

/* ---- tiers.c: follows the remote logs, and checks them */

/* Create the store, and choose the settings of a tiered run. */
void sim_tiers_init(struct sim *sim);
/* Give small pages to a broker that has started. */
void sim_tiers_started(struct sim_node *node, void *broker);
/* Check an object that is about to be removed. */
void sim_tiers_removed(struct sim *sim, const struct sim_object *object);
/* Check a log of any topic that is about to be trimmed. With `vt`, also check its batches. */
void sim_tiers_trim(struct sim *sim, const char *topic, int32_t partition,
                    const struct sti_storage *vt, struct sti_storage_partition *part,
                    int64_t start);
/* Accept that the cluster state goes back in time now. */
void sim_tiers_recover(struct sim *sim);
/* Accept the loss of rows that only this machine has applied, before it starts from a copy. */
void sim_tiers_restore(const struct sim_node *node);
/* Say what is not uploaded or garbage-collected; with `tell`, log details.
 * @return NULL if everything is */
const char *sim_tiers_problem(const struct sim *sim, bool tell);
/* Compare the replicas with the store. Some seeds then delete the remote log, which must vanish. */
void sim_tiers_check(struct sim *sim);

/* ---- machine.c */

/* From now on, the seed of this simulation decides what is in the page cache. */
void sim_machine_init(const struct sim *sim);

/* ---- node.c: processes of a machine */

void sim_node_init(struct sim *sim, struct sim_node *node, int32_t id);
/* Start a process. It serves requests some time later. */
void sim_node_boot(struct sim_node *node);
/* Kill the process. With `power`, the whole machine fails: other nodes are not notified, and
 * unsynced records may be lost. */
void sim_node_kill(struct sim_node *node, bool power);
/* Cut the power of a machine, even if its process has ended already. */
void sim_node_cut_power(struct sim_node *node);
/* Stop the process cleanly and then call `stopped`, unless the process is killed first. */
void sim_node_stop(struct sim_node *node, void (*stopped)(struct sim_node *node));
/* True if, in this node's metadata, every partition has an in-sync or eligible replica among
 * `nodes` (one bit for each node id). The internal topics and those of other clients count too. Also
 * true if the node is down.
 */
bool sim_node_covered(const struct sim_node *node, uint32_t nodes);
/* True if the node runs and, in its metadata, every replica of every partition is in sync. */
bool sim_node_all_in_sync(const struct sim_node *node);
/* The size of the ISR of a partition of SIM_TOPIC in this node's metadata; 0 if the node is down.
 */
uint32_t sim_node_isr(const struct sim_node *node, int32_t partition);
/* The leader epoch of a partition of SIM_TOPIC in this node's metadata; 0 if the node is down. */
int32_t sim_node_leader_epoch(const struct sim_node *node, int32_t partition);
/* The same for any topic. */
int32_t sim_node_topic_epoch(const struct sim_node *node, const char *topic, int32_t partition);
/* The last epoch of a partition that began with a loss, in this node's metadata; -1 if there is
 * none or the node is down. */
int32_t sim_node_loss_epoch(const struct sim_node *node, const char *topic, int32_t partition);
/* True if this node's metadata names this storage instance for a topic; false if the node is
 * down. */
bool sim_node_wants_storage(const struct sim_node *node, const char *topic, const char *instance);
/* True if this machine should store a partition. Only among six machines do some brokers lack one. */
bool sim_node_is_replica(const struct sim_node *node, const char *topic, int32_t partition);
/* The last of those machines. */
const struct sim_node *sim_last_replica(const struct sim *sim, const char *topic,
                                        int32_t partition);
/* The number of metadata voters, according to this node. */
uint32_t sim_node_voters(const struct sim_node *node);
/* Say why the machines are not healthy. @return NULL if they are */
const char *sim_nodes_problem(const struct sim *sim);
/* Cut or restore the network from one node to another, in that direction only. */
void sim_network_cut(struct sim *sim, const struct sim_node *from, const struct sim_node *to,
                     bool cut);
/* Limit every connection between nodes to this many bytes per second; 0 restores sim->bandwidth. */
void sim_network_limit(struct sim *sim, uint64_t bytes_per_second);
/* Give the machine an empty disk. No process may be running. */
void sim_node_replace_disk(struct sim_node *node);
extern const struct sti_broker *sim_broker;

/* ---- loaded.c: a replication plugin from a file */

extern const struct sti_plugin *sim_replication; /* NULL: replication_isr */
/* Set sim_replication. If the file is refused, print the reason and exit with status 2. */
void sim_replication_load(const char *file);

/* ---- client.c: producers and consumers */

void sim_clients_start(struct sim *sim);
/* Give a new process a transport, through which it can disconnect the clients that wait. */
void sim_clients_attach(struct sim_node *node);
/* Accept that the records from `start` on come back, if their deletion was confirmed before now. */
void sim_clients_undo_deletion(struct sim *sim, int32_t partition, int64_t start);
/* The time since which the slowest client of a partition has waited for SIM_READS or SIM_WRITES.
 * It is in the future if all of them pause. */
uint64_t sim_clients_served_us(const struct sim *sim, int32_t partition, enum sim_service service);
/* Stop the producers from starting new batches. */
void sim_clients_finish(struct sim *sim);
/* True if every batch was acknowledged and every record was read. */
bool sim_clients_done(const struct sim *sim);
/* Call sim_history_check with the record counts of the producers. */
void sim_clients_check(struct sim *sim);
/* Create the topic, and wait until it exists. */
void sim_create_topic(struct sim *sim);
/* Delete the topic or turn its tiering off, and wait for the response. */
void sim_drop_remote_log(struct sim *sim);

/* ---- group.c: members of a consumer group */

void sim_group_start(struct sim *sim);
/* Record that the last commits may be lost, because a machine has lost power, and perhaps all have.
 */
void sim_group_doubt(struct sim *sim);
/* The time of the last acknowledged commit. */
uint64_t sim_group_served_us(const struct sim *sim);
/* Stop crashing members. */
void sim_group_finish(struct sim *sim);
/* The offset below which the group has committed all records of a partition. */
int64_t sim_group_committed(const struct sim *sim, int32_t partition);
/* True if the group has processed and committed every record, and every member reads its share of
 * the partitions. With `tell`, log what is missing. */
bool sim_group_done(const struct sim *sim, bool tell);

/* ---- history.c: records what the clients observe, and checks it */

void sim_history_init(struct sim *sim);
/* Record that a client saw this record at this offset, in an acknowledgement or a fetch. */
void sim_history_record(struct sim *sim, int32_t partition, int64_t offset, uint64_t value,
                        const char *source);
/* Record that a node answered as the leader in this epoch. */
void sim_history_leader(struct sim *sim, int32_t partition, int32_t epoch, int32_t node_id);
/* The offset after the highest one that any client has seen. */
int64_t sim_history_end(const struct sim *sim, int32_t partition);
/* Compare the logs of all replicas with each other and with the history of the clients.
 * @param counts  the number of records that each producer has sent */
void sim_history_check(struct sim *sim, const uint32_t *counts, uint32_t producers);
/* True if all replicas end at the same offset. With `tell`, log their end offsets. */
bool sim_history_settled(const struct sim *sim, bool tell);

/* The value of a record, which encodes its producer and its sequence number. */
static inline uint64_t sim_value(uint32_t producer, uint32_t number)
{
    return (uint64_t)(producer + 1) << 32 | number;
}

/* ---- transactions/: these clients take the place of those above */

/* Create the topics, and start the clients. */
void sim_transactions_start(struct sim *sim);
/* From now on the clients behave, and each writer stops after a commit. */
void sim_transactions_finish(struct sim *sim);
/* Say what is not finished; with `tell`, log details. @return NULL if everything is */
const char *sim_transactions_problem(const struct sim *sim, bool tell);
/* Check all replicas and the copy. @return the number of committed transactions */
int64_t sim_transactions_check(struct sim *sim);

/* ---- queues/: a queue group reads what the writers of transactions/ produce */

/* Set sim->queues, before the first node starts. */
void sim_queues_init(struct sim *sim);
/* Set the group up, and start its clients. The topics must exist. */
void sim_queues_start(struct sim *sim);
/* Count a log event if it reports dropped or deleted records. */
void sim_queues_logged(struct sim *sim, const char *event);
/* Record that a leader epoch of any partition has begun at or before this offset. */
void sim_queues_epoch_seen(struct sim *sim, const char *topic, int32_t partition,
                           int32_t leader_epoch, int64_t offset);
/* Close all sessions of a node that stops, as a transport does. It blocks a task of that node. */
void sim_queues_disconnect(const struct sim_node *node);
/* From now on the workers accept every record. */
void sim_queues_finish(struct sim *sim);
/* Say what is not finished. @return NULL if the queue has drained, and all checks have passed */
const char *sim_queues_problem(const struct sim *sim);

/* ---- mirrors.c: two mirrors copy the same source into SIM_COPIES */

void sim_mirrors_start(struct sim *sim);
/* After the last fault: let them end, and compare each replica with the source. */
void sim_mirrors_check(struct sim *sim);

/* ---- gateway.c: clients that publish and subscribe through any node */

/* Create their topics, and start them. */
void sim_gateway_start(struct sim *started);
/* Record a high watermark that a leader of any topic is about to set. */
void sim_gateway_watermark(const char *topic, int32_t partition, int32_t epoch, int64_t offset);
/* Close the clients of a node that stops, as a transport does. It blocks a task of that node. */
void sim_gateway_disconnect(const struct sim_node *node);
/* From now on, each client stops publishing once a new record is acknowledged. */
void sim_gateway_finish(void);
/* Say what is not finished. @return NULL if everything is */
const char *sim_gateway_problem(void);
/* Compare all replicas with the history, and check the order and the copies of the records. */
void sim_gateway_check(void);

/* ---- validator.c */

extern const struct sti_config_entry sim_validator_setting;
/* Give a new process the validator, and make sim_broker check the result of each produce call. */
void sim_validator_attach(struct sim_node *node);

/* ---- schemas.c: without the option --schemas, these do nothing */

#define SIM_SCHEMAS "_schemas"
extern bool sim_schemas;
/* Start the registry of a node whose broker has started, and stop it before that. */
void sim_schemas_started(struct sim_node *node);
void sim_schemas_stop(const struct sim_node *node);
/* After the cluster has recovered: check that every node has all schemas, and takes new ones. */
void sim_schemas_check(struct sim *sim);

/* ---- members.c */

/* Instead of random faults, replace a machine repeatedly, or restore its metadata. */
void sim_faults_members(struct sim *sim);

/* ---- mixed.c */

/* Run some of the other scenarios in random order, each followed by random faults. */
void sim_faults_mixed(struct sim *sim);

/* ---- faults.c */

void sim_faults_start(struct sim *sim);
/* During the random faults: let the next one hit this machine, within `us_max`. */
void sim_faults_aim(struct sim *sim, int32_t node_id, uint64_t us_max);
/* If the seed is even, start the machines that are down, and disturb their recovery for some
 * seconds with random faults that lose no records. */
void sim_faults_during_recovery(struct sim *sim);
/* Instead of random faults, kill a majority of the dedicated controllers, and check that every
 * partition is still served. */
void sim_faults_controllers(struct sim *sim);
/* End all faults and start no new ones: every machine runs and can reach all others. */
void sim_faults_heal(struct sim *sim);

/* ---- gray.c: machines that run but cannot do their work */

enum sim_gray {
    SIM_GRAY_DISK,
    SIM_GRAY_FIREWALL,
    SIM_GRAY_FOLLOWERS,
    SIM_GRAY_SHARED_DISK,
    SIM_GRAY_KINDS
};

/* Make the disk of a running machine hang for `us`: its logs, and perhaps its metadata too. */
void sim_gray_hang(struct sim_node *node, uint64_t us);
/* Instead of random faults, inject one that lasts. The other nodes must take over while it does,
 * unless they have it too. SIM_GRAY_FOLLOWERS needs one dedicated controller. */
void sim_gray_run(struct sim *sim, enum sim_gray kind);

/* ---- lasting.c: faults that outlast the timers of the nodes */

/* Choose the machines and their disks, before the first one starts. */
void sim_lasting_init(struct sim *sim);
/* Instead of random faults, inject two that overlap, and judge the service meanwhile. */
void sim_faults_lasting(struct sim *sim);

/* ---- repair.c: the controller moves replicas by itself */

/* Choose the machines and their disks, before the first one starts. */
void sim_repair_init(struct sim *sim);
/* The broker's option with the time until a repair. */
const char *sim_repair_option(void);
/* Instead of random faults, let machines die or fill up, and judge the moves. */
void sim_faults_repair(struct sim *sim);

/* ---- reassign.c: this takes the place of the clients and the faults */

/* Drop replicas by a move, and let the others lose power. @return the records */
int64_t sim_reassign_run(struct sim *sim);
/* Begin to move the first partition of a topic to these machines (one bit for each node id). */
void sim_topic_move(struct sim *sim, const char *topic, uint32_t nodes);
/* True if the broker of each process has started. */
bool sim_nodes_serve(struct sim *sim);

/* ---- ages.c: this takes the place of the clients and the faults */

/* The broker's options; NULL ends them. */
extern const char *const sim_ages_options[];
/* Judge when records and offsets expire under wrong clocks. @return the records */
int64_t sim_ages_run(struct sim *sim);

/* ---- keys.c: a compacted topic; in a set of keys, bit i stands for key i */

/* What the log of one machine has. */
struct sim_keys {
    uint32_t mentioned; /* keys with any record */
    uint32_t live;      /* keys whose last record is not a tombstone */
    int64_t end;
};

/* Create any topic with one partition. All nodes must be running. */
void sim_topic_create(struct sim *sim, const char *name,
                      const struct sti_config_entry *const *config, uint32_t count);
/* The same with more partitions. */
void sim_topic_create_partitioned(struct sim *sim, const char *name, int32_t partitions,
                                  const struct sti_config_entry *const *config, uint32_t count);
/* Write batches of 13 KB to such a topic, and wait for each acknowledgement.
 * @return the offset of the last one */
int64_t sim_topic_fill(struct sim *sim, const char *name, int32_t acks, uint32_t batches);
void sim_keys_create(struct sim *sim);
/* Write a value or a tombstone for each key, and wait for the acknowledgement.
 * @return the offset of the first one */
int64_t sim_keys_write(struct sim *sim, uint32_t keys, bool tombstones);
struct sim_keys sim_keys_stored(const struct sim_node *node);

/* ---- restore.c: each scenario takes the place of the random faults */

/* Return a machine that has what this one has stored now. */
struct sim_node sim_node_copy(const struct sim_node *node);
/* Copy the disk of a machine, and later start the machine from that copy. */
void sim_faults_restore(struct sim *sim);
/* The same with a copy that has keys whose tombstones were removed since. */
void sim_faults_tombstones(struct sim *sim);
/* Continue with the old metadata of one machine, as `streamit cluster recover` does. */
void sim_faults_recover(struct sim *sim);

/* ---- backups.c: this takes the place of the clients and the faults */

/* Start the whole cluster from backups, and restore its topic on a standby. @return the records */
int64_t sim_backups_run(struct sim *sim);

#endif /* STREAMIT_TESTS_SIM_H */
