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
#include "lib/base/member.h"

/* A partition that the member owns. */
struct rpc_owned {
    struct rpc_position position; /* first */
    struct member_partition in_group;
    uint32_t deliveries; /* that refer to it */
    char topic[];
};

struct rpc_consume {
    struct rpc_job job;                          /* first */
    const Streamit__V1__ConsumeRequest *request; /* the first message; NULL before it */
    struct rpc_reader reader;
    struct member member; /* the stream ends with it, and with its status */

    /* consume.c: the flow of records */
    struct list unsent, sent;   /* the deliveries, in their order */
    uint64_t unconfirmed_bytes; /* of both lists */
    uint64_t record_bytes;      /* the average in the last result */
    uint64_t last_id;
    uint64_t waiting_since_us; /* the last confirmation, or the first send after it */

    /* consume_member.c: the calls of the member */
    struct rpc_route *routes[MEMBER_CALLS];
};

/* ---- consume_member.c ---- */

/* A partition that member_step has stopped reading must lose its unsent deliveries. */
extern const struct member_ops rpc_member_ops;

/* Move a partition's position to an offset. */
void rpc_owned_seek(struct rpc_owned *owned, struct member_mark mark);

#endif /* STREAMIT_GRPC_CONSUME_CONSUME_H */
