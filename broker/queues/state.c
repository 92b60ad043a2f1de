/* state.c -- keeps the state of a queue in step with its partition, and applies acknowledgements.
 *
 * A state is valid for one leader epoch. A log loses its tail only with a new epoch, so the state
 * is compared with the log once, after its load. Each use begins with queue_refresh, so correctness
 * does not depend on any notification.
 */
#include <string.h>

#include "broker/partition/remote/remote.h"
#include "broker/queues/internal.h"

enum {
    CAPACITY_MIN = 16,
    LOCK_HEADROOM_PART = 4, /* new locks leave this fraction of a client's share free */
    LOAD_HEADROOM_PART = 8  /* a load may take more, because it cannot be made smaller */
};

void queue_enter(struct queue_group *group)
{
    STI_ASSERT_ON_STRAND(&group->strand);
    const struct catalog_image *image = catalog_get(group->broker->catalog);

    group_config_get(image, group->name, &group->config);
    size_t len = strnlen(group->config.dead_letter_topic, STI_TOPIC_NAME_MAX);
    memcpy(group->dead_letter_topic, group->config.dead_letter_topic, len);
    group->dead_letter_topic[len] = '\0';
    group->config.dead_letter_topic = group->config.dead_letter_principal = NULL;
    catalog_unref(image);
    group->now_us = sti_now_us(group->broker->host);

    if (atomic_exchange(&group->dropped, false)) {
        HASH_FOR_EACH (queue, &group->queues, struct queue_partition, node) {
            queue_unload(queue, NULL);
            queue_wake(group, &queue->task);
        }
    }
}

static void records_uncharge(struct queue_active_state *active_state)
{
    if (active_state->records_account != NULL) {
        pool_give(active_state->records_account,
                  active_state->records.capacity * sizeof(struct queue_record));
        pool_close(active_state->records_account);
        active_state->records_account = NULL;
    }
}

/* Check that `bytes` more for records leave room in the pool. Otherwise unfinished records would
 * keep out the workers that can finish them. */
static enum pool_verdict check_headroom(const struct queue_partition *queue,
                                        const struct pool_account *account, size_t bytes)
{
    const struct pool_limits *limits = &account->pool->limits;
    uint64_t share = limits->per_client != 0 ? limits->per_client : limits->total;
    if (pool_held(account) + bytes <= share / POOL_SMALL_PART) {
        return POOL_OK;
    }

    uint64_t part = queue->phase == QUEUE_READY ? LOCK_HEADROOM_PART : LOAD_HEADROOM_PART;
    return pool_fits(account, bytes + share / part);
}

static int records_charge(const struct queue_partition *queue, struct pool_account *account,
                          uint32_t capacity, struct sti_err *err)
{
    size_t bytes = capacity * sizeof(struct queue_record);
    if (capacity == CAPACITY_MIN) { /* so that each queue makes progress */
        pool_force(account, bytes);
        return STI_OK;
    }

    enum pool_verdict verdict = check_headroom(queue, account, bytes);
    if (verdict != POOL_OK) {
        return pool_refusal(account, pool_report(account, verdict), STI_E_RESOURCE_EXHAUSTED, err);
    }
    return queue_charge(account, bytes, err);
}

int queue_reserve(struct queue_partition *queue, struct pool_account *account, uint64_t added_count,
                  struct sti_err *err)
{
    struct queue_records *records = &queue->active_state->records;
    if (added_count <= records->capacity - records->count) {
        return STI_OK;
    }
    if (added_count > GROUP_QUEUE_RANGES_MAX) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "too many records are unfinished");
    }

    uint32_t capacity =
        records->count + MAX((uint32_t)added_count, records->count / 2 + CAPACITY_MIN);
    int rc = records_charge(queue, account, capacity, err);
    if (rc != STI_OK) {
        return rc;
    }

    size_t bytes = capacity * sizeof *records->entries;
    struct queue_record *entries = realloc(records->entries, bytes);
    if (entries == NULL) {
        pool_give(account, bytes);
        return queue_no_memory(err);
    }

    /* `account` has paid for the whole new array, so refund the payer of the old one. */
    records_uncharge(queue->active_state);
    queue->active_state->records_account = pool_ref(account);
    records->entries = entries;
    records->capacity = capacity;
    return STI_OK;
}

/* Shrink an array that is mostly unused, if memory is short. One slow job could keep it for
 * hours. */
