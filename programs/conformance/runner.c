/* runner.c -- runs each case in its own process, and prints the report.
 *
 * The runner loads no plugin and starts no thread, so it can fork safely. A case writes its
 * outcome, the reason and its current step to a shared page. A case fails, whatever that page says,
 * if it ends by a signal, with the wrong exit status, or too late.
 */
#include "runner.h"
#include "lib/base/hash.h"

#include <errno.h>
#include <fcntl.h>
#include <ftw.h>
#include <inttypes.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include "lib/base/timespec.h"
#include "streamit/minmax.h"

enum { EXIT_PASSED = 0, EXIT_FAILED = 1, EXIT_REFUSED = 2, EXIT_INTERRUPTED = 130 };
enum { LOG_LINES = 5 };
enum { STALL_MS = 200 }; /* a longer gap between two polls is a stall of the process */
enum { RESPONSE_S = 30, TIMEOUT_S = 60, TIMEOUT_FULL = 10, ROUNDS_FULL = 20, POLL_MS = 100 };
enum outcome { RUNNING, FAILING, FAILED, PASSED, SKIPPED };

struct page {
    _Atomic int outcome; /* enum outcome */
    atomic_bool polled;  /* the case has called conform_poll_ms since the runner last looked */
    char reason[1200];
    char step[256];
    char error[400]; /* the plugin's message, if its last call failed */
    struct conform_subject subject;
};

static struct page *page;
static pthread_mutex_t step_mu = PTHREAD_MUTEX_INITIALIZER;

/* ---- what cases call ------------------------------------------------------------------------ */

_Noreturn static void end_case(int outcome)
{
    atomic_store(&page->outcome, outcome);
    _exit(outcome == FAILED ? EXIT_FAILED : EXIT_PASSED);
}

/* Only the first thread may report an outcome. The others wait, so that they do not interrupt
 * it. */
static void claim_outcome(void)
{
    int expected = RUNNING;
    if (!atomic_compare_exchange_strong(&page->outcome, &expected, FAILING)) {
        while (atomic_load(&page->outcome) == FAILING) {
            (void)usleep(1000);
        }
        _exit(EXIT_FAILED);
    }
}

_Noreturn void conform_fail(const char *file, int line, const char *fmt, ...)
{
    const char *slash = strrchr(file, '/');
    char text[600];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    claim_outcome();

    pthread_mutex_lock(&step_mu);
    (void)snprintf(page->reason, sizeof page->reason, "%s%s%s%s at %s:%d", text,
                   page->step[0] == '\0' ? "" : " (", page->step, page->step[0] == '\0' ? "" : ")",
                   slash == NULL ? file : slash + 1, line);
    pthread_mutex_unlock(&step_mu);
    end_case(FAILED);
}

_Noreturn void conform_skip(const char *fmt, ...)
{
    va_list args;

    claim_outcome();
    va_start(args, fmt);
    (void)vsnprintf(page->reason, sizeof page->reason, fmt, args);
    va_end(args);
    end_case(SKIPPED);
}

void conform_step(const char *fmt, ...)
{
    va_list args;

    va_start(args, fmt);

    pthread_mutex_lock(&step_mu);
    (void)vsnprintf(page->step, sizeof page->step, fmt, args);
    pthread_mutex_unlock(&step_mu);
    va_end(args);
}

int conform_responded(const char *call, int status, const struct sti_err *err)
{
    pthread_mutex_lock(&step_mu);
    if (atomic_load(&page->outcome) == RUNNING) {
        page->error[0] = '\0';
        if (status != STI_OK && err != NULL) {
            (void)snprintf(page->error, sizeof page->error, "%s: %s: %.*s", call,
                           sti_status_name(status), (int)sizeof err->msg, err->msg);
        }
    }
    pthread_mutex_unlock(&step_mu);
    return status;
}

void conform_check_eq(const char *file, int line, const char *what, int64_t got, int64_t want)
{
    if (got != want) {
        conform_fail(file, line, "%s is %" PRId64 ", expected %" PRId64, what, got, want);
    }
}

void conform_check_status(const char *file, int line, const char *what, int got, int want)
{
    if (got != want) {
        conform_fail(file, line, "%s is %s, expected %s", what, sti_status_name(got),
                     sti_status_name(want));
    }
}

