/* fake_peer.c -- a peer plugin whose connection events and responses the test controls. */
#include <stdlib.h>
#include <string.h>

#include "fixture.h"

/* A connection is the place of its node: the first thing that it points to is the fake. */
struct sti_peer_connection {
    struct fake_peer *fp;
    int32_t node;
    bool queries; /* the second connection, which reports no state */
};

static int fake_serve(void *self, const struct sti_peer_service *service, struct sti_err *err)
{
    struct fake_peer *fp = self;
    (void)err;
    FAKE_SET(fp, service, *service);
    return STI_OK;
}

static int fake_withdraw(void *self, const char *service, struct sti_err *err)
{
    struct fake_peer *fp = self;
    (void)service;
    (void)err;
    FAKE_SET(fp, service, (struct sti_peer_service){.name = NULL});
    return STI_OK;
}

static int fake_dial(void *self, const struct sti_peer_dial *args, struct sti_peer_connection **out,
                     struct sti_err *err)
{
    struct fake_peer *fp = self;
    struct sti_peer_connection *connection = malloc(sizeof *connection);
    (void)err;

    if (connection == NULL || args->node_id < 0 || args->node_id >= FAKE_PEER_NODES) {
        abort();
    }

    *connection = (struct sti_peer_connection){
        .fp = fp, .node = args->node_id, .queries = args->state == NULL};
    *out = connection;

    if (connection->queries) {
        return STI_OK;
    }

    pthread_mutex_lock(&fp->mu);
    struct fake_peer_node *node = &fp->nodes[args->node_id];
    fp->violations += node->dialed;
    *node = (struct fake_peer_node){.dial = *args, .dialed = true};
    pthread_mutex_unlock(&fp->mu);
    return STI_OK;
}

/* Give the report of a node. The broker asks at any time, so these calls are not held. */
static int report_space(const struct sti_peer_connection *connection, struct sti_peer_call *call)
{
    struct fake_peer *fp = connection->fp;
    size_t len = 0;

    pthread_mutex_lock(&fp->mu);
    const struct ProtobufCMessage *report = fp->reports[connection->node];
    uint8_t *data = report == NULL ? NULL : catalog_pack(report, &len);
    fp->violations += connection->queries != (strcmp(call->method, "sizes") == 0);
    pthread_mutex_unlock(&fp->mu);

    const struct sti_slice slice = sti_slice_borrow(data, len);
    call->response = &slice;
    call->response_count = data != NULL;
    call->done(call, data != NULL ? STI_OK : STI_E_UNSUPPORTED, NULL);
    free(data);
    return STI_OK;
}

static int fake_call(struct sti_peer_connection *connection, struct sti_peer_call *call,
                     struct sti_err *err)
{
    struct fake_peer *fp = connection->fp;

    if (strcmp(call->method, "disks") == 0 || strcmp(call->method, "sizes") == 0) {
        return report_space(connection, call);
    }

    pthread_mutex_lock(&fp->mu);
    struct fake_peer_node *node = &fp->nodes[connection->node];
    bool up = node->up;
    if (up) {
        struct sti_peer_call **held = &node->held[strcmp(call->method, "ping") == 0];
        fp->violations += *held != NULL;
        bool either = strcmp(call->method, "ends") == 0;
        bool is_query =
            strncmp(call->method, "queue_", 6) == 0 || strcmp(call->method, "positions") == 0;
        fp->violations += !either && connection->queries != is_query;
        *held = call;
        node->calls++;
    }
    pthread_mutex_unlock(&fp->mu);
    return up ? STI_OK : sti_err_set(err, STI_E_UNAVAILABLE, "not connected");
}

static void fake_sever(struct sti_peer_connection *connection)
{
    struct fake_peer *fp = connection->fp;
    if (connection->queries) {
        return;
    }

    pthread_mutex_lock(&fp->mu);
    fp->nodes[connection->node].severed++;
    pthread_mutex_unlock(&fp->mu);
    fake_peer_state(fp, connection->node, STI_PEER_DOWN, 0);
}

static void fake_hang_up(struct sti_peer_connection *connection)
{
    struct fake_peer *fp = connection->fp;
    (void)fake_peer_respond(fp, connection->node, true, STI_E_CANCELLED, NULL, 0);
    (void)fake_peer_respond(fp, connection->node, false, STI_E_CANCELLED, NULL, 0);
    FAKE_SET(fp, nodes[connection->node].dialed, false);
    free(connection);
}

