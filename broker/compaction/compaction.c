/* compaction.c -- chooses the partitions to compact.
 *
 * A periodic task checks all partitions of compacted topics, and starts a due one, until
 * compaction_parallel runs are in progress. One more slot is kept for an owner that has no run, so
 * the long runs of one owner do not block the others. The periodic task also runs when a run ends.
 *
 * Owners take turns, and so do the partitions of an owner. The owner is the client that created the
 * topic. A topic that counts for no client is its own owner.
 *
 * The dirty part of a log is the part that was never compacted. A partition is due when
 *   - its dirty ratio is at least min.cleanable.dirty.ratio, or
 *   - its first dirty batch is older than max.compaction.lag.ms, or
 *   - it has a dirty part, and its coordinator finds the log too long, or
 *   - a tombstone or a marker may be removed.
 * A segment counts only if it is closed, synced and below the last stable offset, and has no record
 * younger than min.compaction.lag.ms, which does not apply to internal topics.
 * The retention task closes the active segment of an idle log.
 */
#include "broker/compaction/compaction.h"

#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "streamit/minmax.h"

enum {
    RATIO_ONE = 1000000, /* topic settings store ratios in millionths */
    /* After a check that takes longer than CHECK_FREE_US, the periodic task rests for a multiple of
     * that. */
    CHECK_FREE_US = 1000,
    REST_FACTOR = 3,
    REST_MAX_US = 500000
};

/* The part of a partition that can be compacted. */
struct sizes {
    int64_t end;           /* end offset of the segments that count */
    uint64_t clean, dirty; /* bytes compacted before, and bytes never compacted */
    int64_t dirty_start;   /* first offset of the dirty part */
    struct broker_compacted compacted;
};

static void measure(struct broker_partition *part, struct broker_log *log, int64_t stable,
                    const struct topic_config *values, int64_t now_ms, struct sizes *out)
{
    const struct sti_storage *vt = log->vt;
    int64_t end, newest_ms;
    int64_t start = broker_local_start(part);
    int64_t young_ms = now_ms - values->min_compaction_lag_ms;
    uint64_t bytes;
    struct sti_storage_state state = broker_log_state(log);
    int64_t limit =
        MIN(stable, broker_is_durable(&log->storage) ? state.synced_end : state.written_end);

    broker_compacted_load(log);
    *out = (struct sizes){.end = start, .compacted = broker_partition_snapshot(part).compacted};
    out->dirty_start = MAX(out->compacted.end, start);

    while (vt->segment(log->store, out->end, &end, &bytes, &newest_ms) == STI_OK && end <= limit) {
        bool dirty = end > out->compacted.end;
        if (dirty && values->min_compaction_lag_ms > 0 && !catalog_is_state_topic(part->topic) &&
            broker_age_basis_ms(log, end, newest_ms) > young_ms) {
            break;
        }
        *(dirty ? &out->dirty : &out->clean) += bytes;
        out->end = end;
    }
}

/* A client can send any base timestamp, also one that is later than all records. */
static int first_time(void *arg, const struct sti_batch_header *header)
{
    *(int64_t *)arg = MIN(header->base_timestamp, header->max_timestamp);
    return 1;
}

static bool is_due(struct broker_partition *part, struct broker_log *log,
                   const struct topic_config *values, int64_t now_ms, const struct sizes *sizes)
{
    uint64_t ratio =
        sizes->dirty == 0 ? 0 : sizes->dirty * RATIO_ONE / (sizes->clean + sizes->dirty);
    int64_t first_ms = now_ms;

    if (sizes->dirty > 0 && (ratio >= (uint64_t)values->min_cleanable_dirty_ratio ||
                             atomic_load(&broker_cleaner_of(part)->wanted))) {
        return true;
    }
    if (sizes->dirty > 0 && values->max_compaction_lag_ms < now_ms) {
        (void)log->vt->headers(log->store, sizes->dirty_start, sizes->dirty_start + 1, first_time,
                               &first_ms, NULL);
        if (broker_clock_is_future(part->broker, first_ms)) {
            first_ms = broker_age_basis_ms(log, sizes->dirty_start + 1, first_ms);
        }
    }

    bool expired = sizes->compacted.horizon_ms > 0 && sizes->compacted.horizon_ms <= now_ms;
    return first_ms < now_ms - values->max_compaction_lag_ms || expired;
}

