/* rpc.c -- the call object: references, decoding its request and sending its response. */
#include <stdlib.h>
#include <string.h>

#include "codec/protobuf_reader.h"
#include "codec/status_map.h"
#include "lib/limits/resource_pool.h"
#include "rpc.h"

enum {
    SMALL_REQUEST_BYTES_MAX = 1 << 20, /* of every message that is unpacked rather than streamed */
    /* The limit per client does not apply to a client's only call, and a short request can ask for
     * the same metadata many times. So a response gets a part of memory_bytes_max, but at least
     * RESPONSE_BYTES_MIN. */
    RESPONSE_PART = 16,
    RESPONSE_BYTES_MIN = 4 << 20,
    RESPONSE_COPIES = 2, /* a response is packed, and then copied by the transport */
    REQUEST_FIELDS_MAX = 65536,
    FIELD_BYTES = 128, /* about what protobuf-c allocates for a field that is a message */
    SMALL_RESPONSE_BYTES = 64 << 10, /* smaller responses do not count as unread bytes */
    TINY_RESPONSE_BYTES = 512,       /* smaller responses are part of wire->call_bytes */
    TEXT_MAX = 320
};

void rpc_ref(struct rpc_call *rpc)
{
    (void)atomic_fetch_add_explicit(&rpc->refs, 1, memory_order_relaxed);
}

/* Free the request and the handler's state of a finished unary call, if only the caller and the
 * transport have references. The client may take long to read the response. */
static void trim(struct rpc_call *rpc)
{
    pthread_mutex_lock(&rpc->mu);
    bool is_sending = rpc->finished && !rpc->closed && rpc->handled;
    if (is_sending && atomic_load(&rpc->refs) == 2) {
        rpc->with_broker = false;
        rpc->state = NULL;
        rpc->leader_hint = NULL;
        rpc_payload_release(&rpc->payload);
        net_arena_rewind(&rpc->arena, rpc->admitted);
    }
    pthread_mutex_unlock(&rpc->mu);
}

void rpc_unref(struct rpc_call *rpc)
{
    /* Trim before the reference is dropped: afterwards the transport could free the call. */
    if (rpc->method->kind == RPC_UNARY &&
        atomic_load_explicit(&rpc->refs, memory_order_relaxed) == 2) {
        trim(rpc);
    }

    if (atomic_fetch_sub_explicit(&rpc->refs, 1, memory_order_acq_rel) != 1) {
        return;
    }

    struct rpc_api *api = rpc->api;
    const struct rpc_method *method = rpc->method;

    if (rpc->claim.client != NULL) {
        net_claim_leave(&rpc->claim);
    }
    if (rpc->watch != NULL) {
        rpc_broker(api)->watch_close(api->broker.self, rpc->watch);
    }

    rpc_payload_release(&rpc->payload);
    rpc_response_release(rpc);
    net_arena_fini(&rpc->arena);
    pool_close(rpc->arena.account);
    net_usage_close(&api->broker, rpc->usage);

    pthread_mutex_destroy(&rpc->mu);
    rpc->wire->free(rpc);

    /* This comes last, because a listener without active calls may be destroyed at once. */
    rpc_active_drop(api, method);
}

static void run_posted(struct rpc_call *rpc, struct fair_queue *queue)
{
    /* Read the key first: the task may post again, which writes to fair_task. */
    uint64_t client_key = rpc->fair_task.client_key;

    uint64_t began_us = rpc_work_begin(rpc);
    rpc->posted->run(rpc->posted);
    rpc_work_end(rpc, began_us);

    fair_queue_leave(queue, client_key);
    rpc_unref(rpc);
}

static void on_posted(struct sti_task *task)
{
    struct rpc_call *rpc = STI_CONTAINER_OF(task, struct rpc_call, fair_task.task);
    run_posted(rpc, &rpc->api->fair_queue);
}

static void on_posted_large(struct sti_task *task)
{
    struct rpc_call *rpc = STI_CONTAINER_OF(task, struct rpc_call, fair_task.task);
    run_posted(rpc, rpc->api->large);
}

static void post(struct rpc_call *rpc, struct sti_task *task, struct fair_queue *queue,
                 void (*run)(struct sti_task *task))
{
    rpc_ref(rpc); /* until the end of run_posted */
    rpc->posted = task;
    rpc->fair_task.task.run = run;
    rpc->fair_task.client_key = client_key_of(&rpc->request);
    fair_queue_enter(queue, &rpc->fair_task);
}

void rpc_post(struct rpc_call *rpc, struct sti_task *task)
{
    post(rpc, task, &rpc->api->fair_queue, on_posted);
}

