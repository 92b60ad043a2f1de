/* state.c -- the basic operations on a shard: leadership check, timer, queues and shutdown. */
#include "broker/groups/shard.h"

#include <sys/param.h>

enum { SLICE_US = 5000 /* after this time, waiting calls let the shard's other tasks run */ };

/* Return the error for a group that another node coordinates, and set *leader. */
static int not_coordinator(struct grp_shard *shard, int32_t *leader, struct sti_err *err)
{
    int32_t epoch;
    (void)brk_not_leader_error(shard->broker, BRK_OFFSETS_TOPIC, shard->index, leader, &epoch, err);
    return *leader < 0
               ? sti_err_set(err, STI_E_UNAVAILABLE, "the owner of the group is not known")
               : sti_err_set(err, STI_E_COORDINATOR_MOVED, "node %d owns the group", *leader);
}

int grp_check_serving(struct grp_shard *shard, int32_t *leader, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    *leader = -1;
    if (shard->draining) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }
    if (shard->state == GRP_LOADING) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the group is being loaded; try again");
    }
    if (shard->state == GRP_UNLOADED) {
        return not_coordinator(shard, leader, err);
    }
    int rc = brk_partition_check_serving(shard->part, shard->leader_epoch, NULL, err);
    if (rc == STI_OK || rc == STI_E_UNAVAILABLE) {
        return rc;
    }
    return not_coordinator(shard, leader, err);
}

void grp_shard_schedule(struct grp_shard *shard, uint64_t due_us)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    const struct sti_host *host = shard->broker->host;
    due_us = MAX(due_us, shard->rest_us);
    if (shard->ending || shard->timer_us <= due_us) {
        return;
    }
    if (shard->timer_us != GRP_NEVER && !host->timer_cancel(host->ctx, &shard->timer)) {
        return; /* the task is already posted, and schedules the next run itself */
    }
    shard->timer_us = due_us;
    host->timer_arm(host->ctx, &shard->timer, due_us);
}

void grp_shard_finish_stop(struct grp_shard *shard)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    struct broker *broker = shard->broker;
    if (!shard->ending || shard->writer.busy || shard->load.part != NULL || shard->queries > 0 ||
        !list_is_empty(&shard->writing) || shard->timer_us != GRP_NEVER ||
        atomic_load(&shard->check_posted) || atomic_load(&shard->waiting.posted)) {
        return;
    }
    broker->host->strand_fini(broker->host->ctx, &shard->strand);
    sti_work_end(broker->groups->pending);
}

/* Take the first call of the next queue that has one. A call must be waiting. */
static struct sti_task *waiting_pop(struct grp_shard *shard)
{
    struct grp_waiting *w = &shard->waiting;
    struct sti_task *task = NULL;
    pthread_mutex_lock(&shard->broker->groups->mu);
    STI_ASSERT(w->count > 0);
    for (; task == NULL; w->next = (w->next + 1) % GRP_QUEUES) {
        task = w->queues[w->next].first;
        w->queues[w->next].first = task == NULL ? NULL : task->next;
    }
    w->count--;
    pthread_mutex_unlock(&shard->broker->groups->mu);
    return task;
}

/* Run as many calls as are waiting now, so that their changes share a batch. */
static void waiting_run(struct sti_task *task)
{
    struct grp_shard *shard = STI_CONTAINER_OF(task, struct grp_shard, waiting.task);
    const struct sti_host *host = shard->broker->host;
    pthread_mutex_t *mu = &shard->broker->groups->mu;
    uint64_t until_us = sti_now_us(host) + SLICE_US;
    pthread_mutex_lock(mu);
    uint32_t left = shard->waiting.count;
    pthread_mutex_unlock(mu);
    do {
        struct sti_task *call = waiting_pop(shard);
        call->run(call);
    } while (--left > 0 && sti_now_us(host) < until_us);
    pthread_mutex_lock(mu);
    if (shard->waiting.count > 0) {
        host->strand_post(host->ctx, &shard->strand, task);
    } else {
        atomic_store(&shard->waiting.posted, false);
    }
    pthread_mutex_unlock(mu);
    grp_shard_finish_stop(shard);
}

void grp_shard_run(struct grp_shard *shard, const struct sti_request *request,
                   struct sti_task *task, bool quick)
{
    const struct sti_host *host = shard->broker->host;
    struct grp_waiting *w = &shard->waiting;
    if (quick && !atomic_load(&w->posted) &&
        host->strand_try_run(host->ctx, &shard->strand, task)) {
        return;
    }
    size_t i = (size_t)(ledger_owner_key(request) % GRP_QUEUES);
    task->next = NULL;
    pthread_mutex_lock(&shard->broker->groups->mu);
    *(w->queues[i].first == NULL ? &w->queues[i].first : &w->queues[i].last->next) = task;
    w->queues[i].last = task;
    w->count++;
    if (!atomic_exchange(&w->posted, true)) {
        w->task.run = waiting_run;
        host->strand_post(host->ctx, &shard->strand, &w->task);
    }
    pthread_mutex_unlock(&shard->broker->groups->mu);
}

void grp_mark_dirty(struct grp_shard *shard, struct grp_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    if (!group->dirty) {
        group->dirty = true;
        group->dirty_next = shard->dirty;
        shard->dirty = group;
    }
}
