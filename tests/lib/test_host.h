/* test_host.h -- a small replacement for the kernel, for unit tests of the broker and plugins.
 *
 * Threads, strands and timers come from the kernel's real executor. Metrics are kept in a list and
 * are not exported. Log lines go to stderr if STREAMIT_TEST_LOG is set. `bind` finds the interfaces
 * that the test has registered.
 */
#ifndef STREAMIT_TEST_HOST_H
#define STREAMIT_TEST_HOST_H

#include "streamit/plugin.h"

struct test_host;

/* Create a host. A failure ends the program.
 * @param data_dir  the node's data folder, which the test owns */
struct test_host *test_host_new(const char *data_dir, uint32_t threads_max);
/* Run the queued tasks, then free the host. */
void test_host_free(struct test_host *th);
/* The host services for the instance with this name. They are valid until test_host_free. */
const struct sti_host *test_host_for(struct test_host *th, const char *instance);
/* Register an interface, so that the host's `bind` and `each` find it. */
void test_host_provide(struct test_host *th, const char *instance, const struct sti_iface *vtable,
                       void *self);
/* The sum of a metric's shards, or 0 if the metric does not exist. `labels` may be NULL. */
uint64_t test_host_metric(struct test_host *th, const char *name, const char *labels);
/* The number of values in a histogram, or 0 if the histogram does not exist. */
uint64_t test_host_histogram(struct test_host *th, const char *name, const char *labels);
/* Run the collectors. No plugin may stop during this call. */
void test_host_collect(struct test_host *th, const struct sti_metrics_visitor *visitor, void *arg);
/* The number of times that an event was logged. */
unsigned test_host_logged(struct test_host *th, const char *event);
/* Wait until an event was logged `at_least` times, for at most 20 seconds. Use it for an event of
 * another thread, which may log after its effect is visible. @return as test_host_logged */
unsigned test_host_wait_logged(struct test_host *th, const char *event, unsigned at_least);
/* Post a task on `strand`, or on the executor if it is NULL, and wait until the task has run. */
void test_host_settle(struct test_host *th, struct sti_strand *strand);

/* Create an empty folder under $TMPDIR or /tmp. test_dir_remove deletes it with its contents. */
char *test_dir_new(const char *stem);
void test_dir_remove(char *path);
/* Copy the folder `name`, which has only files, from the folder `from` into the folder `to`. */
void test_dir_copy(const char *from, const char *name, const char *to);

#endif /* STREAMIT_TEST_HOST_H */
