/* kind_classic.c -- runs a classic group in its shard: responds to the waiting calls, keeps the
 * deadlines, and notes which member reads which partition.
 *
 * A member has at most one waiting call, a JOIN or a SYNC. Its session does not end meanwhile. No
 * member sees an assignment, and no static member a new id, before it is stored.
 */
#include "broker/groups/admission.h"

#include <stdlib.h>
#include <string.h>

#include "broker/groups/requests.h"
#include "broker/limits/limits.h"
#include "broker/partition/waits.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { TOPIC_STEPS = 64 /* the work of finding a topic by name: see group_spend */ };

/* ---- responses ----------------------------------------------------------------------------- */

void group_classic_complete(struct broker *broker, struct sti_group_classic *call, int status,
                            const struct sti_err *err)
{
    pthread_mutex_lock(&broker->groups->coordinator.mu);
    group_classic_state(call)->shard = NULL;
    pthread_mutex_unlock(&broker->groups->coordinator.mu);

    call->status = status;
    if (status != STI_OK) {
        call->err = *err;
    }
    if (status == STI_E_UNAVAILABLE) {
        call->retry_after_ms = BROKER_RETRY_AFTER_MS;
    }
    call->done(call);
}

void group_classic_respond(struct group_shard *shard, struct group_member *member, int status,
                           const struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct sti_group_classic *call = member->classic->call;

    member->classic->call = NULL;
    member->session_due_us = sti_now_us(shard->broker->host) + member->session_ms * UINT64_C(1000);
    coordinator_schedule(&shard->base, member->session_due_us);
    group_classic_complete(shard->broker, call, status, err);
}

void group_classic_fail(struct group_shard *shard, struct group_member *member, int32_t leader,
                        const struct sti_err *err)
{
    if (member->classic->call != NULL) {
        member->classic->call->leader_hint = leader;
        group_classic_respond(shard, member, err->code, err);
    }
}

/* The metadata of all members. The caller frees *entries. */
static const struct sti_classic_entry *const *list_members(const struct consumer_group *group,
                                                           struct sti_classic_entry **entries)
{
    *entries = xcalloc(group->member_count + 1u, sizeof **entries + sizeof(void *));

    const struct sti_classic_entry **pointers = (void *)(*entries + group->member_count + 1);
    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct group_member *member = group->members[i];
        const struct sti_classic_entry *metadata =
            group_classic_metadata(member, group->classic->protocol);

        (*entries)[i] = (struct sti_classic_entry){.struct_size = sizeof **entries,
                                                   .len = metadata == NULL ? 0 : metadata->len,
                                                   .data = metadata == NULL ? NULL : metadata->data,
                                                   .name = member->id,
                                                   .instance_id = member->instance_id};
        pointers[i] = &(*entries)[i];
    }

    return pointers;
}

/* Respond to a JOIN or SYNC with the current generation. A leader that has restarted must not
 * assign again. If it cannot be told so, it is told that its predecessor leads. */
static void send_generation(struct group_shard *shard, const struct consumer_group *group,
                            struct group_member *member)
{
    const struct group_classic *classic = group->classic;
    struct sti_group_classic *call = member->classic->call;
    struct sti_classic_result *result = &call->result;
    struct sti_classic_entry *entries = NULL;
    struct sti_err err = {.code = STI_OK};
    char *former_id = member->classic->former_id;

    member->classic->former_id = NULL;
    *result =
        (struct sti_classic_result){.generation = classic->generation,
                                    .member = member->id,
                                    .leader = classic->leader == NULL ? "" : classic->leader->id,
                                    .protocol_type = classic->protocol_type,
                                    .protocol = classic->protocol};

    if (call->operation == STI_CLASSIC_SYNC) {
        result->assignment = member->classic->assignment;
        result->assignment_len = member->classic->assignment_len;
    } else if (former_id != NULL && (call->flags & STI_CLASSIC_CAN_SKIP) == 0) {
        result->leader = former_id;
    } else if (classic->leader == member) {
        result->skip_assignment = former_id != NULL;
        result->members = list_members(group, &entries);
        result->member_count = group->member_count;
    }

