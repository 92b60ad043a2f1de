/* faults.c -- injects faults into the simulated cluster, and ends them.
 *
 * At random times, a fault hits a machine or the network, and it ends some time later. The faults
 * are chosen so that a correct cluster loses no acknowledged record: only one machine at a time
 * loses unsynced records, and only while every replica is in sync. Transactions must also survive
 * any power failure of a single node. With sim->loses, machines lose power at any time. With
 * flush.policy=commit, all of them may lose power at once.
 */
#include <stdlib.h>
#include <string.h>

#include "sim.h"

enum {
    QUIET_US_MAX = 1500000, /* time between two faults */
    SOON_US_MAX = 400000,
    AT_ONCE_US_MAX = 20000,
    DOWN_US_MAX = 4000000,
    PAUSE_US_MAX = 5000000,
    CUT_US_MAX = 5000000,
    HANG_US_MAX = 8000000,
    RECOVERY_US = 5000000,
    CLOCK_US_MAX = 120000000
};

/* A fault in progress. */
struct lasting {
    struct sti_timer timer; /* ends the fault */
    struct sim *sim;
    struct sim_node *node;
    void (*end)(struct lasting *fault);
    bool active;
    bool out[SIM_NODES_MAX], in[SIM_NODES_MAX]; /* links cut from `node`, and to `node` */
};

struct sim_faults {
    struct sti_timer timer; /* starts the next fault */
    struct sim *sim;
    struct lasting machines[SIM_NODES_MAX], cuts[SIM_NODES_MAX];
    struct lasting *aimed; /* the machine that the next fault hits; NULL: any */
    bool lost;             /* a machine has lost records, and may not have caught up yet */
    bool lossless;         /* no machine may lose records */
    bool blackout;         /* the next fault cuts the power of all machines */
    int blackout_during;   /* SIM_BLACKOUTS_IN_*: what that blackout is aimed at; 0: nothing */
    bool over;
};

static void arm(const struct sim *sim, struct sti_timer *timer, uint64_t us)
{
    sim->host->timer_arm(sim->host->ctx, timer, sti_now_us(sim->host) + us);
}

static void lasting_end(struct lasting *fault)
{
    struct sim *sim = fault->sim;

    fault->active = false;
    fault->end(fault);

    /* Often inject the next fault while the cluster is still recovering. */
    if (!sim->faults->over && sim_chance(sim, 2) &&
        sim->host->timer_cancel(sim->host->ctx, &sim->faults->timer)) {
        arm(sim, &sim->faults->timer, sim_random(sim, SOON_US_MAX));
    }
}

static void on_end(struct sti_task *task)
{
    lasting_end((struct lasting *)(void *)((char *)task - offsetof(struct lasting, timer.task)));
}

static void lasting_begin(struct sim *sim, struct lasting *fault, void (*end)(struct lasting *),
                          uint64_t us_max)
{
    fault->sim = sim;
    fault->end = end;
    fault->active = true;
    fault->timer.task.run = on_end;
    arm(sim, &fault->timer, 1000 + sim_random(sim, us_max));
}

/* ---- machines ------------------------------------------------------------------------------ */

/* True if machines may lose power at any time, whatever the flush policy is. */
static bool any_power(const struct sim *sim)
{
    return sim->loses || (sim->transactions && sim->node_count == 1);
}

/* A transaction or an upload needs many steps, so few succeed while outages are long and
 * overlap. */
static uint64_t down_us_max(const struct sim *sim)
{
    bool brief = any_power(sim) || (sim->faults->blackout && !sim_chance(sim, 4)) ||
                 (sim->transactions ? !sim_chance(sim, 4) : sim->tiered && sim_chance(sim, 2));
    return brief ? SOON_US_MAX : DOWN_US_MAX;
}

static void end_down(struct lasting *fault)
{
    sim_node_boot(fault->node);
}

static void end_pause(struct lasting *fault)
{
    sim_note(fault->sim, "node %d goes on", (int)fault->node->id);
    fault->node->paused = false;
    virtual_node_pause(fault->node->process, false);
}

static void end_hang(struct lasting *fault)
{
    (void)fault; /* the disk responds again by itself */
}

static void strike_hang(struct sim *sim, struct lasting *fault)
{
    lasting_begin(sim, fault, end_hang, HANG_US_MAX);
    sim_gray_hang(fault->node, fault->timer.due_us - sti_now_us(sim->host));
}

