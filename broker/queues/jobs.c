/* jobs.c -- what a queue does outside its strand: loads and writes of its state, and dead letters.
 *
 * The runner of loads also reads the log: for its leader epochs, and for failed records that
 * compaction has removed.
 *
 * Each of the three has a runner, with one job at a time. A job takes all work that has gathered.
 * After a failure the runner pauses, twice as long each time. Locks stay meanwhile, so workers do
 * not notice a new coordinator. The jobs of a group in each runner are limited too.
 */
#include <string.h>

#include "broker/queues/dead_letter.h"
#include "broker/queues/internal.h"
#include "lib/base/xalloc.h"

enum {
    PAUSE_MIN_US = 10000,
    PAUSE_SHORT_US = 160000, /* the longest pause during the first QUICK_RETRIES */
    PAUSE_MAX_US = 2000000,
    QUICK_RETRIES = 24,  /* they last longer than a failover */
    QUIET_FAILURES = 8,  /* a failure is reported only after this many */
    LETTERS_MAX = 4096,  /* records in one job */
    SEARCHED_MAX = 1024, /* likewise, for a search in a compacted log */
    SMALL_RANGES = 64,   /* a larger state is paced: see pace_writes */
    RANGES_PER_US = 2,   /* about 6 MB/s, far less than compaction can remove */
    BURST_US = 100000
};

static const uint32_t running_max[QUEUE_RUNNERS] = {
    [QUEUE_LOADS] = 64, [QUEUE_WRITES] = 256, [QUEUE_LETTERS] = 4};

struct queue_job {
    struct sti_task task; /* ends it on the strand */
    struct queue_partition *queue;
    enum queue_runner_kind kind;
    /* Apply the result. Returns false after a failure. */
    bool (*apply)(struct queue_job *job);
    struct queue_client *payer;       /* holds a reference */
    struct buffer ranges, shelf;      /* of struct group_queue_range */
    struct queue_payer *letter_payer; /* not valid once the job is obsolete */
    size_t charged;
    uint64_t change; /* active_state->changes at its start */
    union {
        struct group_queue_store store;
        struct queue_dead_letters letters;
        struct {
            struct fair_task fair_task;
            struct sti_err err;
        } epochs;
        struct {
            struct fair_task fair_task;
            int64_t end; /* the result of queue_find_compacted, whose ranges go to `shelf` */
        } search;
    };
};

static const struct group_queue_range *ranges_of(const struct queue_job *job, uint32_t *count)
{
    *count = (uint32_t)(job->ranges.len / sizeof(struct group_queue_range));
    return (const void *)job->ranges.data;
}

static bool keeps_failing(const struct queue_job *job)
{
    return job->queue->active_state->runners[job->kind].failures >= QUIET_FAILURES;
}

/* Charge a job whose ranges are complete. It frees memory in the end, so it is never refused. */
static void job_charge(struct queue_job *job)
{
    job->charged = sizeof *job + job->ranges.capacity + job->shelf.capacity;
    pool_force(job->payer->account, job->charged);
}

/* ---- the stored state ------------------------------------------------------------------------ */

/* @thread any */
static void store_done(struct group_queue_store *call)
{
    struct queue_job *job = STI_CONTAINER_OF(call, struct queue_job, store);

    if (call->operation == GROUP_QUEUE_LOAD && call->status == STI_OK) {
        buffer_put(&job->ranges, call->state.ranges,
                   call->state.range_count * sizeof *call->state.ranges);
        call->state.ranges = ranges_of(job, &call->state.range_count);
    }

    if (job->ranges.failed || job->shelf.failed) {
        call->status = queue_no_memory(&call->err);
    }
    queue_post(job->queue->group, &job->task);
}

static void store_start(struct queue_job *job, enum group_queue_operation operation)
{
    struct queue_partition *queue = job->queue;

    job->store = (struct group_queue_store){.operation = operation,
                                            .group = queue->group->name,
                                            .partition = queue->part->index,
                                            .leader_epoch = queue->leader_epoch,
                                            .version = queue->version,
                                            .sequence = ++queue->sequence,
                                            .payer = &job->payer->request,
                                            .state = {.end = queue->active_state->records.end,
                                                      .last_epoch = queue->last_epoch,
                                                      .dead = queue->dead},
                                            .done = store_done};
    memcpy(job->store.topic_id, queue->part->topic_id, sizeof job->store.topic_id);
    job->store.state.ranges = ranges_of(job, &job->store.state.range_count);
    job->store.state.shelf = (const void *)job->shelf.data;
    job->store.state.shelf_count = (uint32_t)(job->shelf.len / sizeof(struct group_queue_range));
    if (job->shelf.len > 0) {
        queue->active_state->shelf_id = queue->sequence;
    }
    if (queue->active_state->records.shelved > 0) {
        job->store.state.shelf_id = queue->active_state->shelf_id;
    }
    job_charge(job);

    if (job->ranges.failed || job->shelf.failed) {
        store_done(&job->store);
    } else {
        group_queue_store(queue->group->broker, &job->store);
    }
}

