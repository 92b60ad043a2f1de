/* metadata_view.c -- copies what the broker's call `metadata` shows into the arena of a request. */
#include "metadata_view.h"

#include <stdlib.h>

#include "streamit/minmax.h"

enum {
    /* The copy, the response and its encoding, for usual names and three replicas. The arena
     * charges what goes beyond that. */
    TOPIC_BYTES = 256,
    PARTITION_BYTES = 256,
};

static void attempt(struct kafka_request *request);

static void *allocate(struct kafka_snapshot *s, size_t count, size_t size)
{
    void *items = kafka_alloc(s->request, count, size);
    s->failed |= items == NULL;
    return items;
}

static const char *copy_text(struct kafka_snapshot *s, const char *text)
{
    const char *copy = kafka_strdup(s->request, text);
    s->failed |= copy == NULL;
    return copy;
}

static bool on_begin(struct sti_topology *call, const struct sti_topology_cluster *cluster)
{
    struct kafka_snapshot *s = call->user;
    struct sti_err err;
    s->needed = cluster->topic_count * TOPIC_BYTES + cluster->partition_count * PARTITION_BYTES;
    if (s->needed > s->reserved &&
        net_arena_reserve(&s->request->arena, s->needed, &err) != STI_OK) {
        return false;
    }

    s->cluster_id = copy_text(s, cluster->cluster_id);
    s->freshness = cluster->freshness;
    s->controller = cluster->controller;
    s->cluster_operations = cluster->operations;
    s->nodes = allocate(s, cluster->node_count, sizeof *s->nodes);
    s->disks = allocate(s, cluster->disk_count, sizeof *s->disks);
    s->topics = allocate(s, cluster->topic_count, sizeof *s->topics);
    s->node_count = cluster->node_count;
    s->disk_count = cluster->disk_count;
    s->topic_count = 0;

    for (uint32_t i = 0; !s->failed && i < s->node_count; i++) {
        struct sti_topology_node *node = &s->nodes[i];
        *node = *cluster->nodes[i];
        node->host = copy_text(s, node->host);
        node->rack = node->rack[0] == '\0' ? NULL : copy_text(s, node->rack);
        kafka_node_address(s->request, &node->host, &node->port);
    }

    for (uint32_t i = 0; !s->failed && i < s->disk_count; i++) {
        s->disks[i] = *cluster->disks[i];
        s->disks[i].name = copy_text(s, s->disks[i].name);
    }
    return !s->failed;
}

static void on_topic(struct sti_topology *call, const struct sti_topology_topic *info)
{
    struct kafka_snapshot *s = call->user;
    struct kafka_snapshot_topic *topic = &s->topics[s->topic_count++];
    topic->info = *info;
    if (info->status == STI_OK) { /* otherwise the name is that of the request */
        topic->info.name = copy_text(s, info->name);
        topic->partitions = allocate(s, info->partition_count, sizeof *topic->partitions);
    }
}

static void on_partition(struct sti_topology *call, const struct sti_topology_partition *info)
{
    struct kafka_snapshot *s = call->user;
    int32_t *replicas = allocate(s, info->replica_count, sizeof *replicas);

    if (!s->failed) {
        struct sti_topology_partition *copy =
            &s->topics[s->topic_count - 1].partitions[info->partition].info;
        *copy = *info;
        copy->replicas = memcpy(replicas, info->replicas, info->replica_count * sizeof *replicas);
    }
}

static int by_name(const void *a, const void *b)
{
    const struct kafka_snapshot_topic *left = a, *right = b;
    return strcmp(left->info.name, right->info.name);
}

static void on_done(struct sti_topology *call)
{
    struct kafka_snapshot *s = call->user;
    struct kafka_request *request = s->request;

    if (s->failed) {
        kafka_disconnect(request, "out of memory");
    } else if (call->status == STI_E_RESOURCE_EXHAUSTED) {
        kafka_continue(request, 0, attempt);
    } else if (call->status == STI_E_THROTTLED) {
        kafka_retry_after(request, request->retry_after_ms, attempt);
    } else if (call->status != STI_OK && call->status != STI_E_PERMISSION_DENIED) {
        kafka_disconnect_unavailable(request, call->err.msg);
    } else if (s->freshness != STI_METADATA_CURRENT && !s->accepts_last_known) {
        kafka_disconnect_unavailable(request, "this node has no contact to the cluster");
    } else {
        if ((s->sorted || (call->flags & STI_TOPOLOGY_ALL) != 0) && s->topic_count > 1) {
            qsort(s->topics, s->topic_count, sizeof *s->topics, by_name);
        }
        s->respond(s);
    }
}

