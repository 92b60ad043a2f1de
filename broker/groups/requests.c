/* requests.c -- the group requests of clients.
 *
 * The calling thread validates and authorizes a request, and dispatches it to the shard of the
 * group. The rest runs on the strand of that shard, including the `done` callback.
 */
#include "broker/groups/admission.h"

#include <stdlib.h>
#include <string.h>

#include "broker/groups/commits.h"
#include "broker/groups/copied_offsets.h"
#include "broker/groups/lost_offsets.h"
#include "broker/groups/queue_groups.h"
#include "broker/groups/requests.h"
#include "broker/groups/settings.h"
#include "broker/partition/producers/producers.h"
#include "streamit/minmax.h"

enum {
    FINISHING_MS = 100,        /* longest wait of a poll while its member has revoked partitions */
    QUICK_TOPICS_MAX = 32,     /* with more topics, a poll does not run on the caller's thread */
    QUICK_PARTITIONS_MAX = 256 /* nor does another call with more entries */
};

/* ---- routing -------------------------------------------------------------------------------- */

int group_dispatch(struct broker *broker, const struct sti_request *request, const char *group,
                   struct sti_task *task, bool quick, struct coordinator_shard **shard,
                   int32_t *leader, struct sti_err *err)
{
    struct coordinator *coordinator = &broker->groups->coordinator;
    int32_t index;
    int rc = coordinator_route(coordinator, group, &index, leader, err);
    if (rc != STI_OK) {
        return rc;
    }

    return coordinator_submit(coordinator, index, request, task, quick, shard, err);
}

/* ---- polls --------------------------------------------------------------------------------- */

static bool is_set(const char *text)
{
    return text != NULL && text[0] != '\0';
}

/* Delay a poll until the assignment changes or the wait ends. An earlier poll of the member, or of
 * its predecessor, gets its response first. */
static void poll_wait(struct group_shard *shard, struct consumer_group *group,
                      struct group_member *member, struct sti_group_poll *call, uint64_t now)
{
    if (member->poll != NULL && call->member_id[0] != '\0') {
        group_poll_end(shard, member, STI_OK, NULL);
    } else if (member->poll != NULL) { /* the poll of the replaced static member */
        group_fence(shard, group, member);
    }

    uint32_t wait_ms = member->session_ms / 3;
    if (member->revoking > 0 && wait_ms > FINISHING_MS) {
        wait_ms = FINISHING_MS;
    }

    member->poll = call;
    member->poll_due_us = group_response_due(call->request, now, wait_ms * UINT64_C(1000));
    coordinator_schedule(&shard->base, member->poll_due_us);
    group_mark_dirty(shard, group);

    if (atomic_load(&group_poll_state(call)->cancelled)) {
        group_end_cancelled_polls(shard);
    }
}

static void new_id(const struct broker *broker, char id[33])
{
    uint8_t bytes[16];
    broker->host->random(broker->host->ctx, bytes, sizeof bytes);
    for (int i = 0; i < 16; i++) {
        snprintf(id + 2 * i, 3, "%02x", bytes[i]);
    }
}

/* A throttled poll shows that its member is alive. Renew the session, and have the client retry
 * well before that ends. */
static void keep_session(struct group_shard *shard, struct sti_group_poll *call, uint64_t now)
{
    const struct consumer_group *group = group_find(&shard->groups, call->group);
    struct group_member *member = group == NULL ? NULL : group_find_caller(group, call);
    if (member != NULL) {
        member->session_due_us = now + member->session_ms * UINT64_C(1000);
        call->retry_after_ms = MIN(call->retry_after_ms, member->session_ms / 3 + 1);
    }
}

/* Apply a poll to its group. After STI_OK it has completed or waits. */
static int poll_apply(struct group_shard *shard, struct consumer_group *group,
                      struct sti_group_poll *call, const struct group_times *times,
                      struct pool_account *payer, struct sti_err *err)
{
    struct group_member *member = NULL;
    char id[33];

    new_id(shard->broker, id);
    int rc = group_check_kind(group, group_is_queue_heartbeat(call), STI_E_PRECONDITION, err);
    if (rc != STI_OK) { /* librdkafka shows only "The group id does not exist" */
        sti_log(shard->broker->host, STI_LOG_WARN, "group_type_mismatch", err->msg,
                STI_F_STR("group", group->name));
        return rc;
    }

    if (group_is_queue_heartbeat(call)) {
        return group_queue_heartbeat(shard, group, call, id, payer, err);
    }
    if (group_is_heartbeat(call)) {
        return group_heartbeat(shard, group, call, times, id, payer, err);
    }

    rc = group_admit_poll(shard, group, call, false, payer, err);
    if (rc == STI_OK) {
        rc = group_run_poll(shard->broker, group, call, times, id, payer, &member, err);
    }
    if (rc == STI_OK) {
        poll_wait(shard, group, member, call, times->now_us);
    }

    return rc;
}

