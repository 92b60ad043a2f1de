/* groups.c -- groups: PollAssignment, which waits, and the calls about offsets and groups.
 *
 * A waiting poll is delayed like a fetch. If its call is closed, group_poll_cancel notifies the
 * broker, and the member has a moment to poll again. A draining node fails all polls with
 * UNAVAILABLE, so that the members find the next coordinator. If only the listener ends, they get
 * `unchanged`, and their next poll reaches its successor.
 *
 * A member polls again right after each response. In between it has no call that a closed
 * connection could end. So those members are kept in a list, and the broker is notified when their
 * connection closes.
 */
#include <stdlib.h>
#include <string.h>

#include "codec/protobuf_reader.h"
#include "codec/status_map.h"
#include "lib/base/xalloc.h"
#include "rpc.h"

enum {
    INLINE_OFFSETS_MAX = 128,    /* a response with more offsets is encoded on the executor */
    PARTITION_EXTRA_BYTES = 384, /* for the broker's copy of a partition, and for its result */
    LISTING_BYTES = 2 << 20 /* the broker's list of all groups, or of all partitions of a group */
};

/* Finish a call with an error, and with the address of the group's coordinator if it is known. */
static void fail(struct rpc_call *rpc, int status, const struct sti_err *err, int32_t leader_hint,
                 uint32_t retry_after_ms)
{
    if (status == STI_E_COORDINATOR_MOVED) {
        rpc->leader_hint = rpc_leader_hint(rpc, &rpc->arena, leader_hint);
    }
    if (retry_after_ms > 0) {
        rpc->retry_after_ms = retry_after_ms;
    }
    rpc_finish(rpc, status, err);
}

/* ---- partitions ---- */

static const uint8_t no_id[16];

static int partition_in(const Streamit__V1__GroupPartition *from, struct sti_group_row *part,
                        struct sti_err *err)
{
    if (from->topic_id.len != 0 && from->topic_id.len != sizeof part->topic_id) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "GroupPartition.topic_id: %zu bytes, expected 16", from->topic_id.len);
    }

    *part = (struct sti_group_row){.struct_size = sizeof *part,
                                   .partition = from->partition,
                                   .topic = from->topic,
                                   .offset = from->known_offset_case == 0 ? -1 : from->offset,
                                   .last_epoch =
                                       from->known_last_epoch_case == 0 ? -1 : from->last_epoch,
                                   .metadata = from->metadata[0] == '\0' ? NULL : from->metadata,
                                   .end = -1,
                                   .lag_ms = -1};

    if (from->topic_id.len != 0) {
        memcpy(part->topic_id, from->topic_id.data, sizeof part->topic_id);
    }
    return STI_OK;
}

/* Convert the partitions of a request. Only the size of the message limits their number, because a
 * member must be able to list all of its partitions. @return NULL after an error; see `err` */
static struct sti_group_row **partitions_in(struct rpc_call *rpc, size_t count,
                                            Streamit__V1__GroupPartition *const *from,
                                            struct sti_err *err)
{
    if (net_arena_reserve(&rpc->arena,
                          count * (sizeof(struct sti_group_row) + PARTITION_EXTRA_BYTES),
                          err) != STI_OK) {
        return NULL;
    }

    struct sti_group_row *parts = net_arena_alloc(&rpc->arena, count + 1, sizeof *parts);
    struct sti_group_row **pointers =
        (struct sti_group_row **)net_arena_alloc(&rpc->arena, count + 1, sizeof(void *));
    if (parts == NULL || pointers == NULL) {
        (void)sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request of %zu partitions", count);
        return NULL;
    }

    for (size_t i = 0; i < count; i++) {
        pointers[i] = &parts[i];
        if (partition_in(from[i], &parts[i], err) != STI_OK) {
            return NULL;
        }
    }

    return pointers;
}

static bool is_utf8(const char *text)
{
    return rpc_text_valid((const uint8_t *)text, strlen(text));
}

/* Copy the offset of a partition, and what is stored with it. */
static void offset_out(const struct sti_group_row *part, Streamit__V1__GroupPartition *out)
{
    /* An id of zeros and negative numbers mean "unknown". The message leaves such fields out. */
    if (memcmp(part->topic_id, no_id, sizeof no_id) != 0) {
        out->topic_id.len = sizeof part->topic_id;
        out->topic_id.data = (uint8_t *)(uintptr_t)part->topic_id;
    }

    if (part->offset >= 0) {
        out->known_offset_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET;
        out->offset = part->offset;
    }

    if (part->last_epoch >= 0) {
        out->known_last_epoch_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
        out->last_epoch = part->last_epoch;
    }

    if (part->metadata != NULL && is_utf8(part->metadata)) { /* Kafka clients commit any bytes */
        out->metadata = (char *)part->metadata;
    }
}

