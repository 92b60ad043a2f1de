/* cmd_topics.c -- creates, alters and describes topics, and deletes their records. */
#include <inttypes.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "ask.h"
#include "cli.h"
#include "lib/base/retention_unit.h"
#include "lib/base/units.h"
#include "preview.h"
#include "streamit/broker.h"
#include "streamit/minmax.h"
#include "streamit/move.h"

enum {
    OPT_PARTITIONS = CLI_OPT_OWN,
    OPT_REPLICATION,
    OPT_CONFIG,
    OPT_DEFAULTS,
    OPT_ALLOW_DATA_LOSS,
    OPT_YES,
    OPT_DRY_RUN,
    OPT_PARTITION,
    OPT_BEFORE
};

struct topic_args {
    const char *name; /* NULL: the defaults of all topics */
    bool defaults, yes, dry_run;
    uint32_t flags; /* STI_ALTER_* */
    int64_t partitions, replication;
    int64_t partition; /* -1: all */
    struct sti_assigned before;
    bool before_given;
    struct cli_settings settings;
};

static bool take_option(struct cli *cli, struct topic_args *args, int option, bool alter)
{
    switch (option) {
    case OPT_DEFAULTS:
        args->defaults = true;
        return true;
    case OPT_ALLOW_DATA_LOSS:
        args->flags |= STI_ALTER_ALLOW_DATA_LOSS;
        return true;
    case OPT_YES:
        args->yes = true;
        return true;
    case OPT_DRY_RUN:
        args->dry_run = true;
        return true;
    case OPT_PARTITIONS:
        return cli_number(cli, "partitions", optarg, 1, 1000000, &args->partitions);
    case OPT_REPLICATION:
        return cli_number(cli, "replication", optarg, 1, 1000, &args->replication);
    case OPT_PARTITION:
        return cli_number(cli, "partition", optarg, 0, INT32_MAX, &args->partition);
    case OPT_BEFORE:
        args->before_given = true;
        return cli_start(cli, "before", optarg, &args->before);
    default:
        return cli_setting_parse(cli, &args->settings, optarg, alter);
    }
}

/* Parse the options of a topic command, and connect. Returns CLI_CONTINUE or the exit
 * status. */
static int parse(struct cli *cli, int argc, char **argv, struct topic_args *args, bool alter)
{
    int status, option;

    memset(args, 0, sizeof *args);
    args->partition = -1;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (!take_option(cli, args, option, alter)) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }

    args->name = cli->topic;
    if (!args->defaults && !cli_topic_given(cli)) {
        return CLI_USAGE;
    }
    if (args->defaults && (args->name != NULL || args->partitions != 0)) {
        return cli_usage(cli, "--defaults is for settings of all topics: leave out %s",
                         args->name != NULL ? "the topic" : "--partitions");
    }

    return cli_connect(cli) == CLI_OK ? CLI_CONTINUE : CLI_FAILED;
}

bool cli_should_repeat(const struct cli *cli, int rc, uint64_t began_us)
{
    bool has_time = cli_now_us() - began_us < (uint64_t)cli->timeout_ms * 1000u / 2;
    return rc == STI_E_TIMED_OUT && (cli->if_exists || cli->if_not_exists) && has_time;
}

/* Return the value of a setting if it is given as a number without a unit; otherwise NULL. */
static const char *bare_number(const struct cli_settings *settings, const char *key)
{
    for (size_t i = 0; i < settings->count; i++) {
        const char *value = settings->rows[i].value;
        if (strcmp(settings->rows[i].key, key) == 0 && value != NULL &&
            value[strspn(value, "0123456789+-. \t")] == '\0') {
            return value;
        }
    }
    return NULL;
}

/* Warn of a retention that was probably meant in a larger unit. */
static void warn_of_retention(const struct cli_settings *settings)
{
    for (size_t i = 0; i < settings->count; i++) {
        const struct sti_admin_setting *given = &settings->rows[i];
        struct sti_err err;

        if (given->value != NULL &&
            retention_unit_check(given->key, given->value, &err) != STI_OK) {
            cli_line(stderr, "warning: %s: %s", given->key, err.msg);
        }
    }
}

/* Warn of the settings that were just set, but have no effect or an unlikely one. The change has
 * succeeded, so a failed lookup is no error. */
