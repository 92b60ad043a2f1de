/* repair.c -- the scenario --repair: the controller replaces replicas that have failed, and
 * relieves disks that fill up. Each seed plays one of `plots` on six machines.
 *
 * Every change of a partition is checked when the first node applies it. A plot then expects either
 * no move at all, or that the moves end with all replicas in sync. At the end, a machine that has
 * died gets an empty disk, so the checks of the records cannot count on its copies.
 *
 * In a set of machines, bit i stands for the node with the id i.
 */
#include "broker/cluster/repair.h"

#include <stdcountof.h>

#include "broker/cluster/cluster.h"
#include "disk.h"
#include "streamit/minmax.h"

enum {
    AFTER_US = 8000000,
    HASTY_AFTER_US = 500000, /* random faults last longer, so that repairs begin during them */
    WAIT_US = 90000000,
    QUIET_US = 2 * AFTER_US,
    RESTART_US_MAX = AFTER_US / 2,
    SLOW_CREATE_US = 3000000,
    MOVES_MAX = 100, /* in one seed; more means that replicas move back and forth */
    SLOW_LINK_BYTES_PER_S = 8000,
    FINITE_DISK_BYTES = 8 << 20, /* the clients fill 4 % of that in a minute */
    /* How full a repair may make a disk, and what clients write while its size is reported. */
    REPAIR_PERCENT = 80,
    URGENT_REPAIR_PERCENT = 90,
    UNREPORTED_PERCENT = 1,
    ALL_KEYS = 0xffff,
    DELETED_KEYS = 0x0f0f
};

static const char *const ballast[] = {"b0", "b1", "b2", "b3", "b4", "b5", "b6", "b7"};

static struct {
    struct sim *sim; /* NULL in other scenarios */
    uint64_t after_us;
    uint64_t index;        /* of the last command that was checked */
    const char *forbidden; /* a time in which no move may start; NULL: they may */
    uint32_t victims;      /* the machines that must lose their replicas */
    int32_t target;        /* the node that got a replica last */
    bool finite;           /* all disks are limited, and only replicas fill them */
    /* By node id: since when it has a replica that is not in sync (0: it has none), and whether
     * that ever lasted long enough for a repair. */
    uint64_t away_us[SIM_NODES_MAX + 1];
    bool was_due[SIM_NODES_MAX + 1];
    uint64_t cancelled_index, cancelled_us; /* just before an operator's cancellation */
} run;

/* ---- invariants ------------------------------------------------------------------------------ */

static uint32_t nodes_of(const struct catalog_partition *p, uint32_t replicas)
{
    uint32_t nodes = 0;
    for (uint32_t i = 0; i < p->replica_count; i++) {
        nodes |= (replicas >> i & 1u) << p->replicas[i];
    }
    return nodes;
}

static uint32_t final_nodes(const struct catalog_partition *p)
{
    return nodes_of(p, catalog_replica_mask(catalog_final_replica_count(p)));
}

static uint32_t repair_targets(const struct catalog_partition *p)
{
    return p->move_reason == CATALOG_MOVE_REPAIR ? nodes_of(p, p->joining) : 0;
}

/* Say which rule the start of an automatic move breaks. @return NULL if none */
static const char *start_problem(const struct catalog_partition *before,
                                 const struct catalog_partition *after)
{
    struct sim *sim = run.sim;
    if (run.forbidden != NULL) {
        return run.forbidden;
    }
    if (before->leader < 0) {
        return "without a leader";
    }
    if (sim->reached[SIM_REPAIRS] + sim->reached[SIM_RELIEFS] > MOVES_MAX) {
        return "again and again";
    }

    bool was_cancelled = run.cancelled_us != 0 && before->requested > run.cancelled_index;
    if (was_cancelled && virtual_host_now_us(sim->vh) < run.cancelled_us + run.after_us) {
        return "just after an operator has cancelled that";
    }

    uint32_t sources = nodes_of(after, ~after->joining) & ~final_nodes(after);
    for (int32_t id = 1; id <= sim->node_count; id++) {
        bool is_replaced = after->move_reason == CATALOG_MOVE_REPAIR && (sources >> id & 1u) != 0;
        if (is_replaced && !run.was_due[id]) {
            return "before its replica has been away for long enough";
        }
        if (sim->zones && (final_nodes(after) & sim_zone_nodes(id)) == 0) {
            return "out of a rack";
        }
    }
    return NULL;
}

