/* eviction.c -- removes members from groups of any kind. */
#include "broker/groups/admission.h"

#include "broker/groups/expiry.h"
#include "broker/users/users.h"

bool group_may_evict(struct group_shard *shard, uint32_t *removed)
{
    if (*removed > 0 && group_slice_is_over(shard)) {
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host));
        return false;
    }

    ++*removed;
    return true;
}

void group_evict(struct group_shard *shard, struct consumer_group *group,
                 struct group_member *member, const char *reason)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    const struct sti_request request = group_member_request(member);
    struct sti_err err;

    sti_log(shard->broker->host, reason == NULL ? STI_LOG_INFO : STI_LOG_WARN,
            reason == NULL ? "group_member_left" : "group_member_removed",
            reason == NULL ? "a member has left its group" : reason,
            STI_F_STR("group", group->name), STI_F_STR("member", member->id),
            STI_F_STR("client_id", member->client_id), STI_F_STR("host", member->host),
            STI_F_STR("principal", request.principal));
    group_churn_depart(&group->churn, member->client_id, member->host, reason != NULL,
                       sti_now_us(shard->broker->host));

    /* A call of the member may be waiting. It must end before the member is removed. */
    sti_err_set(&err, STI_E_UNKNOWN_MEMBER, "group %s: %s", group->name,
                reason == NULL ? "the member has left" : reason);
    shard->kinds[group->kind]->fail_member(shard, member, -1, &err);

    if (reason != NULL) {
        group_set_cause(group, &request);
    }

    shard->steps += group_scan_steps(group);
    shard->kinds[group->kind]->remove_member(group, member, sti_now_us(shard->broker->host));

    if (group->member_count == 0) {
        group->active_ms = broker_clock_stamp(shard->broker);
        group_revive(group);
    }
    group_mark_dirty(shard, group);
}

void group_fence(struct group_shard *shard, const struct consumer_group *group,
                 struct group_member *member)
{
    struct sti_err err;

    sti_err_set(&err, STI_E_FENCED, "group %s: another member has taken over the instance id",
                group->name);
    shard->kinds[group->kind]->fail_member(shard, member, -1, &err);
}

void group_evict_denied(struct group_shard *shard, struct consumer_group *group)
{
    struct broker *broker = shard->broker;

    /* Only rules that the cluster manages are known to depend on principal and host alone. */
    if (broker_managed_auth(broker) == NULL || broker_node_check_serving(broker, NULL) != STI_OK) {
        return;
    }

    for (uint32_t i = 0, removed = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        if (group_has_old_rules(broker, member)) {
            group_set_unfinished(group);
        }
        if (group_charged_client(&member->charge)[0] == '\0') {
            continue;
        }

        const struct sti_request request = group_member_request(member);
        if (broker_is_authorized(broker, &request, STI_OP_READ, STI_RESOURCE_GROUP, group->name)) {
            continue;
        }

        if (!group_may_evict(shard, &removed)) {
            shard->denied_left = true;
            return;
        }

        if (member->poll != NULL) {
            struct sti_err err;
            sti_err_set(&err, STI_E_PERMISSION_DENIED,
                        "%.60s was deleted, or may no longer read group %.120s", request.principal,
                        group->name);
            group_poll_end(shard, member, STI_E_PERMISSION_DENIED, &err);
        }

        group_evict(shard, group, member, "the user was deleted, or may no longer read the group");
        i--;
    }
}
