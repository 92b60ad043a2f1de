/* consume_member.c -- takes part in a group for a Consume stream, with the calls of any member:
 * PollAssignment, CommitOffsets and LeaveGroup. See consume.h.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "codec/status_map.h"
#include "consume.h"
#include "lib/base/xalloc.h"

enum {
    SESSION_MS_DEFAULT = 10000,
    ATTEMPT_MS = 1000,  /* the patience of one call */
    STALLED_MS = 5000,  /* a partition that fails for longer is reported to the coordinator */
    PAUSE_US = 200000,  /* between two commits, and between polls that do not wait */
    LEAVE_US = 2000000, /* the time for the last commit and for leaving */
    COMMIT_PARTITIONS_MAX = 2048
};

void rpc_consume_end(struct rpc_consume *consume, const struct sti_err *err)
{
    if (consume->ending) {
        return;
    }

    consume->ending = true;
    consume->next_commit_us = 0; /* the last commit does not wait for the usual pause */
    consume->leave_by_us = rpc_job_now_us(&consume->job) + LEAVE_US;
    consume->end = err != NULL ? *err : (struct sti_err){.code = STI_OK};
}

static void end_without_memory(struct rpc_consume *consume)
{
    struct sti_err err;
    (void)sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a member of a group");
    rpc_consume_end(consume, &err);
}

/* End the stream so that the client calls again. */
static void end_unavailable(struct rpc_consume *consume, const struct sti_err *cause)
{
    struct sti_err err;
    (void)sti_err_set(&err, STI_E_UNAVAILABLE, "the member has lost its partitions: %.200s",
                      cause->msg);
    rpc_consume_end(consume, &err);
}

/* End the stream if a call must not be tried again after this error. @return true if it may */
static bool retry_or_end(struct rpc_consume *consume, const struct sti_err *err)
{
    if (err->code == STI_E_UNKNOWN_MEMBER) {
        end_unavailable(consume, err);
        return false;
    }

    /* Polls and commits can be repeated, so an unknown outcome is no reason to stop. */
    if ((err->traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_INDEFINITE)) != 0) {
        return true;
    }

    rpc_consume_end(consume, err);
    return false;
}

/* ---- partitions ---- */

static size_t owned_size(const char *topic)
{
    return sizeof(struct rpc_owned) + strlen(topic) + 1;
}

void rpc_owned_seek(struct rpc_owned *owned, struct rpc_mark mark)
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

/* Start to read a new partition. If the client has no memory for it, the stream ends. */
static void owned_add(struct rpc_consume *consume, const Streamit__V1__GroupPartition *from)
{
    struct pool_account *account = consume->job.rpc->arena.account;
    size_t size = owned_size(from->topic);
    struct sti_err err;

    enum pool_verdict verdict = pool_take(account, size);
    if (verdict != POOL_OK) {
        (void)pool_refusal(account, verdict, STI_E_THROTTLED, &err);
        rpc_consume_end(consume, &err);
        return;
    }

    /* The name and the id are copied, because `from` is freed with its poll. */
    struct rpc_owned *owned = xcalloc(1, size);
    Streamit__V1__FetchPartition *partition = &owned->position.request;
    streamit__v1__fetch_partition__init(partition);
    partition->topic = memcpy(owned->topic, from->topic, size - sizeof *owned);
    partition->partition = from->partition;

    if (from->topic_id.len == sizeof owned->topic_id) {
        partition->topic_id.data =
            memcpy(owned->topic_id, from->topic_id.data, sizeof owned->topic_id);
        partition->topic_id.len = sizeof owned->topic_id;
    }

    owned->confirmed =
        (struct rpc_mark){from->offset, from->known_last_epoch_case == 0 ? -1 : from->last_epoch};
    owned->committed = from->offset;
    owned->assigned = true;
    rpc_owned_seek(owned, owned->confirmed);

    list_push_back(&consume->owned, &owned->node);
    consume->owned_count++;
    rpc_reader_add(&consume->reader, &owned->position);
}

static void owned_free(struct rpc_consume *consume, struct rpc_owned *owned)
{
    list_remove(&owned->node);
    consume->owned_count--;
    pool_give(consume->job.rpc->arena.account, owned_size(owned->topic));
    free(owned);
}

