/* admission.c -- decides whether a client may add state, start a query, or write to the offsets
 * topic.
 *
 * State is charged to groups->state (memory.h), and the working memory of calls to groups->queries.
 *
 * Writes count against the produce quota. A join or a changed subscription pays for its own record
 * at once, and for the records of the following rebalance as they are written. Heartbeats, leaving
 * and the first deletion of stored state are never refused, so a client over its quota can keep or
 * free what it has.
 *
 * But the assignment that follows a departure or a change of topics waits while nobody can pay for
 * it. So do start offsets, the removal of a deleted topic from a group with members, and the
 * release of a part of the revoked partitions. The tombstones of deleted topics and expired offsets
 * are free: each replaces a record that was paid for.
 */
#include "broker/groups/admission.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/groups/expiry.h"
#include "broker/topics/topics.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    OFFSET_RECORD_BYTES = 64,
    SMALL_STATE_BYTES = 255, /* of a queue: about 70 ranges */
    RETRY_MS = 50,
    SCAN_STEPS = 256, /* to visit a group, and a topic of it */
    TOPIC_STEPS = 4,
    LARGE_STEPS = 1 << 18 /* an assignment of this size can take a millisecond */
};

/* ---- the produce quota ---------------------------------------------------------------------- */

int group_quota_check(struct group_shard *shard, const struct sti_request *request,
                      uint32_t *retry_after_ms, struct sti_err *err)
{
    int rc = broker_backlog_admit(&shard->base.backlog, request, retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }
    return broker_write_quota_check(shard->broker, request, retry_after_ms, err);
}

void group_set_cause(struct consumer_group *group, const struct sti_request *request)
{
    free(group->cause);
    group->cause = NULL;

    if (request != NULL && request != &broker_internal_request) {
        size_t principal = strlen(request->principal) + 1;
        size_t client_id = strnlen(request->client_id, GROUP_NAME_MAX);
        size_t peer = strnlen(request->peer, GROUP_NAME_MAX);

        group->cause = xcalloc(1, principal + client_id + peer + 2);
        memcpy(group->cause, request->principal, principal);
        memcpy(group->cause + principal, request->client_id, client_id);
        memcpy(group->cause + principal + client_id + 1, request->peer, peer);
    }
}

struct sti_request group_cause_request(const char *cause)
{
    struct sti_request request = broker_internal_request;
    request.principal = cause;
    request.client_id = request.principal + strlen(request.principal) + 1;
    request.peer = request.client_id + strlen(request.client_id) + 1;
    return request;
}

static struct sti_request owner_request(const char *owner)
{
    struct sti_request request = broker_internal_request;
    request.principal = owner;
    return request;
}

/* The client that pays for the work of a group: its cause, or else a member, or else its owner. */
static struct sti_request payer_request(const struct consumer_group *group)
{
    if (group->cause != NULL) {
        return group_cause_request(group->cause);
    }
    if (group->member_count > 0) {
        return group_member_request(group->members[0]);
    }
    return owner_request(group_charged_client(&group->charge));
}

void group_charge_change(struct broker *broker, const struct consumer_group *group, size_t bytes)
{
    const struct sti_request request = payer_request(group);
    broker_write_quota_charge(broker, &request, bytes);
}

/* Check that somebody can pay for storing a new assignment: the cause of the rebalance, or else the
 * client of `member`. So a client over its quota does not stop the group of others by leaving it.
 * @return STI_OK, STI_E_THROTTLED */
static int check_rebalance(struct broker *broker, struct consumer_group *group,
                           const struct sti_request *member, uint32_t *retry_after_ms,
                           struct sti_err *err)
{
    if (group->cause != NULL) {
        const struct sti_request cause = group_cause_request(group->cause);
        uint32_t unused;
        if (!broker_is_overdrawn(broker, &cause, &(struct quota_refusal){0}) &&
            broker_reserve_check(broker, &cause, &unused, NULL) == STI_OK) {
            return STI_OK;
        }
    }

    int rc = broker_overdraft_check(broker, member, retry_after_ms, err);
    if (rc == STI_OK) {
        group_set_cause(group, member);
    }
    return rc;
}

size_t group_offset_len(const char *group, const char *topic)
{
    return OFFSET_RECORD_BYTES + strlen(group) + strlen(topic);
}

