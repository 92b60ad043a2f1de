/* route.h -- takes a request to the nodes that serve it, and waits through a failover.
 *
 * A request is a list of *entries*: its partitions, or the nodes that must respond, or else the
 * request as a whole. The entries of one node form a *part*, which is one subcall. An entry that
 * meets the wrong node, or none, is sent again after a pause. The results are joined in the order
 * of the entries.
 */
#ifndef STREAMIT_GRPC_FORWARD_ROUTE_H
#define STREAMIT_GRPC_FORWARD_ROUTE_H

#include "codec/produce_decode.h"
#include "internal_call.h"

enum {
    RPC_PATIENCE_MS = 30000,
    RPC_NEW_TOPIC_US = 250000 /* the wait for a topic that another node may just have created */
};

struct rpc_route_partition {
    const char *name; /* of the topic, group or transactional id; borrowed */
    uint8_t topic_id[16];
    int32_t index;         /* the partition, or the node */
    uint64_t key;          /* a hash of the partition */
    int64_t offset;        /* of a fetch */
    struct cursor request; /* the fields of the partition */
    bool repeatable;       /* it may be sent again if its outcome is unknown */
    /* The outcome, once the route is done. */
    bool has_response;    /* `result` has the fields of its result, which may have an error */
    struct cursor result; /* borrowed until the route is freed */
    struct sti_err err;
    uint32_t retry_after_ms;
    bool appended; /* of a produce request: the records are in the log */
    /* The rest belongs to the route. */
    enum {
        RPC_PARTITION_WAITING,
        RPC_PARTITION_BLOCKED, /* it is the `successor` of an entry that is not done */
        RPC_PARTITION_SENT,
        RPC_PARTITION_DONE
    } state;
    bool in_doubt;                    /* an attempt may have had an effect */
    bool call_failed;                 /* `err` is the error of its whole part */
    struct rpc_route_partition *next; /* in its part */
    /* In a stream: the next entry of the same partition, which waits for this one. */
    struct rpc_route_partition *successor;
    /* The first entry of the same partition. The next fields are valid only there. */
    struct rpc_route_partition *first;
    struct rpc_route_partition *last_appended;
    uint32_t pass;   /* in which it was last located */
    int located;     /* the result of that */
    int32_t node_id; /* the node that it found */
};

struct rpc_route {
    struct net_arena arena; /* contains the route itself; its user may allocate from it too */
    struct rpc_job *job;
    const struct rpc_method *method;
    /* The user may change these before the first step. */
    uint64_t deadline_us; /* of the subcalls; UINT64_MAX: none */
    uint32_t patience_ms; /* how long to try again after the first failure */
    bool quick;           /* see struct rpc_subcall */
    struct rpc_route_partition *partitions;
    uint32_t partition_count;
    struct rpc_produce *produce; /* the decoded request, if it is a produce request */
    /* The rest belongs to the route. */
    enum rpc_target target;
    struct rpc_payload payload;
    struct rpc_message *head; /* the fields of the request other than its entries */
    uint32_t partition_field;
    uint32_t fetch_bytes, fetch_wait_ms;
    struct list flying, ended; /* the parts; those without a response come first in `ended` */
    uint32_t waiting, pass, parts_max;
    uint64_t failed_us, retry_us;
    bool hurried;          /* a fetch has a result, so its other entries must not wait */
    struct sti_err reason; /* why it was cancelled, or STI_OK */
};

/* Only the steps of the route's job may call these functions. */

/* ---- route_request.c ---- */

/* Create a route without a request. @return NULL if memory has run out */
struct rpc_route *rpc_route_new(struct rpc_job *job, const struct rpc_method *method);
/* Give the route a decoded request, whose strings it borrows.
 * @return STI_OK, STI_E_THROTTLED, STI_E_NO_MEMORY, STI_E_UNAVAILABLE (`x-node` names no node) */
[[nodiscard]] int rpc_route_request(struct rpc_route *route, ProtobufCMessage *request,
                                    struct sti_err *err);
/* Give a route of Produce the message that the job has received.
 * @return as rpc_produce_read */
[[nodiscard]] int rpc_route_produce(struct rpc_route *route, enum rpc_produce_kind kind,
                                    struct sti_err *err);
/* Hash a partition of an entry's topic, as for `key`. */
uint64_t rpc_route_key(const struct rpc_route_partition *entry, int32_t partition);
/* Decode the result of an entry of Fetch, without its records.
 * @param records  out: the fields `records` or `batches` @return NULL if memory has run out */
Streamit__V1__FetchResult *rpc_route_fetched(const struct rpc_route_partition *partition,
                                             struct net_arena *arena, struct cursor *records);
/* Append the result of a partition as the field `number`. */
void rpc_route_put_result(const struct rpc_route *route,
                          const struct rpc_route_partition *partition, struct rpc_builder *builder,
                          uint32_t number);
/* Append the response of a route that is done and has not failed. */
void rpc_route_put_response(const struct rpc_route *route, struct rpc_builder *builder);
/* Return the entry whose error is that of the whole call, or NULL. The route must be done. */
const struct rpc_route_partition *rpc_route_failure(const struct rpc_route *route);
/* The number of the field that has the results of the partitions. */
uint32_t rpc_route_result_field(const struct rpc_route *route);

/* ---- route.c ---- */

/* Take the results that have arrived, and send the entries that are due. The job is woken when
 * there is more to do. @return true if the route is done */
bool rpc_route_step(struct rpc_route *route);
/* Give an entry of a stream the error for records behind a failure. */
void rpc_route_partition_behind(struct rpc_route_partition *partition);
/* End a waiting entry with its `err`, before the first step. */
void rpc_route_refuse(struct rpc_route *route, struct rpc_route_partition *partition);
/* Send nothing more, and cancel the subcalls that change nothing. Entries without another error get
 * `reason`. The route still needs steps until it is done. */
void rpc_route_cancel(struct rpc_route *route, const struct sti_err *reason);
/* Free a route that is done or has had no step. NULL is ignored. */
void rpc_route_free(struct rpc_route *route);

#endif /* STREAMIT_GRPC_FORWARD_ROUTE_H */
