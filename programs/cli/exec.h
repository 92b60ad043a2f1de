/* exec.h -- runs a shell command with a batch as its standard input, for `consume --exec`. */
#ifndef STREAMIT_CLI_EXEC_H
#define STREAMIT_CLI_EXEC_H

#include <stddef.h>
#include <stdint.h>

#include "streamit/client.h"

enum {
    CLI_EXEC_RUNNING_MAX = 256, /* calls of cli_exec_run at the same time */
    CLI_EXEC_GRACE_MS = 5000    /* from SIGTERM to SIGKILL, after the timeout */
};

/* Run `command` with /bin/sh, and wait for its end. It gets all of `input` even if this process is
 * killed meanwhile. It has a session of its own, so Ctrl-C does not reach it.
 * @return STI_OK: it has read all input, and exited with status 0; STI_E_TIMED_OUT: it was killed
 * after `timeout_ms`; STI_E_IO @thread any */
[[nodiscard]] int cli_exec_run(const char *command, const uint8_t *input, size_t len,
                               uint32_t timeout_ms, struct sti_err *err);

/* Send SIGTERM to all processes of the running commands. A signal handler may call this. */
void cli_exec_terminate_all(void);

#endif /* STREAMIT_CLI_EXEC_H */
