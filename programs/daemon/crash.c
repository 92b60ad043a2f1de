/* crash.c -- the handler of fatal signals. A failed assertion arrives here as SIGABRT.
 *
 * The report names the innermost plugin in the backtrace, so a crash in the C library or in a host
 * service counts for the plugin that has called it. A tail call or an overwritten stack leaves no
 * such frame. Then the kernel's call in progress decides, or else the function of the thread.
 *
 * The heap may be corrupt, and any lock may be held. So the handler allocates nothing, and takes no
 * lock. It runs on a stack of its own, and survives a fault while it reads the broken one.
 * Afterwards a sanitizer gets the signal, or the default action writes the core dump.
 */
#include "crash.h"

#include <dlfcn.h>
#include <errno.h>
#include <execinfo.h>
#include <link.h>
#include <pthread.h>
#include <setjmp.h>
#include <signal.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <ucontext.h>
#include <unistd.h>

#include "kernel/node.h"
#include "kernel/plugin/calls.h"

enum {
    FRAMES_MAX = 256, /* that are searched for a plugin */
    FRAMES_SHOWN = 32,
    SIGNAL_STACK_BYTES = 64 << 10,
    REPORT_TIMEOUT_S = 5
};

static const struct {
    int number;
    const char *name;
} signals[] = {{SIGSEGV, "SIGSEGV"}, {SIGBUS, "SIGBUS"},   {SIGABRT, "SIGABRT"}, {SIGILL, "SIGILL"},
               {SIGFPE, "SIGFPE"},   {SIGTRAP, "SIGTRAP"}, {SIGSYS, "SIGSYS"}};
enum { SIGNALS = countof(signals) };

static struct sigaction previous[SIGNALS];
static struct kernel_log *_Atomic crash_log;
static const struct link_map *program; /* the first of the dynamic linker's objects */
static pid_t node_pid;                 /* a child that a plugin forks inherits the handlers */
static _Atomic pid_t reporter;         /* the first thread that has crashed */
static _Thread_local uintptr_t thread_function;

struct text {
    char data[2048];
    size_t len;
};

/* Only the reporter uses this. */
static struct {
    sigjmp_buf step_failed;
    void *frames[FRAMES_MAX + 1]; /* NULL after the last one */
    uintptr_t pc;                 /* where the signal has arrived; 0: not known */
    const char *cause, *file;
    bool is_external; /* another process has sent the signal, so no plugin is at fault */
    struct text backtrace, instances, call;
} report;

/* ---- the report ------------------------------------------------------------------------------ */

static void text_add(struct text *text, const char *more)
{
    while (*more != '\0' && text->len < sizeof text->data - 1) {
        text->data[text->len++] = *more++;
    }
}

static void text_add_hex(struct text *text, uintptr_t value)
{
    char digits[2 * sizeof value + 1] = "";
    char *first = digits + sizeof digits - 1;
    do {
        *--first = "0123456789abcdef"[value % 16];
        value /= 16;
    } while (value != 0);

    text_add(text, "0x");
    text_add(text, first);
}

/* The program or library with this code, or NULL. dladdr would take a lock. Linkers put the code
 * between the start of an object and its dynamic section. */
static const struct link_map *object_at(uintptr_t address)
{
    for (const struct link_map *object = program; object != NULL; object = object->l_next) {
        if (address >= object->l_addr && address < (uintptr_t)object->l_ld) {
            return object;
        }
    }
    return NULL;
}

/* The path of the plugin with this code, or NULL. */
static const char *plugin_at(uintptr_t address)
{
    const struct link_map *object = object_at(address);
    if (object == NULL || object == program) {
        return NULL;
    }

    const struct kernel_plugin_file *file = kernel_plugin_files();
    while (file != NULL && strcmp(file->path, object->l_name) != 0) {
        file = file->older;
    }
    return file != NULL ? file->path : NULL;
}

static void frames_read(void)
{
    (void)backtrace(report.frames, FRAMES_MAX);
}

/* Write the frames as addr2line needs them, without those of the handler. */
static void frames_describe(void)
{
    size_t first = 0;
    while (report.frames[first] != NULL && (uintptr_t)report.frames[first] != report.pc) {
        first++;
    }
    if (report.frames[first] == NULL) {
        first = 0;
    }

    for (size_t i = first; report.frames[i] != NULL && i < first + FRAMES_SHOWN; i++) {
        /* A return address lies after its call, often in the next line. */
        uintptr_t address = (uintptr_t)report.frames[i] - (i > first ? 1 : 0);
        const struct link_map *object = object_at(address);

        text_add(&report.backtrace, i > first ? " " : "");
        if (object != NULL) {
            const char *slash = strrchr(object->l_name, '/');
            const char *name = slash != NULL ? slash + 1 : object->l_name;
            text_add(&report.backtrace, object == program ? "streamitd" : name);
            text_add(&report.backtrace, "+");
            address -= object->l_addr;
        }
        text_add_hex(&report.backtrace, address);
    }
}

