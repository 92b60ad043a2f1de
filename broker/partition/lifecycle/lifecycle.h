/* lifecycle.h -- how a replica is created, opened, taken offline, reopened and closed. */
#ifndef STREAMIT_BROKER_PARTITION_LIFECYCLE_LIFECYCLE_H
#define STREAMIT_BROKER_PARTITION_LIFECYCLE_LIFECYCLE_H

#include "broker/catalog/image.h"
#include "broker/common/propose.h"
#include "broker/partition/log/log.h"

struct brk_role;
struct brk_topic;

enum { BRK_OPEN_LANES = 256 }; /* slots for the owners of partitions that wait to be opened */

enum brk_open_state {
    BRK_OPEN_NONE = 0,
    BRK_OPEN_BACKGROUND = 1, /* no client waits for the partition */
    BRK_OPEN_URGENT = 2,     /* a client waits for the partition */
    BRK_OPEN_POSTED = 3      /* the open is posted or running */
};

/* Partitions that wait to be opened: open_queue.c. */
struct brk_open_queue {
    pthread_mutex_t mu;
    _Atomic uint64_t owners[BRK_OPEN_LANES];        /* of `urgent`: see client_key_slot */
    struct list urgent[BRK_OPEN_LANES], background; /* @locks mu */
    struct list posted;                             /* the opens in progress. @locks mu */
    uint32_t lane;           /* the index in `urgent` that was served last. @locks mu */
    uint32_t running;        /* the length of `posted`. @locks mu */
    uint32_t parallel;       /* the limit of `running`, except for one more slot */
    uint32_t creation_slots; /* free slots for new logs, which are not in `posted`. @locks mu */
    uint32_t pauses;         /* no open starts while this is above 0. @locks mu */
    uint64_t started_us;
    _Atomic uint32_t total, pending, failed; /* counts of the partitions found at startup */
    _Atomic uint64_t bytes, cut_bytes;       /* bytes that recovery has read and truncated */
    _Atomic uint64_t progress_us, health_us; /* the times of the last reports */
};

/* The bump of leader epochs at startup: epoch_bump.c. */
struct brk_epoch_bump {
    struct brk_proposal proposal;
    bool all;           /* the bump is for all topics, not only for volatile ones */
    pthread_mutex_t mu; /* a leaf; protects the fields below */
    bool running, tried;
    uint32_t topics;
    struct sti_err err; /* the result of the last attempt */
};

/* A reopen or an epoch bump of one partition. */
struct brk_reopen {
    struct sti_task task;
    struct brk_partition *part; /* holds a reference */
    struct brk_proposal proposal;
};

/* part->health. @locks part->mu */
struct brk_health {
    struct sti_err *offline_reason; /* allocated when the partition first goes offline */
    struct brk_offline *listed;     /* the entry in offline_list, or NULL */
    int32_t reported_epoch;         /* the partition epoch in which a failure was last reported */
    uint64_t full_us;               /* when a full disk was last reported; 0: never */
    uint8_t full_reports;           /* such reports in quick succession */
    uint64_t retry_us;              /* no reopen or repair starts before this time */
    int64_t unreadable;      /* if the log was opened with a corrupted end: the offsets from its
                                 * first corruption to that end; else 0 */
    uint8_t retries;         /* consecutive failed reopens and repairs */
    bool unsaved;            /* the log was poisoned, and has not been online since */
    bool disk_full;          /* the leader's disk is full, and that is not reported yet */
    bool report_posted;      /* replica_failure.c is sending a report */
    bool disk_report_posted; /* the same, for a disk that is down */
    bool disk_changed;       /* replication has not got the last change of part->disk_down yet */
    bool reopen_posted;      /* reopen.c or open.c is bringing the partition online */
    bool repairing;          /* broker/recovery is repairing the log */
    int32_t lost_epoch;      /* the last one that lost readable records, or -1. @thread strand */
};

/* part->open. @locks open_queue.mu */
struct brk_opening {
    struct list_node node;
    struct sti_task task;
    int queue_state;       /* enum brk_open_state */
    bool promoted;         /* it is urgent, but no client has requested it */
    bool in_creation_slot; /* @locks the mutex of the open queue */
    bool at_startup;       /* the partition counts in the progress reports of the startup */
    _Atomic bool create;   /* the log may not exist yet, and is created when it is opened */
};

/* part->close. @locks part->mu */
struct brk_closing {
    struct brk_log *log; /* the log while it is being closed. Strand writes */
    struct sti_task task, fail_task;
    _Atomic bool done; /* storage has closed the log */
    bool remove;       /* delete the log after the close */
    bool moved;        /* the log is deleted because the replica was reassigned */
};