static void records_shrink(struct queue_active_state *active_state)
{
    struct queue_records *records = &active_state->records;
    uint32_t capacity = records->count + CAPACITY_MIN;
    if (records->capacity <= 2 * capacity || !pool_is_crowded(active_state->records_account)) {
        return;
    }

    struct queue_record *entries = realloc(records->entries, capacity * sizeof *entries);
    if (entries != NULL) {
        pool_give(active_state->records_account, (records->capacity - capacity) * sizeof *entries);
        records->entries = entries;
        records->capacity = capacity;
    }
}

void queue_forget_records(struct queue_partition *queue)
{
    struct queue_records *records = &queue->active_state->records;
    LIST_FOR_EACH_SAFE (payer, &queue->active_state->letter_payers, struct queue_payer, node) {
        queue_payer_release(payer, payer->records);
    }

    records_uncharge(queue->active_state);
    free(records->entries);
    *records = (struct queue_records){.due_us = BROKER_NEVER};
}

void queue_set_payer(struct queue_active_state *active_state, struct queue_client *client)
{
    struct queue_client *former = active_state->payer;
    active_state->payer = queue_client_ref(client);
    queue_client_unref(former);
}

void queue_changed(struct queue_partition *queue)
{
    queue->active_state->changes++;
    queue_wake(queue->group, &queue->task);
}

/* ---- acknowledgements ------------------------------------------------------------------------ */

void queue_ack_end(struct queue_pending_ack *pending)
{
    struct sti_queue_session *session = pending->session;
    if (pending->data->status != STI_OK) {
        session->due_us = MIN(session->due_us, session->group->now_us); /* report it at once */
    }
    if (list_is_linked(&pending->node) && --session->acks_waiting == 0) {
        queue_wake(session->group, &session->task);
    }
    list_remove(&pending->node);
}

void queue_ack_fail(struct queue_pending_ack *pending, const struct queue_view *view)
{
    struct sti_queue_row *data = pending->data;
    data->err = view->err;
    switch (view->err.code) {
    case STI_E_NOT_LEADER:
        data->leader_hint = view->leader_hint;
        data->leader_epoch = view->leader_epoch;
        break;
    case STI_E_NOT_FOUND:
        data->err.code = STI_E_PRECONDITION;
        break;
    case STI_E_UNKNOWN_TOPIC:
    case STI_E_UNKNOWN_PARTITION:
    case STI_E_PERMISSION_DENIED:
    case STI_E_NO_MEMORY:
        break;
    default: /* UNAVAILABLE promises that nothing was done */
        (void)sti_err_set(&data->err, pending->change > 0 ? STI_E_TIMED_OUT : STI_E_UNAVAILABLE,
                          "%s", view->err.msg);
    }

    data->err.traits |= pending->change > 0 ? STI_TRAIT_INDEFINITE : 0;
    data->status = data->err.code;
    queue_ack_end(pending);
}

/* Apply an action on failed records to a ready queue. */
static void failed_apply(struct queue_pending_ack *pending, struct sti_queue_failed *failed)
{
    struct queue_partition *queue = pending->queue;
    bool retries = failed->action == STI_QUEUE_FAILED_RETRY;

    queue_records_handle_failed(&queue->active_state->records, failed);
    if (failed->action == STI_QUEUE_FAILED_LIST || failed->count == 0) {
        return;
    }

    sti_log(queue->group->broker->host, STI_LOG_INFO | STI_LOG_EVERY,
            retries ? "queue_records_retried" : "queue_records_discarded",
            retries ? "a client retries failed records" : "a client discards failed records",
            STI_F_STR("group", queue->group->name), STI_F_STR("topic", queue->part->topic),
            STI_F_INT("partition", queue->part->index), STI_F_INT("records", failed->count),
            STI_F_STR("principal", pending->session->client->request.principal));
    queue_set_payer(queue->active_state, pending->session->client);
    queue_changed(queue);
}

