/* cluster.c -- runs a simulated Raft cluster, and checks that its nodes agree. */
#include "cluster.h"

#include <dirent.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/peer.h"
#include "streamit/peer_sim.h"
#include "test_host.h"

extern const struct sti_plugin sti_plugin_metadata_raft, sti_plugin_peer_sim;

#define NETWORK ((const struct sti_peer_sim *)(const void *)sti_plugin_peer_sim.provides[1])

enum { STEP_MS = 10 };

static const struct sti_metadata *metadata(void)
{
    return (const struct sti_metadata *)(const void *)sti_plugin_metadata_raft.provides[0];
}

void cluster_fail(struct cluster *cluster, const char *fmt, ...)
{
    va_list args;

    va_start(args, fmt);
    fprintf(stderr, "seed %" PRIu64 ", %.3f s: ", cluster->seed,
            (double)virtual_host_now_us(cluster->vh) / 1e6);
    vfprintf(stderr, fmt, args);
    fputc('\n', stderr);
    va_end(args);
    abort();
}

uint64_t cluster_random(struct cluster *cluster, uint64_t below)
{
    return virtual_host_random(cluster->vh) % below;
}

/* ---- the state machine ----------------------------------------------------------------------- */

static uint64_t mix(uint64_t history, uint64_t value)
{
    history = (history ^ value) * UINT64_C(0x9e3779b97f4a7c15);
    return history ^ history >> 29;
}

static int verdict_of(uint32_t command)
{
    return command % 5 == 0 ? STI_E_ALREADY_EXISTS : STI_OK;
}

static int on_apply(void *ctx, uint64_t index, const void *data, size_t len, int *verdict,
                    struct sti_err *err)
{
    struct node *node = ctx;
    struct cluster *cluster = node->cluster;
    uint32_t command;

    memcpy(&command, data, sizeof command);
    if (index != node->machine.index + 1 || index >= COMMANDS_MAX) {
        cluster_fail(cluster, "node %d applies index %" PRIu64 " after %" PRIu64, (int)node->id,
                     index, node->machine.index);
    }

    node->machine.index = index;
    node->machine.history = mix(node->machine.history, mix(index, mix(command, len)));

    if (index > cluster->index_max) {
        if (cluster->commands[command].index != 0) {
            cluster_fail(cluster, "command %u is applied twice", command);
        }
        if (cluster->commands[command].outcome == REFUSED) {
            cluster_fail(cluster, "command %u is applied after it was refused", command);
        }

        cluster->index_max = index;
        cluster->applied[index].command = command;
        cluster->applied[index].history = node->machine.history;
        cluster->commands[command].index = index;
    }

    if (cluster->applied[index].history != node->machine.history) {
        cluster_fail(cluster, "node %d applies command %u at index %" PRIu64 ", others %u",
                     (int)node->id, command, index, cluster->applied[index].command);
    }

    *verdict = verdict_of(command) == STI_OK
                   ? STI_OK
                   : sti_err_set(err, verdict_of(command), "verdict of %u", command);
    return STI_OK;
}

static int on_snapshot(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    const struct node *node = ctx;
    int rc = sink->write(sink->ctx, "state", 5, err);
    return rc != STI_OK ? rc : sink->write(sink->ctx, &node->machine, sizeof node->machine, err);
}

static int on_restore(void *ctx, uint64_t index, const void *data, size_t len, struct sti_err *err)
{
    struct node *node = ctx;
    (void)err;

    if (len != 5 + sizeof node->machine || memcmp(data, "state", 5) != 0) {
        cluster_fail(node->cluster, "node %d gets a malformed snapshot", (int)node->id);
    }

    memcpy(&node->machine, (const uint8_t *)data + 5, sizeof node->machine);
    if (node->machine.index != index ||
        node->machine.history != node->cluster->applied[index].history) {
        cluster_fail(node->cluster, "node %d gets a snapshot of another history", (int)node->id);
    }
    return STI_OK;
}

