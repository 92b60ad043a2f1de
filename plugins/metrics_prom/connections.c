/* connections.c -- keeps the connections in the order of their last progress, and cuts them. */
#include "connections.h"

#include <netinet/in.h>
#include <stdlib.h>
#include <string.h>

#include "tls_proxy.h"

struct mpr_connection {
    struct list_node node;
    uint64_t since_us; /* time of its last progress */
    int fd;
    bool cut; /* it was cut, and is in no list */
    uint8_t address[16];
    bool encrypted;
    char name[TLS_NAME_MAX + 1];
};

/* ---- the list. @locks mu held -------------------------------------------------------------- */

static struct mpr_connection *longest_idle(const struct mpr_connections *all)
{
    return LIST_OBJECT(list_first(&all->list), struct mpr_connection, node);
}

static void track(struct mpr_connections *all, struct mpr_connection *connection)
{
    connection->since_us = sti_now_us(all->host);
    list_push_back(&all->list, &connection->node);
    all->count++;
}

static void untrack(struct mpr_connections *all, struct mpr_connection *connection)
{
    list_remove(&connection->node);
    all->count--;
}

static void cut(struct mpr_connections *all, struct mpr_connection *connection)
{
    untrack(all, connection);
    connection->cut = true;
    (void)shutdown(connection->fd, SHUT_RDWR);
    sti_metric_add(all->cut, 1);
}

/* After a new connection, cut the longest idle one if a limit is exceeded. */
static void enforce_limits(struct mpr_connections *all, const struct mpr_connection *newest)
{
    struct mpr_connection *oldest = NULL;
    int64_t same = 0;
    LIST_FOR_EACH (at, &all->list, struct mpr_connection, node) {
        if (memcmp(at->address, newest->address, sizeof at->address) == 0 && same++ == 0) {
            oldest = at;
        }
    }
    if (oldest != NULL && same > all->conf->connections_per_ip_max) {
        cut(all, oldest);
    } else if (all->count > (uint64_t)all->conf->connections_max) {
        cut(all, longest_idle(all));
    }
}

/* ---- time ---------------------------------------------------------------------------------- */

/* Arm the timer for the timeout of the first connection. @locks mu held */
static void arm(struct mpr_connections *all)
{
    all->armed = longest_idle(all) != NULL && !all->stopping;
    if (all->armed) {
        all->host->timer_arm(all->host->ctx, &all->timer,
                             longest_idle(all)->since_us + (uint64_t)all->conf->timeout_ms * 1000u);
    }
}

static void timer_run(struct sti_task *task)
{
    struct mpr_connections *all = STI_CONTAINER_OF(task, struct mpr_connections, timer.task);
    pthread_mutex_lock(&all->mu);
    uint64_t now = sti_now_us(all->host), timeout_us = (uint64_t)all->conf->timeout_ms * 1000u;
    while (longest_idle(all) != NULL && longest_idle(all)->since_us + timeout_us <= now) {
        cut(all, longest_idle(all));
    }
    arm(all);
    pthread_cond_signal(&all->idle);
    pthread_mutex_unlock(&all->mu);
}

/* ---- connections --------------------------------------------------------------------------- */

struct mpr_connection *mpr_connection_open(struct mpr_connections *all, int fd,
                                           const struct sockaddr *from)
{
    struct mpr_connection *connection = calloc(1, sizeof *connection);
    if (connection == NULL) {
        (void)shutdown(fd, SHUT_RDWR);
        return NULL;
    }
    connection->fd = fd;
    connection->encrypted = mpr_proxy_identify(fd, connection->name);
    if (from->sa_family == AF_INET6) {
        memcpy(connection->address, &((const struct sockaddr_in6 *)(const void *)from)->sin6_addr,
               16);
    } else if (from->sa_family == AF_INET) {
        memcpy(connection->address, &((const struct sockaddr_in *)(const void *)from)->sin_addr, 4);
    }
    pthread_mutex_lock(&all->mu);
    track(all, connection);
    enforce_limits(all, connection);
    if (!all->armed) {
        arm(all);
    }
    pthread_mutex_unlock(&all->mu);
    return connection;
}

bool mpr_connection_encrypted(const struct mpr_connection *connection, const char **name)
{
    *name = connection != NULL && connection->name[0] != '\0' ? connection->name : NULL;
    return connection != NULL && connection->encrypted;
}

void mpr_connection_progress(struct mpr_connections *all, struct mpr_connection *connection)
{
    pthread_mutex_lock(&all->mu);
    if (connection != NULL && !connection->cut) {
        untrack(all, connection);
        track(all, connection);
    }
    pthread_mutex_unlock(&all->mu);
}

void mpr_connection_close(struct mpr_connections *all, struct mpr_connection *connection)
{
    pthread_mutex_lock(&all->mu);
    if (connection != NULL && !connection->cut) {
        untrack(all, connection);
    }
    pthread_mutex_unlock(&all->mu);
    free(connection);
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

void mpr_connections_init(struct mpr_connections *all, const struct sti_host *host,
                          const struct mpr_conf *conf)
{
    *all = (struct mpr_connections){.host = host, .conf = conf, .timer.task.run = timer_run};
    all->cut = host->metric(
        host->ctx, STI_METRIC_COUNTER, "streamit_http_cut_total", NULL,
        "Connections closed because they sent no request in time, or to make room for others.");
    pthread_mutex_init(&all->mu, NULL);
    pthread_cond_init(&all->idle, NULL);
}

void mpr_connections_fini(struct mpr_connections *all)
{
    pthread_mutex_lock(&all->mu);
    all->stopping = true;
    if (all->armed && all->host->timer_cancel(all->host->ctx, &all->timer)) {
        all->armed = false;
    }
    while (all->armed) {
        pthread_cond_wait(&all->idle, &all->mu);
    }
    pthread_mutex_unlock(&all->mu);
    pthread_cond_destroy(&all->idle);
    pthread_mutex_destroy(&all->mu);
}
