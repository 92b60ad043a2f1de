/* main.c -- sim_cluster: simulates a cluster under faults, once for each seed.
 *
 *     sim_cluster [--seed N | --seeds A-B] [--files] [--controllers] [--gray] [--replay] [-v]
 *
 *     --files        keep the logs in real files, which lose no data in a power failure
 *     --controllers  add three dedicated controllers; the only fault is that most of them fail
 *     --classic      the members of the group use the classic protocol
 *     --deletions    a client deletes old records; in some seeds the links are slow, and stay so
 *     --members      replace a node repeatedly, or restore its metadata; no other faults
 *     --gray         the only fault is hung disks, a firewall, or a leader without followers
 *     --lasting      a fault lasts for minutes, and a second one begins; clients are judged meanwhile
 *     --repair       nodes die, return or fill up, and the controller moves their replicas
 *     --reassign     an operator's move drops replicas, and then the others lose power
 *     --ages         records and offsets expire, under wrong clocks, power cuts and moves
 *     --power-cuts   with the default flush.policy, all machines lose power often, also during a
 *                    failover; combines with --transactions, --moves and --reassign
 *     --restore      start machines from copies of their disks
 *     --tombstones   start a machine from a copy that has deleted keys of a compacted topic
 *     --recover      continue with the old metadata of one machine
 *     --backups      start the whole cluster from backups; a standby restores its tiered topic
 *     --mixed        run two of the scenarios --members to --recover, with random faults and
 *                    deletions
 *     --transactions producers of transactions, and a group that copies their records
 *     --queues       the workers of a queue group read those records, and others
 *     --moves        topics move between two disks of each machine; the target may be slow or fail
 *     --consumer-protocol  the members of the group send the heartbeats of KIP-848
 *     --full-disks   disks fill up, and get space again
 *     --conditional  producers compete with conditional appends, and two mirrors fill a topic
 *     --gateway      more clients publish and subscribe through the gateway of any node
 *     --racks        each machine is in a rack, and consumers read from the replica in theirs
 *     --zones        six machines in three racks; whole racks fail, also while a vote moves
 *     --tiered       tier the topics in every seed, and not only in half of them
 *     --validator    a validator delays and refuses batches, and is missing on some nodes
 *     --schemas      each node runs the schema registry, and an operator tries to clean up its topic
 *     --bandwidth    each connection between nodes carries 100 to 800 KB/s; combines with any
 *                    scenario
 *     --replay       run each seed twice, with different heap layouts; fail if the runs differ
 *     --replication FILE.so  run this plugin in place of replication_isr, with its default options
 *     -v             log every event to stderr
 *     --mutant N     (sim_mutants) enable a known bug, and stop at the first seed that fails only
 *                    with it
 *
 * The exit status is 1 if a seed fails or, with --mutant, if no seed finds the bug. Each seed runs
 * in a child process, because killed simulated processes do not free their memory.
 */
#include <inttypes.h>
#include <signal.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/wait.h>
#include <unistd.h>

#include "sim.h"
#include "test_host.h"

enum {
    BANDWIDTH_MIN = 100000, /* bytes per second; enough for a replica to overtake the producers */
    SLOW_LINK_MIN = 20000,  /* bytes per second */
    FAULTS_S = 15,          /* simulated time with faults */
    SETTLE_S = 60,          /* simulated time in which the cluster must recover */
    REAL_S_MAX = 120        /* real time after which a seed counts as hung */
};

static bool deletions, classic, transactions, tiered, backups, moves, heartbeats, full_disks;
int sim_mutant;             /* see mutants.py */
enum { EXIT_REPORTED = 3 }; /* the child has printed why its seed failed */

static bool validated, conditional, files, controllers, members, gray, racks, queues, bandwidth;
static bool reassign, gateway, power_cuts, ages;
static void (*scenario)(struct sim *sim); /* takes the place of the random faults; may be NULL */

void *sim_alloc(size_t size)
{
    void *memory = calloc(1, size + 1);
    if (memory == NULL) {
        abort();
    }
    return memory;
}

uint64_t sim_random(const struct sim *sim, uint64_t bound)
{
    return virtual_host_random(sim->vh) % bound;
}

