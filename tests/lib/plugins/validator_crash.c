/* validator_crash.c -- a validator that fails in the way that the value of a record names. The
 * variable CRASH_IN names a phase in which it aborts, and HANG_IN one in which it hangs. Before
 * it hangs, it writes its process id to the file HANG_MARK. */
#include <pthread.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "lib/base/assert.h"
#include "streamit/validator.h"

static char *volatile nowhere = (char *)8;
static void (*volatile no_function)(void);
static volatile size_t sink;

static bool is(const char *text, const char *word)
{
    return text != NULL && strcmp(text, word) == 0;
}

static int phase(const char *name)
{
    if (is(getenv("CRASH_IN"), name)) {
        abort();
    }
    if (is(getenv("HANG_IN"), name)) {
        const char *path = getenv("HANG_MARK");
        FILE *mark = path != NULL ? fopen(path, "we") : NULL;
        if (mark != NULL) {
            fprintf(mark, "%d", (int)getpid());
            (void)fclose(mark);
        }
        (void)sleep(600);
    }
    return STI_OK;
}

/* NOLINTNEXTLINE(misc-no-recursion): it must overflow the stack */
static void *recurse(void *outer)
{
    volatile char frame[256] = {1};
    if (sink != SIZE_MAX) {
        (void)recurse((void *)(uintptr_t)frame);
    }
    sink = (size_t)frame[0];
    return outer;
}

static void overflow_thread(void)
{
    pthread_t thread;
    sigset_t all;

    (void)sigfillset(&all);
    (void)pthread_sigmask(SIG_BLOCK, &all, NULL);
    if (pthread_create(&thread, NULL, recurse, NULL) == 0) {
        pthread_join(thread, NULL);
    }
}

/* Overwrite the return address, so that the unwinder crashes too. */
__attribute__((noinline)) static void smash(void)
{
    char *volatile frame = __builtin_frame_address(0);
    memset(frame, 'A', 64);
    abort();
}

/* The kernel notes no call for a task, so only the backtrace can name the plugin. */
static void task_run(struct sti_task *task)
{
    (void)task;
    no_function();
    sink = 0;
}

static void fail(const struct sti_host *host, const char *how)
{
    static struct sti_task task = {.run = task_run};

    STI_ASSERT(!is(how, "assertion"));
    if (is(how, "pointer")) {
        *nowhere = 0;
    } else if (is(how, "libc")) {
        sink = strlen(nowhere);
    } else if (is(how, "host")) {
        sti_log(host, STI_LOG_ERROR, nowhere, "this crashes under the lock of the log");
    } else if (is(how, "map")) {
        const char *map = mmap(NULL, 1, PROT_READ, MAP_SHARED, memfd_create("empty", 0), 0);
        sink = (size_t)*map;
    } else if (is(how, "overflow")) {
        (void)recurse(NULL);
    } else if (is(how, "thread")) {
        overflow_thread();
    } else if (is(how, "smash")) {
        smash();
    } else if (is(how, "task")) {
        host->post(host->ctx, &task);
    } else if (is(how, "abort")) {
        abort();
    } else if (is(how, "exit")) {
        exit(0);
    }
}

static int check(void *self, struct sti_validation *batch, struct sti_err *err)
{
    static _Thread_local char how[16];
    static _Thread_local struct sti_record record;
    (void)err;

    if (!sti_validation_next(batch, &record)) {
        return STI_OK;
    }

    (void)snprintf(how, sizeof how, "%.*s", (int)record.value_len, (const char *)record.value);
    if (is(how, "tail")) {
        return raise(SIGILL); /* with optimization, this leaves no frame of the plugin */
    }
    fail(self, how);
    return STI_OK;
}

__attribute__((constructor)) static void load(void)
{
    (void)phase("load");
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)conf, (void)err;
    *self = (void *)(uintptr_t)host;
    return phase("create");
}

static int start(void *self, struct sti_err *err)
{
    (void)self, (void)err;
    return phase("start");
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self, (void)deadline_ms, (void)err;
    return phase("stop");
}

static void destroy(void *self)
{
    (void)self;
    (void)phase("destroy");
}

static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = destroy};
static const struct sti_validator validator = {.iface = {.struct_size = sizeof validator,
                                                         .major = STI_VALIDATOR_MAJOR,
                                                         .id = STI_VALIDATOR_ID},
                                               .check = check};
static const struct sti_iface *const provides[] = {&validator.iface, NULL};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof sti_plugin,
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = 1,
                                                        .flags = STI_PLUGIN_LIVE,
                                                        .name = "validator_crash",
                                                        .version = "0.1.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "Crashes on request.",
                                                        .provides = provides,
                                                        .life = &life};
