/* cli.h -- what the commands of `streamit` share.
 *
 * Conventions of every command. Results go to standard output, everything else to standard error.
 * Exit status: 0 done; 1 the operation failed, after one line `error: CODE: sentence`; 2 wrong
 * usage; 130 interrupted. With --json a result is one JSON document, a stream one a line. The
 * global options may stand before or behind the command.
 */
#ifndef STREAMIT_CLI_H
#define STREAMIT_CLI_H

#include <getopt.h>
#include <jansson.h>
#include <signal.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

#include "histogram.h"
#include "streamit/client.h"

enum { CLI_OK = 0, CLI_FAILED = 1, CLI_USAGE = 2, CLI_INTERRUPTED = 130 };

/* Short-less options count from here, so that they never meet a character. */
enum {
    CLI_OPT_SERVER = 256,
    CLI_OPT_JSON,
    CLI_OPT_TIMEOUT,
    CLI_OPT_TRACE,
    CLI_OPT_CLIENT,
    CLI_OPT_TLS,
    CLI_OPT_TLS_CA,
    CLI_OPT_TLS_CERTIFICATE,
    CLI_OPT_TLS_KEY,
    CLI_OPT_USER,
    CLI_OPT_PASSWORD_FILE,
    CLI_OPT_TOKEN_FILE,
    CLI_OPT_ALLOW_PLAINTEXT,
    CLI_OPT_PASSWORD, /* these two are refused; without them they would abbreviate --...-file */
    CLI_OPT_TOKEN,
    CLI_OPT_HELP,
    CLI_OPT_TOPIC,
    CLI_OPT_OWN
};

/* Rows of a command's option table that every command has. */
#define CLI_GLOBAL_OPTIONS                                                                         \
    {"server", required_argument, NULL, CLI_OPT_SERVER},                                           \
        {"json", no_argument, NULL, CLI_OPT_JSON},                                                 \
        {"timeout-ms", required_argument, NULL, CLI_OPT_TIMEOUT},                                  \
        {"trace-id", required_argument, NULL, CLI_OPT_TRACE},                                      \
        {"client-id", required_argument, NULL, CLI_OPT_CLIENT},                                    \
        {"tls", no_argument, NULL, CLI_OPT_TLS},                                                   \
        {"tls-ca", required_argument, NULL, CLI_OPT_TLS_CA},                                       \
        {"tls-certificate", required_argument, NULL, CLI_OPT_TLS_CERTIFICATE},                     \
        {"tls-key", required_argument, NULL, CLI_OPT_TLS_KEY},                                     \
        {"user", required_argument, NULL, CLI_OPT_USER},                                           \
        {"password-file", required_argument, NULL, CLI_OPT_PASSWORD_FILE},                         \
        {"token-file", required_argument, NULL, CLI_OPT_TOKEN_FILE},                               \
        {"allow-plaintext", no_argument, NULL, CLI_OPT_ALLOW_PLAINTEXT},                           \
        {"password", optional_argument, NULL, CLI_OPT_PASSWORD},                                   \
        {"token", optional_argument, NULL, CLI_OPT_TOKEN},                                         \
    {                                                                                              \
        "help", no_argument, NULL, CLI_OPT_HELP                                                    \
    }

/* The topic of a command: an option with two names, or the first argument. It ends up in
 * cli->topic. */
#define CLI_TOPIC_OPTIONS                                                                          \
    {"topic", required_argument, NULL, CLI_OPT_TOPIC},                                             \
    {                                                                                              \
        "name", required_argument, NULL, CLI_OPT_TOPIC                                             \
    }

struct cli_command;

/* The options for TLS and authentication; NULL: not given. */
struct cli_credentials {
    uint32_t flags; /* STI_CLIENT_* */
    const char *ca, *certificate, *key;
    const char *user, *password_file, *token_file;
    char *secret; /* the password or token, once it was read */
};

struct cli {
    struct cli_credentials *credentials;
    const char *server;
    const char *trace_id;
    const char *client_id; /* names this program in the servers' logs, and in quotas */
    const char *topic;     /* NULL: none was given */
    uint32_t timeout_ms;
    bool json;
    int arguments; /* number of arguments that are no options; they begin at argv[optind] */
    const struct cli_command *command;
    struct sti_client *client;
};

struct cli_command {
    const char *name;    /* "create-topic", "plugin check" */
    const char *purpose; /* heading in the list of commands */
    const char *summary; /* one line */
    const char *help;    /* options and an example; help.c fills its lines */
    int (*run)(struct cli *cli, int argc, char **argv); /* argv[0] is the command */
};

