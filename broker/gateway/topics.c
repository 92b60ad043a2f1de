/* topics.c -- tells a plugin which topics this node knows. */
#include "broker/topics/topics.h"
#include "broker/gateway/internal.h"

/* A node without users lets everybody read these topics. `_schemas` is the state of a schema
 * registry, under the name that Confluent's tools expect. In another cluster, its records would
 * replace the schemas that have the same IDs. */
bool gateway_topic_is_hidden(const char *topic)
{
    return sti_topic_is_internal(topic) || strcmp(topic, "_schemas") == 0 ||
           strncmp(topic, STI_PLUGIN_TOPIC_PREFIX, strlen(STI_PLUGIN_TOPIC_PREFIX)) == 0;
}

static struct sti_gateway_topic_info info_of(const struct catalog_topic *topic, const char *name)
{
    struct sti_gateway_topic_info info = {.struct_size = sizeof info,
                                          .partitions = topic->partition_count,
                                          .name = name,
                                          .created_index = catalog_created_index(topic)};

    memcpy(info.id, topic->id, sizeof info.id);
    return info;
}

int gateway_find_topic(void *self, const char *topic, struct sti_gateway_topic_info *out)
{
    struct broker *broker = self;
    if (broker_node_check_serving(broker, NULL) != STI_OK) {
        return STI_E_UNAVAILABLE;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *found = catalog_find(image, topic);
    int rc = found != NULL ? STI_OK : STI_E_UNKNOWN_TOPIC;
    if (found != NULL) {
        const struct sti_gateway_topic_info info = info_of(found, topic);
        sti_result_copy(out, &info);
    }

    catalog_unref(image);
    return rc;
}

bool gateway_has_topic(void *self, const char *topic)
{
    struct sti_gateway_topic_info info = {.struct_size = sizeof info};
    return gateway_find_topic(self, topic, &info) != STI_E_UNKNOWN_TOPIC;
}

bool gateway_is_mirrored(void *self, const char *topic)
{
    struct broker *broker = self;
    if (broker_node_check_serving(broker, NULL) != STI_OK) {
        return false;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    bool is_mirrored = broker_topic_is_copy(catalog_find(image, topic));
    catalog_unref(image);
    return is_mirrored;
}

uint64_t gateway_list_topics(void *self, uint64_t known_index,
                             void (*visit)(void *arg, const struct sti_gateway_topic_info *topic),
                             void *arg)
{
    struct broker *broker = self;
    if (broker_node_check_serving(broker, NULL) != STI_OK) {
        return known_index;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic;
    struct catalog_cursor cursor = {0};
    uint64_t index = image->index;

    while (index != known_index && (topic = catalog_next(image, &cursor)) != NULL) {
        if (!gateway_topic_is_hidden(topic->name)) {
            const struct sti_gateway_topic_info info = info_of(topic, topic->name);
            visit(arg, &info);
        }
    }

    catalog_unref(image);
    return index;
}
