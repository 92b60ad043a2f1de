/* topics.c -- the topics of a group, with their partitions and the subscriptions that match
 * them. */
#include "broker/groups/state/internal.h"

#include <stdlib.h>
#include <string.h>

#include "broker/groups/state/classic.h"
#include "broker/groups/state/queue.h"
#include "broker/groups/state/topics.h"
#include "lib/base/hash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { SPARSE_MAX = 64 }; /* at this many sparse partitions, a topic gets its full array */

_Static_assert(sizeof(struct group_partition) <= GROUP_PARTITION_BYTES, "a partition is paid for");

static const struct group_partition empty_partition = {
    .offset = -1, .last_epoch = -1, .commit_epoch = -1};

void *group_pointers_fit(void *array, uint32_t count)
{
    if (count == 0) {
        free(array);
        return NULL;
    }

    return xrealloc(array, count * sizeof(void *));
}

void group_topic_free(struct group_topic *topic)
{
    for (int32_t i = 0; i < topic->count; i++) {
        free(topic->partitions[i].metadata);
        group_queue_set_shelf(&topic->partitions[i], NULL, 0);
        group_charge_end(&topic->partitions[i].charge);
    }

    for (uint32_t i = 0; i < topic->sparse_count; i++) {
        free(topic->sparse[i].partition.metadata);
        group_queue_set_shelf(&topic->sparse[i].partition, NULL, 0);
        group_charge_end(&topic->sparse[i].partition.charge);
    }

    group_charge_end(&topic->charge);
    free(topic->backlogs);
    free(topic->sparse);
    free(topic->partitions);
    free(topic->name);
    free(topic);
}

uint32_t group_topic_index(struct group_topic *const *topics, uint32_t count, const char *name,
                           bool *found)
{
    uint32_t low = 0, high = count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        int order = strcmp(name, topics[middle]->name);
        if (order == 0) {
            *found = true;
            return middle;
        }

        if (order > 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }

    *found = false;
    return low;
}

struct group_topic *group_find_topic(const struct consumer_group *group, const char *name)
{
    bool found;
    uint32_t at = group_topic_index(group->topics, group->topic_count, name, &found);
    return found ? group->topics[at] : NULL;
}

struct group_partition *group_partition_of(const struct group_topic *topic, int32_t index)
{
    if (index < topic->count) {
        return &topic->partitions[index];
    }

    for (uint32_t i = 0; i < topic->sparse_count; i++) {
        if (topic->sparse[i].index == index) {
            return &topic->sparse[i].partition;
        }
    }
    return NULL;
}

struct group_partition *group_find_partition(const struct consumer_group *group, const char *topic,
                                             const uint8_t topic_id[16], int32_t index)
{
    const struct group_topic *found = group == NULL ? NULL : group_find_topic(group, topic);
    bool same = found != NULL && memcmp(found->id, topic_id, sizeof found->id) == 0;
    return same ? group_partition_of(found, index) : NULL;
}

/* Move the sparse partitions into the array, as far as it reaches. */
static void sparse_move(struct group_topic *topic)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < topic->sparse_count; i++) {
        const struct group_sparse *sparse = &topic->sparse[i];
        if (sparse->index < topic->count) {
            topic->partitions[sparse->index] = sparse->partition;
        } else {
            topic->sparse[kept++] = *sparse;
        }
    }

    topic->sparse_count = kept;
    if (kept == 0) {
        free(topic->sparse);
        topic->sparse = NULL;
    }
}

static void topic_charge(struct group_topic *topic, struct pool_account *payer)
{
    group_charge_retained(
        &topic->charge, payer,
        group_topic_cost(topic->name, topic->count + (int32_t)topic->sparse_count));
}

static bool topic_grow(struct group_topic *topic, int32_t count, struct pool_account *payer)
{
    if (count <= topic->count) {
        return true;
    }

    struct group_partition *partitions =
        realloc(topic->partitions, (size_t)count * sizeof *partitions);
    if (partitions == NULL) {
        return false;
    }
    topic->partitions = partitions;

    if (topic->sparse_count > 0) {
        /* During a load, the topic keeps the payer that was stored with its offsets. */
        payer = topic->charge.account;
    }

    for (; topic->count < count; topic->count++) {
        partitions[topic->count] = empty_partition;
    }

    sparse_move(topic);
    topic_charge(topic, payer);
    return true;
}

bool group_topic_fill(struct group_topic *topic)
{
    int32_t count = topic->count;
    for (uint32_t i = 0; i < topic->sparse_count; i++) {
        count = MAX(count, topic->sparse[i].index + 1);
    }
    return topic_grow(topic, count, topic->charge.account);
}

struct group_partition *group_partition_add(struct group_topic *topic, int32_t index)
{
    if (index == topic->count) {
        if (!topic_grow(topic, index + 1, topic->charge.account)) {
            return NULL;
        }
        return &topic->partitions[index];
    }

    struct group_sparse *sparse =
        xrealloc(topic->sparse, (topic->sparse_count + 1u) * sizeof *sparse);
    topic->sparse = sparse;
    sparse[topic->sparse_count++] =
        (struct group_sparse){.index = index, .partition = empty_partition};
    topic_charge(topic, topic->charge.account);

    if (topic->sparse_count >= SPARSE_MAX && !group_topic_fill(topic)) {
        return NULL;
    }
    return group_partition_of(topic, index);
}

int group_topic_check(const struct consumer_group *group, const char *name, int32_t count,
                      struct pool_account *payer, struct sti_err *err)
{
    const struct group_topic *topic = group_find_topic(group, name);
    if (topic != NULL && topic->count >= count) {
        return STI_OK;
    }

    return group_check_retained(topic == NULL ? NULL : &topic->charge, payer,
                                group_topic_cost(name, count), group->member_count > 0, err);
}

