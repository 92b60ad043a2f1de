/* losses.c -- reports what retention, compaction or a deletion has taken from a group.
 *
 * The rounds of lag.c bring the state of each log, so this needs no member or worker. A group can
 * return and commit past a loss between two rounds. So its first commit after a long pause causes a
 * query with the offsets that it had. Expired offsets are checked only then, and when they are
 * deleted: most of their groups never return.
 *
 * A group has missed a tombstone if the leader has removed one at or after its offset, and the group
 * was reading by then. One that starts later, or goes back, gets neither the tombstone nor its key.
 *
 * The leader of a queue reports failed records, because it removes them from the stored state. So
 * each is counted once.
 *
 * Compaction also takes the backlog of a queue or a plugin. Other groups read the state of a topic,
 * and lose nothing with an older value. The count is an upper bound: a compaction removes about as
 * many records as it adds to the compacted part, at most. Commits follow deliveries with a delay, so
 * a reader that runs must be late: it has not reached the end that the log had a round ago.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/groups/expiry.h"
#include "broker/groups/queue_groups.h"
#include "broker/groups/state/queue.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

#define SHOWN_US UINT64_C(86400000000)

enum {
    PAUSE_MIN_MS = 1000, /* a commit after a shorter pause is no return */
    RETURNS_MAX = 64     /* open queries of a shard; beyond them, only the rounds check */
};

/* ---- conditions ----------------------------------------------------------------------------- */

static const char *const conditions[GROUP_LOSS_KINDS] = {[GROUP_LOST_JOBS] = "records_deleted",
                                                         [GROUP_LOST_BACKLOG] = "backlog_deleted",
                                                         [GROUP_LOST_TOMBSTONES] =
                                                             "tombstones_missed"};

void broker_groups_show_loss(struct broker *broker, enum group_loss kind, const char *what,
                             const char *group, const char *topic)
{
    struct group_losses *losses = &broker->groups->losses;
    uint64_t until_us = sti_now_us(broker->host) + SHOWN_US;
    char detail[512], others[64] = "";

    pthread_mutex_lock(&losses->mu);
    uint64_t earlier = losses->shown[kind].count++;
    losses->shown[kind].until_us = until_us;
    pthread_mutex_unlock(&losses->mu);

    if (earlier > 0) {
        (void)snprintf(others, sizeof others, "; earlier reports of this kind: %llu",
                       (unsigned long long)earlier);
    }
    (void)snprintf(detail, sizeof detail, "group %.160s, topic %.160s: %.100s%s", group, topic,
                   what, others);
    broker->host->health(broker->host->ctx, conditions[kind], STI_HEALTH_ADVICE, detail);
    broker_periodic_task_schedule(&losses->clearing, until_us);
}

uint64_t group_losses_clear(void *ctx)
{
    struct broker_groups *groups = ctx;
    const struct sti_host *host = groups->broker->host;
    struct group_losses *losses = &groups->losses;
    uint64_t now_us = sti_now_us(host), next_us = BROKER_NEVER;

    /* The lock keeps this from clearing the condition of a new report. */
    pthread_mutex_lock(&losses->mu);
    for (int kind = 0; kind < GROUP_LOSS_KINDS; kind++) {
        if (now_us < losses->shown[kind].until_us) {
            next_us = MIN(next_us, losses->shown[kind].until_us);
        } else if (losses->shown[kind].count > 0) {
            losses->shown[kind].count = 0;
            host->health(host->ctx, conditions[kind], STI_HEALTH_OK, "");
        }
    }
    pthread_mutex_unlock(&losses->mu);
    return next_us;
}

/* ---- skipped records and tombstones --------------------------------------------------------- */

/* True if the leader has described the partition of an offset. */
static bool is_known(const struct group_topic *topic, const struct group_log_offset *entry)
{
    return entry->status == STI_OK && entry->from.offset >= 0 && entry->partition < topic->count;
}

/* A plugin that runs reports its losses itself. */
static bool is_stopped_plugin(const struct consumer_group *group)
{
    return group->member_count == 0 && group_is_of_plugin(group->name);
}

