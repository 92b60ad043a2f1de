/* shard.h -- a shard coordinates the transactional ids of one partition of __transaction_state.
 *
 * A request changes the state in memory at once. Its response, and the markers of a decision, wait
 * until that state is stored. If a write fails, the shard drops its state and loads the log again.
 *
 * Fields and functions belong to the strand of the shard, unless a comment says otherwise.
 */
#ifndef STREAMIT_BROKER_TRANSACTIONS_SHARD_H
#define STREAMIT_BROKER_TRANSACTIONS_SHARD_H

#include "broker/catalog/catalog.h"
#include "broker/transactions/transactions.h"
#include "lib/base/hash_table.h"

enum {
    TXN_EPOCH_LAST = 32766,
    TXN_EPOCH_SPENT = 32767, /* no producer has this epoch; the next init takes a new producer ID */
    TXN_TICK_US = 1000000,   /* the longest period of the timer */
    TXN_RETRY_US = 100000,   /* the delay after a failure */
    TXN_BLOCKED_US = 1000000,  /* how long a request waits for the previous transaction */
    TXN_RESPONSE_US = 3000000, /* how long a request waits in all */
    TXN_COUNTER_BITS = 40,     /* of the number of a transaction, below the leader epoch */
    TXN_INDEX_SIZE = 1024,     /* lists in the indexes of a shard */
    TXN_WINDOW = 1024,         /* markers that a client has in flight: see markers.c */
    TXN_MARKERS_HELD = 16384,  /* by the leaders of a node: see markers.c */
    TXN_ROUND_US = 200000,     /* a marker counts for at most this long */
    TXN_BLOCKED = 1            /* a result of txn_apply */
};

struct txn_producer {
    int64_t id; /* -1: none */
    int32_t epoch;
};

enum txn_marker { TXN_MARKER_DUE = 0, TXN_MARKER_SENT = 1, TXN_MARKER_WRITTEN = 2 };

struct txn_participant {
    struct broker_participant participant; /* must be first */
    enum txn_marker marker;
    bool replicated; /* it had several replicas when added, so its batches may not be synced */
};

/* A client that has ids in a shard. */
struct txn_client {
    struct list_node node;
    struct pool_account *account; /* holds a reference */
    uint32_t count;
    /* markers.c */
    struct list ending; /* ids whose markers wait for room in the window */
    uint64_t round;
    uint32_t flying; /* markers that were sent in `round`, and have no response */
};

/* A transactional id. */
struct txn {
    /* The fields from here to `partitions` are stored: records.c. */
    struct txn_producer current;
    /* The producer before the last new epoch, if it may continue. With an outcome, its own END has
     * raised the epoch. */
    struct txn_producer previous;
    enum sti_outcome previous_outcome;
    struct txn_producer writer; /* whose batches the latest transaction has */
    enum sti_transaction_state state;
    enum sti_outcome outcome; /* of the last decision */
    uint64_t number;          /* of the latest transaction */
    uint32_t timeout_ms;
    int32_t loss_epoch; /* of the shard's partition, when the record was written */
    int64_t started_ms, used_ms;
    struct pool_account *account; /* of the client that has called init; `client` holds it */
    uint32_t partition_count;
    struct txn_participant *partitions; /* sorted by txn_partition_compare */

    uint64_t charged; /* for `partitions`; the id itself is retained state */
    /* The timeout, the next attempt of markers, or when to store their completion. */
    uint64_t due_us;
    uint64_t failed_us;      /* when a marker of this transaction first failed; 0: none has */
    uint32_t next_partition; /* where its markers continue, while it is in owner->ending */
    struct broker_caller caller;
    struct list blocked;        /* requests that wait for the markers */
    struct list awaiting_write; /* requests that wait for its next record */
    struct list_node node;      /* in `active` or `idle` */
    struct txn_client *client;  /* ids.c; NULL once it is dropped */
    struct list_node by_client; /* in owner->ending; txn_changed takes it out */
    struct list_node by_writer; /* in shard->writers, while it has a transaction */
    struct list_node unstored;  /* in `backlog`, `dropped` or `writing` */
    bool dirty;                 /* it is in one of the first two */
    bool dropped;               /* only its tombstone remains to be written */
    struct hash_node by_id;
    char id[];
};

struct broker_regex;

/* The progress of a LIST, which visits each shard in slices. */
struct txn_listing {
    struct coordinator_listing *plan; /* owned */
    struct broker_regex *regex;       /* NULL: every id matches */
    uint32_t bucket;                  /* the next one; 0 at the start and the end of a shard */
    uint32_t generation;              /* of the shard, at the last slice */
    struct sti_task next;
};

/* The call of a client, or the verification of a leader. */
struct txn_request {
    struct sti_task task;
    struct list_node node;
    struct broker *broker;
    struct coordinator_shard *shard;
    int32_t index;                     /* of the shard */
    struct sti_transaction_call *call; /* one of these two is NULL */
    struct broker_verification *verification;
    struct sti_request client; /* the client of `verification` */
    uint64_t arrived_us;
    struct txn_listing listing;
    size_t marker_bytes;    /* result: what the partitions that it has added will cost */
    struct list_node by_id; /* in `awaiting_write` of an id, while in shard->waiting */
    bool applied;           /* an INIT or a commit has taken effect, and waits for markers */
    int32_t leader;         /* result: the hint of a refusal, or -1 */
    struct sti_err err;     /* result */
    void (*done)(struct txn_request *request); /* any thread */
    uint32_t partition_count;
    struct broker_participant partitions[]; /* to add; sorted and distinct */
};

