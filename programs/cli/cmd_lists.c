/* cmd_lists.c -- `topic list` and `group list`.
 *
 * Both get the names first, and then describe many items at a time for their sizes or lag. A topic
 * needs no description if the first node leads all of it. The lag that coordinators keep for the
 * metrics would be cheaper, but is out of date for idle groups.
 * A description that fails, or for which no time is left, costs only the figures of its own row.
 */
#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>

#include "call.h"
#include "lib/base/xalloc.h"
#include "parallel.h"
#include "streamit/minmax.h"

enum { OPT_QUIET = CLI_OPT_OWN, OPT_SORT };
enum { FIGURES_WAIT_MS = 5000, COLUMNS_MAX = 8 };
enum { FEW_TOPICS = 32, SMALL_PART = 4 };
enum { OUTAGE_WAIT_MS = 2000 /* for one figure, if the list is incomplete */ };

struct listing;

/* What differs between topics and groups. */
struct list_kind {
    const char *key;                        /* of the array in JSON */
    const char *figure;                     /* the field that --sort can name */
    struct cli_column columns[COLUMNS_MAX]; /* the first one has the name */

    const char *scope; /* what the rights of a user may hide from the figures, or NULL */

    /* Append a row for each item. Its figures are null. If items may be missing, the result is
     * STI_OK, and err->msg has the reason. */
    int (*list)(const struct cli *cli, json_t *rows, struct sti_err *err);
    /* Look up what all rows need, before they are measured. It may set the figures of some. */
    int (*prepare)(struct listing *list, struct sti_err *err);
    /* Set the figures of a row. Runs on several threads at once. */
    int (*measure)(const struct listing *list, const char *name, json_t *row, struct sti_err *err);
};

struct listing {
    struct cli *cli;
    const struct list_kind *kind;
    json_t **rows; /* borrowed: those that match a pattern */
    size_t count, total; /* of these, and of all rows */
    uint64_t due_us;
    const char *incomplete;   /* why items may be missing, or NULL */
    json_t *partition_counts; /* for groups: by the name of the topic */
};

static const char *name_of(const struct listing *list, const json_t *row)
{
    return json_string_value(json_object_get(row, list->kind->columns[0].key));
}

/* Store the sum over the `counted` partitions, and say if others are `missing` from it. */
static void sum_set(json_t *row, const char *key, int64_t sum, size_t counted, size_t missing)
{
    if (counted > 0) {
        json_object_set_new(row, key, json_integer(sum));
    }
    if (missing > 0) {
        json_object_set_new(
            row, "incomplete",
            json_sprintf("%zu of %zu partitions unavailable", missing, counted + missing));
    }
}

static int row_measure(void *ctx, size_t i, void **result, struct sti_err *err)
{
    const struct listing *list = ctx;
    json_t *row = list->rows[i];
    (void)result;

    if (!json_is_null(json_object_get(row, list->kind->figure))) {
        return STI_OK;
    }
    if (cli_now_us() >= list->due_us) {
        json_object_set_new(row, "incomplete", json_string("timed out: raise --timeout-ms"));
        return STI_OK;
    }

    int rc = list->kind->measure(list, name_of(list, row), row, err);
    if (rc != STI_OK) {
        json_object_set_new(row, "incomplete", json_string(sti_status_name(rc)));
    }
    return STI_OK;
}

static void list_measure(struct listing *list)
{
    struct cli *cli = list->cli;
    struct cli impatient = *cli;
    struct sti_err ignored;

    /* While coordinators are unavailable, a single lookup would use up the whole timeout. */
    impatient.timeout_ms = OUTAGE_WAIT_MS;
    if (list->incomplete != NULL && !cli->timeout_given &&
        cli_client_new(&impatient, &impatient.client) == CLI_OK) {
        list->cli = &impatient;
    }

    uint64_t wait_ms = cli->timeout_given ? cli->timeout_ms : FIGURES_WAIT_MS;
    list->due_us = cli_now_us() + wait_ms * 1000u;

    /* The names are worth printing even without any figure. */
    int rc = list->kind->prepare(list, &ignored);
    if (rc == STI_OK) {
        (void)cli_parallel(list->count, row_measure, NULL, list, &ignored);
    }
    for (size_t i = 0; rc != STI_OK && i < list->count; i++) {
        json_object_set_new(list->rows[i], "incomplete", json_string(sti_status_name(rc)));
    }

    if (list->cli != cli) {
        sti_client_free(impatient.client);
        list->cli = cli;
    }
}

