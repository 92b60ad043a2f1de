/* jobs.c -- what a queue does outside its strand: loads and writes of its state, and dead letters.
 *
 * Each of the three has a runner, with one job at a time. A job takes all work that has gathered. After
 * a failure the runner pauses, twice as long each time. Locks stay meanwhile, so workers do not notice
 * a new coordinator. The jobs of a group in each runner are limited too.
 */
#include <string.h>

#include "broker/queues/dead_letter.h"
#include "broker/queues/internal.h"

enum {
    PAUSE_MIN_US = 10000,
    PAUSE_SHORT_US = 160000, /* the longest pause during the first QUICK_RETRIES */
    PAUSE_MAX_US = 2000000,
    QUICK_RETRIES = 24, /* they last longer than a failover */
    QUIET_FAILURES = 8, /* a failure is reported only after this many */
    LETTERS_MAX = 4096, /* records in one job */
    SMALL_RANGES = 64,  /* a larger state is paced: see pace_writes */
    RANGES_PER_US = 2,  /* about 6 MB/s, far less than compaction can remove */
    BURST_US = 100000
};

static const uint32_t running_max[QUE_RUNNERS] = {
    [QUE_LOADS] = 64, [QUE_WRITES] = 256, [QUE_LETTERS] = 4};

struct que_job {
    struct sti_task task; /* ends it on the strand */
    struct que_queue *queue;
    enum que_runner_kind kind;
    /* Apply the result. Returns false after a failure. */
    bool (*apply)(struct que_job *job);
    struct que_client *payer;       /* holds a reference */
    struct buffer ranges;           /* of struct grp_queue_range */
    struct que_payer *letter_payer; /* not valid once the job is obsolete */
    size_t charged;
    uint64_t change; /* activity->changes at its start */
    union {
        struct grp_queue_store store;
        struct que_dead_letters letters;
        struct {
            struct fair_task turn;
            struct sti_err err;
        } epochs;
    };
};

static const struct grp_queue_range *ranges_of(const struct que_job *job, uint32_t *count)
{
    *count = (uint32_t)(job->ranges.len / sizeof(struct grp_queue_range));
    return (const void *)job->ranges.data;
}

static bool keeps_failing(const struct que_job *job)
{
    return job->queue->activity->runners[job->kind].failures >= QUIET_FAILURES;
}

/* Charge a job whose ranges are complete. It frees memory in the end, so it is never refused. */
static void job_charge(struct que_job *job)
{
    job->charged = sizeof *job + job->ranges.capacity;
    pool_force(job->payer->account, job->charged);
}

/* ---- the stored state ------------------------------------------------------------------------ */

/* @thread any */
static void store_done(struct grp_queue_store *call)
{
    struct que_job *job = STI_CONTAINER_OF(call, struct que_job, store);
    if (call->operation == GRP_QUEUE_LOAD && call->status == STI_OK) {
        buffer_put(&job->ranges, call->state.ranges,
                   call->state.range_count * sizeof *call->state.ranges);
        call->state.ranges = ranges_of(job, &call->state.range_count);
    }
    if (job->ranges.failed) {
        call->status = que_no_memory(&call->err);
    }
    que_post(job->queue->group, &job->task);
}

static void store_start(struct que_job *job, enum grp_queue_operation operation)
{
    struct que_queue *queue = job->queue;
    job->store = (struct grp_queue_store){.operation = operation,
                                          .group = queue->group->name,
                                          .partition = queue->part->index,
                                          .leader_epoch = queue->leader_epoch,
                                          .version = queue->version,
                                          .sequence = ++queue->sequence,
                                          .payer = &job->payer->request,
                                          .state = {.end = queue->activity->records.end,
                                                    .last_epoch = queue->last_epoch,
                                                    .dead = queue->dead},
                                          .done = store_done};
    memcpy(job->store.topic_id, queue->part->topic_id, sizeof job->store.topic_id);
    job->store.state.ranges = ranges_of(job, &job->store.state.range_count);
    job_charge(job);
    if (job->ranges.failed) {
        store_done(&job->store);
    } else {
        grp_queue_store(queue->group->broker, &job->store);
    }
}

