/* compaction.c -- chooses the partitions to compact.
 *
 * A ticker checks all partitions of compacted topics, and starts the due one with the highest dirty
 * ratio, until compaction_parallel runs are in progress. It also runs when a run ends. The dirty
 * part of a log is the part that was never compacted. A partition is due when
 *   - its dirty ratio is at least min.cleanable.dirty.ratio, or
 *   - its first dirty batch is older than max.compaction.lag.ms, or
 *   - a tombstone may be removed.
 * A segment counts only if it is closed, synced and below the high watermark, and has no record
 * younger than min.compaction.lag.ms. The retention task closes the active segment of an idle log.
 */
#include "broker/compaction/compaction.h"

#include <stdlib.h>
#include <sys/param.h>

#include "broker/catalog/catalog.h"

enum { RATIO_ONE = 1000000 /* topic settings store ratios in millionths */ };

/* The part of a partition that can be compacted. */
struct usage {
    int64_t end;           /* end offset of the segments that count */
    uint64_t clean, dirty; /* bytes compacted before, and bytes never compacted */
    int64_t dirty_start;   /* first offset of the dirty part */
    struct brk_compacted compacted;
};

static void measure(struct brk_partition *part, struct sti_storage_partition *store,
                    const struct topic_config *values, int64_t now_ms, struct usage *out)
{
    const struct sti_storage *vt = sti_storage_of(&part->storage);
    struct sti_storage_state state = {.struct_size = sizeof state};
    int64_t high = atomic_load(&part->offsets.high_watermark), end, newest_ms;
    int64_t start = atomic_load(&part->offsets.log_start);
    uint64_t bytes;
    vt->state(store, &state);
    int64_t limit = MIN(high, state.synced_end);
    brk_compacted_load(part, store);
    *out = (struct usage){.end = start, .compacted = brk_partition_snapshot(part).compacted};
    out->dirty_start = MAX(out->compacted.end, start);
    while (vt->segment(store, out->end, &end, &bytes, &newest_ms) == STI_OK && end <= limit) {
        bool dirty = end > out->compacted.end;
        if (dirty && values->min_compaction_lag_ms > 0 &&
            newest_ms > now_ms - values->min_compaction_lag_ms) {
            break;
        }
        *(dirty ? &out->dirty : &out->clean) += bytes;
        out->end = end;
    }
}

static int first_time(void *arg, const struct sti_batch_header *header)
{
    *(int64_t *)arg = header->base_timestamp;
    return 1;
}

/* Return the priority of a partition: higher is more urgent, and 0 means that it is not due. */
static uint64_t urgency(struct brk_partition *part, struct sti_storage_partition *store,
                        const struct topic_config *values, int64_t now_ms,
                        const struct usage *usage)
{
    uint64_t ratio =
        usage->dirty == 0 ? 0 : usage->dirty * RATIO_ONE / (usage->clean + usage->dirty);
    int64_t first_ms = now_ms;
    if (usage->dirty > 0 && ratio >= (uint64_t)values->min_cleanable_dirty_ratio) {
        return ratio + 1;
    }
    if (usage->dirty > 0 && values->max_compaction_lag_ms < now_ms) {
        (void)sti_storage_of(&part->storage)
            ->headers(store, usage->dirty_start, usage->dirty_start + 1, first_time, &first_ms,
                      NULL);
    }
    bool expired = usage->compacted.horizon_ms > 0 && usage->compacted.horizon_ms <= now_ms;
    return first_ms < now_ms - values->max_compaction_lag_ms || expired ? 1 : 0;
}

/* The most urgent partition so far, and the dirty bytes of all partitions that were checked. */
struct candidate {
    struct brk_compact_plan plan;
    uint64_t urgency, dirty;
    int64_t now_ms;
};

static void plan_release(struct brk_compact_plan *plan)
{
    struct brk_partition *part = plan->part;
    if (part != NULL) {
        brk_partition_read_end(part);
        brk_partition_unref(part);
        plan->part = NULL;
    }
}