struct txn_shard {
    struct coordinator_shard base;
    struct broker *broker;
    int32_t loss_epoch;          /* of its partition, at the load */
    uint64_t counter;            /* the low bits of the last number */
    _Atomic int64_t oldest_ms;   /* the start of the oldest transaction, or 0. @thread any */
    _Atomic uint32_t open_count; /* transactions at the last tick. @thread any */
    /* ids.c */
    struct hash_table ids;
    uint64_t secret[2];
    struct list active; /* ids with a transaction, or with a completion that is not stored */
    struct list idle;   /* the others, the longest unused first */
    struct list clients[TXN_INDEX_SIZE]; /* by a hash of their names */
    struct list writers[TXN_INDEX_SIZE]; /* ids with a transaction, by its producer ID */
    /* The producer ID for the next init. @locks coordinator.mu */
    int64_t spare_id; /* 0: none */
    bool id_requested;
    struct sti_init_producer id_call;
    struct list awaiting_id; /* requests that wait for a producer ID */
    /* the state topic */
    uint64_t changes;         /* counts the ids that have become dirty */
    struct list dropped;      /* ids whose tombstones go before the backlog */
    struct list writing;      /* ids in the current write */
    struct list waiting;      /* responses that wait for the record of a dirty id */
    struct list unsent, sent; /* responses that wait for the next write, and for the current one */
};

static inline struct txn_shard *txn_shard_of(struct coordinator_shard *base)
{
    return (struct txn_shard *)base;
}

static inline bool txn_is_ending(const struct txn *txn)
{
    return txn->state == STI_TRANSACTION_COMMITTING || txn->state == STI_TRANSACTION_ABORTING;
}

static inline const struct sti_request *txn_client(const struct txn_request *request)
{
    return request->call != NULL ? request->call->request : &request->client;
}

static inline struct list *txn_writers(struct txn_shard *shard, int64_t producer_id)
{
    return &shard->writers[(uint64_t)producer_id / PRODUCER_ID_COORDINATORS % TXN_INDEX_SIZE];
}

/* The client_key_of of the client that has called init. */
static inline uint64_t txn_client_key(const struct txn *txn)
{
    return client_key_of(&(struct sti_request){.principal = txn->account->owner});
}

/* ---- records.c ---- */

enum { TXN_PARTICIPANT_LEN = 33 /* the bytes of a partition in a record */ };

/* About the bytes that txn_record_write adds to the log. */
size_t txn_record_len(const struct txn *txn);
/* Add the record of an id to a batch. With NULL, add a record that has no effect. */
[[nodiscard]] int txn_record_write(struct sti_batch_builder *builder, const struct txn *txn,
                                   int64_t now_ms, struct sti_err *err);
/* Decode a record into a new id without an account; a tombstone sets `dropped`.
 * @return STI_OK, STI_E_UNSUPPORTED, STI_E_CORRUPT_BATCH, STI_E_NO_MEMORY */
[[nodiscard]] int txn_record_read(const struct sti_record *record, struct txn **out,
                                  char owner[CLIENT_NAME_SIZE], struct sti_err *err);
/* Allocate an id without a producer. */
struct txn *txn_new(const char *id);

/* ---- ids.c ---- */

struct txn *txn_find(const struct txn_shard *shard, const char *id);
/* Apply a record of the log. @return as txn_record_read */
[[nodiscard]] int txn_replay(struct txn_shard *shard, const struct sti_record *record,
                             struct sti_err *err);
/* Find or add an id for an init, and charge it to the client.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int txn_admit(struct txn_shard *shard, const char *id,
                            const struct sti_request *request, struct txn **out,
                            struct sti_err *err);
/* Make room for `count` entries, and charge them. 0 frees the entries.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
[[nodiscard]] int txn_resize(struct txn *txn, uint32_t count, struct sti_err *err);
/* Queue an id for the next write. */
void txn_changed(struct txn_shard *shard, struct txn *txn);
/* Drop the ids that were idle for too long. */
void txn_expire(struct txn_shard *shard);
/* Unlink an id that is not in the table from its lists, and free it. */
void txn_free(struct txn *txn);
/* Free all ids. No request may be blocked. */
void txn_clear(struct txn_shard *shard);
/* True if txn_take_id will succeed. Otherwise an ID is requested, and the check task runs then. */
bool txn_has_id(struct txn_shard *shard);
struct txn_producer txn_take_id(struct txn_shard *shard);

/* ---- state_machine.c ---- */

int txn_partition_compare(const void *a, const void *b);
/* Describe a partition for a transaction, as the image has it. */
struct broker_participant txn_partition_of(const struct catalog_topic *topic, int32_t partition);
/* Apply a request to the state, and fill in its results.
 * @param subject  out: the id that the response is about, or NULL
 * @return the status of the response; TXN_BLOCKED: the request is in a list, and runs again
 *         later */
int txn_apply(struct txn_shard *shard, struct txn_request *request, struct txn **subject);
/* True if a request is free of the quota: it ends a transaction, or no client has caused it. */
bool txn_is_exempt(const struct txn_shard *shard, const struct txn_request *request);
/* Abort an open transaction without its producer, and raise the epoch. */
void txn_abort(struct txn_shard *shard, struct txn *txn, const char *reason);
/* Prepare an id that was just loaded. */
void txn_adopt(struct txn_shard *shard, struct txn *txn);

/* ---- markers.c ---- */

/* Send the markers that are due, if the decision is stored. Some may wait for their turn. */
void txn_send_markers(struct txn_shard *shard, struct txn *txn);

/* ---- shard.c ---- */

extern const struct coordinator_ops txn_coordinator_ops;
/* Run a request on a shard of this node. Its `done` always runs. @thread any */
void txn_submit(struct txn_request *request, int32_t index);
/* Run the requests of a list again. */
void txn_resume(struct txn_shard *shard, struct list *blocked);

#endif /* STREAMIT_BROKER_TRANSACTIONS_SHARD_H */
