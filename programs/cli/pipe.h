/* pipe.h -- finds out whether the reader of a pipe or socket has taken what was written to it.
 *
 * A write succeeds as soon as the kernel has the bytes. If the reader then ends, they are dropped.
 */
#ifndef STREAMIT_CLI_PIPE_H
#define STREAMIT_CLI_PIPE_H

#include <stdatomic.h>
#include <stdint.h>

struct pipe_writer {
    int fd;
    _Atomic int64_t written; /* bytes; the caller adds each write after it has returned */
};

enum pipe_state {
    PIPE_TAKEN,  /* also for a file or a terminal */
    PIPE_UNREAD, /* the reader may still take them */
    PIPE_DROPPED /* the reader has ended without them */
};

/* Wait at most `timeout_ms` until the reader has taken the first `end` bytes. @thread any */
enum pipe_state pipe_await(const struct pipe_writer *writer, int64_t end, uint32_t timeout_ms);

#endif /* STREAMIT_CLI_PIPE_H */
