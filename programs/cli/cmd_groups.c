/* cmd_groups.c -- describes, alters and resets a group. */
#include <stdlib.h>
#include <string.h>

#include "cli.h"
#include "group_shift.h"
#include "lib/base/xalloc.h"
#include "preview.h"
#include "streamit/lag.h"
#include "streamit/minmax.h"
#include "streamit/queues.h"

enum {
    OPT_GROUP = CLI_OPT_OWN,
    OPT_PARTITION,
    OPT_TO,
    OPT_TO_GROUP,
    OPT_SHIFT_BY,
    OPT_SKIP,
    OPT_EXPECT,
    OPT_DRY_RUN,
    OPT_YES,
    OPT_ONLY_TOPIC,
    OPT_CONFIG
};

/* ---- group describe ---- */

/* Get the group from --group, --name or the argument, and connect. Returns CLI_CONTINUE or
 * the exit status. `settings` receives each --config; it is NULL if the command has no such option.
 */
static int parse_name(struct cli *cli, int argc, char **argv, const char **name,
                      struct cli_settings *settings)
{
    int status, option;

    *name = NULL;
    cli->arguments = 1;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (option == OPT_GROUP) {
            *name = optarg;
            cli->arguments = 0;
        } else if (option == OPT_CONFIG) {
            if (!cli_setting_parse(cli, settings, optarg, true)) {
                return CLI_USAGE;
            }
        } else {
            return cli_usage(cli, "unknown option --topic");
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (*name == NULL && optind < argc) {
        *name = argv[optind];
    }
    if (*name == NULL) {
        return cli_usage(cli, "the name of the group is missing");
    }

    return cli_connect(cli) == CLI_OK ? CLI_CONTINUE : CLI_FAILED;
}

/* Return a JSON number, or null for a negative (unknown) value. */
static json_t *known(int64_t value)
{
    return value < 0 ? json_null() : json_integer(value);
}

static json_t *seconds(int64_t ms)
{
    return ms < 0 ? json_null() : json_real((double)ms / 1000.0);
}

/* Return the partitions that a member has for itself. A worker of a queue group has none. */
static json_t *reads_of(const struct sti_admin_group_description *g, const char *member)
{
    json_t *rows = json_array();

    for (size_t i = 0; i < g->offset_count; i++) {
        if (strcmp(g->offsets[i].member_id, member) == 0) {
            json_array_append_new(rows, json_pack("{s:s,s:i}", "topic", g->offsets[i].topic,
                                                  "partition", g->offsets[i].partition));
        }
    }
    return rows;
}

/* Print what follows the partitions of a queue group. */
static void queue_text(const struct sti_admin_group_description *g,
                       const struct sti_admin_queue *queue)
{
    long long waiting = 0, failed = 0;
    for (size_t i = 0; i < g->offset_count; i++) {
        waiting += queue->partitions[i].dead_waiting;
        failed += queue->failed[i];
    }

    putchar('\n');
    if (queue->config_count > 0) {
        cli_print_settings(queue->config, queue->config_count);
    } else {
        puts("the settings are not shown: you need describe_configs on the group");
    }

    if (waiting > 0) {
        printf("\n%lld dead letter%s not written yet; if that lasts, `streamit doctor` says why\n",
               waiting, waiting == 1 ? " is" : "s are");
    }
    if (failed > 0) {
        printf("\n%lld record%s failed; see `streamit group failed` and `streamit group retry`\n",
               failed, failed == 1 ? " has" : "s have");
    }
}

static void describe_text(const struct sti_admin_group_description *g, const json_t *members,
                          const json_t *partitions)
{
    static const struct cli_column of_members[] = {{"MEMBER", "id", CLI_COLUMN_CUT},
                                                   {"INSTANCE", "instance_id", CLI_COLUMN_CUT},
                                                   {"CLIENT", "client_id", CLI_COLUMN_CUT},
                                                   {"HOST", "host", CLI_COLUMN_CUT},
                                                   {NULL, NULL, 0}};
    static const struct cli_column of_partitions[] = {{"TOPIC", "topic", CLI_COLUMN_CUT},
                                                      {"PARTITION", "partition", 0},
                                                      {"COMMITTED", "committed", 0},
                                                      {"END", "end", 0},
                                                      {"LAG", "lag", 0},
                                                      {"LAG_S", "lag_s", 0},
                                                      {"MEMBER", "member", CLI_COLUMN_CUT},
                                                      {NULL, NULL, 0}};
    static const struct cli_column of_queues[] = {{"TOPIC", "topic", CLI_COLUMN_CUT},
                                                  {"PARTITION", "partition", 0},
                                                  {"COMMITTED", "committed", 0},
                                                  {"END", "end", 0},
                                                  {"LAG", "lag", 0},
                                                  {"LAG_S", "lag_s", 0},
                                                  {"UNFINISHED", "unfinished", 0},
                                                  {"DEAD", "dead", 0},
                                                  {"FAILED", "failed", 0},
                                                  {NULL, NULL, 0}};

    const struct sti_admin_queue *queue = sti_admin_group_queue(g);
    if (queue != NULL && queue->settings_only) {
        cli_line(stdout, "queue group %s has only settings; its first worker creates it", g->name);
    } else {
        cli_line(stdout, "%sgroup %s, %s, %zu member%s", queue == NULL ? "" : "queue ", g->name,
                 g->state, g->member_count, g->member_count == 1 ? "" : "s");
    }

    if (g->member_count > 0) {
        putchar('\n');
        cli_print_table(members, of_members);
    }

    if (g->offset_count > 0) {
        putchar('\n');
        cli_print_table(partitions, queue == NULL ? of_partitions : of_queues);
    }

    size_t setting_count;
    const struct sti_admin_config *settings = sti_admin_group_config(g, &setting_count);
    if (queue != NULL) {
        queue_text(g, queue);
    } else if (setting_count > 0) {
        putchar('\n');
        cli_print_settings(settings, setting_count);
    }

    const char *gap = "\n";
    for (size_t i = 0; i < g->offset_count; i++) {
        const struct sti_admin_group_offset *p = &g->offsets[i];
        if (p->read_status != STI_OK) {
            fputs(gap, stdout);
            cli_line(stdout, "the member cannot read %s-%d: %s", p->topic, p->partition,
                     sti_status_name(p->read_status));
            gap = "";
        }
    }
}

/* Return the causes of the lag. An offline transaction coordinator costs only the names. */
static json_t *causes_of(const struct cli *cli, const struct sti_admin_group_description *g)
{
    enum { NAMES_WAIT_MS = 5000 };
    struct sti_admin_transactions *open = NULL;
    struct cli impatient = *cli;
    impatient.timeout_ms = MIN(cli->timeout_ms, NAMES_WAIT_MS);

    if (sti_admin_group_lag_causes(g)->wait_count > 0 &&
        cli_client_new(&impatient, &impatient.client) == CLI_OK) {
        (void)sti_admin_list_transactions(impatient.client, NULL, 0, false, &open,
                                          &(struct sti_err){0});
        sti_client_free(impatient.client);
    }

    json_t *causes = cli_lag_causes(g, open);
    sti_admin_transactions_free(open);
    return causes;
}

static void describe_print(const struct cli *cli, const struct sti_admin_group_description *g)
{
    json_t *members = json_array(), *partitions = json_array(), *causes = causes_of(cli, g);
    const struct sti_admin_queue *queue = sti_admin_group_queue(g);

    for (size_t i = 0; i < g->member_count; i++) {
        const struct sti_admin_member *m = &g->members[i];
        json_array_append_new(members,
                              json_pack("{s:s,s:s,s:s,s:s,s:o}", "id", m->id, "instance_id",
                                        m->instance_id, "client_id", m->client_id, "host", m->host,
                                        "partitions", reads_of(g, m->id)));
    }

    for (size_t i = 0; i < g->offset_count; i++) {
        const struct sti_admin_group_offset *p = &g->offsets[i];
        const char *error = p->read_status == STI_OK ? NULL : sti_status_name(p->read_status);
        json_array_append_new(
            partitions,
            json_pack("{s:s,s:i,s:o,s:o,s:o,s:o,s:o,s:s*}", "topic", p->topic, "partition",
                      p->partition, "committed", known(p->committed), "end", known(p->end), "lag",
                      known(p->lag), "lag_s", seconds(p->lag_ms), "member",
                      p->member_id[0] == '\0' ? json_null() : json_string(p->member_id), "error",
                      error));

        if (queue != NULL) {
            const struct sti_admin_queue_partition *q = &queue->partitions[i];
            json_object_update_new(json_array_get(partitions, i),
                                   json_pack("{s:o,s:o,s:o,s:o}", "unfinished",
                                             known(q->unfinished), "dead", known(q->dead),
                                             "dead_waiting", known(q->dead_waiting), "failed",
                                             known(queue->failed[i])));
        }
    }

    if (cli->json) {
        size_t count;
        const struct sti_admin_config *settings = sti_admin_group_config(g, &count);
        json_t *config = count == 0 ? NULL : cli_settings_json(settings, count);
        cli_print_json(json_pack("{s:s,s:s*,s:s,s:i,s:O,s:O,s:o*,s:O*}", "group", g->name, "type",
                                 queue == NULL ? NULL : "queue", "state", g->state, "epoch",
                                 g->epoch, "members", members, "partitions", partitions, "config",
                                 config, "causes", json_array_size(causes) > 0 ? causes : NULL));
    } else {
        describe_text(g, members, partitions);
        for (size_t i = 0; i < json_array_size(causes); i++) {
            fputs(i == 0 ? "\n" : "", stdout);
            cli_line(stdout, "%s",
                     json_string_value(json_object_get(json_array_get(causes, i), "what")));
        }
    }

    json_decref(causes);
    json_decref(members);
    json_decref(partitions);
}

static int run_describe(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_group_description *group;
    struct sti_err err;
    const char *name;

    int status = parse_name(cli, argc, argv, &name, NULL);
    if (status != CLI_CONTINUE) {
        return status;
    }

    int rc = sti_admin_describe_group(cli->client, name, &group, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    describe_print(cli, group);
    sti_admin_group_description_free(group);
    return CLI_OK;
}

/* ---- group alter ---- */

/* @param group  NULL if it cannot be described */
static void warn_of_dead_letter_topic(struct sti_client *client,
                                      const struct sti_admin_group_description *group,
                                      const char *name)
{
    struct sti_admin_description *topic = NULL;
    if (sti_admin_describe_topic(client, name, &topic, &(struct sti_err){0}) ==
        STI_E_UNKNOWN_TOPIC) {
        cli_line(stderr, "warning: topic %s does not exist; create it for the dead letters", name);
    }

    sti_admin_description_free(topic);
    for (size_t i = 0; group != NULL && i < group->offset_count; i++) {
        if (strcmp(group->offsets[i].topic, name) == 0) {
            cli_line(stderr,
                     "warning: the workers get no more records of %s, because a group cannot read "
                     "its own dead-letter topic",
                     name);
            break;
        }
    }
}

/* Warn of settings that are valid, but probably a mistake. A lookup that fails gives no warning. */
static void warn_of_settings(const struct cli *cli, const char *name,
                             const struct cli_settings *settings)
{
    enum { LOOKUP_WAIT_MS = 5000 };
    struct sti_admin_group_description *group = NULL;
    struct cli impatient = *cli;
    impatient.timeout_ms = MIN(cli->timeout_ms, LOOKUP_WAIT_MS);

    if (cli_client_new(&impatient, &impatient.client) != CLI_OK) {
        return;
    }

    (void)sti_admin_describe_group(impatient.client, name, &group, &(struct sti_err){0});
    const struct sti_admin_queue *queue = group == NULL ? NULL : sti_admin_group_queue(group);
    bool exists = group != NULL && (queue == NULL || !queue->settings_only);

    for (const struct sti_admin_setting *row = settings->rows;
         row < settings->rows + settings->count; row++) {
        if (row->value == NULL) {
            continue;
        }

        bool is_for_queues = strncmp(row->key, "consumer.", strlen("consumer.")) != 0;
        if (exists && is_for_queues != (queue != NULL)) {
            cli_line(stderr, "warning: %s is a %s group, so %s has no effect", name,
                     queue != NULL ? "queue" : "consumer", row->key);
        } else if (strcmp(row->key, "errors.deadletterqueue.topic.name") == 0) {
            warn_of_dead_letter_topic(impatient.client, group, row->value);
        } else if (strcmp(row->key, "share.auto.offset.reset") == 0 && group != NULL &&
                   group->offset_count > 0) {
            cli_line(stderr,
                     "warning: group %s keeps the offsets that it has; `streamit group reset` "
                     "changes them",
                     name);
        }
    }

    sti_admin_group_description_free(group);
    sti_client_free(impatient.client);
}

static int run_alter(struct cli *cli, int argc, char **argv)
{
    struct cli_settings settings = {.count = 0};
    struct sti_err err;
    const char *name;

    int status = parse_name(cli, argc, argv, &name, &settings);
    if (status != CLI_CONTINUE) {
        return status;
    }
    if (settings.count == 0) {
        return cli_usage(cli, "nothing to alter: give --config");
    }

    int rc = sti_admin_alter_group(cli->client, name, settings.rows, settings.count, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:o}", "name", cli_json_name(name)));
    } else {
        cli_line(stdout, "altered group %s", name);
    }

    warn_of_settings(cli, name, &settings);
    return CLI_OK;
}

/* ---- group reset ---- */

/* Return the offset that a group has committed in the partition of `p`, or -1.
 * @param group  may be NULL */
static int64_t committed_in(const struct sti_admin_group_description *group,
                            const struct sti_admin_group_offset *p)
{
    for (size_t i = 0; group != NULL && i < group->offset_count; i++) {
        const struct sti_admin_group_offset *row = &group->offsets[i];
        if (row->partition == p->partition && strcmp(row->topic, p->topic) == 0) {
            return row->committed;
        }
    }
    return -1;
}

struct reset {
    const struct cli *cli;
    const char *group;
    const char *to_group;   /* NULL: use the position in `to` */
    struct sti_assigned to; /* without a topic: all topics */
    bool dry_run, yes;
    bool is_relative; /* --shift-by or --skip: only `shift` is used */
    struct cli_shift shift;