static void check_partition(const char *topic, int32_t index,
                            const struct catalog_partition *before,
                            const struct catalog_partition *after)
{
    struct sim *sim = run.sim;
    uint32_t added = nodes_of(after, ~0u) & ~nodes_of(before, ~0u);
    uint32_t removed = nodes_of(before, ~0u) & ~nodes_of(after, ~0u);
    if ((added | removed) == 0) {
        return;
    }

    sim_note(sim, "%s-%d gains the set %#x, and loses %#x", topic, (int)index, added, removed);
    if (catalog_final_replica_count(after) != (uint32_t)sim->replication) {
        sim_fail(sim, "%s-%d moves to %u replicas", topic, (int)index,
                 catalog_final_replica_count(after));
    }

    uint32_t copying = nodes_of(before, before->joining) & nodes_of(after, ~after->isr);
    if ((removed & nodes_of(before, ~before->joining)) != 0 && (added | copying) != 0) {
        sim_fail(sim, "%s-%d loses a replica before the new one is in sync", topic, (int)index);
    }
    sim->reached[SIM_CANCELLATIONS] += (removed & nodes_of(before, before->joining)) != 0;
    if (added == 0) {
        return;
    }

    run.target = __builtin_ctz(added);
    sim->reached[after->move_reason == CATALOG_MOVE_RELIEF ? SIM_RELIEFS : SIM_REPAIRS]++;
    const char *problem = start_problem(before, after);
    if (problem != NULL) {
        sim_fail(sim, "%s-%d moves %s", topic, (int)index, problem);
    }
}

static void check_topic(void *ctx, const struct catalog_topic *before,
                        const struct catalog_topic *after)
{
    uint32_t *new_targets = ctx;

    for (int32_t i = 0; before != NULL && after != NULL && i < before->partition_count; i++) {
        check_partition(after->name, i, &before->partitions[i], &after->partitions[i]);
        *new_targets |=
            repair_targets(&after->partitions[i]) & ~repair_targets(&before->partitions[i]);
    }
}

/* Call `visit` for each partition. @return the union of its results */
static uint32_t collect(const struct catalog_image *image,
                        uint32_t (*visit)(const struct catalog_partition *p))
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    uint32_t nodes = 0;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            nodes |= visit(&topic->partitions[i]);
        }
    }
    return nodes;
}

static uint32_t nodes_out_of_sync(const struct catalog_partition *p)
{
    return nodes_of(p, ~p->isr);
}

static void track_absences(const struct catalog_image *image)
{
    uint64_t now_us = virtual_host_now_us(run.sim->vh);
    uint32_t behind = collect(image, nodes_out_of_sync);

    for (int32_t id = 1; id <= run.sim->node_count; id++) {
        run.was_due[id] |= run.away_us[id] != 0 && now_us >= run.away_us[id] + run.after_us;

        if ((behind >> id & 1u) == 0) {
            run.away_us[id] = 0;
        } else if (run.away_us[id] == 0) {
            run.away_us[id] = now_us;
        }
    }
}

static uint32_t urgent_repair_targets(const struct catalog_partition *p)
{
    return (uint32_t)__builtin_popcount(p->isr) < p->min_insync ? repair_targets(p) : 0;
}

static uint64_t log_bytes(int32_t node_id, const char *topic, int32_t partition)
{
    const struct log *log = disk_log(run.sim->nodes[node_id - 1].disk, topic, partition);
    return log == NULL ? 0 : disk_log_state(log).bytes;
}

/* The used part of a machine's disk once all copies to it are complete, by the true sizes. */
static uint64_t final_percent(const struct catalog_image *image, int32_t node_id)
{
    uint64_t free_bytes = space_measure(run.sim->nodes[node_id - 1].disk).free_bytes;
    uint64_t bytes = FINITE_DISK_BYTES - free_bytes;
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            if (p->leader >= 0 && (nodes_of(p, p->joining) >> node_id & 1u) != 0) {
                uint64_t whole = log_bytes(p->leader, topic->name, i);
                bytes += whole - MIN(whole, log_bytes(node_id, topic->name, i));
            }
        }
    }
    return bytes * 100 / FINITE_DISK_BYTES;
}

