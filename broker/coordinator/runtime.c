/* runtime.c -- loads and unloads the shards of a coordinator, runs their tasks, and stops them. */
#include "broker/coordinator/coordinator.h"

#include "lib/base/xalloc.h"

#include <stdlib.h>

static const struct sti_host *host_of(const struct coordinator_shard *shard)
{
    return shard->coordinator->broker->host;
}

static bool is_writing(struct coordinator_shard *shard)
{
    const struct coordinator_ops *ops = shard->coordinator->ops;
    return shard->writer.busy || (ops->is_idle != NULL && !ops->is_idle(shard));
}

/* ---- the end of a task ----------------------------------------------------------------------- */

/* Write what has changed, unless a write is in progress. */
static void flush(struct coordinator_shard *shard)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    const struct coordinator_ops *ops = shard->coordinator->ops;
    while (shard->state == COORDINATOR_SERVING && !shard->writer.busy && ops->fill_batch(shard)) {
        shard->write_generation = shard->generation;
        bool ended = shard->writer.status != STI_OK ||
                     state_topic_write(&shard->writer, shard->part, NULL, NULL);

        if (ops->write_started != NULL) {
            ops->write_started(shard);
        }
        if (ended) {
            ops->written(shard);
        }
    }

    if (ops->task_ended != NULL) {
        ops->task_ended(shard);
    }
}

/* Start the next write, or finish the stop. The shard may be freed afterwards. */
static void task_end(struct sti_strand *strand)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(strand, struct coordinator_shard, strand);

    flush(shard);

    /* The strand must outlive everything that can still post a task to it. */
    if (shard->ending && !is_writing(shard) && shard->replay.part == NULL &&
        shard->operations == 0 && shard->timer_us == BROKER_NEVER &&
        !atomic_load(&shard->calls.busy)) {
        host_of(shard)->strand_fini(host_of(shard)->ctx, strand);
        sti_work_end(shard->coordinator->pending);
    }
}

static void call_ended(struct state_topic_queue *queue)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(queue, struct coordinator_shard, calls);
    if (shard->coordinator->ops->writes_after_each_call) {
        flush(shard);
    }
}

static void calls_ran(struct state_topic_queue *queue)
{
    task_end(queue->strand);
}

static void written(struct state_topic_writer *writer)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(writer, struct coordinator_shard, writer);
    shard->coordinator->ops->written(shard);
}

void coordinator_writer_init(struct coordinator_shard *shard, struct state_topic_writer *writer,
                             void (*done)(struct state_topic_writer *writer))
{
    writer->task_end = task_end;
    state_topic_writer_init(writer, &shard->strand, done);
}

/* ---- leadership ------------------------------------------------------------------------------ */

int coordinator_check_serving(struct coordinator_shard *shard, int32_t *leader, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    const struct coordinator *coordinator = shard->coordinator;
    const char *what = coordinator->ops->key_name;
    int32_t epoch;

    *leader = -1;
    if (shard->draining) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }

    if (shard->state == COORDINATOR_LOADING) {
        /* A client waits at a node that names itself. But this one may have been replaced without
         * knowing it, and then never finishes. */
        struct broker *broker = coordinator->broker;
        if (broker_is_cut_off(broker, sti_now_us(broker->host)) || atomic_load(&broker->stalled)) {
            return sti_err_set(err, STI_E_UNAVAILABLE, "another node may coordinate the %s now",
                               what);
        }

        *leader = host_of(shard)->node->node_id;
        return sti_err_set(err, STI_E_UNAVAILABLE, "the %s is being loaded; try again", what);
    }

    int rc = shard->state == COORDINATOR_UNLOADED
                 ? STI_E_NOT_LEADER
                 : broker_partition_check_serving(shard->part, shard->leader_epoch, NULL, err);
    if (rc == STI_OK || rc == STI_E_UNAVAILABLE) {
        return rc;
    }

    (void)broker_not_leader_error(coordinator->broker, coordinator->topic.name, shard->index,
                                  leader, &epoch, err);
    return *leader < 0
               ? sti_err_set(err, STI_E_UNAVAILABLE, "the coordinator of the %s is not known", what)
               : sti_err_set(err, STI_E_COORDINATOR_MOVED, "node %d coordinates the %s", *leader,
                             what);
}

