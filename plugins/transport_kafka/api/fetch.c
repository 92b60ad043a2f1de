/* fetch.c -- Fetch.
 *
 * The broker returns ranges of its files. They become part of the encoded response, and are sent
 * with sendfile; the request holds their references until then. The response is encoded on the
 * thread that completes the call, which is the loop if the records are in the page cache.
 *
 * Without a session, a request names all its partitions, and the response has each of them once.
 * With one (fetch_session.h), the broker reads entries of the session. Those that must be reported
 * are then moved into the request, because the next Fetch may begin before this response is sent.
 */
#include <string.h>

#include "../connection.h"
#include "fetch_session.h"
#include "lib/base/hash.h"
#include "streamit/minmax.h"
#include "unread.h"

enum {
    /* From this version on, an empty batch tells the client that it has reached the end of the log.
     * kafka-python 2.0.2 sends version 4, and raises an exception for a response with only that. */
    EMPTY_END_VERSION = 5,
    HINT_VERSION = 12,
    ENDPOINTS_VERSION = 16,
    STUCK_MS = 2000, /* librdkafka refreshes its metadata after each refusal, every 500 ms */
    REFUSAL_KEPT_MS = 5000,
    ERROR_PAUSE_MS = 20,         /* short, because new records of other partitions wait too */
    BROKER_PARTITION_BYTES = 128 /* about what the broker allocates for a partition */
};

struct fetch_partition {
    struct sti_fetch_row base; /* first */
    struct kafka_fetch_response_partitions *out;
};

struct fetch {
    struct sti_fetch call;
    struct fetch_partition *partitions;
    struct net_unread unread; /* has a reference to its account */
    uint32_t pause_ms;
};

/* The memory for one partition of a response. */
#define ENTRY_BYTES                                                                                \
    (sizeof(struct fetch_partition) + sizeof(struct kafka_fetch_response_partitions) +             \
     sizeof(void *))

/* An array that is empty, but not null. */
static struct kafka_fetch_response_aborted_transactions no_transactions[1];

/* ---- the response ---------------------------------------------------------------------------- */

static void add_endpoints(struct kafka_request *request, const struct kafka_leaders *leaders)
{
    struct kafka_fetch_response *response = request->response;
    response->node_endpoints =
        KAFKA_NEW(request, kafka_fetch_response_node_endpoints, leaders->count);
    for (uint32_t i = 0; i < leaders->count && response->node_endpoints != NULL; i++) {
        const struct kafka_leader *node = &leaders->nodes[i];
        response->node_endpoints[response->node_endpoints_count++] =
            (struct kafka_fetch_response_node_endpoints){
                .node_id = node->node_id, .host = node->host, .port = node->port};
    }
}

static void partition_failed(struct kafka_request *request, const struct fetch_partition *partition,
                             struct kafka_leaders *leaders)
{
    const struct sti_fetch_row *in = &partition->base;

    /* Without an error, a new leader does not know the high watermark yet. */
    int status = in->status == STI_OK ? STI_E_UNAVAILABLE : in->status;

    /* A client that is told the leader needs no Metadata request before it retries (KIP-951). */
    int32_t leader = -1;
    if (status == STI_E_NOT_LEADER) {
        leader = in->leader_hint;
    } else if (status == STI_E_STALE_EPOCH) {
        leader = request->listener->host->node->node_id;
    }

    partition->out->error_code =
        kafka_partition_error(status, KAFKA_IN_FETCH, request->version >= KAFKA_FETCH_ID_VERSION);
    partition->out->high_watermark = -1;

    /* Kafka sends null, unless the request failed before the partition was looked at. */
    bool is_early = status == STI_E_UNKNOWN_TOPIC || status == STI_E_UNKNOWN_PARTITION ||
                    status == STI_E_PERMISSION_DENIED;
    partition->out->aborted_transactions = is_early ? no_transactions : NULL;

