/* multi_leader_fetch.c -- the rounds of a reader; see multi_leader_fetch.h. */
#include "multi_leader_fetch.h"

#include <string.h>

#include "codec/status_map.h"

enum {
    ROUND_PARTITIONS_MAX = 2048, /* with the longest names, they fit into one request */
    IDLE_US = 20000              /* the least time between two rounds without a result */
};

struct rpc_round {
    struct list_node node;
    struct rpc_route *route; /* its arena has the round */
    int32_t node_id;
    uint64_t began_us; /* 0: it still takes positions */
    struct list joined;
    size_t count;
    Streamit__V1__FetchPartition **partitions; /* the positions, from the start of the round on */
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

static bool wants_epoch(const Streamit__V1__FetchPartition *partition)
{
    return partition->known_last_epoch_case != 0 && partition->last_epoch < 0;
}

static void position_advance(struct rpc_position *position, struct rpc_reading *reading)
{
    const Streamit__V1__FetchResult *result = reading->fields;
    Streamit__V1__FetchPartition *partition = &position->request;
    bool diverges = result->known_diverging_epoch_case != 0;

    reading->advanced = diverges || result->next_offset != partition->offset;
    reading->first_epoch = wants_epoch(partition) && result->leader_epoch >= 0;
    partition->offset = result->next_offset;

    /* The next fetch sends this epoch, with which the leader detects a truncated log. */
    if (reading->advanced || reading->first_epoch) {
        partition->known_last_epoch_case =
            STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH;
        partition->last_epoch = diverges ? result->diverging_epoch : result->leader_epoch;
    }
}

/* Report the result of a partition. @return true if the next round may begin without a pause */
static bool report(struct rpc_reader *reader, struct rpc_round *round, uint32_t index)
{
    struct rpc_position *position = (struct rpc_position *)(void *)round->partitions[index];
    const struct rpc_route_partition *partition = &round->route->partitions[index];
    struct rpc_reading reading = {.route = round->route, .partition = partition};

    position->round = NULL;
    if (!position->wanted) {
        return false; /* it was removed during the round */
    }
    if (partition->has_response) {
        reading.fields = rpc_route_fetched(partition, &round->route->arena, &reading.records);
    }

    /* A cancelled fetch is neither a success nor a failure: the position just joins a new round. */
    bool succeeded = partition->err.code == STI_OK && reading.fields != NULL;
    bool failed = partition->err.code != STI_OK && partition->err.code != STI_E_CANCELLED;

    if (succeeded) {
        position->failure = STI_OK;
        position_advance(position, &reading);
    } else if (failed) {
        uint64_t pause_ms = MAX(partition->retry_after_ms, (uint32_t)RPC_RETRY_AFTER_MS);
        uint64_t now_us = rpc_job_now_us(reader->job);
        position->not_before_us = now_us + pause_ms * 1000;

        if (position->failure == STI_OK) {
            /* The time for which the route has retried counts too. */
            uint64_t first_us = round->route->failed_us;
            position->failing_since_us = first_us == 0 ? now_us : first_us;
        }
        position->failure = partition->err.code;
    }

    /* This comes before the callback, which may remove the position. */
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
            if (report(reader, round, i)) {
                progress = true;
            }
        }

        for (size_t i = 0; i < round->count; i++) {
            struct rpc_position *position = (struct rpc_position *)(void *)round->partitions[i];
            if (!progress) {
                /* Fetches that return at once without records must not become a busy loop. */
                position->not_before_us = MAX(position->not_before_us, round->began_us + IDLE_US);
            } else if (position->wanted &&
                       position->request.offset != round->route->partitions[i].offset) {
                /* The first partitions of a fetch get most of its bytes, so this one goes last. */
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
            rpc_reader_remove((struct rpc_position *)(void *)round->partitions[i]);
        }
    }

    /* No position is wanted any more, so this only frees the rounds that have ended. */
    while (rpc_reader_collect(reader)) {
    }
    return list_is_empty(&reader->rounds);
}

/* ---- new rounds ---- */

