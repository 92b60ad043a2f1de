/* stale_replica.c -- keeps a replica that was restored from a backup from bringing keys back.
 *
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
#include "broker/compaction/compaction.h"
#include "lib/base/xalloc.h"

enum {
    DELAY_US = 5000, /* lets a burst of new roles pass first */
    RETRY_US = 100000,
    TIMEOUT_MS = 5000,
    QUERY_PARTITIONS_MAX = 512
};

/* The check of one partition. */
struct check {
    struct list_node node;
    struct sti_task task;
    struct broker_partition *part;  /* holds a reference */
    struct broker_cleaner *cleaner; /* of `part`, for a response that comes after the stop */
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
    atomic_store(&check->cleaner->checking, false);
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
    if (!responded || !broker_log_try_pause_appends(check->part, &check->task, BROKER_PAUSE_TASK)) {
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
            ids[count] = (struct broker_replica_id){check->part->topic_id, check->part->index};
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
    return snapshot->unchecked && snapshot->state == BROKER_PART_ONLINE && snapshot->leader >= 0;
}

/* Add a check to the list, unless one is in progress. Returns false if no check is needed. */
static bool check_begin(struct broker_partition *part, struct list *checks)
{
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    bool needed = needs_check(&snapshot);
    bool begins = needed && !atomic_load(&broker_cleaner_of(part)->checking);

    if (begins) {
        struct check *check = xcalloc(1, sizeof *check);
        atomic_store(&broker_cleaner_of(part)->checking, true);
        broker_partition_ref(part);
        check->part = part;
        check->cleaner = broker_cleaner_of(part);
        check->task.run = check_run;
        check->leader = snapshot.leader;
        list_push_back(checks, &check->node);
    }

    return needed;
}

uint64_t broker_stale_run(void *ctx)
{
    struct broker *broker = ctx;
    struct broker_topic **topics = NULL;
    struct list checks = {0};
    int64_t count = broker_table_all(broker, &topics);
    bool again = count < 0;

    for (int64_t i = 0; i < count; i++) {
        struct broker_partition *part;
        int32_t at = 0;
        while ((part = broker_partition_next(topics[i], &at)) != NULL) {
            again = check_begin(part, &checks) || again;
            broker_partition_unref(part);
        }
        broker_topic_unref(topics[i]);
    }

    free(topics);
    while (!list_is_empty(&checks)) {
        query_send(broker, &checks);
    }
    return again ? sti_now_us(broker->host) + RETRY_US : BROKER_NEVER;
}

void broker_stale_on_role(struct broker_partition *part)
{
    struct broker *broker = part->broker;
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    if (needs_check(&snapshot)) {
        broker_periodic_task_schedule(&broker->compaction->stale,
                                      sti_now_us(broker->host) + DELAY_US);
    }
}
