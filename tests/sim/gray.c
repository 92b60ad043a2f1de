/* gray.c -- faults in which a machine runs but cannot do its work.
 *
 * Random faults end soon, so a cluster that only waits for their end passes them. Here one fault
 * lasts. Meanwhile every partition must take records again, and the machine must stop leading.
 * But if most machines have the fault, elections do not help, and there must be few.
 */
#include <string.h>

#include "sim.h"

enum {
    START_US = 3000000,     /* the time before the fault */
    IN_FLIGHT_US = 1000000, /* requests from before the fault have ended by then */
    LAG_US = 3000000,       /* a follower that is cut off has left the ISR by then */
    TAKEOVER_US = 10000000,
    SHARED_US = 20000000,
    WAITING_US = 35000000, /* longer than the first waiting time after a handover */
    NOTICED_US = 10000000, /* connections are made again by then */
    RESIGNS_MAX = 9        /* each of three nodes waits 2, 4 and 8 s */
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
        struct sti_node_info leader = {.struct_size = sizeof leader};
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

struct verdict {
    int32_t node_id;
    const char *impairment;
};

static void on_described(void *arg, const struct sti_cluster_info *info)
{
    struct verdict *verdict = arg;
    for (uint32_t i = 0; i < info->node_count; i++) {
        if (info->nodes[i]->node_id == verdict->node_id && info->nodes[i]->impairment != NULL) {
            verdict->impairment = info->nodes[i]->impairment; /* the broker's names are static */
        }
    }
}

/* Another broker must name this impairment of a node; "none": no impairment. */
static void expect_named(struct sim *sim, const struct sim_node *node, const char *name)
{
    const struct sim_node *last = &sim->nodes[sim->node_count - 1];
    const struct sim_node *other = node == last ? last - 1 : last;
    struct verdict verdict = {.node_id = node->id, .impairment = "none"};
    struct sti_err err;

    (void)sim_broker->describe_cluster(other->broker, NULL, on_described, &verdict, &err);
    if (strcmp(verdict.impairment, name) != 0) {
        sim_fail(sim, "the impairment of node %d is %s, not %s", (int)node->id, verdict.impairment,
                 name);
    }
}

static struct {
    int fenced, controllers, handovers;
} events;

static void on_logged(void *arg, int32_t node_id, const char *event)
{
    (void)arg;
    (void)node_id;
    events.fenced += strcmp(event, "node_fenced") == 0;
    events.controllers += strcmp(event, "metadata_leader") == 0;
    events.handovers += strcmp(event, "followers_lost") == 0;
}

/* The logs of all machines hang, except those of `healthy`, which may be NULL. The first machine
 * that notices it may be fenced. The others must keep their partitions. */
static void hang_shared_disk(struct sim *sim, const struct sim_node *healthy)
{
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (&sim->nodes[i] != healthy) {
            sim_note(sim, "the disk of node %d hangs", (int)sim->nodes[i].id);
            sim_disk_hang(sim->nodes[i].disk, virtual_host_now_us(sim->vh) + SHARED_US);
        }
    }

    virtual_host_run(sim->vh, SHARED_US);
    if (events.fenced > 1 || events.handovers > 0 || events.controllers > RESIGNS_MAX) {
        sim_fail(sim, "a shared disk has caused %d fencings, %d handovers and %d new controllers",
                 events.fenced, events.handovers, events.controllers);
    }
}

void sim_gray_run(struct sim *sim, enum sim_gray kind)
{
    int32_t index = sim->controllers + (int32_t)sim_random(sim, (uint64_t)sim->replication);
    struct sim_node *node = &sim->nodes[index];

    virtual_host_run(sim->vh, START_US + sim_random(sim, IN_FLIGHT_US));
    if (kind == SIM_GRAY_SHARED_DISK || kind == SIM_GRAY_FOLLOWERS) {
        virtual_host_watch(sim->vh, on_logged, NULL);
    }

    if (kind == SIM_GRAY_SHARED_DISK) {
        hang_shared_disk(sim, sim_chance(sim, 2) ? node : NULL);
        return;
    }

    if (kind == SIM_GRAY_DISK) {
        sim_gray_hang(node, TAKEOVER_US + IN_FLIGHT_US);
        expect_takeover(sim, node);
        return;
    }

    /* A follower that is cut off earlier lacks acknowledged records, and must not take over. */
    cut_brokers(sim, node, true, kind == SIM_GRAY_FOLLOWERS && sim_chance(sim, 2) ? LAG_US : 0);
    expect_takeover(sim, node);

    if (kind == SIM_GRAY_FIREWALL) {
        expect_named(sim, node, "unreachable");
    }

    bool handed_over = kind == SIM_GRAY_FOLLOWERS && events.handovers > 0;
    if (handed_over) {           /* the node counts as impaired for as long as the link is cut */
        sim_clients_finish(sim); /* saves time */
        virtual_host_run(sim->vh, WAITING_US);
        expect_named(sim, node, "followers_lost");
    }

    cut_brokers(sim, node, false, 0);
    if (handed_over) {
        virtual_host_run(sim->vh, NOTICED_US);
        expect_named(sim, node, "none");
    }
}
