/* metadata.c -- the call `metadata`: shows the nodes and partitions of one image to a transport.
 *
 *     measure the topics -> begin, which may refuse the size -> show each topic -> done
 *
 * A client chooses the size of the response, with a request of a few bytes. So only a small call
 * runs on the caller's thread; a large one continues in the fair queue. A topic that is
 * named many times is shown once, so the response is never larger than the request plus all topics.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/requests/requests.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"

enum {
    QUICK_PARTITIONS_MAX = 512, /* the most partitions that are shown outside the fair queue */
    SLOT_BITS = 32,
    TOPIC_ID_LEN = 16,
    CREATIONS_MAX = 64 /* the most creations that one call tries to start, or logs as missing */
};

struct metadata_call {
    struct fair_task fair_task;
    struct broker *broker;
    struct sti_topology *call;
    const struct catalog_image *image;
    const struct broker_disks *disks; /* those of cluster.disks */
    struct sti_topology_cluster cluster;
    int32_t *listed; /* the IDs of those of cluster.nodes that are not fenced */
    uint32_t listed_count;
    bool queued;                  /* it runs in the fair queue */
    bool begun;                   /* the topics are measured, and the second pass shows them */
    uint32_t next;                /* the index of the next topic */
    struct catalog_cursor cursor; /* the next of all topics */
    uint32_t creations, logged;
    size_t slot_count;
    /* A hash set of the named topics: 1 + their first index, or 0. For all topics: a bit for each
     * one that was measured, so that a change of rules cannot make the response larger. */
    uint32_t slots[];
};

static bool has_flag(const struct metadata_call *m, uint32_t flag)
{
    return (m->call->flags & flag) != 0;
}

/* Only a current image shows that a topic does not exist. */
static bool is_current(const struct metadata_call *m)
{
    return m->cluster.freshness == STI_METADATA_CURRENT;
}

/* Returns those of `operations` that the client may do. */
static uint32_t permitted(const struct metadata_call *m, uint32_t operations, int resource,
                          const char *name)
{
    uint32_t set = 0;
    for (; operations != 0; operations &= operations - 1) {
        int operation = __builtin_ctz(operations);
        if (broker_is_authorized(m->broker, m->call->request, operation, resource, name)) {
            set |= 1u << operation;
        }
    }
    return set;
}

/* ---- the cluster ---------------------------------------------------------------------------- */

static bool is_listed(const struct metadata_call *m, int32_t node_id)
{
    for (uint32_t i = 0; i < m->listed_count; i++) {
        if (m->listed[i] == node_id) {
            return true;
        }
    }
    return false;
}

/* Append a node to `nodes`, if the client can use it. */
static void add_node(struct metadata_call *m, const struct catalog_node *node,
                     struct sti_topology_node *nodes)
{
    const struct catalog_listener *listener = broker_listener_of(node, m->call->request);

    /* The client has reached this node, even if it has no registered listener. */
    bool reachable = listener != NULL || node->id == m->broker->host->node->node_id;
    bool hidden = node->fenced && !has_flag(m, STI_TOPOLOGY_FENCED);
    if (hidden || !reachable) {
        return;
    }

    if (!node->fenced) {
        m->listed[m->listed_count++] = node->id;
    }

    nodes[m->cluster.node_count++] =
        (struct sti_topology_node){.struct_size = sizeof *nodes,
                                   .node_id = node->id,
                                   .host = listener == NULL ? "" : listener->host,
                                   .port = listener == NULL ? 0 : listener->port,
                                   .rack = node->rack,
                                   .fenced = node->fenced};
}

struct voter_listing {
    struct metadata_call *m;
    struct sti_topology_node *nodes;
};

static void list_voter(void *arg, const struct sti_metadata_member *member)
{
    const struct voter_listing *to = arg;
    const struct catalog_node *node = catalog_node(to->m->image, member->node_id);

    /* `nodes` has room for each node once, whatever the plugin reports. */
    if (member->voter && node != NULL && !node->fenced && !is_listed(to->m, node->id)) {
        add_node(to->m, node, to->nodes);
    }
}

static void list_voters(struct metadata_call *m, struct sti_topology_node *nodes)
{
    const struct sti_metadata *metadata = sti_metadata_of(&m->broker->metadata);
    const struct catalog_node *self = catalog_node(m->image, m->broker->host->node->node_id);

    if (STI_IFACE_HAS(metadata, members)) {
        (void)metadata->members(m->broker->metadata.self, list_voter,
                                &(struct voter_listing){m, nodes});
    }

    /* Every node passes changes on to the controller. */
    if (m->listed_count == 0 && self != NULL) {
        add_node(m, self, nodes);
    }
}

