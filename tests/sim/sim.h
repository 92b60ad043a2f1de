/* sim.h -- a simulated cluster: machines, their processes, clients, and what the clients know. See
 * README.md.
 *
 * Everything runs on one virtual host. The first violation of a promise ends the process with
 * sim_fail, so nothing here returns errors.
 */
#ifndef STREAMIT_TESTS_SIM_H
#define STREAMIT_TESTS_SIM_H

#include "streamit/broker.h"
#include "streamit/peer_sim.h"
#include "streamit/plugin.h"
#include "streamit/storage.h"
#include "virtual_host.h"

enum {
    SIM_NODES_MAX = 5,
    SIM_CONTROLLERS = 3, /* of those, with --controllers */
    SIM_PARTITIONS_MAX = 4,
    SIM_ADDRESS_MAX = 32
};

#define SIM_TOPIC "orders"

struct sim_disk;
struct sim_history;

/* A machine, with what outlives its processes. */
struct sim_node {
    struct sim *sim;
    int32_t id;
    char address[SIM_ADDRESS_MAX], disk_id[33], cluster_id[STI_CLUSTER_ID_LEN + 1];
    char *data_dir;
    struct sim_disk *disk;
    int32_t last_end;             /* enum sti_last_end */
    struct virtual_node *process; /* NULL: none runs */
    void *peer;                   /* its instance of peer_sim */
    void *broker;                 /* NULL until it has started */
    struct boot *boot;            /* what runs there */
    bool paused;
};

struct sim {
    uint64_t seed;
    struct virtual_host *vh;
    struct virtual_node *outside; /* where clients and faults run */
    const struct sti_host *host;  /* of the outside */
    struct sim_node nodes[SIM_NODES_MAX];
    int32_t node_count, partition_count, replication;
    int32_t controllers; /* the first nodes have no partitions, and keep the metadata; or 0 */
    int32_t flush_policy;
    bool files;          /* logs are real files, which lose nothing */
    char weather[4][48]; /* options of the network */
    void *network;       /* any instance of it, also a dead one */
    char *dir;
    const char *const *addresses; /* of all nodes */
    struct sim_history *history;
    struct sim_clients *clients;
    struct sim_faults *faults;
    struct sim_group *group;
};

/* As the topic has it without a setting. */
static inline uint32_t sim_min_insync(const struct sim *sim)
{
    return sim->replication > 2 ? 2 : 1;
}

/* ---- main.c */

extern int sim_mutant;

/* A promise was broken: say which, and end the process. */
void sim_fail(const struct sim *sim, const char *format, ...)
    __attribute__((format(printf, 2, 3), noreturn));
/* A line of the story, with STREAMIT_TEST_LOG. */
void sim_note(const struct sim *sim, const char *format, ...) __attribute__((format(printf, 2, 3)));
/* A random number below `bound`, and whether something happens that does once in `odds` times. */
uint64_t sim_random(const struct sim *sim, uint64_t bound);
bool sim_chance(const struct sim *sim, uint64_t odds);
void *sim_alloc(size_t size);

/* ---- disk.c: storage that survives a process, and loses what was not synced with the power */

struct sim_disk *sim_disk_new(struct sim *sim);
/* Offer it to a process as the instance `storage`. */
void sim_disk_attach(struct sim_disk *disk, struct virtual_node *process);
/* With sim->files: a process has started this instance of storage_mmap. */
void sim_disk_files(struct sim_disk *disk, struct virtual_node *process, void *store);
/* The process has ended without closing. @param power  unsynced records may be lost */
void sim_disk_crash(struct sim_disk *disk, bool power);
/* A batch of a log that is open is damaged, and a scrub finds it. */
void sim_disk_damage(struct sim_disk *disk, int32_t partition);
bool sim_disk_damaged(const struct sim_disk *disk);
/* The log of a partition, or NULL. Reads of the vtable work on it at any time. */
struct sti_storage_partition *sim_disk_find(struct sim_disk *disk, int32_t partition);
extern const struct sti_storage *sim_disk_storage;

