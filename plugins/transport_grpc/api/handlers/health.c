/* health.c -- grpc.health.v1.Health: Check, and Watch with a list of watchers.
 *
 * SERVING while the node is ready and this listener does not drain. A plugin is not notified when
 * the state of the node changes, so with watchers a timer checks it four times a second. Without
 * watchers there is no timer. A watcher has at most one message in flight; later changes are sent
 * after it.
 *
 * Lock order: the list's lock, then the call's.
 */
#include <stdlib.h>
#include <string.h>

#include "grpc/health/v1/health.pb-c.h"
#include "lib/base/list.h"
#include "lib/base/xalloc.h"
#include "rpc.h"

#define POLL_INTERVAL_US 250000u

typedef Grpc__Health__V1__HealthCheckResponse__ServingStatus serving_status;

#define SERVING         GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__SERVING_STATUS__SERVING
#define NOT_SERVING     GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__SERVING_STATUS__NOT_SERVING
#define SERVICE_UNKNOWN GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__SERVING_STATUS__SERVICE_UNKNOWN

struct watch {
    struct rpc_call *rpc;  /* holds a reference while listed */
    struct list_node node; /* @locks list->mu */
    bool known;            /* this node has the service that is watched */
    bool writing;          /* @locks rpc->mu */
    int sent;              /* the status sent last, or -1. @locks rpc->mu */
};

struct rpc_watch_list {
    struct sti_timer timer;
    struct rpc_api *api;
    pthread_mutex_t mu;
    pthread_cond_t cond; /* signalled when `armed` may have become false */
    struct list watches;
    bool armed; /* the timer is pending, or has fired and its task has not run yet */
    bool ended; /* the listener stops, so no watch may be added */
};

static serving_status current(const struct rpc_api *api)
{
    bool ready = api->host->node_state(api->host->ctx) == STI_NODE_READY;
    return ready && !atomic_load(&api->draining) ? SERVING : NOT_SERVING;
}

static bool known_service(const char *service)
{
    /* In gRPC's health protocol, the empty name means the whole server. */
    return service[0] == '\0' || strcmp(service, "streamit.v1.StreamIt") == 0;
}

void rpc_health_check_handle(struct rpc_call *rpc)
{
    struct sti_err err;
    Grpc__Health__V1__HealthCheckRequest *request =
        rpc_unpack(rpc, &grpc__health__v1__health_check_request__descriptor);
    if (request == NULL) {
        rpc_unref(rpc);
        return;
    }

    if (!known_service(request->service)) {
        (void)sti_err_set(&err, STI_E_NOT_FOUND, "unknown service %.128s", request->service);
        rpc_finish(rpc, STI_E_NOT_FOUND, &err);
    } else {
        Grpc__Health__V1__HealthCheckResponse response =
            GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__INIT;
        response.status = current(rpc->api);
        rpc_respond(rpc, &response.base);
    }
    rpc_unref(rpc);
}

/* Send the present status unless it is what was sent last. */
static void watch_send(struct watch *watch)
{
    struct rpc_call *rpc = watch->rpc;
    Grpc__Health__V1__HealthCheckResponse response = GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__INIT;
    uint8_t bytes[16]; /* the message has only one small number */

    /* Unlike Check, Watch does not fail for an unknown service: the protocol keeps it open. */
    response.status = watch->known ? current(rpc->api) : SERVICE_UNKNOWN;

    pthread_mutex_lock(&rpc->mu);
    bool can_write = !rpc->closed && !rpc->finished && !watch->writing;
    if (can_write && watch->sent != (int)response.status) {
        struct sti_slice message =
            sti_slice_borrow(bytes, protobuf_c_message_pack(&response.base, bytes));
        watch->writing = rpc_send(rpc, &message, 1) == STI_OK;
        if (watch->writing) {
            watch->sent = (int)response.status;
        }
    }
    pthread_mutex_unlock(&rpc->mu);
}

void rpc_health_watch_sent(struct rpc_call *rpc)
{
    struct watch *watch = rpc->state;

    pthread_mutex_lock(&rpc->mu);
    watch->writing = false;
    pthread_mutex_unlock(&rpc->mu);

    /* The status may have changed during the write. */
    watch_send(watch);
}

