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
#include "rpc.h"

#define POLL_INTERVAL_US 250000u

typedef Grpc__Health__V1__HealthCheckResponse__ServingStatus serving_status;

#define SERVING         GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__SERVING_STATUS__SERVING
#define NOT_SERVING     GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__SERVING_STATUS__NOT_SERVING
#define SERVICE_UNKNOWN GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__SERVING_STATUS__SERVICE_UNKNOWN

struct watch {
    struct gsv_rpc *rpc;   /* holds a reference while listed */
    struct list_node node; /* @locks list->mu */
    bool known;            /* this node has the service that is watched */
    bool writing;          /* @locks rpc->mu */
    int sent;              /* the status sent last, or -1. @locks rpc->mu */
};

struct gsv_watch_list {
    struct sti_timer timer;
    struct gsv *gsv;
    pthread_mutex_t mu;
    pthread_cond_t cond; /* signalled when `armed` may have become false */
    struct list watches;
    bool armed; /* the timer is pending, or has fired and its task has not run yet */
    bool ended; /* the listener stops, so no watch may be added */
};

static serving_status current(const struct gsv *gsv)
{
    bool ready = gsv->host->node_state(gsv->host->ctx) == STI_NODE_READY;
    return ready && !atomic_load(&gsv->draining) ? SERVING : NOT_SERVING;
}

static bool known_service(const char *service)
{
    return service[0] == '\0' || strcmp(service, "streamit.v1.StreamIt") == 0;
}

void gsv_health_check_handle(struct gsv_rpc *rpc)
{
    struct sti_err err;
    Grpc__Health__V1__HealthCheckRequest *request =
        gsv_rpc_unpack(rpc, &grpc__health__v1__health_check_request__descriptor);
    if (request != NULL && !known_service(request->service)) {
        (void)sti_err_set(&err, STI_E_NOT_FOUND, "unknown service %.128s", request->service);
        gsv_rpc_finish(rpc, STI_E_NOT_FOUND, &err);
    } else if (request != NULL) {
        Grpc__Health__V1__HealthCheckResponse response =
            GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__INIT;
        response.status = current(rpc->gsv);
        gsv_rpc_reply(rpc, &response.base);
    }
    gsv_rpc_unref(rpc);
}

/* Send the present status unless it is what was sent last. */
static void watch_send(struct watch *watch)
{
    struct gsv_rpc *rpc = watch->rpc;
    Grpc__Health__V1__HealthCheckResponse response = GRPC__HEALTH__V1__HEALTH_CHECK_RESPONSE__INIT;
    uint8_t bytes[16]; /* a small number */
    response.status = watch->known ? current(rpc->gsv) : SERVICE_UNKNOWN;
    pthread_mutex_lock(&rpc->mu);
    if (!rpc->closed && !rpc->finished && !watch->writing && watch->sent != (int)response.status) {
        struct sti_slice message =
            sti_slice_borrow(bytes, protobuf_c_message_pack(&response.base, bytes));
        watch->writing = gsv_rpc_send(rpc, &message, 1) == STI_OK;
        if (watch->writing) {
            watch->sent = (int)response.status;
        }
    }
    pthread_mutex_unlock(&rpc->mu);
}

void gsv_health_watch_sent(struct gsv_rpc *rpc)
{
    struct watch *watch = rpc->state;
    pthread_mutex_lock(&rpc->mu);
    watch->writing = false;
    pthread_mutex_unlock(&rpc->mu);
    watch_send(watch);
}

void gsv_health_watch_closed(struct gsv_rpc *rpc)
{
    struct gsv_watch_list *list = rpc->gsv->watches;
    pthread_mutex_lock(&list->mu);
    struct watch *watch = rpc->state;
    bool listed = watch != NULL && list_is_linked(&watch->node);
    if (listed) {
        list_remove(&watch->node);
    }
    pthread_mutex_unlock(&list->mu);
    if (listed) {
        gsv_stream_end(rpc, STI_E_CANCELLED, NULL);
    }
}

