/* topic_changes.c -- finds out whether the latest changes of topics concern a group.
 *
 * Any client can change its own topics all the time. So a shard lists the changes since its last
 * round once, and each group compares that list with its topics, its missing names and the start of
 * its patterns. Each comparison walks the shorter list, and searches the longer one.
 *
 * An unnecessary refresh is harmless, so a group is refreshed whenever the list may be incomplete.
 * A client can notice a refresh, so missing names and prefixes cover only topics it may describe.
 */
#include "broker/groups/shard.h"

#include "lib/base/xalloc.h"

#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

/* ---- the list ------------------------------------------------------------------------------ */

uint64_t group_last_created(struct group_shard *shard, const struct catalog_image *image)
{
    if (shard->topics_index == image->index) {
        return shard->topics_added;
    }

    struct catalog_cursor at = {0};
    const struct catalog_topic *catalog;
    while ((catalog = catalog_next_since(image, shard->topics_index, &at)) != NULL) {
        shard->topics_added = MAX(shard->topics_added, catalog_created_index(catalog));
    }

    shard->topics_index = image->index;
    return shard->topics_added;
}

static int compare_names(const void *a, const void *b)
{
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

/* Fill an empty list. The catalog remembers only its last deletions, so the topics are counted.
 * @return false if a change may be missing */
static bool list_changes(struct group_changes *c)
{
    const struct catalog_page *deleted = c->image->deleted;
    uint32_t left = deleted == NULL ? 0 : deleted->count;
    uint32_t expected = c->topic_count;
    size_t max = (size_t)c->image->topic_count + left + 1;
    struct catalog_cursor at = {0};

    if (c->since_index == 0) {
        c->changed = NULL;
        return false;
    }

    c->changed = xmalloc(2 * max * sizeof *c->changed);
    c->created = c->changed + max;
    for (const struct catalog_topic *catalog;
         (catalog = catalog_next_since(c->image, c->since_index, &at)) != NULL;) {
        if (catalog->image_index > c->since_index) {
            c->changed[c->changed_count++] = catalog->name;
        }
        if (catalog_created_index(catalog) > c->since_index) {
            c->created[c->created_count++] = catalog->name;
            group_names_add(&c->hashes, catalog->name);
        }
    }

    for (; left > 0 && deleted->slots[left - 1].topic->deleted > c->since_index; left--) {
        const struct catalog_topic *catalog = deleted->slots[left - 1].topic;
        c->changed[c->changed_count++] = catalog->name;

        /* A topic that was both created and deleted in between was never counted. */
        expected -= catalog_created_index(catalog) <= c->since_index;
    }

    qsort(c->changed, c->changed_count, sizeof *c->changed, compare_names);
    qsort(c->created, c->created_count, sizeof *c->created, compare_names);
    group_names_seal(&c->hashes, NULL);

    bool has_all_deletions = left > 0 || deleted == NULL || deleted->count < CATALOG_DELETED_MAX;
    return has_all_deletions && expected + c->created_count == c->image->topic_count;
}

/* @return the changes up to `image`, or NULL if they are not known */
static const struct group_changes *changes_of(struct group_shard *shard,
                                              const struct catalog_image *image)
{
    struct group_changes *c = &shard->changes;
    if (c->image != image) {
        group_changes_reset(shard, NULL);
        c->image = catalog_ref(image);
        c->complete = list_changes(c);
    }
    return c->complete ? c : NULL;
}

void group_changes_reset(struct group_shard *shard, const struct catalog_image *round)
{
    struct group_changes *c = &shard->changes;

    catalog_unref(c->image);
    free((void *)c->changed);
    group_names_free(&c->hashes);
    *c = (struct group_changes){.since_index = round != NULL ? round->index : c->since_index,
                                .topic_count = round != NULL ? round->topic_count : c->topic_count};
}

void group_changes_clear(struct group_shard *shard)
{
    group_changes_reset(shard, NULL);
    shard->changes.since_index = 0;
}

/* ---- groups -------------------------------------------------------------------------------- */

/* True if one of the sorted names starts with the `len` bytes of `prefix`. */
static bool has_prefix(const char *const *names, uint32_t count, const char *prefix, size_t len)
{
    for (uint32_t low = 0, high = count; low < high;) {
        uint32_t middle = low + (high - low) / 2;
        int order = strncmp(names[middle], prefix, len);
        if (order == 0) {
            return true;
        }
        low = order < 0 ? middle + 1 : low;
        high = order < 0 ? high : middle;
    }
    return false;
}

static bool has_changed_topic(const struct group_changes *c, const struct consumer_group *group)
{
    bool found = false;
    for (uint32_t i = 0; !found && i < MIN(c->changed_count, group->topic_count); i++) {
        const char *name = group->topics[i]->name;
        found = c->changed_count < group->topic_count
                    ? group_find_topic(group, c->changed[i]) != NULL
                    : has_prefix(c->changed, c->changed_count, name, strlen(name) + 1);
    }
    return found;
}

/* Advance the metadata index up to which topics were compared, unless a new topic is one of
 * `missing` or starts with `prefix`. Either may be NULL.
 * @return true if it has advanced */
static bool skip(struct group_shard *shard, const struct catalog_image *image, uint64_t *index,
                 const struct group_names *missing, const char *prefix)
{
    if (*index < group_last_created(shard, image)) {
        const struct group_changes *c =
            *index < shard->changes.since_index ? NULL : changes_of(shard, image);
        if (c == NULL || (missing != NULL && group_names_overlap(missing, &c->hashes)) ||
            (prefix != NULL && has_prefix(c->created, c->created_count, prefix, strlen(prefix)))) {
            return false;
        }
    }

    *index = image->index;
    return true;
}

/* Members that are not parsed yet will see `image`, or a later one. */
static bool skip_classic(struct group_shard *shard, struct consumer_group *group,
                         const struct catalog_image *image)
{
    struct group_classic *classic = group->classic;
    bool all = classic->parsed_index != 0;
    for (uint32_t i = 0; all && i < MIN(classic->parsed_count, group->member_count); i++) {
        uint64_t index = classic->parsed_index - 1;
        all = skip(shard, image, &index, &group->members[i]->classic->missing, NULL);
    }

    classic->parsed_index = all ? image->index + 1 : classic->parsed_index;
    return all;
}

bool group_skip_new_topics(struct group_shard *shard, struct consumer_group *group,
                           const struct catalog_image *image)
{
    bool all = group->classic == NULL || skip_classic(shard, group, image);

    for (struct group_subscription *s = group->subscriptions; s != NULL; s = s->next) {
        if (!group_is_past(s)) {
            bool named = skip(shard, image, &s->named_index, &s->missing, NULL);
            bool checked =
                s->checked_index != 0 && s->search.began_index == 0 &&
                skip(shard, image, &s->checked_index, NULL, s->searches ? s->prefix : NULL);
            all = all && named && checked;
        }
    }
    return all;
}

/* Call group_skip_new_topics. @return true if the changes since the last round need a refresh */
static bool is_concerned(struct group_shard *shard, struct consumer_group *group,
                         const struct catalog_image *image)
{
    const struct group_changes *c = changes_of(shard, image);
    return !group_skip_new_topics(shard, group, image) || c == NULL || has_changed_topic(c, group);
}

bool group_plan_refresh(struct group_shard *shard, struct consumer_group *group,
                        const struct catalog_image *image, bool is_round)
{
    bool waits = group_is_unfinished(group) || group->moving > 0;

    if (image->index != shard->changes.since_index &&
        (!is_round || is_concerned(shard, group, image))) {
        bool was_idle = !waits && !group->stale && shard->changes.since_index != 0;
        group->refresh = is_round && was_idle ? GROUP_REFRESH_NEW_TOPICS : group->refresh;
        waits = true;
    }

    if ((waits && is_round) || (group->stale && !group_is_unfinished(group))) {
        group_refresh_later(shard, group, "");
        return false;
    }
    return waits;
}