struct sti_request group_member_request(const struct group_member *member)
{
    char address[CLIENT_NAME_SIZE];
    struct sti_request request = broker_internal_request;

    request.principal = STI_PRINCIPAL_ANONYMOUS;
    request.client_id = member->client_id;
    request.peer = member->host;
    client_name_of(&request, address);

    if (strcmp(address, group_charged_client(&member->charge)) != 0) {
        request.principal = group_charged_client(&member->charge);
    }
    return request;
}

/* ---- state ---------------------------------------------------------------------------------- */

static int account_open(struct resource_pool *pool, const struct sti_request *request,
                        struct pool_account **account, struct sti_err *err)
{
    char owner[CLIENT_NAME_SIZE];
    client_name_of(request, owner);
    *account = pool_open(pool, owner);
    return *account != NULL ? STI_OK : sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
}

int group_payer_open(struct broker *broker, const struct sti_request *request,
                     struct pool_account **payer, struct sti_err *err)
{
    return account_open(&broker->groups->state, request, payer, err);
}

/* How many members a client may have although others have reached the limit `max`. */
static int64_t guaranteed(int64_t max)
{
    return (max + POOL_SMALL_PART - 1) / POOL_SMALL_PART;
}

/* Check that `payer` may add a member. An id that a classic member has not used yet counts too. */
static int check_member_count(const struct broker *broker, const struct consumer_group *group,
                              const struct pool_account *payer, struct sti_err *err)
{
    int64_t max = broker->groups->conf->members_max, left = guaranteed(max);
    if (group->member_count + group->pending_count < max) {
        return STI_OK;
    }

    for (uint32_t i = 0; left > 0 && i < group->member_count; i++) {
        left -= group->members[i]->charge.account == payer;
    }

    for (const struct group_pending *p = group->pending; left > 0 && p != NULL; p = p->next) {
        left -= p->charge.account == payer;
    }

    return left > 0 ? STI_OK
                    : sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                                  "another member of %.80s in group %.80s would exceed "
                                  "broker.group_members_max = %lld",
                                  payer->owner, group->name, (long long)max);
}

int group_admit_group(struct group_shard *shard, const char *name, struct pool_account *payer,
                      struct consumer_group **group, struct sti_err *err)
{
    *group = group_find(&shard->groups, name);
    if (*group != NULL) {
        return STI_OK;
    }

    group_expiry_hurry(shard, payer);
    int rc = group_check_retained(NULL, payer, GROUP_BYTES + strlen(name), false, err);
    if (rc != STI_OK) {
        return rc;
    }

    *group = group_get(&shard->groups, name, payer);
    /* The timer frees the group if the call fails. */
    coordinator_schedule(&shard->base, sti_now_us(shard->broker->host) + GROUP_TICK_US);
    return STI_OK;
}

int group_admit_commit(struct group_shard *shard, struct sti_group_call *call, struct sti_err *err)
{
    struct pool_account *account;
    int rc = account_open(&shard->queued, call->request, &account, err);
    if (rc == STI_OK && pool_held(account) > GROUP_WRITE_MAX) {
        call->retry_after_ms = GROUP_RETRY_US / 1000;
        rc = sti_err_set(err, STI_E_THROTTLED,
                         "over 8 MiB of commits of %.80s wait to be stored; try again",
                         account->owner);
    }

    pool_close(account);
    return rc;
}

int group_admit_member_write(const struct consumer_group *group, size_t len,
                             uint32_t *retry_after_ms, struct sti_err *err)
{
    size_t waiting = group_unstored_len(group);

    for (uint32_t i = 0; i < group->member_count; i++) {
        waiting += group->members[i]->join_epoch > group->stored_epoch ? GROUP_MEMBER_BYTES : 0;
    }

    for (const struct group_member *m = group->removed; m != NULL; m = m->next_removed) {
        waiting += GROUP_MEMBER_BYTES;
    }

    if (waiting == 0 || waiting + len <= GROUP_WRITE_MAX) {
        return STI_OK;
    }

    *retry_after_ms = RETRY_MS;
    return sti_err_set(err, STI_E_THROTTLED,
                       "group %s is storing the changes of other members; try again", group->name);
}

