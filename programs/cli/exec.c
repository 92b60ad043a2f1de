/* exec.c -- runs a shell command with a batch as its standard input, for `consume --exec`.
 *
 * The input is a pipe. This process keeps the reading end open too, and so sees whether the command
 * has left anything in it. The offset of a file would not show that if the command opens /dev/stdin.
 *
 * A command cannot tell the end of its input from the death of the writer, and would store half a
 * record. So the pipe is filled before the command starts. What does not fit is written by a child
 * process, the feeder, which outlives this one.
 */
#include "exec.h"

#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <spawn.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "cli.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    PIPE_BYTES_MAX = 1 << 20, /* what Linux allows an ordinary user by default */
    PAUSE_US_MIN = 100,
    PAUSE_US_MAX = 50000,
    SHELL_CANNOT_RUN = 126,
    SHELL_NOT_FOUND = 127
};

/* The process groups of the running commands; 0: a free place. */
static _Atomic pid_t running[CLI_EXEC_RUNNING_MAX];

static void running_replace(pid_t old, pid_t with)
{
    for (size_t i = 0; i < CLI_EXEC_RUNNING_MAX; i++) {
        pid_t expected = old;
        if (atomic_compare_exchange_strong(&running[i], &expected, with)) {
            return;
        }
    }
}

void cli_exec_terminate_all(void)
{
    for (size_t i = 0; i < CLI_EXEC_RUNNING_MAX; i++) {
        pid_t group = atomic_load(&running[i]);
        if (group != 0) {
            (void)kill(-group, SIGTERM);
        }
    }
}

/* Wait for the end of a child. @return its status, or -1 */
static int reap(pid_t pid)
{
    int status = -1;

    while (waitpid(pid, &status, 0) < 0 && errno == EINTR) {
    }
    return status;
}

/* Like reap, but return false after `timeout_ms`. The pauses add a sixteenth to the child's time. */
static bool reap_within(pid_t pid, uint32_t timeout_ms, int *status)
{
    uint64_t began_us = cli_now_us();

    *status = -1;
    while (waitpid(pid, status, WNOHANG) == 0) {
        uint64_t waited_us = cli_now_us() - began_us;
        if (waited_us >= timeout_ms * UINT64_C(1000)) {
            return false;
        }

        uint64_t pause_us = MAX(waited_us / 16, PAUSE_US_MIN);
        (void)usleep((useconds_t)MIN(pause_us, PAUSE_US_MAX));
    }
    return true;
}

/* ---- the input ---- */

/* The parent has threads, so this makes only system calls. */
static _Noreturn void feeder_main(int fd, const uint8_t *data, size_t len)
{
    sigset_t all;

    (void)sigfillset(&all);
    (void)sigprocmask(SIG_SETMASK, &all, NULL);

    /* It must not keep connections open, nor the pipes of other commands. */
    (void)dup2(fd, STDIN_FILENO);
    closefrom(STDIN_FILENO + 1);
    (void)fcntl(STDIN_FILENO, F_SETFL, 0);

    while (len > 0) {
        ssize_t written = write(STDIN_FILENO, data, len);
        if (written < 0) {
            _exit(EXIT_FAILURE);
        }
        data += written;
        len -= (size_t)written;
    }
    _exit(EXIT_SUCCESS);
}

/* Make a pipe that delivers `input`, and then ends.
 * @param feeder  out: the process that writes the rest; 0: all is in the pipe
 * @return 0 or an errno */
static int input_open(const uint8_t *input, size_t len, int *fd, pid_t *feeder)
{
    int ends[2];

    *feeder = 0;
    if (pipe2(ends, O_CLOEXEC) != 0) {
        return errno;
    }

    /* If the pipe cannot grow, the feeder writes more. */
    (void)fcntl(ends[1], F_SETPIPE_SZ, (int)MIN(len, PIPE_BYTES_MAX));
    (void)fcntl(ends[1], F_SETFL, O_NONBLOCK);
    ssize_t written = len > 0 ? write(ends[1], input, len) : 0;
    size_t done = written > 0 ? (size_t)written : 0;

    pid_t pid = 0;
    if (done < len) {
        pid = fork();
        if (pid == 0) {
            feeder_main(ends[1], input + done, len - done);
        }
    }

    int cause = pid < 0 ? errno : 0;
    (void)close(ends[1]);
    if (cause != 0) {
        (void)close(ends[0]);
        return cause;
    }

    if (pid > 0) {
        (void)setpgid(pid, pid); /* a signal to our group would end it, but not the command */
    }
    *fd = ends[0];
    *feeder = pid;
    return 0;
}

