/* response.c -- completes the polls and the other group calls of clients. */
#include "broker/groups/admission.h"

#include "broker/groups/lost_offsets.h"
#include "broker/groups/settings.h"
#include "broker/partition/waits.h"
#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum { INTERVAL_MS = 1000, INTERVAL_MOVING_MS = 100 /* between the heartbeats of KIP-848 */ };

/* The wait before a retry. A call that is throttled already has its own. */
static uint32_t retry_after(int status, uint32_t own_ms)
{
    switch (status) {
    case STI_E_UNAVAILABLE:
    case STI_E_CONCURRENT_TRANSACTIONS:
    case STI_E_UNSTABLE_OFFSET:
        return BROKER_RETRY_AFTER_MS;
    case STI_E_THROTTLED:
        return own_ms;
    default:
        return 0;
    }
}

void group_poll_complete(struct broker *broker, struct sti_group_poll *call, int status,
                         const struct sti_err *err)
{
    pthread_mutex_lock(&broker->groups->coordinator.mu);
    group_poll_state(call)->shard = NULL;
    pthread_mutex_unlock(&broker->groups->coordinator.mu);

    call->status = status;
    if (status != STI_OK) {
        call->err = *err;
        call->retry_after_ms = retry_after(status, call->retry_after_ms);
    }
    call->done(call);
}

void group_poll_end(struct group_shard *shard, struct group_member *member, int status,
                    const struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct sti_group_poll *call = member->poll;
    struct sti_err unstored;

    if (status == STI_OK && group_is_heartbeat(call)) {
        status =
            sti_err_set(&unstored, STI_E_UNAVAILABLE, "the group is not stored yet; try again");
        broker_explain_ack_wait(shard->base.part, &unstored);
        err = &unstored;
    }

    member->poll = NULL;
    call->unchanged = status == STI_OK;
    call->epoch = call->member_epoch;
    call->member = member->id;
    group_poll_complete(shard->broker, call, status, err);
}

/* Respond to the waiting poll of a member with its complete assignment. */
static void send_assignment(struct group_shard *shard, const struct consumer_group *group,
                            struct group_member *member)
{
    STI_ASSERT(member->epoch <= group->stored_epoch);
    struct sti_group_poll *call = member->poll;
    uint32_t count = 0;

    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            const struct group_partition *p = &group->topics[t]->partitions[i];
            count += p->assignee == member && p->revoke_epoch == 0;
        }
    }

    struct sti_group_row *entries =
        xcalloc(count + 1u, sizeof *entries + sizeof(struct sti_group_row *));
    const struct sti_group_row **pointers =
        (const struct sti_group_row **)(void *)(entries + count + 1);
    count = 0;

    for (uint32_t t = 0; t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        bool holds = false;
        for (int32_t i = 0; !holds && i < topic->count; i++) {
            holds = topic->partitions[i].assignee == member;
        }

        /* A static member may have replaced one with other permissions. */
        bool authorized =
            holds && broker_is_authorized(shard->broker, call->request,
                                          member->kafka ? STI_OP_DESCRIBE : STI_OP_READ,
                                          STI_RESOURCE_TOPIC, topic->name);
        for (int32_t i = 0; authorized && i < topic->count; i++) {
            const struct group_partition *p = &topic->partitions[i];
            if (p->assignee == member && p->revoke_epoch == 0) {
                /* With an epoch, the first fetch detects a loss for a commit of any client. */
                int32_t last_epoch = p->last_epoch >= 0
                                         ? p->last_epoch
                                         : group_epoch_to_check(shard->broker, topic, i);
                entries[count] = (struct sti_group_row){.struct_size = sizeof entries[count],
                                                        .partition = i,
                                                        .topic = topic->name,
                                                        .offset = p->offset < 0 ? 0 : p->offset,
                                                        .last_epoch = last_epoch,
                                                        .metadata = p->metadata,
                                                        .metadata_len = p->metadata_len,
                                                        .end = -1,
                                                        .lag_ms = -1};
                memcpy(entries[count].topic_id, topic->id, sizeof topic->id);
                pointers[count] = &entries[count];
                count++;
            }
        }
    }

    shard->steps += group_scan_steps(group);
    member->poll = NULL;
    member->notified_epoch = member->epoch;
    call->epoch = member->epoch;
    call->member = member->id;
    call->assigned = pointers;
    call->assigned_count = count;
    group_poll_complete(shard->broker, call, STI_OK, NULL);
    free(entries);
}

