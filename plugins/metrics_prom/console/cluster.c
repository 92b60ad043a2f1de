/* cluster.c -- the queries about nodes and topics. */
#include "internal.h"

#include <math.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "streamit/gateway.h"

static const char *name_of(const char *const *names, size_t count, int index)
{
    return index >= 0 && (size_t)index < count ? names[index] : "unknown";
}

#define NAME_OF(names, index) name_of((names), countof(names), (index))

static json_t *ids(const int32_t *nodes, uint32_t count)
{
    json_t *out = json_array();
    for (uint32_t i = 0; i < count; i++) {
        (void)json_array_append_new(out, json_integer(nodes[i]));
    }
    return out;
}

/* ---- cluster ------------------------------------------------------------------------------- */

struct cluster {
    const struct console_query *query;
    const struct sti_request *request;
    json_t *out;
};

static void on_cluster(void *arg, const struct sti_cluster_info *info)
{
    struct cluster *cluster = arg;
    static const char *const states[] = {"up", "fenced", "draining"};
    json_t *nodes = json_array();

    for (uint32_t i = 0; i < info->node_count && i < CONSOLE_ROWS_MAX; i++) {
        const struct sti_cluster_node *node = info->nodes[i];
        char host[256] = ""; /* the description lacks the host of this node */
        if (node->host[0] == '\0') {
            (void)console_broker(cluster->query)
                ->find_node(cluster->query->console->broker.self, cluster->request, node->node_id,
                            host, &(struct sti_node_info){0});
        }

        json_t *row =
            json_pack("{s:i,s:s,s:i,s:o,s:o,s:o,s:i,s:i,s:b}", "id", node->node_id, "state",
                      NAME_OF(states, node->state), "port", node->port, "host",
                      console_text(host[0] != '\0' ? host : node->host), "rack",
                      console_text(node->rack), "version", console_text(node->version), "leads",
                      node->leads, "replicas", node->replicas, "voter", (int)node->voter);
        (void)json_array_append_new(nodes, row);
    }

    cluster->out =
        json_pack("{s:s,s:i,s:i,s:i,s:i,s:i,s:i,s:o}", "id", info->cluster_id, "controller",
                  info->controller, "partitions", info->partitions, "leaderless", info->offline,
                  "under_replicated", info->under_replicated, "below_min_insync",
                  info->below_min_insync, "moving", info->moving, "nodes", nodes);
}

static void first_name(void *arg, const struct sti_binding *binding)
{
    const char **name = arg;

    /* The cluster does not know the addresses of such a listener on other nodes. */
    if (*name == NULL && (binding->vtable->caps & STI_TRANSPORT_GATEWAY_ONLY) == 0) {
        *name = binding->name;
    }
}

void console_cluster(struct console_query *q)
{
    if (!console_may_describe(q)) { /* before the listener is replaced: the audit log needs it */
        return;
    }

    const struct console *console = q->console;
    struct sti_request request = q->request;
    const char *listener = NULL;
    struct sti_err err = {0};
    struct cluster cluster = {.query = q, .request = &request};
    console->host->each(console->host->ctx, "streamit.transport", first_name, (void *)&listener);
    request.listener = listener == NULL ? "" : listener; /* selects the addresses that are shown */

    int rc = console_broker(q)->describe_cluster(console->broker.self, &request, on_cluster,
                                                 &cluster, &err);
    if (rc != STI_OK) {
        console_fail(q, rc, &err);
        return;
    }

    json_t *out = cluster.out;
    (void)json_object_set_new(out, "node", json_integer(console->host->node->node_id));
    (void)json_object_set_new(out, "records", json_boolean(q->local || !console_is_anonymous(q)));
    console_finish(q, out);
}

/* ---- moves --------------------------------------------------------------------------------- */