static void unload(struct coordinator_shard *shard)
{
    struct sti_err err;
    int32_t leader;

    shard->state = COORDINATOR_UNLOADED;
    shard->generation++;
    coordinator_replay_cancel(&shard->replay);
    (void)coordinator_check_serving(shard, &leader, &err);
    shard->coordinator->ops->unload(shard, leader, &err);
    broker_partition_unref(shard->part);
    shard->part = NULL;
}

void coordinator_reload(struct coordinator_shard *shard, uint64_t delay_us)
{
    unload(shard);
    shard->load_us = sti_now_us(host_of(shard)) + delay_us;
    coordinator_schedule(shard, shard->load_us);
}

static int replay_record(struct coordinator_replay *replay, const struct sti_batch_header *header,
                         const struct sti_record *record, struct sti_err *err)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(replay, struct coordinator_shard, replay);
    return shard->coordinator->ops->replay(shard, header, record, err);
}

static void replay_done(struct coordinator_replay *replay, int status, const struct sti_err *err)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(replay, struct coordinator_shard, replay);
    STI_ASSERT(status == STI_E_CANCELLED || shard->state == COORDINATOR_LOADING);

    if (status != STI_E_CANCELLED && shard->coordinator->ops->loaded(shard, status, err)) {
        shard->state = COORDINATOR_SERVING;
    }
    task_end(&shard->strand);
}

/* Unload the shard if leadership was lost or its epoch has changed. Load it if this node leads. */
static void follow_role(struct coordinator_shard *shard)
{
    const struct coordinator_ops *ops = shard->coordinator->ops;
    uint64_t now = sti_now_us(host_of(shard));
    int32_t epoch = -1;

    struct broker_partition *part =
        shard->draining ? NULL : state_topic_led(&shard->coordinator->topic, shard->index, &epoch);
    if (shard->state != COORDINATOR_UNLOADED &&
        (part != shard->part || epoch != shard->leader_epoch)) {
        unload(shard);
    }

    if (part != NULL && shard->state == COORDINATOR_UNLOADED) {
        shard->state = COORDINATOR_LOADING;
        shard->part = part;
        shard->leader_epoch = epoch;
    } else if (part != NULL) {
        broker_partition_unref(part);
    }

    if (shard->state == COORDINATOR_LOADING && !shard->replay.active) {
        /* The replay could miss a batch that is still being written. */
        bool must_wait = now < shard->load_us || is_writing(shard) ||
                         (ops->may_load != NULL && !ops->may_load(shard));
        if (must_wait || !coordinator_replay_start(&shard->replay, shard->part)) {
            coordinator_schedule(shard, MAX(now + STATE_TOPIC_WAIT_US, shard->load_us));
        }
    }
}

static void check_run(struct sti_task *task)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(task, struct coordinator_shard, check_task);

    pthread_mutex_lock(&shard->coordinator->mu);
    shard->check_posted = false;
    shard->draining = shard->coordinator->draining;
    pthread_mutex_unlock(&shard->coordinator->mu);

    follow_role(shard);
    shard->coordinator->ops->check(shard);
    task_end(&shard->strand);
}

void coordinator_post_check(struct coordinator_shard *shard)
{
    STI_ASSERT_LOCKED(&shard->coordinator->mu);
    if (!shard->check_posted && !shard->coordinator->stopping) { /* none may follow end_task */
        shard->check_posted = true;
        host_of(shard)->strand_post(host_of(shard)->ctx, &shard->strand, &shard->check_task);
    }
}

/* ---- time ------------------------------------------------------------------------------------ */

