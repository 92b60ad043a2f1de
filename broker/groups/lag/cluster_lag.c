/* cluster_lag.c -- exports the lag of all groups of the cluster on a node without partitions.
 *
 * Such a node coordinates no group, but operators read its metrics to see the whole cluster. It
 * regularly makes the peer call "lags" to each broker, and keeps the last response of each for a
 * short time. A response has the entries that the broker itself exports, so lag.c limits and shares
 * them:
 *
 *     entry: group, topic (each with a 16-bit length), records (64 bits), milliseconds (64 bits)
 *
 * The label `coordinator` keeps the series apart while two brokers report a group that has moved.
 * A broker of an older version refuses the call, and its groups are missing
 * (decisions/operations.md#cluster-lag).
 */
#include <stdio.h>
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "broker/groups/shard.h"
#include "lib/base/xalloc.h"

enum {
    POLL_US = 2000000,
    TIMEOUT_MS = 1900,
    KEEP_US = 5000000 /* so one lost response leaves no gap */
};

/* ---- on a broker --------------------------------------------------------------------------- */

struct response {
    struct sti_task task;
    struct broker *broker;
    struct sti_peer_incoming *incoming;
};

static void entry_put(void *arg, const char *group, const char *topic, const struct group_lag *lag)
{
    if (!lag->known) {
        return;
    }

    put_text(arg, group);
    put_text(arg, topic);
    buffer_put64(arg, (uint64_t)lag->records);
    buffer_put64(arg, (uint64_t)lag->ms);
}

static void respond_run(struct sti_task *task)
{
    struct response *response = STI_CONTAINER_OF(task, struct response, task);
    struct broker *broker = response->broker;
    struct buffer entries = {0};

    pthread_mutex_lock(&broker->groups->lags_mu);
    group_lags_visit(broker->groups, entry_put, &entries);
    pthread_mutex_unlock(&broker->groups->lags_mu);

    const struct sti_slice slice =
        sti_slice_borrow(entries.data, entries.len); /* copied by respond */
    sti_peer_of(&broker->cluster->peer)
        ->respond(response->incoming, entries.failed ? STI_E_NO_MEMORY : STI_OK, NULL, &slice,
                  !entries.failed && entries.len > 0);
    free(entries.data);
    free(response);
    sti_work_end(broker->groups->coordinator.pending);
}

void broker_groups_serve_lags(struct broker *broker, struct sti_peer_incoming *incoming)
{
    struct response *response = xmalloc(sizeof *response);

    /* The peer's thread must not wait for lags_mu while the metrics are read. */
    *response = (struct response){.task.run = respond_run, .broker = broker, .incoming = incoming};
    sti_work_begin(broker->groups->coordinator.pending);
    broker->host->post(broker->host->ctx, &response->task);
}

/* ---- on a node without partitions ---------------------------------------------------------- */

/* The call to one broker, and then its response. */
struct report {
    struct sti_peer_call call;
    struct sti_task task;
    struct list_node node; /* in groups->reports. @locks lags_mu */
    struct broker *broker;
    int32_t coordinator;
    uint64_t received_us;
    uint8_t *entries; /* NULL if the call has failed */
    size_t len;
};

static void report_free(struct report *report)
{
    free(report->entries);
    free(report);
}

/* Drop the response of a broker (-1: none), and all that were received before a time.
 * @locks groups->lags_mu held */
static void reports_drop(struct broker_groups *groups, int32_t coordinator, uint64_t before_us)
{
    STI_ASSERT_LOCKED(&groups->lags_mu);

    LIST_FOR_EACH_SAFE (report, &groups->reports, struct report, node) {
        if (report->coordinator == coordinator || report->received_us < before_us) {
            list_remove(&report->node);
            report_free(report);
        }
    }
}

