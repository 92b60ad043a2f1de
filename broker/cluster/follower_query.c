/* follower_query.c -- asks the leader for what a follower cannot learn from the batches.
 *
 * Arrival marks (partition/age/). A replica that is new or was away gets its records long after the
 * leader, and would keep them that much longer. So it takes the leader's marks when it begins to
 * copy, and again when it is in sync.
 *
 * Removed tombstones.
 * A tombstone is removed when all replicas are compacted beyond it. A replica from an older backup
 * still has the deleted records, and would never receive their tombstones. So a follower of a
 * compacted topic does not fetch after its log was opened. It first asks the leader below which
 * offset tombstones may be gone. If its own log ends before that offset, it copies the log again
 * (broker_replica_check_purged).
 *
 * An empty follower fetches at once, and only stores the leader's response. With that offset it can
 * continue its copy after a restart, and can respond as a leader.
 *
 * A periodic task repeats the query until the leader has responded. A client can have thousands of
 * such partitions, so one call asks for many of them, and it does not use the connection of the
 * pings.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/cluster/cluster.h"
#include "lib/base/xalloc.h"

enum {
    DELAY_US = 5000, /* lets a burst of new roles pass first */
    RETRY_US = 100000,
    MARKS_RETRY_US = 1000000, /* no fetch waits for marks */
    TIMEOUT_MS = 5000,
    QUERY_PARTITIONS_MAX = 512
};

/* The check of one partition. */
struct check {
    struct list_node node;
    struct sti_task task;
    struct broker_partition *part; /* holds a reference */
    _Atomic bool *is_asking;       /* of `part`, for a response that comes after the stop */
    bool wants_purged, wants_arrivals;
    int32_t leader;
    int64_t purged_end;
};

/* One call to a leader. */
struct query {
    struct broker_ends_query ends;
    struct check *checks[QUERY_PARTITIONS_MAX];
};

static void check_free(struct check *check)
{
    atomic_store(check->is_asking, false);
    broker_partition_unref(check->part);
    free(check);
}

static void check_run(struct sti_task *task)
{
    struct check *check = STI_CONTAINER_OF(task, struct check, task);
    broker_replica_check_purged(check->part, check->purged_end);
    broker_log_resume_appends(check->part, BROKER_PAUSE_TASK);
    check_free(check);
}

/* Continue with the leader's response. Without one, the next tick asks again. */
static void check_end(struct check *check, const struct broker_replica_end *response)
{
    bool responded = response != NULL && (response->known || response->failed);
    check->purged_end = responded ? response->purged_end : 0;

    if (responded && response->arrivals != NULL) {
        broker_arrivals_import(check->part, response->arrivals);
    } else if (!responded && check->wants_arrivals) {
        broker_arrivals_set_wanted(check->part, true);
    }

    if (!responded || !check->wants_purged ||
        !broker_log_try_pause_appends(check->part, &check->task, BROKER_PAUSE_TASK)) {
        check_free(check);
    }
}

static void on_ends(struct broker_ends_query *asked, const struct broker_replica_end *ends)
{
    struct query *query = STI_CONTAINER_OF(asked, struct query, ends);
    for (uint32_t i = 0; i < asked->count; i++) {
        check_end(query->checks[i], ends != NULL ? &ends[i] : NULL);
    }
    free(query);
}

/* Send the first check of a list, with others that have the same leader, and remove them from
 * it. */
static void query_send(struct broker *broker, struct list *checks)
{
    struct broker_replica_id ids[QUERY_PARTITIONS_MAX];
    uint32_t count = 0;

    struct query *query = xcalloc(1, sizeof *query);
    int32_t leader = LIST_OBJECT(list_first(checks), struct check, node)->leader;
    LIST_FOR_EACH_SAFE (check, checks, struct check, node) {
        if (check->leader == leader && count < QUERY_PARTITIONS_MAX) {
            ids[count] = (struct broker_replica_id){check->part->topic_id, check->part->index,
                                                    check->wants_arrivals};
            list_remove(&check->node);
            query->checks[count++] = check;
        }
    }

    query->ends = (struct broker_ends_query){
        .node = leader, .timeout_ms = TIMEOUT_MS, .count = count, .done = on_ends};
    broker_replica_ends_query(broker, &query->ends, ids);
}

static bool needs_check(const struct broker_partition_snapshot *snapshot)
{
    return (snapshot->unchecked || snapshot->wants_arrivals) && !snapshot->leads &&
           snapshot->state == BROKER_PART_ONLINE && snapshot->leader >= 0;
}

/* Add a check to the list, unless one is in progress.
 * @return the time after which to look at this partition again, or BROKER_NEVER */
static uint64_t check_begin(struct broker_partition *part, struct list *checks)
{
    _Atomic bool *is_asking =
        broker_partition_extension(part, part->broker->cluster->follower_query.key);
    bool was_asking = atomic_load(is_asking); /* first, because its failure changes the snapshot */
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    bool needed = needs_check(&snapshot);

    if (needed && !was_asking) {
        struct check *check = xmalloc(sizeof *check);
        *check = (struct check){.task.run = check_run,
                                .part = part,
                                .is_asking = is_asking,
                                .wants_purged = snapshot.unchecked,
                                .wants_arrivals = snapshot.wants_arrivals,
                                .leader = snapshot.leader};
        atomic_store(is_asking, true);
        broker_partition_ref(part);
        if (check->wants_arrivals) {
            broker_arrivals_set_wanted(part, false);
        }
        list_push_back(checks, &check->node);
    }

    if (needed && snapshot.unchecked) {
        return RETRY_US;
    }
    return needed || was_asking ? MARKS_RETRY_US : BROKER_NEVER;
}

static uint64_t run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_topic **topics = NULL;
    struct list checks = {0};
    int64_t count = broker_table_all(broker, &topics);
    uint64_t again_us = count < 0 ? RETRY_US : BROKER_NEVER;

    for (int64_t i = 0; i < count; i++) {
        struct broker_partition *part;
        int32_t at = 0;
        while ((part = broker_partition_next(topics[i], &at)) != NULL) {
            uint64_t wait_us = check_begin(part, &checks);
            again_us = MIN(again_us, wait_us);
            broker_partition_unref(part);
        }
        broker_topic_unref(topics[i]);
    }

    free(topics);
    while (!list_is_empty(&checks)) {
        query_send(broker, &checks);
    }
    return again_us == BROKER_NEVER ? BROKER_NEVER : sti_now_us(broker->host) + again_us;
}

void broker_follower_query_on_role(struct broker_partition *part)
{
    struct broker *broker = part->broker;
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    if (needs_check(&snapshot)) {
        broker_periodic_task_schedule(&broker->cluster->follower_query.periodic_task,
                                      sti_now_us(broker->host) + DELAY_US);
    }
}

void broker_follower_query_init(struct broker *broker, const void *conf)
{
    (void)conf;
    broker->cluster->follower_query.key = broker_partitions_extend(broker, sizeof(_Atomic bool));
    broker_periodic_task_init(&broker->cluster->follower_query.periodic_task, broker->host, run,
                              broker);
}

void broker_follower_query_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->cluster->follower_query.periodic_task);
}

void broker_follower_query_fini(struct broker *broker)
{
    broker_periodic_task_fini(&broker->cluster->follower_query.periodic_task);
}
