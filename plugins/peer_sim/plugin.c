/* plugin.c -- the descriptor, options and lifecycle of peer_sim. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lib/base/xalloc.h"
#include "sim.h"
#include "streamit/option_row.h"

#define CONF struct simpeer_conf
static const struct sti_option *const options[] = {
    STI_OPTION_STRING(CONF, "network", network, "default", 1, SIMPEER_ADDRESS_MAX,
                      "Name of the simulated network. Instances of one process with the same name "
                      "can connect to each other."),
    STI_OPTION_STRING(CONF, "address", address, NULL, 0, SIMPEER_ADDRESS_MAX,
                      "Address on the simulated network. Default: any free one."),
    STI_OPTION_INT(CONF, "seed", seed, "1", 0, INT64_MAX, NULL,
                   "Seed for random delays and losses. The first instance on a network sets seed, "
                   "delays and losses for all."),
    STI_OPTION_INT(CONF, "delay_min_us", delay_min_us, "0", 0, 60000000, "us",
                   "Shortest delay of a message."),
    STI_OPTION_INT(CONF, "delay_max_us", delay_max_us, "200", 0, 60000000, "us",
                   "Longest delay of a message."),
    STI_OPTION_INT(CONF, "lost_per_million", lost_per_million, "0", 0, 1000000, NULL,
                   "Lost messages per million. A lost message breaks its connection."),
    STI_OPTION_INT(CONF, "detect_ms", detect_ms, "1000", 1, 3600000, "ms",
                   "Time until a connection that lets nothing pass is reported as broken."),
    STI_OPTION_INT(CONF, "accept_delay_ms", accept_delay_ms, "0", 0, 60000, "ms",
                   "Time that this node takes to accept a connection, like a slow TLS handshake."),
    STI_OPTION_BOOL(CONF, "cuts_refuse", cuts_refuse, "false",
                    "A cut resets and refuses connections, like a firewall that rejects packets."),
    STI_OPTION_INT(CONF, "threads", threads, "1", 1, 64, NULL,
                   "Number of threads that `info` reports. None is started."),
    PEERCONN_OPTION_ROWS(CONF),
    NULL};

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    const struct simpeer_conf *settings = conf;

    *self = NULL;
    if (settings->delay_min_us > settings->delay_max_us) {
        return sti_err_set(err, STI_E_CONFIG, "delay_min_us, %lld, is more than delay_max_us, %lld",
                           (long long)settings->delay_min_us, (long long)settings->delay_max_us);
    }

    struct simpeer_node *node = xcalloc(1, sizeof *node);
    node->conf = conf;
    peerconn_init(&node->core, host, &settings->peer, &simpeer_ops, node);
    node->core.threads = (uint32_t)settings->threads;
    *self = node;
    return STI_OK;
}

/* True if a node listens at this address. @locks network->mu held */
static bool is_taken(const struct simpeer_network *net, const char *address)
{
    STI_ASSERT_LOCKED(&net->mu);
    const struct simpeer_node *node = net->nodes;
    while (node != NULL && strcmp(node->address, address) != 0) {
        node = node->next;
    }
    return node != NULL;
}

static int start(void *self, struct sti_err *err)
{
    struct simpeer_node *node = self;
    int rc = STI_OK;

    node->network = simpeer_network_join(node->conf);

    pthread_mutex_lock(&node->network->mu);
    if (node->conf->address != NULL && node->conf->address[0] != '\0') {
        (void)snprintf(node->address, sizeof node->address, "%s", node->conf->address);
        if (is_taken(node->network, node->address)) {
            rc = sti_err_set(err, STI_E_IN_USE, "network %s: the address %s is in use",
                             node->conf->network, node->address);
        }
    } else {
        unsigned number = 0;
        do {
            (void)snprintf(node->address, sizeof node->address, "sim-%u", ++number);
        } while (is_taken(node->network, node->address));
    }

    if (rc == STI_OK) {
        node->listening = true;
        node->next = node->network->nodes;
        node->network->nodes = node;
    }
    pthread_mutex_unlock(&node->network->mu);

    if (rc != STI_OK) {
        simpeer_network_leave(node->network);
        node->network = NULL;
        return rc;
    }

    peerconn_start(&node->core, node->address);
    return STI_OK;
}

/* Wait until the node has no links. @return false at the deadline */
static bool links_ended(struct simpeer_node *node, uint32_t deadline_ms)
{
    struct timespec until;
    int rc = 0;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += deadline_ms / 1000u + 1;

    pthread_mutex_lock(&node->network->mu);
    while (node->live > 0 && rc == 0) {
        rc = pthread_cond_clockwait(&node->network->changed, &node->network->mu, CLOCK_MONOTONIC,
                                    &until);
    }

    bool ended = node->live == 0;
    pthread_mutex_unlock(&node->network->mu);
    return ended;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct simpeer_node *node = self;
    struct simpeer_network *net = node->network;

    pthread_mutex_lock(&net->mu);
    simpeer_node_unlist(node);
    pthread_mutex_unlock(&net->mu);

    simpeer_links_refuse(node);
    int rc = peerconn_stop(&node->core, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (!links_ended(node, deadline_ms)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "simulated connections did not end within %u ms",
                           deadline_ms);
    }

    return STI_OK;
}

static void destroy(void *self)
{
    struct simpeer_node *node = self;

    peerconn_fini(&node->core);
    if (node->network != NULL) { /* a stopped instance can still cut and heal its network */
        simpeer_network_leave(node->network);
    }
    free(node);
}

static const struct sti_peer peer = {.iface = {.struct_size = sizeof peer,
                                               .major = STI_PEER_MAJOR,
                                               .minor = STI_PEER_MINOR,
                                               .id = STI_PEER_ID},
                                     PEERCONN_SLOTS};
static const struct sti_peer_sim control = {.iface = {.struct_size = sizeof control,
                                                      .major = STI_PEER_SIM_MAJOR,
                                                      .minor = STI_PEER_SIM_MINOR,
                                                      .id = STI_PEER_SIM_ID},
                                            .weather = simpeer_weather,
                                            .cut = simpeer_cut,
                                            .heal = simpeer_heal,
                                            .trace = simpeer_trace,
                                            .die = simpeer_die,
                                            .limit_rate = simpeer_limit_rate};
static const struct sti_iface *const provides[] = {&peer.iface, &control.iface, NULL};
static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .drain = peerconn_drain,
                                          .stop = stop,
                                          .destroy = destroy};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .name = "peer_sim",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Calls between nodes of one process over a simulated network, for tests.",
    .options = options,
    .conf_size = sizeof(struct simpeer_conf),
    .provides = provides,
    .life = &life};