static void report_keep(struct sti_task *task)
{
    struct report *report = STI_CONTAINER_OF(task, struct report, task);
    struct broker_groups *groups = report->broker->groups;

    if (report->entries == NULL) {
        report_free(report);
    } else {
        report->received_us = sti_now_us(groups->broker->host);
        pthread_mutex_lock(&groups->lags_mu);
        reports_drop(groups, report->coordinator, 0);
        list_push_back(&groups->reports, &report->node);
        pthread_mutex_unlock(&groups->lags_mu);
    }
    sti_work_end(groups->coordinator.pending);
}

static void report_received(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct report *report = STI_CONTAINER_OF(call, struct report, call);
    const struct sti_host *host = report->broker->host;
    (void)err;

    if (status == STI_OK) {
        report->entries = slices_join(call->response, call->response_count, &report->len);
    }
    host->post(host->ctx, &report->task);
}

static void report_request(struct broker *broker, int32_t coordinator)
{
    struct report *report = xmalloc(sizeof *report);
    *report = (struct report){.call = {.struct_size = sizeof report->call,
                                       .timeout_ms = TIMEOUT_MS,
                                       .service = BROKER_CLUSTER_SERVICE,
                                       .method = "lags",
                                       .done = report_received},
                              .task.run = report_keep,
                              .broker = broker,
                              .coordinator = coordinator};
    sti_work_begin(broker->groups->coordinator.pending);

    if (broker_query_call(broker, coordinator, &report->call) != STI_OK) {
        free(report);
        sti_work_end(broker->groups->coordinator.pending);
    }
}

uint64_t group_reports_poll(void *ctx)
{
    struct broker_groups *groups = ctx;
    struct broker *broker = groups->broker;
    uint64_t now_us = sti_now_us(broker->host);

    pthread_mutex_lock(&groups->lags_mu);
    reports_drop(groups, -1, now_us > KEEP_US ? now_us - KEEP_US : 0);
    pthread_mutex_unlock(&groups->lags_mu);

    const struct catalog_image *image = catalog_get(broker->catalog);
    bool has_groups = image->nodes != NULL && catalog_find(image, BROKER_OFFSETS_TOPIC) != NULL;
    for (uint32_t i = 0; has_groups && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (!node->fenced && !node->controller_only) {
            report_request(broker, node->id);
        }
    }

    catalog_unref(image);
    return now_us + POLL_US;
}

void group_reports_clear(struct broker_groups *groups)
{
    pthread_mutex_lock(&groups->lags_mu);
    reports_drop(groups, -1, BROKER_NEVER);
    pthread_mutex_unlock(&groups->lags_mu);
}

/* Export the entries of one response, up to the first one that is malformed. */
static void report_export(const struct report *report, bool seconds,
                          const struct sti_metrics_visitor *visitor, void *arg)
{
    struct cursor in = cursor_of_bytes(report->entries, report->len);
    char group[GROUP_NAME_MAX + 1], topic[GROUP_NAME_MAX + 1], labels[GROUP_LABELS_MAX];
    int at = snprintf(labels, sizeof labels, "coordinator=\"%d\",", report->coordinator);

    while (in.left > 0) {
        get_name(&in, group);
        get_name(&in, topic);
        double records = (double)cursor_get64(&in);
        double ms = (double)cursor_get64(&in);

        if (in.failed) {
            return;
        }

        group_lag_labels(labels + at, group, topic);
        if (seconds) {
            visitor->value(arg, STI_METRIC_GAUGE, "streamit_cluster_group_lag_seconds", labels,
                           "Lag of a consumer group in time, as its coordinator reports it",
                           ms / 1000);
        } else {
            visitor->value(arg, STI_METRIC_GAUGE, "streamit_cluster_group_lag_records", labels,
                           "Lag of a consumer group in records, as its coordinator reports it",
                           records);
        }
    }
}

void group_reports_export(const struct broker_groups *groups,
                          const struct sti_metrics_visitor *visitor, void *arg)
{
    STI_ASSERT_LOCKED(&groups->lags_mu);

    for (int seconds = 0; seconds <= 1; seconds++) {
        LIST_FOR_EACH (report, &groups->reports, struct report, node) {
            report_export(report, seconds, visitor, arg);
        }
    }
}
