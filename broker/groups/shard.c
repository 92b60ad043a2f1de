/* shard.c -- loads and unloads a shard as leadership changes, and expires sessions and groups.
 *
 * Each shard has one timer. It fires at the next deadline of a member, and at least once a second
 * while there are groups. Each tick also checks the leadership and the topics. It leaves the refresh
 * of each group to a task, which takes turns with the calls of clients.
 *
 * A session must not expire while its member cannot reach the coordinator. So all sessions restart
 * while the node is cut off from the cluster, and after a pause of this process: see excuse_pause.
 */
#include "broker/groups/shard.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "broker/users/users.h"

enum {
    LATE_US = 500000,  /* a timer that is this late indicates a pause of the process */
    SEARCH_FREE = 256, /* a search for cancelled polls that visits no more needs no pause */
    ROOM_RECORDS = 8,  /* a load checks the memory of the node after this many records */
    DAY_MS = 86400000
};

/* ---- roles --------------------------------------------------------------------------------- */

/* A load passes through all earlier states of its partition, and a client can have filled its share
 * in each partition at another time. So only one load at a time may exceed broker.group_bytes_max. */
static bool load_has_room(struct grp_shard *shard)
{
    struct brk_groups *groups = shard->broker->groups;
    struct grp_shard *none = NULL;
    if (shard->base.replay.records % ROOM_RECORDS != 0 ||
        atomic_load(&groups->overdrawing) == shard) {
        return true;
    }
    struct pool_account *nobody = pool_open(&groups->state, "");
    bool fits = nobody != NULL && pool_overdraw(nobody, 1) == POOL_OK;
    if (fits) {
        pool_give(nobody, 1);
    }
    pool_close(nobody);
    return fits || atomic_compare_exchange_strong(&groups->overdrawing, &none, shard);
}

/* Let the next load exceed the limit, if this one has. */
static void overdraft_end(struct grp_shard *shard)
{
    (void)atomic_compare_exchange_strong(&shard->broker->groups->overdrawing, &shard, NULL);
}

static int replay(struct coordinator_shard *base, const struct sti_batch_header *header,
                  const struct sti_record *record, struct sti_err *err)
{
    struct grp_shard *shard = grp_shard_of(base);
    return load_has_room(shard) ? grp_replay(shard, header, record, err) : STI_E_THROTTLED;
}

/* Fail all waiting polls and queued commits, and free the groups. */
static void unload(struct coordinator_shard *base, int32_t leader, const struct sti_err *err)
{
    struct grp_shard *shard = grp_shard_of(base);
    overdraft_end(shard);
    GRP_FOR_EACH (group, &shard->groups) {
        for (uint32_t k = 0; k < group->member_count; k++) {
            shard->kinds[group->kind]->fail_member(shard, group->members[k], leader, err);
        }
    }
    grp_fail_commits(shard, err->code, leader, err);
    grp_txn_clear(shard);
    grp_changes_reset(shard, NULL);
    grp_clear(&shard->groups);
    shard->sent_groups = NULL;
    grp_lags_clear(shard);
}

static bool is_idle(struct coordinator_shard *base)
{
    return list_is_empty(&grp_shard_of(base)->writing);
}

static bool may_load(struct coordinator_shard *base)
{
    return atomic_load(&base->coordinator->broker->groups->overdrawing) == NULL;
}