/* What a member will cost with the subscription of a poll, whose names take `len` bytes. Its
 * matches are known only if another member has the same subscription. */
static size_t poll_cost(const struct consumer_group *group, const struct group_member *member,
                        const struct sti_group_poll *call, size_t len)
{
    const struct group_subscription *s =
        group_find_subscription(group, call->topics, call->topic_count);
    const struct group_subscription *old = member == NULL ? NULL : member->subscription;
    if (old != NULL && old == s) {
        return member->charge.bytes;
    }

    bool stays = old != NULL && old->members == 1 && old->len <= GROUP_PAST_LEN_MAX;
    return (s != NULL ? group_member_cost(s)
                      : GROUP_MEMBER_BYTES + group_subscription_cost(len, call->topic_count)) +
           (stays ? group_subscription_cost(old->len, old->topic_count) : 0);
}

int group_admit_poll(struct group_shard *shard, struct consumer_group *group,
                     struct sti_group_poll *call, bool rewrites, struct pool_account *payer,
                     struct sti_err *err)
{
    struct broker *broker = shard->broker;
    bool joins = call->member_id[0] == '\0';
    const struct group_member *member = group_find_caller(group, call);

    bool meets_classic = (group->classic != NULL && group->member_count > 0) ||
                         (member != NULL && member->classic != NULL);
    if (meets_classic && !group_is_heartbeat(call)) {
        return sti_err_set(
            err, STI_E_PRECONDITION,
            "group %.80s has members of Kafka's classic protocol: stop them first, or "
            "use another group",
            group->name);
    }
    if (!joins && (member == NULL || call->member_epoch > member->notified_epoch)) {
        return STI_OK; /* group_member_poll rejects the unknown member */
    }

    bool same = !joins && group_has_topics(member->subscription, call->topics, call->topic_count);

    /* A member from a record without an owner gets one with its next heartbeat. */
    if (same && !rewrites &&
        (member->charge.account == payer || group_charged_client(&member->charge)[0] == '\0')) {
        return STI_OK;
    }

    size_t len = group_topics_len(call->topics, call->topic_count);
    int rc = member == NULL ? check_member_count(broker, group, payer, err) : STI_OK;
    if (rc == STI_OK && len > GROUP_WRITE_MAX) {
        rc = sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                         "a member of group %s names too many topics: use a pattern", group->name);
    }
    if (rc == STI_OK) {
        rc = group_admit_member_write(group, len, &call->retry_after_ms, err);
    }
    if (rc == STI_OK) {
        rc = group_check_room(member == NULL ? NULL : &member->charge, payer,
                              poll_cost(group, member, call, len), err);
    }

    if (rc == STI_OK) {
        rc = group_quota_check(shard, call->request, &call->retry_after_ms, err);
    }

    if (rc == STI_OK) {
        broker_write_quota_charge(broker, call->request, len);
        group->prepaid = true;
        group_set_cause(group, call->request);
    }

    return rc;
}

int group_run_poll(struct broker *broker, struct consumer_group *group,
                   const struct sti_group_poll *call, const struct group_times *times,
                   const char *new_id, struct pool_account *payer, struct group_member **out,
                   struct sti_err *err)
{
    struct group_member *member = group_find_caller(group, call);
    uint32_t revoking = member == NULL ? 0 : member->revoking;
    struct quota_refusal refusal;

    if (revoking > 0) {
        member->over_quota = broker_is_overdrawn(broker, call->request, &refusal);
    }

    int rc = group_member_poll(group, call, times, new_id, payer, out, err);
    if (rc == STI_OK && (*out)->revoking > 0 && (*out)->revoking < revoking) {
        group_set_cause(group, call->request);
    }

    /* The first refresh can come after the response. A topic created in between is still new. */
    if (rc == STI_OK && (*out)->subscription->since_index == 0) {
        const struct catalog_image *image = catalog_get(broker->catalog);
        (*out)->subscription->since_index = image->index;
        catalog_unref(image);
    }

    return rc;
}

/* ---- queue groups --------------------------------------------------------------------------- */