/* Make a partition the candidate if it is more urgent. Takes over the caller's reference. */
static void consider(struct candidate *candidate, struct brk_partition *part,
                     const struct topic_config *values)
{
    struct brk_compact_plan plan = {.part = part,
                                    .store = brk_partition_read_begin(part),
                                    .now_ms = candidate->now_ms,
                                    .delete_retention_ms = values->delete_retention_ms};
    uint64_t now_us = sti_now_us(part->broker->host), urgent = 0;
    if (plan.store == NULL) {
        brk_partition_unref(part);
        return;
    }
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    bool possible = snapshot.state == BRK_PART_ONLINE && !snapshot.closing &&
                    !atomic_load(&part->compaction.running) &&
                    atomic_load(&part->compaction.retry_us) <= now_us;
    if (possible && STI_IFACE_HAS(sti_storage_of(&part->storage), replace)) {
        struct usage usage;
        measure(part, plan.store, values, candidate->now_ms, &usage);
        candidate->dirty += usage.dirty;
        plan.end = usage.end;
        urgent = urgency(part, plan.store, values, candidate->now_ms, &usage);
        if (values->max_compaction_lag_ms < candidate->now_ms && usage.end < snapshot.written_end) {
            brk_retention_post(part);
        }
    }
    if (urgent > candidate->urgency) {
        struct brk_compact_plan other = candidate->plan;
        candidate->plan = plan;
        candidate->urgency = urgent;
        plan = other;
    }
    plan_release(&plan);
}

static void choose(struct broker *broker, struct candidate *candidate)
{
    const struct cat_image *image = cat_get(broker->catalog);
    struct cat_cursor at = {0};
    const struct cat_topic *topic;
    while ((topic = cat_next(image, &at)) != NULL) {
        struct topic_config values;
        struct brk_partition *part;
        topic_config_of(broker->defaults, topic, &values);
        for (int32_t i = 0; topic_config_compacts(&values) && i < topic->partition_count; i++) {
            if (brk_lookup(broker, topic->name, topic->id, i, &part, NULL) == STI_OK) {
                consider(candidate, part, &values);
            }
        }
    }
    cat_unref(image);
}

static uint64_t tick(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_compaction *all = broker->compaction;
    struct candidate candidate = {.urgency = 0};
    uint64_t next = sti_now_us(broker->host) + (uint64_t)all->conf->interval_ms * 1000u;
    if (atomic_load(&all->running) >= (uint64_t)all->conf->parallel ||
        !brk_clock_read(broker, &candidate.now_ms)) {
        return next;
    }
    choose(broker, &candidate);
    sti_metric_set(broker->metrics.compaction_dirty, candidate.dirty);
    struct brk_partition *part = candidate.plan.part;
    if (part == NULL) {
        return next;
    }
    atomic_store(&part->compaction.running, true);
    atomic_fetch_add(&all->running, 1);
    if (brk_compact_begin(&candidate.plan)) {
        return sti_now_us(broker->host); /* look for another partition at once */
    }
    atomic_fetch_sub(&all->running, 1);
    atomic_store(&part->compaction.running, false);
    plan_release(&candidate.plan);
    return next;
}

void brk_compaction_init(struct broker *broker, const struct brk_compaction_conf *conf)
{
    broker->compaction->conf = conf;
    brk_ticker_init(&broker->compaction->ticker, broker->host, tick, broker);
    brk_ticker_init(&broker->compaction->stale, broker->host, brk_stale_run, broker);
}

void brk_compaction_fini(struct broker *broker)
{
    brk_ticker_fini(&broker->compaction->ticker);
    brk_ticker_fini(&broker->compaction->stale);
}

void brk_compaction_start(struct broker *broker)
{
    brk_ticker_schedule(&broker->compaction->ticker,
                        sti_now_us(broker->host) +
                            (uint64_t)broker->compaction->conf->interval_ms * 1000u);
}

void brk_compaction_stop(struct broker *broker)
{
    brk_ticker_stop(&broker->compaction->ticker);
    brk_ticker_stop(&broker->compaction->stale);
}