static void warn_of_settings(const struct cli *cli, const struct topic_args *args)
{
    enum { LOOKUP_WAIT_MS = 2000 };
    const struct cli_settings *given = &args->settings;
    struct sti_admin_description *d = NULL;
    struct cli impatient = *cli;
    impatient.timeout_ms = MIN(cli->timeout_ms, LOOKUP_WAIT_MS);

    warn_of_retention(given);
    if (given->count == 0 || cli_client_new(&impatient, &impatient.client) != CLI_OK) {
        return;
    }
    (void)sti_admin_describe_topic(impatient.client, args->name, &d, &(struct sti_err){0});

    for (size_t i = 0; d != NULL && i < d->config_count; i++) {
        const char *reason = cli_no_effect(&d->config[i]);
        for (size_t k = 0; reason != NULL && k < given->count; k++) {
            if (given->rows[k].value != NULL && strcmp(given->rows[k].key, d->config[i].key) == 0) {
                cli_line(stderr, "warning: %s has no effect. %s", d->config[i].key, reason);
            }
        }
    }

    sti_admin_description_free(d);
    sti_client_free(impatient.client);
}

/* @return NULL if a description does not have the setting */
static const char *value_of(const struct sti_admin_description *d, const char *key)
{
    for (size_t i = 0; i < d->config_count; i++) {
        if (strcmp(d->config[i].key, key) == 0) {
            return d->config[i].value;
        }
    }
    return NULL;
}

/* Write a list of cleanup policies in one order. */
static const char *in_order(const char *value)
{
    return strcmp(value, "delete,compact") == 0 ? "compact,delete" : value;
}

/* True if a value from the command line means the same as one that the broker describes. */
static bool is_same_value(const char *given, const char *present)
{
    static const char *const units[] = {"ms", "bytes"};
    char *given_end, *present_end;
    int64_t a, b;

    for (size_t i = 0; i < countof(units); i++) {
        if (units_parse(units[i], given, &a) && units_parse(units[i], present, &b)) {
            return a == b;
        }
    }

    double difference = strtod(given, &given_end) - strtod(present, &present_end);
    bool are_ratios = given_end > given && *given_end == '\0' && *present_end == '\0';
    return are_ratios ? MAX(difference, -difference) < 1e-6
                      : strcmp(in_order(given), in_order(present)) == 0;
}

static void warn_of_count(const char *topic, const char *what, int64_t present, int64_t given)
{
    if (given != 0 && given != present) {
        cli_line(stderr, "warning: topic %s exists with %s %" PRId64 ", not %" PRId64, topic, what,
                 present, given);
    }
}

/* Say where a topic that exists differs from the one that was asked for. */
static void warn_of_differences(const struct cli *cli, const struct topic_args *args)
{
    const struct cli_settings *given = &args->settings;
    struct sti_admin_description *d = NULL;
    struct sti_err err;

    if (given->count == 0 && args->partitions == 0 && args->replication == 0) {
        return;
    }
    if (sti_admin_describe_topic(cli->client, args->name, &d, &err) != STI_OK) {
        cli_line(stderr, "warning: topic %s exists, and may have other settings: %s", args->name,
                 err.msg);
        return;
    }

    warn_of_count(args->name, "partitions", (int64_t)d->partition_count, args->partitions);
    warn_of_count(args->name, "replication", d->replication, args->replication);
    if (given->count > 0 && d->config_count == 0) {
        cli_line(stderr, "warning: topic %s exists, and you may not see its settings", args->name);
    }

    for (size_t i = 0; d->config_count > 0 && i < given->count; i++) {
        const struct sti_admin_setting *row = &given->rows[i];
        const char *present = value_of(d, row->key);
        if (present == NULL) {
            cli_line(stderr, "warning: topic %s exists, and does not set %s", args->name, row->key);
        } else if (!is_same_value(row->value, present)) {
            cli_line(stderr, "warning: topic %s exists with %s=%s, not %s", args->name, row->key,
                     present, row->value);
        }
    }
    sti_admin_description_free(d);
}

