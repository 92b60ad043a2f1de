/* route_request.c -- divides a request into entries, and joins their results; see route.h. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "codec/status_map.h"
#include "handlers/produce.h"
#include "lib/base/address.h"
#include "lib/base/siphash.h"
#include "route.h"

enum {
    ENTRY_EXTRA_BYTES = 1024, /* for the copies of an entry in its part, and in the response */
    QUICK_ENTRIES_MAX = 64,
    FETCH_BYTES_DEFAULT = 2 << 20,
    PRODUCE_PARTITIONS = 15, /* the numbers of fields */
    FETCH_RESULTS = 15,
    FIRST_RECORDS_FIELD = 14,
    NEXT_NODE = 2,
    PRODUCER_ID_POS = 43 /* in the header of a batch */
};

struct rpc_route *rpc_route_new(struct rpc_job *job, const struct rpc_method *method)
{
    struct net_arena arena = {.account = job->rpc->arena.account};
    struct rpc_route *route = net_arena_alloc(&arena, 1, sizeof *route);
    if (route == NULL) {
        return NULL;
    }

    *route = (struct rpc_route){.arena = arena,
                                .job = job,
                                .method = method,
                                .deadline_us = UINT64_MAX,
                                .patience_ms = RPC_PATIENCE_MS,
                                .target = method->target};
    return route;
}

/* ---- entries ---- */

static int no_memory(struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request");
}

