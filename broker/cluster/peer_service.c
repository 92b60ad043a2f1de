/* peer_service.c -- the peer service "cluster", which responds to calls from other nodes.
 *
 * "ping", "ends" and "disks" are served at once from memory, so they never wait for a disk.
 * Except for "sizes", the other calls go to the modules that plugin.c lists.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/cluster/space.h"
#include "lib/base/cursor.h"
#include "streamit/internal/control.pb-c.h"

enum { CLOCK_SKEW_MAX_MS = 60000 };

void *broker_peer_unpack(const ProtobufCMessageDescriptor *type, const struct sti_slice *slices,
                         uint32_t count)
{
    size_t len;
    uint8_t *data = slices_join(slices, count, &len);
    void *message = data == NULL ? NULL : protobuf_c_message_unpack(type, NULL, len, data);
    free(data);
    return message;
}

void broker_peer_respond(struct broker *broker, struct sti_peer_incoming *incoming,
                         const struct ProtobufCMessage *message)
{
    const struct sti_peer *peer = sti_peer_of(&broker->cluster->peer);
    size_t len;

    uint8_t *data = catalog_pack(message, &len);
    if (data == NULL) {
        peer->respond(incoming, STI_E_NO_MEMORY, NULL, NULL, 0);
        return;
    }

    struct sti_slice slice = sti_slice_borrow(data, len); /* copied by respond */
    peer->respond(incoming, STI_OK, NULL, &slice, 1);
    free(data);
}

void broker_clock_compare(struct broker *broker, int64_t ahead_ms)
{
    const struct sti_host *host = broker->host;
    bool differs = llabs(ahead_ms) > CLOCK_SKEW_MAX_MS;

    atomic_store(&broker->clock_behind_ms, differs && ahead_ms < 0 ? -ahead_ms : 0);
    if (atomic_exchange(&broker->clock_differs, differs) != differs) {
        sti_log(host, differs ? STI_LOG_ERROR : STI_LOG_INFO, "clock_differs",
                differs ? "the system clock of this node differs from the clocks of most nodes: "
                          "deletion by time pauses"
                        : "the system clock agrees with the clocks of other nodes again",
                STI_F_INT("ahead_ms", ahead_ms));
        host->health(host->ctx, "clock_differs", differs ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                     "the system clock differs from the clocks of most nodes by more than a "
                     "minute: deletion by time pauses");
    }
}

static void serve_ping(struct broker *broker, struct sti_peer_incoming *incoming)
{
    Streamit__Internal__PingResponse m = STREAMIT__INTERNAL__PING_RESPONSE__INIT;
    const struct catalog_image *image = catalog_get(broker->catalog);
    uint64_t term;
    int32_t leader;
    Streamit__Internal__Ping *request = broker_peer_unpack(
        &streamit__internal__ping__descriptor, incoming->request, incoming->request_count);

    (void)sti_metadata_of(&broker->metadata)->is_leader(broker->metadata.self, &term, &leader);
    bool current = request != NULL && request->term >= term; /* ignore a deposed controller */
    broker_impairments_receive(broker, incoming->from_node, current ? request : NULL);

    if (current) {
        /* Until this node has applied its last fencing, it may wrongly believe that it leads. */
        if (image->index >= request->changed && request->heard == broker->host->node->incarnation) {
            broker_record_contact(broker, request->heard_us);
        }
        broker_clock_compare(
            broker, request->clock_ms == 0 ? 0 : sti_now_ms(broker->host) - request->clock_ms);
    }

    m.deposed = request != NULL && request->term < term;
    streamit__internal__ping__free_unpacked(request, NULL);
    m.applied = image->index;
    catalog_unref(image);
    m.incarnation = broker->host->node->incarnation;
    m.clock_ms = sti_now_ms(broker->host);
    m.stopping = broker_is_leaving(broker);
    m.stalled = atomic_load(&broker->cluster->watchdog.stalled);
    m.silent_disks = atomic_load(&broker->cluster->watchdog.silent_disks);
    m.followers_lost = atomic_load(&broker->cluster->watchdog.followers_lost);
    m.now_us = sti_now_us(broker->host);
    broker_peer_respond(broker, incoming, &m.base);
}

/* A row of the response, with the memory of its repeated fields. */
struct end_message {
    Streamit__Internal__ReplicaEnd m;
    int32_t epochs[BROKER_END_EPOCHS_MAX];
    int64_t epoch_starts[BROKER_END_EPOCHS_MAX];
};

