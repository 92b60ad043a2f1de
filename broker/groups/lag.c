/* lag.c -- the metrics of groups: lag, rebalances and skipped records.
 *
 * Every five seconds a shard queries the leaders of all partitions with committed offsets. The
 * result replaces the previous one. An unknown lag has no series, because 0 would be wrong.
 *
 * At most broker.metrics_topics_max pairs of group and topic have their own series. The others are
 * combined under group="*", topic="*".
 */
#include "broker/groups/shard.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

enum {
    REFRESH_US = 5000000,
    ROW_US = 250, /* a shard with many offsets waits this long for each of them instead */
    LABELS_MAX = 1200
};

void grp_lags_set(struct grp_shard *shard, struct grp_lags *lags)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    struct brk_groups *groups = shard->broker->groups;
    pthread_mutex_lock(&groups->lags_mu);
    struct grp_lags *old = groups->lags[shard->index];
    groups->lags[shard->index] = lags;
    pthread_mutex_unlock(&groups->lags_mu);
    free(old);
}

int64_t grp_lag_records(const struct grp_log_offset *row)
{
    /* What was deleted or aborted at the committed offset is no lag. */
    return row->status != STI_OK || row->from.offset < 0 ? -1 : row->end - row->offset;
}

int64_t grp_lag_ms(const struct grp_log_offset *row, int64_t now_ms)
{
    int64_t lag = grp_lag_records(row);
    if (lag <= 0) {
        return lag;
    }
    return row->time_ms < 0 ? -1 : now_ms > row->time_ms ? now_ms - row->time_ms : 0;
}

/* Count and log the records that retention has deleted before the group committed them. */
static void report_skipped(struct grp_shard *shard, const struct grp_log_offset *row)
{
    const struct grp_group *group = grp_find(&shard->groups, row->group);
    struct grp_topic *topic = group == NULL ? NULL : grp_find_topic(group, row->topic);
    struct grp_partition *p =
        topic == NULL || row->partition >= topic->count ? NULL : &topic->partitions[row->partition];
    int64_t skipped = row->start - row->from.offset;
    if (p == NULL || row->status != STI_OK || skipped <= 0 || p->skipped_to == row->start) {
        return;
    }
    skipped -= p->skipped_to > row->from.offset ? p->skipped_to - row->from.offset : 0;
    p->skipped_to = row->start;
    sti_metric_add(shard->broker->groups->skipped, (uint64_t)skipped);
    sti_log(shard->broker->host, STI_LOG_WARN, "group_records_skipped",
            "records were deleted before the group had read them", STI_F_STR("group", row->group),
            STI_F_STR("topic", row->topic), STI_F_INT("partition", row->partition),
            STI_F_INT("records", skipped));
}

/* Add a partition to the row of its group and topic. The partitions of a row must be consecutive.
 * A row is dropped if the lag of one of its partitions is unknown; `known` tracks that. */
static void add_partition(struct grp_lags *lags, const struct grp_log_offset *from, int64_t now_ms,
                          bool *known)
{
    struct grp_lag *row = lags->count == 0 ? NULL : &lags->rows[lags->count - 1];
    if (row == NULL || row->group != from->group || row->topic != from->topic) {
        lags->count -= row != NULL && !*known;
        row = &lags->rows[lags->count++];
        *row = (struct grp_lag){.group = from->group, .topic = from->topic};
        *known = true;
    }
    int64_t records = grp_lag_records(from), ms = grp_lag_ms(from, now_ms);
    *known = *known && records >= 0 && ms >= 0;
    row->records += records;
    row->records_max = MAX(row->records_max, records);
    row->ms = MAX(row->ms, ms);
}

