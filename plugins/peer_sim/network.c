/* network.c -- the simulated networks of this process: their nodes, delays, losses and cuts. */
#include "sim.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/encoding.h"
#include "lib/base/hash.h"
#include "lib/base/xalloc.h"

static pthread_mutex_t registry_mu = PTHREAD_MUTEX_INITIALIZER;
static struct simpeer_network *registry;

struct simpeer_network *simpeer_network_join(const struct simpeer_conf *conf)
{
    pthread_mutex_lock(&registry_mu);
    struct simpeer_network *net = registry;
    while (net != NULL && strcmp(net->name, conf->network) != 0) {
        net = net->next;
    }

    if (net == NULL) {
        net = xcalloc(1, sizeof *net);
        (void)snprintf(net->name, sizeof net->name, "%s", conf->network);
        pthread_mutex_init(&net->mu, NULL);
        pthread_cond_init(&net->changed, NULL);
        net->random = (uint64_t)conf->seed;
        net->cuts_refuse = conf->cuts_refuse;
        net->weather =
            (struct sti_peer_sim_weather){.struct_size = sizeof net->weather,
                                          .lost_per_million = (uint32_t)conf->lost_per_million,
                                          .delay_min_us = (uint64_t)conf->delay_min_us,
                                          .delay_max_us = (uint64_t)conf->delay_max_us,
                                          .detect_us = (uint64_t)conf->detect_ms * 1000u};
        net->trace =
            (struct sti_peer_sim_trace){.struct_size = sizeof net->trace, .hash = HASH64_INIT};
        net->next = registry;
        registry = net;
    }

    net->users++;
    pthread_mutex_unlock(&registry_mu);
    return net;
}

void simpeer_network_leave(struct simpeer_network *net)
{
    pthread_mutex_lock(&registry_mu);
    if (--net->users == 0) {
        struct simpeer_network **at = &registry;
        while (*at != net) {
            at = &(*at)->next;
        }

        *at = net->next;
        pthread_cond_destroy(&net->changed);
        pthread_mutex_destroy(&net->mu);
        free(net);
    }
    pthread_mutex_unlock(&registry_mu);
}

