/* cmd_consume.c -- the options and the help of `streamit consume`. consume.h leads to the rest. */
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "consume.h"
#include "exec.h"
#include "lib/base/xalloc.h"

enum {
    OPT_TOPIC = CLI_OPT_OWN,
    OPT_PARTITION,
    OPT_PARALLEL,
    OPT_FROM,
    OPT_LAST,
    OPT_COUNT,
    OPT_UNTIL_END,
    OPT_UNTIL,
    OPT_FILTER,
    OPT_FORMAT,
    OPT_COLUMNS,
    OPT_CSV_SEPARATOR,
    OPT_CSV_VERBATIM,
    OPT_DELIMITER,
    OPT_QUIET,
    OPT_GROUP,
    OPT_ISOLATION,
    OPT_KEY_AS,
    OPT_VALUE_AS,
    OPT_EXEC,
    OPT_EXEC_TIMEOUT,
    OPT_BATCH_BYTES,
    OPT_BATCH_RECORDS,
    BATCH_BYTES_DEFAULT = 1 << 20,
    BATCH_BYTES_MAX = 1 << 30,
    EXEC_TIMEOUT_MS_DEFAULT = 300000,
    EXEC_TIMEOUT_MS_MAX = 7 * 24 * 3600 * 1000
};

struct texts {
    const char *format, *delimiter, *columns;
    char csv_separator; /* 0: not given */
};

static bool take_decode_as(const struct cli *cli, const char *name, const char *value,
                           enum serde_as *out)
{
    static const char *const words[] = {"auto", "bytes", "integer", NULL};

    int index = cli_word(cli, name, value, words);
    if (index < 0) {
        return false;
    }

    *out = (enum serde_as)index;
    return true;
}

static bool take_exec_option(const struct cli *cli, struct exec_options *exec, int option,
                             const char *value)
{
    exec->has_limits = exec->has_limits || option != OPT_EXEC;

    switch (option) {
    case OPT_EXEC_TIMEOUT:
        return cli_quantity(cli, "exec-timeout", "ms", value, 1, EXEC_TIMEOUT_MS_MAX,
                            &exec->timeout_ms);
    case OPT_BATCH_BYTES:
        return cli_number(cli, "batch-bytes", value, 1, BATCH_BYTES_MAX, &exec->batch_bytes);
    case OPT_BATCH_RECORDS:
        return cli_number(cli, "batch-records", value, 1, INT64_MAX, &exec->batch_records);
    default:
        break;
    }

    if (exec->command != NULL || value[0] == '\0') {
        (void)cli_usage(cli, "--exec takes exactly one command, in quotes");
        return false;
    }
    exec->command = value;
    return true;
}

