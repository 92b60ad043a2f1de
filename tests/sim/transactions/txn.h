/* txn.h -- the scenario --transactions: its logs, the calls of its clients, and their history.
 *
 * Each client is a task that blocks while it waits for a response.
 */
#ifndef STREAMIT_TESTS_SIM_TXN_H
#define STREAMIT_TESTS_SIM_TXN_H

#include <pthread.h>

#include "../sim.h"

#define SIMTXN_GROUP "copy"

/* The partitions. Each transaction begins in one that keeps all records, which so has its
 * outcome. */
enum simtxn_log {
    SIMTXN_ORDERS = 0, /* two partitions of SIM_TOPIC, which the group copies */
    SIMTXN_COPIES = 2, /* two partitions for the copies */
    SIMTXN_LATEST = 4, /* compacted */
    SIMTXN_RECENT = 5, /* its records are deleted as early as possible */
    SIMTXN_LOGS = 6
};

enum { SIMTXN_INPUTS = SIMTXN_COPIES - SIMTXN_ORDERS, SIMTXN_ID_SIZE = 64, SIMTXN_CREATE_S = 60 };

extern const struct simtxn_partition {
    const char *topic;
    int32_t index;
} simtxn_partitions[SIMTXN_LOGS];

/* The beginning of the value of each record. */
struct simtxn_value {
    uint32_t transaction; /* its number in the history; 0: outside of a transaction */
    uint32_t serial;      /* of the record in its transaction */
    uint32_t source;      /* of a copy: the offset of its input */
    uint16_t source_log;
    uint16_t key;
};

struct simtxn_record {
    int64_t offset, timestamp_ms;
    int32_t leader_epoch; /* of its batch */
    struct simtxn_value value;
};

/* The committed records of the offsets from `from` to before `to`. */
struct simtxn_range {
    int64_t from, to;
    struct simtxn_record *records; /* the owner of the range frees them */
    size_t count, room;
};

struct simtxn_position {
    int64_t offset; /* -1: not known */
    int32_t last_epoch;
};

/* ---- calls.c: each function makes one attempt, and blocks until its response or a timeout */

enum { SIMTXN_TO_COORDINATOR = SIMTXN_LOGS, SIMTXN_TO_GROUP, SIMTXN_DESTINATIONS };

struct simtxn_call;

/* The way of one client to the cluster. */
struct simtxn_link {
    struct sti_timer timer; /* the timeout of `call` */
    struct sim *sim;
    char name[16];
    const char *rack;
    unsigned targets[SIMTXN_DESTINATIONS]; /* array indexes of the presumed leaders */
    uint64_t connection;                   /* changes when the client abandons a call */
    bool breaks;                           /* connections break, and their calls arrive later */
    struct simtxn_call *call;              /* the last call */
    pthread_mutex_t mu;
    pthread_cond_t responded;
};

/* A member of the group, as its coordinator has described it. */
struct simtxn_member {
    char id[SIMTXN_ID_SIZE];
    int32_t epoch;
    bool unchanged, reads[SIMTXN_INPUTS];
    struct simtxn_position positions[SIMTXN_INPUTS];
};

struct simtxn_fetched {
    struct simtxn_range range;
    struct simtxn_position next;
    int64_t log_start, last_stable, high_watermark;
    int32_t leader_epoch;
};

void simtxn_link_init(struct simtxn_link *link, struct sim *sim, const char *role, unsigned number);
/* Block the calling client for a random time of up to `max_us`. */
void simtxn_sleep(const struct sim *sim, uint64_t max_us);
/* @param config  "key", "value" and so on, then NULL; static */
int simtxn_create_topic(struct simtxn_link *link, const char *topic, int32_t partitions,
                        const char *const *config);
/* Run an enum sti_transaction_operation. INIT and END update the producer after a success.
 * @param argument  INIT: the timeout in ms; ADD: the log; END: 1 to commit */
