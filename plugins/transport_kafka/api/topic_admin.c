/* topic_admin.c -- the steps that CreateTopics, DeleteTopics, CreatePartitions and both kinds of
 * AlterConfigs share. */
#include "topic_admin.h"

#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>

#include "lib/base/assert.h"
#include "streamit/minmax.h"

enum {
    BATCH_ITEMS_MAX = 64,
    BATCH_PARTITIONS = 1000, /* these fill a batch too, because a node may apply it in one step */
    BATCH_MEMORY_PART = 8    /* a batch takes at most this part of what the request may allocate */
};

/* The state of a request. */
struct changes {
    const struct kafka_change_kind *kind;
    uint32_t next, count; /* the next item to prepare, and all items */
    uint8_t *repeats;     /* enum kafka_change_repeat of each item */

    void *batch; /* structs of kind->size bytes */
    uint32_t batch_count, batch_capacity;
    int64_t batch_partitions;
    _Atomic uint32_t pending; /* calls in the broker, plus one while they are submitted */
};

struct sorted_key {
    struct kafka_change_key key;
    uint32_t index;
};

static int key_compare(const struct kafka_change_key *a, const struct kafka_change_key *b)
{
    if (a->type != b->type) {
        return a->type - b->type;
    }

    /* A key without a name has a topic id. Those keys sort first. */
    if (a->name == NULL && b->name == NULL) {
        return memcmp(a->id, b->id, KAFKA_UUID_LEN);
    }
    if (a->name == NULL) {
        return -1;
    }
    if (b->name == NULL) {
        return 1;
    }
    return strcmp(a->name, b->name);
}

static int by_key_and_index(const void *left, const void *right)
{
    const struct sorted_key *a = left, *b = right;
    int order = key_compare(&a->key, &b->key);
    return order != 0 ? order : (a->index > b->index) - (a->index < b->index);
}

/* Fill in all->repeats. @return false if out of memory */
static bool find_repeats(struct kafka_request *request, struct changes *all)
{
    struct sorted_key *keys = kafka_alloc(request, all->count + 1, sizeof *keys);
    all->repeats = kafka_alloc(request, all->count + 1, 1);
    if (keys == NULL || all->repeats == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < all->count; i++) {
        keys[i] = (struct sorted_key){all->kind->key(request, i), i};
    }

    qsort(keys, all->count, sizeof *keys, by_key_and_index);
    for (uint32_t i = 1; i < all->count; i++) {
        if (key_compare(&keys[i - 1].key, &keys[i].key) == 0) {
            uint8_t *before = &all->repeats[keys[i - 1].index];
            *before = *before == KAFKA_CHANGE_UNIQUE ? KAFKA_CHANGE_FIRST : *before;
            all->repeats[keys[i].index] = KAFKA_CHANGE_LATER;
        }
    }

    return true;
}

/* Kafka has a code for each part of a change that can be invalid. */
static int16_t error_of(const struct kafka_request *request, const struct sti_topic_change *call)
{
    const struct kafka_schema *schema = request->api->schema;
    switch (call->refused) {
    case STI_TOPIC_PART_NAME:
        if (sti_topic_is_internal(call->name)) {
            return KAFKA_INVALID_REQUEST;
        }

        /* These two only look for an existing topic. */
        return schema == &kafka_schema_delete_topics || schema == &kafka_schema_create_partitions
                   ? KAFKA_UNKNOWN_TOPIC_OR_PARTITION
                   : KAFKA_INVALID_TOPIC_EXCEPTION;
    case STI_TOPIC_PART_PARTITIONS:
        return KAFKA_INVALID_PARTITIONS;
    case STI_TOPIC_PART_REPLICATION:
        return KAFKA_INVALID_REPLICATION_FACTOR;
    case STI_TOPIC_PART_REPLICAS:
        return KAFKA_INVALID_REPLICA_ASSIGNMENT;
    case STI_TOPIC_PART_CONFIG:
        if (call->status != STI_E_NO_MEMORY) {
            return call->status == STI_E_PERMISSION_DENIED ? KAFKA_POLICY_VIOLATION
                                                           : KAFKA_INVALID_CONFIG;
        }
        break;
    default:
        break;
    }

    if (schema == &kafka_schema_delete_topics && call->status == STI_E_PRECONDITION) {
        return kafka_error_in_version(KAFKA_TOPIC_DELETION_DISABLED, schema, request->version);
    }

    bool of_cluster = (call->flags & STI_TOPIC_DEFAULTS) != 0;
    return kafka_error(call->status, of_cluster ? KAFKA_IN_CLUSTER : KAFKA_IN_TOPIC);
}

