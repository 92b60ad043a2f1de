/* locate.c -- finds the node that serves a partition, a group or a transactional id. */
#include "broker/locate.h"

#include <stdio.h>
#include <string.h>

#include "broker/groups/groups.h"
#include "broker/transactions/transactions.h"

static int locate_partition(struct broker *broker, const struct cat_image *image,
                            struct sti_location *at)
{
    const struct cat_topic *topic =
        brk_id_is_zero(at->topic_id) ? cat_find(image, at->name) : cat_find_id(image, at->topic_id);
    if (topic == NULL || (at->name[0] != '\0' && strcmp(at->name, topic->name) != 0) ||
        !brk_is_authorized(broker, at->request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, topic->name)) {
        return STI_E_NOT_FOUND;
    }
    at->partition_count = topic->partition_count;
    if (at->index < 0 || at->index >= topic->partition_count) {
        return STI_E_NOT_FOUND;
    }
    at->node_id = topic->partitions[at->index].leader;
    return at->node_id < 0 ? STI_E_UNAVAILABLE : STI_OK;
}

/* Only an authorized call may create the journal's topic, so this does not. */
static int locate_coordinator(struct brk_journal_topic *journal, const struct cat_image *image,
                              struct sti_location *at)
{
    int32_t index;
    return cat_find(image, journal->name) == NULL
               ? STI_E_NOT_FOUND
               : brk_journal_find(journal, at->name, &index, &at->node_id, NULL);
}

static int locate_node(const struct cat_image *image, struct sti_location *at)
{
    const struct cat_node *found = NULL;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct cat_node *node = image->nodes->rows[i];
        if (!node->fenced && node->id >= at->index && (found == NULL || node->id < found->id)) {
            found = node;
        }
    }
    if (found == NULL) {
        return STI_E_NOT_FOUND;
    }
    at->node_id = found->id;
    (void)snprintf(at->peer, sizeof at->peer, "%s", found->address);
    return STI_OK;
}

int brk_locate(void *self, struct sti_location *location)
{
    struct broker *broker = self;
    const struct cat_image *image = cat_get(broker->catalog);
    int rc = STI_E_NOT_FOUND;
    location->node_id = -1;
    location->partition_count = 0;
    if (location->kind == STI_LOCATE_PARTITION) {
        rc = locate_partition(broker, image, location);
    } else if (location->kind == STI_LOCATE_GROUP) {
        rc = locate_coordinator(&broker->groups->coordinator.topic, image, location);
    } else if (location->kind == STI_LOCATE_TRANSACTION) {
        rc = locate_coordinator(&broker->transactions->coordinator.topic, image, location);
    } else if (location->kind == STI_LOCATE_NODE) {
        rc = locate_node(image, location);
    }
    cat_unref(image);
    return rc;
}