static int run_create(struct cli *cli, int argc, char **argv)
{
    struct topic_args args;
    struct sti_admin_created created;
    struct sti_err err;
    char id[37];

    int status = parse(cli, argc, argv, &args, false);
    if (status != CLI_CONTINUE) {
        return status;
    }

    memset(&created, 0, sizeof created);
    uint64_t began_us = cli_now_us();
    int rc;
    do {
        rc = sti_admin_create_topic(cli->client, args.name, (int32_t)args.partitions,
                                    (int32_t)args.replication, args.settings.rows,
                                    args.settings.count, &created, &err);
    } while (cli_should_repeat(cli, rc, began_us));
    if (rc == STI_E_ALREADY_EXISTS && cli->if_not_exists) {
        warn_of_differences(cli, &args);
    }
    if (rc != STI_OK) {
        return cli_skip_or_error(cli, args.name, rc, &err);
    }

    cli_uuid(created.topic_id, id);
    if (cli->json) {
        cli_print_json(json_pack("{s:s,s:s,s:i,s:i}", "name", args.name, "topic_id", id,
                                 "partitions", created.partitions, "replication",
                                 created.replication));
    } else {
        printf("created topic %s with %d partition%s, replication %d\n", args.name,
               created.partitions, created.partitions == 1 ? "" : "s", created.replication);
    }

    warn_of_settings(cli, &args);
    return CLI_OK;
}

/* Print what a change would lose, as the result of --dry-run. */
static int dry_run(const struct cli *cli, const cli_change *change)
{
    json_t *preview;
    struct sti_err err;

    int rc = cli_preview(cli, change, &preview, &err);
    if (rc != STI_OK) {
        return cli_skip_or_error(cli, change->topic, rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s,s:b,s:O}", "name", change->topic, "dry_run", true, "losses",
                                 cli_preview_losses(preview)));
    } else if (json_array_size(cli_preview_losses(preview)) == 0) {
        puts("this would lose nothing");
    } else {
        cli_preview_print(stdout, preview);
    }
    json_decref(preview);
    return CLI_OK;
}

/* True if a loss is caused by a limit that is given without a unit. */
static bool lacks_unit(const struct cli_settings *settings, const json_t *losses)
{
    for (size_t i = 0; i < json_array_size(losses); i++) {
        const char *key = json_string_value(json_object_get(json_array_get(losses, i), "setting"));
        if (strstr(key, "retention.") != NULL && bare_number(settings, key) != NULL) {
            return true;
        }
    }
    return false;
}

/* Show what an alteration loses. A person is asked, and a script must have spelled it out.
 * @return STI_OK: make the change; STI_E_CANCELLED, STI_E_PRECONDITION, or as cli_preview */
static int alter_confirm(const struct cli *cli, const struct cli_settings *settings,
                         const cli_change *change, struct sti_err *err)
{
    json_t *preview;

    int rc = cli_preview(cli, change, &preview, err);
    if (rc == STI_E_UNSUPPORTED && strstr(err->msg, "PreviewChange") != NULL) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "nothing was changed, because the node is too old to say what that "
                           "would lose: confirm with --yes");
    }

    const json_t *losses = cli_preview_losses(preview);
    if (json_array_size(losses) > 0 && cli_can_ask()) {
        rc = cli_preview_ask(cli, change, &preview, "Make the change?", err);
    } else {
        cli_preview_print(stderr, preview);
        if (cli_preview_surprises(preview)) {
            rc = sti_err_set(err, STI_E_PRECONDITION,
                             "nothing was changed, because of this loss: confirm with --yes%s",
                             lacks_unit(settings, losses)
                                 ? "; a shorter retention needs only a unit, as in retention.ms=30d"
                                 : "");
        }
    }

    json_decref(preview);
    return rc;
}

