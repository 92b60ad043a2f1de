/* multi_leader_fetch.h -- keeps fetching partitions from all their leaders, for a job.
 *
 * A *round* is one fetch of the partitions that one node leads. The rounds of different nodes do
 * not wait for each other, so a node that fails stops only its own partitions.
 */
#ifndef STREAMIT_GRPC_FORWARD_MULTI_LEADER_FETCH_H
#define STREAMIT_GRPC_FORWARD_MULTI_LEADER_FETCH_H

#include "route.h"

/* A partition that is read, in the caller's memory. */
struct rpc_position {
    Streamit__V1__FetchPartition request; /* first; the reader advances `offset` and `last_epoch` */
    uint64_t not_before_us;               /* it is not fetched earlier */
    struct list_node node;                /* in `idle` */
    struct rpc_round *round;              /* while this is set, the position must stay valid */
    bool wanted;                          /* between rpc_reader_add and rpc_reader_remove */
    int failure;                          /* the error of its last result, or STI_OK */
    uint64_t failing_since_us;            /* with `failure`: when the errors began */
};

/* How long the results of a position have been errors; 0 if the last one was none. */
static inline uint64_t rpc_position_failing_ms(const struct rpc_position *position, uint64_t now_us)
{
    return position->failure == STI_OK ? 0 : (now_us - position->failing_since_us) / 1000;
}

/* The result of a round for one partition. It is valid until `on_result` returns. */
struct rpc_reading {
    const struct rpc_route *route;
    const struct rpc_route_partition *partition; /* has the error */
    const Streamit__V1__FetchResult *fields;     /* without records; NULL if there is no result */
    struct cursor records;                       /* the fields `records` or `batches`, as encoded */
    bool advanced;                               /* the position has moved */
    bool first_epoch; /* the position had asked for its epoch, and has it now */
};

/* The caller zeroes it, and sets the first three fields. Only its job's steps may use it. */
struct rpc_reader {
    struct rpc_job *job;
    Streamit__V1__FetchRequest request; /* for all rounds; its partitions are ignored */
    /* May change or remove the position. After an error, the position pauses for a moment. */
    void (*on_result)(struct rpc_reader *reader, struct rpc_position *position,
                      const struct rpc_reading *reading);
    struct list idle, rounds;
};

/* Start to read a position that is in no round. */
void rpc_reader_add(struct rpc_reader *reader, struct rpc_position *position);
/* Stop reading a position. It gets no further result, and leaves its round in a later collect. */
void rpc_reader_remove(struct rpc_position *position);
/* Report the results of one round that has ended. @return false if there is none */
bool rpc_reader_collect(struct rpc_reader *reader);
/* Start rounds for the positions that have none. */
void rpc_reader_fetch(struct rpc_reader *reader);
/* Remove all positions. Call it in each step until it returns true: no round is left. */
bool rpc_reader_stop(struct rpc_reader *reader);

#endif /* STREAMIT_GRPC_FORWARD_MULTI_LEADER_FETCH_H */