void rpc_member_free(struct rpc_consume *consume)
{
    LIST_FOR_EACH_SAFE (owned, &consume->owned, struct rpc_owned, node) {
        owned_free(consume, owned);
    }
}

/* Describe the first `max` partitions for which `wanted` is true, in the arena of a route.
 * @param of  out: the state of each of them @return NULL if memory has run out */
static Streamit__V1__GroupPartition **describe_owned(struct rpc_consume *consume,
                                                     struct rpc_route *route,
                                                     bool (*wanted)(const struct rpc_owned *owned),
                                                     size_t max, size_t *count,
                                                     struct rpc_owned ***of)
{
    struct net_arena *arena = &route->arena;
    size_t room = MIN(max, consume->owned_count) + 1;
    Streamit__V1__GroupPartition **partitions =
        (Streamit__V1__GroupPartition **)net_arena_alloc(arena, room, sizeof(void *));

    *of = (struct rpc_owned **)net_arena_alloc(arena, room, sizeof(void *));
    *count = 0;
    if (partitions == NULL || *of == NULL) {
        return NULL;
    }

    LIST_FOR_EACH (owned, &consume->owned, struct rpc_owned, node) {
        if (*count == max || (wanted != NULL && !wanted(owned))) {
            continue;
        }

        Streamit__V1__GroupPartition *partition = net_arena_alloc(arena, 1, sizeof *partition);
        if (partition == NULL) {
            return NULL;
        }

        streamit__v1__group_partition__init(partition);
        partition->topic = owned->topic;
        partition->partition = owned->position.request.partition;
        partition->topic_id = owned->position.request.topic_id;
        (*of)[*count] = owned;
        partitions[(*count)++] = partition;
    }

    return partitions;
}

/* ---- calls ---- */

static struct rpc_route *route_new(struct rpc_consume *consume, const char *path)
{
    struct rpc_route *route = rpc_route_new(&consume->job, rpc_method_of(path));
    if (route == NULL) {
        return NULL;
    }

    route->patience_ms = ATTEMPT_MS;
    route->arena.unchecked = true; /* the records that wait for the client must not stop it */
    route->deadline_us = consume->ending ? consume->leave_by_us : UINT64_MAX;
    return route;
}

/* Start a route. @param request  NULL if there was no memory for it @return NULL on failure */
static struct rpc_route *route_begin(struct rpc_consume *consume, struct rpc_route *route,
                                     ProtobufCMessage *request)
{
    struct sti_err err;

    if (route == NULL || request == NULL || rpc_route_request(route, request, &err) != STI_OK) {
        rpc_route_free(route);
        end_without_memory(consume);
        return NULL;
    }

    /* A route that is done at once has no subcall that would wake the job. */
    if (rpc_route_step(route)) {
        rpc_job_wake(&consume->job, /*here=*/false);
    }
    return route;
}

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

/* ---- the assignment ---- */

static int compare(const char *topic, int32_t partition, const ProtobufCBinaryData *id,
                   const Streamit__V1__GroupPartition *with)
{
    if (partition != with->partition) {
        return partition > with->partition ? 1 : -1;
    }

    int order = strcmp(topic, with->topic);
    if (order != 0) {
        return order;
    }

    /* A topic that was created again under its name is another topic. That shows only if both sides
     * have an id. */
    if (id->len == 0 || id->len != with->topic_id.len) {
        return 0;
    }
    return memcmp(id->data, with->topic_id.data, id->len);
}

static int compare_assigned(const void *a, const void *b)
{
    const Streamit__V1__GroupPartition *x = *(Streamit__V1__GroupPartition *const *)a;
    return compare(x->topic, x->partition, &x->topic_id, *(Streamit__V1__GroupPartition *const *)b);
}

static int compare_owned(const void *key, const void *b)
{
    const Streamit__V1__FetchPartition *x = &((const struct rpc_owned *)key)->position.request;
    return compare(x->topic, x->partition, &x->topic_id, *(Streamit__V1__GroupPartition *const *)b);
}

