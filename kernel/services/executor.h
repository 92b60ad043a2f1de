/* executor.h -- the thread pool of a node, with strands and timers.
 *
 * Tasks live in the caller's memory, so posting allocates nothing and cannot fail. At most
 * `threads_max` threads take the queued tasks. A thread is started when work waits and none is
 * idle, and is then kept. Only one thread is woken at a time; it wakes the next one if more work is
 * queued.
 *
 * A strand runs its tasks one after another, without a thread of its own. Its first task puts the
 * strand itself on the queue. The thread that takes it runs the waiting tasks, up to a limit, and
 * then queues the strand again, so a busy strand does not block others. A caller may also run one
 * task of an idle strand on its own thread.
 *
 * A strand may belong to a client (lib/base/strand.h). Each client has its own subqueue. Clients
 * are served round-robin, and together they alternate with the node's own work. A client that has a
 * thread gets none of the last eighth of the threads. So nobody waits for the backlog of another
 * client, even if its tasks block.
 *
 * A disk that hangs keeps every thread that touches it. So each separate disk has a child executor
 * of the same size, for its storage instance and for the strands that name it (strand_set_disk).
 *
 * Timers are in a heap. One thread sleeps until the earliest is due, and posts its task. An urgent
 * task never blocks, so the timer thread runs it itself if its strand is idle.
 *
 * Invariants. A strand is queued or running exactly when its inbox is not IDLE. A timer is in the
 * heap exactly when its position word is not zero. No lock is held while a task runs.
 *
 * Failure. Only the start of the first thread can fail. If a later thread cannot be started, the
 * existing threads do the work.
 */
#ifndef STREAMIT_KERNEL_SERVICES_EXECUTOR_H
#define STREAMIT_KERNEL_SERVICES_EXECUTOR_H

#include "streamit/plugin.h"

struct kernel_executor;

/* Statistics for metrics. */
struct kernel_executor_stats {
    uint64_t tasks_run;    /* since the start */
    uint32_t threads;      /* running */
    uint32_t threads_idle; /* waiting for work */
    uint64_t queued;       /* tasks and strands that wait for a thread */
    uint64_t timers;       /* armed */
};

/* Record for one in PROBE_EVERY queued tasks how long it waits for a thread and how long it runs,
 * in microseconds. One burst of a strand counts as one task. Call this before the first post. */
void kernel_executor_measure(struct kernel_executor *executor, struct sti_histogram *wait_us,
                             struct sti_histogram *run_us);

/* Declare that no task of this executor blocks. Call this before the first timer is armed for one of
 * its strands. */
void kernel_executor_set_urgent(struct kernel_executor *executor);

/* Create an executor and start its first thread.
 * @param threads_max  1 to 1024
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int kernel_executor_new(struct kernel_executor **out, uint32_t threads_max,
                                      struct sti_err *err);
/* Run the queued tasks, drop armed timers, and end the threads. Only its own tasks may still post.
 */
void kernel_executor_free(struct kernel_executor *executor);

/* Get the child executor of a storage instance, or create it. It is freed with `executor`.
 * @return as kernel_executor_new @thread main */
[[nodiscard]] int kernel_executor_for_disk(struct kernel_executor *executor, const char *instance,
                                           struct kernel_executor **out, struct sti_err *err);

/* These implement the services of the same names in struct sti_host. Any thread. */
void kernel_executor_post(struct kernel_executor *executor, struct sti_task *task);
void kernel_strand_init(struct kernel_executor *executor, struct sti_strand *strand);
void kernel_strand_post(struct sti_strand *strand, struct sti_task *task);
bool kernel_strand_try_run(struct sti_strand *strand, struct sti_task *task);
void kernel_strand_fini(struct sti_strand *strand);
void kernel_timer_arm(struct kernel_executor *executor, struct sti_timer *timer, uint64_t due_us);
bool kernel_timer_cancel(struct kernel_executor *executor, struct sti_timer *timer);

void kernel_executor_stats(struct kernel_executor *executor, struct kernel_executor_stats *out);
/* Read a clock (enum sti_clock), in microseconds. */
uint64_t kernel_clock_us(int clock_id);

#endif /* STREAMIT_KERNEL_SERVICES_EXECUTOR_H */