static void on_stopped(struct sim_node *node)
{
    struct lasting *fault = &node->sim->faults->machines[node->id - 1];

    if (node->sim->faults->over) {
        sim_node_boot(node);
    } else {
        lasting_begin(node->sim, fault, end_down, DOWN_US_MAX);
    }
}

/* True if the metadata survives the loss of one disk. It does not while there may be only one
 * voter. */
static bool may_replace(const struct sim *sim)
{
    uint32_t voters = 0;
    for (int32_t i = 0; i < sim->node_count; i++) {
        uint32_t known = sim_node_voters(&sim->nodes[i]);
        voters = known > voters ? known : voters;
    }
    return voters > 2;
}

/* True if a machine may lose its unsynced records or its disk. Another running machine must have
 * every acknowledged record, and all replicas must have recovered from the previous loss. */
static bool may_lose(struct sim *sim, const struct sim_node *node)
{
    struct sim_faults *faults = sim->faults;
    uint32_t running = 0;
    bool may = true, all = true;
    for (int32_t i = 0; i < sim->node_count; i++) {
        const struct sim_node *other = &sim->nodes[i];
        may = may && !faults->cuts[i].active && !other->paused;
        running |= other->broker != NULL && other != node ? 1u << other->id : 0;
    }

    for (int32_t i = 0; i < sim->node_count; i++) {
        const struct sim_node *other = &sim->nodes[i];
        all = all && sim_node_all_in_sync(other) && !sim_disk_is_corrupt(other->disk);
        may = may && sim_node_covered(other, running);
    }

    faults->lost = faults->lost && !all;
    may = may && running != 0 && !faults->lost && !faults->lossless && !sim->loses &&
          sim->replication > 2;
    return may;
}

/* Corrupt a log on a running machine. */
static void strike_disk(struct sim *sim, const struct sim_node *node)
{
    if (node->broker != NULL && may_lose(sim, node)) {
        sim->faults->lost = true;
        sim_disk_corrupt(node->disk, (int32_t)sim_random(sim, (uint64_t)sim->partition_count));
    }
}

static void strike_machine(struct sim *sim, struct lasting *fault)
{
    struct sim_node *node = fault->node;
    uint64_t kind = sim_random(sim, 8);
    if (kind < 2) {
        sim_note(sim, "node %d is paused", (int)node->id);
        node->paused = true;
        virtual_node_pause(node->process, true);
        lasting_begin(sim, fault, end_pause, PAUSE_US_MAX);
    } else if (kind == 2 && node->broker != NULL) {
        fault->active = true; /* until on_stopped runs */
        sim_node_stop(node, on_stopped);
    } else {
        bool safe = may_lose(sim, node) && (kind != 7 || may_replace(sim));
        bool commit = sim->flush_policy == STI_FLUSH_COMMIT;
        sim_node_kill(node, !sim->files && kind < 6 && (safe || commit || any_power(sim)));

        if (kind == 7 && safe) {
            sim_node_replace_disk(node);
        }

        sim->faults->lost = sim->faults->lost || (safe && kind != 6 && (kind == 7 || !commit));
        lasting_begin(sim, fault, end_down, down_us_max(sim));
    }
}

/* Cut the power of all machines at once. */
static void strike_all(struct sim *sim)
{
    for (int32_t i = 0; i < sim->node_count; i++) {
        struct lasting *fault = &sim->faults->machines[i];
        if (!fault->active) {
            sim_node_kill(fault->node, !sim->files);
            lasting_begin(sim, fault, end_down, down_us_max(sim));
        }
    }
}

/* Likewise, but also that of the machines that are paused, stopping or down. */
static void strike_site(struct sim *sim)
{
    struct sim_faults *faults = sim->faults;

    sim->reached[SIM_BLACKOUTS]++;
    if (faults->blackout_during != 0) {
        sim->reached[faults->blackout_during]++;
    }
    faults->blackout_during = 0;

    for (int32_t i = 0; i < sim->node_count; i++) {
        struct lasting *fault = &faults->machines[i];
        if (fault->active) {
            (void)sim->host->timer_cancel(sim->host->ctx, &fault->timer);
        }

        sim_node_cut_power(fault->node);
        lasting_begin(sim, fault, end_down, down_us_max(sim));
    }
}

/* ---- the network --------------------------------------------------------------------------- */

