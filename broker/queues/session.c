/* session.c -- the life of a session, and the start of its calls: checks, session partitions,
 * acknowledgements. */
#include <string.h>

#include "broker/queues/internal.h"
#include "lib/base/xalloc.h"

enum {
    INLINE_PARTITIONS_MAX = 8, /* of a call that may begin on the caller's thread */
    ACK_TIMEOUT_US = 10000000  /* the longest wait until acknowledgements are stored */
};

/* ---- session partitions
 * ----------------------------------------------------------------------------- */

static struct queue_session_part *session_part_find(const struct sti_queue_session *session,
                                                    const struct sti_queue_row *data)
{
    uint64_t hash = queue_hash(session->group, data->topic_id, data->partition);
    HASH_FOR_BUCKET (session_part, &session->session_parts, hash, struct queue_session_part,
                     by_partition) {
        if (session_part->partition == data->partition &&
            memcmp(session_part->topic_id, data->topic_id, sizeof session_part->topic_id) == 0) {
            return session_part;
        }
    }
    return NULL;
}

/* Create the session partition of a partition, in no list. @return STI_OK, or as queue_alloc */
static int session_part_new(struct sti_queue_session *session, const struct sti_queue_row *data,
                            struct sti_err *err)
{
    struct queue_session_part *session_part =
        queue_alloc(session->client->account, sizeof *session_part, err);
    if (session_part == NULL) {
        return err->code;
    }

    if (!hash_table_add(&session->session_parts, &session_part->by_partition,
                        queue_hash(session->group, data->topic_id, data->partition))) {
        queue_free(session->client->account, session_part, sizeof *session_part);
        return queue_no_memory(err);
    }

    session_part->session = session;
    session_part->partition = data->partition;
    memcpy(session_part->topic_id, data->topic_id, sizeof session_part->topic_id);
    return STI_OK;
}

static void session_part_free(struct queue_session_part *session_part)
{
    queue_detach(session_part);
    list_remove(&session_part->node);
    hash_table_remove(&session_part->session->session_parts, &session_part->by_partition);
    queue_free(session_part->session->client->account, session_part, sizeof *session_part);
}

/* Apply the flags of a partition. A session partition that the session does not read stays only for
 * its locks. */
static void session_part_update(struct queue_session_part *session_part, uint32_t flags)
{
    const struct queue_active_state *active_state =
        session_part->queue == NULL ? NULL : session_part->queue->active_state;

    if ((flags & STI_QUEUE_ROW_FORGET) != 0) {
        list_remove(&session_part->node);
    } else if ((flags & STI_QUEUE_ROW_ADD) != 0 && !list_is_linked(&session_part->node)) {
        list_push_back(&session_part->session->ready, &session_part->node);
    }

    if (!list_is_linked(&session_part->node) &&
        (active_state == NULL ||
         !queue_records_held_by(&active_state->records, session_part->session->holder))) {
        session_part_free(session_part);
    }
}

/* ---- the start of a call --------------------------------------------------------------------- */

static int ack_compare(const void *left, const void *right)
{
    const struct sti_queue_row *a = ((const struct queue_pending_ack *)left)->data;
    const struct sti_queue_row *b = ((const struct queue_pending_ack *)right)->data;
    int order = memcmp(a->topic_id, b->topic_id, sizeof a->topic_id);
    return order != 0 ? order : (a->partition > b->partition) - (a->partition < b->partition);
}

/* @param failed  may be NULL */
static bool failed_is_valid(const struct sti_queue_failed *failed)
{
    return failed == NULL ||
           (failed->action >= STI_QUEUE_FAILED_LIST && failed->action <= STI_QUEUE_FAILED_DISCARD &&
            failed->first >= 0 && failed->first <= failed->last);
}

/* Do all that can fail a whole call. @return its status */
static int call_prepare(struct sti_queue_session *session, struct sti_queue_call *call)
{
    int rc = broker_authorize_action(session->group->broker, call->request, STI_OP_READ,
                                     STI_RESOURCE_GROUP, session->group->name, NULL, &call->err);
    if (rc != STI_OK || call->row_count == 0) {
        return rc;
    }

    struct queue_pending_ack *pending_acks = session->pending_acks =
        calloc(call->row_count, sizeof *pending_acks);
    if (pending_acks == NULL) {
        return queue_no_memory(&call->err);
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        pending_acks[i] = (struct queue_pending_ack){.session = session, .data = call->rows[i]};
    }

    /* After sorting, a partition that is listed twice is next to its duplicate. */
    qsort(pending_acks, call->row_count, sizeof *pending_acks, ack_compare);
    for (uint32_t i = 0; rc == STI_OK && i < call->row_count; i++) {
        const struct sti_queue_row *data = pending_acks[i].data;
        if (i > 0 && ack_compare(&pending_acks[i - 1], &pending_acks[i]) == 0) {
            rc = sti_err_set(&call->err, STI_E_INVALID_ARGUMENT, "partition %d is listed twice",
                             data->partition);
        } else if (!failed_is_valid(queue_row_failed(data))) {
            rc = sti_err_set(
                &call->err, STI_E_INVALID_ARGUMENT,
                "failed records need a known action, and offsets with 0 <= first <= last");
        } else if ((data->flags & STI_QUEUE_ROW_ADD) != 0 &&
                   session_part_find(session, data) == NULL) {
            rc = session_part_new(session, data, &call->err);
        }
    }

    return rc;
}

