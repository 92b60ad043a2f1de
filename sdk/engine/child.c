/* child.c -- see streamit/child.h. posix_spawn does not copy the node's page tables, as fork would. */
#include "streamit/child.h"

#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

void sti_child_path(const char *program, char path[STI_CHILD_PATH_SIZE])
{
    static const char here = 0; /* each plugin has its own copy of this library */
    Dl_info self = {0};
    (void)dladdr(&here, &self);

    const char *file = self.dli_fname != NULL ? self.dli_fname : "";
    const char *slash = strrchr(file, '/');
    int folder_len = slash != NULL ? (int)(slash + 1 - file) : 0;

    /* A program that has the plugin linked in, such as a test, uses the default plugin folder. */
    const char *suffix = strrchr(file + folder_len, '.');
    bool is_plugin = suffix != NULL && strcmp(suffix, ".so") == 0;
    (void)snprintf(path, STI_CHILD_PATH_SIZE, "%.*s%s%s", folder_len, file,
                   is_plugin ? "" : "../lib/streamit/", program);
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
static int spawn(char *const *arguments, int fd, pid_t *pid)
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
        char *environment[] = {NULL};
        cause = posix_spawn(pid, arguments[0], &files, &attributes, arguments, environment);
    }

    (void)posix_spawnattr_destroy(&attributes);
    (void)posix_spawn_file_actions_destroy(&files);
    return cause;
}

int sti_child_start(struct sti_child *child, char *const *arguments, uint32_t timeout_ms)
{
    int ends[2];
    pid_t pid = 0;
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) != 0) {
        return errno;
    }

    int cause = spawn(arguments, ends[1], &pid);
    (void)close(ends[1]);
    if (cause != 0) {
        (void)close(ends[0]);
        return cause;
    }

    struct timeval timeout = {.tv_sec = timeout_ms / 1000,
                              .tv_usec = (suseconds_t)(timeout_ms % 1000) * 1000};
    (void)setsockopt(ends[0], SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    (void)setsockopt(ends[0], SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    *child = (struct sti_child){.pid = pid, .fd = ends[0]};
    return 0;
}

int sti_child_send(const struct sti_child *child, const void *data, size_t len)
{
    for (size_t pos = 0; pos < len;) {
        ssize_t sent = send(child->fd, (const char *)data + pos, len - pos, MSG_NOSIGNAL);
        if (sent >= 0) {
            pos += (size_t)sent;
        } else if (errno != EINTR) {
            return errno == ECONNRESET ? EPIPE : errno;
        }
    }
    return 0;
}

int sti_child_receive(const struct sti_child *child, void *data, size_t len)
{
    for (size_t pos = 0; pos < len;) {
        ssize_t got = recv(child->fd, (char *)data + pos, len - pos, 0);
        if (got > 0) {
            pos += (size_t)got;
        } else if (got == 0 || errno == ECONNRESET) {
            return EPIPE;
        } else if (errno != EINTR) {
            return errno;
        }
    }
    return 0;
}

int sti_child_end(struct sti_child *child)
{
    int status = 0;

    /* A child that has closed its socket is exiting, and the signal does not change its status. */
    (void)kill(child->pid, SIGKILL);
    while (waitpid(child->pid, &status, 0) < 0 && errno == EINTR) {
    }

    (void)close(child->fd);
    *child = (struct sti_child){0};
    return status;
}

bool sti_child_has_crashed(int status)
{
    int number = WIFSIGNALED(status) ? WTERMSIG(status) : 0;
    return number == SIGSEGV || number == SIGABRT || number == SIGBUS || number == SIGILL ||
           number == SIGTRAP || number == SIGFPE;
}