static inline bool brk_is_repairing(const struct brk_health *health)
{
    return health->repairing;
}

static inline bool brk_is_reassigned(const struct brk_closing *close)
{
    return close->moved;
}

static inline int64_t brk_unreadable_count(const struct brk_health *health)
{
    return health->unreadable;
}

static inline void brk_health_fini(struct brk_health *health)
{
    free(health->offline_reason);
}

/* ---- health.c -------------------------------------------------------------------------------- */

/* Return the error for a request to a closed partition: STI_E_UNKNOWN_TOPIC (deleted),
 * STI_E_NOT_LEADER (reassigned while it led) or STI_E_UNAVAILABLE. @locks part->mu held */
int brk_partition_closed_error(const struct brk_partition *part, struct sti_err *err);
/* Copy the reason why the partition is offline; STI_OK if there is none. @locks part->mu held */
void brk_partition_offline_reason(const struct brk_partition *part, struct sti_err *out);
/* Store the reason why the partition refuses appends. @locks part->mu held */
void brk_partition_set_offline_reason(struct brk_partition *part, const struct sti_err *reason);
/* Set the earliest time of the next reopen or repair. A failure doubles the delay.
 * @locks part->mu held */
void brk_retry_backoff(struct brk_partition *part, bool failed);
/* Let reopen.c bring a partition online whose corruption is gone. Any thread. @locks part->mu held */
void brk_damage_ended(struct brk_partition *part);
/* Mark a corrupted log as being repaired, and return it with a reference. Returns NULL if a repair
 * runs or is not due. @locks takes part->mu */
struct brk_log *brk_repair_begin(struct brk_partition *part);
/* Allow a reopen if the log is `repaired`, or else a later repair. @locks takes part->mu */
void brk_repair_end(struct brk_partition *part, bool repaired);
/* Return why there is no open log: the offline reason, or STI_E_UNAVAILABLE. @locks takes part->mu */
int brk_partition_not_open_error(struct brk_partition *part, struct sti_err *err);
/* True until the first open has created or found the log of a new replica. Any thread. */
bool brk_partition_is_new(const struct brk_partition *part);

/* ---- open_queue.c ---------------------------------------------------------------------------- */

/* Pause and resume the opening of partitions while startup loads the topics. Pauses nest. */
void brk_open_queue_pause(struct broker *broker);
void brk_open_queue_resume(struct broker *broker);
/* Open this partition before those for which no client waits. Has no effect once the open runs. */
void brk_open_queue_prioritize(struct brk_partition *part);
/* The same for a partition that clients need but do not request. A request overtakes it. */
void brk_open_queue_promote(struct brk_partition *part);
/* Initialize and destroy the queue. */
void brk_open_queue_init(struct broker *broker);
void brk_open_queue_fini(struct broker *broker);
/* Queue a partition. One that is not urgent counts in the progress reports of the startup. */
void brk_open_queue_add(struct brk_partition *part, bool urgent);
/* Post the open of a queued partition at once, so that it runs before the close. On a separate disk
 * that is down, the open also gives up its slot. @locks part->mu held */
void brk_open_queue_post_now(struct brk_partition *part);
/* Count bytes that recovery has read. */
void brk_open_queue_add_bytes(struct brk_partition *part, uint64_t bytes);
/* Free the slot of a finished open, and report progress. @thread strand */
void brk_open_queue_finish(struct brk_partition *part, bool failed, uint64_t cut_bytes);

/* ---- replica_failure.c ----------------------------------------------------------------------- */

/* Report to the cluster that the disk is full, if this node is the leader. @locks none */
void brk_replica_report_disk_full(struct brk_partition *part);
/* Take a replica offline after an I/O error of a read, if another one is in sync.
 * @return true if another replica takes over @locks none */
bool brk_replica_report_read_error(struct brk_partition *part);
/* Give up a replica while its disk is down, and resume it afterwards. This waits neither for the disk
 * nor for the strand. Calls must not overlap. @return true if it must be repeated @locks none */
bool brk_replica_check_disk(struct brk_partition *part);
/* True if a replica failure must be reported to the cluster. @locks part->mu held */
bool brk_failure_is_unreported(const struct brk_partition *part);
/* Post a task that reports a failure of this replica, if necessary. @locks part->mu held */
void brk_failure_report(struct brk_partition *part);
/* Encode the command that reports a failure. Returns NULL if memory has run out.
 * @param state  enum cat_replica_state */
uint8_t *brk_failure_encode(const struct brk_partition *part, int32_t epoch, int state,
                            size_t *len);
extern const struct brk_proposal_kind brk_failure_proposals;

