/* routed.c -- unary calls and ProduceStream, for the clients of a cluster that do not route.
 *
 * A routed ProduceStream has one request in progress, so its appends keep their order through
 * retries. It remembers the partitions whose records were not appended, and refuses them until the
 * client has read that failure, as handlers/stream_order.c does for other streams.
 */
#include <stdlib.h>

#include "handlers/produce.h"
#include "route.h"

/* ---- unary calls ---- */

struct unary {
    struct rpc_job job; /* first */
    struct rpc_route *route;
};

static int unary_route(struct unary *call, struct sti_err *err)
{
    struct rpc_call *rpc = call->job.rpc;
    struct rpc_route *route = call->route = rpc_route_new(&call->job, rpc->method);
    if (route == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request");
    }

    route->deadline_us = rpc->request.deadline_us == 0 ? UINT64_MAX : rpc->request.deadline_us;
    route->quick = true;

    /* Produce has its own decoder, which does not copy the batches. */
    if (rpc->method->handle == rpc_produce_handle) {
        return rpc_route_produce(route, RPC_PRODUCE_UNARY, err);
    }

    ProtobufCMessage *request = rpc_unpack_message(rpc, &route->arena, rpc->method->request, err);
    if (request == NULL) {
        return err->code;
    }
    return rpc_route_request(route, request, err);
}

/* Records with `by_key` cannot be divided before their topic is known. Take a new route back, and
 * try again shortly. @return false if the route can begin */
static bool unary_postpone(struct unary *call)
{
    struct rpc_route *route = call->route;
    struct rpc_call *rpc = call->job.rpc;
    uint64_t now_us = rpc_job_now_us(&call->job);
    bool unknown = false;

    for (uint32_t i = 0; route->produce != NULL && i < route->partition_count; i++) {
        if (route->produce->partitions[i].by_key && route->partitions[i].index < 0) {
            unknown = true;
            break;
        }
    }

    if (!unknown || now_us >= rpc->request.received_us + RPC_NEW_TOPIC_US) {
        return false;
    }

    /* Give the message back to the call, so that the next route can decode it again. */
    rpc->payload = route->payload;
    route->payload = (struct rpc_payload){.count = 0};
    rpc_route_free(route);
    call->route = NULL;
    rpc_job_wake_at(&call->job, now_us + RPC_NEW_TOPIC_US / 4);
    return true;
}

static void unary_step(struct rpc_job *job)
{
    struct unary *call = (struct unary *)(void *)job;
    struct rpc_builder response = {.slices = NULL};
    struct sti_err err;
    int rc = rpc_job_check(job, &err);

    if (call->route == NULL) {
        if (rc == STI_OK) {
            rc = unary_route(call, &err);
        }
        if (rc != STI_OK) {
            rpc_route_free(call->route);
            rpc_job_end(job, rc, &err);
            return;
        }

        if (unary_postpone(call)) {
            return;
        }
    }

    /* Even a cancelled call must wait for its subcalls, which live in the route. */
    struct rpc_route *route = call->route;
    if (rc != STI_OK) {
        rpc_route_cancel(route, &err);
    }
    if (!rpc_route_step(route)) {
        return;
    }

    const struct rpc_route_partition *failure = rpc_route_failure(route);
    if (rc != STI_OK && !route->method->changes) { /* the outcome of a change is always reported */
        rpc_job_end(job, rc, &err);
    } else if (failure != NULL) {
        job->rpc->retry_after_ms = failure->retry_after_ms;
        rpc_job_end(job, failure->err.code, &failure->err);
    } else {
        rpc_route_put_response(route, &response);
        rpc_job_respond(job, &response);
    }

    rpc_route_free(route);
}

void rpc_routed_handle(struct rpc_call *rpc)
{
    struct rpc_job *job = rpc_job_new(rpc, sizeof(struct unary), unary_step);
    if (job != NULL) {
        rpc_job_begin(job, rpc_payload_len(&rpc->payload) <= RPC_INLINE_BYTES);
    }
}

/* ---- ProduceStream ---- */

enum { THROUGH = 1, RESULTS = 2, RESULT_ID = 1, RESULT_PARTITIONS = 2 }; /* numbers of fields */

struct failure {
    uint64_t key; /* of the partition */
    uint64_t id;  /* of the request that has failed */
};

struct stream {
    struct rpc_job job; /* first */
    struct rpc_route *route;
    uint64_t last_id;
    uint64_t last_read_id;    /* the client has read the responses up to this request */
    struct failure *failures; /* sorted by key */
    size_t failure_count;
    struct sti_err end; /* the first error that ends the stream */
    bool half_closed;
};

static int by_key(const void *a, const void *b)
{
    const struct failure *x = a, *y = b;
    return (x->key > y->key) - (x->key < y->key);
}

static bool has_failure(const struct stream *stream, uint64_t key)
{
    return bsearch(&(struct failure){.key = key}, stream->failures, stream->failure_count,
                   sizeof(struct failure), by_key) != NULL;
}

/* An entry with `by_key` fails as partition -1 if it cannot be divided. That stops its whole
 * topic. */
static bool is_behind_failure(const struct stream *stream,
                              const struct rpc_route_partition *partition)
{
    if (stream->failure_count == 0) {
        return false;
    }
    return has_failure(stream, partition->key) || has_failure(stream, rpc_route_key(partition, -1));
}

