/* args.c -- parses options, and prints usage errors. */
#include <ctype.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "commands.h"
#include "lib/base/assert.h"
#include "lib/base/escape.h"
#include "lib/base/long_options.h"
#include "lib/base/units.h"

enum { TIMEOUT_MAX_MS = 24 * 86400000 };  /* whole days that fit into 31 bits */
enum { CLOCK_SKEW_MS = 5 * 60000 };       /* below the error of a wrong time zone */
#define SECONDS_MAX INT64_C(100000000000) /* as ms, March 1973; as seconds, the year 5138 */

int cli_usage(const struct cli *cli, const char *fmt, ...)
{
    va_list args;
    const char *name = cli->command == NULL ? NULL : cli->command->name;

    fprintf(stderr, "streamit%s%s: ", name == NULL ? "" : " ", name == NULL ? "" : name);

    char text[2048];
    va_start(args, fmt);
    (void)vsnprintf(text, sizeof text, fmt, args);
    va_end(args);

    /* The message may quote an argument, which a script has taken from a listing. */
    for (char *rest = text; rest != NULL;) {
        escape_print(stderr, strsep(&rest, "\n"));
        fputc('\n', stderr);
    }

    fprintf(stderr, "Try `streamit%s%s --help`.\n", name == NULL ? "" : " ",
            name == NULL ? "" : name);
    return CLI_USAGE;
}

/* Return the unit that the name of an option implies, or NULL. */
static const char *unit_of(const char *name)
{
    static const struct {
        const char *ending, *unit;
    } units[] = {{"-ms", "ms"}, {"-s", "s"}, {"-bytes", "bytes"}, {"size", "bytes"}};
    size_t len = strlen(name);

    for (size_t i = 0; i < countof(units); i++) {
        size_t ending = strlen(units[i].ending);
        if (len >= ending && strcmp(name + len - ending, units[i].ending) == 0) {
            return units[i].unit;
        }
    }
    return NULL;
}

bool cli_number(const struct cli *cli, const char *name, const char *text, int64_t min, int64_t max,
                int64_t *out)
{
    return cli_quantity(cli, name, unit_of(name), text, min, max, out);
}

bool cli_quantity(const struct cli *cli, const char *name, const char *unit, const char *text,
                  int64_t min, int64_t max, int64_t *out)
{
    char expected[UNITS_EXPECTED_MAX];
    int64_t value;

    if (units_parse(unit, text, &value) && value >= min && value <= max) {
        *out = value;
        return true;
    }

    units_expected(unit, min, max, expected);
    (void)cli_usage(cli, "%s%s: expected %s, found \"%s\"", name[0] >= 'a' ? "--" : "", name,
                    expected, text);
    return false;
}

bool cli_start(const struct cli *cli, const char *name, const char *text, struct sti_assigned *out)
{
    out->offset = 0;
    out->timestamp_ms = -1;

    if (strcmp(text, "beginning") == 0 || strcmp(text, "earliest") == 0) {
        out->offset = STI_START_BEGINNING;
        return true;
    }

    if (strcmp(text, "end") == 0 || strcmp(text, "latest") == 0) {
        out->offset = STI_START_END;
        return true;
    }

    if (text[0] != '-' && units_parse(NULL, text, &out->offset)) {
        return true;
    }

    int64_t now_ms = (int64_t)(cli_real_us() / 1000u);
    if (units_time_lacks_zone(text)) {
        (void)cli_usage(cli, "--%s: \"%s\" has no time zone: add one, such as Z, UTC or +01:00",
                        name, text);
        return false;
    }
    if (!units_time(text, now_ms, &out->timestamp_ms)) {
        (void)cli_usage(cli,
                        "--%s: expected beginning, end, an offset, or a time as " UNITS_TIME_FORMS
                        ", found \"%s\"",
                        name, text);
        return false;
    }

    /* A time after the last record means the end, so a mistyped year would delete or skip all. */
    bool changes = cli->command == &cli_delete_records || cli->command == &cli_reset_offsets;
    if (changes && out->timestamp_ms > now_ms + CLOCK_SKEW_MS) {
        (void)cli_usage(cli, "--%s: %s is in the future; if you mean the end, use --%s end", name,
                        text, name);
        return false;
    }

    if (text[0] == '@' && out->timestamp_ms > 0 && out->timestamp_ms < SECONDS_MAX) {
        fprintf(stderr,
                "warning: --%s: %s is a time before 1973: UNIX_MS counts milliseconds, not "
                "seconds\n",
                name, text);
    }

    return true;
}

