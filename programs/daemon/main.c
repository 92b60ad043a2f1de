/* main.c -- streamitd: connects the kernel and the broker, and runs the process.
 *
 * The daemon reads the command line, blocks signals before any thread exists, tunes the allocator,
 * and starts the node. The main thread then waits for signals. SIGHUP reloads the configuration.
 * The process sends itself SIGUSR1 when a client has asked for a reload.
 * Between signals, the main thread returns free memory to the system.
 *
 * SIGTERM and SIGINT drain and stop the node; a second one ends the process at once. Another thread
 * waits for these, because a plugin can block the main thread at any time.
 *
 * Exit status: 0 normal shutdown; 2 configuration or plugin refused; 1 any other error.
 */
#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>
#include <unistd.h>

#include "broker/broker_plugin.h"
#include "crash.h"
#include "heap.h"
#include "http_services.h"
#include "kafka_variables.h"
#include "kernel/node.h"
#include "kernel/plugin/calls.h"
#include "lib/base/arguments.h"
#include "lib/base/cgroup.h"
#include "lib/base/cores.h"
#include "lib/base/long_options.h"
#include "lib/base/secret.h"
#include "lib/base/stdfds.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "notify.h"
#include "precheck.h"

enum { EXIT_STOPPED = 0, EXIT_OTHER = 1, EXIT_REFUSED = 2 };

struct args {
    const char *program; /* argv[0] */
    const char *config_path;
    const char **sets; /* argc entries at most */
    size_t set_count;
    bool check, list, json, help, version, first_steps, localhost, http_services;
    int log_format; /* -1: text on a terminal, else JSON */
};

static void print_help(FILE *out)
{
    fputs("usage: streamitd --config FILE [--set PATH=VALUE]... [MODE] [OPTIONS]\n"
          "\n"
          "Runs a StreamIt node.\n"
          "\n"
          "  --config FILE          configuration file (see docs/reference/CONFIGURATION.md)\n"
          "  --set PATH=VALUE       override one option; repeatable, the last one wins\n"
          "  --log-format json|text log format (default: text on a terminal, else json)\n"
          "  --localhost            a listener without a host uses localhost, not 0.0.0.0\n"
          "  --http-services        add http_records (port 8082) and schema_registry (8081) on\n"
          "                         localhost, unless the file has them; a port that is in\n"
          "                         use is replaced by a free one\n"
          "  --first-steps          when the node is ready, print commands to try on stdout\n"
          "\n"
          "modes:\n"
          "  --check                exit with the error that a start would have, if any\n"
          "  --list-plugins         list file, version, ABI and interfaces of plugins\n"
          "    --json               print the list as a JSON array\n"
          "  --version, --help\n"
          "\n"
          "signals: TERM and INT shut down gracefully (a second one stops at once);\n"
          "         HUP reloads the configuration.\n"
          "exit status: 0 normal, 2 invalid configuration or plugin, 1 other errors.\n"
          "\n"
          "example: streamitd --config etc/standalone.cfg --set node.data_dir=/tmp/streamit \\\n"
          "                   --set plugins.transport_grpc.port=18080\n",
          out);
}

static int usage(const char *problem)
{
    fprintf(stderr, "streamitd: %s\ntry: streamitd --help\n", problem);
    return EXIT_OTHER;
}

