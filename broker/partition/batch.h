/* batch.h -- a record batch on its way into a log, from a producer or from the leader. */
#ifndef STREAMIT_BROKER_PARTITION_BATCH_H
#define STREAMIT_BROKER_PARTITION_BATCH_H

#include "broker/common/broker.h"
#include "streamit/broker.h"
#include "streamit/replication.h"
#include "streamit/storage.h"

enum { BROKER_STAMP_LEN = STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN };

enum broker_batch_state {
    BROKER_BATCH_IDLE = 0,
    BROKER_BATCH_QUEUED,
    BROKER_BATCH_APPENDING,
    BROKER_BATCH_WAITING, /* written, but not yet acknowledged */
    BROKER_BATCH_DONE
};

/* A batch to append. The caller keeps its memory until `done` runs, which is without locks. */
struct broker_batch {
    struct broker_batch *next;
    struct broker_batch *prev;                 /* valid in a queue, except at its head */
    struct broker_unverified *delayed;         /* the delayed queue that it is in, or NULL */
    struct broker_partition *part;             /* the caller holds a reference */
    struct sti_produce_row *data;              /* receives the results; may be NULL */
    const struct sti_request *request;         /* the sender; NULL unless it is a client */
    const struct sti_transaction *transaction; /* as its sender names it, or NULL */
    void (*done)(struct broker_batch *batch, int status, const struct sti_err *err);
    int acks;                                  /* enum sti_acks */
    int32_t replicas_min, replicas_synced_min; /* as in struct sti_produce */
    uint64_t started_us;
    int state;        /* enum broker_batch_state: @locks part->mu */
    bool append_time; /* its timestamps were not checked, so they must be replaced */
    bool restamped;   /* timestamp.c has rewritten the header into `stamp` */
    bool timed_out;   /* the request timed out during the write. @locks part->mu */
    bool replicated;  /* the batch comes from the leader */
    bool duplicate;   /* the log already contains the batch */
    bool mirrored;    /* STI_PRODUCE_KEEP_OFFSETS */
    bool conditional; /* it must start at expected_offset */
    bool conflicts;   /* it would not have started there */
    bool refused;     /* see broker_batch_refuse */
    int32_t refused_record;
    int64_t expected_offset;
    int32_t replicated_epoch; /* the leader epoch in which a replicated batch was fetched */
    uint8_t stamp[BROKER_STAMP_LEN];
    struct sti_batch_header header;
    struct sti_append_batch entry;
    struct sti_slice *slices;    /* slice 0 is reserved for `stamp`; the payload follows */
    struct broker_stamps stamps; /* the end of each stage, for metrics */
};

/* A flag of struct sti_produce_row. A write to another partition will rely on this batch, so it
 * waits for a sync while the ISR has one member: see acks.c. */
#define BROKER_PRODUCE_SYNC_IF_ALONE 0x80000000u

struct broker_batch_queue {
    struct broker_batch *head, *tail;
};

/* One batch of a struct broker_replicated_set. */
struct broker_replicated_batch {
    struct broker_batch batch;
    struct broker_replicated_set *set;
};

/* The batches of one response from the leader, in one allocation. */
struct broker_replicated_set {
    struct sti_replica_append *op; /* the operation of the replication plugin */
    struct broker_partition *part; /* holds a reference */
    _Atomic uint32_t pending;
    atomic_bool failed;
    struct sti_task *raise_start; /* runs after the batches, if the log was restarted for them */
    struct sti_err err;           /* the first failure */
    uint32_t count;
    struct broker_replicated_batch batches[]; /* followed by the slices of all batches */
};

/* Point a batch at its bytes. batch->header must be decoded, and batch->slices must have room for
 * slice_count + 1 slices. */
void broker_batch_set_payload(struct broker_batch *batch, const struct sti_slice *slices,
                              uint32_t slice_count);
/* Refuse a client's batch because of a rule of its topic. The caller still appends it. It then
 * fails with STI_E_INVALID_ARGUMENT, unless it is the retry of a batch that an earlier rule has
 * accepted.
 * @param record  the index of the record at fault, or -1 */
STI_PRINTF(3, 4)
void broker_batch_refuse(struct broker_batch *batch, int32_t record, const char *reason, ...);
/* Part of the message of a conflict. The gateway of other nodes looks for it, so it cannot change. */
#define BROKER_CONFLICT_TEXT ", but the log ends at "
/* Limit a batch without records to the offsets `from` to `last`. Compaction on the leader creates
 * such batches, and one may span the end of this log or of a segment. */
void broker_gap_shorten(struct broker_batch *batch, int64_t from, int64_t last);
/* Split borrowed slices into batches, and check their CRCs. The caller frees *out.
 * @return STI_OK, STI_E_CORRUPT_BATCH, STI_E_NO_MEMORY, or another error of sti_batch_check */
[[nodiscard]] int broker_replicated_set_parse(const struct sti_slice *from, uint32_t from_count,
                                              struct broker_replicated_set **out);

#endif /* STREAMIT_BROKER_PARTITION_BATCH_H */
