/* comparison.c -- compares followers with their leaders, to find differences early.
 *
 * Below the high watermark, all replicas must be equal. A follower computes a checksum over the
 * batch headers of a range, and asks the leader for its checksum of the same range. A header
 * contains the CRC of its batch, which the scrub of storage verifies. Segment boundaries do not
 * matter. Compacted topics are skipped, because each replica compacts its log independently.
 *
 * A difference between two intact logs indicates a bug, but does not show which log is right. So it
 * is only reported.
 *
 * One periodic task checks all followers, one range at a time, and then pauses for
 * compare_interval_ms. After each range it pauses nine times as long as the range took, to limit
 * the load on the disks.
 */
#include <stdlib.h>

#include "broker/recovery/recovery.h"

enum {
    RANGE_BATCHES = 1024,
    FIRST_DELAY_US = 60000000, /* the longest delay of the first round after startup */
    PAUSE_MIN_US = 10000,
    PAUSE_FACTOR = 9, /* the pause after a range, as a multiple of its duration */
    RETRY_US = 1000000,
    TRIES_MAX = 10 /* failures after which a partition is skipped for this round */
};

static void health_report(struct broker *broker, uint64_t difference_count)
{
    broker->host->health(broker->host->ctx, "replicas_different",
                         difference_count == 0 ? STI_HEALTH_OK : STI_HEALTH_DEGRADED,
                         "replicas on this node differ from their leaders: see the node's log");
}

static void partition_end(struct broker_comparison *comparison)
{
    broker_partition_unref(comparison->part);
    comparison->part = NULL;
}

/* Select the next partition, starting a round if necessary. Returns false at its end. */
static bool partition_next(struct broker *broker, struct broker_comparison *comparison)
{
    if (comparison->topics == NULL) {
        comparison->topic_count = broker_table_all(broker, &comparison->topics);
        comparison->topic = 0;
        comparison->next = 0;
        comparison->difference_count = 0;
    }

    while (comparison->part == NULL && comparison->topic < comparison->topic_count) {
        comparison->part =
            broker_partition_next(comparison->topics[comparison->topic], &comparison->next);
        if (comparison->part == NULL) {
            broker_topic_unref(comparison->topics[comparison->topic++]);
            comparison->next = 0;
        }
    }

    comparison->offset = 0;
    comparison->tries = 0;
    comparison->rechecking = false;
    return comparison->part != NULL;
}

static void round_end(struct broker_comparison *comparison)
{
    while (comparison->topic < comparison->topic_count) {
        broker_topic_unref(comparison->topics[comparison->topic++]);
    }

    free(comparison->topics);
    comparison->topics = NULL;
    comparison->topic_count = comparison->topic = 0;
}

/* Evaluate the leader's response. A range that differs is checked twice before it is reported. */
static void range_check(struct broker *broker, struct broker_comparison *comparison, int status)
{
    const struct sti_replica_part *request = &comparison->request;
    bool equal = status == STI_OK && request->digest == comparison->digest;

    if (status == STI_E_OFFSET_OUT_OF_RANGE && request->log_start > comparison->offset) {
        comparison->offset = request->log_start;     /* the leader has deleted the range */
    } else if (equal || status == STI_E_DATA_LOSS) { /* the leader reports its own corruption */
        comparison->offset = request->end_offset;
        comparison->tries = 0;
    } else if (status != STI_OK) {
        comparison->tries++;
    } else if (comparison->rechecking) {
        sti_log(broker->host, STI_LOG_ERROR, "replica_differs",
                "this replica differs from its leader although all checksums are correct: compare "
                "the segments of all replicas",
                STI_F_STR("topic", comparison->part->topic),
                STI_F_INT("partition", comparison->part->index),
                STI_F_INT("from_offset", request->offset),
                STI_F_INT("to_offset", request->end_offset));
        sti_metric_add(broker->metrics.replica_differences, 1);
        health_report(broker, ++comparison->difference_count);
        comparison->offset = request->end_offset;
    }

    comparison->rechecking = status == STI_OK && !equal && !comparison->rechecking;
}