    /* NULL if the group is new, or the user may not describe it */
    struct sti_admin_group_description *before;
    struct sti_admin_group_description *source; /* of to_group */

    /* One for each request. Their topics are borrowed from the fields above. */
    struct sti_assigned *steps;
    size_t step_count;
};

/* True if a partition has a committed offset, and --topic and --partition include it. */
static bool is_selected(const struct reset *r, const struct sti_admin_group_offset *p)
{
    bool has_topic = r->to.topic == NULL || strcmp(p->topic, r->to.topic) == 0;
    bool has_partition = r->to.partition < 0 || p->partition == r->to.partition;
    return p->committed >= 0 && has_topic && has_partition;
}

/* With --to-group, each selected offset of that group is a step. */
static void plan_copies(struct reset *r)
{
    r->steps = xcalloc(r->source->offset_count + 1, sizeof *r->steps);

    for (size_t i = 0; i < r->source->offset_count; i++) {
        const struct sti_admin_group_offset *p = &r->source->offsets[i];
        if (is_selected(r, p)) {
            r->steps[r->step_count++] = (struct sti_assigned){.topic = p->topic,
                                                              .partition = p->partition,
                                                              .offset = p->committed,
                                                              .timestamp_ms = -1};
        }
    }
}

/* With --to and without --topic, each topic in which the group has an offset is a step. */
static void plan_own_topics(struct reset *r)
{
    const char *last_topic = ""; /* the offsets are sorted by topic */
    r->steps = xcalloc(r->before->offset_count + 1, sizeof *r->steps);

    for (size_t i = 0; i < r->before->offset_count; i++) {
        const struct sti_admin_group_offset *p = &r->before->offsets[i];
        if (!is_selected(r, p) || strcmp(p->topic, last_topic) == 0) {
            continue;
        }

        struct sti_assigned *step = &r->steps[r->step_count++];
        *step = r->to;
        step->topic = p->topic;
        last_topic = p->topic;
    }
}

/* Fill r->steps. @return STI_OK, or STI_E_NOT_FOUND if there is nothing to reset */
static int reset_plan(struct reset *r, struct sti_err *err)
{
    if (r->source != NULL) {
        plan_copies(r);
    } else if (r->to.topic == NULL) {
        plan_own_topics(r);
    } else {
        /* The group need not have an offset in this topic yet. */
        r->steps = xcalloc(1, sizeof *r->steps);
        r->steps[r->step_count++] = r->to;
    }

    if (r->step_count == 0) {
        return sti_err_set(err, STI_E_NOT_FOUND, "group %.80s has no offsets in %.100s%s",
                           r->source != NULL ? r->to_group : r->group,
                           r->to.topic != NULL ? r->to.topic : "any topic that you may describe",
                           r->to.partition >= 0 ? " for this partition" : "");
    }
    return STI_OK;
}

/* Try a step as a dry run. Also refuse an offset beyond the end of a partition: the server would
 * move it to the end, and the group would skip all its unread records. */
static int reset_check(const struct reset *r, const struct sti_assigned *to, struct sti_err *err)
{
    struct sti_admin_group_description *planned = NULL;
    const char *advice = r->source != NULL
                             ? "Select other offsets with --topic and --partition"
                             : "Use --to end, --partition P, or --to @UNIX_MS for a time";

    int rc = sti_admin_reset_offsets(r->cli->client, r->group, to, true, &planned, err);
    for (size_t i = 0; rc == STI_OK && i < planned->offset_count; i++) {
        const struct sti_admin_group_offset *p = &planned->offsets[i];
        if (to->timestamp_ms < 0 && p->committed < to->offset) {
            rc = sti_err_set(
                err, STI_E_OFFSET_OUT_OF_RANGE,
                "%.60s: offset %lld is beyond the end of partition %d, which is %lld; nothing "
                "was changed. %s",
                p->topic, (long long)to->offset, p->partition, (long long)p->committed, advice);
        }
    }

    sti_admin_group_description_free(planned);
    return rc;
}

/* Do a step, and append its result to `rows`. Prints everything but JSON. The old offsets stand
 * beside the new ones, so that a mistake can be undone. */
static int reset_step(const struct reset *r, const struct sti_assigned *to, json_t *rows,
                      struct sti_err *err)
{
    struct sti_admin_group_description *after = NULL;