/* Start serving after the replay. If `status` is an error, unload and retry later. */
static bool loaded(struct coordinator_shard *base, int status, const struct sti_err *err)
{
    struct grp_shard *shard = grp_shard_of(base);
    uint64_t now = sti_now_us(shard->broker->host);
    struct sti_err end_err;
    if (status == STI_OK && (status = grp_read_end(&shard->groups, &end_err)) != STI_OK) {
        err = &end_err;
    }
    overdraft_end(shard);
    if (status == STI_E_THROTTLED) { /* see load_has_room; the timer starts it again */
        grp_txn_clear(shard);
        grp_clear(&shard->groups);
        coordinator_schedule(base, now + BRK_JOURNAL_WAIT_US);
        return false;
    }
    if (status != STI_OK) {
        sti_log(shard->broker->host, STI_LOG_ERROR, "groups_not_loaded", err->msg,
                STI_F_INT("partition", base->index), STI_F_STR("code", sti_status_name(status)));
        coordinator_reload(base, GRP_TICK_US);
        return false;
    }
    shard->evict_end = 0;
    shard->changes.since_index = 0; /* the next tick refreshes all groups */
    GRP_FOR_EACH (group, &shard->groups) {
        /* The last members may have read any of the topics. */
        for (uint32_t t = 0; group->member_count == 0 && t < group->topic_count; t++) {
            group->topics[t]->used_ms = group->active_ms;
        }
        shard->kinds[group->kind]->loaded(group, now);
    }
    if (shard->groups.by_name.count > 0) {
        sti_log(shard->broker->host, STI_LOG_INFO, "groups_loaded",
                "this node now coordinates these groups", STI_F_INT("partition", base->index),
                STI_F_UINT("groups", shard->groups.by_name.count),
                STI_F_UINT("records", base->replay.records),
                STI_F_UINT("skipped", base->replay.skipped),
                STI_F_UINT("ms", (now - base->replay.started_us) / 1000));
        coordinator_schedule(base, now);
    }
    return true;
}

/* ---- topics -------------------------------------------------------------------------------- */

/* True if the topics of a member are authorized and matched, except perhaps for new ones. */
static bool is_settled(struct broker *broker, const struct grp_member *member)
{
    return member->subscription->checked_index != 0 && member->subscription->named_index != 0 &&
           !grp_has_old_rules(broker, member);
}

/* Match the subscriptions of all members, or of those that are not settled. A member whose topics are
 * forbidden is removed. So is one whose owner has no room for them: it would miss their records.
 * @return false if a subscription must wait for the next slice */
static bool match_members(struct grp_shard *shard, struct grp_group *group,
                          const struct cat_image *image, bool with_settled)
{
    struct sti_err err;
    bool all = true;
    for (uint32_t i = 0, removed = 0; i < group->member_count; i++) {
        struct grp_member *member = group->members[i];
        int rc = with_settled || !is_settled(shard->broker, member)
                     ? grp_match_topics(shard, group, member, image, &err)
                     : STI_OK;
        all = all && rc != STI_E_THROTTLED;
        if (rc != STI_E_RESOURCE_EXHAUSTED && rc != STI_E_CONFIG && rc != STI_E_PERMISSION_DENIED) {
            continue;
        }
        if (!grp_may_evict(shard, &removed)) {
            return false;
        }
        if (member->poll != NULL && grp_is_heartbeat(member->poll)) {
            member->poll->heartbeat->topic_denied = rc == STI_E_PERMISSION_DENIED;
        }
        if (member->poll != NULL) {
            grp_poll_end(shard, member, rc, &err);
        }
        grp_evict(shard, group, member, err.msg);
        i--;
    }
    return all;
}

/* Call the plugin that the members ask for, or else that of this node, if it has one. */
static int plugin_assign(struct brk_groups *groups, struct grp_group *group, struct sti_err *err)
{
    groups->assigning++; /* first, so that a reload either waits for this call or is seen */
    const struct sti_binding *plugins = groups->assignors->of;
    enum grp_assignor assignor = grp_assignor_of(group);
    assignor = plugins[assignor].vtable != NULL ? assignor : GRP_ASSIGNOR_DEFAULT;
    groups->wanted[assignor] = true;
    int rc = plugins[assignor].vtable != NULL ? grp_assign(group, &plugins[assignor], err) : STI_OK;
    groups->assigning--;
    return rc;
}

/* Compute the assignment of a stale group. @return false if the plugin has failed */
static bool assign(struct grp_shard *shard, struct grp_group *group, const struct cat_image *image)
{
    struct broker *broker = shard->broker;
    struct sti_err err;
    group->prepaid = false;
    group->assigned_epoch = group->epoch;
    grp_mark_subscribed(group);
    bool failed = plugin_assign(broker->groups, group, &err) != STI_OK;
    if (failed) {
        sti_log(broker->host, STI_LOG_ERROR, "group_not_assigned", err.msg,
                STI_F_STR("group", group->name));
    }
    /* A topic can have grown since a search that took several slices has found it. */
    for (uint32_t t = 0; t < group->topic_count && !group->stale; t++) {
        const struct grp_topic *topic = group->topics[t];
        const struct cat_topic *cat = topic->subscribed ? cat_find(image, topic->name) : NULL;
        group->stale = cat != NULL && topic->count < cat->partition_count;
    }
    return !failed;
}

