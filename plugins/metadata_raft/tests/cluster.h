/* cluster.h -- several instances in one process, on a simulated network and a virtual clock, and a
 * state machine that notices when they differ.
 *
 * Checked at every step: each index has the same command on every node, and the same history; no
 * command is applied twice; an acknowledged command has the index that was reported; a refused
 * command is never applied.
 */
#ifndef QUORUM_TEST_CLUSTER_H
#define QUORUM_TEST_CLUSTER_H

#include "streamit/metadata.h"
#include "virtual_host.h"

enum { NODES_MAX = 6, COMMANDS_MAX = 50000 };

struct cluster;

/* The state of the broker's state machine. */
struct machine {
    uint64_t index, history; /* history: a hash of all commands up to index */
};

struct node {
    struct cluster *cluster;
    int32_t id;
    unsigned disks; /* the number of disks that it has had */
    char *dir, disk_id[33], cluster_id[33], address[16];
    unsigned accept_delay_ms;     /* of peer_sim, for the next start */
    unsigned reconnect_max_ms;    /* the same */
    int32_t last_end;             /* enum sti_last_end, for the next start */
    struct virtual_node *process; /* NULL: it is down */
    void *peer, *metadata;
    struct sti_metadata_node description; /* what the state machines say about it */
    struct machine machine;
    uint64_t leads; /* the term in which it leads; 0: none */
};

enum outcome { UNDER_WAY = 0, ACKNOWLEDGED, REFUSED, UNKNOWN };

struct cluster {
    struct virtual_host *vh;
    uint64_t seed;
    char *dir;
    unsigned count; /* nodes, of which the first `listed` are in node.cluster */
    const char *addresses[NODES_MAX];
    unsigned listed;
    const char *const *sets; /* options of metadata_raft, "key=value" */
    struct node nodes[NODES_MAX];
    struct {
        uint32_t command;
        uint64_t history;
    } applied[COMMANDS_MAX]; /* by index */
    struct {
        uint64_t index; /* where it was applied; 0: nowhere yet */
        enum outcome outcome;
    } commands[COMMANDS_MAX];
    uint64_t index_max;
    unsigned copies; /* calls of node_back_up */
    uint32_t proposed, acknowledged, refused, unknown;
};

/* @param sets  NULL-terminated */
struct cluster *cluster_new(uint64_t seed, unsigned count, unsigned listed,
                            const char *const *sets);
void cluster_free(struct cluster *cluster);
void node_start(struct node *node);
void node_kill(struct node *node);
/* Give a stopped node an empty data folder. */
void node_replace_disk(struct node *node);
/* Copy the data folder of a node, which may be running. @return its path, for node_restore */
char *node_back_up(struct node *node);
/* Give a stopped node such a copy. @param noticed  the host reports that it is a copy */
void node_restore(struct node *node, char *copy, bool noticed);
void node_propose(struct node *node);
void node_resign(struct node *node);
/* Remove a node. @return the leader's status */
int cluster_remove(struct cluster *cluster, int32_t node_id);
/* Cut the network from the node to the others, or in both directions. */
void cluster_cut(struct node *node, bool both_ways);
void cluster_heal(struct cluster *cluster);
/* Lose this many messages per million. Each loss breaks a connection. */
void cluster_lose(struct cluster *cluster, uint64_t per_million);
/* The node that leads in the highest term, or NULL. */
struct node *cluster_leader(struct cluster *cluster);
void cluster_run(struct cluster *cluster, uint64_t ms);
/* Propose on any node until `count` commands are acknowledged; fail after `ms`. */
void cluster_commit(struct cluster *cluster, unsigned count, uint64_t ms);
/* Wait until there is a leader and all nodes that are up have applied the same. */
void cluster_settle(struct cluster *cluster, uint64_t ms);
/* Count the members or the voters, as the leader sees them. */
unsigned cluster_members(struct cluster *cluster, bool voters);
/* True if `node` votes, as the running node `observer` sees it. */
bool node_votes(const struct node *node, struct node *observer);
/* Cut the network between two nodes. */
void cluster_cut_between(struct node *a, struct node *b);
/* True if every running node sees these numbers of voters and members. */
bool cluster_has_members(struct cluster *cluster, unsigned voters, unsigned members);
void cluster_wait_members(struct cluster *cluster, unsigned voters, unsigned members, uint64_t ms);
uint64_t cluster_random(struct cluster *cluster, uint64_t below);
_Noreturn void cluster_fail(struct cluster *cluster, const char *fmt, ...) STI_PRINTF(2, 3);

#endif /* QUORUM_TEST_CLUSTER_H */