bool sim_chance(const struct sim *sim, uint64_t odds)
{
    return sim_random(sim, odds) == 0;
}

void sim_note(const struct sim *sim, const char *format, ...)
{
    if (getenv("STREAMIT_TEST_LOG") != NULL) {
        va_list args;
        va_start(args, format);
        fprintf(stderr, "%11.6f ---- ", (double)virtual_host_now_us(sim->vh) / 1e6);
        vfprintf(stderr, format, args); /* NOLINT(clang-analyzer-valist.Uninitialized) */
        fputc('\n', stderr);
        va_end(args);
    }
}

void sim_fail(const struct sim *sim, const char *format, ...)
{
    va_list args;

    va_start(args, format);
    printf("seed %" PRIu64 " FAILED at %.6f s: ", sim->seed,
           (double)virtual_host_now_us(sim->vh) / 1e6);
    vprintf(format, args); /* NOLINT(clang-analyzer-valist.Uninitialized) */
    putchar('\n');
    va_end(args);
    fflush(stdout);
    _exit(EXIT_REPORTED);
}

/* Of four seeds, one has a single node, and one accepts the loss of records. */
static void choose_transactions(struct sim *sim)
{
    sim->transactions = sim->compacts = true;
    if (!sim->zones && !sim->repairs) {
        sim->node_count = sim->replication = sim->seed % 4 == 0 ? 1 : sim->node_count;
        sim->loses = sim->seed % 4 == 3 && sim->node_count > 1 && !power_cuts;
    }

    sim->tight = sim_chance(sim, 2);
    sim->cuts_refuse = sim_chance(sim, 4);
    sim->partition_count = 2;
    sim->flush_policy = sim->loses ? STI_FLUSH_ONROLL : sim->flush_policy;
    if (queues) {
        sim_queues_init(sim);
    }
}