static void acknowledge(struct queue_pending_ack *pending)
{
    const struct sti_queue_failed *failed = queue_row_failed(pending->data);
    struct queue_view view;
    pending->queue = queue_get(pending->session, failed != NULL ? failed->topic : "",
                               pending->data->topic_id, pending->data->partition, &view);
    if (pending->queue != NULL && queue_activate(pending->queue, &view) == STI_OK) {
        queue_ack_begin(pending);
    } else {
        queue_ack_fail(pending, &view);
    }
}

/* Limit a worker that acknowledges too late to the records that it can finish in half a lock.
 * Otherwise all its locks would expire, and each record would be processed again until its
 * deliveries end. Later acknowledgements adjust the limit. It at most doubles, because one quick
 * record proves little. */
static void adapt_to_worker(struct sti_queue_session *session, const struct sti_queue_call *call)
{
    const struct queue_group *group = session->group;
    uint64_t lock_us = group->config.lock_ms * UINT64_C(1000);
    uint64_t took_us = MAX(group->now_us - session->locked_us, 1);
    bool acknowledges = false, renews = false, late = took_us > lock_us;

    for (uint32_t i = 0; i < call->row_count; i++) {
        for (uint32_t k = 0; k < call->rows[i]->ack_count; k++) {
            acknowledges = true;
            renews = renews || call->rows[i]->acks[k].type == STI_QUEUE_RENEW;
        }
    }

    if (renews && !late && group->config.may_renew) {
        session->locked_us = group->now_us;
    } else if (acknowledges && session->delivered > 0 &&
               (late || session->records_max < UINT32_MAX)) {
        uint64_t fitting = MAX(session->delivered * lock_us / 2 / took_us, 1);
        uint64_t doubled = MIN(session->records_max * UINT64_C(2), UINT32_MAX);
        session->records_max = (uint32_t)MIN(fitting, doubled);
    }
}

static void begin_run(struct sti_task *task)
{
    struct sti_queue_session *session =
        STI_CONTAINER_OF(task, struct sti_queue_session, begin_task);
    struct queue_group *group = session->group;
    struct sti_queue_call *call = session->next_call;
    uint64_t wait_ms =
        MIN(call->max_wait_ms, (uint64_t)group->broker->requests->conf->fetch_wait_max_ms);
    STI_ASSERT(session->call == NULL);

    queue_enter(group);
    queue_read_free(session);

    if (!list_is_linked(&session->node)) {
        list_push_back(&group->sessions, &session->node);
    }

    session->call = call;
    session->due_us = MIN(group->now_us + wait_ms * 1000, broker_deadline_us(call->request));
    session->acks_due_us = MIN(group->now_us + ACK_TIMEOUT_US, broker_deadline_us(call->request));
    session->skips = false;
    adapt_to_worker(session, call);
    call->status = call_prepare(session, call);
    session->fetches = session->next_fetches && call->status == STI_OK;

    for (uint32_t i = 0; call->status == STI_OK && i < call->row_count; i++) {
        if (queue_row_acknowledges(session->pending_acks[i].data)) {
            acknowledge(&session->pending_acks[i]);
        }
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        /* This follows the acknowledgements, which may end the last locks that keep an entry. After
         * an error it frees the entries that call_prepare has added. */
        struct queue_session_part *session_part = session_part_find(session, call->rows[i]);
        if (session_part != NULL) {
            session_part_update(session_part, call->status == STI_OK ? call->rows[i]->flags : 0);
        }
    }

    /* The hash table has grown already, so this charge cannot be refused. */
    size_t session_parts_bytes = session->session_parts.bucket_count * sizeof(void *);
    if (session_parts_bytes > session->session_parts_bytes) {
        pool_force(session->client->account, session_parts_bytes - session->session_parts_bytes);
        session->session_parts_bytes = session_parts_bytes;
    }

    queue_continue(session);
}

