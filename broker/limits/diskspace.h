/* diskspace.h -- slows and refuses appends when a disk fills up.
 *
 * Each storage instance has a level of its own, because each may be on another file system:
 *
 *     throttled   free space below min(disk_throttle_percent, disk_throttle_bytes): appends are
 * slowed read-only   free space below min(disk_refuse_percent, disk_refuse_bytes): appends, new
 * topics and new partitions fail with DISK_FULL
 *
 * A level ends only when there is more space than where it began: a quarter of the distance between
 * the two thresholds. Reads, deletions, retention and other changes always work; the last bytes are
 * reserved for them.
 *
 * Storage in memory has no levels. It has a limit of its own, RESOURCE_EXHAUSTED; here its space is
 * only measured.
 */
#ifndef STREAMIT_BROKER_LIMITS_DISKSPACE_H
#define STREAMIT_BROKER_LIMITS_DISKSPACE_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "streamit/plugin.h"
#include "streamit/storage.h"

struct broker;

enum {
    BRK_INLINE_SLOW_US = 2000,   /* after an append on a caller's thread that took longer, */
    BRK_INLINE_PAUSE_US = 200000 /* appends to that disk use the executor for this long */
};

enum brk_disk_level { BRK_DISK_NORMAL = 0, BRK_DISK_THROTTLED = 1, BRK_DISK_READ_ONLY = 2 };

struct brk_disk_options {
    int64_t throttle_percent, throttle_bytes;
    int64_t refuse_percent, refuse_bytes;
    int64_t slowdown_ms, check_interval_ms;
};

/* Free bytes below which a level begins, and at which it ends. */
struct brk_disk_limits {
    uint64_t throttle_below, throttle_until;
    uint64_t refuse_below, refuse_until;
};

/* The disk of one storage instance. Its members are private to diskspace.c. */
struct brk_disk {
    struct broker *broker;
    struct sti_binding storage;
    bool measured; /* the instance reports its free space */
    bool enforced; /* ... and appends are limited by it */
    _Atomic int level;
    _Atomic uint64_t total_bytes, free_bytes; /* at the last check */
    _Atomic uint64_t appended_bytes;          /* since then */
    _Atomic uint64_t check_after_bytes;       /* appended bytes that need the next check */
    _Atomic uint64_t next_us;                 /* throttled: when the next append is allowed */
    _Atomic uint64_t refuse_below, refuse_until, gap_bytes;
    _Atomic uint64_t slow_until_us; /* no appends on a caller's thread before that */
    _Atomic uint32_t checking; /* requested checks; the thread that makes it 1 does all of them */
    bool check_failed;
    uint64_t retention_due_us;
    _Atomic bool trim_failed; /* for lack of space: retention must try again soon */
    struct sti_metric *level_metric, *free_metric, *total_metric, *refused, *throttled;
};

void brk_disk_limits(const struct brk_disk_options *options, uint64_t total_bytes,
                     struct brk_disk_limits *out);
/* The next level after `level`, for this number of free bytes. */
int brk_disk_next_level(int level, uint64_t free_bytes, const struct brk_disk_limits *limits);

void brk_disk_init(struct broker *broker);
/* Find the storage instances and measure them. Before the first partition is opened.
 * @return STI_OK, STI_E_NO_MEMORY */
int brk_disk_start(struct broker *broker, struct sti_err *err);
/* Stop the timer. May be called twice. */
void brk_disk_stop(struct broker *broker);
void brk_disk_fini(struct broker *broker);
/* The instance of that name, or NULL. Any thread, from start on. */
struct brk_disk *brk_disk_find(struct broker *broker, const char *storage);

/* Below, `disk` may be NULL: the partition's storage instance does not exist. Messages do not name
 * the partition. */

/* May a batch of `bytes` be queued? Takes no lock and does not access the disk. Any thread.
 * @param retry_after_ms  out, with THROTTLED
 * @return STI_OK, STI_E_THROTTLED, STI_E_DISK_FULL */
int brk_disk_admit(struct brk_disk *disk, uint64_t bytes, uint32_t *retry_after_ms,
                   struct sti_err *err);
/* May `bytes` be passed to storage? Checks the disk if much was appended since the last check.
 * @return STI_OK, STI_E_DISK_FULL. @thread strand */
int brk_disk_check_append(struct brk_disk *disk, uint64_t bytes, struct sti_err *err);
/* An append of `bytes` has ended with `status`. Checks the disk if it was full.
 * @return true: *err was replaced by a message that names the needed and the free bytes
 * @thread any executor thread */
bool brk_disk_append_done(struct brk_disk *disk, uint64_t bytes, int status, struct sti_err *err);
/* May an append of `bytes` run on the caller's thread? Not while the disk is slow, or if it must be
 * checked. Any thread. */
bool brk_disk_may_inline(const struct brk_disk *disk, uint64_t bytes);
/* Report the duration of an inline append. */
void brk_disk_inline_done(struct brk_disk *disk, uint64_t took_us);
/* May partitions be created on that storage? @return STI_OK, STI_E_DISK_FULL */
int brk_disk_check_create(struct broker *broker, const char *storage, const char *topic,
                          struct sti_err *err);

#endif /* STREAMIT_BROKER_LIMITS_DISKSPACE_H */
