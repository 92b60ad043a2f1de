/* cmd_cluster.c -- the state of the cluster and its nodes, and their maintenance. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "call.h"
#include "commands.h"
#include "lib/base/units.h"
#include "moves.h"
#include "parallel.h"
#include "streamit/minmax.h"

enum {
    REPLICAS_MAX = 32,
    OPT_PARTITION = CLI_OPT_OWN,
    OPT_REPLICATION,
    OPT_REPLICAS,
    OPT_ALLOW_DATA_LOSS,
    OPT_BALANCE,
    OPT_STATUS,
    OPT_CANCEL,
    OPT_RATE,
    OPT_WAIT,
    OPT_DRY_RUN
};

/* ---- cluster ---- */

void cli_node_address(const struct sti_admin_node *n, char out[CLI_ADDRESS_SIZE])
{
    bool bare_v6 = strchr(n->host, ':') != NULL;
    out[0] = '\0';
    if (n->port > 0) {
        snprintf(out, CLI_ADDRESS_SIZE, bare_v6 ? "[%.255s]:%d" : "%.255s:%d", n->host, n->port);
    }
}

int32_t cli_common_level(const struct sti_admin_cluster *c)
{
    int32_t level = c->node_count > 0 ? INT32_MAX : 0;
    for (size_t i = 0; i < c->node_count; i++) {
        level = MIN(level, c->nodes[i].feature_level);
    }
    return level;
}

const char *cli_impairment_text(const char *name)
{
    static const char *const texts[][2] = {
        {"unreachable",
         "it has stopped, or the network or a firewall keeps the controller from it"},
        {"cut_off", "it has no contact to a controller"},
        {"disk_hangs", "a disk operation does not return"},
        {"metadata_behind", "it does not apply changes of the metadata"},
        {"followers_lost", "its followers did not reach it, so it gave partitions to them"}};

    for (size_t i = 0; i < countof(texts); i++) {
        if (strcmp(name, texts[i][0]) == 0) {
            return texts[i][1];
        }
    }
    return "it cannot do its work";
}

/* Print the nodes. The state "fenced" of the API becomes "down", also in `nodes`. */
static void nodes_text(const struct sti_admin_cluster *c, json_t *nodes)
{
    static const struct cli_column columns[] = {{"NODE", "id", 0},
                                                {"STATE", "state", 0},
                                                {"ADDRESS", "address", CLI_COLUMN_CUT},
                                                {"RACK", "rack", CLI_COLUMN_CUT},
                                                {"VERSION", "version", CLI_COLUMN_CUT},
                                                {"VOTER", "voter", 0},
                                                {"LEADERS", "leaders", 0},
                                                {"REPLICAS", "replicas", 0},
                                                {NULL, NULL, 0}};

    for (size_t i = 0; i < c->node_count; i++) {
        if (strcmp(c->nodes[i].state, "fenced") == 0) {
            json_object_set_new(json_array_get(nodes, i), "state", json_string("down"));
        }
    }
    cli_print_table(nodes, columns);

    for (size_t i = 0; i < c->node_count; i++) {
        if (c->impairments[i][0] != '\0') {
            bool down = strcmp(c->nodes[i].state, "fenced") == 0;
            char text[200];
            snprintf(text, sizeof text, "node %d %s (%.40s): %s", c->nodes[i].node_id,
                     down ? "is down" : "has a problem", c->impairments[i],
                     cli_impairment_text(c->impairments[i]));
            cli_print_wrapped(text, 2);
        }
    }
}

static void cluster_text(const struct sti_admin_cluster *c, json_t *nodes)
{
    printf("cluster %s", c->cluster_id);
    if (c->controller >= 0) {
        printf(", controller %d", c->controller);
    }

    printf(", feature level %d\n\n", c->feature_level);
    nodes_text(c, nodes);

    printf("\n%d partition%s: %d offline, %d under-replicated,\n"
           "%d below min.insync.replicas, %d being moved\n",
           c->partitions, c->partitions == 1 ? "" : "s", c->offline, c->under_replicated,
           c->below_min_insync, c->moving);

    if (cli_common_level(c) > c->feature_level) {
        printf(
            "\nEvery node supports feature level %d: `streamit cluster finalize-upgrade` enables\n"
            "it. After that, the old version cannot be started any more.\n",
            cli_common_level(c));
    }
}

