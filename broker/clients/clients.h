/* clients.h -- what each client does on this node, and the list of the busiest clients of the
 * cluster. streamit/broker_clients.h has the contract. */
#ifndef STREAMIT_BROKER_CLIENTS_CLIENTS_H
#define STREAMIT_BROKER_CLIENTS_CLIENTS_H

#include "broker/common/broker.h"
#include "broker/common/periodic_task.h"
#include "lib/base/hash_table.h"
#include "streamit/broker.h"
#include "streamit/internal/control.pb-c.h"
#include "streamit/peer.h"

enum { BROKER_IDLE_CLIENTS_MAX = 2048 };

struct broker_clients {
    struct broker_periodic_task sampler;
    struct sti_work *pending; /* listings, and calls of other nodes */

    pthread_mutex_t mu; /* protects the fields below */
    struct hash_table table;
    struct list idle; /* the clients without a reference, the least recently used first */
    uint32_t idle_count;
    struct list listings; /* those in progress */
};

/* ---- usage.c -------------------------------------------------------------------------------- */

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_clients_init(struct broker *broker, const void *conf);
void broker_clients_stop(struct broker *broker);
bool broker_clients_stopped(struct broker *broker, uint32_t deadline_ms);
void broker_clients_fini(struct broker *broker);

/* These implement usage_open, usage_close and usage_refused of sti_broker. */
struct sti_usage *broker_client_usage_open(void *self, const struct sti_request *request,
                                           const char *software);
void broker_client_usage_close(void *self, struct sti_usage *usage);
void broker_client_usage_refused(void *self, struct sti_usage *usage, const char *request,
                                 const char *error);

/* The value by which a client is sorted, the highest first. It must have all its rates. */
double broker_client_score(const Streamit__Internal__ClientUsage *client, int32_t order);
/* Describe the first `limit` clients of this node; `limit` is at least 1. @thread executor
 * @return a message, which the caller frees like an unpacked one */
Streamit__Internal__ClientsResponse *broker_clients_describe(struct broker *broker, int32_t order,
                                                             uint32_t limit);

/* ---- listing.c ------------------------------------------------------------------------------ */

/* Implements sti_broker.list_clients. */
[[nodiscard]] int broker_list_clients(void *self, struct sti_list_clients *call,
                                      struct sti_err *err);
/* Respond to the peer call "clients". @thread the peer plugin's */
void broker_clients_serve(struct broker *broker, struct sti_peer_incoming *incoming);

#endif /* STREAMIT_BROKER_CLIENTS_CLIENTS_H */
