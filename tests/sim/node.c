/* node.c -- the processes of the simulated machines. The broker and its plugins are created and
 * started as in the kernel, but on the virtual host.
 *
 * A killed process does not free its memory. The next process of the machine inherits the disk, the
 * data folder, the address and the IDs that a data folder stores.
 */
#include <dirent.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "broker/broker_plugin.h"
#include "broker/catalog/catalog.h"
#include "broker/common/broker.h"
#include "broker/groups/groups.h"
#include "broker/options.h"
#include "kernel/config/option.h"
#include "sim.h"
#include "test_host.h"

extern const struct sti_plugin sti_plugin_peer_sim, sti_plugin_storage_mmap,
    sti_plugin_coordinator_sticky, sti_plugin_metadata_local, sti_plugin_replication_none;
#if SIM_CLUSTER
extern const struct sti_plugin sti_plugin_metadata_raft, sti_plugin_replication_isr;
#endif

enum { PART_COUNT = 6, SETS_MAX = 19, LATE_EPOCH = 32760 /* a producer soon needs a new ID */ };

struct part {
    const struct sti_plugin *plugin;
    const char *instance;
    const char *sets[SETS_MAX]; /* "key=value" */
};

/* The plugins of a process. They start on the process's own host. */
struct boot {
    struct sti_task task;
    int first; /* index of the first plugin: 1 if the simulated disk provides storage, else 0 */
    struct sim_node *node;
    struct virtual_node *process;
    char address[SIM_ADDRESS_MAX + 16];
    struct part parts[PART_COUNT];
    void *selves[PART_COUNT];
    struct sti_timer stopped_timer; /* runs on sim->outside */
    void (*stopped)(struct sim_node *node);
};

const struct sti_broker *sim_broker;

/* Fill in a plugin's configuration from its options, as the kernel does. */
static const void *conf_of(const struct sim *sim, const struct part *part)
{
    static apr_pool_t *pool;
    struct sti_err err;
    const struct sti_plugin *plugin = part->plugin;
    if (plugin->options == NULL) {
        return NULL;
    }
    if (pool == NULL &&
        (apr_initialize() != APR_SUCCESS || apr_pool_create(&pool, NULL) != APR_SUCCESS)) {
        abort();
    }

    void *conf = sim_alloc(plugin->conf_size);
    int rc = kernel_option_defaults(pool, plugin->options, part->instance, conf, &err);
    for (const char *const *set = part->sets; rc == STI_OK && *set != NULL; set++) {
        const char *value = strchr(*set, '=') + 1;
        const struct sti_option *const *opt = plugin->options;
        while (*opt != NULL && (strlen((*opt)->key) != (size_t)(value - 1 - *set) ||
                                strncmp((*opt)->key, *set, strlen((*opt)->key)) != 0)) {
            opt++;
        }

        rc = *opt == NULL ? sti_err_set(&err, STI_E_CONFIG, "no option %s", *set)
                          : kernel_option_store_text(pool, *opt, part->instance, value, conf, &err);
    }

    if (rc != STI_OK) {
        sim_fail(sim, "options of %s: %s", part->instance, err.msg);
    }
    if (plugin == &sti_broker_plugin && sim->tight) {
        ((struct broker_conf *)conf)->transactions.first_epoch = LATE_EPOCH;
    }

    return conf;
}

static void provide(struct boot *boot, int i)
{
    const struct sti_iface *const *iface = boot->parts[i].plugin->provides;

    if (i == 0) {
        sim_disk_files(boot->node->disk, boot->process, boot->selves[0]);
        return;
    }

    for (; iface != NULL && *iface != NULL; iface++) {
        virtual_node_provide(boot->process, boot->parts[i].instance, *iface, boot->selves[i]);
    }
}