/* @param partition  -1: the topic was deleted */
static void report_records(struct broker *broker, const struct consumer_group *group,
                           const struct group_topic *topic, int32_t partition, int64_t records)
{
    static const char what[] = "records were deleted before the group had read them";

    sti_metric_add(broker->groups->skipped, (uint64_t)records);
    sti_log(broker->host, STI_LOG_WARN, "group_records_skipped", what,
            STI_F_STR("group", group->name), STI_F_STR("topic", topic->name),
            STI_F_INT("partition", partition), STI_F_INT("records", records),
            STI_F_STR("principal", group_charged_client(&topic->charge)));
    if (is_stopped_plugin(group)) {
        broker_groups_show_loss(broker, GROUP_LOST_BACKLOG, what, group->name, topic->name);
    }
}

/* Report the records that retention has deleted before the group committed them. */
static void check_skipped(struct broker *broker, const struct consumer_group *group,
                          struct group_topic *topic, const struct group_log_offset *entry)
{
    struct group_partition *p = &topic->partitions[entry->partition];
    if (p->has_shelf || entry->start <= entry->from.offset || p->skipped_to == entry->start) {
        return;
    }

    /* A log that has lost all records starts again below what was reported. */
    bool continues = entry->from.offset < p->skipped_to && p->skipped_to < entry->start;
    int64_t first = continues ? p->skipped_to : entry->from.offset;

    p->skipped_to = entry->start;
    report_records(broker, group, topic, entry->partition, entry->start - first);
}

static void check_tombstones(struct broker *broker, const struct consumer_group *group,
                             struct group_topic *topic, const struct group_log_offset *entries,
                             uint32_t count)
{
    static const char what[] = "compaction has removed tombstones that the group had not read";
    int64_t newest_ms = 0;

    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        /* A group at offset 0 has read no key. */
        bool is_behind = is_known(topic, entry) && entry->from.offset > 0 &&
                         entry->from.offset < entry->tombstone_end;
        if (!is_behind || entry->tombstone_ms == topic->reading_ms ||
            entry->tombstone_ms <=
                broker_clock_correct(broker, topic->reading_ms, sti_now_ms(broker->host))) {
            continue;
        }

        newest_ms = MAX(newest_ms, entry->tombstone_ms);
        sti_metric_add(broker->groups->skipped, 1);
        sti_log(broker->host, STI_LOG_WARN, "group_tombstones_missed", what,
                STI_F_STR("group", group->name), STI_F_STR("topic", topic->name),
                STI_F_INT("partition", entry->partition), STI_F_INT("offset", entry->from.offset),
                STI_F_INT("last_tombstone", entry->tombstone_end - 1));
    }

    if (newest_ms > 0) {
        topic->reading_ms = newest_ms;
        broker_groups_show_loss(broker, GROUP_LOST_TOMBSTONES, what, group->name, topic->name);
    }
}

static void check_consumer(struct broker *broker, const struct consumer_group *group,
                           struct group_topic *topic, const struct group_log_offset *entries,
                           uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        if (is_known(topic, &entries[i])) {
            check_skipped(broker, group, topic, &entries[i]);
        }
    }
    check_tombstones(broker, group, topic, entries, count);
}

/* ---- queues --------------------------------------------------------------------------------- */

static void remind(struct broker *broker, const struct consumer_group *group,
                   struct group_topic *topic, int32_t partition)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *catalog = catalog_find_id(image, topic->id);

    if (catalog != NULL && partition < catalog->partition_count &&
        catalog->partitions[partition].leader >= 0) {
        group_queue_remind(broker, group, topic, partition, catalog->partitions[partition].leader);
    }
    catalog_unref(image);
}

/* The failed records of a partition below an offset. */
static int64_t failed_below(const struct group_partition *p, int64_t end)
{
    int64_t failed = end > 0 ? group_queue_count(p, 0).failed : 0;
    return failed > 0 ? failed - group_queue_count(p, end).failed : 0;
}

static void check_queue(struct broker *broker, const struct consumer_group *group,
                        struct group_topic *topic, const struct group_log_offset *entries,
                        uint32_t count)
{
    /* Only the leader can tell whether compaction has removed a record. It searches again after
     * each compaction, and in each leader epoch, because an election may have ended the search. */
    uint64_t compacted_sum = 0;
    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        if (is_known(topic, entry) &&
            failed_below(&topic->partitions[entry->partition], entry->compacted_end) > 0) {
            compacted_sum += (uint64_t)entry->compacted_end + (uint64_t)entry->leader_epoch;
        }
    }
    bool is_compacted = compacted_sum != topic->compacted_sum;
    topic->compacted_sum = compacted_sum;

    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        if (!is_known(topic, entry)) {
            continue;
        }

        /* A shelf takes the place in which check_skipped notes what it has reported. */
        const struct group_partition *p = &topic->partitions[entry->partition];
        int64_t end = MAX(entry->start, is_compacted ? entry->compacted_end : 0);
        if (failed_below(p, end) > 0 || (p->has_shelf && p->offset < entry->start)) {
            remind(broker, group, topic, entry->partition);
        } else if (!group->has_workers && p->offset == entry->from.offset) {
            /* The state stays as it is, so `streamit doctor` sees this until a worker returns. */
            check_skipped(broker, group, topic, entry);
        }
    }
}