static void assignment_apply(struct rpc_consume *consume, Streamit__V1__GroupPartition **partitions,
                             size_t count)
{
    enum { KNOWN = -1 }; /* marks the offset of a partition that the member already owns */

    /* An empty assignment has a NULL array, which qsort and bsearch must not get. */
    if (count > 0) {
        qsort((void *)partitions, count, sizeof(void *), compare_assigned);
    }

    LIST_FOR_EACH (owned, &consume->owned, struct rpc_owned, node) {
        Streamit__V1__GroupPartition **found = NULL;
        if (count > 0) {
            found = (Streamit__V1__GroupPartition **)bsearch(owned, (void *)partitions, count,
                                                             sizeof(void *), compare_owned);
        }

        owned->assigned = found != NULL;
        if (found != NULL) {
            (*found)->offset = KNOWN;
        } else {
            /* It stays owned until what was sent is committed; see release_revoked. */
            rpc_reader_remove(&owned->position);
            consume->revoking = true;
        }
    }

    for (size_t i = 0; i < count && !consume->ending; i++) {
        if (partitions[i]->offset != KNOWN) {
            owned_add(consume, partitions[i]);
        }
    }
}

static void poll_begin(struct rpc_consume *consume)
{
    const Streamit__V1__ConsumeRequest *from = consume->request;
    Streamit__V1__PollAssignmentRequest request = STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__INIT;
    struct rpc_route *route = route_new(consume, RPC_API "PollAssignment");

    request.group = from->group;
    request.member_id = consume->member_id;
    request.member_epoch = consume->member_epoch;
    request.instance_id = from->instance_id;
    request.n_topics = from->n_topics;
    request.topics = from->topics;
    request.session_timeout_ms = from->session_timeout_ms;
    request.start_timestamp_ms = from->start_timestamp_ms;

    /* max_poll_interval_ms limits each response instead. */
    request.rebalance_timeout_ms = INT32_MAX;

    /* This includes the revoked partitions: leaving one out is what releases it. */
    struct rpc_owned **of = NULL;
    if (route != NULL) {
        request.owned = describe_owned(consume, route, NULL, SIZE_MAX - 1, &request.n_owned, &of);
    }

    consume->polled_us = rpc_job_now_us(&consume->job);
    for (size_t i = 0; request.owned != NULL && i < request.n_owned; i++) {
        if (rpc_position_failing_ms(&of[i]->position, consume->polled_us) > STALLED_MS) {
            request.owned[i]->error = rpc_error_new(&route->arena, of[i]->position.failure, NULL);
        }
    }

    consume->poll = route_begin(consume, route, request.owned == NULL ? NULL : &request.base);
}

static void poll_failed(struct rpc_consume *consume, const struct sti_err *err, uint64_t now_us)
{
    uint32_t asked_ms = consume->request->session_timeout_ms;
    uint32_t session_ms = SESSION_MS_DEFAULT;
    if (asked_ms != 0) {
        session_ms = MAX(asked_ms, (uint32_t)ATTEMPT_MS);
    }

    if (consume->failing_since_us == 0) {
        consume->failing_since_us = now_us;
    }

    consume->next_poll_us = now_us + PAUSE_US;
    if (err->code == STI_E_UNKNOWN_MEMBER && consume->member_epoch == 0) {
        /* The former coordinator has not stored the join. Nothing was assigned, so join again. */
        consume->member_id[0] = '\0';
    } else if (!retry_or_end(consume, err)) {
        return;
    }

    /* After a whole session without a poll, other members may have the partitions. */
    if (now_us > consume->failing_since_us + session_ms * UINT64_C(1000)) {
        end_unavailable(consume, err);
    }
}

static void poll_end(struct rpc_consume *consume)
{
    struct rpc_route *route = consume->poll;
    struct sti_err err;
    Streamit__V1__PollAssignmentResponse *response =
        response_of(route, &streamit__v1__poll_assignment_response__descriptor, &err);
    uint64_t now_us = rpc_job_now_us(&consume->job);
    bool cancelled = route->reason.code != STI_OK;

    consume->poll = NULL;
    consume->next_poll_us = 0;

    if (response != NULL) {
        consume->failing_since_us = 0;
        consume->member_epoch = response->member_epoch;
        (void)snprintf(consume->member_id, sizeof consume->member_id, "%s", response->member_id);

        if (!response->unchanged && !consume->ending) {
            assignment_apply(consume, response->assigned, response->n_assigned);
        } else if (!cancelled) {
            /* Polls that return at once without a change must not become a busy loop. */
            consume->next_poll_us = consume->polled_us + PAUSE_US;
        }
    } else if (err.code != STI_E_CANCELLED) {
        poll_failed(consume, &err, now_us);
    }

    rpc_route_free(route);
}