    if (leader >= 0 && request->version >= HINT_VERSION) {
        partition->out->current_leader.leader_id = leader;
        partition->out->current_leader.leader_epoch = in->current_leader_epoch;
    }

    if (leader >= 0 && request->version >= ENDPOINTS_VERSION) {
        kafka_leaders_add(request, leaders, leader);
    }
}

static void partition_succeeded(const struct fetch *fetch, const struct fetch_partition *partition)
{
    const struct sti_fetch_row *in = &partition->base;
    struct kafka_fetch_response_partitions *out = partition->out;

    out->high_watermark = in->high_watermark;
    out->last_stable_offset = in->last_stable;
    out->log_start_offset = in->log_start;

    if (out->aborted_transactions_count == 0) {
        out->aborted_transactions =
            fetch->call.isolation == STI_READ_COMMITTED ? no_transactions : NULL;
    }

    if (in->diverging_offset >= 0) { /* a client ignores epoch -1 */
        out->diverging_epoch.epoch =
            in->diverging_epoch >= 0 ? in->diverging_epoch : in->last_epoch;
        out->diverging_epoch.end_offset = in->diverging_offset;
    }
}

/* A new leader with too few in-sync replicas does not learn the high watermark until one returns.
 * The records that it has read are acknowledged all the same. */
static bool must_retry(const struct sti_fetch_row *row)
{
    bool is_new_leader = row->high_watermark < 0 && !row->may_be_replaced;
    return row->status == STI_OK && is_new_leader && row->slice_count == 0;
}

/* The delay of a response that has no records, and an error that can last. Java fetches again
 * without a backoff. An error that sends the client to another node causes no delay. */
static uint32_t error_pause_ms(const struct sti_fetch *call)
{
    bool lasts = false;

    for (uint32_t i = 0; i < call->row_count; i++) {
        const struct sti_fetch_row *row = call->rows[i];
        if (row->slice_count > 0) {
            return 0;
        }

        bool is_unreadable = row->status == STI_E_UNAVAILABLE || row->status == STI_E_IO ||
                             row->status == STI_E_POISONED || row->status == STI_E_UNKNOWN_TOPIC;
        lasts = lasts || is_unreadable || must_retry(row);
    }
    return lasts ? MIN(call->max_wait_ms, (uint32_t)ERROR_PAUSE_MS) : 0;
}

/* True if another node leads the partition, and the client knows no later one. */
static bool can_redirect(const struct sti_fetch_row *row)
{
    bool same_epoch = row->leader_epoch < 0 || row->leader_epoch == row->current_leader_epoch;
    return row->status == STI_E_NOT_LEADER && row->leader_hint >= 0 && same_epoch;
}

/* Identify a partition in one leader epoch. */
static uint64_t refusal_hash(const struct sti_fetch_row *row)
{
    uint64_t hash = hash64_text(HASH64_INIT, row->topic == NULL ? "" : row->topic);
    hash = hash64_bytes(hash, row->topic_id, sizeof row->topic_id);
    hash = hash64_step(hash, (uint32_t)row->partition);
    return hash64_step(hash, (uint32_t)row->current_leader_epoch);
}

/* True if the client still fetches a partition that was first refused STUCK_MS ago. The connection
 * remembers one refused partition, and takes another one if that has not come back. */
static bool client_is_stuck(struct kafka_request *request)
{
    const struct fetch *fetch = request->state;
    struct kafka_conn *conn = request->conn;
    uint64_t now_us = sti_now_us(request->listener->host);
    uint64_t first_us = atomic_load(&conn->refused_us);
    uint64_t age_ms = (now_us - first_us) / 1000;
    bool remembers = first_us != 0 && age_ms < REFUSAL_KEPT_MS;

    for (uint32_t i = 0; i < fetch->call.row_count; i++) {
        const struct sti_fetch_row *row = &fetch->partitions[i].base;
        if (!can_redirect(row)) {
            continue;
        }

        if (!remembers) {
            atomic_store(&conn->refused_hash, refusal_hash(row));
            atomic_store(&conn->refused_us, now_us);
            return false;
        }
        if (age_ms >= STUCK_MS && refusal_hash(row) == atomic_load(&conn->refused_hash)) {
            atomic_store(&conn->refused_us, 0);
            return true;
        }
    }
    return false;
}