void coordinator_schedule(struct coordinator_shard *shard, uint64_t due_us)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    const struct sti_host *host = host_of(shard);

    due_us = MAX(due_us, shard->rest_us);
    if (shard->ending || shard->timer_us <= due_us) {
        return;
    }
    if (shard->timer_us != BROKER_NEVER && !host->timer_cancel(host->ctx, &shard->timer)) {
        return; /* the task is already posted, and schedules the next run itself */
    }

    shard->timer_us = due_us;
    host->timer_arm(host->ctx, &shard->timer, due_us);
}

static void timer_run(struct sti_task *task)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(task, struct coordinator_shard, timer.task);

    shard->tick_due_us = shard->timer_us;
    shard->timer_us = BROKER_NEVER;
    follow_role(shard);

    if (shard->state == COORDINATOR_SERVING && sti_now_us(host_of(shard)) < shard->rest_us) {
        coordinator_schedule(shard, shard->rest_us); /* the timer was armed during the last tick */
    } else if (shard->state == COORDINATOR_SERVING) {
        uint64_t visited = 0, due_us = shard->coordinator->ops->tick(shard, &visited);
        flush(shard); /* the pause begins after this work too */
        shard->rest_us = sti_now_us(host_of(shard)) + state_topic_tick_gap_us(visited);
        coordinator_schedule(shard, due_us);
    }
    task_end(&shard->strand);
}

/* ---- calls and operations -------------------------------------------------------------------- */

int coordinator_route(struct coordinator *coordinator, const char *key, int32_t *index,
                      int32_t *leader, struct sti_err *err)
{
    int rc = state_topic_find(&coordinator->topic, key, index, leader, err);
    if (rc == STI_OK && *leader != coordinator->broker->host->node->node_id) {
        return sti_err_set(err, STI_E_COORDINATOR_MOVED, "node %d coordinates %s %.120s", *leader,
                           coordinator->ops->key_name, key);
    }

    *leader = -1;
    return rc;
}

void coordinator_enqueue(struct coordinator_shard *shard, const struct sti_request *request,
                         struct sti_task *task)
{
    pthread_mutex_t *mu = &shard->coordinator->mu;
    pthread_mutex_lock(mu);
    state_topic_enqueue(&shard->calls, request, task);
    pthread_mutex_unlock(mu);
}

int coordinator_submit(struct coordinator *coordinator, int32_t index,
                       const struct sti_request *request, struct sti_task *task, bool quick,
                       struct coordinator_shard **shard, struct sti_err *err)
{
    STI_ASSERT(!quick || coordinator->ops->writes_after_each_call);

    pthread_mutex_lock(&coordinator->mu);
    struct coordinator_shard *found = coordinator_shard_get(coordinator, index);
    *shard = found;
    if (found != NULL && !quick) {
        state_topic_enqueue(&found->calls, request, task);
    }
    pthread_mutex_unlock(&coordinator->mu);

    if (found == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }

    /* A quick task may run on this thread, so the lock must be free by now. */
    if (quick && !state_topic_try_run(&found->calls, request, task)) {
        coordinator_enqueue(found, request, task);
    }
    return STI_OK;
}

static void operation_run(struct sti_task *task)
{
    struct coordinator_operation *op = STI_CONTAINER_OF(task, struct coordinator_operation, task);
    struct coordinator_shard *shard = op->shard;
    STI_ASSERT(shard->operations > 0);

    shard->operations--;
    op->done(op);
    task_end(&shard->strand);
}

void coordinator_operation_begin(struct coordinator_shard *shard,
                                 struct coordinator_operation *operation,
                                 void (*done)(struct coordinator_operation *operation))
{
    *operation =
        (struct coordinator_operation){.task.run = operation_run, .shard = shard, .done = done};
    shard->operations++;
}

