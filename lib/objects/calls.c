/* calls.c -- the vtable of an objects plugin, and the life of a job. See calls.h. */
#include "lib/objects/calls.h"

#include <stdlib.h>

#include "lib/base/xalloc.h"

/* No object is this large. Below it, a position plus a length fits into an off_t. */
#define BYTES_MAX (UINT64_C(1) << 60)

static const char *const op_names[OBJECT_OPS] = {"get", "put", "list", "remove"};

/* ---- the end of a job ----------------------------------------------------------------------- */

/* Run `done`, unless it has run. @locks mu held, and released on return */
static void deliver(struct object_job *job, int status, const struct sti_err *cause)
{
    struct sti_objects_call *call = job->call;
    struct sti_err err;

    job->call = NULL;
    list_remove(&job->live);
    pthread_mutex_unlock(&job->calls->mu);

    if (call == NULL) {
        return;
    }

    if (status == STI_OK) {
        if (job->op == OBJECT_GET) {
            call->object_len = job->object_len;
        }
        call->done(call, STI_OK, NULL);
        return;
    }

    struct sti_err own;
    if (job->aborted == STI_E_TIMED_OUT) {
        status = sti_err_set(&own, STI_E_TIMED_OUT, "timed out after %u ms", call->timeout_ms);
        cause = &own;
    } else if (job->aborted == STI_E_CANCELLED) {
        status = sti_err_set(&own, STI_E_CANCELLED, "the call was cancelled");
        cause = &own;
    }

    /* The key comes last, because a long message is truncated. */
    (void)sti_err_set(&err, status, "%.100s: %s (%s \"%s\")", job->calls->location, cause->msg,
                      op_names[job->op], job->key);
    call->done(call, status, &err);
}

static void unref(struct object_job *job)
{
    struct object_calls *calls = job->calls;

    pthread_mutex_lock(&calls->mu);
    bool is_last = --job->refs == 0;
    pthread_mutex_unlock(&calls->mu);

    if (is_last) {
        free(job);
        sti_work_end(calls->work);
    }
}

/* The task of the timer. It also runs after a cancellation. */
static void abort_job(struct sti_task *task)
{
    struct object_job *job = STI_CONTAINER_OF(task, struct object_job, timer.task);
    struct object_calls *calls = job->calls;

    pthread_mutex_lock(&calls->mu);
    if (!object_job_is_aborted(job)) {
        job->aborted = STI_E_TIMED_OUT;
    }

    if (list_is_linked(&job->queued)) {
        list_remove(&job->queued);
        calls->queued[job->op]--;
        job->refs--;
    } else {
        (void)calls->wake(calls);
    }

    if (job->held) {
        pthread_mutex_unlock(&calls->mu); /* `release` runs `done` */
    } else {
        deliver(job, job->aborted, NULL);
    }

    unref(job);
}

/* @locks mu held */
static void cancel_job(struct object_job *job)
{
    const struct sti_host *host = job->calls->host;
    if (host->timer_cancel(host->ctx, &job->timer)) {
        job->aborted = STI_E_CANCELLED;
        host->post(host->ctx, &job->timer.task);
    }
}

void object_job_finish(struct object_job *job, int status, const struct sti_err *cause)
{
    struct object_calls *calls = job->calls;

    pthread_mutex_lock(&calls->mu);
    calls->running[job->op]--;

    if (calls->host->timer_cancel(calls->host->ctx, &job->timer)) {
        job->refs--;
    }

    deliver(job, status, cause);
    unref(job);
}

/* ---- the caller's memory -------------------------------------------------------------------- */

/* Delay `done` until `release`. @return the call; NULL if the job is aborted */
static struct sti_objects_call *hold(struct object_job *job)
{
    pthread_mutex_lock(&job->calls->mu);
    struct sti_objects_call *call = object_job_is_aborted(job) ? NULL : job->call;
    job->held = call != NULL;
    pthread_mutex_unlock(&job->calls->mu);
    return call;
}

/* @return false if the job is aborted */
static bool release(struct object_job *job)
{
    pthread_mutex_lock(&job->calls->mu);
    job->held = false;

    if (object_job_is_aborted(job)) {
        deliver(job, job->aborted, NULL);
        return false;
    }
    pthread_mutex_unlock(&job->calls->mu);
    return true;
}

bool object_job_read(struct object_job *job, uint64_t pos, void *to, size_t len)
{
    STI_ASSERT(job->op == OBJECT_PUT && pos + len <= job->len);
    const struct sti_objects_call *call = hold(job);

    if (pos < job->slice_pos) {
        job->slice = 0;
        job->slice_pos = 0;
    }

    for (size_t copied = 0; call != NULL && copied < len;) {
        const struct sti_slice *slice = &call->slices[job->slice];
        uint64_t skip = pos + copied - job->slice_pos;
        if (skip >= slice->len) {
            job->slice++;
            job->slice_pos += slice->len;
            continue;
        }

        size_t part = slice->len - skip < len - copied ? (size_t)(slice->len - skip) : len - copied;
        memcpy((char *)to + copied, slice->data + skip, part);
        copied += part;
    }

    return release(job);
}

bool object_job_write(struct object_job *job, uint64_t pos, const void *from, size_t len)
{
    STI_ASSERT(job->op == OBJECT_GET && pos + len <= job->len);
    const struct sti_objects_call *call = hold(job);
    if (call != NULL) {
        memcpy((char *)call->buffer + pos, from, len);
    }
    return release(job);
}