static void file_find(void)
{
    for (size_t i = 0; report.file == NULL && report.frames[i] != NULL; i++) {
        report.file = plugin_at((uintptr_t)report.frames[i]);
    }
}

/* The kernel's call also tells which of several instances of a file has crashed. */
static void call_find(void)
{
    const struct kernel_call *call = kernel_call_current();
    if (call == NULL || call->path[0] == '\0') {
        return;
    }

    if (report.file == NULL || strcmp(report.file, call->path) == 0) {
        report.file = call->path;
        text_add(&report.instances, call->instance);
        text_add(&report.call, call->what);
    }
}

static void instances_find(void)
{
    if (report.file == NULL) {
        report.file = plugin_at(thread_function);
    }
    if (report.file == NULL || report.instances.len > 0) {
        return;
    }

    for (const struct kernel_plugin_file *f = kernel_plugin_files(); f != NULL; f = f->older) {
        if (f->instance[0] != '\0' && strcmp(f->path, report.file) == 0) {
            text_add(&report.instances, report.instances.len > 0 ? "," : "");
            text_add(&report.instances, f->instance);
        }
    }
}

static void line_write(void)
{
    const struct kernel_log_pair fields[] = {
        {"instance", report.instances.data}, {"file", report.file != NULL ? report.file : ""},
        {"call", report.call.data},          {"cause", report.cause},
        {"version", kernel_version()},       {"commit", kernel_commit()},
        {"backtrace", report.backtrace.data}};
    const char *msg = "the node has crashed";
    if (report.is_external) {
        msg = "another process has sent a fatal signal";
    } else if (report.file != NULL) {
        msg = "the node has crashed in a plugin, or in code that the plugin has called";
    }

    kernel_log_fatal(crash_log, "crashed", msg, fields, countof(fields));
}

/* A fault ends only this step, and keeps what it has found. */
static void step_run(void (*step)(void))
{
    if (sigsetjmp(report.step_failed, 1) == 0) {
        step();
    }
}

static void report_write(void)
{
    /* The node must end even if the disk of its log hangs. */
    (void)alarm(REPORT_TIMEOUT_S);

    step_run(frames_read);
    step_run(frames_describe);
    if (!report.is_external) {
        step_run(file_find);
        step_run(call_find);
        step_run(instances_find);
    }
    step_run(line_write);

    (void)alarm(0);
}

/* ---- signals --------------------------------------------------------------------------------- */

/* Set report.pc. After a call through an invalid pointer the unwinder would find no code, so this
 * moves the context back to the call. */
static void context_prepare(mcontext_t *context, const siginfo_t *info)
{
    bool is_fault = info->si_signo == SIGSEGV && info->si_code > 0;
#if defined(__x86_64__)
    greg_t *registers = context->gregs;
    if (is_fault && (uintptr_t)registers[REG_RIP] == (uintptr_t)info->si_addr) {
        registers[REG_RIP] = *(const greg_t *)(uintptr_t)registers[REG_RSP] - 1;
        registers[REG_RSP] += (greg_t)sizeof(greg_t);
    }
    report.pc = (uintptr_t)registers[REG_RIP];
#elif defined(__aarch64__)
    if (is_fault && context->pc == (uintptr_t)info->si_addr) {
        context->pc = context->regs[30] - 4;
    }
    report.pc = context->pc;
#else
    (void)context, (void)is_fault;
#endif
}

static void signal_report(const char *name, const siginfo_t *info, ucontext_t *context)
{
    static mcontext_t original; /* for the core dump */

    report.cause = name;
    report.is_external = info->si_code <= 0 && info->si_pid != node_pid;

    original = context->uc_mcontext;
    if (sigsetjmp(report.step_failed, 1) == 0) {
        context_prepare(&context->uc_mcontext, info);
    }
    report_write();
    context->uc_mcontext = original;
}

static void handlers_restore(void)
{
    for (int i = 0; i < SIGNALS; i++) {
        (void)sigaction(signals[i].number, &previous[i], NULL);
    }
}

/* True if this thread is to write the report. A later one leaves it time to end the process. */
static bool report_claim(void)
{
    pid_t nobody = 0;
    if (crash_log == NULL || getpid() != node_pid) {
        return false;
    }
    if (atomic_compare_exchange_strong(&reporter, &nobody, gettid())) {
        return true;
    }

    (void)sleep(REPORT_TIMEOUT_S);
    return false;
}