uint32_t simpeer_random(struct simpeer_network *net)
{
    STI_ASSERT_LOCKED(&net->mu);

    /* splitmix64 */
    uint64_t z = (net->random += UINT64_C(0x9e3779b97f4a7c15));

    z = (z ^ (z >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    z = (z ^ (z >> 27)) * UINT64_C(0x94d049bb133111eb);
    return (uint32_t)((z ^ (z >> 31)) >> 32);
}

uint64_t simpeer_delay_us(struct simpeer_network *net)
{
    const struct sti_peer_sim_weather *w = &net->weather;
    uint64_t range = w->delay_max_us > w->delay_min_us ? w->delay_max_us - w->delay_min_us : 0;
    return w->delay_min_us + simpeer_random(net) % (range + 1);
}

bool simpeer_is_cut(const struct simpeer_network *net, const char *from, const char *to)
{
    STI_ASSERT_LOCKED(&net->mu);

    for (unsigned i = 0; i < net->cut_count; i++) {
        if (strcmp(net->cuts[i].from, from) == 0 && strcmp(net->cuts[i].to, to) == 0) {
            return true;
        }
    }
    return false;
}

void simpeer_trace_event(struct simpeer_network *net, uint64_t now_us, const char *from,
                         const char *to, enum simpeer_kind kind, uint64_t len)
{
    STI_ASSERT_LOCKED(&net->mu);
    const uint64_t numbers[] = {htole64(now_us), htole64((uint64_t)kind), htole64(len)};

    net->trace.hash = hash64_bytes(net->trace.hash, numbers, sizeof numbers);
    net->trace.hash = hash64_bytes(net->trace.hash, from, strlen(from) + 1);
    net->trace.hash = hash64_bytes(net->trace.hash, to, strlen(to) + 1);
    net->trace.events++;
}

/* ---- streamit.peer_sim ---------------------------------------------------------------------- */

void simpeer_weather(void *self, const struct sti_peer_sim_weather *weather)
{
    struct simpeer_network *net = ((struct simpeer_node *)self)->network;
    pthread_mutex_lock(&net->mu);
    net->weather = *weather;
    pthread_mutex_unlock(&net->mu);
}

void simpeer_limit_rate(void *self, uint64_t bytes_per_second)
{
    struct simpeer_network *net = ((struct simpeer_node *)self)->network;
    pthread_mutex_lock(&net->mu);
    net->bytes_per_second = bytes_per_second;
    pthread_mutex_unlock(&net->mu);
}

static int cut_one(struct simpeer_network *net, const char *from, const char *to,
                   struct sti_err *err)
{
    if (simpeer_is_cut(net, from, to)) {
        return STI_OK;
    }
    if (net->cut_count == SIMPEER_CUTS_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "network %s has %d cuts already",
                           net->name, SIMPEER_CUTS_MAX);
    }

    struct simpeer_cut *cut = &net->cuts[net->cut_count++];
    (void)snprintf(cut->from, sizeof cut->from, "%s", from);
    (void)snprintf(cut->to, sizeof cut->to, "%s", to);
    return STI_OK;
}

static void heal_one(struct simpeer_network *net, const char *from, const char *to)
{
    for (unsigned i = 0; i < net->cut_count; i++) {
        if (strcmp(net->cuts[i].from, from) == 0 && strcmp(net->cuts[i].to, to) == 0) {
            net->cuts[i] = net->cuts[--net->cut_count];
            return;
        }
    }
}

void simpeer_node_unlist(struct simpeer_node *node)
{
    STI_ASSERT_LOCKED(&node->network->mu);
    struct simpeer_node **at = &node->network->nodes;
    while (node->listening && *at != node) {
        at = &(*at)->next;
    }

    if (node->listening) {
        *at = node->next;
        node->listening = false;
    }
}

static void check_cuts(struct simpeer_network *net)
{
    LIST_FOR_EACH (link, &net->links, struct simpeer_link, in_network) {
        (void)simpeer_link_check_cut(link);
    }
}

int simpeer_cut(void *self, const char *from, const char *to, bool both_ways, struct sti_err *err)
{
    struct simpeer_network *net = ((struct simpeer_node *)self)->network;

    pthread_mutex_lock(&net->mu);
    int rc = cut_one(net, from, to, err);
    if (rc == STI_OK && both_ways) {
        rc = cut_one(net, to, from, err);
    }

    check_cuts(net);
    pthread_mutex_unlock(&net->mu);
    return rc;
}

void simpeer_heal(void *self, const char *from, const char *to, bool both_ways)
{
    struct simpeer_network *net = ((struct simpeer_node *)self)->network;

    pthread_mutex_lock(&net->mu);
    if (from == NULL || to == NULL) {
        net->cut_count = 0;
    } else {
        heal_one(net, from, to);
        if (both_ways) {
            heal_one(net, to, from);
        }
    }

    check_cuts(net);
    pthread_mutex_unlock(&net->mu);
}

/* Detach a link of a killed process. Its events are appended to `*freed`.
 * @return the other end; the caller releases it and the events after unlocking
 * @locks network->mu held */
static struct simpeer_link *detach_dead_link(struct simpeer_link *link,
                                             struct simpeer_event ***freed)
{
    struct simpeer_link *other = link->other;

    simpeer_link_hang_up(link, "the process ended");
    for (struct simpeer_event *event = other == NULL ? NULL : other->events; event != NULL;
         event = event->next) {
        if (event->sender == link) {
            event->sender = NULL; /* the dead sender must not be called */
        }
    }

    if (other != NULL) {
        other->other = NULL;
    }

    if (link->taken != NULL) { /* the delivering thread has died too */
        link->taken->next = link->events;
        if (link->events == NULL) {
            link->events_end = &link->taken->next;
        }
        link->events = link->taken;
    }

    **freed = link->events;
    if (link->events != NULL) {
        *freed = link->events_end;
    }

    link->events = NULL;
    link->other = NULL;
    link->ended = true;
    return other;
}

void simpeer_die(void *self)
{
    struct simpeer_node *node = self;
    struct simpeer_network *net = node->network;
    struct simpeer_event *events = NULL, **events_end = &events;
    struct simpeer_link *others[SIMPEER_LINKS_MAX];
    size_t count = 0;

    pthread_mutex_lock(&net->mu);
    simpeer_node_unlist(node);

    LIST_FOR_EACH (link, &net->links, struct simpeer_link, in_network) {
        if (link->node == node && !link->ended && count < SIMPEER_LINKS_MAX) {
            others[count] = detach_dead_link(link, &events_end);
            count += others[count] == NULL ? 0 : 1;
        }
    }
    pthread_mutex_unlock(&net->mu);

    simpeer_events_free(events);
    while (count > 0) {
        peerconn_link_unref(&others[--count]->base);
    }
}

void simpeer_trace(void *self, struct sti_peer_sim_trace *out)
{
    struct simpeer_network *net = ((struct simpeer_node *)self)->network;
    pthread_mutex_lock(&net->mu);
    sti_result_copy(out, &net->trace);
    pthread_mutex_unlock(&net->mu);
}