static bool take_option(struct consume *c, struct texts *texts, int option, char *value)
{
    static const char *const isolations[] = {"committed", "uncommitted", NULL};
    int isolation;

    switch (option) {
    case OPT_ISOLATION:
        isolation = cli_word(c->cli, "isolation", value, isolations);
        c->selection.common.uncommitted = isolation == 1;
        return isolation >= 0;
    case OPT_TOPIC:
        selection_add_topics(&c->selection, value);
        return true;
    case OPT_PARTITION:
        return selection_add_partitions(&c->selection, value);
    case OPT_PARALLEL:
        return cli_number(c->cli, "parallel", value, 1, CLI_EXEC_RUNNING_MAX, &c->parallel);
    case OPT_FROM:
        return cli_start(c->cli, "from", value, &c->selection.from);
    case OPT_LAST:
        return cli_number(c->cli, "last", value, 0, INT64_MAX, &c->selection.last);
    case OPT_GROUP:
        c->selection.common.group = value;
        return true;
    case OPT_COUNT:
        return cli_number(c->cli, "count", value, 0, INT64_MAX, &c->count);
    case OPT_FILTER:
        return cli_filter_add(c->cli, &c->filter, value);
    case OPT_UNTIL:
        c->selection.common.until_end = true;
        c->selection.common.until = &c->until;
        return cli_start(c->cli, "until", value, &c->until);
    case OPT_UNTIL_END:
        c->selection.common.until_end = true;
        return true;
    case OPT_KEY_AS:
        return take_decode_as(c->cli, "key-as", value, &c->decoder.key_as);
    case OPT_VALUE_AS:
        return take_decode_as(c->cli, "value-as", value, &c->decoder.value_as);
    case CLI_OPT_REGISTRY:
    case CLI_OPT_REGISTRY_CA:
    case CLI_OPT_REGISTRY_USER:
    case CLI_OPT_REGISTRY_PASSWORD_FILE:
        return cli_decoder_option(&c->decoder, option, value);
    case OPT_EXEC:
    case OPT_EXEC_TIMEOUT:
    case OPT_BATCH_BYTES:
    case OPT_BATCH_RECORDS:
        return take_exec_option(c->cli, &c->exec, option, value);
    case OPT_FORMAT:
        texts->format = value;
        return true;
    case OPT_COLUMNS:
        texts->columns = value;
        return true;
    case OPT_CSV_SEPARATOR:
        return cli_csv_separator(c->cli, value, &texts->csv_separator);
    case OPT_CSV_VERBATIM:
        c->is_verbatim = true;
        return true;
    case OPT_DELIMITER:
        texts->delimiter = value;
        return true;
    default:
        c->quiet = true;
        return true;
    }
}

/* Compare two times or two offsets. Other positions are not known yet, and give false. */
static bool is_before(const struct sti_assigned *a, const struct sti_assigned *b)
{
    if (a->timestamp_ms >= 0) {
        return a->timestamp_ms < b->timestamp_ms;
    }
    return a->offset >= 0 && a->offset < b->offset;
}

/* True if no topic has a record between --from and the end of the read. */
static bool is_empty_range(const struct consume *c)
{
    const struct sti_assigned *from = &c->selection.from, *until = c->selection.common.until;

    if (from->timestamp_ms < 0 && from->offset == STI_START_END) {
        return c->selection.common.until_end;
    }
    if (until == NULL) {
        return false;
    }
    if (until->timestamp_ms >= 0) {
        return until->timestamp_ms == from->timestamp_ms;
    }
    return until->offset == STI_START_BEGINNING ||
           (from->timestamp_ms < 0 && until->offset == from->offset);
}

/* Let a time in --until select records, and not end the partitions. A group would then commit
 * records that it has not printed, and --last counts back from a position. */
static void time_range_set(struct consume *c)
{
    struct selection *s = &c->selection;

    c->has_time_range = s->common.until != NULL && c->until.timestamp_ms >= 0 &&
                        s->common.group == NULL && s->last < 0;
    if (c->has_time_range) {
        s->common.until = NULL;
    }
}

/* True if a pattern has a range such as [0-9], which the servers do not know. */
static bool has_bracket(const struct selection *s)
{
    for (size_t i = 0; i < s->word_count; i++) {
        if (strchr(s->words[i], '[') != NULL) {
            return true;
        }
    }
    return false;
}

/* Return true if the options are consistent; otherwise print a usage error. */
static bool check(const struct consume *c)
{
    const struct selection *s = &c->selection;
    bool group = s->common.group != NULL;

    const char *wrong = NULL;
    if (group && s->range_count > 0) {
        wrong = "--partition does not go with --group, which assigns partitions";
    } else if (group && c->selection.last >= 0) {
        wrong = "--last does not go with --group, which continues at its committed offsets";
    } else if (c->exec.command != NULL && !group) {
        wrong = "--exec needs --group, which stores what the command has taken";
    } else if (c->exec.command != NULL && c->quiet) {
        wrong = "--quiet does not go with --exec, which gives the records to its command";
    } else if (c->exec.command == NULL && c->exec.has_limits) {
        wrong = "--batch-bytes, --batch-records and --exec-timeout need --exec";
    } else if (c->has_from && c->selection.last >= 0) {
        wrong = "give --from or --last, not both";
    } else if (selection_is_left_to_group(s) && has_bracket(s)) {
        wrong = "with --group, a pattern may have only the wildcards * and ?";
    } else if (c->selection.common.until != NULL && is_before(&c->until, &c->selection.from)) {
        wrong = "--until is before --from";
    } else if (!group && is_empty_range(c)) {
        wrong = "the read would stop where it starts: give an earlier --from, or a later --until";
    } else if (s->word_count == 0) {
        wrong = "the name of the topic is missing";
    }

    if (wrong != NULL) {
        (void)cli_usage(c->cli, "%s", wrong);
    }
    return wrong == NULL;
}