void rpc_post_large(struct rpc_call *rpc, struct sti_task *task)
{
    post(rpc, task, rpc->api->large, on_posted_large);
}

uint64_t rpc_work_begin(const struct rpc_call *rpc)
{
    bool measures = sti_broker_limits_time(&rpc->api->broker) && !rpc_is_public(rpc);
    return measures ? sti_now_us(rpc->api->host) : 0;
}

void rpc_work_end(const struct rpc_call *rpc, uint64_t began_us)
{
    struct rpc_api *api = rpc->api;
    if (began_us != 0) {
        (void)rpc_broker(api)->charge_time(api->broker.self, &rpc->request,
                                           sti_now_us(api->host) - began_us);
    }
}

void rpc_payload_release(struct rpc_payload *payload)
{
    struct sti_slice *slices = payload->scattered == NULL ? &payload->whole : payload->scattered;
    if (payload->account != NULL) {
        pool_give(payload->account, rpc_payload_len(payload));
    }

    for (size_t i = 0; i < payload->count; i++) {
        sti_slice_release(&slices[i]);
    }

    free(payload->scattered);
    *payload = (struct rpc_payload){.count = 0};
}

/* ---- responses ---- */

/* Charge what the transport will allocate for a message: its list of slices, and a copy of those
 * without an owner. */
static void response_charge(struct rpc_call *rpc, const struct sti_slice *slices, size_t count)
{
    uint64_t bytes = count * sizeof *slices;
    for (size_t i = 0; i < count; i++) {
        if (slices[i].owner == NULL) {
            bytes += slices[i].len;
        }
    }

    if (bytes > TINY_RESPONSE_BYTES) {
        pool_force(rpc->arena.account, bytes);
        (void)atomic_fetch_add(&rpc->response_bytes, bytes);
    }
}

void rpc_response_release(struct rpc_call *rpc)
{
    uint64_t bytes = atomic_exchange(&rpc->response_bytes, 0);
    if (bytes > 0) {
        pool_give(rpc->arena.account, bytes);
    }
}

/* The final status of a call, and the memory that h2_status points to. */
struct ending {
    struct h2_status status;
    struct h2_header trailers[2];
    char text[TEXT_MAX];
    struct net_arena arena;
};

/* Build the final status. The caller frees `arena` after the transport has copied the status. */
static void ending_init(struct ending *e, struct rpc_call *rpc, int code, const struct sti_err *err)
{
    const char *trace_id = rpc->request.trace_id;
    size_t n = 0;

    e->text[0] = '\0';
    e->arena = (struct net_arena){.blocks = NULL};
    e->trailers[n++] = (struct h2_header){"x-trace-id", trace_id, strlen(trace_id)};

    /* The job that has made a nested call may repeat it. If not, the job reports the error. */
    if (code != STI_OK && !rpc->nested) {
        rpc_refused(rpc, code);
        if (rpc->traced && code != STI_E_CANCELLED) {
            rpc_trace_refusal(rpc, code, err);
        }
    }

    if (code != STI_OK) {
        struct sti_slice packed;
        Streamit__V1__Error *error = rpc_error_new(&e->arena, code, err);
        rpc_error_text(e->text, sizeof e->text, code, err);
        rpc_error_retry(error, rpc->retry_after_ms);

        if (error != NULL) {
            if (rpc->leader_hint != NULL) {
                error->leader_hint = (char *)rpc->leader_hint;
            }
            error->other_cluster = rpc->other_cluster && code == STI_E_UNAVAILABLE;
        }

        /* Without memory the status is sent without its trailer. */
        if (error != NULL && rpc_pack(&e->arena, &error->base, &packed)) {
            e->trailers[n++] =
                (struct h2_header){RPC_ERROR_TRAILER, packed.data, (size_t)packed.len};
        }
    }

    e->status = (struct h2_status){.code = (int)rpc_grpc_status(code),
                                   .message = e->text,
                                   .trailers = e->trailers,
                                   .trailer_count = n};
}

void rpc_cut(struct rpc_call *rpc, int code, const struct sti_err *err)
{
    struct ending ending;

    pthread_mutex_lock(&rpc->mu); /* for leader_hint; see trim */
    ending_init(&ending, rpc, code, err);
    rpc->wire->cut(rpc, &ending.status);
    pthread_mutex_unlock(&rpc->mu);
    net_arena_fini(&ending.arena);
}

