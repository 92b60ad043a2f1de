/* group.c -- the state machine of a group: its members and their subscriptions. */
#include "broker/groups/state/internal.h"
#include "broker/groups/state/queue.h"

#include <stdlib.h>
#include <string.h>

#include "broker/groups/state/classic.h"
#include "broker/groups/state/topics.h"
#include "lib/base/assert.h"
#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* ---- the table ----------------------------------------------------------------------------- */

static uint64_t hash_of(const char *name)
{
    return siphash_slot(0, name, strlen(name));
}

struct consumer_group *group_find(const struct group_table *table, const char *name)
{
    HASH_FOR_BUCKET (group, &table->by_name, hash_of(name), struct consumer_group, by_name) {
        if (strcmp(group->name, name) == 0) {
            return group;
        }
    }
    return NULL;
}

struct consumer_group *group_get(struct group_table *table, const char *name,
                                 struct pool_account *payer)
{
    struct consumer_group *group = group_find(table, name);
    if (group != NULL) {
        return group;
    }

    group = xcalloc(1, sizeof *group);
    group->name = xstrdup(name);
    if (!hash_table_add(&table->by_name, &group->by_name, hash_of(name))) {
        xalloc_fail();
    }

    group_charge_retained(&group->charge, payer, GROUP_BYTES + strlen(name));
    list_push_back(&table->all, &group->node);
    group->serial = ++table->serial;
    return group;
}

/* Copy a string of a client, cut to GROUP_NAME_MAX bytes. */
static char *text_copy(const char *text)
{
    return xcheck(strndup(text, MIN(strlen(text), GROUP_NAME_MAX)));
}

void group_free_loaded(struct group_member *member)
{
    free(member->loaded);
    member->loaded = NULL;
    member->loaded_len = 0;
}

void group_classic_member_end(struct group_member *member)
{
    if (member->classic != NULL) {
        free(member->classic->protocols);
        free(member->classic->assignment);
        free(member->classic->former_id);
        group_names_free(&member->classic->missing);
        group_charge_end(&member->classic->charge);
        free(member->classic);
        member->classic = NULL;
    }
}

static void member_free(struct group_member *member)
{
    group_classic_member_end(member);
    group_free_loaded(member);
    group_charge_end(&member->charge);
    free(member->id);
    free(member->instance_id);
    free(member->client_id);
    free(member->host);
    free(member->rack);
    free(member);
}

static void subscription_free(struct group_subscription *subscription)
{
    group_charge_end(&subscription->charge);
    group_names_free(&subscription->missing);
    free(subscription->topics);
    free(subscription->matches);
    free(subscription);
}

void group_set_offset(struct group_partition *partition, const struct sti_group_row *entry,
                      int64_t at)
{
    size_t len = group_metadata_len(entry);
    char *copy = NULL;
    if (len > 0) {
        copy = xcalloc(1, len + 1);
        memcpy(copy, entry->metadata, len);
    }

    free(partition->metadata);
    partition->metadata = copy;
    partition->metadata_len = (uint32_t)len;
    partition->offset = entry->offset;
    partition->last_epoch = entry->last_epoch;
    partition->commit_epoch = group_entry_commit_epoch(entry);
    partition->stored_at = at;
}

size_t group_metadata_len(const struct sti_group_row *entry)
{
    if (entry->metadata == NULL) {
        return 0;
    }
    return entry->metadata_len > 0 ? entry->metadata_len : strlen(entry->metadata);
}

void group_charge_metadata(struct group_partition *partition, struct pool_account *payer)
{
    size_t shelf_len = partition->has_shelf ? partition->shelf->len : 0;
    group_charge_retained(&partition->charge, partition->metadata == NULL ? NULL : payer,
                          group_metadata_cost(partition->metadata_len + shelf_len));
}

void group_set_stored(struct consumer_group *group, int32_t epoch)
{
    struct group_member **at = &group->removed;

    group->stored_epoch = epoch;
    while (*at != NULL && (*at)->epoch > epoch) {
        at = &(*at)->next_removed;
    }

    while (*at != NULL) {
        struct group_member *member = *at;
        *at = member->next_removed;
        member_free(member);
    }
}

