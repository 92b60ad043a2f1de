/* audit.h -- the audit log: who did what to which object, allowed or denied. It has one JSON object
 * on each line, and a file of its own, because the node's log may drop lines.
 *
 * Repeats. Equal events are one entry of a table. The first event of an entry is written at once.
 * Further ones are counted, and written as one line with their count after `repeat_ms`; denied ones
 * also when they stop for the first time. An entry without events for `repeat_ms` is forgotten.
 *
 * Nothing is dropped, and the table is limited. If there is no room for an entry,
 *   - a denied event is counted in an entry of its client and action, without the name;
 *   - a description is served, and counted without name and address, while the file can be written.
 *     Descriptions may use three quarters of a principal's limit;
 *   - any other allowed event is refused, and counted as denied. So nothing is read or changed
 *     without a line that names it. One principal gets about half of the free entries.
 * From half of a principal's limit on, its allowed events are counted twice: by name without the
 * address, and by address without the name.
 *
 * Growth. An entry is charged the length of its line, and stays for `repeat_ms` after each line. So
 * the allowed events of a principal write at most `bytes_per_client_max` in that time, and an
 * eighth more for users and rules. Denials get a 64th of it for each action and kind of resource.
 *
 * Failure. Lines that cannot be written are retried every second, and entries stay meanwhile. What
 * is left at the end goes to the node's log. A crash loses the counts that were not due yet. The
 * file is opened for each write, so it can be rotated by renaming it.
 *
 * Threads. kernel_audit_add on any thread: it takes one of several mutexes and does no I/O. A task
 * of the executor writes and syncs, and only that task removes entries.
 */
#ifndef STREAMIT_KERNEL_SERVICES_AUDIT_H
#define STREAMIT_KERNEL_SERVICES_AUDIT_H

#include "kernel/services/executor.h"
#include "kernel/services/log.h"

struct kernel_audit;

struct kernel_audit_conf {
    const char *path; /* valid until kernel_audit_free */
    int64_t repeat_ms, entries_max, bytes_per_client_max;
    int64_t file_bytes_max; /* a file of this size replaces PATH.old; 0: never */
};

struct kernel_audit_stats {
    uint64_t lines;   /* since the start */
    uint64_t entries; /* in the table */
    uint64_t refused; /* allowed events that found the table full */
    int error;        /* errno of the last write; 0: it succeeded */
};

/* Create an audit log. The file is not touched before the first event. Never NULL. */
struct kernel_audit *kernel_audit_new(const struct kernel_audit_conf *conf,
                                      struct kernel_executor *executor, struct kernel_log *log);
/* Check that the file can be opened. A full disk is no error. @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int kernel_audit_check(const struct kernel_audit *audit, struct sti_err *err);
/* The service `audit` of struct sti_host. */
int kernel_audit_add(struct kernel_audit *audit, const struct sti_audit *event);
void kernel_audit_stats(struct kernel_audit *audit, struct kernel_audit_stats *out);
/* Write all counts now, on this thread. */
void kernel_audit_flush(struct kernel_audit *audit);
/* Flush and free, after the executor has ended. NULL is ignored. */
void kernel_audit_free(struct kernel_audit *audit);

#endif /* STREAMIT_KERNEL_SERVICES_AUDIT_H */
