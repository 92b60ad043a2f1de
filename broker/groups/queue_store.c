/* queue_store.c -- carries the state of a queue from a leader to the coordinator, and stores it.
 *
 * A load and a write are both one commit of one offset, so they share batches like all commits. If
 * the shard is idle, the calling thread appends the batch itself.
 *
 * Fencing. A call is refused if the metadata or the stored state has a newer leader epoch. A load
 * stores a new random version, and a write must name the stored one. So a leader is also fenced if
 * its epoch stays the same, as after a restart or a reset. While a commit of the partition is
 * pending, calls are refused. So each check sees the state that its commit replaces.
 */
#include "broker/groups/queue_store.h"

#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"
#include "broker/groups/queue_groups.h"
#include "broker/partition/waits.h"
#include "lib/base/xalloc.h"
#include "streamit/internal/control.pb-c.h"
#include "streamit/minmax.h"

enum {
    TIMEOUT_MS = 2500,      /* a call to another node can wait as long again for its turn */
    CATCH_UP_US = 5000000,  /* for the metadata of a new coordinator: see check_leader */
    QUICK_BYTES_MAX = 16384 /* a larger state is not written on the caller's thread */
};

/* A call at the coordinator. What it points to is borrowed until `respond`. */
struct store {
    struct sti_task task;
    struct list_node node; /* in shard->stores, from the start of its commit until the response */
    struct broker *broker;
    struct coordinator_shard *shard;
    Streamit__Internal__QueueStoreRequest *request;
    struct sti_request payer;
    uint64_t due_us;
    /* Runs once. `state` is that of a successful load, and else empty. */
    void (*respond)(struct store *store, const struct sti_err *err, ProtobufCBinaryData state);
    void *caller;
};

static const ProtobufCBinaryData no_state;

/* ---- at the coordinator --------------------------------------------------------------------- */

/* Refuse a deposed leader. Epochs go back if the metadata is restored from a backup, and the queue
 * must continue then. So the epoch in a record of an earlier coordinator counts only until this
 * node has had the time to learn it from the metadata. */
static int check_leader(const struct group_shard *shard, const struct catalog_partition *catalog,
                        const struct group_partition *p, int32_t leader_epoch, struct sti_err *err)
{
    const struct coordinator_replay *replay = &shard->base.replay;
    bool counts = p->stored_at >= replay->end ||
                  sti_now_us(shard->broker->host) < replay->started_us + CATCH_UP_US;
    int32_t stored = counts ? group_queue_header(p).leader_epoch : 0;
    int32_t newest = MAX(catalog->leader_epoch, stored);

    return leader_epoch >= newest
               ? STI_OK
               : sti_err_set(err, STI_E_STALE_EPOCH, "the partition has leader epoch %d, not %d",
                             newest, leader_epoch);
}

/* Find the topic of a call, whose partition has a state that this leader may replace now.
 * @return NULL with an error */
static struct group_topic *topic_find(struct group_shard *shard,
                                      const Streamit__Internal__QueueStoreRequest *request,
                                      int32_t leader_epoch, struct sti_err *err)
{
    const struct consumer_group *group = group_find(&shard->groups, request->group);
    if (group_check_kind(group, true, STI_E_PRECONDITION, err) != STI_OK) {
        return NULL;
    }

    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    const struct catalog_topic *catalog = catalog_find_id(image, request->topic_id.data);
    const struct group_partition *p =
        catalog == NULL || request->partition >= catalog->partition_count
            ? NULL
            : group_find_partition(group, catalog->name, catalog->id, request->partition);
    struct group_topic *topic = NULL;

    if (p != NULL && (p->commits_pending > 0 || group->deleting)) {
        sti_err_set(err, STI_E_UNAVAILABLE, "an earlier state is still being written; try again");
    } else if (p == NULL || p->offset < 0) {
        sti_err_set(err, STI_E_NOT_FOUND, "group %.80s has no state for the partition",
                    request->group);
    } else if (check_leader(shard, &catalog->partitions[request->partition], p, leader_epoch,
                            err) == STI_OK) {
        topic = group_find_topic(group, catalog->name);
    }

    catalog_unref(image);
    return topic;
}

static int check_writer(const struct group_partition *p, const struct group_queue_record *record,
                        struct sti_err *err)
{
    const struct group_queue_record stored = group_queue_header(p);
    bool is_current = stored.version != 0 && record->version == stored.version &&
                      record->leader_epoch == stored.leader_epoch &&
                      record->sequence >= stored.sequence;