/* Fill in the nodes that clients can use. A standalone node is not registered. */
static void list_nodes(struct metadata_call *m, struct sti_topology_node *nodes)
{
    const struct catalog_nodes *all = m->image->nodes;
    const struct catalog_node alone = {.id = m->broker->host->node->node_id,
                                       .rack = m->broker->cluster->conf->rack};

    if (all == NULL) {
        add_node(m, &alone, nodes);
    } else if (has_flag(m, STI_TOPOLOGY_VOTERS)) {
        list_voters(m, nodes);
    } else {
        for (uint32_t i = 0; i < all->count; i++) {
            if (!all->nodes[i]->controller_only) {
                add_node(m, all->nodes[i], nodes);
            }
        }
    }
}

/* Clients send their changes to the controller, so it must be a node that they can reach. */
static int32_t listed_controller(const struct metadata_call *m)
{
    const struct sti_binding *metadata = &m->broker->metadata;
    int32_t controller = -1;
    uint64_t term;
    (void)sti_metadata_of(metadata)->is_leader(metadata->self, &term, &controller);
    if (is_listed(m, controller)) {
        return controller;
    }

    int32_t self = m->broker->host->node->node_id;
    return is_listed(m, self) ? self : m->listed[0];
}

static struct sti_topology_disk disk_of(const struct broker_disk *disk)
{
    return (struct sti_topology_disk){
        .struct_size = sizeof(struct sti_topology_disk),
        .name = disk->storage.name,
        .total_bytes = disk->measured ? (int64_t)atomic_load(&disk->total_bytes) : -1,
        .free_bytes = disk->measured ? (int64_t)atomic_load(&disk->free_bytes) : -1};
}

/* Complete m->cluster, whose nodes are listed, and pass it to the caller. */
static int show_cluster(struct metadata_call *m)
{
    struct sti_topology *call = m->call;
    const struct sti_host *host = m->broker->host;
    char cluster_id[STI_CLUSTER_ID_LEN + 1] = "";

    if (m->listed_count == 0) {
        return sti_err_set(&call->err, STI_E_UNAVAILABLE, "no node can serve clients now");
    }

    host->cluster_id(host->ctx, cluster_id);
    struct sti_topology_cluster cluster = m->cluster;
    cluster.struct_size = sizeof cluster;
    cluster.cluster_id = cluster_id;
    cluster.controller = listed_controller(m);

    if (call->cluster_operations != 0 &&
        broker_is_authorized(m->broker, call->request, STI_OP_DESCRIBE, STI_RESOURCE_CLUSTER, "")) {
        cluster.operations = permitted(m, call->cluster_operations, STI_RESOURCE_CLUSTER, "");
    }

    if (!call->begin(call, &cluster)) {
        return sti_err_set(&call->err, STI_E_RESOURCE_EXHAUSTED, "the response is too large");
    }
    return STI_OK;
}

/* Show the nodes, the disks and the measured size to the transport, which may refuse that size. */
static int begin(struct metadata_call *m)
{
    m->disks = m->broker->limits->disks;
    size_t node_count = m->image->nodes == NULL ? 1 : m->image->nodes->count;
    uint32_t disk_count = has_flag(m, STI_TOPOLOGY_STORAGE) ? m->disks->count : 0;

    struct sti_topology_node *nodes = xcalloc(node_count, sizeof *nodes);
    const struct sti_topology_node **node_pointers = xcalloc(node_count, sizeof(void *));
    m->listed = xcalloc(node_count, sizeof *m->listed);
    list_nodes(m, nodes);
    for (uint32_t i = 0; i < m->cluster.node_count; i++) {
        node_pointers[i] = &nodes[i];
    }

    struct sti_topology_disk *disks = xcalloc(disk_count, sizeof *disks);
    const struct sti_topology_disk **disk_pointers = xcalloc(disk_count, sizeof(void *));
    for (uint32_t i = 0; i < disk_count; i++) {
        disks[i] = disk_of(m->disks->disks[i]);
        disk_pointers[i] = &disks[i];
    }

    /* The interface takes arrays of pointers, so that its structs can grow. */
    m->cluster.nodes = node_pointers;
    m->cluster.disks = disk_pointers;
    m->cluster.disk_count = disk_count;
    int rc = show_cluster(m);

    free((void *)disk_pointers);
    free((void *)node_pointers);
    free(disks);
    free(nodes);
    return rc;
}

/* ---- topics --------------------------------------------------------------------------------- */