uint32_t conform_below(struct conform *conform, uint32_t below)
{
    /* splitmix64 */
    uint64_t z = (conform->random += UINT64_C(0x9e3779b97f4a7c15));
    z = (z ^ (z >> 30)) * UINT64_C(0xbf58476d1ce4e5b9);
    z = (z ^ (z >> 27)) * UINT64_C(0x94d049bb133111eb);
    return (uint32_t)((z ^ (z >> 31)) >> 32) % below;
}

bool conform_one_in(struct conform *conform, uint32_t n)
{
    return conform_below(conform, n) == 0;
}

/* The time since this thread's previous call, without a stall. */
static int64_t elapsed_ms(void)
{
    static _Thread_local int64_t previous_ms;

    int64_t now_ms = timespec_now_ms(CLOCK_MONOTONIC);
    int64_t gap_ms = now_ms - previous_ms;
    previous_ms = now_ms;
    return MIN(gap_ms, STALL_MS);
}

int64_t conform_poll_ms(void)
{
    static _Thread_local int64_t clock_ms;

    atomic_store(&page->polled, true);
    clock_ms += elapsed_ms();
    return clock_ms;
}

pid_t conform_fork(void (*run)(void *arg, int fd), void *arg, int *out)
{
    int ends[2];
    pid_t parent = getpid();

    if (pipe2(ends, O_CLOEXEC) != 0) {
        CONFORM_FAIL("pipe: %s", strerror(errno));
    }

    pid_t pid = fork();
    if (pid < 0) {
        CONFORM_FAIL("fork: %s", strerror(errno));
    }

    if (pid == 0) {
        (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != parent) {
            _exit(EXIT_FAILED);
        }
        (void)close(ends[0]);
        run(arg, ends[1]);
        _exit(EXIT_PASSED);
    }

    (void)close(ends[1]);
    *out = ends[0];
    return pid;
}

static int reap(pid_t pid)
{
    int status;

    while (waitpid(pid, &status, 0) < 0) {
        if (errno != EINTR) {
            CONFORM_FAIL("waitpid: %s", strerror(errno));
        }
    }

    if (WIFEXITED(status) && WEXITSTATUS(status) != EXIT_PASSED) {
        if (atomic_load(&page->outcome) != RUNNING) {
            _exit(EXIT_FAILED); /* the child has reported the reason */
        }
        CONFORM_FAIL("the process to be killed exited with status %d", WEXITSTATUS(status));
    }

    if (WIFSIGNALED(status) && WTERMSIG(status) != SIGKILL) {
        CONFORM_FAIL("the process to be killed ended by %s by itself (%s)",
                     strsignal(WTERMSIG(status)), page->step);
    }
    return status;
}

void conform_kill(pid_t pid)
{
    (void)kill(pid, SIGKILL);
    (void)reap(pid);
}

/* ---- one process ---------------------------------------------------------------------------- */

static int remove_one(const char *path, const struct stat *st, int type, struct FTW *ftw)
{
    (void)st;
    (void)type;
    (void)ftw;
    return remove(path);
}

void conform_remove_dir(const char *path)
{
    (void)nftw(path, remove_one, 16, FTW_DEPTH | FTW_PHYS);
}

static uint64_t seed_of(uint64_t seed, const char *name)
{
    return hash64_text(HASH64_INIT ^ seed, name);
}

static char *text_of(const char *fmt, ...) STI_PRINTF(1, 2);
static char *text_of(const char *fmt, ...)
{
    char *text;
    va_list args;

    va_start(args, fmt);
    int n = vasprintf(&text, fmt, args);
    va_end(args);

    if (n < 0) {
        abort();
    }
    return text;
}

/* Run a case in the child process. Its allocations last until the process exits. */
static void run_case(const struct conform_args *args, const struct conform_suite *suite,
                     const struct conform_case *c, const char *dir, uint64_t caps)
{
    static char *data_dir, *instance_dir;
    static struct conform conform;
    int log_fd = STDERR_FILENO;

    data_dir = text_of("%s/data", dir);
    instance_dir = text_of("%s/" CONFORM_SUBJECT, data_dir);

    if (!args->log) {
        char *log = text_of("%s/log", dir);
        log_fd = open(log, O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600);
        free(log);
    }

    (void)signal(SIGPIPE, SIG_IGN);
    conform = (struct conform){.dir = dir,
                               .data_dir = data_dir,
                               .instance_dir = instance_dir,
                               .random = seed_of(args->seed, c->name),
                               .caps = caps,
                               .response_s = args->timeout_s,
                               .outages = args->outages,
                               .login = args->login,
                               .validator_config =
                                   args->validator_config != NULL ? args->validator_config : "",
                               .request = args->request,
                               .request_len = args->request_len,
                               .rounds = args->full ? ROUNDS_FULL : 1};
    conform_host_setup(args, suite, log_fd);
    c->run(&conform);
    atomic_store(&page->outcome, PASSED);
}