/* Log the failure of a load or a write, if it lasts. @return false */
static bool store_failed(const struct queue_job *job, struct sti_err *err)
{
    if (keeps_failing(job)) {
        (void)sti_err_wrap(err, err->code, "cannot %s the state of a queue group",
                           job->kind == QUEUE_LOADS ? "load" : "store");
        queue_warn(job->queue, "queue_state_not_stored", err->msg);
    }
    return false;
}

static bool has_no_state(int status)
{
    return status == STI_E_NOT_FOUND || status == STI_E_PRECONDITION;
}

static bool load_apply(struct queue_job *job)
{
    struct queue_partition *queue = job->queue;
    struct group_queue_store *call = &job->store;
    uint64_t unfinished = 0;

    queue->active_state->load_status = call->status;
    if (has_no_state(call->status)) { /* fetches wait, because a heartbeat may create the state */
        struct queue_view view = {.leader_hint = -1};
        queue->active_state->reloads = false;
        (void)sti_err_set(&view.err, STI_E_NOT_FOUND, "the group has no locks in this partition");

        LIST_FOR_EACH_SAFE (pending, &queue->active_state->pending_acks, struct queue_pending_ack,
                            node) {
            queue_ack_fail(pending, &view);
        }
        return false;
    }

    for (uint32_t i = 0; call->status == STI_OK && i < call->state.range_count; i++) {
        unfinished += (uint64_t)(call->state.ranges[i].last - call->state.ranges[i].first) + 1;
    }

    if (call->status != STI_OK ||
        queue_reserve(queue, job->payer->account, unfinished, &call->err) != STI_OK) {
        return store_failed(job, &call->err);
    }

    queue_records_restore(&queue->active_state->records, &call->state);
    queue->last_epoch = call->state.last_epoch >= 0 ? call->state.last_epoch : queue->leader_epoch;
    queue->dead = call->state.dead;
    queue->version = call->version;
    queue->phase = QUEUE_LOADED;
    (void)queue_compare_with_log(queue);
    return true;
}

static bool write_apply(struct queue_job *job)
{
    struct queue_active_state *active_state = job->queue->active_state;

    if (job->store.status == STI_E_STALE_EPOCH || has_no_state(job->store.status)) {
        queue_unload(job->queue, NULL);
        return true;
    }

    if (job->store.status != STI_OK) {
        if (job->shelf.len > 0 || job->shelf.failed) {
            active_state->records.shelf_is_stale = true;
        }
        return store_failed(job, &job->store.err);
    }

    active_state->stored = job->change;
    queue_records_stored(&active_state->records);

    LIST_FOR_EACH_SAFE (pending, &active_state->pending_acks, struct queue_pending_ack, node) {
        if (pending->change > active_state->stored) {
            break;
        }
        queue_ack_end(pending);
    }

    return true;
}

/* ---- the leader epochs of the log ------------------------------------------------------------ */

/* @thread executor, in a turn that may wait for the disk */
static void epochs_run(struct sti_task *task)
{
    struct queue_job *job = STI_CONTAINER_OF(task, struct queue_job, epochs.fair_task.task);
    struct broker_partition *part = job->queue->part;
    struct broker_log *log = broker_log_get(part);

    (void)sti_err_set(&job->epochs.err, STI_E_UNAVAILABLE, "the log is being changed");
    if (log != NULL) {
        (void)broker_epochs_load(part, log, &job->epochs.err);
        broker_log_put(log);
    }

    fair_queue_leave(&part->broker->fair_queues.reads, job->epochs.fair_task.client_key);
    queue_post(job->queue->group, &job->task);
}

static bool epochs_apply(struct queue_job *job)
{
    return queue_compare_with_log(job->queue) || store_failed(job, &job->epochs.err);
}