static void boot_run(struct sti_task *task)
{
    struct boot *boot = (struct boot *)(void *)task;
    struct sim_node *node = boot->node;
    struct sti_err err;
    sti_err_clear(&err);
    for (int i = boot->first; i < PART_COUNT; i++) {
        provide(boot, i); /* other plugins can find it before it is created */
    }
    for (int i = boot->first; i < PART_COUNT; i++) {
        const struct part *part = &boot->parts[i];
        const struct sti_host *host = virtual_node_host(boot->process, part->instance);
        if (part->plugin->life->create(host, conf_of(node->sim, part), &boot->selves[i], &err) !=
            STI_OK) {
            sim_fail(node->sim, "node %d: create %s: %s", (int)node->id, part->instance, err.msg);
        }
        provide(boot, i);
    }
    node->peer = boot->selves[1];
    for (int i = boot->first; i < PART_COUNT; i++) {
        if (boot->parts[i].plugin->life->start(boot->selves[i], &err) != STI_OK) {
            sim_fail(node->sim, "node %d: start %s: %s", (int)node->id, boot->parts[i].instance,
                     err.msg);
        }
    }

    bool is_first = node->sim->network == NULL;
    node->sim->network = boot->selves[1]; /* it has joined the network only with its start */
    if (is_first && node->sim->bandwidth != 0) {
        sim_network_limit(node->sim, 0);
    }

    if (node->sim->racks) {
        sim_racks_started(node->sim, boot->process, boot->selves[PART_COUNT - 1]);
    }
    if (node->sim->tiered) {
        sim_tiers_started(node, boot->selves[PART_COUNT - 1]);
    }
    sim_schemas_started(node);
    virtual_node_state(boot->process, STI_NODE_READY);
    node->broker = boot->selves[PART_COUNT - 1];
    node->last_end = STI_END_UNCLEAN; /* until a clean stop; see enum sti_last_end */
    sim_note(node->sim, "node %d serves", (int)node->id);
}

/* Add the broker's options for racks, for tiering and for --transactions. */
static void set_for_scenario(struct sim_node *node, struct part *broker)
{
    const struct sim *sim = node->sim;
    static const char *const policies[] = {"flush_policy=onroll", "flush_policy=interval",
                                           "flush_policy=commit"};
    const char **set = broker->sets;

    while (*set != NULL) {
        set++;
    }

    if (sim->racks) {
        *set++ = sim_rack_option(node);
    } else if (sim->zones) {
        *set++ = sim_zone_option(node);
    }

    if (sim->repairs) {
        *set++ = sim_repair_option();
    }
    if (sim->tiered) {
        *set++ = sim->delete_delay;
        *set++ = "remote_cache_bytes=1m";
        *set++ = sim->seed % 3 == 0 ? "remote_uploads_max=1" : "remote_uploads_max=4";
    }

    for (int i = 0; sim->ages && sim_ages_options[i] != NULL; i++) {
        *set++ = sim_ages_options[i];
    }
    if ((sim->tiered && !sim->ages) || sim->transactions) {
        *set++ = "retention_clock_settle_ms=1000";
    }

    /* The topics of the plain clients have a setting of their own. */
    bool keeps_offsets = sim->queues != NULL && sim->loses && !sim->loses_offsets;
    if (!sim->defaults && !keeps_offsets) {
        *set++ = policies[sim->transactions ? sim->flush_policy : STI_FLUSH_ONROLL];
    }
    if (!sim->transactions) {
        return;
    }

    *set++ = "compaction_memory_bytes=64k";
    *set++ = "retention_check_interval_ms=1000";
    *set++ = "leader_rebalance_interval_ms=2000"; /* deposes leaders that are running */
    *set = sim->tight ? "transactions_aborted_cached_max=4" : NULL;
}

