/* publish.c -- stores the records of a client, in rounds.
 *
 * A round builds at most one batch for each partition from the waiting records, sends them, and
 * waits for all results. Records that arrive meanwhile share the batches of the next round. A batch
 * that may succeed later leaves its records waiting, so a retry cannot change their order.
 *
 * The rounds of an unordered client overlap: each batch ends by itself. A partition still has one
 * batch at a time, and its further records wait behind that one, also during the pause of a retry.
 *
 * A leader refuses a whole batch for one record. Its records are then sent in smaller and smaller
 * batches, so that only the records at fault fail. A record with an expected offset is always alone.
 */
#include "broker/clients/clients.h"
#include "broker/gateway/internal.h"
#include "broker/partition/batch.h"
#include "broker/topics/topics.h"
#include "lib/base/message_copy.h"
#include "lib/base/murmur2.h"
#include "lib/base/xalloc.h"

enum {
    WINDOW_RECORDS = 1024, /* a client with this many records or bytes must wait */
    WINDOW_BYTES = 1 << 20,
    BATCH_BYTES = 256 << 10, /* a batch of this size gets no further record */
    /* An unordered client carries whole requests. Their records should share one sync, and those of
     * a stuck partition must leave room for others. */
    UNORDERED_WINDOWS = 16,
    UNORDERED_BATCH_BYTES = 1 << 20,
    ROUND_BATCHES = 64,
    POOL_RETRY_US = 50000
};

struct record {
    struct list_node node;
    struct record *next; /* in its batch, or behind it */
    uint64_t tag, accepted_us;
    uint64_t cost;      /* in the pool: itself, its part of a batch, and its error */
    uint32_t batch_max; /* the most records of a batch that begins with it */
    bool is_done;
    bool has_batch;      /* it is in a batch, or behind one */
    bool is_conditional; /* it has STI_GATEWAY_OFFSET_HEADER */
    bool may_be_stored;  /* an attempt had an unknown outcome */
    int64_t offset;
    struct sti_err *err;                /* NULL unless it has failed */
    struct sti_gateway_message message; /* it points into the memory after `headers` */
    struct sti_record_header headers[];
};

struct batch {
    struct list_node node;
    struct forward forward;
    struct sti_gateway_client *client;
    struct sti_batch_builder *builder;
    struct record *first, *last;
    struct record *behind; /* the records that need a later batch, in no order */
    bool is_full, is_sent;

    /* Only for an unordered client. */
    _Atomic bool is_answered;
    bool has_ended; /* its records have their results, or are behind it */
    uint64_t pause_until_us;
};

/* ---- accepting ------------------------------------------------------------------------------ */

static bool has_room(const struct sti_gateway_client *client)
{
    uint64_t windows = client->is_unordered ? UNORDERED_WINDOWS : 1;

    return client->account != NULL && client->record_count < windows * WINDOW_RECORDS &&
           client->record_bytes < windows * WINDOW_BYTES;
}

static bool has_condition(const struct sti_gateway_message *message)
{
    for (size_t i = 0; i < message->header_count; i++) {
        const struct sti_record_header *header = &message->headers[i];
        if (header->name_len == strlen(STI_GATEWAY_OFFSET_HEADER) &&
            memcmp(header->name, STI_GATEWAY_OFFSET_HEADER, header->name_len) == 0) {
            return true;
        }
    }
    return false;
}

