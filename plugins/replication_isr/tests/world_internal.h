/* world_internal.h -- what world.c, world_broker.c and world_controller.c share. */
#ifndef TESTS_WORLD_INTERNAL_H
#define TESTS_WORLD_INTERNAL_H

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "world.h"

extern const struct sti_plugin sti_plugin, sti_plugin_peer_sim;

#define REPLICATION ((const struct sti_replication *)(const void *)sti_plugin.provides[0])
#define NETWORK     ((const struct sti_peer_sim *)(const void *)sti_plugin_peer_sim.provides[1])

/* A partition of a process. */
struct replica {
    struct process *process;
    int partition;
    struct disk *disk;
    struct sti_replication_partition *repl; /* NULL: not open */
    struct sti_strand strand;
    struct sti_replication_role role;
    int32_t replicas[WORLD_NODES_MAX], isr[WORLD_NODES_MAX];
    bool watermark_reported; /* a watermark, in this generation */
};

struct process {
    struct process *next; /* of those that were killed */
    struct world *world;
    int node;
    struct virtual_node *virtual;
    const struct sti_host *host;
    void *peer, *isr;
    void *peer_conf, *isr_conf;
    struct replica *replicas;
    struct sti_isr_change *ops; /* without an outcome when it was killed */
};

/* An action that world_after runs from a timer, with its arguments. */
struct later {
    struct sti_timer timer; /* first */
    struct world *world;
    void (*run)(struct world *w, struct later *later);
    struct process *process;
    struct sti_isr_change *op;
    int node, partition, status;
    uint64_t incarnations[WORLD_NODES_MAX];
};

static const char *const addresses[WORLD_NODES_MAX] = {"a", "b", "c", "d", "e"};

static inline void *allocate(size_t size)
{
    void *memory = calloc(1, size == 0 ? 1 : size);
    assert_non_null(memory);
    return memory;
}

static inline bool same_record(struct record a, struct record b)
{
    return a.epoch == b.epoch && a.value == b.value;
}

/* Run `what.run` after `us` of virtual time. */
void world_after(struct world *w, uint64_t us, struct later what);

/* Fail the test unless every member of the ISR has the committed records. */
void broker_check_members(const struct world *w, int partition);
/* Pass the current role and log ends to the plugin. */
void broker_report_role(struct replica *r);
/* Post a task that takes the role from the cluster state, and opens the partition if necessary. */
void broker_refresh_role(struct replica *r);

/* Send the cluster state to every running node, after a random delay. */
void controller_publish(struct world *w);
/* Make an in-sync replica on a live node the leader, if there is one. */
void controller_elect(struct world *w, int partition);
/* The operation change_isr of the broker. */
int controller_change_isr(void *ctx, struct sti_isr_change *op);

#endif /* TESTS_WORLD_INTERNAL_H */