/* The partition that is next in turn so far, and the dirty bytes of all that were checked. */
struct candidate {
    struct broker_compact_plan plan;
    uint64_t owner, dirty, ready_us; /* of the partition in `plan` */
    uint64_t all_dirty;
    int64_t now_ms;
    uint32_t running;  /* runs in progress before the check */
    char problem[200]; /* names the first topic whose engine cannot compact; or "" */
    bool is_paused;    /* the clock is in doubt, so only the topics of coordinators are compacted */
    bool rolls;        /* close old segments. That takes a task for each partition */
};

/* True if a due partition of `owner` goes before the candidate. Owners go round in the order of
 * their hashes. Among the partitions of one owner, the one that has waited longest goes first. */
static bool goes_first(const struct broker_compaction *all, const struct candidate *candidate,
                       uint64_t owner, uint64_t ready_us)
{
    for (int64_t i = 0; candidate->running >= all->conf->parallel && i <= all->conf->parallel;
         i++) {
        if (atomic_load(&all->slots[i].in_use) && all->slots[i].client_key == owner) {
            return false;
        }
    }

    if (candidate->plan.part == NULL) {
        return true;
    }

    if (owner == candidate->owner) {
        return ready_us < candidate->ready_us;
    }

    /* The differences wrap around, so the owner of the newest run comes last. */
    return owner - all->last_owner - 1 < candidate->owner - all->last_owner - 1;
}

static void plan_release(struct broker_compact_plan *plan)
{
    struct broker_partition *part = plan->part;
    if (part != NULL) {
        broker_log_put(plan->log);
        broker_partition_unref(part);
        plan->part = NULL;
    }
}

/* Make a partition the candidate if it is due and goes first. Takes over the caller's reference. */
static void consider(struct candidate *candidate, struct broker_partition *part,
                     const struct topic_config *values)
{
    const struct broker_disk *disk = broker_partition_disk(part);
    if (broker_disk_check_usable(disk, NULL) != STI_OK) {
        broker_partition_unref(part);
        return;
    }

    /* A run that hangs on a separate disk must not keep other disks from the additional slot. */
    uint64_t owner =
        broker_partition_client_key(part) + (disk != NULL ? (uintptr_t)disk->separate : 0);
    struct broker_compact_plan plan = {
        .part = part,
        .log = broker_log_get(part),
        .now_ms = candidate->now_ms,
        .delete_retention_ms = values->delete_retention_ms,
        .segment_bytes = values->segment_bytes,
        .retention_ms = topic_config_deletes(values) ? values->retention_ms : -1};
    uint64_t now_us = sti_now_us(part->broker->host);
    struct sizes sizes = {.dirty = 0};
    bool due = false;

    if (plan.log == NULL) {
        broker_partition_unref(part);
        return;
    }

    if (!STI_IFACE_HAS(plan.log->vt, replace) && candidate->problem[0] == '\0') {
        (void)snprintf(candidate->problem, sizeof candidate->problem,
                       "storage %.64s cannot compact the topic %.100s", plan.log->storage.name,
                       part->topic);
    }

    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    bool possible = snapshot.state == BROKER_PART_ONLINE && !broker_is_moving(part) &&
                    !atomic_load(&broker_cleaner_of(part)->running) &&
                    atomic_load(&broker_cleaner_of(part)->replays) == 0;
    uint64_t ready_us = atomic_load(&broker_cleaner_of(part)->retry_us);
    possible = possible && ready_us <= now_us && STI_IFACE_HAS(plan.log->vt, replace);

    int64_t stable = possible ? broker_stable_offset_load(part) : -1;
    if (stable >= 0) {
        measure(part, plan.log, stable, values, candidate->now_ms, &sizes);
        candidate->all_dirty += sizes.dirty;
        plan.end = sizes.end;
        due = is_due(part, plan.log, values, candidate->now_ms, &sizes);

        if (candidate->rolls && values->max_compaction_lag_ms < candidate->now_ms &&
            sizes.end < snapshot.written_end) {
            broker_retention_post(part);
        }
    }

    if (due && goes_first(part->broker->compaction, candidate, owner, ready_us)) {
        struct broker_compact_plan other = candidate->plan;
        candidate->plan = plan;
        candidate->owner = owner;
        candidate->dirty = sizes.dirty;
        candidate->ready_us = ready_us;
        plan = other;
    }

    plan_release(&plan);
}