/* A transport measures the time on its own threads. This measures it on the executor. */
static void begin_run_timed(struct sti_task *task)
{
    struct sti_queue_session *session =
        STI_CONTAINER_OF(task, struct sti_queue_session, begin_task);
    struct quota_timer timer;

    quota_timer_start(&timer, &session->group->broker->limits->quota, &session->client->request);
    begin_run(task);
    quota_timer_stop(&timer);
}

/* Reset the results of a call. Returns true if it has acknowledgements. */
static bool call_clear(struct sti_queue_call *call)
{
    bool acknowledges = false;

    call->fetched = NULL;
    call->deliveries = NULL;
    call->fetched_count = 0;
    sti_err_clear(&call->err);

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_queue_row *data = call->rows[i];
        data->status = STI_OK;
        data->leader_hint = data->leader_epoch = -1;
        sti_err_clear(&data->err);
        acknowledges = acknowledges || queue_row_acknowledges(data);
    }
    return acknowledges;
}

/* Check the quotas. A client that may not fetch can still acknowledge, so that its locks do not
 * expire. @param fetches  out  @return as broker_request_enter */
static int call_admit(struct broker *broker, struct sti_queue_call *call, bool *fetches,
                      struct sti_err *err)
{
    struct quota *quota = &broker->limits->quota;
    struct quota_refusal refusal;
    uint64_t now_us = sti_now_us(broker->host);
    uint32_t retry_after_ms = 0;
    bool acknowledges = call_clear(call);

    int rc = broker_request_enter(broker, call->request, now_us, &retry_after_ms, err);
    if (rc == STI_OK && acknowledges) {
        rc = broker_overdraft_check(broker, call->request, &retry_after_ms, err);
    }

    *fetches = call->max_records > 0;
    if (rc == STI_OK && *fetches && quota_active(quota, QUOTA_FETCH_BYTES) &&
        !quota_take(quota, call->request, QUOTA_FETCH_BYTES, 0, now_us, &refusal)) {
        *fetches = false;
        retry_after_ms = refusal.retry_after_ms;
        rc = acknowledges ? STI_OK : broker_quota_refused(call->request, &refusal, err);
    }

    if (rc != STI_OK) {
        broker_retry_after(call->request, retry_after_ms);
    }
    return rc;
}

int broker_queue_call(void *self, struct sti_queue_call *call, struct sti_err *err)
{
    struct broker *broker = self;
    const struct sti_host *host = broker->host;
    struct sti_queue_session *session = call->session;

    int rc = call_admit(broker, call, &session->next_fetches, err);
    if (rc != STI_OK) {
        return rc;
    }

    pthread_mutex_lock(&broker->queues->calls_mu);
    queue_call_state(call)->session = session;
    pthread_mutex_unlock(&broker->queues->calls_mu);

    session->next_call = call;
    session->begin_task.run = begin_run;

    if (call->row_count > INLINE_PARTITIONS_MAX ||
        !host->strand_try_run(host->ctx, &session->group->strand, &session->begin_task)) {
        session->begin_task.run = begin_run_timed;
        queue_post(session->group, &session->begin_task);
    }

    return STI_OK;
}

void broker_queue_cancel(void *self, struct sti_queue_call *call)
{
    struct broker_queues *queues = ((struct broker *)self)->queues;
    struct queue_call_state *state = queue_call_state(call);

    pthread_mutex_lock(&queues->calls_mu);
    atomic_store(&state->cancelled, true);

    if (state->session != NULL) {
        queue_wake(state->session->group, &state->session->task);
    }
    pthread_mutex_unlock(&queues->calls_mu);
}

/* ---- the life of a session ------------------------------------------------------------------- */

static void session_free(struct sti_queue_session *session)
{
    struct queue_client *client = session->client;
    queue_free(client->account, session, sizeof *session);
    queue_client_unref(client);
}

static void session_run(struct sti_task *task)
{
    struct sti_queue_session *session = STI_CONTAINER_OF(task, struct sti_queue_session, task.task);
    struct queue_group *group = session->group;

    atomic_store(&session->task.posted, false);
    if (session->call != NULL) {
        struct quota_timer timer;
        quota_timer_start(&timer, &group->broker->limits->quota, &session->client->request);
        queue_enter(group);
        queue_continue(session);
        quota_timer_stop(&timer);
    } else if (session->closed && queue_timer_stop(group, &session->timer)) {
        session_free(session);
        queue_group_leave(group);
    }
}

static void timer_run(struct sti_task *task)
{
    struct sti_queue_session *session =
        STI_CONTAINER_OF(task, struct sti_queue_session, timer.timer.task);
    session->timer.due_us = 0;
    queue_wake(session->group, &session->task);
}