static void range_done(struct sti_replica_part *op, int status, const struct sti_err *err)
{
    struct broker_log *log = op->user;
    struct broker_partition *part = log->part;
    struct broker *broker = part->broker;
    struct broker_comparison *comparison = &broker->recovery->comparison;
    uint64_t now_us = sti_now_us(broker->host);
    uint64_t pause_us = (now_us - comparison->started_us) * PAUSE_FACTOR;
    (void)err;

    range_check(broker, comparison, status);
    pause_us = MAX(pause_us, PAUSE_MIN_US);
    broker_periodic_task_schedule(&comparison->periodic_task,
                                  now_us + (comparison->tries > 0 ? RETRY_US : pause_us));
    broker_log_put(log); /* the broker may be freed after this */
    broker_partition_unref(part);
}

/* Compute the checksum of the next range, and request the leader's checksum.
 * @return STI_OK (range_done will run), STI_E_END (nothing is left), or an error of fetch_part */
static int range_begin(struct broker *broker, struct broker_comparison *comparison)
{
    struct broker_partition *part = comparison->part;
    struct broker_log *log = broker_log_get(part);
    if (log == NULL) {
        return STI_E_END;
    }

    /* Each replica compacts on its own, so the batches of compacted logs may differ. */
    struct broker_partition_snapshot now = broker_partition_snapshot(part);
    bool follows = now.state == BROKER_PART_ONLINE && !now.leads && now.electable &&
                   !atomic_load(&broker_live_config(part)->compacts);
    struct broker_digest digest = {.left = RANGE_BATCHES,
                                   .to = MIN(now.high_watermark, now.written_end)};
    int64_t first = broker_digest_start(log);
    comparison->offset = MAX(comparison->offset, first);

    int rc = STI_E_END;
    if (!follows || now.leader < 0 || comparison->offset >= digest.to) {
        goto out;
    }
    if (broker_digest_compute(log, comparison->offset, &digest) != STI_OK) {
        goto out;
    }
    if (digest.end <= comparison->offset) {
        goto out;
    }

    comparison->digest = digest.crc;
    comparison->request = (struct sti_replica_part){.struct_size = sizeof comparison->request,
                                                    .flags = STI_PART_DIGEST,
                                                    .offset = comparison->offset,
                                                    .end_offset = digest.end,
                                                    .done = range_done,
                                                    .user = log};

    /* If the request starts, it keeps the references to the partition and the log. */
    broker_partition_ref(part);
    rc = broker_fetch_from_leader(log, &now, &comparison->request);
    if (rc == STI_OK) {
        sti_metric_add(broker->metrics.compared_bytes, digest.bytes);
        return rc;
    }
    broker_partition_unref(part);

out:
    broker_log_put(log);
    return rc;
}

uint64_t broker_comparison_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_comparison *comparison = &broker->recovery->comparison;
    while (comparison->part != NULL || partition_next(broker, comparison)) {
        comparison->started_us = sti_now_us(broker->host);
        int rc = comparison->tries < TRIES_MAX ? range_begin(broker, comparison) : STI_E_END;
        if (rc == STI_OK) {
            return BROKER_NEVER;
        }

        if (rc != STI_E_END) {
            comparison->tries++;
            return comparison->started_us + RETRY_US;
        }
        partition_end(comparison);
    }

    round_end(comparison);
    health_report(broker, comparison->difference_count);
    return sti_now_us(broker->host) +
           (uint64_t)broker->partitions->conf->compare_interval_ms * 1000u;
}

void broker_comparison_start(struct broker *broker)
{
    uint64_t pause_us = (uint64_t)broker->partitions->conf->compare_interval_ms * 1000u;
    if (pause_us > 0 && broker->clustered &&
        STI_IFACE_HAS(broker_replication(broker), fetch_part)) {
        broker_periodic_task_schedule(&broker->recovery->comparison.periodic_task,
                                      sti_now_us(broker->host) + MIN(pause_us, FIRST_DELAY_US));
    }
}

void broker_comparison_fini(struct broker_comparison *comparison)
{
    if (comparison->part != NULL) {
        partition_end(comparison);
    }
    round_end(comparison);
    broker_periodic_task_fini(&comparison->periodic_task);
}
