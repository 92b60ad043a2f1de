/* fetch.c -- Fetch: a long poll that ends with data, a timeout, a closed call, or a drain.
 *
 * A fetch that may wait is listed in its shard. It may be cancelled at the broker only after fetch
 * has returned and before `done` runs. rpc->mu ensures that: `done` takes it first, and
 * fetch_cancel is called under it. The lock is recursive, because the broker may run `done` inside
 * fetch_cancel.
 *
 * Large results are decoded on the executor, not on the thread that runs `done`.
 */
#include "fetch.h"

#include <string.h>

#include "codec/records_decode.h"
#include "codec/status_map.h"

enum {
    RESPONSE_BYTES_DEFAULT = 3 << 20, /* for a whole message; standard clients accept 4 MiB */
    RESPONSE_BYTES_MIN = 64 << 10,
    PARTITION_BYTES = 96,        /* encoded size of a partition, without its topic name */
    PARTITION_EXTRA_BYTES = 256, /* memory for the broker's state and for the result */
    DECODED_TIMES = 4            /* the most that small records grow by when they are decoded */
};

/* ---- the request ---- */

static int partition_fill(const Streamit__V1__FetchPartition *from, uint32_t max_bytes,
                          struct sti_fetch_row *part, struct sti_err *err)
{
    *part = (struct sti_fetch_row){.struct_size = sizeof *part,
                                   .partition = from->partition,
                                   .topic = from->topic,
                                   .offset = from->offset,
                                   .max_bytes = max_bytes,
                                   .leader_epoch = -1,
                                   .last_epoch = -1,
                                   .leader_hint = -1,
                                   .high_watermark = -1,
                                   .diverging_offset = -1};

    /* A stream would keep the name twice, and the copy in its response cannot be refused. */
    if (strlen(from->topic) > STI_TOPIC_NAME_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "FetchPartition.topic: %zu bytes, at most %u", strlen(from->topic),
                           STI_TOPIC_NAME_MAX);
    }

    if (from->max_bytes != 0 && from->max_bytes < max_bytes) {
        part->max_bytes = from->max_bytes;
    }

    /* 0 is a valid epoch, so only the presence of a field shows that the client knows one. */
    if (from->known_leader_epoch_case ==
        STREAMIT__V1__FETCH_PARTITION__KNOWN_LEADER_EPOCH_LEADER_EPOCH) {
        part->leader_epoch = from->leader_epoch;
    }
    if (from->known_last_epoch_case == STREAMIT__V1__FETCH_PARTITION__KNOWN_LAST_EPOCH_LAST_EPOCH) {
        part->last_epoch = from->last_epoch;
    }

    if (from->topic_id.len != 0 && from->topic_id.len != sizeof part->topic_id) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "FetchPartition.topic_id: %zu bytes, expected 16", from->topic_id.len);
    }
    if (from->topic_id.len != 0) {
        memcpy(part->topic_id, from->topic_id.data, sizeof part->topic_id);
    }

    return STI_OK;
}

/* How many bytes of batches or records the message may hold. */
static uint32_t bytes_max(const struct rpc_api *api, const Streamit__V1__FetchRequest *request,
                          uint32_t bytes_default)
{
    uint64_t bytes = request->max_bytes;

    /* The default limits the whole message, so it leaves room for the fields of each partition. */
    if (bytes == 0) {
        uint64_t overhead = 0;
        for (size_t i = 0; i < request->n_partitions; i++) {
            overhead += PARTITION_BYTES + strlen(request->partitions[i]->topic);
        }

        bytes = RESPONSE_BYTES_MIN;
        if (bytes_default > overhead + RESPONSE_BYTES_MIN) {
            bytes = bytes_default - overhead;
        }
    }

    uint64_t most = (uint64_t)api->conf->fetch_response_bytes_max;
    return (uint32_t)MIN(bytes, most);
}

