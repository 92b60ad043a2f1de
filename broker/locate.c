/* locate.c -- finds the node that serves a partition, a group or a transactional id. */
#include "broker/locate.h"

#include <stdio.h>
#include <string.h>

#include "broker/groups/groups.h"
#include "broker/transactions/transactions.h"

static int locate_partition(struct broker *broker, const struct catalog_image *image,
                            struct sti_location *at)
{
    const struct catalog_topic *topic;
    if (broker_id_is_zero(at->topic_id)) {
        topic = catalog_find(image, at->name);
    } else {
        topic = catalog_find_id(image, at->topic_id);
    }
    if (topic == NULL || (at->name[0] != '\0' && strcmp(at->name, topic->name) != 0)) {
        return STI_E_NOT_FOUND;
    }

    /* A refusal must not reveal that the topic exists. */
    if (!broker_is_authorized(broker, at->request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                              topic->name)) {
        return STI_E_NOT_FOUND;
    }

    at->partition_count = topic->partition_count;
    if (at->index < 0 || at->index >= topic->partition_count) {
        return STI_E_NOT_FOUND;
    }

    at->node_id = topic->partitions[at->index].leader;
    return at->node_id < 0 ? STI_E_UNAVAILABLE : STI_OK;
}

/* Only an authorized call may create the state topic, so this does not. */
static int locate_coordinator(struct state_topic *state_topic, const struct catalog_image *image,
                              struct sti_location *at)
{
    if (catalog_find(image, state_topic->name) == NULL) {
        return STI_E_NOT_FOUND;
    }

    int32_t index;
    return state_topic_find(state_topic, at->name, &index, &at->node_id, NULL);
}

/* Find the node with the lowest ID from at->index on that is not fenced. */
static int locate_node(const struct catalog_image *image, struct sti_location *at)
{
    const struct catalog_node *found = NULL;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (node->fenced || node->id < at->index) {
            continue;
        }
        if (found == NULL || node->id < found->id) {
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

int broker_locate(void *self, struct sti_location *location)
{
    struct broker *broker = self;
    const struct catalog_image *image = catalog_get(broker->catalog);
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

    catalog_unref(image);
    return rc;
}
