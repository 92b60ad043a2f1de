/* route.c -- sends the rows of a request to their nodes, and sends them again; see route.h.
 *
 * A row is sent again if nothing was done with it, or if it is repeatable. The rows of one
 * partition travel in one part. None is sent again after a later one was appended, so their order
 * is kept. In a stream they travel one at a time, because none may follow one that has failed.
 *
 * A fetch waits at all of its leaders. When one has responded, the other parts are cancelled, and
 * sent again without a wait. So no partition is starved by a faster node.
 */
#include "route.h"

#include <string.h>

enum {
    PAUSE_MIN_US = 10000,
    PAUSE_MAX_US = 500000,
    PAUSE_PART = 4,        /* a pause is this fraction of the time since the first failure */
    MARGIN_US = 50000,     /* the last error should reach the client before its deadline */
    FETCH_MAX_WAIT_MS = 1, /* the numbers of fields */
    FETCH_MAX_BYTES = 3,
    RESULT_ERROR = 3,
    RESULT_BASE_OFFSET = 4
};

struct part {
    struct rpc_subcall sub;
    struct list_node node;
    struct rpc_route_partition *rows, **end;
    bool hurried; /* it was cancelled, or sent without a wait */
};

static bool is_cancelled(const struct rpc_route *route)
{
    return route->reason.code != STI_OK;
}

/* ---- the outcome of a row ---- */

static bool is_misdirected(int code)
{
    return code == STI_E_NOT_LEADER || code == STI_E_COORDINATOR_MOVED ||
           code == STI_E_NOT_CONTROLLER;
}

/* Let the row that a row holds follow it, or refuse all later rows of the partition. */
static void held_release(struct rpc_route *route, const struct rpc_route_partition *partition)
{
    if (partition->held != NULL && partition->appended) {
        partition->held->state = RPC_PARTITION_WAITING;
        route->waiting++;
    }

    for (struct rpc_route_partition *held = partition->held; held != NULL && !partition->appended;
         held = held->held) {
        rpc_route_partition_behind(held);
        held->state = RPC_PARTITION_DONE;
    }
}

void rpc_route_partition_behind(struct rpc_route_partition *partition)
{
    (void)sti_err_set(&partition->err, STI_E_PRECONDITION,
                      "%.150s-%d: earlier records of this stream were not appended",
                      partition->name, (int)partition->index);
    partition->err.traits = STI_TRAIT_RETRIABLE;
}

/* End a row. A client that does not route gets no error that asks it to. */
static void row_end(struct rpc_route *route, struct rpc_route_partition *partition)
{
    struct sti_err *err = &partition->err;
    bool doubtful =
        partition->in_doubt && err->code != STI_OK && err->code != STI_E_IDEMPOTENT_REPLAY;
    bool unreachable = is_misdirected(err->code) || err->code == STI_E_UNAVAILABLE ||
                       err->code == STI_E_CONNECTION_LOST;

    partition->state = RPC_PARTITION_DONE;
    held_release(route, partition);

    if (unreachable && (doubtful || err->code != STI_E_UNAVAILABLE)) {
        err->code = doubtful ? STI_E_TIMED_OUT : STI_E_UNAVAILABLE;
        err->traits = sti_status_traits(err->code);
        partition->has_response = false;
    } else if (doubtful && (err->traits & STI_TRAIT_INDEFINITE) == 0) {
        err->traits |= STI_TRAIT_INDEFINITE;
        partition->has_response = false;
    }
}

void rpc_route_refuse(struct rpc_route *route, struct rpc_route_partition *partition)
{
    route->waiting--;
    row_end(route, partition);
}

/* Set the time of the next attempt, after a failure. */
static void pause_begin(struct rpc_route *route, uint64_t now_us)
{
    route->failed_us = route->failed_us == 0 ? now_us : route->failed_us;
    uint64_t pause_us = (now_us - route->failed_us) / PAUSE_PART;
    route->retry_us = now_us + MIN(MAX(pause_us, (uint64_t)PAUSE_MIN_US), (uint64_t)PAUSE_MAX_US);
}

