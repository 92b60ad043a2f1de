/* metrics.c -- the metrics of the node: names, labels and help texts. */
#include <stdcountof.h>
#include <stdio.h>
#include <string.h>

#include "broker/common/broker.h"

static const struct {
    const char *name, *help, *event;
} call_metrics[BROKER_CALLS] = {{"streamit_produce_partitions_total",
                                 "Partitions in produce requests, by result code", "append_failed"},
                                {"streamit_fetch_partitions_total",
                                 "Partitions in fetch requests, by result code", "read_failed"}};

struct sti_metric *broker_metric(const struct broker *broker, int type, const char *name,
                                 const char *labels, const char *help)
{
    return broker->host->metric(broker->host->ctx, type, name, labels, help);
}

#define M(member) offsetof(struct broker_metrics, member)
#define COUNTER   STI_METRIC_COUNTER
#define GAUGE     STI_METRIC_GAUGE
#define REFUSED(limit)                                                                             \
    "streamit_limit_refusals_total", "limit=\"" limit "\"", "Requests refused by a limit, by limit"
#define DECIDED(outcome)                                                                           \
    "streamit_transactions_total", "outcome=\"" outcome "\"",                                      \
        "Transactions that this node has decided as their coordinator, by outcome"

/* The metrics whose labels are constant. */
static const struct {
    size_t at; /* offset of the member in struct broker_metrics */
    int type;
    const char *name, *labels, *help;
} table[] = {
    {M(produce_requests), COUNTER, "streamit_produce_requests_total", NULL, "Produce requests"},
    {M(produce_bytes), COUNTER, "streamit_produce_bytes_total", NULL,
     "Bytes of record batches appended"},
    {M(produce_batches), COUNTER, "streamit_produce_batches_total", NULL,
     "Record batches appended"},
    {M(produce_records), COUNTER, "streamit_produce_records_total", NULL, "Records appended"},
    {M(appends), COUNTER, "streamit_produce_appends_total", NULL,
     "Appends to storage, each of one or more batches"},
    {M(appends_inline), COUNTER, "streamit_produce_appends_inline_total", NULL,
     "Appends to storage that ran on the thread of their request"},
    {M(coordinator_writes_delayed), COUNTER, "streamit_coordinator_writes_delayed_total", NULL,
     "Changes of groups and transactions that were throttled because of "
     "broker.coordinator_log_bytes_max"},
    {M(acks_waiting), GAUGE, "streamit_produce_acks_waiting", NULL,
     "Appended batches that wait for acknowledgements"},
    {M(refused_timestamps), COUNTER, "streamit_produce_timestamps_refused_total", NULL,
     "Batches refused because of their timestamps"},
    {M(early_timestamps), COUNTER, "streamit_produce_timestamps_early_total", NULL,
     "Batches accepted with timestamps before 1973, probably in seconds instead of ms"},
    {M(producers), GAUGE, "streamit_producers", NULL,
     "Idempotent producers that are remembered, summed over all partitions"},
    {M(producers_evicted), COUNTER, "streamit_producers_evicted_total", NULL,
     "Idempotent producers forgotten early because their owner had too many"},
    {M(transactions_committed), COUNTER, DECIDED("commit")},
    {M(transactions_aborted), COUNTER, DECIDED("abort")},
    {M(transactions_unknown), COUNTER, "streamit_transactions_unknown_total", NULL,
     "Open transactions that a partition aborted because their coordinator did not know them"},
    {M(producer_replays), COUNTER, "streamit_producer_replays_total", NULL,
     "Batches that producers sent again although they had been appended; they are not appended "
     "twice"},
    {M(fetch_requests), COUNTER, "streamit_fetch_requests_total", NULL, "Fetch requests"},
    {M(fetch_bytes), COUNTER, "streamit_fetch_bytes_total", NULL,
     "Bytes of record batches returned"},
    {M(fetch_follower_bytes), COUNTER, "streamit_fetch_follower_bytes_total", NULL,
     "Bytes of record batches that followers on this node returned to consumers"},
    {M(fetch_redirects), COUNTER, "streamit_fetch_redirects_total", NULL,
     "Times that a leader on this node sent a consumer to a follower in its rack"},
    {M(fetches_delayed), GAUGE, "streamit_fetch_parked", NULL,
     "Fetch requests that wait for records"},
    {M(denied), COUNTER, "streamit_permission_denied_total", NULL,
     "Operations that the auth plugin refused"},
    {M(unauthenticated), COUNTER, "streamit_unauthenticated_total", NULL,
     "Requests whose credentials the auth plugin refused"},
    {M(logins_throttled), COUNTER, "streamit_logins_throttled_total", NULL,
     "Logins refused because of logins_waiting_max"},
    {M(late), COUNTER, "streamit_requests_late_total", NULL,
     "Requests that were not started because their deadline had passed"},
    {M(topics), GAUGE, "streamit_topics", NULL, "Topics"},
    {M(auto_created), COUNTER, "streamit_topics_auto_created_total", NULL,
     "Topics created on first use"},
    {M(partitions), GAUGE, "streamit_partitions", NULL, "Partitions"},
    {M(partitions_offline), GAUGE, "streamit_partitions_offline", NULL,
     "Partitions that take no appends"},
    {M(partitions_opening), GAUGE, "streamit_partitions_opening", NULL,
     "Partitions that have not been opened yet since the start of the node"},
    {M(reopened), COUNTER, "streamit_partitions_reopened_total", NULL,
     "Partitions that were reopened after a failed write, sync or open"},
    {M(moving_replicas), GAUGE, "streamit_replicas_to_move", NULL,
     "Replicas that are not yet in the storage instance that their topic names"},
    {M(moved_bytes), COUNTER, "streamit_replica_moved_bytes_total", NULL,
     "Bytes that were copied to another storage instance"},
    {M(repaired_bytes), COUNTER, "streamit_replica_repaired_bytes_total", NULL,
     "Bytes of corrupted segments that were fetched again from leaders"},
    {M(compared_bytes), COUNTER, "streamit_replica_compared_bytes_total", NULL,
     "Bytes of replicas on this node that were compared with their leaders"},
    {M(replica_differences), COUNTER, "streamit_replica_differences_total", NULL,
     "Parts of replicas on this node that differ from their leaders although all checksums are "
     "correct"},
    {M(trimmed_segments), COUNTER, "streamit_retention_segments_total", NULL,
     "Segments deleted by retention"},
    {M(compactions_failed), COUNTER, "streamit_compactions_failed_total", NULL,
     "Compactions that failed; the log says why"},
    {M(compaction_read), COUNTER, "streamit_compaction_read_bytes_total", NULL,
     "Bytes read by compaction"},
    {M(compaction_removed), COUNTER, "streamit_compaction_removed_bytes_total", NULL,
     "Bytes removed by compaction"},
    {M(compaction_records), COUNTER, "streamit_compaction_removed_records_total", NULL,
     "Records removed by compaction"},
    {M(compaction_dirty), GAUGE, "streamit_compaction_dirty_bytes", NULL,
     "Bytes of compacted topics that can be compacted and were not yet"},
    {M(clock_jumps), COUNTER, "streamit_clock_jumps_total", NULL,
     "Jumps of the system clock; deletion by time pauses after each"},
    {M(memory), GAUGE, "streamit_broker_memory_bytes", NULL,
     "Bytes of memory used for topics and partitions"},
    {M(refused_topics), COUNTER, REFUSED("topics_max")},
    {M(refused_partitions), COUNTER, REFUSED("partitions_max")},
    {M(refused_topic_partitions), COUNTER, REFUSED("partitions_per_topic_max")},
    {M(refused_message_bytes), COUNTER, REFUSED("max.message.bytes")},
};