/* A repair must not cost more than the failure did: it leaves room for producers. */
static void check_room(const struct catalog_image *image, uint32_t targets)
{
    uint32_t urgent = collect(image, urgent_repair_targets);

    for (; targets != 0; targets &= targets - 1) {
        int32_t id = __builtin_ctz(targets);
        uint64_t limit = (urgent >> id & 1u) != 0 ? URGENT_REPAIR_PERCENT : REPAIR_PERCENT;
        uint64_t percent = final_percent(image, id);
        if (percent >= limit + UNREPORTED_PERCENT) {
            sim_fail(run.sim, "repairs fill the disk of node %d to %u%%", (int)id,
                     (unsigned)percent);
        }
    }
}

SIM_WRAP(int, catalog_apply, const struct catalog_image *image, uint64_t index, const void *command,
         size_t len, struct catalog_image **out, int *verdict, struct sti_err *err)
{
    int rc = __real_catalog_apply(image, index, command, len, out, verdict, err);
    if (run.sim != NULL && rc == STI_OK && index > run.index) {
        run.index = index;
        track_absences(*out);

        uint32_t targets = 0;
        catalog_diff(image, *out, check_topic, &targets);
        if (run.finite) {
            check_room(*out, targets);
        }
    }
    return rc;
}

/* ---- conditions ------------------------------------------------------------------------------ */

/* Returns NULL during an election. */
static struct sim_node *controller_of(struct sim *sim)
{
    for (struct sim_node *node = sim->nodes; node < sim->nodes + sim->node_count; node++) {
        uint64_t term;
        if (node->broker != NULL && broker_is_controller(node->broker, &term)) {
            return node;
        }
    }
    return NULL;
}

static void add_voter(void *arg, const struct sti_metadata_member *member)
{
    *(uint32_t *)arg |= (uint32_t)member->voter << member->node_id;
}

/* The voters that run; none during an election. */
static uint32_t running_voters(struct sim *sim)
{
    const struct sim_node *controller = controller_of(sim);
    if (controller == NULL) {
        return 0;
    }

    const struct broker *broker = controller->broker;
    uint32_t voters = 0;
    (void)sti_metadata_of(&broker->metadata)->members(broker->metadata.self, add_voter, &voters);
    for (int32_t i = 0; i < sim->node_count; i++) {
        voters &= sim->nodes[i].broker == NULL ? ~(2u << i) : ~0u;
    }
    return voters;
}

static bool has_all_votes(struct sim *sim)
{
    return __builtin_popcount(running_voters(sim)) == sim->replication;
}

/* The cluster state of the controller, which is valid until the simulation runs on. Returns NULL
 * during an election, and while another node has applied more. */
static const struct catalog_image *current_image(struct sim *sim)
{
    const struct sim_node *controller = controller_of(sim);
    if (controller == NULL) {
        return NULL;
    }

    const struct catalog_image *image = ((struct broker *)controller->broker)->catalog->image;
    return image->index >= run.index ? image : NULL;
}

/* A partition with a replica on every machine cannot move. */
static uint32_t movable_nodes(const struct catalog_partition *p)
{
    return catalog_final_replica_count(p) < SIM_NODES_MAX ? nodes_of(p, ~0u) : 0;
}

static uint32_t unrepaired_nodes(const struct catalog_partition *p)
{
    return movable_nodes(p) & (nodes_of(p, ~p->isr | p->joining) | run.victims);
}

/* True if nothing moves, and all replicas are in sync on other machines than the victims. */
static bool is_repaired(struct sim *sim)
{
    const struct catalog_image *image = current_image(sim);
    return image != NULL && collect(image, unrepaired_nodes) == 0;
}