/* True if another attempt may have another result, and can do no harm. */
static bool may_retry(const struct rpc_route *route, const struct rpc_route_partition *partition)
{
    int code = partition->err.code;
    bool of_partition = route->target == RPC_TO_LEADERS || route->target == RPC_TO_LEADER;

    /* The leader may not have learned of a new topic yet. */
    bool behind = of_partition && partition->first->located == STI_OK &&
                  (code == STI_E_UNKNOWN_TOPIC || code == STI_E_UNKNOWN_PARTITION);
    bool passes = is_misdirected(code) || code == STI_E_UNAVAILABLE ||
                  code == STI_E_CONNECTION_LOST || behind;
    const struct rpc_route_partition *appended = partition->first->last_appended;

    return passes && (partition->repeatable || !partition->in_doubt) && partition->index >= 0 &&
           (appended == NULL || appended <= partition);
}

/* Decide what becomes of a row whose part has ended. */
static void row_settle(struct rpc_route *route, const struct part *part,
                       struct rpc_route_partition *partition, uint64_t now_us)
{
    partition->in_doubt =
        partition->in_doubt ||
        (route->method->changes && (partition->err.traits & STI_TRAIT_INDEFINITE) != 0);

    if (part->hurried && partition->err.code == STI_E_CANCELLED) {
        sti_err_clear(&partition->err);
        route->retry_us = now_us;
    } else if (may_retry(route, partition)) {
        pause_begin(route, now_us);
    } else {
        row_end(route, partition);
        route->hurried = route->fetch_wait_ms > 0;
        return;
    }

    partition->state = RPC_PARTITION_WAITING;
    partition->has_response = false;
    route->waiting++;
}

/* Read the error of a partition's result, and whether its records were appended. These fields come
 * before any records. */
static void result_read(const struct rpc_route *route, struct rpc_route_partition *partition)
{
    struct cursor cur = partition->result, error;
    uint32_t number, type;
    uint64_t base_offset = 0;
    bool good = true;

    while (good && rpc_read_key(&cur, &number, &type) && number <= RESULT_BASE_OFFSET) {
        if (number == RESULT_ERROR && (good = rpc_read_nested(&cur, &error))) {
            rpc_error_read(error, &partition->err, &partition->retry_after_ms);
        } else if (number == RESULT_BASE_OFFSET) {
            good = rpc_read_varint(&cur, &base_offset);
        } else {
            good = good && rpc_skip_field(&cur, type);
        }
    }

    /* A former leader may report an offset for records that its successor does not have. */
    partition->appended =
        route->produce != NULL && (int64_t)base_offset >= 0 && !is_misdirected(partition->err.code);
    if (partition->appended) {
        partition->first->last_appended = partition;
    }
}

/* Give the rows of a part their results. @return true if a row refers to the response */
static bool part_collect(struct rpc_route *route, struct part *part, uint64_t now_us)
{
    const struct rpc_outcome *outcome = &part->sub.outcome;
    struct cursor cur = outcome->response == NULL ? cursor_of_bytes(NULL, 0)
                                                  : rpc_message_cursor(outcome->response);
    bool needed = false;

    for (struct rpc_route_partition *partition = part->rows; partition != NULL;
         partition = partition->next) {
        uint32_t number, type;
        partition->call_failed = outcome->response == NULL;
        partition->err = outcome->err;
        partition->retry_after_ms = outcome->retry_after_ms;
        partition->result = cur;
        partition->has_response = !partition->call_failed;

        if (partition->call_failed || route->target != RPC_TO_LEADERS) {
            continue;
        }

        partition->has_response = rpc_read_key(&cur, &number, &type) &&
                                  number == rpc_route_result_field(route) &&
                                  rpc_read_nested(&cur, &partition->result);
        if (partition->has_response) {
            result_read(route, partition);
        } else {
            (void)sti_err_set(&partition->err, STI_E_INTERNAL,
                              "the response of node %d lacks a partition", (int)part->sub.node_id);
        }
    }

    for (struct rpc_route_partition *partition = part->rows; partition != NULL;
         partition = partition->next) {
        row_settle(route, part, partition, now_us);
        needed = needed || partition->has_response;
    }

    return needed;
}

/* ---- sending ---- */

static bool awaits_new_topics(const struct rpc_route *route, uint64_t now_us)
{
    return route->job->rpc->api->links != NULL && !route->hurried &&
           (route->failed_us == 0 || now_us < route->failed_us + RPC_NEW_TOPIC_US) &&
           now_us + RPC_NEW_TOPIC_US + MARGIN_US < route->deadline_us;
}

/* Find the node of a row. This node answers if it still does not know the row's partition after a
 * short wait. @return false if the row has no node now */