/* Parse the command line. @return -1 to continue, or an exit status */
static int parse_args(int argc, char **argv, struct args *args)
{
    enum { CONFIG = 1, SET, CHECK, LIST, JSON, VERSION, LOG_FORMAT, FIRST_STEPS, LOCALHOST, HTTP };
    static const struct option options[] = {{"config", required_argument, NULL, CONFIG},
                                            {"set", required_argument, NULL, SET},
                                            {"check", no_argument, NULL, CHECK},
                                            {"list-plugins", no_argument, NULL, LIST},
                                            {"json", no_argument, NULL, JSON},
                                            {"version", no_argument, NULL, VERSION},
                                            {"log-format", required_argument, NULL, LOG_FORMAT},
                                            {"first-steps", no_argument, NULL, FIRST_STEPS},
                                            {"localhost", no_argument, NULL, LOCALHOST},
                                            {"http-services", no_argument, NULL, HTTP},
                                            {"help", no_argument, NULL, 'h'},
                                            {NULL, 0, NULL, 0}};
    struct long_options_error error;
    int opt;

    while ((opt = long_options_next(argc, argv, ":h", options, &error)) != -1) {
        switch (opt) {
        case CONFIG:
            args->config_path = optarg;
            break;
        case SET:
            args->sets[args->set_count++] = optarg;
            break;
        case CHECK:
            args->check = true;
            break;
        case LIST:
            args->list = true;
            break;
        case JSON:
            args->json = true;
            break;
        case VERSION:
            args->version = true;
            break;
        case 'h':
            args->help = true;
            break;
        case FIRST_STEPS:
            args->first_steps = true;
            break;
        case LOCALHOST:
            args->localhost = true;
            break;
        case HTTP:
            args->http_services = true;
            break;
        case LOG_FORMAT:
            if (strcmp(optarg, "json") != 0 && strcmp(optarg, "text") != 0) {
                return usage("--log-format: expected json or text");
            }
            args->log_format = optarg[0] == 'j' ? KERNEL_LOG_JSON : KERNEL_LOG_TEXT;
            break;
        default:
            return usage(error.message);
        }
    }

    if (args->help || args->version) {
        return -1;
    }
    if (optind < argc) {
        return usage("unexpected argument; a configuration file needs --config FILE");
    }

    if (args->config_path == NULL) {
        return usage("--config FILE is missing; `streamit dev` runs a node without one");
    }
    return -1;
}

/* ---- the process --------------------------------------------------------------------------- */

static atomic_bool must_stop; /* SIGTERM or SIGINT has arrived */

static sigset_t stop_signals(void)
{
    sigset_t set;
    sigemptyset(&set);
    sigaddset(&set, SIGTERM);
    sigaddset(&set, SIGINT);
    return set;
}

/* @param waited  the signals for the main thread */
static void block_signals(sigset_t *waited)
{
    const sigset_t stops = stop_signals();

    sigemptyset(waited);
    sigaddset(waited, SIGHUP);
    sigaddset(waited, SIGUSR1);
    (void)pthread_sigmask(SIG_BLOCK, waited, NULL);
    (void)pthread_sigmask(SIG_BLOCK, &stops, NULL);
    (void)signal(SIGPIPE, SIG_IGN);
    (void)signal(SIGXFSZ, SIG_IGN); /* exceeding the file size limit then fails the write */
    (void)signal(SIGCHLD, SIG_DFL); /* if it stays ignored, the status of a check is lost */
}

/* A check or a list waits for no signal, and may hang on a disk. SIGHUP stays blocked, because one
 * that is sent to all processes of a node also reaches its check. */
static void allow_termination(void)
{
    const sigset_t stops = stop_signals();
    (void)pthread_sigmask(SIG_UNBLOCK, &stops, NULL);
}

static void tune_process(void)
{
    struct rlimit files;

    heap_limit_arenas(cores_available(), cgroup_memory_limit());
    if (getrlimit(RLIMIT_NOFILE, &files) == 0 && files.rlim_cur < files.rlim_max) {
        files.rlim_cur = files.rlim_max;
        (void)setrlimit(RLIMIT_NOFILE, &files);
    }
}

static void wake_main_thread(void)
{
    (void)kill(getpid(), SIGUSR1);
}

/* The thread for SIGTERM and SIGINT. It takes no lock and logs nothing, so nothing can block it. */
static void *stop_signals_main(void *arg)
{
    const sigset_t stops = stop_signals();
    int sig;
    (void)arg;

    (void)sigwait(&stops, &sig);
    atomic_store(&must_stop, true);
    wake_main_thread();

    (void)sigwait(&stops, &sig);
    precheck_kill();
    _exit(EXIT_OTHER);
}

static int stop_signals_start(struct sti_err *err)
{
    pthread_t thread;

    int cause = pthread_create(&thread, NULL, stop_signals_main, NULL);
    if (cause != 0) {
        return sti_err_set(err, STI_E_INTERNAL, "cannot start a thread: %s", strerror(cause));
    }

    (void)pthread_detach(thread);
    return STI_OK;
}

