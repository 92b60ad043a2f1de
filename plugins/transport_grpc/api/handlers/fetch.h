/* fetch.h -- what Fetch and FetchStream share: the call to the broker, and its response. */
#ifndef STREAMIT_GRPC_HANDLERS_FETCH_H
#define STREAMIT_GRPC_HANDLERS_FETCH_H

#include "codec/records_decode.h"
#include "rpc.h"
#include "streamit/v1/streamit.pb-c.h"

/* The defaults of a stream: the bytes of a message, and the longest time without one. After an
 * empty message, the next one follows no sooner than RPC_IDLE_MS_MIN. */
enum { RPC_STREAM_BYTES = 1 << 20, RPC_STREAM_WAIT_MS = 30000, RPC_IDLE_MS_MIN = 500 };

/* A fetch in progress. It is the state of its call, and lives in the call's arena. */
struct rpc_fetch {
    struct sti_task task; /* first; decodes on the executor */
    struct rpc_call *rpc;
    struct sti_fetch call;
    struct sti_fetch_row *partitions;
    /* The message that is being built. It is interrupted at a partition with a large batch. */
    struct rpc_fetch_message {
        struct net_arena arena;     /* FetchStream only */
        struct rpc_fetch_out *outs; /* one for each partition; NULL: the message has not begun */
        uint32_t count;             /* of the filled ones */
        uint64_t bytes, inflated;   /* of its decoded records; decompressed for them */
        bool large;                 /* the next partition has a large batch */
    } message;
    uint32_t max_bytes; /* of the request; see rpc_fetch_limit */
    bool decode;
    bool has_response; /* the broker's `done` has started. @locks rpc->mu */
    bool queued;       /* the partitions wait in rpc_fetch_post. @locks rpc->mu */
    /* FetchStream only */
    bool streamed;
    uint32_t partitions_left; /* those in the watch; an error removes a partition */
    bool epochs_wanted;       /* the first message reports epochs that the client did not send */
    uint32_t wait_ms;         /* longest time without a message */
    uint32_t min_bytes;       /* of the request */
    bool idle;                /* the last round waited and found nothing */
    uint64_t round;           /* counts the calls to the broker. @locks rpc->mu */
    bool writing;             /* a message is being sent. @locks rpc->mu */
    struct sti_timer pause;   /* delays the next round when a quota is exceeded */
    bool pausing;             /* `pause` is armed. @locks rpc->mu */
    uint32_t pause_ms;        /* the pause after the current message */
    uint64_t silent_since_us; /* see silence_ms; 0: no round or pause has begun yet */
};

/* One partition of a message. */
struct rpc_fetch_out {
    Streamit__V1__FetchResult result; /* without batches, records and aborted transactions */
    struct sti_fetch_row *data;       /* its slices are the batches */
    bool decoded;
    struct sti_slice records; /* when decoded: field 14 as encoded */
    int32_t last_epoch;       /* epoch of the last returned batch; -1: none */
};

/* Check the number of partitions.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int rpc_fetch_check_count(const struct rpc_call *rpc,
                                        const Streamit__V1__FetchRequest *request,
                                        struct sti_err *err);
/* Decode the request of a call.
 * @param bytes_default  max_bytes for a request that has none
 * @return NULL if the request was refused; the call has then been finished */
struct rpc_fetch *rpc_fetch_new(struct rpc_call *rpc, uint32_t bytes_default,
                                void (*done)(struct sti_fetch *call));
/* Set call.max_bytes to what the client's pools allow now. */
void rpc_fetch_limit(struct rpc_fetch *fetch);
/* Cancel the fetch at the broker. If the call is closed, also release queued results:
 * nobody is charged for them any more. @locks rpc->mu held */
void rpc_fetch_cancel(struct rpc_call *rpc);
/* True if decoding the result is too much work for a network thread. That is always so for
 * compressed batches, which can grow to any size. */
bool rpc_fetch_needs_executor(const struct rpc_fetch *fetch);
/* Charge the files that the partitions keep open, before they wait in the fair queue. If there are
 * too many, copy their small parts into `arena`.
 * @return as rpc_client_charge */
[[nodiscard]] int rpc_fetch_charge_files(struct rpc_fetch *fetch, struct net_arena *arena,
                                         struct sti_err *err);
/* Run fetch->task through the fair queue, to decode the partitions or to continue at a large batch.
 * The task must begin with rpc_fetch_resume. */
void rpc_fetch_post(struct rpc_fetch *fetch);
/* Take the partitions back after rpc_fetch_post, if it was called. @return false if the call is
 * closed */
bool rpc_fetch_resume(struct rpc_fetch *fetch);
/* Charge the bytes of the response to the client. If it would keep too many files open,
 * copy their small parts into `arena`.
 * @return as rpc_client_charge */
[[nodiscard]] int rpc_fetch_charge(struct rpc_fetch *fetch, struct net_arena *arena,
                                   struct sti_err *err);

/* Add the next completed partition to the message, and decode it if the client asked for that. The
 * first record is returned even if it exceeds max_bytes. The slices of a partition with an error
 * are released.
 * @return STI_OK, STI_E_NO_MEMORY, RPC_FOUND_LARGE (the partition was not added) */
[[nodiscard]] int rpc_fetch_out(struct rpc_fetch *fetch, struct net_arena *arena,
                                struct sti_err *err);
/* Release the slices that rpc_fetch_encode has not taken over. */
void rpc_fetch_out_free(struct rpc_fetch_out *outs, size_t count);

/* Encode partitions as one message, whose slices are in the arena. It takes over the references of
 * the partitions' slices and decoded records.
 * @return NULL if memory has run out; the caller then keeps all references */
struct sti_slice *rpc_fetch_encode(struct net_arena *arena, struct rpc_fetch_out *outs,
                                   size_t count, size_t *slice_count);

#endif /* STREAMIT_GRPC_HANDLERS_FETCH_H */
