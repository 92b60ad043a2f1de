/* local_call.c -- the wire of nested calls, which have one request and one outcome; see
 * internal_call.h. */
#include <stdlib.h>
#include <string.h>

#include "internal_call.h"

static struct rpc_nested *nested_of(struct rpc_call *rpc)
{
    return (struct rpc_nested *)(void *)rpc;
}

/* ---- outcomes ---- */

void rpc_error_read(struct cursor bytes, struct sti_err *err, uint32_t *retry_after_ms)
{
    struct net_arena arena = {.blocks = NULL};
    const Streamit__V1__Error *error =
        rpc_cursor_unpack(&arena, &streamit__v1__error__descriptor, bytes);
    if (error == NULL || (int)error->code <= 0) {
        (void)sti_err_set(err, STI_E_INTERNAL, "the error of a forwarded call cannot be read");
    } else {
        (void)sti_err_set(err, -(int)error->code, "%s", error->message);

        /* The serving node knows more than the code says, so its traits replace the defaults. */
        err->traits = 0;
        if (error->retriable) {
            err->traits |= STI_TRAIT_RETRIABLE;
        }
        if (error->over_quota) {
            err->traits |= STI_TRAIT_OVER_QUOTA;
        }
        if (error->refresh) {
            err->traits |= STI_TRAIT_REFRESH;
        }
        if (error->outcome_unknown) {
            err->traits |= STI_TRAIT_INDEFINITE;
        }
        *retry_after_ms = error->retry_after_ms;
    }

    net_arena_fini(&arena);
}

void rpc_outcome_adopt(struct rpc_outcome *outcome, struct pool_account *account,
                       const struct rpc_method *method, struct cursor bytes)
{
    bool may_refuse = !method->changes && bytes.left > RPC_PUBLIC_BYTES_MAX;
    if (may_refuse) {
        enum pool_verdict verdict = pool_check(account, bytes.left, 0);
        if (verdict != POOL_OK) {
            (void)pool_refusal(account, verdict, STI_E_THROTTLED, &outcome->err);
            return;
        }
    }

    outcome->response = rpc_message_adopt(account, bytes);
    if (outcome->response == NULL) {
        /* NO_MEMORY would tell the client that a change has had no effect. */
        (void)sti_err_set(&outcome->err, method->changes ? STI_E_INTERNAL : STI_E_NO_MEMORY,
                          "no memory for a response");
    }
}

void rpc_subcall_complete(struct rpc_subcall *sub)
{
    struct rpc_job *job = sub->job;
    struct rpc_call *rpc = job->rpc;
    const struct rpc_message *response = sub->outcome.response;
    bool here = sub->quick && response != NULL && response->len <= RPC_INLINE_BYTES;

    /* From here on, a step on another thread may free `sub`. */
    atomic_store(&sub->done, true);
    rpc_job_wake(job, here);
    rpc_unref(rpc);
}

/* ---- the end of a call ---- */

static void pending_drop(struct rpc_nested *nested)
{
    if (atomic_fetch_sub(&nested->pending, 1) == 1) {
        rpc_closed(&nested->rpc);
    }
}

static void on_close(struct sti_task *task)
{
    struct rpc_nested *nested = STI_CONTAINER_OF(task, struct rpc_nested, close);
    struct rpc_call *rpc = &nested->rpc;

    rpc_ref(rpc);
    pending_drop(nested); /* first, or this call would count against the client's next one */
    nested->closed(nested);
    rpc_message_unref(nested->outcome.response);
    rpc_unref(rpc);
}

/* Report the outcome. A wire must not close its call on the caller's thread. @locks rpc.mu held */
static void end(struct rpc_nested *nested)
{
    const struct sti_host *host = nested->rpc.api->host;

    nested->has_ended = true;
    if (nested->ended != NULL) {
        nested->ended(nested);
    }

    nested->close.run = on_close;
    host->post(host->ctx, &nested->close);
}