static uint32_t nodes_below_min_insync(const struct catalog_partition *p)
{
    uint32_t in_sync = nodes_of(p, p->isr) & ~run.victims;
    return (uint32_t)__builtin_popcount(in_sync) < p->min_insync ? nodes_of(p, ~0u) : 0;
}

static bool all_take_records(struct sim *sim)
{
    const struct catalog_image *image = current_image(sim);
    return image != NULL && collect(image, nodes_below_min_insync) == 0;
}

static bool has_controller(struct sim *sim)
{
    return current_image(sim) != NULL;
}

static bool is_degraded(struct sim *sim)
{
    return has_controller(sim) && !is_repaired(sim);
}

static bool is_healthy(struct sim *sim)
{
    return sim_nodes_problem(sim) == NULL && is_repaired(sim) && has_all_votes(sim);
}

static bool move_has_started(struct sim *sim)
{
    (void)sim;
    return run.target != 0;
}

static bool old_copies_are_deleted(struct sim *sim)
{
    for (const struct sim_node *node = sim->nodes; node < sim->nodes + sim->node_count; node++) {
        for (const struct log *log = node->disk->logs; log != NULL; log = log->next) {
            if (!sim_node_is_replica(node, log->topic, log->partition)) {
                return false;
            }
        }
    }
    return true;
}

static bool keys_are_current(struct sim *sim)
{
    int32_t copies = 0;
    for (int32_t i = 0; i < sim->node_count; i++) {
        copies += sim_keys_stored(&sim->nodes[i]).live == (ALL_KEYS & ~DELETED_KEYS);
    }
    return copies == sim->replication;
}

/* ---- steps ----------------------------------------------------------------------------------- */

/* A running machine with replicas. The controller is more likely than the others. */
static struct sim_node *choose_node(struct sim *sim)
{
    sim_expect(sim, has_controller, WAIT_US, "there is no controller");
    uint32_t holders = collect(current_image(sim), movable_nodes);

    struct sim_node *node = sim_chance(sim, 4) ? controller_of(sim) : NULL;
    while (node == NULL || node->broker == NULL || (holders >> node->id & 1u) == 0) {
        node = &sim->nodes[sim_random(sim, (uint64_t)sim->node_count)];
    }
    return node;
}

/* The same among those that have the first partition of a topic. */
static struct sim_node *choose_replica(struct sim *sim, const char *topic)
{
    struct sim_node *node = choose_node(sim);
    while (!sim_node_is_replica(node, topic, 0)) {
        node = choose_node(sim);
    }
    return node;
}

static struct sim_node *lose(struct sim_node *node)
{
    sim_node_kill(node, false);
    run.victims |= 1u << node->id;
    return node;
}

static void revive(struct sim_node *node)
{
    run.victims &= ~(1u << node->id);
    sim_node_boot(node);
}

/* In half of the cases, the controller crashes and starts again, or resigns. */
static void maybe_change_controller(struct sim *sim)
{
    struct sim_node *node = controller_of(sim);
    if (node == NULL || sim_chance(sim, 2)) {
        return;
    }

    sim->reached[SIM_CONTROLLER_CHANGES]++;
    if (sim_chance(sim, 2) || node->disk->failed) {
        const struct broker *broker = node->broker;
        sti_metadata_of(&broker->metadata)->resign(broker->metadata.self);
    } else {
        sim_node_kill(node, false);
        virtual_host_run(sim->vh, sim_random(sim, RESTART_US_MAX / 4));
        sim_node_boot(node);
    }
}

/* Run until a copy has begun. @return the machine that gets it */
static struct sim_node *await_move(struct sim *sim)
{
    run.target = 0;
    sim_expect(sim, move_has_started, WAIT_US, "no move starts");
    return &sim->nodes[run.target - 1];
}

static void expect_repair(struct sim *sim)
{
    sim_expect(sim, is_repaired, WAIT_US, "the moves do not end, or replicas stay missing");
    sim_expect_progress(sim);
}

static void expect_no_move(struct sim *sim, const char *when)
{
    run.forbidden = when;
    virtual_host_run(sim->vh, QUIET_US);
    run.forbidden = NULL;
}

