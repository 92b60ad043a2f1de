/* fetch.h -- the state of a fetch request, shared with watch.c and fetch_copies.c. */
#ifndef STREAMIT_BROKER_REQUESTS_FETCH_H
#define STREAMIT_BROKER_REQUESTS_FETCH_H

#include "broker/requests/requests.h"
#include "broker/requests/timings.h"
#include "broker/tiering/tiering.h"

enum {
    BROKER_RECHECK_US = 1000000,     /* between two checks of the partitions that have no changes */
    BROKER_FETCH_COPY_MAX = 1 << 20, /* a task ends once it has copied this from compacted logs */
    BROKER_FETCH_EXCESS_MAX = 16 << 20 /* what may be copied beyond the size of the response */
};

/* A flag of struct sti_fetch. The fetch is a part of another request, which has passed the quotas,
 * and charges and counts the bytes that it returns. */
#define BROKER_FETCH_NESTED 0x80000000u
/* Another such flag. The fetch waits only for partitions that are being opened or read from the
 * object store, and at most for max_wait_ms. A read that takes longer continues, and is not an
 * error. */
#define BROKER_FETCH_POLL 0x40000000u

enum fetch_state { FETCH_RUNNING = 0, FETCH_DELAYED = 1 };

struct broker_fetch_partition {
    struct broker_reader reader;
    struct broker_fetch *fetch; /* with a watch: valid only while that fetch has the partition */
    struct sti_watch *watch;    /* or NULL */
    struct sti_fetch_row *data;
    struct broker_partition *part; /* holds a reference, or NULL */
    int64_t from; /* the offset to read at; above data->offset after empty batches */
};

struct broker_fetch {
    struct broker *broker;
    struct sti_fetch *call;
    struct sti_watch *watch;    /* or NULL */
    struct fair_task fair_task; /* its task also continues the fetch outside a fair queue */
    struct broker_timeout timeout;
    struct broker_reservation reservation;
    _Atomic uint32_t refs;
    _Atomic int state;
    _Atomic int read_step; /* decides which thread continues after a read: see read_done */
    _Atomic bool cancelled;
    _Atomic bool timer_armed;
    _Atomic int64_t bytes_needed; /* while delayed: bytes still needed; 0: any record is enough */
    bool may_wait;                /* for records */
    bool respond_now;             /* even with less than min_bytes */
    bool delayed;                 /* from fetch_delay until fetch_continue */
    bool may_block;               /* this thread may wait for the disk */
    bool would_block;             /* the current partition must be read again, on such a thread */
    bool uses_fair_queue;         /* see "Fairness" in fetch.c */
    uint32_t partition_count, next_partition;
    uint64_t started_us, due_us, open_due_us, bytes;
    const char *rack;    /* of the consumer; NULL if it has none, or on a standalone node */
    bool in_rack;        /* this node is in that rack */
    uint64_t recheck_us; /* with in_rack: when a delayed fetch must check its followers again */
    struct broker_fetch_times times;
    uint64_t copied;              /* bytes that fetch_copies.c has copied */
    uint64_t task_copied;         /* the part of them since the fetch last yielded its thread */
    uint64_t storage_copied;      /* bytes that storage may have copied */
    uint64_t listed;              /* bytes of the lists of aborted transactions */
    bool is_full;                 /* no further partition is read, for lack of memory or of room */
    bool needs_scan, may_scan;    /* the current partition: a scan for aborted transactions */
    uint64_t quota_left;          /* the client's remaining quota when reading began */
    struct sti_storage_read read; /* the read of partitions[next_partition] */
    struct broker_log *log;       /* the log of that partition; a reference until the read ends */
    bool has_files;               /* its storage has STI_STORAGE_FILES */
    uint32_t version;             /* broker_transactions_version before the current read */
    bool is_remote;               /* only the object store has the offset of the current read */
    bool compacted;               /* the current read may return batches without records */
    struct broker_remote_read remote; /* more results of that read, if the partition is remote */
    struct broker_fetch_partition **partitions;
    /* The partitions of a fetch without a watch. The array `partitions` follows them. */
    struct broker_fetch_partition own[];
};

/* True if the fetch of a partition leaves out batches without records. */
static inline bool drops_empty(const struct broker_fetch_partition *partition)
{
    return (partition->fetch->call->flags & STI_FETCH_NO_EMPTY) != 0;
}

/* Try to become the owner of a delayed fetch. Only one caller succeeds. */
static inline bool fetch_claim(struct broker_fetch *f)
{
    int expected = FETCH_DELAYED;
    return atomic_compare_exchange_strong(&f->state, &expected, FETCH_RUNNING);
}

/* ---- fetch_checks.c */

/* Check that no partition is listed twice.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
[[nodiscard]] int broker_fetch_check_unique(const struct broker_fetch *f, struct sti_err *err);
/* Fail every partition with STI_E_THROTTLED, and respond. */
void broker_fetch_throttle(struct broker *broker, struct sti_fetch *call,
                           const struct sti_err *reason, uint32_t retry_after_ms);
