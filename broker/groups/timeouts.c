/* timeouts.c -- the tick of a shard: it ends sessions and cancelled calls, and expires offsets.
 *
 * Each shard has one timer. It fires at the next deadline of a member, and at least once a second
 * while there are groups. Each tick also checks the leadership and the topics. It leaves the
 * refresh of each group to a task, which takes turns with the calls of clients.
 *
 * A session must not expire while its member cannot reach the coordinator. So all sessions restart
 * while the node is cut off from the cluster, and after a pause of this process: see excuse_pause.
 */
#include "broker/groups/commits.h"
#include "broker/groups/expiry.h"
#include "broker/groups/queue_groups.h"
#include "streamit/minmax.h"

enum {
    LATE_US = 500000, /* a timer that is this late indicates a pause of the process */
    SEARCH_FREE = 256 /* a search for cancelled polls that visits no more needs no pause */
};

/* Move the deadlines of a group after a tick that is `late_us` late. A busy node looks like a
 * paused one, and clients can make it busy. So a session restarts only once without a call of its
 * member. After that, and for all other deadlines, only the lost time is added. */
static void excuse_pause(struct consumer_group *group, uint64_t now, uint64_t late_us)
{
    uint64_t longest = now;
    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        uint64_t session = now + member->session_ms * UINT64_C(1000);
        uint64_t rebalance = session + member->rebalance_ms * UINT64_C(1000);
        bool is_silent = member->session_due_us == member->excused_us;

        member->session_due_us = member->excused_us =
            is_silent ? MIN(member->session_due_us + late_us, session) : session;

        if (member->revoke_due_us != GROUP_NEVER) {
            member->revoke_due_us = MIN(member->revoke_due_us + late_us, rebalance);
        }
        longest = MAX(longest, rebalance);
    }

    if (group->rejoin_us != 0) {
        group->rejoin_us = MIN(group->rejoin_us + late_us, now);
    }
    if (group->classic != NULL && group->classic->phase_due_us != GROUP_NEVER) {
        group->classic->phase_due_us = MIN(group->classic->phase_due_us + late_us, longest);
    }
}

uint64_t group_tick(struct coordinator_shard *base, uint64_t *visited)
{
    struct group_shard *shard = group_shard_of(base);
    uint64_t now = sti_now_us(shard->broker->host);
    uint64_t due = now + GROUP_TICK_US;

    struct sti_err err;
    int32_t leader;
    const struct sti_err *not_serving = NULL;
    if (coordinator_check_serving(base, &leader, &err) != STI_OK) {
        not_serving = &err;
    }

    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    bool is_round = now >= shard->round_us;
    bool expires = now >= shard->expire_us;
    bool checks_rights = expires || shard->denied_left;

    shard->denied_left = false;
    if (atomic_exchange(&shard->cancels, false)) {
        group_end_cancelled_polls(shard);
    }

    group_txn_settle(shard, true);
    group_queue_stores_expire(shard, now);

    if (not_serving == NULL) {
        group_evict_transactions(shard, now);
        group_queues_resume(shard, image, now);
    }

    GROUP_FOR_EACH (group, &shard->groups) {
        *visited += 1u + group->member_count;
        if (checks_rights && not_serving == NULL) {
            group_evict_denied(shard, group);
        }

        /* A late tick means that this node has stalled, which is not the fault of the members. */
        if (now > base->tick_due_us + LATE_US) {
            excuse_pause(group, now, now - base->tick_due_us);
        }

        uint64_t pending_due = group_pending_expire(group, now);
        uint64_t group_due = shard->kinds[group->kind]->tick(shard, group, now, not_serving);
        due = MIN(due, MIN(pending_due, group_due));

        if (group_plan_refresh(shard, group, image, is_round)) {
            due = MIN(due, shard->round_us);
        }
    }

    if (is_round) {
        shard->round_us = now + GROUP_RETRY_US;
    }

    if (expires) {
        due = MIN(due, group_expire(shard, now));
    }

    group_lag_refresh(shard, now);
    group_changes_reset(shard, is_round ? image : NULL);
    catalog_unref(image);
    return shard->groups.by_name.count > 0 ? due : GROUP_NEVER;
}

void group_end_cancelled_polls(struct group_shard *shard)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct sti_err err;

    uint64_t now = sti_now_us(shard->broker->host), soon = now + GROUP_RECONNECT_US, visited = 0;
    if (now < shard->cancels_us) {
        atomic_store(&shard->cancels, true);
        coordinator_schedule(&shard->base, shard->cancels_us);
        return;
    }

    sti_err_set(&err, STI_E_CANCELLED, "the call was cancelled");
    GROUP_FOR_EACH (group, &shard->groups) {
        visited += 1u + group->member_count;
        shard->kinds[group->kind]->end_cancelled(shard, group, &err);
    }

    if (visited > SEARCH_FREE) {
        shard->cancels_us = now + state_topic_tick_gap_us(visited);
    }
    coordinator_schedule(&shard->base, soon);
}