static void set_cuts(const struct lasting *fault, bool cut)
{
    struct sim *sim = fault->sim;
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (fault->out[i]) {
            sim_network_cut(sim, fault->node, &sim->nodes[i], cut);
        }
        if (fault->in[i]) {
            sim_network_cut(sim, &sim->nodes[i], fault->node, cut);
        }
    }
}

static void end_cut(struct lasting *fault)
{
    set_cuts(fault, false);
}

/* Disconnect a machine from some of the others, in one direction or both. */
static void strike_network(struct sim *sim, struct lasting *fault)
{
    uint64_t kind = sim_random(sim, 4);

    for (int32_t i = 0; i < sim->node_count; i++) {
        bool hit = &sim->nodes[i] != fault->node && (kind == 0 || sim_chance(sim, 2));
        fault->out[i] = hit && kind != 1;
        fault->in[i] = hit && kind != 2;
    }

    lasting_begin(sim, fault, end_cut, CUT_US_MAX);
    set_cuts(fault, true);
}

/* ---- time ---------------------------------------------------------------------------------- */

static void jump_clock(struct sim *sim, struct sim_node *node)
{
    int64_t us = (int64_t)sim_random(sim, 2 * CLOCK_US_MAX) - CLOCK_US_MAX;
    sim_note(sim, "the clock of node %d jumps by %lld s", (int)node->id, (long long)us / 1000000);
    virtual_node_clock_jump(node->process, us);
}

/* ---- entry points --------------------------------------------------------------------------- */

static void on_next(struct sti_task *task)
{
    struct sim_faults *faults =
        (struct sim_faults *)(void *)((char *)task - offsetof(struct sim_faults, timer.task));
    struct sim *sim = faults->sim;

    if (faults->over) {
        return;
    }

    uint64_t i = sim_random(sim, (uint64_t)sim->node_count);
    struct lasting *fault = &faults->machines[i];

    if (sim->power_cuts && (faults->blackout || sim_chance(sim, 8))) {
        faults->blackout = true; /* most of these outages are brief */
        strike_site(sim);
        faults->blackout = false;
    } else if (faults->blackout) {
        faults->blackout = false;
        strike_all(sim);
    } else if (faults->aimed != NULL && !faults->aimed->active) {
        strike_machine(sim, faults->aimed);
    } else if (!faults->cuts[i].active && sim->node_count > 1 && sim_chance(sim, 4)) {
        strike_network(sim, &faults->cuts[i]);
    } else if (!fault->active && sim_chance(sim, 8)) {
        jump_clock(sim, fault->node);
    } else if (!fault->active && sim_chance(sim, 5)) {
        strike_disk(sim, fault->node);
    } else if (!fault->active && sim_chance(sim, 12)) {
        strike_hang(sim, fault);
    } else if ((sim->flush_policy == STI_FLUSH_COMMIT || sim->loses) && sim_chance(sim, 12)) {
        strike_all(sim);
    } else if (!fault->active) {
        strike_machine(sim, fault);
    }

    faults->aimed = NULL;
    uint64_t quiet_us =
        (sim->transactions ? (sim->node_count > 1 ? 3u : 1u)
         : sim->power_cuts || sim->tiered || sim->moves || sim->heartbeats || sim->full_disks
             ? 2u
             : 1u) *
        QUIET_US_MAX;
    arm(sim, &faults->timer, sim_random(sim, sim_chance(sim, 3) ? SOON_US_MAX : quiet_us));
}

/* Watch the log for the events after which another fault does the most harm. */
static void on_logged(void *arg, int32_t node_id, const char *event)
{
    struct sim *sim = arg;
    struct sim_faults *faults = sim->faults;
    bool delicate = strcmp(event, "node_registered") == 0 || strcmp(event, "node_fenced") == 0 ||
                    strcmp(event, "metadata_leader") == 0 ||
                    (sim->tiered && strcmp(event, "log_renewed") == 0);

    sim_moves_logged(sim, node_id, event);
    sim_queues_logged(sim, event);

    if (strcmp(event, "replica_differs") == 0) {
        sim_fail(sim, "node %d has a replica that differs from its leader", (int)node_id);
    }
    if (sim->loses && strcmp(event, "compacted") == 0 && sim_chance(sim, 8)) {
        delicate = faults->blackout = true;
    }

    bool fails_over = strcmp(event, "node_fenced") == 0;
    bool moves = strcmp(event, "replica_moving") == 0;
    if (sim->power_cuts && (fails_over || moves) && sim_chance(sim, moves ? 6 : 2)) {
        faults->blackout_during = moves ? SIM_BLACKOUTS_IN_MOVE : SIM_BLACKOUTS_IN_FAILOVER;
        delicate = faults->blackout = true;
    }

    if (delicate && !faults->over && (faults->blackout || sim_chance(sim, 3)) &&
        sim->host->timer_cancel(sim->host->ctx, &faults->timer)) {
        arm(sim, &faults->timer, sim_random(sim, AT_ONCE_US_MAX));
    }
}

