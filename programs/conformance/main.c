/* main.c -- streamit-conform, which tests whether a plugin follows the rules of its interface.
 *
 * The exit status is 0 if every case passed or was skipped, 1 if a case failed, 2 for a usage error
 * or a plugin that the kernel refuses, and 130 after an interrupt.
 */
#include <errno.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/random.h>

#include "lib/base/arguments.h"
#include "lib/base/long_options.h"
#include "lib/base/xalloc.h"
#include "runner.h"

enum { EXIT_USAGE = 2 };

const struct conform_suite *const conform_suites[] = {
    &conform_storage_suite,    &conform_metrics_suite,
    &conform_peer_suite,       &conform_metadata_suite,
    &conform_assignment_suite, &conform_auth_suite,
    &conform_objects_suite,    &conform_replication_suite,
    &conform_protocol_suite,   &conform_http_suite,
    &conform_transport_suite,  &conform_validator_suite,
    &conform_identity_suite,   NULL};

static void print_help(void)
{
    fputs(
        "usage: streamit-conform FILE.so [OPTIONS]\n"
        "\n"
        "Tests whether a plugin follows the rules of its interface. Each case runs in its own "
        "process and\n"
        "folder, with the plugin host of streamitd. Cases that need a capability which the plugin "
        "does not\n"
        "have are skipped. If a case fails, its folder and log are kept, and the path is printed.\n"
        "\n"
        "  --set KEY=VALUE   set an option of the plugin; repeatable. The value {dir} stands for\n"
        "                    an empty folder of the case\n"
        "  --outage KEY=VALUE\n"
        "                    an option with which an object store cannot be reached; repeatable\n"
        "  --request FILE    for a protocol or transport: the bytes with which a new client\n"
        "                    produces a record. For an HTTP handler: lines of\n"
        "                    METHOD PATH [CONTENT-TYPE BODY]\n"
        "  --login USER:PASSWORD\n"
        "                    for an identity provider: a valid login, or :TOKEN\n"
        "  --validator-config TEXT\n"
        "                    for a validator: the topic setting validator.config (default: empty)\n"
        "  --with FILE.so    load another plugin that this one needs; repeatable. The instances "
        "are\n"
        "                    with1, with2 and so on: --set with1.KEY=VALUE sets an option\n"
        "  --seed N          seed of the random runs (default: random; it is printed)\n"
        "  --repeat N        run N times, each time with the next seed, until a case fails\n"
        "                    (default: 1)\n"
        "  --suite NAME      run only this suite (default: all suites whose interface the plugin\n"
        "                    provides)\n"
        "  --case NAME       run only this case; repeatable\n"
        "  --full            long runs, about twenty times as long\n"
        "  --fail-fast       stop at the first case that fails\n"
        "  --json            print one JSON document per run instead of a line per case\n"
        "  --log             print the log of the node and the plugin on stderr\n"
        "  --dir FOLDER      create the folders of the cases here (default: $TMPDIR, or /tmp)\n"
        "  --list            list the cases and what each one tests\n"
        "  --help\n"
        "\n"
        "exit status: 0 all passed, 1 a case failed, 2 wrong usage, or the plugin was refused.\n"
        "\n"
        "example: streamit-conform ./storage_s3.so --set endpoint=http://localhost:9000 --seed 7\n"
        "         streamit-conform ./protocol_mqtt.so --request publish.bin\n"
        "         streamit-conform ./replication_chain.so --with ./peer_sim.so\n",
        stdout);
}

static int usage(const char *problem, const char *what)
{
    fprintf(stderr, "streamit-conform: %s%s\ntry: streamit-conform --help\n", problem, what);
    return EXIT_USAGE;
}

static bool parse_number(const char *text, uint64_t *out)
{
    char *end;
    errno = 0;
    *out = strtoull(text, &end, 10);

    /* strtoull also accepts leading blanks and a sign. */
    bool starts_with_digit = text[0] >= '0' && text[0] <= '9';
    return starts_with_digit && *end == '\0' && errno == 0;
}

