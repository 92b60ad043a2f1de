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
#include "broker/groups/queue_groups.h"

#include <string.h>
#include <sys/param.h>

enum {
    LATE_US = 500000,  /* a timer that is this late indicates a pause of the process */
    SEARCH_FREE = 256, /* a search for cancelled polls that visits no more needs no pause */
    DAY_MS = 86400000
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

/* In a group with members, delete the offsets of topics that were unused for the retention time.
 * The log does not record when a subscription ended, so a new coordinator first waits a day. */
static void expire_topics(struct group_shard *shard, struct consumer_group *group, int64_t now_ms,
                          bool trusted)
{
    const struct broker *broker = shard->broker;
    int64_t retention_ms = broker->groups->conf->retention_ms;
    int64_t loaded_ms =
        (int64_t)((sti_now_us(broker->host) - shard->base.replay.started_us) / 1000);
    bool may_expire = loaded_ms >= MIN(retention_ms, DAY_MS) && !group->stale && trusted &&
                      !group_is_of_plugin(group->name);

    /* The topics of classic members are known only if they use the consumer protocol. */
    bool reads_any =
        group->classic != NULL && strcmp(group->classic->protocol_type, GROUP_CONSUMER_TYPE) != 0;

    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct group_topic *topic = group->topics[t];
        if (reads_any || group_is_read(topic)) {
            topic->used_ms = trusted ? now_ms : broker_clock_stamp(shard->broker);
        } else if (may_expire &&
                   broker_clock_is_older(shard->broker, topic->used_ms, now_ms, retention_ms) &&
                   group_has_offsets(topic) && !group_has_pending_commits(topic)) {
            struct sti_group_call *call = group_tombstones(group, topic, NULL);
            if (call != NULL) {
                sti_log(broker->host, STI_LOG_INFO, "group_topic_expired",
                        "the group has not read the topic for offsets_retention_ms: its offsets "
                        "are deleted",
                        STI_F_STR("group", group->name), STI_F_STR("topic", topic->name));
                topic->used_ms = now_ms; /* do not queue them again while they are written */
                group_commit(shard, call);
            }
        }
    }
}

/* True if a queue group has a state in some topic. That never expires, because the next worker
 * would start at the end of the topic and skip the jobs that wait. */
static bool has_queue_state(const struct consumer_group *group)
{
    for (uint32_t t = 0; group->kind == GROUP_QUEUE && t < group->topic_count; t++) {
        if (group_has_offsets(group->topics[t])) {
            return true;
        }
    }
    return false;
}

/* Delete the groups that were unused for the retention time. Free empty ones from failed calls. */
static void expire(struct group_shard *shard, uint64_t now)
{
    const struct broker *broker = shard->broker;
    int64_t now_ms;
    bool trusted = broker_clock_read(shard->broker, &now_ms);
    int64_t retention_ms = broker->groups->conf->retention_ms;

    LIST_FOR_EACH_SAFE (group, &shard->groups.all, struct consumer_group, node) {
        if (group->rejoin_us != 0) { /* it may have workers, for any of its topics */
            continue;
        }
        if (!group->stale) {
            group_topics_trim(group);
        }
        if (group->member_count > 0 && group->kind != GROUP_QUEUE) {
            expire_topics(shard, group, now_ms, trusted);
        }

        group_expire_callers(group, now);

        bool is_busy = group->deleting || list_is_linked(&group->in_backlog) ||
                       !list_is_empty(&group->txn_commits);
        if (group->member_count > 0 || is_busy) {
            continue;
        }

        if (group_is_empty(group)) {
            group_drop(&shard->groups, group);
            continue;
        }

        bool never_expires = has_queue_state(group) || group_is_of_plugin(group->name);
        if (!trusted || never_expires ||
            !broker_clock_is_older(shard->broker, group->active_ms, now_ms, retention_ms)) {
            continue;
        }

        struct sti_group_call *call =
            group_internal_call(group->name, "", broker_any_topic_id, 0, 0, NULL);
        if (call != NULL) {
            sti_log(broker->host, STI_LOG_INFO, "group_expired",
                    "the group was not used for offsets_retention_ms: its offsets are deleted",
                    STI_F_STR("group", group->name));
            call->operation = STI_GROUP_DELETE;
            group_delete(shard, group, call);
        }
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
        shard->expire_us = now + GROUP_TICK_US / 2;
        expire(shard, now);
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