    /* The shelf is another one only if the offsets topic has lost its end. */
    if (record->state.shelf_id != 0 && record->shelf_len == 0) {
        is_current = is_current && group_queue_has_shelf(p, record);
    }

    return is_current
               ? STI_OK
               : sti_err_set(err, STI_E_STALE_EPOCH,
                             "the state was loaded, written or reset meanwhile: load it again");
}

/* Encode the stored state with a new version, and with the ranges of its shelf.
 * @param record  in: the leader epoch; out: what was encoded, without the ranges */
static int take_over(const struct sti_host *host, const struct group_partition *p,
                     struct group_queue_record *record, struct buffer *out, struct sti_err *err)
{
    struct group_queue_range *ranges;
    int32_t leader_epoch = record->leader_epoch;

    int rc = group_queue_get(p, record, &ranges);
    if (rc == STI_OK) {
        host->random(host->ctx, &record->version, sizeof record->version);
        record->version |= 1; /* never 0 */
        record->sequence = 0;
        record->leader_epoch = leader_epoch;
        group_queue_encode(out, record);
    }

    free(ranges);
    record->state.ranges = NULL;

    if (rc != STI_OK || out->failed) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }
    return STI_OK;
}

static void committed(struct sti_group_call *commit)
{
    struct store *store = commit->user;
    const struct sti_group_row *entry = commit->rows[0];
    const ProtobufCBinaryData state = {.len = entry->metadata_len,
                                       .data = (uint8_t *)(uintptr_t)entry->metadata};

    if (list_is_linked(&store->node)) {
        list_remove(&store->node);
        store->respond(store, &commit->err,
                       commit->status == STI_OK && store->request->loads ? state : no_state);
    }

    free(store);
    free(commit);
}

/* Queue the commit of a state, if the limits allow it. @param state  the encoding of `record` */
static int commit_state(struct group_shard *shard, struct store *store, struct group_topic *topic,
                        const struct group_queue_record *record, ProtobufCBinaryData state,
                        struct sti_err *err)
{
    const char *group = store->request->group;
    struct pool_account *payer = NULL;
    struct sti_request request = store->payer;

    struct sti_group_call *commit =
        group_internal_call(group, topic->name, topic->id, 1, state.len, committed);
    if (commit == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }
    if (request.principal[0] == '\0') {
        request.principal = group_charged_client(&topic->charge);
    }

    int rc = group_payer_open(shard->broker, &request, &payer, err);
    if (rc == STI_OK) {
        rc = group_admit_queue_state(shard, &topic->partitions[store->request->partition],
                                     state.len, &request, payer, err);
    }

    pool_close(payer);
    if (rc != STI_OK) {
        free(commit);
        return rc;
    }

    struct sti_group_row *entry = commit->rows[0];
    entry->partition = store->request->partition;
    entry->offset = record->offset;
    entry->last_epoch = record->offset == record->state.end ? record->state.last_epoch : -1;

    /* The state is stored as the metadata of an offset. Until it is set below, commit->user points
     * to the space reserved for it. */
    entry->metadata = memcpy(commit->user, state.data, state.len);
    entry->metadata_len = (uint32_t)state.len;
    store->due_us = sti_now_us(shard->broker->host) + TIMEOUT_MS * UINT64_C(1000);
    list_push_back(&shard->stores, &store->node);
    commit->user = store;
    commit->request = &request;
    group_commit_offsets(shard, commit, group_offset_len(group, topic->name) + state.len);

    /* The commit outlives `request`, which is on the stack. */
    commit->request = NULL;
    return STI_OK;
}

/* Check a call, and queue its commit. After STI_OK that commit owns the call. */
static int store_begin(struct group_shard *shard, struct store *store, struct sti_err *err)
{
    const Streamit__Internal__QueueStoreRequest *request = store->request;
    ProtobufCBinaryData state = request->state;
    struct group_queue_record record;
    struct buffer loaded = {.len = 0};

    if (request->topic_id.len != 16 || request->partition < 0 ||
        group_queue_decode(state.data, state.len, &record, NULL) != STI_OK) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the state of the queue is malformed");
    }

    struct group_topic *topic = topic_find(shard, request, record.leader_epoch, err);
    if (topic == NULL) {
        return err->code;
    }

    const struct group_partition *p = &topic->partitions[request->partition];

    /* A load writes too: storing the new leader epoch fences the previous leader. */
    int rc = request->loads ? take_over(shard->broker->host, p, &record, &loaded, err)
                            : check_writer(p, &record, err);

    if (rc == STI_OK && record.state.shelf_id != 0) {
        group_find(&shard->groups, request->group)->has_shelves = true;
        if (record.shelf_len == 0 && p->shelf->unsure) { /* so write it again */
            buffer_put(&loaded, state.data, state.len);
            buffer_put(&loaded, p->shelf->data, p->shelf->len);
            rc = loaded.failed ? sti_err_set(err, STI_E_UNAVAILABLE, "out of memory") : STI_OK;
        }
    }

    if (loaded.data != NULL) {
        state = (ProtobufCBinaryData){.len = loaded.len, .data = loaded.data};
    }
    if (rc == STI_OK) {
        rc = commit_state(shard, store, topic, &record, state, err);
    }

    free(loaded.data);
    return rc;
}

