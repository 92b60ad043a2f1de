/* served.h -- a transport plugin, loaded from its file, in front of the fake broker.
 *
 * The tests over the socket run on any plugin that offers streamit.transport over gRPC; its file is
 * the first argument of the program. The instance is called transport_grpc, as on a node.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_TESTS_SERVED_H
#define STREAMIT_TRANSPORT_GRPC_API_TESTS_SERVED_H

#include <grpc/grpc.h>

#include "fake_broker.h"
#include "streamit/transport.h"
#include "test_host.h"

#define LISTENER "listener=\"transport_grpc\""

struct served {
    struct test_host *th;
    struct sti_host host;
    struct fake_broker *fb;
    const struct sti_plugin *plugin;
    void *self, *conf;
    int port;
    grpc_channel *channel;
    bool stopped;
};

/* The file of the plugin; set by main. */
extern const char *served_file;
/* What the node says of itself, enum sti_node_state; atomic. */
extern int served_node_state;

/* Drain the listener as a shutdown of the node does. Calls get `wait_ms` to end. */
int served_drain(struct served *f, uint32_t wait_ms, struct sti_err *err);
/* The address that was announced last. */
extern char served_announced[320];

/* Start an instance. @param settings  "key=value key=value", over what all tests have
 * @param partitions  of the topic "orders"; 0: there is none */
struct served *served_new(const char *settings, int32_t partitions);
/* Stop it, unless `stopped`, and expect that nothing is left. */
void served_free(struct served *f);
/* One more instance on the same host. Free it with life->destroy, and its options with free().
 * @return as life->start; after an error it is gone */
int served_start(struct served *f, const char *settings, void **self, void **conf,
                 struct sti_err *err);
int served_port(const struct served *f, void *self);

/* Wait until the fake broker has seen it; the clock is real, so this cannot be exact. */
void served_await(struct served *f, size_t field, uint64_t value);
#define AWAIT(f, field, value) served_await(f, offsetof(struct fake_broker_facts, field), value)

#endif /* STREAMIT_TRANSPORT_GRPC_API_TESTS_SERVED_H */
