/* readers.h -- what a consumer may read from a partition, and how it waits for more. */
#ifndef STREAMIT_BROKER_PARTITION_READERS_H
#define STREAMIT_BROKER_PARTITION_READERS_H

#include "broker/partition/batch.h"
#include "lib/base/list.h"

enum { BROKER_FETCH_CHECKS_MAX = 128 }; /* the most readers that are checked under one lock */

/* Why fetches that wait at a partition are woken. */
enum broker_wake {
    BROKER_WAKE_RECORDS = 0, /* the high watermark or the log start has advanced */
    BROKER_WAKE_INLINE = 1,  /* likewise, and one fetch may be served on this thread */
    BROKER_WAKE_ALL = 2      /* the state of the partition has changed */
};

/* What has changed at a partition since a reader has read it. */
enum broker_reader_change {
    BROKER_CHANGED_NONE,
    BROKER_CHANGED_LOG_START, /* worth reporting, but no reason to stop waiting */
    BROKER_CHANGED_RECORDS,
    BROKER_CHANGED_STATE
};

/* What a fetch has seen of one partition. While it is linked, part->mu protects it. */
struct broker_reader {
    struct list_node node;
    const struct sti_fetch_row *data; /* the result of the last read; NULL: each wake is a change */
    bool opening : 1;                 /* the partition was being opened */
    bool loading : 1;                 /* set by the fetch: the read waits for the object store */
    bool committed : 1;               /* it reads only up to the last stable offset */
    bool follows : 1;                 /* this node has served it as a follower */
    bool redirected : 1;              /* set by the fetch: it was sent to a follower */
    uint16_t loads;                   /* see struct broker_readers, like the next one */
    uint32_t changes;
    int64_t end;  /* reading stops here; -1 while the last stable offset is needed and unknown */
    int64_t seen; /* the offset up to which it has read */
    uint64_t client_key; /* the client that pays for checks */
    uint64_t counted;    /* readable_bytes at the last check */
};

/* The arguments and results of broker_readable_range. */
struct broker_range {
    bool committed, drops_empty; /* in: STI_READ_COMMITTED, STI_FETCH_NO_EMPTY */
    bool in_rack;    /* in: the consumer is in the rack of this node, so a follower may serve it */
    bool only_reads; /* in: a leader that may have been replaced may serve the caller */
    bool may_be_replaced; /* it does so, and `high_known` is false */
    bool needs_epochs;    /* broker_epochs_load must run before `diverges` is known */
    bool high_known, diverges;
    int64_t start, stable, high_watermark, written_end;
    int64_t empty_end; /* see broker_compacted_empty_end; 0 without drops_empty */
    uint64_t until_us; /* with reader->follows: see broker_serves_until */
    int64_t diverging_offset;
    int32_t diverging_epoch;
    uint32_t version; /* see broker_transactions_version */
};

/* part->readers. @locks part->mu */
struct broker_readers {
    struct list waiters;   /* each linked broker_reader */
    struct list unchecked; /* more of them, which `fair_task` will check for new records */
    struct fair_task fair_task;
    bool checking;                    /* `fair_task` is in use, and holds a reference */
    uint16_t loads;                   /* counts the ends of loads from the object store */
    uint32_t changes;                 /* counts BROKER_WAKE_ALL, for readers that were not linked */
    uint64_t appended_bytes;          /* as the leader or as a follower */
    uint64_t readable_bytes;          /* the part of appended_bytes below the high watermark */
    int64_t mark;                     /* an earlier log end offset */
    uint64_t mark_bytes;              /* the part of appended_bytes below `mark` */
    _Atomic uint64_t served_until_us; /* on a follower: the last result of broker_serves_until */
};

/* Count appended bytes for the fetches that wait for a minimum size. @locks part->mu held */
static inline void broker_readers_on_append(struct broker_readers *readers, uint64_t bytes)
{
    readers->appended_bytes += bytes;
}

/* A fair task ends after its fetch has responded, so the broker's stop must wait for it. */
static inline void broker_fetch_task_enter(struct broker *broker, struct fair_queue *queue,
                                           struct fair_task *task, uint64_t client_key,
                                           void (*run)(struct sti_task *))
{
    task->task.run = run;
    task->client_key = client_key;
    sti_work_begin(broker->pending);
    fair_queue_enter(queue, task);
}

static inline void broker_fetch_task_leave(struct broker *broker, struct fair_queue *queue,
                                           uint64_t client_key)
{
    fair_queue_leave(queue, client_key);
    sti_work_end(broker->pending);
}

/* broker_readers_use_follower, for other folders. Any thread. */
bool broker_follower_has_consumers(const struct broker_partition *part, uint64_t now_us);

/* ---- these take part->mu --------------------------------------------------------------------- */

/* Find what an unlinked reader may read, and set the current epoch and the leader hint in `data`.
 * If reader->opening is set afterwards, the result and the offsets mean nothing.
 * @return STI_OK, an error of broker_role_check_serving or broker_partition_closed_error, or the
 *         offline reason */
[[nodiscard]] int broker_readable_range(struct broker_partition *part, struct broker_reader *reader,
                                        struct sti_fetch_row *data, struct broker_range *range,
                                        struct sti_err *err);
/* Return the time (monotonic) at which the caller must check again whether this replica serves a
 * consumer: 0 if it does not serve now, and BROKER_NEVER on a leader that does.
 * @param in_rack  see struct broker_range */
uint64_t broker_serves_until(struct broker_partition *part, bool in_rack);
/* On a leader: list the in-sync followers that can serve a consumer at `offset`.
 * @param nodes  out: room for CATALOG_REPLICATION_MAX node IDs  @return their number */
uint32_t broker_serving_followers(struct broker_partition *part, int64_t offset, int32_t *nodes);
/* Let a reader wait at its partition. With `check`, it gets the changes since its read at once. */
void broker_reader_link(struct broker_partition *part, struct broker_reader *reader,
                        const struct sti_fetch_row *data, uint64_t client_key, bool check);
/* End that wait, if the reader is linked. */
void broker_reader_unlink(struct broker_partition *part, struct broker_reader *reader);
/* Return the changes of a reader; none if it is not linked.
 * @param grown  out: the bytes that have become readable since the last check */
enum broker_reader_change broker_reader_poll(struct broker_partition *part,
                                             struct broker_reader *reader, int64_t *grown);
/* Pass their changes to the linked readers. */
void broker_wake_fetches(struct broker_partition *part, enum broker_wake reason);
/* Wake the fetches that wait for a load from the object store. */
void broker_remote_loaded(struct broker_partition *part);

/* ---- for this folder, with part->mu held ----------------------------------------------------- */

/* Note a new high watermark. Returns true if readers wait for it. */
bool broker_readers_advance(struct broker_partition *part, int64_t high);

/* Note that the log end may have moved back. */
static inline void broker_readers_rewind(struct broker_readers *readers)
{
    readers->mark = 0;
}

/* True if this follower has served a consumer in the last seconds. It needs no lock. */
static inline bool broker_readers_use_follower(const struct broker_readers *readers,
                                               uint64_t now_us)
{
    return now_us < atomic_load_explicit(&readers->served_until_us, memory_order_relaxed);
}

static inline bool broker_readers_wait(const struct broker_readers *readers)
{
    return !list_is_empty(&readers->waiters);
}

#endif /* STREAMIT_BROKER_PARTITION_READERS_H */
