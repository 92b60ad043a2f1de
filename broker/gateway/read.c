/* read.c -- reads the records after a position, and delivers them.
 *
 *     reserve memory -> read at the leader -> for each batch: check, decompress, deliver
 *
 * A position moves with each delivered record. So a read can be dropped at any time, and that is
 * what happens after an error, without memory, and when a client stays paused. A poll decompresses
 * only small batches; larger ones take their turn in the broker's fair queues.
 *
 * While a read is busy, another thread owns all of it except `node` and `position`.
 */
#include "broker/gateway/internal.h"
#include "lib/base/cursor.h"
#include "lib/base/xalloc.h"

enum {
    READS_MAX = 4, /* of one client, so that a slow leader does not stop its other partitions */
    SHARED_ROUNDS_MAX = 8, /* of one poll: how often it starts and delivers shared reads */
    TURN_BYTES = 256 << 10 /* what one poll decompresses and delivers of a read */
};

struct gateway_read {
    struct list_node node;
    struct sti_gateway_client *client;
    struct gateway_position *position; /* NULL: it is abandoned */
    _Atomic bool is_busy;
    uint64_t charged;     /* bytes */
    int64_t offset;       /* that of the position, when the read began */
    int64_t expected_end; /* that of the tail, when the read began */
    struct forward forward;
    struct cursor batches;                        /* those after the current one */
    struct sti_slice batch[STI_FETCH_SLICES_MAX]; /* the current one */
    size_t slice_count;                           /* 0: there is none */
    struct sti_batch_iter records;                /* of the current one */
    struct fair_task fair_task;
    struct fair_queue *fair_queue;
};

static bool has_flag(const struct gateway_position *position, uint32_t flag)
{
    return position != NULL && (position->subscription->flags & flag) != 0;
}

/* Charge the memory that the read holds now. If it does not fit, free it and fail the read. */
static void read_charge(struct gateway_read *read)
{
    struct pool_account *account = read->client->read_account;
    const struct sti_fetch_row *row = &read->forward.read;
    struct forward_result *result = &read->forward.result;
    uint64_t bytes = sizeof *read + sti_slices_len(row->slices, row->slice_count) +
                     row->aborted.len + read->records.inflated_capacity +
                     read->records.joined_capacity;

    if (result->status == STI_OK && bytes > read->charged) {
        enum pool_verdict verdict = pool_check(account, bytes - read->charged, read->charged);
        if (verdict != POOL_OK) {
            result->status = pool_refusal(account, verdict, STI_E_THROTTLED, &result->err);
        }
    }
    if (result->status != STI_OK) {
        sti_batch_iter_fini(&read->records);
        forward_release(&read->forward);
        bytes = sizeof *read;
    }

    if (bytes != read->charged) {
        pool_force(account, bytes);
        pool_give(account, read->charged);
        read->charged = bytes;
    }
}

static void read_lend(struct gateway_read *read)
{
    atomic_store(&read->is_busy, true);
    gateway_work_begin(read->client);
}

/* Give a busy read back to its client, which may free it at once. */
static void read_return(struct gateway_read *read)
{
    struct sti_gateway_client *client = read->client;
    atomic_store(&read->is_busy, false);
    gateway_work_end(client);
}

void gateway_read_abandon(struct gateway_position *position)
{
    if (position->read != NULL) {
        position->read->position = NULL;
        position->read = NULL;
    }
}

static void read_free(struct gateway_read *read)
{
    if (read->position != NULL) {
        read->position->read = NULL;
    }
    list_remove(&read->node);
    read->client->read_count--;

    sti_batch_iter_fini(&read->records);
    forward_release(&read->forward);
    pool_give(read->client->read_account, read->charged);
    free(read);
}

/* ---- batches -------------------------------------------------------------------------------- */

/* Prepare the records of the current batch. A failure becomes the result of the read.
 * @return false if they need more than `inflated_max` bytes, and a higher limit exists */