/* Drop the deleted topics. If a topic has new partitions, its subscriptions are matched again, which
 * adds them at the cost of the members. @return false if that has to wait for time or quota */
static bool follow_topics(struct grp_shard *shard, struct grp_group *group,
                          const struct cat_image *image)
{
    bool grown = false;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct grp_topic *topic = group->topics[t];
        const struct cat_topic *cat = cat_find(image, topic->name);
        if (cat != NULL && brk_id_is_zero(topic->id)) {
            memcpy(topic->id, cat->id, sizeof topic->id);
        }
        if (cat != NULL && memcmp(cat->id, topic->id, sizeof topic->id) == 0) {
            topic->matched = topic->subscribed && topic->count < cat->partition_count;
            grown = grown || topic->matched;
        } else if (!grp_slice_is_over(shard) && grp_rewrite_wait_ms(shard->broker, group) == 0) {
            if (topic->subscribed && group->classic != NULL) { /* its name is missing now */
                group->classic->parsed_index = MIN(group->classic->parsed_index, UINT64_C(1));
            }
            grp_delete_topic(shard, group, topic);
            t--;
        } else {
            return false;
        }
    }
    for (struct grp_subscription *s = group->subscriptions; grown && s != NULL; s = s->next) {
        for (uint32_t i = 0; s->checked_index != 0 && i < s->match_count; i++) {
            s->checked_index = s->matches[i]->matched ? 0 : s->checked_index;
        }
    }
    return true;
}

bool grp_refresh(struct grp_shard *shard, struct grp_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    const struct cat_image *image = cat_get(shard->broker->catalog);
    uint64_t created_index = grp_last_created(shard, image);
    (void)grp_skip_new_topics(shard, group, image);
    /* A refresh of several slices would never end if each new topic made it start again. */
    group->created_index = grp_is_unfinished(group) ? group->created_index : created_index;
    shard->spender[0] = '\0';
    enum grp_refresh left = GRP_REFRESH_UNFINISHED;
    bool done = follow_topics(shard, group, image) &&
                shard->kinds[group->kind]->refresh(shard, group, image, &left);
    cat_unref(image);
    if (left == GRP_REFRESH_UNFINISHED) {
        grp_set_unfinished(group);
    } else {
        group->refresh = left;
    }
    group->stale = group->stale || !done || group->created_index < created_index;
    group->refresh_serial = done ? ++shard->refresh_serial : group->refresh_serial;
    if (grp_is_unfinished(group) && grp_slice_is_over(shard)) {
        grp_refresh_later(shard, group, shard->spender);
    } else if (grp_is_unfinished(group) || group->created_index < created_index) {
        coordinator_schedule(&shard->base, MAX(shard->round_us, sti_now_us(shard->broker->host)));
    }
    return done;
}

/* The task of grp_refresh_later. Its group may be gone. */
struct refresh {
    struct sti_task task;
    struct grp_shard *shard;
    char group[];
};

static void refresh_run(struct sti_task *task)
{
    struct refresh *refresh = STI_CONTAINER_OF(task, struct refresh, task);
    struct grp_shard *shard = refresh->shard;
    struct grp_group *group =
        shard->base.state == COORDINATOR_SERVING ? grp_find(&shard->groups, refresh->group) : NULL;
    free(refresh);
    if (group != NULL) {
        group->refresh_queued = false;
        shard->run_refresh(shard, group);
    }
}

void grp_run_refresh(struct grp_shard *shard, struct grp_group *group)
{
    if (group->cause != NULL && !grp_follows_topics(group)) {
        const struct sti_request cause = grp_cause_request(group->cause);
        brk_journal_measure(&shard->base.calls, &cause);
    }
    shard->on_executor = true;
    (void)grp_refresh(shard, group);
    shard->on_executor = false;
    grp_mark_dirty(shard, group);
}