/* Wait for the child, for at most `timeout_s` seconds outside of its polling loops. These have
 * their own timeouts, which give a better reason.
 * @return its wait status; -1 after a timeout, -2 after an interrupt (the child is then killed) */
static int wait_child(pid_t pid, time_t timeout_s)
{
    sigset_t set;
    const struct timespec poll = {.tv_nsec = POLL_MS * 1000000L};
    int status, verdict = 0;

    sigemptyset(&set);
    sigaddset(&set, SIGCHLD);
    sigaddset(&set, SIGINT);
    sigaddset(&set, SIGTERM);

    int64_t left_ms = (int64_t)timeout_s * 1000;
    (void)elapsed_ms(); /* count from now */
    for (;;) {
        pid_t got = waitpid(pid, &status, verdict == 0 ? WNOHANG : 0);
        if (got == pid) {
            return verdict == 0 ? status : verdict;
        }

        int signal = sigtimedwait(&set, NULL, &poll);
        int64_t waited_ms = elapsed_ms();
        if (!atomic_exchange(&page->polled, false)) {
            left_ms -= waited_ms;
        }

        bool timed_out = left_ms <= 0;
        if (signal == SIGINT || signal == SIGTERM || timed_out) {
            verdict = timed_out ? -1 : -2;
            (void)kill(pid, SIGKILL);
        }
    }
}

static pid_t fork_child(void)
{
    pid_t parent = getpid();

    (void)fflush(NULL);
    memset(page->reason, 0, sizeof page->reason);
    memset(page->step, 0, sizeof page->step);
    memset(page->error, 0, sizeof page->error);
    atomic_store(&page->outcome, RUNNING);

    pid_t pid = fork();
    if (pid == 0) {
        sigset_t none;
        sigemptyset(&none);
        (void)sigprocmask(SIG_SETMASK, &none, NULL);
        (void)prctl(PR_SET_PDEATHSIG, SIGKILL);
        if (getppid() != parent) {
            _exit(EXIT_FAILED);
        }
    }

    return pid;
}

/* Derive the outcome from how the process ended. @return false after an interrupt */
static bool judge(int status, time_t timeout_s)
{
    const char *at = page->step[0] == '\0' ? "" : "; it was at: ";
    if (status == -2) {
        return false;
    }

    int outcome = atomic_load(&page->outcome);
    if (status == -1) {
        outcome = FAILED;
        (void)snprintf(page->reason, sizeof page->reason, "did not end within %lld s%s%s",
                       (long long)timeout_s, at, page->step);
    } else if (WIFSIGNALED(status)) {
        outcome = FAILED;
        (void)snprintf(page->reason, sizeof page->reason, "ended by signal %d (%s)%s%s",
                       WTERMSIG(status), strsignal(WTERMSIG(status)), at, page->step);
    } else if (outcome != FAILED && (outcome == RUNNING || WEXITSTATUS(status) != 0)) {
        (void)snprintf(page->reason, sizeof page->reason, "its process exited with status %d%s%s%s",
                       WEXITSTATUS(status), outcome == PASSED ? " after the last check" : "", at,
                       page->step);
        outcome = FAILED;
    }

    atomic_store(&page->outcome, outcome);
    return true;
}

/* ---- the report ----------------------------------------------------------------------------- */

static void print_json_text(const char *text)
{
    putchar('"');
    for (; *text != '\0'; text++) {
        unsigned char c = (unsigned char)*text;
        if (c == '"' || c == '\\') {
            printf("\\%c", c);
        } else if (c < 0x20) {
            printf("\\u%04x", c);
        } else {
            putchar(c);
        }
    }
    putchar('"');
}

static const char *word_of(int outcome)
{
    if (outcome == PASSED) {
        return "PASS";
    }
    return outcome == SKIPPED ? "SKIP" : "FAIL";
}

/* The diagnostics that are collected from the folder of a failed case. */
struct remains {
    char *dir;
    char *log[LOG_LINES]; /* the last warnings and errors of the plugin, oldest first */
};

static void remains_free(struct remains *r)
{
    free(r->dir);
    for (int i = 0; i < LOG_LINES; i++) {
        free(r->log[i]);
    }
    *r = (struct remains){0};
}