static void on_leadership(void *ctx, bool leader, uint64_t term)
{
    struct node *node = ctx;
    struct cluster *cluster = node->cluster;
    for (unsigned i = 0; leader && i < cluster->count; i++) {
        if (cluster->nodes[i].leads == term) {
            cluster_fail(cluster, "nodes %d and %u lead in term %" PRIu64, (int)node->id, i + 1,
                         term);
        }
    }

    if (leader == (node->leads != 0)) {
        cluster_fail(cluster, "node %d is told twice whether it leads", (int)node->id);
    }
    node->leads = leader ? term : 0;
}

static bool on_describe_node(void *ctx, int32_t node_id, struct sti_metadata_node *out)
{
    const struct node *node = ctx;
    *out = node->cluster->nodes[node_id - 1].description;
    return true;
}

static const struct sti_metadata_fsm machine_fsm = {.struct_size = sizeof machine_fsm,
                                                    .apply = on_apply,
                                                    .snapshot = on_snapshot,
                                                    .restore = on_restore,
                                                    .leadership = on_leadership,
                                                    .describe_node = on_describe_node};

/* ---- processes ------------------------------------------------------------------------------- */

/* Fill the struct of a plugin's options, all of them numbers or texts. */
static void *conf_of(const struct sti_plugin *plugin, const char *const *sets)
{
    uint8_t *conf = calloc(1, plugin->conf_size);
    if (conf == NULL) {
        abort();
    }

    for (const struct sti_option *const *opt = plugin->options; *opt != NULL; opt++) {
        const char *text = (*opt)->def;
        size_t len = strlen((*opt)->key);

        for (const char *const *set = sets; set != NULL && *set != NULL; set++) {
            if (strncmp(*set, (*opt)->key, len) == 0 && (*set)[len] == '=') {
                text = *set + len + 1;
            }
        }

        if ((*opt)->type == STI_OPT_INT) {
            char *end;
            int64_t value = strtoll(text, &end, 10) * (*end == 'M' ? 1 << 20 : 1);
            memcpy(conf + (*opt)->offset, &value, sizeof value);
        } else if ((*opt)->type == STI_OPT_BOOL) {
            conf[(*opt)->offset] = strcmp(text, "true") == 0;
        } else {
            memcpy(conf + (*opt)->offset, &text, sizeof text);
        }
    }

    return conf;
}

static void *instance_start(struct node *node, const struct sti_plugin *plugin, const char *name,
                            const char *const *sets)
{
    const struct sti_host *host = virtual_node_host(node->process, name);
    struct sti_err err;
    void *self;

    if (plugin->life->create(host, conf_of(plugin, sets), &self, &err) != STI_OK ||
        plugin->life->start(self, &err) != STI_OK) {
        cluster_fail(node->cluster, "node %d does not start %s: %s", (int)node->id, name, err.msg);
    }

    virtual_node_provide(node->process, name, plugin->provides[0], self);
    return self;
}

void node_start(struct node *node)
{
    struct cluster *cluster = node->cluster;
    char address[32], seed[40], network[40], accept_delay[40], reconnect[40];
    struct sti_err err;
    const struct sti_node facts = {.node_id = node->id,
                                   .data_dir = node->dir,
                                   .disk_id = node->disk_id,
                                   .last_end = node->last_end,
                                   .cluster = cluster->addresses,
                                   .cluster_count = cluster->listed};

    node->process = virtual_node_new(cluster->vh, &facts, node->cluster_id);
    node->machine = (struct machine){0};
    node->leads = 0;
    (void)snprintf(address, sizeof address, "address=%s", node->address);
    (void)snprintf(seed, sizeof seed, "seed=%" PRIu64, cluster->seed);
    (void)snprintf(network, sizeof network, "network=%s", strrchr(cluster->dir, '/') + 1);
    (void)snprintf(accept_delay, sizeof accept_delay, "accept_delay_ms=%u", node->accept_delay_ms);
    (void)snprintf(reconnect, sizeof reconnect, "reconnect_max_ms=%u", node->reconnect_max_ms);

    const char *const sets[] = {strdup(address),
                                strdup(seed),
                                strdup(network),
                                accept_delay,
                                "delay_min_us=50",
                                "delay_max_us=1000",
                                "detect_ms=300",
                                reconnect,
                                "connect_timeout_ms=500",
                                "message_bytes_max=131072", /* the least that replication allows */
                                NULL};
    node->peer = instance_start(node, &sti_plugin_peer_sim, "peer", sets);

    node->metadata = instance_start(node, &sti_plugin_metadata_raft, "metadata", cluster->sets);
    if (metadata()->open(node->metadata, &machine_fsm, node, &err) != STI_OK) {
        cluster_fail(cluster, "node %d does not open: %s", (int)node->id, err.msg);
    }
    node->last_end = STI_END_UNCLEAN;
}

