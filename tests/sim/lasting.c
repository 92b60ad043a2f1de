/* lasting.c -- the scenario --lasting: a fault outlasts the timers of the nodes, and a second one
 * begins during it. Then the machines are fixed one by one, in any order.
 *
 * The clients are judged all that time against the table of failures in OPERATIONS.md: a client
 * that `promised_service` covers must not wait longer than the rows of the faults allow together.
 * The times are read from that guide.
 *
 * The faults stay within the promises of DURABILITY.md: only one machine loses power, unless the
 * topic has flush.policy=commit. So every new leader must have all acknowledged records.
 *
 * In a set of machines, bit i stands for the node with the id i.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/cluster/cluster.h"
#include "disk.h"
#include "streamit/minmax.h"

#define SECONDS(s) (UINT64_C(1000000) * (s))

enum {
    FAULTS = 2,
    STEP_US = 100000,
    FAST_SYNC_US = 3000,
    SLOW_SYNC_US = 2000000,
    WARM_S = 3,
    LASTS_S = 65,       /* the timers that react to a failure take up to a minute */
    LASTS_LONG_S = 660, /* some backoffs and periodic tasks take up to ten */
    LONG_SEEDS = 47,    /* one of this many seeds waits for those */
    REACTION_S = 12,    /* the cluster may still be reacting to a fault */
    PHASE_S = 25,       /* both faults last that long together, and then one of them alone */
    FIX_S = 10,         /* the victims of a fault are fixed within this time */
    GROUP_S = 15        /* members crash on purpose, and then their sessions must expire */
};

enum effect {
    CRASH,
    POWER_LOSS,
    FREEZE,
    CUT_OFF,
    CUT_FROM_BROKERS,
    DISK_HANGS,
    SYNCS_HANG,
    SEPARATE_DISK_HANGS,
    SEPARATE_DISK_FAILS,
    SLOW_SYNCS,
    EFFECTS
};

enum scope { ONE_NODE, ONE_BROKER, ONE_RACK, MOST_VOTERS, TWO_BROKERS, ALL_BROKERS, ALL_NODES };

enum layout { THREE_NODES, DEDICATED_CONTROLLERS, THREE_RACKS, LAYOUTS };

struct kind {
    enum effect effect;
    enum scope scope;
    const char *row; /* its first cell in the guide */
};

#define RETURN_ROW "a node or a disk returns"

static const struct kind kinds[] = {
    {SEPARATE_DISK_HANGS, ALL_BROKERS, "the disks of all nodes hang or fail"},
    {DISK_HANGS, ONE_NODE, "the disk of the data folder hangs"},
    {CRASH, MOST_VOTERS, "most voters are down"},
    {CRASH, ONE_RACK, "a rack is down or cut off"},
    {CUT_OFF, ONE_RACK, "a rack is down or cut off"},
    {CRASH, ONE_NODE, "a process crashes"},
    {POWER_LOSS, ONE_NODE, "a machine freezes or loses power"},
    {FREEZE, ONE_NODE, "a machine freezes or loses power"},
    {CUT_OFF, ONE_NODE, "a node is cut off from the others"},
    {CUT_FROM_BROKERS, ONE_BROKER, "only its followers cannot reach a leader"},
    {SYNCS_HANG, ONE_NODE, "only the syncs of that disk hang"},
    {SEPARATE_DISK_HANGS, ONE_BROKER, "a separate disk hangs or fails"},
    {SEPARATE_DISK_FAILS, ONE_BROKER, "a separate disk hangs or fails"},
    {DISK_HANGS, ALL_BROKERS, "the disks of all nodes hang or fail"},
    {SEPARATE_DISK_FAILS, ALL_BROKERS, "the disks of all nodes hang or fail"},
    {SLOW_SYNCS, ALL_NODES, "syncs take up to 2 s on all nodes"},
    {FREEZE, TWO_BROKERS, "two of three replicas are down"}};

enum { KINDS = countof(kinds) };