void group_restart_epochs(struct consumer_group *group)
{
    STI_ASSERT(group->member_count == 0);

    group->stored_epoch = group->sent_epoch = 0;
    group->epoch = group->past_epoch = 1;

    for (struct group_member *m = group->removed; m != NULL; m = m->next_removed) {
        m->epoch = 1;
    }

    if (group->classic != NULL) {
        group->classic->assigned_epoch = 0;
    }
}

void group_classic_end(struct consumer_group *group)
{
    struct group_classic *classic = group->classic;
    if (classic == NULL) {
        return;
    }

    group_charge_end(&classic->charge);
    group_charge_set(&group->charge, group->charge.account,
                     group->charge.bytes - GROUP_CLASSIC_BYTES);
    free(classic);
    group->classic = NULL;
    group->kind = GROUP_SERVER_DRIVEN;
}

void group_forget_callers(struct consumer_group *group)
{
    free(group->callers);
    group->callers = NULL;
    group->caller_count = 0;
    group_charge_end(&group->callers_charge);
}

void group_drop(struct group_table *table, struct consumer_group *group)
{
    hash_table_remove(&table->by_name, &group->by_name);
    list_remove(&group->node);
    list_remove(&group->in_backlog);
    list_remove(&group->lag_node);

    for (uint32_t i = 0; i < group->member_count; i++) {
        member_free(group->members[i]);
    }

    for (uint32_t i = 0; i < group->topic_count; i++) {
        group_topic_free(group->topics[i]);
    }

    while (group->subscriptions != NULL) {
        struct group_subscription *subscription = group->subscriptions;
        group->subscriptions = subscription->next;
        subscription_free(subscription);
    }

    (void)group_pending_expire(group, GROUP_NEVER);
    group_classic_end(group);
    group_set_stored(group, INT32_MAX);
    group_forget_callers(group);

    while (list_pop_front(&group->txn_commits) != NULL || list_pop_front(&group->waiters) != NULL) {
        /* the shard frees them */
    }

    group_charge_end(&group->charge);
    free(group->cause);
    free(group->slots);
    free(group->members);
    free(group->topics);
    free(group->name);
    free(group);
}

void group_clear(struct group_table *table)
{
    LIST_FOR_EACH_SAFE (group, &table->all, struct consumer_group, node) {
        group_drop(table, group);
    }
    hash_table_fini(&table->by_name);
    *table = (struct group_table){.serial = table->serial, .pool = table->pool};
}

/* ---- subscriptions ------------------------------------------------------------------------- */

size_t group_topics_len(const char *const *topics, uint32_t count)
{
    size_t len = 0;
    for (uint32_t i = 0; i < count; i++) {
        len += strlen(topics[i]) + 2;
    }
    return len;
}

const char *group_regex_of(const struct group_subscription *subscription)
{
    uint32_t count = subscription->topic_count;
    const char *last = count == 0 ? "" : subscription->topics[count - 1];
    return last[0] == GROUP_REGEX_MARK ? strrchr(last, GROUP_REGEX_MARK) + 1 : NULL;
}

static void subscription_unlink(struct group_subscription *s)
{
    *s->link = s->next;
    if (s->next != NULL) {
        s->next->link = s->link;
    }
}

/* Put a subscription behind the past ones. That is its place whether it has members or not. */
static void subscription_place(struct consumer_group *group, struct group_subscription *s)
{
    if (s->link != NULL) {
        subscription_unlink(s);
    }

    s->link = &group->subscriptions;
    while (group_is_past(*s->link)) {
        s->link = &(*s->link)->next;
    }

    s->next = *s->link;
    *s->link = s;

    if (s->next != NULL) {
        s->next->link = &s->next;
    }
}

/* Find or create the subscription with these names. @return NULL if memory has run out */
static struct group_subscription *subscription_get(struct consumer_group *group,
                                                   const char *const *topics, uint32_t count)
{
    struct group_subscription *made = group_find_subscription(group, topics, count);
    if (made != NULL) {
        return made;
    }

    /* The names follow their pointers in one allocation. A client chooses its size, so it may
     * fail. */
    size_t bytes = group_topics_len(topics, count);
    char **copy = malloc(count * sizeof(*copy) + bytes + 1);
    if (copy == NULL) {
        return NULL;
    }

    char *text = (char *)(copy + count);
    for (uint32_t i = 0; i < count; i++) {
        size_t len = strlen(topics[i]) + 1;
        copy[i] = memcpy(text, topics[i], len);
        text += len;
    }

    made = xcalloc(1, sizeof *made);
    made->topics = copy;
    made->topic_count = count;
    made->len = bytes;
    made->searches = group_common_prefix(topics, count, made->prefix);
    made->hash = group_topics_hash(topics, count);
    subscription_place(group, made);
    return made;
}