static bool batch_unpack(struct gateway_read *read, size_t inflated_max)
{
    struct forward_result *result = &read->forward.result;

    int rc = sti_batch_iter_init_slices(&read->records, read->batch, read->slice_count,
                                        inflated_max, &result->err);
    if (rc == STI_E_MESSAGE_TOO_LARGE && inflated_max < STI_BATCH_INFLATED_MAX) {
        sti_batch_iter_fini(&read->records);
        return false;
    }

    result->status = rc;
    read_charge(read);
    return true;
}

static void unpack_run(struct sti_task *task)
{
    struct gateway_read *read = STI_CONTAINER_OF(task, struct gateway_read, fair_task.task);
    struct broker *broker = read->forward.broker;
    struct fair_queue *large = &broker->fair_queues.large;
    struct quota_timer timer;

    quota_timer_start(&timer, &broker->limits->quota, &read->forward.request);
    bool is_done = batch_unpack(read, read->fair_queue == large ? STI_BATCH_INFLATED_MAX
                                                                : STI_BATCH_SMALL_MAX);
    quota_timer_stop(&timer);
    fair_queue_leave(read->fair_queue, read->fair_task.client_key);

    if (is_done) {
        read_return(read);
    } else {
        read->fair_queue = large;
        fair_queue_enter(large, &read->fair_task);
    }
}

static void batch_end(struct gateway_read *read, const struct sti_batch_header *header)
{
    read->position->offset = MAX(read->position->offset, sti_batch_last_offset(header) + 1);
    read->position->last_epoch = header->leader_epoch;
    read->slice_count = 0;
}

/* Take the next batch, and verify its checksum, which a subscriber cannot do. */
static int batch_take(struct gateway_read *read, struct sti_batch_header *header,
                      struct sti_err *err)
{
    struct cursor prefix = read->batches;
    (void)cursor_get64(&prefix);
    uint64_t len = (uint64_t)cursor_get32(&prefix) + STI_BATCH_PREFIX_LEN;

    read->slice_count =
        cursor_get_slices(&read->batches, len, false, read->batch, STI_FETCH_SLICES_MAX);
    return sti_batch_check(read->batch, read->slice_count, STI_CHECK_CRC, len, header, err);
}

/* Begin or skip the next batch. @return false if that has made the read busy */
static bool batch_begin(struct gateway_read *read)
{
    struct forward *forward = &read->forward;
    struct sti_batch_header header;

    forward->result.status = batch_take(read, &header, &forward->result.err);
    if (forward->result.status != STI_OK) {
        return true;
    }

    size_t aborted_count;
    const struct sti_aborted *aborted = sti_fetch_aborted(&forward->read, &aborted_count);
    if (!sti_batch_is_visible(&header, aborted, aborted_count) ||
        (gateway_is_searching(read->position) &&
         gateway_last_count_batch(read->position, &header))) {
        batch_end(read, &header);
        return true;
    }
    if (batch_unpack(read, TURN_BYTES)) {
        return true;
    }

    read->fair_queue = &forward->broker->fair_queues.cpu;
    read->fair_task.task.run = unpack_run;
    read->fair_task.client_key = client_key_of(&forward->request);
    read_lend(read);
    fair_queue_enter(read->fair_queue, &read->fair_task);
    return false;
}

/* Deliver the next record of the current batch, or end that. @return the work done, in bytes */
static uint64_t record_deliver(struct gateway_read *read)
{
    struct sti_gateway_client *client = read->client;
    struct gateway_position *position = read->position;
    const struct gateway_subscription *subscription = position->subscription;
    struct sti_record record;

    int rc = sti_batch_iter_next(&read->records, &record, &read->forward.result.err);
    if (rc == STI_E_END) {
        batch_end(read, &read->records.header);
        return 0;
    }
    if (rc != STI_OK) {
        read->forward.result.status = rc;
        return 0;
    }

    uint64_t len = (uint64_t)record.key_len + record.value_len + record.headers_len;
    if (record.offset >= position->offset && gateway_is_searching(position)) {
        gateway_last_count_record(position, record.offset);
    } else if (record.offset >= position->offset && position->assignment != NULL) {
        sti_usage_add(client->usage, STI_USAGE_BYTES_OUT, len);
        gateway_group_offer(position, &record, read->records.header.leader_epoch);
    } else if (record.offset >= position->offset) {
        position->offset = record.offset + 1;
        position->last_epoch = read->records.header.leader_epoch;
        sti_usage_add(client->usage, STI_USAGE_BYTES_OUT, len);
        if (subscription->is_followed && client->callbacks.followed != NULL) {
            client->callbacks.followed(client->user, subscription->tag, position->partition,
                                       &record, position->last_epoch);
        } else if (client->callbacks.record != NULL) {
            client->callbacks.record(client->user, subscription->tag, position->topic,
                                     position->partition, &record);
        }
    }
    return sizeof record + len;
}