static void store_run(struct sti_task *task)
{
    struct store *store = STI_CONTAINER_OF(task, struct store, task);
    struct sti_err err;
    int32_t leader;

    state_topic_measure(&store->shard->calls, &store->payer);

    int rc = coordinator_check_serving(store->shard, &leader, &err);
    if (rc == STI_OK) {
        rc = store_begin(group_shard_of(store->shard), store, &err);
    }
    if (rc != STI_OK) {
        store->respond(store, &err, no_state);
        free(store);
    }
}

/* Give a call to the shard with this index. @thread any */
static void store_submit(struct store *store, int32_t index)
{
    struct broker_groups *groups = store->broker->groups;
    const Streamit__Internal__QueueStoreRequest *request = store->request;
    struct sti_err err;

    store->task.run = store_run;
    store->payer = broker_internal_request;
    store->payer.principal = request->principal;
    store->payer.client_id = request->client_id;
    store->payer.peer = request->peer;
    sti_work_begin(groups->entering);

    bool quick =
        !request->loads && request->state.len <= QUICK_BYTES_MAX && !atomic_load(&groups->stopping);
    int rc = coordinator_submit(&groups->coordinator, index, &store->payer, &store->task, quick,
                                &store->shard, &err);
    sti_work_end(groups->entering);

    if (rc != STI_OK) {
        store->respond(store, &err, no_state);
        free(store);
    }
}

void group_queue_stores_expire(struct group_shard *shard, uint64_t now)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct sti_err err;

    LIST_FOR_EACH_SAFE (store, &shard->stores, struct store, node) {
        if (store->due_us > now) {
            break;
        }

        list_remove(&store->node);
        sti_err_set(&err, STI_E_TIMED_OUT,
                    BROKER_OFFSETS_TOPIC "-%d has not acknowledged the state: check its replicas",
                    shard->base.index);
        broker_explain_ack_wait(shard->base.part, &err);
        store->respond(store, &err, no_state);
    }
}

/* ---- calls of other nodes ------------------------------------------------------------------- */

static void respond_to_peer(struct store *store, const struct sti_err *err,
                            ProtobufCBinaryData state)
{
    Streamit__Internal__QueueStoreResponse m = STREAMIT__INTERNAL__QUEUE_STORE_RESPONSE__INIT;

    m.state = state;
    streamit__internal__queue_store_request__free_unpacked(store->request, NULL);

    if (err->code == STI_OK) {
        broker_peer_respond(store->broker, store->caller, &m.base);
    } else {
        sti_peer_of(&store->broker->cluster->peer)->respond(store->caller, err->code, err, NULL, 0);
    }
}

void broker_groups_serve_queue_store(struct broker *broker, struct sti_peer_incoming *incoming)
{
    struct store wanted = {.broker = broker, .respond = respond_to_peer, .caller = incoming};
    struct sti_err err;
    int32_t index, leader;

    wanted.request = broker_peer_unpack(&streamit__internal__queue_store_request__descriptor,
                                        incoming->request, incoming->request_count);

    if (wanted.request == NULL) {
        sti_err_set(&err, STI_E_UNAVAILABLE, "the request is malformed, or memory has run out");
    } else if (coordinator_route(&broker->groups->coordinator, wanted.request->group, &index,
                                 &leader, &err) == STI_OK) {
        struct store *store = xmalloc(sizeof *store);
        *store = wanted;
        store_submit(store, index);
        return;
    }

    respond_to_peer(&wanted, &err, no_state);
}

/* ---- at the leader -------------------------------------------------------------------------- */