static bool prints_to_terminal(const struct consume *c)
{
    return c->exec.command == NULL && isatty(STDOUT_FILENO);
}

/* Without --format, a record is printed with its topic if it could be from several, as grep does
 * with files. */
static const char *default_format(const struct consume *c)
{
    const struct selection *s = &c->selection;
    if (c->cli->json) {
        return "json";
    }

    /* Scripts that read one pattern as a group rely on getting only the values. */
    bool is_script = s->common.group != NULL && !prints_to_terminal(c);
    bool is_ambiguous = s->word_count > 1 || (s->pattern_count > 0 && !is_script);
    return is_ambiguous ? "%t\t%v" : "value";
}

/* Set c->format, and for CSV c->csv. Returns false after printing a usage error. */
static bool format_set(struct consume *c, const struct texts *texts)
{
    const char *text = texts->format != NULL ? texts->format : default_format(c);
    bool is_csv = strcmp(text, "csv") == 0;

    if (is_csv && texts->columns == NULL) {
        (void)cli_usage(c->cli, "--format csv needs --columns, such as key,total,customer.city");
        return false;
    }
    if (!is_csv && (texts->columns != NULL || texts->csv_separator != '\0' || c->is_verbatim)) {
        (void)cli_usage(c->cli, "--columns, --csv-separator and --csv-verbatim need --format csv");
        return false;
    }

    c->format =
        cli_format_parse(c->cli, is_csv ? "value" : text, texts->delimiter, prints_to_terminal(c));
    if (c->format == NULL) {
        return false;
    }
    if (c->exec.command != NULL && c->exec.batch_records > 1) {
        cli_format_keep_apart(c->format);
    }

    if (is_csv) {
        char separator = texts->csv_separator != '\0' ? texts->csv_separator : ',';
        c->csv = csv_output_new(c->cli, texts->columns, separator, c->is_verbatim);
    }
    return !is_csv || c->csv != NULL;
}

static int run(struct cli *cli, int argc, char **argv)
{
    struct consume *c = xcalloc(1, sizeof *c);
    struct texts texts = {0};
    int status = CLI_FAILED, option;

    c->cli = cli;
    c->selection.cli = cli;
    c->count = c->selection.last = -1;
    c->matches = json_object();
    c->parallel = 1;
    c->pipe.fd = STDOUT_FILENO;
    c->exec = (struct exec_options){.timeout_ms = EXEC_TIMEOUT_MS_DEFAULT,
                                    .batch_bytes = BATCH_BYTES_DEFAULT,
                                    .batch_records = INT64_MAX};
    c->selection.from = (struct sti_assigned){.offset = STI_START_END, .timestamp_ms = -1};
    pthread_mutex_init(&c->mu, NULL);

    cli->arguments = argc;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        c->has_from = c->has_from || option == OPT_FROM;
        if (!take_option(c, &texts, option, optarg)) {
            status = CLI_USAGE;
            option = CLI_MUST_EXIT;
            break;
        }
    }

    /* A read from the end to the end would make the topic seem empty. A group has its offsets. */
    bool ends_alone = c->selection.common.until_end && c->selection.common.group == NULL;
    if ((c->selection.common.until != NULL || ends_alone) && !c->has_from) {
        c->selection.from.offset = STI_START_BEGINNING;
    }

    if (option != CLI_MUST_EXIT) {
        while (optind < argc) {
            selection_add_topics(&c->selection, argv[optind++]);
        }

        status = CLI_USAGE;
        if (check(c) && format_set(c, &texts)) {
            time_range_set(c);

            bool needs_schemas = c->filter != NULL || c->exec.command != NULL;
            c->decoder.is_strict = needs_schemas && c->selection.common.group != NULL;
            status = cli_decoder_open(cli, &c->decoder);
        }
        if (status == CLI_OK) {
            /* Only the lookups of the library show the new partitions of a named topic. */
            const struct selection *s = &c->selection;
            bool may_grow = s->range_count == 0 && s->word_count > s->pattern_count;
            cli->refresh_ms = consume_follows(c) && may_grow ? REFRESH_MS : 0;
            status = cli_connect(cli) == CLI_OK ? consume_run(c) : CLI_FAILED;
        }

        csv_output_free(c->csv);
        cli_format_free(c->format);
        cli_decoder_close(&c->decoder);
    }

    pthread_mutex_destroy(&c->mu);
    cli_filter_free(c->filter);
    json_decref(c->matches);
    selection_fini(&c->selection);
    free(c);
    return status;
}