/* Create topics of one partition, with 13 KB in each batch. */
static void create_ballast(struct sim *sim, int topics, uint32_t batches)
{
    for (int i = 0; i < topics; i++) {
        sim_topic_create(sim, ballast[i], NULL, 0);
        sim_topic_fill(sim, ballast[i], STI_ACKS_QUORUM, batches);
    }
    sim_expect(sim, is_healthy, WAIT_US, "new topics do not get in sync");
}

/* Run until all replicas have caught up, which must take long enough for a repair. */
static void expect_slow_catch_up(struct sim *sim)
{
    sim_expect(sim, is_degraded, WAIT_US, "no follower falls behind");
    uint64_t began_us = virtual_host_now_us(sim->vh);

    sim_expect(sim, is_healthy, 10 * (uint64_t)WAIT_US, "the followers do not catch up");
    if (virtual_host_now_us(sim->vh) < began_us + QUIET_US) {
        sim_fail(sim, "the followers catch up too soon to show that they are left alone");
    }
}

static void on_changed(struct sti_cluster_change *call)
{
    *(bool *)call->user = true;
}

/* Make an operator's call on the controller, and wait for its result. @return its status */
static int operate(struct sim *sim, int32_t operation, int32_t node_id)
{
    const struct sim_node *node = controller_of(sim);
    bool done = false;
    struct sti_cluster_change call = {.struct_size = sizeof call,
                                      .operation = operation,
                                      .node_id = node_id,
                                      .done = on_changed,
                                      .user = &done};
    if (node == NULL || sim_broker->change_cluster(node->broker, &call, &call.err) != STI_OK) {
        return STI_E_UNAVAILABLE;
    }

    while (!done) {
        virtual_host_run(sim->vh, 1000);
    }
    return call.status;
}

/* ---- plots ----------------------------------------------------------------------------------- */

/* Each dead node keeps a replica that cannot move. Together they are still no outage. */
static void three_nodes_die(struct sim *sim)
{
    int32_t replication = sim->replication;
    sim->replication = SIM_NODES_MAX;
    sim_topic_create(sim, "everywhere", NULL, 0);
    sim->replication = replication;

    for (int i = 0; i < 3; i++) {
        sim_expect(sim, has_all_votes, WAIT_US, "a dead node keeps its vote");
        (void)lose(choose_node(sim));
        (void)await_move(sim);
        maybe_change_controller(sim);
        expect_repair(sim);
    }
}

static void node_returns_during_repair(struct sim *sim)
{
    /* In half of the seeds no copy can end, so the controller must cancel them all. */
    for (int32_t i = 0; i < sim->node_count; i++) {
        sim->nodes[i].disk->refuses_logs = sim->seed % 2 == 1;
    }

    struct sim_node *node = lose(choose_node(sim));
    (void)await_move(sim);
    maybe_change_controller(sim);
    virtual_host_run(sim->vh, sim_random(sim, UINT64_C(1000) << sim_random(sim, 12)));
    revive(node);

    sim_expect(sim, is_healthy, WAIT_US, "the moves do not end after the node has returned");
    expect_no_move(sim, "after its node has returned");
}

static void target_dies(struct sim *sim)
{
    (void)lose(choose_node(sim));
    struct sim_node *target = await_move(sim);
    bool is_needed = __builtin_popcount(running_voters(sim) & ~(1u << target->id)) < 2;

    (void)lose(target);
    if (is_needed) { /* for a majority of the votes */
        virtual_host_run(sim->vh, QUIET_US);
        revive(target);
    }
    expect_repair(sim);
}

static void target_fills_up(struct sim *sim)
{
    (void)lose(choose_node(sim));
    struct sim_disk *disk = await_move(sim)->disk;

    space_limit(disk, sim_random(sim, SPACE_TOTAL_BYTES / 10));
    maybe_change_controller(sim);
    virtual_host_run(sim->vh, QUIET_US);
    expect_repair(sim);
    disk->limited = false;
}