static void on_signal(int number, siginfo_t *info, void *context)
{
    if (reporter == gettid()) {
        siglongjmp(report.step_failed, 1);
    }

    int index = 0;
    while (index < SIGNALS - 1 && signals[index].number != number) {
        index++;
    }

    if (report_claim()) {
        signal_report(signals[index].name, info, context);
    }

    handlers_restore();
    if ((previous[index].sa_flags & SA_SIGINFO) != 0) {
        previous[index].sa_sigaction(number, info, context);
    }

    /* The signal stays pending until the return, so the core dump shows the place of the crash. */
    sigset_t own;
    (void)sigemptyset(&own);
    (void)sigaddset(&own, number);
    (void)pthread_sigmask(SIG_BLOCK, &own, NULL);
    (void)signal(number, SIG_DFL);
    (void)raise(number);
}

/* A running node never calls exit(), but a plugin or its library may. Its status must not become
 * that of the node: after 0 or 2, systemd would not restart it. */
static void on_early_exit(void)
{
    if (report_claim()) {
        report.cause = "exit";
        report_write();
        _exit(EXIT_FAILURE);
    }
}

void crash_reports_start(struct kernel_log *log)
{
    /* The first backtrace loads the unwinder, which allocates. */
    void *frame;
    (void)backtrace(&frame, 1);

    program = _r_debug.r_map;
    node_pid = getpid();
    crash_log = log;

    /* A sanitizer has set a stack already. */
    static char memory[SIGNAL_STACK_BYTES];
    stack_t stack;
    if (sigaltstack(NULL, &stack) == 0 && (stack.ss_flags & SS_DISABLE) != 0) {
        (void)sigaltstack(&(stack_t){.ss_sp = memory, .ss_size = sizeof memory}, NULL);
    }

    const struct sigaction action = {.sa_sigaction = on_signal,
                                     .sa_flags = SA_SIGINFO | SA_ONSTACK | SA_NODEFER};
    for (int i = 0; i < SIGNALS; i++) {
        (void)sigaction(signals[i].number, &action, &previous[i]);
    }
    (void)atexit(on_early_exit);
}

void crash_reports_stop(void)
{
    handlers_restore();
    crash_log = NULL;
}

/* ---- threads ---------------------------------------------------------------------------------
 *
 * After a stack overflow, a handler runs only if that thread has set a stack for signals. Plugins
 * and their libraries start threads too, so the program wraps pthread_create for all of them.
 * Sanitizers have a wrapper of their own.
 */
#if !STREAMIT_SANITIZED

struct thread {
    void *(*run)(void *arg);
    void *arg;
    char signal_stack[SIGNAL_STACK_BYTES]; /* it needs no memory until it is used */
};

static __typeof__(pthread_create) *libc_pthread_create;

/* This runs only once, because dlsym waits while another thread loads a plugin. */
static void libc_find(void)
{
    *(void **)&libc_pthread_create = dlsym(RTLD_NEXT, "pthread_create");
}

static void thread_free(void *thread)
{
    (void)sigaltstack(&(stack_t){.ss_flags = SS_DISABLE}, NULL);
    (void)munmap(thread, sizeof(struct thread));
}

static void *thread_main(void *arg)
{
    struct thread *thread = arg;
    void *result;

    thread_function = (uintptr_t)thread->run;
    (void)sigaltstack(&(stack_t){.ss_sp = thread->signal_stack, .ss_size = SIGNAL_STACK_BYTES},
                      NULL);

    /* Libraries often start threads with all signals blocked. A fault would bypass the handler. */
    sigset_t fatal;
    (void)sigemptyset(&fatal);
    for (int i = 0; i < SIGNALS; i++) {
        (void)sigaddset(&fatal, signals[i].number);
    }
    (void)pthread_sigmask(SIG_UNBLOCK, &fatal, NULL);

    pthread_cleanup_push(thread_free, thread);
    result = thread->run(thread->arg);
    pthread_cleanup_pop(1);
    return result;
}

__attribute__((visibility("default"))) int pthread_create(pthread_t *newthread,
                                                          const pthread_attr_t *attr,
                                                          void *(*start_routine)(void *), void *arg)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    (void)pthread_once(&once, libc_find);

    struct thread *thread = mmap(NULL, sizeof *thread, PROT_READ | PROT_WRITE,
                                 MAP_PRIVATE | MAP_ANONYMOUS | MAP_STACK, -1, 0);
    if (thread == MAP_FAILED) {
        return EAGAIN;
    }

    thread->run = start_routine;
    thread->arg = arg;
    int rc = libc_pthread_create(newthread, attr, thread_main, thread);
    if (rc != 0) {
        (void)munmap(thread, sizeof *thread);
    }
    return rc;
}

#endif
