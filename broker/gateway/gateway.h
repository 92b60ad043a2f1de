/* gateway.h -- the interface "streamit.gateway". streamit/gateway.h has the contract. */
#ifndef STREAMIT_BROKER_GATEWAY_GATEWAY_H
#define STREAMIT_BROKER_GATEWAY_GATEWAY_H

#include "broker/common/broker.h"
#include "lib/base/hash_table.h"
#include "lib/limits/resource_pool.h"
#include "streamit/gateway.h"

enum { GATEWAY_TURNS = 64 };

struct broker_gateway {
    struct resource_pool pool; /* the bytes of waiting records, and of subscriptions */
    struct sti_work *pending;  /* clients, tails, and calls of other nodes */
    /* For STI_PARTITION_SPREAD. Each topic uses the counter that its random ID selects. */
    _Atomic uint32_t turns[GATEWAY_TURNS];
    pthread_mutex_t tails_mu;
    struct list members;           /* of consumer groups: see group.c. @locks tails_mu */
    struct hash_table tails;       /* see tail.c. @locks tails_mu */
    _Atomic uint64_t recent_bytes; /* of all tails: see recent.c */
};

extern const struct sti_gateway broker_gateway_vtable;

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_gateway_init(struct broker *broker, const void *conf);
void broker_gateway_start(struct broker *broker);
void broker_gateway_stop(struct broker *broker);
bool broker_gateway_stopped(struct broker *broker, uint32_t deadline_ms);
void broker_gateway_fini(struct broker *broker);

#endif /* STREAMIT_BROKER_GATEWAY_GATEWAY_H */