static void sim_init(struct sim *sim, uint64_t seed)
{
    static const char *addresses[SIM_NODES_MAX];

    sim->seed = seed;
    sim->files = files;
    sim->conditional = conditional;
    sim->gateway = gateway;
    sim->racks = racks;
    sim->classic = classic;
    sim->heartbeats = heartbeats;
    sim->moves = moves;
    sim->full_disks = full_disks;
    sim->compacts = scenario == sim_faults_tombstones || sim_schemas;
    sim->validated = validated;
    sim->deletions = deletions || (scenario == sim_faults_mixed && seed % 2 == 1) ||
                     ((moves || heartbeats || full_disks) && seed % 3 == 2);
    sim->vh = virtual_host_new(seed);
    sim_machine_init(sim);
    sim->outside = virtual_node_new(sim->vh, &(struct sti_node){.node_id = 0}, "");
    sim->host = virtual_node_host(sim->outside, "outside");
    sim->dir = test_dir_new("sim");
    sim->controllers = controllers ? SIM_CONTROLLERS : 0;
    sim->node_count = controllers ? SIM_CONTROLLERS + 2 : SIM_CLUSTER ? 3 : 1;

    if (gray && seed % SIM_GRAY_KINDS == SIM_GRAY_FOLLOWERS) {
        sim->controllers = 1;
        sim->node_count++;
    }

    sim->cuts_refuse =
        gray ? seed % SIM_GRAY_KINDS == SIM_GRAY_FIREWALL || seed / SIM_GRAY_KINDS % 2 == 0
             : seed % 4 == 0;
    sim->replication = sim->node_count - sim->controllers;

    if (scenario == sim_faults_zones) {
        sim->zones = true;
        sim->node_count = SIM_NODES_MAX;
    }

    sim->partition_count =
        heartbeats ? SIM_PARTITIONS_MAX : 1 + (int32_t)sim_random(sim, SIM_PARTITIONS_MAX);
    sim->flush_policy = (int32_t)sim_random(sim, 3);
    sim->flush_policy = power_cuts ? STI_FLUSH_COMMIT : sim->flush_policy;
    sim->power_cuts = power_cuts;

    if (scenario == sim_faults_lasting) {
        sim_lasting_init(sim);
    }
    if (scenario == sim_faults_repair) {
        sim_repair_init(sim);
    }
    if (reassign) {
        sim->node_count = SIM_NODES_MAX;
    }
    if (ages) {
        sim->ages = true;
        sim->node_count = seed % 3 == 0 ? 1 : 4;
        sim->replication = seed % 3 == 0 ? 1 : 2;
    }
    if (backups && seed % 2 == 0) {
        sim->node_count = sim->replication = 1;
    }
    if (transactions) {
        choose_transactions(sim);
    }

    /* Half of the seeds with `commit` get it as the default. --reassign needs unsynced records. */
    bool may_use_default = sim->flush_policy == STI_FLUSH_COMMIT && !reassign;
    sim->defaults = power_cuts || ages || (may_use_default && seed / 4 % 2 == 0);

    virtual_host_jitter(sim->vh, (uint32_t)sim_random(sim, 300));
    virtual_host_sync_time(sim->vh, 1 + (uint32_t)sim_random(sim, 5000));
    (void)snprintf(sim->weather[0], sizeof sim->weather[0], "seed=%u", (unsigned)seed);
    (void)snprintf(sim->weather[1], sizeof sim->weather[1], "delay_max_us=%u",
                   (unsigned)sim_random(sim, sim_chance(sim, 4) ? 20000 : 1000));
    (void)snprintf(sim->weather[2], sizeof sim->weather[2], "lost_per_million=%u",
                   sim_chance(sim, 2) || sim_has_slow_move(sim) || sim->lasting
                       ? 0
                       : (unsigned)sim_random(sim, 1000));
    (void)snprintf(sim->weather[3], sizeof sim->weather[3], "detect_ms=%u",
                   200 + (unsigned)sim_random(sim, 3000));
    sim->bandwidth = bandwidth ? (uint64_t)BANDWIDTH_MIN << sim_random(sim, 4) : 0;
    sim_history_init(sim);

    /* Other choices go by the lowest bits of the seed. */
    sim->tiered = tiered || (!gray && !reassign && !sim->lasting &&
                             scenario != sim_faults_tombstones && !__builtin_parityll(seed));
    if (sim->tiered) {
        sim_tiers_init(sim);
        /* A recovered cluster that does not know that the topic is tiered needs `topic restore`. */
        sim->tiered_later = !transactions && !ages && scenario != sim_faults_recover &&
                            scenario != sim_faults_mixed && sim_chance(sim, 4);
    }

    for (int32_t i = 0; i < sim->node_count; i++) {
        sim_node_init(sim, &sim->nodes[i], i + 1);
        addresses[i] = sim->nodes[i].address;
    }
    sim->addresses = addresses;
}

/* Say what is not finished; with `tell`, log details. @return NULL if everything is */
static const char *sim_problem(const struct sim *sim, bool tell)
{
    const char *problem = sim->transactions            ? sim_transactions_problem(sim, tell)
                          : !sim_clients_done(sim)     ? "clients still wait"
                          : !sim_group_done(sim, tell) ? "the consumer group is not done"
                                                       : NULL;
    bool equal = sim_history_settled(sim, tell);

    problem = problem != NULL || !sim->gateway ? problem : sim_gateway_problem();
    problem = problem != NULL ? problem : sim_nodes_problem(sim);
    problem = problem != NULL || !sim->moves ? problem : sim_moves_problem(sim, tell);
    problem = problem != NULL || equal ? problem : "the replicas still differ";
    return problem != NULL || !sim->tiered ? problem : sim_tiers_problem(sim, tell);
}

/* After the last fault, the cluster must recover without help. */
static void sim_settle(struct sim *sim)
{
    for (int i = 0; i < SETTLE_S * 10;) {
        if (sim_problem(sim, false) == NULL) {
            return;
        }
        i += virtual_host_now_us(sim->vh) < sim->slow_until_us ? 0 : 1;
        virtual_host_run(sim->vh, 100000);
    }

    const char *problem = sim_problem(sim, true);
    if (getenv("STREAMIT_TEST_LOG") != NULL) {
        virtual_host_tell_waits(sim->vh);
    }

    sim_fail(sim, "%d s after the last fault %s", SETTLE_S,
             problem != NULL ? problem : "the cluster has only just recovered");
}

static void run_random_faults(struct sim *sim)
{
    if (sim_has_slow_move(sim)) {
        sim_moves_run_slow(sim);
    }

    sim_faults_start(sim);
    virtual_host_run(sim->vh, (uint64_t)FAULTS_S * 1000000u);
    sim_faults_heal(sim);
}