int group_admit_worker(struct group_shard *shard, struct consumer_group *group,
                       const struct group_member *member, struct sti_group_poll *call, bool writes,
                       struct pool_account *payer, struct sti_err *err)
{
    size_t cost = poll_cost(group, member, call, group_topics_len(call->topics, call->topic_count));
    int rc = member == NULL ? check_member_count(shard->broker, group, payer, err) : STI_OK;
    if (rc == STI_OK) {
        rc = group_check_room(member == NULL ? NULL : &member->charge, payer, cost, err);
    }
    if (rc == STI_OK && writes) {
        rc = group_quota_check(shard, call->request, &call->retry_after_ms, err);
    }
    return rc;
}

/* True if a client holds twice as much as it may. */
static bool is_far_over_limit(const struct pool_account *account)
{
    const struct pool_limits *limits = &account->pool->limits;
    uint64_t max = limits->per_client != 0 ? limits->per_client : limits->total;
    return max != 0 && pool_held(account) / 2 >= max;
}

int group_admit_queue_state(struct group_shard *shard, struct group_partition *p, size_t len,
                            const struct sti_request *request, struct pool_account *payer,
                            struct sti_err *err)
{
    size_t cost = group_metadata_cost(len);
    bool is_large = len > SMALL_STATE_BYTES;
    uint32_t unused;

    int rc = broker_backlog_admit(&shard->base.backlog, request, &unused, err);
    if (rc == STI_OK) {
        rc = is_large ? broker_overdraft_check(shard->broker, request, &unused, err)
                      : broker_reserve_check(shard->broker, request, &unused, err);
    }
    if (rc == STI_OK && is_large && cost > p->charge.bytes &&
        is_far_over_limit(broker_retained_account(payer))) {
        rc = group_check_retained(&p->charge, payer, cost, false, err);
    }
    if (rc == STI_OK) { /* until no commit is pending */
        group_charge_retained(&p->charge, payer, MAX(cost, p->charge.bytes));
    }

    return rc;
}

/* ---- classic groups ------------------------------------------------------------------------- */

/* Check that the members of a classic group and `len` more bytes take at most `max` in its
 * record. */
static int check_record_len(const struct consumer_group *group, size_t len, size_t max,
                            struct sti_err *err)
{
    size_t used = group->classic == NULL ? 0 : group_classic_len(group);
    return used + len <= max
               ? STI_OK
               : sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                             "the members of group %.80s would take over %zu MiB: split the group, "
                             "or use group.protocol=consumer",
                             group->name, max >> 20);
}

int group_admit_join(struct group_shard *shard, struct consumer_group *group,
                     const struct group_member *member, struct sti_group_classic *call,
                     struct pool_account *payer, struct sti_err *err)
{
    /* A client that joins with an id that it was given has already paid for a member. */
    struct group_pending **pending = group_pending_find(group, call->member_id);
    const struct group_charge *paid = NULL;
    if (member != NULL) {
        paid = &member->charge;
    } else if (pending != NULL) {
        paid = &(*pending)->charge;
    }

    size_t len = group_entries_len(call->entries, call->entry_count);
    size_t stored = group_metadata_len_max(call->entries, call->entry_count);
    size_t old = member == NULL ? 0 : member->classic->metadata_len;
    size_t assigned = group->classic == NULL ? 0 : group->classic->charge.bytes;

