/* space.h -- the free bytes of each disk and the size of each replica, for the planner. */
#ifndef STREAMIT_BROKER_CLUSTER_SPACE_H
#define STREAMIT_BROKER_CLUSTER_SPACE_H

#include "broker/catalog/placement.h"
#include "lib/base/list.h"
#include "streamit/storage.h"

struct broker;
struct sti_peer_incoming;

enum broker_space_detail {
    BROKER_SPACE_DISKS,   /* the reports need not list replicas; every node collects these */
    BROKER_SPACE_REPLICAS /* they list all replicas; these are collected only on demand */
};

/* The CATALOG_STORAGE_* that the engine of a storage instance cannot do. */
static inline uint32_t broker_storage_lacks(const struct sti_binding *storage)
{
    const struct sti_storage *vt = sti_storage_of(storage);
    bool durable = (vt->iface.caps & STI_STORAGE_DURABLE) != 0;
    return (STI_IFACE_HAS(vt, replace) ? 0u : CATALOG_STORAGE_COMPACT) |
           (durable ? 0u : CATALOG_STORAGE_SYNC);
}

/* Return the newest reports, without waiting. They are immutable, and some seconds old at most. A
 * node is missing if it is fenced, or has not responded in time.
 * BROKER_SPACE_REPLICAS also orders the next such reports, so a periodic task that gets NULL just
 * tries again.
 * @return a reference for broker_space_unref; NULL if there are no fresh reports
 * @thread any */
const struct catalog_space *broker_space_get(struct broker *broker,
                                             enum broker_space_detail detail);
/* Release a reference. `space` may be NULL. */
void broker_space_unref(const struct catalog_space *space);

/* A request for new reports. The caller sets `done`, and keeps the struct valid until it runs. */
struct broker_space_waiter {
    struct list_node node;
    /* Runs once, on any thread, possibly inside broker_space_await. The reference to `space` is
     * given. It is NULL if this node is standalone or stops. */
    void (*done)(struct broker_space_waiter *waiter, const struct catalog_space *space);
};
/* Collect reports with replicas that are measured after this call. @thread any @locks none */
void broker_space_await(struct broker *broker, struct broker_space_waiter *waiter);

/* How a node copies the replicas that moves have added to it. */
struct broker_copying {
    uint64_t bytes_per_s; /* over the last seconds */
    bool paused;          /* a disk has no room for them */
};
/* Return that for space->nodes[index]. `space` must come from this file. */
struct broker_copying broker_space_copying(const struct catalog_space *space, uint32_t index);

/* Respond to the peer calls "disks" and "sizes". It never blocks. @thread the peer plugin's */
void broker_space_serve(struct broker *broker, struct sti_peer_incoming *incoming,
                        enum broker_space_detail detail);

/* The lifecycle. Only a clustered node starts and stops. The stop completes all waiters. Hang up
 * the connections before broker_space_fini. */
void broker_space_init(struct broker *broker);
void broker_space_start(struct broker *broker);
void broker_space_stop(struct broker *broker);
void broker_space_fini(struct broker *broker);

#endif /* STREAMIT_BROKER_CLUSTER_SPACE_H */
