/* plugin.c -- descriptor and lifecycle of transport_grpc_core. */
#include <stdlib.h>

#include "../api/plugin.h"
#include "lib/base/xalloc.h"
#include "lib/tls/options.h"
#include "transport.h"

static const struct sti_option *const options[] = {RPC_OPTION_ROWS(struct rpc_conf),
                                                   TLS_CLIENT_OPTION_ROWS(struct rpc_conf), NULL};

static int refuse_crl(struct sti_err *err)
{
    return sti_err_set(err, STI_E_CONFIG,
                       "tls_crl needs file = \"transport_grpc.so\": gRPC's core cannot end the "
                       "connections of a revoked certificate");
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    const struct tls_conf *tls = &((const struct rpc_conf *)conf)->tls;

    *self = NULL;
    if (tls->mode == TLS_ACCEPT) {
        return sti_err_set(err, STI_E_CONFIG,
                           "tls = \"accept\" needs file = \"transport_grpc.so\": gRPC's core "
                           "cannot serve TLS and plain connections on one port");
    }
    if (tls_has_crl(tls)) {
        return refuse_crl(err);
    }

    struct grpccore_transport *t = xcalloc(1, sizeof *t);
    t->host = host;
    t->conf = conf;

    int rc = tls_new(host, tls, TLS_PORT_GRPC, &t->tls, err);
    if (rc != STI_OK) {
        goto fail;
    }

    t->api = rpc_new(host, conf, &grpccore_wire);

    pthread_mutex_init(&t->poll_mu, NULL);
    for (unsigned i = 0; i < GRPCCORE_ORDERS; i++) {
        pthread_mutex_init(&t->orders[i], NULL);
    }

    *self = t;
    return STI_OK;

fail:
    tls_free(t->tls);
    free(t);
    return rc;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct grpccore_transport *t = self;
    const struct tls_conf *tls = &((const struct rpc_conf *)conf)->tls;

    if (tls_has_crl(tls)) {
        return refuse_crl(err);
    }
    return tls_reload(t->tls, tls, err);
}

static void destroy(void *self)
{
    struct grpccore_transport *t = self;
    for (unsigned i = 0; i < GRPCCORE_ORDERS; i++) {
        pthread_mutex_destroy(&t->orders[i]);
    }

    pthread_mutex_destroy(&t->poll_mu);
    tls_free(t->tls);
    rpc_free(t->api);
    free(t);
}

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = grpccore_server_start,
                                          .reload = reload,
                                          .drain = rpc_drain,
                                          .stop = grpccore_server_stop,
                                          .destroy = destroy};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .flags = STI_PLUGIN_RESIDENT,
    .name = "transport_grpc_core",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "The public API over gRPC, based on gRPC's C core. transport_grpc is the default.",
    .options = options,
    .conf_size = sizeof(struct rpc_conf),
    .provides = rpc_provides,
    .needs = rpc_needs,
    .life = &life};
