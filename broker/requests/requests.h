/* requests.h -- the produce, fetch and list offsets requests that transports call. */
#ifndef STREAMIT_BROKER_REQUESTS_REQUESTS_H
#define STREAMIT_BROKER_REQUESTS_REQUESTS_H

#include "broker/common/plugin_queue.h"
#include "broker/partition/partition.h"
#include "broker/topics/topics.h"
#include "lib/limits/fair_queue.h"
#include "lib/limits/resource_pool.h"

enum {
    /* A lookup of more offsets uses a fair queue even without a search. */
    BROKER_QUICK_PARTITIONS_MAX = 64,
    /* The most partitions of a produce request that is appended inline. */
    BROKER_INLINE_PARTITIONS = 8,
    /* The most partitions of a produce request that bypasses the fair queue. */
    BROKER_PRODUCE_PARTITIONS_FREE = 1024,
    /* The same for all fetches of a client together. */
    BROKER_FETCH_PARTITIONS_FREE = 1024,
    /* For the clients whose requests wait in await.c. */
    BROKER_AWAIT_SLOTS = 1024,
};

struct broker_requests_conf {
    int64_t slow_request_ms;
    int64_t produce_timeout_ms, inflate_bytes_max;
    int64_t fetch_bytes_max, fetch_wait_max_ms;
    int64_t fetch_copy_bytes_max;
    bool follower_reads;
};

/* The queued produce requests of the connections that hash to one shard: produce_offload.c. */
struct broker_produce_queue {
    pthread_mutex_t mu;     /* a leaf */
    struct list firsts;     /* the first request of each connection. @locks mu */
    _Atomic uint32_t count; /* the length of `firsts` */
};

struct broker_requests {
    const struct broker_requests_conf *conf;
    /* For cancelling fetches; chosen by the call's address. */
    pthread_mutex_t delayed_mu[BROKER_SHARDS];
    struct broker_produce_queue queues[BROKER_SHARDS];
    struct plugin_queue validations; /* for the produce requests that call a validator */
    struct resource_pool copies;     /* fetch_copies.c */
    /* await.c: for each client, the number of its requests that wait for their next check. */
    _Atomic uint64_t paused_clients[BROKER_AWAIT_SLOTS];
    _Atomic uint32_t paused_counts[BROKER_AWAIT_SLOTS];
};

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_requests_init(struct broker *broker, const void *options);
void broker_requests_start(struct broker *broker);
void broker_requests_stop(struct broker *broker);
void broker_requests_fini(struct broker *broker);
/* Implements `reader_changed` of struct broker_partitions_callbacks. */
struct sti_task *broker_fetch_on_change(struct broker_reader *reader,
                                        enum broker_reader_change change, int64_t grown,
                                        bool may_inline);

/* ---- the broker interface: struct sti_broker documents these calls and their errors ---------- */

[[nodiscard]] int broker_produce(void *self, struct sti_produce *call, struct sti_err *err);
[[nodiscard]] int broker_fetch(void *self, struct sti_fetch *call, struct sti_err *err);
void broker_fetch_cancel(void *self, struct sti_fetch *call);
struct sti_watch *broker_watch_open(void *self); /* never NULL */
int broker_watch_update(void *self, struct sti_watch *watch, struct sti_fetch_row *in);
void broker_watch_remove(void *self, struct sti_watch *watch, struct sti_fetch_row *in);
void broker_watch_close(void *self, struct sti_watch *watch);
[[nodiscard]] int broker_list_offsets(void *self, struct sti_list_offsets *call,
                                      struct sti_err *err);
/* broker_list_offsets for the end and the start of a log. That reads no file, so it takes no thread
 * of the executor, and `done` may run inside the call. */
[[nodiscard]] int broker_find_end(struct broker *broker, struct sti_list_offsets *call,
                                  struct sti_err *err);
/* broker_list_offsets as a part of another request, which is already authorized and counted. */
[[nodiscard]] int broker_search_offsets(struct broker *broker, struct sti_list_offsets *call,
                                        struct sti_err *err);
[[nodiscard]] int broker_delete_records(void *self, struct sti_list_offsets *call,
                                        struct sti_err *err);
[[nodiscard]] int broker_upload_records(void *self, struct sti_list_offsets *call,
                                        struct sti_err *err);
[[nodiscard]] int broker_metadata(void *self, struct sti_topology *call, struct sti_err *err);
[[nodiscard]] int broker_await_topic(void *self, struct sti_await *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_REQUESTS_REQUESTS_H */
