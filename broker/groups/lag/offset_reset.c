/* offset_reset.c -- sets the start offsets of a group in a new topic, and resets offsets.
 *
 * Both operations query the leaders for the offsets, and then store them like a commit.
 *
 * A partition without a leader does not keep a group from starting with the others. Its offset is
 * looked up later; "latest" then means the time of the start, so that no newer record is skipped.
 * A new coordinator does not know that time, and starts the partition at its beginning.
 *
 * A worker has joined even if no partition could start. So for a queue group, "latest" means the
 * time of that join, unless the first lookup succeeds.
 */
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"
#include "broker/groups/queue_groups.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    PATIENCE_US = 10000000,     /* how long a start waits for leaders that do not respond */
    RESET_PARTITIONS_MIN = 4096 /* a reset may have this many entries even in a smaller cluster */
};

/* Build a commit from the results of a query. The query must live until the commit completes. */
static struct sti_group_call *commit_of(struct group_offset_query *query, const char *group,
                                        void (*done)(struct sti_group_call *call))
{
    struct sti_group_call *call =
        group_internal_call(group, "", broker_any_topic_id, (int32_t)query->count, 0, done);
    for (uint32_t i = 0; call != NULL && i < query->count; i++) {
        struct sti_group_row *entry = call->rows[i];
        entry->topic = query->offsets[i].topic;
        entry->partition = query->offsets[i].partition;
        entry->offset = query->offsets[i].offset;
        entry->last_epoch = query->offsets[i].last_epoch;
        entry->end = query->offsets[i].end;
        entry->lag_ms = -1;
        entry->status = query->offsets[i].status;
        memcpy(entry->topic_id, query->offsets[i].topic_id, sizeof entry->topic_id);
    }

    if (call != NULL) {
        call->user = query;
    }
    return call;
}

/* ---- a new topic --------------------------------------------------------------------------- */

/* The topic that waits for a query, or NULL. Its group may have been deleted meanwhile, and a new
 * group of that name can have the same topic with fewer partitions. */
static struct group_topic *topic_of(const struct group_offset_query *query,
                                    struct consumer_group **group)
{
    *group = query->generation == query->shard->base.generation
                 ? group_find(&query->shard->groups, query->offsets[0].group)
                 : NULL;
    struct group_topic *topic =
        *group == NULL ? NULL : group_find_topic(*group, query->offsets[0].topic);
    return topic != NULL && topic->start_query == query ? topic : NULL;
}

static void init_resolved(struct group_offset_query *query);

static void init_stored(struct sti_group_call *call)
{
    struct group_offset_query *query = call->user;
    struct consumer_group *group;
    struct group_topic *topic = topic_of(query, &group);
    bool stored = call->status == STI_OK;

    free(call);
    if (stored) { /* also if the topic is gone */
        const struct sti_request payer = group_cause_request(query->user);
        broker_write_quota_charge(
            query->shard->broker, &payer,
            query->count * group_offset_len(query->offsets[0].group, query->offsets[0].topic));
    }

    if (topic != NULL && !stored) { /* retry with the same offsets: the log end may have moved */
        init_resolved(query);
        return;
    }

    if (topic != NULL) {
        topic->start_query = NULL;
        topic->ready = true;
        topic->start_us = 0;
        topic->joined_ms = 0;
        group_mark_dirty(query->shard, group);

        if (group->refresh == GROUP_REFRESH_LOOKUPS) { /* other clients can delay the next round */
            group_refresh_later(query->shard, group, "");
        }
    }

    group_query_free(query);
}

/* True if the results are worth storing. A group gets all partitions of a topic at once, unless
 * leaders are missing or have not responded for long. */
static bool has_responses(const struct group_offset_query *query, const struct group_topic *topic)
{
    struct broker *broker = query->shard->broker;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *catalog = catalog_find_id(image, topic->id);
    bool any = false, waits = false;

    for (uint32_t i = 0; catalog != NULL && i < query->count; i++) {
        const struct group_log_offset *entry = &query->offsets[i];
        any = any || entry->status == STI_OK;
        if (entry->status != STI_OK && entry->partition < catalog->partition_count &&
            catalog->partitions[entry->partition].leader >= 0) {
            waits = true;
        }
    }

    catalog_unref(image);
    return any &&
           (!waits || topic->ready || sti_now_us(broker->host) > topic->start_us + PATIENCE_US);
}