static void finish(struct rpc_call *rpc, struct sti_slice *slices, size_t count, int code,
                   const struct sti_err *err)
{
    struct ending ending;

    pthread_mutex_lock(&rpc->mu);
    rpc->finished = true;
    net_claim_pin(&rpc->claim, false); /* a client that does not read may now lose the call */
    rpc_metrics_count(rpc, code, sti_slices_len(slices, count));

    ending_init(&ending, rpc, code, err);
    response_charge(rpc, slices, count);
    if (rpc->wire->finish(rpc, slices, count, &ending.status) != STI_OK) {
        /* The transport has taken nothing over, and the call must still end. */
        for (size_t i = 0; i < count; i++) {
            sti_slice_release(&slices[i]);
        }
        rpc_cut(rpc, STI_E_NO_MEMORY, NULL);
    }

    net_arena_fini(&ending.arena);
    pthread_mutex_unlock(&rpc->mu);
}

void rpc_finish(struct rpc_call *rpc, int code, const struct sti_err *err)
{
    finish(rpc, NULL, 0, code, err);
}

void rpc_no_memory(struct rpc_call *rpc)
{
    finish(rpc, NULL, 0, STI_E_NO_MEMORY, NULL);
}

void rpc_respond_slices(struct rpc_call *rpc, struct sti_slice *slices, size_t count)
{
    finish(rpc, slices, count, STI_OK, NULL);
}

int rpc_check_response(struct rpc_call *rpc, size_t len, struct sti_err *err)
{
    uint64_t total = rpc->api->memory.clients.limits.total;
    if (len > RESPONSE_BYTES_MIN && total != 0 && len > total / RESPONSE_PART) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "%s: a response of %zu bytes exceeds a 16th of memory_bytes_max",
                           rpc->method->label, len);
    }

    if (len <= TINY_RESPONSE_BYTES) {
        return STI_OK;
    }
    return net_arena_check(&rpc->arena, RESPONSE_COPIES * len, err);
}

int rpc_charge(struct rpc_call *rpc, const ProtobufCMessage *message, struct sti_err *err)
{
    size_t len = protobuf_c_message_get_packed_size(message);
    int rc = rpc_check_response(rpc, len, err);
    if (rc != STI_OK || len <= SMALL_RESPONSE_BYTES) {
        return rc;
    }

    /* The arena and response_charge account for the memory. Only the unread bytes are left. */
    return rpc_client_charge(rpc, RESPONSE_COPIES * len, 0, /*made=*/false, err);
}

void rpc_respond(struct rpc_call *rpc, const ProtobufCMessage *message)
{
    /* The outcome of a change is always reported: a refusal would say that nothing was done. */
    if (!rpc->method->changes) {
        struct sti_err err;
        int rc = rpc_charge(rpc, message, &err);
        if (rc != STI_OK) {
            rpc_finish(rpc, rc, &err);
            return;
        }
    }

    struct sti_slice packed;
    if (!rpc_pack(&rpc->arena, message, &packed)) {
        rpc_no_memory(rpc);
        return;
    }

    finish(rpc, &packed, 1, STI_OK, NULL);
}

void rpc_stream_end(struct rpc_call *rpc, int code, const struct sti_err *err)
{
    rpc_delayed_remove(rpc);

    pthread_mutex_lock(&rpc->mu);
    bool open = !rpc->finished;
    if (open && rpc->closed) { /* the client is gone */
        rpc->finished = true;
        rpc_metrics_count(rpc, STI_E_CANCELLED, 0);
    } else if (open) {
        rpc_finish(rpc, code, err);
    }
    pthread_mutex_unlock(&rpc->mu);

    /* Outside of the lock, which the last reference destroys. */
    if (open) {
        rpc_unref(rpc);
    }
}

static void count_sent(struct rpc_call *rpc, uint64_t len)
{
    struct rpc_method_metrics *metrics = rpc_metrics_of(rpc);
    sti_metric_add(metrics->sent_bytes, len);
    sti_metric_add(metrics->sent_messages, 1);
    sti_usage_add(rpc->usage, STI_USAGE_BYTES_OUT, len);
}

int rpc_send(struct rpc_call *rpc, struct sti_slice *slices, size_t count)
{
    uint64_t len = sti_slices_len(slices, count);

    /* Charge first: rpc_sent gives the charge back, and may run at once on another thread. */
    response_charge(rpc, slices, count);
    int rc = rpc->wire->send(rpc, slices, count);
    if (rc != STI_OK) {
        for (size_t i = 0; i < count; i++) {
            sti_slice_release(&slices[i]);
        }
        return rc;
    }

    count_sent(rpc, len);
    return STI_OK;
}