static void choose(struct broker *broker, struct candidate *candidate)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(image, &at)) != NULL) {
        struct topic_config values;
        struct broker_partition *part;
        topic_config_of(broker->defaults, topic, &values);

        bool compacts = topic_config_compacts(&values) &&
                        (!candidate->is_paused || catalog_is_state_topic(topic->name));

        for (int32_t i = 0; compacts && i < topic->partition_count; i++) {
            if (broker_lookup(broker, topic->name, topic->id, i, &part, NULL) != STI_OK) {
                continue;
            }

            /* A declaration may make the replica keep more than the topic's settings. */
            values = broker_partition_config(part);
            if (topic_config_compacts(&values)) {
                consider(candidate, part, &values);
            } else {
                broker_partition_unref(part);
            }
        }
    }

    catalog_unref(image);
}

static struct broker_cleaner_slot *free_slot(struct broker_compaction *all)
{
    for (int64_t i = 0; i <= all->conf->parallel; i++) {
        if (!atomic_load(&all->slots[i].in_use)) {
            return &all->slots[i];
        }
    }
    return NULL;
}

/* Start a run in the slot of the plan. */
static void start(struct broker_compaction *all, struct candidate *candidate)
{
    struct broker_partition *part = candidate->plan.part;
    struct broker_cleaner_slot *slot = candidate->plan.slot;

    all->last_owner = candidate->owner;
    slot->client_key = candidate->owner;
    slot->dirty = candidate->dirty;
    atomic_store(&slot->in_use, true);
    atomic_store(&broker_cleaner_of(part)->running, true);
    atomic_fetch_add(&all->running, 1);

    broker_compact_begin(&candidate->plan);
}

/* Such a topic is refused. But it may be internal, or its node may have got another engine. */
static void report_unsupported(struct broker *broker, const char *problem)
{
    const struct sti_host *host = broker->host;
    bool found = problem[0] != '\0';
    bool was_found = broker->compaction->unsupported;

    if (found && !was_found) {
        sti_log(host, STI_LOG_WARN, "compaction_unsupported", problem);
    }
    if (found || was_found) {
        host->health(host->ctx, "compaction_unsupported", found ? STI_HEALTH_ADVICE : STI_HEALTH_OK,
                     problem);
    }
    broker->compaction->unsupported = found;
}

static uint64_t tick(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_compaction *all = broker->compaction;
    struct candidate candidate = {.running = atomic_load(&all->running)};
    uint64_t began_us = sti_now_us(broker->host);
    uint64_t next = began_us + (uint64_t)all->conf->interval_ms * 1000u;

    if (began_us < all->rest_us) {
        return all->rest_us;
    }

    /* Coordinators refuse writes if their logs grow too long, so these do not wait after a gap. */
    candidate.is_paused = !broker_clock_read(broker, &candidate.now_ms);
    if (candidate.is_paused && broker_clock_reached(broker) < 0) {
        return next;
    }

    for (int64_t i = 0; i <= all->conf->parallel; i++) {
        candidate.all_dirty += atomic_load(&all->slots[i].in_use) ? all->slots[i].dirty : 0;
    }

    candidate.rolls = began_us >= all->roll_us;
    if (candidate.rolls) {
        all->roll_us = next;
    }
    choose(broker, &candidate);
    report_unsupported(broker, candidate.problem);

    /* The search visits every partition. After a long one, leave the CPU to others for a while. */
    uint64_t took_us = sti_now_us(broker->host) - began_us;
    if (took_us > CHECK_FREE_US) {
        all->rest_us = began_us + took_us + MIN(took_us * REST_FACTOR, (uint64_t)REST_MAX_US);
    }

    candidate.plan.slot = free_slot(all);
    bool found = candidate.plan.part != NULL;
    bool full = candidate.plan.slot == NULL;
    atomic_store(&all->crowded, found && full);
    sti_metric_set(broker->metrics.compaction_dirty, candidate.all_dirty);

    if (found && !full) {
        start(all, &candidate);
        next = sti_now_us(broker->host); /* look for another partition at once */
    }

    plan_release(&candidate.plan);
    return next;
}

