/* consume.h -- the state of a Consume stream, which consume.c and consume_member.c share.
 *
 *     assigned -> fetched -> sent -> confirmed by the client -> committed
 *
 * A revoked partition is no longer fetched, and what was not sent is dropped. It is released when
 * all that was sent is confirmed and committed.
 */
#ifndef STREAMIT_GRPC_CONSUME_CONSUME_H
#define STREAMIT_GRPC_CONSUME_CONSUME_H

#include "forward/multi_leader_fetch.h"

/* An offset, and the leader epoch of the record before it; -1 if that is not known. */
struct rpc_mark {
    int64_t offset;
    int32_t epoch;
};

/* A partition that the member owns. */
struct rpc_owned {
    struct rpc_position position; /* first */
    struct list_node node;
    struct rpc_mark confirmed;
    int64_t committed;
    uint32_t deliveries; /* that refer to it */
    bool assigned;       /* it is in the latest assignment */
    bool committing;
    uint8_t topic_id[16];
    char topic[];
};

enum { RPC_MEMBER_ID_SIZE = 256 };

struct rpc_consume {
    struct rpc_job job;                          /* first */
    const Streamit__V1__ConsumeRequest *request; /* the first message; NULL before it */
    struct rpc_reader reader;
    bool ending;
    struct sti_err end; /* the status of an ending stream */

    /* consume.c: the flow of records */
    struct list unsent, sent;   /* the deliveries, in their order */
    uint64_t unconfirmed_bytes; /* of both lists */
    uint64_t record_bytes;      /* the average in the last result */
    uint64_t last_id;
    uint64_t waiting_since_us; /* the last confirmation, or the first send after it */

    /* consume_member.c: the group */
    struct list owned;
    size_t owned_count;
    bool revoking; /* a partition may be waiting for its release */
    bool dirty;    /* a confirmed offset may not be committed */
    char member_id[RPC_MEMBER_ID_SIZE];
    int32_t member_epoch;
    struct rpc_route *poll, *commit, *leave;
    uint64_t polled_us, next_poll_us, next_commit_us;
    uint64_t failing_since_us; /* of the polls; 0: the last one has succeeded */
    Streamit__V1__CommitOffsetsRequest commit_request;
    struct rpc_owned **commit_owned; /* for each partition of commit_request */
    uint64_t leave_by_us;            /* an ending stream tries to commit and to leave until then */
    bool leave_decided;
};

/* ---- consume_member.c ---- */

/* Begin to end the stream with this status. The first reason counts. @param err  NULL for OK */
void rpc_consume_end(struct rpc_consume *consume, const struct sti_err *err);
/* Poll for the assignment, commit, and release revoked partitions. A partition whose `assigned` is
 * false after this must lose its unsent deliveries. */
void rpc_member_step(struct rpc_consume *consume);
/* Commit what is confirmed, and leave the group. Call it in each step of an ending stream.
 * @return true when that is over */
bool rpc_member_leave(struct rpc_consume *consume);
/* Free the partitions. Nothing may refer to them. */
void rpc_member_free(struct rpc_consume *consume);
/* Move a partition's position to an offset. */
void rpc_owned_seek(struct rpc_owned *owned, struct rpc_mark mark);

#endif /* STREAMIT_GRPC_CONSUME_CONSUME_H */
