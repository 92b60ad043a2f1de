/* markers.c -- brings the markers of a decided transaction to the leaders of its partitions.
 *
 * A leader gets a request, and responds when its markers are acknowledged. What fails is sent
 * again, for as long as this node coordinates. The pauses grow, because a partition can be
 * unavailable for long, and the client has paid for only one attempt.
 *
 * A small END can cause thousands of markers. So each client has a *window* in a shard: while that
 * many of its markers are in flight, its transactions wait, and then take turns with one window
 * each. Markers count only in the *round* in which they were sent, so that a partition that does
 * not respond cannot block the others.
 *
 * Slow markers thus leave the window, and are sent again after a timeout. So the leader has a limit
 * too: once it holds TXN_MARKERS_HELD, it takes only one for each partition.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/transactions/shard.h"
#include "lib/base/xalloc.h"
#include "streamit/internal/control.pb-c.h"

enum {
    TIMEOUT_MS = 2000,
    /* The pause between attempts is a part of the time since the first failure. */
    RETRY_PART = 8,
    RETRY_MIN_US = 20000,
    RETRY_MAX_US = 1000000,
    /* The completion is stored only if no transaction follows. Without it, markers are repeated. */
    STORE_AFTER_US = 1000000
};

/* ---- on the leader --------------------------------------------------------------------------- */

/* The markers of one request. */
struct appends {
    struct broker *broker;
    void (*done)(struct appends *appends); /* runs on any thread; `appends` is freed afterwards */
    void *user;
    _Atomic uint32_t pending;
    protobuf_c_boolean *written;
    size_t count;
    struct append {
        struct broker_marker marker;
        struct appends *of;
    } entries[];
};

static void appends_unref(struct appends *appends)
{
    if (atomic_fetch_sub(&appends->pending, 1) == 1) {
        appends->done(appends);
        free(appends);
    }
}

static void append_done(struct broker_marker *marker, int status)
{
    struct append *entry = STI_CONTAINER_OF(marker, struct append, marker);
    broker_marker_release(marker->batch.part);
    entry->of->written[entry - entry->of->entries] = status == STI_OK;
    appends_unref(entry->of);
}

/* Append the markers of a request. @return false if memory has run out; `done` then never runs */
static bool append_all(struct broker *broker, const Streamit__Internal__MarkersRequest *m,
                       void (*done)(struct appends *appends), void *user)
{
    const struct broker_decision decision = {.producer_id = m->producer_id,
                                             .epoch = m->epoch,
                                             .coordinator_epoch = m->coordinator_epoch,
                                             .number = m->number,
                                             .commit = m->commit != 0};

    struct appends *appends = calloc(
        1, sizeof *appends + m->n_rows * (sizeof *appends->entries + sizeof *appends->written));
    if (appends == NULL) {
        return false;
    }

    *appends =
        (struct appends){.broker = broker,
                         .done = done,
                         .user = user,
                         .pending = 1,
                         .written = (protobuf_c_boolean *)(void *)(appends->entries + m->n_rows),
                         .count = m->n_rows};

    /* A partition that is skipped keeps `written` false, so the coordinator sends its marker
     * again. */
    const struct catalog_image *image = catalog_get(broker->catalog);
    for (size_t i = 0; i < m->n_rows; i++) {
        const Streamit__Internal__ReplicaOf *of = m->rows[i];
        const struct catalog_topic *topic =
            of->topic_id.len == 16 ? catalog_find_id(image, of->topic_id.data) : NULL;
        struct append *entry = &appends->entries[i];
        struct broker_partition *part;
        struct sti_err err;

        if (topic == NULL ||
            broker_lookup(broker, topic->name, topic->id, of->partition, &part, &err) != STI_OK) {
            continue;
        }

        if (!broker_marker_admit(part, TXN_MARKERS_HELD)) {
            broker_partition_unref(part);
            continue;
        }

        entry->of = appends;
        entry->marker.done = append_done;
        broker_marker_init(&entry->marker, part, &decision);
        atomic_fetch_add(&appends->pending, 1);

        if (broker_log_append(part, &entry->marker.batch, BROKER_APPEND_NEW, &err) != STI_OK) {
            broker_marker_release(part);
            broker_partition_unref(part);
            atomic_fetch_sub(&appends->pending, 1); /* this function still holds a count */
        }
    }

    catalog_unref(image);
    appends_unref(appends);
    return true;
}

static void served_done(struct appends *appends)
{
    struct sti_peer_incoming *incoming = appends->user;
    Streamit__Internal__MarkersResponse m = STREAMIT__INTERNAL__MARKERS_RESPONSE__INIT;
    m.n_written = appends->count;
    m.written = appends->written;
    broker_peer_respond(appends->broker, incoming, &m.base);
}