/* @return the number of committed transactions */
static int64_t run_transactions(struct sim *sim)
{
    sim_transactions_start(sim);
    if (sim->zones || sim->repairs) {
        scenario(sim);
    } else {
        run_random_faults(sim);
    }

    sim_transactions_finish(sim);
    sim_settle(sim);
    return sim_transactions_check(sim);
}

/* @return the number of records */
static int64_t run_records(struct sim *sim)
{
    sim_create_topic(sim);
    if (conditional) {
        sim_mirrors_start(sim);
    }
    if (gateway) {
        sim_gateway_start(sim);
    }
    if (deletions && sim_chance(sim, 3)) {
        sim_network_limit(sim, SLOW_LINK_MIN + sim_random(sim, 2 * SLOW_LINK_MIN));
    }

    sim_clients_start(sim);
    sim_group_start(sim);

    if (controllers) {
        sim_faults_controllers(sim);
    } else if (members) {
        sim_faults_members(sim);
    } else if (gray) {
        sim_gray_run(sim, (enum sim_gray)(sim->seed % SIM_GRAY_KINDS));
    } else if (scenario != NULL) {
        scenario(sim);
    } else {
        run_random_faults(sim);
    }

    virtual_host_run(sim->vh, 1000000);
    sim_clients_finish(sim);
    sim_group_finish(sim);
    if (gateway) {
        sim_gateway_finish();
    }
    sim_settle(sim);
    sim_clients_check(sim);

    sim_schemas_check(sim);
    if (gateway) {
        sim_gateway_check();
    }
    if (conditional) {
        sim_mirrors_check(sim);
    }

    int64_t records = 0;
    for (int32_t p = 0; p < sim->partition_count; p++) {
        records += sim_history_end(sim, p);
    }
    return records;
}

static const char *const reached_names[SIM_REACHED] = {[SIM_COMMITS] = "manifests",
                                                       "pages",
                                                       "trims",
                                                       "resets",
                                                       "reads",
                                                       "removals",
                                                       "adoptions",
                                                       [SIM_REDIRECTS] = "redirects",
                                                       "reads from followers",
                                                       [SIM_MOVES_STARTED] = "started",
                                                       "finished",
                                                       "delays",
                                                       "errors",
                                                       "crashes in a copy",
                                                       "crashes in a switch",
                                                       "reads across a switch",
                                                       [SIM_JOINS] = "joins",
                                                       "leaves",
                                                       "evictions",
                                                       "assignments",
                                                       "revocations",
                                                       [SIM_VALIDATOR_WAITS] = "waits",
                                                       "refusals",
                                                       "spared retries",
                                                       [SIM_FILLS] = "fills",
                                                       "failed writes",
                                                       "refusals",
                                                       "throttles",
                                                       [SIM_REPAIRS] = "repairs",
                                                       "reliefs",
                                                       "cancellations",
                                                       "changes of the controller",
                                                       [SIM_GATEWAY_CONNECTIONS] = "connections",
                                                       "acknowledged",
                                                       "failed",
                                                       "duplicates",
                                                       "delivered",
                                                       "full windows",
                                                       "starts during a poll",
                                                       "syncs",
                                                       [SIM_BLACKOUTS] = "of all machines",
                                                       "in a failover",
                                                       "in a move",
                                                       [SIM_DELIVERIES] = "deliveries",
                                                       "gaps",
                                                       "accepts",
                                                       "releases",
                                                       "rejects",
                                                       "renewals",
                                                       "returns",
                                                       "expired locks",
                                                       "locks of closed sessions",
                                                       "former holders",
                                                       "backoffs",
                                                       "full states",
                                                       "exhausted",
                                                       "dead letters",
                                                       "reported drops",
                                                       "reported deletions",
                                                       "loads",
                                                       "fenced writes",
                                                       "deliveries by deposed leaders",
                                                       "reused offsets",
                                                       "rejoins",
                                                       "refused resets",
                                                       "resets"};