static int by_figure(const void *left, const void *right, void *ctx)
{
    const struct listing *list = ctx;
    const json_t *a = *(json_t *const *)left, *b = *(json_t *const *)right;
    json_int_t of_a = json_integer_value(json_object_get(a, list->kind->figure));
    json_int_t of_b = json_integer_value(json_object_get(b, list->kind->figure));

    if (of_a != of_b) {
        return of_a > of_b ? -1 : 1;
    }
    return strcmp(name_of(list, a), name_of(list, b));
}

void cli_warn_incomplete(const char *reason)
{
    if (reason != NULL) {
        (void)fflush(stdout);
        cli_line(stderr, "warning: the list may be incomplete: %s", reason);
    }
}

/* A description does not say whether it hides anything, so each user who has logged in is told. */
static void scope_print(const struct listing *list)
{
    const struct cli_credentials *credentials = list->cli->credentials;
    bool has_login = credentials->secret != NULL ||
                     cli_or_env(credentials->certificate, "STREAMIT_TLS_CERTIFICATE") != NULL;

    if (list->kind->scope != NULL && list->count > 0 && has_login) {
        (void)fflush(stdout);
        cli_line(stderr, "note: %s", list->kind->scope);
    }
}

static void list_print(const struct listing *list, bool quiet)
{
    struct cli_column columns[COLUMNS_MAX + 1] = {{0}};
    size_t count = 0;
    for (; list->kind->columns[count].heading != NULL; count++) {
        columns[count] = list->kind->columns[count];
    }

    json_t *rows = json_array();
    for (size_t i = 0; i < list->count; i++) {
        json_array_append(rows, list->rows[i]);
        if (json_object_get(list->rows[i], "incomplete") != NULL) {
            columns[count] = (struct cli_column){"INCOMPLETE", "incomplete", CLI_COLUMN_CUT};
        }
    }

    if (list->cli->json) {
        cli_print_json(
            json_pack("{s:O,s:s*}", list->kind->key, rows, "incomplete", list->incomplete));
    } else if (quiet) {
        for (size_t i = 0; i < list->count; i++) {
            cli_line(stdout, "%s", name_of(list, list->rows[i]));
        }
    } else {
        cli_print_table(rows, columns);
        scope_print(list);
    }
    json_decref(rows);

    cli_warn_incomplete(list->incomplete);
}

/* Without patterns, every name is wanted. */
static bool is_wanted(const char *name, char *const *patterns, int count)
{
    for (int i = 0; i < count; i++) {
        if (fnmatch(patterns[i], name, 0) == 0) {
            return true;
        }
    }
    return count == 0;
}

static int list_run(struct cli *cli, int argc, char **argv, const struct list_kind *kind)
{
    const char *const orders[] = {"name", kind->figure, NULL};
    bool quiet = false;
    int status, option, order = 0;

    cli->arguments = argc;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (option == OPT_QUIET) {
            quiet = true;
        } else if ((order = cli_word(cli, "sort", optarg, orders)) < 0) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    struct sti_err err = {.code = STI_OK};
    json_t *all = json_array();
    int rc = kind->list(cli, all, &err);
    if (rc != STI_OK) {
        json_decref(all);
        return cli_error(rc, &err);
    }

    struct listing list = {.cli = cli, .kind = kind, .total = json_array_size(all)};
    if (err.msg[0] != '\0') {
        list.incomplete = err.msg;
    }

    list.rows = xcalloc(json_array_size(all) + 1, sizeof(json_t *));
    for (size_t i = 0; i < json_array_size(all); i++) {
        json_t *row = json_array_get(all, i);
        if (is_wanted(name_of(&list, row), argv + optind, argc - optind)) {
            list.rows[list.count++] = row;
        }
    }

    bool sorts = order > 0;
    if (list.count > 0 && (!quiet || sorts)) {
        list_measure(&list);
    }
    if (sorts) {
        qsort_r(list.rows, list.count, sizeof(json_t *), by_figure, &list);
    }

    list_print(&list, quiet);

    free(list.rows);
    json_decref(list.partition_counts);
    json_decref(all);
    return CLI_OK;
}

/* ---- topics ---- */

static int topics_list(const struct cli *cli, json_t *rows, struct sti_err *err)
{
    struct sti_admin_topics *topics;
    int rc = sti_admin_list_topics(cli->client, &topics, err);
    if (rc != STI_OK) {
        return rc;
    }

    for (size_t i = 0; i < topics->count; i++) {
        const struct sti_admin_topic *t = &topics->topics[i];
        char id[37];
        cli_uuid(t->topic_id, id);
        json_array_append_new(rows, json_pack("{s:s,s:s,s:i,s:i,s:n}", "name", t->name, "topic_id",
                                              id, "partitions", t->partitions, "replication",
                                              t->replication, "bytes"));
    }

    sti_admin_topics_free(topics);
    return STI_OK;
}