static void deadline_missed(void *arg, const char *instance, const char *phase)
{
    struct kernel_log *log = arg;
    kernel_calls_log(log);
    kernel_log_event(log, STI_LOG_ERROR, "drain_deadline_missed",
                     "the stop made no progress for node.drain_timeout_ms: ending the process",
                     STI_F_STR("instance", instance), STI_F_STR("phase", phase));
    _exit(EXIT_OTHER);
}

static int exit_status(int status)
{
    switch (status) {
    case STI_OK:
        return EXIT_STOPPED;
    case STI_E_CONFIG:
    case STI_E_PLUGIN_REFUSED:
    case STI_E_ABI_MISMATCH:
        return EXIT_REFUSED;
    default:
        return EXIT_OTHER;
    }
}

/* Handle signals until the node must stop. The systemd watchdog is fed only while urgent tasks run,
 * because without them the node cannot respond to the controller either. */
static void serve(struct kernel_node *node, const sigset_t *waited)
{
    enum { WATCHDOG_MS = 2000 };
    struct heap heap = {.memory_bytes = kernel_node_memory_bytes(node)};
    long wait_ms = heap_trim(&heap, kernel_node_activity(node)), unfed_ms = 0;

    for (;;) {
        const struct timespec wait = {wait_ms / 1000, wait_ms % 1000 * 1000000};
        int sig = sigtimedwait(waited, NULL, &wait);
        if (atomic_load(&must_stop)) {
            return;
        }

        if (sig == SIGHUP) {
            struct sti_err err = {0};
            (void)kernel_node_reload(node, &err);
        } else if (sig == SIGUSR1) {
            kernel_node_serve_call(node);
        } else if (sig < 0 && errno == EAGAIN) {
            unfed_ms += wait_ms;
            wait_ms = heap_trim(&heap, kernel_node_activity(node));
        }

        if (sig > 0 || unfed_ms >= WATCHDOG_MS) { /* a signal restarts the wait */
            unfed_ms = 0;
            if (notify_wanted() && kernel_node_responds(node)) {
                notify_healthy("WATCHDOG=1");
            }
        }
    }
}

/* Print example commands for a new user. The CLI is in the same folder as this program. */
static void print_first_steps(struct kernel_node *node, const char *program)
{
    const char *port = strrchr(kernel_node_address(node, "transport_grpc"), ':');
    int len = (int)strlen(program) - 1; /* without the "d" of streamitd */

    printf("\nThe node is ready. Try it from another terminal, in the same folder:\n\n");
    if (port != NULL && strcmp(port, ":8080") != 0) {
        printf("  export STREAMIT_SERVER=localhost%s\n", port);
    }

    printf("  %.*s topic create greetings\n"
           "  echo hello | %.*s produce greetings\n"
           "  %.*s consume greetings --from beginning --until-end\n\n"
           "README.md has more. Ctrl-C stops the node.\n",
           len, program, len, program, len, program);

    port = strrchr(kernel_node_address(node, "transport_kafka"), ':');
    if (port != NULL) {
        printf("Kafka clients: bootstrap.servers=localhost%s\n", port);
    }

    port = strrchr(kernel_node_address(node, "metrics_prom"), ':');
    if (port != NULL) {
        printf("Web console: http://localhost%s/\n", port);
    }

    http_services_print(node);
    (void)putchar('\n');
    (void)fflush(stdout);
}

static int run(struct kernel_node *node, const struct args *args, struct kernel_log *log,
               const sigset_t *waited, struct sti_err *err)
{
    int status = kernel_node_start(node, err);
    if (status != STI_OK) {
        return status;
    }

    heap_keep_free_memory();
    notify_healthy("READY=1");

    if (args->first_steps) {
        print_first_steps(node, args->program);
    }

    serve(node, waited);
    notify("STOPPING=1");

    status = kernel_node_stop(node, err);
    if (status != STI_OK) {
        kernel_calls_log(log);
        kernel_log_event(log, STI_LOG_ERROR, "stop_incomplete", err->msg);
        _exit(EXIT_OTHER); /* a plugin may still be running, so free nothing */
    }

    return STI_OK;
}

