/* myplugin: a minimal peer plugin that forwards the calls between nodes to another peer plugin.
 *
 * All calls pass through this plugin, so you can count, compress or encrypt them here. To use your
 * own network, replace the functions one by one, and check the result with streamit-conform.
 *
 * streamit/peer.h has the contract of every function.
 */
#include <stdlib.h>

#include "streamit/peer.h"
#include "streamit/plugin.h"

struct conf {
    const char *through;
};

struct peer {
    const struct sti_host *host;
    const struct conf *conf;
    struct sti_binding other;
    struct sti_metric *dials;
};

/* Connections and incoming calls belong to the other plugin and have no pointer to our instance.
 * Its table of functions is therefore shared by all instances in the process. Never keep a metric
 * or anything else from the host in a static variable: it is freed with its node, and tests run
 * several nodes in one process. */
static const struct sti_peer *other_vt;

/* ---- serving */

static int serve(void *self, const struct sti_peer_service *service, struct sti_err *err)
{
    return other_vt->serve(((struct peer *)self)->other.self, service, err);
}

static int withdraw(void *self, const char *service, struct sti_err *err)
{
    return other_vt->withdraw(((struct peer *)self)->other.self, service, err);
}

static void respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                    const struct sti_slice *response, uint32_t response_count)
{
    other_vt->respond(incoming, status, err, response, response_count);
}

/* ---- calling */

static int dial(void *self, const struct sti_peer_dial *args, struct sti_peer_connection **out,
                struct sti_err *err)
{
    struct peer *peer = (struct peer *)self;

    sti_metric_add(peer->dials, 1);
    return other_vt->dial(peer->other.self, args, out, err);
}

static int call(struct sti_peer_connection *connection, struct sti_peer_call *request,
                struct sti_err *err)
{
    return other_vt->call(connection, request, err);
}

static bool cancel(struct sti_peer_connection *connection, const struct sti_peer_call *request)
{
    return other_vt->cancel(connection, request);
}

static void sever(struct sti_peer_connection *connection)
{
    other_vt->sever(connection);
}

static void hang_up(struct sti_peer_connection *connection)
{
    other_vt->hang_up(connection);
}

static int info(void *self, struct sti_peer_info *out, struct sti_err *err)
{
    return other_vt->info(((struct peer *)self)->other.self, out, err);
}

/* ---- lifecycle */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct peer *peer = (struct peer *)calloc(1, sizeof(struct peer));

    *self = peer;
    if (peer == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s: out of memory", host->instance);
    }

    peer->host = host;
    peer->conf = (const struct conf *)conf;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct peer *peer = (struct peer *)self;
    const struct sti_host *host = peer->host;
    int rc = host->bind(host->ctx, STI_PEER_ID, peer->conf->through, STI_PEER_MAJOR, 0,
                        &peer->other, err);
    if (rc != STI_OK) {
        return rc;
    }

    other_vt = sti_peer_of(&peer->other);
    peer->dials = host->metric(host->ctx, STI_METRIC_COUNTER, "myplugin_dials_total", NULL,
                               "Connections to other nodes that were requested.");
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self;
    (void)deadline_ms;
    (void)err;
    return STI_OK;
}

static void destroy(void *self)
{
    free(self);
}

static const struct sti_option opt_through = {.struct_size = sizeof(struct sti_option),
                                              .type = STI_OPT_STRING,
                                              .key = "through",
                                              .offset = offsetof(struct conf, through),
                                              .flags = 0,
                                              .reserved = 0,
                                              .def = "peer_grpc",
                                              .min = 1,
                                              .max = 64,
                                              .unit = NULL,
                                              .help = "Peer instance that carries the calls."};
static const struct sti_option *const options[] = {&opt_through, NULL};

static const struct sti_peer peer_iface = {
    .iface = {.struct_size = sizeof(struct sti_peer),
              .major = STI_PEER_MAJOR,
              .minor = STI_PEER_MINOR,
              .id = STI_PEER_ID,
              .caps = 0},
    .serve = serve,
    .withdraw = withdraw,
    .respond = respond,
    .dial = dial,
    .call = call,
    .cancel = cancel,
    .sever = sever,
    .hang_up = hang_up,
    .info = info,
};
static const struct sti_iface *const provides[] = {&peer_iface.iface, NULL};

/* This requirement makes the kernel start the other peer plugin first. */
static const struct sti_requirement need_peer = {.struct_size = sizeof(struct sti_requirement),
                                                 .major = STI_PEER_MAJOR,
                                                 .minor = 0,
                                                 .iface = STI_PEER_ID};
static const struct sti_requirement *const needs[] = {&need_peer, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0, /* the oldest ABI version that the plugin needs */
    .name = "myplugin",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "Passes calls between nodes on to another peer plugin.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .needs = needs,
    .life = &life,
};