    group_classic_respond(shard, member, err.code, &err);
    free(entries);
    free(former_id);
}

/* True if the waiting call of a member can complete once the group is stored. */
static bool awaits_write(const struct consumer_group *group, const struct group_member *member)
{
    const struct group_classic *classic = group->classic;
    return member->classic->call->operation == STI_CLASSIC_JOIN
               ? classic->phase != GROUP_JOINING && member->join_epoch > group->stored_epoch
               : classic->phase == GROUP_STABLE && !group_classic_is_stable(group);
}

static void notify(struct group_shard *shard, struct consumer_group *group)
{
    const struct group_classic *classic = group->classic;
    struct sti_err err;

    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        const struct sti_group_classic *call = member->classic->call;
        if (call == NULL) {
            continue;
        }

        bool syncs = call->operation == STI_CLASSIC_SYNC;
        if (syncs && (classic->phase == GROUP_JOINING || call->generation != classic->generation)) {
            sti_err_set(&err, STI_E_REBALANCE_IN_PROGRESS, "the group is rebalancing: join again");
            group_classic_respond(shard, member, err.code, &err);
        } else if ((syncs ? classic->phase == GROUP_STABLE : classic->phase != GROUP_JOINING) &&
                   !awaits_write(group, member)) {
            send_generation(shard, group, member);
        }
    }
}

/* ---- time ---------------------------------------------------------------------------------- */

/* The next deadline of the phase. */
static uint64_t phase_due(const struct group_classic *classic, uint64_t now)
{
    return classic->delay_due_us > now ? MIN(classic->delay_due_us, classic->phase_due_us)
                                       : classic->phase_due_us;
}

void group_classic_advance(struct group_shard *shard, struct consumer_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    uint64_t now = sti_now_us(shard->broker->host);
    if (group_classic_join_is_over(group, now)) {
        for (uint32_t i = group->member_count, removed = 0; i > 0; i--) {
            if (!group_classic_is_absent(group->members[i - 1])) {
                continue;
            }
            if (!group_may_evict(shard, &removed)) {
                return;
            }

            group_evict(shard, group, group->members[i - 1],
                        "the member has not joined again within the rebalance timeout");
        }

        if (group->member_count > 0) {
            group_classic_next_generation(group, now);
        }
    }

    notify(shard, group);
    coordinator_schedule(&shard->base, phase_due(group->classic, now));
}

static void restart_deadlines(struct consumer_group *group, uint64_t now)
{
    uint32_t longest_ms = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        struct group_member *member = group->members[i];
        member->session_due_us = now + member->session_ms * UINT64_C(1000);
        longest_ms = MAX(longest_ms, MAX(member->session_ms, member->rebalance_ms));
    }

    if (group->classic->phase_due_us != GROUP_NEVER) {
        group->classic->phase_due_us = now + longest_ms * UINT64_C(1000);
    }
}

static uint64_t tick(struct group_shard *shard, struct consumer_group *group, uint64_t now,
                     const struct sti_err *not_serving)
{
    struct group_classic *classic = group->classic;
    struct sti_err not_stored;
    uint64_t due = GROUP_NEVER;

    /* Members cannot renew their deadlines while the shard refuses their calls. */
    if (not_serving != NULL) {
        restart_deadlines(group, now);
    }

    bool sync_is_over = classic->phase != GROUP_JOINING && classic->phase_due_us <= now;
    if (sync_is_over) {
        classic->phase_due_us = GROUP_NEVER;
    }

    /* Backwards, because an eviction moves the last member to the free index. */
    for (uint32_t i = group->member_count, removed = 0; i > 0; i--) {
        struct group_member *member = group->members[i - 1];

        /* As in Kafka, a session does not expire while its JOIN or SYNC waits. */
        bool waits = member->classic->call != NULL;
        uint64_t session_us = waits ? GROUP_NEVER : group_session_due(shard, member, now);

        if (waits && not_serving != NULL) {
            group_classic_fail(shard, member, -1, not_serving);
        } else if (waits && awaits_write(group, member) && classic->store_due_us <= now) {
            sti_err_set(&not_stored, STI_E_UNAVAILABLE, "the group is not stored yet; try again");
            broker_explain_ack_wait(shard->base.part, &not_stored);
            group_classic_fail(shard, member, -1, &not_stored);
        } else if (session_us <= now && group_may_evict(shard, &removed)) {
            group_evict(shard, group, member,
                        "the member has sent no heartbeat within its session timeout");
        } else if (sync_is_over && !member->classic->synced && group_may_evict(shard, &removed)) {
            group_evict(shard, group, member,
                        "the member has not asked for its assignment within the rebalance timeout");
        } else {
            due = MIN(due, session_us);
        }
    }

    group_classic_advance(shard, group);
    return due;
}