int simtxn_coordinate(struct simtxn_link *link, int operation, struct sti_transaction *producer,
                      uint32_t argument);
/* Send a batch, and record its acknowledgement in the history. A duplicate is STI_OK. Without
 * `producer` and with the sequence -1, the batch is in no transaction and not in the history. */
int simtxn_produce(struct simtxn_link *link, const struct sti_transaction *producer,
                   enum simtxn_log log, int32_t sequence, const struct simtxn_value *values,
                   uint32_t count);
/* Read committed records, and check them against the history. `out` is valid after STI_OK, until
 * the next call. */
int simtxn_fetch(struct simtxn_link *link, enum simtxn_log log, struct simtxn_position at,
                 const struct simtxn_fetched **out);
/* Delete all records of SIMTXN_RECENT that may be deleted. */
int simtxn_delete(struct simtxn_link *link);
/* Poll with the id and epoch of `member`, which owns the partitions in `reads`. After a success it
 * has the response. */
int simtxn_poll(struct simtxn_link *link, struct simtxn_member *member);
int simtxn_commit_offset(struct simtxn_link *link, const struct sti_transaction *producer,
                         const struct simtxn_member *member, int32_t partition,
                         struct simtxn_position at);
int simtxn_read_offset(struct simtxn_link *link, int32_t partition, struct simtxn_position *out);

/* ---- clients.c */

/* True if each writer has ended, after the last fault. */
bool simtxn_writers_done(const struct sim *sim);

/* ---- between.c */

/* Start to delay answers and metadata, and to repeat markers. */
void simtxn_disturb(const struct sim *sim);

/* ---- outcomes.c: the history of all transactions */

void simtxn_history_init(struct sim *sim);
/* Return the number of a new transaction. */
uint32_t simtxn_history_begin(struct sim *sim);
/* Record that a batch was acknowledged. */
void simtxn_history_acknowledged(struct sim *sim, enum simtxn_log log, int64_t offset,
                                 int32_t leader_epoch, const struct simtxn_value *values,
                                 uint32_t count);
/* Record that the producer is about to commit. All batches of the transaction are acknowledged. */
void simtxn_history_commits(struct sim *sim, uint32_t transaction);
/* Record what a producer was told. */
void simtxn_history_told(struct sim *sim, uint32_t transaction, enum sti_outcome outcome);
/* Record that no transaction is open below this offset. */
void simtxn_history_stable(struct sim *sim, enum simtxn_log log, int64_t offset,
                           const char *source);
/* Check what a reader of committed records gets. */
void simtxn_history_read(struct sim *sim, enum simtxn_log log, const struct simtxn_range *range,
                         const char *source);
/* Check that each committed input has one committed copy. All logs must have been read. */
void simtxn_history_check_copies(struct sim *sim);
/* The committed transaction that has a record at this offset; 0 if none is known. */
uint32_t simtxn_history_committed_at(const struct sim *sim, enum simtxn_log log, int64_t offset);
/* The number of transactions with this outcome. */
uint32_t simtxn_history_count(const struct sim *sim, enum sti_outcome outcome);
/* Append the records of a batch to a range, unless they are before its start. */
void simtxn_range_add(const struct sim *sim, struct simtxn_range *range, const uint8_t *batch,
                      size_t len);

/* ---- replicas.c */

/* Return the partition of a running node with a reference, or NULL. */
struct broker_partition *simtxn_partition_of(const struct sim_node *node,
                                             struct simtxn_partition of);
/* True if the replicas of each log have the same end, and no transaction is open. With
 * `tell`, log what is missing. */
bool simtxn_replicas_settled(const struct sim *sim, bool tell);
/* The end of a log on the first machine. */
int64_t simtxn_replicas_end(const struct sim *sim, enum simtxn_log log);
/* Compare the log of each replica with the history, and with its state of transactions. */
void simtxn_replicas_check(struct sim *sim);

#endif /* STREAMIT_TESTS_SIM_TXN_H */