void grp_refresh_later(struct grp_shard *shard, struct grp_group *group, const char *owner)
{
    if (group->refresh_queued) {
        return;
    }
    size_t len = strlen(group->name) + 1;
    struct refresh *refresh = malloc(sizeof *refresh + len);
    if (refresh == NULL) {
        grp_set_unfinished(group);
        return;
    }
    *refresh = (struct refresh){.task.run = refresh_run, .shard = shard};
    memcpy(refresh->group, group->name, len);
    group->refresh_queued = true;
    const struct grp_charge *payer =
        group->member_count > 0 ? &group->members[0]->charge : &group->charge;
    char name[CLIENT_NAME_SIZE];
    owner = owner[0] != '\0' ? owner : grp_owner(payer);
    const struct sti_request request = {
        .principal = grp_follows_topics(group) ? grp_second_account(owner, name) : owner};
    coordinator_enqueue(&shard->base, &request, &refresh->task);
}

/* ---- time ---------------------------------------------------------------------------------- */

bool grp_may_evict(struct grp_shard *shard, uint32_t *removed)
{
    if (*removed > 0 && grp_slice_is_over(shard)) {
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host));
        return false;
    }
    ++*removed;
    return true;
}

void grp_evict(struct grp_shard *shard, struct grp_group *group, struct grp_member *member,
               const char *reason)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    const struct sti_request request = grp_member_request(member);
    struct sti_err err;
    sti_log(shard->broker->host, reason == NULL ? STI_LOG_INFO : STI_LOG_WARN,
            reason == NULL ? "group_member_left" : "group_member_removed",
            reason == NULL ? "a member has left its group" : reason,
            STI_F_STR("group", group->name), STI_F_STR("member", member->id),
            STI_F_STR("client_id", member->client_id), STI_F_STR("host", member->host),
            STI_F_STR("principal", request.principal));
    grp_churn_depart(&group->churn, member->client_id, member->host, reason != NULL,
                     sti_now_us(shard->broker->host));
    sti_err_set(&err, STI_E_UNKNOWN_MEMBER, "group %s: %s", group->name,
                reason == NULL ? "the member has left" : reason);
    shard->kinds[group->kind]->fail_member(shard, member, -1, &err);
    if (reason != NULL) {
        grp_set_cause(group, &request);
    }
    shard->steps += grp_scan_steps(group);
    shard->kinds[group->kind]->remove_member(group, member, sti_now_us(shard->broker->host));
    if (group->member_count == 0) {
        group->active_ms = brk_clock_stamp(shard->broker);
    }
    grp_mark_dirty(shard, group);
}

int grp_change_protocol(struct grp_shard *shard, struct grp_group *group,
                        const struct sti_request *request, const char *instance_id,
                        struct sti_err *err)
{
    struct grp_member *former = grp_find_instance(group, instance_id);
    if (former != NULL && (former->classic != NULL || former->paused)) {
        grp_set_cause(group, request);
        grp_evict(shard, group, former, NULL);
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host));
    }
    if (group->member_count == 0) {
        return STI_OK;
    }
    const char *protocol = group->classic != NULL ? "classic" : "consumer";
    uint64_t now_us = sti_now_us(shard->broker->host);
    if (group->waiter_logged_us == 0 || now_us >= group->waiter_logged_us + GRP_WAITER_LOG_US) {
        group->waiter_logged_us = now_us;
        sti_log(
            shard->broker->host, STI_LOG_WARN, "group_member_waits",
            "a consumer with another group.protocol waits until all members have left its group",
            STI_F_STR("group", group->name), STI_F_STR("protocol", protocol),
            STI_F_UINT("members", group->member_count), STI_F_STR("client_id", request->client_id),
            STI_F_STR("peer", request->peer));
    }
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "group %.80s still has members with group.protocol=%s; try again",
                       group->name, protocol);
}

/* Return the error of the last write if a member without partitions waits for it, else NULL. The
 * first poll of a member succeeds, because an error does not carry the member's id. */
static const struct sti_err *wait_error(const struct grp_shard *shard,
                                        const struct grp_group *group,
                                        const struct sti_group_poll *poll)
{
    bool waits =
        poll->member_id[0] != '\0' && poll->owned_count == 0 && group->epoch != group->stored_epoch;
    return waits && shard->failure.code != STI_OK ? &shard->failure : NULL;
}