uint32_t group_past_count(const struct consumer_group *group)
{
    uint32_t count = 0;
    for (const struct group_subscription *s = group->subscriptions; group_is_past(s); s = s->next) {
        count++;
    }
    return count;
}

void group_subscriptions_trim(struct consumer_group *group)
{
    uint32_t past = group_past_count(group);

    for (struct group_subscription *s = group->subscriptions, *next; group_is_past(s); s = next) {
        next = s->next;
        if (past > GROUP_PAST_MAX || s->len > GROUP_PAST_LEN_MAX || s->since_index == 0) {
            past--;
            subscription_unlink(s);
            subscription_free(s);
        }
    }
}

static void make_past(struct consumer_group *group, struct group_subscription *s,
                      struct pool_account *payer)
{
    free(s->matches); /* a past subscription tracks no topics */
    s->matches = NULL;
    s->match_count = s->match_capacity = 0;
    s->named_index = s->checked_index = s->search.began_index = 0;
    group_names_free(&s->missing);

    /* A member can always leave, so this cannot be refused. If the retained state is at its total,
     * the subscription keeps the room that its member had. */
    size_t cost = group_subscription_cost(s->len, s->topic_count);
    if (group_check_retained(NULL, payer, cost, true, NULL) == STI_OK) {
        payer = broker_retained_account(payer);
    }
    group_charge_set(&s->charge, payer, cost);
    group->past_epoch = group_next_epoch(group);
}

/* Move a member to another subscription, or to none. */
static void subscription_set(struct consumer_group *group, struct group_member *member,
                             struct group_subscription *subscription)
{
    struct group_subscription *old = member->subscription;
    STI_ASSERT(old == NULL || old->members > 0);
    member->subscription = subscription;
    if (subscription != NULL && subscription->members++ == 0) {
        subscription_place(group, subscription);
        group_index_add_subscription(group, subscription);
        group_charge_end(&subscription->charge);
    }

    if (old != NULL && --old->members == 0) {
        group_index_remove_subscription(group, old);
        subscription_place(group, old);
        make_past(group, old, member->charge.account);
        group_subscriptions_trim(group);
    }
}

struct group_subscription *group_subscribe(struct consumer_group *group,
                                           struct group_member *member, const char *const *topics,
                                           uint32_t count, struct pool_account *payer)
{
    struct group_subscription *subscription = subscription_get(group, topics, count);
    if (subscription != NULL && member != NULL) {
        subscription_set(group, member, subscription);
        /* The shard charges the matches of a new subscription, if the owner has room for them. */
        group_charge_set(&member->charge, payer, group_member_cost(subscription));
    } else if (subscription != NULL && subscription->members == 0) {
        make_past(group, subscription, payer);
    }
    return subscription;
}

/* ---- members ------------------------------------------------------------------------------- */

struct group_member *group_find_caller(const struct consumer_group *group,
                                       const struct sti_group_poll *call)
{
    return call->member_id[0] == '\0' ? group_find_instance(group, call->instance_id)
                                      : group_find_member(group, call->member_id);
}

struct group_member *group_add_member(struct consumer_group *group, const char *id,
                                      const char *instance_id, const char *client_id,
                                      const char *host)
{
    group->members = xrealloc(group->members, (group->member_count + 1u) * sizeof(*group->members));
    group_index_fit(group);

    struct group_member *member = xcalloc(1, sizeof *member);
    member->id = text_copy(id);
    member->instance_id = text_copy(instance_id);
    member->client_id = text_copy(client_id);
    member->host = text_copy(host);
    member->session_due_us = member->revoke_due_us = GROUP_NEVER;

    member->index = group->member_count++;
    group->members[member->index] = member;
    group_index_add(group, member);
    group->stale = true;
    return member;
}

void group_rename_member(struct consumer_group *group, struct group_member *member, const char *id,
                         const char *client_id, const char *host)
{
    /* Copy first: `id` may be the member's own string. */
    char *copies[] = {text_copy(id), text_copy(client_id), text_copy(host)};
    char **fields[] = {&member->id, &member->client_id, &member->host};

    group_index_remove(group, member);
    for (int i = 0; i < 3; i++) {
        free(*fields[i]);
        *fields[i] = copies[i];
    }

    group_index_add(group, member);
}

