/* diskspace.h -- slows and refuses appends when a disk fills up.
 *
 * Each storage instance has its own level, because each may be on a different file system:
 *
 *     throttled   free space is below min(disk_throttle_percent, disk_throttle_bytes):
 *                 appends are slowed
 *     read-only   free space is below min(disk_refuse_percent, disk_refuse_bytes):
 *                 appends, new topics and new partitions fail with DISK_FULL
 *
 * A level ends when free space exceeds its threshold by a quarter of the gap between the two
 * thresholds. Reads, deletions, retention and other changes always work; the last free bytes are
 * reserved for them.
 *
 * The space below the read-only threshold is the *reserve*. Coordinators and markers use it too.
 * Its second half is for ending transactions, and each client may write only a share of it. If
 * another program has taken that space, they use what storage has set aside.
 *
 * A disk is also read-only while storage reports that writes fail, as under a quota.
 *
 * Replicas that move to this node pause above both levels, so that they never stop producers.
 *
 * Storage in memory has no levels, and is only measured here. It enforces its own limit with
 * RESOURCE_EXHAUSTED.
 */
#ifndef STREAMIT_BROKER_LIMITS_DISKSPACE_H
#define STREAMIT_BROKER_LIMITS_DISKSPACE_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "streamit/plugin.h"
#include "streamit/storage.h"

struct broker;
struct sti_request;

enum {
    BROKER_INLINE_SLOW_US = 2000,   /* an inline append that waits longer marks the disk as slow */
    BROKER_INLINE_PAUSE_US = 200000 /* a slow disk gets no inline appends for this long */
};

enum { BROKER_RESERVE_SLOTS = 2048 /* slots for the clients that use a reserve */ };

enum broker_disk_level {
    BROKER_DISK_NORMAL = 0,
    BROKER_DISK_THROTTLED = 1,
    BROKER_DISK_READ_ONLY = 2
};

struct broker_disk_options {
    int64_t throttle_percent, throttle_bytes;
    int64_t refuse_percent, refuse_bytes;
    int64_t slowdown_ms, check_interval_ms;
};

/* The free bytes below which each level begins, and at which it ends. */
struct broker_disk_limits {
    uint64_t throttle_below, throttle_until;
    uint64_t refuse_below, refuse_until;
};

/* The calls of storage that are counted for recovery/hung_disk.c. */
enum broker_disk_call { BROKER_DISK_OPEN, BROKER_DISK_READ, BROKER_DISK_SYNC, BROKER_DISK_CALLS };

/* A sequence of operations on a disk, as the watchdog has last seen it. */
struct broker_disk_wait {
    uint32_t position; /* changes when an operation ends */
    uint8_t checks;    /* consecutive checks that have found one in progress at this position */
};

/* What the watchdog keeps for a disk. Only its checks use this: see recovery/hung_disk.c. */
struct broker_disk_watch {
    uint8_t without_progress; /* consecutive checks */
    uint8_t stays_silent;     /* for this many more checks */
    bool hung;
    struct broker_disk_findings { /* of the current check */
        uint8_t longest;          /* the longest wait, in checks */
        uint8_t longest_urgent;   /* the same for appends and syncs of replicated partitions */
        bool progress;            /* a slow operation has ended */
        bool stuck;               /* an append is too late for any backlog */
        bool stalls_node;         /* giving up the partitions of a separate disk is not enough */
        bool replicated;          /* the disk has a partition with other replicas */
    } found;
};