static void reached_print(const struct sim *sim)
{
    const struct {
        const char *title;
        int first, end;
        bool shown;
    } parts[] = {{"tiered", SIM_COMMITS, SIM_REDIRECTS, sim->tiered},
                 {"racks", SIM_REDIRECTS, SIM_MOVES_STARTED, sim->racks},
                 {"moves", SIM_MOVES_STARTED, SIM_JOINS, sim->moves},
                 {"group", SIM_JOINS, SIM_VALIDATOR_WAITS, sim->heartbeats},
                 {"validator", SIM_VALIDATOR_WAITS, SIM_FILLS, sim->validated},
                 {"disks", SIM_FILLS, SIM_REPAIRS, sim->full_disks},
                 {"moves", SIM_REPAIRS, SIM_GATEWAY_CONNECTIONS, sim->repairs},
                 {"gateway", SIM_GATEWAY_CONNECTIONS, SIM_BLACKOUTS, sim->gateway},
                 {"power cuts", SIM_BLACKOUTS, SIM_DELIVERIES, sim->power_cuts},
                 {"queue", SIM_DELIVERIES, SIM_REACHED, sim->queues != NULL}};

    for (size_t k = 0; k < countof(parts); k++) {
        if (!parts[k].shown) {
            continue;
        }
        printf("; %s", parts[k].title);
        for (int i = parts[k].first; i < parts[k].end; i++) {
            printf("%c %u %s", i == parts[k].first ? ':' : ',', sim->reached[i], reached_names[i]);
        }
    }

    putchar('\n');
}

/* Simulate one seed. @return a hash of all events */
static uint64_t sim_run(uint64_t seed)
{
    struct sim *sim = sim_alloc(sizeof *sim);
    sim_init(sim, seed);
    for (int32_t i = 0; i < sim->node_count; i++) {
        sim_node_boot(&sim->nodes[i]);
    }
    if (sim->zones || sim->lasting || sim->repairs) {
        sim_zones_form(sim);
    }

    int64_t count = backups        ? sim_backups_run(sim)
                    : ages         ? sim_ages_run(sim)
                    : reassign     ? sim_reassign_run(sim)
                    : transactions ? run_transactions(sim)
                                   : run_records(sim);
    if (sim->tiered && !backups && !ages) {
        sim_tiers_check(sim);
    }
    printf("seed %" PRIu64 " ok: %016" PRIx64 ", %lld %s", seed, virtual_host_hash(sim->vh),
           (long long)count, transactions ? "commits" : "records");
    reached_print(sim);
    test_dir_remove(sim->dir);
    return virtual_host_hash(sim->vh);
}

/* Leave holes of many sizes in the heap, so that later allocations get other addresses. */
static void scatter_heap(void)
{
    static void *volatile blocks[512];

    for (size_t i = 0; i < countof(blocks); i++) {
        blocks[i] = sim_alloc(24 + i * 7);
    }

    for (size_t i = 0; i < countof(blocks); i += 3) {
        free(blocks[i]);
    }
}

/* Run one seed in a child process.
 * @param hash  receives the hash; must be in shared memory
 * @return false if the seed failed */
static bool run_apart(uint64_t seed, bool scattered, uint64_t *hash)
{
    int status;

    fflush(stdout);
    pid_t child = fork();
    if (child == 0) {
        (void)alarm(REAL_S_MAX);
        if (scattered) {
            scatter_heap();
        }
        *hash = sim_run(seed);
        fflush(stdout);
        _exit(0);
    }

    if (child < 0 || waitpid(child, &status, 0) != child) {
        perror("sim_cluster");
        return false;
    }

    if (WIFSIGNALED(status)) {
        printf("seed %" PRIu64 " FAILED: %s\n", seed,
               WTERMSIG(status) == SIGALRM ? "it hangs" : strsignal(WTERMSIG(status)));
    } else if (WEXITSTATUS(status) != 0 && WEXITSTATUS(status) != EXIT_REPORTED) {
        printf("seed %" PRIu64 " FAILED: a node has ended the process\n", seed);
    }

    return WIFEXITED(status) && WEXITSTATUS(status) == 0;
}

