/* replicas.c -- ElectLeaders, AlterPartitionReassignments and ListPartitionReassignments.
 *
 * A change is one call of change_cluster, with an entry for each partition in the order of the
 * request. The list may be long, so it is built and checked on the executor.
 */
#include "metadata_view.h"
#include "partitions.h"
#include "streamit/minmax.h"

enum {
    ELECTION_PREFERRED = 0,
    ELECTION_UNCLEAN = 1,
    ENTRY_BYTES = 768 /* the partition, the broker's plan for it, and the response */
};

static const char no_memory[] = "out of memory";

/* ---- changes --------------------------------------------------------------------------------- */

struct change {
    struct sti_cluster_change call;
    struct kafka_request *request;
    struct sti_cluster_row *partitions;
    bool of_all; /* the request has asked for an election of all partitions */
};

/* Allocate a call with `count` partitions, for a request with `topic_count` topics.
 * @return NULL if the step has ended; `again` may then be the next one */
static struct change *change_new(struct kafka_request *request, uint64_t topic_count,
                                 uint64_t count, void (*again)(struct kafka_request *request))
{
    if (!kafka_reserve_or_retry(request, MAX(count, topic_count) * ENTRY_BYTES, again)) {
        return NULL;
    }

    struct change *change = kafka_alloc(request, 1, sizeof *change);
    struct sti_cluster_row *partitions = kafka_alloc(request, count, sizeof *partitions);
    struct sti_cluster_row **pointers = kafka_alloc(request, count, sizeof(void *));
    if (change == NULL || partitions == NULL || pointers == NULL) {
        kafka_disconnect(request, no_memory);
        return NULL;
    }

    for (uint64_t i = 0; i < count; i++) {
        partitions[i].struct_size = sizeof *partitions;
        pointers[i] = &partitions[i];
    }

    change->call = (struct sti_cluster_change){.struct_size = sizeof change->call,
                                               .request = &request->context,
                                               .node_id = -1,
                                               .rows = pointers,
                                               .user = change};
    change->request = request;
    change->partitions = partitions;
    change->of_all = request->state != NULL; /* the snapshot */
    request->state = change;
    return change;
}

static struct sti_cluster_row *change_add(struct change *change, const char *topic,
                                          int32_t partition)
{
    struct sti_cluster_row *entry = &change->partitions[change->call.row_count++];
    entry->topic = topic;
    entry->partition = partition;
    return entry;
}

static void change_start(struct kafka_request *request);

static void offload_change(struct kafka_request *request)
{
    kafka_offload(request, change_start);
}

static void change_start(struct kafka_request *request)
{
    struct sti_cluster_change *call = &((struct change *)request->state)->call;
    int rc = kafka_broker(request)->change_cluster(kafka_broker_self(request), call, &call->err);
    if (rc == STI_E_THROTTLED) {
        kafka_retry_after(request, request->retry_after_ms, offload_change);
    } else if (rc != STI_OK) {
        call->status = rc;
        call->done(call);
    }
}

/* The result of a partition. An error of the whole call applies to each. */
static int16_t partition_error(const struct sti_cluster_change *call,
                               const struct sti_cluster_row *partition, const char **message)
{
    bool elects = call->operation == STI_CLUSTER_ELECT;

    if (call->status != STI_OK) {
        *message = call->err.msg;
        return kafka_error(call->status, KAFKA_IN_CLUSTER);
    }

    *message = partition->status == STI_OK ? NULL : partition->err.msg;
    if (partition->status == STI_E_NOT_FOUND) {
        return elects ? KAFKA_ELECTION_NOT_NEEDED : KAFKA_NO_REASSIGNMENT_IN_PROGRESS;
    }
    if (partition->status == STI_E_PRECONDITION && elects) {
        return (call->flags & STI_CLUSTER_ACCEPT_LOSS) != 0 ? KAFKA_ELIGIBLE_LEADERS_NOT_AVAILABLE
                                                            : KAFKA_PREFERRED_LEADER_NOT_AVAILABLE;
    }
    if (partition->status == STI_E_PRECONDITION &&
        (call->flags & STI_CLUSTER_KEEP_REPLICATION) != 0) {
        return KAFKA_INVALID_REPLICATION_FACTOR;
    }

    if (partition->status == STI_E_INVALID_ARGUMENT && !elects) {
        return KAFKA_INVALID_REPLICA_ASSIGNMENT;
    }
    return kafka_error(partition->status, KAFKA_IN_CLUSTER);
}

/* ---- ElectLeaders ---------------------------------------------------------------------------- */