static int run_alter(struct cli *cli, int argc, char **argv)
{
    struct topic_args args;
    struct sti_err err;

    int status = parse(cli, argc, argv, &args, true);
    if (status != CLI_CONTINUE) {
        return status;
    }
    if (args.partitions == 0 && args.settings.count == 0) {
        return cli_usage(cli, "nothing to alter: give --partitions or --config");
    }

    Streamit__V1__ConfigEntry entries[CLI_SETTINGS_MAX], *pointers[CLI_SETTINGS_MAX];
    for (size_t i = 0; i < args.settings.count; i++) {
        const struct sti_admin_setting *row = &args.settings.rows[i];
        pointers[i] = &entries[i];
        streamit__v1__config_entry__init(&entries[i]);
        entries[i].key = (char *)(uintptr_t)row->key;
        entries[i].value = (char *)(uintptr_t)(row->value == NULL ? "" : row->value);
        entries[i].reset = row->value == NULL;
    }

    cli_change change =
        cli_change_of(STREAMIT__V1__CHANGE_KIND__CHANGE_KIND_ALTER_TOPIC, args.name, NULL, NULL);
    change.partitions = (int32_t)args.partitions;
    change.config = pointers;
    change.n_config = args.settings.count;
    change.defaults = args.defaults;
    change.allow_data_loss = (args.flags & STI_ALTER_ALLOW_DATA_LOSS) != 0;
    if (args.dry_run) {
        return dry_run(cli, &change);
    }

    int rc = args.yes ? STI_OK : alter_confirm(cli, &args.settings, &change, &err);
    if (rc == STI_OK) {
        rc = sti_admin_alter_topic_with(cli->client, args.name, (int32_t)args.partitions,
                                        args.settings.rows, args.settings.count, args.flags, &err);
    }
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s}", "name", args.defaults ? "" : args.name));
    } else if (args.defaults) {
        puts("altered the defaults of all topics");
    } else {
        printf("altered topic %s\n", args.name);
    }

    warn_of_settings(cli, &args);
    return CLI_OK;
}

/* ---- describing ---- */

static json_t *partition_json(const struct sti_admin_partition *p,
                              const struct sti_admin_tiers *tiers)
{
    json_t *row = json_pack(
        "{s:i,s:i,s:i,s:o,s:o,s:I,s:I,s:I,s:I,s:I,s:I,s:I,s:I,s:s}", "partition", p->partition,
        "leader", p->leader, "leader_epoch", p->leader_epoch, "replicas",
        cli_json_ints(p->replicas, p->replica_count), "isr", cli_json_ints(p->isr, p->isr_count),
        "log_start", (json_int_t)p->log_start, "last_stable", (json_int_t)p->last_stable,
        "high_watermark", (json_int_t)p->high_watermark, "log_end", (json_int_t)p->log_end, "bytes",
        (json_int_t)p->bytes, "local_start", (json_int_t)tiers->local_start, "remote_end",
        (json_int_t)tiers->remote_end, "remote_bytes", (json_int_t)tiers->remote_bytes, "status",
        sti_status_name(p->status));

    if (p->status_message != NULL) {
        json_object_set_new(row, "message", json_string(p->status_message));
    }
    return row;
}

/* Where each replica of a partition is stored. Both values are null if its node has not
 * responded. */
static json_t *storage_json(const struct sti_admin_description *d, size_t index)
{
    json_t *rows = json_array();

    for (uint32_t i = 0; i < d->partitions[index].replica_count; i++) {
        int32_t node = d->partitions[index].replicas[i];
        struct sti_admin_replica replica = sti_admin_partition_replica(d, index, node);
        json_t *bytes =
            replica.storage == NULL ? json_null() : json_integer((json_int_t)replica.bytes_to_move);
        json_array_append_new(rows, json_pack("{s:i,s:s?,s:o}", "node", node, "storage",
                                              replica.storage, "bytes_to_move", bytes));
    }
    return rows;
}

/* Print the replicas that are not yet in the storage of the topic, if there are any. */
static void print_moves(const struct sti_admin_description *d)
{
    static const struct cli_column columns[] = {{"PARTITION", "partition", 0},
                                                {"NODE", "node", 0},
                                                {"STILL-IN-STORAGE", "storage", 0},
                                                {"BYTES-TO-MOVE", "bytes", 0},
                                                {NULL, NULL, 0}};
    const char *wanted = NULL;
    json_t *rows = json_array();

    for (size_t i = 0; i < d->config_count; i++) {
        wanted = strcmp(d->config[i].key, "storage") == 0 ? d->config[i].value : wanted;
    }

    for (size_t i = 0; wanted != NULL && i < d->partition_count; i++) {
        const struct sti_admin_partition *p = &d->partitions[i];
        for (uint32_t k = 0; k < p->replica_count; k++) {
            struct sti_admin_replica replica = sti_admin_partition_replica(d, i, p->replicas[k]);
            if (replica.storage != NULL && strcmp(replica.storage, wanted) != 0) {
                json_array_append_new(rows,
                                      json_pack("{s:i,s:i,s:s,s:I}", "partition", p->partition,
                                                "node", p->replicas[k], "storage", replica.storage,
                                                "bytes", (json_int_t)replica.bytes_to_move));
            }
        }
    }

    if (json_array_size(rows) > 0) {
        cli_print_table(rows, columns);
        putchar('\n');
    }
    json_decref(rows);
}

