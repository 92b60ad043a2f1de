/* replica_ends.c -- asks a node where the logs of its replicas end. peer_service.c responds. */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "lib/base/xalloc.h"

static void epochs_from_message(const Streamit__Internal__ReplicaEnd *m,
                                struct broker_replica_end *end)
{
    size_t count = MIN(m->n_epochs, m->n_epoch_starts);
    end->epoch_count = m->epochs_pending ? -1 : (int)MIN(count, BROKER_END_EPOCHS_MAX);

    for (int i = 0; i < end->epoch_count; i++) {
        end->epochs[i] =
            (struct sti_epoch_entry){.epoch = m->epochs[i], .start_offset = m->epoch_starts[i]};
    }
}

static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct broker_ends_query *query = STI_CONTAINER_OF(call, struct broker_ends_query, call);
    Streamit__Internal__EndsResponse *m = NULL;
    (void)err;

    if (status == STI_OK) {
        m = broker_peer_unpack(&streamit__internal__ends_response__descriptor, call->response,
                               call->response_count);
    }

    struct broker_replica_end *ends = NULL;
    if (m != NULL && m->n_rows >= query->count) {
        ends = xcalloc(query->count, sizeof *ends);
    }

    for (uint32_t i = 0; ends != NULL && i < query->count; i++) {
        ends[i] = (struct broker_replica_end){.known = m->rows[i]->known,
                                              .failed = m->rows[i]->failed,
                                              .corrupt = m->rows[i]->damaged,
                                              .epoch = m->rows[i]->epoch,
                                              .start = m->rows[i]->start,
                                              .end = m->rows[i]->end,
                                              .high_watermark = m->rows[i]->high_watermark,
                                              .compacted_end = m->rows[i]->compacted_end,
                                              .purged_end = m->rows[i]->purged_end,
                                              .partition_epoch = m->rows[i]->partition_epoch,
                                              .arrivals = m->rows[i]->arrivals};
        epochs_from_message(m->rows[i], &ends[i]);
    }

    query->done(query, ends);
    streamit__internal__ends_response__free_unpacked(m, NULL);
    free(ends);
}

void broker_replica_ends_query(struct broker *broker, struct broker_ends_query *query,
                               const struct broker_replica_id *ids)
{
    Streamit__Internal__EndsRequest m = STREAMIT__INTERNAL__ENDS_REQUEST__INIT;
    size_t len = 0;

    m.n_rows = query->count;
    m.rows = catalog_alloc_repeated(m.n_rows, sizeof **m.rows);
    for (size_t i = 0; m.rows != NULL && i < m.n_rows; i++) {
        streamit__internal__replica_of__init(m.rows[i]);
        m.rows[i]->topic_id = (ProtobufCBinaryData){16, (uint8_t *)(uintptr_t)ids[i].topic_id};
        m.rows[i]->partition = ids[i].partition;
        m.rows[i]->wants_arrivals = ids[i].wants_arrivals;
    }

    uint8_t *data = m.rows == NULL ? NULL : catalog_pack(&m.base, &len);
    const struct sti_slice request = sti_slice_borrow(data, len); /* copied by the call */
    query->call = (struct sti_peer_call){.struct_size = sizeof query->call,
                                         .timeout_ms = query->timeout_ms,
                                         .service = BROKER_CLUSTER_SERVICE,
                                         .method = "ends",
                                         .request = &request,
                                         .request_count = 1,
                                         .done = on_response};

    int rc;
    if (data == NULL) {
        rc = STI_E_NO_MEMORY;
    } else if (query->urgent) {
        rc = broker_controller_call(broker, query->node, &query->call);
    } else {
        rc = broker_query_call(broker, query->node, &query->call);
    }
    free(data);
    free(m.rows);

    if (rc != STI_OK) {
        query->done(query, NULL);
    }
}
