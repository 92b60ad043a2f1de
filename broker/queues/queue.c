/* queue.c -- the life of a queue, and the turns of the workers that wait for it.
 *
 * Whatever touches a queue wakes its task. That task serves the waiting workers, starts jobs, sets
 * the timer, and frees what is no longer needed. Nothing else frees a queue or its active state.
 */
#include "broker/queues/internal.h"
#include "lib/base/xalloc.h"

enum {
    SERVED_MAX = 32,     /* calls that one task continues */
    RECHECK_US = 1000000 /* for changes without an event: settings, and contact to the cluster */
};

static void timer_run(struct sti_task *task)
{
    struct queue_active_state *active_state =
        STI_CONTAINER_OF(task, struct queue_active_state, timer.timer.task);
    struct queue_partition *queue = active_state->runners[0].queue;
    active_state->timer.due_us = 0;
    queue_wake(queue->group, &queue->task);
}

/* queue_activate for the task of the queue itself. */
static int activate(struct queue_partition *queue, struct queue_view *view)
{
    if (queue->active_state == NULL) {
        struct queue_active_state *active_state = xcalloc(1, sizeof *active_state);
        pool_force(queue->client->account, sizeof *active_state);
        active_state->records =
            (struct queue_records){.end = queue->idle_end, .due_us = BROKER_NEVER};
        active_state->timer.timer.task.run = timer_run;
        active_state->payer = queue_client_ref(queue->client);

        for (int kind = 0; kind < QUEUE_RUNNERS; kind++) {
            active_state->runners[kind].queue = queue;
        }
        queue->active_state = active_state;
    }

    return queue_refresh(queue, view);
}

int queue_activate(struct queue_partition *queue, struct queue_view *view)
{
    if (queue->active_state != NULL) {
        queue->active_state->dormant = false;
    }

    queue_wake(queue->group, &queue->task);
    return activate(queue, view);
}

/* True if the active state has nothing that must be kept. Without session partitions, a later load
 * brings the available and the failed records back. It would not bring back a backoff, and nobody would write the
 * dead letters. */
static bool is_idle(const struct queue_partition *queue)
{
    const struct queue_active_state *active_state = queue->active_state;
    const struct queue_records *records = &active_state->records;

    for (int kind = 0; kind < QUEUE_RUNNERS; kind++) {
        if (active_state->runners[kind].running ||
            list_is_linked(&active_state->runners[kind].node)) {
            return false;
        }
    }

    if (active_state->reloads || active_state->stored < active_state->changes ||
        !list_is_empty(&active_state->pending_acks)) {
        return false;
    }

    if (queue->phase != QUEUE_READY) {
        return queue->session_part_count == 0;
    }
    if (queue->session_part_count == 0) {
        return queue_records_unfinished(records) == records->in_state[QUEUE_AVAILABLE];
    }
    return records->count == records->in_state[QUEUE_FINISHED] && active_state->reading == NULL;
}

static void deactivate(struct queue_partition *queue)
{
    struct queue_active_state *active_state = queue->active_state;
    STI_ASSERT(!active_state->failing && active_state->dead_reported == 0);

    if (queue->session_part_count == 0) {
        queue->phase = QUEUE_UNLOADED;
    }

    queue->idle_end = active_state->records.end;
    queue_forget_records(queue);
    queue_client_unref(active_state->payer);
    pool_give(queue->client->account, sizeof *active_state);
    free(active_state);
    queue->active_state = NULL;
}

/* Free a queue without session partitions and active state, unless its task will run again. */
static void destroy_queue(struct queue_partition *queue)
{
    struct queue_group *group = queue->group;
    struct queue_client *client = queue->client;

    broker_reader_unlink(queue->part, &queue->reader);
    atomic_store(&queue->watching, false);

    if (!atomic_load(&queue->task.posted)) {
        hash_table_remove(&group->queues, &queue->node);
        broker_partition_unref(queue->part);
        queue_free(client->account, queue, sizeof *queue);
        queue_client_unref(client);
        if (group->queues.count == 0) {
            queue_wake(group, &group->task);
        }
    }
}

void broker_queues_on_change(struct broker_reader *reader)
{
    struct queue_partition *queue = STI_CONTAINER_OF(reader, struct queue_partition, reader);
    list_remove(&reader->node);
    atomic_store(&queue->watching, false);
    queue_wake(queue->group, &queue->task);
}

/* Give the waiting session partitions their turns, while there are records or an error. The session
 * partition of a session without a call becomes ready too, so it costs nothing until the next call.
 * @return as queue_refresh */
static int serve_waiters(struct queue_partition *queue, struct queue_view *view)
{
    int rc = activate(queue, view), served = 0;
    while ((rc != STI_OK || view->count > 0) && !list_is_empty(&queue->waiters)) {
        if (served == SERVED_MAX) {
            queue_wake(queue->group, &queue->task);
            break;
        }

        struct queue_session_part *session_part =
            STI_CONTAINER_OF(list_pop_front(&queue->waiters), struct queue_session_part, node);
        list_push_back(&session_part->session->ready, &session_part->node);

        if (session_part->session->call != NULL) {
            queue_continue(session_part->session);
            rc = activate(queue, view);
            served++;
        }
    }

    return rc;
}