static void poll_run(struct sti_task *task)
{
    struct sti_group_poll *call = STI_CONTAINER_OF(task, struct sti_group_poll, state);
    struct group_shard *shard = group_shard_of(group_poll_state(call)->shard);

    state_topic_measure(&shard->base.calls, call->request);
    const struct broker_groups_conf *conf = shard->broker->groups->conf;
    uint64_t now = sti_now_us(shard->broker->host);

    int64_t rebalance_ms =
        call->rebalance_timeout_ms != 0 ? call->rebalance_timeout_ms : conf->rebalance_timeout_ms;
    const struct group_times times = {.now_us = now,
                                      .session_ms = group_session_ms(shard->broker, call),
                                      .rebalance_ms = (uint32_t)MIN(rebalance_ms, INT32_MAX)};

    struct consumer_group *group = NULL;
    struct sti_err err;
    struct pool_account *payer = NULL;

    int rc = coordinator_check_serving(&shard->base, &call->leader_hint, &err);
    if (rc == STI_OK && call->err.code != STI_OK) { /* throttled by broker_group_poll */
        err = call->err;
        rc = err.code;
    }

    if (rc == STI_OK) {
        rc = group_payer_open(shard->broker, call->request, &payer, &err);
    }

    /* Only a join creates the group. */
    bool joins = group_is_heartbeat(call) ? call->member_epoch == 0 : call->member_id[0] == '\0';
    if (rc == STI_OK && joins) {
        rc = group_admit_group(shard, call->group, payer, &group, &err);
    } else if (rc == STI_OK) {
        group = group_find(&shard->groups, call->group);
        if (group == NULL) {
            bool is_fatal = group_is_heartbeat(call) && !group_is_queue_heartbeat(call);
            rc = sti_err_set(&err, is_fatal ? STI_E_PRECONDITION : STI_E_UNKNOWN_MEMBER,
                             "there is no group %.80s", call->group);
        }
    }

    if (rc == STI_OK && group != NULL && group->deleting) {
        rc = sti_err_set(&err, STI_E_UNAVAILABLE, "the group is being deleted; try again");
    }

    if (rc == STI_OK && group != NULL) {
        rc = poll_apply(shard, group, call, &times, payer, &err);
    }

    pool_close(payer);

    if (rc == STI_E_THROTTLED) {
        /* A member that is told to wait must not be evicted for waiting. */
        keep_session(shard, call, now);
    }
    if (rc != STI_OK) {
        group_poll_complete(shard->broker, call, rc, &err);
    }
}

static int topics_check(struct broker *broker, const struct sti_group_poll *call,
                        struct sti_err *err)
{
    int rc = STI_OK;
    size_t len = 0; /* total length of the patterns */
    for (uint32_t i = 0; rc == STI_OK && i < call->topic_count; i++) {
        if (!broker_is_text(call->topics[i], STI_TOPIC_NAME_MAX) || call->topics[i][0] == '\0') {
            rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                             "a subscription is the name of a topic or a pattern, of at most %u "
                             "characters",
                             STI_TOPIC_NAME_MAX);
        } else if (!group_is_pattern(call->topics[i])) {
            rc = broker_authorize(broker, call->request, STI_OP_READ, call->topics[i], err);
        } else if ((len += strlen(call->topics[i])) > GROUP_PATTERNS_LEN_MAX) {
            rc = sti_err_set(err, STI_E_INVALID_ARGUMENT,
                             "the patterns of a member have at most %d characters together",
                             GROUP_PATTERNS_LEN_MAX);
        } else { /* authorize all topics with the prefix before the first wildcard */
            char prefix[STI_TOPIC_NAME_MAX + 1] = "";
            memcpy(prefix, call->topics[i], strcspn(call->topics[i], "*?"));
            rc = broker_authorize_action(broker, call->request, STI_OP_READ,
                                         STI_RESOURCE_TOPIC_PREFIX, prefix, NULL, err);
        }
    }

    return rc;
}

static int heartbeat_check(struct broker *broker, const struct sti_group_poll *call,
                           struct sti_err *err)
{
    bool of_queue = group_is_queue_heartbeat(call);
    if (call->member_epoch < (of_queue ? STI_MEMBER_LEAVES : STI_MEMBER_PAUSES) ||
        (call->member_epoch == STI_MEMBER_PAUSES && !is_set(call->instance_id))) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "member epoch %d is not valid; -2 needs an instance id",
                           call->member_epoch);
    }

    int rc = STI_OK;
    for (uint32_t i = 0; rc == STI_OK && i < call->topic_count; i++) {
        rc =
            broker_authorize_action(broker, call->request, of_queue ? STI_OP_READ : STI_OP_DESCRIBE,
                                    STI_RESOURCE_TOPIC, call->topics[i], NULL, err);
    }

    call->heartbeat->topic_denied = rc == STI_E_PERMISSION_DENIED;
    return rc;
}

/* Refuse a poll on a node without an assignment plugin. Only the coordinator needs one, so another
 * node, such as one without partitions, refers the member to it. */