static void print_partitions(const struct sti_admin_description *d, const char *id, json_t *rows)
{
    static const struct cli_column columns[] = {{"PARTITION", "partition", 0},
                                                {"LEADER", "leader", 0},
                                                {"EPOCH", "leader_epoch", CLI_COLUMN_OPTIONAL},
                                                {"REPLICAS", "replicas", 0},
                                                {"ISR", "isr", 0},
                                                {"START", "log_start", 0},
                                                {"HIGH-WATERMARK", "high_watermark", 0},
                                                {"END", "log_end", CLI_COLUMN_OPTIONAL},
                                                {"LSO", "last_stable", 0},
                                                {"BYTES", "bytes", 0},
                                                {"STATUS", "status", 0},
                                                {NULL, NULL, 0}};
    static const struct cli_column tiers[] = {{"PARTITION", "partition", 0},
                                              {"LOCAL-START", "local_start", 0},
                                              {"REMOTE-END", "remote_end", 0},
                                              {"REMOTE-BYTES", "remote_bytes", 0},
                                              {NULL, NULL, 0}};

    printf("topic %s, replication %d\nid %s\n\n", d->name, d->replication, id);
    cli_print_table(rows, columns);

    for (size_t i = 0; i < d->partition_count; i++) {
        if (d->partitions[i].status_message != NULL) {
            cli_line(stdout, "partition %d: %s", d->partitions[i].partition,
                     d->partitions[i].status_message);
        }
    }

    putchar('\n');
    if (sti_admin_partition_tiers(d, 0)->remote_end >= 0) {
        cli_print_table(rows, tiers);
        putchar('\n');
    }
}

static void print_description(const struct cli *cli, const struct sti_admin_description *d)
{
    json_t *partitions = json_array(), *config = cli_settings_json(d->config, d->config_count);
    char id[37];

    cli_uuid(d->topic_id, id);
    for (size_t i = 0; i < d->partition_count; i++) {
        json_t *row = partition_json(&d->partitions[i], sti_admin_partition_tiers(d, i));
        json_object_set_new(row, "replica_storage", storage_json(d, i));
        json_array_append_new(partitions, row);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s,s:s,s:i,s:O,s:O}", "name", d->name, "topic_id", id,
                                 "replication", d->replication, "partitions", partitions, "config",
                                 config));
    } else {
        if (d->partition_count > 0) {
            print_partitions(d, id, partitions);
            print_moves(d);
        }
        cli_print_settings(d->config, d->config_count);
    }

    json_decref(partitions);
    json_decref(config);
}

static int run_describe(struct cli *cli, int argc, char **argv)
{
    struct topic_args args;
    struct sti_admin_description *d = NULL;
    struct sti_err err;

    int status = parse(cli, argc, argv, &args, false);
    if (status != CLI_CONTINUE) {
        return status;
    }

    int rc = sti_admin_describe_topic(cli->client, args.name, &d, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    sti_admin_ask_replicas(cli->client, d);
    print_description(cli, d);
    sti_admin_description_free(d);
    return CLI_OK;
}

static int run_find_leader(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_leader leader;
    struct topic_args args;
    struct sti_err err;

    int status = parse(cli, argc, argv, &args, false);
    if (status != CLI_CONTINUE) {
        return status;
    }
    if (args.partition < 0) {
        return cli_usage(cli, "--partition is missing");
    }

    const char *topic = args.name;
    int32_t partition = (int32_t)args.partition;
    int rc = sti_admin_find_leader(cli->client, topic, partition, &leader, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s,s:i,s:i,s:s,s:i,s:i}", "topic", topic, "partition",
                                 partition, "leader", leader.node_id, "host", leader.host, "port",
                                 leader.port, "leader_epoch", leader.leader_epoch));
    } else {
        cli_line(stdout, "%s-%d is led by node %d at %s:%d (leader epoch %d)", topic, partition,
                 leader.node_id, leader.host, leader.port, leader.leader_epoch);
    }

    return CLI_OK;
}

