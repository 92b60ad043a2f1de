/* world.h -- a cluster in one thread: replication_isr over peer_sim on each node, on a virtual
 * clock, with a fake broker that keeps logs in memory, and a fake controller.
 *
 * A record is an epoch and a value. What has been below a leader's high watermark is remembered,
 * and whenever a watermark moves or the ISR changes it is checked that
 *
 *   - no such record changes, on any node,
 *   - each member of the ISR has all of them,
 *   - what a leader tells clients never moves back.
 */
#ifndef TESTS_WORLD_H
#define TESTS_WORLD_H

#include "streamit/peer_sim.h"
#include "streamit/replication.h"
#include "virtual_host.h"

enum {
    WORLD_NODES_MAX = 5,
    MS = 1000,
    SECOND = 1000000,
    ENTRY = 24 /* bytes of a record on its way: offset, epoch, value, magic */
};

struct world_conf {
    uint64_t seed;
    int nodes, partitions, min_insync;
    bool durable;  /* flush.policy=commit */
    bool unsteady; /* proposals are lost, delayed, or have an unknown outcome */
    uint32_t lost_per_million;
    const char *const *options; /* of replication_isr: key, value, ..., NULL */
};

struct record {
    int32_t epoch;
    uint32_t value;
};

/* What is on a node's disk of a partition. */
struct disk {
    struct record *log; /* by offset */
    int64_t capacity, start, written, synced, high_watermark;
};

/* What the cluster has agreed on for a partition. Nodes are numbered from 0; bit i is node i. */
struct agreed {
    int leader; /* -1: none */
    int32_t leader_epoch, epoch;
    uint32_t isr;
    uint32_t excused; /* of those: has lost records, and the cluster does not know it */
    struct record *committed;
    int64_t committed_count, committed_capacity, visible;
};

struct process;

struct world {
    struct world_conf conf;
    struct virtual_host *vh;
    const struct sti_host *host; /* the controller's */
    struct agreed *agreed;
    struct disk *disks[WORLD_NODES_MAX];
    struct process *processes[WORLD_NODES_MAX];
    uint64_t incarnations[WORLD_NODES_MAX];
    bool up[WORLD_NODES_MAX];
    bool deaf; /* the controller: no proposal is applied, and each has an unknown outcome */
    unsigned number, isr_changes, truncations, data_losses, produced;
};

struct world *world_new(const struct world_conf *conf);
/* Stop all nodes that live, and free. */
void world_free(struct world *w);
void world_run(struct world *w, uint64_t us);
/* Append records where a node believes to lead. @return the offset after them, -1: it does not */
int64_t world_produce(struct world *w, int node, int partition, int count);
/* End a process without warning. The controller learns of it after `after_us`. */
void world_kill(struct world *w, int node, uint64_t after_us);
/* It has lost a partition when it starts again. */
/* The cluster limits how fast a node catches up. */
void world_throttle(struct world *w, int node, int64_t rate);
void world_wipe(struct world *w, int node, int partition);
void world_start(struct world *w, int node);
void world_pause(struct world *w, int node, bool paused);
void world_cut_link(struct world *w, int from, int to);
/* Undo all cuts. */
void world_heal(struct world *w);
/* Cut a node off from the others, both ways. */
static inline void world_cut(struct world *w, int node)
{
    for (int i = 0; i < w->conf.nodes; i++) {
        if (i != node) {
            world_cut_link(w, node, i);
            world_cut_link(w, i, node);
        }
    }
}
/* What the controller does. */
void world_fence(struct world *w, int node);
void world_unfence(struct world *w, int node);
void world_elect(struct world *w, int partition, int leader);
/* The plugin's, of a partition that is open at a node, and the role that it has there. */
struct sti_replication_partition *world_opened(const struct world *w, int node, int partition,
                                               const struct sti_replication_role **role);
/* Messages that the network has carried. */
uint64_t world_messages(const struct world *w);
/* All replicas hold the same, everything is committed, and all are in sync. */
void world_check_equal(const struct world *w);
/* Move the start of a leader's log. */
void world_trim(struct world *w, int node, int partition, int64_t start);
uint32_t world_random(struct world *w, uint32_t below);

#endif /* TESTS_WORLD_H */