static struct rpc_fetch *fetch_make(struct rpc_call *rpc, const Streamit__V1__FetchRequest *request,
                                    uint32_t max_bytes, struct sti_err *err)
{
    size_t count = request->n_partitions;

    /* A partition takes a few bytes in the request and hundreds here, so charge the client
     * first. */
    if (net_arena_reserve(&rpc->arena,
                          count * (sizeof(struct sti_fetch_row) + PARTITION_EXTRA_BYTES),
                          err) != STI_OK) {
        return NULL;
    }

    struct rpc_fetch *fetch = net_arena_alloc(&rpc->arena, 1, sizeof *fetch);
    struct sti_fetch_row *parts = net_arena_alloc(&rpc->arena, count, sizeof *parts);
    struct sti_fetch_row **pointers =
        (struct sti_fetch_row **)net_arena_alloc(&rpc->arena, count, sizeof(void *));
    if (fetch == NULL || parts == NULL || pointers == NULL) {
        (void)sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request of %zu partitions", count);
        return NULL;
    }

    for (size_t i = 0; i < count; i++) {
        if (partition_fill(request->partitions[i], max_bytes, &parts[i], err) != STI_OK) {
            return NULL;
        }
        pointers[i] = &parts[i];

        /* With an explicit negative epoch, the client asks for the current one. */
        if (request->partitions[i]->known_last_epoch_case != 0 && parts[i].last_epoch < 0) {
            fetch->epochs_wanted = true;
        }
    }

    fetch->rpc = rpc;
    fetch->partitions = parts;
    fetch->max_bytes = max_bytes;
    fetch->decode = request->decode != 0;

    /* Batches can stay in their files only if the transport sends from files and nothing here reads
     * them. */
    bool files = rpc->wire->files && !fetch->decode;
    fetch->call = (struct sti_fetch){.struct_size = sizeof fetch->call,
                                     .flags = files ? 0 : STI_FETCH_MEMORY,
                                     .request = &rpc->request,
                                     .rows = pointers,
                                     .row_count = (uint32_t)count,
                                     .max_bytes = max_bytes,
                                     .min_bytes = request->min_bytes == 0 ? 1 : request->min_bytes,
                                     .max_wait_ms = request->max_wait_ms,
                                     .isolation = STI_READ_UNCOMMITTED,
                                     .user = fetch};
    if (request->read_committed) {
        fetch->call.isolation = STI_READ_COMMITTED;
    }
    return fetch;
}

int rpc_fetch_check_count(const struct rpc_call *rpc, const Streamit__V1__FetchRequest *request,
                          struct sti_err *err)
{
    long long max = rpc->api->conf->partitions_per_call_max;
    if (request->n_partitions == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "FetchRequest.partitions: no partitions given");
    }
    if (request->n_partitions > (size_t)max) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "FetchRequest.partitions: %zu partitions, at most %lld in one call",
                           request->n_partitions, max);
    }
    return STI_OK;
}

struct rpc_fetch *rpc_fetch_new(struct rpc_call *rpc, uint32_t bytes_default,
                                void (*done)(struct sti_fetch *call))
{
    struct rpc_fetch *fetch = NULL;
    struct sti_err err;

    Streamit__V1__FetchRequest *request = rpc_unpack(rpc, &streamit__v1__fetch_request__descriptor);
    if (request == NULL) {
        return NULL;
    }

    sti_err_clear(&err);
    if (rpc_fetch_check_count(rpc, request, &err) == STI_OK) {
        fetch = fetch_make(rpc, request, bytes_max(rpc->api, request, bytes_default), &err);
    }

    if (fetch == NULL) {
        rpc_finish(rpc, err.code, &err);
        return NULL;
    }

    fetch->call.done = done;
    rpc->state = fetch;
    return fetch;
}

