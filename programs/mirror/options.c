/* options.c -- the command line. The options for TLS and login are those of `streamit`. */
#include "lib/base/long_options.h"
#include "lib/base/secret.h"
#include "lib/base/units.h"
#include "mirror.h"

static const char help[] =
    "Usage: streamit-mirror --from HOST:PORT --server HOST:PORT --topics REGEX [OPTIONS]\n"
    "\n"
    "Copies topics, their settings and the offsets of groups from Kafka or StreamIt into\n"
    "StreamIt. Every record keeps its offset. The program only reads the source, and keeps\n"
    "no state: stop it at any time, and start it again. Until --finish, the copies refuse\n"
    "the records of other producers.\n"
    "\n"
    "Options:\n"
    "  --from LIST         Kafka addresses of the source\n"
    "  --from-config F     librdkafka's properties for the source, as lines KEY=VALUE\n"
    "  --server LIST       gRPC addresses of the target ($STREAMIT_SERVER, localhost:8080)\n"
    "  --topics REGEX      copy the topics whose whole name matches (POSIX extended)\n"
    "  --exclude-topics REGEX\n"
    "                      leave these topics out\n"
    "  --groups REGEX      copy the offsets of these groups (default: none); with this option,\n"
    "                      those of forwarders are copied too\n"
    "  --exclude-groups REGEX\n"
    "                      leave these groups out; --finish fails if another is not copied\n"
    "  --until-end         stop at what was the end when the program started\n"
    "  --finish            copy until the source is idle, then open the topics for producers\n"
    "  --idle-ms N         how long the source must have had no write (default: 10s)\n"
    "  --allow-gaps        continue if the source has deleted records that were not copied,\n"
    "                      including tombstones\n"
    "  --ignore-schema-ids copy records whose schema IDs may mean other schemas in the target\n"
    "  --replication N     replicas of new topics (default: as in the source)\n"
    "  --compression C     none, gzip, snappy, lz4 or zstd (default: lz4)\n"
    "  --timeout-ms N      of a request, and of the first contact (default: 30s)\n"
    "  --json              print the progress as JSON lines on standard output\n"
    "  --metrics HOST:PORT serve /metrics for Prometheus at this address (default: none)\n"
    "  --help, --version\n"
    "\n"
    "For the target, these options and their variables work as in streamit(1):\n"
    "  --tls, --tls-ca F, --tls-certificate F, --tls-key F, --user NAME, --password-file F,\n"
    "  --token-file F, --allow-plaintext\n"
    "\n"
    "Exit status: 0 done, 1 failed, 2 wrong usage, 130 interrupted.\n"
    "\n"
    "Example:\n"
    "  streamit-mirror --from old:9092 --server new:8080 --topics 'orders.*' --groups shop\n";

static const struct option known[] = {
    {"from", required_argument, NULL, 'f'},
    {"from-config", required_argument, NULL, 'F'},
    {"server", required_argument, NULL, 's'},
    {"topics", required_argument, NULL, 't'},
    {"exclude-topics", required_argument, NULL, 'x'},
    {"metrics", required_argument, NULL, 'm'},
    {"groups", required_argument, NULL, 'g'},
    {"exclude-groups", required_argument, NULL, 'G'},
    {"until-end", no_argument, NULL, 'e'},
    {"finish", no_argument, NULL, 'E'},
    {"idle-ms", required_argument, NULL, 'i'},
    {"allow-gaps", no_argument, NULL, 'a'},
    {"ignore-schema-ids", no_argument, NULL, 'I'},
    {"replication", required_argument, NULL, 'r'},
    {"compression", required_argument, NULL, 'c'},
    {"timeout-ms", required_argument, NULL, 'T'},
    {"json", no_argument, NULL, 'j'},
    {"help", no_argument, NULL, 'h'},
    {"version", no_argument, NULL, 'v'},
    {"tls", no_argument, NULL, CLI_OPT_TLS},
    {"tls-ca", required_argument, NULL, CLI_OPT_TLS_CA},
    {"tls-certificate", required_argument, NULL, CLI_OPT_TLS_CERTIFICATE},
    {"tls-key", required_argument, NULL, CLI_OPT_TLS_KEY},
    {"user", required_argument, NULL, CLI_OPT_USER},
    {"password", required_argument, NULL, CLI_OPT_PASSWORD},
    {"password-file", required_argument, NULL, CLI_OPT_PASSWORD_FILE},
    {"token", required_argument, NULL, CLI_OPT_TOKEN},
    {"token-file", required_argument, NULL, CLI_OPT_TOKEN_FILE},
    {"allow-plaintext", no_argument, NULL, CLI_OPT_ALLOW_PLAINTEXT},
    {NULL, 0, NULL, 0},
};

/* programs/cli/credentials.c calls this too. Here it does not return. */
int cli_usage(const struct cli *cli, const char *fmt, ...)
{
    char text[256];
    va_list args;
    (void)cli;

    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);
    fprintf(stderr, "streamit-mirror: %s\ntry: streamit-mirror --help\n", text);
    exit(CLI_USAGE);
}