/* Convert a partition to a message. @return false if memory has run out */
static bool partition_out(struct rpc_call *rpc, const struct sti_group_row *part,
                          Streamit__V1__GroupPartition *out)
{
    streamit__v1__group_partition__init(out);
    out->topic = (char *)part->topic;
    out->partition = part->partition;

    if (part->status != STI_OK) {
        struct sti_err err;
        const char *why = part->message != NULL ? part->message : sti_status_text(part->status);
        (void)sti_err_set(&err, part->status, "%s", why);
        rpc_refused(rpc, part->status);
        out->error = rpc_error_new(&rpc->arena, part->status, &err);
        return out->error != NULL;
    }

    offset_out(part, out);
    return true;
}

/* Convert partitions to messages. @return NULL if memory has run out */
static Streamit__V1__GroupPartition **partitions_out(struct rpc_call *rpc, uint32_t count,
                                                     const struct sti_group_row *const *parts)
{
    Streamit__V1__GroupPartition *out = net_arena_alloc(&rpc->arena, count + 1u, sizeof *out);
    Streamit__V1__GroupPartition **pointers =
        (Streamit__V1__GroupPartition **)net_arena_alloc(&rpc->arena, count + 1u, sizeof(void *));
    if (out == NULL || pointers == NULL) {
        return NULL;
    }

    for (uint32_t i = 0; i < count; i++) {
        if (!partition_out(rpc, parts[i], &out[i])) {
            return NULL;
        }
        pointers[i] = &out[i];
    }
    return pointers;
}

/* ---- members between two calls ---- */

enum { MEMBERS_MAX = 256 }; /* of a shard, whose polls all search them; the oldest is forgotten */

struct rpc_member {
    struct rpc_member *next;
    struct rpc_api *api;
    struct pool_account *account; /* is charged `bytes`; holds a reference */
    size_t bytes;
    struct sti_request request;
    struct sti_group_call call;
    char texts[]; /* group, member id, principal, peer */
};

static void member_free(struct rpc_member *member)
{
    if (member != NULL) {
        pool_give(member->account, member->bytes);
        pool_close(member->account);
        free(member);
    }
}

/* Copy a string to `at`. @return the position after it */
static char *text_put(char *at, const char *text, const char **out)
{
    size_t len = strlen(text) + 1;
    *out = memcpy(at, text, len);
    return at + len;
}

static bool member_matches(const struct rpc_member *member, uint64_t connection, const char *group,
                           const char *id)
{
    if (member->request.connection != connection) {
        return false;
    }
    if (id == NULL) {
        return true;
    }
    return strcmp(member->call.member_id, id) == 0 && strcmp(member->call.group, group) == 0;
}

/* Remove the first member of a connection from the list. If `id` is not NULL, it must match.
 * @locks shard->mu held */
static struct rpc_member *member_take(struct rpc_shard *shard, uint64_t connection,
                                      const char *group, const char *id)
{
    struct rpc_member **at = &shard->members;
    while (*at != NULL && !member_matches(*at, connection, group, id)) {
        at = &(*at)->next;
    }

    struct rpc_member *member = *at;
    if (member != NULL) {
        *at = member->next;
        shard->member_count--;
    }
    return member;
}

/* Forget a member that polls again or leaves the group. */
static void member_forget(struct rpc_call *rpc, const char *group, const char *id)
{
    struct rpc_shard *shard = rpc_shard_of(rpc);

    pthread_mutex_lock(&shard->mu);
    struct rpc_member *member = member_take(shard, rpc->request.connection, group, id);
    pthread_mutex_unlock(&shard->mu);
    member_free(member);
}

/* Remember a member that is about to get its response. If the client has reached its memory limit,
 * only the session timeout detects that the member is gone. */
static void member_remember(struct rpc_call *rpc, const struct sti_group_poll *call)
{
    const struct sti_request *request = &rpc->request;
    struct rpc_shard *shard = rpc_shard_of(rpc);
    struct pool_account *account = rpc->arena.account;

    /* Without rpc_connection_closed, the entry would never be used. */
    if (!rpc->wire->reports_disconnect) {
        return;
    }

    /* Each of the four texts ends with a zero byte. */
    size_t bytes = sizeof(struct rpc_member) + strlen(call->group) + strlen(call->member) +
                   strlen(request->principal) + strlen(request->peer) + 4;
    if (pool_take(account, bytes) != POOL_OK) {
        return;
    }

    struct rpc_member *member = xmalloc(bytes);
    *member = (struct rpc_member){
        .api = rpc->api, .account = pool_ref(account), .bytes = bytes, .request = *request};

    /* The entry outlives the call, so its request must not point into the call. */
    member->request.client_id = member->request.trace_id = "";
    member->request.deadline_us = 0;
    member->request.retry_after_ms = NULL;
    member->call.operation = STI_GROUP_GONE;

    char *at = text_put(member->texts, call->group, &member->call.group);
    at = text_put(at, call->member, &member->call.member_id);
    at = text_put(at, request->principal, &member->request.principal);
    (void)text_put(at, request->peer, &member->request.peer);

    struct rpc_member *oldest = NULL;
    pthread_mutex_lock(&shard->mu);
    if (shard->member_count == MEMBERS_MAX) {
        oldest = shard->members;
        shard->members = oldest->next;
        shard->member_count--;
    }

    struct rpc_member **end = &shard->members;
    while (*end != NULL) {
        end = &(*end)->next;
    }
    *end = member;
    shard->member_count++;
    pthread_mutex_unlock(&shard->mu);

    member_free(oldest);
}