void rpc_fetch_limit(struct rpc_fetch *fetch)
{
    const struct rpc_call *rpc = fetch->rpc;
    uint64_t bytes = pool_grant(rpc->claim.unread.account, fetch->max_bytes);

    /* Decoded and nested responses are charged to the client's memory. Any other response may need
     * some for copies. */
    if (fetch->decode || rpc->nested || pool_is_tight(rpc->arena.account)) {
        bytes = pool_grant(rpc->arena.account, bytes);
    }
    fetch->call.max_bytes = (uint32_t)bytes;
}

/* ---- the results ---- */

static bool in_memory(const struct sti_fetch_row *part)
{
    for (uint32_t s = 0; s < part->slice_count; s++) {
        if (part->slices[s].data == NULL && part->slices[s].len != 0) {
            return false;
        }
    }
    return true;
}

/* True if a partition has a compressed batch, or if its bytes are not in memory. */
static bool is_compressed(const struct sti_fetch_row *part)
{
    return !in_memory(part) || rpc_batches_compressed(part->slices, part->slice_count);
}

bool rpc_fetch_needs_executor(const struct rpc_fetch *fetch)
{
    if (!fetch->decode) {
        return false;
    }

    const struct sti_fetch *call = &fetch->call;
    uint64_t bytes = 0;
    for (uint32_t r = 0; r < call->row_count; r++) {
        const struct sti_fetch_row *part = call->rows[r];
        bytes += sti_slices_len(part->slices, part->slice_count);
        if (bytes > RPC_INLINE_BYTES || is_compressed(part)) {
            return true;
        }
    }
    return false;
}