int cli_word(const struct cli *cli, const char *name, const char *text, const char *const *words)
{
    char list[256] = "";
    for (int i = 0; words[i] != NULL; i++) {
        if (strcmp(words[i], text) == 0) {
            return i;
        }
        size_t len = strlen(list);
        snprintf(list + len, sizeof list - len, "%s%s", i == 0 ? "" : ", ", words[i]);
    }

    (void)cli_usage(cli, "--%s: expected one of %s, found \"%s\"", name, list, text);
    return -1;
}

int cli_acks(const struct cli *cli, const char *text)
{
    return cli_word(cli, "acks", strcmp(text, "all") == 0 ? "quorum" : text, cli_acks_words);
}

bool cli_unescape(const struct cli *cli, const char *name, char *text, size_t *len)
{
    static const char letters[] = "tnr0\\", bytes[] = "\t\n\r\0\\";
    char *out = text;
    for (const char *in = text; *in != '\0'; in++) {
        const char *letter = in[1] == '\0' ? NULL : strchr(letters, in[1]);
        if (*in != '\\') {
            *out++ = *in;
        } else if (letter != NULL) {
            *out++ = bytes[letter - letters];
            in++;
        } else if (in[1] == 'x' && isxdigit((unsigned char)in[2]) &&
                   isxdigit((unsigned char)in[3])) {
            const char digits[] = {in[2], in[3], '\0'};
            *out++ = (char)strtol(digits, NULL, 16);
            in += 3;
        } else {
            (void)cli_usage(cli, "--%s: expected \\t, \\n, \\r, \\0, \\xHH or \\\\, found \"%.2s\"",
                            name, in);
            return false;
        }
    }

    *out = '\0';
    *len = (size_t)(out - text);
    return true;
}

bool cli_csv_separator(const struct cli *cli, char *text, char *out)
{
    size_t len;
    if (!cli_unescape(cli, "csv-separator", text, &len)) {
        return false;
    }

    *out = text[0];
    if (len != 1 || !isascii(*out) || isalnum(*out) || strchr("\"\r\n", *out) != NULL) {
        (void)cli_usage(cli, "--csv-separator: expected one character, such as ';' or '\\t'");
        return false;
    }
    return true;
}

const char *const cli_acks_words[] = {"quorum", "leader", "none", NULL};
const char *const cli_codec_words[] = {"none", "gzip", "snappy", "lz4", "zstd", NULL};

/* Return true if the text is printable ASCII; gRPC refuses other header values. */
static bool printable(const char *text)
{
    for (; *text != '\0'; text++) {
        if (*text < ' ' || *text > '~') {
            return false;
        }
    }
    return true;
}

const struct cli_option cli_global_options[] = {
    {"server", "HOST:PORT", CLI_OPT_SERVER,
     "broker to connect to, or several with commas (default: $STREAMIT_SERVER, then "
     "the profile, then localhost:8080)"},
    {"profile", "NAME", CLI_OPT_PROFILE,
     "stored server, TLS options and user (default: $STREAMIT_PROFILE, then that of `streamit "
     "profile use`)"},
    {"json", NULL, CLI_OPT_JSON, "print results as JSON"},
    {"timeout-ms", "N", CLI_OPT_TIMEOUT, "how long to wait for the servers (default 30000)"},
    {"trace-id", "ID", CLI_OPT_TRACE, "trace ID to include in the server's logs"},
    {"client-id", "ID", CLI_OPT_CLIENT,
     "name of this client in logs and quotas (default streamit-cli)"},
    {"tls", NULL, CLI_OPT_TLS, "connect with TLS and trust the system's CAs ($STREAMIT_TLS=1)"},
    {"tls-ca", "F", CLI_OPT_TLS_CA, "connect with TLS and trust the CAs in F ($STREAMIT_TLS_CA)"},
    {"tls-certificate", "F", CLI_OPT_TLS_CERTIFICATE,
     "client certificate ($STREAMIT_TLS_CERTIFICATE)"},
    {"tls-key", "F", CLI_OPT_TLS_KEY, "its private key ($STREAMIT_TLS_KEY)"},
    {"user", "NAME", CLI_OPT_USER, "log in as this user ($STREAMIT_USER)"},
    {"password-file", "F", CLI_OPT_PASSWORD_FILE,
     "its password (default: $STREAMIT_PASSWORD_FILE or $STREAMIT_PASSWORD, then a prompt)"},
    {"token-file", "F", CLI_OPT_TOKEN_FILE,
     "a token from `streamit login`, instead of a user (default: $STREAMIT_TOKEN_FILE or "
     "$STREAMIT_TOKEN)"},
    {"allow-plaintext", NULL, CLI_OPT_ALLOW_PLAINTEXT,
     "send passwords and tokens also without TLS ($STREAMIT_ALLOW_PLAINTEXT=1)"},
    {"password", "", CLI_OPT_PASSWORD, NULL},
    {"token", "", CLI_OPT_TOKEN, NULL},
    {"help", NULL, CLI_OPT_HELP, NULL},
    {0},
};

