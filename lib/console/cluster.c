/* cluster.c -- the queries about nodes and topics. */
#include "internal.h"

#include <math.h>
#include <stdlib.h>
#include <string.h>

static const char *name_of(const char *const *names, size_t count, int index)
{
    return index >= 0 && (size_t)index < count ? names[index] : "unknown";
}

#define NAME_OF(names, index) name_of((names), sizeof(names) / sizeof *(names), (index))

static json_t *ids(const int32_t *nodes, uint32_t count)
{
    json_t *out = json_array();
    for (uint32_t i = 0; i < count; i++) {
        (void)json_array_append_new(out, json_integer(nodes[i]));
    }
    return out;
}

/* ---- cluster ------------------------------------------------------------------------------- */

static void on_cluster(void *arg, const struct sti_cluster_info *info)
{
    static const char *const states[] = {"up", "fenced", "draining"};
    json_t *nodes = json_array();
    for (uint32_t i = 0; i < info->node_count && i < CON_ROWS_MAX; i++) {
        const struct sti_cluster_node *node = info->nodes[i];
        json_t *row = json_pack("{s:i,s:s,s:i,s:o,s:o,s:o,s:i,s:i,s:b}", "id", node->node_id,
                                "state", NAME_OF(states, node->state), "port", node->port, "host",
                                con_text(node->host), "rack", con_text(node->rack), "version",
                                con_text(node->version), "leads", node->leads, "replicas",
                                node->replicas, "voter", (int)node->voter);
        (void)json_array_append_new(nodes, row);
    }
    *(json_t **)arg =
        json_pack("{s:s,s:i,s:i,s:i,s:i,s:i,s:i,s:o}", "id", info->cluster_id, "controller",
                  info->controller, "partitions", info->partitions, "leaderless", info->offline,
                  "under_replicated", info->under_replicated, "below_min_insync",
                  info->below_min_insync, "moving", info->moving, "nodes", nodes);
}

static void first_name(void *arg, const struct sti_binding *binding)
{
    const char **name = arg;
    *name = *name == NULL ? binding->name : *name;
}

void con_cluster(struct con_query *q)
{
    if (!con_may_describe(q)) { /* before the listener is replaced: the audit log needs it */
        return;
    }
    const struct con *con = q->con;
    struct sti_request request = q->request;
    const char *listener = NULL;
    struct sti_err err = {0};
    json_t *out = NULL;
    con->host->each(con->host->ctx, "streamit.transport", first_name, (void *)&listener);
    request.listener = listener == NULL ? "" : listener; /* selects the addresses that are shown */
    int rc = con_broker(q)->describe_cluster(con->broker.self, &request, on_cluster, &out, &err);
    if (rc != STI_OK) {
        con_fail(q, rc, &err);
        return;
    }
    (void)json_object_set_new(out, "node", json_integer(con->host->node->node_id));
    (void)json_object_set_new(out, "records", json_boolean(q->local || !con_is_anonymous(q)));
    con_finish(q, out);
}

/* ---- topics -------------------------------------------------------------------------------- */

/* Topics are sorted by severity: offline, under-replicated, healthy. */
enum { SEVERITIES = 3 };

struct topics {
    const char *find;
    size_t limit;
    json_t *lists[SEVERITIES];
    json_int_t count, found;
};

static void on_listed(void *arg, const struct sti_topic_info *topic)
{
    struct topics *topics = arg;
    json_t *list = topics->lists[topic->leaderless > 0 ? 0 : topic->under_replicated > 0 ? 1 : 2];
    topics->count++;
    if (topics->find != NULL && strcasestr(topic->name, topics->find) == NULL) {
        return;
    }
    topics->found++;
    if (json_array_size(list) < topics->limit) {
        json_t *row =
            json_pack("[o,i,i,i,i]", con_text(topic->name), (int)topic->partition_count,
                      topic->replication, (int)topic->leaderless, (int)topic->under_replicated);
        (void)json_array_append_new(list, row);
    }
}

void con_topics(struct con_query *q)
{
    int64_t limit = con_number(q, "limit", CON_ROWS_MAX);
    struct topics topics = {.find = con_arg(q, "find"),
                            .limit =
                                limit < 0 || limit > CON_ROWS_MAX ? CON_ROWS_MAX : (size_t)limit};
    struct sti_err err = {0};
    json_t *rows = json_array();
    for (size_t i = 0; i < SEVERITIES; i++) {
        topics.lists[i] = json_array();
    }
    int rc = con_broker(q)->list_topics(q->con->broker.self, &q->request, on_listed, &topics, &err);
    for (size_t i = 0; i < SEVERITIES; i++) {
        for (size_t k = 0;
             k < json_array_size(topics.lists[i]) && json_array_size(rows) < topics.limit; k++) {
            (void)json_array_append(rows, json_array_get(topics.lists[i], k));
        }
        json_decref(topics.lists[i]);
    }
    if (rc == STI_OK) {
        con_finish(q, json_pack("{s:I,s:I,s:o}", "count", topics.count, "found", topics.found,
                                "topics", rows));
    } else {
        json_decref(rows);
        con_fail(q, rc, &err);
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
        if (info->config[i]->source == STI_CONFIG_TOPIC) {
            (void)json_array_append_new(
                out, json_pack("[s,o]", info->config[i]->key, con_text(info->config[i]->value)));
        }
    }
    return out;
}