static bool row_locate(struct rpc_route *route, struct rpc_route_partition *partition,
                       uint64_t now_us)
{
    static const int32_t kinds[] = {[RPC_TO_LEADERS] = STI_LOCATE_PARTITION,
                                    [RPC_TO_LEADER] = STI_LOCATE_PARTITION,
                                    [RPC_TO_GROUP] = STI_LOCATE_GROUP,
                                    [RPC_TO_ALL] = STI_LOCATE_NODE,
                                    [RPC_TO_TRANSACTION] = STI_LOCATE_TRANSACTION,
                                    [RPC_TO_NAMED] = STI_LOCATE_NODE};
    const struct rpc_call *rpc = route->job->rpc;
    struct rpc_route_partition *first = partition->first;
    struct sti_location at = {.kind = kinds[route->target],
                              .request = &rpc->request,
                              .name = partition->name,
                              .index = partition->index};

    if (first->pass != route->pass) {
        memcpy(at.topic_id, partition->topic_id, sizeof at.topic_id);
        first->pass = route->pass;
        first->located = rpc->api->links == NULL || route->target == RPC_HERE
                             ? STI_E_NOT_FOUND
                             : rpc_locate(rpc->api, &at);
        first->node_id = first->located == STI_OK ? at.node_id : rpc->api->host->node->node_id;
    }

    if (at.kind == STI_LOCATE_NODE &&
        (first->located != STI_OK || first->node_id != partition->index)) {
        route->patience_ms = 0; /* the nodes that have answered may have taken over from it */
        (void)sti_err_set(&partition->err, STI_E_UNAVAILABLE, "node %d is down",
                          (int)partition->index);
    } else if (first->located == STI_E_NOT_FOUND && at.kind == STI_LOCATE_PARTITION &&
               partition->index >= 0 && awaits_new_topics(route, now_us)) {
        sti_err_clear(&partition->err);
    } else if (first->located == STI_E_UNAVAILABLE && at.kind == STI_LOCATE_PARTITION) {
        (void)sti_err_set(&partition->err, STI_E_UNAVAILABLE, "%.200s-%d has no leader now",
                          partition->name, (int)partition->index);
    } else if (first->located == STI_E_UNAVAILABLE) {
        (void)sti_err_set(&partition->err, STI_E_UNAVAILABLE, "%.200s has no coordinator now",
                          partition->name);
    } else {
        return true;
    }

    partition->call_failed = false;
    return false;
}

/* Find or add the part for a node. Parts that have ended are used again.
 * @return NULL if memory has run out */
static struct part *part_get(struct rpc_route *route, struct list *parts, int32_t node_id)
{
    LIST_FOR_EACH (part, parts, struct part, node) {
        if (part->sub.node_id == node_id) {
            return part;
        }
    }

    struct part *part = LIST_OBJECT(list_first(&route->ended), struct part, node);
    if (part != NULL && part->sub.outcome.response == NULL) {
        list_remove(&part->node);
    } else if ((part = net_arena_alloc(&route->arena, 1, sizeof *part)) == NULL) {
        return NULL;
    }

    *part = (struct part){.sub = {.job = route->job,
                                  .method = route->method,
                                  .node_id = node_id,
                                  .deadline_us = route->deadline_us},
                          .end = &part->rows};
    list_push_back(parts, &part->node);
    return part;
}

/* Divide the bytes of a fetch among its parts. The last value of a field counts. */
static void put_fetch_limits(const struct rpc_route *route, struct rpc_builder *builder)
{
    uint64_t most = rpc_links_message_max(route->job->rpc->api) / 2;
    uint64_t bytes = pool_grant(route->job->rpc->arena.account, route->fetch_bytes);
    if (route->parts_max > 1 || bytes > most || bytes < route->fetch_bytes) {
        rpc_put_varint(builder, FETCH_MAX_BYTES, MAX(MIN(bytes / route->parts_max, most), 1));
    }
    if (route->hurried) {
        rpc_put_varint(builder, FETCH_MAX_WAIT_MS, 0);
    }
}

static void part_send(struct rpc_route *route, struct part *part)
{
    struct rpc_builder builder = {.slices = NULL};

    rpc_put_raw(&builder, rpc_message_cursor(route->head));
    if (route->target == RPC_TO_LEADERS && route->method->handle == rpc_fetch_handle) {
        put_fetch_limits(route, &builder);
    }

    for (const struct rpc_route_partition *partition = part->rows;
         route->target == RPC_TO_LEADERS && partition != NULL; partition = partition->next) {
        rpc_put_bytes(&builder, route->partition_field, partition->request);
    }

    struct rpc_message *request = rpc_builder_finish(&builder, route->arena.account);
    part->hurried = route->hurried;
    part->sub.quick = route->quick && route->pass == 1 && route->parts_max == 1;
    list_push_back(&route->flying, &part->node);

    if (request != NULL) {
        rpc_subcall_start(&part->sub, request);
        rpc_message_unref(request);
    } else {
        (void)sti_err_set(&part->sub.outcome.err, STI_E_NO_MEMORY, "no memory for a request");
        atomic_store(&part->sub.done, true);
        rpc_job_wake(route->job, false);
    }
}