void sim_node_boot(struct sim_node *node)
{
    struct sim *sim = node->sim;
    int32_t voters = sim->controllers > 0 ? sim->controllers : sim->node_count;

    if (sim->zones && sim->seed % 2 == 1) {
        voters = sim->replication; /* node.cluster has no node of the last rack */
    }

    bool standalone = sim->node_count == 1;
    const struct sti_node facts = {.node_id = node->id,
                                   .version = "0.1.0",
                                   .data_dir = node->data_dir,
                                   .disk_id = node->disk_id,
                                   .last_end = node->last_end,
                                   .cluster = standalone ? NULL : sim->addresses,
                                   .cluster_count = standalone ? 0 : (uint32_t)voters};
    struct boot *boot = sim_alloc(sizeof *boot);
    node->boot = boot;
    node->process = boot->process = virtual_node_new(sim->vh, &facts, node->cluster_id);
    virtual_node_clock_jump(node->process, node->clock_us);
    virtual_node_state(node->process, STI_NODE_STARTING);
    boot->first = sim->files ? 0 : 1;

    if (!sim->files) {
        sim_disk_attach(node->disk, node->process);
    }

    boot->task.run = boot_run;
    boot->node = node;
    (void)snprintf(boot->address, sizeof boot->address, "address=%s", node->address);
    boot->parts[0] = (struct part){&sti_plugin_storage_mmap,
                                   "storage",
                                   {node->id % 2 == 1 ? "journal_bytes_max=16384" : NULL}};

    /* With a third of the seeds, replication has several live channels, and node 3 refuses some. */
    const char *threads = "threads=1";

    if (sim->seed % 3 == 1) {
        threads = node->id == 3 ? "threads=2" : "threads=4";
    }

    boot->parts[1] =
        (struct part){&sti_plugin_peer_sim,
                      "peer",
                      {boot->address, threads, sim->weather[0], sim->weather[1], sim->weather[2],
                       sim->weather[3], sim->cuts_refuse ? "cuts_refuse=true" : NULL, NULL}};
    boot->parts[2] = (struct part){&sti_plugin_metadata_local, "metadata", {NULL}};
    boot->parts[3] = (struct part){&sti_plugin_replication_none, "replication", {NULL}};
#if SIM_CLUSTER
    if (!standalone) {
        boot->parts[2].plugin = &sti_plugin_metadata_raft;
        boot->parts[3].plugin =
            sim_replication != NULL ? sim_replication : &sti_plugin_replication_isr;
    }
#endif
    boot->parts[4] = (struct part){&sti_plugin_coordinator_sticky, "assignment", {NULL}};
    boot->parts[5] = (struct part){
        &sti_broker_plugin,
        "broker",
        {"storage=storage",
         sim->lasting ? "replica_compare_interval_ms=20s" : "replica_compare_interval_ms=1000",
         "offsets_partitions=2",
         sim->compacts ? "compaction_interval_ms=100" : "compaction_interval_ms=15000",
         "opening_parallel=3", /* the default depends on the number of cores */
         node->id <= sim->controllers ? "controller_only=true" : NULL, NULL}};
    set_for_scenario(node, &boot->parts[5]);

    if (sim->lasting) {
        sim_clients_attach(node);
    }
    if (sim->tiered) {
        sim_store_attach(sim, node->process);
    }

    sim_broker = (const struct sti_broker *)(const void *)sti_broker_plugin.provides[0];
    if (sim->validated) {
        sim_validator_attach(node);
    }

    sim_note(sim, "node %d starts", (int)node->id);
    const struct sti_host *host = virtual_node_host(node->process, "main");
    host->post(host->ctx, &boot->task);
}

/* Close the files of an ended process, which releases their locks. */
static void close_files(const struct sim_node *node)
{
    DIR *dir = opendir("/proc/self/fd");
    if (dir == NULL) {
        abort();
    }

    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        char path[512];
        ssize_t len = readlinkat(dirfd(dir), entry->d_name, path, sizeof path - 1);
        size_t wanted = strlen(node->data_dir);
        if (len > (ssize_t)wanted && strncmp(path, node->data_dir, wanted) == 0 &&
            path[wanted] == '/') {
            (void)close((int)strtol(entry->d_name, NULL, 10));
        }
    }

    (void)closedir(dir);
}

static const struct sti_peer_sim *network_of(void)
{
    return (const struct sti_peer_sim *)(const void *)sti_plugin_peer_sim.provides[1];
}

void sim_network_cut(struct sim *sim, const struct sim_node *from, const struct sim_node *to,
                     bool cut)
{
    struct sti_err err;

    sim_note(sim, "the way from node %d to node %d is %s", (int)from->id, (int)to->id,
             cut ? "cut" : "open again");

    if (!cut) {
        network_of()->heal(sim->network, from->address, to->address, false);
    } else if (network_of()->cut(sim->network, from->address, to->address, false, &err) != STI_OK) {
        abort();
    }
}