bool cli_global_option(struct cli *cli, int option, const char *value, int *status)
{
    int64_t number;

    switch (option) {
    case CLI_OPT_SERVER:
        cli->server = value;
        return true;
    case CLI_OPT_PROFILE:
        cli->profile = value;
        return true;
    case CLI_OPT_JSON:
        cli->json = true;
        return true;
    case CLI_OPT_TRACE:
    case CLI_OPT_CLIENT:
        if (!printable(value)) {
            *status = cli_usage(cli, "--%s-id: expected printable ASCII characters",
                                option == CLI_OPT_TRACE ? "trace" : "client");
        }
        *(option == CLI_OPT_TRACE ? &cli->trace_id : &cli->client_id) = value;
        return true;
    case CLI_OPT_TIMEOUT:
        if (!cli_number(cli, "timeout-ms", value, 1, TIMEOUT_MAX_MS, &number)) {
            *status = CLI_USAGE;
        } else {
            cli->timeout_ms = (uint32_t)number;
            cli->timeout_given = true;
        }
        return true;
    default:
        return cli_credentials_option(cli, option, value, status);
    }
}

/* Return the equivalent of an option of Kafka's tools, or NULL. */
static const char *kafka_option(const char *name)
{
    static const char *const names[][2] = {{"--bootstrap-server", "--server HOST:PORT"},
                                           {"--broker-list", "--server HOST:PORT"},
                                           {"--from-beginning", "--from beginning"},
                                           {"--max-messages", "--count N"},
                                           {"--offset", "--from OFFSET"},
                                           {"--replication-factor", "--replication N"},
                                           {"--to-earliest", "--to beginning"},
                                           {"--to-latest", "--to end"},
                                           {"--to-datetime", "--to TIME"}};

    for (size_t i = 0; i < countof(names); i++) {
        if (strcmp(names[i][0], name) == 0) {
            return names[i][1];
        }
    }

    return NULL;
}

/* A letter stands for the same option in every command that has that option. */
char cli_short_option(const char *name)
{
    static const struct {
        char letter;
        const char *name;
    } letters[] = {{'c', "config"},     {'e', "until-end"}, {'f', "format"},
                   {'g', "group"},      {'h', "help"},      {'H', "header"},
                   {'j', "json"},       {'k', "key"},       {'K', "key-separator"},
                   {'n', "count"},      {'o', "from"},      {'p', "partition"},
                   {'p', "partitions"}, {'q', "quiet"},     {'r', "replication"},
                   {'s', "server"},     {'t', "topic"},     {'u', "user"},
                   {'V', "version"},    {'y', "yes"},       {'z', "compression"}};

    for (size_t i = 0; i < countof(letters); i++) {
        if (strcmp(letters[i].name, name) == 0) {
            return letters[i].letter;
        }
    }
    return '\0';
}

static const struct option *option_of_letter(const struct option *options, int letter)
{
    for (; letter != '\0' && options->name != NULL; options++) {
        if (cli_short_option(options->name) == letter) {
            return options;
        }
    }
    return NULL;
}

/* Check the value that getopt has found for a short option, in the argument `word`. */
static bool short_value_ok(const struct option *options, int letter, const char *word,
                           struct long_options_error *error)
{
    /* An empty variable in `-t $T -q` must not turn -q into the topic. */
    if (optarg == word) {
        if (strlen(word) == 2 && word[0] == '-' && option_of_letter(options, word[1]) != NULL) {
            snprintf(error->message, sizeof error->message,
                     "-%c needs a value, found the option %s", letter, word);
            return false;
        }
        return true;
    }

    /* getopt takes -topic for the topic "opic". */
    char with_dash[64];
    snprintf(with_dash, sizeof with_dash, "-%s", word);
    const struct option *meant = long_options_find(options, with_dash);
    if (meant != NULL) {
        snprintf(error->message, sizeof error->message, "unknown option -%s\nDid you mean --%s?",
                 meant->name, meant->name);
        return false;
    }

    /* -t=orders means "orders", as in kubectl and gh. In -K=, the sign is the value. */
    if (optarg[0] == '=' && optarg[1] != '\0') {
        optarg++;
    }
    return true;
}

/* Like long_options_next, but a short option returns the code of its long form. */
static int option_next(int argc, char **argv, const char *mode, const struct option *options,
                       struct long_options_error *error)
{
    char letters[2 * CLI_OPTIONS_MAX + 3] = "";
    size_t len = (size_t)snprintf(letters, sizeof letters, "%.2s", mode);

