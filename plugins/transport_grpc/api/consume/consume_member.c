/* consume_member.c -- makes the calls of a Consume stream's member (lib/base/member.h). They are
 * those of any member: PollAssignment, CommitOffsets and LeaveGroup.
 */
#include <stdlib.h>
#include <string.h>

#include "codec/status_map.h"
#include "consume.h"
#include "lib/base/xalloc.h"

enum {
    ATTEMPT_MS = 1000, /* the patience of one call */
    STALLED_MS = 5000  /* a partition that fails for longer is reported to the coordinator */
};

static struct rpc_consume *consume_of(struct member *member)
{
    return STI_CONTAINER_OF(member, struct rpc_consume, member);
}

static struct rpc_owned *owned_of(struct member_partition *partition)
{
    return STI_CONTAINER_OF(partition, struct rpc_owned, in_group);
}

static uint64_t now_us(struct member *member)
{
    return rpc_job_now_us(&consume_of(member)->job);
}

static void wake_at(struct member *member, uint64_t due_us)
{
    if (due_us == 0) {
        rpc_job_wake(&consume_of(member)->job, /*here=*/false);
    } else {
        rpc_job_wake_at(&consume_of(member)->job, due_us);
    }
}

/* ---- partitions ---- */

static size_t owned_size(const char *topic)
{
    return sizeof(struct rpc_owned) + strlen(topic) + 1;
}

void rpc_owned_seek(struct rpc_owned *owned, struct member_mark mark)
{
    Streamit__V1__FetchPartition *partition = &owned->position.request;

    partition->offset = mark.offset;
    partition->last_epoch = mark.epoch;
    if (mark.epoch < 0) {
        partition->known_last_epoch_case = STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH__NOT_SET;
    } else {
        partition->known_last_epoch_case =
            STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
    }
}

/* If the client has no memory for a partition, the stream ends. */
static struct member_partition *partition_new(struct member *member, const char *topic)
{
    struct pool_account *account = consume_of(member)->job.rpc->arena.account;
    size_t size = owned_size(topic);
    struct sti_err err;

    enum pool_verdict verdict = pool_take(account, size);
    if (verdict != POOL_OK) {
        (void)pool_refusal(account, verdict, STI_E_THROTTLED, &err);
        member_end(member, &err);
        return NULL;
    }

    struct rpc_owned *owned = xcalloc(1, size);
    streamit__v1__fetch_partition__init(&owned->position.request);
    owned->position.request.topic = memcpy(owned->topic, topic, size - sizeof *owned);
    owned->in_group.topic = owned->topic;
    return &owned->in_group;
}

static void partition_free(struct member *member, struct member_partition *partition)
{
    pool_give(consume_of(member)->job.rpc->arena.account, owned_size(partition->topic));
    free(owned_of(partition));
}

static void read_start(struct member *member, struct member_partition *partition)
{
    static const uint8_t unknown[sizeof partition->topic_id];
    struct rpc_owned *owned = owned_of(partition);
    Streamit__V1__FetchPartition *request = &owned->position.request;

    request->partition = partition->partition;
    if (memcmp(partition->topic_id, unknown, sizeof unknown) != 0) {
        request->topic_id = (ProtobufCBinaryData){sizeof unknown, partition->topic_id};
    }

    /* After a revocation, the unsent deliveries were dropped. Their records are fetched again. */
    rpc_owned_seek(owned, partition->confirmed);
    rpc_reader_add(&consume_of(member)->reader, &owned->position);
}

static void read_stop(struct member *member, struct member_partition *partition)
{
    (void)member;
    rpc_reader_remove(&owned_of(partition)->position);
}

static bool is_in_use(struct member *member, struct member_partition *partition)
{
    (void)member;
    return owned_of(partition)->position.round != NULL || owned_of(partition)->deliveries > 0;
}

/* ---- requests ---- */

/* Describe the partitions of a poll or a commit, in the arena of its route.
 * @return NULL if memory has run out */
