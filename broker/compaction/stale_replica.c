/* stale_replica.c -- keeps a replica that was restored from a backup from bringing keys back.
 *
 * A tombstone is removed when all replicas are compacted beyond it. A replica from an older backup
 * still has the deleted records, and would never receive their tombstones. So a follower of a
 * compacted topic does not fetch after its log was opened. It first asks the leader below which
 * offset tombstones may be gone. If its own log ends before that offset, it copies the log again
 * (brk_replica_check_purged).
 *
 * An empty follower fetches at once, and only stores the leader's answer. With that offset it can
 * continue its copy after a restart, and can answer as a leader.
 *
 * A ticker repeats the query until the leader has answered.
 */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "broker/compaction/compaction.h"
#include "streamit/internal/control.pb-c.h"

enum { DELAY_US = 5000 /* lets a burst of new roles pass first */, RETRY_US = 100000 };

struct check {
    struct sti_peer_call call;
    struct sti_task task;
    struct brk_partition *part; /* holds a reference */
    int64_t purged_end;
};

static void check_free(struct check *check)
{
    atomic_store(&check->part->compaction.checking, false);
    brk_partition_unref(check->part);
    free(check);
}

static void check_run(struct sti_task *task)
{
    struct check *check = STI_CONTAINER_OF(task, struct check, task);
    brk_replica_check_purged(check->part, check->purged_end);
    brk_log_release(check->part);
    check_free(check);
}

/* @thread any thread of the peer plugin */
static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct check *check = STI_CONTAINER_OF(call, struct check, call);
    Streamit__Internal__EndsAnswer *m = NULL;
    (void)err;
    if (status == STI_OK) {
        m = brk_peer_unpack(&streamit__internal__ends_answer__descriptor, call->response,
                            call->response_count);
    }
    bool answered = m != NULL && m->n_rows == 1 && (m->rows[0]->known || m->rows[0]->failed);
    check->purged_end = answered ? m->rows[0]->purged_end : 0;
    streamit__internal__ends_answer__free_unpacked(m, NULL);
    if (!answered || !brk_log_try_hold(check->part, &check->task)) {
        check_free(check);
    }
}

static bool needs_check(const struct brk_partition_snapshot *snapshot)
{
    return snapshot->unchecked && snapshot->state == BRK_PART_ONLINE && snapshot->leader >= 0;
}

/* Ask the leader, unless a check is in progress. Returns false if no check is needed. */
static bool check_begin(struct brk_partition *part)
{
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    bool needed = needs_check(&snapshot);
    bool begins = needed && !atomic_load(&part->compaction.checking);
    struct check *check = begins ? calloc(1, sizeof *check) : NULL;
    if (check != NULL) {
        atomic_store(&part->compaction.checking, true);
        brk_partition_ref(part);
        check->part = part;
        check->task.run = check_run;
        if (brk_ends_query(part, snapshot.leader, &check->call, on_response) != STI_OK) {
            check_free(check);
        }
    }
    return needed;
}

uint64_t brk_stale_run(void *ctx)
{
    struct broker *broker = ctx;
    struct brk_topic **topics = NULL;
    int64_t count = brk_table_all(broker, &topics);
    bool again = count < 0;
    for (int64_t i = 0; i < count; i++) {
        struct brk_partition *part;
        int32_t at = 0;
        while ((part = brk_partition_next(topics[i], &at)) != NULL) {
            again = check_begin(part) || again;
            brk_partition_unref(part);
        }
        brk_topic_unref(topics[i]);
    }
    free(topics);
    return again ? sti_now_us(broker->host) + RETRY_US : BRK_NEVER;
}

void brk_stale_on_role(struct brk_partition *part)
{
    struct broker *broker = part->broker;
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    if (needs_check(&snapshot)) {
        brk_ticker_schedule(&broker->compaction->stale, sti_now_us(broker->host) + DELAY_US);
    }
}
