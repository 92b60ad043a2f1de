/* cmd_failed.c -- lists, retries and discards the failed records of a queue group.
 *
 * The group's description says which partitions have any. Their leaders do the rest.
 */
#include <string.h>

#include "cli.h"
#include "streamit/queues.h"

enum { OPT_GROUP = CLI_OPT_OWN, OPT_PARTITION, OPT_OFFSET, OPT_ALL };

struct selection {
    enum sti_admin_failed_action action;
    const char *group;
    const char *topic;         /* NULL: all */
    int64_t partition, offset; /* -1: all */
};

/* Returns CLI_CONTINUE or the exit status. */
static int parse(struct cli *cli, int argc, char **argv, struct selection *s)
{
    bool all = false;
    int status, option;

    cli->arguments = 1;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        bool valid = true;
        if (option == OPT_GROUP) {
            s->group = optarg;
            cli->arguments = 0;
        } else if (option == OPT_ALL) {
            all = true;
        } else if (option == OPT_OFFSET) {
            valid = cli_number(cli, "offset", optarg, 0, INT64_MAX, &s->offset);
        } else {
            valid = cli_number(cli, "partition", optarg, 0, INT32_MAX, &s->partition);
        }

        if (!valid) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (s->group == NULL && optind < argc) {
        s->group = argv[optind];
    }
    s->topic = cli->topic;

    if (s->group == NULL) {
        return cli_usage(cli, "the name of the group is missing");
    }
    if (s->partition >= 0 && s->topic == NULL) {
        return cli_usage(cli, "--partition needs --topic");
    }
    if (s->offset >= 0 && s->partition < 0) {
        return cli_usage(cli, "--offset needs --topic and --partition");
    }
    if (s->action == STI_FAILED_DISCARD && all == (s->offset >= 0)) {
        return cli_usage(cli, "give either --offset or --all");
    }

    return cli_connect(cli) == CLI_OK ? CLI_CONTINUE : CLI_FAILED;
}

/* Apply the action in one partition, and append a row for each run of a list, or else one in all. */
static int partition_run(const struct cli *cli, const struct selection *s,
                         const struct sti_admin_group_offset *p, json_t *rows, int64_t *total,
                         struct sti_err *err)
{
    struct sti_admin_run offsets = {.first = 0, .last = INT64_MAX};
    if (s->offset >= 0) {
        offsets = (struct sti_admin_run){.first = s->offset, .last = s->offset};
    }

    for (int64_t left = 1; left > 0;) {
        struct sti_admin_failed *failed = NULL;
        int rc = sti_admin_failed_records(cli->client, s->group, p->topic, p->partition, offsets,
                                          s->action, &failed, err);
        if (rc != STI_OK) {
            return rc;
        }

        bool lists = s->action == STI_FAILED_LIST && failed->run_count > 0;
        left = lists ? failed->count : 0;
        for (size_t i = 0; lists && i < failed->run_count; i++) {
            const struct sti_admin_run *run = &failed->runs[i];
            json_int_t count = run->last - run->first + 1;
            json_array_append_new(rows, json_pack("{s:s,s:i,s:I,s:I}", "topic", p->topic,
                                                  "partition", p->partition, "offset",
                                                  (json_int_t)run->first, "records", count));
            offsets.first = run->last + 1;
            left -= count;
        }

        if (!lists && failed->count > 0) {
            json_array_append_new(rows,
                                  json_pack("{s:s,s:i,s:I}", "topic", p->topic, "partition",
                                            p->partition, "records", (json_int_t)failed->count));
        }

        *total += failed->count - left;
        sti_admin_failed_free(failed);
    }

    return STI_OK;
}

static int group_run(const struct cli *cli, const struct selection *s,
                     const struct sti_admin_group_description *group, json_t *rows, int64_t *total,
                     struct sti_err *err)
{
    const struct sti_admin_queue *queue = sti_admin_group_queue(group);
    bool has_match = s->topic == NULL;
    int rc = STI_OK;

    if (queue == NULL) {
        return sti_err_set(err, STI_E_PRECONDITION, "%.80s is a consumer group, not a queue group",
                           s->group);
    }

    for (size_t i = 0; rc == STI_OK && i < group->offset_count; i++) {
        const struct sti_admin_group_offset *p = &group->offsets[i];
        bool matches = (s->topic == NULL || strcmp(p->topic, s->topic) == 0) &&
                       (s->partition < 0 || p->partition == s->partition);
        has_match = has_match || matches;
        if (matches && queue->failed[i] > 0) {
            rc = partition_run(cli, s, p, rows, total, err);
        }
    }