/* Store the start offsets. If a leader has not responded, the timer of the shard retries. */
static void init_resolved(struct group_offset_query *query)
{
    struct group_shard *shard = query->shard;
    struct consumer_group *group;
    struct group_topic *topic = topic_of(query, &group);
    bool known = topic != NULL && !group->deleting && has_responses(query, topic);
    struct sti_group_call *call = known ? commit_of(query, group->name, init_stored) : NULL;

    /* skip partitions with a newer commit */
    for (uint32_t i = 0; call != NULL && i < query->count; i++) {
        const struct group_partition *p = &topic->partitions[query->offsets[i].partition];
        if (p->offset >= 0 || p->commits_pending > 0) {
            call->rows[i]->status = STI_E_NOT_FOUND;
        }
    }

    if (call != NULL) {
        group_commit(shard, call);
        return;
    }

    if (topic != NULL) {
        topic->start_query = NULL;
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host) + GROUP_RETRY_US);
    }
    group_query_free(query);
}

/* Open a query for the start offsets of a topic. Its `user` is the cause (group_cause_request) that
 * pays for storing them. @return NULL if the member's client must wait; the timer retries */
static struct group_offset_query *start_query_open(struct group_shard *shard,
                                                   const struct consumer_group *group,
                                                   const struct group_topic *topic,
                                                   const struct group_member *member)
{
    const struct sti_request request = group_member_request(member);
    size_t text_len = strlen(group->name) + strlen(topic->name) + strlen(request.principal) +
                      strlen(request.client_id) + strlen(request.peer) + 5;
    struct group_offset_query *query = NULL;
    struct sti_err err;
    uint32_t wait_ms = 0;

    if (broker_overdraft_check(shard->broker, &request, &wait_ms, &err) == STI_OK) {
        (void)group_query_open(shard, &request, (size_t)topic->count, text_len, init_resolved,
                               &query, &wait_ms, &err);
    }

    if (query == NULL) {
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host) + GROUP_RETRY_US);
        return NULL;
    }

    query->user = query->text;
    (void)group_query_text(query, request.principal);
    (void)group_query_text(query, request.client_id);
    (void)group_query_text(query, request.peer);
    return query;
}

/* Look up and store the start offsets of those partitions of a topic that have no offset. The
 * start position of `member` applies only if the topic is not `ready` yet.
 * @return false if its client must wait for a lookup or its quota; the timer retries */
static bool start_topic(struct group_shard *shard, struct consumer_group *group,
                        struct group_topic *topic, const struct group_member *member,
                        uint64_t created_index)
{
    const struct sti_group_start *from = &member->start;
    struct group_offset_query *query = start_query_open(shard, group, topic, member);
    if (query == NULL) {
        return false;
    }

    const char *group_name = group_query_text(query, group->name);
    const char *topic_name = group_query_text(query, topic->name);
    static const struct sti_group_start beginning = {.timestamp_ms = STI_OFFSET_EARLIEST,
                                                     .offset = -1};

    if (!topic->ready) {
        bool latest = from->offset < 0 && from->timestamp_ms == STI_OFFSET_LATEST;
        bool earliest = from->offset < 0 && from->timestamp_ms == STI_OFFSET_EARLIEST;
        uint64_t steps = 0;

        /* A topic that is newer than the subscription had no records at that time. */
        bool is_newer = latest && group_subscribed_before(group, topic, created_index, &steps);
        group_spend(shard, &member->charge, steps);
        topic->start_count = earliest || is_newer ? 0 : topic->count;
        topic->start = *from;

        if (latest && topic->joined_ms != 0) {
            topic->start.timestamp_ms = topic->joined_ms;
            from = &topic->start;
        } else if (latest) {
            topic->start.timestamp_ms = sti_now_ms(shard->broker->host);
        }

        if (topic->start_us == 0) {
            topic->start_us = sti_now_us(shard->broker->host);
        }
    }

    for (int32_t i = 0; i < topic->count; i++) {
        const struct sti_group_start *start = from;
        if (i >= topic->start_count) {
            start = &beginning;
        } else if (topic->ready) {
            start = &topic->start;
        }

        if (group_needs_start(&topic->partitions[i])) {
            group_query_add(query, topic_name, topic->id, i, *start)->group = group_name;
        }
    }

    topic->start_query = query;
    group_query_send(query);
    return true;
}