/* Apply acknowledgements to a ready queue. Returns true if they must wait for a write. */
static bool ack_apply(struct queue_pending_ack *pending)
{
    struct queue_group *group = pending->queue->group;
    struct queue_active_state *active_state = pending->queue->active_state;
    struct sti_queue_row *data = pending->data;
    uint32_t applied[STI_QUEUE_RENEW + 1] = {0};

    data->status = queue_records_acknowledge(&active_state->records, data, pending->session->holder,
                                             &group->config, group->now_us, applied);
    queue_count(group, QUEUE_ACCEPTS, applied[STI_QUEUE_ACCEPT]);
    queue_count(group, QUEUE_RELEASES, applied[STI_QUEUE_RELEASE]);
    queue_count(group, QUEUE_REJECTS, applied[STI_QUEUE_REJECT]);

    if (applied[STI_QUEUE_GAP] + applied[STI_QUEUE_ACCEPT] + applied[STI_QUEUE_RELEASE] +
            applied[STI_QUEUE_REJECT] >
        0) {
        queue_set_payer(active_state, pending->session->client);
        queue_changed(pending->queue);
    }

    struct sti_queue_failed *failed = queue_row_failed(data);
    if (failed != NULL && data->status == STI_OK) {
        failed_apply(pending, failed);
    }

    /* The accept of a finished record waits too, because the first accept may not be stored. */
    bool only_renews = failed == NULL;
    for (uint32_t i = 0; i < data->ack_count; i++) {
        only_renews = only_renews && data->acks[i].type == STI_QUEUE_RENEW;
    }

    pending->change = active_state->changes;
    return data->status == STI_OK && !only_renews && active_state->stored < pending->change;
}

void queue_ack_begin(struct queue_pending_ack *pending)
{
    if (pending->queue->phase != QUEUE_READY || ack_apply(pending)) {
        list_push_back(&pending->queue->active_state->pending_acks, &pending->node);
        pending->session->acks_waiting++;
    } else {
        queue_ack_end(pending);
    }
}

/* ---- the partition --------------------------------------------------------------------------- */

void queue_unload(struct queue_partition *queue, const struct queue_view *view)
{
    struct queue_active_state *active_state = queue->active_state;
    struct queue_view replaced = {.leader_hint = -1};

    queue->phase = QUEUE_UNLOADED;
    if (active_state == NULL) {
        return;
    }

    (void)sti_err_set(&replaced.err, STI_E_UNAVAILABLE,
                      "the state of the queue group must be loaded again");

    LIST_FOR_EACH_SAFE (pending, &active_state->pending_acks, struct queue_pending_ack, node) {
        queue_ack_fail(pending, view != NULL ? view : &replaced);
    }

    for (struct queue_runner *runner = active_state->runners;
         runner < active_state->runners + QUEUE_RUNNERS; runner++) {
        /* A running job goes on, but its result is for the old state. */
        runner->obsolete = runner->running;
        runner->retry_us = runner->failures = 0;
    }

    /* Unwritten changes are dropped: their acknowledgements have failed above. */
    active_state->stored = active_state->changes;
    active_state->load_status = STI_OK;
    active_state->compacted_end = active_state->search_from = 0;
    active_state->reloads =
        view == NULL && (active_state->reloads || active_state->records.in_state[QUEUE_DEAD] > 0);
    queue_forget_records(queue);
    queue_report_letters(queue, NULL);
}

/* Get the offsets and the role of the partition. With last_epoch >= 0, compare the end of the state
 * with the log. @return as broker_readable_range */
static int read_range(struct queue_partition *queue, int32_t last_epoch, struct broker_range *range,
                      struct queue_view *view)
{
    struct broker_reader reader = {0};
    struct sti_fetch_row data = {.offset = queue->active_state->records.end,
                                 .leader_epoch = -1,
                                 .last_epoch = last_epoch,
                                 .leader_hint = -1};

    *range = (struct broker_range){.committed = true};
    *view = (struct queue_view){.offset = -1};
    int rc = broker_readable_range(queue->part, &reader, &data, range, &view->err);
    view->leader_hint = data.leader_hint;
    view->leader_epoch = data.current_leader_epoch;
    view->opening = reader.opening;
    return rc;
}

/* Finish the failed records that the log no longer has. */
static void trim_failed(struct queue_partition *queue, int64_t log_start)
{
    struct queue_records *records = &queue->active_state->records;
    if (records->in_state[QUEUE_FAILED] == 0 || broker_start_is_unknown(queue->part)) {
        return;
    }

    uint32_t deleted = queue_records_trim_failed(records, log_start);
    if (deleted > 0) {
        queue_report_loss(queue, QUEUE_DELETED, deleted, log_start - 1);
        queue_changed(queue);
    }
}