static void cluster_print(const struct cli *cli, const struct sti_admin_cluster *c)
{
    json_t *nodes = json_array();

    for (size_t i = 0; i < c->node_count; i++) {
        const struct sti_admin_node *n = &c->nodes[i];
        char address[CLI_ADDRESS_SIZE];
        cli_node_address(n, address);
        json_array_append_new(
            nodes, json_pack("{s:i,s:s,s:s,s:s,s:s,s:i,s:b,s:i,s:i,s:s}", "id", n->node_id, "state",
                             n->state, "address", address, "rack", n->rack, "version", n->version,
                             "feature_level", n->feature_level, "voter", (int)n->voter, "leaders",
                             n->leaders, "replicas", n->replicas, "impairment", c->impairments[i]));
    }

    bool only_nodes = cli->command == &cli_node_list;
    if (only_nodes && cli->json) {
        cli_print_json(json_pack("{s:i,s:O}", "controller", c->controller, "nodes", nodes));
    } else if (only_nodes) {
        nodes_text(c, nodes);
    } else if (cli->json) {
        json_t *partitions =
            json_pack("{s:i,s:i,s:i,s:i,s:i}", "total", c->partitions, "offline", c->offline,
                      "under_replicated", c->under_replicated, "below_min_insync",
                      c->below_min_insync, "moving", c->moving);
        cli_print_json(json_pack("{s:s,s:i,s:i,s:O,s:o}", "cluster_id", c->cluster_id, "controller",
                                 c->controller, "feature_level", c->feature_level, "nodes", nodes,
                                 "partitions", partitions));
    } else {
        cluster_text(c, nodes);
    }

    if (c->controller < 0 && !cli->json) {
        printf(
            "\nThere is no controller, so this is the last known state. If this does not change\n"
            "soon, most voters are down, or this node is cut off from them.\n");
    }

    json_decref(nodes);
}

