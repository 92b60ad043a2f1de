/* classic_requests.c -- the calls of classic members, in classic and in mixed groups.
 *
 * As in requests.c, the calling thread validates and authorizes a call, and the rest runs on the
 * strand of the group's shard.
 */
#include "broker/groups/admission.h"
#include "broker/groups/queue_groups.h"
#include "broker/groups/requests.h"
#include "broker/groups/state/mixed.h"

#include <string.h>

#include "streamit/minmax.h"

enum {
    CLIENT_ID_MAX = 64, /* bytes of the client id with which a member id begins */
    UUID_LEN = 37,      /* with the dash before it */
    ID_SIZE = GROUP_NAME_MAX + 1
};

static int no_memory(struct sti_err *err)
{
    sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    return STI_E_UNAVAILABLE;
}

/* Make an id as Kafka does: the instance id or else the client id, and a UUID. Assignors sort
 * members by it, and some clients recognize their predecessor by it. */
static void new_id(const struct broker *broker, const struct sti_group_classic *call,
                   char id[ID_SIZE])
{
    bool is_static = call->instance_id[0] != '\0';
    const char *name = is_static ? call->instance_id : call->request->client_id;
    size_t len = strnlen(name, is_static ? GROUP_NAME_MAX - UUID_LEN : CLIENT_ID_MAX);
    uint8_t bytes[16];

    for (size_t i = 0; i < len; i++) { /* ASCII can be cut anywhere */
        id[i] = (char)(name[i] >= ' ' && name[i] <= '~' ? name[i] : '_');
    }

    broker->host->random(broker->host->ctx, bytes, sizeof bytes);
    for (int i = 0; i < 16; i++) {
        bool dash = i == 0 || i == 4 || i == 6 || i == 8 || i == 10;
        len += (size_t)snprintf(id + len, ID_SIZE - len, dash ? "-%02x" : "%02x", bytes[i]);
    }
}

/* Let a call wait. An earlier call of the member, or of its predecessor, gets its response
 * first. */
static void call_wait(struct group_shard *shard, struct consumer_group *group,
                      struct group_member *member, struct sti_group_classic *call)
{
    struct sti_err err;

    if (call->member_id[0] == '\0') {
        sti_err_set(&err, STI_E_FENCED, "another member has taken over the instance id");
    } else {
        sti_err_set(&err, STI_E_REBALANCE_IN_PROGRESS, "the member has sent another request");
    }

    group_classic_fail(shard, member, -1, &err);
    member->classic->call = call;
    if (atomic_load(&group_classic_state(call)->cancelled)) {
        group_end_cancelled_polls(shard);
    }

    if (group->classic != NULL) {
        group_classic_advance(shard, group);
    } else if (member->classic->call != NULL) {
        group_mixed_wait(shard, group, member);
    }
    group_mark_dirty(shard, group);
}

/* ---- JOIN ---------------------------------------------------------------------------------- */

/* True if the server will assign the partitions of a classic member that joins this group. */
static bool joins_mixed(const struct consumer_group *group)
{
    return group != NULL && group->classic == NULL && group->member_count > 0;
}

static bool has_kafka_member(const struct consumer_group *group)
{
    bool found = false;
    for (uint32_t i = 0; !found && i < group->member_count; i++) {
        found = group->members[i]->kafka;
    }
    return found;
}

/* Check that the protocols of a JOIN fit its group, which may be NULL. If they may fit later, the
 * member must try again. */
static int protocols_check(struct group_shard *shard, struct consumer_group *group,
                           struct sti_group_classic *call, struct sti_err *err)
{
    if (joins_mixed(group) && !has_kafka_member(group)) {
        return sti_err_set(
            err, STI_E_PRECONDITION,
            "group %.80s has only gRPC members: stop them before classic members join",
            call->group);
    }

    int rc = group_classic_check_protocols(group, call, err);
    if (rc == STI_OK && joins_mixed(group)) {
        rc = group_check_mixable(shard, group, call->request, call->instance_id, err);
    } else if (rc == STI_E_PRECONDITION && joins_mixed(group)) {
        call->result.member = ""; /* as in Kafka */
    } else if (rc == STI_E_UNAVAILABLE && group != NULL && group->classic != NULL) {
        group_classic_rebalance(group, sti_now_us(shard->broker->host));
        group_mark_dirty(shard, group);
    }

    call->refusal = rc == STI_E_UNAVAILABLE ? STI_CLASSIC_NOT_YET : STI_CLASSIC_OTHER;
    return rc;
}

