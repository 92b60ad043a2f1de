/* metrics.h -- metrics of the node, and the time that requests spend in each stage.
 *
 * A produce request passes these stages: receive (from its arrival to the broker), admit (checks,
 * until its rows are queued), queue (until the strand takes the row), append (until storage has
 * written it), sync (until it is synced, if its acks need that), ack (until enough replicas have
 * it), answer (until the slowest row of the request is done). A fetch passes receive, read (all its
 * reads together) and wait. Each stage has a histogram.
 *
 * Cost. A time stamp takes 4 bytes in the row: microseconds since the request started, plus 1, so
 * that 0 means "never". One reading of the clock serves all rows of an append or an ack; a request
 * with one row reads the clock at most four times.
 *
 * Threads. A stamp is written by the owner of the row. Metrics may be used on any thread.
 */
#ifndef STREAMIT_BROKER_COMMON_METRICS_H
#define STREAMIT_BROKER_COMMON_METRICS_H

#include <stdatomic.h>
#include <stdint.h>

#include "streamit/plugin.h"

struct broker;

enum brk_produce_stage {
    BRK_PRODUCE_RECEIVE = 0,
    BRK_PRODUCE_ADMIT,
    BRK_PRODUCE_QUEUE,
    BRK_PRODUCE_APPEND,
    BRK_PRODUCE_SYNC,
    BRK_PRODUCE_ACK,
    BRK_PRODUCE_ANSWER,
    BRK_PRODUCE_STAGES
};

enum brk_fetch_stage { BRK_FETCH_RECEIVE = 0, BRK_FETCH_READ, BRK_FETCH_WAIT, BRK_FETCH_STAGES };

/* When one row ended each stage. */
struct brk_stamps {
    uint32_t queued, taken, written, synced, acked;
};

/* The time of one fetch request. */
struct brk_fetch_times {
    uint64_t mark_us; /* when the current stage began */
    uint64_t read_us, wait_us;
};

struct brk_stages {
    struct sti_histogram *produce[BRK_PRODUCE_STAGES], *fetch[BRK_FETCH_STAGES];
    struct sti_metric *slow_produce, *slow_fetch;
};

static inline uint32_t brk_stamp(uint64_t started_us, uint64_t now_us)
{
    uint64_t since = now_us > started_us ? now_us - started_us : 0;
    return since < UINT32_MAX - 1 ? (uint32_t)since + 1 : UINT32_MAX;
}

/* Requests with one result per partition. */
enum brk_call { BRK_CALL_PRODUCE = 0, BRK_CALL_FETCH, BRK_CALLS };
enum { BRK_CODES = 64 }; /* more than there are status codes */

struct brk_metrics {
    struct sti_metric *produce_requests, *produce_rows_ok, *fetch_rows_ok;
    struct sti_metric *denied, *unauthenticated, *logins_throttled, *late;
    struct sti_metric *produce_bytes, *produce_batches, *produce_records, *appends, *appends_inline;
    struct sti_metric *fetch_requests, *fetch_bytes;
    _Atomic(struct sti_metric *) failed[BRK_CALLS][BRK_CODES]; /* created at first use */
    struct sti_metric *acks_waiting, *fetches_parked;
    struct sti_metric *topics, *partitions, *partitions_offline, *trimmed_segments, *reopened;
    struct sti_metric *repaired_bytes, *compared_bytes, *replica_differences;
    struct sti_metric *producers, *producers_evicted, *producer_replays;
    struct sti_metric *compactions_failed, *compaction_read, *compaction_removed,
        *compaction_records;
    struct sti_metric *compaction_dirty;
    struct sti_metric *clock_jumps, *early_timestamps;
    struct sti_metric *partitions_opening, *memory;
    struct sti_metric *refused_topics, *refused_partitions, *refused_topic_partitions;
    struct sti_metric *refused_message_bytes, *refused_timestamps, *auto_created;
    struct sti_histogram *produce_us, *fetch_us, *compaction_us;
    struct brk_stages stages;
};

struct sti_metric *brk_metric(const struct broker *broker, int type, const char *name,
                              const char *labels, const char *help);
void brk_metrics_register(struct broker *broker);
/* Count an error of one partition of a request. */
void brk_metrics_failed(struct broker *broker, int call, int status);
/* Log it too, if a disk failed, or file descriptors or memory ran out. */
void brk_metrics_failed_and_log(struct broker *broker, int call, const char *topic,
                                int32_t partition, int status, const struct sti_err *err);

#endif /* STREAMIT_BROKER_COMMON_METRICS_H */
