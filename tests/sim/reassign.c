/* reassign.c -- the scenario --reassign: a move drops replicas, and then all that remain lose power.
 *
 * The records that any in-sync replica had synced before the operator's request must survive. The
 * syncs of the replicas that remain hang for a while, so that only the others have synced the
 * newest records. A producer writes until the move ends, which it must do nevertheless.
 *
 * With --power-cuts, the topic has the default flush.policy. All machines then lose power again and
 * again during a move, and no acknowledged record may be lost.
 *
 * Six machines hold one partition. In a set of machines, bit i stands for the node with the id i.
 */
#include <stdcountof.h>

#include "broker/catalog/catalog.h"
#include "broker/common/broker.h"
#include "disk.h"
#include "streamit/minmax.h"

enum {
    WAIT_US = 60000000,
    BACKGROUND_SYNC_US = 4100000, /* two of the longest delays of a simulated disk */
    HANG_US_MAX = 3000000,
    POWER_CUTS = 5,
    ALL_KEYS = 0xffff
};

static const char topic_name[] = "keys"; /* that of sim_keys_write */

enum request { MOVE, CANCEL, REMOVE };

/* `kept` of the old replicas remain, and `added` new ones. A cancellation drops the added ones. */
static const struct plot {
    enum request request;
    int32_t replication;
    uint32_t kept, added;
} plots[] = {
    {MOVE, 1, 0, 1}, {MOVE, 3, 0, 3},   {MOVE, 3, 1, 0},   {CANCEL, 1, 1, 2},
    {MOVE, 2, 0, 1}, {REMOVE, 1, 0, 1}, {CANCEL, 2, 2, 2}, {MOVE, 3, 2, 0},
};

/* The partition in the newest cluster state of any machine. */
struct view {
    int32_t leader;
    uint32_t replicas, isr; /* sets of machines */
    bool finalized;
};

static struct view view_of(const struct sim *sim)
{
    struct view view = {.leader = -1};
    uint64_t newest = 0;

    for (int32_t n = 0; n < sim->node_count; n++) {
        const struct broker *broker = sim->nodes[n].broker;
        const struct catalog_image *image = broker != NULL ? broker->catalog->image : NULL;
        const struct catalog_topic *topic = image != NULL ? catalog_find(image, topic_name) : NULL;
        if (topic == NULL || image->index <= newest) {
            continue;
        }

        const struct catalog_partition *p = topic->partitions;
        newest = image->index;
        view = (struct view){.leader = p->leader,
                             .finalized = catalog_level_finalized(image, CATALOG_LEVEL)};
        for (uint32_t i = 0; i < p->replica_count; i++) {
            view.replicas |= 1u << p->replicas[i];
            view.isr |= (p->isr >> i & 1u) << p->replicas[i];
        }
    }
    return view;
}

static struct sim_node *first_of(struct sim *sim, uint32_t nodes)
{
    return &sim->nodes[__builtin_ctz(nodes) - 1];
}

/* Choose `count` machines of a set. */
static uint32_t choose(struct sim *sim, uint32_t nodes, uint32_t count)
{
    uint32_t chosen = 0;
    while ((uint32_t)__builtin_popcount(chosen) < count) {
        chosen |= nodes & 2u << sim_random(sim, (uint64_t)sim->node_count);
    }
    return chosen;
}

/* ---- conditions ------------------------------------------------------------------------------ */

static bool is_healthy(struct sim *sim)
{
    struct view view = view_of(sim);
    return view.finalized && view.leader >= 0 && view.isr == view.replicas;
}

static bool one_copy_is_missing(struct sim *sim)
{
    struct view view = view_of(sim);
    return __builtin_popcount(view.replicas & ~view.isr) == 1;
}

bool sim_nodes_serve(struct sim *sim)
{
    for (int32_t n = 0; n < sim->node_count; n++) {
        if (sim->nodes[n].process != NULL && sim->nodes[n].broker == NULL) {
            return false;
        }
    }
    return true;
}

/* ---- steps ----------------------------------------------------------------------------------- */

static void on_changed(struct sti_cluster_change *call)
{
    *(bool *)call->user = true;
}

/* Repeat an operator's call on one machine after the other, until it succeeds. */
static void operate(struct sim *sim, const struct sti_cluster_change *change)
{
    for (int32_t attempt = 0; attempt < 10 * sim->node_count; attempt++) {
        void *broker = sim->nodes[attempt % sim->node_count].broker;
        bool done = false;
        struct sti_cluster_change call = *change;
        call.struct_size = sizeof call;
        call.done = on_changed;
        call.user = &done;
        if (sim_broker->change_cluster(broker, &call, &call.err) != STI_OK) {
            continue;
        }

        while (!done) {
            virtual_host_run(sim->vh, 1000);
        }
        if (call.status == STI_OK) {
            return;
        }
    }
    sim_fail(sim, "all nodes refuse the call of the operator");
}

void sim_topic_move(struct sim *sim, const char *topic, uint32_t nodes)
{
    int32_t replicas[SIM_NODES_MAX];
    struct sti_cluster_change call = {
        .operation = STI_CLUSTER_MOVE, .topic = topic, .replicas = replicas};

    for (; nodes != 0; nodes &= nodes - 1) {
        replicas[call.replica_count++] = __builtin_ctz(nodes);
    }
    operate(sim, &call);
}

static void hang_syncs(struct sim *sim, uint32_t nodes, uint64_t us)
{
    for (; nodes != 0; nodes &= nodes - 1) {
        first_of(sim, nodes)->disk->syncs_hang_until_us = virtual_host_now_us(sim->vh) + us;
    }
}