void broker_transactions_serve_markers(struct broker *broker, struct sti_peer_incoming *incoming)
{
    Streamit__Internal__MarkersRequest *m =
        broker_peer_unpack(&streamit__internal__markers_request__descriptor, incoming->request,
                           incoming->request_count);

    bool valid = m != NULL && m->number != 0 && producer_id_is_transactional(m->producer_id);
    if (!valid || broker_node_check_serving(broker, NULL) != STI_OK ||
        !append_all(broker, m, served_done, incoming)) {
        sti_peer_of(&broker->cluster->peer)->respond(incoming, STI_E_UNAVAILABLE, NULL, NULL, 0);
    }
    streamit__internal__markers_request__free_unpacked(m, NULL);
}

/* ---- on the coordinator ---------------------------------------------------------------------- */

/* The markers of a transaction for one node. */
struct delivery {
    struct coordinator_operation operation;
    struct sti_peer_call call;
    uint32_t generation;
    uint64_t round;
    struct txn
        *txn; /* valid within the generation; its entries stay until all markers are written */
    uint32_t count;
    struct {
        uint32_t index; /* in txn->partitions */
        bool written;
    } entries[];
};

static void send_waiting(struct txn_shard *shard, struct txn_client *owner);

/* End the transaction if all markers are written. Otherwise try again if one has failed. */
static void advance(struct txn_shard *shard, struct txn *txn)
{
    uint64_t now = sti_now_us(shard->broker->host);
    uint32_t written = 0, due = 0;
    for (uint32_t i = 0; i < txn->partition_count; i++) {
        written += txn->partitions[i].marker == TXN_MARKER_WRITTEN;
        due += txn->partitions[i].marker == TXN_MARKER_DUE;
    }

    bool complete = written == txn->partition_count;
    if (complete) {
        txn->failed_us = 0;
        txn->due_us = now + STORE_AFTER_US;
    } else if (list_is_linked(&txn->by_client)) {
        txn->due_us = (txn->client->round + 1) * TXN_ROUND_US;
    } else if (due > 0) {
        txn->failed_us = txn->failed_us != 0 ? txn->failed_us : now;
        uint64_t pause_us = (now - txn->failed_us) / RETRY_PART;
        txn->due_us = now + MIN(MAX(pause_us, (uint64_t)RETRY_MIN_US), (uint64_t)RETRY_MAX_US);
    } else {
        txn->due_us = BROKER_NEVER;
    }

    coordinator_schedule(&shard->base, txn->due_us);
    if (complete) {
        txn->state = STI_TRANSACTION_IDLE;
        list_remove(&txn->by_writer);
        list_remove(&txn->by_client);
        (void)txn_resize(txn, 0, NULL);
        txn_resume(shard, &txn->blocked);
    }
}

static void delivery_done(struct coordinator_operation *operation)
{
    struct delivery *delivery = STI_CONTAINER_OF(operation, struct delivery, operation);
    struct txn_shard *shard = txn_shard_of(operation->shard);
    if (delivery->generation == shard->base.generation) {
        for (uint32_t i = 0; i < delivery->count; i++) {
            delivery->txn->partitions[delivery->entries[i].index].marker =
                delivery->entries[i].written ? TXN_MARKER_WRITTEN : TXN_MARKER_DUE;
        }

        struct txn_client *owner = delivery->txn->client; /* it does not change before the end */
        owner->flying -= delivery->round == owner->round ? delivery->count : 0;
        send_waiting(shard, owner);
        advance(shard, delivery->txn);
    }
    free(delivery);
}

/* @thread any */
static void delivered(struct delivery *delivery, const protobuf_c_boolean *written, size_t count)
{
    for (size_t i = 0; count == delivery->count && i < count; i++) {
        delivery->entries[i].written = written[i] != 0;
    }
    coordinator_operation_end(&delivery->operation, NULL);
}

static void delivered_here(struct appends *appends)
{
    delivered(appends->user, appends->written, appends->count);
}

static void delivered_there(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    Streamit__Internal__MarkersResponse *m =
        status != STI_OK ? NULL
                         : broker_peer_unpack(&streamit__internal__markers_response__descriptor,
                                              call->response, call->response_count);
    (void)err;

    delivered(STI_CONTAINER_OF(call, struct delivery, call), m == NULL ? NULL : m->written,
              m == NULL ? 0 : m->n_written);
    streamit__internal__markers_response__free_unpacked(m, NULL);
}

/* A marker that is about to be sent. */
struct target {
    uint32_t index; /* in txn->partitions */
    int32_t leader; /* -1: it was sent */
};