/* What an operator does when all disks hang: end the processes, and reset a machine. */
static const struct kind reset = {POWER_LOSS, ALL_BROKERS, RETURN_ROW};

struct fault {
    const struct kind *kind;
    uint64_t start_us;
    uint64_t end_us[SIM_NODES_MAX]; /* for each machine; 0 if the fault has not hit it */
};

struct run {
    struct sim *sim;
    struct fault faults[FAULTS];
    uint32_t hit[EFFECTS]; /* the machines that have each effect now */
    uint32_t ever_failed, restarted;
    uint32_t may_lose; /* the machines whose power failure loses unsynced records */
    bool cuts[SIM_NODES_MAX][SIM_NODES_MAX];
    uint64_t pause_us_max;
    /* For each partition: since when a service has been promised without a change of the faults. */
    uint64_t promised_us[SIM_PARTITIONS_MAX][SIM_SERVICES];
    int32_t leader_epochs[SIM_PARTITIONS_MAX]; /* the last ones that were checked */
};

static bool has(uint32_t set, int32_t node_id)
{
    return node_id > 0 && (set >> node_id & 1u) != 0;
}

/* The pause that a row of the guide allows. It is in the third column. */
static uint64_t guide_pause_us(const struct sim *sim, const char *row)
{
    FILE *guide = fopen(FAILURES_PAGE, "r");
    if (guide == NULL) {
        sim_fail(sim, "%s cannot be read", FAILURES_PAGE);
    }

    char line[1024], start[128], digits[8] = "";
    size_t len = (size_t)snprintf(start, sizeof start, "| %s |", row);
    while (fgets(line, sizeof line, guide) != NULL) {
        if (strncmp(line, start, len) == 0 && sscanf(line + len, "%*[^|]| %7[0-9]", digits) == 1) {
            break;
        }
    }
    (void)fclose(guide);

    if (digits[0] == '\0') {
        sim_fail(sim, "OPERATIONS.md has no time for \"%s\"", row);
    }
    return SECONDS(strtoull(digits, NULL, 10));
}

/* ---- what the guide promises ----------------------------------------------------------------- */

/* The machines that cannot vote. */
static uint32_t failed_nodes(const struct run *run)
{
    const uint32_t *hit = run->hit;
    return hit[CRASH] | hit[POWER_LOSS] | hit[FREEZE] | hit[CUT_OFF] | hit[DISK_HANGS] |
           hit[SYNCS_HANG];
}

/* The machines whose replicas do not work. */
static uint32_t failed_replicas(const struct run *run)
{
    return failed_nodes(run) | run->hit[CUT_FROM_BROKERS] | run->hit[SEPARATE_DISK_HANGS] |
           run->hit[SEPARATE_DISK_FAILS];
}

static void add_voter(void *arg, const struct sti_metadata_member *member)
{
    *(uint32_t *)arg |= (uint32_t)member->voter << member->node_id;
}

static uint32_t voters_of(const struct broker *broker)
{
    uint32_t voters = 0;
    (void)sti_metadata_of(&broker->metadata)->members(broker->metadata.self, add_voter, &voters);
    return voters;
}

/* The running broker with the newest cluster state, or NULL. */
static const struct broker *best_informed(const struct sim *sim)
{
    const struct broker *best = NULL;
    uint64_t best_index = 0;

    for (int32_t i = 0; i < sim->node_count; i++) {
        const struct broker *broker = sim->nodes[i].broker;
        if (broker == NULL) {
            continue;
        }

        const struct catalog_image *image = catalog_get(broker->catalog);
        if (image->index > best_index && catalog_find(image, CATALOG_OFFSETS_TOPIC) != NULL) {
            best = broker;
            best_index = image->index;
        }
        catalog_unref(image);
    }
    return best;
}