/* True if a partition of the topic has an offset or an assignee.
 * @param all  out: true if no partition needs a start offset */
static bool is_started(const struct group_topic *topic, bool *all)
{
    bool any = false;

    *all = true;
    for (int32_t i = 0; i < topic->count; i++) {
        any = any || topic->partitions[i].offset >= 0 || topic->partitions[i].assignee != NULL;
        *all = *all && !group_needs_start(&topic->partitions[i]);
    }
    return any;
}

/* True if a partition that needs a start offset has a leader. */
static bool can_start(const struct group_topic *topic, const struct catalog_topic *catalog)
{
    for (int32_t i = 0; i < MIN(topic->count, catalog->partition_count); i++) {
        if (catalog->partitions[i].leader >= 0 && group_needs_start(&topic->partitions[i])) {
            return true;
        }
    }
    return false;
}

/* Set `matched` in the topics that need a lookup of start offsets. A topic is left out until all
 * subscriptions were compared with it. It is also left out if its lookup cannot succeed: it would
 * use up the client's share of lookups in every attempt, and other topics would never start.
 * @return their number */
static uint32_t mark_unstarted(struct consumer_group *group, const struct catalog_image *image)
{
    uint32_t count = 0;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct group_topic *topic = group->topics[t];
        bool all;
        topic->ready = is_started(topic, &all) || topic->ready;
        bool waits = topic->subscribed && !all && topic->start_query == NULL;
        const struct catalog_topic *catalog = waits ? catalog_find(image, topic->name) : NULL;
        topic->matched = catalog != NULL &&
                         catalog_created_index(catalog) <= group->created_index &&
                         can_start(topic, catalog);
        count += topic->matched;
    }
    return count;
}

enum group_refresh group_init_offsets(struct group_shard *shard, struct consumer_group *group,
                                      const struct catalog_image *image)
{
    uint32_t left = mark_unstarted(group, image);
    for (uint32_t i = 0; left > 0 && i < group->member_count; i++) {
        const struct group_member *member = group->members[i];
        const struct group_subscription *s = member->subscription;
        for (uint32_t k = 0; member->polled && !member->kafka && k < s->match_count; k++) {
            struct group_topic *topic = s->matches[k];
            if (!topic->matched) {
                continue;
            }
            if (member->start.timestamp_ms == STI_OFFSET_LATEST && /* it searches subscriptions */
                group_slice_is_over(shard)) {
                return GROUP_REFRESH_UNFINISHED;
            }
            if (!start_topic(shard, group, topic, member,
                             catalog_created_index(catalog_find(image, topic->name)))) {
                return GROUP_REFRESH_LOOKUPS;
            }

            topic->matched = false;
            left--;
        }
    }

    return GROUP_REFRESH_DONE;
}

/* ---- offsets that an operator sets --------------------------------------------------------- */

static void reset_end(struct group_offset_query *query, const struct sti_group_call *stored,
                      int status, int32_t leader, const struct sti_err *err)
{
    struct sti_group_call *call = query->user;
    const struct sti_group_info info = {
        .struct_size = sizeof info,
        .name = call->group,
        .row_count = stored == NULL ? 0 : stored->row_count,
        .rows = stored == NULL ? NULL
                               : (const struct sti_group_row *const *)(const void *)stored->rows};
    const struct sti_group_info *const infos[] = {&info};

    if (status == STI_OK) {
        call->groups = infos;
        call->group_count = 1;
    }

    group_call_end(call, status, leader, err);
    group_query_free(query);
}