static void on_report(struct sti_cluster_change *call, const struct sti_cluster_report *report)
{
    const struct console_query *q = call->user;
    json_t *copies = json_array();

    for (uint32_t i = 0; i < report->copy_count && i < CONSOLE_ROWS_MAX; i++) {
        const struct sti_replica_copy *copy = report->copies[i];
        (void)json_array_append_new(
            copies, json_pack("[o,i,i,I,I,b]", console_text(copy->topic), copy->partition,
                              copy->node_id, (json_int_t)copy->copied_bytes,
                              (json_int_t)copy->total_bytes, (int)copy->paused));
    }

    (void)json_object_set_new(q->work, "copies", copies);
    (void)json_object_set_new(q->work, "left_ms", json_integer(report->left_ms));
}

static void on_moves(struct sti_cluster_change *call)
{
    struct console_query *q = call->user;
    struct sti_err err = call->err;
    int rc = call->status;

    free(call);
    if (rc == STI_OK) {
        console_finish(q, q->work);
    } else {
        json_decref(q->work);
        console_fail(q, rc, &err);
    }
}

void console_moves(struct console_query *q)
{
    struct sti_cluster_change *call = xmalloc(sizeof *call);
    struct sti_err err = {0};

    *call = (struct sti_cluster_change){.struct_size = sizeof *call,
                                        .operation = STI_CLUSTER_PROGRESS,
                                        .request = &q->request,
                                        .partition = -1,
                                        .timeout_ms = CONSOLE_TIMEOUT_MS,
                                        .visit = on_report,
                                        .done = on_moves,
                                        .user = q};
    q->work = json_object();

    int rc = console_broker(q)->change_cluster(q->console->broker.self, call, &err);
    if (rc != STI_OK) {
        call->status = rc;
        call->err = err;
        on_moves(call);
    }
}

/* ---- topics -------------------------------------------------------------------------------- */

/* Topics are sorted by severity: offline, under-replicated, healthy. */
enum { SEVERITIES = 3 };

struct topics {
    const struct console_query *query;
    size_t limit;
    bool internal; /* list internal topics even if all their partitions have leaders */
    json_t *lists[SEVERITIES];
    json_t *ids;     /* by name, of the listed topics that the caller may delete; needs `match` */
    bool may_delete; /* some topic */
    json_int_t count, found;
};

static json_t *id_of(const struct sti_topic_info *topic)
{
    char id[2 * sizeof topic->topic_id + 1];

    for (size_t i = 0; i < sizeof topic->topic_id; i++) {
        (void)snprintf(id + 2 * i, 3, "%02x", topic->topic_id[i]);
    }
    return json_string(id);
}

static void on_listed(void *arg, const struct sti_topic_info *topic)
{
    struct topics *topics = arg;

    /* An internal topic that is offline is listed as a problem, but never matches a pattern. */
    bool is_problem = topic->leaderless > 0 && topics->ids == NULL;
    if (!topics->internal && !is_problem && sti_topic_is_internal(topic->name)) {
        return;
    }

    topics->count++;
    if (!topics->may_delete) {
        topics->may_delete =
            console_may(topics->query, STI_OP_DELETE, STI_RESOURCE_TOPIC, topic->name);
    }

    if (!console_is_wanted(topics->query, topic->name)) {
        return;
    }

    topics->found++;

    /* Topics with a problem come first, so that the limit does not hide them. */
    json_t *list = topics->lists[2];
    if (topic->leaderless > 0) {
        list = topics->lists[0];
    } else if (topic->under_replicated > 0) {
        list = topics->lists[1];
    }

    if (json_array_size(list) < topics->limit) {
        json_t *row =
            json_pack("[o,i,i,i,i]", console_text(topic->name), (int)topic->partition_count,
                      topic->replication, (int)topic->leaderless, (int)topic->under_replicated);
        (void)json_array_append_new(list, row);

        if (topics->ids != NULL &&
            console_may(topics->query, STI_OP_DELETE, STI_RESOURCE_TOPIC, topic->name)) {
            (void)json_object_set_new(topics->ids, topic->name, id_of(topic));
        }
    }
}

struct totals {
    int32_t node_id;
    json_t *row;
    json_t *others; /* its keys are the nodes that lead the remaining partitions */
};