static int refuse_without_assignment(struct broker *broker, struct sti_group_poll *call,
                                     struct sti_err *err)
{
    if (broker->clustered) {
        int32_t index;
        int rc = coordinator_route(&broker->groups->coordinator, call->group, &index,
                                   &call->leader_hint, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return sti_err_set(err, STI_E_UNSUPPORTED,
                       "this node has no plugin that assigns partitions to members: "
                       "add coordinator_sticky to its configuration");
}

static int poll_check(struct broker *broker, const struct sti_group_poll *call, struct sti_err *err)
{
    int rc = broker_group_name_check(call->group, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A heartbeat of Kafka omits its topics if they have not changed. */
    if (call->topic_count == 0 && !group_is_heartbeat(call)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a member must subscribe to at least one topic");
    }

    bool has_valid_ids = call->member_id != NULL && call->instance_id != NULL &&
                         broker_is_text(call->member_id, GROUP_NAME_MAX) &&
                         broker_is_text(call->instance_id, GROUP_NAME_MAX);
    if (!has_valid_ids) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the id of a member has at most 255 bytes");
    }
    if (call->topic_count > group_names_max(broker)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a member subscribes to at most %u topics by name: use a pattern",
                           group_names_max(broker));
    }

    rc = broker_authorize_action(broker, call->request, STI_OP_READ, STI_RESOURCE_GROUP,
                                 call->group, NULL, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (group_is_heartbeat(call)) {
        return heartbeat_check(broker, call, err);
    }
    return topics_check(broker, call, err);
}

int broker_group_poll(void *self, struct sti_group_poll *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct sti_err reason;
    struct group_poll_state *state = group_poll_state(call);

    sti_err_clear(&reason);
    call->status = STI_OK;
    call->epoch = 0;
    call->member = "";
    call->assigned = NULL;
    call->assigned_count = 0;
    call->unchanged = false;
    call->leader_hint = -1;
    call->retry_after_ms = 0;
    *state = (struct group_poll_state){.task.run = poll_run};
    sti_err_clear(&call->err);

    int rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                                  &call->retry_after_ms, &reason);
    if (rc == STI_E_UNAVAILABLE) {
        return sti_err_set(err, rc, "%s", reason.msg);
    }

    if (rc == STI_E_THROTTLED && (is_set(call->member_id) || is_set(call->instance_id))) {
        call->err = reason; /* the shard renews the session, and then refuses the poll */
        rc = STI_OK;
    }

    if (rc == STI_OK) {
        rc = poll_check(broker, call, &reason);
    }
    if (rc == STI_OK && !group_is_queue_heartbeat(call) && broker->groups->assignors->count == 0) {
        rc = refuse_without_assignment(broker, call, &reason);
    }

    if (rc == STI_OK) {
        bool quick = call->topic_count <= QUICK_TOPICS_MAX &&
                     (!group_is_heartbeat(call) || call->heartbeat->regex == NULL);
        rc = group_dispatch(broker, call->request, call->group, &state->task, quick, &state->shard,
                            &call->leader_hint, &reason);
    }

    if (rc != STI_OK) {
        group_poll_complete(broker, call, rc, &reason);
    }
    return STI_OK;
}

void group_cancel(struct broker *broker, struct group_poll_state *state)
{
    pthread_mutex_lock(&broker->groups->coordinator.mu);
    struct group_shard *shard = group_shard_of(state->shard);
    atomic_store(&state->cancelled, true);

    if (shard != NULL) {
        atomic_store(&shard->cancels, true);
        coordinator_post_check(&shard->base);
    }
    pthread_mutex_unlock(&broker->groups->coordinator.mu);
}

void broker_group_poll_cancel(void *self, struct sti_group_poll *call, bool client_gone)
{
    atomic_store(&group_poll_state(call)->client_gone, client_gone);
    group_cancel(self, group_poll_state(call));
}

/* ---- other calls --------------------------------------------------------------------------- */

static bool is_kafka(const struct sti_group_call *call)
{
    return (call->flags & STI_GROUP_KAFKA) != 0;
}

/* Find the partition of a valid entry, and charge what the commit adds. With a `member`, the
 * partition must be assigned to it; only other commits add partitions.
 * @return STI_OK, STI_E_FENCED, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
static int offset_admit(struct consumer_group *group, const struct group_member *member,
                        int32_t epoch, const struct sti_group_row *entry,
                        struct pool_account *payer, struct sti_err *err)
{
    if (member == NULL) {
        int rc = group_topic_check(group, entry->topic, entry->partition + 1, payer, err);
        if (rc != STI_OK) {
            return rc;
        }
        (void)group_topic_put(group, entry->topic, entry->topic_id, entry->partition + 1, payer);
    }

    struct group_partition *p =
        group_find_partition(group, entry->topic, entry->topic_id, entry->partition);
    if (member != NULL && (p == NULL || !group_is_assignee(p, member, epoch))) {
        return STI_E_FENCED;
    }

    if (p == NULL) {
        return STI_E_NO_MEMORY;
    }

    size_t cost = group_metadata_cost(group_metadata_len(entry));
    if (cost == 0) {
        return STI_OK;
    }

    cost = MAX(cost, p->charge.bytes); /* until no commit is pending */
    int rc = group_check_retained(&p->charge, payer, cost, group->member_count > 0, err);
    if (rc == STI_OK) {
        group_charge_retained(&p->charge, payer, cost);
    }

