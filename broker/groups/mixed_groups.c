/* mixed_groups.c -- serves the classic members of a server-driven group, and changes the kind of a
 * group that has members. state/mixed.h has the design.
 *
 * A JOIN or SYNC waits only for the write of the group, never for other members.
 */
#include "broker/groups/admission.h"

#include <stdlib.h>

#include "broker/groups/requests.h"
#include "broker/groups/state/mixed.h"
#include "lib/base/encoding.h"

enum { WAIT_US = 5000000 /* longest wait for the write */ };

/* List the subscribed topics that a client may describe. A classic member gets no error for the
 * others, and must not learn whether they exist.
 * @param hidden  out: some are left out for that reason
 * @return one allocation, which the caller frees; NULL if memory has run out */
static const char **allowed_topics(struct broker *broker, const struct sti_request *request,
                                   const struct group_consumer_subscription *subscription,
                                   uint32_t *count, bool *hidden)
{
    char name[GROUP_NAME_MAX + 1];
    struct cursor in = subscription->topics;
    const char **topics = malloc(subscription->topic_count * sizeof *topics + in.left + 1);

    *count = 0;
    *hidden = false;
    if (topics == NULL) {
        return NULL;
    }

    char *text = (char *)(topics + subscription->topic_count);
    for (uint32_t i = 0; i < subscription->topic_count; i++) {
        get_name(&in, name);
        if (!group_is_topic_name(name)) {
            continue;
        }

        if (broker_is_authorized(broker, request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, name)) {
            size_t len = strlen(name) + 1;
            topics[(*count)++] = memcpy(text, name, len);
            text += len;
        } else {
            *hidden = true;
        }
    }
    return topics;
}

/* ---- the kind of the group ----------------------------------------------------------------- */

int group_check_mixable(struct group_shard *shard, struct consumer_group *group,
                        const struct sti_request *request, const char *instance_id,
                        struct sti_err *err)
{
    /* During a rebalance of a classic group, only the members know who reads what. */
    const struct group_classic *classic = group->classic;
    bool is_settled = classic == NULL || (classic->phase == GROUP_STABLE && !group->stale &&
                                          group->epoch == group->stored_epoch);
    if (is_settled) {
        return STI_OK;
    }

    /* A static member must not wait for the session of its own predecessor to expire. */
    struct group_member *former = group_find_instance(group, instance_id);
    bool awaits_members = classic->phase != GROUP_STABLE;
    if (awaits_members && former != NULL && (former->classic != NULL || former->paused)) {
        group_set_cause(group, request);
        group_evict(shard, group, former, NULL);
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host));
    }

    if (group->member_count == 0) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_UNAVAILABLE, "group %.80s is rebalancing; try again",
                       group->name);
}

/* Give a member of a classic group its subscription, unless memory has run out. */
static void subscribe(struct group_shard *shard, struct consumer_group *group,
                      struct group_member *member)
{
    const struct sti_request request = group_member_request(member);
    struct group_consumer_subscription subscription;
    uint32_t count;
    bool hidden; /* it is noted at the JOIN that every member must send now */

    (void)group_mixed_subscription(group, member, &subscription);
    const char **topics = allowed_topics(shard->broker, &request, &subscription, &count, &hidden);
    if (topics != NULL) {
        (void)group_subscribe(group, member, topics, count, member->charge.account);
    }

    shard->steps += (uint64_t)subscription.topic_count * GROUP_FIND_STEPS;
    free((void *)topics);
}

static void log_kind(const struct group_shard *shard, const struct consumer_group *group)
{
    sti_log(shard->broker->host, STI_LOG_INFO, "group_protocol_changed",
            "the group has changed its protocol, and keeps its members",
            STI_F_STR("group", group->name),
            STI_F_STR("protocol", group->classic != NULL ? "classic" : "consumer"),
            STI_F_UINT("members", group->member_count));
}

int group_make_mixed(struct group_shard *shard, struct consumer_group *group, struct sti_err *err)
{
    int rc = group_mixed_check(group, group_names_max(shard->broker), err);
    if (rc != STI_OK) { /* librdkafka shows only "The group id does not exist" */
        sti_log(shard->broker->host, STI_LOG_WARN, "group_type_mismatch", err->msg,
                STI_F_STR("group", group->name));
        return rc;
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        subscribe(shard, group, group->members[i]);
    }
    group_mixed_begin(group, sti_now_us(shard->broker->host));

    for (uint32_t i = group->member_count; i > 0; i--) {
        if (group->members[i - 1]->subscription == NULL) {
            group_evict(shard, group, group->members[i - 1], "out of memory");
        }
    }

    log_kind(shard, group);
    group_mark_dirty(shard, group);
    return STI_OK;
}