/* The most that the clients of a partition can expect now; at most SIM_WRITES. */
static enum sim_service promised_service(const struct run *run, const struct catalog_partition *p,
                                         bool has_quorum)
{
    uint32_t working = 0, spared = 0, restarted = 0; /* sets of replicas */
    for (uint32_t i = 0; i < p->replica_count; i++) {
        working |= (uint32_t)!has(failed_replicas(run), p->replicas[i]) << i;
        restarted |= (uint32_t)has(run->restarted, p->replicas[i]) << i;
        spared |= (uint32_t)!has(run->ever_failed, p->replicas[i]) << i;
    }

    if (has_quorum) {
        /* After all replicas have failed, the last one to return may have the only copy. */
        uint32_t needed = spared != 0 ? p->min_insync : p->replica_count;
        if ((uint32_t)__builtin_popcount(working) >= needed) {
            return SIM_WRITES;
        }
    }

    if (p->leader < 0 || has(run->ever_failed, p->leader)) {
        return SIM_NO_SERVICE;
    }

    /* A process that has restarted needs the controller to register. A frozen one continues. */
    uint32_t continuing = working & ~restarted;
    bool needs_no_change =
        (p->isr & ~continuing) == 0 && (uint32_t)__builtin_popcount(p->isr) >= p->min_insync;
    return needs_no_change ? SIM_WRITES : SIM_READS;
}

/* ---- checks ---------------------------------------------------------------------------------- */

static void check_clients(struct run *run, int32_t partition, enum sim_service promised)
{
    static const char *const names[SIM_SERVICES] = {[SIM_READS] = "a new consumer",
                                                    [SIM_WRITES] = "a client",
                                                    [SIM_COMMITS_OFFSETS] = "the group"};
    struct sim *sim = run->sim;
    uint64_t now_us = virtual_host_now_us(sim->vh);

    for (enum sim_service service = SIM_READS; service < SIM_SERVICES; service++) {
        uint64_t *promised_us = &run->promised_us[partition][service];
        if (service > promised || *promised_us == 0) {
            *promised_us = now_us;
            continue;
        }

        bool of_group = service == SIM_COMMITS_OFFSETS;
        uint64_t served_us =
            of_group ? sim_group_served_us(sim) : sim_clients_served_us(sim, partition, service);
        uint64_t limit_us = run->pause_us_max + (of_group ? SECONDS(GROUP_S) : 0);
        if (now_us > MAX(served_us, *promised_us) + limit_us) {
            const struct fault *second = &run->faults[1];
            (void)sim_history_settled(sim, true);
            sim_fail(sim, "%s of partition %d has waited %d s (%s; then %s)", names[service],
                     (int)partition, (int)(limit_us / SECONDS(1)), run->faults[0].kind->row,
                     now_us > second->start_us ? second->kind->row : "nothing");
        }
    }
}

/* A new leader must have every record that a client has seen. history.c compares the contents. */
static void check_election(struct run *run, const struct catalog_image *image, int32_t partition)
{
    struct sim *sim = run->sim;
    const struct catalog_partition *p = &catalog_find(image, SIM_TOPIC)->partitions[partition];
    if (p->leader < 0 || p->leader_epoch <= run->leader_epochs[partition]) {
        return;
    }
    run->leader_epochs[partition] = p->leader_epoch;

    /* The controller may have elected a process whose machine had just lost power. */
    const struct sim_node *leader = &sim->nodes[p->leader - 1];
    const struct broker *broker = leader->broker;
    if (broker == NULL ||
        broker->host->node->incarnation != catalog_node(image, p->leader)->incarnation) {
        return;
    }

    int64_t end = disk_log_state(disk_log(leader->disk, SIM_TOPIC, partition)).written_end;
    if (end < sim_history_end(sim, partition)) {
        sim_fail(sim, "node %d is elected for partition %d with %lld of %lld acknowledged records",
                 (int)p->leader, (int)partition, (long long)end,
                 (long long)sim_history_end(sim, partition));
    }
}

static bool has_majority(uint32_t set, uint32_t voters)
{
    return 2 * __builtin_popcount(set & voters) > __builtin_popcount(voters);
}