/* ---- results -------------------------------------------------------------------------------- */

/* Give a position that begins at the end, or some way before it, its first offset. */
static void position_begin(struct gateway_position *position, const struct forward *forward)
{
    struct gateway_subscription *subscription = position->subscription;
    const struct forward_result *result = &forward->result;
    if (result->end < 0) {
        return;
    }

    int64_t start = MIN(MAX(result->start, 0), result->end);
    position->offset = MAX(result->end - subscription->last, start);

    bool has_epoch = subscription->is_followed && position->offset == result->end;
    position->last_epoch = has_epoch ? forward_end_epoch(forward) : -1;
    if (!gateway_last_begin(position, start, result->end)) {
        gateway_position_found(position);
    }
}

/* Move the position by a result that has no records left. @return STI_OK, or the error to handle */
static int position_update(struct gateway_position *position, const struct forward *forward)
{
    const struct forward_result *result = &forward->result;

    /* The records were deleted, or lost in an unclean election. */
    bool is_deleted = position->offset < result->start;
    if (result->status == STI_E_OFFSET_OUT_OF_RANGE && is_deleted && position->assignment != NULL) {
        gateway_group_skip(position, result->start);
        return STI_OK;
    }
    if (result->status == STI_E_OFFSET_OUT_OF_RANGE && (is_deleted || !position->is_chosen)) {
        int64_t nearest = is_deleted ? result->start : result->end;
        position->skipped_to = is_deleted ? result->start : position->skipped_to;
        position->offset = nearest >= 0 ? nearest : position->offset;
        position->last_epoch = -1;
        return STI_OK;
    }
    if (result->status != STI_OK) {
        return result->status;
    }

    /* The question of a sync does not move the position, and does not confirm it. */
    if (forward->operation == FORWARD_FIND_END && position->offset != STI_FROM_END) {
        position->must_read = position->offset != result->end;
        position->was_at_end = position->was_at_end || !position->must_read;
        return STI_OK;
    }

    if (forward_finds(forward)) {
        position_begin(position, forward);
    } else if (forward->read.diverging_offset >= 0) {
        /* After an unclean election, other records have these offsets. */
        position->offset = forward->read.diverging_offset;
        position->last_epoch = forward->read.diverging_epoch;
    }

    position->is_chosen = false;
    position->must_read = position->offset < result->end || result->end < 0;
    position->was_at_end = position->was_at_end || !position->must_read;
    return STI_OK;
}

