/* routed_fetch_stream.c -- FetchStream for the clients of a cluster that do not route.
 *
 * Each round of a reader that has updates becomes one message. No round is collected or started
 * while a message is being sent, so a client that does not read holds one response of each node.
 */
#include <string.h>

#include "handlers/fetch.h"
#include "multi_leader_fetch.h"

enum { RESULTS = 15 }; /* the number of that field */

struct stream {
    struct rpc_job job; /* first */
    struct rpc_reader reader;
    struct rpc_builder message; /* the updates of the current round */
    size_t left;                /* the partitions without an error */
    uint32_t wait_ms;           /* the longest time without a message */
    uint64_t silent_until_us;
    struct sti_err end;
};

static void on_result(struct rpc_reader *reader, struct rpc_position *position,
                      const struct rpc_reading *reading)
{
    struct stream *stream = STI_CONTAINER_OF(reader, struct stream, reader);
    const struct rpc_route_partition *partition = reading->partition;

    /* A round gives up on a partition without a leader as soon as another one has a result. */
    bool awaits_leader =
        partition->err.code == STI_E_UNAVAILABLE &&
        rpc_position_failing_ms(position, rpc_job_now_us(&stream->job)) < RPC_PATIENCE_MS;

    /* The reader tries again by itself, so the client need not see these errors. */
    bool briefly_throttled =
        partition->err.code == STI_E_THROTTLED && partition->retry_after_ms <= stream->wait_ms;
    if (awaits_leader || briefly_throttled) {
        return;
    }

    /* Any other error is reported once, and ends only this partition. */
    if (partition->err.code != STI_OK) {
        rpc_reader_remove(position);
        stream->left--;
    }

    if (partition->err.code != STI_OK || reading->advanced || reading->first_epoch) {
        rpc_route_put_result(reading->route, partition, &stream->message, RESULTS);
    }
}

static int stream_open(struct stream *stream, struct sti_err *err)
{
    struct rpc_call *rpc = stream->job.rpc;
    Streamit__V1__FetchRequest *request =
        rpc_unpack_message(rpc, &rpc->arena, &streamit__v1__fetch_request__descriptor, err);
    if (request == NULL || rpc_fetch_check_count(rpc, request, err) != STI_OK) {
        return err->code;
    }

    size_t bytes = request->n_partitions * sizeof(struct rpc_position);
    if (net_arena_reserve(&rpc->arena, bytes, err) != STI_OK) {
        return err->code;
    }

    /* The stream counts as a waiting fetch for as long as it lasts. */
    if (rpc_client_wait(rpc, err) != STI_OK) {
        return err->code;
    }

    struct rpc_position *positions =
        net_arena_alloc(&rpc->arena, request->n_partitions, sizeof *positions);
    if (positions == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a stream");
    }

    struct rpc_reader *reader = &stream->reader;
    *reader = (struct rpc_reader){.job = &stream->job, .request = *request, .on_result = on_result};
    stream->wait_ms = request->max_wait_ms == 0 ? RPC_STREAM_WAIT_MS : request->max_wait_ms;

    /* Without min_bytes, a leader responds at the first record, so it may wait for long.
     * stream_send makes the empty messages by itself. */
    reader->request.max_wait_ms = request->min_bytes > 1 ? stream->wait_ms : RPC_STREAM_WAIT_MS;
    reader->request.max_bytes = request->max_bytes == 0 ? RPC_STREAM_BYTES : request->max_bytes;

    for (stream->left = 0; stream->left < request->n_partitions; stream->left++) {
        positions[stream->left].request = *request->partitions[stream->left];
        rpc_reader_add(reader, &positions[stream->left]);
    }

    stream->silent_until_us = rpc_job_now_us(&stream->job) + stream->wait_ms * UINT64_C(1000);
    rpc->wire->open(rpc);
    return STI_OK;
}

/* Send the next updates, or an empty message after a silence. */
static int stream_send(struct stream *stream, struct sti_err *err)
{
    struct rpc_builder *message = &stream->message;

    /* on_result fills the message. Stop at the first round that has updates. */
    while (message->count == 0 && !message->failed && rpc_reader_collect(&stream->reader)) {
    }

    uint64_t now_us = rpc_job_now_us(&stream->job);
    bool empty = message->count == 0 && !message->failed;
    if (empty && now_us < stream->silent_until_us) {
        rpc_job_wake_at(&stream->job, stream->silent_until_us);
        return STI_OK;
    }

    /* A tiny max_wait_ms must not cause a flood of empty messages. */
    uint64_t wait_ms = empty ? MAX(stream->wait_ms, (uint32_t)RPC_IDLE_MS_MIN) : stream->wait_ms;
    stream->silent_until_us = now_us + wait_ms * 1000;
    return rpc_job_send(&stream->job, message, err);
}

/* Send and fetch what is possible now. An error is left in stream->end. */
static void stream_serve(struct stream *stream)
{
    if (rpc_job_check(&stream->job, &stream->end) != STI_OK) {
        return;
    }
    if (stream->left == 0 || rpc_job_is_writing(&stream->job)) {
        return;
    }

    if (stream_send(stream, &stream->end) == STI_OK) {
        rpc_reader_fetch(&stream->reader);
    }
}

static void step(struct rpc_job *job)
{
    struct stream *stream = (struct stream *)(void *)job;
    struct sti_err *end = &stream->end;

    if (stream->reader.job == NULL && end->code == STI_OK) {
        (void)stream_open(stream, end);
    }
    if (end->code == STI_OK) {
        stream_serve(stream);
    }
    if (end->code == STI_OK && stream->left > 0) {
        return;
    }

    /* The rounds refer to the job, and the status must follow the last message. */
    bool stopped = rpc_reader_stop(&stream->reader);
    if (stopped && !rpc_job_is_writing(job)) {
        rpc_job_end(job, end->code, end);
    }
}

void rpc_routed_fetch_stream_handle(struct rpc_call *rpc)
{
    struct rpc_job *job = rpc_job_new(rpc, sizeof(struct stream), step);
    if (job != NULL) {
        rpc_job_begin(job, /*here=*/false);
    }
}