/* ---- compacted backlogs --------------------------------------------------------------------- */

struct group_backlogs {
    int32_t count;
    bool has_begun; /* the group has started or gone back, so earlier compactions are no loss */
    struct backlog {
        int64_t checked_end; /* the compaction up to this offset is reported, or was no loss */
        int64_t due_end;     /* the position that the reader must have at the next round */
        bool is_late;
    } of[];
};

/* True if each record is promised to the group. */
static bool has_backlog(const struct consumer_group *group)
{
    return group->kind == GROUP_QUEUE || group_is_of_plugin(group->name);
}

/* The first offset of a partition that the group has not got. */
static int64_t position_of(const struct consumer_group *group, const struct group_partition *p)
{
    return MAX(group->kind == GROUP_QUEUE ? group_queue_count(p, INT64_MAX).end : p->offset, 0);
}

/* The delete.retention.ms of a topic, or -1 if it is not compacted. */
static int64_t tombstone_life_ms(struct broker *broker, const struct group_topic *topic)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *catalog = catalog_find_id(image, topic->id);
    int64_t life_ms = -1;

    if (catalog != NULL) {
        struct topic_config values;
        topic_config_of(broker->defaults, catalog, &values);
        life_ms = topic_config_compacts(&values) ? values.delete_retention_ms : -1;
    }

    catalog_unref(image);
    return life_ms;
}

static struct group_backlogs *backlogs_of(struct group_topic *topic)
{
    struct group_backlogs *old = topic->backlogs;
    if (old == NULL || old->count < topic->count) {
        topic->backlogs = xcalloc(1, sizeof *old + (size_t)topic->count * sizeof *old->of);
        if (old != NULL) {
            memcpy(topic->backlogs, old, sizeof *old + (size_t)old->count * sizeof *old->of);
        }
        topic->backlogs->count = topic->count;
        free(old);
    }
    return topic->backlogs;
}

/* Report the new compactions of a partition, below whose end `waiting` records were not delivered. */
static void report_compacted(struct broker *broker, const struct consumer_group *group,
                             struct group_topic *topic, const struct group_log_offset *entry,
                             int64_t waiting)
{
    struct backlog *backlog = &backlogs_of(topic)->of[entry->partition];
    int64_t records = MIN(waiting, entry->compacted_end - backlog->checked_end);
    char what[100];

    backlog->checked_end = entry->compacted_end;
    if (records <= 0) {
        return;
    }

    sti_metric_add(broker->groups->skipped, (uint64_t)records);
    sti_log(broker->host, STI_LOG_WARN, "group_backlog_compacted",
            "compaction may have removed records before they were delivered",
            STI_F_STR("group", group->name), STI_F_STR("topic", topic->name),
            STI_F_INT("partition", entry->partition), STI_F_INT("records_max", records));

    (void)snprintf(what, sizeof what, "compaction has removed up to %lld undelivered %s",
                   (long long)records, records == 1 ? "record" : "records");
    broker_groups_show_loss(broker,
                            group->kind == GROUP_QUEUE ? GROUP_LOST_JOBS : GROUP_LOST_BACKLOG, what,
                            group->name, topic->name);
}