static void epochs_to_message(const struct broker_replica_end *end, struct end_message *out)
{
    out->m.epochs_pending = end->epoch_count < 0;
    out->m.epochs = out->epochs;
    out->m.epoch_starts = out->epoch_starts;

    for (int i = 0; i < end->epoch_count; i++) {
        out->epochs[out->m.n_epochs++] = end->epochs[i].epoch;
        out->epoch_starts[out->m.n_epoch_starts++] = end->epochs[i].start_offset;
    }
}

static void serve_ends(struct broker *broker, const struct sti_peer *peer,
                       struct sti_peer_incoming *incoming)
{
    Streamit__Internal__EndsResponse m = STREAMIT__INTERNAL__ENDS_RESPONSE__INIT;
    Streamit__Internal__EndsRequest *request = broker_peer_unpack(
        &streamit__internal__ends_request__descriptor, incoming->request, incoming->request_count);

    m.rows = request == NULL ? NULL
                             : catalog_alloc_repeated(request->n_rows, sizeof(struct end_message));
    if (m.rows == NULL) {
        peer->respond(incoming, STI_E_INVALID_ARGUMENT, NULL, NULL, 0);
    } else {
        m.n_rows = request->n_rows;
        for (size_t i = 0; i < m.n_rows; i++) {
            const Streamit__Internal__ReplicaOf *replica = request->rows[i];
            struct broker_replica_end end = {.known = false};

            /* Responses are matched by position, so a malformed ID gets an entry too. */
            if (replica->topic_id.len == 16) {
                end = broker_replica_end_get(broker, replica->topic_id.data, replica->partition);
            }

            streamit__internal__replica_end__init(m.rows[i]);
            m.rows[i]->known = end.known;
            m.rows[i]->failed = end.failed;
            m.rows[i]->damaged = end.corrupt;
            m.rows[i]->epoch = end.epoch;
            m.rows[i]->start = end.start;
            m.rows[i]->end = end.end;
            m.rows[i]->high_watermark = end.high_watermark;
            m.rows[i]->compacted_end = end.compacted_end;
            m.rows[i]->purged_end = end.purged_end;
            m.rows[i]->partition_epoch = end.partition_epoch;
            if (end.known && replica->wants_arrivals) {
                m.rows[i]->arrivals =
                    broker_replica_arrivals_get(broker, replica->topic_id.data, replica->partition);
            }
            epochs_to_message(&end, STI_CONTAINER_OF(m.rows[i], struct end_message, m));
        }
        broker_peer_respond(broker, incoming, &m.base);
    }

    for (size_t i = 0; i < m.n_rows; i++) {
        free(m.rows[i]->arrivals);
    }
    free(m.rows);
    streamit__internal__ends_request__free_unpacked(request, NULL);
}

/* Dispatch a peer call by its method. @thread the peer plugin's */
static void handle(void *ctx, struct sti_peer_incoming *incoming)
{
    struct broker *broker = ctx;
    const struct sti_peer *peer = sti_peer_of(&broker->cluster->peer);

    if (strcmp(incoming->method, "ping") == 0) {
        serve_ping(broker, incoming);
    } else if (strcmp(incoming->method, "ends") == 0) {
        serve_ends(broker, peer, incoming);
    } else if (strcmp(incoming->method, "disks") == 0) {
        broker_space_serve(broker, incoming, BROKER_SPACE_DISKS);
    } else if (strcmp(incoming->method, "sizes") == 0) {
        broker_space_serve(broker, incoming, BROKER_SPACE_REPLICAS);
    } else if (!broker->cluster->callbacks->serve(broker, incoming)) {
        peer->respond(incoming, STI_E_UNSUPPORTED, NULL, NULL, 0);
    }
}

int broker_peer_service_start(struct broker *broker, struct sti_err *err)
{
    const struct sti_binding *peer = &broker->cluster->peer;
    const struct sti_peer_service service = {.struct_size = sizeof service,
                                             .name = BROKER_CLUSTER_SERVICE,
                                             .handle = handle,
                                             .ctx = broker};
    return sti_peer_of(peer)->serve(peer->self, &service, err);
}

void broker_peer_service_stop(struct broker *broker)
{
    const struct sti_binding *peer = &broker->cluster->peer;
    (void)sti_peer_of(peer)->withdraw(peer->self, BROKER_CLUSTER_SERVICE, NULL);
}