/* Return the leader of a position, or -1. Its route looks for the leader again. */
static int32_t leader_of(const struct rpc_reader *reader, const struct rpc_position *position)
{
    const struct rpc_call *rpc = reader->job->rpc;
    const Streamit__V1__FetchPartition *partition = &position->request;
    struct sti_location at = {.kind = STI_LOCATE_PARTITION,
                              .request = &rpc->request,
                              .name = partition->topic,
                              .index = partition->partition};

    if (partition->topic_id.len == sizeof at.topic_id) {
        memcpy(at.topic_id, partition->topic_id.data, sizeof at.topic_id);
    }

    if (rpc->api->links == NULL || rpc_locate(rpc->api, &at) != STI_OK) {
        return -1;
    }
    return at.node_id;
}

/* Find or add a round of a node that has room. @return NULL if memory has run out */
static struct rpc_round *round_get(struct rpc_reader *reader, int32_t node_id)
{
    size_t max =
        (size_t)MIN(reader->job->rpc->api->conf->partitions_per_call_max, ROUND_PARTITIONS_MAX);

    LIST_FOR_EACH (round, &reader->rounds, struct rpc_round, node) {
        if (round->node_id == node_id && round->count < max) {
            return round;
        }
    }

    struct rpc_route *route = rpc_route_new(reader->job, rpc_method_of(RPC_API "Fetch"));
    if (route == NULL) {
        return NULL;
    }

    struct rpc_round *round = net_arena_alloc(&route->arena, 1, sizeof *round);
    if (round == NULL) {
        rpc_route_free(route);
        return NULL;
    }

    round->route = route;
    round->node_id = node_id;
    list_push_back(&reader->rounds, &round->node);
    return round;
}

/* Give a new round its request. @return false if the client has no memory for it */
static bool round_request(struct rpc_reader *reader, struct rpc_round *round)
{
    round->partitions = (Streamit__V1__FetchPartition **)net_arena_alloc(
        &round->route->arena, round->count, sizeof(void *));
    if (round->partitions == NULL) {
        return false;
    }

    Streamit__V1__FetchRequest request = reader->request;
    request.partitions = round->partitions;
    request.n_partitions = 0;
    LIST_FOR_EACH (position, &round->joined, struct rpc_position, node) {
        round->partitions[request.n_partitions++] = &position->request;

        /* A position that asks for its epoch needs a response even if there are no records. */
        if (wants_epoch(&position->request)) {
            request.max_wait_ms = 0;
        }
    }

    struct sti_err err;
    return rpc_route_request(round->route, &request.base, &err) == STI_OK;
}

/* Free a round that cannot begin. Its positions try again after a pause. */
static void round_abandon(struct rpc_reader *reader, struct rpc_round *round, uint64_t now_us)
{
    LIST_FOR_EACH_SAFE (position, &round->joined, struct rpc_position, node) {
        list_remove(&position->node);
        position->round = NULL;
        position->not_before_us = now_us + RPC_RETRY_AFTER_MS * UINT64_C(1000);
        list_push_back(&reader->idle, &position->node);
        rpc_job_wake_at(reader->job, position->not_before_us);
    }

    list_remove(&round->node);
    rpc_route_free(round->route);
}

static void round_begin(struct rpc_reader *reader, struct rpc_round *round, uint64_t now_us)
{
    round->began_us = now_us;
    if (!round_request(reader, round)) {
        round_abandon(reader, round, now_us);
        return;
    }

    LIST_FOR_EACH_SAFE (position, &round->joined, struct rpc_position, node) {
        list_remove(&position->node);
        position->round = round;
    }

    /* A route that is done at once has no subcall that would wake the job. */
    if (rpc_route_step(round->route)) {
        rpc_job_wake(reader->job, /*here=*/false);
    }
}

void rpc_reader_fetch(struct rpc_reader *reader)
{
    uint64_t now_us = rpc_job_now_us(reader->job);
    uint64_t due_us = UINT64_MAX;

    LIST_FOR_EACH_SAFE (position, &reader->idle, struct rpc_position, node) {
        struct rpc_round *round = NULL;
        if (position->not_before_us <= now_us) {
            round = round_get(reader, leader_of(reader, position));
        }

        if (round == NULL) {
            /* The position pauses, or there is no memory for a round. */
            due_us = MIN(due_us, MAX(position->not_before_us, now_us + 1000));
        } else if (round->began_us == 0) {
            list_remove(&position->node);
            list_push_back(&round->joined, &position->node);
            round->count++;
        } else if (round->route->reason.code == STI_OK) {
            /* The leader's fetch could wait for long. End it, so that the next one includes this
             * position. */
            round_cancel(round);
            rpc_job_wake(reader->job, /*here=*/false);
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