void grp_evict_denied(struct grp_shard *shard, struct grp_group *group)
{
    struct broker *broker = shard->broker;
    const struct pool_account *allowed = NULL;
    /* Only rules that the cluster manages are known to depend on the principal alone. */
    if (brk_managed_auth(broker) == NULL || brk_check_serving(broker, NULL) != STI_OK) {
        return;
    }
    for (uint32_t i = 0, removed = 0; i < group->member_count; i++) {
        struct grp_member *member = group->members[i];
        if (grp_has_old_rules(broker, member)) {
            grp_set_unfinished(group);
        }
        if (member->charge.account == allowed || grp_owner(&member->charge)[0] == '\0') {
            continue;
        }
        const struct sti_request request = grp_member_request(member);
        if (brk_is_authorized(broker, &request, STI_OP_READ, STI_RESOURCE_GROUP, group->name)) {
            allowed = member->charge.account;
            continue;
        }
        if (!grp_may_evict(shard, &removed)) {
            shard->denied_left = true;
            return;
        }
        if (member->poll != NULL) {
            struct sti_err err;
            sti_err_set(&err, STI_E_PERMISSION_DENIED,
                        "%.60s was deleted, or may no longer read group %.120s", request.principal,
                        group->name);
            grp_poll_end(shard, member, STI_E_PERMISSION_DENIED, &err);
        }
        grp_evict(shard, group, member, "the user was deleted, or may no longer read the group");
        i--;
    }
}

/* Move the deadlines of a group after a tick that is `late_us` late. A busy node looks like a paused
 * one, and clients can make it busy. So a session restarts only once without a call of its member.
 * After that, and for all other deadlines, only the lost time is added. */
static void excuse_pause(struct grp_group *group, uint64_t now, uint64_t late_us)
{
    uint64_t longest = now;
    for (uint32_t i = 0; i < group->member_count; i++) {
        struct grp_member *member = group->members[i];
        uint64_t session = now + member->session_ms * UINT64_C(1000);
        uint64_t rebalance = session + member->rebalance_ms * UINT64_C(1000);
        bool is_silent = member->session_due_us == member->excused_us;
        member->session_due_us = member->excused_us =
            is_silent ? MIN(member->session_due_us + late_us, session) : session;
        if (member->revoke_due_us != GRP_NEVER) {
            member->revoke_due_us = MIN(member->revoke_due_us + late_us, rebalance);
        }
        longest = MAX(longest, rebalance);
    }
    if (group->classic != NULL && group->classic->phase_due_us != GRP_NEVER) {
        group->classic->phase_due_us = MIN(group->classic->phase_due_us + late_us, longest);
    }
}

static uint64_t check_timeouts(struct grp_shard *shard, struct grp_group *group, uint64_t now,
                               const struct sti_err *not_serving)
{
    uint64_t due = GRP_NEVER;
    for (uint32_t i = 0, removed = 0; i < group->member_count; i++) {
        struct grp_member *member = group->members[i];
        if (not_serving != NULL) {
            uint64_t session = now + member->session_ms * UINT64_C(1000);
            member->session_due_us = MAX(member->session_due_us, session);
            if (member->revoke_due_us != GRP_NEVER) {
                member->revoke_due_us = session + member->rebalance_ms * UINT64_C(1000);
            }
        }
        uint64_t session_us = grp_session_due(shard, member, now);
        if (MIN(session_us, member->revoke_due_us) <= now && grp_may_evict(shard, &removed)) {
            grp_evict(shard, group, member,
                      session_us <= now
                          ? "the member has not polled within its session timeout"
                          : "the member has not released a partition within its rebalance timeout");
            i--;
            continue;
        }
        if (member->poll != NULL && member->poll_due_us <= now) {
            const struct sti_err *err =
                not_serving != NULL ? not_serving : wait_error(shard, group, member->poll);
            grp_poll_end(shard, member, err == NULL ? STI_OK : err->code, err);
        }
        due = MIN(due, session_us);
        due = MIN(due, member->revoke_due_us);
        if (member->poll != NULL) {
            due = MIN(due, member->poll_due_us);
        }
    }
    return due;
}

/* In a group with members, delete the offsets of topics that were unused for the retention time.
 * The log does not record when a subscription ended, so a new coordinator first waits a day. */