extern const struct cli_command cli_create_topic, cli_alter_topic, cli_describe_topic,
    cli_list_topics, cli_delete_topic, cli_delete_records, cli_find_leader, cli_produce,
    cli_consume, cli_dump, cli_plugin_new, cli_plugin_check, cli_bench_produce, cli_bench_consume,
    cli_bench_latency, cli_bench_end_to_end, cli_watch, cli_cluster, cli_cluster_init,
    cli_cluster_recover, cli_cluster_finalize, cli_drain, cli_undrain, cli_remove_broker,
    cli_elect_leaders, cli_reassign, cli_list_groups, cli_describe_group, cli_reset_offsets,
    cli_delete_group, cli_doctor, cli_login, cli_user_create, cli_user_delete, cli_user_list,
    cli_acl_add, cli_acl_remove, cli_acl_list;

/* Set by SIGINT and SIGTERM once the command winds up; a second signal ends the process at once. */
extern volatile sig_atomic_t cli_interrupted;
/* From now on the command has something to bring to its end: the first signal only asks it to.
 * Before, a signal ends the process at once. */
void cli_enable_graceful_stop(void);
/* A signal that ends the process at once prints the summary of nothing before. */
void cli_set_exit_summary(const struct cli *cli, const char *verb);

/* ---- args.c ---- */

/* The next option of a command's own; global ones are taken care of.
 * @return the option's value, -1 at the end, -2 when the command shall return *status (help was
 * asked, or wrong usage) */
int cli_next_option(struct cli *cli, int argc, char **argv, const struct option *options,
                    int *status);
/* Say what is wrong with the option that getopt_long has just returned as '?' or ':'. @return
 * CLI_USAGE */
int cli_wrong_option(const struct cli *cli, char **argv, const struct option *options, int option);
/* Was a topic given? Otherwise says that it is missing. */
bool cli_topic_given(const struct cli *cli);
/* Take a global option. @return true if it was one; *status is set when the command shall end */
bool cli_global_option(struct cli *cli, int option, const char *value, int *status);
/* Parse a whole number within [min, max]. On failure says what is wrong and returns false.
 * Durations and sizes may have a unit, if the name ends with -ms, -s, -bytes or size.
 * @param name  of an option without "--", or of an argument in capitals */
bool cli_number(const struct cli *cli, const char *name, const char *text, int64_t min, int64_t max,
                int64_t *out);
/* The same with a unit of lib/base/units.h, for names that do not say it. */
bool cli_quantity(const struct cli *cli, const char *name, const char *unit, const char *text,
                  int64_t min, int64_t max, int64_t *out);
/* Parse where to begin: beginning, end, an offset, or a time. Sets offset and timestamp_ms of *out
 * as sti_assigned has them. On failure says what is wrong and returns false. */
bool cli_start(const struct cli *cli, const char *name, const char *text, struct sti_assigned *out);
#define CLI_START_HELP                                                                             \
    "beginning, end, OFFSET, or a time: 2026-12-18T10:00:00Z, -90s,\n"                             \
    "                        -15m, -1h, -7d (so long ago) or @UNIX_MS"
#define CLI_TOPIC_HELP                                                                             \
    "  --topic T             the topic, also --name T or just T as the first argument\n"
/* Index of `text` in the NULL-terminated `words`, or -1 after saying what is wrong. */
int cli_word(const struct cli *cli, const char *name, const char *text, const char *const *words);
/* The enum sti_producer_acks of a value of --acks, also of Kafka's "all"; -1 like cli_word. */
int cli_acks(const struct cli *cli, const char *text);
/* Replace \t, \n, \r, \0, \xHH and \\ in the value of an option, in place. On failure says what is
 * wrong and returns false. */
bool cli_unescape(const struct cli *cli, const char *name, char *text, size_t *len);
/* Words of --acks and --compression, each at the number of its sti_producer_acks and sti_codec. */
extern const char *const cli_acks_words[], *const cli_codec_words[];
/* Say what is wrong and how to get help; returns CLI_USAGE. */
STI_PRINTF(2, 3) int cli_usage(const struct cli *cli, const char *fmt, ...);

/* ---- credentials.c ---- */

/* The value of an option if it is not NULL, else of an environment variable. NULL: none, or empty.
 */
const char *cli_or_env(const char *option, const char *variable);
/* Take a global option for TLS or authentication. @return as cli_global_option */
bool cli_credentials_option(struct cli *cli, int option, const char *value, int *status);
/* Put these options into the configuration of a client. @return STI_OK, STI_E_INVALID_ARGUMENT */
int cli_credentials_apply(const struct cli *cli, struct sti_client_config *config,
                          struct sti_err *err);

enum cli_secret { CLI_PASSWORD, CLI_NEW_PASSWORD, CLI_TOKEN };
/* Get a secret from `file` ("-": standard input), else from the environment, else from a prompt.
 * @param user  for the prompt
 * @param out   returned: free it with secret_free
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
int cli_secret_read(enum cli_secret kind, const char *file, const char *user, char **out,
                    struct sti_err *err);
/* Say how to give a secret instead. @return CLI_USAGE */
int cli_secret_as_argument(const struct cli *cli, enum cli_secret kind);