/* Collect the log lines of the plugin's instances: "TIME LEVEL subject EVENT: ..." */
static void read_log(struct remains *r)
{
    char *path = text_of("%s/log", r->dir), *line = NULL, level[8], component[16];
    size_t capacity = 0;

    FILE *log = fopen(path, "re");
    while (log != NULL && getline(&line, &capacity, log) > 0) {
        if (sscanf(line, "%*s %7s %15s", level, component) != 2) {
            continue;
        }

        bool is_problem = strcmp(level, "warn") == 0 || strcmp(level, "error") == 0;
        if (is_problem && strcmp(component, CONFORM_SUBJECT) == 0) {
            line[strcspn(line, "\n")] = '\0';
            free(r->log[0]);
            memmove(r->log, r->log + 1, sizeof r->log - sizeof r->log[0]);
            r->log[LOG_LINES - 1] = text_of("%s", line);
        }
    }

    if (log != NULL) {
        (void)fclose(log);
    }

    free(line);
    free(path);
}

static void report_json(const struct conform_suite *suite, const struct conform_case *c, bool first,
                        uint64_t ms, const struct remains *remains)
{
    static const char *const words[] = {
        [FAILED] = "failed", [PASSED] = "passed", [SKIPPED] = "skipped"};

    printf("%s\n  {\"name\":\"%s.%s\",\"status\":\"%s\",\"ms\":%" PRIu64 ",\"promise\":",
           first ? "" : ",", suite->name, c->name, words[atomic_load(&page->outcome)], ms);
    print_json_text(c->promise);

    if (page->reason[0] != '\0') {
        printf(",\"reason\":");
        print_json_text(page->reason);
    }

    if (remains->dir != NULL) {
        const char *comma = "";
        printf(",\"error\":");
        print_json_text(page->error);
        printf(",\"log\":[");

        for (int i = 0; i < LOG_LINES; i++) {
            if (remains->log[i] != NULL) {
                printf("%s", comma);
                print_json_text(remains->log[i]);
                comma = ",";
            }
        }

        printf("],\"folder\":");
        print_json_text(remains->dir);
    }

    putchar('}');
}

static void report_text(const struct conform_suite *suite, const struct conform_case *c,
                        const struct remains *remains)
{
    printf("%s %s.%s%s%s\n", word_of(atomic_load(&page->outcome)), suite->name, c->name,
           page->reason[0] == '\0' ? "" : ": ", page->reason);

    if (remains->dir != NULL && page->error[0] != '\0') {
        printf("     error: %s\n", page->error);
    }

    for (int i = 0; i < LOG_LINES; i++) {
        if (remains->log[i] != NULL) {
            printf("     log: %s\n", remains->log[i]);
        }
    }

    if (remains->dir != NULL) {
        printf("     folder: %s\n", remains->dir);
    }
    (void)fflush(stdout);
}

struct tally {
    unsigned passed, failed, skipped;
    bool interrupted;
};

static void count(struct tally *tally)
{
    int outcome = atomic_load(&page->outcome);
    tally->passed += outcome == PASSED ? 1 : 0;
    tally->failed += outcome == FAILED ? 1 : 0;
    tally->skipped += outcome == SKIPPED ? 1 : 0;
}

/* ---- cases ---------------------------------------------------------------------------------- */

/* Skip a case if the plugin lacks a capability that it needs, and report which one. */
static bool skip_by_caps(const struct conform_suite *suite, const struct conform_case *c,
                         uint64_t caps)
{
    uint64_t missing = c->caps & ~caps;
    if (missing == 0) {
        return false;
    }

    int n = 0;
    for (unsigned bit = 0; suite->cap_names[bit] != NULL; bit++) {
        if ((missing & (UINT64_C(1) << bit)) != 0) {
            n += snprintf(page->reason + n, sizeof page->reason - (size_t)n, "%s %s",
                          n == 0 ? "needs" : " and", suite->cap_names[bit]);
        }
    }

    atomic_store(&page->outcome, SKIPPED);
    return true;
}

static bool one_case(const struct conform_args *args, const struct conform_suite *suite,
                     const struct conform_case *c, const char *base, uint64_t caps,
                     struct remains *remains)
{
    time_t timeout_s = c->timeout_s == 0 ? TIMEOUT_S : c->timeout_s;

    timeout_s = timeout_s * args->timeout_s / RESPONSE_S * (args->full ? TIMEOUT_FULL : 1);
    page->reason[0] = '\0';

    if (skip_by_caps(suite, c, caps)) {
        return true;
    }