/* True if the client expects an error beyond controller_mutation_rate (KIP-599). */
static bool knows_quota_error(const struct kafka_request *request)
{
    const struct kafka_schema *schema = request->api->schema;
    return (schema == &kafka_schema_create_topics && request->version >= 6) ||
           (schema == &kafka_schema_delete_topics && request->version >= 5) ||
           (schema == &kafka_schema_create_partitions && request->version >= 3);
}

static struct kafka_change *batch_item(const struct changes *all, uint32_t i)
{
    STI_ASSERT(i < all->batch_capacity);
    return (void *)((char *)all->batch + i * all->kind->size);
}

static void item_fail(struct kafka_change *change, int16_t error_code, const char *message)
{
    change->finished = true;
    change->error_code = error_code;
    (void)snprintf(change->call.err.msg, sizeof change->call.err.msg, "%s", message);
}

/* Take the result of a call. The item stays unfinished if it must be submitted again. */
static void item_take_result(struct kafka_change *change)
{
    const struct sti_topic_change *call = &change->call;

    if (call->status != STI_E_THROTTLED) {
        change->finished = true;
        change->error_code = error_of(change->request, call);
    } else if (call->refused == STI_TOPIC_PART_PARTITIONS && knows_quota_error(change->request)) {
        kafka_throttle(change->request, call->retry_after_ms);
        change->finished = true;
        change->error_code = KAFKA_THROTTLING_QUOTA_EXCEEDED;
    }
}

static void item_begin(struct kafka_request *request);
static void batch_start(struct kafka_request *request);

/* Add the results of the batch to the response, and go on to the next batch. */
static void batch_end(struct kafka_request *request)
{
    struct changes *all = request->state;

    for (uint32_t i = 0; i < all->batch_count; i++) {
        struct kafka_change *change = batch_item(all, i);
        bool failed = change->error_code != KAFKA_NONE;

        all->kind->end(change, change->error_code,
                       failed ? kafka_strdup(request, change->call.err.msg) : NULL);
        if (change->out_of_memory) {
            kafka_disconnect(request, "out of memory");
            return;
        }
    }

    all->batch_count = 0;
    all->batch_partitions = 0;
    kafka_continue(request, 0, item_begin);
}

/* All calls are done. End the batch, or submit the throttled ones again. */
static void batch_collect(struct kafka_request *request)
{
    struct changes *all = request->state;
    const struct kafka_change *throttled = NULL;

    for (uint32_t i = 0; i < all->batch_count; i++) {
        struct kafka_change *change = batch_item(all, i);
        if (!change->finished) {
            item_take_result(change);
        }
        if (!change->finished && throttled == NULL) {
            throttled = change;
        }
    }

    if (throttled != NULL) {
        kafka_retry_after(request, throttled->call.retry_after_ms, batch_start);
    } else {
        batch_end(request);
    }
}

static void batch_release(struct kafka_request *request)
{
    struct changes *all = request->state;

    if (atomic_fetch_sub(&all->pending, 1) == 1) {
        kafka_continue(request, 0, batch_collect);
    }
}

/* Calls end on several threads at once, so this must not use the arena. */
static void call_done(struct sti_topic_change *call)
{
    const struct kafka_change *change = call->user;
    batch_release(change->request);
}

static void batch_submit(struct kafka_request *request)
{
    struct changes *all = request->state;
    atomic_store(&all->pending, 1);

    for (uint32_t i = 0; i < all->batch_count; i++) {
        struct kafka_change *change = batch_item(all, i);
        struct sti_err err;
        if (change->finished) {
            continue;
        }

        memset(change->call.state, 0, sizeof change->call.state);
        atomic_fetch_add(&all->pending, 1);
        int rc = change->submit(kafka_broker_self(request), &change->call, &err);
        if (rc != STI_OK) {
            item_fail(change, kafka_error(rc, KAFKA_IN_TOPIC), err.msg);
            atomic_fetch_sub(&all->pending, 1);
        }
    }

    batch_release(request);
}