/* Send the markers of all targets that have the leader of the first one. */
static void deliver(struct txn_shard *shard, struct txn *txn, struct target *targets,
                    uint32_t count)
{
    Streamit__Internal__MarkersRequest m = STREAMIT__INTERNAL__MARKERS_REQUEST__INIT;
    int32_t node = targets->leader;
    struct delivery *delivery = xcalloc(1, sizeof *delivery + count * sizeof *delivery->entries);
    m.rows = xcheck(catalog_alloc_repeated(count, sizeof **m.rows));

    /* Before the entries: the padding of the struct overlaps the first one. */
    *delivery = (struct delivery){
        .call = {.timeout_ms = TIMEOUT_MS, .method = "markers", .done = delivered_there},
        .generation = shard->base.generation,
        .round = txn->client->round,
        .txn = txn};
    m.producer_id = txn->writer.id;

    /* As in Kafka, the marker has the raised epoch. */
    bool was_raised = txn->current.id != txn->writer.id || txn->current.epoch != txn->writer.epoch;
    m.epoch = txn->writer.epoch + (was_raised ? 1 : 0);
    m.coordinator_epoch = shard->base.leader_epoch;
    m.number = txn->number;
    m.commit = txn->state == STI_TRANSACTION_COMMITTING;

    for (struct target *target = targets; target < targets + count; target++) {
        if (target->leader == node) {
            uint32_t i = target->index;
            struct broker_participant *entry = &txn->partitions[i].participant;
            target->leader = -1;
            txn->partitions[i].marker = TXN_MARKER_SENT;
            delivery->entries[m.n_rows].index = i;
            streamit__internal__replica_of__init(m.rows[m.n_rows]);
            m.rows[m.n_rows]->topic_id =
                (ProtobufCBinaryData){.len = sizeof entry->topic_id, .data = entry->topic_id};
            m.rows[m.n_rows++]->partition = entry->partition;
        }
    }

    delivery->count = (uint32_t)m.n_rows;
    txn->client->flying += delivery->count;
    coordinator_operation_begin(&shard->base, &delivery->operation, delivery_done);

    bool started;
    if (node == shard->broker->host->node->node_id) {
        started = append_all(shard->broker, &m, delivered_here, delivery);
    } else {
        started = coordinator_peer_send(&shard->broker->transactions->coordinator, node,
                                        txn_client_key(txn), &delivery->call, &m.base);
    }
    if (!started) {
        delivered(delivery, NULL, 0);
    }

    free((void *)m.rows);
}

/* Send up to TXN_WINDOW markers that are due, from txn->next_partition on. */
static void send_some(struct txn_shard *shard, struct txn *txn)
{
    struct target targets[TXN_WINDOW];
    uint32_t count = 0;
    const struct catalog_image *image = catalog_get(shard->broker->catalog);

    for (; txn->next_partition < txn->partition_count && count < TXN_WINDOW;
         txn->next_partition++) {
        struct txn_participant *entry = &txn->partitions[txn->next_partition];
        if (entry->marker != TXN_MARKER_DUE) {
            continue;
        }

        const struct catalog_topic *topic = catalog_find_id(image, entry->participant.topic_id);

        /* The ID of a deleted topic can return, as a topic that takes no markers. */
        if (topic != NULL && entry->participant.partition < topic->partition_count &&
            topic->partitions[entry->participant.partition].added <= entry->participant.added) {
            targets[count++] =
                (struct target){.index = txn->next_partition,
                                .leader = topic->partitions[entry->participant.partition].leader};
        } else if (image->index >= entry->participant.added) {
            entry->marker = TXN_MARKER_WRITTEN; /* the partition was deleted, and is not too new */
        }
    }

    catalog_unref(image);
    for (uint32_t i = 0; i < count; i++) {
        if (targets[i].leader >= 0) {
            deliver(shard, txn, targets + i, count - i);
        }
    }
}

/* Let the transactions of a client take turns until its window is full. One that leaves the list
 * advances with its deliveries, or at the end of the round. */
static void send_waiting(struct txn_shard *shard, struct txn_client *owner)
{
    uint64_t round = sti_now_us(shard->broker->host) / TXN_ROUND_US;
    if (round != owner->round) {
        owner->round = round;
        owner->flying = 0;
    }

    while (!list_is_empty(&owner->ending) && owner->flying < TXN_WINDOW) {
        struct txn *txn = STI_CONTAINER_OF(list_first(&owner->ending), struct txn, by_client);
        list_remove(&txn->by_client);
        send_some(shard, txn);
        if (txn->next_partition < txn->partition_count) {
            list_push_back(&owner->ending, &txn->by_client);
        }
    }
}

void txn_send_markers(struct txn_shard *shard, struct txn *txn)
{
    if (!txn_is_ending(txn) || list_is_linked(&txn->unstored)) {
        return;
    }

    if (!list_is_linked(&txn->by_client)) {
        txn->next_partition = 0;
        list_push_back(&txn->client->ending, &txn->by_client);
    }

    send_waiting(shard, txn->client);
    advance(shard, txn);
}
