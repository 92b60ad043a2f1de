/* requests.h -- produce, fetch and list offsets: from the transport's call to its answer. */
#ifndef STREAMIT_BROKER_REQUESTS_REQUESTS_H
#define STREAMIT_BROKER_REQUESTS_REQUESTS_H

#include "broker/partition/partition.h"
#include "broker/topics/topics.h"

enum {
    BRK_INLINE_ROWS = 4, /* of a request whose appends may run on its thread */
    BRK_LANES = 4        /* threads that searches by timestamp may use */
};

struct brk_requests_conf {
    int64_t slow_request_ms;
    int64_t produce_timeout_ms;
    int64_t fetch_bytes_max, fetch_wait_max_ms;
};

struct brk_list_offsets;

/* Searches by timestamp that take turns: list_offsets.c. @locks lanes_mu */
struct brk_lane {
    struct brk_list_offsets *head, *tail; /* waiting */
    bool busy;                            /* with another one */
};

struct brk_requests {
    const struct brk_requests_conf *conf;
    pthread_mutex_t parked_mu[BRK_SHARDS]; /* of waiting fetches, by the address of their call */
    pthread_mutex_t lanes_mu;              /* a leaf */
    struct brk_lane lanes[BRK_LANES];
};

void brk_requests_init(struct broker *broker, const struct brk_requests_conf *conf);
void brk_requests_fini(struct broker *broker);
/* Wake the fetches that wait at a partition: struct brk_partitions_callbacks. */
void brk_fetch_wake(struct brk_partition *part, enum brk_wake reason);

/* ---- calls of the broker interface: see struct sti_broker ---- */

int brk_produce(void *self, struct sti_produce *call, struct sti_err *err);
int brk_fetch(void *self, struct sti_fetch *call, struct sti_err *err);
void brk_fetch_cancel(void *self, struct sti_fetch *call);
int brk_list_offsets(void *self, struct sti_list_offsets *call, struct sti_err *err);
int brk_delete_records(void *self, struct sti_list_offsets *call, struct sti_err *err);
int brk_await_topic(void *self, struct sti_await *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_REQUESTS_REQUESTS_H */