static void on_gone(struct sti_group_call *call)
{
    struct rpc_member *member = call->user;
    struct rpc_api *api = member->api;
    member_free(member);
    (void)atomic_fetch_sub(&api->active, 1);
}

/* Notify the broker that a member's connection has closed. */
static void member_gone(struct rpc_member *member)
{
    struct rpc_api *api = member->api;

    member->call.struct_size = sizeof member->call;
    member->call.request = &member->request;
    member->call.done = on_gone;
    member->call.user = member;

    /* Count this as a call, so that the listener does not stop before on_gone has run. */
    (void)atomic_fetch_add(&api->active, 1);

    /* During a drain, a closed connection does not show that the member is gone. */
    if (atomic_load(&api->draining)) {
        on_gone(&member->call);
        return;
    }

    if (rpc_broker(api)->group_call(api->broker.self, &member->call, NULL) != STI_OK) {
        on_gone(&member->call);
    }
}

/* Remove a member from the list and notify the broker. @return false if there is none */
static bool member_lost(struct rpc_api *api, uint64_t connection, const char *group, const char *id)
{
    struct rpc_shard *shard = rpc_shard_at(api, connection);

    pthread_mutex_lock(&shard->mu);
    struct rpc_member *member = member_take(shard, connection, group, id);
    pthread_mutex_unlock(&shard->mu);

    if (member != NULL) {
        member_gone(member);
    }
    return member != NULL;
}

void rpc_connection_closed(struct rpc_api *api, uint64_t connection)
{
    while (member_lost(api, connection, NULL, NULL)) {
        /* Several members can use one connection. */
    }
}

void rpc_members_free(struct rpc_api *api)
{
    for (unsigned i = 0; i < RPC_SHARDS; i++) {
        while (api->shards[i].members != NULL) {
            struct rpc_member *member = api->shards[i].members;
            api->shards[i].members = member->next;
            member_free(member);
        }
    }
}

/* ---- PollAssignment ---- */

struct waiting_member {
    struct sti_group_poll call;
    bool has_response; /* @locks rpc->mu */
};

static void poll_respond(struct rpc_call *rpc, const struct sti_group_poll *call)
{
    Streamit__V1__PollAssignmentResponse response = STREAMIT__V1__POLL_ASSIGNMENT_RESPONSE__INIT;
    struct sti_slice packed;
    struct sti_err err;

    response.member_id = (char *)call->member;
    response.member_epoch = call->epoch;
    response.unchanged = call->unchanged;
    response.n_assigned = call->assigned_count;

    response.assigned = partitions_out(rpc, call->assigned_count, call->assigned);
    if (response.assigned == NULL) {
        rpc_no_memory(rpc);
        return;
    }

    if (rpc_charge(rpc, &response.base, &err) != STI_OK) {
        /* Act as if the response had been lost, so the next poll gets it. The member still needs
         * its id, or it would join a second time. */
        response.member_epoch = call->member_epoch;
        response.unchanged = true;
        response.n_assigned = 0;
    }

    if (rpc_pack(&rpc->arena, &response.base, &packed)) {
        rpc_respond_slices(rpc, &packed, 1);
    } else {
        rpc_no_memory(rpc);
    }
}

/* Respond to a poll that a drain has cancelled. */
static void poll_drained(struct rpc_call *rpc, const struct sti_group_poll *call)
{
    const struct sti_host *host = rpc->api->host;
    struct sti_err err;

    /* If the node stays ready, only this listener ends, and the coordinator is still here. A client
     * that has no member id yet cannot be told "unchanged". */
    if (host->node_state(host->ctx) == STI_NODE_READY && call->member_id[0] != '\0') {
        poll_respond(rpc, &(struct sti_group_poll){.member = call->member_id,
                                                   .member_epoch = call->member_epoch,
                                                   .epoch = call->member_epoch,
                                                   .unchanged = true});
    } else {
        fail(rpc, rpc_shutting_down(rpc->api, &err), &err, -1, 0);
    }
}