static int usage(void)
{
    fputs("usage: sim_cluster [--seed N | --seeds A-B] [--replication FILE.so] "
          "[--files] [--controllers] [--racks | --zones] [--replay] "
          "[--members | --restore | --recover | --tombstones | --mixed | --backups] [--deletions] "
          "[--gray | --lasting | --repair] [--conditional] [--validator] [--moves] [--full-disks] "
          "[--schemas] "
          "[--classic | --consumer-protocol] [--transactions | --queues] [--tiered] [--mutant N] "
          "[--reassign] [--ages] [--power-cuts] [--gateway] [--bandwidth] [-v]\n",
          stderr);
    return 2;
}

/* Apply an option that selects storage or faults. @return false if it is another option */
static bool set_mode(const char *option)
{
    if (strcmp(option, "--files") == 0) {
        files = true;
    } else if (SIM_CLUSTER && strcmp(option, "--mixed") == 0) {
        scenario = sim_faults_mixed;
    } else if (strcmp(option, "--members") == 0) {
        members = SIM_CLUSTER;
    } else if (strcmp(option, "--controllers") == 0) {
        controllers = SIM_CLUSTER;
    } else if (strcmp(option, "--deletions") == 0) {
        deletions = true;
    } else if (strcmp(option, "--bandwidth") == 0) {
        bandwidth = true;
    } else if (strcmp(option, "--conditional") == 0) {
        conditional = true;
    } else if (SIM_CLUSTER && strcmp(option, "--gateway") == 0) {
        gateway = true;
    } else if (strcmp(option, "--racks") == 0) {
        racks = true;
    } else if (strcmp(option, "--classic") == 0) {
        classic = true;
    } else if (strcmp(option, "--consumer-protocol") == 0) {
        heartbeats = true;
    } else if (strcmp(option, "--moves") == 0) {
        moves = true;
    } else if (strcmp(option, "--full-disks") == 0) {
        full_disks = true;
    } else if (strcmp(option, "--transactions") == 0) {
        transactions = true;
    } else if (strcmp(option, "--queues") == 0) {
        queues = transactions = true;
    } else if (strcmp(option, "--schemas") == 0) {
        sim_schemas = true;
    } else if (strcmp(option, "--validator") == 0) {
        validated = true;
    } else if (strcmp(option, "--tiered") == 0) {
        tiered = true;
    } else if (strcmp(option, "--backups") == 0) {
        backups = tiered = true;
    } else if (SIM_CLUSTER && strcmp(option, "--reassign") == 0) {
        reassign = true;
    } else if (SIM_CLUSTER && strcmp(option, "--ages") == 0) {
        ages = true;
    } else if (strcmp(option, "--power-cuts") == 0) {
        power_cuts = true;
    } else if (strcmp(option, "--gray") == 0) {
        gray = SIM_CLUSTER;
    } else if (SIM_CLUSTER && strcmp(option, "--restore") == 0) {
        scenario = sim_faults_restore;
    } else if (SIM_CLUSTER && strcmp(option, "--tombstones") == 0) {
        scenario = sim_faults_tombstones;
    } else if (SIM_CLUSTER && strcmp(option, "--recover") == 0) {
        scenario = sim_faults_recover;
    } else if (SIM_CLUSTER && strcmp(option, "--zones") == 0) {
        scenario = sim_faults_zones;
    } else if (SIM_CLUSTER && strcmp(option, "--lasting") == 0) {
        scenario = sim_faults_lasting;
    } else if (SIM_CLUSTER && strcmp(option, "--repair") == 0) {
        scenario = sim_faults_repair;
    } else {
        return false;
    }

    return true;
}