static void expire_topics(struct grp_shard *shard, struct grp_group *group, int64_t now_ms,
                          bool trusted)
{
    const struct broker *broker = shard->broker;
    int64_t retention_ms = broker->groups->conf->retention_ms;
    int64_t loaded_ms =
        (int64_t)((sti_now_us(broker->host) - shard->base.replay.started_us) / 1000);
    bool may_expire = loaded_ms >= MIN(retention_ms, DAY_MS) && !group->stale && trusted;
    /* The topics of classic members are known only if they use the consumer protocol. */
    bool reads_any =
        group->classic != NULL && strcmp(group->classic->protocol_type, GRP_CONSUMER_TYPE) != 0;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct grp_topic *topic = group->topics[t];
        if (reads_any || grp_is_read(topic)) {
            topic->used_ms = trusted ? now_ms : brk_clock_stamp(shard->broker);
        } else if (may_expire && topic->used_ms < now_ms - retention_ms && grp_has_offsets(topic) &&
                   !grp_has_pending_commits(topic)) {
            struct sti_group_call *call = grp_tombstones(group, topic, NULL);
            if (call != NULL) {
                sti_log(broker->host, STI_LOG_INFO, "group_topic_expired",
                        "the group has not read the topic for offsets_retention_ms: its offsets "
                        "are deleted",
                        STI_F_STR("group", group->name), STI_F_STR("topic", topic->name));
                topic->used_ms = now_ms; /* do not queue them again while they are written */
                grp_commit(shard, call);
            }
        }
    }
}

/* Delete the groups that were unused for the retention time. Free empty ones from failed calls. */
static void expire(struct grp_shard *shard, uint64_t now)
{
    static const uint8_t any[16];
    const struct broker *broker = shard->broker;
    int64_t now_ms;
    bool trusted = brk_clock_read(shard->broker, &now_ms);
    int64_t since_ms = now_ms - broker->groups->conf->retention_ms;
    LIST_FOR_EACH_SAFE (group, &shard->groups.all, struct grp_group, node) {
        if (!group->stale) {
            grp_topics_trim(group);
        }
        if (group->member_count > 0) {
            expire_topics(shard, group, now_ms, trusted);
        }
        grp_expire_callers(group, now);
        if (group->member_count > 0 || group->deleting || list_is_linked(&group->turn) ||
            !list_is_empty(&group->txn_commits)) {
            continue;
        }
        if (grp_is_empty(group)) {
            grp_drop(&shard->groups, group);
            continue;
        }
        if (group->active_ms >= since_ms || !trusted) {
            continue;
        }
        struct sti_group_call *call = grp_internal_call(group->name, "", any, 0, 0, NULL);
        if (call != NULL) {
            sti_log(broker->host, STI_LOG_INFO, "group_expired",
                    "the group was not used for offsets_retention_ms: its offsets are deleted",
                    STI_F_STR("group", group->name));
            call->operation = STI_GROUP_DELETE;
            grp_delete(shard, group, call);
        }
    }
}

/* Queue the refresh of a group, if it needs one. @return true if that is left to the next round */
static bool plan_refresh(struct grp_shard *shard, struct grp_group *group,
                         const struct cat_image *image, bool is_round)
{
    bool waits = grp_is_unfinished(group) || group->moving > 0;
    if (image->index != shard->changes.since_index &&
        (!is_round || grp_is_concerned(shard, group, image))) {
        bool was_idle = !waits && !group->stale && shard->changes.since_index != 0;
        group->refresh = is_round && was_idle ? GRP_REFRESH_NEW_TOPICS : group->refresh;
        waits = true;
    }
    if ((waits && is_round) || (group->stale && !grp_is_unfinished(group))) {
        grp_refresh_later(shard, group, "");
        return false;
    }
    return waits;
}