    return rc;
}

/* Set the status of the entries of a commit. The text of a refusal by a limit is kept in call->err.
 * @return the bytes that the valid entries will write */
static size_t offsets_admit(struct group_shard *shard, struct consumer_group *group,
                            const struct group_member *member, struct sti_group_call *call,
                            struct pool_account *payer)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    size_t len = 0;
    size_t owner_len = strlen(payer->owner);

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *entry = call->rows[i];
        if (entry->status != STI_OK || !group_offset_check(group, image, entry)) {
            continue;
        }

        if (len > GROUP_WRITE_MAX) {
            group_offset_fail(entry, STI_E_RESOURCE_EXHAUSTED,
                              "a commit stores at most 8 MiB: commit fewer partitions at once");
            continue;
        }

        int rc = offset_admit(group, member, call->member_epoch, entry, payer, &call->err);
        if (rc == STI_OK) {
            len +=
                group_offset_len(group->name, entry->topic) + owner_len + group_metadata_len(entry);
        } else if (rc == STI_E_FENCED && member != NULL && member->dropped != 0) {
            /* librdkafka would repeat a stale commit forever, and not join again meanwhile. */
            group_offset_fail(entry, STI_E_UNKNOWN_TOPIC,
                              "the topic of this offset may have been deleted");
        } else if (rc == STI_E_FENCED) {
            group_offset_fail(entry, is_kafka(call) ? STI_E_STALE_EPOCH : rc,
                              "the partition is not this member's");
        } else {
            group_offset_fail(entry, rc, rc == STI_E_NO_MEMORY ? "out of memory" : call->err.msg);
        }
    }

    catalog_unref(image);
    return len;
}

/* Check that the caller may commit. @param member  out: its member, or NULL */
static int committer_check(struct broker *broker, const struct consumer_group *group,
                           const struct sti_group_call *call, const struct group_member **member,
                           struct sti_err *err)
{
    bool of_member = is_set(call->member_id);
    *member = group == NULL || !of_member ? NULL : group_find_member(group, call->member_id);
    if (of_member && *member == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER, "group %.80s has no member %.80s",
                           call->group, call->member_id);
    }
    if (group == NULL || of_member || group_transaction_of(call) != NULL) {
        return STI_OK;
    }

    if (group_commits_copies(broker, group, call)) {
        return group_copies_check(broker, group, call, err);
    }
    if (group->member_count > 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "group %.80s has members: only they commit offsets", call->group);
    }
    return STI_OK;
}

/* Queue all entries of a commit in a transaction, or none. @param len  of the valid entries */
static int commit_in_transaction(struct group_shard *shard, struct consumer_group *group,
                                 struct sti_group_call *call, size_t len,
                                 struct pool_account *payer, struct sti_err *err)
{
    bool valid = true;
    for (uint32_t i = 0; i < call->row_count; i++) {
        valid = valid && call->rows[i]->status == STI_OK;
    }

    int rc = valid ? group_txn_commit_offsets(shard, group, call, len, payer, err) : STI_OK;
    if (valid && rc == STI_OK) {
        return STI_OK;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_group_row *entry = call->rows[i];
        if (entry->status != STI_OK) {
            continue;
        }

        struct group_partition *p =
            group_find_partition(group, entry->topic, entry->topic_id, entry->partition);

        /* Nothing was queued, so charge only for the metadata that is stored. */
        if (p->commits_pending == 0) {
            group_charge_metadata(p, p->charge.account);
        }
        if (!valid) {
            group_offset_fail(entry, STI_E_CANCELLED,
                              "another partition of the commit was refused");
        }
    }

    if (!valid) {
        /* The call itself succeeds: its entries have the errors. */
        group_call_end(call, STI_OK, -1, NULL);
    }
    return rc;
}

/* Give each partition of a refused commit that does not exist its own error. */
static void report_unknown_partitions(const struct group_shard *shard, struct sti_group_call *call)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);

    for (uint32_t i = 0; i < call->row_count; i++) {
        if (call->rows[i]->status == STI_OK) {
            (void)group_offset_check(NULL, image, call->rows[i]);
        }
    }
    catalog_unref(image);
}

/* True if the group still has a deleted topic with a name that the call uses. */
static bool names_deleted_topic(const struct group_shard *shard, const struct consumer_group *group,
                                const struct sti_group_call *call)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    bool found = false;

    for (uint32_t i = 0; !found && i < call->row_count; i++) {
        const struct sti_group_row *entry = call->rows[i];
        const struct group_topic *topic =
            entry->status == STI_OK ? group_find_topic(group, entry->topic) : NULL;
        found = topic != NULL && !group_topic_is_current(image, topic);
    }

    catalog_unref(image);
    return found;
}