static int run_cluster(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_cluster *cluster;
    struct sti_err err;
    int status;

    if (!cli_begin(cli, argc, argv, &status)) {
        return status;
    }

    int rc = sti_admin_describe_cluster(cli->client, &cluster, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    cluster_print(cli, cluster);
    sti_admin_cluster_free(cluster);
    return CLI_OK;
}

/* ---- partitions without a leader ---- */

static bool node_is_up(const struct sti_admin_cluster *cluster, int32_t node)
{
    for (size_t i = 0; i < cluster->node_count; i++) {
        if (cluster->nodes[i].node_id == node) {
            return strcmp(cluster->nodes[i].state, "fenced") != 0;
        }
    }
    return false;
}

struct cli_offline cli_count_offline(const struct sti_admin_cluster *cluster,
                                     const struct sti_admin_description *topic)
{
    struct cli_offline offline = {0};
    for (size_t i = 0; i < topic->partition_count; i++) {
        const struct sti_admin_partition *p = &topic->partitions[i];
        bool all_up = true;
        for (uint32_t r = 0; r < p->replica_count; r++) {
            all_up = all_up && node_is_up(cluster, p->replicas[r]);
        }
        offline.nodes_up += p->leader < 0 && all_up;
        offline.node_down += p->leader < 0 && !all_up;
    }
    return offline;
}

static void warn_offline_topic(void *cluster, const struct sti_admin_description *topic)
{
    const char *name = topic->name;
    struct cli_offline offline = cli_count_offline(cluster, topic);

    if (offline.node_down > 0) {
        fprintf(
            stderr,
            "warning: topic %s has %d partition%s without a leader, with replicas on nodes "
            "that are down. Start them: `streamit topic describe --topic=%s` lists the replicas.\n",
            name, offline.node_down, offline.node_down == 1 ? "" : "s", name);
    }
    if (offline.nodes_up > 0) {
        fprintf(stderr,
                "warning: topic %s has %d partition%s without a leader, although the nodes are up: "
                "no replica is known to have all records. If this lasts, accept the loss with "
                "`streamit topic elect-leaders --topic %s --allow-data-loss`.\n",
                name, offline.nodes_up, offline.nodes_up == 1 ? "" : "s", name);
    }
}

/* Say why partitions of `only` (NULL: all topics) have no leader. Errors are ignored, because the
 * command itself has succeeded. */
static void warn_offline(struct cli *cli, const char *only)
{
    struct sti_admin_cluster *cluster;
    struct sti_admin_description *topic;
    struct sti_err err;
    if (sti_admin_describe_cluster(cli->client, &cluster, NULL) != STI_OK) {
        return;
    }

    if (cluster->offline > 0 && only == NULL) {
        (void)cli_each_topic(cli->client, warn_offline_topic, cluster, &err);
    } else if (cluster->offline > 0 &&
               sti_admin_describe_topic(cli->client, only, &topic, &err) == STI_OK) {
        warn_offline_topic(cluster, topic);
        sti_admin_description_free(topic);
    }
    sti_admin_cluster_free(cluster);
}

/* ---- changes ---- */

/* Like sti_admin_change_cluster, but return the whole response, which the caller frees. */
static int change_call(struct cli *cli, const struct sti_admin_change *change, json_t **out,
                       struct sti_err *err)
{
    Streamit__V1__ChangeClusterRequest m = STREAMIT__V1__CHANGE_CLUSTER_REQUEST__INIT;

    m.operation = (Streamit__V1__ClusterOperation)change->operation;
    m.node_id = change->node;
    m.replication = change->replication;
    m.n_replicas = change->replica_count;
    m.replicas = (int32_t *)(uintptr_t)change->replicas;
    m.accept_loss = (change->flags & STI_ADMIN_ACCEPT_LOSS) != 0;
    m.validate_only = (change->flags & STI_ADMIN_DRY_RUN) != 0;
    m.timeout_ms = cli->timeout_ms;

    if (change->topic != NULL) {
        m.topic = (char *)(uintptr_t)change->topic;
    }
    if (change->partition >= 0) {
        m.known_partition_case = STREAMIT__V1__CHANGE_CLUSTER_REQUEST__KNOWN_PARTITION_PARTITION;
        m.partition = change->partition;
    }

    return cli_try_call(cli, "ChangeCluster", &m.base, STI_CALL_IDEMPOTENT, out, err);
}

/* Print the bytes of each node before and after a dry run. */
static void forecast_text(const json_t *nodes)
{
    static const struct cli_column columns[] = {{"NODE", "node_id", 0},
                                                {"MB-BEFORE", "before_bytes", CLI_COLUMN_MB},
                                                {"MB-AFTER", "after_bytes", CLI_COLUMN_MB},
                                                {"MB-FREE-NOW", "free_bytes", CLI_COLUMN_MB},
                                                {NULL, NULL, 0}};

    if (json_array_size(nodes) == 0) {
        return;
    }

    putchar('\n');
    cli_print_table(nodes, columns);

    for (size_t i = 0; i < json_array_size(nodes); i++) {
        const json_t *node = json_array_get(nodes, i);
        if (!json_is_true(json_object_get(node, "reported"))) {
            printf("node %d has not reported its sizes, so its free space is unknown\n",
                   (int)json_integer_value(json_object_get(node, "node_id")));
        }
    }
}

/* Make a change, and print how many partitions it affects. */
static int change(struct cli *cli, const struct sti_admin_change *request)
{
    /* The effect of each operation on the affected partitions. */
    static const char *const what[] = {[STI_ADMIN_DRAIN] = "get another leader",
                                       [STI_ADMIN_REMOVE] = "move to other nodes",
                                       [STI_ADMIN_ELECT] = "get another leader",
                                       [STI_ADMIN_MOVE] = "move",
                                       [STI_ADMIN_CANCEL] = "return to where they were"};
    bool dry_run = (request->flags & STI_ADMIN_DRY_RUN) != 0;
    struct sti_err err;
    json_t *response;

    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = change_call(cli, request, &response, &err);
    if (rc != STI_OK) {
        char node[16];
        (void)snprintf(node, sizeof node, "%d", request->node);
        return cli_skip_or_error(cli, node, rc, &err);
    }

    int changed = (int)json_integer_value(json_object_get(response, "changed"));
    int kept = (int)json_integer_value(json_object_get(response, "removals_cancelled"));
    json_t *nodes = json_object_get(response, "nodes");

    if (cli->json) {
        cli_print_json(json_pack("{s:i,s:b,s:O*,s:o*}", "changed", changed, "dry_run", (int)dry_run,
                                 "nodes", json_array_size(nodes) > 0 ? nodes : NULL,
                                 "removals_cancelled", kept > 0 ? json_integer(kept) : NULL));
    } else if (request->operation == STI_ADMIN_UNDRAIN) {
        printf("node %d %s lead partitions again\n", request->node, dry_run ? "would" : "may");
    } else {
        printf("partitions that %s%s: %d\n", dry_run ? "would " : "", what[request->operation],
               changed);
        if (kept > 0) {
            printf("nodes whose removal %s cancelled too: %d\n", dry_run ? "would be" : "is", kept);
        }
        forecast_text(nodes);
    }
    json_decref(response);

    /* After a forced election, the node that responds next may not know the new leaders yet. */
    bool forced = (request->flags & STI_ADMIN_ACCEPT_LOSS) != 0 && changed > 0;
    if (request->operation == STI_ADMIN_ELECT && !forced) {
        warn_offline(cli, request->topic);
    }

    return CLI_OK;
}

/* Run a command whose only argument is a node. */
static int run_node(struct cli *cli, int argc, char **argv, int operation)
{
    struct sti_admin_change request = {
        .struct_size = sizeof request, .operation = operation, .partition = -1};
    int64_t node;
    int status, option;

    cli->arguments = 1;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        request.flags |= STI_ADMIN_DRY_RUN;
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (optind == argc) {
        return cli_usage(cli, "expected the id of a node");
    }
    if (!cli_number(cli, "NODE", argv[optind], 0, INT32_MAX, &node)) {
        return CLI_USAGE;
    }

    request.node = (int32_t)node;
    return change(cli, &request);
}

static int run_drain(struct cli *cli, int argc, char **argv)
{
    return run_node(cli, argc, argv, STI_ADMIN_DRAIN);
}

static int run_undrain(struct cli *cli, int argc, char **argv)
{
    return run_node(cli, argc, argv, STI_ADMIN_UNDRAIN);
}

static int run_remove(struct cli *cli, int argc, char **argv)
{
    return run_node(cli, argc, argv, STI_ADMIN_REMOVE);
}

static int run_elect(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_change request = {
        .struct_size = sizeof request, .operation = STI_ADMIN_ELECT, .partition = -1};
    int status, option;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (option == OPT_ALLOW_DATA_LOSS) {
            request.flags |= STI_ADMIN_ACCEPT_LOSS;
        } else if (option == OPT_DRY_RUN) {
            request.flags |= STI_ADMIN_DRY_RUN;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }

    request.topic = cli->topic;
    if ((request.flags & STI_ADMIN_ACCEPT_LOSS) != 0 && request.topic == NULL) {
        return cli_usage(cli, "--allow-data-loss needs --topic");
    }
    return change(cli, &request);
}

static int run_finalize(struct cli *cli, int argc, char **argv)
{
    const struct sti_admin_change request = {
        .struct_size = sizeof request, .operation = STI_ADMIN_FINALIZE, .partition = -1};
    struct sti_err err;
    int32_t level;
    int status;

    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_change_cluster(cli->client, &request, &level, &err);
    if (rc == STI_E_TIMED_OUT || rc == STI_E_UNAVAILABLE) {
        /* A controller that has stored the change may commit it when the quorum returns. */
        (void)sti_err_wrap(&err, rc,
                           "the feature level may still rise; check it with "
                           "`streamit cluster describe` before a downgrade");
    }
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:i}", "feature_level", level));
    } else {
        printf("the feature level of the cluster is %d\n", level);
    }

    return CLI_OK;
}