static void check_backlogs(struct broker *broker, const struct consumer_group *group,
                           struct group_topic *topic, const struct group_log_offset *entries,
                           uint32_t count)
{
    bool is_first = topic->backlogs == NULL;
    struct group_backlogs *backlogs = backlogs_of(topic);
    bool is_queue = group->kind == GROUP_QUEUE;
    bool runs = is_queue ? group->has_workers : group->member_count > 0;
    bool compacts = tombstone_life_ms(broker, topic) >= 0, has_all = true;

    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        if (entry->status != STI_OK || entry->partition >= topic->count) {
            has_all = false;
            continue;
        }

        const struct group_partition *p = &topic->partitions[entry->partition];
        struct backlog *backlog = &backlogs->of[entry->partition];
        int64_t position = MAX(position_of(group, p), entry->start);
        int64_t waiting = MAX(entry->compacted_end - position, 0);

        backlog->is_late = position < (runs ? backlog->due_end : entry->end);
        backlog->due_end = entry->end;

        if (is_queue && !runs) { /* released jobs wait too */
            waiting += group_queue_count(p, entry->start).unfinished -
                       group_queue_count(p, MAX(entry->start, entry->compacted_end)).unfinished;
        } else if (is_queue && !compacts) {
            backlog->due_end = 0;
        } else if (is_queue && position < entry->end) {
            remind(broker, group, topic, entry->partition); /* workers may hold these jobs */
        }

        if (backlogs->has_begun || (is_first && p->offset < 0) || !compacts || waiting == 0) {
            backlog->checked_end = entry->compacted_end;
        } else if (backlog->is_late || !runs) {
            report_compacted(broker, group, topic, entry, waiting);
        }
    }
    backlogs->has_begun &= !has_all;
}

/* ---- rounds --------------------------------------------------------------------------------- */

/* True if the responses show that the log has none of the positions of a topic. */
static bool has_lost_all(const struct group_topic *topic, const struct group_log_offset *entries,
                         uint32_t count)
{
    int32_t with_offset = 0, lost = 0;

    for (int32_t i = 0; i < topic->count; i++) {
        with_offset += topic->partitions[i].offset >= 0;
    }
    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        int64_t offset = is_known(topic, entry) ? topic->partitions[entry->partition].offset : -1;
        lost += offset >= 0 && offset < entry->start;
    }
    return lost > 0 && lost == with_offset;
}

/* Note where the backlog ends, because nobody can be asked after the deletion of the topic. */
static void measure(const struct consumer_group *group, struct group_topic *topic,
                    const struct group_log_offset *entries, uint32_t count)
{
    uint64_t end = 0;
    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        if (entry->from.offset < 0 || entry->partition >= topic->count) {
            continue;
        }
        if (entry->status != STI_OK) { /* the last measurement is better than a part */
            return;
        }

        int64_t position = position_of(group, &topic->partitions[entry->partition]);
        end += (uint64_t)(group_lag_records(entry) > 0 ? MAX(entry->end, position) : position);
    }
    topic->measured_end = (int64_t)MIN(end, (uint64_t)INT64_MAX);
}

void group_losses_check(struct group_shard *shard, struct consumer_group *group,
                        struct group_topic *topic, const struct group_log_offset *entries,
                        uint32_t count)
{
    if (has_backlog(group)) {
        measure(group, topic, entries, count);
        check_backlogs(shard->broker, group, topic, entries, count);
    }

    if (group->kind == GROUP_QUEUE) {
        check_queue(shard->broker, group, topic, entries, count);
    } else if (!group_topic_is_expired(group, topic)) {
        check_consumer(shard->broker, group, topic, entries, count);
    } else if (has_lost_all(topic, entries, count)) {
        check_consumer(shard->broker, group, topic, entries, count);
        group_expire_positions(shard, group, topic);
    }
}

void group_losses_on_deletion(struct group_shard *shard, const struct consumer_group *group,
                              const struct group_topic *topic)
{
    struct broker *broker = shard->broker;
    bool is_queue = group->kind == GROUP_QUEUE;
    int64_t backlog = topic->measured_end, held = 0;

    if (!is_queue && !is_stopped_plugin(group)) {
        return;
    }

    for (const struct group_partition *p = topic->partitions; p < topic->partitions + topic->count;
         p++) {
        backlog -= MIN(backlog, position_of(group, p));
        if (is_queue) {
            const struct group_queue_counts counts = group_queue_count(p, 0);
            held += MIN(counts.failed, GROUP_QUEUE_RANGES_MAX) +
                    MIN(counts.unfinished, GROUP_QUEUE_RANGES_MAX);
        }
    }

    int64_t records = MIN(backlog, INT64_MAX - held) + held;
    if (records > 0 && is_queue) {
        broker->groups->report_queue_deleted(broker, group->name, topic->name, records);
    } else if (records > 0) {
        report_records(broker, group, topic, -1, records);
    }
}

/* ---- a group that returns ------------------------------------------------------------------- */

