/* precheck.c -- runs `streamitd --check` for a node that reloads its configuration.
 *
 * The check is a process of its own. So it loads the program and the plugin files that a restart
 * would load, also after an upgrade, and a new plugin that crashes does not harm the node.
 */
#include "precheck.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "kernel/services/executor.h"
#include "lib/base/xalloc.h"

enum { TIMEOUT_US = 10000000, REAP_MS = 2000, OUTPUT_BYTES = 16 << 10 };

#define ERROR_PREFIX "\nstreamitd: "
#define FILE_PREFIX  "\"file\":\""

static _Atomic pid_t running; /* the check, until its output has ended; or 0 */

/* Find the path of this program. The file there may be newer than the running one. */
static void program_path(char path[PATH_MAX])
{
    static const char deleted[] = " (deleted)";
    ssize_t len = readlink("/proc/self/exe", path, PATH_MAX - 1);

    path[len < 0 ? 0 : len] = '\0';
    char *mark = strstr(path, deleted);
    if (mark != NULL && mark[sizeof deleted - 1] == '\0') {
        *mark = '\0';
    }
}

/* Start the check with `fd` as its output. @return 0 or an errno */
static int check_start(const struct kernel_node_args *args, int fd, pid_t *pid)
{
    char program[PATH_MAX];
    posix_spawn_file_actions_t files;

    if (posix_spawn_file_actions_init(&files) != 0) {
        xalloc_fail();
    }

    const char **argv = (const char **)xcalloc(2 * args->set_count + 7, sizeof *argv);
    const char **at = argv;
    program_path(program);
    *at++ = program;
    *at++ = "--check";
    *at++ = "--config";
    *at++ = args->config_path;
    if (args->localhost) {
        *at++ = "--localhost";
    }
    if (args->add_instances != NULL) {
        *at++ = "--http-services";
    }

    for (size_t i = 0; i < args->set_count; i++) {
        *at++ = "--set";
        *at++ = args->sets[i];
    }

    int cause = posix_spawn_file_actions_adddup2(&files, fd, STDOUT_FILENO);
    if (cause == 0) {
        cause = posix_spawn_file_actions_adddup2(&files, fd, STDERR_FILENO);
    }
    if (cause == 0) { /* the check must not keep the node's sockets and files open */
        cause = posix_spawn_file_actions_addclosefrom_np(&files, STDERR_FILENO + 1);
    }
    if (cause == 0) {
        cause = posix_spawn(pid, program, &files, NULL, (char *const *)(uintptr_t)argv, environ);
    }

    (void)posix_spawn_file_actions_destroy(&files);
    free((void *)argv);
    return cause;
}

/* Read the output until its end, and keep the last part in `text`. Returns false at the timeout. */
static bool output_read(int fd, char text[OUTPUT_BYTES])
{
    uint64_t due_us = kernel_clock_us(STI_CLOCK_MONOTONIC) + TIMEOUT_US, now_us;
    struct pollfd wanted = {.fd = fd, .events = POLLIN};
    size_t len = strlen(text);

    while ((now_us = kernel_clock_us(STI_CLOCK_MONOTONIC)) < due_us) {
        if (len == OUTPUT_BYTES - 1) {
            len -= OUTPUT_BYTES / 2;
            memmove(text, text + OUTPUT_BYTES / 2, len + 1);
        }

        if (poll(&wanted, 1, (int)((due_us - now_us) / 1000 + 1)) > 0) {
            ssize_t got = read(fd, text + len, OUTPUT_BYTES - 1 - len);
            if (got <= 0) {
                return true;
            }
            len += (size_t)got;
            text[len] = '\0';
        }
    }

    return false;
}

/* Wait for the end of the check. On a hung disk even a killed process stays, and is left behind. */
static bool reap(pid_t pid, int *status)
{
    for (int ms = 0; ms < REAP_MS; ms++) {
        if (waitpid(pid, status, WNOHANG) != 0) {
            return true;
        }
        (void)usleep(1000);
    }
    return false;
}

void precheck_kill(void)
{
    pid_t pid = atomic_load(&running);
    if (pid != 0) {
        (void)kill(pid, SIGKILL);
    }
}

int precheck(const struct kernel_node_args *args, struct sti_err *err)
{
    char text[OUTPUT_BYTES] = "\n";
    int fds[2] = {-1, -1}, status = 0;
    pid_t pid = 0;
    int cause = pipe2(fds, O_CLOEXEC) == 0 ? check_start(args, fds[1], &pid) : errno;

    if (fds[1] >= 0) {
        (void)close(fds[1]);
    }

    atomic_store(&running, cause == 0 ? pid : 0);
    bool ended = cause == 0 && output_read(fds[0], text);
    atomic_store(&running, 0);

    if (fds[0] >= 0) {
        (void)close(fds[0]);
    }
    if (cause != 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "cannot run streamitd --check: %s",
                           strerror(cause));
    }
    if (!ended) {
        (void)kill(pid, SIGKILL);
    }

    ended = reap(pid, &status) && ended;
    const char *message = strstr(text, ERROR_PREFIX);

    if (ended && status == 0) {
        return STI_OK;
    }

    if (message != NULL) {
        message += strlen(ERROR_PREFIX);
        return sti_err_set(err, STI_E_CONFIG, "%.*s", (int)strcspn(message, "\n"), message);
    }

    /* The report of a crash is a line of the log: see crash.c. */
    const char *crash = strstr(text, "\"event\":\"crashed\"");
    const char *file = crash != NULL ? strstr(crash, FILE_PREFIX) : NULL;
    if (file != NULL && file[strlen(FILE_PREFIX)] != '"') {
        file += strlen(FILE_PREFIX);
        return sti_err_set(err, STI_E_CONFIG,
                           "streamitd --check has crashed in %.*s: run it to get the backtrace",
                           (int)strcspn(file, "\""), file);
    }

    return sti_err_set(err, STI_E_CONFIG, "streamitd --check %s: run it to find the cause",
                       ended ? "has crashed" : "did not end within 10 s");
}