void broker_compaction_init(struct broker *broker, const void *conf)
{
    broker->compaction->conf = conf;
    broker->compaction->key = broker_partitions_extend(broker, sizeof(struct broker_cleaner));
    pthread_mutex_init(&broker->compaction->large_mu, NULL);
    broker_periodic_task_init(&broker->compaction->periodic_task, broker->host, tick, broker);
}

void broker_compaction_fini(struct broker *broker)
{
    broker_periodic_task_fini(&broker->compaction->periodic_task);
    pthread_mutex_destroy(&broker->compaction->large_mu);
}

void broker_compaction_start(struct broker *broker)
{
    broker_periodic_task_schedule(&broker->compaction->periodic_task,
                                  sti_now_us(broker->host) +
                                      (uint64_t)broker->compaction->conf->interval_ms * 1000u);
}

void broker_compaction_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->compaction->periodic_task);
}

void broker_compaction_set_wanted(struct broker_partition *part, bool wanted)
{
    atomic_store(&broker_cleaner_of(part)->wanted, wanted);
    if (wanted && !atomic_load(&broker_cleaner_of(part)->running)) {
        broker_periodic_task_schedule(&part->broker->compaction->periodic_task,
                                      sti_now_us(part->broker->host));
    }
}

void broker_compaction_on_replay(struct broker_partition *part, bool begins)
{
    atomic_fetch_add(&broker_cleaner_of(part)->replays, begins ? 1 : -1);
}

/* ---- produced batches ---------------------------------------------------------------------- */

/* A rewritten batch can be far larger than the original. Its timestamps become relative to the
 * delete horizon, and the node may not compress as well as the producer. */
int broker_compaction_check_batch(const struct broker_partition *part,
                                  const struct sti_batch_header *header, uint64_t inflated,
                                  struct sti_err *err)
{
    enum { RECORD_GROWTH = 10, REWRITTEN_MIN = 16 << 20, REWRITTEN_TIMES = 8 };
    uint64_t count = (uint64_t)header->record_count;
    uint64_t keys = offset_map_keys_max(
        broker_compaction_map_bytes(part->broker->host, part->broker->compaction->conf));
    if (count > keys) {
        return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                           "%.80s-%d: a batch of %llu records cannot be compacted, the limit is "
                           "%llu (broker.compaction_memory_bytes)",
                           part->topic, part->index, (unsigned long long)count,
                           (unsigned long long)keys);
    }

    uint64_t message_max = (uint64_t)atomic_load(&broker_live_config(part)->max_message_bytes);
    uint64_t max = MAX(message_max * REWRITTEN_TIMES, REWRITTEN_MIN);
    uint64_t replicable = broker_replicable_bytes_max(part->broker);
    uint64_t len = header->total_len;

    if (inflated > 0) {
        len = STI_BATCH_HEADER_LEN + inflated;
        max = MIN(max, STI_BATCH_INFLATED_MAX);
        replicable = replicable / 7 * 6; /* snappy can add a sixth */
    }

    len += count * RECORD_GROWTH;
    max = MIN(max, replicable);
    return len <= max ? STI_OK
                      : sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                                    "%.80s-%d: compaction could make this batch %llu bytes long, "
                                    "the limit is %llu: send smaller batches",
                                    part->topic, part->index, (unsigned long long)len,
                                    (unsigned long long)max);
}
