/* expiry.c -- decides when unused offsets expire, and when they are deleted.
 *
 * Expired offsets leave the listings and the lag metrics, but a group that returns still gets them.
 * So a job that runs rarely skips nothing, and a wrong clock only hides groups. Being expired is not
 * stored: a new coordinator finds it from the times in the records.
 *
 * Expired offsets are deleted
 *   - when their topic has deleted all these positions, which lag/losses.c notices;
 *   - when memory is short, the oldest first;
 *   - at once, with broker.offsets_keep_expired = false.
 * An expired group without offsets is deleted.
 */
#include "broker/groups/expiry.h"

#include <stdlib.h>
#include <string.h>

#include "broker/groups/admission.h"
#include "broker/groups/commits.h"
#include "streamit/minmax.h"

enum {
    DAY_MS = 86400000,
    /* Memory is short when less than this fraction is free. The rest takes new groups while
     * deletions are written, and `streamit doctor` warns only later. */
    FREE_PART = 4,
    /* A search deletes at most this fraction of its candidates. All shards do so at the same time,
     * so together they delete about the oldest of the node, and few more than necessary. */
    EVICTED_PART = 32,
    TOMBSTONE_WEIGHT = 4 /* a deletion costs this many visits of its group */
};

/* Expired offsets whose memory is needed. */
struct candidate {
    struct consumer_group *group;
    struct group_topic *topic; /* NULL: the whole group */
    int64_t used_ms;
    uint32_t serial; /* decides between equal times, so that a simulation can be repeated */
};

struct search {
    struct group_shard *shard;
    int64_t now_ms;
    bool is_trusted;          /* the clock may decide an expiry */
    bool is_deleting;         /* the memory of earlier deletions is not free yet */
    struct buffer candidates; /* of struct candidate */
};

/* ---- deletions ------------------------------------------------------------------------------ */

static bool is_busy(const struct consumer_group *group)
{
    return group->deleting || list_is_linked(&group->in_backlog) ||
           !list_is_empty(&group->txn_commits);
}

/* @return false if memory has run out */
static bool delete_group(struct group_shard *shard, struct consumer_group *group)
{
    struct sti_group_call *call =
        group_internal_call(group->name, "", broker_any_topic_id, 0, 0, NULL);
    if (call != NULL) {
        call->operation = STI_GROUP_DELETE;
        group_delete(shard, group, call);
    }
    return call != NULL;
}

/* @return false if memory has run out */
static bool delete_topic(struct group_shard *shard, const struct consumer_group *group,
                         const struct group_topic *topic)
{
    struct sti_group_call *call = group_tombstones(group, topic, NULL);
    if (call != NULL) {
        group_commit(shard, call);
    }
    return call != NULL;
}

static void expire_topic(struct group_shard *shard, const struct consumer_group *group,
                         const struct group_topic *topic)
{
    if (delete_topic(shard, group, topic)) {
        sti_log(shard->broker->host, STI_LOG_INFO, "group_topic_expired",
                "the group has not read the topic for offsets_retention_ms: its offsets are "
                "deleted",
                STI_F_STR("group", group->name), STI_F_STR("topic", topic->name));
    }
}

void group_expire_positions(struct group_shard *shard, struct consumer_group *group,
                            struct group_topic *topic)
{
    if (!group->deleting && !group_has_pending_commits(topic)) {
        expire_topic(shard, group, topic);
    }
}

/* ---- memory --------------------------------------------------------------------------------- */

static bool is_nearly_full(uint64_t used, uint64_t limit)
{
    return limit != 0 && used > limit - limit / FREE_PART;
}

/* True if a client, which may be NULL, or the node is short of memory for retained state. */
static bool is_short(const struct pool_account *account)
{
    if (account == NULL) {
        return false;
    }

    const struct resource_pool *pool = account->pool;
    return is_nearly_full(pool_held(account), pool->limits.per_client) ||
           is_nearly_full(atomic_load(&pool->used), pool->limits.total);
}

void group_expiry_hurry(struct group_shard *shard, struct pool_account *payer)
{
    if (shard->has_expired && is_short(broker_retained_account(payer))) {
        uint64_t soon_us = sti_now_us(shard->broker->host) + GROUP_RETRY_US;
        shard->expire_us = MIN(shard->expire_us, soon_us);
        coordinator_schedule(&shard->base, shard->expire_us);
    }
}

/* True if one of the clients that pay for a topic is short of memory. */
static bool is_wanted(const struct group_topic *topic)
{
    bool wanted = is_short(topic->charge.account);
    for (int32_t i = 0; !wanted && i < topic->count; i++) {
        wanted = is_short(topic->partitions[i].charge.account);
    }
    return wanted;
}

static void add_candidate(struct search *search, struct consumer_group *group,
                          struct group_topic *topic)
{
    int64_t used_ms = topic != NULL ? topic->used_ms : group->active_ms;
    const struct candidate candidate = {
        .group = group,
        .topic = topic,
        .used_ms = broker_clock_correct(search->shard->broker, used_ms, search->now_ms),
        .serial = (uint32_t)(search->candidates.len / sizeof candidate)};
    buffer_put(&search->candidates, &candidate, sizeof candidate);
}

static int by_age(const void *left, const void *right)
{
    const struct candidate *a = left, *b = right;
    if (a->used_ms != b->used_ms) {
        return a->used_ms < b->used_ms ? -1 : 1;
    }
    return (a->serial > b->serial) - (a->serial < b->serial);
}