static int64_t number_of(const char *option, const char *unit, const char *text)
{
    int64_t value;

    if (!units_parse(unit, text, &value) || value < 1 || value > INT32_MAX) {
        char expected[UNITS_EXPECTED_MAX];
        units_expected(unit, 1, INT32_MAX, expected);
        (void)cli_usage(NULL, "%s: expected %s", option, expected);
    }
    return value;
}

static void regex_compile(const char *option, const char *pattern, regex_t *out)
{
    int rc = pattern == NULL ? 0 : regcomp(out, pattern, REG_EXTENDED);
    if (rc != 0) {
        char reason[100];
        (void)regerror(rc, out, reason, sizeof reason);
        (void)cli_usage(NULL, "%s: invalid regular expression: %s", option, reason);
    }
}

static void metrics_address_set(struct options *options, const char *address)
{
    const char *colon = strrchr(address, ':');
    size_t len = colon == NULL ? 0 : (size_t)(colon - address);
    int64_t port = 0;
    bool is_valid =
        len > 0 && len < sizeof options->metrics_host && units_parse(NULL, colon + 1, &port);
    if (!is_valid || port < 1 || port > UINT16_MAX) {
        (void)cli_usage(NULL, "--metrics: expected HOST:PORT, such as 0.0.0.0:9091");
        return;
    }

    if (address[0] == '[' && address[len - 1] == ']') {
        address++;
        len -= 2;
    }
    memcpy(options->metrics_host, address, len);
    options->metrics_host[len] = '\0';
    options->metrics_port = (uint16_t)port;
}

/* @return false if the option is unknown */
static bool option_set(struct options *options, int option, const char *value)
{
    int status = CLI_OK;
    switch (option) {
    case 'f':
        options->from = value;
        break;
    case 'F':
        options->from_config = value;
        break;
    case 's':
        options->server = value;
        break;
    case 't':
        options->topics = value;
        break;
    case 'x':
        options->exclude_topics = value;
        break;
    case 'm':
        metrics_address_set(options, value);
        break;
    case 'g':
        options->groups = value;
        break;
    case 'G':
        options->exclude_groups = value;
        break;
    case 'e':
        options->until_end = true;
        break;
    case 'E':
        options->finish = true;
        break;
    case 'a':
        options->allow_gaps = true;
        break;
    case 'I':
        options->ignore_schema_ids = true;
        break;
    case 'j':
        options->json = true;
        break;
    case 'i':
        options->idle_ms = number_of("--idle-ms", "ms", value);
        break;
    case 'T':
        options->timeout_ms = number_of("--timeout-ms", "ms", value);
        break;
    case 'r':
        options->replication = number_of("--replication", NULL, value);
        break;
    case 'c':
        options->codec = sti_codec_from_name(value);
        break;
    case 'h':
    case 'v':
        fputs(option == 'h' ? help : "streamit-mirror " STREAMIT_VERSION "\n", stdout);
        exit(CLI_OK);
    default:
        return cli_credentials_option(&(struct cli){.credentials = &options->credentials}, option,
                                      value, &status);
    }

    return true;
}

void options_parse(struct options *options, int argc, char **argv)
{
    *options = (struct options){.timeout_ms = 30000, .idle_ms = 10000, .codec = STI_CODEC_LZ4};

    struct long_options_error error;
    for (int option; (option = long_options_next(argc, argv, ":h", known, &error)) != -1;) {
        if (!option_set(options, option, optarg)) {
            (void)cli_usage(NULL, "%s", error.message);
        }
    }

    if (optind < argc) {
        (void)cli_usage(NULL, "unexpected argument \"%s\"", argv[optind]);
    } else if (options->from == NULL || options->topics == NULL) {
        (void)cli_usage(NULL, "--from and --topics are required");
    } else if (options->codec < 0) {
        (void)cli_usage(NULL, "--compression: expected none, gzip, snappy, lz4 or zstd");
    }

    options->server = cli_or_env(options->server, "STREAMIT_SERVER");
    regex_compile("--topics", options->topics, &options->topics_regex);
    regex_compile("--exclude-topics", options->exclude_topics, &options->exclude_topics_regex);
    regex_compile("--groups", options->groups, &options->groups_regex);
    regex_compile("--exclude-groups", options->exclude_groups, &options->exclude_groups_regex);
}

void options_fini(struct options *options)
{
    regfree(&options->topics_regex);
    if (options->exclude_topics != NULL) {
        regfree(&options->exclude_topics_regex);
    }
    if (options->groups != NULL) {
        regfree(&options->groups_regex);
    }
    if (options->exclude_groups != NULL) {
        regfree(&options->exclude_groups_regex);
    }
    secret_free(options->credentials.secret);
}

bool options_match(const regex_t *regex, const char *name)
{
    regmatch_t match;
    return regexec(regex, name, 1, &match, 0) == 0 && match.rm_so == 0 && name[match.rm_eo] == '\0';
}
