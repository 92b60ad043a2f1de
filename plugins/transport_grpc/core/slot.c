/* slot.c -- slots that wait for calls, and the threads that take events.
 *
 * One completion queue serves everything. A poller takes one event at a time with poll_mu held, so
 * that the order of events is known, and releases it before the event is handled: with several
 * pollers one polls while the others work. For a produce call it takes the lock of its connection
 * first, so the produce calls of one connection reach the services in the order of their arrival.
 *
 * A slot that completes posts its successor before it does anything else, so that a burst does not
 * wait for a slot. Produce and Fetch have slots of their own, where gRPC brings the request message
 * together with the call.
 */
#include <grpc/support/time.h>

#include "thread_check.h"
#include "transport.h"

enum { LATER_EVENTS_MAX = 32 }; /* most events before deferred responses are sent */

static const unsigned slot_counts[GRPCCORE_SLOTS] = {128, 16, 64};

static void on_new(struct grpccore_tag *tag, bool ok);

static int post(struct grpccore_transport *t, enum grpccore_slot slot)
{
    struct grpccore_call *call = grpccore_call_new(t, slot);
    grpc_call_error rc;

    call->tag_new = (struct grpccore_tag){.fn = on_new, .call = call};
    grpccore_thread_release(&call->tag_new);

    if (slot == GRPCCORE_SLOT_ANY) {
        rc = grpc_server_request_call(t->server, &call->call, &call->details, &call->metadata,
                                      t->cq, t->cq, &call->tag_new);
    } else {
        rc = grpc_server_request_registered_call(t->server, t->registered[slot], &call->call,
                                                 &call->deadline, &call->metadata, &call->received,
                                                 t->cq, t->cq, &call->tag_new);
    }

    if (rc != GRPC_CALL_OK) {
        grpccore_call_free(call);
        return STI_E_INTERNAL;
    }
    return STI_OK;
}

int grpccore_slots_post(struct grpccore_transport *t, struct sti_err *err)
{
    for (int slot = 0; slot < GRPCCORE_SLOTS; slot++) {
        for (unsigned i = 0; i < slot_counts[slot]; i++) {
            int rc = post(t, (enum grpccore_slot)slot);
            if (rc != STI_OK) {
                return sti_err_set(err, rc, "cannot wait for calls");
            }
        }
    }
    return STI_OK;
}

static void repost(struct grpccore_transport *t, enum grpccore_slot slot)
{
    if (atomic_load(&t->stopping)) {
        return;
    }

    int rc = post(t, slot);
    if (rc != STI_OK) {
        sti_log(t->host, STI_LOG_ERROR, "slot_lost", "cannot wait for calls again",
                STI_F_STR("reason", sti_status_name(rc)));
    }
}

/* A slot came back without a call. */
static void on_new(struct grpccore_tag *tag, bool ok)
{
    (void)ok;
    grpccore_call_free(tag->call);
}

/* ---- pollers ---- */

/* The calls whose responses this thread has deferred. Only pollers have such a list. */
struct later_list {
    struct grpccore_call *head;
    unsigned events; /* handled since the first was listed */
};
static __thread struct later_list *later_list;

bool grpccore_later(struct rpc_call *rpc)
{
    struct grpccore_call *call = (struct grpccore_call *)(void *)rpc;
    struct later_list *list = later_list;
    if (list == NULL) {
        return false;
    }

    pthread_mutex_lock(&call->mu);
    bool open = !call->closed;
    if (open) {
        call->pending++; /* keeps the call from closing until `flush` */
    }
    pthread_mutex_unlock(&call->mu);

    if (open) {
        call->later_next = list->head;
        list->head = call;
    }
    return open;
}

static void flush(struct later_list *list)
{
    /* Detach the calls first, because rpc_later may defer a call again. */
    struct grpccore_call *call = list->head;

    list->head = NULL;
    list->events = 0;

    while (call != NULL) {
        struct grpccore_call *next = call->later_next;
        rpc_later(&call->rpc);
        grpccore_call_settle(call);
        call = next;
    }
}

/* Pass a new call to the services. @locks t->poll_mu held, and released here */
static void arrive(struct grpccore_transport *t, struct grpccore_call *call)
{
    char peer[GRPCCORE_PEER_MAX + 1];
    enum grpccore_slot slot = call->slot;
    pthread_mutex_t *order = NULL;

    grpccore_peer_of(call->call, peer);
    uint64_t connection = grpccore_connection_id(t, peer);

    /* Take the connection's lock before poll_mu is released. Otherwise the next poller could
     * overtake this one with a later call. */
    if (slot == GRPCCORE_SLOT_PRODUCE) {
        order = &t->orders[(connection ^ (connection >> 32)) % GRPCCORE_ORDERS];
        pthread_mutex_lock(order);
    }
    pthread_mutex_unlock(&t->poll_mu);

    repost(t, slot);
    if (grpccore_call_begin(call, peer, connection)) {
        grpccore_call_arrived(call);
    } else {
        grpccore_call_free(call);
    }

    if (order != NULL) {
        pthread_mutex_unlock(order);
    }
}

/* Take one event and handle it. @return false: the queue is shut down and empty */
static bool poll_once(struct grpccore_transport *t, struct later_list *list)
{
    /* A thread with deferred responses must not sleep, so it takes only an event that is ready. */
    gpr_timespec until;
    if (list->head == NULL) {
        until = gpr_inf_future(GPR_CLOCK_MONOTONIC);
    } else {
        until = gpr_inf_past(GPR_CLOCK_MONOTONIC);
    }

    if (list->head == NULL) {
        pthread_mutex_lock(&t->poll_mu);
    } else if (pthread_mutex_trylock(&t->poll_mu) != 0) {
        flush(list); /* another thread polls, perhaps for a long time */
        return true;
    }

    grpc_event event = grpc_completion_queue_next(t->cq, until, NULL);
    struct grpccore_tag *tag = event.tag;

    if (event.type != GRPC_OP_COMPLETE) { /* no event is ready, or the queue is shut down */
        pthread_mutex_unlock(&t->poll_mu);
        flush(list);
        return event.type != GRPC_QUEUE_SHUTDOWN;
    }

    grpccore_thread_acquire(tag);
    sti_metric_add(t->poller_events, 1);

    if (tag->fn == on_new && event.success != 0) {
        arrive(t, tag->call);
    } else {
        pthread_mutex_unlock(&t->poll_mu);
        if (tag == &t->shutdown_tag) {
            atomic_store(&t->shut_down, true);
        } else {
            tag->fn(tag, event.success != 0);
        }
    }

    /* Under load the queue is never empty, and the responses must still be sent. */
    if (list->head != NULL && ++list->events >= LATER_EVENTS_MAX) {
        flush(list);
    }
    return true;
}

void *grpccore_poller_main(void *transport)
{
    struct later_list list = {.head = NULL};

    later_list = &list;
    while (poll_once(transport, &list)) {
    }

    later_list = NULL;
    return NULL;
}
