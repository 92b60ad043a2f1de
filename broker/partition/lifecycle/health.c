/* health.c -- why a replica is offline or closed, and when its next reopen or refetch may start. */
#include <stdlib.h>

#include "broker/partition/internal.h"

enum { RETRIES_MAX = 20 }; /* the retry delay doubles at most this often */

int broker_partition_closed_error(const struct broker_partition *part, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);

    /* A reassignment sets `remove` too, but its topic still exists. */
    if (part->close.moved) {
        return sti_err_set(err, part->leads ? STI_E_NOT_LEADER : STI_E_UNAVAILABLE,
                           "%s-%d was moved to other nodes", part->topic, part->index);
    }
    if (part->close.remove) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %s is being deleted", part->topic);
    }
    return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is closed: this node is stopping",
                       part->topic, part->index);
}

void broker_partition_set_offline_reason(struct broker_partition *part,
                                         const struct sti_err *reason)
{
    STI_ASSERT_LOCKED(&part->mu);

    part->offline_code = reason->code;

    /* Few partitions ever go offline, so the others do not pay for the message. */
    if (part->health.offline_reason == NULL && reason->code != STI_OK) {
        part->health.offline_reason = xmalloc(sizeof *part->health.offline_reason);
    }
    if (part->health.offline_reason != NULL) {
        *part->health.offline_reason = *reason;
    }
}

void broker_partition_offline_reason(const struct broker_partition *part, struct sti_err *out)
{
    STI_ASSERT_LOCKED(&part->mu);

    sti_err_clear(out);
    if (part->health.offline_reason != NULL) {
        *out = *part->health.offline_reason;
    }
}

void broker_retry_backoff(struct broker_partition *part, bool failed)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker_partitions_conf *conf = part->broker->partitions->conf;
    uint32_t retries = MIN(part->health.retries + 1u, RETRIES_MAX);
    uint64_t delay_ms = (uint64_t)conf->reopen_min_ms << retries;
    uint64_t max_ms = (uint64_t)conf->reopen_max_ms;

    part->health.retries = failed ? (uint8_t)retries : 0;
    part->health.retry_us = sti_now_us(part->broker->host) + MIN(delay_ms, max_ms) * 1000u;
}

void broker_corruption_ended(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct sti_err reason;

    /* reopen.c leaves a partition with DATA_LOSS alone, but retries this code. */
    sti_err_set(&reason, STI_E_UNAVAILABLE, "%s-%d is intact again, and is being opened",
                part->topic, part->index);
    part->corrupt = false;
    part->health.retry_us = 0;
    broker_partition_set_offline_reason(part, &reason);
    part->broker->partitions->callbacks->schedule_recovery(part->broker);
}

struct broker_log *broker_refetch_begin(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct broker_log *log = NULL;
    bool needs_refetch =
        broker_is_corrupt(part) && broker_can_change(part) && !part->health.refetching;
    if (needs_refetch && sti_now_us(part->broker->host) >= part->health.retry_us) {
        log = broker_log_ref(part->log);
        part->health.refetching = true;
    }
    pthread_mutex_unlock(&part->mu);
    return log;
}

void broker_refetch_end(struct broker_partition *part, bool refetched)
{
    pthread_mutex_lock(&part->mu);
    part->health.refetching = false;
    broker_retry_backoff(part, !refetched);

    if (refetched) {
        broker_corruption_ended(part);
    }
    pthread_mutex_unlock(&part->mu);
}

int broker_partition_not_open_error(struct broker_partition *part, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    broker_partition_offline_reason(part, err);
    pthread_mutex_unlock(&part->mu);

    if (err->code != STI_OK) {
        return err->code;
    }
    return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is not open", part->topic, part->index);
}

bool broker_partition_is_new(const struct broker_partition *part)
{
    return atomic_load(&part->open.create);
}
