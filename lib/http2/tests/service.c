/* service.c -- the methods of the test service, and the endpoint that serves them. */
#include "service.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { FLOOD_BYTES = 1 << 20 };

struct rpc {
    struct service *service;
    char path[32];
    struct sti_slice message;
    struct sti_task task;
    struct h2_call *call;
};

static const struct h2_status ok = {.code = H2_GRPC_OK, .message = ""};

/* ---- owners of what is sent ------------------------------------------------------------------ */

struct owner {
    struct sti_slice_owner owner; /* first */
    struct service *service;
};

static void owner_unref(struct sti_slice_owner *owner)
{
    (void)atomic_fetch_sub(&((struct owner *)(void *)owner)->service->owners, 1);
    free(owner);
}

static struct sti_slice_owner *owner_new(struct service *service)
{
    struct owner *owner = malloc(sizeof *owner);
    if (owner == NULL) {
        abort();
    }

    *owner = (struct owner){.owner = {.unref = owner_unref}, .service = service};
    (void)atomic_fetch_add(&service->owners, 1);
    return &owner->owner;
}

/* ---- methods --------------------------------------------------------------------------------- */

static void send_file(struct rpc *rpc)
{
    struct service *service = rpc->service;
    char text[32];

    (void)snprintf(text, sizeof text, "%.*s", (int)rpc->message.len,
                   (const char *)rpc->message.data);
    struct sti_slice slices[2] = {sti_slice_borrow("file", 4)};
    slices[1] = (struct sti_slice){.data = service->file_data,
                                   .len = strtoull(text, NULL, 10),
                                   .owner = owner_new(service),
                                   .fd = service->file};
    (void)h2_call_finish(rpc->call, slices, 2, &ok);
}

/* The call may end as soon as it is answered, and `rpc` with it. */
static void respond_on_thread(struct sti_task *task)
{
    struct rpc *rpc = (struct rpc *)(void *)((char *)task - offsetof(struct rpc, task));
    struct h2_call *call = rpc->call;
    struct sti_slice message = rpc->message;

    rpc->message.owner = NULL;
    (void)h2_call_finish(call, &message, 1, &ok);
    h2_call_unref(call);
}

static void flood(struct rpc *rpc)
{
    static uint8_t bytes[FLOOD_BYTES];
    struct sti_slice slice = sti_slice_borrow(bytes, sizeof bytes);
    slice.owner = owner_new(rpc->service);
    (void)h2_call_send(rpc->call, &slice, 1);
}

static void on_message(struct rpc *rpc)
{
    const struct sti_host *host = test_host_for(rpc->service->th, "http2");

    if (strcmp(rpc->path, "/t/echo") == 0) {
        (void)h2_call_finish(rpc->call, &rpc->message, 1, &ok);
        rpc->message.owner = NULL;
    } else if (strcmp(rpc->path, "/t/thread") == 0) {
        rpc->task.run = respond_on_thread;
        h2_call_ref(rpc->call);
        host->post(host->ctx, &rpc->task);
    } else if (strcmp(rpc->path, "/t/bidi") == 0) {
        (void)h2_call_send(rpc->call, &rpc->message, 1);
        rpc->message.owner = NULL;
        h2_call_read(rpc->call);
    } else if (strcmp(rpc->path, "/t/file") == 0) {
        send_file(rpc);
    } else if (strcmp(rpc->path, "/t/flood") == 0) {
        flood(rpc);
    }
}

/* ---- events ---------------------------------------------------------------------------------- */

