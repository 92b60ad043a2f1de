/* cli.h -- what the commands of `streamit` share.
 *
 * Results go to standard output, everything else to standard error. The exit status is 0 for
 * success; 1 for a failure, after one line `error: CODE: sentence`; 2 for wrong usage; 130 for an
 * interrupt. With --json, a result is one JSON document, and a stream is one document per line.
 * Global options may come before or after the command.
 */
#ifndef STREAMIT_CLI_H
#define STREAMIT_CLI_H

#include <getopt.h>
#include <jansson.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>

#include "histogram.h"
#include "streamit/client.h"
#include "streamit/remote.h"
#include "streamit/transactions.h"

enum { CLI_OK = 0, CLI_FAILED = 1, CLI_USAGE = 2, CLI_INTERRUPTED = 130 };
/* In place of an exit status: the command goes on. */
enum { CLI_CONTINUE = -1 };

/* Codes of long options. They start at 256, so that they differ from all characters. */
enum {
    CLI_ARGUMENT, /* an entry that only describes an argument in the help */
    CLI_OPT_SERVER = 256,
    CLI_OPT_PROFILE,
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
    CLI_OPT_PASSWORD, /* always refused, as is the next, with advice on passing a secret */
    CLI_OPT_TOKEN,
    CLI_OPT_HELP,
    CLI_OPT_TOPIC,
    CLI_OPT_IF_EXISTS,
    CLI_OPT_IF_NOT_EXISTS,
    CLI_OPT_OWN
};

/* An entry of an option table, for the parser and for the help. One without a name ends it. */
struct cli_option {
    const char *name;  /* without "--" */
    const char *value; /* its placeholder in the help; NULL: it takes none; "": it is optional */
    int code;          /* what cli_next_option returns */
    const char *help;  /* one paragraph, without newlines; NULL: the row is not shown */
};

/* The options that every command has besides its own. */
extern const struct cli_option cli_global_options[];

/* The options that set cli->topic. The first argument also sets it. */
#define CLI_TOPIC_OPTIONS_WITH(help)                                                               \
    {"topic", "T", CLI_OPT_TOPIC, help},                                                           \
    {                                                                                              \
        "name", "T", CLI_OPT_TOPIC, NULL                                                           \
    }
#define CLI_TOPIC_OPTIONS CLI_TOPIC_OPTIONS_WITH("the topic; or just T as the first argument")

/* The options of commands that delete or create something; see cli_skip_or_error. */
#define CLI_IF_EXISTS_OPTION                                                                       \
    {                                                                                              \
        "if-exists", NULL, CLI_OPT_IF_EXISTS, "succeed if it does not exist"                       \
    }
#define CLI_IF_NOT_EXISTS_OPTION                                                                   \
    {                                                                                              \
        "if-not-exists", NULL, CLI_OPT_IF_NOT_EXISTS,                                              \
            "if it exists, succeed and leave it as it is"                                          \
    }

/* A paragraph in the help of the commands that reset or delete a group. */
#define CLI_NEW_COORDINATOR_HELP                                                                   \
    "After a restart or failover of its coordinator, a queue group that had workers refuses this " \
    "for 45 s, so that its workers can join again.\n\n"

struct cli_command;

/* The options for TLS and authentication; NULL: not given. */
struct cli_credentials {
    uint32_t flags; /* STI_CLIENT_* */
    const char *ca, *certificate, *key;
    const char *user, *password_file, *token_file;
    bool certificate_from_profile; /* so it does not override a user or token in a variable */
    char *secret;                  /* the password or token, once it was read */
};

struct cli {
    struct cli_credentials *credentials;
    const char *server;  /* before cli_connect: only --server, or NULL */
    const char *profile; /* --profile, or NULL */
    const char *trace_id;
    const char *client_id; /* the program's name in the servers' logs and quotas */
    const char *topic;     /* NULL: none was given */
    uint32_t timeout_ms;
    uint32_t refresh_ms; /* interval of topic lookups; 0: the default of the library */
    bool timeout_given;
    bool json;
    bool profile_applied;
    bool if_exists, if_not_exists;
    int arguments; /* the most arguments that the command accepts; they start at argv[optind] */
    const struct cli_command *command;
    struct sti_client *client;
};