static int run_mode(const struct args *args, struct kernel_log *log, const sigset_t *waited)
{
    static const struct sti_plugin *const builtins[] = {&sti_broker_plugin, NULL};
    void (*add_instances)(struct kernel_config *, const char *) =
        args->http_services ? http_services_add : serde_add;
    const struct kernel_node_args node_args = {.config_path = args->config_path,
                                               .sets = args->sets,
                                               .set_count = args->set_count,
                                               .localhost = args->localhost,
                                               .builtins = builtins,
                                               .log = log,
                                               .missed = deadline_missed,
                                               .missed_arg = log,
                                               .precheck = precheck,
                                               .kafka_variables = kafka_variables,
                                               .add_instances = add_instances,
                                               .wake = wake_main_thread};
    struct kernel_node *node = NULL;
    struct sti_err err = {0};
    bool serves = !args->check && !args->list;

    int status = serves ? stop_signals_start(&err) : STI_OK;
    if (status == STI_OK) {
        status = kernel_node_open(&node_args, &node, &err);
    }

    if (status == STI_OK && args->check) {
        status = kernel_node_check(node, &err);
        if (status == STI_OK) {
            printf("%s is valid: %zu plugins\n", args->config_path,
                   kernel_node_instance_count(node));
        }
    } else if (status == STI_OK && args->list) {
        status = kernel_node_list(node, stdout, args->json, &err);
    } else if (status == STI_OK) {
        status = run(node, args, log, waited, &err);
    }

    kernel_node_free(node);
    if (status != STI_OK && serves) {
        kernel_log_event(log, STI_LOG_ERROR,
                         exit_status(status) == EXIT_REFUSED ? "refused" : "start_failed", err.msg,
                         STI_F_STR("code", sti_status_name(status)));
    } else if (status != STI_OK) {
        /* The message may quote a secret from the configuration. */
        char masked[2 * sizeof err.msg];
        secret_mask(err.msg, masked, sizeof masked);
        fprintf(stderr, "streamitd: %s\n", masked);
    }

    return exit_status(status);
}

struct call_watch {
    struct kernel_log *log;
    sem_t ended;
};

/* This needs a thread of its own, because a plugin can block any other one. */
static void *call_watch_main(void *arg)
{
    struct call_watch *watch = arg;
    for (;;) {
        const struct timespec due = timespec_in_ms(CLOCK_MONOTONIC, 1000);
        if (sem_clockwait(&watch->ended, CLOCK_MONOTONIC, &due) == 0) {
            return NULL;
        }
        kernel_calls_tick(watch->log);
    }
}

/* Call run_mode, and log the plugins that crash or hang meanwhile. */
static int run_watched(const struct args *args, struct kernel_log *log, const sigset_t *waited)
{
    struct call_watch watch = {.log = log};
    pthread_t thread;

    crash_reports_start(log);
    (void)sem_init(&watch.ended, 0, 0);
    bool started = pthread_create(&thread, NULL, call_watch_main, &watch) == 0;

    int status = run_mode(args, log, waited);

    if (started) {
        (void)sem_post(&watch.ended);
        pthread_join(thread, NULL);
    }
    (void)sem_destroy(&watch.ended);
    crash_reports_stop();
    return status;
}

int main(int argc, char **argv)
{
    struct args args = {.program = argv[0], .log_format = -1};
    sigset_t waited;

    argv = arguments_take(argc, argv);
    stdfds_init();
    args.sets = xcalloc((size_t)argc, sizeof *args.sets);

    int status = parse_args(argc, argv, &args);
    if (status < 0 && args.help) {
        print_help(stdout);
        status = EXIT_STOPPED;
    } else if (status < 0 && args.version) {
        printf("streamitd %s (plugin ABI %d.%d%s%s)\n", kernel_version(), STI_ABI_MAJOR,
               STI_ABI_MINOR, kernel_commit()[0] == '\0' ? "" : ", commit ", kernel_commit());
        status = EXIT_STOPPED;
    } else if (status < 0) {
        int format = args.log_format;
        if (format < 0) {
            format = isatty(STDERR_FILENO) != 0 ? KERNEL_LOG_TEXT : KERNEL_LOG_JSON;
        }

        /* Threads inherit the signal mask, so it is set before the first one starts. */
        block_signals(&waited);
        if (args.check || args.list) {
            allow_termination();
        }

        tune_process();
        struct kernel_log *log = kernel_log_new(STDERR_FILENO, format, STI_LOG_INFO);
        status = run_watched(&args, log, &waited);
        kernel_log_free(log);
    }

    free(args.sets);
    return status;
}