/* Allocate the entries, and encode the other fields of the request. */
static int entries_new(struct rpc_route *route, size_t count, const ProtobufCMessage *head,
                       struct sti_err *err)
{
    /* The client chooses the count, so its memory is checked before anything is allocated. */
    size_t bytes = count * (sizeof *route->partitions + ENTRY_EXTRA_BYTES);
    int rc = net_arena_reserve(&route->arena, bytes, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct rpc_builder builder = {.slices = NULL};
    rpc_put_fields(&builder, head);
    route->head = rpc_builder_finish(&builder, route->arena.account);

    route->partitions = net_arena_alloc(&route->arena, count, sizeof *route->partitions);
    if (route->head == NULL || route->partitions == NULL) {
        return no_memory(err);
    }

    route->waiting = route->partition_count = (uint32_t)count;
    if (count > QUICK_ENTRIES_MAX) {
        route->quick = false;
    }

    for (struct rpc_route_partition *partition = route->partitions;
         partition < route->partitions + count; partition++) {
        partition->name = "";
        partition->first = partition;
        partition->repeatable = !route->method->changes || route->method->repeatable;
    }

    return STI_OK;
}

static int by_key_and_place(const void *a, const void *b)
{
    const struct rpc_route_partition *x = *(struct rpc_route_partition *const *)a;
    const struct rpc_route_partition *y = *(struct rpc_route_partition *const *)b;

    if (x->key != y->key) {
        return x->key > y->key ? 1 : -1;
    }

    /* qsort is not stable, and the entries of one partition must keep their order. */
    return (x > y) - (x < y);
}

uint64_t rpc_route_key(const struct rpc_route_partition *entry, int32_t partition)
{
    uint64_t topic = siphash_slot(0, entry->topic_id, sizeof entry->topic_id);
    return siphash_slot(topic + (uint32_t)partition, entry->name, strlen(entry->name));
}

/* Let the entries of one partition point to the first of them.
 * @param one_by_one  each waits for the one before */
static int entries_link(struct rpc_route *route, bool one_by_one, struct sti_err *err)
{
    struct rpc_route_partition **sorted = (struct rpc_route_partition **)net_arena_alloc(
        &route->arena, route->partition_count, sizeof(void *));
    if (sorted == NULL) {
        return no_memory(err);
    }

    for (uint32_t i = 0; i < route->partition_count; i++) {
        struct rpc_route_partition *partition = sorted[i] = &route->partitions[i];
        partition->key = rpc_route_key(partition, partition->index);
    }

    qsort((void *)sorted, route->partition_count, sizeof(void *), by_key_and_place);
    for (uint32_t i = 1; i < route->partition_count; i++) {
        if (sorted[i]->key != sorted[i - 1]->key) {
            continue; /* it stays its own `first` */
        }

        sorted[i]->first = sorted[i - 1]->first;
        if (one_by_one) {
            sorted[i - 1]->successor = sorted[i];
            sorted[i]->state = RPC_PARTITION_BLOCKED;
            route->waiting--;
        }
    }

    return STI_OK;
}

/* ---- Produce ---- */

static bool has_producer_id(const struct rpc_produce_partition *partition)
{
    if (partition->has_producer) {
        return true;
    }

    struct cursor batch = cursor_of_slices(partition->data.slices, partition->data.slice_count);
    if (!cursor_copy(&batch, NULL, PRODUCER_ID_POS)) {
        return false;
    }

    /* The id is big-endian, and negative if there is none, so its first byte tells. */
    return cursor_get8(&batch) < 0x80;
}

int rpc_route_produce(struct rpc_route *route, enum rpc_produce_kind kind, struct sti_err *err)
{
    static const Streamit__V1__Acks acks[] = {[STI_ACKS_NONE] = STREAMIT__V1__ACKS__ACKS_NONE,
                                              [STI_ACKS_LEADER] = STREAMIT__V1__ACKS__ACKS_LEADER,
                                              [STI_ACKS_QUORUM] = STREAMIT__V1__ACKS__ACKS_QUORUM};
    Streamit__V1__ProduceRequest head = STREAMIT__V1__PRODUCE_REQUEST__INIT;
    Streamit__V1__Transaction transaction = STREAMIT__V1__TRANSACTION__INIT;
    struct rpc_call *rpc = route->job->rpc;

    /* The route takes the message over: its entries point into it, and a stream reads on. */
    route->payload = rpc->payload;
    rpc->payload = (struct rpc_payload){.count = 0};
    route->arena.message_bytes = rpc_payload_len(&route->payload);

    int rc = rpc_produce_read(rpc, &route->arena, kind, &route->payload, &route->produce, err);
    if (rc != STI_OK) {
        rpc_metrics_refused(rpc->api, rc);
        return rc;
    }

    const struct sti_produce *call = &route->produce->call;
    head.acks = acks[call->acks];
    head.timeout_ms = call->timeout_ms;
    head.replicas_min = call->replicas_min;
    head.replicas_synced_min = call->replicas_synced_min;

    if (call->transaction != NULL) {
        transaction.id = (char *)call->transaction->id;
        transaction.producer_id = call->transaction->producer_id;
        transaction.epoch = call->transaction->epoch;
        head.transaction = &transaction;
    }

    route->partition_field = PRODUCE_PARTITIONS;
    if (call->timeout_ms != 0) {
        route->patience_ms = call->timeout_ms;
    }

    rc = entries_new(route, call->row_count, &head.base, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        const struct rpc_produce_partition *from = &route->produce->partitions[i];
        struct rpc_route_partition *partition = &route->partitions[i];
        partition->name = from->topic;
        memcpy(partition->topic_id, from->data.topic_id, sizeof partition->topic_id);
        partition->index = from->data.partition;
        partition->request = from->body;

        /* The leader detects duplicates only of an idempotent or transactional producer. */
        partition->repeatable = call->transaction != NULL || has_producer_id(from);
    }

    return entries_link(route, kind == RPC_PRODUCE_STREAMED, err);
}

/* ---- other requests: their fields have the same names in all messages ---- */

/* @return NULL if the message has no such field */
static void *field_of(ProtobufCMessage *message, const char *name)
{
    const ProtobufCFieldDescriptor *field =
        protobuf_c_message_descriptor_get_field_by_name(message->descriptor, name);
    return field == NULL ? NULL : (char *)message + field->offset;
}

static void partition_read(ProtobufCMessage *message, struct rpc_route_partition *entry)
{
    const ProtobufCBinaryData *id = field_of(message, "topic_id");
    const int64_t *offset = field_of(message, "offset");
    char *const *topic = (char *const *)field_of(message, "topic");
    const int32_t *partition = field_of(message, "partition");
    STI_ASSERT(topic != NULL && partition != NULL);

    entry->name = *topic;
    entry->index = *partition;
    entry->offset = offset == NULL ? -1 : *offset;

    if (id != NULL && id->len == sizeof entry->topic_id) {
        memcpy(entry->topic_id, id->data, sizeof entry->topic_id);
    }
}

static int partitions_read(struct rpc_route *route, ProtobufCMessage *request, struct sti_err *err)
{
    const ProtobufCFieldDescriptor *field =
        protobuf_c_message_descriptor_get_field_by_name(request->descriptor, "partitions");
    ProtobufCMessage **from = *(ProtobufCMessage ***)(void *)((char *)request + field->offset);
    size_t *count_field = (size_t *)(void *)((char *)request + field->quantifier_offset);
    size_t count = *count_field;

    /* The local handler knows how to respond to a request with none or too many partitions. */
    if (count == 0 || count > (size_t)route->job->rpc->api->conf->partitions_per_call_max) {
        route->target = RPC_HERE;
        return entries_new(route, 1, request, err);
    }

    /* Hide the partitions while the other fields are encoded: each part adds its own. */
    *count_field = 0;
    int rc = entries_new(route, count, request, err);
    *count_field = count;
    if (rc != STI_OK) {
        return rc;
    }

    for (size_t i = 0; i < count; i++) {
        struct sti_slice packed;
        if (!rpc_pack(&route->arena, from[i], &packed)) {
            return no_memory(err);
        }
        partition_read(from[i], &route->partitions[i]);
        route->partitions[i].request = cursor_of_bytes(packed.data, (size_t)packed.len);
    }

    route->partition_field = field->id;
    if (request->descriptor == &streamit__v1__fetch_request__descriptor) {
        const Streamit__V1__FetchRequest *fetch =
            (const Streamit__V1__FetchRequest *)(void *)request;
        route->fetch_bytes = fetch->max_bytes == 0 ? FETCH_BYTES_DEFAULT : fetch->max_bytes;
        route->fetch_wait_ms = fetch->max_wait_ms;
    }

    return entries_link(route, /*one_by_one=*/false, err);
}

/* Return the group or the transactional id that a request is about. */
static const char *subject_of(ProtobufCMessage *request)
{
    static const char *const names[] = {"group", "transactional_id", "id"};
    for (size_t i = 0; i < countof(names); i++) {
        char *const *subject = (char *const *)field_of(request, names[i]);
        if (subject != NULL) {
            return *subject;
        }
    }

    Streamit__V1__Transaction *const *transaction =
        (Streamit__V1__Transaction *const *)field_of(request, "transaction");
    if (transaction == NULL || *transaction == NULL) {
        return "";
    }
    return (*transaction)->id;
}

/* Return the id of the next node that is up, or -1. @param after  -1 for the first one */
static int32_t next_node(const struct rpc_api *api, int32_t after)
{
    if (after == INT32_MAX) {
        return -1;
    }

    struct sti_location at = {.kind = STI_LOCATE_NODE, .index = after + 1};
    if (rpc_locate(api, &at) != STI_OK) {
        return -1;
    }
    return at.node_id;
}

static bool has_address(const struct rpc_call *rpc, int32_t node_id, const char *wanted)
{
    const struct rpc_api *api = rpc->api;
    struct sti_node_info node = {.struct_size = sizeof node};
    char host[RPC_HOST_SIZE];

    int rc = rpc_broker(api)->find_node(api->broker.self, &rpc->request, node_id, host, &node);
    if (rc != STI_OK) {
        return false;
    }

    char address[RPC_HOST_SIZE + 16];
    address_format(address, sizeof address, host, node.port);
    return strcmp(address, wanted) == 0;
}

/* Make an entry for the node that `x-node` names, or else for each node. */
static int nodes_read(struct rpc_route *route, ProtobufCMessage *request, struct sti_err *err)
{
    const struct rpc_call *rpc = route->job->rpc;
    struct rpc_list ids = {.arena = &route->arena};
    for (int32_t id = next_node(rpc->api, -1); id >= 0; id = next_node(rpc->api, id)) {
        bool wanted = rpc->node == NULL || (ids.count == 0 && has_address(rpc, id, rpc->node));
        if (!wanted) {
            continue;
        }

        int32_t *kept = rpc_list_add(&ids, sizeof id);
        if (kept != NULL) {
            *kept = id;
        }
    }

    if (ids.no_memory) {
        return no_memory(err);
    }
    if (ids.count == 0 && rpc->node != NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "no node is up at %.150s", rpc->node);
    }
    if (ids.count == 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "no node is up");
    }

    if (rpc->node != NULL) { /* that client tries again by itself */
        route->target = RPC_TO_NAMED;
        route->patience_ms = 0;
    }

    int rc = entries_new(route, ids.count, request, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (size_t i = 0; i < ids.count; i++) {
        route->partitions[i].index = *(const int32_t *)ids.rows[i];
    }
    return STI_OK;
}