void group_set_rack(struct group_member *member, const char *rack)
{
    free(member->rack);
    member->rack = rack[0] == '\0' ? NULL : text_copy(rack);
}

size_t group_member_cost(const struct group_subscription *subscription)
{
    return GROUP_MEMBER_BYTES +
           group_subscription_cost(subscription->len, subscription->topic_count) +
           (size_t)subscription->match_count * GROUP_MATCH_BYTES;
}

size_t group_unstored_len(const struct consumer_group *group)
{
    size_t len = 0;
    for (uint32_t i = 0; group->kind == GROUP_SERVER_DRIVEN && i < group->member_count; i++) {
        const struct group_member *member = group->members[i];
        len += member->join_epoch > group->stored_epoch ? member->subscription->len : 0;
    }
    return len;
}

static void read_status_set(struct group_partition *p, int32_t status)
{
    p->assignee->unreadable -= p->read_status != STI_OK;
    p->assignee->unreadable += status != STI_OK;

    /* A client chooses the number, and no real code is that large. */
    p->read_status = (int16_t)(status == (int16_t)status ? status : STI_E_INTERNAL);
}

/* Replace the read errors of a member's partitions by those in its poll. */
static void read_statuses_update(struct consumer_group *group, const struct group_member *member,
                                 const struct sti_group_poll *call)
{
    for (uint32_t t = 0; member->unreadable > 0 && t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            if (group->topics[t]->partitions[i].assignee == member) {
                read_status_set(&group->topics[t]->partitions[i], STI_OK);
            }
        }
    }

    for (uint32_t i = 0; i < call->owned_count; i++) {
        const struct sti_group_row *entry = call->owned[i];
        const struct group_topic *topic =
            entry->status == STI_OK ? NULL : group_find_topic(group, entry->topic);
        if (topic != NULL && entry->partition >= 0 && entry->partition < topic->count &&
            topic->partitions[entry->partition].assignee == member) {
            read_status_set(&topic->partitions[entry->partition], entry->status);
        }
    }
}

bool group_is_stalled(const struct consumer_group *group)
{
    bool stalled = false;
    for (uint32_t i = 0; !stalled && i < group->member_count; i++) {
        stalled = group->members[i]->unreadable > 0;
    }
    return stalled;
}

void group_release(const struct consumer_group *group, struct group_partition *p)
{
    struct group_member *member = p->assignee;

    member->release_epoch = group_next_epoch(group);
    read_status_set(p, STI_OK);
    STI_ASSERT(p->revoke_epoch == 0 || member->revoking > 0);

    if (p->revoke_epoch != 0 && --member->revoking == 0) {
        member->revoke_due_us = GROUP_NEVER;
    }

    p->assignee = NULL;
    p->revoke_epoch = 0;
}

/* Set or clear `reported` in the partitions that a poll lists as owned. */
static void mark_reported(struct consumer_group *group, const struct sti_group_poll *call,
                          bool reported)
{
    for (uint32_t i = 0; i < call->owned_count; i++) {
        const struct sti_group_row *entry = call->owned[i];
        const struct group_topic *topic = group_find_topic(group, entry->topic);
        if (topic != NULL && entry->partition >= 0 && entry->partition < topic->count) {
            topic->partitions[entry->partition].reported = reported;
        }
    }
}

/* True if a poll lists the partitions that the member was given, and no others. */
static bool reports_assignment(struct consumer_group *group, const struct group_member *member,
                               const struct sti_group_poll *call)
{
    bool same = true;

    mark_reported(group, call, true);
    for (uint32_t t = 0; same && t < group->topic_count; t++) {
        for (int32_t i = 0; same && i < group->topics[t]->count; i++) {
            const struct group_partition *p = &group->topics[t]->partitions[i];
            same = p->assignee == member ? p->reported || p->revoke_epoch != 0 : !p->reported;
        }
    }

    mark_reported(group, call, false);
    return same;
}

/* Release the member's partitions that were revoked up to `epoch` and are not `reported`.
 * @param in_txn  also those with a commit in an open transaction */