static void epochs_start(struct queue_job *job)
{
    job->epochs.fair_task.task.run = epochs_run;
    job->epochs.fair_task.client_key = client_key_of(&job->payer->request);
    job_charge(job);
    fair_queue_enter(&job->queue->group->broker->fair_queues.reads, &job->epochs.fair_task);
}

/* ---- failed records in a compacted log ------------------------------------------------------- */

/* True if compaction may have removed a failed record of a ready queue since the last search. */
static bool needs_search(struct queue_partition *queue)
{
    struct queue_active_state *active_state = queue->active_state;
    if (active_state->records.in_state[QUEUE_FAILED] == 0) {
        return false;
    }

    /* A search that has begun ends first, so that frequent compactions cannot starve it. */
    if (active_state->search_from >= active_state->compacted_end) {
        int64_t end = broker_partition_snapshot(queue->part).compacted.end;
        active_state->search_from = end == active_state->compacted_end ? end : 0;
        active_state->compacted_end = end;
    }
    return active_state->search_from < active_state->compacted_end;
}

/* @thread executor, in a turn that may wait for the disk */
static void search_run(struct sti_task *task)
{
    struct queue_job *job = STI_CONTAINER_OF(task, struct queue_job, search.fair_task.task);
    struct broker_partition *part = job->queue->part;
    uint32_t count;
    const struct group_queue_range *ranges = ranges_of(job, &count);

    job->search.end =
        count == 0 ? INT64_MAX : queue_find_compacted(part, ranges, count, &job->shelf);
    fair_queue_leave(&part->broker->fair_queues.reads, job->search.fair_task.client_key);
    queue_post(job->queue->group, &job->task);
}

static bool search_apply(struct queue_job *job)
{
    struct queue_partition *queue = job->queue;
    const struct group_queue_range *missing = (const void *)job->shelf.data;
    size_t count = job->shelf.len / sizeof *missing;
    uint64_t deleted = 0;

    if (job->search.end < 0 || job->ranges.failed || job->shelf.failed) {
        return false;
    }

    for (size_t i = 0; i < count; i++) {
        deleted += queue_records_finish_failed(&queue->active_state->records, missing[i].first,
                                               missing[i].last);
    }
    if (deleted > 0) {
        queue_report_loss(queue, QUEUE_DELETED, deleted, missing[count - 1].last);
        queue_changed(queue);
    }

    queue->active_state->search_from = job->search.end;
    return true;
}

static void search_start(struct queue_job *job)
{
    const struct queue_active_state *active_state = job->queue->active_state;

    queue_records_list_failed(&active_state->records, active_state->search_from,
                              active_state->compacted_end - 1, SEARCHED_MAX, &job->ranges);
    job->search.fair_task.task.run = search_run;
    job->search.fair_task.client_key = client_key_of(&job->payer->request);
    job_charge(job);
    fair_queue_enter(&job->queue->group->broker->fair_queues.reads, &job->search.fair_task);
}

/* ---- dead letters ---------------------------------------------------------------------------- */

/* @thread any */
static void letters_done(struct queue_dead_letters *call)
{
    struct queue_job *job = STI_CONTAINER_OF(call, struct queue_job, letters);
    queue_post(job->queue->group, &job->task);
}

/* True if a queue has room for failed records that it need not keep. At the limits on their number
 * and memory it delivers no new records, and workers that reject many jobs must not stop it. */
static bool has_spare_room(const struct queue_active_state *active_state)
{
    const struct pool_account *account = active_state->records_account;
    return active_state->records.in_state[QUEUE_FAILED] < GROUP_QUEUE_RANGES_MAX / 2 &&
           (account == NULL || !pool_is_crowded(account));
}

/* End the records of a successful job. Those without a dead letter become failed, and so do those
 * that were too large to be copied. A record whose deliveries are used up is kept even without spare
 * room, because an outage can do that to any job.
 * @return the number of the records without a dead letter that are kept */
