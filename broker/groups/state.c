/* state.c -- the basic operations on a shard: leadership check, timer, queues and shutdown. */
#include "broker/groups/shard.h"

#include <sys/param.h>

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
        atomic_load(&shard->check_posted) || atomic_load(&shard->waiting.busy)) {
        return;
    }
    broker->host->strand_fini(broker->host->ctx, &shard->strand);
    sti_work_end(broker->groups->pending);
}

void grp_shard_run(struct grp_shard *shard, const struct sti_request *request,
                   struct sti_task *task, bool quick)
{
    if (quick && brk_journal_try_run(&shard->waiting, request, task)) {
        return;
    }
    pthread_mutex_lock(&shard->broker->groups->mu);
    brk_journal_enqueue(&shard->waiting, request, task);
    pthread_mutex_unlock(&shard->broker->groups->mu);
}

uint64_t grp_session_due(struct grp_shard *shard, const struct grp_member *member, uint64_t now)
{
    uint64_t due_us = member->session_due_us;
    if (due_us > now) {
        return due_us;
    }
    const struct sti_request client = {.principal = grp_owner(&member->charge)};
    return brk_journal_is_behind(&shard->waiting, client_key_of(&client), due_us)
               ? now + GRP_RETRY_US
               : due_us;
}

void grp_await_turn(struct grp_shard *shard, struct grp_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    if (list_is_linked(&group->turn)) {
        return;
    }
    const struct grp_charge *payer =
        group->member_count > 0 ? &group->members[0]->charge : &group->charge;
    if (group->calls != NULL && grp_call_state(group->calls)->queued.account != NULL) {
        payer = &grp_call_state(group->calls)->queued;
    }
    brk_backlog_add(&shard->backlog, grp_owner(payer), &group->turn);
}

void grp_mark_dirty(struct grp_shard *shard, struct grp_group *group)
{
    group->dirty = true;
    grp_await_turn(shard, group);
}