static void stages_register(struct broker_stages *stages, const struct sti_host *host)
{
    static const char *const produce[BROKER_PRODUCE_STAGES] = {
        "receive", "admit", "queue", "append", "sync", "ack", "answer"};
    static const char *const fetch[BROKER_FETCH_STAGES] = {"receive", "read", "wait"};
    char labels[64];

    for (int i = 0; i < BROKER_PRODUCE_STAGES; i++) {
        (void)snprintf(labels, sizeof labels, "stage=\"%s\"", produce[i]);
        stages->produce[i] = host->histogram(host->ctx, "streamit_produce_stage_seconds", labels,
                                             "Time that produced batches spend in each stage");
    }

    for (int i = 0; i < BROKER_FETCH_STAGES; i++) {
        (void)snprintf(labels, sizeof labels, "stage=\"%s\"", fetch[i]);
        stages->fetch[i] = host->histogram(host->ctx, "streamit_fetch_stage_seconds", labels,
                                           "Time that fetch requests spend in each stage");
    }

    const char *help = "Requests that took broker.slow_request_ms or longer";
    stages->slow_produce = host->metric(host->ctx, STI_METRIC_COUNTER,
                                        "streamit_slow_requests_total", "call=\"produce\"", help);
    stages->slow_fetch = host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_slow_requests_total",
                                      "call=\"fetch\"", help);
}