void group_mixed_advance(struct group_shard *shard, struct consumer_group *group)
{
    if (group_mixed_is_over(group)) {
        group_mixed_end(group, sti_now_us(shard->broker->host));
        log_kind(shard, group);
    }
}

/* ---- responses ----------------------------------------------------------------------------- */

static bool is_assigned(const struct group_partition *p, const struct group_member *member)
{
    return p->assignee == member && p->revoke_epoch == 0;
}

/* Encode the assignment for the waiting SYNC of a member: see state/consumer_protocol.h. */
static void put_assignment(struct buffer *out, struct broker *broker,
                           const struct consumer_group *group, const struct group_member *member)
{
    uint32_t topic_count = 0;

    buffer_put16(out, member->classic->version);
    size_t count_pos = out->len;
    buffer_put32(out, 0);

    for (uint32_t t = 0; t < group->topic_count; t++) {
        const struct group_topic *topic = group->topics[t];
        uint32_t count = 0;
        for (int32_t i = 0; i < topic->count; i++) {
            count += is_assigned(&topic->partitions[i], member);
        }

        /* A static member may have replaced one with other permissions. */
        if (count == 0 || !broker_is_authorized(broker, member->classic->call->request,
                                                STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, topic->name)) {
            continue;
        }

        topic_count++;
        put_text(out, topic->name);
        buffer_put32(out, count);
        for (int32_t i = 0; i < topic->count; i++) {
            if (is_assigned(&topic->partitions[i], member)) {
                buffer_put32(out, (uint32_t)i);
            }
        }
    }

    buffer_put32(out, UINT32_MAX); /* no user data */
    if (!out->failed) {
        store_be32(out->data + count_pos, topic_count);
    }
}

void group_mixed_notify(struct group_shard *shard, struct consumer_group *group,
                        struct group_member *member)
{
    struct sti_group_classic *call = member->classic->call;
    bool syncs = call->operation == STI_CLASSIC_SYNC;
    struct buffer assignment = {.len = 0};
    struct sti_err err = {.code = STI_OK};

    if (member->awaited_epoch > group->stored_epoch ||
        (syncs && member->epoch > group->stored_epoch)) {
        return;
    }

    if (syncs) {
        put_assignment(&assignment, shard->broker, group, member);
        group_mixed_synced(group, member, sti_now_us(shard->broker->host));
        shard->steps += group_scan_steps(group);
    }
    if (assignment.failed) {
        sti_err_set(&err, STI_E_UNAVAILABLE, "out of memory");
    }

    /* No member is the leader, so none computes an assignment. */
    const char *preferred = member->classic->protocols[0].name;
    call->result = (struct sti_classic_result){
        .generation = member->classic->generation,
        .member = member->id,
        .leader = "",
        .protocol_type = GROUP_CONSUMER_TYPE,
        .protocol = syncs && call->protocol != NULL ? call->protocol : preferred,
        .assignment = assignment.data,
        .assignment_len = (uint32_t)assignment.len};
    group_classic_respond(shard, member, err.code, &err);

    free(assignment.data);
    group_mark_dirty(shard, group); /* also because it may become classic now */
}

void group_mixed_wait(struct group_shard *shard, struct consumer_group *group,
                      struct group_member *member)
{
    /* The member sends no heartbeats meanwhile. The response restarts its session. */
    member->poll_due_us = sti_now_us(shard->broker->host) + WAIT_US;
    member->session_due_us = member->poll_due_us + member->session_ms * UINT64_C(1000);
    group_mixed_notify(shard, group, member);
}

/* ---- JOIN ---------------------------------------------------------------------------------- */

/* A JOIN, and the poll that it stands for. */
struct join {
    struct sti_group_classic *call;
    struct group_consumer_subscription subscription;
    struct sti_group_poll view;
    struct group_times times;
    uint64_t rules; /* group_rules_version before its topics were authorized */
    bool has_hidden_topics;
    bool changes; /* the record of the member changes, even if its topics do not */
};

/* True if a JOIN has the timeouts and the protocols that are stored for its member. */
static bool is_unchanged(const struct join *join, const struct group_member *member)
{
    const struct group_classic_member *classic = member->classic;
    bool same = member->session_ms == join->times.session_ms &&
                member->rebalance_ms == join->times.rebalance_ms &&
                classic->version == join->subscription.version &&
                classic->protocol_count == join->call->entry_count;

    for (uint32_t i = 0; same && i < classic->protocol_count; i++) {
        same = strcmp(classic->protocols[i].name, join->call->entries[i]->name) == 0;
    }
    return same;
}