    int rc = sti_admin_reset_offsets(r->cli->client, r->group, to, r->dry_run, &after, err);
    for (size_t i = 0; rc == STI_OK && i < after->offset_count; i++) {
        const struct sti_admin_group_offset *p = &after->offsets[i];
        int64_t old = committed_in(r->before, p);
        json_array_append_new(rows, json_pack("{s:s,s:i,s:I,s:o}", "topic", p->topic, "partition",
                                              p->partition, "offset", (json_int_t)p->committed,
                                              "old_offset", known(old)));

        char note[48] = "";
        if (old >= 0) {
            snprintf(note, sizeof note, " (old offset %lld)", (long long)old);
        }
        if (!r->cli->json) {
            cli_line(stdout, "%s-%d: %s offset %lld%s", p->topic, p->partition,
                     r->dry_run ? "would continue at" : "continues at", (long long)p->committed,
                     note);
        }
    }

    sti_admin_group_description_free(after);
    return rc;
}

/* Set the offsets and print them. A missing group is created, which is useful before its first
 * start. That also prints a warning, because the name may be misspelled. */
static int reset(struct reset *r, struct sti_err *err)
{
    int found = sti_admin_describe_group(r->cli->client, r->group, &r->before, err);
    bool is_unknown = found == STI_E_NOT_FOUND || found == STI_E_PERMISSION_DENIED;
    bool needs_its_topics = r->to_group == NULL && r->to.topic == NULL;
    if (found != STI_OK && (!is_unknown || needs_its_topics)) {
        return found;
    }

    int rc = STI_OK;
    if (r->to_group != NULL) {
        rc = sti_admin_describe_group(r->cli->client, r->to_group, &r->source, err);
    }
    if (rc == STI_OK) {
        rc = reset_plan(r, err);
    }

    /* Check all steps first, so that a missing right or leader does not leave half of them done. */
    for (size_t i = 0; rc == STI_OK && i < r->step_count; i++) {
        rc = reset_check(r, &r->steps[i], err);
    }

    /* Likewise, a no to any question must leave all steps undone. */
    for (size_t i = 0; rc == STI_OK && !r->dry_run && !r->yes && i < r->step_count; i++) {
        rc = cli_preview_reset(r->cli, r->group, &r->steps[i], NULL, err);
    }

    json_t *rows = json_array(), *losses = r->dry_run ? json_array() : NULL;
    for (size_t i = 0; rc == STI_OK && i < r->step_count; i++) {
        if (r->dry_run) {
            rc = cli_preview_reset(r->cli, r->group, &r->steps[i], losses, err);
        }
        if (rc == STI_OK) {
            rc = reset_step(r, &r->steps[i], rows, err);
        }
    }

    /* What was done before a failure is still reported. */
    bool began = json_array_size(rows) > 0;
    if (began && found == STI_E_NOT_FOUND) {
        cli_line(stderr, "warning: group %s did not exist; %s", r->group,
                 r->dry_run ? "it would be created" : "it was created");
    }
    if (began && r->cli->json) {
        cli_print_json(json_pack("{s:s,s:b,s:O,s:O*}", "group", r->group, "dry_run",
                                 (int)r->dry_run, "partitions", rows, "losses", losses));
    }

    json_decref(losses);
    json_decref(rows);
    return rc;
}

/* Returns CLI_CONTINUE or the exit status. */
static int reset_parse(struct cli *cli, int argc, char **argv, struct reset *r)
{
    int64_t partition = -1;
    bool has_to = false, has_shift = false;
    int status, option;

    cli->arguments = 1;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        bool valid = true;
        if (option == OPT_GROUP) {
            r->group = optarg;
        } else if (option == OPT_TO_GROUP) {
            r->to_group = optarg;
        } else if (option == OPT_DRY_RUN) {
            r->dry_run = true;
        } else if (option == OPT_YES) {
            r->yes = true;
        } else if (option == OPT_SKIP) {
            r->shift.skips = true;
        } else if (option == OPT_EXPECT) {
            r->shift.expect = optarg;
        } else if (option == OPT_SHIFT_BY) {
            has_shift = true;
            valid = cli_number(cli, "shift-by", optarg, -INT64_MAX, INT64_MAX, &r->shift.by);
        } else if (option == OPT_TO) {
            has_to = true;
            valid = cli_start(cli, "to", optarg, &r->to);
        } else {
            valid = cli_number(cli, "partition", optarg, 0, INT32_MAX, &partition);
        }

        if (!valid) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (r->group == NULL && optind < argc) {
        r->group = argv[optind++];
    }
    if (optind < argc) {
        return cli_usage(cli, "unexpected argument \"%s\"", argv[optind]);
    }
    if (r->group == NULL) {
        return cli_usage(cli, "the name of the group is missing");
    }

    int targets = has_to + (r->to_group != NULL) + has_shift + r->shift.skips;
    if (targets != 1) {
        return cli_usage(cli, "%s --to, --to-group, --shift-by and --skip",
                         targets == 0 ? "--to is missing; give one of" : "give only one of");
    }

    r->is_relative = has_shift || r->shift.skips;
    if (r->shift.expect != NULL && !r->is_relative) {
        return cli_usage(cli, "--expect needs --shift-by or --skip");
    }

    bool has_offset = has_to && r->to.timestamp_ms < 0 && r->to.offset >= 0;
    if (cli->topic == NULL && (has_offset || partition >= 0)) {
        return cli_usage(cli, "%s needs --topic", has_offset ? "an offset" : "--partition");
    }

    r->to.topic = cli->topic;
    r->to.partition = (int32_t)partition;
    return cli_connect(cli) == CLI_OK ? CLI_CONTINUE : CLI_FAILED;
}

static int run_reset(struct cli *cli, int argc, char **argv)
{
    struct reset r = {.cli = cli};
    struct sti_err err;

    int status = reset_parse(cli, argc, argv, &r);
    if (status != CLI_CONTINUE) {
        return status;
    }

    if (r.is_relative) {
        r.shift.group = r.group;
        r.shift.topic = r.to.topic;
        r.shift.partition = r.to.partition;
        r.shift.dry_run = r.dry_run;
        r.shift.yes = r.yes;
        return cli_group_shift(cli, &r.shift);
    }

    int rc = reset(&r, &err);
    free(r.steps);
    sti_admin_group_description_free(r.before);
    sti_admin_group_description_free(r.source);
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

/* ---- the commands ---- */

static const struct cli_option describe_group_options[] = {
    {"group", "G", OPT_GROUP, "the group, also --name G or just G"},
    {"name", "G", OPT_GROUP, NULL},
    {"topic", "T", OPT_ONLY_TOPIC, NULL},
    {0},
};
const struct cli_command cli_describe_group = {
    "group describe", "members, offsets and lag of a group",
    "LAG counts the records that are not committed, LAG_S is the age of the first of them in "
    "seconds.\n"
    "Unknown values are \"-\", and null in JSON.\n"
    "A group is stalled if a member cannot read a partition; in JSON that partition has "
    "\"error\".\n"
    "The last lines say if a transaction that has been open for 5 s delays the group, or if the "
    "group rebalances again and again; in JSON they are \"causes\".\n"
    "Settings from `group alter` are shown too; in JSON they are \"config\".\n\n"
    "A queue group shows all its settings; in JSON it has \"type\" and \"config\". COMMITTED is "
    "its first unfinished record, and LAG counts the unfinished and the undelivered records. "
    "UNFINISHED records are locked, or wait for another delivery or for their dead letters. DEAD "
    "records have become dead letters, or were dropped. FAILED records wait for `group retry`, and "
    "are no part of the lag. These numbers are stored with each "
    "acknowledgement, not with each delivery.\n\n"
    "Example:\n"
    "  streamit group describe billing\n",
    run_describe, describe_group_options};

static const struct cli_option alter_group_options[] = {
    {"group", "G", OPT_GROUP, "the group, also --name G or just G"},
    {"name", "G", OPT_GROUP, NULL},
    {"config", "K=V", OPT_CONFIG, "a setting, repeatable; an empty V restores the default"},
    {0},
};
const struct cli_command cli_alter_group = {
    "group alter", "change the settings of a group",
    "The group need not exist yet. A consumer group has consumer.session.timeout.ms and "
    "consumer.heartbeat.interval.ms; members with Kafka's classic protocol use their own values.\n"
    "Common settings of a queue group are share.auto.offset.reset, "
    "share.record.lock.duration.ms, share.delivery.count.limit, share.retry.backoff.ms and "
    "errors.deadletterqueue.topic.name; `group describe` lists all.\n"
    "Dead letters are written with the rights of the user who has last changed a setting for "
    "them.\n\n"
    "Example:\n"
    "  streamit group alter mail --config share.delivery.count.limit=10\n"
    "  streamit group alter mail --config errors.deadletterqueue.topic.name=failed\n",
    run_alter, alter_group_options};

static const struct cli_option reset_offsets_options[] = {
    {"group", "G", OPT_GROUP,
     "the group, also just G; it must have no members, unless it is a plugin's"},
    CLI_TOPIC_OPTIONS_WITH(
        "only this topic (default: all that have offsets, and that you may describe)"),
    {"partition", "P", OPT_PARTITION, "only this partition (default: all of the topic)"},
    {"to", "W", OPT_TO, CLI_START_HELP},
    {"to-group", "G", OPT_TO_GROUP, "instead of --to: copy the offsets of this group"},
    {"shift-by", "N", OPT_SHIFT_BY,
     "instead of --to: add N to each committed offset, within the range of its log; a negative N "
     "goes back"},
    {"skip", NULL, OPT_SKIP,
     "instead of --to: skip the next committed record of one partition, and print it"},
    {"dry-run", NULL, OPT_DRY_RUN, "change nothing; print the offsets, and what would be lost"},
    {"yes", NULL, OPT_YES, "do not ask on a terminal before failed jobs are forgotten"},
    {"expect", "ID", OPT_EXPECT,
     "with --shift-by or --skip: change nothing unless the old and new offsets are those of the "
     "dry run that printed ID"},
    {0},
};
const struct cli_command cli_reset_offsets = {
    "group reset", "change where a group continues to read",
    "It prints the old and the new offsets. An offset beyond the end of a partition is refused. "
    "All topics are checked before the first one is changed.\n"
    "--shift-by counts offsets, which include compacted records and the markers of transactions. "
    "It leaves a partition without a committed offset unchanged.\n"
    "A queue group delivers all records from there on, also those that it has "
    "finished, and forgets its failed records. " CLI_NEW_COORDINATOR_HELP "Example:\n"
    "  streamit group reset billing --topic orders --to -1h --dry-run\n"
    "  streamit group reset billing --topic orders --shift-by -10 --dry-run\n",
    run_reset, reset_offsets_options};