/* Log the failure of a load or a write, if it lasts. @return false */
static bool store_failed(const struct que_job *job, struct sti_err *err)
{
    if (keeps_failing(job)) {
        (void)sti_err_wrap(err, err->code, "cannot %s the state of a queue group",
                           job->kind == QUE_LOADS ? "load" : "store");
        que_warn(job->queue, "queue_state_not_stored", err->msg);
    }
    return false;
}

static bool has_no_state(int status)
{
    return status == STI_E_NOT_FOUND || status == STI_E_PRECONDITION;
}

static bool load_apply(struct que_job *job)
{
    struct que_queue *queue = job->queue;
    struct grp_queue_store *call = &job->store;
    uint64_t unfinished = 0;
    queue->activity->load_status = call->status;
    if (has_no_state(call->status)) { /* fetches wait, because a heartbeat may create the state */
        struct que_view view = {.leader_hint = -1};
        queue->activity->reloads = false;
        (void)sti_err_set(&view.err, STI_E_NOT_FOUND, "the group has no locks in this partition");
        LIST_FOR_EACH_SAFE (pending, &queue->activity->pending_acks, struct que_pending_ack, node) {
            que_ack_fail(pending, &view);
        }
        return false;
    }
    for (uint32_t i = 0; call->status == STI_OK && i < call->state.range_count; i++) {
        unfinished += (uint64_t)(call->state.ranges[i].last - call->state.ranges[i].first) + 1;
    }
    if (call->status != STI_OK ||
        que_reserve(queue, job->payer->account, unfinished, &call->err) != STI_OK) {
        return store_failed(job, &call->err);
    }
    que_records_restore(&queue->activity->records, &call->state);
    queue->last_epoch = call->state.last_epoch >= 0 ? call->state.last_epoch : queue->leader_epoch;
    queue->dead = call->state.dead;
    queue->version = call->version;
    queue->phase = QUE_LOADED;
    (void)que_compare_with_log(queue);
    return true;
}

static bool write_apply(struct que_job *job)
{
    struct que_activity *activity = job->queue->activity;
    if (job->store.status == STI_E_STALE_EPOCH || has_no_state(job->store.status)) {
        que_unload(job->queue, NULL);
        return true;
    }
    if (job->store.status != STI_OK) {
        return store_failed(job, &job->store.err);
    }
    activity->stored = job->change;
    que_records_stored(&activity->records);
    LIST_FOR_EACH_SAFE (pending, &activity->pending_acks, struct que_pending_ack, node) {
        if (pending->change > activity->stored) {
            break;
        }
        que_ack_end(pending);
    }
    return true;
}

/* ---- the leader epochs of the log ------------------------------------------------------------ */

/* @thread executor, in a turn that may wait for the disk */
static void epochs_run(struct sti_task *task)
{
    struct que_job *job = STI_CONTAINER_OF(task, struct que_job, epochs.turn.task);
    struct brk_partition *part = job->queue->part;
    struct brk_log *log = brk_log_get(part);
    (void)sti_err_set(&job->epochs.err, STI_E_UNAVAILABLE, "the log is being changed");
    if (log != NULL) {
        (void)brk_epochs_load(part, log, &job->epochs.err);
        brk_log_put(log);
    }
    fair_queue_leave(&part->broker->fair_queues.reads, job->epochs.turn.owner);
    que_post(job->queue->group, &job->task);
}

static bool epochs_apply(struct que_job *job)
{
    return que_compare_with_log(job->queue) || store_failed(job, &job->epochs.err);
}

static void epochs_start(struct que_job *job)
{
    job->epochs.turn.task.run = epochs_run;
    job->epochs.turn.owner = client_key_of(&job->payer->request);
    job_charge(job);
    fair_queue_enter(&job->queue->group->broker->fair_queues.reads, &job->epochs.turn);
}