/* Forget the failures that the client has read, and refuse the entries behind the others. */
static void refuse_behind_failures(struct stream *stream)
{
    struct rpc_route *route = stream->route;

    size_t kept = 0;
    for (size_t i = 0; i < stream->failure_count; i++) {
        if (stream->failures[i].id > stream->last_read_id) {
            stream->failures[kept++] = stream->failures[i];
        }
    }
    stream->failure_count = kept;

    for (struct rpc_route_partition *partition = route->partitions;
         partition < route->partitions + route->partition_count; partition++) {
        if (partition->state == RPC_PARTITION_WAITING && is_behind_failure(stream, partition)) {
            rpc_route_partition_behind(partition);
            rpc_route_refuse(route, partition);
        }
    }
}

/* @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
static int remember_failures(struct stream *stream, struct sti_err *err)
{
    const struct rpc_route *route = stream->route;
    struct rpc_call *rpc = stream->job.rpc;
    size_t count = stream->failure_count;

    for (const struct rpc_route_partition *partition = route->partitions;
         partition < route->partitions + route->partition_count; partition++) {
        if (partition->appended || is_behind_failure(stream, partition)) {
            continue;
        }
        if (count >= (size_t)rpc->api->conf->stream_partitions_max) {
            return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                               "the stream has %zu failures that the client has not read "
                               "(stream_partitions_max)",
                               count);
        }

        /* The first new failure makes room for all that this request can add. */
        if (count == stream->failure_count) {
            size_t size = (count + route->partition_count) * sizeof(struct failure);
            struct failure *grown = realloc(stream->failures, size);
            if (grown == NULL) {
                return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a stream");
            }
            stream->failures = grown;
            net_arena_cover(&rpc->arena, size);
        }
        stream->failures[count++] = (struct failure){partition->key, stream->last_id};
    }

    /* The new ones count only now, because the search above needs a sorted array. */
    if (count > stream->failure_count) {
        stream->failure_count = count;
        qsort(stream->failures, count, sizeof(struct failure), by_key);
    }
    return STI_OK;
}

static int request_begin(struct stream *stream, struct sti_err *err)
{
    struct rpc_route *route = rpc_route_new(&stream->job, rpc_method_of(RPC_API "Produce"));
    if (route == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request");
    }

    route->quick = true;
    int rc = rpc_route_produce(route, RPC_PRODUCE_STREAMED, err);
    if (rc != STI_OK) {
        goto fail;
    }

    rc = rpc_produce_check_ids(route->produce, stream->last_id, stream->last_id,
                               stream->last_read_id, err);
    if (rc != STI_OK) {
        goto fail;
    }

    stream->route = route;
    stream->last_id = route->produce->id;
    stream->last_read_id = route->produce->answered;
    refuse_behind_failures(stream);

    /* The next request can arrive while this one is in progress. */
    rpc_job_read(&stream->job);
    return STI_OK;

fail:
    rpc_route_free(route);
    return rc;
}

static int request_respond(struct stream *stream, struct sti_err *err)
{
    struct rpc_route *route = stream->route;
    struct rpc_builder builder = {.slices = NULL};

    rpc_put_varint(&builder, RESULT_ID, stream->last_id);
    for (uint32_t i = 0; i < route->partition_count; i++) {
        rpc_route_put_result(route, &route->partitions[i], &builder, RESULT_PARTITIONS);
    }

    /* The result is a nested message, so it is finished first, to know its length. */
    struct rpc_message *result = rpc_builder_finish(&builder, route->arena.account);
    if (result == NULL) {
        builder.failed = true; /* rpc_job_send reports it */
    } else {
        /* This tells the client that all requests up to this ID are complete. */
        rpc_put_varint(&builder, THROUGH, stream->last_id);
        rpc_put_bytes(&builder, RESULTS, rpc_message_cursor(result));
    }

    int rc = rpc_job_send(&stream->job, &builder, err);
    if (rc == STI_OK) {
        rc = remember_failures(stream, err);
    }

    rpc_message_unref(result);
    rpc_route_free(route);
    stream->route = NULL;
    return rc;
}

/* Work on the request in progress. @return true if it is over; false if another step follows */
static bool request_step(struct stream *stream)
{
    struct rpc_job *job = &stream->job;

    if (stream->end.code != STI_OK) {
        rpc_route_cancel(stream->route, &stream->end);
    }
    if (!rpc_route_step(stream->route) || rpc_job_is_writing(job)) {
        return false;
    }

    /* A response with many partitions is too much work for the thread of an event. */
    if (job->here && !stream->route->quick) {
        rpc_job_wake(job, /*here=*/false);
        return false;
    }

    /* An ending stream responds too, because records may have been appended. */
    struct sti_err err;
    if (request_respond(stream, &err) != STI_OK) {
        stream->end = err;
    }
    return true;
}

static void stream_step(struct rpc_job *job)
{
    struct stream *stream = (struct stream *)(void *)job;
    struct sti_err *end = &stream->end;
    struct sti_err err;

    if (end->code == STI_OK) {
        (void)rpc_job_check(job, end);
    }

    for (;;) {
        if (stream->route != NULL && !request_step(stream)) {
            return;
        }
        if (end->code != STI_OK || stream->half_closed) {
            break;
        }
        if (!rpc_job_receive(job)) {
            return;
        }

        stream->half_closed = job->rpc->payload.count == 0;
        if (!stream->half_closed && request_begin(stream, &err) != STI_OK) {
            *end = err;
        }
    }

    /* The status must follow the last response. */
    if (!rpc_job_is_writing(job)) {
        free(stream->failures);
        rpc_job_end(job, end->code, end);
    }
}

void rpc_routed_produce_stream_handle(struct rpc_call *rpc)
{
    struct rpc_job *job = rpc_job_new(rpc, sizeof(struct stream), stream_step);
    if (job != NULL) {
        job->quick = true;
        rpc->wire->open(rpc);
        rpc_job_begin(job, /*here=*/true);
    }
}