/* Append the number of partitions that this node leads, and their records, bytes and end
 * offsets. The cleanup policy follows if the caller may see the settings. */
static void on_totals(void *arg, const struct sti_topic_info *topic)
{
    struct totals *totals = arg;
    json_int_t sums[4] = {0};
    for (uint32_t i = 0; i < topic->partition_count; i++) {
        const struct sti_partition_info *p = topic->partitions[i];
        if (p->leader == totals->node_id && p->log_start >= 0 && p->high_watermark >= 0) {
            sums[0]++;
            sums[1] += MAX(p->high_watermark - p->log_start, 0);
            sums[2] += (json_int_t)p->bytes;
            sums[3] += p->high_watermark;
        } else if (p->leader >= 0 && p->leader != totals->node_id) {
            char id[16];
            (void)snprintf(id, sizeof id, "%d", p->leader);
            (void)json_object_set_new(totals->others, id, json_true());
        }
    }

    for (size_t i = 0; i < 4; i++) {
        (void)json_array_append_new(totals->row, json_integer(sums[i]));
    }

    for (uint32_t i = 0; i < topic->config_count; i++) {
        if (strcmp(topic->config[i]->key, "cleanup.policy") == 0) {
            (void)json_array_append_new(totals->row, console_text(topic->config[i]->value));
        }
    }
}

/* Each topic counts as one request of the caller. Beyond its quota, the rest has no totals.
 * @return false in that case */
static bool totals_add(struct console_query *q, json_t *rows, json_t *others)
{
    int rc = STI_OK;
    for (size_t i = 0; i < json_array_size(rows) && rc != STI_E_THROTTLED; i++) {
        struct totals totals = {q->console->host->node->node_id, json_array_get(rows, i), others};
        rc = console_broker(q)->describe_topic(q->console->broker.self, &q->request,
                                               json_string_value(json_array_get(totals.row, 0)),
                                               on_totals, &totals, &(struct sti_err){0});
    }
    return rc != STI_E_THROTTLED;
}

void console_topics(struct console_query *q)
{
    int64_t limit = console_number(q, "limit", CONSOLE_ROWS_MAX);
    const char *pattern = console_arg(q, "match");
    struct topics topics = {.query = q,
                            .ids = pattern != NULL ? json_object() : NULL,
                            .internal = console_number(q, "internal", 1) != 0,
                            .limit = limit < 0 || limit > CONSOLE_ROWS_MAX ? CONSOLE_ROWS_MAX
                                                                           : (size_t)limit};
    struct sti_err err = {0};
    json_t *rows = json_array();

    for (size_t i = 0; i < SEVERITIES; i++) {
        topics.lists[i] = json_array();
    }

    int rc = console_broker(q)->list_topics(q->console->broker.self, &q->request, on_listed,
                                            &topics, &err);

    for (size_t i = 0; i < SEVERITIES; i++) {
        for (size_t k = 0;
             k < json_array_size(topics.lists[i]) && json_array_size(rows) < topics.limit; k++) {
            (void)json_array_append(rows, json_array_get(topics.lists[i], k));
        }
        json_decref(topics.lists[i]);
    }

    if (rc == STI_OK) {
        json_t *others = console_number(q, "sizes", 0) != 0 ? json_object() : NULL;
        bool throttled = others != NULL && !totals_add(q, rows, others);
        bool offers_deletion = others != NULL && topics.may_delete;
        console_finish(q, json_pack("{s:I,s:I,s:o,s:o*,s:o*,s:o*,s:o*}", "count", topics.count,
                                    "found", topics.found, "topics", rows, "other_leaders", others,
                                    "throttled", throttled ? json_true() : NULL, "may_delete",
                                    offers_deletion ? json_true() : NULL, "ids", topics.ids));
    } else {
        json_decref(topics.ids);
        json_decref(rows);
        console_fail(q, rc, &err);
    }
}

/* ---- topic --------------------------------------------------------------------------------- */

struct topic {
    int64_t from; /* the first partition that is wanted */
    json_t *out;
};