void rpc_health_watch_closed(struct rpc_call *rpc)
{
    struct rpc_watch_list *list = rpc->api->watches;

    pthread_mutex_lock(&list->mu);
    struct watch *watch = rpc->state;
    bool listed = watch != NULL && list_is_linked(&watch->node);
    if (listed) {
        list_remove(&watch->node);
    }
    pthread_mutex_unlock(&list->mu);

    /* Whoever removes the watch from the list ends the stream: this function or rpc_watches_end. */
    if (listed) {
        rpc_stream_end(rpc, STI_E_CANCELLED, NULL);
    }
}

/* @locks list->mu held */
static void arm(struct rpc_watch_list *list)
{
    const struct sti_host *host = list->api->host;
    if (!list->armed && !list->ended && !list_is_empty(&list->watches)) {
        list->armed = true;
        host->timer_arm(host->ctx, &list->timer, sti_now_us(host) + POLL_INTERVAL_US);
    }
}

static void poll_state(struct sti_task *task)
{
    struct rpc_watch_list *list = STI_CONTAINER_OF(task, struct rpc_watch_list, timer.task);

    pthread_mutex_lock(&list->mu);
    list->armed = false;

    LIST_FOR_EACH (watch, &list->watches, struct watch, node) {
        watch_send(watch);
    }

    arm(list);
    pthread_cond_broadcast(&list->cond);
    pthread_mutex_unlock(&list->mu);
}

void rpc_watches_notify(struct rpc_api *api)
{
    pthread_mutex_lock(&api->watches->mu);
    LIST_FOR_EACH (watch, &api->watches->watches, struct watch, node) {
        watch_send(watch);
    }
    pthread_mutex_unlock(&api->watches->mu);
}

/* Add to the list; @return false when the list has ended. Takes over the reference. */
static bool enlist(struct rpc_watch_list *list, struct watch *watch)
{
    pthread_mutex_lock(&list->mu);
    bool open = !list->ended;
    if (open) {
        list_push_front(&list->watches, &watch->node);
        arm(list);
    }
    pthread_mutex_unlock(&list->mu);
    return open;
}

void rpc_health_watch_handle(struct rpc_call *rpc)
{
    struct rpc_watch_list *list = rpc->api->watches;
    Grpc__Health__V1__HealthCheckRequest *request =
        rpc_unpack(rpc, &grpc__health__v1__health_check_request__descriptor);
    if (request == NULL) {
        rpc_unref(rpc);
        return;
    }

    struct watch *watch = net_arena_alloc(&rpc->arena, 1, sizeof *watch);
    if (watch == NULL) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return;
    }

    *watch = (struct watch){.rpc = rpc, .known = known_service(request->service), .sent = -1};
    rpc->state = watch;

    /* Once the watch is listed, another thread can end it and drop the list's reference. */
    rpc_ref(rpc);
    if (enlist(list, watch)) {
        watch_send(watch);
    } else {
        rpc_stream_end(rpc, STI_E_UNAVAILABLE, NULL);
    }

    rpc_unref(rpc);
}

void rpc_watches_new(struct rpc_api *api)
{
    struct rpc_watch_list *list = xcalloc(1, sizeof *list);
    list->api = api;
    list->timer.task.run = poll_state;
    pthread_mutex_init(&list->mu, NULL);
    pthread_cond_init(&list->cond, NULL);
    api->watches = list;
}

void rpc_watches_end(struct rpc_api *api)
{
    struct rpc_watch_list *list = api->watches;

    pthread_mutex_lock(&list->mu);
    list->ended = true;

    /* If the timer has fired, wait for poll_state, which uses the list. */
    if (list->armed && api->host->timer_cancel(api->host->ctx, &list->timer)) {
        list->armed = false;
    }
    while (list->armed) {
        pthread_cond_wait(&list->cond, &list->mu);
    }

    struct watch *watch;
    while ((watch = LIST_OBJECT(list_pop_front(&list->watches), struct watch, node)) != NULL) {
        pthread_mutex_unlock(&list->mu);
        rpc_stream_end(watch->rpc, STI_E_UNAVAILABLE, NULL);
        pthread_mutex_lock(&list->mu);
    }
    pthread_mutex_unlock(&list->mu);
}

void rpc_watches_free(struct rpc_api *api)
{
    if (api->watches != NULL) {
        pthread_mutex_destroy(&api->watches->mu);
        pthread_cond_destroy(&api->watches->cond);
        free(api->watches);
        api->watches = NULL;
    }
}
