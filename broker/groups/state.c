/* state.c -- the queues of a shard. */
#include "broker/groups/shard.h"

#include <sys/param.h>

uint64_t grp_session_due(struct grp_shard *shard, const struct grp_member *member, uint64_t now)
{
    uint64_t due_us = member->session_due_us;
    if (due_us > now) {
        return due_us;
    }
    const struct sti_request client = {.principal = grp_owner(&member->charge)};
    return brk_journal_is_behind(&shard->base.calls, client_key_of(&client), due_us)
               ? now + GRP_RETRY_US
               : due_us;
}

void grp_await_turn(struct grp_shard *shard, struct grp_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    if (list_is_linked(&group->turn)) {
        return;
    }
    const struct grp_charge *payer =
        group->member_count > 0 ? &group->members[0]->charge : &group->charge;
    if (group->calls != NULL && grp_call_state(group->calls)->queued.account != NULL) {
        payer = &grp_call_state(group->calls)->queued;
    }
    brk_backlog_add(&shard->base.backlog, grp_owner(payer), &group->turn);
}

void grp_mark_dirty(struct grp_shard *shard, struct grp_group *group)
{
    group->dirty = true;
    grp_await_turn(shard, group);
}