/* ---- node.c: processes of a machine */

void sim_node_init(struct sim *sim, struct sim_node *node, int32_t id);
/* Start a process; it serves some time later. */
void sim_node_boot(struct sim_node *node);
/* End it. @param power  the machine goes down: nobody hears of it, and unsynced records are lost */
void sim_node_kill(struct sim_node *node, bool power);
/* Stop its process in order, and then call `stopped`, unless the process is killed meanwhile. */
void sim_node_stop(struct sim_node *node, void (*stopped)(struct sim_node *node));
/* True if, in this node's metadata, every partition has an in-sync or eligible replica among
 * `nodes` (one bit for each node id). The offsets topic counts too. Also true if the node is down.
 */
bool sim_node_covered(const struct sim_node *node, uint32_t nodes);
/* True if the node runs and, in its metadata, every replica of every partition is in sync. */
bool sim_node_all_in_sync(const struct sim_node *node);
/* The size of the ISR of a partition of SIM_TOPIC in this node's metadata; 0 if the node is down.
 */
uint32_t sim_node_isr(const struct sim_node *node, int32_t partition);
/* How many nodes vote on the metadata, as far as this one knows. */
uint32_t sim_node_voters(const struct sim_node *node);
/* Cut or heal the way from a node to another one. */
void sim_network_cut(struct sim *sim, const struct sim_node *from, const struct sim_node *to,
                     bool cut);
/* The machine gets an empty disk. Between kill and boot. */
void sim_node_replace_disk(struct sim_node *node);
extern const struct sti_broker *sim_broker;

/* ---- client.c: producers and consumers */

void sim_clients_start(struct sim *sim);
/* Begin no new batch. */
void sim_clients_finish(struct sim *sim);
/* Every batch was acknowledged, and every record read. */
bool sim_clients_done(const struct sim *sim);
/* sim_history_check with what the producers have sent. */
void sim_clients_check(struct sim *sim);
/* Create the topic. Returns when that is done. */
void sim_create_topic(struct sim *sim);

/* ---- group.c: members of a consumer group */

void sim_group_start(struct sim *sim);
/* A machine has lost power, and perhaps all have: the last commits may be gone. */
void sim_group_doubt(struct sim *sim);
/* No member goes any more. */
void sim_group_finish(struct sim *sim);
/* Every record was processed, and the group has committed that. @param tell  note what is missing
 */
bool sim_group_done(const struct sim *sim, bool tell);

/* ---- history.c: what clients were told, and whether it holds */

void sim_history_init(struct sim *sim);
/* A client was told that this record has this offset. */
void sim_history_record(struct sim *sim, int32_t partition, int64_t offset, uint64_t value,
                        const char *source);
/* A node answered as the leader of this epoch. */
void sim_history_leader(struct sim *sim, int32_t partition, int32_t epoch, int32_t node_id);
/* The first offset that no client was told of. */
int64_t sim_history_end(const struct sim *sim, int32_t partition);
/* Compare the logs of all replicas with each other and with what clients were told. `counts`: how
 * many records each producer has sent. */
void sim_history_check(struct sim *sim, const uint32_t *counts, uint32_t producers);
/* Do all replicas end at the same offset? @param tell  note where */
bool sim_history_settled(const struct sim *sim, bool tell);

/* The value of a record: who sent it, and its number. */
static inline uint64_t sim_value(uint32_t producer, uint32_t number)
{
    return (uint64_t)(producer + 1) << 32 | number;
}

/* ---- faults.c */

void sim_faults_start(struct sim *sim);
/* Instead: most controllers end or fall silent, and clients must not notice. */
void sim_faults_controllers(struct sim *sim);
/* No new ones, and those that last end: every machine runs, and reaches every other. */
void sim_faults_heal(struct sim *sim);

#endif /* STREAMIT_TESTS_SIM_H */