struct group_topic *group_topic_put(struct consumer_group *group, const char *name,
                                    const uint8_t id[16], int32_t count, struct pool_account *payer)
{
    bool found;
    uint32_t at = group_topic_index(group->topics, group->topic_count, name, &found);
    struct group_topic *topic = found ? group->topics[at] : NULL;
    if (topic != NULL) {
        group->stale = group->stale || (topic->subscribed && topic->count < count);
        return topic_grow(topic, count, payer) ? topic : NULL;
    }

    struct group_topic **topics =
        xrealloc(group->topics, (group->topic_count + 1u) * sizeof(*topics));
    group->topics = topics;

    topic = xcalloc(1, sizeof *topic);
    topic->name = xstrdup(name);
    if (!topic_grow(topic, count, payer)) {
        free(topic->name);
        free(topic);
        return NULL;
    }

    memcpy(topic->id, id, sizeof topic->id);
    memmove(&topics[at + 1], &topics[at], (group->topic_count - at) * sizeof(*topics));
    topics[at] = topic;
    group->topic_count++;
    return topic;
}

static bool is_used(const struct group_partition *p)
{
    return p->has_shelf || p->offset >= 0 || p->commits_pending > 0 || p->assignee != NULL;
}

void group_topics_trim(struct consumer_group *group)
{
    uint32_t kept = 0;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        struct group_topic *topic = group->topics[t];
        bool used = topic->subscribed || topic->start_query != NULL;
        for (uint32_t i = 0; !used && i < topic->sparse_count; i++) {
            used = is_used(&topic->sparse[i].partition);
        }

        for (int32_t i = 0; !used && i < topic->count; i++) {
            used = is_used(&topic->partitions[i]);
        }

        if (used) {
            group->topics[kept++] = topic;
        } else {
            group_topic_free(topic);
        }
    }

    if (kept < group->topic_count) {
        group->topics = group_pointers_fit(group->topics, kept);
        group->topic_count = kept;
    }
}

bool group_is_matched(const struct group_subscription *subscription,
                      const struct group_topic *topic)
{
    bool found;
    (void)group_topic_index(subscription->matches, subscription->match_count, topic->name, &found);
    return found;
}

void group_match_add(struct group_subscription *subscription, struct group_topic *topic)
{
    bool found;
    uint32_t count = subscription->match_count;
    uint32_t at = group_topic_index(subscription->matches, count, topic->name, &found);

    if (found) {
        return;
    }

    if (count == subscription->match_capacity) {
        uint32_t capacity = count * 2 + 1;
        subscription->matches =
            xrealloc(subscription->matches, capacity * sizeof(*subscription->matches));
        subscription->match_capacity = capacity;
    }

    memmove(&subscription->matches[at + 1], &subscription->matches[at],
            (count - at) * sizeof(*subscription->matches));
    subscription->matches[at] = topic;
    subscription->match_count++;
}

bool group_subscribed_before(const struct consumer_group *group, const struct group_topic *topic,
                             uint64_t added, uint64_t *steps)
{
    enum { SUBSCRIPTION_STEPS = 64, NAME_STEPS = 16, PATTERN_STEPS = 8 };
    bool found = false;
    for (const struct group_subscription *s = group->subscriptions; s != NULL && !found;
         s = s->next) {
        bool older = s->since_index != 0 && s->since_index < added;
        *steps += SUBSCRIPTION_STEPS;

        if (older && group_is_past(s)) {
            *steps += (uint64_t)s->topic_count * NAME_STEPS + s->len +
                      MIN(s->len, (size_t)GROUP_PATTERNS_LEN_MAX) * PATTERN_STEPS;
            found = group_matches((const char *const *)s->topics, s->topic_count, topic->name);
        } else {
            found = older && group_is_matched(s, topic);
        }
    }

    return found;
}

uint64_t group_name_bit(const char *name)
{
    return UINT64_C(1) << hash32_text(HASH32_INIT, name) % 64;
}

bool group_is_read(const struct group_topic *topic)
{
    bool is_read = topic->subscribed;
    for (int32_t i = 0; !is_read && i < topic->count; i++) {
        is_read = topic->partitions[i].assignee != NULL;
    }
    return is_read;
}

bool group_needs_start(const struct group_partition *p)
{
    return p->offset < 0 && p->txn_pending == 0 && (p->target == NULL || !p->target->kafka);
}

bool group_is_empty(const struct consumer_group *group)
{
    bool empty = group->epoch == 0 && group->caller_count == 0 && group->pending == NULL;
    for (uint32_t t = 0; empty && t < group->topic_count; t++) {
        for (int32_t i = 0; empty && i < group->topics[t]->count; i++) {
            const struct group_partition *p = &group->topics[t]->partitions[i];
            empty = p->offset < 0 && p->commits_pending == 0;
        }
    }
    return empty;
}

bool group_has_offsets(const struct group_topic *topic)
{
    bool any = false;
    for (int32_t i = 0; !any && i < topic->count; i++) {
        any = topic->partitions[i].offset >= 0;
    }
    return any;
}

bool group_has_pending_commits(const struct group_topic *topic)
{
    bool any = false;
    for (int32_t i = 0; !any && i < topic->count; i++) {
        any = topic->partitions[i].commits_pending > 0;
    }
    return any;
}

void group_mark_subscribed(struct consumer_group *group)
{
    for (uint32_t t = 0; t < group->topic_count; t++) {
        group->topics[t]->subscribed = false;
    }

    for (const struct group_subscription *s = group->subscriptions; s != NULL; s = s->next) {
        for (uint32_t i = 0; i < s->match_count; i++) {
            s->matches[i]->subscribed = true;
        }
    }
}