static void release_revoked(struct consumer_group *group, const struct group_member *member,
                            int32_t epoch, bool in_txn)
{
    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            struct group_partition *p = &group->topics[t]->partitions[i];
            bool revoked = p->revoke_epoch != 0 && p->revoke_epoch <= epoch && !p->reported;
            if (p->assignee == member && (revoked || (in_txn && p->txn_pending > 0))) {
                group_release(group, p);
            }
        }
    }
}

/* True if the member still reports a partition that was revoked up to `epoch`. */
static bool keeps_revoked(const struct consumer_group *group, const struct group_member *member,
                          int32_t epoch)
{
    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            const struct group_partition *p = &group->topics[t]->partitions[i];
            bool revoked = p->revoke_epoch != 0 && p->revoke_epoch <= epoch;
            if (p->assignee == member && revoked && p->reported) {
                return true;
            }
        }
    }
    return false;
}

/* Give a member a new id, and the client ID and host of the caller. */
static void rename_member(struct consumer_group *group, struct group_member *member,
                          const struct sti_group_poll *call, const char *id)
{
    const char *client_id = call->request == NULL ? "" : call->request->client_id;
    const char *host = call->request == NULL ? "" : call->request->peer;
    group_rename_member(group, member, id, client_id, host);
}

/* Give a restarted static member a new id. Its revoked partitions are released at once. It gets
 * those with a commit in an open transaction again when their offsets are known. */
static void replace_static_member(struct consumer_group *group, struct group_member *member,
                                  const struct sti_group_poll *call, const char *new_id)
{
    rename_member(group, member, call, new_id);
    member->epoch = member->join_epoch = group_raise_epoch(group);
    member->paused = false;
    group_classic_member_end(member); /* the successor may use another protocol */
    release_revoked(group, member, INT32_MAX, !group_is_heartbeat(call));
}

/* Return the member for a join request: a new one, or the existing static member. */
static struct group_member *join(struct consumer_group *group, const struct sti_group_poll *call,
                                 const char *new_id)
{
    struct group_member *member = group_find_instance(group, call->instance_id);
    if (member != NULL) {
        replace_static_member(group, member, call, new_id);
        return member;
    }

    const char *client_id = call->request == NULL ? "" : call->request->client_id;
    const char *host = call->request == NULL ? "" : call->request->peer;
    member = group_add_member(group, new_id, call->instance_id, client_id, host);

    group_classic_end(group);
    member->epoch = member->join_epoch = group_raise_epoch(group);
    return member;
}

/* Set *out to the member with the id in the poll. Fails if it was removed or replaced. */
static int check_caller(const struct consumer_group *group, const struct sti_group_poll *call,
                        struct group_member **out, struct sti_err *err)
{
    *out = group_find_member(group, call->member_id);
    if (*out == NULL && group_find_instance(group, call->instance_id) != NULL) {
        return sti_err_set(err, STI_E_FENCED,
                           "group %s: another member has taken over the instance id %.80s",
                           group->name, call->instance_id);
    }
    if (*out == NULL || call->member_epoch > (*out)->notified_epoch ||
        (*out)->kafka != group_is_heartbeat(call)) {
        return sti_err_set(err, STI_E_UNKNOWN_MEMBER,
                           "group %s: member %.80s was removed, for example because it had not "
                           "polled for its session timeout",
                           group->name, call->member_id);
    }

    return STI_OK;
}

int group_member_poll(struct consumer_group *group, const struct sti_group_poll *call,
                      const struct group_times *times, const char *new_id,
                      struct pool_account *payer, struct group_member **out, struct sti_err *err)
{
    struct group_member *member;
    if (call->member_id[0] == '\0') {
        member = join(group, call, new_id);
    } else {
        int rc = check_caller(group, call, &member, err);
        if (rc != STI_OK) {
            *out = NULL;
            return rc;
        }
    }
    *out = member;

    /* Another client pays for the member from now on. The new epoch gets that stored. */
    if (member->subscription != NULL && member->charge.account != payer) {
        rename_member(group, member, call, member->id);
        group_charge_set(&member->charge, payer, member->charge.bytes);
        member->join_epoch = group_raise_epoch(group);
    }

    member->kafka = group_is_heartbeat(call);
    if (!member->kafka) {
        member->dropped = 0;
    }

