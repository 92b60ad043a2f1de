/* subscriptions.h -- finds the topics of subscriptions, and follows the changes of topics.
 * Functions run on the strand of their shard, unless a comment names another thread. */
#ifndef STREAMIT_BROKER_GROUPS_SUBSCRIPTIONS_SUBSCRIPTIONS_H
#define STREAMIT_BROKER_GROUPS_SUBSCRIPTIONS_SUBSCRIPTIONS_H

#include "broker/groups/groups.h"

/* The topics that have changed since the last round of a shard: see topic_changes.c. */
struct group_changes {
    uint64_t since_index; /* the metadata index at that round; 0: there was none */
    uint32_t topic_count; /* of the cluster at that round */
    /* The changes up to this image are cached. It is NULL, or has a reference until the next
     * tick. */
    const struct catalog_image *image;
    bool complete;
    /* Sorted names, in one allocation. New and deleted topics count as changed. */
    const char **changed, **created;
    uint32_t changed_count, created_count;
    struct group_names hashes; /* of `created` */
};

/* ---- topic_changes.c ---- */

/* The metadata index at which the newest topic was created. */
uint64_t group_last_created(struct group_shard *shard, const struct catalog_image *image);
/* Mark the new topics as compared, in each subscription of the group that cannot match any of them.
 * @return true if nothing is left to compare */
bool group_skip_new_topics(struct group_shard *shard, struct consumer_group *group,
                           const struct catalog_image *image);
/* Queue the refresh of a group, if it needs one. @return true if that is left to the next round */
bool group_plan_refresh(struct group_shard *shard, struct consumer_group *group,
                        const struct catalog_image *image, bool is_round);
/* Forget the last round, so that the next tick refreshes all groups. */
void group_changes_clear(struct group_shard *shard);
/* Free the cached changes, and release their image.
 * @param round  the image that all groups were compared with; NULL: keep the last one */
void group_changes_reset(struct group_shard *shard, const struct catalog_image *round);

/* ---- matching.c ---- */

/* A number that changes after permissions have changed. If the cluster does not manage the rules,
 * it changes with each change of the metadata instead. @thread any */
uint64_t group_rules_version(struct broker *broker);
/* True if the rules have changed since the topics of a member were authorized. */
bool group_has_old_rules(struct broker *broker, const struct group_member *member);
/* Update the matches of a member's subscription, and charge them to its owner. Nothing is compared
 * unless a topic is new.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_CONFIG (a slow regular expression),
 * STI_E_PERMISSION_DENIED (new rules forbid one of its topics);
 * STI_E_THROTTLED, STI_E_NO_MEMORY (`err` is not set) */
[[nodiscard]] int group_match_topics(struct group_shard *shard, struct consumer_group *group,
                                     struct group_member *member, const struct catalog_image *image,
                                     struct sti_err *err);

#endif /* STREAMIT_BROKER_GROUPS_SUBSCRIPTIONS_SUBSCRIPTIONS_H */