static void close_run(struct sti_task *task)
{
    struct sti_queue_session *session =
        STI_CONTAINER_OF(task, struct sti_queue_session, close_task);
    STI_ASSERT(session->call == NULL);

    queue_enter(session->group);
    queue_read_free(session);

    HASH_FOR_EACH (session_part, &session->session_parts, struct queue_session_part, by_partition) {
        session_part_free(session_part);
    }

    hash_table_fini(&session->session_parts);
    pool_give(session->client->account, session->session_parts_bytes);
    list_remove(&session->node);
    session->closed = true;
    queue_wake(session->group, &session->task);
}

void broker_queue_close(void *self, struct sti_queue_session *session)
{
    (void)self;
    queue_post(session->group, &session->close_task);
}

static int open_check(struct broker *broker, const struct sti_request *request, const char *name,
                      struct sti_err *err)
{
    int rc = broker_node_check_serving(broker, err);
    if (rc == STI_OK) {
        rc = broker_group_name_check(name, err);
    }
    if (rc == STI_OK) {
        rc = broker_authorize_action(broker, request, STI_OP_READ, STI_RESOURCE_GROUP, name, NULL,
                                     err);
    }

    return rc;
}

/* Create a session, without a check of rights. @return STI_OK, or as queue_alloc */
static int session_new(struct broker *broker, const struct sti_request *request, const char *name,
                       struct sti_queue_session **out, struct sti_err *err)
{
    struct queue_client *client = queue_client_new(broker, request, err);
    if (client == NULL) {
        return err->code;
    }

    struct sti_queue_session *session = queue_alloc(client->account, sizeof *session, err);
    if (session == NULL) {
        queue_client_unref(client);
        return err->code;
    }

    session->client = client;
    session->records_max = UINT32_MAX;
    session->task.task.run = session_run;
    session->timer.timer.task.run = timer_run;
    session->close_task.run = close_run;

    if (!queue_group_join(broker, name, session, err)) {
        session_free(session);
        return err->code;
    }

    *out = session;
    return STI_OK;
}

int broker_queue_open(void *self, const struct sti_request *request, const char *name,
                      struct sti_queue_session **out, struct sti_err *err)
{
    struct sti_err own;
    if (err == NULL) {
        err = &own;
    }
    *out = NULL;

    int rc = open_check(self, request, name, err);
    if (rc != STI_OK) {
        return rc;
    }

    return session_new(self, request, name, out, err);
}

/* ---- dead letters without a worker ----------------------------------------------------------- */

/* A reminder of the coordinator. Its session makes no call, and only keeps the group alive. */
struct reminder {
    struct sti_task task;
    struct sti_queue_session *session;
    struct broker_partition *part; /* holds a reference */
};

static void reminder_run(struct sti_task *task)
{
    struct reminder *reminder = STI_CONTAINER_OF(task, struct reminder, task);
    struct queue_group *group = reminder->session->group;

    queue_enter(group);
    queue_resume(reminder->session, reminder->part);

    broker_partition_unref(reminder->part);
    broker_queue_close(group->broker, reminder->session);
    free(reminder);
}

static void reminder_post(struct broker *broker, const char *name, struct broker_partition *part,
                          const char *payer)
{
    struct reminder *reminder = xcalloc(1, sizeof *reminder);
    struct sti_request request = broker_internal_request;
    struct sti_err err = {0};
    request.principal = payer;
    (void)session_new(broker, &request, name, &reminder->session, &err);
    if (reminder->session == NULL) {
        sti_log(broker->host, STI_LOG_WARN, "queue_dead_letters_failed", err.msg,
                STI_F_STR("group", name), STI_F_STR("topic", part->topic),
                STI_F_INT("partition", part->index));
        free(reminder);
        return;
    }

    broker_partition_ref(part);
    reminder->part = part;
    reminder->task.run = reminder_run;
    queue_post(reminder->session->group, &reminder->task);
}

void broker_queues_resume(struct broker *broker, const char *name, const uint8_t topic_id[16],
                          int32_t partition, const char *payer)
{
    struct broker_partition *part = NULL;
    struct sti_err err;
    sti_work_begin(broker->queues->work); /* before the check, so that a stop waits for the group */

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, topic_id);
    bool is_valid = topic != NULL && broker_group_name_check(name, &err) == STI_OK;
    if (is_valid && broker_node_check_serving(broker, &err) == STI_OK) {
        (void)broker_lookup(broker, topic->name, topic_id, partition, &part, &err);
    }
    catalog_unref(image);

    if (part != NULL) {
        reminder_post(broker, name, part, payer);
        broker_partition_unref(part);
    }
    sti_work_end(broker->queues->work);
}
