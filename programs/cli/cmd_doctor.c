/* cmd_doctor.c -- `streamit doctor`: finds problems and risks in a cluster.
 *
 * Each node reports its own conditions, including limits and risks. This file checks what the API
 * shows of the cluster and its topics. advice.c has an entry for each kind of finding, the
 * worst first, with its consequence and its remedy.
 *
 * Clocks. Each response contains the node's time, which was read between the request and the
 * response. So the clock's offset is that time minus their midpoint, with an uncertainty of half
 * the round trip. The fastest of several calls is used.
 */
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <math.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "advice.h"
#include "bundle.h"
#include "cli.h"
#include "kernel/node.h"
#include "lib/base/escape.h"
#include "lib/base/xalloc.h"
#include "lib/datadir/plugin_marker.h"
#include "lib/datadir/system_limits.h"
#include "losses.h"
#include "parallel.h"
#include "streamit/auth.h"
#include "streamit/minmax.h"
#include "streamit/queues.h"

enum {
    OPT_CONFIG = CLI_OPT_OWN,
    OPT_BUNDLE,
    OPT_LOG,
    NODE_WAIT_MS = 5000,
    FENCED_WAIT_MS = 1000,
    GROUPS_US = 20000000, /* for all groups together */
    CLOCK_CALLS = 5,
    CLOCK_SKEW_MS = 1000,   /* time synchronisation keeps clocks within some milliseconds */
    CLOCK_WRONG_MS = 60000, /* nodes tolerate a difference up to this */
    NAMES_SHOWN = 5,
    FREE_PERCENT = 5,
    OLD_TRANSACTION_MS = 60000
};

struct doctor {
    struct cli *cli;
    json_t *found[ADVICE_MAX]; /* findings by their kind; NULL: none */
    json_t *clocks;
    json_t *kafka;   /* the results of cli_probe_kafka for all nodes */
    json_t *holders; /* the client that holds most of each resource, for each node */
    json_t *missing; /* the names of the missing topics that clients wait for, on any node */
    json_t *oldest;  /* the oldest open transaction; NULL: none */
    json_t *losses;  /* from losses_json; NULL if the topics were not checked */
    int32_t node;    /* the node that new findings concern; -1: the cluster */
    size_t problems, warnings, nodes, topics;
    double clocks_ms; /* upper bound of the clock differences */
};

/* ---- findings ---- */

/* Return the index of a condition in `advice`, or advice_count. A suffix such as ":storage_mmap" is
 * ignored, unless an entry has it too. */
static size_t kind_of(const char *name)
{
    for (size_t i = 0; i < advice_count; i++) {
        if (strcmp(advice[i].name, name) == 0) {
            return i;
        }
    }

    size_t kind = 0, len = strcspn(name, ":");
    while (kind < advice_count &&
           (strncmp(advice[kind].name, name, len) != 0 || advice[kind].name[len] != '\0')) {
        kind++;
    }
    return kind;
}

/* Add a finding, and return it, borrowed. */
static json_t *add_finding(struct doctor *d, size_t kind, const char *name, const char *what)
{
    const struct advice *a = &advice[kind];
    char shown[1024];

    (void)escape_text(shown, sizeof shown, what, strlen(what));
    json_t *finding =
        json_pack("{s:s,s:s,s:s,s:s,s:s}", "severity", a->problem ? "problem" : "warning", "name",
                  name, "what", shown, "why", a->why, "remedy", a->remedy);
    *(a->problem ? &d->problems : &d->warnings) += 1;

    if (d->node >= 0) {
        json_object_set_new(finding, "node", json_integer(d->node));
    }
    if (d->found[kind] == NULL) {
        d->found[kind] = json_array();
    }

    json_array_append_new(d->found[kind], finding);
    return finding;
}

STI_PRINTF(3, 4)
static json_t *add(struct doctor *d, const char *name, const char *fmt, ...)
{
    char what[512];
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(what, sizeof what, fmt, args);
    va_end(args);
    return add_finding(d, kind_of(name), name, what);
}

static void on_condition(void *arg, const char *instance, const char *name, int level,
                         const char *detail)
{
    (void)instance;

    /* A plugin or a newer node can report a condition that this program does not know. */
    size_t kind = kind_of(name);
    if (kind == advice_count) {
        kind = kind_of(level > 0 ? "condition" : "risk");
    }
    json_t *finding = add_finding(arg, kind, name, detail);

    /* The controller reports these, but they are about other nodes. */
    if (strncmp(name, "repair_waits:", strlen("repair_waits:")) == 0 ||
        kind == kind_of("relief_waits") || kind == kind_of("unbalanced")) {
        (void)json_object_del(finding, "node");
    }
}

/* Remember a missing topic once, although several nodes may report it. */
static void note_missing(struct doctor *d, const char *topic)
{
    for (size_t i = 0; i < json_array_size(d->missing); i++) {
        if (strcmp(json_string_value(json_array_get(d->missing, i)), topic) == 0) {
            return;
        }
    }
    json_array_append_new(d->missing, json_string(topic));
}