static void on_topic(void *arg, const struct sti_topic_info *info)
{
    struct topic *topic = arg;
    json_t *partitions = json_array();
    for (int64_t i = topic->from; i < info->partition_count && i < topic->from + CON_ROWS_MAX;
         i++) {
        const struct sti_partition_info *p = info->partitions[i];
        json_t *row = json_pack("{s:i,s:i,s:o,s:o,s:I,s:I,s:I,s:s}", "id", p->partition, "leader",
                                p->leader, "replicas", ids(p->replicas, p->replica_count), "isr",
                                ids(p->isr, p->isr_count), "start", (json_int_t)p->log_start, "end",
                                (json_int_t)p->high_watermark, "bytes", (json_int_t)p->bytes,
                                "status", sti_status_name(p->status));
        (void)json_array_append_new(partitions, row);
    }
    topic->out = json_pack("{s:o,s:i,s:i,s:o,s:o}", "name", con_text(info->name), "replication",
                           info->replication, "count", (int)info->partition_count, "settings",
                           settings_of(info), "partitions", partitions);
}

void con_topic(struct con_query *q)
{
    const char *name = con_arg(q, "name");
    int64_t from = con_number(q, "from", 0);
    struct topic topic = {.from = from < 0 ? 0 : from};
    struct sti_err err = {0};
    int rc = name == NULL || name[0] == '\0'
                 ? sti_err_set(&err, STI_E_INVALID_ARGUMENT, "name: missing")
                 : con_broker(q)->describe_topic(q->con->broker.self, &q->request, name, on_topic,
                                                 &topic, &err);
    if (rc == STI_OK) {
        con_finish(q, topic.out);
    } else {
        con_fail(q, rc, &err);
    }
}

/* ---- node ---------------------------------------------------------------------------------- */

enum { EVENTS_MAX = 50 };

static void on_condition(void *arg, const char *instance, const char *condition, int level,
                         const char *detail)
{
    static const char *const levels[] = {"ok", "degraded", "not_ready"};
    if (level <= STI_HEALTH_OK) {
        return;
    }
    (void)json_array_append_new(arg, json_pack("[o,o,s,o]", con_text(instance), con_text(condition),
                                               NAME_OF(levels, level), con_text(detail)));
}

/* True for the metrics that the page shows. */
static bool is_shown(const char *name)
{
    static const char *const names[] = {
        "streamit_produce_bytes_total", "streamit_produce_records_total",
        "streamit_fetch_bytes_total",   "streamit_produce_seconds",
        "streamit_disk_free_bytes",     "streamit_disk_total_bytes"};
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) {
        if (strcmp(names[i], name) == 0) {
            return true;
        }
    }
    return false;
}

static void on_value(void *arg, int type, const char *name, const char *labels, const char *help,
                     double value)
{
    (void)type;
    (void)help;
    if (is_shown(name) && isfinite(value)) {
        char key[256];
        (void)snprintf(key, sizeof key, "%s%s%s", name,
                       labels == NULL || *labels == '\0' ? "" : " ", labels == NULL ? "" : labels);
        (void)json_object_set_new(arg, key, json_real(value));
    }
}

static void on_histogram(void *arg, const char *name, const char *labels, const char *help,
                         const struct sti_histogram_totals *totals)
{
    (void)labels;
    (void)help;
    if (is_shown(name)) {
        json_t *buckets = json_array();
        for (size_t i = 0; i < STI_HISTOGRAM_BUCKETS; i++) {
            (void)json_array_append_new(buckets, json_integer((json_int_t)totals->buckets[i]));
        }
        (void)json_object_set_new(arg, name, buckets);
    }
}

static void on_event(void *arg, uint64_t number, const char *line)
{
    (void)json_array_append_new(arg,
                                json_pack("[I,o]", (json_int_t)number, json_loads(line, 0, NULL)));
    if (json_array_size(arg) > EVENTS_MAX) {
        (void)json_array_remove(arg, 0);
    }
}

/* Log lines and metrics can name any topic, so the caller must be allowed to describe the cluster.
 * They are available even while the node has no cluster. */
void con_node(struct con_query *q)
{
    static const char *const states[] = {"starting", "ready", "draining", "stopped"};
    static const struct sti_metrics_visitor visitor = {
        .struct_size = sizeof visitor, .value = on_value, .histogram = on_histogram};
    const struct sti_host *host = q->con->host;
    if (!con_may_describe(q)) {
        return;
    }
    json_t *conditions = json_array(), *metrics = json_object(), *events = json_array();
    int64_t after = con_number(q, "after", 0);
    host->health_visit(host->ctx, on_condition, conditions);
    host->metrics_visit(host->ctx, &visitor, metrics);
    if (STI_HAS(host, log_visit)) {
        host->log_visit(host->ctx, after < 0 ? 0 : (uint64_t)after, on_event, events);
    }
    con_finish(q,
               json_pack("{s:i,s:s,s:s,s:I,s:I,s:o,s:o,s:o}", "id", host->node->node_id, "version",
                         host->node->version, "state", NAME_OF(states, host->node_state(host->ctx)),
                         "started_us", (json_int_t)host->node->started_us, "now_us",
                         (json_int_t)sti_now_us(host), "conditions", conditions, "metrics", metrics,
                         "events", events));
}
