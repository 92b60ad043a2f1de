/* internal_call.c -- starts and cancels subcalls; see internal_call.h. */
#include "internal_call.h"

#include <stdlib.h>

static void on_closed(struct gsv_nested *nested)
{
    struct gsv_subcall *sub = nested->user;
    pthread_mutex_lock(&sub->job->rpc->mu);
    sub->nested = NULL;
    pthread_mutex_unlock(&sub->job->rpc->mu);
    sub->outcome = nested->outcome;
    nested->outcome.response = NULL;
    gsv_subcall_complete(sub);
}

static bool is_local(const struct gsv_subcall *sub)
{
    return sub->node_id == sub->job->rpc->gsv->host->node->node_id;
}

void gsv_subcall_start(struct gsv_subcall *sub, struct gsv_message *request)
{
    struct gsv_rpc *rpc = sub->job->rpc;
    gsv_rpc_ref(rpc); /* until gsv_subcall_complete */
    if (!is_local(sub)) {
        gsv_links_call(sub, request);
        return;
    }
    struct gsv_nested *nested = sub->nested = calloc(1, sizeof *nested);
    if (nested == NULL) {
        (void)sti_err_set(&sub->outcome.err, STI_E_NO_MEMORY, "no memory for a call");
        gsv_subcall_complete(sub);
        return;
    }
    const struct sti_request client = {.principal = rpc->request.principal,
                                       .client_id = rpc->request.client_id,
                                       .peer = rpc->request.peer,
                                       .trace_id = rpc->request.trace_id,
                                       .connection = rpc->request.connection,
                                       .deadline_us = sub->deadline_us};
    nested->closed = on_closed;
    nested->user = sub;
    sti_shared_ref(&request->shared);
    gsv_nested_begin(rpc->gsv, nested, sub->method, &client, rpc->client_key, true);
    gsv_nested_deliver(nested, request, true);
}

void gsv_subcall_cancel(struct gsv_subcall *sub)
{
    if (sub->method->changes) {
        return;
    }
    if (!is_local(sub)) {
        gsv_links_cancel(sub);
        return;
    }
    pthread_mutex_lock(&sub->job->rpc->mu);
    struct gsv_nested *nested = sub->nested;
    if (nested != NULL) {
        gsv_rpc_ref(&nested->rpc);
    }
    pthread_mutex_unlock(&sub->job->rpc->mu);
    if (nested != NULL) {
        gsv_nested_cancel(nested);
        gsv_rpc_unref(&nested->rpc);
    }
}