/* Check the request against the quotas and limits, and reserve its partitions in the fetch budget.
 * The caller reports STI_E_THROTTLED in the partitions, and returns other errors. */
[[nodiscard]] int broker_fetch_enter(struct broker *broker, const struct sti_fetch *call,
                                     uint64_t now_us, struct broker_reservation *reservation,
                                     uint32_t *retry_after_ms, struct sti_err *err);

/* ---- fetch_racks.c */

/* Set `rack` and `in_rack` of a new fetch. */
void broker_fetch_set_rack(struct broker_fetch *f);
/* On a leader outside the consumer's rack: send a valid partition to a follower in that rack.
 * @return false if this node must serve it */
bool broker_fetch_redirect(struct broker_fetch_partition *partition);
/* Complete a failed partition of a consumer with a rack. The error of a follower may become
 * NOT_LEADER. */
void broker_fetch_refer_to_leader(struct broker_fetch_partition *partition);

/* ---- watch.c */

/* Join the readers of a partition that was read. Its fetch must not be delayed. */
void broker_fetch_link(struct broker_fetch_partition *partition, uint64_t client_key);
/* Leave those readers. Does nothing if the partition is not linked. */
void broker_fetch_unlink(struct broker_fetch_partition *partition);
/* Record the changes of a linked partition. This may unlink it.
 * @return its fetch, if that must continue and the caller has claimed it; otherwise NULL
 * @locks part->mu held */
struct broker_fetch *broker_fetch_partition_notify(struct broker_fetch_partition *partition,
                                                   enum broker_reader_change change, int64_t grown);
/* Mark a fetch as delayed, after its partitions were linked. Another thread may own it from then
 * on.
 * @return true if enough has happened since the partitions were read */
bool broker_fetch_delay_partitions(struct broker_fetch *f);
/* The number of partitions that a fetch visits if it begins or continues now. For its owner. */
uint32_t broker_fetch_work(struct broker_fetch *f);

uint32_t broker_watch_count(const struct sti_watch *watch);
/* Append the partitions with changes to those of the fetch and of its call. They are unlinked. */
void broker_watch_take(struct broker_fetch *f);
/* Give the unlinked partitions of a fetch back to its watch. */
void broker_watch_return(struct broker_fetch *f);
/* Make all partitions the results of a call that reads nothing. The next fetch reads all of
 * them. */
void broker_watch_list_all(struct sti_watch *watch, struct sti_fetch *call);

/* ---- fetch_copies.c */

/* The part of `wanted` bytes that the fetch may still read from compacted parts of logs. It is
 * smaller if the client already holds many copies. */
uint64_t broker_fetch_copy_room(const struct broker_fetch *f, uint64_t wanted);

/* Replace the slices of a completed read by one copy without the batches that have no records. If
 * no batch is left and `keeps_last` is set, the last one stays, with codec 0.
 * @param err  set only with STI_E_THROTTLED
 * @return STI_OK; STI_E_THROTTLED, STI_E_NO_MEMORY, STI_E_DATA_LOSS: the slices were released */
[[nodiscard]] int broker_fetch_drop_empty(struct broker_fetch_partition *partition, bool keeps_last,
                                          struct sti_err *err);

/* Charge the slices of a completed read that storage may have copied, or the part of the remote
 * cache that they hold, until they are released.
 * @param err  set only with STI_E_THROTTLED
 * @return STI_OK; STI_E_THROTTLED, STI_E_NO_MEMORY: the slices were released */
[[nodiscard]] int broker_fetch_charge_stored(struct broker_fetch_partition *partition,
                                             struct sti_err *err);

/* Set data->aborted for a completed read that has batches.
 * @param log  NULL if this thread must not read headers
 * @param err    set only with STI_E_THROTTLED
 * @return as broker_aborted_find, STI_E_THROTTLED or STI_E_UNSUPPORTED; after an error the slices
 * were released. STI_E_WOULD_BLOCK also means that the log has changed, and must be read again */
[[nodiscard]] int broker_fetch_list_aborted(struct broker_fetch_partition *partition,
                                            struct broker_log *log, struct sti_err *err);

/* Read the remaining partitions in the fair queue for reads, whose tasks may wait for the disk. */
void broker_fetch_post_read(struct broker_fetch *f);

/* Reset the results of a partition. */
static inline void fetch_result_clear(struct sti_fetch_row *out)
{
    out->status = STI_OK;
    out->current_leader_epoch = -1;
    out->leader_hint = -1;
    out->slice_count = 0;
    out->aborted = sti_slice_borrow(NULL, 0);
    out->high_watermark = -1;
    out->last_stable = -1;
    out->log_start = -1;
    out->bytes = 0;
    sti_err_clear(&out->err);
    out->retry_after_ms = 0;
    out->diverging_offset = out->diverging_epoch = -1;
    out->next_offset = out->offset;
    out->next_last_epoch = -1;
    out->preferred_replica = -1;
}

#endif /* STREAMIT_BROKER_REQUESTS_FETCH_H */
