/* topic_admin.c -- the steps that CreateTopics, DeleteTopics, CreatePartitions and both kinds of
 * AlterConfigs share. */
#include "topic_admin.h"

#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/param.h>

#include "lib/base/assert.h"

enum {
    BATCH_ITEMS_MAX = 64,
    BATCH_PARTITIONS = 1000, /* these fill a batch too, because a node may apply it in one step */
    BATCH_MEMORY_PART = 8    /* a batch takes at most this part of what the request may allocate */
};

/* The state of a request. */
struct changes {
    const struct kfk_change_kind *kind;
    uint32_t next, count; /* the next item to prepare, and all items */
    uint8_t *repeats;     /* enum kfk_change_repeat of each item */

    void *batch; /* structs of kind->size bytes */
    uint32_t batch_count, batch_capacity;
    int64_t batch_partitions;
    _Atomic uint32_t pending; /* calls in the broker, plus one while they are submitted */
};

struct sorted_key {
    struct kfk_change_key key;
    uint32_t index;
};

static int key_compare(const struct kfk_change_key *a, const struct kfk_change_key *b)
{
    if (a->type != b->type || (a->name == NULL) != (b->name == NULL)) {
        return a->type != b->type ? a->type - b->type : a->name == NULL ? -1 : 1;
    }
    return a->name != NULL ? strcmp(a->name, b->name) : memcmp(a->id, b->id, 16);
}

static int by_key_and_index(const void *left, const void *right)
{
    const struct sorted_key *a = left, *b = right;
    int order = key_compare(&a->key, &b->key);
    return order != 0 ? order : (a->index > b->index) - (a->index < b->index);
}

/* Fill in all->repeats. @return false if out of memory */
static bool find_repeats(struct kfk_request *request, struct changes *all)
{
    struct sorted_key *keys = kfk_alloc(request, all->count + 1, sizeof *keys);
    all->repeats = kfk_alloc(request, all->count + 1, 1);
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
            *before = *before == KFK_CHANGE_UNIQUE ? KFK_CHANGE_FIRST : *before;
            all->repeats[keys[i].index] = KFK_CHANGE_LATER;
        }
    }
    return true;
}

/* Kafka has a code for each part of a change that can be invalid. */
static int16_t error_of(const struct kfk_request *request, const struct sti_topic_change *call)
{
    const struct kfk_schema *schema = request->api->schema;
    switch (call->refused) {
    case STI_TOPIC_PART_NAME: /* these two only look for an existing topic */
        return schema == &kfk_schema_delete_topics || schema == &kfk_schema_create_partitions
                   ? KFK_UNKNOWN_TOPIC_OR_PARTITION
                   : KFK_INVALID_TOPIC_EXCEPTION;
    case STI_TOPIC_PART_PARTITIONS:
        return KFK_INVALID_PARTITIONS;
    case STI_TOPIC_PART_REPLICATION:
        return KFK_INVALID_REPLICATION_FACTOR;
    case STI_TOPIC_PART_REPLICAS:
        return KFK_INVALID_REPLICA_ASSIGNMENT;
    case STI_TOPIC_PART_CONFIG:
        if (call->status != STI_E_NO_MEMORY) {
            return call->status == STI_E_PERMISSION_DENIED ? KFK_POLICY_VIOLATION
                                                           : KFK_INVALID_CONFIG;
        }
        break;
    default:
        break;
    }
    bool of_cluster = (call->flags & STI_TOPIC_DEFAULTS) != 0;
    return kfk_error(call->status, of_cluster ? KFK_IN_CLUSTER : KFK_IN_TOPIC);
}

/* True if the client expects an error beyond controller_mutation_rate (KIP-599). */
static bool knows_quota_error(const struct kfk_request *request)
{
    const struct kfk_schema *schema = request->api->schema;
    return (schema == &kfk_schema_create_topics && request->version >= 6) ||
           (schema == &kfk_schema_delete_topics && request->version >= 5) ||
           (schema == &kfk_schema_create_partitions && request->version >= 3);
}

static struct kfk_change *batch_item(const struct changes *all, uint32_t i)
{
    STI_ASSERT(i < all->batch_capacity);
    return (void *)((char *)all->batch + i * all->kind->size);
}

static void item_fail(struct kfk_change *change, int16_t error_code, const char *message)
{
    change->finished = true;
    change->error_code = error_code;
    (void)snprintf(change->call.err.msg, sizeof change->call.err.msg, "%s", message);
}

/* Take the result of a call. The item stays unfinished if it must be submitted again. */
static void item_take_result(struct kfk_change *change)
{
    const struct sti_topic_change *call = &change->call;

    if (call->status != STI_E_THROTTLED) {
        change->finished = true;
        change->error_code = error_of(change->request, call);
    } else if (call->refused == STI_TOPIC_PART_PARTITIONS && knows_quota_error(change->request)) {
        kfk_throttle(change->request, call->retry_after_ms);
        change->finished = true;
        change->error_code = KFK_THROTTLING_QUOTA_EXCEEDED;
    }
}

static void item_begin(struct kfk_request *request);
static void batch_start(struct kfk_request *request);

/* Add the results of the batch to the response, and go on to the next batch. */
static void batch_end(struct kfk_request *request)
{
    struct changes *all = request->state;

    for (uint32_t i = 0; i < all->batch_count; i++) {
        struct kfk_change *change = batch_item(all, i);
        bool failed = change->error_code != KFK_NONE;

        all->kind->end(change, change->error_code,
                       failed ? kfk_strdup(request, change->call.err.msg) : NULL);
        if (change->out_of_memory) {
            kfk_disconnect(request, "out of memory");
            return;
        }
    }

    all->batch_count = 0;
    all->batch_partitions = 0;
    kfk_continue(request, 0, item_begin);
}