static void on_polled(struct sti_group_poll *call)
{
    struct rpc_call *rpc = call->user;
    struct waiting_member *member = rpc->state;

    if (call->status == STI_OK) { /* before the check of `closed`, so no close is missed */
        member_remember(rpc, call);
    }

    pthread_mutex_lock(&rpc->mu);
    member->has_response = true;
    bool closed = rpc->closed;
    pthread_mutex_unlock(&rpc->mu);

    rpc_delayed_remove(rpc);
    if (closed) { /* the client is gone */
        rpc_metrics_count(rpc, STI_E_CANCELLED, 0);

        /* The connection may have closed before the member was listed. */
        if (call->status == STI_OK) {
            (void)member_lost(rpc->api, rpc->request.connection, call->group, call->member);
        }
    } else if (call->status == STI_E_CANCELLED && atomic_load(&rpc->api->draining)) {
        poll_drained(rpc, call);
    } else if (call->status != STI_OK) {
        fail(rpc, call->status, &call->err, call->leader_hint, call->retry_after_ms);
    } else {
        poll_respond(rpc, call);
    }

    rpc_unref(rpc);
}

/* @locks rpc->mu held */
static void poll_cancel(struct rpc_call *rpc)
{
    struct waiting_member *member = rpc->state;
    if (rpc->with_broker && !member->has_response) {
        /* A drain is not the member's fault, so it does not count as a lost client. */
        bool client_gone = rpc->closed || !atomic_load(&rpc->api->draining);
        rpc_broker(rpc->api)->group_poll_cancel(rpc->api->broker.self, &member->call, client_gone);
    }
}

void rpc_poll_assignment_drain(struct rpc_call *rpc)
{
    pthread_mutex_lock(&rpc->mu);
    poll_cancel(rpc);
    pthread_mutex_unlock(&rpc->mu);
}

static struct waiting_member *member_new(struct rpc_call *rpc,
                                         const Streamit__V1__PollAssignmentRequest *request,
                                         struct sti_err *err)
{
    struct sti_group_row **owned = partitions_in(rpc, request->n_owned, request->owned, err);
    struct waiting_member *member = net_arena_alloc(&rpc->arena, 1, sizeof *member);
    if (owned == NULL || member == NULL) {
        return NULL;
    }

    /* A member reports the partitions that it cannot read. Codes are positive in the protocol, and
     * negative in the broker. */
    for (size_t i = 0; i < request->n_owned; i++) {
        const Streamit__V1__Error *error = request->owned[i]->error;
        if (error != NULL && (int)error->code > 0) {
            owned[i]->status = -(int)error->code;
        }
    }

    member->call = (struct sti_group_poll){
        .struct_size = sizeof member->call,
        .member_epoch = request->member_epoch,
        .request = &rpc->request,
        .group = request->group,
        .member_id = request->member_id,
        .instance_id = request->instance_id,
        .topics = (const char *const *)request->topics,
        .owned = (const struct sti_group_row *const *)owned,
        .topic_count = (uint32_t)request->n_topics,
        .owned_count = (uint32_t)request->n_owned,
        .session_timeout_ms = request->session_timeout_ms,
        .rebalance_timeout_ms = request->rebalance_timeout_ms,
        .start = {.timestamp_ms = request->start_timestamp_ms,
                  .offset = request->known_start_offset_case == 0 ? -1 : request->start_offset},
        .leader_hint = -1,
        .done = on_polled,
        .user = rpc};
    rpc->state = member;
    return member;
}

void rpc_poll_assignment_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(PollAssignmentRequest, poll_assignment_request)

    struct rpc_api *api = rpc->api;
    const struct sti_broker *broker = rpc_broker(api);
    struct sti_err err;

    /* member_new sets the error only if the partitions are the cause. */
    (void)sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a request");
    struct waiting_member *member = member_new(rpc, request, &err);
    int rc = member == NULL ? err.code : STI_OK;

    /* From now on, a closed connection ends this call, which notifies the broker. */
    member_forget(rpc, request->group, request->member_id);
    rpc_delayed_add(rpc);

    if (rc == STI_OK) {
        rc = rpc_client_wait(rpc, &err);
    }

    rpc_ref(rpc); /* for the broker */
    if (rc == STI_OK) {
        rc = broker->group_poll(api->broker.self, &member->call, &err);
    }

    if (rc != STI_OK) {
        rpc_delayed_remove(rpc);
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    } else {
        /* A close or a drain before this point could not cancel the poll, so check for both. */
        pthread_mutex_lock(&rpc->mu);
        rpc->with_broker = true;
        if (rpc->closed || atomic_load(&api->draining)) {
            poll_cancel(rpc);
        }
        pthread_mutex_unlock(&rpc->mu);
    }

    rpc_unref(rpc);
}

