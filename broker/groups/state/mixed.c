/* mixed.c -- the state of classic members in a server-driven group: see mixed.h. */
#include "broker/groups/state/mixed.h"

#include <stdio.h>
#include <stdlib.h>

#include "broker/groups/state/internal.h"
#include "lib/base/assert.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* ---- members ------------------------------------------------------------------------------- */

size_t group_mixed_protocols_cost(const struct sti_classic_entry *const *protocols, uint32_t count)
{
    size_t cost = 0;
    for (uint32_t i = 0; i < count; i++) {
        cost += sizeof *protocols[i] + strlen(protocols[i]->name) + 1;
    }
    return cost;
}

void group_mixed_set_protocols(struct group_member *member,
                               const struct sti_classic_entry *const *protocols, uint32_t count)
{
    STI_ASSERT(count > 0 && count <= STI_CLASSIC_PROTOCOLS_MAX);
    size_t cost = group_mixed_protocols_cost(protocols, count);
    struct sti_classic_entry *copies = xmalloc(cost);
    char *text = (char *)(copies + count);

    for (uint32_t i = 0; i < count; i++) {
        size_t len = strlen(protocols[i]->name) + 1;
        copies[i] = (struct sti_classic_entry){.name = memcpy(text, protocols[i]->name, len)};
        text += len;
    }

    if (member->classic == NULL) {
        member->classic = xcalloc(1, sizeof *member->classic);
    }
    free(member->classic->protocols);
    member->classic->protocols = copies;
    member->classic->protocol_count = count;
    group_charge_set(&member->classic->charge, member->charge.account, cost);
}

void group_mixed_joined(struct consumer_group *group, struct group_member *member, bool released)
{
    struct group_classic_member *classic = member->classic;

    if (group->mixed_generation == 0 ||
        (released && classic->generation == group->mixed_generation)) {
        group->mixed_generation = group_generation_after(group->mixed_generation);
    }

    /* A cooperative member joins once only to learn what it must release. */
    bool advances = released || member->revoking == 0;
    if (advances && classic->generation != group->mixed_generation) {
        classic->generation = group->mixed_generation;
        member->release_epoch = group_next_epoch(group);
    }

    classic->may_offer_more = false;
    group->epoch = MAX(group->epoch, member->release_epoch);
    member->awaited_epoch = MAX(member->join_epoch, member->release_epoch);
}

void group_mixed_synced(struct consumer_group *group, struct group_member *member, uint64_t now_us)
{
    STI_ASSERT(member->epoch <= group->stored_epoch);
    if (member->classic->synced_epoch == member->epoch) {
        return;
    }

    /* Heartbeats name no epoch. Without this write, a new coordinator makes the member join. */
    member->classic->synced_epoch = member->notified_epoch = member->epoch;
    member->release_epoch = group_raise_epoch(group);

    /* The release needs a second JOIN, and the rebalance timeout applies to each. */
    if (member->revoking > 0) {
        member->revoke_due_us = now_us + member->rebalance_ms * UINT64_C(1000);
    }
}

bool group_mixed_must_join(const struct consumer_group *group, const struct group_member *member)
{
    return member->revoking > 0 || member->classic->synced_epoch != member->epoch ||
           member->classic->generation != group->mixed_generation;
}

/* ---- from classic to server-driven --------------------------------------------------------- */

bool group_mixed_subscription(const struct consumer_group *group, const struct group_member *member,
                              struct group_consumer_subscription *out)
{
    const struct sti_classic_entry *metadata =
        group_classic_metadata(member, group->classic->protocol);

    *out = (struct group_consumer_subscription){.topic_count = 0};
    return metadata != NULL && group_parse_subscription(metadata->data, metadata->len, out);
}

static bool assignment_of(const struct group_member *member, struct group_consumer_assignment *out)
{
    return group_parse_assignment(member->classic->assignment, member->classic->assignment_len,
                                  out);
}

int group_mixed_check(const struct consumer_group *group, uint32_t names_max, struct sti_err *err)
{
    /* With these assignors, user data is only a hint for the next assignment. */
    const char *protocol = group->classic->protocol;
    bool is_sticky = strcmp(protocol, "sticky") == 0 || strcmp(protocol, "cooperative-sticky") == 0;

    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_consumer_subscription subscription;
        struct group_consumer_assignment assignment;
        const char *problem = NULL;

        if (!group_mixed_subscription(group, group->members[i], &subscription) ||
            !assignment_of(group->members[i], &assignment)) {
            problem = "has a malformed subscription or assignment";
        } else if (subscription.topic_count > names_max) {
            problem = "subscribes to too many topics";
        } else if (assignment.has_user_data && !is_sticky) {
            problem = "gets user data from its own assignor";
        }

        if (problem != NULL) {
            return sti_err_set(err, STI_E_PRECONDITION,
                               "a classic member of group %.80s %s: stop the classic members "
                               "before you change group.protocol",
                               group->name, problem);
        }
    }
    return STI_OK;
}