/* ---- dead letters ---------------------------------------------------------------------------- */

/* @thread any */
static void letters_done(struct que_dead_letters *call)
{
    struct que_job *job = STI_CONTAINER_OF(call, struct que_job, letters);
    que_post(job->queue->group, &job->task);
}

static bool letters_apply(struct que_job *job)
{
    struct que_queue *queue = job->queue;
    const struct que_dead_letters *call = &job->letters;
    int64_t last = -1;
    if (call->status != STI_OK) {
        if (keeps_failing(job)) {
            que_report_letters(queue, &call->err);
        }
        return false;
    }
    for (uint32_t i = 0; i < call->range_count && call->ranges[i].first < call->end; i++) {
        last = MIN(call->ranges[i].last, call->end - 1);
        que_records_finish_dead(&queue->activity->records, call->ranges[i].first, last);
    }
    que_payer_release(job->letter_payer, call->written + call->dropped);

    queue->dead += call->written + call->dropped;
    que_count(queue->group, QUE_DEAD_LETTERS, call->written);
    if (call->dropped > 0) {
        que_report_loss(queue, QUE_DROPPED, call->dropped, last);
    }
    que_report_letters(queue, NULL);
    que_changed(queue);
    return true;
}

static void letters_start(struct que_job *job)
{
    struct que_queue *queue = job->queue;
    job->letters = (struct que_dead_letters){.group = queue->group->name,
                                             .topic = queue->part->topic,
                                             .partition = queue->part->index,
                                             .done = letters_done};
    memcpy(job->letters.topic_id, queue->part->topic_id, sizeof job->letters.topic_id);

    job->letter_payer = que_payers_next(queue, LETTERS_MAX, &job->ranges, &job->letters.err);
    if (job->letter_payer == NULL) {
        job->letters.status = job->letters.err.code;
        letters_done(&job->letters);
        return;
    }

    que_client_unref(job->payer);
    job->payer = que_client_ref(job->letter_payer->client);
    job->letters.worker = &job->payer->request;
    job->letters.ranges = ranges_of(job, &job->letters.range_count);
    job_charge(job);
    que_dead_letters_write(queue->group->broker, &job->letters);
}

/* ---- runners --------------------------------------------------------------------------------- */

static void runner_pause(struct que_runner *runner, uint64_t now_us)
{
    uint64_t most_us = runner->failures < QUICK_RETRIES ? PAUSE_SHORT_US : PAUSE_MAX_US;
    uint64_t pause_us = (uint64_t)PAUSE_MIN_US << MIN(runner->failures, (uint32_t)QUICK_RETRIES);
    runner->retry_us = now_us + MIN(pause_us, most_us);
    runner->failures++;
}

void que_runners_wake(struct que_group *group)
{
    for (int kind = 0; kind < QUE_RUNNERS; kind++) {
        struct que_runner *runner =
            LIST_OBJECT(list_first(&group->runners[kind].waiting), struct que_runner, node);
        if (runner != NULL && group->runners[kind].running < running_max[kind]) {
            que_wake(group, &runner->queue->task);
        }
    }
}

/* Repeat a failed load only for calls, because no quota limits what an idle session causes. The
 * attachments of idle sessions become ready, so that their next call activates the queue again. */
static void dismiss_idle_waiters(struct que_queue *queue)
{
    LIST_FOR_EACH_SAFE (attachment, &queue->waiters, struct que_attachment, node) {
        if (attachment->session->call == NULL) {
            list_remove(&attachment->node);
            list_push_back(&attachment->session->ready, &attachment->node);
        }
    }
    queue->activity->dormant = list_is_empty(&queue->waiters);
}