/* ---- responses of the other calls ---- */

/* CommitOffsetsResponse, FetchOffsetsResponse and ResetOffsetsResponse have the same one field. */
static void respond_partitions(struct rpc_call *rpc, uint32_t count,
                               const struct sti_group_row *const *parts)
{
    Streamit__V1__CommitOffsetsResponse response = STREAMIT__V1__COMMIT_OFFSETS_RESPONSE__INIT;

    response.n_partitions = count;
    response.partitions = partitions_out(rpc, count, parts);
    if (response.partitions != NULL) {
        rpc_respond(rpc, &response.base);
    } else {
        rpc_no_memory(rpc);
    }
}

/* Return a name for a string field, which must be UTF-8. Kafka clients choose any bytes. */
static char *text(struct rpc_call *rpc, const char *from)
{
    if (from == NULL) {
        return (char *)"";
    }
    if (is_utf8(from)) {
        return (char *)from;
    }

    size_t len = strlen(from);
    char *copy = net_arena_strndup(&rpc->arena, from, len);
    if (copy == NULL) {
        return (char *)"?";
    }

    rpc_text_sanitize((uint8_t *)copy, len);
    return copy;
}

static Streamit__V1__GroupType type_of(const struct sti_group_info *group)
{
    if (group->kind == STI_GROUP_QUEUE) {
        return STREAMIT__V1__GROUP_TYPE__GROUP_QUEUE;
    }
    return STREAMIT__V1__GROUP_TYPE__GROUP_CONSUMER;
}

static void respond_list(struct rpc_call *rpc, const struct sti_group_call *call)
{
    Streamit__V1__ListGroupsResponse response = STREAMIT__V1__LIST_GROUPS_RESPONSE__INIT;
    Streamit__V1__GroupSummary *groups =
        net_arena_alloc(&rpc->arena, call->group_count + 1u, sizeof *groups);

    response.groups = (Streamit__V1__GroupSummary **)net_arena_alloc(
        &rpc->arena, call->group_count + 1u, sizeof(void *));
    if (groups == NULL || response.groups == NULL) {
        rpc_no_memory(rpc);
        return;
    }

    /* Each node lists only its own groups. Without the next node, the client's list would be
     * incomplete. */
    response.next_node = rpc_leader_hint(rpc, &rpc->arena, call->leader_hint);
    if (response.next_node == NULL) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_UNAVAILABLE,
                          "this node does not know which nodes own groups: it has no contact to a "
                          "quorum of voters, or is not in service");
        fail(rpc, err.code, &err, -1, 0);
        return;
    }

    for (uint32_t i = 0; i < call->group_count; i++) {
        const struct sti_group_info *from = call->groups[i];
        streamit__v1__group_summary__init(&groups[i]);
        groups[i].group = text(rpc, from->name);
        groups[i].state = (Streamit__V1__GroupState)from->state;
        groups[i].members = (int32_t)from->member_count;
        groups[i].type = type_of(from);
        response.groups[i] = &groups[i];
    }

    response.n_groups = call->group_count;
    response.incomplete = text(rpc, call->err.msg);
    rpc_respond(rpc, &response.base);
}

static bool members_out(struct rpc_call *rpc, const struct sti_group_info *from,
                        Streamit__V1__DescribeGroupResponse *response)
{
    Streamit__V1__MemberDescription *members =
        net_arena_alloc(&rpc->arena, from->member_count + 1u, sizeof *members);

    response->members = (Streamit__V1__MemberDescription **)net_arena_alloc(
        &rpc->arena, from->member_count + 1u, sizeof(void *));
    if (members == NULL || response->members == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < from->member_count; i++) {
        streamit__v1__member_description__init(&members[i]);
        members[i].member_id = text(rpc, from->members[i]->id);
        members[i].instance_id = text(rpc, from->members[i]->instance_id);
        members[i].client_id = text(rpc, from->members[i]->client_id);
        members[i].host = text(rpc, from->members[i]->host);
        response->members[i] = &members[i];
    }

    response->n_members = from->member_count;
    return true;
}

static bool progress_out(struct rpc_call *rpc, const struct sti_group_row *part,
                         Streamit__V1__GroupOffset *out)
{
    out->queue = net_arena_alloc(&rpc->arena, 1, sizeof *out->queue);
    if (out->queue == NULL) {
        return false;
    }

    streamit__v1__queue_progress__init(out->queue);
    out->queue->delivered_end = part->delivered_end;
    out->queue->unfinished = part->unfinished;
    out->queue->dead_waiting = part->dead_waiting;
    out->queue->dead = part->dead;
    out->queue->failed = sti_group_row_failed(part);
    out->queue->lag_known = sti_group_row_lag(part) >= 0;
    out->queue->lag = sti_group_row_lag(part);
    return true;
}