/* Take all partitions from their assignees and targets. */
static void release_all(struct consumer_group *group)
{
    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            struct group_partition *p = &group->topics[t]->partitions[i];
            p->target = NULL;
            if (p->assignee != NULL) {
                group_release(group, p);
            }
        }
    }
}

/* Give a member those partitions of a list that are free, in the current epoch. */
static void claim(const struct consumer_group *group, struct group_member *member,
                  struct group_partition_list list, bool revoked)
{
    for (struct group_partition *p; (p = group_next_listed(group, &list)) != NULL;) {
        if (p->assignee == NULL) {
            p->assignee = member;
            p->target = revoked ? NULL : member;
            p->assign_epoch = group->epoch;
            p->revoke_epoch = revoked ? group->epoch : 0;
            member->revoking += revoked;
        }
    }
}

/* Free the bytes that a member needs only in a classic group. */
static void drop_classic_bytes(struct group_member *member)
{
    struct group_classic_member *classic = member->classic;
    const struct sti_classic_entry *protocols[STI_CLASSIC_PROTOCOLS_MAX];

    for (uint32_t i = 0; i < classic->protocol_count; i++) {
        protocols[i] = &classic->protocols[i];
    }

    group_mixed_set_protocols(member, protocols, classic->protocol_count);
    (void)group_classic_set_assignment(member, NULL, 0);
    group_names_free(&classic->missing);
}

void group_mixed_begin(struct consumer_group *group, uint64_t now_us)
{
    STI_ASSERT(group->classic->phase == GROUP_STABLE);
    release_all(group);
    int32_t epoch = group_raise_epoch(group);

    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_consumer_assignment assignment;
        (void)assignment_of(group->members[i], &assignment);
        claim(group, group->members[i], assignment.partitions, false);
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        struct group_consumer_subscription subscription;

        /* Between the two rounds of a cooperative rebalance, a partition that moves is in no
         * assignment. Its old member may still read it. */
        (void)group_mixed_subscription(group, member, &subscription);
        claim(group, member, subscription.owned, true);
        if (member->revoking > 0) {
            member->revoke_due_us = now_us + member->rebalance_ms * UINT64_C(1000);
        }

        member->kafka = true;
        member->epoch = member->notified_epoch = member->join_epoch = epoch;
        member->classic->generation = group->classic->generation;
        member->classic->version = subscription.version;
        drop_classic_bytes(member);
    }

    group->mixed_generation = group_generation_after(group->classic->generation);
    group->stale = true;
    group_classic_end(group);
}

/* ---- from server-driven to classic --------------------------------------------------------- */

bool group_mixed_is_over(const struct consumer_group *group)
{
    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct group_classic_member *member = group->members[i]->classic;
        if (member == NULL || member->call != NULL ||
            member->generation != group->members[0]->classic->generation) {
            return false;
        }
    }
    return group->member_count > 0;
}

void group_mixed_end(struct consumer_group *group, uint64_t now_us)
{
    uint32_t count = group->member_count;
    int32_t generation = group->members[0]->classic->generation;

    /* The members are removed and added again, so that their own records get tombstones. */
    release_all(group);
    while (group->member_count > 0) {
        group_remove_released(group, group->members[group->member_count - 1]);
    }

    group_classic_begin(group);
    group->classic->generation = generation;
    (void)snprintf(group->classic->protocol_type, sizeof group->classic->protocol_type, "%s",
                   GROUP_CONSUMER_TYPE);

    const struct group_member *old = group->removed;
    for (uint32_t i = 0; i < count; i++, old = old->next_removed) {
        struct group_member *member =
            group_classic_add(group, old->id, old->instance_id, old->client_id, old->host);

        if (!group_classic_set_protocols(member, NULL, 0, old->charge.account)) {
            xalloc_fail();
        }
        member->session_ms = old->session_ms;
        member->rebalance_ms = old->rebalance_ms;
        member->session_due_us = old->session_due_us;
    }

    /* Even if no partition must move, the group needs a leader, which watches for new ones. */
    group_classic_rebalance(group, now_us);
}
