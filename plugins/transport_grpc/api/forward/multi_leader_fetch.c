/* multi_leader_fetch.c -- the rounds of a reader; see multi_leader_fetch.h. */
#include "multi_leader_fetch.h"

#include <string.h>

#include "codec/status_map.h"

enum {
    ROUND_ROWS_MAX = 2048, /* with the longest names, they fit into one request */
    IDLE_US = 20000        /* the least time between two rounds without a result */
};

struct rpc_round {
    struct list_node node;
    struct rpc_route *route; /* its arena has the round */
    int32_t node_id;
    uint64_t began_us; /* 0: it still takes positions */
    struct list joined;
    size_t count;
    Streamit__V1__FetchPartition **rows; /* the positions, from the start of the round on */
};

static void round_cancel(struct rpc_round *round)
{
    struct sti_err err;
    (void)sti_err_set(&err, STI_E_CANCELLED, "the fetch was cancelled");
    rpc_route_cancel(round->route, &err);
}

void rpc_reader_add(struct rpc_reader *reader, struct rpc_position *position)
{
    STI_ASSERT(position->round == NULL && !position->wanted);
    position->wanted = true;
    list_push_back(&reader->idle, &position->node);
}

void rpc_reader_remove(struct rpc_position *position)
{
    position->wanted = false;
    list_remove(&position->node);
    if (position->round != NULL) {
        round_cancel(position->round);
    }
}

/* ---- results ---- */

static bool wants_epoch(const Streamit__V1__FetchPartition *row)
{
    return row->known_last_epoch_case != 0 && row->last_epoch < 0;
}

static void position_advance(struct rpc_position *position, struct rpc_reading *reading)
{
    const Streamit__V1__FetchResult *result = reading->fields;
    Streamit__V1__FetchPartition *row = &position->request;
    bool diverges = result->known_diverging_epoch_case != 0;

    reading->advanced = diverges || result->next_offset != row->offset;
    reading->first_epoch = wants_epoch(row) && result->leader_epoch >= 0;
    row->offset = result->next_offset;

    if (reading->advanced || reading->first_epoch) {
        row->known_last_epoch_case = STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
        row->last_epoch = diverges ? result->diverging_epoch : result->leader_epoch;
    }
}

/* Report the result of a row. @return true if the position has moved */
static bool report(struct rpc_reader *reader, struct rpc_round *round, uint32_t index)
{
    struct rpc_position *position = (struct rpc_position *)(void *)round->rows[index];
    const struct rpc_route_partition *partition = &round->route->partitions[index];
    struct rpc_reading reading = {.route = round->route, .row = partition};

    position->round = NULL;
    if (!position->wanted) {
        return false;
    }
    if (partition->has_response) {
        reading.fields = rpc_route_fetched(partition, &round->route->arena, &reading.records);
    }

    bool succeeded = partition->err.code == STI_OK && reading.fields != NULL;
    bool failed = partition->err.code != STI_OK && partition->err.code != STI_E_CANCELLED;

    if (succeeded) {
        position->failure = STI_OK;
        position_advance(position, &reading);
    } else if (failed) {
        uint64_t pause_ms = MAX(partition->retry_after_ms, (uint32_t)RPC_RETRY_AFTER_MS);
        uint64_t now_us = rpc_job_now_us(reader->job), first_us = round->route->failed_us;
        position->not_before_us = now_us + pause_ms * 1000;
        if (position->failure == STI_OK) {
            position->failing_since_us = first_us == 0 ? now_us : first_us;
        }
        position->failure = partition->err.code;
    }

    list_push_back(&reader->idle, &position->node);
    if (succeeded || failed) {
        reader->on_result(reader, position, &reading);
    }
    return reading.advanced || reading.first_epoch || partition->err.code == STI_E_CANCELLED;
}

bool rpc_reader_collect(struct rpc_reader *reader)
{
    LIST_FOR_EACH (round, &reader->rounds, struct rpc_round, node) {
        if (!rpc_route_step(round->route)) {
            continue;
        }

        bool progress = false;
        for (uint32_t i = 0; i < round->count; i++) {
            progress = report(reader, round, i) || progress;
        }

        for (size_t i = 0; i < round->count; i++) {
            struct rpc_position *position = (struct rpc_position *)(void *)round->rows[i];
            if (!progress) {
                position->not_before_us = MAX(position->not_before_us, round->began_us + IDLE_US);
            } else if (position->wanted &&
                       position->request.offset != round->route->partitions[i].offset) {
                /* The first rows of a fetch get most of its bytes, so the partitions take turns. */
                list_remove(&position->node);
                list_push_back(&reader->idle, &position->node);
            }
        }

        list_remove(&round->node);
        rpc_route_free(round->route);
        return true;
    }

    return false;
}

