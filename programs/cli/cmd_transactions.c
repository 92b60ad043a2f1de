/* cmd_transactions.c -- the commands of the noun `transaction`. */
#include <string.h>

#include "cli.h"
#include "load_generator.h"
#include "streamit/minmax.h"

enum { OPT_ID = CLI_OPT_OWN, OPT_OLDER_THAN, OPT_ALL, LEADER_WAIT_MS = 5000, MARKERS_US = 5000 };

void cli_await_markers(const struct cli *cli, const char *id)
{
    uint64_t due_us = cli_now_us() + cli->timeout_ms * UINT64_C(1000);
    struct sti_admin_transactions *found;
    bool ending = true;
    for (uint64_t pause_us = MARKERS_US;
         ending && cli_now_us() < due_us &&
         sti_admin_describe_transaction(cli->client, id, &found, NULL) == STI_OK;
         pause_us = MIN(2 * pause_us, 100 * MARKERS_US)) {
        const char *state = found->transactions[0].state;
        ending = !cli_interrupted &&
                 (strcmp(state, "committing") == 0 || strcmp(state, "aborting") == 0);
        sti_admin_transactions_free(found);
        if (ending) {
            load_wait(cli_now_us() + pause_us);
        }
    }
}

/* ---- transactions as JSON ---- */

/* Only the leader of a partition knows where a transaction begins in it. */
struct leaders {
    struct sti_client *client; /* with a short timeout; NULL: ask no leader */
    json_t *known;             /* "TOPIC PARTITION" -> "PRODUCER" -> first offset */
};

static struct leaders leaders_open(const struct cli *cli, bool wanted)
{
    struct leaders leaders = {.known = json_object()};
    struct cli impatient = *cli;

    impatient.timeout_ms = MIN(cli->timeout_ms, LEADER_WAIT_MS);
    if (wanted) {
        (void)cli_client_new(&impatient, &leaders.client);
    }
    return leaders;
}

static void leaders_close(struct leaders *leaders)
{
    sti_client_free(leaders->client);
    json_decref(leaders->known);
}

/* Return the first offsets of the open transactions in a partition, by producer. */
static json_t *ask_leader(struct leaders *leaders, const struct sti_admin_transaction_partition *p)
{
    struct sti_admin_producers *all;
    struct sti_err err;
    json_t *offsets = json_object();

    if (sti_admin_describe_producers(leaders->client, p->topic, p->partition, &all, &err) !=
        STI_OK) {
        if ((err.traits & STI_TRAIT_RETRIABLE) != 0) { /* do not wait again for each partition */
            cli_line(stderr, "warning: some first offsets are not known: %s", err.msg);
            sti_client_free(leaders->client);
            leaders->client = NULL;
        }
        return offsets;
    }

    for (size_t i = 0; i < all->count; i++) {
        char key[24];
        snprintf(key, sizeof key, "%lld", (long long)all->producers[i].producer_id);
        if (all->producers[i].first_offset >= 0) {
            json_object_set_new(offsets, key, json_integer(all->producers[i].first_offset));
        }
    }

    sti_admin_producers_free(all);
    return offsets;
}

static json_t *transaction_json(const struct sti_admin_transaction *t, struct leaders *leaders)
{
    json_t *partitions = json_array();
    char producer[24], key[300];

    snprintf(producer, sizeof producer, "%lld", (long long)t->producer_id);
    for (size_t i = 0; i < t->partition_count; i++) {
        const struct sti_admin_transaction_partition *p = &t->partitions[i];
        snprintf(key, sizeof key, "%s %d", p->topic, p->partition);

        if (leaders->client != NULL && json_object_get(leaders->known, key) == NULL) {
            json_object_set_new(leaders->known, key, ask_leader(leaders, p));
        }

        json_array_append_new(
            partitions, json_pack("{s:s,s:i,s:O?}", "topic", p->topic, "partition", p->partition,
                                  "first_offset",
                                  json_object_get(json_object_get(leaders->known, key), producer)));
    }

    return json_pack("{s:o,s:s,s:I,s:i,s:o,s:f,s:o}", "id", cli_json_name(t->id), "state", t->state,
                     "producer_id", (json_int_t)t->producer_id, "epoch", t->epoch, "age_s",
                     t->age_ms < 0 ? json_null() : json_real((double)t->age_ms / 1000), "timeout_s",
                     (double)t->timeout_ms / 1000, "partitions", partitions);
}

static const struct cli_column columns[] = {{"ID", "id", CLI_COLUMN_CUT},
                                            {"STATE", "state", 0},
                                            {"AGE_S", "age_s", 0},
                                            {"TIMEOUT_S", "timeout_s", 0},
                                            {"PARTITIONS", "count", 0},
                                            {"PRODUCER", "producer_id", CLI_COLUMN_OPTIONAL},
                                            {"EPOCH", "epoch", CLI_COLUMN_OPTIONAL},
                                            {NULL, NULL, 0}};

/* Return the rows of a result, and free it. For a table they also count their partitions. */
static json_t *rows_of(const struct cli *cli, struct sti_admin_transactions *found,
                       bool with_offsets)
{
    struct leaders leaders = leaders_open(cli, with_offsets);
    json_t *rows = json_array();

    for (size_t i = 0; i < found->count; i++) {
        json_t *row = transaction_json(&found->transactions[i], &leaders);
        if (!cli->json) {
            json_object_set_new(row, "count",
                                json_integer((json_int_t)found->transactions[i].partition_count));
        }
        json_array_append_new(rows, row);
    }

    leaders_close(&leaders);
    sti_admin_transactions_free(found);
    return rows;
}

