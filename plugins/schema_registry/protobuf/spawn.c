/* spawn.c -- runs the child program for one request.
 *
 * The child gets one end of a socket pair as its input and output, and nothing else of the node: no
 * other file, no environment and no blocked signal. posix_spawn does not copy the node's page
 * tables, as fork would. The child sets its own limits before it reads (child/main.cc). The calling
 * thread waits for it on every path, so there is no zombie.
 */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <spawn.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#include "child_limits.h"
#include "protobuf.h"

_Static_assert(SR_PB_WALL_S_MAX * 1000 < SR_BLOCK_MS_MAX, "the child's alarm comes first");
_Static_assert((int)SR_PB_DEPTH_MAX == (int)SR_DEPTH_MAX, "all formats have one limit");

/* The program is in the folder of the plugin's file, wherever that was installed or unpacked. */
static void program_find(char path[PATH_MAX])
{
    Dl_info self = {0};
    (void)dladdr(&sr_protobuf, &self);

    const char *file = self.dli_fname != NULL ? self.dli_fname : "";
    const char *slash = strrchr(file, '/');
    int folder_len = slash != NULL ? (int)(slash + 1 - file) : 0;

    /* A program that has the plugin linked in, such as a test, uses the default plugin folder. */
    const char *suffix = strrchr(file + folder_len, '.');
    bool is_plugin = suffix != NULL && strcmp(suffix, ".so") == 0;
    (void)snprintf(path, PATH_MAX, "%.*s%s" SR_PB_PROGRAM, folder_len, file,
                   is_plugin ? "" : "../lib/streamit/");
}

/* @return 0 or an errno */
static int files_prepare(posix_spawn_file_actions_t *files, int fd)
{
    int cause = posix_spawn_file_actions_adddup2(files, fd, STDIN_FILENO);
    if (cause == 0) {
        cause = posix_spawn_file_actions_adddup2(files, fd, STDOUT_FILENO);
    }
    if (cause == 0) {
        cause = posix_spawn_file_actions_addopen(files, STDERR_FILENO, "/dev/null", O_WRONLY, 0);
    }
    if (cause == 0) { /* a library of the node may have opened a file without O_CLOEXEC */
        cause = posix_spawn_file_actions_addclosefrom_np(files, STDERR_FILENO + 1);
    }
    return cause;
}

/* Start the program with `fd` as its input and output. @return 0 or an errno */
static int child_start(char *path, int fd, pid_t *pid)
{
    posix_spawn_file_actions_t files;
    posix_spawnattr_t attributes;
    sigset_t none, all;

    /* In glibc, these calls allocate nothing and cannot fail. */
    (void)posix_spawn_file_actions_init(&files);
    (void)posix_spawnattr_init(&attributes);

    /* The limits on time arrive as signals, which the node may block or ignore. */
    (void)sigemptyset(&none);
    (void)sigfillset(&all);
    (void)posix_spawnattr_setsigmask(&attributes, &none);
    (void)posix_spawnattr_setsigdefault(&attributes, &all);
    (void)posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF);

    int cause = files_prepare(&files, fd);
    if (cause == 0) {
        char *arguments[] = {path, NULL}, *environment[] = {NULL};
        cause = posix_spawn(pid, path, &files, &attributes, arguments, environment);
    }

    (void)posix_spawnattr_destroy(&attributes);
    (void)posix_spawn_file_actions_destroy(&files);
    return cause;
}

/* @return 0 or an errno. A child that has ended is no error here: its exit status says why. */
static int request_send(int fd, const uint8_t *bytes, size_t len)
{
    while (len > 0) {
        ssize_t sent = send(fd, bytes, len, MSG_NOSIGNAL);
        if (sent >= 0) {
            bytes += sent;
            len -= (size_t)sent;
        } else if (errno == EPIPE || errno == ECONNRESET) {
            return 0;
        } else if (errno != EINTR) {
            return errno;
        }
    }

    (void)shutdown(fd, SHUT_WR);
    return 0;
}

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

    bool crashed = signal_number == SIGSEGV || signal_number == SIGABRT ||
                   signal_number == SIGBUS || signal_number == SIGILL || signal_number == SIGTRAP;
    if (crashed) {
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
    char path[PATH_MAX];
    int ends[2];
    pid_t pid = 0;

    *reply = NULL;
    *reply_len = 0;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot start the Protobuf parser: %s",
                           strerror(errno));
    }

    program_find(path);
    int cause = child_start(path, ends[1], &pid);
    (void)close(ends[1]);
    if (cause != 0) {
        (void)close(ends[0]);
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot start the Protobuf parser: %s. %s %s",
                           strerror(cause), cause == ENOENT ? "Install it as" : "Its file is",
                           path);
    }

    /* The child's own alarm ends it in time. These timeouts are for one that was stopped. */
    struct timeval timeout = {.tv_sec = SR_PB_WALL_S_MAX, .tv_usec = 500000};
    (void)setsockopt(ends[0], SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    (void)setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);

    cause = request_send(ends[0], request, request_len);
    if (cause == 0) {
        cause = reply_receive(ends[0], reply, reply_len);
    }

    /* After the end of the reply, the child is exiting, and this does not change its status. */
    int status = 0;
    (void)kill(pid, SIGKILL);
    while (waitpid(pid, &status, 0) < 0 && errno == EINTR) {
    }
    (void)close(ends[0]);

    int rc = outcome(path, cause, status, err);
    if (rc != STI_OK) {
        free(*reply);
        *reply = NULL;
    }
    return rc;
}