bool queue_compare_with_log(struct queue_partition *queue)
{
    struct queue_active_state *active_state = queue->active_state;
    struct broker_range range;
    struct queue_view view;

    if (read_range(queue, queue->last_epoch, &range, &view) != STI_OK ||
        view.leader_epoch != queue->leader_epoch || range.needs_epochs) {
        return false;
    }

    /* The log has lost its end. New records reuse those offsets, and must not count as finished. */
    if (range.diverges) {
        sti_log(queue->group->broker->host, STI_LOG_WARN, "queue_state_cut",
                "the log lacks offsets that a queue group has passed: delivery continues earlier",
                STI_F_STR("group", queue->group->name), STI_F_STR("topic", queue->part->topic),
                STI_F_INT("partition", queue->part->index),
                STI_F_INT("from", active_state->records.end),
                STI_F_INT("to", range.diverging_offset));
        queue_records_cut(&active_state->records, range.diverging_offset);
        queue->last_epoch =
            range.diverging_epoch >= 0 ? range.diverging_epoch : queue->leader_epoch;
        queue_changed(queue);
    }

    queue->phase = QUEUE_READY;
    active_state->reloads = false;

    /* Apply the acknowledgements that arrived during the load. */
    trim_failed(queue, range.start);
    LIST_FOR_EACH_SAFE (pending, &active_state->pending_acks, struct queue_pending_ack, node) {
        if (!ack_apply(pending)) {
            queue_ack_end(pending);
        }
    }

    queue_wake(queue->group, &queue->task);
    return true;
}

static int64_t next_offset(struct queue_records *records)
{
    const struct queue_record *record = queue_records_first_available(records);
    return record != NULL ? record->offset : records->end;
}

/* End the locks that are due, and finish the records below the log start offset. A locked one
 * stays, because its worker has it. */
static void expire(struct queue_partition *queue, int64_t log_start)
{
    struct queue_group *group = queue->group;
    struct queue_records *records = &queue->active_state->records;

    uint32_t expired = queue_records_expire(records, &group->config, group->now_us);
    if (expired > 0) {
        queue_warn(queue, "queue_locks_expired",
                   "a worker has not acknowledged its records in time: raise "
                   "share.record.lock.duration.ms, or take fewer records with each poll");
        queue_count(group, QUEUE_EXPIRED_LOCKS, expired);
        queue_changed(queue);
    }

    trim_failed(queue, log_start);
    if (next_offset(records) < log_start && !broker_start_is_unknown(queue->part)) {
        /* The epoch of a deleted record is unknown. A later one never causes a wrong cut. */
        queue->last_epoch = records->end < log_start ? queue->leader_epoch : queue->last_epoch;
        queue_report_loss(queue, QUEUE_DELETED, queue_records_skip(records, 0, log_start - 1),
                          log_start - 1);
        queue_changed(queue);
    }
}

/* Find the records that a ready queue can deliver below the last stable offset. */
static void describe(struct queue_partition *queue, int64_t stable, struct queue_view *view)
{
    struct queue_records *records = &queue->active_state->records;
    const struct queue_record *first = queue_records_first_available(records);
    int64_t room = queue_records_room(records, &queue->group->config);

    view->offset = next_offset(records);
    view->alone = first != NULL && queue_record_is_alone(first, &queue->group->config);

    if (view->offset < stable) {
        int64_t fresh = MAX(stable - records->end, 0);
        view->count = records->in_state[QUEUE_AVAILABLE] + (uint32_t)MIN(fresh, room);
        view->limited = view->count == 0;
    }

    if (queue->group->now_us < queue->active_state->reading_until_us) {
        view->count = 0;
    }
}

int queue_refresh(struct queue_partition *queue, struct queue_view *view)
{
    struct broker_range range;
    int rc = read_range(queue, -1, &range, view);
    bool has_left =
        rc == STI_E_NOT_LEADER || (rc != STI_OK && broker_partition_snapshot(queue->part).closing);
    if (has_left || broker_node_check_serving(queue->group->broker, &view->err) != STI_OK) {
        queue_unload(queue, view);
        return view->err.code;
    }

    /* Another leader may have changed the stored state in between, so it is loaded again. */
    if (view->leader_epoch != queue->leader_epoch) {
        queue_unload(queue, NULL);
        queue->leader_epoch = view->leader_epoch;
    }

    if (queue->phase == QUEUE_READY) {
        expire(queue, rc == STI_OK ? range.start : 0);
        records_shrink(queue->active_state);
    }

    if (view->opening) {
        broker_open_queue_prioritize(queue->part);
        return STI_OK;
    }

    if (rc != STI_OK) {
        return rc;
    }

    if (queue->active_state->load_status == STI_E_PRECONDITION) {
        return sti_err_set(&view->err, STI_E_NOT_FOUND,
                           "%.100s is a consumer group, not a queue group", queue->group->name);
    }

    if (range.stable < 0) {
        range.stable = broker_stable_offset_load(queue->part);
    }
    if (range.stable < 0) {
        rc = broker_stable_check(queue->part, &view->err);
    }
    if (rc == STI_OK && queue->phase == QUEUE_READY) {
        describe(queue, range.stable, view);
    }

    return rc;
}
