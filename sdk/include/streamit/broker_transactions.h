/* streamit/broker_transactions.h -- the calls of "streamit.broker" about transactions. broker.h
 * includes this file, and has the rules for all calls.
 *
 *     FIND -> INIT -> [ADD, ADD_GROUP] -> produce, commit offsets -> END -> next transaction
 *
 * Coordinator. Each transactional id has one: the leader of a partition of __transaction_state.
 * Batches go to the leaders of their partitions, and offsets to the coordinator of their group.
 *
 * Two protocols. By default the first batch adds its partition to the transaction, and each END
 * returns the producer id and epoch of the next transaction, whose sequences start at 0. With
 * STI_TRANSACTION_EXPLICIT (Kafka before KIP-890), partitions and groups are added first, and both
 * the epoch and the sequences continue.
 *
 * What a client does after an error, of these calls or of a batch or commit in a transaction:
 *
 *   retry   every status with STI_TRAIT_RETRIABLE. After END, repeat the same END until it has
 *           another result: the decision may be stored.
 *   abort   MUST_ABORT, and any other error of a batch or of a commit of offsets
 *   init    FENCED: the transaction was aborted. After a timeout or an operator, INIT with the old
 *           id and epoch succeeds, as does an abort in the new protocol. If that is FENCED too,
 *           close.
 *           UNKNOWN_PRODUCER: the id has expired, or the producer id is not that of this id.
 *   close   PERMISSION_DENIED, INVALID_ARGUMENT, UNSUPPORTED
 *
 * NO_TRANSACTION is a mistake of the caller, and changes nothing.
 */
#ifndef STREAMIT_BROKER_TRANSACTIONS_H
#define STREAMIT_BROKER_TRANSACTIONS_H

#include "streamit/plugin.h"
#include "streamit/record_batch.h"
#include "streamit/request.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_TRANSACTIONAL_ID_MAX       255u   /* bytes; an id has no control characters */
#define STI_TRANSACTION_PARTITIONS_MAX 10000u /* partitions of one transaction */

/* The old protocol. An END that would end a transaction is then accepted only on the connection
 * (sti_request.connection) of the producer's last INIT, ADD or ADD_GROUP. On another one it gets
 * UNAVAILABLE with this node as leader_hint, and a retry on that connection succeeds if it is
 * received later (sti_request.received_us). So a delayed END cannot end the next transaction. */
#define STI_TRANSACTION_EXPLICIT 0x1u
/* In a commit of offsets: the group's coordinator applies that rule to the producer's commits. */
#define STI_TRANSACTION_SAME_CONNECTION 0x2u
/* For LIST, since 0.24: like STI_GROUP_ALLOW_PARTIAL. */
#define STI_TRANSACTION_ALLOW_PARTIAL 0x4u

/* Names a producer and its current transaction. Frozen. */
struct sti_transaction {
    const char *id;      /* the transactional id */
    int64_t producer_id; /* in produce also -1: each batch has its own producer id and epoch */
    int32_t epoch;
    uint32_t flags; /* STI_TRANSACTION_* */
};

enum sti_transaction_operation {
    /* Return the coordinator of the id in leader_hint. Any node answers. Needs DESCRIBE. */
    STI_TRANSACTION_FIND = 1,
    /* Fence earlier producers of the id, abort what is open, and return a producer id and epoch.
     * It waits until earlier transactions have ended in all partitions. producer_id is -1, or that
     * of a producer that wants to continue; such a call can be repeated. Needs WRITE. */
    STI_TRANSACTION_INIT = 2,
    /* Add `rows` to the transaction, and begin one if none is open. Needs WRITE of the id and of
     * each topic. If a row is refused, nothing is added: the call has STI_OK, and the other rows
     * CANCELLED. Row statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION, PERMISSION_DENIED,
     * INVALID_ARGUMENT (an internal topic). */
    STI_TRANSACTION_ADD = 3,
    /* Likewise for the offsets of `group`. Needs WRITE of the id, and READ of the group. */
    STI_TRANSACTION_ADD_GROUP = 4,
    /* Commit or abort, and return the next producer id and epoch. It completes when the decision is
     * stored; consumers see the records moments later. A repeated END succeeds. An abort without an
     * open transaction succeeds, and such a commit is NO_TRANSACTION. MUST_ABORT: a partition may
     * have lost records, so the transaction was aborted; confirm with an abort. Needs WRITE. */
    STI_TRANSACTION_END = 5,
    /* Visit this node's ids that have DESCRIBE. `id` is NULL, "" or a regular expression (RE2) for
     * them; CONFIG: invalid or too slow. leader_hint is the next node, as with STI_GROUP_LIST. */
    STI_TRANSACTION_LIST = 6,
    STI_TRANSACTION_DESCRIBE = 7, /* visit the id; NOT_FOUND if it is unknown. Needs DESCRIBE */
    /* For operators: abort the open transaction of the id, like a timeout. NOT_FOUND: the id is
     * unknown; NO_TRANSACTION: none is open. Needs DELETE. */
    STI_TRANSACTION_ABORT = 8,
    /* The same by producer id and epoch, for Kafka's WriteTxnMarkers. Any node answers, and `id` is
     * ignored. NO_TRANSACTION also if the producer is unknown. Needs ALTER of the cluster. */
    STI_TRANSACTION_ABORT_PRODUCER = 9,
    /* Visit the producers that this node's replica of the only row remembers. `id` is ignored.
     * Statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION, NOT_LEADER (no replica). Needs READ of the
     * topic. */
    STI_TRANSACTION_PRODUCERS = 10
};