/* Take the sizes that one node knows. It measures all topics, so for a small part of them their
 * descriptions cost less. Those also follow a failure. */
static int topics_prepare(struct listing *list, struct sti_err *err)
{
    Streamit__V1__ListTopicsRequest request = STREAMIT__V1__LIST_TOPICS_REQUEST__INIT;
    json_t *response;

    request.sizes = true;
    if (list->count <= FEW_TOPICS || list->count < list->total / SMALL_PART ||
        cli_try_call(list->cli, "ListTopics", &request.base, STI_CALL_IDEMPOTENT, &response, err) !=
            STI_OK) {
        return STI_OK;
    }

    const json_t *topics = json_object_get(response, "topics");
    json_t *sizes = json_object();
    for (size_t i = 0; i < json_array_size(topics); i++) {
        const json_t *topic = json_array_get(topics, i);
        json_object_set(sizes, json_string_value(json_object_get(topic, "name")),
                        json_object_get(topic, "bytes"));
    }

    for (size_t i = 0; i < list->count; i++) {
        json_t *bytes = json_object_get(sizes, name_of(list, list->rows[i]));
        if (json_is_integer(bytes)) {
            json_object_set(list->rows[i], "bytes", bytes);
        }
    }

    json_decref(sizes);
    json_decref(response);
    return STI_OK;
}

