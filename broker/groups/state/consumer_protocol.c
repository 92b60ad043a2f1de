/* consumer_protocol.c -- decodes the subscriptions and assignments of classic consumers. */
#include "broker/groups/state/consumer_protocol.h"

#include "broker/groups/state/records.h"
#include "streamit/minmax.h"

enum { OWNED_VERSION = 1, NEWEST_VERSION = 3 };

/* Read the length of an array. A null array is empty. */
static uint32_t get_count(struct cursor *in)
{
    int32_t count = (int32_t)cursor_get32(in);
    return count < 0 ? 0 : (uint32_t)count;
}

/* Check and skip a list of partitions. @return its beginning */
static struct group_partition_list get_partitions(struct cursor *in)
{
    char name[GROUP_NAME_MAX + 1];
    uint32_t count = get_count(in);
    const struct group_partition_list list = {.in = *in, .topics_left = count};

    for (uint32_t t = 0; t < count && !in->failed; t++) {
        get_name(in, name);
        (void)cursor_split(in, (uint64_t)get_count(in) * sizeof(int32_t));
    }
    return list;
}

bool group_parse_subscription(const uint8_t *data, size_t len,
                              struct group_consumer_subscription *out)
{
    char name[GROUP_NAME_MAX + 1];
    struct cursor in = cursor_of_bytes(data, len);
    uint16_t version = cursor_get16(&in);
    uint32_t count = get_count(&in);

    *out = (struct group_consumer_subscription){
        .version = (uint16_t)MIN(version, NEWEST_VERSION), .topic_count = count, .topics = in};
    for (uint32_t t = 0; t < count && !in.failed; t++) {
        get_name(&in, name);
    }
    (void)get_block(&in);

    /* Some eager clients name a later version, but send only the fields of version 0. */
    if (version >= OWNED_VERSION && in.left > 0) {
        out->owned = get_partitions(&in);
    }
    return !in.failed;
}

bool group_parse_assignment(const uint8_t *data, size_t len, struct group_consumer_assignment *out)
{
    struct cursor in = cursor_of_bytes(data, len);

    *out = (struct group_consumer_assignment){.has_user_data = false};
    if (len == 0) {
        return true;
    }

    (void)cursor_get16(&in);
    out->partitions = get_partitions(&in);
    out->has_user_data = in.left > 0 && get_block(&in).left > 0;
    return !in.failed;
}

struct group_partition *group_next_listed(const struct consumer_group *group,
                                          struct group_partition_list *list)
{
    char name[GROUP_NAME_MAX + 1];

    while (!list->in.failed && (list->partitions_left > 0 || list->topics_left > 0)) {
        if (list->partitions_left == 0) {
            get_name(&list->in, name);
            list->topic = group_find_topic(group, name);
            list->partitions_left = get_count(&list->in);
            list->topics_left--;
            continue;
        }

        uint32_t index = cursor_get32(&list->in);
        list->partitions_left--;
        if (list->topic != NULL && index < (uint32_t)list->topic->count) {
            return &list->topic->partitions[index];
        }
    }
    return NULL;
}
