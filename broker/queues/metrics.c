/* metrics.c -- the metrics of queue groups, their log lines, and the condition "dead_letters".
 *
 * At most broker.metrics_topics_max groups have their own series, and the others share group="*". A
 * series stays when the last worker has left, until another group needs its place.
 *
 * Lines about lost records are never suppressed. A group writes at most one of each kind in
 * LOSS_QUIET_US, with the number of records since the last one.
 */
#include <string.h>

#include "broker/groups/lag/lag.h"
#include "broker/queues/internal.h"
#include "lib/base/xalloc.h"

enum { LOSS_QUIET_US = 5000000, LABELS_SIZE = 2 * BROKER_GROUP_NAME_MAX + 16 };

struct queue_series {
    struct list_node node; /* @locks queues->mu, like `users` */
    uint32_t users;
    _Atomic int64_t values[QUEUE_METRICS];
    char labels[LABELS_SIZE];
};

static const struct {
    const char *name, *help;
} families[QUEUE_METRICS] = {
    [QUEUE_DELIVERIES] = {"streamit_queue_deliveries_total",
                          "Records locked for a worker, by queue group"},
    [QUEUE_ACCEPTS] = {"streamit_queue_accepts_total",
                       "Records that workers have accepted, by queue group"},
    [QUEUE_RELEASES] = {"streamit_queue_releases_total",
                        "Records that workers have released for another delivery, by queue group"},
    [QUEUE_REJECTS] = {"streamit_queue_rejects_total",
                       "Records that workers have rejected, by queue group"},
    [QUEUE_EXPIRED_LOCKS] =
        {"streamit_queue_expired_locks_total",
         "Locks that have timed out or ended with their session, by queue group"},
    [QUEUE_DEAD_LETTERS] = {"streamit_queue_dead_letters_total",
                            "Dead letters written, by queue group"},
    [QUEUE_FAILED_RECORDS] = {"streamit_queue_failed_records_total",
                              "Records kept for `streamit group retry`, by queue group"},
    [QUEUE_DROPPED_RECORDS] =
        {"streamit_queue_dropped_records_total",
         "Records given up with no dead letter that are not kept as failed, by queue group"},
    [QUEUE_DELETED_RECORDS] =
        {"streamit_queue_deleted_records_total",
         "Offsets deleted from the log before their queue group had finished them"},
    [QUEUE_LIMITED_FETCHES] =
        {"streamit_queue_limited_fetches_total",
         "Times that share.partition.max.record.locks made a worker wait, by queue group"},
    [QUEUE_DEAD_LETTERS_WAITING] =
        {"streamit_queue_dead_letters_waiting",
         "Records whose dead letters are not written yet, by queue group"},
};

static const struct {
    enum queue_metric metric;
    const char *event, *message;
} loss_reports[QUEUE_LOSS_KINDS] = {
    [QUEUE_GIVEN_UP] = {QUEUE_FAILED_RECORDS, "queue_records_failed",
                        "records were rejected, or have used up their deliveries: `streamit group "
                        "failed` lists them, and `streamit group retry` delivers them again"},
    [QUEUE_DROPPED] = {QUEUE_DROPPED_RECORDS, "queue_records_dropped",
                       "dropped records that needed a dead letter: set "
                       "errors.deadletterqueue.topic.name to keep such records"},
    [QUEUE_DELETED] = {QUEUE_DELETED_RECORDS, "queue_records_deleted",
                       "records were deleted before the queue group had finished them: add "
                       "workers, or raise the retention of the topic"},
};

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct broker_queues *queues = STI_CONTAINER_OF(collector, struct broker_queues, collector);

    for (int i = 0; visitor->value != NULL && i < QUEUE_METRICS; i++) {
        int type = i == QUEUE_DEAD_LETTERS_WAITING ? STI_METRIC_GAUGE : STI_METRIC_COUNTER;
        pthread_mutex_lock(&queues->mu);
        LIST_FOR_EACH (series, &queues->series, struct queue_series, node) {
            visitor->value(arg, type, families[i].name, series->labels, families[i].help,
                           (double)atomic_load(&series->values[i]));
        }
        pthread_mutex_unlock(&queues->mu);
    }
}

static struct queue_series *series_add(struct broker_queues *queues, const char *name)
{
    struct queue_series *series = xcalloc(1, sizeof *series);
    (void)group_label(series->labels, "group", name);
    list_push_back(&queues->series, &series->node);
    return series;
}

void queue_metrics_init(struct broker_queues *queues)
{
    queues->collector.collect = collect;
    (void)series_add(queues, "*");
}

void queue_metrics_fini(struct broker_queues *queues)
{
    LIST_FOR_EACH_SAFE (series, &queues->series, struct queue_series, node) {
        free(series);
    }
}

struct queue_series *queue_series_acquire(struct broker_queues *queues, const char *name)
{
    STI_ASSERT_LOCKED(&queues->mu);
    struct queue_series *others =
        STI_CONTAINER_OF(list_first(&queues->series), struct queue_series, node);
    struct queue_series *unused = NULL;
    int64_t max = queues->broker->topics->conf->metrics_topics_max;
    char labels[LABELS_SIZE];

