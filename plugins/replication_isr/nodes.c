/* nodes.c -- tracks the other nodes of the cluster, and connects the fetchers to them.
 *
 * Nodes are never removed, so a pointer to one stays valid. One task on the executor opens and
 * closes all connections, because closing waits for their callbacks.
 */
#include <stdlib.h>
#include <string.h>

#include "isr.h"

enum {
    CHANNELS_PER_THREAD =
        2, /* live channels to all nodes together, so that the load is about even */
    CHANNEL_MEMORY_BYTES =
        64 << 20,    /* the node's memory that justifies a live channel to each node */
    MEMORY_PART = 8, /* the backlogs of all channels share this part of the node's memory */
    FETCH_BYTES_MIN = 1 << 20,
    BACKLOG_BYTES = 32 << 20, /* enough to keep a disk busy */
    /* A backlog in full responses. */
    BACKLOG_RESPONSES_MIN = 2,
    BACKLOG_RESPONSES_MAX = 8
};

/* ---- sizes ----------------------------------------------------------------------------------- */

static uint64_t memory_bytes(const struct isr *isr)
{
    uint64_t bytes = isr->host->node->memory_bytes_max;
    return bytes != 0 ? bytes : UINT64_MAX;
}

/* Return the number of other nodes, at least 1. Requests can arrive before the cluster state. */
static uint64_t count_others(const struct isr *isr)
{
    uint64_t count = atomic_load(&isr->cluster_size);
    if (count > 1) {
        return count - 1;
    }

    count = 1;
    for (struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
        count++;
    }
    return count;
}

/* Return the live channels for a new node. In a large cluster, one to each node uses all
 * threads. */
static uint32_t count_live_channels(const struct isr *isr)
{
    uint64_t others = count_others(isr);
    uint64_t channels = (CHANNELS_PER_THREAD * isr->peer_threads + others - 1) / others;

    channels = MIN(channels, isr->peer_threads);
    channels = MIN(channels, memory_bytes(isr) / CHANNEL_MEMORY_BYTES);
    return (uint32_t)MAX(channels, 1);
}

/* Fit the responses and the backlogs of a node's channels into their share of the memory. */
static void size_channels(struct isr_node *node)
{
    const struct isr *isr = node->isr;
    uint64_t per_channel =
        memory_bytes(isr) / MEMORY_PART / count_others(isr) / node->channel_count;

    uint64_t fetch_bytes = MAX(per_channel / BACKLOG_RESPONSES_MIN, FETCH_BYTES_MIN);
    fetch_bytes = MIN(fetch_bytes, (uint64_t)isr->conf->fetch_bytes);
    atomic_store(&node->fetch_bytes, fetch_bytes);

    /* The minimum wins over the memory limit: one response arrives while another is appended. */
    uint64_t backlog = MIN(per_channel, BACKLOG_BYTES);
    backlog = MAX(backlog, BACKLOG_RESPONSES_MIN * fetch_bytes);
    backlog = MIN(backlog, BACKLOG_RESPONSES_MAX * fetch_bytes);
    atomic_store(&node->backlog_max, backlog);
}

/* ---- nodes ----------------------------------------------------------------------------------- */

static void node_free(struct isr_node *node)
{
    if (node == NULL) {
        return;
    }

    for (uint32_t i = 0; i < node->channel_count; i++) {
        isr_responder_fini(&node->responder[i]);
        isr_fetcher_fini(&node->fetcher[i]);
    }
    free(node->responder);
    free(node->fetcher);
    free(node->address);
    free(node);
}

static struct isr_node *node_new(struct isr *isr, int32_t id)
{
    struct isr_node *node = xcalloc(1, sizeof *node);

    /* The additional one is the catch-up channel. */
    uint32_t channels = count_live_channels(isr) + 1;
    node->fetcher = xcalloc(channels, sizeof *node->fetcher);
    node->responder = xcalloc(channels, sizeof *node->responder);
    node->channel_count = channels;
    for (uint32_t i = 0; i < channels; i++) {
        isr_fetcher_init(&node->fetcher[i], node);
        isr_responder_init(&node->responder[i], node);
    }

    node->isr = isr;
    node->id = id;
    atomic_init(&node->response_bytes_max, isr->response_bytes_max);
    size_channels(node);
    return node;
}

static struct isr_node *find_node(const struct isr *isr, int32_t id)
{
    struct isr_node *node = atomic_load(&isr->nodes);
    while (node != NULL && node->id != id) {
        node = node->next;
    }
    return node;
}

struct isr_node *isr_node(struct isr *isr, int32_t id)
{
    /* The list only grows, and only at its head, so a search needs no lock. */
    struct isr_node *node = find_node(isr, id);
    if (node != NULL) {
        return node;
    }

    struct isr_node *created = node_new(isr, id);

    /* Another thread may have added the same node meanwhile. */
    pthread_mutex_lock(&isr->mu);
    node = find_node(isr, id);
    if (node == NULL) {
        created->next = atomic_load(&isr->nodes);
        atomic_store(&isr->nodes, created);
        node = created;
        created = NULL;
    }
    pthread_mutex_unlock(&isr->mu);

    node_free(created);
    return node;
}

static const struct sti_replication_node *
find_member(const struct sti_replication_node *const *nodes, uint32_t count, int32_t id)
{
    for (uint32_t i = 0; i < count; i++) {
        if (nodes[i]->node_id == id) {
            return nodes[i];
        }
    }
    return NULL;
}

