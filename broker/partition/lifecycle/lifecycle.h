/* lifecycle.h -- how a replica is created, opened, taken offline, reopened and closed. */
#ifndef STREAMIT_BROKER_PARTITION_LIFECYCLE_LIFECYCLE_H
#define STREAMIT_BROKER_PARTITION_LIFECYCLE_LIFECYCLE_H

#include "broker/catalog/image.h"
#include "broker/common/propose.h"
#include "broker/partition/log/log.h"

struct broker_role;
struct broker_topic;

/* Slots for the clients whose partitions wait to be opened. */
enum { BROKER_OPEN_SUBQUEUES = 256 };

enum broker_open_state {
    BROKER_OPEN_NONE = 0,
    BROKER_OPEN_BACKGROUND = 1, /* no client waits for the partition */
    BROKER_OPEN_URGENT = 2,     /* a client waits for the partition */
    BROKER_OPEN_POSTED = 3      /* the open is posted or running */
};

/* Partitions that wait to be opened: open_queue.c. */
struct broker_open_queue {
    pthread_mutex_t mu;
    _Atomic uint64_t client_keys[BROKER_OPEN_SUBQUEUES];   /* of `urgent`: see client_key_slot */
    struct list urgent[BROKER_OPEN_SUBQUEUES], background; /* @locks mu */
    struct list posted;                                    /* the opens in progress. @locks mu */
    uint32_t subqueue;       /* the index in `urgent` that was served last. @locks mu */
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
struct broker_epoch_bump {
    struct broker_proposal proposal;
    bool all;              /* the bump is for all topics, not only for volatile ones */
    _Atomic bool restored; /* the data folder is a copy, and the epochs may still need their jump */
    _Atomic bool noted;    /* the note may say so */
    pthread_mutex_t mu;    /* a leaf; protects the fields below */
    bool running, tried;
    uint32_t topics;
    struct sti_err err; /* the result of the last attempt */
};

/* A reopen or an epoch bump of one partition. */
struct broker_reopen {
    struct sti_task task;
    struct broker_partition *part; /* holds a reference */
    struct broker_proposal proposal;
};

/* part->health. @locks part->mu */
struct broker_health {
    struct sti_err *offline_reason; /* allocated when the partition first goes offline */
    struct broker_offline *listed;  /* the entry in offline_list, or NULL */
    int32_t reported_epoch;         /* the partition epoch in which a failure was last reported */
    uint64_t full_us;               /* when a full disk was last reported; 0: never */
    uint8_t full_reports;           /* such reports in quick succession */
    uint64_t retry_us;              /* no reopen or refetch starts before this time */
    int64_t unreadable;      /* if the log was opened with a corrupted end: the offsets from its
                                 * first corruption to that end; else 0 */
    uint8_t retries;         /* consecutive failed reopens and refetches */
    _Atomic bool missing;    /* the last open has found no log. It needs no lock */
    bool unsaved;            /* the log was poisoned, and has not been online since */
    bool disk_full;          /* the leader's disk is full, and that is not reported yet */
    bool report_posted;      /* replica_failure.c is sending a report */
    bool disk_report_posted; /* the same, for a disk that is down */
    bool disk_changed;       /* replication has not got the last change of part->disk_down yet */
    bool reopen_posted;      /* reopen.c or open.c is bringing the partition online */
    bool refetching;         /* broker/recovery is refetching the log */
    int32_t lost_epoch;      /* the last one that lost readable records, or -1. @thread strand */
};

/* part->open. @locks open_queue.mu */
struct broker_opening {
    struct list_node node;
    struct sti_task task;
    int queue_state;       /* enum broker_open_state */
    bool promoted;         /* it is urgent, but no client has requested it */
    bool in_creation_slot; /* @locks the mutex of the open queue */
    bool at_startup;       /* the partition counts in the progress reports of the startup */
    _Atomic bool create;   /* the log may not exist yet, and is created when it is opened */
};

/* part->close. @locks part->mu */
struct broker_closing {
    struct broker_log *log; /* the log while it is being closed. Strand writes */
    struct sti_task task, fail_task;
    _Atomic bool done; /* storage has closed the log */
    bool remove;       /* delete the log after the close */
    bool moved;        /* the log is deleted because the replica was reassigned */
};

static inline bool broker_is_refetching(const struct broker_health *health)
{
    return health->refetching;
}

static inline bool broker_is_reassigned(const struct broker_closing *close)
{
    return close->moved;
}

static inline bool broker_log_is_missing(const struct broker_health *health)
{
    return health->missing;
}

static inline int64_t broker_unreadable_count(const struct broker_health *health)
{
    return health->unreadable;
}

static inline void broker_health_fini(struct broker_health *health)
{
    free(health->offline_reason);
}

/* ---- health.c -------------------------------------------------------------------------------- */

/* Return the error for a request to a closed partition: STI_E_UNKNOWN_TOPIC (deleted),
 * STI_E_NOT_LEADER (reassigned while it led) or STI_E_UNAVAILABLE. @locks part->mu held */
[[nodiscard]] int broker_partition_closed_error(const struct broker_partition *part,
                                                struct sti_err *err);
/* Copy the reason why the partition is offline; STI_OK if there is none. @locks part->mu held */
void broker_partition_offline_reason(const struct broker_partition *part, struct sti_err *out);
/* Store the reason why the partition refuses appends. @locks part->mu held */
void broker_partition_set_offline_reason(struct broker_partition *part,
                                         const struct sti_err *reason);
/* Set the earliest time of the next reopen or refetch. A failure doubles the delay.
 * @locks part->mu held */
void broker_retry_backoff(struct broker_partition *part, bool failed);
/* Let reopen.c bring a partition online whose corruption is gone. Any thread.
 * @locks part->mu held */
void broker_corruption_ended(struct broker_partition *part);
/* Mark a corrupted log as being refetched, and return it with a reference. Returns NULL if a
 * refetch runs or is not due. @locks takes part->mu */
struct broker_log *broker_refetch_begin(struct broker_partition *part);
/* Allow a reopen if the log is `refetched`, or else a later refetch. @locks takes part->mu */
void broker_refetch_end(struct broker_partition *part, bool refetched);
/* Return why there is no open log: the offline reason, or STI_E_UNAVAILABLE.
 * @locks takes part->mu */
[[nodiscard]] int broker_partition_not_open_error(struct broker_partition *part,
                                                  struct sti_err *err);
/* True until the first open has created or found the log of a new replica. Any thread. */
bool broker_partition_is_new(const struct broker_partition *part);

/* ---- open_queue.c ---------------------------------------------------------------------------- */

/* Pause and resume the opening of partitions while startup loads the topics. Pauses nest. */
void broker_open_queue_pause(struct broker *broker);
void broker_open_queue_resume(struct broker *broker);
/* Open this partition before those for which no client waits. Has no effect once the open runs. */
void broker_open_queue_prioritize(struct broker_partition *part);
/* The same for a partition that clients need but do not request. A request overtakes it. */
void broker_open_queue_promote(struct broker_partition *part);
/* Initialize and destroy the queue. */
void broker_open_queue_init(struct broker *broker);
void broker_open_queue_fini(struct broker *broker);
/* Queue a partition. One that is not urgent counts in the progress reports of the startup. */
void broker_open_queue_add(struct broker_partition *part, bool urgent);
/* Post the open of a queued partition at once, so that it runs before the close. On a separate disk
 * that is down, the open also gives up its slot. @locks part->mu held */
void broker_open_queue_post_now(struct broker_partition *part);
/* Count bytes that recovery has read. */
void broker_open_queue_add_bytes(struct broker_partition *part, uint64_t bytes);
/* Free the slot of a finished open, and report progress. @thread strand */
void broker_open_queue_finish(struct broker_partition *part, bool failed, uint64_t cut_bytes);

/* ---- replica_failure.c ----------------------------------------------------------------------- */

/* Report to the cluster that the disk is full, if this node is the leader. @locks none */
void broker_replica_report_disk_full(struct broker_partition *part);
/* True if another replica leads, or is about to because this one has reported a failure.
 * @locks takes part->mu */
bool broker_replica_is_handing_over(struct broker_partition *part);
/* Take a replica offline after an I/O error of a read, if another one is in sync.
 * @return true if another replica takes over @locks none */
bool broker_replica_report_read_error(struct broker_partition *part);
/* Give up a replica while its disk is down, and resume it afterwards. This waits neither for the
 * disk nor for the strand. Calls must not overlap.
 * @return true if it must be repeated
 * @locks none */
bool broker_replica_check_disk(struct broker_partition *part);
/* Fail the waiting batches and wake the fetches, without the strand, which may hang. Storage uses
 * the memory of the active append, so its batches stay. @locks none */
void broker_replica_release_clients(struct broker_partition *part);
/* True if a replica failure must be reported to the cluster. @locks part->mu held */
bool broker_failure_is_unreported(const struct broker_partition *part);
/* Post a task that reports a failure of this replica, if necessary. @locks part->mu held */
void broker_failure_report(struct broker_partition *part);
/* Encode the command that reports a failure. Returns NULL if memory has run out.
 * @param state  enum catalog_replica_state */
uint8_t *broker_failure_encode(const struct broker_partition *part, int32_t epoch, int state,
                               size_t *len);
extern const struct broker_proposal_kind broker_failure_proposals;

/* ---- epoch_bump.c ---------------------------------------------------------------------------- */

/* Raise the leader epochs if records may have been lost. Opens are paused until that has ended. */
void broker_epoch_bump_start(struct broker *broker);
/* Return the error of the startup epoch bump, or STI_OK. With `durable`, a bump that concerns only
 * volatile topics is ignored. */
[[nodiscard]] int broker_epoch_bump_check(struct broker *broker, bool durable, struct sti_err *err);
/* Return the IDs of the topics whose storage on this node is not durable; never NULL.
 * The caller frees the array; the IDs point into the image. */
const uint8_t **broker_volatile_topics(struct broker *broker, const struct catalog_image *image,
                                       uint32_t *count);
/* Retry the startup epoch bump if it has failed. Returns true if it had failed. */
bool broker_epoch_bump_retry(struct broker *broker);
/* Find out at the start if the data folder is a copy, and remember that for later starts. Blocks. */
void broker_restore_load(struct broker *broker);
/* True if the folder is a copy, and broker_restore_end has not been called. */
bool broker_restore_is_pending(const struct broker *broker);
/* Draw the amount by which a restore raises the leader epochs. */
int32_t broker_restore_jump(const struct broker *broker, const struct catalog_image *image);
/* No epoch since the copy can be used again. */
void broker_restore_end(struct broker *broker);
/* Store that, if it is so and is not stored yet. Blocks. */
void broker_restore_save(struct broker *broker);

/* ---- open.c ---------------------------------------------------------------------------------- */

/* Publish the number of offline partitions to /ready and to the metrics. */
void broker_offline_report(struct broker *broker);
/* Change the state. Going offline also lists the partition and reports it to the cluster.
 * @param reason  NULL keeps the previous offline reason
 * @locks part->mu held */
void broker_partition_set_state(struct broker_partition *part, int state,
                                const struct sti_err *reason);
/* The strand tasks that open, reconfigure and close a partition. */
void broker_open_run(struct sti_task *task);
void broker_settings_run(struct sti_task *task);
void broker_close_run(struct sti_task *task);
/* Open a partition whose handles reopen.c has closed. Takes over the attempt. @thread strand */
void broker_open_again(struct broker_reopen *attempt);
/* Free an attempt, and allow the next reopen of its partition. */
void broker_reopen_free(struct broker_reopen *attempt);
/* Fail the queued batches of a closing partition, and wake its fetches. Written batches fail only
 * if storage is `closed` or the topic is deleted; until then they may still be acknowledged.
 * @thread strand */
void broker_partition_fail_all(struct broker_partition *part, bool closed);
/* Create an empty log for a move. The caller closes *out unless it is NULL.
 * @return as storage's `open` */
[[nodiscard]] int broker_log_create_copy(struct broker_partition *part,
                                         const struct sti_binding *storage,
                                         const struct sti_storage_settings *settings,
                                         struct broker_log **out, struct sti_err *err);
/* Make such a copy the log of its partition. The caller has a reference to each of the two logs,
 * and retires the old one.
 * @thread strand, with appends paused */
void broker_log_switch(struct broker_log *log);

/* ---- reopen.c -------------------------------------------------------------------------------- */

/* Start the reopen or the failure report that is due. Returns true if one is still needed.
 * @param epochs_bumped  the startup epoch bump has not failed @locks takes part->mu */
bool broker_reopen_if_due(struct broker_partition *part, bool epochs_bumped);

/* ---- lifecycle.c ----------------------------------------------------------------------------- */

/* Create a partition with one reference. Never returns NULL.
 * @param role  given */
struct broker_partition *broker_partition_new(struct broker_topic *parent, int32_t index,
                                              struct broker_role *role,
                                              const struct topic_config *values, bool create);
/* Queue a partition to be opened. The callback `settled` reports the result. */
void broker_partition_open(struct broker_partition *part, bool urgent);
/* Take the references that the close drops, for a partition that is closed without an open. */
void broker_partition_adopt(struct broker_partition *part);
/* Apply a new topic configuration. */
void broker_partition_update_config(struct broker_partition *part,
                                    const struct topic_config *values);
/* Take a partition offline if it was never written to, because its topic is about to be deleted. If
 * the deletion fails, reopen.c brings it back. Returns false if it was written to. */
bool broker_partition_suspend_if_empty(struct broker_partition *part, const struct sti_err *reason);
/* At shutdown, fail the batches that wait for the open, and wake all fetches. */
void broker_partition_drain(struct broker_partition *part);
/* Fail the batches that wait for acknowledgement if another node may lead by now. */
void broker_partition_abandon_acks(struct broker_partition *part);
/* Stop serving and close the partition; `remove` also deletes its log. The callback `settled`
 * reports the result. */
void broker_partition_close(struct broker_partition *part, bool remove);
/* Close a partition and delete its log, because the replica was reassigned. `role` is given. */
void broker_partition_leave(struct broker_partition *part, struct broker_role *role);
/* Give a new partition what the watermark checkpoint has stored, before its open. */
void broker_partition_restore(struct broker_partition *part,
                              const struct broker_watermarks_entry *stored);

#endif /* STREAMIT_BROKER_PARTITION_LIFECYCLE_LIFECYCLE_H */