/* @locks list->mu held */
static void arm(struct gsv_watch_list *list)
{
    const struct sti_host *host = list->gsv->host;
    if (!list->armed && !list->ended && !list_is_empty(&list->watches)) {
        list->armed = true;
        host->timer_arm(host->ctx, &list->timer, sti_now_us(host) + POLL_INTERVAL_US);
    }
}

static void poll_state(struct sti_task *task)
{
    struct gsv_watch_list *list = STI_CONTAINER_OF(task, struct gsv_watch_list, timer.task);
    pthread_mutex_lock(&list->mu);
    list->armed = false;
    LIST_FOR_EACH (watch, &list->watches, struct watch, node) {
        watch_send(watch);
    }
    arm(list);
    pthread_cond_broadcast(&list->cond);
    pthread_mutex_unlock(&list->mu);
}

void gsv_watches_notify(struct gsv *gsv)
{
    pthread_mutex_lock(&gsv->watches->mu);
    LIST_FOR_EACH (watch, &gsv->watches->watches, struct watch, node) {
        watch_send(watch);
    }
    pthread_mutex_unlock(&gsv->watches->mu);
}

/* Add to the list; @return false when the list has ended. Takes over the reference. */
static bool enlist(struct gsv_watch_list *list, struct watch *watch)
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

void gsv_health_watch_handle(struct gsv_rpc *rpc)
{
    struct gsv_watch_list *list = rpc->gsv->watches;
    Grpc__Health__V1__HealthCheckRequest *request =
        gsv_rpc_unpack(rpc, &grpc__health__v1__health_check_request__descriptor);
    struct watch *watch = request == NULL ? NULL : net_arena_alloc(&rpc->arena, 1, sizeof *watch);
    if (request != NULL && watch == NULL) {
        gsv_rpc_no_memory(rpc);
    }
    if (watch == NULL) {
        gsv_rpc_unref(rpc);
        return;
    }
    *watch = (struct watch){.rpc = rpc, .known = known_service(request->service), .sent = -1};
    rpc->state = watch;
    gsv_rpc_ref(rpc); /* until this function is done with it */
    if (enlist(list, watch)) {
        watch_send(watch);
    } else {
        gsv_stream_end(rpc, STI_E_UNAVAILABLE, NULL);
    }
    gsv_rpc_unref(rpc);
}

int gsv_watches_new(struct gsv *gsv, struct sti_err *err)
{
    struct gsv_watch_list *list = calloc(1, sizeof *list);
    if (list == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the list of health watches");
    }
    list->gsv = gsv;
    list->timer.task.run = poll_state;
    pthread_mutex_init(&list->mu, NULL);
    pthread_cond_init(&list->cond, NULL);
    gsv->watches = list;
    return STI_OK;
}

void gsv_watches_end(struct gsv *gsv)
{
    struct gsv_watch_list *list = gsv->watches;
    pthread_mutex_lock(&list->mu);
    list->ended = true;
    if (list->armed && gsv->host->timer_cancel(gsv->host->ctx, &list->timer)) {
        list->armed = false;
    }
    while (list->armed) {
        pthread_cond_wait(&list->cond, &list->mu);
    }
    struct watch *watch;
    while ((watch = LIST_OBJECT(list_pop_front(&list->watches), struct watch, node)) != NULL) {
        pthread_mutex_unlock(&list->mu);
        gsv_stream_end(watch->rpc, STI_E_UNAVAILABLE, NULL);
        pthread_mutex_lock(&list->mu);
    }
    pthread_mutex_unlock(&list->mu);
}

void gsv_watches_free(struct gsv *gsv)
{
    if (gsv->watches != NULL) {
        pthread_mutex_destroy(&gsv->watches->mu);
        pthread_cond_destroy(&gsv->watches->cond);
        free(gsv->watches);
        gsv->watches = NULL;
    }
}