static void job_end(struct sti_task *task)
{
    struct que_job *job = STI_CONTAINER_OF(task, struct que_job, task);
    struct que_group *group = job->queue->group;
    struct que_runner *runner = &job->queue->activity->runners[job->kind];
    que_enter(group);
    que_wake(group, &job->queue->task); /* first, so that waiting workers get released records */
    if (runner->obsolete || job->apply(job)) {
        runner->failures = 0;
    } else {
        runner_pause(runner, group->now_us);
        if (job->kind == QUE_LOADS) {
            dismiss_idle_waiters(job->queue);
        }
    }

    runner->running = runner->obsolete = false;
    group->runners[job->kind].running--;
    pool_give(job->payer->account, job->charged);
    que_client_unref(job->payer);
    free(job->ranges.data);
    free(job);
}

/* Delay the write after a large one, so that it gathers more changes. Each write has the whole state.
 * So a group could otherwise outrun the compaction of the offsets topic, and stall for seconds. */
static void pace_writes(const struct que_job *job)
{
    struct que_group *group = job->queue->group;
    uint32_t count;
    (void)ranges_of(job, &count);
    if (count > SMALL_RANGES) {
        group->paced_us = MAX(group->paced_us, group->now_us) + count / RANGES_PER_US;
        job->queue->activity->runners[QUE_WRITES].retry_us =
            MAX(group->paced_us, (uint64_t)BURST_US) - BURST_US;
    }
}

/* Returns false if memory has run out. */
static bool job_start(struct que_queue *queue, enum que_runner_kind kind)
{
    struct que_job *job = calloc(1, sizeof *job);
    if (job == NULL) {
        return false;
    }
    job->task.run = job_end;
    job->queue = queue;
    job->kind = kind;
    job->payer = que_client_ref(queue->activity->payer);
    job->change = queue->activity->changes;
    queue->activity->runners[kind].running = true;
    queue->group->runners[kind].running++;
    if (kind == QUE_LETTERS) {
        job->apply = letters_apply;
        letters_start(job);
    } else if (kind == QUE_WRITES) {
        job->apply = write_apply;
        que_records_snapshot(&queue->activity->records, &job->ranges);
        pace_writes(job);
        store_start(job, GRP_QUEUE_WRITE);
    } else if (queue->phase == QUE_UNLOADED) {
        job->apply = load_apply;
        store_start(job, GRP_QUEUE_LOAD);
    } else {
        job->apply = epochs_apply;
        epochs_start(job);
    }
    return true;
}

/* Start a job if it is needed and has its turn. @return as que_jobs_start */
static uint64_t runner_run(struct que_queue *queue, enum que_runner_kind kind, bool needed)
{
    struct que_group *group = queue->group;
    struct que_runner *runner = &queue->activity->runners[kind];
    struct list *waiting = &group->runners[kind].waiting;
    if (!needed || runner->running) {
        list_remove(&runner->node);
        return BRK_NEVER;
    }
    if (group->now_us < runner->retry_us) {
        return runner->retry_us;
    }
    if (!list_is_linked(&runner->node)) {
        list_push_back(waiting, &runner->node);
    }
    if (list_first(waiting) == &runner->node && group->runners[kind].running < running_max[kind]) {
        list_remove(&runner->node);
        if (!job_start(queue, kind)) {
            runner_pause(runner, group->now_us);
            return runner->retry_us;
        }
    }
    return BRK_NEVER;
}

uint64_t que_jobs_start(struct que_queue *queue, bool serves)
{
    const struct que_activity *activity = queue->activity;
    bool ready = queue->phase == QUE_READY;
    bool is_fetched = queue->attachment_count > 0 && !activity->dormant;
    bool is_used = is_fetched || !list_is_empty(&activity->pending_acks) || activity->reloads;

    uint64_t load_us = runner_run(queue, QUE_LOADS, serves && !ready && is_used);
    uint64_t write_us = runner_run(queue, QUE_WRITES, activity->stored < activity->changes);
    uint64_t letters_us =
        runner_run(queue, QUE_LETTERS, serves && ready && activity->records.in_state[QUE_DEAD] > 0);
    return MIN(load_us, MIN(write_us, letters_us));
}
