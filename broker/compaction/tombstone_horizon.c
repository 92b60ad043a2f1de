/* tombstone_horizon.c -- finds the offset up to which all replicas of a partition are compacted.
 *
 * Below that offset no replica has an older record for the key of a tombstone. So the tombstone can
 * be removed, and replication or repair cannot bring the key back.
 *
 * A response counts only if it has the same partition epoch as this node. Otherwise a new replica
 * may have copied old records from an uncompacted one. If a response is missing, the horizon is 0
 * and all tombstones stay until the next run.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/compaction/compaction.h"
#include "streamit/internal/control.pb-c.h"

enum { TIMEOUT_MS = 5000 };

static void request_end(struct brk_horizon *horizon)
{
    if (atomic_fetch_sub(&horizon->pending, 1) == 1) {
        horizon->done(horizon);
    }
}

static void lower_end(struct brk_horizon *horizon, int64_t end)
{
    int64_t now = atomic_load(&horizon->end);
    while (end < now && !atomic_compare_exchange_weak(&horizon->end, &now, end)) {
    }
}

/* @thread any thread of the peer plugin */
static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct brk_horizon *horizon = STI_CONTAINER_OF(call, struct brk_horizon_request, call)->horizon;
    Streamit__Internal__EndsAnswer *m = NULL;
    int64_t end = 0;
    (void)err;
    if (status == STI_OK) {
        m = brk_peer_unpack(&streamit__internal__ends_answer__descriptor, call->response,
                            call->response_count);
    }
    if (m != NULL && m->n_rows == 1 && m->rows[0]->known &&
        m->rows[0]->partition_epoch == horizon->partition_epoch) {
        end = m->rows[0]->compacted_end;
    }
    streamit__internal__ends_answer__free_unpacked(m, NULL);
    lower_end(horizon, end);
    request_end(horizon);
}

/* Ask one replica. There are only as many calls as runs, so they may use the connection of the pings.
 * @return as brk_controller_call */
static int request_send(struct brk_partition *part, int32_t node, struct sti_peer_call *call)
{
    Streamit__Internal__EndsRequest m = STREAMIT__INTERNAL__ENDS_REQUEST__INIT;
    Streamit__Internal__ReplicaOf row = STREAMIT__INTERNAL__REPLICA_OF__INIT, *rows = &row;
    uint8_t data[64];
    row.topic_id = (ProtobufCBinaryData){.len = sizeof part->topic_id, .data = part->topic_id};
    row.partition = part->index;
    m.n_rows = 1;
    m.rows = &rows;
    const struct sti_slice payload =
        sti_slice_borrow(data, streamit__internal__ends_request__pack(&m, data));
    *call = (struct sti_peer_call){.struct_size = sizeof *call,
                                   .timeout_ms = TIMEOUT_MS,
                                   .service = BRK_CLUSTER_SERVICE,
                                   .method = "ends",
                                   .request = &payload,
                                   .request_count = 1,
                                   .done = on_response};
    return brk_controller_call(part->broker, node, call);
}

void brk_horizon_query(struct brk_partition *part, struct brk_horizon *horizon)
{
    struct broker *broker = part->broker;
    int32_t others[CAT_REPLICATION_MAX] = {0};
    atomic_store(&horizon->end, INT64_MAX);
    atomic_store(&horizon->pending, 1);
    horizon->count = 0;
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    horizon->partition_epoch = snapshot.partition_epoch;
    for (uint32_t i = 0; i < snapshot.replica_count; i++) {
        if (snapshot.replicas[i] != broker->host->node->node_id) {
            others[horizon->count++] = snapshot.replicas[i];
        }
    }
    for (uint32_t i = 0; i < horizon->count; i++) {
        struct brk_horizon_request *request = &horizon->requests[i];
        request->horizon = horizon;
        atomic_fetch_add(&horizon->pending, 1);
        if (request_send(part, others[i], &request->call) != STI_OK) {
            lower_end(horizon, 0);
            request_end(horizon); /* this function still holds a count */
        }
    }
    request_end(horizon);
}