    if (!has_match) {
        return sti_err_set(err, STI_E_NOT_FOUND, "group %.80s has not read %s%.100s", s->group,
                           s->partition < 0 ? "" : "this partition of ", s->topic);
    }
    if (rc == STI_OK && s->offset >= 0 && *total == 0) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "offset %lld is not a failed record of group %.80s",
                           (long long)s->offset, s->group);
    }
    return rc;
}

static void print(const struct cli *cli, const struct selection *s, json_t *rows, int64_t total)
{
    static const struct cli_column columns[] = {{"TOPIC", "topic", CLI_COLUMN_CUT},
                                                {"PARTITION", "partition", 0},
                                                {"OFFSET", "offset", 0},
                                                {"RECORDS", "records", 0},
                                                {NULL, NULL, 0}};
    bool lists = s->action == STI_FAILED_LIST;

    if (cli->json) {
        cli_print_json(json_pack("{s:o,s:I,s:O}", "group", cli_json_name(s->group), "records",
                                 (json_int_t)total, lists ? "runs" : "partitions", rows));
    } else if (total == 0) {
        puts("no failed records");
    } else if (lists) {
        cli_print_table(rows, columns);
    } else {
        printf("%s %lld failed record%s\n", s->action == STI_FAILED_RETRY ? "retried" : "discarded",
               (long long)total, total == 1 ? "" : "s");
    }
}

static int run(struct cli *cli, int argc, char **argv, enum sti_admin_failed_action action)
{
    struct selection s = {.action = action, .partition = -1, .offset = -1};
    struct sti_admin_group_description *group = NULL;
    struct sti_err err;
    int64_t total = 0;

    int status = parse(cli, argc, argv, &s);
    if (status != CLI_CONTINUE) {
        return status;
    }

    json_t *rows = json_array();
    int rc = sti_admin_describe_group(cli->client, s.group, &group, &err);
    if (rc == STI_OK) {
        rc = group_run(cli, &s, group, rows, &total, &err);
    }

    /* What was done before a failure is still reported. */
    if (rc == STI_OK || total > 0) {
        print(cli, &s, rows, total);
    }

    json_decref(rows);
    sti_admin_group_description_free(group);
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

static int run_list(struct cli *cli, int argc, char **argv)
{
    return run(cli, argc, argv, STI_FAILED_LIST);
}

static int run_retry(struct cli *cli, int argc, char **argv)
{
    return run(cli, argc, argv, STI_FAILED_RETRY);
}

static int run_discard(struct cli *cli, int argc, char **argv)
{
    return run(cli, argc, argv, STI_FAILED_DISCARD);
}

#define SELECTING_OPTIONS                                                                          \
    {"group", "G", OPT_GROUP, "the group, also just G"},                                           \
        CLI_TOPIC_OPTIONS_WITH("only this topic (default: all that you may describe)"),            \
        {"partition", "P", OPT_PARTITION, "only this partition (default: all of the topic)"},      \
    {                                                                                              \
        "offset", "N", OPT_OFFSET, "only this record of the partition"                             \
    }

static const struct cli_option options[] = {SELECTING_OPTIONS, {0}};
static const struct cli_option discard_options[] = {
    SELECTING_OPTIONS, {"all", NULL, OPT_ALL, "instead of --offset: all failed records"}, {0}};

const struct cli_command cli_list_failed = {
    "group failed", "list the records that a queue group has given up",
    "A record fails when it is rejected or has used up its deliveries, and the group has no "
    "dead-letter topic, or it is too large for that. It "
    "waits for `group retry` or `group discard`, as long as its topic keeps it.\n"
    "Each row stands for RECORDS consecutive records from OFFSET on. `consume` prints them.\n\n"
    "Example:\n"
    "  streamit group failed workers\n"
    "  streamit consume jobs --partition 0 --from 17 --count 1\n",
    run_list, options};

const struct cli_command cli_retry_failed = {
    "group retry", "deliver the failed records of a queue group again",
    "Each record gets all its deliveries again. Workers can keep running. Other groups are not "
    "affected.\n\n"
    "Example:\n"
    "  streamit group retry workers\n",
    run_retry, options};

const struct cli_command cli_discard_failed = {
    "group discard", "finish failed records of a queue group without a retry",
    "The records stay in their topic, but `group retry` no longer finds them.\n\n"
    "Example:\n"
    "  streamit group discard workers --topic jobs --partition 0 --offset 17\n",
    run_discard, discard_options};
