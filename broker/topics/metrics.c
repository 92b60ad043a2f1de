/* metrics.c -- metrics per topic.
 *
 * Each partition keeps its own counters, and a collection adds them up per topic. At most
 * broker.metrics_topics_max topics have their own series. The others share the series topic="*",
 * which is not a valid topic name. Counts of deleted topics stay in the series "*", so no counter
 * decreases. Topic names need no escaping in labels.
 *
 * Fairness. If no series is free, a new topic takes the newest series of the client that has most,
 * unless that leaves it with fewer than the creator of the new topic. The topics that count for no
 * client have one creator together, and never lose their series.
 *
 * Cost. A collection locks each partition briefly. Appends and fetches do no extra work.
 */
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/topics/admin.h"
#include "lib/base/xalloc.h"

#define OTHERS "*"

/* The sums of one series: one topic, or all topics that have no series of their own. */
struct sums {
    char labels[STI_TOPIC_NAME_MAX + 16];
    struct broker_counts counts;
    uint64_t partitions, offline, bytes;
};

static void counts_add(struct broker_counts *to, const struct broker_counts *from)
{
    to->records += __atomic_load_n(&from->records, __ATOMIC_RELAXED);
    to->bytes += __atomic_load_n(&from->bytes, __ATOMIC_RELAXED);
    to->fetched += __atomic_load_n(&from->fetched, __ATOMIC_RELAXED);
    to->refused += __atomic_load_n(&from->refused, __ATOMIC_RELAXED);
}

static void partition_add(struct sums *to, struct broker_partition *part)
{
    counts_add(&to->counts, broker_partition_counts(part));
    to->partitions++;
    to->offline += broker_partition_snapshot(part).state == BROKER_PART_OFFLINE ? 1 : 0;
    to->bytes += broker_log_bytes(part);
}

static void topic_add(struct sums *to, struct broker_topic *topic)
{
    struct broker_partition *part;

    counts_add(&to->counts, &topic->moved);
    for (int32_t at = 0; (part = broker_partition_next(topic, &at)) != NULL;) {
        partition_add(to, part);
        broker_partition_unref(part);
    }
}

/* Take the series from the topic at `index` of series->own. @locks series->mu held */
static void series_remove(struct broker_topic_series *series, size_t index)
{
    struct broker_own_series *entry = &series->own[index];
    entry->topic->own_series = false;
    pool_give(entry->account, 1);
    pool_close(entry->account);
    memmove(entry, entry + 1, (--series->own_count - index) * sizeof *entry);
}

/* Free a series for a client that has `held` series, if another one has at least two more.
 * @locks series->mu held */
static void make_room(struct broker_topic_series *series, uint64_t held)
{
    struct pool_usage usage;

    pool_usage(&series->owners, &usage);
    for (size_t i = series->own_count; usage.top_used >= held + 2 && i-- > 0;) {
        if (strcmp(series->own[i].account->owner, usage.top_owner) == 0) {
            /* The series "*" gets only what the topic counts from now on. `gone` may wrap
             * around. */
            struct sums past = {.partitions = 0};
            topic_add(&past, series->own[i].topic);
            series->gone.records -= past.counts.records;
            series->gone.bytes -= past.counts.bytes;
            series->gone.fetched -= past.counts.fetched;
            series->gone.refused -= past.counts.refused;
            series_remove(series, i);
            return;
        }
    }
}

void broker_topic_metrics_add(struct broker *broker, struct broker_topic *topic, const char *owner)
{
    struct broker_topic_series *series = &broker->topics->series;
    size_t max = (size_t)broker->topics->conf->metrics_topics_max;
    struct pool_account *account = pool_open(&series->owners, owner);

    pthread_mutex_lock(&series->mu);
    if (series->own == NULL) {
        series->own = xcalloc(max + 1, sizeof *series->own);
    }

    bool possible = account != NULL;
    if (possible && series->own_count == max) {
        make_room(series, pool_held(account));
    }

    topic->own_series = possible && series->own_count < max;
    if (topic->own_series) {
        pool_force(account, 1);
        series->own[series->own_count++] = (struct broker_own_series){topic, pool_ref(account)};
    }

    broker_table_add(broker, topic);
    pthread_mutex_unlock(&series->mu);
    pool_close(account);
}

void broker_topic_metrics_remove(struct broker *broker, struct broker_topic *topic)
{
    struct broker_topic_series *series = &broker->topics->series;

    pthread_mutex_lock(&series->mu);
    if (!topic->own_series) {
        counts_add(&series->gone, &topic->moved);
    }

    for (int32_t i = 0; !topic->own_series && i < topic->partition_count; i++) {
        if (topic->partitions[i] != NULL) {
            counts_add(&series->gone, broker_partition_counts(topic->partitions[i]));
        }
    }

    for (size_t i = 0; topic->own_series; i++) {
        if (series->own[i].topic == topic) {
            series_remove(series, i);
        }
    }

    broker_table_remove(broker, topic);
    pthread_mutex_unlock(&series->mu);
}