static void lag_resolved(struct grp_offset_query *query)
{
    struct grp_shard *shard = query->shard;
    int64_t now_ms = sti_now_ms(shard->broker->host);
    size_t text = 0, pairs = 1;
    bool known = true;
    shard->lag_querying = false;
    for (uint32_t i = 0; i < query->count; i++) {
        if (i == 0 || query->rows[i].topic != query->rows[i - 1].topic) {
            text += strlen(query->rows[i].group) + strlen(query->rows[i].topic) + 2;
            pairs++;
        }
    }
    struct grp_lags *lags = query->generation != shard->generation
                                ? NULL
                                : calloc(1, sizeof *lags + pairs * sizeof *lags->rows + text);
    for (uint32_t i = 0; lags != NULL && i < query->count; i++) {
        report_skipped(shard, &query->rows[i]);
        add_partition(lags, &query->rows[i], now_ms, &known);
    }
    if (lags != NULL) {
        lags->count -= lags->count > 0 && !known;
        char *at = (char *)(lags->rows + pairs);
        for (uint32_t i = 0; i < lags->count; i++) { /* copy the names out of the query */
            size_t group_len = strlen(lags->rows[i].group) + 1;
            size_t topic_len = strlen(lags->rows[i].topic) + 1;
            lags->rows[i].group = memcpy(at, lags->rows[i].group, group_len);
            lags->rows[i].topic = memcpy(at + group_len, lags->rows[i].topic, topic_len);
            at += group_len + topic_len;
        }
        lags->groups = shard->groups.count;
        GRP_FOR_EACH (g, &shard->groups) {
            lags->members += g->member_count;
        }
        grp_lags_set(shard, lags);
    }
    free(query);
}

/* Count the partitions with an offset and the bytes of the names. Add them to `query`, if given. */
static size_t gather(const struct grp_shard *shard, struct grp_offset_query *query, size_t *text)
{
    size_t rows = 0;
    GRP_FOR_EACH (g, &shard->groups) {
        const char *group = query == NULL ? NULL : grp_query_text(query, g->name);
        *text += strlen(g->name) + 1;
        for (uint32_t t = 0; t < g->topic_count; t++) {
            const struct grp_topic *topic = g->topics[t];
            const char *name = query == NULL ? NULL : grp_query_text(query, topic->name);
            *text += strlen(topic->name) + 1;
            for (int32_t i = 0; i < topic->count; i++) {
                const struct sti_group_start from = {.offset = topic->partitions[i].offset};
                rows += from.offset >= 0;
                if (from.offset >= 0 && query != NULL) {
                    struct grp_log_offset *row = grp_query_add(query, name, topic->id, i, from);
                    row->group = group;
                    row->with_time = true;
                }
            }
        }
    }
    return rows;
}

void grp_lag_refresh(struct grp_shard *shard, uint64_t now_us)
{
    size_t text = 0;
    if (shard->groups.count == 0) {
        grp_lags_set(shard, NULL);
    }
    if (shard->lag_querying || now_us < shard->lag_us || shard->groups.count == 0) {
        return;
    }
    size_t rows = gather(shard, NULL, &text);
    shard->lag_us = now_us + MAX((uint64_t)REFRESH_US, (uint64_t)rows * ROW_US);
    struct grp_offset_query *query = grp_query_new(shard, rows, text, lag_resolved);
    if (query != NULL) {
        shard->lag_querying = true;
        (void)gather(shard, query, &text);
        grp_query_send(query);
    }
}

void grp_track_rebalance(struct grp_shard *shard, struct grp_group *group, uint64_t now_us)
{
    struct brk_groups *groups = shard->broker->groups;
    if (group->moving > 0 && group->rebalance_start_us == 0) {
        group->rebalance_start_us = now_us;
        sti_metric_add(groups->rebalances, 1);
    } else if (group->moving == 0 && group->rebalance_start_us != 0) {
        uint64_t took_us = now_us - group->rebalance_start_us;
        group->rebalance_start_us = 0;
        sti_histogram_record(groups->rebalance_us, took_us);
        sti_log(shard->broker->host, STI_LOG_INFO, "group_stable",
                "every partition of the group is assigned to its member",
                STI_F_STR("group", group->name), STI_F_UINT("members", group->member_count),
                STI_F_INT("epoch", group->epoch), STI_F_UINT("ms", took_us / 1000));
    }
}

/* ---- metrics ------------------------------------------------------------------------------- */

/* Append a label, with quotes and backslashes escaped. */
static char *label(char *at, const char *name, const char *value)
{
    at = stpcpy(stpcpy(at, name), "=\"");
    for (; *value != '\0'; value++) {
        if (*value == '"' || *value == '\\') {
            *at++ = '\\';
        }
        *at++ = *value;
    }
    *at++ = '"';
    *at = '\0';
    return at;
}