/* ---- reassign ---- */

struct reassign {
    struct sti_admin_change request;
    int64_t rate; /* -1: unchanged */
    int32_t replicas[REPLICAS_MAX];
    bool balance, status, cancel, wait;
};

/* Parse a list such as "1,2,3". Returns false after printing a usage error. */
static bool parse_replicas(const struct cli *cli, char *text, struct reassign *r)
{
    char *rest = text;
    for (char *word; (word = strsep(&rest, ",")) != NULL; r->request.replica_count++) {
        int64_t node;
        if (r->request.replica_count == REPLICAS_MAX) {
            (void)cli_usage(cli, "--replicas: at most %d nodes", REPLICAS_MAX);
            return false;
        }

        if (!cli_number(cli, "replicas", word, 0, INT32_MAX, &node)) {
            return false;
        }
        r->replicas[r->request.replica_count] = (int32_t)node;
    }

    r->request.replicas = r->replicas;
    return true;
}

static bool reassign_option(const struct cli *cli, int option, struct reassign *r)
{
    int64_t number;

    switch (option) {
    case OPT_REPLICAS:
        return parse_replicas(cli, optarg, r);
    case OPT_REPLICATION:
        if (!cli_number(cli, "replication", optarg, 1, REPLICAS_MAX, &number)) {
            return false;
        }
        r->request.replication = (int32_t)number;
        return true;
    case OPT_PARTITION:
        if (!cli_number(cli, "partition", optarg, 0, INT32_MAX, &number)) {
            return false;
        }
        r->request.partition = (int32_t)number;
        return true;
    case OPT_RATE:
        return cli_quantity(cli, "rate", "bytes", units_is_unlimited(optarg) ? "0" : optarg, 0,
                            INT64_MAX, &r->rate);
    case OPT_DRY_RUN:
        r->request.flags |= STI_ADMIN_DRY_RUN;
        return true;
    default:
        r->balance = r->balance || option == OPT_BALANCE;
        r->status = r->status || option == OPT_STATUS;
        r->cancel = r->cancel || option == OPT_CANCEL;
        r->wait = r->wait || option == OPT_WAIT;
        return true;
    }
}