/* A step. If an earlier attempt has found the size, it first waits for that much memory. */
static void attempt(struct kafka_request *request)
{
    struct kafka_snapshot *s = request->state;

    net_arena_rewind(&request->arena, s->mark);
    if (s->needed > 0 && !kafka_reserve_or_retry(request, s->needed, attempt)) {
        return;
    }

    s->reserved = s->needed;
    s->node_count = s->disk_count = s->topic_count = 0;

    int rc = kafka_broker(request)->metadata(kafka_broker_self(request), &s->call, &s->call.err);
    if (rc != STI_OK) {
        s->call.status = rc;
        on_done(&s->call);
    }
}

struct kafka_snapshot *kafka_snapshot_new(struct kafka_request *request)
{
    struct kafka_snapshot *s = kafka_alloc(request, 1, sizeof *s);
    if (s == NULL) {
        kafka_disconnect(request, "out of memory");
        return NULL;
    }

    s->call = (struct sti_topology){.struct_size = sizeof s->call,
                                    .request = &request->context,
                                    .begin = on_begin,
                                    .topic = on_topic,
                                    .partition = on_partition,
                                    .done = on_done,
                                    .user = s};
    s->request = request;
    request->state = s;
    return s;
}

void kafka_snapshot_take(struct kafka_snapshot *snapshot,
                         void (*respond)(struct kafka_snapshot *snapshot))
{
    snapshot->respond = respond;
    snapshot->mark = net_arena_mark(&snapshot->request->arena);
    /* This also covers the broker's memory. */
    snapshot->needed = (uint64_t)snapshot->call.count * TOPIC_BYTES;
    attempt(snapshot->request);
}

/* Only the status matters. A call that ends here counts for no quota. */
static bool on_probe_begin(struct sti_topology *call, const struct sti_topology_cluster *cluster)
{
    (void)cluster;
    return *(const bool *)call->user;
}

static void on_probe_done(struct sti_topology *call)
{
    (void)call;
}

/* Make a call without topics, which ends before it returns. @return its status */
static int probe(struct kafka_request *request, uint32_t flags, bool counts, struct sti_err *err)
{
    struct sti_topology call = {.struct_size = sizeof call,
                                .request = &request->context,
                                .flags = flags,
                                .begin = on_probe_begin,
                                .done = on_probe_done,
                                .user = &counts};
    int rc = kafka_broker(request)->metadata(kafka_broker_self(request), &call, &call.err);

    *err = call.err;
    return rc == STI_OK ? call.status : rc;
}

bool kafka_metadata_is_stale(struct kafka_request *request, struct sti_err *err)
{
    return probe(request, 0, /* counts */ false, err) == STI_E_UNAVAILABLE;
}

bool kafka_take_request_quota(struct kafka_request *request)
{
    struct sti_err err;
    return probe(request, STI_TOPOLOGY_ANY_FRESHNESS, /* counts */ true, &err) == STI_OK;
}

void kafka_snapshot_select(struct kafka_snapshot *snapshot, const char *topic,
                           const int32_t *partitions, uint32_t count)
{
    const struct kafka_snapshot_topic key = {.info.name = topic};
    const struct kafka_snapshot_topic *found =
        snapshot->topic_count == 0
            ? NULL
            : bsearch(&key, snapshot->topics, snapshot->topic_count, sizeof key, by_name);
    for (uint32_t i = 0; found != NULL && i < count; i++) {
        if ((uint32_t)partitions[i] < found->info.partition_count) {
            found->partitions[partitions[i]].selected = true;
        }
    }
}

bool kafka_snapshot_nodes(struct kafka_request *request,
                          const struct sti_topology_partition *partition, uint32_t set,
                          int32_t **ids, uint32_t *count)
{
    size_t room = MIN((uint32_t)__builtin_popcount(set), partition->replica_count);

    *ids = kafka_alloc(request, room, sizeof **ids);
    *count = 0;

    for (uint32_t i = 0; *ids != NULL && i < partition->replica_count; i++) {
        if ((set >> i & 1u) != 0) {
            (*ids)[(*count)++] = partition->replicas[i];
        }
    }
    return *ids != NULL;
}