/* ---- topic release --------------------------------------------------------------------------- */

static int run_release(struct cli *cli, int argc, char **argv)
{
    /* The node stores a plugin's claim as this setting, which it does not list. */
    static const struct sti_admin_setting reset = {"claim", NULL};
    struct topic_args args;
    struct sti_err err;

    int status = parse(cli, argc, argv, &args, true);
    if (status != CLI_CONTINUE) {
        return status;
    }

    int rc = sti_admin_alter_topic(cli->client, args.name, 0, &reset, 1, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s}", "name", args.name));
    } else {
        printf("released topic %s: deleting it now loses the state of its plugin\n", args.name);
    }
    return CLI_OK;
}

/* ---- topic delete-records -------------------------------------------------------------------- */

static bool has_setting(const struct sti_admin_description *d, const char *key, const char *value)
{
    const char *present = value_of(d, key);
    return present != NULL && strcmp(present, value) == 0;
}

/* Say where the bytes of the deleted records of the partitions [first, end) can still be. */
static void print_remains(struct cli *cli, const char *topic, int32_t first, int32_t end)
{
    struct sti_admin_description *d = NULL;
    struct sti_err err;

    /* Only whole segments leave the disk. In doubt, warn. */
    bool is_known = sti_admin_describe_topic(cli->client, topic, &d, &err) == STI_OK;
    bool in_segment = !is_known;
    for (size_t i = 0; is_known && i < d->partition_count; i++) {
        const struct sti_admin_partition *p = &d->partitions[i];
        bool has_later_records = p->log_start > 0 && p->log_start < p->log_end;
        if (p->partition >= first && p->partition < end && (has_later_records || p->log_end < 0)) {
            in_segment = true;
        }
    }

    if (in_segment) {
        fprintf(stderr,
                "note: deleted records stay on the disk while their segment has later records. "
                "`--before end` erases all records\n");
    }
    if (is_known && has_setting(d, "flush.policy", "commit")) {
        fprintf(stderr, "note: deleted records can stay on the disk in the shared journal, for "
                        "up to twice idle_close_ms of the storage\n");
    }
    if (is_known && has_setting(d, "remote.storage.enable", "true")) {
        fprintf(stderr,
                "note: deleted records stay in the object store for broker.remote_delete_delay_ms, "
                "and while their object has later records\n");
    }
    sti_admin_description_free(d);
}

static cli_change deletion_of(const struct topic_args *args)
{
    return cli_change_of(STREAMIT__V1__CHANGE_KIND__CHANGE_KIND_DELETE_RECORDS, args->name, NULL,
                         &args->before);
}

/* Delete records in the partitions [first, end). The results before a failure are still printed. */
static int delete_records(struct cli *cli, struct topic_args *args, int32_t first, int32_t end)
{
    json_t *rows = json_array(), *accepted = NULL;
    struct sti_err err;
    bool has_deleted = false;

    const cli_change change = deletion_of(args);
    int rc = args->yes ? STI_OK
                       : cli_preview_guard(cli, &change, "Delete the records?", &accepted, &err);
    const json_t *shown = json_object_get(accepted, "offsets");

    for (int32_t p = first; rc == STI_OK && p < end; p++) {
        struct sti_assigned before = args->before;
        int64_t start;
        before.partition = p;

        /* Records that have arrived since the question stay. */
        const json_t *offset = json_array_get(shown, (size_t)p);
        bool can_move = before.timestamp_ms >= 0 || before.offset < 0;
        if (can_move && offset != NULL && json_integer_value(offset) >= 0) {
            before.timestamp_ms = -1;
            before.offset = json_integer_value(offset);
        }

        rc = sti_admin_delete_records(cli->client, &before, &start, &err);
        if (rc == STI_OK) {
            has_deleted = has_deleted || start > 0;
            json_array_append_new(
                rows, json_pack("{s:i,s:I}", "partition", p, "log_start", (json_int_t)start));
        }
        if (rc == STI_OK && !cli->json) {
            printf("%s-%d begins at offset %lld\n", args->name, p, (long long)start);
        }
    }

    if (cli->json && json_array_size(rows) > 0) {
        cli_print_json(json_pack("{s:s,s:O}", "topic", args->name, "partitions", rows));
    }

    bool began = json_array_size(rows) > 0;
    json_decref(accepted);
    json_decref(rows);
    if (rc == STI_OK && has_deleted) {
        (void)fflush(stdout); /* the notes follow the results */
        print_remains(cli, args->name, first, end);
    }
    if (rc == STI_OK) {
        return CLI_OK;
    }
    return began ? cli_error(rc, &err) : cli_skip_or_error(cli, args->name, rc, &err);
}

