/* job.c -- runs the steps of background work on a log: compaction, moves, refetches and replays. */
#include <stdlib.h>

#include "broker/partition/internal.h"

void broker_job_init(struct broker_job *job, struct broker_log *log)
{
    job->log = log;
    job->part = log->part;
    broker_partition_ref(job->part);
}

static void release_slice(struct broker_job *job)
{
    if (job->read.slice_count > 0) {
        sti_slice_release(&job->slice);
        job->read.slice_count = 0;
    }
}

void broker_job_finish(struct broker_job *job, void *memory)
{
    struct broker_partition *part = job->part;
    struct broker_log *log = job->log;

    release_slice(job);
    free(memory);
    broker_log_put(log); /* the broker may be freed after this */
    broker_partition_unref(part);
}

bool broker_job_ok(struct broker_job *job, int status, const struct sti_err *err)
{
    if (status != STI_OK && job->status == STI_OK) {
        if (err == NULL || err->msg[0] == '\0') {
            sti_err_set(&job->err, status, "%s", sti_status_text(status));
        } else if (err != &job->err) {
            job->err = *err;
        }
        job->status = job->err.code = status;
    }
    return job->status == STI_OK;
}

/* True if the next step may run. */
static bool may_continue(struct broker_job *job)
{
    if (job->status != STI_OK || job->step == NULL) {
        return false;
    }

    struct broker_partition_snapshot snapshot = broker_partition_snapshot(job->part);
    sti_err_clear(&job->err);

    int rc = STI_OK;
    if (snapshot.closing) {
        rc = STI_E_CANCELLED; /* the close waits for the job's reference to the log */
    } else if (job->check != NULL) {
        rc = job->check(job, &snapshot);
    }
    return broker_job_ok(job, rc, &job->err);
}

static void step_run(struct sti_task *task)
{
    struct broker_job *job = STI_CONTAINER_OF(task, struct broker_job, timer.task);
    if (may_continue(job)) {
        job->step(job);
        return;
    }

    if (job->staged != NULL) {
        (void)job->log->vt->close(job->staged, NULL);
        job->staged = NULL;
    }
    job->end(job);
}

void broker_job_next(struct broker_job *job, broker_job_step *step, uint64_t delay_us)
{
    const struct sti_host *host = job->part->broker->host;
    uint64_t now_us = sti_now_us(host);
    uint64_t due_us = MAX(job->due_us, now_us + delay_us);

    job->step = step;
    job->timer.task.run = step_run;

    if (due_us > now_us) {
        host->timer_arm(host->ctx, &job->timer, due_us);
    } else if (job->timer.strand != NULL) {
        host->strand_post(host->ctx, job->timer.strand, &job->timer.task);
    } else {
        host->post(host->ctx, &job->timer.task);
    }
}

void broker_job_continue(struct broker_job *job, int status, broker_job_step *step)
{
    (void)broker_job_ok(job, status, &job->err);
    broker_job_next(job, step, 0);
}

static void exclusive_run(struct sti_task *task)
{
    struct broker_job *job = STI_CONTAINER_OF(task, struct broker_job, timer.task);
    struct broker_partition *part = job->part; /* the strand keeps it alive if the job ends */

    /* A move may have replaced the log while this task waited. */
    if (job->log != part->log) {
        (void)broker_job_ok(job, STI_E_CANCELLED, NULL);
    }

    if (may_continue(job)) {
        job->step(job);
    } else {
        /* `end` runs as an ordinary step, so that appends do not wait for it. */
        broker_job_next(job, NULL, 0);
    }
    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
}

void broker_job_exclusive(struct broker_job *job, broker_job_step *step)
{
    job->step = step;
    job->timer.task.run = exclusive_run;
    if (!broker_log_try_pause_appends(job->part, &job->timer.task, BROKER_PAUSE_TASK)) {
        broker_job_continue(job, STI_E_CANCELLED, NULL);
    }
}

static void io_done(struct broker_job *job, int status, const struct sti_err *err)
{
    (void)broker_job_ok(job, status, err);
    broker_job_next(job, job->step, 0);
}

static void read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    struct broker_job *job = STI_CONTAINER_OF(op, struct broker_job, read);

    /* Retention may delete segments while a job reads the log. */
    if (status == STI_E_OFFSET_OUT_OF_RANGE && job->skips_deleted) {
        status = STI_OK;
    }
    io_done(job, status, err);
}

void broker_job_read(struct broker_job *job, int64_t from, int64_t to, uint64_t max_bytes,
                     broker_job_step *step)
{
    release_slice(job);
    job->step = step;

    job->read = (struct sti_storage_read){.struct_size = sizeof job->read,
                                          .flags = STI_READ_MEMORY,
                                          .offset = from,
                                          .end_offset = to,
                                          .max_bytes = max_bytes,
                                          .slices = &job->slice,
                                          .slice_max = 1,
                                          .done = read_done};
    if (from >= to) {
        read_done(&job->read, STI_OK, NULL);
        return;
    }

    int rc = job->log->vt->read(job->log->store, &job->read);
    if (rc != STI_OK) {
        read_done(&job->read, rc, NULL);
    }
}

static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err)
{
    struct broker_job *job = STI_CONTAINER_OF(op, struct broker_job, append);
    release_slice(job); /* a paused move must not keep the space of a deleted segment */
    io_done(job, status, err);
}

void broker_job_append(struct broker_job *job, struct broker_log *log,
                       const struct sti_storage_append *op, broker_job_step *step)
{
    job->step = step;
    job->append = *op;
    job->append.struct_size = sizeof job->append;
    job->append.done = append_done;

    int rc;
    if (log != NULL) {
        rc = log->vt->append(log->store, &job->append);
    } else {
        rc = job->log->vt->append(job->staged, &job->append);
    }
    if (rc != STI_OK) {
        io_done(job, rc, NULL);
    }
}

static void sync_done(struct sti_storage_sync *op, int status, const struct sti_err *err)
{
    io_done(STI_CONTAINER_OF(op, struct broker_job, sync), status, err);
}

void broker_job_sync(struct broker_job *job, struct broker_log *log, broker_job_step *step)
{
    job->step = step;
    job->sync = (struct sti_storage_sync){.struct_size = sizeof job->sync, .done = sync_done};

    const struct sti_storage *vt = log != NULL ? log->vt : job->log->vt;
    if (vt->sync == NULL) { /* an engine that is not durable need not have it */
        io_done(job, STI_OK, NULL);
        return;
    }

    int rc = vt->sync(log != NULL ? log->store : job->staged, &job->sync);
    if (rc != STI_OK) {
        io_done(job, rc, NULL);
    }
}