/* All calls are done. End the batch, or submit the throttled ones again. */
static void batch_collect(struct kfk_request *request)
{
    struct changes *all = request->state;
    const struct kfk_change *throttled = NULL;

    for (uint32_t i = 0; i < all->batch_count; i++) {
        struct kfk_change *change = batch_item(all, i);
        if (!change->finished) {
            item_take_result(change);
        }
        if (!change->finished && throttled == NULL) {
            throttled = change;
        }
    }

    if (throttled != NULL) {
        kfk_retry_after(request, throttled->call.retry_after_ms, batch_start);
    } else {
        batch_end(request);
    }
}

static void batch_release(struct kfk_request *request)
{
    struct changes *all = request->state;

    if (atomic_fetch_sub(&all->pending, 1) == 1) {
        kfk_continue(request, 0, batch_collect);
    }
}

/* Calls end on several threads at once, so this must not use the arena. */
static void call_done(struct sti_topic_change *call)
{
    const struct kfk_change *change = call->user;
    batch_release(change->request);
}

static void batch_submit(struct kfk_request *request)
{
    struct changes *all = request->state;
    atomic_store(&all->pending, 1);

    for (uint32_t i = 0; i < all->batch_count; i++) {
        struct kfk_change *change = batch_item(all, i);
        struct sti_err err;
        if (change->finished) {
            continue;
        }

        memset(change->call.state, 0, sizeof change->call.state);
        atomic_fetch_add(&all->pending, 1);
        int rc = change->submit(kfk_broker_self(request), &change->call, &err);
        if (rc != STI_OK) {
            item_fail(change, kfk_error(rc, KFK_IN_TOPIC), err.msg);
            atomic_fetch_sub(&all->pending, 1);
        }
    }

    batch_release(request);
}

static void batch_start(struct kfk_request *request)
{
    const struct changes *all = request->state;

    /* Checking and placing many topics would delay the other connections of the loop. */
    if (all->batch_count > 1) {
        kfk_offload(request, batch_submit);
    } else {
        batch_submit(request);
    }
}

/* Add a prepared or refused item to the batch, and go on to the next one. */
static void item_prepared(struct kfk_change *change)
{
    struct changes *all = change->request->state;

    all->next++;
    all->batch_count++;
    all->batch_partitions += MAX(change->call.partitions, 0);
    kfk_continue(change->request, 0, item_begin);
}

static void item_begin(struct kfk_request *request)
{
    struct changes *all = request->state;
    while (all->next < all->count && all->repeats[all->next] == KFK_CHANGE_LATER &&
           !all->kind->answers_repeats) {
        all->next++;
    }

    bool at_end = all->next == all->count;
    if (at_end && all->batch_count == 0) {
        kfk_conclude(request, kfk_respond);
        return;
    }

    bool full =
        all->batch_count == all->batch_capacity || all->batch_partitions >= BATCH_PARTITIONS;
    if (at_end || full) {
        batch_start(request);
        return;
    }

    struct kfk_change *change = memset(batch_item(all, all->batch_count), 0, all->kind->size);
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

    if (all->repeats[change->at] != KFK_CHANGE_UNIQUE) {
        kfk_change_refuse(change, KFK_INVALID_REQUEST,
                          "the request names this resource more than once");
    } else {
        all->kind->begin(change);
    }
}

void kfk_change_start(struct kfk_request *request, const struct kfk_change_kind *kind,
                      uint32_t count)
{
    /* A message is in the arena twice: as a copy, and in the encoded response. */
    size_t item_bytes = kind->item_bytes + sizeof(struct sorted_key) + 2 * sizeof(struct sti_err);
    uint64_t bytes = sizeof(struct changes) + (uint64_t)count * item_bytes;

    uint64_t room = kfk_room(request);
    uint64_t fitting = (room - MIN(bytes, room)) / BATCH_MEMORY_PART / kind->size;
    uint32_t wanted = MIN(count, (uint32_t)BATCH_ITEMS_MAX);
    uint32_t capacity = (uint32_t)MAX(MIN(wanted, fitting), 1);
    if (!kfk_reserve(request, bytes + capacity * kind->size, request->api->handle)) {
        return;
    }

    struct changes *all = kfk_alloc(request, 1, sizeof *all);
    if (all == NULL) {
        kfk_disconnect(request, "out of memory");
        return;
    }

    request->state = all;
    all->kind = kind;
    all->count = count;
    all->batch_capacity = capacity;
    all->batch = kfk_alloc(request, capacity, kind->size);
    if (all->batch == NULL || !find_repeats(request, all) || !kind->allocate(request, count)) {
        kfk_disconnect(request, "out of memory");
        return;
    }

    item_begin(request);
}

void kfk_change_add(struct kfk_change *change, const char *key, const char *value,
                    enum sti_config_operation operation)
{
    uint32_t i = change->call.config_count++;
    STI_ASSERT(i < 2 * KFK_CONFIGS_MAX);
    change->entries[i] = (struct sti_config_entry){.key = key, .value = value};
    change->config[i] = &change->entries[i];
    change->operations[i] = (uint8_t)operation;
}

void kfk_change_submit(struct kfk_change *change,
                       int (*submit)(void *self, struct sti_topic_change *call,
                                     struct sti_err *err))
{
    change->submit = submit;
    item_prepared(change);
}

void kfk_change_refuse(struct kfk_change *change, int16_t error_code, const char *message)
{
    item_fail(change, error_code, message);
    item_prepared(change);
}

void kfk_change_retry(struct kfk_change *change)
{
    kfk_retry_after(change->request, change->request->retry_after_ms, item_begin);
}
