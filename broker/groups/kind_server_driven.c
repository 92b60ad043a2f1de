/* kind_server_driven.c -- runs a group whose members poll, and whose partitions a plugin
 * assigns. For its classic members, see mixed_groups.c. */
#include "broker/groups/admission.h"

#include "broker/groups/requests.h"
#include "broker/partition/waits.h"
#include "streamit/minmax.h"

/* The waiting JOIN or SYNC of a member, or NULL. */
static struct sti_group_classic *classic_call(const struct group_member *member)
{
    return member->classic == NULL ? NULL : member->classic->call;
}

/* True if the topics of a member are authorized and matched, except perhaps for new ones. */
static bool is_settled(struct broker *broker, const struct group_member *member)
{
    return member->subscription->checked_index != 0 && member->subscription->named_index != 0 &&
           !group_has_old_rules(broker, member);
}

bool group_match_members(struct group_shard *shard, struct consumer_group *group,
                         const struct catalog_image *image, bool with_settled)
{
    struct sti_err err;
    bool all = true;
    for (uint32_t i = 0, removed = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        int rc = with_settled || !is_settled(shard->broker, member)
                     ? group_match_topics(shard, group, member, image, &err)
                     : STI_OK;

        all = all && rc != STI_E_THROTTLED;
        if (rc != STI_E_RESOURCE_EXHAUSTED && rc != STI_E_CONFIG && rc != STI_E_PERMISSION_DENIED) {
            continue;
        }
        if (!group_may_evict(shard, &removed)) {
            return false;
        }

        /* End the poll first, so that the client gets the cause and not the STI_E_UNKNOWN_MEMBER of
         * the eviction. */
        if (member->poll != NULL && group_is_heartbeat(member->poll)) {
            member->poll->heartbeat->topic_denied = rc == STI_E_PERMISSION_DENIED;
        }

        if (member->poll != NULL) {
            group_poll_end(shard, member, rc, &err);
        }

        group_evict(shard, group, member, err.msg);

        /* Another member has this index now. At 0 this wraps, and i++ undoes it. */
        i--;
    }

    return all;
}

/* Compute the assignment of a stale group. @return as group_run_assignor */
static bool assign(struct group_shard *shard, struct consumer_group *group,
                   const struct catalog_image *image)
{
    group->prepaid = false;
    group->assigned_epoch = group->epoch;
    group_mark_subscribed(group);

    bool assigned = group_run_assignor(shard, group);

    /* A topic can have grown since a search that took several slices has found it. */
    for (uint32_t t = 0; t < group->topic_count && !group->stale; t++) {
        const struct group_topic *topic = group->topics[t];
        const struct catalog_topic *catalog =
            topic->subscribed ? catalog_find(image, topic->name) : NULL;
        group->stale = catalog != NULL && topic->count < catalog->partition_count;
    }

    return assigned;
}

static bool match_and_assign(struct group_shard *shard, struct consumer_group *group,
                             const struct catalog_image *image, enum group_refresh *left)
{
    /* Other clients can make a search among new topics long. Known topics do not wait for it. */
    bool settled =
        group_may_assign(shard, group) && group_match_members(shard, group, image, false);
    bool done = settled && group_match_members(shard, group, image, true);
    bool assigns = group->stale && (done || (settled && group->epoch != group->assigned_epoch));
    bool pending = false;
    if (assigns) {
        pending = !assign(shard, group, image);
    }

    *left = done ? group_init_offsets(shard, group, image) : GROUP_REFRESH_UNFINISHED_TOPICS;
    if (!settled || pending) {
        *left = GROUP_REFRESH_UNFINISHED;
    }
    return done;
}

static void members_loaded(struct consumer_group *group, uint64_t now)
{
    for (uint32_t k = 0; k < group->member_count; k++) {
        struct group_member *member = group->members[k];
        group_free_loaded(member);
        member->restored = true;
        member->session_due_us = now + member->session_ms * UINT64_C(1000);
        if (member->revoking > 0) {
            member->revoke_due_us = member->session_due_us + member->rebalance_ms * UINT64_C(1000);
        }
        if (member->classic != NULL) {
            group->mixed_generation = MAX(group->mixed_generation, member->classic->generation);
        }
    }
}

/* Return the error of the last write if a member without partitions waits for it, else NULL. The
 * first poll of a member succeeds, because an error does not carry the member's id. */
static const struct sti_err *wait_error(const struct group_shard *shard,
                                        const struct consumer_group *group,
                                        const struct sti_group_poll *poll)
{
    bool waits =
        poll->member_id[0] != '\0' && poll->owned_count == 0 && group->epoch != group->stored_epoch;
    return waits && shard->failure.code != STI_OK ? &shard->failure : NULL;
}

/* End a poll because the coordinator or the listener cannot go on, while its member stays.
 *
 * A first poll succeeds instead, because an error does not carry the member's id. Without it, the
 * client would join a second time, and the first member would hold partitions for a whole session.
 * A static member is found by its instance id, and an id that was never stored would fence it. */
static void poll_interrupt(struct group_shard *shard, struct group_member *member, int status,
                           const struct sti_err *err)
{
    bool needs_id = member->poll->member_id[0] == '\0' && member->instance_id[0] == '\0' &&
                    !group_is_heartbeat(member->poll);
    if (needs_id) {
        member->poll->leader_hint = -1;
        status = STI_OK;
    }
    group_poll_end(shard, member, status, err);
}