/* The end of a process closes its files, and so gives up their locks. */
static void close_files(const struct node *node)
{
    DIR *dir = opendir("/proc/self/fd");
    size_t len = strlen(node->dir);
    char path[512];

    for (const struct dirent *entry; dir != NULL && (entry = readdir(dir)) != NULL;) {
        ssize_t got = readlinkat(dirfd(dir), entry->d_name, path, sizeof path - 1);
        if (got > (ssize_t)len && memcmp(path, node->dir, len) == 0 && path[len] == '/') {
            (void)close((int)strtol(entry->d_name, NULL, 10));
        }
    }

    if (dir != NULL) {
        (void)closedir(dir);
    }
}

void node_kill(struct node *node)
{
    NETWORK->die(node->peer);
    virtual_node_kill(node->process);
    (void)snprintf(node->cluster_id, sizeof node->cluster_id, "%s",
                   virtual_node_cluster_id(node->process));
    close_files(node);
    node->process = NULL;
    node->leads = 0;
}

void node_replace_disk(struct node *node)
{
    node->cluster_id[0] = '\0';
    node->disks++;
    (void)snprintf(node->disk_id, sizeof node->disk_id, "%016d%016u", (int)node->id, node->disks);
    free(node->dir);

    if (asprintf(&node->dir, "%s/%d-%u", node->cluster->dir, (int)node->id, node->disks) < 0 ||
        mkdir(node->dir, 0700) != 0) {
        abort();
    }
}

char *node_back_up(struct node *node)
{
    char *copy;
    if (asprintf(&copy, "%s/copy%u", node->cluster->dir, ++node->cluster->copies) < 0 ||
        mkdir(copy, 0700) != 0) {
        abort();
    }

    test_dir_copy(node->dir, "metadata", copy);
    return copy;
}

void node_restore(struct node *node, char *copy, bool noticed)
{
    free(node->dir);
    node->dir = copy;
    node->last_end = noticed ? STI_END_COPIED : STI_END_UNCLEAN;
}

struct cluster *cluster_new(uint64_t seed, unsigned count, unsigned listed, const char *const *sets)
{
    struct cluster *cluster = calloc(1, sizeof *cluster);
    if (cluster == NULL) {
        abort();
    }

    cluster->vh = virtual_host_new(seed);
    cluster->seed = seed;
    cluster->count = count;
    cluster->listed = listed;
    cluster->sets = sets;
    cluster->dir = test_dir_new("raft");

    for (unsigned i = 0; i < count; i++) {
        struct node *node = &cluster->nodes[i];
        node->cluster = cluster;
        node->id = (int32_t)i + 1;
        node->reconnect_max_ms = 200;
        (void)snprintf(node->address, sizeof node->address, "127.0.0.%u:1", i + 1);
        cluster->addresses[i] = node->address;
        node_replace_disk(node);
    }

    return cluster;
}

void cluster_free(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        if (cluster->nodes[i].process != NULL) {
            node_kill(&cluster->nodes[i]);
        }
        free(cluster->nodes[i].dir);
    }

    virtual_host_free(cluster->vh);
    test_dir_remove(cluster->dir);
    free(cluster);
}

/* ---- the network ----------------------------------------------------------------------------- */

/* An instance of peer_sim on it. */
static void *network_of(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        if (cluster->nodes[i].process != NULL) {
            return cluster->nodes[i].peer;
        }
    }
    return NULL;
}