static void disk_fills_up(struct sim *sim)
{
    /* The local part of a tiered log may be too small to be worth a move. */
    const struct sim_node *node = choose_node(sim);
    while (sim_keys_stored(node).live == 0) {
        node = choose_node(sim);
    }

    struct sim_disk *disk = node->disk;
    space_limit(disk, SPACE_TOTAL_BYTES / 6);
    (void)await_move(sim);
    maybe_change_controller(sim);
    virtual_host_run(sim->vh, QUIET_US);
    expect_repair(sim);

    if (space_measure(disk).free_bytes < SPACE_TOTAL_BYTES / 7) {
        sim_fail(sim, "a disk goes on filling up, although the others are empty");
    }
    disk->limited = false;
}

static void disk_fails(struct sim *sim)
{
    struct sim_node *node = choose_node(sim);

    sim_note(sim, "the disk of node %d fails", (int)node->id);
    node->disk->failed = true;
    run.victims = 1u << node->id;

    (void)await_move(sim);
    maybe_change_controller(sim);
    expect_repair(sim);

    sim_node_kill(node, false);
    if (sim_chance(sim, 2)) {
        node->disk->failed = false;
        revive(node);
    }
}

/* The replicas of a dead node do not fit below the mark for relief. After a second failure, those
 * that producers wait for may go beyond it. */
static void disks_are_nearly_full(struct sim *sim)
{
    create_ballast(sim, countof(ballast), 12);
    for (int32_t i = 0; i < sim->node_count; i++) {
        space_limit(sim->nodes[i].disk, FINITE_DISK_BYTES * (21 + sim_random(sim, 3)) / 100);
        sim->nodes[i].disk->total_bytes = FINITE_DISK_BYTES;
    }
    run.finite = true;

    (void)lose(choose_node(sim));
    virtual_host_run(sim->vh, 2 * (uint64_t)QUIET_US);
    sim_expect_progress(sim);

    sim_expect(sim, has_all_votes, WAIT_US, "a dead node keeps its vote");
    if (!sim->zones) {
        (void)lose(choose_node(sim));
        sim_expect(sim, all_take_records, WAIT_US, "an urgent repair waits although it fits");
    }

    /* What waits is repaired as soon as there is room. */
    run.finite = false;
    for (int32_t i = 0; i < sim->node_count; i++) {
        sim->nodes[i].disk->limited = false;
    }
    expect_repair(sim);
}

/* The node dies before it has opened its logs. It is mostly down, or restarts at once. */
static void node_is_in_a_crash_loop(struct sim *sim)
{
    uint64_t down_us = sim_chance(sim, 2) ? AFTER_US / 2 : AFTER_US / 100;
    uint64_t end_us = virtual_host_now_us(sim->vh) + WAIT_US;
    struct sim_node *node = lose(choose_node(sim));

    sim_disk_hang(node->disk, end_us);
    while (!is_repaired(sim)) {
        if (virtual_host_now_us(sim->vh) > end_us) {
            sim_fail(sim, "the replicas of a node in a crash loop are not replaced");
        }

        virtual_host_run(sim->vh, down_us);
        sim_node_boot(node);
        virtual_host_run(sim->vh, AFTER_US / 8);
        sim_node_kill(node, false);
    }
}

/* The replicas are too small for a relief. */
static void another_program_fills_a_disk(struct sim *sim)
{
    struct sim_node *node = choose_replica(sim, SIM_TOPIC);

    space_limit(node->disk, 0);
    node->disk->limit_bytes = 0; /* the program also takes what becomes free */
    sim_expect(sim, is_degraded, WAIT_US, "a full disk takes records");
    expect_repair(sim);
    node->disk->limited = false;
}

/* Both nodes reach all others, so neither is fenced, unless one of them is the controller. */
static void follower_cannot_reach_its_leader(struct sim *sim)
{
    sim_expect(sim, has_controller, WAIT_US, "there is no controller");
    const struct catalog_partition *p = catalog_find(current_image(sim), SIM_TOPIC)->partitions;
    const struct sim_node *leader = &sim->nodes[p->leader - 1];
    uint32_t followers = final_nodes(p) & ~(1u << p->leader | 1u << controller_of(sim)->id);
    const struct sim_node *follower = &sim->nodes[__builtin_ctz(followers) - 1];

    sim_network_cut(sim, follower, leader, true);
    sim_expect(sim, is_degraded, WAIT_US, "a follower stays in sync without its leader");
    expect_repair(sim);
    sim_network_cut(sim, follower, leader, false);
}