static void read_end(struct gateway_read *read)
{
    struct gateway_position *position = read->position;
    struct forward_result *result = &read->forward.result;
    int64_t skipped_to = position->skipped_to;

    int rc = position_update(position, &read->forward);
    bool has_jumped = gateway_is_searching(position) && rc == STI_OK &&
                      !forward_finds(&read->forward) && gateway_last_continue(position, result);
    gateway_sync_note_result(position, &read->forward, rc);

    const struct sti_gateway_callbacks *callbacks = &read->client->callbacks;
    if (rc == STI_OK && position->subscription->is_followed && position->offset >= 0 &&
        !gateway_is_searching(position) && callbacks->advanced != NULL) {
        callbacks->advanced(read->client->user, position->subscription->tag, position->partition,
                            position->offset, position->last_epoch,
                            position->skipped_to > skipped_to);
    }

    /* One partition does not end a group's subscription, and the next check drops a forbidden topic
     * from a pattern. */
    position->failure = rc == STI_OK || forward_may_retry(rc) ? STI_OK : rc;
    if ((position->failure != STI_OK && position->assignment != NULL) ||
        (rc == STI_E_PERMISSION_DENIED && position->subscription->pattern != NULL)) {
        gateway_back_off(read->client, &position->backoff, GATEWAY_CHECK_US / 1000);
        return;
    }

    bool is_over_quota = gateway_note_quota(read->client, result);
    bool quota_fails = read->client->quota_fails && !has_flag(position, STI_FOLLOW_QUOTA_SLOWS);
    if (rc != STI_OK && (!forward_may_retry(rc) || (is_over_quota && quota_fails))) {
        struct sti_err err;
        (void)sti_err_set(&err, rc == STI_E_CORRUPT_BATCH ? STI_E_DATA_LOSS : rc,
                          "cannot read %.60s-%d: %s", position->topic, position->partition,
                          result->err.msg);
        gateway_subscription_fail(read->client, position->subscription, &err);
        return;
    }

    /* A new leader may have less to show than the tail has seen. */
    bool expects_more = position->must_read || position->offset < read->expected_end;
    bool has_found_end = forward_finds(&read->forward) && rc == STI_OK && result->end >= 0;
    if (position->offset == read->offset && expects_more && !has_found_end && !has_jumped) {
        gateway_back_off(read->client, &position->backoff, result->retry_after_ms);
    } else {
        position->backoff = (struct gateway_backoff){0};
    }
}

/* Keep the read of a paused client for a while. @return true if it is over */
static bool read_wait(struct gateway_read *read)
{
    struct sti_gateway_client *client = read->client;
    struct gateway_position *position = read->position;

    if (!gateway_is_due(client, client->paused_us + GATEWAY_CHECK_US)) {
        return false;
    }

    /* A partition that has delivered nothing keeps its turn. Otherwise a client that takes less than
     * one read between its pauses would never get some partitions. */
    if (position->offset == read->offset) {
        list_remove(&position->node);
        list_push_front(&client->positions, &position->node);
    }
    return true;
}

/* Give a read that is not busy its turn. @return true if it is over */
static bool read_continue(struct gateway_read *read)
{
    struct sti_gateway_client *client = read->client;

    for (uint64_t bytes = 0; bytes < TURN_BYTES;) {
        if (read->position == NULL || read->position->subscription->is_removed ||
            client->is_closed) {
            return true;
        }
        if (read->forward.result.status != STI_OK || gateway_last_has_counted(read->position) ||
            (read->slice_count == 0 && read->batches.left == 0)) {
            read_end(read);
            return true;
        }
        if (read->position->is_paused) {
            return true;
        }
        if (client->paused_us != BROKER_NEVER) {
            return read_wait(read);
        }

        if (read->slice_count > 0) {
            bytes += record_deliver(read);
        } else if (!batch_begin(read)) {
            return false;
        }
    }

    gateway_wake(client);
    return false;
}

/* ---- starting ------------------------------------------------------------------------------- */

static void result_take(struct gateway_read *read)
{
    read_charge(read);
    read->batches = cursor_of_slices(read->forward.read.slices, read->forward.read.slice_count);
}

static void on_read(struct forward *forward)
{
    struct gateway_read *read = STI_CONTAINER_OF(forward, struct gateway_read, forward);

    result_take(read);
    read_return(read);
}

/* Take the records that the tail has read for all. @return false if the leader must be asked */
static bool read_share(struct gateway_read *read)
{
    struct gateway_position *position = read->position;
    struct forward *forward = &read->forward;
    struct forward_result *result = &forward->result;

    /* Only the leader can tell whether the records at a client's own offset are deleted. */
    if (forward->operation != FORWARD_READ || !has_flag(position, STI_FOLLOW_SHARED) ||
        !position->was_at_end ||
        !gateway_tail_read(position->tail, forward, read->client->now_us)) {
        return false;
    }

    int rc = gateway_admit_read(read->client, position->topic, forward->read.slices[0].len,
                                &result->retry_after_ms);
    if (rc == STI_E_PERMISSION_DENIED) {
        forward_release(forward);
        return false;
    }
    if (rc != STI_OK) {
        result->status = sti_err_set(&result->err, rc, "over the quota consumer_byte_rate");
        result->err.traits |= STI_TRAIT_OVER_QUOTA;
    }

    result_take(read);
    return true;
}