/* Find the member that joins again, or the static member that is replaced; NULL for a new one. */
static int join_check(struct group_shard *shard, struct consumer_group *group,
                      struct sti_group_classic *call, struct group_member **member,
                      struct sti_err *err)
{
    bool has_id = call->member_id[0] != '\0';

    *member = NULL;
    if (group != NULL && group->deleting) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the group is being deleted; try again");
    }

    int rc = group_check_kind(group, false, STI_E_PRECONDITION, err);
    if (rc == STI_OK && (!has_id || group != NULL)) {
        rc = protocols_check(shard, group, call, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (!has_id) {
        *member = group == NULL ? NULL : group_find_instance(group, call->instance_id);
        return STI_OK;
    }

    return call->instance_id[0] == '\0' && group_pending_find(group, call->member_id) != NULL
               ? STI_OK
               : group_classic_find(group, call->member_id, call->instance_id, member, err);
}

/* Admit and process a JOIN. After STI_OK the call waits, or has been completed. */
static int join_group(struct group_shard *shard, struct consumer_group *group,
                      struct group_member *member, struct sti_group_classic *call,
                      struct pool_account *payer, struct sti_err *err)
{
    struct broker *broker = shard->broker;
    char id[ID_SIZE];
    const struct group_joiner joiner = {.now_us = sti_now_us(broker->host),
                                        .delay_us =
                                            (uint64_t)broker->groups->conf->initial_delay_ms * 1000,
                                        .new_id = id,
                                        .payer = payer};

    bool mixed = joins_mixed(group);
    bool needs_id = call->member_id[0] == '\0' && call->instance_id[0] == '\0' &&
                    (call->flags & STI_CLASSIC_ID_FIRST) != 0;

    /* The limits for a member of a mixed group are those of a poll: see group_mixed_join. */
    int rc = mixed && !needs_id ? STI_OK : group_admit_join(shard, group, member, call, payer, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (!mixed) {
        group_classic_begin(group);
    }
    new_id(broker, call, id);
    group->active_ms = broker_clock_stamp(broker);

    /* As in Kafka, a new dynamic member first gets only its ID. A client that loses the response
     * and retries then leaves no member behind that a rebalance would wait for. */
    if (needs_id) {
        uint64_t due_us = joiner.now_us + (uint64_t)call->session_timeout_ms * 1000;
        group_pending_add(group, id, due_us, payer);
        call->refusal = STI_CLASSIC_NEEDS_ID;
        call->result.member = group->pending->id;
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER, "join again with the new member id");
    }

    if (mixed) {
        rc = group_mixed_join(shard, group, call, &joiner, &member, err);
    } else if (!group_classic_join(group, call, &joiner, &member)) {
        rc = no_memory(err);
    }

    if (rc == STI_OK) {
        call_wait(shard, group, member, call);
    }
    return rc;
}

static int join(struct group_shard *shard, struct sti_group_classic *call, struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    struct pool_account *payer = NULL;
    struct group_member *member = NULL;

    int rc = join_check(shard, group, call, &member, err);
    if (rc == STI_OK) {
        rc = group_payer_open(shard->broker, call->request, &payer, err);
    }
    if (rc == STI_OK) {
        rc = group_admit_group(shard, call->group, payer, &group, err);
    }
    if (rc == STI_OK && group != NULL) {
        rc = join_group(shard, group, member, call, payer, err);
    }

    pool_close(payer);
    return rc;
}

/* ---- the other calls ----------------------------------------------------------------------- */

/* True if a member of a mixed group may have got the right to more of its topics. Its client would
 * not join for that, because only a leader watches the topics. */
static bool may_see_more(struct broker *broker, const struct group_classic_member *member)
{
    return member->has_hidden_topics && member->joined_rules != group_rules_version(broker);
}

static int rebalancing(struct broker *broker, const struct consumer_group *group,
                       const struct group_member *member, struct sti_err *err)
{
    bool must_join = group->classic != NULL ? group->classic->phase == GROUP_JOINING
                                            : group_mixed_must_join(group, member) ||
                                                  may_see_more(broker, member->classic);
    return !must_join ? STI_OK
                      : sti_err_set(err, STI_E_REBALANCE_IN_PROGRESS,
                                    "the group is rebalancing: join again");
}

static int take_assignments(struct group_shard *shard, struct consumer_group *group,
                            struct sti_group_classic *call, struct sti_err *err)
{
    struct pool_account *payer = NULL;
    int rc = group_payer_open(shard->broker, call->request, &payer, err);
    if (rc == STI_OK) {
        rc = group_admit_assignments(shard->broker, group, call, payer, err);
    }
    if (rc == STI_OK &&
        !group_classic_assign(group, call, payer, sti_now_us(shard->broker->host))) {
        rc = no_memory(err);
    }

    pool_close(payer);
    return rc;
}

static bool differs(const char *expected, const char *actual)
{
    return expected != NULL && strcmp(expected, actual) != 0;
}

/* After STI_OK the call waits, or has been completed. */
static int sync_member(struct group_shard *shard, struct consumer_group *group,
                       struct group_member *member, struct sti_group_classic *call,
                       struct sti_err *err)
{
    const struct group_classic *classic = group->classic;

    /* A group that was mixed until now has no protocol yet. */
    if (differs(call->protocol_type, classic->protocol_type) ||
        (classic->protocol[0] != '\0' && differs(call->protocol, classic->protocol))) {
        return sti_err_set(err, STI_E_PRECONDITION, "group %.80s has another protocol",
                           group->name);
    }

    int rc = rebalancing(shard->broker, group, member, err);
    if (rc == STI_OK && classic->phase == GROUP_SYNCING && classic->leader == member) {
        rc = take_assignments(shard, group, call, err);
    }

    if (rc == STI_OK) {
        member->classic->synced = true;
        call_wait(shard, group, member, call);
    }
    return rc;
}

/* Like sync_member. The member gets its newest assignment, even if it must join again. */
static int sync_mixed(struct group_shard *shard, struct consumer_group *group,
                      struct group_member *member, struct sti_group_classic *call,
                      struct sti_err *err)
{
    if (differs(call->protocol_type, GROUP_CONSUMER_TYPE) ||
        (call->protocol != NULL && group_classic_metadata(member, call->protocol) == NULL)) {
        return sti_err_set(err, STI_E_PRECONDITION, "the member has joined with another protocol");
    }

    call_wait(shard, group, member, call);
    return STI_OK;
}

static int sync_or_heartbeat(struct group_shard *shard, struct sti_group_classic *call,
                             struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    struct group_member *member;

    int rc = group_classic_touch(group, call->member_id, call->instance_id, call->generation,
                                 sti_now_us(shard->broker->host), &member, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (call->operation == STI_CLASSIC_HEARTBEAT) {
        return rebalancing(shard->broker, group, member, err);
    }
    return group->classic != NULL ? sync_member(shard, group, member, call, err)
                                  : sync_mixed(shard, group, member, call, err);
}

/* Tools remove members this way from groups of any kind. */
static int leave(struct group_shard *shard, struct sti_group_classic *call, struct sti_err *err)
{
    struct consumer_group *group = group_find(&shard->groups, call->group);
    struct group_member *member = NULL;

    if (group != NULL && group->kind == GROUP_QUEUE) {
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER, "a queue group has no consumers");
    }
    if (group != NULL && call->member_id[0] == '\0') {
        member = group_find_instance(group, call->instance_id);
    }

    int rc = member != NULL
                 ? STI_OK
                 : group_find_named(group, call->member_id, call->instance_id, &member, err);

    struct group_pending **pending =
        member == NULL && group != NULL ? group_pending_find(group, call->member_id) : NULL;
    if (pending != NULL) { /* an id that was not used yet */
        group_pending_remove(group, pending);
        group_mark_dirty(shard, group); /* a rebalance may have waited for it */
        return STI_OK;
    }

    if (group != NULL && member != NULL) {
        group_set_cause(group, call->request);
        group_evict(shard, group, member, NULL);
        if (group->classic != NULL) {
            group_classic_advance(shard, group);
        }
    }

    return rc;
}

/* A throttled call shows that its member is alive. Renew the session, and have the client retry
 * well before that ends. */
static void keep_session(struct group_shard *shard, struct sti_group_classic *call)
{
    struct group_member *member;

    if (group_classic_find(group_find(&shard->groups, call->group), call->member_id,
                           call->instance_id, &member, NULL) == STI_OK) {
        member->session_due_us =
            sti_now_us(shard->broker->host) + member->session_ms * UINT64_C(1000);
        call->retry_after_ms = MIN(call->retry_after_ms, member->session_ms / 3 + 1);
    }
}

static void call_run(struct sti_task *task)
{
    struct sti_group_classic *call = STI_CONTAINER_OF(task, struct sti_group_classic, state);
    struct group_shard *shard = group_shard_of(group_classic_state(call)->shard);

    state_topic_measure(&shard->base.calls, call->request);
    bool waits = call->operation == STI_CLASSIC_JOIN || call->operation == STI_CLASSIC_SYNC;
    struct sti_err err;

    int rc = coordinator_check_serving(&shard->base, &call->leader_hint, &err);
    if (rc != STI_OK) {
        bool is_loading = shard->base.state == COORDINATOR_LOADING && call->leader_hint >= 0;
        call->refusal = is_loading ? STI_CLASSIC_LOADING : STI_CLASSIC_OTHER;
    } else if (call->operation == STI_CLASSIC_JOIN) {
        rc = join(shard, call, &err);
    } else if (call->operation == STI_CLASSIC_LEAVE) {
        rc = leave(shard, call, &err);
    } else {
        rc = sync_or_heartbeat(shard, call, &err);
    }

    if (rc == STI_E_THROTTLED) {
        keep_session(shard, call);
    }
    if (rc != STI_OK || !waits) {
        group_classic_complete(shard->broker, call, rc, &err);
    }
}

/* ---- on the calling thread ----------------------------------------------------------------- */

static int join_validate(struct broker *broker, struct sti_group_classic *call, struct sti_err *err)
{
    const struct broker_groups_conf *conf = broker->groups->conf;
    if (call->session_timeout_ms < conf->session_timeout_min_ms ||
        call->session_timeout_ms > conf->session_timeout_max_ms) {
        call->refusal = STI_CLASSIC_BAD_SESSION;
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT, "the session timeout must be between %lld and %lld ms",
            (long long)conf->session_timeout_min_ms, (long long)conf->session_timeout_max_ms);
    }

    bool valid = call->entry_count <= STI_CLASSIC_PROTOCOLS_MAX && call->protocol_type != NULL &&
                 broker_is_text(call->protocol_type, GROUP_NAME_MAX) &&
                 broker_is_text(call->instance_id, GROUP_NAME_MAX);
    for (uint32_t i = 0; valid && i < call->entry_count; i++) {
        valid = broker_is_text(call->entries[i]->name, GROUP_NAME_MAX);
    }

    if (!valid) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a member offers at most %u protocols, and its names have at most %d "
                           "bytes and no control characters",
                           STI_CLASSIC_PROTOCOLS_MAX, GROUP_NAME_MAX);
    }

    return STI_OK;
}