/* Let a group without members accept offsets for a topic that was just created again. A group with
 * members waits for its timer, because their offsets may belong to the deleted topic.
 * @return STI_OK, STI_E_UNAVAILABLE */
static int drop_deleted_topics(struct group_shard *shard, struct consumer_group *group,
                               const struct sti_group_call *call, struct sti_err *err)
{
    if (group->member_count > 0 || !names_deleted_topic(shard, group, call)) {
        return STI_OK;
    }

    bool refreshed = group_refresh(shard, group);
    group_mark_dirty(shard, group);
    if (!refreshed) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the group's topics are not known yet; try again");
    }
    return STI_OK;
}

/* Validate a commit and queue it. After STI_OK the call completes when the batch is written.
 * @param leader  out: the hint of a refusal, if it has one */
static int commit_begin(struct group_shard *shard, struct sti_group_call *call, int32_t *leader,
                        struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    struct pool_account *payer = NULL;
    const struct group_member *member = NULL;
    const struct sti_transaction *transaction = group_transaction_of(call);

    int rc;
    if (group_is_of_queue(call)) {
        rc = STI_OK; /* see group_queue_check_call */
    } else if (is_kafka(call)) {
        rc =
            group_kafka_committer_check(group, call, sti_now_us(shard->broker->host), &member, err);
        if (rc != STI_OK) { /* Kafka checks the partitions before the member */
            report_unknown_partitions(shard, call);
        }
    } else {
        rc = committer_check(shard->broker, group, call, &member, err);
    }

    if (rc == STI_OK && group != NULL && group->deleting) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "the group is being deleted; try again");
    }
    if (rc == STI_OK) {
        rc = group_admit_commit(shard, call, err);
    }
    if (rc == STI_OK) {
        rc = group_quota_check(shard, call->request, &call->retry_after_ms, err);
    }
    if (rc == STI_OK) {
        rc = group_payer_open(shard->broker, call->request, &payer, err);
    }
    if (rc == STI_OK) {
        rc = group_admit_group(shard, call->group, payer, &group, err);
    }
    if (rc == STI_OK && group != NULL && transaction == NULL) {
        rc = drop_deleted_topics(shard, group, call, err);
    }
    if (rc == STI_OK && transaction != NULL &&
        (transaction->flags & STI_TRANSACTION_SAME_CONNECTION) != 0) {
        rc = group_admit_caller(shard, group, call, payer, leader, err);
    }
    if (rc == STI_OK && group != NULL && payer != NULL) {
        size_t len = offsets_admit(shard, group, member, call, payer);
        group->active_ms = broker_clock_stamp(shard->broker);

        if (len > 0 && group_is_of_queue(call)) {
            group_make_queue(shard, group);
        }

        if (transaction != NULL) {
            rc = commit_in_transaction(shard, group, call, len, payer, err);
        } else {
            group_commit_offsets(shard, call, len);
        }
    }
    pool_close(payer);
    return rc;
}

static int leave(struct group_shard *shard, const struct sti_group_call *call, struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    struct group_member *member = group == NULL ? NULL : group_find_member(group, call->member_id);
    if (member == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER, "group %.80s has no member %.80s",
                           call->group, call->member_id);
    }

    group_set_cause(group, call->request);
    group_evict(shard, group, member, NULL);
    return STI_OK;
}

/* The last response to a member was lost. Unless it is static, it must poll again within a
 * second. */
static void connection_lost(struct group_shard *shard, const struct sti_group_call *call)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    struct group_member *member = group == NULL ? NULL : group_find_member(group, call->member_id);

    uint64_t due_us = sti_now_us(shard->broker->host) + GROUP_RECONNECT_US;
    if (member == NULL || group->kind != GROUP_SERVER_DRIVEN || member->poll != NULL) {
        return;
    }

    /* A static member may be restarting, and a Kafka member expects its whole session timeout. */
    bool keeps_session = member->instance_id[0] != '\0' || member->kafka;
    if (!keeps_session && member->session_due_us > due_us) {
        member->session_due_us = due_us;
        coordinator_schedule(&shard->base, due_us);
    }
}

/* Charge the tombstones of a topic to the caller's quota. That never refuses the deletion. */
static void charge_tombstones(struct group_shard *shard, const struct sti_group_call *call,
                              const struct group_topic *topic)
{
    size_t count = 0;
    for (int32_t i = 0; i < topic->count; i++) {
        count += topic->partitions[i].offset >= 0;
    }

    broker_write_quota_charge(shard->broker, call->request,
                              count * group_offset_len(call->group, topic->name));
}

