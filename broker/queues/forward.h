/* forward.h -- appends one batch of dead letters as a principal, on whichever node leads its
 * partition. */
#ifndef STREAMIT_BROKER_QUEUES_FORWARD_H
#define STREAMIT_BROKER_QUEUES_FORWARD_H

#include "broker/catalog/group_config.h"
#include "broker/limits/limits.h"
#include "streamit/peer.h"

/* Caller's memory until `done`, with the bytes of the batch. */
struct queue_forward {
    struct broker *broker;
    char writer[GROUP_WRITER_SIZE]; /* the principal, with its address if that is known */
    char principal[STI_PRINCIPAL_MAX + 1];
    struct sti_request request; /* of that principal */
    int32_t leader;
    struct sti_produce_row data; /* the caller sets topic_id and partition */
    struct sti_slice batch;
    /* The status is that of a partition in sti_broker.produce, or of a peer call. `err` is never
     * NULL. */
    void (*done)(struct queue_forward *forward, int status, const struct sti_err *err);
    /* The rest belongs to forward.c. */
    struct sti_produce produce;
    struct sti_produce_row *rows[1];
    struct sti_peer_call call;
    struct broker_reservation reservation;
};

/* Set `broker`, `writer`, `principal` and `request` of a zeroed struct. */
void queue_forward_init(struct queue_forward *forward, struct broker *broker, const char *writer);
/* Append the batch with acks=quorum. Any thread, without a lock. `done` runs once, on any thread
 * and possibly before this returns. */
void queue_forward_send(struct queue_forward *forward);

#endif /* STREAMIT_BROKER_QUEUES_FORWARD_H */