uint64_t group_polling_tick(struct group_shard *shard, struct consumer_group *group, uint64_t now,
                            const struct sti_err *not_serving)
{
    uint64_t due = GROUP_NEVER;
    for (uint32_t i = 0, removed = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];

        /* Members cannot renew their deadlines while the shard refuses their polls. */
        if (not_serving != NULL) {
            uint64_t session = now + member->session_ms * UINT64_C(1000);
            member->session_due_us = MAX(member->session_due_us, session);
            if (member->revoke_due_us != GROUP_NEVER) {
                member->revoke_due_us = session + member->rebalance_ms * UINT64_C(1000);
            }
        }

        uint64_t session_us = group_session_due(shard, member, now);
        if (MIN(session_us, member->revoke_due_us) <= now && group_may_evict(shard, &removed)) {
            const char *reason =
                "the member has not released a partition within its rebalance timeout";
            if (session_us <= now) {
                reason = "the member has not polled within its session timeout";
            }
            group_evict(shard, group, member, reason);

            /* The last member has moved to this index. */
            i--;
            continue;
        }

        if (member->poll != NULL && member->poll_due_us <= now) {
            const struct sti_err *err =
                not_serving != NULL ? not_serving : wait_error(shard, group, member->poll);
            poll_interrupt(shard, member, err == NULL ? STI_OK : err->code, err);
        } else if (classic_call(member) != NULL && member->poll_due_us <= now) {
            struct sti_err err;
            sti_err_set(&err, STI_E_UNAVAILABLE, "the group is not stored yet; try again");
            broker_explain_ack_wait(shard->base.part, &err);
            group_classic_fail(shard, member, -1, &err);
        }

        due = MIN(due, session_us);
        due = MIN(due, member->revoke_due_us);

        if (member->poll != NULL || classic_call(member) != NULL) {
            due = MIN(due, member->poll_due_us);
        }
    }

    return due;
}

void group_polling_end_cancelled(struct group_shard *shard, struct consumer_group *group,
                                 const struct sti_err *err)
{
    uint64_t soon = sti_now_us(shard->broker->host) + GROUP_RECONNECT_US;

    for (uint32_t k = 0; k < group->member_count; k++) {
        struct group_member *member = group->members[k];
        struct sti_group_classic *call = classic_call(member);
        if (call != NULL && atomic_load(&group_classic_state(call)->cancelled)) {
            group_classic_fail(shard, member, -1, err);
        }

        if (member->poll == NULL || !atomic_load(&group_poll_state(member->poll)->cancelled)) {
            continue;
        }
        if (!atomic_load(&group_poll_state(member->poll)->client_gone)) {
            poll_interrupt(shard, member, STI_E_CANCELLED, err);
            continue;
        }

        if (member->instance_id[0] == '\0' && !group_is_heartbeat(member->poll)) {
            member->session_due_us = MIN(member->session_due_us, soon);
        }
        group_poll_end(shard, member, STI_E_CANCELLED, err);
    }
}

/* A later task responds to the polls that do not fit into the slice. */
static void notify(struct group_shard *shard, struct consumer_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    uint64_t before = shard->steps;
    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        if (member->poll == NULL && classic_call(member) == NULL) {
            continue;
        }

        if (shard->steps > before && group_slice_is_over(shard)) {
            group_refresh_later(shard, group, "");
            return;
        }

        if (member->classic != NULL) {
            group_mixed_notify(shard, group, member);
        } else {
            group_notify_member(shard, group, member);
        }
    }
}

void group_polling_fail_member(struct group_shard *shard, struct group_member *member,
                               int32_t leader, const struct sti_err *err)
{
    if (member->classic != NULL) {
        group_classic_fail(shard, member, leader, err);
    } else if (member->poll != NULL) {
        member->poll->leader_hint = leader;
        if (err->code == STI_E_COORDINATOR_MOVED || err->code == STI_E_UNAVAILABLE) {
            poll_interrupt(shard, member, err->code, err);
        } else {
            group_poll_end(shard, member, err->code, err);
        }
    }
}

static void remove_member(struct consumer_group *group, struct group_member *member, uint64_t now)
{
    (void)now;
    group_remove_member(group, member);
    group->prepaid = false;
}

static void describe(const struct consumer_group *group, struct sti_group_info *info)
{
    if (group_is_stalled(group)) {
        info->state = STI_GROUP_STALLED;
    } else if (group->moving > 0 || group->stale) {
        info->state = STI_GROUP_REBALANCING;
    } else {
        info->state = STI_GROUP_STABLE;
    }
    info->epoch = group->epoch;

    /* As in Kafka, a group that has only offsets counts as classic. */
    info->kind = group->epoch == 0 ? STI_GROUP_CLASSIC : STI_GROUP_SERVER_DRIVEN;
    info->protocol_type = info->protocol = "";
}

void group_polling_describe_member(const struct consumer_group *group,
                                   const struct group_member *member, struct sti_group_member *info)
{
    (void)group;
    info->epoch = member->epoch;
    info->regex = group_regex_of(member->subscription);
    info->rack = member->rack;

    if (member->classic != NULL) { /* its metadata is not kept, but marks it as classic */
        info->epoch = member->classic->generation;
        info->metadata = (const uint8_t *)"";
    }
}

const struct group_kind group_server_driven_kind = {.rebalances = true,
                                                    .loaded = members_loaded,
                                                    .tick = group_polling_tick,
                                                    .end_cancelled = group_polling_end_cancelled,
                                                    .refresh = match_and_assign,
                                                    .advance = group_mixed_advance,
                                                    .reconcile = group_reconcile,
                                                    .notify = notify,
                                                    .fail_member = group_polling_fail_member,
                                                    .remove_member = remove_member,
                                                    .describe = describe,
                                                    .describe_member =
                                                        group_polling_describe_member};