static void check(struct run *run)
{
    struct sim *sim = run->sim;
    const struct broker *broker = best_informed(sim);
    if (broker == NULL) {
        return;
    }

    uint32_t voters = voters_of(broker);
    for (int32_t id = 1; sim->zones && id <= sim->node_count; id++) {
        if (has_majority(sim_zone_nodes(id), voters)) {
            sim_fail(sim, "the rack of node %d has the majority of the votes", (int)id);
        }
    }

    bool has_quorum = has_majority(~failed_nodes(run), voters);
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *offsets = catalog_find(image, CATALOG_OFFSETS_TOPIC);
    bool groups_work = true;
    for (int32_t i = 0; i < offsets->partition_count; i++) {
        groups_work &= promised_service(run, &offsets->partitions[i], has_quorum) == SIM_WRITES;
    }

    const struct catalog_topic *topic = catalog_find(image, SIM_TOPIC);
    for (int32_t i = 0; i < topic->partition_count; i++) {
        enum sim_service promised = promised_service(run, &topic->partitions[i], has_quorum);
        check_election(run, image, i);
        check_clients(run, i,
                      promised == SIM_WRITES && groups_work ? SIM_COMMITS_OFFSETS : promised);
    }
    catalog_unref(image);
}

/* ---- faults ---------------------------------------------------------------------------------- */

/* Remove random machines from a set until at most `count` are left. */
static uint32_t some_of(const struct sim *sim, uint32_t set, int count)
{
    while (__builtin_popcount(set) > count) {
        set &= ~(2u << sim_random(sim, (uint64_t)sim->node_count));
    }
    return set;
}

/* The set that has the controller. It may be empty, or have a deposed one too. */
static uint32_t controllers_of(const struct sim *sim)
{
    uint32_t set = 0;
    for (int32_t i = 0; i < sim->node_count; i++) {
        uint64_t term;
        if (sim->nodes[i].broker != NULL && broker_is_controller(sim->nodes[i].broker, &term)) {
            set |= 2u << i;
        }
    }
    return set;
}

static uint32_t choose_victims(const struct sim *sim, enum scope scope)
{
    uint32_t all = (2u << sim->node_count) - 2;
    uint32_t brokers = all & ~((2u << sim->controllers) - 1);
    uint32_t controllers = controllers_of(sim);

    switch (scope) {
    case ONE_NODE:
        return some_of(sim, controllers != 0 && sim_chance(sim, 3) ? controllers : all, 1);
    case ONE_BROKER:
        return some_of(sim, brokers, 1);
    case ONE_RACK:
        return sim_zone_nodes(__builtin_ctz(some_of(sim, all, 1)));
    case MOST_VOTERS:
        return some_of(sim, voters_of(best_informed(sim)),
                       sim->controllers > 0 && sim_chance(sim, 2) ? 3 : 2);
    case TWO_BROKERS:
        return some_of(sim, brokers, 2);
    case ALL_BROKERS:
        return brokers;
    default:
        return all;
    }
}

/* The time until which a machine has an effect; 0 if it never had it. */
static uint64_t end_of(const struct run *run, const struct sim_node *node, enum effect effect)
{
    uint64_t end_us = 0;
    for (const struct fault *fault = run->faults; fault < run->faults + FAULTS; fault++) {
        if (fault->kind->effect == effect) {
            end_us = MAX(end_us, fault->end_us[node->id - 1]);
        }
    }
    return end_us;
}