/* Set the rate limit of all moves, which is a default setting of the cluster. */
static int rate_set(struct cli *cli, int64_t rate)
{
    char text[24];
    const struct sti_admin_setting setting = {.key = "follower.replication.throttled.rate",
                                              .value = text};
    struct sti_err err;

    snprintf(text, sizeof text, "%lld", (long long)rate);
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_alter_topic(cli->client, NULL, 0, &setting, 1, &err);
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

static int rate_print(const struct cli *cli, int64_t rate)
{
    if (cli->json) {
        cli_print_json(json_pack("{s:I}", "rate", (json_int_t)rate));
    } else if (rate == 0) {
        puts("replicas are copied at full speed");
    } else {
        printf("replicas are copied with at most %lld bytes per second\n", (long long)rate);
    }
    return CLI_OK;
}

static int run_reassign(struct cli *cli, int argc, char **argv)
{
    struct reassign r = {.request = {.struct_size = sizeof r.request, .partition = -1}, .rate = -1};
    int status, option;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (!reassign_option(cli, option, &r)) {
            return CLI_USAGE;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }

    r.request.topic = cli->topic;
    bool replication = r.request.replication > 0;
    bool replicas = r.request.replica_count > 0;
    int actions = replication + replicas + r.balance + r.status + r.cancel;
    if (actions > 1 || (actions == 0 && r.rate < 0 && !r.wait)) {
        return cli_usage(cli, "give one of --replication, --replicas, --balance, --status, "
                              "--cancel, or only --rate or --wait");
    }
    if ((replication || replicas) && r.request.topic == NULL) {
        return cli_usage(cli, "--topic is missing");
    }
    if (r.request.partition >= 0 && !replicas) {
        return cli_usage(cli, "--partition needs --replicas");
    }

    /* Set the rate first, so that it limits the new moves from their start. */
    bool dry_run = (r.request.flags & STI_ADMIN_DRY_RUN) != 0;
    if (r.rate >= 0 && !dry_run) {
        status = rate_set(cli, r.rate);
        if (status != CLI_OK) {
            return status;
        }
    }

    if (actions == 0 && !r.wait) {
        return rate_print(cli, r.rate);
    }

    bool only_shows = actions == 0 || r.status;
    r.request.operation = r.cancel ? STI_ADMIN_CANCEL : STI_ADMIN_MOVE;
    status = only_shows ? CLI_OK : change(cli, &r.request);

    if (status == CLI_OK && r.wait && !dry_run) {
        status = cli_moves_wait(cli);
    }
    if (status == CLI_OK && only_shows) {
        status = cli_moves_status(cli);
    }
    return status;
}

/* ---- the commands ---- */

#define DRY_RUN "change nothing; print what would change"

const struct cli_command cli_cluster = {
    "cluster describe", "nodes, controller, partitions that need attention",
    "A partition is offline when it has no leader, and under-replicated when a replica is not in\n"
    "sync. Below min.insync.replicas it refuses records that are sent with --acks quorum.\n"
    "A line below the nodes names the cause for each node that cannot do its work.\n"
    "The feature level is raised by `cluster finalize-upgrade`, after an upgrade of all nodes.\n\n"
    "Example:\n"
    "  streamit cluster describe\n",
    run_cluster, NULL};

const struct cli_command cli_node_list = {
    "node list", "list the nodes and their states",
    "A node is up, down or draining. It is down if it does not respond to the controller, or if\n"
    "its disk hangs; JSON calls that state \"fenced\". It is draining after `node drain`.\n\n"
    "Example:\n"
    "  streamit node list\n",
    run_cluster, NULL};

static const struct cli_option node_options[] = {
    {"NODE", NULL, CLI_ARGUMENT, "the id of the node"},
    {"dry-run", NULL, OPT_DRY_RUN, DRY_RUN},
    {0},
};
const struct cli_command cli_drain = {
    "node drain", "move leaders away from a node before maintenance",
    "The node keeps its replicas. It leads nothing until `node undrain`, also after a restart.\n"
    "The command fails if the node still leads partitions that no other replica can take over.\n"
    "The node is draining even then.\n\n"
    "Example:\n"
    "  streamit node drain 1\n",
    run_drain, node_options};

const struct cli_command cli_undrain = {
    "node undrain", "let a draining node lead partitions again",
    "Its leaders return within a minute, or at once with `streamit topic elect-leaders`.\n\n"
    "Example:\n"
    "  streamit node undrain 1\n",
    run_undrain, node_options};

static const struct cli_option remove_broker_options[] = {
    {"NODE", NULL, CLI_ARGUMENT, "the id of the node"},
    {"dry-run", NULL, OPT_DRY_RUN, DRY_RUN},
    CLI_IF_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_remove_broker = {
    "node remove", "remove a node from the cluster permanently",
    "Its replicas move to other nodes first; `streamit topic reassign --status` shows the "
    "progress. The\n"
    "command fails if too few nodes or too little disk space would remain. It also fails if\n"
    "the node is down and has the only copy of a partition; the removal then waits.\n\n"
    "Example:\n"
    "  streamit node remove 1 --dry-run\n",
    run_remove, remove_broker_options};

static const struct cli_option elect_leaders_options[] = {
    CLI_TOPIC_OPTIONS_WITH("only this topic, also as the argument (default: all topics)"),
    {"allow-data-loss", NULL, OPT_ALLOW_DATA_LOSS,
     "a replica that lacks acknowledged records may lead, if no other can; needs --topic"},
    {"dry-run", NULL, OPT_DRY_RUN, DRY_RUN},
    {0},
};
const struct cli_command cli_elect_leaders = {
    "topic elect-leaders", "restore preferred and missing leaders",
    "The preferred leader of a partition is its first replica. A warning names each topic that\n"
    "still has partitions without a leader, and says why.\n"
    "With --allow-data-loss the replica with the newest records leads, among those\n"
    "whose nodes are up. So first start every node that still has data.\n\n"
    "Example:\n"
    "  streamit topic elect-leaders\n",
    run_elect, elect_leaders_options};

static const struct cli_option reassign_options[] = {
    CLI_TOPIC_OPTIONS_WITH(
        "the topic, also as the argument; with --balance and --cancel the default is all topics"),
    {"replication", "N", OPT_REPLICATION, "replicas of each partition"},
    {"replicas", "1,2,3", OPT_REPLICAS,
     "nodes that hold each partition; the first is the preferred leader"},
    {"partition", "P", OPT_PARTITION, "with --replicas: only this partition"},
    {"balance", NULL, OPT_BALANCE,
     "spread the replicas and leaders of each topic, and the bytes, over all nodes"},
    {"status", NULL, OPT_STATUS,
     "the partitions that are being moved, the copied bytes and the time left"},
    {"wait", NULL, OPT_WAIT, "wait until the moves have ended; a terminal shows a progress bar"},
    {"cancel", NULL, OPT_CANCEL,
     "undo moves that have not ended, and the removal of a node that causes them"},
    {"rate", "BYTES", OPT_RATE,
     "limit of the copying, in bytes per second between two nodes (0: unlimited). It stays for "
     "later moves and replaced nodes. Without other options it changes the limit of moves that are "
     "running"},
    {"dry-run", NULL, OPT_DRY_RUN, DRY_RUN},
    {0},
};
const struct cli_command cli_reassign = {"topic reassign",
                                         "move replicas, change their number, fill a new node",
                                         "Returns at once; partitions are copied in the background "
                                         "and stay available. Moves that do not\n"
                                         "fit on the disks are refused.\n\n"
                                         "Example:\n"
                                         "  streamit topic reassign --balance --dry-run\n",
                                         run_reassign, reassign_options};

const struct cli_command cli_cluster_finalize = {
    "cluster finalize-upgrade", "enable new features after an upgrade",
    "Until then, each node can go back to the old version. Afterwards, the old version does not\n"
    "start any more. It fails while the cluster still has nodes with the old version, and lists\n"
    "them. A node that is down counts with the version that it ran last.\n\n"
    "Example:\n"
    "  streamit cluster finalize-upgrade\n",
    run_finalize, NULL};