/* True if a member would get a topic with the name of one that it still takes for its own. Clients
 * compare assignments by name, so it would keep its offsets and skip the first records. */
static bool gets_recreated_topic(const struct consumer_group *group,
                                 const struct group_member *member)
{
    for (uint32_t t = 0; member->dropped != 0 && t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        int32_t count = (member->dropped & group_name_bit(topic->name)) != 0 ? topic->count : 0;
        for (int32_t i = 0; i < count; i++) {
            const struct group_partition *p = &topic->partitions[i];
            if (p->assignee == member && p->assign_epoch > member->poll->member_epoch) {
                return true;
            }
        }
    }
    return false;
}

/* The time between the heartbeats of a member while no partitions move. */
static uint32_t stable_interval_ms(const struct group_shard *shard,
                                   const struct consumer_group *group,
                                   const struct group_member *member)
{
    uint32_t own_ms = group_own_interval_ms(shard->broker, group->name);
    if (own_ms == 0) {
        return MIN((uint32_t)INTERVAL_MS, member->session_ms / 3);
    }

    /* The rebalance timeout runs from a revocation, which the member sees only at a heartbeat. */
    uint32_t timeout_ms = MIN(member->session_ms, member->rebalance_ms);
    return MIN(own_ms, timeout_ms / 2);
}

/* Respond to a heartbeat if its changes are stored. An assignment that is not stored yet is left to
 * the next one. */
static void notify_heartbeat(struct group_shard *shard, const struct consumer_group *group,
                             struct group_member *member)
{
    struct sti_group_poll *call = member->poll;
    bool stored = member->epoch <= group->stored_epoch;
    if (member->awaited_epoch > group->stored_epoch || (call->member_epoch == 0 && !stored)) {
        return;
    }

    if (call->member_epoch > 0 && gets_recreated_topic(group, member)) {
        struct sti_err err;
        sti_err_set(&err, STI_E_UNKNOWN_EPOCH,
                    "a topic was deleted and created again: give up all partitions and join again");
        group_poll_end(shard, member, err.code, &err);
        return;
    }

    bool moving = group->moving > 0 || group->stale || !stored;
    uint32_t interval_ms = stable_interval_ms(shard, group, member);
    call->heartbeat->interval_ms =
        moving ? MIN(interval_ms, (uint32_t)INTERVAL_MOVING_MS) : interval_ms;

    /* After an error a member sends all fields, and expects its whole assignment. */
    bool asks = call->owned != NULL && call->rebalance_timeout_ms != 0;
    if (stored && call->member_epoch >= 0 && (member->epoch != call->member_epoch || asks)) {
        send_assignment(shard, group, member);
        return;
    }

    member->poll = NULL;
    call->unchanged = true;
    call->epoch = call->member_epoch;
    call->member = member->id;
    group_poll_complete(shard->broker, call, STI_OK, NULL);
}

void group_notify_member(struct group_shard *shard, const struct consumer_group *group,
                         struct group_member *member)
{
    if (group_is_heartbeat(member->poll)) {
        notify_heartbeat(shard, group, member);
    } else if (member->epoch != member->poll->member_epoch &&
               member->epoch <= group->stored_epoch) {
        send_assignment(shard, group, member);
    }
}

uint64_t group_response_due(const struct sti_request *request, uint64_t now_us, uint64_t wait_us)
{
    uint64_t deadline = broker_deadline_us(request);
    if (now_us + wait_us <= deadline) {
        return now_us + wait_us;
    }
    if (deadline <= now_us) {
        return now_us;
    }

    /* Leave an eighth of the time for the response to reach the client. */
    return deadline - (deadline - now_us) / 8;
}

void group_call_end(struct sti_group_call *call, int status, int32_t leader,
                    const struct sti_err *err)
{
    call->status = status;
    call->leader_hint = leader;

    if (status != STI_OK) {
        call->err = *err;
        call->retry_after_ms = retry_after(status, call->retry_after_ms);
    }
    call->done(call);
}
