/* consume.c -- Consume: sends the records of a member's partitions, and takes the confirmations.
 *
 * A *delivery* is the result of one fetch for one partition. It is kept until the client confirms
 * it. One without a message only moves the offset, for example past an aborted transaction.
 *
 * Flow control. A fetch asks for what the client has lately processed in half a second, and no
 * fetch begins while twice that is unconfirmed. So a slow client can hand a partition over quickly,
 * and repeats little after a crash.
 */
#include "consume.h"

#include <stdlib.h>

#include "codec/status_map.h"
#include "handlers/fetch.h"
#include "lib/base/xalloc.h"

enum {
    POLL_INTERVAL_MS_DEFAULT = 300000,
    COMMIT_PAUSE_MS = 200,
    FETCH_BYTES_MIN = 1 << 10,
    FETCH_GROWTH_MAX = 4, /* for each confirmation */
    FETCH_WORTH_US = 500000,
    FETCH_RECORDS_MAX = 2000, /* about; a client that becomes slow must finish a response in time */
    RECORD_BYTES_MIN = 32,    /* the offsets of a compacted log overstate the number of records */
    DELIVERY_BYTES = 512,     /* what a delivery counts as, besides its records */
    MISSING_TOPIC_US = 1000000
};

struct delivery {
    struct list_node node;
    struct rpc_owned *owned;
    struct member_mark end;
    struct rpc_message *fields; /* of the response, without its id; NULL: none, or it was sent */
    uint64_t id;                /* it is processed when this response is */
    uint64_t bytes;
};

static uint32_t bytes_max(const struct rpc_consume *consume)
{
    return consume->request->max_bytes == 0 ? RPC_STREAM_BYTES : consume->request->max_bytes;
}

static void delivery_free(struct rpc_consume *consume, struct delivery *delivery)
{
    list_remove(&delivery->node);
    delivery->owned->deliveries--;
    consume->unconfirmed_bytes -= delivery->bytes;
    pool_give(consume->job.rpc->arena.account, sizeof *delivery);
    rpc_message_unref(delivery->fields);
    free(delivery);
}

/* ---- results of fetches ---- */

/* Queue a delivery that ends at the partition's position.
 * @param gap  NULL, or why records were skipped: they were deleted or lost */
static void deliver(struct rpc_consume *consume, struct rpc_owned *owned,
                    const struct rpc_reading *reading, const struct sti_err *gap)
{
    const Streamit__V1__FetchPartition *partition = &owned->position.request;
    Streamit__V1__ConsumeResponse response = STREAMIT__V1__CONSUME_RESPONSE__INIT;
    struct pool_account *account = consume->job.rpc->arena.account;
    struct rpc_builder builder = {.slices = NULL};
    struct rpc_message *fields = NULL;
    bool has_message = gap != NULL || reading->records.left > 0;

    if (has_message) {
        response.topic = owned->topic;
        response.partition = partition->partition;
        response.high_watermark = reading->fields->high_watermark;
        if (gap != NULL) {
            response.gap = rpc_error_new(&builder.arena, gap->code, gap);
            builder.failed = response.gap == NULL;
        }

        /* ConsumeResponse has its records in the same field as FetchResult, so they are passed on
         * as they are. */
        rpc_put_fields(&builder, &response.base);
        rpc_put_raw(&builder, reading->records);
        fields = rpc_builder_finish(&builder, account);
    }

    if (has_message && fields == NULL) {
        struct sti_err err;
        (void)sti_err_set(&err, STI_E_NO_MEMORY, "no memory for a response");
        member_end(&consume->member, &err);
        return;
    }

    struct delivery *delivery = xmalloc(sizeof *delivery);
    *delivery = (struct delivery){.owned = owned,
                                  .end = {partition->offset, partition->last_epoch},
                                  .fields = fields,
                                  .bytes = DELIVERY_BYTES + reading->records.left};

    /* The position has advanced already, so this charge must not be refused. */
    pool_force(account, sizeof *delivery);
    owned->deliveries++;
    consume->unconfirmed_bytes += delivery->bytes;
    list_push_back(&consume->unsent, &delivery->node);
}