static json_t *settings_of(const struct sti_topic_info *info)
{
    json_t *out = json_array();

    for (uint32_t i = 0; i < info->config_count; i++) {
        const struct sti_topic_config *config = info->config[i];
        (void)json_array_append_new(
            out, json_pack("[s,o,s,o]", config->key, console_text(config->value),
                           console_config_source(config), console_text(config->help)));
    }
    return out;
}

static void on_topic(void *arg, const struct sti_topic_info *info)
{
    struct topic *topic = arg;
    json_t *partitions = json_array();

    for (int64_t i = topic->from; i < info->partition_count && i < topic->from + CONSOLE_ROWS_MAX;
         i++) {
        const struct sti_partition_info *p = info->partitions[i];
        json_t *row =
            json_pack("{s:i,s:i,s:o,s:o,s:I,s:I,s:I,s:I,s:s}", "id", p->partition, "leader",
                      p->leader, "replicas", ids(p->replicas, p->replica_count), "isr",
                      ids(p->isr, p->isr_count), "start", (json_int_t)p->log_start, "end",
                      (json_int_t)p->high_watermark, "stable", (json_int_t)p->last_stable, "bytes",
                      (json_int_t)p->bytes, "status", sti_status_name(p->status));

        if (p->remote_end >= 0) {
            (void)json_object_set_new(row, "tiers",
                                      json_pack("[I,I,I]", (json_int_t)p->local_start,
                                                (json_int_t)p->remote_end,
                                                (json_int_t)p->remote_bytes));
        }
        (void)json_array_append_new(partitions, row);
    }

    topic->out =
        json_pack("{s:o,s:o,s:i,s:i,s:o,s:o}", "id", id_of(info), "name", console_text(info->name),
                  "replication", info->replication, "count", (int)info->partition_count, "settings",
                  settings_of(info), "partitions", partitions);
}

void console_topic(struct console_query *q)
{
    const char *name = console_arg(q, "name");
    int64_t from = console_number(q, "from", 0);
    struct topic topic = {.from = from < 0 ? 0 : from};
    struct sti_err err = {0};

    int rc = name == NULL || name[0] == '\0'
                 ? sti_err_set(&err, STI_E_INVALID_ARGUMENT, "name: missing")
                 : console_broker(q)->describe_topic(q->console->broker.self, &q->request, name,
                                                     on_topic, &topic, &err);
    if (rc == STI_OK) {
        (void)json_object_set_new(topic.out, "node", json_integer(q->console->host->node->node_id));
        (void)json_object_set_new(topic.out, "now_ms", json_integer(sti_now_ms(q->console->host)));
        console_finish(q, topic.out);
    } else {
        console_fail(q, rc, &err);
    }
}

/* ---- node ---------------------------------------------------------------------------------- */

enum { EVENTS_MAX = 100 };

static void on_condition(void *arg, const char *instance, const char *condition, int level,
                         const char *detail)
{
    static const char *const levels[] = {"ok", "degraded", "not_ready"};
    if (level <= STI_HEALTH_OK) {
        return;
    }

    (void)json_array_append_new(arg, json_pack("[o,o,s,o]", console_text(instance),
                                               console_text(condition), NAME_OF(levels, level),
                                               console_text(detail)));
}

static void on_value(void *arg, int type, const char *name, const char *labels, const char *help,
                     double value)
{
    (void)type;
    (void)help;

    bool shown = strcmp(name, "streamit_disk_free_bytes") == 0 ||
                 strcmp(name, "streamit_disk_total_bytes") == 0;
    if (shown && isfinite(value)) {
        char key[256];
        (void)snprintf(key, sizeof key, "%s%s%s", name,
                       labels == NULL || *labels == '\0' ? "" : " ", labels == NULL ? "" : labels);
        (void)json_object_set_new(arg, key, json_real(value));
    }
}

static void on_option(void *arg, const struct sti_topic_config *option)
{
    if (option->source != STI_CONFIG_DEFAULT) {
        (void)json_object_set_new(arg, option->key, console_text(option->value));
    }
}