/* Check that each of `count` partitions has a leader, and reaches the offset if one is given. */
static int check_deletion(struct cli *cli, const struct sti_assigned *before, int32_t count,
                          struct sti_err *err)
{
    int rc = STI_OK;
    for (int32_t p = 0; rc == STI_OK && p < count; p++) {
        int64_t end;
        rc = sti_admin_list_offset(cli->client, before->topic, p, STI_START_END, &end, err);
        if (rc == STI_OK && before->timestamp_ms < 0 && before->offset > end) {
            rc = sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                             "%s-%d: offset %lld is outside the log, which ends at %lld",
                             before->topic, p, (long long)before->offset, (long long)end);
        }
    }
    return rc;
}

static int run_delete_records(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_description *d;
    struct topic_args args;
    struct sti_err err;

    int status = parse(cli, argc, argv, &args, false);
    if (status != CLI_CONTINUE) {
        return status;
    }
    if (!args.before_given) {
        return cli_usage(cli, "--before is missing");
    }

    args.before.topic = args.name;
    args.before.partition = (int32_t)args.partition;
    if (args.dry_run) {
        const cli_change change = deletion_of(&args);
        return dry_run(cli, &change);
    }
    if (args.partition >= 0) {
        return delete_records(cli, &args, (int32_t)args.partition, (int32_t)args.partition + 1);
    }

    int rc = sti_admin_describe_topic(cli->client, args.name, &d, &err);
    if (rc != STI_OK) {
        return cli_skip_or_error(cli, args.name, rc, &err);
    }

    int32_t count = (int32_t)d->partition_count;
    sti_admin_description_free(d);

    rc = check_deletion(cli, &args.before, count, &err);
    if (rc != STI_OK) {
        int failed = cli_error(rc, &err);
        fprintf(stderr, "Nothing was deleted. --partition selects a single partition.\n");
        return failed;
    }

    return delete_records(cli, &args, 0, count);
}

/* ---- the commands -------------------------------------------------------------------------- */