void broker_topic_metrics_leave(struct broker_topic *topic, struct broker_partition *part)
{
    struct broker_topic_series *series = &topic->broker->topics->series;
    pthread_mutex_lock(&series->mu);
    counts_add(&topic->moved, broker_partition_counts(part));
    broker_table_put(topic, part->index, NULL);
    pthread_mutex_unlock(&series->mu);
}

static void sums_report(const struct sums *sums, size_t count,
                        const struct sti_metrics_visitor *visitor, void *arg)
{
    static const struct {
        int type;
        size_t at;
        const char *name, *help;
    } families[] = {
        {STI_METRIC_COUNTER, offsetof(struct sums, counts.records),
         "streamit_topic_produced_records_total", "Records appended as the leader, by topic"},
        {STI_METRIC_COUNTER, offsetof(struct sums, counts.bytes),
         "streamit_topic_produced_bytes_total",
         "Bytes of record batches appended as the leader, by topic"},
        {STI_METRIC_COUNTER, offsetof(struct sums, counts.fetched),
         "streamit_topic_fetched_bytes_total",
         "Bytes of record batches returned by fetch requests, by topic"},
        {STI_METRIC_COUNTER, offsetof(struct sums, counts.refused),
         "streamit_topic_refused_batches_total",
         "Batches that a validator, append.mode or cleanup.policy has refused, by topic"},
        {STI_METRIC_GAUGE, offsetof(struct sums, bytes), "streamit_topic_log_bytes",
         "Bytes of a topic's log on this node, without indexes"},
        {STI_METRIC_GAUGE, offsetof(struct sums, partitions), "streamit_topic_partitions",
         "Partitions of a topic on this node"},
        {STI_METRIC_GAUGE, offsetof(struct sums, offline), "streamit_topic_partitions_offline",
         "Partitions of a topic that take no appends"},
    };
    for (size_t f = 0; f < countof(families); f++) {
        for (size_t i = 0; i < count; i++) {
            uint64_t value;
            memcpy(&value, (const char *)&sums[i] + families[f].at, sizeof value);
            visitor->value(arg, families[f].type, families[f].name, sums[i].labels,
                           families[f].help, (double)value);
        }
    }
}

/* Report the metrics of all topics. Entry 0 is topic="*".
 * @locks series.mu held, so that no topic changes its series */
static void collect_topics(struct broker *broker, struct broker_topic **topics, int64_t topic_count,
                           const struct sti_metrics_visitor *visitor, void *arg)
{
    STI_ASSERT_LOCKED(&broker->topics->series.mu);
    struct sums *sums = xcalloc(broker->topics->series.own_count + 1, sizeof *sums);
    size_t count = 1;

    (void)snprintf(sums[0].labels, sizeof sums[0].labels, "topic=\"" OTHERS "\"");
    sums[0].counts = broker->topics->series.gone;

    for (int64_t i = 0; i < topic_count; i++) {
        struct sums *entry = &sums[0];
        if (topics[i]->own_series) {
            entry = &sums[count++];
            (void)snprintf(entry->labels, sizeof entry->labels, "topic=\"%s\"", topics[i]->name);
        }
        topic_add(entry, topics[i]);
    }

    sums_report(sums, count, visitor, arg);
    uint64_t partitions = 0;
    for (size_t i = 0; i < count; i++) {
        partitions += sums[i].partitions;
    }

    free(sums);
    sti_metric_set(broker->metrics.memory,
                   sizeof *broker + (uint64_t)topic_count * sizeof(struct broker_topic) +
                       partitions * (sizeof(struct broker_partition) + sizeof(void *)));
}

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct broker_topic_series *series =
        STI_CONTAINER_OF(collector, struct broker_topic_series, collector);
    struct broker *broker = series->broker;
    struct broker_topic **topics;

    if (visitor->value == NULL) {
        return;
    }

    pthread_mutex_lock(&series->mu);
    int64_t count = broker_table_all(broker, &topics);
    collect_topics(broker, topics, count, visitor, arg);
    pthread_mutex_unlock(&series->mu);

    for (int64_t i = 0; i < count; i++) {
        broker_topic_unref(topics[i]);
    }
    free(topics);
}

void broker_topic_metrics_init(struct broker_topic_series *series)
{
    pthread_mutex_init(&series->mu, NULL);
    pool_init(&series->owners, &(struct pool_limits){.resource = "topic_series"});
}

void broker_topic_metrics_fini(struct broker_topic_series *series)
{
    for (size_t i = 0; i < series->own_count; i++) { /* the topics may be freed already */
        pool_give(series->own[i].account, 1);
        pool_close(series->own[i].account);
    }

    free(series->own);
    pool_fini(&series->owners);
    pthread_mutex_destroy(&series->mu);
}

void broker_topic_metrics_start(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    broker->topics->series.broker = broker;
    broker->topics->series.collector.collect = collect;
    host->collector_add(host->ctx, &broker->topics->series.collector);
}

void broker_topic_metrics_stop(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    host->collector_remove(host->ctx, &broker->topics->series.collector);
}