/* @return STI_OK; STI_E_THROTTLED if the client has no memory for `bytes` of copies now */
static int copy_small(struct rpc_fetch *fetch, uint64_t bytes, struct net_arena *arena,
                      struct sti_err *err)
{
    const struct sti_fetch *call = &fetch->call;
    int rc = net_arena_check(&fetch->rpc->arena, bytes, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (uint32_t r = 0; r < call->row_count; r++) {
        net_slices_copy_small(call->rows[r]->slices, call->rows[r]->slice_count, arena);
    }
    return STI_OK;
}

/* Charge `bytes` for a response that is built in memory. @return as rpc_client_charge */
static int charge_in_memory(struct rpc_call *rpc, uint64_t bytes, uint64_t max_bytes,
                            struct sti_err *err)
{
    const bool built_in_memory = true;
    return rpc_client_charge(rpc, bytes, max_bytes, built_in_memory, err);
}

int rpc_fetch_charge_files(struct rpc_fetch *fetch, struct net_arena *arena, struct sti_err *err)
{
    struct net_fetched size = net_unread_measure(fetch->rpc->claim.unread.account, &fetch->call);
    int rc = charge_in_memory(fetch->rpc, size.file_bytes, fetch->call.max_bytes, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (size.copy_bytes > 0) {
        return copy_small(fetch, size.copy_bytes, arena, err);
    }
    return STI_OK;
}

/* The most that `bytes` of batches need when they are decoded. Other responses may have been
 * charged since the fetch began, so this sets its limit again. */
static uint64_t decoded_max(struct rpc_fetch *fetch, uint64_t bytes)
{
    const struct sti_fetch *call = &fetch->call;

    rpc_fetch_limit(fetch);

    /* The size of a compressed batch does not bound the size of its records. */
    for (uint32_t r = 0; r < call->row_count; r++) {
        if (is_compressed(call->rows[r])) {
            return call->max_bytes;
        }
    }
    return MIN(bytes * DECODED_TIMES, call->max_bytes);
}

int rpc_fetch_charge(struct rpc_fetch *fetch, struct net_arena *arena, struct sti_err *err)
{
    struct net_fetched size = net_unread_measure(fetch->rpc->claim.unread.account, &fetch->call);
    uint64_t bytes = size.bytes + size.aborted_bytes;
    if (fetch->decode) {
        bytes = decoded_max(fetch, bytes);
    } else {
        bytes = MAX(bytes, size.file_bytes);
    }

    if (bytes > 0) {
        int rc = rpc_client_charge(fetch->rpc, bytes, fetch->call.max_bytes, fetch->decode, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* Decoding releases the batches, so only a response with batches keeps files open. */
    if (!fetch->decode && size.copy_bytes > 0) {
        return copy_small(fetch, size.copy_bytes, arena, err);
    }
    return STI_OK;
}

static void partition_release(struct sti_fetch_row *part)
{
    for (uint32_t s = 0; s < part->slice_count; s++) {
        sti_slice_release(&part->slices[s]);
    }
    part->slice_count = 0;
    sti_fetch_release_aborted(part);
}

/* Fail a partition whose slices the transport cannot send. */
static void partition_check(const struct rpc_fetch *fetch, struct sti_fetch_row *part)
{
    /* A slice without an owner cannot be referenced, so it is copied when it is sent. */
    uint64_t copied = 0;
    for (uint32_t s = 0; part->status == STI_OK && s < part->slice_count; s++) {
        const struct sti_slice *slice = &part->slices[s];
        if (slice->owner == NULL) {
            copied += slice->len;
        }
    }

    bool needs_memory = (fetch->call.flags & STI_FETCH_MEMORY) != 0;
    if (part->status == STI_OK && needs_memory && !in_memory(part)) {
        part->status = sti_err_set(&part->err, STI_E_INTERNAL,
                                   "topic %s, partition %d: bytes that are not in memory",
                                   part->topic, (int)part->partition);
    }
    sti_metric_add(fetch->rpc->api->copied_bytes, copied);
}

/* Charge the first record of a message, which has decompressed to more than max_bytes. One request
 * may exceed the client's limit, so the record must fit into what the pool then has free. */
static int admit_record(void *arg, uint64_t bytes, struct sti_err *err)
{
    struct rpc_call *rpc = arg;
    const struct rpc_conf *conf = rpc->api->conf;
    int64_t total = (int64_t)rpc->api->memory.clients.limits.total;

    int64_t max = MAX(total / 4, 2 * (int64_t)rpc_message_bytes_max(rpc->api->host, conf));
    if (total > 0 && bytes > (uint64_t)max) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "a record decompresses to %llu bytes, the limit is %lld: fetch without "
                           "decode, or raise memory_bytes_max",
                           (unsigned long long)bytes, (long long)max);
    }
    return charge_in_memory(rpc, bytes, 0, err);
}

/* Replace the batches of a partition with their records. This sets or clears message.large. */
static void partition_decode(struct rpc_fetch *fetch, struct sti_fetch_row *part,
                             struct rpc_fetch_out *out)
{
    struct rpc_fetch_message *message = &fetch->message;

    /* A batch is decompressed even if none of its records fit. To bound that work, the remaining
     * partitions stay empty, as if the message were full. */
    if (message->inflated >= STI_BATCH_INFLATED_MAX) {
        partition_release(part);
        return;
    }

    uint64_t used = MIN(message->bytes, fetch->call.max_bytes);
    uint64_t left = fetch->call.max_bytes - used;
    struct rpc_decoding d = {.slices = part->slices,
                             .slice_count = part->slice_count,
                             .offset = part->offset,
                             .bytes_max = MIN(part->max_bytes, left),
                             .allow_oversized = message->bytes == 0,
                             .small_only = !message->large,
                             .admit = admit_record,
                             .arg = fetch->rpc};
    d.aborted = sti_fetch_aborted(part, &d.aborted_count);

    int rc = rpc_batches_decode(&d, &part->err);
    message->large = rc == RPC_FOUND_LARGE;
    if (message->large) {
        /* Keep the batches: they are decoded again after rpc_post_large. */
        return;
    }

    /* These two come from admit_record, and say nothing about the partition. */
    bool refused = rc == STI_E_THROTTLED || rc == STI_E_CANCELLED;
    if (rc != STI_OK && !refused) {
        part->status = sti_err_wrap(&part->err, rc, "topic %s, partition %d", part->topic,
                                    (int)part->partition);
    }

    message->inflated += d.inflated;
    sti_metric_add(fetch->rpc->api->copied_bytes, d.copied);
    partition_release(part);

    /* The records can exceed what was charged in advance. The first one can exceed max_bytes. */
    if (!refused && d.records.len > 0) {
        rc = charge_in_memory(fetch->rpc, used + d.records.len, 0, &part->err);
        refused = rc != STI_OK;
    }
    if (refused) {
        sti_slice_release(&d.records);
        part->status = fetch->streamed ? STI_OK : rc; /* a stream tries again by itself */
        fetch->pause_ms = MAX(fetch->pause_ms, RPC_RETRY_AFTER_MS);
        return;
    }

    out->records = d.records;
    out->result.next_offset = d.next_offset;
    out->last_epoch = d.last_epoch;
}

/* Set the offset of the next fetch without parsing the batches, which may not be in memory. */
static void partition_end(const struct rpc_fetch *fetch, struct sti_fetch_row *part,
                          struct rpc_fetch_out *out)
{
    if (part->slice_count == 0) {
        return;
    }

    out->result.next_offset = part->next_offset;
    out->last_epoch = part->next_last_epoch;

    /* A stream would send the same batches again and again. */
    if ((fetch->streamed || fetch->rpc->nested) && part->next_offset <= part->offset) {
        part->status = sti_err_set(&part->err, STI_E_DATA_LOSS,
                                   "topic %s, partition %d: corrupted batches at offset %lld",
                                   part->topic, (int)part->partition, (long long)part->offset);
        out->result.next_offset = part->offset;
    }
}

static int error_fill(struct rpc_call *rpc, struct net_arena *arena, struct sti_fetch_row *part,
                      Streamit__V1__FetchResult *result, struct sti_err *err)
{
    partition_release(part);

    /* A client that is out of range needs the bounds of the log to choose a new offset. */
    if (part->status != STI_E_OFFSET_OUT_OF_RANGE) {
        result->high_watermark = -1;
    }

    rpc_refused(rpc, part->status);
    result->error = rpc_error_new(arena, part->status, &part->err);
    if (result->error == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }

    rpc_error_retry(result->error, part->retry_after_ms);
    if (part->status == STI_E_NOT_LEADER) {
        char *hint = rpc_leader_hint(rpc, arena, part->leader_hint);
        if (hint != NULL) {
            result->error->leader_hint = hint;
        }
    }

    return STI_OK;
}

int rpc_fetch_out(struct rpc_fetch *fetch, struct net_arena *arena, struct sti_err *err)
{
    struct rpc_call *rpc = fetch->rpc;
    struct rpc_fetch_message *message = &fetch->message;
    struct sti_fetch_row *part = fetch->call.rows[message->count];
    struct rpc_fetch_out *out = &message->outs[message->count];
    Streamit__V1__FetchResult *result = &out->result;

    *out = (struct rpc_fetch_out){.data = part,
                                  .decoded = fetch->decode,
                                  .records = sti_slice_borrow(NULL, 0),
                                  .last_epoch = -1};

    streamit__v1__fetch_result__init(result);
    result->topic = (char *)part->topic;
    result->partition = part->partition;
    result->high_watermark = part->high_watermark;
    result->last_stable = part->last_stable;
    result->log_start = part->log_start;
    result->leader_epoch = part->current_leader_epoch;
    result->next_offset = part->offset;

    partition_check(fetch, part);
    if (part->status == STI_OK && part->diverging_offset >= 0) {
        /* The client has read records that this leader lacks. It continues where the logs
         * diverge. */
        result->next_offset = part->diverging_offset;
        result->known_diverging_epoch_case =
            STREAMIT__V1__FETCH_RESULT__KNOWN_DIVERGING_EPOCH_DIVERGING_EPOCH;
        result->diverging_epoch = part->diverging_epoch;
    } else if (part->status == STI_OK && fetch->decode && part->slice_count > 0) {
        partition_decode(fetch, part, out);
    } else if (part->status == STI_OK) {
        partition_end(fetch, part, out);
    }

    /* `count` stays, so that the next call continues with this partition. */
    if (message->large) {
        return RPC_FOUND_LARGE;
    }

    message->count++;
    message->bytes += out->records.len;

    if (part->status != STI_OK) {
        return error_fill(rpc, arena, part, result, err);
    }
    return STI_OK;
}

void rpc_fetch_out_free(struct rpc_fetch_out *outs, size_t count)
{
    for (size_t i = 0; i < count; i++) {
        sti_slice_release(&outs[i].records);
    }
}

/* ---- waiting in the fair queue ---- */

/* @locks rpc->mu held */
static void drop_if_closed(struct rpc_fetch *fetch)
{
    /* A closed call is no longer charged, so it must not keep batches while it waits. */
    if (fetch->queued && fetch->rpc->closed) {
        rpc_fetch_out_free(fetch->message.outs, fetch->message.count);
        sti_fetch_release(&fetch->call);
        net_arena_fini(&fetch->message.arena);
        fetch->message = (struct rpc_fetch_message){.outs = NULL};
    }
}

void rpc_fetch_post(struct rpc_fetch *fetch)
{
    struct rpc_call *rpc = fetch->rpc;

    /* Read this first, because drop_if_closed clears the message. */
    bool large = fetch->message.large;

    pthread_mutex_lock(&rpc->mu);
    fetch->queued = true;
    drop_if_closed(fetch);
    pthread_mutex_unlock(&rpc->mu);

    if (large) {
        rpc_post_large(rpc, &fetch->task);
    } else {
        rpc_post(rpc, &fetch->task);
    }
}

bool rpc_fetch_resume(struct rpc_fetch *fetch)
{
    struct rpc_call *rpc = fetch->rpc;

    pthread_mutex_lock(&rpc->mu);
    fetch->queued = false;
    bool open = !rpc->closed;
    pthread_mutex_unlock(&rpc->mu);
    return open;
}

/* ---- Fetch ---- */

void rpc_fetch_cancel(struct rpc_call *rpc)
{
    struct rpc_fetch *fetch = rpc->state;
    if (fetch == NULL) { /* no request was accepted */
        return;
    }

    drop_if_closed(fetch);
    if (rpc->with_broker && !fetch->has_response) {
        rpc_broker(rpc->api)->fetch_cancel(rpc->api->broker.self, &fetch->call);
    }
}

void rpc_fetch_drain(struct rpc_call *rpc)
{
    pthread_mutex_lock(&rpc->mu);
    rpc_fetch_cancel(rpc);
    pthread_mutex_unlock(&rpc->mu);
}

/* Encode and send the response. @return STI_OK, RPC_FOUND_LARGE, or the error with which the caller
 * finishes the call */
static int respond(struct rpc_call *rpc, struct rpc_fetch *fetch, struct sti_err *err)
{
    struct sti_fetch *call = &fetch->call;
    struct rpc_fetch_message *message = &fetch->message;

    /* After RPC_FOUND_LARGE the message has already begun, and is charged. */
    if (message->outs == NULL) {
        message->outs = net_arena_alloc(&rpc->arena, call->row_count, sizeof *message->outs);
        if (message->outs == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
        }

        int rc = rpc_fetch_charge(fetch, &rpc->arena, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    while (message->count < call->row_count) {
        /* Report a drain as UNAVAILABLE, so that the client retries. */
        bool cancelled = call->rows[message->count]->status == STI_E_CANCELLED;
        if (cancelled && atomic_load(&rpc->api->draining)) {
            return rpc_shutting_down(rpc->api, err);
        }

        int rc = rpc_fetch_out(fetch, &rpc->arena, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    size_t slice_count = 0;
    struct sti_slice *slices =
        rpc_fetch_encode(&rpc->arena, message->outs, message->count, &slice_count);
    if (slices == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a response");
    }

    /* The charge for decoded records was an estimate. Now their size is known. */
    if (fetch->decode) {
        rpc_client_reduce_charge(rpc, net_slices_weight(slices, slice_count));
    }
    rpc_respond_slices(rpc, slices, slice_count);
    return STI_OK;
}

/* Finish the call after the broker has completed the fetch. */
static void finish(struct rpc_fetch *fetch)
{
    struct rpc_call *rpc = fetch->rpc;
    struct sti_err err;

    sti_err_clear(&err);
    if (!rpc_fetch_resume(fetch)) { /* the client is gone */
        rpc_metrics_count(rpc, STI_E_CANCELLED, 0);
    } else {
        /* The credentials may have expired while the fetch waited. */
        int rc = rpc_context_recheck(rpc, &err);
        if (rc == STI_OK) {
            rc = respond(rpc, fetch, &err);
        }

        if (rc == RPC_FOUND_LARGE) {
            rpc_fetch_post(fetch); /* on_task again */
            return;
        }

        if (rc != STI_OK) {
            rpc_finish(rpc, rc, &err);
        }
    }

    rpc_fetch_out_free(fetch->message.outs, fetch->message.count);
    sti_fetch_release(&fetch->call);
    rpc_unref(rpc);
}

static void on_task(struct sti_task *task)
{
    finish((struct rpc_fetch *)(void *)task);
}

static void on_fetched(struct sti_fetch *call)
{
    struct rpc_fetch *fetch = call->user;
    struct rpc_call *rpc = fetch->rpc;

    /* From here on, no other thread cancels the fetch at the broker. */
    pthread_mutex_lock(&rpc->mu);
    fetch->has_response = true;
    pthread_mutex_unlock(&rpc->mu);

    rpc_delayed_remove(rpc);

    if (!rpc_fetch_needs_executor(fetch)) {
        finish(fetch);
        return;
    }

    /* The batches keep their files open while they wait for the executor. */
    struct sti_err err;
    if (rpc_fetch_charge_files(fetch, &rpc->arena, &err) != STI_OK) {
        sti_fetch_release(call);
        rpc_finish(rpc, err.code, &err);
        rpc_unref(rpc);
        return;
    }

    fetch->task.run = on_task;
    rpc_fetch_post(fetch);
}

/* Give the call to the broker. Takes over one reference. */
static void fetch_begin(struct rpc_call *rpc, struct rpc_fetch *fetch)
{
    struct rpc_api *api = rpc->api;
    struct sti_err err;

    sti_err_clear(&err);
    int rc = STI_OK;

    /* A fetch that may wait is listed, so that a drain can end it. */
    if (fetch->call.max_wait_ms > 0) {
        rpc_delayed_add(rpc);
        rc = rpc_client_wait(rpc, &err);
    }

    rpc_ref(rpc); /* for the broker */
    if (rc == STI_OK) {
        rpc_fetch_limit(fetch);
        rc = rpc_broker(api)->fetch(api->broker.self, &fetch->call, &err);
    }

    if (rc != STI_OK) {
        rpc_delayed_remove(rpc);
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    } else {
        /* A close or a drain before this point could not cancel the fetch, so check for both. */
        pthread_mutex_lock(&rpc->mu);
        rpc->with_broker = true;
        if (rpc->closed || atomic_load(&api->draining)) {
            rpc_fetch_cancel(rpc);
        }
        pthread_mutex_unlock(&rpc->mu);
    }

    rpc_unref(rpc);
}

void rpc_fetch_handle(struct rpc_call *rpc)
{
    struct rpc_fetch *fetch = rpc_fetch_new(rpc, RESPONSE_BYTES_DEFAULT, on_fetched);
    if (fetch == NULL) {
        rpc_unref(rpc);
        return;
    }
    fetch_begin(rpc, fetch);
}