void sim_network_limit(struct sim *sim, uint64_t bytes_per_second)
{
    if (bytes_per_second == 0) {
        bytes_per_second = sim->bandwidth;
    }

    sim_note(sim, "each connection carries %llu bytes per second",
             (unsigned long long)bytes_per_second);
    network_of()->limit_rate(sim->network, bytes_per_second);
}

/* The members of a set of replicas, as bits of node ids. */
static uint32_t nodes_of(const struct catalog_partition *p, uint32_t set)
{
    uint32_t nodes = 0;
    for (uint32_t i = 0; i < p->replica_count; i++) {
        nodes |= (set >> i & 1u) << p->replicas[i];
    }
    return nodes;
}

/* What the metadata of one node says about the partitions of one topic. */
struct replicas {
    bool exists, covered, all_in_sync;
    uint32_t isr_counts[SIM_PARTITIONS_MAX];
    int32_t leader_epochs[SIM_PARTITIONS_MAX], loss_epochs[SIM_PARTITIONS_MAX];
};

static struct replicas replicas_of(const struct sim_node *node, const char *name, uint32_t nodes)
{
    struct replicas found = {.covered = true, .all_in_sync = true};
    const struct broker *broker = node->broker;
    const struct catalog_image *image = broker == NULL ? NULL : catalog_get(broker->catalog);
    const struct catalog_topic *topic = image == NULL ? NULL : catalog_find(image, name);
    found.exists = topic != NULL;
    for (int32_t i = 0; found.exists && i < topic->partition_count; i++) {
        const struct catalog_partition *p = &topic->partitions[i];
        uint32_t isr_count = (uint32_t)__builtin_popcount(p->isr);

        if (i < SIM_PARTITIONS_MAX) {
            found.isr_counts[i] = isr_count;
            found.leader_epochs[i] = p->leader_epoch;
            found.loss_epochs[i] = p->loss_epoch;
        }

        found.covered = found.covered && (nodes_of(p, p->isr | p->eligible) & nodes) != 0;
        found.all_in_sync = found.all_in_sync && isr_count == p->replica_count;
    }

    if (image != NULL) {
        catalog_unref(image);
    }
    return found;
}

/* Like replicas_of for SIM_TOPIC, but `covered` and `all_in_sync` include the other topics. */
static struct replicas replicas_of_all(const struct sim_node *node, uint32_t nodes)
{
    static const char *const others[] = {BROKER_OFFSETS_TOPIC, CATALOG_TRANSACTIONS_TOPIC,
                                         SIM_COPIES,           SIM_LATEST,
                                         SIM_RECENT,           SIM_SCHEMAS,
                                         SIM_EVENTS,           SIM_ALERTS};
    struct replicas all = replicas_of(node, SIM_TOPIC, nodes);

    for (size_t i = 0; i < countof(others); i++) {
        struct replicas other = replicas_of(node, others[i], nodes);
        all.covered = all.covered && other.covered;
        all.all_in_sync = all.all_in_sync && other.all_in_sync;
    }
    return all;
}

bool sim_node_covered(const struct sim_node *node, uint32_t nodes)
{
    struct replicas all = replicas_of_all(node, nodes);
    return node->broker == NULL || (all.exists && all.covered);
}

bool sim_node_all_in_sync(const struct sim_node *node)
{
    struct replicas all = replicas_of_all(node, 0);
    return all.exists && all.all_in_sync;
}

uint32_t sim_node_isr(const struct sim_node *node, int32_t partition)
{
    return replicas_of(node, SIM_TOPIC, 0).isr_counts[partition];
}

int32_t sim_node_leader_epoch(const struct sim_node *node, int32_t partition)
{
    return sim_node_topic_epoch(node, SIM_TOPIC, partition);
}

int32_t sim_node_topic_epoch(const struct sim_node *node, const char *topic, int32_t partition)
{
    return replicas_of(node, topic, 0).leader_epochs[partition];
}

int32_t sim_node_loss_epoch(const struct sim_node *node, const char *topic, int32_t partition)
{
    struct replicas found = replicas_of(node, topic, 0);
    return found.exists ? found.loss_epochs[partition] : -1;
}