static void on_elected(struct sti_cluster_change *call)
{
    struct change *change = call->user;
    struct kafka_request *request = change->request;
    const struct kafka_elect_leaders_request *body = request->body;
    struct kafka_elect_leaders_response *response = request->response;
    const struct sti_cluster_row *partition = change->partitions;
    struct kafka_elect_leaders_response_replica_election_results *topics =
        KAFKA_NEW(request, kafka_elect_leaders_response_replica_election_results,
                  body->topic_partitions_count);

    struct kafka_elect_leaders_response_partition_result *next =
        KAFKA_NEW(request, kafka_elect_leaders_response_partition_result, call->row_count);
    if (topics == NULL || next == NULL) {
        kafka_disconnect(request, no_memory);
        return;
    }

    response->error_code = kafka_error(call->status, KAFKA_IN_CLUSTER);
    response->replica_election_results = topics;
    response->replica_election_results_count = body->topic_partitions_count;

    for (uint32_t t = 0; t < body->topic_partitions_count; t++) {
        topics[t].topic = body->topic_partitions[t].topic;
        topics[t].partition_result = next;

        for (uint32_t i = 0; i < body->topic_partitions[t].partitions_count; i++, partition++) {
            next->partition_id = partition->partition;
            next->error_code = partition_error(call, partition, &next->error_message);

            /* As in Kafka, a request for all partitions omits those that needed no election. */
            if (!change->of_all || next->error_code != KAFKA_ELECTION_NOT_NEEDED) {
                topics[t].partition_result_count++;
                next++;
            }
        }
    }

    kafka_respond(request);
}

static void elect(struct kafka_request *request);

static void offload_elect(struct kafka_request *request)
{
    kafka_offload(request, elect);
}

static void elect(struct kafka_request *request)
{
    const struct kafka_elect_leaders_request *body = request->body;
    uint64_t count = 0;
    for (uint32_t t = 0; t < body->topic_partitions_count; t++) {
        count += body->topic_partitions[t].partitions_count;
    }

    struct change *change = change_new(request, body->topic_partitions_count, count, offload_elect);
    if (change == NULL) {
        return;
    }

    for (uint32_t t = 0; t < body->topic_partitions_count; t++) {
        const struct kafka_elect_leaders_request_topic_partitions *topic =
            &body->topic_partitions[t];
        const char *name = kafka_partition_topic(request, topic->topic);
        for (uint32_t i = 0; i < topic->partitions_count; i++) {
            (void)change_add(change, name, topic->partitions[i]);
        }
    }

    change->call.operation = STI_CLUSTER_ELECT;
    change->call.flags = body->election_type == ELECTION_UNCLEAN ? STI_CLUSTER_ACCEPT_LOSS : 0;
    change->call.done = on_elected;

    if (body->election_type == ELECTION_PREFERRED || body->election_type == ELECTION_UNCLEAN) {
        change_start(request);
    } else {
        change->call.status = sti_err_set(&change->call.err, STI_E_INVALID_ARGUMENT,
                                          "unknown election type %d", body->election_type);
        on_elected(&change->call);
    }
}

/* Turn a request for all partitions into a list of those that lack their preferred leader. */
static void list_candidates(struct kafka_snapshot *s)
{
    struct kafka_request *request = s->request;
    struct kafka_elect_leaders_request *body = request->body;
    struct kafka_elect_leaders_response *response = request->response;

    if (s->call.status != STI_OK) {
        response->error_code = kafka_error(s->call.status, KAFKA_IN_CLUSTER);
        kafka_respond(request);
        return;
    }

    body->topic_partitions =
        KAFKA_NEW(request, kafka_elect_leaders_request_topic_partitions, s->topic_count);
    body->topic_partitions_count = s->topic_count;
    if (body->topic_partitions == NULL) {
        goto out_of_memory;
    }

    for (uint32_t t = 0; t < s->topic_count; t++) {
        const struct kafka_snapshot_topic *from = &s->topics[t];
        struct kafka_elect_leaders_request_topic_partitions *topic = &body->topic_partitions[t];
        topic->topic = from->info.name;
        topic->partitions = kafka_alloc(request, from->info.partition_count, sizeof(int32_t));
        if (topic->partitions == NULL) {
            goto out_of_memory;
        }

        for (uint32_t i = 0; i < from->info.partition_count; i++) {
            const struct sti_topology_partition *p = &from->partitions[i].info;
            if (p->leader != p->replicas[0]) {
                topic->partitions[topic->partitions_count++] = p->partition;
            }
        }
    }

    kafka_offload(request, elect);
    return;

out_of_memory:
    kafka_disconnect(request, no_memory);
}

void kafka_handle_elect_leaders(struct kafka_request *request)
{
    const struct kafka_elect_leaders_request *body = request->body;
    if (body->topic_partitions != NULL) {
        kafka_offload(request, elect);
        return;
    }

    struct kafka_snapshot *s = kafka_snapshot_new(request);
    if (s != NULL) {
        s->call.flags = STI_TOPOLOGY_ALL | STI_TOPOLOGY_OPERATOR;
        kafka_snapshot_take(s, list_candidates);
    }
}

/* ---- AlterPartitionReassignments ------------------------------------------------------------- */