    (void)group_label(labels, "group", name);
    LIST_FOR_EACH (series, &queues->series, struct queue_series, node) {
        if (strcmp(series->labels, labels) == 0) {
            series->users++;
            return series;
        }
        if (unused == NULL && series->users == 0 && series != others) {
            unused = series;
        }
    }

    /* A series outlives its group until another group needs the place. */
    if (queues->series_count >= max && unused != NULL) {
        list_remove(&unused->node);
        free(unused);
        queues->series_count--;
    }

    /* Groups beyond the limit are summed up in the series "*". */
    struct queue_series *chosen = others;
    if (queues->series_count < max) {
        chosen = series_add(queues, name);
        queues->series_count++;
    }

    chosen->users++;
    return chosen;
}

void queue_series_release(struct queue_series *series)
{
    series->users--;
}

void queue_count(struct queue_group *group, enum queue_metric metric, int64_t amount)
{
    if (amount != 0) {
        atomic_fetch_add_explicit(&group->series->values[metric], amount, memory_order_relaxed);
    }
}

void queue_report_loss(struct queue_partition *queue, enum queue_loss_kind kind, uint64_t records,
                       int64_t offset)
{
    struct queue_group *group = queue->group;
    struct queue_loss *loss = &group->losses[kind];

    queue_count(group, loss_reports[kind].metric, (int64_t)records);
    loss->records += records;
    loss->offset = offset;
    loss->partition = queue->part->index;
    (void)snprintf(loss->topic, sizeof loss->topic, "%s", queue->part->topic);
    queue_timer_set(group, &group->timer, queue_log_losses(group));
}

static void show_deleted(struct broker *broker, const char *group, const char *topic,
                         uint64_t records)
{
    char what[80];
    (void)snprintf(what, sizeof what, "%llu failed or unfinished %s deleted",
                   (unsigned long long)records, records == 1 ? "record was" : "records were");
    broker_groups_show_loss(broker, GROUP_LOST_JOBS, what, group, topic);
}

void broker_queues_report_deleted(struct broker *broker, const char *name, const char *topic,
                                  int64_t records)
{
    pthread_mutex_lock(&broker->queues->mu);
    struct queue_series *series = queue_series_acquire(broker->queues, name);
    atomic_fetch_add(&series->values[QUEUE_DELETED_RECORDS], records);
    queue_series_release(series);
    pthread_mutex_unlock(&broker->queues->mu);

    sti_log(broker->host, STI_LOG_WARN | STI_LOG_EVERY, loss_reports[QUEUE_DELETED].event,
            "a topic was deleted with records that the queue group had not finished",
            STI_F_STR("group", name), STI_F_INT("records", records), STI_F_STR("topic", topic));
    show_deleted(broker, name, topic, (uint64_t)records);
}

uint64_t queue_log_losses(struct queue_group *group)
{
    uint64_t next_us = BROKER_NEVER;
    for (int kind = 0; kind < QUEUE_LOSS_KINDS; kind++) {
        struct queue_loss *loss = &group->losses[kind];
        bool draining = queue_is_draining(group);
        if (loss->records > 0 && (draining || group->now_us >= loss->quiet_until_us)) {
            sti_log(group->broker->host, STI_LOG_WARN | STI_LOG_EVERY, loss_reports[kind].event,
                    loss_reports[kind].message, STI_F_STR("group", group->name),
                    STI_F_UINT("records", loss->records), STI_F_STR("topic", loss->topic),
                    STI_F_INT("partition", loss->partition),
                    STI_F_INT("last_offset", loss->offset));
            if (kind == QUEUE_DELETED) {
                show_deleted(group->broker, group->name, loss->topic, loss->records);
            }
            loss->records = 0;
            loss->quiet_until_us = group->now_us + LOSS_QUIET_US;
        }

        if (!draining && group->now_us < loss->quiet_until_us) {
            next_us = MIN(next_us, loss->quiet_until_us);
        }
    }

    return next_us;
}

void queue_warn(const struct queue_partition *queue, const char *event, const char *message)
{
    sti_log(queue->group->broker->host, STI_LOG_WARN, event, message,
            STI_F_STR("group", queue->group->name), STI_F_STR("topic", queue->part->topic),
            STI_F_INT("partition", queue->part->index));
}

void queue_report_letters(struct queue_partition *queue, const struct sti_err *err)
{
    const struct sti_host *host = queue->group->broker->host;
    struct broker_queues *queues = queue->group->broker->queues;
    char detail[sizeof err->msg + 160] = "";

    if (err != NULL) {
        queue_warn(queue, "queue_dead_letters_failed", err->msg);
        (void)snprintf(detail, sizeof detail, "group %.60s, %.60s-%d: %s", queue->group->name,
                       queue->part->topic, queue->part->index, err->msg);
    } else if (!queue->active_state->failing) {
        return;
    }

    pthread_mutex_lock(&queues->mu);
    queues->failing -= queue->active_state->failing ? 1 : 0;
    queue->active_state->failing = err != NULL;

    queues->failing += queue->active_state->failing ? 1 : 0;
    if (err != NULL || queues->failing == 0) {
        host->health(host->ctx, "dead_letters", err != NULL ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                     detail);
    }
    pthread_mutex_unlock(&queues->mu);
}