    char *dir = text_of("%s/%s", base, c->name);
    if (mkdir(dir, 0700) != 0) {
        (void)snprintf(page->reason, sizeof page->reason, "%s: %s", dir, strerror(errno));
        atomic_store(&page->outcome, FAILED);
        free(dir);
        return true;
    }

    pid_t pid = fork_child();
    if (pid == 0) {
        run_case(args, suite, c, dir, caps);
        exit(EXIT_PASSED); /* sanitizers report at exit */
    }

    bool keep_running = judge(pid < 0 ? -1 : wait_child(pid, timeout_s), timeout_s);
    if (keep_running && atomic_load(&page->outcome) == FAILED) {
        remains->dir = dir;
        read_log(remains);
        return true;
    }

    conform_remove_dir(dir);
    free(dir);
    return keep_running;
}

static bool is_wanted(const struct conform_args *args, const struct conform_suite *suite,
                      const struct conform_case *c)
{
    size_t len = strlen(suite->name);
    bool wanted = args->case_count == 0;
    for (size_t i = 0; i < args->case_count && !wanted; i++) {
        const char *name = args->cases[i];
        name += strncmp(name, suite->name, len) == 0 && name[len] == '.' ? len + 1 : 0;
        wanted = strcmp(name, c->name) == 0;
    }
    return wanted;
}

static void run_suite(const struct conform_args *args, const struct conform_suite *suite,
                      const char *base, uint64_t caps, struct tally *tally)
{
    for (size_t i = 0; i < suite->case_count && !tally->interrupted; i++) {
        const struct conform_case *c = &suite->cases[i];
        if (!is_wanted(args, suite, c)) {
            continue;
        }

        uint64_t since = (uint64_t)timespec_now_ms(CLOCK_MONOTONIC);
        struct remains remains = {0};
        if (!one_case(args, suite, c, base, caps, &remains)) {
            tally->interrupted = true;
            break;
        }

        if (args->json) {
            report_json(suite, c, tally->passed + tally->failed + tally->skipped == 0,
                        (uint64_t)timespec_now_ms(CLOCK_MONOTONIC) - since, &remains);
        } else {
            report_text(suite, c, &remains);
        }

        remains_free(&remains);
        count(tally);

        if (args->fail_fast && tally->failed > 0) {
            break;
        }
    }
}

/* ---- the whole ------------------------------------------------------------------------------ */

/* True if a suite exists for an interface that the plugin provides. */
static bool is_testable(void)
{
    for (uint32_t i = 0; i < page->subject.iface_count; i++) {
        for (size_t j = 0; conform_suites[j] != NULL; j++) {
            if (strcmp(page->subject.ifaces[i].id, conform_suites[j]->iface) == 0) {
                return true;
            }
        }
    }
    return false;
}

/* Check in a child process that the daemon would accept the plugin. */
static int probe(const struct conform_args *args, const char *base)
{
    pid_t pid = fork_child();
    if (pid == 0) {
        char *dir = text_of("%s/probe", base);
        if (mkdir(dir, 0700) != 0) {
            _exit(EXIT_FAILED);
        }
        conform_host_probe(args, dir, &page->subject);
        _exit(EXIT_PASSED);
    }

    int status = pid < 0 ? -1 : wait_child(pid, TIMEOUT_S);
    char *dir = text_of("%s/probe", base);
    conform_remove_dir(dir);
    free(dir);

    if (status < 0 || !WIFEXITED(status) || WEXITSTATUS(status) != EXIT_PASSED) {
        fprintf(stderr, "streamit-conform: %s: %s while it was loaded\n", args->file,
                status >= 0 && WIFSIGNALED(status) ? strsignal(WTERMSIG(status)) : "it failed");
        return EXIT_REFUSED;
    }

    if (page->subject.status != STI_OK && (is_testable() || page->subject.iface_count == 0)) {
        fprintf(stderr, "streamit-conform: %s\n", page->subject.msg);
        return EXIT_REFUSED;
    }
    return EXIT_PASSED;
}

static bool caps_of(const struct conform_suite *suite, uint64_t *caps)
{
    for (uint32_t i = 0; i < page->subject.iface_count; i++) {
        if (strcmp(page->subject.ifaces[i].id, suite->iface) == 0) {
            *caps = page->subject.ifaces[i].caps;
            return true;
        }
    }
    return false;
}

