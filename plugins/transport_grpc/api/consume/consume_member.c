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
    COMMIT_ROWS_MAX = 2048
};

void rpc_consume_end(struct rpc_consume *consume, const struct sti_err *err)
{
    if (!consume->ending) {
        consume->ending = true;
        consume->next_commit_us = 0;
        consume->leave_by_us = rpc_job_now_us(&consume->job) + LEAVE_US;
        consume->end = err != NULL ? *err : (struct sti_err){.code = STI_OK};
    }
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
    } else if ((err->traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_INDEFINITE)) == 0) {
        rpc_consume_end(consume, err);
    } else {
        return true;
    }
    return false;
}

/* ---- partitions ---- */

static size_t owned_size(const char *topic)
{
    return sizeof(struct rpc_owned) + strlen(topic) + 1;
}

void rpc_owned_seek(struct rpc_owned *owned, struct rpc_mark mark)
{
    Streamit__V1__FetchPartition *row = &owned->position.request;

    row->offset = mark.offset;
    row->last_epoch = mark.epoch;
    row->known_last_epoch_case = mark.epoch < 0
                                     ? STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH__NOT_SET
                                     : STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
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

    struct rpc_owned *owned = xcalloc(1, size);
    Streamit__V1__FetchPartition *row = &owned->position.request;
    streamit__v1__fetch_partition__init(row);
    row->topic = memcpy(owned->topic, from->topic, size - sizeof *owned);
    row->partition = from->partition;

    if (from->topic_id.len == sizeof owned->topic_id) {
        row->topic_id.data = memcpy(owned->topic_id, from->topic_id.data, sizeof owned->topic_id);
        row->topic_id.len = sizeof owned->topic_id;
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
 * @param of  out: the partition of each row @return NULL if memory has run out */
static Streamit__V1__GroupPartition **rows_of(struct rpc_consume *consume, struct rpc_route *route,
                                              bool (*wanted)(const struct rpc_owned *owned),
                                              size_t max, size_t *count, struct rpc_owned ***of)
{
    struct net_arena *arena = &route->arena;
    size_t room = MIN(max, consume->owned_count) + 1;
    Streamit__V1__GroupPartition **rows =
        (Streamit__V1__GroupPartition **)net_arena_alloc(arena, room, sizeof(void *));

    *of = (struct rpc_owned **)net_arena_alloc(arena, room, sizeof(void *));
    *count = 0;

    if (rows == NULL || *of == NULL) {
        return NULL;
    }

    LIST_FOR_EACH (owned, &consume->owned, struct rpc_owned, node) {
        if (*count == max || (wanted != NULL && !wanted(owned))) {
            continue;
        }

        Streamit__V1__GroupPartition *row = net_arena_alloc(arena, 1, sizeof *row);
        if (row == NULL) {
            return NULL;
        }

        streamit__v1__group_partition__init(row);
        row->topic = owned->topic;
        row->partition = owned->position.request.partition;
        row->topic_id = owned->position.request.topic_id;
        (*of)[*count] = owned;
        rows[(*count)++] = row;
    }

    return rows;
}

/* ---- calls ---- */

static struct rpc_route *route_new(struct rpc_consume *consume, const char *path)
{
    struct rpc_route *route = rpc_route_new(&consume->job, rpc_method_of(path));
    if (route != NULL) {
        route->patience_ms = ATTEMPT_MS;
        route->arena.unchecked = true; /* the records that wait for the client must not stop it */
        route->deadline_us = consume->ending ? consume->leave_by_us : UINT64_MAX;
    }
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

    if (rpc_route_step(route)) {
        rpc_job_wake(&consume->job, false);
    }
    return route;
}

/* Decode the response of a route that is done. @return NULL with `err` filled */
static void *response_of(struct rpc_route *route, const ProtobufCMessageDescriptor *type,
                         struct sti_err *err)
{
    const struct rpc_route_partition *partition = route->partitions;

    *err = partition->err;
    void *response =
        partition->has_response ? rpc_cursor_unpack(&route->arena, type, partition->result) : NULL;
    if (response == NULL && partition->has_response) {
        (void)sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }
    return response;
}

/* ---- the assignment ---- */

static int compare(const char *topic, int32_t partition, const ProtobufCBinaryData *id,
                   const Streamit__V1__GroupPartition *with)
{
    int order = (partition > with->partition) - (partition < with->partition);
    order = order != 0 ? order : strcmp(topic, with->topic);
    return order != 0 || id->len == 0 || id->len != with->topic_id.len
               ? order
               : memcmp(id->data, with->topic_id.data, id->len);
}

static int compare_rows(const void *a, const void *b)
{
    const Streamit__V1__GroupPartition *x = *(Streamit__V1__GroupPartition *const *)a;
    return compare(x->topic, x->partition, &x->topic_id, *(Streamit__V1__GroupPartition *const *)b);
}

static int compare_owned(const void *key, const void *b)
{
    const Streamit__V1__FetchPartition *x = &((const struct rpc_owned *)key)->position.request;
    return compare(x->topic, x->partition, &x->topic_id, *(Streamit__V1__GroupPartition *const *)b);
}

static void assignment_apply(struct rpc_consume *consume, Streamit__V1__GroupPartition **rows,
                             size_t count)
{
    enum { KNOWN = -1 }; /* marks the offset of a row that the member already owns */
    if (count > 0) {
        qsort((void *)rows, count, sizeof(void *), compare_rows);
    }

    LIST_FOR_EACH (owned, &consume->owned, struct rpc_owned, node) {
        Streamit__V1__GroupPartition **found =
            count == 0 ? NULL
                       : (Streamit__V1__GroupPartition **)bsearch(owned, (void *)rows, count,
                                                                  sizeof(void *), compare_owned);

        owned->assigned = found != NULL;
        if (found != NULL) {
            (*found)->offset = KNOWN;
        } else {
            rpc_reader_remove(&owned->position);
            consume->revoking = true;
        }
    }

    for (size_t i = 0; i < count && !consume->ending; i++) {
        if (rows[i]->offset != KNOWN) {
            owned_add(consume, rows[i]);
        }
    }
}

static void poll_begin(struct rpc_consume *consume)
{
    const Streamit__V1__ConsumeRequest *from = consume->request;
    Streamit__V1__PollAssignmentRequest request = STREAMIT__V1__POLL_ASSIGNMENT_REQUEST__INIT;
    struct rpc_route *route = route_new(consume, RPC_API "PollAssignment");
    struct rpc_owned **of;

    request.group = from->group;
    request.member_id = consume->member_id;
    request.member_epoch = consume->member_epoch;
    request.instance_id = from->instance_id;
    request.n_topics = from->n_topics;
    request.topics = from->topics;
    request.session_timeout_ms = from->session_timeout_ms;
    request.rebalance_timeout_ms =
        INT32_MAX; /* max_poll_interval_ms limits each response instead */
    request.start_timestamp_ms = from->start_timestamp_ms;
    request.owned =
        route == NULL ? NULL : rows_of(consume, route, NULL, SIZE_MAX - 1, &request.n_owned, &of);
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
    uint64_t session_us =
        (asked_ms == 0 ? SESSION_MS_DEFAULT : MAX(asked_ms, (uint32_t)ATTEMPT_MS)) * UINT64_C(1000);

    if (consume->failing_since_us == 0) {
        consume->failing_since_us = now_us;
    }

    consume->next_poll_us = now_us + PAUSE_US;
    if (retry_or_end(consume, err) && now_us > consume->failing_since_us + session_us) {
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
    }

    if (response != NULL && !response->unchanged && !consume->ending) {
        assignment_apply(consume, response->assigned, response->n_assigned);
    } else if (response != NULL && !cancelled) {
        consume->next_poll_us = consume->polled_us + PAUSE_US;
    } else if (response == NULL && err.code != STI_E_CANCELLED) {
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

        if (owned->position.round != NULL || owned->deliveries > 0 || owned->committing ||
            owned->committed != owned->confirmed.offset) {
            consume->revoking = true;
        } else if (owned->assigned) {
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
    request->partitions = route == NULL ? NULL
                                        : rows_of(consume, route, is_uncommitted, COMMIT_ROWS_MAX,
                                                  &request->n_partitions, &consume->commit_owned);
    consume->dirty = request->n_partitions == COMMIT_ROWS_MAX;
    consume->next_commit_us = rpc_job_now_us(&consume->job) + PAUSE_US;

    if (request->partitions != NULL && request->n_partitions == 0) {
        rpc_route_free(route);
        return;
    }

    for (size_t i = 0; request->partitions != NULL && i < request->n_partitions; i++) {
        Streamit__V1__GroupPartition *row = request->partitions[i];
        struct rpc_owned *owned = consume->commit_owned[i];
        owned->committing = true;
        row->known_offset_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_OFFSET_OFFSET;
        row->offset = owned->confirmed.offset;
        row->known_last_epoch_case = STREAMIT__V1__GROUP_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
        row->last_epoch = owned->confirmed.epoch;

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
        bool answered = response != NULL && i < response->n_partitions;
        const Streamit__V1__Error *error = answered ? response->partitions[i]->error : NULL;
        int code = error == NULL ? STI_OK : -(int)error->code;

        owned->committing = false;

        /* After these errors the partition is gone or is another member's. */
        if (answered && (code == STI_OK || code == STI_E_FENCED || code == STI_E_UNKNOWN_TOPIC ||
                         code == STI_E_UNKNOWN_PARTITION)) {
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
    commit_step(consume);
    if (consume->revoking) {
        release_revoked(consume);
    }

    if (consume->poll != NULL && rpc_route_step(consume->poll)) {
        poll_end(consume);
        if (consume->revoking) { /* the next step may be able to release them */
            rpc_job_wake(&consume->job, false);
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

    consume->dirty = consume->dirty && !late;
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

    LIST_FOR_EACH (owned, &consume->owned, struct rpc_owned, node) {
        if (consume->end.code == STI_OK && is_uncommitted(owned)) {
            (void)sti_err_set(&consume->end, STI_E_UNAVAILABLE,
                              "the last confirmation was not committed in time");
        }
    }

    /* A static member keeps its partitions for its session. */
    if (!consume->leave_decided && !late && consume->member_id[0] != '\0' &&
        consume->request->instance_id[0] == '\0') {
        leave_begin(consume);
    }

    consume->leave_decided = true;
    if (consume->leave != NULL && rpc_route_step(consume->leave)) {
        rpc_route_free(consume->leave);
        consume->leave = NULL;
    }

    return consume->leave == NULL;
}