static int join_admit(struct group_shard *shard, struct consumer_group *group,
                      const struct group_member *member, struct join *join,
                      struct pool_account *payer, struct sti_err *err)
{
    struct sti_group_classic *call = join->call;
    bool is_classic = member != NULL && member->classic != NULL;

    int rc = group_check_room(is_classic ? &member->classic->charge : NULL, payer,
                              group_mixed_protocols_cost(call->entries, call->entry_count), err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The id must not count as a second member. After a refusal, the client gets a new one. */
    struct group_pending **pending = group_pending_find(group, call->member_id);
    if (pending != NULL) {
        group_pending_remove(group, pending);
    }

    rc = group_admit_poll(shard, group, &join->view, join->changes, payer, err);
    call->retry_after_ms = join->view.retry_after_ms;
    return rc;
}

/* Set or clear `reported` in the partitions that the member still reads. */
static void mark_owned(const struct consumer_group *group, const struct join *join, bool reported)
{
    struct group_partition_list owned = join->subscription.owned;
    for (struct group_partition *p; (p = group_next_listed(group, &owned)) != NULL;) {
        p->reported = reported;
    }
}

static int join_run(struct group_shard *shard, struct consumer_group *group, struct join *join,
                    const struct group_joiner *joiner, struct group_member **out,
                    struct sti_err *err)
{
    const struct sti_group_classic *call = join->call;
    struct group_member *member = *out;
    uint32_t revoking = 0;

    if (member != NULL && call->member_id[0] == '\0') {
        group_fence(shard, group, member);
    } else if (member != NULL && member->revoking > 0) {
        /* A member that joins has no assignment on its way. So it releases what it does not list,
         * even if it has not heard of the revocation. */
        revoking = member->revoking;
        join->view.member_epoch = member->notified_epoch = member->epoch;
        mark_owned(group, join, true);
    }

    const char *id = call->member_id[0] == '\0' ? joiner->new_id : call->member_id;
    int rc = group_run_poll(shard->broker, group, &join->view, &join->times, id, joiner->payer, out,
                            err);
    if (revoking > 0) {
        mark_owned(group, join, false);
    }
    if (rc != STI_OK) {
        return rc;
    }

    member = *out;
    group_mixed_set_protocols(member, call->entries, call->entry_count);
    member->classic->version = join->subscription.version;
    member->dropped = 0; /* that of a predecessor */
    if (join->changes) {
        member->join_epoch = group_raise_epoch(group);
    }

    member->classic->joined_rules = join->rules;
    if (member->classic->has_hidden_topics != join->has_hidden_topics) {
        member->classic->has_hidden_topics = join->has_hidden_topics;
        member->classic->synced_epoch = 0; /* so that its SYNC stores the change */
    }

    group_mixed_joined(group, member, member->revoking < revoking);
    return STI_OK;
}

int group_mixed_join(struct group_shard *shard, struct consumer_group *group,
                     struct sti_group_classic *call, const struct group_joiner *joiner,
                     struct group_member **member, struct sti_err *err)
{
    struct sti_group_heartbeat heartbeat = {.struct_size = sizeof heartbeat};
    const struct sti_classic_entry *preferred = call->entries[0];
    bool continues = *member != NULL && call->member_id[0] != '\0';
    struct join join = {.call = call,
                        .view = {.struct_size = sizeof join.view,
                                 .request = call->request,
                                 .group = call->group,
                                 .member_id = continues ? call->member_id : "",
                                 .instance_id = call->instance_id,
                                 .heartbeat = &heartbeat},
                        .times = {.now_us = joiner->now_us,
                                  .session_ms = (uint32_t)call->session_timeout_ms,
                                  .rebalance_ms = group_classic_rebalance_ms(call)}};

    if (!group_parse_subscription(preferred->data, preferred->len, &join.subscription)) {
        return sti_err_set(err, STI_E_PRECONDITION, "the subscription of the member is malformed");
    }
    if (join.subscription.topic_count > group_names_max(shard->broker)) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "a member of group %.80s subscribes to at most %u topics", group->name,
                           group_names_max(shard->broker));
    }

    join.changes = !continues || !is_unchanged(&join, *member);
    join.rules = group_rules_version(shard->broker);
    join.view.topics = allowed_topics(shard->broker, call->request, &join.subscription,
                                      &join.view.topic_count, &join.has_hidden_topics);
    if (join.view.topics == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }

    int rc = join_admit(shard, group, *member, &join, joiner->payer, err);
    if (rc == STI_OK) {
        rc = join_run(shard, group, &join, joiner, member, err);
    }

    free((void *)join.view.topics);
    return rc;
}