struct cli_command {
    const char *name;    /* "produce", "topic create" */
    const char *summary; /* one line */
    const char *help;    /* the text after the options, with an example; help.c wraps the lines */
    int (*run)(struct cli *cli, int argc, char **argv); /* argv[0] is the command */
    const struct cli_option *options;                   /* NULL: only the global ones */
};

extern const struct cli_command cli_release_topic;
extern const struct cli_command cli_create_topic, cli_alter_topic, cli_describe_topic,
    cli_list_topics, cli_delete_topic, cli_delete_records, cli_find_leader, cli_produce,
    cli_consume, cli_dump, cli_plugin_new, cli_plugin_check, cli_bench_produce, cli_bench_consume,
    cli_bench_latency, cli_bench_end_to_end, cli_watch, cli_cluster, cli_cluster_init,
    cli_cluster_recover, cli_cluster_finalize, cli_drain, cli_undrain, cli_remove_broker,
    cli_elect_leaders, cli_reassign, cli_list_groups, cli_describe_group, cli_alter_group,
    cli_reset_offsets, cli_delete_group, cli_doctor, cli_login, cli_logout, cli_user_create,
    cli_user_delete, cli_user_list, cli_acl_add, cli_acl_remove, cli_acl_list, cli_acl_check,
    cli_quota_set, cli_quota_remove, cli_quota_list, cli_copy, cli_list_transactions,
    cli_describe_transaction, cli_abort_transaction, cli_upload, cli_list_remote, cli_verify_remote,
    cli_restore_topic, cli_reload, cli_plugin_list, cli_clients, cli_schema_list,
    cli_schema_describe, cli_schema_create, cli_schema_check, cli_schema_alter, cli_schema_delete;

extern const struct cli_command cli_list_failed, cli_retry_failed, cli_discard_failed;

/* Set by SIGINT and SIGTERM after cli_enable_graceful_stop. A second signal ends the process.
 * Any thread may read it. */
extern atomic_bool cli_interrupted;
/* From now on, the first signal only sets cli_interrupted. Before, it ends the process at once. */
void cli_enable_graceful_stop(void);
/* Make a signal that ends the process before cli_enable_graceful_stop print an empty summary. */
void cli_set_exit_summary(const struct cli *cli, const char *verb);

/* ---- args.c ---- */

enum { CLI_MUST_EXIT = -2 };

/* Return the next option of the command, and handle the global options.
 * @return the option's code; -1 at the end; CLI_MUST_EXIT if the command must return *status
 * (after help or wrong usage) */
int cli_next_option(struct cli *cli, int argc, char **argv, int *status);
enum { CLI_OPTIONS_MAX = 64 };
/* Make the table for getopt_long from the global options and `own`, which may be NULL. */
void cli_getopt_table(struct option out[CLI_OPTIONS_MAX], const struct cli_option *own);
/* Return the letter of the short form of an option, or '\0' if it has none. */
char cli_short_option(const char *name);
/* Return the code of the next long or short option, -1 at the end, or '?' after a usage error.
 * @param mode  ":" looks at all words; "+:" stops at the first argument; "-:" returns 1 for each
 *              argument, and does not reorder `argv` */
int cli_getopt(const struct cli *cli, int argc, char **argv, const char *mode,
               const struct option *options);
/* Count how often an option is given, in any of its forms. It changes optind. */
int cli_count_option(int argc, char **argv, const struct option *options, int code);
/* Return true if an argument stands for --topic. It does not if the noun names something else. */
bool cli_argument_is_topic(const struct cli *cli);
/* Return true if a topic was given; otherwise print a usage error. */
bool cli_topic_given(const struct cli *cli);
/* Handle a global option. Returns false if it is not one. Sets *status if the command must end. */
bool cli_global_option(struct cli *cli, int option, const char *value, int *status);
/* Parse an integer in [min, max], or print a usage error and return false. The value may have a
 * unit if the name ends with -ms, -s, -bytes or size.
 * @param name  an option without "--", or an argument in capitals */