static int delete_begin(struct group_shard *shard, struct sti_group_call *call, struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    if (group == NULL || group->deleting) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }
    if (group->member_count > 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "group %.80s has %u member%s: stop its consumers first", call->group,
                           group->member_count, group->member_count == 1 ? "" : "s");
    }
    if (group_check_stable(group, err) != STI_OK) {
        return err->code;
    }

    /* Even a refused call can leave an empty group, so its tombstone was never paid for. */
    if (group_is_empty(group) &&
        group_quota_check(shard, call->request, &call->retry_after_ms, err) != STI_OK) {
        return err->code;
    }

    sti_log(shard->broker->host, STI_LOG_INFO | STI_LOG_EVERY, "group_deleted",
            "a client deletes a consumer group", STI_F_STR("group", call->group),
            STI_F_STR("principal", call->request == NULL ? "" : call->request->principal),
            STI_F_STR("peer", call->request == NULL ? "" : call->request->peer));

    for (uint32_t t = 0; t < group->topic_count; t++) {
        charge_tombstones(shard, call, group->topics[t]);
    }

    broker_write_quota_charge(shard->broker, call->request, group_offset_len(call->group, ""));
    call->row_count = 0;
    group_delete(shard, group, call);
    return STI_OK;
}

static void offsets_deleted(struct sti_group_call *tombstones)
{
    group_call_end(tombstones->user, tombstones->status, tombstones->leader_hint, &tombstones->err);
    free(tombstones);
}

static int delete_offsets_begin(struct group_shard *shard, struct sti_group_call *call,
                                struct sti_err *err)
{
    const char *name = call->rows[0]->topic;
    struct consumer_group *group = group_find(&shard->groups, call->group);
    if (group == NULL || group->deleting) {
        return sti_err_set(err, STI_E_NOT_FOUND, "there is no group %.80s", call->group);
    }

    const struct group_topic *topic = group_find_topic(group, name);
    if (topic != NULL && group_is_read(topic)) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "members of group %.80s read topic %.80s: stop them first", call->group,
                           name);
    }
    if (topic == NULL || !group_has_offsets(topic)) {
        return sti_err_set(err, STI_E_NOT_FOUND,
                           "group %.80s has no offsets in topic %.80s, or they have expired",
                           call->group, name);
    }

    if (group_has_pending_commits(topic)) { /* or each repeated call would queue all tombstones */
        return sti_err_set(err, STI_E_UNAVAILABLE, "the offsets are being written; try again");
    }

    struct sti_group_call *tombstones = group_tombstones(group, topic, offsets_deleted);
    if (tombstones == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }

    sti_log(shard->broker->host, STI_LOG_INFO | STI_LOG_EVERY, "group_offsets_deleted",
            "a client deletes the offsets of a consumer group in a topic",
            STI_F_STR("group", call->group), STI_F_STR("topic", name),
            STI_F_STR("principal", call->request == NULL ? "" : call->request->principal),
            STI_F_STR("peer", call->request == NULL ? "" : call->request->peer));
    charge_tombstones(shard, call, topic);
    tombstones->user = call;
    group_call_state(tombstones)->shard = &shard->base; /* a client waits for this commit */
    group_commit(shard, tombstones);
    return STI_OK;
}

static void call_execute(struct group_shard *shard, struct sti_group_call *call, bool stable)
{
    struct sti_err err;
    int32_t leader;
    int rc = coordinator_check_serving(&shard->base, &leader, &err);
    if (rc != STI_OK) {
        group_call_end(call, rc, leader, &err);
        return;
    }

    /* A read that nobody waits for any longer is not worth its work. */
    int operation = call->operation;
    if (operation == STI_GROUP_DESCRIBE || operation == STI_GROUP_OFFSETS) {
        rc = broker_request_check_alive(shard->broker, call->request);
        if (rc != STI_OK) {
            sti_err_set(&err, rc, "the call waited too long for its turn");
            group_call_end(call, rc, leader, &err);
            return;
        }
    }

    bool counts_members = operation == STI_GROUP_DESCRIBE || operation == STI_GROUP_RESET ||
                          operation == STI_GROUP_DELETE;
    struct consumer_group *group = counts_members ? group_find(&shard->groups, call->group) : NULL;
    if (group != NULL) {
        group_evict_denied(shard, group); /* do not wait for the next tick */
    }

    rc = group_queue_check_call(shard, call, &err);
    if (rc != STI_OK) {
        group_call_end(call, rc, leader, &err);
        return;
    }

    /* Unless it sets `ends`, a successful operation completes the call itself. */
    bool ends = false;
    if (operation == STI_GROUP_COMMIT) {
        rc = commit_begin(shard, call, &leader, &err);
    } else if (operation == STI_GROUP_DELETE) {
        rc = delete_begin(shard, call, &err);
    } else if (operation == STI_GROUP_DELETE_OFFSETS) {
        if (group_is_of_queue(call)) {
            rc = group_queue_delete_offsets(shard, call, &err);
        } else if (is_kafka(call)) {
            rc = group_delete_partitions(shard, call, &err);
        } else {
            rc = delete_offsets_begin(shard, call, &err);
        }
    } else if (operation == STI_GROUP_DESCRIBE) {
        group_describe(shard, call);
    } else if (operation == STI_GROUP_RESET) {
        group_reset(shard, call);
    } else if (operation == STI_GROUP_OFFSETS) {
        rc = group_fetch_checked_offsets(shard, call, stable, &err);
    } else if (operation == STI_GROUP_LEAVE) {
        rc = leave(shard, call, &err);
        ends = true;
    } else if (operation == STI_GROUP_GONE) {
        connection_lost(shard, call);
        ends = true;
    }

    if (ends || rc != STI_OK) {
        group_call_end(call, rc, leader, &err);
    }
}

