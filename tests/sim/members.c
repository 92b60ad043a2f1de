/* members.c -- a scenario in which members of the metadata quorum are replaced and restored.
 *
 * One machine at a time is harmed, so a correct cluster recovers without an operator.
 */
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>

#include "sim.h"
#include "test_host.h"

enum { STEP_US = 50000, STEPS_MAX = 600, REPLACEMENTS = 12, PAUSES_MAX = 8, RUN_US_MAX = 5000 };

/* Run until every machine votes, and knows that all replicas are in sync. Only the leader's count
 * of the voters is current. */
static void wait_healthy(struct sim *sim, const char *after)
{
    for (int step = 0, healthy_steps = 0; healthy_steps < 10; step++) {
        bool in_sync = true, all_vote = false;
        if (step == STEPS_MAX) {
            sim_fail(sim, "the cluster does not recover after %s", after);
        }

        virtual_host_run(sim->vh, STEP_US);
        for (int32_t i = 0; i < sim->node_count; i++) {
            in_sync = in_sync && sim_node_all_in_sync(&sim->nodes[i]);
            all_vote = all_vote || sim_node_voters(&sim->nodes[i]) == (uint32_t)sim->node_count;
        }
        healthy_steps = in_sync && all_vote ? healthy_steps + 1 : 0;
    }
}

/* The machine hangs and fails while it joins, and each time it returns with an empty disk. Another
 * one runs only now and then, so the new member catches up before a change of the voters
 * commits. */
static void replace_repeatedly(struct sim *sim, struct sim_node *node)
{
    for (int i = 0; i < REPLACEMENTS; i++) {
        const struct sim_node *slow = &sim->nodes[(node->id + i % 2) % 3];
        sim_node_kill(node, false);
        sim_node_replace_disk(node);
        sim_node_boot(node);

        for (uint64_t pauses = 1 + sim_random(sim, PAUSES_MAX); pauses > 0; pauses--) {
            virtual_host_run(sim->vh, sim_random(sim, RUN_US_MAX));
            virtual_node_pause(slow->process, true);
            virtual_host_run(sim->vh, STEP_US);
            virtual_node_pause(slow->process, false);
        }

        virtual_node_pause(node->process, true);
        virtual_host_run(sim->vh, STEP_US);
    }

    virtual_node_pause(node->process, false);
    sim_faults_during_recovery(sim);
    wait_healthy(sim, "a node was replaced repeatedly");
}

/* Copy the metadata of a machine. @return the new data folder */
static char *copy_metadata(const struct sim_node *node, const char *name)
{
    char *copy;
    if (asprintf(&copy, "%s/%s", node->sim->dir, name) < 0 || mkdir(copy, 0700) != 0) {
        abort();
    }

    test_dir_copy(node->data_dir, "metadata", copy);
    return copy;
}

/* Start a machine from such a copy. It keeps its records. */
static void restore_metadata(struct sim_node *node, char *copy, bool noticed)
{
    sim_node_kill(node, false);
    sim_note(node->sim, "the metadata of node %d is restored", (int)node->id);
    node->data_dir = copy;
    node->last_end = noticed ? STI_END_COPIED : STI_END_UNCLEAN;
    sim_node_boot(node);
}

/* `node` forgets commands that `behind` never had, while the only node that has them is paused. If
 * the host does not notice the copy, `behind` must notice the forgotten start. */
static void forget_commands(struct sim *sim, struct sim_node *node, struct sim_node *behind,
                            struct sim_node *complete)
{
    bool noticed = sim_chance(sim, 2);
    char *copy = copy_metadata(node, "forgetful");

    if (!noticed) {
        sim_node_kill(node, false);
        sim_node_boot(node);
        wait_healthy(sim, "a restart");
    }

    sim_node_kill(behind, false);
    virtual_host_run(sim->vh, 3000000);
    virtual_node_pause(complete->process, true);
    restore_metadata(node, copy, noticed);
    sim_node_boot(behind);
    virtual_host_run(sim->vh, 3000000);
    virtual_node_pause(complete->process, false);
    wait_healthy(sim, "a restored node has met one that was down");
}

/* `node` forgets commands that it has acknowledged, and nothing else fails. */
static void forget_acknowledgements(struct sim *sim, struct sim_node *node)
{
    char *copy = copy_metadata(node, "alone");

    sim_node_kill(node, false);
    sim_node_boot(node);
    wait_healthy(sim, "a restart");
    restore_metadata(node, copy, sim_chance(sim, 2));
    sim_faults_during_recovery(sim);
    wait_healthy(sim, "a node was restored");
}

void sim_faults_members(struct sim *sim)
{
    uint64_t first = sim_random(sim, 3);
    struct sim_node *node = &sim->nodes[first];

    wait_healthy(sim, "its start");
    if (sim->seed % 3 == 0) {
        replace_repeatedly(sim, node);
    } else if (sim->seed % 3 == 1) {
        forget_commands(sim, node, &sim->nodes[(first + 1) % 3], &sim->nodes[(first + 2) % 3]);
    } else {
        forget_acknowledgements(sim, node);
    }
}