static Streamit__V1__GroupPartition **partitions_describe(struct member *member,
                                                          enum member_call call,
                                                          struct net_arena *arena, size_t *count)
{
    Streamit__V1__GroupPartition **all = (Streamit__V1__GroupPartition **)net_arena_alloc(
        arena, member->partition_count + 1, sizeof(void *));

    *count = 0;
    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        if (call == MEMBER_COMMIT && !partition->is_committing) {
            continue;
        }

        struct rpc_owned *owned = owned_of(partition);
        Streamit__V1__GroupPartition *row = net_arena_alloc(arena, 1, sizeof *row);
        if (all == NULL || row == NULL) {
            return NULL;
        }

        streamit__v1__group_partition__init(row);
        row->topic = owned->topic;
        row->partition = partition->partition;
        row->topic_id = owned->position.request.topic_id;
        all[(*count)++] = row;

        if (call == MEMBER_COMMIT) {
            row->known_offset_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET;
            row->offset = partition->committing.offset;
            row->known_last_epoch_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
            row->last_epoch = partition->committing.epoch;
        } else if (rpc_position_failing_ms(&owned->position, now_us(member)) > STALLED_MS) {
            row->error = rpc_error_new(arena, owned->position.failure, NULL);
        }
    }

    return all;
}

static bool poll_encode(struct rpc_consume *consume, struct rpc_route *route)
{
    const Streamit__V1__ConsumeRequest *from = consume->request;
    Streamit__V1__PollAssignmentRequest request = STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__INIT;
    struct sti_err err;

    request.group = from->group;
    request.member_id = consume->member.id;
    request.member_epoch = consume->member.epoch;
    request.instance_id = from->instance_id;
    request.n_topics = from->n_topics;
    request.topics = from->topics;
    request.session_timeout_ms = from->session_timeout_ms;
    request.start_timestamp_ms = from->start_timestamp_ms;

    /* max_poll_interval_ms limits each response instead. */
    request.rebalance_timeout_ms = INT32_MAX;

    request.owned =
        partitions_describe(&consume->member, MEMBER_POLL, &route->arena, &request.n_owned);
    return request.owned != NULL && rpc_route_request(route, &request.base, &err) == STI_OK;
}

static bool commit_encode(struct rpc_consume *consume, struct rpc_route *route)
{
    Streamit__V1__CommitOffsetsRequest request = STREAMIT__V1__COMMIT_OFFSETS_REQUEST__INIT;
    struct sti_err err;

    request.group = consume->request->group;
    request.member_id = consume->member.id;
    request.member_epoch = consume->member.epoch;
    request.partitions =
        partitions_describe(&consume->member, MEMBER_COMMIT, &route->arena, &request.n_partitions);
    return request.partitions != NULL && rpc_route_request(route, &request.base, &err) == STI_OK;
}

static bool leave_encode(struct rpc_consume *consume, struct rpc_route *route)
{
    Streamit__V1__LeaveGroupRequest request = STREAMIT__V1__LEAVE_GROUP_REQUEST__INIT;
    struct sti_err err;

    request.group = consume->request->group;
    request.member_id = consume->member.id;
    return rpc_route_request(route, &request.base, &err) == STI_OK;
}

static bool call_begin(struct member *member, enum member_call call)
{
    static const struct {
        const char *path;
        bool (*encode)(struct rpc_consume *consume, struct rpc_route *route);
    } calls[MEMBER_CALLS] = {[MEMBER_POLL] = {RPC_API "PollAssignment", poll_encode},
                             [MEMBER_COMMIT] = {RPC_API "CommitOffsets", commit_encode},
                             [MEMBER_LEAVE] = {RPC_API "LeaveGroup", leave_encode}};
    struct rpc_consume *consume = consume_of(member);

    struct rpc_route *route = rpc_route_new(&consume->job, rpc_method_of(calls[call].path));
    if (route != NULL) {
        route->patience_ms = ATTEMPT_MS;
        route->arena.unchecked = true; /* the records that wait for the client must not stop it */
        route->deadline_us = member->is_ending ? member->leave_by_us : UINT64_MAX;
    }

    if (route == NULL || !calls[call].encode(consume, route)) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a member of a group");
        rpc_route_free(route);
        member_end(member, &err);
        return false;
    }

    /* A route that is done at once has no subcall that would wake the job. */
    consume->routes[call] = route;
    if (rpc_route_step(route)) {
        wake_at(member, 0);
    }
    return true;
}