static void end_with(struct rpc_nested *nested, int code, const char *reason)
{
    pthread_mutex_lock(&nested->rpc.mu);
    if (!nested->has_ended) {
        (void)sti_err_set(&nested->outcome.err, code, "%s", reason);
        end(nested);
    }
    pthread_mutex_unlock(&nested->rpc.mu);
}

void rpc_nested_cancel(struct rpc_nested *nested)
{
    if (!nested->rpc.method->changes) {
        end_with(nested, STI_E_CANCELLED, "the call was cancelled");
    }
}

/* ---- the wire; the services hold rpc->mu for `finish` and `cut` ---- */

static void wire_cut(struct rpc_call *rpc, const struct h2_status *status)
{
    struct rpc_nested *nested = nested_of(rpc);
    struct cursor error = cursor_of_bytes(NULL, 0);

    if (nested->has_ended) {
        return;
    }

    /* The gRPC status is too coarse. The trailer has our own code and its traits. */
    for (size_t i = 0; i < status->trailer_count; i++) {
        if (strcmp(status->trailers[i].name, RPC_ERROR_TRAILER) == 0) {
            error = cursor_of_bytes(status->trailers[i].value, status->trailers[i].value_len);
        }
    }

    rpc_error_read(error, &nested->outcome.err, &nested->outcome.retry_after_ms);
    end(nested);
}

static int wire_finish(struct rpc_call *rpc, struct sti_slice *slices, size_t count,
                       const struct h2_status *status)
{
    struct rpc_nested *nested = nested_of(rpc);

    if (status->code != 0) {
        wire_cut(rpc, status);
    } else if (!nested->has_ended) {
        rpc_client_reduce_charge(rpc, 0); /* the message is charged instead */
        rpc_outcome_adopt(&nested->outcome, rpc->arena.account, rpc->method,
                          cursor_of_slices(slices, count));
        end(nested);
    }

    /* The outcome has references or copies of its own. */
    for (size_t i = 0; i < count; i++) {
        sti_slice_release(&slices[i]);
    }
    return STI_OK;
}

/* The request is a struct rpc_message, which is already charged. */
static void wire_charge(struct rpc_call *rpc, struct pool_account *account, uint64_t key)
{
    (void)rpc;
    (void)account;
    (void)key;
}

static void wire_free(struct rpc_call *rpc)
{
    free(nested_of(rpc));
}

static const struct rpc_wire wire = {.finish = wire_finish,
                                     .cut = wire_cut,
                                     .charge = wire_charge,
                                     .free = wire_free,
                                     .call_bytes = sizeof(struct rpc_nested)};

/* ---- the beginning ---- */

void rpc_nested_begin(struct rpc_api *api, struct rpc_nested *nested,
                      const struct rpc_method *method, const struct sti_request *client,
                      uint64_t address, bool own)
{
    atomic_init(&nested->pending, 2); /* on_deliver and on_close, in either order */
    nested->rpc.wire = &wire;
    rpc_begin_nested(api, &nested->rpc, method, client, address, own && method->changes);
}

static void on_deliver(struct sti_task *task)
{
    struct rpc_nested *nested = STI_CONTAINER_OF(task, struct rpc_nested, deliver);
    struct rpc_message *request = nested->request;
    if (request == NULL) {
        end_with(nested, STI_E_NO_MEMORY, "no memory for a request");
    }

    /* The call may have been refused, or cancelled while it waited for the executor. */
    pthread_mutex_lock(&nested->rpc.mu);
    bool wanted = !nested->has_ended;
    pthread_mutex_unlock(&nested->rpc.mu);

    if (wanted && request != NULL) {
        rpc_received(&nested->rpc, rpc_message_lend(request), request->count);
    }

    rpc_message_unref(request);
    pending_drop(nested);
}

void rpc_nested_deliver(struct rpc_nested *nested, struct rpc_message *request, bool here)
{
    nested->request = request;
    nested->deliver.run = on_deliver;

    if (here || request == NULL) {
        on_deliver(&nested->deliver);
    } else {
        rpc_post(&nested->rpc, &nested->deliver);
    }
}