/* Continue a call that has waited for a refresh. It does not wait for topics that were created
 * since, because other clients could starve it. A stale classic group has forgotten its
 * subscriptions. */
static void call_refreshed(struct group_shard *shard, struct sti_group_call *call, bool refreshed)
{
    const struct consumer_group *group = group_find(&shard->groups, call->group);
    struct sti_err err;

    if (shard->base.state != COORDINATOR_SERVING || group == NULL ||
        (refreshed && (group->classic == NULL || !group->stale))) {
        call_execute(shard, call, false);
    } else {
        sti_err_set(&err, STI_E_UNAVAILABLE, "the group's topics are not known yet; try again");
        group_call_end(call, err.code, -1, &err);
    }
}

/* Execute a call. One that deletes or resets offsets needs the group's topics first. */
static void call_prepare(struct group_shard *shard, struct sti_group_call *call, bool stable)
{
    bool deletes = call->operation == STI_GROUP_DELETE_OFFSETS, refreshed = true;
    struct consumer_group *group =
        shard->base.state == COORDINATOR_SERVING && (deletes || call->operation == STI_GROUP_RESET)
            ? group_find(&shard->groups, call->group)
            : NULL;
    if (group != NULL && !group->deleting && (deletes || group->member_count == 0)) {
        shard->on_executor = deletes; /* see broker_group_call */
        /* Work that other clients have caused stays in its own tasks, or the caller would pay. */
        bool is_following = group->refresh == GROUP_REFRESH_UNFINISHED_TOPICS && group->stale;
        if (is_following) {
            refreshed = false;
        } else {
            refreshed = group_refresh(shard, group);
        }
        shard->on_executor = false;
        group_mark_dirty(shard, group);
    }

    if (refreshed) {
        call_execute(shard, call, stable);
    } else {
        group_await_refresh(shard, call, call_refreshed);
    }
}

static void call_begin(struct group_shard *shard, struct sti_group_call *call)
{
    int operation = call->operation;
    bool awaits = operation == STI_GROUP_RESET || operation == STI_GROUP_DELETE ||
                  (operation == STI_GROUP_DELETE_OFFSETS && !is_kafka(call)) ||
                  (operation == STI_GROUP_OFFSETS && (call->flags & STI_GROUP_AWAIT_STABLE) != 0);
    if (awaits && shard->base.state == COORDINATOR_SERVING) {
        group_await_stable(shard, call, call_prepare);
    } else {
        call_prepare(shard, call, false);
    }
}

static void call_run(struct sti_task *task)
{
    struct sti_group_call *call = STI_CONTAINER_OF(task, struct sti_group_call, state);
    struct group_shard *shard = group_shard_of(group_call_state(call)->shard);

    state_topic_measure(&shard->base.calls, call->request);
    if (!group_confirm_leadership(shard, call, call_begin)) {
        call_begin(shard, call);
    }
}

/* Check the offset and the metadata of an entry of a commit. */
static void value_check(const struct sti_group_call *call, struct sti_group_row *entry)
{
    if (group_is_of_queue(call) && (entry->offset < 0 || group_metadata_len(entry) > 0)) {
        group_offset_fail(entry, STI_E_INVALID_ARGUMENT,
                          "the offset of a queue group cannot be negative, and has no metadata");
    } else if (is_kafka(call) && group_metadata_len(entry) > GROUP_METADATA_MAX) {
        group_offset_fail(entry, STI_E_MESSAGE_TOO_LARGE, "metadata can have at most 4096 bytes");
    } else if (is_kafka(call) && entry->offset < 0) {
        group_offset_clear_result(entry);
    } else if (entry->offset < 0) {
        group_offset_fail(entry, STI_E_INVALID_ARGUMENT, "an offset cannot be negative");
    } else if (!is_kafka(call) && entry->metadata != NULL &&
               !broker_is_text(entry->metadata, GROUP_METADATA_MAX)) {
        group_offset_fail(entry, STI_E_INVALID_ARGUMENT,
                          "metadata can have at most 4096 bytes and no control characters");
    }
}

/* The coordinator of the transaction checks later that the producer belongs to the id. */
static int transaction_check(struct broker *broker, struct sti_group_call *call,
                             struct sti_err *err)
{
    const struct sti_transaction *t = call->transaction;
    int rc = broker_transactional_id_check(t->id, err);
    if (rc == STI_OK) {
        rc = broker_authorize_action(broker, call->request, STI_OP_WRITE,
                                     STI_RESOURCE_TRANSACTIONAL_ID, t->id, NULL, err);
    }
    if (rc == STI_OK && !producer_id_is_transactional(t->producer_id)) {
        rc = sti_err_set(err, STI_E_UNKNOWN_PRODUCER,
                         "producer id %lld does not belong to a transactional id",
                         (long long)t->producer_id);
    }

