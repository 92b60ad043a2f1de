/* async_call.h -- a call that is served by making other calls.
 *
 * A job has one function, `step`, which looks at its whole state and does what is possible. Each
 * event only asks for another step: a message, a result, a timer, a drain, or the end of the call.
 * Steps never overlap, so their state needs no lock. They run on the executor, through the fair
 * queue, unless the work is known to be small.
 */
#ifndef STREAMIT_GRPC_FORWARD_ASYNC_CALL_H
#define STREAMIT_GRPC_FORWARD_ASYNC_CALL_H

#include "message.h"
#include "rpc.h"

/* The first member of the state of such a call. */
struct rpc_job {
    struct sti_task task; /* first */
    struct rpc_call *rpc;
    void (*step)(struct rpc_job *job);
    bool quick; /* the step for a small message may run on the thread that has received it */
    bool here;  /* this step is on the thread of an event, and must leave long work to the next */
    /* @locks rpc->mu */
    struct sti_timer timer;
    bool armed, running, again, ended;
    bool reading, received, writing, awaits_sent;
};

/* Make a zeroed job of `size` bytes the state of a call, and take over the handler's reference. No
 * step runs before rpc_job_begin. @return NULL if memory has run out; the call has then ended */
void *rpc_job_new(struct rpc_call *rpc, size_t size, void (*step)(struct rpc_job *job));
/* Run the first step. @param here  on this thread */
void rpc_job_begin(struct rpc_job *job, bool here);
/* Ask for a step. The caller holds a reference to the call, and no lock. Any thread.
 * @param here  it may run on this thread */
void rpc_job_wake(struct rpc_job *job, bool here);

/* Only a step may call the following functions. */

static inline uint64_t rpc_job_now_us(const struct rpc_job *job)
{
    return sti_now_us(job->rpc->api->host);
}
/* Ask for a step at `due_us` or earlier. The next step must ask again. */
void rpc_job_wake_at(struct rpc_job *job, uint64_t due_us);
/* @return STI_OK, STI_E_CANCELLED (the call is closed), or as rpc_context_continues */
[[nodiscard]] int rpc_job_check(struct rpc_job *job, struct sti_err *err);
/* Ask for the next message of a stream, unless that was already done. */
void rpc_job_read(struct rpc_job *job);
/* Take the message that has arrived, or else ask for one.
 * @return true if it is in rpc->payload, which is empty if the client has finished sending */
bool rpc_job_receive(struct rpc_job *job);
/* True while the last message is being sent. A step follows when that ends. */
bool rpc_job_is_writing(struct rpc_job *job);
/* Send what the builder has as one message of a stream. @return STI_OK, STI_E_INTERNAL */
[[nodiscard]] int rpc_job_send(struct rpc_job *job, struct rpc_builder *builder,
                               struct sti_err *err);
/* End the call with a status, or a unary call with a response. No subcall may be in progress, and
 * no further step runs. */
void rpc_job_end(struct rpc_job *job, int code, const struct sti_err *err);
void rpc_job_respond(struct rpc_job *job, struct rpc_builder *builder);

#endif /* STREAMIT_GRPC_FORWARD_ASYNC_CALL_H */