/* A node returns after a short time, and one response takes longer than the time until a repair. */
static void link_is_slow(struct sim *sim)
{
    create_ballast(sim, 1, 1);
    struct sim_node *node = choose_replica(sim, ballast[0]);

    run.forbidden = "although its follower copies over a slow link";
    (void)lose(node);
    sim_topic_fill(sim, ballast[0], STI_ACKS_QUORUM, 20);
    sim_network_limit(sim, SLOW_LINK_BYTES_PER_S);
    revive(node);

    expect_slow_catch_up(sim);
    sim_network_limit(sim, 0);
}

/* The leaders take far more records than their followers can copy. */
static void cluster_is_overloaded(struct sim *sim)
{
    enum { TOPICS = countof(ballast) };
    create_ballast(sim, TOPICS, 1);

    run.forbidden = "under overload";
    sim_network_limit(sim, SLOW_LINK_BYTES_PER_S);
    for (int i = 0; i < TOPICS; i++) {
        sim_topic_fill(sim, ballast[i], STI_ACKS_LEADER, 30);
    }

    expect_slow_catch_up(sim);
    sim_network_limit(sim, 0);
}

static void on_stopped(struct sim_node *node)
{
    run.victims |= 1u << node->id;
}

static bool has_stopped(struct sim *sim)
{
    (void)sim;
    return run.victims != 0;
}

/* Then the last node restarts again and again: its absences must not add up. */
static void rolling_restart(struct sim *sim)
{
    run.forbidden = "in a rolling restart";
    for (int32_t i = 0; i < sim->node_count + 3; i++) {
        struct sim_node *node = &sim->nodes[i < sim->node_count ? i : sim->node_count - 1];
        sim_node_stop(node, on_stopped);
        sim_expect(sim, has_stopped, WAIT_US, "a node does not stop");
        virtual_host_run(sim->vh, RESTART_US_MAX - sim_random(sim, RESTART_US_MAX / 2));

        revive(node);
        sim_expect(sim, is_healthy, WAIT_US, "a restarted node does not catch up");
    }
}

/* Then one of its two machines returns, and takes the replicas of the other. */
static void zone_is_lost(struct sim *sim)
{
    uint32_t zone = sim_zone_nodes(choose_node(sim)->id);
    for (uint32_t set = zone; set != 0; set &= set - 1) {
        (void)lose(&sim->nodes[__builtin_ctz(set) - 1]);
    }
    expect_no_move(sim, "while a whole zone is down");

    revive(&sim->nodes[__builtin_ctz(zone) - 1]);
    expect_repair(sim);
}

static void half_of_the_nodes_are_down(struct sim *sim)
{
    uint32_t voters = running_voters(sim);
    for (int32_t i = 0; i < sim->node_count; i++) {
        if ((voters & 2u << i) == 0) {
            (void)lose(&sim->nodes[i]);
        }
    }
    expect_no_move(sim, "during an outage");

    run.forbidden = "while the nodes return from an outage";
    revive(&sim->nodes[__builtin_ctz(run.victims) - 1]);
    virtual_host_run(sim->vh, RESTART_US_MAX);
    run.forbidden = NULL;

    /* The last one never returns. */
    revive(&sim->nodes[__builtin_ctz(run.victims) - 1]);
    expect_repair(sim);
}

static void set_repair_after(struct sim *sim, int64_t after_ms)
{
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (sim->nodes[i].broker != NULL) {
            broker_repair_reload(sim->nodes[i].broker, after_ms);
        }
    }
}

static bool victim_is_drained(struct sim *sim)
{
    return operate(sim, STI_CLUSTER_DRAIN, __builtin_ctz(run.victims)) == STI_OK;
}

static bool victim_is_undrained(struct sim *sim)
{
    return operate(sim, STI_CLUSTER_UNDRAIN, __builtin_ctz(run.victims)) == STI_OK;
}

