/* copied_offsets.c -- the rules for a mirror's commits in the group of a plugin. */
#include "broker/groups/copied_offsets.h"

#include "broker/groups/groups.h"
#include "broker/groups/requests.h"
#include "broker/topics/topics.h"

bool group_commits_copies(struct broker *broker, const struct consumer_group *group,
                          const struct sti_group_call *call)
{
    if (!group_is_of_plugin(group->name) || group->kind != GROUP_SERVER_DRIVEN) {
        return false;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    bool all = true;
    for (uint32_t i = 0; all && i < call->row_count; i++) {
        const struct sti_group_row *row = call->rows[i];
        all = row->status != STI_OK || broker_topic_is_copy(catalog_find(image, row->topic));
    }

    catalog_unref(image);
    return all;
}

/* A member commits with the leader epoch of its last record, and a mirror without one. */
static bool is_read_by_plugin(const struct group_topic *topic, int32_t index)
{
    if (index < 0 || index >= topic->count) {
        return topic->subscribed;
    }

    const struct group_partition *p = &topic->partitions[index];
    return topic->subscribed || p->assignee != NULL || (p->offset > 0 && p->last_epoch >= 0);
}

int group_copies_check(struct broker *broker, const struct consumer_group *group,
                       const struct sti_group_call *call, struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    int rc = STI_OK;

    for (uint32_t i = 0; rc == STI_OK && i < call->row_count; i++) {
        const struct sti_group_row *row = call->rows[i];
        const struct group_topic *topic =
            row->status == STI_OK ? group_find_topic(group, row->topic) : NULL;

        if (topic != NULL && group_topic_is_current(image, topic) &&
            is_read_by_plugin(topic, row->partition)) {
            rc = sti_err_set(err, STI_E_PRECONDITION,
                             "its plugin has read the copy %.60s itself. If it should, leave the "
                             "group out of the mirror. In a standby, delete the group's offsets in "
                             "that topic",
                             row->topic);
        }
    }

    catalog_unref(image);
    return rc;
}
