/* gray.c -- faults in which a machine runs but cannot do its work.
 *
 * Random faults end soon, so a cluster that only waits for their end passes them. Here one fault
 * lasts. Meanwhile every partition must take records again, and the machine must stop leading.
 */
#include "sim.h"

enum {
    START_US = 3000000,     /* the time before the fault */
    IN_FLIGHT_US = 1000000, /* requests from before the fault have ended by then */
    LAG_US = 3000000,       /* a follower that is cut off has left the ISR by then */
    TAKEOVER_US = 10000000
};

void sim_gray_hang(struct sim_node *node, uint64_t us)
{
    struct sim *sim = node->sim;
    uint64_t until_us = virtual_host_now_us(sim->vh) + us;
    bool metadata = sim_chance(sim, 2);
    sim_note(sim, "the disk of node %d hangs%s", (int)node->id,
             metadata ? ", with its metadata" : "");
    sim_disk_hang(node->disk, until_us);
    if (metadata) {
        virtual_node_hang_syncs(node->process, until_us);
    }
}

/* Cut or restore the links between a machine and the other brokers, one after the other. */
static void cut_brokers(struct sim *sim, const struct sim_node *node, bool cut, uint64_t gap_us)
{
    bool first = true;
    for (int32_t i = sim->controllers; i < sim->node_count; i++) {
        if (&sim->nodes[i] != node) {
            virtual_host_run(sim->vh, first ? 0 : gap_us);
            sim_network_cut(sim, &sim->nodes[i], node, cut);
            first = false;
        }
    }
}

static void expect_takeover(struct sim *sim, const struct sim_node *node)
{
    int64_t ends[SIM_PARTITIONS_MAX] = {0};
    virtual_host_run(sim->vh, IN_FLIGHT_US);
    for (int32_t p = 0; p < sim->partition_count; p++) {
        ends[p] = sim_history_end(sim, p);
    }
    virtual_host_run(sim->vh, TAKEOVER_US - IN_FLIGHT_US);
    for (int32_t p = 0; p < sim->partition_count; p++) {
        struct sti_node_info leader;
        struct sti_err err;
        if (sim_history_end(sim, p) == ends[p]) {
            sim_fail(sim, "partition %d waits for node %d", (int)p, (int)node->id);
        }
        if (sim_broker->find_leader(node->broker, NULL, SIM_TOPIC, p, &leader, &err) == STI_OK &&
            leader.node_id == node->id) {
            sim_fail(sim, "node %d still claims to lead partition %d", (int)node->id, (int)p);
        }
    }
}

void sim_gray_run(struct sim *sim, enum sim_gray kind)
{
    int32_t index = sim->controllers + (int32_t)sim_random(sim, (uint64_t)sim->replication);
    struct sim_node *node = &sim->nodes[index];
    virtual_host_run(sim->vh, START_US + sim_random(sim, IN_FLIGHT_US));
    if (kind == SIM_GRAY_DISK) {
        sim_gray_hang(node, TAKEOVER_US + IN_FLIGHT_US);
        expect_takeover(sim, node);
        return;
    }
    /* A follower that is cut off earlier lacks acknowledged records, and must not take over. */
    cut_brokers(sim, node, true, kind == SIM_GRAY_FOLLOWERS && sim_chance(sim, 2) ? LAG_US : 0);
    expect_takeover(sim, node);
    cut_brokers(sim, node, false, 0);
}