static void end_cancelled(struct group_shard *shard, struct consumer_group *group,
                          const struct sti_err *err)
{
    for (uint32_t i = group->member_count, removed = 0; i > 0; i--) {
        struct group_member *member = group->members[i - 1];
        struct sti_group_classic *call = member->classic->call;
        if (call == NULL || !atomic_load(&group_classic_state(call)->cancelled)) {
            continue;
        }

        bool unreachable = call->member_id[0] == '\0' && member->instance_id[0] == '\0';
        if (unreachable && !group_may_evict(shard, &removed)) {
            atomic_store(&shard->cancels, true); /* the next tick continues */
            return;
        }

        group_classic_respond(shard, member, err->code, err);
        if (unreachable) {
            group_evict(shard, group, member, "the client has disconnected before it got its id");
        }
    }
}

/* ---- topics -------------------------------------------------------------------------------- */

/* Read the name of a topic, and add the topic to the group if the member's owner has room for it.
 * `request` must be allowed to describe the topic, or the group would reveal that it exists.
 * That is checked before the lookup, whose time would reveal the topic if a member repeats its
 * name.
 * @return NULL if the group does not have it; an allowed name is then noted as missing */
static struct group_topic *read_topic(struct broker *broker, struct consumer_group *group,
                                      const struct group_member *member,
                                      const struct sti_request *request,
                                      const struct catalog_image *image, struct cursor *in)
{
    char name[GROUP_NAME_MAX + 1];

    get_name(in, name);
    struct pool_account *payer = member->charge.account;

    if (in->failed || name[0] == '\0') {
        return NULL;
    }

    bool allowed = broker_is_authorized(broker, request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, name);
    const struct catalog_topic *catalog = allowed ? catalog_find(image, name) : NULL;
    struct group_topic *topic =
        catalog != NULL &&
                group_topic_check(group, name, catalog->partition_count, payer, NULL) == STI_OK
            ? group_topic_put(group, name, catalog->id, catalog->partition_count, payer)
            : group_find_topic(group, name);
    if (topic == NULL && allowed) {
        group_names_add(&member->classic->missing, name);
    }

    return topic;
}

/* Read the version and the number of topics. Those beyond the limit on names are ignored. */
static int64_t read_count(const struct broker *broker, struct cursor *in)
{
    (void)cursor_get16(in);
    int64_t count = (int32_t)cursor_get32(in);
    return MIN(count, (int64_t)group_names_max(broker));
}

/* Note the subscription and the partitions of a member. Both are in Kafka's consumer protocol,
 * whose versions all begin alike. Malformed bytes are no error: they only matter to the members.
 * The member pays for its subscription, and the client that has sent the assignments for those.
 * That can be any client of the group, so an assignment adds no topic. */
static void note_member(struct group_shard *shard, struct consumer_group *group,
                        struct group_member *member, const struct catalog_image *image)
{
    struct broker *broker = shard->broker;
    const struct sti_classic_entry *metadata =
        group_classic_metadata(member, group->classic->protocol);
    const struct sti_request request = group_member_request(member);
    char name[GROUP_NAME_MAX + 1];
    uint64_t steps = 0;
    struct cursor in = metadata == NULL ? cursor_of_bytes(NULL, 0)
                                        : cursor_of_bytes(metadata->data, metadata->len);

