/* streamit/child.h -- runs a helper program of a plugin, for work on input that may be hostile.
 *
 * The child gets one end of a socket pair as its input and output, and nothing else of the node: no
 * other file, no environment and no blocked signal. It limits itself before it reads.
 * One thread at a time may use a child. It dies with the thread that has started it.
 *
 * The functions are in libstreamit-engine.a, like those of streamit/engine.h.
 */
#ifndef STREAMIT_CHILD_H
#define STREAMIT_CHILD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

enum { STI_CHILD_PATH_SIZE = 4096 };

/* All zero: it does not run. Frozen. */
struct sti_child {
    int pid;
    int fd;
};

/* The path of `program`, in the folder of the calling plugin's file. */
void sti_child_path(const char *program, char path[STI_CHILD_PATH_SIZE]);

/* Start arguments[0]. A send or receive that waits for `timeout_ms` fails with EAGAIN.
 * @return 0 or an errno */
int sti_child_start(struct sti_child *child, char *const *arguments, uint32_t timeout_ms);

/* @return 0; EPIPE: the child has ended, and its status says why; or another errno */
int sti_child_send(const struct sti_child *child, const void *data, size_t len);

/* Receive exactly `len` bytes. @return as child_send */
int sti_child_receive(const struct sti_child *child, void *data, size_t len);

/* Kill the child unless it is exiting, and wait for it. @return its status, as from waitpid */
int sti_child_end(struct sti_child *child);

/* True if a status means that the program has failed by itself, and was not killed from outside. */
bool sti_child_has_crashed(int status);

/* For the program itself. Afterwards it can only compute, set its timers, and use its input and
 * output. It exits if a limit cannot be set.
 * @param memory_bytes  of address space   @param cpu_s  of its whole life; 0: no limit */
void sti_child_confine(uint64_t memory_bytes, uint32_t cpu_s);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_CHILD_H */