void cluster_cut(struct node *node, bool both_ways)
{
    struct cluster *cluster = node->cluster;
    void *network = network_of(cluster);
    for (unsigned i = 0; network != NULL && i < cluster->count; i++) {
        if (&cluster->nodes[i] != node) {
            (void)NETWORK->cut(network, cluster->nodes[i].address, node->address, both_ways, NULL);
        }
    }
}

void cluster_cut_between(struct node *a, struct node *b)
{
    (void)NETWORK->cut(network_of(a->cluster), a->address, b->address, true, NULL);
}

void cluster_heal(struct cluster *cluster)
{
    void *network = network_of(cluster);
    if (network != NULL) {
        NETWORK->heal(network, NULL, NULL, true);
    }
}

void cluster_lose(struct cluster *cluster, uint64_t per_million)
{
    void *network = network_of(cluster);
    const struct sti_peer_sim_weather weather = {.struct_size = sizeof weather,
                                                 .lost_per_million = (uint32_t)per_million,
                                                 .delay_min_us = 50,
                                                 .delay_max_us = 1000,
                                                 .detect_us = 300000};

    if (network != NULL) {
        NETWORK->weather(network, &weather);
    }
}

/* ---- commands -------------------------------------------------------------------------------- */

struct proposal {
    struct sti_proposal base; /* first */
    struct cluster *cluster;
    uint32_t command;
    uint8_t bytes[64];
};

static void on_done(struct sti_proposal *base, int status, const struct sti_err *err)
{
    struct proposal *proposal = (struct proposal *)(void *)base;
    struct cluster *cluster = proposal->cluster;
    uint32_t command = proposal->command;
    if (cluster->commands[command].outcome != UNDER_WAY) {
        cluster_fail(cluster, "command %u is answered twice", command);
    }

    if (status == verdict_of(command)) {
        if (cluster->commands[command].index != base->index) {
            cluster_fail(cluster, "command %u is acknowledged at index %" PRIu64 ", not %" PRIu64,
                         command, base->index, cluster->commands[command].index);
        }
        cluster->commands[command].outcome = ACKNOWLEDGED;
        cluster->acknowledged++;
    } else if ((sti_status_traits(status) & STI_TRAIT_INDEFINITE) != 0) {
        cluster->commands[command].outcome = UNKNOWN;
        cluster->unknown++;
    } else {
        if (cluster->commands[command].index != 0) {
            cluster_fail(cluster, "command %u was applied, and is refused: %s", command, err->msg);
        }
        cluster->commands[command].outcome = REFUSED;
        cluster->refused++;
    }

    free(proposal);
}

void node_propose(struct node *node)
{
    struct cluster *cluster = node->cluster;
    struct proposal *proposal = calloc(1, sizeof *proposal);
    struct sti_err err;

    if (proposal == NULL || cluster->proposed + 1 >= COMMANDS_MAX) {
        abort();
    }

    proposal->command = ++cluster->proposed;
    proposal->cluster = cluster;
    memcpy(proposal->bytes, &proposal->command, sizeof proposal->command);

    proposal->base =
        (struct sti_proposal){.struct_size = sizeof proposal->base,
                              .command = proposal->bytes,
                              .len = 4 + cluster_random(cluster, sizeof proposal->bytes - 4),
                              .done = on_done};
    if (metadata()->propose(node->metadata, &proposal->base, &err) != STI_OK) {
        cluster->commands[proposal->command].outcome = REFUSED;
        cluster->refused++;
        free(proposal);
    }
}

void node_resign(struct node *node)
{
    metadata()->resign(node->metadata);
}

int cluster_remove(struct cluster *cluster, int32_t node_id)
{
    struct node *leader = cluster_leader(cluster);
    struct sti_err err;
    return leader == NULL ? STI_E_NOT_CONTROLLER
                          : metadata()->remove(leader->metadata, node_id, &err);
}

/* ---- the cluster ----------------------------------------------------------------------------- */

void cluster_run(struct cluster *cluster, uint64_t ms)
{
    virtual_host_run(cluster->vh, ms * 1000u);
}