enum sti_transaction_state {
    STI_TRANSACTION_IDLE = 0,
    STI_TRANSACTION_OPEN = 1,
    STI_TRANSACTION_COMMITTING = 2, /* decided; some partitions lack the marker */
    STI_TRANSACTION_ABORTING = 3
};

enum sti_outcome { STI_OUTCOME_NONE = 0, STI_OUTCOME_ABORT = 1, STI_OUTCOME_COMMIT = 2 };

/* What an INVALID_ARGUMENT or a PERMISSION_DENIED of the whole call is about. */
enum sti_transaction_part {
    STI_TRANSACTION_PART_ID = 0,
    STI_TRANSACTION_PART_TIMEOUT = 1,
    STI_TRANSACTION_PART_GROUP = 2
};

struct sti_transaction_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    int32_t status; /* result of ADD */
    uint32_t reserved;
};

/* A transactional id. Everything is borrowed for the visit. */
struct sti_transaction_info {
    uint32_t struct_size;
    int32_t state; /* enum sti_transaction_state */
    const char *id;
    int64_t producer_id;
    int32_t epoch;
    int32_t outcome;    /* enum sti_outcome of the last transaction that was decided */
    int64_t started_ms; /* wall clock at the start of the transaction; -1 while idle */
    int64_t age_ms;     /* time since then; -1 while idle */
    uint32_t timeout_ms;
    uint32_t row_count;
    /* The partitions of the transaction, without deleted topics and those that the caller may not
     * describe. The offsets of a group appear as a partition of __consumer_offsets. */
    const struct sti_transaction_row *const *rows;
};

/* A producer in one partition. Borrowed for the visit. */
struct sti_producer_info {
    uint32_t struct_size;
    int32_t epoch;
    int64_t producer_id;
    int64_t last_ms;       /* about when its last batch was appended or loaded; -1: not known */
    int64_t first_offset;  /* of its open transaction; -1: it has none */
    int32_t last_sequence; /* -1: none */
    /* Since 0.23. The current epoch of its coordinator; -1: it has no transactional id. */
    int32_t coordinator_epoch;
};

/* Caller's memory until `done`.
 * Statuses: those above, and COORDINATOR_MOVED; UNAVAILABLE (no coordinator, or it cannot store its
 * state; while it loads, leader_hint is this node); CONCURRENT_TRANSACTIONS (the previous
 * transaction has not ended within a second); RESOURCE_EXHAUSTED (too many ids or partitions);
 * THROTTLED; TIMED_OUT; NO_MEMORY. */
struct sti_transaction_call {
    uint32_t struct_size;
    int32_t operation; /* enum sti_transaction_operation */
    const struct sti_request *request;
    struct sti_transaction transaction;
    struct sti_transaction_row *const *rows; /* ADD, PRODUCERS */
    uint32_t row_count;
    uint32_t timeout_ms; /* INIT: an open transaction is aborted after this time; 0: 60 s */
    const char *group;   /* ADD_GROUP */
    int64_t age_min_ms;  /* LIST: only transactions of at least this age; -1: idle ids too */
    bool commit;         /* END */
    /* These run before `done`, one at a time, on any thread. They must not block or call the
     * broker. After an error of the call, discard what they have received. */
    void (*visit)(struct sti_transaction_call *call, const struct sti_transaction_info *info);
    void (*visit_producer)(struct sti_transaction_call *call, const struct sti_producer_info *info);
    /* results */
    int32_t status;
    int32_t refused;     /* enum sti_transaction_part */
    int64_t producer_id; /* INIT, END: for the next transaction; else -1 */
    int32_t epoch;
    int32_t leader_hint; /* FIND, LIST, COORDINATOR_MOVED, NOT_LEADER: a node id; else -1 */
    uint32_t retry_after_ms;
    struct sti_err err;
    void (*done)(struct sti_transaction_call *call);
    void *user; /* for the caller */
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_TRANSACTIONS_H */