/* True if nothing is left to read. This waits for the feeder's next byte, or its end. */
static bool input_is_drained(int fd)
{
    uint8_t byte;
    ssize_t got;

    do {
        got = read(fd, &byte, 1);
    } while (got < 0 && errno == EINTR);
    return got == 0;
}

/* ---- the command ---- */

/* @return 0 or an errno */
static int command_start(const char *command, int input_fd, pid_t *pid)
{
    const char *const argv[] = {"sh", "-c", "--", command, NULL};
    posix_spawn_file_actions_t files;
    posix_spawnattr_t attributes;

    if (posix_spawn_file_actions_init(&files) != 0 || posix_spawnattr_init(&attributes) != 0) {
        xalloc_fail();
    }

    /* This process ignores SIGPIPE, and a command would inherit that. */
    sigset_t defaults;
    (void)sigemptyset(&defaults);
    (void)sigaddset(&defaults, SIGPIPE);
    (void)posix_spawnattr_setsigdefault(&attributes, &defaults);
    (void)posix_spawnattr_setflags(&attributes, POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSID);

    int cause = posix_spawn_file_actions_adddup2(&files, input_fd, STDIN_FILENO);
    if (cause == 0) {
        cause = posix_spawn_file_actions_addclosefrom_np(&files, STDERR_FILENO + 1);
    }
    if (cause == 0) {
        cause = posix_spawn(pid, "/bin/sh", &files, &attributes, (char *const *)(uintptr_t)argv,
                            environ);
    }

    (void)posix_spawnattr_destroy(&attributes);
    (void)posix_spawn_file_actions_destroy(&files);
    return cause;
}

/* End all processes of a command. */
static void command_kill(pid_t pid)
{
    int status;

    (void)kill(-pid, SIGTERM);
    bool has_ended = reap_within(pid, CLI_EXEC_GRACE_MS, &status);

    (void)kill(-pid, SIGKILL);
    if (!has_ended) {
        (void)reap(pid);
    }
}

static int status_check(int status, struct sti_err *err)
{
    if (status == 0) {
        return STI_OK;
    }
    if (WIFSIGNALED(status)) {
        return sti_err_set(err, STI_E_IO, "the command was killed by signal %d (%s)",
                           WTERMSIG(status), strsignal(WTERMSIG(status)));
    }

    const char *meaning = "";
    if (WEXITSTATUS(status) == SHELL_NOT_FOUND) {
        meaning = " (not found)";
    } else if (WEXITSTATUS(status) == SHELL_CANNOT_RUN) {
        meaning = " (not executable)";
    }
    return sti_err_set(err, STI_E_IO, "the command exited with status %d%s", WEXITSTATUS(status),
                       meaning);
}

static int command_run(const char *command, int input_fd, uint32_t timeout_ms, struct sti_err *err)
{
    pid_t pid;
    int cause = command_start(command, input_fd, &pid);
    if (cause != 0) {
        return sti_err_set(err, STI_E_IO, "cannot start /bin/sh: %s", strerror(cause));
    }

    int status, rc;
    running_replace(0, pid);
    if (reap_within(pid, timeout_ms, &status)) {
        rc = status_check(status, err);
    } else {
        command_kill(pid);
        rc = sti_err_set(err, STI_E_TIMED_OUT, "the command was killed after %g s (--exec-timeout)",
                         timeout_ms / 1000.0);
    }

    running_replace(pid, 0);
    return rc;
}

int cli_exec_run(const char *command, const uint8_t *input, size_t len, uint32_t timeout_ms,
                 struct sti_err *err)
{
    /* If our parent has ignored this signal, the kernel would discard the exit status. */
    (void)signal(SIGCHLD, SIG_DFL);

    int fd = -1;
    pid_t feeder;
    int cause = input_open(input, len, &fd, &feeder);
    if (cause != 0) {
        return sti_err_set(err, STI_E_IO, "cannot prepare the command's input: %s",
                           strerror(cause));
    }

    int rc = command_run(command, fd, timeout_ms, err);
    if (rc == STI_OK && !input_is_drained(fd)) {
        rc = sti_err_set(err, STI_E_IO,
                         "the command exited with status 0, but has not read all of its input");
    }
    (void)close(fd);

    if (feeder != 0 && rc != STI_OK) {
        (void)kill(feeder, SIGKILL);
    }
    if (feeder != 0 && reap(feeder) != 0 && rc == STI_OK) {
        rc = sti_err_set(err, STI_E_IO, "the process that wrote the command's input was killed");
    }
    return rc;
}
