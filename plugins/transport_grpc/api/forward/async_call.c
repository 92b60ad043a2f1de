/* async_call.c -- runs the steps of a job; see async_call.h. */
#include "async_call.h"

/* ---- steps ---- */

static void run(struct sti_task *task)
{
    struct gsv_job *job = (struct gsv_job *)(void *)task;
    struct gsv_rpc *rpc = job->rpc;
    gsv_rpc_ref(rpc); /* the step may end the call */
    job->step(job);
    pthread_mutex_lock(&rpc->mu);
    bool again = job->running = job->again && !job->ended;
    job->again = false;
    pthread_mutex_unlock(&rpc->mu);
    if (again) {
        gsv_job_begin(job, false);
    }
    gsv_rpc_unref(rpc);
}

void gsv_job_begin(struct gsv_job *job, bool here)
{
    job->here = here;
    if (here) {
        run(&job->task);
    } else {
        gsv_rpc_post(job->rpc, &job->task);
    }
}

void gsv_job_wake(struct gsv_job *job, bool here)
{
    pthread_mutex_lock(&job->rpc->mu);
    bool begins = !job->running && !job->ended;
    job->again = job->running;
    job->running = job->running || begins;
    pthread_mutex_unlock(&job->rpc->mu);
    if (begins) {
        gsv_job_begin(job, here);
    }
}

static void on_timer(struct sti_task *task)
{
    struct gsv_job *job = STI_CONTAINER_OF(task, struct gsv_job, timer.task);
    struct gsv_rpc *rpc = job->rpc;
    pthread_mutex_lock(&rpc->mu);
    job->armed = false;
    pthread_mutex_unlock(&rpc->mu);
    gsv_job_wake(job, false);
    gsv_rpc_unref(rpc);
}

void gsv_job_wake_at(struct gsv_job *job, uint64_t due_us)
{
    const struct sti_host *host = job->rpc->gsv->host;
    pthread_mutex_lock(&job->rpc->mu);
    if (!job->armed) {
        job->armed = true;
        gsv_rpc_ref(job->rpc);
        host->timer_arm(host->ctx, &job->timer, due_us);
    } else if (due_us < job->timer.due_us && host->timer_cancel(host->ctx, &job->timer)) {
        host->timer_arm(host->ctx, &job->timer, due_us);
    }
    pthread_mutex_unlock(&job->rpc->mu);
}

void *gsv_job_new(struct gsv_rpc *rpc, size_t size, void (*step)(struct gsv_job *job))
{
    struct gsv_job *job = net_arena_alloc(&rpc->arena, 1, size);
    if (job == NULL) {
        gsv_rpc_no_memory(rpc);
        gsv_rpc_unref(rpc);
        return NULL;
    }
    *job = (struct gsv_job){
        .task.run = run, .rpc = rpc, .step = step, .timer.task.run = on_timer, .running = true};
    pthread_mutex_lock(&rpc->mu);
    rpc->state = job;
    pthread_mutex_unlock(&rpc->mu);
    gsv_park(rpc);
    return job;
}

int gsv_job_check(struct gsv_job *job, struct sti_err *err)
{
    return __atomic_load_n(&job->rpc->request.cancelled, __ATOMIC_RELAXED) != 0
               ? sti_err_set(err, STI_E_CANCELLED, "the client has ended the call")
               : gsv_context_continues(job->rpc, err);
}

/* ---- events ---- */

void gsv_job_notify(struct gsv_rpc *rpc)
{
    pthread_mutex_lock(&rpc->mu);
    struct gsv_job *job = rpc->state;
    pthread_mutex_unlock(&rpc->mu);
    if (job != NULL) {
        gsv_job_wake(job, false);
    }
}

void gsv_job_received(struct gsv_rpc *rpc)
{
    struct gsv_job *job = rpc->state;
    sti_metric_add(gsv_metrics_of(rpc)->received_messages, rpc->payload.count > 0);
    bool here = job->quick && gsv_payload_len(&rpc->payload) <= GSV_INLINE_BYTES;
    pthread_mutex_lock(&rpc->mu);
    job->received = true;
    pthread_mutex_unlock(&rpc->mu);
    gsv_job_wake(job, here);
}

void gsv_job_sent(struct gsv_rpc *rpc)
{
    struct gsv_job *job = rpc->state;
    pthread_mutex_lock(&rpc->mu);
    bool awaited = job->awaits_sent;
    job->writing = job->awaits_sent = false;
    pthread_mutex_unlock(&rpc->mu);
    if (awaited || !job->quick) {
        gsv_job_wake(job, false);
    }
}

/* ---- messages ---- */

void gsv_job_read(struct gsv_job *job)
{
    pthread_mutex_lock(&job->rpc->mu);
    if (!job->reading) {
        job->reading = true;
        job->rpc->wire->read(job->rpc);
    }
    pthread_mutex_unlock(&job->rpc->mu);
}

bool gsv_job_receive(struct gsv_job *job)
{
    pthread_mutex_lock(&job->rpc->mu);
    bool received = job->received;
    if (received && job->here && gsv_payload_len(&job->rpc->payload) > GSV_INLINE_BYTES) {
        job->again = true;
        received = false;
    } else if (received) {
        job->received = job->reading = false;
    } else {
        gsv_job_read(job);
    }
    pthread_mutex_unlock(&job->rpc->mu);
    return received;
}

bool gsv_job_is_writing(struct gsv_job *job)
{
    pthread_mutex_lock(&job->rpc->mu);
    bool writing = job->writing && !job->rpc->closed; /* a closed call gets no gsv_sent */
    job->awaits_sent = writing;
    pthread_mutex_unlock(&job->rpc->mu);
    return writing;
}

int gsv_job_send(struct gsv_job *job, struct gsv_builder *builder, struct sti_err *err)
{
    struct gsv_rpc *rpc = job->rpc;
    struct gsv_message *message = gsv_builder_finish(builder, rpc->arena.account);
    pthread_mutex_lock(&rpc->mu);
    bool sent = job->writing =
        message != NULL && gsv_rpc_send(rpc, gsv_message_lend(message), message->count) == STI_OK;
    pthread_mutex_unlock(&rpc->mu);
    gsv_message_unref(message);
    return sent ? STI_OK : sti_err_set(err, STI_E_INTERNAL, "no memory for a response");
}

/* ---- the end ---- */

static void stop(struct gsv_job *job)
{
    const struct sti_host *host = job->rpc->gsv->host;
    pthread_mutex_lock(&job->rpc->mu);
    job->ended = true;
    bool cancelled = job->armed && host->timer_cancel(host->ctx, &job->timer);
    pthread_mutex_unlock(&job->rpc->mu);
    if (cancelled) {
        gsv_rpc_unref(job->rpc);
    }
}

void gsv_job_end(struct gsv_job *job, int code, const struct sti_err *err)
{
    stop(job);
    gsv_stream_end(job->rpc, code, err);
}

void gsv_job_answer(struct gsv_job *job, struct gsv_builder *builder)
{
    struct gsv_rpc *rpc = job->rpc;
    struct gsv_message *message = gsv_builder_finish(builder, rpc->arena.account);
    if (message == NULL) { /* the call may have had an effect */
        gsv_job_end(job, rpc->method->changes ? STI_E_INTERNAL : STI_E_NO_MEMORY, NULL);
        return;
    }
    stop(job);
    gsv_unpark(rpc);
    gsv_rpc_answer(rpc, gsv_message_lend(message), message->count);
    gsv_message_unref(message);
    gsv_rpc_unref(rpc);
}