static int topic_measure(const struct listing *list, const char *name, json_t *row,
                         struct sti_err *err)
{
    struct sti_admin_description *topic;
    int rc = sti_admin_describe_topic(list->cli->client, name, &topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    uint64_t bytes = 0;
    size_t counted = 0;
    for (size_t i = 0; i < topic->partition_count; i++) {
        if (topic->partitions[i].log_end >= 0) {
            bytes += topic->partitions[i].bytes;
            counted++;
        }
    }

    sum_set(row, "bytes", (int64_t)bytes, counted, topic->partition_count - counted);
    sti_admin_description_free(topic);
    return STI_OK;
}

static int run_topics(struct cli *cli, int argc, char **argv)
{
    static const struct list_kind topics = {
        .key = "topics",
        .figure = "bytes",
        .columns = {{"TOPIC", "name", CLI_COLUMN_CUT},
                    {"PARTITIONS", "partitions", 0},
                    {"REPLICATION", "replication", 0},
                    {"BYTES", "bytes", 0},
                    {"ID", "topic_id", CLI_COLUMN_OPTIONAL}},
        .list = topics_list,
        .prepare = topics_prepare,
        .measure = topic_measure,
    };
    return list_run(cli, argc, argv, &topics);
}

/* ---- groups ---- */

static int groups_list(const struct cli *cli, json_t *rows, struct sti_err *err)
{
    struct sti_admin_groups *groups;
    int rc = sti_admin_list_groups(cli->client, &groups, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* In JSON, only a queue group has a type. */
    const char *consumer = cli->json ? NULL : "consumer";
    for (size_t i = 0; i < groups->count; i++) {
        const struct sti_admin_group *g = &groups->groups[i];
        json_array_append_new(rows, json_pack("{s:s,s:s,s:i,s:s*,s:n,s:n}", "group", g->name,
                                              "state", g->state, "members", g->members, "type",
                                              g->is_queue ? "queue" : consumer, "lag", "lag_s"));
    }

    if (groups->incomplete != NULL) {
        (void)sti_err_set(err, STI_OK, "%s", groups->incomplete);
    }

    sti_admin_groups_free(groups);
    return STI_OK;
}

static int groups_prepare(struct listing *list, struct sti_err *err)
{
    struct sti_admin_topics *topics;
    int rc = sti_admin_list_topics(list->cli->client, &topics, err);
    if (rc != STI_OK) {
        return rc;
    }

    list->partition_counts = json_object();
    for (size_t i = 0; i < topics->count; i++) {
        json_object_set_new(list->partition_counts, topics->topics[i].name,
                            json_integer(topics->topics[i].partitions));
    }

    sti_admin_topics_free(topics);
    return STI_OK;
}

/* Count the partitions of a group's topics that its description does not list. They have no offset,
 * and no member subscribes to them. */
static size_t unlisted_count(const struct listing *list,
                             const struct sti_admin_group_description *group)
{
    size_t unlisted = 0, first = 0;

    /* The partitions of one topic follow each other. */
    for (size_t i = 1; i <= group->offset_count; i++) {
        const char *topic = group->offsets[first].topic;
        if (i == group->offset_count || strcmp(group->offsets[i].topic, topic) != 0) {
            size_t all = (size_t)json_integer_value(json_object_get(list->partition_counts, topic));
            unlisted += all - MIN(all, i - first);
            first = i;
        }
    }
    return unlisted;
}

static int group_measure(const struct listing *list, const char *name, json_t *row,
                         struct sti_err *err)
{
    struct sti_admin_group_description *group;
    int rc = sti_admin_describe_group(list->cli->client, name, &group, err);
    if (rc != STI_OK) {
        return rc;
    }

    int64_t lag = 0, lag_ms = -1;
    size_t unlisted = unlisted_count(list, group);
    size_t counted = 0, unavailable = 0, without_offset = unlisted;
    for (size_t i = 0; i < group->offset_count; i++) {
        const struct sti_admin_group_offset *p = &group->offsets[i];
        if (p->lag >= 0) {
            lag += p->lag;
            lag_ms = MAX(lag_ms, p->lag_ms);
            counted++;
        } else if (p->committed >= 0) {
            unavailable++;
        } else if (p->end != 0) { /* a partition that never had a record needs no offset */
            without_offset++;
        }
    }

    sum_set(row, "lag", lag, counted, unavailable);
    if (without_offset > 0) {
        json_object_set_new(
            row, "incomplete",
            json_sprintf("%zu of %zu partitions %swithout an offset", without_offset + unavailable,
                         group->offset_count + unlisted, unavailable > 0 ? "unavailable or " : ""));
    }
    if (lag_ms >= 0) {
        json_object_set_new(row, "lag_s", json_real((double)lag_ms / 1000.0));
    }

    sti_admin_group_description_free(group);
    return STI_OK;
}

static int run_groups(struct cli *cli, int argc, char **argv)
{
    static const struct list_kind groups = {
        .key = "groups",
        .figure = "lag",
        .columns = {{"GROUP", "group", CLI_COLUMN_CUT},
                    {"STATE", "state", 0},
                    {"MEMBERS", "members", 0},
                    {"TYPE", "type", CLI_COLUMN_OPTIONAL},
                    {"LAG", "lag", 0},
                    {"LAG_S", "lag_s", 0}},
        .scope = "the lag counts only the topics that you may describe",
        .list = groups_list,
        .prepare = groups_prepare,
        .measure = group_measure,
    };
    return list_run(cli, argc, argv, &groups);
}

/* ---- the commands ---- */

#define PATTERN_HELP "list only the names that match, with * and ?; repeatable"
#define QUIET_HELP   "print only the names"
#define INCOMPLETE_HELP                                                                            \
    "INCOMPLETE says why a figure is missing or too low. No more figures are looked up after "     \
    "5 s, unless you give --timeout-ms.\n\n"

static const struct cli_option list_topics_options[] = {
    {"PATTERN", NULL, CLI_ARGUMENT, PATTERN_HELP},
    {"sort", "name|bytes", OPT_SORT, "by name (default), or the largest topic first"},
    {"quiet", NULL, OPT_QUIET, QUIET_HELP},
    {0},
};
const struct cli_command cli_list_topics = {"topic list", "list the topics with their sizes",
                                            "BYTES counts one replica of each partition, without "
                                            "what is only in an object store.\n" INCOMPLETE_HELP
                                            "Example:\n"
                                            "  streamit topic list 'order*' --sort bytes\n",
                                            run_topics, list_topics_options};

static const struct cli_option list_groups_options[] = {
    {"PATTERN", NULL, CLI_ARGUMENT, PATTERN_HELP},
    {"sort", "name|lag", OPT_SORT, "by name (default), or the largest lag first"},
    {"quiet", NULL, OPT_QUIET, QUIET_HELP},
    {0},
};
const struct cli_command cli_list_groups = {
    "group list", "list the consumer and queue groups with their lag",
    "LAG counts the records after the committed offsets, in the topics that you may describe. "
    "LAG_S is the age of the oldest of them in seconds. Both leave out partitions without a "
    "committed offset.\n"
    "In JSON, only a queue group has \"type\". A group that has only settings is not "
    "listed.\n" INCOMPLETE_HELP "Example:\n"
    "  streamit group list --sort lag\n",
    run_groups, list_groups_options};