void sim_faults_start(struct sim *sim)
{
    struct sim_faults *faults = sim_alloc(sizeof *faults);

    faults->lost = sim->faults != NULL; /* an earlier fault may not be over yet */
    sim->faults = faults;

    faults->sim = sim;
    for (int32_t i = 0; i < sim->node_count; i++) {
        faults->machines[i].node = faults->cuts[i].node = &sim->nodes[i];

        /* A stop can outlast the faults of the previous scenario. */
        faults->machines[i].active = sim->nodes[i].stopping;
    }

    faults->timer.task.run = on_next;
    sim_store_disturb(sim, true);
    sim_moves_disturb(sim, true);
    sim_space_disturb(sim, true);
    virtual_host_watch(sim->vh, on_logged, sim);
    arm(sim, &faults->timer, sim_random(sim, QUIET_US_MAX));
}

void sim_faults_aim(struct sim *sim, int32_t node_id, uint64_t us_max)
{
    struct sim_faults *faults = sim->faults;
    if (faults != NULL && !faults->over &&
        sim->host->timer_cancel(sim->host->ctx, &faults->timer)) {
        faults->aimed = &faults->machines[node_id - 1];
        arm(sim, &faults->timer, sim_random(sim, us_max));
    }
}

void sim_faults_during_recovery(struct sim *sim)
{
    if (sim->seed % 2 == 1) {
        return;
    }

    for (int32_t i = 0; i < sim->node_count; i++) {
        if (sim->nodes[i].process == NULL) {
            sim_node_boot(&sim->nodes[i]);
        }
    }

    virtual_host_run(sim->vh, sim_random(sim, AT_ONCE_US_MAX));
    sim_faults_start(sim);
    sim->faults->lossless = true;
    (void)sim->host->timer_cancel(sim->host->ctx, &sim->faults->timer);
    arm(sim, &sim->faults->timer, sim_random(sim, SOON_US_MAX));
    virtual_host_run(sim->vh, RECOVERY_US);
    sim_faults_heal(sim);
}

void sim_faults_controllers(struct sim *sim)
{
    int64_t ends[SIM_PARTITIONS_MAX];

    virtual_host_run(sim->vh, 2000000 + sim_random(sim, QUIET_US_MAX));
    int32_t first = (int32_t)sim_random(sim, 2); /* one of three may survive, without a quorum */
    for (int32_t i = first; i < sim->controllers; i++) {
        sim_node_kill(&sim->nodes[i], sim_chance(sim, 2));
    }

    /* The first round may end before the session expires. */
    for (int round = 0; round < 3; round++) {
        for (int32_t p = 0; p < sim->partition_count; p++) {
            ends[p] = sim_history_end(sim, p);
        }

        virtual_host_run(sim->vh, 3000000);
        for (int32_t p = 0; p < sim->partition_count; p++) {
            if (sim_history_end(sim, p) == ends[p]) {
                sim_fail(sim, "partition %d is not served without controllers", (int)p);
            }
        }
    }

    for (int32_t i = first; i < sim->controllers; i++) {
        sim_node_boot(&sim->nodes[i]);
    }
}

void sim_faults_heal(struct sim *sim)
{
    struct sim_faults *faults = sim->faults;

    sim_note(sim, "no more faults");
    faults->over = true;
    sim_store_disturb(sim, false);
    sim_moves_disturb(sim, false);
    sim_space_disturb(sim, false);

    for (int32_t i = 0; i < sim->node_count; i++) {
        struct lasting *of_node[] = {&faults->machines[i], &faults->cuts[i]};
        for (int k = 0; k < 2; k++) {
            if (of_node[k]->active && sim->host->timer_cancel(sim->host->ctx, &of_node[k]->timer)) {
                lasting_end(of_node[k]);
            }
        }
    }
}