bool cli_number(const struct cli *cli, const char *name, const char *text, int64_t min, int64_t max,
                int64_t *out);
/* Like cli_number, with an explicit unit of lib/base/units.h. */
bool cli_quantity(const struct cli *cli, const char *name, const char *unit, const char *text,
                  int64_t min, int64_t max, int64_t *out);
/* Parse a position (beginning, end, an offset or a time) into out->offset and out->timestamp_ms, or
 * print a usage error and return false. */
bool cli_start(const struct cli *cli, const char *name, const char *text, struct sti_assigned *out);
#define CLI_START_HELP                                                                             \
    "beginning, end, OFFSET, or a time: 2026-12-18T10:00:00Z, 2026-12-18 (00:00 UTC), "            \
    "2026-12-18+01:00 (00:00 in that zone), -90s, -15m, -1h, -7d (so long ago) or @UNIX_MS"
/* Return the index of `text` in the NULL-terminated `words`, or print a usage error and return -1.
 */
int cli_word(const struct cli *cli, const char *name, const char *text, const char *const *words);
/* Parse --acks, including Kafka's "all", into an enum sti_producer_acks. Fails like cli_word. */
int cli_acks(const struct cli *cli, const char *text);
/* Replace \t, \n, \r, \0, \xHH and \\ in place, or print a usage error and return false. */
bool cli_unescape(const struct cli *cli, const char *name, char *text, size_t *len);
/* Parse --csv-separator, which may be an escape, in place. Fails like cli_unescape. */
bool cli_csv_separator(const struct cli *cli, char *text, char *out);
/* The values of --acks and --compression, indexed by enum sti_producer_acks and enum sti_codec. */
extern const char *const cli_acks_words[], *const cli_codec_words[];
/* Print a usage error and a pointer to the help. Returns CLI_USAGE. */
STI_PRINTF(2, 3) int cli_usage(const struct cli *cli, const char *fmt, ...);

/* ---- credentials.c ---- */

/* Return `option` if it is not NULL, otherwise the environment variable. An empty value gives NULL.
 */
const char *cli_or_env(const char *option, const char *variable);
/* Handle a global option for TLS or authentication, like cli_global_option. */
bool cli_credentials_option(struct cli *cli, int option, const char *value, int *status);
/* Put the options for TLS and authentication into a client's configuration.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int cli_credentials_apply(const struct cli *cli, struct sti_client_config *config,
                                        struct sti_err *err);

enum cli_secret { CLI_PASSWORD, CLI_NEW_PASSWORD, CLI_TOKEN, CLI_REGISTRY_PASSWORD };
/* Get a secret from `file` ("-": standard input), else from the environment, else from a prompt.
 * @param user  for the prompt
 * @param out   returned: free it with secret_free
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int cli_secret_read(enum cli_secret kind, const char *file, const char *user,
                                  char **out, struct sti_err *err);
/* Print a usage error for a secret that was given as an argument. Returns CLI_USAGE. */
int cli_secret_as_argument(const struct cli *cli, enum cli_secret kind);

/* ---- help.c ---- */

/* Print the help of a command, followed by the global options. */
void cli_print_help(const struct cli_command *command);
/* Print lines that start with labels `indent` columns wide. On a terminal, long lines are wrapped.
 */
void cli_print_wrapped(const char *text, int indent);

/* ---- out.c ---- */

/* Print one line, escaped, and a newline. Use it for all text that a server or another client has
 * chosen. Errors, tables and JSON are escaped by their own functions. */
STI_PRINTF(2, 3) void cli_line(FILE *out, const char *fmt, ...);
/* The server if the user names none. If it cannot be reached, cli_error adds a hint. */
extern const char cli_default_server[];
/* Print `error: CODE: sentence`; returns CLI_FAILED. */
int cli_error(int code, const struct sti_err *err);
/* Report that nothing was done for `name`, and return CLI_OK, if --if-exists or --if-not-exists
 * excuses the error. Otherwise like cli_error. */