static int fake_info(void *self, struct sti_peer_info *out, struct sti_err *err)
{
    (void)self;
    (void)err;
    out->address = "localhost:8081";
    return STI_OK;
}

void fake_peer_state(struct fake_peer *fp, int32_t id, int state, uint64_t incarnation)
{
    struct sti_err err;

    sti_err_set(&err, STI_E_UNAVAILABLE, "the test says so");
    const struct sti_peer_event event = {.struct_size = sizeof event,
                                         .state = state,
                                         .node_id = id,
                                         .incarnation = incarnation,
                                         .err = &err};

    pthread_mutex_lock(&fp->mu);
    struct fake_peer_node *node = &fp->nodes[id];
    node->up = state == STI_PEER_UP;
    struct sti_peer_dial dial = node->dial;

    if (!node->dialed) {
        abort();
    }
    pthread_mutex_unlock(&fp->mu);

    if (state != STI_PEER_UP) {
        (void)fake_peer_respond(fp, id, true, STI_E_CONNECTION_LOST, NULL, 0);
        (void)fake_peer_respond(fp, id, false, STI_E_CONNECTION_LOST, NULL, 0);
    }
    dial.state(dial.ctx, NULL, &event);
}

bool fake_peer_respond(struct fake_peer *fp, int32_t id, bool ping, int status, const void *data,
                       size_t len)
{
    const struct sti_slice slice = sti_slice_borrow(data, len);
    struct sti_err err;

    sti_err_set(&err, status, "the test says so");

    pthread_mutex_lock(&fp->mu);
    struct sti_peer_call *call = fp->nodes[id].held[ping];
    fp->nodes[id].held[ping] = NULL;
    pthread_mutex_unlock(&fp->mu);

    if (call != NULL) {
        call->response = &slice;
        call->response_count = status == STI_OK ? 1 : 0;
        call->done(call, status, &err);
    }
    return call != NULL;
}

struct question {
    struct sti_peer_incoming incoming; /* first */
    int status;
    uint8_t *out;
    size_t *out_len;
    struct flag responded;
};

static void fake_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                         const struct sti_slice *response, uint32_t count)
{
    struct question *question = (struct question *)(void *)incoming;
    (void)err;

    question->status = status;
    *question->out_len = 0;

    for (uint32_t i = 0; i < count; i++) {
        memcpy(question->out + *question->out_len, response[i].data, response[i].len);
        *question->out_len += response[i].len;
    }
    flag_raise(&question->responded);
}

int fake_peer_ask(struct fake_peer *fp, const char *method, const void *data, size_t len,
                  uint8_t *out, size_t *out_len)
{
    const struct sti_slice slice = sti_slice_borrow(data, len);
    struct question question = {.incoming = {.struct_size = sizeof question.incoming,
                                             .service = "cluster",
                                             .method = method,
                                             .request = &slice,
                                             .request_count = 1},
                                .out = out,
                                .out_len = out_len};

    pthread_mutex_lock(&fp->mu);
    struct sti_peer_service service = fp->service;
    pthread_mutex_unlock(&fp->mu);

    service.handle(service.ctx, &question.incoming);
    flag_wait(&question.responded, 1);
    return question.status;
}

struct fake_peer *fake_peer_new(void)
{
    struct fake_peer *fp = calloc(1, sizeof *fp);
    if (fp == NULL) {
        abort();
    }

    fp->vtable = (struct sti_peer){.iface = {.struct_size = sizeof fp->vtable,
                                             .major = STI_PEER_MAJOR,
                                             .minor = STI_PEER_MINOR,
                                             .id = STI_PEER_ID},
                                   .serve = fake_serve,
                                   .withdraw = fake_withdraw,
                                   .respond = fake_respond,
                                   .dial = fake_dial,
                                   .call = fake_call,
                                   .sever = fake_sever,
                                   .hang_up = fake_hang_up,
                                   .info = fake_info};
    pthread_mutex_init(&fp->mu, NULL);
    return fp;
}

void fake_peer_free(struct fake_peer *fp)
{
    pthread_mutex_destroy(&fp->mu);
    free(fp);
}
