/* tombstone_horizon.c -- up to which offset has every replica of a partition been compacted?
 *
 * Below that, no replica has an older record of a key that a tombstone deletes. So the
 * tombstone can be removed, and the key stays deleted, whatever replicas copy from each other
 * afterwards: after an absence, as a new replica, or to repair damage.
 *
 * The answers count only if all nodes know the partition in the same epoch. Otherwise a replica may
 * have joined meanwhile, and have copied older records from one that had not been compacted yet.
 * Without all answers nothing is agreed, and the tombstones stay until the next time.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/compaction/compaction.h"
#include "lib/base/cursor.h"
#include "streamit/internal/control.pb-c.h"

enum { ANSWER_MS = 5000 };

static void question_end(struct brk_agreed *agreed)
{
    if (atomic_fetch_sub(&agreed->open, 1) == 1) {
        agreed->done(agreed);
    }
}

static void lower(struct brk_agreed *agreed, int64_t end)
{
    int64_t now = atomic_load(&agreed->end);
    while (end < now && !atomic_compare_exchange_weak(&agreed->end, &now, end)) {
    }
}

/* @thread the peer plugin's */
static void answered(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct brk_agreed *agreed = STI_CONTAINER_OF(call, struct brk_agreed_question, call)->agreed;
    Streamit__Internal__EndsAnswer *m = NULL;
    int64_t end = 0;
    size_t len;
    (void)err;
    if (status == STI_OK) {
        uint8_t *data = slices_join(call->response, call->response_count, &len);
        m = data == NULL ? NULL : streamit__internal__ends_answer__unpack(NULL, len, data);
        free(data);
    }
    if (m != NULL && m->n_rows == 1 && m->rows[0]->known &&
        m->rows[0]->partition_epoch == agreed->partition_epoch) {
        end = m->rows[0]->compacted_end;
    }
    streamit__internal__ends_answer__free_unpacked(m, NULL);
    lower(agreed, end);
    question_end(agreed);
}

void brk_agreed_ask(struct brk_partition *part, struct brk_agreed *agreed)
{
    Streamit__Internal__EndsRequest m = STREAMIT__INTERNAL__ENDS_REQUEST__INIT;
    Streamit__Internal__ReplicaOf row = STREAMIT__INTERNAL__REPLICA_OF__INIT, *rows = &row;
    struct broker *broker = part->broker;
    int32_t others[CAT_REPLICATION_MAX] = {0};
    uint8_t data[64];
    row.topic_id = (ProtobufCBinaryData){.len = sizeof part->topic_id, .data = part->topic_id};
    row.partition = part->index;
    m.n_rows = 1;
    m.rows = &rows;
    const struct sti_slice request =
        sti_slice_borrow(data, streamit__internal__ends_request__pack(&m, data));
    atomic_store(&agreed->end, INT64_MAX);
    atomic_store(&agreed->open, 1);
    agreed->count = 0;
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    agreed->partition_epoch = snapshot.partition_epoch;
    for (uint32_t i = 0; i < snapshot.replica_count; i++) {
        if (snapshot.replicas[i] != broker->host->node->node_id) {
            others[agreed->count++] = snapshot.replicas[i];
        }
    }
    for (uint32_t i = 0; i < agreed->count; i++) {
        struct brk_agreed_question *question = &agreed->questions[i];
        *question = (struct brk_agreed_question){.agreed = agreed,
                                                 .call = {.struct_size = sizeof question->call,
                                                          .timeout_ms = ANSWER_MS,
                                                          .service = BRK_CLUSTER_SERVICE,
                                                          .method = "ends",
                                                          .request = &request,
                                                          .request_count = 1,
                                                          .done = answered}};
        atomic_fetch_add(&agreed->open, 1);
        if (brk_controller_call(broker, others[i], &question->call) != STI_OK) {
            lower(agreed, 0);
            question_end(agreed); /* not the last one: who asks has one */
        }
    }
    question_end(agreed);
}