static void poll_cancel(struct rpc_consume *consume)
{
    struct sti_err err;

    (void)sti_err_set(&err, STI_E_CANCELLED, "the poll was cancelled");
    consume->next_poll_us = 0;

    if (consume->poll != NULL) {
        rpc_route_cancel(consume->poll, &err);
    }
}

/* Release the revoked partitions that are finished, and tell the coordinator at once. One that has
 * been assigned again meanwhile is read on. */
static void release_revoked(struct rpc_consume *consume)
{
    consume->revoking = false;
    LIST_FOR_EACH_SAFE (owned, &consume->owned, struct rpc_owned, node) {
        if (owned->position.wanted) {
            continue;
        }

        /* The next member begins at the committed offset, so an earlier release would make it
         * repeat records. */
        bool in_use = owned->position.round != NULL || owned->deliveries > 0 || owned->committing;
        if (in_use || owned->committed != owned->confirmed.offset) {
            consume->revoking = true;
        } else if (owned->assigned) {
            /* The unsent deliveries were dropped, so their records must be fetched again. */
            rpc_owned_seek(owned, owned->confirmed);
            rpc_reader_add(&consume->reader, &owned->position);
        } else {
            owned_free(consume, owned);
            poll_cancel(consume);
        }
    }
}

/* ---- commits ---- */

static bool is_uncommitted(const struct rpc_owned *owned)
{
    return owned->committed != owned->confirmed.offset;
}

static void commit_begin(struct rpc_consume *consume)
{
    Streamit__V1__CommitOffsetsRequest *request = &consume->commit_request;
    struct rpc_route *route = route_new(consume, RPC_API "CommitOffsets");

    streamit__v1__commit_offsets_request__init(request);
    request->group = consume->request->group;
    request->member_id = consume->member_id;
    request->member_epoch = consume->member_epoch;
    if (route != NULL) {
        request->partitions = describe_owned(consume, route, is_uncommitted, COMMIT_PARTITIONS_MAX,
                                             &request->n_partitions, &consume->commit_owned);
    }

    /* A full request may have left partitions out. */
    consume->dirty = request->n_partitions == COMMIT_PARTITIONS_MAX;
    consume->next_commit_us = rpc_job_now_us(&consume->job) + PAUSE_US;

    if (request->partitions != NULL && request->n_partitions == 0) {
        rpc_route_free(route);
        return;
    }

    for (size_t i = 0; request->partitions != NULL && i < request->n_partitions; i++) {
        Streamit__V1__GroupPartition *partition = request->partitions[i];
        struct rpc_owned *owned = consume->commit_owned[i];
        owned->committing = true;
        partition->known_offset_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET;
        partition->offset = owned->confirmed.offset;
        partition->known_last_epoch_case =
            STREAMIT__V1__GROUP_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
        partition->last_epoch = owned->confirmed.epoch;

        /* Those that did not fit come first next time. */
        list_remove(&owned->node);
        list_push_back(&consume->owned, &owned->node);
    }

    consume->commit =
        route_begin(consume, route, request->partitions == NULL ? NULL : &request->base);
}

/* A commit that has failed also fails a stream that the client has ended. */
static void commit_failed(struct rpc_consume *consume, const struct sti_err *err)
{
    bool again = retry_or_end(consume, err);
    consume->dirty = again;
    if (consume->ending && consume->end.code == STI_OK && !again) {
        consume->end = *err;
    }
}