void coordinator_operation_end(struct coordinator_operation *operation,
                               const struct sti_request *request)
{
    struct coordinator_shard *shard = operation->shard;

    if (request != NULL) {
        coordinator_enqueue(shard, request, &operation->task);
    } else {
        host_of(shard)->strand_post(host_of(shard)->ctx, &shard->strand, &operation->task);
    }
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

static void end_run(struct sti_task *task)
{
    struct coordinator_shard *shard = STI_CONTAINER_OF(task, struct coordinator_shard, end_task);
    const struct sti_host *host = host_of(shard);

    shard->draining = shard->ending = true;
    follow_role(shard);

    if (shard->timer_us != BROKER_NEVER && host->timer_cancel(host->ctx, &shard->timer)) {
        shard->timer_us = BROKER_NEVER;
    }
    task_end(&shard->strand);
}

struct coordinator_shard *coordinator_shard_get(struct coordinator *coordinator, int32_t index)
{
    STI_ASSERT_LOCKED(&coordinator->mu);
    if (coordinator->draining || index < 0 || index >= COORDINATOR_SHARDS_MAX) {
        return NULL;
    }
    if (coordinator->shards[index] != NULL) {
        return coordinator->shards[index];
    }

    struct coordinator_shard *shard = xcalloc(1, coordinator->ops->shard_size);
    coordinator_writer_init(shard, &shard->writer, written);
    shard->coordinator = coordinator;
    shard->index = index;
    shard->backlog.broker = coordinator->broker;
    shard->backlog.topic = coordinator->topic.name;
    shard->check_task.run = check_run;
    shard->end_task.run = end_run;
    shard->timer = (struct sti_timer){.task.run = timer_run, .strand = &shard->strand};
    shard->timer_us = BROKER_NEVER;
    shard->replay = (struct coordinator_replay){
        .strand = &shard->strand, .apply = replay_record, .done = replay_done};
    shard->calls.call_ended = call_ended;
    shard->calls.ran = calls_ran;
    state_topic_queue_init(&shard->calls, coordinator->broker, &shard->strand, &coordinator->mu);
    coordinator->ops->init(shard);
    sti_work_begin(coordinator->pending);
    coordinator->shards[index] = shard;
    return shard;
}

void coordinator_init(struct coordinator *coordinator, struct broker *broker,
                      const struct coordinator_ops *ops)
{
    coordinator->broker = broker;
    coordinator->ops = ops;
    pthread_mutex_init(&coordinator->mu, NULL);
    coordinator->pending = xcheck(sti_work_new());
}

void coordinator_drain(struct coordinator *coordinator)
{
    state_topic_stop(&coordinator->topic);

    pthread_mutex_lock(&coordinator->mu);
    coordinator->draining = true;

    for (int i = 0; i < COORDINATOR_SHARDS_MAX; i++) {
        if (coordinator->shards[i] != NULL) {
            coordinator_post_check(coordinator->shards[i]);
        }
    }
    pthread_mutex_unlock(&coordinator->mu);
}

void coordinator_stop(struct coordinator *coordinator)
{
    pthread_mutex_lock(&coordinator->mu);
    for (int i = 0; i < COORDINATOR_SHARDS_MAX && !coordinator->stopping; i++) {
        struct coordinator_shard *shard = coordinator->shards[i];
        if (shard != NULL) {
            host_of(shard)->strand_post(host_of(shard)->ctx, &shard->strand, &shard->end_task);
        }
    }

    coordinator->draining = coordinator->stopping = true;
    pthread_mutex_unlock(&coordinator->mu);
}

void coordinator_fini(struct coordinator *coordinator)
{
    for (int i = 0; i < COORDINATOR_SHARDS_MAX; i++) {
        if (coordinator->shards[i] != NULL) {
            coordinator->ops->fini(coordinator->shards[i]);
            state_topic_writer_fini(&coordinator->shards[i]->writer);
            free(coordinator->shards[i]);
        }
    }

    state_topic_fini(&coordinator->topic);
    sti_work_free(coordinator->pending);
    pthread_mutex_destroy(&coordinator->mu);
}
