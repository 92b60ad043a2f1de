/* peer_window.c -- sends the calls of a coordinator to other nodes, without letting one client fill
 * the connection.
 *
 * A *subqueue* has the calls of one method, for one client and one node. Only some of them are in
 * flight, and the others wait in order. Markers have their own subqueues, because a verification
 * may wait for them.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/coordinator/coordinator.h"
#include "lib/base/xalloc.h"

enum { FLYING_MAX = 128 /* an eighth of the default calls_in_flight_max of a peer plugin */ };

struct subqueue {
    struct list_node node; /* in coordinator->subqueues */
    int32_t node_id;
    uint64_t client;
    const char *method;
    uint32_t flying; /* never 0 */
    struct list waiting;
};

struct subqueue_call {
    struct sti_peer_call call;
    struct sti_task task;
    struct list_node node;
    struct coordinator *coordinator;
    struct subqueue *subqueue;
    struct sti_peer_call *original;
    uint64_t due_us;
    struct sti_slice request;
    uint8_t bytes[];
};

/* Give the place of a call to the next one of its subqueue. */
static void subqueue_leave(struct coordinator *coordinator, struct subqueue *subqueue)
{
    pthread_mutex_lock(&coordinator->mu);
    struct subqueue_call *next =
        LIST_OBJECT(list_pop_front(&subqueue->waiting), struct subqueue_call, node);
    if (next == NULL && --subqueue->flying == 0) {
        list_remove(&subqueue->node);
        free(subqueue);
    }
    pthread_mutex_unlock(&coordinator->mu);

    if (next != NULL) {
        coordinator->broker->host->post(coordinator->broker->host->ctx, &next->task);
    }
}

static void on_done(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct subqueue_call *r = STI_CONTAINER_OF(call, struct subqueue_call, call);
    struct sti_work *pending = r->coordinator->pending;

    subqueue_leave(r->coordinator, r->subqueue);
    r->original->response = call->response;
    r->original->response_count = call->response_count;
    r->original->done(r->original, status, err);
    free(r);
    sti_work_end(pending);
}

static void send_run(struct sti_task *task)
{
    struct subqueue_call *r = STI_CONTAINER_OF(task, struct subqueue_call, task);
    int rc = sti_now_us(r->coordinator->broker->host) >= r->due_us
                 ? STI_E_TIMED_OUT
                 : broker_query_call(r->coordinator->broker, r->subqueue->node_id, &r->call);
    if (rc != STI_OK) {
        on_done(&r->call, STI_E_UNAVAILABLE, NULL);
    }
}

/* Find or add a subqueue. @locks coordinator.mu held */
static struct subqueue *subqueue_get(struct coordinator *coordinator, int32_t node_id,
                                     uint64_t client, const char *method)
{
    LIST_FOR_EACH (subqueue, &coordinator->subqueues, struct subqueue, node) {
        if (subqueue->client == client && subqueue->node_id == node_id &&
            strcmp(subqueue->method, method) == 0) {
            return subqueue;
        }
    }

    struct subqueue *subqueue = xmalloc(sizeof *subqueue);
    *subqueue = (struct subqueue){.node_id = node_id, .client = client, .method = method};
    list_push_back(&coordinator->subqueues, &subqueue->node);
    return subqueue;
}

bool coordinator_peer_send(struct coordinator *coordinator, int32_t node_id, uint64_t client,
                           struct sti_peer_call *call, const struct ProtobufCMessage *message)
{
    size_t len = protobuf_c_message_get_packed_size(message);
    struct subqueue_call *r = calloc(1, sizeof *r + len);
    if (r == NULL) {
        return false;
    }

    r->request = sti_slice_borrow(r->bytes, protobuf_c_message_pack(message, r->bytes));
    r->call = (struct sti_peer_call){.struct_size = sizeof r->call,
                                     .timeout_ms = call->timeout_ms,
                                     .service = BROKER_CLUSTER_SERVICE,
                                     .method = call->method,
                                     .request = &r->request,
                                     .request_count = 1,
                                     .done = on_done};
    r->task.run = send_run;
    r->coordinator = coordinator;
    r->original = call;
    r->due_us = sti_now_us(coordinator->broker->host) + call->timeout_ms * UINT64_C(1000);

    pthread_mutex_lock(&coordinator->mu);
    if (coordinator->stopping) {
        pthread_mutex_unlock(&coordinator->mu);
        free(r);
        return false;
    }

    struct subqueue *subqueue = subqueue_get(coordinator, node_id, client, call->method);
    r->subqueue = subqueue;
    sti_work_begin(coordinator->pending);

    bool sends = subqueue->flying < FLYING_MAX;
    if (sends) {
        subqueue->flying++;
    } else {
        list_push_back(&subqueue->waiting, &r->node);
    }
    pthread_mutex_unlock(&coordinator->mu);

    /* Outside the lock, because a call that fails at once completes on this thread. */
    if (sends) {
        send_run(&r->task);
    }
    return true;
}
