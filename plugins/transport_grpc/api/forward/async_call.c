/* async_call.c -- runs the steps of a job; see async_call.h. */
#include "async_call.h"

/* ---- steps ---- */

static void run(struct sti_task *task)
{
    struct rpc_job *job = (struct rpc_job *)(void *)task;
    struct rpc_call *rpc = job->rpc;

    rpc_ref(rpc); /* the step may end the call */
    job->step(job);

    pthread_mutex_lock(&rpc->mu);
    bool again = job->again && !job->ended;
    job->running = again;
    job->again = false;
    pthread_mutex_unlock(&rpc->mu);

    /* An event came during the step. The next step is queued, so that a busy job cannot keep this
     * thread from other clients. */
    if (again) {
        rpc_job_begin(job, /*here=*/false);
    }
    rpc_unref(rpc);
}

void rpc_job_begin(struct rpc_job *job, bool here)
{
    job->here = here;
    if (here) {
        run(&job->task);
    } else {
        rpc_post(job->rpc, &job->task);
    }
}

void rpc_job_wake(struct rpc_job *job, bool here)
{
    pthread_mutex_lock(&job->rpc->mu);
    bool begins = !job->running && !job->ended;
    job->again = job->running; /* the step in progress may have missed this event */
    if (begins) {
        job->running = true;
    }
    pthread_mutex_unlock(&job->rpc->mu);

    if (begins) {
        rpc_job_begin(job, here);
    }
}

static void on_timer(struct sti_task *task)
{
    struct rpc_job *job = STI_CONTAINER_OF(task, struct rpc_job, timer.task);
    struct rpc_call *rpc = job->rpc;

    pthread_mutex_lock(&rpc->mu);
    job->armed = false;
    pthread_mutex_unlock(&rpc->mu);

    rpc_job_wake(job, /*here=*/false);
    rpc_unref(rpc);
}

void rpc_job_wake_at(struct rpc_job *job, uint64_t due_us)
{
    const struct sti_host *host = job->rpc->api->host;

    pthread_mutex_lock(&job->rpc->mu);
    if (!job->armed) {
        job->armed = true;
        rpc_ref(job->rpc); /* until the timer fires or is cancelled */
        host->timer_arm(host->ctx, &job->timer, due_us);
    } else if (due_us < job->timer.due_us && host->timer_cancel(host->ctx, &job->timer)) {
        /* A timer that cannot be cancelled has fired, so its step comes early enough. */
        host->timer_arm(host->ctx, &job->timer, due_us);
    }
    pthread_mutex_unlock(&job->rpc->mu);
}

void *rpc_job_new(struct rpc_call *rpc, size_t size, void (*step)(struct rpc_job *job))
{
    struct rpc_job *job = net_arena_alloc(&rpc->arena, 1, size);
    if (job == NULL) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return NULL;
    }

    /* It begins as running, so that no event starts a step before rpc_job_begin. */
    *job = (struct rpc_job){
        .task.run = run, .rpc = rpc, .step = step, .timer.task.run = on_timer, .running = true};

    pthread_mutex_lock(&rpc->mu);
    rpc->state = job;
    pthread_mutex_unlock(&rpc->mu);

    rpc_delayed_add(rpc);
    return job;
}

int rpc_job_check(struct rpc_job *job, struct sti_err *err)
{
    if (__atomic_load_n(&job->rpc->request.cancelled, __ATOMIC_RELAXED) != 0) {
        return sti_err_set(err, STI_E_CANCELLED, "the client has ended the call");
    }
    return rpc_context_continues(job->rpc, err);
}

/* ---- events ---- */

void rpc_job_notify(struct rpc_call *rpc)
{
    pthread_mutex_lock(&rpc->mu);
    struct rpc_job *job = rpc->state;
    pthread_mutex_unlock(&rpc->mu);

    if (job != NULL) {
        rpc_job_wake(job, /*here=*/false);
    }
}