int gateway_publish(struct sti_gateway_client *client, const struct sti_gateway_message *message,
                    uint64_t tag, struct sti_err *err)
{
    const struct sti_host *host = client->broker->host;

    int rc = gateway_check_alive(client, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (message->struct_size < sizeof *message || message->topic == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a message needs struct_size and a topic");
    }
    if (!has_room(client)) {
        client->writable_us = 0;
        return sti_err_set(err, STI_E_WOULD_BLOCK,
                           "the client must wait for its login or for earlier records");
    }

    size_t len = message_len(message);
    size_t size = sizeof(struct record) + message_copy_size(message);
    uint64_t cost = size + len + sizeof(struct sti_err), now_us = sti_now_us(host);

    /* A backlog leaves room for the subscriptions and the other connections of its owner. */
    bool yields = client->record_count > 0 && pool_is_tight(client->account);
    enum pool_verdict verdict = yields ? pool_report(client->account, POOL_OVER_CLIENT)
                                       : pool_check(client->account, cost, 0);
    if (verdict != POOL_OK) {
        client->writable_us = now_us + POOL_RETRY_US; /* or when one of its records ends */
        gateway_wake(client);
        return pool_refusal(client->account, verdict, STI_E_WOULD_BLOCK, err);
    }

    struct record *record = malloc(size);
    if (record == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for a record of %zu bytes", len);
    }
    *record = (struct record){
        .tag = tag, .accepted_us = now_us, .cost = cost, .batch_max = UINT32_MAX, .offset = -1};
    record->message = message_copy(record->headers, message);
    record->is_conditional = has_condition(&record->message);
    if (message->timestamp_ms == 0) {
        record->message.timestamp_ms = sti_now_ms(host);
    }

    pool_force(client->account, cost);
    list_push_back(&client->records, &record->node);
    client->has_unsent = true;
    client->record_count++;
    client->record_bytes += cost;
    sti_usage_add(client->usage, STI_USAGE_REQUESTS, 1);
    sti_usage_add(client->usage, STI_USAGE_BYTES_IN, len);

    /* The end of a round wakes the client anyway. */
    if (client->is_unordered || list_is_empty(&client->batches)) {
        gateway_wake(client);
    }
    return STI_OK;
}

/* ---- results -------------------------------------------------------------------------------- */

/* An unordered client reports in any order. The record moves to a list of its own, so that no poll
 * walks past the records that still wait. */
static void record_finish(struct sti_gateway_client *client, struct record *record)
{
    record->is_done = true;
    if (client->is_unordered) {
        list_remove(&record->node);
        list_push_back(&client->finished, &record->node);
    }
}

static void record_fail(struct sti_gateway_client *client, struct record *record, int status,
                        const struct sti_err *err)
{
    record_finish(client, record);
    record->err = xmalloc(sizeof *record->err);
    (void)sti_err_set(record->err, status, "%s", err->msg);

    /* The last attempt does not decide this: a refusal cannot undo an earlier append. */
    record->err->traits &= ~STI_TRAIT_INDEFINITE;
    record->err->traits |= record->may_be_stored ? STI_TRAIT_INDEFINITE : 0;
}

/* Leave a record for a later round, unless its time is over. */
static void record_retry(struct sti_gateway_client *client, struct record *record,
                         const struct sti_err *cause, uint32_t retry_after_ms)
{
    if (client->now_us >= MAX(record->accepted_us, client->throttled_us) + client->timeout_us) {
        record_fail(client, record, STI_E_TIMED_OUT, cause);
        (void)sti_err_wrap(record->err, STI_E_TIMED_OUT, "not acknowledged in time");
    } else if (client->backoff.until_us <= client->now_us) {
        gateway_back_off(client, &client->backoff, retry_after_ms);
    }
}

/* True if a record was refused because the log does not end at its expected offset. For a condition
 * in a header, leaders of all versions give the status of any invalid record. Only the message
 * differs. */
static bool is_conflict(const struct batch *batch)
{
    const struct forward_result *result = &batch->forward.result;

    return result->status == STI_E_INVALID_ARGUMENT && batch->first != NULL &&
           batch->first->is_conditional && strstr(result->err.msg, BROKER_CONFLICT_TEXT) != NULL;
}

static void put_behind(struct batch *batch, struct record *record)
{
    record->has_batch = true;
    record->next = batch->behind;
    batch->behind = record;
}

/* Give the records of a batch their results. Those that need another attempt move behind it. */
static void batch_end(struct sti_gateway_client *client, struct batch *batch)
{
    const struct forward_result *result = &batch->forward.result;
    uint32_t count = sti_batch_builder_count(batch->builder);
    int64_t offset = result->base_offset;
    int status = is_conflict(batch) ? STI_E_PRECONDITION : result->status;
    bool is_unknown =
        ((result->err.traits | sti_status_traits(status)) & STI_TRAIT_INDEFINITE) != 0;
    bool retries = forward_may_retry(status);

    /* A quota slows a client, and fails its records only if it has asked for that. */
    if (gateway_note_quota(client, result)) {
        client->throttled_us = client->now_us;
        retries = !client->quota_fails;
    }

    bool splits =
        count > 1 && (status == STI_E_INVALID_ARGUMENT || status == STI_E_MESSAGE_TOO_LARGE ||
                      status == STI_E_INVALID_TIMESTAMP);
    for (struct record *record = batch->first, *next; record != NULL; record = next) {
        next = record->next;
        record->may_be_stored = record->may_be_stored || is_unknown;
        if (status == STI_OK) {
            record_finish(client, record);
            record->offset = offset++;
        } else if (splits) {
            record->batch_max = count / 2;
        } else if (retries) {
            record_retry(client, record, &result->err, result->retry_after_ms);
        } else {
            record_fail(client, record, status, &result->err);
        }

        if (!record->is_done) {
            put_behind(batch, record);
            batch->pause_until_us = splits ? 0 : client->backoff.until_us;
        }
    }
    batch->has_ended = true;
}

static void batch_free(struct sti_gateway_client *client, struct batch *batch)
{
    for (struct record *record = batch->behind; record != NULL; record = record->next) {
        record->has_batch = false;
        client->has_unsent = true;
    }

    list_remove(&batch->node);
    pool_give(client->account, sizeof *batch);
    sti_batch_builder_free(batch->builder);
    free(batch);
}

/* End each batch that has a result, and free it after its pause. */
static void unordered_batches_end(struct sti_gateway_client *client)
{
    LIST_FOR_EACH_SAFE (batch, &client->batches, struct batch, node) {
        if (!batch->has_ended && atomic_load(&batch->is_answered)) {
            batch_end(client, batch);
        }
        if (batch->has_ended && gateway_is_due(client, batch->pause_until_us)) {
            batch_free(client, batch);
        }
    }
}

/* End the round if all its batches have a result. */
static void round_end(struct sti_gateway_client *client)
{
    if (client->is_unordered) {
        unordered_batches_end(client);
        return;
    }

    if (atomic_load(&client->batches_left) > 0) {
        return;
    }

    LIST_FOR_EACH_SAFE (batch, &client->batches, struct batch, node) {
        batch_end(client, batch);
        batch_free(client, batch);
    }
}

/* Report and free the records that have a result. An ordered client stops at the first other one. */
static void results_report(struct sti_gateway_client *client)
{
    static const struct sti_err no_error;
    struct list *records = client->is_unordered ? &client->finished : &client->records;

    LIST_FOR_EACH_SAFE (record, records, struct record, node) {
        if (!record->is_done) {
            break;
        }

        list_remove(&record->node);
        client->record_count--;
        client->record_bytes -= record->cost;
        client->backoff.pause_us = 0;
        pool_give(client->account, record->cost);
        if (client->writable_us != BROKER_NEVER) {
            client->writable_us = 0;
        }

        const struct sti_err *err = record->err != NULL ? record->err : &no_error;
        if (err->code != STI_OK) {
            broker_client_usage_refused(client->broker, client->usage, "Publish",
                                        sti_status_name(err->code));
        }
        if (client->callbacks.published != NULL) {
            client->callbacks.published(client->user, record->tag, err->code,
                                        record->message.partition, record->offset, err);
        }
        free(record->err);
        free(record);
    }
}

/* ---- sending -------------------------------------------------------------------------------- */

/* A round that is being built. */
struct round {
    const struct catalog_image *image; /* NULL until the node is found serving */
    uint32_t batch_count;
    bool is_full;    /* it gets no further batch */
    bool is_stopped; /* it gets no further record */
    /* The topic of the last record, and the result of its lookup. */
    const char *name;
    const struct catalog_topic *topic;
    int status;
    struct sti_err err;
};

static int topic_find(struct sti_gateway_client *client, struct round *round)
{
    struct sti_err *err = &round->err;

    int rc = gateway_check_alive(client, err);
    if (rc == STI_OK) {
        rc = broker_node_check_serving(client->broker, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* The image of a node that is still starting may lack any topic, so take it only now. */
    if (round->image == NULL) {
        round->image = catalog_get(client->broker->catalog);
    }

    round->topic = catalog_find(round->image, round->name);
    if (round->topic == NULL && broker_topic_name_check(round->name, err) != STI_OK) {
        return STI_E_INVALID_ARGUMENT;
    }

    /* A refusal must not reveal whether the topic exists. */
    rc = gateway_authorize(client, STI_OP_WRITE, round->name, err);
    if (rc != STI_OK || round->topic != NULL) {
        return rc;
    }

    (void)sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s does not exist", round->name);
    if (client->scope != NULL || sti_topic_is_internal(round->name)) {
        return STI_E_UNKNOWN_TOPIC;
    }
    return broker_auto_create_asked(client->broker, &client->request, round->name, err);
}

/* Choose the next partition that has a leader. All clients of the node share the turns, so that
 * clients with one record each are spread too. */
static int32_t partition_in_turn(struct broker *broker, const struct catalog_topic *topic)
{
    _Atomic uint32_t *turn = &broker->gateway->turns[topic->id[15] % GATEWAY_TURNS];
    int32_t partition = 0;

    for (int32_t i = 0; i < topic->partition_count; i++) {
        partition = (int32_t)(atomic_fetch_add(turn, 1) % (uint32_t)topic->partition_count);
        if (topic->partitions[partition].leader >= 0) {
            break;
        }
    }
    return partition;
}

/* Find the topic of a record, and choose its partition. An error is in round->err. */
static int record_route(struct sti_gateway_client *client, struct round *round,
                        struct record *record)
{
    struct sti_gateway_message *message = &record->message;

    if (round->name == NULL || strcmp(round->name, message->topic) != 0) {
        round->name = message->topic;
        round->status = topic_find(client, round);
    }
    if (round->status != STI_OK) {
        return round->status;
    }

    int32_t count = round->topic->partition_count;
    if (message->partition == STI_PARTITION_SPREAD && message->key == NULL) {
        message->partition = partition_in_turn(client->broker, round->topic);
    } else if (message->partition == STI_PARTITION_ANY ||
               message->partition == STI_PARTITION_SPREAD) {
        message->partition = message->key != NULL
                                 ? murmur2_partition(message->key, message->key_len, count)
                                 : (int32_t)(client->request.connection % (uint64_t)count);
    }
    if (message->partition < 0 || message->partition >= count) {
        return sti_err_set(&round->err, STI_E_UNKNOWN_PARTITION, "topic %.200s has no partition %d",
                           message->topic, message->partition);
    }
    return STI_OK;
}

/* Decide what happens to a record for which record_route has failed. */
static void record_refuse(struct sti_gateway_client *client, struct round *round,
                          struct record *record, int status)
{
    const struct broker *broker = client->broker;
    bool retries = forward_may_retry(status);

    if (client->end.code != STI_OK || atomic_load(&broker->state) > BROKER_SERVING) {
        retries = false;
    } else if (status == STI_E_UNKNOWN_TOPIC || status == STI_E_UNKNOWN_PARTITION) {
        retries =
            broker->clustered && client->now_us < record->accepted_us + GATEWAY_METADATA_LAG_US;
    } else if (retries) {
        /* The cause may end at any moment, and a later record would then overtake this one. */
        round->is_stopped = true;
    }

    if (retries) {
        record_retry(client, record, &round->err, 0);
        client->has_unrouted = true;
    } else {
        record_fail(client, record, status, &round->err);
    }
}

static void on_appended(struct forward *forward)
{
    struct batch *batch = STI_CONTAINER_OF(forward, struct batch, forward);
    struct sti_gateway_client *client = batch->client;

    if (client->is_unordered) {
        atomic_store(&batch->is_answered, true); /* a poll may free it now */
        gateway_work_end(client);
    } else if (atomic_fetch_sub(&client->batches_left, 1) == 1) {
        gateway_work_end(client);
    }
}

/* Find or add the batch for a partition of round->topic. @return NULL if the round is full */
static struct batch *batch_of(struct sti_gateway_client *client, struct round *round,
                              int32_t partition)
{
    const struct catalog_topic *topic = round->topic;

    LIST_FOR_EACH (batch, &client->batches, struct batch, node) {
        if (batch->forward.partition == partition &&
            memcmp(batch->forward.topic_id, topic->id, sizeof topic->id) == 0) {
            return batch;
        }
    }
    if (round->is_full) {
        client->has_unsent = true;
        return NULL;
    }

    struct batch *batch = xcalloc(1, sizeof *batch);
    if (sti_batch_builder_new(&batch->builder, STI_CODEC_NONE, 0, NULL) != STI_OK) {
        xalloc_fail();
    }
    batch->client = client;
    forward_init(&batch->forward, client->broker, &client->request);
    batch->forward.operation = FORWARD_APPEND;
    batch->forward.leader = topic->partitions[partition].leader;
    batch->forward.partition = partition;
    batch->forward.done = on_appended;
    memcpy(batch->forward.topic_id, topic->id, sizeof topic->id);

    /* A client always gets one batch, because only that frees its records. */
    pool_force(client->account, sizeof *batch);
    list_push_back(&client->batches, &batch->node);
    round->is_full = ++round->batch_count == ROUND_BATCHES ||
                     pool_fits(client->account, sizeof *batch) != POOL_OK;
    return batch;
}

/* Add a record, or put it behind the batch if that is full. */
static void batch_add(struct batch *batch, struct record *record)
{
    const struct sti_gateway_message *m = &record->message;
    size_t len_max = batch->client->is_unordered ? UNORDERED_BATCH_BYTES : BATCH_BYTES;
    struct sti_err err;

    /* Once a record is left out, so are all later ones. */
    if (batch->first != NULL && !batch->is_full) {
        batch->is_full = record->is_conditional || batch->first->is_conditional ||
                         sti_batch_builder_count(batch->builder) >= batch->first->batch_max ||
                         sti_batch_builder_len(batch->builder) >= len_max;
    }
    if (batch->is_full) {
        put_behind(batch, record);
        return;
    }

    int rc = sti_batch_builder_append(batch->builder, m->timestamp_ms, m->key, m->key_len, m->value,
                                      m->value_len, m->headers, m->header_count, &err);
    if (rc != STI_OK) {
        record_fail(batch->client, record, rc, &err);
        return;
    }

    record->has_batch = true;
    record->next = NULL;
    *(batch->first == NULL ? &batch->first : &batch->last->next) = record;
    batch->last = record;
}

static void round_build(struct sti_gateway_client *client)
{
    struct round round = {0};

    client->has_unsent = client->has_unrouted = false;
    LIST_FOR_EACH_SAFE (record, &client->records, struct record, node) {
        if (record->is_done || record->has_batch) {
            continue;
        }

        int rc = record_route(client, &round, record);
        if (rc != STI_OK) {
            record_refuse(client, &round, record, rc);
            continue;
        }

        struct batch *batch =
            round.is_stopped ? NULL : batch_of(client, &round, record->message.partition);
        if (batch != NULL) {
            batch_add(batch, record);
        }
    }
    catalog_unref(round.image);
}

static void batch_send(struct sti_gateway_client *client, struct batch *batch)
{
    struct forward *forward = &batch->forward;
    const uint8_t *data;
    size_t len;

    batch->is_sent = batch->is_full = true;
    forward->result.status =
        sti_batch_builder_finish(batch->builder, &data, &len, &forward->result.err);
    if (forward->result.status != STI_OK) {
        atomic_store(&batch->is_answered, true);
        return;
    }

    if (client->is_unordered) {
        gateway_work_begin(client);
    } else {
        atomic_fetch_add(&client->batches_left, 1);
    }
    forward->batch = sti_slice_borrow(data, len);
    forward_send(forward);
}

static void round_send(struct sti_gateway_client *client)
{
    /* One count is this function's, so a round that ends at once needs no wake. */
    gateway_work_begin(client);
    atomic_store(&client->batches_left, 1);

    LIST_FOR_EACH (batch, &client->batches, struct batch, node) {
        if (!batch->is_sent) {
            batch_send(client, batch);
        }
    }

    if (atomic_fetch_sub(&client->batches_left, 1) == 1) {
        atomic_fetch_sub(&client->refs, 1);
    }
}

static bool round_is_due(struct sti_gateway_client *client)
{
    if (client->is_unordered) {
        return client->has_unsent ||
               (client->has_unrouted && gateway_is_due(client, client->backoff.until_us));
    }
    return !list_is_empty(&client->records) && list_is_empty(&client->batches) &&
           gateway_is_due(client, client->backoff.until_us);
}

void gateway_publish_poll(struct sti_gateway_client *client)
{
    round_end(client);
    results_report(client);

    if (round_is_due(client)) {
        round_build(client);
        round_send(client);
        round_end(client);
        results_report(client);
    }

    if (has_room(client) && gateway_is_due(client, client->writable_us)) {
        client->writable_us = BROKER_NEVER;
        if (client->callbacks.writable != NULL) {
            client->callbacks.writable(client->user);
        }
    }

    /* The transport serves its other clients before the next round. */
    if (round_is_due(client)) {
        gateway_wake(client);
    }
}