static int64_t highest_synced_end(struct sim *sim, uint32_t nodes)
{
    int64_t end = 0;
    for (; nodes != 0; nodes &= nodes - 1) {
        end = MAX(end, disk_log(first_of(sim, nodes)->disk, topic_name, 0)->synced_end);
    }
    return end;
}

static void restart(struct sim *sim, uint32_t nodes, bool power)
{
    for (uint32_t set = nodes; set != 0; set &= set - 1) {
        sim_node_kill(first_of(sim, set), power);
    }

    hang_syncs(sim, nodes, 0);
    for (uint32_t set = nodes; set != 0; set &= set - 1) {
        sim_node_boot(first_of(sim, set));
    }
    sim_expect(sim, sim_nodes_serve, WAIT_US, "a node does not start");
}

/* Write until the move has dropped all of `dropped`. */
static void write_until_dropped(struct sim *sim, uint32_t dropped)
{
    uint64_t deadline_us = virtual_host_now_us(sim->vh) + WAIT_US;

    while ((view_of(sim).replicas & dropped) != 0) {
        if (virtual_host_now_us(sim->vh) > deadline_us) {
            sim_fail(sim, "the move does not end while a producer writes");
        }
        sim_keys_write(sim, 1, false);
    }
}

/* Move the partition there and back, and cut the power of all machines at random steps of that.
 * @return the end of the log */
static int64_t move_in_power_cuts(struct sim *sim, uint32_t all, uint32_t target)
{
    const uint32_t targets[] = {target, view_of(sim).replicas};

    for (int cuts = 0; cuts < POWER_CUTS; cuts++) {
        int64_t acknowledged = sim_keys_write(sim, 1, false);
        target = targets[cuts % 2];
        sim_topic_move(sim, topic_name, target);
        for (uint64_t writes = sim_random(sim, 3); writes > 0; writes--) {
            acknowledged = sim_keys_write(sim, 1, false);
        }

        sim->reached[SIM_BLACKOUTS]++;
        sim->reached[SIM_BLACKOUTS_IN_MOVE] += view_of(sim).replicas != target;
        restart(sim, all, /* power */ true);

        /* The next record must follow all that were acknowledged. */
        if (sim_keys_write(sim, 1, false) <= acknowledged) {
            sim_fail(sim, "a power cut during a move has lost the record at offset %lld",
                     (long long)acknowledged);
        }
        write_until_dropped(sim, all & ~target);
        sim_expect(sim, is_healthy, WAIT_US, "the replicas do not catch up");
    }

    return sim_keys_write(sim, 1, false) + 1;
}

/* ---- the course of a seed -------------------------------------------------------------------- */

int64_t sim_reassign_run(struct sim *sim)
{
    const struct plot *plot = &plots[(sim->seed - 1) % countof(plots)];
    const uint32_t all = (2u << sim->node_count) - 2u;

    sim_zones_form(sim);
    sim->replication = plot->replication;
    sim_topic_create(sim, topic_name, NULL, 0);
    sim_expect(sim, is_healthy, WAIT_US, "the topic does not start");

    uint32_t old = view_of(sim).replicas;
    uint32_t kept = choose(sim, old, plot->kept);
    uint32_t added = choose(sim, all & ~old, plot->added);
    uint32_t dropped = plot->request == CANCEL ? added : old & ~kept;

    if (sim->power_cuts) {
        return move_in_power_cuts(sim, all, plot->request == CANCEL ? added : kept | added);
    }

    /* The move that is to be cancelled cannot end, because one of its copies cannot begin. */
    if (plot->request == CANCEL) {
        first_of(sim, added)->disk->refuses_logs = true;
        sim_topic_move(sim, topic_name, added);
        sim_expect(sim, one_copy_is_missing, WAIT_US, "the other copy does not catch up");
    }

    hang_syncs(sim, all & ~dropped, BACKGROUND_SYNC_US + sim_random(sim, HANG_US_MAX));
    for (int i = 0; i < 4; i++) {
        sim_keys_write(sim, ALL_KEYS, false);
    }
    virtual_host_run(sim->vh, BACKGROUND_SYNC_US);
    int64_t synced_end = highest_synced_end(sim, view_of(sim).isr);

    if (plot->request == MOVE) {
        sim_topic_move(sim, topic_name, kept | added);
    } else if (plot->request == CANCEL) {
        operate(sim, &(struct sti_cluster_change){.operation = STI_CLUSTER_CANCEL});
    } else {
        operate(sim, &(struct sti_cluster_change){.operation = STI_CLUSTER_REMOVE,
                                                  .node_id = __builtin_ctz(old)});
    }

    /* A replica crashes or loses power at any step of the move. It may be the leader. */
    if (plot->request != REMOVE && sim_chance(sim, 2)) {
        virtual_host_run(sim->vh, sim_random(sim, UINT64_C(1000) << sim_random(sim, 12)));
        restart(sim, choose(sim, view_of(sim).replicas, 1), sim_chance(sim, 2));
    }

    write_until_dropped(sim, dropped);
    restart(sim, view_of(sim).replicas, /* power */ true);

    /* A power failure leaves only synced records. */
    int64_t end = highest_synced_end(sim, view_of(sim).replicas);
    if (end < synced_end) {
        sim_fail(sim, "a move and a power failure have lost the synced offsets %lld to %lld",
                 (long long)end, (long long)synced_end);
    }

    sim_keys_write(sim, 1, false);
    int64_t leader_end = sim_keys_stored(&sim->nodes[view_of(sim).leader - 1]).end;
    if (leader_end <= synced_end) {
        sim_fail(sim, "the leader after the power failure lacks synced records");
    }
    return leader_end;
}