    if (member->subscription == NULL ||
        !group_has_topics(member->subscription, call->topics, call->topic_count)) {
        if (group_subscribe(group, member, call->topics, call->topic_count, payer) == NULL) {
            if (member->subscription == NULL) { /* undo the join */
                group_remove_member(group, member);
            }
            *out = NULL;
            return sti_err_set(err, STI_E_NO_MEMORY, "group %s: out of memory", group->name);
        }

        group->stale = true;
        member->join_epoch = group_raise_epoch(group);
        member->restored = false;
    }

    /* After a loss of the group's newest records, one epoch can stand for two assignments. A new
     * epoch sends the stored one. A Kafka member asks for it by itself after each error. */
    if (!member->polled && !member->kafka && call->member_epoch == member->epoch &&
        !reports_assignment(group, member, call)) {
        member->epoch = group_raise_epoch(group);
    }

    if (member->revoking > 0) {
        mark_reported(group, call, true);
        if (!member->over_quota || !keeps_revoked(group, member, call->member_epoch)) {
            release_revoked(group, member, call->member_epoch, false);
        }
        mark_reported(group, call, false);
    }

    read_statuses_update(group, member, call);
    if (member->session_ms != times->session_ms || member->rebalance_ms != times->rebalance_ms) {
        member->release_epoch = group_next_epoch(group);
    }

    member->session_ms = times->session_ms;
    member->rebalance_ms = times->rebalance_ms;
    member->session_due_us = times->now_us + times->session_ms * UINT64_C(1000);
    member->start = call->start;
    member->polled = true;
    return STI_OK;
}

void group_remove_member(struct consumer_group *group, struct group_member *member)
{
    for (uint32_t t = 0; t < group->topic_count; t++) {
        for (int32_t i = 0; i < group->topics[t]->count; i++) {
            struct group_partition *p = &group->topics[t]->partitions[i];
            if (p->target == member) {
                p->target = NULL;
            }
            if (p->assignee == member) {
                group_release(group, p);
            }
        }
    }
    group_remove_released(group, member);
}

void group_remove_released(struct consumer_group *group, struct group_member *member)
{
    STI_ASSERT(member->poll == NULL && group->members[member->index] == member);
    STI_ASSERT(member->revoking == 0);
    struct group_member *last = group->members[--group->member_count];

    group->members[member->index] = last;
    last->index = member->index;

    group_index_remove(group, member);
    group_index_fit(group);
    group->stale = true;
    subscription_set(group, member, NULL);

    if (group->kind != GROUP_SERVER_DRIVEN) { /* it has no records of its own */
        member_free(member);
    } else {
        group_charge_set(&member->charge, member->charge.account, GROUP_MEMBER_BYTES);
        member->next_removed = group->removed;
        group->removed = member;
        member->epoch = group_raise_epoch(group);
    }

    group->members = group_pointers_fit(group->members, group->member_count);
}

void group_topic_unmatch(struct consumer_group *group, const struct group_topic *topic)
{
    bool found;

    for (struct group_subscription *s = group->subscriptions; s != NULL; s = s->next) {
        uint32_t k = group_topic_index(s->matches, s->match_count, topic->name, &found);
        if (found) {
            s->named_index = 0; /* its name may be missing now */
            s->match_count--;
            memmove(&s->matches[k], &s->matches[k + 1], (s->match_count - k) * sizeof(*s->matches));
            s->matches = group_pointers_fit(s->matches, s->match_count);
            s->match_capacity = s->match_count;
        }
    }
}

void group_topic_drop(struct consumer_group *group, struct group_topic *topic)
{
    bool found;
    uint32_t at = group_topic_index(group->topics, group->topic_count, topic->name, &found);
    uint64_t bit = group_name_bit(topic->name);

    (void)group_raise_epoch(group);
    group->stale = true;

    for (int32_t i = 0; i < topic->count; i++) {
        struct group_partition *p = &topic->partitions[i];
        if (p->assignee != NULL) {
            p->assignee->epoch = p->assignee->dropped_epoch = group->epoch;
            p->assignee->dropped |= p->assignee->kafka && p->assignee->classic == NULL ? bit : 0;
            group_release(group, p);
        }
    }

    group->topic_count--;
    memmove(&group->topics[at], &group->topics[at + 1],
            (group->topic_count - at) * sizeof(*group->topics));
    group->topics = group_pointers_fit(group->topics, group->topic_count);
    group_topic_free(topic);
}