/* ---- clocks ---- */

struct clock {
    int32_t node;
    double ahead_ms, within_ms; /* offset from this machine's clock, and its uncertainty */
};

static int by_value(const void *a, const void *b)
{
    double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

/* Return the median clock offset. This machine's clock is included if the number of nodes is even.
 */
static double median_clock(const struct clock *clocks, size_t count)
{
    double *values = xcalloc(count + 1, sizeof *values), most = 0;
    for (size_t i = 0; i < count; i++) {
        values[i] = clocks[i].ahead_ms;
    }

    if (count > 1) {
        count += count % 2 == 0;
        qsort(values, count, sizeof *values, by_value);
        most = values[count / 2];
    }

    free(values);
    return most;
}

static void check_clocks(struct doctor *d, const struct clock *clocks, size_t count)
{
    double most = median_clock(clocks, count);

    for (size_t i = 0; i < count; i++) {
        double ahead = clocks[i].ahead_ms - most, within = clocks[i].within_ms;
        json_array_append_new(d->clocks, json_pack("{s:i,s:f,s:f}", "node", clocks[i].node,
                                                   "ahead_ms", ahead, "uncertainty_ms", within));
        d->clocks_ms = MAX(d->clocks_ms, fabs(ahead) + within);

        double at_least_ms = fabs(ahead) - within;
        if (at_least_ms > CLOCK_SKEW_MS) {
            const char *name = at_least_ms > CLOCK_WRONG_MS ? "clock" : "clock_skew";
            d->node = clocks[i].node;
            (void)add(d, name, "the clock is %.1f s %s %s", fabs(ahead) / 1e3,
                      ahead > 0 ? "ahead of" : "behind",
                      count == 1 ? "the clock of this machine" : "the clocks of most machines");
        }
    }

    d->node = -1;
}

/* ---- nodes ---- */

/* Each leader reports a slow follower. Add one finding, which concerns the follower. */
static void add_slow_follower(struct doctor *d, long follower, const char *detail)
{
    const json_t *known = d->found[kind_of("follower_slow")];
    for (size_t i = 0; i < json_array_size(known); i++) {
        if (json_integer_value(json_object_get(json_array_get(known, i), "node")) == follower) {
            return;
        }
    }
    json_object_set_new(add(d, "follower_slow", "%s", detail), "node", json_integer(follower));
}

static void add_conditions(struct doctor *d, const struct sti_admin_cluster *response)
{
    static const char holder[] = "largest_holder:", missing[] = "topic_missing:";
    static const char slow[] = "follower_slow:";

    for (size_t i = 0; i < response->condition_count; i++) {
        const struct sti_admin_condition *c = &response->conditions[i];
        if (strncmp(c->name, missing, strlen(missing)) == 0) {
            note_missing(d, c->name + strlen(missing));
        } else if (strncmp(c->name, slow, strlen(slow)) == 0) {
            add_slow_follower(d, strtol(c->name + strlen(slow), NULL, 10), c->detail);
        } else if (c->level != 0) {
            on_condition(d, "", c->name, c->level, c->detail);
        } else if (strncmp(c->name, holder, strlen(holder)) == 0) {
            json_array_append_new(d->holders,
                                  json_pack("{s:i,s:s,s:s}", "node", d->node, "resource",
                                            c->name + strlen(holder), "what", c->detail));
        }
    }
}

/* Report the controller's verdict on a node, unless the node itself has just reported the same. A
 * verdict without advice of its own is covered by other findings. */
static void check_impairment(struct doctor *d, const char *name)
{
    size_t kind = kind_of(name);
    if (kind == advice_count) {
        return;
    }

    const json_t *last = json_array_get(d->found[kind], json_array_size(d->found[kind]) - 1);
    if (last == NULL || json_integer_value(json_object_get(last, "node")) != d->node) {
        (void)add_finding(d, kind, name, cli_impairment_text(name));
    }
}

static const char *text_of(const json_t *object, const char *key)
{
    return json_string_value(json_object_get(object, key));
}

/* Report the Kafka addresses of a node that fail. If a named one works, the rest are taken to be
 * for other networks. If only the dialed host works, which proves little, they get a warning.
 * @param probes  from cli_probe_kafka; given */
static void check_kafka(struct doctor *d, json_t *probes)
{
    const json_t *probe, *other;
    size_t i, k;
    bool works = false;
    bool name_works = false;

    json_array_foreach(probes, i, probe)
    {
        if (text_of(probe, "error") == NULL) {
            works = true;
            name_works = name_works || json_is_true(json_object_get(probe, "named"));
        }

        json_array_foreach(d->kafka, k, other)
        {
            if (strcmp(text_of(probe, "address"), text_of(other, "address")) == 0) {
                (void)add(d, "wrong_address", "%s advertises %s, as node %lld does",
                          text_of(probe, "listener"), text_of(probe, "address"),
                          (long long)json_integer_value(json_object_get(other, "node")));
            }
        }
    }

    for (i = 0; !name_works && i < json_array_size(probes); i++) {
        probe = json_array_get(probes, i);
        bool certain = json_object_get(probe, "certain") != NULL;
        if (certain || !works) {
            (void)add(d, certain && !works ? "advertised_address" : "kafka_unreachable",
                      "%s advertises %s, which this machine cannot connect to: %s",
                      text_of(probe, "listener"), text_of(probe, "address"),
                      text_of(probe, "error"));
        }
    }

    json_array_extend(d->kafka, probes);
    json_decref(probes);
}

/* Collect the conditions and the clock of one node. Returns true if *out is valid. */
static bool query_node(struct doctor *d, const struct sti_admin_node *node, struct clock *out)
{
    struct cli cli = *d->cli;
    char address[CLI_ADDRESS_SIZE];
    struct sti_admin_cluster *response = NULL;
    struct sti_err err;
    int rc = STI_OK;

    cli_node_address(node, address);
    cli.server = address;
    cli.timeout_ms = MIN(cli.timeout_ms, NODE_WAIT_MS);

    if (cli_client_new(&cli, &cli.client) != CLI_OK) {
        return false;
    }

    *out = (struct clock){.node = node->node_id, .within_ms = HUGE_VAL};
    for (int i = 0; rc == STI_OK && i < CLOCK_CALLS; i++) {
        sti_admin_cluster_free(response);
        uint64_t real = cli_real_us(), since = cli_now_us();
        rc = sti_admin_describe_cluster(cli.client, &response, &err);

        double half_ms = (double)(cli_now_us() - since) / 2e3;
        if (rc == STI_OK && half_ms < out->within_ms) {
            out->within_ms = half_ms;
            out->ahead_ms = (double)(response->time_us - (int64_t)real) / 1e3 - half_ms;
        }
    }

    if (rc != STI_OK) {
        (void)add(d, "node_unreachable", "%s does not answer: %s", address, err.msg);
    } else if (response->time_us != 0 && response->node_id != node->node_id) {
        (void)add(d, "wrong_address", "its address %s leads to node %d", address,
                  response->node_id);
    }

    bool valid = rc == STI_OK && response->time_us != 0 && response->node_id == node->node_id;
    if (valid) {
        add_conditions(d, response);
        check_kafka(d, cli_probe_kafka(cli.client, node));
    }

    sti_admin_cluster_free(response);
    sti_client_free(cli.client);
    return valid;
}

/* Report a fenced node. If its process runs, its error or its conditions say why it is fenced. */
static void check_fenced(struct doctor *d, const struct sti_admin_node *node)
{
    struct cli cli = *d->cli;
    char address[CLI_ADDRESS_SIZE];
    struct sti_admin_cluster *response = NULL;
    struct sti_err err = {0};
    int rc = STI_OK;

    cli_node_address(node, address);
    cli.server = address;
    cli.timeout_ms = MIN(cli.timeout_ms, FENCED_WAIT_MS);

    if (node->port > 0 && cli_client_new(&cli, &cli.client) == CLI_OK) {
        rc = sti_admin_describe_cluster(cli.client, &response, &err);
        if (rc == STI_OK && response->node_id == node->node_id) {
            add_conditions(d, response);
        }
        sti_admin_cluster_free(response);
        sti_client_free(cli.client);
    }

    /* Only the advice depends on the replicas: scripts look for one name. */
    json_t *finding =
        add(d, node->replicas > 0 ? "node_down" : "node_down:empty", "the node is down: %s",
            rc == STI_OK ? "it does not answer the controller" : err.msg);
    json_object_set_new(finding, "name", json_string("node_down"));
}

static void check_nodes(struct doctor *d, const struct sti_admin_cluster *c)
{
    struct clock *clocks = xcalloc(c->node_count + 1, sizeof *clocks);
    size_t count = 0;
    for (size_t i = 0; i < c->node_count; i++) {
        const struct sti_admin_node *node = &c->nodes[i];
        d->node = node->node_id;
        if (strcmp(node->state, "draining") == 0) {
            (void)add(d, "node_drained", "the node is draining");
        }

        if (strcmp(node->state, "fenced") == 0) {
            check_fenced(d, node);
        } else if (node->port > 0) {
            count += query_node(d, node, &clocks[count]);
        }
        check_impairment(d, c->impairments[i]);
    }

    d->node = -1;
    d->nodes = c->node_count;
    check_clocks(d, clocks, count);

    free(clocks);
}

/* ---- the cluster ---- */

static void check_voters(struct doctor *d, const struct losses *losses)
{
    const struct sti_admin_cluster *c = losses->cluster;
    int voters = losses->voters;
    if (voters == 0 || c->node_count == 1) {
        return;
    }

    if (voters % 2 == 0) {
        (void)add(d, "voters", "%d nodes vote on the metadata: %d of them must work", voters,
                  voters / 2 + 1);
    }

    for (const struct loss *loss = losses->items; loss < losses->items + losses->count; loss++) {
        /* A majority is more than half, so losing exactly half of the voters is too much. */
        bool loses_majority = loss->voters > 1 && 2 * loss->voters >= voters;
        if (loss->whole_rack && losses->racks > 1 && loses_majority) {
            (void)add(d, "voters_in_one_rack", "the rack \"%s\" has %d of the %d voters",
                      loss->node->rack, loss->voters, voters);
        }
        if (!loss->whole_rack && loss->voters > 0 && !loss->voters_survive) {
            (void)add(d, "no_spare_voter", "without node %d, too few voters are up",
                      loss->node->node_id);
        }
    }
}

static void check_members(struct doctor *d, const struct sti_admin_cluster *c)
{
    size_t without_rack = 0;
    bool versions = false;
    for (size_t i = 0; i < c->node_count; i++) {
        versions = versions || strcmp(c->nodes[i].version, c->nodes[0].version) != 0;
        without_rack += c->nodes[i].rack[0] == '\0';
    }

    if (without_rack > 0 && without_rack < c->node_count) {
        (void)add(d, "rack_missing", "broker.rack is not set on %zu of the %zu nodes", without_rack,
                  c->node_count);
    }
    if (versions) {
        (void)add(d, "versions", "the nodes have different versions");
    }
    if (cli_common_level(c) > c->feature_level) {
        (void)add(d, "not_finalized", "the feature level is %d, but every node supports %d",
                  c->feature_level, cli_common_level(c));
    }
}

static const char *partitions_have(int32_t count)
{
    return count == 1 ? "partition has" : "partitions have";
}

/* Call this after check_topics, whose findings name the topics that have no leader. */
static void check_partitions(struct doctor *d, const struct sti_admin_cluster *c)
{
    if (c->controller < 0) {
        (void)add(d, "no_controller", "the cluster has no controller");
    }
    if (c->offline > 0 && d->found[kind_of("no_leader")] == NULL &&
        d->found[kind_of("no_complete_replica")] == NULL) {
        (void)add(d, "no_leader", "%d %s no leader", c->offline, partitions_have(c->offline));
    }
    if (c->below_min_insync > 0) {
        (void)add(d, "below_min_insync", "%d %s too few replicas in sync", c->below_min_insync,
                  partitions_have(c->below_min_insync));
    }

    if (c->under_replicated > 0) {
        (void)add(d, "under_replicated", "%d %s replicas that are not in sync", c->under_replicated,
                  partitions_have(c->under_replicated));
    }
}

/* ---- topics ---- */

static const struct {
    const char *name, *what;
} topic_risks[] = {
    {"no_leader", "partitions have no leader"},
    {"no_complete_replica", "partitions have no leader, although their nodes are up"},
    {"unclean_elections", "unclean.leader.election.enable is on"},
    {"one_replica", "there is only one replica"},
    {"one_in_sync", "min.insync.replicas is 1"},
    {"no_spare_replica", "min.insync.replicas needs all replicas"},
    {"replicas_in_one_rack", "one rack has too many replicas of a partition"},
    {"too_few_racks", "there are too few racks for the replicas"},
    {"not_synced", "flush.policy is not commit, and there is only one replica"},
    {"topic_in_memory", "the records are in memory only, and a restart loses them"},
    {"setting_without_effect", "a setting has no effect"}};
enum { TOPIC_RISKS = countof(topic_risks) };

static bool config_is(const struct sti_admin_config *config, size_t count, const char *key,
                      const char *value)
{
    size_t i = 0;
    while (i < count && strcmp(config[i].key, key) != 0) {
        i++;
    }
    return i < count && strcmp(config[i].value, value) == 0;
}

static bool setting_is(const struct sti_admin_description *t, const char *key, const char *value)
{
    return config_is(t->config, t->config_count, key, value);
}

static void check_topic(struct losses *losses, const struct sti_admin_description *t,
                        json_t *lists[TOPIC_RISKS])
{
    const struct sti_admin_cluster *c = losses->cluster;
    enum rack_risk rack_risk = losses_check_topic(losses, t);
    const struct cli_offline offline = cli_count_offline(c, t);
    bool alone = c->node_count == 1;
    bool in_memory = setting_is(t, "storage", "storage_memory"); /* it has no flush.policy=commit */

    /* The node chooses the settings of its internal topics, and reports their storage itself. */
    bool internal = sti_topic_is_internal(t->name);
    bool no_effect = false;
    for (size_t i = 0; i < t->config_count; i++) {
        no_effect = no_effect || cli_no_effect(&t->config[i]) != NULL;
    }

    char all[16];
    snprintf(all, sizeof all, "%d", t->replication);
    const bool risks[TOPIC_RISKS] = {
        offline.node_down > 0,
        offline.nodes_up > 0,
        t->replication > 1 && setting_is(t, "unclean.leader.election.enable", "true"),
        t->replication == 1 && !alone,
        t->replication > 2 && setting_is(t, "min.insync.replicas", "1"),
        t->replication > 1 && setting_is(t, "min.insync.replicas", all),
        rack_risk == RACK_RISK_PLACEMENT,
        rack_risk == RACK_RISK_TOO_FEW,
        alone && !internal && !in_memory && !setting_is(t, "flush.policy", "commit"),
        in_memory && !internal,
        no_effect && !internal};

    for (size_t i = 0; i < TOPIC_RISKS; i++) {
        if (risks[i]) {
            json_array_append_new(lists[i], json_string(t->name));
        }
    }
}

/* Put the first of `topics` into the remedy of a finding, so that its command can be copied. */
static void name_topic(json_t *finding, const json_t *topics)
{
    const char *remedy = json_string_value(json_object_get(finding, "remedy"));
    const char *at = remedy == NULL ? NULL : strstr(remedy, " T ");
    if (at == NULL) {
        return;
    }

    /* A topic name has no shell syntax, but it may look like an option, such as --cancel. */
    const char *topic = json_string_value(json_array_get(topics, 0));
    const char *before = " ";
    if (topic[0] == '-') {
        before = strstr(remedy, "--topic T ") != NULL ? "=" : " --topic=";
    }

    json_object_set_new(
        finding, "remedy",
        json_sprintf("%.*s%s%s %s%s", (int)(at - remedy), remedy, before, topic, at + strlen(" T "),
                     json_array_size(topics) > 1 ? " (Likewise for the other topics.)" : ""));
}

/* Add one finding for all topics with a risk: "topics a, b and 7 more: ...". */
static void add_topics(struct doctor *d, const char *name, const char *what, json_t *topics)
{
    char names[400] = "";
    size_t count = json_array_size(topics), shown = 0;
    for (size_t len = 0; shown < count && shown < NAMES_SHOWN && len < 300; shown++) {
        len += (size_t)snprintf(names + len, sizeof names - len, "%s%.80s", shown > 0 ? ", " : "",
                                json_string_value(json_array_get(topics, shown)));
    }

    char more[40] = "";
    if (shown < count) {
        snprintf(more, sizeof more, " and %zu more", count - shown);
    }

    json_t *finding = add(d, name, "topic%s %s%s: %s", count == 1 ? "" : "s", names, more, what);
    json_object_set(finding, "topics", topics);
    name_topic(finding, topics);
}

struct topic_check {
    struct losses *losses;
    json_t *lists[TOPIC_RISKS];
    size_t count;
};

static void topic_visit(void *ctx, const struct sti_admin_description *topic)
{
    struct topic_check *check = ctx;

    check_topic(check->losses, topic, check->lists);
    check->count++;
}

static int check_topics(struct doctor *d, struct losses *losses)
{
    struct topic_check check = {.losses = losses};
    struct sti_err err;
    for (size_t i = 0; i < TOPIC_RISKS; i++) {
        check.lists[i] = json_array();
    }

    int rc = cli_each_topic(d->cli->client, topic_visit, &check, &err);
    d->topics = check.count;

    for (size_t i = 0; i < TOPIC_RISKS; i++) {
        if (json_array_size(check.lists[i]) > 0) {
            add_topics(d, topic_risks[i].name, topic_risks[i].what, check.lists[i]);
        }
        json_decref(check.lists[i]);
    }
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

/* ---- transactions and groups ---- */

static void note_oldest(struct doctor *d, const struct sti_admin_transactions *all)
{
    const struct sti_admin_transaction *oldest = NULL;
    size_t old = 0;
    for (size_t i = 0; i < all->count; i++) {
        const struct sti_admin_transaction *t = &all->transactions[i];
        old += t->age_ms >= OLD_TRANSACTION_MS;
        oldest = oldest == NULL || t->age_ms > oldest->age_ms ? t : oldest;
    }

    if (oldest != NULL) {
        d->oldest = json_pack("{s:o,s:s,s:f}", "id", cli_json_name(oldest->id), "state",
                              oldest->state, "age_s", (double)oldest->age_ms / 1000);
    }

    if (old > 0) {
        (void)add(
            d, "old_transaction",
            "the transaction of %s began %lld s ago and is %s; older than a minute: %zu in total",
            oldest->id, (long long)(oldest->age_ms / 1000), oldest->state, old);
    }
}

/* Report those causes of a group's lag that have an entry in `advice`. */
static void check_group(struct doctor *d, const struct sti_admin_group_description *group,
                        const struct sti_admin_transactions *open)
{
    json_t *causes = cli_lag_causes(group, open), *cause;
    size_t i;

    json_array_foreach(causes, i, cause)
    {
        size_t kind = kind_of(text_of(cause, "cause"));
        if (kind < advice_count) {
            json_t *finding = add_finding(d, kind, advice[kind].name, text_of(cause, "what"));
            json_object_set_new(finding, "group", cli_json_name(group->name));
        }
    }
    json_decref(causes);
}

/* Report a queue group that has failed records, or drops rejected ones. The nodes report dead letters that fail. */
static void check_queue(struct doctor *d, const struct sti_admin_group_description *group)
{
    const struct sti_admin_queue *queue = sti_admin_group_queue(group);
    long long dead = 0, failed = 0;

    if (queue == NULL) {
        return;
    }

    for (size_t i = 0; i < group->offset_count; i++) {
        dead += queue->partitions[i].dead;
        failed += queue->failed[i];
    }

    if (failed > 0) {
        json_t *finding = add(d, "records_failed", "queue group %s has %lld failed record%s",
                              group->name, failed, failed == 1 ? "" : "s");
        json_object_set_new(finding, "group", cli_json_name(group->name));
    }

    if (dead > 0 &&
        config_is(queue->config, queue->config_count, "errors.deadletterqueue.topic.name", "")) {
        json_t *finding =
            add(d, "records_dropped",
                "queue group %s has no dead-letter topic, and has given up %lld record%s",
                group->name, dead, dead == 1 ? "" : "s");
        json_object_set_new(finding, "group", cli_json_name(group->name));
    }
}

/* Report the first partition that has deleted unfinished records of a queue group. Without workers,
 * its leader does not notice that, and the lag falls as if the work was done. */
static void check_queue_retention(struct doctor *d, struct sti_client *client,
                                  const struct sti_admin_group_description *group)
{
    struct sti_admin_description *topic = NULL;
    for (size_t i = 0; sti_admin_group_queue(group) != NULL && i < group->offset_count; i++) {
        const struct sti_admin_group_offset *p = &group->offsets[i];
        if (p->committed < 0 || p->committed + p->lag >= p->end) {
            continue;
        }

        if (topic == NULL || strcmp(topic->name, p->topic) != 0) {
            sti_admin_description_free(topic);
            if (sti_admin_describe_topic(client, p->topic, &topic, &(struct sti_err){0}) !=
                STI_OK) {
                return;
            }
        }

        long long start = (size_t)p->partition < topic->partition_count
                              ? topic->partitions[p->partition].log_start
                              : -1;
        if (p->committed < start) {
            json_t *finding =
                add(d, "records_deleted",
                    "queue group %s is at offset %lld of %s-%d, which now starts at %lld",
                    group->name, (long long)p->committed, p->topic, p->partition, start);
            json_object_set_new(finding, "group", cli_json_name(group->name));
            break;
        }
    }

    sti_admin_description_free(topic);
}

struct group_check {
    struct doctor *doctor;
    struct sti_client *client;
    const struct sti_admin_transactions *open;
    struct sti_admin_groups *list;
    uint64_t due_us;
};

static int group_load(void *ctx, size_t i, void **result, struct sti_err *err)
{
    const struct group_check *check = ctx;
    if (cli_now_us() >= check->due_us) {
        return sti_err_set(err, STI_E_TIMED_OUT, "timed out after %zu groups", i);
    }

    struct sti_admin_group_description *group = NULL;
    int rc = sti_admin_describe_group(check->client, check->list->groups[i].name, &group, err);
    *result = group;
    return rc == STI_E_NOT_FOUND ? STI_OK : rc; /* it was deleted meanwhile */
}

static void group_visit(void *ctx, void *result)
{
    const struct group_check *check = ctx;
    struct sti_admin_group_description *group = result;

    check_group(check->doctor, group, check->open);
    check_queue(check->doctor, group);
    check_queue_retention(check->doctor, check->client, group);
    sti_admin_group_description_free(group);
}

static void check_groups(struct doctor *d, struct sti_client *client,
                         const struct sti_admin_transactions *open)
{
    struct group_check check = {
        .doctor = d, .client = client, .open = open, .due_us = cli_now_us() + GROUPS_US};
    struct sti_err err;

    int rc = sti_admin_list_groups(client, &check.list, &err);
    if (rc == STI_OK) {
        rc = cli_parallel(check.list->count, group_load, group_visit, &check, &err);
    }

    if (rc != STI_OK && rc != STI_E_UNSUPPORTED) {
        cli_line(stderr, "warning: not all groups are checked: %s", err.msg);
    } else if (rc == STI_OK && check.list->incomplete != NULL) {
        cli_line(stderr, "warning: not all groups are checked: %s", check.list->incomplete);
    }
    sti_admin_groups_free(check.list);
}

static void check_coordinators(struct doctor *d)
{
    struct cli cli = *d->cli;
    struct sti_admin_transactions *all;
    struct sti_err err;

    cli.timeout_ms = MIN(cli.timeout_ms, NODE_WAIT_MS); /* a coordinator may be offline */
    if (cli_client_new(&cli, &cli.client) != CLI_OK) {
        return;
    }

    int rc = sti_admin_list_transactions(cli.client, NULL, 0, false, &all, &err);
    if (rc == STI_OK) {
        note_oldest(d, all);
        if (all->incomplete != NULL) {
            cli_line(stderr, "warning: not all transactions are checked: %s", all->incomplete);
        }
    } else if (rc != STI_E_UNSUPPORTED) {
        cli_line(stderr, "warning: transactions are not checked: %s", err.msg);
    }

    check_groups(d, cli.client, all);
    sti_admin_transactions_free(all);
    sti_client_free(cli.client);
}

/* ---- the command ---- */

static int check_cluster(struct doctor *d)
{
    struct sti_admin_cluster *cluster;
    struct sti_err err;
    if (cli_connect(d->cli) != CLI_OK) {
        return CLI_FAILED;
    }
    int rc = sti_admin_describe_cluster(d->cli->client, &cluster, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    struct losses losses;
    losses_init(&losses, cluster);

    check_voters(d, &losses);
    check_members(d, cluster);
    check_nodes(d, cluster);
    if (json_array_size(d->missing) > 0) {
        add_topics(d, "topic_missing", "clients keep asking for a topic that does not exist",
                   d->missing);
    }

    /* Skip the topics if nodes are unreachable: each topic would wait for its leaders. */
    bool responsive = cluster->controller >= 0 && d->found[kind_of("node_unreachable")] == NULL;
    if (!responsive) {
        fprintf(stderr, "warning: topics are not checked while nodes do not respond\n");
    }
    int status = responsive ? check_topics(d, &losses) : CLI_OK;
    if (responsive && status == CLI_OK) {
        d->losses = losses_json(&losses);
        check_coordinators(d);
    }
    check_partitions(d, cluster);

    losses_fini(&losses);
    sti_admin_cluster_free(cluster);
    return status;
}

static void check_free_space(struct doctor *d, const char *dir, const struct system_limits *machine)
{
    if (machine->disk_free_bytes / FREE_PERCENT < machine->disk_bytes / 100) {
        (void)add(d, "disk_full", "less than %d%% of the disk of %s is free", FREE_PERCENT, dir);
    }
}

/* Check the folders that storage instances have outside the data folder. */
static void check_other_folders(struct doctor *d, const char *data_dir)
{
    char path[PATH_MAX + 16], dir[PATH_MAX];
    glob_t links = {.gl_pathc = 0};

    (void)snprintf(path, sizeof path, "%s/*/" PLUGIN_MARKER_LINK, data_dir);
    (void)glob(path, 0, NULL, &links);

    for (size_t i = 0; i < links.gl_pathc; i++) {
        struct system_limits machine;
        if (!plugin_marker_link(AT_FDCWD, links.gl_pathv[i], dir)) {
            continue;
        }

        (void)snprintf(path, sizeof path, "%s/" PLUGIN_MARKER_ID, dir);
        if (access(path, F_OK) != 0 && errno == ENOENT) {
            (void)add(d, "storage_folder", "%s is missing or empty", dir);
        } else if (access(dir, R_OK | W_OK | X_OK) != 0) {
            (void)add(d, "data_folder", "%s: %s", dir, strerror(errno));
        } else {
            system_limits_measure(dir, &machine);
            check_free_space(d, dir, &machine);
        }
    }

    globfree(&links);
}

/* Check this machine for a node that is not running. */
static int check_machine(struct doctor *d, const char *config)
{
    struct system_limits machine;
    struct sti_err err;
    char *dir;

    int rc = kernel_node_folder(config, &dir, &d->node, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    check_other_folders(d, dir);
    while (access(dir, F_OK) != 0 && errno == ENOENT && strrchr(dir, '/') > dir) {
        *strrchr(dir, '/') = '\0'; /* the node will create the folder: check its parent */
    }

    if (access(dir, R_OK | W_OK | X_OK) != 0) {
        (void)add(d, "data_folder", "%s: %s", dir, strerror(errno));
    }

    system_limits_measure(dir, &machine);
    system_limits_check(&machine, on_condition, d);
    check_free_space(d, dir, &machine);

    free(dir);
    return CLI_OK;
}

/* Print the findings of one kind, followed by their common reason and remedy. */
static void print_findings(const json_t *findings, const struct advice *a)
{
    enum { INDENT = 9 };
    const json_t *f;
    size_t i;
    const char *severity = a->problem ? "problem" : "warning";

    json_array_foreach(findings, i, f)
    {
        char text[600];
        char node[32] = "";
        if (json_object_get(f, "node") != NULL) {
            snprintf(node, sizeof node,
                     "node %lld: ", (long long)json_integer_value(json_object_get(f, "node")));
        }

        snprintf(text, sizeof text, "%-*s%s%s", INDENT, i == 0 ? severity : "", node,
                 json_string_value(json_object_get(f, "what")));
        cli_print_wrapped(text, INDENT);
    }

    const char *remedy = json_string_value(json_object_get(json_array_get(findings, 0), "remedy"));
    char text[1024];
    snprintf(text, sizeof text, "%*s%s\n%*sFix: %s\n\n", INDENT, "", a->why, INDENT, "",
             remedy != NULL ? remedy : a->remedy);
    cli_print_wrapped(text, INDENT);
}

static void print_kafka(const json_t *probes)
{
    const json_t *probe;
    size_t i;

    json_array_foreach(probes, i, probe)
    {
        cli_line(stdout, "node %lld: %s advertises %s%s",
                 (long long)json_integer_value(json_object_get(probe, "node")),
                 text_of(probe, "listener"), text_of(probe, "address"),
                 text_of(probe, "error") == NULL ? "" : ", which is unreachable from this machine");
    }
}

static void print_all(const struct doctor *d)
{
    json_t *all = json_array();

    for (size_t i = 0; i < advice_count; i++) {
        if (d->found[i] != NULL && !d->cli->json) {
            print_findings(d->found[i], &advice[i]);
        } else if (d->found[i] != NULL) {
            json_array_extend(all, d->found[i]);
        }
    }

    if (d->cli->json) {
        cli_print_json(json_pack(
            "{s:I,s:I,s:O,s:O,s:O,s:O,s:O?,s:O?}", "problems", (json_int_t)d->problems, "warnings",
            (json_int_t)d->warnings, "findings", all, "clocks", d->clocks, "holders", d->holders,
            "kafka", d->kafka, "oldest_transaction", d->oldest, "losses", d->losses));
    } else {
        print_kafka(d->kafka);
        if (d->nodes > 1) {
            losses_print(d->losses);
        }
        if (d->oldest != NULL) {
            cli_line(stdout, "oldest open transaction: %s, %.1f s",
                     json_string_value(json_object_get(d->oldest, "id")),
                     json_real_value(json_object_get(d->oldest, "age_s")));
        }

        if (json_array_size(d->clocks) > 0) {
            printf("checked: nodes %zu, topics %zu; clocks differ by at most %.1f ms\n", d->nodes,
                   d->topics, d->clocks_ms);
        }
        printf("problems: %zu, warnings: %zu\n", d->problems, d->warnings);
    }

    json_decref(all);
}

static int run_doctor(struct cli *cli, int argc, char **argv)
{
    struct doctor d = {.cli = cli, .node = -1};
    const char *config = NULL, *log = NULL, *file = NULL;
    bool bundle = false;
    int status, option;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        if (option == OPT_BUNDLE) {
            bundle = true;
            file = optarg;
            cli->arguments = file == NULL ? 1 : 0;
        } else if (option == OPT_LOG) {
            log = optarg;
        } else {
            config = optarg;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (bundle) {
        return cli_bundle(cli, optind < argc ? argv[optind] : file, config, log);
    }
    if (log != NULL) {
        return cli_usage(cli, "--log needs --bundle");
    }

    d.clocks = json_array();
    d.holders = json_array();
    d.missing = json_array();
    d.kafka = json_array();

    status = config != NULL ? check_machine(&d, config) : check_cluster(&d);
    if (status == CLI_OK) {
        print_all(&d);
        status = d.problems > 0 ? CLI_FAILED : CLI_OK;
    }

    for (size_t i = 0; i < advice_count; i++) {
        json_decref(d.found[i]);
    }

    json_decref(d.clocks);
    json_decref(d.holders);
    json_decref(d.missing);
    json_decref(d.kafka);
    json_decref(d.oldest);
    json_decref(d.losses);
    return status;
}

static const struct cli_option doctor_options[] = {
    {"config", "FILE", OPT_CONFIG,
     "check the machine for a node that does not run: limits of this shell, memory, and the disk "
     "of the data folder"},
    {"bundle", "", OPT_BUNDLE,
     "write a file for a bug report, without secrets or records; its name may follow (default: "
     "streamit-bundle-TIME.json; - is standard output). With --config, it also has the settings of "
     "that file"},
    {"log", "FILE", OPT_LOG, "add the end of a node's log to the bundle; - is standard input"},
    {0},
};
const struct cli_command cli_doctor = {
    "doctor", "find problems, risky settings and low limits",
    "Checks all nodes, topics, groups and open transactions, and connects to the advertised "
    "addresses. Findings are listed with the worst first: what is wrong, why it "
    "matters, and what to do. A problem fails now or will fail under load. A warning is a risk "
    "that you may accept. The exit status is 1 if there are problems, and 0 if there are only "
    "warnings. In JSON, \"holders\" names the client that holds most of each resource.\n\n"
    "With --bundle, the exit status is 0 if the file was written, also if nodes are down. The "
    "default of --timeout-ms is then 3000.\n\n"
    "Example:\n"
    "  streamit doctor\n"
    "  streamit doctor --bundle report.json --config node.cfg --log node.log\n",
    run_doctor, doctor_options};
