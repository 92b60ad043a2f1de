/* resolver.c -- looks up host names, and remembers their addresses.
 *
 * getaddrinfo can take a minute and cannot be cancelled. So a lookup has a detached thread, and
 * each name has at most one lookup at a time. The thread holds a reference to the struct net and
 * never uses the host, so a stop does not wait for it. A plugin that dials must be
 * STI_PLUGIN_RESIDENT.
 *
 * A name keeps its addresses until a name server gives others, or says that the name has none.
 */
#include "resolver.h"

#include <netdb.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/localhost.h"

enum { NAMES_MAX = 1024 }; /* also limits the threads */

struct name {
    struct list_node node; /* in net->names. @locks net->mu, also for the next two fields */
    struct net_resolution state;
    bool looking_up;
    struct net *net;
    char *port; /* stored behind the host */
    char host[];
};

/* @return the result of getaddrinfo */
static int look_up(const char *host, const char *port, int flags, struct net_endpoints *out)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = flags};
    struct addrinfo *all;
    out->count = 0;
    int rc = getaddrinfo(host, port, &hints, &all);
    if (rc != 0) {
        return rc;
    }

    for (struct addrinfo *at = all; at != NULL && out->count < NET_ENDPOINTS_MAX;
         at = at->ai_next) {
        STI_ASSERT(at->ai_addrlen <= sizeof *out->at);
        memcpy(&out->at[out->count++], at->ai_addr, at->ai_addrlen);
    }
    freeaddrinfo(all);
    return 0;
}

bool net_resolve_numeric(const char *host, const char *port, struct net_endpoints *out)
{
    return look_up(host, port, AI_NUMERICHOST | AI_NUMERICSERV, out) == 0;
}

static void *lookup_main(void *arg)
{
    struct name *name = arg;
    struct net *net = name->net;
    struct net_endpoints found = {0};
    (void)pthread_setname_np(pthread_self(), "resolver");

    int error = look_up(localhost_resolve(name->host), name->port, 0, &found);
    bool is_definite = error == 0 || error == EAI_NONAME || error == EAI_NODATA;

    pthread_mutex_lock(&net->mu);
    if (is_definite) {
        name->state.endpoints = found;
    }
    name->state.error = error;
    name->state.completed++;
    name->looking_up = false;
    pthread_mutex_unlock(&net->mu);

    net_signal(net, NULL, SIGNAL_RESOLVED);
    net_unref(net);
    return NULL;
}

/* @locks net->mu held */
static void lookup_start(struct name *name, uint64_t now_us)
{
    pthread_t thread;
    if (pthread_create(&thread, NULL, lookup_main, name) != 0) {
        return;
    }

    /* The thread needs the lock before it can end. */
    (void)pthread_detach(thread);
    (void)atomic_fetch_add(&name->net->refs, 1);
    name->looking_up = true;
    name->state.started_us = now_us;
}

/* @locks net->mu held */
static struct name *name_find(struct net *net, const char *host, const char *port)
{
    LIST_FOR_EACH (name, &net->names, struct name, node) {
        if (strcmp(name->host, host) == 0 && strcmp(name->port, port) == 0) {
            return name;
        }
    }
    return NULL;
}

/* Free the least recently used name that has no lookup. @locks net->mu held */
static bool name_evict(struct net *net)
{
    LIST_FOR_EACH (name, &net->names, struct name, node) {
        if (!name->looking_up) {
            list_remove(&name->node);
            net->name_count--;
            free(name);
            return true;
        }
    }
    return false;
}

/* Find or add a name, as the most recently used. @return NULL without room @locks net->mu held */
static struct name *name_use(struct net *net, const char *host, const char *port)
{
    struct name *name = name_find(net, host, port);
    if (name != NULL) {
        list_remove(&name->node);
        list_push_back(&net->names, &name->node);
        return name;
    }
    if (net->name_count == NAMES_MAX && !name_evict(net)) {
        return NULL;
    }

    size_t host_size = strlen(host) + 1, port_size = strlen(port) + 1;
    name = calloc(1, sizeof *name + host_size + port_size);
    if (name == NULL) {
        return NULL;
    }

    name->net = net;
    name->port = name->host + host_size;
    memcpy(name->host, host, host_size);
    memcpy(name->port, port, port_size);
    list_push_back(&net->names, &name->node);
    net->name_count++;
    return name;
}

bool net_resolver_start(struct net *net, const char *host, const char *port,
                        struct net_resolution *out)
{
    uint64_t now_us = sti_now_us(net->host);
    bool looking_up = false;
    *out = (struct net_resolution){0};

    pthread_mutex_lock(&net->mu);
    struct name *name = name_use(net, host, port);
    if (name != NULL) {
        if (!name->looking_up) {
            lookup_start(name, now_us);
        }
        looking_up = name->looking_up;
        *out = name->state;
    }
    pthread_mutex_unlock(&net->mu);
    return looking_up;
}

void net_resolver_get(struct net *net, const char *host, const char *port,
                      struct net_resolution *out)
{
    pthread_mutex_lock(&net->mu);
    const struct name *name = name_find(net, host, port);
    if (name != NULL) {
        *out = name->state;
    }
    pthread_mutex_unlock(&net->mu);
}

void net_resolver_fini(struct net *net)
{
    LIST_FOR_EACH_SAFE (name, &net->names, struct name, node) {
        free(name);
    }
}