static void operator_intervenes(struct sim *sim)
{
    struct sim_node *node = lose(choose_node(sim));
    if (sim_chance(sim, 2)) {
        sim_expect(sim, victim_is_drained, AFTER_US, "the drain fails");
        expect_no_move(sim, "off a drained node");
        sim_expect(sim, victim_is_undrained, WAIT_US, "the drain does not end");
    } else {
        set_repair_after(sim, 0);
        expect_no_move(sim, "although repair is off");
        set_repair_after(sim, AFTER_US / 1000);
    }

    /* A move may end just before its cancellation, which is refused then. */
    if (run.target == 0) {
        (void)await_move(sim);
    }
    run.cancelled_index = run.index;
    run.cancelled_us = virtual_host_now_us(sim->vh);
    (void)operate(sim, STI_CLUSTER_CANCEL, -1);

    maybe_change_controller(sim);
    expect_repair(sim);
    revive(node);
}

static void random_faults(struct sim *sim)
{
    sim_faults_start(sim);
    virtual_host_run(sim->vh, 2 * (uint64_t)QUIET_US);
    sim_faults_heal(sim);
}

/* ---- the course of a seed -------------------------------------------------------------------- */

typedef void plot_fn(struct sim *sim);

static plot_fn *plot_of(const struct sim *sim)
{
    static plot_fn *const plots[] = {
        node_returns_during_repair,
        operator_intervenes,
        disk_fills_up,
        three_nodes_die,
        zone_is_lost,
        rolling_restart,
        disk_fails,
        target_dies,
        target_fills_up,
        half_of_the_nodes_are_down,
        random_faults,
        disks_are_nearly_full,
        node_is_in_a_crash_loop,
        another_program_fills_a_disk,
        follower_cannot_reach_its_leader,
        link_is_slow,
        cluster_is_overloaded,
    };
    return plots[(sim->seed - 1) % countof(plots)];
}

void sim_repair_init(struct sim *sim)
{
    plot_fn *plot = plot_of(sim);
    bool fits_zones =
        plot == node_returns_during_repair || plot == disk_fails || plot == disks_are_nearly_full;

    sim->node_count = SIM_NODES_MAX;
    sim->partition_count = SIM_PARTITIONS_MAX;
    sim->zones = plot == zone_is_lost || (fits_zones && sim_chance(sim, 3));
    sim->separate_disks = plot == disk_fails;
    sim->repairs = sim->compacts = true;
    run.after_us = plot == random_faults ? HASTY_AFTER_US : AFTER_US;
}

const char *sim_repair_option(void)
{
    static char option[32];
    (void)snprintf(option, sizeof option, "repair_after_ms=%u", (unsigned)(run.after_us / 1000));
    return option;
}

void sim_faults_repair(struct sim *sim)
{
    /* The random faults do not spare the last copy of the compacted topic. */
    bool has_keys = plot_of(sim) != random_faults;
    if (has_keys) {
        sim_keys_create(sim);
        for (int i = 0; i < 4; i++) {
            sim_keys_write(sim, ALL_KEYS, false);
        }
        sim_keys_write(sim, DELETED_KEYS, true);
    }

    sim_zones_await_health(sim);
    sim_expect(sim, is_healthy, WAIT_US, "the cluster does not form");
    run.sim = sim;
    run.index = ((struct broker *)controller_of(sim)->broker)->catalog->image->index;

    /* The logs are small, so without a delay few faults would hit a move. */
    for (int32_t i = 0; i < sim->node_count; i++) {
        sim->nodes[i].disk->slow_create_us = sim_chance(sim, 4) ? 0 : SLOW_CREATE_US;
    }
    virtual_host_run(sim->vh, sim_random(sim, AFTER_US));
    plot_of(sim)(sim);

    while (run.victims != 0) {
        struct sim_node *node = &sim->nodes[__builtin_ctz(run.victims) - 1];
        sim_node_replace_disk(node);
        revive(node);
    }

    sim_expect(sim, is_healthy, WAIT_US, "the cluster does not recover");
    sim_expect(sim, old_copies_are_deleted, WAIT_US, "a node keeps a copy that was replaced");
    if (has_keys) {
        sim_expect(sim, keys_are_current, WAIT_US, "a replica of the compacted topic is wrong");
    }
}