static void batch_start(struct kafka_request *request)
{
    const struct changes *all = request->state;

    /* Checking and placing many topics would delay the other connections of the loop. */
    if (all->batch_count > 1) {
        kafka_offload(request, batch_submit);
    } else {
        batch_submit(request);
    }
}

/* Add a prepared or refused item to the batch, and go on to the next one. */
static void item_prepared(struct kafka_change *change)
{
    struct changes *all = change->request->state;

    all->next++;
    all->batch_count++;
    all->batch_partitions += MAX(change->call.partitions, 0);
    kafka_continue(change->request, 0, item_begin);
}

static void item_begin(struct kafka_request *request)
{
    struct changes *all = request->state;
    while (all->next < all->count && all->repeats[all->next] == KAFKA_CHANGE_LATER &&
           !all->kind->responds_to_repeats) {
        all->next++;
    }

    bool at_end = all->next == all->count;
    if (at_end && all->batch_count == 0) {
        kafka_conclude(request, kafka_respond);
        return;
    }

    bool full =
        all->batch_count == all->batch_capacity || all->batch_partitions >= BATCH_PARTITIONS;
    if (at_end || full) {
        batch_start(request);
        return;
    }

    struct kafka_change *change = memset(batch_item(all, all->batch_count), 0, all->kind->size);
    change->request = request;
    change->at = all->next;
    change->call = (struct sti_topic_change){.struct_size = sizeof change->call,
                                             .partitions = -1,
                                             .replication = -1,
                                             .flags = STI_TOPIC_LENIENT,
                                             .request = &request->context,
                                             .config = change->config,
                                             .operations = change->operations,
                                             .done = call_done,
                                             .user = change};
    change->call.flags |= knows_quota_error(request) ? STI_TOPIC_STRICT_QUOTA : 0;

    if (all->repeats[change->at] != KAFKA_CHANGE_UNIQUE) {
        kafka_change_refuse(change, KAFKA_INVALID_REQUEST,
                            "the request names this resource more than once");
    } else {
        all->kind->begin(change);
    }
}

void kafka_change_start(struct kafka_request *request, const struct kafka_change_kind *kind,
                        uint32_t count)
{
    /* A message is in the arena twice: as a copy, and in the encoded response. */
    size_t item_bytes = kind->item_bytes + sizeof(struct sorted_key) + 2 * sizeof(struct sti_err);
    uint64_t bytes = sizeof(struct changes) + (uint64_t)count * item_bytes;

    uint64_t room = kafka_room(request);
    uint64_t fitting = (room - MIN(bytes, room)) / BATCH_MEMORY_PART / kind->size;
    uint32_t wanted = MIN(count, (uint32_t)BATCH_ITEMS_MAX);
    uint32_t capacity = (uint32_t)MAX(MIN(wanted, fitting), 1);
    if (!kafka_reserve_or_retry(request, bytes + capacity * kind->size, request->api->handle)) {
        return;
    }

    struct changes *all = kafka_alloc(request, 1, sizeof *all);
    if (all == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    request->state = all;
    all->kind = kind;
    all->count = count;
    all->batch_capacity = capacity;
    all->batch = kafka_alloc(request, capacity, kind->size);
    if (all->batch == NULL || !find_repeats(request, all) || !kind->allocate(request, count)) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    item_begin(request);
}

void kafka_change_add(struct kafka_change *change, const char *key, const char *value,
                      enum sti_config_operation operation)
{
    uint32_t i = change->call.config_count++;
    STI_ASSERT(i < 2 * KAFKA_CONFIGS_MAX);
    change->entries[i] = (struct sti_config_entry){.key = key, .value = value};
    change->config[i] = &change->entries[i];
    change->operations[i] = (uint8_t)operation;
}

void kafka_change_submit(struct kafka_change *change,
                         int (*submit)(void *self, struct sti_topic_change *call,
                                       struct sti_err *err))
{
    change->submit = submit;
    item_prepared(change);
}

void kafka_change_refuse(struct kafka_change *change, int16_t error_code, const char *message)
{
    item_fail(change, error_code, message);
    item_prepared(change);
}

void kafka_change_retry(struct kafka_change *change)
{
    kafka_retry_after(change->request, change->request->retry_after_ms, item_begin);
}