/* Name the leader as the preferred read replica if refusals do not move the client.
 *
 * When a leader changes and at once changes back, librdkafka can end up at a follower. It then
 * stays there until the next election, whatever the metadata says (librdkafka#3399). Kafka's
 * follower would serve it. A preferred read replica moves the client.
 *
 * That is the last resort, because the client then does not refresh its metadata. If it still takes
 * this node for the leader, and this node leads again after the other one has died, it sees no
 * change and stays with the dead node for five minutes. */
static void redirect_if_stuck(struct kafka_request *request)
{
    const struct fetch *fetch = request->state;
    if (!client_is_stuck(request)) {
        return;
    }

    for (uint32_t i = 0; i < fetch->call.row_count; i++) {
        const struct fetch_partition *partition = &fetch->partitions[i];
        if (can_redirect(&partition->base)) {
            partition->out->preferred_read_replica = partition->base.leader_hint;
        }
    }
}

static void respond(struct kafka_request *request)
{
    struct fetch *fetch = request->state;
    struct kafka_leaders leaders;
    bool first = true;
    bool refused = false;

    leaders.count = 0;
    for (uint32_t i = 0; i < fetch->call.row_count; i++) {
        struct fetch_partition *partition = &fetch->partitions[i];
        partition->out->records.slices = partition->base.slices; /* empty, never null */
        partition->out->preferred_read_replica = partition->base.preferred_replica;

        if (partition->base.status != STI_OK || must_retry(&partition->base)) {
            partition_failed(request, partition, &leaders);
            refused = refused || can_redirect(&partition->base);
            continue;
        }

        partition_succeeded(fetch, partition);
        if (partition->base.may_be_replaced) { /* name no other leader while records are left */
            request->session->old_metadata_count = 0;
        }

        /* Only the first batch of a response may exceed the limit of its partition. */
        if (partition->base.slice_count > 0 &&
            (first || partition->base.bytes <= partition->base.max_bytes)) {
            partition->out->records.count = partition->base.slice_count;
            first = false;
        }
    }

    if (refused) {
        redirect_if_stuck(request);
    }
    if (leaders.count > 0) {
        add_endpoints(request, &leaders);
    }
    kafka_respond(request);
}

static void respond_later(struct kafka_request *request)
{
    request->cancel = NULL; /* the call has ended */
    respond(request);
}

/* Copy the aborted transactions into the response; the broker's lists have `len` bytes. A partition
 * whose list does not fit gets no records this time, because the client would deliver aborted ones.
 * @return false if the client has no memory for that now */
static bool copy_aborted(struct kafka_request *request, const struct fetch *fetch, uint64_t len)
{
    /* The copy and its encoding need twice the room. */
    uint64_t room =
        (pool_grant(request->arena.account, MIN(2 * len, kafka_room(request) / 2)) + 1) / 2;
    uint64_t used = 0;

    if (net_arena_reserve(&request->arena, 2 * room, NULL) != STI_OK) {
        return false;
    }

    for (uint32_t i = 0; i < fetch->call.row_count; i++) {
        struct fetch_partition *partition = &fetch->partitions[i];
        size_t count;
        const struct sti_aborted *aborted = sti_fetch_aborted(&partition->base, &count);

        if (count == 0) {
            continue;
        }

        struct kafka_fetch_response_aborted_transactions *copy =
            used < room && partition->base.slice_count > 0
                ? kafka_alloc(request, count, sizeof *copy)
                : NULL;
        if (copy == NULL) {
            kafka_drop_records(&partition->base);
        } else {
            for (size_t k = 0; k < count; k++) {
                copy[k].producer_id = aborted[k].producer_id;
                copy[k].first_offset = aborted[k].first_offset;
            }
            partition->out->aborted_transactions = copy;
            partition->out->aborted_transactions_count = (uint32_t)count;
            used += partition->base.aborted.len;
        }
        sti_fetch_release_aborted(&partition->base);
    }

    return true;
}