/* A late reader has continued. The entries have the positions that it had before. */
static void check_late(struct broker *broker, const struct consumer_group *group,
                       struct group_topic *topic, const struct group_log_offset *entries,
                       uint32_t count)
{
    struct group_backlogs *backlogs = backlogs_of(topic);

    for (const struct group_log_offset *entry = entries; entry < entries + count; entry++) {
        if (entry->status == STI_OK && entry->partition < topic->count &&
            backlogs->of[entry->partition].is_late && !backlogs->has_begun) {
            int64_t position = MAX(entry->from.offset, entry->start);
            report_compacted(broker, group, topic, entry, entry->compacted_end - position);
            backlogs->of[entry->partition].is_late = false;
        }
    }
}

static void return_resolved(struct group_offset_query *query)
{
    struct group_shard *shard = query->shard;
    const struct group_log_offset *first = query->offsets;

    if (query->generation == shard->base.generation) {
        const struct consumer_group *group = group_find(&shard->groups, first->group);
        struct group_topic *topic = group == NULL ? NULL : group_find_topic(group, first->topic);
        bool exists = topic != NULL && memcmp(topic->id, first->topic_id, sizeof topic->id) == 0;
        if (exists && has_backlog(group)) {
            check_late(shard->broker, group, topic, first, query->count);
        }
        if (exists && group->kind != GROUP_QUEUE) {
            check_consumer(shard->broker, group, topic, first, query->count);
        }
    }

    shard->lag.returns--;
    free(query);
}

/* True if the offsets may have expired in a pause, a tombstone may have come and gone, or
 * compaction may have taken the backlog of a late reader. */
static bool is_long_pause(struct broker *broker, const struct consumer_group *group,
                          struct group_topic *topic, int32_t partition, int64_t pause_ms)
{
    if (pause_ms < PAUSE_MIN_MS) {
        return false;
    }

    int64_t life_ms = tombstone_life_ms(broker, topic);
    if (life_ms >= 0 && has_backlog(group) && backlogs_of(topic)->of[partition].is_late) {
        return true;
    }
    return group->kind != GROUP_QUEUE && (pause_ms >= broker->groups->conf->retention_ms ||
                                          (life_ms >= 0 && pause_ms >= life_ms));
}

/* Compare the offsets that a topic has now with the logs. It must have one, or a backlog. */
static void return_query(struct group_shard *shard, const struct consumer_group *group,
                         const struct group_topic *topic)
{
    struct group_offset_query *query =
        group_query_new(shard, (size_t)topic->count, strlen(group->name) + strlen(topic->name) + 2,
                        return_resolved);
    if (query == NULL) {
        return;
    }

    const char *group_name = group_query_text(query, group->name);
    const char *name = group_query_text(query, topic->name);
    for (int32_t i = 0; i < topic->count; i++) {
        const struct group_partition *p = &topic->partitions[i];
        const struct sti_group_start from = {.offset = p->offset < 0 ? -1 : position_of(group, p),
                                             .timestamp_ms = STI_OFFSET_EARLIEST};
        if (p->offset >= 0 || has_backlog(group)) {
            group_query_add(query, name, topic->id, i, from)->group = group_name;
        }
    }

    shard->lag.returns++;
    group_query_send(query);
}

void group_losses_on_commit(struct group_shard *shard, const struct consumer_group *group,
                            struct group_topic *topic, const struct sti_group_row *entry,
                            int64_t now_ms)
{
    if (entry->offset < 0) {
        return;
    }

    /* During a load, the partition can be beyond the array, and nothing is reported. */
    if (shard->base.state != COORDINATOR_SERVING) {
        return;
    }

    int64_t before = topic->partitions[entry->partition].offset;
    bool may_query = !shard->base.ending && shard->lag.returns < RETURNS_MAX;
    bool goes_back = entry->offset < before;
    if (before < 0 || goes_back) {
        topic->reading_ms = now_ms;
        if (has_backlog(group) && (goes_back || topic->backlogs == NULL)) {
            backlogs_of(topic)->has_begun = tombstone_life_ms(shard->broker, topic) >= 0;
        }
    }

    bool continues = !goes_back && (before >= 0 || has_backlog(group));
    if (continues && may_query &&
        is_long_pause(shard->broker, group, topic, entry->partition,
                      now_ms - topic->committed_ms)) {
        return_query(shard, group, topic);
    }
    topic->committed_ms = now_ms;
}