/* The disk of one storage instance. */
struct broker_disk {
    struct broker_disk *older; /* links all disks that the broker has had */
    struct broker *broker;
    struct sti_binding storage;
    _Atomic bool dropped; /* a reload has removed the instance */
    bool measured;        /* the instance reports its free space */
    bool enforced;        /* the instance is measured and durable, so the levels apply */
    /* If the instance declares a separate disk: a copy of its name. Else NULL. */
    char *separate;
    _Atomic bool failed;    /* the last check has ended with an I/O error */
    _Atomic bool timed_out; /* the last check has found that the disk does not respond */
    _Atomic bool hangs;     /* the watchdog has found that this separate disk hangs */
    _Atomic bool progress;  /* see broker_disk_note_progress */
    struct {
        _Atomic uint32_t begun, ended;
        struct broker_disk_wait wait;
    } calls[BROKER_DISK_CALLS];
    struct broker_disk_wait probe;
    struct broker_disk_watch watch;
    _Atomic int level;
    _Atomic bool tight;                       /* see broker_disk_is_tight */
    _Atomic uint64_t total_bytes, free_bytes; /* at the last check */
    _Atomic uint64_t set_aside_bytes;         /* the same: `reserve_bytes` of storage */
    _Atomic int limit;                        /* the same: enum sti_space_limit */
    _Atomic uint64_t appended_bytes;          /* since the last check */
    _Atomic uint64_t check_after_bytes;       /* check again when appended_bytes reaches this */
    _Atomic uint64_t next_us;                 /* while throttled: when the next append is allowed */
    _Atomic uint64_t refuse_below, refuse_until, gap_bytes;
    _Atomic uint64_t slow_until_us; /* no inline appends before this time */
    _Atomic uint32_t checking; /* requested checks; the thread that raises it to 1 runs them all */
    bool check_failed, reported_down;
    struct {                                        /* see broker_disk_check_copy */
        _Atomic uint64_t reserved_bytes;            /* the free bytes that copies must leave */
        _Atomic uint64_t admitted_bytes;            /* since the start */
        _Atomic uint64_t refused_bytes, refused_us; /* of the last append that was refused */
        _Atomic bool paused;                        /* at the last check */
    } copies;
    uint64_t retention_due_us;
    _Atomic bool trim_failed;     /* retention failed for lack of space, and must retry soon */
    _Atomic bool has_state_topic; /* an internal topic has used the reserve */
    _Atomic uint64_t reserve_clients[BROKER_RESERVE_SLOTS]; /* see client_key_slot */
    _Atomic uint64_t reserve_used[BROKER_RESERVE_SLOTS]; /* bytes, since the reserve became low */
    struct sti_metric *level_metric, *failed_metric, *free_metric, *total_metric, *refused,
        *throttled;
};

/* The disks of the present storage instances, in the order of the configuration. A reload makes a
 * new list. Lists and disks are freed with the broker, so any thread may read them. */
struct broker_disks {
    struct broker_disks *older;
    uint32_t count;
    struct broker_disk *disks[];
};

/* Compute the thresholds for a disk of `total_bytes`. */
void broker_disk_limits(const struct broker_disk_options *options, uint64_t total_bytes,
                        struct broker_disk_limits *out);
/* Returns the level that follows `level` when `free_bytes` are free. */
int broker_disk_next_level(int level, uint64_t free_bytes, const struct broker_disk_limits *limits);

/* Initialize the timer of the disk checks. */
void broker_disk_init(struct broker *broker);
/* Find the storage instances and measure them. Call this before the first partition is opened. */
void broker_disk_start(struct broker *broker);
/* Find the storage instances again, and measure the new ones. @thread main */
void broker_disks_bind(struct broker *broker);
/* True if a storage instance is measured now, or will be. Any thread. */
bool broker_disk_uses(struct broker *broker, const struct sti_binding *storage);
/* Stop the timer. May be called twice. */
void broker_disk_stop(struct broker *broker);
void broker_disk_fini(struct broker *broker);
/* Returns the disk of a storage instance, or NULL. Any thread, after broker_disk_start. */
struct broker_disk *broker_disk_find(const struct broker *broker, const char *storage);
/* True if this node has the storage instance, and it cannot sync. Any thread. */
bool broker_storage_is_volatile(const struct broker *broker, const char *storage);

/* In the functions below, `disk` may be NULL if the partition's storage instance does not exist,
 * except in broker_disk_inline_done. The error messages do not name the partition. */

/* True if the disk has failed, is missing or hangs. Any thread. */
static inline bool broker_disk_is_down(const struct broker_disk *disk)
{
    return disk != NULL && (disk->failed || disk->timed_out || disk->hangs);
}
/* Tell the watchdog that a call of storage begins, or has ended. Any thread. */
static inline void broker_disk_call_begin(struct broker_disk *disk, enum broker_disk_call call)
{
    if (disk != NULL) {
        disk->calls[call].begun++;
    }
}
static inline void broker_disk_call_end(struct broker_disk *disk, enum broker_disk_call call)
{
    if (disk != NULL) {
        disk->calls[call].ended++;
    }
}
/* Tell the watchdog that a sync has ended, or that a recovery has advanced. Any thread. */
static inline void broker_disk_note_progress(struct broker_disk *disk)
{
    if (disk != NULL) {
        disk->progress = true;
    }
}
enum { BROKER_DATA_DISK_BIT = 1 /* the disk of the data folder */ };
/* Returns the bit of a disk in the sets that nodes exchange: see PingResponse.silent_disks. */
uint32_t broker_disk_bit(const struct broker_disk *disk);
/* Refuse work on a separate disk that is down, because the thread might never
 * return. Any thread. @return STI_OK, STI_E_IO */