    int rc;
    if (paid == NULL) {
        rc = check_member_count(shard->broker, group, payer, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* A classic group is stored as one record, with all metadata and assignments. */
    if (member == NULL) {
        rc = check_record_len(group, stored, GROUP_WRITE_MAX, err);
        if (rc != STI_OK) {
            return rc;
        }
    }
    if (member == NULL || stored > old) {
        rc = check_record_len(group, assigned + stored - old, GROUP_CLASSIC_RECORD_MAX, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    rc = group_check_room(paid, payer, GROUP_MEMBER_BYTES + len, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A member that follows a rebalance has not caused it. */
    bool follows = member != NULL && call->member_id[0] != '\0' && group->classic != NULL &&
                   group->classic->phase == GROUP_JOINING;
    if (follows) {
        return STI_OK;
    }

    rc = group_quota_check(shard, call->request, &call->retry_after_ms, err);
    if (rc == STI_OK) {
        group_set_cause(group, call->request);
    }
    return rc;
}

int group_admit_assignments(struct broker *broker, struct consumer_group *group,
                            struct sti_group_classic *call, struct pool_account *payer,
                            struct sti_err *err)
{
    size_t len = 0;
    for (uint32_t i = 0; i < call->entry_count; i++) {
        len += call->entries[i]->len;
    }

    int rc = check_record_len(group, len, GROUP_CLASSIC_RECORD_MAX, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = group_check_room(&group->classic->charge, payer, len, err);
    if (rc != STI_OK) {
        return rc;
    }

    return check_rebalance(broker, group, call->request, &call->retry_after_ms, err);
}

/* ---- the time to match and to assign -------------------------------------------------------- */

uint32_t group_names_max(const struct broker *broker)
{
    enum { DEFAULT_MAX = 65536 };
    const struct broker_topics_conf *conf = broker->topics->conf;
    uint32_t names = broker_topics_capacity(broker->host, conf).topics;

    /* Other groups wait while a subscription is read, and more memory does not make that faster. */
    if (conf->topics_max == 0) {
        names = MIN(names, DEFAULT_MAX);
    }

    return MAX(names, GROUP_NAMES_MAX);
}

void group_spend(struct group_shard *shard, const struct group_charge *payer, uint64_t steps)
{
    shard->steps += steps;
    (void)snprintf(shard->spender, sizeof shard->spender, "%s", group_charged_client(payer));
}

bool group_is_large(const struct consumer_group *group)
{
    uint64_t partitions = 0;
    if (group->kind != GROUP_SERVER_DRIVEN || group->member_count == 0) {
        return false;
    }

    for (uint32_t t = 0; t < group->topic_count; t++) {
        partitions += (uint64_t)group->topics[t]->count;
    }

    /* Each partition may move, and each move may search the members and their subscriptions. */
    uint64_t members = group->member_count, topics = group->topic_count;
    return partitions * (members + topics + members * topics / 16) > LARGE_STEPS;
}

uint32_t group_rewrite_wait_ms(struct broker *broker, struct consumer_group *group)
{
    uint32_t shortest_ms = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        if (i > 0 && group->members[i]->charge.account == group->members[i - 1]->charge.account &&
            strcmp(group->members[i]->client_id, group->members[i - 1]->client_id) == 0) {
            continue;
        }

        const struct sti_request member = group_member_request(group->members[i]);
        struct sti_err err;
        uint32_t wait_ms = 0;
        if (check_rebalance(broker, group, &member, &wait_ms, &err) == STI_OK) {
            return 0;
        }
        shortest_ms = i == 0 ? wait_ms : MIN(shortest_ms, wait_ms);
    }

    return shortest_ms;
}

bool group_may_assign(struct group_shard *shard, struct consumer_group *group)
{
    struct broker *broker = shard->broker;
    uint32_t wait_ms = group->prepaid ? 0 : group_rewrite_wait_ms(broker, group);
    if (wait_ms > 0) {
        coordinator_schedule(&shard->base, sti_now_us(broker->host) + wait_ms * UINT64_C(1000));
    }
    return wait_ms == 0;
}

uint64_t group_scan_steps(const struct consumer_group *group)
{
    uint64_t steps = SCAN_STEPS;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        steps += TOPIC_STEPS + (uint64_t)group->topics[t]->count;
    }
    return steps;
}

/* ---- queries -------------------------------------------------------------------------------- */

int group_admit_query(struct broker *broker, const struct sti_request *request, size_t bytes,
                      struct group_charge *charge, uint32_t *retry_after_ms, struct sti_err *err)
{
    struct resource_pool *pool = &broker->groups->queries;

    *charge = (struct group_charge){.account = NULL};
    int rc = account_open(pool, request, &charge->account, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A query of any size is possible, and leaves room for smaller ones. */
    uint64_t amount = bytes;
    amount = pool->limits.per_client == 0 ? amount : MIN(amount, pool->limits.per_client / 2 + 1);
    amount = pool->limits.total == 0 ? amount : MIN(amount, pool->limits.total / 2 + 1);

    enum pool_verdict verdict = pool_take(charge->account, amount);
    if (verdict != POOL_OK) {
        *retry_after_ms = RETRY_MS;
        rc = pool_refusal(charge->account, verdict, STI_E_THROTTLED, err);
        group_charge_end(charge);
        return rc;
    }

    charge->bytes = (size_t)amount;
    return STI_OK;
}