/* ---- help.c ---- */

void cli_print_help(const struct cli_command *command);
/* Print text whose lines begin with labels of this width. On a terminal long lines are wrapped
 * behind them. */
void cli_print_wrapped(const char *text, int indent);

/* ---- out.c ---- */

/* Print `error: CODE: sentence`; returns CLI_FAILED. */
int cli_error(int code, const struct sti_err *err);
/* A client of the command's settings. @return CLI_OK, or after printing the error CLI_FAILED */
int cli_client_new(const struct cli *cli, struct sti_client **out);
/* Connect lazily. @return CLI_OK, or after printing the error CLI_FAILED */
int cli_connect(struct cli *cli);
/* Begin a command that has no options and arguments of its own: read the global ones, and connect.
 * @return false: the command shall return *status */
bool cli_begin(struct cli *cli, int argc, char **argv, int *status);
enum { CLI_ADDRESS_SIZE = 288 };
/* HOST:PORT where clients reach a node; "" where they cannot. */
void cli_node_address(const struct sti_admin_node *node, char out[CLI_ADDRESS_SIZE]);
/* Print one JSON document and free it. */
void cli_print_json(json_t *document);
/* Text of a topic id, 8-4-4-4-12. */
void cli_uuid(const uint8_t id[16], char out[37]);
/* A JSON string of bytes, or NULL when they are no UTF-8. */
json_t *cli_json_text(const uint8_t *data, size_t len);
json_t *cli_json_ints(const int32_t *values, uint32_t count);
/* Base64 of bytes (RFC 4648, with padding); malloc, NULL without memory. */
char *cli_base64(const uint8_t *data, size_t len);

/* ---- table.c ---- */

struct cli_column {
    const char *heading;
    const char *key; /* of the value in each row */
    unsigned flags;  /* CLI_COLUMN_* */
};
#define CLI_COLUMN_CUT      0x1u /* a text that may be cut in the middle on a narrow terminal */
#define CLI_COLUMN_OPTIONAL 0x2u /* left out when the others need the room                    */
#define CLI_COLUMN_MB       0x4u /* bytes, printed as MB                                      */

/* Print rows, which are JSON objects, as a table. @param wanted  the columns; ends with a heading
 * NULL */
void cli_print_table(const json_t *rows, const struct cli_column *specs);

/* What produce and consume say in the end. */
struct cli_summary {
    const char *verb; /* "sent", "read" */
    bool interrupted; /* it will be, when this is printed */
    uint64_t records, bytes, errors;
    double seconds;
    const struct histogram *latency_us;
};
enum { CLI_SUMMARY_MAX = 512 };
/* The summary as a line, newline included: a sentence if it goes to a terminal, else JSON. */
void cli_summary_text(const struct cli *cli, const struct cli_summary *summary,
                      char out[CLI_SUMMARY_MAX]);
/* On stderr, or with --json as the last line of stdout. */
void cli_print_summary(const struct cli *cli, const struct cli_summary *summary);

/* Columns of the terminal that is standard output; 0: it is none. */
int cli_terminal_width(void);
/* Has the reader of standard output, a pipe, ended? It has enough: this is no error. */
bool cli_reader_gone(void);

/* Monotonic and real time, microseconds. */
uint64_t cli_now_us(void);
uint64_t cli_real_us(void);

/* ---- progress.c: a live line on a terminal ---- */

struct cli_progress;
/* NULL when stderr is no terminal. The counters are read while they change. */
struct cli_progress *cli_progress_start(const char *verb, const uint64_t *records,
                                        const uint64_t *bytes);
void cli_progress_stop(struct cli_progress *progress);

/* ---- format.c: how consume prints a record ---- */

struct cli_format; /* a parsed --format */

/* "value", "json", or a pattern of %t %p %o %k %v %T %% and escapes. NULL after saying what is
 * wrong.
 * @param delimiter  written behind each record, with escapes; NULL: a newline */
struct cli_format *cli_format_parse(const struct cli *cli, const char *text, const char *delimiter);
void cli_format_free(struct cli_format *format);

/* Collects the bytes to print: lib/base/buffer.h. */
struct buffer;
/* Append to a buffer; without memory the program ends with an error. */
void cli_buffer_add(struct buffer *buffer, const void *data, size_t len);
/* Add key, value and headers of a record to an object; bytes that are no UTF-8 as NAME_base64. */
void cli_json_record(json_t *object, const struct sti_record *record);
/* Append one record, delimiter included. */
void cli_format_record(const struct cli_format *format, struct buffer *out, const char *topic,
                       int32_t partition, const struct sti_record *record);

#endif /* STREAMIT_CLI_H */