/* ---- responses ---- */

/* Decode the response of a route that is done. @return NULL with `err` filled */
static void *response_of(struct rpc_route *route, const ProtobufCMessageDescriptor *type,
                         struct sti_err *err)
{
    const struct rpc_route_partition *partition = route->partitions;

    *err = partition->err;
    if (!partition->has_response) {
        return NULL;
    }

    void *response = rpc_cursor_unpack(&route->arena, type, partition->result);
    if (response == NULL) {
        (void)sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }
    return response;
}

static void poll_decode(struct member *member, struct rpc_route *route)
{
    struct sti_err err;
    const Streamit__V1__PollAssignmentResponse *from =
        response_of(route, &streamit__v1__poll_assignment_response__descriptor, &err);
    if (from == NULL) {
        member_poll_ended(member, NULL, &err);
        return;
    }

    struct member_assignment *assigned =
        net_arena_alloc(&route->arena, from->n_assigned + 1, sizeof *assigned);
    if (assigned == NULL) {
        (void)sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a response");
        member_poll_ended(member, NULL, &err);
        return;
    }

    for (size_t i = 0; i < from->n_assigned; i++) {
        const Streamit__V1__GroupPartition *row = from->assigned[i];
        int32_t epoch = row->known_last_epoch_case == 0 ? -1 : row->last_epoch;

        assigned[i] = (struct member_assignment){
            .topic = row->topic, .partition = row->partition, .start = {row->offset, epoch}};
        if (row->topic_id.len == sizeof assigned[i].topic_id) {
            memcpy(assigned[i].topic_id, row->topic_id.data, row->topic_id.len);
        }
    }

    const struct member_response response = {.id = from->member_id,
                                             .epoch = from->member_epoch,
                                             .is_unchanged = from->unchanged,
                                             .was_cancelled = route->reason.code != STI_OK,
                                             .assigned = assigned,
                                             .assigned_count = from->n_assigned};
    member_poll_ended(member, &response, &err);
}

static void commit_decode(struct member *member, struct rpc_route *route)
{
    struct sti_err err;
    const Streamit__V1__CommitOffsetsResponse *response =
        response_of(route, &streamit__v1__commit_offsets_response__descriptor, &err);
    size_t count = response == NULL ? 0 : response->n_partitions;
    size_t index = 0;

    LIST_FOR_EACH (partition, &member->partitions, struct member_partition, node) {
        if (!partition->is_committing || index == count) {
            continue;
        }

        const Streamit__V1__Error *error = response->partitions[index++]->error;
        int status = error == NULL ? STI_OK : -(int)error->code;
        if (!member_commit_took(partition, status) && error != NULL) {
            (void)sti_err_set(&err, status, "%s", error->message);
        }
    }
    member_commit_ended(member, &err);
}

static bool call_step(struct member *member, enum member_call call)
{
    struct rpc_consume *consume = consume_of(member);
    struct rpc_route *route = consume->routes[call];

    if (!rpc_route_step(route)) {
        return false;
    }

    if (call == MEMBER_POLL) {
        poll_decode(member, route);
    } else if (call == MEMBER_COMMIT) {
        commit_decode(member, route);
    }

    rpc_route_free(route);
    consume->routes[call] = NULL;
    return true;
}

static void poll_cancel(struct member *member)
{
    struct sti_err err;

    (void)sti_err_set(&err, STI_E_CANCELLED, "the poll was cancelled");
    rpc_route_cancel(consume_of(member)->routes[MEMBER_POLL], &err);
}

const struct member_ops rpc_member_ops = {.now_us = now_us,
                                          .wake_at = wake_at,
                                          .call_begin = call_begin,
                                          .call_step = call_step,
                                          .poll_cancel = poll_cancel,
                                          .partition_new = partition_new,
                                          .partition_free = partition_free,
                                          .read_start = read_start,
                                          .read_stop = read_stop,
                                          .is_in_use = is_in_use};