int cli_skip_or_error(const struct cli *cli, const char *name, int code, const struct sti_err *err);
/* If set, cli_print_json adds its members to this object, and cli_error adds "error". They then
 * print nothing. */
extern _Thread_local json_t *cli_capture;
/* Write indented JSON to a file, sync it and close `fd`. Returns false, with errno, on failure. */
bool cli_write_json(int fd, const json_t *document);
/* Create another client with the command's settings, after cli_connect.
 * @return CLI_OK, or CLI_FAILED after printing the error */
int cli_client_new(const struct cli *cli, struct sti_client **out);
/* When the latest wait for a quota ends, by cli_now_us; 0: there was none. */
extern _Atomic uint64_t cli_throttled_until_us;
/* Create cli->client if it does not exist yet.
 * @return CLI_OK, or CLI_FAILED after printing the error */
int cli_connect(struct cli *cli);
/* Parse the global options of a command that has no options of its own, and connect. Returns false
 * if the command must return *status. */
bool cli_begin(struct cli *cli, int argc, char **argv, int *status);
/* The partitions of a topic that have no leader, by what they wait for. */
struct cli_offline {
    int node_down; /* the node of a replica is down, and may have all records */
    int nodes_up;  /* all nodes are up: if no election follows, an operator must accept a loss */
};
/* Count the partitions of a topic that have no leader. */
struct cli_offline cli_count_offline(const struct sti_admin_cluster *cluster,
                                     const struct sti_admin_description *topic);
enum { CLI_ADDRESS_SIZE = 288 };
/* Write a node's address for clients as HOST:PORT, or "" if it has none. */
void cli_node_address(const struct sti_admin_node *node, char out[CLI_ADDRESS_SIZE]);
/* Return the highest feature level that every node supports, or 0 if there are no nodes. */
int32_t cli_common_level(const struct sti_admin_cluster *c);
/* Explain an impairment of a node, such as "disk_hangs", in a few words. */
const char *cli_impairment_text(const char *name);
/* Print one JSON document and free it. */
void cli_print_json(json_t *document);
/* Format a topic id as a UUID. */
void cli_uuid(const uint8_t id[16], char out[37]);
/* Return the bytes as a JSON string, or NULL if they are not UTF-8. */
json_t *cli_json_text(const uint8_t *data, size_t len);
/* Return a name as a JSON string. If it is not UTF-8, it is escaped. */
json_t *cli_json_name(const char *name);
/* Return a JSON array of integers. */
json_t *cli_json_ints(const int32_t *values, uint32_t count);
/* Encode bytes as Base64 (RFC 4648, with padding). The caller frees the result; NULL if memory runs
 * out. */
char *cli_base64(const uint8_t *data, size_t len);

/* ---- table.c ---- */

struct cli_column {
    const char *heading;
    const char *key; /* the key of the value in each row */
    unsigned flags;  /* CLI_COLUMN_* */
};
#define CLI_COLUMN_CUT      0x1u /* the text may be shortened on a narrow terminal */
#define CLI_COLUMN_OPTIONAL 0x2u /* the column is left out on a narrow terminal */
#define CLI_COLUMN_MB       0x4u /* bytes, printed as MB                                      */

/* Print an array of JSON objects as a table.
 * @param specs  the columns, up to one whose heading is NULL */
void cli_print_table(const json_t *rows, const struct cli_column *specs);
/* Say on stderr, after the output, why a list may lack items. NULL prints nothing. */
void cli_warn_incomplete(const char *reason);

/* The final summary of produce, consume and copy. */
struct cli_summary {
    const char *verb; /* "sent", "read" */
    bool interrupted; /* format it as after an interrupt */
    uint64_t records, bytes, errors;
    double seconds;
    const struct histogram *latency_us;
};
enum { CLI_SUMMARY_MAX = 512 };
/* Format the summary as a line with a newline: a sentence for a terminal, otherwise JSON. */
void cli_summary_text(const struct cli *cli, const struct cli_summary *summary,
                      char out[CLI_SUMMARY_MAX]);