static void apply_to_machine(struct run *run, struct sim_node *node)
{
    bool down = has(run->hit[CRASH] | run->hit[POWER_LOSS], node->id);
    if (down && node->process != NULL) {
        sim_node_kill(node, has(run->hit[POWER_LOSS] & run->may_lose, node->id));
        run->restarted |= 1u << node->id;
    } else if (!down && node->process == NULL) {
        sim_node_boot(node);
    }

    uint64_t hangs_us = end_of(run, node, DISK_HANGS);
    uint64_t syncs_hang_us = MAX(hangs_us, end_of(run, node, SYNCS_HANG));
    sim_disk_hang(node->disk, MAX(hangs_us, end_of(run, node, SEPARATE_DISK_HANGS)));
    node->disk->syncs_hang_until_us = syncs_hang_us;
    node->disk->failed = has(run->hit[SEPARATE_DISK_FAILS], node->id);
    node->disk->slow_sync_us = has(run->hit[SLOW_SYNCS], node->id) ? SLOW_SYNC_US : 0;
    if (down) {
        return;
    }

    virtual_node_hang_syncs(node->process, syncs_hang_us);
    if (node->paused != has(run->hit[FREEZE], node->id)) {
        node->paused = !node->paused;
        virtual_node_pause(node->process, node->paused);
    }
}

static bool is_cut(const struct run *run, int32_t from, int32_t to)
{
    /* A machine without power does not refuse connections. */
    if (has(run->hit[POWER_LOSS], from) || has(run->hit[POWER_LOSS], to)) {
        return true;
    }
    if (has(run->hit[CUT_FROM_BROKERS], to) && from > run->sim->controllers) {
        return true;
    }

    uint32_t cut_off = run->hit[CUT_OFF];
    if (has(cut_off, from) && has(cut_off, to)) {
        return !run->sim->zones || !has(sim_zone_nodes(from), to);
    }
    return has(cut_off, from) || has(cut_off, to);
}

/* Bring the network and the machines into the state that the faults prescribe for this moment. */
static void apply_faults(struct run *run)
{
    struct sim *sim = run->sim;
    uint32_t hit[EFFECTS] = {0};
    for (enum effect effect = 0; effect < EFFECTS; effect++) {
        for (const struct sim_node *node = sim->nodes; node < sim->nodes + sim->node_count;
             node++) {
            bool lasts = end_of(run, node, effect) > virtual_host_now_us(sim->vh);
            hit[effect] |= (uint32_t)lasts << node->id;
        }
    }

    if (memcmp(hit, run->hit, sizeof hit) != 0) {
        memcpy(run->hit, hit, sizeof hit);
        memset(run->promised_us, 0, sizeof run->promised_us);
        run->ever_failed |= failed_replicas(run);
        sim_note(sim, "the set of failed machines is %#x", failed_replicas(run));
    }

    for (int32_t from = 0; from < sim->node_count; from++) {
        for (int32_t to = 0; to < sim->node_count; to++) {
            bool cut = from != to && is_cut(run, from + 1, to + 1);
            if (cut != run->cuts[from][to]) {
                run->cuts[from][to] = cut;
                sim_network_cut(sim, &sim->nodes[from], &sim->nodes[to], cut);
            }
        }
    }

    virtual_host_sync_time(sim->vh, hit[SLOW_SYNCS] != 0 ? SLOW_SYNC_US : FAST_SYNC_US);
    for (int32_t i = 0; i < sim->node_count; i++) {
        apply_to_machine(run, &sim->nodes[i]);
    }
}

static bool is_reset_of_all(const struct run *run)
{
    return run->faults[0].kind->scope == ALL_BROKERS && run->faults[1].kind == &reset;
}

/* Choose the victims of a fault, and a time from `fix_us` on at which each is fixed. */
static void begin_fault(struct run *run, struct fault *fault, uint64_t fix_us)
{
    struct sim *sim = run->sim;
    uint32_t victims = choose_victims(sim, fault->kind->scope);
    for (int32_t i = 0; i < sim->node_count; i++) {
        if (has(victims, i + 1)) {
            fault->end_us[i] = fix_us + sim_random(sim, SECONDS(FIX_S));
        }
    }

    if (fault->kind->effect == POWER_LOSS && run->may_lose == 0) {
        run->may_lose = sim->flush_policy == STI_FLUSH_COMMIT ? ~0u : some_of(sim, victims, 1);
    }

    /* After a fault of all disks, the shortest log gets its chance to be elected alone. */
    if (is_reset_of_all(run) && fault->kind == &reset && sim->flush_policy != STI_FLUSH_COMMIT) {
        fault->end_us[__builtin_ctz(run->may_lose) - 1] = fix_us - SECONDS(FIX_S);
    }

    sim_note(sim, "fault: %s; effect %d on the set %#x", fault->kind->row, (int)fault->kind->effect,
             victims);
    run->pause_us_max += guide_pause_us(sim, fault->kind->row);
}