void isr_nodes(void *self, const struct sti_replication_node *const *nodes, uint32_t count)
{
    struct isr *isr = self;
    atomic_store(&isr->cluster_size, count);

    for (uint32_t i = 0; i < count; i++) {
        if (nodes[i]->node_id != isr->host->node->node_id) {
            (void)isr_node(isr, nodes[i]->node_id);
        }
    }

    /* A node that has left the cluster loses its address, which closes its connections. */
    for (struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
        const struct sti_replication_node *member = find_member(nodes, count, node->id);
        char *address = member == NULL ? NULL : xstrdup(member->address);
        atomic_store(&node->incarnation, member == NULL ? 0 : member->incarnation);
        atomic_store(&node->up, member != NULL && member->up);
        size_channels(node);

        /* Its message limit must no longer restrict the size of batches. */
        if (member == NULL) {
            atomic_store(&node->response_bytes_max, isr->response_bytes_max);
        }

        pthread_mutex_lock(&isr->mu);
        char *old = node->address;
        node->address = address;
        pthread_mutex_unlock(&isr->mu);

        free(old);
    }
    isr_connect(isr);
}

uint64_t isr_batch_bytes_max(void *self)
{
    struct isr *isr = self;
    uint64_t bytes = isr->response_bytes_max;
    for (struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
        uint64_t of_node = atomic_load(&node->response_bytes_max);
        bytes = MIN(bytes, of_node);
    }
    return bytes;
}

/* ---- connections ----------------------------------------------------------------------------- */

/* Close a fetcher's connection. @return false if it is in use; its last user calls isr_connect */
static bool hang_up(struct isr_fetcher *fetcher)
{
    pthread_mutex_lock(&fetcher->mu);
    bool used = fetcher->sending || fetcher->range_calls > 0;
    struct sti_peer_connection *connection = used ? NULL : fetcher->connection;
    fetcher->closing = true;
    fetcher->connected = fetcher->ready = false;
    pthread_mutex_unlock(&fetcher->mu);

    if (used) {
        return false;
    }

    /* This waits for the connection's callbacks, and they take fetcher->mu. */
    if (connection != NULL) {
        fetcher->node->isr->peer->hang_up(connection);
    }

    pthread_mutex_lock(&fetcher->mu);
    fetcher->connection = NULL;
    fetcher->closing = false;
    pthread_mutex_unlock(&fetcher->mu);

    free(fetcher->dialed);
    fetcher->dialed = NULL;
    return true;
}

static void dial(struct isr_fetcher *fetcher, char *address)
{
    struct isr *isr = fetcher->node->isr;
    struct sti_peer_connection *connection = NULL;
    struct sti_err err;
    const struct sti_peer_dial args = {.struct_size = sizeof args,
                                       .node_id = fetcher->node->id,
                                       .address = address,
                                       .state = isr_fetcher_on_state,
                                       .ctx = fetcher};

    if (isr->peer->dial(isr->peer_self, &args, &connection, &err) != STI_OK) {
        sti_log(isr->host, STI_LOG_ERROR, "leader_not_dialed", err.msg,
                STI_F_INT("node", fetcher->node->id), STI_F_STR("address", address));
        free(address);
        return;
    }

    pthread_mutex_lock(&fetcher->mu);
    fetcher->connection = connection;
    pthread_mutex_unlock(&fetcher->mu);
    fetcher->dialed = address;
}

static void connect_one(struct isr_fetcher *fetcher)
{
    struct isr *isr = fetcher->node->isr;

    pthread_mutex_lock(&fetcher->mu);
    bool needed = fetcher->needed && !atomic_load(&isr->stopping);
    pthread_mutex_unlock(&fetcher->mu);

    pthread_mutex_lock(&isr->mu);
    const char *current = fetcher->node->address;
    char *address = needed && current != NULL ? xstrdup(current) : NULL;
    pthread_mutex_unlock(&isr->mu);

    if (fetcher->dialed != NULL) {
        bool unchanged = address != NULL && strcmp(fetcher->dialed, address) == 0;

        /* If the old connection is in use, its last user starts this task again. */
        if (unchanged || !hang_up(fetcher)) {
            free(address);
            return;
        }
    }

    if (address != NULL) {
        dial(fetcher, address);
    }
}

static void connect_run(struct sti_task *task)
{
    struct isr *isr = STI_CONTAINER_OF(task, struct isr, connect);
    bool again = true;
    while (again) {
        for (struct isr_node *node = atomic_load(&isr->nodes); node != NULL; node = node->next) {
            for (uint32_t i = 0; i < node->channel_count; i++) {
                connect_one(&node->fetcher[i]);
            }
        }

        pthread_mutex_lock(&isr->mu);
        again = isr->connect_again;
        isr->connecting = again;
        isr->connect_again = false;
        pthread_mutex_unlock(&isr->mu);
    }

    isr_task_ended(isr);
}

void isr_connect(struct isr *isr)
{
    /* A running task may have passed the fetcher that has changed, so it must repeat its loop. */
    pthread_mutex_lock(&isr->mu);
    isr->connect_again = isr->connecting;

    if (!isr->connecting) {
        isr->connecting = true;
        isr->connect.run = connect_run;
        isr_post(isr, &isr->connect);
    }
    pthread_mutex_unlock(&isr->mu);
}

void isr_nodes_free(struct isr *isr)
{
    for (struct isr_node *node = atomic_load(&isr->nodes), *next; node != NULL; node = next) {
        next = node->next;
        node_free(node);
    }
}