/* `submit` has made the response small enough, unless the client has used up a limit, or its other
 * fetches have taken the room meanwhile. It then gets one without records, after a pause. */
static void respond_within_limits(struct kafka_request *request)
{
    struct fetch *fetch = request->state;
    struct sti_fetch *call = &fetch->call;
    struct net_fetched size = net_unread_measure(fetch->unread.account, call);
    struct sti_err err;

    int rc = kafka_unread_admit(request, &fetch->unread, call, size, &err);
    if (rc == STI_E_UNAUTHENTICATED) {
        sti_fetch_release(call);
        kafka_disconnect(request, err.msg);
    } else if (rc == STI_OK &&
               (size.aborted_bytes == 0 || copy_aborted(request, fetch, size.aborted_bytes))) {
        uint32_t pause_ms = error_pause_ms(call);
        if (pause_ms > 0) {
            kafka_continue(request, pause_ms, respond_later);
        } else {
            respond(request);
        }
    } else {
        (void)net_unread_release(&fetch->unread, 0);
        sti_fetch_release(call);
        kafka_continue(request, KAFKA_UNREAD_PAUSE_MS, respond_later);
    }
}

static bool same_topic(const struct kafka_fetch_response_responses *out,
                       const struct sti_fetch_row *partition)
{
    return strcmp(out->topic, partition->topic) == 0 &&
           memcmp(out->topic_id, partition->topic_id, sizeof out->topic_id) == 0;
}

/* Move the partitions that the session must report into the request, with their slices. Neighbours
 * of one topic share an item of the response. Returns false without memory. */
static bool take_session_partitions(struct kafka_request *request)
{
    struct fetch *fetch = request->state;
    struct kafka_fetch_response *response = request->response;
    uint32_t read = fetch->call.row_count;
    uint32_t count = 0;
    struct sti_fetch_row **pointers = kafka_alloc(request, read, sizeof(struct sti_fetch_row *));
    struct kafka_fetch_response_partitions *outs =
        KAFKA_NEW(request, kafka_fetch_response_partitions, read);
    struct kafka_fetch_response_responses *topic = NULL;

    fetch->partitions = net_arena_alloc_raw(&request->arena, read * sizeof *fetch->partitions);
    response->responses = KAFKA_NEW(request, kafka_fetch_response_responses, read);
    if (pointers == NULL || outs == NULL || fetch->partitions == NULL ||
        response->responses == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < read; i++) {
        struct sti_fetch_row *in = fetch->call.rows[i];
        if (!kafka_fetch_session_report(in)) {
            continue;
        }

        if (topic == NULL || !same_topic(topic, in)) {
            topic = &response->responses[response->responses_count++];
            topic->topic = in->topic; /* it is encoded before the session can change */
            memcpy(topic->topic_id, in->topic_id, sizeof topic->topic_id);
            topic->partitions = &outs[count];
        }

        topic->partitions_count++;
        outs[count].partition_index = in->partition;
        fetch->partitions[count] = (struct fetch_partition){.base = *in, .out = &outs[count]};
        pointers[count] = &fetch->partitions[count].base;

        /* The copy owns the slices now, so they must not be released through the session. */
        in->slice_count = 0;
        in->aborted.len = 0;
        count++;
    }

    fetch->call.rows = pointers;
    fetch->call.row_count = count;
    return true;
}

static void session_read(struct kafka_request *request);

static void session_read_later(struct kafka_request *request)
{
    request->cancel = NULL; /* the call has ended */
    session_read(request);
}

