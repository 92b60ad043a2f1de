/* child.h -- runs a helper program of a plugin, for work on input that may be hostile.
 *
 * The child gets one end of a socket pair as its input and output, and nothing else of the node: no
 * other file, no environment and no blocked signal. It limits itself before it reads (confine.h).
 * One thread at a time may use a child. It dies with the thread that has started it.
 */
#ifndef STREAMIT_LIB_BASE_CHILD_H
#define STREAMIT_LIB_BASE_CHILD_H

#include <limits.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

/* All zero: it does not run. */
struct child {
    pid_t pid;
    int fd;
};

/* The path of `program`, in the folder of the calling plugin's file. */
void child_path(const char *program, char path[PATH_MAX]);

/* Start arguments[0]. A send or receive that waits for `timeout_ms` fails with EAGAIN.
 * @return 0 or an errno */
int child_start(struct child *child, char *const *arguments, uint32_t timeout_ms);

/* @return 0; EPIPE: the child has ended, and its status says why; or another errno */
int child_send(const struct child *child, const void *data, size_t len);

/* Receive exactly `len` bytes. @return as child_send */
int child_receive(const struct child *child, void *data, size_t len);

/* Kill the child unless it is exiting, and wait for it. @return its status, as from waitpid */
int child_end(struct child *child);

/* True if a status means that the program has failed by itself, and was not killed from outside. */
bool child_has_crashed(int status);

#endif /* STREAMIT_LIB_BASE_CHILD_H */