bool sim_node_wants_storage(const struct sim_node *node, const char *topic, const char *instance)
{
    const struct broker *broker = node->broker;
    if (broker == NULL) {
        return false;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *found = catalog_find(image, topic);
    const char *wanted = found == NULL ? NULL : catalog_setting(found, "storage", NULL);
    bool wants = strcmp(wanted != NULL ? wanted : "storage", instance) == 0;
    catalog_unref(image);
    return wants;
}

bool sim_node_is_replica(const struct sim_node *node, const char *topic, int32_t partition)
{
    const struct broker *broker = node->broker;
    if (!(node->sim->zones || node->sim->repairs || node->sim->ages) || broker == NULL) {
        return node->id > node->sim->controllers;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *found = catalog_find(image, topic);
    bool is_replica =
        found != NULL && catalog_replica_index(&found->partitions[partition], node->id) >= 0;
    catalog_unref(image);
    return is_replica;
}

const struct sim_node *sim_last_replica(const struct sim *sim, const char *topic, int32_t partition)
{
    const struct sim_node *node = &sim->nodes[sim->node_count - 1];

    while (node > sim->nodes && !sim_node_is_replica(node, topic, partition)) {
        node--;
    }
    return node;
}

static void count_voter(void *arg, const struct sti_metadata_member *member)
{
    *(uint32_t *)arg += member->voter ? 1 : 0;
}

uint32_t sim_node_voters(const struct sim_node *node)
{
    const struct broker *broker = node->broker;
    uint32_t count = 0;

    if (broker != NULL) {
        (void)sti_metadata_of(&broker->metadata)
            ->members(broker->metadata.self, count_voter, &count);
    }
    return count;
}

/* True if a power cut of all machines would count as a loss for a topic that syncs its records. */
static bool has_unsynced(const struct broker *broker)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct catalog_cursor at = {0};
    uint32_t marked = 0;

    for (const struct catalog_topic *topic; (topic = catalog_next(image, &at)) != NULL;) {
        bool syncs =
            broker->clustered && catalog_replicas_sync(topic, catalog_default_syncs(image));
        for (int32_t i = 0; syncs && i < topic->partition_count; i++) {
            marked |= catalog_next_to_sync(&topic->partitions[i]);
        }
    }

    catalog_unref(image);
    return marked != 0;
}

const char *sim_nodes_problem(const struct sim *sim)
{
    uint32_t voters =
        sim->controllers > 0 ? (uint32_t)sim->controllers : (uint32_t)sim->replication;
    bool all_vote = sim->node_count == 1;
    for (int32_t i = 0; i < sim->node_count; i++) {
        const struct sim_node *node = &sim->nodes[i];
        if (node->broker == NULL || node->stopping) {
            return "a node does not serve";
        }
        if (!sim_node_all_in_sync(node)) {
            return "a replica is not in sync";
        }
        if (has_unsynced(node->broker)) {
            return "a replica has not reported that it is synced";
        }
        if (sim_disk_is_corrupt(node->disk)) {
            return "a log is not refetched";
        }

        /* Only the leader's count is current. */
        all_vote = all_vote || sim_node_voters(node) >= voters;
    }

    return all_vote ? NULL : "a voter is missing";
}

/* Update the state of a machine after its process has ended. */
static void process_ended(struct sim_node *node, int32_t last_end)
{
    if (node->peer != NULL) {
        network_of()->die(node->peer);
    }

    virtual_node_kill(node->process);
    (void)snprintf(node->cluster_id, sizeof node->cluster_id, "%s",
                   virtual_node_cluster_id(node->process));
    close_files(node);
    sim_disk_crash(node->disk, last_end == STI_END_POWER_LOST);

    /* Otherwise keep the value, which a failed start has not changed. */
    if (last_end != STI_END_UNCLEAN) {
        node->last_end = last_end;
    }

    node->process = NULL;
    node->broker = node->peer = NULL;
    node->paused = node->stopping = false;
}

void sim_node_kill(struct sim_node *node, bool power)
{
    if (power && !node->sim->defaults) {
        sim_group_doubt(node->sim);
    }
    sim_note(node->sim, "node %d %s", (int)node->id, power ? "loses power" : "is killed");
    process_ended(node, power ? STI_END_POWER_LOST : STI_END_UNCLEAN);
}

void sim_node_cut_power(struct sim_node *node)
{
    if (node->process != NULL) {
        sim_node_kill(node, /* power */ true);
    } else if (node->last_end != STI_END_ORDERLY) {
        sim_note(node->sim, "node %d loses power while it is down", (int)node->id);
        sim_disk_crash(node->disk, /* power */ true);
        node->last_end = STI_END_POWER_LOST;
    }
}

/* ---- clean stop ----------------------------------------------------------------------------- */

enum { DRAIN_MS = 10000 };

static void on_stopped(struct sti_task *task)
{
    struct boot *boot =
        (struct boot *)(void *)((char *)task - offsetof(struct boot, stopped_timer.task));
    struct sim_node *node = boot->node;

    /* Otherwise the process was killed just before. */
    if (node->boot == boot && node->process != NULL) {
        sim_note(node->sim, "node %d has stopped", (int)node->id);
        node->peer = NULL;
        process_ended(node, STI_END_ORDERLY);
        boot->stopped(node);
    }
}

static void stop_run(struct sti_task *task)
{
    struct boot *boot = (struct boot *)(void *)task;
    const struct sim_node *node = boot->node;
    const struct sti_host *outside = node->sim->host;
    struct sti_err err;

    virtual_node_state(boot->process, STI_NODE_DRAINING);
    for (int i = PART_COUNT; i-- > boot->first;) {
        const struct sti_lifecycle *life = boot->parts[i].plugin->life;
        if (life->drain != NULL && life->drain(boot->selves[i], DRAIN_MS, &err) != STI_OK) {
            sim_note(node->sim, "drain %s: %s", boot->parts[i].instance, err.msg);
        }
    }

    if (node->sim->queues != NULL) {
        sim_queues_disconnect(node);
    }
    if (node->sim->gateway) {
        sim_gateway_disconnect(node);
    }
    sim_schemas_stop(node);

    for (int i = PART_COUNT; i-- > boot->first;) {
        if (boot->parts[i].plugin->life->stop(boot->selves[i], DRAIN_MS, &err) != STI_OK) {
            sim_fail(node->sim, "node %d: stop %s: %s", (int)node->id, boot->parts[i].instance,
                     err.msg);
        }
    }

    outside->timer_arm(outside->ctx, &boot->stopped_timer, sti_now_us(outside));
}

void sim_node_stop(struct sim_node *node, void (*stopped)(struct sim_node *node))
{
    struct boot *boot = node->boot;
    const struct sti_host *host = virtual_node_host(node->process, "main");

    if (node->stopping) {
        sim_fail(node->sim, "the simulation stops node %d twice", (int)node->id);
    }

    sim_note(node->sim, "node %d stops", (int)node->id);
    node->stopping = true;
    boot->stopped = stopped;
    boot->stopped_timer.task.run = on_stopped;
    boot->task.run = stop_run;
    host->post(host->ctx, &boot->task);
}

/* ---- disks --------------------------------------------------------------------------------- */

static void new_disk(struct sim_node *node)
{
    struct sim *sim = node->sim;

    node->disk = sim_disk_new(sim);
    node->cluster_id[0] = '\0';
    node->last_end = STI_END_UNCLEAN;

    for (int i = 0; i < 32; i++) {
        node->disk_id[i] = "0123456789abcdef"[sim_random(sim, 16)];
    }

    if (asprintf(&node->data_dir, "%s/node%d-%.8s", sim->dir, (int)node->id, node->disk_id) < 0 ||
        mkdir(node->data_dir, 0700) != 0) {
        abort();
    }
}

void sim_node_replace_disk(struct sim_node *node)
{
    sim_note(node->sim, "node %d gets a new disk", (int)node->id);
    new_disk(node);
}

void sim_node_init(struct sim *sim, struct sim_node *node, int32_t id)
{
    node->sim = sim;
    node->id = id;
    (void)snprintf(node->address, sizeof node->address, "node%d:8081", (int)id);
    new_disk(node);

    if (sim->node_count == 1) {
        (void)snprintf(node->cluster_id, sizeof node->cluster_id, "%032d", 1);
    }
}