static bool offsets_out(struct rpc_call *rpc, const struct sti_group_info *from,
                        Streamit__V1__DescribeGroupResponse *response)
{
    Streamit__V1__GroupPartition **committed = partitions_out(rpc, from->row_count, from->rows);
    Streamit__V1__GroupOffset *offsets =
        net_arena_alloc(&rpc->arena, from->row_count + 1u, sizeof *offsets);

    response->partitions = (Streamit__V1__GroupOffset **)net_arena_alloc(
        &rpc->arena, from->row_count + 1u, sizeof(void *));
    if (committed == NULL || offsets == NULL || response->partitions == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < from->row_count; i++) {
        streamit__v1__group_offset__init(&offsets[i]);
        offset_out(from->rows[i], committed[i]); /* an error only concerns the end and the lag */
        offsets[i].committed = committed[i];
        offsets[i].end = from->rows[i]->end;
        offsets[i].log_start = from->rows[i]->start;
        offsets[i].read_error = (Streamit__V1__ErrorCode)-from->rows[i]->read_status;
        offsets[i].lag_ms = from->rows[i]->lag_ms;
        offsets[i].member_id = text(rpc, from->rows[i]->member_id);
        response->partitions[i] = &offsets[i];

        if (from->kind == STI_GROUP_QUEUE && !progress_out(rpc, from->rows[i], &offsets[i])) {
            return false;
        }
    }

    response->n_partitions = from->row_count;
    return true;
}

_Static_assert((int)STREAMIT__V1__GROUP_WAIT_KIND__WAIT_OFFSETS == (int)STI_WAIT_OFFSETS,
               "the kinds of waits have the same numbers");

static bool waits_out(struct rpc_call *rpc, const struct sti_group_info *from,
                      Streamit__V1__DescribeGroupResponse *response)
{
    struct rpc_list list = {.arena = &rpc->arena};
    for (uint32_t i = 0; i < from->wait_count; i++) {
        const struct sti_group_wait *wait = from->waits[i];
        Streamit__V1__GroupWait *out = rpc_list_add(&list, sizeof *out);
        if (out == NULL) {
            return false;
        }

        streamit__v1__group_wait__init(out);
        out->kind = (Streamit__V1__GroupWaitKind)wait->kind;
        out->producer_id = wait->producer_id;
        out->age_ms = wait->age_ms;
        out->topic = text(rpc, wait->topic);
        out->partition = wait->partition;
        out->offset = wait->offset;
        out->partitions = wait->partition_count;
    }

    response->waits = (Streamit__V1__GroupWait **)list.rows;
    response->n_waits = list.count;
    return true;
}

static void respond_description(struct rpc_call *rpc, const struct sti_group_info *from)
{
    Streamit__V1__DescribeGroupResponse response = STREAMIT__V1__DESCRIBE_GROUP_RESPONSE__INIT;

    response.group = (char *)from->name;
    response.state = (Streamit__V1__GroupState)from->state;
    response.epoch = from->epoch;
    response.type = type_of(from);

    Streamit__V1__GroupRebalances rebalances = STREAMIT__V1__GROUP_REBALANCES__INIT;
    if (from->rebalances != NULL) {
        rebalances.count = from->rebalances->count;
        rebalances.first_ms = from->rebalances->first_ms;
        rebalances.last_ms = from->rebalances->last_ms;
        rebalances.departure = text(rpc, from->rebalances->departure);
        response.rebalances = &rebalances;
    }
    if (from->awaited_member != NULL) {
        response.awaited_member = text(rpc, from->awaited_member);
    }

    struct sti_err err;
    int rc = rpc_group_settings_describe(rpc, &response, &err);
    if (rc != STI_OK && rc != STI_E_UNSUPPORTED) {
        rpc_finish(rpc, rc, &err);
        return;
    }

    if (!members_out(rpc, from, &response)) {
        goto no_memory;
    }
    if (!offsets_out(rpc, from, &response)) {
        goto no_memory;
    }
    if (!waits_out(rpc, from, &response)) {
        goto no_memory;
    }

    rpc_respond(rpc, &response.base);
    return;

no_memory:
    rpc_no_memory(rpc);
}