static bool is_suite(const char *name)
{
    for (size_t i = 0; conform_suites[i] != NULL; i++) {
        if (strcmp(conform_suites[i]->name, name) == 0) {
            return true;
        }
    }
    return false;
}

static bool is_case(const char *name)
{
    for (size_t i = 0; conform_suites[i] != NULL; i++) {
        const struct conform_suite *suite = conform_suites[i];
        size_t len = strlen(suite->name);
        bool prefixed = strncmp(name, suite->name, len) == 0 && name[len] == '.';

        for (size_t j = 0; j < suite->case_count; j++) {
            if (strcmp(suite->cases[j].name, prefixed ? name + len + 1 : name) == 0) {
                return true;
            }
        }
    }
    return false;
}

enum { WITHS_MAX = 8, OUTAGES_MAX = 8, REQUEST_MAX = 16384 };
enum {
    SET = 1,
    SEED,
    SUITE,
    CASE,
    FULL,
    FAIL_FAST,
    JSON,
    LOG,
    REPEAT,
    DIR_,
    LIST,
    TIMEOUT,
    WITH,
    OUTAGE,
    LOGIN,
    VALIDATOR_CONFIG,
    REQUEST
};
static const struct option options[] = {
    {"set", required_argument, NULL, SET},
    {"with", required_argument, NULL, WITH},
    {"outage", required_argument, NULL, OUTAGE},
    {"request", required_argument, NULL, REQUEST},
    {"login", required_argument, NULL, LOGIN},
    {"validator-config", required_argument, NULL, VALIDATOR_CONFIG},
    {"seed", required_argument, NULL, SEED},
    {"suite", required_argument, NULL, SUITE},
    {"case", required_argument, NULL, CASE},
    {"full", no_argument, NULL, FULL},
    {"fail-fast", no_argument, NULL, FAIL_FAST},
    {"json", no_argument, NULL, JSON},
    {"log", no_argument, NULL, LOG},
    {"repeat", required_argument, NULL, REPEAT},
    {"dir", required_argument, NULL, DIR_},
    {"timeout-s", required_argument, NULL, TIMEOUT},
    {"list", no_argument, NULL, LIST},
    {"help", no_argument, NULL, 'h'},
    {NULL, 0, NULL, 0}};

/* @return -1 to continue, or an exit status */
static int take_outage(struct conform_args *args)
{
    static const char *outages[OUTAGES_MAX + 1];
    static size_t count;

    if (strchr(optarg, '=') == NULL || optarg[0] == '=' || count == OUTAGES_MAX) {
        return usage("--outage: expected KEY=VALUE, at most 8 times, found ", optarg);
    }

    outages[count++] = optarg;
    args->outages = outages;
    return -1;
}

/* @return -1 to continue, or an exit status */
static int take_request(struct conform_args *args)
{
    static uint8_t bytes[REQUEST_MAX + 1];
    FILE *file = fopen(optarg, "re");

    args->request = bytes;
    args->request_len = file == NULL ? 0 : fread(bytes, 1, sizeof bytes, file);

    if (file != NULL) {
        (void)fclose(file);
    }

    return args->request_len > 0 && args->request_len <= REQUEST_MAX
               ? -1
               : usage("--request: expected a readable file of 1 to 16384 bytes, found ", optarg);
}