/* One failure breaks a dozen connections between nodes, and these lines would hide its cause. */
static void on_event(void *arg, uint64_t number, const char *line)
{
    if (strstr(line, "\"event\":\"peer_connected\"") != NULL ||
        strstr(line, "\"event\":\"peer_lost\"") != NULL ||
        strstr(line, "\"event\":\"metrics\"") != NULL) {
        return;
    }

    (void)json_array_append_new(arg,
                                json_pack("[I,o]", (json_int_t)number, json_loads(line, 0, NULL)));

    if (json_array_size(arg) > EVENTS_MAX) {
        (void)json_array_remove(arg, 0);
    }
}

/* Log lines and metrics can name any topic, so the caller must be allowed to describe the cluster.
 * They are available even while the node has no cluster. */
void console_node(struct console_query *q)
{
    static const char *const states[] = {"starting", "ready", "draining", "stopped"};
    static const struct sti_metrics_visitor visitor = {.struct_size = sizeof visitor,
                                                       .value = on_value};
    const struct sti_host *host = q->console->host;

    if (!console_may_describe(q)) {
        return;
    }

    json_t *conditions = json_array(), *metrics = json_object(), *events = json_array();
    int64_t after = console_number(q, "after", 0);
    host->health_visit(host->ctx, on_condition, conditions);
    host->metrics_visit(host->ctx, &visitor, metrics);
    host->log_visit(host->ctx, after < 0 ? 0 : (uint64_t)after, on_event, events);

    json_t *options = json_object();
    if (console_number(q, "options", 0) != 0 &&
        console_broker(q)->describe_options(q->console->broker.self, &q->request, on_option,
                                            options, &(struct sti_err){0}) != STI_OK) {
        json_decref(options);
        options = json_null();
    }

    json_t *samples =
        console_history_rows(&q->console->history, (uint64_t)MAX(console_number(q, "since", 0), 0));
    console_finish(q, json_pack("{s:i,s:s,s:s,s:I,s:I,s:o,s:o,s:o,s:o,s:o}", "id",
                                host->node->node_id, "version", host->node->version, "state",
                                NAME_OF(states, host->node_state(host->ctx)), "started_us",
                                (json_int_t)host->node->started_us, "now_us",
                                (json_int_t)sti_now_us(host), "conditions", conditions, "metrics",
                                metrics, "events", events, "options", options, "samples", samples));
}

/* ---- plugins ------------------------------------------------------------------------------- */

static void on_instance(struct sti_plugins_call *call, const struct sti_instance_info *info)
{
    const struct console_query *q = call->user;
    bool listens = info->host != NULL;

    (void)json_array_append_new(
        q->work,
        json_pack("{s:o,s:o,s:o,s:o,s:o,s:i}", "name", console_text(info->name), "plugin",
                  console_text(info->plugin), "version", console_text(info->version), "restart",
                  console_text(info->reason), "host", console_text(listens ? info->host : ""),
                  "port", listens ? info->port : 0));
}

static void on_plugins(struct sti_plugins_call *call)
{
    struct console_query *q = call->user;

    if (call->status == STI_OK) {
        console_finish(q, json_pack("{s:o}", "plugins", q->work));
    } else {
        json_decref(q->work);
        console_fail(q, call->status, &call->err);
    }
    free(call);
}

void console_plugins(struct console_query *q)
{
    struct sti_plugins_call *call = xmalloc(sizeof *call);
    struct sti_err err = {0};

    *call = (struct sti_plugins_call){.struct_size = sizeof *call,
                                      .operation = STI_PLUGINS_LIST,
                                      .request = &q->request,
                                      .visit = on_instance,
                                      .done = on_plugins,
                                      .user = q};
    q->work = json_array();

    int rc = console_broker(q)->plugins(q->console->broker.self, call, &err);
    if (rc != STI_OK) {
        call->status = rc;
        call->err = err;
        on_plugins(call);
    }
}