static void on_result(struct rpc_reader *reader, struct rpc_position *position,
                      const struct rpc_reading *reading)
{
    struct rpc_consume *consume = STI_CONTAINER_OF(reader, struct rpc_consume, reader);
    struct rpc_owned *owned = (struct rpc_owned *)(void *)position;
    const Streamit__V1__FetchResult *result = reading->fields;
    const struct sti_err *err = &reading->partition->err;
    struct sti_err gap;

    if (err->code == STI_OK && result->known_diverging_epoch_case != 0) {
        /* The leader's log was truncated below the position, which has already moved back. */
        (void)sti_err_set(&gap, STI_E_DATA_LOSS,
                          "%.150s-%d: the records from offset %lld on were lost, and are replaced",
                          owned->topic, (int)result->partition, (long long)result->next_offset);
        deliver(consume, owned, reading, &gap);
    } else if (err->code == STI_OK && reading->advanced) {
        if (reading->records.left > 0) {
            uint64_t records = (uint64_t)MAX(result->next_offset - reading->partition->offset, 1);
            consume->record_bytes = reading->records.left / records;
        }
        deliver(consume, owned, reading, NULL);
    } else if (err->code == STI_E_OFFSET_OUT_OF_RANGE && result != NULL) {
        /* Go on at the nearest end of the log, and tell the client of the gap. */
        bool was_deleted = position->request.offset < result->log_start;
        int64_t nearest = was_deleted ? result->log_start : result->high_watermark;
        if (nearest >= 0) {
            rpc_owned_seek(owned, (struct member_mark){nearest, -1});
            deliver(consume, owned, reading, err);
        }
    } else if (err->code == STI_E_UNKNOWN_TOPIC || err->code == STI_E_UNKNOWN_PARTITION) {
        /* The topic is new or was deleted. In that case the coordinator revokes the partition. */
        position->not_before_us = rpc_job_now_us(&consume->job) + MISSING_TOPIC_US;
    } else if (err->code != STI_OK && (err->traits & STI_TRAIT_RETRIABLE) == 0) {
        member_end(&consume->member, err);
    }
}

/* ---- the client ---- */

/* Adapt the size of fetches to a client that has processed `bytes` in `took_us`. */
static void adapt(struct rpc_consume *consume, uint64_t bytes, uint64_t took_us)
{
    uint32_t *limit = &consume->reader.request.max_bytes;

    /* One quick confirmation says little, so the size grows in steps. It shrinks at once. */
    uint64_t wanted = bytes * FETCH_WORTH_US / (took_us + 1);
    wanted = MIN(wanted, (uint64_t)*limit * FETCH_GROWTH_MAX);

    uint64_t record_bytes = MAX(consume->record_bytes, (uint64_t)RECORD_BYTES_MIN);
    wanted = MIN(wanted, record_bytes * FETCH_RECORDS_MAX);

    *limit = (uint32_t)MIN(MAX(wanted, (uint64_t)FETCH_BYTES_MIN), bytes_max(consume));
}

/* Finish the deliveries up to the response `processed`. @return their bytes */
static uint64_t confirm(struct rpc_consume *consume, uint64_t processed)
{
    uint64_t bytes = 0;
    LIST_FOR_EACH_SAFE (delivery, &consume->sent, struct delivery, node) {
        if (delivery->id > processed) {
            break;
        }

        bytes += delivery->bytes;
        member_confirm(&consume->member, &delivery->owned->in_group, delivery->end);
        delivery_free(consume, delivery);
    }
    return bytes;
}