bool rpc_reader_stop(struct rpc_reader *reader)
{
    LIST_FOR_EACH_SAFE (position, &reader->idle, struct rpc_position, node) {
        rpc_reader_remove(position);
    }

    LIST_FOR_EACH (round, &reader->rounds, struct rpc_round, node) {
        for (size_t i = 0; i < round->count; i++) {
            rpc_reader_remove((struct rpc_position *)(void *)round->rows[i]);
        }
    }

    while (rpc_reader_collect(reader)) {
    }
    return list_is_empty(&reader->rounds);
}

/* ---- new rounds ---- */

/* Return the leader of a position, or -1. Its route looks for the leader again. */
static int32_t leader_of(const struct rpc_reader *reader, const struct rpc_position *position)
{
    const struct rpc_call *rpc = reader->job->rpc;
    const Streamit__V1__FetchPartition *row = &position->request;
    struct sti_location at = {.kind = STI_LOCATE_PARTITION,
                              .request = &rpc->request,
                              .name = row->topic,
                              .index = row->partition};

    if (row->topic_id.len == sizeof at.topic_id) {
        memcpy(at.topic_id, row->topic_id.data, sizeof at.topic_id);
    }
    return rpc->api->links != NULL && rpc_locate(rpc->api, &at) == STI_OK ? at.node_id : -1;
}

/* Find or add a round of a node that has room. @return NULL if memory has run out */
static struct rpc_round *round_get(struct rpc_reader *reader, int32_t node_id)
{
    size_t max = (size_t)MIN(reader->job->rpc->api->conf->partitions_per_call_max, ROUND_ROWS_MAX);

    LIST_FOR_EACH (round, &reader->rounds, struct rpc_round, node) {
        if (round->node_id == node_id && round->count < max) {
            return round;
        }
    }

    struct rpc_route *route = rpc_route_new(reader->job, rpc_method_of(RPC_API "Fetch"));
    struct rpc_round *round =
        route == NULL ? NULL : net_arena_alloc(&route->arena, 1, sizeof *round);
    if (round == NULL) {
        rpc_route_free(route);
        return NULL;
    }

    round->route = route;
    round->node_id = node_id;
    list_push_back(&reader->rounds, &round->node);
    return round;
}

/* Give a new round its request. If the client has no memory for it, its positions pause. */
static void round_begin(struct rpc_reader *reader, struct rpc_round *round, uint64_t now_us)
{
    Streamit__V1__FetchRequest request = reader->request;
    struct sti_err err;

    round->began_us = now_us;
    request.n_partitions = 0;
    request.partitions = round->rows = (Streamit__V1__FetchPartition **)net_arena_alloc(
        &round->route->arena, round->count, sizeof(void *));

    LIST_FOR_EACH (position, &round->joined, struct rpc_position, node) {
        if (round->rows != NULL) {
            round->rows[request.n_partitions++] = &position->request;
        }
        request.max_wait_ms = wants_epoch(&position->request) ? 0 : request.max_wait_ms;
    }

    bool begun =
        round->rows != NULL && rpc_route_request(round->route, &request.base, &err) == STI_OK;

    LIST_FOR_EACH_SAFE (position, &round->joined, struct rpc_position, node) {
        list_remove(&position->node);
        position->round = begun ? round : NULL;
        if (!begun) {
            position->not_before_us = now_us + RPC_RETRY_AFTER_MS * UINT64_C(1000);
            list_push_back(&reader->idle, &position->node);
            rpc_job_wake_at(reader->job, position->not_before_us);
        }
    }

    if (!begun) {
        list_remove(&round->node);
        rpc_route_free(round->route);
    } else if (rpc_route_step(round->route)) {
        rpc_job_wake(reader->job, false);
    }
}

void rpc_reader_fetch(struct rpc_reader *reader)
{
    uint64_t now_us = rpc_job_now_us(reader->job), due_us = UINT64_MAX;

    LIST_FOR_EACH_SAFE (position, &reader->idle, struct rpc_position, node) {
        struct rpc_round *round = position->not_before_us > now_us
                                      ? NULL
                                      : round_get(reader, leader_of(reader, position));
        if (round == NULL) {
            due_us = MIN(due_us, MAX(position->not_before_us, now_us + 1000));
        } else if (round->began_us == 0) {
            list_remove(&position->node);
            list_push_back(&round->joined, &position->node);
            round->count++;
        } else if (round->route->reason.code == STI_OK) { /* the next round includes the position */
            round_cancel(round);
            rpc_job_wake(reader->job, false);
        }
    }

    LIST_FOR_EACH_SAFE (round, &reader->rounds, struct rpc_round, node) {
        if (round->began_us == 0) {
            round_begin(reader, round, now_us);
        }
    }

    if (due_us != UINT64_MAX) {
        rpc_job_wake_at(reader->job, due_us);
    }
}