/* Describe a group that does not exist by its settings. Without any, the call fails. */
static void respond_missing(struct rpc_call *rpc, const struct sti_group_call *call)
{
    Streamit__V1__DescribeGroupResponse response = STREAMIT__V1__DESCRIBE_GROUP_RESPONSE__INIT;
    struct sti_err err;

    response.group = (char *)call->group;
    response.type = STREAMIT__V1__GROUP_TYPE__GROUP_QUEUE;

    /* Every name has the default settings, so only one that was set for this group counts. */
    int rc = rpc_group_settings_describe(rpc, &response, &err);
    for (size_t i = 0; rc == STI_OK && i < response.n_config; i++) {
        if (response.config[i]->source == STREAMIT__V1__CONFIG_SOURCE__CONFIG_GROUP) {
            response.settings_only = true;
        }
    }

    if (rc == STI_OK && !response.settings_only) {
        response.type = STREAMIT__V1__GROUP_TYPE__GROUP_CONSUMER;
        rc = rpc_group_settings_describe(rpc, &response, &err);
        response.settings_only = rc == STI_OK && response.n_config > 0;
    }

    if (response.settings_only) {
        rpc_respond(rpc, &response.base);
    } else if (rc != STI_OK && rc != STI_E_UNSUPPORTED) {
        rpc_finish(rpc, rc, &err);
    } else {
        rpc_finish(rpc, call->status, &call->err);
    }
}

struct operation {
    struct sti_group_call call; /* first */
    struct sti_task response;
};

static void on_response_task(struct sti_task *task)
{
    const struct sti_group_call *call = &STI_CONTAINER_OF(task, struct operation, response)->call;
    struct rpc_call *rpc = call->user;
    respond_partitions(rpc, call->row_count, (const struct sti_group_row *const *)call->rows);
    rpc_unref(rpc);
}

/* Replace a borrowed string, which may be NULL, with a copy. @return false without memory */
static bool keep_text(struct rpc_call *rpc, const char **borrowed)
{
    if (*borrowed == NULL || **borrowed == '\0') {
        *borrowed = NULL;
        return true;
    }

    size_t len = strlen(*borrowed);
    if (net_arena_check(&rpc->arena, len, NULL) != STI_OK) {
        return false;
    }

    const char *copy = net_arena_strndup(&rpc->arena, *borrowed, len);
    if (copy == NULL) {
        return false;
    }

    *borrowed = copy;
    return true;
}

/* Copy the strings of the partitions that are valid only during `done`: the error messages, and the
 * metadata of a read. Consecutive errors with one message share a copy.
 * @return false without memory */
static bool keep_partitions(struct rpc_call *rpc, const struct sti_group_call *call)
{
    const char *message = NULL;
    const char *copy = NULL;

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *part = call->rows[i];
        if (part->status != STI_OK && part->message != message) {
            message = copy = part->message;
            if (!keep_text(rpc, &copy)) {
                return false;
            }
        }

        if (part->status != STI_OK) {
            part->message = copy;
        } else if (call->operation == STI_GROUP_OFFSETS && !keep_text(rpc, &part->metadata)) {
            return false;
        }
    }

    return true;
}

static void on_called(struct sti_group_call *call)
{
    struct rpc_call *rpc = call->user;

    /* The responses to LeaveGroup, DeleteGroup and DeleteOffsets have no fields. */
    Streamit__V1__LeaveGroupResponse empty = STREAMIT__V1__LEAVE_GROUP_RESPONSE__INIT;

    if (call->status == STI_E_NOT_FOUND && call->operation == STI_GROUP_DESCRIBE) {
        respond_missing(rpc, call);
    } else if (call->status != STI_OK) {
        fail(rpc, call->status, &call->err, call->leader_hint, call->retry_after_ms);
    } else if (call->operation == STI_GROUP_COMMIT || call->operation == STI_GROUP_OFFSETS) {
        /* A long response would delay other clients on this thread. Without memory for the copies,
         * it is encoded here all the same. */
        if (call->row_count > INLINE_OFFSETS_MAX && keep_partitions(rpc, call)) {
            struct operation *op = STI_CONTAINER_OF(call, struct operation, call);
            op->response.run = on_response_task;
            rpc_post(rpc, &op->response);
            return;
        }
        respond_partitions(rpc, call->row_count, (const struct sti_group_row *const *)call->rows);
    } else if (call->operation == STI_GROUP_RESET) {
        respond_partitions(rpc, call->groups[0]->row_count, call->groups[0]->rows);
    } else if (call->operation == STI_GROUP_LIST) {
        respond_list(rpc, call);
    } else if (call->operation == STI_GROUP_DESCRIBE) {
        respond_description(rpc, call->groups[0]);
    } else {
        rpc_respond(rpc, &empty.base);
    }

    rpc_unref(rpc);
}

/* ---- requests of the other calls ---- */