/* Parse an option that has a value. @return -1 to continue, or an exit status */
static int take_value(struct conform_args *args, int opt, const char **sets, const char **cases)
{
    static const char *extras[WITHS_MAX + 1];

    switch (opt) {
    case SET:
        if (strchr(optarg, '=') == NULL || optarg[0] == '=') {
            return usage("--set: expected KEY=VALUE, found ", optarg);
        }
        sets[args->set_count++] = optarg;
        return -1;

    case WITH: {
        size_t count = 0;
        while (extras[count] != NULL) {
            count++;
        }
        extras[count] = count < WITHS_MAX ? realpath(optarg, NULL) : NULL;
        args->extras = extras;
        return extras[count] != NULL ? -1 : usage("--with: cannot be loaded: ", optarg);
    }

    case LOGIN:
        args->login = optarg;
        return -1;

    case VALIDATOR_CONFIG:
        args->validator_config = optarg;
        return -1;

    case OUTAGE:
        return take_outage(args);

    case REQUEST:
        return take_request(args);

    case SEED:
        return parse_number(optarg, &args->seed)
                   ? -1
                   : usage("--seed: expected a number, found ", optarg);

    case REPEAT:
        return parse_number(optarg, &args->repeat) && args->repeat > 0
                   ? -1
                   : usage("--repeat: expected a number above 0, found ", optarg);

    case SUITE:
        args->suite = optarg;
        return is_suite(optarg) ? -1 : usage("--suite: there is no suite ", optarg);

    case CASE:
        cases[args->case_count++] = optarg;
        return is_case(optarg) ? -1 : usage("--case: there is no case ", optarg);

    case TIMEOUT: {
        uint64_t seconds;
        if (!parse_number(optarg, &seconds) || seconds == 0 || seconds > 3600) {
            return usage("--timeout-s: expected 1 to 3600, found ", optarg);
        }
        args->timeout_s = (uint32_t)seconds;
        return -1;
    }

    default: /* --dir */
        args->dir = optarg;
        return -1;
    }
}

/* Parse the command line, and set *file to the plugin. @return -1 to continue, or an exit status */
static int parse_args(int argc, char **argv, struct conform_args *args, const char **sets,
                      const char **cases, const char **file)
{
    int status = -1;
    while (status < 0) {
        struct long_options_error error;
        int opt = long_options_next(argc, argv, ":h", options, &error);
        if (opt == -1) {
            break;
        }

        switch (opt) {
        case '?':
            return usage(error.message, "");
        case 'h':
            print_help();
            return 0;
        case LIST:
            conform_list();
            return 0;
        case FULL:
            args->full = true;
            break;
        case FAIL_FAST:
            args->fail_fast = true;
            break;
        case JSON:
            args->json = true;
            break;
        case LOG:
            args->log = true;
            break;
        default:
            status = take_value(args, opt, sets, cases);
        }
    }

    if (status < 0 && optind != argc - 1) {
        return usage("expected one plugin file", "");
    }

    *file = status < 0 ? argv[optind] : NULL;
    return status;
}

static int run(int argc, char **argv, const char **sets, const char **cases)
{
    const char *tmp = getenv("TMPDIR"), *file;
    char path[PATH_MAX], dir[PATH_MAX];
    struct conform_args args = {.sets = sets,
                                .cases = cases,
                                .dir = tmp == NULL ? "/tmp" : tmp,
                                .repeat = 1,
                                .timeout_s = 30};

    if (getrandom(&args.seed, sizeof args.seed, 0) != (ssize_t)sizeof args.seed) {
        args.seed = 1;
    }

    args.seed %= 1000000000u; /* keep the seed short enough to type */
    int status = parse_args(argc, argv, &args, sets, cases, &file);
    if (status >= 0) {
        return status;
    }

    if (realpath(file, path) == NULL) {
        fprintf(stderr, "streamit-conform: %s: %s\n", file, strerror(errno));
        return EXIT_USAGE;
    }

    if (realpath(args.dir, dir) == NULL) {
        fprintf(stderr, "streamit-conform: %s: %s\n", args.dir, strerror(errno));
        return EXIT_USAGE;
    }

    args.file = path;
    args.dir = dir;
    return conform_run(&args);
}

int main(int argc, char **argv)
{
    const char **sets = xcalloc((size_t)argc + 1, sizeof *sets);
    const char **cases = xcalloc((size_t)argc + 1, sizeof *cases);
    int status = run(argc, arguments_take(argc, argv), sets, cases);

    free(sets);
    free(cases);
    return status;
}