static int on_confirmation(struct rpc_consume *consume, struct sti_err *err)
{
    struct rpc_call *rpc = consume->job.rpc;

    /* A confirmation frees memory, so a client at its limit must be able to send one. Its size is
     * bounded instead. */
    struct net_arena arena = {.account = rpc->arena.account, .unchecked = true};
    if (rpc_payload_len(&rpc->payload) > RPC_PUBLIC_BYTES_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ConsumeRequest: after the first message, send only `processed`");
    }

    const Streamit__V1__ConsumeRequest *request =
        rpc_unpack_message(rpc, &arena, &streamit__v1__consume_request__descriptor, err);
    int rc = STI_OK;

    if (request == NULL) {
        rc = err->code;
    } else if (request->processed > consume->last_id) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                         "ConsumeRequest.processed: %llu, but the last response was %llu",
                         (unsigned long long)request->processed,
                         (unsigned long long)consume->last_id);
    } else {
        uint64_t bytes = confirm(consume, request->processed);
        uint64_t now_us = rpc_job_now_us(&consume->job);
        if (bytes > 0) {
            adapt(consume, bytes, now_us - consume->waiting_since_us);
            consume->waiting_since_us = now_us;
        }
    }

    net_arena_fini(&arena);
    return rc;
}

static int on_subscription(struct rpc_consume *consume, struct sti_err *err)
{
    struct rpc_call *rpc = consume->job.rpc;
    Streamit__V1__ConsumeRequest *request =
        rpc_unpack_message(rpc, &rpc->arena, &streamit__v1__consume_request__descriptor, err);
    if (request == NULL) {
        return err->code;
    }
    if (request->group[0] == '\0' || request->n_topics == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ConsumeRequest: the first message needs `group` and `topics`");
    }

    if (request->max_poll_interval_ms == 0) {
        request->max_poll_interval_ms = POLL_INTERVAL_MS_DEFAULT;
    }

    consume->request = request;
    consume->member.session_ms = request->session_timeout_ms;
    consume->member.keeps_partitions = request->instance_id[0] != '\0';

    /* Fetches begin small, because the speed of the client is not known yet. */
    Streamit__V1__FetchRequest *fetch = &consume->reader.request;
    streamit__v1__fetch_request__init(fetch);
    fetch->max_wait_ms = RPC_STREAM_WAIT_MS;
    fetch->max_bytes = MIN(bytes_max(consume), (uint32_t)FETCH_BYTES_MIN);
    fetch->read_committed = request->read_committed;
    fetch->decode = true;

    /* The stream counts as a waiting fetch for as long as it lasts. */
    return rpc_client_wait(rpc, err);
}

static void receive(struct rpc_consume *consume)
{
    if (!rpc_job_receive(&consume->job)) {
        return;
    }

    if (consume->job.rpc->payload.count == 0) {
        member_end(&consume->member, NULL); /* the client has finished sending */
        return;
    }

    struct sti_err err;
    int rc;
    if (consume->request == NULL) {
        rc = on_subscription(consume, &err);
    } else {
        rc = on_confirmation(consume, &err);
    }
    if (rc != STI_OK) {
        member_end(&consume->member, &err);
        return;
    }

    rpc_job_read(&consume->job);
}

/* Send the next delivery, unless one is being sent. */
static void send_next(struct rpc_consume *consume)
{
    enum { ID = 1 }; /* the number of that field */
    struct sti_err err;

    LIST_FOR_EACH_SAFE (delivery, &consume->unsent, struct delivery, node) {
        bool first = list_is_empty(&consume->sent);
        if (delivery->fields != NULL && rpc_job_is_writing(&consume->job)) {
            return;
        }

        list_remove(&delivery->node);
        list_push_back(&consume->sent, &delivery->node);

        /* The client never sees a delivery without a message. It is confirmed together with the
         * response before it, or at once if that one already is. */
        if (delivery->fields == NULL) {
            delivery->id = consume->last_id;
            (void)confirm(consume, first ? consume->last_id : 0);
            continue;
        }

        delivery->id = ++consume->last_id;
        struct rpc_builder builder = {.slices = NULL};
        rpc_put_varint(&builder, ID, delivery->id);
        rpc_put_raw(&builder, rpc_message_cursor(delivery->fields));
        int rc = rpc_job_send(&consume->job, &builder, &err);
        rpc_message_unref(delivery->fields);
        delivery->fields = NULL;

        /* The time in which the client had nothing to process does not count against it. */
        if (first) {
            consume->waiting_since_us = rpc_job_now_us(&consume->job);
        }

        if (rc != STI_OK) {
            member_end(&consume->member, &err);
            return;
        }
    }
}

