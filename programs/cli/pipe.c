/* pipe.c -- asks the kernel how much of a pipe or socket is unread; see pipe.h.
 *
 * That number can be too high: it includes what other programs have written, and for a socket the
 * kernel's overhead. This only delays the result, because the number is 0 in the end.
 */
#include "pipe.h"

#include <linux/sockios.h>
#include <poll.h>
#include <stdbool.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/minmax.h"

enum { PAUSE_US_MIN = 100, PAUSE_US_MAX = 50000 };

static bool has_error(int fd)
{
    struct pollfd out = {.fd = fd};
    return poll(&out, 1, 0) == 1 && (out.revents & POLLERR) != 0;
}

/* Other threads may write meanwhile, so `written` is read first. */
static bool is_taken(const struct pipe_writer *writer, unsigned long request, int64_t end)
{
    int64_t written = writer->written;
    int unread = 0;

    (void)ioctl(writer->fd, request, &unread);
    return written - unread >= end;
}

/* A pipe keeps its bytes when its reader ends, so that is checked first. */
static enum pipe_state state_of_pipe(const struct pipe_writer *writer, int64_t end)
{
    bool has_ended = has_error(writer->fd);

    if (is_taken(writer, FIONREAD, end)) {
        return PIPE_TAKEN;
    }
    return has_ended ? PIPE_DROPPED : PIPE_UNREAD;
}

/* A socket whose reader ends early gets an error, and is then emptied. */
static enum pipe_state state_of_socket(const struct pipe_writer *writer, int64_t end)
{
    bool seems_taken = is_taken(writer, SIOCOUTQ, end);

    if (has_error(writer->fd)) {
        return PIPE_DROPPED;
    }
    return seems_taken ? PIPE_TAKEN : PIPE_UNREAD;
}

enum pipe_state pipe_await(const struct pipe_writer *writer, int64_t end, uint32_t timeout_ms)
{
    struct stat st;
    if (end == 0 || fstat(writer->fd, &st) != 0 ||
        !(S_ISFIFO(st.st_mode) || S_ISSOCK(st.st_mode))) {
        return PIPE_TAKEN;
    }

    /* No event says that a pipe is empty. The pauses add a quarter to the reader's time. */
    for (uint64_t waited_us = 0;;) {
        enum pipe_state state =
            S_ISFIFO(st.st_mode) ? state_of_pipe(writer, end) : state_of_socket(writer, end);
        if (state != PIPE_UNREAD || waited_us >= timeout_ms * UINT64_C(1000)) {
            return state;
        }

        uint64_t pause_us = MAX(waited_us / 4, PAUSE_US_MIN);
        pause_us = MIN(pause_us, PAUSE_US_MAX);
        (void)usleep((useconds_t)pause_us);
        waited_us += pause_us;
    }
}
