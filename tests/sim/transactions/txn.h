/* txn.h -- the scenario --transactions: its logs, the calls of its clients, and their history.
 *
 * Each client is a task that blocks while it waits for an answer.
 */
#ifndef STREAMIT_TESTS_SIM_TXN_H
#define STREAMIT_TESTS_SIM_TXN_H

#include <pthread.h>

#include "../sim.h"

#define TX_GROUP "copy"

/* The partitions. Each transaction begins in one that keeps all records, which so has its outcome. */
enum tx_log {
    TX_ORDERS = 0, /* two partitions of SIM_TOPIC, which the group copies */
    TX_COPIES = 2, /* two partitions for the copies */
    TX_LATEST = 4, /* compacted */
    TX_RECENT = 5, /* its records are deleted as early as possible */
    TX_LOGS = 6
};

enum { TX_INPUTS = TX_COPIES - TX_ORDERS, TX_ID_SIZE = 64, TX_CREATE_S = 60 };

extern const struct tx_partition {
    const char *topic;
    int32_t index;
} tx_partitions[TX_LOGS];

/* The beginning of the value of each record. */
struct tx_value {
    uint32_t transaction; /* its number in the history; 0: outside of a transaction */
    uint32_t serial;      /* of the record in its transaction */
    uint32_t source;      /* of a copy: the offset of its input */
    uint16_t source_log;
    uint16_t key;
};

struct tx_record {
    int64_t offset, timestamp_ms;
    int32_t leader_epoch; /* of its batch */
    struct tx_value value;
};

/* The committed records of the offsets from `from` to before `to`. */
struct tx_range {
    int64_t from, to;
    struct tx_record *records; /* the owner of the range frees them */
    size_t count, room;
};

struct tx_position {
    int64_t offset; /* -1: not known */
    int32_t last_epoch;
};

/* ---- calls.c: each function makes one attempt, and blocks until its answer or a timeout */

enum { TX_TO_COORDINATOR = TX_LOGS, TX_TO_GROUP, TX_DESTINATIONS };

struct tx_call;

/* The way of one client to the cluster. */
struct tx_link {
    struct sti_timer timer; /* the timeout of `call` */
    struct sim *sim;
    char name[16];
    const char *rack;
    unsigned targets[TX_DESTINATIONS]; /* array indexes of the presumed leaders */
    uint64_t connection;               /* changes when the client abandons a call */
    bool breaks;                       /* connections break, and their calls arrive later */
    struct tx_call *call;              /* the last call */
    pthread_mutex_t mu;
    pthread_cond_t answered;
};

/* A member of the group, as its coordinator has described it. */
struct tx_member {
    char id[TX_ID_SIZE];
    int32_t epoch;
    bool unchanged, reads[TX_INPUTS];
    struct tx_position positions[TX_INPUTS];
};

struct tx_fetched {
    struct tx_range range;
    struct tx_position next;
    int64_t log_start, last_stable, high_watermark;
    int32_t leader_epoch;
};

void tx_link_init(struct tx_link *link, struct sim *sim, const char *role, unsigned number);
/* Block the calling client for a random time of up to `max_us`. */
void tx_sleep(const struct sim *sim, uint64_t max_us);
/* @param config  "key", "value" and so on, then NULL; static */
int tx_create_topic(struct tx_link *link, const char *topic, int32_t partitions,
                    const char *const *config);
/* Run an enum sti_transaction_operation. INIT and END update the producer after a success.
 * @param argument  INIT: the timeout in ms; ADD: the log; END: 1 to commit */
int tx_coordinate(struct tx_link *link, int operation, struct sti_transaction *producer,
                  uint32_t argument);
/* Send a batch, and record its acknowledgement in the history. A duplicate is STI_OK. Without
 * `producer` and with the sequence -1, the batch is in no transaction and not in the history. */
int tx_produce(struct tx_link *link, const struct sti_transaction *producer, enum tx_log log,
               int32_t sequence, const struct tx_value *values, uint32_t count);
/* Read committed records, and check them against the history. `out` is valid after STI_OK, until the
 * next call. */
int tx_fetch(struct tx_link *link, enum tx_log log, struct tx_position at,
             const struct tx_fetched **out);
/* Delete all records of TX_RECENT that may be deleted. */
int tx_delete(struct tx_link *link);
/* Poll with the id and epoch of `member`, which owns the partitions in `reads`. After a success it
 * has the answer. */
int tx_poll(struct tx_link *link, struct tx_member *member);
int tx_commit_offset(struct tx_link *link, const struct sti_transaction *producer,
                     const struct tx_member *member, int32_t partition, struct tx_position at);
int tx_read_offset(struct tx_link *link, int32_t partition, struct tx_position *out);

/* ---- clients.c */

/* True if each writer has ended, after the last fault. */
bool tx_writers_done(const struct sim *sim);

/* ---- between.c */

/* Start to delay answers and metadata, and to repeat markers. */
void tx_disturb(const struct sim *sim);

/* ---- outcomes.c: the history of all transactions */

void tx_history_init(struct sim *sim);
/* Return the number of a new transaction. */
uint32_t tx_history_begin(struct sim *sim);
/* Record that a batch was acknowledged. */
void tx_history_acknowledged(struct sim *sim, enum tx_log log, int64_t offset, int32_t leader_epoch,
                             const struct tx_value *values, uint32_t count);
/* Record that the producer is about to commit. All batches of the transaction are acknowledged. */
void tx_history_commits(struct sim *sim, uint32_t transaction);
/* Record what a producer was told. */
void tx_history_told(struct sim *sim, uint32_t transaction, enum sti_outcome outcome);
/* Record that no transaction is open below this offset. */
void tx_history_stable(struct sim *sim, enum tx_log log, int64_t offset, const char *source);
/* Check what a reader of committed records gets. */
void tx_history_read(struct sim *sim, enum tx_log log, const struct tx_range *range,
                     const char *source);
/* Check that each committed input has one committed copy. All logs must have been read. */
void tx_history_check_copies(struct sim *sim);
/* The committed transaction that has a record at this offset; 0 if none is known. */
uint32_t tx_history_committed_at(const struct sim *sim, enum tx_log log, int64_t offset);
/* The number of transactions with this outcome. */
uint32_t tx_history_count(const struct sim *sim, enum sti_outcome outcome);
/* Append the records of a batch to a range, unless they are before its start. */
void tx_range_add(const struct sim *sim, struct tx_range *range, const uint8_t *batch, size_t len);

/* ---- replicas.c */

/* Return the partition of a running node with a reference, or NULL. */
struct brk_partition *tx_partition_of(const struct sim_node *node, struct tx_partition of);
/* True if the replicas of each log have the same end, and no transaction is open. With
 * `tell`, log what is missing. */
bool tx_replicas_settled(const struct sim *sim, bool tell);
/* The end of a log on the first machine. */
int64_t tx_replicas_end(const struct sim *sim, enum tx_log log);
/* Compare the log of each replica with the history, and with its state of transactions. */
void tx_replicas_check(struct sim *sim);

#endif /* STREAMIT_TESTS_SIM_TXN_H */
