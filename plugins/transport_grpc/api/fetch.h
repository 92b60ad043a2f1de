/* fetch.h -- what Fetch and FetchStream share: the broker's call, and its rows as a message. */
#ifndef STREAMIT_TRANSPORT_GRPC_API_FETCH_H
#define STREAMIT_TRANSPORT_GRPC_API_FETCH_H

#include "rpc.h"
#include "streamit/v1/streamit.pb-c.h"

/* A fetch under way: in the arena of its call, as the call's state. */
struct gsv_fetch {
    struct sti_task task; /* first: decoding on the executor */
    struct gsv_rpc *rpc;
    struct sti_fetch call;
    struct sti_fetch_row **row_pointers;
    struct sti_fetch_row *rows;
    bool decode;
    bool answered; /* done has begun; under rpc->mu */
    /* FetchStream only */
    bool streamed;
    bool epochs_wanted;     /* of partitions without last_epoch, in the first message */
    uint32_t wait_ms;       /* without news */
    uint64_t round;         /* of calls to the broker; under rpc->mu */
    bool writing;           /* under rpc->mu */
    struct sti_timer pause; /* until the next round, when a quota says so */
    bool pausing;           /* it is armed; under rpc->mu */
    uint32_t pause_ms;      /* after the message under way */
    uint64_t silent_ms;     /* of pauses, since the last message */
};

/* One row of a message. */
struct gsv_fetch_out {
    Streamit__V1__FetchResult result; /* without batches and records */
    struct sti_fetch_row *row;        /* its slices are the batches */
    bool decoded;
    struct sti_slice records; /* when decoded: field 14 as encoded */
    int32_t last_epoch;       /* of the last batch that is handed out, -1: none */
};

/* Decode the request of a call. @param bytes_default  max_bytes of a request that names none
 * NULL: the call has been answered. */
struct gsv_fetch *gsv_fetch_new(struct gsv_rpc *rpc, uint32_t bytes_default,
                                void (*done)(struct sti_fetch *call));
/* Ask the broker to give up. @locks rpc->mu held */
void gsv_fetch_cancel(struct gsv_rpc *rpc);
/* Is what the broker has handed out to be decoded, and too much of that for a poller? Whatever is
 * compressed is: it may become any size. */
bool gsv_fetch_is_work(const struct gsv_fetch *fetch);
/* Take the answer's bytes of the client's share. @return as gsv_client_take */
int gsv_fetch_take(struct gsv_fetch *fetch, struct sti_err *err);
/* Fill `out` from an answered row, decoding it when asked to. Slices of rows with an error are
 * released. @param left  bytes that the message may still take; lowered
 * @param first  no record is in the message yet: one comes even if it is larger
 * @return STI_OK, STI_E_NO_MEMORY */
int gsv_fetch_out(struct gsv_fetch *fetch, struct net_arena *arena, struct sti_fetch_row *row,
                  uint64_t *left, bool first, struct gsv_fetch_out *out, struct sti_err *err);
/* Let go of what gsv_fetch_encode has not taken. */
void gsv_fetch_out_free(struct gsv_fetch_out *outs, size_t count);

/* Pack rows into one message, as slices in the arena. Takes over the references of the rows' slices
 * and decoded records. NULL when memory ran out; all of them then stay with the caller. */
struct sti_slice *gsv_fetch_encode(struct net_arena *arena, struct gsv_fetch_out *outs,
                                   size_t count, size_t *slice_count);

#endif /* STREAMIT_TRANSPORT_GRPC_API_FETCH_H */
