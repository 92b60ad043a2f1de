/* requests.h -- the produce, fetch and list offsets requests that transports call. */
#ifndef STREAMIT_BROKER_REQUESTS_REQUESTS_H
#define STREAMIT_BROKER_REQUESTS_REQUESTS_H

#include "broker/partition/partition.h"
#include "broker/topics/topics.h"
#include "lib/limits/fair_queue.h"
#include "lib/limits/resource_pool.h"

enum {
    BRK_QUICK_ROWS_MAX = 64,      /* a lookup of more offsets takes turns even without a search */
    BRK_INLINE_ROWS = 8,          /* the most rows of a produce request that is appended inline */
    BRK_PRODUCE_ROWS_FREE = 1024, /* the most rows of a produce request that takes no turns */
    BRK_FETCH_ROWS_FREE = 1024,   /* the partitions that a client's fetches hold without turns */
    BRK_AWAIT_SLOTS = 1024,       /* for the clients whose requests wait in await.c */
};

struct brk_requests_conf {
    int64_t slow_request_ms;
    int64_t produce_timeout_ms, inflate_bytes_max;
    int64_t fetch_bytes_max, fetch_wait_max_ms;
    int64_t fetch_copy_bytes_max;
    bool follower_reads;
};

/* The queued produce requests of the connections that hash to one shard: produce_offload.c. */
struct brk_produce_queue {
    pthread_mutex_t mu;     /* a leaf */
    struct list firsts;     /* the first request of each connection. @locks mu */
    _Atomic uint32_t count; /* the length of `firsts` */
};

struct brk_requests {
    const struct brk_requests_conf *conf;
    /* For cancelling fetches; chosen by the call's address. */
    pthread_mutex_t parked_mu[BRK_SHARDS];
    struct brk_produce_queue queues[BRK_SHARDS];
    struct fair_queue validations; /* the turns of produce requests that call a validator */
    struct resource_pool copies;   /* fetch_copies.c */
    /* await.c: for each client, the number of its requests that wait for their next check. */
    _Atomic uint64_t paused_owners[BRK_AWAIT_SLOTS];
    _Atomic uint32_t paused_counts[BRK_AWAIT_SLOTS];
};

/* The lifecycle of this folder: see struct brk_module in plugin.c. */
bool brk_requests_init(struct broker *broker, const void *options);
void brk_requests_start(struct broker *broker);
void brk_requests_stop(struct broker *broker);
void brk_requests_fini(struct broker *broker);
/* Implements `news` of struct brk_partitions_callbacks. */
struct sti_task *brk_fetch_on_news(struct brk_reader *reader, enum brk_news news, int64_t grown,
                                   bool may_inline);

/* ---- the broker interface: struct sti_broker documents these calls and their errors ---------- */

int brk_produce(void *self, struct sti_produce *call, struct sti_err *err);
int brk_fetch(void *self, struct sti_fetch *call, struct sti_err *err);
void brk_fetch_cancel(void *self, struct sti_fetch *call);
struct sti_watch *brk_watch_open(void *self);
int brk_watch_update(void *self, struct sti_watch *watch, struct sti_fetch_row *in);
void brk_watch_remove(void *self, struct sti_watch *watch, struct sti_fetch_row *in);
void brk_watch_close(void *self, struct sti_watch *watch);
int brk_list_offsets(void *self, struct sti_list_offsets *call, struct sti_err *err);
/* brk_list_offsets as a part of another request, which is already authorized and counted. */
int brk_search_offsets(struct broker *broker, struct sti_list_offsets *call, struct sti_err *err);
int brk_delete_records(void *self, struct sti_list_offsets *call, struct sti_err *err);
int brk_upload_records(void *self, struct sti_list_offsets *call, struct sti_err *err);
int brk_metadata(void *self, struct sti_topology *call, struct sti_err *err);
int brk_await_topic(void *self, struct sti_await *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_REQUESTS_REQUESTS_H */
