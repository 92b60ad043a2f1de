/* topic_admin.c -- the steps that CreateTopics, DeleteTopics, CreatePartitions and both kinds of
 * AlterConfigs share. */
#include "topic_admin.h"

#include <stdlib.h>

#include "lib/base/assert.h"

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

/* Fill in change->repeats. @return false if out of memory */
static bool find_repeats(struct kfk_change *change)
{
    struct sorted_key *keys = kfk_alloc(change->request, change->count + 1, sizeof *keys);
    change->repeats = kfk_alloc(change->request, change->count + 1, 1);
    if (keys == NULL || change->repeats == NULL) {
        return false;
    }
    for (uint32_t i = 0; i < change->count; i++) {
        keys[i] = (struct sorted_key){change->kind->key(change->request, i), i};
    }
    qsort(keys, change->count, sizeof *keys, by_key_and_index);
    for (uint32_t i = 1; i < change->count; i++) {
        if (key_compare(&keys[i - 1].key, &keys[i].key) == 0) {
            uint8_t *before = &change->repeats[keys[i - 1].index];
            *before = *before == KFK_CHANGE_UNIQUE ? KFK_CHANGE_FIRST : *before;
            change->repeats[keys[i].index] = KFK_CHANGE_LATER;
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

static void item_begin(struct kfk_request *request);
static void item_submit(struct kfk_request *request);

static void item_end(struct kfk_change *change, int16_t error_code, const char *message)
{
    change->kind->end(change, error_code,
                      message == NULL ? NULL : kfk_strdup(change->request, message));
    change->at++;
    kfk_continue(change->request, 0, item_begin);
}

/* True if the client expects an error beyond controller_mutation_rate (KIP-599). */
static bool knows_quota_error(const struct kfk_request *request)
{
    const struct kfk_schema *schema = request->api->schema;
    return (schema == &kfk_schema_create_topics && request->version >= 6) ||
           (schema == &kfk_schema_delete_topics && request->version >= 5) ||
           (schema == &kfk_schema_create_partitions && request->version >= 3);
}

static void call_done(struct sti_topic_change *call)
{
    struct kfk_change *change = call->user;
    if (call->status == STI_E_THROTTLED && call->refused == STI_TOPIC_PART_PARTITIONS &&
        knows_quota_error(change->request)) {
        kfk_throttle(change->request, call->retry_after_ms);
        item_end(change, KFK_THROTTLING_QUOTA_EXCEEDED, call->err.msg);
    } else if (call->status == STI_E_THROTTLED) {
        kfk_retry_after(change->request, call->retry_after_ms, item_submit);
    } else {
        item_end(change, error_of(change->request, call),
                 call->status == STI_OK ? NULL : call->err.msg);
    }
}

static void item_submit(struct kfk_request *request)
{
    struct kfk_change *change = request->state;
    struct sti_err err;
    memset(change->call.state, 0, sizeof change->call.state);
    int rc = change->submit(kfk_broker_self(request), &change->call, &err);
    if (rc != STI_OK) {
        item_end(change, kfk_error(rc, KFK_IN_TOPIC), err.msg);
    }
}

static void item_begin(struct kfk_request *request)
{
    struct kfk_change *change = request->state;
    while (change->at < change->count && change->repeats[change->at] == KFK_CHANGE_LATER &&
           !change->kind->answers_repeats) {
        change->at++;
    }
    change->call = (struct sti_topic_change){.struct_size = sizeof change->call,
                                             .partitions = -1,
                                             .replication = -1,
                                             .flags = STI_TOPIC_LENIENT,
                                             .request = &request->context,
                                             .config = change->config,
                                             .operations = change->operations,
                                             .done = call_done,
                                             .user = change};
    if (change->out_of_memory) {
        kfk_disconnect(request, "out of memory");
    } else if (change->at == change->count) {
        kfk_conclude(request, kfk_respond);
    } else if (change->repeats[change->at] != KFK_CHANGE_UNIQUE) {
        item_end(change, KFK_INVALID_REQUEST, "the request names this resource more than once");
    } else {
        change->kind->begin(change);
    }
}

void kfk_change_start(struct kfk_request *request, const struct kfk_change_kind *kind,
                      uint32_t count)
{
    /* A message is in the arena twice: as a copy, and in the encoded response. */
    size_t item_bytes = kind->item_bytes + sizeof(struct sorted_key) + 2 * sizeof(struct sti_err);
    if (!kfk_reserve(request, kind->size + (uint64_t)count * item_bytes, request->api->handle)) {
        return;
    }
    struct kfk_change *change = kfk_alloc(request, 1, kind->size);
    if (change == NULL) {
        kfk_disconnect(request, "out of memory");
        return;
    }
    request->state = change;
    change->request = request;
    change->kind = kind;
    change->count = count;
    if (!find_repeats(change) || !kind->allocate(request, count)) {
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
    kfk_continue(change->request, 0, item_submit);
}

void kfk_change_refuse(struct kfk_change *change, int16_t error_code, const char *message)
{
    item_end(change, error_code, message);
}

void kfk_change_retry(struct kfk_change *change)
{
    kfk_retry_after(change->request, change->request->retry_after_ms, item_begin);
}