static uint64_t tick(struct coordinator_shard *base, uint64_t *visited)
{
    struct grp_shard *shard = grp_shard_of(base);
    uint64_t now = sti_now_us(shard->broker->host), due = now + GRP_TICK_US;
    struct sti_err err;
    int32_t leader;
    const struct sti_err *not_serving =
        coordinator_check_serving(base, &leader, &err) == STI_OK ? NULL : &err;
    const struct cat_image *image = cat_get(shard->broker->catalog);
    bool is_round = now >= shard->round_us;
    bool expires = now >= shard->expire_us;
    bool checks_rights = expires || shard->denied_left;
    shard->denied_left = false;
    if (atomic_exchange(&shard->cancels, false)) {
        grp_end_cancelled_polls(shard);
    }
    grp_txn_settle(shard, true);
    if (not_serving == NULL) {
        grp_evict_transactions(shard, now);
    }
    GRP_FOR_EACH (group, &shard->groups) {
        *visited += 1u + group->member_count;
        if (checks_rights && not_serving == NULL) {
            grp_evict_denied(shard, group);
        }
        if (now > base->tick_due_us + LATE_US) {
            excuse_pause(group, now, now - base->tick_due_us);
        }
        uint64_t group_due = shard->kinds[group->kind]->tick(shard, group, now, not_serving);
        due = MIN(due, group_due);
        if (plan_refresh(shard, group, image, is_round)) {
            due = MIN(due, shard->round_us);
        }
    }
    if (is_round) {
        shard->round_us = now + GRP_RETRY_US;
    }
    if (expires) {
        shard->expire_us = now + GRP_TICK_US / 2;
        expire(shard, now);
    }
    grp_lag_refresh(shard, now);
    grp_changes_reset(shard, is_round ? image : NULL);
    cat_unref(image);
    return shard->groups.by_name.count > 0 ? due : GRP_NEVER;
}

void grp_end_cancelled_polls(struct grp_shard *shard)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct sti_err err;
    uint64_t now = sti_now_us(shard->broker->host), soon = now + GRP_RECONNECT_US, visited = 0;
    if (now < shard->cancels_us) {
        atomic_store(&shard->cancels, true);
        coordinator_schedule(&shard->base, shard->cancels_us);
        return;
    }
    sti_err_set(&err, STI_E_CANCELLED, "the call was cancelled");
    GRP_FOR_EACH (group, &shard->groups) {
        visited += 1u + group->member_count;
        shard->kinds[group->kind]->end_cancelled(shard, group, &err);
    }
    if (visited > SEARCH_FREE) {
        shard->cancels_us = now + brk_journal_tick_gap_us(visited);
    }
    coordinator_schedule(&shard->base, soon);
}

static void members_loaded(struct grp_group *group, uint64_t now)
{
    for (uint32_t k = 0; k < group->member_count; k++) {
        struct grp_member *member = group->members[k];
        grp_free_loaded(member);
        member->restored = true;
        member->session_due_us = now + member->session_ms * UINT64_C(1000);
        if (member->revoking > 0) {
            member->revoke_due_us = member->session_due_us + member->rebalance_ms * UINT64_C(1000);
        }
    }
}

static bool match_and_assign(struct grp_shard *shard, struct grp_group *group,
                             const struct cat_image *image, enum grp_refresh *left)
{
    /* Other clients can make a search among new topics long. Known topics do not wait for it. */
    bool settled = grp_may_assign(shard, group) && match_members(shard, group, image, false);
    bool done = settled && match_members(shard, group, image, true);
    bool assigns = group->stale && (done || (settled && group->epoch != group->assigned_epoch));
    bool failed = assigns && !assign(shard, group, image);
    *left = done ? grp_init_offsets(shard, group, image) : GRP_REFRESH_UNFINISHED_TOPICS;
    if (!settled || failed) {
        *left = GRP_REFRESH_UNFINISHED;
    }
    return done;
}

static void end_cancelled(struct grp_shard *shard, struct grp_group *group,
                          const struct sti_err *err)
{
    uint64_t soon = sti_now_us(shard->broker->host) + GRP_RECONNECT_US;
    for (uint32_t k = 0; k < group->member_count; k++) {
        struct grp_member *member = group->members[k];
        if (member->poll == NULL || !atomic_load(&grp_poll_state(member->poll)->cancelled)) {
            continue;
        }
        if (member->instance_id[0] == '\0' && !member->kafka &&
            atomic_load(&grp_poll_state(member->poll)->client_gone)) {
            member->session_due_us = MIN(member->session_due_us, soon);
        }
        grp_poll_end(shard, member, STI_E_CANCELLED, err);
    }
}

