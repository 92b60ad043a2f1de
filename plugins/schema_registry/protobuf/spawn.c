/* spawn.c -- runs the child program for one request.
 *
 * The calling thread waits for it on every path, so there is no zombie.
 */
#include <errno.h>
#include <limits.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>

#include "child_limits.h"
#include "protobuf.h"
#include "streamit/child.h"

_Static_assert(SR_PB_WALL_S_MAX * 1000 < SR_BLOCK_MS_MAX, "the child's alarm comes first");
_Static_assert((int)SR_PB_DEPTH_MAX == (int)SR_DEPTH_MAX, "all formats have one limit");

/* Read until the child ends. @return 0, EMSGSIZE, or another errno. The caller frees `bytes`. */
static int reply_receive(int fd, uint8_t **bytes, size_t *len)
{
    size_t size = 0;

    for (;;) {
        if (*len >= SR_PB_REPLY_BYTES_MAX) {
            return EMSGSIZE;
        }
        if (*len == size) {
            size = size == 0 ? 16384 : 2 * size;
            uint8_t *larger = realloc(*bytes, size);
            if (larger == NULL) {
                return ENOMEM;
            }
            *bytes = larger;
        }

        ssize_t got = recv(fd, *bytes + *len, size - *len, 0);
        if (got > 0) {
            *len += (size_t)got;
        } else if (got == 0 || errno == ECONNRESET) {
            return 0;
        } else if (errno != EINTR) {
            return errno;
        }
    }
}

/* Say why a run failed, and whether the schema or the node is at fault.
 * @param cause  the errno of the transfer, or 0   @param status  from waitpid */
static int outcome(const char *path, int cause, int status, struct sti_err *err)
{
    int signal_number = WIFSIGNALED(status) ? WTERMSIG(status) : 0;
    int exit_status = WIFEXITED(status) ? WEXITSTATUS(status) : 0;

    if (cause == ENOMEM) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a Protobuf schema");
    }
    if (cause == EMSGSIZE || exit_status == SR_PB_EXIT_NO_MEMORY) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "the schema needs too much memory: %d MiB to parse it and %d MiB for "
                           "the result are allowed. Make it smaller",
                           SR_PB_MEMORY_MIB_MAX, SR_PB_REPLY_BYTES_MAX >> 20);
    }
    if (signal_number == SIGXCPU) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "parsing the schema takes more than %d s of CPU time. Make it smaller",
                           SR_PB_CPU_S_MAX);
    }
    if (cause == EAGAIN || signal_number == SIGALRM) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the Protobuf parser timed out after %d s. The node may be overloaded: "
                           "try again",
                           SR_PB_WALL_S_MAX);
    }
    if (cause != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot talk to the Protobuf parser: %s",
                           strerror(cause));
    }

    if (sti_child_has_crashed(status)) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "the schema crashed the Protobuf parser (signal %d). Make it simpler",
                           signal_number);
    }
    if (signal_number != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the Protobuf parser was killed by signal %d. Try again", signal_number);
    }
    if (exit_status != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the Protobuf parser failed with exit status %d. Check that "
                           "libprotobuf is installed for %s",
                           exit_status, path);
    }
    return STI_OK;
}

int sr_pb_child_run(const uint8_t *request, size_t request_len, uint8_t **reply, size_t *reply_len,
                    struct sti_err *err)
{
    char path[STI_CHILD_PATH_SIZE];
    char *const arguments[] = {path, NULL};
    struct sti_child child;

    *reply = NULL;
    *reply_len = 0;
    sti_child_path(SR_PB_PROGRAM, path);

    /* The child's own alarm ends it in time. This timeout is for one that was stopped. */
    int cause = sti_child_start(&child, arguments, SR_PB_WALL_S_MAX * 1000 + 500);
    if (cause != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot start the Protobuf parser: %s. %s %s",
                           strerror(cause), cause == ENOENT ? "Install it as" : "Its file is",
                           path);
    }

    /* A child that has ended is no error here: its exit status says why. */
    cause = sti_child_send(&child, request, request_len);
    if (cause == 0 || cause == EPIPE) {
        (void)shutdown(child.fd, SHUT_WR);
        cause = reply_receive(child.fd, reply, reply_len);
    }

    int status = sti_child_end(&child);
    int rc = outcome(path, cause, status, err);
    if (rc != STI_OK) {
        free(*reply);
        *reply = NULL;
    }
    return rc;
}