void rpc_job_received(struct rpc_call *rpc)
{
    struct rpc_job *job = rpc->state;

    sti_metric_add(rpc_metrics_of(rpc)->received_messages, rpc->payload.count > 0);
    bool here = job->quick && rpc_payload_len(&rpc->payload) <= RPC_INLINE_BYTES;

    pthread_mutex_lock(&rpc->mu);
    job->received = true;
    pthread_mutex_unlock(&rpc->mu);
    rpc_job_wake(job, here);
}

void rpc_job_sent(struct rpc_call *rpc)
{
    struct rpc_job *job = rpc->state;

    pthread_mutex_lock(&rpc->mu);
    bool awaited = job->awaits_sent;
    job->writing = job->awaits_sent = false;
    pthread_mutex_unlock(&rpc->mu);

    /* A quick job is spared the step, unless it has found the stream busy. */
    if (awaited || !job->quick) {
        rpc_job_wake(job, /*here=*/false);
    }
}

/* ---- messages ---- */

void rpc_job_read(struct rpc_job *job)
{
    pthread_mutex_lock(&job->rpc->mu);
    if (!job->reading) {
        job->reading = true;
        job->rpc->wire->read(job->rpc);
    }
    pthread_mutex_unlock(&job->rpc->mu);
}

bool rpc_job_receive(struct rpc_job *job)
{
    pthread_mutex_lock(&job->rpc->mu);
    bool received = job->received;
    if (received && job->here && rpc_payload_len(&job->rpc->payload) > RPC_INLINE_BYTES) {
        /* The message is too large for the thread of an event. Leave it to the executor. */
        job->again = true;
        received = false;
    } else if (received) {
        job->received = job->reading = false;
    } else {
        rpc_job_read(job);
    }
    pthread_mutex_unlock(&job->rpc->mu);
    return received;
}

bool rpc_job_is_writing(struct rpc_job *job)
{
    pthread_mutex_lock(&job->rpc->mu);
    bool writing = job->writing && !job->rpc->closed; /* a closed call gets no rpc_sent */
    job->awaits_sent = writing;
    pthread_mutex_unlock(&job->rpc->mu);
    return writing;
}

int rpc_job_send(struct rpc_job *job, struct rpc_builder *builder, struct sti_err *err)
{
    struct rpc_call *rpc = job->rpc;
    struct rpc_message *message = rpc_builder_finish(builder, rpc->arena.account);

    pthread_mutex_lock(&rpc->mu);
    bool sent = false;
    if (message != NULL) {
        sent = rpc_send(rpc, rpc_message_lend(message), message->count) == STI_OK;
    }
    job->writing = sent;
    pthread_mutex_unlock(&rpc->mu);

    rpc_message_unref(message);
    if (!sent) {
        /* NO_MEMORY would tell the client that its request has had no effect. */
        return sti_err_set(err, STI_E_INTERNAL, "no memory for a response");
    }
    return STI_OK;
}

/* ---- the end ---- */

static void stop(struct rpc_job *job)
{
    const struct sti_host *host = job->rpc->api->host;

    pthread_mutex_lock(&job->rpc->mu);
    job->ended = true;
    bool cancelled = job->armed && host->timer_cancel(host->ctx, &job->timer);
    pthread_mutex_unlock(&job->rpc->mu);

    /* on_timer will not run, so its reference is dropped here. */
    if (cancelled) {
        rpc_unref(job->rpc);
    }
}

void rpc_job_end(struct rpc_job *job, int code, const struct sti_err *err)
{
    stop(job);
    rpc_stream_end(job->rpc, code, err);
}

void rpc_job_respond(struct rpc_job *job, struct rpc_builder *builder)
{
    struct rpc_call *rpc = job->rpc;
    struct rpc_message *message = rpc_builder_finish(builder, rpc->arena.account);
    if (message == NULL) { /* the call may have had an effect */
        rpc_job_end(job, rpc->method->changes ? STI_E_INTERNAL : STI_E_NO_MEMORY, NULL);
        return;
    }

    stop(job);
    rpc_delayed_remove(rpc);
    rpc_respond_slices(rpc, rpc_message_lend(message), message->count);
    rpc_message_unref(message);
    rpc_unref(rpc);
}