static void on_begin(void *ctx, struct h2_call *call, const struct h2_request *request)
{
    struct rpc *rpc = calloc(1, sizeof *rpc);
    if (rpc == NULL) {
        abort();
    }

    rpc->service = ctx;
    rpc->call = call;
    (void)snprintf(rpc->path, sizeof rpc->path, "%.31s", request->path);
    h2_call_set_user(call, rpc);

    struct pool_account *account = atomic_load(&rpc->service->account);
    if (account != NULL) {
        h2_call_set_account(call, account, 0);
    }

    unsigned open = atomic_fetch_add(&rpc->service->begun, 1) + 1;
    open -= atomic_load(&rpc->service->closed);
    if (open > atomic_load(&rpc->service->open_most)) {
        atomic_store(&rpc->service->open_most, open);
    }

    if (strcmp(request->path, "/t/fail") == 0) {
        const struct h2_header trailer = {"why-bin", "\0\1\377", 3};
        struct h2_status status = {
            .code = 5, .message = "not \xc3\xa4t 100%", .trailers = &trailer, .trailer_count = 1};
        (void)h2_call_finish(call, NULL, 0, &status);
        return;
    }

    if (strcmp(request->path, "/t/bidi") == 0) {
        h2_call_open(call);
    }
    h2_call_read(call);
}

static void on_received(struct h2_call *call, struct sti_slice *message)
{
    struct rpc *rpc = h2_call_user(call);

    if (message == NULL) {
        (void)h2_call_finish(call, NULL, 0, &ok);
        return;
    }

    sti_slice_release(&rpc->message);
    rpc->message = *message;
    on_message(rpc);
}

static void on_sent(struct h2_call *call)
{
    struct rpc *rpc = h2_call_user(call);
    if (strcmp(rpc->path, "/t/flood") == 0) {
        flood(rpc);
    }
}

static void on_closed(struct h2_call *call, const struct h2_status *status)
{
    struct rpc *rpc = h2_call_user(call);

    atomic_store(&rpc->service->last_code, status->code);
    (void)atomic_fetch_add(&rpc->service->responded, status->code == H2_GRPC_OK ? 1 : 0);
    (void)atomic_fetch_add(&rpc->service->closed, 1);
    sti_slice_release(&rpc->message);
    free(rpc);
}

static const struct h2_events events = {
    .begin = on_begin, .received = on_received, .sent = on_sent, .closed = on_closed};

/* ---- a node ---------------------------------------------------------------------------------- */

void service_defaults(struct h2_conf *conf)
{
    *conf = (struct h2_conf){.net.thread_name = "http2",
                             .net.loops = 1,
                             .calls_per_connection_max = 1000,
                             .message_bytes_max = 32 << 20,
                             .keepalive_ms = 60000,
                             .keepalive_timeout_ms = 20000,
                             .keepalive_min_interval_ms = 10000};
}

void service_start(struct service *service, const struct h2_conf *conf)
{
    struct sti_err err;

    *service = (struct service){.conf = *conf, .file = -1};
    service->th = test_host_new("/tmp", 2);

    const struct sti_host *host = test_host_for(service->th, "http2");
    if (h2_new(host, &service->conf, &events, service, &service->h2, &err) != STI_OK ||
        h2_listen(service->h2, "127.0.0.1", &service->port, &err) != STI_OK) {
        (void)fprintf(stderr, "%s\n", err.msg);
        abort();
    }
}

int stop_and_wait(struct h2 *h2, uint32_t deadline_ms, struct sti_err *err)
{
    enum { FOREVER_MS = 3600000 }; /* so that only the first call can abort */

    int rc = h2_stop(h2, deadline_ms, err);
    return rc == STI_E_TIMED_OUT ? h2_stop(h2, FOREVER_MS, err) : rc;
}

void service_stop(struct service *service)
{
    struct sti_err err;

    if (stop_and_wait(service->h2, 2000, &err) != STI_OK) {
        (void)fprintf(stderr, "%s\n", err.msg);
        abort();
    }

    h2_free(service->h2);
    test_host_free(service->th);
}

bool reaches(atomic_uint *value, unsigned want)
{
    for (int i = 0; i < 60000 && atomic_load(value) != want; i++) {
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
    return atomic_load(value) == want;
}

bool all_calls_close(struct service *service)
{
    for (int i = 0; i < 60000; i++) {
        unsigned closed = atomic_load(&service->closed);
        if (closed == atomic_load(&service->begun)) {
            return true;
        }
        (void)nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    }
    return false;
}