    group_names_free(&member->classic->missing);
    for (int64_t t = read_count(broker, &in); t > 0 && !in.failed; t--, steps += TOPIC_STEPS) {
        struct group_topic *topic = read_topic(broker, group, member, &request, image, &in);
        if (topic != NULL) {
            topic->subscribed = true;
        }
    }

    member->classic->opaque = in.failed;
    group_names_seal(&member->classic->missing, member->charge.account);
    group_spend(shard, &member->charge, steps + (metadata == NULL ? 0 : metadata->len - in.left));

    /* Now the assignment. The count starts again, because it has another payer. */
    steps = member->classic->assignment_len;

    in = cursor_of_bytes(member->classic->assignment, member->classic->assignment_len);
    for (int64_t t = read_count(broker, &in); t > 0 && !in.failed; t--, steps += TOPIC_STEPS) {
        get_name(&in, name);
        struct group_topic *topic = group_find_topic(group, name);

        for (int64_t left = (int32_t)cursor_get32(&in); left > 0 && !in.failed; left--) {
            uint32_t i = cursor_get32(&in);
            if (!in.failed && topic != NULL && i < (uint32_t)topic->count) {
                topic->partitions[i].assignee = topic->partitions[i].target = member;
            }
        }
    }

    group_spend(shard, &group->classic->charge, steps);
}

/* Set `subscribed` and the assignees from the bytes of the members. */
static bool refresh(struct group_shard *shard, struct consumer_group *group,
                    const struct catalog_image *image, enum group_refresh *left)
{
    struct group_classic *classic = group->classic;
    bool consumes = strcmp(classic->protocol_type, GROUP_CONSUMER_TYPE) == 0;

    *left = GROUP_REFRESH_DONE;
    if (classic->phase == GROUP_JOINING) {
        group->stale = false;
        return true;
    }

    for (uint32_t t = 0; classic->parsed_index == 0 && t < group->topic_count; t++) {
        struct group_topic *topic = group->topics[t];
        topic->subscribed = false;
        for (int32_t i = 0; i < topic->count; i++) {
            topic->partitions[i].assignee = topic->partitions[i].target = NULL;
        }
    }

    /* A new topic may be one that a member has named, so all members are read again. */
    if (classic->parsed_index <= group->created_index) {
        classic->parsed_index = image->index + 1;
        classic->parsed_count = 0;
    }

    for (; consumes && classic->parsed_count < group->member_count; classic->parsed_count++) {
        struct group_member *member = group->members[classic->parsed_count];
        if (group_slice_is_over(shard)) {
            *left = GROUP_REFRESH_UNFINISHED;
            return false;
        }
        note_member(shard, group, member, image);
    }

    group->stale = false;
    return true;
}

static void describe(const struct consumer_group *group, struct sti_group_info *info)
{
    info->state = group_classic_is_stable(group) ? STI_GROUP_STABLE : STI_GROUP_REBALANCING;
    info->epoch = group->classic->generation;
    info->kind = STI_GROUP_CLASSIC;
    info->joining = group->classic->phase == GROUP_JOINING;
    info->protocol_type = group->classic->protocol_type;
    info->protocol = group->classic->protocol;
}

static void describe_member(const struct consumer_group *group, const struct group_member *member,
                            struct sti_group_member *info)
{
    const struct sti_classic_entry *metadata =
        group_classic_metadata(member, group->classic->protocol);

    info->epoch = group->classic->generation;
    if (metadata != NULL && group_classic_is_stable(group)) {
        info->metadata = metadata->data;
        info->metadata_len = metadata->len;
        info->assignment = member->classic->assignment;
        info->assignment_len = member->classic->assignment_len;
    }
}

const struct group_kind group_classic_kind = {.rebalances = true,
                                              .loaded = restart_deadlines,
                                              .tick = tick,
                                              .end_cancelled = end_cancelled,
                                              .refresh = refresh,
                                              .advance = group_classic_advance,
                                              .notify = notify,
                                              .fail_member = group_classic_fail,
                                              .remove_member = group_classic_remove,
                                              .describe = describe,
                                              .describe_member = describe_member};