void broker_metrics_register(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    struct broker_metrics *m = &broker->metrics;
    for (size_t i = 0; i < countof(table); i++) {
        struct sti_metric *metric =
            broker_metric(broker, table[i].type, table[i].name, table[i].labels, table[i].help);
        memcpy((char *)m + table[i].at, &metric, sizeof(void *));
    }

    m->produce_partitions_ok =
        broker_metric(broker, COUNTER, call_metrics[BROKER_CALL_PRODUCE].name, "code=\"OK\"",
                      call_metrics[BROKER_CALL_PRODUCE].help);
    m->fetch_partitions_ok = broker_metric(broker, COUNTER, call_metrics[BROKER_CALL_FETCH].name,
                                           "code=\"OK\"", call_metrics[BROKER_CALL_FETCH].help);
    broker->timeouts.waiting = broker_metric(broker, GAUGE, "streamit_requests_waiting", NULL,
                                             "Requests that wait for acknowledgements or records");
    broker->timeouts.expired =
        broker_metric(broker, COUNTER, "streamit_requests_expired_total", NULL,
                      "Waiting requests that reached their time limit; normal for idle consumers");
    m->produce_us = host->histogram(host->ctx, "streamit_produce_seconds", NULL,
                                    "Time from a produce request to its response");
    m->fetch_us =
        host->histogram(host->ctx, "streamit_fetch_seconds", NULL,
                        "Time from a fetch request to its response, including waiting for records");
    m->compaction_us = host->histogram(host->ctx, "streamit_compaction_seconds", NULL,
                                       "Duration of the compaction of a partition");
    stages_register(&m->stages, host);
}

void broker_metrics_failed(struct broker *broker, int call, int status)
{
    unsigned code = status < 0 ? 0u - (unsigned)status : (unsigned)status;
    if (code >= BROKER_CODES) {
        code = (unsigned)-STI_E_INTERNAL;
    }
    _Atomic(struct sti_metric *) *slot = &broker->metrics.failed[call][code];
    struct sti_metric *found = atomic_load_explicit(slot, memory_order_acquire);
    if (found == NULL) {
        char labels[64];
        (void)snprintf(labels, sizeof labels, "code=\"%s\"", sti_status_name(-(int)code));
        found = broker_metric(broker, STI_METRIC_COUNTER, call_metrics[call].name, labels,
                              call_metrics[call].help);
        atomic_store_explicit(slot, found, memory_order_release);
    }
    sti_metric_add(found, 1);
}

void broker_metrics_failed_and_log(struct broker *broker, int call, const char *topic,
                                   int32_t partition, int status, const struct sti_err *err)
{
    if (status == STI_E_IO || status == STI_E_RESOURCE_EXHAUSTED || status == STI_E_NO_MEMORY) {
        sti_log(broker->host, STI_LOG_WARN, call_metrics[call].event,
                err == NULL || err->msg[0] == '\0' ? sti_status_text(status) : err->msg,
                STI_F_STR("topic", topic), STI_F_INT("partition", partition),
                STI_F_STR("code", sti_status_name(status)));
    }
}
