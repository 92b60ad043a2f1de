/* file_trace.h -- records the calls that change or sync files, so that tests can check their order.
 *
 * A missing sync does harm only if the power fails at one moment, which random tests rarely hit.
 * The order of the calls shows it in every run.
 *
 * Each successful call becomes a line: "create", "write", "truncate", "rename", "unlink" or "sync",
 * a blank, and the path below the root. The root itself is ".". A rename has its new path. The
 * linker wraps the calls; see CMakeLists.txt for the list.
 */
#ifndef STREAMIT_FILE_TRACE_H
#define STREAMIT_FILE_TRACE_H

#include <stdbool.h>
#include <stddef.h>

/* Forget earlier calls, and record those of all threads below the existing folder `root`. */
void file_trace_start(const char *root);

/* True if the trace has these lines in this order, with any others between them. If not, the trace
 * is printed.
 * @param patterns  shell patterns; NULL-terminated */
bool file_trace_has(const char *const *patterns);

/* Name the change, its sync, and the step that relies on it. Without that step, a later sync could
 * pass for the missing one. */
#define assert_file_calls(...) assert_true(file_trace_has((const char *const[]){__VA_ARGS__, NULL}))

#endif /* STREAMIT_FILE_TRACE_H */