static int validate(struct broker *broker, struct sti_group_classic *call, struct sti_err *err)
{
    if (call->operation < STI_CLASSIC_JOIN || call->operation > STI_CLASSIC_LEAVE) {
        return sti_err_set(err, STI_E_UNSUPPORTED, "unknown group operation %d", call->operation);
    }

    int rc = broker_group_name_check(call->group, err);
    if (rc != STI_OK) {
        call->refusal = STI_CLASSIC_BAD_GROUP;
        return rc;
    }

    if (call->request == NULL || call->member_id == NULL || call->instance_id == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the call lacks its request or an id");
    }

    rc = broker_authorize_action(broker, call->request, STI_OP_READ, STI_RESOURCE_GROUP,
                                 call->group, NULL, err);
    return rc == STI_OK && call->operation == STI_CLASSIC_JOIN ? join_validate(broker, call, err)
                                                               : rc;
}

int broker_group_classic(void *self, struct sti_group_classic *call, struct sti_err *err)
{
    struct broker *broker = self;
    struct group_poll_state *state = group_classic_state(call);
    struct sti_err reason;

    sti_err_clear(&reason);
    sti_err_clear(&call->err);
    call->refusal = STI_CLASSIC_OTHER;
    call->leader_hint = -1;
    call->retry_after_ms = 0;
    call->result = (struct sti_classic_result){.generation = -1};
    *state = (struct group_poll_state){.task.run = call_run};

    int rc = broker_request_enter(broker, call->request, sti_now_us(broker->host),
                                  &call->retry_after_ms, &reason);
    if (rc == STI_E_UNAVAILABLE) {
        return sti_err_set(err, rc, "%s", reason.msg);
    }
    if (rc == STI_OK) {
        rc = validate(broker, call, &reason);
    }
    if (rc == STI_OK) { /* the other calls may visit all members and partitions */
        rc = group_dispatch(broker, call->request, call->group, &state->task,
                            call->operation == STI_CLASSIC_HEARTBEAT, &state->shard,
                            &call->leader_hint, &reason);
    }

    if (rc != STI_OK) {
        group_classic_complete(broker, call, rc, &reason);
    }
    return STI_OK;
}

void broker_group_classic_cancel(void *self, struct sti_group_classic *call)
{
    group_cancel(self, group_classic_state(call));
}