struct node *cluster_leader(struct cluster *cluster)
{
    struct node *leader = NULL;
    for (unsigned i = 0; i < cluster->count; i++) {
        struct node *node = &cluster->nodes[i];
        if (node->process != NULL && node->leads > (leader == NULL ? 0 : leader->leads)) {
            leader = node;
        }
    }
    return leader;
}

void cluster_commit(struct cluster *cluster, unsigned count, uint64_t ms)
{
    uint32_t goal = cluster->acknowledged + count;
    for (uint64_t at = 0; cluster->acknowledged < goal; at += STEP_MS) {
        struct node *node = &cluster->nodes[cluster_random(cluster, cluster->count)];
        if (at > ms) {
            cluster_fail(cluster, "%u of %u commands are committed after %" PRIu64 " ms",
                         count - (goal - cluster->acknowledged), count, ms);
        }
        if (node->process != NULL) {
            node_propose(node);
        }
        cluster_run(cluster, STEP_MS);
    }
}

static bool is_settled(struct cluster *cluster)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        const struct node *node = &cluster->nodes[i];
        if (node->process != NULL && node->machine.index != cluster->index_max) {
            return false;
        }
    }
    return cluster_leader(cluster) != NULL;
}

void cluster_settle(struct cluster *cluster, uint64_t ms)
{
    for (uint64_t at = 0; !is_settled(cluster); at += STEP_MS) {
        if (at > ms) {
            for (unsigned i = 0; i < cluster->count; i++) {
                fprintf(
                    stderr, "node %u: %s, index %" PRIu64 " of %" PRIu64 ", leads %" PRIu64 "\n",
                    i + 1, cluster->nodes[i].process == NULL ? "down" : "up",
                    cluster->nodes[i].machine.index, cluster->index_max, cluster->nodes[i].leads);
            }
            cluster_fail(cluster, "the nodes are not equal after %" PRIu64 " ms", ms);
        }
        cluster_run(cluster, STEP_MS);
    }

    for (uint32_t i = 1; i <= cluster->proposed; i++) {
        if (cluster->commands[i].outcome == ACKNOWLEDGED && cluster->commands[i].index == 0) {
            cluster_fail(cluster, "command %u was acknowledged, and is lost", i);
        }
    }
}

static void count_voter(void *arg, const struct sti_metadata_member *member)
{
    *(unsigned *)arg += member->voter;
}

static void count_member(void *arg, const struct sti_metadata_member *member)
{
    (void)member;
    *(unsigned *)arg += 1;
}

static unsigned members_of(struct node *node, bool voters)
{
    unsigned count = 0;
    if (node != NULL) {
        (void)metadata()->members(node->metadata, voters ? count_voter : count_member, &count);
    }
    return count;
}

unsigned cluster_members(struct cluster *cluster, bool voters)
{
    return members_of(cluster_leader(cluster), voters);
}

static void mark_voter(void *arg, const struct sti_metadata_member *member)
{
    *(unsigned *)arg |= (unsigned)member->voter << member->node_id;
}

bool node_votes(const struct node *node, struct node *observer)
{
    unsigned voters = 0;
    (void)metadata()->members(observer->metadata, mark_voter, &voters);
    return (voters >> node->id & 1u) != 0;
}

bool cluster_has_members(struct cluster *cluster, unsigned voters, unsigned members)
{
    for (unsigned i = 0; i < cluster->count; i++) {
        struct node *node = &cluster->nodes[i];
        if (node->process != NULL &&
            (members_of(node, false) != members || members_of(node, true) != voters)) {
            return false;
        }
    }
    return cluster_members(cluster, true) == voters;
}

void cluster_wait_members(struct cluster *cluster, unsigned voters, unsigned members, uint64_t ms)
{
    for (uint64_t at = 0; !cluster_has_members(cluster, voters, members); at += STEP_MS) {
        if (at > ms) {
            cluster_fail(cluster, "%u of %u members vote after %" PRIu64 " ms, not %u of %u",
                         cluster_members(cluster, true), cluster_members(cluster, false), ms,
                         voters, members);
        }
        cluster_run(cluster, STEP_MS);
    }
}
