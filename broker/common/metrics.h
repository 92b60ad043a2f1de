/* metrics.h -- metrics of the node, and the time that requests spend in each stage.
 *
 * Each stage has a histogram. A produce request passes through these stages:
 *     receive   from its arrival until the broker is called
 *     admit     the checks, until its batches are queued
 *     queue     until the partition's strand takes the batch
 *     append    until storage has written it
 *     sync      until it is synced, if its acks require that
 *     ack       until enough replicas have it
 *     answer    until the slowest batch of the request is done
 * A fetch passes through receive, read (the sum of its reads) and wait.
 *
 * Cost. All batches of one append or acknowledgement share one reading of the clock. A request with
 * one batch reads the clock at most four times.
 *
 * Threads. Only the current owner of a batch writes its stamps. Any thread may use the metrics.
 */
#ifndef STREAMIT_BROKER_COMMON_METRICS_H
#define STREAMIT_BROKER_COMMON_METRICS_H

#include <stdatomic.h>
#include <stdint.h>

#include "streamit/plugin.h"

struct broker;

enum broker_produce_stage {
    BROKER_PRODUCE_RECEIVE = 0,
    BROKER_PRODUCE_ADMIT,
    BROKER_PRODUCE_QUEUE,
    BROKER_PRODUCE_APPEND,
    BROKER_PRODUCE_SYNC,
    BROKER_PRODUCE_ACK,
    BROKER_PRODUCE_RESPOND,
    BROKER_PRODUCE_STAGES
};

enum broker_fetch_stage {
    BROKER_FETCH_RECEIVE = 0,
    BROKER_FETCH_READ,
    BROKER_FETCH_WAIT,
    BROKER_FETCH_STAGES
};

/* The time at which one batch finished each stage, from broker_stamp; 0 if it has not. */
struct broker_stamps {
    uint32_t queued, taken, written, synced, acked;
};

/* The time that one fetch request has spent reading and waiting. */
struct broker_fetch_times {
    uint64_t mark_us; /* when the current stage began */
    uint64_t read_us, wait_us;
};

struct broker_stages {
    struct sti_histogram *produce[BROKER_PRODUCE_STAGES], *fetch[BROKER_FETCH_STAGES];
    struct sti_metric *slow_produce, *slow_fetch;
};

/* A time stamp in 4 bytes: the microseconds since the request started, plus 1. It saturates. */
static inline uint32_t broker_stamp(uint64_t started_us, uint64_t now_us)
{
    uint64_t since = now_us > started_us ? now_us - started_us : 0;
    return since < UINT32_MAX - 1 ? (uint32_t)since + 1 : UINT32_MAX;
}

/* Requests with one result per partition. */
enum broker_call { BROKER_CALL_PRODUCE = 0, BROKER_CALL_FETCH, BROKER_CALLS };
enum { BROKER_CODES = 64 }; /* more than the number of status codes */

struct broker_metrics {
    struct sti_metric *produce_requests, *produce_partitions_ok, *fetch_partitions_ok;
    struct sti_metric *denied, *unauthenticated, *logins_throttled, *late;
    struct sti_metric *produce_bytes, *produce_batches, *produce_records, *appends, *appends_inline;
    struct sti_metric *coordinator_writes_delayed;
    struct sti_metric *fetch_requests, *fetch_bytes, *fetch_follower_bytes, *fetch_redirects;
    _Atomic(struct sti_metric *) failed[BROKER_CALLS][BROKER_CODES]; /* created at first use */
    struct sti_metric *acks_waiting, *fetches_delayed;
    struct sti_metric *topics, *partitions, *partitions_offline, *trimmed_segments, *reopened;
    struct sti_metric *moving_replicas, *moved_bytes;
    struct sti_metric *repaired_bytes, *compared_bytes, *replica_differences;
    struct sti_metric *producers, *producers_evicted, *producer_replays;
    struct sti_metric *transactions_committed, *transactions_aborted, *transactions_unknown;
    struct sti_metric *compactions_failed, *compaction_read, *compaction_removed,
        *compaction_records;
    struct sti_metric *compaction_dirty;
    struct sti_metric *clock_jumps, *early_timestamps;
    struct sti_metric *partitions_opening, *memory;
    struct sti_metric *refused_topics, *refused_partitions, *refused_topic_partitions;
    struct sti_metric *refused_message_bytes, *refused_timestamps, *auto_created;
    struct sti_histogram *produce_us, *fetch_us, *compaction_us;
    struct broker_stages stages;
};

/* Find or register a metric of the host. `type` is an STI_METRIC_* value; `labels` may be NULL. */
struct sti_metric *broker_metric(const struct broker *broker, int type, const char *name,
                                 const char *labels, const char *help);
/* Register all metrics of struct broker_metrics. Called once, when the broker starts. */
void broker_metrics_register(struct broker *broker);
/* Count the failure of one partition of a request. `call` is an enum broker_call. */
void broker_metrics_failed(struct broker *broker, int call, int status);
/* Log the failure of one partition of a request, if the cause is an I/O error or a lack of file
 * descriptors or memory. This function does not count the failure. */
void broker_metrics_failed_and_log(struct broker *broker, int call, const char *topic,
                                   int32_t partition, int status, const struct sti_err *err);

#endif /* STREAMIT_BROKER_COMMON_METRICS_H */