static bool needs_end(struct gateway_position *position)
{
    return position->offset == STI_FROM_END || gateway_sync_needs_end(position);
}

static bool position_is_due(struct sti_gateway_client *client, struct gateway_position *position)
{
    const struct gateway_subscription *subscription = position->subscription;
    if (position->read != NULL || subscription->is_removed) {
        return false;
    }

    bool may_deliver = (subscription->is_confirmed || gateway_is_searching(position)) &&
                       client->paused_us == BROKER_NEVER && !position->is_paused;
    bool has_more = position->must_read || position->offset < gateway_tail_end(position->tail);
    return (needs_end(position) || position->may_be_deleted || (may_deliver && has_more)) &&
           gateway_is_due(client, position->backoff.until_us);
}

/* @return true if the read has its result already */
static bool read_start(struct sti_gateway_client *client, struct gateway_position *position)
{
    struct gateway_read *read = xcalloc(1, sizeof *read);
    struct forward *forward = &read->forward;

    read->client = client;
    read->position = position;
    read->offset = position->offset;
    read->expected_end = gateway_tail_end(position->tail);
    read->charged = sizeof *read + FORWARD_READ_BYTES;
    pool_force(client->read_account, read->charged);
    list_push_back(&client->reads, &read->node);
    client->read_count++;
    position->read = read;
    position->must_read = true; /* until the read has succeeded */
    position->may_be_deleted = false;
    position->target.asked = position->subscription->syncs.newest;

    forward_init(forward, client->broker, &client->request);
    forward->operation = needs_end(position) ? FORWARD_FIND_END : FORWARD_READ;
    forward->partition = position->partition;
    forward->offset = position->offset;
    forward->last_epoch = position->last_epoch;
    forward->done = on_read;
    memcpy(forward->topic_id, position->topic_id, sizeof forward->topic_id);

    if (position->offset == STI_FROM_END && position->subscription->since_ms >= 0) {
        forward->operation = FORWARD_FIND_TIME;
        forward->offset = position->subscription->since_ms;
    }
    if (read_share(read)) {
        return true;
    }

    forward_find_leader(forward);
    read_lend(read);
    forward_send(forward);
    return false;
}

static void reads_continue(struct sti_gateway_client *client)
{
    bool is_turn_taken = false;

    LIST_FOR_EACH_SAFE (read, &client->reads, struct gateway_read, node) {
        bool is_in_turn = has_flag(read->position, STI_FOLLOW_IN_TURN);
        bool waits = atomic_load(&read->is_busy) || (is_in_turn && is_turn_taken);

        if (!waits && read_continue(read)) {
            read_free(read);
        } else if (is_in_turn) {
            is_turn_taken = true;
        }
    }
}

/* @return true if one of the new reads has its result already */
static bool reads_start(struct sti_gateway_client *client)
{
    struct list started = {0};
    bool has_result = false;

    LIST_FOR_EACH_SAFE (position, &client->positions, struct gateway_position, node) {
        if (client->read_count == READS_MAX || client->is_closed) {
            break;
        }
        if (!position_is_due(client, position)) {
            continue;
        }

        /* Subscribers can wait, and leave the rest of the pool to other consumers. */
        if (pool_is_crowded(client->read_account)) {
            gateway_back_off(client, &position->backoff, 0);
            client->next_us = MIN(client->next_us, position->backoff.until_us);
            break;
        }

        has_result = read_start(client, position) || has_result;
        list_remove(&position->node);
        list_push_back(&started, &position->node);
    }
    list_move_all(&client->positions, &started);
    return has_result;
}

void gateway_reads_poll(struct sti_gateway_client *client)
{
    for (int round = 0; round < SHARED_ROUNDS_MAX; round++) {
        reads_continue(client);
        if (!reads_start(client)) {
            return;
        }
    }
    gateway_wake(client);
}