/* ---- the course of a seed -------------------------------------------------------------------- */

static bool needs_separate_disk(const struct kind *kind)
{
    return kind->effect == SEPARATE_DISK_HANGS || kind->effect == SEPARATE_DISK_FAILS;
}

static bool is_possible(const struct sim *sim, const struct kind *kind)
{
    if (kind->scope == ONE_RACK) {
        return sim->zones;
    }
    if (kind->effect == CUT_FROM_BROKERS) {
        return sim->controllers > 0;
    }
    return sim->separate_disks || !needs_separate_disk(kind);
}

static const struct kind *first_kind(const struct sim *sim)
{
    return &kinds[(sim->seed - 1) % KINDS];
}

static const struct kind *second_kind(const struct sim *sim)
{
    if (sim_chance(sim, first_kind(sim)->scope == ALL_BROKERS ? 2 : KINDS)) {
        return &reset;
    }

    const struct kind *kind;
    do {
        kind = &kinds[sim_random(sim, KINDS)];
    } while (!is_possible(sim, kind));
    return kind;
}

void sim_lasting_init(struct sim *sim)
{
    do {
        enum layout layout = (enum layout)sim_random(sim, LAYOUTS);
        sim->node_count = layout == THREE_NODES ? 3 : SIM_NODES_MAX;
        sim->controllers = layout == DEDICATED_CONTROLLERS ? SIM_CONTROLLERS : 0;
        sim->zones = layout == THREE_RACKS;
        sim->separate_disks = sim_chance(sim, 3);
    } while (!is_possible(sim, first_kind(sim)));

    sim->lasting = true;
    sim->partition_count = 3;
}

static void run_until(struct run *run, uint64_t end_us)
{
    while (virtual_host_now_us(run->sim->vh) < end_us) {
        apply_faults(run);
        virtual_host_run(run->sim->vh, STEP_US);
        check(run);
    }
}

void sim_faults_lasting(struct sim *sim)
{
    struct run run = {.sim = sim};
    struct fault *first = &run.faults[0], *second = &run.faults[1];
    first->kind = first_kind(sim);
    second->kind = second_kind(sim);

    sim_zones_await_health(sim);
    virtual_host_run(sim->vh, SECONDS(WARM_S) + sim_random(sim, SECONDS(1)));

    /* The second fault hits either the reaction to the first, or the state after all timers. */
    uint64_t lasts_us = SECONDS(sim->seed % LONG_SEEDS == 0 ? LASTS_LONG_S : LASTS_S);
    bool is_early = sim_chance(sim, 3);
    first->start_us = virtual_host_now_us(sim->vh);
    second->start_us =
        first->start_us + (is_early ? sim_random(sim, SECONDS(REACTION_S)) : lasts_us);
    uint64_t fix_us = second->start_us + (is_early ? lasts_us : SECONDS(PHASE_S));
    uint64_t last_fix_us = fix_us + SECONDS(PHASE_S);
    bool first_stays = sim_chance(sim, is_reset_of_all(&run) ? 6 : 2);

    begin_fault(&run, first, first_stays ? last_fix_us : fix_us);
    run_until(&run, second->start_us);
    begin_fault(&run, second, first_stays ? fix_us : last_fix_us);
    run_until(&run, fix_us);

    uint64_t return_us = guide_pause_us(sim, RETURN_ROW);
    run.pause_us_max = return_us + guide_pause_us(sim, (first_stays ? first : second)->kind->row);
    run_until(&run, last_fix_us + SECONDS(FIX_S));

    run.pause_us_max = return_us;
    run_until(&run, last_fix_us + SECONDS(FIX_S + 1) + return_us);
}