/* Print the summary on standard error, or with --json as the last line of standard output. */
void cli_print_summary(const struct cli *cli, const struct cli_summary *summary);

/* Return the width of standard output, or 0 if it is not a terminal. */
int cli_terminal_width(void);
/* Return true if standard output is a pipe whose reader has exited. That is not an error. */
bool cli_reader_gone(void);

/* Return the monotonic time, or the wall clock time, in microseconds. */
uint64_t cli_now_us(void);
uint64_t cli_real_us(void);

/* ---- progress.c: a live line on a terminal ---- */

struct cli_progress;
/* Start showing the counters, which may keep changing. Returns NULL if standard error is not a
 * terminal, or the thread cannot start. */
struct cli_progress *cli_progress_start(const char *verb, const uint64_t *records,
                                        const uint64_t *bytes);
/* Erase the line while the caller writes to the terminal, and then show it below that output. It
 * stays hidden while the output ends in the middle of a line. NULL is allowed. */
void cli_progress_pause(struct cli_progress *progress);
void cli_progress_resume(struct cli_progress *progress, bool line_ended);
/* Erase the progress line and free it. NULL is allowed. */
void cli_progress_stop(struct cli_progress *progress);

/* ---- settings.c ---- */

enum { CLI_SETTINGS_MAX = 64 };
struct cli_settings {
    struct sti_admin_setting rows[CLI_SETTINGS_MAX];
    size_t count;
};

/* Split KEY=VALUE in place, and add it. With `alter`, an empty value restores the default. Returns
 * false after a usage error. */
bool cli_setting_parse(struct cli *cli, struct cli_settings *settings, char *text, bool alter);
/* Print settings as a table. Durations and sizes also get a readable form: "604800000 (7d)". */
void cli_print_settings(const struct sti_admin_config *config, size_t count);
/* Return a new object that has "value" and "source" under the name of each setting. */
json_t *cli_settings_json(const struct sti_admin_config *config, size_t count);
/* Returns the reason if a setting was set, but has no effect on its topic; otherwise NULL. */
const char *cli_no_effect(const struct sti_admin_config *config);

/* ---- cmd_topics.c ---- */

/* True if a change whose outcome is unknown should be sent again, as when its node was cut off just
 * then. With --if-exists or --if-not-exists, it does not matter whether the first one was made. */
bool cli_should_repeat(const struct cli *cli, int rc, uint64_t began_us);

/* ---- cmd_transactions.c ---- */

/* Wait until all partitions have the outcome of the id's last transaction, so that the next command
 * sees it. An error, an interrupt or the timeout ends the wait; the outcome stands anyway. */
void cli_await_markers(const struct cli *cli, const char *id);

/* ---- lag.c ---- */

/* Return the causes of a group's lag as a new array. Each has "cause" (open_transaction,
 * transaction_ahead, rebalance_waits or repeated_rebalances), the sentence "what", and its figures.
 * @param open  the transactions that the user may see; NULL: they could not be listed */
json_t *cli_lag_causes(const struct sti_admin_group_description *group,
                       const struct sti_admin_transactions *open);

/* ---- probe.c ---- */

/* Connect to each address that a node advertises to Kafka clients. Returns a new array of objects
 * with "node", "listener", "address", and "named", which is false if clients are told the host that
 * they have dialed. A failure adds "error", and "certain" unless a firewall or an unpublished port
 * may be the cause. The array is empty if the node does not respond.
 * @param client  its first server is `node` */
json_t *cli_probe_kafka(struct sti_client *client, const struct sti_admin_node *node);

/* ---- consume_common.c ---- */

/* A topic that a command reads. */
struct cli_source {
    const char *topic, *group;
    bool until_end, uncommitted;
    const struct sti_assigned *until; /* with until_end: an earlier end, or NULL */
    int32_t partition_count;
    int64_t *ends; /* with until_end: by partition. The command frees it */
};