/* Send the waiting rows that have a node. */
static void rows_send(struct rpc_route *route, uint64_t now_us)
{
    struct list parts = {0};
    uint32_t count = 0;

    route->pass++;
    for (struct rpc_route_partition *partition = route->partitions;
         partition < route->partitions + route->partition_count; partition++) {
        if (partition->state != RPC_PARTITION_WAITING || !row_locate(route, partition, now_us)) {
            continue;
        }

        struct part *part = part_get(route, &parts, partition->first->node_id);
        if (part == NULL) {
            (void)sti_err_set(&partition->err, STI_E_NO_MEMORY, "no memory for a request");
            continue;
        }

        count += part->rows == NULL;
        partition->state = RPC_PARTITION_SENT;
        partition->next = NULL;
        *part->end = partition;
        part->end = &partition->next;
        route->waiting--;
    }

    route->parts_max = MAX(route->parts_max, count);
    for (struct list_node *node; (node = list_pop_front(&parts)) != NULL;) {
        part_send(route, STI_CONTAINER_OF(node, struct part, node));
    }

    if (route->waiting > 0) {
        pause_begin(route, now_us);
    }
}

/* ---- steps ---- */

/* End the waiting rows that have failed, if there is no time or no need for another attempt. */
static void rows_give_up(struct rpc_route *route)
{
    bool late = route->failed_us != 0 &&
                (route->retry_us > route->failed_us + route->patience_ms * UINT64_C(1000) ||
                 route->retry_us + MARGIN_US > route->deadline_us);
    if (!late && !route->hurried && !is_cancelled(route) &&
        !atomic_load(&route->job->rpc->api->draining)) {
        return;
    }

    for (struct rpc_route_partition *partition = route->partitions;
         partition < route->partitions + route->partition_count; partition++) {
        if (partition->state == RPC_PARTITION_WAITING && partition->err.code == STI_OK) {
            partition->err = route->reason;
        }
        if (partition->state == RPC_PARTITION_WAITING && partition->err.code != STI_OK) {
            rpc_route_refuse(route, partition);
        }
    }
}

void rpc_route_cancel(struct rpc_route *route, const struct sti_err *reason)
{
    if (!is_cancelled(route)) {
        route->reason = *reason;
    }
}

bool rpc_route_step(struct rpc_route *route)
{
    uint64_t now_us = rpc_job_now_us(route->job);

    LIST_FOR_EACH_SAFE (part, &route->flying, struct part, node) {
        if (!atomic_load(&part->sub.done)) {
            continue;
        }

        list_remove(&part->node);
        if (part_collect(route, part, now_us)) {
            list_push_back(&route->ended, &part->node);
        } else {
            rpc_message_unref(part->sub.outcome.response);
            part->sub.outcome.response = NULL;
            list_push_front(&route->ended, &part->node);
        }
    }

    LIST_FOR_EACH (part, &route->flying, struct part, node) {
        if (!part->hurried && !route->method->changes && (route->hurried || is_cancelled(route))) {
            part->hurried = true;
            rpc_subcall_cancel(&part->sub);
        }
    }

    rows_give_up(route);
    if (route->waiting > 0 && (now_us >= route->retry_us || route->hurried)) {
        rows_send(route, now_us);
        rows_give_up(route);
    }

    if (route->waiting > 0) {
        rpc_job_wake_at(route->job, route->retry_us);
    }
    return route->waiting == 0 && list_is_empty(&route->flying);
}

void rpc_route_free(struct rpc_route *route)
{
    if (route == NULL) {
        return;
    }

    STI_ASSERT(list_is_empty(&route->flying));
    LIST_FOR_EACH (part, &route->ended, struct part, node) {
        rpc_message_unref(part->sub.outcome.response);
    }

    rpc_message_unref(route->head);
    rpc_payload_release(&route->payload);
    struct net_arena arena = route->arena;
    net_arena_fini(&arena);
}