static void print_head(const struct conform_args *args)
{
    const struct conform_subject *subject = &page->subject;

    if (!args->json) {
        printf("%s %s: seed %" PRIu64 "%s\n", subject->name, subject->version, args->seed,
               args->full ? ", long runs" : "");
        return;
    }

    printf("{\"file\":");
    print_json_text(args->file);
    printf(",\"plugin\":");
    print_json_text(subject->name);
    printf(",\"version\":");
    print_json_text(subject->version);
    printf(",\"seed\":%" PRIu64 ",\"full\":%s,\"cases\":[", args->seed,
           args->full ? "true" : "false");
}

/* Report the plugin's interfaces that have no suite as skipped. */
static int report_untested(const struct conform_args *args)
{
    const struct conform_subject *subject = &page->subject;

    print_head(args);
    for (uint32_t i = 0; i < subject->iface_count; i++) {
        printf(args->json ? "%s\n  {\"name\":\"%s\",\"status\":\"skipped\",\"reason\":\"%s\"}"
                          : "%sSKIP %s: %s\n",
               args->json && i > 0 ? "," : "", subject->ifaces[i].id,
               "there is no suite for this interface yet");
    }

    printf(args->json ? "\n],\"passed\":0,\"failed\":0,\"skipped\":%u}\n"
                      : "0 passed, 0 failed, %u skipped\n",
           subject->iface_count);
    return EXIT_PASSED;
}

static int run_all(const struct conform_args *args, const char *base)
{
    struct tally tally = {0};
    unsigned suites = 0;

    int status = probe(args, base);
    if (status != EXIT_PASSED) {
        return status;
    }
    if (!is_testable() && page->subject.iface_count > 0 && args->suite == NULL) {
        return report_untested(args);
    }

    for (size_t i = 0; conform_suites[i] != NULL; i++) {
        uint64_t caps;
        if ((args->suite == NULL || strcmp(args->suite, conform_suites[i]->name) == 0) &&
            caps_of(conform_suites[i], &caps)) {
            if (suites++ == 0) {
                print_head(args);
            }
            run_suite(args, conform_suites[i], base, caps, &tally);
        }
    }

    if (suites == 0) {
        fprintf(stderr, "streamit-conform: %s (%s): it provides no interface that %s tests\n",
                page->subject.name, args->file, args->suite == NULL ? "a suite" : args->suite);
        return EXIT_REFUSED;
    }

    if (args->json) {
        printf("\n],\"passed\":%u,\"failed\":%u,\"skipped\":%u}\n", tally.passed, tally.failed,
               tally.skipped);
    } else {
        printf("%u passed, %u failed, %u skipped\n", tally.passed, tally.failed, tally.skipped);
    }

    if (tally.failed > 0) {
        fprintf(stderr, "streamit-conform: replay with --seed %" PRIu64 "\n", args->seed);
    }

    if (tally.interrupted) {
        return EXIT_INTERRUPTED;
    }
    return tally.failed > 0 ? EXIT_FAILED : EXIT_PASSED;
}

int conform_run(const struct conform_args *args)
{
    sigset_t set;

    sigemptyset(&set);
    sigaddset(&set, SIGCHLD);
    sigaddset(&set, SIGINT);
    sigaddset(&set, SIGTERM);
    (void)sigprocmask(SIG_BLOCK, &set, NULL);
    page = mmap(NULL, sizeof *page, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);

    struct conform_args run = *args;
    int status = EXIT_PASSED;
    for (uint64_t i = 0; i < args->repeat && status == EXIT_PASSED; i++) {
        /* Not on the heap: the leak check of a case's process may find no pointer to it. */
        char base[PATH_MAX + sizeof "/streamit-conform-XXXXXX"];
        (void)snprintf(base, sizeof base, "%.*s/streamit-conform-XXXXXX", PATH_MAX, args->dir);
        if (page == MAP_FAILED || mkdtemp(base) == NULL) {
            fprintf(stderr, "streamit-conform: %s: %s\n", base, strerror(errno));
            status = EXIT_REFUSED;
        } else {
            status = run_all(&run, base);
            (void)rmdir(base); /* fails if the folder of a failed case is left */
        }

        run.seed++;
    }

    (void)munmap(page, sizeof *page);
    return status;
}

void conform_list(void)
{
    for (size_t i = 0; conform_suites[i] != NULL; i++) {
        for (size_t j = 0; j < conform_suites[i]->case_count; j++) {
            const struct conform_case *c = &conform_suites[i]->cases[j];
            printf("%s.%-28s %s\n", conform_suites[i]->name, c->name, c->promise);
        }
    }
}