/* A later task answers the polls that do not fit into the slice. */
static void notify(struct grp_shard *shard, struct grp_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    uint64_t before = shard->steps;
    for (uint32_t i = 0; i < group->member_count; i++) {
        if (group->members[i]->poll == NULL) {
            continue;
        }
        if (shard->steps > before && grp_slice_is_over(shard)) {
            grp_refresh_later(shard, group, "");
            return;
        }
        grp_notify_member(shard, group, group->members[i]);
    }
}

static void fail_member(struct grp_shard *shard, struct grp_member *member, int32_t leader,
                        const struct sti_err *err)
{
    if (member->poll != NULL) {
        member->poll->leader_hint = leader;
        grp_poll_end(shard, member, err->code, err);
    }
}

static void remove_member(struct grp_group *group, struct grp_member *member, uint64_t now)
{
    (void)now;
    grp_remove_member(group, member);
    group->prepaid = false;
}

static void describe(const struct grp_group *group, struct sti_group_info *info)
{
    info->state = grp_is_stalled(group)               ? STI_GROUP_STALLED
                  : group->moving > 0 || group->stale ? STI_GROUP_REBALANCING
                                                      : STI_GROUP_STABLE;
    info->epoch = group->epoch;
    /* As in Kafka, a group that has only offsets counts as classic. */
    info->kind = group->epoch == 0 ? STI_GROUP_CLASSIC : STI_GROUP_SERVER_DRIVEN;
    info->protocol_type = info->protocol = "";
}

static void describe_member(const struct grp_group *group, const struct grp_member *member,
                            struct sti_group_member *info)
{
    (void)group;
    info->epoch = member->epoch;
    info->regex = grp_regex_of(member->subscription);
    info->rack = member->rack;
}

const struct grp_kind grp_server_driven_kind = {.loaded = members_loaded,
                                                .tick = check_timeouts,
                                                .end_cancelled = end_cancelled,
                                                .refresh = match_and_assign,
                                                .reconcile = grp_reconcile,
                                                .notify = notify,
                                                .fail_member = fail_member,
                                                .remove_member = remove_member,
                                                .describe = describe,
                                                .describe_member = describe_member};

/* ---- lifecycle ------------------------------------------------------------------------------ */

static const struct grp_kind *const kinds[GRP_KINDS] = {
    [GRP_SERVER_DRIVEN] = &grp_server_driven_kind, [GRP_CLASSIC] = &grp_classic_kind};

static void check(struct coordinator_shard *base)
{
    struct grp_shard *shard = grp_shard_of(base);
    if (atomic_exchange(&shard->cancels, false)) {
        grp_end_cancelled_polls(shard);
    }
    coordinator_schedule(base, sti_now_us(shard->broker->host) + GRP_TICK_US);
    if (base->state == COORDINATOR_SERVING) {
        grp_txn_settle(shard, false);
    }
}

static void init(struct coordinator_shard *base)
{
    struct grp_shard *shard = grp_shard_of(base);
    shard->broker = base->coordinator->broker;
    shard->kinds = kinds;
    shard->run_refresh = grp_run_refresh;
    shard->groups.pool = &shard->broker->groups->state;
    pool_init(&shard->queued, &(struct pool_limits){.resource = "queued_commit_bytes"});
}

static void fini(struct coordinator_shard *base)
{
    struct grp_shard *shard = grp_shard_of(base);
    grp_clear(&shard->groups);
    grp_lags_clear(shard);
    for (int i = 0; i < GRP_VIEWS; i++) {
        free(shard->views[i].names.data);
    }
    pool_fini(&shard->queued);
}

const struct coordinator_ops grp_coordinator_ops = {.key_name = "group",
                                                    .shard_size = sizeof(struct grp_shard),
                                                    .writes_after_each_call = true,
                                                    .init = init,
                                                    .fini = fini,
                                                    .replay = replay,
                                                    .loaded = loaded,
                                                    .unload = unload,
                                                    .check = check,
                                                    .tick = tick,
                                                    .fill_batch = grp_fill_batch,
                                                    .written = grp_written,
                                                    .write_started = grp_txn_write,
                                                    .task_ended = grp_task_ended,
                                                    .is_idle = is_idle,
                                                    .may_load = may_load};
