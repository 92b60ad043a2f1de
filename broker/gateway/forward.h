/* forward.h -- runs one request for one partition on its leader, which may be this node. */
#ifndef STREAMIT_BROKER_GATEWAY_FORWARD_H
#define STREAMIT_BROKER_GATEWAY_FORWARD_H

#include "broker/catalog/catalog.h"
#include "broker/limits/limits.h"
#include "streamit/peer.h"

enum {
    FORWARD_TEXT_SIZE = 256,       /* for each text of a request, with its terminating zero */
    FORWARD_READ_BYTES = 128 << 10 /* of one read, unless its first batch is larger */
};

/* The numbers are sent to other nodes. */
enum forward_operation {
    FORWARD_APPEND = 0,       /* append `batch` with acks=quorum */
    FORWARD_DEAD_LETTERS = 1, /* the same, and sync it if the partition has one replica */
    FORWARD_READ = 2,         /* read committed records from `offset`, and wait for no new ones */
    /* These two return `start` and `end`. They run as the node itself, without rules and quotas. */
    FORWARD_FIND_END = 3,
    FORWARD_WAIT = 4, /* until `end` is beyond `offset`, but only for a few seconds */
    /* As FORWARD_FIND_END, but as the client. `offset` is a time, and `start` becomes the first
     * offset at or after it, or else the end. */
    FORWARD_FIND_TIME = 5,
    FORWARD_OPERATIONS
};

/* As `last_epoch` of FORWARD_WAIT: also return the new records, unless they exceed
 * FORWARD_READ_BYTES. */
#define FORWARD_WITH_RECORDS (-2)

struct forward_result {
    /* That of the partition in the broker's call. A node that cannot be reached gives a retriable
     * status. */
    int status;
    uint32_t retry_after_ms;
    int64_t base_offset; /* of an append */
    int64_t start, end;  /* the log start and the last stable offset; -1: unknown */
    struct sti_err err;
};

/* Caller's memory until `done`, with the bytes of the batch and the texts of the request. */
struct forward {
    struct broker *broker;
    enum forward_operation operation;
    struct sti_request request;
    int32_t leader, partition;
    uint8_t topic_id[16];
    struct sti_slice batch;
    int64_t offset;
    int32_t last_epoch; /* for a read, as in struct sti_fetch_row */
    void (*done)(struct forward *forward);

    struct forward_result result;
    /* After a read: its slices, `aborted`, and the divergence. See forward_release. */
    struct sti_fetch_row read;

    /* The rest belongs to forward.c. */
    char principal[STI_PRINCIPAL_MAX + 1];
    uint8_t *received; /* the memory of `read`, if another node has sent it */
    union {
        struct {
            struct sti_produce call;
            struct sti_produce_row row, *rows[1];
        } produce;
        struct {
            struct sti_fetch call;
            struct sti_fetch_row *rows[1];
        } fetch;
        struct {
            struct sti_list_offsets call;
            struct sti_list_offsets_row end, start, *rows[2];
        } list;
        struct {
            struct sti_peer_call call;
            struct broker_reservation reservation;
        } remote;
    };
};

/* Set `broker` and `request` of a zeroed struct. Only the principal is copied. */
void forward_init(struct forward *forward, struct broker *broker,
                  const struct sti_request *request);
/* The same for FORWARD_DEAD_LETTERS.
 * @param writer  a principal, with a tab and its address if that is known; borrowed */
void forward_init_dead_letters(struct forward *forward, struct broker *broker, const char *writer);
/* Set `leader` from this node's copy of the cluster state; -1 if there is none. */
void forward_find_leader(struct forward *forward);
/* Run the operation once. Any thread, without a lock. `done` runs once, on any thread and possibly
 * before this returns. */
void forward_send(struct forward *forward);
/* Release the records of a read. It may be called again. */
void forward_release(struct forward *forward);
/* True if the operation looks up offsets, and returns no records. */
static inline bool forward_finds(const struct forward *forward)
{
    return forward->operation == FORWARD_FIND_END || forward->operation == FORWARD_FIND_TIME;
}
/* After FORWARD_FIND_END: no record before the end has a higher epoch. -1: the leader has not told. */
static inline int32_t forward_end_epoch(const struct forward *forward)
{
    return forward->read.diverging_epoch > 0 ? forward->read.diverging_epoch - 1 : -1;
}
/* True if the same operation may succeed later, perhaps on another leader. */
bool forward_may_retry(int status);

/* Respond to the peer call "gateway". @thread the peer plugin's */
void forward_serve(struct broker *broker, struct sti_peer_incoming *incoming);

#endif /* STREAMIT_BROKER_GATEWAY_FORWARD_H */