/* Export one field of struct grp_lag for all rows. @locks groups->lags_mu held */
static void report_gauge(const struct brk_groups *groups, size_t field, bool sum, double scale,
                         const char *name, const char *help,
                         const struct sti_metrics_visitor *visitor, void *arg)
{
    STI_ASSERT_LOCKED(&groups->lags_mu);
    int64_t left = groups->broker->topics->conf->metrics_topics_max, rest = 0, value;
    char labels[LABELS_MAX];
    bool others = false;
    for (int i = 0; i < BRK_OFFSETS_PARTITIONS_MAX; i++) {
        const struct grp_lags *lags = groups->lags[i];
        for (uint32_t k = 0; lags != NULL && k < lags->count; k++) {
            memcpy(&value, (const char *)&lags->rows[k] + field, sizeof value);
            if (left-- > 0) {
                char *at = label(labels, "group", lags->rows[k].group);
                *at++ = ',';
                (void)label(at, "topic", lags->rows[k].topic);
                visitor->value(arg, STI_METRIC_GAUGE, name, labels, help, (double)value * scale);
            } else {
                rest = sum ? rest + value : MAX(rest, value);
                others = true;
            }
        }
    }
    if (others) {
        visitor->value(arg, STI_METRIC_GAUGE, name, "group=\"*\",topic=\"*\"", help,
                       (double)rest * scale);
    }
}

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct brk_groups *groups = STI_CONTAINER_OF(collector, struct brk_groups, collector);
    uint64_t count = 0, members = 0;
    if (visitor->value == NULL) {
        return;
    }
    pthread_mutex_lock(&groups->lags_mu);
    for (int i = 0; i < BRK_OFFSETS_PARTITIONS_MAX; i++) {
        const struct grp_lags *lags = groups->lags[i];
        count += lags == NULL ? 0 : lags->groups;
        members += lags == NULL ? 0 : lags->members;
    }
    visitor->value(arg, STI_METRIC_GAUGE, "streamit_groups", NULL,
                   "Consumer groups owned by this node", (double)count);
    visitor->value(arg, STI_METRIC_GAUGE, "streamit_group_members", NULL,
                   "Members of the consumer groups owned by this node", (double)members);
    report_gauge(groups, offsetof(struct grp_lag, records), true, 1, "streamit_group_lag_records",
                 "Lag of a consumer group: records of a topic that it has not committed yet",
                 visitor, arg);
    report_gauge(
        groups, offsetof(struct grp_lag, records_max), false, 1, "streamit_group_lag_records_max",
        "Lag of a consumer group in the partition of a topic that is furthest behind, in records",
        visitor, arg);
    report_gauge(
        groups, offsetof(struct grp_lag, ms), false, 0.001, "streamit_group_lag_seconds",
        "Lag of a consumer group in time: age of the oldest record of a topic that it has not "
        "committed yet",
        visitor, arg);
    pthread_mutex_unlock(&groups->lags_mu);
}

void grp_metrics_start(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    struct brk_groups *groups = broker->groups;
    groups->rebalances = brk_metric(
        broker, STI_METRIC_COUNTER, "streamit_group_rebalances_total", NULL,
        "Rebalances: times that partitions of a consumer group were given to other members");
    groups->commits = brk_metric(broker, STI_METRIC_COUNTER, "streamit_group_commits_total", NULL,
                                 "Offsets committed by consumer groups");
    groups->skipped = brk_metric(broker, STI_METRIC_COUNTER, "streamit_group_records_skipped_total",
                                 NULL, "Records deleted before a consumer group had read them");
    groups->rebalance_us = host->histogram(
        host->ctx, "streamit_group_rebalance_seconds", NULL,
        "Duration of a rebalance, until every partition of the group had its member");
    groups->collector.collect = collect;
    if (STI_HAS(host, collector_add)) {
        host->collector_add(host->ctx, &groups->collector);
    }
}

void grp_metrics_stop(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    if (STI_HAS(host, collector_remove)) {
        host->collector_remove(host->ctx, &broker->groups->collector);
    }
}