/* Delete the oldest candidates. There must be one. */
static void evict(struct search *search)
{
    struct group_shard *shard = search->shard;
    struct candidate *all = (void *)search->candidates.data;
    size_t count = search->candidates.len / sizeof *all;

    qsort(all, count, sizeof *all, by_age);
    for (size_t i = 0; i == 0 || (i < count / EVICTED_PART && !group_slice_is_over(shard)); i++) {
        struct consumer_group *group = all[i].group;
        const struct group_topic *topic = all[i].topic;

        shard->steps += group_scan_steps(group) * TOMBSTONE_WEIGHT;
        if (topic != NULL ? delete_topic(shard, group, topic) : delete_group(shard, group)) {
            sti_log(shard->broker->host, STI_LOG_WARN, "group_offsets_evicted",
                    "expired offsets are deleted to make room: if their group may return, raise "
                    "broker.retained_bytes_max",
                    STI_F_STR("group", group->name),
                    STI_F_STR("topic", topic != NULL ? topic->name : "*"));
        }
    }
}

/* ---- the search ----------------------------------------------------------------------------- */

/* A clock that is in doubt expires nothing, but what was expired before stays so. */
static bool is_overdue(const struct search *search, int64_t used_ms, bool was_expired)
{
    struct broker *broker = search->shard->broker;
    return (search->is_trusted || was_expired) &&
           broker_clock_is_older(broker, used_ms, search->now_ms,
                                 broker->groups->conf->retention_ms);
}

/* In a group with members, the offsets of the topics that none of them reads expire. The log does
 * not record when a subscription ended, so a new coordinator first waits a day. */
static void search_topics(struct search *search, struct consumer_group *group)
{
    struct group_shard *shard = search->shard;
    const struct broker_groups_conf *conf = shard->broker->groups->conf;
    int64_t loaded_ms =
        (int64_t)((sti_now_us(shard->broker->host) - shard->base.replay.started_us) / 1000);
    bool may_expire =
        loaded_ms >= MIN(conf->retention_ms, DAY_MS) && !group_is_of_plugin(group->name);

    /* The topics of classic members are known only if they use the consumer protocol. */
    bool reads_any =
        group->classic != NULL && strcmp(group->classic->protocol_type, GROUP_CONSUMER_TYPE) != 0;

    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct group_topic *topic = group->topics[t];
        if (reads_any || group_is_read(topic)) {
            topic->used_ms =
                search->is_trusted ? search->now_ms : broker_clock_stamp(shard->broker);
            topic->expired = false;
            continue;
        }
        if (group->stale) { /* a member may have subscribed to it */
            continue;
        }

        topic->expired = may_expire && is_overdue(search, topic->used_ms, topic->expired);
        if (!topic->expired || !group_has_offsets(topic)) {
            continue;
        }

        shard->has_expired = true;
        if (group_has_pending_commits(topic)) {
            search->is_deleting = search->is_deleting || list_is_empty(&group->txn_commits);
        } else if (!conf->keeps_expired) {
            expire_topic(shard, group, topic);
        } else if (is_wanted(topic)) {
            add_candidate(search, group, topic);
        }
    }
}

static void search_group(struct search *search, struct consumer_group *group)
{
    struct group_shard *shard = search->shard;
    bool has_offsets = false;

    /* The next members may read any of the topics. */
    for (uint32_t t = 0; t < group->topic_count; t++) {
        group->topics[t]->expired = false;
        has_offsets = has_offsets || group_has_offsets(group->topics[t]);
    }

    /* The state of a queue has its failed records, and no memory limit may take those. */
    bool never_expires =
        (group->kind == GROUP_QUEUE && has_offsets) || group_is_of_plugin(group->name);
    group->expired = !never_expires && is_overdue(search, group->active_ms, group->expired);
    if (!group->expired) {
        return;
    }

    if (!has_offsets || !shard->broker->groups->conf->keeps_expired) {
        if (delete_group(shard, group)) {
            sti_log(shard->broker->host, STI_LOG_INFO, "group_expired",
                    "the group was not used for offsets_retention_ms, and is deleted",
                    STI_F_STR("group", group->name));
        }
        return;
    }

    bool wanted = is_short(group->charge.account);
    for (uint32_t t = 0; !wanted && t < group->topic_count; t++) {
        wanted = is_wanted(group->topics[t]);
    }
    if (wanted) {
        add_candidate(search, group, NULL);
    }
    shard->has_expired = true;
}

uint64_t group_expire(struct group_shard *shard, uint64_t now)
{
    struct search search = {.shard = shard};
    search.is_trusted = broker_clock_read(shard->broker, &search.now_ms);
    shard->has_expired = false;

    LIST_FOR_EACH_SAFE (group, &shard->groups.all, struct consumer_group, node) {
        if (group->rejoin_us != 0) { /* it may have workers, for any of its topics */
            continue;
        }
        if (!group->stale) {
            group_topics_trim(group);
        }
        group_expire_callers(group, now);

        if (group->member_count > 0) {
            group_revive(group);
            if (group->kind != GROUP_QUEUE) {
                search_topics(&search, group);
            }
        } else if (is_busy(group)) {
            search.is_deleting = search.is_deleting || (group->deleting && group->expired);
        } else if (group_is_empty(group)) {
            group_drop(&shard->groups, group);
        } else {
            search_group(&search, group);
        }
    }

    bool is_urgent = search.candidates.len > 0;
    if (is_urgent && !search.is_deleting) {
        evict(&search);
    }
    free(search.candidates.data);

    /* While writes fail, haste would only fill the log. */
    is_urgent = is_urgent && shard->failure.code == STI_OK;
    shard->expire_us = now + (is_urgent ? GROUP_RETRY_US : GROUP_TICK_US / 2);
    return is_urgent ? shard->expire_us : GROUP_NEVER;
}
