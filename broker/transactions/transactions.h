/* transactions.h -- the transaction coordinator: its node-wide state, lifecycle and entry
 * points. */
#ifndef STREAMIT_BROKER_TRANSACTIONS_TRANSACTIONS_H
#define STREAMIT_BROKER_TRANSACTIONS_TRANSACTIONS_H

#include "broker/coordinator/coordinator.h"
#include "broker/partition/producers/producers.h"
#include "streamit/peer.h"

struct broker_transactions_conf {
    int64_t timeout_max_ms, expiration_ms;
    int64_t bytes_max;
    int32_t first_epoch; /* of a new producer ID. It is no option: only tests set it */
};

struct broker_transactions {
    const struct broker_transactions_conf *conf;
    struct coordinator coordinator;
    struct state_topic *offsets_topic;  /* that of the groups; plugin.c sets it */
    struct resource_pool state;         /* the bytes of all ids */
    struct resource_pool verifications; /* the bytes of those that this node's leaders wait for */
    struct fair_queue inquiring;        /* listings and descriptions: requests.c */
    struct sti_collector collector;
    struct broker *broker; /* for the collector */
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_transactions_init(struct broker *broker, const void *options);
void broker_transactions_fini(struct broker *broker);
void broker_transactions_start(struct broker *broker);
/* Unload all shards. Waiting and later calls fail with STI_E_UNAVAILABLE. */
void broker_transactions_drain(struct broker *broker);
/* Start to stop all shards. Call it before the partitions are closed. */
void broker_transactions_stop(struct broker *broker);
/* Wait for the shards, after the partitions are closed. @return false on timeout */
bool broker_transactions_stopped(struct broker *broker, uint32_t deadline_ms);
/* The callback for a partition that was opened or has a new role. Ignores other topics. */
void broker_transactions_on_role(struct broker_partition *part);

/* The callback `ask` of broker/partition. */
void broker_transactions_ask(struct broker *broker, struct broker_verification *verification);
/* Respond to the calls of other nodes. */
void broker_transactions_serve_verification(struct broker *broker,
                                            struct sti_peer_incoming *incoming);
void broker_transactions_serve_markers(struct broker *broker, struct sti_peer_incoming *incoming);
/* Implements sti_broker.transaction. */
[[nodiscard]] int broker_transaction(void *self, struct sti_transaction_call *call,
                                     struct sti_err *err);

#endif /* STREAMIT_BROKER_TRANSACTIONS_TRANSACTIONS_H */