    for (const struct option *option = options; option->name != NULL; option++) {
        char letter = cli_short_option(option->name);
        if (letter == '\0') {
            continue;
        }

        letters[len++] = letter;
        if (option->has_arg == required_argument) {
            letters[len++] = ':';
        }
    }

    int code = long_options_next(argc, argv, letters, options, error);
    const struct option *option = option_of_letter(options, code);
    if (option == NULL) {
        return code;
    }

    if (option->has_arg == required_argument &&
        !short_value_ok(options, code, argv[optind - 1], error)) {
        return '?';
    }
    return option->val;
}

int cli_count_option(int argc, char **argv, const struct option *options, int code)
{
    struct long_options_error error;
    int option, count = 0;

    optind = 0;
    while ((option = option_next(argc, argv, "-:", options, &error)) != -1) {
        count += option == code;
    }
    return count;
}

int cli_getopt(const struct cli *cli, int argc, char **argv, const char *mode,
               const struct option *options)
{
    struct long_options_error error;
    int option = option_next(argc, argv, mode, options, &error);
    if (option != '?') {
        return option;
    }

    const char *equivalent = kafka_option(error.unknown);
    if (equivalent != NULL) {
        (void)cli_usage(cli, "unknown option %s\nDid you mean %s?", error.unknown, equivalent);
    } else {
        (void)cli_usage(cli, "%s", error.message);
    }
    return option;
}

bool cli_argument_is_topic(const struct cli *cli)
{
    bool other_noun = cli_verb_of(cli->command, "group") != NULL ||
                      cli_verb_of(cli->command, "transaction") != NULL;
    if (other_noun) {
        return false;
    }

    for (const struct cli_option *own = cli->command->options; own != NULL && own->name != NULL;
         own++) {
        if (own->code == CLI_OPT_TOPIC) {
            return true;
        }
    }
    return false;
}

/* Check the arguments after the options, and take the topic. Returns CLI_CONTINUE or CLI_USAGE. */
static int arguments_end(struct cli *cli, int argc, char **argv)
{
    if (argc - optind > cli->arguments && cli->topic == NULL && cli_argument_is_topic(cli)) {
        cli->topic = argv[optind++];
    }

    if (argc - optind > cli->arguments) {
        return cli_usage(cli, "unexpected argument \"%s\"", argv[optind + cli->arguments]);
    }
    return CLI_CONTINUE;
}

bool cli_topic_given(const struct cli *cli)
{
    if (cli->topic == NULL) {
        (void)cli_usage(cli, "the name of the topic is missing");
    }
    return cli->topic != NULL;
}

void cli_getopt_table(struct option out[CLI_OPTIONS_MAX], const struct cli_option *own)
{
    /* The command's own options come first, so that they hide a global one of the same name. */
    const struct cli_option *const tables[] = {own, cli_global_options, NULL};
    size_t count = 0;
    for (size_t i = own == NULL ? 1 : 0; tables[i] != NULL; i++) {
        for (const struct cli_option *option = tables[i]; option->name != NULL; option++) {
            if (option->code == CLI_ARGUMENT) {
                continue; /* it exists only for the help */
            }

            int kind = no_argument;
            if (option->value != NULL) {
                kind = option->value[0] == '\0' ? optional_argument : required_argument;
            }

            out[count++] = (struct option){option->name, kind, NULL, option->code};
            STI_ASSERT(count < CLI_OPTIONS_MAX);
        }
    }

    out[count] = (struct option){.name = NULL};
}

int cli_next_option(struct cli *cli, int argc, char **argv, int *status)
{
    struct option options[CLI_OPTIONS_MAX];

    cli_getopt_table(options, cli->command->options);
    for (;;) {
        *status = CLI_CONTINUE;
        int option = cli_getopt(cli, argc, argv, ":", options);
        if (option == CLI_OPT_HELP) {
            cli_print_help(cli->command);
            *status = CLI_OK;
        } else if (option == '?') {
            *status = CLI_USAGE;
        } else if (option == -1) {
            *status = arguments_end(cli, argc, argv);
        } else if (option == CLI_OPT_TOPIC) {
            cli->topic = optarg;
            continue;
        } else if (option == CLI_OPT_IF_EXISTS) {
            cli->if_exists = true;
            continue;
        } else if (option == CLI_OPT_IF_NOT_EXISTS) {
            cli->if_not_exists = true;
            continue;
        } else if (cli_global_option(cli, option, optarg, status) && *status == CLI_CONTINUE) {
            continue;
        }
        return *status != CLI_CONTINUE ? CLI_MUST_EXIT : option;
    }
}