/* Fill in the disk and the size of the local replica, if there is one. */
static void describe_replica(const struct metadata_call *m, const struct catalog_topic *topic,
                             struct sti_topology_partition *out)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct broker_partition *part;

    if (broker_lookup(m->broker, topic->name, topic->id, out->partition, &part, NULL) != STI_OK) {
        return;
    }

    struct broker_log *log = broker_log_get(part);
    if (log != NULL) {
        state = broker_log_state(log);

        /* The search ends at -1 for a disk that a reload has added since the call began. */
        out->disk = (int32_t)m->disks->count - 1;
        while (out->disk >= 0 && m->disks->disks[out->disk] != log->disk) {
            out->disk--;
        }
        out->bytes = state.bytes;
        broker_log_put(log);
    }

    broker_partition_unref(part);
}

static void show_partition(const struct metadata_call *m, const struct catalog_topic *topic,
                           int32_t index)
{
    const struct catalog_partition *p = &topic->partitions[index];
    uint32_t staying = catalog_replica_mask(catalog_final_replica_count(p));

    int32_t leader = has_flag(m, STI_TOPOLOGY_GUESS)
                         ? broker_guess_leader(m->broker, p, /* may_read */ true)
                         : p->leader;

    /* A client has no address for a node that is not listed, so such a leader counts as none. */
    struct sti_topology_partition out = {.struct_size = sizeof out,
                                         .partition = index,
                                         .leader = is_listed(m, leader) ? leader : -1,
                                         .leader_epoch = p->leader_epoch,
                                         .replicas = p->replicas,
                                         .replica_count = p->replica_count,
                                         .in_sync = p->isr,
                                         .eligible = p->eligible,
                                         .doubtful = p->may_lack_records,
                                         .adding = p->joining & staying,
                                         .removing =
                                             catalog_replica_mask(p->replica_count) & ~staying,
                                         .moving = p->target > 0,
                                         .disk = -1};
    for (uint32_t i = 0; i < p->replica_count; i++) {
        if (!is_listed(m, p->replicas[i])) {
            out.offline |= 1u << i;
        }
    }

    if (has_flag(m, STI_TOPOLOGY_STORAGE)) {
        describe_replica(m, topic, &out);
    }
    m->call->partition(m->call, &out);
}

static void show_topic(const struct metadata_call *m, const struct catalog_topic *topic)
{
    struct sti_topology_topic out = {
        .struct_size = sizeof out,
        .name = topic->name,
        .partition_count = (uint32_t)topic->partition_count,
        .operations = permitted(m, m->call->topic_operations, STI_RESOURCE_TOPIC, topic->name),
        .is_internal = catalog_is_internal(topic)};

    memcpy(out.topic_id, topic->id, sizeof out.topic_id);
    m->call->topic(m->call, &out);

    for (int32_t i = 0; i < topic->partition_count; i++) {
        show_partition(m, topic, i);
    }
}

static bool is_same_topic(const struct sti_topology *call, uint32_t a, uint32_t b)
{
    if (call->names != NULL) {
        return strcmp(call->names[a], call->names[b]) == 0;
    }
    return memcmp(call->ids[a], call->ids[b], TOPIC_ID_LEN) == 0;
}

/* True unless an earlier entry of the call names the same topic. */
static bool is_first(struct metadata_call *m, uint32_t index)
{
    const char *const *names = m->call->names;
    const uint8_t *const *ids = m->call->ids;

    /* The client chooses the names, so the hash must be one that it cannot predict. */
    uint64_t hash;
    if (names != NULL) {
        hash = siphash_slot(0, names[index], strlen(names[index]));
    } else {
        hash = siphash_slot(0, ids[index], TOPIC_ID_LEN);
    }

    size_t at = hash % m->slot_count;
    for (; m->slots[at] != 0; at = (at + 1) % m->slot_count) {
        uint32_t other = m->slots[at] - 1;
        if (is_same_topic(m->call, other, index)) {
            return other == index; /* in the second pass, an entry finds itself */
        }
    }

    m->slots[at] = index + 1;
    return true;
}

static const struct catalog_topic *find_named(const struct metadata_call *m, uint32_t index)
{
    if (m->call->names != NULL) {
        return catalog_find(m->image, m->call->names[index]);
    }
    return catalog_find_id(m->image, m->call->ids[index]);
}