/* True if a partition has no leader, or if its leader has not responded. */
bool cli_partition_is_offline(const struct sti_admin_partition *partition);
/* With until_end, set the end of one partition. */
[[nodiscard]] int cli_source_find_end(const struct cli *cli, const struct cli_source *source,
                                      int32_t partition, struct sti_err *err);
/* Like sti_admin_list_offset, with the isolation of the source. */
[[nodiscard]] int cli_list_offset(const struct cli *cli, const struct cli_source *source,
                                  int32_t partition, int64_t at, int64_t *offset,
                                  struct sti_err *err);
/* Set partition_count, and allocate `ends`.
 * @param out  returned: free it with sti_admin_description_free */
[[nodiscard]] int cli_source_describe(const struct cli *cli, struct cli_source *source,
                                      struct sti_admin_description **out, struct sti_err *err);
/* Warn, and return true, if --until-end stops before an open transaction of the partition. Without
 * a warning, the result would look complete. */
bool cli_source_warn_if_open(const struct cli_source *source,
                             const struct sti_admin_partition *partition);
/* Fill partition_count, and `ends` for all partitions. */
[[nodiscard]] int cli_source_look_up(const struct cli *cli, struct cli_source *source,
                                     struct sti_err *err);
/* Return the number of records, without those that --until-end excludes. */
size_t cli_source_before_end(const struct cli_source *source, const struct sti_records *records);
/* Find out whether the group has committed all end offsets of `count` sources, at least one. */
[[nodiscard]] int cli_source_caught_up(const struct cli *cli, const struct cli_source *sources,
                                       size_t count, bool *caught_up, struct sti_err *err);
/* Pause a partition and seek back to the record after `count`, so that it is not committed. */
[[nodiscard]] int cli_rewind(struct sti_consumer *consumer, const struct sti_records *records,
                             size_t count, struct sti_err *err);
/* Warn that records were lost after they were read, or deleted before. */
void cli_warn_lost(const struct sti_records *records);

/* ---- cmd_plugin.c ---- */

/* Find the installation prefix: the parent of this program's folder.
 * @param prefix  out: PATH_MAX bytes @return STI_OK, STI_E_IO */
[[nodiscard]] int cli_find_prefix(char *prefix, struct sti_err *err);

/* ---- format.c: how consume prints a record ---- */

struct serde_reader; /* lib/serde/serde.h */
struct cli_format;   /* a parsed --format */

/* Parse "value", "json", or a pattern with %t %p %o %k %v %h %h{NAME} %d %T %% and escapes.
 * Returns NULL after printing a usage error.
 * @param delimiter  written after each record, with escapes; NULL: a newline
 * @param terminal   the records go to a terminal, so control characters are escaped */
struct cli_format *cli_format_parse(const struct cli *cli, const char *text, const char *delimiter,
                                    bool terminal);
/* Free a format. NULL is allowed. */
void cli_format_free(struct cli_format *format);

/* Collects the bytes to print: lib/base/buffer.h. */
struct buffer;
/* Append to a buffer. If memory runs out, the program exits with an error. */
void cli_buffer_add(struct buffer *buffer, const void *data, size_t len);
/* Add a record's key, value and headers to an object. Bytes that are not UTF-8 go to NAME_base64.
 */
void cli_json_record(json_t *object, const struct sti_record *record);
/* Make sure that only the end of a record has the delimiter, for a program that splits them there.
 * JSON of several lines is then written as one. */
void cli_format_keep_apart(struct cli_format *format);
/* Append the record of a reader, and the delimiter. It is escaped for a terminal.
 * @return STI_OK; STI_E_PRECONDITION, with nothing appended: see cli_format_keep_apart */
[[nodiscard]] int cli_format_record(const struct cli_format *format, struct buffer *out,
                                    const char *topic, int32_t partition,
                                    struct serde_reader *reader, struct sti_err *err);
/* Append a text in the same way. */
void cli_format_line(const struct cli_format *format, struct buffer *out,
                     const struct buffer *line);

#endif /* STREAMIT_CLI_H */