static void commit_end(struct rpc_consume *consume)
{
    const Streamit__V1__CommitOffsetsRequest *request = &consume->commit_request;
    struct sti_err err;
    const Streamit__V1__CommitOffsetsResponse *response =
        response_of(consume->commit, &streamit__v1__commit_offsets_response__descriptor, &err);

    for (size_t i = 0; i < request->n_partitions; i++) {
        struct rpc_owned *owned = consume->commit_owned[i];
        owned->committing = false;
        if (response == NULL || i >= response->n_partitions) {
            continue;
        }

        const Streamit__V1__Error *error = response->partitions[i]->error;
        int code = error == NULL ? STI_OK : -(int)error->code;

        /* After these errors the partition is gone or is another member's. */
        bool is_lost =
            code == STI_E_FENCED || code == STI_E_UNKNOWN_TOPIC || code == STI_E_UNKNOWN_PARTITION;
        if (code == STI_OK || is_lost) {
            owned->committed = request->partitions[i]->offset;
        } else if (error != NULL) {
            (void)sti_err_set(&err, code, "%s", error->message);
        }
    }

    rpc_route_free(consume->commit);
    consume->commit = NULL;

    if (err.code != STI_OK) {
        commit_failed(consume, &err);
    } else if (consume->ending || consume->revoking) {
        /* Other members are waiting for these partitions, so the next commit has no pause. */
        consume->next_commit_us = 0;
    }
}

static void commit_step(struct rpc_consume *consume)
{
    if (consume->commit != NULL && rpc_route_step(consume->commit)) {
        commit_end(consume);
    }
    if (consume->commit != NULL || !consume->dirty) {
        return;
    }

    if (rpc_job_now_us(&consume->job) >= consume->next_commit_us) {
        commit_begin(consume);
    } else {
        rpc_job_wake_at(&consume->job, consume->next_commit_us);
    }
}

/* ---- steps ---- */

void rpc_member_step(struct rpc_consume *consume)
{
    /* In this order: a commit allows a release, and the next poll reports it. */
    commit_step(consume);
    if (consume->revoking) {
        release_revoked(consume);
    }

    if (consume->poll != NULL && rpc_route_step(consume->poll)) {
        poll_end(consume);
        if (consume->revoking) { /* the next step may be able to release them */
            rpc_job_wake(&consume->job, /*here=*/false);
        }
    }

    if (consume->poll != NULL || consume->ending) {
        return;
    }

    if (rpc_job_now_us(&consume->job) >= consume->next_poll_us) {
        poll_begin(consume);
    } else {
        rpc_job_wake_at(&consume->job, consume->next_poll_us);
    }
}

static void leave_begin(struct rpc_consume *consume)
{
    Streamit__V1__LeaveGroupRequest request = STREAMIT__V1__LEAVE_GROUP_REQUEST__INIT;
    request.group = consume->request->group;
    request.member_id = consume->member_id;
    consume->leave = route_begin(consume, route_new(consume, RPC_API "LeaveGroup"), &request.base);
}

bool rpc_member_leave(struct rpc_consume *consume)
{
    bool late = rpc_job_now_us(&consume->job) >= consume->leave_by_us;

    /* Commit first: the coordinator refuses the commits of a member that has left. */
    if (late) {
        consume->dirty = false;
    }
    commit_step(consume);
    bool committed = consume->commit == NULL && !consume->dirty;

    /* A member that is joining needs its id to leave. */
    if (late || (committed && consume->member_id[0] != '\0')) {
        poll_cancel(consume);
    } else {
        rpc_job_wake_at(&consume->job, consume->leave_by_us);
    }

    if (consume->poll != NULL && rpc_route_step(consume->poll)) {
        poll_end(consume);
    }
    if (!committed || consume->poll != NULL) {
        return false;
    }

    /* A stream may end with OK only if all that the client has confirmed is committed. */
    LIST_FOR_EACH (owned, &consume->owned, struct rpc_owned, node) {
        if (consume->end.code == STI_OK && is_uncommitted(owned)) {
            (void)sti_err_set(&consume->end, STI_E_UNAVAILABLE,
                              "the last confirmation was not committed in time");
        }
    }

    /* A static member keeps its partitions for its session. */
    bool is_static = consume->request->instance_id[0] != '\0';
    bool must_leave = consume->member_id[0] != '\0' && !is_static;
    if (must_leave && !consume->leave_decided && !late) {
        leave_begin(consume);
    }
    consume->leave_decided = true;

    /* The result does not matter: without LeaveGroup, the session expires. */
    if (consume->leave != NULL && rpc_route_step(consume->leave)) {
        rpc_route_free(consume->leave);
        consume->leave = NULL;
    }

    return consume->leave == NULL;
}
