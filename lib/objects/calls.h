/* calls.h -- the calls of a streamit.objects plugin: checks, queues, timeouts and cancellation.
 *
 * Each call becomes a job in the queue of its operation. A thread of the plugin takes the job,
 * works on it, and finishes it. A job that times out or is cancelled is "aborted": its `done` runs
 * at once, even if the thread still waits for the store. So the thread may use the caller's memory
 * only through object_job_read, object_job_write and object_job_visit, which fail after an abort.
 *
 * Threads. Any. `mu` protects the queues and the state of all jobs.
 */
#ifndef STREAMIT_LIB_OBJECTS_CALLS_H
#define STREAMIT_LIB_OBJECTS_CALLS_H

#include <pthread.h>

#include "lib/base/list.h"
#include "streamit/objects.h"

enum object_op { OBJECT_GET, OBJECT_PUT, OBJECT_LIST, OBJECT_REMOVE, OBJECT_OPS };

/* The first member of the plugin's instance. The plugin sets the first four fields. */
struct object_calls {
    const struct sti_host *host;
    const char *location;
    size_t running_max; /* jobs of each operation that run at once */
    /* A job was queued or aborted. @return false if no thread can run it  @locks mu held */
    bool (*wake)(struct object_calls *calls);

    pthread_mutex_t mu;
    bool stopping;
    struct list live; /* jobs whose `done` has not run */
    struct list queues[OBJECT_OPS];
    size_t queued[OBJECT_OPS], running[OBJECT_OPS];
    struct sti_work *work; /* counts the jobs */
};

struct object_job {
    enum object_op op;
    char key[STI_OBJECTS_KEY_MAX + 2];
    uint64_t pos;        /* get: the first byte */
    uint64_t len;        /* get: the size of the buffer; put: the size of the content */
    uint64_t object_len; /* get: the plugin sets it before object_job_finish */

    /* The rest is private. */
    struct object_calls *calls;
    struct sti_objects_call *call; /* NULL after `done` */
    struct list_node live, queued;
    struct sti_timer timer;
    _Atomic int aborted; /* STI_OK, STI_E_TIMED_OUT or STI_E_CANCELLED */
    bool held;           /* the thread is using the caller's memory */
    unsigned refs;       /* one for the timer, and one for the queue or the thread */
    uint32_t slice;      /* where the last object_job_read ended */
    uint64_t slice_pos;  /* the position of that slice in the content */
};

/* The vtable of the plugin. Its `self` is the struct object_calls. */
extern const struct sti_objects object_vtable;

/* @return STI_OK; STI_E_NO_MEMORY. Call object_calls_fini in both cases. */
[[nodiscard]] int object_calls_init(struct object_calls *calls, struct sti_err *err);
void object_calls_fini(struct object_calls *calls);
/* Refuse new calls, abort all jobs, and wait until they are finished.
 * @return STI_OK; STI_E_TIMED_OUT if a thread still waits for the store */
[[nodiscard]] int object_calls_stop(struct object_calls *calls, uint32_t deadline_ms,
                                    struct sti_err *err);
/* Take a job that may run now, or NULL. The caller must finish it. @locks mu held */
struct object_job *object_calls_take(struct object_calls *calls);

/* The following functions are for the thread that took the job. Those that return bool return
 * false if the job is aborted; the thread should then finish it soon, with any error. */

static inline bool object_job_is_aborted(const struct object_job *job)
{
    return job->aborted != STI_OK;
}

/* put: copy `len` bytes of the content, from `pos` on. They must exist. */
bool object_job_read(struct object_job *job, uint64_t pos, void *to, size_t len);
/* get: copy `len` bytes to position `pos` of the caller's buffer. They must fit. */
bool object_job_write(struct object_job *job, uint64_t pos, const void *from, size_t len);
/* list: pass one object to the caller. */
bool object_job_visit(struct object_job *job, const char *key, uint64_t len);
/* Run `done` unless it has run, and give up the job. The message of an error consists of the
 * location, the message of `cause`, and the call. `cause` is not used with STI_OK. */
void object_job_finish(struct object_job *job, int status, const struct sti_err *cause);

#endif /* STREAMIT_LIB_OBJECTS_CALLS_H */