/* The broker has read partitions of a session. Only now is their number known. */
static void session_read(struct kafka_request *request)
{
    struct fetch *fetch = request->state;
    size_t bytes =
        fetch->call.row_count * (ENTRY_BYTES + sizeof(struct kafka_fetch_response_responses));
    if (bytes > kafka_room(request) || net_arena_reserve(&request->arena, bytes, NULL) != STI_OK) {
        sti_fetch_release(&fetch->call); /* nothing counts the files that the records keep open */
        if (!kafka_reserve_or_retry(request, bytes, session_read_later)) {
            return;
        }
    }

    if (take_session_partitions(request)) {
        respond_within_limits(request);
    } else {
        kafka_disconnect(request, "out of memory");
    }
}

static void fetch_done(struct sti_fetch *call)
{
    struct kafka_request *request = call->user;
    bool is_closed = __atomic_load_n(&request->context.cancelled, __ATOMIC_RELAXED) != 0;
    if (is_closed) {
        sti_fetch_release(call);
        kafka_respond_nothing(request);
    } else if (call->watch != NULL) {
        session_read(request);
    } else {
        respond_within_limits(request);
    }
}

/* ---- the request ----------------------------------------------------------------------------- */

static void cancel(struct kafka_request *request)
{
    struct fetch *fetch = request->state;
    kafka_broker(request)->fetch_cancel(kafka_broker_self(request), &fetch->call);
}

static void release(struct kafka_request *request)
{
    struct fetch *fetch = request->state;
    sti_fetch_release(&fetch->call);
    (void)net_unread_release(&fetch->unread, 0);
    pool_close(fetch->unread.account);
}

static void fetch_without_session(struct kafka_request *request);

static void submit(struct kafka_request *request)
{
    struct fetch *fetch = request->state;

    fetch->call.max_bytes = (uint32_t)pool_grant(fetch->unread.account, fetch->call.max_bytes);
    request->cancel = cancel;

    int rc = kafka_broker(request)->fetch(kafka_broker_self(request), &fetch->call, NULL);
    if (rc == STI_OK) {
        return;
    }

    request->cancel = NULL;
    if (rc == STI_E_THROTTLED) {
        kafka_retry(request, &fetch->pause_ms, 0, submit);
        return;
    }

    /* Only a full response can have the error in every partition. */
    if (fetch->call.watch != NULL) {
        release(request);
        request->release = NULL;
        kafka_fetch_session_abandon(request);
        fetch_without_session(request);
        return;
    }

    for (uint32_t i = 0; i < fetch->call.row_count; i++) {
        fetch->partitions[i].base.status = rc;
    }
    respond(request);
}

/* Add the partitions of a topic to the response and the call. A repeated partition keeps its first
 * place and gets its last values. Returns false without memory. */
static bool add_topic(struct kafka_request *request, const struct kafka_fetch_request_topics *in,
                      struct kafka_seen *seen)
{
    struct fetch *fetch = request->state;
    struct kafka_fetch_response *response = request->response;
    struct kafka_fetch_response_responses *out = &response->responses[response->responses_count];
    bool by_id = request->version >= KAFKA_FETCH_ID_VERSION;
    const char *name = kafka_records_topic(request, in->topic, by_id);

    out->topic = in->topic;
    memcpy(out->topic_id, in->topic_id, sizeof out->topic_id);

    out->partitions = KAFKA_NEW(request, kafka_fetch_response_partitions, in->partitions_count);
    if (out->partitions == NULL) {
        return false;
    }

    kafka_seen_topic(seen, name, by_id ? in->topic_id : NULL);
    for (uint32_t i = 0; i < in->partitions_count; i++) {
        uint32_t at = kafka_seen_add(seen, in->partitions[i].partition, fetch->call.row_count);
        struct fetch_partition *partition = &fetch->partitions[at];
        kafka_fetch_partition_fill(&partition->base, in, name, &in->partitions[i]);

        if (at == fetch->call.row_count) {
            fetch->call.row_count++;
            partition->out = &out->partitions[out->partitions_count++];
            partition->out->partition_index = partition->base.partition;
        }
    }