static void on_reassigned(struct sti_cluster_change *call)
{
    struct change *change = call->user;
    struct kafka_request *request = change->request;
    const struct kafka_alter_partition_reassignments_request *body = request->body;
    struct kafka_alter_partition_reassignments_response *response = request->response;
    const struct sti_cluster_row *partition = change->partitions;
    struct kafka_alter_partition_reassignments_response_responses *topics = KAFKA_NEW(
        request, kafka_alter_partition_reassignments_response_responses, body->topics_count);

    struct kafka_alter_partition_reassignments_response_partitions *next = KAFKA_NEW(
        request, kafka_alter_partition_reassignments_response_partitions, call->row_count);
    if (topics == NULL || next == NULL) {
        kafka_disconnect(request, no_memory);
        return;
    }

    response->error_code = kafka_error(call->status, KAFKA_IN_CLUSTER);
    response->error_message = call->status == STI_OK ? NULL : call->err.msg;
    response->allow_replication_factor_change = body->allow_replication_factor_change;
    response->responses = topics;
    response->responses_count = body->topics_count;

    for (uint32_t t = 0; t < body->topics_count; t++) {
        topics[t].name = body->topics[t].name;
        topics[t].partitions = next;
        topics[t].partitions_count = body->topics[t].partitions_count;
        for (uint32_t i = 0; i < topics[t].partitions_count; i++, partition++, next++) {
            next->partition_index = partition->partition;
            next->error_code = partition_error(call, partition, &next->error_message);
        }
    }

    kafka_respond(request);
}

static void reassign(struct kafka_request *request)
{
    const struct kafka_alter_partition_reassignments_request *body = request->body;
    uint64_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }

    struct change *change =
        change_new(request, body->topics_count, count, kafka_handle_alter_partition_reassignments);
    if (change == NULL) {
        return;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        const char *name = kafka_partition_topic(request, body->topics[t].name);
        for (uint32_t i = 0; i < body->topics[t].partitions_count; i++) {
            const struct kafka_alter_partition_reassignments_request_partitions *from =
                &body->topics[t].partitions[i];
            struct sti_cluster_row *partition = change_add(change, name, from->partition_index);
            partition->replicas = from->replicas;
            partition->replica_count = from->replicas_count;
        }
    }

    change->call.operation = STI_CLUSTER_MOVE;
    change->call.flags = body->allow_replication_factor_change ? 0 : STI_CLUSTER_KEEP_REPLICATION;
    change->call.done = on_reassigned;
    change_start(request);
}

void kafka_handle_alter_partition_reassignments(struct kafka_request *request)
{
    kafka_offload(request, reassign);
}

/* ---- ListPartitionReassignments -------------------------------------------------------------- */

/* Add the requested partitions of a topic that are moving, if there are any. */
static bool add_moving(struct kafka_request *request, const struct kafka_snapshot_topic *topic)
{
    const struct kafka_list_partition_reassignments_request *body = request->body;
    struct kafka_list_partition_reassignments_response *response = request->response;
    struct kafka_list_partition_reassignments_response_topics *out = NULL;
    for (uint32_t i = 0; i < topic->info.partition_count; i++) {
        const struct sti_topology_partition *p = &topic->partitions[i].info;
        if (!p->moving || (body->topics != NULL && !topic->partitions[i].selected)) {
            continue;
        }

        if (out == NULL) {
            out = &response->topics[response->topics_count++];
            out->name = topic->info.name;
            out->partitions =
                KAFKA_NEW(request, kafka_list_partition_reassignments_response_partitions,
                          topic->info.partition_count - i);
        }

        if (out->partitions == NULL) {
            return false;
        }

        struct kafka_list_partition_reassignments_response_partitions *partition =
            &out->partitions[out->partitions_count++];
        partition->partition_index = p->partition;

        if (!kafka_snapshot_nodes(request, p, UINT32_MAX, &partition->replicas,
                                  &partition->replicas_count) ||
            !kafka_snapshot_nodes(request, p, p->adding, &partition->adding_replicas,
                                  &partition->adding_replicas_count) ||
            !kafka_snapshot_nodes(request, p, p->removing, &partition->removing_replicas,
                                  &partition->removing_replicas_count)) {
            return false;
        }
    }

    return true;
}

static void respond_reassignments(struct kafka_snapshot *s)
{
    const struct kafka_list_partition_reassignments_request *body = s->request->body;
    struct kafka_list_partition_reassignments_response *response = s->request->response;

    for (uint32_t i = 0; i < body->topics_count; i++) {
        const struct kafka_list_partition_reassignments_request_topics *topic = &body->topics[i];
        kafka_snapshot_select(s, topic->name, topic->partition_indexes,
                              topic->partition_indexes_count);
    }

    response->error_code = kafka_error(s->call.status, KAFKA_IN_CLUSTER);
    response->error_message = s->call.status == STI_OK ? NULL : s->call.err.msg;
    response->topics =
        KAFKA_NEW(s->request, kafka_list_partition_reassignments_response_topics, s->topic_count);
    if (response->topics == NULL) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < s->topic_count; i++) {
        if (!add_moving(s->request, &s->topics[i])) {
            goto out_of_memory;
        }
    }

    kafka_respond(s->request);
    return;

out_of_memory:
    kafka_disconnect(s->request, no_memory);
}

void kafka_handle_list_partition_reassignments(struct kafka_request *request)
{
    struct kafka_snapshot *s = kafka_snapshot_new(request);
    if (s != NULL) {
        s->call.flags = STI_TOPOLOGY_ALL | STI_TOPOLOGY_OPERATOR;
        kafka_snapshot_take(s, respond_reassignments);
    }
}