/* Start a group call like `given`, with these partitions. */
static void call_begin(struct rpc_call *rpc, const struct sti_group_call *given, size_t count,
                       Streamit__V1__GroupPartition *const *partitions)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct sti_err err;

    (void)sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a request");
    struct sti_group_call *call = net_arena_alloc(&rpc->arena, 1, sizeof(struct operation));
    if (call == NULL) {
        goto refuse;
    }

    struct sti_group_row **parts = partitions_in(rpc, count, partitions, &err);
    if (parts == NULL) {
        goto refuse;
    }

    /* These requests are short, but the broker builds a long list for them. */
    bool builds_list = given->operation == STI_GROUP_LIST ||
                       given->operation == STI_GROUP_DESCRIBE ||
                       given->operation == STI_GROUP_RESET;
    if (builds_list && net_arena_reserve(&rpc->arena, LISTING_BYTES, &err) != STI_OK) {
        goto refuse;
    }

    *call = *given;
    call->struct_size = sizeof *call;
    call->request = &rpc->request;
    call->rows = parts;
    call->row_count = (uint32_t)count;
    call->leader_hint = -1;
    call->done = on_called;
    call->user = rpc;

    sti_err_clear(&err);
    int rc = broker->group_call(rpc->api->broker.self, call, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
    return;

refuse:
    rpc_finish(rpc, err.code, &err);
    rpc_unref(rpc);
}

void rpc_commit_offsets_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(CommitOffsetsRequest, commit_offsets_request)

    /* The broker uses the transaction after this function returns, so it is in the arena. */
    struct sti_transaction *transaction = NULL;
    if (request->transaction != NULL) {
        transaction = net_arena_alloc(&rpc->arena, 1, sizeof *transaction);
        if (transaction == NULL) {
            rpc_no_memory(rpc);
            rpc_unref(rpc);
            return;
        }
        *transaction = rpc_transaction_of(request->transaction);
    }

    call_begin(rpc,
               &(struct sti_group_call){.operation = STI_GROUP_COMMIT,
                                        .group = request->group,
                                        .member_id = request->member_id,
                                        .member_epoch = request->member_epoch,
                                        .transaction = transaction},
               request->n_partitions, request->partitions);
}

void rpc_fetch_offsets_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(FetchOffsetsRequest, fetch_offsets_request)

    /* Wait for offsets in open transactions. With an older offset, the client would process records
     * twice. */
    call_begin(rpc,
               &(struct sti_group_call){.operation = STI_GROUP_OFFSETS,
                                        .flags = STI_GROUP_AWAIT_STABLE,
                                        .group = request->group},
               request->n_partitions, request->partitions);
}

void rpc_leave_group_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(LeaveGroupRequest, leave_group_request)
    member_forget(rpc, request->group, request->member_id);
    call_begin(rpc,
               &(struct sti_group_call){.operation = STI_GROUP_LEAVE,
                                        .group = request->group,
                                        .member_id = request->member_id},
               0, NULL);
}

void rpc_list_groups_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ListGroupsRequest, list_groups_request)
    uint32_t flags = request->allow_partial ? STI_GROUP_ALLOW_PARTIAL : 0;
    call_begin(rpc, &(struct sti_group_call){.operation = STI_GROUP_LIST, .flags = flags}, 0, NULL);
}

void rpc_describe_group_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(DescribeGroupRequest, describe_group_request)
    call_begin(rpc,
               &(struct sti_group_call){.operation = STI_GROUP_DESCRIBE, .group = request->group},
               0, NULL);
}

void rpc_reset_offsets_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ResetOffsetsRequest, reset_offsets_request)

    Streamit__V1__GroupPartition part = STREAMIT__V1__GROUP_PARTITION__INIT;
    Streamit__V1__GroupPartition *parts[] = {&part};
    part.topic = request->topic;
    part.partition = request->known_partition_case == 0 ? -1 : request->partition;

    call_begin(rpc,
               &(struct sti_group_call){
                   .operation = STI_GROUP_RESET,
                   .group = request->group,
                   .flags = request->validate_only ? STI_GROUP_VALIDATE_ONLY : 0,
                   .start = {.timestamp_ms = request->timestamp_ms,
                             .offset = request->known_offset_case == 0 ? -1 : request->offset}},
               1, parts);
}

void rpc_delete_offsets_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(DeleteOffsetsRequest, delete_offsets_request)

    Streamit__V1__GroupPartition part = STREAMIT__V1__GROUP_PARTITION__INIT;
    Streamit__V1__GroupPartition *parts[] = {&part};
    part.topic = request->topic;

    call_begin(
        rpc,
        &(struct sti_group_call){.operation = STI_GROUP_DELETE_OFFSETS, .group = request->group}, 1,
        parts);
}

void rpc_delete_group_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(DeleteGroupRequest, delete_group_request)
    call_begin(rpc,
               &(struct sti_group_call){.operation = STI_GROUP_DELETE, .group = request->group}, 0,
               NULL);
}