static void reset_stored(struct sti_group_call *call)
{
    reset_end(call->user, call, call->status, call->leader_hint, &call->err);
    free(call);
}

/* True if a reset may remove the members of a group. They join again, and get the new offsets. */
static bool may_remove_members(const struct consumer_group *group)
{
    bool may = group_is_of_plugin(group->name) && group->kind == GROUP_SERVER_DRIVEN;

    /* A Kafka client could keep its position, and commit it again. */
    for (uint32_t i = 0; may && i < group->member_count; i++) {
        may = !group->members[i]->kafka;
    }
    return may;
}

/* Check that the group, if it exists, has no members that must stay and no pending offsets, and is
 * not being deleted. */
static int reset_check(const struct group_shard *shard, const char *name,
                       struct consumer_group **group, struct sti_err *err)
{
    *group = group_find(&shard->groups, name);
    if (*group != NULL && (*group)->deleting) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the group is being deleted; try again");
    }

    if (*group != NULL && (*group)->member_count > 0 && !may_remove_members(*group)) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "group %.80s has %u member%s: stop its consumers first", name,
                           (*group)->member_count, (*group)->member_count == 1 ? "" : "s");
    }
    return group_check_stable(*group, err);
}

/* Create the group and the partitions of a reset, and charge them and the write to the caller. */
static int reset_admit(const struct group_offset_query *query, struct sti_group_call *call,
                       struct sti_err *err)
{
    struct group_shard *shard = query->shard;
    struct pool_account *payer = NULL;
    struct consumer_group *group = NULL;
    size_t len = 0;

    int rc = group_quota_check(shard, call->request, &call->retry_after_ms, err);
    if (rc == STI_OK) {
        rc = group_payer_open(shard->broker, call->request, &payer, err);
    }
    if (rc == STI_OK) {
        rc = group_admit_group(shard, call->group, payer, &group, err);
    }

    if (rc == STI_OK && group != NULL) {
        /* Keep the group from expiring before the offsets are stored. */
        group->active_ms = broker_clock_stamp(shard->broker);
        if (!group_refresh(shard, group)) { /* it may still have a deleted topic of the same name */
            rc = sti_err_set(err, STI_E_UNAVAILABLE,
                             "the group's topics are not known yet; try again");
        }
        group_mark_dirty(shard, group);
    }

    for (uint32_t i = query->count; rc == STI_OK && i > 0; i--) { /* the highest partition first */
        const struct group_log_offset *entry = &query->offsets[i - 1];
        rc = group_topic_check(group, entry->topic, entry->partition + 1, payer, err);
        if (rc == STI_OK && group_topic_put(group, entry->topic, entry->topic_id,
                                            entry->partition + 1, payer) == NULL) {
            rc = sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
        }
        len += group_offset_len(call->group, entry->topic);
    }

    if (rc == STI_OK) {
        broker_write_quota_charge(shard->broker, call->request, len);
    }
    if (rc == STI_OK && group != NULL && group_creates_queue(shard, group, call)) {
        group_make_queue(shard, group);
    }

    pool_close(payer);
    return rc;
}

/* Check that every entry has a response, and that its topic was not deleted since. */
static int results_check(const struct group_offset_query *query, struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(query->shard->broker->catalog);
    int rc = STI_OK;
    for (uint32_t i = 0; rc == STI_OK && i < query->count; i++) {
        const struct group_log_offset *entry = &query->offsets[i];
        if (catalog_find_id(image, entry->topic_id) == NULL) {
            rc = sti_err_set(err, STI_E_UNKNOWN_TOPIC, "topic %.200s was deleted in the meantime",
                             entry->topic);
        } else if (entry->status != STI_OK) {
            rc = sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d: its leader does not answer: %s",
                             entry->topic, entry->partition, sti_status_text(entry->status));
        }
    }

    catalog_unref(image);
    return rc;
}