/* Returns the status of a topic that does not exist, and may start its creation. */
static int missing_status(struct metadata_call *m, const char *name)
{
    struct sti_err err;
    int rc = broker_topic_name_check(name, NULL);
    if (rc != STI_OK) {
        return rc;
    }
    if (!is_current(m)) {
        return STI_E_UNAVAILABLE;
    }
    if (!has_flag(m, STI_TOPOLOGY_CREATE)) {
        return STI_E_UNKNOWN_TOPIC;
    }
    if (m->creations == CREATIONS_MAX) {
        return STI_E_UNAVAILABLE; /* the client asks again */
    }

    /* The client expects the topic to be created, so tell the operator why it is not. */
    if (!m->broker->topics->conf->auto_create_topics && m->call->request != NULL &&
        m->logged < CREATIONS_MAX) {
        m->logged++;
        broker_topic_log_missing(m->broker, m->call->request, name);
        broker_missing_topics_note(m->broker, name, sti_now_us(m->broker->host));
    }

    rc = broker_auto_create_asked(m->broker, m->call->request, name, &err);
    if (rc != STI_E_UNKNOWN_TOPIC && rc != STI_E_PERMISSION_DENIED) {
        m->creations++;
    }
    return rc;
}

static void show_named(struct metadata_call *m, uint32_t index)
{
    struct sti_topology *call = m->call;
    const struct catalog_topic *topic = find_named(m, index);
    const char *given = call->names == NULL ? NULL : call->names[index];
    const char *name = topic == NULL ? given : topic->name;
    struct sti_topology_topic out = {.struct_size = sizeof out, .name = given};

    /* Authorize an unknown name too, so that a refusal does not reveal which topics exist. */
    if (name == NULL) {
        out.status = is_current(m) ? STI_E_UNKNOWN_TOPIC : STI_E_UNAVAILABLE;
    } else if (!has_flag(m, STI_TOPOLOGY_OPERATOR)) {
        out.status = broker_authorize_action(m->broker, call->request, STI_OP_DESCRIBE,
                                             STI_RESOURCE_TOPIC, name, NULL, NULL);
    }

    if (out.status == STI_OK && topic != NULL) {
        show_topic(m, topic);
        return;
    }

    if (given == NULL) {
        memcpy(out.topic_id, call->ids[index], sizeof out.topic_id);
    } else if (out.status == STI_OK) {
        out.status = missing_status(m, given);
        out.operations = permitted(m, call->topic_operations, STI_RESOURCE_TOPIC, given);
    }

    call->topic(call, &out);
}

/* ---- the call ------------------------------------------------------------------------------- */

static bool may_describe(const struct metadata_call *m, const struct catalog_topic *topic)
{
    return has_flag(m, STI_TOPOLOGY_OPERATOR) ||
           permitted(m, 1u << STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, topic->name) != 0;
}

/* As `step`, for a call for all topics. */
static bool step_all(struct metadata_call *m)
{
    const struct catalog_topic *topic = catalog_next(m->image, &m->cursor);
    if (topic == NULL) {
        return false;
    }

    uint32_t *slot = &m->slots[m->next / SLOT_BITS];
    uint32_t bit = 1u << m->next % SLOT_BITS;
    m->next++;

    if (m->begun && (*slot & bit) != 0) {
        show_topic(m, topic);
    } else if (!m->begun && may_describe(m, topic)) {
        *slot |= bit;
        m->cluster.topic_count++;
        m->cluster.partition_count += (uint64_t)topic->partition_count;
    }

    return true;
}

/* Measure or show one topic. Returns false if none was left. */
static bool step(struct metadata_call *m)
{
    if (has_flag(m, STI_TOPOLOGY_ALL)) {
        return step_all(m);
    }
    if (m->next == m->call->count) {
        return false;
    }

    uint32_t index = m->next++;
    if (!is_first(m, index)) {
        return true;
    }

    if (m->begun) {
        show_named(m, index);
    } else {
        const struct catalog_topic *topic = find_named(m, index);
        m->cluster.topic_count++;
        /* The size must not reveal a topic that the client may not see. */
        if (topic != NULL && may_describe(m, topic)) {
            m->cluster.partition_count += (uint64_t)topic->partition_count;
        }
    }

    return true;
}

/* Charge and audit a call whose size the transport has accepted. */
static int admit(struct metadata_call *m)
{
    struct broker *broker = m->broker;
    struct sti_topology *call = m->call;
    uint32_t retry_after_ms;
    int rc = broker_request_enter(broker, call->request, sti_now_us(broker->host), &retry_after_ms,
                                  &call->err);
    if (rc != STI_OK) {
        return rc;
    }

    /* may_describe filters all topics without audit events, so the list gets a single one. */
    if (has_flag(m, STI_TOPOLOGY_ALL) && !has_flag(m, STI_TOPOLOGY_OPERATOR)) {
        return broker_audit_unrestricted(broker, call->request, "list", STI_RESOURCE_TOPIC,
                                         &call->err);
    }
    return STI_OK;
}