static const struct cli_option consume_options[] = {
    {"topic", "T", OPT_TOPIC, "a topic or a pattern, also just T; repeatable, or with commas"},
    {"name", "T", OPT_TOPIC, NULL},
    {"partition", "P", OPT_PARTITION, "only these partitions of each topic: 3, or 0,2,4-7"},
    {"from", "W", OPT_FROM, CLI_START_HELP " (default end: new records only)"},
    {"last", "N", OPT_LAST, "start N records before the end of each partition"},
    {"count", "N", OPT_COUNT, "stop after N records"},
    {"until-end", NULL, OPT_UNTIL_END,
     "stop at what was the end when the command started; see also --isolation. Without a group, "
     "--from then defaults to beginning"},
    {"until", "W", OPT_UNTIL,
     "like --until-end, but only the records before this offset or time. Timestamps can be out of "
     "order, so a time still reads to the end; with --group or --last, it stops at the first later "
     "record. "
     "--from then defaults to beginning"},
    {"filter", "FILTER", OPT_FILTER,
     "print and count only the records that match; repeatable, and all must match. A group commits "
     "the other records too, but stops at one that the filter cannot read"},
    {"group", "G", OPT_GROUP,
     "read as a member of this consumer group, which stores how far it has read. --from applies to "
     "topics that are new to the group"},
    {"exec", "COMMAND", OPT_EXEC,
     "with --group: run this shell command for each batch, with the records as its standard input. "
     "The batch is committed if the command exits with status 0 and leaves no input in the pipe, "
     "even if it has only read ahead, as head does. Otherwise consume fails, and the group reads "
     "the batch again"},
    {"batch-bytes", "B", OPT_BATCH_BYTES,
     "with --exec: limit of a batch; a larger record goes alone (default 1M)"},
    {"batch-records", "N", OPT_BATCH_RECORDS,
     "with --exec: limit of the records in a batch (default: unlimited)"},
    {"exec-timeout", "D", OPT_EXEC_TIMEOUT,
     "kill the command of --exec if a batch takes longer than this (default 5m)"},
    {"isolation", "I", OPT_ISOLATION,
     "committed: skip aborted records, and read only up to the oldest open transaction; "
     "uncommitted: read all records (default committed)"},
    {"parallel", "N", OPT_PARALLEL,
     "number of parallel readers, or members of the group (default 1)"},
    {"format", "F", OPT_FORMAT,
     "value (default), json, csv, or a pattern: %t topic, %p partition, %o offset, %k key, %v "
     "value, %h "
     "headers as a=1,b=2, %h{NAME} the value of one header, %d time in ISO 8601 (UTC), %T time in "
     "milliseconds since 1970, %% a percent sign"},
    {"columns", "A,B", OPT_COLUMNS,
     "with csv: fields of the value such as total or customer.city, key, value, key.FIELD, "
     "header.NAME, %t, %p, %o, %d or %T"},
    {"csv-separator", "C", OPT_CSV_SEPARATOR, "with csv: the character between cells (default ,)"},
    {"csv-verbatim", NULL, OPT_CSV_VERBATIM,
     "with csv: write for a program. By default, a text that a spreadsheet would run or change, "
     "such "
     "as =1+1 or 007, gets an apostrophe before it, and a file gets a byte order mark"},
    {"delimiter", "S", OPT_DELIMITER,
     "print S after each record instead of a newline; '' prints nothing"},
    CLI_REGISTRY_OPTIONS(
        "show Avro, JSON Schema and Protobuf records as JSON, with the schemas of "
        "this registry (default: that of the profile, or else the cluster's own; '' for none)"),
    {"key-as", "A", OPT_KEY_AS,
     "auto (default): by its schema, if there is a registry; bytes: unchanged; integer: signed and "
     "big-endian"},
    {"value-as", "A", OPT_VALUE_AS, "like --key-as, for values"},
    {"quiet", NULL, OPT_QUIET, "print no records, only the summary"},
    {0},
};
const struct cli_command cli_consume = {
    "consume", "read records of topics",
    "A pattern has * and ?, as in the shell; put it in quotes. It skips internal topics. Without "
    "--until-end, a topic that is created later is read from its beginning. Records are in order "
    "only within a partition.\n"
    "With several topics or a pattern, the default format is '%t\\t%v', which starts each line "
    "with the topic. A group with one pattern does that only on a terminal.\n\n"
    "--format and --delimiter accept the escapes \\n, \\t, \\r, \\0, \\xHH and \\\\. In JSON a key "
    "or\n"
    "value that is not UTF-8 becomes key_base64 or value_base64. On a terminal, control\n"
    "characters in records are escaped, except for newlines and tabs.\n"
    "A key or value that cannot be decoded is printed unchanged. The reason is in a warning,\n"
    "or in JSON in key_error or value_error.\n"
    "A filter compares FIELD, key, value, key.FIELD or header.NAME with =, !=, <, <=, >, >= or\n"
    "~ (contains, ignoring the case of A to Z). FIELD is a path in the value's JSON, such as\n"
    "items.0.price; without the index, any element may match. A word or a quoted text alone is\n"
    "found in the key, the value and the headers. Join these with and, or, not and parentheses.\n"
    "Numbers are compared exactly, and times in ISO 8601 as times (default zone: UTC).\n"
    "Put a text or name that looks like an expression in JSON's quotes: "
    "'\"first name\" ~ \"a or b\"'.\n"
    "A group commits a record when the reader of its pipe has taken it. Most programs read ahead, "
    "so only --exec is safe if they fail. Its batch starts when it is full, or after about a "
    "second. Each --parallel member runs "
    "one command at a time. An interrupt waits for the running commands; a second one ends them.\n"
    "--exec stops at a record that contains the delimiter, but writes indented JSON as one line. "
    "CSV has a header in each batch, and none if it is appended to a file.\n"
    "With --count or --until-end, an outage of --timeout-ms is an error. Otherwise the command\n"
    "warns and keeps trying.\n"
    "A summary follows on standard error; with --json it is the last line of standard output.\n"
    "Its latency is the time from a record's timestamp to its receipt.\n\n"
    "Example:\n"
    "  streamit consume orders --from beginning --until-end --format '%p %o %k=%v'\n"
    "  streamit consume orders --from -2h --until -1h --filter value.status=PAID\n"
    "  streamit consume orders --until-end --filter 'total > 490 or vip = true'\n"
    "  streamit consume orders --last 10 --until-end\n"
    "  streamit consume orders --until-end --format csv --columns %d,key,value\n"
    "  streamit consume orders --group zip --until-end --exec 'gzip >> orders.gz'\n"
    "  streamit consume 'order*' --partition 0-2 --from 2026-12-18 --until-end\n",
    run, consume_options};