int rpc_route_request(struct rpc_route *route, ProtobufCMessage *request, struct sti_err *err)
{
    if (route->target == RPC_TO_LEADERS) {
        return partitions_read(route, request, err);
    }
    if (route->target == RPC_TO_ALL || route->target == RPC_TO_NAMED) {
        return nodes_read(route, request, err);
    }

    int rc = entries_new(route, 1, request, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (route->target == RPC_TO_LEADER) {
        partition_read(request, route->partitions);
        return STI_OK;
    }

    /* Without a name there is no coordinator, as for a producer without transactions. */
    route->partitions->name = subject_of(request);
    if (route->partitions->name[0] == '\0') {
        route->target = RPC_HERE;
    }
    return STI_OK;
}

/* ---- results ---- */

uint32_t rpc_route_result_field(const struct rpc_route *route)
{
    return route->method->handle == rpc_fetch_handle ? FETCH_RESULTS : 1;
}

void rpc_route_put_result(const struct rpc_route *route,
                          const struct rpc_route_partition *partition, struct rpc_builder *builder,
                          uint32_t number)
{
    Streamit__V1__ProduceResult produced = STREAMIT__V1__PRODUCE_RESULT__INIT;
    Streamit__V1__FetchResult fetched = STREAMIT__V1__FETCH_RESULT__INIT;
    Streamit__V1__ListOffsetsResult listed = STREAMIT__V1__LIST_OFFSETS_RESULT__INIT;

    if (partition->has_response) {
        rpc_put_bytes(builder, number, partition->result);
        return;
    }

    rpc_refused(route->job->rpc, partition->err.code);
    if (route->job->rpc->traced) {
        rpc_trace_refusal(route->job->rpc, partition->err.code, &partition->err);
    }

    Streamit__V1__Error *error =
        rpc_error_new(&builder->arena, partition->err.code, &partition->err);
    if (error == NULL) {
        builder->failed = true;
    }
    rpc_error_retry(error, partition->retry_after_ms);

    /* No node has given a result, so make one with the error, in which all else is unknown. */
    produced.topic = fetched.topic = listed.topic = (char *)partition->name;
    produced.partition = fetched.partition = listed.partition = partition->index;
    produced.error = fetched.error = listed.error = error;
    produced.leader_epoch = fetched.leader_epoch = listed.leader_epoch = -1;
    produced.base_offset = produced.log_start = produced.append_time_ms = -1;
    fetched.high_watermark = fetched.last_stable = fetched.log_start = -1;
    fetched.next_offset = partition->offset;
    listed.offset = listed.found_ms = -1;

    if (route->method->handle == rpc_produce_handle) {
        rpc_put_message(builder, number, &produced.base);
    } else if (route->method->handle == rpc_fetch_handle) {
        rpc_put_message(builder, number, &fetched.base);
    } else {
        rpc_put_message(builder, number, &listed.base);
    }
}

Streamit__V1__FetchResult *rpc_route_fetched(const struct rpc_route_partition *partition,
                                             struct net_arena *arena, struct cursor *records)
{
    struct cursor cur = partition->result;
    uint32_t number;
    uint32_t type;

    /* A node writes the records last, so they can be split off without being decoded. */
    *records = cur;
    while (rpc_read_key(&cur, &number, &type) && number < FIRST_RECORDS_FIELD) {
        if (!rpc_skip_field(&cur, type)) {
            break;
        }
        *records = cur;
    }

    struct cursor whole = partition->result;
    struct cursor head = cursor_split(&whole, whole.left - records->left);
    return rpc_cursor_unpack(arena, &streamit__v1__fetch_result__descriptor, head);
}

/* Each node returns its first batch even if that exceeds its part of max_bytes. A client can only
 * take one such excess, so later partitions that do not fit get a result without records. */
static void put_fetched(const struct rpc_route *route, struct rpc_builder *builder)
{
    uint64_t limit = route->fetch_bytes + route->fetch_bytes / UINT64_C(8);
    uint64_t taken = 0;

    for (const struct rpc_route_partition *partition = route->partitions;
         partition < route->partitions + route->partition_count; partition++) {
        struct cursor records = {.left = 0};
        Streamit__V1__FetchResult *result = NULL;
        if (partition->has_response) {
            result = rpc_route_fetched(partition, &builder->arena, &records);
        }

        bool has_records = result != NULL && records.left > 0;
        bool fits = taken == 0 || taken + records.left <= limit;
        if (!has_records || fits) {
            taken += records.left;
            rpc_route_put_result(route, partition, builder, FETCH_RESULTS);
        } else {
            /* The client must not move past the records that are left out. */
            result->next_offset = partition->offset;
            result->leader_epoch = -1;
            rpc_put_message(builder, FETCH_RESULTS, &result->base);
        }
    }
}

void rpc_route_put_response(const struct rpc_route *route, struct rpc_builder *builder)
{
    if (route->fetch_bytes > 0 && route->parts_max > 1) {
        put_fetched(route, builder);
        return;
    }

    for (const struct rpc_route_partition *partition = route->partitions;
         partition < route->partitions + route->partition_count; partition++) {
        if (route->target == RPC_TO_LEADERS) {
            rpc_route_put_result(route, partition, builder, rpc_route_result_field(route));
        } else { /* protobuf joins the lists of consecutive messages */
            rpc_put_raw(builder, partition->result);
        }
    }

    /* The list is complete, so clear `next_node`. The last value of a field counts. */
    if (route->target == RPC_TO_ALL) {
        rpc_put_bytes(builder, NEXT_NODE, cursor_of_bytes(NULL, 0));
    }
}

const struct rpc_route_partition *rpc_route_failure(const struct rpc_route *route)
{
    const struct rpc_route_partition *first = route->partitions;
    const struct rpc_route_partition *end = first + route->partition_count;

    /* These responses have no place for the error of one node, so any failure fails the call. */
    if (route->target != RPC_TO_LEADERS) {
        for (const struct rpc_route_partition *entry = first; entry < end; entry++) {
            if (!entry->has_response) {
                return entry;
            }
        }
        return NULL;
    }

    /* Partitions have their own errors. The call fails only if all subcalls have failed alike. */
    for (const struct rpc_route_partition *entry = first; entry < end; entry++) {
        bool same_error =
            entry->err.code == first->err.code && entry->err.traits == first->err.traits;
        if (!entry->call_failed || !same_error) {
            return NULL;
        }
    }
    return first;
}