static void reset_resolved(struct group_offset_query *query)
{
    struct group_shard *shard = query->shard;
    struct sti_group_call *call = query->user;
    struct consumer_group *group = NULL;
    struct sti_err err;
    int32_t leader;

    int rc = coordinator_check_serving(&shard->base, &leader, &err);
    if (rc == STI_OK) {
        rc = reset_check(shard, call->group, &group, &err);
    }
    if (rc == STI_OK) {
        rc = group_queue_check_call(shard, call, &err); /* the group may be a new one */
    }
    if (rc == STI_OK) {
        rc = results_check(query, &err);
    }

    struct sti_group_call *stored = NULL;
    if (rc == STI_OK) {
        stored = commit_of(query, call->group, reset_stored);
        if (stored == NULL) {
            rc = sti_err_set(&err, STI_E_UNAVAILABLE, "out of memory");
        }
    }

    bool writes = (call->flags & STI_GROUP_VALIDATE_ONLY) == 0;
    if (rc == STI_OK && writes) {
        rc = reset_admit(query, call, &err);
    }

    if (rc != STI_OK || stored == NULL || !writes) {
        reset_end(query, stored, rc, leader, &err);
        free(stored);
        return;
    }

    /* Their earlier commits precede the reset, and later ones are refused. A new member gets a
     * partition only when no commit of it is pending. */
    while (group != NULL && group->member_count > 0) {
        group_evict(shard, group, group->members[0], NULL);
    }

    group_call_state(stored)->shard = &shard->base; /* a client waits for this commit */
    group_commit(shard, stored);
}

void group_reset(struct group_shard *shard, struct sti_group_call *call)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    struct consumer_group *group;
    struct group_offset_query *query = NULL;
    struct sti_err err;
    size_t entries = 0;
    size_t text = 0;
    size_t len = 0;

    /* Check and measure the request first. Partition -1 stands for all of a topic. */
    int rc = reset_check(shard, call->group, &group, &err);
    for (uint32_t i = 0; rc == STI_OK && i < call->row_count; i++) {
        const struct sti_group_row *entry = call->rows[i];
        const struct catalog_topic *topic = catalog_find(image, entry->topic);
        if (topic == NULL) {
            rc =
                sti_err_set(&err, STI_E_UNKNOWN_TOPIC, "topic %.249s does not exist", entry->topic);
        } else if (entry->partition >= -1 && entry->partition < topic->partition_count) {
            size_t count = entry->partition == -1 ? (size_t)topic->partition_count : 1;
            entries += count;
            len += count * group_offset_len(call->group, entry->topic);
        } else {
            rc = sti_err_set(&err, STI_E_UNKNOWN_PARTITION, "topic %.249s has no partition %d",
                             entry->topic, entry->partition);
        }
        text += strlen(entry->topic) + 1;
    }

    /* Otherwise a small request that repeats a large topic would make a huge query. */
    if (rc == STI_OK && entries > MAX(image->partition_count, (uint32_t)RESET_PARTITIONS_MIN)) {
        rc = sti_err_set(&err, STI_E_INVALID_ARGUMENT, "the request names partitions repeatedly");
    }
    if (rc == STI_OK && len > GROUP_WRITE_MAX) {
        rc = sti_err_set(&err, STI_E_RESOURCE_EXHAUSTED,
                         "a reset stores at most 8 MiB: reset fewer topics at once");
    }
    if (rc == STI_OK) {
        rc = group_query_for(shard, call, entries, text, reset_resolved, &query, &err);
    }

    for (uint32_t i = 0; query != NULL && i < call->row_count; i++) {
        const struct sti_group_row *entry = call->rows[i];
        const struct catalog_topic *topic = catalog_find(image, entry->topic);
        const char *name = group_query_text(query, entry->topic);
        int32_t end = entry->partition == -1 ? topic->partition_count : entry->partition + 1;
        for (int32_t p = MAX(entry->partition, 0); p < end; p++) {
            (void)group_query_add(query, name, topic->id, p, call->start);
        }
    }

    catalog_unref(image);
    if (query == NULL) {
        group_call_end(call, rc, -1, &err);
    } else {
        group_query_send(query);
    }
}