bool object_job_visit(struct object_job *job, const char *key, uint64_t len)
{
    struct sti_objects_call *call = hold(job);
    if (call != NULL) {
        call->visit(call, key, len);
    }
    return release(job);
}

/* ---- the vtable ----------------------------------------------------------------------------- */

/* @return what is wrong with a call, or NULL */
static const char *flaw_of(enum object_op op, const struct sti_objects_call *call)
{
    if (call->key == NULL || !sti_objects_key_ok(call->key, op == OBJECT_LIST)) {
        return op == OBJECT_LIST ? "the folder is not a valid key with a slash"
                                 : "the key is not valid";
    }
    if (call->timeout_ms == 0) {
        return "the timeout is 0";
    }
    if ((op == OBJECT_GET && call->len == 0) ||
        (op == OBJECT_PUT && sti_slices_len(call->slices, call->slice_count) == 0)) {
        return "the length is 0";
    }

    for (uint32_t i = 0; op == OBJECT_PUT && i < call->slice_count; i++) {
        if (call->slices[i].len > 0 && call->slices[i].data == NULL) {
            return "a slice is not in memory";
        }
    }

    return NULL;
}

/* @locks mu held */
static int enqueue(struct object_calls *calls, struct object_job *job, struct sti_err *err)
{
    const struct sti_host *host = calls->host;
    if (calls->stopping) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s: the node is stopping", calls->location);
    }

    calls->queued[job->op]++;
    if (!calls->wake(calls)) {
        calls->queued[job->op]--;
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: cannot start a thread", calls->location);
    }

    list_push_back(&calls->queues[job->op], &job->queued);
    list_push_back(&calls->live, &job->live);
    sti_work_begin(calls->work);
    host->timer_arm(host->ctx, &job->timer,
                    sti_now_us(host) + (uint64_t)job->call->timeout_ms * 1000u);
    return STI_OK;
}

static int submit(struct object_calls *calls, enum object_op op, struct sti_objects_call *call,
                  struct sti_err *err)
{
    const char *flaw = flaw_of(op, call);
    if (flaw != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s (%s \"%s\")", flaw, op_names[op],
                           call->key == NULL ? "" : call->key);
    }

    struct object_job *job = xmalloc(sizeof *job);
    *job = (struct object_job){
        .op = op, .calls = calls, .call = call, .timer.task.run = abort_job, .refs = 2};
    memcpy(job->key, call->key, strlen(call->key));

    if (op == OBJECT_GET) {
        job->pos = call->pos < BYTES_MAX ? call->pos : BYTES_MAX;
        job->len = call->len < BYTES_MAX ? call->len : BYTES_MAX;
    } else if (op == OBJECT_PUT) {
        job->len = sti_slices_len(call->slices, call->slice_count);
    }

    pthread_mutex_lock(&calls->mu);
    int rc = enqueue(calls, job, err);
    pthread_mutex_unlock(&calls->mu);

    if (rc != STI_OK) {
        free(job);
    }
    return rc;
}

static int start_put(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, OBJECT_PUT, call, err);
}

static int start_get(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, OBJECT_GET, call, err);
}

static int start_list(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, OBJECT_LIST, call, err);
}

static int start_remove(void *self, struct sti_objects_call *call, struct sti_err *err)
{
    return submit(self, OBJECT_REMOVE, call, err);
}

static void cancel(void *self, const struct sti_objects_call *call)
{
    struct object_calls *calls = self;

    pthread_mutex_lock(&calls->mu);
    LIST_FOR_EACH (job, &calls->live, struct object_job, live) {
        if (job->call == call) {
            cancel_job(job);
            break;
        }
    }
    pthread_mutex_unlock(&calls->mu);
}

static const char *location(void *self)
{
    const struct object_calls *calls = self;
    return calls->location;
}

const struct sti_objects object_vtable = {.iface = {.struct_size = sizeof(struct sti_objects),
                                                    .major = STI_OBJECTS_MAJOR,
                                                    .minor = STI_OBJECTS_MINOR,
                                                    .id = STI_OBJECTS_ID},
                                          .put = start_put,
                                          .get = start_get,
                                          .list = start_list,
                                          .remove = start_remove,
                                          .cancel = cancel,
                                          .location = location};

/* ---- for the plugin ------------------------------------------------------------------------- */

int object_calls_init(struct object_calls *calls, struct sti_err *err)
{
    pthread_mutex_init(&calls->mu, NULL);
    calls->work = sti_work_new();
    return calls->work != NULL ? STI_OK : sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
}

void object_calls_fini(struct object_calls *calls)
{
    sti_work_free(calls->work);
    pthread_mutex_destroy(&calls->mu);
}

int object_calls_stop(struct object_calls *calls, uint32_t deadline_ms, struct sti_err *err)
{
    pthread_mutex_lock(&calls->mu);
    calls->stopping = true;

    LIST_FOR_EACH (job, &calls->live, struct object_job, live) {
        cancel_job(job);
    }

    (void)calls->wake(calls);
    pthread_mutex_unlock(&calls->mu);

    int rc = sti_work_wait(calls->work, deadline_ms, err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%s does not respond", calls->location);
    }
    return STI_OK;
}

struct object_job *object_calls_take(struct object_calls *calls)
{
    for (int op = 0; op < OBJECT_OPS && !calls->stopping; op++) {
        if (calls->queued[op] > 0 && calls->running[op] < calls->running_max) {
            calls->queued[op]--;
            calls->running[op]++;
            return LIST_OBJECT(list_pop_front(&calls->queues[op]), struct object_job, queued);
        }
    }
    return NULL;
}