/* Return why the options cannot be combined, or NULL if they can. */
static const char *modes_conflict(void)
{
    if ((moves || full_disks) &&
        (files || controllers || members || gray || backups || scenario != NULL)) {
        return "--moves and --full-disks need simulated disks and the random faults";
    }
    if (power_cuts && (files || controllers || members || gray || backups || scenario != NULL)) {
        return "--power-cuts needs simulated disks, and the random faults or --reassign";
    }
    if (validated &&
        (conditional || backups || controllers || members || gray || scenario != NULL)) {
        return "--validator needs the random faults, and excludes --conditional";
    }
    if (conditional &&
        (transactions || backups || controllers || members || gray || scenario != NULL)) {
        return "--conditional needs the plain clients and the random faults";
    }

    if (sim_schemas && (transactions || backups || reassign || controllers || members || gray ||
                        scenario != NULL)) {
        return "--schemas needs the plain clients and the random faults";
    }
    if (queues && (validated || backups || controllers || members || gray || scenario != NULL)) {
        return "--queues needs the random faults, and excludes --validator";
    }
    if (scenario == sim_faults_zones && (racks || controllers || members || gray || backups)) {
        return "--zones excludes --racks and the other scenarios";
    }
    if (scenario == sim_faults_lasting &&
        (files || tiered || deletions || transactions || racks || controllers || members || gray)) {
        return "--lasting needs simulated disks and the plain clients, and excludes other "
               "scenarios";
    }
    if (scenario == sim_faults_repair &&
        (files || racks || controllers || members || gray || backups)) {
        return "--repair needs simulated disks, and excludes --racks and the other scenarios";
    }
    if (reassign && (files || tiered || transactions || validated || moves || controllers ||
                     members || gray || scenario != NULL)) {
        return "--reassign has its own client and faults, and needs simulated disks";
    }
    if (ages && (files || transactions || validated || moves || controllers || members || gray ||
                 backups || reassign || gateway || scenario != NULL)) {
        return "--ages has its own client and faults, and needs simulated disks";
    }
    if (gateway && (transactions || backups || reassign || scenario == sim_faults_lasting ||
                    scenario == sim_faults_repair)) {
        return "--gateway excludes --transactions, --queues, --backups, --reassign, --lasting and "
               "--repair";
    }
    if (heartbeats && (classic || transactions || backups)) {
        return "--consumer-protocol excludes --classic, --transactions and --backups";
    }

    return NULL;
}

int main(int argc, char **argv)
{
    uint64_t first = 1, last = 1, failed = 0;
    bool verbose = false, replay = false;
    for (int i = 1; i < argc; i++) {
        const char *value = i + 1 < argc ? argv[i + 1] : "";
        char *end = NULL;

        if (strcmp(argv[i], "-v") == 0) {
            verbose = true;
            continue;
        }

        if (set_mode(argv[i])) {
            continue;
        }

        if (strcmp(argv[i], "--replay") == 0) {
            replay = true;
            continue;
        }

        if (strcmp(argv[i], "--replication") == 0 && i + 1 < argc) {
            sim_replication_load(argv[++i]);
            continue;
        }

        if (strcmp(argv[i], "--mutant") == 0) {
            sim_mutant = (int)strtol(value, &end, 10);
        } else if (strcmp(argv[i], "--seed") == 0) {
            first = last = strtoull(value, &end, 10);
        } else if (strcmp(argv[i], "--seeds") == 0) {
            first = strtoull(value, &end, 10);
            last = *end == '-' ? strtoull(end + 1, &end, 10) : first;
        }

        if (end == NULL || end == value || *end != '\0') {
            return usage();
        }
        i++;
    }

    if (modes_conflict() != NULL) {
        fprintf(stderr, "sim_cluster: %s\n", modes_conflict());
        return usage();
    }

    (void)setvbuf(stdout, NULL, _IOLBF, 0);
    if (verbose) {
        (void)setenv("STREAMIT_TEST_LOG", "1", 1);
    }

    uint64_t *hashes =
        mmap(NULL, 2 * sizeof *hashes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    if (hashes == MAP_FAILED) {
        perror("sim_cluster");
        return 2;
    }

    for (uint64_t seed = first; seed <= last && (sim_mutant == 0 || failed == 0); seed++) {
        bool ok = run_apart(seed, false, &hashes[0]);
        if (ok && replay) {
            ok = run_apart(seed, true, &hashes[1]) && hashes[0] == hashes[1];
            printf("seed %" PRIu64 "%s\n", seed, ok ? " does the same again" : " FAILED to replay");
        }

        if (!ok && sim_mutant != 0) {
            int mutant = sim_mutant;
            sim_mutant = 0;
            ok = !run_apart(seed, false, &hashes[0]); /* a seed that fails anyway proves nothing */
            sim_mutant = mutant;
        }
        failed += ok ? 0 : 1;
    }

    printf("%" PRIu64 " of %" PRIu64 " seeds failed\n", failed, last - first + 1);
    return (failed == 0) == (sim_mutant == 0) ? 0 : 1;
}