[[nodiscard]] int broker_disk_check_usable(const struct broker_disk *disk, struct sti_err *err);
/* True if free space is below twice the threshold for slowing appends; in memory, below half of the
 * limit. Tiered topics then delete all that they have uploaded. Any thread. */
static inline bool broker_disk_is_tight(const struct broker_disk *disk)
{
    return disk != NULL && atomic_load_explicit(&disk->tight, memory_order_relaxed);
}
/* Check whether a batch of `bytes` may be queued. Takes no lock and does no I/O. Any thread.
 * @param retry_after_ms  out, set with STI_E_THROTTLED
 * @return STI_OK, STI_E_THROTTLED, STI_E_DISK_FULL */
[[nodiscard]] int broker_disk_admit(struct broker_disk *disk, uint64_t bytes,
                                    uint32_t *retry_after_ms, struct sti_err *err);
/* Check whether `bytes` may be passed to storage. Measures the disk first if much was appended
 * since the last check, and may block then.
 * @return STI_OK, STI_E_DISK_FULL */
[[nodiscard]] int broker_disk_check_append(struct broker_disk *disk, uint64_t bytes,
                                           struct sti_err *err);
/* The same for a replica that a move has added. It fails before producers would be slowed.
 * @return STI_OK, STI_E_UNAVAILABLE */
[[nodiscard]] int broker_disk_check_copy(struct broker_disk *disk, uint64_t bytes,
                                         struct sti_err *err);
/* Estimate the free bytes: the last measurement, less what was appended since. Any thread. */
uint64_t broker_disk_free_bytes(const struct broker_disk *disk);
/* True if internal topics and markers may use `bytes` of the space below the read-only
 * threshold. They leave a quarter of that space free, but at most 4 MiB, unless storage has set
 * enough aside for them. Any thread. */
bool broker_disk_has_reserve(const struct broker_disk *disk, uint64_t bytes);
/* True if the disk is read-only, and half of its reserve is used. Any thread. */
bool broker_disk_reserve_is_low(const struct broker_disk *disk);
/* Count what a coordinator writes for a client, if the reserve of its disk is low. Any thread. */
void broker_reserve_charge(struct broker *broker, const struct sti_request *request,
                           uint64_t bytes);
/* Check that a client has not used its share of that reserve. The share is a 16th of the reserve,
 * or as much as is still left for the others, whichever is more. Any thread.
 * @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int broker_reserve_check(struct broker *broker, const struct sti_request *request,
                                       uint32_t *retry_after_ms, struct sti_err *err);
/* Record that an append of `bytes` has ended with `status`. Measures the disk if it was full.
 * @return true if *err was replaced by a message that gives the needed and the free bytes
 * @thread any executor thread */
bool broker_disk_append_done(struct broker_disk *disk, uint64_t bytes, int status,
                             struct sti_err *err);
/* True if an append of `bytes` may run inline, on the thread of its request. It may not while the
 * disk is slow, on a separate disk next to others, or when a check is due. Any thread. */
bool broker_disk_may_inline(const struct broker_disk *disk, uint64_t bytes);
/* Record whether an inline append has waited for the disk for too long. */
void broker_disk_inline_done(struct broker_disk *disk, bool slow);
enum { BROKER_PARTITION_BYTES = 32 << 10 /* disk space for the files of an empty partition */ };
/* Check whether partitions may be created on a storage instance. @return STI_OK, STI_E_DISK_FULL */
[[nodiscard]] int broker_disk_check_create(struct broker *broker, const char *storage,
                                           const char *topic, struct sti_err *err);

#endif /* STREAMIT_BROKER_LIMITS_DISKSPACE_H */