static bool is_large(const struct metadata_call *m)
{
    uint64_t topics = has_flag(m, STI_TOPOLOGY_ALL) ? m->image->topic_count : m->call->count;
    return topics > BROKER_QUICK_PARTITIONS_MAX ||
           (m->begun && m->cluster.partition_count > QUICK_PARTITIONS_MAX);
}

/* Continue the call. Returns false if it must be queued, and true if it has its status. */
static bool advance(struct metadata_call *m)
{
    struct sti_topology *call = m->call;
    uint64_t ends_us = sti_now_us(m->broker->host) + FAIR_SLICE_US;

    int rc = broker_request_check_alive(m->broker, call->request);
    if (rc != STI_OK) {
        (void)sti_err_set(&call->err, rc, "metadata: %s", sti_status_text(rc));
    }

    while (rc == STI_OK) {
        /* Checked in each round, because only the first pass finds the number of partitions. */
        if (!m->queued && is_large(m)) {
            return false;
        }

        if (step(m)) {
            if (m->queued && sti_now_us(m->broker->host) >= ends_us) {
                return false;
            }
        } else if (m->begun) {
            break;
        } else {
            /* All topics are measured. Go through them again, and show them. */
            rc = begin(m);
            if (rc == STI_OK) {
                rc = admit(m);
            }

            m->begun = true;
            m->next = 0;
            m->cursor = (struct catalog_cursor){0};
        }
    }

    call->status = rc;
    return true;
}

static void run(struct sti_task *task)
{
    struct metadata_call *m = STI_CONTAINER_OF(task, struct metadata_call, fair_task.task);
    struct broker *broker = m->broker;
    struct sti_topology *call = m->call;
    uint64_t client_key = m->fair_task.client_key;
    bool was_queued = m->queued;
    struct quota_timer timer;

    quota_timer_start(&timer, &broker->limits->quota, was_queued ? call->request : NULL);
    if (advance(m)) {
        catalog_unref(m->image);
        free(m->listed);
        free(m);

        /* Before leaving the fair queue, because the transport encodes the response here. */
        call->done(call);
    } else {
        m->queued = true;
        sti_work_begin(broker->pending);
        fair_queue_enter(&broker->fair_queues.cpu, &m->fair_task);
    }

    /* `m` is freed, or belongs to another thread. */
    if (was_queued) {
        quota_timer_stop(&timer);
        fair_queue_leave(&broker->fair_queues.cpu, client_key);
        sti_work_end(broker->pending);
    }
}

static int check_access(struct broker *broker, const struct sti_topology *call, struct sti_err *err)
{
    bool is_operator = (call->flags & (STI_TOPOLOGY_OPERATOR | STI_TOPOLOGY_STORAGE)) != 0;
    int rc = broker_node_check_serving(broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* An operator sees all topics. For other clients, each topic is authorized later. */
    if (is_operator) {
        return broker_authorize(broker, call->request, STI_OP_DESCRIBE, "", err);
    }
    return broker_check_auth_plugin(broker, err);
}

int broker_metadata(void *self, struct sti_topology *call, struct sti_err *err)
{
    struct broker *broker = self;
    bool all = (call->flags & STI_TOPOLOGY_ALL) != 0;

    int rc = check_access(broker, call, err);
    if (rc != STI_OK) {
        return rc;
    }

    enum sti_freshness freshness = broker_metadata_freshness(broker, err);
    if (freshness == STI_METADATA_STALE && (call->flags & STI_TOPOLOGY_ANY_FRESHNESS) == 0) {
        return STI_E_UNAVAILABLE;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    size_t slot_count = all ? image->topic_count / SLOT_BITS + 1u : 2 * (size_t)call->count;
    struct metadata_call *m = calloc(1, sizeof *m + slot_count * sizeof m->slots[0]);
    if (m == NULL) {
        catalog_unref(image);
        return sti_err_set(err, STI_E_NO_MEMORY, "metadata: out of memory");
    }

    m->fair_task.task.run = run;
    m->fair_task.client_key = client_key_of(call->request);
    m->broker = broker;
    m->call = call;
    m->image = image;
    m->cluster.freshness = freshness;
    m->slot_count = slot_count;
    sti_err_clear(&call->err);
    run(&m->fair_task.task);
    return STI_OK;
}