/* Start the jobs of an active queue. Then set its timer, or end its active state. */
static void plan(struct queue_partition *queue, int status, const struct queue_view *view)
{
    struct queue_group *group = queue->group;
    struct queue_active_state *active_state = queue->active_state;
    uint32_t dead = queue->phase == QUEUE_READY ? active_state->records.in_state[QUEUE_DEAD] : 0;

    queue_count(group, QUEUE_DEAD_LETTERS_WAITING, (int64_t)dead - active_state->dead_reported);
    active_state->dead_reported = dead;
    bool serves = (status == STI_OK || status == STI_E_NOT_FOUND) && !view->opening;
    uint64_t due_us = queue_jobs_start(queue, serves);
    due_us = MIN(due_us, active_state->records.due_us);

    if (group->now_us < active_state->reading_until_us) {
        due_us = MIN(due_us, active_state->reading_until_us);
    }
    if ((view->limited && !list_is_empty(&queue->waiters)) ||
        (!serves && (dead > 0 || active_state->reloads))) {
        due_us = MIN(due_us, group->now_us + RECHECK_US);
    }

    if (!is_idle(queue)) {
        queue_timer_set(group, &active_state->timer, due_us);
    } else if (queue_timer_stop(group, &active_state->timer)) {
        deactivate(queue);
    }

    queue_runners_wake(group);
}

static void queue_run(struct sti_task *task)
{
    struct queue_partition *queue = STI_CONTAINER_OF(task, struct queue_partition, task.task);
    struct queue_view view;

    atomic_store(&queue->task.posted, false);
    queue_enter(queue->group);

    if (queue->session_part_count > 0 || queue->active_state != NULL) {
        /* The reader is linked before the partition is read, so that no change is missed. */
        bool waits =
            !list_is_empty(&queue->waiters) || queue->session_part_count == 0 ||
            (queue->active_state != NULL && !list_is_empty(&queue->active_state->pending_acks));
        if (waits && !atomic_exchange(&queue->watching, true)) {
            broker_reader_link(queue->part, &queue->reader, NULL,
                               strand_client_key(&queue->group->strand), false);
        }

        int rc = serve_waiters(queue, &view);
        if (queue->active_state != NULL) {
            plan(queue, rc, &view);
        }
    }

    if (queue->session_part_count == 0 && queue->active_state == NULL) {
        destroy_queue(queue);
    }
}

/* Find or create the queue of a partition. @return as queue_alloc */
static struct queue_partition *queue_of(struct sti_queue_session *session,
                                        struct broker_partition *part, struct sti_err *err)
{
    struct queue_group *group = session->group;
    uint64_t hash = queue_hash(group, part->topic_id, part->index);
    HASH_FOR_BUCKET (queue, &group->queues, hash, struct queue_partition, node) {
        if (queue->part == part) {
            return queue;
        }
    }

    struct queue_partition *queue = queue_alloc(session->client->account, sizeof *queue, err);
    if (queue == NULL) {
        return NULL;
    }

    if (!hash_table_add(&group->queues, &queue->node, hash)) {
        queue_free(session->client->account, queue, sizeof *queue);
        (void)queue_no_memory(err);
        return NULL;
    }

    broker_partition_ref(part);
    queue->group = group;
    queue->part = part;
    queue->client = queue_client_ref(session->client);
    queue->task.task.run = queue_run;
    queue_wake(group, &queue->task);
    return queue;
}

struct queue_partition *queue_get(struct sti_queue_session *session, const char *topic,
                                  const uint8_t topic_id[16], int32_t partition,
                                  struct queue_view *view)
{
    struct broker *broker = session->group->broker;
    struct broker_partition *part = NULL;
    char name[STI_TOPIC_NAME_MAX + 1];

    *view = (struct queue_view){.leader_hint = -1, .leader_epoch = -1};
    int rc = broker_authorize_partition(broker, session->call->request, STI_OP_READ, NULL, &topic,
                                        topic_id, name, &view->err);
    if (rc == STI_OK) {
        rc = broker_lookup(broker, topic, topic_id, partition, &part, &view->err);
    }
    if (rc == STI_E_NOT_LEADER) {
        (void)broker_not_leader_error(broker, topic, partition, &view->leader_hint,
                                      &view->leader_epoch, &view->err);
    }

    if (rc != STI_OK) {
        return NULL;
    }

    struct queue_partition *queue = queue_of(session, part, &view->err);
    broker_partition_unref(part);
    return queue;
}

void queue_resume(struct sti_queue_session *session, struct broker_partition *part)
{
    struct queue_view view;
    struct queue_partition *queue = queue_of(session, part, &view.err);
    if (queue == NULL || queue_activate(queue, &view) != STI_OK) {
        return;
    }
    queue->active_state->reloads = queue->phase != QUEUE_READY;

    /* A delivery alone is not stored, and the coordinator must not count its records as lost. */
    if (queue->phase == QUEUE_READY && queue->active_state->records.in_state[QUEUE_LOCKED] > 0) {
        queue_changed(queue);
    }
}

void queue_detach(struct queue_session_part *session_part)
{
    struct queue_partition *queue = session_part->queue;
    if (queue == NULL) {
        return;
    }
    struct queue_group *group = queue->group;
    uint32_t ended =
        queue->active_state == NULL
            ? 0
            : queue_records_abandon(&queue->active_state->records, session_part->session->holder,
                                    &group->config, group->now_us);
    if (ended > 0) {
        queue_count(group, QUEUE_EXPIRED_LOCKS, ended);
        queue_changed(queue);
    }
    queue_payers_assign(queue);

    session_part->queue = NULL;
    if (--queue->session_part_count == 0) {
        queue_wake(group, &queue->task);
    }
}