    call->transaction_refused = rc != STI_OK;
    return rc;
}

static int call_check(struct broker *broker, struct sti_group_call *call, struct sti_err *err)
{
    static const int operations[] = {
        [STI_GROUP_COMMIT] = STI_OP_READ,          [STI_GROUP_OFFSETS] = STI_OP_DESCRIBE,
        [STI_GROUP_LEAVE] = STI_OP_READ,           [STI_GROUP_LIST] = STI_OP_DESCRIBE,
        [STI_GROUP_DESCRIBE] = STI_OP_DESCRIBE,    [STI_GROUP_RESET] = STI_OP_READ,
        [STI_GROUP_DELETE] = STI_OP_DELETE,        [STI_GROUP_GONE] = STI_OP_READ,
        [STI_GROUP_DELETE_OFFSETS] = STI_OP_DELETE};

    if (call->operation < STI_GROUP_COMMIT || call->operation > STI_GROUP_FIND) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "unknown group operation %d", call->operation);
    }
    if (call->operation == STI_GROUP_LIST) {
        return broker_audit_unrestricted(broker, call->request, "list", STI_RESOURCE_GROUP, err);
    }
    if (call->operation == STI_GROUP_FIND) { /* the coordinator checks the name */
        return broker_authorize_action(broker, call->request, STI_OP_DESCRIBE, STI_RESOURCE_GROUP,
                                       call->group, NULL, err);
    }

    if (group_transaction_of(call) != NULL) {
        int rc = transaction_check(broker, call, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    int rc = broker_group_name_check(call->group, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_authorize_action(broker, call->request, operations[call->operation],
                                 STI_RESOURCE_GROUP, call->group,
                                 call->operation == STI_GROUP_RESET ? "reset offsets" : NULL, err);
    if (rc != STI_OK) {
        return rc;
    }

    bool deletes = call->operation == STI_GROUP_DELETE_OFFSETS;
    if (deletes && !is_kafka(call) && !group_is_of_queue(call)) {
        if (call->row_count != 1) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "offsets are deleted in one topic at a time");
        }

        /* The result tells whether the group uses the topic, and so that it exists. */
        return broker_authorize_action(broker, call->request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                       call->rows[0]->topic, NULL, err);
    }

    /* As in Kafka, deleting an offset needs READ on its topic. */
    int topic_operation = deletes ? STI_OP_READ : operations[call->operation];
    const char *allowed = NULL; /* the entries of a topic often share its name: check it once */
    for (uint32_t i = 0; rc == STI_OK && i < call->row_count; i++) {
        struct sti_group_row *entry = call->rows[i];
        struct sti_err reason;
        entry->message = NULL;
        if (allowed != NULL && entry->topic == allowed) {
            entry->status = STI_OK;
        } else {
            entry->status =
                broker_authorize(broker, call->request, topic_operation, entry->topic, &reason);
        }
        allowed = entry->status == STI_OK ? entry->topic : NULL;

        /* A reset fails as a whole. The other operations have a status for each partition. */
        if (entry->status != STI_OK && call->operation == STI_GROUP_RESET) {
            rc = sti_err_set(err, entry->status, "%s", reason.msg);
        } else if (entry->status == STI_E_PERMISSION_DENIED) {
            entry->message = "no permission for the topic";
        } else if (entry->status == STI_OK && call->operation == STI_GROUP_COMMIT) {
            value_check(call, entry);
        }
    }

    return rc;
}

int broker_group_call(void *self, struct sti_group_call *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct group_call_state *state = group_call_state(call);
    struct sti_err reason;
    int32_t leader = -1;

    sti_err_clear(&reason);
    sti_err_clear(&call->err);
    call->retry_after_ms = 0;
    call->group_count = 0;
    call->groups = NULL;

    if (group_transaction_of(call) != NULL) {
        call->transaction_refused = false;
    }

    int rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                                  &call->retry_after_ms, &reason);
    if (rc == STI_E_UNAVAILABLE) {
        return sti_err_set(err, rc, "%s", reason.msg);
    }
    if (rc == STI_OK) {
        rc = call_check(broker, call, &reason);
    }

    state->task.run = call_run;
    if (rc == STI_OK && call->operation == STI_GROUP_LIST) {
        group_list(broker, call);
        return STI_OK;
    }

    if (rc == STI_OK && call->operation == STI_GROUP_FIND) {
        rc = state_topic_find_for_client(&broker->groups->coordinator.topic, call->group, &leader,
                                         &reason);
        group_call_end(call, rc, leader, &reason);
        return STI_OK;
    }

    if (rc == STI_OK) {
        /* A deletion of offsets may have to match a regular expression. */
        bool quick =
            call->row_count <= QUICK_PARTITIONS_MAX && call->operation != STI_GROUP_DELETE_OFFSETS;
        rc = group_dispatch(broker, call->request, call->group, &state->task, quick, &state->shard,
                            &leader, &reason);
    }

    if (rc != STI_OK) {
        group_call_end(call, rc, leader, &reason);
    }
    return STI_OK;
}