static const struct cli_option create_topic_options[] = {
    CLI_TOPIC_OPTIONS,
    {"partitions", "N", OPT_PARTITIONS, "default: the server's, 1 unless configured"},
    {"replication", "R", OPT_REPLICATION,
     "replicas of each partition; default: 3, at most one per broker"},
    {"config", "K=V", OPT_CONFIG,
     "a setting, repeatable: retention.ms=7d, retention.bytes=10G, segment.bytes, "
     "max.message.bytes, cleanup.policy=compact, min.insync.replicas, flush.policy=onroll and "
     "others, which `topic describe` lists"},
    CLI_IF_NOT_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_create_topic = {
    "topic create", "create a topic",
    "A name has up to 249 letters, digits, '.', '_' and '-'.\n"
    "With --if-not-exists, a warning names each given value that the existing topic lacks.\n\n"
    "Example:\n"
    "  streamit topic create orders --partitions 6 --config retention.ms=30d\n",
    run_create, create_topic_options};

static const struct cli_option alter_topic_options[] = {
    CLI_TOPIC_OPTIONS,
    {"partitions", "N", OPT_PARTITIONS, "the new total; it cannot be reduced"},
    {"config", "K=V", OPT_CONFIG, "a setting, repeatable; an empty V restores the default"},
    {"defaults", NULL, OPT_DEFAULTS,
     "instead of a topic: change the cluster's defaults, which apply at once to all topics that do "
     "not set a value themselves"},
    {"allow-data-loss", NULL, OPT_ALLOW_DATA_LOSS,
     "the new storage may be one that is not durable"},
    {"dry-run", NULL, OPT_DRY_RUN, "change nothing; print what would be lost"},
    {"yes", NULL, OPT_YES, "do not ask before a change that loses something"},
    {0},
};
const struct cli_command cli_alter_topic = {
    "topic alter", "add partitions, change settings",
    "If a shorter retention, compaction or the end of tiering deletes records, or if new\n"
    "partitions move the keys of a compacted topic, the command says how many, and asks.\n"
    "A script needs --yes; for a shorter retention, a unit in each new limit is enough.\n\n"
    "With --config storage=INSTANCE, each node moves its replicas of the topic to that\n"
    "storage instance. Clients continue meanwhile. `topic describe` shows the progress.\n\n"
    "Example:\n"
    "  streamit topic alter orders --config retention.ms=12h\n"
    "  streamit topic alter --defaults --config retention.ms=7d\n",
    run_alter, alter_topic_options};

static const struct cli_option describe_topic_options[] = {
    CLI_TOPIC_OPTIONS,
    {"defaults", NULL, OPT_DEFAULTS, "instead of a topic: the defaults of all topics"},
    {0},
};
const struct cli_command cli_describe_topic = {
    "topic describe", "partitions, offsets and settings of a topic",
    "START is the first offset, HIGH-WATERMARK the offset after the last record\n"
    "that consumers can read. LSO, the last stable offset, is where the oldest open\n"
    "transaction begins: consumers of committed records wait there.\n\n"
    "For a tiered topic, the object store has the records before REMOTE-END, and the\n"
    "leader's disk those from LOCAL-START on. BYTES counts only the local ones.\n\n"
    "While the topic moves to another storage, a table lists the replicas that are not\n"
    "there yet, with the bytes that each must still copy.\n\n"
    "Example:\n"
    "  streamit topic describe orders\n",
    run_describe, describe_topic_options};

static const struct cli_option delete_records_options[] = {
    CLI_TOPIC_OPTIONS,
    {"partition", "P", OPT_PARTITION, "only this partition (default: all)"},
    {"before", "W", OPT_BEFORE,
     "the first record that stays: an offset, a time as for `consume --from`, or end, which "
     "deletes all records"},
    {"dry-run", NULL, OPT_DRY_RUN, "delete nothing; print what would be lost"},
    {"yes", NULL, OPT_YES, "do not ask on a terminal before unfinished work is deleted"},
    {"if-exists", NULL, CLI_OPT_IF_EXISTS, "succeed if the topic does not exist"},
    {0},
};
const struct cli_command cli_delete_records = {
    "topic delete-records", "delete the oldest records of a topic",
    "Without --partition, an offset applies to every partition. All partitions are checked first:\n"
    "if one ends before the offset or has no leader, the command fails and deletes nothing.\n"
    "The deletion stops at the oldest open transaction of a partition.\n"
    "Consumer groups continue at the first record that is left.\n"
    "Deleted records stay on the disk while their segment has later records.\n\n"
    "Example:\n"
    "  streamit topic delete-records orders --before -7d\n",
    run_delete_records, delete_records_options};

static const struct cli_option release_topic_options[] = {
    CLI_TOPIC_OPTIONS,
    {0},
};
const struct cli_command cli_release_topic = {
    "topic release", "allow the deletion of a plugin's topic",
    "A plugin claims the topic that holds its state. Until it is released, nobody can\n"
    "delete it or its records, add partitions, or change a setting that the plugin\n"
    "depends on. A plugin that is still loaded claims it again: the schema registry at\n"
    "its next change, and mqtt at its first retained message after a start.\n\n"
    "Without _schemas, records that have a schema cannot be decoded, and the registry\n"
    "assigns no IDs until you name the next one with PUT /next-id. Do that at once: the\n"
    "cluster remembers only its last 1000 deleted topics.\n\n"
    "Example:\n"
    "  streamit topic release __plugin.mqtt.retained\n",
    run_release, release_topic_options};

static const struct cli_option find_leader_options[] = {
    CLI_TOPIC_OPTIONS,
    {"partition", "P", OPT_PARTITION, "from 0"},
    {0},
};
const struct cli_command cli_find_leader = {"topic find-leader",
                                            "address of the node that leads a partition",
                                            "Example:\n"
                                            "  streamit topic find-leader orders --partition 0\n",
                                            run_find_leader, find_leader_options};