    response->responses_count += out->partitions_count > 0 ? 1 : 0;
    return true;
}

/* Build the call, without partitions. Returns false without memory. */
static bool fetch_new(struct kafka_request *request, struct sti_watch *watch)
{
    const struct kafka_fetch_request *body = request->body;
    struct fetch *fetch = kafka_alloc(request, 1, sizeof *fetch);
    if (fetch == NULL) {
        return false;
    }

    int64_t bytes_max = request->listener->conf->fetch_response_bytes_max;
    fetch->call = (struct sti_fetch){
        .struct_size = sizeof fetch->call,
        .flags = STI_FETCH_NO_EMPTY |
                 (request->version < EMPTY_END_VERSION ? STI_FETCH_NO_EMPTY_END : 0),
        .request = &request->context,
        .max_bytes = (uint32_t)MIN(MAX(body->max_bytes, 0), bytes_max),
        .min_bytes = (uint32_t)MAX(body->min_bytes, 0),
        .max_wait_ms = body->min_bytes > 0 ? (uint32_t)MAX(body->max_wait_ms, 0) : 0,
        .isolation = body->isolation_level == 1 ? STI_READ_COMMITTED : STI_READ_UNCOMMITTED,
        .done = fetch_done,
        .user = request,
        .watch = watch,
        .rack = body->rack_id};
    fetch->unread.account = pool_ref(request->session->unread);
    request->long_poll_ms = fetch->call.max_wait_ms;
    request->state = fetch;
    request->release = release;
    return true;
}

/* Give the call the `count` partitions of the request. Returns false without memory. */
static bool add_topics(struct kafka_request *request, size_t count)
{
    const struct kafka_fetch_request *body = request->body;
    struct kafka_fetch_response *response = request->response;
    struct fetch *fetch = request->state;
    struct kafka_seen seen;
    struct sti_fetch_row **pointers = kafka_alloc(request, count, sizeof(struct sti_fetch_row *));

    fetch->call.rows = pointers;
    fetch->partitions = net_arena_alloc_raw(&request->arena, count * sizeof *fetch->partitions);
    response->responses = KAFKA_NEW(request, kafka_fetch_response_responses, body->topics_count);

    if (pointers == NULL || fetch->partitions == NULL || response->responses == NULL) {
        return false;
    }
    if (!kafka_seen_init(request, &seen, count)) {
        return false;
    }

    for (size_t i = 0; i < count; i++) {
        pointers[i] = &fetch->partitions[i].base;
    }

    for (uint32_t i = 0; i < body->topics_count; i++) {
        if (!add_topic(request, &body->topics[i], &seen)) {
            return false;
        }
    }
    return true;
}

static size_t count_partitions(const struct kafka_fetch_request *body)
{
    size_t count = 0;
    for (uint32_t i = 0; i < body->topics_count; i++) {
        count += body->topics[i].partitions_count;
    }
    return count;
}

static void fetch_without_session(struct kafka_request *request)
{
    const struct kafka_fetch_response *response = request->response;
    size_t count = count_partitions(request->body);
    if (count == 0 || response->error_code != KAFKA_NONE) {
        kafka_respond(request);
        return;
    }

    size_t row_bytes = ENTRY_BYTES + KAFKA_SEEN_BYTES + BROKER_PARTITION_BYTES;
    if (!kafka_reserve_or_retry(request, count * row_bytes, fetch_without_session)) {
        return;
    }

    if (fetch_new(request, NULL) && add_topics(request, count)) {
        submit(request);
    } else {
        kafka_disconnect(request, "out of memory");
    }
}

void kafka_handle_fetch(struct kafka_request *request)
{
    struct sti_watch *watch = kafka_fetch_session_apply(request, count_partitions(request->body));
    if (watch == NULL) {
        fetch_without_session(request);
    } else if (fetch_new(request, watch)) {
        submit(request);
    } else {
        kafka_disconnect(request, "out of memory");
    }
}