/* ---- epoch_bump.c ---------------------------------------------------------------------------- */

/* Raise the leader epochs if records may have been lost. Opens are paused until that has ended. */
void brk_epoch_bump_start(struct broker *broker);
/* Return the error of the startup epoch bump, or STI_OK. With `durable`, a bump that concerns only
 * volatile topics is ignored. */
int brk_epoch_bump_check(struct broker *broker, bool durable, struct sti_err *err);
/* Return the IDs of the topics whose storage on this node is not durable, or NULL if memory has run
 * out. The caller frees the array; the IDs point into the image. */
const uint8_t **brk_volatile_topics(struct broker *broker, const struct cat_image *image,
                                    uint32_t *count);
/* Retry the startup epoch bump if it has failed. Returns true if it had failed. */
bool brk_epoch_bump_retry(struct broker *broker);

/* ---- open.c ---------------------------------------------------------------------------------- */

/* Publish the number of offline partitions to /ready and to the metrics. */
void brk_offline_report(struct broker *broker);
/* Change the state. Going offline also lists the partition and reports it to the cluster.
 * @param reason  NULL keeps the previous offline reason
 * @locks part->mu held */
void brk_partition_set_state(struct brk_partition *part, int state, const struct sti_err *reason);
/* The strand tasks that open, reconfigure and close a partition. */
void brk_open_run(struct sti_task *task);
void brk_settings_run(struct sti_task *task);
void brk_close_run(struct sti_task *task);
/* Open a partition whose handles reopen.c has closed. Takes over the attempt. @thread strand */
void brk_open_again(struct brk_reopen *attempt);
/* Free an attempt, and allow the next reopen of its partition. */
void brk_reopen_free(struct brk_reopen *attempt);
/* Fail the queued batches of a closing partition, and wake its fetches. Written batches fail only
 * if storage is `closed` or the topic is deleted; until then they may still be acknowledged.
 * @thread strand */
void brk_partition_fail_all(struct brk_partition *part, bool closed);
/* Create an empty log for a move. The caller closes *out unless it is NULL.
 * @return STI_E_NO_MEMORY, or as storage's `open` */
int brk_log_create_copy(struct brk_partition *part, const struct sti_binding *storage,
                        const struct sti_storage_settings *settings, struct brk_log **out,
                        struct sti_err *err);
/* Make such a copy the log of its partition. The caller has a reference to each of the two logs, and
 * retires the old one. @thread strand, with the log held */
void brk_log_switch(struct brk_log *log);

/* ---- reopen.c -------------------------------------------------------------------------------- */

/* Start the reopen or the failure report that is due. Returns true if one is still needed.
 * @param epochs_bumped  the startup epoch bump has not failed @locks takes part->mu */
bool brk_reopen_if_due(struct brk_partition *part, bool epochs_bumped);

/* ---- lifecycle.c ----------------------------------------------------------------------------- */

/* Create a partition with one reference. Returns NULL if memory has run out, or if `role` is NULL.
 * @param role  given */
struct brk_partition *brk_partition_new(struct brk_topic *parent, int32_t index,
                                        struct brk_role *role, const struct topic_config *values,
                                        bool create);
/* Queue a partition to be opened. The callback `settled` reports the result. */
void brk_partition_open(struct brk_partition *part, bool urgent);
/* Take the references that the close drops, for a partition that is closed without an open. */
void brk_partition_adopt(struct brk_partition *part);
/* Apply a new topic configuration. Ends the process if memory has run out. */
void brk_partition_update_config(struct brk_partition *part, const struct topic_config *values);
/* Take a partition offline if it was never written to, because its topic is about to be deleted. If
 * the deletion fails, reopen.c brings it back. Returns false if it was written to. */
bool brk_partition_suspend_if_empty(struct brk_partition *part, const struct sti_err *reason);
/* At shutdown, fail the batches that wait for the open, and wake all fetches. */
void brk_partition_drain(struct brk_partition *part);
/* At shutdown, fail the batches that wait for acknowledgement if another node may lead by now. */
void brk_partition_abandon_acks(struct brk_partition *part);
/* Stop serving and close the partition; `remove` also deletes its log. The callback `settled`
 * reports the result. */
void brk_partition_close(struct brk_partition *part, bool remove);
/* Close a partition and delete its log, because the replica was reassigned. `role` is given. */
void brk_partition_leave(struct brk_partition *part, struct brk_role *role);
/* Give a new partition what the watermark checkpoint has stored, before its open. */
void brk_partition_restore(struct brk_partition *part, const struct brk_watermarks_entry *stored);

#endif /* STREAMIT_BROKER_PARTITION_LIFECYCLE_LIFECYCLE_H */