static uint32_t letters_end_records(struct queue_partition *queue,
                                    const struct queue_dead_letters *call)
{
    struct queue_records *records = &queue->active_state->records;
    bool keeps = call->dropped + call->oversized_count > 0 &&
                 queue->group->broker->groups->conf->keeps_failed;
    bool has_room = keeps && has_spare_room(queue->active_state);
    int64_t last_kept = -1, last_finished = -1;
    uint32_t kept = 0, oversized = 0, next = 0;

    for (uint32_t i = 0; i < call->range_count && call->ranges[i].first < call->end; i++) {
        const struct group_queue_range *range = &call->ranges[i];
        bool fails = keeps && (has_room || range->fate == GROUP_QUEUE_EXHAUSTED);

        for (; next < call->oversized_count && call->oversized[next] <= range->last; next++) {
            if (fails) {
                last_kept = call->oversized[next];
                oversized += queue_records_fail_dead(records, last_kept, last_kept);
            }
        }

        if (fails && call->dropped > 0) {
            last_kept = range->last;
            kept += queue_records_fail_dead(records, range->first, last_kept);
        } else {
            last_finished = MIN(range->last, call->end - 1);
            queue_records_finish_dead(records, range->first, last_finished);
        }
    }

    if (kept + oversized > 0) {
        queue_report_loss(queue, QUEUE_GIVEN_UP, kept + oversized, last_kept);
    }
    uint32_t without_copy = call->dropped + call->oversized_count;
    if (without_copy > kept + oversized) {
        queue_report_loss(queue, QUEUE_DROPPED, without_copy - kept - oversized, last_finished);
    }
    return kept;
}

static bool letters_apply(struct queue_job *job)
{
    struct queue_partition *queue = job->queue;
    const struct queue_dead_letters *call = &job->letters;
    if (call->status != STI_OK) {
        if (keeps_failing(job)) {
            queue_report_letters(queue, &call->err);
        }
        return false;
    }

    uint32_t kept = letters_end_records(queue, call);
    queue_payer_release(job->letter_payer, call->written + call->dropped);

    /* A loaded state may have any count, and the coordinator refuses a negative one. */
    queue->dead += MIN((int64_t)call->written + call->dropped - kept, INT64_MAX - queue->dead);
    queue_count(queue->group, QUEUE_DEAD_LETTERS, call->written);
    queue_report_letters(queue, NULL);
    queue_changed(queue);
    return true;
}

static void letters_start(struct queue_job *job)
{
    struct queue_partition *queue = job->queue;
    job->letters = (struct queue_dead_letters){.group = queue->group->name,
                                               .topic = queue->part->topic,
                                               .partition = queue->part->index,
                                               .done = letters_done};
    memcpy(job->letters.topic_id, queue->part->topic_id, sizeof job->letters.topic_id);

    job->letter_payer = queue_payers_next(queue, LETTERS_MAX, &job->ranges, &job->letters.err);
    if (job->letter_payer == NULL) {
        job->letters.status = job->letters.err.code;
        letters_done(&job->letters);
        return;
    }

    queue_client_unref(job->payer);
    job->payer = queue_client_ref(job->letter_payer->client);
    job->letters.worker = &job->payer->request;
    job->letters.ranges = ranges_of(job, &job->letters.range_count);
    job_charge(job);
    queue_dead_letters_write(queue->group->broker, &job->letters);
}

/* ---- runners --------------------------------------------------------------------------------- */

static void runner_pause(struct queue_runner *runner, uint64_t now_us)
{
    uint64_t most_us = runner->failures < QUICK_RETRIES ? PAUSE_SHORT_US : PAUSE_MAX_US;
    uint64_t pause_us = (uint64_t)PAUSE_MIN_US << MIN(runner->failures, (uint32_t)QUICK_RETRIES);
    runner->retry_us = now_us + MIN(pause_us, most_us);
    runner->failures++;
}

void queue_runners_wake(struct queue_group *group)
{
    for (int kind = 0; kind < QUEUE_RUNNERS; kind++) {
        struct queue_runner *runner =
            LIST_OBJECT(list_first(&group->runners[kind].waiting), struct queue_runner, node);
        if (runner != NULL && group->runners[kind].running < running_max[kind]) {
            queue_wake(group, &runner->queue->task);
        }
    }
}

/* Repeat a failed load only for calls, because no quota limits what an idle session causes. The
 * session partitions of idle sessions become ready, so that their next call activates the queue
 * again. */
static void dismiss_idle_waiters(struct queue_partition *queue)
{
    LIST_FOR_EACH_SAFE (session_part, &queue->waiters, struct queue_session_part, node) {
        if (session_part->session->call == NULL) {
            list_remove(&session_part->node);
            list_push_back(&session_part->session->ready, &session_part->node);
        }
    }
    queue->active_state->dormant = list_is_empty(&queue->waiters);
}

