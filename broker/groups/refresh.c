/* refresh.c -- updates the topics of a group from the cluster metadata: see enum group_refresh. */
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"

#include <string.h>

#include "streamit/minmax.h"

/* The work for a tombstone or member of a deleted topic. */
enum { PARTITION_STEPS = 256 };

/* Remove a deleted topic from the group, and queue tombstones for its offsets. Its owner pays. */
static void delete_topic(struct group_shard *shard, struct consumer_group *group,
                         struct group_topic *topic)
{
    sti_log(shard->broker->host, STI_LOG_INFO, "group_topic_deleted",
            "a topic was deleted, and with it the offsets of the group",
            STI_F_STR("group", group->name), STI_F_STR("topic", topic->name));
    group_losses_on_deletion(shard, group, topic);
    uint64_t commits = group_txn_cancel(group); /* or offsets could follow their tombstones */
    group_delete_offsets(shard, group, topic, topic->charge.account);

    /* Keep a past subscription, so that a new topic with this name is read from its start. This
     * also covers a topic that the group only committed offsets for. */
    const char *name = topic->name;
    uint64_t steps = ((uint64_t)topic->count + group->member_count + 4) * PARTITION_STEPS +
                     commits * GROUP_FIND_STEPS;

    struct group_subscription *subscription =
        group_subscribed_before(group, topic, UINT64_MAX, &steps)
            ? NULL
            : group_subscribe(group, NULL, &name, 1, topic->charge.account);
    if (subscription != NULL) {
        subscription->since_index = 1;
        group_subscriptions_trim(group);
    }

    group_spend(shard, &topic->charge, steps + group->topic_count / 8);
    group_topic_unmatch(group, topic);
    group_topic_drop(group, topic);
}

/* Drop the deleted topics. If a topic has new partitions, its subscriptions are matched again,
 * which adds them at the cost of the members.
 * @return false if that has to wait for time or quota */
static bool follow_topics(struct group_shard *shard, struct consumer_group *group,
                          const struct catalog_image *image)
{
    bool grown = false;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct group_topic *topic = group->topics[t];
        const struct catalog_topic *catalog = catalog_find(image, topic->name);
        if (catalog != NULL && broker_id_is_zero(topic->id)) {
            memcpy(topic->id, catalog->id, sizeof topic->id);
        }

        if (catalog != NULL && memcmp(catalog->id, topic->id, sizeof topic->id) == 0) {
            topic->matched = topic->subscribed && topic->count < catalog->partition_count;
            grown = grown || topic->matched;
        } else if (!group_slice_is_over(shard) &&
                   group_rewrite_wait_ms(shard->broker, group) == 0) {
            if (topic->subscribed && group->classic != NULL) { /* its name is missing now */
                group->classic->parsed_index = MIN(group->classic->parsed_index, UINT64_C(1));
            }
            delete_topic(shard, group, topic);
            t--;
        } else {
            return false;
        }
    }

    for (struct group_subscription *s = group->subscriptions; grown && s != NULL; s = s->next) {
        for (uint32_t i = 0; s->checked_index != 0 && i < s->match_count; i++) {
            s->checked_index = s->matches[i]->matched ? 0 : s->checked_index;
        }
    }

    return true;
}

bool group_refresh(struct group_shard *shard, struct consumer_group *group)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    uint64_t created_index = group_last_created(shard, image);

    (void)group_skip_new_topics(shard, group, image);

    /* A refresh of several slices would never end if each new topic made it start again. */
    group->created_index = group_is_unfinished(group) ? group->created_index : created_index;
    shard->spender[0] = '\0';
    enum group_refresh left = GROUP_REFRESH_UNFINISHED;
    bool done = follow_topics(shard, group, image) &&
                shard->kinds[group->kind]->refresh(shard, group, image, &left);
    catalog_unref(image);

    if (left == GROUP_REFRESH_UNFINISHED) {
        group_set_unfinished(group);
    } else {
        group->refresh = left;
    }

    group->stale = group->stale || !done || group->created_index < created_index;
    group->refresh_serial = done ? ++shard->refresh_serial : group->refresh_serial;

    if (group_is_unfinished(group) && group_slice_is_over(shard)) {
        group_refresh_later(shard, group, shard->spender);
    } else if (group_is_unfinished(group) || group->created_index < created_index) {
        coordinator_schedule(&shard->base, MAX(shard->round_us, sti_now_us(shard->broker->host)));
    }

    return done;
}

void group_run_refresh(struct group_shard *shard, struct consumer_group *group)
{
    if (group->cause != NULL && !group_follows_topics(group)) {
        const struct sti_request cause = group_cause_request(group->cause);
        state_topic_measure(&shard->base.calls, &cause);
    }

    shard->on_executor = true;
    (void)group_refresh(shard, group);
    shard->on_executor = false;
    group_mark_dirty(shard, group);
}