/* ---- transaction list ---- */

static int run_list(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_transactions *found;
    struct sti_err err;
    int64_t older_ms = 0;
    bool all = false;
    int status, option;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        all = all || option == OPT_ALL;
        if (option == OPT_OLDER_THAN &&
            !cli_quantity(cli, "older-than", "ms", optarg, 0, INT64_MAX, &older_ms)) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc =
        sti_admin_list_transactions(cli->client, cli->topic, (uint64_t)older_ms, all, &found, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    json_t *incomplete = json_pack("s?", found->incomplete); /* rows_of frees `found` */
    const char *reason = json_string_value(incomplete);

    json_t *rows = rows_of(cli, found, cli->json);
    if (cli->json) {
        cli_print_json(json_pack("{s:O,s:s*}", "transactions", rows, "incomplete", reason));
    } else {
        cli_print_table(rows, columns);
    }
    cli_warn_incomplete(reason);

    json_decref(incomplete);
    json_decref(rows);
    return CLI_OK;
}

/* ---- transaction describe and transaction abort ---- */

/* Get the id from an option or the argument, and connect. Returns CLI_CONTINUE or the exit
 * status. */
static int parse_id(struct cli *cli, int argc, char **argv, const char **id)
{
    int status, option;

    *id = NULL;
    cli->arguments = 1;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        *id = optarg;
        cli->arguments = 0;
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (optind < argc) {
        *id = argv[optind];
    }
    if (*id == NULL) {
        return cli_usage(cli, "--id is missing");
    }

    return cli_connect(cli) == CLI_OK ? CLI_CONTINUE : CLI_FAILED;
}

static int run_describe(struct cli *cli, int argc, char **argv)
{
    static const struct cli_column of_partitions[] = {{"TOPIC", "topic", CLI_COLUMN_CUT},
                                                      {"PARTITION", "partition", 0},
                                                      {"FIRST-OFFSET", "first_offset", 0},
                                                      {NULL, NULL, 0}};
    struct sti_admin_transactions *found;
    struct sti_err err;
    const char *id;

    int status = parse_id(cli, argc, argv, &id);
    if (status != CLI_CONTINUE) {
        return status;
    }

    int rc = sti_admin_describe_transaction(cli->client, id, &found, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    json_t *rows = rows_of(cli, found, true);
    const json_t *partitions = json_object_get(json_array_get(rows, 0), "partitions");

    if (cli->json) {
        cli_print_json(json_incref(json_array_get(rows, 0)));
    } else {
        cli_print_table(rows, columns);
    }

    if (!cli->json && json_array_size(partitions) > 0) {
        putchar('\n');
        cli_print_table(partitions, of_partitions);
    }

    json_decref(rows);
    return CLI_OK;
}

static int run_abort(struct cli *cli, int argc, char **argv)
{
    struct sti_err err;
    const char *id;

    int status = parse_id(cli, argc, argv, &id);
    if (status != CLI_CONTINUE) {
        return status;
    }

    int rc = sti_admin_abort_transaction(cli->client, id, &err);
    if (rc == STI_E_NO_TRANSACTION) {
        sti_err_set(&err, rc, "transactional id %s has no open transaction", id);
    }
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    cli_await_markers(cli, id);
    if (cli->json) {
        cli_print_json(json_pack("{s:o}", "id", cli_json_name(id)));
    } else {
        cli_line(stdout, "aborted the transaction of %s", id);
    }

    return CLI_OK;
}

/* ---- the commands ---- */

static const struct cli_option list_transactions_options[] = {
    CLI_TOPIC_OPTIONS_WITH("only those with a partition of this topic"),
    {"older-than", "D", OPT_OLDER_THAN, "only those that began at least this long ago, such as 1m"},
    {"all", NULL, OPT_ALL, "also the ids that have no transaction now (state idle)"},
    {0},
};
const struct cli_command cli_list_transactions = {
    "transaction list", "list the transactions that have not ended",
    "A transaction is open, or it is committing or aborting until all of its partitions have the "
    "outcome. Consumers of committed records wait for it in these partitions.\n\n"
    "Example:\n"
    "  streamit transaction list --older-than 1m\n",
    run_list, list_transactions_options};

static const struct cli_option id_options[] = {
    {"id", "ID", OPT_ID, "the transactional id, also just ID"},
    {"transactional-id", "ID", OPT_ID, NULL},
    {0},
};
const struct cli_command cli_describe_transaction = {
    "transaction describe", "state, age and partitions of a transaction",
    "FIRST-OFFSET is where the transaction begins in a partition. It is \"-\", and null in "
    "JSON, if the partition has no open records of it, or if you may not read the topic. "
    "The offsets of a group are a partition of __consumer_offsets. A transaction that is "
    "committing or aborting shows only the partitions that it still waits for.\n\n"
    "Example:\n"
    "  streamit transaction describe payments-1\n",
    run_describe, id_options};

const struct cli_command cli_abort_transaction = {
    "transaction abort", "abort an open transaction, as its timeout would",
    "Its records and offsets are discarded, and its producer gets an error. A transaction "
    "that is already committing cannot be aborted.\n\n"
    "Example:\n"
    "  streamit transaction abort payments-1\n",
    run_abort, id_options};