/* Complete a call. @param reason  of an error; may be NULL */
static void complete(struct group_queue_store *call, int status, const struct sti_err *reason,
                     ProtobufCBinaryData state)
{
    struct group_queue_range *ranges = NULL;
    struct group_queue_record record;

    if (status == STI_OK && call->operation == GROUP_QUEUE_LOAD) {
        status = group_queue_decode(state.data, state.len, &record, &ranges);
        if (status == STI_OK) {
            call->version = record.version;
            call->state = record.state;
        }
    }

    call->status = status;
    sti_err_clear(&call->err);

    if (status != STI_OK) {
        bool has_reason = reason != NULL && reason->msg[0] != '\0';
        sti_err_set(&call->err, status, "group coordinator: %.220s",
                    has_reason ? reason->msg : sti_status_text(status));
    }

    call->done(call);
    free(ranges);
}

static void on_local_response(struct store *store, const struct sti_err *err,
                              ProtobufCBinaryData state)
{
    complete(store->caller, err->code, err, state);
}

/* @return false if memory has run out */
static bool ask_here(struct broker *broker, struct group_queue_store *call,
                     const Streamit__Internal__QueueStoreRequest *request, int32_t index)
{
    struct {
        struct store store; /* first, so that freeing it frees all */
        Streamit__Internal__QueueStoreRequest request;
        uint8_t state[];
    } *local = malloc(sizeof *local + request->state.len);
    if (local == NULL) {
        return false;
    }

    local->request = *request;
    local->request.state.data = memcpy(local->state, request->state.data, request->state.len);
    local->store = (struct store){
        .broker = broker, .request = &local->request, .respond = on_local_response, .caller = call};
    store_submit(&local->store, index);
    return true;
}

static void on_peer_response(struct sti_peer_call *sent, int status, const struct sti_err *err)
{
    Streamit__Internal__QueueStoreResponse *m =
        status != STI_OK ? NULL
                         : broker_peer_unpack(&streamit__internal__queue_store_response__descriptor,
                                              sent->response, sent->response_count);

    complete(sent->user, status, err, m == NULL ? no_state : m->state);
    streamit__internal__queue_store_response__free_unpacked(m, NULL);
    free(sent);
}

/* @return false if memory has run out, or the node is stopping */
static bool ask_there(struct broker *broker, struct group_queue_store *call,
                      const Streamit__Internal__QueueStoreRequest *request, int32_t node)
{
    struct sti_peer_call *sent = xmalloc(sizeof *sent);
    *sent = (struct sti_peer_call){
        .timeout_ms = TIMEOUT_MS, .method = "queue_store", .done = on_peer_response, .user = call};
    if (!coordinator_peer_send(&broker->groups->coordinator, node, client_key_of(call->payer), sent,
                               &request->base)) {
        free(sent);
        return false;
    }
    return true;
}

void group_queue_store(struct broker *broker, struct group_queue_store *call)
{
    Streamit__Internal__QueueStoreRequest m = STREAMIT__INTERNAL__QUEUE_STORE_REQUEST__INIT;
    struct group_queue_record record = {.leader_epoch = call->leader_epoch};
    struct buffer state = {.len = 0};
    struct sti_err err;
    int32_t index, node;

    if (state_topic_find(&broker->groups->coordinator.topic, call->group, &index, &node, &err) !=
        STI_OK) {
        complete(call, STI_E_UNAVAILABLE, &err, no_state);
        return;
    }

    if (call->operation == GROUP_QUEUE_WRITE) {
        record.version = call->version;
        record.sequence = call->sequence;
        record.state = call->state;
    }

    group_queue_encode(&state, &record);
    m.group = (char *)(uintptr_t)call->group;
    m.topic_id = (ProtobufCBinaryData){.len = sizeof call->topic_id, .data = call->topic_id};
    m.partition = call->partition;
    m.loads = call->operation == GROUP_QUEUE_LOAD;
    m.state = (ProtobufCBinaryData){.len = state.len, .data = state.data};

    if (call->payer != NULL && call->payer != &broker_internal_request) {
        m.principal = (char *)(uintptr_t)call->payer->principal;
        m.client_id = (char *)(uintptr_t)call->payer->client_id;
        m.peer = (char *)(uintptr_t)call->payer->peer;
    }

    bool asked;
    if (state.failed) {
        asked = false;
    } else if (node == broker->host->node->node_id) {
        asked = ask_here(broker, call, &m, index);
    } else {
        asked = ask_there(broker, call, &m, node);
    }
    free(state.data);

    if (!asked) {
        complete(call, STI_E_UNAVAILABLE, NULL, no_state);
    }
}