bool rpc_pack(struct net_arena *arena, const ProtobufCMessage *message, struct sti_slice *out)
{
    size_t len = protobuf_c_message_get_packed_size(message);
    uint8_t *bytes = net_arena_alloc_raw(arena, len);
    if (bytes == NULL) {
        return false;
    }

    *out = sti_slice_borrow(bytes, protobuf_c_message_pack(message, bytes));
    return true;
}

void *rpc_list_add(struct rpc_list *list, size_t size)
{
    if (list->count == list->capacity) {
        /* An arena cannot resize. The old array stays in it until the arena is freed. */
        size_t capacity = list->capacity * 2 + 4;
        void **grown = (void **)net_arena_alloc(list->arena, capacity, sizeof *grown);
        if (grown == NULL) {
            list->no_memory = true;
            return NULL;
        }

        for (size_t i = 0; i < list->count; i++) {
            grown[i] = list->rows[i];
        }
        list->rows = grown;
        list->capacity = capacity;
    }

    void *entry = net_arena_alloc(list->arena, 1, size);
    if (entry == NULL) {
        list->no_memory = true;
        return NULL;
    }

    list->rows[list->count++] = entry;
    return entry;
}

char *rpc_list_text(struct rpc_list *list, const char *text)
{
    size_t len = strlen(text);
    char *copy = net_arena_strndup(list->arena, text, len);
    if (copy == NULL) {
        list->no_memory = true;
        return NULL;
    }

    /* Protobuf libraries refuse a whole message if one of its strings is not UTF-8. */
    rpc_text_sanitize((uint8_t *)copy, len);
    return copy;
}

/* ---- requests ---- */

static void *unpack(struct net_arena *arena, const struct rpc_payload *payload,
                    const ProtobufCMessageDescriptor *type, bool public, struct sti_err *err)
{
    const struct sti_slice *spans = rpc_payload_slices(payload);
    size_t count = payload->count;
    uint64_t len = sti_slices_len(spans, count);

    if (count == 0) {
        (void)sti_err_set(err, STI_E_INVALID_ARGUMENT, "the call carries no request message");
        return NULL;
    }

    unsigned max = public ? RPC_PUBLIC_BYTES_MAX : SMALL_REQUEST_BYTES_MAX;
    if (len > max) {
        (void)sti_err_set(err, STI_E_MESSAGE_TOO_LARGE, "%s: %llu bytes, at most %u",
                          type->short_name, (unsigned long long)len, max);
        return NULL;
    }

    /* A field takes as little as two bytes on the wire, and far more once it is decoded. */
    size_t fields_max = public ? RPC_PUBLIC_FIELDS_MAX : REQUEST_FIELDS_MAX;
    if (net_arena_check(arena, len + MIN(len / 2, fields_max) * FIELD_BYTES, err) != STI_OK) {
        return NULL;
    }

    /* protobuf-c needs the message in one piece. */
    const uint8_t *data = spans[0].data;
    if (count != 1) {
        uint8_t *copy = net_arena_alloc_raw(arena, (size_t)len);
        struct cursor cur = cursor_of_slices(spans, count);
        if (copy == NULL || !cursor_copy(&cur, copy, len)) {
            (void)sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request");
            return NULL;
        }
        data = copy;
    }

    /* protobuf-c has no limit on the fields that it allocates. */
    if (rpc_wire_check(type, data, (size_t)len, fields_max, err) != STI_OK) {
        return NULL;
    }

    ProtobufCAllocator allocator = rpc_arena_allocator(arena);
    void *message = protobuf_c_message_unpack(type, &allocator, (size_t)len, data);
    if (message == NULL) {
        (void)sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: it is malformed", type->short_name);
    }

    return message;
}

void *rpc_unpack_message(struct rpc_call *rpc, struct net_arena *arena,
                         const ProtobufCMessageDescriptor *type, struct sti_err *err)
{
    void *message = unpack(arena, &rpc->payload, type, rpc_is_public(rpc), err);

    rpc_payload_release(&rpc->payload); /* protobuf-c has copied everything */
    arena->message_bytes = 0;

    if (message == NULL) {
        rpc_metrics_refused(rpc->api, err->code);
    }
    return message;
}

void *rpc_unpack(struct rpc_call *rpc, const ProtobufCMessageDescriptor *type)
{
    struct sti_err err;

    sti_err_clear(&err);
    void *message = rpc_unpack_message(rpc, &rpc->arena, type, &err);
    if (message == NULL) {
        rpc_finish(rpc, err.code, &err);
    }
    return message;
}