static void job_end(struct sti_task *task)
{
    struct queue_job *job = STI_CONTAINER_OF(task, struct queue_job, task);
    struct queue_group *group = job->queue->group;
    struct queue_runner *runner = &job->queue->active_state->runners[job->kind];
    queue_enter(group);
    queue_wake(group, &job->queue->task); /* first, so that waiting workers get released records */
    if (runner->obsolete || job->apply(job)) {
        runner->failures = 0;
    } else {
        runner_pause(runner, group->now_us);
        if (job->kind == QUEUE_LOADS && job->queue->phase != QUEUE_READY) {
            dismiss_idle_waiters(job->queue);
        }
    }

    runner->running = runner->obsolete = false;
    group->runners[job->kind].running--;
    pool_give(job->payer->account, job->charged);
    queue_client_unref(job->payer);
    free(job->ranges.data);
    free(job->shelf.data);
    free(job);
}

/* Delay the write after a large one, so that it gathers more changes. Each write has the whole
 * state, except its shelf. So a group could otherwise outrun the compaction of the offsets topic, and stall for
 * seconds. */
static void pace_writes(const struct queue_job *job)
{
    struct queue_group *group = job->queue->group;
    size_t count = (job->ranges.len + job->shelf.len) / sizeof(struct group_queue_range);

    if (count > SMALL_RANGES) {
        group->paced_us = MAX(group->paced_us, group->now_us) + count / RANGES_PER_US;
        job->queue->active_state->runners[QUEUE_WRITES].retry_us =
            MAX(group->paced_us, (uint64_t)BURST_US) - BURST_US;
    }
}

static void job_start(struct queue_partition *queue, enum queue_runner_kind kind)
{
    struct queue_job *job = xcalloc(1, sizeof *job);
    job->task.run = job_end;
    job->queue = queue;
    job->kind = kind;
    job->payer = queue_client_ref(queue->active_state->payer);
    job->change = queue->active_state->changes;
    queue->active_state->runners[kind].running = true;
    queue->group->runners[kind].running++;

    if (kind == QUEUE_LETTERS) {
        job->apply = letters_apply;
        letters_start(job);
    } else if (kind == QUEUE_WRITES) {
        job->apply = write_apply;
        queue_records_snapshot(&queue->active_state->records, &job->ranges, &job->shelf);
        pace_writes(job);
        store_start(job, GROUP_QUEUE_WRITE);
    } else if (queue->phase == QUEUE_UNLOADED) {
        job->apply = load_apply;
        store_start(job, GROUP_QUEUE_LOAD);
    } else if (queue->phase == QUEUE_READY) {
        job->apply = search_apply;
        search_start(job);
    } else {
        job->apply = epochs_apply;
        epochs_start(job);
    }
}

/* Start a job if it is needed and has its turn. @return as queue_jobs_start */
static uint64_t runner_run(struct queue_partition *queue, enum queue_runner_kind kind, bool needed)
{
    struct queue_group *group = queue->group;
    struct queue_runner *runner = &queue->active_state->runners[kind];
    struct list *waiting = &group->runners[kind].waiting;

    if (!needed || runner->running) {
        list_remove(&runner->node);
        return BROKER_NEVER;
    }

    if (group->now_us < runner->retry_us) {
        return runner->retry_us;
    }
    if (!list_is_linked(&runner->node)) {
        list_push_back(waiting, &runner->node);
    }

    if (list_first(waiting) == &runner->node && group->runners[kind].running < running_max[kind]) {
        list_remove(&runner->node);
        job_start(queue, kind);
    }

    return BROKER_NEVER;
}

uint64_t queue_jobs_start(struct queue_partition *queue, bool serves)
{
    const struct queue_active_state *active_state = queue->active_state;
    bool ready = queue->phase == QUEUE_READY;
    bool is_fetched = queue->session_part_count > 0 && !active_state->dormant;
    bool is_used =
        is_fetched || !list_is_empty(&active_state->pending_acks) || active_state->reloads;

    uint64_t load_us =
        runner_run(queue, QUEUE_LOADS, serves && (ready ? needs_search(queue) : is_used));
    uint64_t write_us =
        runner_run(queue, QUEUE_WRITES, active_state->stored < active_state->changes);
    uint64_t letters_us = runner_run(
        queue, QUEUE_LETTERS, serves && ready && active_state->records.in_state[QUEUE_DEAD] > 0);
    return MIN(load_us, MIN(write_us, letters_us));
}