/* End the stream of a client that is stuck. This node polls for it, so its session would never
 * expire. */
static void check_progress(struct rpc_consume *consume)
{
    uint32_t interval_ms = consume->request->max_poll_interval_ms;
    uint64_t due_us = consume->waiting_since_us + interval_ms * UINT64_C(1000);
    struct sti_err err;

    if (list_is_empty(&consume->sent)) {
        return;
    }

    if (rpc_job_now_us(&consume->job) < due_us) {
        rpc_job_wake_at(&consume->job, due_us);
        return;
    }

    (void)sti_err_set(
        &err, STI_E_TIMED_OUT,
        "the client has confirmed nothing for max_poll_interval_ms = %u, and has lost "
        "its partitions",
        interval_ms);
    member_end(&consume->member, &err);
}

/* ---- steps ---- */

/* Drop the unsent deliveries of the partitions that are no longer read. */
static void drop_unsent(struct rpc_consume *consume)
{
    LIST_FOR_EACH_SAFE (delivery, &consume->unsent, struct delivery, node) {
        if (!delivery->owned->position.wanted) {
            delivery_free(consume, delivery);
        }
    }
}

static void serve(struct rpc_consume *consume)
{
    while (rpc_reader_collect(&consume->reader)) {
    }

    if (consume->member.is_revoking) {
        drop_unsent(consume);
    }

    if (!consume->member.is_ending) {
        send_next(consume);
        member_step(&consume->member);
        check_progress(consume);
    }

    /* Fetch ahead while the client works, but not without a bound. */
    uint64_t window_bytes = 2 * (uint64_t)consume->reader.request.max_bytes + DELIVERY_BYTES;
    if (!consume->member.is_ending && consume->unconfirmed_bytes < window_bytes) {
        rpc_reader_fetch(&consume->reader);
    }
}

static void wind_up(struct rpc_consume *consume)
{
    bool stopped = rpc_reader_stop(&consume->reader);
    drop_unsent(consume);

    /* The member leaves while the fetches end. Each of them wakes the job for another step. */
    bool has_left = consume->request == NULL || member_leave(&consume->member);
    if (!has_left || !stopped || rpc_job_is_writing(&consume->job)) {
        return;
    }

    /* These were never confirmed, so the next member reads them again. */
    LIST_FOR_EACH_SAFE (delivery, &consume->sent, struct delivery, node) {
        delivery_free(consume, delivery);
    }

    member_fini(&consume->member);
    rpc_job_end(&consume->job, consume->member.end.code, &consume->member.end);
}

static void step(struct rpc_job *job)
{
    struct rpc_consume *consume = (struct rpc_consume *)(void *)job;
    struct sti_err err;

    /* Each stage can begin to end the stream. Receiving comes first, so that a confirmation that
     * has arrived is still committed. */
    if (!consume->member.is_ending) {
        receive(consume);
    }
    if (!consume->member.is_ending && rpc_job_check(job, &err) != STI_OK) {
        member_end(&consume->member, &err);
    }
    if (!consume->member.is_ending && consume->request != NULL) {
        serve(consume);
    }
    if (consume->member.is_ending) {
        wind_up(consume);
    }
}

void rpc_consume_handle(struct rpc_call *rpc)
{
    struct rpc_consume *consume = rpc_job_new(rpc, sizeof *consume, step);
    if (consume != NULL) {
        consume->reader = (struct rpc_reader){.job = &consume->job, .on_result = on_result};
        consume->member =
            (struct member){.ops = &rpc_member_ops, .commit_pause_ms = COMMIT_PAUSE_MS};
        rpc->wire->open(rpc);
        rpc_job_begin(&consume->job, /*here=*/true);
    }
}
